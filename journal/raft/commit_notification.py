"""Decides when the leader notifies each peer that the commit index has advanced.

Every AppendEntries carries the commit index, so under load the notification for one batch is piggybacked on the next
batch. If no batch follows, it costs one extra message per peer, a tenth of the total cost of a single client's commit
on three nodes. The leader sends it:

- immediately to a peer whose clients have committed or waited for a strong read within `_ACTIVE_SECONDS`;
- after one to two times `_SECONDS` to any other peer with a storage view, because its change stream is waiting, unless
  another message was sent in the meantime;
- with the next entries or heartbeat to a witness, which has neither clients nor a change stream.

Hot path: runs on the leader once per peer and batch.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol

_ACTIVE_SECONDS = 1.0
_SECONDS = 0.005


class Committed(Protocol):
    """The leader's replication state that decides whether peers still need to be sent the commit index."""

    witnesses: frozenset[str]
    """Names of the peers that have no storage view."""

    @property
    def committed_index(self) -> int:
        """Return the index of the last committed entry."""

    def has_unsent_updates(self, index: int) -> bool:
        """Check whether a deferred update is still unsent: the commit of entry `index`, or entries for a witness."""
        ...


class CommitNotification:
    """The leader's policy and timer for sending commit index updates to peers.

    Args:
        announce: Makes the consensus module call `is_awaited_by` again for every peer whose commit index is stale.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, consensus: Committed, announce: Callable[[], None]) -> None:
        self._loop = loop
        self._consensus = consensus
        self._announce = announce
        self._active_at: dict[str, float] = {}
        self._timer: asyncio.Handle | None = None  # uvloop's handle has no due time if the delay is near zero
        self._timer_due = 0.0
        self._since = 0  # the commit index when the timer was set
        self._due_index = 0  # in the current round, peers that know less than this commit index have waited long enough

    def mark_active(self, name: str) -> None:
        """Record that a peer's clients are committing or waiting for a strong read."""
        was_working = self._is_active(name)
        self._active_at[name] = self._loop.time()
        # The peer's notification may have been deferred, and a client now waits for it.
        if not was_working:
            self._announce()

    def is_awaited_by(self, name: str, notified_index: int) -> bool:
        """Check whether to send the commit index to a peer now; if not, schedule a later update where needed.

        The result is True if the peer's clients recently committed or waited for a strong read, or if the timer for its
        deferred update has expired. An idle witness waits for the next entries or heartbeat instead.

        Args:
            notified_index: The commit index that was last sent to the peer.
        """
        if self._is_active(name):
            return True
        if name in self._consensus.witnesses:
            return False
        if notified_index < self._due_index:
            return True
        self.schedule()
        return False

    def schedule(self, seconds: float = _SECONDS) -> None:
        """Schedule a call of `announce` after `seconds`, unless the update has been sent by then."""
        # One timer serves all peers, and the earliest request sets it.
        due = self._loop.time() + seconds
        if self._timer is not None:
            if self._timer_due <= due:
                return
            self._timer.cancel()

        self._since = self._consensus.committed_index
        self._timer_due = due
        self._timer = self._loop.call_at(due, self._due)

    def end_round(self) -> None:
        """Finish a notification round, after the consensus module has checked every peer."""
        self._due_index = 0

    def stop(self) -> None:
        """Cancel the pending notification timer."""
        if self._timer is not None:
            self._timer.cancel()

    def _is_active(self, name: str) -> bool:
        return self._loop.time() - self._active_at.get(name, -_ACTIVE_SECONDS) < _ACTIVE_SECONDS

    def _due(self) -> None:
        """Start a round of notifications, unless other messages have carried the update while the timer ran."""
        self._timer = None
        committed = self._consensus.committed_index
        if self._consensus.has_unsent_updates(self._since):
            self._due_index = committed
            self._announce()
        elif committed > self._since:
            self.schedule()  # entries committed in the meantime get the same delay
