"""Dispatch of utility statements (SET, SHOW, PREPARE, cursors, EXPLAIN, DDL, …) through a table of handlers.

    run(client, node, text, arguments) ──▶ CommandResult(tag, and columns and rows if the command returns any)

A statement that is neither a query nor handled here is rejected with 0A000, naming the statement.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING, Any, cast

import msgspec

from frontend.access.privileges import Principal, denied, object_kind, restricted
from frontend.errors import SqlError, unsupported
from frontend.evaluation.ddl_report import DdlReport
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.offload.tasks import TICK, Signal
from frontend.services.plans.plan_cache import NO_ARGUMENTS, PLANNABLE, Arguments, PlannedStatement
from frontend.session.commands import concurrent_index, cursors, lock_table, rewrite_jobs, routines, transactions
from frontend.session.commands.audit import note_ddl
from frontend.session.commands.ddl import DDL_STATEMENTS, SessionEnvironment, execute_ddl
from frontend.session.commands.event_triggers import EventTriggers
from frontend.session.commands.explain import explain_columns, explain_statement
from frontend.session.state import as_of, identity
from frontend.session.state.clock import postgres_now
from frontend.session.state.open_transactions import is_exported
from frontend.session.state.prepared import PreparedStatement
from frontend.settings import read_only
from frontend.settings.privileges import may_examine, require_examinable
from frontend.sql.binder.procedures import procedure_columns
from frontend.sql.binder.types import Types
from frontend.sql.ddl.arguments.setting_values import written_value
from frontend.sql.ddl.command_tags import command_name
from frontend.sql.dsql.checks import check_syntax
from frontend.sql.executor.state import ExecutionState
from frontend.sql.parser import ast
from frontend.sql.parser.ast.base import nodes
from frontend.sql.plan.logical import Column
from frontend.stream.slots import position_of_snapshot
from frontend.transaction.limits import TransactionTooLarge
from frontend.transaction.write_only_buffer import WriteOnlyBuffer
from frontend.types import oids
from frontend.types.registry import type_by_oid
from storage.catalog.objects import CHECKPOINT_ROLE_OID, Table, View, is_temporary
from storage.catalog.partitions import with_descendants
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.session.state.client import Client
    from storage.catalog.objects import Relation

NESTING_MAX = 100
"""The maximum depth of prepared statements that execute one another."""

Steps = Generator[Signal, None, "CommandResult"]


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The result of a utility statement.

    Attributes:
        columns: The result columns, or None if the command returns only its tag.
        formats: Format codes for a simple query whose rows are not text (FETCH from a BINARY cursor).
    """

    tag: str
    columns: Sequence[Column] | None = None
    rows: Sequence[Sequence[Any]] = ()
    formats: tuple[int, ...] = ()


def text_column(name: str) -> Column:
    """Return a result column of type text."""
    return Column(id=0, name=name, type=oids.TEXT)


READING = frozenset({
    ast.Call, ast.CloseCursor, ast.Deallocate, ast.DeclareCursor, ast.Discard, ast.Do, ast.Execute, ast.Explain,
    ast.Fetch, ast.Listen, ast.Prepare, ast.Reset, ast.Set, ast.SetConstraints, ast.SetTransaction, ast.Show,
    ast.Transaction, ast.Unlisten,
})  # fmt: skip
"""The utility statements that a read-only session may run. What they contain or set is checked separately."""

_JOB_COLUMNS = (text_column("job_id"),)
"""Result columns of CREATE INDEX ASYNC and ALTER TABLE ASYNC."""

_CALL_COLUMNS = (Column(id=0, name="succeeded", type=oids.BOOL),)
"""Result columns of CALL sys.wait_for_job."""


def run(client: Client, node: ast.Statement, text: str, arguments: Arguments = NO_ARGUMENTS) -> Steps:
    """Run a utility statement as part of a task, and write it to the audit log if it is DDL.

    A handler whose statement can conflict with other transactions runs it through `Runner.execute`.

    Raises:
        SqlError: Any error of the statement; 0A000 if it is not supported.
    """
    if client.context.is_read_only_session and type(node) not in READING and not _is_tried(client, node):
        raise read_only.refused(f"execute {command_name(node)}")
    if client.context.is_restricted:
        if isinstance(node, ast.Prepare | ast.Deallocate | ast.Listen | ast.Unlisten | ast.CloseCursor):
            raise restricted(f"execute {command_name(node)}")
        if isinstance(node, ast.DeclareCursor) and node.hold:
            raise restricted("create a cursor WITH HOLD")
    if client.services.options.profile.is_strict:
        check_syntax(client.context, node)
    if isinstance(node, ast.Fetch | ast.Notify | ast.Prepare):  # other statements that do work wait in `Runner.execute`
        yield from client.throttle.wait()
    result: CommandResult
    if (handler := HANDLERS.get(type(node))) is None or isinstance(node, ast.Listen | ast.Checkpoint):
        client.block.settle()  # These statements use the storage view directly.
    if handler is not None:
        begun = handler(client, node, arguments)
        result = begun if isinstance(begun, CommandResult) else (yield from begun)
    elif isinstance(node, DDL_STATEMENTS):
        target = rewrite_jobs.target_of(client, node)
        try:
            result = yield from _dispatch_ddl(client, node, arguments)
        except TransactionTooLarge as error:
            if target is None:
                raise
            error.__traceback__ = None  # It would keep the attempt's rows for as long as the job takes.
            result = CommandResult(command_name(node))
            yield from rewrite_jobs.submit_and_wait(client, target, text, result.tag)
    else:
        raise unsupported(command_name(node))
    note_ddl(client, node, text)
    return result


def _dispatch_ddl(client: Client, node: ast.Statement, arguments: Arguments) -> Steps:
    if isinstance(node, concurrent_index.Concurrent) and concurrent_index.commits_itself(client, node, arguments):
        return CommandResult((yield from concurrent_index.run(client, node, arguments)))
    if isinstance(node, ast.CreateIndex) and node.asynchronous and concurrent_index.must_defer(client, node):
        jobs = yield from concurrent_index.run_deferred(client, node, arguments)
        return CommandResult("CREATE INDEX", _JOB_COLUMNS, [(job.job_id,) for job in jobs])
    work = partial(EventTriggers(client, node).execute, partial(_run_ddl, client, node, arguments))
    # Once the client has a job's ID, the statement can no longer be retried.
    is_job = isinstance(node, ast.CreateIndex | ast.AlterTable) and node.asynchronous
    result: CommandResult = (
        yield from client.runner.until_committed(work) if is_job and client.block.statement.is_alone else work()
    )
    yield TICK  # Each statement of a pipeline begins a new time slice, so a slow one must end its own.
    return result


def _is_tried(client: Client, node: ast.Statement) -> bool:
    """Check whether a statement is DDL that a rollback-only session may run.

    Unless the node is disposable, it must be in a transaction block, which excludes all that acts before COMMIT, such
    as DROP DATABASE … FORCE.
    """
    is_harmless = client.block.state.in_block or client.services.options.is_disposable
    return client.context.tries_changes and is_harmless and isinstance(node, DDL_STATEMENTS)


def columns_of(client: Client, node: ast.Statement | None, types: Sequence[int]) -> Sequence[Column] | None:
    """Return the result columns of a utility statement for Describe, or None if it returns no rows."""
    if isinstance(node, ast.Show):
        if node.name is None:
            return _SHOW_ALL_COLUMNS
        return (text_column(client.settings.show(node.name)[0]),)
    if isinstance(node, ast.Explain):
        return explain_columns(node)
    if isinstance(node, ast.Execute):
        prepared = client.statements.by_name.get(node.name)
        if prepared is None or _is_too_deep(client, node):
            return None  # the error is raised at execution
        planned = client.statements.plan(prepared)
        if planned is None:
            return columns_of(client, prepared.node, prepared.parameters)
        return planned.columns if planned.returns_rows else None
    if isinstance(node, ast.CreateIndex | ast.AlterTable) and node.asynchronous:
        return _JOB_COLUMNS
    if isinstance(node, ast.Call):
        if ast.is_job_wait(node):
            return _CALL_COLUMNS
        query = ast.query_of_call(node)
        bound = client.services.planner.plan(client.context, query, repr(node), types).bound
        return procedure_columns(client.context.definitions, bound) or None
    if isinstance(node, ast.Fetch) and not node.move:
        portal = client.portals.by_name.get(node.cursor)
        return portal.columns if portal is not None else None
    return None


# ── settings ───────────────────────────────────────────────────────────────────────────────────────────────────────


def _set(client: Client, node: ast.Set, arguments: Arguments) -> CommandResult:
    if node.local:
        transactions.warn_outside_block(client, "SET LOCAL")
    client.context.set_setting(node.name, written_value(node), node.local)
    return CommandResult("SET")


def _import_snapshot(client: Client, name: str) -> Steps:
    """Run SET TRANSACTION SNAPSHOT with a name from CREATE_REPLICATION_SLOT or pg_export_snapshot()."""
    transactions.warn_outside_block(client, "SET TRANSACTION")
    if client.settings.get("transaction_isolation") not in ("repeatable read", "serializable"):
        raise SqlError(
            "0A000", "a snapshot-importing transaction must have isolation level SERIALIZABLE or REPEATABLE READ"
        )
    position = position_of_snapshot(name)
    yield from as_of.begin_at_position(client.context, position, is_exported=is_exported(client, position))
    return CommandResult("SET")


def _set_transaction(client: Client, node: ast.SetTransaction, arguments: Arguments) -> Steps:
    if node.snapshot is not None:
        return (yield from _import_snapshot(client, node.snapshot))
    modes = node.modes
    prefix = "default_" if node.session else ""
    if not node.session:
        transactions.warn_outside_block(client, "SET TRANSACTION")
    for name, value in transactions.mode_settings(modes):
        client.context.set_setting(prefix + name, value, not node.session)
    if modes.as_of is not None and node.session:
        raise SqlError(
            "0A000", "AS OF is not possible in SET SESSION CHARACTERISTICS", position=modes.as_of.position or None
        )
    if client.block.has_several:
        yield from transactions.apply_as_of(client, modes)
    return CommandResult("SET")


def _set_constraints(client: Client, node: ast.SetConstraints, arguments: Arguments) -> Steps:
    attempt = partial(transactions.set_constraints, client, node)
    yield from client.runner.execute(attempt) if client.block.constraints.pending else attempt()  # checks may wait
    return CommandResult("SET CONSTRAINTS")


def _reset(client: Client, node: ast.Reset, arguments: Arguments) -> CommandResult:
    if node.name is None:
        client.settings.reset_all(in_transaction=True)
    else:
        client.context.set_setting(node.name, None, False)
    return CommandResult("RESET")


_SHOW_ALL_COLUMNS = (text_column("name"), text_column("setting"), text_column("description"))


def _show(client: Client, node: ast.Show, arguments: Arguments) -> CommandResult:
    if node.name is None:
        principal = client.context.principal
        rows = [row for row in client.settings.all() if may_examine(principal, row[0])]
        return CommandResult("SHOW", _SHOW_ALL_COLUMNS, rows)
    require_examinable(client.context.principal, node.name)
    name, value = client.settings.show(node.name)
    return CommandResult("SHOW", (text_column(name),), [(value,)])


def _discard(client: Client, node: ast.Discard, arguments: Arguments) -> CommandResult:
    if node.target == "all":
        transactions.require_outside_block(client, "DISCARD ALL")
        client.portals.close_all()
        identity.set_session_role(client.context, None, local=False)
        client.settings.reset_all()
        client.inbox.change("", listens=False)
        client.locks.unlock_all()
        client.statements.by_name.clear()
        client.context.sequences.discard()
        _drop_temporary(client)
    elif node.target == "sequences":
        client.context.sequences.discard()
    elif node.target == "temporary":
        _drop_temporary(client)
    return CommandResult(f"DISCARD {'TEMP' if node.target == 'temporary' else node.target.upper()}")


def _drop_temporary(client: Client) -> None:
    """Drop all of the session's temporary objects except the temporary schema itself."""
    block = client.block
    schema = block.catalog.temporary_schema
    if schema is not None:
        gone = [oid for oid in block.catalog.objects if is_temporary(oid) and oid != schema.oid]
        block.current_draft().drop(*gone)


# ── prepared statements ────────────────────────────────────────────────────────────────────────────────────────────


def _prepare(client: Client, node: ast.Prepare, arguments: Arguments) -> CommandResult:
    if node.name in client.statements.by_name:
        raise SqlError("42P05", f'prepared statement "{node.name}" already exists')
    if client.block.must_plan_again:
        client.block.advance_snapshot()
    declared = [client.services.planner.resolve_type(client.context, type_name)[0] for type_name in node.types]
    prepared = PreparedStatement(node.name, client.current_sql, node.statement, tuple(declared), postgres_now(), True)
    client.statements.plan_first(prepared)
    client.statements.by_name[node.name] = prepared
    return CommandResult("PREPARE")


def _is_too_deep(client: Client, node: ast.Statement | None) -> bool:
    """Check whether EXECUTE leads to too many others. A Parse message can prepare one that executes itself."""
    for _ in range(NESTING_MAX):
        if not isinstance(node, ast.Execute) or node.name not in client.statements.by_name:
            return False
        node = client.statements.by_name[node.name].node
    return True


def _execute(client: Client, node: ast.Execute, arguments: Arguments) -> Steps:
    if _is_too_deep(client, node):
        raise SqlError("54001", "stack depth limit exceeded", hint="Check whether the statement executes itself.")
    prepared = client.statements.find(node.name)
    result: CommandResult
    if prepared.node is None or isinstance(prepared.node, (*PLANNABLE, ast.AsOfQuery)):
        result = yield from client.runner.execute(partial(_execute_plan, client, prepared, node))
    elif client.context.routines.depth and isinstance(prepared.node, routines.REFUSED):
        raise unsupported(f"{prepared.sql.split(maxsplit=1)[0].upper()} in a function or procedure")
    else:  # a Parse message can prepare any statement
        given = Arguments(_values(client, prepared, node), prepared.parameters)
        result = yield from run(client, prepared.node, prepared.sql, given)
    return result


def _execute_plan(client: Client, prepared: PreparedStatement, node: ast.Execute) -> Steps:
    if isinstance(prepared.node, ast.AsOfQuery):
        historical, values = yield from _begin_as_of(client, prepared, prepared.node, node)
        return (yield from _run_prepared(client, historical, values))
    client.block.current()  # The watchdog preempts planning only if there is a snapshot.
    planned = client.statements.plan(prepared)
    if planned is None:
        raise unsupported("EXECUTE of an empty statement")
    given = _values(client, prepared, node)
    planned = client.statements.plan(prepared) or planned  # An argument may have changed the role or the schema.
    return (yield from _run_prepared(client, planned, client.statements.for_plan(prepared, given)))


def _values(client: Client, prepared: PreparedStatement, node: ast.Execute) -> list[Any]:
    _check_arguments(node, len(prepared.parameters))
    return [
        _value(client, argument, client.runner.execution(()), oid, number)
        for number, (argument, oid) in enumerate(zip(node.arguments, prepared.parameters, strict=True), 1)
    ]


def _value(client: Client, argument: ast.Expression, state: ExecutionState, type_oid: int, number: int) -> Any:
    """Evaluate an argument of EXECUTE, cast to the parameter's type. Raise 0A000 if it has a subquery."""
    type_oid, typmod = Types(client.context.catalog).base(type_oid)  # The statement's plan checks a domain.
    planned = client.services.planner.plan_cast(client.context, argument, type_oid, number)
    if any(isinstance(node, ast.Select) for node in nodes(argument)):  # `Runner.transaction_for` has not admitted it.
        raise SqlError("0A000", "cannot use subquery in EXECUTE parameter")
    value = planned.compiled.run_inline(state)[0][0]
    return value if value is None or typmod < 0 else type_by_oid(type_oid).behavior.apply_typmod(value, typmod, False)


def _check_arguments(node: ast.Execute, count: int) -> None:
    if len(node.arguments) != count:
        raise SqlError(
            "42601",
            f'wrong number of parameters for prepared statement "{node.name}"',
            detail=f"Expected {count} parameters but got {len(node.arguments)}.",
        )


def _begin_as_of(
    client: Client, prepared: PreparedStatement, query: ast.AsOfQuery, node: ast.Execute
) -> Generator[Signal, None, tuple[PlannedStatement, list[Any]]]:
    """Start the transaction for EXECUTE of an AS OF query, and return the plan and parameter values.

    The arguments used in the AS OF clause are evaluated first, because they select the schema that the query is planned
    against.
    """
    types = as_of.parameter_types(client.context, query.as_of, prepared.parameters or prepared.declared)
    given = {
        number: _value(client, node.arguments[number - 1], as_of.standalone_execution(client.context, ()), oid, number)
        for number, oid in types.items()
        if number <= len(node.arguments)
    }
    if len(given) < len(types):
        _check_arguments(node, max(types))
    yield from as_of.begin(client.context, query.as_of, given, types)
    planned = client.statements.plan(prepared)
    assert planned is not None
    _check_arguments(node, len(planned.parameters))
    values = [
        _value(client, argument, as_of.standalone_execution(client.context, ()), oid, number)
        for number, (argument, oid) in enumerate(zip(node.arguments, planned.parameters, strict=True), 1)
    ]
    return client.statements.plan(prepared) or planned, values  # An argument may have changed the role.


def _run_prepared(client: Client, planned: PlannedStatement, values: Sequence[Any]) -> Steps:
    rows: list[Sequence[Any]] = []
    count = yield from client.runner.run_plan(planned, values, rows.extend)
    return CommandResult(f"{planned.tag} {count}", planned.columns if planned.returns_rows else None, rows)


def _deallocate(client: Client, node: ast.Deallocate, arguments: Arguments) -> CommandResult:
    if node.name is None:
        client.statements.by_name.clear()
        return CommandResult("DEALLOCATE ALL")
    client.statements.find(node.name)
    del client.statements.by_name[node.name]
    return CommandResult("DEALLOCATE")


# ── transactions, cursors, EXPLAIN, DDL ────────────────────────────────────────────────────────────────────────────


def _transaction(client: Client, node: ast.Transaction, arguments: Arguments) -> Steps:
    return CommandResult((yield from transactions.run(client, node)))


def _declare(client: Client, node: ast.DeclareCursor, arguments: Arguments) -> Steps:
    if isinstance(execute := cast("ast.Statement", node.query), ast.Execute):  # Only OPEN in PL/pgSQL allows this.
        prepared = client.statements.find(execute.name)
        query, planned = client.statements.syntax_tree(prepared), client.statements.plan(prepared)
        if not isinstance(query, PLANNABLE):
            raise unsupported("a cursor for EXECUTE of a utility statement or an AS OF query")
        if planned is None or not planned.returns_rows:
            raise SqlError("42P11", "cannot open EXECUTE query as cursor")
        values = yield from client.runner.execute(
            partial(routines.as_steps, lambda: _values(client, prepared, execute))
        )
        node = msgspec.structs.replace(node, query=query, source="")
        arguments = client.statements.arguments(prepared, values)
    yield from cursors.declare(client, node, arguments)
    return CommandResult("DECLARE CURSOR")


def _fetch(client: Client, node: ast.Fetch, arguments: Arguments) -> Steps:
    portal = cursors.find(client, node.cursor)
    if (prepared := portal.prepared) is not None and not (portal.state or portal.exhausted or portal.failed):
        if client.context.routines.depth:  # The client's statement would run with the routine's privileges.
            raise unsupported("fetching in a routine from a portal that the client has not executed")
        if portal.planned is not None and portal.planned.returns_rows:
            yield from cursors.start_bound(client, portal, node.count or 0)
        elif prepared.node is not None and portal.columns:
            portal.failed = True  # until the statement has succeeded, because it could be a FETCH that leads back here
            result = yield from run(
                client, prepared.node, prepared.sql, Arguments(portal.parameters, prepared.parameters)
            )
            portal.take_result(result.rows, result.tag)
        else:
            raise unsupported("fetching from a portal whose statement returns no rows")
    portal, rows, count = yield from cursors.fetch(client, node)
    if node.move:
        return CommandResult(f"MOVE {count}")
    return CommandResult(f"FETCH {count}", portal.columns, rows, () if prepared else portal.formats)


def _close(client: Client, node: ast.CloseCursor, arguments: Arguments) -> CommandResult:
    cursors.close(client, node.name)
    return CommandResult("CLOSE CURSOR ALL" if node.name is None else "CLOSE CURSOR")


def _explain(client: Client, node: ast.Explain, arguments: Arguments) -> Steps:
    attempts_at: list[float] = []  # when the first attempt began, and the latest

    def attempt() -> Generator[Signal, None, list[tuple[Any, ...]]]:
        attempts_at[1:] = [perf_counter()]
        earlier_seconds = attempts_at[-1] - attempts_at[0]
        if not isinstance(node.statement, ast.Execute):
            return (yield from explain_statement(client, node, arguments, earlier_seconds))
        prepared = client.statements.find(node.statement.name)
        query = client.statements.syntax_tree(prepared)
        if not isinstance(query, PLANNABLE):
            raise unsupported("EXPLAIN EXECUTE of a utility statement or an AS OF query")
        client.block.current()
        client.statements.plan(prepared)  # It fails if the result columns have changed.
        given = client.statements.arguments(prepared, _values(client, prepared, node.statement))
        with_query = msgspec.structs.replace(node, statement=query)
        return (yield from explain_statement(client, with_query, given, earlier_seconds))

    rows = yield from client.runner.execute(attempt)
    return CommandResult("EXPLAIN", explain_columns(node), rows)


def _writes_last(node: ast.Statement) -> bool:
    """Check whether a DDL statement finishes all its reads before it writes rows and index entries."""
    if isinstance(node, ast.AlterTable):
        if all(action.kind == "alter column type" for action in node.actions):  # They share one rewrite.
            return True
        action, *others = node.actions
        if others or action.kind != "add constraint":
            return not others and action.kind == "add column"
        return action.constraint is not None and action.constraint.kind != "check"  # its functions may write
    return isinstance(node, ast.CreateIndex) or (isinstance(node, ast.Cluster) and node.relation is not None)


def _run_ddl(client: Client, node: ast.Statement, arguments: Arguments, report: DdlReport | None) -> Steps:
    transaction = client.block.current()
    if transaction.read_only and not isinstance(node, ast.Vacuum):
        raise SqlError("25006", f"cannot execute {command_name(node)} in a read-only transaction")
    if isinstance(node, ast.CreateTable) and isinstance(node.query, ast.Execute):
        prepared = client.statements.find(node.query.name)
        query = client.statements.syntax_tree(prepared)
        if not isinstance(query, ast.Select) or query.into is not None:
            raise SqlError("42809", "prepared statement is not a SELECT")
        client.statements.plan(prepared)  # It fails if the result columns have changed.
        arguments = client.statements.arguments(prepared, _values(client, prepared, node.query))
        node = msgspec.structs.replace(node, query=query)
    if client.block.statement.is_alone and _writes_last(node) and ENABLED.write_only_buffers:
        transaction.buffer.write_only = WriteOnlyBuffer()
    environment = SessionEnvironment(client, arguments)
    tag = yield from execute_ddl(client, node, environment, report)
    if isinstance(node, ast.CreateIndex | ast.AlterTable) and node.asynchronous:
        return CommandResult(tag, _JOB_COLUMNS, [(job.job_id,) for job in environment.submitted])
    return CommandResult(tag)


def _lock(client: Client, node: ast.Lock, arguments: Arguments) -> Steps:
    if not client.block.has_several:
        raise SqlError("25P01", "LOCK TABLE can only be used in transaction blocks")
    if client.block.must_plan_again:
        client.block.advance_snapshot()
    is_first = client.block.transaction is None
    locked: set[int] = set()
    # Names, partitions and privileges can change during a wait.
    while tables := [each for each in (yield from _tables_to_lock(client, node)) if each.oid not in locked]:
        yield from lock_table.lock_tables(client, tables, node.mode, waits=not node.nowait, is_first=is_first)
        locked.update([each.oid for each in tables])
    return CommandResult("LOCK TABLE")


def _tables_to_lock(client: Client, node: ast.Lock) -> Generator[Signal, None, list[Table | View]]:
    tables: dict[int, Table | View] = {}
    for count, target in enumerate(node.targets):
        if count:
            yield TICK
        relation = client.services.planner.resolve_relation(client.context, target.relation)
        require = partial(_require_lock, client, node.mode)
        require(relation)
        for table in lock_table.tables_of(client.context, relation, require):
            tables[table.oid] = table
            if isinstance(table, Table) and not (target.only and table is relation and table.partition_key is None):
                tables.update((each.oid, each) for each in with_descendants(client.block.catalog, table))
    return list(tables.values())


def _require_lock(client: Client, mode: str, relation: Relation, role: int | None = None) -> None:
    """Raise 42501 unless the role has a privilege that PostgreSQL requires for this LOCK TABLE mode.

    A privilege that permits a stronger mode also permits the weaker ones. If `role` is None, the current role is
    checked.
    """
    current = client.context.principal
    principal = current if role is None else Principal(current.catalog, role)
    privilege_codes = "wdD" if principal.owns(relation) else "wdDm"  # An owner's MAINTAIN cannot be revoked.
    if mode == "access share":
        privilege_codes += "r"
    if mode in ("access share", "row share", "row exclusive"):
        privilege_codes += "a"
    if isinstance(relation, Table | View) and principal.relation_privileges(relation).isdisjoint(privilege_codes):
        raise denied(object_kind(relation), relation.name)


def _call(client: Client, node: ast.Call, arguments: Arguments) -> Steps:
    """Run CALL. As in Aurora DSQL, the result of sys.wait_for_job for a failed job is false and not an error."""
    if not ast.is_job_wait(node):
        row = yield from routines.of(client).call_statement(node, arguments)
        if row is None:
            return CommandResult("CALL")
        columns = [Column(id=0, name=name, type=oid) for name, oid in zip(row.names, row.types, strict=True)]
        return CommandResult("CALL", columns, [row])
    query = ast.query_of_call(node)

    def wait() -> Steps:
        client.block.current()
        planned = client.services.planner.plan_inner(client.context, query, arguments)
        try:
            rows = (yield from _run_prepared(client, planned, arguments.values)).rows
        except concurrent_index.JobFailed as error:
            client.context.notice(error.sqlstate, f"the job failed: {error.message}", detail=error.detail)
            rows = [(False,)]
        return CommandResult("CALL", _CALL_COLUMNS, rows)

    result: CommandResult = yield from client.runner.execute(wait)
    return result


def _do(client: Client, node: ast.Do, arguments: Arguments) -> Steps:
    yield from routines.of(client).do(node)
    return CommandResult("DO")


def _listen(client: Client, node: ast.Listen, arguments: Arguments) -> CommandResult:
    client.inbox.change(node.channel, listens=True)
    return CommandResult("LISTEN")


def _unlisten(client: Client, node: ast.Unlisten, arguments: Arguments) -> CommandResult:
    client.inbox.change(node.channel or "", listens=False)
    return CommandResult("UNLISTEN")


def _notify(client: Client, node: ast.Notify, arguments: Arguments) -> CommandResult:
    client.context.system.notify(node.channel, node.payload or "")
    return CommandResult("NOTIFY")


def _checkpoint(client: Client, node: ast.Checkpoint, arguments: Arguments) -> CommandResult:
    if not client.context.principal.has_privileges_of(CHECKPOINT_ROLE_OID):
        detail = 'Only roles with privileges of the "pg_checkpoint" role may execute this command.'
        raise SqlError("42501", "permission denied to execute CHECKPOINT command", detail=detail)
    client.services.view.flush()
    return CommandResult("CHECKPOINT")


HANDLERS: dict[type[ast.Statement], Callable[[Client, Any, Arguments], CommandResult | Steps]] = {
    ast.Set: _set,
    ast.SetTransaction: _set_transaction,
    ast.SetConstraints: _set_constraints,
    ast.Reset: _reset,
    ast.Show: _show,
    ast.Discard: _discard,
    ast.Prepare: _prepare,
    ast.Execute: _execute,
    ast.Deallocate: _deallocate,
    ast.Transaction: _transaction,
    ast.DeclareCursor: _declare,
    ast.Fetch: _fetch,
    ast.CloseCursor: _close,
    ast.Explain: _explain,
    ast.Lock: _lock,
    ast.Listen: _listen,
    ast.Notify: _notify,
    ast.Unlisten: _unlisten,
    ast.Checkpoint: _checkpoint,
    ast.Call: _call,
    ast.Do: _do,
}

SUSPENDABLE.add(_prepare)
