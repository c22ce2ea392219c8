"""The cost-based optimizer: turns a bound plan into a physical plan by ordering joins and choosing access paths.

`plan(statement, catalog, statistics)` covers these steps:

- Rewrites: see rewrite.py, and specialization.py for those that depend on parameter values.
- Joins: see joins.py.
- Scans: each uses the cheapest path that its conditions allow (`frontend.sql.planner.access_paths`).
- Ordering: index order is preserved through projections, joins, DISTINCT and GROUP BY, so that a LIMIT reads only the
  rows it returns. The alternative is a sort, of which a LIMIT keeps the first rows. The cheaper one is chosen
  (`frontend.sql.planner.cost`).
- LIMIT: its input is planned for the first rows, and the limit is repeated below unions and windows (limits.py).
- min and max of indexed columns read one row each.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from frontend.sql.binder.collations import as_key
from frontend.sql.executor.numeric_cache import VALUES_MAX
from frontend.sql.plan import logical, walk
from frontend.sql.plan.fixed_values import is_known_at_start
from frontend.sql.plan.hashing import is_plain_equality
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.physical import (
    AccessPath,
    HashLookup,
    NestedLoop,
    OneTimeFilter,
    OrderedAggregate,
    PresortedSort,
    PresortedWindow,
)
from frontend.sql.plan.walk import conjunction, conjuncts, produced_columns, references
from frontend.sql.planner import invariants
from frontend.sql.planner.access_paths import (
    ENTRY_COST,
    ROW_COST,
    WHOLE_ROW_COST,
    Candidate,
    candidates,
    filtered,
    has_subquery,
    implies_index_predicate,
    ordered_path,
    reference_to,
    varying_keys,
    virtual_key,
    virtual_path,
)
from frontend.sql.planner.barrier_operands import with_operands_tested
from frontend.sql.planner.cost import RECURSION, SMALL_ROWS
from frontend.sql.planner.ctes import inline_limited_cte
from frontend.sql.planner.joins import (
    JoinGoal,
    JoinPlanner,
    JoinStep,
    equalities,
    flatten_inner_joins,
    is_single,
    is_single_lookup,
    usable,
)
from frontend.sql.planner.leakproof import is_leakproof, may_leak, may_substitute
from frontend.sql.planner.limits import push_down_limit, row_count, up_to_rank
from frontend.sql.planner.one_time_filters import with_one_time_filters
from frontend.sql.planner.partitions import expanded
from frontend.sql.planner.probes import Probes
from frontend.sql.planner.rewrite import push, rewrite
from frontend.sql.planner.spatial_order import paths_by_distance
from frontend.sql.planner.specialization import fold_optional_filters, match_index_expressions
from frontend.sql.planner.statistics import NoStatistics, TableStatistics
from frontend.sql.planner.vector_search import DistanceKey, vector_scan, with_vector_search
from frontend.types import oids
from frontend.types.collators import same_order
from storage import optimizations
from storage.catalog.catalog import Catalog
from storage.optimizations import ENABLED

GROUP_KEYS_TRIED = 2
FILTERED_ORDER_RISK = 2.0
"""Safety factor: how many times more rows than estimated a filtered, ordered scan is assumed to read."""
EXTREMES_MAX = 8
REPLANNED_MAX = 16  # subplans replanned per statement; nested joins would need exponentially many

_STREAMING = logical.Project, logical.ProjectSet, logical.Filter, logical.LockRows, logical.Distinct, logical.Concealed

_EXTREMES = {"min": False, "bool_and": False, "every": False, "max": True, "bool_or": True}
"""Aggregates whose result is the first value in some order, and whether that order is descending."""


def plan(
    statement: logical.BoundStatement,
    catalog: Catalog | None,
    statistics: TableStatistics | None = None,
    probes: Probes | None = None,
) -> logical.BoundStatement:
    """Return the statement with a physical plan and its estimated cost.

    Args:
        catalog: Supplies the indexes. With None, only primary keys are used.
        probes: Supplies known properties of the parameter values, such as `$1 IS NULL`, and records further ones that
            could affect the plan. With None, the plan is the same for all values.
    """
    planner = Planner(catalog, statistics or NoStatistics(), probes)
    rewritten = statement.plan
    if probes is not None and statement.parameters:
        rewritten = fold_optional_filters(rewritten, probes)
    rewritten = rewrite(rewritten)
    planner.learn(rewritten)
    if probes is not None:
        rewritten = match_index_expressions(rewritten, planner.index_expressions(), probes)
    if hides_rows := any(item.security for item in walk.find(statement.plan, logical.Filter)):
        rewritten = with_operands_tested(rewritten)
        planner.hides_rows = planner.has_one_time_filter = True
    physical = planner.physical(rewritten)
    finished = with_one_time_filters(physical) if planner.has_one_time_filter and ENABLED.one_time_filters else physical
    if optimizations.check_plans:
        invariants.check(statement.plan, finished)
    return replace(statement, plan=finished, cost=planner.cost(physical).total, hides_rows=hides_rows)


def _hashed_exists(exists: logical.Exists) -> logical.Expression:
    """Rewrite an EXISTS with unindexed equality correlation as a membership test in a set built once.

    Otherwise the subquery's tables would be rescanned for each outer row. IS NOT NULL and IS TRUE are added because
    NULL equals nothing and EXISTS is never NULL. Return `exists` unchanged if the rewrite does not apply.
    """
    plan = exists.plan
    while isinstance(plan, logical.Project):
        plan = plan.input
    if not isinstance(plan, logical.Filter) or walk.is_volatile(plan) or not ENABLED.hashed_exists:
        return exists
    made = walk.defined_columns(plan.input)
    if references(plan.input) - made:
        return exists  # already an index lookup per outer row
    inner = {column.id: column for column in plan.input.columns}
    equalities: list[logical.Call] = []
    columns: list[logical.Column] = []
    operands: list[logical.Expression] = []
    rest: list[logical.Expression] = []
    for part in conjuncts(plan.condition):
        if references(part) <= made:
            if operands and not is_leakproof(part):
                return exists  # it could fail for a row that the preceding equalities exclude
            rest.append(part)
            continue
        if not isinstance(part, logical.Call) or not is_plain_equality(part):
            return exists
        side, other = part.arguments
        if not references(side) <= made:
            side, other = other, side
        if not isinstance(side, logical.ColumnRef) or side.id not in inner or references(other) & made:
            return exists
        equalities.append(part)
        columns.append(inner[side.id])
        operands.append(other)
        rest.append(_is_present(side))
    if not operands:
        return exists
    width, shown = len(operands), tuple(map(reference_to, columns))
    slots = [
        logical.CaseValue(type=each.type, typmod=each.typmod, slot=slot)
        for slot, each in enumerate([*operands, *shown])
    ]
    comparison = conjunction(
        [replace(each, arguments=(slots[at], slots[width + at])) for at, each in enumerate(equalities)]
    )
    assert comparison is not None
    rows = logical.Project(columns=tuple(columns), input=filtered(plan.input, rest), expressions=shown)
    member = logical.QuantifiedSubquery(
        type=oids.BOOL, operands=tuple(operands), plan=rows, comparison=comparison, all=False
    )
    found = logical.BooleanTest(type=oids.BOOL, operand=member, test="true", negated=False)
    return conjunction([*[_is_present(operand) for operand in operands], found]) or found


def _is_present(expression: logical.Expression) -> logical.NullTest:
    return logical.NullTest(type=oids.BOOL, operand=expression, negated=True)


class Planner(JoinPlanner):
    """The planner for one statement."""

    def __init__(self, catalog: Catalog | None, statistics: TableStatistics, probes: Probes | None = None) -> None:
        super().__init__(catalog, statistics, probes)
        self._planned: dict[tuple[int, bool], tuple[logical.Plan, logical.Plan]] = {}
        self._replanned = 0

    # ── the walk ───────────────────────────────────────────────────────────────────────────────────────────────────

    def physical(self, node: logical.Plan) -> logical.Plan:
        """Return the physical plan for a node and its inputs, including subqueries in its expressions."""
        key = id(node), self._may_look_up
        known = self._planned.get(key)
        if known is None:
            known = self._planned[key] = self._plan(node), node
        return known[0]

    def index_expressions(self) -> Iterator[logical.Expression]:
        """Yield the key expressions and predicates of the indexes of all scanned tables."""
        for scan in self.scans:
            for shape in (*self.shapes(scan), *self.shapes(scan, inverted=True)) if scan.table.indexes else ():
                yield from filter(None, shape.expressions)
                yield from shape.predicate

    def for_each_row(self, node: logical.Plan, conditions: list[logical.Expression]) -> logical.Plan | None:
        """Plan a node to run once per outer row, with `conditions` pushed in and no hash lookups.

        Return None if a pushed condition could raise an error on rows that the node would have dropped, or if the
        statement has already replanned `REPLANNED_MAX` nodes.
        """
        self._replanned += 1
        if self._replanned > REPLANNED_MAX:
            return None
        pushed = push(node, conditions)
        if _may_fail_early(pushed, walk.free_columns(tuple(conditions)) - produced_columns(node)):
            return None
        before, self._may_look_up = self._may_look_up, False
        planned = self.physical(pushed)
        self._may_look_up = before
        return planned

    def _plan(self, node: logical.Plan) -> logical.Plan:
        """Plan one node with the method for its kind.

        The empty lists are the conditions: a scan or join below a filter gets them from `_filter` instead. Nodes that
        offer no choice go to `_others`.
        """
        if isinstance(node, logical.Scan):
            return self._scan(node, [])
        if isinstance(node, logical.VirtualScan):
            return self._virtual_scan(node, [])
        if isinstance(node, logical.PartitionedScan):
            return self.physical(expanded(node, []))
        if isinstance(node, logical.Append):
            return self._append(node, self.physical)
        if isinstance(node, logical.Filter):
            return self._filter(node)
        if isinstance(node, logical.Join):
            return self.join_tree(node, [])
        if isinstance(node, logical.Sort):
            return self._sort(node, None)
        if isinstance(node, logical.Limit):
            return self._limit(node)
        if isinstance(node, logical.Aggregate):
            return self._aggregate(node)
        if isinstance(node, logical.With):
            return self._with(node)
        return self._others(node)

    def _others(self, node: logical.Plan, source: logical.Plan | None = None) -> logical.Plan:
        """Plan the inputs and expressions of a node. `source` is its only input, if already planned."""
        changes: dict[str, Any] = {}
        for name in walk.child_fields(type(node)):
            value = getattr(node, name)
            if isinstance(value, logical.Plan):
                changes[name] = source or self.physical(value)
            else:
                new = self.expressions(value)
                if new is not value:
                    changes[name] = new
        return replace(node, **changes) if changes else node

    def expressions(self, node: Any) -> Any:
        """Return the expressions with physical plans for their subqueries."""
        return walk.rewrite(node, self._planned_subquery) if self.has_subqueries and has_subquery(node) else node

    def _planned_subquery(self, expression: logical.Expression) -> logical.Expression | None:
        if not isinstance(expression, walk.SUBQUERIES):
            return None
        if isinstance(expression, logical.Exists) and (member := self._as_membership(expression)) is not None:
            return member
        changes: dict[str, Any] = {"plan": self._subquery(expression)}
        if isinstance(expression, logical.QuantifiedSubquery):
            changes["operands"] = self.expressions(expression.operands)
        return replace(expression, **changes)

    def _subquery(self, expression: Any) -> logical.Plan:
        plan: logical.Plan = expression.plan
        if not isinstance(expression, logical.Exists) or not ENABLED.early_stop or walk.has_effects(plan):
            return self.physical(plan)
        while isinstance(plan, logical.Project | logical.Sort | logical.Distinct):
            plan = plan.input  # EXISTS needs any one row
        return self._partly(plan, 1.0)

    def _as_membership(self, exists: logical.Exists) -> logical.Expression | None:
        before, self._may_look_up = self._may_look_up, False
        planned = replace(exists, plan=self.physical(exists.plan))
        self._may_look_up = before
        member = _hashed_exists(planned)
        return None if member is planned else member

    def _with(self, node: logical.With) -> logical.Plan:
        if ENABLED.early_stop and (without := inline_limited_cte(node)) is not None:
            return self.physical(without)
        ctes = []
        for cte in node.ctes:
            plan_ = self.physical(cte.plan)
            self.cte_rows[cte.id] = self.rows(plan_) * (RECURSION if cte.recursive_step is not None else 1.0)
            step = None if cte.recursive_step is None else self.physical(cte.recursive_step)
            ctes.append(replace(cte, plan=plan_, recursive_step=step))
        return replace(node, ctes=tuple(ctes), body=self.physical(node.body))

    def _filter(self, node: logical.Filter) -> logical.Plan:
        conditions = conjuncts(node.condition)
        if isinstance(node.input, logical.Scan):
            return self._scan(node.input, conditions)
        if isinstance(node.input, logical.PartitionedScan):
            return self.physical(expanded(node.input, conditions))
        if isinstance(node.input, logical.VirtualScan):
            return self._virtual_scan(node.input, conditions)
        if isinstance(node.input, logical.Join):
            return self.join_tree(node.input, conditions)
        source = self.physical(node.input)
        cut = up_to_rank(node.input, conditions) if ENABLED.repeated_limits else None
        if cut is not None and not walk.has_effects(node):
            source = self._cheapest([source, self.physical(cut)], None)
        return filtered(source, self.expressions(tuple(conditions)))

    def _cheapest(self, plans: Sequence[logical.Plan], wanted: float | None) -> logical.Plan:
        """Return the plan that is cheapest for the first `wanted` rows (None: all). Ties go to the first."""
        if len(plans) == 1:
            return plans[0]
        part = 1.0 if wanted is None else min(wanted / max(self.rows(plans[0]), 1.0), 1.0)
        return min(plans, key=lambda plan: self.cost(plan).partial(part))

    # ── scans ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _scan(self, scan: logical.Scan, conditions: Sequence[logical.Expression]) -> logical.Plan:
        """Plan a scan with `conditions`, using the cheapest access path."""
        best = self._best(scan, conditions)
        looked_up = self._looked_up_by_hash(scan, conditions, best) if self._may_look_up else None
        if looked_up is not None:
            return looked_up
        if best is None:
            return filtered(
                replace(scan, path=None, repeated=self._repeated(scan)), self.expressions(tuple(conditions))
            )
        return self.with_path(scan, conditions, best.path, best.answered)

    def _looked_up_by_hash(
        self, scan: logical.Scan, conditions: Sequence[logical.Expression], best: Candidate | None
    ) -> logical.Plan | None:
        """Plan a correlated scan as a hash table lookup, or return None if that does not apply.

        It applies when conditions compare the scan's columns with outer values and no access path satisfies them. Such
        a scan would otherwise be repeated for each outer row.
        """
        own = produced_columns(scan)
        outer = [part for part in conditions if _from_outside(part, own)]
        if not outer or (best is not None and any(item is part for item in best.answered for part in outer)):
            return None
        outside = frozenset().union(*[_from_outside(part, own) for part in outer])
        if walk.is_volatile(tuple(conditions)) or not ENABLED.hash_lookups:
            return None
        # The hash table includes rows that no outer row may match. An expression that can fail is therefore evaluated
        # during the build only if none of the earlier conditions that might guard it is deferred to the lookup.
        inside: list[logical.Expression] = []
        keyed: list[logical.Expression] = []
        rest: list[logical.Expression] = []
        for part in conditions:
            is_outer = any(part is item for item in outer)
            key = equalities([part], outside, own)[1] if is_outer else []
            is_safe = not (keyed or rest) or is_leakproof(key[0] if key else part)
            if not is_safe or (is_outer and not key):
                rest.append(part)
            elif key:
                keyed.append(part)
            else:
                inside.append(part)
        if not keyed:
            return None
        values, keys, types, _ = equalities(keyed, outside, own)
        found = HashLookup(
            columns=scan.columns,
            input=self._scan(scan, inside),
            keys=self.expressions(tuple(keys)),
            values=self.expressions(tuple(values)),
            key_types=tuple(types),
        )
        return self._guarded(found, conditions, keyed, rest)

    def with_path(
        self,
        scan: logical.Scan,
        conditions: Sequence[logical.Expression],
        path: AccessPath,
        answered: Sequence[logical.Expression],
    ) -> logical.Plan:
        done = {*map(id, answered)}
        rest = [condition for condition in conditions if id(condition) not in done]
        if logical.ROW_KEY in scan.attributes and logical.WHOLE_ROW not in scan.attributes:
            path = replace(path, answered=self.expressions(tuple(answered)))
        found = replace(scan, path=self.expressions(path), repeated=self._repeated(scan))
        return self._guarded(found, conditions, path.conditions, rest)

    def _guarded(
        self,
        lookup: logical.Plan,
        conditions: Sequence[logical.Expression],
        keyed: Sequence[logical.Expression],
        rest: Sequence[logical.Expression],
    ) -> logical.Plan:
        """Combine a lookup by the `keyed` conditions with a filter for `rest`.

        A lookup computes its keys before any filter runs, which can fail in `o.kind = 'n' AND t.id = o.value::int`.
        Earlier conditions on the outer row are therefore tested before the lookup.
        """
        fallible = [
            place for place, part in enumerate(conditions) if place and part in keyed and not is_leakproof(part)
        ]
        if not fallible:
            return filtered(lookup, self.expressions(tuple(rest)))
        guards = [
            part
            for part in conditions[: fallible[-1]]
            if (used := walk.free_columns(part)) and not used & produced_columns(lookup) and not walk.is_volatile(part)
        ]
        plan = filtered(lookup, self.expressions(tuple([part for part in rest if part not in guards])))
        guard = conjunction(self.expressions(tuple(guards)))
        return plan if guard is None else OneTimeFilter(columns=plan.columns, input=plan, condition=guard)

    def _repeated(self, scan: logical.Scan) -> frozenset[int]:
        """Return the numeric attributes of a large table that have few enough distinct values to cache.

        See `frontend.sql.executor.numeric_cache`.
        """
        numbers = [
            attribute
            for column, attribute in zip(scan.columns, scan.attributes, strict=True)
            if column.type == oids.NUMERIC and attribute > 0
        ]
        if not numbers or self.statistics.rows(scan.table) < SMALL_ROWS or not ENABLED.numeric_cache:
            return frozenset()
        known = [(attribute, self.statistics.column(scan.table, attribute)) for attribute in numbers]
        return frozenset(
            [attribute for attribute, column in known if column is not None and column.distinct < VALUES_MAX]
        )

    def _best(self, scan: logical.Scan, conditions: Sequence[logical.Expression]) -> Candidate | None:
        rows = self.statistics.rows(scan.table)
        found = candidates(scan, conditions, rows, self)
        best = min(found, key=lambda item: item.cost, default=None)
        if best is None or (best.path.index is None and not best.path.arms) or best.path.unique:
            return best
        if rows >= SMALL_ROWS:
            return best if best.cost < rows * ROW_COST else None
        # A small table may grow, and reading less of it causes fewer conflicts, so plan it as if it were larger.
        is_range = any(not path.equals and path.ordered for path in best.path.arms or (best.path,))
        return None if is_range and best.path.rows / rows * ENTRY_COST > ROW_COST else best

    def _append(self, node: logical.Append, plan_arm: Callable[[logical.Plan], logical.Plan]) -> logical.Plan:
        """Plan the scan of each partition with that partition's statistics."""
        arms = []
        for arm in node.arms:
            with self.within_partition(arm):
                arms.append(plan_arm(arm))
                self.cost(arms[-1])  # cached while the statistics apply
        return replace(node, arms=tuple(arms), values=self.expressions(node.values))

    def _ordered_append(
        self, node: logical.Append, keys: Sequence[logical.SortKey], wanted: float | None
    ) -> logical.Plan | None:
        """Order the rows of each partition, if only one is read or the partitions themselves are in order."""
        own, first = node.sorted_by, keys[0]
        is_sorted = own is not None and own.expression == first.expression and same_order(own.collator, first.collator)
        if not (node.is_single or is_sorted):
            return None
        if keys[0].descending:
            node = replace(node, arms=node.arms[::-1], tables=node.tables[::-1])
        return self._append(
            node, lambda arm: self._sort(logical.Sort(columns=arm.columns, input=arm, keys=tuple(keys)), wanted)
        )

    def _virtual_scan(
        self, scan: logical.VirtualScan, conditions: Sequence[logical.Expression], *, reverse: bool = False
    ) -> logical.Plan:
        if scan.relation.conditioned:
            path = virtual_path(scan, conditions)
            pushed = [
                replace(item, values=self.expressions(item.values), array=self.expressions(item.array))
                for item in path.conditions
            ]
            scan = replace(scan, path=replace(path, conditions=tuple(pushed), reverse=reverse))
        else:
            scan = self.with_lookup_key(scan, conditions) or scan
        return filtered(scan, self.expressions(tuple(conditions)))

    def with_lookup_key(
        self, scan: logical.VirtualScan, conditions: Sequence[logical.Expression]
    ) -> logical.VirtualScan | None:
        """Turn a scan of a system relation into a lookup by one column, or return None if no condition allows it."""
        path = virtual_key(scan, conditions)
        if path is None or path.key is None:
            return None
        return replace(scan, path=replace(path, key=(path.key[0], self.expressions(path.key[1]))))

    # ── order and limit ────────────────────────────────────────────────────────────────────────────────────────────

    def _limit(self, node: logical.Limit) -> logical.Plan:
        source = node.input
        # A projection preserves the row count, so move it above the limit, where it is computed for fewer rows.
        if isinstance(source, logical.Project) and not walk.is_volatile(source.expressions) and ENABLED.limit_pushdown:
            inner = replace(node, columns=source.input.columns, input=source.input)
            return replace(source, input=self._limit(inner), expressions=self.expressions(source.expressions))
        count, offset = self.expressions(node.count), self.expressions(node.offset)
        wanted = self.wanted_rows(node)
        if not isinstance(source, logical.Sort):
            planned = self._partly(source, wanted)
        elif isinstance(source, PresortedSort):
            planned = self._others(source, self._partly(source.input, wanted))
        elif not node.with_ties:
            planned = self._sort(source, wanted)
        else:
            planned = self._sort(source, wanted) if ENABLED.early_stop else self._others(source)
            keys = self.expressions(source.keys)
            if not isinstance(planned, logical.Sort) or planned.keys != keys:  # the limit detects ties by these keys
                planned = PresortedSort(columns=source.columns, input=planned, keys=keys, presorted=len(keys))
        if type(planned) is logical.Sort and planned.keys[0].expression.type == oids.FLOAT8:
            planned = with_vector_search(self, node, planned, self._ordered)
        plans: list[logical.Plan] = [replace(node, input=planned, count=count, offset=offset)]
        cut = self._cut(node)
        if cut is not None:
            plans.append(replace(node, input=cut, count=count, offset=offset))
        return self._cheapest(plans, None)

    def _cut(self, node: logical.Limit) -> logical.Plan | None:
        """Plan the input of a LIMIT with the limit pushed further down (`limits`), or return None."""
        if node.count is None or node.with_ties or not ENABLED.repeated_limits:
            return None
        source = node.input
        count = node.count if node.offset is None else row_count([node.count, node.offset])
        if count is None or not is_known_at_start(count):
            return None
        if isinstance(source, logical.Sort):
            inner = push_down_limit(source.input, source.keys, count)
            cut = None if inner is None else replace(source, input=inner)
            return None if cut is None or walk.has_effects(source) else self._others(cut)
        inner = push_down_limit(source, (), count)
        return None if inner is None or walk.has_effects(source) else self.physical(inner)

    def _rows_for(self, node: logical.Plan, source: logical.Plan, wanted: float | None) -> float | None:
        """Estimate how many rows of its input a node needs to produce `wanted` rows."""
        if wanted is None:
            return None
        return wanted * self.rows(self.physical(source)) / max(self.rows(self.physical(node)), 1.0)

    def _partly(self, source: logical.Plan, wanted: float | None) -> logical.Plan:
        """Plan `source` for a consumer that reads only the first `wanted` rows (None: all)."""
        conditions: list[logical.Expression] = []
        joined = source
        if isinstance(source, logical.Filter) and not source.security:
            conditions, joined = conjuncts(source.condition), source.input
        if isinstance(joined, logical.Join):
            return self.join_tree(joined, conditions, wanted)
        whole = self.physical(source)
        if wanted is None:
            return whole
        if isinstance(joined, logical.Scan) and _is_full_scan(whole):
            rows = self.statistics.rows(joined.table)
            found = candidates(joined, conditions, rows, self) if rows >= SMALL_ROWS else ()
            best = min(found, key=lambda item: item.cost, default=None)
            # A union of paths or an inverted index would read many entries before the first row.
            if best is not None and best.cost < rows * WHOLE_ROW_COST and not (best.path.arms or best.path.search):
                return self.with_path(joined, conditions, best.path, best.answered)
        plans = [filtered(each, self.expressions(tuple(conditions))) for each in self._group_by_group(joined, wanted)]
        if ENABLED.early_stop:
            plans += self._streamed(source, wanted)
        return self._cheapest([whole, *plans], wanted)

    def _streamed(self, node: logical.Plan, wanted: float) -> list[logical.Plan]:
        """Return plans for a streaming node in which its inputs are optimized for their first rows."""
        if isinstance(node, logical.Sort):
            return [self._sort(node, wanted)]
        if isinstance(node, logical.Limit) and node.count is None and not node.with_ties:
            return [self._others(node, self._partly(node.input, wanted))]
        if isinstance(node, logical.SetOperation) and node.operation == "union":
            return [replace(node, left=self._partly(node.left, wanted), right=self._partly(node.right, wanted))]
        if not isinstance(node, _STREAMING):
            return []
        if isinstance(node.input, logical.Scan | logical.VirtualScan | logical.Join) and isinstance(
            node, logical.Filter
        ):
            return []
        inner = self._partly(node.input, self._rows_for(node, node.input, wanted))
        return [] if inner is self.physical(node.input) else [self._others(node, inner)]

    def _group_by_group(self, node: logical.Plan, wanted: float) -> list[logical.Plan]:
        """Return streaming plans for GROUP BY, DISTINCT ON or a window, based on the index order of a key.

        These plans produce their first rows before they have read all input.
        """
        plans: list[logical.Plan | None] = []
        if isinstance(node, logical.Aggregate):
            for column in node.columns[: min(len(node.keys), GROUP_KEYS_TRIED)]:
                key = logical.SortKey(expression=reference_to(column), any_order=True)
                plans.append(self._ordered_groups(node, [key], wanted))
        elif isinstance(node, logical.Distinct) and isinstance(node.input, logical.Sort):
            rows = wanted * self.rows(self.physical(node.input)) / max(self.rows(node), 1.0)
            inner = self._sort(node.input, rows)
            plans.append(replace(node, input=inner, on=self.expressions(node.on)))
        elif isinstance(node, logical.Window) and ENABLED.early_stop:
            for item in node.partition_by[:GROUP_KEYS_TRIED]:
                plans.append(self._ordered_window(node, [logical.SortKey(expression=item, any_order=True)], wanted))
        return [plan for plan in plans if plan is not None]

    def _sort(self, node: logical.Sort, wanted: float | None) -> logical.Plan:
        """Plan a Sort, omitting it if already ordered input is cheaper.

        `wanted` is the number of rows that will be read, or None for all.
        """
        keys = self.expressions(node.keys)
        source = self.physical(node.input)
        if is_single_lookup(source) and all(isinstance(key.expression, logical.ColumnRef) for key in keys):
            return source
        best: logical.Plan = replace(node, input=source, keys=keys)
        if all(isinstance(key.expression, logical.Constant | logical.ParameterRef) for key in node.keys):
            return best
        part = 1.0 if wanted is None else min(wanted / max(self.rows(best), 1.0), 1.0)
        for count in range(len(keys), 0, -1):
            ordered = self._ordered(node.input, node.keys[:count], wanted)
            if ordered is None:
                continue
            if count < len(keys):
                if wanted is None or not ENABLED.incremental_sort:
                    break
                ordered = PresortedSort(columns=node.columns, input=ordered, keys=keys, presorted=count)
            elif wanted is not None and walk.is_volatile(node.input):
                return ordered  # sorting would run a job queue's pg_try_advisory_lock(id) on every row
            needed = min(part * FILTERED_ORDER_RISK, 1.0) if _is_gamble(ordered, best) else part
            if self.cost(ordered).partial(needed) <= self.cost(best).partial(part):
                return ordered
            break
        return best

    def _ordered(
        self, source: logical.Plan, keys: Sequence[logical.SortKey], wanted: float | None
    ) -> logical.Plan | None:
        """Plan `source` so that it yields rows ordered by `keys` without an added sort, or return None.

        The request moves down through the nodes that preserve order, until it reaches one that can provide it.
        `wanted` is the number of rows that will be read, or None for all.
        """
        # A volatile key has no order to find. A key that moves below a projection must not bypass a security barrier.
        if any(walk.is_volatile(key.expression) for key in keys):
            return None
        if isinstance(source, logical.Project | logical.ProjectSet) and not may_substitute(
            tuple(keys), walk.computed_columns(source)
        ):
            return None

        if isinstance(source, logical.Project):
            inner = self._ordered(source.input, _with_replaced(keys, walk.computed_columns(source)), wanted)
            if inner is None:
                return None
            return replace(source, input=inner, expressions=self.expressions(source.expressions))
        if isinstance(source, logical.Distinct) and source.on is None:
            inner = self._ordered(source.input, keys, wanted)
            return None if inner is None else replace(source, input=inner)
        if isinstance(source, logical.Aggregate):
            return self._ordered_groups(source, keys, wanted)

        # These pay only if the consumer stops early. The last case is a subquery that already sorts by these keys.
        if wanted is not None and ENABLED.early_stop:
            if isinstance(source, logical.Window):
                return self._ordered_window(source, keys, wanted)
            if isinstance(source, logical.ProjectSet) and not walk.is_volatile(source.expressions):
                below = _with_replaced(keys, walk.computed_columns(source))
                if not walk.contains(tuple(below), logical.SetReturningCall):
                    inner = self._ordered(source.input, below, wanted)
                    return None if inner is None else self._others(source, inner)
            sort = source.input if isinstance(source, logical.Distinct) else source
            if isinstance(sort, logical.Sort) and sort.keys[: len(keys)] == tuple(keys):
                return self._partly(source, wanted)

        # A filter's conditions go along to the join or scan below it, where they can select an index range.
        conditions: list[logical.Expression] = []
        scan = source
        if isinstance(source, logical.Filter):
            conditions, scan = conjuncts(source.condition), source.input
        if isinstance(scan, logical.Join):
            return self._ordered_join(scan, conditions, keys, wanted)
        if isinstance(scan, logical.PartitionedScan):
            return self._ordered(expanded(scan, conditions), keys, wanted)
        if isinstance(source, logical.Append):
            return self._ordered_append(source, keys, wanted) if ENABLED.ordered_scans else None
        if isinstance(scan, logical.VirtualScan):
            return self._ordered_virtual(scan, conditions, keys)
        if isinstance(scan, logical.Scan) and ENABLED.ordered_scans:
            return self._ordered_scan(scan, conditions, keys, wanted)

        # Any other filter keeps the order of its input, but needs more rows from it than it returns.
        if isinstance(source, logical.Concealed):
            inner = self._ordered(source.input, keys, wanted)
            return None if inner is None else replace(source, input=inner)
        if conditions:
            inner = self._ordered(scan, keys, self._rows_for(source, scan, wanted))
            return None if inner is None else filtered(inner, self.expressions(tuple(conditions)))
        return None

    def _ordered_window(
        self, node: logical.Window, keys: Sequence[logical.SortKey], wanted: float
    ) -> logical.Plan | None:
        """Plan a window that streams partitions ordered by the partition `keys`, or return None."""
        if not all(key.expression in node.partition_by and _is_exact(key) for key in keys) or walk.has_effects(node):
            return None
        inner = self._ordered(node.input, keys, wanted)
        if inner is None:
            return None
        return PresortedWindow(
            columns=node.columns,
            input=inner,
            partition_by=self.expressions(node.partition_by),
            order_by=self.expressions(node.order_by),
            frame=self.expressions(node.frame),
            calls=self.expressions(node.calls),
            presorted=tuple([node.partition_by.index(key.expression) for key in keys]),
        )

    def _ordered_virtual(
        self, scan: logical.VirtualScan, conditions: list[logical.Expression], keys: Sequence[logical.SortKey]
    ) -> logical.Plan | None:
        if len(keys) != 1 or not isinstance(keys[0].expression, logical.ColumnRef):
            return None
        places = {column.id: position for column, position in zip(scan.columns, scan.positions, strict=True)}
        if places.get(keys[0].expression.id) != scan.relation.order:
            return None
        return self._virtual_scan(scan, conditions, reverse=keys[0].descending)

    def _ordered_scan(
        self,
        scan: logical.Scan,
        conditions: list[logical.Expression],
        keys: Sequence[logical.SortKey],
        wanted: float | None,
    ) -> logical.Plan | None:
        """Return the cheapest scan that yields the rows in the order of `keys`, or None if no index has that order."""
        if type(keys[0]) is DistanceKey:
            return vector_scan(self, scan, conditions, keys[0].expression)

        # `found` has the ranges that the conditions select, by index. A search by distance needs a limit.
        rows = self.statistics.rows(scan.table)
        found = {id(item.path.index): item for item in candidates(scan, conditions, rows, self) if item.path.key}
        nearest = paths_by_distance(scan, conditions, keys, rows, self, hides_rows=self.hides_rows) if wanted else ()
        plans = [self.with_path(scan, conditions, item.path, item.answered) for item in nearest]

        # A key that the conditions fix to one value needs no order. An index without a range is read in full.
        keys = varying_keys(scan, conditions, [*map(_as_indexed, keys)])
        own = produced_columns(scan)
        for shape in self.shapes(scan):
            if not implies_index_predicate(shape, conditions, own, self):
                continue
            candidate = found.get(id(shape.index))
            path = ordered_path(shape, keys, candidate)
            if path is None:
                continue
            if candidate is None:
                path = replace(path, rows=rows)
            answered = candidate.answered if candidate is not None else shape.predicate
            plans.append(self.with_path(scan, conditions, path, answered))

        # Under a limit, only the cost of the first rows counts.
        if len(plans) == 1:
            return plans[0]

        def cost(plan: logical.Plan) -> float:
            return self.cost(plan).partial(1.0 if wanted is None else min(wanted / max(self.rows(plan), 1.0), 1.0))

        return min(plans, key=cost, default=None)

    def _ordered_join(
        self,
        node: logical.Join,
        conditions: list[logical.Expression],
        keys: Sequence[logical.SortKey],
        wanted: float | None,
    ) -> logical.Plan | None:
        """Plan a join that preserves the index order of its driving table, or return None."""
        used = frozenset().union(*[references(key.expression) for key in keys])

        # A join keeps the order of its left side. An outer join cannot choose that side, except that a right join is a
        # mirrored left join.
        if node.kind == "right" and not references(node.right) & produced_columns(node.left):
            node = replace(node, kind="left", left=node.right, right=node.left)
        if node.kind in ("left", "semi", "anti"):
            if not used <= produced_columns(node.left):
                return None
            left = self._ordered(node.left, keys, wanted)
            if left is None:
                return None
            part = 1.0 if wanted is None else min(wanted / max(self.rows(left), 1.0), 1.0)
            lateral = bool(references(node.right) & produced_columns(left))
            step = JoinStep(node.kind, left, node.right, conjuncts(node.condition), node.columns)
            joined = self.join(step, lateral, JoinGoal(part, ordered=True))
            return filtered(joined, self.expressions(tuple(conditions)))

        # Among inner joins, the relation that has all the sort keys goes first, if it needs no other.
        if node.kind != "inner":
            return None
        relations, parts, fixed = flatten_inner_joins(node, conditions, self)
        first = next((relation for relation in relations if used <= produced_columns(relation)), None)
        if first is None or self.depends(first, relations):
            return None
        single = next((item for item in relations if item is not first and is_single(item, self)), None)
        if single is not None and not self.depends(single, relations):
            # Joining a single row first does not change the order, and may supply the scan's start key.
            everything = frozenset().union(*[produced_columns(relation) for relation in relations])
            now, parts = usable(parts, produced_columns(single) | produced_columns(first), everything)
            start = self._ordered(push(first, now), keys, wanted)
            columns = (*single.columns, *first.columns)
            if start is not None:
                left = self.physical(single)
                start = NestedLoop(columns=columns, kind="inner", left=left, right=start, condition=None, lateral=True)
            relations = [relation for relation in relations if relation is not single]
        else:
            start = self._ordered(first, keys, wanted)
        if start is None:
            return None
        joined = self.join_in_order(first, start, relations, parts, wanted)
        return filtered(joined, self.expressions(tuple(fixed)))

    def _ordered_groups(
        self, node: logical.Aggregate, keys: Sequence[logical.SortKey], wanted: float | None
    ) -> logical.Plan | None:
        """Plan a streaming aggregation over input ordered by grouping keys, or return None."""
        if node.grouping_sets is not None or not node.keys or not ENABLED.ordered_groups:
            return None

        # Rows of one group must be adjacent, so each sort key must be a grouping key whose order separates its values.
        places = {column.id: place for place, column in enumerate(node.columns[: len(node.keys)])}
        wanted_keys = [key.expression for key in keys]
        if not all(isinstance(key, logical.ColumnRef) and key.id in places for key in wanted_keys):
            return None
        if not all(map(_is_exact, keys)):
            return None

        # The input must supply enough rows for the wanted groups, at their mean size.
        replacements = {column.id: key for column, key in zip(node.columns, node.keys, strict=False)}
        rows = None
        if wanted is not None:
            rows = wanted * self.rows(self.physical(node.input)) / max(self.rows(node), 1.0)
        inner = self._ordered(node.input, _with_replaced(keys, replacements), rows)
        if inner is None:
            return None
        ordered = tuple([places[key.id] for key in wanted_keys if isinstance(key, logical.ColumnRef)])
        return OrderedAggregate(
            columns=node.columns, input=inner, keys=self.expressions(node.keys),
            aggregates=self.expressions(node.aggregates), groupings=node.groupings, ordered=ordered,
        )  # fmt: skip

    def _aggregate(self, node: logical.Aggregate) -> logical.Plan:
        """Plan an Aggregate. If it has only min and max, read one row each from an index when cheaper."""
        whole = self._others(node)
        if node.keys or node.grouping_sets is not None or not 0 < len(node.aggregates) <= EXTREMES_MAX:
            return whole
        if not ENABLED.min_max_scans or (len(node.aggregates) > 1 and walk.has_effects(node)):
            return whole
        joined: logical.Plan | None = None
        for column, call in zip(node.columns, node.aggregates, strict=True):
            first = self._first_value(node.input, call)
            if first is None:
                return whole
            one = replace(node, columns=(column,), input=first, aggregates=self.expressions((call,)))
            if joined is None:
                joined = one
            else:
                columns = (*joined.columns, column)
                joined = NestedLoop(columns=columns, kind="inner", left=joined, right=one, condition=None, lateral=True)
        assert joined is not None
        return self._cheapest([joined, whole], None)

    def _first_value(self, source: logical.Plan, call: logical.AggregateCall) -> logical.Plan | None:
        """Plan a few rows of `source` that include the result of min or max; None for other aggregates."""
        descending = _EXTREMES.get(call.signature.split("(", 1)[0])
        if descending is None or call.filter is not None or call.order_by or walk.is_volatile(call):
            return None
        argument = call.arguments[0]
        collator = next(iter(call.collators), None)
        key = logical.SortKey(expression=argument, descending=descending, nulls_first=descending, collator=collator)
        one = logical.Constant(type=oids.INT8, value=1)
        source = push(source, [_is_present(argument)])
        # With NULLs filtered out, an index with either NULL ordering can be used.
        for either in (key, replace(key, nulls_first=not descending)):
            ordered = self._ordered(source, [either], 1.0)
            if ordered is not None:
                return logical.Limit(columns=source.columns, input=ordered, count=one, offset=None)
        cut = push_down_limit(source, [key], one) if ENABLED.repeated_limits else None
        return None if cut is None or walk.has_effects(cut) else self.physical(cut)


def _may_fail_early(node: logical.Plan, outer: frozenset[int]) -> bool:
    """Check whether a condition on `outer` columns was pushed to where it can fail for rows that the node drops."""
    if isinstance(node, logical.Project | logical.Filter | logical.Concealed):
        return _may_fail_early(node.input, outer)
    if isinstance(node, logical.SetOperation) and node.operation == "union":
        return _may_fail_early(node.left, outer) or _may_fail_early(node.right, outer)
    return any(
        may_leak(item) and walk.free_columns(item) - outer
        for below in walk.walk(node)
        if isinstance(below, logical.Filter | logical.Join)
        for part in conjuncts(below.condition)
        if references(part) & outer
        for item in walk.walk(part)
    )


def _is_full_scan(plan: logical.Plan) -> bool:
    """Check whether a physical plan filters all rows of a table."""
    return isinstance(plan, logical.Filter) and isinstance(plan.input, logical.Scan) and plan.input.path is None


def _is_gamble(ordered: logical.Plan, alternative: logical.Plan) -> bool:
    """Check whether an ordered plan relies on finding matches early while the alternative reads only matches."""
    return bool(walk.find_outside_subqueries(ordered, logical.Filter)) and all(
        scan.path is not None for scan in walk.find_outside_subqueries(alternative, logical.Scan)
    )


def _from_outside(condition: logical.Expression, own: frozenset[int]) -> frozenset[int]:
    """Return the columns in a condition that come from neither the relation nor one of its subqueries."""
    outside = references(condition) - own
    return outside and outside - walk.defined_columns(condition)


def _is_exact(key: logical.SortKey) -> bool:
    """Check whether an order by this key keeps identical values together."""
    return key.collator is None or key.collator.is_exact


def _as_indexed(key: logical.SortKey) -> logical.SortKey:
    """Return a sort key as `KeyShape` describes an index with its collator."""
    if key.collator is None or key.collator.is_exact:
        return key
    return replace(key, expression=as_key(key.expression, key.collator), collator=None)


def _with_replaced(
    keys: Sequence[logical.SortKey], replacements: dict[int, logical.Expression]
) -> list[logical.SortKey]:
    return [replace(key, expression=walk.substitute(key.expression, replacements)) for key in keys]
