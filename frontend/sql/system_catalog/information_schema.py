"""information_schema: the SQL standard's views of tables, columns, constraints, sequences and privileges.

These relations are wide and mostly NULL, so rows are built by column name (`information_row`). They are cached until
the catalog changes. As in PostgreSQL, `tables` and `columns` also list the system relations.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any

from frontend.access.acl import ALL_PRIVILEGES, MAINTAIN, PUBLIC, Acl, access_of, merged, parse_privileges
from frontend.access.memberships import roles_of
from frontend.builtin import catalog_rows
from frontend.evaluation.context import Context
from frontend.sql.binder.types import Types
from frontend.sql.deparse.stored_text import private_tree
from frontend.sql.parser import ast
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.collations import collation_columns
from frontend.sql.system_catalog.object_ddl import (
    expression_text,
    parenthesised,
    schema_name,
    view_definition,
)
from frontend.sql.system_catalog.privileges import PRIVILEGES_BY_CODE
from frontend.sql.system_catalog.registry import Objects, Row, VirtualRelation, rows_by_object, rows_of
from frontend.sql.system_catalog.updatability import writable_columns
from frontend.sql.system_catalog.views import owner_name
from frontend.sql.system_catalog.visibility import not_null_name
from frontend.types import oids
from frontend.types.pg_type import pg_type_rows
from frontend.types.registry import format_type, type_by_oid
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    Column,
    Constraint,
    Domain,
    Index,
    MaterializedView,
    Role,
    Schema,
    Sequence,
    Table,
    View,
    is_temporary,
)
from storage.catalog.type_oids import element_of

SCHEMA = "information_schema"
_RULES = {"a": "NO ACTION", "r": "RESTRICT", "c": "CASCADE", "n": "SET NULL", "d": "SET DEFAULT"}
_INTEGER_BITS = {21: 16, 23: 32, 20: 64}
_FLOAT_BITS = {700: 24, 701: 53}
_MAXIMUM_OCTETS = 1_073_741_824


@cache
def _positions(name: str) -> tuple[int, dict[str, int]]:
    columns = catalog_rows.information_schema_relations()[name].columns
    return len(columns), {column.name: place for place, column in enumerate(columns)}


def information_row(relation: str, **values: Any) -> Row:
    """Build a row of the information_schema `relation` from the named columns. All others are NULL."""
    width, positions = _positions(relation)
    row: list[Any] = [None] * width
    for name, value in values.items():
        row[positions[name]] = value
    return tuple(row)


def name_columns(context: Context, noun: str, schema: str, name: str) -> dict[str, str]:
    """Return the three columns by which information_schema names an object, such as a "table" or a "udt"."""
    return {f"{noun}_catalog": context.database_name, f"{noun}_schema": schema, f"{noun}_name": name}


def _yes(flag: bool) -> str:
    return "YES" if flag else "NO"


def _system_relations(objects: Objects) -> Iterator[VirtualRelation]:
    return (item for item in objects if isinstance(item, VirtualRelation))


def _relations(context: Context, objects: Objects | None = None) -> Iterator[tuple[str, Table | View]]:
    """Yield (schema name, relation) for the tables and views in `objects`, or in the catalog if it is None."""
    for item in context.catalog.objects.values() if objects is None else objects:
        if isinstance(item, Table | View) and not isinstance(item, MaterializedView):
            yield schema_name(context.catalog, item), item


# ── schemata, tables, views ─────────────────────────────────────────────────────────────────────────────────────────


@rows_of(SCHEMA, "information_schema_catalog_name", from_catalog=False)
def _catalog_name(context: Context) -> Iterator[Row]:
    yield (context.database_name,)


@rows_of(SCHEMA, "schemata")
def _schemata(context: Context) -> Iterator[Row]:
    owners = [(name, "postgres") for name in registry.SYSTEM_SCHEMAS]
    owners += [(item.name, owner_name(context.catalog, item.owner)) for item in context.catalog.all_of(Schema)]
    for name, owner in owners:
        yield information_row("schemata", catalog_name=context.database_name, schema_name=name, schema_owner=owner)


@rows_by_object(SCHEMA, "tables", keys=("table_name",))
def _tables(context: Context, objects: Objects) -> Iterator[Row]:
    def row(schema: str, name: str, kind: str, is_insertable: bool) -> Row:
        names = name_columns(context, "table", schema, name)
        return information_row(
            "tables", **names, table_type=kind, is_insertable_into=_yes(is_insertable), is_typed="NO"
        )

    for relation in _system_relations(objects):
        yield row(relation.schema, relation.name, "BASE TABLE" if relation.is_table else "VIEW", False)
    for schema, item in _relations(context, objects):
        if is_temporary(item.oid):
            kind = "LOCAL TEMPORARY"
        else:
            kind = "VIEW" if isinstance(item, View) else "BASE TABLE"
        yield row(schema, item.name, kind, isinstance(item, Table) or bool(writable_columns(context, item)))


@rows_by_object(SCHEMA, "views", keys=("table_name",), by_search_path=True)
def _views(context: Context, objects: Objects) -> Iterator[Row]:
    for schema, item in _relations(context, objects):
        if isinstance(item, View):
            writable = _yes(bool(writable_columns(context, item)))
            yield information_row(
                "views",
                **name_columns(context, "table", schema, item.name),
                view_definition=view_definition(context, item),
                check_option=item.check_option.upper() or "NONE",
                is_updatable=writable,
                is_insertable_into=writable,
                is_trigger_updatable=_yes(item.has_instead_trigger("UPDATE")),
                is_trigger_deletable=_yes(item.has_instead_trigger("DELETE")),
                is_trigger_insertable_into=_yes(item.has_instead_trigger("INSERT")),
            )


@rows_of(SCHEMA, "view_table_usage")
def _view_table_usage(context: Context) -> Iterator[Row]:
    catalog = context.catalog
    for schema, item in _relations(context):
        if isinstance(item, View):
            for oid in item.depends_on:
                used = catalog.objects.get(oid)
                if isinstance(used, Table | View):
                    database = context.database_name
                    yield (database, schema, item.name, database, schema_name(catalog, used), used.name)


@rows_of(SCHEMA, "view_column_usage")
def _view_column_usage(context: Context) -> Iterator[Row]:
    catalog = context.catalog
    database = context.database_name
    for schema, item in _relations(context):
        if isinstance(item, View):
            for oid, number in item.column_uses:
                used = catalog.objects.get(oid)
                if isinstance(used, Table | View):
                    column = used.columns[number - 1].name
                    yield (database, schema, item.name, database, schema_name(catalog, used), used.name, column)


# ── columns ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def type_columns(catalog: Catalog, type_oid: int, typmod: int) -> dict[str, Any]:
    """Return, by column name, the values that describe a type in information_schema views such as `columns`."""
    fact = pg_type_rows().get(type_oid)
    values: dict[str, Any] = {"udt_schema": "pg_catalog"}
    if fact is None:  # The type is not built in.
        schema, name = Types(catalog).qualified_name(type_oid)
        return {
            "data_type": "ARRAY" if element_of(type_oid) else "USER-DEFINED",
            "udt_schema": schema,
            "udt_name": name,
        }
    is_array = fact.category == "A" and fact.element and fact.length == -1
    values.update(data_type="ARRAY" if is_array else format_type(type_oid), udt_name=fact.name)

    # Each family of types packs its limits into the modifier in its own way, and -1 means no limit. Those of character
    # types and numeric are offset by 4, and a character takes up to 4 bytes.
    if type_oid in (oids.BPCHAR, oids.VARCHAR) and typmod >= 4:
        values.update(
            character_maximum_length=typmod - 4, character_octet_length=min(_MAXIMUM_OCTETS, (typmod - 4) * 4)
        )
    elif type_oid in (oids.BIT, oids.VARBIT):
        values.update(character_maximum_length=typmod if typmod > 0 else None)
    elif type_oid in (oids.TEXT, oids.BPCHAR, oids.VARCHAR):
        values.update(character_octet_length=_MAXIMUM_OCTETS)
    elif type_oid in _INTEGER_BITS:
        values.update(numeric_precision=_INTEGER_BITS[type_oid], numeric_precision_radix=2, numeric_scale=0)
    elif type_oid in _FLOAT_BITS:
        values.update(numeric_precision=_FLOAT_BITS[type_oid], numeric_precision_radix=2)
    elif type_oid == oids.NUMERIC:
        values.update(numeric_precision_radix=10)
        if typmod >= 4:
            values.update(numeric_precision=((typmod - 4) >> 16) & 0xFFFF, numeric_scale=(typmod - 4) & 0x7FF)
    elif type_oid == oids.DATE:
        values.update(datetime_precision=0)
    elif type_oid in (oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.TIMETZ):
        values.update(datetime_precision=typmod if typmod >= 0 else 6)
    elif type_oid == oids.INTERVAL:  # The high half has the fields, such as DAY TO SECOND.
        values.update(datetime_precision=6 if typmod < 0 or typmod & 0xFFFF == 0xFFFF else typmod & 0xFFFF)
    return values


def domain_of(catalog: Catalog, column: Column) -> Domain | None:
    """Return the column's type if it is a domain."""
    record = catalog.user_type(column.type)
    return record if isinstance(record, Domain) and record.oid == column.type else None


def _of_column(catalog: Catalog, column: Column) -> dict[str, Any]:
    """Return `type_columns` for a column's type, or for the base type if the type is a domain."""
    typed = domain_of(catalog, column) or column
    return type_columns(catalog, typed.type, typed.typmod)


def _identity_columns(catalog: Catalog, column: Column) -> dict[str, Any]:
    if not column.identity:
        return {"is_identity": "NO", "identity_cycle": "NO"}
    sequence = catalog.objects.get(column.sequence)
    assert isinstance(sequence, Sequence)
    return {
        "is_identity": "YES",
        "identity_generation": "ALWAYS" if column.identity == "a" else "BY DEFAULT",
        "identity_start": str(sequence.start),
        "identity_increment": str(sequence.increment),
        "identity_maximum": str(sequence.maximum),
        "identity_minimum": str(sequence.minimum),
        "identity_cycle": _yes(sequence.cycle),
    }


@rows_by_object(SCHEMA, "columns", keys=("table_name",), by_search_path=True)
def _columns(context: Context, objects: Objects) -> Iterator[Row]:
    for relation in _system_relations(objects):
        for number, (name, oid, typmod) in enumerate(relation.columns, 1):
            column = Column(number=number, name=name, type=oid, typmod=typmod, not_null=relation.not_null[number - 1])
            yield _column_row(context, relation.schema, relation.name, column, False)
    for schema, item in _relations(context, objects):
        writable = writable_columns(context, item) if isinstance(item, View) else None
        for column in item.columns:
            if not column.dropped:
                yield _column_row(context, schema, item.name, column, writable is None or column.name in writable)


def _column_row(context: Context, schema: str, table: str, column: Column, is_updatable: bool) -> Row:
    shown = None if column.default is None else expression_text(context, column.default)
    domain = domain_of(context.catalog, column)
    return information_row(
        "columns",
        **name_columns(context, "table", schema, table),
        column_name=column.name,
        ordinal_position=column.number,
        column_default=None if column.generated else shown,
        is_nullable=_yes(not (column.not_null or (domain and domain.not_null))),
        udt_catalog=context.database_name,
        dtd_identifier=str(column.number),
        is_self_referencing="NO",
        is_generated="ALWAYS" if column.generated else "NEVER",
        generation_expression=shown if column.generated else None,
        is_updatable=_yes(is_updatable),
        **collation_columns(context, column.collation),
        **_identity_columns(context.catalog, column),
        **_of_column(context.catalog, column),
        **(name_columns(context, "domain", schema_name(context.catalog, domain), domain.name) if domain else {}),
    )


@rows_of(SCHEMA, "column_udt_usage")
def _column_udt_usage(context: Context) -> Iterator[Row]:
    database = context.database_name
    for schema, item in _relations(context):
        for column in item.columns:
            if not column.dropped:
                udt = _of_column(context.catalog, column)
                yield (database, udt["udt_schema"], udt["udt_name"], database, schema, item.name, column.name)


@rows_by_object(SCHEMA, "element_types", keys=("object_name",))
def _element_types(context: Context, objects: Objects) -> Iterator[Row]:
    for schema, item in _relations(context, objects):
        for column in item.columns:
            element = type_by_oid(column.type).element
            if column.dropped or not element:
                continue
            udt = type_columns(context.catalog, element, -1)
            yield information_row(
                "element_types",
                **name_columns(context, "object", schema, item.name),
                object_type="VIEW" if isinstance(item, View) else "TABLE",
                collection_type_identifier=str(column.number),
                data_type=udt["data_type"],
                **name_columns(context, "udt", udt["udt_schema"], udt["udt_name"]),
                dtd_identifier=f"a{column.number}",
            )


# ── constraints ─────────────────────────────────────────────────────────────────────────────────────────────────────

_CONSTRAINT_TYPES = {"p": "PRIMARY KEY", "u": "UNIQUE", "c": "CHECK", "f": "FOREIGN KEY"}


def _constraints(context: Context, objects: Objects | None = None) -> Iterator[tuple[str, Table, Constraint]]:
    for schema, item in _relations(context, objects):
        if isinstance(item, Table):
            for constraint in item.constraints:
                if constraint.kind != "x":  # The SQL standard has no exclusion constraints.
                    yield schema, item, constraint


@rows_by_object(SCHEMA, "table_constraints", keys=("table_name",))
def _table_constraints(context: Context, objects: Objects) -> Iterator[Row]:
    database = context.database_name
    for schema, table, constraint in _constraints(context, objects):
        index = context.catalog.objects.get(constraint.index)
        distinct = None
        if constraint.kind == "u":
            distinct = _yes(not (isinstance(index, Index) and index.nulls_not_distinct))
        yield (
            database, schema, constraint.name, database, schema, table.name, _CONSTRAINT_TYPES[constraint.kind],
            _yes(constraint.deferrable), _yes(constraint.initially_deferred), _yes(constraint.enforced), distinct,
        )  # fmt: skip
    for schema, item in _relations(context, objects):
        if isinstance(item, Table):
            for column in item.columns:
                if column.not_null and not column.dropped:
                    name = not_null_name(item, column)
                    yield (database, schema, name, database, schema, item.name, "CHECK", "NO", "NO", "YES", None)


@rows_of(SCHEMA, "check_constraints", from_catalog=False)
def _distinct_checks(context: Context) -> Iterator[Row]:
    return iter(dict.fromkeys(_check_constraints(context)))  # An inherited check has the same row as its parent's.


def _check_constraints(context: Context) -> Iterator[Row]:
    database = context.database_name
    checks = [(schema, constraint) for schema, _, constraint in _constraints(context)]
    checks += [
        (schema_name(context.catalog, domain), constraint)
        for domain in context.catalog.types
        if isinstance(domain, Domain)
        for constraint in domain.constraints
    ]
    for schema, constraint in checks:
        if constraint.kind == "c":
            clause = parenthesised(expression_text(context, constraint.expression or ""))
            yield (database, schema, constraint.name, f"({clause})")
    for schema, item in _relations(context):
        if isinstance(item, Table):
            for column in item.columns:
                if column.not_null and not column.dropped:
                    yield (database, schema, not_null_name(item, column), f"{column.name} IS NOT NULL")


@rows_by_object(SCHEMA, "key_column_usage", keys=("table_name",))
def _key_column_usage(context: Context, objects: Objects) -> Iterator[Row]:
    database, catalog = context.database_name, context.catalog
    for schema, table, constraint in _constraints(context, objects):
        if constraint.kind not in "puf":
            continue
        unique_positions: dict[int, int] = {}
        if constraint.kind == "f":
            index = catalog.index(constraint.index)
            unique_positions = {part.number: place for place, part in enumerate(index.key, 1)}
        for place, number in enumerate(constraint.columns, 1):
            position = unique_positions.get(constraint.foreign_columns[place - 1]) if constraint.kind == "f" else None
            column = table.columns[number - 1].name
            yield (database, schema, constraint.name, database, schema, table.name, column, place, position)


@rows_of(SCHEMA, "referential_constraints")
def _referential_constraints(context: Context) -> Iterator[Row]:
    database, catalog = context.database_name, context.catalog
    for schema, _, constraint in _constraints(context):
        if constraint.kind != "f":
            continue
        target = catalog.table(constraint.foreign_table)
        index = catalog.index(constraint.index)
        owned = bool(index.constraint)
        yield (
            database, schema, constraint.name, database if owned else None,
            schema_name(catalog, target) if owned else None, index.name if owned else None,
            "FULL" if constraint.match_full else "NONE", _RULES[constraint.on_update], _RULES[constraint.on_delete],
        )  # fmt: skip


@rows_of(SCHEMA, "constraint_column_usage")
def _constraint_column_usage(context: Context) -> Iterator[Row]:
    database = context.database_name
    for schema, table, constraint in _constraints(context):
        used = context.catalog.table(constraint.foreign_table) if constraint.kind == "f" else table
        for number in constraint.foreign_columns if constraint.kind == "f" else constraint.columns:
            place = schema_name(context.catalog, used)
            column = used.columns[number - 1].name
            yield (database, place, used.name, column, database, schema, constraint.name)


@rows_of(SCHEMA, "column_column_usage")
def _column_column_usage(context: Context) -> Iterator[Row]:
    """Yield the base columns that each generated column depends on."""
    for schema, item in _relations(context):
        for column in item.columns if isinstance(item, Table) else ():
            if column.generated and not column.dropped:
                nodes = ast.nodes(private_tree(context.catalog, column.default or ""))
                names = {node.names[-1] for node in nodes if isinstance(node, ast.ColumnReference) and node.names}
                for used in item.columns:
                    if used.name in names and not used.dropped:
                        yield (context.database_name, schema, item.name, used.name, column.name)


@rows_of(SCHEMA, "constraint_table_usage")
def _constraint_table_usage(context: Context) -> Iterator[Row]:
    database = context.database_name
    for schema, table, constraint in _constraints(context):
        if constraint.kind != "c":
            used = table if constraint.kind != "f" else context.catalog.table(constraint.foreign_table)
            yield (database, schema_name(context.catalog, used), used.name, database, schema, constraint.name)


# ── sequences, roles, privileges ────────────────────────────────────────────────────────────────────────────────────


@rows_of(SCHEMA, "sequences")
def _sequences(context: Context) -> Iterator[Row]:
    catalog = context.catalog
    for item in catalog.all_of(Sequence):
        table = catalog.objects.get(item.owned_by_table)
        if isinstance(table, Table) and table.columns[item.owned_by_column - 1].identity:
            continue  # An identity column's sequence is an implementation detail.
        yield (
            context.database_name, schema_name(catalog, item), item.name, format_type(item.type),
            _INTEGER_BITS[item.type], 2, 0, str(item.start), str(item.minimum), str(item.maximum), str(item.increment),
            _yes(item.cycle),
        )  # fmt: skip


@rows_of(SCHEMA, "enabled_roles", from_catalog=False)
def _enabled_roles(context: Context) -> Iterator[Row]:
    catalog = context.authority
    for oid in sorted(roles_of(catalog, context.role_oid)):
        item = catalog.objects.get(oid)
        if isinstance(item, Role):
            yield (item.name,)


@rows_of(SCHEMA, "applicable_roles", from_catalog=False)
def _applicable_roles(context: Context) -> Iterator[Row]:
    catalog = context.authority
    for oid in sorted(roles_of(catalog, context.role_oid)):
        item = catalog.objects.get(oid)
        if isinstance(item, Role):
            for membership in item.member_of:
                yield (item.name, catalog.objects[membership.role].name, _yes(membership.admin))
            if oid == catalog.database.owner:
                yield (item.name, "pg_database_owner", "NO")


def granted(catalog: Catalog, acl: Acl, owner: int) -> Iterator[tuple[str, str, str, str]]:
    """Yield (grantor, grantee, privilege code, is_grantable) for each privilege in an ACL."""
    for grantee, grantor, text in acl:
        to = "PUBLIC" if grantee == PUBLIC else owner_name(catalog, grantee)
        held = parse_privileges(text)
        for letter in text.replace("*", ""):
            yield owner_name(catalog, grantor), to, letter, _yes(letter + "*" in held or grantee == owner)


@rows_by_object(SCHEMA, "table_privileges", "role_table_grants", keys=("table_name",))
def _table_privileges(context: Context, objects: Objects) -> Iterator[Row]:
    database = context.database_name
    for schema, item in _relations(context, objects):
        for grantor, grantee, letter, grantable in granted(context.catalog, access_of(item).acl, item.owner):
            if letter != MAINTAIN:  # The SQL standard does not have it.
                privilege = PRIVILEGES_BY_CODE[letter]
                yield (grantor, grantee, database, schema, item.name, privilege, grantable, _yes(letter == "r"))


@rows_by_object(SCHEMA, "column_privileges", "role_column_grants", keys=("table_name",))
def _column_privileges(context: Context, objects: Objects) -> Iterator[Row]:
    """Yield the column privileges. A privilege on the whole relation applies to each of its columns."""
    database = context.database_name
    for schema, item in _relations(context, objects):
        for column in item.columns:
            if column.dropped:
                continue
            acl = merged(access_of(item).acl, column.acl or ())
            for grantor, grantee, letter, grantable in granted(context.catalog, acl, item.owner):
                if letter in ALL_PRIVILEGES["column"]:
                    privilege = PRIVILEGES_BY_CODE[letter]
                    yield (grantor, grantee, database, schema, item.name, column.name, privilege, grantable)


@rows_of(SCHEMA, "character_sets", from_catalog=False)
def _character_sets(context: Context) -> Iterator[Row]:
    name = context.catalog.database.locale.collate.replace(".UTF-8", ".utf8")
    yield (None, None, "UTF8", "UCS", "UTF8", context.database_name, "pg_catalog", name)
