"""Clients that do not read cannot hold a host's memory and its places for proxied connections.

Method: run the proxy's copying between socket pairs, of which the test plays the other ends.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import sqlite3
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from deploy.control import machine
from deploy.control.fleet import proxy
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.tasks import Tasks
from deploy.control.service.channel import Client
from deploy.control.service.clusters import Cluster
from frontend.errors import SqlError
from journal.frames import write_frame
from tests.deploy.control.fleet.one_host import context_with


@pytest.mark.timeout(120)
def test_stalled_connections_displace_those_of_their_own_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine.current, "descriptor_limit", lambda: 64)  # 8 connections, of which 4 may be stalled

    async def attack(stack: contextlib.ExitStack) -> None:
        async def hand_over(_: str, end: socket.socket, __: Client) -> None:
            stack.enter_context(end.dup())

        context = context_with(store=Mock(), supervisor=Mock(hand_over=AsyncMock(side_effect=hand_over)))
        host, tasks = proxy.Proxy(context, Mock()), []
        host.caught_up.set()
        for address in ["10.0.0.1"] + 5 * ["10.0.0.2"]:
            near, far = [await asyncio.open_connection(sock=each) for each in socket.socketpair()]
            stack.callback(far[1].transport.abort)
            write_frame(far[1], msgspec.msgpack.encode(("host", "cluster", Client(address, 1, "https"))))
            far[1].write(bytes(8 << 20))
            tasks.append(asyncio.create_task(host.serve(*near)))
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        assert not tasks[0].done()
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    async def run() -> None:
        with contextlib.ExitStack() as stack:
            await attack(stack)

    asyncio.run(run())


def test_a_restarted_host_takes_no_proxied_client_before_it_knows_of_revocations() -> None:
    async def run() -> None:
        hand_over = AsyncMock()
        host = proxy.Proxy(context_with(store=Mock(), supervisor=Mock(hand_over=hand_over)), Mock())
        near, far = [await asyncio.open_connection(sock=each) for each in socket.socketpair()]
        with contextlib.closing(far[1]):
            write_frame(far[1], msgspec.msgpack.encode(("host", "cluster", Client("10.0.0.1", 1, "tls"))))
            serving = asyncio.create_task(host.serve(*near))
            await asyncio.sleep(0.1)
            hand_over.assert_not_called()
            host.caught_up.set()
            await serving
            hand_over.assert_awaited_once()

    asyncio.run(run())


@pytest.mark.parametrize("outcome", ["ended", "unchanged", "no quorum", "full disk", "silent"])
def test_clients_of_a_clone_share_one_read_of_the_state_and_wait_for_a_limited_time(
    outcome: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxy, "CONNECT_SECONDS_MAX", 0.05 if outcome == "silent" else 600)
    clusters = {"c": Cluster(identifier="c", account="1", status="CREATING")}

    async def refresh() -> None:
        await asyncio.sleep(600 if outcome == "silent" else 0)
        if error := {"no quorum": Unavailable(outcome), "full disk": sqlite3.OperationalError(outcome)}.get(outcome):
            raise error
        if outcome == "ended":
            clusters["c"] = msgspec.structs.replace(clusters["c"], status="FAILED")

    async def connect(host: proxy.Proxy) -> None:
        with pytest.raises(SqlError, match=f"status is {'FAILED' if outcome == 'ended' else 'CREATING'}"):
            await host.hand_over("c", Mock(), Mock())

    async def run() -> None:
        tasks = Tasks()
        host = proxy.Proxy(context_with(state=control.state, control=control, tasks=tasks), Mock())
        tasks.start()
        await asyncio.sleep(0)
        await asyncio.gather(*[connect(host) for _ in range(50)])
        await tasks.close()

    control = Mock(state=Mock(clusters=clusters), refresh=AsyncMock(side_effect=refresh))
    asyncio.run(run())
    control.refresh.assert_awaited_once()
