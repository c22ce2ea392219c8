"""The layout of row versions in RocksDB, and the detection of corruption.

A stored key is the storage key followed by the inverted commit timestamp (2^64 - 1 - ts, big-endian). All versions of a
key are therefore adjacent, newest first, and the version that a snapshot sees is the first at or after key +
inverted(snapshot). An empty value is a tombstone.

**Bounded seeks.** RocksDB steps over deleted keys until it finds a live one, however far beyond the wanted keys that
is. An iterator that serves many reads cannot have bounds, so it gives up after `SKIPPED_MAX` of them (`LIMITED`). The
read then continues with an iterator that ends where its keys end (`iterator_below`).
"""

from __future__ import annotations

import errno
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from rocksdict import ReadOptions

from journal.errors import CorruptData, NodeFatal
from storage.encoding import keys

VERSION_LENGTH = 8

_U64 = struct.Struct(">Q")
_MAXIMUM = 0xFFFFFFFFFFFFFFFF

SENTINEL = b"\xff" * 24
"""The last key of every storage view. A scan that ends without reaching it has hit a read error."""

DIRECT_LOAD_SUFFIX = b"\xff" * 8
"""The version suffix of timestamp 0, used for directly loaded rows (see `storage.mvcc.staged_writes`)."""

HISTORY_PREFIX = keys.prefix(0, 7)
"""Key prefix of the history store (see `storage.mvcc.history_store`)."""

VALUES_PREFIX = keys.prefix(0, 32)
"""Key prefix of large values (see `storage.mvcc.value_store`)."""

AREAS = (b"", HISTORY_PREFIX, VALUES_PREFIX)
"""What may precede a table's keys. Code that deletes or copies a key range must do so under each."""

SKIPPED_MAX = 32
_ENDED_EARLY = "before the end of the view"

FILTERED_LENGTH = keys.PREFIX_LENGTH + 16
"""How many leading bytes of each stored key are in its file's Bloom filter: those of a key that is one uuid."""


def read_options(*, skipped_max: int = 0, uses_filters: bool = False) -> ReadOptions:
    """Build the options of an iterator. A `skipped_max` of 0 means no limit."""
    options = ReadOptions()
    options.set_max_skippable_internal_keys(skipped_max)
    options.set_total_order_seek(not uses_filters)
    return options


LIMITED = read_options(skipped_max=SKIPPED_MAX)
FILTERED = read_options(skipped_max=SKIPPED_MAX, uses_filters=True)
"""Like `LIMITED`, but a seek is right only about keys that share their first `FILTERED_LENGTH` bytes with its own."""


class DamagedView(CorruptData):
    """A file of a storage view is corrupt or unreadable. If that is confirmed, the storage view is rebuilt."""

    next_step = "Start the node again. It rebuilds damaged tables, and keeps the old files until then."

    @property
    def is_proven(self) -> bool:
        """Check whether RocksDB reported corruption (a checksum mismatch), which the reader cannot have caused."""
        return is_corruption(self)

    @property
    def may_be_transient(self) -> bool:
        """Check whether the error may be that of a single read, so that the files may still be sound."""
        return not self.is_proven and ("IO error" in str(self) or _ENDED_EARLY in str(self))


class ViewUnavailable(NodeFatal):
    """A storage view cannot be opened because of a lock, a permission, a shortage or a failed read. It is unchanged."""

    next_step = "Nothing has been deleted. Remove the cause, and start the node again."


def is_corruption(error: BaseException) -> bool:
    """Check whether an error of RocksDB, which has no error codes, proves that a file is wrong or missing."""
    text = str(error)
    if "IO error" in text:  # RocksDB also calls it corruption if it cannot open a file, whatever the reason
        return os.strerror(errno.ENOENT) in text
    return "Corruption" in text


def is_read_error(error: BaseException) -> bool:
    """Check whether an error of RocksDB or Python comes from the disk. Only its repetition proves damage."""
    return any(os.strerror(number) in str(error) for number in (errno.EIO, errno.EBADMSG))


def failure(path: Path, error: Exception) -> NodeFatal:
    """Convert a RocksDB write error to DamagedView for corruption, or else NodeFatal (e.g. a full disk)."""
    kind = DamagedView if is_corruption(error) else NodeFatal
    return kind(f"view {path}: {error}")


def write_batch(database: Any, batch: Any) -> None:
    """Write a batch to a storage view's RocksDB database. Raise the error from `failure` if that fails."""
    try:
        database.write(batch)
    except Exception as error:  # rocksdict raises plain Exception for all errors
        raise failure(Path(database.path()), error) from error


def delete_keys(batch: Any, low: bytes, high: bytes) -> None:
    """Add to a batch the deletion of all versions and large values of the keys with low <= key < high."""
    for area in AREAS:
        batch.delete_range(area + low, area + high)


def damage(database: Any, stored: bytes) -> DamagedView:
    """Build the error for a scan that ended prematurely after the key `stored`.

    Raises DamagedView directly if rereading at that key makes RocksDB report the cause.
    """
    iterator = database.iter()
    iterator.seek(stored)
    if iterator.valid():
        iterator.next()
    check(iterator, database)
    return DamagedView(f"view {database.path()}: a scan ended in {stored[:6].hex()}, {_ENDED_EARLY}")


def iterator_below(database: Any, high: bytes) -> Any:
    """Create an iterator that ends before `high`. The caller must keep that very object alive while it is used.

    rocksdict 0.3.29 neither copies the bound nor holds a reference to it, and its lower bounds do not work.
    """
    options = read_options()
    options.set_iterate_upper_bound(high)
    return database.iter(read_opt=options)


def stored_between(database: Any, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield (stored key, value) for low <= stored key < high. Raises DamagedView."""
    iterator = iterator_below(database, high)
    iterator.seek(low)
    while (stored := iterator.key()) is not None:
        yield stored, iterator.value()
        iterator.next()
    check(iterator, database)


def versions_of(database: Any, key: bytes, snapshot: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield (stored key, value) for the versions of `key` up to `snapshot`, newest first. Raises DamagedView."""
    for pair in stored_between(database, key + inverted(snapshot), key + DIRECT_LOAD_SUFFIX + b"\0"):
        if pair[0][:-VERSION_LENGTH] != key:
            return
        yield pair


def stored_under(database: Any, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Return `stored_between` for the keys that begin with `prefix`."""
    return stored_between(database, prefix, keys.successor(prefix))


def check(iterator: Any, database: Any) -> bool:
    """Return whether an iterator without a key is at its end, and False if it has given up. Raises DamagedView."""
    try:
        iterator.status()
    except Exception as error:
        if str(error).startswith("Result incomplete"):
            return False
        raise DamagedView(f"view {database.path()}: {error}") from error
    return True


def inverted(timestamp: int) -> bytes:
    """Return the 8-byte key suffix for a commit timestamp (µs): 2^64 - 1 - timestamp, big-endian.

    The inversion makes the versions of a key sort newest first.
    """
    return _U64.pack(_MAXIMUM - timestamp)


def timestamp_of(stored_key: bytes) -> int:
    """Return the commit timestamp in the version suffix of a stored key."""
    return _MAXIMUM - int(_U64.unpack(stored_key[-8:])[0])


def newest_version(iterator: Any, database: Any, key: bytes, snapshot: int) -> tuple[int, bytes] | None:
    """Return (commit timestamp, value) of the newest version stored under `key` at `snapshot`, or None.

    A tombstone has the value b"". Does not find versions in the history store, or rows of a large transaction that are
    still in their temporary key range (`storage.mvcc.staged_writes`).
    """
    iterator.seek(key + _U64.pack(_MAXIMUM - snapshot))
    found = iterator.key()
    if found is None or found[:-8] != key:
        if found is None and not check(iterator, database):
            for stored, value in versions_of(database, key, snapshot):
                return timestamp_of(stored), value
        return None
    return _MAXIMUM - _U64.unpack(found[-8:])[0], iterator.value()


def key_of(iterator: Any, database: Any) -> bytes:
    """Return the key of an iterator that cannot be at either end of the data, or raise DamagedView."""
    key = iterator.key()
    if key is None:
        check(iterator, database)
        raise DamagedView(f"view {database.path()}: a key is missing {_ENDED_EARLY}")
    return bytes(key)
