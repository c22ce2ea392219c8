"""The Raft snapshot, which records the state before the first entry that the Raft log retains.

It is tiny, because the data itself is in the event log. It holds the last applied Raft index, and the position, commit
timestamp, hash chain value and membership at that index. It is written durably and atomically, after the event log is
fsynced and before the Raft log is compacted. On restart, it proves that there is no gap between the two logs.
"""

from __future__ import annotations

import msgspec

from journal.configuration import Configuration
from journal.disk_files import CHECKSUM_BYTES, decode_checked, encode_checked, fatal_io, read_file, reading, write_file
from journal.environment import Disk
from journal.errors import CorruptData

FORMAT_VERSION = 1
FILE_NAME = "snapshot"
_LENGTH_BYTES = 4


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
    lsn: int = 0
    """The LSN after the event, without a timeline's offset, or 0 if it was not recorded."""
    staged_from: int = 0
    """The first Raft entry that holds a fragment of an undecided large transaction, or 0."""


NOTHING = Snapshot(FORMAT_VERSION, 0, 0, 0, b"", [])


def save_snapshot(disk: Disk, directory: str, snapshot: Snapshot) -> None:
    """Replace the snapshot file atomically and durably. Raises NodeFatal."""
    # The file begins with the length of the encoded snapshot, which does not count the checksum.
    path, content = f"{directory}/{FILE_NAME}", encode_checked(snapshot)
    with fatal_io(f"cannot write {path}"):
        write_file(disk, path, (len(content) - CHECKSUM_BYTES).to_bytes(_LENGTH_BYTES, "little") + content)


def load_snapshot(disk: Disk, directory: str) -> Snapshot:
    """Read the snapshot, or return `NOTHING` if none has been written yet. Raises CorruptData."""
    path = f"{directory}/{FILE_NAME}"
    try:
        with reading(path):
            return decode_snapshot(path, read_file(disk, path))
    except FileNotFoundError:
        return NOTHING


def decode_snapshot(path: str, content: bytes) -> Snapshot:
    """Decode the content of a snapshot file. Raises CorruptData."""
    end = _LENGTH_BYTES + CHECKSUM_BYTES + int.from_bytes(content[:_LENGTH_BYTES], "little")
    snapshot = decode_checked(path, content[_LENGTH_BYTES:end], Snapshot)
    if snapshot.version != FORMAT_VERSION:
        raise CorruptData(f"{path}: format {snapshot.version}, expected {FORMAT_VERSION}")
    return snapshot
