"""Fast path for statements with thousands of rows in VALUES: converts the rows to the form that the plan expects.

The statement is planned for a single row (`frontend.sql.parser.bulk_values`), and the plan runs over a list of rows
instead of one list of parameters. If a statement does not fit this form or contains an error, these functions return
None. The caller then uses the regular path, which reports the error and its position.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from frontend.errors import SqlError
from frontend.evaluation.safepoints import PLANNING
from frontend.sql.binder.types import Types
from frontend.sql.parser.bulk_values import Column, LongValues, read
from frontend.types import oids
from frontend.types.column_codecs import column_reader
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.services.plans.plan_cache import PlannedStatement
    from frontend.services.plans.plan_service import PlanningContext, PlanService

_INTEGERS = (oids.INT2, oids.INT4, oids.INT8)


class PreparedRows(NamedTuple):
    """A prepared statement with a long VALUES list.

    Attributes:
        parameters: The type OIDs of all parameters of the statement.
    """

    planned: PlannedStatement
    parameters: tuple[int, ...]


def find_values(sql: str) -> LongValues | None:
    """Return the long VALUES list in `sql`, or None if there is none or the optimization is disabled."""
    return read(sql) if ENABLED.bulk_values else None


def literal_rows(context: Context, values: LongValues, planned: PlannedStatement) -> list[tuple[Any, ...]] | None:
    """Convert the literals of an unprepared statement's long VALUES list to the rows that its plan runs over.

    Return None if the list contains parameters or an invalid literal; the caller then uses the regular path.
    """
    if any(column.numbers for column in values.columns):
        return None
    return _rows(context, values, planned, ())


def parameter_rows(
    context: Context, values: LongValues, planned: PlannedStatement, given: Sequence[Any]
) -> list[tuple[Any, ...]]:
    """Convert a prepared statement's long VALUES list to the rows that its plan runs over.

    Args:
        given: The values of the parameters $1, $2, ...
    """
    rows = _rows(context, values, planned, given)
    assert rows is not None, "the literals were already parsed when the statement was prepared"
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
            elif column.type_oid:
                columns.append(column.values)
            else:  # The plan checks a domain.
                columns.append(column_reader(Types(context.catalog).base(type_oid)[0], context)(column.values))
    except SqlError:
        return None
    return list(zip(*columns, strict=True)) if columns else [()] * values.rows


def plan_prepared(
    planner: PlanService, context: PlanningContext, values: LongValues, declared: Sequence[int]
) -> PreparedRows | None:
    """Plan a prepared statement independently of its row count; return None to use the regular path.

    Args:
        declared: The parameter type OIDs declared by the client. 0 means unspecified, and the list may be shorter than
            the number of parameters.
    """
    count = sum([len(column.numbers) for column in values.columns])
    used = {number for column in values.columns for number in column.numbers}
    if len(declared) > count or used != set(range(1, count + 1)):
        return None
    declared = (*declared, *(0,) * (count - len(declared)))
    types: list[int] = []
    unsure: list[int] = []  # columns in which only some parameters have a declared type
    for place, column in enumerate(values.columns):
        found = _type_of(column, declared)
        if found is None:
            return None
        types.append(found[0])
        if found[1]:
            unsure.append(place)
    planned = planner.plan_long_values(context, values, types)
    if planned is None or (_rows(context, values, planned, (None,) * count) is None):
        return None
    wanted = list(planned.parameters)
    if unsure:
        free = planner.plan_long_values(
            context, values, [0 if place in unsure else oid for place, oid in enumerate(types)]
        )
        if free is None:
            return None
        for place in unsure:
            wanted[place] = free.parameters[place]
            base = Types(context.catalog).base(wanted[place])[0]
            if types[place] not in (wanted[place], base) and not (types[place] in _INTEGERS and base in _INTEGERS):
                return None  # the declared and inferred types represent values differently
    parameters = list(declared)
    for column, oid in zip(values.columns, wanted, strict=True):
        for number in column.numbers:
            parameters[number - 1] = parameters[number - 1] or oid
    return PreparedRows(planned, tuple(parameters))


def _type_of(column: Column, declared: Sequence[int]) -> tuple[int, bool] | None:
    """Return (type OID of a column, whether only some of its parameters have a declared type).

    Return None if the values have no common type. Drivers declare an integer as the smallest type that holds it, and
    leave the type of NULL unspecified.
    """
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
