"""A local feed, which yields the events from a given position on: first the stored ones, then new ones as they commit.

A feed reads from the event log even after it has caught up. It therefore needs no buffer, and a slow consumer only
falls further behind without affecting others. Between events, the feed waits for the replica's frontier to advance.
Events are delivered in batches of bounded size. A large event is delivered in parts, and its largest values in chunks
(`journal.value_chunks`).

`journal.feeds.remote_feed` provides the same over a network connection.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol

from journal.event import Event
from journal.log.event_log import EventLog

BATCH_EVENTS_MAX = 256
BATCH_BYTES_MAX = 1 << 20


class Source(Protocol):
    """The source of a local feed, implemented by a replica's `feeds`."""

    @property
    def events(self) -> EventLog:
        """Return the event log."""
        ...

    @property
    def frontier(self) -> tuple[int, int]:
        """Return (position, commit_ts) of the last published event."""
        ...

    async def applied(self, position: int) -> None:
        """Wait until the event at `position` has been published to the subscribers."""
        ...


async def follow(source: Source, position: int) -> AsyncIterator[list[Event]]:
    """Yield batches of events from `position` on, indefinitely.

    Raises:
        IndexError: The position is no longer retained.
        BorealError: The source has stopped.
    """
    while True:
        await source.applied(position)
        end = source.frontier[0]
        batch: list[Event] = []
        size = 0
        for event in source.events.read(position):
            if event.position > end:
                break
            batch.append(event)
            size += sum(len(key) + len(value) for key, value, _ in event.writes)
            if len(batch) >= BATCH_EVENTS_MAX or size >= BATCH_BYTES_MAX:
                yield batch
                batch, size = [], 0
        if batch:
            yield batch
        position = end + 1
