"""What each message of the protocol does to a session.

    query ──▶ a bounded statement whose plan is at hand: at once ──▶ rows, CommandComplete
          └─▶ everything else: a task (`simple_query`, `frontend.offload.tasks`) that gives way while it works

    parse, bind, execute, sync ──▶ the same two ways, through prepared statements and portals
    run_segment ─────────────────▶ Bind, Describe, Execute and Sync of a bounded statement in one call (`segment`)

Outside of a block every Query message, and every Sync-delimited segment of extended messages, is one implicit transaction. The
CommandComplete of a data modification in it is held back until Sync has committed it: a client is never told «done» before it is.

HOT PATH. `query`, `execute` and `run_segment` for bounded statements: one dict look-up for the plan, the compiled function, one row
encoder and one send. `run_segment` does what `Runner.at_once` does without its calls. Guarded by tests/frontend/bench_statements.py,
tests/frontend/bench_transactions.py and loadtest/compare.py.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from struct import error as StructError
from time import perf_counter
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError
from frontend.evaluation.large_values import Heavy, giving_up
from frontend.evaluation.safepoints import ANSWERING, BOUNDED, FOR_LATER
from frontend.gateway.plan_cache import PLANNABLE, BoundedCache, LiftedPlan, PlannedStatement, describe
from frontend.gateway.statement_statistics import LATEST_MAX
from frontend.offload.interruptible import copy_left_to
from frontend.offload.offloadable import TEXT_HERE_MAX
from frontend.offload.tasks import Signal
from frontend.session.commands import dispatch, large_statements, transactions
from frontend.session.commands.audit import note_error
from frontend.session.protocol import extended_query, simple_query
from frontend.session.protocol.fast_path import PreparedSegment, gather
from frontend.session.protocol.read_barrier import snapshot_shown, wants_snapshot
from frontend.session.protocol.statement_timer import LOG_MIN_DURATION_STATEMENT, StatementTimer, timer_for
from frontend.session.state import as_of, identity, initial_settings
from frontend.session.state.client import Client
from frontend.session.state.clock import postgres_now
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
from frontend.session.state.runner import Overlong
from frontend.session.system.information import SessionInformation
from frontend.settings.settings import IDENTITY, OF_CONNECTION, TRACK_STATEMENTS, definitions
from frontend.sql.parser import syntax, syntax_commands
from frontend.sql.parser.fingerprint import fingerprint
from frontend.sql.parser.syntax_commands import ends_failure
from frontend.wire.codec import messages

if TYPE_CHECKING:
    from frontend.access.memberships import LoggedIn
    from frontend.gateway.node_state import Gateway
    from frontend.offload.interruptible import Followed
    from frontend.wire.session_contract import Connection, TransactionStatus

SEGMENTS_MAX = 1000

Bounded = tuple[PlannedStatement, tuple[int, ...], bool, bytes, PreparedStatement | None]
"""A bounded statement, so that it can run again: its plan, the result formats, whether its rows are described (simple queries), what goes before them, and
the prepared statement that it comes from. Its parameters are those of `Runner.state`."""

Repeat = Callable[[], Generator[Signal, None, bytes]]
"""Runs a statement; gives all that answers it."""


class Session(Client):
    """See `frontend.wire.session_contract.Session` for when each method is called and how it may end."""

    timer: StatementTimer | None

    def __init__(self, connection: Connection, gateway: Gateway, who: LoggedIn) -> None:
        super().__init__(connection, gateway, who)
        self.reads = gateway.reads
        self._segments: BoundedCache[bytes, PreparedSegment] = BoundedCache(SEGMENTS_MAX)
        self._prepared = self.statements.by_name
        settings = self.settings
        settings.live.update(gateway.facts)
        settings.live["boreal.read_path"] = lambda: self.reads.path
        settings.live["boreal.snapshot"] = partial(snapshot_shown, self.block)
        identity.show_identity(self.context)
        self.context.system = SessionInformation(self)
        initial_settings.apply(self.context, connection.startup)
        self.block.set_default_modes()
        self.block.forget()
        settings.on_change = self._on_change
        self._set_timer()
        for name in OF_CONNECTION:
            if settings.get(name) != definitions()[name].default:
                connection.tune(name, settings.amount(name))
        if settings.get("client_encoding") != "UTF8":
            connection.translate(settings.get("client_encoding") or "UTF8")
        self._reported = dict(settings.reported())
        self._reported_version = settings.version
        for name, value in self._reported.items():
            connection.send(messages.parameter_status(name, value))
        gateway.sessions.add(self)
        self.block.counts.sessions += 1

    @property
    def transaction_status(self) -> TransactionStatus:
        """What ReadyForQuery reports."""
        return self.block.status

    # ── settings ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _on_change(self, lowered: str, reported: bool) -> None:
        if lowered in IDENTITY:
            self.context.identity_changed()
            self.connection.report()  # is_superuser may change with it
        if reported:
            self.connection.report()
        if lowered in (LOG_MIN_DURATION_STATEMENT, TRACK_STATEMENTS):
            self._set_timer()
        if lowered in OF_CONNECTION:
            self.connection.tune(lowered, self.settings.amount(lowered))
        if lowered == "client_encoding" and self.replies.away is None:
            self.connection.translate(self.settings.get(lowered) or "UTF8")
        if lowered.startswith("default_transaction_"):
            self.block.set_default_modes()

    def _set_timer(self) -> None:
        self.timer = self.replies.timer = timer_for(self)
        self._segments.entries.clear()  # they know where their runs are counted

    def report(self) -> None:
        """ParameterStatus of what differs from what the client knows, and notifications."""
        if self.timer is not None:
            self.timer.end()
        known, version = self._reported, self.settings.version
        for name, value in self.settings.reported() if version != self._reported_version else ():
            if known[name] != value:
                known[name] = value
                self.connection.send(messages.parameter_status(name, value))
        self._reported_version = version
        self.inbox.tell()

    def wants_snapshot(self, kind: int, body: bytes) -> bool:
        """See session_contract.Session."""
        return wants_snapshot(self, kind, body)

    # ── bounded statements, at once ────────────────────────────────────────────────────────────────────────────────

    def _answer(
        self, planned: PlannedStatement, rows: Any, formats: tuple[int, ...], *, described: bool, before: bytes = b""
    ) -> bytes:
        """The messages that answer a bounded statement, behind those `before`; `described`: with RowDescription (simple queries).

        It does not return in a copy of the node, which ends with the answer.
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
        if replies.away is not None:
            replies.away.answer(reply, tag, is_final=not planned.writes)
        return reply + tag

    def _end_statement(self, reply: bytes, bounded: Bounded) -> bytes:
        """A statement outside of a block has run; its transaction ends with it. What is to be sent now: the reply, or b"", if it follows when
        the journal has decided. HOT."""
        block = self.block
        if block.transaction is not None or self.settings.touched:
            replies = self.replies
            replies.repeat = bounded
            if block.deferred:
                self.tasks.start(self._commit_in_task(reply))
                return b""
            replies.reply = reply
            if not block.commit(self.connection.suspend, self._decided):
                return b""
        else:
            block.counts.committed += 1  # it has only read, and there was nothing to end
            if self.limits.idle_ms:
                self.limits.watch()
        return reply

    def _decided(self, error: SqlError | None) -> None:
        """The COMMIT of an implicit transaction is decided. If it was one statement, and another region was faster, the statement runs again. HOT."""
        replies = self.replies
        repeat, replies.repeat = replies.repeat, None
        if error is None or repeat is None or not self.block.may_begin_again:
            replies.decided(error)
        else:
            self.connection.report()  # the answer comes from another place
            self.limits.begin_statement()
            self.tasks.start_suspended(self._run_again(repeat))

    def _commit_in_task(self, reply: bytes) -> Generator[Signal, None, None]:
        """The same where COMMIT may have to wait for others before it can be proposed."""
        repeat, self.replies.repeat = self.replies.repeat, None
        self.block.may_begin_again = False
        try:
            yield from self.turns.commit()
        except SqlError:
            if repeat is None or not self.block.may_begin_again:
                raise
            yield from self._run_again(repeat)
        else:
            self.connection.send(reply)

    def _run_again(self, repeat: Bounded | Repeat) -> Generator[Signal, None, None]:
        run = partial(self._run_in_turn, repeat) if isinstance(repeat, tuple) else repeat
        reply = yield from self.turns.until_committed(run, has_lost=True)
        self.connection.send(reply)

    def _wait(self, bounded: Bounded, *, commits: bool, copy: Followed | None = None) -> None:
        """Have a bounded statement go on as a task: `Runner.at_once` gave it up, since it may have to wait, or it has turned out heavy.

        Args:
            commits: outside of a block the statement is a transaction of its own; otherwise Sync will end it.
            copy: of the node, in which it goes on.
        """
        self.limits.begin_statement()
        run = partial(self._run_in_turn, bounded, [copy] if copy is not None else [])
        self.tasks.start(self._tell(run, commits))

    def _run_in_turn(self, bounded: Bounded, copies: list[Followed] | None = None) -> Generator[Signal, None, bytes]:
        """All that answers the statement, as soon as it is its turn.

        Args:
            copies: of the node, in which it is under way; forgotten once followed.
        """
        planned, formats, described, before, prepared = bounded
        runner, turns, began = self.runner, self.turns, perf_counter()
        again = partial(self._plan_again, prepared)
        while True:
            try:
                if copies:
                    reply: bytes = yield from copies.pop().follow()
                    self.replies.prefix = b""  # it came with the reply
                else:
                    planned, rows = yield from runner.in_turn(planned, again)
                    reply = self._answer(planned, rows, formats, described=described, before=before)
                    self.replies.prefix = b""
                    return reply
            except BaseException as end:
                busy = turns.in_the_way(end) if self.replies.away is None else None
                if busy is not None:
                    runner.wait_for(busy)
                else:
                    copies = [self._copy_or_raise(end)]
                continue
            if not (yield from turns.is_overtaken(began)):
                return reply
            planned, parameters = again()
            runner.prepare(self.block.current(), parameters)

    def _plan_again(self, prepared: PreparedStatement | None) -> tuple[PlannedStatement, Sequence[Any]]:
        """The plan of the running statement for the schema of now, and its parameters."""
        if prepared is not None:
            planned = self.statements.plan(prepared)
            assert planned is not None
            return planned, self.runner.state.parameters
        sql = self.current_sql
        return self.gateway.plan_text(self.context, self.gateway.parse(sql)[0], sql)

    def _follow(self, end: BaseException, bounded: Bounded, *, commits: bool) -> None:
        """A bounded statement has ended with an exception. If that is because it has turned out heavy, and goes on in a copy of the node,
        wait for what the copy says; otherwise it is raised again."""
        copy = self._copy_or_raise(end)
        self.state_changed_us = postgres_now()
        self._wait(bounded, commits=commits, copy=copy)

    def _copy_or_raise(self, end: BaseException) -> Followed:
        if self.replies.away is not None:
            self.replies.away.finish(end)
        copy = copy_left_to(end)
        if copy is None:
            raise end
        return copy

    def _tell(self, run: Repeat, commits: bool) -> Generator[Signal, None, None]:
        """Run a statement in a task, and send its reply as soon as what it says is true."""
        if self.block.in_block:
            self.connection.send((yield from run()))
            self.limits.idle()
        elif commits:
            self.connection.send((yield from self.turns.until_committed(run)))
        else:
            self.replies.untold = yield from run()

    # ── simple queries ─────────────────────────────────────────────────────────────────────────────────────────────

    def query(self, sql: str) -> None:
        """Simple query."""
        if self.timer is not None:
            self.timer.begin()
        self._prepared.pop("", None)
        if self.portals.by_name:
            self.portals.close("")
        self.current_sql = sql
        if len(sql) > TEXT_HERE_MAX and self.copies.enabled:
            self.state_changed_us = postgres_now()
            self.tasks.start(simple_query.run_large(self, sql))
            return
        gateway = self.gateway
        key, literals = fingerprint(sql)
        if literals is not None:
            scope = self.context.scope()
            lifted = gateway.plans.get((key, scope))
            if lifted is not None:
                if lifted.fixed:
                    lifted = gateway.plans.get((key, scope, lifted.fixed_values(literals)))
                if (
                    lifted is not None
                    and lifted.planned.compiled.inline
                    and self.block.status != "E"
                    and not self.block.must_plan_again
                ):
                    try:
                        self._query_at_once(lifted, literals, sql)
                    except BaseException as end:
                        planned = lifted.planned
                        self._follow(end, (planned, planned.text_formats, True, b"", None), commits=True)
                    return
        nodes = gateway.parsed.get(sql)
        if nodes is not None and len(nodes) == 1 and isinstance(nodes[0].statement, syntax_commands.Transaction):
            reply = transactions.run_hot(self, nodes[0].statement)
            if reply is not None:
                if reply:
                    self.connection.send(reply)
                return
        self.state_changed_us = postgres_now()
        self.tasks.start(simple_query.run(self, sql))

    def _query_at_once(self, lifted: LiftedPlan, literals: Sequence[Any], sql: str) -> None:
        planned = lifted.planned
        in_block = self.block.status != "I"
        self.context.begin_statement(in_block)
        if lifted.converters is not None:
            literals = self.gateway.literal_values(self.context, lifted, sql, literals)
        formats = planned.text_formats
        rows = self.runner.at_once(planned, literals)
        if rows is None:
            self._wait((planned, formats, True, b"", None), commits=not in_block)
            return
        reply = self._answer(planned, rows, formats, described=True)
        if in_block:
            self.connection.send(reply)
            if self.limits.idle_in_block_ms:
                self.limits.watch()
            return
        reply = self._end_statement(reply, (planned, formats, True, b"", None))
        if reply:
            self.connection.send(reply)

    # ── prepared statements ────────────────────────────────────────────────────────────────────────────────────────

    def parse(self, name: str, sql: str, parameter_types: Sequence[int]) -> None:
        """Parse: prepare a statement."""
        self.replies.release()
        self._begin_message()
        self.current_sql = sql
        if not name:
            self._prepared.pop("", None)
        elif name in self._prepared:
            raise SqlError("42P05", f'prepared statement "{name}" already exists')
        if len(sql) > large_statements.TEXT_KEPT_MAX and self.copies.enabled:
            self.tasks.start(self._parse_long(name, sql, parameter_types))
        elif self.gateway.is_planned(sql, parameter_types, self.context.scope()):
            self._parse(name, sql, parameter_types)
        else:
            self.tasks.start(self._parse_in_slices(name, sql, parameter_types))

    def _begin_message(self) -> None:
        """A literal or parameter 'now' is the time of this message, or of the transaction that it belongs to."""
        self.context.begin_statement(self.block.in_block or self.block.transaction is not None)

    def _parse(self, name: str, sql: str, parameter_types: Sequence[int]) -> None:
        self.statements.prepare(name, sql, parameter_types)
        self.connection.send(messages.PARSE_COMPLETE)

    def _parse_in_slices(self, name: str, sql: str, parameter_types: Sequence[int]) -> Generator[Signal, None, None]:
        def parse() -> None:
            with giving_up():  # here, and not around the slices: others run between them
                self._parse(name, sql, parameter_types)

        try:
            yield from self._in_slices(parse)
        except Heavy:
            yield from self._parse_long(name, sql, parameter_types)

    def _parse_long(self, name: str, sql: str, parameter_types: Sequence[int]) -> Generator[Signal, None, None]:
        if (yield from large_statements.prepare(self, name, sql, parameter_types)):
            self.connection.send(messages.PARSE_COMPLETE)
        else:
            self._parse(name, sql, parameter_types)

    def _in_slices(
        self, work: Callable[[], None], statement: PreparedStatement | None = None
    ) -> Generator[Signal, None, None]:
        """What a message asks for, as a task: wherever it reads or plans a statement, the watchdog lets others run."""
        self.limits.begin_statement()
        if statement is not None and statement.node is LONG and not self.statements.has_plan(statement):
            yield from large_statements.plan(self, statement, partial(self.statements.plan, statement))
        work()

    def describe_statement(self, name: str) -> None:
        """Describe a prepared statement."""
        self.replies.release()
        statement = self.statements.find(name)
        if self.statements.has_plan(statement):
            self._describe(statement)
        else:
            self.tasks.start(self._in_slices(partial(self._describe, statement), statement))

    def _describe(self, statement: PreparedStatement) -> None:
        if isinstance(statement.node, syntax.AsOfQuery):
            planned = self.statements.plan(statement)
            assert planned is not None
            statement.told = [(column.type, column.name) for column in planned.columns]
        # Parameters never change: PostgreSQL tells them even when the plan turns out to be stale.
        self.connection.send(messages.parameter_description(statement.parameters))
        planned = self.statements.plan(statement)
        columns = planned.columns if planned is not None else dispatch.columns_of(self, statement.node)
        if columns and self.block.status == "E":
            raise in_failed_transaction()
        if planned is not None:
            self.connection.send(planned.description(planned.text_formats))
        else:
            self.connection.send(describe(columns, (0,) * len(columns)))

    def close_statement(self, name: str) -> None:
        """Close a prepared statement."""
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
        """Bind: make a portal of a prepared statement and parameter values."""
        self.replies.release()
        self._begin_message()
        prepared = self.statements.find(statement)
        if self.block.status == "E" and (prepared.node is None or not ends_failure(prepared.node)):
            raise in_failed_transaction()
        if portal and portal in self.portals.by_name:
            raise SqlError("42P03", f'cursor "{portal}" already exists')
        if self.block.must_plan_again and isinstance(prepared.node, PLANNABLE):
            self.block.look_again()
        if isinstance(prepared.node, syntax.AsOfQuery):
            self.context.begin_statement(self.block.in_block or self.block.transaction is not None)
            self.tasks.start(
                self._bind_past(prepared, prepared.node, portal, parameter_formats, parameters, result_formats)
            )
        elif self.statements.has_plan(prepared) and sum(map(len, filter(None, parameters))) <= TEXT_HERE_MAX:
            self._open_portal(prepared, portal, parameter_formats, parameters, result_formats)
        else:
            self.tasks.start(
                self._in_slices(
                    partial(self._open_portal, prepared, portal, parameter_formats, parameters, result_formats),
                    prepared,
                )
            )

    def _bind_past(
        self,
        prepared: PreparedStatement,
        node: syntax.AsOfQuery,
        portal: str,
        formats: Sequence[int],
        raw: list[bytes | None],
        result_formats: Sequence[int],
    ) -> Generator[Signal, None, None]:
        """Bind of a query AS OF: it may have to wait, and what its parameters are depends on the schema of that time."""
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
        planned = self.statements.plan(prepared)
        columns = planned.columns if planned is not None else dispatch.columns_of(self, prepared.node)
        count = len(prepared.parameters)
        if len(parameters) != count:
            raise wrong_count(prepared, len(parameters), count)
        values: Sequence[Any] = ()
        if count or prepared.values is not None:
            values = self.statements.decode(prepared, parameter_formats, parameters, portal)
        formats = expand_formats(result_formats, len(columns), "result") if columns else ()
        self.portals.open(Portal(portal, prepared, planned, values, formats, columns))
        self.connection.send(messages.BIND_COMPLETE)

    def describe_portal(self, name: str) -> None:
        """Describe a portal."""
        portal = self.portals.find(name)
        if portal.columns and self.block.status == "E":
            raise in_failed_transaction()
        if portal.planned is not None:
            self.connection.send(portal.planned.description(portal.formats))
        else:
            self.connection.send(describe(portal.columns, portal.formats))

    def close_portal(self, name: str) -> None:
        """Close a portal."""
        self.replies.release()
        self.portals.close(name)
        self.connection.send(messages.CLOSE_COMPLETE)

    def flush(self) -> None:
        """See session_contract.Session."""
        if self.timer is not None:
            self.timer.end()
        self.replies.release()

    def execute(self, portal: str, row_count_max: int) -> None:
        """Execute a portal."""
        if self.timer is not None:
            self.timer.begin()
        self.replies.release()
        found = self.portals.find(portal)
        planned = found.planned
        prepared = found.prepared
        if planned is not None and planned.compiled.inline and found.state is None and not row_count_max:
            if self.block.status == "E":
                raise in_failed_transaction()
            self.current_sql = prepared.sql if prepared is not None else ""
            bounded = (planned, found.formats, False, b"", prepared)
            self.replies.repeat = bounded if self.block.transaction is None and planned.writes else None
            try:
                self._execute_at_once(found, planned, bounded)
            except BaseException as end:
                self._follow(end, bounded, commits=False)
            return
        node = prepared.node if prepared is not None else None
        self.current_sql = prepared.sql if prepared is not None else found.sql
        if isinstance(node, syntax_commands.Transaction):
            reply = transactions.run_hot(self, node)
            if reply is not None:
                if reply:
                    self.connection.send(reply)
                return
        self.state_changed_us = postgres_now()
        self.tasks.start(extended_query.run(self, found, row_count_max))

    def _execute_at_once(self, portal: Portal, planned: PlannedStatement, bounded: Bounded) -> None:
        in_block = self.block.status != "I"
        self.context.begin_statement(in_block or self.block.transaction is not None)
        portal.exhausted = portal.finished = True
        portal.state = self.runner.state
        rows = self.runner.at_once(planned, portal.parameters)
        if rows is None:
            self._wait(bounded, commits=False)
            return
        reply = self._answer(planned, rows, portal.formats, described=False)
        if in_block or not planned.writes:
            self.connection.send(reply)
        else:
            self.replies.untold = reply

    def sync(self) -> None:
        """Sync: the implicit transaction of the segment ends."""
        block, replies = self.block, self.replies
        if block.in_block:
            replies.release()
            self.limits.watch()
            return
        if block.transaction is None and not self.settings.touched:
            replies.release()
            if not block.has_ended:
                block.counts.committed += 1
            block.has_ended = False
            if self.portals.by_name:
                self.portals.transaction_ended(True)
            self.limits.idle()
            return
        replies.reply, replies.untold = replies.untold, b""
        if block.deferred:
            self.tasks.start(self._commit_in_task(replies.reply))
            return
        if block.commit(self.connection.suspend, self._decided):
            if replies.reply:
                self.connection.send(replies.reply)
            self.limits.idle()

    # ── a whole segment at once ────────────────────────────────────────────────────────────────────────────────────

    def run_segment(self, body: bytes, described: bool, *, permitted: bool) -> bytes | None:
        """Bind, [Describe,] Execute and Sync in one: the hot path of prepared statements. See `session_contract.Session`."""
        timer = self.timer
        began = perf_counter() if timer is not None else 0.0
        if len(body) > TEXT_HERE_MAX:
            return None  # reading the parameters may take long
        end = body.find(0, 1)
        try:
            segment = self._segments.get(
                body[: end + 5 + 2 * body[end + 2]]
            )  # HOT: `messages.bind_head` without its call
        except IndexError:
            return None
        block, replies = self.block, self.replies
        transaction = block.transaction
        newest = block.newest.catalog if block.temporary is None else block.newest_catalog
        if (
            segment is None
            or segment.settings_version != self.settings.version
            or segment.catalog is not (newest if transaction is None else block.snapshot_catalog)
            or (transaction is not None and (segment.authority is not newest or block.is_past))
            or self._prepared.get(segment.prepared.name) is not segment.prepared
            or block.draft is not None
            or replies.untold
        ):
            if segment is None or segment.node is None or replies.untold:
                segment = gather(self, self._segments, body)
            if segment is None:
                return None
            if segment.node is not None:
                return self._run_control(segment, described, began)
        status = block.status
        in_block = status == "T"
        if transaction is None:
            if status == "E" or (not permitted and self.reads.waits):
                return None
        elif not in_block:
            return None
        if segment.is_brief and not segment.may_run(in_block):
            return None
        context = self.context
        context.statement_us = 0  # HOT: `begin_statement` without its call
        if not in_block:
            context.transaction_us = 0
        try:
            values = segment.read(body, segment.head_bytes)
        except StructError:
            return None
        except SqlError as error:
            raise self.statements.bind_error(error, segment.prepared, body) from None
        if values is None:
            self._segments.entries.pop(body[: segment.head_bytes])  # other result formats
            return None
        self.current_sql = segment.prepared.sql
        if self.portals.by_name:
            self.portals.close("")
        # Everything goes out in one piece; `failed` sends the prefix where an error takes the reply's place.
        prefix = replies.prefix = segment.described if described else messages.BIND_COMPLETE
        try:
            runner = self.runner
            state = runner.state
            transaction = block.next_statement() if in_block or segment.lasting else block.reader()
            if state.transaction is not transaction or state.constraints_deferred is not block.constraints_deferred:
                runner.prepare(transaction, values)
            else:
                state.parameters = values
                state.processed = 0
            if segment.lasting:
                rows = (runner.try_briefly if segment.is_brief else runner.try_at_once)(segment.planned, state)
                if rows is None:
                    if segment.is_brief:
                        raise Overlong
                    bounded = (segment.planned, segment.formats, False, prefix, segment.prepared)
                    self._wait(bounded, commits=not in_block)
                    if timer is not None:
                        timer.segment_goes_on(began)
                    return b""
            else:
                if in_block and not transaction.movable:
                    transaction.depend(segment.relations)
                rows = segment.run(state)
            replies.prefix = b""
            if rows and segment.encode is not None:
                prefix += segment.encode(rows)
            count = len(rows) if segment.counts_rows else state.processed
            tags = segment.tags
            tag = tags[count] if count < len(tags) else segment.complete(count)
            if replies.away is not None:
                replies.away.answer(prefix, tag, is_final=not segment.planned.writes)
            reply = prefix + tag
        except Overlong:
            segment.was_long = True
            replies.prefix = b""
            return None
        except BaseException as end:
            prefix = segment.described if described else messages.BIND_COMPLETE
            self._follow(end, (segment.planned, segment.formats, False, prefix, segment.prepared), commits=True)
            if timer is not None:
                timer.segment_goes_on(began)
            return b""
        if in_block:
            if self.limits.idle_in_block_ms:
                self.limits.watch()
        elif block.transaction is None and not self.settings.undo:
            block.counts.committed += 1  # HOT: `_end_statement` without its call
            if self.limits.idle_ms:
                self.limits.watch()
        else:
            prefix = segment.described if described else messages.BIND_COMPLETE
            reply = self._end_statement(reply, (segment.planned, segment.formats, False, prefix, segment.prepared))
        if timer is not None:
            if reply and len(segment.runs) < LATEST_MAX and (seconds := perf_counter() - began) < timer.seconds_min:
                segment.runs.append(seconds)
            else:
                timer.segment_has_run(segment, reply, began)
        return reply

    def _run_control(self, segment: PreparedSegment, described: bool, began: float) -> bytes | None:
        """The same for BEGIN, COMMIT and ROLLBACK, which need neither plan nor snapshot."""
        prepared = segment.prepared
        node = segment.node
        if node is None or self._prepared.get(prepared.name) is not prepared or self.block.status == "E":
            return None
        prefix = segment.described if described else messages.BIND_COMPLETE
        reply = transactions.run_hot(self, node, prefix)
        if reply is not None:
            self.current_sql = prepared.sql
            if self.timer is not None:
                self.timer.segment_has_run(segment, reply, began)
        return reply

    # ── COPY, errors, the connection ───────────────────────────────────────────────────────────────────────────────

    def copy_data(self, data: bytes) -> None:
        """CopyData."""
        if self.copy_input is not None and self.copy_input.add(data):
            self.tasks.proceed()

    def copy_done(self) -> None:
        """CopyDone."""
        if self.copy_input is not None:
            self.copy_input.ended = True
            self.tasks.proceed()

    def copy_fail(self, message: str) -> None:
        """CopyFail."""
        raise SqlError("57014", f"COPY from stdin failed: {message}")

    def failed(self, error: SqlError) -> None:
        """An error was reported: the transaction fails, an implicit one is rolled back."""
        if self.timer is not None:
            self.timer.forget()
        note_error(self, error)
        self.tasks.abandon()
        self.copy_input = None
        self.replies.untold = b""
        self.slots.end_temporary()
        if self.block.fail():
            self.portals.transaction_failed()
            self.limits.idle()

    def take_prefix(self) -> bytes:
        """What the client must be told before an error; see session_contract.Session."""
        return self.replies.instead_of_error()

    def cancel(self) -> None:
        """CancelRequest."""
        self.tasks.interrupt(SqlError("57014", "canceling statement due to user request"))

    def pause_writing(self) -> None:
        """The client does not read; `connection.write_paused` tells the producing task."""

    def resume_writing(self) -> None:
        """The client reads again."""
        self.tasks.writable()
        self.inbox.tell()

    def connection_lost(self) -> None:
        """Roll back and release everything. A proposal that is under way is decided without us."""
        self.tasks.abandon()
        self.limits.close()
        self.slots.end_temporary()
        self.inbox.close()
        self.locks.close()
        self.portals.close_all()
        self._prepared.clear()
        self.block.abandon()
        self.gateway.sessions.discard(self)


ANSWERING.add(Session._answer)
BOUNDED.add(Session.run_segment, Session._query_at_once, Session._execute_at_once, Session._run_in_turn)
FOR_LATER.add(Session._in_slices)
