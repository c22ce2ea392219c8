"""The node's side of the vector indexes: it starts the Faiss process, feeds it each table's vectors, and asks searches.

    a scan of the table ─────────────┐
    applied events ──▶ the backlog ──┴─ an index's feeder ──▶ socket ──▶ Faiss process
                                         a search is sent after the changes up to its snapshot

A search without an answer compares all rows. `CacheProcess` starts and stops the process.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections import defaultdict
from collections.abc import AsyncIterator, Generator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, NamedTuple

from frontend.offload.cache_process import RETRY_SECONDS, CacheProcess
from frontend.offload.child_process import ChildProcess
from frontend.offload.tasks import until_done
from frontend.sql.binder.types import Types
from frontend.sql.executor.vector_search import Candidates, Question
from frontend.vectors import messages
from frontend.vectors.expressions import VectorOf, compile_index
from journal.errors import CorruptData
from journal.event import RELATION_BYTES
from journal.remote.shares import WITHHELD
from storage import waiting
from storage.catalog.objects import Index, Table
from storage.encoding import keys
from storage.encoding.large_values import is_abridged
from storage.encoding.rows import RecordMismatch
from storage.mvcc.row_counts import tally_of_summary
from storage.mvcc.scans import LayerScan
from storage.ranges.remote_store import RemoteStore

if TYPE_CHECKING:
    from frontend.offload.tasks import TaskRunner
    from journal.event import Event
    from storage.catalog.catalog import Catalog
    from storage.store import Scan
    from storage.view import StorageView

FETCH_ROWS = 256
LOOKUP_ROWS = 32
STEP_SECONDS = 0.002
BACKLOG_BYTES_MAX = 32 << 20
"""A longer backlog is discarded, and the next search has the table scanned again."""
WRITE_BYTES = 150
"""The memory of a write in a backlog, apart from its key and value."""
STAGED_BYTES = 2 << 20
"""What the scan of a large event's rows counts in a backlog. It keeps RocksDB from deleting files."""
LARGE_KEYS_MAX = 20_000
"""If an event that arrives in parts has more rows of a table, the table is scanned again."""
SILENT_SECONDS_MAX = 60.0
EXPRESSION_SECONDS_MAX = 60.0
"""How long it may take to compile an index's expression, or to evaluate it for one row."""
MAINTENANCE_SECONDS = 1.0

_ONE_THREAD = {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}

logger = logging.getLogger(__name__)

_Write = tuple[int, bytes, bytes]
"""(commit timestamp, row key, stored row or b"" for a deletion or `WITHHELD`)"""


class _ExpressionTimeout(Exception):
    """A step of a feeder has exceeded `EXPRESSION_SECONDS_MAX`."""


class _Staged(NamedTuple):
    """The rows of a large event, which the storage view has instead of the event."""

    commit_ts: int
    scan: Scan


def _first_ts(item: list[_Write] | _Staged) -> int:
    return item.commit_ts if isinstance(item, _Staged) else item[0][0]


@dataclass(eq=False)
class _Loaded:
    """An index that the process has, or is being sent.

    Attributes:
        since: The oldest snapshot that the index can serve.
        changed_at: The commit timestamp of the table's last change, or of a later event.
        sent_at: The value of `changed_at` up to which the process has all changes.
        read_at: The snapshot that the feeder is reading, if any.
        is_stale: Some changes are not in the backlog, so the table must be scanned.
        waiting: The searches that wait for the feeder, by number.
        vector_of: The index's expression, compiled for `catalog`.
    """

    index: Index
    storage: int
    serial: int
    since: int
    changed_at: int
    sent_at: int = -1
    read_at: int | None = None
    is_stale: bool = True
    backlog: list[list[_Write] | _Staged] = field(default_factory=list)
    backlog_bytes: int = 0
    waiting: dict[int, Question] = field(default_factory=dict)
    has_work: asyncio.Event = field(default_factory=asyncio.Event)
    feeder: asyncio.Task[None] | None = None
    catalog: Catalog | None = None
    vector_of: VectorOf | None = None
    size_bytes: int = 0
    pending_count: int = 0

    def add(self, change: list[_Write] | _Staged, size_bytes: int) -> None:
        """Append at most `FETCH_ROWS` writes of one event, or its staged rows. Wake the feeder for a full batch."""
        self.changed_at, last = _first_ts(change), self.backlog[-1] if self.backlog else None
        self.backlog_bytes += size_bytes
        if self.is_stale or self.backlog_bytes > BACKLOG_BYTES_MAX:
            self.mark_stale(self.changed_at)
        elif isinstance(change, _Staged) or not isinstance(last, list) or len(last) + len(change) > FETCH_ROWS:
            self.backlog.append(change if isinstance(change, _Staged) else [*change])
            if last is not None:
                self.has_work.set()
        else:
            last += change

    def mark_stale(self, commit_ts: int) -> None:
        """Note that the table has changed in unknown ways."""
        self.is_stale, self.changed_at, self.backlog, self.backlog_bytes = True, commit_ts, [], 0


def _add_writes(indexes: list[_Loaded], writes: list[_Write]) -> None:
    """Add the writes of one event to a table's indexes. This cannot be preempted, so no index handles single rows."""
    for start in range(0, len(writes), FETCH_ROWS):
        batch = writes[start : start + FETCH_ROWS]
        size_bytes = sum([WRITE_BYTES + len(key) + len(value) for _, key, value in batch])
        for loaded in indexes:
            loaded.add(batch, size_bytes)


class VectorStore(CacheProcess[messages.Request, messages.Reply]):
    """The vector indexes of a node.

    Args:
        bytes_max: The memory that the indexes may use together.

    Attributes:
        answered_count, refused_count: The searches that the process has answered, and those that it has not.
    """

    NAME, FALLBACK = "Faiss", "vector searches compare all rows"
    OBSERVES_FIRST = True  # because other observers resume sessions

    def __init__(self, view: StorageView, bytes_max: int) -> None:
        # The storage view of a gateway has no tables, so it does not show their writes to its observers.
        super().__init__(view.store if isinstance(view.store, RemoteStore) else view)
        self.answered_count = self.refused_count = 0
        self._view = view
        self._bytes_max = bytes_max
        self._loaded: dict[int, _Loaded] = {}  # by the index's OID
        self._by_prefix: dict[bytes, list[_Loaded]] = {}  # by the key prefix of the table's rows
        # by the same prefix: the rows that the parts of an unfinished event have written, or None if not all are known
        self._large_keys: dict[bytes, set[bytes] | None] = {}
        self._step_locks: dict[int, asyncio.Lock] = defaultdict(asyncio.Lock)  # by the OID of the indexes' owner
        self._answers: dict[int, asyncio.Future[messages.Found | None]] = {}  # by the search's number
        self._unanswered_count = 0
        self._heard_at = 0.0

    @property
    def size_bytes(self) -> int:
        """Return the estimated memory of the loaded indexes."""
        return sum(each.size_bytes for each in self._loaded.values())

    @property
    def pending_count(self) -> int:
        """Return the number of vectors that have not been added to their graphs or lists yet."""
        return sum(each.pending_count for each in self._loaded.values())

    @property
    def oldest_snapshot(self) -> int:
        """Return the oldest snapshot that a feeder may still read, or else the newest snapshot."""
        loaded = self._loaded.values()
        reading = [each.read_at for each in loaded if each.read_at is not None]
        return min([self._view.snapshot, *reading, *[_first_ts(each.backlog[0]) for each in loaded if each.backlog]])

    # ── searches ───────────────────────────────────────────────────────────────────────────────────────────────────

    def search(self, question: Question, tasks: TaskRunner) -> Generator[float, None, Candidates]:
        """Answer the search of a session's task, yielding seconds to sleep. An unusable index has no candidates."""
        found, loaded = None, self._provide(question)
        if loaded is not None:
            number = next(self._numbers)
            answer = self._answers[number] = asyncio.get_running_loop().create_future()
            try:
                loaded.waiting[number] = question
                self._ask(loaded)
                if loaded.waiting:
                    loaded.has_work.set()
                yield from until_done(tasks, answer)
                found = answer.result()
            finally:
                loaded.waiting.pop(number, None)
                self._answers.pop(number, None)
        if found is None:
            self.refused_count += 1
            return Candidates([], [])
        self.answered_count += 1
        if tasks.meter is not None:
            tasks.meter.seconds += found.cpu_seconds
        return Candidates(found.keys, found.ranks)

    def _ask(self, loaded: _Loaded) -> None:
        """Send the waiting searches for which the process has all changes, and refuse those that are too old."""
        for number, question in [*loaded.waiting.items()]:
            if question.snapshot < loaded.since:
                self._answer(number, None)
            elif min(question.snapshot, loaded.changed_at) <= loaded.sent_at:
                if not self._unanswered_count:
                    self._heard_at = monotonic()
                self._unanswered_count += 1
                vector, counts = question.vector, (question.row_count, question.breadth, question.probes_max)
                self._send(messages.Search(loaded.serial, number, question.snapshot, vector, *counts))
            else:
                continue
            del loaded.waiting[number]

    def _answer(self, number: int, found: messages.Found | None) -> None:
        if (answer := self._answers.pop(number, None)) is not None:
            answer.set_result(found)

    # ── indexes ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _provide(self, question: Question) -> _Loaded | None:
        """Return the index of a search, after starting to load it if necessary, or None if that is impossible."""
        view, wanted = self._view, (question.storage, question.index_id)
        loaded = self._loaded.get(question.oid)
        if loaded is not None and (loaded.storage, loaded.index.index_id) == wanted:
            return loaded
        if (found := self._definition(question.oid, *wanted)) is None or view.is_within_event:
            return None
        catalog, table, index = found
        if self._is_postponed(index.oid) or not self._start():
            return None
        if loaded is not None:
            self._drop(loaded)
        loaded = _Loaded(index, table.storage, next(self._numbers), view.snapshot, view.snapshot)
        self._loaded[index.oid] = loaded
        self._by_prefix.setdefault(keys.prefix(table.storage, 0), []).append(loaded)
        options = {name: round(float(value)) for name, value in index.options.items()}
        _, dimensions = Types(catalog).base(index.key[0].type, index.key[0].typmod)
        self._send(messages.Create(loaded.serial, index.method, question.metric, dimensions, options))
        loaded.feeder = self._spawn(self._feed_index(loaded))
        return loaded

    def _definition(self, oid: int, storage: int, index_id: int) -> tuple[Catalog, Table, Index] | None:
        """Return the newest committed definition of an index, or None if it has been dropped or rebuilt."""
        for catalog in self._view.catalogs.by_database.values():
            if isinstance(index := catalog.objects.get(oid), Index):
                table = catalog.table(index.table)
                return (catalog, table, index) if (table.storage, index.index_id) == (storage, index_id) else None
        return None

    @asynccontextmanager
    async def _step(self, loaded: _Loaded) -> AsyncIterator[None]:
        """Enclose a step that runs an index's expression. Raise `_ExpressionTimeout` if it takes too long.

        No session pays for this work or can cancel it. All indexes of one owner therefore take one step at a time, and
        at most one in an event loop iteration, so that together they delay other work no more than one session does.
        """
        async with self._step_locks[loaded.index.owner]:
            await asyncio.sleep(0)
            try:
                async with asyncio.timeout(EXPRESSION_SECONDS_MAX):
                    yield
            except TimeoutError:
                raise _ExpressionTimeout from None

    async def _follow_catalog(self, loaded: _Loaded) -> bool:
        """Compile `vector_of` for the newest catalog, whose types new rows may use. Return False if that fails."""
        definition = partial(self._definition, loaded.index.oid, loaded.storage, loaded.index.index_id)
        if (found := definition()) is not None and found[0] is not loaded.catalog:
            async with self._step(loaded):
                while (found := definition()) is not None and found[0] is not loaded.catalog:
                    loaded.catalog, loaded.vector_of = found[0], await waiting.call(compile_index, *found)
        return found is not None and loaded.vector_of is not None

    def _suspend(self, loaded: _Loaded, reason: str) -> None:
        """Keep an index from being loaded again soon."""
        oid = loaded.index.oid
        logger.warning("%s: searches do not use the index with OID %d for %d seconds", reason, oid, RETRY_SECONDS)
        self._postpone(oid)

    def _drop(self, loaded: _Loaded) -> None:
        if self._loaded.get(loaded.index.oid) is loaded:
            del self._loaded[loaded.index.oid]
            self._by_prefix[prefix := keys.prefix(loaded.storage, 0)].remove(loaded)
            if not self._by_prefix[prefix]:
                del self._by_prefix[prefix]
            self._send(messages.Drop(loaded.serial))
            if loaded.feeder is not None:
                loaded.feeder.cancel()
            for number in loaded.waiting:
                self._answer(number, None)

    def _applied(self, events: Sequence[Event]) -> None:
        """Add the writes of events to the backlogs. This observes the feed."""
        store, by_prefix = self._view.store, self._by_prefix
        for event in events:
            if store.layers and (layer := store.layers[0]).commit_ts == event.commit_ts:
                for low, indexes in by_prefix.items():
                    for loaded in indexes if layer.holds(low, high := keys.successor(low)) else ():
                        scan = LayerScan(store.database, layer, None, low, high, event.commit_ts, reverse=False)
                        loaded.add(_Staged(event.commit_ts, scan), STAGED_BYTES)
            if event.more or event.part:
                self._take_part(event)
                continue
            written: dict[bytes, list[_Write]] = {}
            for key, value, _ in event.writes:
                if (low := key[: keys.PREFIX_LENGTH]) in by_prefix:
                    written.setdefault(low, []).append((event.commit_ts, key, value))
            for low, writes in written.items():
                _add_writes(by_prefix[low], writes)

    def _take_part(self, event: Event) -> None:
        """Collect the row keys of a large event until its last part. A gateway gets no values, and perhaps no keys."""
        counted = tally_of_summary([write for write in event.writes if len(write[0]) == RELATION_BYTES])
        for low, indexes in self._by_prefix.items():
            # None means that the keys are incomplete: the event only counts the table's writes, or has too many.
            known = self._large_keys.setdefault(low, set())
            if known is not None:
                known.update([key for key, _, _ in event.writes if key.startswith(low)])
                is_counted = any(key[:RELATION_BYTES] == low[:RELATION_BYTES] for key in counted)
                if is_counted or len(known) > LARGE_KEYS_MAX:
                    known = self._large_keys[low] = None

            # The writes become visible with the last part. Without all their keys, the indexes can only be marked
            # stale.
            if event.more:
                continue
            if known is None:
                for loaded in indexes:
                    loaded.mark_stale(event.commit_ts)
            else:
                _add_writes(indexes, [(event.commit_ts, key, WITHHELD) for key in known])
        if not event.more:
            self._large_keys.clear()

    async def _feed_index(self, loaded: _Loaded) -> None:
        """Send an index's changes whenever there is work. Only a search is worth a scan of the table."""
        try:
            while True:
                await loaded.has_work.wait()
                loaded.has_work.clear()
                if not await self._follow_catalog(loaded):
                    return
                changed_at = loaded.changed_at
                if not loaded.is_stale:
                    await self._send_backlog(loaded)
                elif loaded.waiting:
                    await self._send_table(loaded)
                else:
                    continue
                loaded.sent_at, loaded.read_at = changed_at, None
                self._ask(loaded)
        except _ExpressionTimeout:
            self._suspend(loaded, "the expression of a vector index takes too long")
        except TimeoutError:
            self._lose("does not take changes")
        except (CorruptData, RecordMismatch, waiting.ReadFailed) as error:  # An exact search reports it too.
            logger.warning("could not read the rows for the vector index with OID %d: %s", loaded.index.oid, error)
        finally:
            self._drop(loaded)

    async def _send_table(self, loaded: _Loaded) -> None:
        low, commit_ts = keys.prefix(loaded.storage, 0), loaded.changed_at
        loaded.is_stale, loaded.since, loaded.read_at = False, commit_ts, self._view.snapshot
        self._ask(loaded)
        self._send(messages.BeginScan(loaded.serial))
        await self._send_scan(loaded, commit_ts, self._view.store.scan(low, keys.successor(low), loaded.read_at))
        self._send(messages.EndScan(loaded.serial, commit_ts))

    async def _send_scan(self, loaded: _Loaded, commit_ts: int, scan: Scan) -> None:
        while not scan.done:
            pairs = await waiting.call(scan.fetch, FETCH_ROWS)
            await self._send_writes(loaded, [(commit_ts, key, value) for key, value in pairs])
            await asyncio.sleep(0)

    async def _send_backlog(self, loaded: _Loaded) -> None:
        backlog, loaded.backlog, loaded.backlog_bytes = loaded.backlog, [], 0
        for item in backlog:
            loaded.read_at = _first_ts(item)
            if isinstance(item, _Staged):
                await self._send_scan(loaded, *item)
            else:
                await self._send_writes(loaded, item)

    async def _send_writes(self, loaded: _Loaded, writes: list[_Write]) -> None:
        writes = [(commit_ts, key, WITHHELD if is_abridged(key, row) else row) for commit_ts, key, row in writes]
        while writes:
            async with self._step(loaded):
                versions = await waiting.call(self._first_versions, loaded, writes)
            self._send(messages.Change(loaded.serial, versions))
            await self._drain(SILENT_SECONDS_MAX)
            writes = writes[len(versions) :]

    def _first_versions(self, loaded: _Loaded, writes: list[_Write]) -> list[messages.Version]:
        """Compute the vectors of at least one of the leading writes, and of as many as a short step allows."""
        assert loaded.vector_of is not None
        store, fetched = self._view.store, {}
        withheld = [(key, commit_ts) for commit_ts, key, value in writes if value == WITHHELD]
        if withheld and isinstance(store, RemoteStore):
            fetched = store.get_at(withheld)
        elif withheld:
            fetched = {each: store.get(*each) for each in withheld[:LOOKUP_ROWS]}
        versions: list[messages.Version] = []
        deadline = monotonic() + STEP_SECONDS
        for commit_ts, key, value in writes:
            row = fetched.get((key, commit_ts), WITHHELD) if value == WITHHELD else value
            if row == WITHHELD or (versions and monotonic() > deadline):
                break
            versions.append((commit_ts, key[keys.PREFIX_LENGTH :], loaded.vector_of(row) if row else None))
        return versions

    async def _maintain(self) -> None:
        """Send the backlogs, and drop the indexes that DDL has dropped or rebuilt. Stop a process that has none."""
        while self._loaded:
            if self._unanswered_count and monotonic() - self._heard_at > SILENT_SECONDS_MAX:
                self._lose("does not answer")
                return
            for loaded in [*self._loaded.values()]:
                if self._definition(loaded.index.oid, loaded.storage, loaded.index.index_id) is None:
                    self._drop(loaded)
                elif loaded.backlog:
                    loaded.has_work.set()
            await asyncio.sleep(MAINTENANCE_SECONDS)
        self.stop()

    # ── the process ────────────────────────────────────────────────────────────────────────────────────────────────

    def _create_process(self) -> ChildProcess:
        return ChildProcess.spawn(
            messages.NODE_CODEC, "frontend.vectors.process", self._bytes_max, environment=os.environ | _ONE_THREAD
        )

    def _received(self, reply: messages.Reply) -> None:
        self._heard_at = monotonic()
        if isinstance(reply, messages.Found):
            self._unanswered_count -= 1
            self._answer(reply.number, reply)
        elif (loaded := next((each for each in self._loaded.values() if each.serial == reply.serial), None)) is None:
            return
        elif isinstance(reply, messages.Status):
            loaded.size_bytes, loaded.pending_count = reply.size_bytes, reply.pending_count
        else:
            self._drop(loaded)
            if reply.lacks_memory:
                self._suspend(loaded, "vector_index_bytes_max is too small")

    def shed(self) -> bool:
        """Stop the process and keep it from being started soon. Return whether there was one."""
        return self._process is not None and self._stop_for(RETRY_SECONDS)

    def _drop_all(self) -> None:
        for loaded in [*self._loaded.values()]:
            self._drop(loaded)
        for number in [*self._answers]:
            self._answer(number, None)
        self._unanswered_count = 0
        self._step_locks.clear()
        self._large_keys.clear()
