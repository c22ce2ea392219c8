"""The store of a secondary process: it reads the files of the main process's storage view, and sends no message.

    commit timestamps   ├──── the files (`FlushedStore`) ────┼──── the feed (`UnflushedWrites`) ────┤ frontier

Both parts must meet. They do not at the start, after a large event, whose rows the feed omits, and after more writes
than memory allows. The store then asks the main process like any `RemoteStore`, until `storage.direct.refresh` has
found newer files. Row counts and sizes always come from there. The switch is `direct_reads`.

Hot path: `DirectStore.get`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from math import inf
from typing import Any
from weakref import WeakSet

from journal.event import Event
from storage.cache.column_pages import ColumnScan, ReadAhead, RowScan
from storage.cache.read_cache import ReadCache
from storage.cache.tombstone_skip import FirstLiveKeys
from storage.direct.flushed import FlushedStore
from storage.direct.unflushed import UnflushedScan, UnflushedWrites
from storage.encoding.keys import PREFIX_LENGTH, successor
from storage.mvcc.scans import MergedScan
from storage.optimizations import ENABLED
from storage.ranges.range_map import END_KEY, FIRST_KEY
from storage.ranges.read_requests import Pair, Version
from storage.ranges.read_server import REPLY_BYTES
from storage.ranges.remote_store import RemoteStore
from storage.ranges.router import Router
from storage.store import ProjectedScan, Scan

UNFLUSHED_BYTES = (8 << 20, 32 << 20)
"""The (lowest, highest) limit on the unflushed writes. Freeing them blocks the process for about 1 ms per MB."""


class DirectStore(RemoteStore):
    """A `RemoteStore` that reads by itself whenever it has `tables`.

    Args:
        cache_bytes: A quarter is for unflushed writes, and a quarter for column pages. `FileRefresher` uses the rest.

    Attributes:
        open_files: The files that this store or a scan still reads.
    """

    def __init__(self, database: Any, commit_ts: int, router: Router, cache_bytes: int) -> None:
        super().__init__(database, commit_ts, router, 0)
        self.tables: DirectTables | None = None
        self.unflushed = UnflushedWrites(commit_ts)
        self.unflushed_bytes_max = min(max(cache_bytes // 4, UNFLUSHED_BYTES[0]), UNFLUSHED_BYTES[1])
        self.open_files: WeakSet[FlushedStore] = WeakSet()
        self.cache.column_bytes_max = cache_bytes // 4
        self._hints = FirstLiveKeys(commit_ts)
        self._ahead: ReadAhead | None = None
        self._newest_erased_us = 0

    @property
    def erased_us(self) -> int:
        """Return the timestamp (µs) before which neither the open files nor any that may be opened have history."""
        return min([self._newest_erased_us, *[files.erased_us for files in self.open_files]])

    def use(self, files: FlushedStore | None) -> None:
        """Read these files from now on, or ask the main process if they are None or too old."""
        if self.tables is not None:
            self.tables.files.drop_caches()  # a cursor may keep them
        if files is not None:
            self._newest_erased_us = files.erased_us
        if files is None or files.commit_ts < self.unflushed.since:
            self.tables, self._ahead, self.storage_nodes = None, None, self
            return
        self.open_files.add(files)
        self.unflushed = self.unflushed.after(files.commit_ts)
        self.tables = DirectTables(files, self.unflushed, self.cache, self._hints)
        self._ahead, self.storage_nodes = ReadAhead(self.tables), None

    def follow(self, events: Sequence[Event]) -> None:
        """Record the next events. Small ones must have all their values."""
        for event in events:
            if is_large := event.more or event.part:
                self.cache.clear()
            if not is_large and self.unflushed.size_bytes < self.unflushed_bytes_max:
                self.unflushed.add(event.commit_ts, event.writes)
            elif event.commit_ts > self.unflushed.since:
                self.unflushed = UnflushedWrites(event.commit_ts)
                self.use(None)
        if events:
            self.cache.applied(events)
            self._hints.applied(events)
        super().follow(events)

    def read_ahead(self) -> bool:
        """Take a step of `ReadAhead`, and return False if there was nothing to do."""
        return self._ahead.step(self._frontier_ts) if self._ahead else self.cache.free_some()

    def become_worker(self) -> object:
        """Switch to read-only operation in a forked worker, which must close no database, because that takes locks."""
        return super().become_worker(), [(files, files.become_worker()) for files in self.open_files]

    def _tables_for(self, key: bytes, snapshot: int) -> DirectTables | None:
        tables = self.tables
        return tables if tables and FIRST_KEY <= key < END_KEY and snapshot >= tables.files.collected_us else None

    # ── keys ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def get(self, key: bytes, snapshot: int) -> bytes | None:
        """Return the value of `key` at `snapshot`, or None."""
        at = snapshot if snapshot < self._frontier_ts else self._frontier_ts
        tables = self._tables_for(key, at)
        return tables.get(key, at) if tables else super().get(key, snapshot)

    def get_joined(self, key: bytes, snapshot: int) -> bytes | None:
        """Return the same as `get`, using and filling the row cache."""
        at = snapshot if snapshot < self._frontier_ts else self._frontier_ts
        tables = self._tables_for(key, at)
        return tables.get(key, at, is_joined=True) if tables else super().get(key, snapshot)

    def get_known(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """Return the values of the leading `keys` that are cached."""
        tables = self._tables_for(keys[0], at := min(snapshot, self._frontier_ts))
        if tables is None:
            return super().get_known(keys, snapshot)
        return tables.updated(keys, tables.files.get_known(keys, min(at, tables.files.commit_ts)), at)

    def get_each(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """Return the value of each key, or None. The keys belong to one table."""
        at = min(snapshot, self._frontier_ts)
        if not keys or (tables := self._tables_for(keys[0], at)) is None:
            return super().get_each(keys, snapshot)
        if tables.files.uncommitted:
            return [tables.get(key, at, is_joined=True) for key in keys]
        return tables.updated(keys, tables.files.get_each(keys, min(at, tables.files.commit_ts)), at)

    def prefetch(self, keys: Sequence[bytes], snapshot: int) -> None:
        """Fetch keys in one round trip, if reading them takes any."""
        if self.tables is None:
            super().prefetch(keys, snapshot)

    def _find_versions(
        self, wanted: Sequence[tuple[bytes, int]], *, repeats_max: float = inf
    ) -> dict[tuple[bytes, int], Version | None]:
        found: dict[tuple[bytes, int], Version | None] = {}
        size = 0
        for key, snapshot in wanted:
            if snapshot <= self._frontier_ts and (tables := self._tables_for(key, snapshot)):
                found[key, snapshot] = version = tables.get_version(key, snapshot)
                size += len(version[1]) if version else 0
                if size > (repeats_max + 1) * REPLY_BYTES:
                    return found
        return found | super()._find_versions([each for each in wanted if each not in found], repeats_max=repeats_max)

    # ── scans ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def scan(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False) -> Scan:
        """Start a scan of the pairs with low <= key < high. The main process reads ranges of several indexes."""
        tables = self._tables_for(low, at := min(snapshot, self._frontier_ts))
        if tables and len(low) >= PREFIX_LENGTH and low < high <= successor(low[:PREFIX_LENGTH]):
            return DirectScan(tables, low, high, at, reverse=reverse)
        return super().scan(low, high, snapshot, reverse=reverse)

    def prefetch_scans(
        self, ranges: Sequence[tuple[bytes, bytes]], snapshot: int, *, reverse: bool = False, takes_all: bool = False
    ) -> list[Pair]:
        """Begin scans in one round trip, if they take any."""
        return [] if self.tables else super().prefetch_scans(ranges, snapshot, reverse=reverse, takes_all=takes_all)

    def scan_columns(
        self, low: bytes, high: bytes, snapshot: int, places: Sequence[int], added: Sequence[Any]
    ) -> ProjectedScan:
        """Start a scan of selected columns of a table. See `storage.store.Store`."""
        tables = self._tables_for(low, at := min(snapshot, self._frontier_ts))
        if tables is None:
            return super().scan_columns(low, high, snapshot, places, added)
        if ENABLED.column_pages:
            return ColumnScan(tables, low, high, at, places, added)
        return RowScan(tables.dedicated_scan(low, high, at, places=places), places, added)


class DirectTables:
    """One set of files and the writes after them. It stays valid for the snapshots that exist when it is replaced.

    Implements `storage.cache.read_cache.CachedStore`. The feed maintains `cache` and `first_live_keys`, so they outlive
    the files.
    """

    layers = ()

    def __init__(self, files: FlushedStore, unflushed: UnflushedWrites, cache: ReadCache, hints: FirstLiveKeys) -> None:
        self.files = files
        self.unflushed = unflushed
        self.cache = cache
        self.first_live_keys = hints

    def get(self, key: bytes, snapshot: int, *, is_joined: bool = False) -> bytes | None:
        """Return the value of `key` at `snapshot`, or None."""
        files = self.files
        if key in self.unflushed.versions and (version := self.unflushed.find(key, snapshot, files.get)):
            return version[1] or None
        if files.uncommitted and key[:PREFIX_LENGTH] in files.uncommitted:
            return None
        at = snapshot if snapshot < files.commit_ts else files.commit_ts
        return files.get_joined(key, at) if is_joined else files.get(key, at)

    def updated(self, keys: Sequence[bytes], values: list[bytes | None], snapshot: int) -> list[bytes | None]:
        """Return the values at `snapshot` of the leading `keys`, given those in the files."""
        written = self.unflushed.versions
        return [self.get(key, snapshot) if key in written else value for key, value in zip(keys, values, strict=False)]

    def get_version(self, key: bytes, snapshot: int) -> Version | None:
        """Return (commit timestamp, value) of the newest version of `key` at `snapshot`, or None."""
        files = self.files
        return self.unflushed.find(key, snapshot, files.get) or files.get_version(key, min(snapshot, files.commit_ts))

    def dedicated_scan(
        self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False, places: Collection[int] | None = None
    ) -> Scan:
        """Start a scan within one table or index. With `places`, large values at other positions may be NULL."""
        return DirectScan(self, low, high, snapshot, reverse=reverse, places=places)


class DirectScan:
    """A scan of the files, merged with the unflushed writes if its range has any."""

    __slots__ = ("_high", "_low", "_scan", "_snapshot", "_tables", "_written", "done")

    def __init__(
        self,
        tables: DirectTables,
        low: bytes,
        high: bytes,
        snapshot: int,
        *,
        reverse: bool,
        places: Collection[int] | None = None,
    ) -> None:
        self._tables, self._low, self._high, self._snapshot = tables, low, high, snapshot
        self._written: UnflushedScan | None = None  # until a forward scan has found its first row
        self._scan: Scan
        self.done = False
        files, start = tables.files, tables.first_live_keys.start(low, snapshot)
        at, is_written = min(snapshot, files.commit_ts), tables.unflushed.keys_between(start, high, 1)
        if start >= high or low[:PREFIX_LENGTH] in files.uncommitted:
            self._scan = _NoRows()
        elif places is None:
            self._scan = files.scan(start, high, at, reverse=reverse)
        else:  # A merge could not tell how many bytes its rows have skipped, which metering needs.
            self._scan = files.dedicated_scan(start, high, at, reverse=reverse, places=None if is_written else places)
        if is_written:
            written = UnflushedScan(tables.unflushed, files.get, start, high, snapshot, reverse=reverse)
            self._scan, self._written = MergedScan(self._scan, written, reverse=reverse), None if reverse else written

    @property
    def skipped_bytes(self) -> int:
        """Return `WholeRows.skipped_bytes`."""
        return getattr(self._scan, "skipped_bytes", 0)

    def fetch(self, limit: int) -> list[Pair]:
        """Return up to `limit` more (key, value) pairs. A short or empty batch does not end the scan."""
        found = self._scan.fetch(limit)
        self.done = self._scan.done
        if self._written is not None and (found or self.done):
            first = found[0][0] if found else self._high
            self._tables.first_live_keys.note(self._low, first, self._snapshot, self._written.deleted_count)
            self._written = None
        return found


class _NoRows:
    done = True

    def fetch(self, limit: int) -> list[Pair]:
        return []
