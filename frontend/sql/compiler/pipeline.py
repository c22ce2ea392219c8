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

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from frontend.sql.compiler.codegen import Binding, Function, FunctionKind, Module, Scope
from frontend.sql.compiler.expressions import Expressions, is_atom
from frontend.sql.executor import operators, spilling
from frontend.sql.plan import logical, walk
from frontend.sql.plan.walk import produced_columns, references

if TYPE_CHECKING:
    from frontend.sql.compiler.plan import PlanCompiler

Consume = Callable[[Scope], None]
Needed = frozenset[int]


SOME = "some"
"""Value of `row_goal` when few rows are needed, but the number of input rows to read for them is unknown."""


class Pipeline:
    """One generated function under construction, with the expression and plan compilers that emit code into it."""

    def __init__(self, plans: PlanCompiler, function: Function) -> None:
        self.plans = plans
        self.function = function
        self.module: Module = function.module
        self.expressions = Expressions(function, plans)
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

    def reader(self) -> str:
        """Return the name of the local through which the generated code reads rows (`ExecutionState.reader`)."""
        self.plans.reads = True
        return self.function.need("reader")

    def value(self, expression: logical.Expression, scope: Scope) -> Binding:
        return self.expressions.value(expression, scope)

    def stored(self, expression: logical.Expression, scope: Scope) -> Binding:
        """Return the expression's binding, first assigning it to a local unless it is cheap to repeat."""
        binding = self.value(expression, scope)
        if binding.base or is_atom(binding.code):
            return binding
        name = self.module.fresh("x")
        self.function.line(f"{name} = {binding.code}")
        return Binding(name, binding.nullable)

    def code(self, expression: logical.Expression, scope: Scope) -> str:
        return self.expressions.code(expression, scope)

    def test(self, expression: logical.Expression, scope: Scope) -> str:
        return self.expressions.test(expression, scope)

    def call(self, code: str, runtime: bool = True) -> str:
        """Return source that runs the generator call `code` to completion and evaluates to its result.

        Args:
            runtime: True if the callee is an executor library function, which is always a generator. False if it is
                generated code, which is an ordinary function in a plan that is compiled without generators.
        """
        if self.function.kind != "plain":
            return f"(yield from {code})"
        return f"{self.module.bind(operators.run_to_end, 'run_to_end')}({code})" if runtime else code

    def spilled(self, spill: Callable[..., Any], collection: str, *arguments: str) -> str:
        """Return the source of a statement that replaces `collection` by a disk-backed one, by calling `spill`."""
        name = self.module.bind(spill, spill.__name__)
        return f"{collection} = yield from {name}({', '.join(['state', collection, *arguments])})"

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
        code = "(" + "".join([scope[identity].code + ", " for identity in ordered]) + ")"
        return (
            code,
            {identity: (place, scope[identity].nullable) for place, identity in enumerate(ordered)},
            len(ordered),
        )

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
        function = self.function
        rows = self.module.fresh("rows")
        wanted = frozenset(needed) & produced_columns(node)
        places: dict[int, tuple[int, bool]] = {}
        function.line(f"{rows} = []")

        def consume(inner: Scope) -> None:
            code, found, _ = self.pack(inner, wanted)
            places.update(found)
            function.line(f"{rows}.append({code})")

        with function.spill_when_large(rows, f"{rows}[-1]", self.spilled(spilling.spill_rows, rows)):
            self.produce(node, scope, wanted, consume)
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
        function.has_effects = kind == "rows" and not is_modifying and walk.has_effects(nodes)
        result = build(pipe, inner)
        function.defer_errors()
        function.finish(result)
        return name, [scope[identity].code for identity in outer]

    def rows_function(self, hint: str, nodes: object, scope: Scope, build: Callable[[Pipeline, Scope], None]) -> str:
        """Generate a function that yields batches of rows, and return the source of its call.

        The code that `build` emits adds a row to the batch with `push`.
        """

        def write(pipe: Pipeline, inner: Scope) -> None:
            build(pipe, inner)

        name, arguments = self.sub_function(hint, "rows", nodes, scope, write)
        return f"{name}({', '.join(['state', *arguments])})"

    def consume_batches(self, call: str, variable: str, body: Callable[[], None]) -> None:
        """Emit a loop that assigns each row from `call` to `variable`; `body` emits the code inside the loop.

        `call` is the source of a call to a generated function that yields batches of rows.
        """
        function = self.function
        if function.kind == "plain":
            with function.block(f"for {variable} in {call}:"):
                body()
            return
        batch = self.module.fresh("b")
        with function.block(f"for {batch} in {call}:"):
            with function.block(f"if type({batch}) is not list:"):
                function.line(f"yield {batch}")
                function.line("continue")
            with function.block(f"for {variable} in {batch}:"):
                body()
            function.yield_point()
