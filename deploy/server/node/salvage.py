"""`boreal data salvage`: creates a new data directory from what is sound in that of a node that cannot start.

    storage view, if it is sound ──────────────┐
    base snapshot, or nothing ─────────────────┼─ + the readable events that follow ─▶ the one that gets furthest
    readable keys of a damaged storage view ───┘

Everything is copied first, because opening a log or a RocksDB database changes its files. The result is what a restore
to the position of a base snapshot leaves: tables, and an empty journal on a new timeline.
"""

from __future__ import annotations

import errno
import os
import shutil
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field, replace
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from deploy.server.backup.listing import exact_time
from deploy.server.backup.restore import begin_event_log, unfinished
from deploy.server.config import Config
from deploy.server.data.disk_space import DiskSpace
from deploy.server.data.restored_ranges import map_writes
from deploy.server.data.view_consumer import archive_of
from deploy.server.data.view_rebuild import BASE_NAME, REBUILT_NAME, REPLACED_NAME, VIEW_NAME
from deploy.server.data_directory import DataDirectoryInUse, holder, lock
from deploy.server.keys.directory import kms_key_of, unlock, unlock_for_command
from deploy.server.node.member import replica_settings
from frontend.sql.ddl.maintenance.integrity import check_integrity
from frontend.sql.system_catalog.object_ddl import qualified_name
from journal.errors import BorealError, CorruptData, DamagedHistory
from journal.event import HASH_BYTES, Event
from journal.log.checkpoint import load_checkpoint
from journal.log.event_log import FIRST_LSN
from journal.log.event_records import KIND_HEADER, events_of
from journal.log.event_segments import SegmentHeader
from journal.log.segment import sound_records
from journal.log.timelines import Timelines, load_timelines
from journal.runtime import survivor
from journal.runtime.host import SystemDisk
from journal.runtime.recovery import restore_small_files
from journal.runtime.restore_bootstrap import begin_cluster
from storage.base_snapshot import copy_durably
from storage.catalog.objects import Table
from storage.comparison import apply_all
from storage.encoding import keys
from storage.encoding.bounds import Bounds
from storage.file_check import check_files, stored_frontier
from storage.salvage import copy_readable, fill_gaps, make_consistent, rebuild_manifest
from storage.view import Frontier, StorageView

_SCRATCH_NAME = "salvage"
_COPY_BYTES = 1 << 20
_SECTOR_BYTES = 4096


class SalvageError(BorealError):
    """A data directory cannot be salvaged. It is unchanged."""

    sqlstate = "55000"
    next_step = ""


@dataclass
class Salvaged:
    """A new data directory.

    Attributes:
        position, commit_ts: Position and commit timestamp (µs) of the last transaction that it has.
        damage: What was wrong with the old files.
        losses: What is or may be missing or outdated. It is empty if every commit has been saved.
        repairs: What must be done in the new database.
    """

    position: int = 0
    commit_ts: int = 0
    kms_key: str = ""
    damage: list[str] = field(default_factory=list)
    losses: list[str] = field(default_factory=list)
    repairs: list[str] = field(default_factory=list)


class _Tables(NamedTuple):
    """A closed storage view in the scratch directory, with the gaps that it has had."""

    path: Path
    frontier: Frontier
    gaps: tuple[Bounds, ...] = ()


def salvage(source: Path, config: Config) -> Salvaged:
    """Create the configured data directory, for a single node, from the stopped node's directory `source`.

    After a failure or a crash, no node starts in the new directory, and the call can be repeated.

    Raises:
        SalvageError: Nothing can be saved.
        BorealError, OSError: The source is in use, or the new directory is not empty or cannot be written.
    """
    directory = Path(config.node.data_directory)
    if directory.resolve().is_relative_to(source.resolve()):
        raise SalvageError(f"{directory} is inside the old data directory; choose a directory next to it")
    unlock_for_command(source)
    if holder(source) is not None:
        raise DataDirectoryInUse(source)
    if not any((source / name).is_dir() for name in ("journal", VIEW_NAME, REBUILT_NAME, BASE_NAME)):
        raise SalvageError(f"{source} has neither a journal nor tables; name a member's data directory with --from")

    result = Salvaged(kms_key=config.encryption.kms_key or kms_key_of(source))
    directory.mkdir(0o700, parents=True, exist_ok=True)
    unlock(directory, result.kms_key)
    with lock(directory), unfinished(directory):
        (scratch := directory / _SCRATCH_NAME).mkdir()
        work = _Salvage(source, scratch, config, result)
        work.best_tables().path.rename(directory / VIEW_NAME)
        with closing(StorageView(directory / VIEW_NAME)) as view:
            work.describe_integrity(view)
            result.position, result.commit_ts, _ = view.frontier
            # The old hash chain may be unknown, and no other directory must be taken for a continuation of this one.
            header = SegmentHeader(0, 1, result.position + 1, result.commit_ts, os.urandom(HASH_BYTES), 0, 0, FIRST_LSN)
            log, journal = begin_event_log(config, header), str(directory / "journal")
            used_us, writes = max(result.commit_ts, time.time_ns() // 1000), map_writes(view, {})
            view.apply(begin_cluster(SystemDisk(), journal, log, work.timelines, "", [], "", used_us, writes))
        shutil.rmtree(scratch)
        copy_durably(directory / VIEW_NAME, directory / BASE_NAME)
    return result


class _Salvage:
    """Examines copies of the old files, and describes what it finds in `result`."""

    def __init__(self, source: Path, scratch: Path, config: Config, result: Salvaged) -> None:
        self._source = source
        self._scratch = scratch
        self._result = result
        self._journal = scratch / "journal"
        self._last_known = 0  # the highest position that any file mentions
        self._journal_end: int | None = None  # None unless both logs are sound
        self._has_losses_in_tables = False
        self._relisted: list[str] = []  # the databases whose MANIFEST has been rebuilt
        self.timelines = Timelines()
        self._read_journal(config)

    def _note_damage(self, error: object) -> None:
        text = str(error).replace(str(self._scratch), str(self._source))
        if text not in self._result.damage:
            self._result.damage.append(text)

    def _read_journal(self, config: Config) -> None:
        """Copy the journal, and add the commits that only its Raft log has to the copy of its event log."""
        if not any((self._source / "journal").glob("*/*.log")):
            self._note_damage(f"{self._source / 'journal'} is missing or empty")
            return
        shutil.copytree(self._source / "journal", self._journal, copy_function=_copy_readable_sectors)
        has_raft_log = any(self._journal.glob("raft/*.log"))
        try:
            restore_small_files(SystemDisk(), str(self._journal), load_checkpoint(SystemDisk(), str(self._journal)))
            self.timelines = load_timelines(SystemDisk(), str(self._journal / "events"))
            settings = replace(replica_settings(config, DiskSpace(self._scratch, None)), directory=str(self._journal))
            survivor.complete_events(SystemDisk(), settings)
        except (CorruptData, DamagedHistory) as error:
            self._note_damage(error)
            has_raft_log = False
        self._last_known = max((event.position for event in self._events() if not event.more), default=0)
        if has_raft_log:
            self._journal_end = survivor.survey(SystemDisk(), settings)[0]
            self._last_known = max(self._last_known, self._journal_end)

    def _events(self) -> Iterator[Event]:
        """Yield the events and parts that can be read, in order."""
        for path in sorted(self._journal.glob("events/events-*.log")):
            with closing(SystemDisk().open(str(path))) as file:
                end = 0
                for record in sound_records(file, str(path), int(path.stem.partition("-")[2])):
                    if record.offset != end:
                        self._note_damage(f"{path} at offset {end}: {record.offset - end} bytes are damaged")
                    end = record.end
                    if record.kind != KIND_HEADER:
                        yield from events_of(str(path), record, b"")

    def _following(self, frontier: Frontier) -> Iterator[Event]:
        """Yield the events and parts that continue a storage view without a gap. The last may be incomplete."""
        position, part = frontier.position + 1, 0
        for event in self._events():
            if event.position == frontier.position and event.commit_ts != frontier.commit_ts:
                self._note_damage(f"the journal has another transaction at position {event.position} than the tables")
                self._journal_end = None
                return
            if event.position > frontier.position:
                if (event.position, event.part) != (position, part) or event.commit_ts <= frontier.commit_ts:
                    return
                yield event
                position, part = (position, part + 1) if event.more else (position + 1, 0)

    def _advance(self, path: Path) -> Frontier:
        """Apply the complete events that follow a closed storage view, which is created if necessary."""
        with closing(StorageView(path)) as view:
            last = max((event.position for event in self._following(view.frontier) if not event.more), default=0)
            apply_all(view, takewhile(lambda event: event.position <= last, self._following(view.frontier)))
            return view.frontier

    def _copy_tables(self, name: str) -> Path | None:
        """Copy a RocksDB database, and return the copy if its frontier can be read."""
        path = self._scratch / name
        if not (self._source / name).is_dir():
            return None
        shutil.copytree(self._source / name, path, copy_function=_copy_readable_sectors)
        try:
            try:
                frontier = stored_frontier(path)
            except CorruptData as error:
                self._note_damage(error)
                if ".sst" in str(error):
                    return None
                rebuild_manifest(path)
                self._relisted.append(name)
                frontier = stored_frontier(path)
        except CorruptData as error:
            self._note_damage(f"{self._source / name}: {error}")
            return None
        self._last_known = max(self._last_known, frontier.position)
        return path

    def best_tables(self) -> _Tables:
        """Return the newest tables that can be made. Raises SalvageError."""
        # Each set of tables is checked, and brought forward with the readable events. The empty name stands for a
        # replay of the journal from its start.
        sound, damaged = list[_Tables](), list[Path]()
        for name in (REBUILT_NAME, VIEW_NAME, REPLACED_NAME, BASE_NAME, ""):
            path = self._copy_tables(name) if name else self._scratch / "replayed"
            if path is None:
                continue
            try:
                for _ in check_files(path) if name else ():
                    pass
                sound.append(_Tables(path, self._advance(path)))
            except CorruptData as error:
                self._note_damage(error)
                damaged += [path] if name else []

            # Tables that reach the last known position end the search. A rebuilt view does not, because the storage
            # view has yet to be opened, and may know a later position.
            if sound and name != REBUILT_NAME and sound[-1].frontier.position >= self._last_known > 0:
                break

        # A damaged view may be newer than every sound one. Its readable keys are then used, and the gaps are filled
        # from the best sound tables.
        best = older = max(sound, key=lambda each: each.frontier.position, default=_Tables(Path(), Frontier(0, 0)))
        for path in damaged:
            if stored_frontier(path).position > best.frontier.position:
                best = self._patched(path, older) or best
        if not best.frontier.position:
            raise SalvageError(
                f"nothing in {self._source} can be saved, so restore a backup: {'; '.join(self._result.damage)}"
            )
        self._describe_losses(best, older, make_consistent(best.path))
        return best

    def _patched(self, damaged: Path, older: _Tables) -> _Tables | None:
        """Return the readable part of a damaged storage view, or None if that is of no use."""
        path, advanced = damaged.with_name(f"{damaged.name}-readable"), damaged.with_name(f"{damaged.name}-advanced")
        try:
            gaps = tuple(copy_readable(damaged, path))
            with closing(StorageView(path)) as view:
                if older.frontier.position:
                    with closing(StorageView(older.path)) as other:
                        fill_gaps(view, other, gaps)
                tables = _Tables(path, view.frontier, gaps)
        except CorruptData as error:
            self._note_damage(f"{damaged}: {error}")
            return None
        shutil.rmtree(damaged)
        if tables.frontier.position >= self._last_known:
            return tables
        try:
            shutil.copytree(path, advanced)
            return _Tables(advanced, self._advance(advanced), gaps)
        except CorruptData as error:  # an event changes a part of a lost row
            self._note_damage(error)
            return tables

    def _describe_losses(self, best: _Tables, older: _Tables, lacking: set[int]) -> None:
        """Add to the result a sentence about each thing that the saved tables lack, or may lack.

        Args:
            older: The sound tables from which the gaps in `best` were filled. Their position is 0 if there are none.
            lacking: The storage IDs of the tables that have lost rows with unreadable large values.
        """
        # Transactions are certainly missing if a file mentions a later position. They may be missing unless both logs
        # are sound and end at this position.
        losses, (position, commit_ts, _) = self._result.losses, best.frontier
        after = f"after position {position} ({exact_time(commit_ts)})"
        if self._last_known > position:
            losses.append(f"The transactions {after} are missing, at least up to position {self._last_known}.")
        elif self._journal_end != position:
            remark = " There are none if the node last stopped cleanly." if best.path.name.startswith(VIEW_NAME) else ""
            losses.append(f"Any transactions {after} are missing.{remark}")
        if any(best.path.name.startswith(name) for name in self._relisted):
            losses.append("The list of table files was lost. If one of them is lost too, rows are missing or outdated.")

        # The key ranges that could not be read are reported by the names of the tables in them.
        fate = "are missing"
        if older.frontier.position:
            fate = f"are as of position {older.frontier.position} ({exact_time(older.frontier.commit_ts)}), or missing"
        with closing(StorageView(best.path)) as view:
            for catalog in view.catalogs.by_database.values():
                where = f"in database {catalog.database.name}"
                for table in catalog.all_of(Table):
                    name = f"table {qualified_name(catalog, table)} {where}"
                    if _has_gap(best.gaps, keys.prefix(table.storage, 0)):
                        losses.append(f"Some rows of {name} could not be read, and {fate}.")
                    if table.storage in lacking:
                        losses.append(f"Some rows of {name} are missing, because their large values could not be read.")
                if _has_gap(best.gaps, keys.large_objects_prefix(catalog.database.oid)):
                    losses.append(f"If there were large objects {where}, some parts could not be read, and {fate}.")

        self._has_losses_in_tables = bool(best.gaps or lacking)
        if losses and (address := archive_of(self._source)):
            losses.append(f"The archive {address} may have more; see `boreal data restore --help`.")

    def describe_integrity(self, view: StorageView) -> None:
        """Name the indexes and constraints that the lost rows have broken."""
        if self._has_losses_in_tables:
            integrity, repairs = check_integrity(view, self._scratch / "keys"), self._result.repairs
            repairs += [
                f"In database {name}, run: REINDEX TABLE {table};" for name, table in integrity.tables_to_reindex
            ]
            if any("entry" not in problem for *_, problem in integrity.counts):
                repairs.append("Some rows violate constraints. `boreal data verify` lists them.")


def _has_gap(gaps: tuple[Bounds, ...], prefix: bytes) -> bool:
    return any(gap.overlaps(Bounds(prefix, keys.successor(prefix))) for gap in gaps)


def _copy_readable_sectors(source: str, target: str) -> None:
    """Copy a file, with zeros in place of the sectors that the disk cannot read. Their checksums then fail."""

    def read(offset: int, size: int) -> bytes:
        try:
            return os.pread(file.fileno(), size, offset)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
        if size <= _SECTOR_BYTES:
            return bytes(size)
        return b"".join(
            read(at, min(_SECTOR_BYTES, offset + size - at)) for at in range(offset, offset + size, _SECTOR_BYTES)
        )

    with open(source, "rb") as file, open(target, "wb") as copy:
        size_bytes = os.fstat(file.fileno()).st_size
        for offset in range(0, size_bytes, _COPY_BYTES):
            copy.write(read(offset, min(_COPY_BYTES, size_bytes - offset)))
