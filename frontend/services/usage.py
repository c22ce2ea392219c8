"""Usage by hour, role, database and application, and the budgets of roles.

    Meter of each session ──collect──▶ this hour's record ──save──▶ a file for each hour ──▶ sys.usage on this node
                              │                           └─publish─▶ journal ─────────────▶ sys.usage on the others
                              └──▶ the node's totals (metrics), and the role's budget

Sessions only add to their meters. `Usage.poll` collects them once a second.

The files keep usage out of a single node's journal, whose positions then depend only on what clients do. A member of a
cluster also publishes each changed record, under a key that no other node writes. The keys are in the storage id of
`frontend.services.database_usage`, which all releases leave out of change streams and sys.journal. An idle node writes
neither files nor records.
"""

from __future__ import annotations

import functools
import logging
import os
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from heapq import merge
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from struct import Struct
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from frontend.evaluation.system_information import UsageHour
from frontend.settings.settings import DPU_PER_MINUTE
from frontend.transaction import dpu
from journal.durable_files import replace_file
from journal.event import Proposal, Verdict, WriteKind
from journal.process_time import trusted_time
from storage.catalog.objects import Role
from storage.encoding import keys
from storage.encoding.messages import PRESENCE_STORAGE_ID
from storage.store import all_pairs

if TYPE_CHECKING:
    from frontend.transaction.meter import Meter
    from frontend.transaction.proposer import Proposer
    from storage.view import StorageView

HOURS_KEPT = 62 * 24
"""Enough for the whole of the previous calendar month."""

APPLICATIONS_MAX = 50
"""Rows for each role in one hour's record. Further application names are counted as `OTHER`."""

ROWS_MAX = 1500
"""Rows in one hour's record, which must fit in a proposal. Further accounts are counted as `OTHER` in all respects."""

OTHER = "(other)"
_NAME_BYTES_MAX = 63
_PRUNED_MAX = 100
"""Old records that one proposal deletes."""

_PREFIX = keys.prefix(PRESENCE_STORAGE_ID, 1)
_HOUR_AND_NODE = Struct(">II")

logger = logging.getLogger(__name__)


class Account(NamedTuple):
    """Whose work is counted. The names are stored, because usage outlives roles and databases."""

    role_oid: int
    role: str
    database: str
    application: str


class Totals(msgspec.Struct, array_like=True):
    """An amount of work. The read and write DPUs include the transaction minima, and the byte counts do not."""

    transactions: int = 0
    bytes_read: int = 0
    bytes_written: int = 0
    compute_dpu: float = 0.0
    read_dpu: float = 0.0
    write_dpu: float = 0.0
    multi_region_write_dpu: float = 0.0

    def add(self, other: Totals) -> None:
        """Add `other` to these totals."""
        self.transactions += other.transactions
        self.bytes_read += other.bytes_read
        self.bytes_written += other.bytes_written
        self.compute_dpu += other.compute_dpu
        self.read_dpu += other.read_dpu
        self.write_dpu += other.write_dpu
        self.multi_region_write_dpu += other.multi_region_write_dpu


class _Record(msgspec.Struct, array_like=True):
    """One node's usage in one hour. `stored` has the bytes of each database at the Unix time `measured_at`.

    `budgets` has (DPUs per minute, balance, Unix time) by role OID, for the budgets that were not full when saved.
    """

    rows: dict[Account, Totals] = {}
    stored: dict[str, int] = {}
    measured_at: float = 0.0
    budgets: dict[int, tuple[float, float, float]] = {}

    def row(self, account: Account) -> Totals:
        """Return the totals that `account` adds to, creating them if the bounds allow."""
        rows = self.rows
        if account not in rows and sum(each.role_oid == account.role_oid for each in rows) >= APPLICATIONS_MAX:
            account = account._replace(application=OTHER)
        if account not in rows and len(rows) >= ROWS_MAX:
            account = Account(0, OTHER, OTHER, OTHER)
        return rows.setdefault(account, Totals())


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Record).decode


class _Source:
    """The account of a meter, and how much of the meter has been collected.

    Attributes:
        row, hour: The totals that the account adds to, and the hour for which they were looked up.
    """

    __slots__ = ("account", "collected", "hour", "row")

    row: Totals

    def __init__(self, account: Account) -> None:
        self.account = account
        self.collected = (0.0, 0, 0, 0, 0, 0)
        self.hour = -1


class _Budget:
    """A token bucket of DPUs that holds one minute's budget. Its balance is negative while the role is in debt."""

    def __init__(self, per_minute: float, now: float) -> None:
        self.per_minute = self.balance = per_minute
        self._at = now

    def refill(self, now: float) -> None:
        self.balance = min(self.balance + (now - self._at) * self.per_minute / 60, self.per_minute)
        self._at = now


class Usage:
    """The usage records and budgets of one node.

    Args:
        directory: Where the records are saved. None keeps them in memory until they are published. A stateless gateway
            continues the published record of the previous holder of its number.
        is_alone: Whether no other node shares the journal, so that nothing is published.
        monotonic: A monotonic clock, in seconds.

    Attributes:
        totals: All work since the node started.
        is_multi_region: Returns whether the cluster has nodes in several regions.
        wall_seconds: Returns the Unix time.
    """

    def __init__(
        self,
        node_id: int,
        next_number: Callable[[], int],
        view: StorageView,
        journal: Proposer,
        directory: Path | None,
        monotonic: Callable[[], float],
        is_multi_region: Callable[[], bool],
        *,
        is_alone: bool,
    ) -> None:
        self._node_id = node_id
        self._next_number = next_number
        self._view = view
        self._journal = journal
        self._directory = directory
        self._monotonic = monotonic
        self._is_alone = is_alone
        self.totals = Totals()
        self.is_multi_region = is_multi_region
        self.wall_seconds: Callable[[], float] = trusted_time
        self._sources: dict[Meter, _Source] = {}
        self._budgets_catalog: object = None  # the catalogs that `_budgets` agrees with
        self._records: dict[int, _Record] = {}  # by hour since the Unix epoch: the current one, and those not yet saved
        self._unsaved: set[int] = set()
        self._unpublished: set[int] = set()
        self._publishing: set[int] = set()
        self._has_compared = False  # whether `_unpublished` includes what an earlier process left unpublished

    # ── collecting ────────────────────────────────────────────────────────────────────────────────────────────────────

    def open(self, meter: Meter, account: Account) -> None:
        """Start collecting from `meter`, or change the account that its future work is counted for."""
        application = account.application.encode()[:_NAME_BYTES_MAX].decode(errors="ignore")
        account = account._replace(application=application)
        self.collect(meter)
        source = self._sources.setdefault(meter, _Source(account))
        source.account, source.hour = account, -1
        meter.has_budget = self._budget_of(account.role_oid) is not None

    def close(self, meter: Meter) -> None:
        """Collect from `meter` for the last time. A transaction that has read or written and is still open ends."""
        if meter.is_in_transaction:
            meter.end_transaction()
        self.collect(meter)
        self._sources.pop(meter, None)

    def collect(self, meter: Meter) -> None:
        """Add what is new in `meter` to this hour's record, and take it from the role's budget."""
        meter.settle()
        source = self._sources.get(meter)
        now = meter.seconds, meter.transactions, meter.read, meter.written, meter.read_padding, meter.written_padding
        if source is None or now == source.collected:
            return
        before = source.collected
        # The byte counts fall when a statement starts over, and then rise again.
        now = source.collected = (*now[:2], max(now[2], before[2]), max(now[3], before[3]), *now[4:])
        read, written = now[2] - before[2], now[3] - before[3]
        padded = read + now[4] - before[4], written + now[5] - before[5]
        cost = dpu.dpus(now[0] - before[0], *padded, is_multi_region=self.is_multi_region())
        added = Totals(now[1] - before[1], read, written, *cost)
        hour = self._hour()
        if source.hour != hour:
            if hour not in self._records:
                self._records[hour] = self._own_record(hour) or _Record()
            source.row, source.hour = self._records[hour].row(source.account), hour
        source.row.add(added)
        self.totals.add(added)
        self._unsaved.add(hour)
        if (budget := self._budgets.get(source.account.role_oid)) is not None:
            budget.refill(self._monotonic())
            budget.balance -= sum(cost)

    def poll(self) -> None:
        """Collect from all meters, and apply changed budgets. Called once a second, and before usage is shown."""
        for meter in self._sources:
            self.collect(meter)
        if self._budgets_catalog is not self._view.catalogs:
            self._budgets_catalog = self._view.catalogs
            roles = {*self._budgets, *[source.account.role_oid for source in self._sources.values()]}
            limited = {role for role in roles if self._budget_of(role) is not None}
            for meter, source in self._sources.items():
                meter.has_budget = source.account.role_oid in limited

    def _hour(self) -> int:
        return int(self.wall_seconds()) // 3600

    # ── budgets ───────────────────────────────────────────────────────────────────────────────────────────────────────

    @functools.cached_property
    def _budgets(self) -> dict[int, _Budget]:
        """Return the budgets by role OID. They start as they were last saved, so that a restart cancels no debt."""
        hours, budgets = sorted(self._saved_hours())[-1:] or [self._hour(), self._hour() - 1], {}
        record = next(filter(None, map(self._own_record, hours)), None)
        for role_oid, (per_minute, balance, at) in record.budgets.items() if record else ():
            budgets[role_oid] = _Budget(per_minute, self._monotonic() - max(self.wall_seconds() - at, 0))
            budgets[role_oid].balance = balance
        return budgets

    def _spent_budgets(self) -> Iterator[tuple[int, tuple[float, float, float]]]:
        for role_oid, budget in self._budgets.items():
            budget.refill(self._monotonic())
            if budget.balance < budget.per_minute:
                yield role_oid, (budget.per_minute, budget.balance, self.wall_seconds())

    def _budget_of(self, role_oid: int) -> _Budget | None:
        """Return the role's budget, brought into line with the newest catalog, or None if it has none."""
        role, now = self._view.catalogs.find(role_oid), self._monotonic()
        try:
            per_minute = float(role.settings.get(DPU_PER_MINUTE, 0)) if isinstance(role, Role) else 0.0
        except ValueError:  # An earlier release took it for a custom parameter, and login warns about it.
            per_minute = 0.0
        if not per_minute > 0:
            self._budgets.pop(role_oid, None)
            return None
        budget = self._budgets.setdefault(role_oid, _Budget(per_minute, now))
        budget.refill(now)
        budget.per_minute = per_minute
        return budget

    def delay_seconds(self, meter: Meter) -> float:
        """Return the time until the role of `meter` is within its budget again, or 0.0 if it is now."""
        self.collect(meter)
        source = self._sources.get(meter)
        budget = None if source is None else self._budgets.get(source.account.role_oid)
        if budget is None:
            return 0.0
        budget.refill(self._monotonic())
        return max(-budget.balance * 60 / budget.per_minute, 0.0)

    # ── saving ────────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def has_unsaved(self) -> bool:
        """Check whether work has been collected since the last `take_unsaved`."""
        return bool(self._unsaved)

    @property
    def is_costly_to_measure(self) -> bool:
        """Check whether `measure_stored` would read a large transaction's rows, as `move_to_history` soon will."""
        return self._view.files.is_postponing

    def measure_stored(self) -> Generator[None, None, dict[str, int]]:
        """Return the logical size in bytes of each database, by name. Yields every few milliseconds."""
        names = {oid: catalog.database.name for oid, catalog in self._view.catalogs.by_database.items()}
        sizes = yield from self._view.sizes.measure_databases(self._view.catalogs)
        return {names[oid]: size for oid, size in sizes.items()}

    def take_unsaved(self, stored: dict[str, int] | None) -> dict[int, bytes]:
        """Return the changed records by hour, for `write_files`. If that fails, pass them to `keep_unsaved`.

        Args:
            stored: The result of `measure_stored`, or None to keep the last measurement.
        """
        hours, self._unsaved = self._unsaved, set()
        if hours:
            self._records[max(hours)].budgets = dict(self._spent_budgets())
        if hours and stored is not None:
            record = self._records[max(hours)]
            record.stored, record.measured_at = stored, self.wall_seconds()
        kept = self._unpublished | self._publishing if self._directory is None else set()
        for hour in self._records.keys() - hours - kept - {self._hour()}:
            del self._records[hour]
            for source in self._sources.values():
                source.hour = -1  # The clock may be set back into that hour.
        if not self._is_alone:
            self._unpublished |= hours
        return {hour: _encode(self._records[hour]) for hour in hours}

    def keep_unsaved(self, hours: Iterable[int]) -> None:
        """Have the records of these hours, which `take_unsaved` has just returned, saved again unless they expire."""
        self._unsaved.update([hour for hour in hours if hour > self._hour() - HOURS_KEPT])

    def write_files(self, records: Mapping[int, bytes]) -> None:
        """Replace the files of these hours, and delete expired ones. Any thread may call this.

        Raises:
            OSError: A file could not be written. Its previous version is intact.
        """
        directory = self._directory
        if directory is None or not records:
            return
        directory.mkdir(exist_ok=True)
        is_new_hour = not all((directory / str(hour)).exists() for hour in records)
        for hour, data in records.items():
            replace_file(directory / str(hour), data)
        for hour in self._saved_hours() if is_new_hour else ():
            if hour <= self._hour() - HOURS_KEPT:
                (directory / str(hour)).unlink()

    def _saved_hours(self) -> set[int]:
        if self._directory is None or not self._directory.is_dir():
            return set()
        return {int(name) for name in os.listdir(self._directory) if name.isdecimal()}

    def _own_record(self, hour: int) -> _Record | None:
        """Return this node's newest record of an hour. The journal's copy serves if the file is lost."""
        if hour in self._records:
            return self._records[hour]
        try:
            if self._directory is not None:
                return _decode((self._directory / str(hour)).read_bytes())
        except FileNotFoundError:
            pass
        except (OSError, msgspec.DecodeError) as error:
            logger.warning("could not read the usage of hour %d in %s: %s", hour, self._directory, error)
        published = self._view.store.get(self._key(hour), self._view.snapshot)
        return None if published is None else _decode(published)

    # ── publishing ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _key(self, hour: int) -> bytes:
        return _PREFIX + _HOUR_AND_NODE.pack(hour, self._node_id)

    def publish(self, done: Callable[[], None] = lambda: None) -> None:
        """Write the changed records to the journal, newest first, and call `done`. A failure ends the round."""
        view = self._view
        if not (self._is_alone or self._has_compared):
            self._has_compared = True
            self._unpublished.update(sorted(self._saved_hours())[-2:])
        while self._unpublished:
            hour = max(self._unpublished)
            self._unpublished.remove(hour)
            record = self._own_record(hour)
            if record is not None and (value := _encode(record)) != view.store.get(self._key(hour), view.snapshot):
                break
        else:
            done()
            return

        def decided(verdict: Verdict) -> None:
            self._publishing.discard(hour)
            if verdict.committed:
                self.publish(done)
            else:
                self._unpublished.add(hour)
                done()

        end = _PREFIX + _HOUR_AND_NODE.pack(self._hour() - HOURS_KEPT + 1, 0)
        expired = view.store.scan(_PREFIX, end, view.snapshot).fetch(_PRUNED_MAX)
        values = {self._key(hour): value, **{key: b"" for key, _ in expired}}
        writes = [(key, value, int(WriteKind.UNCHECKED)) for key, value in values.items()]
        self._publishing.add(hour)
        self._journal.propose(Proposal(self._next_number(), view.snapshot, writes), decided)

    # ── reading ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def hours(self) -> Iterator[UsageHour]:
        """Yield the usage of all nodes for each hour that has any, oldest first, and always for the current hour."""
        self.poll()
        current = self._hour()
        first = current - HOURS_KEPT + 1

        # Other nodes' records come from the journal. This node's own may be newer or still unpublished, so its hours
        # are merged in as placeholders, for which `_own_record` finds the newest version.
        own = [(hour, self._node_id, b"") for hour in sorted({*self._saved_hours(), *self._records, current})]
        for hour, found in groupby(merge(own, self._published(first)), key=itemgetter(0)):
            by_node = {node: data for _, node, data in found} if first <= hour <= current else {}
            kept = (
                self._own_record(hour) if node == self._node_id else _decode(data) for node, data in by_node.items()
            )
            records = [record for record in kept if record is not None]
            if not records and hour != current:
                continue

            # Work adds up over the nodes. The stored size is the same data for all of them, so the latest measurement
            # counts, and only once the hour is over.
            rows: dict[Account, Totals] = {}
            for record in records:
                for account, totals in record.rows.items():
                    rows.setdefault(account, Totals()).add(totals)
            yield UsageHour(
                hour * 3600,
                [(*account, *msgspec.structs.astuple(totals)) for account, totals in sorted(rows.items())],
                max(records, key=lambda each: each.measured_at).stored if hour < current else None,
            )

    def _published(self, first_hour: int) -> Iterator[tuple[int, int, bytes]]:
        """Yield (hour, node ID, encoded record) from the journal, in that order."""
        view = self._view
        scan = view.store.scan(_PREFIX + _HOUR_AND_NODE.pack(first_hour, 0), keys.successor(_PREFIX), view.snapshot)
        for key, data in all_pairs(scan, 16):
            hour, node = _HOUR_AND_NODE.unpack_from(key, len(_PREFIX))
            yield hour, node, data
