"""Lists, sets and dicts that spill to disk when a statement's data exceeds `work_mem`.

    generated code      rows.append(row)        if key not in seen        group = groups.get(key)
    at a yield point    if state.needs_spill(…): rows = yield from spill_rows(state, rows)
                                                        └─▶ the same rows in a similar object, mostly in a file

Each class is a subclass of the built-in type, whose own storage holds the most recently added or requested elements.
The generated code is therefore the same for data in memory and on disk, and returns the same results in the same order.
There is no overhead as long as everything fits in memory.

    SpilledRows     a list                                     materialized inputs, WITH queries, rows to be written
    SpilledSet      keys                                       DISTINCT, UNION
    SpilledTable    keys with mutable values                   groups, INTERSECT, EXCEPT
    SpilledBuckets  keys with rows, first written, then read   hash joins

Hashed data is looked up on disk through `Records`. PostgreSQL instead partitions such input and reruns the operator for
each partition. In generated code, all operators of a pipeline form one loop nest, so that approach would need a second
copy of all downstream code. The rows would also have to be put back in order, which costs as much as looking them up.
"""

from __future__ import annotations

import pickle
from array import array
from collections.abc import Callable, Generator, Iterator, Sequence
from io import BytesIO
from itertools import chain
from operator import itemgetter
from typing import Any, cast

from frontend.sql.executor.state import ExecutionState, size_of
from frontend.sql.executor.temporary_files import Place, TemporaryFile, TemporaryFiles

EMPTY: list[Any] = []
CHUNK_BYTES = 64 << 10
CHUNK_ROWS_MAX = 512
"""Rows are written and read in chunks of at most about `CHUNK_BYTES` bytes and this many rows."""

Yields = Generator[list[Any], None, Any]


def rows_per_chunk(rows: list[Any]) -> int:
    """Return how many of these rows to write to disk as one chunk, estimated from the size of the last row."""
    return max(1, min(CHUNK_ROWS_MAX, CHUNK_BYTES // (size_of(rows[-1]) + 1)))


# ── lists ───────────────────────────────────────────────────────────────────────────────────────────────────────────


class SpilledRows(list[Any]):
    """A list whose leading rows are on disk. Inherited list methods apply only to the remaining rows in memory."""

    def __init__(self, files: TemporaryFiles) -> None:
        super().__init__()
        self._files = files
        self._file = TemporaryFile(files)
        self._chunks: list[tuple[TemporaryFile, Place, int]] = []  # (file, location, row count)
        self._stored_count = 0

    def __iter__(self) -> Iterator[Any]:
        return chain(chain.from_iterable(file.load(place) for file, place, _ in self._chunks), super().__iter__())

    @property
    def total(self) -> int:
        """Return the number of rows on disk and in memory."""
        return self._stored_count + len(self)

    def store(self, rows: list[Any]) -> None:
        """Write `rows` to disk, after all stored rows and before the rows in memory."""
        if rows:
            self._add(self._file, self._file.store(rows), len(rows))

    def _add(self, file: TemporaryFile, place: Place, count: int) -> None:
        self._chunks.append((file, place, count))
        self._stored_count += count

    def take_first(self, count_max: int) -> list[Any]:
        """Remove and return up to `count_max` leading rows; at least one unless the list is empty."""
        if not self._chunks:
            rows = self[:count_max]
            del self[:count_max]
            return rows
        file, place, count = self._chunks.pop(0)
        rows = cast("list[Any]", file.load(place))
        if count > count_max:
            self._chunks.insert(0, (self._file, self._file.store(rows[count_max:]), count - count_max))
        self._stored_count -= min(count, count_max)
        return rows[:count_max]

    def between(self, low: int, high: int) -> list[Any]:
        """Return the rows with indexes in [low, high). A large result stays on disk as a `SpilledRows`."""
        found = SpilledRows(self._files)
        first = 0
        for file, place, count in self._chunks:
            if low <= first and first + count <= high and high - low > CHUNK_ROWS_MAX:
                found._add(file, place, count)
            elif first < high and first + count > low:
                rows = file.load(place)[max(low - first, 0) : high - first]
                if high - low > CHUNK_ROWS_MAX:
                    found.store(rows)
                else:
                    found.extend(rows)
            first += count
        found.extend(self[max(low - first, 0) : max(high - first, 0)])
        return found if found._chunks else found[:]


def spill_rows(state: ExecutionState, rows: list[Any]) -> Yields:
    """Move all rows to disk, and return the `SpilledRows` that replaces `rows`."""
    spilled = rows if type(rows) is SpilledRows else SpilledRows(state.files)
    size = rows_per_chunk(rows)
    for start in range(0, len(rows), size):
        spilled.store(rows[start : start + size])
        yield EMPTY
    rows.clear()
    return spilled


def count_of(rows: list[Any]) -> int:
    """Return the number of rows in a list, including those that were spilled to disk."""
    return rows.total if type(rows) is SpilledRows else len(rows)


# ── hashed collections ──────────────────────────────────────────────────────────────────────────────────────────────

_PARTS = 64
_MARK_BITS = 28
_MARK = (1 << _MARK_BITS) - 1
_HASH = (1 << 64) - 1
_FIRST_BITS = 4
_LENGTH_BYTES = 4
_BUFFER_BYTES = 64 << 10
_FIRST_READ_BYTES = 256
"""Size of the first read of a record. Most records are shorter, and so need only one read."""
_GARBAGE_BYTES = 16 << 20


class Records:
    """Key-value records on disk, numbered in insertion order and indexed by the hash of the key.

    In memory, a record takes 8 bytes for its file offset and 11 to 21 bytes in the hash index. The index consists of
    open-addressing tables. Each slot holds a record number and the 28 hash bits that determine its position in the
    table. Other hash bits select one of 64 tables, so that growing a table is quick.

    Args:
        shared: Serializer for values that reference shared objects (see `_Packer`); None for plain pickling.
    """

    def __init__(self, files: TemporaryFiles, shared: _Packer | None = None) -> None:
        self._files = files
        self._file = TemporaryFile(files)
        self._buffer = bytearray()  # Data not yet appended to the file.
        self._places = array("Q")
        self._tables = [array("Q", bytes(8 << _FIRST_BITS)) for _ in range(_PARTS)]
        self._counts = [0] * _PARTS
        self._garbage_bytes = 0
        self._pack: Callable[[Any], bytes] = _pickled if shared is None else shared.pack
        self._unpack: Callable[[bytes | bytearray], Any] = pickle.loads if shared is None else shared.unpack

    def __len__(self) -> int:
        return len(self._places)

    @property
    def stored_bytes(self) -> int:
        """Return the size of the file in bytes, including buffered data."""
        return self._file.size + len(self._buffer)

    def add(self, key: Any, value: Any) -> None:
        """Add a record. Duplicate keys are allowed."""
        number = len(self._places)
        self._places.append(self._write(key, value))
        hashed = hash((key,)) & _HASH  # A tuple's hash is well mixed; an int's hash is the int itself.
        part = hashed % _PARTS
        self._counts[part] += 1
        if self._counts[part] * 3 > len(self._tables[part]) * 2:
            self._grow(part)
        table = self._tables[part]
        mark = hashed >> 64 - _MARK_BITS
        last = len(table) - 1
        slot = mark >> _MARK_BITS - last.bit_length()
        while table[slot]:
            slot = slot + 1 & last
        table[slot] = number + 1 << _MARK_BITS | mark

    def _grow(self, part: int) -> None:
        old = self._tables[part]
        bits = len(old).bit_length()
        table = self._tables[part] = array("Q", bytes(8 << bits))
        last = len(table) - 1
        for entry in filter(None, old):
            slot = (entry & _MARK) >> _MARK_BITS - bits
            while table[slot]:
                slot = slot + 1 & last
            table[slot] = entry

    def replace(self, number: int, key: Any, value: Any) -> None:
        """Replace the value of record `number`."""
        self._garbage_bytes += len(self._record(self._places[number]))
        self._places[number] = self._write(key, value)

    def find(self, key: Any) -> Sequence[tuple[int, Any]]:
        """Return (record number, value) for all records with `key`, in no particular order."""
        hashed = hash((key,)) & _HASH
        table = self._tables[hashed % _PARTS]
        mark = hashed >> 64 - _MARK_BITS
        last = len(table) - 1
        slot = mark >> _MARK_BITS - last.bit_length()
        found: list[tuple[int, Any]] | None = None
        while entry := table[slot]:
            if entry & _MARK == mark:
                number = (entry >> _MARK_BITS) - 1
                stored, value = self.get(number)
                if stored == key:
                    if found is None:
                        found = []
                    found.append((number, value))
            slot = slot + 1 & last
        return found or ()

    def get(self, number: int) -> tuple[Any, Any]:
        """Return (key, value) of record `number`."""
        found: tuple[Any, Any] = self._unpack(self._record(self._places[number]))
        return found

    def compact(self) -> Yields:
        """Copy the live records to a new file if most of the current file consists of replaced values."""
        if self._garbage_bytes < max(_GARBAGE_BYTES, self._file.size // 4 * 3):
            return
        old = Records.__new__(Records)
        old._file, old._buffer = self._file, self._buffer
        self._file, self._buffer, self._garbage_bytes = TemporaryFile(self._files), bytearray(), 0
        for number, place in enumerate(self._places):
            self._places[number] = self._append(old._record(place))
            if not number % CHUNK_ROWS_MAX:
                yield EMPTY

    def _write(self, key: Any, value: Any) -> int:
        return self._append(self._pack((key, value)))

    def _append(self, data: bytes | bytearray) -> int:
        if len(self._buffer) > _BUFFER_BYTES:
            self._file.append(self._buffer)
            self._buffer = bytearray()
        place = self._file.size + len(self._buffer)
        self._buffer += len(data).to_bytes(_LENGTH_BYTES)
        self._buffer += data
        return place

    def _record(self, place: int) -> bytes | bytearray:
        begin = place - self._file.size
        if begin >= 0:
            found: bytes | bytearray = self._buffer[begin : begin + _FIRST_READ_BYTES]
        else:
            found = self._file.read(place, min(_FIRST_READ_BYTES, -begin), _LENGTH_BYTES)
        end = _LENGTH_BYTES + int.from_bytes(found[:_LENGTH_BYTES])
        if end > len(found):
            found = self._buffer[begin : begin + end] if begin >= 0 else self._file.read(place, end)
        return found[_LENGTH_BYTES:end]


def _pickled(value: Any) -> bytes:
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


class _Packer:
    """Pickles aggregate states.

    Functions, files and the session's context stay in memory and are stored by reference.
    """

    def __init__(self, context: object) -> None:
        self._context = context
        self._shared: dict[int, Any] = {}

    def pack(self, value: Any) -> bytes:
        buffer = BytesIO()
        writer = pickle.Pickler(buffer, pickle.HIGHEST_PROTOCOL)
        writer.persistent_id = self._identity  # type: ignore[method-assign]
        writer.dump(value)
        return buffer.getvalue()

    def unpack(self, data: bytes | bytearray) -> Any:
        reader = pickle.Unpickler(BytesIO(data))
        reader.persistent_load = self._shared.__getitem__  # type: ignore[method-assign]
        return reader.load()

    def _identity(self, item: Any) -> int | None:
        if item is self._context or type(item) is TemporaryFile or (callable(item) and not isinstance(item, type)):
            self._shared[id(item)] = item
            return id(item)
        return None


class SpilledSet(set[Any]):
    """A set that keeps most of its keys on disk."""

    def __init__(self, files: TemporaryFiles) -> None:
        super().__init__()
        self.records = Records(files)

    def __contains__(self, key: object) -> bool:
        return super().__contains__(key) or bool(self.records.find(key))


def spill_set(state: ExecutionState, keys: set[Any]) -> Yields:
    """Move all keys to disk, and return the `SpilledSet` that replaces `keys`."""
    spilled = keys if type(keys) is SpilledSet else SpilledSet(state.files)
    for count, key in enumerate(set.__iter__(keys)):
        spilled.records.add(key, None)
        if not count % CHUNK_ROWS_MAX:
            yield EMPTY
    keys.clear()
    return spilled


class SpilledTable(dict[Any, Any]):
    """A dict that keeps most of its entries on disk.

    A value returned by `get` may be mutated; it is written back by the next spill. A key may be assigned only if it is
    new or has been loaded with `get`.

    Attributes:
        file: The file to which values spill their own data, or None.
    """

    def __init__(self, files: TemporaryFiles, packer: _Packer | None = None, file: TemporaryFile | None = None) -> None:
        super().__init__()
        self.records = Records(files, packer)
        self.file = file
        self.numbers: dict[Any, int] = {}  # Record numbers of in-memory keys that are also on disk.

    def get(self, key: Any, default: Any = None) -> Any:
        """Return the value for `key`, loading it into memory if it is on disk."""
        value = super().get(key)
        if value is not None:
            return value
        for number, value in self.records.find(key):
            self[key] = value
            self.numbers[key] = number
            return value
        return default

    def __contains__(self, key: object) -> bool:
        return super().__contains__(key) or bool(self.records.find(key))

    def __iter__(self) -> Iterator[Any]:
        return (key for key, _ in self._in_order())

    def values(self) -> Any:
        """Return an iterator over the values, in the insertion order of their keys."""
        return (value for _, value in self._in_order())

    def _in_order(self) -> Iterator[tuple[Any, Any]]:
        here = {number: key for key, number in self.numbers.items()}
        for number in range(len(self.records)):
            if number in here:
                key = here[number]
                yield key, super().__getitem__(key)
            else:
                yield self.records.get(number)
        for key in super().__iter__():
            if key not in self.numbers:
                yield key, super().__getitem__(key)


def spill_table(
    state: ExecutionState,
    table: dict[Any, Any],
    stays: Callable[[Any], bool] | None = None,
    file: TemporaryFile | None = None,
) -> Yields:
    """Move the entries to disk, and return the `SpilledTable` that replaces `table`.

    Args:
        stays: Checks whether a value that contains accumulators must stay in memory; None if no value has any.
        file: The file to which those values spill their own data.
    """
    if type(table) is SpilledTable:
        spilled = table
    else:
        spilled = SpilledTable(state.files, None if stays is None else _Packer(state.context), file)
    records, numbers = spilled.records, spilled.numbers
    staying: dict[Any, Any] = {}
    staying_numbers: dict[Any, int] = {}
    for count, (key, value) in enumerate(dict.items(table)):
        number = numbers.get(key)
        if stays is not None and stays(value):
            if number is None:
                number = len(records)
                records.add(key, None)
            staying[key], staying_numbers[key] = value, number
        elif number is None:
            records.add(key, value)
        else:
            records.replace(number, key, value)
        if not count % CHUNK_ROWS_MAX:
            yield EMPTY
    table.clear()
    spilled.update(staying)
    spilled.numbers = staying_numbers
    yield from records.compact()
    return spilled


class SpilledBuckets(dict[Any, Any]):
    """A spilled hash join table during the build phase. Lookups ignore the rows on disk until `ready_for_probing`
    converts it.
    """

    def __init__(self, files: TemporaryFiles) -> None:
        super().__init__()
        self.records = Records(files)


def spill_buckets(state: ExecutionState, table: dict[Any, Any]) -> Yields:
    """Move all buckets to disk, and return the `SpilledBuckets` that replaces `table`."""
    spilled = table if type(table) is SpilledBuckets else SpilledBuckets(state.files)
    for count, (key, bucket) in enumerate(table.items()):
        spilled.records.add(key, bucket)
        if not count % CHUNK_ROWS_MAX:
            yield EMPTY
    table.clear()
    return spilled


class StoredBuckets:
    """A spilled hash join table during the probe phase, with a cache of recent lookups."""

    __slots__ = ("_last", "_recent", "_records")

    def __init__(self, table: SpilledBuckets) -> None:
        self._records = table.records
        self._last: dict[Any, Any] = dict(table)
        self._recent: dict[Any, Any] = {}

    def get(self, key: Any, default: Any = None) -> Any:
        """Return the rows for `key` in insertion order, or the single row if the build key is unique."""
        recent = self._recent
        found = recent.get(key)
        if found is not None:
            return default if found is EMPTY else found
        parts = [value for _, value in sorted(self._records.find(key), key=_NUMBER)]
        last = self._last.get(key)
        if last is not None:
            parts.append(last)
        if len(recent) >= RECENT_MAX:
            recent.clear()
        if not parts:
            recent[key] = EMPTY
            return default
        found = parts[0] if len(parts) == 1 else list(chain.from_iterable(parts))
        recent[key] = found
        return found

    def __contains__(self, key: object) -> bool:
        return self.get(key) is not None


_NUMBER = itemgetter(0)
RECENT_MAX = 1000


def ready_for_probing(table: dict[Any, Any]) -> Any:
    """Return the hash join table in a form that is ready for probing."""
    return StoredBuckets(table) if type(table) is SpilledBuckets else table
