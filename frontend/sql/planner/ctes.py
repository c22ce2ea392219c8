"""Inlining of WITH queries, beyond the simple case that `rewrite` handles.

    NOT MATERIALIZED, used several times    each scan gets a copy with its own column ids
    materialized, read once under a LIMIT   rows are computed on demand; no condition is pushed into the query

Both require that the query is not recursive, does not write or lock rows, and calls no volatile function.
"""

from __future__ import annotations

from itertools import count
from typing import Any

from frontend.sql.plan import logical, walk
from frontend.sql.plan.nodes import replace

_new_ids = count(1 << 32)  # higher than any id that the binder assigns


def can_be_copied(cte: logical.CteDefinition) -> bool:
    """Check whether a WITH query can be copied to each reference: it is NOT MATERIALIZED and contains no WITH."""
    return cte.materialized is False and not walk.contains(cte.plan, logical.With)


def renumbered[Node](tree: Node) -> Node:
    """Copy a tree that contains no WITH, giving new ids to all columns that it produces."""
    ids = {old: next(_new_ids) for old in sorted(walk.defined_columns(tree))}

    def visit(item: Any) -> Any:
        if isinstance(item, logical.ColumnRef):
            return replace(item, id=ids.get(item.id, item.id))
        item = walk.map_children(item, visit)
        if isinstance(item, logical.Plan):
            return replace(item, columns=tuple([replace(column, id=ids[column.id]) for column in item.columns]))
        return item

    copy: Node = visit(tree)
    return copy


def in_place_of(scan: logical.CteScan, plan: logical.Plan) -> logical.Plan:
    """Project a WITH query's plan onto the column ids of one of its scans."""
    expressions = [
        logical.ColumnRef(type=column.type, typmod=column.typmod, collation=column.collation, id=plan.columns[place].id)
        for column, place in zip(scan.columns, scan.positions, strict=True)
    ]
    return logical.Project(columns=scan.columns, input=plan, expressions=tuple(expressions))


def inline_limited_cte(node: logical.With) -> logical.Plan | None:
    """Inline a WITH query that is read only once, under a LIMIT. Return None if there is no such query."""
    scan, is_limited = node.body, False
    while isinstance(scan, logical.Project | logical.Filter | logical.Limit):
        scan, is_limited = scan.input, is_limited or isinstance(scan, logical.Limit)
    if not is_limited or not isinstance(scan, logical.CteScan):
        return None
    cte = next((item for item in node.ctes if item.id == scan.cte), None)
    if cte is None or cte.recursive_step is not None or cte.modifies or walk.has_effects(cte.plan):
        return None
    if sum([isinstance(item, logical.CteScan) and item.cte == cte.id for item in walk.walk(node)]) > 1:
        return None
    rows = in_place_of(scan, logical.Limit(columns=cte.plan.columns, input=cte.plan, count=None, offset=None))
    body = walk.rewrite_plans(node.body, lambda item: rows if item is scan else item)
    others = tuple([item for item in node.ctes if item is not cte])
    return replace(node, ctes=others, body=body) if others else body
