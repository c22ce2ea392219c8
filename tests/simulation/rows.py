"""An in-memory storage view that keeps all versions of all keys and is readable at any snapshot.

It replaces RocksDB and its files, and takes two microseconds per event.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence

import msgspec

from journal.event import Event, Write
from journal.value_chunks import ChunkAssembler


class Rows:
    """An in-memory stand-in for `storage.view.StorageView`.

    Attributes:
        position, snapshot: The frontier.
        flushed: The frontier (position, commit timestamp) that survives a crash.
    """

    def __init__(self) -> None:
        self.position = 0
        self.snapshot = 0
        self.flushed = (0, 0)
        self._stamps: dict[bytes, list[int]] = {}
        self._values: dict[bytes, list[bytes]] = {}
        self._staged: dict[int, list[list[Write]]] = {}
        self._joiner = ChunkAssembler()

    def apply(self, events: Sequence[Event]) -> None:
        """Apply the next events or event parts, skipping those at or below the frontier."""
        for event in events:
            if event.position <= self.position:
                continue
            if event.position != self.position + 1:
                raise AssertionError(f"a view at position {self.position} was given event {event.position}")
            for key, value, _ in self._joiner.whole(event).writes:
                stamps = self._stamps.setdefault(key, [])
                values = self._values.setdefault(key, [])
                if stamps and stamps[-1] == event.commit_ts:
                    values[-1] = value
                else:
                    stamps.append(event.commit_ts)
                    values.append(value)
            if not event.more:
                self.position = event.position
                self.snapshot = event.commit_ts

    @property
    def is_behind(self) -> bool:
        """Return False. See `StorageView.is_behind`."""
        return False

    def stage(self, txid: int, writes: list[Write]) -> None:
        """Stage writes of a large transaction, like `StorageView.stage`."""
        self._staged.setdefault(txid, []).append(writes)

    def unstage(self, txid: int) -> None:
        """Discard a transaction's staged writes, like `StorageView.unstage`."""
        self._staged.pop(txid, None)

    def publish(self, event: Event) -> None:
        """Apply `event` together with its staged writes, like `StorageView.publish`."""
        joiner = ChunkAssembler()
        writes = [write for staged in self._staged.pop(event.txid, []) for write in joiner.join(staged)]
        self.apply([msgspec.structs.replace(event, writes=writes + joiner.join(event.writes))])

    def move(self) -> int:
        """Return 0, because there is nothing to move. See `StorageView.move`."""
        return 0

    def get(self, key: bytes, snapshot: int) -> bytes | None:
        """Return the value of `key` that is visible at `snapshot`, or None if there is no row."""
        stamps = self._stamps.get(key)
        if not stamps:
            return None
        place = bisect_right(stamps, snapshot)
        return (self._values[key][place - 1] or None) if place else None

    def flush(self) -> None:
        """Make the current state survive a crash."""
        self.flushed = (self.position, self.snapshot)

    def crash(self) -> None:
        """Revert to the last flushed state. Parts of an event that was incomplete then are also discarded."""
        self.position, self.snapshot = self.flushed
        self._staged.clear()
        self._joiner = ChunkAssembler()
        for key, stamps in self._stamps.items():
            keep = bisect_right(stamps, self.snapshot)
            del stamps[keep:], self._values[key][keep:]

    def contents(self) -> dict[bytes, list[tuple[int, bytes]]]:
        """Return all versions of each key as (commit timestamp, value) pairs."""
        return {
            key: list(zip(stamps, self._values[key], strict=True)) for key, stamps in self._stamps.items() if stamps
        }


def replay(events: Iterable[Event]) -> Rows:
    """Build a storage view from `events` alone."""
    rows = Rows()
    for event in events:
        rows.apply([event])
    return rows
