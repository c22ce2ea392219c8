"""Binding of the variables and parameters of a routine, in the statements of its body.

Each variable that a statement names is one of its parameters. The caller has already matched names to variables, so
this module only decides between a variable and a column, and selects fields.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from frontend.errors import SqlError, unsupported
from frontend.sql.plan import logical

if TYPE_CHECKING:
    from frontend.sql.binder.statement import Query, StatementBinding
    from frontend.sql.parser import ast

_MISSING = ("42703", "42P01")


def parameter_value(binding: StatementBinding, number: int, position: int = 0) -> logical.ParameterRef:
    """Return the value of the variable that is the statement's parameter `number`."""
    assert binding.variables is not None
    column = binding.variables.columns[number - 1]
    return logical.ParameterRef(
        type=column.type, typmod=column.typmod, collation=column.collation, number=number, position=position
    )


def find_variable(query: Query, names: tuple[str, ...], position: int) -> logical.Expression | None:
    """Bind a name as a variable or a field of one, or return None if it is neither.

    Raises:
        SqlError: 42703 if a record has no such field; 55000 if it has no value yet, and so no fields.
    """
    binding = query.binding
    found = None if binding.variables is None or binding.view_depth else binding.variables.references.get(names)
    if found is None or len(found[1]) > 1:
        return None
    value = parameter_value(binding, found[0], position)
    if not found[1]:
        return value
    if not binding.types.is_row(value.type):
        return None
    place, field = find_field(binding, value, found[1][0])
    collation = field.collation or value.collation
    return logical.FieldSelect(
        type=field.type, typmod=field.typmod, collation=collation, operand=value, index=place, position=position
    )


def fields_of(binding: StatementBinding, value: logical.ParameterRef) -> tuple[logical.Column, ...]:
    """Return the fields of a variable of a row type. Raise 55000 for a record that has no value yet."""
    assert binding.variables is not None
    fields = binding.types.shape_of(value, binding.shapes)
    if fields is None:
        raise SqlError(
            "55000",
            f'record "{binding.variables.columns[value.number - 1].name}" is not assigned yet',
            detail="The tuple structure of a not-yet-assigned record is indeterminate.",
        )
    return fields


def find_field(binding: StatementBinding, value: logical.ParameterRef, name: str) -> tuple[int, logical.Column]:
    """Return the index and description of a field of a variable. Raise 42703 if it has none of that name."""
    assert binding.variables is not None
    for place, field in enumerate(fields_of(binding, value)):
        if field.name == name:
            return place, field
    record = binding.variables.columns[value.number - 1].name
    if name == "ctid" and record in ("new", "old") and binding.variables.relation:
        raise unsupported(f"the system column {record.upper()}.ctid in a trigger")
    raise SqlError("42703", f'record "{record}" has no field "{name}"')


def variable_or_column(
    query: Query, node: ast.ColumnReference, bind_column: Callable[[Query, ast.ColumnReference], logical.Expression]
) -> logical.Expression:
    """Bind a name that begins with a variable's. Raise 42702 if it is also a column, unless the routine prefers one."""
    variables, names = query.binding.variables, tuple(node.names)
    assert variables is not None
    if variables.conflict == "use_variable" and (value := find_variable(query, names, node.position)) is not None:
        return value
    try:
        column = bind_column(query, node)
    except SqlError as error:
        value = find_variable(query, names, node.position) if error.sqlstate in _MISSING else None
        if value is None:
            raise
        if query.binding.spelling is not None and not node.star:
            number, fields = variables.references[names]
            own = [variables.columns[number - 1].name, *fields]
            if len(own) < len(names) or _has_relations(query):
                query.binding.spelling.parameters.append((node, own))
        return value
    if variables.conflict == "error" and _is_variable(query, names):
        raise SqlError(
            "42702",
            f'column reference "{".".join(names)}" is ambiguous',
            detail="It could refer to either a PL/pgSQL variable or a table column.",
            position=node.position,
        )
    return column


def _has_relations(query: Query | None) -> bool:
    return query is not None and (bool(query.sources) or _has_relations(query.parent))


def _is_variable(query: Query, names: tuple[str, ...]) -> bool:
    try:
        return find_variable(query, names, 0) is not None
    except SqlError:
        return False
