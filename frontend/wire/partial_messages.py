"""A limit on the total memory that partially received long messages occupy across all clients.

A message is buffered until it is complete, and may be as long as `WireLimits.message_bytes_max`. When the total exceeds
the limit, the client that has been silent longest is disconnected with 53200. Clients that start long messages and
never finish them thus cannot prevent others from sending one.
"""

from __future__ import annotations

from typing import Protocol

from frontend.errors import SqlError

LONG_BYTES = 1 << 20
"""Partial messages up to this size are not counted."""


class Sender(Protocol):
    """A connection that is receiving a long message."""

    def terminate(self, error: SqlError) -> None:
        """Close the connection with `error` as FATAL."""


class IncompleteMessages:
    """Memory accounting for the partial messages of a listener's connections.

    `bytes_max` limits their total size, but a single message may exceed it.
    """

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.bytes = 0
        self._sizes: dict[Sender, int] = {}  # least recently active first

    def grow(self, sender: Sender, size: int) -> None:
        """Record that `size` bytes of the sender's message have arrived so far.

        While the total exceeds the limit, terminate the other senders with 53200, starting with the one that has been
        silent longest.
        """
        self.leave(sender)
        self._sizes[sender] = size
        self.bytes += size
        while self.bytes > self.bytes_max and len(self._sizes) > 1:
            silent = next(iter(self._sizes))
            self.leave(silent)
            silent.terminate(
                SqlError(
                    "53200",
                    "out of memory",
                    detail=(
                        "Partially received long messages use too much memory, and this connection has been silent for "
                        "the longest time."
                    ),
                    severity="FATAL",
                )
            )

    def leave(self, sender: Sender) -> None:
        """Stop counting a message that is complete or whose sender has disconnected. Idempotent."""
        self.bytes -= self._sizes.pop(sender, 0)
