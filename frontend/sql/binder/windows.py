"""Binding of window function calls and window definitions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from frontend.builtin.procs import Proc
from frontend.errors import SqlError
from frontend.sql.binder.clauses import LATERAL_HINT, check_window
from frontend.sql.binder.coercion import can_coerce, coerce, to_specific, unknown_to_text
from frontend.sql.binder.collations import inherit, input_collation, with_collation
from frontend.sql.binder.expressions import bind, bind_clause
from frontend.sql.binder.operations import apply_operator, require_equality, signature
from frontend.sql.binder.resolution import find_operator
from frontend.sql.binder.sorting import bind_sort_items
from frontend.sql.binder.statement import Query, WindowSpecification, reference
from frontend.sql.binder.volatile_calls import note_result, varies, written_form
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.walk import free_columns, walk
from frontend.types import oids

BoundKind = Literal["unbounded_preceding", "preceding", "current", "following", "unbounded_following"]
_BOUNDS: dict[str, BoundKind] = {
    "unbounded preceding": "unbounded_preceding",
    "offset preceding": "preceding",
    "current row": "current",
    "offset following": "following",
    "unbounded following": "unbounded_following",
}
_EXCLUSIONS: dict[str | None, Literal["none", "current", "group", "ties"]] = {
    None: "none",
    "current row": "current",
    "group": "group",
    "ties": "ties",
}
DEFAULT_FRAME = logical.WindowFrame(mode="range", start=("unbounded_preceding", None), end=("current", None))


def bind_window_call(
    query: Query, node: ast.FunctionCall, proc: Proc, arguments: Sequence[logical.Expression], result: int
) -> logical.Expression:
    """Register `f(…) OVER …` with its window and return a reference to its result column."""
    assert node.over is not None
    position = node.position
    if node.distinct:
        raise SqlError("0A000", "DISTINCT is not implemented for window functions", position=position)
    if node.order_by:
        raise SqlError("0A000", "aggregate ORDER BY is not implemented for window functions", position=position)
    if node.filter is not None and proc.kind != "a":
        raise SqlError("0A000", "FILTER is not implemented for non-aggregate window functions", position=position)
    check_window(query, node.position)
    condition = bind_clause(query, node.filter, "FILTER") if node.filter else None

    # The arguments are already bound, so a nested window or set-returning call appears as a reference to its column.
    computed = {column.id for window in query.windows for _, column in window.calls}
    sets = {column.id: call.position for call, column in query.set_returning}
    for item in walk((tuple(arguments), condition)):
        if isinstance(item, logical.ColumnRef) and item.id in sets:
            what = "window function calls cannot contain set-returning function calls"
            raise SqlError("0A000", what, hint=LATERAL_HINT, position=sets[item.id])
        if isinstance(item, logical.ColumnRef) and item.id in computed:
            raise SqlError("42P20", "window function calls cannot be nested", position=item.position)

    window = _window_for(query, node.over)
    call = logical.WindowCall(
        proc_oid=proc.oid,
        signature=with_collation(query.binding, signature(proc), arguments),
        input_collation=input_collation(query.binding, proc.oid, arguments),
        arguments=tuple(arguments),
        type=result,
        aggregate=proc.kind == "a",
        filter=condition,
        star=node.star,
    )

    # Equal calls over one window share a result column. Volatile ones do not, since each must be evaluated.
    is_separate = query.binding.volatile and varies(query, call)
    for existing, column in window.calls:
        if existing == call and not is_separate:
            return reference(column, node.position)
    column = inherit(query.binding, query.column(node.names[-1], result), arguments, is_call=True)
    if is_separate:
        note_result(query, call, column, window.calls)
    window.calls.append((call, column))
    return reference(column, node.position)


def _window_for(query: Query, over: ast.WindowDefinition) -> WindowSpecification:
    """Return the window of an OVER clause, reusing an equal window if the query has one."""
    if over.name is not None:
        for definition in query.window_definitions:
            if definition.name == over.name:
                specification = definition
                break
        else:
            raise SqlError("42704", f'window "{over.name}" does not exist', position=over.position)
    else:
        specification = bind_window_definition(query, over)
    for known in query.windows:
        keys = [written_form(query, (each.partition_by, each.order_by)) for each in (known, specification)]
        if keys[0] == keys[1] and known.frame == specification.frame:
            return known
    query.windows.append(specification)
    return specification


def bind_window_clause(query: Query, definitions: Sequence[ast.WindowDefinition]) -> None:
    """Bind the WINDOW clause. Each definition may refer to earlier ones."""
    for definition in definitions:
        if any(known.name == definition.name for known in query.window_definitions):
            raise SqlError("42P20", f'window "{definition.name}" is already defined', position=definition.position)
        specification = bind_window_definition(query, definition)
        specification.name = definition.name
        query.window_definitions.append(specification)


def bind_window_definition(query: Query, node: ast.WindowDefinition) -> WindowSpecification:
    """Bind a window's partitioning, ordering and frame, inheriting from any window that it refers to."""
    binding = query.binding
    base = _referenced(query, node)
    with query.clause("window PARTITION BY"):
        partition: list[logical.Expression] = []
        for item in node.partition_by:
            value = unknown_to_text(binding, bind(query, item))
            require_equality(binding, value.type, value.position)
            if value not in partition:
                partition.append(value)
    with query.clause("window ORDER BY"):
        order_by = bind_sort_items(query, node.order_by)
    partition_by = tuple(partition)
    if base is not None:
        partition_by = base.partition_by
        order_by = base.order_by or order_by
    frame = DEFAULT_FRAME
    if node.frame is not None:
        frame, order_by = _bind_frame(query, node, node.frame, order_by)
    return WindowSpecification(
        partition_by=partition_by, order_by=order_by, frame=frame, frame_written=node.frame is not None
    )


def _referenced(query: Query, node: ast.WindowDefinition) -> WindowSpecification | None:
    if node.reference is None:
        return None
    position = node.position
    base = next((item for item in query.window_definitions if item.name == node.reference), None)
    if base is None:
        raise SqlError("42704", f'window "{node.reference}" does not exist', position=position)
    if node.partition_by:
        raise SqlError("42P20", f'cannot override PARTITION BY clause of window "{node.reference}"', position=position)
    if node.order_by and base.order_by:
        raise SqlError("42P20", f'cannot override ORDER BY clause of window "{node.reference}"', position=position)
    if base.frame_written:
        hint = None
        if not node.order_by and node.frame is None:
            hint = "Omit the parentheses in this OVER clause."
        raise SqlError(
            "42P20",
            f'cannot copy window "{node.reference}" because it has a frame clause',
            hint=hint,
            position=position,
        )
    return base


def _bind_frame(
    query: Query, window: ast.WindowDefinition, node: ast.Frame, order_by: tuple[logical.SortKey, ...]
) -> tuple[logical.WindowFrame, tuple[logical.SortKey, ...]]:
    end = node.end if node.end is not None else ast.FrameBound(kind="current row")
    has_offset = node.start.offset is not None or end.offset is not None
    if node.mode == "groups" and not order_by:
        raise SqlError("42P20", "GROUPS mode requires an ORDER BY clause", position=window.position)
    frame = logical.WindowFrame(
        mode=node.mode,
        start=(_BOUNDS[node.start.kind], None),
        end=(_BOUNDS[end.kind], None),
        exclusion=_EXCLUSIONS[node.exclusion],
    )
    if not has_offset:
        return frame, order_by
    with query.clause(f"window {node.mode.upper()}"):
        if node.mode == "range":
            return _range_offsets(query, window, node, end, frame, order_by)
        start_offset = _row_offset(query, node.mode, node.start.offset)
        end_offset = _row_offset(query, node.mode, end.offset)
    return replace(frame, start=(frame.start[0], start_offset), end=(frame.end[0], end_offset)), order_by


def _row_offset(query: Query, mode: str, node: ast.Expression | None) -> logical.Expression | None:
    if node is None:
        return None
    value = to_specific(query.binding, bind(query, node), oids.INT8, mode.upper())
    _refuse_variables(query, value, mode)
    return value


def _refuse_variables(query: Query, value: logical.Expression, mode: str) -> None:
    if any(query.binding.owners.get(identifier) is query for identifier in free_columns(value)):
        raise SqlError("42P10", f"argument of {mode.upper()} must not contain variables", position=value.position)


def _range_offsets(
    query: Query,
    window: ast.WindowDefinition,
    node: ast.Frame,
    end: ast.FrameBound,
    frame: logical.WindowFrame,
    order_by: tuple[logical.SortKey, ...],
) -> tuple[logical.WindowFrame, tuple[logical.SortKey, ...]]:
    """Bind a RANGE frame with offsets and return (frame, sort keys).

    The frame gets the operators for the sort column plus and minus the offset, as calls over placeholders.
    """
    binding = query.binding
    if len(order_by) != 1:
        raise SqlError(
            "42P20",
            "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column",
            position=window.position,
        )
    key = order_by[0]
    sort_type = key.expression.type
    is_time = sort_type in (oids.DATE, oids.TIME, oids.TIMETZ, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.INTERVAL)
    if not is_time and sort_type not in oids.NUMERIC_TYPES:
        raise SqlError(
            "0A000",
            f"RANGE with offset PRECEDING/FOLLOWING is not supported for column type {binding.types.name(sort_type)}",
            position=next((bound.offset.position for bound in (node.start, end) if bound.offset), None),
        )
    offset_type = oids.INTERVAL if is_time else sort_type
    bounds: list[logical.Expression | None] = []
    for offset in (node.start.offset, end.offset):
        if offset is None:
            bounds.append(None)
            continue
        value = bind(query, offset)
        if not can_coerce(binding, value.type, offset_type, "i"):
            if not is_time and value.type in (oids.INT8, oids.INT4) and sort_type in (oids.INT2, oids.INT4):
                bounds.append(value)
                offset_type = value.type
                continue
            raise SqlError(
                "0A000",
                "RANGE with offset PRECEDING/FOLLOWING is not supported for column type "
                f"{binding.types.name(sort_type)} and offset type {binding.types.name(value.type)}",
                hint="Cast the offset value to an appropriate type.",
                position=value.position,
            )
        _refuse_variables(query, value, "range")
        bounds.append(coerce(binding, value, offset_type, "i"))
    add = find_operator(binding, "+", sort_type, offset_type)
    subtract = find_operator(binding, "-", sort_type, offset_type)
    assert add is not None
    assert subtract is not None
    if add.result != sort_type and can_coerce(binding, sort_type, add.result, "i"):
        # date ± interval gives a timestamp, and sorting by the timestamp gives the same order.
        key = replace(key, expression=coerce(binding, key.expression, add.result, "i"))
        sort_type = add.result
        add = find_operator(binding, "+", sort_type, offset_type)
        subtract = find_operator(binding, "-", sort_type, offset_type)
        assert add is not None
        assert subtract is not None
    operands = [logical.CaseValue(type=sort_type, slot=0), logical.CaseValue(type=offset_type, slot=1)]
    return (
        replace(
            frame,
            start=(frame.start[0], bounds[0]),
            end=(frame.end[0], bounds[1]),
            range_add=apply_operator(binding, add, operands, 0),
            range_subtract=apply_operator(binding, subtract, operands, 0),
        ),
        (key,),
    )
