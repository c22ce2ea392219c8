"""Plans, as the sessions of a node share them.

    text ──parse──▶ syntax node ──┬─ query or data modification ──bind, plan, compile──▶ PlannedStatement (cached, shared)
                                  └─ anything else: a command, nothing to plan

A `PlannedStatement` belongs to no session: it knows types and code, not settings. It is valid for one catalog version and
one search path; the gateway's caches key on those, so DDL simply makes old plans unreachable.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

from frontend.builtin.registry import IDENTITY_VALUE
from frontend.errors import SqlError
from frontend.sql.compiler.plan import is_bounded
from frontend.sql.executor.state import ExecutionState
from frontend.sql.parser import syntax
from frontend.sql.plan.logical import Call, Constant, Insert, OneRow
from frontend.sql.plan.value_identity import identity
from frontend.sql.plan.walk import walk, walk_local
from frontend.types import oids
from frontend.types.registry import type_by_oid
from frontend.wire.codec import messages
from storage.catalog.objects import is_temporary
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.compiler.plan import CompiledPlan
    from frontend.sql.plan.logical import BoundStatement, Column, Plan

PLANS_MAX = 2000
TRIES = 3
SKIPS_MAX = 63
"""Executions that go the long way before a plan that has used up its tries gets another one."""

_DRAWING = ("nextval(", "setval(", IDENTITY_VALUE)

PLANNABLE = (syntax.Select, syntax.Insert, syntax.Update, syntax.Delete, syntax.Merge)
"""Statements that are bound and compiled; all others are commands."""


class Arguments(NamedTuple):
    """What Bind gave for $1, $2 … of a command whose query is planned when it runs (DECLARE, EXPLAIN, CREATE TABLE AS)."""

    values: Sequence[Any] = ()
    types: Sequence[int] = ()


NO_ARGUMENTS = Arguments()


class PlannedStatement:
    """A query or data modification, ready to run.

    Attributes:
        bound: what the binder said: columns, parameters, relations, whether it writes.
        compiled: the code.
        choose: gives the variant of it that an execution runs (`plan_variants`); None where there is only one.
        returns_rows: a query, or RETURNING; a query's rows may have no columns.
        refusal: why the role that it was planned for may not run it; its code says so, too. None where it may.
        tag: "SELECT", "INSERT 0", "UPDATE" or "DELETE"; the row count follows.
        draws: it may call nextval or setval, which may have to wait, so that it has to run in a task.
        changes_shared: it changes or locks rows of a table that is not temporary, which no read-only transaction may.
        drawn: OIDs of the sequences of which it draws one value each, where that is known: if the node has these, nothing waits.
        lasting: it writes or draws: what it does stays, and an implicit transaction must be there for it.
        tries: how often it may still turn out long where it was run as a short one (`frontend.session.state.runner.Runner.briefly`); 0: it is not tried.
        skips: how many executions go the long way before it is tried again; None: it never runs as a short one.
    """

    __slots__ = (
        "_descriptions",
        "bound",
        "changes_shared",
        "choose",
        "columns",
        "compiled",
        "drawn",
        "draws",
        "lasting",
        "parameters",
        "refusal",
        "relations",
        "returns_rows",
        "skips",
        "tag",
        "text_formats",
        "tries",
        "writes",
    )

    def __init__(
        self,
        bound: BoundStatement,
        compiled: CompiledPlan,
        refusal: str | None = None,
        choose: Callable[[ExecutionState], CompiledPlan] | None = None,
    ) -> None:
        self.choose = choose
        self.bound = bound
        self.compiled = compiled
        self.columns = bound.columns
        self.text_formats = (0,) * len(bound.columns)
        self.parameters = bound.parameters
        self.relations = bound.relations
        self.writes = bound.writes
        self.changes_shared = bound.writes and any(
            one.letters != {"r"} and not is_temporary(one.relation.oid) for one in bound.rights
        )
        draws = [item for item in walk(bound.plan) if _is_draw(item)] if bound.volatile else []
        self.draws = bool(draws)
        self.drawn = _drawn_by_one_row(bound.plan, len(draws)) if draws else ()
        self.lasting = bound.writes or self.draws
        self.returns_rows = bool(bound.columns) or bound.command == "SELECT"
        self.tag = "INSERT 0" if bound.command == "INSERT" else bound.command
        self.refusal = refusal
        is_short = not compiled.inline and not bound.volatile and is_bounded(bound.plan, but_for_scans=True)
        self.tries = TRIES if is_short and ENABLED.optimistic_execution else 0
        self.skips = SKIPS_MAX if self.tries else None
        self._descriptions: dict[tuple[int, ...], bytes] = {}

    def may_retry(self) -> bool:
        """Count an execution of a plan without `tries`, and return whether it has been given another try."""
        if self.skips is None:
            return False
        if self.skips:
            self.skips -= 1
            return False
        self.tries, self.skips = 1, SKIPS_MAX
        return True

    def renew_tries(self) -> None:
        """Allow a statement that is still tried as a short one all of its tries again, and one for planning."""
        if self.tries:
            self.tries = TRIES + 1

    def check_rights(self) -> None:
        """42501 where the role may not run it: for what tells the client something before the code runs."""
        if self.refusal is not None:
            raise SqlError("42501", self.refusal)

    def steps(self, state: ExecutionState) -> Iterable[Any]:
        """Run the code: batches of rows (lists), and between them signals for the task that runs it."""
        if self.compiled.inline:
            return (self.compiled.run_inline(state) for _ in (0,))  # it begins when it is asked for rows
        return self.compiled.run(state)

    def description(self, formats: tuple[int, ...]) -> bytes:
        """RowDescription for these result formats (one each), NoData where there are no columns."""
        found = self._descriptions.get(formats)
        if found is None:
            found = messages.row_description(()) if self.returns_rows else messages.NO_DATA
            if self.columns:
                found = describe(self.columns, formats)
            self._descriptions[formats] = found
        return found


def _is_draw(item: object) -> bool:
    return isinstance(item, Call) and item.signature.startswith(_DRAWING)


def _drawn_by_one_row(plan: Plan, draws_count: int) -> tuple[int, ...]:
    """The sequences that an INSERT of one row draws from, in the values of its columns and nowhere else; () for any other statement."""
    if not isinstance(plan, Insert) or not isinstance(plan.source, OneRow):
        return ()
    found = [item for item in walk_local(plan.values) if isinstance(item, Call) and _is_draw(item)]
    sequences = [
        call.arguments[0].value
        for call in found
        if isinstance(call.arguments[0], Constant) and len(call.arguments) == 1
    ]
    return tuple(sequences) if len(sequences) == draws_count else ()


def describe(columns: Sequence[Column], formats: Sequence[int]) -> bytes:
    """RowDescription of bound columns; NoData where there are none."""
    if not columns:
        return messages.NO_DATA
    return messages.row_description(
        messages.Column(
            column.name,
            column.table,
            column.attribute,
            column.type,
            type_by_oid(column.type).length,
            column.typmod,
            format_code,
        )
        for column, format_code in zip(columns, formats, strict=True)
    )


class LiftedPlan:
    """A plan that serves all texts with one fingerprint.

    Attributes:
        fixed: indexes of literals whose values are part of the plan; such a plan is found under those values too.
        converters: for each literal a type's input function where it is a string of another type, else None; None as a
            whole where no literal needs any.
    """

    __slots__ = ("converters", "fixed", "planned")

    def __init__(self, planned: PlannedStatement, kinds: Sequence[str], fixed: Sequence[int]) -> None:
        self.planned = planned
        self.fixed = tuple(fixed)
        converters: list[Any] = []
        for index, (kind, oid) in enumerate(zip(kinds, planned.parameters, strict=False)):
            needs = kind == "string" and index not in self.fixed and oid not in _AS_WRITTEN
            converters.append(type_by_oid(oid).input if needs else None)
        self.converters = tuple(converters) if any(converters) else None

    def fixed_values(self, literals: Sequence[Any]) -> tuple[Any, ...]:
        """The part of the literals that the plan depends on, as a key in which 1, 1.0 and 1.00 differ."""
        return tuple([identity(literals[index]) for index in self.fixed])

    def parameters(self, literals: Sequence[Any], context: Context) -> Sequence[Any]:
        """Literal values as the plan wants them; raises what the type's input function raises."""
        if self.converters is None:
            return literals
        return [
            value if convert is None else convert(value, -1, context)
            for value, convert in zip(literals, self.converters, strict=False)
        ]


_AS_WRITTEN = frozenset({oids.TEXT, oids.VARCHAR, oids.UNKNOWN, oids.CSTRING, oids.BPCHAR})

Key = TypeVar("Key", bound=Hashable)
Value = TypeVar("Value")


class BoundedCache(Generic[Key, Value]):
    """A dict that forgets its oldest half when it is full: look-ups cost nothing beyond the dict's own."""

    __slots__ = ("entries", "entries_max", "get")

    def __init__(self, entries_max: int) -> None:
        self.entries: dict[Key, Value] = {}
        self.entries_max = entries_max
        self.get = self.entries.get

    def put(self, key: Key, value: Value) -> None:
        """Remember; may forget older entries."""
        entries = self.entries
        if len(entries) >= self.entries_max:
            for old in list(entries)[: self.entries_max // 2]:
                entries.pop(old, None)  # another session's planning may stand still right here
        entries[key] = value

    def clear(self) -> None:
        """Forget everything."""
        self.entries.clear()
