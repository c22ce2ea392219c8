"""Sorted loads: the ascending keys of a large transaction are written to SST files, which RocksDB ingests.

    ascending keys ──▶ memtable ──256 kB: flush──▶ memtable ──the flush has ended──▶ file ──16 MB, or the end──▶ ingest

A file costs half as much as the memtable and its flush, and it has no keys of other tables, so a compaction seldom has
to rewrite it. Ingesting one blocks the event loop for a few fsyncs, which is why small loads stay in the memtable.

An ingested file is durable immediately, and may outlive earlier writes that were still in the memtable, such as the
record that makes a restart delete an uncommitted direct load (`storage.mvcc.staged_writes`). The first file is
therefore begun only after a flush. That flush also removes all overlapping keys from the memtable, for which RocksDB
would otherwise make the ingestion wait.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from rocksdict import IngestExternalFileOptions, Options, SstFileWriter, WriteBatch

from journal import system
from storage.encoding.versions import failure

LOAD_BYTES_MIN = 256 << 10
"""Size of the keys and values from which a load uses files."""

FILE_BYTES_MAX = 16 << 20
"""Size of the keys and values, before compression, at which a file is ingested."""

_EXTENSION = ".load"


class SortedLoader:
    """Writes batches of ascending keys. A *load* is a sequence of batches that ascend under one key prefix.

    Keys may be missing from the database until `finish`. All methods raise NodeFatal if writing fails.

    Args:
        database, options: The RocksDB handle, and the options with which it was opened.
        name: Distinguishes this loader's file from those of the database's other loaders.

    Attributes:
        place: The key prefix of the current load, or b"" if there is none.
    """

    def __init__(self, database: Any, options: Options, name: str) -> None:
        self._database = database
        self._options = options
        self._path = Path(database.path()) / f"{name}{_EXTENSION}"
        self._writer: Any = None
        self.place = self._greatest = b""
        self._bytes = 0  # since the beginning of the load, and later of the file
        self._is_flushing = self._is_flushed = False

    @property
    def has_pending(self) -> bool:
        """Check whether some added keys are still missing from the database."""
        return self._writer is not None

    def add(self, place: bytes, stored: Sequence[bytes], values: Sequence[bytes]) -> int:
        """Write ascending keys that begin with `place`, and return the total size of the keys and values."""
        if place != self.place or stored[0] <= self._greatest:
            self.finish()
        self.place, self._greatest = place, stored[-1]
        try:
            if self._writer is None and self._may_use_files():
                writer = SstFileWriter(self._options)
                writer.open(str(self._path))
                self._writer, self._bytes = writer, 0
            if self._writer is None:
                batch = WriteBatch(raw_mode=True)
                deque(map(batch.put, stored, values), 0)
                self._database.write(batch)
            else:
                deque(map(self._writer.__setitem__, stored, values), 0)
        except Exception as error:  # rocksdict raises plain Exception for all errors
            raise failure(self._path.parent, error) from error
        size = sum(map(len, stored)) + sum(map(len, values))
        self._bytes += size
        if self._writer is not None and self._bytes >= FILE_BYTES_MAX:
            self._ingest()
        return size

    def _may_use_files(self) -> bool:
        if self._is_flushing and not self._database.property_int_value("rocksdb.num-immutable-mem-table"):
            self._is_flushing, self._is_flushed = False, True
        elif not (self._is_flushing or self._is_flushed) and self._bytes >= LOAD_BYTES_MIN:
            self._database.flush(wait=False)
            self._is_flushing = True
        return self._is_flushed

    def _ingest(self) -> None:
        writer, self._writer = self._writer, None
        options = IngestExternalFileOptions()
        options.set_move_files(True)
        try:
            writer.finish()
            if system.IS_LINUX:
                system.read_ahead(self._path)  # `SstFileWriter` has removed the file from the page cache
            self._database.ingest_external_file([str(self._path)], options)
        except Exception as error:
            raise failure(self._path.parent, error) from error

    def finish(self) -> None:
        """End the current load, and make all its keys part of the database."""
        if self._writer is not None:
            self._ingest()
        self.discard()

    def discard(self) -> None:
        """End the current load, and delete those of its keys that are not yet part of the database."""
        self.place, self._bytes, self._is_flushing, self._is_flushed = b"", 0, False, False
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
