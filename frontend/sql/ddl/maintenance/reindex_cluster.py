"""REINDEX and CLUSTER.

Every form rebuilds indexes from the table's rows, which repairs the index damage that `boreal data verify` finds. A
table is rewritten instead if its keys were computed by another version of ICU, or if its index ids are nearly used up.

With CONCURRENTLY, a job builds a copy of the index (index_jobs.py), while the index goes on serving queries and
constraints. A last transaction gives the copy's entries to the index, and drops the copy.

Rows can be ordered only by their primary key. CLUSTER on a primary key that was added to a non-empty table moves the
rows under that key. The index that CLUSTER records for a table is stored and shown in pg_index.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import attrgetter

import msgspec

from frontend.access.privileges import not_owner
from frontend.builtin.lookup import index_calls_routine
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.utility_options import boolean_option
from frontend.sql.ddl.environment import DdlEnvironment, Steps, Work, executes
from frontend.sql.ddl.table_parts import index_jobs, table_rewrite
from frontend.sql.ddl.table_parts.indexes import attach, rebuild_index
from frontend.sql.ddl.tables import partitions
from frontend.sql.ddl.tables.storage_options import own_index, require_valid
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Option
from frontend.transaction.transaction import make_readable
from frontend.types.collations import with_version
from storage.catalog.objects import INDEX_ID_MAX, MAINTAIN_ROLE_OID, Column, Index, KeyPart, Table, is_temporary
from storage.catalog.partitions import subtree


@executes(ast.Reindex)
def reindex(environment: DdlEnvironment, node: ast.Reindex) -> Steps:
    """Execute REINDEX."""
    if node.index:  # The node is an internal step of a REINDEX, for one index.
        yield from _run_step(environment, node)
        return "REINDEX"

    # TABLESPACE can only name the one tablespace that holds tables.
    for option in node.options:
        if option.name in ("verbose", "concurrently"):
            boolean_option(option.name, option.value)
        elif option.name == "tablespace":
            if option.value != "pg_default":
                raise SqlError("42704", f'tablespace "{option.value}" does not exist')
        else:
            message = f'unrecognized REINDEX option "{option.name}"'
            raise SqlError("42601", message, position=option.position)

    # The statement names a table or index, a schema, or the database. The system catalogs have no stored indexes, so
    # REINDEX SYSTEM only checks its arguments.
    principal, database = environment.context.principal, environment.draft.catalog.database
    tables, maintains_all = environment.draft.catalog.all_of(Table), principal.has_privileges_of(MAINTAIN_ROLE_OID)
    if node.relation is not None:
        yield from _reindex_relation(environment, node)
    elif node.kind == "system" and node.concurrently:
        raise SqlError("0A000", "cannot reindex system catalogs concurrently")
    elif node.kind == "schema":
        schema = names.find_schema(environment, node.name or "")
        if not (principal.owns(schema) or maintains_all):
            raise not_owner("schema", schema.name)
        yield from _reindex_tables(environment, node, [item for item in tables if item.schema == schema.oid])
    else:
        if node.name is not None and node.name != environment.context.database_name:
            raise SqlError("0A000", "can only reindex the currently open database")
        if not (principal.owns(database) or maintains_all):
            raise not_owner("database", environment.context.database_name)
        yield from _reindex_tables(environment, node, tables if node.kind == "database" else [])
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


def _with_versions[WithLocale: (Column, KeyPart)](parts: tuple[WithLocale, ...]) -> tuple[WithLocale, ...]:
    return tuple([msgspec.structs.replace(part, locale=part.locale and with_version(part.locale)) for part in parts])


def _reindex_relation(environment: DdlEnvironment, node: ast.Reindex) -> Work:
    """Execute REINDEX INDEX or REINDEX TABLE, which include the partitions."""
    assert node.relation is not None
    names.refuse_system_relation(environment, node.relation, "REINDEX")
    found = names.require_relation(environment, node.relation)
    wanted = Index if node.kind == "index" else Table
    if not isinstance(found, wanted):
        article = "an index" if node.kind == "index" else "a table or materialized view"
        raise SqlError("42809", f'"{found.name}" is not {article}')
    environment.context.principal.require_maintain(found)
    if isinstance(found, Table) and not found.indexes and found.partition_key is None:
        concurrently = " that can be reindexed concurrently" if node.concurrently else " to reindex"
        environment.context.notice("00000", f'table "{found.name}" has no indexes{concurrently}')

    # For a table, all indexes are rebuilt (`chosen` is None). For an index, only it and its copies are.
    table = environment.draft.catalog.table(found.table) if isinstance(found, Index) else found
    catalog = environment.draft.catalog
    tables, chosen = subtree(catalog, table), None
    if isinstance(found, Index):
        if found.operators and node.concurrently:
            raise SqlError("0A000", "concurrent index creation for exclusion constraints is not supported")
        chosen = {found.oid}
        for partition in tables[1:]:  # Parents come before their partitions, so one pass finds every level.
            chosen.update([each.oid for each in catalog.indexes_of(partition) if each.parent in chosen])
    yield from _reindex_tables(environment, node, tables, chosen)


def _reindex_tables(
    environment: DdlEnvironment, node: ast.Reindex, tables: Sequence[Table], chosen: set[int] | None = None
) -> Work:
    """Rebuild the indexes of the tables, or only those whose OIDs are `chosen`."""

    def is_wanted(index: Index) -> bool:
        if chosen is not None:
            return index.oid in chosen
        if not node.concurrently or (index.valid and not index.operators):
            return True
        name = f"{names.schema_of(environment, index).name}.{index.name}"
        kind = "exclusion constraint" if index.valid else "invalid"
        message = f'cannot reindex {kind} index "{name}" concurrently, skipping'
        environment.context.notice("0A000", message, severity="WARNING")
        return False

    yield from _renew_keys(environment, node, tables)
    for table in tables:
        if environment.draft.catalog.table(table.oid).storage == table.storage:
            yield from rebuild_indexes(environment, table.oid, is_wanted, concurrently=node.concurrently)


def rebuild_indexes(
    environment: DdlEnvironment,
    oid: int,
    is_wanted: Callable[[Index], bool] = attrgetter("valid"),
    *,
    concurrently: bool = False,
) -> Work:
    """Rebuild indexes of the table with this OID, now or in `environment.later`. Raise 23505 for duplicates."""
    for _ in make_readable(environment.transaction):  # Each build reads the table again.
        yield []
    table = environment.draft.catalog.table(oid)
    if table.next_index_id + 2 * len(table.indexes) > INDEX_ID_MAX:
        yield from _reset_index_ids(environment, table)
    for index in environment.draft.catalog.indexes_of(table) if table.partition_key is None else ():
        if index.holds_rows or not is_wanted(index):
            continue
        if environment.copier and index.valid and environment.draft.catalog.table(oid).storage != table.storage:
            continue  # The job has rebuilt it together with an earlier index.
        if environment.later is None or is_temporary(oid):
            yield from rebuild_index(environment, index.oid, concurrently=False)
        else:
            environment.later.append(ast.Reindex("index", concurrently=concurrently, index=index.oid))


def _reset_index_ids(environment: DdlEnvironment, table: Table) -> Work:
    """Rewrite a table, because its index ids can start over under a new storage id."""
    names.require_no_pending(environment, table, "REINDEX")
    after = table_rewrite.in_new_storage(environment, table, only_moves=True)
    indexes = [each for each in environment.draft.catalog.indexes_of(table) if not each.holds_rows]
    after = msgspec.structs.replace(after, next_index_id=2 * len(indexes) + 1)
    renumbered = [msgspec.structs.replace(each, index_id=2 * place + 1) for place, each in enumerate(indexes)]
    environment.draft.put(after, *renumbered)
    yield from table_rewrite.rewrite_rows(environment, table, after)


def index_of_step(context: Context, node: ast.Reindex) -> Index | None:
    """Return the index of a later step, or None if it is gone. Raise 42501 if the role may no longer rebuild it."""
    catalog = context.catalog
    if not isinstance(index := catalog.objects.get(node.index), Index):
        return None
    if not (context.principal.owns(catalog.database) or context.principal.owns(catalog.objects[index.schema])):
        context.principal.require_maintain(index)
    return index


def _run_step(environment: DdlEnvironment, node: ast.Reindex) -> Work:
    catalog, index = environment.draft.catalog, index_of_step(environment.context, node)
    if node.copy:
        _take_entries(environment, index, node.copy)
    elif index is None or index.holds_rows:
        return
    elif node.concurrently and index.valid and index.immediate and not index_calls_routine(catalog, index):
        _build_copy(environment, index)
    else:  # A job can neither run routines nor build the index of a deferrable constraint.
        yield from rebuild_index(environment, index.oid, concurrently=node.concurrently and not index.valid)


def _build_copy(environment: DdlEnvironment, index: Index) -> None:
    table = environment.draft.catalog.table(index.table)
    copy = msgspec.structs.replace(
        index,
        oid=environment.draft.new_oid(),
        name=names.choose_name(index.name, None, "ccnew", names.relation_is_taken(environment, index.schema)),
        index_id=table.next_index_id,
        valid=False,
        primary_added_later=False,
        constraint=0,
        parent=0,
    )
    index_jobs.submit(environment, attach(environment, table, copy), copy, "REINDEX CONCURRENTLY")
    assert environment.later is not None
    environment.later.append(ast.Reindex("index", concurrently=True, index=index.oid, copy=copy.oid))


def _take_entries(environment: DdlEnvironment, index: Index | None, copy_oid: int) -> None:
    """Drop the copy of an index, and give its entries to the index. Raise 55000 if DDL has made that impossible."""
    draft = environment.draft
    if not isinstance(copy := draft.catalog.objects.get(copy_oid), Index):
        raise SqlError("55000", "the new index was dropped during REINDEX CONCURRENTLY")
    layout = attrgetter("key", "structure", "valid", "immediate", "holds_rows")
    if index is None or layout(index) != layout(copy) or copy.constraint or copy.parent:
        hint = f'Drop the index "{copy.name}".'
        raise SqlError("55000", "the index was changed during REINDEX CONCURRENTLY", hint=hint)
    table = draft.catalog.table(index.table)
    table = msgspec.structs.replace(table, indexes=tuple([oid for oid in table.indexes if oid != copy_oid]))
    index = msgspec.structs.replace(index, index_id=copy.index_id, has_entry_lists=copy.has_entry_lists)
    draft.apply({table.oid: table, index.oid: index, copy_oid: None})


@executes(ast.Cluster)
def cluster(environment: DdlEnvironment, node: ast.Cluster) -> Steps:
    """Execute CLUSTER."""
    _check_verbose(node.options)
    if node.relation is None:
        for item in [*environment.draft.catalog.objects.values()]:
            if (
                isinstance(item, Table)
                and item.clustered_on in item.indexes
                and environment.context.principal.may_maintain(item)
            ):
                yield from _put_in_order(environment, item)
        return "CLUSTER"
    table = names.require_relation(environment, node.relation)
    if not isinstance(table, Table):
        raise SqlError("42809", f'"{table.name}" is not a table or materialized view')
    environment.context.principal.require_maintain(table)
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
    """Rebuild a table's indexes. Rewrite it if it is clustered on a primary key that is a separate index."""
    names.require_no_pending(environment, table, "CLUSTER")
    if table.row_key or table.primary_key is None or table.primary_key.index != table.clustered_on:
        yield from rebuild_indexes(environment, table.oid)
    else:
        yield from table_rewrite.cluster_on_primary_key(environment, table)


def _check_verbose(options: Sequence[Option]) -> None:
    for option in options:
        if option.name != "verbose":
            message = f'unrecognized CLUSTER option "{option.name}"'
            raise SqlError("42601", message, position=option.position)
        boolean_option(option.name, option.value)
