"""Before-images for CDC: the value that a key had just before an event, for consumers that read events in order.

A RocksDB iterator sees the storage view as of its creation, and creating one forces all buffered events to be written.
One iterator is therefore reused for many events, and writes made after its creation are tracked from the events
themselves:

    value before event n  =  the last value written between the iterator's creation and n,
                             or else the value that the iterator finds

Hot path of a change stream: one dict lookup, plus one seek (3 µs) on a miss.

On a stateless gateway, a miss costs a round trip, which therefore also fetches what the next events will need.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Any, Protocol, cast

from journal.event import Event
from storage.encoding.keys import PREFIX_LENGTH
from storage.encoding.large_values import MARK
from storage.encoding.versions import LIMITED, inverted
from storage.fork_pin import ITERATOR_OWNERS
from storage.view import StorageView
from storage.waiting import ReadFailed

KEYS_MAX = 10_000
BYTES_MAX = 8 << 20
EVENTS_MAX = 1000
"""Events for which one iterator is reused. A long-lived iterator keeps obsolete files from being freed."""
EVENT_WRITES_MAX = 500
"""After an event with more writes than this, creating a new iterator is cheaper than tracking the writes."""
FETCHED_KEYS_MAX = 1000

Upcoming = Callable[[], Iterable[Event]]
"""A function that returns the event that is being decoded and some of the following ones, in order."""


class HistoryRemoved(LookupError):
    """The requested row versions have been garbage-collected.

    `since` is the commit timestamp (µs) from which all versions are still available.
    """

    def __init__(self, since: int) -> None:
        super().__init__(f"row versions before commit timestamp {since} have been garbage-collected")
        self.since = since


@contextmanager
def old_versions(commit_ts: int) -> Iterator[None]:
    """Raise HistoryRemoved if a storage node refuses a read of the state before `commit_ts` as too old."""
    try:
        yield
    except ReadFailed as error:
        if error.sqlstate == "72000":
            raise HistoryRemoved(commit_ts) from error
        raise


def before_images_of(view: StorageView) -> BeforeImages | RemoteBeforeImages:
    """Return a new lookup of before-images for one consumer."""
    return RemoteBeforeImages(view) if view.store.is_remote else BeforeImages(view)


class BeforeImages:
    """A lookup of the value that a key had just before an event, for one CDC consumer that reads events in order."""

    __slots__ = ("__weakref__", "_bytes", "_count", "_iterator", "_view", "_written", "upcoming")

    def __init__(self, view: StorageView) -> None:
        ITERATOR_OWNERS.add(self)
        view.readers.add(self)
        self.upcoming: Upcoming = tuple  # a local read gains nothing from it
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
        if value is not None and value < MARK:
            return value or None
        view = self._view
        if commit_ts <= view.horizon:
            raise HistoryRemoved(view.horizon)
        if value or view.store.layers or commit_ts <= view.store.history_us:
            return view.store.get(key, commit_ts - 1)
        if self._iterator is None:
            self._iterator = view.written_database().iter(read_opt=LIMITED)
        iterator = self._iterator
        iterator.seek(key + inverted(commit_ts - 1))
        found = iterator.key()
        if found is None or found[:-8] != key:
            return view.store.get(key, commit_ts - 1) if found is None else None
        return view.store.whole(key, iterator.value(), commit_ts - 1) or None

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


class _VersionReader(Protocol):
    """The method of `storage.ranges.remote_store.RemoteStore` that reads each key at a snapshot of its own."""

    def get_at(self, wanted: list[tuple[bytes, int]]) -> dict[tuple[bytes, int], bytes | None]: ...


class RemoteBeforeImages:
    """`BeforeImages` from storage nodes. A lookup may wait (`storage.waiting`).

    A miss also fetches the images for the writes in `upcoming` that have the same table and kind as a write that has
    missed before. So no image is read that the consumer does not need, and this class need not know its rules.
    """

    __slots__ = ("_count", "_images", "_needed", "_view", "upcoming")

    def __init__(self, view: StorageView) -> None:
        self.upcoming: Upcoming = tuple
        self._view = view
        self._images: dict[tuple[bytes, int], bytes | None] = {}  # by key and snapshot
        self._count = FETCHED_KEYS_MAX
        self._needed: set[tuple[bytes, int]] = set()  # (key prefix, kind of write)

    def get(self, key: bytes, commit_ts: int) -> bytes | None:
        """Return the value of `key` just before the event at `commit_ts`, or None if the key did not exist.

        Raises:
            HistoryRemoved: The version may have been garbage-collected.
            ReadFailed: No storage node has answered.
        """
        if commit_ts <= self._view.horizon:
            raise HistoryRemoved(self._view.horizon)
        wanted = key, commit_ts - 1
        if wanted not in self._images:
            batch = [wanted, *islice(self._following(key, commit_ts), self._count - 1)]
            with old_versions(commit_ts):
                self._images = cast("_VersionReader", self._view.store).get_at(batch)
            # If the rows are so large that some were left out, ask for fewer next time.
            is_whole = len(self._images) == len(batch)
            self._count = min(2 * self._count, FETCHED_KEYS_MAX) if is_whole else len(self._images)
        return self._images[wanted]

    def _following(self, missed_key: bytes, commit_ts: int) -> Iterator[tuple[bytes, int]]:
        """Yield (key, snapshot) for the writes after the one that has missed whose images will probably be needed."""
        needed, is_after = self._needed, False
        for event in self.upcoming():
            for key, _, kind in event.writes if event.commit_ts >= commit_ts else ():
                if is_after:
                    if (key[:PREFIX_LENGTH], kind) in needed:
                        yield key, event.commit_ts - 1
                elif key == missed_key:
                    is_after = True
                    needed.add((key[:PREFIX_LENGTH], kind))

    def advance_past(self, event: Event) -> None:
        """Record that the consumer has finished with `event`."""
        if event.catalog_changes:
            self._needed.clear()

    def release(self) -> None:
        """Discard the fetched images."""
        self._images = {}
