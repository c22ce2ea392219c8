"""Assignment to array elements and slices (UPDATE … SET array[i] = value), following PostgreSQL's array_set.

A one-dimensional array grows at either end as needed, and any gap is filled with NULLs. A NULL or empty array takes its
bounds from the subscripts.
"""

from __future__ import annotations

from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.large_values import check_value_size
from frontend.sql.executor.values import OMITTED, flattened
from frontend.types.arrays import dimensions, element_count, lower_bounds, shape_items, with_bounds

Subscripts = tuple[Any, ...]


def assign_element(array: Any, subscripts: Subscripts, value: Any) -> Any:
    """Return a copy of `array` with the element at `subscripts` set to `value`.

    Raises:
        SqlError: 2202E if the subscripts do not fit the array's dimensions.
    """
    _require_numbers(subscripts)
    if not array:
        return with_bounds(shape_items([value], [1] * len(subscripts)), subscripts)
    starts = lower_bounds(array)
    if len(starts) != len(subscripts):
        raise SqlError("2202E", "wrong number of array subscripts")
    if len(starts) > 1:
        return with_bounds(_replaced(array, starts, subscripts, value), starts)
    result, start = _extended(array, starts[0], subscripts[0], subscripts[0])
    result[subscripts[0] - start] = value
    return result


def assign_slice(array: Any, subscripts: Subscripts, source: Any) -> Any:
    """Return a copy of `array` with a slice replaced by `source`. A NULL source changes no element.

    Args:
        subscripts: (lower, upper) for the leading dimensions; either bound can be `OMITTED`.
    """
    for bounds in subscripts:
        _require_numbers(bounds)
    if source is None:
        return array or []

    # An empty array takes its shape and lower bounds from the subscripts.
    if not array:
        if any(OMITTED in bounds for bounds in subscripts):
            raise SqlError(
                "2202E",
                "array slice subscript must provide both boundaries",
                detail="When assigning to a slice of an empty array value, slice boundaries must be fully specified.",
            )
        shape = [high - low + 1 for low, high in subscripts]
        items = _taken(source, shape)
        return items and with_bounds(shape_items(items, shape), [low for low, _ in subscripts])

    # Omitted bounds, and missing trailing subscripts, stand for the array's own bounds.
    starts, spans = lower_bounds(array), []
    if len(starts) < len(subscripts):
        raise SqlError("2202E", "wrong number of array subscripts")
    subscripts += ((OMITTED, OMITTED),) * (len(starts) - len(subscripts))
    for (low, high), start, length in zip(subscripts, starts, dimensions(array), strict=True):
        span = range(start if low is OMITTED else low, start + length if high is OMITTED else high + 1)
        if not span:
            raise SqlError("2202E", "upper bound cannot be less than lower bound")
        if len(starts) == 1:  # Only a one-dimensional array can grow. Any gap is filled with NULLs.
            result, start = _extended(array, start, span[0], span[-1])
            result[span.start - start : span.stop - start] = _taken(source, [len(span)])
            return result
        if span.start < start or span.stop > start + length:
            raise SqlError("2202E", "array subscript out of range")
        spans.append(range(span.start - start, span.stop - start))

    # `spans` now has zero-based places for each dimension. The source fills them in storage order.
    values = iter(_taken(source, [*map(len, spans)]))

    def replace(part: list[Any], depth: int) -> list[Any]:
        result = list(part)
        for place in spans[depth]:
            result[place] = next(values) if depth == len(spans) - 1 else replace(part[place], depth + 1)
        return result

    return with_bounds(replace(array, 0), starts)


def _require_numbers(subscripts: Subscripts) -> None:
    if None in subscripts:
        raise SqlError("22004", "array subscript in assignment must not be null")


def _extended(array: list[Any], start: int, low: int, high: int) -> tuple[list[Any], int]:
    """Copy a one-dimensional array, padded so that it has the subscripts low:high. Return it and its lower bound."""
    result, before, after = list(array), start - low, high + 1 - start - len(array)
    if before > 0 or after > 0:
        before, after = max(before, 0), max(after, 0)
        element_count([before + len(array) + after])
        check_value_size(8 * (before + after))
        result[:0] = [None] * before
        result += [None] * after
        start -= before
    return result if start == 1 else with_bounds(result, (start,)), start


def _replaced(array: list[Any], starts: Subscripts, subscripts: Subscripts, value: Any) -> list[Any]:
    """Return a copy of a multidimensional array with one element replaced. Such an array cannot grow."""
    place = subscripts[0] - starts[0]
    if not 0 <= place < len(array):
        raise SqlError("2202E", "array subscript out of range")
    result = list(array)
    result[place] = value if len(subscripts) == 1 else _replaced(array[place], starts[1:], subscripts[1:], value)
    return result


def _taken(source: list[Any], shape: list[int]) -> list[Any]:
    """Return the leading elements of `source` that fill a slice of this shape."""
    values, count = flattened(source) or [], element_count(shape)
    if len(values) < count:
        raise SqlError("2202E", "source array too small")
    return values[:count]
