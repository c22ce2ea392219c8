"""Writing Python source: a module of generated functions and the objects that they name.

`Module` owns the globals that generated code sees, `Function` one function under construction: its lines, its indentation,
what must be set up before the first line (`preamble`: parameters, hoisted values), and how it gives way to others.

A function is one of three kinds:

    plain    runs to its end, returns what it made              bounded work only; no yield anywhere
    rows     a generator; a tick hands out the rows so far      `out` is the batch under construction
    value    a generator; a tick yields an empty batch          returns one value (subqueries, materialised inputs)

**Names cannot meet.** Whatever is one of many (a row variable, an outer column, a parameter, a bound object) is named by
`Module.fresh`, which counts through the whole module and puts the number last, behind an underscore. All other names are words
(`state`, `out`, `result`), and no word ends like that.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from itertools import islice
from types import CodeType
from typing import Any, Literal, NamedTuple

from frontend.errors import SqlError
from frontend.evaluation.large_values import heavy

FunctionKind = Literal["plain", "rows", "value"]

EMPTY: list[Any] = []
WORK_MAX = 512  # inner steps between two ticks
_WEIGHT = 10
"""A character of source keeps Python's compiler as busy as so many bytes of a value do others: 100 KiB take up to a fifth of a second."""

KEPT_SOURCES_MAX = 250
KEPT_SOURCE_MAX = 16 << 10
"""Characters. The code of one as long takes 0.25 MB, which it shares with the plans that have it."""


class Binding(NamedTuple):
    """Where generated code finds a value: an expression that is cheap to repeat, and whether it can be None.

    `base` and `place`: it is element `place` of the row held by the variable `base`.
    """

    code: str
    nullable: bool = True
    base: str = ""
    place: int = -1


Scope = dict[Any, Binding]
"""Column id → Binding; ("case", slot) → Binding for CaseValue."""


class Module:
    """Everything one plan compiles to."""

    def __init__(self, plain: bool) -> None:
        self.plain = plain
        self.names: dict[str, Any] = {"EMPTY": EMPTY}
        self.functions: list[str] = []
        self.frame: list[str] = []
        self.account = 0
        self._bound: dict[int, str] = {}
        self._counter = 0

    def fresh(self, hint: str) -> str:
        """A new identifier: no other name of the module ends in this number."""
        self._counter += 1
        return f"{hint}_{self._counter}"

    def bind(self, value: Any, hint: str) -> str:
        """The global name of an object that is no literal."""
        name = self._bound.get(id(value))
        if name is None:
            name = self.fresh(hint)
            self._bound[id(value)] = name
            self.names[name] = value
        return name

    def new_account(self) -> int:
        """Return a number under which `ExecutionState.keep` accounts for one collection."""
        self.account += 1
        return self.account

    def slot(self, initial: str = "None") -> int:
        """A new slot of the execution's frame; `initial` is source."""
        self.frame.append(initial)
        return len(self.frame) - 1

    def source(self) -> str:
        """All functions, sub-functions first."""
        return "\n\n".join(self.functions)

    def execute(self, title: str) -> dict[str, Any]:
        """Compile the source and give back its globals."""
        namespace = dict(self.names)
        source = self.source()
        heavy(len(source) * _WEIGHT)
        try:
            code = (_compile_once if len(source) <= KEPT_SOURCE_MAX else _compile)(source, title)
        except (SyntaxError, RecursionError, MemoryError) as error:
            # Python's own limits: nested parentheses, blocks, stack of the parser.
            raise SqlError("54001", "statement too complex", detail=f"The plan is nested too deep: {error}.") from error
        exec(code, namespace)
        return namespace


def _compile(source: str, title: str) -> CodeType:
    return compile(source, f"<plan {title}>", "exec")


_compile_once = lru_cache(KEPT_SOURCES_MAX)(_compile)
"""Every change of the schema has all statements planned anew, and most plans come out as they were: compiling is a third of that."""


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
        self.growing: list[str] = []
        self.has_effects = False  # computing a row locks it or calls a volatile function
        given = [parameter.partition("=")[0] for parameter in parameters]
        self._known = dict(zip(given, given, strict=True))

    # ── names ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def need(self, name: str) -> str:
        """A local taken from the execution state: transaction, context, parameters, frame."""
        if name not in self._known:
            self._known[name] = name
            self.preamble.append(f"{name} = state.{name}")
        return name

    def parameter(self, number: int) -> str:
        """The local that holds $number."""
        what = f"parameter {number}"
        name = self._known.get(what)
        if name is None:
            name = self.module.fresh("p")
            self._known[what] = name
            self.preamble.append(f"{name} = state.parameters[{number - 1}]")
        return name

    def hoist(self, code: str) -> str:
        """The local of a value computed once before everything else."""
        name = self._known.get("hoisted " + code)
        if name is None:
            name = self.module.fresh("h")
            self._known["hoisted " + code] = name
            self.preamble.append(f"{name} = {code}")
        return name

    def cell(self) -> str:
        """The local of a new list, empty when the function begins."""
        name = self.module.fresh("once")
        self.preamble.append(f"{name} = []")
        return name

    @contextmanager
    def grows(
        self, collection: str, newest: str, spill: str, counter: str = "", *, hashed: bool = False
    ) -> Iterator[None]:
        """While this is open, every tick accounts for `collection`, and spills it when it has become too large.

        Args:
            newest: source of an element like its others.
            spill: the statement that makes it go on on disk.
            counter: a local that counts its elements, where `len` does not (lists in a dict).
        """
        count = counter or f"len({collection})"
        is_full = f"state.keep({self.module.new_account()}, {count}, {newest}{', True' * hashed})"
        reset = f"; {counter} = 0" if counter else ""
        self.growing.append(f"if {counter or collection} and {is_full}: {spill}{reset}")
        yield
        self.growing.pop()

    # ── lines ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def line(self, text: str) -> None:
        """One line at the current depth."""
        self.lines.append("    " * self.depth + text)

    @contextmanager
    def block(self, header: str) -> Iterator[None]:
        """An indented block under `header`."""
        self.line(header)
        self.depth += 1
        before = len(self.lines)
        yield
        if len(self.lines) == before:
            self.line("pass")
        self.depth -= 1

    def finally_run(self, text: str) -> None:
        """Run a line after all lines so far, however they end."""
        self.lines = ["    try:", *["    " + line for line in self.lines], f"    finally: {text}"]

    def push(self, row: str) -> None:
        """Hand out a row. The next one is not computed ahead if that has effects."""
        self.line(f"push({row})")
        if self.has_effects:
            self.tick()

    def defer_errors(self, condition: str = "out") -> None:
        """Let the rows that precede a data error come before it: a LIMIT or FETCH may never ask for the bad row."""
        if self.kind == "rows":
            self.lines = [
                "    try:",
                *["    " + line for line in self.lines],
                f"    except {self.module.bind(SqlError, 'SqlError')} as error:",
                f"        if {condition} and error.sqlstate.startswith('2'): yield out",
                "        raise",
            ]

    def tick(self) -> None:
        """A place where the execution may pause, and where growing collections are accounted for."""
        if self.kind == "plain":
            return
        for check in self.growing:
            self.line(check)
        if self.kind == "rows":
            self.line("yield out")
            self.line("if out: out = []; push = out.append")
        elif self.kind == "value":
            self.line("yield EMPTY")

    def counted_tick(self, cost: str = "1") -> None:
        """A tick after every WORK_MAX units of work."""
        if self.kind == "plain":
            return
        if "work" not in self._known:
            self._known["work"] = "work"
            self.preamble.append("work = 0")
        self.line(f"work += {cost}")
        with self.block(f"if work > {WORK_MAX}:"):
            self.line("work = 0")
            self.tick()

    @contextmanager
    def loop(self, variable: str, iterable: str) -> Iterator[None]:
        """A loop over something held in memory, in chunks with a tick after each."""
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
            self.tick()

    def finish(self, result: str | None = None) -> None:
        """Close the function and hand its source to the module. `result`: what a plain or value function returns."""
        if self.kind == "rows":
            self.line("yield out")
        elif self.rows:
            self.line("return out")
        elif result is not None:
            self.line(f"return {result}")
        if self.kind == "value":
            self.line("yield EMPTY")  # unreachable: makes it a generator
        head = f"def {self.name}({', '.join(self.parameters)}):"
        start = ["out = []", "push = out.append"] if self.rows else []
        body = ["    " + text for text in (*self.preamble, *start)]
        self.module.functions.append("\n".join([head, *body, *self.lines]))
