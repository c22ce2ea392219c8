"""Rows of large events, written before the event commits, and put in their place after.

    fragments ──stage──▶ layer: its number + key ──publish: one record──▶ readers see it ──move──▶ key + commit timestamp
                            └── the transaction does not commit: the whole range is removed

Half a million rows take RocksDB a second and more. If they were written when their event is published, every COMMIT behind it would
wait for that, since snapshots see everything up to a point in the journal, or nothing. So a layer takes them while the transaction is
still being sent, under keys that no snapshot looks at. To publish is to note the layer's commit timestamp together with the frontier:
from then on a read at that snapshot or a later one looks into the layer as well (`storage.mvcc.store`), until all rows stand where they
would have been written otherwise. What remains in the end is the same, and older versions are never touched.

A crash loses nothing: a layer that was published and not emptied is emptied when the view is opened. One that was not published is
removed: its event, if there is one, comes again with all its writes.

**Founded places.** Most large transactions fill what they have made themselves: a table that they have created, truncated or rewritten, or a new index. Nobody can read
there before the event says that there is such a thing, and snapshots from before it never will. So such rows are written in their place at once, as versions since ever
(timestamp 0), and nothing has to be moved:

    fragments ──stage──▶ key + timestamp 0      record: prefix ──▶ 0          the transaction does not commit, or a crash: the whole range is removed
                                                publish: prefix ──▶ commit timestamp, for who asks when a row was written

Of two regions that make the same thing at the same time one loses. The first that comes has the place, the other one's rows go to a layer; should that
one win, the place is cleared before its first row gets there (`give_way`).
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Callable, Iterable
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec
from rocksdict import WriteBatch

from journal.event import Event, Write, WriteKind
from journal.value_chunks import Joiner
from storage.catalog.objects import CATALOG_STORAGE_ID, FIRST_USER_STORAGE_ID
from storage.encoding import keys
from storage.encoding.versions import FOUNDED, SENTINEL, damage, failure, inverted, key_of
from storage.mvcc.row_counts import tally_of
from storage.mvcc.scans import Layer
from storage.mvcc.store import VersionedStore

QUEUE_PREFIX = keys.prefix(0, 1)
LAYERS_PREFIX = keys.prefix(0, 4)
PUBLISHED_PREFIX = keys.prefix(0, 5)
FOUNDED_PREFIX = keys.prefix(0, 9)
_CATALOG_PREFIX = keys.prefix(CATALOG_STORAGE_ID, 0)
_FIRST_USER_PREFIX = keys.prefix(FIRST_USER_STORAGE_ID, 0)
_UNPUBLISHED = 0
"""In place of the commit timestamp in the record of a founded place."""

SUPERSEDING = tuple(
    kind not in (WriteKind.INSERT, WriteKind.ENTRY_PUT, WriteKind.UNIQUE_PUT, WriteKind.MOVED)
    for kind in range(WriteKind.PIECE)
)
"""By WriteKind: whether there may be an older version, which is garbage one day. Nothing in a view is in pieces."""

ROWS_PER_STEP = 500
"""Moved at once: one to two milliseconds."""

_KIND_BYTES = tuple(bytes([kind]) for kind in range(WriteKind.PIECE))
_MOVED_PART = 1 << 32
"""Garbage records are numbered by the event's parts; those of moved rows from here on."""

_U64 = struct.Struct(">Q")
_encode = msgspec.msgpack.Encoder().encode


class _Staged:
    """The layer of a transaction that has not committed."""

    __slots__ = ("catalog", "has_layer", "is_in_place", "joiner", "prefix", "tally")

    def __init__(self, number: int) -> None:
        self.prefix = _prefix(number)
        self.joiner = Joiner()
        self.catalog: list[Write] = []  # writes of the catalog: a read of them looks in their place only
        self.tally: Counter[bytes] = Counter()  # see storage.mvcc.row_counts
        self.is_in_place: dict[
            bytes, bool
        ] = {}  # by prefix of a table or index: whether the transaction has founded it
        self.has_layer = False  # some rows are not in such a place

    def founded(self) -> list[bytes]:
        """The prefixes whose rows are in their place."""
        return [place for place, is_in_place in self.is_in_place.items() if is_in_place]


class Layers:
    """The layers of one view.

    Args:
        database: RocksDB.
        path: the view's, for errors.
        is_known: whether there is a table or an index with this prefix, so that somebody may read there.

    Attributes:
        store: who reads, and is told which layers there are.
        founders: transactions that may commit, by the prefixes that they have founded.
    """

    def __init__(self, database: Any, path: Path, is_known: Callable[[bytes], bool]) -> None:
        self._database = database
        self._path = path
        self._is_known = is_known
        self.founders: dict[bytes, int] = {}
        self._staged: dict[int, _Staged] = {}  # by transaction
        self._count = 0
        self._moving: Any = None  # an iterator over the oldest layer
        self._moved = 0
        self.store = VersionedStore(database)

    def stage(self, txid: int, writes: list[Write]) -> None:
        """See `View.stage`."""
        batch = WriteBatch(raw_mode=True)
        put = batch.put
        staged = self._staged.get(txid)
        if staged is None:
            self._count += 1
            staged = self._staged[txid] = _Staged(self._count)
        prefix = staged.prefix
        is_in_place = staged.is_in_place
        whole = staged.joiner.join(writes)
        places = {key[: keys.PREFIX_LENGTH] for key, _, _ in whole}
        for place in places - is_in_place.keys():
            is_in_place[place] = self._found(place, txid, batch)
        kinds = _KIND_BYTES
        in_place = [is_in_place[place] for place in places]
        if _CATALOG_PREFIX not in places and not any(in_place):  # nearly all: rows into a table that was there before
            for key, value, kind in whole:
                put(prefix + key, value + kinds[kind])
            staged.has_layer = bool(whole) or staged.has_layer
        elif all(in_place):
            for key, value, _ in whole:
                if value:
                    put(key + FOUNDED, value)
                else:
                    batch.delete(key + FOUNDED)
        else:
            self._put_each(whole, staged, batch)
        staged.tally.update(tally_of(whole))
        self._write(batch)

    def _put_each(self, writes: list[Write], staged: _Staged, batch: WriteBatch) -> None:
        """Each write where its place says."""
        put, prefix, is_in_place = batch.put, staged.prefix, staged.is_in_place
        for write in writes:
            key, value, kind = write
            place = key[: keys.PREFIX_LENGTH]
            if is_in_place[place]:
                if value:
                    put(key + FOUNDED, value)
                else:
                    batch.delete(key + FOUNDED)
            elif place == _CATALOG_PREFIX:
                staged.catalog.append(write)
            else:
                put(prefix + key, value + _KIND_BYTES[kind])
                staged.has_layer = True

    def _found(self, place: bytes, txid: int, batch: WriteBatch) -> bool:
        """Whether the transaction's rows may be written where they belong: there is nothing, and nobody else knows of it."""
        if place < _FIRST_USER_PREFIX or place in self.founders or self._is_known(place):
            return False
        iterator = self._database.iter()
        iterator.seek(place)
        if key_of(iterator, self._database).startswith(place):
            return False  # rows of a table that was dropped
        self.founders[place] = txid
        batch.put(FOUNDED_PREFIX + place, _U64.pack(_UNPUBLISHED))
        return True

    def _clear(self, places: Iterable[bytes], batch: WriteBatch) -> None:
        """Remove what has been founded there."""
        for place in places:
            del self.founders[place]
            batch.delete_range(place, keys.successor(place))
            batch.delete(FOUNDED_PREFIX + place)
        self.store.release()  # its iterator may see the rows, and somebody else's may come there next

    def give_way(self, event: Event) -> None:
        """Before the event's rows are written as usual: nothing that was staged may be where they belong. Whoever has founded such a place
        does not commit, or this is its event, with all its writes."""
        self._evict({key[: keys.PREFIX_LENGTH] for key, _, _ in event.writes})

    def _evict(self, places: Iterable[bytes]) -> None:
        founded = [place for place in places if place in self.founders]
        if founded:
            for place in founded:
                self._staged[self.founders[place]].is_in_place[place] = False
            batch = WriteBatch(raw_mode=True)
            self._clear(founded, batch)
            self._write(batch)

    def unstage(self, txid: int) -> None:
        """See `View.unstage`."""
        staged = self._staged.pop(txid, None)
        if staged is not None:
            batch = WriteBatch(raw_mode=True)
            batch.delete_range(staged.prefix, keys.successor(staged.prefix))
            self._clear(staged.founded(), batch)
            self._write(batch)

    def has(self, txid: int) -> bool:
        """Whether anything is staged of the transaction; it may have had nothing but locks."""
        return txid in self._staged

    def tally(self, txid: int) -> Counter[bytes]:
        """What is staged of the transaction, counted (storage.mvcc.row_counts)."""
        return self._staged[txid].tally

    def conclude(self, event: Event) -> tuple[list[Write], list[tuple[bytes, bytes]]]:
        """Show the rows to readers. What is to be written together with the event's frontier: the writes that are not staged, and
        records that say where the others are."""
        staged = self._staged.pop(event.txid)
        prefix = staged.prefix
        last = staged.joiner.join(event.writes)
        founded = staged.founded()
        self._evict(staged.is_in_place.keys() - set(founded))
        commit_ts = _U64.pack(event.commit_ts)
        records = []
        for place in founded:
            del self.founders[place]
            self.store.founded[place] = event.commit_ts
            records.append((FOUNDED_PREFIX + place, commit_ts))
        batch = WriteBatch(raw_mode=True)
        for key, _, _ in last:  # the last write of a key is the one that counts
            is_in_place = staged.is_in_place.get(key[: keys.PREFIX_LENGTH])
            batch.delete(key + FOUNDED if is_in_place else prefix + key)
        if staged.has_layer:
            batch.put(prefix, b"")
            batch.put(prefix + SENTINEL, b"")
            records.append((PUBLISHED_PREFIX + commit_ts, prefix))
        self._write(batch)
        if staged.has_layer:
            self.store.layers = (Layer(self._database, prefix, event.commit_ts), *self.store.layers)
        self.store.fronts.clear()
        self.store.cache.clear()
        self.store.release()
        return staged.catalog + last, records

    def move(self) -> int:
        """See `View.move`."""
        if not self.store.layers:
            return 0
        layer = self.store.layers[-1]
        if self._moving is None:
            self._moving = self._database.items(from_key=layer.prefix)
            self._moved = 0
        length = len(layer.prefix)
        suffix = inverted(layer.commit_ts)
        batch = WriteBatch(raw_mode=True)
        superseded: list[bytes] = []
        rows = 0
        end = layer.prefix + SENTINEL
        is_done = False
        for stored, value in islice(self._moving, ROWS_PER_STEP):
            rows += 1
            if stored == end:
                is_done = True
                break
            if not value:
                continue  # the other mark
            key = stored[length:]
            batch.put(key + suffix, value[:-1])
            if SUPERSEDING[value[-1]]:
                superseded.append(key)
        if rows < ROWS_PER_STEP and not is_done:
            raise damage(self._database, layer.prefix)
        if superseded:
            number = _U64.pack(_MOVED_PART + self._moved)
            batch.put(QUEUE_PREFIX + _U64.pack(layer.commit_ts) + number, _encode(superseded))
        self._moved += 1
        if not is_done:
            self._write(batch)
            layer.moved_to = stored[length:]
            return len(self.store.layers)
        batch.delete(PUBLISHED_PREFIX + _U64.pack(layer.commit_ts))
        batch.delete_range(layer.prefix, keys.successor(layer.prefix))
        self._write(batch)
        self._moving = None
        layer.moved_to = SENTINEL
        self.store.layers = self.store.layers[:-1]
        if not self.store.layers:
            self.store.written_beside.clear()
        self.store.release()
        return len(self.store.layers)

    def finish(self) -> None:
        """Bring order into what a crash or an end has left: empty the layers that were published, remove the others, and clear what was
        founded by transactions that come again."""
        batch = WriteBatch(raw_mode=True)
        for stored, value in self._database.items(from_key=FOUNDED_PREFIX):
            if not stored.startswith(FOUNDED_PREFIX):
                break
            place = stored[len(FOUNDED_PREFIX) :]
            commit_ts = _U64.unpack(value)[0]
            if commit_ts == _UNPUBLISHED:
                batch.delete_range(place, keys.successor(place))
                batch.delete(stored)
            else:
                self.store.founded[place] = commit_ts
        self._write(batch)
        published: list[Layer] = []
        for stored, prefix in self._database.items(from_key=PUBLISHED_PREFIX):
            if not stored.startswith(PUBLISHED_PREFIX):
                break
            commit_ts = _U64.unpack_from(stored, keys.PREFIX_LENGTH)[0]
            published.insert(0, Layer(self._database, prefix, commit_ts))
        self.store.layers = (*published, *self.store.layers)
        while self.move():
            pass
        first = next(iter(self._database.items(from_key=LAYERS_PREFIX)), (b"", b""))[0]
        if first.startswith(LAYERS_PREFIX):
            batch = WriteBatch(raw_mode=True)
            batch.delete_range(LAYERS_PREFIX, keys.successor(LAYERS_PREFIX))
            self._write(batch)

    def forget(self, dropped: bytes, batch: WriteBatch) -> None:
        """There is no such storage any more, or no such index in one: what all its keys begin with."""
        low, high = dropped, keys.successor(dropped)
        batch.delete_range(FOUNDED_PREFIX + low, FOUNDED_PREFIX + high)
        for place in [place for place in self.store.founded if low <= place < high]:
            del self.store.founded[place]

    def bound(self, horizon: int) -> int:
        """How far garbage may be collected: not beyond an event whose versions are not all in their place."""
        return min(horizon, self.store.layers[-1].commit_ts) if self.store.layers else horizon

    def close(self) -> None:
        """Let go of RocksDB. What is not in its place will be put there when the view is opened again. Nothing is left of what has not
        committed, since a build from before there were founded places would take it for rows."""
        self._moving = None
        self.store.layers = ()
        self._evict([*self.founders])

    def _write(self, batch: WriteBatch) -> None:
        try:
            self._database.write(batch)
        except Exception as error:
            raise failure(self._path, error) from error


def _prefix(number: int) -> bytes:
    return LAYERS_PREFIX + _U64.pack(number)
