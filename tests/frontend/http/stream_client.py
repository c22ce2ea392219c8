"""Minimal clients of /v1/stream, written as an application developer would write them."""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import AsyncIterator
from typing import Any

import aiohttp

from tests.server import Server

Line = dict[str, Any]

TRANSPORTS = ("ndjson", "events", "socket")


class Refused(Exception):
    """The server rejected the stream request.

    Attributes:
        status: The HTTP status code.
        error: The `error` object of the response body.
    """

    def __init__(self, status: int, body: str) -> None:
        super().__init__(f"{status} {body}")
        self.status = status
        self.error: Line = json.loads(body)["error"]


async def follow(
    server: Server,
    transport: str = "ndjson",
    *,
    auth: tuple[str, str] | None = None,
    tls: ssl.SSLContext | None = None,
    **parameters: str,
) -> AsyncIterator[Line]:
    """Yield the stream's lines, including heartbeats, until the stream ends or the connection breaks.

    `parameters` become the query string, with `begin` standing for `from`.
    """
    parameters = {"from" if name == "begin" else name: value for name, value in parameters.items()}
    url = f"http{'s' if tls else ''}://127.0.0.1:{server.http_port}/v1/stream"
    headers = {"Authorization": aiohttp.encode_basic_auth(*auth)} if auth else {}
    try:
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(), headers=headers) as session:
            if transport == "socket":
                async with session.ws_connect(url, params=parameters, max_msg_size=0, ssl=tls or True) as socket:
                    async for message in socket:
                        yield json.loads(message.data)
                return
            accept = "text/event-stream" if transport == "events" else "*/*"
            async with session.get(url, params=parameters, headers={"Accept": accept}, ssl=tls or True) as response:
                if response.status != 200:
                    raise Refused(response.status, await response.text())
                async for line in whole_lines(response):
                    if transport == "ndjson":
                        yield json.loads(line)
                    elif line.startswith(b"id: "):
                        identifier = line[4:].decode()
                    elif line.startswith(b"data: "):
                        told = json.loads(line[6:])
                        assert "error" in told or told["cursor"] == identifier
                        yield told
    except aiohttp.ClientConnectionError, aiohttp.ClientPayloadError:
        return


async def whole_lines(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    """Yield the complete lines of the response body, without a limit on their length."""
    rest = b""
    async for data, _ in response.content.iter_chunks():
        *lines, rest = (rest + data).split(b"\n")
        for line in lines:
            yield line


async def changes_until(lines: AsyncIterator[Line], last: str) -> list[Line]:
    """Return the changes of a `transaction` format stream, through the first one whose JSON contains `last`.

    Each change has the cursor of its line added.
    """
    found = []
    async for line in lines:
        for change in line.get("changes", ()):
            found.append({**change, "cursor": line["cursor"]})
            if last in json.dumps(change):
                await lines.aclose()  # type: ignore[attr-defined]
                return found
    raise AssertionError(f"the stream ended before {last}: {found[-3:]}")


def run(work: Any) -> Any:
    """Run the coroutine `work` with a timeout of one minute, and return its result."""

    async def bounded() -> Any:
        return await asyncio.wait_for(work, 60)

    return asyncio.run(bounded())
