"""Sends a node's connections where its host says (`fleet.routes`).

That is the present address of the other node's host, whatever the journal has stored, or a third host if the direct
link is bad.
"""

from __future__ import annotations

import asyncio
import ssl
import weakref
from collections.abc import Mapping

from journal.configuration import split_host
from journal.environment import ConnectionHandler, Listening, Network
from journal.frames import abort

Address = tuple[str, int]
Detours = Mapping[Address, Address]
"""The fleet port of the host to connect through, by that of the host to reach."""
NodeAddresses = Mapping[str, Address]
"""The present fleet port of the host of each node, by the node's TLS server name."""
_Target = tuple[str, Address]
"""A node's TLS server name, and its address as the journal has stored it."""


class DetourNetwork:
    """Implements `journal.environment.Network`. The TLS server name tells the third host where a connection leads."""

    _network: Network

    def __init__(self, detours: Detours, addresses: NodeAddresses) -> None:
        self._detours = detours
        self._addresses = dict(addresses)
        self._attempts: dict[asyncio.Timeout, _Target] = {}
        self._writers = weakref.WeakKeyDictionary[asyncio.StreamWriter, _Target]()

    def over(self, network: Network) -> DetourNetwork:
        """Open all connections on this network, and return the result."""
        self._network = network
        return self

    def use(self, detours: Detours, addresses: NodeAddresses) -> None:
        """Follow new routes, and end the connections whose way has changed. Their users connect again."""
        earlier = {target: self._next_hop(target) for target in (*self._attempts.values(), *self._writers.values())}

        # A node that has left the placement keeps its address, because it may still be finishing its work.
        self._detours = detours
        self._addresses |= addresses
        changed = {target for target, address in earlier.items() if self._next_hop(target) != address}

        for attempt, target in self._attempts.items():
            if target in changed and not attempt.expired():
                attempt.reschedule(0)
        for writer, target in list(self._writers.items()):
            if target in changed:
                del self._writers[writer]
                abort(writer)

    async def listen(self, handler: ConnectionHandler, host: str, port: int, tls: ssl.SSLContext | None) -> Listening:
        """Listen on the underlying network. A forwarded connection arrives like any other."""
        return await self._network.listen(handler, host, port, tls)

    async def connect(
        self, host: str, port: int, tls: ssl.SSLContext | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a connection to NAME@ADDRESS. Raise OSError, which is TimeoutError if the way changes meanwhile."""
        name, stored_address = split_host(host)
        target = name, (stored_address, port)
        address, port = self._next_hop(target)

        async with asyncio.timeout(None) as attempt:
            self._attempts[attempt] = target
            try:
                reader, writer = await self._network.connect(f"{name}@{address}", port, tls)
            finally:
                del self._attempts[attempt]
        self._writers[writer] = target
        return reader, writer

    def _next_hop(self, target: _Target) -> Address:
        name, stored_address = target
        address = self._addresses.get(name, stored_address)
        return self._detours.get(address, address)
