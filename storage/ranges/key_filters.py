"""Key filters, with which a stateless gateway knows that a key is absent without asking a storage node.

Every new value of a unique column must be looked up, which costs a round trip. While such lookups keep finding nothing,
the gateway reads the index from its start in the background, one page for every `MISSES_PER_PAGE` of them, and keeps a
checksum of each key. A key is absent if its page lacks its checksum and the feed has not written it since.

A filter expires when the gateway no longer knows all keys that have been written since its first page. If it was not
complete by then, the index is too large or too busy, and the next attempt begins after four times as many misses.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass, field
from functools import partial
from zlib import crc32

from storage.cache.recent_writes import RecentVersions
from storage.encoding.keys import PREFIX_LENGTH, successor
from storage.ranges.read_requests import SCAN, ScanReply, ScanRequest
from storage.ranges.router import Request, Router

PAGE_KEYS = 1024
MISSES_PER_PAGE = 16
BYTES_PER_MISS = 4096
"""A page of long rows is followed by one miss for this many bytes, so that reading costs less than the misses do."""

REPLY_BYTES_MAX = 2 << 20
PAUSE_MISSES_MAX = 1 << 18
FILTERS_MAX = 1000
BYTES_MAX = 4 << 20
"""The memory for all pages, which is enough for nearly a million keys. All filters expire when it is full."""

_PAGE_BYTES = 200  # Python's memory overhead


@dataclass(slots=True)
class _Filter:
    """The pages of one table or index.

    Attributes:
        misses_left: The misses until the next page is read.
        pause_misses: Those before the first page.
        ends, pages: The exclusive upper bound of each page, and its snapshot and concatenated checksums.
    """

    misses_left: int
    pause_misses: int
    ends: list[bytes] = field(default_factory=list)
    pages: list[tuple[int, bytes]] = field(default_factory=list)
    size_bytes: int = 0
    is_reading: bool = False


class KeyFilters:
    """The filters of one gateway, whose feed has recently written the keys in `written`."""

    def __init__(self, written: RecentVersions) -> None:
        self._written = written
        self._filters: dict[bytes, _Filter] = {}  # by key prefix
        self._size_bytes = 0

    def excludes(self, key: bytes, snapshot: int) -> bool:
        """Check whether a key that is not among the recent writes is certainly absent at `snapshot`."""
        found = self._filters.get(key[:PREFIX_LENGTH])
        if found is None or (place := bisect_right(found.ends, key)) == len(found.ends):
            return False
        read_at, checksums = found.pages[place]
        return self._written.known_since <= read_at <= snapshot and crc32(key).to_bytes(4) not in checksums

    def note_miss(self, router: Router, key: bytes, snapshot: int, turn: int) -> None:
        """Count a round trip that found `key` absent at `snapshot`, and ask for the next page if one is due."""
        prefix, known_since = key[:PREFIX_LENGTH], self._written.known_since
        if (found := self._filters.get(prefix)) is None:
            if len(self._filters) >= FILTERS_MAX:
                self._size_bytes -= self._filters.pop(next(iter(self._filters))).size_bytes
            found = self._filters[prefix] = _Filter(MISSES_PER_PAGE, MISSES_PER_PAGE)
        elif found.pages and found.pages[0][0] < known_since:
            found = self._expire(prefix)
        found.misses_left -= 1
        if found.misses_left > 0 or found.is_reading or snapshot < known_since:
            return
        low, high = found.ends[-1] if found.ends else prefix, successor(prefix)
        if low < high:
            found.is_reading = True
            scan = Request(SCAN, ScanRequest(snapshot, low, high, PAGE_KEYS, bytes_max=REPLY_BYTES_MAX), low, turn)
            scan.callbacks.append(partial(self._add_page, prefix, found, snapshot, scan))
            router.send(scan)

    def _add_page(self, prefix: bytes, found: _Filter, snapshot: int, scan: Request) -> None:
        if self._filters.get(prefix) is not found:
            return
        if scan.error is not None or scan.result.resume == scan.key:
            self._expire(prefix)
            return
        reply: ScanReply = scan.result
        checksums = b"".join([crc32(key).to_bytes(4) for key, _ in reply.pairs])
        found.pages.append((snapshot, checksums))
        found.ends.append(reply.resume)
        found.is_reading = False
        found.misses_left = max(MISSES_PER_PAGE * len(reply.pairs) // PAGE_KEYS, reply.bytes_read // BYTES_PER_MISS)
        size_bytes = len(checksums) + len(reply.resume) + _PAGE_BYTES
        found.size_bytes += size_bytes
        self._size_bytes += size_bytes
        if self._size_bytes > BYTES_MAX:
            for each in [each for each, other in self._filters.items() if other.pages]:
                self._expire(each)

    def _expire(self, prefix: bytes) -> _Filter:
        """Replace a filter by an empty one, and return that."""
        old = self._filters[prefix]
        self._size_bytes -= old.size_bytes
        was_complete = old.ends[-1:] == [successor(prefix)]
        pause_misses = MISSES_PER_PAGE if was_complete else min(4 * old.pause_misses, PAUSE_MISSES_MAX)
        new = self._filters[prefix] = _Filter(pause_misses, pause_misses)
        return new
