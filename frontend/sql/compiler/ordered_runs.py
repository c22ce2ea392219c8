"""Incremental sorts and windows over input that is already ordered by some of their keys.

A generator function collects each run of rows with equal presorted keys in a list. The ordinary sort or window code
then reads that list as its input, so a LIMIT above it stops the scan after the last run that it needs.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from frontend.sql.compiler.codegen import Scope
from frontend.sql.compiler.ordering import expressions_key_code, produce_sort
from frontend.sql.compiler.pipeline import SOME, Consume, Needed, Pipeline
from frontend.sql.compiler.windows import produce_window
from frontend.sql.executor import spilling
from frontend.sql.plan import logical, walk
from frontend.sql.plan.nodes import plan_node
from frontend.sql.plan.physical import PresortedSort, PresortedWindow
from frontend.sql.plan.walk import produced_columns, references
from frontend.types.collators import Collator


@plan_node
class _Run(logical.Plan):
    """Plan node that reads one run from the list `variable`. `places` is the row layout from `Pipeline.pack`."""

    variable: str
    places: dict[int, tuple[int, bool]]


def _produce_run(pipe: Pipeline, node: _Run, scope: Scope, needed: Needed, consume: Consume) -> None:
    row = pipe.module.fresh("r")
    with pipe.function.loop(row, node.variable):
        consume({**scope, **pipe.unpack(row, node.places)})


def _produce_sort(pipe: Pipeline, node: PresortedSort, scope: Scope, needed: Needed, consume: Consume) -> None:
    if node.presorted == len(node.keys):
        pipe.row_goal = SOME
        pipe.produce(node.input, scope, needed, consume)
        return
    keys = [key.expression for key in node.keys[: node.presorted]]
    call, run = _runs(pipe, node, keys, scope, needed, [key.collator for key in node.keys[: node.presorted]])
    pipe.consume_batches(
        call, run.variable, lambda: produce_sort(pipe, replace(node, input=run), scope, needed, consume)
    )


def _produce_window(pipe: Pipeline, node: PresortedWindow, scope: Scope, needed: Needed, consume: Consume) -> None:
    call, run = _runs(pipe, node, [node.partition_by[place] for place in node.presorted], scope, needed)
    pipe.consume_batches(
        call, run.variable, lambda: produce_window(pipe, replace(node, input=run), scope, needed, consume)
    )


def _runs(
    pipe: Pipeline,
    node: PresortedSort | PresortedWindow,
    keys: Sequence[logical.Expression],
    scope: Scope,
    needed: Needed,
    collators: Sequence[Collator | None] = (),
) -> tuple[str, _Run]:
    """Emit a function that yields the runs of the input; return (its call, a node that reads one run)."""
    wanted = (needed | references(tuple(walk.expressions_of(node)))) & produced_columns(node.input)
    layout: dict[int, tuple[int, bool]] = {}

    def write(inner_pipe: Pipeline, inner_scope: Scope) -> None:
        function = inner_pipe.function
        push_run = f"if {pipe.module.bind(spilling.count_of, 'count_of')}(run): push(run)"
        function.line("run = []; run_key = None")

        def collect(row: Scope) -> None:
            function.line(f"key = {expressions_key_code(inner_pipe, keys, row, collators)}")
            with function.block("if key != run_key:"):
                function.line(push_run)
                function.line("run = []; run_key = key")
                function.yield_point()
            packed, places, _ = inner_pipe.pack(row, wanted)
            layout.update(places)
            function.line(f"run.append({packed})")

        inner_pipe.row_goal = SOME
        with inner_pipe.spilling_rows("run"):
            inner_pipe.produce(node.input, inner_scope, wanted, collect)
        function.line(push_run)

    call = pipe.rows_function("runs", node, scope, write)
    return call, _Run(columns=node.input.columns, variable=pipe.module.fresh("run"), places=layout)


PRODUCERS: dict[type, Any] = {PresortedSort: _produce_sort, PresortedWindow: _produce_window, _Run: _produce_run}
