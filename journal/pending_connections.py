"""Limits on unauthenticated connections, so that they cannot lock out legitimate clients.

Each port has a bounded number of slots for such connections. A new connection always gets a slot. If none is free, the
address with the most pending connections loses the one that has been idle the longest. Thousands of idle connections
therefore evict each other, while an administrator who authenticates promptly still gets in, even from the same address.

One address may briefly fill all slots, as an application does when it opens its whole connection pool. After
`GRACE_SECONDS` of inactivity, the address keeps only a few connections. After `seconds_max`, it keeps none.

IPv6 clients choose the last 64 bits of their address themselves, so those bits are ignored.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Protocol

GRACE_SECONDS = 5.0
_CHECK_INTERVAL_SECONDS = 1.0


class PendingConnection(Protocol):
    """An unauthenticated connection. An asyncio transport satisfies this protocol."""

    def abort(self) -> None:
        """Close the connection immediately, because it was evicted or timed out."""


@dataclass(eq=False)
class _Wait:
    """Stands for a connection in `counting`. Each one is distinct, even with the same callback."""

    abort: Callable[[], None]


class PendingConnections:
    """The unauthenticated connections on one port.

    Args:
        count_max: Number of slots for all addresses together.
        address_count_max: Number of connections per address that may be idle for longer than `GRACE_SECONDS`.
        seconds_max: Maximum idle time of a connection.
    """

    def __init__(self, count_max: int, address_count_max: int, seconds_max: float) -> None:
        self.count_max = count_max
        self.address_count_max = address_count_max
        self.seconds_max = seconds_max
        self._loop = asyncio.get_running_loop()
        self._network_of: dict[PendingConnection, str] = {}
        # Time of each connection's last message, grouped by network. Within a network, the longest idle comes first.
        self._last_active: dict[str, dict[PendingConnection, float]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        return len(self._network_of)

    def enter(self, connection: PendingConnection, address: str | None) -> None:
        """Register a newly accepted connection, evicting another one if all slots are taken.

        `address` is the client's numeric IP address, or None for a Unix socket.
        """
        if len(self._network_of) >= self.count_max:
            self.displace()

        network = network_of(address)
        self._network_of[connection] = network
        self._last_active.setdefault(network, {})[connection] = self._loop.time()
        if self._timer is None:  # the timer runs only while there are pending connections
            self._timer = self._loop.call_later(_CHECK_INTERVAL_SECONDS, self._expire_idle)

    def advance(self, connection: PendingConnection) -> None:
        """Reset a connection's idle time after it has sent a complete message. Ignored if it is not registered."""
        network = self._network_of.get(connection)
        if network is not None:
            # Inserting it again moves it to the end of the order.
            last_active = self._last_active[network]
            del last_active[connection]
            last_active[connection] = self._loop.time()

    def leave(self, connection: PendingConnection) -> None:
        """Unregister a connection that has authenticated or closed. This method is idempotent."""
        network = self._network_of.pop(connection, None)
        if network is not None:
            last_active = self._last_active[network]
            del last_active[connection]
            if not last_active:
                del self._last_active[network]

    @contextlib.contextmanager
    def counting(self, address: str, abort: Callable[[], None]) -> Iterator[None]:
        """Give a wait on behalf of a client a slot during the block. An eviction calls `abort`."""
        wait = _Wait(abort)
        self.enter(wait, address)
        try:
            yield
        finally:
            self.leave(wait)

    def displace(self) -> None:
        """Evict the longest-idle connection of the address that has the most pending connections."""
        if self._last_active:
            fullest = max(self._last_active, key=lambda network: len(self._last_active[network]))
            self._end(next(iter(self._last_active[fullest])))

    def close(self) -> None:
        """Abort all pending connections when the port is closed."""
        while self._network_of:
            self.displace()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _end(self, connection: PendingConnection) -> None:
        self.leave(connection)
        connection.abort()

    def _expire_idle(self) -> None:
        """Abort the connections that have been idle for too long."""
        now = self._loop.time()
        for last_active in list(self._last_active.values()):
            # An address's connections beyond its share get only the grace period. The longest idle come first, so the
            # first one that may stay ends the search.
            surplus = len(last_active) - self.address_count_max
            for place, (connection, since) in enumerate(list(last_active.items())):
                idle_seconds_max = GRACE_SECONDS if place < surplus else self.seconds_max
                if now - since < idle_seconds_max:
                    break
                self._end(connection)

        self._timer = self._loop.call_later(_CHECK_INTERVAL_SECONDS, self._expire_idle) if self._network_of else None


def network_of(address: str | None) -> str:
    """Return the key by which connections are grouped: the IPv4 address, IPv6 /64, or "" for a Unix socket."""
    if address is None or ":" not in address:
        return address or ""

    # A dual-stack socket reports an IPv4 client as an IPv6 address, and all of those share one /64. A link-local
    # address ends with % and its interface.
    numeric = ipaddress.IPv6Address(address.partition("%")[0])
    return str(numeric.ipv4_mapped or ipaddress.IPv6Network((int(numeric) >> 64 << 64, 64)))
