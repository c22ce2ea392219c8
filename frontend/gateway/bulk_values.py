"""Statements with thousands of rows in VALUES: what their rows are, as their plan wants them.

The plan is that of one row (`frontend.sql.parser.bulk_values`), and runs over a list of rows in place of a list of parameters. Whatever cannot be done in this way, or
has an error in it, gives None: the ordinary way then says what is wrong, and where.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from frontend.errors import SqlError
from frontend.evaluation.safepoints import PLANNING
from frontend.sql.parser.bulk_values import Column, LongValues, read
from frontend.sql.parser.long_expressions import read_expressions
from frontend.types import oids
from frontend.types.column_codecs import column_reader
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.gateway.node_state import Gateway, PlanningContext
    from frontend.gateway.plan_cache import PlannedStatement

_INTEGERS = (oids.INT2, oids.INT4, oids.INT8)


class PreparedRows(NamedTuple):
    """A prepared statement with a long list of rows.

    Attributes:
        parameters: the types of all its parameters.
    """

    planned: PlannedStatement
    parameters: tuple[int, ...]


def find_values(sql: str) -> LongValues | None:
    """The long list of rows in a text."""
    return (read(sql) or read_expressions(sql)) if ENABLED.bulk_values else None


def literal_rows(context: Context, values: LongValues, planned: PlannedStatement) -> list[tuple[Any, ...]] | None:
    """The rows of an unprepared statement; None where a literal is wrong."""
    return _rows(context, values, planned, ())


def parameter_rows(
    context: Context, values: LongValues, planned: PlannedStatement, given: Sequence[Any]
) -> list[tuple[Any, ...]]:
    """The rows of a prepared statement.

    Args:
        given: the values of its parameters $1, $2 …
    """
    rows = _rows(context, values, planned, given)
    assert rows is not None, "its literals were read when it was prepared"
    return rows


def _rows(
    context: Context, values: LongValues, planned: PlannedStatement, given: Sequence[Any]
) -> list[tuple[Any, ...]] | None:
    columns: list[Sequence[Any]] = []
    try:
        for column, type_oid in zip(values.columns, planned.parameters, strict=True):
            numbers = column.numbers
            if numbers:
                columns.append(given[numbers.start - 1 : numbers.stop - 1 : numbers.step])
            else:
                columns.append(column.values if column.type_oid else column_reader(type_oid, context)(column.values))
    except SqlError:
        return None
    return list(zip(*columns, strict=True)) if columns else [()] * values.rows


def plan_prepared(
    gateway: Gateway, context: PlanningContext, values: LongValues, declared: Sequence[int]
) -> PreparedRows | None:
    """The plan of a prepared statement, for as many rows as there may be.

    Args:
        declared: the types of its parameters as the client declares them; 0 is unspecified, and the list may be short.
    """
    count = sum([len(column.numbers) for column in values.columns])
    if len(declared) > count or len({number for column in values.columns for number in column.numbers}) != count:
        return None
    declared = (*declared, *(0,) * (count - len(declared)))
    types: list[int] = []
    unsure: list[int] = []  # where some have a type, and that of others is the context's
    for place, column in enumerate(values.columns):
        found = _type_of(column, declared)
        if found is None:
            return None
        types.append(found[0])
        if found[1]:
            unsure.append(place)
    planned = gateway.plan_long_values(context, values, types)
    if planned is None or (_rows(context, values, planned, (None,) * count) is None):
        return None
    wanted = list(planned.parameters)
    if unsure:
        free = gateway.plan_long_values(
            context, values, [0 if place in unsure else oid for place, oid in enumerate(types)]
        )
        if free is None:
            return None
        for place in unsure:
            wanted[place] = free.parameters[place]
            if types[place] != wanted[place] and not (types[place] in _INTEGERS and wanted[place] in _INTEGERS):
                return None  # they are different values
    parameters = list(declared)
    for column, oid in zip(values.columns, wanted, strict=True):
        for number in column.numbers:
            parameters[number - 1] = parameters[number - 1] or oid
    return PreparedRows(planned, tuple(parameters))


def _type_of(column: Column, declared: Sequence[int]) -> tuple[int, bool] | None:
    """The type of a column's values, and whether that of some is open; None where they have no type in common.

    Drivers declare an integer as the smallest type that holds it, and leave NULL open."""
    if not column.numbers:
        return column.type_oid, False
    found = {declared[number - 1] for number in column.numbers}
    if column.is_exact and len(found) > 1:
        return None
    given = found - {0}
    if not given:
        return 0, False
    if len(given) == 1:
        return given.pop(), 0 in found
    return (max(given, key=_INTEGERS.index), 0 in found) if given.issubset(_INTEGERS) else None


PLANNING.add(find_values, _rows, plan_prepared)
