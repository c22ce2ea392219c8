"""Converts a value that is compared with a key column into values of the column's type, for index searches.

A conversion returns one or more key values in ascending order. Every key that satisfies `key >= value` is at least the
first one, every key that satisfies `key <= value` is at most the last one, and every key that equals the value is among
them. The result may cover other keys too, so the condition is rechecked on each row. A conversion never raises an
error.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any

from frontend.evaluation.context import Context
from frontend.sql.executor.key_ranges import UNBOUNDED
from frontend.sql.functions.comparison_operators import comparable_timestamp
from frontend.sql.plan.physical import Conversion
from frontend.types import oids
from frontend.types.datetime import DATE_INFINITY, DATE_NEGATIVE_INFINITY, context_zone, is_infinite_timestamp
from frontend.types.trigrams import literal_segments
from frontend.types.zones import MICROSECONDS_PER_DAY, MICROSECONDS_PER_SECOND

_DATETIMES = (oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ)
_SURROGATES = range(0xD800, 0xE000)
_PREFIX_LENGTH_MAX = 200


def _datetime_keys(key_type: int, value_type: int, context: Context, value: int) -> Sequence[int]:
    value = comparable_timestamp(context, value, value_type, key_type)
    if key_type == oids.TIMESTAMPTZ:
        return (value,)
    if is_infinite_timestamp(value):
        if key_type == oids.TIMESTAMP:
            return (value,)
        return (DATE_INFINITY if value > 0 else DATE_NEGATIVE_INFINITY,)
    local = [value]
    if value_type == oids.TIMESTAMPTZ:
        # Near a change of the UTC offset, local times are not ordered like the instants that they represent.
        zone = context_zone(context)
        offsets = {zone.offset_at(value + days * MICROSECONDS_PER_DAY) for days in (-2, -1, 0, 1, 2)}
        local = [value + offset * MICROSECONDS_PER_SECOND for offset in sorted(offsets)]
    return local if key_type == oids.TIMESTAMP else [item // MICROSECONDS_PER_DAY for item in local]


BETWEEN_TYPES: dict[tuple[int, int], Conversion] = {
    (key, value): partial(_datetime_keys, key, value) for key in _DATETIMES for value in _DATETIMES if key != value
}
"""Conversions by (key type, value type)."""


def _starting_with(context: Context, prefix: str) -> Sequence[str | None]:
    """Return the (lower, upper) bounds of all strings that start with `prefix`; None means no upper bound."""
    stem = prefix.rstrip(chr(sys.maxunicode))
    if not stem:
        return prefix, None
    following = ord(stem[-1]) + 1
    return prefix, stem[:-1] + chr(_SURROGATES.stop if following in _SURROGATES else following)


def _like(context: Context, pattern: str) -> Sequence[str | None]:
    return _starting_with(context, literal_segments(pattern[:_PREFIX_LENGTH_MAX])[0])


def _regular_expression(context: Context, pattern: str) -> Sequence[str | None]:
    if not pattern.startswith("^") or "|" in pattern:
        return "", None
    end = 1
    while end < min(len(pattern), _PREFIX_LENGTH_MAX) and (pattern[end].isalnum() or pattern[end] in " _-/:@,"):
        end += 1
    # A quantifier can make the last character optional, even after a parenthesized comment.
    is_optional = pattern[end : end + 1] in ("*", "?", "{", "+", "(")
    return _starting_with(context, pattern[1 : end - is_optional])


OF_PATTERNS: dict[str, Conversion] = {"~~": _like, "^@": _starting_with, "~": _regular_expression}
"""Conversions by pattern-matching operator. Each returns the lower and upper bound of a range."""


def lowest_key(convert: Conversion, context: Context, value: Any) -> Any:
    """Convert `value` to the key column's type, as the lower bound of an index scan for `key >= value`.

    Return None, meaning that no row matches, if `value` is NULL.
    """
    return None if value is None else convert(context, value)[0]


def highest_key(convert: Conversion, context: Context, value: Any) -> Any:
    """Convert `value` to the key column's type, as the upper bound of an index scan for `key <= value`.

    Return `UNBOUNDED` if there is no such bound, or None, meaning that no row matches, if `value` is NULL.
    """
    if value is None:
        return None
    found = convert(context, value)[-1]
    return UNBOUNDED if found is None else found


def equal_keys(convert: Conversion, context: Context, values: Iterable[Any] | None) -> list[Any]:
    """Convert `values` to the key column's type, as the keys to look up for `key = ANY (values)`.

    NULLs are skipped. The result can include keys that do not match, so the condition must be rechecked on each row.
    """
    return [key for value in values or () if value is not None for key in convert(context, value)]
