"""The network between the processes of a single node: Unix sockets in a directory that only its owner can enter.

A TCP port would be open to every local user, and would need certificates.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from pathlib import Path

from journal.environment import ConnectionHandler
from journal.frames import PeerReader
from journal.raft.listener import PeerListener


class LocalNetwork:
    """Implements `journal.environment.Network`. The port is the number of a process; host and TLS are not used."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    async def listen(
        self, handler: ConnectionHandler, host: str, port: int, tls: ssl.SSLContext | None
    ) -> PeerListener:
        """Listen at the socket of a process, replacing that of its predecessor. Raises OSError."""
        from journal.system.linux import short_path

        path, listening = self._directory / f"{port}.sock", socket.socket(socket.AF_UNIX)
        try:
            path.unlink(missing_ok=True)
            with short_path(path) as address:
                listening.bind(address)
            listening.listen(socket.SOMAXCONN)
            listening.setblocking(False)
        except OSError:
            listening.close()
            raise
        return PeerListener(handler, [listening], None)

    async def connect(
        self, host: str, port: int, tls: ssl.SSLContext | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to a process. Raises OSError."""
        from journal.system.linux import short_path

        loop = asyncio.get_running_loop()
        reader = PeerReader(loop=loop)
        protocol = asyncio.StreamReaderProtocol(reader, loop=loop)
        with short_path(self._directory / f"{port}.sock") as address:
            transport, _ = await loop.create_unix_connection(lambda: protocol, address)
        return reader, asyncio.StreamWriter(transport, protocol, reader, loop)
