"""Discarding the columns for an erasure waits for the killed process without blocking, and for a limited time."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from frontend.columnar import store


def test_a_process_that_does_not_end(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work() -> None:
        columns, process = store.ColumnStore(Mock(observers=()), 1, int, None), Mock(spec=["kill", "poll"])
        columns._process, process.poll.return_value = process, None
        with monkeypatch.context() as patch, pytest.raises(TimeoutError):
            patch.setattr(store, "EXIT_SECONDS_MAX", 0.02)
            await columns.forget()
        again = asyncio.ensure_future(columns.forget())
        await asyncio.sleep(0.03)
        assert not again.done()
        process.poll.return_value = -9
        await again

    asyncio.run(work())
