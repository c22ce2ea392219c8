"""The HTTP port while nobody has come: open, and served by nobody yet.

What serves it (aiohttp, and all that is made of it) takes a third of the time until a node is ready to be loaded. A laptop's node, one for a test or a gateway that has
just been started is seldom asked anything over HTTP. So until the first visitor only the kernel listens, and he waits for a moment.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence

COUNT_MAX = 64
"""How many connections there may be."""
BACKLOG = 1024


async def listen(host: str, port: int) -> list[socket.socket]:
    """The port, on every address that the host's name has. Raises OSError."""
    found = await asyncio.get_running_loop().getaddrinfo(
        host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    opened: list[socket.socket] = []
    try:
        for family, address in dict.fromkeys((each[0], each[4][:2]) for each in found):
            opened.append(socket.create_server(address, family=family, backlog=BACKLOG))
            opened[-1].setblocking(False)
    except OSError:
        for each in opened:
            each.close()
        raise
    return opened


async def first_visitor(sockets: Sequence[socket.socket]) -> None:
    """Returns when somebody has connected."""
    loop, came = asyncio.get_running_loop(), asyncio.Event()
    for each in sockets:
        loop.add_reader(each, came.set)
    try:
        await came.wait()
    finally:
        for each in sockets:
            loop.remove_reader(each)
