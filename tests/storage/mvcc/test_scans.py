"""Tests of the order and the batch sizes of reads. Method: one table with known rows, read in both directions."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from journal.event import Write, WriteKind
from storage.mvcc.scans import BYTES_PER_BATCH_ROW, LayerScan
from storage.store import Scan
from storage.view import StorageView
from tests.storage.test_view import PREFIX, event, scanned

# The keys end in bytes that sort above every version suffix.
KEYS = [PREFIX + number.to_bytes(2) + b"\xff" * 8 for number in range(300)]


@pytest.fixture
def view(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[StorageView]:
    monkeypatch.setattr(StorageView, "is_known", lambda view, prefix: True)  # a new table is loaded without a layer
    with closing(StorageView(tmp_path / "view")) as view:
        yield view


def writes(keys: list[bytes], value: bytes, kind: WriteKind = WriteKind.INSERT) -> list[Write]:
    return [(key, value, int(kind)) for key in keys]


def keys_of(scan: Scan, limit: int, rows_max: int) -> list[bytes]:
    found = []
    while not scan.done:
        pairs = scan.fetch(limit)
        assert len(pairs) <= rows_max
        found += [key for key, _ in pairs]
    return found


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize(("value_bytes", "rows_max"), [(1, 8), (3 * BYTES_PER_BATCH_ROW, 2)])
def test_batches_are_in_order_and_smaller_for_wide_rows(
    view: StorageView, reverse: bool, value_bytes: int, rows_max: int
) -> None:
    view.stage(1, writes(KEYS[:60], b"x" * value_bytes))
    view.publish(event(1, [], part=1))
    store, expected = view.store, sorted(KEYS[5:55], reverse=reverse)
    staged = LayerScan(store.database, store.layers[0], None, KEYS[5], KEYS[55], 10, reverse=reverse)
    assert keys_of(staged, 8, rows_max) == expected
    while view.move():
        pass
    assert keys_of(store.scan(KEYS[5], KEYS[55], 10, reverse=reverse), 8, rows_max) == expected


def test_repeated_scans_skip_leading_tombstones_but_no_rows(view: StorageView) -> None:
    view.apply([event(1, writes(KEYS, b"row")), event(2, writes(KEYS[:-3], b"", WriteKind.DELETE))])
    for _ in range(3):
        assert scanned(view.store, 20) == [(key, b"row") for key in KEYS[-3:]]
    assert view.store.first_live_keys.start(PREFIX, 20) == KEYS[-3]
    assert len(scanned(view.store, 10)) == len(KEYS)


def test_a_batched_read_of_adjacent_rows_does_not_see_newer_versions(view: StorageView) -> None:
    view.apply([event(1, writes(KEYS, b"old")), event(2, writes(KEYS, b"new", WriteKind.UPDATE))])
    view.store.drop_caches()
    assert view.store.get_each(KEYS, 10) == [b"old"] * len(KEYS)
