"""PostgreSQL's views over the system catalog: pg_tables, pg_views, pg_indexes, pg_sequences, pg_rules and others."""

from __future__ import annotations

from collections.abc import Iterator

from frontend.builtin import catalog_rows
from frontend.evaluation.context import Context
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.object_ddl import index_definition, schema_name, view_definition
from frontend.sql.system_catalog.registry import Objects, Row, rows_by_object, rows_of
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Index, MaterializedView, Sequence, Table, View


def owner_name(catalog: Catalog, oid: int) -> str:
    """Return a role's name, as pg_get_userbyid does."""
    role = catalog.objects.get(oid)
    return role.name if role is not None else f"unknown (OID={oid})"


def _name_and_owner(catalog: Catalog, item: Table | View | Sequence) -> Row:
    return schema_name(catalog, item), item.name, owner_name(catalog, item.owner)


@rows_of("pg_catalog", "pg_tables")
def _pg_tables(context: Context) -> Iterator[Row]:
    catalog = context.catalog
    for item in catalog.all_of(Table):
        if not isinstance(item, MaterializedView):
            foreign = bool(item.referenced_by) or any(constraint.kind == "f" for constraint in item.constraints)
            has_triggers = foreign or bool(item.triggers)
            yield (*_name_and_owner(catalog, item), None, bool(item.indexes), False, has_triggers, item.row_security)
    for row in _system_relations("r"):
        yield (row[0], row[1], "postgres", row[2], False, False, False, False)


def _system_relations(kind: str) -> Iterator[Row]:
    """Yield (schema, name, tablespace) of PostgreSQL's system tables (kind "r") or views (kind "v")."""
    schemas = {oid: name for name, oid in registry.SYSTEM_SCHEMAS.items()}
    for row in catalog_rows.system_class_rows():
        if row[16] == kind:
            yield (schemas[row[2]], row[1], "pg_global" if row[14] else None)


@rows_by_object("pg_catalog", "pg_views", keys=("viewname",), by_search_path=True)
def _pg_views(context: Context, objects: Objects) -> Iterator[Row]:
    catalog = context.catalog
    for item in objects:
        if isinstance(item, View):
            yield (*_name_and_owner(catalog, item), view_definition(context, item))
    for row in _system_relations("v"):
        yield (row[0], row[1], "postgres", None)


@rows_of("pg_catalog", "pg_matviews", from_catalog=False)
def _pg_matviews(context: Context) -> Iterator[Row]:
    catalog = context.catalog
    for item in catalog.all_of(MaterializedView):
        yield (
            *_name_and_owner(catalog, item),
            None,
            bool(item.indexes),
            item.populated,
            view_definition(context, item),
        )


@rows_by_object("pg_catalog", "pg_indexes", keys=("tablename", "indexname"), by_search_path=True)
def _pg_indexes(context: Context, objects: Objects) -> Iterator[Row]:
    catalog = context.catalog
    for item in objects:
        if isinstance(item, Index):
            table = catalog.table(item.table)
            yield (schema_name(catalog, table), table.name, item.name, None, index_definition(context, item))


@rows_of("pg_catalog", "pg_sequences", from_catalog=False)
def _pg_sequences(context: Context) -> Iterator[Row]:
    catalog = context.catalog
    for item in catalog.all_of(Sequence):
        options = item.type, item.start, item.minimum, item.maximum, item.increment, item.cycle, item.cache
        yield (*_name_and_owner(catalog, item), *options, context.system.sequence_last_value(item))


@rows_of("pg_catalog", "pg_rules", from_catalog=False)
def _pg_rules(context: Context) -> Iterator[Row]:
    """Return no rows: the only rules are the _RETURN rules of views, which pg_rules omits."""
    return iter(())
