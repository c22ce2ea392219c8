"""Join planning: the join order and the method for each join.

Order: inner joins are flattened into relations and conditions, then rebuilt greedily. Each step adds the relation with
the lowest cost of reading it and processing the result. Several starting relations are tried, and the cheapest plan
wins. Outer and semi joins stay in place and count as single relations for the joins around them.

Method: each join uses the cheapest of an index nested loop (if the right side has an access path for the left side's
values), a hash join (for equalities) and a plain nested loop.

If only the first rows are needed, or the order of the left side must be preserved, each join receives that goal. It
then never swaps its sides, and only the needed fraction of its cost counts.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Hashable, Sequence
from math import inf
from typing import Any, NamedTuple

from msgspec import Struct

from frontend.errors import SqlError
from frontend.sql.plan import logical, walk
from frontend.sql.plan.hashing import hashable, is_plain_equality
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.physical import AccessPath, HashJoin, NestedLoop
from frontend.sql.plan.walk import conjunction, conjuncts, produced_columns, references
from frontend.sql.planner.access_paths import SEEK_COST, candidates, filtered, reference_to, stripped
from frontend.sql.planner.cost import Estimates, fixed_columns
from frontend.sql.planner.equivalence_classes import implied, independent, separates_equal_values
from frontend.sql.planner.leakproof import may_substitute
from frontend.sql.planner.probes import Probes
from frontend.sql.planner.statistics import TableStatistics
from frontend.sql.planner.subqueries import split
from storage.catalog.catalog import Catalog
from storage.optimizations import ENABLED

BEGINNINGS_MAX = 3
"""The number of starting relations, smallest first, that are tried for a join of many relations."""

FEW_RELATIONS = 5
"""Up to this many relations, each one is tried as the starting relation."""

SEARCHED_COST_MIN = 50_000.0
"""Minimum estimated join cost in µs for an exhaustive join order search, which takes tens of milliseconds."""

SEARCHED_RELATIONS_MAX = 9

REPLANNED_COST_MIN = 500.0
"""Minimum estimated cost in µs of a join input for replanning it as a subplan that runs per outer row."""

_PASS_CONDITIONS = (
    logical.PartitionedScan,
    logical.SetOperation,
    logical.Aggregate,
    logical.Distinct,
    logical.Window,
    logical.Join,
    logical.Sort,
)
_NOT_REPEATED = (logical.LockRows, logical.With, logical.Limit, logical.VirtualScan, *walk.SUBQUERIES)
"""Nodes that have side effects, may return different rows when rerun, or have unreliable cost estimates."""


class JoinGoal(NamedTuple):
    """The requirements that a consumer places on a join's output.

    Attributes:
        part: The fraction of the join's rows that will be read.
        ordered: Whether the rows must keep the order of the left side.
    """

    part: float = 1.0
    ordered: bool = False


class JoinStep(Struct):
    """One join whose method is being chosen. `left` is already a physical plan; `right` is logical."""

    kind: Any
    left: logical.Plan
    right: logical.Plan
    conditions: list[logical.Expression]
    columns: tuple[logical.Column, ...]


class _RightSide(Struct):
    """What a join needs to know of its right side and conditions, which many join orders have in common.

    Attributes:
        step: The first such join. Holding it prevents the reuse of the `id` of its nodes.
        plan: The physical plan of the whole right side.
        keys: The result of `equalities`.
        looked_up: The plan that finds the matches of one left row through an index, if there is one.
    """

    step: JoinStep
    plan: logical.Plan
    keys: tuple[list[logical.Expression], list[logical.Expression], list[int], list[logical.Expression]]
    looked_up: logical.Plan | None


class _Relation(Struct, eq=False):
    """An input of an inner join, with the ids of its columns and of those that it `needs` from other inputs."""

    plan: logical.Plan
    ids: frozenset[int]
    needs: frozenset[int]


class _Condition(Struct):
    """A condition of an inner join, with the ids of the columns that it `needs` from the inputs."""

    expression: logical.Expression
    needs: frozenset[int]


class _Joined(Struct):
    """A partial join of some of the relations.

    Attributes:
        have: The column ids of the joined relations.
        applied: The conditions applied so far.
        parts: The conditions that need relations not joined yet.
        cost: The cost of producing the rows and processing them further.
    """

    plan: logical.Plan
    have: frozenset[int]
    applied: list[logical.Expression]
    parts: list[_Condition]
    cost: float

    def next_ones(self, waiting: Sequence[_Relation], hides_rows: bool) -> list[_Relation]:
        """Return the relations that can be joined next, preferring those linked by a join condition.

        With `hides_rows`, LATERAL items come after those, because they could fail for a row that such a join hides.
        """
        ready = [item for item in waiting if item.needs <= self.have]
        if len(ready) == 1:
            return ready
        reached = frozenset().union(*[part.needs for part in self.parts if part.needs & self.have])
        if hides_rows and (plain := [item for item in ready if not item.needs and item.ids & reached]):
            return plain
        return [item for item in ready if item.needs or item.ids & reached] or ready


def _described(
    plans: Sequence[logical.Plan], parts: Sequence[logical.Expression], start: logical.Plan | None = None
) -> tuple[list[_Relation], list[_Condition]]:
    """Describe an inner join once for all join orders, with the conditions that `parts` imply.

    `start` is a plan that supplies further columns.
    """
    ids = [*map(produced_columns, plans)]
    everything = frozenset().union(*ids, produced_columns(start) if start else ())
    relations = [
        _Relation(plan, own, references(plan) & everything - own) for plan, own in zip(plans, ids, strict=True)
    ]
    return relations, [_Condition(part, references(part) & everything) for part in (*parts, *implied(parts))]


def _ready(parts: Sequence[_Condition], have: frozenset[int]) -> tuple[list[logical.Expression], list[_Condition]]:
    """Split conditions into (those that the columns in `have` suffice to evaluate, the rest)."""
    now, rest = [], []
    for part in parts:
        if part.needs <= have:
            now.append(part.expression)
        else:
            rest.append(part)
    return now, rest


class JoinPlanner(Estimates):
    """The planner's base class, which chooses join orders and join methods."""

    def __init__(self, catalog: Catalog | None, statistics: TableStatistics, probes: Probes | None = None) -> None:
        super().__init__(catalog, statistics, probes)
        self._may_look_up = True  # A correlated scan may become a `HashLookup`.
        self._sides: dict[Hashable, _RightSide] = {}

    @abstractmethod
    def physical(self, node: logical.Plan) -> logical.Plan:
        """Return the physical plan for a node and its inputs."""

    @abstractmethod
    def expressions(self, node: Any) -> Any:
        """Return the expressions with physical plans for their subqueries."""

    @abstractmethod
    def for_each_row(self, node: logical.Plan, conditions: list[logical.Expression]) -> logical.Plan | None:
        """Plan a node to run once per outer row, with `conditions` pushed in.

        Return None if a pushed condition could raise an error on rows that the node would have dropped, or if the
        statement's limit on replanning has been reached.
        """

    @abstractmethod
    def with_path(
        self,
        scan: logical.Scan,
        conditions: Sequence[logical.Expression],
        path: AccessPath,
        answered: Sequence[logical.Expression],
    ) -> logical.Plan:
        """Plan a scan along `path`, with a filter for the conditions that are not in `answered`."""

    @abstractmethod
    def with_lookup_key(
        self, scan: logical.VirtualScan, conditions: Sequence[logical.Expression]
    ) -> logical.VirtualScan | None:
        """Turn a scan of a system relation into a lookup by one column, or return None if no condition allows it."""

    # ── order ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def join_tree(
        self, node: logical.Join, conditions: Sequence[logical.Expression], wanted: float | None = None
    ) -> logical.Plan:
        """Plan a tree of joins with `conditions`. `wanted` is the number of rows needed, or None for all."""
        if not joins_each_once(node, self) or not ENABLED.join_reordering:
            joined = self._outer_join(node, wanted)
            return filtered(joined, self.expressions(tuple(conditions)))
        plans, written, fixed = flatten_inner_joins(node, conditions, self)
        goal = JoinGoal(self._part(wanted, plans, written))
        relations, parts = _described(plans, written)
        beginnings = [relation for relation in relations if not relation.needs]
        beginnings.sort(key=lambda relation: self.rows(self.physical(relation.plan)))
        if len(relations) > FEW_RELATIONS:
            beginnings = beginnings[:BEGINNINGS_MAX]
        best: logical.Plan | None = None
        least = inf
        for first in beginnings:
            others = [relation for relation in relations if relation is not first]
            plan = self._joined_from(self._begin(self.physical(first.plan), first.ids, parts), others, goal, least)
            if plan is not None and (cost := self.cost(plan).partial(goal.part)) < least:
                best, least = plan, cost
                if is_single_lookup(plan):
                    break
        assert best is not None
        if least > SEARCHED_COST_MIN and FEW_RELATIONS <= len(relations) <= SEARCHED_RELATIONS_MAX:
            best = (self._searched(relations, parts, goal, least) if ENABLED.join_search else None) or best
        return filtered(best, self.expressions(tuple(fixed)))

    def join_in_order(
        self,
        first: logical.Plan,
        start: logical.Plan,
        relations: list[logical.Plan],
        parts: list[logical.Expression],
        wanted: float | None,
    ) -> logical.Plan:
        """Inner-join all other relations to `first`, preserving the order of `start`, its physical plan."""
        goal = JoinGoal(self._part(wanted, relations, parts), ordered=True)
        described, conditions = _described(relations, parts, start)
        others = [relation for relation in described if relation.plan is not first]
        joined = self._joined_from(self._begin(start, produced_columns(start), conditions), others, goal)
        assert joined is not None
        return joined

    def result_rows(self, relations: Sequence[logical.Plan], parts: Sequence[logical.Expression]) -> float:
        """Estimate the row count of the inner join of `relations`, which is independent of the join order."""
        rows = 1.0
        for relation in relations:
            rows *= self.rows(self.physical(relation))
        return rows * self.matching(parts)

    def _part(
        self, wanted: float | None, relations: Sequence[logical.Plan], parts: Sequence[logical.Expression]
    ) -> float:
        return 1.0 if wanted is None else min(wanted / max(self.result_rows(relations, parts), 1.0), 1.0)

    def depends(self, relation: logical.Plan, relations: Sequence[logical.Plan]) -> bool:
        """Check whether a relation is LATERAL, that is, refers to columns of the other relations."""
        everything = frozenset().union(*[produced_columns(item) for item in relations])
        return bool(references(relation) & everything - produced_columns(relation))

    def _joined_from(
        self, joined: _Joined, waiting: list[_Relation], goal: JoinGoal, cost_max: float = inf
    ) -> logical.Plan | None:
        """Join the relations in `waiting` greedily, and empty it. Return None once the cost exceeds `cost_max`."""
        while self.cost(joined.plan).partial(goal.part) <= cost_max:
            if not waiting:
                return self._finished(joined)
            ready = joined.next_ones(waiting, self.hides_rows)
            options = [(self._joined_with(joined, item, goal), item) for item in ready]
            joined, relation = min(options, key=lambda found: found[0].cost)
            waiting.remove(relation)
        return None

    def _begin(self, plan: logical.Plan, have: frozenset[int], parts: Sequence[_Condition]) -> _Joined:
        now, rest = _ready(parts, have)
        return _Joined(filtered(plan, self.expressions(tuple(now))), have, now, rest, 0.0)

    def _finished(self, joined: _Joined) -> logical.Plan:
        return filtered(joined.plan, self.expressions(tuple([part.expression for part in joined.parts])))

    def _joined_with(self, joined: _Joined, relation: _Relation, goal: JoinGoal) -> _Joined:
        """Extend a partial join by one relation."""
        have = joined.have | relation.ids
        now, rest = _ready(joined.parts, have)
        now = independent(now, joined.applied)
        columns = joined.plan.columns + relation.plan.columns
        plan = self.join(JoinStep("inner", joined.plan, relation.plan, now, columns), bool(relation.needs), goal)
        cost = self.cost(plan).partial(goal.part) + self.rows(plan) * goal.part
        return _Joined(plan, have, joined.applied + now, rest, cost)

    def _searched(
        self, relations: Sequence[_Relation], parts: Sequence[_Condition], goal: JoinGoal, cost_max: float
    ) -> logical.Plan | None:
        """Find the cheapest join order by dynamic programming, or return None if all exceed `cost_max`.

        The search keeps the best plan for each set of relations (Selinger et al., "Access path selection in a
        relational database management system", 1979).
        """
        best = {
            1 << place: self._begin(self.physical(relation.plan), relation.ids, parts)
            for place, relation in enumerate(relations)
            if not relation.needs
        }
        for _ in relations[1:]:
            larger: dict[int, _Joined] = {}
            for places, joined in best.items():
                waiting = [relation for place, relation in enumerate(relations) if not places >> place & 1]
                for relation in joined.next_ones(waiting, self.hides_rows):
                    found = self._joined_with(joined, relation, goal)
                    if self.cost(found.plan).partial(goal.part) >= cost_max:
                        continue
                    place = relations.index(relation)
                    known = larger.get(places | 1 << place)
                    if known is None or found.cost < known.cost:
                        larger[places | 1 << place] = found
            best = larger
        whole = next(iter(best.values()), None)
        return None if whole is None else self._finished(whole)

    def _outer_join(self, node: logical.Join, wanted: float | None) -> logical.Plan:
        kind, left, right = node.kind, node.left, node.right
        lateral = bool(references(right) & produced_columns(left))
        if kind == "right" and not lateral:
            kind, left, right = "left", right, left
        planned = self.physical(left)
        part = 1.0 if wanted is None else min(wanted / max(self.rows(planned), 1.0), 1.0)
        conditions = conjuncts(node.condition)
        joined = self.join(JoinStep(kind, planned, right, conditions, node.columns), lateral, JoinGoal(part))
        distinct = self._distinct_side(left, right, conditions) if kind == "semi" and not lateral else None
        if distinct is None:
            return joined
        step = JoinStep("inner", self.physical(distinct), left, conditions, node.columns)
        inner = self.join(step, False, JoinGoal(part))
        self.note(inner, self.rows(joined))
        return min([joined, inner], key=lambda plan: self.cost(plan).partial(part))

    def _is_worth_a_loop(self, rounds: float, whole: logical.Plan) -> bool:
        return self.cost(whole).total > max(rounds * SEEK_COST * 2, REPLANNED_COST_MIN)

    def _distinct_side(
        self, left: logical.Plan, right: logical.Plan, conditions: list[logical.Expression]
    ) -> logical.Plan | None:
        """Return the right side of a semi join without duplicate keys, if it is small enough to drive the join."""
        if not ENABLED.deduplicated_semi_joins or not self._is_worth_a_loop(
            self.rows(self.physical(right)), self.physical(left)
        ):
            return None
        _, keys, _, residual = equalities(conditions, produced_columns(left), produced_columns(right))
        if not keys or residual or walk.has_effects((left, right, tuple(conditions))):
            return None
        return logical.Distinct(columns=right.columns, input=right, on=tuple(keys))

    # ── one join ───────────────────────────────────────────────────────────────────────────────────────────────────

    def join(self, step: JoinStep, lateral: bool, goal: JoinGoal) -> logical.Plan:
        """Choose the cheapest method for one join."""
        if lateral:
            return self._lateral_join(step, goal)
        side = self._right_side(step)
        rows = self.joined(step.kind, step.left, side.plan, step.conditions)
        looped: logical.Plan | None = side.looked_up and self._loop(step, side.looked_up)
        if looped is None and _may_loop(step) and self._is_worth_a_loop(self.rows(step.left) * goal.part, side.plan):
            looped = self._subplan_loop(step)
        if looped is None:
            return self.note(self._joined_in_memory(step, side, goal), rows)
        cost = self.cost(self.note(looped, rows)).partial(goal.part)
        if cost <= self.cost(side.plan).total:
            return looped  # A join in memory would read the whole right side.
        in_memory = self.note(self._joined_in_memory(step, side, goal), rows)
        return looped if cost <= self.cost(in_memory).partial(goal.part) else in_memory

    def _right_side(self, step: JoinStep) -> _RightSide:
        """Analyze the right side and the conditions of a join, unless an earlier join order has done so."""
        used = references(step.right).union(*map(references, step.conditions))
        outer = produced_columns(step.left) & used
        key = id(step.right), step.kind, outer, self._may_look_up, *map(id, step.conditions)
        side = self._sides.get(key)
        if side is None:
            plan = self.physical(step.right)
            keys = equalities(step.conditions, outer, produced_columns(plan))
            side = _RightSide(step, plan, keys, self._index_lookup(step, outer) if _may_loop(step) else None)
            self._sides[key] = side
        return side

    def _lateral_join(self, step: JoinStep, goal: JoinGoal) -> logical.Plan:
        if step.kind != "inner":
            condition = conjunction(self.expressions(tuple(step.conditions)))
            return replace(self._loop(step, self.physical(step.right)), condition=condition)
        flat = self._without_lateral(step, goal) if ENABLED.lateral_flattening else None
        return flat or self._loop(step, self.physical(filtered(step.right, step.conditions)))

    def _joined_in_memory(self, step: JoinStep, side: _RightSide, goal: JoinGoal) -> logical.Plan:
        """Build a hash join, or a nested loop if there is no equality condition."""
        kind, left, right, conditions, columns = step.kind, step.left, side.plan, step.conditions, step.columns
        left_keys, right_keys, types, residual = side.keys
        may_swap = _may_swap(step, goal)
        left_rows, right_rows = self.rows(left), self.rows(right)
        if not left_keys or not (ENABLED.hash_joins or kind == "full"):
            condition = conjunction(self.expressions(tuple(conditions)))
            if kind == "full" and references(condition) & (produced_columns(left) | produced_columns(right)):
                raise SqlError(
                    "0A000", "FULL JOIN is only supported with merge-joinable or hash-joinable join conditions"
                )
            if may_swap and right_rows > left_rows * 4:
                left, right = right, left
            return NestedLoop(columns=columns, kind=kind, left=left, right=right, condition=condition, lateral=False)
        if may_swap and right_rows > left_rows:
            left, right = right, left
            left_keys, right_keys = right_keys, left_keys
        return HashJoin(
            columns=columns,
            kind=kind,
            left=left,
            right=right,
            left_keys=self.expressions(tuple(left_keys)),
            right_keys=self.expressions(tuple(right_keys)),
            key_types=tuple(types),
            residual=conjunction(self.expressions(tuple(residual))),
            unique=ENABLED.unique_joins and kind not in ("right", "full") and is_unique(right, right_keys, self),
        )

    def _without_lateral(self, step: JoinStep, goal: JoinGoal) -> logical.Plan | None:
        """Plan `LATERAL (SELECT … FROM t WHERE t.x = left.y)` as a plain join.

        Return None if the subquery's input refers to the left side other than through its filter conditions.
        """
        left, right, columns = step.left, step.right, step.columns
        project = right if isinstance(right, logical.Project) else None
        below = right if project is None else project.input
        if not isinstance(below, logical.Filter) or below.security or walk.is_volatile(right):
            return None
        if references(below.input) & produced_columns(left):
            return None
        joining = [*conjuncts(below.condition), *step.conditions]
        if project is None:
            return self.join(JoinStep("inner", left, below.input, joining, columns), False, goal)
        computed = walk.computed_columns(project)
        if not may_substitute(tuple(joining), computed):
            return None
        joining = [walk.substitute(condition, computed) for condition in joining]
        inner = (*left.columns, *below.input.columns)
        joined = self.join(JoinStep("inner", left, below.input, joining, inner), False, goal)
        shown = [computed.get(column.id) or reference_to(column) for column in columns]
        return logical.Project(columns=columns, input=joined, expressions=self.expressions(tuple(shown)))

    def _index_lookup(self, step: JoinStep, outer: frozenset[int]) -> logical.Plan | None:
        """Plan the right side of an index nested loop, or return None if no access path uses the `outer` columns."""
        projections: list[logical.Project] = []
        scan, joining = step.right, step.conditions
        own: list[logical.Expression] = []
        while isinstance(scan, (logical.Project, logical.Filter)):
            if isinstance(scan, logical.Filter):
                own = [*conjuncts(scan.condition), *own]
                scan = scan.input
                continue
            replacements = walk.computed_columns(scan)
            if walk.is_volatile(scan.expressions) or own or not may_substitute(tuple(joining), replacements):
                return None
            joining = [walk.substitute(condition, replacements) for condition in joining]
            projections.append(scan)
            scan = scan.input
        if any(map(walk.is_volatile, own)):
            return None
        every = [*own, *joining]  # the right side's own conditions go first, since they include row-level security
        if isinstance(scan, logical.VirtualScan):
            looked_up = self.with_lookup_key(scan, joining)
            if looked_up is None:
                return None
            return self._projected(filtered(looked_up, self.expressions(tuple(every))), projections)
        if not isinstance(scan, logical.Scan):
            return None
        found = [
            candidate
            for candidate in candidates(scan, every, self.statistics.rows(scan.table), self)
            if candidate.path.unique or references(candidate.path) & outer
        ]
        best = min(found, key=lambda item: item.cost, default=None)
        if best is None:
            return None
        return self._projected(self.with_path(scan, every, best.path, best.answered), projections)

    def _subplan_loop(self, step: JoinStep) -> logical.Plan | None:
        """Plan a union, grouping or join on the right side for each left row, with the conditions pushed into it."""
        right, conditions = step.right, step.conditions
        if not conditions or not ENABLED.parameterized_subplans:
            return None
        nodes = list(walk.walk((right, tuple(conditions))))
        if not any(isinstance(item, _PASS_CONDITIONS) for item in nodes):
            return None  # `_index_lookup` already covered this case
        if any(isinstance(item, _NOT_REPEATED) for item in nodes) or walk.is_volatile((right, tuple(conditions))):
            return None
        if separates_equal_values(tuple(conditions), produced_columns(right)):
            return None  # it would split the groups of the right side
        inner = self.for_each_row(right, conditions)
        return None if inner is None else self._loop(step, inner)

    def _projected(self, plan: logical.Plan, projections: Sequence[logical.Project]) -> logical.Plan:
        """Put copies of the projections, which are listed from the top down, above a physical plan."""
        for projection in reversed(projections):
            plan = replace(projection, input=plan, expressions=self.expressions(projection.expressions))
        return plan

    def _loop(self, step: JoinStep, inner: logical.Plan) -> NestedLoop:
        """Build a nested loop that runs `inner` for each left row."""
        return NestedLoop(
            columns=step.columns, kind=step.kind, left=step.left, right=inner, condition=None, lateral=True
        )


def _may_loop(step: JoinStep) -> bool:
    return step.kind in ("inner", "left", "semi", "anti") and ENABLED.index_joins


def _may_swap(step: JoinStep, goal: JoinGoal) -> bool:
    return step.kind == "inner" and not goal.ordered and goal.part == 1.0


def joins_each_once(node: logical.Plan, estimates: Estimates) -> bool:
    """Check whether a node is an inner join, or a semi join with at most one match per left row.

    Such a semi join returns the same rows as an inner join.
    """
    if not isinstance(node, logical.Join) or node.kind not in ("inner", "semi"):
        return False
    if node.kind == "inner":
        return True
    if references(node.right) & produced_columns(node.left) or not ENABLED.unique_joins:
        return False
    _, keys, _, _ = equalities(conjuncts(node.condition), produced_columns(node.left), produced_columns(node.right))
    return bool(keys) and is_unique(node.right, keys, estimates)


def flatten_inner_joins(
    node: logical.Join, conditions: Sequence[logical.Expression], estimates: Estimates
) -> tuple[list[logical.Plan], list[logical.Expression], list[logical.Expression]]:
    """Flatten inner joins into (relations, join conditions, volatile conditions that must stay above)."""
    relations: list[logical.Plan] = []
    parts = list(conditions)
    waiting: list[logical.Plan] = [node]
    while waiting:
        item = waiting.pop()
        if isinstance(item, logical.Join) and joins_each_once(item, estimates):
            parts += conjuncts(item.condition)
            waiting += item.right, item.left
        elif (
            isinstance(item, logical.Filter)
            and not item.security
            and joins_each_once(item.input, estimates)
            and not walk.is_volatile(item.condition)
        ):
            parts += conjuncts(item.condition)
            waiting.append(item.input)
        else:
            relations.append(item)
    fixed = [part for part in parts if walk.is_volatile(part)]
    return relations, [part for part in parts if not walk.is_volatile(part)], fixed


def usable(
    parts: Sequence[logical.Expression], have: frozenset[int], everything: frozenset[int]
) -> tuple[list[logical.Expression], list[logical.Expression]]:
    """Split conditions into (those that the columns in `have` suffice to evaluate, the rest)."""
    return split(parts, lambda part: references(part) & everything <= have)


def equalities(
    conditions: Sequence[logical.Expression], left_ids: frozenset[int], right_ids: frozenset[int]
) -> tuple[list[logical.Expression], list[logical.Expression], list[int], list[logical.Expression]]:
    """Split join conditions into (left hash keys, right hash keys, key types, residual conditions)."""
    left_keys: list[logical.Expression] = []
    right_keys: list[logical.Expression] = []
    types: list[int] = []
    residual: list[logical.Expression] = []
    for condition in conditions:
        if (
            isinstance(condition, logical.Call)
            and is_plain_equality(condition)
            and hashable(condition.arguments[0].type)
            and not walk.is_volatile(condition)
        ):
            first, second = condition.arguments
            used = references(first), references(second)
            if used[0] & right_ids:
                first, second, used = second, first, used[::-1]
            if used[0] & left_ids and not used[0] & right_ids and used[1] & right_ids and not used[1] & left_ids:
                left_keys.append(first)
                right_keys.append(second)
                types.append(first.type)
                continue
        residual.append(condition)
    return left_keys, right_keys, types, residual


def is_single_lookup(plan: logical.Plan) -> bool:
    """Check whether a physical plan returns at most one row, because it looks up one unique key in each table."""
    if isinstance(plan, logical.Filter | logical.Project):
        return is_single_lookup(plan.input)
    if isinstance(plan, NestedLoop):
        return plan.kind not in ("right", "full") and is_single_lookup(plan.right) and is_single_lookup(plan.left)
    path = plan.path if isinstance(plan, logical.Scan) else None
    return isinstance(path, AccessPath) and path.unique and path.ordered and ENABLED.single_row_plans


def is_single(node: logical.Plan, estimates: Estimates) -> bool:
    """Check whether a relation is known to have at most one row."""
    fixed: list[logical.Expression] = []
    while isinstance(node, logical.Filter | logical.Project):
        if isinstance(node, logical.Filter):
            fixed += fixed_columns(node.condition)
        node = node.input
    if isinstance(node, logical.Aggregate):
        return not node.keys and node.grouping_sets is None
    return isinstance(node, logical.OneRow) or (bool(fixed) and is_unique(node, fixed, estimates))


def is_unique(node: logical.Plan, keys: Sequence[logical.Expression], estimates: Estimates) -> bool:
    """Check whether `keys` is known to be unique among the node's rows, ignoring NULLs."""
    # Filters, projections and sorts add no rows, so the keys are traced down through them.
    wanted = [stripped(key) for key in keys]
    while isinstance(node, logical.Filter | logical.Project | logical.Sort):
        if isinstance(node, logical.Project):
            replacements = walk.computed_columns(node)
            wanted = [stripped(walk.substitute(key, replacements)) for key in wanted]
        node = node.input

    # Uniqueness comes from a complete unique index, or from GROUP BY, if the keys include all of its columns.
    if isinstance(node, logical.Scan):
        for shape in estimates.shapes(node):
            if shape.unique and not shape.predicate and all(part in wanted for part in shape.expressions):
                return True
        return False
    if isinstance(node, logical.Aggregate) and node.grouping_sets is None and node.keys:
        ids = {column.id for column, _ in zip(node.columns, node.keys, strict=False)}
        have = {key.id for key in wanted if isinstance(key, logical.ColumnRef)}
        return ids <= have
    return False
