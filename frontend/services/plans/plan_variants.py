"""Selection of a plan variant at execution time, based on the statement's parameter values.

    generic plan ──probe outcomes──▶ variant ──the variant's probe outcomes──▶ … ──▶ custom plan, if costly

A variant is planned the first time its probe outcomes occur, and is then shared by all sessions
(`frontend.sql.planner.probes`). Only a statement whose estimated cost is still high gets a custom plan, in which its
parameters are constants. Inline statements (reads and writes by a unique key) are never probed and have no overhead.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.large_values import ValueTooLarge
from frontend.evaluation.safepoints import OPTIONAL, PLANNING, STATEMENT_PLANNERS
from frontend.services.plans.plan_cache import BoundedCache, Outcomes, PlannedStatement
from frontend.sql.compiler.plan import CompiledPlan, compile_plan
from frontend.sql.compiler.row_functions import start_values
from frontend.sql.executor.state import Batch, ExecutionState, size_of
from frontend.sql.plan import logical, walk
from frontend.sql.plan.value_identity import identity
from frontend.sql.planner.optimizer import plan
from frontend.sql.planner.probes import PROBES_MAX, Probe, Probes
from frontend.sql.planner.statistics import TableStatistics
from storage.catalog.catalog import Catalog
from storage.catalog.dependencies import RecordingCatalog
from storage.optimizations import ENABLED

CUSTOM_COST_MIN = 100_000.0
"""Estimated cost in microseconds above which a statement gets a custom plan. Planning takes a few milliseconds."""

VARIANTS_MAX = 32
CUSTOM_PLANS_MAX = 4
"""Both limits are per statement. When one is reached, the older half of the cached plans is evicted."""

CUSTOM_PARAMETER_BYTES_MAX = 64 << 10

DEPTH_MAX = 3
"""Maximum length of a chain of variants. Folding a condition can expose a range that is worth another probe."""


class _Variant:
    """A compiled plan, the probe outcomes it was planned for, and the probes that may lead to a better plan."""

    def __init__(
        self,
        bound: logical.BoundStatement,
        catalog: RecordingCatalog,
        statistics: TableStatistics,
        outcomes: Mapping[Probe, Hashable],
        depth: int,
        is_remote: bool,
    ) -> None:
        probes = Probes(outcomes, PROBES_MAX if ENABLED.plan_variants and depth < DEPTH_MAX else 0)
        self.bound = bound
        self.dependencies = catalog.dependencies
        self.compiled = compile_plan(plan(bound, catalog, statistics, probes), is_remote=is_remote)
        self.is_remote = is_remote
        self.outcomes = outcomes
        self.depth = depth
        self.probes = () if self.compiled.inline else tuple(probes.open)
        self.tests = [(start_values(probe.arguments), probes.open[probe]) for probe in self.probes]
        cost = self.compiled.statement.cost
        self.is_costly = ENABLED.custom_plans and cost > CUSTOM_COST_MIN and bool(bound.parameters)

    @property
    def kinds(self) -> list[str]:
        """Return a name for each probe's kind, which determines the form of its outcomes."""
        return [classify.__qualname__ for _, classify in self.tests]


def plan_statement(
    bound: logical.BoundStatement, catalog: RecordingCatalog, statistics: TableStatistics, *, is_remote: bool = False
) -> PlannedStatement:
    """Plan and compile a statement, for a store whose reads may wait if `is_remote` is set.

    If the best plan depends on parameter values, the result chooses among plan variants on each execution.
    """
    generic = _Variant(bound, catalog, statistics, {}, 0, is_remote)
    if not (generic.probes or generic.is_costly) or _has_parameter_rows(bound.plan):
        return PlannedStatement(bound, generic.compiled)
    return _Variants(generic, statistics).planned


class _Variants:
    """The generic plan, variants and custom plans of one statement."""

    def __init__(self, generic: _Variant, statistics: TableStatistics) -> None:
        self._generic = generic
        self._statistics = statistics
        self._variants: BoundedCache[tuple[_Variant, tuple[Hashable, ...]], _Variant] = BoundedCache(VARIANTS_MAX)
        self._custom: BoundedCache[Hashable, _Variant] = BoundedCache(CUSTOM_PLANS_MAX)
        compiled = replace(generic.compiled, run=self._run, run_inline=self._run_inline)
        self.planned = PlannedStatement(generic.bound, compiled, choose=self._choose)
        self.planned.variants = self

    def paths(self) -> list[list[Outcomes]]:
        found: dict[_Variant, list[Any]] = {self._generic: []}
        for (parent, outcomes), variant in self._variants.entries.items():
            if parent in found and all(map(_is_coarse, outcomes)):
                found.setdefault(variant, [*found[parent], tuple(zip(parent.kinds, outcomes, strict=True))])
        return [*found.values()][1:]

    def prepare(self, path: Sequence[Outcomes], catalog: Catalog) -> None:
        found = self._generic
        for step in path:
            if found.kinds != [kind for kind, _ in step] or not self._generic.dependencies.hold(catalog):
                return
            outcomes = tuple([outcome for _, outcome in step])
            found = self._variants.get((found, outcomes)) or self._added(found, outcomes, catalog)

    def _run(self, state: ExecutionState) -> Iterator[Any]:
        yield from self._choose(state).run(state)

    def _run_inline(self, state: ExecutionState) -> Batch:
        return self._choose(state).run_inline(state)

    def _choose(self, state: ExecutionState) -> CompiledPlan:
        catalog = state.context.catalog
        if not self._generic.dependencies.hold(catalog):
            return self._generic.compiled
        found = self._probed(self._generic, state, catalog)
        if not found.is_costly or size_of(state.parameters) > CUSTOM_PARAMETER_BYTES_MAX:
            return found.compiled
        key = identity(tuple(state.parameters))
        custom = self._custom.get(key)
        if custom is None or not custom.dependencies.hold(catalog):
            custom = self._replanned(_with_constants(found.bound, state.parameters), catalog, {}, 0) or self._generic
            self._custom.put(key, custom)
        return self._probed(custom, state, catalog).compiled  # the values of stable expressions are still unknown

    def _probed(self, found: _Variant, state: ExecutionState, catalog: Catalog) -> _Variant:
        """Evaluate the probes of a plan and follow their outcomes to the most specific variant."""
        outcomes = tuple([_outcome(values, classify, state) for values, classify in found.tests])
        if outcomes.count(None) == len(outcomes):
            return found
        variant = self._variants.get((found, outcomes))
        if variant is None or not variant.dependencies.hold(catalog):
            variant = self._added(found, outcomes, catalog)
        return self._probed(variant, state, catalog) if variant.tests and variant is not found else variant

    def _added(self, found: _Variant, outcomes: tuple[Hashable, ...], catalog: Catalog) -> _Variant:
        known = {**found.outcomes, **dict(zip(found.probes, outcomes, strict=True))}
        variant = self._replanned(found.bound, catalog, known, found.depth + 1) or found
        self._variants.put((found, outcomes), variant)
        return variant

    def _replanned(
        self, bound: logical.BoundStatement, catalog: Catalog, outcomes: Mapping[Probe, Hashable], depth: int
    ) -> _Variant | None:
        """Plan the statement again; return None if that fails, so that the caller keeps its current plan."""
        self.planned.renew_tries()  # planning time says nothing about how long the statement runs
        try:
            with RecordingCatalog(catalog) as recording:
                return _Variant(bound, recording, self._statistics, outcomes, depth, self._generic.is_remote)
        except SqlError:
            return None


def _is_coarse(outcome: Hashable) -> bool:
    if isinstance(outcome, tuple):
        return len(outcome) == 1 and isinstance(outcome[0], bool | None)
    return isinstance(outcome, bool | float | None)


def _outcome(
    values: Callable[[ExecutionState], Sequence[Any]], classify: Callable[..., Hashable], state: ExecutionState
) -> Hashable:
    found = _evaluated(values, state)
    return None if found is None else classify(state.context, *found)


def _evaluated(values: Callable[[ExecutionState], Sequence[Any]], state: ExecutionState) -> Sequence[Any] | None:
    """Return the values of a probe's arguments, or None on an error, which only the statement may raise."""
    try:
        return values(state)
    except SqlError, ValueTooLarge:
        return None


def _has_parameter_rows(node: logical.Plan) -> bool:
    return any(item.repeated for item in walk.find(node, logical.Values))


def _with_constants(bound: logical.BoundStatement, values: Sequence[Any]) -> logical.BoundStatement:
    return replace(bound, plan=walk.with_constants(bound.plan, values), parameters=())


OPTIONAL.add(_evaluated)
PLANNING.add(_Variants._replanned)
STATEMENT_PLANNERS.add(_Variants._replanned)
