"""LIMIT pushdown: logical plans that produce only the first rows of a UNION ALL or of a window's input.

    ORDER BY … LIMIT n over UNION ALL     each arm is sorted and limited to n rows; likewise each partition
    LIMIT n over a window                 the input is sorted and limited to n rows, their peers and any lookahead
    row_number() <= n                     the same, if there is no PARTITION BY

The skipped work must not be volatile. These functions only add limits; `frontend.sql.planner.optimizer` decides by cost
whether to use the result.
"""

from __future__ import annotations

from collections.abc import Sequence

from frontend.builtin import procs
from frontend.sql.plan import logical, walk
from frontend.sql.plan.fixed_values import is_known_at_start
from frontend.sql.plan.nodes import replace
from frontend.sql.planner.access_paths import reference_to, stripped
from frontend.sql.planner.leakproof import is_leakproof, may_substitute
from frontend.sql.planner.partitions import expanded
from frontend.types import oids

_ROWS_MAX = logical.Constant(type=oids.INT8, value=1 << 40)
_ZERO = logical.Constant(type=oids.INT8, value=0)
_ONE = logical.Constant(type=oids.INT8, value=1)

_NEED_WHOLE_PARTITION = ("percent_rank(", "cume_dist(", "ntile(")
_IGNORE_FRAME = ("row_number(", "rank(", "dense_rank(", "lag(", "lead(")


def row_count(terms: Sequence[logical.Expression | None]) -> logical.Expression | None:
    """Build an expression that sums row counts, such as LIMIT and OFFSET, and cannot fail.

    Terms that are None are omitted. A NULL value counts as all rows and a negative value as zero. Return None if a term
    reads data or has side effects, and so must not be evaluated twice.
    """
    if not is_known_at_start(tuple(terms)):
        return None
    total: logical.Expression | None = None
    for term in filter(None, terms):
        capped = logical.MinMax(type=oids.INT8, greatest=False, arguments=(term, _ROWS_MAX))
        clamped = logical.MinMax(type=oids.INT8, greatest=True, arguments=(capped, _ZERO))
        total = clamped if total is None else _arithmetic("+", total, clamped)
    return total


def _arithmetic(operator: str, left: logical.Expression, right: logical.Expression) -> logical.Expression:
    found = procs.operator_named(operator, left.type, right.type)
    assert found is not None
    return logical.Call(
        type=oids.INT8,
        proc_oid=found.function,
        signature=procs.signature_of(procs.proc_by_oid(found.function)),
        arguments=(left, right),
        strict=True,
        volatile="i",
        operator=operator,
    )


def push_down_limit(
    node: logical.Plan, keys: Sequence[logical.SortKey], count: logical.Expression
) -> logical.Plan | None:
    """Push a row limit down into `node`, or return None if it cannot be pushed down.

    The new plan still includes the first `count` rows of `node` ordered by `keys`, and may have more. Without keys, any
    `count` rows are sufficient.
    """
    if isinstance(node, logical.Project) and may_substitute(tuple(keys), walk.computed_columns(node)):
        inner = push_down_limit(node.input, walk.substitute(tuple(keys), walk.computed_columns(node)), count)
        return None if inner is None else replace(node, input=inner)
    if isinstance(node, logical.SetOperation) and node.operation == "union" and node.all and keys:
        return replace(node, left=_arm(node, node.left, keys, count), right=_arm(node, node.right, keys, count))
    scan = node.input if isinstance(node, logical.Filter) else node
    if isinstance(scan, logical.PartitionedScan) and keys:
        append = expanded(scan, walk.conjuncts(node.condition if isinstance(node, logical.Filter) else None))
        if not isinstance(append, logical.Append):
            return None
        return replace(append, arms=tuple([_top(arm, keys, count, with_ties=False) for arm in append.arms]))
    if isinstance(node, logical.Window) and not isinstance(node.input, logical.Limit):  # not limited yet
        cut = _first_of_window(node, keys, count)
        # Drop the lookahead rows: their window results are wrong, and the expressions of a sort above could fail on
        # them.
        return _top(cut, (), count, with_ties=False) if cut is not None and _rows_ahead(node) else cut
    return None


def _arm(
    union: logical.Plan, arm: logical.Plan, keys: Sequence[logical.SortKey], count: logical.Expression
) -> logical.Plan:
    renamed = {outer.id: reference_to(inner) for outer, inner in zip(union.columns, arm.columns, strict=True)}
    return _top(arm, walk.substitute(tuple(keys), dict(renamed)), count, with_ties=False)


def _top(
    node: logical.Plan, keys: Sequence[logical.SortKey], count: logical.Expression, *, with_ties: bool
) -> logical.Limit:
    if keys:
        node = logical.Sort(columns=node.columns, input=node, keys=tuple(keys))
    return logical.Limit(columns=node.columns, input=node, count=count, offset=None, with_ties=with_ties and bool(keys))


def _first_of_window(
    node: logical.Window, keys: Sequence[logical.SortKey], count: logical.Expression, *, counts_peers_once: bool = False
) -> logical.Plan | None:
    """Limit the input of a window without partitions, or return None if that is not possible.

    Rows near the cutoff get wrong results if the window functions look ahead. The window emits those rows after the
    first `count`, so the caller drops them, provided that it requests the window's own order or no order.
    """
    ahead = _rows_ahead(node)
    if ahead is None or node.partition_by or tuple(keys) not in ((), node.order_by):
        return None
    total = row_count([count, *ahead])
    if total is None:
        return None
    first = _top(node.input, node.order_by, total, with_ties=True)
    return replace(node, input=replace(first, counts_peers_once=counts_peers_once))


def _rows_ahead(node: logical.Window) -> list[logical.Expression] | None:
    """Return how many rows past the current one and its peers the calls may read, or None if unbounded."""
    ahead: list[logical.Expression] = []
    frame = node.frame
    for call in node.calls:
        if call.signature.startswith(_NEED_WHOLE_PARTITION):
            return None
        if call.signature.startswith("lead("):
            ahead.append(call.arguments[1] if len(call.arguments) > 1 else _ONE)
        if call.signature.startswith("lag(") and len(call.arguments) > 1:
            ahead.append(_arithmetic("-", _ZERO, call.arguments[1]))  # a negative offset looks ahead
        if call.signature.startswith(_IGNORE_FRAME):
            continue
        kind, offset = frame.end
        if frame.mode == "rows" and kind == "following" and offset is not None:
            ahead.append(offset)
        elif kind not in ("current", "preceding") or (frame.mode != "rows" and not node.order_by):
            return None
    return ahead


def up_to_rank(node: logical.Plan, conditions: Sequence[logical.Expression]) -> logical.Plan | None:
    """Limit the input of a window if `conditions` bound its row number or rank; otherwise return None."""
    if not isinstance(node, logical.Window):
        return None
    calls = zip(node.columns[len(node.columns) - len(node.calls) :], node.calls, strict=True)
    names = {column.id: call.signature.partition("(")[0] for column, call in calls}
    for place, condition in enumerate(conditions):
        if _rows_ahead(node) and not all(map(is_leakproof, conditions[:place])):
            break  # an earlier condition could fail for the rows with wrong results
        if not isinstance(condition, logical.Call) or len(condition.arguments) != 2:
            continue
        left, right = condition.arguments
        for rank, bound, operators in ((left, right, ("=", "<", "<=")), (right, left, ("=", ">", ">="))):
            rank = stripped(rank)
            name = names.get(rank.id) if isinstance(rank, logical.ColumnRef) else None
            if condition.operator not in operators or bound.type not in (oids.INT2, oids.INT4, oids.INT8):
                continue
            # Without an order all rows have rank 1.
            if name == "row_number" or (name in ("rank", "dense_rank") and node.order_by):
                # The last peer of rank n may be far beyond row n, and looks ahead from there.
                by_peers = name == "dense_rank" or (name == "rank" and bool(_rows_ahead(node)))
                return _first_of_window(node, (), bound, counts_peers_once=by_peers)
    return None
