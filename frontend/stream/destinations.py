"""The destinations that webhooks may reach (the setting `webhook_destinations_allowed`)."""

from __future__ import annotations

import re
from collections.abc import Iterable
from fnmatch import fnmatchcase
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network

SETTING = "webhook_destinations_allowed"
ANYWHERE = ("0.0.0.0/0", "::/0")
_GLOBAL_UNICAST = IPv6Network("2000::/3")


class Destinations:
    """A list of networks and of patterns for host names. The constructor raises ValueError for any other entry.

    A pattern allows only public addresses, because the owner of a name can point it at a private one.
    """

    def __init__(self, entries: Iterable[str]) -> None:
        self._patterns: list[str] = []
        self._networks: list[IPv4Network | IPv6Network] = []
        for entry in entries:
            try:
                self._networks.append(ip_network(entry))
            except ValueError:
                if not re.fullmatch(r"[\w*.-]+", entry) or re.fullmatch(r"\d[\d*.]*", entry):
                    raise ValueError(f"{SETTING}: {entry!r} is not like 10.1.0.0/16 or *.example.com") from None
                self._patterns.append(entry.lower())

    def allows(self, host: str, resolved: str) -> bool:
        """Check whether a webhook may connect to the IP address that the host of its URL has been resolved to."""
        address = ip_address(resolved)
        if isinstance(address, IPv6Address):
            address = address.ipv4_mapped or address
        return any(address in each for each in self._networks) or (self._matches(host) and _is_public(address))

    def could_allow(self, host: str) -> bool:
        """Check, without name resolution, whether any address of a host could be allowed."""
        try:
            return self.allows(host, host)
        except ValueError:  # it is a name
            return bool(self._networks) or self._matches(host)

    def _matches(self, host: str) -> bool:
        return any(fnmatchcase(host.removesuffix("."), each) for each in self._patterns)


def _is_public(address: IPv4Address | IPv6Address) -> bool:
    if isinstance(address, IPv6Address) and (address not in _GLOBAL_UNICAST or address.sixtofour):
        return False  # NAT64 or 6to4 may translate it to a private IPv4 address
    return address.is_global
