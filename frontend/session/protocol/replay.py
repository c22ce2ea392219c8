"""Replay of a READ COMMITTED transaction block that has lost a conflict with another region.

    statements, and the replies that the client got ──▶ log
    40001 ──▶ discard the writes ──▶ run the log again ──▶ the same rows and command tags: continue
                                                           anything else: the client gets the 40001

The conflict has recalled the table's shared lease, so the second run waits for locks. If its results are the same, the
client cannot tell it from a first run that had waited. Spanner's JDBC driver retries transactions in this way.

The log begins with the first statement that writes or locks. Earlier reads remain valid under READ COMMITTED. It has
the bytes that were sent, so it does not depend on how or where a statement ran. A block is not replayed if it has
state outside its write buffer (`ReplayingSession.may_replay`), or has lost a lock. Its client may have relied on that
lock between two statements, so equal results would not make the two runs equal.

Only the sessions of a cluster with several regions have these classes.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from frontend.errors import Interrupted, SqlError
from frontend.offload.offloadable import TEXT_HERE_MAX
from frontend.offload.tasks import TICK, Signal
from frontend.services.plans.plan_cache import PLANNABLE, PlannedStatement
from frontend.session.protocol.handlers import InlineStatement, Session
from frontend.session.state.block_state import COMMITTING
from frontend.session.state.prepared import expand_formats
from frontend.session.state.replies import command_complete
from frontend.session.state.runner import Attempt, Placement, Runner
from frontend.settings.settings import CROSS_REGION_LOCKS
from frontend.sql.parser import ast
from frontend.sql.parser.statements import Parsed
from frontend.wire.codec import messages

if TYPE_CHECKING:
    from frontend.access.memberships import LoggedIn
    from frontend.offload.interruptible import Work
    from frontend.services.node_state import Services
    from frontend.session.state.prepared import PreparedStatement
    from frontend.wire.session_contract import Connection

LOG_BYTES_MAX = 1 << 20
"""A block whose statements and replies are larger is not replayed."""

REPLAYS_MAX = 8
"""How often one block is replayed. Each of its tables can cause one conflict."""

_ENTRY_BYTES = 200
_WITHOUT_EFFECT = ("begin", "start", "savepoint", "release")
_INTERRUPTIONS = ("40P01", "5", "X")


class _Execution(NamedTuple):
    """A prepared statement, and its Bind message or the body of that."""

    prepared: PreparedStatement
    bind: messages.Bind | bytes


_Statement = Parsed | _Execution
_Finished = list[tuple[_Statement, bytes]]
"""Statements with their DataRow and CommandComplete messages."""


class _Differs(Exception):
    """Raised when a statement cannot be repeated with the same result."""


class ReplayingRunner(Runner):
    """Repeats a statement or a COMMIT after its block has been replayed."""

    __slots__ = ()

    def execute(
        self,
        attempt: Attempt,
        where: Placement = "node",
        *,
        is_compound: bool = False,
        after: BaseException | None = None,
    ) -> Work:
        """Do what `Runner.execute` does."""
        again = partial(super().execute, attempt, where, is_compound=is_compound)
        state = self._block.state
        if not state.in_block or state is COMMITTING:
            return again(after=after)
        return self._with_replays(again(after=after), again)

    def commit(self) -> Generator[Signal, None, None]:
        """Do what `Runner.commit` does."""
        return self._with_replays(super().commit(), super().commit)

    def _with_replays(self, work: Work, again: Callable[[], Work]) -> Work:
        session = cast("ReplayingSession", self.session)
        while True:
            try:
                return (yield from work)
            except SqlError as error:
                if not session.may_replay(error):
                    raise
                yield from session.replay(error)
            work = again()


class ReplayingSession(Session):
    """A session that logs the statements of its transaction blocks, and replays them after a conflict."""

    __slots__ = ("_bound", "_log", "_log_bytes", "_log_changes", "_replays_count", "_restore_sequences")

    runner_class = ReplayingRunner

    def __init__(
        self,
        connection: Connection,
        services: Services,
        login: LoggedIn,
        restore: Callable[[Session], None] | None = None,
    ) -> None:
        self._log: list[tuple[str | _Execution, list[bytes]]] = []  # empty if the block cannot be replayed
        self._log_bytes = self._log_changes = self._replays_count = 0
        self._restore_sequences: Callable[[], None] = lambda: None  # to their state at the start of the log
        self._bound: tuple[str, _Execution, int] | None = None  # the last portal, and the size of its parameters
        super().__init__(connection, services, login, restore)
        connection.observe_output(self._log_output)
        self.replies.takes_over = self._replay_after_commit

    def _on_change(self, lowered: str, reported: bool) -> None:
        super()._on_change(lowered, reported)
        is_always = lowered == CROSS_REGION_LOCKS and self.settings.stored(lowered) == "always"
        if is_always and self.block.cross_region_locks is not None:
            self.block.cross_region_locks.stop_sharing()

    # ── logging ────────────────────────────────────────────────────────────────────────────────────────────────────

    def query(self, sql: str) -> None:
        """Log and handle a Query message."""
        self._log_request(sql if len(sql) <= TEXT_HERE_MAX else None, len(sql))
        super().query(sql)

    def function_call(self, call: messages.FunctionCall) -> None:
        """Handle a FunctionCall message, which cannot be replayed."""
        self._log = []
        super().function_call(call)

    def bind(
        self,
        portal: str,
        statement: str,
        parameter_formats: Sequence[int],
        parameters: list[bytes | None],
        result_formats: Sequence[int],
    ) -> None:
        """Remember and handle a Bind message."""
        self._bound = None
        if self.block.state.in_block and (prepared := self._prepared.get(statement)) is not None:
            bind = messages.Bind(portal, statement, tuple(parameter_formats), parameters, tuple(result_formats))
            self._bound = portal, _Execution(prepared, bind), sum(map(len, filter(None, parameters)))
        super().bind(portal, statement, parameter_formats, parameters, result_formats)

    def execute(self, portal: str, row_count_max: int, sync_follows: bool = False) -> None:
        """Log and handle an Execute message."""
        bound, self._bound = self._bound, None
        if bound is not None and bound[0] == portal:
            self._log_request(bound[1], bound[2] + len(bound[1].prepared.sql))
        else:
            self._log = []
        super().execute(portal, row_count_max, sync_follows)

    def run_extended_batch(self, body: bytes, described: bool, *, permitted: bool) -> bytes | None:
        """Log and handle Bind, [Describe,] Execute and Sync."""
        if not self.block.state.in_block:
            self._log = []
            return super().run_extended_batch(body, described, permitted=permitted)
        if body[:1] != b"\0" or not (
            prepared := self._prepared.get(body[1 : body.find(0, 1)].decode(errors="replace"))
        ):
            return None
        before = self._log, len(self._log), self._log_bytes, self._log_changes, self._restore_sequences
        self._log_request(_Execution(prepared, body), len(body) + len(prepared.sql))
        reply = super().run_extended_batch(body, described, permitted=permitted)
        if reply is None:
            self._log, count, self._log_bytes, self._log_changes, self._restore_sequences = before
            del self._log[count:]
        return reply

    def transaction_ended(self, committed: bool) -> None:
        """Discard the log, and clean up as every session does."""
        self._log, self._bound, self._replays_count = [], None, 0
        super().transaction_ended(committed)

    def _log_request(self, request: str | _Execution | None, size: int) -> None:
        transaction = self.block.transaction
        if request is None:
            self._log = []
        elif transaction is None or not (transaction.must_propose or transaction.assigned_id):
            self._log, self._log_bytes, self._log_changes = [(request, [])], size, self._changes_count()
            self._restore_sequences = self.context.sequences.restorer()
        elif self._log:
            self._log.append((request, []))
            self._log_bytes += size + _ENTRY_BYTES

    def _changes_count(self) -> int:
        """Count the changes that a replay would not undo. A trigger can make them too."""
        return self.settings.version + self.settings.custom_version + self.context.sequences.setval_count

    def _log_output(self, data: bytes) -> None:
        if self._log:
            self._log[-1][1].append(data)
            self._log_bytes += len(data)
            if self._log_bytes > LOG_BYTES_MAX:
                self._log = []

    # ── conflicts outside the runner ───────────────────────────────────────────────────────────────────────────────

    def _advance_for_bind(self) -> None:
        if not self._log or self.block.predict_conflict() is None:  # Otherwise Execute meets the conflict.
            super()._advance_for_bind()

    def _continue_as_task(
        self, statement: InlineStatement, end: BaseException, *, commits: bool, has_waited: bool = False
    ) -> None:
        if not (isinstance(end, SqlError) and self.may_replay(end)):
            super()._continue_as_task(statement, end, commits=commits, has_waited=has_waited)
            return

        def run() -> Generator[Signal, None, None]:
            yield from self.replay(end)
            planned, self.runner.state.parameters, formats = self._plan(self._statements_of(self._log[-1][0])[0])
            yield from self._run_and_reply(self._as_task((planned, formats, *statement[2:])), commits, None)

        self.meter.stop()
        if not has_waited:
            self.limits.begin_statement()
        self.tasks.start(run())

    def _replay_after_commit(self, error: SqlError) -> bool:
        def run(reply: bytes) -> Generator[Signal, None, None]:
            yield from self.replay(error)
            yield from self.runner.commit()
            self._send_whole(reply)

        if may_replay := self.may_replay(error):
            self.connection.report()  # which stops the statement timer
            self.limits.begin_statement()
            self.tasks.start_suspended(run(self.replies.reply))
        return may_replay

    # ── replaying ──────────────────────────────────────────────────────────────────────────────────────────────────

    def may_replay(self, error: SqlError) -> bool:
        """Check whether `error` is a lost conflict, and the block has no state that a replay would lose or repeat."""
        block, transaction, locks = self.block, self.block.transaction, self.block.cross_region_locks
        if error.sqlstate != "40001" or transaction is None or locks is None or not locks.has_conflicted:
            return False
        return (
            block.state.in_block
            and bool(self._log)
            and not self.portals.descriptors
            and self._replays_count < REPLAYS_MAX
            and self._log_changes == self._changes_count()
            and not (block.savepoints or block.participants.are_enlisted or block.statement.is_nested)
            and all(each is None for each in (block.draft, transaction.schema_checks, self.replies.worker_side))
            and not any(portal.prepared is None or portal.iterator for portal in self.portals.by_name.values())
        )

    def replay(self, conflict: SqlError) -> Generator[Signal, None, None]:
        """Discard the block's work and run its finished statements again. `may_replay` must be true.

        Raises:
            SqlError: `conflict` if a result differs or a lock is lost; a deadlock, timeout or cancellation.
        """
        locks, journal = self.block.cross_region_locks, self.services.backend.journal
        assert locks is not None
        promised, snapshot = locks.promised_locks(), self.block.current().snapshot

        def has_lost_lock() -> bool:
            return bool(promised) and journal.predict_conflict(0, snapshot, {}, promised, (), {}) is not None

        try:
            finished = yield from self._finished_statements()
            while True:
                if locks.restart_releases(promised) or has_lost_lock():
                    raise _Differs
                self._replays_count += 1
                self.block.statement.restart_transaction()
                self._restore_sequences()
                try:
                    for statement, expected in finished:
                        attempt = partial(self._result_of, statement)
                        if (yield from Runner.execute(self.runner, attempt, "anywhere")) != expected:
                            raise _Differs
                        self.block.statement.restorers.clear()
                        yield TICK
                    if not self._log or self._log_changes != self._changes_count():  # Notices can fill the log.
                        raise _Differs
                    if has_lost_lock():  # Each statement has advanced the snapshot without checking the later ones.
                        raise _Differs
                    return
                except (SqlError, Interrupted) as end:
                    error = end if isinstance(end, SqlError) else end.error
                    if error.sqlstate.startswith(_INTERRUPTIONS):
                        raise
                    if not self.may_replay(error):
                        raise _Differs from None
        except _Differs:
            self._log = []
            raise conflict from None

    def _finished_statements(self) -> Generator[Signal, None, _Finished]:
        """Return the queries and DML in the log. Raise `_Differs` if other statements or partial results matter."""
        finished: _Finished = []
        for place, (request, output) in enumerate(log := self._log, 1):
            statements, results = self._statements_of(request), list(_results_in(b"".join(output)))
            running = statements[len(results) :][:1]
            if len(results) > len(statements) or bool(running) != (place == len(log)):
                raise _Differs
            if running and self.block.state is not COMMITTING and not isinstance(_node_of(running[0]), PLANNABLE):
                raise _Differs
            for statement, result in zip(statements, results, strict=False):
                if isinstance(node := _node_of(statement), PLANNABLE):
                    finished.append((statement, result))
                elif not (isinstance(node, ast.Transaction) and node.kind in _WITHOUT_EFFECT):
                    raise _Differs
            yield TICK
        return finished

    def _statements_of(self, request: str | _Execution) -> Sequence[_Statement]:
        return self.services.planner.parse(request) if isinstance(request, str) else [request]

    def _plan(self, statement: _Statement) -> tuple[PlannedStatement, Sequence[Any], tuple[int, ...]]:
        """Return a statement's plan for the current schema and privileges, its parameters and its result formats."""
        if isinstance(statement, Parsed):
            found, values = self.services.planner.plan_text(self.context, statement, None)
            return found, values, found.text_formats
        prepared, bind = statement
        bind = messages.parse_bind(bind) if isinstance(bind, bytes) else bind
        planned = self.statements.plan(prepared)
        assert planned is not None
        has_values = prepared.parameters or prepared.values is not None
        values = self.statements.decode(prepared, bind.parameter_formats, bind.parameters) if has_values else ()
        formats = expand_formats(bind.result_formats, len(planned.columns), "result") if planned.columns else ()
        return planned, values, formats

    def _result_of(self, statement: _Statement) -> Generator[Signal, None, bytes]:
        """Run one attempt of a statement, and return its DataRow and CommandComplete messages, or b"" to give up."""
        planned, parameters, formats = self._plan(statement)
        if planned.tag == "SELECT" and planned.bound.volatile:  # It may be called for an effect that is not undone.
            return b""
        result = bytearray()

        def sink(rows: list[Any]) -> None:
            if planned.returns_rows and len(result) <= LOG_BYTES_MAX:
                result.extend(self.replies.encoder(planned.columns, formats, planned)(iter(rows), LOG_BYTES_MAX))

        count = yield from self.runner.run_plan(planned, parameters, sink)
        return bytes(result) + command_complete(planned.tag, count)


def _node_of(statement: _Statement) -> ast.Statement | None:
    return statement.statement if isinstance(statement, Parsed) else statement.prepared.node


def _results_in(output: bytes) -> Iterator[bytes]:
    """Yield the rows and the command tag of each statement. Raise `_Differs` for an error, a notice or further rows."""
    result, position = bytearray(), 0
    while position < len(output):
        kind, end = output[position : position + 1], position + 1 + int.from_bytes(output[position + 1 : position + 5])
        if kind in b"EN":
            raise _Differs
        if kind in b"DC":
            result += output[position:end]
        if kind == b"C":
            yield bytes(result)
            result.clear()
        position = end
    if result:
        raise _Differs
