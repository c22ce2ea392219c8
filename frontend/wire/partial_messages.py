"""Long messages of which a part has arrived: all clients together hold a bounded amount of memory with them.

A message is kept until it is whole, and may be long (`WireLimits.message_bytes_max`). Beyond the bound the client that has sent nothing for the
longest time gets 53200 and has to go, so that many who begin long messages and never end them keep nobody from sending one.
"""

from __future__ import annotations

from typing import Protocol

from frontend.errors import SqlError

LONG_BYTES = 1 << 20
"""Shorter ones do not count."""


class Sender(Protocol):
    """Whose message it is."""

    def terminate(self, error: SqlError) -> None:
        """See session_contract.Connection."""


class IncompleteMessages:
    """What the connections of a listener hold. `bytes_max`: all of them together, or one message."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.bytes = 0
        self._sizes: dict[Sender, int] = {}  # the last to send is last

    def grow(self, sender: Sender, size: int) -> None:
        """So much of the sender's message is here by now."""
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
                    detail="Too many clients have sent parts of long messages, and this one has been silent for the longest time.",
                    severity="FATAL",
                )
            )

    def leave(self, sender: Sender) -> None:
        """The message is whole, or its sender has gone. May be called again."""
        self.bytes -= self._sizes.pop(sender, 0)
