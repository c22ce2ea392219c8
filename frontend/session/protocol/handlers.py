"""The session's handlers for PostgreSQL protocol messages.

    query ──▶ an inline statement with a cached plan: run in the handler ──▶ rows, CommandComplete
          └─▶ everything else: a task that yields periodically (`simple_query`, `frontend.offload.tasks`)

    parse, bind, execute, sync ──▶ the same two paths, through prepared statements and portals
    Bind + Describe + Execute + Sync of an inline statement ──▶ a single call (`frontend.session.protocol.fast_path`)

An inline statement is one whose work is bounded, so that it can run in the message handler without yielding.

Outside a transaction block, each Query message and each extended-query batch (the messages up to a Sync) is one
implicit transaction. The CommandComplete of a DML statement in a batch is held back until Sync has committed it, so the
client does not see success before the commit.

Hot path: `query`, `execute` and `run_extended_batch` for inline statements cost one dict lookup for the plan, the
compiled function, one row encoder and one send. `run_extended_batch` duplicates `Runner.run_inline` to avoid its calls.
Guarded by tests/frontend/bench_statements.py, tests/frontend/bench_transactions.py and loadtest/compare.py.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack
from functools import partial
from operator import attrgetter
from struct import error as StructError
from time import perf_counter
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError
from frontend.evaluation.large_values import ValueTooLarge
from frontend.evaluation.safepoints import INLINE_ENTRY_POINTS, INLINE_EXECUTORS, SUSPENDABLE, WITH_FALLBACK
from frontend.locks.table import LockConflict, MustRetry
from frontend.offload.interruptible import offloaded_to
from frontend.offload.offloadable import TEXT_HERE_MAX
from frontend.offload.tasks import Signal
from frontend.services.plans.plan_cache import PLANNABLE, BoundedCache, LiftedPlan, PlannedStatement, describe
from frontend.services.statement_statistics import TOOL_MARKS
from frontend.services.usage import Account
from frontend.session.commands import dispatch, large_statements, transactions
from frontend.session.commands.audit import note_error
from frontend.session.commands.routines import SessionRoutines
from frontend.session.protocol import extended_query, function_call, simple_query
from frontend.session.protocol.fast_path import NO_BATCH, PreparedBatch, build_batch
from frontend.session.protocol.read_barrier import snapshot_shown, wants_snapshot
from frontend.session.protocol.statement_timer import LOG_MIN_DURATION_STATEMENT, StatementTimer, timer_for
from frontend.session.state import as_of, identity, initial_settings, strict
from frontend.session.state.block_state import ENDED, FAILED, OPEN
from frontend.session.state.client import Client
from frontend.session.state.portals import Portal
from frontend.session.state.prepared import (
    LONG,
    PreparedStatement,
    expand_formats,
    in_failed_transaction,
    parameter_context,
    parameter_decoders,
    wrong_count,
)
from frontend.session.state.replies import command_complete
from frontend.session.state.runner import MustWait, TimeSliceExceeded, drain
from frontend.session.state.table_locks import note_plan
from frontend.session.system.information import SessionInformation
from frontend.settings.settings import IDENTITY, OF_CONNECTION, STANDARD_STRINGS, TRACK_STATEMENTS, definitions
from frontend.sql.parser import ast
from frontend.sql.parser.ast import is_transaction_exit
from frontend.sql.parser.fingerprint import fingerprint
from frontend.sql.parser.nonstandard_strings import to_standard
from frontend.types.collations import shown_locale
from frontend.wire.client_encoding import CLIENT_ONLY
from frontend.wire.codec import messages
from storage.waiting import Pending, WouldBlock, wait

if TYPE_CHECKING:
    from frontend.access.memberships import LoggedIn
    from frontend.services.node_state import Services
    from frontend.wire.session_contract import Connection

BATCHES_MAX = 1000

_BIND = ord("B")
_CONTROL_CHARACTERS_MAX = len("COMMIT;")
"""A query text this short is nearly always BEGIN or COMMIT, so no plan is looked up for it."""

InlineStatement = tuple[PlannedStatement, tuple[int, ...], bool, bytes, PreparedStatement | None]
"""The data needed to retry an inline statement. Its parameters are in `Runner.state`.

The fields are the plan, the result formats, whether to send RowDescription (simple queries), the messages that precede
the rows, and the prepared statement, if any.
"""

Repeat = Callable[[], Generator[Signal, None, bytes]]
"""A function that runs a statement and returns its complete reply."""

_WAITS = LockConflict, MustWait, WouldBlock


class Session(Client):
    """A SQL session, which handles the PostgreSQL protocol messages of one authenticated connection.

    It implements `frontend.wire.session_contract.Session`. If the session comes from another node, `restore` takes
    the place of its initial settings.
    """

    __slots__ = (
        "_batches", "_plain_seconds_max", "_prepared", "_reported", "_reported_version", "read_barrier", "reads",
    )  # fmt: skip

    timer: StatementTimer | None

    def __init__(
        self,
        connection: Connection,
        services: Services,
        login: LoggedIn,
        restore: Callable[[Session], None] | None = None,
    ) -> None:
        super().__init__(connection, services, login)
        self.reads = services.backend.reads
        self.read_barrier = None if self.meter.region_waits is None else self.block.read_barrier
        self._batches: BoundedCache[bytes, PreparedBatch] = BoundedCache(BATCHES_MAX)
        self._prepared = self.statements.by_name
        settings = self.settings
        if connection.startup.server_port:  # A hosted cluster has no port of its own, and so no such fact.
            settings.live["port"] = partial(str, connection.startup.server_port)
        settings.live.update({name: partial(str, value) for name, value in services.options.facts.items()})
        if "log_lock_waits" in settings.live:  # The node's value is only the default.
            settings.set_base("log_lock_waits", settings.live.pop("log_lock_waits")())
        settings.live["lc_collate"] = lambda: shown_locale(self.context.catalog.database.locale).collate
        settings.live["lc_ctype"] = lambda: shown_locale(self.context.catalog.database.locale).ctype
        settings.live["boreal.read_path"] = lambda: self.reads.path
        settings.live["boreal.snapshot"] = partial(snapshot_shown, self.block)
        identity.show_identity(self.context)
        self.context.system = SessionInformation(self)
        self.context.routines = SessionRoutines(self, dispatch.run)
        if restore is None:
            initial_settings.apply(self.context, connection.startup)
        else:
            restore(self)
        if services.options.profile.is_strict:
            strict.restrict(self)
        self.block.modes.load_defaults()
        self.block.modes.reset()
        settings.on_change = self._on_change
        self._set_timer()
        for name in OF_CONNECTION:
            if settings.get(name) != definitions()[name].default:
                connection.set_connection_option(name, settings.amount(name))
        if settings.get("client_encoding") != "UTF8":
            connection.set_client_encoding(settings.get("client_encoding") or "UTF8")
        if settings.get(STANDARD_STRINGS) == "off":
            connection.set_sql_rewriter(self._with_standard_strings)
        self._reported = dict(settings.reported())
        self._reported_version = settings.version
        for name, value in self._reported.items():
            connection.send(messages.parameter_status(name, value))
        services.sessions.open.add(self)
        self._set_account()
        self.block.counts.sessions += 1

    transaction_status = property(attrgetter("block.state.status"))
    """The transaction status that ReadyForQuery reports. Hot path: this form needs no Python call."""

    @property
    def is_waiting_for_read(self) -> bool:
        """Check whether the current statement is waiting for a storage node."""
        return self.tasks.is_waiting_for_read

    # ── settings ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _on_change(self, lowered: str, reported: bool) -> None:
        if lowered in IDENTITY:
            self.context.identity_changed()
            self.connection.report()  # is_superuser may change with it
        if reported:
            self.connection.report()
        if lowered in (LOG_MIN_DURATION_STATEMENT, TRACK_STATEMENTS):
            self._set_timer()
        if lowered == "application_name":
            self._set_account()
        if lowered in OF_CONNECTION:
            self.connection.set_connection_option(lowered, self.settings.amount(lowered))
        if lowered == "client_encoding" and self.replies.worker_side is None:
            self.connection.set_client_encoding(self.settings.get(lowered) or "UTF8")
        if lowered == STANDARD_STRINGS:
            is_off = self.settings.get(lowered) == "off"
            self.connection.set_sql_rewriter(self._with_standard_strings if is_off else None)
        if lowered.startswith("default_transaction_"):
            self.block.modes.load_defaults()

    def _with_standard_strings(self, sql: str) -> str:
        self.replies.release()  # The previous statement's reply precedes any warning or error.
        warn = self.context.send if self.settings.get("escape_string_warning") == "on" else None
        return to_standard(sql, warn, may_escape_quotes=self.settings.get("client_encoding") not in CLIENT_ONLY)

    def _set_account(self) -> None:
        context, role = self.context, self.context.login_role_oid
        application = self.settings.get("application_name") or ""
        account = Account(role, context.role_name(role) or "", context.database_name, application)
        self.services.usage.open(self.meter, account)

    def _set_timer(self) -> None:
        self.timer = self.replies.timer = timer_for(self)
        self._plain_seconds_max = 0.0 if self.timer is None else self.timer.plain_seconds_max
        self._batches.entries.clear()  # cached batches refer to the old timer's statistics

    def report(self) -> None:
        """Send ParameterStatus for each changed setting, then any pending notifications."""
        if self.timer is not None:
            self.timer.end()
            self._plain_seconds_max = self.timer.plain_seconds_max
        known, version = self._reported, self.settings.version
        for name, value in self.settings.reported() if version != self._reported_version else ():
            if known[name] != value:
                known[name] = value
                self.connection.send(messages.parameter_status(name, value))
        self._reported_version = version
        self.inbox.deliver()

    def wants_snapshot(self, kind: int, body: bytes) -> bool:
        """Check whether this node must catch up with the latest commits (a read barrier) before handling a message."""
        if kind == _BIND and self.block.takes_snapshot:
            batch = self._batches.get(messages.bind_head(body) or b"")  # Hot path: saves parsing the message
            if batch is not None and batch.node is None and self._prepared.get(batch.prepared.name) is batch.prepared:
                return True
        return wants_snapshot(self, kind, body)

    # ── inline statements ─────────────────────────────────────────────────────────────────────────────────────────────

    def _answer(
        self, planned: PlannedStatement, rows: Any, formats: tuple[int, ...], *, described: bool, before: bytes = b""
    ) -> bytes:
        """Return `before` followed by the reply to the inline statement that has just run with `Runner.state`.

        RowDescription is included if `described` is true (simple queries). In a forked worker, this sends the reply to
        the node and does not return.
        """
        replies = self.replies
        reply = before
        if not planned.returns_rows:
            tag = command_complete(planned.tag, self.runner.state.processed)
        else:
            if described:
                reply += planned.description(formats)
            if rows:
                reply += replies.encoder(planned.columns, formats, planned)(rows)
            tag = command_complete(planned.tag, len(rows) if planned.tag == "SELECT" else self.runner.state.processed)
        if replies.worker_side is not None:
            replies.worker_side.answer(reply, tag, is_final=not planned.writes)
        return reply + tag

    def _end_statement(self, reply: bytes, statement: InlineStatement) -> bytes:
        """Commit the implicit transaction of a statement that ran outside a transaction block.

        Return the reply to send now, or b"" if it will be sent when the verdict arrives. Hot path.
        """
        block = self.block
        if block.transaction is not None or self.settings.undo:
            replies = self.replies
            replies.repeat = statement
            if block.constraints.pending:
                self.tasks.start(self._commit_in_task(reply))
                return b""
            replies.reply = reply
            if not block.commit.start(self.connection.suspend, self._decided):
                return b""
            replies.prefix = b""
        else:
            block.counts.committed += 1  # the statement was read-only, so there is no transaction to end
            self.meter.read_at_ends.append(self.meter.read)  # `Meter.end_transaction`, inlined
            if self.limits.watches_ends:
                self.limits.watch()
        return reply

    def _decided(self, error: SqlError | None) -> None:
        """Handle the outcome of an implicit transaction's COMMIT.

        A single-statement transaction that conflicted with another region is retried. Hot path.
        """
        replies = self.replies
        repeat, replies.repeat = replies.repeat, None
        if error is None or repeat is None or not self.block.commit.may_retry:
            replies.decided(error)
        else:
            self.connection.report()  # the reply will be sent by the retry task instead
            self.limits.begin_statement()
            self.tasks.start_suspended(self._retry_statement(repeat))

    def _commit_in_task(self, reply: bytes) -> Generator[Signal]:
        """Commit an implicit transaction as a task, for deferred checks that may have to wait for locks."""
        repeat, self.replies.repeat = self.replies.repeat, None
        try:
            yield from self.runner.commit()
        except SqlError:
            if repeat is None or not self.block.commit.may_retry:
                raise
            yield from self._retry_statement(repeat)
        else:
            self._send_whole(reply)

    def _send_whole(self, reply: bytes) -> None:
        """Send a reply that includes `Replies.prefix`. Until now, a failed commit had to be preceded by the prefix."""
        self.replies.prefix = b""
        self.connection.send(reply)

    def _retry_statement(self, repeat: InlineStatement | Repeat) -> Generator[Signal]:
        run = self._as_task(repeat) if isinstance(repeat, tuple) else repeat
        self._send_whole((yield from self.runner.until_committed(run, is_retry=True)))

    def _continue_as_task(
        self, statement: InlineStatement, end: BaseException, *, commits: bool, has_waited: bool = False
    ) -> None:
        """Start a task for an inline statement that must wait or has been offloaded. Re-raise any other `end`.

        Args:
            end: The exception that ended the statement's latest attempt.
            commits: Outside a transaction block, commit after the statement. If false, Sync commits.
            has_waited: The clock of statement_timeout is already running.
        """
        if self.replies.worker_side is not None:
            self.replies.worker_side.finish(MustRetry() if isinstance(end, MustWait) else end)
        self.meter.stop()
        if (worker := offloaded_to(end)) is None:
            if not (isinstance(end, _WAITS) or self._may_be_outdated(end)):
                raise end
            if isinstance(end, WouldBlock) and statement[0].has_side_effects:
                self.block.statement.undo()
        if not statement[0].has_side_effects and self.block.transaction is not None:
            self.block.statement.begin()  # An inline read has set no mark, so a retry would undo the statement before.
        if not has_waited:
            self.limits.begin_statement()
        # Only a row lock is awaited here. `StatementRetry` must see the waits for relations to avoid deadlocks.
        if type(end) is LockConflict and end.key.__class__ is bytes and worker is None and self._may_retry_inline():
            self.block.statement.undo()
            waiting = self._run_after_wait(statement, end, commits)
            self.tasks.start_waiting(waiting, partial(self._retry_inline, statement, commits))
            return
        missed = end.pending if isinstance(end, WouldBlock) else None
        if missed is not None and self.block.transaction is None and not self.settings.touched:
            self.tasks.start(self._read_after_miss(statement, missed, commits))
            return
        has_only_read = isinstance(end, MustRetry) and self.block.transaction is None
        run = self._as_task(statement, None if has_only_read or isinstance(end, (MustWait, WouldBlock)) else end)
        self.tasks.start(self._run_and_reply(run, commits, missed))

    def _may_be_outdated(self, error: BaseException) -> bool:
        """Check whether an inline statement has violated a constraint at a snapshot that does not advance."""
        transaction = self.block.transaction
        is_violation = isinstance(error, SqlError) and error.violating_key is not None
        return is_violation and transaction is not None and not transaction.is_read_committed

    def _may_retry_inline(self) -> bool:
        """Check whether an attempt can be repeated as it is, once the transaction has the one lock that it lacked."""
        transaction = self.block.transaction
        return not (
            transaction is None
            or transaction.results_sent
            or self.block.participants.are_enlisted  # `Runner.execute` tells them which attempt was the last.
        )

    def _run_after_wait(self, statement: InlineStatement, conflict: LockConflict, commits: bool) -> Generator[Signal]:
        """Wait for a lock, and then run the statement. `_retry_inline` usually takes over after the wait."""
        yield from self.runner.retry.wait_in_statement(conflict)
        yield 0.0  # If the lock was free, the task has no stack yet.
        yield from self._run_and_reply(self._as_task(statement), commits, None)

    def _retry_inline(self, statement: InlineStatement, commits: bool) -> None:
        """Run an inline statement again without a task, now that it has been granted a lock. Hot path."""
        planned, formats, described, before, _ = statement
        runner = self.runner
        self.meter.start()
        try:
            if self.block.must_plan_again:
                raise MustWait
            rows = runner.run_inline(planned, runner.state.parameters)
            reply = self._answer(planned, rows, formats, described=described, before=before)
            runner.retry.release_unneeded()  # It reads rows, which a stateless gateway may have to wait for.
        except BaseException as end:
            self._continue_as_task(statement, end, commits=commits, has_waited=True)
            return
        self.meter.stop()
        if self.block.state.in_block:
            self._send_whole(reply)
            self.limits.idle()
        elif not commits:
            self.replies.held_reply = reply
        elif reply := self._end_statement(reply, statement):
            self._send_whole(reply)

    def _read_after_miss(self, statement: InlineStatement, missed: Pending, commits: bool) -> Generator[Signal]:
        """Run a read-only inline statement again when its row has arrived, still without a transaction. Hot path."""
        planned, formats, described, before, _ = statement
        block, runner = self.block, self.runner
        catalog, after = block.newest_catalog, None
        wait(missed)
        if block.newest_catalog is catalog:
            block.is_reader_waiting = True  # for any further rows
            try:
                rows = runner.run_inline(planned, runner.state.parameters)
                reply = self._answer(planned, rows, formats, described=described, before=before)
            except BaseException as end:
                if self.replies.worker_side is not None:
                    self.replies.worker_side.finish(end)
                if offloaded_to(end) is None:
                    raise
                after = end
            else:
                self._send_whole(self._end_statement(reply, statement) if commits else reply)
                return
            finally:
                block.is_reader_waiting = False
        yield from self._run_and_reply(self._as_task(statement, after), commits, None)

    def _as_task(self, statement: InlineStatement, after: BaseException | None = None) -> Repeat:
        """Return a function that runs the latest inline statement through `Runner.execute`, and returns its reply.

        Args:
            after: The exception that ended the first attempt, if the first call must continue from there.
        """
        planned, formats, described, before, prepared = statement
        block, runner = self.block, self.runner
        catalog, parameters = block.snapshot_catalog, runner.state.parameters

        def attempt() -> Generator[Signal, None, bytes]:
            nonlocal catalog, formats, planned, parameters
            if block.snapshot_catalog is not catalog:
                catalog = block.snapshot_catalog
                planned, parameters = self._plan_again(prepared, parameters)
                if described:  # the result columns of a simple query may have changed
                    formats = planned.text_formats
            state = runner.prepare(runner.transaction_for(planned), parameters)
            if planned.compiled.inline:
                rows = planned.compiled.run_inline(state)
            else:  # A short statement may take longer this time, or wait for a vector index.
                rows = []
                state.forget_memory()
                yield from drain(planned.compiled.run(state), rows.extend)
            return self._answer(planned, rows, formats, described=described, before=before)

        def run() -> Generator[Signal, None, bytes]:
            nonlocal after
            first, after = after, None
            reply: bytes = yield from runner.execute(attempt, "anywhere", after=first)
            if not reply.startswith(before):
                self.replies.prefix = b""  # a forked worker has sent it with the rows
            return reply

        return run

    def _plan_again(
        self, prepared: PreparedStatement | None, parameters: Sequence[Any]
    ) -> tuple[PlannedStatement, Sequence[Any]]:
        """Return the current statement's plan for the current schema, and its parameters."""
        if prepared is not None:
            planned = self.statements.plan(prepared)
            assert planned is not None
            return planned, parameters
        sql = self.current_sql
        return self.services.planner.plan_text(self.context, self.services.planner.parse(sql)[0], sql)

    def _run_and_reply(self, run: Repeat, commits: bool, missed: Pending | None) -> Generator[Signal]:
        """Run a statement in a task, and send its reply once any commit that it implies has succeeded.

        Args:
            missed: The read that ended the first attempt. The snapshot is taken when its rows are in the cache.
        """
        if missed is not None:
            wait(missed)
        if self.block.state.in_block:
            self._send_whole((yield from run()))
            self.limits.idle()
        elif commits:
            self._send_whole((yield from self.runner.until_committed(run)))
        else:
            self.replies.held_reply = yield from run()
            if self.replies.repeat is not None:
                self.replies.repeat = run  # it has the current plan, if the schema changed during the wait

    # ── simple queries ─────────────────────────────────────────────────────────────────────────────────────────────

    def query(self, sql: str) -> None:
        """Handle a Query message (simple query protocol)."""
        # As in PostgreSQL, a simple query destroys the unnamed statement and the unnamed portal.
        self._prepared.pop("", None)
        if self.portals.by_name:
            self.portals.close("")
        self.current_sql = sql

        # Even scanning a very long text would delay other sessions, so it is left to a task that can be offloaded.
        if len(sql) > TEXT_HERE_MAX and self.workers.enabled:
            self._start_statement(simple_query.run_large(self, sql), sql)
            return

        # A query that differs from an earlier one only in its literals has a cached plan. If that is inline, it runs
        # here without a task, unless the transaction has failed, the schema has changed, or the role must be throttled.
        planner, meter = self.services.planner, self.meter
        began = self.statement_began = perf_counter()
        key, literals = fingerprint(sql) if len(sql) > _CONTROL_CHARACTERS_MAX else ("", None)
        if literals is not None and (lifted := planner.cached_lifted(self.context, key, literals)) is not None:
            planned = lifted.planned
            alias = sql if sql[0] == "/" and sql.startswith(TOOL_MARKS) else key  # The key has no comments.
            if (
                planned.compiled.inline
                and self.block.state is not FAILED
                and (self.block.transaction is None or not self.block.must_plan_again)
                and not (meter.has_budget and self.throttle.is_due())
            ):
                reading = meter.seconds, meter.read, meter.written
                try:
                    if self._query_inline(lifted, literals, alias, began, reading):
                        return
                except BaseException as end:
                    # A statement that must wait, or has been offloaded, goes on as a task. Errors are re-raised.
                    meter.seconds += perf_counter() - began
                    self._continue_as_task((planned, planned.text_formats, True, b"", None), end, commits=True)
                    if self.timer is not None:
                        self.timer.resume(sql, alias, began, reading)
                    return
            meter.seconds += perf_counter() - began
            self._start_statement(simple_query.run_planned(self, sql), sql, alias)
            return
        meter.seconds += perf_counter() - began

        # The common forms of BEGIN, COMMIT and ROLLBACK need no task either. An empty reply means that the commit will
        # send it. Everything else is parsed and planned in a task.
        if (node := planner.cached_control(sql)) is not None:
            reply = transactions.run_fast_path(self, node)
            if reply is not None:
                if reply:
                    self.connection.send(reply)
                if self.timer is not None:
                    self.timer.count_control(sql, began, is_answered=reply != b"")
                return
        self._start_statement(simple_query.run(self, sql), sql)

    def _start_statement(self, task: Generator[Signal], sql: str, alias: str = "") -> None:
        """Run a statement as a task. `alias` is its plan cache key, if that is known."""
        if self.timer is not None:
            self.timer.begin(sql, alias)
        self.statement_began = perf_counter()
        self.tasks.start(task)

    def _query_inline(
        self, lifted: LiftedPlan, literals: Sequence[Any], alias: str, began: float, reading: tuple[float, int, int]
    ) -> bool:
        """Run a cached inline plan. Return False, before it has begun, if checking a literal needs a task.

        Args:
            alias, began, reading: See `StatementTimer.resume`.
        """
        planned, sql = lifted.planned, self.current_sql
        in_block = self.block.state.in_block
        self.context.begin_statement(in_block)
        if lifted.converters is not None:
            try:
                literals = self.services.planner.literal_values(self.context, lifted, sql, literals)
            except MustRetry:
                return False
        formats = planned.text_formats
        rows = self.runner.run_inline(planned, literals)
        reply = self._answer(planned, rows, formats, described=True)
        seconds = perf_counter() - began
        self.meter.seconds += seconds
        if not in_block:
            reply = self._end_statement(reply, (planned, formats, True, b"", None))
        elif self.limits.idle_in_block_ms:
            self.limits.watch()

        if reply:
            self.connection.send(reply)
            if self.timer is not None:
                self.timer.count_inline(sql, alias, seconds, reading[1], reading[2])
        elif self.timer is not None:
            self.timer.resume(sql, alias, began, reading)
        return True

    def function_call(self, call: messages.FunctionCall) -> None:
        """Handle a FunctionCall message."""
        self.replies.release()
        self._start_statement(function_call.run(self, call), "")  # The task sets `current_sql`.

    # ── prepared statements ────────────────────────────────────────────────────────────────────────────────────────

    def parse(self, name: str, sql: str, parameter_types: Sequence[int]) -> None:
        """Handle a Parse message by creating a prepared statement."""
        self.replies.release()
        self._begin_message()
        self.current_sql = sql
        if not name:
            self._prepared.pop("", None)
        elif name in self._prepared:
            raise SqlError("42P05", f'prepared statement "{name}" already exists')
        # Bind reports any conflict, because this may be the Parse of a ROLLBACK.
        if self.block.must_plan_again and self.block.predict_conflict() is None:
            self.block.advance_snapshot()
        if len(sql) > large_statements.TEXT_KEPT_MAX and self.workers.enabled:
            self.tasks.start(self._parse_long(name, sql, parameter_types))
        elif (
            self.services.planner.is_planned(self.context, sql, parameter_types)
            or self.services.planner.cached_control(sql)
            or self.services.planner.cached_lists(self.context, sql, parameter_types)
        ):
            self._parse(name, sql, parameter_types)
        else:
            self.tasks.start(self._parse_in_slices(name, sql, parameter_types))

    def _begin_message(self) -> None:
        """Reset the timestamps, so that a 'now' literal or parameter uses this message's or transaction's time."""
        self.context.begin_statement(self.block.state.in_block or self.block.transaction is not None)

    def _parse(self, name: str, sql: str, parameter_types: Sequence[int]) -> None:
        self.statements.prepare(name, sql, parameter_types)
        self.connection.send(messages.PARSE_COMPLETE)

    def _parse_in_slices(self, name: str, sql: str, parameter_types: Sequence[int]) -> Generator[Signal]:
        reading = self.meter.reading()
        try:
            yield from self._in_slices(partial(self._parse_short, name, sql, parameter_types))
        except ValueTooLarge:
            yield from self._parse_long(name, sql, parameter_types)
        if self.timer is not None:
            self.timer.count_planning(sql, self.meter.since(reading)[0])

    def _parse_short(self, name: str, sql: str, parameter_types: Sequence[int]) -> None:
        self._parse(name, sql, parameter_types)  # Under this frame, a large value raises `ValueTooLarge`.

    def _parse_long(self, name: str, sql: str, parameter_types: Sequence[int]) -> Generator[Signal]:
        if (yield from large_statements.prepare(self, name, sql, parameter_types)):
            self.connection.send(messages.PARSE_COMPLETE)
        else:
            self._parse(name, sql, parameter_types)

    def _in_slices(self, work: Callable[[], None], statement: PreparedStatement | None = None) -> Generator[Signal]:
        """Run a message's work as a task, so that the watchdog can preempt it during parsing and planning."""
        self.limits.begin_statement()
        if statement is not None and statement.node is LONG and not self.statements.has_plan(statement):
            yield from large_statements.plan(self, statement, partial(self.statements.plan, statement))
        work()

    def describe_statement(self, name: str) -> None:
        """Handle a Describe message for a prepared statement."""
        self.replies.release()
        statement = self.statements.find(name)
        if self.statements.has_plan(statement):
            self._describe(statement)
        else:
            if self.block.must_plan_again and self.block.predict_conflict() is None:  # as for Parse
                self.block.advance_snapshot()
            self.tasks.start(self._in_slices(partial(self._describe, statement), statement))

    def _describe(self, statement: PreparedStatement) -> None:
        if isinstance(statement.node, ast.AsOfQuery):
            planned = self.statements.plan(statement)
            assert planned is not None
            statement.described_columns = [(column.type, column.name) for column in planned.columns]
        # Parameter types never change, so PostgreSQL sends them even if the plan turns out to be stale.
        self.connection.send(messages.parameter_description(statement.parameters))
        planned = self.statements.plan(statement)
        columns = (
            planned.columns if planned is not None else dispatch.columns_of(self, statement.node, statement.parameters)
        )
        if columns and self.block.state is FAILED:
            raise in_failed_transaction()
        if planned is not None:
            self.connection.send(planned.description(planned.text_formats))
        else:
            self.connection.send(describe(columns, (0,) * len(columns or ())))

    def close_statement(self, name: str) -> None:
        """Handle a Close message for a prepared statement."""
        self.replies.release()
        self._prepared.pop(name, None)
        self.connection.send(messages.CLOSE_COMPLETE)

    # ── portals ────────────────────────────────────────────────────────────────────────────────────────────────────

    def bind(
        self,
        portal: str,
        statement: str,
        parameter_formats: Sequence[int],
        parameters: list[bytes | None],
        result_formats: Sequence[int],
    ) -> None:
        """Handle a Bind message by creating a portal from a prepared statement and parameter values."""
        self.replies.release()
        self._begin_message()
        prepared = self.statements.find(statement)
        if self.block.state is FAILED and (prepared.node is None or not is_transaction_exit(prepared.node)):
            raise in_failed_transaction()
        if portal and portal in self.portals.by_name:
            raise SqlError("42P03", f'cursor "{portal}" already exists')
        if self.block.must_plan_again and isinstance(prepared.node, PLANNABLE):
            self.block.advance_snapshot()
        if isinstance(prepared.node, ast.AsOfQuery):
            self._begin_message()
            self.tasks.start(
                self._bind_as_of(prepared, prepared.node, portal, parameter_formats, parameters, result_formats)
            )
            return
        if self.statements.has_plan(prepared) and sum(map(len, filter(None, parameters))) <= TEXT_HERE_MAX:
            try:
                self._open_portal(prepared, portal, parameter_formats, parameters, result_formats)
                return
            except MustRetry:
                pass  # The check of a parameter's domain must yield or wait.
        open_portal = partial(self._open_portal, prepared, portal, parameter_formats, parameters, result_formats)
        self.tasks.start(self._in_slices(open_portal, prepared))

    def _bind_as_of(
        self,
        prepared: PreparedStatement,
        node: ast.AsOfQuery,
        portal: str,
        formats: Sequence[int],
        raw: list[bytes | None],
        result_formats: Sequence[int],
    ) -> Generator[Signal]:
        """Bind an AS OF query. This may wait, and the parameter types depend on the schema at its snapshot."""
        types = as_of.parameter_types(self.context, node.as_of, prepared.parameters or prepared.declared)
        if types and len(raw) < max(types):
            raise wrong_count(prepared, len(raw), max(types))
        expanded = expand_formats(formats, len(raw), "parameter")
        values: dict[int, Any] = {}
        for number, oid in types.items():
            data = raw[number - 1]
            (decode,) = parameter_decoders((oid,), (expanded[number - 1],), self.context)
            try:
                values[number] = None if data is None else decode(data)
            except SqlError as error:
                error.context = parameter_context(error, portal, number, bool(expanded[number - 1]))
                raise
        yield from as_of.begin(self.context, node.as_of, values, types)
        self._open_portal(prepared, portal, formats, raw, result_formats)

    def _open_portal(
        self,
        prepared: PreparedStatement,
        portal: str,
        parameter_formats: Sequence[int],
        parameters: list[bytes | None],
        result_formats: Sequence[int],
    ) -> None:
        basis = self.context.basis  # read first, because the schema may change during planning
        planned = self.statements.plan(prepared)
        columns = (
            planned.columns
            if planned is not None
            else dispatch.columns_of(self, prepared.node, prepared.parameters) or ()
        )
        count = len(prepared.parameters)
        if len(parameters) != count:
            raise wrong_count(prepared, len(parameters), count)
        values: Sequence[Any] = ()
        if count or prepared.values is not None:
            values = self.statements.decode(prepared, parameter_formats, parameters, portal)
        formats = expand_formats(result_formats, len(columns), "result") if columns else ()
        self.portals.open(Portal(portal, prepared, planned, values, formats, columns, basis))
        self.connection.send(messages.BIND_COMPLETE)

    def describe_portal(self, name: str) -> None:
        """Handle a Describe message for a portal."""
        portal = self.portals.find(name)
        if portal.columns and self.block.state is FAILED:
            raise in_failed_transaction()
        if portal.planned is not None:
            self.connection.send(portal.planned.description(portal.formats))
        else:
            node = None if portal.prepared is None else portal.prepared.node
            has_rows = portal.columns or (
                isinstance(node, ast.Fetch | ast.Execute) and dispatch.columns_of(self, node, ()) is not None
            )
            self.connection.send(describe(portal.columns if has_rows else None, portal.formats))

    def close_portal(self, name: str) -> None:
        """Handle a Close message for a portal."""
        self.replies.release()
        self.portals.close(name)
        self.connection.send(messages.CLOSE_COMPLETE)

    def flush(self) -> None:
        """Handle a Flush message by sending any reply that was held back for Sync."""
        if self.timer is not None:
            self.timer.end()
        self.replies.release()

    def execute(self, portal: str, row_count_max: int, sync_follows: bool = False) -> None:
        """Handle an Execute message. A `row_count_max` of 0 means all rows."""
        timer = self.timer
        began = self.statement_began = perf_counter()
        self.replies.release()
        found = self.portals.find(portal)
        planned = found.planned
        prepared = found.prepared
        alias = prepared.alias if prepared is not None else ""

        # An inline plan runs here without a task, if this is the portal's first Execute and it asks for all rows. The
        # plan from Bind must still be valid, and the role must not be due for throttling.
        if (
            planned is not None
            and planned.compiled.inline
            and found.state is None
            and not (found.finished or row_count_max)
            and found.basis == self.context.basis
            and not self.block.must_plan_again
            and not (self.meter.has_budget and self.throttle.is_due())
        ):
            if self.block.state is FAILED:
                raise in_failed_transaction()
            sql = self.current_sql = prepared.sql if prepared is not None else ""
            statement = (planned, found.formats, False, b"", prepared)
            # A write that begins an implicit transaction can be repeated if its commit conflicts.
            self.replies.repeat = statement if self.block.transaction is None and planned.writes else None
            meter = self.meter
            reading = meter.seconds, meter.read, meter.written
            try:
                self._execute_inline(found, planned, sync_follows)
            except BaseException as end:
                # A statement that must wait, or has been offloaded, goes on as a task. Errors are re-raised.
                self._continue_as_task(statement, end, commits=False)
            else:
                if timer is not None and not self.replies.held_reply:
                    timer.count_inline(sql, alias, meter.seconds - reading[0], reading[1], reading[2])
                    return
            if timer is not None:
                self._plain_seconds_max = 0.0  # A batch that follows before the Sync must end this timing.
                timer.resume(sql, alias, began, reading)
            return

        # The common forms of BEGIN, COMMIT and ROLLBACK need no task either. An empty reply means that the commit will
        # send it.
        node = prepared.node if prepared is not None else None
        sql = self.current_sql = prepared.sql if prepared is not None else found.sql
        if isinstance(node, ast.Transaction):
            reply = transactions.run_fast_path(self, node)
            if reply is not None:
                if reply:
                    self.connection.send(reply)
                if timer is not None:
                    timer.count_control(sql, began, is_answered=reply != b"")
                return
        self._plain_seconds_max = 0.0  # as above
        self._start_statement(extended_query.run(self, found, row_count_max, sync_follows), sql, alias)

    def _execute_inline(self, portal: Portal, planned: PlannedStatement, sync_follows: bool) -> None:
        self.meter.start()
        in_block = self.block.state.in_block
        self.context.begin_statement(in_block or self.block.transaction is not None)
        if not (in_block or sync_follows):  # More statements may follow, with the same now() and the same snapshot.
            self.context.take_timestamps()
            self.block.current()
        portal.exhausted = portal.finished = True
        portal.state = self.runner.state
        rows = self.runner.run_inline(planned, portal.parameters)
        reply = self._answer(planned, rows, portal.formats, described=False)
        self.meter.stop()
        if in_block or not planned.writes:
            self.connection.send(reply)
        else:
            self.replies.held_reply = reply

    def sync(self) -> None:
        """Handle a Sync message by committing the implicit transaction of the extended-query batch."""
        block, replies = self.block, self.replies
        if block.state.in_block:
            replies.release()
            self.limits.watch()
            return
        if block.transaction is None and not self.settings.touched:
            replies.release()
            if block.state is ENDED:
                block.move("new message")
            else:
                block.counts.committed += 1
                self.meter.end_transaction()
            if self.portals.by_name:
                self.portals.transaction_ended(True)
            self.limits.idle()
            return
        replies.reply, replies.held_reply = replies.held_reply, b""
        if block.constraints.pending:
            self.tasks.start(self._commit_in_task(replies.reply))
            return
        if block.commit.start(self.connection.suspend, self._decided):
            if replies.reply:
                self.connection.send(replies.reply)
            self.limits.idle()

    # ── extended-query fast path ──────────────────────────────────────────────────────────────────────────────────────

    def run_extended_batch(self, body: bytes, described: bool, *, permitted: bool) -> bytes | None:
        """Handle Bind, [Describe,] Execute and Sync in one call, as `session_contract.Session` specifies. Hot path."""
        began = self.statement_began = perf_counter()
        if len(body) > TEXT_HERE_MAX:
            return None  # decoding the parameters may be slow
        end = body.find(0, 1)
        try:  # Hot path: `messages.bind_head`, inlined
            batch = self._batches.get(body[: end + 5 + 2 * body[end + 2]], NO_BATCH)
        except IndexError:
            return None
        block, replies = self.block, self.replies
        # The name may have been prepared again, as the unnamed statement is for each execution.
        if self._prepared.get(batch.name) is not batch.prepared or replies.held_reply:
            batch = NO_BATCH
        transaction = block.transaction
        newest = block.newest.catalog if block.temporary is None else block.newest_catalog
        if (
            batch.settings_version != self.settings.version  # true for each entry without a plan
            or block.draft is not None
            or (
                batch.catalog is not newest
                if transaction is None
                else batch.catalog is not block.snapshot_catalog or batch.authority is not newest or block.is_historical
            )
        ):
            if batch.node is None and (batch := build_batch(self, self._batches, body)) is NO_BATCH:
                return None
            if batch.node is not None:
                return self._run_control(batch, batch.node, described, began)
        in_block = block.state.in_block
        if transaction is None:
            if (in_block and block.state is FAILED) or (self.reads.waits and not permitted):
                return None
        elif block.state is not OPEN or (self.reads.waits and not permitted and transaction.is_read_committed):
            return None
        meter = self.meter
        if (batch.is_short and not batch.may_run()) or (meter.has_budget and self.throttle.is_due()):
            return None
        self.context.statement_us = 0  # Hot path: `begin_statement`, inlined
        if not in_block:
            self.context.transaction_us = 0
        try:
            values = batch.read(body)
        except StructError, MustRetry:
            return None
        except SqlError as error:
            raise self.statements.bind_error(error, batch.prepared, body) from None
        if values is None:
            self._batches.entries.pop(body[: batch.head_bytes])  # the result formats have changed
            return None
        self.current_sql = batch.sql
        if self.portals.by_name:
            self.portals.close("")
        # The reply is sent in one write. If an error replaces it, the prefix is sent first (`take_prefix`).
        prefix = batch.prefixes[described]
        read, written = meter.read, meter.written
        try:
            state = self.runner.state
            if transaction is None or transaction.snapshot != self.view.snapshot:
                transaction = block.next_statement() if in_block or batch.has_side_effects else block.reader()
            if state.transaction is not transaction or state.constraints_deferred is not block.constraints.modes:
                self.runner.prepare(transaction, values)
            else:
                state.parameters = values
                state.processed = 0
            if not batch.has_side_effects:
                if in_block and transaction.schema_checks is not None:
                    note_plan(self.context, transaction, batch.planned)
                rows = batch.run(state)
            elif batch.is_short:
                block.statement.begin()
                rows = self.runner.write_short(batch.planned, state)
            else:
                block.statement.begin()
                rows = self.runner.write_inline(batch.planned, state)
            reply = prefix + batch.encode(rows) if rows else prefix
            tag = batch.tags[len(rows) if batch.counts_rows else state.processed]
            if replies.worker_side is not None:
                replies.worker_side.answer(reply, tag, is_final=not batch.planned.writes)
            reply += tag
        except TimeSliceExceeded:
            self._give_up_batch(batch, began, in_block=in_block)
            return None
        except BaseException as end:
            self._continue_batch_as_task(batch, prefix, end, began, (meter.seconds, read, written))
            return b""
        meter.seconds += (seconds := perf_counter() - began)  # Hot path: `Meter.start` and `Meter.stop`, inlined
        if in_block:
            if self.limits.idle_in_block_ms:
                self.limits.watch()
        elif block.transaction is None and not self.settings.undo:
            block.counts.committed += 1  # Hot path: `_end_statement`, inlined, as is `Meter.end_transaction`
            meter.read_at_ends.append(meter.read)
            if self.limits.watches_ends:
                self.limits.watch()
        else:
            replies.prefix = prefix
            reply = self._end_statement(reply, (batch.planned, batch.formats, False, prefix, batch.prepared))
            if not reply:
                if self.timer is not None:
                    self.timer.resume(batch.sql, batch.prepared.alias, began, (meter.seconds - seconds, read, written))
                return reply

        timings = batch.timings
        if seconds < self._plain_seconds_max and timings.is_open:
            timings.latest_inline.append(seconds)  # Hot path: `StatementTimer.count_inline`, inlined
            timings.bytes_read += meter.read - read
            if batch.has_side_effects:
                timings.bytes_written += meter.written - written
        elif self.timer is not None:
            batch.timings = self.timer.count_inline(batch.sql, batch.prepared.alias, seconds, read, written)
        return reply

    def _give_up_batch(self, batch: PreparedBatch, began: float, *, in_block: bool) -> None:
        """Leave a statement that has proved too long for the fast path to the general one."""
        self.meter.seconds += perf_counter() - began
        batch.was_long = True
        transaction = self.block.transaction
        if not in_block and transaction is not None and not transaction.must_propose:
            # The general path retries a commit only if its statement has begun the transaction.
            if transaction.locked_keys:
                transaction.release_locks(0)
            self.block.forget_unused_transaction()

    def _continue_batch_as_task(
        self, batch: PreparedBatch, prefix: bytes, end: BaseException, began: float, reading: tuple[float, int, int]
    ) -> None:
        """Call `_continue_as_task` for the fast path. For `began` and `reading`, see `StatementTimer.resume`."""
        self.meter.seconds += perf_counter() - began
        self.replies.prefix = prefix
        self._continue_as_task((batch.planned, batch.formats, False, prefix, batch.prepared), end, commits=True)
        if self.timer is not None:
            self.timer.resume(batch.sql, batch.prepared.alias, began, reading)

    def _run_control(self, batch: PreparedBatch, node: ast.Transaction, described: bool, began: float) -> bytes | None:
        """Run the fast path for BEGIN, COMMIT or ROLLBACK, which need neither a plan nor a snapshot."""
        if self.block.state is FAILED:
            return None
        reply = transactions.run_fast_path(self, node, batch.prefixes[described])
        if reply is not None:
            self.current_sql = batch.sql
            if self.timer is not None:
                self.timer.count_control(batch.sql, began, is_answered=reply != b"")
        return reply

    # ── COPY, errors, the connection ───────────────────────────────────────────────────────────────────────────────

    def copy_data(self, data: bytes) -> None:
        """Handle a CopyData message."""
        if self.copy_input is not None and self.copy_input.add(data):
            self.tasks.resume_after_copy_data()

    def copy_done(self) -> None:
        """Handle a CopyDone message."""
        if self.copy_input is not None:
            self.copy_input.ended = True
            self.tasks.resume_after_copy_data()

    def copy_fail(self, message: str) -> None:
        """Handle a CopyFail message by raising 57014."""
        raise SqlError("57014", f"COPY from stdin failed: {message}")

    def failed(self, error: SqlError) -> None:
        """Clean up after an error: mark a transaction block as failed, or roll back an implicit transaction."""
        self.meter.stop()
        note_error(self, error)
        if error.sqlstate.startswith("42"):
            self.invalid_sql_hash = hash(self.current_sql)
        self.tasks.abandon()
        self.context.firing.clear()  # A cancel request can interrupt the code that maintains it.
        if self.timer is not None:
            self.timer.forget()
        self.copy_input = None
        self.replies.held_reply = b""
        self.slots.end_temporary()
        self.slots.unread.clear()
        if self.block.fail():
            self.portals.transaction_failed()
            self.limits.idle()

    def take_prefix(self) -> bytes:
        """Return and clear the messages that must be sent before an ErrorResponse."""
        return self.replies.take_prefix()

    def cancel(self) -> None:
        """Handle a CancelRequest by interrupting the current statement with 57014.

        DSQL ignores the request. It has no budgets, so the wait for one can be canceled under every profile.
        """
        if not self.services.options.profile.is_strict or self.throttle.is_waiting:
            self.tasks.interrupt(SqlError("57014", "canceling statement due to user request"))

    def pause_writing(self) -> None:
        """Do nothing; the task that produces rows checks `connection.write_paused` for backpressure."""

    def resume_writing(self) -> None:
        """Resume sending rows and notifications now that the client is reading again."""
        self.tasks.writable()
        self.inbox.deliver()

    def connection_lost(self) -> None:
        """Roll back and release all resources. The journal still decides a proposal that is pending."""
        with ExitStack() as steps:  # They run from last to first, and a failure of one does not skip the others.
            steps.callback(self.services.usage.close, self.meter)
            steps.callback(self.services.sessions.open.discard, self)
            steps.callback(self.block.abandon)
            steps.callback(self._prepared.clear)
            steps.callback(self.portals.close_all)
            steps.callback(self.locks.close)
            steps.callback(self.inbox.close)
            steps.callback(self.slots.end_temporary)
            steps.callback(self.limits.close)
            self.tasks.abandon()


INLINE_EXECUTORS.add(Session._answer)
INLINE_ENTRY_POINTS.add(
    Session.run_extended_batch, Session._query_inline, Session._execute_inline, Session._retry_inline
)
SUSPENDABLE.add(Session._in_slices)
WITH_FALLBACK.add(Session._parse_short)
