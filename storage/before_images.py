"""What keys held right before an event, for somebody who reads events in order.

An iterator of RocksDB sees the view as it was when the iterator was made, and making one writes everything that waits. So one is kept for
many events. What was written after it was made is remembered from the events themselves:

    the value before event n  =  the last one that the events between the iterator and n have written, or what the iterator finds

HOT PATH of a change stream: a look-up in a dict, and a seek (3 µs) where it finds nothing.
"""

from __future__ import annotations

from typing import Any

from journal.event import Event
from storage.encoding.versions import check, inverted
from storage.view import View

KEYS_MAX = 10_000
BYTES_MAX = 8 << 20
EVENTS_MAX = 1000
"""An iterator that is kept for longer keeps superseded files from being freed."""
EVENT_WRITES_MAX = 500
"""After a larger event a new iterator costs less than remembering it."""


class HistoryRemoved(LookupError):
    """Garbage collection has removed versions of that time. `since` is the commit timestamp (µs) from which on all are there."""

    def __init__(self, since: int) -> None:
        super().__init__(f"row versions of before {since} are removed")
        self.since = since


class BeforeImages:
    """Of one reader of events."""

    __slots__ = ("_bytes", "_count", "_iterator", "_view", "_written")

    def __init__(self, view: View) -> None:
        self._view = view
        self._iterator: Any = None
        self._written: dict[bytes, bytes] = {}
        self._count = 0
        self._bytes = 0

    def get(self, key: bytes, commit_ts: int) -> bytes | None:
        """What `key` held before the event of this time; None where there was nothing.

        Raises:
            HistoryRemoved: nobody knows any more.
        """
        value = self._written.get(key)
        if value is not None:
            return value or None
        view = self._view
        if commit_ts <= view.horizon:
            raise HistoryRemoved(view.horizon)
        if view.store.layers or commit_ts <= view.store.settled_us:
            return view.store.get(key, commit_ts - 1)
        if self._iterator is None:
            self._iterator = view.written_database().iter()
        iterator = self._iterator
        iterator.seek(key + inverted(commit_ts - 1))
        found = iterator.key()
        if found is None or found[:-8] != key:
            if found is None:
                check(iterator, view.written_database())
            return None
        value = iterator.value()
        return value or None

    def passed(self, event: Event) -> None:
        """The reader goes on behind this event."""
        writes = event.writes
        self._count += 1
        if event.more or event.part or len(writes) > EVENT_WRITES_MAX or self._count > EVENTS_MAX:
            self.release()
            return
        if self._iterator is None:
            return  # one that is made later sees this event
        written = self._written
        for key, value, _ in writes:
            written[key] = value
            self._bytes += len(value)
        if len(written) > KEYS_MAX or self._bytes > BYTES_MAX:
            self.release()

    def release(self) -> None:
        """Let go of the iterator."""
        self._iterator = None
        self._written = {}
        self._count = self._bytes = 0
