"""Restoring: a new data directory, as of a chosen event, from a backup.

    base ──copied──▶ view ◀──events behind the base── pieces ──proven, one by one──▶ event log
                                                                └──▶ a Raft log that begins behind them

Each event is proven before it counts: by its record's CRC, its link of the hash chain, and its position. So whatever is damaged, cut, missing or of another
database ends the restoration, by its name. Until all is there the directory has a mark, and no node starts in it.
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
from deploy.backup.encryption import SealedTarget
from deploy.backup.listing import Piece, read_catalogue, short_hash
from deploy.backup.planning import Moment, Plan, plan
from deploy.backup.prefetch import fetched, read_base
from deploy.backup.segments import read_piece
from deploy.backup.target import BackupError, Missing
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
from storage.base_snapshot import copy_durably, synchronize_directory
from storage.view import View

EVENTS_TOGETHER = 500
WRITE_BUFFER_BYTES = 64 << 20
_MAY_BE_THERE = (LOCK_NAME, "lost+found")

Progress = Callable[[str, int, int], None]
"""Told what is being done, how many bytes of it are done, and of how many."""


class Restored(NamedTuple):
    """What is there now: events from one position to another, the last one's commit timestamp (µs), and the hash chain's value there."""

    first: int
    position: int
    commit_ts: int
    hash: str
    timeline: int


def restore(target: SealedTarget, config: Config, moment: Moment, *, is_recent: bool, progress: Progress) -> Restored:
    """Make the data directory of a configuration anew, as of a moment.

    Raises:
        BackupError: the backup does not have it, cannot be read, or the directory is not empty.
        CorruptData: an object is damaged, which the message names.
        OSError, NodeFatal: the disk is full, or fails.
    """
    directory = Path(config.data_directory)
    mark = read_mark(target)
    if mark is None:
        raise BackupError(f"{target} holds no backup")
    if config.joins:
        raise BackupError(f"{config.name} is no founding member: it gets everything from the others")
    if config.members and mark.database == config.cluster:
        raise BackupError(
            f"cluster {config.cluster!r} is the one that was backed up, and members of it may still run: give the restored one a name that was never used, "
            f"with `cluster = …` in the configuration of every member"
        )
    planned = plan(read_catalogue(target.items("")), moment, is_recent=is_recent, is_witness=config.is_witness)
    directory.mkdir(0o700, parents=True, exist_ok=True)
    with lock(directory), _unfinished(directory):
        view = None if config.is_witness else _begin_view(target, directory, planned, progress)
        try:
            log = _read_events(target, config, planned, moment, view, progress)
        finally:
            if view is not None:
                view.close()
        founders = [Peer(each.name, each.host, each.port, each.witness) for each in config.members]
        used_us = max(planned.newest_us, time.time_ns() // 1000)
        journal = str(directory / "journal")
        begin_cluster(SystemDisk(), journal, log, mark.timelines, config.cluster, founders, config.name, used_us)
        return Restored(log.first_position, log.position, log.commit_ts, log.hash.hex(), log.timelines.number)


@contextmanager
def _unfinished(directory: Path) -> Iterator[None]:
    """While this goes on, and where it has failed, no node starts here; the next attempt begins anew."""
    mark = directory / RESTORING_NAME
    others = sorted([path.name for path in directory.iterdir() if path.name not in _MAY_BE_THERE])
    if others and not mark.exists():
        raise BackupError(f"{directory} is not empty: it holds {others[0]}. A backup is restored into a new directory")
    mark.touch()
    synchronize_directory(directory)
    for name in others:
        if (directory / name).is_dir():
            shutil.rmtree(directory / name)
    yield
    make_private(directory)
    _give_to_owner(directory)
    os.sync()  # everything is here, and on the disk, before the mark goes
    mark.unlink()
    synchronize_directory(directory)


def _give_to_owner(directory: Path) -> None:
    """What root has restored belongs to whom the directory belongs: the node's user."""
    if os.geteuid() != 0:
        return
    owner = directory.stat()
    for path in directory.rglob("*"):
        os.chown(path, owner.st_uid, owner.st_gid)


def _begin_view(target: SealedTarget, directory: Path, planned: Plan, progress: Progress) -> View:
    """The tables as the base has them. A journal that does not begin with the first event keeps a copy of that (`storage.base_snapshot`)."""
    path = directory / VIEW_NAME
    if planned.base is not None:
        path.mkdir()
        read_base(target, planned.base, path, progress)
        if planned.pieces[0].first > 1:
            copy_durably(path, directory / BASE_NAME)
    view = View(path, write_buffer_bytes=WRITE_BUFFER_BYTES)
    if planned.base is not None and view.frontier[:2] != planned.base[:2]:
        view.close()
        raise CorruptData(f"{target}/{planned.base.folder} holds the tables at position {view.frontier.position}")
    return view


def _read_events(
    target: SealedTarget,
    config: Config,
    planned: Plan,
    moment: Moment,
    view: View | None,
    progress: Progress,
) -> EventLog:
    """The event log up to the moment, durable and closed, its events also in the view."""
    reader: _Reader | None = None
    base, pieces, _ = planned
    done, total = 0, sum([piece.byte_count for piece in pieces])
    while pieces:
        try:
            with closing(fetched(target, [piece.name for piece in pieces], Path(config.data_directory))) as files:
                for piece, file in zip(pieces, files, strict=True):
                    name = f"{target}/{piece.name}"
                    with target.content(piece.name, file) as stream:
                        header, records = read_piece(stream, name)
                        if reader is None:
                            reader = _Reader(_begin_log(config, header), view, moment)
                        reader.take(name, piece, records)
                    done += piece.byte_count
                    progress("events", min(done, total), total)
            break
        except Missing:
            # The backup may go on meanwhile, and have put another piece in the place of this one.
            position = reader.log.position if reader is not None else 0
            catalogue = read_catalogue(target.items(""))
            again = plan(catalogue, moment, is_recent=False, is_witness=config.is_witness).pieces
            again = [piece for piece in again if piece.last > position]
            if set(again) & set(pieces) == set(pieces):
                raise
            pieces = again
    assert reader is not None  # a plan has pieces
    log = reader.finish()
    if not log.position:
        raise BackupError("the backup begins later")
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
    """Appends the records of pieces to the event log, which proves them, and gives the events to the view."""

    def __init__(self, log: EventLog, view: View | None, moment: Moment) -> None:
        self.log = log
        self._view = view
        self._moment = moment
        self._waiting: list[Event] = []

    def take(self, name: str, piece: Piece, records: Iterator[Record]) -> None:
        """The next piece. Raises CorruptData, naming it."""
        log, view = self.log, self._view
        known = view.frontier.position if view is not None else 0
        is_within = self._moment.holds(piece.last, piece.commit_ts)
        for record in records:
            payload = record.payload
            if not is_within or record.term <= log.position:
                payload = self._wanted(name, record)
                if not payload:
                    continue
            events = log.append_record(name, record.kind, FIRST_INDEX, payload)
            if view is not None and events[-1].position > known:
                self._apply(view, events)
        if is_within and (log.position, short_hash(log.hash)) != (piece.last, piece.after):
            raise CorruptData(f"{name} ends at position {log.position}: it is cut, or not what its name says")

    def _wanted(self, name: str, record: Record) -> bytes:
        """The events of a record that the log lacks, and that belong to the moment; later ones of an event's parts do if the first one does."""
        log, moment = self.log, self._moment
        payload, wanted, offset, position = record.payload, [], 0, record.term
        for _, body in bodies_of(name, record):
            end = offset + EVENT_PREFIX_BYTES + len(body)
            if position > log.position and moment.holds(position, decode_event_head(body).commit_ts):
                wanted.append(payload[offset:end])
            offset = end
            position += record.kind == KIND_EVENTS
        return b"".join(wanted)

    def _apply(self, view: View, events: list[Event]) -> None:
        self._waiting += events
        if len(self._waiting) >= EVENTS_TOGETHER or events[0].more or events[0].part:
            view.apply(self._waiting)
            self._waiting = []

    def finish(self) -> EventLog:
        """Everything is there."""
        if self._view is not None:
            self._view.apply(self._waiting)
        self.log.close()
        return self.log
