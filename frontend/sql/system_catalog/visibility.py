"""Filters information_schema and some pg_catalog views to the objects on which the current role has privileges.

`RULES` has one rule per relation, following PostgreSQL's view definitions. Superusers see all rows, with no filtering
cost. Access to a relation as a whole is controlled by its ACL (`frontend.access.privileges`), which is checked first.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from storage.catalog.objects import BOOTSTRAP_ROLE_OID, Column, Schema, Sequence, Table, View

if TYPE_CHECKING:
    from frontend.access.privileges import Principal
    from frontend.evaluation.context import Context

Row = tuple[Any, ...]
Shown = Callable[[Row], Row | None]
"""A row filter: returns the row as the role sees it, or None if the row is hidden."""

Rule = Callable[["Context", "Principal", dict[str, int]], Shown]
"""Builds a row filter from (context, current principal, column positions by name)."""

_TABLE_PRIVILEGES = frozenset("arwdDxt")
_COLUMN_PRIVILEGES = frozenset("arwx")
_CHANGES = _TABLE_PRIVILEGES - {"r"}


def _relation(context: Context, schema: str, name: str) -> Table | View | Sequence | None:
    """Return the user relation with this name, or None for a system relation, which all roles can see."""
    record = context.catalog.schema(schema)
    found = None if record is None else context.catalog.relation(record.oid, name)
    return found if isinstance(found, Table | View | Sequence) else None


def _has_any(principal: Principal, relation: Table | View | Sequence, letters: frozenset[str]) -> bool:
    """Check whether the principal owns the relation, or has one of the privileges on it or on a column."""
    if principal.owns(relation) or not letters.isdisjoint(principal.relation_privileges(relation)):
        return True
    return not isinstance(relation, Sequence) and any(
        not (letters & _COLUMN_PRIVILEGES).isdisjoint(principal.column_privileges(relation, column.number))
        for column in relation.columns
        if column.acl is not None
    )


def with_privilege(
    schema: str = "table_schema", name: str = "table_name", letters: frozenset[str] = _TABLE_PRIVILEGES
) -> Rule:
    """Build a rule that shows rows about relations that the role owns or has one of the privileges on.

    `schema` and `name` are the names of the columns that identify the relation.
    """

    def rule(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
        at_schema, at_name = places[schema], places[name]

        def shown(row: Row) -> Row | None:
            relation = _relation(context, row[at_schema], row[at_name])
            return row if relation is None or _has_any(principal, relation, letters) else None

        return shown

    return rule


def _of_owned(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
    """Show rows about relations whose owner's privileges the role has."""
    at_schema, at_name = places["table_schema"], places["table_name"]

    def shown(row: Row) -> Row | None:
        relation = _relation(context, row[at_schema], row[at_name])
        return row if relation is not None and principal.owns(relation) else None

    return shown


def about_columns(
    schema: str = "table_schema", name: str = "table_name", column: str = "column_name", *, by_number: bool = False
) -> Rule:
    """Build a rule that shows rows about columns that the role owns or has a privilege on.

    Args:
        by_number: The column named by `column` holds an attribute number as text, instead of a column name.
    """

    def rule(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
        at_schema, at_name, at_column = places[schema], places[name], places[column]

        def shown(row: Row) -> Row | None:
            relation = _relation(context, row[at_schema], row[at_name])
            if relation is None or isinstance(relation, Sequence) or principal.owns(relation):
                return row
            if not _COLUMN_PRIVILEGES.isdisjoint(principal.relation_privileges(relation)):
                return row
            wanted = row[at_column]
            number = int(wanted) if by_number else next(each.number for each in relation.columns if each.name == wanted)
            return None if _COLUMN_PRIVILEGES.isdisjoint(principal.column_privileges(relation, number)) else row

        return shown

    return rule


def _of_bootstrap_role(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
    """Show rows about uses of built-in types only to roles with the privileges of the types' owner."""
    visible = principal.has_privileges_of(BOOTSTRAP_ROLE_OID)
    return lambda row: row if visible else None


def _views(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
    """Filter views like other relations, and show a view's definition only to its owner."""
    seen = with_privilege()(context, principal, places)
    at_schema, at_name, at_definition = places["table_schema"], places["table_name"], places["view_definition"]

    def shown(row: Row) -> Row | None:
        relation = _relation(context, row[at_schema], row[at_name])
        if relation is None or principal.owns(relation) or seen(row) is None:
            return seen(row)
        return (*row[:at_definition], None, *row[at_definition + 1 :])

    return shown


def _constraints(letters: frozenset[str]) -> Rule:
    """Build a rule for rows that name a constraint but not its table. Empty `letters` means owners only."""

    def rule(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
        at_schema, at_name = places["constraint_schema"], places["constraint_name"]
        hidden = {
            (context.catalog.objects[table.schema].name, name)
            for table in context.catalog.all_of(Table)
            if not (_has_any(principal, table, letters) if letters else principal.owns(table))
            for name in _constraint_names(table)
        }

        def shown(row: Row) -> Row | None:
            return None if (row[at_schema], row[at_name]) in hidden else row

        return shown

    return rule


def not_null_name(table: Table, column: Column) -> str:
    """Return the name that PostgreSQL 16 generates for a NOT NULL constraint."""
    return f"{table.schema}_{table.oid}_{column.number}_not_null"


def _constraint_names(table: Table) -> list[str]:
    names = [constraint.name for constraint in table.constraints]
    return names + [not_null_name(table, column) for column in table.columns if column.not_null and not column.dropped]


def _schemata(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
    """Show the schemas that the role owns or has a privilege on."""
    at_name = places["schema_name"]

    def shown(row: Row) -> Row | None:
        schema = context.catalog.schema(row[at_name])
        if not isinstance(schema, Schema) or principal.owns(schema):
            return row
        return row if principal.schema_privileges(schema.oid) else None

    return shown


def _sequence_positions(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
    """Show all sequences, but hide the last value of those on which the role lacks SELECT and USAGE."""
    at_schema, at_name, at_value = places["schemaname"], places["sequencename"], places["last_value"]

    def shown(row: Row) -> Row:
        relation = _relation(context, row[at_schema], row[at_name])
        if isinstance(relation, Sequence) and (
            relation.oid not in principal.catalog.objects or principal.relation_privileges(relation).isdisjoint("rU")
        ):
            return (*row[:at_value], None, *row[at_value + 1 :])
        return row

    return shown


def _of_grants(*, public: bool) -> Rule:
    """Build a rule that shows grants made to or by roles whose privileges the current role has.

    With `public`, grants to PUBLIC are shown too.
    """

    def rule(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
        at_grantor, at_grantee = places["grantor"], places["grantee"]
        mine = {principal.catalog.objects[oid].name for oid in principal.inherited_roles}

        def shown(row: Row) -> Row | None:
            seen = row[at_grantor] in mine or row[at_grantee] in mine or (public and row[at_grantee] == "PUBLIC")
            return row if seen else None

        return shown

    return rule


RULES: dict[tuple[str, str], Rule] = {
    ("information_schema", "schemata"): _schemata,
    ("information_schema", "tables"): with_privilege(),
    ("information_schema", "views"): _views,
    ("information_schema", "columns"): about_columns(),
    ("information_schema", "element_types"): about_columns(
        "object_schema", "object_name", "collection_type_identifier", by_number=True
    ),
    ("information_schema", "column_udt_usage"): _of_bootstrap_role,
    ("information_schema", "table_constraints"): with_privilege(letters=_CHANGES),
    ("information_schema", "referential_constraints"): _constraints(_CHANGES),
    ("information_schema", "check_constraints"): _constraints(frozenset()),
    ("information_schema", "key_column_usage"): about_columns(),
    ("information_schema", "constraint_column_usage"): _of_owned,
    ("information_schema", "constraint_table_usage"): _of_owned,
    ("information_schema", "column_column_usage"): _of_owned,
    ("information_schema", "triggers"): with_privilege("event_object_schema", "event_object_table", _CHANGES),
    ("information_schema", "triggered_update_columns"): about_columns(
        "event_object_schema", "event_object_table", "event_object_column"
    ),
    ("information_schema", "view_table_usage"): _of_owned,
    ("information_schema", "view_column_usage"): _of_owned,
    ("information_schema", "sequences"): with_privilege("sequence_schema", "sequence_name", frozenset("rwU")),
    ("information_schema", "table_privileges"): _of_grants(public=True),
    ("information_schema", "column_privileges"): _of_grants(public=True),
    ("information_schema", "role_table_grants"): _of_grants(public=False),
    ("information_schema", "role_column_grants"): _of_grants(public=False),
    ("information_schema", "usage_privileges"): _of_grants(public=True),
    ("information_schema", "udt_privileges"): _of_grants(public=True),
    ("information_schema", "role_usage_grants"): _of_grants(public=False),
    ("information_schema", "role_udt_grants"): _of_grants(public=False),
    ("pg_catalog", "pg_sequences"): _sequence_positions,
}


def shown_to(schema: str, name: str, columns: dict[str, int], context: Context) -> Shown | None:
    """Return the current role's row filter for a system relation, or None if the role sees all rows."""
    rule = RULES.get((schema, name))
    if rule is None or context.principal.is_superuser:
        return None
    return rule(context, context.principal, columns)
