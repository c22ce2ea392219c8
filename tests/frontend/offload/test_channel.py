"""The channel to a child process delivers whole messages in order, each with its own socket.

Method: both ends are in this process, with buffers so small that frames are split.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Iterator
from contextlib import closing

import msgspec
import pytest

from frontend.columnar import messages
from frontend.offload.channel import PICKLE, Channel

Ends = tuple[Channel, Channel]


@pytest.fixture
def ends() -> Iterator[Ends]:
    here, theirs = Channel.pair(PICKLE)
    here.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    theirs.setblocking(False)
    with closing(here), closing(Channel(theirs, PICKLE)) as there:
        yield here, there


def test_messages_stay_whole_with_small_buffers(ends: Ends) -> None:
    async def check(here: Channel, there: Channel) -> None:
        sent = [os.urandom(size) for size in (1, 65536, 0, 2, 3, 300000)]
        for message in sent:
            here.send(message)
        draining = asyncio.create_task(here.drain())
        await asyncio.sleep(0)
        assert not draining.done()
        assert [(await there.receive())[0] for _ in sent] == sent
        await draining
        here.send(bytes(65536))
        here.close()
        assert await there.receive() == (None, None)  # not a part of the message

    asyncio.run(check(*ends))


def test_an_offer_is_sent_completely_or_not_at_all(ends: Ends) -> None:
    async def check(here: Channel, there: Channel) -> None:
        with socket.socket() as client:
            assert here.offer("first")
            assert here.offer(bytes(65536), client)
            assert not here.offer("refused", client)
            assert await there.receive() == ("first", None)
            message, attached = await there.receive()
            assert message == bytes(65536)
            assert attached is not None
            with attached:
                assert os.path.sameopenfile(attached.fileno(), client.fileno())
        assert here.offer("last")
        assert await there.receive() == ("last", None)

    asyncio.run(check(*ends))


def test_the_last_message_of_a_process_that_has_left_input_unread(ends: Ends) -> None:
    here, there = ends
    here.send("unread")
    there.send("last")
    there.close()
    assert [here.read()[0], here.read()[0]] == ["last", None]
    here.send("discarded")
    assert not here.offer("refused")


def test_a_node_accepts_no_pickle_from_duckdb(ends: Ends) -> None:
    ends[0].send(messages.Answer())
    with pytest.raises(msgspec.DecodeError):
        Channel(ends[1].socket, messages.NODE_CODEC).read()
