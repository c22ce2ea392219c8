"""The relations of Boreal's own schema `sys`, for information that has no PostgreSQL equivalent.

The docstring of each row function is the relation's user-facing description.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from frontend.evaluation.context import Context
from frontend.evaluation.system_information import JournalColumn, JournalRange
from frontend.sql.plan.virtual_relations import Condition, VirtualScanRequest
from frontend.sql.system_catalog.object_ddl import schema_name
from frontend.sql.system_catalog.registry import Row, batches_of, rows_by_process, rows_of
from frontend.sql.system_catalog.relations import CLASS_OID
from frontend.sql.system_catalog.sessions import sees_session_of, sessions_and_streams
from frontend.sql.system_catalog.sizes import database_size, sees_all_rows, table_sizes, whole_pages
from frontend.transaction.region_waits import CAUSES
from frontend.types.datetime import UNIX_EPOCH_MICROSECONDS
from storage.catalog.objects import READ_ALL_STATS_ROLE_OID, Table
from storage.encoding import keys


@rows_of("sys", "settings", from_catalog=False)
def _settings(context: Context) -> Iterator[Row]:
    """The configuration parameters of this session, as in pg_settings."""
    for setting in context.system.settings():
        yield (setting.name, setting.setting, setting.unit, setting.source, setting.context)


@rows_of("sys", "jobs", from_catalog=False)
def _jobs(context: Context) -> Iterator[Row]:
    """Jobs of CONCURRENTLY and ASYNC statements, and of DDL on very large tables, until half an hour after they end.

    `status` is `submitted`, `processing`, `completed`, `failed` or `cancelled`. `job_type` is `INDEX_BUILD`,
    `VALIDATE_CONSTRAINT` or `TABLE_REWRITE`, and the object is the index or the table. Jobs of other roles are shown
    without details. Members of pg_read_all_stats see the details of all jobs, except for error messages.
    """
    for job in context.system.jobs():
        if job.database != context.catalog.database_oid:
            continue
        about: Row = (None, job.kind, None, None, None)
        if sees_session_of(context, job.role):
            details: str | None = f"{job.rows_done} of {job.rows_total} rows"
            if job.details:  # An error can quote rows.
                details = job.details if context.principal.has_privileges_of(job.role) else None
            about = (details, job.kind, CLASS_OID, job.index_oid, job.index_name)
        yield (job.job_id, job.status, *about, job.started_at, job.updated_at)


@rows_by_process("sys", "sessions")
def _sessions(context: Context, process_id: int) -> Iterator[Row]:
    """The node and region that serve each session in pg_stat_activity. Join the two with `USING (pid)`.

    `principal` is the ARN that signed the session's IAM token. It is visible to the roles that may see its query.
    """
    for node in context.system.activity(process_id):
        for session in sessions_and_streams(node):
            principal = session.principal if sees_session_of(context, session.role) else None
            yield (session.process_id, node.node_id, node.name, principal, node.region or None)


@rows_by_process("sys", "locks")
def _locks(context: Context, process_id: int) -> Iterator[Row]:
    """The main columns of pg_locks, with the node and region of the session that holds or awaits each lock.

    `blocked_by` is the result of `pg_blocking_pids` for a lock that is not granted.
    """
    locks = context.system.locks(process_id)
    places: dict[int, Row] = {}
    for node in context.system.activity(process_id):
        places |= {each.process_id: (node.node_id, node.name, node.region or None) for each in node.sessions}
    for lock in locks:
        waits_since = None if lock.waits_since is None else lock.waits_since + UNIX_EPOCH_MICROSECONDS
        blockers = None if lock.granted else context.system.blocking(lock.process_id)
        yield (
            lock.process_id, lock.locktype, lock.database, lock.relation, lock.transactionid, lock.classid, lock.objid,
            lock.objsubid, lock.mode, lock.granted, waits_since, blockers, *places.get(lock.process_id, (None,) * 3),
        )  # fmt: skip


@rows_of("sys", "statements", from_catalog=False)
def _statements(context: Context) -> Iterator[Row]:
    """The main columns of pg_stat_statements, with one row for each statement on each node.

    A role sees the statements of the roles whose sessions it may see. This relation needs no extension, and no role can
    put a view of its own in its place. Tools should read it, and group by `userid`, `dbid` and `queryid` for totals.
    The columns whose names end in `_ms` are the [waits for other regions](../concepts/regions.md#finding-waits).
    """
    for node in context.system.statements():
        for each in node.rows:
            if sees_session_of(context, each.role):
                yield (
                    each.role, each.database, each.text, each.calls, each.total_ms, each.mean_ms, each.bytes_read,
                    each.bytes_written, *each.dpus[1:3], sum(each.dpus), *each.region_waits_ms[: len(CAUSES)],
                    each.number, each.max_ms, node.node_id, node.name, node.region or None,
                )  # fmt: skip


@rows_of("sys", "storage", from_catalog=False)
def _storage(context: Context) -> Iterator[Row]:
    """The storage id and index id of each table and index, and the bytes in its live keys and values."""
    catalog = context.catalog
    for item in catalog.all_of(Table):
        schema = schema_name(catalog, item)
        sizes = table_sizes(context, item)
        size = sizes.get(keys.prefix(item.storage, 0), 0)
        yield (schema, item.name, item.oid, item.storage, None, 0, size)
        for index in catalog.indexes_of(item):
            if not index.holds_rows:
                size = sum([sizes.get(keys.prefix(item.storage, each), 0) for each in index.index_ids])
                yield (schema, item.name, item.oid, item.storage, index.name, index.index_id, size)


@rows_of("sys", "lock_moves", from_catalog=False)
def _lock_moves(context: Context) -> Iterator[Row]:
    """The tables of this database whose row locks [move between regions](../concepts/regions.md#tables-that-move).

    `moves` counts how often this region's nodes have waited for another region to lock rows of the table. A node's
    count begins again when it starts, and when the table is truncated or rewritten. A role sees the tables of which it
    may read all rows, and a member of pg_read_all_stats sees all.
    """
    catalog, moves = context.catalog, context.system.lock_moves()
    for item in catalog.all_of(Table):
        if item.storage in moves and sees_all_rows(context.principal, item):
            yield (schema_name(catalog, item), item.name, item.oid, moves[item.storage])


@rows_of("sys", "ranges", from_catalog=False)
def _ranges(context: Context) -> Iterator[Row]:
    """The replicas of each key range, in key order. See [Ranges](scale-out.md#ranges).

    It has rows only in a cluster with storage nodes, and only for members of pg_read_all_stats. `begins_in` names the
    table or index of the range's first key, and is null for the first range and if that table has been dropped. `state`
    is `building`, `serving`, `leaving` or `unreachable`. The rates are those of the replica over about three seconds. A
    read is one request of a gateway, plus one for every 64 rows, and a write is one row or index entry.
    """
    if context.principal.has_privileges_of(READ_ALL_STATS_ROLE_OID):
        overview = context.system.ranges()
        regions = {node.name: node.region for node in overview.nodes}
        for each in overview.ranges:
            replicas: list[Row] = [
                (
                    one.node,
                    regions.get(one.node),
                    one.state,
                    one.events_behind,
                    one.reads_per_second,
                    one.writes_per_second,
                )
                for one in each.replicas
            ]
            for replica in replicas or [(None,) * 6]:
                yield (each.name, each.begins_in or None, each.size_bytes, *replica)


_EVERYTHING = 0, 2**64
_NOTHING = 1, 0
_RANGES = (JournalColumn.POSITION, JournalColumn.LSN, JournalColumn.COMMITTED_AT)
_NAMES = (JournalColumn.SCHEMA, JournalColumn.TABLE)


@batches_of("sys", "journal", conditioned=("position", "lsn", "committed_at", "schema", "table"), order="position")
def _journal(context: Context, reading: VirtualScanRequest) -> Iterable[list[Row]]:
    """Every row change in commit order, with its author and time. See [Change history](../guides/history.md)."""
    return context.system.changes(_journal_range(reading), reading.columns, is_reversed=reading.is_reversed)


@batches_of("sys", "schema_changes", conditioned=("position", "committed_at"), order="position")
def _schema_changes(context: Context, reading: VirtualScanRequest) -> Iterable[list[Row]]:
    """The objects that DDL has created, altered or dropped. See [Change history](history.md#ddl)."""
    return context.system.changes(_journal_range(reading), frozenset(), is_reversed=reading.is_reversed, is_ddl=True)


def _journal_range(reading: VirtualScanRequest) -> JournalRange:
    ranges = dict.fromkeys(_RANGES, _EVERYTHING)
    names: dict[JournalColumn, frozenset[str] | None] = dict.fromkeys(_NAMES)
    for condition in reading.conditions:
        column = JournalColumn(condition.position)
        if column in ranges:
            low, high = _range_of(condition)
            ranges[column] = max(ranges[column][0], low), min(ranges[column][1], high)
        else:
            wanted = frozenset(condition.values or ())
            before = names[column]
            names[column] = wanted if before is None else wanted & before
    low, high = ranges[JournalColumn.COMMITTED_AT]
    times = low - UNIX_EPOCH_MICROSECONDS, high - UNIX_EPOCH_MICROSECONDS
    return JournalRange(
        ranges[JournalColumn.POSITION],
        ranges[JournalColumn.LSN],
        times,
        names[JournalColumn.SCHEMA],
        names[JournalColumn.TABLE],
    )


@batches_of("sys", "conflicts", conditioned=("occurred_at",))
def _conflicts(context: Context, reading: VirtualScanRequest) -> Iterable[list[Row]]:
    """The most recent transactions of each node that failed with a row or schema conflict.

    Each row also identifies the transaction that won the conflict. See [Conflicts](history.md#conflicts-sysconflicts).
    """
    return context.system.conflicts()


def _range_of(condition: Condition) -> tuple[int, int]:
    """Return the inclusive range of values that can satisfy a condition. A NULL operand gives an empty range."""
    values = [value for value in condition.values or () if value is not None]
    if not values:
        return _NOTHING
    low, high = _EVERYTHING
    operator = condition.operator
    if operator == "in":
        return min(values), max(values)
    if operator in (">", ">="):
        low = values[0] + (operator == ">")
    else:
        high = values[0] - (operator == "<")
    return low, high


@rows_of("sys", "webhooks", from_catalog=False)
def _webhooks(context: Context) -> Iterator[Row]:
    """The webhooks that receive changes, with each one's delivery position and current error.

    Visible only to superusers, because URLs may contain secrets.
    """
    return iter(context.system.webhooks() if context.principal.is_superuser else ())


@rows_of("sys", "webhook_failures", from_catalog=False)
def _webhook_failures(context: Context) -> Iterator[Row]:
    """Webhook messages for which every delivery attempt failed.

    `sys.resend_webhook_failures` sends them again, and they are removed once they are delivered.
    """
    return iter(context.system.webhook_failures() if context.principal.is_superuser else ())


@batches_of("sys", "usage", conditioned=())
def _usage(context: Context, reading: VirtualScanRequest) -> Iterator[list[Row]]:
    """The work of all nodes by hour, role, database and application. See [Cost and usage](../guides/usage.md).

    A row without a role has the stored bytes of a database. A role sees the roles whose sessions it may see.
    """
    sees_all, database = context.principal.has_privileges_of(READ_ALL_STATS_ROLE_OID), context.catalog.database
    for start, rows, stored in context.system.usage():
        hour = start * 1_000_000 + UNIX_EPOCH_MICROSECONDS
        found = [(hour, *row[1:], sum(row[-4:]), None) for row in rows if sees_session_of(context, row[0])]
        if stored is None:
            shown = context.catalog.databases if sees_all else [database]
            stored = {each.name: database_size(context, each.oid) for each in shown}
        elif not sees_all:
            stored = {name: whole_pages(size) for name, size in stored.items() if name == database.name}
        found += [(hour, None, name, None, 0, 0, 0, 0.0, 0.0, 0.0, 0.0, 0.0, stored[name]) for name in sorted(stored)]
        yield found
