"""SET lists of UPDATE and of ON CONFLICT DO UPDATE."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

import msgspec

from frontend.builtin.registry import HSTORE_ASSIGNMENT
from frontend.errors import SqlError, unsupported
from frontend.sql.binder import scopes
from frontend.sql.binder.clauses import check_subquery
from frontend.sql.binder.coercion import coerce_to
from frontend.sql.binder.expressions import (
    VECTORS,
    bind,
    bind_elements,
    bind_hstore_index,
    bind_indexes,
    bind_jsonb_index,
    field_at,
)
from frontend.sql.binder.operations import call_by_name
from frontend.sql.binder.statement import Query, StatementBinding, reference
from frontend.sql.binder.stored_expressions import assign
from frontend.sql.binder.write_targets import default_value
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.walk import is_volatile
from frontend.types import geometry, oids
from storage.catalog.objects import Column, Table
from storage.catalog.type_oids import HSTORE, form_of


@dataclass(slots=True)
class Assigned:
    """A bound SET list.

    Attributes:
        values: (attribute number, value) for each assigned column.
        records: (column, subquery) for each multi-column sub-SELECT, to be evaluated once per row.
    """

    values: tuple[tuple[int, logical.Expression], ...] = ()
    records: list[tuple[logical.Column, logical.Expression]] = field(default_factory=list)


def bind_assignments(
    query: Query, table: Table, row: scopes.NamespaceItem, nodes: Sequence[ast.Assignment], *, in_view: bool = False
) -> Assigned:
    """Bind a SET list against the target row.

    Args:
        row: The target's columns, of which an assignment to an element or field keeps the rest.
        in_view: Whether the target is a view. DEFAULT is then the view's default or NULL, never the base table's.

    Raises:
        SqlError: 42703, 42804, 42601 or 428C9, as in PostgreSQL.
    """
    result = Assigned()
    values: dict[int, logical.Expression] = {}
    in_parts: set[int] = set()
    with query.clause("UPDATE"):
        for node in nodes:
            pairs = _split_multiple(query, node, result) if node.multiple else [(node.columns[0], node.value)]
            for written, value in pairs:
                column = _column(table, written)
                if column.number in values and not (written.steps and column.number in in_parts):
                    raise SqlError("42601", f'multiple assignments to same column "{column.name}"')
                before = values.get(column.number)
                if written.steps and before is None:  # This use needs no SELECT privilege.
                    before = next(each for each in row.columns if each.name == column.name).value(written.position)
                values[column.number] = _value(query, column, written, value, before, in_view)
                if written.steps:
                    in_parts.add(column.number)
    result.values = tuple(values.items())
    return result


def _column(table: Table, written: ast.InsertColumn) -> Column:
    for column in table.columns:
        if column.name == written.name and not column.dropped:
            return column
    position = written.position
    if written.name in scopes.SYSTEM_COLUMNS:
        raise SqlError("0A000", f'cannot assign to system column "{written.name}"', position=position)
    raise SqlError("42703", f'column "{written.name}" of relation "{table.name}" does not exist', position=position)


def _split_multiple(
    query: Query, node: ast.Assignment, result: Assigned
) -> list[tuple[ast.InsertColumn, ast.Expression | logical.Expression]]:
    """Split `(columns) = ROW(…)` or `(columns) = (SELECT …)` into one (column, value) pair per column."""
    value = node.value
    wanted = len(node.columns)
    mismatch = SqlError("42601", "number of columns does not match number of values", position=value.position)

    # A row constructor splits into its elements. A `*` among them is expanded first, since that changes their number.
    if isinstance(value, ast.Row):
        elements = bind_elements(query, value.elements) if ast.has_star(value) else value.elements
        if len(elements) != wanted:
            raise mismatch
        return list(zip(node.columns, elements, strict=True))

    if isinstance(value, ast.SubqueryExpression) and value.kind == "scalar":
        from frontend.sql.binder.queries import bind_inner_query

        check_subquery(query, value.position)
        plan = bind_inner_query(query, value.query)
        if len(plan.columns) != wanted:
            raise mismatch
        # A subquery with one column is an ordinary scalar subquery.
        if wanted == 1:
            column = plan.columns[0]
            single = logical.ScalarSubquery(type=column.type, typmod=column.typmod, plan=plan, position=value.position)
            return [(node.columns[0], single)]

        # The subquery must run once per row, not once per column. So it yields one record, and each column takes a
        # field.
        record = logical.RowConstructor(
            type=oids.RECORD,
            fields=tuple([reference(column) for column in plan.columns]),
            names=tuple([column.name for column in plan.columns]),
        )
        whole = logical.Project(columns=(query.column("row", oids.RECORD),), input=plan, expressions=(record,))
        place = query.column("row", oids.RECORD, shape=plan.columns)
        subquery = logical.ScalarSubquery(type=oids.RECORD, plan=whole, position=value.position)
        result.records.append((place, subquery))
        return [
            (
                written,
                logical.FieldSelect(
                    type=column.type,
                    typmod=column.typmod,
                    operand=reference(place),
                    index=index,
                    position=value.position,
                ),
            )
            for index, (written, column) in enumerate(zip(node.columns, plan.columns, strict=True))
        ]

    # `(column) = (value)` has no row constructor, because the parentheses around a single value only group it.
    if wanted == 1:
        return [(node.columns[0], value)]
    raise SqlError(
        "0A000",
        "source for a multiple-column UPDATE item must be a sub-SELECT or ROW() expression",
        position=value.position,
    )


def _value(
    query: Query,
    column: Column,
    written: ast.InsertColumn,
    node: ast.Expression | logical.Expression,
    before: logical.Expression | None,
    in_view: bool,
) -> logical.Expression:
    binding = query.binding
    is_default = isinstance(node, ast.SetToDefault)
    if (in_view or not is_default) and (column.generated or column.identity == "a"):
        reason = "a generated column" if column.generated else "an identity column defined as GENERATED ALWAYS"
        raise SqlError(
            "428C9",
            f'column "{column.name}" can only be updated to DEFAULT',
            detail=f'Column "{column.name}" is {reason}.',
        )
    if is_default:
        if written.steps:
            raise SqlError("0A000", "cannot set an array element to DEFAULT", position=written.position)
        return default_value(binding, msgspec.structs.replace(column, identity="") if in_view else column)
    value = bind(query, node) if isinstance(node, ast.Expression) else node
    if before is not None:
        return assign_part(query, column, written, value, before)
    return assign(binding, value, column.name, column.type, column.typmod)


def part_type(binding: StatementBinding, column: Column, written: ast.InsertColumn) -> tuple[int, int]:
    """Return the (type, typmod) of the field, element or slice of `column` that `written` assigns to.

    If the column has no such field or elements, return the type of the column itself and leave the error to
    `assign_part`.
    """
    types = binding.types
    written, rest = _split(written)
    if rest is not None:
        type_oid, typmod = part_type(binding, column, written)
        return part_type(binding, msgspec.structs.replace(column, type=type_oid, typmod=typmod), rest)
    indexes = _indexes(written)
    if not indexes:
        fields = types.fields(column.type) or ()
        return next(
            ((field.type, field.typmod) for field in fields if field.name == written.steps[0]),
            (column.type, column.typmod),
        )
    if form_of(column.type) == HSTORE:
        return oids.TEXT, -1
    element = 0 if any(index.slice for index in indexes) else types.subscripted(column.type)
    return element or types.base(column.type)[0], column.typmod


def _split(written: ast.InsertColumn) -> tuple[ast.InsertColumn, ast.InsertColumn | None]:
    """Split a target into its first field or run of subscripts, and the steps after that, if there are any."""
    steps = written.steps
    count = next((place for place, step in enumerate(steps) if isinstance(step, str)), len(steps)) or 1
    if count == len(steps):
        return written, None
    return msgspec.structs.replace(written, steps=steps[:count]), msgspec.structs.replace(written, steps=steps[count:])


def _indexes(written: ast.InsertColumn) -> list[ast.Index]:
    """Return the subscripts of a target that `_split` has returned, or an empty list if the target is a field."""
    return [step for step in written.steps if isinstance(step, ast.Index)]


def _old_part(
    binding: StatementBinding, column: Column, whole: logical.Expression, written: ast.InsertColumn
) -> logical.Expression | None:
    """Return the field or element of `whole` inside which a smaller part is assigned, or None if there is none."""
    if _indexes(written):
        type_oid, typmod = part_type(binding, column, written)
        is_row = not binding.types.subscripted(column.type) and binding.types.fields(column.type) is not None
        return None if is_row else logical.CaseValue(type=type_oid, typmod=typmod, slot=logical.OLD_ELEMENT)
    fields = enumerate(binding.types.fields(column.type) or ())
    return next((_old_field(whole, place, field) for place, field in fields if field.name == written.steps[0]), None)


def _old_field(whole: logical.Expression, place: int, field: logical.Column) -> logical.Expression:
    """Return a field that an assignment keeps, without repeating what earlier assignments have put in the others."""
    return whole.fields[place] if isinstance(whole, logical.RowConstructor) else field_at(whole, place, field, 0)


def assign_part(
    query: Query,
    column: Column,
    written: ast.InsertColumn,
    value: logical.Expression,
    before: logical.Expression,
) -> logical.Expression:
    """Bind `column[…] = value` or `column.field = value` and return the new value of the whole column.

    Args:
        before: The column's value from an earlier assignment in the statement, or else its value in the row.
    """
    binding = query.binding
    types = binding.types
    position = written.position
    whole = before
    while isinstance(whole, logical.Cast) and whole.path.method == "domain":
        whole = whole.operand  # check the domain only after all parts are assigned
    if isinstance(written.steps[0], str) and not isinstance(whole, logical.RowConstructor) and is_volatile(whole):
        # CASE evaluates the row once for all the fields that are kept.
        row = assign_part(query, column, written, value, logical.CaseValue(type=whole.type))
        never = logical.Constant(type=oids.BOOL, value=False), logical.Constant(type=row.type, value=None)
        return logical.CaseExpression(type=row.type, operand=whole, branches=(never,), otherwise=row)
    written, rest = _split(written)
    indexes = _indexes(written)
    if rest is not None and (part := _old_part(binding, column, whole, written)) is not None:
        name = column.name if indexes else str(written.steps[0])
        inner = msgspec.structs.replace(column, name=name, type=part.type, typmod=part.typmod)
        value = assign_part(query, inner, rest, value, part)
    if not indexes:
        return _assign_field(binding, column, whole, written, value)
    if column.type == oids.JSONB:
        return _assign_jsonb(query, whole, indexes, value)
    if form_of(column.type) == HSTORE:
        parts = [whole, bind_hstore_index(query, indexes), assign(binding, value, column.name, oids.TEXT, -1)]
        pair = call_by_name(binding, "hstore.hstore", (oids.TEXT, oids.TEXT), parts[1:])
        member = replace(pair, signature=HSTORE_ASSIGNMENT, arguments=tuple(parts))
        return assign(binding, member, column.name, column.type, column.typmod)
    element = types.subscripted(column.type)
    if not element:
        raise SqlError(
            "42804",
            f"cannot subscript type {types.name(column.type)} because it does not support subscripting",
            position=position if before.position == written.position else None,
        )
    is_slice = any(index.slice for index in indexes)
    if (base := types.base(column.type)[0]) in VECTORS:
        raise unsupported(f"assigning to elements of an {types.name(base)}", position=position)
    if is_slice and base in geometry.ELEMENTS:
        raise SqlError("0A000", "updates on slices of fixed-length arrays not implemented")
    wanted = base if is_slice else element
    converted = coerce_to(binding, value, wanted, column.typmod, "a")
    if converted is None:
        raise SqlError(
            "42804",
            f'subscripted assignment to "{column.name}" requires type {types.name(wanted)} '
            f"but expression is of type {types.name(value.type)}",
            hint="You will need to rewrite or cast the expression.",
            position=position,
        )
    changed = logical.SubscriptAssign(
        type=base,
        typmod=column.typmod,
        operand=whole,
        subscripts=bind_indexes(query, indexes, is_slice),
        slice=is_slice,
        value=converted,
        position=written.position,
    )
    return changed if base == column.type else assign(binding, changed, column.name, column.type, column.typmod)


def _assign_field(
    binding: StatementBinding,
    column: Column,
    whole: logical.Expression,
    written: ast.InsertColumn,
    value: logical.Expression,
) -> logical.Expression:
    """Bind `SET column.field = value` as a row constructor that keeps the other fields."""
    types, name = binding.types, str(written.steps[0])
    fields = types.fields(column.type)
    if fields is None:
        raise SqlError(
            "42804",
            (
                f'cannot assign to field "{name}" of column "{column.name}" because its type {types.name(column.type)} '
                "is not a composite type"
            ),
            position=written.position,
        )
    if all(field.name != name for field in fields):
        raise SqlError(
            "42703",
            f'cannot assign to field "{name}" of column "{column.name}" because there is no such column in data type '
            f"{types.name(column.type)}",
            position=written.position,
        )
    parts = [
        assign(binding, value, name, field.type, field.typmod)
        if field.name == name
        else _old_field(whole, place, field)
        for place, field in enumerate(fields)
    ]
    base = types.base(column.type)[0]
    names = tuple([field.name for field in fields])
    row = logical.RowConstructor(type=base, fields=tuple(parts), names=names, position=written.position)
    return assign(binding, row, column.name, column.type, column.typmod)


def _assign_jsonb(
    query: Query, whole: logical.Expression, indexes: Sequence[ast.Index], value: logical.Expression
) -> logical.Expression:
    binding = query.binding
    new = coerce_to(binding, value, oids.JSONB, -1, "a")
    if new is None:
        raise SqlError(
            "42804",
            f"subscripted assignment requires type jsonb but expression is of type {binding.types.name(value.type)}",
            hint="You will need to rewrite or cast the expression.",
            position=value.position,
        )
    return logical.SubscriptAssign(
        type=oids.JSONB,
        operand=whole,
        subscripts=tuple([(None, bind_jsonb_index(query, index)) for index in indexes]),
        slice=False,
        value=new,
    )
