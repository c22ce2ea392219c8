"""A node that systemd starts with its first client, and that ends when nobody is left.

systemd holds the listening socket and passes it on (sd_listen_fds(3)). So nobody is turned away while the node starts or ends: who comes then
waits in the socket's queue. An idle gateway costs nothing.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from collections.abc import Callable

from frontend.wire.listener import Listener

_FIRST = 3
"""The descriptor of the first socket that systemd passes."""
LOOKS = 4
"""How often the node looks for clients within the time that it waits for them."""


def passed_socket() -> socket.socket | None:
    """The socket that systemd has passed to this process, once; None if there is none."""
    is_ours = os.environ.pop("LISTEN_PID", "") == str(os.getpid())
    count = int(os.environ.pop("LISTEN_FDS", "0"))
    return socket.socket(fileno=_FIRST) if is_ours and count else None


async def end_when_idle(idle_seconds: float, listener: Listener, stream_count: Callable[[], int]) -> None:
    """Send this process SIGTERM once it has had no client for `idle_seconds`.

    Connections that are still logging in, those that came and went between two looks, and HTTP streams are clients.
    """
    looks, accepted_count = 0, 0
    while looks < LOOKS:
        await asyncio.sleep(idle_seconds / LOOKS)
        pending = listener.strangers
        is_used = listener.connections or len(pending) or pending.entered_count != accepted_count or stream_count()
        looks, accepted_count = 0 if is_used else looks + 1, pending.entered_count
    # Before the signal is handled: the next client then waits in systemd's queue instead of being refused.
    listener.stop_listening()
    os.kill(os.getpid(), signal.SIGTERM)
