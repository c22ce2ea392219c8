"""The three ways by which a stream's lines reach a client. All have the same lines in the same order.

    NdjsonOutlet   a line is a line: curl -N, any program
    EventOutlet    server-sent events; a browser's EventSource comes again by itself, with the last `id` in Last-Event-ID
    SocketOutlet   a line is a WebSocket message

A call returns when the client's connection takes more. So who does not read is waited for, and nothing is kept for it but what one call has.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from aiohttp import WSCloseCode, WSMsgType, web

from frontend.http.errors import Refusal
from frontend.stream.jsonlines import Line

RETRY_MS = 1000
_HEADERS = {"Cache-Control": "no-store", "X-Accel-Buffering": "no", "X-Content-Type-Options": "nosniff"}
_CLOSE_SECONDS_MAX = 2.0
_REASON_BYTES_MAX = 123


class Outlet(Protocol):
    """A way to a client."""

    @property
    def response(self) -> web.StreamResponse:
        """What aiohttp is to be given in the end."""

    async def open(self, request: web.Request) -> None:
        """Begin the answer."""

    async def send(self, lines: Sequence[Line]) -> None:
        """Some lines."""

    async def send_heartbeat(self, line: Line) -> None:
        """The same for a heartbeat."""

    async def close(self, refusal: Refusal | None) -> None:
        """The end, with its reason if something is wrong. Without one the client had better ask another node, or again."""


class NdjsonOutlet:
    """See the module's text."""

    def __init__(self) -> None:
        self.response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson", **_HEADERS})

    async def open(self, request: web.Request) -> None:
        """See `Outlet`, like the others."""
        self.response.force_close()
        await self.response.prepare(request)

    async def send(self, lines: Sequence[Line]) -> None:
        """HOT."""
        await self.response.write(b"".join([line.body + b"\n" for line in lines]))

    async def send_heartbeat(self, line: Line) -> None:
        """A line like the others."""
        await self.send((line,))

    async def close(self, refusal: Refusal | None) -> None:
        """With a line for what is wrong."""
        if refusal is not None:
            await self.response.write(refusal.body + b"\n")
        await self.response.write_eof()


class EventOutlet:
    """See the module's text."""

    def __init__(self) -> None:
        self.response = web.StreamResponse(headers={"Content-Type": "text/event-stream", **_HEADERS})

    async def open(self, request: web.Request) -> None:
        """See `Outlet`, like the others."""
        self.response.force_close()
        await self.response.prepare(request)
        await self.response.write(b"retry: %d\n\n" % RETRY_MS)

    async def send(self, lines: Sequence[Line]) -> None:
        """HOT."""
        await self.response.write(
            b"".join([b"id: %b\ndata: %b\n\n" % (line.cursor.encode(), line.body) for line in lines])
        )

    async def send_heartbeat(self, line: Line) -> None:
        """An event of its own type, for which there may be no listener; its `id` counts."""
        await self.response.write(b"event: heartbeat\nid: %b\ndata: %b\n\n" % (line.cursor.encode(), line.body))

    async def close(self, refusal: Refusal | None) -> None:
        """With an event `refusal`: `error` is what an EventSource calls a lost connection."""
        if refusal is not None:
            await self.response.write(b"event: refusal\ndata: %b\n\n" % refusal.body)
        await self.response.write_eof()


class SocketOutlet:
    """See the module's text."""

    def __init__(self) -> None:
        self.response: web.WebSocketResponse = web.WebSocketResponse(
            timeout=_CLOSE_SECONDS_MAX, compress=False, max_msg_size=4096
        )

    async def open(self, request: web.Request) -> None:
        """See `Outlet`, like the others."""
        await self.response.prepare(request)

    async def send(self, lines: Sequence[Line]) -> None:
        """HOT."""
        response = self.response
        for line in lines:
            await response.send_frame(line.body, WSMsgType.TEXT)

    async def send_heartbeat(self, line: Line) -> None:
        """A message like the others."""
        await self.send((line,))

    async def hear(self) -> None:
        """Answer the client's pings until it closes. Who says something is sent away: nobody would take notice."""
        message = await self.response.receive()
        if message.type in (WSMsgType.TEXT, WSMsgType.BINARY):
            await self.response.close(code=WSCloseCode.UNSUPPORTED_DATA, message=b"nothing is expected from the client")

    async def close(self, refusal: Refusal | None) -> None:
        """With a last message for what is wrong."""
        if refusal is None:
            await self.response.close(code=WSCloseCode.SERVICE_RESTART)
            return
        await self.response.send_frame(refusal.body, WSMsgType.TEXT)
        reason = refusal.message.encode()[:_REASON_BYTES_MAX].decode(errors="ignore")
        await self.response.close(code=WSCloseCode.POLICY_VIOLATION, message=reason.encode())


def outlet_of(request: web.Request) -> Outlet:
    """What the client asks for."""
    if request.headers.get("Upgrade", "").lower() == "websocket":
        return SocketOutlet()
    accepted = [kind.partition(";")[0].strip() for kind in request.headers.get("Accept", "").lower().split(",")]
    return EventOutlet() if "text/event-stream" in accepted else NdjsonOutlet()
