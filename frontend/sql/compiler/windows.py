"""Code generation for window functions.

The generated code collects the input rows with their keys and arguments, has `frontend.sql.executor.windows` compute
the results, and loops over them.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from operator import itemgetter
from typing import Any

from frontend.builtin import registry
from frontend.errors import unsupported
from frontend.sql.compiler.aggregates import implementation_of
from frontend.sql.compiler.codegen import Binding, Scope, row_bindings
from frontend.sql.compiler.expressions import plain_function
from frontend.sql.compiler.ordering import expressions_key_code, sort_key_code
from frontend.sql.compiler.pipeline import Consume, Needed, Pipeline
from frontend.sql.executor import windows
from frontend.sql.executor.sorting import SortOrder, spill_sorted
from frontend.sql.executor.spilling import spill_rows
from frontend.sql.executor.window_plans import FrameSpecification, WindowCallPlan, WindowPlan
from frontend.sql.functions.aggregation.window_ranges import backward, forward
from frontend.sql.plan import logical, walk
from frontend.sql.plan.walk import produced_columns, references
from frontend.types import oids
from frontend.types.registry import sort_key


def produce_window(pipe: Pipeline, node: logical.Window, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit code that produces the input rows in window order, each with its window function results."""
    function, module = pipe.function, pipe.module
    input_ids = produced_columns(node.input)
    wanted = needed & input_ids
    # A volatile call runs even if nothing reads its result.
    calls = list(zip(node.columns[len(node.columns) - len(node.calls) :], node.calls, strict=True))
    calls = [(column, call) for column, call in calls if column.id in needed or walk.is_volatile(call)]
    arguments: list[logical.Expression] = []
    plans: list[WindowCallPlan] = []

    # The calls share one tuple of arguments per row, in which equal expressions appear once unless they are volatile.
    def position(expression: logical.Expression) -> int:
        if expression not in arguments or walk.is_volatile(expression):
            arguments.append(expression)
            return len(arguments) - 1
        return arguments.index(expression)

    for _, call in calls:
        places = () if call.star else tuple([position(argument) for argument in call.arguments])
        condition = position(call.filter) if call.filter is not None else -1
        plans.append(_call_plan(call, node.frame, places, condition))

    # First gather all input rows, in the form that `windows.compute` takes.
    rows, layout = module.fresh("rows"), dict[int, tuple[int, bool]]()
    window_order = SortOrder(itemgetter(1))
    function.line(f"{rows} = []")
    ranged = node.frame.mode == "range" and node.frame.range_add is not None

    def gather(inner: Scope) -> None:
        partition = expressions_key_code(pipe, node.partition_by, inner) if node.partition_by else "None"
        order = "None"
        if ranged:  # The ORDER BY value is needed twice.
            inner = {**inner, ("case", 0): pipe.stored(node.order_by[0].expression, inner)}
            held = replace(node.order_by[0], expression=logical.CaseValue(type=node.order_by[0].expression.type))
            order, window_order.reverse = sort_key_code(pipe, (held,), inner)
        elif node.order_by:
            order, window_order.reverse = sort_key_code(pipe, node.order_by, inner)
        payload, places, _ = pipe.pack(inner, wanted)
        layout.update(places)
        taken = "".join([pipe.code(item, inner) + ", " for item in arguments])
        value = inner["case", 0].code if ranged else "None"
        function.line(f"{rows}.append(({partition}, {order}, {payload}, ({taken}), {value}))")

    used = wanted | references(node.partition_by) | references(node.order_by) | references(tuple(arguments))
    if node.order_by:
        spill = pipe.spilled(spill_sorted, rows, module.bind(window_order, "order"))
    else:
        spill = pipe.spilled(spill_rows, rows)
    with function.spill_when_large(rows, f"{rows}[-1]", spill):
        pipe.produce(node.input, scope, used, gather)

    # A RANGE frame with an offset needs functions that add it to the ORDER BY value, and subtract it.
    frame = node.frame
    subtract = add = None
    if ranged and node.order_by[0].expression.type in _BOUNDED:
        subtract, add = backward, forward
    elif ranged:
        subtract, add = _shift(frame.range_subtract), _shift(frame.range_add)
    plan = WindowPlan(
        reverse=window_order.reverse,
        ordered=bool(node.order_by),
        frame=FrameSpecification(frame.mode, frame.start[0], frame.end[0], frame.exclusion),
        calls=tuple(plans),
        subtract=subtract,
        add=add,
        order_key=sort_key(node.order_by[0].expression.type) if node.order_by else None,
        descending=bool(node.order_by) and node.order_by[0].descending,
    )

    # Then compute the results, and pass on each row with its own.
    offsets = [pipe.code(offset, scope) if offset is not None else "None" for offset in (frame.start[1], frame.end[1])]
    compute = module.bind(windows.compute, "windows")
    call_code = f"{compute}({module.bind(plan, 'window')}, state, {rows}, {offsets[0]}, {offsets[1]})"
    function.line(f"{rows} = {pipe.call(call_code)}")
    pair, row, results = module.fresh("q"), module.fresh("r"), module.fresh("w")
    with function.loop(pair, rows):
        function.line(f"{row}, {results} = {pair}")
        consume(scope | pipe.unpack(row, layout) | row_bindings(results, [column.id for column, _ in calls]))


def _call_plan(
    call: logical.WindowCall, frame: logical.WindowFrame, places: tuple[int, ...], condition: int
) -> WindowCallPlan:
    if not call.aggregate:
        function = registry.WINDOWS.get(call.signature)
        if function is None:
            raise unsupported(f"window function {call.signature}")
        return WindowCallPlan(function, None, places, condition, False)
    is_moving = frame.start[0] != "unbounded_preceding" and walk.is_repeatable(call)
    implementation = implementation_of(call, "moving window" if is_moving else "window")
    create: Any = implementation.create
    if implementation.typed:
        create = partial(create, argument_types=tuple([argument.type for argument in call.arguments]))
    return WindowCallPlan(None, create, places, condition, implementation.skips_null, context=implementation.context)


def _shift(expression: logical.Expression | None) -> Any:
    """Compile a frame's `range_add` or `range_subtract` into a function of (value, offset, context)."""
    assert expression is not None
    function, expressions = plain_function("shift", ["a", "b", "context"])
    code = expressions.code(expression, {("case", 0): Binding("a", False), ("case", 1): Binding("b", False)})
    assert not function.preamble  # Both operands are parameters.
    return function.compile("frame", code)


_BOUNDED = frozenset({oids.INT2, oids.INT4, oids.INT8, oids.TIME, oids.TIMETZ})
"""Types whose + and - operators would raise an error or wrap around for values that a frame bound can reach."""

PRODUCERS: dict[type, Any] = {logical.Window: produce_window}
