"""What a restore deletes from the system keys of a cluster with storage nodes."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from deploy.server.data.restored_ranges import map_writes
from storage.encoding.messages import ERASURE_KEY
from storage.ranges.range_map import DURABLE_KEY
from storage.view import StorageView
from tests.storage.test_view import event


def test_a_requested_erasure_survives(tmp_path: Path) -> None:
    with closing(StorageView(tmp_path)) as view:
        view.apply([event(1, [(ERASURE_KEY, b"time", 0), (DURABLE_KEY, b"position", 0)])])
        assert [key for key, _, _ in map_writes(view, {})] == [DURABLE_KEY]
