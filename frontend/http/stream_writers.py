"""Stream writers for the three HTTP transports of the change stream. All send the same lines in the same order.

    NdjsonWriter     newline-delimited JSON, for `curl -N` or any program
    SseWriter        server-sent events; a browser's EventSource reconnects with the last `id` in Last-Event-ID
    WebSocketWriter  one WebSocket message per line

A send returns only when the connection can accept more data. A slow client therefore causes backpressure, and at most
one call's data is buffered for it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from aiohttp import WSCloseCode, WSMsgType, web

from frontend.http.errors import HttpError
from frontend.stream.jsonlines import Line

RETRY_MS = 1000
_HEADERS = {"Cache-Control": "no-store", "X-Accel-Buffering": "no", "X-Content-Type-Options": "nosniff"}
_CLOSE_SECONDS_MAX = 2.0
_REASON_BYTES_MAX = 123


class StreamWriter(Protocol):
    """A writer that sends change stream lines to one HTTP client."""

    @property
    def response(self) -> web.StreamResponse:
        """Return the response that the aiohttp handler must return."""

    async def open(self, request: web.Request) -> None:
        """Start the response by sending its headers."""

    async def send(self, lines: Sequence[Line]) -> None:
        """Send `lines` in order, waiting if the client is slow."""

    async def send_heartbeat(self, line: Line) -> None:
        """Send a heartbeat line."""

    async def close(self, refusal: HttpError | None) -> None:
        """End the stream, reporting `refusal` if there is one.

        If `refusal` is None, the client should reconnect, to this node or another one.
        """


class NdjsonWriter:
    """Writes the stream as newline-delimited JSON."""

    def __init__(self) -> None:
        self.response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson", **_HEADERS})

    async def open(self, request: web.Request) -> None:
        """Send the response headers."""
        self.response.force_close()
        await self.response.prepare(request)

    async def send(self, lines: Sequence[Line]) -> None:
        """Send the lines in a single write. Hot path."""
        await self.response.write(b"".join([line.body + b"\n" for line in lines]))

    async def send_heartbeat(self, line: Line) -> None:
        """Send the heartbeat as an ordinary line."""
        await self.send((line,))

    async def close(self, refusal: HttpError | None) -> None:
        """End the response, with a final line for the error if there is one."""
        if refusal is not None:
            await self.response.write(refusal.body + b"\n")
        await self.response.write_eof()


class SseWriter:
    """Writes the stream as server-sent events (SSE)."""

    def __init__(self) -> None:
        self.response = web.StreamResponse(headers={"Content-Type": "text/event-stream", **_HEADERS})

    async def open(self, request: web.Request) -> None:
        """Send the response headers and the reconnection delay."""
        self.response.force_close()
        await self.response.prepare(request)
        await self.response.write(b"retry: %d\n\n" % RETRY_MS)

    async def send(self, lines: Sequence[Line]) -> None:
        """Send one event per line, with the line's cursor as its `id`. Hot path."""
        await self.response.write(
            b"".join([b"id: %b\ndata: %b\n\n" % (line.cursor.encode(), line.body) for line in lines])
        )

    async def send_heartbeat(self, line: Line) -> None:
        """Send a `heartbeat` event. Its `id` updates Last-Event-ID even if the client does not listen for it."""
        await self.response.write(b"event: heartbeat\nid: %b\ndata: %b\n\n" % (line.cursor.encode(), line.body))

    async def close(self, refusal: HttpError | None) -> None:
        """End the response, with a `refusal` event for the error if there is one.

        The event is not named `error`, because EventSource uses that name for a lost connection.
        """
        if refusal is not None:
            await self.response.write(b"event: refusal\ndata: %b\n\n" % refusal.body)
        await self.response.write_eof()


class WebSocketWriter:
    """Writes the stream to a WebSocket, one text message per line."""

    def __init__(self) -> None:
        self.response: web.WebSocketResponse = web.WebSocketResponse(
            timeout=_CLOSE_SECONDS_MAX, compress=False, max_msg_size=4096
        )

    async def open(self, request: web.Request) -> None:
        """Complete the WebSocket handshake."""
        await self.response.prepare(request)

    async def send(self, lines: Sequence[Line]) -> None:
        """Send each line as a text message. Hot path."""
        response = self.response
        for line in lines:
            await response.send_frame(line.body, WSMsgType.TEXT)

    async def send_heartbeat(self, line: Line) -> None:
        """Send the heartbeat as an ordinary message."""
        await self.send((line,))

    async def receive_until_closed(self) -> None:
        """Answer the client's pings until it closes the connection.

        If the client sends data, close the connection, because the data would otherwise be silently ignored.
        """
        message = await self.response.receive()
        if message.type in (WSMsgType.TEXT, WSMsgType.BINARY):
            await self.response.close(code=WSCloseCode.UNSUPPORTED_DATA, message=b"nothing is expected from the client")

    async def close(self, refusal: HttpError | None) -> None:
        """Close the WebSocket, after a final message for the error if there is one."""
        if refusal is None:
            await self.response.close(code=WSCloseCode.SERVICE_RESTART)
            return
        await self.response.send_frame(refusal.body, WSMsgType.TEXT)
        reason = refusal.message.encode()[:_REASON_BYTES_MAX].decode(errors="ignore")
        await self.response.close(code=WSCloseCode.POLICY_VIOLATION, message=reason.encode())


def writer_for(request: web.Request) -> StreamWriter:
    """Return the stream writer selected by the request's Upgrade and Accept headers."""
    if request.headers.get("Upgrade", "").lower() == "websocket":
        return WebSocketWriter()
    accepted = [kind.partition(";")[0].strip() for kind in request.headers.get("Accept", "").lower().split(",")]
    return SseWriter() if "text/event-stream" in accepted else NdjsonWriter()
