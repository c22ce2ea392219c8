"""Restores a backup into a new data directory, up to a chosen event.

    base snapshot ──copy──▶ storage view ◀──later events── segments ──verify──▶ event log
                                                                └──▶ a Raft log that starts after them

A base snapshot by range is merged into one storage view (`storage.ranges.merging`), unless storage nodes are restored
too. Then a member takes only the system keys, and each storage node takes its share of the ranges and replays the
events into them. All derive the shares from the list of parts and the storage nodes' names.

Each event is verified against its record's CRC, the hash chain and its position before it is accepted. An object that
is damaged, truncated, missing or from another database is therefore noticed, and the restore tries another path
(`deploy.server.backup.paths`). Until it completes, a marker file prevents a node from starting in the directory.
"""

from __future__ import annotations

import hashlib
import logging
import os
import shutil
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import takewhile
from pathlib import Path
from typing import BinaryIO, NamedTuple

import msgspec

from deploy.server.backup.create import Mark, require_mark
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.journal_reader import JournalReader
from deploy.server.backup.listing import Listing, Segment, short_hash
from deploy.server.backup.parts import Part, read_parts
from deploy.server.backup.paths import try_paths
from deploy.server.backup.planning import Plan, RestorePoint, plan_or_base
from deploy.server.backup.prefetch import Progress, blaming
from deploy.server.backup.rebuild import rebuild_view
from deploy.server.backup.replay import backup_events, download_tables, download_view, read_chain
from deploy.server.backup.segments import read_segment
from deploy.server.backup.target import BackupError, BeforeFirstEvent, DamagedObject, Unreadable
from deploy.server.config import Config, NodeSettings
from deploy.server.data.restored_ranges import map_writes
from deploy.server.data.view_consumer import BASE_NAME, VIEW_NAME
from deploy.server.data_directory import ASIDE_NAME, LOCK_NAME, RESTORING_NAME, lock, make_private
from deploy.server.keys.directory import unlock
from journal import system
from journal.configuration import Peer
from journal.durable_files import fsync_directory
from journal.errors import CorruptData
from journal.event import Event, decode_event_head
from journal.log.event_log import FIRST_LSN, EventLog
from journal.log.event_records import EVENT_PREFIX_BYTES, KIND_EVENTS, bodies_of
from journal.log.event_segments import SegmentHeader, begin_log
from journal.log.segment import Record
from journal.runtime.host import SystemDisk
from journal.runtime.restore_bootstrap import FIRST_INDEX, begin_cluster
from storage.base_snapshot import CACHE_BYTES, copy_durably
from storage.comparison import batches
from storage.encoding.bounds import ALL_KEYS, SYSTEM_KEYS
from storage.ranges.replica_files import RANGES_NAME
from storage.view import StorageView

logger = logging.getLogger(__name__)

APPLY_BATCH_EVENTS = 500
DAMAGED_SEGMENTS_MAX = 4
"""Each damaged segment of the older history makes a restore start over. After this many, it omits that history."""
WRITE_BUFFER_BYTES = 64 << 20
_MAY_BE_THERE = (LOCK_NAME, ASIDE_NAME, "lost+found")


class Restored(NamedTuple):
    """The result of a restore.

    Attributes:
        first, position: Positions of the first and last restored events.
        commit_ts, hash: Commit timestamp (µs) and hash chain value of the last event.
        range_count: The number of ranges that a storage node has restored. It has neither a hash nor a timeline.
    """

    first: int
    position: int
    commit_ts: int
    hash: str
    timeline: int
    range_count: int = 0


def restore(
    target: EncryptingTarget,
    config: Config,
    restore_point: RestorePoint,
    *,
    is_recent: bool,
    progress: Progress,
    storage_nodes: Collection[str] = (),
) -> Restored:
    """Create the configured data directory from a backup, up to a restore point.

    Args:
        is_recent: Let the restored journal start at the base snapshot (the copy of the tables), omitting older events.
        storage_nodes: The names of the new cluster's storage nodes that restore the tables, if its members have none.

    Raises:
        BackupError: The backup is unreadable, is too damaged or cannot reach the restore point, the configuration does
            not allow a restore, or the directory is not empty.
        OSError, NodeFatal: The disk is full or has failed.
    """
    mark, node = require_mark(target), config.node
    _check_node(mark, node, storage_nodes)

    def attempt(listing: Listing) -> Restored:
        omits_history = is_recent or len({each.first for each in listing.spare}) > DAMAGED_SEGMENTS_MAX
        planned = plan_or_base(
            listing, restore_point, is_recent=omits_history, is_witness=node.is_witness, by_range=bool(storage_nodes)
        )
        restored = _restore(target, config, mark, planned, restore_point, progress, storage_nodes)
        oldest = min([each.first for each in (*listing.segments, *listing.spare)], default=restored.first)
        if oldest < restored.first and node.is_member and not (is_recent or node.is_witness):
            logger.warning(
                "the tables are complete, but the history of positions %d to %d was not restored, because objects of "
                "the backup are damaged or missing",
                oldest,
                restored.first - 1,
            )
        latest = max([base.position for base in listing.bases if not base.is_by_range], default=0)
        if restore_point == RestorePoint() and latest > restored.position > 0:
            logger.warning(
                "the backup lacks the events after position %d, but has the tables at position %d; `--at %d` restores "
                "those, without any history",
                restored.position,
                latest,
                latest,
            )
        return restored

    return try_paths(target, restore_point, attempt)


def _restore(
    target: EncryptingTarget,
    config: Config,
    mark: Mark,
    planned: Plan,
    restore_point: RestorePoint,
    progress: Progress,
    storage_nodes: Collection[str],
) -> Restored:
    node = config.node
    directory = Path(node.data_directory)
    shares = _shares(target, planned, storage_nodes)
    directory.mkdir(0o700, parents=True, exist_ok=True)
    unlock(directory, config.encryption.kms_key)
    with lock(directory), unfinished(directory), ExitStack() as stack:
        if not node.is_member:
            return _restore_ranges(target, node, planned, restore_point, shares, progress)
        view = None
        if not node.is_witness:
            view = stack.enter_context(closing(_begin_view(target, node, planned, progress)))
        log = read_events(target, config, planned, restore_point, view, progress)
        restored = Restored(log.first_position, log.position, log.commit_ts, log.hash.hex(), mark.timelines.number + 1)
        founders = [Peer(each.name, each.host, each.port, each.witness) for each in node.members]
        used_us = max(planned.newest_us, time.time_ns() // 1000)
        layout = msgspec.json.encode([*shares.items()]) if shares else b""
        holders = {part.bounds: name for part, name in shares.items()}
        writes = map_writes(view, holders) if view is not None else []
        disk, journal = SystemDisk(), str(directory / "journal")
        added = begin_cluster(
            disk, journal, log, mark.timelines, node.peer_cluster, founders, node.name, used_us, writes, layout
        )
        if view is not None:
            view.apply(added)
        stack.close()
        if added and node.has_all_tables and (directory / BASE_NAME).exists():
            # A storage view that is rebuilt with the old map would let the member give up the only copy of its tables.
            shutil.rmtree(directory / BASE_NAME)
            copy_durably(directory / VIEW_NAME, directory / BASE_NAME)
        return restored


def _check_node(mark: Mark, node: NodeSettings, storage_nodes: Collection[str]) -> None:
    """Raise BackupError unless this node may be restored from the backup with this marker."""
    if node.joins:
        raise BackupError(
            f"{node.name} is not a founding member: do not restore it, it gets its data from the other members"
        )
    if node.members and mark.database == node.peer_cluster:
        raise BackupError(
            f"cluster {node.peer_cluster!r} is the one that was backed up, and its members may still be "
            "running: give all nodes of the restored cluster a `generation` that has never been used"
        )
    _check_storage_nodes(node, storage_nodes)


def _check_storage_nodes(node: NodeSettings, storage_nodes: Collection[str]) -> None:
    """Raise BackupError unless the list of storage nodes fits this node's roles."""
    if node.kind == "gateway":
        raise BackupError(f"{node.name} is a gateway, which keeps no data: start it without a restore")
    if node.kind == "storage node" and node.name not in storage_nodes:
        raise BackupError(
            f"{node.name} is not in storage_nodes: add it there on every host, or start it without a restore"
        )
    if node.kind == "member without tables" and not storage_nodes:
        raise BackupError(f"{node.name} has no tables: name the nodes that restore them with storage_nodes")
    if node.has_all_tables and storage_nodes:
        raise BackupError(
            f"{node.name} restores all tables itself: omit storage_nodes, and start storage nodes without a restore"
        )


def _shares(target: EncryptingTarget, planned: Plan, storage_nodes: Collection[str]) -> dict[Part, str]:
    """Give each range of the plan's base snapshot to a storage node: the largest first, to the emptiest node."""
    if planned.base is None or not storage_nodes:
        return {}  # without a base snapshot, the storage nodes replay the journal
    loads, shares = dict.fromkeys(sorted(storage_nodes), 0), {}
    for part in sorted(read_parts(target, planned.base)[1:], key=lambda part: -part.base.byte_count):
        name = shares[part] = min(loads, key=loads.__getitem__)
        loads[name] += part.base.byte_count
    return shares


def _restore_ranges(
    target: EncryptingTarget,
    node: NodeSettings,
    planned: Plan,
    restore_point: RestorePoint,
    shares: dict[Part, str],
    progress: Progress,
) -> Restored:
    """Download a storage node's ranges, and replay the events up to the restore point into them."""
    directory = Path(node.data_directory)
    parts = [part for part, name in shares.items() if name == node.name]
    if not parts:
        return Restored(0, 0, 0, "", 0)
    (directory / RANGES_NAME).mkdir()
    done, total = 0, sum([part.base.byte_count for part in parts])
    with ExitStack() as stack:
        views = []
        for number, part in enumerate(parts):
            path = directory / RANGES_NAME / f"restored-{number}"
            views.append(_download_part(target, part, path, lambda *_: None))
            stack.callback(views[-1].close)
            done += part.base.byte_count
            progress("tables", done, total)
        after = min([part.base.position for part in parts])
        events = stack.enter_context(closing(backup_events(target, after, planned.segments[-1].last, directory)))
        for batch in batches(takewhile(lambda event: restore_point.includes(event.position, event.commit_ts), events)):
            for view in views:
                view.apply(batch)
        position, commit_ts, _ = views[0].frontier
    return Restored(after + 1, position, commit_ts, "", 0, len(parts))


def _download_part(target: EncryptingTarget, part: Part, path: Path, progress: Progress) -> StorageView:
    """Download a part like `download_view`, or else rebuild it from older objects.

    The other hosts derive their shares from this base snapshot, so a node must not choose another one by itself.
    """
    try:
        return download_view(target, part.base, part.bounds, path, progress)
    except Unreadable, DamagedObject:
        shutil.rmtree(path)
    rebuild_view(target, part.bounds, path, part.base.position, part.base.position)
    return StorageView(path, bounds=part.bounds, cache_bytes=CACHE_BYTES)


def restore_base_only(base: Path, source: Path, config: Config) -> None:
    """Create a single node's data directory from the base snapshot of a directory whose journal has no events yet.

    Only a restore to the very position of a base snapshot leaves such a directory. Raise like `restore`.
    """
    directory, reader = Path(config.node.data_directory), JournalReader(source)
    start = reader.boundary_before(reader.first_position())
    directory.mkdir(0o700)
    unlock(directory, config.encryption.kms_key)
    with unfinished(directory):
        for name in (VIEW_NAME, BASE_NAME):
            copy_durably(base, directory / name)
        log = begin_event_log(
            config, SegmentHeader(0, 1, start.position + 1, start.commit_ts, start.hash, 0, 0, start.lsn)
        )
        used_us = max(start.commit_ts, time.time_ns() // 1000)
        journal = str(directory / "journal")
        begin_cluster(SystemDisk(), journal, log, reader.timelines(), "", [], config.node.name, used_us, [])


@contextmanager
def unfinished(directory: Path) -> Iterator[None]:
    """Mark the directory as being restored until the block succeeds, so that no node starts in it.

    After a failure the marker stays, and the next attempt clears the directory and starts over.
    """
    mark = directory / RESTORING_NAME
    others = sorted([path.name for path in directory.iterdir() if path.name not in _MAY_BE_THERE])
    if others and not mark.exists():
        raise BackupError(f"{directory} is not empty: it holds {others[0]}. Use a new or empty directory")
    mark.touch()
    fsync_directory(directory)
    for name in others:
        if (directory / name).is_dir():
            shutil.rmtree(directory / name)
    yield
    make_private(directory)
    _give_to_owner(directory)
    _fsync_tree(directory)  # all data must be durable before the marker is removed
    for parent in directory.resolve().parents:  # they may be new too
        if os.access(parent, os.R_OK) and parent.stat().st_dev == directory.stat().st_dev:
            fsync_directory(parent)
    mark.unlink()
    fsync_directory(directory)


def _fsync_tree(directory: Path) -> None:
    """Make a new data directory durable. `os.sync` would also wait for the writes of all other processes."""
    for path in directory.iterdir():
        if path.name in _MAY_BE_THERE:
            continue
        if path.is_dir():
            _fsync_tree(path)
        else:
            with path.open("rb") as file:
                system.fsync(file.fileno())
    fsync_directory(directory)


def _give_to_owner(directory: Path) -> None:
    """Transfer the restored files to the directory's owner (the node's user) when running as root."""
    if os.geteuid() != 0:
        return
    owner = directory.stat()
    for path in directory.rglob("*"):
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def _begin_view(target: EncryptingTarget, node: NodeSettings, planned: Plan, progress: Progress) -> StorageView:
    """Create the storage view from the plan's base snapshot, or an empty one if the plan has none.

    If the restored journal will not start at position 1, also keep a copy of the base snapshot
    (`storage.base_snapshot`).
    """
    path, base = Path(node.data_directory) / VIEW_NAME, planned.base
    if base is not None:
        if node.has_all_tables:
            download_tables(target, base, path, progress)
        else:
            _download_part(target, read_parts(target, base)[0], path, progress).close()
        if not planned.segments or planned.segments[0].first > 1:
            copy_durably(path, path.with_name(BASE_NAME))
    bounds = ALL_KEYS if node.has_all_tables else SYSTEM_KEYS
    return StorageView(path, bounds=bounds, write_buffer_bytes=WRITE_BUFFER_BYTES)


def read_events(
    target: EncryptingTarget,
    config: Config,
    planned: Plan,
    restore_point: RestorePoint,
    view: StorageView | None,
    progress: Progress,
) -> EventLog:
    """Write the events up to the restore point to the event log and the storage view.

    Return the event log, which is still open.
    """
    reader: _Reader | None = None
    base, segments, _ = planned
    if not segments:
        assert base is not None
        # The hash chain is lost with the events. All founding members derive the same start for a new one.
        start = hashlib.sha256(base.manifest.encode()).digest()
        return begin_event_log(config, SegmentHeader(0, 1, base.position + 1, base.commit_ts, start, 0, 0, FIRST_LSN))

    def read(segment: Segment, stream: BinaryIO) -> Iterator[int]:
        nonlocal reader
        header, records = read_segment(stream, name := f"{target}/{segment.name}")
        if reader is None:
            reader = _Reader(begin_event_log(config, header), view, restore_point)
        reader.take(name, segment, records)
        yield segment.byte_count

    def position() -> int:
        return segments[0].first - 1 if reader is None else reader.log.position

    done, total = 0, sum([segment.byte_count for segment in segments])
    last, folder = min(restore_point.position, segments[-1].last), Path(config.node.data_directory)
    try:
        for byte_count in read_chain(target, segments, max(last, segments[0].first), folder, read, position):
            done += byte_count
            progress("events", min(done, total), total)
    except Unreadable, DamagedObject:
        if reader is not None:
            reader.log.abandon()
        raise
    assert reader is not None
    log = reader.finish()
    if not log.position:
        log.abandon()
        raise BeforeFirstEvent("the restore point is before the start of the backup")
    if base is not None and base.position > log.position:
        log.abandon()
        with blaming(base.manifest):
            raise CorruptData(f"{target}/{base.folder} is ahead of the events, which end at position {log.position}")
    return log


def begin_event_log(config: Config, header: SegmentHeader) -> EventLog:
    """Create the configured directory's event log, which continues after `header`, and return it open."""
    disk, directory = SystemDisk(), str(Path(config.node.data_directory) / "journal" / "events")
    if header.next_position > 1:
        begin_log(disk, directory, msgspec.structs.replace(header, raft_index=FIRST_INDEX))
    return EventLog(
        disk,
        directory,
        segment_bytes=2 * config.segments.journal_segment_bytes,
        compressed=config.segments.journal_compressed,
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
        known_parts = log.open_part  # from a segment that was damaged within a large event
        for record in records:
            payload = record.payload
            if known_parts and record.term > log.position:
                known_parts -= 1
                continue
            if not is_within or record.term <= log.position:
                payload = self._wanted(name, record)
                if not payload and record.term > log.position:
                    return  # the rest is after the restore point, so damage in it does not matter
                if not payload:
                    continue
            events = log.append_record(name, record.kind, FIRST_INDEX, payload)
            if view is not None and events[-1].position > known:
                self._apply(view, events)
            if not is_within and log.position == self._restore_point.position:
                return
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
        """Apply the remaining events, and return the event log."""
        if self._view is not None:
            self._view.apply(self._waiting)
        return self.log
