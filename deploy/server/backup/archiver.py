"""Keeps a member's archive current, or watches while another member does.

    one thread:     the event log's files ──every two seconds──▶ segments
    another thread: base snapshots and expiry, which may take hours

The event loop only reads `Archiver.state`, so no commit waits for the archive. Several uploaders at a time are safe, so
the choice of one needs no consensus.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from deploy.server.backup.archive import ArchiveState, open_archive
from deploy.server.backup.create import RELIST_SECONDS, BackupWriter, read_mark
from deploy.server.backup.listing import chain_to
from deploy.server.backup.prune import expire
from deploy.server.backup.status_file import DAY_SECONDS, recorded_address, without_secrets, write_record
from deploy.server.backup.threads import PacedThread
from deploy.server.config import Config
from deploy.server.keys.directory import kms_key_of
from journal.errors import BorealError
from journal.process_time import expiry_time, trusted_time

logger = logging.getLogger(__name__)

UPLOAD_SECONDS = 2.0
IDLE_SECONDS = 600.0
"""The interval at which an archive is listed while there are no commits."""
EXPIRE_SECONDS = 3600.0
RETRY_SECONDS = (10.0, 600.0)
"""The (first, longest) pause after a base snapshot or an expiry has failed."""
STOP_SECONDS_MAX = 5.0


def _report(what: str, error: Exception, previous: str) -> str:
    """Return a message for the status, and log it unless the previous attempt has failed too."""
    message = f"could not {what}: {error}"
    if not previous:
        logger.error("%s", message, exc_info=not isinstance(error, BorealError | OSError))
    return message


class BaseKeeper:
    """Takes the base snapshots that are due, and deletes what is older than `keep_days` unless that is 0."""

    def __init__(self, stopped: threading.Event, keep_days: float = 0.0) -> None:
        self.error = self.progress = ""
        self.thread: PacedThread | None = None
        self._stopped = stopped
        self._keep_days = keep_days
        self._retry_at, self._retry_seconds = 0.0, RETRY_SECONDS[0]
        self._expire_at = time.monotonic() + RELIST_SECONDS

    def poll(self, writer: BackupWriter) -> None:
        """Start the work that is due in a thread, or show finished work to `writer`. Raises BackupError."""
        if self.thread is not None:
            if not self.thread.is_alive():
                self.thread = None
                writer.refresh()
        elif time.monotonic() > self._retry_at and (self.error or self._is_expiry_due or writer.base_is_due):
            thread = PacedThread(partial(self._work, writer), self._stopped)
            thread.start()
            self.thread = thread

    @property
    def _is_expiry_due(self) -> bool:
        return bool(self._keep_days) and time.monotonic() > self._expire_at

    def _work(self, other: BackupWriter) -> None:
        def count_range() -> None:
            self.progress = f"taking a base snapshot: {writer.copied_range_count} ranges are done"

        try:
            writer = BackupWriter(other.target, other.directory)  # which refuses the archive of another database
            if self._is_expiry_due:  # first, because the archive may be full
                self._expire_at = time.monotonic() + EXPIRE_SECONDS
                expire(other.target, round((expiry_time() - self._keep_days * DAY_SECONDS) * 1e6))
                writer.refresh()
            writer.base_after_ns, self.progress = other.base_after_ns, "taking a base snapshot"
            writer.take_due_base(count_range)
            self.error, self._retry_seconds = "", RETRY_SECONDS[0]
        except Exception as error:
            if not self._stopped.is_set():
                self.error = _report("update the base snapshots", error, self.error)
            self._retry_at = time.monotonic() + self._retry_seconds
            self._retry_seconds = min(2 * self._retry_seconds, RETRY_SECONDS[1])
        finally:
            self.progress = ""


class Archiver:
    """The archive of one member.

    Args:
        position, is_uploader: Return the member's journal position, and whether it is to write. A thread calls them.
        is_hosted: The member is one of a fleet, whose hosts may have different targets.
    """

    def __init__(
        self, config: Config, position: Callable[[], int], is_uploader: Callable[[], bool], *, is_hosted: bool = False
    ) -> None:
        self.state = ArchiveState(current_at=trusted_time())
        self._config = config
        self._directory = Path(config.node.data_directory)
        self._may_be_private = is_hosted or "://" not in config.archive.archive
        self._position = position
        self._is_uploader = is_uploader
        self._finishing, self._stopped = threading.Event(), threading.Event()
        self._thread = PacedThread(self._run, self._stopped)
        self._bases = BaseKeeper(self._stopped, config.archive.archive_keep_days)
        self._writer: BackupWriter | None = None
        self._goal: tuple[int, float] | None = None  # a position that the archive lacks, and when it was the last
        self._base_after_ns = 0
        self._is_awaited = self._is_unwritten = False
        self._open_at = self._record_at = 0.0

    def start(self) -> None:
        """Begin to work. The node's admin API must be open."""
        self._thread.start()

    def request_base(self, after_ns: int | None = None) -> None:
        """Have a base snapshot taken unless one was begun after a Unix time, by default now."""
        self._base_after_ns = max(self._base_after_ns, time.time_ns() if after_ns is None else after_ns)

    @property
    def held_after(self) -> int | None:
        """Return the position after which the member must keep its events.

        It is None if the uploader evidently does not write to this member's target.
        """
        is_private = self._is_unwritten and self._may_be_private and not self._is_uploader()
        return None if is_private else self.state.position

    @property
    def lag_seconds(self) -> float:
        """Return the age of the oldest commit that the archive is not known to have."""
        is_behind = (position := self.held_after) is not None and position < self._position()
        return max(trusted_time() - self.state.current_at, 0.0) if is_behind else 0.0

    def address_for(self, position: int) -> str:
        """Return the archive's address if the tables can be rebuilt from it at `position` or later, or else ""."""
        address, state = self._config.archive.archive, self.state
        is_usable = state.is_readable and not state.needs_other_key and max(position, 1) <= (self.held_after or 0)
        return recorded_address(address) if is_usable and address == without_secrets(address) else ""

    def hurry(self) -> None:
        """Have a member that does not upload examine the archive at its next step."""
        self._is_awaited = not self._is_uploader()

    async def finish(self) -> None:
        """Upload the last events, unless the archive is failing or that takes longer than `STOP_SECONDS_MAX`."""
        self._finishing.set()
        if self._thread.is_alive() and self._is_uploader() and (self._writer is not None or not self.state.error):
            await asyncio.to_thread(self._thread.join, STOP_SECONDS_MAX)

    async def close(self) -> None:
        """End the threads. One that waits for the archive ends at its next step."""
        self._stopped.set()
        self._finishing.set()
        for thread in (self._thread, self._bases.thread):
            if thread is not None and thread.is_alive():
                await asyncio.to_thread(thread.join, STOP_SECONDS_MAX / 10)

    def _run(self) -> None:
        is_last = False
        while not is_last:
            is_last = self._finishing.wait(UPLOAD_SECONDS)
            if self._stopped.is_set() or (is_last and not self._is_uploader()):
                return
            try:
                self._step(is_last)
            except Exception as error:
                self._writer = None  # the next one examines what a failed request has left
                if not self._stopped.is_set():
                    message = _report("update the archive", error, self.state.error)
                    self.state = self.state._replace(first=0, position=0, error=message)  # it may have been deleted
                self._finishing.wait(2 * UPLOAD_SECONDS)

    def _step(self, is_last: bool) -> None:
        now, position, is_passive = trusted_time(), self._position(), not self._is_uploader()
        writer = self._writer
        is_busy = position > self.state.position or (writer is not None and writer.has_written)
        if writer is None or writer.is_passive != is_passive:
            if (writer := self._open(is_passive)) is None:
                return
        elif self._is_awaited or time.monotonic() - writer.listed_at > (RELIST_SECONDS if is_busy else IDLE_SECONDS):
            self._is_awaited = False
            writer.refresh()
        if not is_passive:
            writer.base_after_ns = self._base_after_ns
            if not is_last and writer.confirm_history():
                writer.fill_gaps()
                self._bases.poll(writer)
            if position and writer.newest is None:
                writer.advance_to_now()
            elif writer.newest is not None and position > writer.newest.last:
                writer.advance_to(position if is_last else 0)
        if writer.confirm_history():
            self._publish(writer, position, now)

    def _open(self, is_passive: bool) -> BackupWriter | None:
        if is_passive and time.monotonic() < self._open_at:
            return None
        self._open_at = time.monotonic() + RETRY_SECONDS[0]
        target = open_archive(self._config, decrypts=False)
        if is_passive and read_mark(target) is None:
            self.state, self._is_unwritten = ArchiveState(current_at=self.state.current_at), True
            return None
        self._writer = BackupWriter(target, self._directory, is_passive=is_passive)
        return self._writer

    def _publish(self, writer: BackupWriter, position: int, now: float) -> None:
        first = last = 0
        if writer.newest is not None and writer.is_restorable:
            last = writer.newest.last
            first = chain_to(writer.listing.segments, last)[0].first
        bases = [base for base in writer.listing.bases if last and first - 1 <= base.oldest and base.position <= last]
        current_at, error = self.state.current_at, "" if writer.is_passive else self._bases.error
        if last >= position:
            current_at, self._goal = now, None
        elif self._goal is None or last >= self._goal[0]:
            current_at, self._goal = self._goal[1] if self._goal else current_at, (position, now)
        goal, newest = self._goal or (0, now), writer.newest.last if writer.newest is not None else 0
        self._is_unwritten = writer.is_passive and newest < goal[0] and now - goal[1] > IDLE_SECONDS
        if current_at != self.state.current_at and time.monotonic() > self._record_at:
            self._record_at = time.monotonic() + RELIST_SECONDS
            try:
                write_record(self._directory, self._config.archive.archive, DAY_SECONDS, writer.kms_keys)
            except OSError as failure:  # on a full disk, the new state is what lets the journal shrink
                logger.warning("could not record the backup in the data directory: %s", failure)
        if self.state.error and not error:
            logger.info("the archive works again")
        needs_other_key = any(uri != kms_key_of(self._directory) for uri in writer.kms_keys)
        self.state = ArchiveState(
            first, last, tuple(bases), writer.is_readable, needs_other_key, current_at, error, self._bases.progress
        )
