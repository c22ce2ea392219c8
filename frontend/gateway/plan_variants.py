"""Choosing, when a statement starts, the plan that fits its values.

    generic plan ──outcomes of its probes──▶ variant ──outcomes of the variant's probes──▶ … ──▶ custom plan, if costly

A variant is planned the first time that its outcomes occur, and is then shared by all sessions
(`frontend.sql.planner.probes`). Only a statement that is still estimated to take long gets a custom plan, in which its
parameters are constants. Inline statements (reads and writes by a unique key) are never probed and pay nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError
from frontend.gateway.plans import PLANS_MAX, BoundedCache, PlannedStatement
from frontend.heavy import Heavy
from frontend.safepoints import OPTIONAL, PLANNING
from frontend.sql.compiler.plan import CompiledPlan, compile_plan
from frontend.sql.compiler.row_functions import start_values
from frontend.sql.executor.state import ExecutionState, size_of
from frontend.sql.plan import logical, walk
from frontend.sql.plan.value_identity import identity
from frontend.sql.planner.choices import plan
from frontend.sql.planner.probes import PROBES_MAX, Probe, Probes
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.sql.planner.statistics import TableStatistics
    from storage.catalog import Catalog

CUSTOM_COST_MIN = 100_000.0
"""Estimated µs from which a statement gets a custom plan; making one takes some milliseconds."""

CUSTOM_PLANS_MAX = 200
CUSTOM_PARAMETER_BYTES_MAX = 64 << 10

DEPTH_MAX = 3
"""How often a variant may lead to another one: a folded condition can expose a range that is worth a probe."""


class _Variant:
    """A compiled plan, the outcomes that it was made for, and the probes that may lead to a better one."""

    __slots__ = ("bound", "compiled", "depth", "is_costly", "outcomes", "probes", "tests")

    def __init__(self, bound: logical.BoundStatement, compiled: CompiledPlan, probes: Probes, depth: int) -> None:
        self.bound = bound
        self.compiled = compiled
        self.outcomes = probes.outcomes
        self.depth = depth
        self.probes = () if compiled.inline else tuple(probes.open)
        self.tests = [(start_values(probe.arguments), probes.open[probe]) for probe in self.probes]
        statement = compiled.statement
        self.is_costly = ENABLED.custom_plans and statement.cost > CUSTOM_COST_MIN and bool(statement.parameters)


class PlanVariants:
    """Plans a node's statements and caches their variants."""

    def __init__(self, statistics: TableStatistics) -> None:
        self._statistics = statistics
        self._variants: BoundedCache[tuple[_Variant, Hashable], _Variant] = BoundedCache(PLANS_MAX)
        self._custom: BoundedCache[tuple[_Variant, Hashable], _Variant] = BoundedCache(CUSTOM_PLANS_MAX)

    def planned(self, bound: logical.BoundStatement, catalog: Catalog) -> PlannedStatement:
        """Plan and compile a statement. Its `run` chooses among the variants where values matter."""
        generic = self._variant(bound, catalog, {}, 0)
        if not (generic.probes or generic.is_costly) or _has_parameter_rows(bound.plan):
            return PlannedStatement(bound, generic.compiled)
        version = catalog.database_oid, catalog.version  # not the catalog itself, which a cached plan would keep alive

        def choose(state: ExecutionState) -> CompiledPlan:
            current = state.context.catalog
            if (current.database_oid, current.version) != version:
                return generic.compiled
            return self._choose(planned, generic, state, current).compiled

        def run(state: ExecutionState) -> Iterator[Any]:
            yield from choose(state).run(state)

        def run_inline(state: ExecutionState) -> Any:
            return choose(state).run_inline(state)

        planned = PlannedStatement(bound, replace(generic.compiled, run=run, run_inline=run_inline), choose=choose)
        return planned

    def _choose(self, planned: PlannedStatement, found: _Variant, state: ExecutionState, catalog: Catalog) -> _Variant:
        while found.tests:
            outcomes = tuple([_outcome(values, classify, state) for values, classify in found.tests])
            if outcomes.count(None) == len(outcomes):
                break
            variant = self._variants.get((found, outcomes))
            if variant is None:
                known = {**found.outcomes, **dict(zip(found.probes, outcomes, strict=True))}
                variant = self._replanned(planned, found.bound, catalog, known, found.depth + 1) or found
                self._variants.put((found, outcomes), variant)
            if variant is found:
                break
            found = variant
        if not found.is_costly or size_of(state.parameters) > CUSTOM_PARAMETER_BYTES_MAX:
            return found
        key = found, identity(state.parameters)
        custom = self._custom.get(key)
        if custom is None:
            bound = _with_constants(planned.bound, state.parameters)
            custom = self._replanned(planned, bound, catalog, {}, 0) or found
            self._custom.put(key, custom)
        # Its stable expressions still have to be probed.
        return found if custom is found else self._choose(planned, custom, state, catalog)

    def _replanned(
        self,
        planned: PlannedStatement,
        bound: logical.BoundStatement,
        catalog: Catalog,
        outcomes: Mapping[Probe, Hashable],
        depth: int,
    ) -> _Variant | None:
        """Return another plan of a statement; None if it cannot be compiled, so that the one at hand has to do."""
        planned.renew_tries()  # planning time says nothing about how long the statement runs
        try:
            return self._variant(bound, catalog, outcomes, depth)
        except SqlError:
            return None

    def _variant(
        self, bound: logical.BoundStatement, catalog: Catalog, outcomes: Mapping[Probe, Hashable], depth: int
    ) -> _Variant:
        probes = Probes(outcomes, PROBES_MAX if ENABLED.plan_variants and depth < DEPTH_MAX else 0)
        return _Variant(bound, compile_plan(plan(bound, catalog, self._statistics, probes)), probes, depth)


def _outcome(
    values: Callable[[ExecutionState], Sequence[Any]], classify: Callable[..., Hashable], state: ExecutionState
) -> Hashable:
    found = _evaluated(values, state)
    return None if found is None else classify(state.context, *found)


def _evaluated(values: Callable[[ExecutionState], Sequence[Any]], state: ExecutionState) -> Sequence[Any] | None:
    """Return the values of a probe's arguments; None after an error, which only the statement itself may raise."""
    try:
        return values(state)
    except (SqlError, Heavy):
        return None


def _has_parameter_rows(node: logical.Plan) -> bool:
    return any(isinstance(item, logical.Values) and item.repeated for item in walk.walk(node))


def _with_constants(bound: logical.BoundStatement, values: Sequence[Any]) -> logical.BoundStatement:
    def constant(item: logical.Expression) -> logical.Expression | None:
        if not isinstance(item, logical.ParameterRef):
            return None
        value = values[item.number - 1]
        return logical.Constant(type=item.type, typmod=item.typmod, collation=item.collation, value=value)

    return replace(bound, plan=walk.rewrite(bound.plan, constant), parameters=())


OPTIONAL.add(_evaluated)
PLANNING.add(PlanVariants._replanned)
