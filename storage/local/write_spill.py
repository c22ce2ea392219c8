"""The write buffer of a large transaction: the first part in memory, the rest spilled to a private RocksDB database.

    Transaction ──writes[key]──▶ in memory? ──yes─▶ dict
                                     └─ no ──▶ files       key ──▶ kind, number, value      0xff + group ──▶ keys

A transaction keeps its writes in a dict until they reach `memory_bytes_max`. `SpilledWrites` then replaces the dict,
and new keys go to disk. Spilled keys get sequence numbers, because an event lists its writes in their original order.
The numbers also suffice to roll back new keys and to hide them from a statement that started earlier
(`frontend.transaction.visibility`). New keys reach RocksDB a group at a time, sorted, because an UPDATE adds them one
by one, and a write batch costs several times as much as a key.

A forked worker may read the files but not modify them, so it keeps all its writes in memory (`become_worker`). The
process is never forked while code of this module is running (`frontend.offload.interruptible.PREEMPTIBLE`): a write
interrupted by the fork would be completed only in the worker.
"""

from __future__ import annotations

import heapq
import os
import shutil
import struct
import weakref
from collections.abc import Callable, Iterable, Iterator, KeysView, Mapping, MutableMapping
from functools import cache
from itertools import count
from pathlib import Path
from tempfile import TemporaryFile
from threading import Thread
from typing import IO, Any, Protocol
from weakref import WeakValueDictionary

import msgspec
from rocksdict import Cache, DBCompressionType, Options, Rdict, WriteBatch, WriteOptions

from storage import steps
from storage.disk_room import require_free
from storage.encoding.table_files import table_options
from storage.encoding.versions import iterator_below
from storage.fork_pin import ITERATOR_OWNERS, ForkPin
from storage.mvcc.scans import BYTES_PER_BATCH_ROW, MergedScan, pairs_from
from storage.store import Scan

Write = tuple[bytes, int]
"""(post-image or b"" for a delete, WriteKind as an integer)"""

ROLLED_BACK = -1
"""Stands in for the WriteKind in a forked worker to mark a write that was rolled back."""

_ORDER = b"\xff"
"""Prefix of the records that list the keys of each `GROUP_KEYS` sequence numbers. No storage key starts with it."""

_END = b"\xff" * 10
"""A sentinel key that sorts after all others, so that a scan can distinguish its end from a read error."""

_HEAD = struct.Struct(">BQ")
_NUMBER = struct.Struct(">Q")
GROUP_KEYS = 128
_BUFFER_BYTES_MIN, _BUFFER_BYTES_MAX = 4 << 20, 32 << 20  # of each memtable, and of the block cache
_BLOCK_BYTES = 4 << 10
_CHECK_BYTES = 256 << 10  # spilled between two checks of the free disk space
_NEVER = 1 << 30

_process_id = cache(os.getpid)  # Every spilled write asks for it.
os.register_at_fork(after_in_child=_process_id.cache_clear)


class Overflow:
    """The directory and the size limits for the spilled writes of a node's large transactions.

    Args:
        directory: Used exclusively for spilling. Files left by a previous run are deleted.
        bytes_max: Limit on the total size of one transaction's keys and values.
        memory_bytes_max: How many of those bytes stay in memory.
        free_bytes_min: The disk space that spilling must leave free.
    """

    def __init__(self, directory: Path, bytes_max: int, memory_bytes_max: int, free_bytes_min: int = 0) -> None:
        self.free_bytes_min = free_bytes_min
        self.quota_free_bytes_min = 0  # the same according to a quota, which changes while the node runs
        self.memory_bytes_max = min(memory_bytes_max, bytes_max)
        self.bytes_max = bytes_max
        self._directory = directory
        self._numbers = count(1)
        self._process = os.getpid()
        self._spilled: WeakValueDictionary[int, SpilledWrites] = WeakValueDictionary()
        shutil.rmtree(directory, ignore_errors=True)

    @property
    def is_open(self) -> bool:
        """Check whether this process can spill. A forked worker cannot: it lacks RocksDB's background threads."""
        return _process_id() == self._process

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
        number = next(self._numbers)
        path = self._directory / str(number)
        path.mkdir(parents=True)
        buffer_bytes = min(max(self.memory_bytes_max // 2, _BUFFER_BYTES_MIN), _BUFFER_BYTES_MAX)
        spilled = buffer.writes = self._spilled[number] = SpilledWrites(path, in_memory(buffer.writes), buffer_bytes)
        spilled.require_room = self.require_room
        buffer.bytes_max = 0  # makes every further write take the over-limit path

    def prepare_fork(self) -> list[object]:
        """Return the spilled write buffers, and the pins of their state, for a forked worker to keep alive.

        Call it immediately before the fork. The worker may read other transactions' writes, and must never free them:
        RocksDB would wait for its threads.
        """
        spilled = list(self._spilled.values())
        return [*spilled, *[writes.prepare_fork() for writes in spilled if writes.is_open]]


class Spilling(Protocol):
    """The attributes of a write buffer that spilling modifies."""

    writes: MutableMapping[bytes, Write]
    bytes_max: int


class SpilledWrites(MutableMapping[bytes, Write]):
    """A large transaction's write buffer: its first writes in memory, later keys in a private RocksDB database.

    Attributes:
        memory: The writes made before spilling began. In a forked worker, also all later changes.
        next_number: Sequence number of the next key that goes to disk.
        replaced_bytes: Size of the overwritten values that are retained for a possible rollback.
        require_room: Raises OSError if the disk is too full for more keys.
    """

    def __init__(self, path: Path, memory: dict[bytes, Write], buffer_bytes: int = _BUFFER_BYTES_MAX) -> None:
        options = Options(raw_mode=True)
        options.create_if_missing(True)
        options.set_write_buffer_size(buffer_bytes)
        options.set_max_write_buffer_number(4)
        options.set_memtable_prefix_bloom_ratio(0.02)  # most lookups are for new keys
        options.set_memtable_whole_key_filtering(True)
        options.set_max_open_files(-1)
        options.set_compression_type(DBCompressionType.lz4())
        # The default cache has locks, which a compaction could hold during a fork.
        blocks = Cache.new_hyper_clock_cache(buffer_bytes, _BLOCK_BYTES)
        options.set_block_based_table_factory(table_options(blocks, _BLOCK_BYTES))
        # Never stall writes for compaction. Reads tolerate the additional files.
        options.set_level_zero_slowdown_writes_trigger(_NEVER)
        options.set_level_zero_stop_writes_trigger(_NEVER)
        self._database: Any = Rdict(str(path), options)
        unlogged: Any = WriteOptions()
        unlogged.disable_wal = True
        self._database.set_write_options(unlogged)
        self.memory = memory
        self.replaced_bytes = 0
        self.require_room: Callable[[], None] = lambda: None
        self._unchecked_bytes = 0
        self._count = 0  # number of keys on disk
        self._value_bytes_max = 1  # of the longest value that was written to disk
        self.next_number = 0
        self._group: list[bytes] = []  # the keys of the latest sequence numbers, which have no record yet
        self._pending: dict[bytes, bytes] = {}  # new keys that count as being on disk, but that RocksDB lacks so far
        self._last: dict[bytes, bytes] = {}  # the greatest key on disk, by table or index prefix
        self._is_worker = False
        self._write(self._batch({_END: b""}))
        self._finalizer = weakref.finalize(self, _remove, self._database, path, os.getpid())
        self._finalizer.atexit = False  # the next startup deletes leftover files

    # ── mapping interface ──────────────────────────────────────────────────────────────────────────────────────────

    def get(self, key: bytes, default: Any = None) -> Any:
        """Return the write for `key`, or `default` if the transaction has not written the key."""
        found = self.memory.get(key)
        if found is not None:
            return default if found[1] == ROLLED_BACK else found
        stored = self._stored(key)
        return default if stored is None else (stored[_HEAD.size :], stored[0])

    def get_older(self, key: bytes, number: int) -> Write | None:
        """Return the write for `key` as (value, write kind), or None if the transaction has not written the key.

        Also returns None if the key was spilled to disk with sequence number `number` or later. This hides new keys
        from a statement that started before they were written.
        """
        if key in self.memory:
            found: Write | None = self.get(key)
            return found
        stored = self._stored(key)
        return None if stored is None or _HEAD.unpack_from(stored)[1] >= number else (stored[_HEAD.size :], stored[0])

    def may_have_spilled(self, prefix: bytes) -> bool:
        """Check whether keys of the table or index with this key prefix have ever been written to disk."""
        return prefix in self._last

    def _stored(self, key: bytes) -> bytes | None:
        if key > self._last.get(key[:_PLACE], b""):
            return None
        found: bytes | None = self._pending.get(key) or self._database.get(key)
        return found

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

    def _numbered(self, numbers: range) -> Iterator[tuple[int, list[bytes]]]:
        """Yield (first sequence number, keys) in steps whose values may be read from disk in one call."""
        step = steps.BYTES_MAX // self._value_bytes_max + 1
        number = numbers.start
        while number < numbers.stop:
            group, start = divmod(number, GROUP_KEYS)
            keys = self._group
            if group < self.next_number // GROUP_KEYS:
                keys = msgspec.msgpack.decode(self._read([_ORDER + _NUMBER.pack(group)])[0])
            keys = keys[start : start + min(step, numbers.stop - number)]
            yield number, keys
            number += len(keys)

    def _read(self, keys: list[bytes]) -> Any:
        try:
            return [*map(self._pending.get, keys, self._database.get(keys), strict=False)]
        except Exception as error:  # rocksdict raises plain Exception for all errors
            raise unreadable() from error

    def _pairs(self) -> Iterator[tuple[bytes, Write]]:
        yield from self.memory.items()
        head, size = _HEAD.unpack_from, _HEAD.size
        for first, keys in self._numbered(range(self.next_number)):
            for number, key, stored in zip(count(first), keys, self._read(keys)):
                # A key that was rolled back and written again is yielded at its later sequence number.
                if stored is not None and head(stored)[1] == number:
                    yield key, (stored[size:], stored[0])

    # ── batch operations ───────────────────────────────────────────────────────────────────────────────────────────

    def add(self, entries: Mapping[bytes, Write]) -> range:
        """Spill writes of keys not yet in the buffer, and return their sequence numbers. Raises OSError."""
        assert not self._is_worker, "a forked worker must not write to the spill files"
        added, last = {}, self._last
        number = first = self.next_number
        for key, (value, kind) in entries.items():
            added[key] = _HEAD.pack(kind, number) + value
            self._unchecked_bytes += len(key) + len(value)
            if len(value) > self._value_bytes_max:
                self._value_bytes_max = len(value)
            number += 1
            place = key[:_PLACE]
            if key > last.get(place, b""):
                last[place] = key
        if len(self._group) + len(entries) < GROUP_KEYS and self._unchecked_bytes <= _CHECK_BYTES:
            self._pending |= added
            self._group += entries
        else:
            if self._unchecked_bytes > _CHECK_BYTES:
                self._unchecked_bytes = 0
                self.require_room()
            ungrouped = [*self._group, *entries]
            for group in range(first // GROUP_KEYS, number // GROUP_KEYS):
                added[_ORDER + _NUMBER.pack(group)] = msgspec.msgpack.encode(ungrouped[:GROUP_KEYS])
                del ungrouped[:GROUP_KEYS]
            self._write(self._batch(added))
            self._group = ungrouped
        self.next_number = number
        self._count += number - first
        return range(first, number)

    def roll_back(self, numbers: range) -> None:
        """Roll back the keys that were added with these sequence numbers.

        All later changes to those keys must already be rolled back, which may have given them other sequence numbers.
        """
        for _, keys in self._numbered(numbers):
            if self._is_worker:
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
        for key, stored in heapq.merge(self._database.items(from_key=low), self._pending_between(low, _ORDER)):
            if key >= _ORDER or size > bytes_max:
                break
            found[key] = (stored[_HEAD.size :], stored[0])
            size += len(key) + len(stored)
        for key in found:
            del self[key]
        return found, size

    def _batch(self, added: dict[bytes, bytes]) -> Any:
        """Begin a batch for `_write`, with the pending keys and the `added` ones."""
        batch, stored = WriteBatch(raw_mode=True), self._pending | added
        for key in sorted(stored):
            batch.put(key, stored[key])
        return batch

    def _write(self, batch: Any) -> None:
        try:
            self._database.write(batch)
        except Exception as error:  # rocksdict raises plain Exception for all errors
            raise OSError(str(error)) from error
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
        pending = self._pending_between(low, high or _ORDER)
        on_disk = _Range(self._database, pending, low, high or _ORDER, number, self.memory, written, reverse=reverse)
        return MergedScan(stored, on_disk, reverse=reverse)

    # ── forked workers and cleanup ─────────────────────────────────────────────────────────────────────────────────

    def prepare_fork(self) -> ForkPin:
        """Pin the current RocksDB state. Call it immediately before a fork."""
        return ForkPin(self._database)

    def become_worker(self) -> None:
        """Keep all further writes in memory. Called in a forked worker."""
        self._is_worker = True

    @property
    def is_open(self) -> bool:
        """Check whether the files still exist. A reader may hold this object after it has been closed."""
        return self._finalizer.alive

    def close(self) -> None:
        """Close the database and delete its files in a background thread."""
        self._finalizer()


_PLACE = 6
"""Length of the key prefix that identifies the table or index."""


class _Keys(KeysView[bytes]):
    def __init__(self, writes: SpilledWrites) -> None:
        super().__init__(writes)
        self._writes = writes

    def isdisjoint(self, other: Iterable[Any]) -> bool:
        return not any(map(self._writes.__contains__, other))


class _Range:
    """A batched scan of the spilled writes in a key range, as of the scan's creation."""

    def __init__(
        self,
        database: Any,
        pending: list[tuple[bytes, bytes]],
        low: bytes,
        high: bytes,
        number: int,
        memory: Mapping[bytes, Write],
        written: Callable[[bytes], object],
        *,
        reverse: bool,
    ) -> None:
        ITERATOR_OWNERS.add(self)
        self._memory = memory
        self._written = written
        self._number = _NUMBER.pack(number)
        self._high = high  # the iterator borrows it
        self._iterator = iterator_below(database, high)
        self._items = pairs_from(self._iterator, low, reverse=reverse)
        if pending:
            self._items = iter(heapq.merge(self._items, reversed(pending) if reverse else pending, reverse=reverse))
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        found: list[tuple[bytes, bytes]] = []
        size = 0
        for read, (key, value) in enumerate(self._items, 1):
            if value[1 : _HEAD.size] < self._number and (key not in self._memory or self._written(key) is not None):
                found.append((key, value[_HEAD.size :]))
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


def _remove(database: Any, path: Path, process: int) -> None:
    """Delete the spill files of a finished transaction. Does nothing in a forked worker."""
    if os.getpid() == process:
        # RocksDB flushes its memtables on close, which would block
        Thread(target=_close, args=(database, path)).start()


def _close(database: Any, path: Path) -> None:
    database.close()
    shutil.rmtree(path, ignore_errors=True)
