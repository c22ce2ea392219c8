"""Discarding the columns for an erasure waits for the killed process without blocking, and for a limited time."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from frontend.columnar import store
from frontend.offload.child_process import ChildProcess


def test_a_process_that_does_not_end(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work() -> None:
        columns, process = store.ColumnStore(Mock(observers=()), 1, int, None), ChildProcess(0, Mock())
        columns._process = process
        monkeypatch.setattr(process, "send_signal", Mock())
        monkeypatch.setattr(process, "has_exited", lambda: process.status is not None)
        with monkeypatch.context() as patch, pytest.raises(TimeoutError):
            patch.setattr(store, "EXIT_SECONDS_MAX", 0.02)
            await columns.forget()
        again = asyncio.ensure_future(columns.forget())
        await asyncio.sleep(0.03)
        assert not again.done()
        process.status = -9
        await again

    asyncio.run(work())
