"""The one traversal of bound and physical plans, derived from the node definitions.

A node is an instance of any class in `logical.py` or `physical.py`. The traversal enters every field of a node unless the
field's annotation names only types that cannot hold a node, so a new class or field is traversed by default. That includes
access paths, and the plans of subqueries.

    walk(node)                 every node in the tree, parents first
    map_children(node, f)      the node with `f` applied to each child; all rewriting is built on this
    rewrite(node, f)           a new tree: `f` gives an expression's replacement, or None to go on below it
    rewrite_plans(plan, f)     a new tree: `f` is given every plan node after its inputs were rewritten

The properties of a tree are computed from it and never stored in it, so they cannot become stale: `free_columns`
(outer references), `is_volatile` and `has_effects`. `planner/invariants.py` checks that planning preserves them.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from frontend.sql.plan import logical
from frontend.sql.plan.dataclass import NODE_CLASSES

Node = TypeVar("Node")

SUBQUERIES = (logical.ScalarSubquery, logical.Exists, logical.ArraySubquery, logical.QuantifiedSubquery)

NOT_EVALUATED = {"evaluated": False}
"""Metadata of a field whose expressions only describe the node, for EXPLAIN and estimates. The traversal skips it."""

_LEAF_TYPES = frozenset(
    {"bool", "int", "float", "str", "None", "tuple", "frozenset", "Literal", "JoinKind"}
    | {"Column", "RowLock", "CastPath", "Table", "Index", "Constraint", "KeyColumn"}
)
"""Types that hold no nodes. A missing name costs time, never a wrong result."""

_child_fields: dict[type, tuple[str, ...]] = {logical.Constant: ()}


def child_fields(kind: type) -> tuple[str, ...]:
    """Return the names of the fields of a node class that may hold nodes, in declaration order."""
    names = _child_fields.get(kind)
    if names is None:
        names = _child_fields[kind] = tuple(
            field.name
            for field in dataclasses.fields(kind)
            if field.metadata.get("evaluated", True)
            and not _LEAF_TYPES.issuperset(re.findall(r"\w+", re.sub(r"""(["']).*?\1""", "", str(field.type))))
        )
    return names


def walk(node: object, stop: type | tuple[type, ...] = ()) -> Iterator[Any]:
    """Yield every node in the tree, parents before children. Nodes of the classes `stop` are yielded but not entered."""
    stack: list[Any] = [node]
    while stack:
        item = stack.pop()
        if type(item) in NODE_CLASSES:
            yield item
            if not (stop and isinstance(item, stop)):
                stack.extend([getattr(item, name) for name in reversed(child_fields(type(item)))])
        elif isinstance(item, tuple):
            stack.extend(reversed(item))


def walk_local(node: object) -> Iterator[logical.Expression]:
    """Yield every expression in the tree except those inside plans, such as the plans of subqueries."""
    return (item for item in walk(node, logical.Plan) if isinstance(item, logical.Expression))


def _nearest(node: object) -> Iterator[Any]:
    """Yield the plans and expressions below a node that no other plan or expression lies above."""
    return walk(tuple([getattr(node, name) for name in child_fields(type(node))]), (logical.Plan, logical.Expression))


def expressions_of(node: object) -> Iterator[logical.Expression]:
    """Yield the expressions of one node, also inside its sort keys, calls and access path, but not those of its inputs."""
    return (item for item in _nearest(node) if isinstance(item, logical.Expression))


def inputs_of(plan: logical.Plan) -> Iterator[logical.Plan]:
    """Yield the plan nodes directly below one, WITH queries before the body."""
    return (item for item in _nearest(plan) if isinstance(item, logical.Plan))


def map_children(node: Node, function: Callable[[Any], Any]) -> Node:
    """Return a node or tuple with `function` applied to each child; the same object if nothing changes."""
    if type(node) in NODE_CLASSES:
        changes: dict[str, Any] = {}
        for name in child_fields(type(node)):
            old = getattr(node, name)
            if old is not None and (new := function(old)) is not old:
                changes[name] = new
        return dataclasses.replace(node, **changes) if changes else node  # type: ignore[type-var]
    if isinstance(node, tuple):
        items = [function(item) for item in node]
        if any(new is not old for new, old in zip(items, node, strict=True)):
            return tuple(items)  # type: ignore[return-value]
    return node


def rewrite(node: Node, function: Callable[[logical.Expression], logical.Expression | None]) -> Node:
    """Return the tree with each expression for which `function` returns one replaced by it; others are entered.

    A replacement is not entered. Unchanged parts are shared with the old tree.
    """

    def visit(item: Any) -> Any:
        if isinstance(item, logical.Expression) and (replacement := function(item)) is not None:
            return replacement
        return map_children(item, visit)

    result: Node = visit(node)
    return result


def rewrite_plans(node: Node, function: Callable[[logical.Plan], logical.Plan], *, subqueries: bool = False) -> Node:
    """Return the tree with `function` applied to every plan node, inputs first; with `subqueries` also in expressions."""

    def visit(item: Any) -> Any:
        if isinstance(item, logical.Expression) and not subqueries:
            return item
        item = map_children(item, visit)
        return function(item) if isinstance(item, logical.Plan) else item

    result: Node = visit(node)
    return result


def substitute(node: Node, replacements: dict[int, logical.Expression]) -> Node:
    """The tree with references to these column ids replaced."""
    if not replacements:
        return node

    def replacement(expression: logical.Expression) -> logical.Expression | None:
        return replacements.get(expression.id) if isinstance(expression, logical.ColumnRef) else None

    return rewrite(node, replacement)


def produced_columns(plan: logical.Plan) -> frozenset[int]:
    """Ids of a node's output columns."""
    return frozenset([column.id for column in plan.columns])


def free_columns(node: object) -> frozenset[int]:
    """Ids that the tree refers to and that nothing inside it produces."""
    used: set[int] = set()
    made: set[int] = set()
    for item in walk(node):
        if isinstance(item, logical.ColumnRef):
            used.add(item.id)
        elif isinstance(item, logical.Plan):
            made.update([column.id for column in item.columns])
            if isinstance(item, logical.Insert):
                made.add(item.xmax_id)
        elif isinstance(item, logical.CteDefinition):
            made.add(item.id)
        elif isinstance(item, logical.MergeAction):
            made.update([column.id for column, _ in item.records])
        elif isinstance(item, logical.WriteTarget):
            made.update(item.row_ids)
        elif isinstance(item, logical.OnConflict):
            made.update(item.existing_ids)
            made.update(item.excluded_ids)
    return frozenset(used - made)


def is_volatile_call(node: object) -> bool:
    """Tell whether this very node calls a volatile function."""
    return isinstance(node, logical.Call | logical.SetReturningCall) and node.volatile == "v"


def is_volatile(node: object) -> bool:
    """Tell whether the tree calls a volatile function anywhere."""
    return any(map(is_volatile_call, walk(node)))


def changes_settings(node: object) -> bool:
    """Check whether stable functions may change their values while the node runs."""
    return any(isinstance(item, logical.Call) and item.signature.startswith("set_config(") for item in walk(node))


def has_effects(node: object) -> bool:
    """Tell whether it matters how many rows of the tree are computed: it locks rows or calls a volatile function."""
    return any(isinstance(item, logical.LockRows) or is_volatile_call(item) for item in walk(node))


def conjuncts(condition: logical.Expression | None) -> list[logical.Expression]:
    """The parts of an AND."""
    if condition is None:
        return []
    if isinstance(condition, logical.BooleanOperation) and condition.operator == "and":
        return [part for argument in condition.arguments for part in conjuncts(argument)]
    return [condition]
