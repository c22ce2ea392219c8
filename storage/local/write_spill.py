"""What a large transaction has written and not committed: the first part in memory, the rest in a RocksDB of its own, which nobody else reads.

    Transaction ──writes[key]──▶ in memory? ──yes─▶ dict
                                     └─ no ──▶ files       key ──▶ kind, number, value      0xff + number ──▶ key

A transaction keeps its writes in a dict until they take `memory_bytes_max`; from then on `SpilledWrites` stands where the dict was, and new keys go to disk. They are numbered,
because an event has its writes in the order in which they came, and because that is enough to take back what was new and to hide it
from a statement that began earlier (`frontend.transaction.visibility`).

A copy of the process may read the files and not change them: there all that is written stays in memory (`become_copy`). While something of this module is at
work no copy is made (`frontend.offload.interruptible.PREEMPTIBLE`): one that went on in the middle of a write would have it alone.
"""

from __future__ import annotations

import os
import shutil
import struct
import weakref
from collections.abc import Callable, Iterable, Iterator, KeysView, Mapping, MutableMapping
from itertools import count, islice
from pathlib import Path
from tempfile import TemporaryFile
from threading import Thread
from typing import IO, Any, Protocol
from weakref import WeakValueDictionary

from rocksdict import DBCompressionType, Options, Rdict, WriteBatch, WriteOptions

from storage.mvcc.scans import ROOM_BYTES

Write = tuple[bytes, int]
"""Post-image (b"" deletes), and the number of its WriteKind."""

TAKEN_BACK = -1
"""In place of a WriteKind, in a copy of the process: the transaction has not written this key after all."""

_ORDER = b"\xff"
"""Before the numbers. No key of a view begins with it."""

_START, _END = b"\0", b"\xff" * 10
"""Before and behind all others, so that a scan knows whether it has come to its end."""

_HEAD = struct.Struct(">BQ")
_NUMBER = struct.Struct(">Q")
_STEP_KEYS = 500
_MEMTABLE_BYTES = 32 << 20
_NEVER = 1 << 30


class Overflow:
    """Where the large transactions of a node keep what is not to be in memory.

    Args:
        directory: theirs alone; what another run has left there is removed.
        bytes_max: keys and values of one transaction.
        memory_bytes_max: those of them that stay in memory.
    """

    def __init__(self, directory: Path, bytes_max: int, memory_bytes_max: int) -> None:
        self.memory_bytes_max = min(memory_bytes_max, bytes_max)
        self.bytes_max = bytes_max
        self._directory = directory
        self._numbers = count(1)
        self._process = os.getpid()
        self._spilled: WeakValueDictionary[int, SpilledWrites] = WeakValueDictionary()
        shutil.rmtree(directory, ignore_errors=True)

    @property
    def is_open(self) -> bool:
        """Not in a copy of the process, where RocksDB has no threads that write."""
        return os.getpid() == self._process

    def new_file(self) -> IO[bytes]:
        """One without a name, which goes with whoever has it. Raises OSError."""
        self._directory.mkdir(parents=True, exist_ok=True)
        return TemporaryFile(dir=self._directory, buffering=0)

    def take(self, transaction: Spilling) -> None:
        """What the transaction writes from now on goes to disk. Raises OSError."""
        number = next(self._numbers)
        path = self._directory / str(number)
        path.mkdir(parents=True)
        transaction.writes = self._spilled[number] = SpilledWrites(path, in_memory(transaction.writes))
        transaction.bytes_max = 0  # each further write asks what to do

    def prepare_copy(self) -> list[object]:
        """Return what a forked worker must keep, as `View.prepare_copy` does.

        The worker may read other transactions' writes, and must never free them: RocksDB would wait for its threads.
        """
        spilled = list(self._spilled.values())
        return [*spilled, *[writes.prepare_copy() for writes in spilled if writes.is_open]]


class Spilling(Protocol):
    """A transaction."""

    writes: MutableMapping[bytes, Write]
    bytes_max: int


class Readable(Protocol):
    """What hands out pairs in chunks, as `storage.mvcc.scans.Scan`."""

    done: bool

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]: ...


class SpilledWrites(MutableMapping[bytes, Write]):
    """See the module's text.

    Attributes:
        memory: what came first; in a copy of the process also what is new or other than in the files.
        next_number: the number of the next key that goes to disk.
        replaced_bytes: of what was written over, and is kept by whoever may have to go back.
    """

    def __init__(self, path: Path, memory: dict[bytes, Write]) -> None:
        options = Options(raw_mode=True)
        options.create_if_missing(True)
        options.set_write_buffer_size(_MEMTABLE_BYTES)
        options.set_max_write_buffer_number(4)
        options.set_max_open_files(-1)
        options.set_compression_type(DBCompressionType.lz4())
        # Nobody is to wait until files have been put together; readers bear some more of them.
        options.set_level_zero_slowdown_writes_trigger(_NEVER)
        options.set_level_zero_stop_writes_trigger(_NEVER)
        self._database: Any = Rdict(str(path), options)
        unlogged: Any = WriteOptions()
        unlogged.disable_wal = True
        self._database.set_write_options(unlogged)
        self.memory = memory
        self.replaced_bytes = 0
        self._count = 0  # on disk
        self.next_number = 0
        self._last: dict[bytes, bytes] = {}  # the greatest key on disk, by its first bytes
        self._is_copy = False
        first = WriteBatch(raw_mode=True)
        first.put(_START, b"")
        first.put(_END, b"")
        self._write(first)
        self._finalizer = weakref.finalize(self, _remove, self._database, path, os.getpid())
        self._finalizer.atexit = False  # the next start removes what is left

    # ── as a dict ──────────────────────────────────────────────────────────────────────────────────────────────────

    def get(self, key: bytes, default: Any = None) -> Any:
        """The write; None where the transaction has not written the key."""
        found = self.memory.get(key)
        if found is not None:
            return default if found[1] == TAKEN_BACK else found
        stored = self._stored(key)
        return default if stored is None else (stored[_HEAD.size :], stored[0])

    def get_older(self, key: bytes, number: int) -> Write | None:
        """Like `get`, but ignore a key that went to disk with this number or a later one."""
        if key in self.memory:
            found: Write | None = self.get(key)
            return found
        stored = self._stored(key)
        return None if stored is None or _HEAD.unpack_from(stored)[1] >= number else (stored[_HEAD.size :], stored[0])

    def _stored(self, key: bytes) -> bytes | None:
        if key > self._last.get(key[:_PLACE], b""):
            return None
        found: bytes | None = self._database.get(key)
        return found

    def __getitem__(self, key: bytes) -> Write:
        found: Write | None = self.get(key)
        if found is None:
            raise KeyError(key)
        return found

    def __contains__(self, key: object) -> bool:
        return isinstance(key, bytes) and self.get(key) is not None

    def __len__(self) -> int:
        return len(self.memory) + self._count

    def __setitem__(self, key: bytes, write: Write) -> None:
        if key not in self.memory and not self._is_copy:
            stored = self._stored(key)
            if stored is None:
                self.add({key: write})
            else:
                batch = WriteBatch(raw_mode=True)
                batch.put(key, _HEAD.pack(write[1], _HEAD.unpack_from(stored)[1]) + write[0])
                self._write(batch)
            return
        self.memory[key] = write

    def __delitem__(self, key: bytes) -> None:
        if self._is_copy:
            self.memory[key] = (b"", TAKEN_BACK)
        elif self.memory.pop(key, None) is None:
            batch = WriteBatch(raw_mode=True)
            batch.delete(key)
            self._write(batch)
            self._count -= 1

    def __iter__(self) -> Iterator[bytes]:
        return (key for key, _ in self._pairs())

    def keys(self) -> KeysView[bytes]:
        """For `isdisjoint`."""
        return _Keys(self)

    def items(self) -> Any:
        """All writes in the order in which their keys were first written."""
        return self._pairs()

    def _pairs(self) -> Iterator[tuple[bytes, Write]]:
        yield from self.memory.items()
        get = self._database.get
        numbers = self._database.items(from_key=_ORDER)
        some: list[tuple[bytes, bytes]] = []
        while not some or some[-1][0] != _END:
            some = list(islice(numbers, _STEP_KEYS))
            if not some:
                raise unreadable()
            for (order, key), stored in zip(some, get([key for _, key in some]), strict=True):
                # A key that was taken back, and written again later, is found by its later number.
                if stored is not None and stored[1 : _HEAD.size] == order[1:]:
                    yield key, (stored[_HEAD.size :], stored[0])

    # ── many at once ───────────────────────────────────────────────────────────────────────────────────────────────

    def add(self, entries: Mapping[bytes, Write]) -> range:
        """Keys that are not written yet; their numbers. Raises OSError."""
        assert not self._is_copy, "a copy of the process has no files to write to"
        batch = WriteBatch(raw_mode=True)
        put, last = batch.put, self._last
        number = first = self.next_number
        for key, (value, kind) in entries.items():
            put(key, _HEAD.pack(kind, number) + value)
            put(_ORDER + _NUMBER.pack(number), key)
            number += 1
            place = key[:_PLACE]
            if key > last.get(place, b""):
                last[place] = key
        self._write(batch)
        self.next_number = number
        self._count += number - first
        return range(first, number)

    def take_back(self, numbers: range) -> None:
        """The keys that were new under these numbers are not written any more. All that was done to them since has been taken back before, so that they may have
        other numbers by now."""
        for start in range(numbers.start, numbers.stop, _STEP_KEYS):
            orders = [_ORDER + _NUMBER.pack(number) for number in range(start, min(start + _STEP_KEYS, numbers.stop))]
            keys = self._database.get(orders)
            if self._is_copy:
                self.memory.update(dict.fromkeys(keys, (b"", TAKEN_BACK)))
                continue
            batch = WriteBatch(raw_mode=True)
            for key, stored in zip(keys, self._database.get(keys), strict=True):
                if stored is not None:
                    batch.delete(key)
                    self._count -= 1
            self._write(batch)

    def remove_from(self, low: bytes, bytes_max: int) -> tuple[dict[bytes, Write], int]:
        """Take out all keys from `low` on: the writes, and the size of their keys and values. There may be more if that exceeds `bytes_max`."""
        found = {key: write for key, write in self.memory.items() if key >= low}
        size = sum([len(key) + len(value) for key, (value, _) in found.items()])
        for key, stored in self._database.items(from_key=low):
            if key >= _ORDER or size > bytes_max:
                break
            found[key] = (stored[_HEAD.size :], stored[0])
            size += len(key) + len(stored)
        for key in found:
            del self[key]
        return found, size

    def _write(self, batch: Any) -> None:
        try:
            self._database.write(batch)
        except Exception as error:  # all that RocksDB says comes as this
            raise OSError(str(error)) from error

    # ── reading in order ───────────────────────────────────────────────────────────────────────────────────────────

    def over(self, stored: Readable, low: bytes, high: bytes, number: int, *, reverse: bool) -> MergedScan:
        """Scan a range with the keys on disk whose numbers are below `number` laid over the stored ones."""
        on_disk = _Range(self._database, low, high or _ORDER, number, reverse=reverse)
        return MergedScan(stored, on_disk, reverse=reverse)

    # ── copies, and the end ────────────────────────────────────────────────────────────────────────────────────────

    def prepare_copy(self) -> object:
        """As `View.prepare_copy`."""
        return self._database.iter()

    def become_copy(self) -> None:
        """This process is a copy: what it writes stays in memory."""
        self._is_copy = True

    @property
    def is_open(self) -> bool:
        """Whether the files are there. Who goes on reading what was there may have the object for longer."""
        return self._finalizer.alive

    def close(self) -> None:
        """Remove the files, which a thread does."""
        self._finalizer()


_PLACE = 6
"""The first bytes of a key, which say of which table or index it is."""


class _Keys(KeysView[bytes]):
    def __init__(self, writes: SpilledWrites) -> None:
        super().__init__(writes)
        self._writes = writes

    def isdisjoint(self, other: Iterable[Any]) -> bool:
        return not any(key in self._writes for key in other)


class _Range:
    """What is on disk in a range of keys, in chunks, as it was when this was made."""

    def __init__(self, database: Any, low: bytes, high: bytes, number: int, *, reverse: bool) -> None:
        self._number = _NUMBER.pack(number)
        self._items = database.items(backwards=reverse, from_key=high if reverse else low)
        self._low = low
        self._high = high
        self._reverse = reverse
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        found: list[tuple[bytes, bytes]] = []
        size = count = 0
        for key, value in self._items:
            if key >= self._high:
                if self._reverse:
                    continue  # it begins with the end itself, if that is a key
                break
            if key < self._low:
                break
            if value[1 : _HEAD.size] < self._number:
                found.append((key, value[_HEAD.size :]))
            size += len(value)
            count += 1
            if count >= limit or size > limit * ROOM_BYTES:
                return found
        else:
            raise unreadable()
        self.done = True
        return found


class MergedScan:
    """Two scans of one range as one. Where both have a key, the upper one's value counts; an empty one hides the key.

    Args:
        lower, upper: hand out their keys in the same order.
    """

    __slots__ = ("_buffers", "_reverse", "_scans", "done")

    def __init__(self, lower: Readable, upper: Readable, *, reverse: bool) -> None:
        self._scans = (lower, upper)
        self._buffers: list[list[tuple[bytes, bytes]]] = [[], []]
        self._reverse = reverse
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """As `Scan.fetch`; up to twice as many pairs."""
        buffers, reverse = self._buffers, self._reverse
        ends = []
        for number, scan in enumerate(self._scans):
            if not buffers[number] and not scan.done:
                buffers[number] = scan.fetch(limit)
            if not scan.done:
                if not buffers[number]:
                    return []
                ends.append(buffers[number][-1][0])
        if ends:
            # Behind the nearer end the other scan may still have something.
            end = max(ends) if reverse else min(ends)
            ready = [[pair for pair in pairs if (pair[0] >= end if reverse else pair[0] <= end)] for pairs in buffers]
            self._buffers = [pairs[len(some) :] for pairs, some in zip(buffers, ready, strict=True)]
        else:
            ready, self._buffers, self.done = buffers, [[], []], True
        lower, upper = ready
        if not upper:
            return lower
        merged = {**dict(lower), **dict(upper)}
        return [(key, merged[key]) for key in sorted(merged, reverse=reverse) if merged[key]]

    def fetch_rows(self, limit: int, decode: Callable[[bytes], list[Any]]) -> list[list[Any]]:
        """As `Scan.fetch_rows`."""
        return [decode(value) for _, value in self.fetch(limit)]


def in_memory(writes: MutableMapping[bytes, Write]) -> dict[bytes, Write]:
    """The part that is a dict: all of it, as a rule."""
    if isinstance(writes, dict):
        return writes
    assert isinstance(writes, SpilledWrites)
    return writes.memory


def unreadable() -> OSError:
    """RocksDB's iterators just end where they cannot read on."""
    return OSError("what a transaction has written cannot be read again")


def _remove(database: Any, path: Path, process: int) -> None:
    """The files of a transaction that has ended. A copy of the process has the same objects, and must not do it."""
    if os.getpid() == process:
        Thread(target=_close, args=(database, path)).start()  # RocksDB writes what it has before it closes


def _close(database: Any, path: Path) -> None:
    database.close()
    shutil.rmtree(path, ignore_errors=True)
