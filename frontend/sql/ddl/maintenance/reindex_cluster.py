"""REINDEX and CLUSTER.

REINDEX INDEX and REINDEX TABLE rebuild indexes from the table's rows, which repairs the index damage that `boreal
verify` finds. With CONCURRENTLY, only an invalid index is built (index_jobs.py). Every form also rewrites the tables
whose keys were computed by another version of ICU. Indexes do not bloat, so the other forms do only that.

Rows can be ordered only by their primary key. CLUSTER on a primary key that was added to a non-empty table moves the
rows under that key. The index that CLUSTER records for a table is stored and shown in pg_index.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

import msgspec

from frontend.access.privileges import not_owner
from frontend.errors import SqlError, unsupported
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.utility_options import boolean_option
from frontend.sql.ddl.environment import DdlEnvironment, Steps, Work, executes
from frontend.sql.ddl.table_parts import table_rewrite
from frontend.sql.ddl.table_parts.indexes import rebuild_index
from frontend.sql.ddl.tables import partitions
from frontend.sql.ddl.tables.storage_options import own_index, require_valid
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Option
from frontend.types.collations import with_version
from storage.catalog.objects import Column, Index, KeyPart, Table
from storage.catalog.partitions import subtree

WithLocale = TypeVar("WithLocale", Column, KeyPart)


@executes(ast.Reindex)
def reindex(environment: DdlEnvironment, node: ast.Reindex) -> Steps:
    """Execute REINDEX."""
    for option in node.options:
        if option.name in ("verbose", "concurrently"):
            boolean_option(option.name, option.value)
        elif option.name == "tablespace":
            if option.value != "pg_default":
                raise SqlError("42704", f'tablespace "{option.value}" does not exist')
        else:
            message = f'unrecognized REINDEX option "{option.name}"'
            raise SqlError("42601", message, position=option.position)
    principal, database = environment.context.principal, environment.draft.catalog.database
    tables = environment.draft.catalog.all_of(Table)
    if node.relation is not None:
        yield from _reindex_relation(environment, node)
    elif node.kind == "system" and node.concurrently:
        raise SqlError("0A000", "cannot reindex system catalogs concurrently")
    elif node.kind == "schema":
        schema = names.find_schema(environment, node.name or "")
        if not principal.owns(schema):
            raise not_owner("schema", schema.name)
        yield from _renew_keys(environment, node, [item for item in tables if item.schema == schema.oid])
    else:
        if node.name is not None and node.name != environment.context.database_name:
            raise SqlError("0A000", "can only reindex the currently open database")
        if not principal.owns(database):
            raise not_owner("database", environment.context.database_name)
        yield from _renew_keys(environment, node, tables if node.kind == "database" else [])
    return "REINDEX"


def _renew_keys(environment: DdlEnvironment, node: ast.Reindex, tables: Sequence[Table]) -> Work:
    """Rewrite those tables, with all their indexes, that have a locale with another ICU version than this node's."""
    for table in tables:
        key = table.partition_key
        if key is not None and (parts := _with_versions(key.parts)) != key.parts:
            yield from partitions.replace_key(environment, table.oid, msgspec.structs.replace(key, parts=parts))
    for oid in [table.oid for table in tables]:
        table = environment.draft.catalog.table(oid)
        indexes = environment.draft.catalog.indexes_of(table)
        columns = _with_versions(table.columns)
        renewed = [msgspec.structs.replace(index, key=_with_versions(index.key)) for index in indexes]
        if columns == table.columns and renewed == indexes:
            continue
        if node.concurrently:
            raise unsupported("REINDEX CONCURRENTLY after a change of the ICU version")
        names.require_no_pending(environment, table, "REINDEX")
        environment.draft.put(*renewed)
        after = table_rewrite.in_new_storage(environment, msgspec.structs.replace(table, columns=columns))
        environment.draft.put(after)
        yield from table_rewrite.rewrite_rows(environment, table, after)


def _with_versions(parts: tuple[WithLocale, ...]) -> tuple[WithLocale, ...]:
    return tuple([msgspec.structs.replace(part, locale=part.locale and with_version(part.locale)) for part in parts])


def _reindex_relation(environment: DdlEnvironment, node: ast.Reindex) -> Work:
    assert node.relation is not None
    names.refuse_system_relation(environment, node.relation, "REINDEX")
    found = names.require_relation(environment, node.relation)
    wanted = Index if node.kind == "index" else Table
    if not isinstance(found, wanted):
        article = "an index" if node.kind == "index" else "a table or materialized view"
        raise SqlError("42809", f'"{found.name}" is not {article}')
    names.require_owner(environment, found)
    if isinstance(found, Table) and not found.indexes and found.partition_key is None:
        concurrently = " that can be reindexed concurrently" if node.concurrently else " to reindex"
        environment.context.notice("00000", f'table "{found.name}" has no indexes{concurrently}')
    table = environment.draft.catalog.table(found.table) if isinstance(found, Index) else found
    yield from _renew_keys(environment, node, subtree(environment.draft.catalog, table))
    indexes = [found] if isinstance(found, Index) else environment.draft.catalog.indexes_of(found)
    catalog = environment.draft.catalog
    for partition in subtree(catalog, table)[1:]:
        known = {index.oid for index in indexes}
        indexes += [each for each in catalog.indexes_of(partition) if each.parent in known or isinstance(found, Table)]
    for index in [index for index in indexes if catalog.table(index.table).partition_key is None]:
        if index.operators and node.concurrently and isinstance(found, Index):
            raise SqlError("0A000", "concurrent index creation for exclusion constraints is not supported")
        if index.valid and (node.concurrently or index.holds_rows):
            continue
        if node.concurrently and isinstance(found, Table):
            name = f"{names.schema_of(environment, index).name}.{index.name}"
            message = f'cannot reindex invalid index "{name}" concurrently, skipping'
            environment.context.notice("0A000", message, severity="WARNING")
        else:
            yield from rebuild_index(environment, index.oid, concurrently=node.concurrently)


@executes(ast.Cluster)
def cluster(environment: DdlEnvironment, node: ast.Cluster) -> Steps:
    """Execute CLUSTER."""
    _check_verbose(node.options)
    if node.relation is None:
        for item in [*environment.draft.catalog.objects.values()]:
            if isinstance(item, Table) and environment.context.principal.owns(item):
                yield from _put_in_order(environment, item)
        return "CLUSTER"
    table = names.require_relation(environment, node.relation)
    if not isinstance(table, Table):
        raise SqlError("42809", f'"{table.name}" is not a table or materialized view')
    names.require_owner(environment, table)
    if node.index is None:
        if environment.draft.catalog.objects.get(table.clustered_on) is None:
            raise SqlError("42704", f'there is no previously clustered index for table "{table.name}"')
        yield from _put_in_order(environment, table)
        return "CLUSTER"
    index = own_index(environment, table, node.index)
    if index.method not in ("btree", "gist"):
        message = f'cannot cluster on index "{index.name}" because access method does not support clustering'
        raise SqlError("0A000", message)
    if index.predicate is not None:
        raise SqlError("0A000", f'cannot cluster on partial index "{index.name}"')
    require_valid(index)
    if table.partition_key is not None:
        raise unsupported("CLUSTER of a partitioned table", hint="Cluster each partition.")
    table = msgspec.structs.replace(table, clustered_on=index.oid)
    environment.draft.put(table)
    yield from _put_in_order(environment, table)
    return "CLUSTER"


def _put_in_order(environment: DdlEnvironment, table: Table) -> Work:
    """Rewrite the table under its primary key, if it is clustered on that key and the key is a separate index."""
    if table.row_key or table.primary_key is None or table.primary_key.index != table.clustered_on:
        return
    names.require_no_pending(environment, table, "CLUSTER")
    yield from table_rewrite.cluster_on_primary_key(environment, table)


def _check_verbose(options: Sequence[Option]) -> None:
    for option in options:
        if option.name != "verbose":
            message = f'unrecognized CLUSTER option "{option.name}"'
            raise SqlError("42601", message, position=option.position)
        boolean_option(option.name, option.value)
