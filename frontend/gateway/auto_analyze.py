"""ANALYZE by itself: a node looks at the values of its tables when much has changed, while nobody needs it.

    look, every few seconds ──▶ a table is due, and rests ──▶ read some hundred rows, let others go on, read on ──▶ Statistics.note

What it finds is this node's own, and is looked for again after a restart. Reading costs a third of a microsecond a row, which is far less than it
cost to write the fifth of them that makes a table due.

A table that is being loaded is left alone. To read it meanwhile takes several times as long, and for nothing: more rows come, or it is written anew for its primary key.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from frontend.sql.planner.sampling import Analysis, Sampler
from storage.catalog.objects import Table
from storage.encoding import keys

if TYPE_CHECKING:
    from frontend.sql.planner.statistics import Statistics
    from storage.view import View

CHUNK_ROWS = 1024

RESTING_LOOKS = 5
"""So often nothing may have come since the look before: primary keys and indexes follow some seconds after the rows."""

LOOKS_MAX = 30
"""So often a table that is due may turn out not to rest. Then it is analyzed nevertheless."""

logger = logging.getLogger(__name__)


class Analyst:
    """Keeps the statistics of one node's tables.

    Args:
        at_leisure: calls a function when there is time (`journal.pacing`).
    """

    def __init__(self, view: View, statistics: Statistics, at_leisure: Callable[[Callable[[], None]], None]) -> None:
        self._view = view
        self._statistics = statistics
        self._at_leisure = at_leisure
        self._work: Iterator[None] | None = None
        # By storage: its changes at the last look, how many looks there were, and how many of them in a row have found nothing new.
        self._restless: dict[int, tuple[int, int, int]] = {}

    def look(self) -> None:
        """Begin with what there is to do, unless there is something that goes on."""
        self._statistics.look()
        if self._work is None:
            tables = list(self._view.catalogs.tables())
            self._statistics.forget({table.storage for table in tables})
            due = [table for table in tables if self._statistics.is_due(table)]
            seen, self._restless = self._restless, {}
            due = [table for table in due if self._rests(table, *seen.get(table.storage, (-1, 0, 0)))]
            if due:
                self._work = self.analyze(due)
                self._at_leisure(self._step)

    def _rests(self, table: Table, changes_before: int, looks: int, quiet_looks: int) -> bool:
        """Whether nothing has been written to a table for some seconds, and all rows are in their place."""
        changes = self._view.row_count(table.storage).changes
        quiet_looks = quiet_looks + 1 if changes == changes_before and not self._view.store.layers else 0
        if quiet_looks >= RESTING_LOOKS or looks >= LOOKS_MAX:
            return True
        self._restless[table.storage] = changes, looks + 1, quiet_looks
        return False

    def _step(self) -> None:
        assert self._work is not None
        if next(self._work, self) is self:
            self._work = None
        else:
            self._at_leisure(self._step)

    def analyze(self, tables: list[Table]) -> Iterator[None]:
        """Look at these tables, some hundred rows a step."""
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
            if self._storage(table) != storage:  # dropped, truncated, or written anew
                continue
            try:
                analysis = yield from sampler.analyze()
            except Exception:  # values that nobody has thought of: plans are worse, and nothing else is
                logger.exception('table "%s" cannot be analyzed', table.name)
                analysis = Analysis(sampler.rows)
            self._statistics.note(table, analysis, changes)

    def _storage(self, table: Table) -> int:
        """Where the table has its rows now; 0: it has none."""
        now = self._view.catalogs.find(table.oid)
        return now.storage if isinstance(now, Table) else 0
