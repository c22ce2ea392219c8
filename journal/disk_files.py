"""Small files on a `Disk` that are read and replaced as a whole, and the treatment of I/O errors."""

from __future__ import annotations

import errno
import zlib
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

import msgspec

from journal.environment import Disk
from journal.errors import CorruptData, NodeFatal

DISK_FULL = (errno.ENOSPC, errno.EDQUOT)
UNREADABLE = (errno.EIO, errno.EBADMSG, getattr(errno, "EUCLEAN", errno.EIO))
"""The errors with which a disk or a file system reports that it has lost the data."""
CHECKSUM_BYTES = 4


@contextmanager
def fatal_io(failure: str) -> Iterator[None]:
    """Convert an OSError into a NodeFatal whose message begins with `failure`."""
    try:
        yield
    except OSError as error:
        raise NodeFatal(f"{failure}: {error}") from error


@contextmanager
def reading(path: str) -> Iterator[None]:
    """Convert an `UNREADABLE` error into CorruptData. Other errors say nothing about the file, and are passed on."""
    try:
        yield
    except OSError as error:
        if error.errno not in UNREADABLE:
            raise
        raise CorruptData(f"{path} cannot be read: {error.strerror}") from error


def read_file(disk: Disk, path: str) -> bytes:
    """Return the content of a file. Raises OSError."""
    with closing(disk.open(path)) as file:
        return file.read(file.size(), 0)


def write_file(disk: Disk, path: str, content: bytes) -> None:
    """Create or replace a file atomically and durably. Raises OSError."""
    # The content is durable before it gets the name, or a crash could leave an empty file under that name.
    with closing(disk.open(f"{path}.tmp", create=True)) as file:
        file.truncate(0)  # an interrupted attempt may have left a longer file
        file.write(content, 0)
        file.fsync()
    disk.rename(f"{path}.tmp", path)
    disk.fsync_directory(path.rpartition("/")[0])


def remove_durably(disk: Disk, path: str) -> None:
    """Remove a file, if it exists, so that no crash brings it back. Raises NodeFatal.

    A log segment that came back could follow a gap or a torn write, and both count as corruption.
    """
    with fatal_io(f"cannot remove {path}"):
        with suppress(FileNotFoundError):
            disk.remove(path)
        disk.fsync_directory(path.rpartition("/")[0])


def encode_checked(value: object) -> bytes:
    """Encode a value as a CRC-32 followed by msgpack."""
    data = msgspec.msgpack.encode(value)
    return zlib.crc32(data).to_bytes(CHECKSUM_BYTES, "little") + data


def read_checked[Content](disk: Disk, path: str, model: type[Content]) -> Content:
    """Read a file that holds the result of `encode_checked`. Raises CorruptData or OSError."""
    with reading(path):
        return decode_checked(path, read_file(disk, path), model)


def decode_checked[Content](path: str, content: bytes, model: type[Content]) -> Content:
    """Decode the result of `encode_checked`. Raises CorruptData, whose message names `path`."""
    data = content[CHECKSUM_BYTES:]
    if content[:CHECKSUM_BYTES] != zlib.crc32(data).to_bytes(CHECKSUM_BYTES, "little"):
        raise CorruptData(f"{path} at offset 0: checksum mismatch")
    try:
        return msgspec.msgpack.decode(data, type=model)
    except msgspec.MsgspecError as error:
        raise CorruptData(f"{path} at offset 0: could not be decoded: {error}") from error
