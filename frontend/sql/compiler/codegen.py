"""Python source generation: a module of generated functions and the objects that they reference.

`Module` owns the globals of the generated code. `Function` is one function under construction: its lines, its
indentation, the setup before its first line (`preamble`: parameters and hoisted values), and its yield points, at which
it lets other sessions run.

There are three kinds of functions:

    plain    runs to completion and returns its result      only for small, fixed work; never yields
    rows     a generator that yields the rows so far        `out` is the batch under construction
    value    a generator that yields empty batches          returns one value (subqueries, materialized inputs)

Names cannot collide. Everything that can occur more than once (a row variable, an outer column, a parameter, a bound
object) is named by `Module.fresh`, which appends an underscore and a number that is unique in the module. All other
names are plain words (`state`, `out`, `result`) without such a suffix.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import lru_cache
from itertools import islice
from time import perf_counter
from types import CodeType
from typing import Any, Literal, NamedTuple

from frontend.errors import ROW_ERRORS, SqlError
from frontend.evaluation.large_values import check_value_size

FunctionKind = Literal["plain", "rows", "value"]

EMPTY: list[Any] = []
WORK_MAX = 512  # Inner loop steps between two yield points.
SHARED_WORK_SECONDS_MAX = 0.003
_WEIGHT = 10
"""Cost of compiling one character of source, in the unit of `check_value_size` (bytes of a value). Compiling 100 KiB
takes up to 0.2 s.
"""

KEPT_SOURCES_MAX = 250
KEPT_SOURCE_MAX = 16 << 10
"""Length in characters of the longest source that is cached. Its code object takes 0.25 MB, shared with the plans that
use it.
"""


class Binding(NamedTuple):
    """How generated code accesses a value: a Python expression that is cheap to repeat, and whether it can be None.

    If `base` is set, the value is element `place` of the row in the variable `base`.
    """

    code: str
    nullable: bool = True
    base: str = ""
    place: int = -1


Scope = dict[Any, Binding]
"""Bindings by column id, and by ("case", slot) for a CaseValue."""


def row_bindings(row: str, ids: Iterable[int]) -> Scope:
    """Bind column ids to the successive elements of the variable `row`. The id 0 skips an element."""
    return {identity: Binding(f"{row}[{place}]", True, row, place) for place, identity in enumerate(ids) if identity}


def row_code(scope: Scope, ids: Iterable[int], null_ids: Container[int] = ()) -> str:
    """Return the source of a tuple of the columns `ids`, with NULL for those among `null_ids`."""
    return "(" + "".join([("None" if identity in null_ids else scope[identity].code) + ", " for identity in ids]) + ")"


class Module:
    """The generated functions, globals and frame slots of one plan.

    Args:
        is_remote: The code will read from a remote store, and should prefetch (`frontend.sql.executor.prefetching`).
    """

    def __init__(self, plain: bool, *, is_remote: bool = False) -> None:
        self.plain = plain
        self.is_remote = is_remote
        self.names: dict[str, Any] = {"EMPTY": EMPTY}
        self.functions: list[str] = []
        self.frame: list[str] = []
        self.account = 0
        self._bound: dict[int, str] = {}
        self._counter = 0
        self._work_slot: int | None = None

    def fresh(self, hint: str) -> str:
        """Return a new identifier that consists of `hint` and a number unique within the module."""
        self._counter += 1
        return f"{hint}_{self._counter}"

    def bind(self, value: Any, hint: str) -> str:
        """Return the global name by which generated code refers to `value`, creating it if necessary."""
        name = self._bound.get(id(value))
        if name is None:
            name = self.fresh(hint)
            self._bound[id(value)] = name
            self.names[name] = value
        return name

    def new_memory_id(self) -> int:
        """Return a new id under which the memory use of one collection is tracked at run time."""
        self.account += 1
        return self.account

    def slot(self, initial: str = "None") -> int:
        """Allocate an element of `ExecutionState.frame`, the plan's per-execution variables; return its index.

        `initial` is the Python source of its initial value.
        """
        self.frame.append(initial)
        return len(self.frame) - 1

    def work_slot(self) -> int:
        """Return the index of the frame slot in which all functions of the plan count their work.

        The next slot holds the time at which they yield regardless of the count.
        """
        if self._work_slot is None:
            self._work_slot = self.slot("0")
            self.slot(self.work_deadline())
        return self._work_slot

    def work_deadline(self) -> str:
        """Return the source of the time by which work that begins now must yield."""
        return f"{self.bind(perf_counter, 'clock')}() + {SHARED_WORK_SECONDS_MAX}"

    def source(self) -> str:
        """Return the source of all functions, with subfunctions first."""
        return "\n\n".join(self.functions)

    def execute(self, title: str) -> dict[str, Any]:
        """Compile and execute the source, and return its globals.

        Raises:
            SqlError: 54001 if the source exceeds Python's nesting limits.
        """
        namespace = dict(self.names)
        source = self.source()
        is_short = len(source) <= KEPT_SOURCE_MAX
        parts = [source] if is_short else self.functions  # One call of `compile` cannot be preempted.
        check_value_size(max(map(len, parts)) * _WEIGHT)
        try:
            codes = [(_compile_once if is_short else _compile)(part, title) for part in parts]
        except (SyntaxError, RecursionError, MemoryError) as error:
            # Python limits nested parentheses, nested blocks and the depth of the parser's stack.
            raise SqlError(
                "54001", "statement too complex", detail=f"The plan is nested too deeply: {error}."
            ) from error
        for code in codes:
            exec(code, namespace)
        return namespace


def _compile(source: str, title: str) -> CodeType:
    return compile(source, f"<plan {title}>", "exec")


_compile_once = lru_cache(KEPT_SOURCES_MAX)(_compile)
"""Cached `_compile`. Every schema change replans all statements, but most plans come out unchanged, and compiling is a
third of the cost.
"""


class Function:
    """One generated function under construction."""

    def __init__(self, module: Module, name: str, parameters: list[str], kind: FunctionKind) -> None:
        self.module = module
        self.name = name
        self.parameters = parameters
        self.kind: FunctionKind = "plain" if module.plain and kind != "plain" else kind
        self.rows = kind == "rows"
        self.preamble: list[str] = []
        self.lines: list[str] = []
        self.depth = 1
        self.growing: list[tuple[str, bool]] = []  # (check of a collection, whether its elements are short)
        self.may_stop = False  # The next line is in a `try` block, which is how LIMIT and EXISTS leave their loops.
        self.has_effects = False  # Computing a row locks it or calls a volatile function.
        given = [parameter.partition("=")[0] for parameter in parameters]
        self._known = dict(zip(given, given, strict=True))

    # ── names ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def need(self, name: str) -> str:
        """Copy the execution state's attribute `name` to a local at the top of the function; return the name.

        Examples are transaction, context, parameters and frame.
        """
        if name not in self._known:
            self._known[name] = name
            self.preamble.append(f"{name} = state.{name}")
        return name

    def parameter(self, number: int) -> str:
        """Return the local that holds the statement parameter $number."""
        return self.hoist(f"state.parameters[{number - 1}]", "p")

    def hoist(self, code: str, hint: str = "h") -> str:
        """Return a local that holds the value of `code`, computed once at the top of the generated function."""
        name = self._known.get("hoisted " + code)
        if name is None:
            name = self._known["hoisted " + code] = self.module.fresh(hint)
            self.preamble.append(f"{name} = {code}")
        return name

    def cell(self) -> str:
        """Return a new local that is set to an empty list when the function starts."""
        name = self.module.fresh("once")
        self.preamble.append(f"{name} = []")
        return name

    @contextmanager
    def spill_when_large(
        self,
        collection: str,
        newest: str,
        spill: str,
        counter: str = "",
        *,
        hashed: bool = False,
        is_short: bool = False,
    ) -> Iterator[None]:
        """Make the code emitted in this context spill `collection` to disk when it exceeds the memory limit.

        The size is checked wherever the generated function yields to let other sessions run.

        Args:
            newest: Source of a typical element, used to estimate the size.
            spill: Source of the statement that spills the collection to disk.
            counter: A local that counts the elements, if `len` does not (as for lists in a dict).
            hashed: Apply the memory limit for hash tables.
            is_short: The elements have a small size, so a `shared_yield_point` checks only if it yields.
        """
        count = counter or f"len({collection})"
        is_full = f"state.needs_spill({self.module.new_memory_id()}, {count}, {newest}{', True' * hashed})"
        reset = f"; {counter} = 0" if counter else ""
        self.growing.append((f"if {counter or collection} and {is_full}: {spill}{reset}", is_short))
        yield
        self.growing.pop()

    def spill_from_here_on(self, rows: str, spill: str) -> None:
        """Do the same as `spill_when_large` in the rest of the function, for a list that lasts until the plan ends."""
        is_full = f"state.needs_spill({self.module.new_memory_id()}, len({rows}), {rows}[-1])"
        self.growing.insert(0, (f"if {rows} and {is_full}: {spill}", False))  # An open context removes the last.

    # ── lines ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def line(self, text: str) -> None:
        """Emit one line at the current indentation."""
        self.lines.append("    " * self.depth + text)

    def local(self, code: str, hint: str = "x") -> str:
        """Emit the assignment of `code` to a new local, and return its name."""
        name = self.module.fresh(hint)
        self.lines.append(f"{'    ' * self.depth}{name} = {code}")
        return name

    @contextmanager
    def block(self, header: str) -> Iterator[None]:
        """Emit `header`, and indent the lines emitted within this context under it."""
        self.line(header)
        self.depth += 1
        before, may_stop = len(self.lines), self.may_stop
        self.may_stop = may_stop or header == "try:"
        yield
        self.may_stop = may_stop
        if len(self.lines) == before:
            self.line("pass")
        self.depth -= 1

    def only_if(self, test: str) -> AbstractContextManager[None]:
        """Open an `if` block, or no block if `test` is empty."""
        return self.block(f"if {test}:") if test else nullcontext()

    def wrap_in_try(self, *clause: str) -> None:
        """Wrap all lines emitted so far in `try`, followed by the lines of an `except` or `finally` clause."""
        self.lines = ["    try:", *map("    ".__add__, (*self.lines, *clause))]

    def push(self, row: str) -> None:
        """Emit code that appends a row to the function's output batch.

        If computing a row has side effects (row locks, volatile functions), the code also yields the batch, so that no
        row is computed before it is requested.
        """
        self.line(f"push({row})")
        if self.has_effects:
            self.yield_point()

    def defer_errors(self, condition: str = "out") -> None:
        """Wrap the body so that it yields the rows computed before one of `ROW_ERRORS`, and only then raises.

        A LIMIT or FETCH may never request the failing row. The statement then goes on, so whatever is shared between
        its functions must not take the failed work for complete (`CteRows`).
        """
        if self.kind == "rows":
            self.wrap_in_try(
                f"except {self.module.bind(SqlError, 'SqlError')} as error:",
                f"    if {condition} and error.sqlstate.startswith({ROW_ERRORS}):",
                "        yield out",
                "    raise",
            )

    def yield_point(self) -> None:
        """Emit a `yield` of the rows so far, or of an empty batch, so that other sessions can run.

        Before yielding, the code spills collections that have outgrown their memory limit. Nothing is emitted if the
        function is not a generator.
        """
        if self.kind == "plain":
            return
        for check, _ in self.growing:
            self.line(check)
        self._yield()

    def _check_sizes(self, *, is_short: bool) -> None:
        for check, has_short_elements in self.growing:
            if has_short_elements == is_short:
                self.line(check)

    def _yield(self) -> None:
        if self.kind == "rows":
            self.line("yield out")
            self.line("if out: out = []; push = out.append")
        elif self.kind == "value":
            self.line("yield EMPTY")

    def counted_yield_point(self, cost: str = "1") -> None:
        """Emit code that adds `cost` to a work counter, and yields to other sessions every `WORK_MAX` units."""
        if self.kind == "plain":
            return
        if "work" not in self._known:
            self._known["work"] = "work"
            self.preamble.append("work = 0")
        self.line(f"work += {cost}")
        with self.block(f"if work > {WORK_MAX}:"):
            self.line("work = 0")
            self.yield_point()

    def count_shared_work(self, cost: int | str) -> None:
        """Emit code that adds `cost` to the counter of `shared_yield_point`."""
        if self.kind != "plain":
            self.line(f"{self.need('frame')}[{self.module.work_slot()}] += {cost}")

    def shared_yield_point(self, condition: str) -> None:
        """Emit a yield point that is taken if `condition` holds, or after `WORK_MAX` units of `count_shared_work`.

        It ends a loop that is often short and runs for each outer row, where a yield would cost more than the loop. The
        counter belongs to the execution, because the function of a subquery starts again for each outer row. Time is
        limited as well, because a range without rows can take long while RocksDB steps over deleted keys.
        """
        if self.kind == "plain":
            return
        self._check_sizes(is_short=False)
        frame, slot, clock = self.need("frame"), self.module.work_slot(), self.module.bind(perf_counter, "clock")
        with self.block(f"if {condition} or {frame}[{slot}] > {WORK_MAX} or {clock}() > {frame}[{slot + 1}]:"):
            self._check_sizes(is_short=True)
            self._yield()
            self.line(f"{frame}[{slot}] = 0; {frame}[{slot + 1}] = {self.module.work_deadline()}")

    @contextmanager
    def loop(self, variable: str, iterable: str) -> Iterator[None]:
        """Emit a loop over in-memory data. In a generator, it yields to other sessions every `WORK_MAX` items."""
        if self.kind == "plain":
            with self.block(f"for {variable} in {iterable}:"):
                yield
            return
        take = self.module.bind(islice, "islice")
        walker, chunk = self.module.fresh("w"), self.module.fresh("c")
        self.line(f"{walker} = iter({iterable})")
        with self.block(f"while {chunk} := list({take}({walker}, {WORK_MAX})):"):
            with self.block(f"for {variable} in {chunk}:"):
                yield
            self.yield_point()

    def finish(self, result: str | None = None) -> None:
        """Finish the function and add its source to the module.

        Args:
            result: Source of the return value, or None for no value. It is ignored if the function outputs rows.
        """
        if self.kind == "rows":
            self.line("yield out")
        elif self.rows:
            self.line("return out")
        elif result is not None:
            self.line(f"return {result}")
        if self.kind == "value":
            self.line("yield EMPTY")  # Unreachable, but makes the function a generator.
        head = f"def {self.name}({', '.join(self.parameters)}):"
        start = ["out = []", *["push = out.append"] * ("push" in "".join(self.lines))] if self.rows else []
        self.module.functions.append("\n".join(["\n    ".join([head, *self.preamble, *start]), *self.lines]))

    def compile(self, title: str, result: str | None = None) -> Callable[..., Any]:
        """Finish the last function of a module, compile the module, and return that function."""
        self.finish(result)
        compiled: Callable[..., Any] = self.module.execute(title)[self.name]
        return compiled
