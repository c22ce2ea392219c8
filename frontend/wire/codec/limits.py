"""Limits on every buffer, timeout and count of the wire protocol that a client could otherwise grow without bound."""

from __future__ import annotations

from dataclasses import dataclass

KIB = 1024
MIB = 1024 * KIB

PROTOCOL_MESSAGE_BYTES_MAX = 0x3FFFFFFF
"""PostgreSQL's limit for Query, Parse, Bind and CopyData. A larger length means that framing has been lost."""
SMALL_MESSAGE_BYTES_MAX = 10_000
"""PostgreSQL's limit for messages that are empty or contain only a name."""


@dataclass(frozen=True)
class WireLimits:
    """The limits of one listener.

    Args:
        message_bytes_max: Maximum size of a message. A longer one ends the connection with 08P01.
        incomplete_bytes_max: Maximum total size of all clients' partially received long messages (53200 if exceeded).
        pipeline_bytes_max: Input buffered while the session is busy, above which reading pauses.
        output_bytes_high: Buffered output above which replies are written before the batch ends. It is also the
            transport's high-water mark, above which the client counts as a slow reader.
        authentication_seconds_max: Time allowed from accept until authentication completes.
        authenticating_count_max: Maximum number of unauthenticated connections. A new one beyond that evicts the one
            that has been silent longest (`journal.pending_connections`).
        authenticating_address_count_max: How many unauthenticated connections from one address may be silent for more
            than a short grace period.
        connection_count_max: Maximum number of authenticated connections (53300 if exceeded).
        superuser_reserved_count: How many of those connections are reserved for superusers.
        close_seconds_max: Time a client has to read the remaining output of a closed connection before it is aborted.
    """

    message_bytes_max: int = 64 * MIB
    incomplete_bytes_max: int = 512 * MIB
    pipeline_bytes_max: int = 1 * MIB
    output_bytes_high: int = 64 * KIB
    authentication_seconds_max: float = 60.0
    authenticating_count_max: int = 256
    authenticating_address_count_max: int = 32
    connection_count_max: int = 5000
    superuser_reserved_count: int = 0
    close_seconds_max: float = 10.0
