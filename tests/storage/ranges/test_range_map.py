"""Tests of lookups in the range map. Method: compare them with a linear search, at and around every bound."""

from __future__ import annotations

from itertools import combinations, pairwise

import pytest

from storage.ranges.range_map import END_KEY, FIRST_KEY, KeyRange, RangeMap, RangeReplica

BOUNDS = [FIRST_KEY, FIRST_KEY + b"b", FIRST_KEY + b"bb", FIRST_KEY + b"d", END_KEY]
RANGES = [KeyRange(low, high, ()) for low, high in pairwise(BOUNDS)]
KEYS = sorted([*BOUNDS, *[bound + suffix for bound in BOUNDS[:-1] for suffix in (b"\0", b"a")]])
MAP = RangeMap(RANGES[::-1])


def test_a_bound_belongs_to_the_range_above_it() -> None:
    for key in KEYS[:-1]:
        assert [MAP.find(key)] == [each for each in RANGES if each.low <= key < each.high]


def test_a_reverse_scan_from_a_bound_starts_in_the_range_below_it() -> None:
    for key in KEYS[1:]:
        assert [MAP.find_below(key)] == [each for each in RANGES if each.low < key <= each.high]


def test_overlapping_ranges() -> None:
    for low, high in combinations(KEYS, 2):
        assert MAP.overlapping(low, high) == [each for each in RANGES if each.low < high and low < each.high]


@pytest.mark.parametrize(
    ("replicas", "is_served"),
    [
        ((), False),
        ((RangeReplica("a", "building"),), False),
        ((RangeReplica("a", "serving"),), True),
        ((RangeReplica("a", "serving", is_leaving=True),), False),
        ((RangeReplica("a", "serving", is_leaving=True), RangeReplica("b", "building")), True),
    ],
)
def test_a_range_is_served_unless_it_is_new_or_lost(replicas: tuple[RangeReplica, ...], is_served: bool) -> None:
    assert KeyRange(FIRST_KEY, END_KEY, replicas).is_served is is_served
