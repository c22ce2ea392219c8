"""The pg_stat_* and pg_statio_* relations.

Rows are counted as they are written, for committed transactions only, and every node counts the same writes. The
counters are reset when the node restarts, like PostgreSQL's after a crash. An UPDATE that changes the primary key
counts as a delete and an insert. Scans are not counted, because that would add cost to every scan. Counters that Boreal
does not maintain are 0, as after pg_stat_reset, and the times of events that never occurred are NULL. A database's row
counters are the sums over its tables, including dropped ones; its transaction and session counters cover only the node
that is queried.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from decimal import Decimal

from frontend.access.privileges import may_reveal_values
from frontend.builtin import catalog_rows
from frontend.evaluation.context import Context
from frontend.evaluation.system_information import TableActivity
from frontend.sql.system_catalog.object_ddl import schema_name
from frontend.sql.system_catalog.registry import Row, rows_of
from frontend.sql.system_catalog.sessions import POSTGRES_EPOCH_US
from frontend.types import oids
from frontend.types.arrays import AnyArray
from frontend.types.floats import round_to_float4
from frontend.types.registry import type_by_oid
from storage.catalog.objects import Index, Sequence, Table

_SHARED = (0, None)
"""(OID, name) of the pg_stat_database row for objects that are in no database."""

RowsFunction = Callable[[Context], Iterator[Row]]


def postgres_time(unix_us: int | None) -> int | None:
    """Convert microseconds since the Unix epoch to a timestamptz value. None stays None."""
    return None if unix_us is None else unix_us - POSTGRES_EPOCH_US


def analyze_count(activity: TableActivity) -> int:
    """Return 1 if the table has been analyzed, otherwise 0. Only the last ANALYZE is recorded."""
    return int(activity.analyzed_at is not None)


def _tables(context: Context) -> Iterator[tuple[str, Table]]:
    for item in context.catalog.all_of(Table):
        yield schema_name(context.catalog, item), item


@rows_of("pg_catalog", "pg_stat_all_tables", "pg_stat_user_tables", from_catalog=False)
def _pg_stat_tables(context: Context) -> Iterator[Row]:
    for schema, table in _tables(context):
        activity = context.system.table_activity(table)
        yield (
            table.oid, schema, table.name, 0, None, 0, 0, None, 0, activity.inserted, activity.updated,
            activity.deleted, 0, 0, activity.live, 0, activity.changed, 0, None, None,
            postgres_time(activity.analyzed_at), postgres_time(activity.auto_analyzed_at), 0, 0,
            analyze_count(activity), activity.auto_analyze_count,
        )  # fmt: skip


@rows_of("pg_catalog", "pg_stats", from_catalog=False)
def _pg_stats(context: Context) -> Iterator[Row]:
    """Yield the statistics collected by ANALYZE or automatically, for the columns that the role may select."""
    for schema, table in _tables(context):
        now = context.authority.objects.get(table.oid)
        if not isinstance(now, Table) or now.storage != table.storage:
            continue  # An old snapshot must not expose samples of rows or columns that have been removed.
        for known in context.system.column_values(table):
            if now.columns[known.number - 1].dropped or not may_reveal_values(
                context.principal, table, (known.number,)
            ):
                continue
            column = table.columns[known.number - 1]
            length = type_by_oid(column.type).length
            common, bounds = [
                AnyArray(values, column.type) if values else None for values in (known.common, known.bounds)
            ]
            nulls, distinct = round_to_float4(known.nulls), round_to_float4(known.distinct)
            frequencies = [round_to_float4(each) for each in known.frequencies] or None
            correlation = None if known.correlation is None else round_to_float4(known.correlation)
            yield (
                schema, table.name, column.name, False, nulls, length if length > 0 else known.width, distinct, common,
                frequencies, bounds, correlation, None, None, None, None, None, None,
            )  # fmt: skip


@rows_of("pg_catalog", "pg_stat_xact_all_tables", "pg_stat_xact_user_tables")
def _pg_stat_xact_tables(context: Context) -> Iterator[Row]:
    for schema, table in _tables(context):
        yield (table.oid, schema, table.name, 0, 0, 0, 0, 0, 0, 0, 0, 0)


@rows_of("pg_catalog", "pg_statio_all_tables", "pg_statio_user_tables")
def _pg_statio_tables(context: Context) -> Iterator[Row]:
    for schema, table in _tables(context):
        yield (table.oid, schema, table.name, 0, 0, 0, 0, None, None, None, None)


def _indexes(context: Context) -> Iterator[tuple[str, Table, Index]]:
    catalog = context.catalog
    for item in catalog.all_of(Index):
        yield schema_name(catalog, item), catalog.table(item.table), item


@rows_of("pg_catalog", "pg_stat_all_indexes", "pg_stat_user_indexes")
def _pg_stat_indexes(context: Context) -> Iterator[Row]:
    for schema, table, index in _indexes(context):
        yield (table.oid, index.oid, schema, table.name, index.name, 0, None, 0, 0)


@rows_of("pg_catalog", "pg_statio_all_indexes", "pg_statio_user_indexes")
def _pg_statio_indexes(context: Context) -> Iterator[Row]:
    for schema, table, index in _indexes(context):
        yield (table.oid, index.oid, schema, table.name, index.name, 0, 0)


@rows_of("pg_catalog", "pg_statio_all_sequences", "pg_statio_user_sequences")
def _pg_statio_sequences(context: Context) -> Iterator[Row]:
    for item in context.catalog.all_of(Sequence):
        yield (item.oid, schema_name(context.catalog, item), item.name, 0, 0)


@rows_of("pg_catalog", "pg_stat_database", from_catalog=False)
def _pg_stat_database(context: Context) -> Iterator[Row]:
    sessions = Counter(session.database for node in context.system.activity() for session in node.sessions)
    databases = [(database.oid, database.name) for database in context.catalog.databases]
    for oid, name in (_SHARED, *databases):
        activity = context.system.database_activity(oid)
        yield (
            oid, name, sessions[oid], activity.committed, activity.rolled_back, 0, 0, 0, 0, activity.inserted,
            activity.updated, activity.deleted, 0, activity.temporary_files, activity.temporary_bytes,
            activity.deadlocks, None, None, 0.0, 0.0, 0.0, 0.0, 0.0, activity.sessions, 0, 0, 0, None,
        )  # fmt: skip


@rows_of("pg_catalog", "pg_stat_database_conflicts")
def _pg_stat_database_conflicts(context: Context) -> Iterator[Row]:
    """Yield zeros for each database: recovery never cancels a statement."""
    for database in context.catalog.databases:
        yield (database.oid, database.name, 0, 0, 0, 0, 0, 0)


def _idle_process(name: str) -> RowsFunction:
    """Return the row function for the statistics view of a PostgreSQL component that Boreal lacks.

    Its single row reports no activity since the node started.
    """
    zeros = {oids.INT4: 0, oids.INT8: 0, oids.FLOAT8: 0.0, oids.NUMERIC: Decimal(0)}

    def rows(context: Context) -> Iterator[Row]:
        columns, started = catalog_rows.catalog_relations()[name].columns, context.system.started_us()
        yield tuple([started if column.name == "stats_reset" else zeros.get(column.type) for column in columns])

    return rows


for _name in ("pg_stat_archiver", "pg_stat_bgwriter", "pg_stat_recovery_prefetch", "pg_stat_wal"):
    rows_of("pg_catalog", _name, from_catalog=False)(_idle_process(_name))
