"""The node's side of the columns: it starts the DuckDB process, loads tables, forwards their changes and asks queries.

    storage view ──scan at `since`──▶ ┐   or a saved file and the journal (`frontend.columnar.files`)
    applied events ──observer───────▶ ├─ a table's backlog ──▶ socket ──▶ DuckDB process
    staged rows of a large event ───▶ ┘        a query is sent after the backlogs of its tables

A gateway is not sent all values of events, so it fetches the others, and loads its tables again after a large event.
A query without an answer continues in the row engine. `CacheProcess` starts and stops the process.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import Counter, deque
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from importlib.util import find_spec
from time import monotonic
from typing import TYPE_CHECKING, NamedTuple

from frontend.columnar import messages
from frontend.columnar.formats import TableUse, format_of, is_narrow
from frontend.columnar.messages import Answer, ColumnFormat, Version, version_bytes
from frontend.offload.cache_process import RESTART_SECONDS, CacheProcess
from frontend.offload.child_process import ChildProcess
from frontend.offload.tasks import until_done
from journal.errors import CorruptData
from journal.remote.shares import WITHHELD
from storage import waiting
from storage.catalog.objects import Table
from storage.encoding import keys
from storage.encoding.large_values import MARK
from storage.mvcc.scans import LayerScan
from storage.mvcc.value_store import WholeRows
from storage.ranges.remote_store import RemoteStore

if TYPE_CHECKING:
    from frontend.columnar.files import ColumnFiles, SavedColumns
    from frontend.offload.tasks import TaskRunner
    from frontend.transaction.meter import Meter
    from journal.event import Event
    from storage.store import Scan
    from storage.view import Frontier, StorageView

# Measured CPU times, for the choice between rows and columns.
START_SECONDS = 0.3
LOAD_ROW_SECONDS, LOAD_VALUE_SECONDS = 2e-6, 0.35e-6
RESTORE_SHARE = 0.1
"""Loading saved columns takes this share of the time that loading from the storage view takes."""
QUERY_SECONDS, SCAN_ROW_SECONDS = 0.01, 2e-8

FETCH_ROWS = 512
MESSAGE_ROWS = 4096
MESSAGE_BYTES = 4 << 20
BACKLOG_BYTES_MAX = 64 << 20
BACKLOG_SCANS_MAX = 16
"""A table whose unsent changes, or unsent large events, exceed these limits is dropped."""
CHANGES_MIN = 20_000
"""Old versions are removed after this many changes plus a quarter of the rows. Five times as many without a query, plus
all the rows, cost more than loading the table again, so it is dropped."""
IDLE_SECONDS_MAX = 3600.0
RENEWAL_FACTOR = 20
"""A table with a value that DuckDB cannot hold is kept for this many times as long as loading it takes."""
SAVE_SECONDS = 600.0
"""The shortest time between two saves of a loaded table."""
SILENT_SECONDS_MAX = 120.0
EXIT_SECONDS_MAX = 30.0
MAINTENANCE_SECONDS = 1.0
REMEMBERED_MAX = 10_000

logger = logging.getLogger(__name__)


class Question(NamedTuple):
    """A request for the results of statements at a snapshot. With `is_forced`, tables are loaded despite failures."""

    snapshot: int
    scans: Sequence[TableUse]
    statements: list[str]
    cpu_seconds_max: float
    is_forced: bool


class Credit(NamedTuple):
    """The report that a query has used this CPU time in the row engine because its tables lack columns."""

    scans: Sequence[TableUse]
    cpu_seconds: float


class _Rows(NamedTuple):
    """Rows that are still to be read from the storage view, and all have one commit timestamp.

    `shortcut` names saved columns that may replace the scan, and the event up to which they must be brought.
    """

    scan: Scan
    commit_ts: int
    is_load: bool
    shortcut: tuple[SavedColumns, Frontier] | None = None


@dataclass(eq=False)
class _Columns:
    """A table that the process has, or is being sent. It can serve the snapshots from `since` on."""

    use: TableUse
    serial: int
    since: int
    backlog: deque[list[Version] | _Rows] = field(default_factory=deque)
    backlog_bytes: int = 0
    is_loaded: bool = False
    uncompacted_count: int = 0
    unread_count: int = 0
    used_at: float = field(default_factory=monotonic)
    has_changed: bool = False
    created_at: float = field(default_factory=monotonic)
    saved_at: float = -math.inf
    sending: asyncio.Lock = field(default_factory=asyncio.Lock)


class ColumnStore(CacheProcess[messages.Request, messages.Reply]):
    """The columns of a node.

    Args:
        bytes_max: The memory that DuckDB may use.
        oldest_snapshot: Returns the oldest snapshot that a session may still read.

    Attributes:
        files: Where columns are saved. A node without it has no columns. A gateway saves none, because it has no
            journal to bring them up to date.
        outcomes: The number of queries that DuckDB has "answered", and that were "refused", for metrics.
    """

    NAME, FALLBACK = "DuckDB", "queries use the row engine"

    def __init__(
        self, view: StorageView, bytes_max: int, oldest_snapshot: Callable[[], int], files: ColumnFiles | None
    ) -> None:
        # The storage view of a gateway has no tables, so it does not show their writes to its observers.
        self._remote = view.store if isinstance(view.store, RemoteStore) else None
        super().__init__(self._remote or view)
        self.outcomes: Counter[str] = Counter()
        self.files = files
        self._view = view
        self._bytes_max = bytes_max
        self._oldest_snapshot = oldest_snapshot
        self._tables: dict[bytes, _Columns] = {}  # by key prefix
        self._catalogs: object = None
        self._credits: dict[int, float] = {}  # seconds, by storage id
        self._asked: dict[int, tuple[asyncio.Future[Answer], Meter | None]] = {}

    @cached_property
    def is_installed(self) -> bool:
        """Check whether DuckDB can be imported, without importing it."""
        return find_spec("duckdb") is not None

    def was_used_within(self, seconds: float) -> bool:
        """Check whether a query has recently read or requested the columns of a table that is still kept."""
        return any(monotonic() - table.used_at < seconds for table in self._tables.values())

    @property
    def table_count(self) -> int:
        """Return the number of tables whose columns have been loaded."""
        return sum(table.is_loaded for table in self._tables.values())

    @property
    def loading_snapshot(self) -> int:
        """Return the oldest snapshot at which a table is being read, or else the newest snapshot."""
        return min([self._view.snapshot, *[table.since for table in self._tables.values() if not table.is_loaded]])

    # ── costs ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def scan_seconds(self, scans: Sequence[TableUse]) -> float:
        """Estimate the CPU time of a query over loaded columns."""
        return QUERY_SECONDS + SCAN_ROW_SECONDS * sum(self._view.sizes.row_count(each.storage).rows for each in scans)

    def price_seconds(self, scans: Sequence[TableUse]) -> float:
        """Estimate the CPU time of a query with that of loading what it lacks. Infinity means that it cannot be."""
        seconds = self.scan_seconds(scans) + (START_SECONDS if self._process is None else 0.0)
        for use in self.lacks(scans):
            formats, rows = self._formats_for(use), self._view.sizes.row_count(use.storage).rows
            if formats is None or self._is_postponed(use.storage):
                return math.inf
            if rows * (32 + 4 * len(formats)) > self._bytes_max:
                return math.inf
            share = 1.0 if self._saved_for(use) is None else RESTORE_SHARE
            seconds += share * _load_seconds(rows, formats)
        return seconds

    def lacks(self, scans: Sequence[TableUse]) -> list[TableUse]:
        """Return the tables for which some needed column has not been loaded."""
        found = [(use, self._tables.get(keys.prefix(use.storage, 0))) for use in _merged(scans)]
        return [use for use, table in found if not (table and table.is_loaded and use.formats <= table.use.formats)]

    def _formats_for(self, use: TableUse) -> frozenset[ColumnFormat] | None:
        """Return the columns to load, or None if the newest committed definition of the table does not match."""
        table = self._view.catalogs.find(use.oid)
        if not isinstance(table, Table) or table.storage != use.storage:
            return None
        formats = {form: is_narrow(column) for column in table.columns if (form := format_of(column)) is not None}
        wanted = use.formats | {form for form, is_wanted in formats.items() if is_wanted}
        return wanted if use.formats <= formats.keys() else None

    def _saved_for(self, use: TableUse) -> SavedColumns | None:
        """Return the saved columns of a table if they include the needed ones, and match its newest definition."""
        saved = self.files.saved.get(use.storage) if self.files is not None else None
        if saved is None or not use.formats <= saved.formats:
            return None
        return saved if self._formats_for(use._replace(formats=saved.formats)) is not None else None

    # ── queries ────────────────────────────────────────────────────────────────────────────────────────────────────

    def serve(self, request: Question | Credit, tasks: TaskRunner) -> Generator[float, None, Answer]:
        """Handle the request of a session's task, yielding seconds to sleep. Closing the generator cancels it."""
        if isinstance(request, Credit):
            self._credit(request)
            return Answer()
        tables = self._provide(request)
        asking = self._spawn(self._ask(request, tables, tasks.meter))
        yield from until_done(tasks, asking)
        answer: Answer = Answer(failure="unavailable") if asking.cancelled() else asking.result()
        self.outcomes["refused" if answer.failure else "answered"] += 1
        for table in filter(None, tables):
            if table.use.storage == answer.spoiled_storage:
                self._renew(table, is_forced=request.is_forced)
        return answer

    def _renew(self, table: _Columns, *, is_forced: bool) -> None:
        """Drop a table that has a value which DuckDB cannot hold, if a later change may have removed that value."""
        load_seconds = _load_seconds(self._view.sizes.row_count(table.use.storage).rows, table.use.formats)
        if table.has_changed and (is_forced or monotonic() - table.created_at > RENEWAL_FACTOR * load_seconds):
            self._drop(table)
            if self.files is not None:
                self.files.saved.pop(table.use.storage, None)  # The journal would bring the value back.

    def _credit(self, credit: Credit) -> None:
        """Start loading a table in the background once queries of its rows have used as much time as that costs."""
        if len(self._credits) > REMEMBERED_MAX:
            self._credits.clear()
        lacking = self.lacks(credit.scans)
        price = self.price_seconds(lacking)
        for use in lacking if price < math.inf else ():
            seconds = self._credits[use.storage] = self._credits.get(use.storage, 0.0) + credit.cpu_seconds
            if seconds >= self.price_seconds([use]):
                self._columns_for(use)

    def _provide(self, question: Question) -> list[_Columns | None]:
        self._drop_outdated()
        is_allowed = question.is_forced or self.price_seconds(question.scans) < math.inf
        tables = [self._columns_for(use) if is_allowed else None for use in _merged(question.scans)]
        for table in filter(None, tables):
            table.used_at, table.unread_count = monotonic(), 0
        return tables

    async def _ask(self, question: Question, provided: list[_Columns | None], meter: Meter | None) -> Answer:
        tables = [table for table in provided if table is not None]
        if len(tables) < len(provided):
            return Answer(failure="unavailable")
        if any(question.snapshot < table.since for table in tables):
            return Answer(failure="snapshot")
        for table in tables:
            if table.backlog or table.sending.locked():
                await asyncio.wait([self._spawn(self._send_backlog(table))])  # A cancellation must not interrupt that.
        if not all(map(self._is_current, tables)):
            return Answer(failure="unavailable")
        number, answer = next(self._numbers), asyncio.get_running_loop().create_future()
        self._asked[number] = answer, meter
        columns = {use.storage: [form.number for form in use.formats] for use in _merged(question.scans)}
        self._send(messages.Query(number, question.snapshot, columns, question.statements, question.cpu_seconds_max))
        try:
            await asyncio.wait([answer], timeout=SILENT_SECONDS_MAX + 30 * question.cpu_seconds_max)
        finally:
            if not answer.done():
                self._send(messages.Cancel(number))
        if not answer.done():
            self._lose("does not answer")
        found: Answer = answer.result() if answer.done() else Answer(failure="unavailable")
        return found

    # ── tables ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _columns_for(self, use: TableUse) -> _Columns | None:
        """Return the columns of a table, after starting to load them if necessary, or None if that is impossible."""
        view, low = self._view, keys.prefix(use.storage, 0)
        table = self._tables.get(low)
        if table is not None and use.formats <= table.use.formats:
            return table
        formats = self._formats_for(use)
        if formats is None or view.is_within_event or not self._start():
            return None
        saved = self._saved_for(use) if table is None else None
        if table is not None:
            formats |= table.use.formats
            self._drop(table)
        elif saved is not None:
            formats = saved.formats
        self._credits.pop(use.storage, None)
        table = self._tables[low] = _Columns(use._replace(formats=formats), next(self._numbers), view.snapshot)
        if self._remote is not None:
            scan = self._remote.scan(low, keys.successor(low), table.since)
        else:
            scan = view.store.dedicated_scan(low, keys.successor(low), table.since, places=table.use.places)
        shortcut = None if saved is None else (saved, view.frontier)
        table.backlog.append(_Rows(scan, table.since, is_load=True, shortcut=shortcut))
        self._send(messages.Create(use.storage, table.serial, [*formats], table.since))
        self._spawn(self._send_backlog(table))
        return table

    def _is_current(self, table: _Columns) -> bool:
        return self._tables.get(keys.prefix(table.use.storage, 0)) is table

    def _drop(self, table: _Columns) -> None:
        if self._is_current(table):
            del self._tables[keys.prefix(table.use.storage, 0)]
            table.backlog.clear()
            self._send(messages.Drop(table.use.storage))

    def _drop_outdated(self) -> None:
        """Drop the tables whose definitions no longer match. A gateway observes an event before its catalog changes."""
        if self._view.catalogs is not self._catalogs:
            self._catalogs = self._view.catalogs
            for stale in [table for table in self._tables.values() if self._formats_for(table.use) is None]:
                self._drop(stale)

    def _applied(self, events: Sequence[Event]) -> None:
        """Add the changes of applied events to the backlogs. This observes the feed."""
        view, tables = self._view, self._tables
        self._drop_outdated()
        for event in events:
            # A member is given parts only while it is catching up, and perhaps the same ones again. A gateway is not
            # given their rows.
            if event.more or (event.part and self._remote is not None):
                for each in [*tables.values()]:
                    self._drop(each)
            if view.store.layers and view.store.layers[0].commit_ts == event.commit_ts:
                self._add_staged_rows()
            for key, value, _ in event.writes:
                table = tables.get(key[: keys.PREFIX_LENGTH])
                if table is not None:
                    last = table.backlog[-1] if table.backlog else None
                    if not isinstance(last, list) or len(last) >= MESSAGE_ROWS:
                        table.backlog.append(last := [])
                    last.append((event.commit_ts, key[keys.PREFIX_LENGTH :], value))
                    table.backlog_bytes += version_bytes(last[-1])
                    if table.backlog_bytes > BACKLOG_BYTES_MAX:
                        self._drop(table)

    def _add_staged_rows(self) -> None:
        """Add the rows of the large event that has just been published. A scan keeps them while they are moved."""
        store = self._view.store
        layer = store.layers[0]
        for low, table in [*self._tables.items()]:
            if layer.holds(low, high := keys.successor(low)):
                scan = LayerScan(store.database, layer, None, low, high, layer.commit_ts, reverse=False)
                rows = WholeRows(scan, store.whole, layer.commit_ts, table.use.places)
                table.backlog.append(_Rows(rows, layer.commit_ts, is_load=False))
                if sum(isinstance(item, _Rows) for item in table.backlog) > BACKLOG_SCANS_MAX:
                    self._drop(table)

    async def _send_backlog(self, table: _Columns) -> None:
        """Send all that a table's backlog has now. If that fails, the table is dropped."""
        async with table.sending:
            try:
                for _ in range(len(table.backlog)):
                    self._drop_outdated()
                    if not self._is_current(table):
                        return
                    item = table.backlog.popleft()
                    if isinstance(item, list):
                        table.backlog_bytes -= sum(map(version_bytes, item))
                        await self._send_changes(table, item)
                    else:
                        if item.shortcut is None or not await self._restore(table, *item.shortcut):
                            await self._send_rows(table, item)
                        table.is_loaded = True
            except TimeoutError as error:
                if self._is_current(table):
                    self._lose(f"does not take changes ({type(error).__name__})")
            except BaseException as error:
                self._drop(table)
                # The row engine will find and report damage too, and the next load needs no expired values.
                if not isinstance(error, CorruptData | waiting.ReadFailed):
                    raise

    async def _restore(self, table: _Columns, saved: SavedColumns, frontier: Frontier) -> bool:
        """Load a table from its file and the journal. Return False, having sent nothing, if that is impossible."""
        assert self.files is not None
        versions = await self.files.changes_since(saved, frontier, BACKLOG_BYTES_MAX)
        if versions is None or self.files.saved.get(saved.storage) is not saved or not self._is_current(table):
            return False
        if any(row >= MARK and commit_ts < self._view.horizon for commit_ts, _, row in versions):
            return False
        self._send(messages.Restore(saved.storage, saved.name))
        for start in range(0, len(versions), MESSAGE_ROWS):
            if self._is_current(table):
                await self._send_versions(table, versions[start : start + MESSAGE_ROWS], is_load=False)
        return True

    async def _send_rows(self, table: _Columns, rows: _Rows) -> None:
        versions: list[Version] = []
        size_bytes = 0
        while not rows.scan.done and self._is_current(table):
            pairs = await waiting.call(rows.scan.fetch, FETCH_ROWS)
            versions += [(rows.commit_ts, key[keys.PREFIX_LENGTH :], value) for key, value in pairs]
            size_bytes += sum([len(value) for _, value in pairs])
            if len(versions) >= MESSAGE_ROWS or size_bytes >= MESSAGE_BYTES or rows.scan.done:
                await self._send_versions(table, versions, is_load=rows.is_load)
                versions, size_bytes = [], 0
            await asyncio.sleep(0)

    async def _send_changes(self, table: _Columns, versions: list[Version]) -> None:
        """Send the writes of events. A gateway fetches withheld and patched rows, as many at a time as a reply has."""
        low, remote = keys.prefix(table.use.storage, 0), self._remote
        while remote is not None and (lacking := [(low + key, at) for at, key, row in versions if _is_partial(row)]):
            found = await waiting.call(remote.get_at, lacking)
            known: list[Version] = []
            for at, key, row in versions:
                if _is_partial(row) and (low + key, at) not in found:
                    break
                known.append((at, key, found[low + key, at] or b"" if _is_partial(row) else row))
            await self._send_versions(table, known, is_load=False)
            versions = versions[len(known) :] if self._is_current(table) else []
        await self._send_versions(table, versions, is_load=False)

    async def _send_versions(self, table: _Columns, versions: list[Version], *, is_load: bool) -> None:
        if not versions or not self._is_current(table):
            return
        if not is_load:
            whole, low, places = self._view.store.whole, keys.prefix(table.use.storage, 0), table.use.places
            versions = [
                (at, key, row if row < MARK else whole(low + key, row, at, places)) for at, key, row in versions
            ]
            table.has_changed = True
            table.uncompacted_count += len(versions)
            table.unread_count += len(versions)
        self._send(messages.Change(table.use.storage, versions, is_load))
        await self._drain(SILENT_SECONDS_MAX)

    async def _maintain(self) -> None:
        """Send long backlogs, remove old versions and drop unused tables. Stop the process when it has no table."""
        while True:
            await asyncio.sleep(MAINTENANCE_SECONDS)
            if not self._tables and not self._asked:
                self.stop()
            for table in [*self._tables.values()]:
                if table.sending.locked():
                    continue
                rows = self._view.sizes.row_count(table.use.storage).rows
                if table.unread_count > 5 * CHANGES_MIN + rows or monotonic() - table.used_at > IDLE_SECONDS_MAX:
                    self._drop(table)
                elif table.uncompacted_count > CHANGES_MIN + rows // 4:
                    table.since, table.uncompacted_count = max(table.since, self._oldest_snapshot()), 0
                    self._send(messages.Compact(table.use.storage, table.since))
                elif len(table.backlog) > 1 or table.backlog_bytes > MESSAGE_BYTES or _has_scan(table):
                    self._spawn(self._send_backlog(table))
                if self._is_current(table) and table.is_loaded and monotonic() - table.saved_at > SAVE_SECONDS:
                    self._save_if_stale(table)

    # ── files ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _save_if_stale(self, table: _Columns) -> None:
        files, use = self.files, table.use
        assert files is not None
        if self._remote is not None or (self._saved_for(use) is not None and files.staleness(use.storage) < 0.5):
            return
        if (file := files.begin(use.storage, use.formats)) is not None:
            table.saved_at = monotonic()
            files.saved.pop(use.storage, None)  # Its file may have the same name.
            self._spawn(self._save(table, files, file)).add_done_callback(lambda _: setattr(files, "writing", None))

    async def _save(self, table: _Columns, files: ColumnFiles, file: SavedColumns) -> None:
        """Have the process write a file. The process refuses if a column has a value that DuckDB cannot hold."""
        statement = messages.save_statement(file.storage, file.commit_ts, file.name)
        cpu_seconds_max = SILENT_SECONDS_MAX + 1000 * self.scan_seconds([table.use])
        answer = await self._ask(
            Question(file.commit_ts, [table.use], [statement], cpu_seconds_max, True), [table], None
        )
        failure: object = answer.failure
        if not failure:
            try:
                await files.finish(file)
            except OSError as error:
                failure = error
        if failure:
            logger.info("the columns of the table with OID %d have not been saved: %s", table.use.oid, failure)

    def sweep(self) -> None:
        """Delete the files of dropped tables, and others that are of no use any more."""
        if self.files is not None:
            used = {table.storage for table in self._view.catalogs.tables()} if self.files.saved else set()
            try:
                self.files.sweep(used)
            except OSError as error:
                logger.warning("could not delete saved columns: %s", error)

    async def forget(self) -> None:
        """Discard all columns, so that the caller can delete the directory of the saved ones.

        Raises:
            TimeoutError: A killed process, which might still create a file, has not ended in `EXIT_SECONDS_MAX`.
        """
        self.stop()
        deadline = monotonic() + EXIT_SECONDS_MAX
        while self._killed:
            if monotonic() > deadline:
                raise TimeoutError("the process for analytical queries has been killed, but has not ended")
            await asyncio.sleep(0.01)
            self.stop()  # A query may have started another process.
        if self.files is not None:
            self.files.saved.clear()

    # ── the process ────────────────────────────────────────────────────────────────────────────────────────────────

    def _create_process(self) -> ChildProcess:
        assert self.files is not None
        self.files.directory.mkdir(mode=0o700, exist_ok=True)
        return ChildProcess.spawn(
            messages.NODE_CODEC, "frontend.columnar.process", self._bytes_max, str(self.files.directory)
        )

    def _received(self, reply: messages.Reply) -> None:
        if isinstance(reply, Answer):
            answer, meter = self._asked.pop(reply.number)
            if meter is not None:
                meter.seconds += reply.cpu_seconds
            answer.set_result(reply)
            return
        for table in [table for table in self._tables.values() if table.serial == reply.serial]:
            logger.info("the columns of the table with OID %d have been dropped: %s", table.use.oid, reply.reason)
            self._postpone(table.use.storage)
            self._drop(table)
            if self.files is not None and reply.reason != messages.EVICTED:
                self.files.saved.pop(table.use.storage, None)  # It may be the cause.

    def shed(self) -> bool:
        """Stop the process and keep it from being started soon. Return whether there was one."""
        return self._stop_for(RESTART_SECONDS)

    def _drop_all(self) -> None:
        for table in [*self._tables.values()]:
            self._drop(table)
        self._asked.clear()


def _load_seconds(rows: int, formats: frozenset[ColumnFormat]) -> float:
    return rows * (LOAD_ROW_SECONDS + LOAD_VALUE_SECONDS * len(formats))


def _is_partial(row: bytes) -> bool:
    return row == WITHHELD or row >= MARK


def _has_scan(table: _Columns) -> bool:
    return any(isinstance(item, _Rows) for item in table.backlog)


def _merged(scans: Sequence[TableUse]) -> list[TableUse]:
    """Return each table once, with the columns of all its scans."""
    found: dict[int, TableUse] = {}
    for use in scans:
        found[use.storage] = use._replace(formats=use.formats | found.get(use.storage, use).formats)
    return [*found.values()]
