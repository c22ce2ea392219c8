"""Restores a backup into a new data directory, up to a chosen event.

    base snapshot ──copy──▶ storage view ◀──later events── segments ──verify──▶ event log
                                                                └──▶ a Raft log that starts after them

Each event is verified against its record's CRC, the hash chain and its position before it is accepted. An object that
is damaged, truncated, missing or from another database therefore fails the restore with an error that names it. Until
the restore completes, a marker file prevents a node from starting in the directory.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import msgspec

from deploy.backup.create import read_mark
from deploy.backup.encryption import EncryptingTarget
from deploy.backup.journal_reader import JournalReader
from deploy.backup.listing import Segment, read_listing, short_hash
from deploy.backup.planning import Plan, RestorePoint, plan
from deploy.backup.prefetch import prefetch_objects, read_base
from deploy.backup.segments import read_segment
from deploy.backup.target import BackupError, BeforeFirstEvent, Missing
from deploy.config import Config
from deploy.data.view_consumer import BASE_NAME, VIEW_NAME
from deploy.data_directory import LOCK_NAME, RESTORING_NAME, lock, make_private
from journal.configuration import Peer
from journal.errors import CorruptData
from journal.event import Event, decode_event_head
from journal.log.event_log import EventLog
from journal.log.event_records import EVENT_PREFIX_BYTES, KIND_EVENTS, bodies_of
from journal.log.event_segments import SegmentHeader, begin_log
from journal.log.segment import Record
from journal.runtime.host import SystemDisk
from journal.runtime.restore_bootstrap import FIRST_INDEX, begin_cluster
from storage.base_snapshot import copy_durably, fsync_directory
from storage.view import StorageView

APPLY_BATCH_EVENTS = 500
WRITE_BUFFER_BYTES = 64 << 20
_MAY_BE_THERE = (LOCK_NAME, "lost+found")

Progress = Callable[[str, int, int], None]
"""Progress callback, called with (phase, bytes done, total bytes)."""


class Restored(NamedTuple):
    """The result of a restore.

    Attributes:
        first, position: Positions of the first and last restored events.
        commit_ts, hash: Commit timestamp (µs) and hash chain value of the last event.
    """

    first: int
    position: int
    commit_ts: int
    hash: str
    timeline: int


def restore(
    target: EncryptingTarget, config: Config, restore_point: RestorePoint, *, is_recent: bool, progress: Progress
) -> Restored:
    """Create the configured data directory from a backup, up to a restore point.

    Args:
        is_recent: Let the restored journal start at the base snapshot (the copy of the tables), omitting older events.

    Raises:
        BackupError: The backup is unreadable or cannot reach the restore point, the configuration does not allow a
            restore, or the directory is not empty.
        CorruptData: An object is damaged. The message names it.
        OSError, NodeFatal: The disk is full or has failed.
    """
    directory = Path(config.data_directory)
    mark = read_mark(target)
    if mark is None:
        raise BackupError(
            f"{target} holds no backup; check the path and your access to it, or run `boreal backup TARGET`"
        )
    if config.joins:
        raise BackupError(
            f"{config.name} is not a founding member: do not restore it, it gets its data from the other members"
        )
    if config.members and mark.database == config.cluster:
        raise BackupError(
            f"cluster {config.cluster!r} is the one that was backed up, and its members may still be running: give "
            "the restored cluster a name that has never been used, "
            f"with `cluster = …` in the configuration of every member"
        )
    planned = plan(read_listing(target.items("")), restore_point, is_recent=is_recent, is_witness=config.is_witness)
    directory.mkdir(0o700, parents=True, exist_ok=True)
    with lock(directory), _unfinished(directory):
        view = None if config.is_witness else _begin_view(target, directory, planned, progress)
        try:
            log = _read_events(target, config, planned, restore_point, view, progress)
        finally:
            if view is not None:
                view.close()
        founders = [Peer(each.name, each.host, each.port, each.witness) for each in config.members]
        used_us = max(planned.newest_us, time.time_ns() // 1000)
        journal = str(directory / "journal")
        begin_cluster(SystemDisk(), journal, log, mark.timelines, config.cluster, founders, config.name, used_us)
        return Restored(log.first_position, log.position, log.commit_ts, log.hash.hex(), log.timelines.number)


def restore_base_only(base: Path, source: Path, config: Config) -> None:
    """Create a single node's data directory from the base snapshot of a directory whose journal has no events yet.

    Only a restore to the very position of a base snapshot leaves such a directory. Raise like `restore`.
    """
    directory, reader = Path(config.data_directory), JournalReader(source)
    start = reader.boundary_before(reader.first_position())
    directory.mkdir(0o700)
    with _unfinished(directory):
        for name in (VIEW_NAME, BASE_NAME):
            copy_durably(base, directory / name)
        log = _begin_log(config, SegmentHeader(0, 1, start.position + 1, start.commit_ts, start.hash, 0, 0, start.lsn))
        log.close()
        used_us = max(start.commit_ts, time.time_ns() // 1000)
        begin_cluster(SystemDisk(), str(directory / "journal"), log, reader.timelines(), "", [], config.name, used_us)


@contextmanager
def _unfinished(directory: Path) -> Iterator[None]:
    """Mark the directory as being restored until the block succeeds, so that no node starts in it.

    After a failure the marker stays, and the next attempt clears the directory and starts over.
    """
    mark = directory / RESTORING_NAME
    others = sorted([path.name for path in directory.iterdir() if path.name not in _MAY_BE_THERE])
    if others and not mark.exists():
        raise BackupError(f"{directory} is not empty: it holds {others[0]}. Restore into a new or empty directory")
    mark.touch()
    fsync_directory(directory)
    for name in others:
        if (directory / name).is_dir():
            shutil.rmtree(directory / name)
    yield
    make_private(directory)
    _give_to_owner(directory)
    os.sync()  # all data must be durable before the marker is removed
    mark.unlink()
    fsync_directory(directory)


def _give_to_owner(directory: Path) -> None:
    """Transfer the restored files to the directory's owner (the node's user) when running as root."""
    if os.geteuid() != 0:
        return
    owner = directory.stat()
    for path in directory.rglob("*"):
        os.chown(path, owner.st_uid, owner.st_gid)


def _begin_view(target: EncryptingTarget, directory: Path, planned: Plan, progress: Progress) -> StorageView:
    """Create the storage view from the plan's base snapshot, or an empty one if the plan has none.

    If the restored journal will not start at position 1, also keep a copy of the base snapshot
    (`storage.base_snapshot`).
    """
    path = directory / VIEW_NAME
    if planned.base is not None:
        path.mkdir()
        read_base(target, planned.base, path, progress)
        if planned.segments[0].first > 1:
            copy_durably(path, directory / BASE_NAME)
    view = StorageView(path, write_buffer_bytes=WRITE_BUFFER_BYTES)
    if planned.base is not None and view.frontier[:2] != planned.base[:2]:
        view.close()
        raise CorruptData(f"{target}/{planned.base.folder} holds the tables at position {view.frontier.position}")
    return view


def _read_events(
    target: EncryptingTarget,
    config: Config,
    planned: Plan,
    restore_point: RestorePoint,
    view: StorageView | None,
    progress: Progress,
) -> EventLog:
    """Write the events up to the restore point to the event log and the storage view.

    Return the event log, durable and closed.
    """
    reader: _Reader | None = None
    base, segments, _ = planned
    done, total = 0, sum([segment.byte_count for segment in segments])
    while segments:
        try:
            with closing(
                prefetch_objects(target, [segment.name for segment in segments], Path(config.data_directory))
            ) as files:
                for segment, file in zip(segments, files, strict=True):
                    name = f"{target}/{segment.name}"
                    with target.content(segment.name, file) as stream:
                        header, records = read_segment(stream, name)
                        if reader is None:
                            reader = _Reader(_begin_log(config, header), view, restore_point)
                        reader.take(name, segment, records)
                    done += segment.byte_count
                    progress("events", min(done, total), total)
            break
        except Missing:
            # A concurrent backup may have merged this segment into another one, so plan again.
            position = reader.log.position if reader is not None else 0
            listing = read_listing(target.items(""))
            again = plan(listing, restore_point, is_recent=False, is_witness=config.is_witness).segments
            again = [segment for segment in again if segment.last > position]
            if set(again) & set(segments) == set(segments):
                raise
            segments = again
    assert reader is not None  # a plan always has segments
    log = reader.finish()
    if not log.position:
        raise BeforeFirstEvent("the restore point is before the start of the backup")
    if base is not None and base.position > log.position:
        raise CorruptData(f"{target}/{base.folder} is ahead of the events, which end at position {log.position}")
    return log


def _begin_log(config: Config, header: SegmentHeader) -> EventLog:
    disk, directory = SystemDisk(), str(Path(config.data_directory) / "journal" / "events")
    if header.next_position > 1:
        begin_log(disk, directory, msgspec.structs.replace(header, raft_index=FIRST_INDEX))
    return EventLog(
        disk,
        directory,
        segment_bytes=2 * config.journal_segment_bytes,
        compressed=config.journal_compressed,
    )


class _Reader:
    """Appends backup records to the event log, which verifies them, and applies their events to the storage view."""

    def __init__(self, log: EventLog, view: StorageView | None, restore_point: RestorePoint) -> None:
        self.log = log
        self._view = view
        self._restore_point = restore_point
        self._waiting: list[Event] = []

    def take(self, name: str, segment: Segment, records: Iterator[Record]) -> None:
        """Restore the next segment. Raise CorruptData, naming the segment, if it is damaged."""
        log, view = self.log, self._view
        known = view.frontier.position if view is not None else 0
        is_within = self._restore_point.includes(segment.last, segment.commit_ts)
        for record in records:
            payload = record.payload
            if not is_within or record.term <= log.position:
                payload = self._wanted(name, record)
                if not payload:
                    continue
            events = log.append_record(name, record.kind, FIRST_INDEX, payload)
            if view is not None and events[-1].position > known:
                self._apply(view, events)
        if is_within and (log.position, short_hash(log.hash)) != (segment.last, segment.after):
            raise CorruptData(f"{name} ends at position {log.position}: it is truncated or does not match its name")

    def _wanted(self, name: str, record: Record) -> bytes:
        """Return the record's encoded events that are not yet in the log and not after the restore point.

        The later parts of a multi-part event are included if its first part is.
        """
        log, restore_point = self.log, self._restore_point
        payload, wanted, offset, position = record.payload, [], 0, record.term
        for _, body in bodies_of(name, record):
            end = offset + EVENT_PREFIX_BYTES + len(body)
            if position > log.position and restore_point.includes(position, decode_event_head(body).commit_ts):
                wanted.append(payload[offset:end])
            offset = end
            position += record.kind == KIND_EVENTS
        return b"".join(wanted)

    def _apply(self, view: StorageView, events: list[Event]) -> None:
        self._waiting += events
        if len(self._waiting) >= APPLY_BATCH_EVENTS or events[0].more or events[0].part:
            view.apply(self._waiting)
            self._waiting = []

    def finish(self) -> EventLog:
        """Apply the remaining events, then close and return the event log."""
        if self._view is not None:
            self._view.apply(self._waiting)
        self.log.close()
        return self.log
