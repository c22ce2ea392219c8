"""Requests, replies and failures on channels over loopback."""

from __future__ import annotations

import asyncio

import pytest

from journal.configuration import Peer
from journal.remote.channel import Endpoint
from journal.runtime.host import real_environment
from loadtest.target import free_port


def test_requests_in_both_directions_and_refusals() -> None:
    async def run() -> None:
        port = free_port()
        server, client = (Endpoint(real_environment(), "shop", name, "north") for name in ("s1", "g1"))
        held = []
        server.serve("double", int, lambda channel, number, reply: reply(2 * number))
        server.serve("hold", int, lambda channel, number, reply: held.append(channel))
        client.serve("name", int, lambda channel, _, reply: reply(channel.name))
        await server.listen("127.0.0.1", port)
        with pytest.raises(ConnectionRefusedError, match="belongs to s1"):
            await client.connect(Peer("s2", "127.0.0.1", port))
        with pytest.raises(ConnectionRefusedError, match="belongs to cluster other"):
            await Endpoint(real_environment(), "other", "g2", "").connect(Peer("s1", "127.0.0.1", port))
        channel = await client.connect(Peer("s1", "127.0.0.1", port))
        unanswered = asyncio.ensure_future(channel.call("hold", 0, int))
        assert await asyncio.gather(*(channel.call("double", each, int) for each in range(3))) == [0, 2, 4]
        assert await held[0].call("name", 0, str) == "s1"
        with pytest.raises(ConnectionError, match="did not answer"):
            await channel.call("unknown", 0, int)
        await server.close()
        with pytest.raises(ConnectionError, match="did not answer"):
            await unanswered
        with pytest.raises(ConnectionError, match="did not answer"):
            await channel.call("double", 1, int)
        await client.close()

    asyncio.run(run())
