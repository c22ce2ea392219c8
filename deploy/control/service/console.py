"""The web console on the API port, and the WebSocket through which its pages reach a cluster.

    browser ──WebSocket /console/sql/ID──▶ this process ──socket pair──▶ the cluster's process

The cluster authenticates the client as on the PostgreSQL port, and sees the browser's address, so the cluster's policy
applies. This process only copies bytes. It cannot hand over the client's socket as the router does, because that
carries HTTP and perhaps TLS.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial

from aiohttp import WSMsgType, web
from aiohttp.typedefs import Handler

from deploy.control import machine
from deploy.control.service.channel import Client
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.supervisor import Destinations
from frontend.errors import SqlError
from frontend.http.browsers import BrowserPolicy
from frontend.http.connections import HttpConnections
from frontend.http.web_console import Site, console_routes, front_page, is_browser
from frontend.wire.codec import messages

SESSIONS_MAX = 128
"""Limit on the sessions that have logged in, each of which takes two file descriptors of this process."""
MESSAGE_BYTES_MAX = 64 << 10
CLOSE_SECONDS_MAX = 2.0

_LOGGED_IN = messages.AUTHENTICATION_CLEARTEXT_PASSWORD + messages.AUTHENTICATION_OK


class ServiceConsole:
    """The console's routes on the API port."""

    def __init__(self, settings: ServiceSettings, supervisor: Destinations, connections: HttpConnections) -> None:
        self._settings = settings
        self._supervisor = supervisor
        self._connections = connections
        self._browsers = BrowserPolicy([settings.api_host])
        self._proxies: set[asyncio.Task[None]] = set()
        self._sessions: dict[web.WebSocketResponse, Callable[[], None]] = {}  # with the release of the slot

    @property
    def routes(self) -> list[web.RouteDef]:
        """Return the routes. They refuse pages of other origins, which the signed operations need not do."""
        settings = self._settings
        site = Site(
            profile=settings.profile, region=settings.region, zone=settings.zone, is_fleet=bool(settings.fleet_host)
        )
        routes = [
            web.get("/", _index),
            web.get("/console/sql/{identifier}", self._proxy),
            *console_routes(lambda _: site),
        ]
        return [web.get(route.path, partial(self._guard, route.handler)) for route in routes]

    async def close(self, _: web.Application) -> None:
        """End all WebSockets (aiohttp's `on_shutdown` signal)."""
        for proxy in self._proxies:
            proxy.cancel()

    async def _guard(self, handler: Handler, request: web.Request) -> web.StreamResponse:
        if self._settings.api_uses_tls and not request.secure:
            raise web.HTTPForbidden(text="TLS is required: use a URL that starts with https://\n")
        return await self._browsers.refuse_foreign(request, handler)

    async def _proxy(self, request: web.Request) -> web.StreamResponse:
        # aiohttp refuses a message of exactly `max_msg_size` bytes.
        client = web.WebSocketResponse(timeout=CLOSE_SECONDS_MAX, max_msg_size=MESSAGE_BYTES_MAX + 1, compress=False)
        await client.prepare(request)
        if request.transport is None:
            return client
        address, port = request.transport.get_extra_info("peername")[:2]
        here, there = machine.socket_pair()
        here.setblocking(False)
        # Both directions run from the start, so that a client that leaves does not keep waiting for its cluster.
        pumps = [
            asyncio.create_task(_to_cluster(client, here)),
            asyncio.create_task(
                self._to_client(request, client, here, there, Client(address, port, "plain", knows_scram=False))
            ),
        ]
        self._proxies.update(pumps)
        with here, there:
            try:
                await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
            finally:
                self._proxies.difference_update(pumps)
                if client in self._sessions:
                    self._sessions.pop(client)()
                for pump in pumps:
                    pump.cancel()
                await asyncio.wait(pumps)
        with contextlib.suppress(TimeoutError):  # no limit counts the connection until this handler returns
            await asyncio.wait_for(client.close(drain=False), CLOSE_SECONDS_MAX)
        return client

    async def _to_client(
        self,
        request: web.Request,
        client: web.WebSocketResponse,
        here: machine.Socket,
        there: machine.Socket,
        message: Client,
    ) -> None:
        """Hand `there` to the cluster, and copy the cluster's output from `here` until either side closes."""
        loop, first_bytes = asyncio.get_running_loop(), b""
        with contextlib.suppress(ConnectionError):  # either side has left
            try:
                with there:
                    await self._supervisor.hand_over(request.match_info["identifier"], there, message)
                while data := await loop.sock_recv(here, MESSAGE_BYTES_MAX):
                    first_bytes += data[: len(_LOGGED_IN) - len(first_bytes)]
                    if first_bytes == _LOGGED_IN and client not in self._sessions:
                        self._admit(request, client)
                    await client.send_bytes(data)
            except SqlError as error:
                await client.send_bytes(messages.error_response(error, severity="FATAL"))

    def _admit(self, request: web.Request, client: web.WebSocketResponse) -> None:
        """Move a client that has logged in from the port's limits to `SESSIONS_MAX`. Raise SqlError 53300 if full."""
        if len(self._sessions) >= SESSIONS_MAX:
            raise SqlError("53300", f"the console already has {SESSIONS_MAX} sessions", hint="Close some browser tabs.")
        identifier = request.match_info["identifier"]
        self._sessions[client] = self._supervisor.accounts.take_connection("console sessions", SESSIONS_MAX, identifier)
        self._connections.mark_authenticated(request, lambda: None)


async def _to_cluster(client: web.WebSocketResponse, here: machine.Socket) -> None:
    loop = asyncio.get_running_loop()
    async for frame in client:
        if frame.type is not WSMsgType.BINARY:
            return
        with contextlib.suppress(ConnectionError):  # the cluster has closed, and its last error may still be unread
            await loop.sock_sendall(here, frame.data)


async def _index(request: web.Request) -> web.Response:
    if is_browser(request):
        return front_page(request)
    return web.Response(
        text="This is the dsql API of `boreal serve`. Open this address in a browser for the console.\n"
    )
