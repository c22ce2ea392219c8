"""Reads at a storage node: answers the requests of gateways (`storage.ranges.read_requests`) from its storage views.

    request ──▶ a view has the key? ──▶ horizon <= snapshot? ──▶ snapshot <= frontier? ──▶ answer
                  └ NOT_HERE              └ TOO_OLD                └ wait for the feed, for a second; then BEHIND

The range map plays no part. Short requests are answered as they arrive. The others are queued, and each event loop
iteration takes one of them for a few milliseconds, so that they delay neither the feed nor point reads.

Hot path: `ReadServer._handle` and `_get`, for a single key.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Generator, Iterable
from functools import partial
from typing import Any, NamedTuple, Protocol, cast
from zlib import crc32

import msgspec

from journal.channel import Channel, Endpoint, Kind, Reply, encode
from journal.errors import NodeFatal
from storage.cache.column_pages import ColumnScan, RowScan, columns_of, size_of
from storage.cache.pages import AFTER_VERSIONS, PAGE_ROWS, pack, unpack
from storage.encoding import keys
from storage.encoding.rows import decode_stored
from storage.mvcc.logical_sizes import Sizes
from storage.optimizations import ENABLED
from storage.pushdown import FirstRows, Merge, Pushdown, Test, matches, prepared
from storage.ranges import read_requests as requests
from storage.ranges.read_requests import (
    BEHIND,
    BUSY,
    DAMAGED,
    NOT_HERE,
    TOO_OLD,
    GetRequest,
    ScanReply,
    ScanRequest,
    TableTotal,
    Totals,
    TotalsRequest,
    Version,
    VersionsRequest,
    ViewStatus,
)
from storage.store import Scan
from storage.view import StorageView

REPLY_BYTES = 512 << 10
"""A reply ends with the batch of rows that takes it beyond this size."""

PIECE_BYTES = 2 << 20
"""A larger reply, which has a very long row, is fetched in pieces of this size."""

KEPT_SECONDS = 10.0
"""How long such a reply, or a scan that has no key at which to resume, is kept for the gateway's next request."""

SLICE_SECONDS = 0.003
"""A scan's reply ends with the batch of rows that takes it beyond this time."""

EXAMINED_BYTES_MAX = 8 << 20
"""A reply to a scan with a pushdown also ends when the rows that were read for it exceed this size."""

REDUCED_ROWS_MAX = 2048
"""A reply of merged or cut rows ends with the batch that takes it beyond this number."""

SHORT_ROWS = 64
"""A request for at most this many rows is not queued."""

WAIT_SECONDS = 0.5
"""A request waits between one and two such periods for its snapshot."""

REQUESTS_MAX = 10_000
"""The limit for requests that wait for their snapshot, and for queued ones. Further requests are refused."""

UNSENT_BYTES_MAX = 16 << 20
"""Requests are refused while this much has not been sent to their gateway."""

RECOUNTED_KEYS_MAX = 500
"""A row count is inexact if more of the table's rows than this have changed since the snapshot."""

_KEYS_PER_BATCH = 32
_MIXER = 0x9E3779B1  # a CRC alone is linear, and would sample consecutive keys in a pattern


class Replicas(Protocol):
    """What the server needs of a storage node (`storage.ranges.storage_node`)."""

    on_progress: list[Callable[[], None]]
    on_closing: list[Callable[[StorageView], None]]

    @property
    def views(self) -> Iterable[StorageView]:
        """Return the storage views that may be read."""

    @property
    def room_bytes(self) -> int:
        """Return how much more the node's disk can take."""

    def replica_for(self, key: bytes) -> StorageView | None:
        """Return a storage view that has `key`, or None."""

    def hold_snapshot(self, owner: Any, snapshot: int | None) -> None:
        """Keep the versions that `snapshot` reads out of the history store. None ends the owner's hold."""

    def note_read(self, view: StorageView, key: bytes, rows: int) -> None:
        """Count a request that has read this many rows, beginning at `key`, toward the load of a storage view."""

    def report_damage(self, view: StorageView, error: NodeFatal) -> None:
        """Replace a storage view that a read has found to be damaged."""


class _OpenScan(NamedTuple):
    """What must be the same for a request to continue a scan that an earlier one has begun."""

    request: ScanRequest
    view: StorageView
    reads_history: bool


class _Measurement(NamedTuple):
    """A measurement of logical sizes that is under way."""

    view: StorageView
    steps: Generator[None, None, Sizes]


class ReadServer:
    """The handlers for reads at one storage node. Creating the object registers them with `endpoint`."""

    def __init__(self, endpoint: Endpoint, replicas: Replicas) -> None:
        self._replicas = replicas
        self._monotonic = endpoint.environment.clock.monotonic
        self._loop = asyncio.get_running_loop()
        self._queue: deque[Callable[[], None]] = deque()
        # The requests that began to wait in this period of `WAIT_SECONDS`, and those of the previous one.
        self._waiting: list[list[tuple[Callable[[Any], Any], Any, Channel, Reply]]] = [[], []]
        self._kept: dict[_OpenScan | int, tuple[Any, asyncio.TimerHandle]] = {}  # scans, and large replies by number
        self._large_count = 0
        self._timer: asyncio.TimerHandle | None = None
        self._is_closed = False
        self._admitted: StorageView | None = None  # the view that is being read
        reads: dict[Kind[Any, Any], Callable[[Any], Any]] = {
            requests.GET: self._get,
            requests.VERSIONS: self._versions,
            requests.SCAN: self._scan,
            requests.COUNT: self._count,
            requests.SIZES: self._measure,
        }
        for kind, read in reads.items():
            endpoint.serve(kind, partial(self._handle, read))
        endpoint.serve(requests.HOLD, self._hold)
        endpoint.serve(requests.PIECE, self._send_piece)
        replicas.on_progress.append(self._retry_waiting)
        replicas.on_closing.append(self._close_scans)

    def close(self) -> None:
        """Stop using the storage views. Call this before they are closed."""
        self._is_closed = True
        self._queue.clear()
        self._waiting = [[], []]
        for name in [*self._kept]:
            self._take_kept(name)
        if self._timer is not None:
            self._timer.cancel()

    # ── scheduling ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _handle(self, read: Callable[[Any], Any], channel: Channel, request: Any, reply: Reply) -> None:
        kind = type(request)
        if (kind is GetRequest and len(request.keys) <= SHORT_ROWS) or (
            kind is ScanRequest and request.limit <= SHORT_ROWS and not request.pushdown
        ):
            self._answer(read, request, channel, reply)
        elif len(self._queue) >= REQUESTS_MAX:
            reply(BUSY)
        else:
            self._enqueue(partial(self._answer, read, request, channel, reply))

    def _enqueue(self, work: Callable[[], None]) -> None:
        if not self._queue:
            self._loop.call_soon(self._run_next)
        self._queue.append(work)

    def _run_next(self) -> None:
        if self._queue:
            work = self._queue.popleft()
            if self._queue:
                self._loop.call_soon(self._run_next)
            work()

    def _answer(self, read: Callable[[Any], Any], request: Any, channel: Channel, reply: Reply, age: int = 0) -> None:
        if channel.is_closed:
            return
        try:
            answer = BUSY if channel.unsent_bytes > UNSENT_BYTES_MAX else read(request)
        except NodeFatal as error:
            assert self._admitted is not None
            self._replicas.report_damage(self._admitted, error)
            answer = DAMAGED
        if answer is BEHIND and len(self._waiting[age]) < REQUESTS_MAX // 2:
            self._waiting[age].append((read, request, channel, reply))
            self._start_timer()
        elif type(answer) is _Measurement:
            self._enqueue(partial(self._answer, self._measure_more, answer, channel, reply))
        elif len(encoded := encode(answer)) <= PIECE_BYTES:
            reply(msgspec.Raw(encoded))
        else:
            self._large_count += 1
            self._keep(self._large_count, encoded)
            reply(self._large_count)

    def _keep(self, name: _OpenScan | int, value: object) -> None:
        self._kept[name] = value, self._loop.call_later(KEPT_SECONDS, self._take_kept, name)

    def _take_kept(self, name: _OpenScan | int) -> Any:
        if name not in self._kept:
            return None
        value, timer = self._kept.pop(name)
        timer.cancel()
        return value

    def _send_piece(self, channel: Channel, wanted: tuple[int, int], reply: Reply) -> None:
        number, offset = wanted
        encoded: bytes | None = self._take_kept(number)
        if encoded is not None and offset < len(encoded):
            self._keep(number, encoded)
        reply(encoded and encoded[offset : offset + PIECE_BYTES])

    def _retry_waiting(self) -> None:
        if self._waiting[0] or self._waiting[1]:
            waiting, self._waiting = self._waiting, [[], []]
            for age in (1, 0):
                for read, request, channel, reply in waiting[age]:
                    if type(request) is GetRequest and len(request.keys) <= SHORT_ROWS:
                        self._answer(read, request, channel, reply, age)
                    else:
                        self._enqueue(partial(self._answer, read, request, channel, reply, age))

    def _start_timer(self) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(WAIT_SECONDS, self._expire)

    def _expire(self) -> None:
        self._timer = None
        for *_, reply in self._waiting.pop():
            reply(BEHIND)
        self._waiting.insert(0, [])
        if self._waiting[1]:
            self._start_timer()

    def _admit(self, view: StorageView | None, snapshot: int) -> StorageView | str:
        """Return the view if it can be read at the snapshot, or else the refusal."""
        if view is None or self._is_closed:
            return NOT_HERE
        if snapshot > view.snapshot:
            return BEHIND
        self._admitted = view
        return view if snapshot >= view.horizon else TOO_OLD

    # ── keys ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _get(self, request: GetRequest) -> list[bytes | None] | str:
        wanted, snapshot = request.keys, request.snapshot
        view = self._admit(self._replicas.replica_for(wanted[0]), snapshot)
        if isinstance(view, str):
            return view
        self._replicas.note_read(view, wanted[len(wanted) // 2], len(wanted))
        if len(wanted) == 1:
            return [view.store.get(wanted[0], snapshot)]
        values: list[bytes | None] = []
        size, count = 0, bisect_left(wanted, view.bounds.high)
        while len(values) < count and size < REPLY_BYTES:
            batch = wanted[len(values) : min(len(values) + _KEYS_PER_BATCH, count)]
            table_end = keys.successor(batch[0][: keys.PREFIX_LENGTH])
            for value in view.store.get_each(batch[: bisect_left(batch, table_end)], snapshot):
                if size < REPLY_BYTES:
                    values.append(value)
                    size += len(value or b"")
        return values

    def _versions(self, request: VersionsRequest) -> list[Version | None] | str:
        replica = self._replicas.replica_for(request.wanted[0][0])
        versions: list[Version | None] = []
        size = 0
        for key, snapshot in request.wanted:
            view = self._admit(replica, snapshot)
            if isinstance(view, str):
                return versions or view
            if key >= view.bounds.high or size >= REPLY_BYTES:
                break
            versions.append(version := view.store.get_version(key, snapshot))
            size += len(version[1]) if version else 0
        return versions

    # ── scans ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _scan(self, request: ScanRequest) -> ScanReply | str:
        low, high, snapshot, projection = request.low, request.high, request.snapshot, request.projection
        if request.is_reverse:
            ending = [each for each in self._replicas.views if each.bounds.low < high <= each.bounds.high]
            replica = max(ending, key=lambda each: each.snapshot, default=None)
        else:
            replica = self._replicas.replica_for(low)
        view = self._admit(replica, snapshot)
        if isinstance(view, str):
            return view
        store = view.store
        low, high = max(low, view.bounds.low), min(high, view.bounds.high)
        name = _OpenScan(request, view, snapshot < store.history_us)
        scan = self._take_kept(name) if self._kept else None
        pushed = prepared(request.pushdown) if request.pushdown and ENABLED.storage_pushdown else None
        if projection is None:
            scan = scan or store.scan(low, high, snapshot, reverse=request.is_reverse)
            reply = self._read_matches(scan, request, *pushed) if pushed else self._read_pairs(scan, request)
        else:
            if not scan and pushed and pushed[0].is_range:  # its bounds would cut the cached pages into small ones
                scan = RowScan(store.scan(low, high, snapshot), projection.places, unpack(projection.added))
            scan = scan or store.scan_columns(low, high, snapshot, projection.places, unpack(projection.added))
            pages = cast("ColumnScan | RowScan", scan)
            reply = self._read_reduced(pages, request, *pushed) if pushed else self._read_pages(pages, request)
        examined = (reply.rows_read or len(reply.pages) * PAGE_ROWS) + sum([rows for rows, _ in reply.rejected])
        self._replicas.note_read(view, high if request.is_reverse else low, examined)
        if 0 < request.bytes_max < reply.bytes_read:
            return ScanReply(request.high if request.is_reverse else request.low)
        if scan.done:
            reply.resume = low if request.is_reverse else high
        elif reply.resume == (request.high if request.is_reverse else request.low):
            # The scan is in a long run of keys that the snapshot does not see, and has no key at which to resume.
            self._keep(name, scan)
        return reply

    def _close_scans(self, view: StorageView) -> None:
        for name in [name for name in self._kept if isinstance(name, _OpenScan) and name.view is view]:
            self._take_kept(name)

    def _read_pairs(self, scan: Scan, request: ScanRequest) -> ScanReply:
        reply = ScanReply(request.high if request.is_reverse else request.low)
        deadline = self._monotonic() + SLICE_SECONDS
        size, every = 0, request.sample_every
        while True:
            if pairs := scan.fetch(min(request.limit - reply.rows_read, PAGE_ROWS)):
                reply.resume = pairs[-1][0] if request.is_reverse else pairs[-1][0] + AFTER_VERSIONS
                reply.rows_read += len(pairs)
                reply.bytes_read += size_of(pairs)
                if every == 1:
                    size = reply.bytes_read
                else:
                    pairs = [pair for pair in pairs if (crc32(pair[0]) * _MIXER & 0xFFFFFFFF) * every >> 32 == 0]
                    size += size_of(pairs)
                reply.pairs += pairs
            if scan.done or reply.rows_read >= request.limit or size >= REPLY_BYTES or self._monotonic() > deadline:
                return reply

    def _read_pages(self, scan: ColumnScan | RowScan, request: ScanRequest) -> ScanReply:
        reply = ScanReply(request.low)
        deadline = self._monotonic() + SLICE_SECONDS
        size = rows = 0
        while True:
            if any(columns := scan.fetch_columns()):
                reply.pages.append((pack(columns), scan.fetched_bytes))
                size += len(reply.pages[-1][0])
                rows += len(columns[0])
            if scan.done or rows >= request.limit or size >= REPLY_BYTES or self._monotonic() > deadline:
                reply.resume = max(scan.resume, request.low)
                return reply

    def _read_matches(self, scan: Scan, request: ScanRequest, pushdown: Pushdown, test: Test) -> ScanReply:
        """Read the pairs that pass a test. The batches double in size, so that a small limit is soon noticed."""
        reply = ScanReply(request.high if request.is_reverse else request.low)
        deadline = self._monotonic() + SLICE_SECONDS
        examined = examined_bytes = rejected = rejected_bytes = 0
        while True:
            if pairs := scan.fetch(min(max(request.limit, examined), PAGE_ROWS)):
                reply.resume = pairs[-1][0] if request.is_reverse else pairs[-1][0] + AFTER_VERSIONS
                columns = columns_of([decode_stored(value) for _, value in pairs], pushdown.places, pushdown.added)
                examined += len(pairs)
                for pair, is_match in zip(pairs, test(columns), strict=True):
                    examined_bytes += (size := len(pair[0]) + len(pair[1]))
                    if is_match:
                        reply.pairs.append(pair)
                        reply.rejected.append((rejected, rejected_bytes))
                        reply.bytes_read += size
                        rejected = rejected_bytes = 0
                    else:
                        rejected += 1
                        rejected_bytes += size
            is_full = len(reply.pairs) >= request.limit or reply.bytes_read >= REPLY_BYTES
            if scan.done or is_full or examined_bytes >= EXAMINED_BYTES_MAX or self._monotonic() > deadline:
                reply.rows_read = len(reply.pairs)
                reply.rejected.append((rejected, rejected_bytes))
                return reply

    def _read_reduced(
        self, scan: ColumnScan | RowScan, request: ScanRequest, pushdown: Pushdown, test: Test
    ) -> ScanReply:
        """Read the columns of the rows that pass a test, and merge or cut them if the pushdown says so."""
        reply = ScanReply(request.low)
        deadline = self._monotonic() + SLICE_SECONDS
        reducer = FirstRows(pushdown, pushdown.cut) if pushdown.cut else Merge(pushdown.roles)
        is_reducing = bool(pushdown.cut or pushdown.roles) and not request.only_filters

        # Matches are collected in the reducer, or else become pages immediately. A filter may reject nearly all rows,
        # so the bytes examined and the time limit the reply too.
        size = matched = rejected = examined_bytes = 0
        while True:
            if any(columns := scan.fetch_columns()):
                passed = matches(test, columns)
                rejected += len(columns[0]) - len(passed[0])
                matched += len(passed[0])
                examined_bytes += scan.fetched_bytes
                if is_reducing:
                    reducer.add(passed)
                else:
                    reply.pages.append((pack(passed) if passed[0] else b"", scan.fetched_bytes))
                    size += len(reply.pages[-1][0])
            is_full = len(reducer) >= REDUCED_ROWS_MAX if is_reducing else matched >= request.limit
            is_full = is_full or size >= REPLY_BYTES or examined_bytes >= EXAMINED_BYTES_MAX
            if scan.done or is_full or self._monotonic() > deadline:
                break

        # The reduced rows are sent in pages. There is always a first one, which carries the bytes examined, so that
        # they are metered even if no row matched.
        if is_reducing and examined_bytes:
            reduced = reducer.rows()
            reply.has_many_rows = len(reduced) >= max(REDUCED_ROWS_MAX, matched) // 2
            for start in range(0, len(reduced) or 1, PAGE_ROWS):
                page = pack([*zip(*reduced[start : start + PAGE_ROWS], strict=True)])
                reply.pages.append((page, 0 if start else examined_bytes))
        reply.resume, reply.rejected = max(scan.resume, request.low), [(rejected, 0)]
        return reply

    # ── totals ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _count(self, request: TotalsRequest) -> Totals | str:
        view = self._admit(self._replicas.replica_for(request.key), request.snapshot)
        if isinstance(view, str):
            return view
        added = _rows_added_since(view, request.snapshot, request.storages)
        totals = Totals(*view.bounds, is_exact=added is not None)
        for storage in request.storages:
            rows, changes = view.sizes.row_count(storage)
            then = rows - (added or {}).get(storage, 0)
            totals.tables[storage] = TableTotal(
                then, changes, view.sizes.estimate_bytes(storage) * then // max(rows, 1)
            )
        return totals

    def _measure(self, request: TotalsRequest) -> _Measurement | str:
        view = self._admit(self._replicas.replica_for(request.key), request.snapshot)
        return view if isinstance(view, str) else _Measurement(view, view.sizes.measure_sizes())

    def _measure_more(self, measurement: _Measurement) -> _Measurement | Totals | str:
        view = self._admitted = measurement.view
        if view not in self._replicas.views:
            return NOT_HERE
        try:
            next(measurement.steps)
        except StopIteration as end:
            return Totals(*view.bounds, sizes=dict(end.value))
        return measurement

    def _hold(self, channel: Channel, snapshot: int, reply: Reply) -> None:
        if self._release not in channel.on_closed:
            channel.on_closed.append(self._release)
        self._replicas.hold_snapshot(channel, snapshot)
        room = self._replicas.room_bytes
        reply([ViewStatus(*view.bounds, view.horizon, view.snapshot, room) for view in self._replicas.views])

    def _release(self, channel: Channel) -> None:
        self._replicas.hold_snapshot(channel, None)


def _rows_added_since(view: StorageView, snapshot: int, storages: list[int]) -> dict[int, int] | None:
    """Return by how many rows each storage id has grown since the snapshot, or None if that is not cheap to tell."""
    store, added = view.store, dict.fromkeys(storages, 0)
    if snapshot == view.snapshot:
        return added
    if snapshot < store.recent.known_since:
        return None
    tables = {keys.prefix(storage, 0): storage for storage in storages}
    changed = {
        key
        for generation in (store.recent.older, store.recent.young)
        for key, (commit_ts, _) in generation.items()
        if commit_ts > snapshot and key[: keys.PREFIX_LENGTH] in tables
    }
    if len(changed) > RECOUNTED_KEYS_MAX:
        return None
    for key in changed:
        exists, existed = store.get(key, view.snapshot) is not None, store.get(key, snapshot) is not None
        added[tables[key[: keys.PREFIX_LENGTH]]] += exists - existed
    return added
