"""The base, for members that need events which nobody has any more.

    feed refused: the journal begins later everywhere
      ─▶ ask for the base ─▶ where the sender's event log begins ─▶ files in pieces, each file with its hash
      ─▶ all of it durable ─▶ the mark `received` ─▶ BaseReceived: the node starts again
    next start ─▶ the event log begins there ─▶ the rest comes by a feed, as ever

What is in the files only the composition root knows (`storage.base_snapshot`); a witness asks for none. Here they are bytes in a directory, which nobody
changes while it is lent. What has come is of no use before the mark is there, and is begun anew after a crash. The mark goes last, when everything is
in its place (`deploy.data.view_consumer`), so that a crash in between repeats that.

The chain's value at the beginning is the sender's word. Everything behind it is verified, and the view finds out whether the base belongs to
the same history.
"""

from __future__ import annotations

import enum
import hashlib
import zlib
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager
from typing import Protocol

import msgspec

from journal.environment import Disk, DiskFile
from journal.errors import CorruptData, RestartWanted
from journal.log.event_segments import SegmentHeader

PIECE_BYTES = 128 << 10
RECEIVED_NAME = "received"
RECEIVED_FILES_NAME = "base.received"
_CHECKSUM_BYTES = 4


class BaseWanted(enum.IntEnum):
    """What a member asks for."""

    NOTHING = 0
    BEGINNING = 1
    """Of a witness: it has no tables."""
    FILES = 2


class BasePiece(msgspec.Struct, array_like=True, tag=4):
    """The next bytes of a file. `sha256` is of the whole file, and comes with its last bytes."""

    name: str
    data: bytes
    sha256: bytes = b""


class BaseEnd(msgspec.Struct, array_like=True, tag=5):
    """That was all. `beginning` is the header of the sender's oldest segment."""

    beginning: SegmentHeader


class BaseReceived(RestartWanted):
    """The base is here. The node has to start again, and begins with it."""


class BaseKeeper(Protocol):
    """Who has a base: the composition root."""

    def lend(self) -> AbstractAsyncContextManager[str]:
        """Its directory, in which nothing changes meanwhile; nor are events removed from the journal. Raises BorealError if there is none."""
        ...


def read_base(disk: Disk, directory: str) -> Iterator[BasePiece]:
    """All files, piece by piece."""
    for name in disk.names(directory):
        file = disk.open(f"{directory}/{name}")
        try:
            digest, offset, size = hashlib.sha256(), 0, file.size()
            while True:
                data = file.read(PIECE_BYTES, offset)
                digest.update(data)
                offset += len(data)
                if offset >= size:
                    yield BasePiece(name, data, digest.digest())
                    break
                if not data:
                    raise CorruptData(f"{directory}/{name} became shorter while it was sent")
                yield BasePiece(name, data)
        finally:
            file.close()


class BaseWriter:
    """Writes what comes into a directory, which is emptied first."""

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk = disk
        self._directory = directory
        disk.make_directory(directory)
        for name in disk.names(directory):
            disk.remove(f"{directory}/{name}")
        self._name = ""
        self._file: DiskFile | None = None
        self._size = 0
        self._digest = hashlib.sha256()

    def write(self, piece: BasePiece) -> None:
        """The next one. Raises CorruptData, OSError."""
        if self._file is None:
            if not piece.name or "/" in piece.name or piece.name.startswith("."):
                raise CorruptData(f"the base has a file of the name {piece.name!r}")
            self._name, self._size, self._digest = piece.name, 0, hashlib.sha256()
            self._file = self._disk.open(f"{self._directory}/{piece.name}", create=True)
        elif piece.name != self._name:
            raise CorruptData(f"file {self._name} of the base has no end")
        self._file.write(piece.data, self._size)
        self._size += len(piece.data)
        self._digest.update(piece.data)
        if piece.sha256:
            if piece.sha256 != self._digest.digest():
                raise CorruptData(f"file {self._name} of the base is not what was sent")
            self._file.synchronize()
            self.close()

    def close(self) -> None:
        """Let go of the file that is being written."""
        if self._file is not None:
            self._file.close()
            self._file = None

    def finish(self) -> None:
        """Everything is here: make the names durable. Raises CorruptData, OSError."""
        if self._file is not None:
            raise CorruptData(f"file {self._name} of the base has no end")
        self._disk.synchronize_directory(self._directory)


def write_received(disk: Disk, directory: str, beginning: SegmentHeader) -> None:
    """Have the next start begin with what was received. Raises OSError."""
    data = msgspec.msgpack.encode(beginning)
    path = f"{directory}/{RECEIVED_NAME}"
    file = disk.open(f"{path}.tmp", create=True)
    try:
        file.truncate(0)
        file.write(zlib.crc32(data).to_bytes(_CHECKSUM_BYTES, "little") + data, 0)
        file.synchronize()
    finally:
        file.close()
    disk.rename(f"{path}.tmp", path)
    disk.synchronize_directory(directory)


def read_received(disk: Disk, directory: str) -> SegmentHeader | None:
    """Where the event log is to begin, if something was received. Raises CorruptData."""
    path = f"{directory}/{RECEIVED_NAME}"
    if RECEIVED_NAME not in disk.names(directory):
        return None
    file = disk.open(path)
    try:
        content = file.read(file.size(), 0)
    finally:
        file.close()
    data = content[_CHECKSUM_BYTES:]
    if content[:_CHECKSUM_BYTES] != zlib.crc32(data).to_bytes(_CHECKSUM_BYTES, "little"):
        raise CorruptData(f"{path} at offset 0: checksum mismatch")
    return msgspec.msgpack.decode(data, type=SegmentHeader)
