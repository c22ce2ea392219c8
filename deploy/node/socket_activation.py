"""systemd socket activation: start a node on its first client connection and stop it when it is idle.

systemd owns the listening socket and passes it to the node (sd_listen_fds(3)). A client that connects while the node is
starting or stopping therefore waits in the socket's backlog instead of being refused. An idle gateway uses no
resources.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from collections.abc import Callable

from frontend.wire.listener import Listener

_FIRST = 3
"""File descriptor of the first socket passed by systemd (SD_LISTEN_FDS_START)."""
IDLE_CHECKS = 4
"""Number of times the node checks for clients during one idle timeout."""


def passed_socket() -> socket.socket | None:
    """Return the listening socket that systemd passed to this process, or None if there is none.

    The call removes systemd's environment variables, so a second call returns None.
    """
    is_ours = os.environ.pop("LISTEN_PID", "") == str(os.getpid())
    count = int(os.environ.pop("LISTEN_FDS", "0"))
    return socket.socket(fileno=_FIRST) if is_ours and count else None


async def end_when_idle(idle_seconds: float, listener: Listener, stream_count: Callable[[], int]) -> None:
    """Send SIGTERM to this process once it has had no client for `idle_seconds`.

    HTTP streams, connections that are still authenticating, and connections that opened and closed between two checks
    all count as clients.
    """
    idle_checks, accepted_count = 0, 0
    while idle_checks < IDLE_CHECKS:
        await asyncio.sleep(idle_seconds / IDLE_CHECKS)
        pending = listener.pending_connections
        is_used = listener.connections or len(pending) or pending.entered_count != accepted_count or stream_count()
        idle_checks, accepted_count = 0 if is_used else idle_checks + 1, pending.entered_count
    # Stop accepting before the signal is handled, so that the next client waits in systemd's backlog instead of being
    # refused.
    listener.stop_listening()
    os.kill(os.getpid(), signal.SIGTERM)
