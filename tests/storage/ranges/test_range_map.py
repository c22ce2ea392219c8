"""Tests of lookups in the range map. Method: compare them with a linear search, at and around every bound."""

from __future__ import annotations

from itertools import combinations, pairwise
from pathlib import Path
from random import Random

import msgspec
import pytest

from journal.event import WriteKind
from storage.encoding.bounds import SYSTEM_KEYS
from storage.ranges.range_map import (
    DURABLE_KEY,
    END_KEY,
    FIRST_KEY,
    NODE_PREFIX,
    RANGE_PREFIX,
    KeyRange,
    RangeMap,
    RangeMapCache,
    RangeReplica,
    StorageNodeRecord,
)
from storage.view import StorageView
from tests.storage.test_view import event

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


def test_a_map_that_follows_the_events_equals_one_that_is_read(tmp_path: Path) -> None:
    chance, view = Random(1), StorageView(tmp_path / "view", bounds=SYSTEM_KEYS)
    follower = RangeMapCache(view)
    for position in range(1, 150):
        low, (name, other) = chance.choice(KEYS), chance.sample("abc", 2)
        rows = {
            RANGE_PREFIX + low: KeyRange(
                low, END_KEY, (RangeReplica(name, "serving"), RangeReplica(other, "building"))
            ),
            NODE_PREFIX + name.encode(): StorageNodeRecord(name, "", "", position),
        }
        values = {key: msgspec.msgpack.encode(row) for key, row in rows.items()} | {DURABLE_KEY: position.to_bytes(8)}
        writes = [(key, value * (chance.random() < 0.7), int(WriteKind.UPDATE)) for key, value in values.items()]
        first, last = event(position, writes[:1], more=True), event(position, writes[1:], part=1)
        for part in [first, last] if chance.random() < 0.1 else [event(position, writes)]:
            view.apply([part])
            followed, read = follower.current(), RangeMap.read(view.store, view.snapshot)
            assert (followed.ranges, followed.nodes) == (read.ranges, read.nodes)
            assert (followed.durable_position, followed.placements()) == (read.durable_position, read.placements())
            assert followed.ranges_of(name) == read.ranges_of(name)
    view.close()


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
