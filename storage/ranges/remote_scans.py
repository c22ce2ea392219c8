"""Scans at a gateway: a sequence of requests, each of which begins at the key where the previous reply ended.

    first request: only the rows that the caller wants
    from then on:  ├── segment ──┼── segment ──┼── segment ──┼── not begun ──┤     one segment per range
                     being read    read ahead    read ahead

Only the replies say how far they reach, so a stale range map, a split or a move can neither lose nor repeat a row. The
amount that is read ahead grows with what the caller has taken, so a scan that stops early wastes little.
Reading ahead is safe because all requests of a scan name the same snapshot. Its switch is `batched_reads`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from itertools import zip_longest
from typing import Any, Protocol
from weakref import WeakSet, ref

from msgspec.structs import replace

from storage import waiting
from storage.cache.pages import PAGE_ROWS, unpack
from storage.optimizations import ENABLED
from storage.ranges.read_requests import SCAN, Pair, ScanReply, ScanRequest
from storage.ranges.router import Request, Router
from storage.store import Match

SEGMENTS_MAX = 8
"""The number of ranges that one scan asks at the same time."""

AHEAD_BYTES_MAX = 16 << 20
ALL_AHEAD_BYTES_MAX = 64 << 20
"""A scan stops reading ahead at `AHEAD_BYTES_MAX`, or at its share of this. Each segment may add one reply."""

GROWTH = 4
"""The factor by which each request is larger than the last, and the read-ahead larger than what has been taken."""

REQUEST_ROWS_MAX = 1 << 16

_PAIR_BYTES = 130  # Python's memory overhead


class Source(Protocol):
    """The store that a scan belongs to. Its router is replaced in a forked worker."""

    router: Router
    long_scans: WeakSet[Replies]


class _Segment:
    """A part of a scan's key range. `rest` asks for what has not been received; `request` is the open request."""

    __slots__ = ("replies", "request", "rest")

    def __init__(self, rest: ScanRequest) -> None:
        self.rest = rest
        self.request: Request | None = None
        self.replies: deque[tuple[ScanReply, int]] = deque()  # with their sizes

    @property
    def is_received(self) -> bool:
        return self.rest.low >= self.rest.high


class Replies:
    """The replies to one scan, in order.

    Args:
        turn: Selects the replicas. A scan stays with them, because they cache its pages and may have it open.
    """

    def __init__(self, source: Source, whole: ScanRequest, turn: int) -> None:
        self._source = source
        self._turn = turn
        self._segments = deque([_Segment(whole)] if whole.low < whole.high else [])
        self._count = 0  # replies taken
        self._taken_bytes = self._ahead_bytes = 0
        self._only_filters = False

    @property
    def done(self) -> bool:
        """Check whether all replies have been taken."""
        return not self._segments

    def begin_with(self, request: Request) -> None:
        """Use the reply to a finished request for the same rows as the first one."""
        self._segments[0].request = request
        self.receive(self._segments[0])

    def take(self, limit: int) -> ScanReply:
        """Return the next reply, waiting if necessary. `limit` is the number of rows that the caller wants now."""
        segments = self._segments
        if not segments[0].replies:
            waiting.require_waiting()
        if self._count == 0:
            segments[0].rest = replace(segments[0].rest, limit=limit)
        elif self._count == 1:
            self._source.long_scans.add(self)
        self._count += 1
        first = segments[0]
        if first.request is not None and first.request.is_done:  # it failed before the caller needed it
            first.request = None
        self._read_ahead()
        if not first.replies:
            waiting.wait(first.request or self._ask(first))
        reply, size = first.replies.popleft()
        self._taken_bytes += size
        self._ahead_bytes -= size
        if first.is_received and not first.replies:
            segments.popleft()
        return reply

    def _read_ahead(self) -> None:
        """Send requests for the following rows and ranges, as far as there is room for their replies."""
        if self._count < 2 or not ENABLED.batched_reads:
            return
        source, segments = self._source, self._segments
        while segments and len(segments) < min(2 * self._count - 2, SEGMENTS_MAX) and self._divide(segments[-1]):
            pass
        share_bytes = ALL_AHEAD_BYTES_MAX // max(len(source.long_scans), 1)
        has_room = self._ahead_bytes < min(self._taken_bytes * GROWTH + 1, AHEAD_BYTES_MAX, share_bytes)
        for place, segment in enumerate(segments):
            # The first segment always stays ahead, even if the others have filled the room.
            may_ask = has_room or (place == 0 and len(segment.replies) < 2)
            if may_ask and segment.request is None and not segment.is_received:
                self._ask(segment)

    def _divide(self, last: _Segment) -> bool:
        """End the last segment where its current range ends, and add one for the rest, if any. Return success."""
        rest, range_map = last.rest, self._source.router.range_map
        if last.is_received or not range_map.ranges:
            return False
        cut = range_map.find_below(rest.high).low if rest.is_reverse else range_map.find(rest.low).high
        if last.request is not None or not rest.low < cut < rest.high:
            return False
        lower, upper = replace(rest, high=cut), replace(rest, low=cut)
        last.rest, following = (upper, lower) if rest.is_reverse else (lower, upper)
        self._segments.append(_Segment(following))
        return True

    def _ask(self, segment: _Segment) -> Request:
        rest = replace(segment.rest, only_filters=True) if self._only_filters else segment.rest
        key = rest.high if rest.is_reverse else rest.low
        request = segment.request = Request(SCAN, rest, key, self._turn, is_below=rest.is_reverse)
        request.callbacks.append(partial(_received, ref(self), segment))  # an abandoned scan stops reading ahead
        return self._source.router.send(request)

    def receive(self, segment: _Segment) -> None:
        """Keep the reply to a segment's request. After a failure the segment is not read ahead any more."""
        request, rest = segment.request, segment.rest
        assert request is not None
        if request.error is None:
            reply: ScanReply = request.result
            size = len(reply.pairs) * _PAIR_BYTES + reply.bytes_read // rest.sample_every
            size += sum([len(page) for page, _ in reply.pages]) + _PAIR_BYTES
            segment.replies.append((reply, size))
            self._ahead_bytes += size
            self._only_filters |= reply.has_many_rows
            limit = min(rest.limit * GROWTH, REQUEST_ROWS_MAX) if reply.rows_read or reply.pages else rest.limit
            low, high = (rest.low, reply.resume) if rest.is_reverse else (reply.resume, rest.high)
            segment.rest, segment.request = replace(rest, low=low, high=high, limit=limit), None
            self._read_ahead()


def _received(replies: ref[Replies], segment: _Segment) -> None:
    if (alive := replies()) is not None:
        alive.receive(segment)


class RemoteScan:
    """A scan of (key, value) pairs (`storage.store.Scan`).

    Attributes:
        rows_read, bytes_read: The number and size of the rows received so far, including those left out of a sample.
    """

    __slots__ = ("_pairs", "_place", "_replies", "bytes_read", "done", "rows_read")

    def __init__(self, replies: Replies) -> None:
        self._replies = replies
        self._pairs: list[Pair] = []
        self._place = self.rows_read = self.bytes_read = 0
        self.done = replies.done

    def fetch(self, limit: int) -> list[Pair]:
        """Return up to `limit` more pairs. The result is empty only at the end."""
        replies = self._replies
        while self._place >= len(self._pairs) and not replies.done:
            reply = replies.take(limit)
            self._pairs, self._place = reply.pairs, 0
            self.rows_read += reply.rows_read
            self.bytes_read += reply.bytes_read
        found = self._pairs[self._place : self._place + limit]
        self._place += limit
        self.done = replies.done and self._place >= len(self._pairs)
        return found


class RemoteMatches:
    """A scan of the pairs that pass a condition (`storage.store.MatchingScan`)."""

    __slots__ = ("_matches", "_replies", "done")

    def __init__(self, replies: Replies) -> None:
        self._replies = replies
        self._matches: list[Match] = []
        self.done = replies.done

    def fetch(self, limit: int) -> list[Match]:
        """Return up to `limit` more matches, from one reply."""
        if not self._matches and not self._replies.done:
            reply = self._replies.take(limit)
            self._matches = [*zip_longest(reply.pairs, reply.rejected)]
        found = self._matches[:limit]
        del self._matches[:limit]
        self.done = self._replies.done and not self._matches
        return found


class RemoteColumnScan:
    """A scan of selected columns (`storage.store.ProjectedScan`). `report` is that of `StorageNodes.scan_reduced`."""

    __slots__ = ("_pages", "_replies", "_report", "done", "fetched_bytes")

    def __init__(self, replies: Replies, report: Callable[[int], None] | None = None) -> None:
        self._replies = replies
        self._report = report
        self._pages: deque[tuple[bytes, int]] = deque()
        self.done = replies.done
        self.fetched_bytes = 0

    def fetch(self) -> Iterable[tuple[Any, ...]]:
        """Return the rows of the next page, which are none if a pushdown has rejected them all."""
        replies, pages = self._replies, self._pages
        while not pages and not replies.done:
            reply = replies.take(PAGE_ROWS)
            pages.extend(reply.pages)
            if reply.rejected and self._report is not None:
                self._report(reply.rejected[0][0])
        page, self.fetched_bytes = pages.popleft() if pages else (b"", 0)
        self.done = replies.done and not pages
        return zip(*unpack(page), strict=True) if page else ()
