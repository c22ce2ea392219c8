"""A cache of committed transaction ids from the event log, for answering many status lookups.

After a failover, every client whose COMMIT got no response looks up its transaction's status
(`journal.proposals.transaction_status`). Only the event log knows what committed before this node's adjudicator
started, and scanning a few minutes of it takes up to a second. So the first lookup scans the log, and the others wait
for it and then use the cache. The cache is cleared after a period without lookups.
"""

from __future__ import annotations

import asyncio
from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterator

Read = Callable[[int, int], Iterator[tuple[int, int]]]
"""See `journal.log.event_log.EventLog.transaction_ids`."""

IDS_MAX = 4_000_000
"""Cache limit (32 MB). Above it, the cache is cleared and the next lookup reads the log again."""
FORGOTTEN_SECONDS = 60.0
_SLICE_IDS = 1000


class CommittedIds:
    """A cache that answers whether a transaction id has committed, without scanning the event log for every lookup.

    It holds the ids of all transactions that committed in one contiguous range of commit timestamps. A lookup outside
    that range extends it by reading the missing part of the log. The cache starts again empty if a lookup begins after
    the end of the range, if it exceeds `IDS_MAX` ids, or after `FORGOTTEN_SECONDS` without a lookup.

    Args:
        read: Given (after, through), yields (commit timestamp, transaction id) for each event with
            after < commit timestamp <= through, in commit order.
    """

    def __init__(self, read: Read) -> None:
        self._read = read
        self._slices: list[array[int]] = []  # each is sorted: a quarter of a set's memory, and fast enough to search
        self._count = 0
        self._after = 0  # the cache covers the commit timestamps with `_after` < commit_ts <= `_through`
        self._through = 0
        self._reading = asyncio.Lock()
        self._forgetting: asyncio.TimerHandle | None = None

    async def contain(self, txid: int, after: int, through: int) -> bool:
        """Check whether the transaction committed with after < commit_ts <= through.

        Also return True if the id is already cached from outside that range.

        Raises:
            DamagedHistory: The event log is damaged.
        """
        async with self._reading:
            self._forget_later()
            if self._knows(txid):
                return True

            # The range must stay contiguous, and reading the part in between would be wasted.
            if self._through < after or self._count > IDS_MAX:
                self._begin(after)

            before = after
            while before < self._after:  # the transaction is older than those looked up so far
                before = await self._add_slice(before, self._after)
            self._after = min(self._after, after)

            # Extend the range forward only until the transaction is found. Each new slice is the last in the list.
            found = self._knows(txid)
            while self._through < through and not found:
                if self._count > IDS_MAX:
                    self._begin(self._through)
                self._through = await self._add_slice(self._through, through)
                found = bool(self._slices) and txid in self._slices[-1]
            return found

    def _begin(self, after: int) -> None:
        """Clear the cache and start an empty range at `after`."""
        self._slices.clear()
        self._count = 0
        self._after = self._through = after

    def _knows(self, txid: int) -> bool:
        """Check whether the id is cached. The test of the bounds also keeps the bisection within the slice."""
        return any(ids[0] <= txid <= ids[-1] and ids[bisect_left(ids, txid)] == txid for ids in self._slices)

    async def _add_slice(self, after: int, through: int) -> int:
        """Read the next slice of ids, yield to the event loop, and return the timestamp covered so far."""
        last = after
        ids: list[int] = []
        for commit_ts, txid in self._read(after, through):
            # A slice ends only between two timestamps, because the next one begins after `last`.
            if len(ids) >= _SLICE_IDS and commit_ts != last:
                break
            ids.append(txid)
            last = commit_ts
        else:
            last = through  # the log has no further event in the range
        self._count += len(ids)

        # Repeated lookups at the end of the log would otherwise leave many tiny slices to search.
        if self._slices and len(self._slices[-1]) + len(ids) <= _SLICE_IDS:
            ids += self._slices.pop()
        if ids:
            self._slices.append(array("q", sorted(ids)))

        await asyncio.sleep(0)
        return last

    def _forget_later(self) -> None:
        """Restart the timer that frees the cache when lookups have stopped."""
        if self._forgetting is not None:
            self._forgetting.cancel()
        self._forgetting = asyncio.get_running_loop().call_later(FORGOTTEN_SECONDS, self._forget)

    def _forget(self) -> None:
        self._forgetting = None
        if not self._reading.locked():  # a lookup in progress relies on its range
            self._begin(0)
