"""Sorted loads: the ascending keys of a large transaction are written to SST files, which RocksDB ingests.

    ascending keys ──▶ held ──256 kB: flush──▶ held ──the flush has ended──▶ file ──16 MB, or the end──▶ ingest

A file costs half as much as the memtable and its flush, and it has no keys of other tables, so a compaction seldom has
to rewrite it. Ingesting one blocks the event loop for a few fsyncs, which is why small loads go to the memtable.
Final keys are held back until that is decided, up to 512 kB. If some passed through the memtable, its file would span
all tables up to theirs, and make a compaction rewrite them.

An ingested file is durable immediately, and may outlive earlier writes that were still in the memtable, such as the
record that makes a restart delete an uncommitted direct load (`storage.mvcc.staged_writes`). The first file is
therefore ingested only after a flush. That flush also removes all overlapping keys from the memtable, for which RocksDB
would otherwise make the ingestion wait. A layer needs no flush: its keys are new, and a restart finds them without a
record.

A *run* is the part of a batch that belongs to one table or index, in key order. Each table and index has a loader of
its own, so the entries of an unordered index do not interrupt the ascending rows of their table.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from rocksdict import IngestExternalFileOptions, Options, SstFileWriter, WriteBatch

from journal import system
from storage.encoding import keys
from storage.encoding.versions import failure

LOAD_BYTES_MIN = 256 << 10
"""Size of the keys and values from which a load uses files."""

FILE_BYTES_MAX = 16 << 20
"""Size of the keys and values, before compression, at which a file is ingested."""

_EXTENSION = ".load"


def split_runs(ordered: Sequence[bytes]) -> Iterator[tuple[bytes, slice]]:
    """Yield the key prefix of each table or index among sorted keys, and the positions of its keys."""
    start = 0
    while start < len(ordered):
        place = ordered[start][: keys.PREFIX_LENGTH]
        end = bisect_left(ordered, True, start, key=lambda key: key[: keys.PREFIX_LENGTH] != place)
        yield place, slice(start, end)
        start = end


class SortedLoader:
    """Writes the runs of one table or index. A *load* is a sequence of runs whose keys exceed all earlier keys.

    The files of a loader therefore never overlap. Each load that is large enough doubles the size from which the
    next one uses files, so keys that only nearly ascend cause few flushes and small files.

    Keys may be missing from the database until `finish`. All methods raise NodeFatal if writing fails.

    Args:
        database, options: The RocksDB handle, and the options with which it was opened.
        name: Distinguishes this loader's file from those of the database's other loaders.
        is_layer: The keys are those of a layer.
        expected_bytes: The size of all keys and values, if it is known.

    Attributes:
        total_bytes: The size of all keys and values so far.
    """

    def __init__(
        self, database: Any, options: Options, name: str, *, is_layer: bool = False, expected_bytes: int = 0
    ) -> None:
        self._is_layer = is_layer
        self._expected_bytes = expected_bytes
        self._database = database
        self._options = options
        self._path = Path(database.path()) / f"{name}{_EXTENSION}"
        self._writer: Any = None
        self._held: list[tuple[Sequence[bytes], Sequence[bytes]]] = []
        self._greatest = b""
        self._bytes_min = LOAD_BYTES_MIN
        self.total_bytes = 0
        self._bytes = 0  # since the beginning of the load, and later of the file
        self._is_flushing = self._is_large = False

    @property
    def has_pending(self) -> bool:
        """Check whether some added keys are still missing from the database."""
        return self._writer is not None or bool(self._held)

    def add(self, stored: Sequence[bytes], values: Sequence[bytes], *, may_load: bool) -> int:
        """Write a run, to the memtable unless it `may_load`, and return the total size of its keys and values."""
        may_load = may_load and stored[0] > self._greatest and keys.is_ascending(stored)
        if not may_load:
            self.finish()
        self._greatest = max(self._greatest, stored[-1])
        try:
            if may_load and self._writer is None and self._may_use_files():
                writer = SstFileWriter(self._options)
                writer.open(str(self._path))
                self._writer, self._bytes = writer, 0
        except Exception as error:  # rocksdict raises plain Exception for all errors
            raise failure(self._path.parent, error) from error
        size = sum(map(len, stored)) + sum(map(len, values))
        self._bytes += size
        self.total_bytes += size
        self._held.append((stored, values))
        may_hold = may_load and not self._is_layer and (self._is_large or not self._expected_bytes)
        # A load that begins with a few keys is unlikely to become large.
        if self._writer is not None or not (may_hold and LOAD_BYTES_MIN // 64 <= self._bytes < 2 * LOAD_BYTES_MIN):
            self._write_held()
        if self._writer is not None and self._bytes >= FILE_BYTES_MAX:
            self._ingest()
        return size

    def _write_held(self) -> None:
        held, self._held = self._held, []
        try:
            for stored, values in held:
                if self._writer is None:
                    batch = WriteBatch(raw_mode=True)
                    deque(map(batch.put, stored, values, strict=False), 0)
                    self._database.write(batch)
                else:
                    deque(map(self._writer.__setitem__, stored, values, strict=False), 0)
        except Exception as error:
            raise failure(self._path.parent, error) from error

    def _may_use_files(self) -> bool:
        expected_bytes, database = self._expected_bytes, self._database
        if not self._is_large:
            # Moved keys may lie among others, whose readers would have to consult every small file.
            if expected_bytes < 8 * self._bytes_min if expected_bytes else self._bytes < self._bytes_min:
                return False
            self._is_large, self._is_flushing = True, not self._is_layer
            self._bytes_min *= 2
            if self._is_layer:
                return True
            database.flush(wait=False)
        elif self._has_flushed():
            return True
        # A flush of less than the file ends first.
        file_bytes = min(max(expected_bytes - self.total_bytes, self._bytes), FILE_BYTES_MAX)
        return bool(database.property_int_value("rocksdb.cur-size-all-mem-tables") < file_bytes)

    def _has_flushed(self) -> bool:
        if self._is_flushing and not self._database.property_int_value("rocksdb.num-immutable-mem-table"):
            self._is_flushing = False
        return not self._is_flushing

    def _ingest(self) -> None:
        writer, self._writer = self._writer, None
        options = IngestExternalFileOptions()
        options.set_move_files(True)
        try:
            writer.finish()
            if system.IS_LINUX:
                system.read_ahead(self._path)  # `SstFileWriter` has removed the file from the page cache
            if not self._has_flushed():
                self._database.flush(wait=True)
            self._database.ingest_external_file([str(self._path)], options)
        except Exception as error:
            raise failure(self._path.parent, error) from error

    def finish(self) -> None:
        """End the current load, and make all its keys part of the database."""
        self._write_held()
        if self._writer is not None:
            self._ingest()
        self.discard()

    def discard(self) -> None:
        """End the current load, and delete those of its keys that are not yet part of the database."""
        self._bytes, self._is_flushing, self._is_large = 0, False, False
        self._held = []
        if self._writer is not None:
            self._writer = None
            try:
                self._path.unlink()
            except OSError as error:
                raise failure(self._path.parent, error) from error


def delete_unfinished(database: Any) -> None:
    """Delete the files that a crash has left before they were ingested. Raises OSError."""
    for path in Path(database.path()).glob(f"*{_EXTENSION}"):
        path.unlink()
