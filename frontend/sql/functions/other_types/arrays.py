"""Array functions and operators (PostgreSQL manual, 9.19). Comparisons are in `comparison_operators`.

`frontend.types.arrays` describes the values and their lower bounds. Elements are compared by their type's hash key,
which makes membership tests set lookups.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Any

from frontend.builtin.registry import scalar, set_returning, unchanged
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import check_element_count
from frontend.sql.functions.comparison_operators import refuse_geometric
from frontend.types.arrays import (
    VECTOR_ELEMENTS,
    check_dimension_count,
    dimensions,
    element_count,
    flatten,
    format_bounds,
    lower_bounds,
    with_bounds,
    with_bounds_of,
)
from frontend.types.casts import element_type
from frontend.types.collators import Collator, equality_key, order_key
from frontend.types.pg_type import UNORDERED
from frontend.types.registry import type_by_oid

Array = list[Any]
Types = tuple[int, ...]


def _bounds(array: Array, array_type: int) -> tuple[tuple[int, ...], list[int]]:
    """Return (lower bounds, lengths). An int2vector or oidvector starts at 0, even if it is empty."""
    return ((0,), [len(array)]) if array_type in VECTOR_ELEMENTS else (lower_bounds(array), dimensions(array))


def _subscripts(array: Array, dimension: int, array_type: int) -> range | None:
    """Return the subscripts of a dimension, or None if the array does not have it."""
    if dimension == 1 and type(array) is list and array_type not in VECTOR_ELEMENTS:
        return range(1, len(array) + 1) or None
    (bounds, shape), place = _bounds(array, array_type), dimension - 1
    return range(bounds[place], bounds[place] + shape[place]) if 0 <= place < len(shape) else None


def _key(array_type: int, collator: Collator | None) -> Callable[[Any], Any]:
    refuse_geometric(element_type(array_type))
    return equality_key(element_type(array_type), collator) or unchanged


# ── shape ───────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("array_ndims(anyarray)", typed=True)
def array_ndims(array: Array, *, argument_types: Types) -> int | None:
    return len(_bounds(array, argument_types[0])[1]) or None


@scalar("array_dims(anyarray)", typed=True)
def array_dims(array: Array, *, argument_types: Types) -> str | None:
    return format_bounds(*_bounds(array, argument_types[0])) or None


@scalar("array_length(anyarray,int4)", typed=True)
def array_length(array: Array, dimension: int, *, argument_types: Types) -> int | None:
    if dimension == 1:
        return len(array) if array or argument_types[0] in VECTOR_ELEMENTS else None
    shape = dimensions(array)
    return shape[dimension - 1] if 0 < dimension <= len(shape) else None


@scalar("array_lower(anyarray,int4)", typed=True)
def array_lower(array: Array, dimension: int, *, argument_types: Types) -> int | None:
    subscripts = _subscripts(array, dimension, argument_types[0])
    return None if subscripts is None else subscripts.start


@scalar("array_upper(anyarray,int4)", typed=True)
def array_upper(array: Array, dimension: int, *, argument_types: Types) -> int | None:
    subscripts = _subscripts(array, dimension, argument_types[0])
    return None if subscripts is None else subscripts.stop - 1


@scalar("cardinality(anyarray)")
def cardinality(array: Array) -> int:
    return math.prod(dimensions(array) or [0])


# ── construction ────────────────────────────────────────────────────────────────────────────────────────────────────


def _check_flat(array: Array) -> None:
    if array and isinstance(array[0], list):
        raise SqlError("22000", "argument must be empty or one-dimensional array")


@scalar("array_append(anycompatiblearray,anycompatible)")
def array_append(array: Array | None, value: Any) -> Array:
    if array is None:
        return [value]
    _check_flat(array)
    return with_bounds_of(array, [*array, value])


@scalar("array_prepend(anycompatible,anycompatiblearray)")
def array_prepend(value: Any, array: Array | None) -> Array:
    if array is None:
        return [value]
    _check_flat(array)
    if lower_bounds(array) == (-(2**31),):  # PostgreSQL first puts the element before the lower bound.
        raise SqlError("22003", "integer out of range")
    return with_bounds_of(array, [value, *array])


@scalar("array_cat(anycompatiblearray,anycompatiblearray)")
def array_cat(left: Array | None, right: Array | None) -> Array | None:
    """Concatenate two arrays along the first dimension.

    An array with one dimension fewer than the other is added as a single row. Raises 2202E if the shapes are
    incompatible.
    """
    if left is None or right is None:
        return right if left is None else left
    if not left or not right:
        return left or right
    check_element_count(len(left) + len(right))
    if not isinstance(left[0], list) and not isinstance(right[0], list):
        return with_bounds_of(left, left + right)
    left_shape, right_shape = dimensions(left), dimensions(right)
    difference = len(left_shape) - len(right_shape)
    if abs(difference) > 1:
        raise SqlError(
            "2202E",
            "cannot concatenate incompatible arrays",
            detail=(
                f"Arrays of {len(left_shape)} and {len(right_shape)} dimensions are not compatible for concatenation."
            ),
        )
    left_bounds, right_bounds = lower_bounds(left), lower_bounds(right)
    if difference == 0 and left_shape[1:] == right_shape[1:] and left_bounds[1:] == right_bounds[1:]:
        return with_bounds_of(left, left + right)
    if difference == 1 and left_shape[1:] == right_shape and left_bounds[1:] == right_bounds:
        return with_bounds_of(left, [*left, list(right)])
    if difference == -1 and left_shape == right_shape[1:] and left_bounds == right_bounds[1:]:
        return with_bounds_of(right, [list(left), *right])
    detail = (
        "Arrays with differing element dimensions are not compatible for concatenation."
        if difference == 0
        else "Arrays with differing dimensions are not compatible for concatenation."
    )
    raise SqlError("2202E", "cannot concatenate incompatible arrays", detail=detail)


@scalar("array_fill(anyelement,_int4)", "array_fill(anyelement,_int4,_int4)")
def array_fill(value: Any, shape: Array | None, *bounds: Array | None) -> Array:
    if shape is None or None in bounds:
        raise SqlError("22004", "dimension array or low bound array cannot be null")
    for given in (shape, *bounds):
        assert given is not None
        if len(dimensions(given)) > 1:
            raise SqlError(
                "2202E", "wrong number of array subscripts", detail="Dimension array must be one dimensional."
            )
        if None in given:
            raise SqlError("22004", "dimension values cannot be null")
        check_dimension_count(len(shape))
        if len(given) != len(shape):
            raise SqlError(
                "2202E",
                "wrong number of array subscripts",
                detail="Low bound array has different size than dimensions array.",
            )
    size = element_count(shape)
    if size == 0:
        return []
    check_element_count(size)

    def fill(level: int) -> Array:
        if level == len(shape) - 1:
            return [value] * shape[level]
        return [fill(level + 1) for _ in range(shape[level])]

    return with_bounds(fill(0), (bounds and bounds[0]) or ())


@scalar("array_reverse(anyarray)")
def array_reverse(array: Array) -> Array:
    return with_bounds_of(array, array[::-1])


@scalar("array_sort(anyarray)", "array_sort(anyarray,bool)", "array_sort(anyarray,bool,bool)", typed=True)
def array_sort(
    array: Array,
    descending: bool = False,
    nulls_first: bool | None = None,
    *,
    argument_types: Types,
    collator: Collator | None = None,
) -> Array:
    """Sort along the first dimension. As in ORDER BY, NULLs sort as the largest values by default."""
    if len(array) < 2:
        return array
    element = element_type(argument_types[0])
    if element in UNORDERED:
        raise SqlError("0A000", f"could not identify a comparison function for type {type_by_oid(element).sql_name}")
    key = order_key(argument_types[0] if isinstance(array[0], list) else element, collator)
    values = sorted([value for value in array if value is not None], key=key, reverse=descending)
    nulls = [None] * (len(array) - len(values))
    nulls_first = descending if nulls_first is None else nulls_first
    return with_bounds_of(array, nulls + values if nulls_first else values + nulls)


@scalar("trim_array(anyarray,int4)")
def trim_array(array: Array, count: int) -> Array:
    if not 0 <= count <= len(array):
        raise SqlError("2202E", f"number of elements to trim must be between 0 and {len(array)}")
    return array[: len(array) - count]


# ── search and change ───────────────────────────────────────────────────────────────────────────────────────────────


def _positions(array: Array, value: Any, array_type: int, collator: Collator | None) -> Iterable[int]:
    bounds, shape = _bounds(array, array_type)
    if len(shape) > 1:
        raise SqlError("0A000", "searching for elements in multidimensional arrays is not supported")
    low = bounds[0] if bounds else 1
    if value is None:
        return (place + low for place, item in enumerate(array) if item is None)
    key = _key(array_type, collator)
    wanted = key(value)
    return (place + low for place, item in enumerate(array) if item is not None and key(item) == wanted)


@scalar("array_position(anycompatiblearray,anycompatible)", typed=True)
def array_position(
    array: Array | None, value: Any, *, argument_types: Types, collator: Collator | None = None
) -> int | None:
    return None if array is None else next(iter(_positions(array, value, argument_types[0], collator)), None)


@scalar("array_position(anycompatiblearray,anycompatible,int4)", typed=True)
def array_position_from(
    array: Array | None, value: Any, start: int | None, *, argument_types: Types, collator: Collator | None = None
) -> int | None:
    if array is None:
        return None
    found = _positions(array, value, argument_types[0], collator)
    if not array or (value is None and None not in array):
        return None
    if start is None:
        raise SqlError("22004", "initial position must not be null")
    return next((place for place in found if place >= start), None)


@scalar("array_positions(anycompatiblearray,anycompatible)", typed=True)
def array_positions(
    array: Array | None, value: Any, *, argument_types: Types, collator: Collator | None = None
) -> Array | None:
    return None if array is None else list(_positions(array, value, argument_types[0], collator))


@scalar("array_remove(anycompatiblearray,anycompatible)", typed=True)
def array_remove(
    array: Array | None, value: Any, *, argument_types: Types, collator: Collator | None = None
) -> Array | None:
    if array is None:
        return None
    if len(dimensions(array)) > 1:
        raise SqlError("0A000", "removing elements from multidimensional arrays is not supported")
    if value is None:
        return with_bounds_of(array, [item for item in array if item is not None])
    key = _key(argument_types[0], collator)
    wanted = key(value)
    return with_bounds_of(array, [item for item in array if item is None or key(item) != wanted])


@scalar("array_replace(anycompatiblearray,anycompatible,anycompatible)", typed=True)
def array_replace(
    array: Array | None, old: Any, new: Any, *, argument_types: Types, collator: Collator | None = None
) -> Array | None:
    if array is None:
        return None
    key = _key(argument_types[0], collator)
    wanted = None if old is None else key(old)

    def replace(items: Array) -> Array:
        result = []
        for item in items:
            if isinstance(item, list):
                result.append(replace(item))
            else:
                is_wanted = item is None if old is None else item is not None and key(item) == wanted
                result.append(new if is_wanted else item)
        return result

    return with_bounds_of(array, replace(array))


# ── containment ─────────────────────────────────────────────────────────────────────────────────────────────────────


def _keys_of(array: Array, key: Callable[[Any], Any]) -> set[Any]:
    return {key(item) for item in flatten(array) if item is not None}


@scalar("arraycontains(anyarray,anyarray)", typed=True)
def array_contains(array: Array, part: Array, *, argument_types: Types, collator: Collator | None = None) -> bool:
    """Implement `@>`: check whether every element of `part` is in `array`. A NULL element never matches."""
    key = _key(argument_types[0], collator)
    wanted = list(flatten(part))
    return None not in wanted and _keys_of(array, key).issuperset(map(key, wanted))


@scalar("arraycontained(anyarray,anyarray)", typed=True)
def array_contained(part: Array, array: Array, *, argument_types: Types, collator: Collator | None = None) -> bool:
    return array_contains(array, part, argument_types=argument_types, collator=collator)


@scalar("arrayoverlap(anyarray,anyarray)", typed=True)
def array_overlap(left: Array, right: Array, *, argument_types: Types, collator: Collator | None = None) -> bool:
    key = _key(argument_types[0], collator)
    return not _keys_of(left, key).isdisjoint(_keys_of(right, key))


# ── random ──────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("array_shuffle(anyarray)", context=True)
def array_shuffle(context: Context, array: Array) -> Array:
    return with_bounds_of(array, context.random.sample(array, len(array)))


@scalar("array_sample(anyarray,int4)", context=True)
def array_sample(context: Context, array: Array, count: int) -> Array:
    if not 0 <= count <= len(array):
        raise SqlError("22023", f"sample size must be between 0 and {len(array)}")
    return with_bounds(context.random.sample(array, count), (1, *lower_bounds(array)[1:]))


# ── rows ────────────────────────────────────────────────────────────────────────────────────────────────────────────


@set_returning("unnest(anyarray)")
def unnest(array: Array) -> Iterable[Any]:
    return flatten(array) if array and isinstance(array[0], list) else array


@set_returning("information_schema._pg_expandarray(anyarray)")
def expand_array(array: Array) -> Iterable[tuple[Any, int]]:
    """Return (element, 1-based index) pairs. JDBC metadata queries and other tools use this to list key columns."""
    return [(value, number) for number, value in enumerate(array, 1)]


@set_returning("generate_subscripts(anyarray,int4)", "generate_subscripts(anyarray,int4,bool)", typed=True)
def generate_subscripts(array: Array, dimension: int, reverse: bool = False, *, argument_types: Types) -> Iterable[int]:
    subscripts = _subscripts(array, dimension, argument_types[0]) or range(0)
    return reversed(subscripts) if reverse else subscripts
