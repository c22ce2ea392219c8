"""Columns on disk: a Parquet file with a table's rows at one snapshot, which the journal brings up to date.

    <storage id>-<snapshot>.parquet    written and read by the DuckDB process
    <storage id>                       a `SavedColumns`, written afterwards by the node

Nothing is synced. Checksums expose what a crash or the disk has damaged, and the table is then read from the storage
view instead.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
from collections.abc import Callable
from hashlib import file_digest
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Literal
from zlib import crc32

import msgspec

from frontend.columnar.messages import ColumnFormat, Version, version_bytes
from journal.errors import CorruptData, DamagedHistory
from journal.value_chunks import ChunkAssembler
from storage.encoding import keys

if TYPE_CHECKING:
    from journal.log.lookup import ReadableLog
    from storage.view import Frontier, StorageView

JOURNAL_BYTES_MIN = 4 << 20
"""A file is discarded when the journal has grown by this or by half of the table's size, whichever is more. Reading
that much of the journal would take longer than reading the table."""
STEP_RECORDS = 64
STEP_BYTES = 64 << 10

logger = logging.getLogger(__name__)


class SavedColumns(msgspec.Struct, frozen=True):
    """The description of a file, which has a table's rows as of the event at `position`.

    Attributes:
        commit_ts: That event's commit timestamp (µs), which shows whether the journal is still the same.
        lsn: The approximate end of the journal at that time.
        layout: Must be increased when a `ColumnFormat` changes its meaning.
    """

    storage: int
    formats: frozenset[ColumnFormat]
    position: int
    commit_ts: int
    lsn: int
    layout: Literal[1]
    digest: bytes = b""

    @property
    def name(self) -> str:
        """Return the name of the Parquet file."""
        return f"{self.storage}-{self.commit_ts}.parquet"


class ColumnFiles:
    """The saved columns of a node.

    Args:
        room_bytes: Returns the free disk space beyond the node's reserve.

    Attributes:
        saved: The complete files, by storage id.
        writing: The file that is being written, if any.
    """

    def __init__(self, directory: Path, view: StorageView, log: ReadableLog, room_bytes: Callable[[], int]) -> None:
        self.directory = directory
        self.saved: dict[int, SavedColumns] = {}
        self.writing: SavedColumns | None = None
        self._view = view
        self._log = log
        self._room_bytes = room_bytes
        for name in filter(str.isdecimal, self._names()):
            try:
                data = (directory / name).read_bytes()
                if data[:4] != crc32(data[4:]).to_bytes(4):
                    raise ValueError("wrong checksum")
                saved = msgspec.msgpack.decode(data[4:], type=SavedColumns)
                self.saved[saved.storage] = saved
            except (OSError, ValueError, msgspec.DecodeError) as error:
                logger.info("the saved columns in %s cannot be used: %s", directory / name, error)

    def _names(self) -> list[str]:
        return os.listdir(self.directory) if self.directory.is_dir() else []

    def staleness(self, storage: int) -> float:
        """Return the journal's growth since a table was saved, as a share of the limit. It is inf without a file."""
        if (saved := self.saved.get(storage)) is None or saved.position < self._log.first_position:
            return math.inf
        return (self._log.written_lsn - saved.lsn) / max(
            JOURNAL_BYTES_MIN, self._view.sizes.estimate_bytes(storage) / 2
        )

    def begin(self, storage: int, formats: frozenset[ColumnFormat]) -> SavedColumns | None:
        """Reserve a file for a table's current rows. Return None during another save or if disk space is low."""
        is_busy = self.writing is not None or self._log.large_behind  # `written_lsn` lacks a queued large event
        if is_busy or self._room_bytes() < 2 * self._view.sizes.estimate_bytes(storage):
            return None
        position, commit_ts, _ = self._view.frontier
        self.writing = SavedColumns(storage, formats, position, commit_ts, self._log.written_lsn, layout=1)
        return self.writing

    async def finish(self, written: SavedColumns) -> None:
        """Record that the DuckDB process has written a file. Raises OSError."""
        saved = msgspec.structs.replace(written, digest=await self._digest(written))
        data = msgspec.msgpack.encode(saved)
        (self.directory / str(saved.storage)).write_bytes(crc32(data).to_bytes(4) + data)
        self.saved[saved.storage] = saved

    async def _digest(self, saved: SavedColumns) -> bytes:
        def read() -> bytes:
            with (self.directory / saved.name).open("rb") as file:
                return file_digest(file, "sha256").digest()

        return await asyncio.to_thread(read)

    async def changes_since(self, saved: SavedColumns, frontier: Frontier, bytes_max: int) -> list[Version] | None:
        """Return what the journal has written to a saved table up to `frontier`, in commit order.

        Return None, and forget the file, if it is damaged, or if the changes are not retained or exceed `bytes_max`.
        """
        try:
            if await self._digest(saved) != saved.digest:
                raise ValueError("wrong checksum")
            is_known = self._log.find("position", saved.position)[:2] == (saved.position, saved.commit_ts)
            if not is_known or saved.position > frontier.position:
                raise ValueError("the journal does not have their snapshot")
            return await self._read_journal(saved, frontier.position, bytes_max)
        except (OSError, ValueError, IndexError, CorruptData, DamagedHistory) as error:
            logger.info("the saved columns in %s cannot be used: %s", self.directory / saved.name, error)
            self.saved.pop(saved.storage, None)
            return None

    async def _read_journal(self, saved: SavedColumns, last: int, bytes_max: int) -> list[Version]:
        low, assembler = keys.prefix(saved.storage, 0), ChunkAssembler()
        versions: list[Version] = []
        position, after = saved.position, None
        while position < last:
            # The log may change at each await, so every step looks its place up again.
            before = after
            for found in islice(self._log.records(position + 1, after, read_bytes=STEP_BYTES), STEP_RECORDS):
                for event, _, _ in found.events():
                    if event.position == position + 1 <= last:
                        added = [
                            (event.commit_ts, key[keys.PREFIX_LENGTH :], value)
                            for key, value, _ in assembler.whole(event).writes
                            if key.startswith(low)
                        ]
                        versions += added
                        bytes_max -= sum(map(version_bytes, added))
                        position += not event.more
                after = found.place
                if position == last or len(found.record.payload) > STEP_BYTES:
                    break
            if after == before or bytes_max < 0:
                raise ValueError("the journal lacks some changes, or has too many")
            await asyncio.sleep(0)
        return versions

    def sweep(self, used: set[int]) -> None:
        """Delete the files that are stale, replaced or incomplete, and all if the disk is full.

        Args:
            used: The storage ids that tables still have. The files of others are deleted too.

        Raises:
            OSError: A file cannot be deleted.
        """
        self.saved = {
            storage: saved
            for storage, saved in self.saved.items()
            if storage in used and self.staleness(storage) < 1 and self._room_bytes() > 0
        }
        kept = {name for saved in self.saved.values() for name in (saved.name, str(saved.storage))}
        for name in {*self._names()} - kept - {self.writing.name if self.writing else ""}:
            (self.directory / name).unlink(missing_ok=True)
