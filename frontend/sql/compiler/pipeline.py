"""The produce/consume model by which plan operators become code.

Each operator *produces* rows by emitting loops, and inside them lets its consumer emit the code that *consumes* a row.

    produce(Project)                     for r1 in scan.fetch():
      └─ produce(Filter)        ──▶          if r1[2] is not None and r1[2] > p0:
           └─ produce(Scan)                      push((r1[0], r1[1]))

See T. Neumann, "Efficiently Compiling Efficient Query Plans for Modern Hardware", VLDB 2011. A pipeline of scan,
filter, probe and project is one loop nest. An operator that needs all its input first (sort, hash table, aggregate)
ends one pipeline and starts the next, further down in the same function. An operator that would need its consumer's
code in two places (UNION ALL, full joins, recursion) becomes a separate generator function, and the consumer loops over
its batches. Such a generator is called a rows function.

A producer is a function (pipe, node, scope, needed, consume). `scope` holds the bindings of outer columns, `needed` the
ids of the node's columns that operators above it use, and `consume(scope)` emits the code that handles one row.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from frontend.errors import SqlError
from frontend.sql.compiler.codegen import Binding, Function, FunctionKind, Module, Scope, row_bindings, row_code
from frontend.sql.compiler.expressions import Expressions, is_atom
from frontend.sql.executor import operators, prefetching, spilling
from frontend.sql.plan import logical, walk
from frontend.sql.plan.walk import is_volatile, produced_columns, references
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.sql.compiler.plan import PlanCompiler
    from frontend.sql.compiler.pushdown import PushdownPlan

Consume = Callable[[Scope], None]
Needed = frozenset[int]


SOME = "some"
"""Value of `row_goal` when few rows are needed, but the number of input rows to read for them is unknown."""


class Derived(NamedTuple):
    """A value that is computed for each row ahead of its consumer, and that determines what to prefetch for the row.

    Attributes:
        expressions: The expression trees that `compute` evaluates.
        compute: Emits code for the row with the given bindings, and returns the source of the value.
        prefetch: Turns the source of a list of such values into that of the call that prefetches for them.
        takes_all: The consumer takes every row, so that rows with side effects may be computed ahead too.
    """

    expressions: object
    compute: Callable[[Pipeline, Scope], str]
    prefetch: Callable[[str], str]
    takes_all: bool = False


class Pipeline:
    """One generated function under construction, with the expression and plan compilers that emit code into it."""

    pushdown: PushdownPlan | None = None
    """What storage nodes do for the scan that is emitted next. An operator above that scan sets it."""
    partition_pushdowns: Sequence[PushdownPlan] = ()
    """The same for each arm of the `Append` that is emitted next, if their rows are merged."""

    def __init__(self, plans: PlanCompiler, function: Function) -> None:
        self.plans = plans
        self.function = function
        self.module: Module = function.module
        self.expressions = Expressions(function, plans)
        self.value, self.code, self.test = self.expressions.value, self.expressions.code, self.expressions.test
        self.row_goal: str | None = None
        self.filter_columns: Needed | None = None  # Columns used by a filter directly above a scan.
        self.restored_later: list[str] = []  # Code that decodes the other columns, for rows that pass.
        self.count_into: list[str] = []

    # ── producing ──────────────────────────────────────────────────────────────────────────────────────────────────

    def produce(self, node: logical.Plan, scope: Scope, needed: Iterable[int], consume: Consume) -> None:
        """Emit the loops that generate the rows of `node`, and call `consume` to emit their body.

        Args:
            scope: The bindings of outer columns.
            needed: The ids of the node's columns that the operators above it use.
            consume: Receives the bindings of one row's columns, and emits the code that handles the row.
        """
        self.plans.produce(self, node, scope, frozenset(needed), consume)

    def produce_all(self, node: logical.Plan, scope: Scope, needed: Iterable[int], consume: Consume) -> None:
        """Emit the same as `produce`, for a consumer that takes every row even under a LIMIT, as a sort does."""
        may_stop, self.function.may_stop = self.function.may_stop, False
        self.produce(node, scope, needed, consume)
        self.function.may_stop = may_stop

    def reader(self) -> str:
        """Return the name of the local through which the generated code reads rows (`ExecutionState.reader`)."""
        self.plans.reads = True
        return self.function.need("reader")

    def stored(self, expression: logical.Expression, scope: Scope) -> Binding:
        """Return the expression's binding, first assigning it to a local unless it is cheap to repeat."""
        binding = self.value(expression, scope)
        if binding.base or is_atom(binding.code):
            return binding
        return Binding(self.function.local(binding.code), binding.nullable)

    def attempted(self, emit: Callable[[], str]) -> str:
        """Return a local that holds the value of the source that `emit` returns, or None if evaluating it fails.

        This is for values that only guide prefetching or a pushdown. The code that needs one computes it again.
        """
        name = self.module.fresh("x")
        with self.function.block("try:"), self.expressions.unhoisted():
            self.function.line(f"{name} = {emit()}")
        self.function.line(f"except {self.module.bind(SqlError, 'SqlError')}: {name} = None")
        return name

    def call(self, code: str) -> str:
        """Return source that runs the generator call `code` to completion and evaluates to its result."""
        if self.function.kind != "plain":
            return f"(yield from {code})"
        return f"{self.module.bind(operators.run_to_end, 'run_to_end')}({code})"

    def spilled(self, spill: Callable[..., Any], collection: str, *arguments: str) -> str:
        """Return the source of a statement that replaces `collection` by a disk-backed one, by calling `spill`."""
        name = self.module.bind(spill, spill.__name__)
        return f"{collection} = yield from {name}({', '.join(['state', collection, *arguments])})"

    def spilling_rows(self, rows: str, *, is_short: bool = False) -> AbstractContextManager[None]:
        """Make the code emitted in this context spill the list `rows` when it is too large."""
        spill = self.spilled(spilling.spill_rows, rows)
        return self.function.spill_when_large(rows, f"{rows}[-1]", spill, is_short=is_short)

    def spilling_set(self, seen: str, newest: str, *, is_short: bool = False) -> AbstractContextManager[None]:
        """Make the code emitted in this context spill the set `seen` when it is too large."""
        spill = self.spilled(spilling.spill_set, seen)
        return self.function.spill_when_large(seen, newest, spill, hashed=True, is_short=is_short)

    # ── rows as values ─────────────────────────────────────────────────────────────────────────────────────────────

    def pack(self, scope: Scope, ids: Iterable[int]) -> tuple[str, dict[int, tuple[int, bool]], int]:
        """Return (source of a row that holds the columns `ids`, {id: (index, nullable)}, row width).

        If all the columns are already in one row, that row is reused and nothing is copied.
        """
        ordered = sorted(ids)
        bases = {scope[identity].base for identity in ordered}
        if len(bases) == 1 and (base := next(iter(bases))):
            places = {identity: (scope[identity].place, scope[identity].nullable) for identity in ordered}
            return base, places, max(scope[identity].place for identity in ordered) + 1
        places = {identity: (place, scope[identity].nullable) for place, identity in enumerate(ordered)}
        return row_code(scope, ordered), places, len(ordered)

    def unpack(self, variable: str, places: dict[int, tuple[int, bool]], nullable: bool = False) -> Scope:
        """Return the bindings of the columns in the row `variable`.

        Args:
            places: (index in the row, whether it can be NULL) by column id.
            nullable: Treat every column as nullable.
        """
        return {
            identity: Binding(f"{variable}[{place}]", can_be_null or nullable, variable, place)
            for identity, (place, can_be_null) in places.items()
        }

    def materialize(
        self, node: logical.Plan, scope: Scope, needed: Iterable[int]
    ) -> tuple[str, dict[int, tuple[int, bool]]]:
        """Emit code that collects all rows of `node` in a list, which spills to disk if it grows too large.

        Return (the list's name, {column id: (index in the row, whether it can be NULL)}).
        """
        wanted = frozenset(needed) & produced_columns(node)
        return self._collect(lambda keep: self.produce(node, scope, wanted, keep), wanted)

    def produce_completely(
        self, node: logical.Plan, scope: Scope, needed: Needed, consume: Consume, produce: Callable[[Consume], None]
    ) -> None:
        """Emit a node that removes duplicates, whose code `produce` emits for a given consumer.

        PostgreSQL sorts or hashes all input of such a node before it returns a row. A consumer that stops early must
        therefore not skip any volatile call. Without such calls, each row is passed on immediately.
        """
        if not is_volatile(node):
            produce(consume)
            return
        self.row_goal = None
        rows, places = self._collect(produce, needed & produced_columns(node))
        row = self.module.fresh("r")
        with self.function.loop(row, rows):
            consume({**scope, **self.unpack(row, places)})

    def _collect(
        self, produce: Callable[[Consume], None], wanted: frozenset[int]
    ) -> tuple[str, dict[int, tuple[int, bool]]]:
        rows = self.function.local("[]", "rows")
        places: dict[int, tuple[int, bool]] = {}

        def keep(inner: Scope) -> None:
            code, found, _ = self.pack(inner, wanted)
            places.update(found)
            self.function.line(f"{rows}.append({code})")

        with self.spilling_rows(rows):
            produce(keep)
        return rows, places

    # ── separate functions ─────────────────────────────────────────────────────────────────────────────────────────

    def sub_function(
        self,
        hint: str,
        kind: FunctionKind,
        nodes: object,
        scope: Scope,
        build: Callable[[Pipeline, Scope], str | None],
        extra: tuple[str, ...] = (),
    ) -> tuple[str, list[str]]:
        """Generate a new function, and return (its name, the source of its outer-column arguments).

        Args:
            hint: Prefix of the function's name.
            kind: "plain" for an ordinary function, "rows" for a generator of row batches, or "value" for a generator
                that returns one value.
            nodes: Plan trees. The outer columns that they reference become parameters of the function.
            build: Emits the body. If the function returns a value, `build` returns the source of that value.
            extra: Names of further parameters, placed between `state` and the outer columns.
        """
        outer = sorted([identity for identity in references(nodes) if identity in scope])
        name = self.module.fresh(hint)
        inner: Scope = {identity: Binding(self.module.fresh("o"), scope[identity].nullable) for identity in outer}
        parameters = ["state", *extra, *[binding.code for binding in inner.values()]]
        function = Function(self.module, name, parameters, kind)
        pipe = Pipeline(self.plans, function)
        is_modifying = isinstance(nodes, logical.CteDefinition) and nodes.modifies  # It always runs to completion.
        function.has_effects = kind == "rows" and not is_modifying and self.has_effects(nodes)
        result = build(pipe, inner)
        function.defer_errors()
        function.finish(result)
        return name, [scope[identity].code for identity in outer]

    def has_effects(self, nodes: object) -> bool:
        """Check whether computing a row has side effects, in the tree itself or in a WITH query that it reads."""
        queries = self.plans.with_effects
        return walk.has_effects(nodes) or bool(
            queries and any(isinstance(item, logical.CteScan) and item.cte in queries for item in walk.walk(nodes))
        )

    def rows_function(self, hint: str, nodes: object, scope: Scope, build: Callable[[Pipeline, Scope], None]) -> str:
        """Generate a function that yields batches of rows, and return the source of its call.

        The code that `build` emits adds a row to the batch with `push`.
        """

        name, arguments = self.sub_function(hint, "rows", nodes, scope, build)
        return f"{name}({', '.join(['state', *arguments])})"

    def push_rows(self, node: logical.Plan, scope: Scope, ids: list[int]) -> None:
        """Emit code that outputs the columns `ids` of each row of `node`."""
        self.produce(node, scope, ids, lambda row: self.function.push(row_code(row, ids)))

    def input_function(self, hint: str, node: logical.Plan, scope: Scope, ids: list[int]) -> str:
        """Generate a rows function for the columns `ids` of a streaming node's input; return the source of its call."""
        goal, self.row_goal = self.row_goal and SOME, None

        def build(pipe: Pipeline, inner: Scope) -> None:
            pipe.row_goal, pipe.function.may_stop = goal, self.function.may_stop
            pipe.push_rows(node, inner, ids)

        return self.rows_function(hint, node, scope, build)

    def produce_separately(
        self, hint: str, node: logical.Plan, scope: Scope, needed: Needed, consume: Consume, write: Callable[..., None]
    ) -> None:
        """Emit `node` as a separate function and a loop over its rows. `write` emits the body, like `push_rows`."""
        ids, row = sorted(needed & produced_columns(node)), self.module.fresh("r")
        call = self.rows_function(hint, node, scope, lambda pipe, inner: write(pipe, node, inner, ids))
        self.consume_batches(call, row, lambda: consume(scope | row_bindings(row, ids)))

    def may_compute_ahead(self, early: object = (), late: object = ()) -> bool:
        """Check whether the store is remote, and no result shows that `produce_prefetching` changes the order of calls.

        Args:
            early: The trees that would be evaluated for a batch of rows, such as a default with nextval.
            late: The trees that are evaluated for each row afterward, such as RETURNING with currval.
        """
        if not (self.module.is_remote and ENABLED.batched_reads) or self.plans.changes_settings:
            return False
        if self.plans.calls_routines:
            return False
        return not (walk.is_volatile(early) and walk.is_volatile(late))

    def produce_prefetching(
        self,
        node: logical.Plan,
        scope: Scope,
        needed: Needed,
        derived: Derived,
        consume: Callable[[Scope, str], None],
    ) -> None:
        """Emit the same as `produce`, but compute rows in batches, and prefetch for each batch before consuming it.

        Args:
            consume: Receives the bindings of one row's columns, and the source of the value derived from the row.
        """
        ids = sorted(needed & produced_columns(node))
        goal, self.row_goal = self.row_goal, None
        may_stop = self.function.may_stop

        def write(pipe: Pipeline, inner: Scope) -> None:
            def push(row: Scope) -> None:
                value = derived.compute(pipe, row)
                pipe.function.push("(" + "".join([row[identity].code + ", " for identity in ids]) + f"{value},)")

            pipe.row_goal = goal if goal in (None, SOME) else "goal"
            pipe.function.may_stop = may_stop
            pipe.function.has_effects &= not derived.takes_all
            pipe.produce(node, inner, needed, push)

        row = self.module.fresh("r")
        name, outer = self.sub_function("ahead", "rows", (node, derived.expressions), scope, write, ("goal",))
        call = f"{name}({', '.join(['state', str(None if goal == SOME else goal), *outer])})"
        takes_all = self.function.kind != "plain" and goal is None and not may_stop
        if takes_all and not self.has_effects((node, derived.expressions)):
            call = f"{self.module.bind(prefetching.full_batches, 'full_batches')}({call})"
        prefetch = derived.prefetch("[each[-1] for each in batch]")
        found = scope | row_bindings(row, ids)
        self.consume_batches(call, row, lambda: consume(found, f"{row}[-1]"), partial(self.prefetching, call=prefetch))

    def prefetching(self, items: str, call: str) -> str:
        """Return source that iterates over `items`, and evaluates `call` ahead of each `batch` of them."""
        return f"{self.module.bind(prefetching.prefetching, 'prefetching')}({items}, lambda batch: {call})"

    def consume_batches(
        self, call: str, variable: str, body: Callable[[], None], rows_of: Callable[[str], str] = str
    ) -> None:
        """Emit a loop that assigns each row from `call` to `variable`; `body` emits the code inside the loop.

        `call` is the source of a call to a generated function that yields batches of rows. `rows_of` turns the source
        of a batch into that of the iterable to loop over.
        """
        function = self.function
        if function.kind == "plain":
            with function.block(f"for {variable} in {rows_of(call)}:"):
                body()
            return
        batch = self.module.fresh("b")
        with function.block(f"for {batch} in {call}:"):
            with function.block(f"if type({batch}) is not list:"):
                function.line(f"yield {batch}")
                function.line("continue")
            with function.block(f"for {variable} in {rows_of(batch)}:"):
                body()
            function.yield_point()
