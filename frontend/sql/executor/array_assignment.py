"""Assignment to array elements and slices (UPDATE … SET array[i] = value), following PostgreSQL's array_set.

Arrays are Python lists, and their lower bounds are always 1. An assignment that would give another lower bound in
PostgreSQL (before the first element, or at a subscript other than 1 in an empty array) is therefore rejected with
0A000. A one-dimensional array grows as needed, and any gap is filled with NULLs.
"""

from __future__ import annotations

import math
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.large_values import check_value_size
from frontend.sql.executor.values import OMITTED, flattened
from frontend.types.arrays import ELEMENTS_MAX, dimensions, unsupported_lower_bound

Subscripts = tuple[Any, ...]


def assign_element(array: Any, subscripts: Subscripts, value: Any) -> Any:
    """Return a copy of `array` with the element at `subscripts` set to `value`.

    Raises:
        SqlError: 2202E if the subscripts do not fit the array's dimensions.
    """
    _require_numbers(subscripts)
    if not array:
        return _single(subscripts, value)
    _require_dimensions(array, subscripts)
    if len(subscripts) == 1:
        place = subscripts[0] - 1
        result: list[Any] = list(array)
        _extend(result, place)
        result[place] = value
        return result
    return _replaced(array, subscripts, value)


def assign_slice(array: Any, subscripts: Subscripts, source: Any) -> Any:
    """Return a copy of `array` with a slice replaced by `source`. A NULL source changes nothing.

    Args:
        subscripts: (lower, upper) for each dimension; either bound can be `OMITTED`.
    """
    if source is None:
        return array
    for bounds in subscripts:
        _require_numbers(tuple(bound for bound in bounds if bound is not OMITTED))
    if not array:
        if any(OMITTED in bounds for bounds in subscripts):
            raise SqlError(
                "2202E",
                "array slice subscript must provide both boundaries",
                detail="When assigning to a slice of an empty array value, slice boundaries must be fully specified.",
            )
        if any(high < low for low, high in subscripts):
            raise SqlError("2202E", "upper bound cannot be less than lower bound")
        values = _taken(source, 1, math.prod([high - low + 1 for low, high in subscripts]))
        if any(low != 1 for low, _ in subscripts):
            raise unsupported_lower_bound()
        for _, length in subscripts[:0:-1]:
            values = [values[start : start + length] for start in range(0, len(values), length)]
        return values
    _require_dimensions(array, subscripts)
    if len(subscripts) > 1:
        return _replaced_slices(array, subscripts, source)
    low, high = subscripts[0]
    low = 1 if low is OMITTED else low
    high = len(array) if high is OMITTED else high
    values = _taken(source, low, high)
    result: list[Any] = list(array)
    if values:
        _extend(result, low - 1)
        _extend(result, high - 1)
        result[low - 1 : high] = values
    return result


def _require_numbers(subscripts: Subscripts) -> None:
    if None in subscripts:
        raise SqlError("22004", "array subscript in assignment must not be null")


def _require_dimensions(array: Any, subscripts: Subscripts) -> None:
    if len(dimensions(array)) != len(subscripts):
        raise SqlError("2202E", "wrong number of array subscripts")


def _single(subscripts: Subscripts, value: Any) -> Any:
    """Return a new array with one element and one dimension per subscript."""
    if any(subscript != 1 for subscript in subscripts):
        raise unsupported_lower_bound()
    for _ in subscripts:
        value = [value]
    return value


def _extend(result: list[Any], place: int) -> None:
    """Pad `result` with NULLs so that it has the index `place`."""
    if place < 0:
        raise unsupported_lower_bound()
    if place >= ELEMENTS_MAX:
        raise SqlError("54000", f"array size exceeds the maximum allowed ({ELEMENTS_MAX})")
    check_value_size(8 * (place + 1 - len(result)))
    result.extend([None] * (place + 1 - len(result)))


def _replaced(array: list[Any], subscripts: Subscripts, value: Any) -> list[Any]:
    """Return a copy of a multidimensional array with one element replaced. Such an array cannot grow."""
    place = subscripts[0] - 1
    if not 0 <= place < len(array):
        raise SqlError("2202E", "array subscript out of range")
    result = list(array)
    result[place] = value if len(subscripts) == 1 else _replaced(array[place], subscripts[1:], value)
    return result


def _taken(source: list[Any], low: int, high: int) -> list[Any]:
    """Return the leading elements of `source` that fill the slice low:high."""
    if high < low:
        raise SqlError("2202E", "upper bound cannot be less than lower bound")
    values = flattened(source) or []
    if len(values) < high - low + 1:
        raise SqlError("2202E", "source array too small")
    return values[: high - low + 1]


def _replaced_slices(array: list[Any], subscripts: Subscripts, source: list[Any]) -> list[Any]:
    spans = []
    level: Any = array
    total = 1
    for low, high in subscripts:
        low = 1 if low is OMITTED else low
        high = len(level) if high is OMITTED else high
        if high < low:
            raise SqlError("2202E", "upper bound cannot be less than lower bound")
        if low < 1 or high > len(level):
            raise SqlError("2202E", "array subscript out of range")
        spans.append(range(low - 1, high))
        total *= high - low + 1
        level = level[0]
    values = iter(_taken(source, 1, total))

    def replace(part: list[Any], depth: int) -> list[Any]:
        result = list(part)
        for place in spans[depth]:
            result[place] = next(values) if depth == len(spans) - 1 else replace(part[place], depth + 1)
        return result

    return replace(array, 0)
