"""Requests, replies and failures on channels over loopback."""

from __future__ import annotations

import asyncio

import pytest

from journal.channel import Endpoint, Kind, encode
from journal.configuration import Peer
from journal.runtime.host import real_environment
from loadtest.target import free_port

DOUBLE = Kind[int, int]("double")
HOLD = Kind[int, int]("hold")
NAME = Kind[int, str]("name")
UNKNOWN = Kind[int, int]("unknown")


def test_requests_in_both_directions_and_refusals() -> None:
    async def run() -> None:
        port = free_port()
        server, client = (Endpoint(real_environment(), "shop", name, "north") for name in ("s1", "g1"))
        held = []
        server.serve(DOUBLE, lambda channel, number, reply: reply(2 * number))
        server.serve(HOLD, lambda channel, number, reply: held.append(channel))
        client.serve(NAME, lambda channel, _, reply: reply(channel.name))
        await server.listen("127.0.0.1", port)
        with pytest.raises(ConnectionRefusedError, match="belongs to s1"):
            await client.connect(Peer("s2", "127.0.0.1", port))
        with pytest.raises(ConnectionRefusedError, match="belongs to cluster other"):
            await Endpoint(real_environment(), "other", "g2", "").connect(Peer("s1", "127.0.0.1", port))
        with pytest.raises(ConnectionRefusedError, match="control characters"):
            await Endpoint(real_environment(), "other", "g2\nforged", "").connect(Peer("s1", "127.0.0.1", port))
        channel = await client.connect(Peer("s1", "127.0.0.1", port))
        unanswered = asyncio.ensure_future(channel.call(HOLD, 0))
        assert await asyncio.gather(*(channel.call(DOUBLE, each) for each in range(3))) == [0, 2, 4]
        assert await held[0].call(NAME, 0) == "s1"
        with pytest.raises(ConnectionError, match="did not answer"):
            await channel.call(UNKNOWN, 0)
        await server.close()
        with pytest.raises(ConnectionError, match="did not answer"):
            await unanswered
        with pytest.raises(ConnectionError, match="did not answer"):
            await channel.call(DOUBLE, 1)
        await client.close()

    asyncio.run(run())


def test_only_their_replies_answer_probes() -> None:
    async def run() -> None:
        port = free_port()
        server, client = (Endpoint(real_environment(), "shop", name, "north") for name in ("s1", "g1"))
        server.serve(DOUBLE, lambda channel, number, reply: reply(2 * number))
        await server.listen("127.0.0.1", port)
        channel = await client.connect(Peer("s1", "127.0.0.1", port))
        for _ in range(3):
            channel.probe(2)
            await channel.call(DOUBLE, 1)  # Its reply follows that to the probe.
            assert not channel.unanswered_probes_count

        for _ in range(3):
            assert not channel.is_closed
            channel._take(encode(()))  # an old heartbeat
            channel.probe(2)
        assert channel.is_closed
        await server.close()
        await client.close()

    asyncio.run(run())
