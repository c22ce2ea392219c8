"""Generic traversal and rewriting of logical and physical plans, derived from the node definitions.

A node is an instance of any class in `logical.py` or `physical.py`. The traversal enters every field of a node unless
the field's annotation names only types that cannot hold a node, so new classes and fields are traversed by default.
This includes access paths and the plans of subqueries.

    walk(node)                 yields every node in the tree, parents first
    find(node, kind)           returns the instances of some classes, in the same order
    map_children(node, f)      applies `f` to each child; all rewriting is built on this
    rewrite(node, f)           replaces expressions: `f` returns the replacement, or None to descend
    rewrite_plans(plan, f)     applies `f` to every plan node, after rewriting its inputs

Properties of a tree are computed on demand: `free_columns` (outer references), `is_volatile` and `has_effects`. A node
keeps those that planning asks for repeatedly (`_Summary`). They cannot become stale, because nodes are immutable and a
copy starts without them. `planner/invariants.py` checks that planning preserves them.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import cache
from itertools import compress, repeat
from operator import attrgetter, is_, is_not
from typing import Any

from msgspec import Struct

from frontend.builtin.procs import ROUTINE_PREFIX
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import NODE_CLASSES, Summarized, replace
from frontend.types import oids
from storage.catalog.objects import FIRST_USER_OID
from storage.catalog.type_oids import form_of, is_user_type

SUBQUERIES = (logical.ScalarSubquery, logical.Exists, logical.ArraySubquery, logical.QuantifiedSubquery)
_CALLS = (logical.Call, logical.SetReturningCall)
_column_id = attrgetter("id")
_volatility = attrgetter("volatile")

_LEAF_TYPES = frozenset(
    {"bool", "int", "float", "str", "None", "tuple", "frozenset", "Literal", "JoinKind"}
    | {"Column", "RowLock", "CastPath", "Table", "Index", "Constraint", "KeyColumn", "Collator"}
)
"""Types that cannot contain nodes. Omitting a name only makes traversal slower, never wrong."""


_EXPRESSION_TYPES = frozenset({"Expression", "SortKey", "AggregateCall", "WindowCall", "WindowFrame", "WriteTarget"})
"""Types that contain plans only inside expressions. Again, the list need not be complete."""


class _Fields(dict[type, tuple[str, ...] | None]):
    """By node class, the names of the fields that may hold other types than `ignored`. Other classes have None."""

    def __init__(self, ignored: frozenset[str]) -> None:
        super().__init__({logical.Constant: ()})
        self._ignored = ignored

    def __missing__(self, kind: type) -> tuple[str, ...] | None:
        names = None
        if kind in NODE_CLASSES:
            names = tuple(
                field.name
                for field in dataclasses.fields(kind)
                if field.metadata.get("evaluated", True)
                and not self._ignored.issuperset(re.findall(r"\w+", re.sub(r"""(["']).*?\1""", "", str(field.type))))
            )
        self[kind] = names
        return names


_child_fields = _Fields(_LEAF_TYPES)
_input_fields = _Fields(_LEAF_TYPES | _EXPRESSION_TYPES)


def child_fields(kind: type) -> tuple[str, ...]:
    """Return the names of the fields of a node class that may hold nodes, in declaration order."""
    return _child_fields[kind] or ()


class _Collectors(dict[type, Callable[[list[Any], Any], object]]):
    """For each class, a function of (list, instance) that appends the nodes of the instance's tree, parents first.

    Hot path: these functions visit several hundred nodes for each statement that is planned. They are generated, so
    that a leaf costs no Python call, and a subtree with a summary is not entered.
    """

    def __missing__(self, kind: type) -> Callable[[list[Any], Any], object]:
        fields = _child_fields[kind]
        if issubclass(kind, tuple):
            lines = ["for child in node: collect[type(child)](found, child)"]
        elif fields:
            lines = ["found.append(node)"]
            if issubclass(kind, Summarized):
                lines.append("if node.summary: found += node.summary.below; return")
            lines += [f"collect[type(node.{name})](found, node.{name})" for name in fields]
        else:
            return self.setdefault(kind, is_ if fields is None else list.append)  # `is_` does nothing
        names: dict[str, Any] = {"collect": self}
        exec("\n    ".join(["def add(found, node):", *lines]), names)
        return self.setdefault(kind, names["add"])


_collectors = _Collectors()


def _nodes(tree: object) -> list[Any]:
    found: list[Any] = []
    _collectors[type(tree)](found, tree)
    return found


def walk(node: object, stop: type | tuple[type, ...] = ()) -> Iterator[Any]:
    """Yield every node in the tree, parents first. Instances of `stop` are yielded but not entered."""
    return _walk_until(node, stop) if stop else iter(_nodes(node))


def _walk_until(node: object, stop: type | tuple[type, ...]) -> Iterator[Any]:
    stack: list[Any] = [node]
    while stack:
        item = stack.pop()
        if (names := _child_fields[type(item)]) is not None:
            yield item
            if names and not isinstance(item, stop):
                stack += map(getattr, repeat(item), names[::-1])
        elif isinstance(item, tuple):
            stack += item[::-1]


class _Subclasses(dict[type | tuple[type, ...], Callable[[type], bool]]):
    """For a class or a tuple of them, a function that tests whether a node class is one of their subclasses."""

    def __missing__(self, kind: type | tuple[type, ...]) -> Callable[[type], bool]:
        return self.setdefault(kind, cache(lambda other: issubclass(other, kind)))


_is_subclass = _Subclasses()


def _instances(nodes: list[Any], kind: type | tuple[type, ...]) -> Iterator[Any]:
    return compress(nodes, map(_is_subclass[kind], map(type, nodes)))


class _Summary(Struct):
    """The properties of a tree. `below` omits the root, which would otherwise refer to itself."""

    below: tuple[Any, ...]
    classes: tuple[type, ...]
    references: frozenset[int]
    is_volatile: bool


def _summarize(tree: object) -> _Summary:
    """Compute a summary, and keep it in the root if that is a plan or an expression."""
    nodes = _nodes(tree)
    classes = set(map(type, nodes))
    ids = frozenset(map(_column_id, _instances(nodes, logical.ColumnRef)))
    has_volatile_call = not classes.isdisjoint(_CALLS) and "v" in map(_volatility, _instances(nodes, _CALLS))
    summary = _Summary(tuple(nodes[1:]), tuple(classes), ids, has_volatile_call)
    if isinstance(tree, Summarized):
        tree.summary = summary  # type: ignore[misc]
    return summary


def contains(node: object, kind: type | tuple[type, ...]) -> bool:
    """Check whether the tree, including its root and its subqueries, has an instance of `kind`."""
    return any(map(_is_subclass[kind], (getattr(node, "summary", None) or _summarize(node)).classes))


def find(node: object, kind: type | tuple[type, ...]) -> list[Any]:
    """Return the instances of `kind` in the tree, including its root and its subqueries, parents first."""
    return [*_instances(_nodes(node), kind)]


def find_outside_subqueries(node: object, kind: type[logical.Plan]) -> list[Any]:
    """Return the plan nodes of a class in the tree, without those in the subqueries of expressions."""
    if contains(node, SUBQUERIES):
        return [item for item in _walk_until(node, logical.Expression) if isinstance(item, kind)]
    return find(node, kind)


def walk_local(node: object) -> Iterator[logical.Expression]:
    """Yield every expression in the tree, without entering plans such as those of subqueries."""
    return (item for item in walk(node, logical.Plan) if isinstance(item, logical.Expression))


def expressions_of(node: object) -> Iterator[logical.Expression]:
    """Yield the top-level expressions of one node, but not those of its inputs.

    This includes the expressions in its sort keys, calls and access path.
    """
    children = tuple([getattr(node, name) for name in child_fields(type(node))])
    return (item for item in _walk_until(children, Summarized) if isinstance(item, logical.Expression))


def inputs_of(plan: logical.Plan) -> Iterator[logical.Plan]:
    """Yield the direct input plans of a node, with CTEs before the body."""
    if isinstance(source := getattr(plan, "input", None), logical.Plan):  # such a node has no other input
        return iter((source,))
    children = tuple([getattr(plan, name) for name in _input_fields[type(plan)] or ()])
    return (item for item in _walk_until(children, Summarized) if isinstance(item, logical.Plan))


def map_children[Node](node: Node, function: Callable[[Any], Any], fields: _Fields = _child_fields) -> Node:
    """Return a node or tuple with `function` applied to each child, or the same object if none changes."""
    names = fields[type(node)]
    if names:
        changes: dict[str, Any] = {}
        for name in names:
            old = getattr(node, name)
            if old is not None and (new := function(old)) is not old:
                changes[name] = new
        return replace(node, **changes) if changes else node  # type: ignore[type-var]
    if isinstance(node, tuple) and node:
        items = [function(item) for item in node]
        if any(map(is_not, items, node)):  # noqa: B912 - the lengths are equal, and this is a hot path
            return tuple(items)  # type: ignore[return-value]
    return node


def rewrite[Node](node: Node, function: Callable[[logical.Expression], logical.Expression | None]) -> Node:
    """Return the tree with each expression replaced by the result of `function`, unless that is None.

    The traversal enters expressions that were not replaced, but does not enter replacements. Unchanged subtrees are
    shared with the original tree.
    """
    result: Node = _Rewriter(function).expressions(node)
    return result


def rewrite_plans[Node](
    node: Node, function: Callable[[logical.Plan], logical.Plan], *, subqueries: bool = False
) -> Node:
    """Return the tree with `function` applied to every plan node, bottom up.

    The plans of subqueries inside expressions are included only if `subqueries` is set.
    """
    result: Node = _Rewriter(function, subqueries and contains(node, SUBQUERIES)).plans(node)
    return result


class _Rewriter:
    """The recursion of a rewrite. A recursive closure would be a reference cycle, left to the garbage collector."""

    __slots__ = ("_function", "_subqueries")

    def __init__(self, function: Callable[[Any], Any], subqueries: bool = True) -> None:
        self._function = function
        self._subqueries = subqueries

    def expressions(self, item: Any) -> Any:
        if isinstance(item, logical.Expression) and (replacement := self._function(item)) is not None:
            return replacement
        return map_children(item, self.expressions)

    def plans(self, item: Any) -> Any:
        if isinstance(item, logical.Expression) and not (self._subqueries and _child_fields[type(item)]):
            return item
        item = map_children(item, self.plans, _child_fields if self._subqueries else _input_fields)
        return self._function(item) if isinstance(item, logical.Plan) else item


def substitute[Node](node: Node, replacements: dict[int, logical.Expression]) -> Node:
    """Return the tree with references to the column ids in `replacements` replaced by their expressions."""
    if not replacements:
        return node

    def replacement(expression: logical.Expression) -> logical.Expression | None:
        return replacements.get(expression.id) if isinstance(expression, logical.ColumnRef) else None

    return rewrite(node, replacement)


def with_constants[Node](node: Node, parameters: Sequence[Any]) -> Node:
    """Return the tree with its parameters replaced by these values."""

    def constant(item: logical.Expression) -> logical.Expression | None:
        if not isinstance(item, logical.ParameterRef):
            return None
        value = parameters[item.number - 1]
        return logical.Constant(type=item.type, typmod=item.typmod, collation=item.collation, value=value)

    return rewrite(node, constant)


def produced_columns(plan: logical.Plan) -> frozenset[int]:
    """Return the ids of a node's output columns."""
    return frozenset(map(_column_id, plan.columns))


def defined_columns(node: object) -> frozenset[int]:
    """Return the ids of the output columns of all plan nodes in a tree."""
    return frozenset([column.id for item in find(node, logical.Plan) for column in item.columns])


def computed_columns(node: logical.Project | logical.ProjectSet) -> dict[int, logical.Expression]:
    """Return the expression of each column of a projection, by column id."""
    return {column.id: expression for column, expression in zip(node.columns, node.expressions, strict=True)}


def references(node: object) -> frozenset[int]:
    """Return the ids of all columns that a tree references, including those in access paths."""
    if type(node) is logical.ColumnRef:
        return frozenset([node.id])
    return (getattr(node, "summary", None) or _summarize(node)).references


def reference_types(node: object) -> dict[int, int]:
    """Return the type OID of each column that a tree references, by column id."""
    return {item.id: item.type for item in find(node, logical.ColumnRef)}


def free_columns(node: object) -> frozenset[int]:
    """Return the tree's outer references: the column ids that it uses but does not produce."""
    summary = getattr(node, "summary", None) or _summarize(node)
    if all(map(_is_subclass[logical.Expression], summary.classes)):  # Without a subquery, a tree produces no columns.
        return summary.references

    # Plans produce their output columns. A CTE has an id too, and the parts of a modification define ids for the rows
    # that their expressions read, such as the new row and EXCLUDED.
    made: set[int] = set()
    for item in walk(node):
        if isinstance(item, logical.Expression):
            continue
        if isinstance(item, logical.Plan):
            made.update([column.id for column in item.columns])
            if isinstance(item, logical.Insert):
                made.add(item.xmax_id)
        elif isinstance(item, logical.CteDefinition):
            made.add(item.id)
        elif isinstance(item, logical.MergeAction):
            made.update([column.id for column, _ in item.records])
        elif isinstance(item, logical.WriteTarget):
            made.update((*item.row_ids, item.partition_id))
            for version in item.versions:
                made.update((*version.ids, version.marker_id, version.table_id, version.action_id))
        elif isinstance(item, logical.OnConflict):
            made.update(item.existing_ids)
            made.update(item.excluded_ids)
    return summary.references - made


def catalog_facts(node: object) -> Iterator[Hashable]:
    """Yield what DDL can change in a table's bound expressions while the table stays the same, for a cache key.

    An expression that computes a value of a row type yields its `id`, so the cache must keep the tree alive.
    """
    for item in walk(node):
        if type(item) is logical.ColumnRef or not isinstance(item, logical.Expression):
            continue
        if isinstance(item, logical.Call) and item.signature.startswith(ROUTINE_PREFIX):
            yield item.proc_oid, item.strict, *[argument for argument in item.arguments if not argument.position]
        is_of_relation = item.type >= FIRST_USER_OID and not is_user_type(item.type)
        if is_of_relation or form_of(item.type) in (oids.RECORD, oids.RECORDARRAY):
            yield id(item)


def is_volatile_call(node: object) -> bool:
    """Check whether the node itself, ignoring its children, is a call of a volatile function."""
    return isinstance(node, _CALLS) and node.volatile == "v"


def is_volatile(node: object) -> bool:
    """Check whether the tree calls a volatile function anywhere."""
    return (getattr(node, "summary", None) or _summarize(node)).is_volatile


def count_volatile_calls(node: object) -> int:
    """Return the number of places in the tree that call a volatile function."""
    return [*map(_volatility, find(node, _CALLS))].count("v")


def changes_settings(node: object) -> bool:
    """Check whether the tree calls set_config or a volatile routine, which can change what stable functions return."""
    return any(
        is_volatile_call(item) and item.signature.startswith(("set_config(", ROUTINE_PREFIX)) for item in walk(node)
    )


def has_effects(node: object) -> bool:
    """Check whether the tree has side effects: it locks rows or calls a volatile function.

    If so, the number of rows that are computed is observable.
    """
    return is_volatile(node) or contains(node, logical.LockRows)


def is_repeatable(node: object) -> bool:
    """Check whether the expressions can be evaluated an extra time: they have no volatile call and no subquery."""
    return not (is_volatile(node) or contains(node, logical.Plan))


def conjuncts(condition: logical.Expression | None) -> list[logical.Expression]:
    """Return the conjuncts of a condition, flattening nested ANDs. None has no conjuncts."""
    if condition is None:
        return []
    if isinstance(condition, logical.BooleanOperation) and condition.operator == "and":
        return [part for argument in condition.arguments for part in conjuncts(argument)]
    return [condition]


def conjunction(parts: Sequence[logical.Expression]) -> logical.Expression | None:
    """Return the AND of `parts`, or None if there are none."""
    if not parts:
        return None
    if len(parts) == 1:
        return parts[0]
    return logical.BooleanOperation(type=oids.BOOL, operator="and", arguments=tuple(parts))


def plans_in(plan: logical.Plan) -> Iterator[logical.Plan]:
    """Yield a plan and all the nodes below it, without entering subqueries."""
    yield plan
    for source in inputs_of(plan):
        yield from plans_in(source)


def without_collate[Node](node: Node) -> Node:
    """Return the tree with each `Collate` replaced by its operand."""
    return rewrite(node, lambda item: without_collate(item.operand) if isinstance(item, logical.Collate) else None)
