"""Transfer of the base snapshot to a member that needs events which no peer retains.

    feed refused: every peer has removed the needed events
      ─▶ request the base snapshot ─▶ start of the sender's event log ─▶ files in chunks, each file with its hash
      ─▶ everything durable ─▶ marker file `received` ─▶ BaseReceived: the node restarts
    next start ─▶ the event log starts at that point ─▶ the remaining events arrive through a normal feed

Only the composition root knows the content of the files (`storage.base_snapshot`), and a witness requests none. This
module treats them as opaque files in a directory that does not change during the transfer. Received files are not used
until the marker exists, and a crash before then restarts the transfer. The marker is removed last, after everything is
installed (`deploy.server.data.view_consumer`), so a crash during installation repeats the installation.

The receiver trusts the sender's hash chain value for the start of the log. All later events are verified, and the
storage view checks whether the base snapshot belongs to the same history.
"""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Generator
from contextlib import AbstractAsyncContextManager
from typing import Protocol

import msgspec

from journal.disk_files import decode_checked, encode_checked, read_file, write_file
from journal.environment import Disk, DiskFile
from journal.errors import CorruptData, RestartWanted
from journal.log.event_segments import SegmentHeader

CHUNK_BYTES = 128 << 10
RECEIVED_NAME = "received"
RECEIVED_FILES_NAME = "base.received"
_SYNC_BYTES = 4 << 20  # one fsync for a whole large file would block the event loop for too long


class BaseWanted(enum.IntEnum):
    """The part of the base snapshot that a member requests."""

    NOTHING = 0
    BEGINNING = 1
    """Only the starting point of the event log. A witness requests this, because it has no tables."""
    FILES = 2
    SYSTEM_FILES = 3
    """The files of any base snapshot, with or without tables. A member without tables requests this."""


class BasePiece(msgspec.Struct, array_like=True, tag=4):
    """The next chunk of a file. `sha256` is the hash of the whole file and is sent with its last chunk."""

    name: str
    data: bytes
    sha256: bytes = b""


class BaseEnd(msgspec.Struct, array_like=True, tag=5):
    """The end of the transfer. `beginning` is the header of the sender's oldest segment."""

    beginning: SegmentHeader


class BaseReceived(RestartWanted):
    """The base snapshot has been received. The node must restart to install it."""


class BaseSnapshotProvider(Protocol):
    """The provider of the base snapshot, implemented by the composition root."""

    @property
    def has_tables(self) -> bool:
        """Check whether the base snapshot includes the tables, or only the system keys."""
        ...

    def lend(self, borrower: str) -> AbstractAsyncContextManager[str]:
        """Return a context manager that pins the base snapshot and yields its directory.

        While it is held, the directory does not change and no events are removed from the journal. The member
        `borrower` needs the events next, so they then stay until `end_loan`, but for a limited time.

        Raises:
            BorealError: There is no base snapshot.
        """
        ...

    def end_loan(self, borrower: str) -> None:
        """Stop keeping events for a member, if any are kept for it."""
        ...


def read_base(disk: Disk, directory: str) -> Generator[BasePiece]:
    """Yield all files of the base snapshot in chunks."""
    for name in disk.names(directory):
        file = disk.open(f"{directory}/{name}")
        try:
            # The hash marks a file's last chunk, so even an empty file is sent as one chunk.
            digest, offset, size = hashlib.sha256(), 0, file.size()
            while True:
                data = file.read(CHUNK_BYTES, offset)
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
    """Writes the received chunks of a base snapshot to a directory, which it empties first."""

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk = disk
        self._directory = directory
        disk.make_directory(directory)
        for name in disk.names(directory):  # An interrupted transfer may have left files of another snapshot.
            disk.remove(f"{directory}/{name}")
        self._name = ""
        self._file: DiskFile | None = None
        self._size = 0
        self._digest = hashlib.sha256()

    def write(self, piece: BasePiece) -> None:
        """Write the next chunk, and verify and fsync the file after its last one. Raises CorruptData or OSError."""
        # The name comes from the network, and must not lead out of the directory.
        if self._file is None:
            if not piece.name or "/" in piece.name or piece.name.startswith("."):
                raise CorruptData(f"the base snapshot contains the invalid file name {piece.name!r}")
            self._name, self._size, self._digest = piece.name, 0, hashlib.sha256()
            self._file = self._disk.open(f"{self._directory}/{piece.name}", create=True)
        elif piece.name != self._name:
            raise CorruptData(f"file {self._name} of the base snapshot is incomplete")

        self._file.write(piece.data, self._size)
        self._size += len(piece.data)
        self._digest.update(piece.data)

        if piece.sha256:
            if piece.sha256 != self._digest.digest():
                raise CorruptData(f"file {self._name} of the base snapshot has a checksum mismatch")
            self._file.fsync()
            self.close()
        elif self._size % _SYNC_BYTES < len(piece.data):  # This chunk has crossed a multiple of `_SYNC_BYTES`.
            self._file.fsync()

    def close(self) -> None:
        """Close the file that is being written."""
        if self._file is not None:
            self._file.close()
            self._file = None

    def finish(self) -> None:
        """Complete the transfer by fsyncing the directory. Raises CorruptData or OSError."""
        if self._file is not None:
            raise CorruptData(f"file {self._name} of the base snapshot is incomplete")
        self._disk.fsync_directory(self._directory)


def write_received(disk: Disk, directory: str, beginning: SegmentHeader) -> None:
    """Durably write the marker that makes the next start install the base snapshot. Raises OSError."""
    write_file(disk, f"{directory}/{RECEIVED_NAME}", encode_checked(beginning))


def read_received(disk: Disk, directory: str) -> SegmentHeader | None:
    """Return the event log's starting point from the marker, or None without a marker. Raises CorruptData."""
    path = f"{directory}/{RECEIVED_NAME}"
    if RECEIVED_NAME not in disk.names(directory):
        return None
    return decode_checked(path, read_file(disk, path), SegmentHeader)
