"""Records for pending log entries: those waiting to be ordered, and those ordered but not yet applied."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

import msgspec

from journal.event import Proposal, Verdict

Callback = Callable[[Verdict], None]


class LateEntry(Protocol):
    """A Raft entry that can only be encoded once its log index is known, namely a membership change."""

    def entry_at(self, index: int) -> bytes | None:
        """Return the encoded entry for `index`, or None if it must no longer be ordered.

        If the result is None, the requester of the change has already been notified.
        """
        ...

    def ordered(self) -> None:
        """Handle the notification that the entry has been appended to this node's Raft log."""
        ...


class Waiting(msgspec.Struct):
    """A proposal, fragment or other entry that has not been ordered yet.

    Attributes:
        data: The encoded proposal, or a complete Raft entry.
        proposal: None for a complete entry, whose callback is called only if the entry is rejected.
        origin: Name of the peer that forwarded it; empty if it is local.
        late: Builds the entry at the time it is ordered.
        refuse: If the proposal is never ordered, this is called with its id and the verdict, instead of `callback`.
            The proposals of one forwarded message share both.
    """

    data: bytes
    proposal: Proposal | None
    callback: Callback | None
    origin: str = ""
    late: LateEntry | None = None
    refuse: Callable[[int, Verdict], None] | None = None


class Ordered(msgspec.Struct):
    """The proposals that this node put into one Raft entry, with their verdict callbacks."""

    term: int
    since: float
    timestamp: int
    proposals: list[Proposal]
    callbacks: list[Callback | None]
