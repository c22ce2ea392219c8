"""The `boreal fleet console` command, which opens the web console without a key to copy or a CA to install.

    browser ──HTTP on loopback──▶ this process ──TLS──▶ the API port of a working host

This process only copies bytes, and gives the other users of this machine nothing that the API port does not. The one
exception is the first request for a random path. Its response stores the access key in the tab, as signing in does.
"""

from __future__ import annotations

import asyncio
import contextlib
import hmac
import json
import os
import secrets
import threading
import webbrowser
from pathlib import Path
from typing import TYPE_CHECKING

import click

from deploy.tools.cli.discovery import fleet_client
from deploy.tools.cli.fleet_admin import data_option
from deploy.tools.cli.options import option
from journal import system
from journal.errors import BorealError

if TYPE_CHECKING:
    from deploy.control.service.client import ServiceClient

CONNECTIONS_MAX = 64
CONNECT_SECONDS_MAX = 5.0
REQUEST_SECONDS_MAX = 30.0
"""How long a connection may wait before its first request. Browsers open some in advance."""
CHUNK_BYTES = 64 << 10
_SIGN_IN = b"GET /sign-in/"

type Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@click.command()
@data_option
@option("--port", type=click.IntRange(0, 65535), help="Local port [default: any free one].")
@click.option("--no-browser", is_flag=True, help="Only print the link.")
def console(data: Path | None, port: int | None, no_browser: bool) -> None:
    """Open the web console in a browser, signed in with the access key that the other commands use.

    The link works once. The command then forwards the browser's requests to a working host, until you press Ctrl-C.
    """
    # A wrong key or a fleet that is down should fail here, with a hint, and not in the browser.
    client = fleet_client(data)
    client.call("ListClusters", maxResults=1)
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(_Tunnel(client, opens_browser=not no_browser).run(port or 0))


class _Tunnel:
    def __init__(self, client: ServiceClient, *, opens_browser: bool) -> None:
        self._client = client
        self._opens_browser = opens_browser
        self._code = secrets.token_urlsafe(24).encode()
        self._is_code_used = False
        self._slots = asyncio.Semaphore(CONNECTIONS_MAX)

    async def run(self, port: int) -> None:
        async with await asyncio.start_server(self._accept, "127.0.0.1", port) as server:
            link = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/sign-in/{self._code.decode()}"
            click.echo(f"the console is at {link}")
            click.echo("the link works once; the console needs this command until you press Ctrl-C")
            if self._opens_browser:  # A browser that runs in the terminal blocks its caller.
                threading.Thread(target=webbrowser.open, args=(link,), daemon=True).start()
            try:
                await asyncio.Future()
            finally:
                server.abort_clients()

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # Either side may close or stall at any time, and the browser reports that itself.
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, asyncio.LimitOverrunError):
            if self._slots.locked():
                return
            async with self._slots:
                head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), REQUEST_SECONDS_MAX)
                if head.startswith(_SIGN_IN):
                    writer.write(self._sign_in(head.removeprefix(_SIGN_IN).partition(b" ")[0], writer))
                else:
                    await self._forward(head, (reader, writer))

    def _sign_in(self, code: bytes, browser: asyncio.StreamWriter) -> bytes:
        # On Linux, every user can read the link in the browser's command line, and might use it first.
        if self._opens_browser and system.IS_LINUX:
            ports = [browser.get_extra_info(end)[1] for end in ("peername", "sockname")]
            if system.user_of_loopback_client(*ports) != os.geteuid():
                message = "The browser belongs to another user. Run `boreal fleet console --no-browser` for a link."
                return _response("403 Forbidden", "text/plain", message)

        if self._is_code_used or not hmac.compare_digest(code, self._code):
            return _response("403 Forbidden", "text/plain", "The link is used up. Run `boreal fleet console` again.")
        self._is_code_used = True

        account = {"role": "admin", "database": "postgres", "keyId": self._client.key_id, "secret": self._client.secret}
        literal = json.dumps(json.dumps(account)).replace("<", "\\u003c")
        script = f'sessionStorage.setItem("account", {literal}); location.replace("/");'
        return _response(
            "200 OK", "text/html", f'<!doctype html><link rel="icon" href="data:,"><script>{script}</script>'
        )

    async def _forward(self, head: bytes, browser: Stream) -> None:
        try:
            host = await self._connect()
        except (OSError, BorealError) as error:
            message = f"could not reach the fleet: {str(error) or 'timed out'}"
            browser[1].write(_response("502 Bad Gateway", "application/json", json.dumps({"message": message})))
            return

        host[1].write(head)
        pumps = [asyncio.create_task(_pump(browser[0], host[1])), asyncio.create_task(_pump(host[0], browser[1]))]
        try:
            await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for pump in pumps:
                pump.cancel()
            host[1].transport.abort()

    async def _connect(self) -> Stream:
        """Connect to the host that has worked so far, or else to another one."""
        try:
            return await self._connect_once()
        except OSError:
            self._client.chosen.clear()
            return await self._connect_once()

    async def _connect_once(self) -> Stream:
        address, port, tls, name = await asyncio.to_thread(self._client.api_endpoint)
        async with asyncio.timeout(CONNECT_SECONDS_MAX):
            return await asyncio.open_connection(address, port, ssl=tls, server_hostname=name if tls else None)


async def _pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):  # The caller closes both sides.
        while chunk := await reader.read(CHUNK_BYTES):
            writer.write(chunk)
            await writer.drain()


def _response(status: str, content_type: str, text: str) -> bytes:
    body = text.encode()
    headers = (
        f"HTTP/1.1 {status}\r\nContent-Type: {content_type}; charset=utf-8\r\nContent-Length: {len(body)}\r\n"
        "Cache-Control: no-store\r\nReferrer-Policy: no-referrer\r\nConnection: close\r\n\r\n"
    )
    return headers.encode() + body
