"""CREATE INDEX CONCURRENTLY and REINDEX CONCURRENTLY: start an index build that allows writes, and wait for it.

    DDL ──COMMIT──▶ job ──▶ wait until it ends ──▶ CommandComplete, or the job's error
                     └ cancel, terminate, timeout ──▶ the job is canceled too; the index remains, marked invalid

The node runs the build (`frontend.services.jobs.index_builds`), so it continues after a disconnect or a crash.
A plain CREATE INDEX at a stateless gateway is such a job too, if its entries might not fit into one transaction.

REINDEX, CLUSTER and VACUUM FULL of many tables run here too, because they commit after each index. They would otherwise
keep all tables locked, and could exceed the size limit of a transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import TYPE_CHECKING

from frontend.builtin.extensions import VECTOR_METHODS
from frontend.errors import SqlError
from frontend.evaluation.ddl_report import DdlReport
from frontend.locks.modes import DDL_SHARE
from frontend.locks.table import QUEUED_ROUND_TRIPS, LockConflict
from frontend.offload.tasks import Signal
from frontend.session.commands.ddl import SessionEnvironment, execute_ddl, require_alone
from frontend.session.commands.event_triggers import EventTriggers
from frontend.session.commands.lock_table import has_writers
from frontend.sql.ddl.maintenance.reindex_cluster import index_of_step
from frontend.sql.ddl.table_parts.index_jobs import defer
from frontend.sql.ddl.table_parts.table_rewrite import table_bytes
from frontend.sql.parser import ast
from storage.catalog.objects import Index, Table

if TYPE_CHECKING:
    from frontend.services.plans.plan_cache import Arguments
    from frontend.session.state.client import Client
    from storage.mvcc.index_jobs import Job

QUEUED_SECONDS = 0.05
"""How long the DDL stays queued for the table lock per attempt. New writers wait behind it for this long."""


INDEX_ROOM_FACTOR = 4
"""The room for building an index in one transaction, in sizes of its table. The sort needs a copy of the entries."""

CANCEL_SECONDS_MAX = 30.0
PAUSE_SECONDS_MAX = 1.0
POLL_SECONDS_MIN = 0.002
POLL_SECONDS_MAX = 0.1

Concurrent = ast.CreateIndex | ast.Reindex | ast.Vacuum | ast.Cluster


class JobFailed(SqlError):
    """The error of a job that failed or was canceled, as opposed to an error of the statement that waits for it."""


def commits_itself(client: Client, node: Concurrent, arguments: Arguments) -> bool:
    """Check whether a statement needs `run`."""
    if isinstance(node, ast.CreateIndex):
        return node.concurrently or _needs_job(client, node, arguments)
    if isinstance(node, ast.Vacuum):
        return not node.analyze_only and any(option.name == "full" for option in node.options)
    return node.relation is None or (not isinstance(node, ast.Cluster) and node.concurrently)


def _needs_job(client: Client, node: ast.CreateIndex, arguments: Arguments) -> bool:
    if client.services.backend.remote is None or not client.block.statement.is_alone or node.asynchronous:
        return False
    try:
        table = client.services.planner.resolve_relation(client.context, node.relation)
    except SqlError:
        return False  # the DDL statement reports the error
    if not isinstance(table, Table) or node.method in VECTOR_METHODS:
        return False
    if EventTriggers(client, node).tag:
        return False  # A trigger must be able to undo the statement, which a rewrite job allows.
    size_bytes = table_bytes(client.view.store, client.view.snapshot, table)
    return size_bytes * INDEX_ROOM_FACTOR > SessionEnvironment(client, arguments).room_bytes()


def run(client: Client, node: Concurrent, arguments: Arguments) -> Generator[Signal, None, str]:
    """Commit the DDL, wait for its index builds, do the same for its later steps, and return the command tag.

    Raises:
        SqlError: Any error of the DDL or of the build; 25001 inside a transaction block or pipeline; 57014 if canceled.
    """
    block = client.block
    what = require_alone(client, node)
    if block.transaction is not None and block.transaction.must_propose:
        raise SqlError("25001", f"{what} cannot be executed within a pipeline")
    # Use READ COMMITTED regardless of the session's level, so that the DDL waits instead of failing on a conflict.
    block.modes.serializable, block.modes.read_committed, block.is_used = False, True, True
    environment, triggers = SessionEnvironment(client, arguments), EventTriggers(client, node)
    tag = yield from client.runner.until_committed(lambda: _define(client, node, environment, triggers))
    for job in environment.submitted:
        yield from until_over(client, job)
    for step in environment.later or ():
        yield from run(client, step, arguments)
    if triggers.tag:
        yield from client.runner.until_committed(triggers.end)
    return str(tag)


def must_defer(client: Client, node: ast.CreateIndex) -> bool:
    """Check whether a CREATE INDEX ASYNC is a transaction of its own that would have to wait for open writers.

    If so, the caller uses `run_deferred`, which commits without waiting for them.
    """
    block = client.block
    if block.has_several or block.modes.read_only or (block.transaction is not None and block.transaction.must_propose):
        return False
    table = client.services.planner.resolve_relation(client.context, node.relation)
    return has_writers(block.current(), table.oid)


def run_deferred(client: Client, node: ast.CreateIndex, arguments: Arguments) -> Generator[Signal, None, list[Job]]:
    """Commit a CREATE INDEX ASYNC without waiting for the table's writers.

    Return a list with its job, or an empty list if the statement was skipped.
    """
    environment = SessionEnvironment(client, arguments, locks_changes=False)

    def define(report: DdlReport | None) -> Generator[Signal]:
        environment.submitted.clear()
        yield from execute_ddl(client, node, environment, report)
        for job in environment.submitted:
            defer(environment, job, client.services.backend.node_id)

    yield from client.runner.until_committed(lambda: EventTriggers(client, node).execute(define))
    return environment.submitted


def _define(
    client: Client, node: Concurrent, environment: SessionEnvironment, triggers: EventTriggers
) -> Generator[Signal, None, str]:
    transaction = client.block.current()
    if transaction.read_only and not isinstance(node, ast.Vacuum):
        kind = "CREATE INDEX" if isinstance(node, ast.CreateIndex) else type(node).__name__.upper()
        raise SqlError("25006", f"cannot execute {kind} in a read-only transaction")
    yield from triggers.start()
    yield from _lock_table_with_backoff(client, node)

    def define(report: DdlReport | None) -> Generator[Signal, None, str]:
        environment.submitted.clear()
        environment.later = None if client.context.is_rollback_only else []
        return (yield from execute_ddl(client, node, environment, report))

    return (yield from triggers.run(define))


def _lock_table_with_backoff(client: Client, node: Concurrent) -> Generator[Signal]:
    """Lock the table against writers without stalling them for long.

    An open transaction can hold the table for a long time, and new writers would queue behind this request. The request
    therefore stays queued only briefly, and is repeated with exponential backoff.
    """
    if isinstance(node, ast.CreateIndex):
        table = client.services.planner.resolve_relation(client.context, node.relation)
        if not isinstance(client.context.catalog.objects.get(oid := table.oid), Table):
            return  # the DDL statement reports the error
        client.context.principal.require_owner(table)
    elif isinstance(node, ast.Reindex) and node.concurrently and (index := index_of_step(client.context, node)):
        oid = index.table
    else:
        return
    transaction, lock_wait = client.block.current(), client.lock_wait
    row_locks, pause = transaction.lock_manager, QUEUED_SECONDS
    if row_locks is None or not has_writers(transaction, oid):
        return
    queued_seconds = QUEUED_SECONDS + QUEUED_ROUND_TRIPS * row_locks.round_trip_seconds
    lock_wait.begin("relation")
    is_granted = False
    try:
        while not is_granted:
            waiter = row_locks.wait(LockConflict(oid, DDL_SHARE), transaction, _nothing)
            try:
                yield min(lock_wait.pause(), queued_seconds)
            finally:
                is_granted = waiter.is_granted
                if not is_granted:
                    row_locks.cancel_wait(waiter)
            if not is_granted:
                yield min(lock_wait.pause(), pause)
                pause = min(2 * pause, PAUSE_SECONDS_MAX)
    finally:
        lock_wait.end(is_granted=is_granted)


def _nothing() -> None:
    """Ignore the wake-up for a granted lock; the session polls for it shortly afterward."""


def until_over(client: Client, job: Job) -> Generator[Signal]:
    """Wait for a job as `wait_for` does, and cancel it if the statement is canceled."""
    awaited = client.services.index_builds.awaited
    awaited[process_id := client.connection.startup.process_id] = job.index
    try:
        yield from wait_for(client, lambda: job)
    except SqlError as error:
        if error.sqlstate == "57014":
            client.services.index_builds.cancel(job.index)
            # A client that gets an error may repeat the statement, which would convert the rows twice.
            if job.is_rewrite and (yield from _has_completed(client, job)):
                return
        raise
    finally:
        awaited.pop(process_id, None)


def _has_completed(client: Client, job: Job) -> Generator[float, None, bool]:
    """Wait for the outcome of a job that is being canceled. Raise 40003 if that remains unknown."""
    for _ in range(round(CANCEL_SECONDS_MAX / POLL_SECONDS_MAX)):
        if (found := client.services.index_builds.find(job.index)) is not None and found.job.is_over:
            return found.job.status == "completed"
        yield POLL_SECONDS_MAX
    raise SqlError("40003", f"job {job.job_id} has not stopped yet", hint="Check its status in sys.jobs.")


def wait_for(client: Client, find: Callable[[], Job | None]) -> Generator[float]:
    """Wait until the job that `find` returns has ended, yielding the seconds to sleep between polls.

    Raises:
        JobFailed: The job's error if it failed; 57014 if it was canceled.
        SqlError: 42704 if the job does not exist.
    """
    builds, pause = client.services.index_builds, POLL_SECONDS_MIN
    job = find()
    while job is not None:
        found = builds.find(job.index)
        if found is None or found.job.job_id != job.job_id:
            break
        if found.job.is_over:
            _raise_failure(client, found.job)
            return
        builds.poll_job(found)
        yield pause
        pause = min(1.5 * pause, POLL_SECONDS_MAX)
    raise SqlError("42704", "there is no such job, or it ended a while ago")


def _raise_failure(client: Client, job: Job) -> None:
    is_visible = job.role == client.context.session_role_oid or client.context.principal.has_privileges_of(job.role)
    if job.status != "completed" and not is_visible:
        # The reason can contain values of rows, and every role sees job ids in sys.jobs.
        raise JobFailed("42501", f"job {job.job_id} did not complete, and its details are hidden from this role")
    if job.status == "cancelled":
        raise JobFailed("57014", f"the job for the {'table' if job.is_rewrite else 'index'} {job.name} was cancelled")
    if job.status == "failed":
        objects = client.block.newest.catalog.objects
        table, index = objects.get(job.table), objects.get(job.index)
        error = JobFailed(job.sqlstate, job.message, detail=job.detail)
        vars(error).update(job.error_fields)
        if error.sqlstate == "23505" and isinstance(table, Table) and job.kind == "INDEX_BUILD":
            error.schema, error.table = objects[table.schema].name, table.name
            error.constraint = index.name if isinstance(index, Index) else job.name.removeprefix(f"{error.schema}.")
        raise error
