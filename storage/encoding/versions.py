"""How versions of a key are stored in RocksDB, and how damage shows.

A stored key is the view key followed by the inverted commit timestamp (2^64 - 1 - ts, big-endian), so all versions of a key
are adjacent, newest first, and the version that a snapshot sees is the first at or after key + inverted(snapshot). An empty
value is a tombstone.
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Any

from journal.errors import CorruptData, NodeFatal
from storage.encoding import keys

VERSION_LENGTH = 8

_U64 = struct.Struct(">Q")
_MAXIMUM = 0xFFFFFFFFFFFFFFFF

SENTINEL = b"\xff" * 24
"""The last key of every view."""

FOUNDED = b"\xff" * 8
"""The version suffix of timestamp 0."""

PAST_PREFIX = keys.prefix(0, 7)
"""Before the stored keys of superseded versions: see storage.mvcc.version_archive."""


class DamagedView(CorruptData):
    """A view's file is not what was written, or cannot be read. The view is to be deleted and replayed."""

    @property
    def is_proven(self) -> bool:
        """Whether a checksum does not fit: then it cannot be the reader's fault."""
        return "Corruption" in str(self)


def failure(path: Path, error: Exception) -> NodeFatal:
    """What a failed write of RocksDB means: files that do not hold what they should, or a disk that takes no more."""
    kind = DamagedView if str(error).startswith("Corruption") else NodeFatal
    return kind(f"view {path}: {error}")


def damage(database: Any, stored: bytes) -> DamagedView:
    """What is wrong behind the key `stored`, where a scan ended too early."""
    iterator = database.iter()
    iterator.seek(stored)
    if iterator.valid():
        iterator.next()
    check(iterator, database)
    return DamagedView(f"view {database.path()}: a scan ended behind key {stored.hex()}, before the end of the view")


def check(iterator: Any, database: Any) -> None:
    """Raise DamagedView if the iterator is invalid for another reason than that there is nothing more."""
    try:
        iterator.status()
    except Exception as error:
        raise DamagedView(f"view {database.path()}: {error}") from error


def inverted(timestamp: int) -> bytes:
    """The version suffix of a commit timestamp (microseconds)."""
    return _U64.pack(_MAXIMUM - timestamp)


def timestamp_of(stored_key: bytes) -> int:
    """The commit timestamp of a stored key."""
    return _MAXIMUM - int(_U64.unpack(stored_key[-8:])[0])


def newest_version(iterator: Any, database: Any, key: bytes, snapshot: int) -> tuple[int, bytes] | None:
    """The newest version of `key` at `snapshot` under its own key."""
    iterator.seek(key + _U64.pack(_MAXIMUM - snapshot))
    found = iterator.key()
    if found is None or found[:-8] != key:
        if found is None:
            check(iterator, database)
        return None
    return _MAXIMUM - _U64.unpack(found[-8:])[0], iterator.value()


def key_of(iterator: Any, database: Any) -> bytes:
    """The key at an iterator behind and before which there are others."""
    key = iterator.key()
    if key is None:
        check(iterator, database)
        raise DamagedView(f"view {database.path()}: a key is missing before the end of the view")
    return bytes(key)
