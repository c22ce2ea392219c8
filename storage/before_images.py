"""Before-images for CDC: the value that a key had just before an event, for consumers that read events in order.

A RocksDB iterator sees the storage view as of its creation, and creating one forces all buffered events to be written.
One iterator is therefore reused for many events, and writes made after its creation are tracked from the events
themselves:

    value before event n  =  the last value written between the iterator's creation and n,
                             or else the value that the iterator finds

Hot path of a change stream: one dict lookup, plus one seek (3 µs) on a miss.
"""

from __future__ import annotations

from typing import Any

from journal.event import Event
from storage.encoding.versions import check, inverted
from storage.view import StorageView

KEYS_MAX = 10_000
BYTES_MAX = 8 << 20
EVENTS_MAX = 1000
"""Events for which one iterator is reused. A long-lived iterator keeps obsolete files from being freed."""
EVENT_WRITES_MAX = 500
"""After an event with more writes than this, creating a new iterator is cheaper than tracking the writes."""


class HistoryRemoved(LookupError):
    """The requested row versions have been garbage-collected.

    `since` is the commit timestamp (µs) from which all versions are still available.
    """

    def __init__(self, since: int) -> None:
        super().__init__(f"row versions before commit timestamp {since} have been garbage-collected")
        self.since = since


class BeforeImages:
    """A lookup of the value that a key had just before an event, for one CDC consumer that reads events in order."""

    __slots__ = ("_bytes", "_count", "_iterator", "_view", "_written")

    def __init__(self, view: StorageView) -> None:
        self._view = view
        self._iterator: Any = None
        self._written: dict[bytes, bytes] = {}
        self._count = 0
        self._bytes = 0

    def get(self, key: bytes, commit_ts: int) -> bytes | None:
        """Return the value of `key` just before the event at `commit_ts`, or None if the key did not exist.

        Raises:
            HistoryRemoved: The version may have been garbage-collected.
        """
        value = self._written.get(key)
        if value is not None:
            return value or None
        view = self._view
        if commit_ts <= view.horizon:
            raise HistoryRemoved(view.horizon)
        if view.store.layers or commit_ts <= view.store.archived_us:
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

    def advance_past(self, event: Event) -> None:
        """Record that the consumer has finished with `event`, so that later lookups see its writes."""
        writes = event.writes
        self._count += 1
        if event.more or event.part or len(writes) > EVENT_WRITES_MAX or self._count > EVENTS_MAX:
            self.release()
            return
        if self._iterator is None:
            return  # an iterator created later will see this event
        written = self._written
        for key, value, _ in writes:
            written[key] = value
            self._bytes += len(value)
        if len(written) > KEYS_MAX or self._bytes > BYTES_MAX:
            self.release()

    def release(self) -> None:
        """Release the iterator and discard the tracked writes."""
        self._iterator = None
        self._written = {}
        self._count = self._bytes = 0
