"""Sends a node's connections through a third host where its own host has found a link to be bad (`fleet.routes`)."""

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


class DetourNetwork:
    """Implements `journal.environment.Network`. The TLS server name tells the third host where a connection leads."""

    _network: Network

    def __init__(self, detours: Detours) -> None:
        self._detours = detours
        self._attempts: dict[asyncio.Timeout, Address] = {}
        self._writers = weakref.WeakKeyDictionary[asyncio.StreamWriter, Address]()

    def over(self, network: Network) -> DetourNetwork:
        """Open all connections on this network, and return the result."""
        self._network = network
        return self

    def use(self, detours: Detours) -> None:
        """Replace the detours, and end the connections whose way has changed. Their users connect again."""
        changed = {address for address, _ in detours.items() ^ self._detours.items()}
        self._detours = detours
        for attempt, address in self._attempts.items():
            if address in changed and not attempt.expired():
                attempt.reschedule(0)
        for writer, address in list(self._writers.items()):
            if address in changed:
                del self._writers[writer]
                abort(writer)

    async def listen(self, handler: ConnectionHandler, host: str, port: int, tls: ssl.SSLContext | None) -> Listening:
        """Listen on the underlying network. A forwarded connection arrives like any other."""
        return await self._network.listen(handler, host, port, tls)

    async def connect(
        self, host: str, port: int, tls: ssl.SSLContext | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a connection to NAME@ADDRESS. Raise OSError, which is TimeoutError if the way changes meanwhile."""
        name, address = split_host(host)
        target = address, port
        if (helper := self._detours.get(target)) is not None:
            host, port = f"{name}@{helper[0]}", helper[1]

        async with asyncio.timeout(None) as attempt:
            self._attempts[attempt] = target
            try:
                reader, writer = await self._network.connect(host, port, tls)
            finally:
                del self._attempts[attempt]
        self._writers[writer] = target
        return reader, writer
