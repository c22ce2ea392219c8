"""Runs routines in a session: calls from plans, triggers, CALL and DO, and the statements of their bodies.

A body is a plain Python function (`frontend.sql.routines`). It waits by suspending the task's stack, and its statements
run in one of two ways:

- **Nested**, if a running statement has called the routine. They are part of that statement. If one meets a lock, the
  outermost statement is undone, waits, and runs again, routines included.
- **At the top**, in a DO or CALL that the client has sent. That is a compound statement
  (`frontend.session.state.runner.Runner.execute`): each of its statements waits and is retried by itself, and the body
  may end the transaction.

A cursor cannot be retried, so each call that its plan makes is a statement of its own (`cursor_step`).

Routines never run in a forked worker, because they can change any state of the session.
Whatever can change the scope while a body runs must clear `Context.known_scope`, by which the body notices it.

docs/internals/statement-execution.md describes what nested statements see. Hot path: `call` and `execute`.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, nullcontext
from functools import partial
from itertools import islice
from time import perf_counter, thread_time
from types import GeneratorType
from typing import TYPE_CHECKING, Any, NoReturn, cast
from weakref import WeakKeyDictionary

from frontend.builtin.lookup import is_redefined
from frontend.errors import Interrupted, SqlError, unsupported
from frontend.evaluation.routines import CallSite
from frontend.evaluation.safepoints import ROUTINE_STEPS
from frontend.locks.table import LockConflict, MustRetry, WritesTooMuch
from frontend.offload.tasks import TICK, WRITABLE, Signal, client_error
from frontend.services.plans.plan_cache import NO_ARGUMENTS, Arguments, PlannedStatement, result_class, text_bytes
from frontend.session.commands.audit import note_error
from frontend.session.commands.session_calls import SessionCall
from frontend.session.state.block_state import FAILED
from frontend.session.state.clock import postgres_now
from frontend.session.state.portals import Portal, cursor_batches, warn_of_early_effects
from frontend.session.state.prepared import PreparedStatement, in_failed_transaction
from frontend.session.state.retry import conflict_behind, is_region_conflict
from frontend.session.state.savepoints import INTERNAL_SAVEPOINT
from frontend.session.state.transaction_modes import MODES
from frontend.sql.binder.recording import recorded
from frontend.sql.ddl.extension_members import mark_configuration
from frontend.sql.ddl.routines.routines import language_error
from frontend.sql.dsql.checks import check_syntax
from frontend.sql.executor.cursor_locks import indexes_committed_since
from frontend.sql.executor.spilling import count_of, spill_rows
from frontend.sql.executor.state import ExecutionState
from frontend.sql.parser import ast
from frontend.sql.plan import logical, walk
from frontend.sql.plan.snapshot_privileges import require_definer, spans_migration
from frontend.sql.routines.results import ALL, ON_DEMAND, ONE_BY_ONE, WITHOUT_QUERIES, Nesting, Result
from frontend.sql.routines.stack import add_stack
from frontend.transaction.lock_requests import confirm_locks, reject_outdated_violation
from frontend.types import oids
from journal.errors import StatementFailed
from journal.event import LockStrength
from storage import optimizations
from storage.catalog.objects import Parameter, Routine, Table
from storage.encoding.keys import PREFIX_LENGTH
from storage.encoding.records import Record
from storage.optimizations import ENABLED
from storage.store import NEWEST
from storage.waiting import require_stack

if TYPE_CHECKING:
    from frontend.builtin.registry import Accumulator
    from frontend.evaluation.ddl_report import DdlEvent
    from frontend.evaluation.trigger_data import Row, TriggerData
    from frontend.session.state.client import Client
    from frontend.sql.binder.statement import Variables
    from frontend.sql.parser.statements import Parsed
    from frontend.sql.routines.signatures import Body
    from frontend.sql.routines.sites import LiftedQuery, Query, Validity, Values
    from frontend.transaction.visibility import Reader
    from storage.catalog.catalog import Catalog
    from storage.catalog.objects import View

Command = Callable[["Client", ast.Statement, str, Arguments], Generator[Signal, None, Any]]
"""A function that runs a utility statement, like `frontend.session.commands.dispatch.run`."""

ROWS_PER_CHECK = 100
_QUERY_LENGTH_MAX = 65_536
UNDONE_OIDS_MAX = 100_000

LOOP_PREFETCH_ROWS = 10, 50
"""How many rows PostgreSQL fetches for a loop over a query, first and later, unless the body may commit."""

ATTEMPT_SECONDS = 0.003
"""How long routines may run in the first attempt of an inline statement, which cannot yield."""

ATTEMPT_SKIPS = 15
"""The number of executions of a plan that make no first attempt after one has been abandoned."""

OUTSIDE_TASK_SECONDS = 0.005
"""The CPU time that a session's routines may use, in one turn of the event loop, to check input without a task.

After that they raise `MustRetry`, and the message is handled again in a task.
"""

REFUSED = (ast.Transaction, ast.Copy, ast.Discard, ast.AsOfQuery)
"""Statements that a routine cannot run, whether directly or as a prepared statement."""

_INSPECTING = tuple(
    [
        f"frontend.sql.{name}"
        for name in ("binder", "deparse", "system_catalog", "ddl.dependencies", "ddl.stored.definitions")
    ]
)
_CURSOR_COMMANDS = (ast.DeclareCursor, ast.Fetch, ast.CloseCursor)
_NOT_OTHERS = ("57014", "P0004")
_NEVER_CAUGHT = ("0A", "XX", "53200")
"""SQLSTATE classes that are caught only if RAISE has raised them: unsupported features and internal errors. PostgreSQL
may well run the statement, so a handler that ignored the error would let a migration succeed without doing its work.
After 53200, the routine must end to free its variables."""


class SessionRoutines:
    """Implements `frontend.evaluation.routines.Routines` and `frontend.sql.routines.sites.Session`.

    Attributes:
        depth: The number of running routines.
        is_compiling: A body is being compiled, which resolves some of its names.
        ddl_event: The event of the innermost running event trigger.
    """

    def __init__(self, client: Client, command: Command) -> None:
        self._client, self._command = client, command
        self._block, self._runner, self._bodies = client.block, client.runner, client.services.planner.bodies
        self.context, self.tasks = client.context, client.tasks
        self.scope = client.context.scope
        self.depth = 0
        self.is_compiling = False
        self.ddl_event: DdlEvent | None = None
        self._is_top = False  # The statements of the running body are not nested.
        self._may_commit = False
        self._is_read_only = False  # The running routine is not VOLATILE.
        self._view: Reader | None = None  # What such a routine reads
        self._cpu_end = self._attempt_end = 0.0
        self._cursor_count = 0
        self._is_fetching = False  # A cursor's plan is running, outside any of its steps.
        self._cursor_catalogs: WeakKeyDictionary[Reader, Catalog] | None = None  # The schema that each cursor reads
        self._effects_count = 0  # Calls of definers, and statements in routines that may have written

    # ── calls ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    def call(self, site: CallSite, arguments: Sequence[Any]) -> Any:
        if self._is_fetching:
            return self.cursor_step(partial(self.call, site, arguments))
        scope, found = site.latest
        if scope == self.scope():
            return self._run(found[0], found[1], arguments)
        routine = self._routine(site)
        if not (routine.is_security_definer or routine.settings):
            found = routine, self._body(routine, site)
            site.latest = self.scope(), found
            return self._run(*found, arguments)
        with ExitStack() as stack:
            self._enter_environment(routine, stack)
            return self._run(routine, self._body(routine, site), arguments)

    def rows(self, site: CallSite, arguments: Sequence[Any]) -> Iterable[Any]:
        routine = self._routine(site)
        if routine.is_strict and any(argument is None for argument in arguments):
            return iter(() if routine.returns_set else (None,))
        result = self.call(site, arguments)
        return iter(result if routine.returns_set else (result,))

    def rows_on_demand(self, site: CallSite, arguments: Sequence[Any]) -> Iterator[Any]:
        routine = self._routine(site)
        rows = () if routine.is_strict and None in arguments else self.call(site, arguments)
        if not isinstance(rows, GeneratorType):
            yield from rows
            return
        with closing(rows):
            while True:
                with ExitStack() as stack:
                    stack.callback(setattr, self, "_is_fetching", self._is_fetching)
                    self._enter_environment(routine, stack)
                    found = self._run(routine, lambda *_: [*islice(rows, 1)], ())
                if not found:
                    return
                yield found[0]

    def own_changes(self) -> object:
        draft = self._block.draft
        return self._client.settings.version, draft and draft.catalog.version

    def query(self, text: str, types: Sequence[int]) -> Iterable[Sequence[Any]]:
        if self._is_fetching:
            return self.cursor_step(partial(self.query, text, types))
        if len(text) > _QUERY_LENGTH_MAX:  # It is parsed and planned without preemption.
            raise SqlError("54000", f"a query of more than {_QUERY_LENGTH_MAX} characters cannot be used here")
        routine = Routine(
            oid=0, name="query", schema=0, kind="f", type=oids.RECORD, returns_set=True, volatility="s",
            parameters=(Parameter(name="", type=oids.TEXT),), language="plpgsql",
            body="BEGIN RETURN QUERY EXECUTE $1; END",
        )  # fmt: skip
        site = CallSite(0, (oids.TEXT,), oids.RECORD, tuple([(f"c{n}", oid, -1) for n, oid in enumerate(types)]))
        rows: Iterable[Sequence[Any]] = self._run(routine, self._compile(routine, site)[0], (text,))
        return rows

    def use_session(self, function: Callable[..., Any], arguments: Sequence[Any]) -> Any:
        if self._is_fetching or self._is_top:
            run = self.cursor_step if self._is_fetching else self._as_statement
            return run(partial(self.use_session, function, arguments))
        self._stay_in_node()
        if self.tasks.is_attempting or not self.tasks.is_running_here:
            raise MustRetry
        if self.depth and self._view is None:
            self._begin_statement()
        self._effects_count += 1
        try:
            return function(SessionCall(self._client, self._view), *arguments)
        finally:
            self.context.known_scope = 0

    def run_script(self, text: str, extension: int, role: int | None) -> None:
        from frontend.sql.routines.statements import run_script

        routine = Routine(oid=0, name="script", schema=0, type=oids.VOID, language="sql")
        draft = self._block.current_draft()
        draft.extension = extension
        try:
            with nullcontext() if role is None else self.context.acting_as(role):
                self._run(routine, run_script, (text, self.context.plan_scope))
        finally:
            draft.extension = self.context.known_scope = 0

    def mark_configuration(self, table: int, condition: str) -> None:
        mark_configuration(self._block.draft, table, condition)

    def accumulator(self, site: CallSite) -> Accumulator:
        found: Accumulator = self.call(site, ())
        return found

    def trigger_function(
        self, oid: int, relation: Table | View
    ) -> Callable[[Any, TriggerData, Row | None, Row | None], Row | None]:
        return partial(self._fire, oid)

    def _fire(self, oid: int, state: Any, data: TriggerData, old: Row | None, new: Row | None) -> Any:
        key = oid, data.relation.oid, tuple(dict(data.transition_tables)) if data.transition_tables else ()
        site = self._bodies.get(key)
        if site is None:
            self._bodies.put(key, site := CallSite(oid, (), oids.TRIGGER, (), key[1], key[2]))
        return self.call(site, (data, old, new))

    def fire_event_trigger(self, function: int, event: DdlEvent) -> None:
        """Run the function with this OID as an event trigger, inside the current statement."""
        outer, self.ddl_event = self.ddl_event, event
        try:
            self.call(CallSite(function, (), oids.VOID), (event.name, event.tag))
        finally:
            self.ddl_event = outer

    def steps(self, run: Callable[[Any], Iterator[Any]], state: Any) -> Generator[Any]:
        self._stay_in_node()
        view = state.cursor_view or state.transaction.view()
        batches = run(state)
        try:
            while True:
                outer = self._view, self._is_top
                self._view, self._is_top = view, False
                try:
                    batch = next(batches, None)
                finally:
                    self._view, self._is_top = outer
                if batch is None:
                    return
                yield batch
        finally:
            batches.close()  # type: ignore[attr-defined]  # A plan that calls routines is a generator.

    def run_inline(self, run: Callable[[Any], Any], skips: list[int], state: Any) -> Any:
        self._stay_in_node()
        outer = self._view, self._is_top, state.cursor_view
        self._view = state.cursor_view = state.cursor_view or state.transaction.view()
        self._is_top = False
        try:
            if self.tasks.is_attempting or self.tasks.is_running_here:
                return self._run_plan(run, state)
            return self._attempt(run, skips, state)
        finally:
            self._view, self._is_top, state.cursor_view = outer

    def _run_plan(self, run: Callable[[Any], Any], state: Any) -> Any:
        return run(state)  # The watchdog may interrupt what this frame calls.

    def _attempt(self, run: Callable[[Any], Any], skips: list[int], state: Any) -> Any:
        """Run a statement in a message handler. If it has to be retried, leave no gap in any sequence."""
        if skips[0]:
            skips[0] -= 1
            raise MustRetry
        context, transaction = self.context, state.transaction
        before = transaction.tables_in_use, transaction.meter.read, transaction.meter.written
        drawn = context.sequences.drawn = []
        self.tasks.is_attempting, self._attempt_end = True, perf_counter() + ATTEMPT_SECONDS
        try:
            return self._run_plan(run, state)
        except LockConflict as conflict:
            for take_back in reversed(drawn):
                take_back()
            context.firing.clear()
            transaction.tables_in_use, transaction.meter.read, transaction.meter.written = before
            skips[0] = ATTEMPT_SKIPS if isinstance(conflict, MustRetry) else 0
            raise
        except Interrupted as end:
            raise end.error from None
        finally:
            self.tasks.is_attempting, context.sequences.drawn = False, None

    def abandon_attempt(self) -> None:
        self.tasks.abandon_attempt()

    def _stay_in_node(self) -> None:
        if self._client.workers.worker_side is not None:
            raise WritesTooMuch
        if self._block.transaction is not None:
            self._block.transaction.stays_in_node = True

    def _routine(self, site: CallSite) -> Routine:
        routine = self.context.definitions.objects.get(site.oid)
        if not isinstance(routine, Routine):
            raise SqlError("42883", f"function with OID {site.oid} does not exist")
        return routine

    def _body(self, routine: Routine, site: CallSite) -> Body:
        """Return the compiled body, from the node's cache if possible."""
        self.scope()
        key = site.key, self.context.plan_scope
        found: tuple[Body, Validity, Routine] | None = self._bodies.get(key)
        if found is None or found[2] is not routine or not found[1].holds(self.context):
            found = *self._compile(routine, site), routine
            if ENABLED.plan_cache:
                self._bodies.put(key, found, text_bytes(routine.body))
        return found[0]

    def _compile(self, routine: Routine, site: CallSite) -> tuple[Body, Validity]:
        from frontend.sql.routines.bodies import compile_routine
        from frontend.sql.routines.sites import Validity

        context, reached = self.context, (*site.argument_types, site.result_type, site.relation)
        if context.catalog is not context.authority and is_redefined(context.definitions, context.authority, reached):
            context.refuse_snapshot(f"A type or table of function {routine.name} has changed since the snapshot.")
        outer, self.is_compiling = self.is_compiling, True
        try:
            validity = Validity(self.scope(), context.plan_scope)
            with_context = partial(compile_routine, routine=routine, site=site, validity=validity)
            body, validity.dependencies = recorded(context, with_context)
            return body, validity
        finally:
            self.is_compiling = outer

    def _enter_environment(self, routine: Routine, stack: ExitStack) -> None:
        """Apply SECURITY DEFINER and the SET clauses until `stack` is closed."""
        context = self.context
        stack.callback(setattr, self, "_may_commit", self._may_commit)
        stack.callback(setattr, context, "known_scope", 0)
        self._may_commit = False
        if routine.is_security_definer:
            if not (self.tasks.is_running_here or self.tasks.is_attempting):
                raise MustRetry  # Nothing here could undo its settings if it stopped halfway.
            require_definer(context, routine)
            if spans_migration(context, routine):
                context.refuse_snapshot(f"Function {routine.name} is SECURITY DEFINER, and the schema has changed.")
            stack.enter_context(context.acting_as(routine.owner))
        stack.enter_context(context.overridden(routine.settings))

    def _run(self, routine: Routine, body: Body, arguments: Sequence[Any]) -> Any:
        if self._is_top and (routine.volatility == "s" or (routine.volatility == "i" and body not in WITHOUT_QUERIES)):
            # All its statements must read at one snapshot.
            return self._as_statement(partial(self._run, routine, body, arguments))
        depth = self.depth
        if not depth:
            if self._block.state is FAILED:  # Bind and Describe can check a domain.
                raise in_failed_transaction()
            self._stay_in_node()
            if optimizations.check_plans:
                _require_no_inspection()
        else:
            require_stack()
            if self._is_read_only and self._view is None and body not in WITHOUT_QUERIES:
                self._share_view(routine)
        outer = self._view, self._is_read_only, self._may_commit
        self._is_read_only = routine.volatility != "v"
        if not self._is_read_only:
            self._view = None
        if routine.kind != "p":
            self._may_commit = False
        self.depth, effects_count = depth + 1, self._effects_count
        self._effects_count += routine.is_security_definer
        try:
            self.tick()
            return body(self, self.context, arguments)
        except (Interrupted, StatementFailed, RecursionError, SqlError) as error:
            found = _located(error)
            is_canceled = not depth and found.sqlstate == "57014" and not found.is_from_raise
            if is_canceled or self._effects_count != effects_count:
                # Many callers take an SqlError for a result, or try another way, without rolling anything back.
                raise Interrupted(found) from None
            raise found from None
        finally:
            if self._block.suspended:
                self._block.restore_snapshot(depth + 1)
            self.depth = depth
            self._view, self._is_read_only, self._may_commit = outer

    def _share_view(self, called: Routine) -> None:
        """Take the snapshot of a STABLE or IMMUTABLE routine that has run no query yet, before it calls another."""
        transaction = self._block.transaction
        if transaction is None or self._is_top or not (self.tasks.is_attempting or self.tasks.is_running_here):
            return
        # The IMMUTABLE functions of an index build must not wait for a read barrier in each row.
        if called.volatility != "i" or not self._block.statement.refuses_ddl:
            self._begin_statement()
            self._view = transaction.view()

    # ── cursors ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def open_cursor(self, run: Callable[[Any], Iterator[Any]], state: Any, tables: frozenset[int]) -> Iterator[Any]:
        self._cursor_catalogs = self._cursor_catalogs or WeakKeyDictionary()
        self._cursor_catalogs.setdefault(state.cursor_view, self.context.catalog)
        batches = self._cursor_batches(run, state, tables)
        next(batches)
        return batches

    def _cursor_batches(self, run: Callable[[Any], Iterator[Any]], state: Any, tables: frozenset[int]) -> Iterator[Any]:
        with state.transaction.using(tables), closing(self.steps(run, state)) as batches:
            batch = next(batches)
            while batch is not None:
                yield batch
                self._is_fetching = True
                try:
                    batch = next(batches, None)
                finally:
                    self._is_fetching = False

    def cursor_catalog(self, state: Any) -> Catalog:
        assert self._cursor_catalogs is not None
        return self._cursor_catalogs[state.cursor_view]

    def may_have_moved(self, key: bytes, snapshot: int) -> bool:
        block = self._block
        began = block.suspended[0][1] if block.suspended else block.current().snapshot
        if block.statement.is_nested and block.current().store.changed((key,), began, NEWEST):
            return False  # The lock on this key makes the calling statement start over.
        moves = {key[:PREFIX_LENGTH]: int(LockStrength.EXCLUSIVE)}  # `Transaction.note_move`
        return self._client.services.backend.journal.predict_conflict(0, snapshot, {}, moves, (), {}) is not None

    def cursor_step[Value](self, attempt: Callable[[], Value]) -> Value:
        self._is_fetching = False
        try:
            result: Value = self.tasks.run_here(self._runner.execute(partial(as_steps, attempt)))
        finally:
            self._is_fetching = True
        return result

    def _open_loop(
        self, planned: PlannedStatement, state: ExecutionState, rows_max: int
    ) -> Callable[[bool], Iterator[Any]]:
        """Start the query of a FOR loop or an SQL function as a cursor, and return its `Result.fetch`."""
        self.abandon_attempt()
        state.cursor_view = state.cursor_view or state.transaction.view()
        if rows_max == ONE_BY_ONE:
            return partial(self._set_rows, planned, state)
        portal = Portal(
            self.unused_cursor_name(), None, planned, (), planned.text_formats, planned.columns, state=state
        )
        portal.iterator, portal.is_pinned = cursor_batches(planned, state), True
        return partial(self._loop_rows, portal)

    def _set_rows(self, planned: PlannedStatement, state: ExecutionState, prefetches: bool) -> Iterator[Any]:
        """Yield the rows of an SQL function's last query, which then runs as a part of the calling plan."""
        portal = Portal("", None, planned, (), planned.text_formats, planned.columns, state=state)
        with closing(portal):
            portal.iterator = cursor_batches(planned, state)
            while rows := [*(self.tasks.run_here if self._is_fetching else self._run_command)(portal.take(1))]:
                yield from rows

    def _loop_rows(self, portal: Portal, prefetches: bool) -> Iterator[Any]:
        count, later_count = LOOP_PREFETCH_ROWS if prefetches and not self._may_commit else (1, 1)
        self._client.portals.open(portal)
        try:
            while count_of(rows := self._run_command(portal.take(count))):
                yield from rows
                count = later_count
        finally:
            self._client.portals.close(portal.name)

    # ── DO and CALL ───────────────────────────────────────────────────────────────────────────────────────────────────

    def do(self, node: ast.Do) -> Generator[Signal]:
        """Run DO, as a procedure without a name. Raise 42704 or 0A000 for a language other than PL/pgSQL."""
        yield from self._compound(partial(self._do, node))

    def _do(self, node: ast.Do) -> None:
        if node.body is None:
            raise SqlError("42601", "no inline code specified")
        language = (node.language or "plpgsql").lower()
        if language in ("c", "internal", "sql"):
            raise SqlError("0A000", f'language "{language}" does not support inline code execution')
        if language != "plpgsql":
            raise language_error(language)
        routine = Routine(
            oid=0, name="inline_code_block", schema=0, kind="p", type=oids.VOID, language="plpgsql", body=node.body
        )
        self._run(routine, self._compile(routine, CallSite(0, (), oids.VOID))[0], ())

    def call_statement(self, node: ast.Call, arguments: Arguments) -> Generator[Signal, None, Record | None]:
        """Run CALL, and return the procedure's output parameters if it has any."""

        def evaluate() -> Record:
            services, query = self._client.services, ast.query_of_call(node)
            planned = services.planner.plan(self.context, query, repr(node), arguments.types)
            planned.source = None
            if len(planned.parameters) > len(arguments.values):
                services.planner.plan_inner(self.context, query, arguments)  # It raises the error.
            row: Record = self._rows_of(planned, self._runner.start(planned, arguments.values), 1)[0][0][0]
            return row

        result = yield from self._compound(lambda: self.call_procedure(self._as_statement(evaluate)))
        return None if result.record is None else result.rows[0]

    def call_procedure(self, arguments: Record) -> Result:
        key = arguments[0], arguments.types, self.scope()
        site = self._bodies.get(key)
        if site is None:
            from frontend.sql.routines.signatures import direct_call

            routine = self._routine(CallSite(arguments[0], (), oids.VOID))
            self._bodies.put(key, site := direct_call(self.context, routine, arguments.types[1:]))
        row = self.call(site, arguments[1:])
        if site.result_type == oids.VOID:
            return Result([], site.oid, None)
        if row is None:
            raise SqlError("XX000", "procedure returned null record")
        return Result([row], site.oid, type(row))

    def _compound[Value](self, run: Callable[[], Value]) -> Generator[Signal, None, Value]:
        block = self._block
        if block.statement.is_nested or block.statement.compounds:
            return run()
        may_commit = not block.has_several

        def attempt() -> Value:
            self._is_top, self._may_commit = True, may_commit
            try:
                return run()
            finally:
                self._is_top = self._may_commit = False

        result: Value = yield from self._runner.execute(partial(as_steps, attempt), is_compound=True)
        self._client.portals.savepoint_released(len(block.savepoints))
        return result

    def atomically(self, query: Query, values: Values) -> Result:
        outer, self._may_commit = self._may_commit, False
        try:
            return query.run(self, values)
        finally:
            self._may_commit = outer

    def end_transaction(self, commits: bool, chains: bool) -> None:
        block = self._block
        if not (self._is_top and self._may_commit):
            raise SqlError("2D000", "invalid transaction termination")
        if len(block.savepoints) > 1:
            raise SqlError("2D000", f"cannot {'commit' if commits else 'roll back'} while a subtransaction is active")
        for portal in [each for each in self._client.portals.by_name.values() if each.is_pinned and not each.held]:
            portal.rows, portal.held = self._run_command(portal.take(0)), True  # Its loop outlasts the transaction.
        modes = [(name, self._client.settings.show(name)[1]) for name in MODES] if chains else []
        self.context.catch_up(by_key=False)  # for the snapshot of the next transaction
        block.statement.end_compound()
        self._is_top = False
        try:
            if commits:
                self.tasks.run_here(self._runner.commit())
            else:
                self._roll_back(block.rollback)
            block.modes.set_all(modes)
        finally:
            self._is_top, self.context.known_scope = True, 0
            block.statement.restorers.clear()
            block.current()
            block.statement.begin_compound()
            block.statement.compounds[-1].restorers["ended"] = partial(_cannot_retry, "ended a transaction")
        self.context.transaction_us = postgres_now()
        self._client.limits.time_transaction()

    def _roll_back[Value](self, rollback: Callable[[], Value]) -> Value:
        """Call `rollback`, and remember the OIDs that it frees, because variables keep their values and types."""
        block, context = self._block, self.context
        if block.draft is None:
            return rollback()
        allocated = block.draft.new_oids.copy()
        result = rollback()
        context.undone_oids += allocated[len(block.draft.new_oids) if block.draft else 0 :]
        if len(context.undone_oids) > UNDONE_OIDS_MAX:  # None may be forgotten, so a handler must not continue.
            hint = "Divide the work among several statements, and close all cursors between them."
            raise SqlError("54000", "routines have rolled back too many new objects", hint=hint, severity="FATAL")
        context.check_undone_oids()
        return result

    # ── statements ────────────────────────────────────────────────────────────────────────────────────────────────────

    def parse(self, text: str) -> list[Parsed]:
        return self._client.services.planner.parse(text)

    def is_planned(self, key: str, nesting: Nesting) -> bool:
        return self._client.services.planner.plans.get(((key, nesting), self.context.plan_scope)) is not None

    def _as_statement[Value](self, attempt: Callable[[], Value]) -> Value:
        """Call `attempt`. At the top, call it again after each conflict, and nest the routines that it calls."""
        if not self._is_top:
            return attempt()
        self._is_top = False
        try:
            result: Value = self.tasks.run_here(self._runner.execute(partial(as_steps, attempt)))
        finally:
            self._is_top = True
        return result

    def execute(self, query: Query | LiftedQuery, values: Values) -> Result:
        if self._is_top:
            result = self._as_statement(partial(self._execute_at_top, query, values))
            if self._block.must_plan_again:
                self._block.advance_snapshot()
            return result
        if self._view is None:
            self._begin_statement()
        result = self._execute(query, values)
        if not self._is_read_only:  # The statement may have waited while a function that is called next was replaced.
            self._block.advance_nested(self.depth)
        return result

    def _execute_at_top(self, query: Query | LiftedQuery, values: Values) -> Result:
        try:
            return self._execute(query, values)
        finally:
            self._view = None  # An IMMUTABLE routine's next statement has a newer snapshot and schema.

    def _begin_statement(self) -> None:
        """Under READ COMMITTED, make the routine's next statement see every commit that has been acknowledged."""
        if self.context.services.backend.reads.waits and self._block.takes_snapshot:
            self.context.catch_up(by_key=False)
        if not self._is_top:  # At the top, `Runner.execute` advances the snapshot.
            self._block.advance_nested(self.depth)

    def _execute(self, query: Query | LiftedQuery, values: Values) -> Result:
        """Run one query or DML statement of a routine's body. Hot path."""
        if query.is_lifted is True:
            planned, values = self._plan_lifted(query, values)
        else:
            key = self.scope(), query.classes(values)
            planned = query.compiled.get(key) or self._plan(query, values, key)
        writes = planned.bound.writes
        if writes and self._is_read_only:
            raise _not_volatile(planned)

        # Normally the routine is part of a running statement. Otherwise a message handler has called it, for example
        # for a domain's CHECK at Bind. There it may only read, and anything that could wait must be retried in a task.
        if self.tasks.is_attempting or self.tasks.is_running_here:
            state = self._runner.start(planned, values)
        elif writes or planned.uses_sequences:
            raise unsupported("a write by a function that checks a parameter")
        elif self._client.view.store.is_remote or self._block.guard is not None or planned.bound.calls_routines:
            raise MustRetry
        else:
            state = ExecutionState(self._block.transaction or self._block.reader(), values, self.context)
        transaction = state.transaction

        # All queries of a STABLE or IMMUTABLE routine see the data as it was at the first. DDL may have added indexes
        # since then, which the plan must not use.
        if self._is_read_only:
            state.cursor_view = self._view = self._view or transaction.view()
            if self._block.draft is not None or self._cursor_catalogs:
                arguments = Arguments(values, (), query.binder_variables(values))
                planned = self.plan_for_view(planned, query.node, arguments)

        self._effects_count += writes

        # The caller fetches rows on demand. That is visible only if the query has side effects, so such a query becomes
        # a cursor if it can, and any other runs to completion.
        if (rows_max := query.rows_max) <= ON_DEMAND:
            has_effects = planned.is_stepwise and (writes or planned.bound.volatile)
            if has_effects and (self.tasks.is_attempting or self.tasks.is_running_here):
                return Result([], 0, planned.record, self._open_loop(planned, state, rows_max))
            if planned.has_early_effects:
                warn_of_early_effects(self.context, "a query in a routine")
            rows_max = ALL

        rows, count = self._rows_of(planned, state, rows_max)
        # The routine's next statement must not act on writes whose locks may still be refused.
        if writes and transaction.remote_requests is not None:
            confirm_locks(transaction)
        self.context.known_scope = 0  # The statement may have changed the role or the search path.
        return Result(rows, count if planned.tag == "SELECT" else state.processed, planned.record)

    def view_for_cursor(self, planned: PlannedStatement) -> Reader | None:
        """Return what a new cursor must read in a STABLE or IMMUTABLE routine, else None. Raise 0A000 if it writes."""
        if not self._is_read_only:
            return None
        if planned.bound.writes:
            raise _not_volatile(planned)
        if self._block.statement.is_nested:
            self._view = self._view or self._block.current().view()
        return self._view

    def plan_for_view(self, planned: PlannedStatement, node: ast.Statement, arguments: Arguments) -> PlannedStatement:
        """Return `planned`, or a plan without the indexes whose entries a STABLE routine cannot see yet.

        Raises:
            SqlError: 40001 if another transaction has created or rewritten a table since the cursor was opened.
        """
        block, view = self._block, self._view
        if view is None:
            return planned
        draft, catalog = block.draft, block.catalog
        opened = self._cursor_catalogs.get(view, catalog) if self._cursor_catalogs else catalog
        if draft is None and opened is catalog:
            return planned
        scans = walk.find(planned.bound.plan, (logical.Scan, logical.PartitionedScan))
        tables = {table.oid for scan in scans for table in getattr(scan, "leaves", [scan.table])}
        newer = indexes_committed_since(opened, block.snapshot_catalog, catalog, tables)
        newer += draft.indexes_after(view, tables) if draft is not None else ()
        if not newer:
            return planned
        with block.hiding(newer):
            return self._client.services.planner.plan_inner(self.context, node, arguments._replace(prepared_plan=None))

    def _plan(self, query: Query, values: Values, key: Any) -> PlannedStatement:
        arguments = Arguments(values, (), query.binder_variables(values))
        planned = self._client.services.planner.plan_nested(self.context, query.node, arguments, query.text)
        if ENABLED.plan_cache and not planned.bound.depends_on_bind_time:
            query.keep(key, planned)
        return planned

    def _plan_lifted(self, query: LiftedQuery, literals: Values) -> tuple[PlannedStatement, Values]:
        return self._client.services.planner.plan_dynamic(self.context, query.text, query.key, literals, query.nesting)

    def _rows_of(self, planned: PlannedStatement, state: ExecutionState, rows_max: int) -> tuple[list[Any], int]:
        """Run a plan to completion, and return (up to `rows_max` of its rows, the number of all)."""
        if planned.compiled.inline:
            rows = planned.compiled.run_inline(state)
            return rows, len(rows)
        kept, count = self.new_rows(), 0
        batches = planned.compiled.run(state)
        try:
            for batch in batches:
                if not isinstance(batch, list):
                    self._wait(batch)
                    continue
                if batch and (rows_max == ALL or count < rows_max):
                    kept.extend(batch if rows_max == ALL else batch[: rows_max - count])
                count += len(batch)
                self.tick()
        finally:
            batches.close()  # type: ignore[attr-defined]  # A canceled plan must leave any lock queue now.
        return kept.rows, count

    def command(self, node: ast.Statement, text: str, variables: Variables | None, values: Values) -> Result:
        client, block = self._client, self._block
        self.abandon_attempt()
        if isinstance(node, REFUSED) or not self.tasks.is_running_here:
            raise unsupported(f"{text.split(maxsplit=1)[0].upper()} in a function or procedure")
        if self._is_read_only and not isinstance(node, _CURSOR_COMMANDS):
            name = text.split(maxsplit=1)[0].upper()
            raise SqlError("0A000", f"{name} is not allowed in a non-volatile function")
        self.tick()  # A command may spend nearly all its time where the watchdog cannot preempt it.
        if isinstance(node, ast.Do):
            if client.services.options.profile.is_strict:
                check_syntax(client.context, node)
            self._do(node)
            return Result([], 0, None)
        if self._view is None and not isinstance(node, ast.Fetch | ast.CloseCursor):
            self._begin_statement()
        prepared = client.statements.by_name
        if isinstance(node, ast.Prepare | ast.Deallocate):
            block.statement.restorers.setdefault("prepared", partial(_put_back, prepared, prepared.copy()))
        arguments = NO_ARGUMENTS if variables is None else Arguments(values, (), variables)
        self._effects_count += 1
        if isinstance(node, ast.Fetch):  # A conflict inside FETCH ends the cursor's plan.
            self._note_cursor(node, text)
        result = self._run_command(self._command(client, node, text, arguments))
        if isinstance(node, ast.DeclareCursor | ast.CloseCursor):
            self._note_cursor(node, text)
        count = result.tag.rpartition(" ")[2]
        record = None if result.columns is None else result_class(result.columns)
        return Result(result.rows, int(count) if count.isdigit() else count_of(result.rows), record)

    def _run_command[Value](self, steps: Generator[Signal, None, Value]) -> Value:
        """Run the steps of a utility statement, as a nested statement unless the body is at the top."""
        statement = self._block.statement
        outer = self._is_top, statement.is_nested, statement.is_alone
        self._is_top, statement.is_nested, statement.is_alone = False, not self._is_top, False
        try:
            return self.tasks.run_here(steps)
        finally:
            self._is_top, statement.is_nested, statement.is_alone = outer
            self.context.known_scope = 0

    def _note_cursor(self, node: ast.DeclareCursor | ast.Fetch | ast.CloseCursor, text: str) -> None:
        """Arrange that a retry closes the cursors that the attempt has opened, or fails if it has used older ones."""
        portals, name = self._client.portals, node.cursor if isinstance(node, ast.Fetch) else node.name
        restore: Callable[[], None] = partial(_cannot_retry, "used a cursor")
        if isinstance(node, ast.DeclareCursor):
            portals.by_name[node.name].sql, restore = text, partial(portals.close, node.name)
        self._block.statement.restorers.setdefault(("cursor", name), restore)

    def unused_cursor_name(self) -> str:
        while True:
            self._cursor_count += 1
            if (name := f"<unnamed portal {self._cursor_count}>") not in self._client.portals.by_name:
                return name

    def new_rows(self) -> _Rows:
        return _Rows(self, self._client)

    # ── waiting ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def tick(self) -> None:
        if self.tasks.tick():
            return
        if self.tasks.is_attempting:
            if perf_counter() > self._attempt_end:
                raise MustRetry
            return
        if not self._cpu_end:
            self._cpu_end = thread_time() + OUTSIDE_TASK_SECONDS
            self._client.connection.loop.call_soon(setattr, self, "_cpu_end", 0.0)
        elif thread_time() > self._cpu_end:
            raise MustRetry

    def _wait(self, signal: Signal) -> None:
        if self.tasks.is_attempting or not self.tasks.is_running_here:
            raise MustRetry
        self.tasks.wait(signal)

    def send(self, notice: SqlError) -> None:
        self.context.send(notice)
        while self._client.connection.write_paused and self.tasks.is_running_here:
            self.tasks.wait(WRITABLE)

    # ── exception handlers ────────────────────────────────────────────────────────────────────────────────────────────

    def begin_block(self) -> int:
        block = self._block
        if block.transaction is None and not self.tasks.is_running_here:
            return 0  # Nothing can be written.
        block.statement.remember_settings()  # first, because the savepoint may predate the first SET
        block.savepoints.create(INTERNAL_SAVEPOINT)
        return len(block.savepoints)

    def catch(self, error: BaseException, level: int, handlers: Sequence[frozenset[str]]) -> tuple[int, SqlError]:
        block = self._block
        if type(error) is LockConflict and any(
            _matches(each, code) for each in handlers for code in ("55P03", "40P01")
        ):
            error = self._failed_wait(error)
        if not isinstance(error, Interrupted | StatementFailed | RecursionError | SqlError):
            raise error
        error = _located(error)
        code = error.sqlstate
        chosen = next((place for place, each in enumerate(handlers) if _matches(each, code)), None)
        is_ours = not error.is_from_raise
        if chosen is None or error.severity != "ERROR" or (is_ours and code.startswith(_NEVER_CAUGHT)):
            raise error
        if level:
            if is_ours and is_region_conflict(block, error):
                raise error
            if not self._is_top:
                reject_outdated_violation(block.transaction, error, self.context.catch_up)
                transaction, start = block.current(), block.savepoints.stack[level - 1]
                if conflict := conflict_behind(error, transaction, start.lock_count, start.snapshot):
                    raise conflict
            for _ in block.savepoints.prepare_rollback_to(INTERNAL_SAVEPOINT):
                self.tick()
            self._client.portals.rolled_back_to(
                self._roll_back(partial(block.savepoints.rollback_to, INTERNAL_SAVEPOINT))
            )
        if is_ours:
            note_error(self._client, error)  # A handler must not hide a denial from the audit log.
        self.context.known_scope = 0
        return chosen, error

    def _failed_wait(self, conflict: LockConflict) -> SqlError:
        """Wait for a lock here, where a handler can catch a timeout or a deadlock. Start over if it is granted."""
        self.abandon_attempt()
        try:
            self.tasks.run_here(self._runner.wait_for(conflict))
        except SqlError as error:
            return error
        raise MustRetry

    def end_block(self, level: int) -> None:
        if 0 < level <= len(self._block.savepoints):  # A terminated session has no savepoints left.
            self._client.portals.savepoint_released(self._block.savepoints.release(INTERNAL_SAVEPOINT))


ROUTINE_STEPS.add(
    SessionRoutines.steps,
    SessionRoutines.use_session,
    SessionRoutines._run,
    SessionRoutines._run_plan,
    SessionRoutines._compile,
    SessionRoutines._plan,
    SessionRoutines._plan_lifted,
    SessionRoutines._open_loop,
    SessionRoutines._rows_of,
)


def of(client: Client) -> SessionRoutines:
    """Return the part of a session that runs its routines."""
    return cast("SessionRoutines", client.context.routines)


class _Rows:
    """Implements `frontend.sql.routines.sites.RowStore`."""

    __slots__ = ("_checked", "_client", "_session", "_state", "rows")

    def __init__(self, session: SessionRoutines, client: Client) -> None:
        self._session, self._client = session, client
        self._state: ExecutionState | None = None
        self._checked = 0
        self.rows: list[Any] = []

    def extend(self, rows: Iterable[Any]) -> None:
        waiting = iter(rows)
        while True:
            self.rows.extend(islice(waiting, self._checked + ROWS_PER_CHECK - len(self.rows)))
            if len(self.rows) < self._checked + ROWS_PER_CHECK:
                return
            self._session.tick()
            if self._client.tasks.is_running_here:
                state = self._state = self._state or self._client.runner.execution(())
                if state.needs_spill(0, len(self.rows), self.rows[-1]):
                    self.rows = self._client.tasks.run_here(spill_rows(state, self.rows))
            self._checked = len(self.rows)


def as_steps[Value](run: Callable[[], Value]) -> Generator[Signal, None, Value]:
    """Call `run` in a generator, for `Runner.execute`."""
    return run()
    yield TICK


def _matches(conditions: frozenset[str], code: str) -> bool:
    """Check whether a handler names an SQLSTATE, its class or OTHERS."""
    return code in conditions or f"{code[:2]}000" in conditions or ("others" in conditions and code not in _NOT_OTHERS)


def _located(error: Interrupted | StatementFailed | RecursionError | SqlError) -> SqlError:
    """Return the error as the client would get it, with the running routines in its CONTEXT."""
    if isinstance(error, SqlError):
        found = error
    else:
        found = error.error if isinstance(error, Interrupted) else _too_deep()
        found = (client_error(error) if isinstance(error, StatementFailed) else found).with_traceback(
            error.__traceback__
        )
    add_stack(found, sys._getframe() if found.__traceback__ is None else found.__traceback__.tb_frame)
    return found


def _not_volatile(planned: PlannedStatement) -> SqlError:
    command = "SELECT FOR UPDATE" if planned.tag == "SELECT" else planned.bound.command
    return SqlError("0A000", f"{command} is not allowed in a non-volatile function")


def _too_deep() -> SqlError:
    return SqlError("54001", "stack depth limit exceeded", hint="Check whether a function or trigger calls itself.")


def _require_no_inspection() -> None:
    """Raise XX000 if the caller binds, prints or lists definitions, because any role may have written them."""
    frames = [frame for frame, _ in traceback.walk_stack(None)]
    if any(frame.f_code.co_name == "check_literals" for frame in frames):  # The client wrote these.
        return
    for frame in frames:
        if (module := frame.f_globals.get("__name__", "")).startswith(_INSPECTING):
            raise SqlError("XX000", f"a routine cannot run in {module}")


def _cannot_retry(what: str) -> NoReturn:
    detail = f"The statement cannot run again, because a function or procedure has {what}."
    raise SqlError("40001", "could not serialize access due to concurrent update", detail=detail)


def _put_back(prepared: dict[str, PreparedStatement], before: dict[str, PreparedStatement]) -> None:
    prepared.clear()
    prepared.update(before)
