"""The storage view: a RocksDB database built solely by applying the journal's events in order.

    events ──apply──▶ RocksDB (no WAL) ◀──reads at a snapshot── transactions
              │  one batch: rows, index entries, catalog records, garbage queue, row counts, sizes, frontier
              └─ catalogs: the catalogs of all databases at the frontier, kept in memory

The journal is the write-ahead log. Every batch includes the frontier that it reaches, so after a crash the storage view
is exactly at the frontier of its last flushed memtable and requests the later events from the feed. A storage view is
never repaired: opening a damaged or foreign directory raises CorruptData, and the caller builds a new one.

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

**Parts.** `StorageView` applies the events. `files` owns RocksDB, `store` reads rows, `history` has the catalogs,
`sizes` has row counts and logical sizes, and `garbage` removes old versions. `storage.comparison` checks a storage view
against a replay.

Hot path: applying a single-row event. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

import asyncio
import itertools
import shutil
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from operator import attrgetter, itemgetter
from pathlib import Path
from typing import Any, NamedTuple
from weakref import WeakSet

import msgspec
from rocksdict import Cache, WriteBatch

from journal.errors import CorruptData, NodeFatal
from journal.event import FIRST_TABLE, JOURNAL_ONLY, Event, Write, WriteKind
from journal.value_chunks import ChunkAssembler
from storage.catalog.databases import Catalogs
from storage.encoding import keys
from storage.encoding.bounds import ALL_KEYS, NO_KEYS, Bounds
from storage.encoding.large_values import MARK
from storage.encoding.versions import SENTINEL, ViewUnavailable, is_corruption, stored_under, write_batch
from storage.fork_pin import ForkPin
from storage.mvcc import history_store
from storage.mvcc.catalog_history import CATALOG_PREFIX, CatalogHistory
from storage.mvcc.derived_indexes import Derivation, are_steps
from storage.mvcc.garbage import HORIZON_KEY, GarbageCollector, with_queue
from storage.mvcc.logical_sizes import VersionBytes, add_bytes, add_logical_bytes, bytes_of
from storage.mvcc.row_counts import COUNTS_PREFIX, RowCounts, runs_of
from storage.mvcc.staged_writes import QUEUE_PREFIX, SUPERSEDING, StagedWrites
from storage.mvcc.store import VersionedStore
from storage.mvcc.table_sizes import TableSizes
from storage.mvcc.trimming import trim_keys, trim_queue
from storage.mvcc.value_store import SEPARATE_BYTES_MIN, ValueWriter
from storage.view_files import FLUSH_POLL_SECONDS, ViewFiles, new_block_cache

FORMAT = "boreal view 3"
_FORMATS_READ = (FORMAT, "boreal view 2", "boreal view 1")  # 2 has no stubs, and 1 no history store either
PARTIAL_FORMAT = "boreal partial view 2"
_OLD_PARTIAL_FORMAT = "boreal partial view 1"  # it has no stubs
TEMPORARY_FORMAT = "boreal temporary view"  # it lacks history, so it must never be opened as a durable one
FLUSH_EVENTS = 50_000  # a restart replays at most about this many events
FLUSH_HISTORY_WRITES = 100_000  # until the memtable is flushed, every read steps over its deleted keys
FLUSH_PARTS, FLUSH_STAGED_BYTES = 64, 16 << 20  # until such an event is flushed, a restart would replay all of it
_WAITING_WRITES = 256  # about a millisecond of work; each batch also writes two records for each table
_WAITING_WRITES_MAX = 1000  # with this many buffered writes, write without delay
_KEYS_PER_RECORD = 500  # keys per garbage queue record; one step processes them all, unless the rows are large

_UNCHECKED = int(WriteKind.UNCHECKED)
_U64 = struct.Struct(">Q")
_QUEUE_KEY = struct.Struct(f">{len(QUEUE_PREFIX)}sQQ")  # the prefix, a commit timestamp and a number
_MAXIMUM = 0xFFFFFFFFFFFFFFFF

WRITE_BUFFER_BYTES = 16 << 20

META_KEY = keys.prefix(0, 0)
BOUNDS_KEY = keys.prefix(0, 13)


_encode = msgspec.msgpack.Encoder().encode
_flatten = itertools.chain.from_iterable
_WRITES, _KEY, _VALUE = attrgetter("writes"), itemgetter(0), itemgetter(1)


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


NewStore = Callable[[Any, int, int, int], VersionedStore]
"""Creates a store from the arguments of `VersionedStore`."""

_decode_frontier = msgspec.msgpack.Decoder(Frontier).decode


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
            moving them may take minutes. Reads see them. `move`, `trim` or `storage.maintenance` must move them later.
        seed: The initial contents. The storage view must be new and partial.
        is_temporary: Whether `close` deletes the storage view, which must be partial.
        new_store, new_sizes: Create `store` and `sizes`. Those of a stateless gateway ask the storage nodes.

    Attributes:
        bounds: The keys that the storage view has. A read of any other key finds nothing, so callers must check.
        derivations: The indexes that uncommitted transactions are deriving, by transaction id.
        observers: Callbacks that receive the applied events, in order, as soon as reads can see them. A large event is
            passed without its staged rows. Writes outside the bounds are removed, and an event that is then empty may
            be left out. A row may be a patch (see `VersionedStore.whole`). The callbacks must not raise.
        schema_observers: Callbacks that receive each event with `catalog_changes`, before reads can see it. They cost
            other events nothing, and must neither raise nor propose.

    Raises:
        CorruptData: The directory is not a storage view, has an unknown format, lacks some of the keys, or is damaged.
        ViewUnavailable: It cannot be read or written for another reason.
    """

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
        is_temporary: bool = False,
        new_store: NewStore = VersionedStore,
        new_sizes: type[TableSizes] = TableSizes,
    ) -> None:
        self.path = path
        self.is_closed = False
        self._later = later
        self.files = ViewFiles(path, block_cache or new_block_cache(cache_bytes // 2), write_buffer_bytes)
        database = self.files.database
        partial_format = TEMPORARY_FORMAT if is_temporary else PARTIAL_FORMAT
        self._failure: NodeFatal | None = None
        self._waiting: list[Event] = []  # applied but not yet written to RocksDB
        self._waiting_writes = 0
        self._waiting_records: list[tuple[bytes, bytes]] = []  # bookkeeping records for those events
        self._events_since_flush = 0
        self._history_writes_since_flush = 0
        self._flushes_published = False
        self._joiner = ChunkAssembler()
        self.derivations: dict[int, Derivation] = {}
        self._replayed: Derivation | None = None  # of the event whose parts are being applied
        self.readers: WeakSet[Any] = WeakSet()  # they keep an iterator between reads, until their `release`
        self.is_within_event = False  # some parts of a large event have been applied, but not the last
        self.observers: tuple[Callable[[Sequence[Event]], None], ...] = ()
        self.schema_observers: list[Callable[[Event], None]] = []
        try:
            if bounds not in (ALL_KEYS, NO_KEYS) and database.get(META_KEY) is None:
                _create_partial(database, Bounds(*bounds), seed or Seed(0, 0, 0, []), partial_format)
            self._read_frontier(partial_format)
            if not self.bounds.covers(Bounds(*bounds)):
                wanted = "all keys" if bounds == ALL_KEYS else Bounds(*bounds)
                raise CorruptData(f"it has only the keys {self.bounds}, but {wanted} are needed")
            _put_sentinel(database)
            counts = list(stored_under(database, COUNTS_PREFIX))
            is_uncounted = not counts and self.frontier.position > 0 and not seed  # from a release without row counts
            self._row_counts = RowCounts(counts)
            self.layers = StagedWrites(database, self.files.options, self.is_known)
            self._sizes = VersionBytes(database, (META_KEY, HORIZON_KEY, history_store.RECORD_KEY))
            self.snapshot = commit_ts = self.frontier.commit_ts
            self.garbage = GarbageCollector(database, self.layers, self._row_counts, self._sizes, commit_ts)
            self.layers.recover()
            needs_recount = needs_sizes and not self._sizes.is_current
            while (needs_recount or not defers_moves) and self.layers.move():
                pass
            if needs_recount:
                self._sizes.recount(commit_ts)
            self.history = CatalogHistory(self, self._row_counts)
        except Exception as error:  # RocksDB's get reports corruption as a plain Exception
            with suppress(Exception):  # it would only report the same damage
                database.close()
            is_environment = isinstance(error, OSError | MemoryError) or "IO error" in str(error)
            kind = ViewUnavailable if is_environment and not is_corruption(error) else CorruptData
            raise kind(f"view {path}: {error}") from error
        self.store = store = new_store(_UpToDate(self), commit_ts, cache_bytes // 8, cache_bytes * 3 // 8)
        self.sizes = new_sizes(self, self.garbage, self._row_counts, self._sizes)
        store.count_rows, store.estimate_bytes = self.sizes.rows_at, self.sizes.estimate_bytes
        store.direct_loads, store.layers = self.layers.store.direct_loads, self.layers.store.layers
        store.written_since_publish = self.layers.store.written_since_publish
        self.layers.store = store
        store.history_us, store.collected_us = self.garbage.history_us, self.garbage.horizon
        if is_uncounted:
            self.sizes.count_all_rows(self.catalogs)

    def _read_frontier(self, partial_format: str) -> None:
        """Read the frontier and the bounds, and check the format."""
        stored = self.files.database.get(META_KEY)
        self.frontier = _decode_frontier(stored) if stored else Frontier(0, 0)
        self.bounds, self._format = ALL_KEYS, FORMAT
        if self.frontier.format == _OLD_PARTIAL_FORMAT:
            self.frontier = self.frontier._replace(format=PARTIAL_FORMAT)
        if self.frontier.format == partial_format:
            self.bounds = msgspec.msgpack.decode(self.files.database.get(BOUNDS_KEY), type=Bounds)
            self._format = partial_format
        elif self.frontier.format not in _FORMATS_READ:
            raise CorruptData(f"it has format {self.frontier.format!r}, but this release expects {FORMAT!r}")

    def written_database(self) -> Any:
        """Write all buffered events to RocksDB and return its handle. Raises NodeFatal if the write fails."""
        if self._waiting:
            self._write_waiting()
        return self.files.database

    @property
    def catalogs(self) -> Catalogs:
        """Return the catalogs at the frontier."""
        return self.history.newest

    def _write_waiting(self) -> None:
        if self._failure:
            raise self._failure.with_traceback(None)
        events, add = self._waiting, add_bytes
        values = [b"", *map(_VALUE, _flatten(map(_WRITES, events)))]
        if max(map(len, values)) >= SEPARATE_BYTES_MIN or max(values) >= MARK:  # Hot path: `needs_writer`, inlined
            writer = ValueWriter(self.files.database, self.store.layers, self.garbage.horizon)
            events, add = [*map(writer.store_event, events)], add_logical_bytes
        batch = WriteBatch(raw_mode=True)
        put = batch.put
        for event in events:
            suffix = _U64.pack(_MAXIMUM - event.commit_ts)
            superseded = []
            for key, value, kind in event.writes:
                if SUPERSEDING[kind]:
                    if kind == _UNCHECKED and key.startswith(JOURNAL_ONLY):
                        continue
                    superseded.append(key)
                put(key + suffix, value)
            number = event.part << 16
            while superseded:
                put(_QUEUE_KEY.pack(QUEUE_PREFIX, event.commit_ts, number), _encode(superseded[:_KEYS_PER_RECORD]))
                del superseded[:_KEYS_PER_RECORD]
                number += 1
        for key, value in self._waiting_records:
            put(key, value)
        runs = runs_of(events)
        self._row_counts.note(runs)
        for record in self._row_counts.take_records():
            put(*record)
        self._sizes.note(runs, add)
        self._sizes.save(batch, META_KEY, _encode(self.frontier))
        try:
            write_batch(self.files.database, batch)
            self._waiting = []
            self._waiting_records = []
            self._waiting_writes = 0
        except NodeFatal as error:
            # The frontier and the counts include these events. Even if the caller carries on, and RocksDB recovers,
            # nothing may be read or written without them.
            self._failure = error
            raise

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
        if self._format != FORMAT and not is_selected:
            events, is_selected = self._selected(events), True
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
                if event.part >= FLUSH_PARTS and not event.more:
                    self._events_since_flush = FLUSH_EVENTS
            else:
                waiting += len(event.writes) + 1
            if event.catalog_changes or (event.part and self.history.is_within_ddl):
                self._waiting_records += self.history.note(event)
                for observe_schema in self.schema_observers:
                    observe_schema(event)
            if not event.more:
                position = event.position
                commit_ts = event.commit_ts
        if self.history.has_changes:
            self._waiting_records += self.history.advance()
        if self.layers.direct_loaders:
            for event in events:
                self.layers.evict_direct_loads(event)
            if self.catalogs.version > self.snapshot:
                # Another transaction has created the same table or index, possibly without any rows within the bounds.
                self.layers.evict([place for place in self.layers.direct_loaders if self.history.has_prefix(place)])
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
                self._later(self.written_database)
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

    def _selected(self, events: Sequence[Event]) -> list[Event]:
        """Return the events as `apply` takes them with `is_selected`. The last complete one is always among them.

        Hot path: a member without tables drops nearly every event here.
        """
        (low, high), position, selected = self.bounds, self.frontier.position, []
        last = next((event for event in reversed(events) if not event.more), None)  # It moves the frontier.
        for event in events:
            if event.position > position + 1:
                raise CorruptData(f"view {self.path} is at position {position} and was given event {event.position}")
            if event.position > position and not event.more:
                position = event.position
            for key, _, _ in event.writes:
                if key < high and (key >= low or key.startswith(CATALOG_PREFIX)):  # no table lies below the catalog
                    break
            else:
                if not (event.more or event.part or event.catalog_changes or event is last):
                    continue
            selected.append(self._select(event))
        return selected

    def _select(self, event: Event) -> Event:
        """Return a copy of the event with only the writes that this storage view stores."""
        return msgspec.structs.replace(event, writes=self._within_bounds(event.writes))

    def _within_bounds(self, writes: list[Write]) -> list[Write]:
        if self._format == FORMAT or are_steps(writes):
            return writes
        low, high = self.bounds
        return [write for write in writes if low <= write[0] < high or write[0].startswith(CATALOG_PREFIX)]

    @property
    def is_behind(self) -> bool:
        """Check whether large transactions should pause before they `stage` more rows."""
        return self.files.is_behind

    def stage(self, txid: int, writes: list[Write]) -> None:
        """Store a batch of a large uncommitted transaction's writes, invisible to readers until `publish`."""
        if are_steps(writes):
            if txid not in self.derivations:
                self.derivations[txid] = self._derivation(writes[0])
            writes = self.derivations[txid].advance(len(writes))
        elif writes and min(map(_KEY, writes)) < FIRST_TABLE:
            writes = [write for write in writes if not write[0].startswith(JOURNAL_ONLY)]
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
        if self._format != FORMAT:
            event = self._select(event)
        if self.layers.has(event.txid):
            if bytes_of(sum(self.layers.sizes(event.txid).values())) >= FLUSH_STAGED_BYTES:
                self._events_since_flush, self._flushes_published = FLUSH_EVENTS, True
            self._row_counts.begin(self.layers.tally(event.txid))
            self._sizes.begin(self.layers.sizes(event.txid))
            if event.catalog_changes:
                self.history.note_staged(self.layers.sizes(event.txid), event.commit_ts)
            event.writes, records = self.layers.publish(event)
            self._waiting_records += records
        self.apply([event])

    def is_flushing_published(self) -> bool:
        """Check whether the flush that `publish` starts for a very large event is still running."""
        if self._flushes_published:
            is_open = not self.is_closed
            self._flushes_published = is_open and self.files.rocksdb_property("rocksdb.num-immutable-mem-table") > 0
        return self._flushes_published

    def move(self) -> int:
        """Move a batch of a committed large transaction's rows from their temporary key range to their final keys.

        One call takes a few milliseconds. The rows are visible to readers both before and after.

        Returns:
            The number of transactions that still have rows to move.
        """
        return self.layers.move()

    def is_known(self, prefix: bytes) -> bool:
        """Check whether a retained snapshot may read a table or index with this key prefix."""
        self.written_database()  # parts of a large event that creates it may still be buffered
        return self.history.has_prefix(prefix) or self.garbage.is_dropped(prefix)

    # ── garbage collection ─────────────────────────────────────────────────────────────────────────────────────────

    @property
    def horizon(self) -> int:
        """Return the commit timestamp (µs) before which a snapshot may miss garbage-collected versions."""
        return max(self.garbage.horizon, self.store.remote_horizon)

    def move_to_history(self, limit: int, keys_max: int = 200) -> bool:
        """Move some superseded row versions to a separate key range, so that current reads need not step over them.

        One call takes a few milliseconds. Returns True if any were moved, in which case there may be more.

        Args:
            limit: Commit timestamp (µs). Only versions invisible to every snapshot at or after it are moved.
        """
        self.written_database()
        writes = self.garbage.move_to_history(limit, keys_max)
        if not writes:
            return False
        self.store.history_us = self.garbage.history_us
        self.store.release()
        self._history_writes_since_flush += writes
        if self._history_writes_since_flush >= FLUSH_HISTORY_WRITES:
            self._flush(wait=False)
        return True

    def collect(self, horizon: int, keys_max: int = 1000) -> int:
        """Delete versions that no snapshot at or after `horizon` (commit timestamp, µs) can see.

        Processes at most about `keys_max` superseded keys, so that it can run incrementally.

        Returns:
            The number of keys and dropped key ranges processed. 0 means that no work is left.
        """
        self.written_database()
        done = self.garbage.collect(horizon, keys_max)
        if done:
            self.store.collected_us = self.garbage.horizon
            self.store.release()
        return done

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
        self.bounds, self._format = bounds, PARTIAL_FORMAT if self._format == FORMAT else self._format
        self.frontier = self.frontier._replace(format=self._format)
        batch.put(BOUNDS_KEY, _encode(bounds))
        for key, value in self._row_counts.take_records():
            batch.put(key, value)
        self._sizes.save(batch, META_KEY, _encode(self.frontier))
        write_batch(database, batch)
        self.store.drop_caches()
        yield from trim_queue(database, bounds)

    # ── forking and flushing ───────────────────────────────────────────────────────────────────────────────────────

    def release_iterators(self) -> None:
        """Release the iterators that are kept between reads. Without writes, they would hold replaced files forever."""
        for reader in (self.store, *self.readers):
            reader.release()

    def prepare_fork(self) -> ForkPin:
        """Write the buffered events, which a worker could not do, and pin the result. Call it just before a fork."""
        cache = self.store.cache
        cache.left |= cache.begun
        cache.begun.clear()
        return ForkPin(self.written_database())

    def flush(self) -> None:
        """Make all applied events durable in the storage view's own files. Blocks until done."""
        self._flush(wait=True)

    def _flush(self, *, wait: bool) -> None:
        self._events_since_flush = self._history_writes_since_flush = 0
        if self._format != FORMAT and self.written_database().get(META_KEY) != (frontier := _encode(self.frontier)):
            batch = WriteBatch(raw_mode=True)  # after `skip_to`
            self._sizes.save(batch, META_KEY, frontier)
            write_batch(self.files.database, batch)
        self.written_database()
        self.files.flush(wait=wait)

    async def flush_async(self) -> None:
        """Make all applied events durable in the storage view's own files, without blocking the event loop.

        RocksDB's background threads do the work, and the call returns when they have finished.
        """
        await self.flush_applied()
        self._flush(wait=True)

    async def flush_applied(self) -> None:
        """Like `flush_async`, but leave out the events applied during the call, for which it would have to block."""
        errors = self.files.rocksdb_property("rocksdb.background-errors")
        self._flush(wait=False)
        while self.files.rocksdb_property("rocksdb.num-immutable-mem-table"):
            if self.files.rocksdb_property("rocksdb.background-errors") > errors:
                self._flush(wait=True)  # raises the error
            await asyncio.sleep(FLUSH_POLL_SECONDS)

    def close(self) -> None:
        """Flush and close the storage view. It is closed even if that raises NodeFatal."""
        self.is_closed = True
        self.store.release()
        for derivation in filter(None, [*self.derivations.values(), self._replayed]):
            derivation.close()
        try:
            with closing(self.layers):
                self.written_database()  # a buffered patch may refer to a row in a layer
            self.flush()
        finally:
            try:
                self.files.close()
            finally:
                if self._format == TEMPORARY_FORMAT:
                    shutil.rmtree(self.path, ignore_errors=True)


def _create_partial(database: Any, bounds: Bounds, seed: Seed, view_format: str) -> None:
    batch = WriteBatch(raw_mode=True)
    for stored, value in with_queue(seed.versions, itertools.count()):
        batch.put(stored, value)
    batch.put(BOUNDS_KEY, _encode(bounds))
    batch.put(HORIZON_KEY, _U64.pack(seed.horizon))
    batch.put(META_KEY, _encode(Frontier(seed.position, seed.commit_ts, view_format)))
    write_batch(database, batch)


def _put_sentinel(database: Any) -> None:
    """Write the sentinel key (see `storage.encoding.versions`) if it is missing, as it may be after a crash."""
    if database.get(SENTINEL) is None:
        batch = WriteBatch(raw_mode=True)
        batch.put(SENTINEL, b"end")
        write_batch(database, batch)


class _UpToDate:
    """A RocksDB proxy for `VersionedStore` that writes all buffered events before each access."""

    def __init__(self, view: StorageView) -> None:
        self._view = view

    def __getattr__(self, name: str) -> Any:
        return getattr(self._view.written_database(), name)
