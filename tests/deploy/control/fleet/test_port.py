"""A busy host keeps up with the nodes that connect to it. Method: count the iterations of its event loop."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from unittest.mock import MagicMock

import pytest

from deploy.control.fleet.port import FleetPort
from journal.raft.listener import accept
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


def test_a_connection_that_arrives_as_the_listener_stops_is_left_alone() -> None:
    async def cancel_after(iteration_count: int) -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        accepting = asyncio.create_task(accept(listening))
        await asyncio.sleep(0)
        with socket.create_connection(listening.getsockname()):
            for _ in range(iteration_count):
                await asyncio.sleep(0)
            accepting.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                connected, _ = await accepting
                connected.close()

    errors: list[object] = []
    for count in range(4):
        with socket.create_server(("127.0.0.1", 0)) as listening:
            listening.setblocking(False)
            asyncio.run(cancel_after(count))
    assert not errors
