"""An estimate of the CPU time, bytes read and bytes written of a plan that has not run, for EXPLAIN VERBOSE.

The plan is walked from the root. Each node passes down how often its inputs run (`loops`) and which fraction of their
rows it needs (`share`), which is less than 1 below a LIMIT or EXISTS. Scans and modifications multiply the planner's
row estimates by the mean size of the table's rows and index entries, and apply the minima of
`frontend.transaction.dpu`.

Not estimated: the actions of foreign keys (ON DELETE CASCADE), and statements that functions run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Set
from typing import TYPE_CHECKING

from frontend.sql.plan import logical, walk
from frontend.sql.plan.physical import (
    AccessPath,
    HashJoin,
    HashLookup,
    NestedLoop,
    OrderedAggregate,
    PresortedSort,
    PresortedWindow,
)
from frontend.sql.planner.cost import RECURSION, Estimates, constant_set_size
from frontend.transaction.dpu import ACCESS_BYTES_MIN
from storage.encoding import keys

if TYPE_CHECKING:
    from storage.catalog.objects import Index, Table
    from storage.mvcc.logical_sizes import Sizes

STATEMENT_COST = 30.0
"""The cost of starting and finishing any plan, in the planner's unit of about 1 µs."""

WRITE_COST = 4.0  # per row or index entry, before COMMIT
INVERTED_ENTRY_BYTES = 24  # assumed, to derive the number of entries per row from the size of a GIN index

_BLOCKING = (logical.Sort, logical.Aggregate, logical.Window)
_STREAMING = (PresortedSort, OrderedAggregate, PresortedWindow)
_Modification = logical.Insert | logical.Update | logical.Delete | logical.Merge


class EstimatedWork:
    """The estimated work of one execution of a physical plan.

    Args:
        estimates: New estimates for the plan's catalog and statistics.
        sizes_of: Returns the logical sizes of a table and its indexes. It is called only for tables that the plan scans
            or modifies, so the result reveals nothing about other tables.

    Attributes:
        cpu_seconds, bytes_read, bytes_written: The estimate. The byte counts include the minimum per access.
    """

    def __init__(self, plan: logical.Plan, estimates: Estimates, sizes_of: Callable[[Table], Sizes]) -> None:
        self._estimates = estimates
        self._sizes_of = sizes_of
        self._cost = STATEMENT_COST
        self.bytes_read = self.bytes_written = 0.0
        estimates.learn(plan)
        for item in walk.walk(plan):  # the planner itself learns these sizes only from probes, and rounds them
            if isinstance(item, logical.FunctionScan) and (rows := constant_set_size(item.calls[0])) is not None:
                estimates.note(item, rows)
        self._visit(plan, 1.0, 1.0)
        self.cpu_seconds = (self._cost + estimates.cost(plan).total) / 1e6

    def _visit(self, node: logical.Plan, loops: float, share: float) -> None:
        """Add the work of running `node` `loops` times, each time for the first fraction `share` of its rows."""
        if isinstance(node, logical.With):
            self._with(node, loops, share)
            return
        inputs = [*self._inputs(node, loops, share)]
        for item, its_loops, its_share in inputs:
            if isinstance(item, logical.Scan) and _only_counts(node, item):
                self._scan(item, its_loops, its_share, needs_rows=False)
            else:
                self._visit(item, its_loops, its_share)
        rows = self._estimates.rows
        evaluations = rows(inputs[0][0]) * inputs[0][1] * inputs[0][2] if inputs else loops
        self._subqueries(node, evaluations)
        if isinstance(node, logical.Scan):
            self._scan(node, loops, share, needs_rows=True)
        elif isinstance(node, _Modification):
            self._modification(node, evaluations)

    def _inputs(self, node: logical.Plan, loops: float, share: float) -> Iterable[tuple[logical.Plan, float, float]]:
        """Return (input, loops, share) for each input of a node."""
        rows = self._estimates.rows
        if isinstance(node, logical.Limit):
            wanted = self._estimates.wanted_rows(node)
            needed = 1.0 if wanted is None else min(wanted / max(rows(node.input), 1.0), 1.0)
            return [(node.input, loops, share * needed)]
        if isinstance(node, NestedLoop) and node.lateral:
            needed = 1.0 / max(rows(node.right), 1.0) if node.kind in ("semi", "anti") else 1.0
            return [(node.left, loops, share), (node.right, loops * share * rows(node.left), needed)]
        if isinstance(node, HashJoin | NestedLoop):
            return [(node.left, loops, share), (node.right, loops, 1.0)]
        if isinstance(node, logical.Append) and node.is_single:
            return [(arm, loops / len(node.arms), share) for arm in node.arms]
        if isinstance(node, HashLookup):  # the first lookup scans the input, and the second builds the hash table
            return [(node.input, min(loops, 2.0), 1.0)]
        if isinstance(node, _Modification) or (isinstance(node, _BLOCKING) and not isinstance(node, _STREAMING)):
            share = 1.0
        return [(item, loops, share) for item in walk.inputs_of(node)]

    def _with(self, node: logical.With, loops: float, share: float) -> None:
        estimates = self._estimates
        for cte in node.ctes:
            self._visit(cte.plan, loops, 1.0)
            estimates.cte_rows[cte.id] = estimates.rows(cte.plan)
            if cte.recursive_step is not None:
                self._visit(cte.recursive_step, loops * RECURSION, 1.0)
                estimates.cte_rows[cte.id] *= RECURSION
        self._visit(node.body, loops, share)

    def _subqueries(self, node: logical.Plan, evaluations: float) -> None:
        """Add the subqueries in a node's expressions, which are evaluated `evaluations` times."""
        for item in walk.walk_local(tuple(walk.expressions_of(node))):
            if isinstance(item, walk.SUBQUERIES):
                loops = evaluations if walk.free_columns(item.plan) else min(evaluations, 1.0)
                share = 1.0 / max(self._estimates.rows(item.plan), 1.0) if isinstance(item, logical.Exists) else 1.0
                self._visit(item.plan, loops, share)
                if not isinstance(node, logical.Filter):  # the planner's cost includes only those of filters
                    self._cost += loops * self._estimates.cost(item.plan).partial(share)

    def _mean_bytes(self, table: Table, index: Index | None) -> float:
        """Return the bytes per table row in the table itself or in one of its indexes."""
        size = self._sizes_of(table).get(keys.prefix(table.storage, 0 if index is None else index.index_id), 0)
        return size / self._estimates.statistics.rows(table)

    def _scan(self, node: logical.Scan, loops: float, share: float, *, needs_rows: bool) -> None:
        path = node.path
        if not isinstance(path, AccessPath):
            path = AccessPath(index=None, key=(), rows=self._estimates.rows(node))
        for arm in path.arms or (path,):
            rows, lookups = arm.rows * share, max(arm.lookups * share, 1.0)
            entry_bytes = INVERTED_ENTRY_BYTES if arm.search else self._mean_bytes(node.table, arm.index)
            size = max(rows * entry_bytes, lookups * ACCESS_BYTES_MIN)
            if arm.index is not None and needs_rows:
                size += rows * max(self._mean_bytes(node.table, None), ACCESS_BYTES_MIN)
            self.bytes_read += loops * size

    def _modification(self, node: _Modification, rows: float) -> None:
        """Add the writes of `rows` rows. MERGE counts as its most expensive action, and ON CONFLICT as an insertion."""
        kinds = [(type(node).__name__.lower(), node.assignments if isinstance(node, logical.Update) else ())]
        if isinstance(node, logical.Merge):
            kinds = [(action.kind, action.assignments) for action in node.actions if action.kind != "nothing"]
        found = [self._row_change(node.target, kind, {number for number, _ in pairs}) for kind, pairs in kinds]
        size, writes, lookups = max(found, default=(0.0, 0.0, 0))
        self.bytes_written += rows * size
        self.bytes_read += rows * lookups * ACCESS_BYTES_MIN
        self._cost += rows * (writes + lookups) * WRITE_COST

    def _row_change(self, target: logical.WriteTarget, kind: str, assigned: Set[int]) -> tuple[float, float, int]:
        """Return (bytes written, number of writes, number of lookups for constraints) for changing one row."""
        table = target.table
        if kind == "update":
            assigned = assigned | {number for number, _ in target.generated}

        # The row itself. An update of the primary key moves it: a delete and a put, with a lookup for a duplicate.
        is_moved = not assigned.isdisjoint(table.row_key or ())
        puts, deletes = kind != "delete", kind != "insert"
        writes = float(puts + (kind == "delete" or is_moved))
        size = writes * ACCESS_BYTES_MIN + puts * max(self._mean_bytes(table, None) - ACCESS_BYTES_MIN, 0.0)
        lookups = int(bool(table.row_key) and (kind == "insert" or is_moved))

        # Index entries contain the row's key, so a moved row changes all of them. An update deletes and puts each.
        changed = {target.row_ids[number - 1] for number in assigned}
        for bound in target.indexes:
            is_unchanged = kind == "update" and not is_moved and changed.isdisjoint(walk.references(bound))
            if is_unchanged or bound.index.holds_rows or bound.index.structure == "none":
                continue
            mean = self._mean_bytes(table, bound.index)
            entries = max(mean / INVERTED_ENTRY_BYTES, 1.0) if bound.index.is_inverted else 1.0
            writes += entries * (puts + deletes)
            size += entries * (puts + deletes) * max(mean / entries, ACCESS_BYTES_MIN)
            lookups += puts and bound.index.unique

        # Foreign keys are checked from this side for a new row, and from the referencing side for an old one.
        checked = [item.columns for item in target.checked_later] if puts else []
        checked += [item.foreign_columns for _, item in target.referencing] if deletes else []
        lookups += sum([kind != "update" or not assigned.isdisjoint(columns) for columns in checked])
        return size, writes, lookups


def _only_counts(node: logical.Plan, item: logical.Plan) -> bool:
    """Check whether `node` needs only the number or existence of the rows of its input `item`, and no column."""
    if isinstance(node, NestedLoop):
        return item is node.right and node.kind in ("semi", "anti") and node.condition is None
    return isinstance(node, logical.Aggregate) and not any(walk.expressions_of(node))
