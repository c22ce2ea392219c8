"""The CONTEXT of errors in foreign key actions, which quotes the statement that PostgreSQL runs (ri_triggers.c).

SQL statement "UPDATE ONLY "public"."child" SET "a" = $1 WHERE $2 OPERATOR(pg_catalog.=) "a""
"""

from __future__ import annotations

from frontend.builtin.keywords import quote_identifier
from frontend.builtin.procs import Operator, operator_named
from frontend.types import oids
from frontend.types.pg_type import pg_type_rows
from frontend.types.ranges import is_multirange, is_range
from frontend.types.registry import is_array
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Column, Constraint, Schema, Table
from storage.catalog.type_oids import form_of, holds_labels


def action_context(
    catalog: Catalog, child: Table, constraint: Constraint, action: str, assigned: tuple[int, ...] | None
) -> str:
    """Return the CONTEXT text for an error raised in a foreign key action.

    Args:
        action: "c" (CASCADE), "n" (SET NULL) or "d" (SET DEFAULT).
        assigned: Attribute numbers of the columns that the action sets; None if it deletes rows.
    """
    parent = catalog.table(constraint.foreign_table)
    schema = catalog.objects.get(child.schema)
    assert isinstance(schema, Schema)
    name = f"{_quoted(schema.name)}.{_quoted(child.name)}"
    parameters = 1
    if assigned is None:
        text = f"DELETE FROM ONLY {name}"
    else:
        sources = {"n": "NULL", "d": "DEFAULT"}
        parts = [
            f"{_quoted(child.columns[number - 1].name)} = {sources.get(action, f'${place}')}"
            for place, number in enumerate(assigned, 1)
        ]
        text = f"UPDATE ONLY {name} SET {', '.join(parts)}"
        if action == "c":
            parameters += len(assigned)
    pairs = zip(constraint.columns, constraint.foreign_columns, strict=True)
    conditions = [
        _condition(f"${place}", parent.columns[foreign - 1].type, child.columns[number - 1])
        for place, (number, foreign) in enumerate(pairs, parameters)
    ]
    return f'SQL statement "{text} WHERE {" AND ".join(conditions)}"'


def _quoted(name: str) -> str:
    escaped = name.replace('"', '""')
    return f'"{escaped}"'


def _condition(parameter: str, parent_type: int, column: Column) -> str:
    operator = _equality(parent_type, column.type)
    left = parameter + ("" if operator.left == parent_type else _cast_to(operator.left))
    right = _quoted(column.name) + ("" if operator.right == column.type else _cast_to(operator.right))
    return f"{left} OPERATOR(pg_catalog.=) {right}"


def _cast_to(oid: int) -> str:
    return f"::pg_catalog.{quote_identifier(pg_type_rows()[oid].name)}"


def _equality(parent_type: int, child_type: int) -> Operator:
    """Return the constraint's equality operator, which comes from the parent's operator class."""
    own = _class_type(parent_type)
    operator = operator_named("=", own, form_of(child_type)) or operator_named("=", own, own)
    assert operator is not None
    return operator


def _class_type(oid: int) -> int:
    """Return the built-in input type of a type's operator class."""
    form = form_of(oid)
    if holds_labels(oid):
        return oids.ANYENUM
    if is_array(form) or is_array(oid):
        return oids.ANYARRAY
    if is_range(oid):
        return oids.ANYRANGE
    if is_multirange(oid):
        return oids.ANYMULTIRANGE
    if operator_named("=", form, form) is not None:
        return form
    facts = pg_type_rows().get(form)  # Extension types have no entry.
    return oids.TEXT if facts is None or facts.category == "S" else oids.OID
