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

Keys that ascend bypass the memtable, both when they are staged and when they are moved (`storage.mvcc.sorted_loads`).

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
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any

import msgspec
from rocksdict import Options, WriteBatch

from journal.event import Event, Write, WriteKind
from journal.value_chunks import ChunkAssembler
from storage import steps
from storage.catalog.objects import CATALOG_STORAGE_ID, FIRST_USER_STORAGE_ID
from storage.encoding import keys
from storage.encoding.large_values import MARK, logical_bytes, whole_bytes
from storage.encoding.versions import (
    AREAS,
    DIRECT_LOAD_SUFFIX,
    SENTINEL,
    damage,
    inverted,
    stored_between,
    stored_under,
    write_batch,
)
from storage.mvcc.deleted_ranges import DeletedRange, DeletedRanges
from storage.mvcc.logical_sizes import Sizes, add_bytes, bytes_of, total_of
from storage.mvcc.row_counts import tally_of, tally_of_kinds
from storage.mvcc.scans import PinnedDatabase, StagedLayer
from storage.mvcc.sorted_loads import SortedLoader, delete_unfinished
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

    __slots__ = ("catalog", "has_layer", "is_in_place", "joiner", "loader", "prefix", "sizes", "tally")

    def __init__(self, number: int, loader: SortedLoader) -> None:
        self.prefix = _prefix(number)
        self.joiner = ChunkAssembler()
        self.catalog: list[Write] = []  # not staged: catalog reads do not consult layers
        self.tally: Counter[bytes] = Counter()  # see storage.mvcc.row_counts
        self.sizes: defaultdict[bytes, int] = defaultdict(int)  # see storage.mvcc.logical_sizes
        self.is_in_place: dict[bytes, bool] = {}  # by table or index prefix: whether the transaction loads it directly
        self.has_layer = False  # some rows went to the layer
        self.loader = loader  # has the latest writes, if they ascend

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
        self._moved = self.moved_bytes = 0
        self._mover = SortedLoader(database, options, "move")
        self.store = VersionedStore(database)

    def stage(self, txid: int, writes: list[Write]) -> None:
        """Store a batch of a large uncommitted transaction's writes, invisible to readers until `publish`."""
        staged = self._staged.get(txid)
        if staged is None:
            self._count += 1
            loader = SortedLoader(self._database, self._options, str(self._count))
            staged = self._staged[txid] = _Staged(self._count, loader)
        prefix = staged.prefix
        is_in_place = staged.is_in_place
        whole = staged.joiner.join(writes)
        if whole and needs_writer(whole):
            whole = self._stage_values(txid, staged, whole)
        if not whole or (ENABLED.sorted_loads and self._stage_sorted(staged, whole)):
            return
        staged.loader.finish()
        batch = WriteBatch(raw_mode=True)
        put = batch.put
        places = {key[: keys.PREFIX_LENGTH] for key, _, _ in whole}
        for place in places - is_in_place.keys():
            is_in_place[place] = self._reserve_direct_load(place, txid, batch)
        kinds = _KIND_BYTES
        in_place = [is_in_place[place] for place in places]
        if _CATALOG_PREFIX not in places and not any(in_place):  # common case: writes to an existing table
            for key, value, kind in whole:
                put(prefix + key, value + kinds[kind])
            staged.has_layer = True
        elif all(in_place):
            for key, value, _ in whole:
                if value:
                    put(key + DIRECT_LOAD_SUFFIX, value)
                else:
                    batch.delete(key + DIRECT_LOAD_SUFFIX)
        else:
            self._put_each(whole, staged, batch)
        staged.tally.update(tally_of(whole))
        add_bytes(staged.sizes, whole)
        write_batch(self._database, batch)

    def _stage_values(self, txid: int, staged: _Staged, writes: list[Write]) -> list[Write]:
        """Return the writes with stubs for directly loaded rows, and count the bytes that stubs and patches leave out.

        A layer has its rows as they are in the event, because their commit timestamp is not known yet.
        """
        batch = WriteBatch(raw_mode=True)
        for place in {key[: keys.PREFIX_LENGTH] for key, _, _ in writes} - staged.is_in_place.keys():
            staged.is_in_place[place] = self._reserve_direct_load(place, txid, batch)
        write_batch(self._database, batch)
        writer, found = ValueWriter(self._database, ()), []
        for key, value, kind in writes:
            place = key[: keys.PREFIX_LENGTH]
            stored = writer.store(key, value, 0) if staged.is_in_place[place] and value < MARK else value
            if stored >= MARK:
                staged.sizes[place] += logical_bytes(key, stored) - len(stored)
            found.append((key, stored, kind))
        return found

    def _stage_sorted(self, staged: _Staged, writes: list[Write]) -> bool:
        """Store the writes and return True if they are ascending rows or entries of one table or index."""
        place = writes[0][0][: keys.PREFIX_LENGTH]
        if place < _FIRST_USER_PREFIX or place not in staged.is_in_place or not writes[-1][0].startswith(place):
            return False
        written, values, kinds = zip(*writes, strict=True)
        is_in_place = staged.is_in_place[place]
        prefix, suffix = (b"", DIRECT_LOAD_SUFFIX) if is_in_place else (staged.prefix, b"")
        stored = [prefix + key + suffix for key in written]
        if not (all(values) and keys.is_ascending(stored)):
            return False
        added = len(prefix) + len(suffix)  # bytes per write that its logical size does not count
        if not is_in_place:
            values, added = tuple([value + _KIND_BYTES[kind] for _, value, kind in writes]), added + 1
            staged.has_layer = True
        size = staged.loader.add(prefix + place, stored, values)
        staged.tally.update(tally_of_kinds(place, kinds))
        staged.sizes[place] += total_of(len(stored), size - added * len(stored))
        return True

    def _put_each(self, writes: list[Write], staged: _Staged, batch: WriteBatch) -> None:
        """Route each write by its key prefix: to its final key, to the catalog writes or to the layer."""
        put, prefix, is_in_place = batch.put, staged.prefix, staged.is_in_place
        for write in writes:
            key, value, kind = write
            place = key[: keys.PREFIX_LENGTH]
            if is_in_place[place]:
                if value:
                    put(key + DIRECT_LOAD_SUFFIX, value)
                else:
                    batch.delete(key + DIRECT_LOAD_SUFFIX)
            elif place == _CATALOG_PREFIX:
                staged.catalog.append(write)
            else:
                put(prefix + key, value + _KIND_BYTES[kind])
                staged.has_layer = True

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
                if staged.loader.place == place:
                    staged.loader.discard()
            batch = WriteBatch(raw_mode=True)
            self._clear(loaded, batch)
            write_batch(self._database, batch)

    def unstage(self, txid: int) -> None:
        """Delete the uncommitted writes that `stage` stored for a transaction, if any.

        Used when the transaction aborted, or when its event arrives with all its writes.
        """
        staged = self._staged.get(txid)
        if staged is not None:
            staged.loader.discard()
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
        self._staged[event.txid].loader.finish()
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
        if staged.has_layer:
            batch.put(prefix, b"")
            batch.put(prefix + SENTINEL, b"")
            records.append((PUBLISHED_PREFIX + commit_ts, prefix))
        write_batch(self._database, batch)
        if staged.has_layer:
            self.store.layers = (StagedLayer(self._database, prefix, event.commit_ts), *self.store.layers)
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
        if ENABLED.sorted_loads and self._move_sorted(layer, pairs):
            self._moved += 1
            return len(self.store.layers)
        self._mover.finish()
        length = len(layer.prefix)
        suffix = inverted(layer.commit_ts)
        batch = WriteBatch(raw_mode=True)
        superseded: list[bytes] = []
        end = layer.prefix + SENTINEL
        is_done = False
        for stored, value in pairs:
            if stored == end:
                is_done = True
                break
            if not value:
                continue  # the start marker of the layer
            key = stored[length:]
            batch.put(key + suffix, value[:-1])
            if SUPERSEDING[value[-1]]:
                superseded.append(key)
        if superseded:
            number = _U64.pack(_MOVED_PART + self._moved)
            batch.put(QUEUE_PREFIX + _U64.pack(layer.commit_ts) + number, _encode(superseded))
        self._moved += 1
        if not is_done:
            write_batch(self._database, batch)
            layer.moved_to = stored[length:]
            return len(self.store.layers)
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
        for pairs in steps.split(self._database.items(from_key=layer.prefix), ROWS_PER_STEP):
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

    def _move_sorted(self, layer: StagedLayer, pairs: list[tuple[bytes, bytes]]) -> bool:
        """Move these pairs of a layer and return True if they are new keys of one table or index that is idle.

        Ingesting a file has to wait for a flush if later events have written into its key range.
        """
        length, last = len(layer.prefix), pairs[-1][0]
        place = last[length : length + keys.PREFIX_LENGTH]
        is_one_place = pairs[0][0].startswith(layer.prefix + place) and last < layer.prefix + SENTINEL
        if not is_one_place or place < _FIRST_USER_PREFIX or place[:4] in self.store.written_since_publish:
            return False
        if any(SUPERSEDING[kind] for kind in {value[-1] for _, value in pairs}):
            return False
        suffix = inverted(layer.commit_ts)
        stored = [key[length:] + suffix for key, _ in pairs]
        if not keys.is_ascending(stored):  # a key is a prefix of the next one
            return False
        self._mover.add(place, stored, [value[:-1] for _, value in pairs])
        if not self._mover.has_pending:
            layer.moved_to = last[length:]
        return True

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
        for loader in (self._mover, *[staged.loader for staged in self._staged.values()]):
            loader.discard()
        self.evict([*self.direct_loaders])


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
