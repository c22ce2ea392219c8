"""Sorted loads: ascending keys of a new table or index are written to SST files, which RocksDB ingests.

    ascending keys ──▶ memtable ──256 kB: flush──▶ memtable ──the flush has ended──▶ file ──16 MB, or the end──▶ ingest

A file costs half as much as the memtable and its flush, and it has no keys of other tables, so a compaction seldom has
to rewrite it. Ingesting one blocks the event loop for a few fsyncs, which is why small loads stay in the memtable.

An ingested file is durable at once, and may thus outlive earlier writes that were still in the memtable. One of these
matters: the record that makes a restart delete an uncommitted direct load (`storage.mvcc.staged_writes`). The first
file is therefore begun only after a flush. That flush also removes all overlapping keys from the memtable, for which
RocksDB would otherwise make the ingestion wait.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from rocksdict import IngestExternalFileOptions, Options, SstFileWriter, WriteBatch

from storage.encoding.versions import failure

LOAD_BYTES_MIN = 256 << 10
"""Size of the keys and values from which a load uses files."""

FILE_BYTES_MAX = 16 << 20
"""Size of the keys and values, before compression, at which a file is ingested."""

_EXTENSION = ".load"


class SortedLoad:
    """A sequence of ascending keys under a prefix that an uncommitted transaction loads directly.

    All methods raise NodeFatal if writing fails.

    Args:
        database, options: The RocksDB handle, which already has the record of the direct load, and its options.
        place: The key prefix of the table or index.

    Attributes:
        greatest: The last stored key.
    """

    def __init__(self, database: Any, options: Options, place: bytes) -> None:
        self.place = self.greatest = place
        self._database = database
        self._options = options
        self._path = Path(database.path()) / f"{place.hex()}{_EXTENSION}"
        self._writer: Any = None
        self._bytes = 0  # since the beginning of the load, and later of the file
        self._has_asked_for_flush = self._is_flushed = False

    def add(self, stored: Sequence[bytes], values: Sequence[bytes], size: int) -> None:
        """Write ascending keys above `greatest`, with their version suffixes. Keys and values total `size` bytes."""
        self.greatest = stored[-1]
        try:
            if self._writer is None and self._may_use_files():
                self._writer, self._bytes = SstFileWriter(self._options), 0
                self._writer.open(str(self._path))
            if self._writer is None:
                batch = WriteBatch(raw_mode=True)
                deque(map(batch.put, stored, values), 0)
                self._database.write(batch)
            else:
                deque(map(self._writer.__setitem__, stored, values), 0)
        except Exception as error:  # rocksdict raises plain Exception for all errors
            raise failure(self._path.parent, error) from error
        self._bytes += size
        if self._bytes >= FILE_BYTES_MAX:
            self.finish()

    def _may_use_files(self) -> bool:
        if self._has_asked_for_flush:
            self._is_flushed = self._is_flushed or not self._database.property_int_value(
                "rocksdb.num-immutable-mem-table"
            )
        elif self._bytes >= LOAD_BYTES_MIN:
            self._database.flush(wait=False)
            self._has_asked_for_flush = True
        return self._is_flushed

    def finish(self) -> None:
        """Make all added keys part of the database."""
        writer, self._writer = self._writer, None
        if writer is not None:
            options = IngestExternalFileOptions()
            options.set_move_files(True)
            try:
                writer.finish()
                self._database.ingest_external_file([str(self._path)], options)
            except Exception as error:
                raise failure(self._path.parent, error) from error

    def discard(self) -> None:
        """Delete the keys that are not yet part of the database."""
        if self._writer is not None:
            self._writer = None
            try:
                self._path.unlink(missing_ok=True)
            except OSError as error:
                raise failure(self._path.parent, error) from error


def delete_unfinished(database: Any) -> None:
    """Delete the files that a crash has left before they were ingested. Raises OSError."""
    for path in Path(database.path()).glob(f"*{_EXTENSION}"):
        path.unlink()
