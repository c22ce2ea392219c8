"""Derived indexes: each storage view computes the entries of a new index from its own rows.

    first step, with the recipe ──▶ next step ──▶ next step ──▶ … ──▶ the commit
                                    scan, encode, sort runs │ merge ──▶ entries, as if the steps had carried them

The transaction's first fragments contain only *steps*: writes of the kind DERIVE, whose key is the index's key prefix.
Each step makes a storage view do a few milliseconds of the work. Backpressure, staging before the commit, recovery and
replay in parts therefore apply as to any large transaction. The SQL node sends steps until its own storage view has
finished (`frontend.services.index_derivation`), and the others finish any remaining work at the commit.

A storage view reads the rows as of whichever event it has last applied. That is right because the transaction commits
only if nothing has written to the table since its snapshot. If it aborts, storage views may compute different entries,
which no reader sees.

The entries must depend only on the rows and on `storage.encoding`, in all later releases. Expressions, predicates and
ICU's collation keys are therefore not derived.

A partial storage view may have keys of an index without the table's rows. Indexes are derived only in clusters without
storage nodes, so this concerns only a range that replays older events (`derived_until`).

Hot path, per row of an index build. Guarded by loadtest/bulk.py.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing
from itertools import repeat
from operator import eq, itemgetter
from pathlib import Path
from tempfile import TemporaryFile
from time import thread_time
from typing import IO, Any

import msgspec

from journal.event import Write, WriteKind
from storage import external_sort
from storage.catalog.objects import Column, Index, Table
from storage.catalog.type_oids import form_of
from storage.encoding import keys
from storage.encoding.bounds import Bounds
from storage.encoding.messages import DERIVED_KEY
from storage.encoding.rows import heads_decoder
from storage.encoding.versions import DamagedView, failure
from storage.mvcc.store import VersionedStore
from storage.waiting import ReadFailed

DERIVE = int(WriteKind.DERIVE)

STEP_ROWS = 1024
"""Rows read or entries returned per step, which takes one to three milliseconds."""

STEP_BYTES = 2 << 20
"""A step ends early when it has read this many bytes of rows."""

STEP_KEY_BYTES = 128 << 10
"""A step ends early when it has encoded this many bytes of keys. Encoding costs far more than reading."""

SKIPPING_SECONDS_MAX = 0.02
"""A step that meets many deleted rows or old versions ends after this much CPU time.

Each storage view has its own old versions, so such steps differ between views. The limit is about ten ordinary steps,
so that a view with more old versions has little work left at the commit.
"""

_FETCH_ROWS = 256
_RECIPE_BYTES_MAX = 4096  # A column's default may be long, and a step must never be split (`journal.value_chunks`).
_JSONB_TYPES = (3802, 3807)  # Whether a deeply nested document can be encoded depends on the caller's stack.
_ENTRY_PUT, _UNIQUE_PUT = int(WriteKind.ENTRY_PUT), int(WriteKind.UNIQUE_PUT)
_TRAILER = struct.Struct(">I?")
"""The end of an item of the sort: the length of the row's key without its prefix, and whether the entry is unique.

An item is the index's prefix, the encoded columns, that key, and this trailer.
Bytes sort twice as fast as tuples.
"""

_decode_items = msgspec.msgpack.Decoder(list[bytes]).decode


class RecipePart(msgspec.Struct, array_like=True, frozen=True):
    """One key column, with the fields of its `Column` and its `KeyPart`."""

    number: int
    type: int
    missing: bytes | None
    descending: bool
    nulls_first: bool


class Recipe(msgspec.Struct, array_like=True, frozen=True):
    """The definition of an index, as far as its entries depend on it. It is stored in the journal."""

    parts: tuple[RecipePart, ...]
    is_unique: bool
    nulls_not_distinct: bool
    is_primary: bool


def first_step(table: Table, index: Index) -> Write | None:
    """Return the write that starts deriving an index, or None if a storage view cannot compute its entries."""
    if not index.is_ordered or index.predicate or index.operators or index.unique != index.exclusive:
        return None
    parts = []
    for part in index.key:
        if part.expression is not None or part.locale is not None or part.compared_as:
            return None
        column = table.columns[part.number - 1]
        if column.fields or not keys.is_indexable(column.type) or form_of(column.type) in _JSONB_TYPES:
            return None
        parts.append(RecipePart(part.number, column.type, column.missing, part.descending, part.nulls_first))
    recipe = msgspec.msgpack.encode(Recipe(tuple(parts), index.unique, index.nulls_not_distinct, index.primary))
    return (keys.prefix(table.storage, index.index_id), recipe, DERIVE) if len(recipe) <= _RECIPE_BYTES_MAX else None


def are_steps(writes: list[Write]) -> bool:
    """Check whether these writes of one fragment are steps. A fragment never mixes steps with other writes."""
    return bool(writes) and writes[0][2] == DERIVE


def derived_until(store: VersionedStore, snapshot: int) -> int:
    """Return the commit timestamp (µs) of the last event that derived an index, or 0, from a store of system keys.

    A partial storage view can replay the events up to there only if its lower bound is not within a table.
    """
    version = store.get_version(DERIVED_KEY, snapshot)
    return 0 if version is None else version[0]


class _Rejected(Exception):
    """The index cannot be derived from these rows. The message says why."""


class Derivation:
    """One storage view's work on one index. Methods raise NodeFatal if reading or writing the disk fails.

    Args:
        first: The result of `first_step`.
        snapshot: The commit timestamp of the storage view's last event.
        bounds, directory: The storage view's keys, and its directory, in which a large sort makes an unnamed file.

    Attributes:
        step_count: The number of steps taken.
        is_finished: There are no more entries, either because all were returned or because of a `problem`.
        problem: Why the transaction must not commit, or "". The entries are then incomplete.
        read_bytes, cpu_seconds: The size of the rows and their keys, and the CPU time, for metering.
        entry_sizes: The number of entries by the size of their key and value, for metering.
        sorted_bytes: The size of the items so far. The sort's file and the entries may each take as much disk space.
    """

    def __init__(self, first: Write, store: VersionedStore, snapshot: int, bounds: Bounds, directory: Path) -> None:
        self._place, self._directory = first[0], directory
        self._steps = self._work(first[1], store, snapshot, bounds)
        self.step_count = self.read_bytes = self.sorted_bytes = 0
        self.is_finished = False
        self.problem = ""
        self.cpu_seconds = 0.0
        self.entry_sizes: Counter[int] = Counter()

    def advance(self, count: int) -> list[Write]:
        """Take `count` steps, and return the next entries in key order. There are none until all rows are read."""
        began = thread_time()
        entries: list[Write] = []
        self.step_count += count
        try:
            for _ in range(count):
                entries += next(self._steps)
        except StopIteration:
            self.is_finished = True
        except _Rejected as rejected:
            self.is_finished, self.problem = True, str(rejected)
        except OSError as error:
            raise failure(self._directory, error) from error
        self.cpu_seconds += thread_time() - began
        return entries

    def finish(self) -> Iterator[list[Write]]:
        """Yield the remaining entries of a committed index. Raise DamagedView if there is a `problem`."""
        while not self.is_finished:
            yield self.advance(1)
        if self.problem:
            raise DamagedView(f"view {self._directory} cannot derive the index {self._place.hex()}: {self.problem}")

    def close(self) -> None:
        """Release the scan and delete the sort's file."""
        self._steps.close()

    def _work(self, recipe: bytes, store: VersionedStore, snapshot: int, bounds: Bounds) -> Generator[list[Write]]:
        if not bounds.overlaps(Bounds(self._place, keys.successor(self._place))):
            return
        low = self._place[:-2] + bytes(2)
        if bounds.low > low:
            raise _Rejected("it lacks rows of the table")
        try:
            self._recipe = msgspec.msgpack.decode(recipe, type=Recipe)
        except msgspec.MsgspecError as error:
            raise _Rejected(f"its recipe is unreadable: {error}") from error
        with closing(external_sort.ExternalSort(_decode_items)) as sort:
            run: list[bytes] = []
            added_bytes = 0
            for items in self._scan(store, low, snapshot):
                run += items
                size = self.sorted_bytes - added_bytes
                if len(run) >= external_sort.RUN_LENGTH or size >= external_sort.RUN_BYTES:
                    sort.add(run, size)
                    run, added_bytes = [], self.sorted_bytes
                yield []
                if sort.is_full:
                    for _ in sort.spill(self._new_file):
                        yield []
            if run:
                sort.add(run, size)
            yield from self._entries(sort.sorted())

    def _new_file(self) -> IO[bytes]:
        return TemporaryFile(dir=self._directory, buffering=0)

    def _scan(self, store: VersionedStore, low: bytes, snapshot: int) -> Iterator[list[bytes]]:
        """Yield the items of each step. A step has the same rows in every storage view, unless it ends early."""
        parts = {part.number: part for part in self._recipe.parts}
        columns = [Column(number=number, name="", type=0) for number in range(1, max(parts) + 1)]
        for number, part in parts.items():
            columns[number - 1] = Column(number=number, name="", type=part.type, missing=part.missing)
        decode = heads_decoder(columns, parts)
        scan = store.dedicated_scan(low, keys.successor(low), snapshot)
        while not scan.done:
            items: list[bytes] = []
            read_end, sorted_end = self.read_bytes + STEP_BYTES, self.sorted_bytes + STEP_KEY_BYTES
            deadline = thread_time() + SKIPPING_SECONDS_MAX
            while len(items) < STEP_ROWS and not scan.done:
                wanted = min(_FETCH_ROWS, STEP_ROWS - len(items))
                try:
                    pairs = scan.fetch(wanted)
                except ReadFailed as error:
                    raise _Rejected("its table has been written meanwhile") from error
                if pairs:
                    row_keys, values = zip(*pairs, strict=True)
                    self.read_bytes += sum(map(len, row_keys)) + sum(map(len, values))
                    try:
                        found = self._items(row_keys, [*decode(values)])
                    except _Rejected, MemoryError:
                        raise
                    except Exception as error:  # No row, not even one of the wrong type, may make `apply` raise.
                        raise _Rejected(f"a value has no key: {error}") from error
                    self.sorted_bytes += sum(map(len, found))
                    items += found
                is_slow = len(pairs) < wanted and thread_time() >= deadline
                if is_slow or self.read_bytes >= read_end or self.sorted_bytes >= sorted_end:
                    break
            yield items

    def _items(self, row_keys: Sequence[bytes], rows: list[Sequence[Any]]) -> list[bytes]:
        recipe = self._recipe
        columns = [[*map(itemgetter(part.number - 1), rows)] for part in recipe.parts]
        suffixes = [key[keys.PREFIX_LENGTH :] for key in row_keys]
        are_unique: Iterable[bool] = repeat(recipe.is_unique)
        if recipe.is_unique and not recipe.nulls_not_distinct and any(None in column for column in columns):
            if recipe.is_primary:
                raise _Rejected("a key is NULL")
            are_unique = [None not in values for values in zip(*columns, strict=True)]
        encoded = [
            map(keys.column_encoder(keys.KeyColumn(part.type, True, part.descending, part.nulls_first)), column)
            for part, column in zip(recipe.parts, columns, strict=True)
        ]
        trailers = map(_TRAILER.pack, map(len, suffixes), are_unique, strict=False)
        return [*map(b"".join, zip(repeat(self._place), *encoded, suffixes, trailers))]

    def _entries(self, batches: Iterator[list[bytes]]) -> Iterator[list[Write]]:
        """Turn sorted items into the entries of each step, and check that unique keys differ."""
        last, end = b"", -_TRAILER.size
        layouts = _Layouts()
        for batch in batches:
            for items in external_sort.slices(batch, STEP_ROWS) or [[]]:
                entries = [
                    (item[:key_end], item[value_start:end], kind)
                    for item in items
                    for key_end, value_start, kind in [layouts[item[end:]]]
                ]
                if self._recipe.is_unique:
                    written = [last, *map(itemgetter(0), entries)]
                    if any(map(eq, written, written[1:], strict=False)):
                        raise _Rejected("a key is duplicated")
                    last = written[-1]
                self.entry_sizes.update([len(key) + len(value) for key, value, _ in entries])
                yield entries


class _Layouts(dict[bytes, tuple[int, int, int]]):
    """By trailer: where the entry's key ends and its value starts, counted from the item's end, and its WriteKind."""

    def __missing__(self, trailer: bytes) -> tuple[int, int, int]:
        length, is_unique = _TRAILER.unpack(trailer)
        start = -length - _TRAILER.size
        self[trailer] = (start, start, _UNIQUE_PUT) if is_unique else (-_TRAILER.size, start, _ENTRY_PUT)
        return self[trailer]
