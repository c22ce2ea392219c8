"""The Raft snapshot, which records the state before the first entry that the Raft log retains.

It is tiny, because the data itself is in the event log. It holds the last applied Raft index, and the position, commit
timestamp, hash chain value and membership at that index. It is written durably and atomically, after the event log is
fsynced and before the Raft log is compacted. On restart, it proves that there is no gap between the two logs.
"""

from __future__ import annotations

import zlib

import msgspec

from journal.configuration import Configuration
from journal.environment import Disk
from journal.errors import CorruptData, NodeFatal

FORMAT_VERSION = 1
_NAME = "snapshot"
_PREFIX_BYTES = 8


class Snapshot(msgspec.Struct, array_like=True):
    """The Raft snapshot: an applied Raft index, with the last event and the membership as of that index.

    It holds no table data, only the event's position, commit timestamp and hash. The data is in the event log.
    """

    version: int
    raft_index: int
    position: int
    commit_ts: int
    hash: bytes
    members: list[str]
    """Member names, for human readers only. See `configuration`."""
    configuration: Configuration = Configuration()
    """Empty in snapshots of older versions, whose members never changed."""


NOTHING = Snapshot(FORMAT_VERSION, 0, 0, 0, b"", [])


def save_snapshot(disk: Disk, directory: str, snapshot: Snapshot) -> None:
    """Replace the snapshot file atomically and durably. Raises NodeFatal."""
    path = f"{directory}/{_NAME}"
    data = msgspec.msgpack.encode(snapshot)
    try:
        file = disk.open(f"{path}.tmp", create=True)
        try:
            file.truncate(0)
            file.write(len(data).to_bytes(4, "little") + _checksum(data) + data, 0)
            file.fsync()
        finally:
            file.close()
        disk.rename(f"{path}.tmp", path)
        disk.fsync_directory(directory)
    except OSError as error:
        raise NodeFatal(f"cannot write {path}: {error}") from error


def load_snapshot(disk: Disk, directory: str) -> Snapshot:
    """Read the snapshot, or return `NOTHING` if none has been written yet. Raises CorruptData."""
    path = f"{directory}/{_NAME}"
    try:
        file = disk.open(path)
    except FileNotFoundError:
        return NOTHING
    try:
        content = file.read(file.size(), 0)
    finally:
        file.close()
    data = content[_PREFIX_BYTES : _PREFIX_BYTES + int.from_bytes(content[:4], "little")]
    if content[4:_PREFIX_BYTES] != _checksum(data):
        raise CorruptData(f"{path} at offset 0: checksum mismatch")
    try:
        snapshot = msgspec.msgpack.decode(data, type=Snapshot)
    except msgspec.MsgspecError as error:
        raise CorruptData(f"{path} at offset 0: could not be decoded: {error}") from error
    if snapshot.version != FORMAT_VERSION:
        raise CorruptData(f"{path}: format {snapshot.version}, expected {FORMAT_VERSION}")
    return snapshot


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4, "little")
