"""Code generation for UNION, INTERSECT and EXCEPT, and for the concatenation of partitions.

Two inputs feed one consumer, so each set operation becomes a separate generator function.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any

from frontend.errors import SqlError
from frontend.sql.compiler.codegen import Scope, row_bindings, row_code
from frontend.sql.compiler.ordering import row_key_code
from frontend.sql.compiler.pipeline import SOME, Consume, Needed, Pipeline
from frontend.sql.compiler.pushdown import WEIGHT
from frontend.sql.executor import spilling
from frontend.sql.plan import logical
from frontend.sql.plan.walk import references
from storage.optimizations import ENABLED


def produce_set_operation(
    pipe: Pipeline, node: logical.SetOperation, scope: Scope, needed: Needed, consume: Consume
) -> None:
    """Emit a set operation, which counts or deduplicates the rows of both inputs by key."""
    row = pipe.module.fresh("r")
    is_appended = node.operation == "union" and node.all  # Otherwise all columns are compared.
    goal = SOME if is_appended and pipe.row_goal is not None and ENABLED.early_stop else None
    pipe.row_goal = None
    wanted = [place for place, column in enumerate(node.columns) if column.id in needed or not is_appended]
    call = pipe.rows_function(
        "set_", node, scope, lambda inner_pipe, inner: _rows(inner_pipe, node, wanted, goal, inner)
    )
    found = scope | row_bindings(row, [node.columns[place].id for place in wanted])

    def produce(consumer: Consume) -> None:
        pipe.consume_batches(call, row, lambda: consumer(found))

    if is_appended:
        produce(consume)
    else:
        pipe.produce_completely(node, scope, needed, consume, produce)


def _rows(pipe: Pipeline, node: logical.SetOperation, wanted: list[int], goal: str | None, scope: Scope) -> None:
    function, module = pipe.function, pipe.module

    def side(plan: logical.Plan, body: Any) -> None:
        ids = [plan.columns[place].id for place in wanted]

        def consume(inner: Scope) -> None:
            row = row_code(inner, ids)
            if node.operation == "union" and node.all:
                function.push(row)
                return
            function.line(f"row = {row}")
            columns = [(f"row[{place}]", column.type, True) for place, column in enumerate(node.columns)]
            key = row_key_code(pipe, columns, node.collators)
            function.line(f"key = {key if 'hash_key' in key else 'row'}")
            body()

        pipe.row_goal = goal
        pipe.produce(plan, scope, ids, consume)
        function.yield_point()  # A LIMIT may not need the other input.

    if node.operation == "union":
        if node.all:
            side(node.left, None)
            side(node.right, None)
            return
        function.line("seen = set(); key = None")

        def first() -> None:
            with function.block("if key not in seen:"):
                function.line("seen.add(key)")
                function.push("row")

        with pipe.spilling_set("seen", "key"):
            side(node.left, first)
            side(node.right, first)
        return
    # Count the right input's rows, then match the left input against the counts.
    counts = module.fresh("counts")
    function.line(f"{counts} = {{}}; key = None")
    with function.spill_when_large(counts, "key", pipe.spilled(spilling.spill_table, counts), hashed=True):
        side(node.right, lambda: function.line(f"{counts}[key] = {counts}.get(key, 0) + 1"))
        if not node.all:
            function.line("seen = set()")

        def judge() -> None:
            if node.all:
                function.line(f"left = {counts}.get(key, 0)")
                with function.block("if left > 0:"):
                    function.line(f"{counts}[key] = left - 1")
                    if node.operation == "intersect":
                        function.line("push(row)")
                if node.operation == "except":
                    function.line("else: push(row)")
                return
            wanted = "in" if node.operation == "intersect" else "not in"
            with function.block(f"if key {wanted} {counts} and key not in seen:"):
                function.line("seen.add(key)")
                function.line("push(row)")

        with nullcontext() if node.all else pipe.spilling_set("seen", "key"):
            side(node.left, judge)


def produce_append(pipe: Pipeline, node: logical.Append, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit a function for the scan of each partition, and a loop that calls those which pruning selects."""
    function, module = pipe.function, pipe.module
    ids = [column.id for column in node.columns if column.id in needed]
    goal = SOME if pipe.row_goal is not None and ENABLED.early_stop else None
    pipe.row_goal = None
    outer = tuple([logical.ColumnRef(type=0, id=identity) for identity in references(node) if identity in scope])
    pushdowns, pipe.partition_pushdowns = pipe.partition_pushdowns, ()
    if pushdowns:
        ids += [WEIGHT, *[each.id for each in pushdowns[0].partials]]
    names: list[str] = []
    arguments: list[str] = []
    for number, arm in enumerate(node.arms):

        def rows(inner: Pipeline, given: Scope, arm: logical.Plan = arm, number: int = number) -> None:
            inner.row_goal, inner.pushdown = goal, pushdowns[number] if pushdowns else None
            inner.function.may_stop = function.may_stop
            inner.push_rows(arm, given, ids)

        name, arguments = pipe.sub_function("partition", "rows", (arm, outer), scope, rows)
        names.append(name)
    arms, chosen, row = f"({''.join([name + ', ' for name in names])})", module.fresh("arm"), module.fresh("r")
    if node.select is not None and not pipe.plans.changes_settings:
        with function.block("try:"):
            values = function.local(pipe.expressions.tuple_of(node.values, scope), "values")
        # Another condition may guard a value that cannot be computed. If not, the arms raise the error.
        with function.block(f"except {module.bind(SqlError, 'SqlError')} as error:"):
            function.line("if not error.sqlstate.startswith('2'): raise")
            function.line(f"{values} = None")
        places = {oid: place for place, oid in enumerate(node.tables)}
        arms = f"{module.bind(partial(_selected, node.select, places), 'selected')}({values}, {arms})"
    found = scope | row_bindings(row, ids)
    with function.block(f"for {chosen} in {arms}:"):
        pipe.consume_batches(f"{chosen}({', '.join(['state', *arguments])})", row, lambda: consume(found))


def _selected(
    select: Callable[[Sequence[Any]], set[int]],
    places: dict[int, int],
    values: Sequence[Any] | None,
    arms: Sequence[object],
) -> Sequence[object]:
    if values is None:
        return arms
    return [arms[place] for place in sorted([places[oid] for oid in select(values) if oid in places])]


PRODUCERS: dict[type, Any] = {logical.SetOperation: produce_set_operation, logical.Append: produce_append}
