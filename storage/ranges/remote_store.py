"""The store of a stateless gateway: system keys are in its own RocksDB, and all others at the storage nodes.

    get ──▶ row cache ──▶ recent writes of the feed ──▶ request (`storage.ranges.router`) ──▶ fills the row cache

**The row cache** maps a key to the snapshot at which it was read and its value, which may be absent. The entry is true
at that snapshot forever. It is *current*, and then also true at every later snapshot, if the feed's recent writes prove
that the key has not been written since; that covers a reply that arrives after an event. An event removes the entries
of the keys that it writes. A large event does not list its keys, so no entry stays current beyond one.

**Empty ranges.** Ascending keys, such as those of a sequence, would each cost a request only to learn that they are
new. After a few such keys, the store asks in the background for the next key that exists. The keys before that one
are absent until the feed writes them. For keys in no order, see `storage.ranges.key_filters`.

Hot path: `RemoteStore.get`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, cast
from weakref import WeakSet

from journal.channel import Kind
from journal.event import Event
from journal.remote.shares import WITHHELD
from storage import waiting
from storage.cache.pages import pack
from storage.cache.recent_writes import RecentVersions
from storage.encoding import keys as encoding
from storage.encoding.large_values import MARK
from storage.optimizations import ENABLED
from storage.pushdown import ENCODED_BYTES_MAX, Pushdown
from storage.ranges.key_filters import KeyFilters
from storage.ranges.range_map import END_KEY, FIRST_KEY
from storage.ranges.read_requests import (
    COUNT,
    GET,
    SCAN,
    SIZES,
    VERSIONS,
    GetRequest,
    Pair,
    Projection,
    ScanReply,
    ScanRequest,
    TableTotal,
    Totals,
    TotalsRequest,
    Version,
    VersionsRequest,
)
from storage.ranges.remote_scans import RemoteColumnScan, RemoteMatches, RemoteScan, Replies
from storage.ranges.router import Request, Router
from storage.ranges.system_view import SystemStore
from storage.store import ProjectedScan, Scan
from storage.waiting import block_with

CACHE_BYTES_MIN = 4 << 20
"""The smallest size of the row cache, which must hold the rows of statements that are about to run again."""

VALUE_BYTES_MAX = 64 << 10
"""A larger value is not cached."""

KEYS_PER_REQUEST = 256
REQUESTS_MAX = 16
"""The number of requests that one read of many keys has open at a time."""

PREFETCH_REPEATS_MAX = 8
"""How often a prefetch asks again after a full reply. Long rows would otherwise cost memory without any limit."""

PREFETCHED_ROWS = 16
WHOLE_RANGES_ROWS = 12_288
"""The rows that one prefetch divides among ranges that will be read to their ends."""

PREFETCHED_BYTES_MAX = 8 << 20
"""The memory for the first replies of scans that have been prefetched. The oldest are dropped."""

ASCENDING_KEYS = 4
"""How many absent keys in ascending order make the store look for an empty range. Random keys do so once in 24."""

FEW_KEYS = 16
"""A prefetch of more keys shares its round trip so well that knowledge of absent keys would gain little."""

PREFIXES_MAX = 1000
"""The number of tables and indexes whose `_Absent` is kept. The oldest is dropped."""

_ScanKey = tuple[bytes, bytes, int, bool]  # (low, high, snapshot, is reverse)

_ENTRY_BYTES = 260  # Python's memory overhead
_TOO_LARGE = -1, False, None
"""The entry of a key whose value is not cached, which tells a statement that running again would not help."""
_UNKNOWN: Any = object()


@dataclass(slots=True)
class _Absent:
    """What is known about the absent keys of one table or index.

    Attributes:
        last, count: The key that was last found absent, and the length of the ascending series that it ends.
        low, high, snapshot: No key with low <= key < high exists at this snapshot.
    """

    last: bytes = b""
    count: int = 0
    low: bytes = b""
    high: bytes = b""
    snapshot: int = 0


class RemoteStore(SystemStore):
    """A `storage.store.Store` over the storage nodes. Its reads of system keys never wait.

    The keys from `END_KEY` on are absent. The transaction that creates a session's first temporary table reads them.

    Args:
        commit_ts: That of the frontier.
        cache_bytes: The size of the row cache.

    Attributes:
        long_scans: The scans that read ahead, and so share a memory limit.
        last_counts: The latest result of `count_tables` for each storage id.
        observers: Callbacks that receive the events of `follow`, just before the frontier moves over them.
    """

    is_remote = True

    def __init__(self, database: Any, commit_ts: int, router: Router, cache_bytes: int) -> None:
        super().__init__(database, commit_ts, 0, 0)
        self.router = router
        self.storage_nodes = self
        self.long_scans: WeakSet[Replies] = WeakSet()
        self.last_counts: dict[int, TableTotal] = {}
        self.observers: tuple[Callable[[Sequence[Event]], None], ...] = ()
        self._frontier_ts = commit_ts
        self._written = RecentVersions(commit_ts)
        self._rows: OrderedDict[bytes, tuple[int, bool, bytes | None]] = OrderedDict()  # (snapshot, is current, value)
        self._absent: dict[bytes, _Absent] = {}  # by key prefix
        self._filters = KeyFilters(self._written)
        self._large_event_ts = 0
        self._room_bytes = max(cache_bytes, CACHE_BYTES_MIN)
        self._begun: OrderedDict[_ScanKey, Request] = OrderedDict()
        self._begun_bytes = 0
        self._turn = 0
        self.lookups_count = self.misses_count = 0  # of the row cache

    def become_worker(self) -> object:
        """Switch to read-only operation in a forked worker, with connections of its own."""
        inherited = self.router  # freeing its sockets would close descriptors that the worker has reused
        self.router = inherited.for_worker()
        block_with(self.router.block)
        return super().become_worker(), inherited

    def follow(self, events: Sequence[Event]) -> None:
        """Update the caches for the next events, with their writes to tables. Values may be `WITHHELD` or patches."""
        rows = self._rows
        for event in events:
            if event.more or event.part:
                self._large_event_ts = event.commit_ts
            else:
                for key, _, _ in event.writes:
                    if key in rows:
                        self._evict(key)
            if not event.more:
                self._frontier_ts = event.commit_ts
        self._written.note(events)
        for observe in self.observers:
            observe(events)

    # ── the row cache ──────────────────────────────────────────────────────────────────────────────────────────────

    def _cached(self, key: bytes, snapshot: int) -> bytes | None:
        """Return the value of a key at a snapshot no later than the frontier, or `_UNKNOWN`."""
        self.lookups_count += 1
        entry = self._rows.get(key)
        if entry is not None:
            read_at, is_current, value = entry
            if read_at == snapshot or (is_current and self._large_event_ts <= read_at < snapshot):
                self._rows.move_to_end(key)
                return value
            if entry is _TOO_LARGE:
                waiting.require_waiting()
        written = self._written
        version = written.young.get(key) or written.older.get(key)
        if version is not None and version[0] <= snapshot and WITHHELD != version[1] < MARK:
            return version[1] or None
        absent = None if version else self._absent.get(key[: encoding.PREFIX_LENGTH])
        if absent and absent.low <= key < absent.high and written.known_since <= absent.snapshot <= snapshot:
            return None
        if key >= END_KEY or (absent and self._filters.excludes(key, snapshot)):
            return None
        self.misses_count += 1
        return _UNKNOWN  # type: ignore[no-any-return]

    def _keep(self, snapshot: int, keys: Iterable[bytes], values: Iterable[bytes | None]) -> None:
        if not ENABLED.row_cache:
            return
        rows, written = self._rows, self._written
        is_recent = snapshot >= written.known_since
        for key, value in zip(keys, values, strict=False):
            if key in rows:
                self._evict(key)
            size = len(value) if value else 0
            if size > VALUE_BYTES_MAX:
                rows[key], size = _TOO_LARGE, 0
            else:
                version = written.young.get(key) or written.older.get(key)
                rows[key] = snapshot, is_recent and (version is None or version[0] <= snapshot), value
            self._room_bytes -= _ENTRY_BYTES + len(key) + size
        while self._room_bytes < 0:
            self._evict(next(iter(rows)))

    def _evict(self, key: bytes) -> None:
        self._room_bytes += _ENTRY_BYTES + len(key) + len(self._rows.pop(key)[2] or b"")

    # ── keys ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def get(self, key: bytes, snapshot: int) -> bytes | None:
        """Return the value of `key` at `snapshot`, or None."""
        if key < FIRST_KEY:
            return super().get(key, snapshot)
        if snapshot > self._frontier_ts:
            snapshot = self._frontier_ts
        value = self._cached(key, snapshot)
        if value is not _UNKNOWN:
            return value
        if not ENABLED.row_cache:
            waiting.require_waiting()
        self._turn += 1
        request = Request(GET, GetRequest(snapshot, [key]), key, self._turn)
        request.callbacks.append(partial(self._keep_few, request))
        waiting.wait(self.router.send(request))
        values: list[bytes | None] = request.result
        return values[0]

    get_joined = get

    def _keep_reply(self, request: Request) -> None:
        if request.error is None:
            body: Any = request.body
            self._keep(body.snapshot, body.keys, request.result)

    def _keep_few(self, request: Request) -> None:
        """Keep the reply for a few keys, such as those of one row, and note an absent one of each table or index."""
        self._keep_reply(request)
        if request.error is None and ENABLED.row_cache and None in request.result:
            pairs = zip(cast(GetRequest, request.body).keys, request.result, strict=False)
            for prefix, key in {key[: encoding.PREFIX_LENGTH]: key for key, value in pairs if value is None}.items():
                self._note_absent(prefix, key, request)

    def _note_absent(self, prefix: bytes, key: bytes, request: Request) -> None:
        """Count a key that `request` found absent. If it ends an ascending series, ask for the next existing key."""
        if (absent := self._absent.get(prefix)) is None:
            if len(self._absent) >= PREFIXES_MAX:
                del self._absent[next(iter(self._absent))]
            absent = self._absent[prefix] = _Absent()
        absent.last, absent.count = key, absent.count + 1 if key > absent.last else 1
        asked = cast(GetRequest, request.body)
        self._filters.note_miss(self.router, key, asked.snapshot, request.turn)
        if absent.count >= ASCENDING_KEYS:
            absent.count = 0
            body = ScanRequest(asked.snapshot, key, encoding.successor(prefix), 1, bytes_max=VALUE_BYTES_MAX)
            scan = Request(SCAN, body, key, request.turn)
            scan.callbacks.append(partial(_keep_empty_range, absent, scan))
            self.router.send(scan)

    def get_known(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """Return the values of the leading `keys` that are cached."""
        values: list[bytes | None] = []
        if keys[0] >= FIRST_KEY:
            snapshot = min(snapshot, self._frontier_ts)
            for key in keys:
                if self._rows.get(key) is _TOO_LARGE or (value := self._cached(key, snapshot)) is _UNKNOWN:
                    break
                values.append(value)
        return values

    def get_each(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """Return the value of each key, or None, asking their ranges in parallel."""
        if not keys or keys[0] < FIRST_KEY:
            return [self.get(key, snapshot) for key in keys]
        snapshot = min(snapshot, self._frontier_ts)
        values = [self._cached(key, snapshot) for key in keys]
        missing = {key for key, value in zip(keys, values, strict=True) if value is _UNKNOWN}
        if not missing:
            return values
        if not ENABLED.row_cache:
            waiting.require_waiting()
        found = self._read_many(GET, missing, partial(GetRequest, snapshot), self._keep_reply)
        return [found[key] if value is _UNKNOWN else value for key, value in zip(keys, values, strict=True)]

    def prefetch(self, keys: Sequence[bytes], snapshot: int) -> None:
        """Read keys of any tables into the row cache, if that is switched on. Of long rows, read only a few."""
        if ENABLED.row_cache and ENABLED.batched_reads:
            snapshot, rows = min(snapshot, self._frontier_ts), self._rows
            wanted = [key for key in keys if key >= FIRST_KEY and rows.get(key) is not _TOO_LARGE]
            if missing := {key for key in wanted if self._cached(key, snapshot) is _UNKNOWN}:
                keep = self._keep_few if len(missing) <= FEW_KEYS else self._keep_reply
                self._read_many(GET, missing, partial(GetRequest, snapshot), keep, PREFETCH_REPEATS_MAX)

    def get_version(self, key: bytes, snapshot: int) -> Version | None:
        """Return (commit timestamp, value) of the newest version of `key` at `snapshot`, or None."""
        if key < FIRST_KEY:
            return super().get_version(key, snapshot)
        return self._versions([(key, min(snapshot, self._frontier_ts))])[0]

    def get_at(self, wanted: Sequence[tuple[bytes, int]]) -> dict[tuple[bytes, int], bytes | None]:
        """Return the value, or None, of the first (key, snapshot) and of as many others as a few replies hold.

        A snapshot may be later than this gateway's frontier.
        """
        found = self._find_versions(wanted, repeats_max=0)
        if wanted[0] not in found:
            found |= self._find_versions(wanted[:1])
        return {each: version[1] or None if version else None for each, version in found.items()}

    def changed(self, keys: Sequence[bytes], snapshot: int, newest: int) -> bool:
        """Check whether any of the keys has a version after `snapshot` and no later than `newest`."""
        if snapshot >= self._frontier_ts:
            return False
        if newest >= self._frontier_ts and (known := self._written.changed(keys, snapshot)) is not None:
            return known
        versions = self._versions([(key, min(newest, self._frontier_ts)) for key in keys])
        return any(version is not None and version[0] > snapshot for version in versions)

    def _versions(self, wanted: Sequence[tuple[bytes, int]]) -> list[Version | None]:
        found = self._find_versions(wanted)
        return [found[each] for each in wanted]

    def _find_versions(
        self, wanted: Sequence[tuple[bytes, int]], *, repeats_max: float = inf
    ) -> dict[tuple[bytes, int], Version | None]:
        found: dict[tuple[bytes, int], Version | None] = {}
        for key, snapshot in wanted:
            if key < FIRST_KEY:
                found[key, snapshot] = super().get_version(key, snapshot)
            elif key >= END_KEY:
                found[key, snapshot] = None
            elif (
                (version := self._written.find(key)) is not None
                and version[0] <= snapshot <= self._frontier_ts
                and WITHHELD != version[1] < MARK
            ):
                found[key, snapshot] = version
        if missing := [each for each in wanted if each not in found]:
            waiting.require_waiting()
            found |= self._read_many(VERSIONS, set(missing), VersionsRequest, None, repeats_max)
        return found

    def _read_many(
        self,
        kind: Kind[Any, Any],
        items: set[Any],
        body_of: Callable[[Any], object],
        keep: Callable[[Request], None] | None,
        repeats_max: float = inf,
    ) -> dict[Any, Any]:
        self._turn += 1
        batch = _Batch(self.router, kind, sorted(items), body_of, keep, self._turn)
        batch.repeats_left = repeats_max
        waiting.wait(batch)
        return batch.found

    # ── scans ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def scan(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False) -> Scan:
        """Start a scan of the pairs with low <= key < high. It covers either system keys or others."""
        if low < FIRST_KEY:
            return super().scan(low, high, snapshot, reverse=reverse)
        replies = self._replies(low, high, snapshot, is_reverse=reverse)
        if (begun := self._begun.get((low, high, min(snapshot, self._frontier_ts), reverse))) is not None:
            replies.begin_with(begun)
        return RemoteScan(replies)

    def prefetch_scans(
        self, ranges: Sequence[tuple[bytes, bytes]], snapshot: int, *, reverse: bool = False, takes_all: bool = False
    ) -> list[Pair]:
        """Read the first pairs of each range, unless they are long, for scans at that snapshot."""
        if not ENABLED.batched_reads:
            return []
        waiting.require_waiting()
        snapshot, begun = min(snapshot, self._frontier_ts), self._begun
        self._turn += 1
        requests: dict[_ScanKey, Request] = {}

        # A caller that reads its ranges to the end gets more of each, within a total for all of them.
        rows, bytes_max = PREFETCHED_ROWS, VALUE_BYTES_MAX
        if takes_all and ranges:
            rows = max(rows, min(WHOLE_RANGES_ROWS // len(ranges), KEYS_PER_REQUEST))
            bytes_max = max(bytes_max, PREFETCHED_BYTES_MAX // 2 // len(ranges))

        # All requests are sent before the first wait, so that together they take one round trip.
        for low, high in ranges:
            if FIRST_KEY <= low < high <= END_KEY:
                key = low, high, snapshot, reverse
                body = ScanRequest(snapshot, low, high, rows, reverse, bytes_max=bytes_max)
                request = Request(SCAN, body, high if reverse else low, self._turn, is_below=reverse)
                requests[key] = begun.get(key) or self.router.send(request)
        waiting.wait_for_all(requests.values())

        # The oldest replies are evicted first. These are added in reverse, so that those that the caller needs first
        # stay longest.
        for key, request in reversed(requests.items()):
            if key not in begun:
                begun[key] = request
                self._begun_bytes += _scan_bytes(request)
                while self._begun_bytes > PREFETCHED_BYTES_MAX:
                    self._begun_bytes -= _scan_bytes(begun.popitem(last=False)[1])
        return [pair for request in requests.values() for pair in request.result.pairs]

    def scan_columns(
        self, low: bytes, high: bytes, snapshot: int, places: Sequence[int], added: Sequence[Any]
    ) -> ProjectedScan:
        """Start a scan of selected columns of a table. See `storage.store.Store`."""
        return RemoteColumnScan(self._replies(low, high, snapshot, projection=Projection(tuple(places), pack(added))))

    def scan_matching(
        self, low: bytes, high: bytes, snapshot: int, pushdown: Pushdown, *, reverse: bool = False
    ) -> RemoteMatches | None:
        """Start a scan of pairs that the storage nodes filter. See `storage.store.StorageNodes`."""
        if len(encoded := pack(pushdown)) > ENCODED_BYTES_MAX:
            return None
        return RemoteMatches(self._replies(low, high, snapshot, is_reverse=reverse, pushdown=encoded))

    def scan_reduced(
        self, low: bytes, high: bytes, snapshot: int, pushdown: Pushdown, report: Callable[[int], None] | None
    ) -> ProjectedScan | None:
        """Start a scan of columns that the storage nodes filter, merge or cut. See `storage.store.StorageNodes`."""
        if len(encoded := pack(pushdown)) > ENCODED_BYTES_MAX:
            return None
        projection = Projection(pushdown.places, pack(pushdown.added))
        return RemoteColumnScan(self._replies(low, high, snapshot, projection=projection, pushdown=encoded), report)

    def sample(self, storage: int, snapshot: int, rows: int) -> RemoteScan:
        """Start a scan of at least about `rows` random rows of a table. The others stay at the storage nodes."""
        every = max(self.count_tables([storage], snapshot)[0][storage].rows // rows, 1)
        low = encoding.prefix(storage, 0)
        return RemoteScan(self._replies(low, encoding.successor(low), snapshot, sample_every=every))

    def _replies(self, low: bytes, high: bytes, snapshot: int, **options: Any) -> Replies:
        self._turn += 1
        whole = ScanRequest(min(snapshot, self._frontier_ts), low, min(high or END_KEY, END_KEY), 0, **options)
        return Replies(self, whole, self._turn)

    # ── totals ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def count_tables(self, storages: Iterable[int], snapshot: int) -> tuple[dict[int, TableTotal], bool]:
        """Return the totals of some storage ids, and whether their row counts are exactly those at `snapshot`."""
        snapshot, totals = min(snapshot, self._frontier_ts), {each: TableTotal(0, 0, 0) for each in sorted(storages)}

        # One request covers all the tables in a range, up to the end of the last one.
        spans: dict[bytes, tuple[TotalsRequest, bytes]] = {}
        for storage in totals:
            low = encoding.prefix(storage, 0)
            for start, end in self._divide(low, encoding.successor(low)) if low < END_KEY else ():
                range_low = self.router.range_map.find(start).low if self.router.range_map.ranges else FIRST_KEY
                request = spans[range_low][0] if range_low in spans else TotalsRequest(snapshot, start)
                request.storages.append(storage)
                spans[range_low] = request, end
        replies = self._ask_ranges(COUNT, spans.values())

        # Replies are in key order. During a split or a merge, one may repeat keys of an earlier one, and is then
        # skipped.
        ends = dict.fromkeys(totals, b"")
        for reply in replies:
            for storage, part in reply.tables.items():
                if reply.low >= ends[storage]:
                    ends[storage], total = reply.high, totals[storage]
                    total.rows += part.rows
                    total.changes += part.changes
                    total.size_bytes += part.size_bytes
        self.last_counts |= totals
        return totals, all(reply.is_exact for reply in replies)

    def measure_sizes(self) -> dict[bytes, int]:
        """Return the logical sizes (`storage.mvcc.logical_sizes`), each range as of this call or shortly after."""
        spans = [(TotalsRequest(self._frontier_ts, low), high) for low, high in self._divide(FIRST_KEY, END_KEY)]
        sizes: dict[bytes, int] = {}
        end = b""
        for reply in self._ask_ranges(SIZES, spans):
            if reply.low >= end:
                end = reply.high
                for prefix, size in reply.sizes.items():
                    sizes[prefix] = sizes.get(prefix, 0) + size
            elif reply.high > end:
                raise waiting.ReadFailed("the ranges changed while their sizes were measured", hint="Try again.")
        return sizes

    def _divide(self, low: bytes, high: bytes) -> list[tuple[bytes, bytes]]:
        ranges = self.router.range_map.overlapping(low, high)
        return [(max(each.low, low), min(each.high, high)) for each in ranges] or [(low, high)]

    def _ask_ranges(self, kind: Kind[Any, Any], spans: Iterable[tuple[TotalsRequest, bytes]]) -> list[Totals]:
        """Ask for the totals of all views between each request's key and the given end, and return them in key order.

        While ranges are being split or merged, one reply may cover others, and then precedes them. Replies from before
        a merge and after the next split can overlap partly. They cannot be added up, and are marked as inexact.
        """
        waiting.require_waiting()
        self._turn += 1
        asked = deque([(self.router.send(Request(kind, body, body.key, self._turn)), body, end) for body, end in spans])
        replies: list[Totals] = []
        while asked:
            request, body, end = asked.popleft()
            waiting.wait(request)
            replies.append(reply := request.result)
            if reply.high < end:
                body = TotalsRequest(body.snapshot, reply.high, body.storages)
                asked.append((self.router.send(Request(kind, body, body.key, self._turn)), body, end))
        replies.sort(key=lambda each: each.high, reverse=True)
        replies.sort(key=lambda each: each.low)
        ends: list[bytes] = []  # of the replies that cover this one
        for reply in replies:
            ends = [end for end in ends if end > reply.low]
            reply.is_exact &= all(reply.high <= end for end in ends)
            ends.append(reply.high)
        return replies


def _keep_empty_range(absent: _Absent, scan: Request) -> None:
    if scan.error is None:
        reply: ScanReply = scan.result
        absent.low, absent.high = scan.key, reply.pairs[0][0] if reply.pairs else reply.resume
        absent.snapshot = cast(ScanRequest, scan.body).snapshot


def _scan_bytes(request: Request) -> int:
    reply: ScanReply = request.result
    return reply.bytes_read + (len(reply.pairs) + 4) * _ENTRY_BYTES


class _Batch(waiting.Pending):
    """A read of many keys, or of (key, snapshot) pairs, in several requests.

    Args:
        items: What to read, in ascending order.
        body_of: Returns the body of a request for some of the items.
        keep: Called with each request that has ended.

    Attributes:
        repeats_left: How often to ask again for items that did not fit into their reply. Further ones are left out.
    """

    repeats_left = inf

    def __init__(
        self,
        router: Router,
        kind: Kind[Any, Any],
        items: list[Any],
        body_of: Callable[[Any], object],
        keep: Callable[[Request], None] | None,
        turn: int,
    ) -> None:
        super().__init__()
        self.found: dict[Any, Any] = {}
        self._router, self._kind, self._body_of, self._keep, self._turn = router, kind, body_of, keep, turn
        self._unasked = [items]
        self._open = 0
        self._ask()

    def _ask(self) -> None:
        while self._unasked and self._open < REQUESTS_MAX:
            items, range_map = self._unasked.pop(), self._router.range_map
            key = items[0] if self._kind is GET else items[0][0]
            end = range_map.find(key).high if range_map.ranges else END_KEY
            count = min(max(bisect_left(items, end if self._kind is GET else (end,)), 1), KEYS_PER_REQUEST)
            if count < len(items):
                self._unasked.append(items[count:])
            request = Request(self._kind, self._body_of(items[:count]), key, self._turn)
            request.callbacks.append(partial(self._take, request, items[:count]))
            self._open += 1
            self._router.send(request)

    def _take(self, request: Request, items: list[Any]) -> None:
        self._open -= 1
        if self._keep is not None:
            self._keep(request)
        if self.is_done:
            return
        if request.error is not None:
            self.finish(request.error)
            return
        self.found.update(zip(items, request.result, strict=False))
        if len(request.result) < len(items) and self.repeats_left:
            self.repeats_left -= 1
            self._unasked.append(items[len(request.result) :])
        self._ask()
        if not self._open:
            self.finish()
