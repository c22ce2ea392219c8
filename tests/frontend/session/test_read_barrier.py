"""Tests that a statement waits for a read barrier exactly if it takes a snapshot and cannot share the last barrier.

Method: a real node and a real session on one connection, with a transport that collects the output, and read barriers
that the test completes.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import uvloop

from deploy.server.config import Config
from deploy.server.node.server import Node
from frontend.errors import SqlError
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
        assert node.services is not None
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
        self.connection.start(partial(open_session, node.services), b"")
        session = self.connection.session
        assert session is not None
        node.services.backend = replace(node.services.backend, reads=self.barriers)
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

    async def count_barriers(self, data: bytes, failing: int = 0) -> int:
        """Send `data`, complete each barrier that it requests, and return their number. Number `failing` fails."""
        count, awaited = 0, max(data.count(SYNC), 1)
        await self.send(data)
        while self.kinds().count("Z") < awaited:
            if self.barriers.asked:
                count += 1
                self.barriers.answer(SqlError("57P03", "there is no majority") if count == failing else None)
            await asyncio.sleep(0.001)
        assert failing or "E" not in self.kinds(), self.transport.written
        return count

    def kinds(self) -> str:
        data, kinds = self.transport.written, ""
        while data:
            kinds += chr(data[0])
            data = data[1 + struct.unpack("!I", data[1:5])[0] :]
        return kinds


def run(directory: Path, work: Callable[[Client], Awaitable[None]]) -> None:
    async def main() -> None:
        node = Node(Config.of(data_directory=str(directory / "data"), pg_port=0, http_port=0))
        await node.start()
        client = Client(node)
        # The count includes the ReadyForQuery that ends connection startup.
        await client.send(message(b"Q", b"create table t (a int primary key, b int)\0"), 2)
        await client.send(message(b"Q", b"insert into t values (1, 0)\0"), 1)
        for name, sql in (
            ("begin", "begin isolation level repeatable read"),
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
            # BEGIN takes no snapshot. Under REPEATABLE READ, only the first statement does.
            assert (await client.send(segment("begin")), barriers.asked) == ("2nCZ", [])
            assert await client.send(segment("write")) == ""
            barriers.answer()
            await asyncio.sleep(0.01)
            assert client.kinds() == "2nCZ"
            assert (await client.send(segment("read")), barriers.asked) == ("2TDCZ", [])
            assert (await client.send(segment("commit"), 1), barriers.asked) == ("2nCZ", [])
            barriers.waits = False

    run(tmp_path, work)


def query(sql: str) -> bytes:
    return message(b"Q", sql.encode() + b"\0")


SETUP = """
create table child (a int references t deferrable initially deferred);
create function run(first text) returns int language plpgsql as $$ declare n int; begin
  execute first; select b into n from t; select b into n from t; return n;
end $$"""

BARRIERS = [
    (query("begin"), 0),
    (query("select b from t where a = 1"), 1),
    (query("select b from t where a = 1"), 1),  # with a cached plan
    *[(segment("read"), 1), (segment("write"), 1)] * 3,
    (segment("read") * 3, 1),
    (message(b"P", b"\0table t\0\0\0") + segment(""), 1),
    (query("create table copied as table t"), 1),
    (query("copy t to stdout"), 1),
    (query("declare d cursor for table t"), 1),
    (query("fetch d"), 0),
    (query("table t; table t"), 1),
    (query("select pg_sleep(0.001); table t"), 2),
    (query("select run('select') from generate_series(1, 5)"), 1),
    (query("select run('select pg_sleep(0.001)')"), 2),
    (query("select run('select clock_timestamp()')"), 2),
    (query("do 'begin perform pg_sleep(0.001); perform from t; perform from t; end'"), 2),
    (query("savepoint s; set work_mem = 1000"), 0),
    (query("set role none"), 1),
    (query("insert into child values (1)"), 1),
    (query("set constraints all immediate"), 1),
    (query("set constraints all deferred; insert into child values (1)"), 1),
    (segment("commit"), 1),
    (query("begin isolation level repeatable read; table t"), 1),
    (query("select run('select pg_sleep(0.001)')"), 0),
    (query("rollback; table t"), 1),
]


def test_every_read_committed_statement_has_a_barrier(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("frontend.wire.connection", "frontend.session.state.context"):
        monkeypatch.setattr(f"{module}.SHARED_SECONDS", 3600.0)
    # A statement that is slow, if only for a garbage collection, would wait for a forked worker and lose its barrier.
    monkeypatch.setattr("frontend.offload.watchdog.Watchdog.start", lambda *_: None)

    async def work(client: Client) -> None:
        await client.count_barriers(query(SETUP))
        client.barriers.waits = True
        assert [(data, await client.count_barriers(data)) for data, _ in BARRIERS] == BARRIERS
        assert await client.count_barriers(query("select pg_sleep(0.001); table t"), failing=2) == 2
        assert client.kinds() == "TDCEZ"
        client.barriers.waits = False

    run(tmp_path, work)
