"""Commits in flight: log entries that this node has not applied, but that another region may have shown to a client.

A strong read must not miss them, but waiting for all of them would cost every statement a round trip. A read barrier
can therefore return the last of these entries instead. The reader then sees the state *after that entry*: it waits for
a key that one of the entries writes, and reads any other key immediately (`frontend.transaction.guarded_store`).
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from journal.event import RELATION_BYTES, Outcome, Verdict
from journal.invariants import Check, checked_by

ReadCallback = Callable[[Verdict | None], None]
"""Receives None if the read may proceed, or a Verdict (such as NOT_LEADER) with the reason for rejecting it."""

ENTRIES_MAX = 2048
"""With more entries in flight, a barrier waits until they have been applied."""
KEYS_MAX = 1024
"""An entry with more keys counts as writing their whole tables."""
REFERENCED = b"\xff" * RELATION_BYTES
"""Precedes the key of a row that an entry locks FOR KEY SHARE, so that plain reads of that row do not wait."""

_UNDECIDED = Verdict(Outcome.NOT_LEADER, reason="the outcome of a commit that changes the data is not known yet")


@dataclass(eq=False, slots=True)
class Entry:
    """One log entry in flight, or several consecutive ones.

    Attributes:
        number: Its place among all entries of `owner`, from 1.
        source: Its Raft index on a member, and the member's `number` on a gateway.
        keys: The keys that it may write. A key of `RELATION_BYTES` stands for all keys with that prefix.
        snapshot: The commit timestamp (µs) of the state after it, or None while it is in flight.
        is_exact: False if the node has lost track of it, and `snapshot` may include later commits.
    """

    owner: InFlight
    number: int
    source: int
    keys: Collection[bytes]
    snapshot: int | None = None
    is_exact: bool = True
    waiters: dict[ReadCallback, asyncio.TimerHandle] = field(default_factory=dict)


Accept = Callable[[Entry], None]
"""Receives the last entry in flight before a barrier completes. It is not called if the node has applied them all."""


class InFlight:
    """The entries in flight of one node, in log order, with an index of their keys.

    Args:
        timeout_seconds: Returns how long a read may wait for an entry.

    Attributes:
        snapshot: That of the last entry that has finished.
        waits_count: How often a read has waited for an entry.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, timeout_seconds: Callable[[], float]) -> None:
        self._loop = loop
        self._timeout_seconds = timeout_seconds
        self._keys: list[tuple[bytes, int]] = []  # (key, entry number), sorted for lookups by range
        self._number = 0
        self.entries: deque[Entry] = deque()
        self.snapshot = self.waits_count = 0

    def add(self, source: int, keys: Collection[bytes]) -> None:
        """Append an entry."""
        self._number += 1

        # Inserting each key into the sorted list would take too long for a large entry.
        keys = keys if len(keys) <= KEYS_MAX else {key[:RELATION_BYTES] for key in keys}
        self.entries.append(Entry(self, self._number, source, keys))
        for key in keys:
            insort(self._keys, (key, self._number))

    def _check_finish(self, snapshot: int, *, is_exact: bool = True) -> Check:
        assert self.entries[0].snapshot is None, "an entry finishes once"
        assert self.entries[0].number + len(self.entries) - 1 == self._number, "the entries in flight have no gap"
        assert snapshot >= self.snapshot, "a later entry has no earlier snapshot"
        yield
        assert self.entries or not self._keys, "keys leave with their entry"

    @checked_by(_check_finish)
    def finish(self, snapshot: int, *, is_exact: bool = True) -> None:
        """Remove the first entry, which the storage view has at `snapshot`, and wake the reads that wait for it."""
        entry = self.entries.popleft()
        for key in entry.keys:
            del self._keys[bisect_left(self._keys, (key, entry.number))]

        # Readers may still hold the entry. They need only its snapshot from now on.
        entry.keys, entry.is_exact = (), is_exact
        entry.snapshot = self.snapshot = snapshot
        for callback, timer in entry.waiters.items():
            timer.cancel()
            self._loop.call_soon(callback, None)
        entry.waiters.clear()

    def finish_all(self, snapshot: int, *, is_exact: bool) -> None:
        """Call `finish` for all entries."""
        while self.entries:
            self.finish(snapshot, is_exact=is_exact)

    def writes(self, low: bytes, high: bytes, last: Entry) -> list[tuple[bytes, int]]:
        """Return (key, entry number) for the writes of the entries up to `last` in a key range, sorted by key.

        An empty `high` is unbounded. A write to the whole table of `low` has a key that is no greater than `low`.
        """
        # A tuple of one key sorts before all pairs with that key. The first slice has the writes to the whole table.
        keys, table = self._keys, low[:RELATION_BYTES]
        found = keys[bisect_left(keys, (table,)) : bisect_left(keys, (table + b"\0",))]
        end = bisect_left(keys, (high,)) if high else None
        found += keys[bisect_left(keys, (low,)) : end]
        if not found:
            return found

        # Later entries arrived after the read began, so it need not see them.
        return [(key, number) for key, number in found if number <= last.number]

    def last_writer(self, low: bytes, high: bytes, last: Entry) -> Entry | None:
        """Return the latest entry up to `last` that writes in a key range, or None."""
        found = self.writes(low, high, last)
        if not found:
            return None

        # Entries have consecutive numbers, so a number gives the place in the queue.
        latest_number = max(number for _, number in found)
        return self.entries[latest_number - self.entries[0].number]

    def wait(self, entry: Entry, callback: ReadCallback) -> None:
        """Call `callback(None)` once the entry has finished, or with a refusal after the timeout. Never call it now."""

        def done(refusal: Verdict | None) -> None:
            entry.waiters.pop(done, None)  # After a timeout, `finish` must not answer again.
            callback(refusal)

        if entry.snapshot is None:
            self.waits_count += 1
            entry.waiters[done] = self._loop.call_later(self._timeout_seconds(), done, _UNDECIDED)
        else:
            self._loop.call_soon(callback, None)
