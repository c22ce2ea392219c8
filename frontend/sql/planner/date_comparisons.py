"""A date beside a moment that is known: `day < date '1994-01-01' + interval '1 year'` compares a date with a timestamp.

Two dates are compared in a third of the time, and an index on the date can answer it.
"""

from __future__ import annotations

from dataclasses import replace

from frontend.builtin import procs
from frontend.sql.plan import logical
from frontend.types import oids
from frontend.types.datetime import (
    DATE_INFINITY,
    DATE_NEGATIVE_INFINITY,
    TIMESTAMP_INFINITY,
    TIMESTAMP_NEGATIVE_INFINITY,
)
from frontend.types.zones import MICROSECONDS_PER_DAY
from storage.optimizations import ENABLED

_FLIPPED = {"=": "=", "<": ">", "<=": ">=", ">": "<", ">=": "<="}
_WITHIN_A_DAY = {"<": "<=", "<=": "<=", ">": ">", ">=": ">"}
"""What a date is to the day of a moment that is not its beginning, by what it is to the moment."""


def by_date(expression: logical.Expression) -> logical.Expression:
    """The comparison of a date with a constant timestamp as one of two dates; anything else as it is."""
    if (
        not isinstance(expression, logical.Call)
        or expression.operator not in _FLIPPED
        or len(expression.arguments) != 2
    ):
        return expression
    operator = expression.operator
    date, moment = expression.arguments
    if date.type == oids.TIMESTAMP:
        date, moment, operator = moment, date, _FLIPPED[operator]
    if date.type != oids.DATE or moment.type != oids.TIMESTAMP or not ENABLED.date_comparisons:
        return expression
    if not isinstance(moment, logical.Constant) or moment.value is None:
        return expression
    day = {TIMESTAMP_INFINITY: DATE_INFINITY, TIMESTAMP_NEGATIVE_INFINITY: DATE_NEGATIVE_INFINITY}.get(moment.value)
    if day is None:
        day, rest = divmod(moment.value, MICROSECONDS_PER_DAY)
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
        arguments=(date, logical.Constant(type=oids.DATE, position=moment.position, value=day)),
        operator=operator,
    )
