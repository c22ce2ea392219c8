"""Temporary files, to which statements spill rows that exceed `work_mem`.

The files have no names, so unrelated processes cannot see them and nothing is left behind however the process ends: the
operating system frees the space when the last descriptor is closed.

Forked workers (`frontend.offload`) inherit the open files. A worker reads the data written before the fork, but writes
to a new file of its own, because the parent process may continue to use the original.
"""

from __future__ import annotations

import errno
import logging
import os
import pickle
import tempfile
from collections.abc import Callable
from io import FileIO
from pathlib import Path
from typing import Any, Protocol

from frontend.errors import SqlError

logger = logging.getLogger(__name__)

_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class Counts(Protocol):
    """A database's statistics on temporary files: their number and total size."""

    temporary_files: int
    temporary_bytes: int


class TemporaryFiles:
    """The settings and space accounting for all temporary files of one session.

    Args:
        directory: Directory for the files; None for the system's temporary directory.
        counts: Statistics to update when a file is closed, or None.
        require_room: Raises OSError unless this many more bytes may be written.

    Attributes:
        bytes_max: Limit on the total size of the open files (temp_file_limit); None for no limit.
        fixed_limit: A limit on the same size that no parameter changes, and its error; None for no limit.
        log_bytes_min: Files of at least this size are logged (log_temp_files); None disables logging.
        bytes: Total size of the open files.
    """

    __slots__ = ("_counts", "bytes", "bytes_max", "directory", "fixed_limit", "log_bytes_min", "require_room")

    def __init__(
        self,
        directory: Path | None = None,
        counts: Counts | None = None,
        require_room: Callable[[int], None] | None = None,
    ) -> None:
        self.require_room = require_room
        self.directory = directory
        self._counts = counts
        self.bytes_max: int | None = None
        self.fixed_limit: tuple[int, Callable[[], SqlError]] | None = None
        self.log_bytes_min: int | None = None
        self.bytes = 0

    def _take(self, size: int) -> None:
        if self.bytes_max is not None and self.bytes + size > self.bytes_max:
            raise SqlError("53400", f"temporary file size exceeds temp_file_limit ({self.bytes_max >> 10}kB)")
        if self.fixed_limit is not None and self.bytes + size > self.fixed_limit[0]:
            raise self.fixed_limit[1]()
        self.bytes += size

    def _closed(self, size: int) -> None:
        self.bytes -= size
        if self._counts is not None:
            self._counts.temporary_files += 1
            self._counts.temporary_bytes += size
        if self.log_bytes_min is not None and size >= self.log_bytes_min:
            logger.info("temporary file: size %d", size)


Place = tuple[int, int]
"""(offset, length) in bytes of data in a temporary file."""


class TemporaryFile:
    """An append-only temporary file that is deleted with this object.

    Attributes:
        size: Size in bytes.
    """

    __slots__ = ("_files", "_parts", "_process", "size")

    def __init__(self, files: TemporaryFiles) -> None:
        self._files = files
        self._parts: list[tuple[int, FileIO]] = []  # (start offset, file); several only in forked workers.
        self._process = 0
        self.size = 0

    def append(self, data: bytes | bytearray) -> Place:
        """Append `data`, and return its (offset, length).

        Raises:
            SqlError: 53400 if temp_file_limit is exceeded, 53100 if the disk is full, 58030 for other I/O errors.
        """
        if self._process != os.getpid():
            self._begin_part()
        size = len(data)
        self._files._take(size)
        begin, part = self._parts[-1]
        place = self.size
        self.size += size  # Count it even if the write fails: closing releases this amount.
        rest = memoryview(data)
        offset = place - begin
        try:
            if self._files.require_room is not None:
                self._files.require_room(size)
            while rest:
                written = os.pwrite(part.fileno(), rest, offset)
                offset += written
                rest = rest[written:]
        except OSError as error:
            raise _failure("write to", error) from error
        return place, size

    def read(self, place: int, size: int, size_min: int | None = None) -> bytes:
        """Read `size` bytes at the offset `place`.

        Args:
            size_min: If given, a read that passes the end of one `append` may return fewer bytes, but at least this
                many.

        Raises:
            SqlError: 58030 for an I/O error or a short read.
        """
        for begin, part in reversed(self._parts):
            if place >= begin:
                try:
                    data = os.pread(part.fileno(), size, place - begin)
                except OSError as error:
                    raise _failure("read", error) from error
                if len(data) < (size if size_min is None else size_min):
                    raise SqlError("58030", f"could not read a temporary file: read only {len(data)} of {size} bytes")
                return data
        raise AssertionError("no data was written at this offset")

    def store(self, value: object) -> Place:
        """Pickle and append `value`, and return the location to pass to `load`."""
        return self.append(pickle.dumps(value, pickle.HIGHEST_PROTOCOL))

    def load(self, place: Place) -> Any:
        """Return the value that `store` wrote at `place`.

        Unpickling is safe, because only this process or the one that it was forked from can have written the data.
        """
        return pickle.loads(self.read(*place))

    def _begin_part(self) -> None:
        directory = self._files.directory
        try:
            if directory is not None:
                directory.mkdir(parents=True, exist_ok=True)
            part = tempfile.TemporaryFile(buffering=0, dir=directory)  # noqa: SIM115 - it lives as long as this object
        except OSError as error:
            raise _failure("create", error) from error
        self._parts.append((self.size, part))
        self._process = os.getpid()

    def __del__(self) -> None:
        if getattr(self, "_parts", None):  # Preemption can interrupt `__init__`.
            self._files._closed(self.size)


def _failure(what: str, error: OSError) -> SqlError:
    return SqlError(
        "53100" if error.errno in _FULL else "58030",
        f"could not {what} a temporary file: {os.strerror(error.errno or 0)}",
    )
