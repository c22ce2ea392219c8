"""Planned statements and the cache through which the sessions of a node share them.

    text ──parse──▶ syntax node ──┬─ query or DML ──bind, plan, compile──▶ PlannedStatement (cached, shared)
                                  └─ utility command: nothing to plan

A `PlannedStatement` is independent of any session: it holds types and code, but no settings. It is valid for one
role and search path, which are part of the cache keys, and for every catalog in which its dependencies hold
(`storage.catalog.dependencies`).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from frontend.builtin.registry import IDENTITY_VALUE
from frontend.errors import SqlError
from frontend.sql.binder.collations import field_collations
from frontend.sql.compiler.plan import can_run_inline, compile_cursor
from frontend.sql.executor.state import ExecutionState
from frontend.sql.parser import ast
from frontend.sql.plan.logical import Call, Constant, Delete, Insert, Merge, OneRow, Update, VirtualScan
from frontend.sql.plan.value_identity import identity
from frontend.sql.plan.walk import contains, find, walk, walk_local
from frontend.transaction.schema_checks import parts_id
from frontend.types import oids
from frontend.types.registry import type_by_oid
from frontend.wire.codec import messages
from storage.catalog.dependencies import CatalogDependencies
from storage.catalog.objects import FIRST_USER_OID, Table, UserType, is_temporary
from storage.catalog.partitions import references_to, with_descendants
from storage.encoding.records import Record, record_class_for
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.columnar.execution import ColumnarPlan
    from frontend.evaluation.context import Context
    from frontend.sql.binder.statement import Variables
    from frontend.sql.compiler.plan import CompiledPlan
    from frontend.sql.parser.parameter_lists import ParameterLists
    from frontend.sql.plan.logical import BoundStatement, Column, Plan
    from frontend.sql.planner.statistics import Statistics
    from storage.catalog.catalog import Catalog

PLANS_MAX = 2000
PLAN_BYTES_MAX = 64 << 20
"""The estimated memory of the node's cached syntax trees and plans together."""
TRIES = 3
SKIPS_MAX = 63
"""Number of regular executions after which a plan that has used up its optimistic attempts gets another one."""

_SEQUENCE_FUNCTIONS = ("nextval(", "setval(", IDENTITY_VALUE)

PLANNABLE = (ast.Select, ast.Insert, ast.Update, ast.Delete, ast.Merge)
"""Statement types that are bound and compiled. All others are utility commands."""


class Arguments(NamedTuple):
    """Parameter values and type OIDs from Bind, for a command that plans its query at execution time.

    These commands are DECLARE, EXPLAIN and CREATE TABLE AS. In a routine, the values are those of `variables`.

    Attributes:
        prepared_plan: If the command's query is EXECUTE, returns the plan of the prepared statement. A new plan would
            read the statement's date literals with the current settings.
    """

    values: Sequence[Any] = ()
    types: Sequence[int] = ()
    variables: Variables | None = None
    prepared_plan: Callable[[], PlannedStatement | None] | None = None


NO_ARGUMENTS = Arguments()


class Footprint(NamedTuple):
    """What a plan uses, for `frontend.transaction.schema_checks`.

    Attributes:
        read: The storage IDs of the tables that it reads, other than to check their keys.
        written: The OIDs of the tables whose rows it may write or lock, also through the actions of foreign keys.
        names: The dotted names that it has resolved.
        parts: Its dependencies on the partitions, children, labels and attributes of objects.
    """

    read: frozenset[int]
    written: frozenset[int]
    names: frozenset[tuple[str, ...]]
    parts: dict[int, int]


Outcomes = tuple[tuple[str, bool | float | tuple[bool | None] | None], ...]
"""The kind and the outcome of each probe of one plan. They contain no value of a parameter."""


class Variants(Protocol):
    """The variants of a plan (`plan_variants`), as the warm-up sees them."""

    def paths(self) -> list[list[Outcomes]]:
        """Return, for each variant, the outcomes that lead to it from the generic plan."""

    def prepare(self, path: Sequence[Outcomes], catalog: Catalog) -> None:
        """Plan the variant for one of `paths`, unless the plans have other kinds of probes now."""


class PlannedStatement:
    """A query or DML statement that is ready to run.

    An optimistic execution (`Runner.run_short`) runs it in a single call, and is abandoned if it turns out to be slow.

    Attributes:
        bound: The binder's output: columns, parameters, relations, and whether the statement writes.
        compiled: The executable plan.
        choose: Returns the plan variant for an execution (`plan_variants`); None if there is only one plan.
        columnar: Decides for each execution by `steps` whether DuckDB runs parts of it; None if it never does.
        returns_rows: True for a query or a statement with RETURNING. A query's rows may have no columns.
        refusal: The permission error for the role it was planned for, or None. The compiled code raises it too.
        tag: The command tag without the row count: "SELECT", "INSERT 0", "UPDATE" or "DELETE".
        uses_sequences: Whether it may call nextval or setval. These can wait, so the execution must be suspendable.
        calls_setval: Whether it may call setval, which can make the whole statement start over.
        changes_shared: Whether it changes or locks rows of a non-temporary table, which a read-only transaction must
            not.
        nextval_sequences: OIDs of the sequences from which it takes exactly one value each, if known. It does not wait
            if the node has those values cached.
        writes: Whether it writes or locks rows, or calls routines, which may.
        has_side_effects: Whether it writes or uses sequences, and therefore needs an implicit transaction.
        tries: How many more optimistic executions may turn out too slow. At 0, the statement is not run optimistically.
        dependencies: What it needs of the catalog. None if it is not meant for the cache.
        scope: The last scope (`SessionContext.scope`) for which the dependencies were found to hold. It is 0 until
            the plan is first found in the cache.
        statistics_version: The `Statistics.version` with which it was planned.
        source: For the warm-up, a client's text and its declared parameter types, or None if its literals were lifted.
        skips: Regular executions left before the next optimistic attempt; None if the statement is never eligible.
    """

    scope = statistics_version = 0
    columnar: ColumnarPlan | None = None
    dependencies: CatalogDependencies | None = None
    variants: Variants | None = None
    source: tuple[str, tuple[int, ...] | None] | None = None
    footprint: Footprint | None = None
    _for_cursor: tuple[CompiledPlan, Callable[[ExecutionState], Iterator[Any]]] | None = None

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
        self.writes = bound.writes or bound.calls_routines
        self.changes_shared = bound.writes and any(
            one.needed() != {"r"} and not is_temporary(one.relation.oid) for one in bound.required_privileges
        )
        sequence_calls = [item for item in walk(bound.plan) if _is_sequence_call(item)] if bound.volatile else []
        self.uses_sequences = bool(sequence_calls)
        self.calls_setval = self.uses_sequences and any(
            _is_sequence_call(item, ("setval(",)) for item in sequence_calls
        )
        self.nextval_sequences = _single_row_sequences(bound.plan, len(sequence_calls)) if sequence_calls else ()
        self.has_side_effects = self.writes or self.uses_sequences
        self.returns_rows = bool(bound.columns) or bound.command == "SELECT"
        self.tag = "INSERT 0" if bound.command == "INSERT" else bound.command
        self.refusal = refusal
        is_plain = not (compiled.inline or bound.volatile or bound.calls_routines)
        is_short = is_plain and can_run_inline(bound.plan, ignore_scans=True)
        self.tries = TRIES if is_short and ENABLED.optimistic_execution else 0
        self.skips = SKIPS_MAX if self.tries else None
        self._descriptions: dict[tuple[int, ...], bytes] = {}

    def is_valid(self, context: Context, scope: int, statistics: Statistics) -> bool:
        """Check whether a plan from the cache suits the session's catalog. `scope` is the session's current scope."""
        if self.scope == scope:
            return True
        used = self.dependencies
        if used is None or not used.hold(context.catalog) or not statistics.are_current(self.statistics_version, used):
            return False
        if not used.has_same_types(context.catalog) and self._may_return_user_types:
            return False
        self.scope = scope
        return True

    @cached_property
    def _may_return_user_types(self) -> bool:
        """Check whether the row encoders that sessions keep for this plan may contain a type's definition."""
        return any(each.type >= FIRST_USER_OID or each.type in (oids.RECORD, oids.RECORDARRAY) for each in self.columns)

    @cached_property
    def record(self) -> type[Record] | None:
        """Return the class of the result's rows in a routine, or None if there is no result."""
        return result_class(self.columns) if self.returns_rows else None

    def find_footprint(self, catalog: Catalog) -> Footprint:
        """Compute and keep the plan's footprint. The plan must be valid for `catalog`."""
        used, read, written, changed = dict(self.relations), set[int](), set[int](), list[Table]()
        parts: list[int] = []
        for one in self.bound.required_privileges:
            named = catalog.objects.get(one.relation.oid)
            for table in with_descendants(catalog, named) if isinstance(named, Table) else ():
                if table.oid in used or is_temporary(table.oid):
                    if one.needed() != {"a"}:
                        read.add(table.storage)
                        parts.append(table.oid)
                    if one.needed() != {"r"}:
                        written.add(table.oid)
                    if one.needed() & {"w", "d"}:
                        changed.append(table)
        for table in changed:  # The list grows.
            for child, key in references_to(catalog, table):
                if (key.on_delete + key.on_update).strip("ar"):
                    changed += [each for each in with_descendants(catalog, child) if each not in changed]
        written.update([table.oid for table in changed])
        lookups = self.dependencies or CatalogDependencies(catalog)
        parts += [oid for oid, item in lookups.by_oid.items() if isinstance(item, UserType)]
        checks = {parts_id(oid): 0 for oid in parts}
        self.footprint = Footprint(frozenset(read), frozenset(written), frozenset(lookups.names), checks)
        return self.footprint

    def may_retry(self) -> bool:
        """Count an execution of a plan that was too slow for the fast path; return True to try that path again.

        A plan that is eligible at all gets one new attempt after every `SKIPS_MAX` regular executions.
        """
        if self.skips is None:
            return False
        if self.skips:
            self.skips -= 1
            return False
        self.tries, self.skips = 1, SKIPS_MAX
        return True

    def renew_tries(self) -> None:
        """Reset the number of times that the plan may prove too slow for the fast path, unless it has reached 0.

        One extra is allowed for planning.
        """
        if self.tries:
            self.tries = TRIES + 1

    def check_privileges(self) -> None:
        """Raise 42501 if the role lacks the privileges to run the statement.

        This is for callers that send something to the client before the compiled code, which also checks, runs.
        """
        if self.refusal is not None:
            raise SqlError("42501", self.refusal)

    def steps(self, state: ExecutionState) -> Iterable[Any]:
        """Return an iterable that runs the plan, yielding row batches (lists) and requests to the scheduler.

        The caller must pass the latter (`frontend.offload.tasks.Signal`) on to the session's task runner.
        """
        if self.compiled.inline:
            # lazy: execution starts when the first batch is requested
            return (self.compiled.run_inline(state) for _ in (0,))
        if self.columnar is not None:
            return self.columnar.steps(state, self.compiled, self.choose)
        return self.compiled.run(state)

    @cached_property
    def is_stepwise(self) -> bool:
        """Check for a query that locks rows or calls routines or volatile functions, whose cursors use `for_cursor`.

        As in PostgreSQL, a statement that modifies data itself always runs to completion. So does one that
        `calls_setval`. A cursor's view does not preserve virtual relations, so their rows must be copied. That is not
        done for a relation as large as sys.journal.
        """
        bound = self.bound
        is_query = bool(self.compiled.source) and not contains(bound.plan, (Insert, Update, Delete, Merge))
        if not (is_query and (self.writes or bound.volatile)) or self.calls_setval:
            return False
        return not any(scan.relation.conditioned for scan in find(bound.plan, VirtualScan))

    @property
    def has_early_effects(self) -> bool:
        """Check for a query with side effects that runs to completion, although PostgreSQL computes rows on demand."""
        has_effects = self.bound.writes or (self.has_side_effects and self.bound.volatile)
        return has_effects and not (self.is_stepwise or contains(self.bound.plan, (Insert, Update, Delete, Merge)))

    def for_cursor(self, state: ExecutionState) -> Callable[[ExecutionState], Iterator[Any]]:
        """Return the result of `compile_cursor` for the plan variant that suits an execution."""
        compiled, found = self.compiled if self.choose is None else self.choose(state), self._for_cursor
        if found is None or found[0] is not compiled:
            run = compile_cursor(compiled.statement, is_remote=state.transaction.store.is_remote)
            found = self._for_cursor = compiled, run
        return found[1]

    def description(self, formats: tuple[int, ...]) -> bytes:
        """Return the RowDescription for these format codes (one per column), or NoData if no rows are returned."""
        found = self._descriptions.get(formats)
        if found is None:
            found = describe(self.columns, formats) if self.returns_rows else messages.NO_DATA
            self._descriptions[formats] = found
        return found


def result_class(columns: Sequence[Column]) -> type[Record]:
    """Return the class of the records whose fields are these result columns."""
    declared = [replace(column, type=column.domain, typmod=-1) if column.domain else column for column in columns]
    return record_class_for(declared, field_collations(columns))


def _is_sequence_call(item: object, names: tuple[str, ...] = _SEQUENCE_FUNCTIONS) -> bool:
    return isinstance(item, Call) and item.signature.startswith(names)


def _single_row_sequences(plan: Plan, calls_count: int) -> tuple[int, ...]:
    """Return the OIDs of the sequences that a single-row INSERT uses in its column values.

    Return () if the statement also uses sequences elsewhere, or is any other kind of statement.
    """
    if not isinstance(plan, Insert) or not isinstance(plan.source, OneRow):
        return ()
    found = [item for item in walk_local(plan.values) if isinstance(item, Call) and _is_sequence_call(item)]
    sequences = [
        call.arguments[0].value
        for call in found
        if isinstance(call.arguments[0], Constant) and len(call.arguments) == 1
    ]
    return tuple(sequences) if len(sequences) == calls_count else ()


def describe(columns: Sequence[Column] | None, formats: Sequence[int]) -> bytes:
    """Return the RowDescription message for bound columns, or NoData for None. Rows may have no columns."""
    if columns is None:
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


class PreparedLists(NamedTuple):
    """How the client's parameters relate to a plan that takes their long IN lists as arrays (`parameter_lists`).

    Attributes:
        plan_key: The plan's key in the cache, without the scope.
        parameters: The type OIDs of the client's parameters.
    """

    lists: ParameterLists
    plan_key: tuple[str, tuple[int, ...]]
    parameters: tuple[int, ...]


class LiftedPlan:
    """A plan with its literals replaced by parameters, shared by all statement texts with the same fingerprint.

    Attributes:
        fixed: Indexes of the literals whose values are built into the plan. These values are part of the cache key.
        converters: For each literal, the type's input function if the literal is a string that needs conversion,
            otherwise None. The attribute itself is None if no literal needs conversion.
    """

    __slots__ = ("converters", "fixed", "planned")

    def __init__(self, planned: PlannedStatement, kinds: Sequence[str], fixed: Sequence[int]) -> None:
        self.planned = planned
        self.fixed = tuple(fixed)
        converters: list[Any] = []
        for index, (kind, oid) in enumerate(zip(kinds, planned.parameters, strict=False)):
            converters.append(None if index in self.fixed else _converter(kind, oid))
        self.converters = tuple(converters) if any(converters) else None

    def fixed_values(self, literals: Sequence[Any]) -> tuple[Any, ...]:
        """Return the literals that the plan depends on, as a cache key that distinguishes 1, 1.0 and 1.00."""
        return tuple([identity(literals[index]) for index in self.fixed])

    def parameters(self, literals: Sequence[Any], context: Context) -> Sequence[Any]:
        """Convert literals to the plan's parameter types. Errors of the input functions propagate."""
        if self.converters is None:
            return literals
        return [
            value if convert is None else convert(value, -1, context)
            for value, convert in zip(literals, self.converters, strict=False)
        ]


def _converter(kind: str, oid: int) -> Callable[[Any, int, Context], Any] | None:
    """Return the input function for a lifted literal whose parameter has the type `oid`, or None if it needs none."""
    if kind == "string[]" and (convert := _converter("string", type_by_oid(oid).element)) is not None:
        return lambda texts, typmod, context: [convert(text, typmod, context) for text in texts]
    return type_by_oid(oid).input if kind == "string" and oid not in _AS_WRITTEN else None


_AS_WRITTEN = frozenset({oids.TEXT, oids.VARCHAR, oids.UNKNOWN, oids.CSTRING, oids.BPCHAR})


class BoundedCache[Key: Hashable, Value]:
    """A cache that evicts its oldest half when full, so that a lookup costs no more than a dict lookup.

    Args:
        bytes_max: Limit on the sum of the sizes that are given to `put`.
    """

    __slots__ = ("_bytes", "_sizes", "bytes_max", "entries", "entries_max", "get")

    def __init__(self, entries_max: int, bytes_max: int = 0) -> None:
        self.entries: dict[Key, Value] = {}
        self.entries_max = entries_max
        self.bytes_max = bytes_max
        self.get = self.entries.get
        self._sizes: dict[Key, int] = {}
        self._bytes = 0

    def put(self, key: Key, value: Value, size_bytes: int = 0) -> None:
        """Store an entry, first evicting the oldest half until there is room. An entry may exceed `bytes_max` alone."""
        entries, sizes = self.entries, self._sizes
        while entries and (len(entries) >= self.entries_max or self._bytes + size_bytes > self.bytes_max):
            for old in list(entries)[: len(entries) // 2 or 1]:
                entries.pop(old, None)  # another session's planning may have been preempted in this loop
                sizes.pop(old, None)
            self._bytes = sum(sizes.values())
        entries[key] = value
        if size_bytes:
            self._bytes += size_bytes - sizes.get(key, 0)
            sizes[key] = size_bytes

    def clear(self) -> None:
        """Remove all entries."""
        self.entries.clear()
        self._sizes.clear()
        self._bytes = 0


def text_bytes(sql: str) -> int:
    """Estimate the memory of a statement's syntax tree, or of its bound form."""
    return 1000 + 30 * len(sql)


def plan_bytes(planned: PlannedStatement, sql: str) -> int:
    """Estimate the memory of a plan, without its variants."""
    return 3000 + text_bytes(sql) + 5 * len(planned.compiled.source)
