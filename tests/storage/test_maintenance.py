"""Tests that a storage view that is mostly read gets rid of its level-0 files.

Method: a real storage view with one flushed file, and a lower number of reads after which it is compacted. RocksDB's
newest options file shows the number of files at which it compacts.
"""

from __future__ import annotations

import time
from contextlib import closing
from pathlib import Path

import pytest

from storage import maintenance
from storage.view import StorageView
from tests.storage.test_view import KEYS, events_of


def test_level_0_is_compacted_while_reads_prevail(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maintenance, "SEEKS_MIN", 3)
    with closing(StorageView(tmp_path / "view")) as view:
        level0 = maintenance.Level0Compaction(view)

        def trigger_after(seeks: int) -> str:
            for _ in range(seeks):
                assert view.store.get(KEYS[0], 20) == b"c"
            level0.adjust()
            options = max(view.path.glob("OPTIONS-*")).read_text()
            return options.partition("level0_file_num_compaction_trigger=")[2].split()[0]

        view.apply(events_of([{0: b"a", 1: b"b"}, {0: b"c"}]))
        view.flush()
        view.store.drop_caches()
        assert trigger_after(19) == "4"  # too few for two events
        assert trigger_after(2) == "4"
        assert trigger_after(3) == "1"
        while view.level0_files_count:
            time.sleep(0.01)
        assert trigger_after(3) == "4"
        assert view.store.get(KEYS[0], 10) == b"a"
