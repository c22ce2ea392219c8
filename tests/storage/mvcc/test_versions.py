"""Tests of the functions that look at single row versions. Method: short histories whose versions are known."""

from __future__ import annotations

from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

from journal.event import WriteKind
from storage.encoding.versions import inverted, timestamp_of
from storage.mvcc.garbage import with_queue
from storage.mvcc.history_store import superseded_at
from storage.mvcc.staged_writes import QUEUE_PREFIX, decode_keys
from storage.ranges.range_map import RANGE_PREFIX
from storage.view import StorageView
from tests.storage.test_view import KEYS, event, events_of


@pytest.mark.parametrize("is_cached", [True, False])
def test_a_key_has_changed_only_if_the_snapshot_misses_a_version(tmp_path: Path, is_cached: bool) -> None:
    with closing(StorageView(tmp_path / "view")) as view:
        view.apply(events_of([{0: b"a", 1: b"a"}, {0: b""}, {2: b"c"}]))
        if not is_cached:
            view.store.drop_caches()
        for snapshot in (9, 10, 19, 20, 29, 30):
            changed = [view.store.changed([key], snapshot, 30) for key in KEYS[:4]]
            assert changed == [snapshot < 20, snapshot < 10, snapshot < 30, False]


def test_copied_tombstones_and_superseding_versions_are_queued_once() -> None:
    histories = [{10: b"a"}, {20: b"b", 10: b"a"}, {20: b""}, {30: b"c", 20: b"", 10: b"a"}]
    versions = [(KEYS[at] + inverted(ts), value) for at, each in enumerate(histories) for ts, value in each.items()]
    found = list(with_queue(versions, count()))
    assert [pair for pair in found if not pair[0].startswith(QUEUE_PREFIX)] == versions
    queued = [(*decode_keys(value), superseded_at(key)) for key, value in found if key.startswith(QUEUE_PREFIX)]
    assert sorted(queued) == [(KEYS[1], 20), (KEYS[2], 20), (KEYS[3], 20), (KEYS[3], 30)]


@pytest.mark.parametrize("keys_max", [1, 2, 100])
def test_old_versions_of_system_keys_are_deleted_in_batches(tmp_path: Path, keys_max: int) -> None:
    chosen = RANGE_PREFIX + b"a"
    keys = [chosen + b"1", chosen + b"2", RANGE_PREFIX + b"b1"]
    with closing(StorageView(tmp_path / "view")) as view:
        view.apply([event(position, [(key, b"v", int(WriteKind.UNCHECKED)) for key in keys]) for position in (1, 2)])
        database = view.written_database()
        list(view.garbage.delete_older(chosen, 20, keys_max))
        left = [(key[:-8], timestamp_of(key)) for key, _ in database.items() if key.startswith(RANGE_PREFIX)]
        assert left == [(keys[0], 20), (keys[1], 20), (keys[2], 20), (keys[2], 10)]
