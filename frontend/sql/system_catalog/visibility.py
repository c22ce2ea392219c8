"""Which rows of information_schema, and of some views of pg_catalog, a role sees: those about objects that it may do something with.

A table of rules by relation, as PostgreSQL's own view definitions have them. Superusers see everything, and pay nothing. Whole relations are
closed by their access lists (`frontend.access.privileges`), which come first.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from storage.catalog.objects import BOOTSTRAP_ROLE_OID, Schema, Sequence, Table, View

if TYPE_CHECKING:
    from frontend.access.privileges import Principal
    from frontend.evaluation.context import Context

Row = tuple[Any, ...]
Shown = Callable[[Row], Row | None]
"""What a row becomes for the role; None: it does not see it."""

Rule = Callable[["Context", "Principal", dict[str, int]], Shown]
"""(context, who asks, place of each column by name) → what to do with each row."""

_TABLE_PRIVILEGES = frozenset("arwdDxt")
_COLUMN_PRIVILEGES = frozenset("arwx")
_CHANGES = _TABLE_PRIVILEGES - {"r"}


def _relation(context: Context, schema: str, name: str) -> Table | View | Sequence | None:
    """The user's relation of this name; None for the system's, which everybody sees."""
    record = context.catalog.schema(schema)
    found = None if record is None else context.catalog.relation(record.oid, name)
    return found if isinstance(found, Table | View | Sequence) else None


def _has_any(principal: Principal, relation: Table | View | Sequence, letters: frozenset[str]) -> bool:
    """Whether it owns the relation, or has one of the privileges on it or on a column."""
    if principal.owns(relation) or not letters.isdisjoint(principal.relation_rights(relation)):
        return True
    return not isinstance(relation, Sequence) and any(
        not (letters & _COLUMN_PRIVILEGES).isdisjoint(principal.column_rights(relation, column.number))
        for column in relation.columns
        if column.acl is not None
    )


def with_privilege(
    schema: str = "table_schema", name: str = "table_name", letters: frozenset[str] = _TABLE_PRIVILEGES
) -> Rule:
    """Rows about relations that the role owns or has one of these privileges on. The arguments name the columns that say which."""

    def rule(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
        at_schema, at_name = places[schema], places[name]

        def shown(row: Row) -> Row | None:
            relation = _relation(context, row[at_schema], row[at_name])
            return row if relation is None or _has_any(principal, relation, letters) else None

        return shown

    return rule


def of_owned(schema: str = "table_schema", name: str = "table_name") -> Rule:
    """Rows about relations whose owner's rights the role has."""

    def rule(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
        at_schema, at_name = places[schema], places[name]

        def shown(row: Row) -> Row | None:
            relation = _relation(context, row[at_schema], row[at_name])
            return row if relation is not None and principal.owns(relation) else None

        return shown

    return rule


def about_columns(
    schema: str = "table_schema", name: str = "table_name", column: str = "column_name", *, by_number: bool = False
) -> Rule:
    """Rows about columns that the role owns or has a privilege on; `by_number`: `column` holds the attribute number as text."""

    def rule(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
        at_schema, at_name, at_column = places[schema], places[name], places[column]

        def shown(row: Row) -> Row | None:
            relation = _relation(context, row[at_schema], row[at_name])
            if relation is None or isinstance(relation, Sequence) or principal.owns(relation):
                return row
            if not _COLUMN_PRIVILEGES.isdisjoint(principal.relation_rights(relation)):
                return row
            wanted = row[at_column]
            number = int(wanted) if by_number else next(each.number for each in relation.columns if each.name == wanted)
            return None if _COLUMN_PRIVILEGES.isdisjoint(principal.column_rights(relation, number)) else row

        return shown

    return rule


def _of_bootstrap_role(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
    """Rows about uses of built-in types, which are for the types' owner."""
    visible = principal.has_rights_of(BOOTSTRAP_ROLE_OID)
    return lambda row: row if visible else None


def _views(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
    """As relations; only the owner sees the definition."""
    seen = with_privilege()(context, principal, places)
    at_schema, at_name, at_definition = places["table_schema"], places["table_name"], places["view_definition"]

    def shown(row: Row) -> Row | None:
        relation = _relation(context, row[at_schema], row[at_name])
        if relation is None or principal.owns(relation) or seen(row) is None:
            return seen(row)
        return (*row[:at_definition], None, *row[at_definition + 1 :])

    return shown


def _constraints(letters: frozenset[str]) -> Rule:
    """Rows that name a constraint but not its table; no letters: for owners only."""

    def rule(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
        at_schema, at_name = places["constraint_schema"], places["constraint_name"]
        hidden = {
            (context.catalog.objects[table.schema].name, name)
            for table in context.catalog.objects.values()
            if isinstance(table, Table)
            and not (_has_any(principal, table, letters) if letters else principal.owns(table))
            for name in _constraint_names(table)
        }

        def shown(row: Row) -> Row | None:
            return None if (row[at_schema], row[at_name]) in hidden else row

        return shown

    return rule


def _constraint_names(table: Table) -> list[str]:
    from frontend.sql.system_catalog.object_ddl import not_null_name

    names = [constraint.name for constraint in table.constraints]
    return names + [not_null_name(table, column) for column in table.columns if column.not_null and not column.dropped]


def _schemata(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
    """Schemas that the role owns or may use."""
    at_name = places["schema_name"]

    def shown(row: Row) -> Row | None:
        schema = context.catalog.schema(row[at_name])
        if not isinstance(schema, Schema) or principal.owns(schema):
            return row
        return row if principal.schema_rights(schema.oid) else None

    return shown


def _sequence_positions(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
    """All sequences, but the last value only of those that the role may use."""
    at_schema, at_name, at_value = places["schemaname"], places["sequencename"], places["last_value"]

    def shown(row: Row) -> Row:
        relation = _relation(context, row[at_schema], row[at_name])
        if isinstance(relation, Sequence) and principal.relation_rights(relation).isdisjoint("rU"):
            return (*row[:at_value], None, *row[at_value + 1 :])
        return row

    return shown


def _of_grants(*, public: bool) -> Rule:
    """What roles whose rights it has were granted or have granted; with `public` what everybody was, too."""

    def rule(context: Context, principal: Principal, places: dict[str, int]) -> Shown:
        at_grantor, at_grantee = places["grantor"], places["grantee"]
        mine = {principal.catalog.objects[oid].name for oid in principal.roles_with_rights}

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
    ("information_schema", "constraint_column_usage"): of_owned(),
    ("information_schema", "constraint_table_usage"): of_owned(),
    ("information_schema", "column_column_usage"): of_owned(),
    ("information_schema", "view_table_usage"): of_owned(),
    ("information_schema", "view_column_usage"): of_owned(),
    ("information_schema", "sequences"): with_privilege("sequence_schema", "sequence_name", frozenset("rwU")),
    ("information_schema", "table_privileges"): _of_grants(public=True),
    ("information_schema", "column_privileges"): _of_grants(public=True),
    ("information_schema", "role_table_grants"): _of_grants(public=False),
    ("information_schema", "role_column_grants"): _of_grants(public=False),
    ("pg_catalog", "pg_sequences"): _sequence_positions,
}


def shown_to(schema: str, name: str, columns: dict[str, int], context: Context) -> Shown | None:
    """What to do with the rows of a system relation for the current role; None where it sees all of them."""
    rule = RULES.get((schema, name))
    if rule is None or context.principal.is_superuser:
        return None
    return rule(context, context.principal, columns)
