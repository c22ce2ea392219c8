"""systemd socket activation: start a node on its first client connection and stop it when it is idle.

systemd owns the listening socket and passes it to the node (sd_listen_fds(3)). A client that connects while the node is
starting or stopping therefore waits in the socket's backlog instead of being refused. An idle gateway uses no
resources.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import signal
import socket
import time
from collections.abc import Callable
from pathlib import Path

from deploy.config import Config, ConfigError
from frontend.wire.listener import Listener
from journal.system import SOCKET_PATH_BYTES_MAX

logger = logging.getLogger(__name__)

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


def unix_socket_path(config: Config, port: int) -> Path | None:
    """Return the path of the Unix socket for PostgreSQL clients. Raise ConfigError if a configured one is too long.

    By default the socket is in the data directory, where it gives access to the owner of the data. If that default path
    is too long, only log a warning and return None, so that the node can still start.
    """
    directory = config.ports.pg_socket_directory
    path = Path(directory or config.node.data_directory).absolute() / f".s.PGSQL.{port}"
    if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX:
        return path
    message = f"the path of the Unix socket, {path}, is longer than {SOCKET_PATH_BYTES_MAX} bytes"
    if directory:
        raise ConfigError(f"pg_socket_directory: {message}")
    logger.warning("%s; no socket was created; set pg_socket_directory to a shorter path", message)
    return None


async def end_when_idle(
    idle_seconds: float, listener: Listener, stream_count: Callable[[], int], due_seconds: Callable[[float], float]
) -> None:
    """Send SIGTERM to this process once it has had no client for `idle_seconds`.

    HTTP streams, connections that are still authenticating, and connections that opened and closed between two checks
    all count as clients. The node also stays while a job or a webhook will need it, as only a client can wake it.

    Args:
        due_seconds: See `deploy.node.sql_part.SqlPart.work_due_seconds`.
    """
    idle_checks, accepted_count = 0, 0
    while (
        idle_checks < IDLE_CHECKS or due_seconds(time.monotonic() - idle_checks * idle_seconds / IDLE_CHECKS) < math.inf
    ):
        await asyncio.sleep(idle_seconds / IDLE_CHECKS)
        pending = listener.pending_connections
        is_used = listener.connections or len(pending) or pending.entered_count != accepted_count or stream_count()
        idle_checks, accepted_count = 0 if is_used else idle_checks + 1, pending.entered_count
    # Stop accepting before the signal is handled, so that the next client waits in systemd's backlog instead of being
    # refused.
    listener.stop_listening()
    os.kill(os.getpid(), signal.SIGTERM)
