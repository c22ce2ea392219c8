"""File descriptor budget: the node takes as many as the host allows and reserves half for its own files.

A node that cannot open its next journal segment must stop, so clients never get the last descriptors, however many
connect. Connections beyond `connections_max` are rejected with 53300, unauthenticated connections evict each other
(`journal.pending_connections`), and the listen backlogs bound the number accepted in one event loop iteration before
those limits apply.
"""

from __future__ import annotations

import resource

from journal.raft import listener

_UNLIMITED = 1 << 20
"""The value used when the limit is "unlimited"."""


def descriptor_limit() -> int:
    """Return the number of file descriptors that this process may open."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _UNLIMITED if soft == resource.RLIM_INFINITY else soft


def pending_connections_max(limit: int) -> int:
    """Return how many unauthenticated connections the PostgreSQL port may hold, given `limit` descriptors."""
    return min(256, limit // 8)


def http_connections_max(limit: int) -> int:
    """Return how many connections without a SQL session or change stream the HTTP port may hold."""
    return max(64, min(256, limit // 16))


def clients_max(limit: int) -> int:
    """Return how many authenticated clients the node can serve, given `limit` descriptors."""
    return limit // 2 - pending_connections_max(limit) - http_connections_max(limit) - listener.PENDING_CONNECTIONS_MAX
