"""All that the HTTP port serves, put together. Loaded with the first visitor (`frontend.http.lazy_listener`)."""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection, Sequence
from typing import Protocol

from deploy import VERSION
from deploy.admin.api import Control
from deploy.admin.handlers import Orders
from deploy.monitoring import metrics
from frontend.access.memberships import LoggedIn
from frontend.http.app import HttpServer, NodeState
from frontend.http.auth import Login
from frontend.http.streams import StreamDoor
from frontend.wire.auth.admission import Admission
from frontend.wire.cancellation import CancelRegistry
from frontend.wire.tls import ServerTls
from storage.view import View


class Served(NodeState, metrics.Node, Protocol):
    """What the port tells of."""

    @property
    def view(self) -> View | None:
        """None on a witness."""


class HttpSide:
    """See the module.

    Args:
        others: everybody who has logged in, at both ports.
        registry: gives out the process ids of both ports.
    """

    def __init__(
        self,
        node: Served,
        admission: Admission,
        control: Control,
        others: Callable[[], Collection[LoggedIn]],
        registry: CancelRegistry,
    ) -> None:
        login = Login(admission, node.view, others)
        routes = Orders(control).routes
        self._streams: StreamDoor | None = None
        if node.gateway is not None and node.gateway.stream is not None:
            self._streams = StreamDoor(node.gateway, node.gateway.stream, login, VERSION, registry)
            routes += self._streams.routes
        self._server = HttpServer(node, login, metrics.NodeMetrics(node), routes)
        self.set_tls = self._server.set_tls

    async def start(self, sockets: Sequence[socket.socket], tls: ServerTls | None) -> None:
        """Serve who comes to these."""
        await self._server.start(sockets, tls)

    @property
    def readers(self) -> list[LoggedIn]:
        """Those who follow the change stream."""
        return self._streams.readers if self._streams is not None else []

    async def drain(self) -> None:
        """End all change streams: their clients go on at another node."""
        if self._streams is not None:
            await self._streams.drain()

    async def stop(self) -> None:
        """Serve nobody any more."""
        await self.drain()
        await self._server.stop()
