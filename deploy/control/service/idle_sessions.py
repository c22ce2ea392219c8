"""Tells whether a node's sessions are idle, and keeps their input unread while the node has no demand."""

from __future__ import annotations

import asyncio
import math
import selectors
from collections.abc import Callable

from deploy.control import machine
from deploy.control.service.moved_sessions import MovedSessions
from deploy.server.node.server import Node
from frontend.http.connections import SOCKET_TRANSPORT
from frontend.offload.channel import Channel
from frontend.session.protocol.revocations import Revocations
from frontend.session.state.client import Client, clients_of
from frontend.wire.connection import PostgresConnection

REVOCATION_SECONDS = 2.0
"""The interval at which a paused node checks whether its access keys or policies have changed."""


class IdleSessions:
    """The sessions of a hosted node, which has none if it runs no SQL. `on_input` is called after `stop_reading`."""

    def __init__(self, node: Node, moved: MovedSessions, on_input: Callable[[], None]) -> None:
        self._node = node
        self._moved = moved
        self._on_input = on_input
        self._seen = (0, 0)
        self._unread: list[asyncio.Transport] = []
        self._selector: selectors.DefaultSelector | None = None

    def __len__(self) -> int:
        return len(self._connections) + len(self._moved)

    @property
    def _connections(self) -> set[PostgresConnection]:
        return self._node.listener.connections if self._node.listener is not None else set()

    @property
    def _clients(self) -> set[Client]:
        return clients_of(self._node.services) if self._node.services is not None else set()

    @property
    def _revocations(self) -> Revocations | None:
        return self._node.sql.revocations if self._node.sql is not None else None

    def were_active(self) -> bool:
        """Check whether a session needs the node now, or has sent something or ended since the last call."""
        node, connections = self._node, self._connections
        before, self._seen = self._seen, (len(connections), sum(each.batches for each in connections))
        if self._moved.is_moving:
            return True
        if before != self._seen or not connections:
            return before != self._seen
        return (
            (node.http is not None and not node.http.has_only_idle_websockets)
            or any(not each.idle or each.transport.get_write_buffer_size() for each in connections)
            or any(map(_is_in_use, self._clients))
        )

    def stop_reading(self) -> None:
        """Leave the sessions' input in the kernel until `resume_reading`, and call `on_input` when there is any."""
        transports = [each.transport.get_extra_info(SOCKET_TRANSPORT) or each.transport for each in self._connections]
        self._unread = [each for each in transports if not each.is_closing()]
        self._selector = selector = selectors.DefaultSelector()
        for transport in self._unread:
            transport.pause_reading()
            selector.register(transport.get_extra_info("socket").fileno(), selectors.EVENT_READ)

        def readable() -> None:
            self._close_selector()
            self._on_input()

        asyncio.get_running_loop().add_reader(selector.fileno(), readable)

    def resume_reading(self) -> None:
        """Undo `stop_reading`, if it is in effect."""
        self._close_selector()
        if self._revocations is not None:
            self._revocations.poll()
        while self._unread:
            if not (transport := self._unread.pop()).is_closing():
                transport.resume_reading()

    async def block(self, channel: Channel, seconds_max: float) -> None:
        """Block the loop until a session or `channel` has input, or a session may have to end."""
        assert self._selector is not None or not self._connections, "`stop_reading` has been called for any sessions"
        deadline = min((each.limits.idle_deadline for each in self._clients), default=math.inf)
        until = machine.monotonic() + min(seconds_max, deadline - asyncio.get_running_loop().time())
        descriptors = [channel.socket.fileno(), *self._moved.descriptors()]
        if self._selector is not None:
            descriptors.append(self._selector.fileno())

        # A revocation changes only a file, so the pause is interrupted regularly to look for one.
        while (seconds := until - machine.monotonic()) > 0:
            if await machine.pause(descriptors, min(seconds, REVOCATION_SECONDS)):
                return
            if self._revocations is not None and self._revocations.have_files_changed():
                return

    def _close_selector(self) -> None:
        if self._selector is not None:
            asyncio.get_running_loop().remove_reader(self._selector.fileno())
            self._selector.close()
            self._selector = None


def _is_in_use(client: Client) -> bool:
    block = client.block
    return block.state.in_block or block.transaction is not None or client.sender is not None or client.locks.has_any
