"""Whose disk is slow. Each member tells the others how long its own takes to make the log durable, with its answers about the time.

A commit waits for the leader's disk, and for those of a majority. So one slow disk harms nobody but the clients of its own node, unless it is
the leader's: then `journal.raft.leadership_transfer` has another member lead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

SLOW_SECONDS = 0.05
"""A quicker disk is not worth a change of the leader. Good ones take less than a millisecond."""
SLOWER_TIMES = 3
"""Clearly slower: where all disks are slow, none is better."""
FRESH_SECONDS = 5.0
"""What was told before says nothing. Members tell once a second."""


class Disks:
    """What one member knows of all disks.

    Args:
        own: this member's name.
        own_seconds: how long its disk takes, or took when it last wrote.
        own_rests: whether that was some time ago.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        own: str,
        own_seconds: Callable[[], float],
        own_rests: Callable[[], bool] = lambda: False,
    ) -> None:
        self._loop = loop
        self._own = own
        self._own_seconds = own_seconds
        self.own_rests = own_rests
        self._told: dict[str, tuple[float, float]] = {}

    def told(self, name: str, disk_us: int) -> None:
        """What a member says of its disk; a negative number: nothing."""
        if disk_us >= 0:
            self._told[name] = (disk_us / 1e6, self._loop.time())

    def seconds(self, name: str) -> float | None:
        """How long a member's disk takes; None if that is not known."""
        if name == self._own:
            return self._own_seconds()
        seconds, told_at = self._told.get(name, (0.0, -FRESH_SECONDS))
        return seconds if self._loop.time() - told_at < FRESH_SECONDS else None

    def is_slow(self, name: str) -> bool:
        """Whether a member's disk is known to be slow."""
        return (self.seconds(name) or 0.0) > SLOW_SECONDS

    def is_slower(self, name: str, than: str) -> bool:
        """Whether a member's disk is slow, and another one's clearly quicker."""
        if not self.is_slow(name):
            return False
        other = self.seconds(than)
        return other is not None and (self.seconds(name) or 0.0) > SLOWER_TIMES * other
