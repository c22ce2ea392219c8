"""A scan at an old snapshot must not lose a row that moves to the history store while the scan runs."""

from __future__ import annotations

from pathlib import Path

from journal.event import Event, WriteKind
from storage.encoding import keys
from storage.mvcc.scans import SKIP_LIMIT
from storage.view import StorageView


def test_a_scan_seeks_in_the_state_at_its_start(tmp_path: Path) -> None:
    view, low = StorageView(tmp_path / "view"), keys.prefix(1000, 0)
    first, hot = low + b"a", low + b"b"
    written = [(first, WriteKind.INSERT), (hot, WriteKind.INSERT), (first, WriteKind.UPDATE)]
    written += [(hot, WriteKind.UPDATE)] * (SKIP_LIMIT + 5)  # so many that the scan seeks past them
    for position, (key, kind) in enumerate(written, 1):
        writes = [(key, b"%d" % position, int(kind))]
        view.apply([Event(position, position * 10, position, (0, "", ""), [], [], 0, False, [], False, writes)])
    assert view.move_to_history(35)
    scan = view.store.scan(low, keys.successor(low), 20)
    assert view.move_to_history(view.snapshot + 1)
    found = []
    while not scan.done:
        found += scan.fetch(10)
    assert found == [(first, b"1"), (hot, b"2")]
    del scan
    view.close()
