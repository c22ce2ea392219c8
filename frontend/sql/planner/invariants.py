"""Invariants that planning must preserve. They are checked for every plan if `check_plans` is on, as in the tests.

- Outer references: every referenced column has a producer. Only the right side of a LATERAL join refers to its left
  side. A result that is computed once for many outer rows refers to none of them.
- Volatility: no call of a volatile function is duplicated or used as an index or hash table key. None that is
  computed for every row of the result is lost.
- Security barriers: no outside expression that could leak a row is evaluated before the barrier's conditions.

The checks compare the bound plan with the final plan, so they cover every rewrite without depending on any.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from frontend.sql.plan import logical, walk
from frontend.sql.plan.physical import AccessPath, HashJoin, HashLookup, NestedLoop, OneTimeFilter
from frontend.sql.planner.leakproof import may_leak


def check(bound: logical.Plan, planned: logical.Plan) -> None:
    """Check that planning has preserved the outer references, volatile calls and security barriers of `bound`.

    Raises AssertionError, which the client sees as XX000, if `planned` uses a column that is not available, duplicates
    or loses a volatile call or uses it as a lookup key, or evaluates an expression that could leak a row before a
    security barrier.
    """
    _check_outer_references(bound, planned)
    _check_volatility(bound, planned)
    for node in walk.walk(bound):
        if isinstance(node, logical.Filter) and node.security:
            _check_barrier(node, planned)


def _require(condition: object, message: str) -> None:
    if not condition:
        raise AssertionError(f"invalid plan: {message}")


def _check_outer_references(bound: logical.Plan, planned: logical.Plan) -> None:
    _require(walk.free_columns(planned) <= walk.free_columns(bound), "a column is used that nothing provides")
    for node in walk.walk(planned):
        _require(not isinstance(node, logical.Join), "a join was not planned")
        if isinstance(node, HashJoin) or (isinstance(node, NestedLoop) and not node.lateral):
            uses_left = walk.free_columns(node.right) & walk.produced_columns(node.left)
            _require(not uses_left, "the right side of a join is computed once, but depends on the left side")
        elif isinstance(node, HashLookup):
            _require(not walk.free_columns(node.input), "a hash table is built once, but depends on an outer row")
        elif isinstance(node, logical.With):
            changing = {cte.id for cte in node.ctes if walk.free_columns(cte)}
            scans = [item for item in walk.walk(node) if isinstance(item, logical.CteScan) and item.cte in changing]
            _require(all(scan.version for scan in scans), "a correlated WITH query is taken for constant")


def _origin(expression: logical.Expression) -> tuple[object, ...]:
    """Return a key that identifies an operation in the SQL text, even after its operands are rewritten."""
    return type(expression), expression.type, expression.position, getattr(expression, "signature", "")


def _volatile_calls(plan: logical.Plan) -> Counter[tuple[object, ...]]:
    """Count the volatile calls that one row can meet, by origin. A row passes through only one arm of a UNION ALL."""
    calls: Counter[tuple[object, ...]] = Counter()
    for node in walk.walk(plan, logical.SetOperation) if walk.is_volatile(plan) else ():
        if isinstance(node, logical.SetOperation):
            left, right = _volatile_calls(node.left), _volatile_calls(node.right)
            calls += left | right if node.operation == "union" and node.all else left + right
        elif walk.is_volatile_call(node):
            calls[_origin(node)] += 1
    return calls


def _required_calls(plan: logical.Plan) -> Iterator[logical.Expression]:
    """Yield the volatile calls that are whole output columns, keys or aggregate arguments on the way to the result.

    Other calls may disappear with a constant condition.
    """
    if isinstance(plan, logical.Project | logical.ProjectSet | logical.Aggregate | logical.Window):
        for expression in walk.expressions_of(plan):
            if walk.is_volatile_call(expression):
                yield expression
    if not isinstance(plan, logical.Filter) and isinstance(source := getattr(plan, "input", None), logical.Plan):
        yield from _required_calls(source)


def _check_volatility(bound: logical.Plan, planned: logical.Plan) -> None:
    calls = _volatile_calls(planned)
    _require(calls <= _volatile_calls(bound), "a call of a volatile function was copied")
    _require(all(_origin(call) in calls for call in _required_calls(bound)), "a call of a volatile function was lost")
    for node in walk.walk(planned):
        keys: object = ()
        if isinstance(node, HashLookup):
            keys = node.keys, node.values
        elif isinstance(node, AccessPath):
            keys = node.expressions
        _require(not any(map(walk.is_volatile_call, walk.walk_local(keys))), "a volatile value is used as a key")


def _evaluated(plan: logical.Plan) -> Iterator[logical.Expression]:
    """Yield the conditions and other expressions of a plan in the order of their evaluation for a row."""
    if isinstance(plan, OneTimeFilter):
        yield from _evaluated_by(plan)
        yield from _evaluated(plan.input)
        return
    for source in walk.inputs_of(plan):
        yield from _evaluated(source)
    yield from _evaluated_by(plan)


def _evaluated_by(plan: logical.Plan) -> Iterator[logical.Expression]:
    answered = plan.path.conditions if isinstance(plan, logical.Scan) and isinstance(plan.path, AccessPath) else ()
    yield from (part for part in answered if not any(map(may_leak, walk.walk(part))))
    for expression in walk.expressions_of(plan):
        for part in walk.conjuncts(expression):
            for item in walk.walk_local(part):
                if isinstance(item, walk.SUBQUERIES):
                    yield from _evaluated(item.plan)
            if not isinstance(plan, logical.Update | logical.Merge):  # A WITH CHECK would be taken for its policy.
                yield part


def _check_barrier(barrier: logical.Filter, planned: logical.Plan) -> None:
    inside = list(walk.walk(barrier))
    own = {_origin(item) for item in inside if isinstance(item, logical.Expression)}
    hidden = walk.defined_columns(barrier.input)
    filters = [item for item in walk.plans_in(barrier) if isinstance(item, logical.Filter)]
    guards = [part for item in filters for part in walk.conjuncts(item.condition)]
    answered = [part for node in walk.walk(planned) if isinstance(node, AccessPath) for part in node.conditions]
    guards = [guard for guard in guards if guard not in answered]  # The scan itself applies these.
    order = list(_evaluated(planned))
    last = max([_place(guard, order) for guard in guards], default=0)
    for expression in order[:last]:
        for item in walk.walk_local(expression):
            leaks = may_leak(item) and _origin(item) not in own and not isinstance(item, walk.SUBQUERIES)
            _require(not (leaks and walk.free_columns(item) & hidden), "a condition has passed a security barrier")


def _place(guard: logical.Expression, order: list[logical.Expression]) -> int:
    """Return the index of a barrier condition in `order`, or 0 if it is no longer recognizable."""
    inner = walk.defined_columns(guard)  # a subquery changes its form, but keeps its column ids
    for place, expression in enumerate(order):
        if expression == guard or (inner and walk.free_columns(expression) & inner):
            return place if walk.free_columns(guard) or inner else 0
    return 0
