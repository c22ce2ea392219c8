"""Publications in the system catalog: pg_publication and its related relations and functions.

The functions include pg_get_publication_tables() and pg_relation_is_publishable(). DDL and the CDC stream also use this
module to find out how a publication applies to a table.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from frontend.builtin.keywords import quote_identifier
from frontend.builtin.registry import scalar, set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context, plain_context
from frontend.sql.binder.definitions import stored_expression
from frontend.sql.binder.stored_expressions import STORED_PATH, BoundExpression, bind_expression
from frontend.sql.deparse.stored_text import shown
from frontend.sql.system_catalog.object_ddl import expression_text, relation_text, schema_name
from frontend.sql.system_catalog.registry import Row, find_by_oid, rows_of
from frontend.types.arrays import flatten
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    Index,
    Publication,
    PublishedRelation,
    Relation,
    Table,
)
from storage.catalog.partitions import subtree
from storage.catalog.publications import is_publishable, published_as

# ── how a publication applies to a table ────────────────────────────────────────────────────────────────────────────


def entry_of(publication: Publication, table: Table) -> PublishedRelation | None:
    """Return the entry whose row filter and column list apply to the table.

    Return None if the publication does not name the table, or includes the table's whole schema.
    """
    if any(entry.schema == table.schema for entry in publication.schemas):
        return None
    return next((entry for entry in publication.tables if entry.table == table.oid), None)


def published_columns(table: Table, entry: PublishedRelation | None) -> tuple[int, ...]:
    """Return the attribute numbers of the published columns, in order, excluding dropped and generated ones."""
    listed = None if entry is None else entry.columns
    return tuple(
        [
            column.number
            for column in table.columns
            if not column.dropped and not column.generated and (listed is None or column.number in listed)
        ]
    )


def bound_filter(catalog: Catalog, table: Table, text: str) -> BoundExpression:
    """Bind a stored row filter over its table. The column ids are the attribute numbers."""
    return bind_expression(
        stored_expression(catalog, text),
        catalog,
        STORED_PATH,
        plain_context(catalog),
        "PUBLICATION WHERE",
        table=table,
        stored=text,
    )


def needed_columns(catalog: Catalog, entry: PublishedRelation) -> set[int]:
    """Return the attribute numbers that the entry's column list and row filter use."""
    used = set(entry.columns or ())
    if entry.filter is not None:
        used.update(bound_filter(catalog, catalog.table(entry.table), entry.filter).columns_used)
    return used


def published_tables(catalog: Catalog, publication: Publication) -> list[Table]:
    """Return the publication's tables: first those that it names, then those in its schemas."""
    every = [item for item in catalog.all_of(Table) if is_publishable(item)]
    named = [each for entry in publication.tables for each in subtree(catalog, catalog.table(entry.table))]
    ordered = {table.oid: table for table in (*named, *every)}
    return [table for table in ordered.values() if len(published_as(catalog, publication, table)) == 1]


# ── relations ───────────────────────────────────────────────────────────────────────────────────────────────────────


@rows_of("pg_catalog", "pg_publication")
def _pg_publication(context: Context) -> Iterator[Row]:
    for item in context.catalog.publications:
        yield (
            item.oid, item.name, item.owner, item.all_tables, item.inserts, item.updates, item.deletes, item.truncates,
            item.via_root,
        )  # fmt: skip


@rows_of("pg_catalog", "pg_publication_rel")
def _pg_publication_rel(context: Context) -> Iterator[Row]:
    for item in context.catalog.publications:
        for entry in item.tables:
            yield (
                entry.oid,
                item.oid,
                entry.table,
                shown(context.catalog, entry.filter),
                None if entry.columns is None else list(entry.columns),
            )


@rows_of("pg_catalog", "pg_publication_namespace")
def _pg_publication_namespace(context: Context) -> Iterator[Row]:
    for item in context.catalog.publications:
        for entry in item.schemas:
            yield (entry.oid, item.oid, entry.schema)


@rows_of("pg_catalog", "pg_publication_tables", from_catalog=False)
def _pg_publication_tables(context: Context) -> Iterator[Row]:
    catalog = context.catalog
    for item in catalog.publications:
        for table in published_tables(catalog, item):
            entry = entry_of(item, table)
            names = [table.columns[number - 1].name for number in published_columns(table, entry)]
            condition = None if entry is None or entry.filter is None else expression_text(context, entry.filter)
            yield (item.name, schema_name(catalog, table), table.name, names or None, condition)


def describe_entry(context: Context, oid: int) -> str | None:
    """Return pg_describe_object's text for a publication's table or schema entry, or None if unknown."""
    catalog = context.catalog
    for item in catalog.publications:
        entries = {table.oid: f"table {relation_text(context, catalog.table(table.table))}" for table in item.tables}
        entries |= {one.oid: f"schema {quote_identifier(catalog.objects[one.schema].name)}" for one in item.schemas}
        if oid in entries:
            return f"publication of {entries[oid]} in publication {quote_identifier(item.name)}"
    return None


# ── functions ───────────────────────────────────────────────────────────────────────────────────────────────────────


@set_returning("pg_get_publication_tables(_text)", context=True)
def pg_get_publication_tables(context: Context, names: list[str | None]) -> Iterator[tuple[Any, ...]]:
    """Yield (publication OID, table OID, attribute numbers, filter) for each table in these publications.

    Raises:
        SqlError: 42704 if a publication does not exist.
    """
    catalog = context.catalog
    publications = []
    for name in flatten(names):
        if name is None:
            raise SqlError("22004", "null array element not allowed in this context")
        publication = catalog.publication(name)
        if publication is None:
            raise SqlError("42704", f'publication "{name}" does not exist')
        publications.append(publication)
    for publication in publications:
        for table in published_tables(catalog, publication):
            entry = entry_of(publication, table)
            columns = list(published_columns(table, entry))
            yield (publication.oid, table.oid, columns or None, None if entry is None else shown(catalog, entry.filter))


@scalar("pg_relation_is_publishable(regclass)", context=True)
def pg_relation_is_publishable(context: Context, oid: int) -> bool | None:
    item = context.catalog.objects.get(oid)
    if not isinstance(item, Relation):
        return None if find_by_oid(oid) is None else False
    return isinstance(item, Table) and is_publishable(item)


@scalar("pg_get_replica_identity_index(regclass)", context=True)
def pg_get_replica_identity_index(context: Context, oid: int) -> int | None:
    """Return the OID of the index whose key identifies changed rows to subscribers, or NULL if there is none."""
    table = context.catalog.objects.get(oid)
    if not isinstance(table, Table):
        return None
    index = identity_index(context.catalog, table)
    return None if index is None else index.oid


def identity_index(catalog: Catalog, table: Table) -> Index | None:
    """Return the table's replica identity index, or None.

    This is the primary key's index by default, or the index set by ALTER TABLE for as long as it exists.
    """
    if table.replica_identity == "d":
        return next((index for index in catalog.indexes_of(table) if index.is_declared_primary), None)
    if table.replica_identity == "i" and table.replica_index in table.indexes:
        return catalog.index(table.replica_index)
    return None
