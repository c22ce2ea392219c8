"""Rewrites the comparison of a date with a constant timestamp as a comparison of two dates.

An example is `day < date '1994-01-01' + interval '1 year'`. Comparing two dates takes a third of the time and can use
an index on the date column.
"""

from __future__ import annotations

from frontend.builtin import procs
from frontend.sql.plan import logical
from frontend.sql.plan.logical import COMMUTED
from frontend.sql.plan.nodes import replace
from frontend.types import oids
from frontend.types.datetime import (
    DATE_INFINITY,
    DATE_NEGATIVE_INFINITY,
    TIMESTAMP_INFINITY,
    TIMESTAMP_NEGATIVE_INFINITY,
)
from frontend.types.zones import MICROSECONDS_PER_DAY
from storage.optimizations import ENABLED

_WITHIN_A_DAY = {"<": "<=", "<=": "<=", ">": ">", ">=": ">"}
"""Maps `date op timestamp` to the operator to use with the timestamp's day, if the timestamp is not midnight."""


def as_date_comparison(expression: logical.Expression) -> logical.Expression:
    """Rewrite a comparison of a date with a constant timestamp as a comparison of two dates.

    The result is faster and can use an index on the date. Other expressions are returned unchanged.
    """
    if (
        not isinstance(expression, logical.Call)
        or expression.operator not in COMMUTED
        or len(expression.arguments) != 2
    ):
        return expression
    operator = expression.operator
    date, timestamp = expression.arguments
    if date.type == oids.TIMESTAMP:
        date, timestamp, operator = timestamp, date, COMMUTED[operator]
    if date.type != oids.DATE or timestamp.type != oids.TIMESTAMP or not ENABLED.date_comparisons:
        return expression
    if not isinstance(timestamp, logical.Constant) or timestamp.value is None:
        return expression
    day = {TIMESTAMP_INFINITY: DATE_INFINITY, TIMESTAMP_NEGATIVE_INFINITY: DATE_NEGATIVE_INFINITY}.get(timestamp.value)
    if day is None:
        day, rest = divmod(timestamp.value, MICROSECONDS_PER_DAY)
        if rest:
            if operator == "=":
                return expression
            operator = _WITHIN_A_DAY[operator]
    found = procs.operator_named(operator, oids.DATE, oids.DATE)
    assert found is not None
    procedure = procs.proc_by_oid(found.function)
    return replace(
        expression,
        proc_oid=found.function,
        signature=procs.signature_of(procedure),
        arguments=(date, logical.Constant(type=oids.DATE, position=timestamp.position, value=day)),
        operator=operator,
    )
