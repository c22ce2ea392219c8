"""A host wakes the sleeping clusters whose history is too large for its disk. Method: made-up sizes."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, MagicMock

import pytest

from deploy.control.service import metering
from deploy.control.service.clusters import Cluster
from deploy.control.service.metering import Metering

MB = 1 << 20


def test_the_largest_history_is_first_and_none_is_woken_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metering, "TRIM_SECONDS", 0)
    monkeypatch.setattr(metering, "Ledger", MagicMock())
    monkeypatch.setattr(Metering, "measure", AsyncMock(side_effect=[*[None] * 10, EOFError]))
    sizes = {"small": 90 * MB, "large": 200 * MB, "largest": 300 * MB, "running": 400 * MB}
    records = {name: Cluster(identifier=name, account="1", status="ACTIVE") for name in sizes}
    store, supervisor = MagicMock(all=records.values, get=records.get), MagicMock(is_running="running".__eq__)
    store.accounts.is_limited.return_value, store.accounts.size.return_value.size_bytes = False, MB
    host = Metering(MagicMock(), store, supervisor, MagicMock(), MagicMock())
    host._file_bytes, host._room_bytes, host._own = sizes, 100 * MB, {"running": MagicMock()}
    with pytest.raises(EOFError):
        asyncio.run(host._trim_sleepers())
    assert [call.args for call in supervisor.awake.call_args_list] == [("largest",), ("large",)]
