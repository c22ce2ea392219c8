"""Compiles a physical plan into a Python function; the entry point is `compile_plan`.

    inline plan   `run_inline(state)` returns all rows; for access by full key, small VALUES, and no FROM
    other plans   `run(state)` generates batches; an empty batch is a yield point, a number is seconds to sleep

Compiled plans are immutable and can be run by any number of sessions concurrently, because all mutable state of an
execution is in its `ExecutionState`. Generating and compiling a point query takes about 0.3 ms, once per cached plan.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from time import perf_counter
from typing import Any, cast

from frontend.builtin import registry
from frontend.errors import SqlError, unsupported
from frontend.sql.compiler import (
    aggregates,
    dml,
    joins,
    ordered_runs,
    ordering,
    relations,
    row_locks,
    scans,
    set_operations,
    subquery_lookups,
    vector_search,
    windows,
)
from frontend.sql.compiler.codegen import Binding, Function, Module, Scope, row_code
from frontend.sql.compiler.expressions import Expressions, is_hashable_comparison, is_none
from frontend.sql.compiler.pipeline import Consume, Needed, Pipeline
from frontend.sql.compiler.pushdown import WEIGHT
from frontend.sql.executor import operators, values
from frontend.sql.executor.captured_rows import CapturedRows
from frontend.sql.executor.instrumentation import Instrument
from frontend.sql.executor.state import Batch, ExecutionState
from frontend.sql.functions.aggregation.aggregates import accumulated_arrays
from frontend.sql.plan import logical, walk
from frontend.sql.plan.hashing import hashable, is_plain_equality
from frontend.sql.plan.physical import AccessPath, ColumnarScan, HashJoin, HashLookup, NestedLoop, OneTimeFilter
from frontend.sql.plan.walk import conjuncts, reference_types
from frontend.types.registry import hash_key, type_by_oid
from storage.encoding.arrays import ShiftedArray
from storage.optimizations import ENABLED
from storage.waiting import WouldBlock, require_waiting

INLINE_ROWS_MAX = 100


@dataclass(frozen=True, slots=True)
class CompiledPlan:
    """An executable plan.

    Attributes:
        inline: Whether the plan does a small, fixed amount of work. If so, call `run_inline`; otherwise call `run`.
        run_inline: Takes the state and returns all result rows.
        run: Takes the state and yields batches of rows. It yields an empty batch to let other sessions run, and
            seconds to request a pause.
        columns: The result columns.
        source: The generated Python source, for inspection.
        statement: The physical plan, for EXPLAIN.
        instruments: For an instrumented plan, maps the `id()` of each plan node to its index in `state.instruments`.
    """

    inline: bool
    run_inline: Callable[[ExecutionState], Batch]
    run: Callable[[ExecutionState], Iterator[Any]]
    columns: tuple[logical.Column, ...]
    source: str
    statement: logical.BoundStatement
    instruments: dict[int, int]


def compile_plan(
    statement: logical.BoundStatement, *, instrument: bool = False, is_remote: bool = False
) -> CompiledPlan:
    """Generate and compile the code of a planned statement.

    Args:
        instrument: Count rows and measure time for EXPLAIN ANALYZE.
        is_remote: The plan will read from a store whose reads may wait.
    """
    inline = ENABLED.inline_plans and not instrument and can_run_inline(statement.plan)
    if statement.calls_routines and inline:
        # An inline plan computes all rows of these nodes together, but a routine must see the writes of earlier rows.
        eager = logical.Values, logical.With, logical.SetOperation
        is_simple = not walk.contains(statement.plan, eager)
        inline = is_simple and not is_remote and statement.command != "SELECT"
    compiler = PlanCompiler(Module(inline, is_remote=is_remote), instrument)
    function = compiler.statement(statement)
    if statement.calls_routines:
        function = partial(_inline_with_routines, function, [0]) if inline else partial(_with_routines, function)
    run: Callable[[ExecutionState], Iterator[Any]] = function
    run_inline = cast("Callable[[ExecutionState], Batch]", function)
    if inline:

        def run(state: ExecutionState) -> Iterator[Any]:
            yield run_inline(state)
    else:

        def run_inline(state: ExecutionState) -> Batch:
            return [row for batch in function(state) for row in batch]

    return CompiledPlan(
        inline, run_inline, run, statement.columns, compiler.module.source(), statement, compiler.instruments
    )


def compile_cursor(statement: logical.BoundStatement, *, is_remote: bool) -> Callable[[ExecutionState], Iterator[Any]]:
    """Compile a planned query like `CompiledPlan.run`, but so that no row is computed or locked before it is needed.

    The first batch is empty, and must be taken when the cursor opens.
    """
    compiler = PlanCompiler(Module(plain=False, is_remote=is_remote), False)
    compiler.cursor_relations = statement.relations
    captures = compiler.captures = []
    run = compiler.statement(statement)

    def batches(state: ExecutionState) -> Iterator[Any]:
        state.captured = [CapturedRows(capture(state)) for capture in captures]
        yield []
        yield from run(state)

    return batches


def _with_routines(run: Callable[[ExecutionState], Iterator[Any]], state: ExecutionState) -> Iterator[Any]:
    return state.context.routines.steps(run, state)


def _inline_with_routines(run: Callable[[ExecutionState], Batch], skips: list[int], state: ExecutionState) -> Any:
    return state.context.routines.run_inline(run, skips, state)


def compile_new_row(insert: logical.Insert) -> Callable[[ExecutionState], list[Any]]:
    """Compile a single-row INSERT into a function that only computes the row, with its defaults, and returns it."""
    module = Module(plain=True)
    function = Function(module, "new_row", ["state"], "plain")
    pipe = Pipeline(PlanCompiler(module, False), function)

    def consume(scope: Scope) -> None:
        function.line(f"return {dml.new_row_code(pipe, insert.values, scope)}")

    pipe.produce(insert.source, {}, walk.references(insert.values), consume)
    function.preamble.insert(0, f"state.frame = [{', '.join(module.frame)}]")
    return function.compile("new row")


def refuse(
    statement: logical.BoundStatement, reason: str, sqlstate: str = "42501", hint: str | None = None
) -> CompiledPlan:
    """Return a plan that raises an error whenever it is run, in place of the statement's code.

    It is used when the role lacks a privilege (42501) or the data that the statement reads is not available yet. Plans
    that are allowed to run therefore need no such checks at run time.
    """

    def run_inline(state: ExecutionState) -> Batch:
        raise SqlError(sqlstate, reason, hint=hint)

    def run(state: ExecutionState) -> Iterator[Any]:
        yield run_inline(state)

    return CompiledPlan(True, run_inline, run, statement.columns, "", statement, {})


# ── inline plans ────────────────────────────────────────────────────────────────────────────────────────────────────


_NEVER_INLINE = (
    logical.VirtualScan, logical.FunctionScan, logical.ProjectSet, logical.SetReturningCall, HashLookup, logical.Merge,
    ColumnarScan,
)  # fmt: skip


def can_run_inline(node: object, *, ignore_scans: bool = False) -> bool:
    """Check whether the plan touches only a few rows regardless of the data, and so needs no generator.

    Args:
        ignore_scans: Assume that every table scan returns only a few rows.
    """
    if walk.contains(node, _NEVER_INLINE):
        return False
    for item in walk.find(node, (logical.Plan, logical.CteDefinition, logical.Call)):
        if isinstance(item, logical.Scan):
            if ignore_scans:
                continue
            path = item.path
            if not isinstance(path, AccessPath) or not path.unique or scans.has_list(path):
                return False
        elif isinstance(item, logical.Values):
            if item.repeated or len(item.rows) > INLINE_ROWS_MAX:
                return False
        elif isinstance(item, logical.CteDefinition):
            if item.recursive_step is not None or (not item.modifies and walk.has_effects(item)):
                return False
        elif isinstance(item, logical.Call):
            implementation = registry.SCALARS.get(item.signature)
            if implementation and (implementation.blocking or item.signature in registry.TRANSACTION_FUNCTIONS):
                return False
        elif isinstance(item, logical.Append):
            if len(item.arms) > INLINE_ROWS_MAX and not item.is_single:
                return False
        elif isinstance(item, logical.SetOperation):
            if walk.has_effects(item):
                return False  # An inline plan computes all rows, even those that a LIMIT does not need.
        elif isinstance(item, logical.Delete):
            if item.target.referencing:
                return False  # Foreign key actions can read and write any number of rows.
        elif isinstance(item, logical.Update):
            assigned = {number for number, _ in item.assignments}
            is_routed = bool(item.target.leaves)  # the constraints have the attribute numbers of partitions
            if any(is_routed or assigned & set(each.foreign_columns) for _, each in item.target.referencing):
                return False
        elif isinstance(item, logical.Insert):
            if item.on_conflict is not None and item.target.referencing:
                return False
        elif isinstance(item, HashJoin | NestedLoop) and item.kind == "full":
            return False
    return True


def _changes_one_row(plan: logical.Plan) -> bool:
    """Check whether a plan is an UPDATE or DELETE that reads only its one target row, by key.

    Such a statement cannot meet its own writes, and so needs no `StatementView`. xmin is read where it is used, which
    may be after the write.
    """
    if not walk.contains(plan, (logical.Update, logical.Delete)):
        return False
    match [item for item in walk.find(plan, logical.Plan) if not isinstance(item, (logical.Filter, logical.Project))]:
        case [logical.Update() | logical.Delete(), logical.Scan(path=AccessPath() as path) as scan]:
            return scans.finds_one_row(path) and logical.XMIN not in scan.attributes
    return False


def _make_repeatable(function: Function, *, is_volatile: bool) -> None:
    """Emit code that hides an inline attempt which ends with `WouldBlock`. The session undoes its writes.

    The effects of volatile functions, such as nextval, cannot be undone, so such a plan starts only where it can wait.
    """
    bind = function.module.bind
    if is_volatile:
        function.preamble.insert(0, f"{bind(require_waiting, 'require_waiting')}()")
        return
    function.preamble.append("meter = state.transaction.meter; metered = meter.read, meter.written")
    function.wrap_in_try(f"except {bind(WouldBlock, 'WouldBlock')}: meter.read, meter.written = metered; raise")


LARGE_LENGTH = 16 << 10
"""A row with a computed value longer than this ends its batch, which limits a batch to a few megabytes plus one row."""

_MADE_LARGE = (str, bytes, list, ShiftedArray)


def _end_batch_after_large(function: Function, columns: tuple[logical.Column, ...], scope: Scope) -> None:
    """Emit code that ends the batch after a row with a large computed value.

    Stored values need no check, because `storage.mvcc.scans.Scan` already returns them in small chunks.
    """
    kinds = function.module.bind(_MADE_LARGE, "large")
    large = [
        f"(type(made := out[-1][{place}]) in {kinds} and len(made) > {LARGE_LENGTH})"
        for place, column in enumerate(columns)
        if not scope[column.id].base and type_by_oid(column.type).length < 0
    ]
    if large:
        with function.block(f"if {' or '.join(large)}:"):
            function.line("made = None; yield out; out = []; push = out.append")


# ── the compiler ────────────────────────────────────────────────────────────────────────────────────────────────────


Producer = Callable[[Pipeline, Any, Scope, Needed, Consume], None]

PRODUCERS: dict[type, Producer] = {
    **scans.PRODUCERS,
    **relations.PRODUCERS,
    **row_locks.PRODUCERS,
    **joins.PRODUCERS,
    **aggregates.PRODUCERS,
    **ordering.PRODUCERS,
    **ordered_runs.PRODUCERS,
    **set_operations.PRODUCERS,
    **subquery_lookups.PRODUCERS,
    **vector_search.PRODUCERS,
    **windows.PRODUCERS,
    **dml.PRODUCERS,
}


_PASS_GOAL_ON = (
    logical.Filter, logical.Project, logical.Scan, logical.Limit, logical.LockRows, logical.Distinct, HashJoin,
    NestedLoop, OneTimeFilter, logical.SetOperation, logical.ProjectSet, logical.Append, subquery_lookups.Prefetch,
    logical.Concealed,
)  # fmt: skip
"""Node types that pass the number of rows needed (`Pipeline.row_goal`) on to their input."""


_MODIFICATIONS = (logical.Insert, logical.Update, logical.Delete, logical.Merge)


class PlanCompiler:
    """Compiler for one statement, shared by all functions of its generated module."""

    volatile_count = 0
    """The number of volatile calls in the statement's plan."""
    captures: list[Callable[..., Any]]  # For a cursor, they compute `ExecutionState.captured`.
    cursor_relations: tuple[tuple[int, int], ...] | None = None
    """In `compile_cursor`, the (OID, version) of the statement's relations."""

    def __init__(self, module: Module, instrument: bool) -> None:
        self.module = module
        self.instrument = instrument
        self.instruments: dict[int, int] = {}
        self.tables: dict[int, int] = {}  # Frame slot of each WITH query's `CteRows`, by query id.
        self.recursing: set[int] = set()  # Queries whose recursive term is being emitted. Their slots hold a list.
        self.modifying: set[int] = set()  # Ids of the data-modifying WITH queries.
        self.with_effects: set[int] = set()  # Ids of the other WITH queries whose rows must not be computed ahead.
        self.reads = False
        self.changes_settings = False  # If True, stable functions may change value during the statement.
        self.modifies_once = True  # The statement has at most one INSERT, UPDATE, DELETE or MERGE.
        self.calls_routines = False  # Other statements may read and write between two rows of this one.
        self.hides_rows = False  # Parts of a filter may belong to a policy or a security barrier view.
        self.writes_after_reading = False  # The statement reads one row, and nothing after it has written.
        self.written = -1  # Frame slot of the set of rows that such a statement has itself written.
        self.queue = -1  # Frame slot of the foreign key work queued for the end of the statement.
        self.gathered = -1  # Frame slot of the bulk foreign key checks.

    def statement(self, statement: logical.BoundStatement) -> Callable[[ExecutionState], Any]:
        """Compile the whole statement, and return its entry function, which takes the execution state."""
        module = self.module
        plan = statement.plan
        function = Function(module, "run", ["state"], "rows")
        pipe = Pipeline(self, function)
        ids = [column.id for column in statement.columns]
        is_volatile = walk.is_volatile(plan)
        if is_volatile:
            self.changes_settings, self.volatile_count = walk.changes_settings(plan), walk.count_volatile_calls(plan)
        self.calls_routines, self.hides_rows = statement.calls_routines, statement.hides_rows
        self.modifies_once = len(walk.find(plan, _MODIFICATIONS)) <= 1
        self.writes_after_reading = ENABLED.single_row_changes and not self.calls_routines and _changes_one_row(plan)

        def consume(scope: Scope) -> None:
            if self.cursor_relations is not None:
                function.line(f"yield [{row_code(scope, ids)}]")
            elif statement.columns:
                function.line(f"push({self._row(scope, ids)})")
                if function.kind == "rows":
                    _end_batch_after_large(function, statement.columns, scope)
                    if is_volatile:  # The portal of a very long statement does not use `compile_cursor`.
                        function.line("if state.cursor_view and out: yield out; out = []; push = out.append")
            elif isinstance(plan, _MODIFICATIONS):
                function.line("pass")
            else:
                function.line("push(())")

        pipe.produce(plan, {}, ids, consume)
        if not statement.writes:
            function.defer_errors("state.cursor_view")
        if self.calls_routines:
            function.preamble.insert(0, "state.reader = state.cursor_view or state.transaction.view()")
        elif self.reads and statement.writes and not self.writes_after_reading:
            function.preamble.insert(0, "state.reader = state.cursor_view or state.transaction.view()")
            function.line("state.reader = None")
        elif self.reads:
            function.preamble.insert(0, "state.reader = state.cursor_view or state.transaction")
        dml.finish_statement(pipe)
        if self.calls_routines:
            used = [item.table.oid for item in walk.find(plan, (logical.Scan, logical.WriteTarget))]
            tables, transaction = module.bind(frozenset(used), "tables"), function.need("transaction")
            function.preamble.append(f"{transaction}.tables_in_use += ({tables},)")
            function.wrap_in_try(f"finally: state.reader = None; {transaction}.stop_using({tables})")
        if module.plain and module.is_remote and (self.reads or statement.writes):
            _make_repeatable(function, is_volatile=statement.volatile)
        if self.tables and not module.plain:
            # An unfinished WITH query references the state. Break the cycle, which would keep its rows and files alive.
            function.wrap_in_try(f"finally: {function.need('frame')}.clear()")
        if module.frame:
            function.preamble.insert(0, f"state.frame = [{', '.join(module.frame)}]")
        if self.instrument:
            made = module.bind(Instrument, "Instrument")
            function.preamble.insert(0, f"state.instruments = [{made}() for _ in range({len(self.instruments)})]")
        return function.compile(statement.command)

    def _row(self, scope: Scope, ids: list[int]) -> str:
        bindings = [scope[identity] for identity in ids]
        base = bindings[0].base
        if (
            len(ids) > 3
            and base
            and all(binding.base == base and binding.place == place for place, binding in enumerate(bindings))
        ):
            return f"tuple({base}[:{len(ids)}])"
        return "(" + "".join([binding.code + ", " for binding in bindings]) + ")"

    # ── nodes ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def produce(self, pipe: Pipeline, node: logical.Plan, scope: Scope, needed: Needed, consume: Consume) -> None:
        """Emit the code that generates the rows of `node`, dispatching on the node's type.

        `consume` is called to emit the code that handles each row.
        """
        producer = PRODUCERS.get(type(node))
        if producer is None:
            raise unsupported(f"plan node {type(node).__name__}")
        if not isinstance(node, _PASS_GOAL_ON):
            pipe.row_goal = None
        if not self.instrument:
            producer(pipe, node, scope, needed, consume)
            return
        with self.instrumented(pipe, node, consume) as watching:
            producer(pipe, node, scope, needed, watching)

    def instrument_of(self, pipe: Pipeline, node: logical.Plan) -> str:
        """Return the local that holds the node's `Instrument`, or "" if the plan is not instrumented."""
        if not self.instrument:
            return ""
        place = self.instruments.setdefault(id(node), len(self.instruments))
        return pipe.function.hoist(f"state.instruments[{place}]")

    @contextmanager
    def instrumented(self, pipe: Pipeline, node: logical.Plan, consume: Consume) -> Iterator[Consume]:
        """Surround a node's code with row counting and timing for EXPLAIN ANALYZE.

        `consume` is the callback that emits the parent node's code for one row. The context manager's value is a
        wrapper of it that counts the row and excludes the parent's time.
        """
        if not self.instrument:
            yield consume
            return
        function, clock = pipe.function, self.module.bind(perf_counter, "clock")
        instrument, now = self.instrument_of(pipe, node), self.module.fresh("now")
        function.line(f"{instrument}.begin({clock}())")

        def counting(scope: Scope) -> None:
            function.line(f"{now} = {clock}()")
            function.line(f"{instrument}.record_row({now})")
            if WEIGHT in scope:
                function.line(f"{instrument}.rows += {scope[WEIGHT].code} - 1")
            consume(scope)
            function.line(f"{instrument}.began += {clock}() - {now}")

        yield counting
        function.line(f"{instrument}.end({clock}())")

    def frame_slot(self, pipe: Pipeline) -> tuple[int, str]:
        """Allocate a variable that lasts for one execution of the plan, initially None.

        Return (its index in `ExecutionState.frame`, the source that accesses it in this function).
        """
        slot = self.module.slot()
        return slot, f"{pipe.function.need('frame')}[{slot}]"

    # ── subquery expressions ───────────────────────────────────────────────────────────────────────────────────────

    def subquery(self, expressions: Expressions, expression: Any, scope: Scope) -> Binding:
        """Compile a ScalarSubquery, Exists, ArraySubquery or QuantifiedSubquery to an expression.

        The subquery becomes a function of the outer columns that it references. An uncorrelated subquery runs once per
        execution, even if it calls volatile functions, and its result is cached in the frame. The results of a
        correlated subquery are memoized by the outer values, unless it calls a volatile function.
        """
        if isinstance(expression, logical.QuantifiedSubquery):
            return self._quantified(expressions, expression, scope)
        name, arguments, keyed = self._subquery_function(expressions, expression, scope)
        nullable = not isinstance(expression, logical.Exists | logical.ArraySubquery)
        return Binding(self._memoized(expressions, expression.plan, name, arguments, keyed), nullable)

    def _memoized(
        self, expressions: Expressions, plan: logical.Plan, name: str, arguments: list[str], keyed: bool
    ) -> str:
        function = expressions.function
        call = f"{name}({', '.join(['state', *arguments])})"
        if function.kind != "plain":
            call = f"(yield from {call})"
        may_remember = keyed and ENABLED.subquery_memoization and not self.changes_settings
        if arguments and (not may_remember or walk.has_effects(plan)):
            return call
        frame = function.need("frame")
        if not arguments:
            slot = self.module.slot()
            remember = self.module.bind(operators.remember, "remember")
            return f"({frame}[{slot}] or {remember}({frame}, {slot}, {call}))[0]"
        slot = self.module.slot("{}")
        remember = self.module.bind(operators.remember_keyed, "remember")
        key = self.module.fresh("t")
        packed = f"({', '.join(arguments)},)" if len(arguments) > 1 else arguments[0]
        return f"({frame}[{slot}].get({key} := {packed}) or {remember}({frame}[{slot}], {key}, {call}))[0]"

    def _subquery_function(
        self, expressions: Expressions, expression: Any, scope: Scope
    ) -> tuple[str, list[str], bool]:
        plan = expression.plan
        host = Pipeline(self, expressions.function)
        column = plan.columns[0].id if plan.columns else 0
        module = self.module

        def scalar(pipe: Pipeline, inner: Scope) -> str:
            function = pipe.function
            function.line("found = 0; result = None")

            def consume(row: Scope) -> None:
                function.line("found += 1")
                function.line(f"if found > 1: raise {module.bind(values.more_than_one_row, 'too_many')}()")
                function.line(f"result = {row[column].code}")

            pipe.produce(plan, inner, [column], consume)
            return "result"

        def exists(pipe: Pipeline, inner: Scope) -> str:
            function = pipe.function
            stop = module.bind(operators.Stop, "Stop")
            function.line("result = False")
            with function.block("try:"):

                def consume(row: Scope) -> None:
                    function.line("result = True")
                    function.line(f"raise {stop}")

                pipe.row_goal = "1"
                pipe.produce(plan, inner, [], consume)
            with function.block(f"except {stop}:"):
                function.line("pass")
            return "result"

        def array(pipe: Pipeline, inner: Scope) -> str:
            rows, places = pipe.materialize(plan, inner, [column])
            place = places.get(column, (0, True))[0]
            elements = f"[row[{place}] for row in {rows}]"
            if plan.columns[0].type != expression.type:
                return elements
            return f"{module.bind(accumulated_arrays, 'accumulated_arrays')}({elements})"

        build = {logical.ScalarSubquery: scalar, logical.Exists: exists, logical.ArraySubquery: array}[type(expression)]
        name, arguments = host.sub_function("sub", "value", plan, scope, build)
        return name, arguments, self._hashable_outer(plan, scope)

    def _hashable_outer(self, plan: logical.Plan, scope: Scope) -> bool:
        kinds = [kind for identity, kind in reference_types(plan).items() if identity in scope]
        return all(hashable(kind) and hash_key(kind) is None for kind in kinds)

    def _quantified(self, expressions: Expressions, expression: logical.QuantifiedSubquery, scope: Scope) -> Binding:
        """Compile `operands op ANY | ALL (subquery)`.

        The subquery's rows are gathered once per set of outer values, in one of three forms: a hash set of values for
        `x = ANY` (`plain`), a hash set of rows for `(x, y) = ANY` (`hashed_rows`), or a list for any other comparison.
        """
        plan = expression.plan
        ids = [column.id for column in plan.columns]
        host = Pipeline(self, expressions.function)
        operands = [expressions.value(operand, scope) for operand in expression.operands]
        single = len(ids) == 1
        plain = (
            ENABLED.hashed_subqueries
            and not expression.all
            and single
            and is_hashable_comparison(expression.comparison)
        )
        key = hash_key(plan.columns[0].type) if plain else None
        hashed_rows = not single and not expression.all and _is_row_equality(expression.comparison, len(ids))
        hashed_rows = hashed_rows and ENABLED.hashed_subqueries
        row_keys = tuple([hash_key(column.type) for column in plan.columns]) if hashed_rows else ()

        def gather(pipe: Pipeline, inner: Scope) -> str:
            rows, places = pipe.materialize(plan, inner, ids)
            order = [places[identity][0] for identity in ids]
            if plain:
                members = self.module.bind(values.membership, "membership")
                hashing = self.module.bind(key, "hash_key")
                return f"{members}({hashing}, [row[{order[0]}] for row in {rows}])"
            listed = f"[({''.join([f'row[{place}], ' for place in order])}) for row in {rows}]"
            if hashed_rows:
                members = self.module.bind(values.row_membership, "membership")
                return f"{members}({self.module.bind(row_keys, 'hash_keys')}, {listed})"
            return listed

        name, arguments = host.sub_function("sub", "value", plan, scope, gather)
        found = self._memoized(expressions, plan, name, arguments, self._hashable_outer(plan, scope))
        module = self.module

        # SQL's three-valued IN: false for an empty subquery, even with a NULL operand. Otherwise NULL for a NULL
        # operand, true for a match, and for no match NULL or false, depending on whether the subquery had a NULL.
        if plain:
            kept, operand = expressions._kept(operands[0])
            members = module.fresh("t")
            lookup = (
                f"{module.bind(hash_key(expression.operands[0].type), 'hash_key')}({operand.code})"
                if key
                else operand.code
            )
            return Binding(
                f"(False if not ({members} := {found})[0] and not {members}[1] else None if {is_none(kept)} "
                f"else True if {lookup} in {members}[0] else None if {members}[1] else False)",
                True,
            )

        left = f"({', '.join([operand.code for operand in operands])},)"
        if hashed_rows:
            operand_keys = module.bind(tuple([hash_key(item.type) for item in expression.operands]), "hash_keys")
            return Binding(f"{module.bind(values.row_is_member, 'is_member')}({operand_keys}, {left}, {found})", True)

        # The general case calls the comparison for each row, with the operands and the row's values as arguments.
        width = len(ids)
        names = [module.fresh("a") for _ in range(2 * width)]
        comparison = expressions._compare(expression.comparison, scope, *[Binding(item, True) for item in names])
        quantified = module.bind(operators.quantified_rows, "quantified")
        text = f"{quantified}({left}, {found}, lambda {', '.join(names)}: {comparison}, {expression.all})"
        return Binding(text, True)


def _is_row_equality(comparison: logical.Expression, width: int) -> bool:
    """Check whether two rows are compared column by column with =, so that hash keys can be used."""
    parts = conjuncts(comparison)
    return len(parts) == width and all(
        is_plain_equality(part)
        and isinstance(part, logical.Call)
        and [item.slot for item in part.arguments if isinstance(item, logical.CaseValue)] == [place, width + place]
        for place, part in enumerate(parts)
    )
