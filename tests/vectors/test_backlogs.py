"""Passing a commit to a table's vector indexes cannot be preempted, so its cost must not be rows times indexes.

Method: a store without a process is given events, and its function calls are counted.
"""

from __future__ import annotations

import cProfile
from types import SimpleNamespace
from typing import Any

import pytest

from frontend.vectors.store import VectorStore, _Loaded
from storage.encoding import keys

ROWS, INDEXES = 2000, 100


@pytest.mark.parametrize("part_count", [1, 2])
def test_no_index_handles_single_rows(part_count: int) -> None:
    view: Any = SimpleNamespace(store=SimpleNamespace(layers=()))
    store, low = VectorStore(view, 0), keys.prefix(1000, 0)
    indexes = store._by_prefix[low] = [_Loaded(view, 1000, serial, 0, 0, is_stale=False) for serial in range(INDEXES)]
    row_keys = [low + number.to_bytes(4) for number in range(ROWS)]
    events: list[Any] = [
        SimpleNamespace(
            commit_ts=7,
            part=part,
            more=part + 1 < part_count,
            writes=[(key, b"row", 0) for key in row_keys[part::part_count]],
        )
        for part in range(part_count)
    ]
    with cProfile.Profile() as profile:
        store._applied(events)
    for loaded in indexes:
        assert sorted([key for batch in loaded.backlog if isinstance(batch, list) for _, key, _ in batch]) == row_keys
    assert sum([entry.callcount for entry in profile.getstats()]) < ROWS * INDEXES / 4
