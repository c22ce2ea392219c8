"""An internal error restarts an optional background task, whereas damage stops the node."""

from __future__ import annotations

import asyncio

import pytest

from deploy.server.node import context
from journal.errors import CorruptData


def test_only_an_internal_error_restarts_the_task(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(context, "RESTART_SECONDS", 0)
    errors = iter([KeyError(16561), CorruptData("damaged")])

    async def work() -> None:
        raise next(errors)

    with pytest.raises(CorruptData):
        asyncio.run(context.keep_running(work))
    assert "KeyError: 16561" in caplog.text
