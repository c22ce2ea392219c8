"""The node's HTTP side: liveness, readiness and metrics.

GET /health   200 while the process runs
GET /ready    200 when clients are served; 503 while draining or while no majority can be reached
GET /status   the same and more as one JSON object: what `boreal status` prints; off loopback after a login (auth.py)
GET /metrics  Prometheus text; deploy/monitoring/metrics.py has the list; likewise
GET /v1/stream    the change stream, for who has logged in; see streams.py
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Sequence
from typing import Protocol
from urllib.parse import urlsplit

import msgspec
from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError
from aiohttp.typedefs import Handler
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.registry import Collector

from frontend.http.auth import Login
from frontend.http.connections import VISITORS, Visitors
from frontend.http.errors import Refusal
from frontend.http.lazy_listener import BACKLOG
from frontend.wire.tls import ServerTls


class NodeState(Protocol):
    """What the node tells of itself."""

    @property
    def is_ready(self) -> bool:
        """Whether clients are served, and what they write can be committed."""

    def status(self) -> msgspec.Struct:
        """For operators; its fields are the JSON object's."""


class _OwnFaults(logging.Filter):
    """Lets through everything but requests that were no HTTP: a stranger must not be able to fill the log."""

    def filter(self, record: logging.LogRecord) -> bool:
        return not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError))


def _request_logger() -> logging.Logger:
    requests = logging.getLogger(f"{__name__}.requests")
    requests.addFilter(_OwnFaults())
    return requests


_READ_HEADERS = (
    "accept",
    "authorization",
    "connection",
    "host",
    "last-event-id",
    "origin",
    "sec-websocket-",
    "upgrade",
)
"""Prefixes of the names of the request headers that are read here. All their valid values are ASCII."""


@web.middleware
async def _refuse_malformed(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Answer 400 to a header that handlers could neither parse nor quote in an error."""
    for name, value in request.headers.items():
        if not _is_well_formed(name.lower(), value):
            return Refusal("22023", f"the header {ascii(name)} is malformed: {ascii(value[:100])}").response()
    if not _is_text(request.raw_path):
        return Refusal("22023", "the URL is not valid UTF-8").response()
    return await handler(request)


def _is_well_formed(name: str, value: str) -> bool:
    if name in ("host", "origin"):
        try:
            urlsplit(f"//{value}" if name == "host" else value)
        except ValueError:
            return False
    return value.isascii() or not name.startswith(_READ_HEADERS)


def _is_text(text: str) -> bool:
    """aiohttp turns bytes that are not UTF-8 into surrogates."""
    return not any("\ud800" <= character <= "\udfff" for character in text)


class HttpServer:
    """The aiohttp application of a node.

    Args:
        node: tells whether the node is ready, and how it is.
        login: says who may hear how it is.
        metrics: what /metrics shows.
        routes: what else is served here.
    """

    def __init__(self, node: NodeState, login: Login, metrics: Collector, routes: Sequence[web.RouteDef] = ()) -> None:
        self._node = node
        self._login = login
        self._routes = routes
        self._registry = CollectorRegistry()
        self._registry.register(metrics)
        self._runner: web.AppRunner | None = None
        self._listeners: list[asyncio.AbstractServer] = []
        self._visitors: Visitors | None = None

    def set_tls(self, tls: ServerTls | None) -> None:
        """For connections that begin from now on."""
        if self._visitors is not None:
            self._visitors.tls = tls

    async def start(self, sockets: Sequence[socket.socket], tls: ServerTls | None = None) -> None:
        """Serve who comes to these. Clients choose whether they begin with TLS, if there is any."""
        self._visitors = visitors = Visitors(tls)
        application = web.Application(client_max_size=1 << 20, middlewares=[visitors.notice, _refuse_malformed])
        application[VISITORS] = visitors
        application.router.add_get("/health", self._health)
        application.router.add_get("/ready", self._ready)
        application.router.add_get("/status", self._status)
        application.router.add_get("/metrics", self._metrics)
        application.router.add_routes(self._routes)
        self._runner = web.AppRunner(application, access_log=None, logger=_request_logger())
        await self._runner.setup()
        handlers = self._runner.server
        assert handlers is not None  # setup has made it
        loop = asyncio.get_running_loop()
        for each in sockets:
            self._listeners.append(
                await loop.create_server(lambda: visitors.admit(handlers()), sock=each, backlog=BACKLOG)
            )

    async def stop(self) -> None:
        """Close the listener and its connections."""
        for each in self._listeners:
            each.close()
        if self._runner is not None:
            await self._runner.cleanup()

    async def _health(self, request: web.Request) -> web.Response:
        return web.json_response({"status": "alive"})

    async def _status(self, request: web.Request) -> web.Response:
        try:
            await self._login.require_monitor(request)
        except Refusal as refusal:
            return refusal.response()
        return web.Response(body=msgspec.json.encode(self._node.status()), content_type="application/json")

    async def _ready(self, request: web.Request) -> web.Response:
        ready = self._node.is_ready
        return web.json_response({"ready": ready}, status=200 if ready else 503)

    async def _metrics(self, request: web.Request) -> web.Response:
        try:
            await self._login.require_monitor(request)
        except Refusal as refusal:
            return refusal.response()
        return web.Response(body=generate_latest(self._registry), content_type="text/plain")
