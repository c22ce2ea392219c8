"""Tests that an extended-query batch requests a strong read only if it would take a snapshot.

Method: a real node and a real session on one connection, with a transport that collects the output, and read barriers
that the test completes.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import uvloop

from deploy.config import Config
from deploy.node.server import Node
from frontend.session.protocol.startup import open_session
from frontend.wire.codec.limits import WireLimits
from frontend.wire.codec.messages import message
from frontend.wire.connection import PostgresConnection
from frontend.wire.session_contract import Startup
from frontend.wire.write_batching import WriteBatcher
from tests.frontend.wire.test_reads import Barriers, Transport

SYNC = message(b"S", b"")


def segment(name: str) -> bytes:
    bind = message(b"B", b"\0" + name.encode() + b"\0" + bytes(6))
    return bind + message(b"D", b"P\0") + message(b"E", bytes(5)) + SYNC


class Client:
    def __init__(self, node: Node) -> None:
        assert node.listener is not None
        assert node.gateway is not None
        self.transport = Transport()
        self.barriers = Barriers()
        self.barriers.waits = False
        startup = Startup("postgres", "postgres")
        self.connection = PostgresConnection(
            self.transport,
            startup,
            1,
            node.listener.registry,
            WireLimits(),
            None,
            lambda _: None,
            WriteBatcher(asyncio.get_running_loop()),
        )
        self.connection.start(partial(open_session, node.gateway), b"")
        session = self.connection.session
        assert session is not None
        session.reads = self.connection._reads = self.barriers

    async def send(self, data: bytes, awaited: int = 0) -> str:
        """Send `data`, and return the type codes of the reply messages.

        By default only the immediate replies are returned. With `awaited`, wait for that many ReadyForQuery messages.
        """
        self.transport.written = b""
        self.connection.data_received(data)
        for _ in range(500 if awaited else 2):
            await asyncio.sleep(0.01 if awaited else 0)
            if awaited and self.kinds().count("Z") == awaited:
                break
        return self.kinds()

    def kinds(self) -> str:
        data, kinds = self.transport.written, ""
        while data:
            kinds += chr(data[0])
            data = data[1 + struct.unpack("!I", data[1:5])[0] :]
        return kinds


def run(directory: Path, work: Callable[[Client], Awaitable[None]]) -> None:
    async def main() -> None:
        node = Node(Config(data_directory=str(directory / "data"), pg_port=0, http_port=0))
        await node.start()
        client = Client(node)
        # The count includes the ReadyForQuery that ends connection startup.
        await client.send(message(b"Q", b"create table t (a int primary key, b int)\0"), 2)
        await client.send(message(b"Q", b"insert into t values (1, 0)\0"), 1)
        for name, sql in (
            ("begin", "begin"),
            ("read", "select b from t where a = 1"),
            ("write", "update t set b = b + 1 where a = 1"),
            ("commit", "commit"),
        ):
            assert await client.send(message(b"P", f"{name}\0{sql}\0\0\0".encode()) + SYNC, 1) == "1Z"
        await work(client)
        await node.stop()

    uvloop.run(main())


def test_a_batch_requests_a_strong_read_only_when_it_takes_the_snapshot(tmp_path: Path) -> None:
    async def work(client: Client) -> None:
        barriers = client.barriers
        for _ in range(3):  # The first round collects the batch message by message; later rounds recognize it.
            assert await client.send(segment("read"), 1) == "2TDCZ"
            barriers.waits = True
            assert await client.send(segment("read")) == ""
            barriers.answer()
            await asyncio.sleep(0.01)
            assert client.kinds() == "2TDCZ"
            # BEGIN takes no snapshot. The first statement does, and later ones need no new read barrier.
            assert (await client.send(segment("begin")), barriers.asked) == ("2nCZ", [])
            assert await client.send(segment("write")) == ""
            barriers.answer()
            await asyncio.sleep(0.01)
            assert client.kinds() == "2nCZ"
            assert (await client.send(segment("read")), barriers.asked) == ("2TDCZ", [])
            assert (await client.send(segment("commit"), 1), barriers.asked) == ("2nCZ", [])
            barriers.waits = False

    run(tmp_path, work)
