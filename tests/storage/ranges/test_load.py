"""Tests of the measurement of a range's load. Method: feed a meter with known rates and distributions of keys."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from journal.event import WriteKind
from storage.cache.pages import AFTER_VERSIONS
from storage.encoding.bounds import Bounds
from storage.ranges.load import SAMPLES_MAX, WINDOW_SECONDS, LoadMeter
from storage.ranges.range_map import END_KEY, FIRST_KEY
from storage.view import StorageView
from tests.storage.ranges.workload import row_key
from tests.storage.test_view import event

KEYS = [row_key(1000, number) for number in range(1000)]


@pytest.fixture
def view(tmp_path: Path) -> Iterator[StorageView]:
    with closing(StorageView(tmp_path / "view", bounds=Bounds(FIRST_KEY, END_KEY))) as opened:
        opened.apply([event(1, [(key, b"row", int(WriteKind.INSERT)) for key in KEYS])])
        yield opened


def read(meter: LoadMeter, keys: Iterable[bytes]) -> None:
    for key in keys:
        meter.note_read(key, 1)
        assert len(meter._samples) < SAMPLES_MAX
    meter.advance(WINDOW_SECONDS)


def test_rates_are_those_of_the_last_window() -> None:
    meter = LoadMeter()
    meter.note_read(KEYS[0], 641)
    meter.note_writes([event(1, [(key, b"row", int(WriteKind.UPDATE)) for key in KEYS[:30]])])
    meter.advance(10)
    assert (meter.reads_per_second, meter.writes_per_second) == (1.1, 3)
    meter.advance(10)
    assert (meter.reads_per_second, meter.writes_per_second) == (0, 0)


def test_a_skewed_load_is_divided_among_its_hot_keys_at_a_stored_key(view: StorageView) -> None:
    meter, chance = LoadMeter(), Random(1)
    for _ in range(2):
        assert meter.dividing_key(view) is None
        read(
            meter,
            (chance.choice(KEYS[900:910] if chance.random() < 0.9 else KEYS) + AFTER_VERSIONS for _ in range(5000)),
        )
    assert meter.dividing_key(view) in KEYS[903:908]


def test_neither_one_hot_key_nor_ascending_keys_are_divided(view: StorageView) -> None:
    hot, ascending = LoadMeter(), LoadMeter()
    for first in (0, 300, 600):
        assert (hot.dividing_key(view), ascending.dividing_key(view)) == (None, None)
        read(hot, [KEYS[7]] * 900 + KEYS[::10])
        read(ascending, KEYS[first : first + 300])
    assert (hot.dividing_key(view), ascending.dividing_key(view)) == (b"", b"")
