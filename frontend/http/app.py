"""The node's HTTP server: liveness, readiness, status and metrics.

    GET /           the web console (`frontend.http.web_console`) for browsers, otherwise the list of endpoints
    GET /health     200 while the process is running
    GET /ready      200 if the node serves clients; 503 while it is draining, lacks disk space or has no quorum
    GET /status     the detailed status that `boreal status` prints, as one JSON object
    GET /metrics    Prometheus text format; the metrics are listed in deploy/server/monitoring/metrics.py
                    With ?history, the last hour of the console's charts as JSON
    GET /v1/stream  the change stream (CDC), for authenticated clients; see `frontend.http.streams`
    POST /sql       one SQL statement or transaction; see `frontend.http.sql`
    GET /v2         the PostgreSQL protocol over a WebSocket

The list, /status and /metrics require authentication (`frontend.http.auth`), except from a loopback address.
Pages of other origins are refused on all paths (`frontend.http.browsers`).
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Iterable, Sequence
from typing import Protocol
from urllib.parse import urlsplit

import msgspec
from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError
from aiohttp.typedefs import Handler
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.registry import Collector

from frontend.http.auth import Login
from frontend.http.browsers import BROWSERS, BrowserPolicy
from frontend.http.connections import HandedOver, HttpConnection, HttpConnections
from frontend.http.errors import HttpError
from frontend.http.lazy_listener import BACKLOG
from frontend.http.web_console import front_page, is_browser
from frontend.wire.tls import ServerTls

_ENDPOINTS = {
    "/health": "200 while the process is running",
    "/ready": "200 if the node serves clients, otherwise 503",
    "/status": "the node's status and problems, as JSON",
    "/metrics": "metrics in the Prometheus text format",
    "/v1/stream": "the change stream (CDC), for example /v1/stream?from=beginning&tables=orders",
    "/v2": "the PostgreSQL protocol over a WebSocket",
    "/sql": "one SQL statement or transaction, as JSON",
}


class NodeState(Protocol):
    """The node state that the HTTP endpoints report."""

    async def check_ready(self) -> bool:
        """Check whether the node serves clients and can commit their writes."""

    async def full_status(self) -> msgspec.Struct:
        """Return the status for operators. The struct's fields become the keys of the JSON object."""


class _MalformedRequestFilter(logging.Filter):
    """Drops log records about malformed HTTP requests, so that unauthenticated clients cannot flood the log."""

    def filter(self, record: logging.LogRecord) -> bool:
        return not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError))


def request_logger() -> logging.Logger:
    """Return a logger for aiohttp that omits malformed requests."""
    requests = logging.getLogger(f"{__name__}.requests")
    requests.addFilter(_MalformedRequestFilter())
    return requests


_READ_HEADERS = (
    "accept",
    "access-control-",
    "authorization",
    "connection",
    "host",
    "last-event-id",
    "neon-",
    "origin",
    "sec-websocket-",
    "upgrade",
)
"""Name prefixes of the request headers that the server reads. All valid values of these headers are ASCII."""


@web.middleware
async def refuse_malformed(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Respond with 400 to a header or URL that handlers could neither parse nor quote in an error."""
    for name, value in request.headers.items():
        if not _is_well_formed(name.lower(), value):
            return HttpError("22023", f"the header {ascii(name)} is malformed: {ascii(value[:100])}").response()
    if not _is_text(request.raw_path):
        return HttpError("22023", "the URL is not valid UTF-8").response()
    return await handler(request)


@web.middleware
async def _close_afterward(request: web.Request, handler: Handler) -> web.StreamResponse:
    response = await handler(request)
    response.force_close()
    return response


def _is_well_formed(name: str, value: str) -> bool:
    if name in ("host", "origin"):
        try:
            urlsplit(f"//{value}" if name == "host" else value)
        except ValueError:
            return False
    return value.isascii() or not name.startswith(_READ_HEADERS)


def _is_text(text: str) -> bool:
    """Check whether `text` was valid UTF-8. aiohttp decodes invalid bytes as surrogates."""
    return text.isascii() or not any("\ud800" <= character <= "\udfff" for character in text)


class HttpServer:
    """The aiohttp application of a node.

    Args:
        node: Provides readiness and status.
        login: Authorizes requests for /, /status and /metrics.
        metrics: The collector behind /metrics.
        browsers: The host names and origins to accept.
        routes: Additional routes to serve.
        history: The points behind /metrics?history, which the node keeps current.
        keeps_alive: Whether a connection may carry more than one request.
    """

    def __init__(
        self,
        node: NodeState,
        login: Login,
        metrics: Collector,
        browsers: BrowserPolicy,
        routes: Sequence[web.RouteDef],
        *,
        history: Iterable[msgspec.Struct] = (),
        keeps_alive: bool = True,
    ) -> None:
        self._history = history
        self._keeps_alive = keeps_alive
        self._browsers = browsers
        self._node = node
        self._login = login
        self._routes = routes
        self._registry = CollectorRegistry()
        self._registry.register(metrics)
        self._runner: web.AppRunner | None = None
        self._listeners: list[asyncio.AbstractServer] = []
        self._connections: HttpConnections | None = None

    def set_tls(self, tls: ServerTls | None) -> None:
        """Set the TLS configuration for new connections."""
        if self._connections is not None:
            self._connections.tls = tls

    async def start(self, sockets: Sequence[socket.socket], tls: ServerTls | None, count_max: int) -> None:
        """Start serving on the listening `sockets`, with at most `count_max` unauthenticated connections.

        If `tls` is set, clients can use either TLS or plain HTTP.
        """
        self._connections = connections = HttpConnections(tls, count_max)
        application = web.Application(
            client_max_size=1 << 20,
            middlewares=[refuse_malformed, self._browsers.refuse_foreign],
        )
        if not self._keeps_alive:
            application.middlewares.insert(0, _close_afterward)
        application[BROWSERS] = self._browsers
        application.on_response_prepare.append(self._browsers.add_cors_header)
        connections.install(application)
        application.router.add_get("/", self._root)
        application.router.add_get("/health", self._health)
        application.router.add_get("/ready", self._ready)
        application.router.add_get("/status", self._status)
        application.router.add_get("/metrics", self._metrics)
        application.router.add_routes(self._routes)
        # aiohttp would also decompress the bodies of refused requests, at a thousand times the cost of sending them.
        self._runner = web.AppRunner(application, access_log=None, logger=request_logger(), auto_decompress=False)
        await self._runner.setup()
        await self.listen(sockets)

    async def listen(self, sockets: Sequence[socket.socket]) -> None:
        """Accept connections on these listening sockets too. The server must have started."""
        for each in sockets:
            self._listeners.append(
                await asyncio.get_running_loop().create_server(self._admit, sock=each, backlog=BACKLOG)
            )

    async def adopt(self, client: socket.socket, handed_over: HandedOver) -> None:
        """Serve a connection that was accepted elsewhere. The server must have started."""
        await asyncio.get_running_loop().connect_accepted_socket(lambda: self._admit(handed_over), client)

    def _admit(self, handed_over: HandedOver | None = None) -> asyncio.Protocol:
        assert self._connections is not None
        assert self._runner is not None
        assert self._runner.server is not None  # created by setup()
        return self._connections.admit(self._runner.server(), handed_over)

    def connections(self) -> list[HttpConnection]:
        """Return the open connections that have sent something."""
        return [] if self._connections is None else list(self._connections.present.values())

    @property
    def connection_count(self) -> int:
        """Return the number of open connections. Those that have not authenticated may count twice."""
        return 0 if self._connections is None else len(self._connections.present) + len(self._connections.pending)

    @property
    def repeated_login_count(self) -> int:
        """Return `HttpConnections.repeated_login_count`."""
        return 0 if self._connections is None else self._connections.repeated_login_count

    async def stop(self) -> None:
        """Close the listener and its connections."""
        for each in self._listeners:
            each.close()
        if self._runner is not None:
            await self._runner.cleanup()

    async def _index(self, request: web.Request) -> web.Response:
        if is_browser(request):
            return front_page(request)
        try:
            await self._login.require_monitor(request)
        except HttpError as refusal:
            return refusal.response()
        # A witness has no change stream.
        methods = {route.resource.canonical: route.method for route in request.app.router.routes() if route.resource}
        calls = {path: f"{methods[path]} {path}" for path in _ENDPOINTS if path in methods}
        lines = [f"{call:15} {_ENDPOINTS[path]}\n" for path, call in calls.items()]
        heading = "This is the HTTP port of a Boreal node. Open it in a browser for the console.\n\n"
        return web.Response(text="".join([heading, *lines]))

    async def _health(self, request: web.Request) -> web.Response:
        return web.json_response({"status": "alive"})

    async def _status(self, request: web.Request) -> web.Response:
        try:
            await self._login.require_monitor(request)
        except HttpError as refusal:
            return refusal.response()
        return web.Response(body=msgspec.json.encode(await self._node.full_status()), content_type="application/json")

    async def _root(self, request: web.Request) -> web.StreamResponse:
        if request.headers.get("Upgrade", "").lower() == "websocket":  # Aurora DSQL's connector has no path setting
            return await next(route for route in self._routes if route.path == "/v2").handler(request)
        return await self._index(request)

    async def _ready(self, request: web.Request) -> web.Response:
        ready = await self._node.check_ready()
        return web.json_response({"ready": ready}, status=200 if ready else 503)

    async def _metrics(self, request: web.Request) -> web.Response:
        try:
            await self._login.require_monitor(request)
        except HttpError as refusal:
            return refusal.response()
        if "history" in request.query:  # not a path of its own, so that a proxy's rule for /metrics covers it
            return web.Response(body=msgspec.json.encode(list(self._history)), content_type="application/json")
        return web.Response(body=generate_latest(self._registry), content_type="text/plain")
