"""What a running node reads from its archive: events that the members have removed, and ranges without a replica.

A segment of the archive is copied into a temporary event log, which verifies it and provides the lookups.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
import weakref
from bisect import bisect_right
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from deploy.server.backup.archive import open_archive
from deploy.server.backup.create import Mark, require_mark
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import EVENTS, Segment, chain_to, read_listing, superfluous
from deploy.server.backup.prefetch import open_segments
from deploy.server.backup.range_copies import scratch_directory
from deploy.server.backup.rebuild import rebuild_view
from deploy.server.backup.segments import BYTES_MAX, read_segment
from deploy.server.backup.target import BackupError, DamagedObject, OtherHistory, Unreadable
from deploy.server.config import Config
from deploy.server.data.erasure import requested_us
from journal.errors import BorealError
from journal.log.event_log import EventLog, EventPlace, LocatedRecord, LookupKey, RecordBoundary
from journal.log.event_segments import SegmentHeader, begin_log
from journal.log.lookup import RECORDS_BYTES, ReadableLog
from journal.log.segment import Record
from journal.runtime.host import SystemDisk
from storage import waiting
from storage.encoding.bounds import Bounds
from storage.ranges.transfer import require_room
from storage.view import StorageView

logger = logging.getLogger(__name__)

COPIES_MAX = 2
COPY_SECONDS = 30.0
"""How long the copies of segments are kept after the last use of one."""
FILE_BYTES = 4 << 20
_ARCHIVED = -1
"""The `sequence` of a record boundary of which only the LSN has a meaning."""


class ArchiveReader:
    """Reads a node's archive in threads. It is a `storage.ranges.replica_builder.RangeArchive`."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._directory = Path(config.node.data_directory)
        self._copies: deque[EventLog] = deque(maxlen=COPIES_MAX)
        self._expiry: asyncio.TimerHandle | None = None
        self._lock = asyncio.Lock()

    def _open(self) -> tuple[EncryptingTarget, Mark]:
        node, target = self._config.node, open_archive(self._config)
        mark = require_mark(target)
        if node.members and mark.database != node.peer_cluster:
            raise OtherHistory(f"{target} is the archive of {mark.database!r}, not of {node.peer_cluster!r}")
        return target, mark

    async def fetch_range(self, bounds: Bounds, path: Path) -> None:
        """Make `path` a closed view of these keys with all archived events. Raises BorealError or OSError."""
        canceled = threading.Event()

        def check() -> None:
            require_room(path.parent)
            if canceled.is_set():
                raise BackupError("the range is no longer needed")

        try:
            await asyncio.to_thread(lambda: rebuild_view(self._open()[0], bounds, path, check=check))
        finally:
            canceled.set()

    async def fetch_events(self, key: LookupKey, value: int, after_us: int = 0) -> EventLog | None:
        """Return a log that has the event with a position or an LSN, or None. Raises BorealError or OSError.

        Args:
            after_us: The caller has no use for events up to this commit timestamp.
        """
        async with self._lock:
            log = next((each for each in self._copies if _has(each, key, value)), None)
            if log is None and (log := await asyncio.to_thread(self._copy, key, value, after_us)) is not None:
                self._copies.append(log)
        if self._expiry is not None:
            self._expiry.cancel()
        self._expiry = asyncio.get_running_loop().call_later(COPY_SECONDS, self._copies.clear)
        return log

    def _copy(self, key: LookupKey, value: int, after_us: int) -> EventLog | None:
        """Return `fetch_events` from the first segment that yields the event. This blocks."""
        target, mark = self._open()
        damaged, failure = set[str](), ""
        while True:
            listing = read_listing(target.items(EVENTS), damaged)
            segments = [each for each in listing.segments if each.commit_ts > after_us]
            try:
                segment = self._find(target, mark, segments, key, value)
                log = segment and self._copy_segment(target, mark, segment, key, value)
            except (Unreadable, DamagedObject) as error:
                failure = str(error)
                if not damaged.issuperset(error.names):
                    damaged.update(error.names)
                    continue
                log = None
            if log is None and failure:
                raise BackupError(failure)  # CorruptData would mean that the node's own files are damaged
            return log

    def _find(
        self, target: EncryptingTarget, mark: Mark, segments: list[Segment], key: LookupKey, value: int
    ) -> Segment | None:
        """Return the segment that may have an event."""
        if key == "position":
            return next(reversed(chain_to(segments, value)), None)

        def first_lsn(segment: Segment) -> int:
            with self._read(target, segment._replace(chunks=())) as (header, _):
                return header.lsn + mark.timelines.offset

        ordered = sorted(set(segments) - set(superfluous(segments)))
        count = bisect_right(ordered, value, key=first_lsn)
        return ordered[count - 1] if count else None

    def _copy_segment(
        self, target: EncryptingTarget, mark: Mark, segment: Segment, key: LookupKey, value: int
    ) -> EventLog | None:
        with ExitStack() as stack:
            folder, log = stack.enter_context(scratch_directory(self._directory)), None
            try:
                with self._read(target, segment) as (header, records):
                    begin_log(SystemDisk(), str(folder / EVENTS), header)
                    log = EventLog(SystemDisk(), str(folder / EVENTS), segment_bytes=FILE_BYTES, compressed=True)
                    log.set_timelines(mark.timelines)
                    for record in records:
                        require_room(folder)
                        log.append_record(f"{target}/{segment.name}", record.kind, 0, record.payload)
            except Unreadable, DamagedObject:
                if log is None or log.open_part or not _has(log, key, value):  # the damage may follow the event
                    raise
            del log.committed_ids  # its reference cycle would keep the files until a garbage collection
            weakref.finalize(log, stack.pop_all().close)
        return log if _has(log, key, value) else None

    @contextmanager
    def _read(self, target: EncryptingTarget, segment: Segment) -> Iterator[tuple[SegmentHeader, Iterator[Record]]]:
        require_room(self._directory, min(segment.byte_count, BYTES_MAX))
        with open_segments(target, [segment], self._directory) as streams:
            yield read_segment(next(streams)[1], f"{target}/{segment.name}")


def _has(log: EventLog, key: LookupKey, value: int) -> bool:
    return log.first_position <= value <= log.position if key == "position" else log.first_lsn <= value < log.lsn


class ArchivedLog:
    """A `ReadableLog` in which a change stream also finds removed events, while their row versions are left.

    Its bounds and its lookups by time are those of the local log, and so is everything for a forked worker and for a
    caller that cannot wait. `find` and `records` raise ReadFailed if the archive cannot be read.
    """

    def __init__(self, local: ReadableLog, view: StorageView, config: Config) -> None:
        vars(self).update(_local=local, _view=view, _reader=ArchiveReader(config), _pid=os.getpid())

    def __getattr__(self, name: str) -> Any:
        return getattr(self._local, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._local, name, value)

    def find(self, key: LookupKey, value: int) -> EventPlace:
        """Return `EventLog.find`."""
        place: EventPlace = self._local.find(key, value)
        is_removed = key != "time" and place.position > 1 and 0 < value < getattr(place, key)
        return log.find(key, value) if is_removed and (log := self._fetch(key, value)) else place

    def records(
        self, position: int, after: RecordBoundary | None = None, *, read_bytes: int = RECORDS_BYTES
    ) -> Iterator[LocatedRecord]:
        """Yield `EventLog.records`."""
        # The local log is tried first. Where it no longer has the position, one segment of the archive is read, and
        # then the local log again. The two can overlap, so `lsn` keeps a record from being yielded twice.
        lsn = after.lsn if after is not None else 0
        while True:
            try:
                # A boundary in the archive means nothing to the local log.
                is_local = after is not None and after.sequence != _ARCHIVED
                for each in self._local.records(position, after if is_local else None, read_bytes=read_bytes):
                    if each.place.lsn > lsn:
                        yield each
                        position, lsn = each.last + each.is_complete, each.place.lsn
                return
            except IndexError:
                if (log := self._fetch("position", position)) is None:
                    raise

            # The boundaries are marked, because the caller may resume from one of them.
            for each in log.records(position, log.boundary_near(lsn) if lsn else None, read_bytes=read_bytes):
                if each.place.lsn > lsn:
                    lsn = each.place.lsn
                    yield each._replace(place=RecordBoundary(_ARCHIVED, 0, lsn))
            position, after = log.position + 1, None

    def _fetch(self, key: LookupKey, value: int) -> EventLog | None:
        if os.getpid() != self._pid or not waiting.can_wait() or self._oldest_us > self._local.retained_after:
            return None
        reading = self._reader.fetch_events(key, value, self._oldest_us - 1)
        task, pending = asyncio.ensure_future(reading), waiting.Pending()  # a download that stalls fails by itself
        task.add_done_callback(lambda _: pending.finish())
        waiting.wait(pending)
        try:
            log: EventLog | None = task.result()
        except (BorealError, OSError) as error:
            logger.warning("could not read old events from the archive: %r", error)
            raise waiting.ReadFailed("could not read the archive", hint="Check `boreal status`, and retry.") from None
        if log is None or log.timelines != self._local.timelines or log.find(key, value).commit_ts < self._oldest_us:
            return None
        return log

    @property
    def _oldest_us(self) -> int:
        """Return the oldest commit timestamp that may be read. The archive still has erased events."""
        return max(requested_us(self._view), int(self._view.horizon))
