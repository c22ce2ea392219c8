"""A view: one RocksDB database that is nothing but the journal's events, applied in order.

    events ──apply──▶ RocksDB (no WAL) ◀──reads at a snapshot── transactions
              │  rows, index entries, catalog records, the garbage queue, row counts, and the frontier, in one batch
              └─ catalogs: the schemas of all databases at the frontier, kept in memory

The journal is the write-ahead log. Every batch carries the frontier it reaches, so after a crash the view is at the frontier
of its last flushed memtable, exactly, and asks the feed for what follows. Nothing in a view is worth repairing: `View.open`
of a damaged or foreign directory raises CorruptData, and the caller deletes it and replays.

**Behind.** RocksDB gets several events together, since a batch of one row costs it almost as much as one of ten: soon after
`_WAITING_WRITES` wait, or when somebody wants to see more than the recent versions, which are in memory (`storage.cache.recent_writes`).
`View.written_database` writes them first.

A large event comes in parts. Its rows are written part by part under its commit timestamp, which is above the frontier and
therefore invisible, and the frontier moves with the last part. Where its rows were here before it committed, there is nothing to write
but its end (`publish`; see storage.mvcc.staged_writes).

**Garbage.** An event that supersedes versions leaves one queue record: (reserved storage 0, index 1, commit timestamp,
part and number) → some of the keys. `collect` walks the queue in order; for a key superseded at ts, all versions before ts can go once ts is
older than the retention, and the version at ts too if it is a tombstone. Storage that no table owns any more (DROP,
TRUNCATE, rewrite) is queued the same way (index 2) and removed as a range; so are the entries of an index that was dropped (index 10).

**Horizon.** What `collect` removes it first announces: `horizon` is the newest commit timestamp up to which versions may be
missing, stored (index 3) before anything of them goes, so that it is true after a crash as well. A snapshot at or after it reads
exactly what was committed then; a read at an older one of its own choice (AS OF) must be refused.

HOT PATH: applying an event of one row. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

import asyncio
import heapq
import shutil
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from rocksdict import BlockBasedOptions, Cache, DBCompressionType, Options, Rdict, WriteBatch, WriteOptions

from journal.errors import CorruptData
from journal.event import Event, Write
from journal.value_chunks import Joiner
from storage.cache.column_pages import ReadAhead
from storage.catalog.databases import Catalogs, CurrentCatalog, first_catalogs
from storage.catalog.history import PastCatalogs
from storage.catalog.objects import (
    CATALOG_STORAGE_ID,
    FIRST_USER_STORAGE_ID,
    Catalog,
    CatalogObject,
    Index,
    Table,
    decode_object,
)
from storage.encoding import keys
from storage.encoding.versions import FOUNDED, PAST_PREFIX, SENTINEL, damage, failure, inverted, timestamp_of
from storage.mvcc import version_archive
from storage.mvcc.row_counts import COUNTS_PREFIX, RowCount, RowCounts, RowWrites, record_key
from storage.mvcc.staged_writes import QUEUE_PREFIX, SUPERSEDING, Layers
from storage.mvcc.store import VersionedStore

FORMAT = "boreal view 2"
_FORMATS_READ = (FORMAT, "boreal view 1")  # the first one had no past
_DELETED_WINDOW = 4096
FLUSH_POLL_SECONDS = 0.02
FLUSH_EVENTS = 50_000  # a restart replays at most about this many events
FLUSH_SETTLED = 100_000  # what is deleted in a memtable is still passed over by every read
_WAITING_WRITES = 64
_WAITING_WRITES_MAX = 1000  # written at once
_KEYS_PER_RECORD = 500  # of the garbage queue: what is done about them is one step

_U64 = struct.Struct(">Q")
_FIRST_USER_STORAGE = struct.pack(">I", FIRST_USER_STORAGE_ID)
_MAXIMUM = 0xFFFFFFFFFFFFFFFF

BLOCK_BYTES = 8 << 10
FIRST_FILES_MAX = 12  # that are not in order yet: each read looks into all of them

META_KEY = keys.prefix(0, 0)
DROPPED_PREFIX = keys.prefix(0, 2)
DROPPED_INDEXES_PREFIX = keys.prefix(0, 10)
"""Apart from the other queue, since an earlier release takes each of that for a storage."""

HORIZON_KEY = keys.prefix(0, 3)
CATALOG_PREFIX = keys.prefix(CATALOG_STORAGE_ID, 0)

_encode = msgspec.msgpack.Encoder().encode


class Frontier(NamedTuple):
    """How far a view has come: everything up to this position, nothing after it."""

    position: int
    commit_ts: int
    format: str = FORMAT


_decode_frontier = msgspec.msgpack.Decoder(Frontier).decode
_decode_keys = msgspec.msgpack.Decoder(list[bytes]).decode


def _options(cache_bytes: int, write_buffer_bytes: int) -> Options:
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_write_buffer_size(write_buffer_bytes)
    options.set_max_write_buffer_number(6)
    # Beyond these bounds a write, and with it the node, waits until files are put together, half a minute perhaps. Who writes much waits long before (`View.is_behind`).
    options.set_level_zero_slowdown_writes_trigger(8 * FIRST_FILES_MAX)
    options.set_level_zero_stop_writes_trigger(16 * FIRST_FILES_MAX)
    options.set_max_background_jobs(2)
    options.set_keep_log_file_num(2)
    options.set_max_open_files(-1)  # a copy of the process (`View.prepare_copy`) opens none
    options.set_paranoid_checks(True)
    options.set_level_compaction_dynamic_level_bytes(True)
    # Each new file has the frontier and some table, and so overlaps all between them: the next level is written anew for every four, and has to be small.
    options.set_max_bytes_for_level_base(2 * write_buffer_bytes)
    options.set_target_file_size_base(write_buffer_bytes // 2)
    options.set_target_file_size_multiplier(2)
    # Where most keys have gone, as at the head of a queue, reads would pass over them until RocksDB has another reason to write the file anew.
    options.add_compact_on_deletion_collector_factory(_DELETED_WINDOW, _DELETED_WINDOW // 2, 0.5)
    options.set_compression_type(DBCompressionType.lz4())  # blocks that are not cached are read often
    table = BlockBasedOptions()
    # Without locks, for the sake of copies again. Reads cost the same as with an LRU cache.
    table.set_block_cache(Cache.new_hyper_clock_cache(cache_bytes, BLOCK_BYTES))
    table.set_block_size(BLOCK_BYTES)
    table.set_cache_index_and_filter_blocks(False)
    options.set_block_based_table_factory(table)
    return options


class View:
    """The materialised state at `frontier`, readable at any snapshot that it still retains.

    Args:
        path: the directory of the RocksDB database; made if missing.
        cache_bytes: a half for RocksDB's blocks, an eighth for rows and short ranges, the rest for columns (storage.cache.read_cache).
        write_buffer_bytes: size of a memtable.
        later: calls a function a little later, when nobody waits for what was applied; None: there is nobody who could wait.

    Attributes:
        catalogs: the schemas at the frontier.
        horizon: commit timestamp (µs); snapshots before it may find versions removed (see the module's text).
        observers: called with what was applied, in order, as soon as reads see it; a large event without the rows that were staged. They must not raise.

    Raises:
        CorruptData: the directory holds something else, another format, or RocksDB finds it damaged.
    """

    def __init__(
        self,
        path: Path,
        *,
        cache_bytes: int = 64 << 20,
        write_buffer_bytes: int = 16 << 20,
        later: Callable[[Callable[[], None]], object] | None = None,
    ) -> None:
        self.path = path
        self._later = later
        try:
            options = _options(cache_bytes // 2, write_buffer_bytes)
            # Without the second mention an existing database is opened with the options in its own file, and a cache of 8 MiB.
            self._database: Any = Rdict(str(path), options, column_families={"default": options})
        except Exception as error:
            raise CorruptData(f"view {path} cannot be opened: {error}") from error
        write_options: Any = WriteOptions()
        write_options.disable_wal = True
        self._database.set_write_options(write_options)
        self._write = self._database.write
        self._ask_bytes: Callable[[bytes, bytes], int] | None = None
        self._waiting: list[Event] = []  # applied, and not in RocksDB
        self._waiting_writes = 0
        self._waiting_records: list[tuple[bytes, bytes]] = []  # bookkeeping that belongs to them
        self._events_since_flush = 0
        self._settled_since_flush = 0
        self._joiner = Joiner()
        self._changed_objects: dict[int, CatalogObject | None] = {}  # applied, and not in `catalogs`
        self._changed_version = 0
        self._changing_catalog = False  # an event that changes the catalog is here in part; only its first part says so
        self.observers: tuple[Callable[[Sequence[Event]], None], ...] = ()
        try:
            stored = self.written_database().get(META_KEY)
            self.frontier = _decode_frontier(stored) if stored else Frontier(0, 0)
            if self.frontier.format not in _FORMATS_READ:
                raise CorruptData(f"view {path} has format {self.frontier.format!r}, known is {FORMAT!r}")
            self._put_sentinel()
            counts = self._stored_row_counts()
            is_uncounted = not counts and self.frontier.position > 0  # made before rows were counted
            self._row_counts = RowCounts(counts)
            self.horizon = self._load_horizon()
            self._settled: bytes = self._database.get(version_archive.RECORD_KEY) or b""
            self.layers = Layers(self._database, path, self._is_known)
            self.layers.finish()
            self.catalogs = self.load_catalogs(self.frontier.commit_ts)
        except Exception as error:  # damage comes as a plain Exception from RocksDB's get
            self._database.close()
            raise CorruptData(f"view {path}: {error}") from error
        self.snapshot = self.frontier.commit_ts
        self.store = VersionedStore(_UpToDate(self), self.snapshot, cache_bytes // 8, cache_bytes * 3 // 8)
        self.store.count_rows = self._rows_at
        self.store.founded = self.layers.store.founded
        self.layers.store = self.store
        self._ahead = ReadAhead(self.store)
        self.store.settled_us = version_archive.superseded_at(self._settled)
        self._past_catalogs = PastCatalogs()
        self._current_catalogs: dict[int, CurrentCatalog] = {}
        if is_uncounted:
            self._count_all_rows()

    @classmethod
    def discard(cls, path: Path) -> None:
        """Delete a view's directory; it will be rebuilt by replay."""
        shutil.rmtree(path, ignore_errors=False)

    def written_database(self) -> Any:
        """RocksDB, after everything that was applied has been written to it. Raises NodeFatal if that cannot be done."""
        if self._waiting:
            self._write_waiting()
        return self._database

    def rocksdb_property(self, name: str) -> int:
        """A number that RocksDB tells of itself, 0 where it has none. Nothing is written for it."""
        return int(self._database.property_int_value(name) or 0)

    @property
    def is_behind(self) -> bool:
        """Whether RocksDB has enough to do with what it was given. Costs 2 µs."""
        files = int(self._database.property_value("rocksdb.num-files-at-level0") or 0)
        return files >= FIRST_FILES_MAX or self.rocksdb_property("rocksdb.num-immutable-mem-table") > 1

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
        put(META_KEY, _encode(self.frontier))
        self._waiting, self._waiting_writes, self._waiting_records = [], 0, []
        try:
            self._write(batch)
        except Exception as error:
            raise failure(self.path, error) from error

    def _put_sentinel(self) -> None:
        """Make sure of the last key (see storage.encoding.versions). A crash may have lost it with the memtable that held it."""
        if self.written_database().get(SENTINEL) is None:
            batch = WriteBatch(raw_mode=True)
            batch.put(SENTINEL, b"end")
            self._write(batch)

    def _stored_row_counts(self) -> list[tuple[bytes, bytes]]:
        found: list[tuple[bytes, bytes]] = []
        for stored, value in self.written_database().items(from_key=COUNTS_PREFIX):
            if not stored.startswith(COUNTS_PREFIX):
                return found
            found.append((stored, value))
        raise damage(self._database, COUNTS_PREFIX)

    def count_rows(self, storage: int) -> int:
        """The rows of a storage at the frontier, by reading them: a second for a million. `row_count` knows it at once."""
        low = keys.prefix(storage, 0)
        scan = self.store.scan(low, keys.successor(low), self.snapshot)
        rows = 0
        while not scan.done:
            rows += len(scan.fetch(1024))
        return rows

    def _count_all_rows(self) -> None:
        """Once, in a view from before rows were counted."""
        for table in self.catalogs.tables():
            self._row_counts.set(table.storage, self.count_rows(table.storage))
        batch = WriteBatch(raw_mode=True)
        for key, value in self._row_counts.take_records():
            batch.put(key, value)
        self._write(batch)

    def _load_horizon(self) -> int:
        """The stored horizon. A view that has none was made before there was one: nothing is known of what it still holds, so
        that its past begins now."""
        stored = self.written_database().get(HORIZON_KEY)
        if stored is not None:
            return int(_U64.unpack(stored)[0])
        self._store_horizon(self.frontier.commit_ts)
        return self.frontier.commit_ts

    def _store_horizon(self, horizon: int) -> None:
        batch = WriteBatch(raw_mode=True)
        batch.put(HORIZON_KEY, _U64.pack(horizon))
        self._write(batch)

    # ── consuming ──────────────────────────────────────────────────────────────────────────────────────────────────

    def apply(self, events: Sequence[Event]) -> None:
        """Take in the next events (or parts), in order. RocksDB has them when `database` is asked for.

        Events at or below the frontier are skipped, so a feed may overlap. Raises CorruptData on a gap.
        """
        position, commit_ts, _ = self.frontier
        if events and events[0].position <= position:
            events = [event for event in events if event.position > position]
        waiting = before = self._waiting_writes
        for place, event in enumerate(events):
            if event.position != position + 1:
                raise CorruptData(f"view {self.path} is at position {position} and was given event {event.position}")
            if event.more or event.part:
                event = self._joiner.whole(event)
                events = [*events[:place], event, *events[place + 1 :]]
                waiting += _WAITING_WRITES_MAX  # parts are large: they must not be kept
            else:
                waiting += len(event.writes) + 1
            if event.catalog_changes or (event.part and self._changing_catalog):
                self._collect_objects(event)
            if not event.more:
                position = event.position
                commit_ts = event.commit_ts
        if self._changed_objects and not self._changing_catalog:
            self._change_catalog()
        if self.layers.founders:
            for event in events:
                self.layers.give_way(event)
        self._waiting += events
        self._waiting_writes = waiting
        self.store.applied(events)
        if position != self.frontier.position:
            self.frontier = Frontier(position, commit_ts)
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

    def stage(self, txid: int, writes: list[Write]) -> None:
        """Take rows of a large transaction that may commit (storage.mvcc.staged_writes). No snapshot sees them before `publish`."""
        self.layers.stage(txid, writes)

    def unstage(self, txid: int) -> None:
        """Forget the rows of a transaction that does not commit, or whose event comes with all its writes."""
        self.layers.unstage(txid)

    def publish(self, event: Event) -> None:
        """Take in a large event of which all writes but `event.writes`, the last ones, were given to `stage`."""
        if event.position <= self.frontier.position:
            self.layers.unstage(event.txid)
            return
        if self.layers.has(event.txid):
            self._row_counts.begin(self.layers.tally(event.txid))
            event.writes, records = self.layers.conclude(event)
            self._waiting_records += records
        self.apply([event])

    def move(self) -> int:
        """Put some rows of published events in their place: some milliseconds. Of how many events there are more."""
        return self.layers.move()

    def _is_known(self, prefix: bytes) -> bool:
        """Whether a table or an index has this prefix of its keys."""
        self.written_database()  # parts of a large event that makes it may be waiting
        storage, index_id = struct.unpack(">IH", prefix)
        table = next((table for table in self.catalogs.tables() if table.storage == storage), None)
        if table is None or index_id == 0:
            return table is not None
        indexes = [self.catalogs.find(oid) for oid in table.indexes]
        return any(isinstance(index, Index) and index.index_id == index_id for index in indexes)

    def _collect_objects(self, event: Event) -> None:
        """Note what the event or part does to the catalog; queue storage that no table owns any more."""
        if not event.part:
            if self._changing_catalog:
                self._changed_objects = {}  # the same event, begun again
            elif event.more:
                self._change_catalog()  # what came before holds now, this event when its last part is here
        self._changing_catalog = event.more
        changed = self._changed_objects
        for oid, after in changed_objects(event):
            before = changed[oid] if oid in changed else self.catalogs.find(oid)
            changed[oid] = after
            self._changed_version = event.commit_ts
            if isinstance(before, Table) and (not isinstance(after, Table) or after.storage != before.storage):
                storage = struct.pack(">I", before.storage)
                self._waiting_records.append((DROPPED_PREFIX + _U64.pack(event.commit_ts) + storage, storage))
                self._row_counts.dropped(before.storage, self.catalogs.database_of(oid) or 0)
            elif isinstance(before, Index) and (not isinstance(after, Index) or after.index_id != before.index_id):
                table = self.catalogs.find(before.table)
                if isinstance(table, Table):
                    place = keys.prefix(table.storage, before.index_id)
                    self._waiting_records.append((DROPPED_INDEXES_PREFIX + _U64.pack(event.commit_ts) + place, place))

    def _change_catalog(self) -> None:
        if self._changed_objects:
            self.catalogs = catalogs = self.catalogs.replace(self._changed_objects, self._changed_version)
            self._changed_objects = {}
            for database, current in [*self._current_catalogs.items()]:
                catalog = catalogs.of(database)
                if catalog is None:
                    del self._current_catalogs[database]
                    catalog = current.catalog.replace({database: None}, catalogs.version)
                current.catalog = catalog

    # ── the catalogs ───────────────────────────────────────────────────────────────────────────────────────────────

    def current_catalog(self, database: int) -> CurrentCatalog:
        """The newest catalog of a database, from now on. KeyError where there is no such database."""
        current = self._current_catalogs.get(database)
        if current is None:
            current = self._current_catalogs[database] = CurrentCatalog(self.catalogs.by_database[database])
        return current

    def load_catalogs(self, snapshot: int) -> Catalogs:
        """The schemas as they were at `snapshot`."""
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
        return first_catalogs().replace(found, version).at(version)

    def catalogs_at(self, snapshot: int) -> Catalogs:
        """The schemas as they were at `snapshot`, from memory where they were asked for lately. Its version tells each from every other
        schema of its database that a snapshot at or after the horizon can see.

        Args:
            snapshot: at or after the horizon, at most the frontier's.
        """
        if snapshot >= self.catalogs.version:
            return self.catalogs
        found = self._past_catalogs.find(snapshot)
        if found is None:
            found = self.load_catalogs(snapshot)
            if found.version < self.horizon:
                # Tombstones of what was dropped since may be gone, and with them the true version. Up to the horizon nothing
                # else can be read, so that this one is as good.
                found = found.at(self.horizon)
            self._past_catalogs.put(found, snapshot, self._next_catalog_change(snapshot))
        return found

    def last_known(self, oid: int) -> CatalogObject | None:
        """An object of the catalog as it is, or as it was when it was dropped; None where there is none, or no trace of it any more."""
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
        """The commit timestamp of the first change of the schema after `snapshot`, which there is."""
        change = self.catalogs.version
        high = keys.successor(CATALOG_PREFIX)
        for stored, _ in self.written_database().items(from_key=CATALOG_PREFIX):
            if stored >= high:
                return change
            if snapshot < (commit_ts := timestamp_of(stored)) < change:
                change = commit_ts
        raise damage(self._database, CATALOG_PREFIX)

    def read_ahead(self) -> bool:
        """Keep a little more of the tables that copies of the process read. Whether there is anything to do."""
        return self._ahead.step(self.snapshot)

    # ── garbage ────────────────────────────────────────────────────────────────────────────────────────────────────

    def settle(self, limit: int, keys_max: int = 200) -> bool:
        """Put superseded versions aside that no snapshot at or after `limit` (commit timestamp, µs) can see, some milliseconds' worth.
        Whether there may be more."""
        database = self.written_database()
        record, batch = version_archive.settle(database, self._settled, self.layers.bound(limit), keys_max)
        if record == self._settled:
            return False
        self._settled_since_flush += batch.len()
        try:
            self._write(batch)
        except Exception as error:
            raise failure(self.path, error) from error
        self._settled = record
        self.store.settled_us = version_archive.superseded_at(record)
        self.store.release()
        if self._settled_since_flush >= FLUSH_SETTLED:
            self._flush(wait=False)
        return True

    def collect(self, horizon: int, keys_max: int = 1000) -> int:
        """Remove versions that no snapshot at or after `horizon` (commit timestamp, µs) can see.

        Handles at most about `keys_max` superseded keys, so that it can run in slices; returns how many it did (0: all
        done).
        """
        horizon = self.layers.bound(horizon)
        batch = WriteBatch(raw_mode=True)
        done = 0
        removed_through = 0
        high = QUEUE_PREFIX + _U64.pack(max(0, horizon))
        for stored, value in self.written_database().items(from_key=QUEUE_PREFIX):
            if stored >= high or done >= keys_max:
                break
            removed_through = version_archive.superseded_at(stored)
            is_settled = stored <= self._settled
            for key in _decode_keys(value):
                done += 1
                self._collect_key(
                    PAST_PREFIX + key if is_settled and version_archive.is_movable(key) else key, removed_through, batch
                )
            batch.delete(stored)
        else:
            raise damage(self._database, QUEUE_PREFIX)
        dropped: list[bytes] = []
        for queue in (DROPPED_PREFIX, DROPPED_INDEXES_PREFIX):
            high = queue + _U64.pack(max(0, horizon))
            for stored, value in self.written_database().items(from_key=queue):
                if stored >= high:
                    break
                dropped.append(value)
                batch.delete(stored)
                removed_through = max(removed_through, _U64.unpack_from(stored, keys.PREFIX_LENGTH)[0])
                done += 1
            else:
                raise damage(self._database, queue)
        if done:
            if removed_through > self.horizon:
                # Before anything is removed, in memory and (writes are kept in order) on disk.
                self.horizon = removed_through
                self._store_horizon(removed_through)
            for place in dropped:  # of a storage, or of an index in one
                if len(place) < keys.PREFIX_LENGTH:
                    storage_id = int.from_bytes(place)
                    self._row_counts.forget(storage_id)
                    batch.delete(record_key(storage_id))
                self.layers.forget(place, batch)
                low, high = place, keys.successor(place)
                self.written_database().delete_range(low, high)
                self.written_database().delete_range(PAST_PREFIX + low, PAST_PREFIX + high)
            self._write(batch)
            self.store.release()
        return done

    def _collect_key(self, key: bytes, superseded_at: int, batch: WriteBatch) -> None:
        """Versions of `key` older than `superseded_at`, and that version itself if it is a tombstone."""
        length = len(key) + 8
        for stored, value in self.written_database().items(from_key=key + inverted(superseded_at)):
            if len(stored) != length or stored[:-8] != key:
                break
            if timestamp_of(stored) < superseded_at or not value:
                batch.delete(stored)
        else:
            raise damage(self._database, key)

    # ── whole contents ─────────────────────────────────────────────────────────────────────────────────────────────

    def contents(self, snapshot: int | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Every stored version (key with timestamp, value) up to `snapshot` or the frontier, bookkeeping left out, in key order: for
        verification."""
        suffix = inverted(self.frontier.commit_ts if snapshot is None else snapshot)
        database = self.written_database()
        for stored, value in heapq.merge(self._present(database), version_archive.versions(database)):
            committed = self.as_committed(stored)
            if committed[-8:] >= suffix:
                yield committed, value

    def as_committed(self, stored: bytes) -> bytes:
        """A stored key with its true timestamp, where the row was written before it had one (storage.mvcc.staged_writes)."""
        if not stored.endswith(FOUNDED):
            return stored
        commit_ts = self.store.founded.get(stored[: keys.PREFIX_LENGTH])
        return stored[:-8] + inverted(_MAXIMUM if commit_ts is None else commit_ts)  # None: it may never commit

    def _present(self, database: Any) -> Iterator[tuple[bytes, bytes]]:
        last = keys.prefix(1, 0)
        for stored, value in database.items(from_key=last):
            if stored == SENTINEL:
                return
            last = stored
            yield stored, value
        raise damage(self._database, last)

    def row_count(self, storage: int) -> RowCount:
        """How many rows a storage has at the frontier."""
        self.written_database()
        return self._row_counts[storage]

    def row_writes(self, storage: int) -> RowWrites:
        """How often its rows were written since this process has the view open."""
        self.written_database()
        return self._row_counts.writes(storage)

    def row_writes_in(self, catalog: Catalog) -> RowWrites:
        """The same for all rows of a database, those of dropped tables included."""
        self.written_database()
        storages = [item.storage for item in catalog.objects.values() if isinstance(item, Table)]
        return self._row_counts.writes_in(catalog.database_oid, storages)

    def _rows_at(self, storage: int, snapshot: int) -> int | None:
        return self.row_count(storage).rows if snapshot == self.snapshot else None

    def approximate_bytes(self, low: bytes, high: bytes) -> int:
        """Bytes in files that may hold keys in [low, high): what pg_relation_size shows."""
        if self._ask_bytes is not None:
            return self._ask_bytes(low, high)
        total = 0
        for file in self.written_database().live_files():
            if file["end_key"] >= low and file["start_key"] < high:
                total += int(file["size"])
        return total

    # ── copies of the process ──────────────────────────────────────────────────────────────────────────────────────

    def prepare_copy(self) -> object:
        """Called right before the process is forked. Of RocksDB's threads only the calling one goes on in the copy, and what another
        held stays held. So the copy must not need to write what waits, nor to ask for the newest state; that is in what is returned here,
        which the copy has to keep, and the process itself to let go."""
        cache = self.store.cache
        cache.left |= cache.begun
        cache.begun.clear()
        return self.written_database().iter()

    def try_read(self) -> None:
        """Called in the copy first of all. It does not return where RocksDB has changed its state during the fork, and held the lock that is
        needed to learn of it."""
        self._database.get(META_KEY)

    def become_copy(self, approximate_bytes: Callable[[bytes, bytes], int]) -> object:
        """Called in the copy, which from now on reads, and never writes.

        Args:
            approximate_bytes: asks the process for what a copy must not ask RocksDB.

        Returns:
            What the copy has to keep: freeing it might take a lock.
        """
        self._ask_bytes = approximate_bytes
        self.store.cache.is_copy = True
        return self.store.take_iterator()

    def flush(self) -> None:
        """Make everything applied so far durable in the view's own files; blocks."""
        self._flush(wait=True)

    def _flush(self, *, wait: bool) -> None:
        self._events_since_flush = self._settled_since_flush = 0
        try:
            self.written_database().flush(wait=wait)
        except Exception as error:
            raise failure(self.path, error) from error

    async def flush_behind(self) -> None:
        """`flush`, without blocking: RocksDB's own threads do the work."""
        self._flush(wait=False)
        while self.rocksdb_property("rocksdb.num-immutable-mem-table"):  # noqa: ASYNC110 - RocksDB tells nobody when it is done
            await asyncio.sleep(FLUSH_POLL_SECONDS)
        self._flush(wait=True)

    def close(self) -> None:
        """Flush and close."""
        self.store.release()
        try:
            self.layers.close()
            self.flush()
        finally:
            self._database.close()


class _UpToDate:
    """RocksDB for `VersionedStore`: whatever is asked of it, it has everything that was applied."""

    def __init__(self, view: View) -> None:
        self._view = view

    def __getattr__(self, name: str) -> Any:
        return getattr(self._view.written_database(), name)


def changed_objects(event: Event) -> Iterator[tuple[int, CatalogObject | None]]:
    """What an event or a part of it makes of objects of the catalog, by OID; None: nothing is left of it."""
    for key, value, _ in event.writes:
        if key[: keys.PREFIX_LENGTH] == CATALOG_PREFIX:
            oid = int.from_bytes(key[keys.PREFIX_LENGTH :], "big")
            yield oid, _with_version(decode_object(value), event.commit_ts) if value else None


def _with_version(item: CatalogObject, version: int) -> CatalogObject:
    return msgspec.structs.replace(item, version=version)


class Difference(NamedTuple):
    """One place where a view is not what replaying the journal gives."""

    key: bytes
    in_view: bytes | None
    in_replay: bytes | None


def compare(view: View, replayed: View, *, limit: int = 10) -> list[Difference]:
    """Where two views differ, as snapshots up to the older one's frontier see them.

    Behind a frontier may lie parts of a large event whose end is missing, where the node was killed in it. Nobody sees them, and they
    are written again, the same, when the event comes again.

    What garbage collection has removed from one of them is no difference: a version that a newer one of the same key supersedes, and
    storage that no table owns any more, or no index.
    """
    differences: list[Difference] = []
    snapshot = min(view.frontier.commit_ts, replayed.frontier.commit_ts)
    catalogs = replayed.load_catalogs(snapshot)
    storages = [table.storage for table in catalogs.tables()]
    owned = {keys.prefix(storage, 0) for storage in storages}
    for table in catalogs.tables():
        indexes = [catalogs.find(oid) for oid in table.indexes]
        owned.update([keys.prefix(table.storage, index.index_id) for index in indexes if isinstance(index, Index)])
    for key, ours, theirs in _merged(view.contents(snapshot), replayed.contents(snapshot)):
        if ours == theirs:
            continue
        is_owned = key[: keys.PREFIX_LENGTH] in owned or key[:4] < _FIRST_USER_STORAGE
        if (ours is None or theirs is None) and not is_owned:
            continue
        newest = _newest(view, key, snapshot), _newest(replayed, key, snapshot)
        if newest[0] == newest[1] and (ours is None or theirs is None):
            continue
        differences.append(Difference(key, ours, theirs))
        if len(differences) >= limit:
            return differences
    if view.frontier.position == replayed.frontier.position:
        for storage in storages:  # against the rows themselves: a fault in counting would be the same in both
            noted, found = view.row_count(storage).rows, replayed.count_rows(storage)
            if noted != found:
                differences.append(Difference(record_key(storage), str(noted).encode(), str(found).encode()))
    return differences[:limit]


def _newest(view: View, stored: bytes, snapshot: int) -> tuple[bytes, bytes] | None:
    """The newest version of a stored key's key at `snapshot`; None where there is none or only a tombstone."""
    key = stored[:-8]
    for found, value in view.written_database().items(from_key=key + inverted(snapshot)):
        if found[:-8] == key and value:
            return view.as_committed(found), value
        return None
    return None


def _merged(
    left: Iterable[tuple[bytes, bytes]], right: Iterable[tuple[bytes, bytes]]
) -> Iterator[tuple[bytes, bytes | None, bytes | None]]:
    """Both sorted streams side by side."""
    left_iterator, right_iterator = iter(left), iter(right)
    ours, theirs = next(left_iterator, None), next(right_iterator, None)
    while ours is not None or theirs is not None:
        if theirs is None or (ours is not None and ours[0] < theirs[0]):
            assert ours is not None
            yield ours[0], ours[1], None
            ours = next(left_iterator, None)
        elif ours is None or theirs[0] < ours[0]:
            yield theirs[0], None, theirs[1]
            theirs = next(right_iterator, None)
        else:
            yield ours[0], ours[1], theirs[1]
            ours, theirs = next(left_iterator, None), next(right_iterator, None)


def replay(events: Iterable[Event], path: Path, *, chunk: int = 500) -> View:
    """A new view made of events alone."""
    view = View(path)
    apply_all(view, events, chunk=chunk)
    return view


def apply_all(view: View, events: Iterable[Event], *, chunk: int = 500) -> None:
    """Have a view take in what follows, some events at a time."""
    waiting: list[Event] = []
    for event in events:
        waiting.append(event)
        if len(waiting) >= chunk:
            view.apply(waiting)
            waiting = []
    if waiting:
        view.apply(waiting)
