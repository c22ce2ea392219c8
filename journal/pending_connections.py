"""Connections whose other end has not said yet who it is: they must not keep others out.

Every port has a bounded number of places for them. A new connection always gets one; if there is none, the address that has the most
strangers loses the one that has been silent for the longest time. So thousands of silent connections displace each other, and an
administrator, who says at once who he is, gets in beside them, also from the same address.

An address may fill the places for a moment, as an application does that opens all its connections at once; after
`PATIENCE_SECONDS` of silence it keeps a few. After `seconds_max` none is left.

IPv6 clients choose the last 64 bits of their address themselves, so those count for nothing.
"""

from __future__ import annotations

import asyncio
import ipaddress
from typing import Protocol

PATIENCE_SECONDS = 5.0
_LOOK_SECONDS = 1.0


class Stranger(Protocol):
    """One such connection; a transport is one."""

    def abort(self) -> None:
        """End it at once: others need its place, or its time is over."""


class Strangers:
    """The strangers at one port.

    Args:
        count_max: places for all addresses together.
        address_count_max: how many of one address may be silent for longer than `PATIENCE_SECONDS`.
        seconds_max: how long a connection may be silent.
    """

    def __init__(self, count_max: int, address_count_max: int, seconds_max: float) -> None:
        self.count_max = count_max
        self.address_count_max = address_count_max
        self.seconds_max = seconds_max
        self.entered_count = 0
        self._loop = asyncio.get_running_loop()
        self._network_of: dict[Stranger, str] = {}
        # By network; within one, the longest silent first: when each was last heard of.
        self._heard: dict[str, dict[Stranger, float]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        return len(self._network_of)

    def enter(self, stranger: Stranger, address: str | None) -> None:
        """A connection was accepted. `address`: numeric; None for a Unix socket."""
        self.entered_count += 1
        if len(self._network_of) >= self.count_max:
            self.displace()
        network = network_of(address)
        self._network_of[stranger] = network
        self._heard.setdefault(network, {})[stranger] = self._loop.time()
        if self._timer is None:
            self._timer = self._loop.call_later(_LOOK_SECONDS, self._look)

    def advance(self, stranger: Stranger) -> None:
        """It has sent a whole message. Ignored for who has left."""
        network = self._network_of.get(stranger)
        if network is not None:
            heard = self._heard[network]
            del heard[stranger]
            heard[stranger] = self._loop.time()

    def leave(self, stranger: Stranger) -> None:
        """It is a stranger no more, or gone. May be called again."""
        network = self._network_of.pop(stranger, None)
        if network is not None:
            heard = self._heard[network]
            del heard[stranger]
            if not heard:
                del self._heard[network]

    def displace(self) -> None:
        """Make room: the address with the most strangers loses the one that has been silent for the longest time."""
        if self._heard:
            fullest = max(self._heard, key=lambda network: len(self._heard[network]))
            self._end(next(iter(self._heard[fullest])))

    def close(self) -> None:
        """End them all: the port is closed."""
        while self._network_of:
            self.displace()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _end(self, stranger: Stranger) -> None:
        self.leave(stranger)
        stranger.abort()

    def _look(self) -> None:
        """End those whose time is over."""
        now = self._loop.time()
        for heard in list(self._heard.values()):
            surplus = len(heard) - self.address_count_max
            for place, (stranger, since) in enumerate(list(heard.items())):
                if now - since < (PATIENCE_SECONDS if place < surplus else self.seconds_max):
                    break
                self._end(stranger)
        self._timer = self._loop.call_later(_LOOK_SECONDS, self._look) if self._network_of else None


def network_of(address: str | None) -> str:
    """What counts as one address; "" for a Unix socket."""
    if address is None or ":" not in address:
        return address or ""
    numeric = ipaddress.IPv6Address(address.partition("%")[0])
    return str(numeric.ipv4_mapped or ipaddress.IPv6Network((int(numeric) >> 64 << 64, 64)))
