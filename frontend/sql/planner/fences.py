"""Keeps a role from probing the hidden rows for which a security barrier view fails.

If `WHERE pin = 4711` could enter such a view, it would decide whether the failing row is reached. So would a join, and
a LIMIT in a chosen order. One rule prevents all of these: **a step that removes rows is fenced if anything before it
can fail for a row.** Nothing of the outer query enters a fence, and no row leaves it until all have been computed.

What follows the view's last such step, usually its select list, meets only visible rows and stays outside the fence.
"""

from __future__ import annotations

from typing import Any

from frontend.builtin.lookup import is_routine
from frontend.sql.plan import logical, walk
from frontend.sql.planner.leakproof import may_leak
from frontend.types import oids
from frontend.types.collators import INDETERMINATE

_TRUE = logical.Constant(type=oids.BOOL, value=True)
_ZERO = logical.Constant(type=oids.INT8, value=0)
_SAFE_NODES = logical.Exists, logical.QuantifiedSubquery, logical.CaseExpression, logical.Coalesce
_SAFE_CALLS = (
    "count(", "row_number(", "rank(", "dense_rank(", "lower(text)", "upper(text)", "jsonb_object_field(",
    "jsonb_object_field_text(",
)  # fmt: skip
"""Signatures that are common in views and accept every value, although PostgreSQL does not declare them leakproof."""


def fenced(node: Any) -> Any:
    """Return a view's plan with its fences. The view's own conditions must have been pushed down already."""
    if not isinstance(node, logical.Plan) or (isinstance(node, logical.Concealed) and node.has_fences):
        return node
    if not any(map(_can_fail, walk.walk(_before_removal(node)))):
        return walk.map_children(node, fenced)
    # A sort reads all its input, and can spill it. No optimization looks through an OFFSET.
    rows = logical.Sort(columns=node.columns, input=node, keys=(logical.SortKey(expression=_TRUE),))
    return logical.Limit(columns=node.columns, input=rows, count=None, offset=_ZERO)


def _before_removal(node: logical.Plan) -> object:
    """Return the parts of a node that may be evaluated for a row which the node then removes."""
    if isinstance(node, logical.Filter) and node.condition != _TRUE:
        *earlier, last = walk.conjuncts(node.condition)
        is_tested_last = not isinstance(node.input, logical.Join) and not walk.contains(last, walk.SUBQUERIES)
        return (node.input, *earlier) if is_tested_last else node
    if isinstance(node, logical.Join):
        has_one_order = node.lateral and not walk.contains((node.left, node.right), logical.Join)
        is_expansion = has_one_order and node.condition in (None, _TRUE) and not walk.contains(node.right, logical.Scan)
        return node.left if is_expansion else node
    if isinstance(node, logical.SetOperation) and node.operation != "union":
        return node
    return node.ctes if isinstance(node, logical.With) else ()


def _can_fail(node: object) -> bool:
    """Check whether this node itself can fail for one row and succeed for another."""
    if isinstance(node, logical.FunctionScan):  # A routine can read rows without receiving them.
        return any(is_routine(getattr(item, "proc_oid", 0)) for item in walk.walk(node))
    if isinstance(node, logical.Limit):
        return bool(walk.references((node.count, node.offset)))
    if isinstance(node, logical.SetReturningCall) and is_routine(node.proc_oid):
        return True
    if not isinstance(node, logical.Expression | logical.AggregateCall | logical.WindowCall):
        return False
    if getattr(node, "signature", "").startswith(_SAFE_CALLS) and not is_routine(getattr(node, "proc_oid", 0)):
        return getattr(node, "collator", None) is INDETERMINATE
    if isinstance(node, _SAFE_NODES) or not may_leak(node):
        return False
    return bool(walk.free_columns(node)) or any(isinstance(item, logical.CaseValue) for item in walk.walk_local(node))
