"""Strong reads in the connection: only messages that need a snapshot wait for the read barrier, in order.

Method: a real connection with a stub session, a transport that collects the output, and read barriers that the test
completes.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable
from typing import Any

import pytest

from frontend.errors import SqlError
from frontend.evaluation.strong_reads import BarrierDone
from frontend.wire.cancellation import CancelRegistry
from frontend.wire.codec.limits import WireLimits
from frontend.wire.codec.messages import message
from frontend.wire.connection import PostgresConnection
from frontend.wire.session_contract import Startup
from frontend.wire.write_batching import WriteBatcher
from tests.frontend.wire.trivial_session import TrivialSession

QUERY = message(b"Q", b"select 1\0")
PARSE = message(b"P", b"s\0select 1\0\0\0")
PARSE_OTHER = message(b"P", b"other\0select 1\0\0\0")
BIND = message(b"B", b"\0s\0" + bytes(6))
DESCRIBE = message(b"D", b"P\0")
DESCRIBE_STATEMENT = message(b"D", b"Ss\0")
EXECUTE = message(b"E", bytes(5))
FLUSH = message(b"H", b"")
SYNC = message(b"S", b"")


class Barriers:
    """A StrongReads stub whose barriers are completed by the test."""

    path = "index"

    def __init__(self) -> None:
        self.waits = True
        self.asked: list[BarrierDone] = []

    def barrier(self, done: BarrierDone, accept: object = None) -> None:
        self.asked.append(done)

    def answer(self, error: SqlError | None = None) -> None:
        self.asked.pop(0)(error)


class Transport(asyncio.Transport):
    def __init__(self) -> None:
        super().__init__()
        self.written = b""
        self.is_read = True

    def pause_reading(self) -> None:
        self.is_read = False

    def resume_reading(self) -> None:
        self.is_read = True

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.written += data

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None: ...

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None: ...

    def get_write_buffer_size(self) -> int:
        return 0

    def close(self) -> None: ...


class Segments(TrivialSession):
    """A stub session that also executes whole extended-query batches on the fast path."""

    def run_extended_batch(self, body: bytes, described: bool, *, permitted: bool) -> bytes | None:
        if not permitted and self.transaction is None and self.reads.waits:
            return None
        self.log.append("segment")
        return b""


class Committing(TrivialSession):
    """A stub session in which every extended-query batch suspends, as if waiting for a commit."""

    def run_extended_batch(self, body: bytes, described: bool, *, permitted: bool) -> bytes | None:
        if not permitted:
            return None
        self.connection.suspend()
        return b""


class Connected:
    def __init__(
        self, factory: Callable[[Any], TrivialSession] = TrivialSession, limits: WireLimits | None = None
    ) -> None:
        self.transport = Transport()
        self.barriers = Barriers()
        self.connection = PostgresConnection(
            self.transport,
            Startup("postgres", "postgres"),
            1,
            CancelRegistry(),
            limits or WireLimits(),
            None,
            lambda _: None,
            WriteBatcher(asyncio.get_running_loop()),
        )

        def make(connection: Any) -> TrivialSession:
            self.session = factory(connection)
            self.session.reads = self.barriers
            return self.session

        self.connection.start(make, b"")

    async def send(self, data: bytes) -> str:
        """Send `data` and return the types of the messages that are received immediately."""
        self.connection.data_received(data)
        return await self.received()

    async def send_granted(self, data: bytes) -> str:
        """Send `data`, complete the single barrier that it requests, and return the types of the messages received."""
        assert await self.send(data) == ""
        self.barriers.answer()
        received = await self.received()
        assert self.barriers.asked == []
        return received

    async def received(self) -> str:
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        data, self.transport.written = self.transport.written, b""
        kinds = ""
        while data:
            kinds += chr(data[0])
            data = data[1 + struct.unpack("!I", data[1:5])[0] :]
        return kinds


def run(work: Callable[[], Any]) -> None:
    asyncio.run(work())


@pytest.fixture(autouse=True)
def _long_sharing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the number of barriers independent of the machine's speed."""
    monkeypatch.setattr("frontend.wire.connection.SHARED_SECONDS", 3600.0)


@pytest.fixture
def _early_replies(monkeypatch: pytest.MonkeyPatch) -> None:
    """Send replies without waiting for Sync, so that they show how far a pipeline has run."""
    monkeypatch.setattr("frontend.wire.connection.HELD_BYTES_MAX", -1)


def test_reading_resumes_after_a_pause_for_a_long_parameter() -> None:
    """The parameter arrives during a barrier wait. The buffer then empties, and the commit replies on the fast path."""

    async def work() -> None:
        client = Connected(Committing, WireLimits(pipeline_bytes_max=10))
        await client.received()
        assert await client.send(PARSE) == ""
        assert await client.send(BIND + DESCRIBE + EXECUTE + SYNC) == ""
        assert not client.transport.is_read
        for _ in range(2):  # one barrier for the Parse and one for the Bind, which arrived later
            client.barriers.answer()
            await client.received()
        client.connection.answer(message(b"C", b"INSERT 0 1\0"))
        assert (await client.received()).endswith("CZ")
        assert client.transport.is_read

    run(work)


@pytest.mark.parametrize("statement", [QUERY, BIND + DESCRIBE + EXECUTE + SYNC], ids=["simple", "extended"])
def test_completed_barrier_covers_one_statement_even_if_it_became_unnecessary(statement: bytes) -> None:
    """On the `clock` read path, the need for a barrier can change from one message to the next."""

    async def work() -> None:
        client = Connected()
        await client.received()
        await client.send_granted(PARSE + SYNC)
        await client.send(statement)
        assert len(client.barriers.asked) == 1
        client.barriers.waits = False
        client.barriers.answer()
        assert (await client.received()).endswith("Z")
        client.barriers.waits = True
        assert "Z" not in await client.send(statement)
        assert len(client.barriers.asked) == 1

    run(work)


def test_query_waits_for_its_barrier_and_blocks_later_messages() -> None:
    async def work() -> None:
        client = Connected()
        await client.received()
        assert await client.send(QUERY + QUERY) == ""
        assert await client.send(QUERY) == ""
        assert len(client.barriers.asked) == 1
        client.barriers.answer()
        assert await client.received() == "TDCZ"
        assert len(client.barriers.asked) == 1  # input has arrived since the first request
        client.barriers.answer()
        assert await client.received() == "TDCZTDCZ"
        client.barriers.waits = False
        assert await client.send(QUERY) == "TDCZ"

    run(work)


def test_barrier_failure_is_reported_as_the_message_error() -> None:
    async def work() -> None:
        client = Connected()
        await client.received()
        assert await client.send(QUERY + QUERY) == ""
        client.barriers.answer(SqlError("57P03", "there is no majority"))
        assert await client.received() == "EZ"
        client.barriers.answer()
        assert await client.received() == "TDCZ"
        assert await client.send(PARSE + BIND + EXECUTE + SYNC) == ""
        client.barriers.answer(SqlError("57P03", "there is no majority"))
        assert await client.received() == "EZ"
        assert client.barriers.asked == []

    run(work)


@pytest.mark.usefixtures("_early_replies")
def test_one_barrier_serves_the_statements_that_arrived_together() -> None:
    async def work() -> None:
        client = Connected()
        await client.received()
        assert await client.send_granted(PARSE + SYNC) == "1Z"
        assert await client.send_granted(BIND + DESCRIBE + EXECUTE + BIND + EXECUTE + SYNC) == "2TDC2DCZ"

    run(work)


def test_one_barrier_serves_a_parse_and_the_statement_that_came_with_it() -> None:
    async def work() -> None:
        client = Connected()
        await client.received()
        assert await client.send_granted(PARSE + BIND + DESCRIBE + EXECUTE + SYNC) == "12TDCZ"
        assert await client.send_granted(PARSE_OTHER + DESCRIBE_STATEMENT + SYNC) == "1tTZ"
        assert await client.send_granted(DESCRIBE_STATEMENT + SYNC) == "tTZ"

    run(work)


@pytest.mark.parametrize("end", [b"", FLUSH, SYNC], ids=["alone", "flushed", "synced"])
@pytest.mark.usefixtures("_early_replies")
def test_parse_barrier_does_not_cover_a_bind_sent_later(end: bytes) -> None:
    """The client may have learned of a commit on another node between the two messages."""

    async def work() -> None:
        client = Connected()
        await client.received()
        assert (await client.send_granted(PARSE + end)).startswith("1")
        assert await client.send_granted(BIND + EXECUTE + SYNC) == "2DCZ"

    run(work)


@pytest.mark.usefixtures("_early_replies")
def test_messages_received_during_a_parse_barrier_need_their_own() -> None:
    async def work() -> None:
        client = Connected()
        await client.received()
        assert await client.send(PARSE) == ""
        assert await client.send(BIND + EXECUTE + SYNC) == ""
        client.barriers.answer()
        assert await client.received() == "1"
        client.barriers.answer()
        assert await client.received() == "2DCZ"
        assert client.barriers.asked == []

    run(work)


@pytest.mark.usefixtures("_early_replies")
def test_bind_and_execute_sent_separately_need_separate_barriers() -> None:
    async def work() -> None:
        client = Connected()
        await client.received()
        await client.send_granted(PARSE + SYNC)
        assert await client.send_granted(BIND) == "2"
        assert await client.send_granted(EXECUTE + SYNC) == "DCZ"

    run(work)


def test_each_extended_query_batch_requests_a_barrier() -> None:
    async def work() -> None:
        client = Connected(Segments)
        await client.received()
        for _ in range(3):
            assert await client.send(BIND + DESCRIBE + EXECUTE + SYNC) == ""
            client.barriers.answer()
            assert await client.received() == "Z"
        assert client.session.log == ["segment"] * 3

    run(work)


@pytest.mark.parametrize("error", [None, SqlError("57P03", "too late")])
def test_barrier_result_after_disconnect_is_ignored(error: SqlError | None) -> None:
    async def work() -> None:
        client = Connected()
        await client.received()
        await client.send(QUERY)
        client.connection.connection_lost(None)
        client.barriers.answer(error)
        assert await client.received() == ""

    run(work)


def test_batch_inside_a_transaction_needs_no_barrier() -> None:
    async def work() -> None:
        client = Connected(Segments)
        await client.received()
        client.session.transaction = object()
        assert await client.send(BIND + DESCRIBE + EXECUTE + SYNC) == "Z"
        client.session.transaction = None
        assert await client.send_granted(BIND + DESCRIBE + EXECUTE + SYNC) == "Z"
        assert client.session.log == ["segment"] * 2

    run(work)
