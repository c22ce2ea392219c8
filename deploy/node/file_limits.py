"""File descriptors: as many as the host allows, half of them for the node's own files.

A node that cannot open the next segment of its journal has to stop. So clients are never given the last descriptors, however many come:
connections beyond `connections_max` are refused with 53300, those that have not said who they are displace each other
(`journal.pending_connections`), and what one turn of the event loop accepts before that takes effect is bounded by the listeners' queues.
"""

from __future__ import annotations

import resource

from frontend.http import lazy_listener
from journal.raft import listener

_UNLIMITED = 1 << 20
"""What "unlimited" is taken for."""


def raise_limit() -> None:
    """Take as many descriptors as the host allows this process (`ulimit -Hn`, LimitNOFILE=)."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def descriptor_limit() -> int:
    """How many descriptors this process may have."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _UNLIMITED if soft == resource.RLIM_INFINITY else soft


def strangers_max(limit: int) -> int:
    """Places of the PostgreSQL port for clients that have not authenticated. `limit`: descriptors of the process."""
    return min(256, limit // 8)


def clients_max(limit: int) -> int:
    """How many authenticated clients there may be, as far as descriptors go."""
    return limit // 2 - strangers_max(limit) - lazy_listener.COUNT_MAX - listener.STRANGERS_MAX
