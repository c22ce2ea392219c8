"""Automatic ANALYZE: a background job that samples a table after many of its rows have changed.

    poll every few seconds ──▶ table is due and idle ──▶ read a chunk of rows, yield, repeat ──▶ Statistics.note

The statistics are local to the node and are collected again after a restart. Reading costs a third of a microsecond per
row, far less than it cost to write the fifth of the rows that makes a table due.

A table is not analyzed while it is being loaded. Reading it then takes several times as long, and the work is wasted
because more rows arrive or the table is rewritten for its primary key.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from frontend.sql.ddl.sampler import Sampler
from frontend.sql.planner.sampling import Analysis
from storage.catalog.objects import Table
from storage.encoding import keys

if TYPE_CHECKING:
    from frontend.sql.planner.statistics import Statistics
    from storage.view import StorageView

CHUNK_ROWS = 1024

IDLE_POLLS = 5
"""Consecutive polls without a write before a table counts as idle.

A bulk load often adds primary keys and indexes a few seconds after the rows.
"""

POLLS_MAX = 30
"""Number of polls after which a table that is due is analyzed even if it is not idle."""

logger = logging.getLogger(__name__)


class AutoAnalyze:
    """The background job that keeps the planner statistics of one node up to date.

    Args:
        run_in_background: Schedules a callback with background pacing (`journal.pacing`).
    """

    def __init__(
        self, view: StorageView, statistics: Statistics, run_in_background: Callable[[Callable[[], None]], None]
    ) -> None:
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
            self._statistics.forget({table.storage for table in tables})
            due = [table for table in tables if self._statistics.needs_auto_analyze(table)]
            seen, self._busy_tables = self._busy_tables, {}
            due = [table for table in due if self._is_idle(table, *seen.get(table.storage, (-1, 0, 0)))]
            if due:
                self._work = self.analyze(due)
                self._run_in_background(self._step)

    def _is_idle(self, table: Table, changes_before: int, polls: int, quiet_polls: int) -> bool:
        """Check whether the table has had no recent writes and no staged writes remain in the store.

        Also return True after `POLLS_MAX` polls. If the result is False, record the counters for the next poll.
        """
        changes = self._view.row_count(table.storage).changes
        quiet_polls = quiet_polls + 1 if changes == changes_before and not self._view.store.layers else 0
        if quiet_polls >= IDLE_POLLS or polls >= POLLS_MAX:
            return True
        self._busy_tables[table.storage] = changes, polls + 1, quiet_polls
        return False

    def _step(self) -> None:
        assert self._work is not None
        if next(self._work, self) is self:
            self._work = None
        else:
            self._run_in_background(self._step)

    def analyze(self, tables: list[Table]) -> Iterator[None]:
        """Analyze the tables, yielding after every `CHUNK_ROWS` rows."""
        for table in tables:
            changes = self._view.row_count(table.storage).changes
            low = keys.prefix(table.storage, 0)
            scan = self._view.store.scan(low, keys.successor(low), self._view.snapshot)
            catalogs = self._view.catalogs.by_database.values()
            sampler = Sampler(table, next((each for each in catalogs if each.objects.get(table.oid) is table), None))
            storage = self._storage(table)
            while not scan.done and self._storage(table) == storage:
                sampler.take(scan.fetch(CHUNK_ROWS))
                yield
            if self._storage(table) != storage:  # dropped, truncated or rewritten
                continue
            try:
                analysis = yield from sampler.analyze()
            except Exception:  # unforeseen values; the only consequence is worse plans
                logger.exception('table "%s" cannot be analyzed', table.name)
                analysis = Analysis(sampler.rows)
            self._statistics.note(table, analysis, changes)

    def _storage(self, table: Table) -> int:
        """Return the table's current storage id, or 0 if the table no longer exists."""
        now = self._view.catalogs.find(table.oid)
        return now.storage if isinstance(now, Table) else 0
