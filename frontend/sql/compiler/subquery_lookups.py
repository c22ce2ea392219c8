"""Prefetching for correlated subqueries at a stateless gateway, so that the lookups of many rows share a round trip.

An operator whose expressions have such subqueries wraps its input with `with_lookups`. The input's rows are then
computed in batches, and the subqueries run unchanged on what has been fetched (`frontend.sql.executor.prefetching`).
"""

from __future__ import annotations

from typing import Any

from frontend.sql.compiler.codegen import Scope
from frontend.sql.compiler.pipeline import Consume, Derived, Needed, Pipeline
from frontend.sql.compiler.scans import lookup_of_join
from frontend.sql.plan import logical, walk
from frontend.sql.plan.nodes import plan_node, replace


@plan_node
class Prefetch(logical.Plan):
    """The rows of `input`, for each of which `subqueries` will run. This node exists only during compilation."""

    input: logical.Plan
    subqueries: tuple[logical.Plan, ...]


def _subqueries(pipe: Pipeline, source: logical.Plan, expressions: object) -> tuple[logical.Plan, ...]:
    """Return the plans of those subqueries that make one lookup for each row of `source`."""
    if pipe.function.kind == "plain" or not pipe.may_compute_ahead(source, expressions):
        return ()
    plans = [item.plan for item in walk.walk_local(expressions) if isinstance(item, walk.SUBQUERIES)]
    return tuple([plan for plan in plans if lookup_of_join(pipe, plan, walk.produced_columns(source)) is not None])


def with_lookups(pipe: Pipeline, source: logical.Plan, expressions: object) -> logical.Plan:
    """Return a plan for the rows of `source` that prefetches for the subqueries in `expressions`, if it has to."""
    subqueries = _subqueries(pipe, source, expressions)
    return Prefetch(columns=source.columns, input=source, subqueries=subqueries) if subqueries else source


def filter_with_lookups(pipe: Pipeline, node: logical.Filter) -> logical.Filter:
    """Return the same for a filter. Nothing is fetched for rows that fail the conditions before its first lookup."""
    parts, source = walk.conjuncts(node.condition), node.input
    for number, part in enumerate(parts):
        if _subqueries(pipe, source, part):
            if (before := walk.conjunction(parts[:number])) is not None:
                source = replace(node, condition=before)
            rest = walk.conjunction(parts[number:])
            assert rest is not None
            # If `part` is a policy, the keys of later lookups could show the values of hidden rows in the row cache.
            prefetched = with_lookups(pipe, source, part if pipe.plans.hides_rows else rest)
            return replace(node, input=prefetched, condition=rest)
    return node


def _produce_prefetch(pipe: Pipeline, node: Prefetch, scope: Scope, needed: Needed, consume: Consume) -> None:
    outer_ids = walk.produced_columns(node)
    lookups = [found for plan in node.subqueries if (found := lookup_of_join(pipe, plan, outer_ids)) is not None]

    def compute(ahead: Pipeline, row: Scope) -> str:
        return f"({''.join([lookup.compute(ahead, row) + ', ' for lookup in lookups])})"

    def prefetch(values: str) -> str:
        calls = [lookup.prefetch(f"[value[{place}] for value in {values}]") for place, lookup in enumerate(lookups)]
        return f"[{', '.join(calls)}]"

    derived = Derived(tuple([lookup.expressions for lookup in lookups]), compute, prefetch)
    pipe.produce_prefetching(node.input, scope, needed, derived, lambda row, _: consume(row))


PRODUCERS: dict[type, Any] = {Prefetch: _produce_prefetch}
