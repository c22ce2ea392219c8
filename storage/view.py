"""The storage view: a RocksDB database built solely by applying the journal's events in order.

    events ──apply──▶ RocksDB (no WAL) ◀──reads at a snapshot── transactions
              │  one batch: rows, index entries, catalog records, garbage queue, row counts, sizes, frontier
              └─ catalogs: the catalogs of all databases at the frontier, kept in memory

The journal is the write-ahead log. Every batch includes the frontier that it reaches, so after a crash the storage view
is exactly at the frontier of its last flushed memtable and requests the later events from the feed. A storage view is
never repaired: opening a damaged or foreign directory raises CorruptData, and the caller deletes it and replays.

**Write batching.** Several events are written to RocksDB together, because a batch of one row costs almost as much as a
batch of ten. Buffered events are written soon after they exceed `_WAITING_WRITES` writes, or when a reader needs more
than the recent versions held in memory (`storage.cache.recent_writes`). `StorageView.written_database` writes them
before it returns the handle.

A large event arrives in parts. Its rows are written part by part under its commit timestamp, which is above the
frontier and therefore invisible, and the frontier advances with the last part. If its rows were staged before it
committed, only its final writes remain (`publish`; see `storage.mvcc.staged_writes`).

**Bounds.** A *partial* storage view stores only the keys within its bounds, and the catalog's objects. It drops all
other writes, and its frontier still moves over every event. Its bounds are stored in it, and so is a format that
releases without bounds reject.

Old versions are removed by `storage.mvcc.garbage`, and `storage.comparison` checks a storage view against a replay.

Hot path: applying a single-row event. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

import asyncio
import itertools
import shutil
import struct
import threading
from collections import ChainMap
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from rocksdict import (
    BlockBasedOptions,
    BottommostLevelCompaction,
    Cache,
    CompactOptions,
    DBCompressionType,
    Options,
    Rdict,
    WriteBatch,
    WriteOptions,
)

from journal.errors import CorruptData
from journal.event import Event, Write
from journal.value_chunks import ChunkAssembler
from storage.cache.column_pages import ReadAhead
from storage.catalog.catalog import Catalog
from storage.catalog.databases import Catalogs, CurrentCatalog, first_catalogs
from storage.catalog.history import CatalogHistory
from storage.catalog.objects import (
    C_LOCALE,
    CATALOG_STORAGE_ID,
    FIRST_USER_STORAGE_ID,
    CatalogObject,
    Index,
    Locale,
    Table,
    decode_object,
)
from storage.disk_room import DiskRoom
from storage.encoding import keys
from storage.encoding.bounds import ALL_KEYS, NO_KEYS, Bounds
from storage.encoding.messages import ERASED_PREFIXES
from storage.encoding.versions import (
    SENTINEL,
    damage,
    failure,
    inverted,
    key_of,
    timestamp_of,
    write_batch,
)
from storage.fork_pin import ForkPin
from storage.mvcc import version_archive
from storage.mvcc.derived_indexes import Derivation, are_steps
from storage.mvcc.garbage import HORIZON_KEY, GarbageCollector, dropped_record, with_queue
from storage.mvcc.logical_sizes import Sizes, VersionBytes, database_bytes
from storage.mvcc.row_counts import COUNTS_PREFIX, RowCount, RowCounts, RowWrites
from storage.mvcc.staged_writes import QUEUE_PREFIX, SUPERSEDING, StagedWrites
from storage.mvcc.store import VersionedStore
from storage.mvcc.trimming import trim_keys, trim_queue

FORMAT = "boreal view 2"
_FORMATS_READ = (FORMAT, "boreal view 1")  # format 1 has no version archive
PARTIAL_FORMAT = "boreal partial view 1"
_DELETED_WINDOW = 4096
FLUSH_POLL_SECONDS = 0.02
FLUSH_EVENTS = 50_000  # a restart replays at most about this many events
FLUSH_ARCHIVED = 100_000  # until the memtable is flushed, every read steps over its deleted keys
RECLAIM_SECONDS = 10
_DEFAULT_TTL_SECONDS = 30 * 86_400
_WAITING_WRITES = 64
_WAITING_WRITES_MAX = 1000  # with this many buffered writes, write without delay
_KEYS_PER_RECORD = 500  # keys per garbage queue record; a record is processed in one step

_U64 = struct.Struct(">Q")
_MAXIMUM = 0xFFFFFFFFFFFFFFFF

BLOCK_BYTES = 8 << 10
WRITE_BUFFER_BYTES = 16 << 20
LEVEL0_FILES_MAX = 12  # level-0 files are not compacted yet, so every read consults all of them

META_KEY = keys.prefix(0, 0)
BOUNDS_KEY = keys.prefix(0, 13)
CATALOG_PREFIX = keys.prefix(CATALOG_STORAGE_ID, 0)

_encode = msgspec.msgpack.Encoder().encode


class Frontier(NamedTuple):
    """The last event that a storage view has applied. All earlier events are applied, and no later one."""

    position: int
    commit_ts: int
    format: str = FORMAT


class Seed(NamedTuple):
    """The initial contents of a storage view that is not built from the first event. It has system keys only.

    Attributes:
        versions: (key with version suffix, value) pairs.
    """

    position: int
    commit_ts: int
    horizon: int
    versions: list[tuple[bytes, bytes]]


_decode_frontier = msgspec.msgpack.Decoder(Frontier).decode


def new_block_cache(size_bytes: int) -> Cache:
    """Create a cache of RocksDB blocks, which several storage views may share."""
    # A lock-free cache is safe to use in forked workers. Reads cost the same as with an LRU cache.
    return Cache.new_hyper_clock_cache(size_bytes, BLOCK_BYTES)


def _options(block_cache: Cache, write_buffer_bytes: int) -> Options:
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_write_buffer_size(write_buffer_bytes)
    options.set_max_write_buffer_number(6)
    # Beyond these limits a write, and with it the node, stalls for compaction, possibly for half a minute. Bulk writers
    # are throttled much earlier (`StorageView.is_behind`).
    options.set_level_zero_slowdown_writes_trigger(8 * LEVEL0_FILES_MAX)
    options.set_level_zero_stop_writes_trigger(16 * LEVEL0_FILES_MAX)
    options.set_max_background_jobs(2)
    options.set_keep_log_file_num(2)
    options.set_manifest_preallocation_size(64 << 10)  # a storage node has many views, and the default is 4 MB each
    # A MANIFEST quotes the first and last key of every file that it has listed, and erasure cannot ask for a new one.
    options.set_max_manifest_file_size(1)
    options.set_max_open_files(-1)  # a forked worker must not have to open files (see `storage.fork_pin`)
    options.set_paranoid_checks(True)
    options.set_level_compaction_dynamic_level_bytes(True)
    # Every new file contains the frontier key and some table's keys, and so overlaps everything in between. The next
    # level is therefore rewritten for every four new files and must be small.
    options.set_max_bytes_for_level_base(2 * write_buffer_bytes)
    options.set_target_file_size_base(write_buffer_bytes // 2)
    options.set_target_file_size_multiplier(2)
    # Compact files that consist mostly of deleted keys, as at the head of a queue. Otherwise reads would step over them
    # until RocksDB compacts the file for another reason.
    options.add_compact_on_deletion_collector_factory(_DELETED_WINDOW, _DELETED_WINDOW // 2, 0.5)
    options.set_compression_type(DBCompressionType.lz4())  # uncached blocks are read often, so favor speed
    table = BlockBasedOptions()
    table.set_block_cache(block_cache)
    table.set_block_size(BLOCK_BYTES)
    table.set_cache_index_and_filter_blocks(False)
    options.set_block_based_table_factory(table)
    return options


class StorageView:
    """The database state in RocksDB as of the last applied event (`frontier`), readable at any retained snapshot.

    Args:
        path: Directory of the RocksDB database. Created if missing.
        bounds: The keys that the caller needs. A new storage view stores exactly those. An existing one must cover
            them, and keeps its own bounds until `trim`.
        cache_bytes: Total cache size: half for RocksDB's block cache, an eighth for rows and short ranges, and the rest
            for column pages (`storage.cache.read_cache`).
        write_buffer_bytes: Size of a memtable.
        later: Schedules a callback to run after the sessions waiting for the applied events have been served. If None,
            no session can be waiting, and batches are written immediately.
        needs_sizes: Whether to recount the sizes of a storage view that an earlier release has written, which reads all
            its rows. If False, the sizes of such a storage view are meaningless.
        block_cache: A block cache shared with other storage views, to use instead of half of `cache_bytes`.
        defers_moves: Whether to leave the rows of committed large transactions where a crash has left them, because
            moving them may take seconds. The storage view must then not be used until `trim` has moved them.
        seed: The initial contents. The storage view must be new and partial.

    Attributes:
        bounds: The keys that the storage view has. A read of any other key finds nothing, so callers must check.
        catalogs: The catalogs at the frontier.
        derivations: The indexes that uncommitted transactions are deriving, by transaction id.
        observers: Callbacks that receive the applied events, in order, as soon as reads can see them. A large event is
            passed without its staged rows, and any event without writes outside the bounds. The callbacks
            must not raise.

    Raises:
        CorruptData: The directory is not a storage view, has an unknown format, lacks some of the keys, or is damaged.
    """

    partial_format = PARTIAL_FORMAT

    _first_locale = C_LOCALE

    write_delay_seconds = 0.0
    """How long to hold back the reply to each commit, because storage nodes lag. Only a gateway's view sets it."""

    disk_room: DiskRoom | None = None
    """The free space of the storage nodes. Only a gateway's view has it."""

    def __init__(
        self,
        path: Path,
        *,
        bounds: Bounds = ALL_KEYS,
        cache_bytes: int = 64 << 20,
        write_buffer_bytes: int = WRITE_BUFFER_BYTES,
        later: Callable[[Callable[[], None]], object] | None = None,
        needs_sizes: bool = True,
        block_cache: Cache | None = None,
        defers_moves: bool = False,
        seed: Seed | None = None,
    ) -> None:
        self.path = path
        self.is_closed = False
        self._later = later
        self._compaction: threading.Thread | None = None
        try:
            options = _options(block_cache or new_block_cache(cache_bytes // 2), write_buffer_bytes)
            # Without `column_families`, an existing database is opened with the options in its own options file and an
            # 8 MiB cache.
            self._database: Any = Rdict(str(path), options, column_families={"default": options})
        except Exception as error:
            raise CorruptData(f"view {path} cannot be opened: {error}") from error
        write_options: Any = WriteOptions()
        write_options.disable_wal = True
        self._database.set_write_options(write_options)
        self._waiting: list[Event] = []  # applied but not yet written to RocksDB
        self._waiting_writes = 0
        self._waiting_records: list[tuple[bytes, bytes]] = []  # bookkeeping records for those events
        self._events_since_flush = 0
        self._archived_since_flush = 0
        self._joiner = ChunkAssembler()
        self.derivations: dict[int, Derivation] = {}
        self._replayed: Derivation | None = None  # of the event whose parts are being applied
        self._changed_objects: dict[int, CatalogObject | None] = {}  # applied but not yet in `catalogs`
        self._changed_version = 0
        self._filled: dict[bytes, int] = {}  # the key prefixes that those events wrote to, with a commit timestamp
        self.is_within_event = False  # some parts of a large event have been applied, but not the last
        self._changing_catalog = False  # a multi-part DDL event is incomplete; only its first part is flagged as DDL
        self.observers: tuple[Callable[[Sequence[Event]], None], ...] = ()
        try:
            if bounds not in (ALL_KEYS, NO_KEYS) and self._database.get(META_KEY) is None:
                self._create_partial(Bounds(*bounds), seed or Seed(0, 0, 0, []))
            self._read_frontier()
            if not self.bounds.covers(Bounds(*bounds)):
                wanted = "all keys" if bounds == ALL_KEYS else Bounds(*bounds)
                raise CorruptData(f"it has only the keys {self.bounds}, but {wanted} are needed")
            self._put_sentinel()
            counts = self._stored_row_counts()
            is_uncounted = not counts and self.frontier.position > 0 and not seed  # from a release without row counts
            self._row_counts = RowCounts(counts)
            self.layers = StagedWrites(self._database, options, self._is_known)
            self._sizes = VersionBytes(self._database, (META_KEY, HORIZON_KEY, version_archive.RECORD_KEY))
            commit_ts = self.frontier.commit_ts
            self._garbage = GarbageCollector(self._database, self.layers, self._row_counts, self._sizes, commit_ts)
            self.layers.recover()
            needs_recount = needs_sizes and not self._sizes.is_current
            while (needs_recount or not defers_moves) and self.layers.move():
                pass
            if needs_recount:
                self._sizes.recount(commit_ts)
            self.catalogs = self.load_catalogs(commit_ts)
        except Exception as error:  # RocksDB's get reports corruption as a plain Exception
            with suppress(Exception):  # it would only report the same damage
                self._database.close()
            raise CorruptData(f"view {path}: {error}") from error
        self.snapshot = self.frontier.commit_ts
        self.store = self._new_store(_UpToDate(self), cache_bytes // 8, cache_bytes * 3 // 8)
        self.store.count_rows, self.store.estimate_bytes = self._rows_at, self.estimate_bytes
        self.store.direct_loads, self.store.layers = self.layers.store.direct_loads, self.layers.store.layers
        self.layers.store = self.store
        self._ahead = ReadAhead(self.store)
        self.store.archived_us = self._garbage.archived_us
        self._catalog_history = CatalogHistory()
        self._current_catalogs: dict[int, CurrentCatalog] = {}
        if is_uncounted:
            self._count_all_rows()

    def _create_partial(self, bounds: Bounds, seed: Seed) -> None:
        batch = WriteBatch(raw_mode=True)
        for stored, value in with_queue(seed.versions, itertools.count()):
            batch.put(stored, value)
        batch.put(BOUNDS_KEY, _encode(bounds))
        batch.put(HORIZON_KEY, _U64.pack(seed.horizon))
        batch.put(META_KEY, _encode(Frontier(seed.position, seed.commit_ts, self.partial_format)))
        write_batch(self._database, batch)

    def _read_frontier(self) -> None:
        """Read the frontier and the bounds, and check the format."""
        stored = self._database.get(META_KEY)
        self.frontier = _decode_frontier(stored) if stored else Frontier(0, 0)
        self.bounds, self._is_partial, self._format = ALL_KEYS, False, FORMAT
        if self.frontier.format == self.partial_format:
            self.bounds = msgspec.msgpack.decode(self._database.get(BOUNDS_KEY), type=Bounds)
            self._is_partial, self._format = True, self.partial_format
        elif self.frontier.format not in _FORMATS_READ:
            raise CorruptData(f"it has format {self.frontier.format!r}, but this release expects {FORMAT!r}")

    def _new_store(self, database: Any, cache_bytes: int, column_bytes: int) -> VersionedStore:
        return VersionedStore(database, self.snapshot, cache_bytes, column_bytes)

    @classmethod
    def discard(cls, path: Path) -> None:
        """Delete the directory of a storage view, so that it is rebuilt by replay."""
        shutil.rmtree(path, ignore_errors=False)

    def written_database(self) -> Any:
        """Write all buffered events to RocksDB and return its handle. Raises NodeFatal if the write fails."""
        if self._waiting:
            self._write_waiting()
        return self._database

    def rocksdb_property(self, name: str) -> int:
        """Return an integer property of RocksDB, or 0 if it is unavailable. Does not write buffered events."""
        return int(self._database.property_int_value(name) or 0)

    @property
    def is_behind(self) -> bool:
        """Check whether RocksDB has a flush or compaction backlog, so that bulk writers should wait. Costs 2 µs."""
        files = int(self._database.property_value("rocksdb.num-files-at-level0") or 0)
        return files >= LEVEL0_FILES_MAX or self.rocksdb_property("rocksdb.num-immutable-mem-table") > 1

    @property
    def memtable_bytes(self) -> int:
        """Return the size of the writes that RocksDB holds in memory and has not begun to flush."""
        return self.rocksdb_property("rocksdb.cur-size-active-mem-table")

    def _write_waiting(self) -> None:
        if not self._waiting:
            return
        batch = WriteBatch(raw_mode=True)
        put = batch.put
        for event in self._waiting:
            suffix = _U64.pack(_MAXIMUM - event.commit_ts)
            superseded = []
            for key, value, kind in event.writes:
                put(key + suffix, value)
                if SUPERSEDING[kind]:
                    superseded.append(key)
            number = event.part << 16
            while superseded:
                record = QUEUE_PREFIX + _U64.pack(event.commit_ts) + _U64.pack(number)
                put(record, _encode(superseded[:_KEYS_PER_RECORD]))
                superseded = superseded[_KEYS_PER_RECORD:]
                number += 1
        for key, value in self._waiting_records:
            put(key, value)
        self._row_counts.note(self._waiting)
        for key, value in self._row_counts.take_records():
            put(key, value)
        self._sizes.note(self._waiting)
        self._sizes.save(batch, META_KEY, _encode(self.frontier))
        self._waiting, self._waiting_writes, self._waiting_records = [], 0, []
        write_batch(self._database, batch)

    def _put_sentinel(self) -> None:
        """Write the sentinel key (see `storage.encoding.versions`) if it is missing, as it may be after a crash."""
        if self.written_database().get(SENTINEL) is None:
            batch = WriteBatch(raw_mode=True)
            batch.put(SENTINEL, b"end")
            write_batch(self._database, batch)

    def _stored_row_counts(self) -> list[tuple[bytes, bytes]]:
        found: list[tuple[bytes, bytes]] = []
        for stored, value in self.written_database().items(from_key=COUNTS_PREFIX):
            if not stored.startswith(COUNTS_PREFIX):
                return found
            found.append((stored, value))
        raise damage(self._database, COUNTS_PREFIX)

    def count_rows(self, storage: int) -> int:
        """Count the rows of a storage id at the frontier by scanning them, at about a million per second.

        `row_count` returns the maintained count without a scan.
        """
        low = keys.prefix(storage, 0)
        scan = self.store.scan(low, keys.successor(low), self.snapshot)
        rows = 0
        while not scan.done:
            rows += len(scan.fetch(1024))
        return rows

    def recount(self) -> None:
        """Compute the row counts and sizes anew by reading all rows, after the caller has written to RocksDB itself."""
        self._count_all_rows()
        self._sizes.recount(self.snapshot)

    def _count_all_rows(self) -> None:
        """Initialize the row counts of a storage view created by a release without them."""
        for table in self.catalogs.tables():
            self._row_counts.set(table.storage, self.count_rows(table.storage))
        batch = WriteBatch(raw_mode=True)
        for key, value in self._row_counts.take_records():
            batch.put(key, value)
        write_batch(self._database, batch)

    # ── applying events ────────────────────────────────────────────────────────────────────────────────────────────

    def apply(self, events: Sequence[Event], *, is_selected: bool = False) -> None:
        """Apply the next events or event parts, in order.

        Their writes may be buffered until `written_database` is called. Events at or below the frontier are skipped, so
        a feed may overlap.

        Args:
            is_selected: The caller has removed the writes outside the bounds, and may have left out events that have no
                others. It must then call `skip_to` for the events after the last one.

        Raises:
            CorruptData: There is a gap in the event positions.
        """
        position, commit_ts, _ = self.frontier
        if self._is_partial and not is_selected:
            events = [self._select(event) for event in events]
        if events and events[0].position <= position:
            events = [event for event in events if event.position > position]
        waiting = before = self._waiting_writes
        postponed: Sequence[Event] = ()
        for place, event in enumerate(events):
            if event.position != position + 1 and not is_selected:
                raise CorruptData(f"view {self.path} is at position {position} and was given event {event.position}")
            if event.more or event.part:
                if place and not event.part and are_steps(event.writes):  # they read the earlier events' rows
                    events, postponed = events[:place], events[place:]
                    break
                event, self.is_within_event = self._with_entries(self._joiner.whole(event)), event.more
                events = [*events[:place], event, *events[place + 1 :]]
                waiting += _WAITING_WRITES_MAX  # parts are large and must not stay buffered
            else:
                waiting += len(event.writes) + 1
            if event.catalog_changes or (event.part and self._changing_catalog):
                self._collect_objects(event)
            if not event.more:
                position = event.position
                commit_ts = event.commit_ts
        if (self._changed_objects or self._filled) and not self._changing_catalog:
            self._change_catalog()
        if self.layers.direct_loaders:
            for event in events:
                self.layers.evict_direct_loads(event)
            if self.catalogs.version > self.snapshot:
                # Another transaction has created the same table or index, possibly without any rows within the bounds.
                self.layers.evict([place for place in self.layers.direct_loaders if self._is_in_catalog(place)])
        self._waiting += events
        self._waiting_writes = waiting
        self.store.applied(events)
        if position != self.frontier.position:
            self.frontier = Frontier(position, commit_ts, self._format)
            self.snapshot = commit_ts
        if waiting > _WAITING_WRITES:
            if self._later is None or waiting >= _WAITING_WRITES_MAX:
                self._write_waiting()
            elif before <= _WAITING_WRITES:
                self._later(self._write_waiting)
        self._events_since_flush += len(events)
        if self._events_since_flush >= FLUSH_EVENTS:
            self._flush(wait=False)
        if self.observers:
            for observe in self.observers:
                observe(events)
        for event in postponed:
            self.apply([event], is_selected=is_selected)

    def _with_entries(self, part: Event) -> Event:
        """Return the next part of a large event, with the index entries that its steps stand for, if it has any."""
        if not part.part:
            self._replayed = self._derivation(part.writes[0]) if are_steps(part.writes) else None
        derivation = self._replayed
        if derivation is None:
            return part
        if are_steps(part.writes):
            return msgspec.structs.replace(part, writes=self._within_bounds(derivation.advance(len(part.writes))))
        self._replayed = None
        remaining = self._within_bounds([entry for entries in derivation.finish() for entry in entries])
        return msgspec.structs.replace(part, writes=remaining + part.writes)

    def _derivation(self, first: Write) -> Derivation:
        return Derivation(first, self.store, self.snapshot, self.bounds, self.path)

    def skip_to(self, frontier: Frontier) -> None:
        """Move the frontier of a partial storage view over events that have no writes for it. `flush` stores it."""
        if frontier.position > self.frontier.position:
            self.frontier = frontier if frontier.format is self._format else Frontier(*frontier[:2], self._format)
            self.snapshot = frontier.commit_ts

    def _select(self, event: Event) -> Event:
        """Return a copy of the event with only the writes that this storage view stores."""
        return msgspec.structs.replace(event, writes=self._within_bounds(event.writes))

    def _within_bounds(self, writes: list[Write]) -> list[Write]:
        if not self._is_partial or are_steps(writes):
            return writes
        low, high = self.bounds
        return [write for write in writes if low <= write[0] < high or write[0].startswith(CATALOG_PREFIX)]

    def stage(self, txid: int, writes: list[Write]) -> None:
        """Store a batch of a large uncommitted transaction's writes, invisible to readers until `publish`."""
        if are_steps(writes):
            if txid not in self.derivations:
                self.derivations[txid] = self._derivation(writes[0])
            writes = self.derivations[txid].advance(len(writes))
        if writes := self._within_bounds(writes):
            self.layers.stage(txid, writes)

    def unstage(self, txid: int) -> None:
        """Delete the uncommitted writes that `stage` stored for a transaction.

        Used when the transaction aborted, or when its event arrives with all its writes.
        """
        if (derivation := self.derivations.pop(txid, None)) is not None:
            derivation.close()
        self.layers.unstage(txid)

    def publish(self, event: Event) -> None:
        """Apply the event that commits a large transaction, making visible the writes stored earlier by `stage`.

        `event.writes` holds the remaining writes.
        """
        if event.position <= self.frontier.position:
            self.unstage(event.txid)
            return
        if (derivation := self.derivations.pop(event.txid, None)) is not None:
            for entries in derivation.finish():
                self.stage(event.txid, entries)
        if self._is_partial:
            event = self._select(event)
        if self.layers.has(event.txid):
            self._row_counts.begin(self.layers.tally(event.txid))
            self._sizes.begin(self.layers.sizes(event.txid))
            if event.catalog_changes:
                self._filled.update(dict.fromkeys(self.layers.sizes(event.txid), event.commit_ts))
            event.writes, records = self.layers.publish(event)
            self._waiting_records += records
        self.apply([event])

    def move(self) -> int:
        """Move a batch of a committed large transaction's rows from their temporary key range to their final keys.

        One call takes a few milliseconds. The rows are visible to readers both before and after.

        Returns:
            The number of transactions that still have rows to move.
        """
        return self.layers.move()

    def _is_known(self, prefix: bytes) -> bool:
        """Check whether a retained snapshot may read a table or index with this key prefix."""
        self.written_database()  # parts of a large event that creates it may still be buffered
        return self._is_in_catalog(prefix) or self._garbage.is_dropped(prefix)

    def _is_in_catalog(self, prefix: bytes) -> bool:
        storage, index_id = struct.unpack(">IH", prefix)
        table = next((table for table in self.catalogs.tables() if table.storage == storage), None)
        if table is None or index_id == 0:
            return table is not None
        indexes = [self.catalogs.find(oid) for oid in table.indexes]
        return any(isinstance(index, Index) and index_id in index.index_ids for index in indexes)

    def _collect_objects(self, event: Event) -> None:
        """Record the catalog changes of an event or part, and queue dropped data for garbage collection."""
        if not event.part:
            if self._changing_catalog:
                self._changed_objects, self._filled = {}, {}  # the same event is being delivered again from its start
            elif event.more:
                self._change_catalog()  # earlier changes take effect now, this event's with its last part
        self._changing_catalog = event.more
        self._filled.update({write[0][: keys.PREFIX_LENGTH]: event.commit_ts for write in event.writes})
        changed = self._changed_objects
        # The objects as they were before this event, if they differ from `catalogs`. A large event's do not.
        earlier: ChainMap[int, CatalogObject | None] = ChainMap({}, changed)
        for oid, after in changed_objects(event):
            before = changed[oid] if oid in changed else self.catalogs.find(oid)
            earlier.maps[0].setdefault(oid, before)
            changed[oid] = after
            self._changed_version = event.commit_ts
            if isinstance(before, Table) and (not isinstance(after, Table) or after.storage != before.storage):
                self._waiting_records.append(dropped_record(struct.pack(">I", before.storage), event.commit_ts))
                self._row_counts.dropped(before.storage, self.catalogs.database_of(oid) or 0)
            elif isinstance(before, Index) and (not isinstance(after, Index) or after.index_id != before.index_id):
                is_pending = not event.part and before.table in earlier
                table = earlier[before.table] if is_pending else self.catalogs.find(before.table)
                if isinstance(table, Table):
                    for index_id in before.index_ids:
                        place = keys.prefix(table.storage, index_id)
                        self._waiting_records.append(dropped_record(place, event.commit_ts))

    def _change_catalog(self) -> None:
        if self._changed_objects:
            catalogs, version = self.catalogs, self._changed_version
            if not catalogs.version and self._first_locale != C_LOCALE:
                catalogs = first_catalogs().at(version)  # see `first_catalogs`
            self._set_catalogs(catalogs.replace(self._changed_objects, version))
            self._changed_objects = {}
        # No record names a table or index that one transaction has both filled and dropped, truncated or rewritten.
        filled = {place: ts for place, ts in self._filled.items() if place >= keys.prefix(FIRST_USER_STORAGE_ID, 0)}
        owned = owned_prefixes(self.catalogs) if filled else set()
        for place in filled.keys() - owned:
            dropped = place if place[:4] + bytes(2) in owned else place[:4]
            self._waiting_records.append(dropped_record(dropped, max(filled[place], self.catalogs.version)))
        self._filled = {}

    def _set_catalogs(self, catalogs: Catalogs) -> None:
        self.catalogs = catalogs
        for database, current in [*self._current_catalogs.items()]:
            catalog = catalogs.of(database)
            if catalog is None:
                del self._current_catalogs[database]
                catalog = current.catalog.replace({database: None}, catalogs.version)
            current.catalog = catalog

    # ── the catalogs ───────────────────────────────────────────────────────────────────────────────────────────────

    def current_catalog(self, database: int) -> CurrentCatalog:
        """Return a reference that tracks a database's newest catalog. Raises KeyError for an unknown database."""
        current = self._current_catalogs.get(database)
        if current is None:
            current = self._current_catalogs[database] = CurrentCatalog(self.catalogs.by_database[database])
        return current

    def assume_locale(self, locale: Locale) -> None:
        """Give the initial databases this locale for as long as the journal has no catalog record."""
        self._first_locale = locale
        if not self.catalogs.version:
            self._set_catalogs(first_catalogs(locale))

    def load_catalogs(self, snapshot: int) -> Catalogs:
        """Load the catalogs as of `snapshot` from RocksDB."""
        found: dict[int, CatalogObject | None] = {}
        version = 0
        suffix = inverted(snapshot)
        high = keys.successor(CATALOG_PREFIX)
        last = b""
        for stored, value in self.written_database().items(from_key=CATALOG_PREFIX):
            if stored >= high:
                break
            key = stored[:-8]
            if key == last or stored[-8:] < suffix:
                continue
            last = key
            commit_ts = timestamp_of(stored)
            version = max(version, commit_ts)
            oid = int.from_bytes(key[keys.PREFIX_LENGTH :], "big")
            found[oid] = _with_version(decode_object(value), commit_ts) if value else None
        else:
            raise damage(self._database, last or CATALOG_PREFIX)
        return first_catalogs().replace(found, version).at(version) if found else first_catalogs(self._first_locale)

    def catalogs_at(self, snapshot: int) -> Catalogs:
        """Return the catalogs as of `snapshot`, from the cache if they were requested recently.

        A returned catalog's version distinguishes it from every other catalog of its database that a retained snapshot
        can see.

        Args:
            snapshot: A commit timestamp (µs) between the garbage collection cutoff (`horizon`) and that of the last
                applied event, inclusive.
        """
        if snapshot >= self.catalogs.version:
            return self.catalogs
        found = self._catalog_history.find(snapshot)
        if found is None:
            found = self.load_catalogs(snapshot)
            if found.version < self.horizon:
                # The tombstones of dropped objects may have been garbage-collected, and with them the true version. No
                # other catalog up to the horizon can be read, so the horizon serves as the version.
                found = found.at(self.horizon)
            self._catalog_history.put(found, snapshot, self._next_catalog_change(snapshot))
        return found

    def last_known(self, oid: int) -> CatalogObject | None:
        """Return a catalog object, or its last version if it was dropped.

        Returns None if the object never existed or its history has been garbage-collected.
        """
        found = self.catalogs.find(oid)
        if found is not None:
            return found
        key = CATALOG_PREFIX + oid.to_bytes(4, "big")
        dropped = self.store.get_version(key, self.snapshot)
        if dropped is None or dropped[0] <= self.horizon:
            return None
        last = self.store.get_version(key, dropped[0] - 1)
        return _with_version(decode_object(last[1]), last[0]) if last is not None and last[1] else None

    def _next_catalog_change(self, snapshot: int) -> int:
        """Return the commit timestamp of the first catalog change after `snapshot`. One must exist."""
        change = self.catalogs.version
        high = keys.successor(CATALOG_PREFIX)
        for stored, _ in self.written_database().items(from_key=CATALOG_PREFIX):
            if stored >= high:
                return change
            if snapshot < (commit_ts := timestamp_of(stored)) < change:
                change = commit_ts
        raise damage(self._database, CATALOG_PREFIX)

    def read_ahead(self) -> bool:
        """Prefetch one more page of the tables scanned by forked workers. Return False if there was no work."""
        return self._ahead.step(self.snapshot)

    # ── garbage collection ─────────────────────────────────────────────────────────────────────────────────────────

    @property
    def horizon(self) -> int:
        """Return the commit timestamp (µs) before which a snapshot may miss garbage-collected versions."""
        return self._garbage.horizon

    @property
    def dropped_count(self) -> int:
        """Return how many dropped tables and indexes `collect` has deleted since the storage view was opened."""
        return self._garbage.dropped_count

    def archive(self, limit: int, keys_max: int = 200) -> bool:
        """Move some superseded row versions to a separate key range, so that current reads need not step over them.

        One call takes a few milliseconds. Returns True if any were moved, in which case there may be more.

        Args:
            limit: Commit timestamp (µs). Only versions invisible to every snapshot at or after it are moved.
        """
        self._write_waiting()
        writes = self._garbage.archive(limit, keys_max)
        if not writes:
            return False
        self.store.archived_us = self._garbage.archived_us
        self.store.release()
        self._archived_since_flush += writes
        if self._archived_since_flush >= FLUSH_ARCHIVED:
            self._flush(wait=False)
        return True

    def collect(self, horizon: int, keys_max: int = 1000) -> int:
        """Delete versions that no snapshot at or after `horizon` (commit timestamp, µs) can see.

        Processes at most about `keys_max` superseded keys, so that it can run incrementally.

        Returns:
            The number of keys and dropped key ranges processed. 0 means that no work is left.
        """
        self._write_waiting()
        done = self._garbage.collect(horizon, keys_max)
        if done:
            self.store.release()
        return done

    def drop_unowned(self, before_us: int) -> None:
        """Queue for `collect` the rows and index entries from before a timestamp (µs) that belong to no relation.

        Builds up to 4c2a684d left them behind if one transaction both filled and dropped the relation. All large
        transactions from before the timestamp must have been moved.
        """
        snapshot = min(max(before_us - 1, self.horizon), self.snapshot)
        owned = owned_prefixes(self.load_catalogs(snapshot))
        batch, iterator = WriteBatch(raw_mode=True), self.written_database().iter()
        iterator.seek(keys.prefix(FIRST_USER_STORAGE_ID, 0))
        while (stored := key_of(iterator, self._database)) != SENTINEL:
            place = stored[: keys.PREFIX_LENGTH]
            commit_ts = timestamp_of(stored) or self.store.direct_loads.get(place, before_us)  # or it is uncommitted
            if place not in owned and commit_ts < before_us and not self._is_known(place):
                batch.put(*dropped_record(place, commit_ts))
            iterator.seek(keys.successor(place))
        write_batch(self._database, batch)

    def delete_quotations(self, before_us: int, keys_max: int = 1000) -> Iterator[None]:
        """Delete the statistics, messages and notifications from before a timestamp, yielding between batches."""
        for prefix in ERASED_PREFIXES:
            self._write_waiting()
            yield from self._garbage.delete_older(prefix, before_us, keys_max)
        self.store.drop_caches()

    async def compact(self) -> None:
        """Rewrite all flushed files without their deleted keys, in RocksDB's threads. `close` interrupts it.

        RocksDB does not report a failure: the old files then remain among its live files.
        """
        options = CompactOptions()
        options.set_bottommost_level_compaction(BottommostLevelCompaction.force())
        thread = threading.Thread(target=self._database.compact_range, args=(None, None, options), daemon=True)
        self._compaction = thread
        thread.start()
        while thread.is_alive():  # noqa: ASYNC110 - a future would not let `close` wait for the thread
            await asyncio.sleep(FLUSH_POLL_SECONDS)

    def trim(self, low: bytes, high: bytes) -> Iterator[None]:
        """Narrow the bounds to low <= key < high and delete the other keys, except for the catalog's objects.

        The generator yields every few milliseconds. Until it has ended, the storage view may only be read, and only
        within the new bounds. It reads the remaining rows of a table or index that a new bound cuts, and the garbage
        queue. The result is durable after the next flush; a crash before that restores the old bounds.

        Raises:
            ValueError: The bounds are wider, or the storage view has rows of an uncommitted transaction.
        """
        bounds = Bounds(low, high)
        if not self.bounds.covers(bounds) or self.layers.has_uncommitted:
            raise ValueError(f"view {self.path} with the keys {self.bounds} cannot be trimmed to {bounds} now")
        database = self.written_database()
        while self.move():
            yield
        if bounds == self.bounds:
            return
        batch = yield from trim_keys(database, self.bounds, bounds, self.snapshot, self._row_counts, self._sizes)
        self.bounds, self._is_partial, self._format = bounds, True, self.partial_format
        self.frontier = self.frontier._replace(format=self._format)
        batch.put(BOUNDS_KEY, _encode(bounds))
        for key, value in self._row_counts.take_records():
            batch.put(key, value)
        self._sizes.save(batch, META_KEY, _encode(self.frontier))
        write_batch(database, batch)
        self.store.drop_caches()
        yield from trim_queue(database, bounds)

    async def reclaim_space(self) -> None:
        """Make RocksDB's background threads free the space of deleted keys, as after `trim`. Call it after a flush.

        RocksDB does so by itself only for tens of megabytes or more. A short time to live makes it compact every file
        down to the last level.
        """
        for pause_seconds, ttl_seconds in ((2, 1), (RECLAIM_SECONDS, _DEFAULT_TTL_SECONDS)):
            await asyncio.sleep(pause_seconds)  # RocksDB compares whole seconds, and only when something changes
            try:
                self._database.set_options({"ttl": str(ttl_seconds)})
            except Exception as error:
                raise failure(self.path, error) from error

    # ── table sizes ────────────────────────────────────────────────────────────────────────────────────────────────

    def row_count(self, storage: int) -> RowCount:
        """Return the row and change counts of the table with this storage id as of the last event, without a scan."""
        self.written_database()
        return self._row_counts[storage]

    def row_writes(self, storage: int) -> RowWrites:
        """Return the row writes to a storage id since this process opened the storage view."""
        self.written_database()
        return self._row_counts.writes(storage)

    def row_writes_in(self, catalog: Catalog) -> RowWrites:
        """Return a database's row writes since the storage view was opened, including those to dropped tables."""
        self.written_database()
        storages = [item.storage for item in catalog.objects.values() if isinstance(item, Table)]
        return self._row_counts.writes_in(catalog.database_oid, storages)

    def _rows_at(self, storage: int, snapshot: int) -> int | None:
        return self.row_count(storage).rows if snapshot == self.snapshot else None

    def measure_sizes(self) -> Generator[None, None, Sizes]:
        """Start measuring the bytes in the keys and values of the live rows and index entries, as of this call.

        The generator yields every few milliseconds, and events may be applied in between. It reads each version that
        has been superseded but not yet archived (`storage.mvcc.logical_sizes`), but no table.
        """
        self.written_database()
        return self._garbage.measure_sizes(self.snapshot)

    def measure_databases(self) -> Generator[None, None, dict[int, int]]:
        """Return the logical size in bytes of each database, by OID. Yields every few milliseconds."""
        catalogs = dict(self.catalogs.by_database)
        sizes = yield from self.measure_sizes()
        return {oid: database_bytes(catalog, sizes) for oid, catalog in catalogs.items()}

    def version_bytes(self) -> Sizes:
        """Return the bytes in the versions that are not archived, by table or index, without any read."""
        self.written_database()
        return self._sizes.unarchived()

    def estimate_bytes(self, storage: int) -> int:
        """Return the logical size of a table's rows without any read, from the mean size of its unarchived versions."""
        rows = self.row_count(storage).rows
        return self._sizes.estimate(keys.prefix(storage, 0), rows)

    # ── forked workers ─────────────────────────────────────────────────────────────────────────────────────────────

    def prepare_fork(self) -> ForkPin:
        """Write the buffered events, which a worker could not do, and pin the result. Call it just before a fork."""
        cache = self.store.cache
        cache.left |= cache.begun
        cache.begun.clear()
        return ForkPin(self.written_database())

    def become_worker(self) -> object:
        """Switch to read-only operation in a forked worker.

        Returns:
            An object that the worker must keep alive, because freeing it might take a lock.
        """
        self.store.cache.is_worker = True
        return self.store.take_iterator()

    def flush(self) -> None:
        """Make all applied events durable in the storage view's own files. Blocks until done."""
        self._flush(wait=True)

    def _flush(self, *, wait: bool) -> None:
        self._events_since_flush = self._archived_since_flush = 0
        if self._is_partial and self.written_database().get(META_KEY) != (frontier := _encode(self.frontier)):
            batch = WriteBatch(raw_mode=True)  # after `skip_to`
            self._sizes.save(batch, META_KEY, frontier)
            write_batch(self._database, batch)
        try:
            self.written_database().flush(wait=wait)
        except Exception as error:
            raise failure(self.path, error) from error

    async def flush_async(self) -> None:
        """Make all applied events durable in the storage view's own files, without blocking the event loop.

        RocksDB's background threads do the work, and the call returns when they have finished.
        """
        await self.flush_applied()
        self._flush(wait=True)

    async def flush_applied(self) -> None:
        """Like `flush_async`, but leave out the events applied during the call, for which it would have to block."""
        errors = self.rocksdb_property("rocksdb.background-errors")
        self._flush(wait=False)
        while self.rocksdb_property("rocksdb.num-immutable-mem-table"):
            if self.rocksdb_property("rocksdb.background-errors") > errors:
                self._flush(wait=True)  # raises the error
            await asyncio.sleep(FLUSH_POLL_SECONDS)

    def close(self) -> None:
        """Flush and close the storage view. It is closed even if that raises NodeFatal."""
        self.is_closed = True
        self.store.release()
        for derivation in filter(None, [*self.derivations.values(), self._replayed]):
            derivation.close()
        try:
            self.layers.close()
            self.flush()
        finally:
            if self._compaction is not None and self._compaction.is_alive():
                self._database.cancel_all_background(True)
                self._compaction.join()
            try:
                self._database.close()
            except Exception as error:  # an earlier error of a background thread
                if not str(error).startswith("Shutdown in progress"):
                    raise failure(self.path, error) from error


def owned_prefixes(catalogs: Catalogs) -> set[bytes]:
    """Return the key prefixes of all tables and indexes."""
    owned = set()
    for table in catalogs.tables():
        indexes = [catalogs.find(oid) for oid in table.indexes]
        index_ids = [0, *[each for index in indexes if isinstance(index, Index) for each in index.index_ids]]
        owned.update([keys.prefix(table.storage, index_id) for index_id in index_ids])
    return owned


class _UpToDate:
    """A RocksDB proxy for `VersionedStore` that writes all buffered events before each access."""

    def __init__(self, view: StorageView) -> None:
        self._view = view

    def __getattr__(self, name: str) -> Any:
        return getattr(self._view.written_database(), name)


def changed_objects(event: Event) -> Iterator[tuple[int, CatalogObject | None]]:
    """Yield (OID, new object or None if dropped) for each catalog write in an event or event part."""
    for key, value, _ in event.writes:
        if key[: keys.PREFIX_LENGTH] == CATALOG_PREFIX:
            oid = int.from_bytes(key[keys.PREFIX_LENGTH :], "big")
            yield oid, _with_version(decode_object(value), event.commit_ts) if value else None


def _with_version(item: CatalogObject, version: int) -> CatalogObject:
    return msgspec.structs.replace(item, version=version)
