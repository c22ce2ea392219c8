"""Looks up the DNS names of hosts in the background, for a host and all its nodes.

A lookup cannot be canceled, and may take longer than any attempt to connect. So each name has at most one lookup in
progress, in threads that do nothing else, and its latest answer stays in use while later lookups fail.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import logging
import math
import socket
import ssl
from dataclasses import dataclass, field

from deploy.control import machine
from journal.configuration import split_host
from journal.environment import ConnectionHandler, Listening, Network

logger = logging.getLogger(__name__)

FRESH_SECONDS = 2.0
"""An answer that is older than this is renewed when it is used."""
UNUSED_SECONDS_MAX = 3600.0
LOOKUPS_MAX = 32


@dataclass
class _Name:
    """What is known of one name. Times are on the monotonic clock.

    Attributes:
        addresses: The latest answer. The address that has last worked is first.
        failed: Those that have been tried in vain since then.
        problem: Why the latest lookup has failed, or "".
    """

    addresses: list[str] = field(default_factory=list)
    failed: set[str] = field(default_factory=set)
    answered_at: float = -math.inf
    lookup: asyncio.Future[list[str]] | None = None
    problem: str = ""


def is_name(host: str) -> bool:
    """Check whether a host is given by a name, and not by an IP address."""
    with contextlib.suppress(ValueError):
        ipaddress.ip_address(host)
        return False
    return True


class DnsCache:
    """Implements `journal.environment.Network` on another network, which gets only IP addresses to connect to."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._names: dict[str, _Name] = {}
        self._threads = machine.thread_pool(LOOKUPS_MAX)

    def addresses_of(self, host: str) -> list[str]:
        """Return the IP addresses of a host as last known, the most promising first. This never waits."""
        return self._use(host).addresses if host in self._names or is_name(host) else [host]

    def close(self) -> None:
        """Start no more lookups."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    async def listen(self, handler: ConnectionHandler, host: str, port: int, tls: ssl.SSLContext | None) -> Listening:
        """Listen on the underlying network."""
        return await self._network.listen(handler, host, port, tls)

    async def connect(
        self, host: str, port: int, tls: ssl.SSLContext | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a connection to NAME@ADDRESS. Only a name without any answer waits for DNS. Raise OSError."""
        server_name, address = split_host(host)
        if not is_name(address):
            return await self._network.connect(host, port, tls)

        name = self._use(address)
        if not name.addresses and name.lookup is not None:
            await asyncio.wait([name.lookup])
        if not name.addresses:
            raise OSError(f"could not look up {address}: {name.problem}")

        # Callers try again, and then get the next address, also if it was their own timeout that ended this attempt.
        if name.failed.issuperset(name.addresses):
            name.failed.clear()
        tried = next(each for each in name.addresses if each not in name.failed)
        try:
            connection = await self._network.connect(f"{server_name}@{tried}", port, tls)
        except OSError, asyncio.CancelledError:
            name.failed.add(tried)
            raise

        # Nodes use the first address, so only a success changes the order.
        name.addresses = sorted(name.addresses, key=lambda each: each != tried)
        name.failed.clear()
        return connection

    def _use(self, host: str) -> _Name:
        """Return what is known of a name, and start a lookup if that is out of date."""
        now = machine.monotonic()
        if host not in self._names:
            used_since = now - UNUSED_SECONDS_MAX
            self._names = {key: it for key, it in self._names.items() if it.lookup or it.answered_at > used_since}
            self._names[host] = _Name()

        name = self._names[host]
        if name.lookup is None and now > name.answered_at + FRESH_SECONDS:
            name.lookup = machine.in_thread(self._threads, _look_up, host)
            name.lookup.add_done_callback(lambda lookup: _take_answer(host, name, lookup))
        return name


def _look_up(host: str) -> list[str]:
    """Return the addresses of a name, those of IPv4 first. Raise OSError or UnicodeError."""
    found = sorted(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM), key=lambda each: each[0])
    return list(dict.fromkeys(str(each[4][0]) for each in found))


def _take_answer(host: str, name: _Name, lookup: asyncio.Future[list[str]]) -> None:
    name.lookup, name.answered_at = None, machine.monotonic()
    if lookup.cancelled():
        return
    if (error := lookup.exception()) is not None:
        if not name.problem:
            logger.warning("could not look up %s: %s", host, error)
        name.problem = str(error)
        return

    # A server that rotates its answers must not make the nodes reconnect, so known addresses keep their order.
    found = lookup.result()
    addresses = list(dict.fromkeys([each for each in name.addresses if each in found] + found))
    if name.addresses and addresses != name.addresses:
        logger.info("%s now has the address %s", host, ", ".join(addresses))
    name.addresses, name.problem = addresses, ""
