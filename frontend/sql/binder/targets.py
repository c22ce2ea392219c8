"""Binding of select lists and RETURNING, including `*` expansion and column naming."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from frontend.errors import SqlError
from frontend.sql.binder import scopes
from frontend.sql.binder.coercion import coerce
from frontend.sql.binder.column_names import label
from frontend.sql.binder.expressions import bind, field_at
from frontend.sql.binder.statement import Query
from frontend.sql.binder.variables import fields_of, find_variable
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.types import oids

COLUMNS_MAX = 1664


@dataclass(slots=True)
class Target:
    """An output column of a query being bound. `table` and `attribute` identify its source column, or are 0."""

    name: str
    expression: logical.Expression
    table: int = 0
    attribute: int = 0
    position: int = 0


def bind_targets(query: Query, targets: Sequence[ast.Target], kind: str = "SELECT") -> list[Target]:
    """Bind a select list or RETURNING list and return its output columns."""
    result: list[Target] = []
    with query.clause(kind):
        for target in targets:
            node = target.expression
            if isinstance(node, ast.ColumnReference) and node.star:
                pairs = recorded(query, node, expand_star(query, node))
            elif isinstance(node, ast.FieldSelection) and node.name is None:
                pairs = recorded(query, node, expand_row(query, node))
            else:
                value = bind(query, node)
                name = target.alias
                if name is None:
                    name = label(node, query.binding.subquery_labels)
                pairs = [(name, value)]
            for name, value in pairs:
                table, attribute = (0, 0) if isinstance(node, ast.Collate) else origin_of(query, value)
                result.append(Target(name, value, table, attribute, value.position or node.position))
    if len(result) > COLUMNS_MAX:
        raise SqlError("54011", f"target lists can have at most {COLUMNS_MAX} entries")
    return result


def recorded(
    query: Query, star: ast.Expression, pairs: list[tuple[str, logical.Expression]]
) -> list[tuple[str, logical.Expression]]:
    """Record the expansion of a `*` if the statement will be stored as text, and return `pairs`."""
    if query.binding.spelling is not None and not query.binding.view_depth:
        query.binding.spelling.stars[id(star)] = query, pairs
    return pairs


def origin_of(query: Query, value: logical.Expression) -> tuple[int, int]:
    """Return the (table OID, attribute number) that an expression directly refers to, or zeros."""
    if isinstance(value, logical.RowConstructor):
        row_of = source_of_row(query, value)
        return (row_of.table.oid, 0) if isinstance(row_of, scopes.TableSource) else (0, 0)
    if not isinstance(value, logical.ColumnRef):
        return 0, 0
    source, attribute = query.binding.provenance.get(value.id, (None, 0))
    if source is None:
        return 0, 0
    return source.origin(attribute)


def source_of_row(query: Query, value: logical.RowConstructor) -> scopes.Source | None:
    """Return the FROM item of a whole-row reference, or None for an explicit ROW(…)."""
    if not value.fields or value.names[0] == "f1":
        return None
    first = value.fields[0]
    if not isinstance(first, logical.ColumnRef):
        return None
    return query.binding.provenance.get(first.id, (None, 0))[0]


def expand_star(query: Query, node: ast.ColumnReference) -> list[tuple[str, logical.Expression]]:
    """Expand `*` or `t.*` into (name, expression) pairs."""
    if node.names:
        schema = node.names[-2] if len(node.names) >= 2 else None
        found = scopes.find_item(query, schema, node.names[-1], node.position)
        # In a routine, `name.*` expands a row variable if no FROM item has that name.
        if found is None and (value := find_variable(query, tuple(node.names), node.position)) is not None:
            types, shapes = query.binding.types, query.binding.shapes
            if isinstance(value, logical.ParameterRef) and types.is_row(value.type):
                fields_of(query.binding, value)  # Raises an error if the record has no value yet.
            if (fields := types.shape_of(value, shapes)) is not None:
                return [(field.name, field_at(value, at, field, node.position)) for at, field in enumerate(fields)]
        if found is None:
            raise scopes.missing_relation(query, node.names[-1], node.position)
        items = [found[0]]
    else:
        # A bare `*` skips the items whose columns a join has taken over, and those that only LATERAL can see.
        items = [item for item in query.namespace if item.columns_visible and not item.lateral_only]
    if not items:
        raise SqlError("42601", "SELECT * with no tables specified is not valid", position=node.position)
    return [(each.name, each.reference(node.position)) for item in items for each in item.columns if not each.is_hidden]


def expand_row(query: Query, node: ast.FieldSelection) -> list[tuple[str, logical.Expression]]:
    """Expand `(row).*` into (name, expression) pairs."""
    operand = bind(query, node.operand)
    types = query.binding.types
    shape = types.shape_of(operand, query.binding.shapes)
    if shape is None:
        if operand.type == oids.RECORD:
            raise SqlError("42809", "record type has not been registered", position=node.position)
        raise SqlError(
            "42809",
            f"type {types.name(operand.type)} is not composite",
            position=node.position or operand.position,
        )
    for place in range(len(shape)):
        query.binding.use_field(operand.type, place)
    return [(column.name, field_at(operand, place, column, node.position)) for place, column in enumerate(shape)]


def resolve_unknown_targets(query: Query, targets: Sequence[Target]) -> None:
    """Convert output columns that still have type unknown to text."""
    for target in targets:
        if target.expression.type == oids.UNKNOWN:
            target.expression = coerce(query.binding, target.expression, oids.TEXT, "i")
