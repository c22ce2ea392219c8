"""Tests of the limits that all HTTP listeners share.

Goal: no client can monopolize the event loop, keep a descriptor, or hold memory that is not counted.

Method: aiohttp runs in this process on loopback. The tests count frames, requests and bytes per event loop iteration.
They call `data_received` themselves, so that the kernel does not decide how input is split.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from itertools import count

import pytest
import uvloop
from aiohttp import web

from frontend.http import pacing
from frontend.http.connections import CONNECTIONS, SLICE_BYTES, Handler, HttpConnection, HttpConnections

GET = b"GET / HTTP/1.1\r\nHost: localhost\r\n"
UPGRADE = GET + (
    b"Upgrade: websocket\r\nConnection: upgrade\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)
COOKIE = b"Cookie: " + b"a" * 8000 + b"\r\n"


@pytest.fixture(autouse=True)
def one_slice_per_iteration(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacing, "perf_counter", count().__next__)


@asynccontextmanager
async def serving(handler: Handler, *inputs: bytes) -> AsyncIterator[list[tuple[asyncio.Transport, HttpConnection]]]:
    """Yield the server's end of one connection per input. The clients never read."""
    connections, application = HttpConnections(None, 100), web.Application()
    connections.install(application)
    application.router.add_get("/", handler)
    runner = web.AppRunner(application, handler_cancellation=True)
    await runner.setup()
    protocols, accepted, accept = runner.server, [], asyncio.get_running_loop().connect_accepted_socket
    assert protocols is not None
    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as stack:
        for _ in inputs:
            stack.enter_context(socket.create_connection(listener.getsockname()))
            accepted.append(await accept(lambda: connections.admit(protocols()), listener.accept()[0]))
        for (transport, connection), data in zip(accepted, inputs, strict=True):
            stack.callback(transport.abort)
            connection.data_received(data)
        yield accepted
    await runner.cleanup()


async def iterate(after_each: Callable[[], object] = int) -> None:
    for _ in range(2000):
        await asyncio.sleep(0)
        after_each()


@pytest.mark.parametrize("frame", [b"\x82\x00", b"\x89\x00", b"\x82\x80\0\0\0\0"], ids=["empty", "ping", "masked"])
def test_tiny_frames_are_paced_across_connections(frame: bytes) -> None:
    counts = [0]

    async def handle(request: web.Request) -> web.StreamResponse:
        response = web.WebSocketResponse(autoping=False)
        await response.prepare(request)
        async for _ in response:
            counts[-1] += 1
        return response

    async def run() -> None:
        async with serving(handle, *[UPGRADE + frame * size for size in [20_000] + [500] * 20]):
            await iterate(lambda: counts.append(0))

    uvloop.run(run())
    assert sum(counts) == 30_000
    assert max(counts) <= 3 * SLICE_BYTES // len(frame)


def test_pipelined_requests_are_parsed_one_ahead() -> None:
    queued = []

    async def handle(request: web.Request) -> web.StreamResponse:
        for _ in range(20):
            await asyncio.sleep(0)
        queued.append(len(request.protocol._messages))
        return web.Response()

    async def run() -> None:
        async with serving(handle, (GET + COOKIE + b"\r\n") * 30):
            await iterate()

    uvloop.run(run())
    assert queued == [1] * 29 + [0]


def test_headers_have_a_total_limit() -> None:
    async def handle(_: web.Request) -> web.StreamResponse:
        return web.Response()

    async def run() -> None:
        async with serving(handle, GET + COOKIE * 4 + b"\r\n", GET + COOKIE * 5) as accepted:
            await iterate()
            assert [transport.is_closing() for transport, _ in accepted] == [False, True]

    uvloop.run(run())


def test_a_body_waits_for_its_handler_and_counts_until_the_request_ends() -> None:
    may_read, size = asyncio.Event(), 1_000_000

    async def handle(request: web.Request) -> web.StreamResponse:
        request.app[CONNECTIONS].mark_authenticated(request, int)
        await may_read.wait()
        await request.read()
        return web.Response()

    async def run() -> None:
        async with serving(handle, GET + b"Content-Length: %d\r\n\r\n" % (size + 1) + bytes(size)) as accepted:
            transport, connection = accepted[0]
            await iterate()
            assert connection.held_bytes >= size > connection.fed_bytes
            assert not transport.is_reading()
            may_read.set()
            await iterate()
            assert connection.held_bytes >= size
            assert transport.is_reading()
            connection.data_received(b"x")
            await iterate()
            assert connection.held_bytes == 0

    uvloop.run(run())


def test_a_connection_that_closes_with_unsent_output_can_be_evicted() -> None:
    ports = []

    async def handle(request: web.Request) -> web.StreamResponse:
        ports.append(request.app[CONNECTIONS])
        ports[0].mark_authenticated(request, int)
        assert request.transport is not None
        request.transport.write(bytes(32 << 20))
        request.transport.close()
        return web.Response()

    async def run() -> None:
        async with serving(handle, GET + b"\r\n"):
            await iterate()
            assert ports[0].present
            ports[0].pending.displace()
            await iterate()
            assert not ports[0].present

    uvloop.run(run())


def test_a_lost_upgrade_logs_no_traceback(caplog: pytest.LogCaptureFixture) -> None:
    async def handle(request: web.Request) -> web.StreamResponse:
        assert request.transport is not None
        request.transport.abort()
        response = web.WebSocketResponse()
        await response.prepare(request)
        return response

    async def run() -> None:
        async with serving(handle, UPGRADE):
            await iterate()

    uvloop.run(run())
    assert "Traceback" not in caplog.text
