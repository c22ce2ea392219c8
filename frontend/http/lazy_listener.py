"""A lazy listener: opens the HTTP port before the HTTP server is loaded.

Importing aiohttp and the code built on it takes a third of a node's startup time. A development node, a test node or a
newly started gateway rarely receives HTTP requests. So only the listening socket exists until the first client
connects, and that client waits briefly while the server loads.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence

BACKLOG = 1024


async def listen(host: str, port: int, *, backlog: int = BACKLOG, is_shared: bool = False) -> list[socket.socket]:
    """Listen on every address of `host`, with SO_REUSEPORT if `is_shared`. Raise OSError on failure."""
    found = await asyncio.get_running_loop().getaddrinfo(
        host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    opened: list[socket.socket] = []
    try:
        for family, address in dict.fromkeys((each[0], each[4][:2]) for each in found):
            opened.append(socket.create_server(address, family=family, backlog=backlog, reuse_port=is_shared))
            opened[-1].setblocking(False)
    except OSError:
        for each in opened:
            each.close()
        raise
    return opened


async def wait_until_readable(sockets: Sequence[socket.socket]) -> None:
    """Wait until a connection or a message is pending on any of `sockets`, without taking it."""
    loop, came = asyncio.get_running_loop(), asyncio.Event()
    for each in sockets:
        loop.add_reader(each, came.set)
    try:
        await came.wait()
    finally:
        for each in sockets:
            loop.remove_reader(each)
