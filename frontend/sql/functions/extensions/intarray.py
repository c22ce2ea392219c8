"""The intarray extension (PostgreSQL manual, F.20): integer arrays without NULLs, as lists and as sets."""

from __future__ import annotations

from itertools import groupby
from typing import Any

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.types.arrays import dimensions, flatten, map_elements, with_bounds_of
from frontend.types.boolean_queries import is_satisfied
from storage.encoding.ascii_case import lower_ascii

Array = list[Any]


def _items(array: Array) -> list[int]:
    """Return the elements of an array of any dimensions. Raise 22004 if one is NULL."""
    items = list(flatten(array))
    if None in items:
        raise SqlError("22004", "array must not contain nulls")
    return items


def _shaped(items: list[int], like: Array) -> Array:
    """Return the items in the dimensions of `like` if they fill it, and otherwise along its first dimension."""
    remaining = iter(items)
    if len(items) == icount(like):
        return map_elements(lambda _: next(remaining), like)
    result: Array = items
    for _ in dimensions(like)[1:]:
        result = [[each] for each in result]
    return with_bounds_of(like, result)


@scalar("intarray.icount(_int4)")
def icount(array: Array) -> int:
    return len(list(flatten(array)))


@scalar("intarray.sort(_int4)", "intarray.sort(_int4,text)", "intarray.sort_asc(_int4)")
def sort(array: Array, direction: str = "asc") -> Array:
    items, direction = _items(array), lower_ascii(direction)
    if len(items) > 1 and direction not in ("asc", "desc"):
        raise SqlError("22023", 'second parameter must be "ASC" or "DESC"')
    return _shaped(sorted(items, reverse=direction == "desc"), array)


@scalar("intarray.uniq(_int4)")
def uniq(array: Array) -> Array:
    """Remove adjacent duplicates."""
    return _shaped([item for item, _ in groupby(_items(array))], array)


@scalar("intarray.idx(_int4,int4)")
def idx(array: Array, item: int) -> int:
    items = _items(array)
    return items.index(item) + 1 if item in items else 0


@scalar("intarray.subarray(_int4,int4)", "intarray.subarray(_int4,int4,int4)")
def subarray(array: Array, start: int, length: int = 0) -> Array:
    """Return `length` elements from `start`, or all if it is 0. A negative start or length counts from the end."""
    items = _items(array)
    start = start + len(items) if start < 0 else max(start - 1, 0)
    end = start + length if length > 0 else len(items) + length
    return items[max(start, 0) : max(end, 0)]


@scalar("intarray.intarray_del_elem(_int4,int4)")
def without(array: Array, item: int) -> Array:
    return _shaped([each for each in _items(array) if each != item], array)


@scalar("intarray._int_contains(_int4,_int4)", commuted="intarray._int_contained(_int4,_int4)")
def contains(array: Array, part: Array) -> bool:
    return set(_items(array)).issuperset(_items(part))


@scalar("intarray.boolop(_int4,query_int)", commuted="intarray.rboolop(query_int,_int4)")
def satisfies(array: Array, query: str) -> bool:
    items = set(_items(array))
    return is_satisfied(query, lambda operand: int(operand) in items)


scalar("intarray.intset(int4)")(lambda item: [item])
scalar("intarray.sort_desc(_int4)")(lambda array: sort(array, "desc"))
scalar("intarray.intarray_push_elem(_int4,int4)")(lambda array, item: [*_items(array), item])
scalar("intarray.intarray_push_array(_int4,_int4)")(lambda left, right: _items(left) + _items(right))
scalar("intarray.intset_union_elem(_int4,int4)")(lambda array, item: sorted({*_items(array), item}))
scalar("intarray.intset_subtract(_int4,_int4)")(lambda left, right: sorted({*_items(left)} - {*_items(right)}))
scalar("intarray._int_union(_int4,_int4)")(lambda left, right: sorted({*_items(left), *_items(right)}))
scalar("intarray._int_inter(_int4,_int4)")(lambda left, right: sorted({*_items(left)} & {*_items(right)}))
scalar("intarray._int_overlap(_int4,_int4)")(lambda left, right: not {*_items(left)}.isdisjoint(_items(right)))
scalar("intarray._int_same(_int4,_int4)")(lambda left, right: sorted(_items(left)) == sorted(_items(right)))
scalar("intarray._int_different(_int4,_int4)")(lambda left, right: sorted(_items(left)) != sorted(_items(right)))
