"""Runtime helpers for expressions that are too long to inline: arrays, rows, ANY/ALL, GREATEST/LEAST and blocking
calls.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Any, NamedTuple

from frontend.errors import SqlError
from frontend.types.arrays import dimensions, lower_bounds, stacked
from storage.encoding.arrays import ShiftedArray

Key = Callable[[Any], Any] | None
OMITTED = object()
"""Sentinel for an omitted slice bound. It differs from a NULL bound, which makes the result NULL."""


def keep_first(cell: list[Any], value: Any) -> Any:
    """Cache a value that is computed only once in `cell`, and return it."""
    cell.append(value)
    return value


def apply_typmod(apply: Callable[[Any, int, bool], Any], typmod: int, explicit: bool, value: Any) -> Any:
    """Apply a type modifier to `value`. The value comes last so that `partial` can bind the rest."""
    return apply(value, typmod, explicit)


def row_is_null(row: Any) -> bool:
    """Evaluate `row IS NULL`: true if the row itself is NULL or all its fields are."""
    return row is None or all(field is None for field in row)


def row_not_null(row: Any) -> bool:
    """Evaluate `row IS NOT NULL`: true if neither the row nor any of its fields is NULL."""
    return row is not None and not any(field is None for field in row)


def extreme(choose: Callable[..., Any], key: Key, items: Sequence[Any]) -> Any:
    """Evaluate GREATEST (`choose` is `max`) or LEAST (`min`), ignoring NULLs."""
    return choose([item for item in items if item is not None], key=key, default=None)


def membership(key: Key, items: Iterable[Any] | None) -> tuple[frozenset[Any], bool] | None:
    """Return (hash keys of the non-NULL items, whether any item is NULL), or None if `items` is None."""
    if items is None:
        return None
    listed = list(items)
    present = [item for item in listed if item is not None]
    # A generator can be preempted. A client can choose numbers whose hashes collide, which takes quadratic time.
    return frozenset(item if key is None else key(item) for item in present), len(present) < len(listed)


class RowMembership(NamedTuple):
    """The hashed rows of a subquery, for row-valued IN tests.

    Attributes:
        whole: The rows without NULLs.
        partial: The distinct rows that contain a NULL.
    """

    whole: frozenset[tuple[Any, ...]]
    partial: tuple[tuple[Any, ...], ...]


def row_membership(keys: Sequence[Key], rows: Iterable[tuple[Any, ...]]) -> RowMembership:
    """Hash the rows of a subquery. `keys` has the hash key function of each column, or None."""
    hashed = {_hashed_row(keys, row) for row in rows}
    partial = {row for row in hashed if None in row}
    return RowMembership(frozenset(row for row in hashed if None not in row), tuple(partial))


def row_is_member(keys: Sequence[Key], row: tuple[Any, ...], members: RowMembership) -> bool | None:
    """Evaluate `(a, b) IN (SELECT c, d)`; the result is NULL if only NULLs prevent a match."""
    wanted = _hashed_row(keys, row)
    candidates: Iterable[tuple[Any, ...]] = members.partial
    if None in wanted:
        candidates = chain(members.whole, members.partial)
    elif wanted in members.whole:
        return True
    for candidate in candidates:
        if all(one is None or two is None or one == two for one, two in zip(wanted, candidate, strict=True)):
            return None
    return False


def _hashed_row(keys: Sequence[Key], row: tuple[Any, ...]) -> tuple[Any, ...]:
    return tuple([value if key is None or value is None else key(value) for key, value in zip(keys, row, strict=True)])


def flattened(array: list[Any] | None) -> list[Any] | None:
    """Return the elements of an array of any number of dimensions as a flat list, or None for NULL."""
    if array is None or not array or not isinstance(array[0], list):
        return array
    return [element for part in array for element in flattened(part) or ()]


def quantified(every: bool, operand: Any, array: list[Any] | None, compare: Callable[[Any, Any], Any]) -> bool | None:
    """Evaluate `operand OP ALL (array)` if `every` is True, otherwise ANY, with three-valued logic."""
    if array is None:
        return None
    unknown, decisive = False, not every
    for element in flattened(array) or ():
        outcome = compare(operand, element)
        if outcome is decisive:
            return not every
        unknown = unknown or outcome is None
    return None if unknown else every


def checked_vector(elements: list[Any], type_name: str) -> list[Any]:
    """Return the elements of an int2vector or oidvector. Raise 42804 if there are none, or one is NULL or an array."""
    if not elements or not all(isinstance(each, int) for each in elements):
        raise SqlError("42804", f"array is not a valid {type_name}")
    return elements


def joined_arrays(arrays: list[Any]) -> list[Any]:
    """Evaluate ARRAY[array, …], which adds a dimension.

    The result is empty if all subarrays are empty or NULL.

    Raises:
        SqlError: 2202E if the subarrays have different bounds.
    """
    present = [array for array in arrays if array is not None and array]
    if 0 < len(present) < len(arrays) or len({(*dimensions(array), *lower_bounds(array)) for array in present}) > 1:
        raise SqlError("2202E", "multidimensional arrays must have array expressions with matching dimensions")
    return stacked(present)


NAME_BYTES = 64


def array_element(array: Any, subscripts: tuple[Any, ...]) -> Any:
    """Evaluate array[i][j]…, giving NULL if a subscript is out of bounds or their number is wrong."""
    if type(array) is ShiftedArray:
        if None in subscripts or len(subscripts) != len(array.lower_bounds):
            return None
        subscripts = tuple([each - low + 1 for each, low in zip(subscripts, array.lower_bounds, strict=True)])
    for subscript in subscripts:
        if subscript is None or not isinstance(array, list):
            return None
        place = subscript - 1
        if not 0 <= place < len(array):
            return None
        array = array[place]
    return None if isinstance(array, list) else array


def name_character(name: str | None, subscripts: tuple[Any, ...]) -> str | None:
    """Evaluate name[i]: the byte at zero-based index i as a character, or NULL if out of bounds."""
    (place,) = subscripts
    if name is None or place is None or not 0 <= place < NAME_BYTES:
        return None
    stored = name.encode()
    return chr(stored[place]) if place < len(stored) else ""


def array_slice(array: Any, subscripts: tuple[tuple[Any, Any], ...]) -> Any:
    """Evaluate array[a:b][c:d]…, giving an empty array if nothing is selected and NULL for a NULL bound."""
    if array is None or any(low is None or high is None for low, high in subscripts):
        return None
    bounds = lower_bounds(array)
    return _slice(array, subscripts, bounds) if len(subscripts) <= len(bounds) else []


def _slice(array: Any, subscripts: tuple[tuple[Any, Any], ...], bounds: tuple[int, ...]) -> Any:
    (low, high), base = subscripts[0], bounds[0]
    start = 0 if low is OMITTED else max(low - base, 0)
    stop = len(array) if high is OMITTED else max(high - base + 1, 0)
    chosen = array[start:stop]
    if len(subscripts) == 1:
        return chosen
    parts = [_slice(item, subscripts[1:], bounds[1:]) for item in chosen]
    return [part for part in parts if part]


def more_than_one_row() -> SqlError:
    """Build the 21000 error for a scalar subquery that returns more than one row."""
    return SqlError("21000", "more than one row returned by a subquery used as an expression")
