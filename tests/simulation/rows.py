"""A view in memory: all versions of all keys, readable at any snapshot. Two microseconds an event instead of RocksDB's files."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence

import msgspec

from journal.event import Event, Write
from journal.value_chunks import Joiner


class Rows:
    """What a `storage.view.View` promises, without the files.

    Attributes:
        position, snapshot: the frontier.
        flushed: the frontier (position, commit timestamp) that a crash leaves.
    """

    def __init__(self) -> None:
        self.position = 0
        self.snapshot = 0
        self.flushed = (0, 0)
        self._stamps: dict[bytes, list[int]] = {}
        self._values: dict[bytes, list[bytes]] = {}
        self._staged: dict[int, list[list[Write]]] = {}
        self._joiner = Joiner()

    def apply(self, events: Sequence[Event]) -> None:
        """The next events, or parts; those at or below the frontier are skipped."""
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
        """As `View.is_behind`."""
        return False

    def stage(self, txid: int, writes: list[Write]) -> None:
        """As `View.stage`."""
        self._staged.setdefault(txid, []).append(writes)

    def unstage(self, txid: int) -> None:
        """As `View.unstage`."""
        self._staged.pop(txid, None)

    def publish(self, event: Event) -> None:
        """As `View.publish`."""
        joiner = Joiner()
        writes = [write for staged in self._staged.pop(event.txid, []) for write in joiner.join(staged)]
        self.apply([msgspec.structs.replace(event, writes=writes + joiner.join(event.writes))])

    def move(self) -> int:
        """As `View.move`: there is nothing to do."""
        return 0

    def get(self, key: bytes, snapshot: int) -> bytes | None:
        """The value that a snapshot sees; None where there is no row."""
        stamps = self._stamps.get(key)
        if not stamps:
            return None
        place = bisect_right(stamps, snapshot)
        return (self._values[key][place - 1] or None) if place else None

    def flush(self) -> None:
        """What is here now survives a crash."""
        self.flushed = (self.position, self.snapshot)

    def crash(self) -> None:
        """Back to what was flushed. Parts of an event that had not ended by then are gone, too."""
        self.position, self.snapshot = self.flushed
        self._staged.clear()
        self._joiner = Joiner()
        for key, stamps in self._stamps.items():
            keep = bisect_right(stamps, self.snapshot)
            del stamps[keep:], self._values[key][keep:]

    def contents(self) -> dict[bytes, list[tuple[int, bytes]]]:
        """Every version of every key."""
        return {
            key: list(zip(stamps, self._values[key], strict=True)) for key, stamps in self._stamps.items() if stamps
        }


def replay(events: Iterable[Event]) -> Rows:
    """A view made of nothing but the event log."""
    rows = Rows()
    for event in events:
        rows.apply([event])
    return rows
