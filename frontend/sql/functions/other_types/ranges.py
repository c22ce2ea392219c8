"""Range and multirange functions and operators (PostgreSQL manual, 9.20). Comparisons are in `comparison_operators`.

The arithmetic is in `frontend.types.ranges`. Operators that only depend on where their operands start and end treat a
multirange as the single range that spans all its members (`_hull`). The others work on the members (`members_of`). One
function therefore handles all four combinations of range and multirange operands.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from decimal import Decimal
from typing import Any

from frontend.builtin.procs import type_name
from frontend.builtin.registry import KEYED_RANGE, aggregate, scalar, set_returning, unchanged
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import check_element_count
from frontend.sql.functions.numeric.numeric_operators import numeric_subtract
from frontend.types.keyed_bounds import bound_maker, order_of, value_of
from frontend.types.ranges import BRACKETS, EMPTY, RANGE_TYPES, Multirange, RangeType, range_type_among
from frontend.types.zones import MICROSECONDS_PER_SECOND
from storage.catalog.objects import UserRange
from storage.encoding.rows import Range

Either = Range | Multirange
Types = tuple[int, ...]


def _typed(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `function` so that it receives the call's `RangeType` as its first argument."""

    def call(*arguments: Any, argument_types: Types, result_type: int = 0) -> Any:
        return function(range_type_among((result_type, *argument_types) if result_type else argument_types), *arguments)

    return call


def _hull(value: Either) -> Range:
    if isinstance(value, Range):
        return value
    return Range(value[0].lower, value[-1].upper, value[0].bounds[0] + value[-1].bounds[1]) if value else EMPTY


def members_of(value: Either) -> Multirange:
    """Return a range or multirange as a multirange."""
    if isinstance(value, Range):
        return (value,) if value.bounds else ()
    return value


# ── construction ────────────────────────────────────────────────────────────────────────────────────────────────────


def construct(kind: RangeType, lower: Any, upper: Any, *bounds: str | None) -> Range:
    """Implement range constructors such as int4range(lower, upper [, bounds]). A NULL bound is unbounded."""
    brackets = bounds[0] if bounds else "[)"
    if brackets is None:
        raise SqlError("22000", "range constructor flags argument must not be null")
    if brackets not in BRACKETS:
        raise SqlError("42601", "invalid range bound flags", hint='Valid values are "[]", "[)", "(]", and "()".')
    return kind.make(lower, upper, brackets)


@scalar(KEYED_RANGE, context=True, typed="result")
def construct_keyed(context: Context, *arguments: Any, argument_types: Types, result_type: int) -> Range:
    record = context.catalog.user_type(result_type)
    if not isinstance(record, UserRange):
        raise SqlError("42704", f"type with OID {result_type} does not exist")
    low, high = [None if value is None else bound_maker(order_of(record))(value) for value in arguments[:2]]
    return construct(range_type_among((result_type,)), low, high, *arguments[2:])


def _multirange_of_array(kind: RangeType, array: list[Any]) -> Multirange:
    if array and isinstance(array[0], list):
        raise SqlError("21000", "multiranges cannot be constructed from multidimensional arrays")
    if None in array:
        raise SqlError("22004", "multirange values cannot contain null members")
    return kind.merge(array)


scalar("multirange(anyrange)")(members_of)
for _kind in RANGE_TYPES.values():
    _name, _bound, _multirange = map(type_name, (_kind.oid, _kind.subtype, _kind.multirange))
    # The numrange and nummultirange constructors also serve user-defined range types
    # (frontend/sql/binder/range_constructors.py).
    scalar(f"{_name}({_bound},{_bound})", f"{_name}({_bound},{_bound},text)", typed="result")(_typed(construct))
    scalar(f"{_multirange}()")(tuple)
    scalar(f"{_multirange}({_name})")(members_of)
    scalar(f"{_multirange}(_{_name})", typed="result")(_typed(_multirange_of_array))


@scalar("int4range_canonical(int4range)", "int8range_canonical(int8range)", "daterange_canonical(daterange)")
def canonical(value: Range) -> Range:
    return value


# ── bounds ──────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("isempty(anyrange)", "isempty(anymultirange)")
def is_empty(value: Either) -> bool:
    return not _hull(value).bounds


@scalar("lower(anyrange)", "lower(anymultirange)")
def lower(value: Either) -> Any:
    return value_of(_hull(value).lower)


@scalar("upper(anyrange)", "upper(anymultirange)")
def upper(value: Either) -> Any:
    return value_of(_hull(value).upper)


@scalar("lower_inc(anyrange)", "lower_inc(anymultirange)")
def lower_is_inclusive(value: Either) -> bool:
    return _hull(value).bounds[:1] == "["


@scalar("upper_inc(anyrange)", "upper_inc(anymultirange)")
def upper_is_inclusive(value: Either) -> bool:
    return _hull(value).bounds[1:] == "]"


@scalar("lower_inf(anyrange)", "lower_inf(anymultirange)")
def has_no_lower(value: Either) -> bool:
    hull = _hull(value)
    return bool(hull.bounds) and hull.lower is None


@scalar("upper_inf(anyrange)", "upper_inf(anymultirange)")
def has_no_upper(value: Either) -> bool:
    hull = _hull(value)
    return bool(hull.bounds) and hull.upper is None


# ── relative position ───────────────────────────────────────────────────────────────────────────────────────────────


def _is_before(kind: RangeType, left: Range, right: Range) -> bool:
    return kind.upper_cut(left) <= kind.lower_cut(right)


def _is_after(kind: RangeType, left: Range, right: Range) -> bool:
    return _is_before(kind, right, left)


def _ends_within(kind: RangeType, left: Range, right: Range) -> bool:
    """Implement `&<`: check whether `left` does not extend to the right of `right`."""
    return kind.upper_cut(left) <= kind.upper_cut(right)


def _begins_within(kind: RangeType, left: Range, right: Range) -> bool:
    """Implement `&>`: check whether `left` does not extend to the left of `right`."""
    return kind.lower_cut(left) >= kind.lower_cut(right)


def _is_adjacent(kind: RangeType, left: Range, right: Range) -> bool:
    return kind.upper_cut(left) == kind.lower_cut(right) or kind.upper_cut(right) == kind.lower_cut(left)


def _of_hulls(test: Callable[[RangeType, Range, Range], bool]) -> Callable[[RangeType, Either, Either], bool]:
    """Extend a positional test to multiranges by comparing their hulls. An empty operand makes it false."""

    def compare(kind: RangeType, left: Either, right: Either) -> bool:
        one, other = _hull(left), _hull(right)
        return bool(one.bounds and other.bounds) and test(kind, one, other)

    return compare


def overlaps(kind: RangeType, left: Either, right: Either) -> bool:
    """Implement `&&`: check whether the operands have a value in common."""
    if isinstance(left, Range) and isinstance(right, Range):
        return kind.overlap(left, right)
    return bool(kind.intersect_all(members_of(left), members_of(right)))


def contains(kind: RangeType, whole: Either, part: Either) -> bool:
    """Implement `@>`: check whether `whole` contains `part`. An empty `part` is always contained."""
    if isinstance(whole, Range):
        part = _hull(part)
        return not part.bounds or (
            bool(whole.bounds)
            and kind.lower_cut(whole) <= kind.lower_cut(part)
            and kind.upper_cut(part) <= kind.upper_cut(whole)
        )
    return not kind.subtract_all(members_of(part), whole)


def is_contained(kind: RangeType, part: Either, whole: Either) -> bool:
    """Implement `<@`: check whether `part` is contained in `whole`."""
    return contains(kind, whole, part)


for _name, _test in {
    "before": _of_hulls(_is_before),
    "after": _of_hulls(_is_after),
    "overleft": _of_hulls(_ends_within),
    "overright": _of_hulls(_begins_within),
    "adjacent": _of_hulls(_is_adjacent),
    "overlaps": overlaps,
    "contains": contains,
    "contained_by": is_contained,
}.items():
    scalar(
        f"range_{_name}(anyrange,anyrange)",
        f"range_{_name}_multirange(anyrange,anymultirange)",
        f"multirange_{_name}_range(anymultirange,anyrange)",
        f"multirange_{_name}_multirange(anymultirange,anymultirange)",
        typed=True,
    )(_typed(_test))


def contains_value(kind: RangeType, whole: Either, value: Any) -> bool:
    """Implement `@>` for an element: check whether `whole` contains a value of the subtype."""
    if not kind.subtype and (members := members_of(whole)):
        bound = members[0].lower or members[0].upper
        value = bound_maker(bound[1])(value) if type(bound) is tuple else value
    if isinstance(whole, Range):
        return kind.has(whole, value)
    place = bisect_right(whole, (0, value if kind.key is None else kind.key(value), False), key=kind.lower_cut)
    return place > 0 and kind.has(whole[place - 1], value)


def is_value_contained(kind: RangeType, value: Any, whole: Either) -> bool:
    """Implement `<@` for an element: check whether a value of the subtype is in `whole`."""
    return contains_value(kind, whole, value)


scalar("range_contains_elem(anyrange,anyelement)", "multirange_contains_elem(anymultirange,anyelement)", typed=True)(
    _typed(contains_value)
)
scalar(
    "elem_contained_by_range(anyelement,anyrange)", "elem_contained_by_multirange(anyelement,anymultirange)", typed=True
)(_typed(is_value_contained))


# ── arithmetic ──────────────────────────────────────────────────────────────────────────────────────────────────────


def union(kind: RangeType, left: Range, right: Range) -> Range:
    """Implement `+` on ranges. Raises 22000 if there is a gap between them."""
    if left.bounds and right.bounds and not kind.overlap(left, right) and not _is_adjacent(kind, left, right):
        raise SqlError("22000", "result of range union would not be contiguous")
    return kind.hull(left, right)


def difference(kind: RangeType, left: Range, right: Range) -> Range:
    """Implement `-` on ranges. Raises 22000 if the result would be two separate ranges."""
    rest = kind.subtract_all(members_of(left), members_of(right))
    if len(rest) > 1:
        raise SqlError("22000", "result of range difference would not be contiguous")
    return rest[0] if rest else EMPTY


scalar("range_union(anyrange,anyrange)", typed=True)(_typed(union))
scalar("range_minus(anyrange,anyrange)", typed=True)(_typed(difference))
scalar("range_intersect(anyrange,anyrange)", typed=True)(_typed(RangeType.intersection))
scalar("range_merge(anyrange,anyrange)", typed=True)(_typed(RangeType.hull))
scalar("range_merge(anymultirange)")(_hull)


def multirange_union(kind: RangeType, left: Multirange, right: Multirange) -> Multirange:
    """Implement `+` on multiranges."""
    return kind.merge((*left, *right))


scalar("multirange_union(anymultirange,anymultirange)", typed=True)(_typed(multirange_union))
scalar("multirange_minus(anymultirange,anymultirange)", typed=True)(_typed(RangeType.subtract_all))
scalar("multirange_intersect(anymultirange,anymultirange)", typed=True)(_typed(RangeType.intersect_all))


set_returning("unnest(anymultirange)")(unchanged)


# ── aggregates ──────────────────────────────────────────────────────────────────────────────────────────────────────


class RangeUnion:
    """range_agg: the union of the inputs, as a multirange."""

    def __init__(self, kind: RangeType) -> None:
        self.kind = kind
        self.members: list[Range] | None = None

    def add(self, value: Either) -> None:
        if self.members is None:
            self.members = []
        self.members.extend(members_of(value))

    def result(self) -> Multirange | None:
        if self.members is None:
            return None
        check_element_count(len(self.members))
        return self.kind.merge(self.members)


class RangeIntersection:
    """range_intersect_agg: the intersection of the inputs."""

    def __init__(self, kind: RangeType) -> None:
        self.kind = kind
        self.value: Either | None = None

    def add(self, value: Any) -> None:
        if self.value is None:
            self.value = value
        elif isinstance(self.value, Range):
            self.value = self.kind.intersection(self.value, value)
        else:
            self.value = self.kind.intersect_all(self.value, value)

    def result(self) -> Either | None:
        return self.value


aggregate("range_agg(anyrange)", "range_agg(anymultirange)", typed=True)(_typed(RangeUnion))
aggregate("range_intersect_agg(anyrange)", "range_intersect_agg(anymultirange)", typed=True)(_typed(RangeIntersection))


# ── distances between bounds ────────────────────────────────────────────────────────────────────────────────────────


@scalar("int4range_subdiff(int4,int4)", "int8range_subdiff(int8,int8)", "daterange_subdiff(date,date)")
def integer_distance(left: int, right: int) -> float:
    return float(left) - float(right)


@scalar("numrange_subdiff(numeric,numeric)")
def numeric_distance(left: Decimal, right: Decimal) -> float:
    return float(numeric_subtract(left, right))


@scalar("tsrange_subdiff(timestamp,timestamp)", "tstzrange_subdiff(timestamptz,timestamptz)")
def timestamp_distance(left: int, right: int) -> float:
    return (float(left) - float(right)) / MICROSECONDS_PER_SECOND
