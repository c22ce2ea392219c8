"""A busy host keeps up with the nodes that connect to it. Method: count the iterations of its event loop."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from unittest.mock import MagicMock

import pytest

from deploy.control.fleet.port import FleetPort
from tests.deploy.control.fleet.one_host import context_with


def test_a_backlog_takes_few_iterations(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FleetPort, "_serve", lambda _, connected, __: connected.close())

    async def count_iterations() -> int:
        tasks, count = MagicMock(), 0
        accepting = asyncio.create_task(FleetPort(context_with(tasks=tasks), {}, str).accept(listening))
        while tasks.spawn.call_count < 100:
            count += 1
            await asyncio.sleep(0)
        accepting.cancel()
        return count

    with socket.create_server(("127.0.0.1", 0), backlog=128) as listening, contextlib.ExitStack() as clients:
        listening.setblocking(False)
        for _ in range(100):
            clients.enter_context(socket.create_connection(listening.getsockname()))
        assert 1 < asyncio.run(count_iterations()) < 50
