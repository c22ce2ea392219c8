"""Tests that a flipped bit in a storage view's file raises an error in the reader, and never truncates a result.

Method: a storage view with 20,000 rows is flushed and closed, and one bit in the middle of its SST file is flipped. The
storage view is reopened and every read path is tried: point reads, scans in both directions, the full contents, and
compaction. Each read either returns what was written or raises DamagedView, and at least one must raise.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path

import pytest

from journal.event import Event, WriteKind
from storage.comparison import contents
from storage.encoding import keys
from storage.encoding.versions import DamagedView
from storage.view import StorageView

ROWS = 20_000
TABLE = keys.prefix(77, 0)
KEYS = [TABLE + number.to_bytes(4, "big") for number in range(ROWS)]


def value_of(number: int) -> bytes:
    return random.Random(number).randbytes(40)


@pytest.fixture
def damaged(tmp_path: Path) -> StorageView:
    view = StorageView(tmp_path / "view")
    writes = [(key, value_of(number), WriteKind.INSERT) for number, key in enumerate(KEYS)]
    view.apply([Event(1, 1000, 1, (1, "", ""), [], [], 0, False, [], False, writes)])
    view.close()
    largest = max((tmp_path / "view").glob("*.sst"), key=lambda path: path.stat().st_size)
    data = bytearray(largest.read_bytes())
    data[len(data) // 2] ^= 0x10
    largest.write_bytes(data)
    return StorageView(tmp_path / "view")


def test_point_reads(damaged: StorageView) -> None:
    errors = []
    for number, key in enumerate(KEYS):
        try:
            assert damaged.store.get(key, 2000) == value_of(number)
        except DamagedView as error:
            errors.append(str(error))
    assert 0 < len(errors) < 1000
    assert all(".sst" in error for error in errors)
    damaged.close()


def fetch_all(view: StorageView, low: bytes, high: bytes, *, reverse: bool) -> list[bytes]:
    scan = view.store.scan(low, high, 2000, reverse=reverse)
    found = []
    while not scan.done:
        found += [key for key, _ in scan.fetch(100)]
    return found


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("high", [keys.successor(TABLE), b""])
def test_scans(damaged: StorageView, reverse: bool, high: bytes) -> None:
    with pytest.raises(DamagedView):
        fetch_all(damaged, TABLE, high, reverse=reverse)
    assert fetch_all(damaged, TABLE, KEYS[100], reverse=reverse) == (KEYS[99::-1] if reverse else KEYS[:100])
    damaged.close()


@pytest.mark.parametrize(
    "read",
    [
        lambda view: list(contents(view)),
        lambda view: [view.store.dedicated_scan(TABLE, keys.successor(TABLE), 2000).fetch(ROWS)],
    ],
)
def test_whole_contents(damaged: StorageView, read: Callable[[StorageView], object]) -> None:
    with pytest.raises(DamagedView):
        read(damaged)
    damaged.close()


def test_compaction_of_damaged_files(damaged: StorageView) -> None:
    """Check that corruption found by RocksDB's compaction raises DamagedView at the next write or flush."""
    with pytest.raises(DamagedView, match=r"\.sst"):
        for number in range(2, 100):
            writes = [(key, b"new", WriteKind.UPDATE) for key in KEYS[::50]]
            damaged.apply([Event(number, 1000 + number, number, (1, "", ""), [], [], 0, False, [], False, writes)])
            damaged.flush()
            damaged.written_database().compact_range(None, None)
