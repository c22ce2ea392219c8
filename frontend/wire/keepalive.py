"""Detection of disconnected clients, by TCP keepalive and by polling the socket.

A client that exits closes its connection, which the event loop reports immediately. If the client's machine or network
fails, nothing arrives. The kernel then detects the failure through keepalive probes or unacknowledged data. A session
can set these timeouts with PostgreSQL's parameters.
"""

from __future__ import annotations

import asyncio
import logging
import select
import socket
from collections.abc import Callable

from journal import system

DISCONNECT_GRACE_SECONDS = 0.5
"""Time allowed for a disconnected client's remaining messages. client_connection_check_interval overrides it."""
DISCONNECT_POLL_SECONDS = 0.25

DEFAULTS = {"tcp_keepalives_idle": 60, "tcp_keepalives_interval": 10, "tcp_keepalives_count": 6, "tcp_user_timeout": 0}
"""The values used when a parameter is 0.

The idle time and interval are in seconds. tcp_user_timeout is in milliseconds, where 0 selects the system default.
"""

_OPTIONS = {
    "tcp_keepalives_idle": system.TCP_KEEPIDLE,
    "tcp_keepalives_interval": system.TCP_KEEPINTVL,
    "tcp_keepalives_count": system.TCP_KEEPCNT,
    "tcp_user_timeout": system.TCP_USER_TIMEOUT,
}


def _tcp_socket(transport: asyncio.BaseTransport) -> socket.socket | None:
    connected: socket.socket | None = transport.get_extra_info("socket")
    return connected if connected is not None and connected.family in (socket.AF_INET, socket.AF_INET6) else None


def enable_keepalive(transport: asyncio.BaseTransport) -> None:
    """Enable TCP keepalive on a new connection. The event loop already sets TCP_NODELAY."""
    connected = _tcp_socket(transport)
    if connected is not None:
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for parameter in ("tcp_keepalives_idle", "tcp_keepalives_interval", "tcp_keepalives_count"):
            set_socket_option(transport, parameter, DEFAULTS[parameter])


def set_socket_option(transport: asyncio.BaseTransport, parameter: str, amount: int) -> None:
    """Apply tcp_keepalives_idle or _interval (seconds), tcp_keepalives_count, or tcp_user_timeout (milliseconds).

    An `amount` of 0 selects the default. As in PostgreSQL, the parameter is ignored on a Unix socket, and a value that
    the kernel refuses is only logged. A rollback calls this function, so it must not fail.
    """
    connected = _tcp_socket(transport)
    option = _OPTIONS[parameter]
    if connected is not None and option is not None:
        try:
            connected.setsockopt(socket.IPPROTO_TCP, option, amount or DEFAULTS[parameter])
        except (OSError, ValueError) as error:  # ValueError: the socket is closed.
            logging.getLogger(__name__).info("could not set %s to %d: %s", parameter, amount, error)


def has_hung_up(transport: asyncio.BaseTransport) -> bool:
    """Check whether the client has closed its end of the connection, even if unread data remains."""
    connected: socket.socket | None = transport.get_extra_info("socket")
    if connected is None or connected.fileno() < 0:
        return True
    poll = select.poll()
    poll.register(connected.fileno(), system.POLL_HUNG_UP)
    return bool(poll.poll(0))


class DisconnectWatch:
    """Limits the time that a connection spends on the remaining messages of a client that has disconnected."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self.grace_seconds = DISCONNECT_GRACE_SECONDS

    def poll_while(self, is_paused: Callable[[], bool]) -> None:
        """Poll for a disconnect, which the event loop does not report while reading is paused."""
        asyncio.get_running_loop().call_later(DISCONNECT_POLL_SECONDS, self._poll, is_paused)

    def _poll(self, is_paused: Callable[[], bool]) -> None:
        if is_paused():
            if has_hung_up(self._transport):
                self.abort_after_grace()
            else:
                self.poll_while(is_paused)

    def abort_after_grace(self) -> None:
        """Abort the connection after `grace_seconds`, unless that is 0."""
        if self.grace_seconds:
            asyncio.get_running_loop().call_later(self.grace_seconds, self._transport.abort)
