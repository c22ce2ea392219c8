"""The write buffer of a large transaction: the first part in memory, the rest spilled to a private RocksDB database.

    Transaction ──writes[key]──▶ in memory? ──yes─▶ dict
                                     └─ no ──▶ RocksDB: key ──▶ kind, number, and the value or its place in the log
                                               log:     long values, and the same records by number, a group at a time

A transaction keeps its writes in a dict until they reach a limit of `Overflow`. `SpilledWrites` then replaces the dict,
and new keys go to disk. Spilled keys get sequence numbers, because an event lists its writes in their original order.
The numbers also suffice to roll back new keys and to hide them from a statement that started earlier
(`frontend.transaction.visibility`). New keys reach RocksDB a group at a time, sorted, because an UPDATE adds them one
by one, and a write batch costs several times as much as a key.

Most lookups are for new keys. They reach RocksDB only if the key is below the greatest of its table or index, and
passes a filter in memory.

The log is a file that only grows. It keeps long values out of RocksDB, which would copy them in every flush and
compaction. It also lets COMMIT read the writes in order, without a lookup for each, unless some have changed since.

A forked worker may read the files but not modify them, so it keeps all its writes in memory (`become_worker`). The
process is never forked while code of this module is running (`frontend.offload.interruptible.PREEMPTIBLE`): a write
interrupted by the fork would be completed only in the worker.
"""

from __future__ import annotations

import heapq
import os
import shutil
import struct
from array import array
from collections import deque
from collections.abc import Callable, Iterable, Iterator, KeysView, Mapping, MutableMapping
from functools import cache
from itertools import count, filterfalse
from operator import itemgetter
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, Protocol
from weakref import WeakValueDictionary

import msgspec
from rocksdict import WriteBatch

from storage import steps
from storage.disk_room import require_free
from storage.encoding.versions import iterator_below
from storage.fork_pin import ITERATOR_OWNERS
from storage.local.key_spill import SpilledKeys
from storage.local.spill_database import SpillDatabase
from storage.mvcc.scans import BYTES_PER_BATCH_ROW, MergedScan, pairs_from
from storage.store import Scan

Write = tuple[bytes, int]
"""(post-image or b"" for a delete, WriteKind as an integer)"""

ROLLED_BACK = -1
"""Stands in for the WriteKind in a forked worker to mark a write that was rolled back."""

_AFTER_KEYS = b"\xff"
"""No storage key starts with it."""

_END = b"\xff" * 10
"""A sentinel key that sorts after all others, so that a scan can distinguish its end from a read error."""

_HEAD = struct.Struct(">BQ")
_NUMBER = struct.Struct(">Q")
_LOCATION = struct.Struct(">QI")  # the offset and length of a value in the log
_IN_LOG = 0x80
"""Added to the kind of a record that has a `_LOCATION` instead of its value."""

LOGGED_BYTES_MIN = 512
GROUP_KEYS = 128
_BUFFER_BYTES_MIN, _BUFFER_BYTES_MAX = 2 << 20, 32 << 20  # of each memtable, and of the block cache
_CHECK_BYTES = 256 << 10  # spilled between two checks of the free disk space
_BYTES_PER_WRITE = 256  # of `memory_bytes_max`, for each write that may stay in memory
_WRITE_BYTES_MIN = 8  # a key prefix and a smallint

_Record = tuple[bytes, bytes]
"""(key, `_HEAD` followed by a value or its `_LOCATION`)"""

_KEY = itemgetter(0)
_encode_group = msgspec.msgpack.Encoder().encode
_decode_group = msgspec.msgpack.Decoder(list[_Record]).decode

_process_id = cache(os.getpid)  # Every spilled write asks for it.
os.register_at_fork(after_in_child=_process_id.cache_clear)


class Overflow:
    """The directory and the size limits for the spilled writes of a node's large transactions.

    Args:
        directory: Used exclusively for spilling. Files left by a previous run are deleted.
        bytes_max: Limit on the total size of one transaction's keys and values.
        memory_bytes_max: How many of those bytes stay in memory.
        free_bytes_min: The disk space that spilling must leave free.

    Attributes:
        writes_max: How many writes stay in memory. Python needs about 200 bytes for each besides its key and value, so
            a DELETE would otherwise take twenty times `memory_bytes_max`.
    """

    def __init__(self, directory: Path, bytes_max: int, memory_bytes_max: int, free_bytes_min: int = 0) -> None:
        self.free_bytes_min = free_bytes_min
        self.quota_free_bytes_min = 0  # the same according to a quota, which changes while the node runs
        self.memory_bytes_max = min(memory_bytes_max, bytes_max)
        self.writes_max = self.memory_bytes_max // _BYTES_PER_WRITE
        self.bytes_max = bytes_max
        self._directory = directory
        self._numbers = count(1)
        self._process = os.getpid()
        self._spilled: WeakValueDictionary[int, SpillDatabase] = WeakValueDictionary()
        shutil.rmtree(directory, ignore_errors=True)

    @property
    def is_open(self) -> bool:
        """Check whether this process can spill. A forked worker cannot: it lacks RocksDB's background threads."""
        return _process_id() == self._process

    def next_check_bytes(self, size_bytes: int = 0, writes_count: int = 0) -> int:
        """Return the size up to which a write buffer of this size and length is sure to stay within both limits.

        A write buffer compares only its size on each write, which keeps the count off the hot path.
        """
        return min(self.memory_bytes_max, size_bytes + (self.writes_max - writes_count) * _WRITE_BYTES_MIN)

    def require_room(self, size_bytes: int = 0) -> None:
        """Raise OSError if spilling this much more would leave less than `free_bytes_min`."""
        if free_bytes_min := max(self.free_bytes_min, self.quota_free_bytes_min):
            require_free(self._directory.parent, free_bytes_min + size_bytes)

    def room_bytes(self) -> int:
        """Return the size of the largest transaction that can be spilled now."""
        free_bytes = shutil.disk_usage(self._directory.parent).free
        return min(self.bytes_max, free_bytes - max(self.free_bytes_min, self.quota_free_bytes_min))

    def new_file(self) -> IO[bytes]:
        """Create an anonymous temporary file that is deleted when it is closed. Raises OSError."""
        self._directory.mkdir(parents=True, exist_ok=True)
        return TemporaryFile(dir=self._directory, buffering=0)

    def start_spilling(self, buffer: Spilling) -> None:
        """Make a transaction's write buffer spill new keys to disk. Raises OSError."""
        memory = in_memory(buffer.writes)
        buffer_bytes = min(max(self.memory_bytes_max // 4, _BUFFER_BYTES_MIN), _BUFFER_BYTES_MAX)
        buffer.writes = self._open(lambda path: SpilledWrites(path, memory, buffer_bytes))
        buffer.bytes_max = 0  # makes every further write take the over-limit path

    def new_keys(self) -> SpilledKeys:
        """Create an empty map on disk for a transaction's row locks. Raises OSError."""
        return self._open(lambda path: SpilledKeys(path, _BUFFER_BYTES_MIN))

    def _open[Database: SpillDatabase](self, create: Callable[[Path], Database]) -> Database:
        number = next(self._numbers)
        path = self._directory / str(number)
        path.mkdir(parents=True)
        database = self._spilled[number] = create(path)
        database.require_room = self.require_room
        return database

    def prepare_fork(self) -> list[object]:
        """Return the spilled writes and locks, and the pins of their state, for a forked worker to keep alive.

        Call it immediately before the fork. The worker may read other transactions' writes, and must never free them:
        RocksDB would wait for its threads.
        """
        spilled = list(self._spilled.values())
        return [*spilled, *[writes.prepare_fork() for writes in spilled if writes.is_open]]


class Spilling(Protocol):
    """The attributes of a write buffer that spilling modifies."""

    writes: MutableMapping[bytes, Write]
    bytes_max: int


class SpilledWrites(SpillDatabase, MutableMapping[bytes, Write]):
    """A large transaction's write buffer: its first writes in memory, later keys in a private RocksDB database.

    Attributes:
        memory: The writes made before spilling began. In a forked worker, also all later changes.
        next_number: Sequence number of the next key that goes to disk.
        replaced_bytes: Size of the overwritten values that are retained for a possible rollback.
    """

    def __init__(self, path: Path, memory: dict[bytes, Write], buffer_bytes: int = _BUFFER_BYTES_MAX) -> None:
        super().__init__(path, buffer_bytes)
        self._log = TemporaryFile(dir=path, buffering=0)  # noqa: SIM115 - it is closed with the database
        self._files.append(self._log)
        self._log_bytes = 0
        self._groups = array("Q")  # the offset and the length in the log of each complete group
        self._is_changed = False  # whether a key on disk has been replaced or removed, which its group does not show
        self.memory = memory
        self.replaced_bytes = 0
        self._unchecked_bytes = 0
        self._count = 0  # number of keys on disk
        self._value_bytes_max = LOGGED_BYTES_MIN  # of the longest value that was written to disk
        self.next_number = 0
        self._group: list[_Record] = []  # of the latest sequence numbers, which are not in the log yet
        self._pending: dict[bytes, bytes] = {}  # new keys that count as being on disk, but that RocksDB lacks so far
        self._last: dict[bytes, bytes] = {}  # the greatest key on disk, by table or index prefix
        self._is_worker = False
        self._write(self._batch({_END: b""}))

    # ── mapping interface ──────────────────────────────────────────────────────────────────────────────────────────

    def get(self, key: bytes, default: Any = None) -> Any:
        """Return the write for `key`, or `default` if the transaction has not written the key."""
        found = self.memory.get(key)
        if found is not None:
            return default if found[1] == ROLLED_BACK else found
        stored = self._stored(key)
        return default if stored is None else self._write_of(stored)

    def get_older(self, key: bytes, number: int) -> Write | None:
        """Return the write for `key` as (value, write kind), or None if the transaction has not written the key.

        Also returns None if the key was spilled to disk with sequence number `number` or later. This hides new keys
        from a statement that started before they were written.
        """
        if key in self.memory:
            found: Write | None = self.get(key)
            return found
        stored = self._stored(key)
        return None if stored is None or _HEAD.unpack_from(stored)[1] >= number else self._write_of(stored)

    def _write_of(self, stored: bytes) -> Write:
        """Return the write that a record describes. Raises OSError."""
        if stored[0] < _IN_LOG:
            return stored[_HEAD.size :], stored[0]
        return self._read_log(*_LOCATION.unpack_from(stored, _HEAD.size)), stored[0] - _IN_LOG

    def _read_log(self, offset: int, length: int) -> bytes:
        data = os.pread(self._log.fileno(), length, offset)
        if len(data) < length:
            raise unreadable()
        return data

    def _append_log(self, data: bytes) -> None:
        """Write `data` at the offset `_log_bytes`. Raises OSError, and the next call then overwrites what is left."""
        rest, end = memoryview(data), self._log_bytes
        while rest:
            written = os.pwrite(self._log.fileno(), rest, end)
            rest, end = rest[written:], end + written
        self._log_bytes = end

    def may_have_spilled(self, prefix: bytes) -> bool:
        """Check whether keys of the table or index with this key prefix have ever been written to disk."""
        return prefix in self._last

    def _stored(self, key: bytes) -> bytes | None:
        if key > self._last.get(key[:_PLACE], b""):
            return None
        return self._pending.get(key) or (self._database.get(key) if self._filter.may_have(key) else None)

    def __getitem__(self, key: bytes) -> Write:
        found: Write | None = self.get(key)
        if found is None:
            raise KeyError(key)
        return found

    def __contains__(self, key: Any) -> bool:
        found = self.memory.get(key)
        return self._stored(key) is not None if found is None else found[1] != ROLLED_BACK

    def __len__(self) -> int:
        return len(self.memory) + self._count

    def __setitem__(self, key: bytes, write: Write) -> None:
        if key not in self.memory and not self._is_worker:
            stored = self._stored(key)
            if stored is None:
                self.add({key: write})
            else:
                # The value stays out of the log, because ROLLBACK TO must work on a full disk.
                self._is_changed = True
                batch = self._batch({})
                batch.put(key, _HEAD.pack(write[1], _HEAD.unpack_from(stored)[1]) + write[0])
                self._value_bytes_max = max(self._value_bytes_max, len(write[0]))
                self._write(batch)
            return
        self.memory[key] = write

    def __delitem__(self, key: bytes) -> None:
        if self._is_worker:
            self.memory[key] = (b"", ROLLED_BACK)
        elif self.memory.pop(key, None) is None:
            self._is_changed = True
            batch = self._batch({})
            batch.delete(key)
            self._write(batch)
            self._count -= 1

    def __iter__(self) -> Iterator[bytes]:
        return (key for key, _ in self._pairs())

    def keys(self) -> KeysView[bytes]:
        """Return a keys view whose `isdisjoint` uses lookups instead of reading all keys."""
        return _Keys(self)

    def items(self) -> Any:
        """Return an iterator over all writes, in the order in which their keys were first written."""
        return self._pairs()

    def has_any(self, keys: Iterable[bytes]) -> bool:
        """Check whether any of the keys is in the buffer, with one call of RocksDB. Raises OSError."""
        asked, memory, last = [*keys], self.memory, self._last
        if any(map(self.__contains__, filter(memory.__contains__, asked))):
            return True
        if not self._pending.keys().isdisjoint(filterfalse(memory.__contains__, asked)):
            return True
        in_range = [key for key in filterfalse(memory.__contains__, asked) if key <= last.get(key[:_PLACE], b"")]
        on_disk = [*filter(self._filter.may_have, in_range)]
        return bool(on_disk) and any(self._read(on_disk))

    def _numbered(self, numbers: range) -> Iterator[tuple[int, list[_Record]]]:
        """Yield (first sequence number, records as first written) in steps whose values fit into memory."""
        step = steps.BYTES_MAX // self._value_bytes_max + 1
        number = numbers.start
        while number < numbers.stop:
            group, start = divmod(number, GROUP_KEYS)
            records = self._group
            if group < self.next_number // GROUP_KEYS:
                records = _decode_group(self._read_log(*self._groups[2 * group : 2 * group + 2]))
            records = records[start : start + min(step, numbers.stop - number)]
            yield number, records
            number += len(records)

    def _read(self, keys: list[bytes]) -> Any:
        try:
            return [*map(self._pending.get, keys, self._database.get(keys), strict=False)]
        except Exception as error:  # rocksdict raises plain Exception for all errors
            raise unreadable() from error

    def _pairs(self) -> Iterator[tuple[bytes, Write]]:
        yield from self.memory.items()
        write_of = self._write_of
        for first, records in self._numbered(range(self.next_number)):
            if not self._is_changed:
                yield from [(key, write_of(stored)) for key, stored in records]
                continue
            keys = [*map(_KEY, records)]
            for number, key, stored in zip(count(first), keys, self._read(keys)):
                # A key that was rolled back and written again is yielded at its later sequence number.
                if stored is not None and _HEAD.unpack_from(stored)[1] == number:
                    yield key, write_of(stored)

    # ── batch operations ───────────────────────────────────────────────────────────────────────────────────────────

    def try_add(self, key: bytes, value: bytes, kind: int) -> bool:
        """Spill the write of a new key if that needs no I/O besides a lookup. Otherwise return False, and do nothing.

        Hot path, per row and index entry of a large UPDATE or DELETE.
        """
        is_last_of_group = len(self._group) + 1 >= GROUP_KEYS
        if is_last_of_group or len(value) >= LOGGED_BYTES_MIN or self._is_worker or key in self.memory:
            return False
        place = key[:_PLACE]
        if key > self._last.get(place, b""):
            self._last[place] = key
        elif key in self._pending or (self._filter.may_have(key) and self._database.get(key) is not None):
            return False

        stored = self._pending[key] = _HEAD.pack(kind, self.next_number) + value
        self._group.append((key, stored))
        self._unchecked_bytes += len(key) + len(value)
        self.next_number += 1
        self._count += 1
        return True

    def add(self, entries: Mapping[bytes, Write]) -> range:
        """Spill writes of keys not yet in the buffer, and return their sequence numbers. Raises OSError."""
        assert not self._is_worker, "a forked worker must not write to the spill files"
        added, last, head = {}, self._last, _HEAD.pack
        logged: list[bytes] = []
        offset = self._log_bytes
        number = first = self.next_number
        for key, (value, kind) in entries.items():
            length = len(value)
            if length < LOGGED_BYTES_MIN:
                added[key] = head(kind, number) + value
            else:
                added[key] = head(kind + _IN_LOG, number) + _LOCATION.pack(offset, length)
                logged.append(value)
                offset += length
                self._value_bytes_max = max(self._value_bytes_max, length)
            self._unchecked_bytes += len(key) + length
            number += 1
            place = key[:_PLACE]
            if key > last.get(place, b""):
                last[place] = key

        if self._unchecked_bytes > _CHECK_BYTES:
            self._unchecked_bytes = 0
            self.require_room()
        if logged:
            self._append_log(b"".join(logged))
        if len(self._group) + len(added) < GROUP_KEYS:
            self._pending |= added
            self._group += added.items()
        else:
            self._end_groups(added)
        self.next_number = number
        self._count += number - first
        return range(first, number)

    def _end_groups(self, added: dict[bytes, bytes]) -> None:
        """Write the groups that `added` completes to the log, and all pending records to RocksDB. Raises OSError."""
        records = [*self._group, *added.items()]
        end = len(records) - len(records) % GROUP_KEYS
        locations: list[int] = []
        for start in range(0, end, GROUP_KEYS):
            packed = _encode_group(records[start : start + GROUP_KEYS])
            locations += self._log_bytes, len(packed)
            self._append_log(packed)
        self._write(self._batch(added))

        # Nothing can fail from here on, so a failed call has added no key.
        self._groups.extend(locations)
        self._group = records[end:]

    def roll_back(self, numbers: range, keep: Callable[[list[bytes]], object]) -> None:
        """Roll back the keys that were added with these sequence numbers.

        All later changes to those keys must already be rolled back, which may have given them other sequence numbers.

        Args:
            keep: Called with keys before a forked worker marks them in `memory`. A reader from before the spill has
                only that dict, and would take the marks for deletions.
        """
        self._is_changed = True
        for _, records in self._numbered(numbers):
            keys = [*map(_KEY, records)]
            if self._is_worker:
                keep(keys)
                self.memory.update(dict.fromkeys(keys, (b"", ROLLED_BACK)))
                continue
            batch = self._batch({})
            for key, stored in zip(keys, self._read(keys), strict=True):
                if stored is not None:
                    batch.delete(key)
                    self._count -= 1
            self._write(batch)

    def remove_from(self, low: bytes, bytes_max: int) -> tuple[dict[bytes, Write], int]:
        """Remove the keys >= `low`, and return (their writes, total size of their keys and values).

        If the returned size exceeds `bytes_max`, more such keys may remain.
        """
        found = {key: write for key, write in self.memory.items() if key >= low}
        size = sum([len(key) + len(value) for key, (value, _) in found.items()])
        for key, stored in heapq.merge(self._database.items(from_key=low), self._pending_between(low, _AFTER_KEYS)):
            if key >= _AFTER_KEYS or size > bytes_max:
                break
            found[key] = self._write_of(stored)
            size += len(key) + len(found[key][0])
        for key in found:
            del self[key]
        return found, size

    def _batch(self, added: dict[bytes, bytes]) -> Any:
        """Begin a batch for `_write`, with the pending keys and the `added` ones."""
        batch, stored = WriteBatch(raw_mode=True), self._pending | added
        keys = sorted(stored)
        self._filter.add(keys)
        deque(map(batch.put, keys, map(stored.__getitem__, keys), strict=False), 0)
        return batch

    def _write(self, batch: Any) -> None:
        super()._write(batch)
        self._pending = {}

    def _pending_between(self, low: bytes, high: bytes) -> list[tuple[bytes, bytes]]:
        return sorted([pair for pair in self._pending.items() if low <= pair[0] < high])

    # ── ordered reads ──────────────────────────────────────────────────────────────────────────────────────────────

    def over(
        self, stored: Scan, low: bytes, high: bytes, number: int, written: Callable[[bytes], object], *, reverse: bool
    ) -> MergedScan:
        """Overlay the scan `stored` with the spilled writes in its range that are numbered below `number`.

        Args:
            written: Returns the write of a key that the reader sees, or None. A forked worker cannot remove keys from
                the disk, so this decides about those that it has changed.
        """
        pending = self._pending_between(low, high or _AFTER_KEYS)
        on_disk = _Range(self, pending, low, high or _AFTER_KEYS, number, written, reverse=reverse)
        return MergedScan(stored, on_disk, reverse=reverse)

    # ── forked workers ─────────────────────────────────────────────────────────────────────────────────────────────

    def become_worker(self) -> None:
        """Keep all further writes in memory. Called in a forked worker."""
        self._is_worker = True


_PLACE = 6
"""Length of the key prefix that identifies the table or index."""


class _Keys(KeysView[bytes]):
    def __init__(self, writes: SpilledWrites) -> None:
        super().__init__(writes)
        self._writes = writes

    def isdisjoint(self, other: Iterable[Any]) -> bool:
        return not self._writes.has_any(other)


class _Range:
    """A batched scan of the spilled writes in a key range, as of the scan's creation."""

    def __init__(
        self,
        writes: SpilledWrites,
        pending: list[tuple[bytes, bytes]],
        low: bytes,
        high: bytes,
        number: int,
        written: Callable[[bytes], object],
        *,
        reverse: bool,
    ) -> None:
        ITERATOR_OWNERS.add(self)
        self._memory = writes.memory
        self._write_of = writes._write_of
        self._written = written
        self._number = _NUMBER.pack(number)
        self._high = high  # the iterator borrows it
        self._iterator = iterator_below(writes._database, high)
        self._items = pairs_from(self._iterator, low, reverse=reverse)
        if pending:
            self._items = iter(heapq.merge(self._items, reversed(pending) if reverse else pending, reverse=reverse))
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        found: list[tuple[bytes, bytes]] = []
        size = 0
        for read, (key, value) in enumerate(self._items, 1):
            if value[1 : _HEAD.size] < self._number and (key not in self._memory or self._written(key) is not None):
                value = self._write_of(value)[0]
                found.append((key, value))
            size += len(value)
            if read >= limit or size > limit * BYTES_PER_BATCH_ROW:
                break
        else:
            self.done = True
        try:
            self._iterator.status()
        except Exception as error:  # rocksdict raises plain Exception for all errors
            raise unreadable() from error
        return found


def in_memory(writes: MutableMapping[bytes, Write]) -> dict[bytes, Write]:
    """Return the in-memory part of a write buffer, which is all of it unless the transaction has spilled."""
    if isinstance(writes, dict):
        return writes
    assert isinstance(writes, SpilledWrites)
    return writes.memory


def unreadable() -> OSError:
    """Build the error for a scan that ended early. RocksDB iterators stop silently on read errors."""
    return OSError("could not read the transaction's spilled writes from disk")
