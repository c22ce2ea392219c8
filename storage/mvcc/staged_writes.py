"""Staged writes: the rows of a large transaction, written before it commits and moved to their final keys afterward.

    fragments ──stage──▶ layer number + key ──publish: one record──▶ visible ──move──▶ key + commit timestamp
                            └── the transaction aborts: the whole key range is deleted

RocksDB needs more than a second to write half a million rows. If they were written when their event is published, every
later COMMIT would wait, because a snapshot sees a complete prefix of the journal. The rows are therefore staged while
the transaction is still being sent, in a *layer*: a separate key range that no snapshot reads. Publishing only records
the layer's commit timestamp together with the frontier. From then on, reads at that snapshot or a later one also
consult the layer (`storage.mvcc.store`), until all its rows have been moved to their final keys. The end result is the
same as with ordinary writes, and older versions are never touched.

A crash loses nothing. When the storage view is opened, the moves of published layers start over and unpublished
layers are deleted. If such a transaction did commit, its event is delivered again with all its writes.

Writes are staged, counted and moved in sorted runs, which may bypass the memtable (`storage.mvcc.sorted_loads`).

**Direct loads.** Most large transactions fill a key prefix that they created themselves: a new, truncated or rewritten
table, or a new index. No reader can reach that prefix until the event adds it to the catalog, and older snapshots never
can. Such rows are written directly to their final keys with timestamp 0, and need not be moved:

    fragments ──stage──▶ key + timestamp 0     record: prefix ──▶ 0
                            ├── publish        record: prefix ──▶ commit timestamp, the true version of the rows
                            └── abort or crash: the whole key range is deleted

If two regions create the same object concurrently, one transaction gets a conflict. The first to arrive loads the
prefix directly, and the other's rows go to a layer. If the second one commits, the prefix is cleared before its first
row is written there (`evict_direct_loads`).
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, compress
from operator import add, itemgetter, not_
from typing import Any

import msgspec
from rocksdict import Options, WriteBatch

from journal.event import Event, Write, WriteKind
from journal.value_chunks import ChunkAssembler
from storage import steps
from storage.catalog.objects import CATALOG_STORAGE_ID, FIRST_USER_STORAGE_ID
from storage.encoding import keys
from storage.encoding.key_filter import KeyFilter
from storage.encoding.large_values import MARK, logical_bytes, whole_bytes
from storage.encoding.versions import (
    AREAS,
    DIRECT_LOAD_SUFFIX,
    SENTINEL,
    damage,
    inverted,
    read_options,
    stored_between,
    stored_under,
    write_batch,
)
from storage.mvcc.deleted_ranges import DeletedRange, DeletedRanges
from storage.mvcc.logical_sizes import Sizes, bytes_of, total_of
from storage.mvcc.row_counts import tally_of_kinds
from storage.mvcc.scans import PinnedDatabase, StagedLayer
from storage.mvcc.sorted_loads import SortedLoader, delete_unfinished, split_runs
from storage.mvcc.store import VersionedStore
from storage.mvcc.value_store import ValueWriter, needs_writer
from storage.optimizations import ENABLED

QUEUE_PREFIX = keys.prefix(0, 1)
LAYERS_PREFIX = keys.prefix(0, 4)
PUBLISHED_PREFIX = keys.prefix(0, 5)
DIRECT_LOADS_PREFIX = keys.prefix(0, 9)
_CATALOG_PREFIX = keys.prefix(CATALOG_STORAGE_ID, 0)
_FIRST_USER_PREFIX = keys.prefix(FIRST_USER_STORAGE_ID, 0)
_UNPUBLISHED = 0
"""Stands in for the commit timestamp in the record of a direct load that has not committed."""

SUPERSEDING = tuple(
    kind not in (WriteKind.INSERT, WriteKind.ENTRY_PUT, WriteKind.UNIQUE_PUT, WriteKind.MOVED)
    for kind in range(WriteKind.PIECE)
)
"""By WriteKind: whether the write may supersede an older version, which must be garbage-collected later.

A storage view replaces the kinds PIECE and DERIVE before it stores anything.
"""

ROWS_PER_STEP = 500
"""Maximum number of rows moved per step, which takes one to two milliseconds."""

LARGE_LAYER_BYTES = 1 << 20
"""Size from which compactions wait for a layer's move and history (`storage.maintenance.schedule_compactions`)."""

_LOADS_MAX = 16
"""A run continues a load only if it is at least one part in this many of its batch, which bounds the open files."""

_FILTERS_MAX = 4
"""Number of uncommitted transactions beyond which a new layer gets no `KeyFilter`, which takes 1 MB."""

_KEY = itemgetter(0)
_KIND_BYTES = tuple(bytes([kind]) for kind in range(WriteKind.PIECE))
_MOVED_PART = 1 << 32
"""First record number in the garbage queue for moved rows. Lower numbers derive from the event's part numbers."""

_U64 = struct.Struct(">Q")
_QUEUE_KEY = struct.Struct(">QQ")
_encode = msgspec.msgpack.Encoder().encode
decode_keys = msgspec.msgpack.Decoder(list[bytes]).decode
"""Decode the value of a record in the garbage queue."""


class _Staged:
    """The staged writes of one uncommitted transaction."""

    __slots__ = (
        "catalog", "is_in_place", "joiner", "key_filter", "layer_bytes", "loaders", "loading", "prefix", "sizes",
        "tally",
    )  # fmt: skip

    def __init__(self, number: int) -> None:
        self.prefix = _prefix(number)
        self.joiner = ChunkAssembler()
        self.catalog: list[Write] = []  # not staged: catalog reads do not consult layers
        self.tally: Counter[bytes] = Counter()  # see storage.mvcc.row_counts
        self.sizes: defaultdict[bytes, int] = defaultdict(int)  # see storage.mvcc.logical_sizes
        self.is_in_place: dict[bytes, bool] = {}  # by table or index prefix: whether the transaction loads it directly
        self.layer_bytes = 0
        self.key_filter: KeyFilter | None = None
        self.loaders: dict[bytes, SortedLoader] = {}  # by table or index prefix
        self.loading: set[bytes] = set()  # the prefixes in the latest batch; only their loaders may have pending keys

    def direct_loads(self) -> list[bytes]:
        """Return the key prefixes that the transaction loads directly."""
        return [place for place, is_in_place in self.is_in_place.items() if is_in_place]


class StagedWrites:
    """The rows that large transactions write to one storage view before they commit (staged writes).

    Rows go to a temporary key range per transaction (a layer), become visible at commit (are published), and are then
    moved to their final keys. Rows of a table or index that readers cannot reach yet go straight to their final keys (a
    direct load).

    Args:
        database, options: The RocksDB handle, and the options with which it was opened.
        is_known: Checks whether a key prefix is that of a table or index that readers can reach.

    Attributes:
        store: The store that serves reads. This class keeps its list of published layers current.
        direct_loaders: Maps each directly loaded prefix to the id of the uncommitted transaction that is loading it.
        deleted: Counts what this object and the garbage collector delete.
        moved_bytes: How much of the oldest layer has been moved, and so is stored twice.
        large_commit_ts: The commit timestamp (µs) of the last layer of at least `LARGE_LAYER_BYTES`, or 0.
    """

    def __init__(self, database: Any, options: Options, is_known: Callable[[bytes], bool]) -> None:
        self._database = database
        self._options = options
        self._is_known = is_known
        self.direct_loaders: dict[bytes, int] = {}
        self._staged: dict[int, _Staged] = {}  # by transaction id
        self.deleted = DeletedRanges()
        self._count = 0
        self._moving: Any = None  # an iterator over the steps of the oldest layer
        self._moved = self.moved_bytes = self.large_commit_ts = 0
        self._mover, self._mover_place = SortedLoader(database, options, "move"), b""
        self._loaded_bytes: dict[bytes, Sizes] = {}  # by published layer, unless it is from before a restart
        self.store = VersionedStore(database)

    def stage(self, txid: int, writes: list[Write]) -> None:
        """Store a batch of a large uncommitted transaction's writes, invisible to readers until `publish`."""
        staged = self._staged.get(txid)
        if staged is None:
            self._count += 1
            staged = self._staged[txid] = _Staged(self._count)
        whole = staged.joiner.join(writes)
        if not whole:
            return
        ordered = sorted(whole, key=_KEY)  # The sort is stable, so the last write of a key still wins.
        written, values, kinds = zip(*ordered, strict=True)
        runs = dict(split_runs(written))
        if new := runs.keys() - staged.is_in_place.keys():
            batch = WriteBatch(raw_mode=True)
            for place in new:
                staged.is_in_place[place] = self._reserve_direct_load(place, txid, batch)
                name = f"{place.hex()}-{int.from_bytes(staged.prefix[keys.PREFIX_LENGTH :])}"
                staged.loaders[place] = SortedLoader(
                    self._database, self._options, name, is_layer=not staged.is_in_place[place]
                )
            write_batch(self._database, batch)
        for place in staged.loading - runs.keys():
            staged.loaders[place].finish()
        staged.loading = set(runs)
        if needs_writer(ordered):
            values = tuple(self._stage_values(staged, ordered))
        for place, run in runs.items():
            staged.tally.update(tally_of_kinds(place, kinds[run]))
            if place == _CATALOG_PREFIX:
                staged.catalog += [write for write in whole if write[0].startswith(place)]
            else:
                may_load = _may_load(place) and (run.stop - run.start) * _LOADS_MAX >= len(whole)
                self._stage_run(staged, written[run], values[run], kinds[run], may_load)

    def _stage_values(self, staged: _Staged, writes: list[Write]) -> Iterator[bytes]:
        """Yield the values with stubs for directly loaded rows, and count the bytes that stubs and patches leave out.

        A layer has its rows as they are in the event, because their commit timestamp is not known yet.
        """
        writer = ValueWriter(self._database, ())
        for key, value, _ in writes:
            place = key[: keys.PREFIX_LENGTH]
            stored = writer.store(key, value, 0) if staged.is_in_place[place] and value < MARK else value
            if stored >= MARK:
                staged.sizes[place] += logical_bytes(key, stored) - len(stored)
            yield stored

    def _stage_run(
        self, staged: _Staged, written: Sequence[bytes], values: Sequence[bytes], kinds: Sequence[int], may_load: bool
    ) -> None:
        """Store and measure the sorted writes to one table or index."""
        place, prefix = written[0][: keys.PREFIX_LENGTH], staged.prefix
        loader = staged.loaders[place]
        deleted = [] if all(values) else [*compress(written, map(not_, values))]
        if staged.is_in_place[place]:
            stored = [key + DIRECT_LOAD_SUFFIX for key in written]
            size = loader.add(stored, values, may_load=may_load and not deleted) - len(DIRECT_LOAD_SUFFIX) * len(stored)
            if deleted:  # There is no older version for a tombstone to hide.
                batch = WriteBatch(raw_mode=True)
                for key, value in dict(zip(stored, values, strict=True)).items():
                    if not value:
                        batch.delete(key)
                write_batch(self._database, batch)
        else:
            if not staged.layer_bytes and ENABLED.bloom_filters and len(self._staged) <= _FILTERS_MAX:
                staged.key_filter = KeyFilter()
            if staged.key_filter is not None:
                staged.key_filter.add(written)
            stored = [prefix + key for key in written]
            marked = [*map(add, values, [_KIND_BYTES[kind] for kind in kinds], strict=False)]
            size = loader.add(stored, marked, may_load=may_load) - (len(prefix) + 1) * len(stored)
            staged.layer_bytes += size + len(prefix) * len(stored)
        if len(deleted) < len(written):
            staged.sizes[place] += total_of(len(written) - len(deleted), size - sum(map(len, deleted)))

    def _reserve_direct_load(self, place: bytes, txid: int, batch: WriteBatch) -> bool:
        """Reserve the prefix `place` for a direct load by the transaction, and return whether that succeeded.

        The prefix must be empty, absent from the catalog, and not reserved by another transaction.
        """
        if place < _FIRST_USER_PREFIX or place in self.direct_loaders or self._is_known(place):
            return False
        if any(stored_under(self._database, place)):
            return False  # rows of a dropped table
        self.direct_loaders[place] = txid
        batch.put(DIRECT_LOADS_PREFIX + place, _U64.pack(_UNPUBLISHED))
        return True

    def _clear(self, places: Iterable[bytes], batch: WriteBatch) -> None:
        """Delete the directly loaded rows under these prefixes and release their reservations."""
        for place in places:
            staged = self._staged[self.direct_loaders.pop(place)]
            self.deleted.delete_relation(batch, place, bytes_of(staged.sizes.get(place, 0)))
            batch.delete(DIRECT_LOADS_PREFIX + place)
        self.store.release()  # its iterator may still see the rows, and another transaction may reuse the prefix

    def evict_direct_loads(self, event: Event) -> None:
        """Delete uncommitted rows from the tables and indexes that `event` writes, before it is applied normally.

        A large transaction writes the rows of a new table or index straight to their final keys before it commits (a
        direct load). Either that transaction will not commit, or `event` is its own event with all its writes.
        """
        self.evict({key[: keys.PREFIX_LENGTH] for key, _, _ in event.writes})

    def evict(self, places: Iterable[bytes]) -> None:
        """Delete the uncommitted rows that were loaded directly under these key prefixes."""
        loaded = [place for place in places if place in self.direct_loaders]
        if loaded:
            for place in loaded:
                staged = self._staged[self.direct_loaders[place]]
                staged.is_in_place[place] = False
                staged.loaders[place].discard()
            batch = WriteBatch(raw_mode=True)
            self._clear(loaded, batch)
            write_batch(self._database, batch)

    def unstage(self, txid: int) -> None:
        """Delete the uncommitted writes that `stage` stored for a transaction, if any.

        Used when the transaction aborted, or when its event arrives with all its writes.
        """
        staged = self._staged.get(txid)
        if staged is not None:
            for loader in staged.loaders.values():
                loader.discard()
            batch = WriteBatch(raw_mode=True)
            in_layer = [total for place, total in staged.sizes.items() if not staged.is_in_place.get(place)]
            self.deleted.delete_prefix(batch, staged.prefix, bytes_of(sum(in_layer)))
            self._clear(staged.direct_loads(), batch)
            del self._staged[txid]
            write_batch(self._database, batch)

    def has(self, txid: int) -> bool:
        """Check whether `stage` has stored uncommitted writes for the transaction.

        This is False for a large transaction that has sent only locks.
        """
        return txid in self._staged

    @property
    def has_uncommitted(self) -> bool:
        """Check whether `stage` has stored uncommitted writes for any transaction."""
        return bool(self._staged)

    @property
    def has_large_layer(self) -> bool:
        """Check whether a layer of at least `LARGE_LAYER_BYTES` is being staged or has yet to be moved."""
        is_unmoved = any(layer.commit_ts == self.large_commit_ts for layer in self.store.layers)
        return is_unmoved or any(staged.layer_bytes >= LARGE_LAYER_BYTES for staged in self._staged.values())

    def uncommitted(self) -> set[int]:
        """Return the ids of the transactions for which `stage` has stored uncommitted writes."""
        return set(self._staged)

    def tally(self, txid: int) -> Counter[bytes]:
        """Return the counts of the row writes passed to `stage`, keyed by storage id (4 bytes) + kind (1 byte)."""
        return self._staged[txid].tally

    def sizes(self, txid: int) -> Sizes:
        """Return the totals of the writes passed to `stage`, by table or index (`storage.mvcc.logical_sizes`)."""
        return self._staged[txid].sizes

    def superseding(self, record: bytes, commit_ts: int) -> Iterator[tuple[int, list[bytes]]]:
        """List the committed writes that may have superseded a version, as (commit timestamp, keys), as of this call.

        These are the writes in the garbage queue after the key `record` and up to `commit_ts`, and those of large
        transactions that join the queue as their rows are moved.
        """
        database, layers = self._database, self.store.layers
        queue = PinnedDatabase(database, keys.successor(QUEUE_PREFIX)).items(record + b"\0" if record else QUEUE_PREFIX)
        return chain(
            _queued(database, queue, commit_ts, {layer.commit_ts for layer in layers}),
            *[_in_layer(database, database.items(from_key=layer.prefix), layer) for layer in layers],
        )

    def publish(self, event: Event) -> tuple[list[Write], list[tuple[bytes, bytes]]]:
        """Make visible the rows that `stage` stored for the transaction that `event` commits.

        Returns:
            (the transaction's remaining writes, (key, value) bookkeeping records that locate the stored rows). The
                caller must write both atomically with the record that `event` has been applied.
        """
        for loader in self._staged[event.txid].loaders.values():
            loader.finish()
        staged = self._staged.pop(event.txid)
        prefix = staged.prefix
        last = staged.joiner.join(event.writes)
        loaded = staged.direct_loads()
        self.evict(staged.is_in_place.keys() - set(loaded))
        commit_ts = _U64.pack(event.commit_ts)
        records = []
        for place in loaded:
            del self.direct_loaders[place]
            self.store.direct_loads[place] = event.commit_ts
            records.append((DIRECT_LOADS_PREFIX + place, commit_ts))
        batch = WriteBatch(raw_mode=True)
        for key, _, _ in last:  # the last write of a key wins
            is_in_place = staged.is_in_place.get(key[: keys.PREFIX_LENGTH])
            batch.delete(key + DIRECT_LOAD_SUFFIX if is_in_place else prefix + key)
        if staged.layer_bytes >= LARGE_LAYER_BYTES:
            self.large_commit_ts = event.commit_ts
        if staged.layer_bytes:
            self._loaded_bytes[prefix] = {place: loader.total_bytes for place, loader in staged.loaders.items()}
            batch.put(prefix, b"")
            batch.put(prefix + SENTINEL, b"")
            records.append((PUBLISHED_PREFIX + commit_ts, prefix))
        write_batch(self._database, batch)
        if staged.layer_bytes:
            layer = StagedLayer(self._database, prefix, event.commit_ts, staged.key_filter)
            self.store.layers = (layer, *self.store.layers)
        self.store.first_live_keys.clear()
        self.store.cache.clear()
        self.store.release()
        return staged.catalog + last, records

    def move(self) -> int:
        """Move a batch of a committed large transaction's rows from their temporary key range to their final keys.

        The oldest such transaction goes first.

        Returns:
            The number of transactions that still have rows to move.
        """
        if not self.store.layers:
            return 0
        layer = self.store.layers[-1]
        if self._moving is None:
            self._moving = self._steps_of(layer)
            self._moved = 0
        pairs = next(self._moving, None)
        if pairs is None:
            raise damage(self._database, layer.prefix)
        end = bisect_left(pairs, layer.prefix + SENTINEL, key=_KEY)
        if rows := pairs[pairs[0][0] == layer.prefix : end]:  # without the layer's markers
            self._move_rows(layer, rows)
        if end == len(pairs):
            return len(self.store.layers)
        self._mover.finish()
        self._mover_place = b""
        self._loaded_bytes.pop(layer.prefix, None)
        batch = WriteBatch(raw_mode=True)
        batch.delete(PUBLISHED_PREFIX + _U64.pack(layer.commit_ts))
        self.deleted.delete_prefix(batch, layer.prefix, self.moved_bytes)
        write_batch(self._database, batch)
        self._moving, self.moved_bytes = None, 0
        layer.moved_to = SENTINEL
        self.store.layers = self.store.layers[:-1]
        if not self.store.layers:
            self.store.written_since_publish.clear()
        self.store.release()
        return len(self.store.layers)

    def _steps_of(self, layer: StagedLayer) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yield the pairs of a layer for each step, with stubs for the rows whose large values it has just stored."""
        length, end = len(layer.prefix), layer.prefix + SENTINEL
        once: Any = read_options()
        once.fill_cache(False)
        for pairs in steps.split(self._database.items(from_key=layer.prefix, read_opt=once), ROWS_PER_STEP):
            self.moved_bytes += sum(map(len, chain.from_iterable(pairs)))
            if not needs_writer(pairs):
                yield pairs
                continue
            for some in steps.split(pairs, ROWS_PER_STEP, whole_bytes):
                store = ValueWriter(self._database, ()).store
                yield [
                    (key, store(key[length:], value[:-1], layer.commit_ts) + value[-1:] if key < end else value)
                    for key, value in some
                ]

    def _move_rows(self, layer: StagedLayer, pairs: list[tuple[bytes, bytes]]) -> None:
        """Write these pairs of a layer to their final keys, and queue the versions that they supersede.

        The two need not be atomic, because a move starts over after a crash.
        """
        length, suffix = len(layer.prefix), inverted(layer.commit_ts)
        stored = [key[length:] + suffix for key, _ in pairs]
        values = [value[:-1] for _, value in pairs]
        for place, run in split_runs(stored):
            if place != self._mover_place:
                self._mover.finish()
                size = self._loaded_bytes.get(layer.prefix, {}).get(place, 0)
                self._mover = SortedLoader(self._database, self._options, "move", expected_bytes=size)
                self._mover_place = place
            # Ingesting a file has to wait for a flush if later events have written into its key range.
            is_idle = place[:4] not in self.store.written_since_publish
            self._mover.add(stored[run], values[run], may_load=is_idle and _may_load(place))
        if superseded := [key[length:] for key, value in pairs if SUPERSEDING[value[-1]]]:
            batch = WriteBatch(raw_mode=True)
            batch.put(QUEUE_PREFIX + _QUEUE_KEY.pack(layer.commit_ts, _MOVED_PART + self._moved), _encode(superseded))
            write_batch(self._database, batch)
        self._moved += 1
        if not self._mover.has_pending:
            layer.moved_to = pairs[-1][0][length:]

    @property
    def is_moving_to_file(self) -> bool:
        """Check whether a write among the rows that are being moved would make their ingestion wait for a flush."""
        return self._mover.has_pending

    def recover(self) -> None:
        """Finish or discard the writes of large transactions that a crash or shutdown interrupted.

        Rows that were not visible yet are deleted; if their transaction did commit, its event is delivered again. The
        others can be read immediately, and the caller must `move` them.
        """
        delete_unfinished(self._database)
        batch = WriteBatch(raw_mode=True)
        for stored, value in stored_under(self._database, DIRECT_LOADS_PREFIX):
            place = stored[len(DIRECT_LOADS_PREFIX) :]
            commit_ts = _U64.unpack(value)[0]
            if commit_ts == _UNPUBLISHED:
                for area in AREAS:
                    self._delete_abandoned(area + place, area + keys.successor(place), batch)
                batch.delete(stored)
            else:
                self.store.direct_loads[place] = commit_ts
        write_batch(self._database, batch)
        published: list[StagedLayer] = []
        for stored, prefix in stored_under(self._database, PUBLISHED_PREFIX):
            commit_ts = _U64.unpack_from(stored, keys.PREFIX_LENGTH)[0]
            published.insert(0, StagedLayer(self._database, prefix, commit_ts))
            self._count = max(self._count, int.from_bytes(prefix[keys.PREFIX_LENGTH :]))
            self.store.written_since_publish.update(published[0].storage_ids())  # any of them may have been
        self.store.layers = (*published, *self.store.layers)
        batch, low = WriteBatch(raw_mode=True), LAYERS_PREFIX
        for layer in published:  # its move starts over, and another release may have divided it into other records
            queue = QUEUE_PREFIX + _U64.pack(layer.commit_ts)
            batch.delete_range(queue + _U64.pack(_MOVED_PART), keys.successor(queue))
        for high in [*sorted(layer.prefix for layer in published), keys.successor(LAYERS_PREFIX)]:
            self._delete_abandoned(low, high, batch)
            low = keys.successor(high)
        write_batch(self._database, batch)

    def _delete_abandoned(self, low: bytes, high: bytes, batch: WriteBatch) -> None:
        if any(stored_between(self._database, low, high)):
            batch.delete_range(low, high)
            self.deleted.note(low, high, DeletedRange(low, high).file_bytes(self._database.live_files()))

    def forget(self, dropped: bytes, batch: WriteBatch) -> None:
        """Add to `batch` the deletion of the direct-load records of a dropped table or index.

        Such a record holds the commit timestamp of rows that were written to their final keys before commit. `dropped`
        is the key prefix of the storage id or index.
        """
        low, high = dropped, keys.successor(dropped)
        batch.delete_range(DIRECT_LOADS_PREFIX + low, DIRECT_LOADS_PREFIX + high)
        for place in [place for place in self.store.direct_loads if low <= place < high]:
            del self.store.direct_loads[place]

    def bound(self, horizon: int) -> int:
        """Return the garbage collection cutoff `horizon` (commit timestamp, µs), lowered if necessary.

        The result is at most the commit timestamp of the oldest large transaction that still has rows to move from its
        temporary key range to their final keys.
        """
        return min(horizon, self.store.layers[-1].commit_ts) if self.store.layers else horizon

    def close(self) -> None:
        """Release the RocksDB iterators, and delete uncommitted rows that were written straight to their final keys.

        An earlier release would treat those rows as committed. Committed rows that are still in a temporary key range
        are moved when the storage view is next opened.
        """
        self._moving = None
        self.store.layers = ()
        for loader in (self._mover, *[each for staged in self._staged.values() for each in staged.loaders.values()]):
            loader.discard()
        self.evict([*self.direct_loaders])


def _may_load(place: bytes) -> bool:
    return ENABLED.sorted_loads and place >= _FIRST_USER_PREFIX


def _queued(database: Any, queue: Any, commit_ts: int, unmoved: set[int]) -> Iterator[tuple[int, list[bytes]]]:
    """Yield the garbage queue's records up to `commit_ts`, except for rows moved from the layers in `unmoved`."""
    high = QUEUE_PREFIX + _U64.pack(commit_ts + 1)
    for stored, value in queue:
        if stored >= high:
            return
        superseded_at, number = _QUEUE_KEY.unpack_from(stored, keys.PREFIX_LENGTH)
        if number < _MOVED_PART or superseded_at not in unmoved:
            yield superseded_at, decode_keys(value)
    raise damage(database, QUEUE_PREFIX)


def _in_layer(database: Any, rows: Any, layer: StagedLayer) -> Iterator[tuple[int, list[bytes]]]:
    """Yield the keys in a layer that may supersede a version, in batches that may be empty."""
    length, end = len(layer.prefix), layer.prefix + SENTINEL
    for pairs in steps.split(rows, ROWS_PER_STEP):
        yield layer.commit_ts, [key[length:] for key, value in pairs if key < end and value and SUPERSEDING[value[-1]]]
        if pairs[-1][0] >= end:
            return
    raise damage(database, layer.prefix)


def _prefix(number: int) -> bytes:
    return LAYERS_PREFIX + _U64.pack(number)
