"""Automatic ANALYZE: a background job that samples a table after many of its rows have changed.

    poll every few seconds ──▶ table is due and idle ──▶ read a chunk of rows, yield, repeat ──▶ Statistics.note

Reading costs a third of a microsecond per row, far less than it cost to write the fifth of the rows that makes a table
due. The result is saved (`frontend.sql.planner.auto_statistics`).

In a cluster the leader analyzes, or the holder of the job lease if the leader serves no SQL. It publishes the result
through the journal with a write that is never checked for conflicts. Any other node does the same if no result arrives
in time, because the leader may be a witness.

A stateless gateway has the storage nodes draw the sample, so that only the sampled rows cross the network.

A table is not analyzed while it is being loaded. Reading it then takes several times as long, and the work is wasted
because more rows arrive or the table is rewritten for its primary key.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import TYPE_CHECKING, NamedTuple

from frontend.services.node_leases import LeaseLost
from frontend.sql.ddl.maintenance.sampler import REMOTE_SAMPLE_ROWS, Sampler
from frontend.sql.planner.auto_statistics import published_key
from frontend.sql.planner.sampling import Analysis
from journal.event import Proposal, Verdict, WriteKind
from storage import waiting
from storage.catalog.objects import Table
from storage.encoding import keys
from storage.encoding.messages import AUTO_STATISTICS_PREFIX

if TYPE_CHECKING:
    from frontend.sql.planner.statistics import Statistics
    from frontend.transaction.proposer import Proposer
    from storage.view import StorageView

CHUNK_ROWS = 1024

IDLE_POLLS = 5
"""Consecutive polls without a write before a table counts as idle.

A bulk load often adds primary keys and indexes a few seconds after the rows.
"""

POLLS_MAX = 30
"""Number of polls after which a table that is due is analyzed even if it is not idle."""

FOLLOWER_POLLS = 30
"""Number of further polls for which a node that is not the leader waits for the leader's result."""

PUBLISHED_BYTES_MAX = 512 << 10
"""A larger result does not fit in a proposal, so each node computes its own."""

logger = logging.getLogger(__name__)


class Cluster(NamedTuple):
    """What a member of a cluster needs to share statistics. `leads` returns whether this node is the leader."""

    journal: Proposer
    next_transaction_id: Callable[[], int]
    leads: Callable[[], bool]


class AutoAnalyze:
    """The background job that keeps the planner statistics up to date.

    Args:
        run_in_background: Schedules a callback with background pacing (`journal.pacing`).
        cluster: None if no other node shares the journal.
    """

    def __init__(
        self,
        view: StorageView,
        statistics: Statistics,
        run_in_background: Callable[[Callable[[], None]], None],
        cluster: Cluster | None = None,
    ) -> None:
        self._cluster = cluster
        self._storages: set[int] = set()  # those that tables used at the last poll
        self._view = view
        self._statistics = statistics
        self._run_in_background = run_in_background
        self._work: Iterator[None] | None = None
        # By storage id: (change count at the last poll, number of polls, consecutive polls without a change).
        self._busy_tables: dict[int, tuple[int, int, int]] = {}

    def poll(self) -> None:
        """Start a background ANALYZE of the tables in which a large share of the rows has changed.

        Tables that are still being loaded are postponed. Nothing is started while an analysis is already running.
        """
        self._statistics.check_row_count_drift()
        if self._work is None:
            tables = list(self._view.catalogs.tables())
            before, self._storages = self._storages, {table.storage for table in tables}
            self._statistics.forget(self._storages)
            is_due = self._statistics.needs_auto_analyze
            seen, self._busy_tables = self._busy_tables, {}
            due = [each for each in tables if is_due(each) and self._is_idle(each, *seen.get(each.storage, (-1, 0, 0)))]
            if due or (self._leads() and any(map(self._is_published, before - self._storages))):
                # Another node may publish a result while earlier tables are being analyzed.
                self._work = chain(self.analyze(filter(is_due, due)), self._unpublish_dropped())
                self._run_in_background(self._step)

    def _leads(self) -> bool:
        return self._cluster is None or self._cluster.leads()

    def _is_published(self, storage: int) -> bool:
        return self._view.store.get(published_key(storage), self._view.snapshot) is not None

    def _is_idle(self, table: Table, changes_before: int, polls: int, quiet_polls: int) -> bool:
        """Check whether the table has had no recent writes and no staged writes remain in the store.

        Also return True after `POLLS_MAX` polls. If the result is False, record the counters for the next poll.
        """
        changes = self._view.sizes.row_count(table.storage).changes
        quiet_polls = quiet_polls + 1 if changes == changes_before and not self._view.store.layers else 0
        delay = 0 if self._leads() else FOLLOWER_POLLS
        if quiet_polls >= IDLE_POLLS + delay or polls >= POLLS_MAX + delay:
            return True
        self._busy_tables[table.storage] = changes, polls + 1, quiet_polls
        return False

    def _step(self) -> None:
        work = self._work
        assert work is not None
        waiting.start(lambda: next(work, self) is None, self._stepped)

    def _stepped(self, has_more: bool | None, error: BaseException | None) -> None:
        if has_more:
            self._run_in_background(self._step)
            return
        self._work = None
        if isinstance(error, waiting.ReadFailed | LeaseLost):  # A stopping gateway has released its lease.
            logger.info("automatic ANALYZE will be tried again: %s", error)
        elif error is not None:
            raise error

    def analyze(self, tables: Iterable[Table]) -> Iterator[None]:
        """Analyze the tables, yielding after every `CHUNK_ROWS` rows."""
        for table in tables:
            snapshot, changes = self._view.snapshot, self._view.sizes.row_count(table.storage).changes
            low = keys.prefix(table.storage, 0)
            sample = self._view.store.sample(table.storage, snapshot, REMOTE_SAMPLE_ROWS)
            scan = sample or self._view.store.scan(low, keys.successor(low), snapshot)
            catalogs = self._view.catalogs.by_database.values()
            sampler = Sampler(table, next((each for each in catalogs if each.objects.get(table.oid) is table), None))
            storage = self._storage(table)
            while not scan.done and self._storage(table) == storage:
                sampler.take(scan.fetch(CHUNK_ROWS))
                yield
            if self._storage(table) != storage:  # dropped, truncated or rewritten
                continue
            if sample is not None:
                sampler.rows = sample.rows_read
            try:
                analysis = yield from sampler.analyze()
            except Exception:  # unforeseen values; the only consequence is worse plans
                logger.exception('table "%s" cannot be analyzed', table.name)
                analysis = Analysis(sampler.rows)
            data = self._statistics.note(table, analysis, snapshot, changes)
            if len(data) <= PUBLISHED_BYTES_MAX:
                self._publish({published_key(table.storage): data})

    def _unpublish_dropped(self) -> Iterator[None]:
        """Delete the published results of storage ids that no table uses. They contain values from its rows."""
        if self._cluster is not None:
            used = {published_key(table.storage) for table in self._view.catalogs.tables()}
            low = AUTO_STATISTICS_PREFIX
            scan = self._view.store.scan(low, keys.successor(low), self._view.snapshot)
            while not scan.done:
                self._publish({key: b"" for key, _ in scan.fetch(16) if key not in used})
                yield

    def _publish(self, values: dict[bytes, bytes]) -> None:
        """Write `values` to the journal. If that fails, the other nodes analyze for themselves in time."""

        def decided(verdict: Verdict) -> None:
            if not verdict.committed:
                logger.info("could not publish statistics: %s", verdict.reason or verdict.outcome.name)

        if self._cluster is not None and values:
            writes = [(key, value, int(WriteKind.UNCHECKED)) for key, value in values.items()]
            proposal = Proposal(self._cluster.next_transaction_id(), self._view.snapshot, writes)
            self._cluster.journal.propose(proposal, decided)

    def _storage(self, table: Table) -> int:
        """Return the table's current storage id, or 0 if the table no longer exists."""
        now = self._view.catalogs.find(table.oid)
        return now.storage if isinstance(now, Table) else 0
