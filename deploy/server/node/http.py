"""Assembles everything served on the HTTP port. Imported on the first HTTP connection
(`frontend.http.lazy_listener`).
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import TYPE_CHECKING, Protocol

from aiohttp import web

from deploy import VERSION
from deploy.server.admin.api import Control
from deploy.server.admin.handlers import AdminHandlers
from deploy.server.config import Config
from deploy.server.monitoring import metrics
from deploy.server.monitoring.metric_history import MetricHistory
from deploy.server.node.file_limits import descriptor_limit, http_connections_max
from frontend.access.memberships import LoggedIn
from frontend.errors import SqlError
from frontend.http.app import HttpServer, NodeState
from frontend.http.auth import Login
from frontend.http.browsers import BrowserPolicy
from frontend.http.sql import SqlEndpoint
from frontend.http.sql_results import SqlLimits
from frontend.http.streams import StreamEndpoint
from frontend.http.web_console import Site, console_routes
from frontend.wire.auth.admission import Authenticator
from frontend.wire.listener import Listener
from frontend.wire.tls import ServerTls
from storage.view import StorageView

if TYPE_CHECKING:
    from deploy.server.node.sql_part import SqlPart


class Served(NodeState, metrics.Node, Protocol):
    """The parts of a node that the HTTP endpoints use."""

    sql: SqlPart | None
    history: MetricHistory

    @property
    def view(self) -> StorageView | None:
        """Return the storage view, or None on a witness."""

    @property
    def listener(self) -> Listener | None:
        """Return the PostgreSQL listener, or None on a witness and while the node is starting."""


class NodeHttpServer:
    """The node's HTTP server, with its console and its status, metrics, admin, SQL and change stream endpoints.

    Args:
        others: Callback that returns all authenticated clients on both ports.
        is_tenant: The node is a cluster of `boreal serve`, whose admin API is only on its Unix socket.
    """

    def __init__(
        self,
        node: Served,
        admission: Authenticator,
        control: Control,
        others: Callable[[], Collection[LoggedIn]],
        *,
        is_tenant: bool = False,
    ) -> None:
        self.login = login = Login(admission, node.view, others, is_tenant=is_tenant)
        config, ports = node.config, node.config.ports
        limits = SqlLimits(
            ports.http_sql_request_bytes_max,
            ports.http_sql_result_bytes_max,
            ports.http_sql_rows_max,
            ports.http_sql_seconds_max,
        )
        self._sql = SqlEndpoint(partial(_listener_of, node), limits)
        routes = [] if is_tenant else AdminHandlers(control).routes
        routes += self._sql.routes + console_routes(partial(_site, config, login))
        self._streams: StreamEndpoint | None = None
        if (sql := node.sql) is not None and sql.services.backend.stream is not None:
            self._streams = StreamEndpoint(sql.services, sql.services.backend.stream, login, VERSION, sql.registry)
            routes += self._streams.routes
        browsers = BrowserPolicy([ports.http_host, *ports.http_allowed_hosts], ports.http_allowed_origins)
        self._server = HttpServer(node, login, metrics.NodeMetrics(node), browsers, routes, history=node.history.points)
        if sql is not None:
            sql.services.sessions.http_connections = self._server.connections
        self.set_tls = self._server.set_tls
        self.adopt = self._server.adopt

    async def start(self, sockets: Sequence[socket.socket], tls: ServerTls | None) -> None:
        """Start serving on the given listening sockets."""
        await self._server.start(sockets, tls, http_connections_max(descriptor_limit()))

    @property
    def connection_count(self) -> int:
        """Return an upper bound on the number of open connections."""
        return self._server.connection_count

    @property
    def has_only_idle_websockets(self) -> bool:
        """Check whether every open connection is an idle WebSocket."""
        return self.connection_count == sum(each.is_idle_websocket for each in self._server.connections())

    @property
    def repeated_login_count(self) -> int:
        """Return the number of logins on connections that had logged in before."""
        return self._server.repeated_login_count

    @property
    def readers(self) -> list[LoggedIn]:
        """Return the clients that are reading the change stream."""
        return self._streams.readers if self._streams is not None else []

    @property
    def has_sessions(self) -> bool:
        """Check whether a stream is open or a result is being sent. SQL sessions belong to the PostgreSQL listener."""
        return bool(self.readers) or any(each.is_sending_result for each in self._server.connections())

    async def drain(self) -> None:
        """Close all change streams, so that their clients resume on another node."""
        if self._streams is not None:
            await self._streams.drain()

    async def stop(self) -> None:
        """Close the change streams and stop the server."""
        await self.drain()
        self._sql.close()
        await self._server.stop()


def _site(config: Config, login: Login, request: web.Request) -> Site:
    site = Site(profile=config.node.profile, trusts=login.trusts(request), is_witness=not config.node.runs_sql)
    if config.node.profile != "postgres" or config.access.authentication == "iam-or-password":
        site.region, site.endpoint = config.aws_region, config.endpoint_name
    return site


def _listener_of(node: Served) -> Listener:
    """Return the listener that serves the node's SQL sessions. Raise SqlError if there is none."""
    if not node.config.node.runs_sql:
        message = f"this node is a {node.config.node.kind} and does not run SQL"
        raise SqlError("0A000", message, hint="Connect to another node.")
    if node.listener is None:
        raise SqlError("57P03", "the database system is starting up")
    return node.listener
