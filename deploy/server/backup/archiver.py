"""Keeps a member's archive current, or watches while another member does.

    one thread:     the event log's files ──every two seconds──▶ segments
    another thread: merging and deleting segments, which may fail for good
    a third:        base snapshots and expiry, which may take hours
    the scrubber's: reads everything, and leaves the repair to the others

The event loop only reads `Archiver.state`, so no commit waits for the archive. Several uploaders at a time are safe, so
the choice of one needs no consensus.
"""

from __future__ import annotations

import asyncio
import copy
import logging
import math
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path

from deploy.server.backup import scrub
from deploy.server.backup.archive import ArchiveState, open_archive
from deploy.server.backup.checks import record_damage
from deploy.server.backup.create import KEEP_SHARE, LISTINGS_MAX, RELIST_SECONDS, BackupWriter, read_mark
from deploy.server.backup.encryption import KEYS, EncryptingTarget
from deploy.server.backup.listing import EVENTS, Segment, chain_to, lost_events, read_listing, superfluous
from deploy.server.backup.manifests import is_base_intact
from deploy.server.backup.planning import RestorePoint, plan
from deploy.server.backup.prune import expire
from deploy.server.backup.status_file import DAY_SECONDS, recorded_address, without_secrets, write_record
from deploy.server.backup.target import OtherHistory, Removed
from deploy.server.backup.threads import PacedThread, finish
from deploy.server.config import Config
from deploy.server.data.scrub import Pass, Place
from deploy.server.keys.directory import kms_key_of
from deploy.server.keys.kms import KeyInaccessible
from journal.errors import BorealError, CorruptData
from journal.process_time import expiry_time, trusted_time

logger = logging.getLogger(__name__)

UPLOAD_SECONDS = 2.0
IDLE_SECONDS = 600.0
"""The interval at which an archive is listed while there are no commits."""
EXPIRE_SECONDS = (5.0, 3600.0)
"""The (shortest, longest) interval between expiries. It follows the retention period."""
RETRY_SECONDS = (10.0, 600.0)
"""The (first, longest) pause after a base snapshot or an expiry has failed."""
STOP_SECONDS_MAX = 5.0
POLL_SECONDS = 0.1
CONFIRM_SECONDS_MAX = 30.0
"""How long retention waits while the archive's tables are read back. Then it uses its own base snapshot for now."""
EVIDENCE_SECONDS = 600.0
"""How long that reading counts."""
REPAIR_SECONDS = 3600.0
"""How long a member keeps events that the archive has lost, after a later base snapshot has made it restorable."""


def _report(what: str, error: Exception, previous: str) -> str:
    """Return a message for the status, and log it unless the previous attempt has failed too."""
    message = f"could not {what}: {error}"
    if not previous:
        logger.error("%s", message, exc_info=not isinstance(error, BorealError | OSError))
    return message


def _are_intact(target: EncryptingTarget, segments: list[Segment]) -> bool:
    for name in [name for segment in segments for name in segment.objects]:
        if not target.is_intact(name):
            if name in target.damaged:
                logger.error("%s/%s is damaged; the member keeps its own copy until that is repaired", target, name)
            return False
    return True


class BaseKeeper:
    """Takes the base snapshots that are due, and deletes what is older than `keep_days` unless that is 0.

    It also tidies the segments, in a thread of their own.

    Args:
        scrubs: Also read the backup in full when that is due, because no node's scrubber does.

    Attributes:
        error: Why the latest base snapshot has failed, or "".
        warning: Why the latest expiry or scrub has failed, or "".
    """

    def __init__(self, stopped: threading.Event, keep_days: float = 0.0, *, scrubs: bool = False) -> None:
        self.error = self.warning = self.progress = ""
        self.thread: PacedThread | None = None
        self.tidy_thread: PacedThread | None = None
        self._scrub_at = 0.0 if scrubs else math.inf
        self._stopped = stopped
        self._keep_days = keep_days
        self._retry_at, self._retry_seconds = 0.0, RETRY_SECONDS[0]
        self._expire_seconds = min(max(EXPIRE_SECONDS[0], KEEP_SHARE * keep_days * DAY_SECONDS), EXPIRE_SECONDS[1])
        self._expire_at = time.monotonic() + min(RELIST_SECONDS, self._expire_seconds)

    def poll(self, writer: BackupWriter) -> None:
        """Start the work that is due in a thread, or show finished work to `writer`. Raises BackupError."""
        writer.keep_seconds, writer.tidies_itself = self._keep_days * DAY_SECONDS, False
        if writer.needs_tidying and not (self.tidy_thread and self.tidy_thread.is_alive()):
            thread = PacedThread(writer.tidy, self._stopped)
            thread.start()
            self.tidy_thread = thread

        if self.thread is not None:
            if not self.thread.is_alive():
                self.thread = None
                writer.refresh()
        elif time.monotonic() > self._retry_at and (
            self.error or self._is_expiry_due or self._is_scrub_due(writer) or writer.base_is_due
        ):
            thread = PacedThread(partial(self._work, writer), self._stopped)
            thread.start()
            self.thread = thread

    @property
    def _is_expiry_due(self) -> bool:
        return bool(self._keep_days) and time.monotonic() > self._expire_at

    def _is_scrub_due(self, writer: BackupWriter) -> bool:
        return time.monotonic() > self._scrub_at and scrub.is_due(writer.check.read_at)

    def _attempt(self, what: str, work: Callable[[], object]) -> None:
        """Do optional work, whose failure must not prevent a base snapshot."""
        try:
            work()
            self.warning = ""
        except (BorealError, OSError) as error:
            if not self.warning and not self._stopped.is_set():
                logger.warning("could not %s: %s", what, error)
            self.warning = f"could not {what}: {error}"

    def _work(self, other: BackupWriter) -> None:
        def count_range() -> None:
            self.progress = f"taking a base snapshot: {writer.range_progress}"

        try:
            writer = BackupWriter(other.target, other.directory)  # which refuses the archive of another database
            if self._is_expiry_due:  # first, because the archive may be full
                self._expire_at = time.monotonic() + self._expire_seconds
                keep_us = round((expiry_time() - self._keep_days * DAY_SECONDS) * 1e6)
                self._attempt("delete old objects", partial(expire, other.target, keep_us))
                writer.refresh()
            if self._is_scrub_due(writer):
                self._scrub_at = time.monotonic() + DAY_SECONDS  # also if the result cannot be stored
                self._attempt("read the backup in full", lambda: finish(scrub.read_all(other.target)))
                return  # `poll` lists the target, and the repair follows
            writer.keep_seconds = other.keep_seconds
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

    Attributes:
        request_scrub: Called from any thread, for example when damage is found by chance, which the scrub reports.
    """

    def __init__(
        self, config: Config, position: Callable[[], int], is_uploader: Callable[[], bool], *, is_hosted: bool = False
    ) -> None:
        self.state = ArchiveState(current_at=trusted_time())
        self.request_scrub: Callable[[Place], object] = lambda place: None
        self._config = config
        self._directory = Path(config.node.data_directory)
        self._may_be_private = is_hosted or "://" not in config.archive.archive
        self._position = position
        self._is_uploader = is_uploader
        self._finishing, self._stopped = threading.Event(), threading.Event()
        self._thread = PacedThread(self._run, self._stopped)
        self._bases = BaseKeeper(self._stopped, config.archive.archive_keep_days)
        self._is_hosted = is_hosted
        self._target: EncryptingTarget | None = None
        self._writer: BackupWriter | None = None
        self._repairs_wanted = self._repairs_begun = 0
        self._lost_at = math.inf  # since when the archive has lacked events that the member wants to remove
        self._tables_read: Future[float] | None = None  # when they were found to be sound, or -inf
        self._goal: tuple[int, float] | None = None  # a position that the archive lacks, and when it was the last
        self._base_after_ns = 0
        self._is_awaited = self._is_hurried = self._is_unwritten = self._has_scrub_failed = False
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

    @property
    def is_current(self) -> bool:
        """Check whether the archive is known to have all commits but those of the last few seconds, and its base."""
        return self.lag_seconds <= 2 * UPLOAD_SECONDS and not self.state.progress

    def address_for(self, position: int) -> str:
        """Return the archive's address if the tables can be rebuilt from it at `position` or later, or else ""."""
        address, state = self._config.archive.archive, self.state
        is_usable = state.is_readable and not state.needs_other_key and max(position, 1) <= (self.held_after or 0)
        return recorded_address(address) if is_usable and address == without_secrets(address) else ""

    def hurry(self) -> None:
        """Have the next step upload what it would defer, or examine the archive on a member that does not upload."""
        self._is_awaited, self._is_hurried = not self._is_uploader(), True

    # ---- evidence ----------------------------------------------------------------------------------------------------

    async def confirm_events(self, first: int, last: int) -> bool:
        """Read back the archive's copy of these events, and return whether the member may remove its own."""
        if first > last or self.held_after is None:
            return True
        known = len(self._target.damaged) if self._target else 0
        sound_at = await asyncio.wrap_future(self._read_back(partial(self._has_events, first, last)))
        if self._target and len(self._target.damaged) > known:
            self.request_scrub("archive")
        return sound_at > -math.inf

    async def confirm_tables(self) -> bool:
        """Check whether all that rebuilds the tables has just been read back, so that the base snapshot may go."""
        reading = self._tables_read
        if reading is None or (reading.done() and time.monotonic() - reading.result() > EVIDENCE_SECONDS):
            reading = self._tables_read = self._read_back(self._has_tables)
        await asyncio.wait([asyncio.wrap_future(reading)], timeout=CONFIRM_SECONDS_MAX)
        return reading.done() and reading.result() > -math.inf

    def _read_back(self, is_sound: Callable[[EncryptingTarget], bool]) -> Future[float]:
        """Run a check in a thread. The result is the monotonic time of its success, or else -inf."""
        result: Future[float] = Future()
        result.set_running_or_notify_cancel()

        def work() -> None:
            sound_at = -math.inf
            try:
                target = self._open_target()
                if is_sound(target):
                    sound_at = time.monotonic()
                else:
                    self._repairs_wanted += 1
                    if self._may_write:
                        record_damage(target)
            except (BorealError, OSError) as error:
                if not self._stopped.is_set():
                    logger.warning("could not read the archive back: %s", error)
            finally:
                result.set_result(sound_at)

        PacedThread(work, self._stopped).start()
        return result

    def _has_events(self, first: int, last: int, target: EncryptingTarget) -> bool:
        for _ in range(LISTINGS_MAX):  # a segment may be merged in the meantime
            listing = read_listing(target.items(EVENTS), target.damaged)
            if any(begin <= last and first <= end for begin, end in lost_events(listing)):
                self._lost_at = min(self._lost_at, time.monotonic())
                if time.monotonic() - self._lost_at < REPAIR_SECONDS:
                    return False
            else:
                self._lost_at = math.inf
            segments = set(listing.segments) - set(superfluous(listing.segments))
            # Without a base snapshot, every restore needs the older events too. There are few, or one would be due.
            oldest = first if self.state.bases else 0
            if _are_intact(target, [each for each in segments if each.first <= last and oldest <= each.last]):
                return max([each.last for each in segments], default=0) >= last
        return False

    def _has_tables(self, target: EncryptingTarget) -> bool:
        listing = read_listing(target.items(""), target.damaged)
        base, segments, _ = plan(listing, RestorePoint(), is_recent=True, is_witness=False)
        target.with_kms_keys()  # a wrapped key has no checksum, and nothing can be read without it
        # The newest segments come first, because they are merged soonest.
        return _are_intact(target, segments[::-1]) and (base is None or is_base_intact(target, base))

    @property
    def _may_write(self) -> bool:
        """Check whether the member may repair the archive. In a fleet, only its host can allow that."""
        is_own = self._writer is not None  # which refuses the archive of another database
        return is_own and (self._is_uploader() or not self._is_hosted)

    def scrub(self) -> Pass:
        """Read the archive in full, wait for its repair, and return what remains. This is a pass of the scrubber."""
        try:
            target = self._open_target()
            return (yield from self._scrub(target)) + self._describe_unusable_key(target)
        except BorealError, OSError:
            self._has_scrub_failed = True
            raise

    def _describe_unusable_key(self, target: EncryptingTarget) -> list[str]:
        """Return a message if the member's KMS key should unwrap the archive's key, but does not."""
        if target.kms_keys() == (kms_key_of(self._directory),):
            try:
                target.with_kms_keys()
            except KeyInaccessible as error:
                if not error.is_refusal:
                    raise
                return [f"{target}/{KEYS} cannot be unwrapped, so nothing can be restored: {error}"]
        return []

    def _scrub(self, target: EncryptingTarget) -> Pass:
        if read_mark(target) is None:
            return []
        check = yield from scrub.read_all(target, may_write=self._may_write)
        if not check.damaged and not lost_events(read_listing(target.items(EVENTS))):
            return []  # an archive that still awaits its first base snapshot is only behind

        wanted = self._repairs_wanted = self._repairs_wanted + 1
        while not self._is_repaired(wanted) and not self.state.error and not self._finishing.wait(POLL_SECONDS):
            yield
        return scrub.conclude(target, may_write=self._may_write)

    def _is_repaired(self, wanted: int) -> bool:
        """Check whether a repair has begun since it was wanted, and the other threads have finished their parts."""
        if (writer := self._writer) is None:
            return self._is_unwritten
        if self._repairs_begun < wanted or writer.is_passive:
            return self._repairs_begun >= wanted
        bases, threads = writer.listing.bases, (self._bases.thread, self._bases.tidy_thread)
        is_ahead = bool(bases) and bases[-1].position > self.state.position > 0  # the events follow in the next step
        return not (is_ahead or writer.base_is_due or any(each and each.is_alive() for each in threads))

    # ---- uploading ---------------------------------------------------------------------------------------------------

    async def finish(self) -> None:
        """Upload the last events, unless the archive is failing or that takes longer than `STOP_SECONDS_MAX`."""
        self._finishing.set()
        if self._thread.is_alive() and self._is_uploader() and (self._writer is not None or not self.state.error):
            await asyncio.to_thread(self._thread.join, STOP_SECONDS_MAX)

    async def close(self) -> None:
        """End the threads. One that waits for the archive ends at its next step."""
        self._stopped.set()
        self._finishing.set()
        for thread in (self._thread, self._bases.thread, self._bases.tidy_thread):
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
                    if isinstance(error, CorruptData | Removed) and not self.state.error:
                        self.request_scrub("journal")  # which repairs the record
                    message = _report("update the archive", error, self.state.error)
                    self.state = self.state._replace(first=0, position=0, error=message)  # it may have been deleted
                self._finishing.wait(2 * UPLOAD_SECONDS)

    def _step(self, is_last: bool) -> None:
        now, position, is_passive = trusted_time(), self._position(), not self._is_uploader()
        writer, repairs = self._writer, self._repairs_wanted
        is_hurried, self._is_hurried = self._is_hurried or is_last, False
        if writer is not None and not is_hurried and writer.has_only_leases(position):
            position = self.state.position or position  # an idle cluster would upload thousands of objects a day
        is_busy = position > self.state.position or (writer is not None and writer.has_written)
        is_awaited = self._is_awaited or repairs > self._repairs_begun
        if writer is None or writer.is_passive != is_passive:
            if (writer := self._open(is_passive)) is None:
                return
        elif is_awaited or writer.is_listing_older(RELIST_SECONDS if is_busy else IDLE_SECONDS):
            self._is_awaited = False
            writer.refresh()
        if not is_passive:
            writer.base_after_ns = self._base_after_ns
            writer.put_wrong_times()  # the member may note a period after its event has been uploaded
            if position and writer.newest is None:
                writer.advance_to_now()
            elif writer.newest is not None and position > writer.newest.last:
                writer.advance_to(position if is_last else 0)
            if not is_last and writer.confirm_history():
                writer.fill_gaps()
                self._bases.poll(writer)
        elif repairs > self._repairs_begun and self._may_write and writer.confirm_history():
            writer.fill_gaps()  # this member's journal may reach further back than the uploader's
        if writer.confirm_history():
            self._publish(writer, position, now)
        elif not self._config.node.members and writer.newest is not None and writer.newest.last > self._position():
            raise OtherHistory(  # only a member's journal can lag behind its archive
                f"{writer.target} has the transactions up to position {writer.newest.last}, but this node's journal "
                f"ends at {self._position()}, so its data directory is an old copy; stop the node, and restore the "
                "archive with `boreal data restore`. To keep the old state instead, give the node a new archive"
            )
        self._repairs_begun = repairs

    def _open_target(self) -> EncryptingTarget:
        """Return a target that shares what is known about the link and the objects, but not the adopted keys."""
        if self._target is None:
            self._target = open_archive(self._config, decrypts=False)
        return copy.copy(self._target)

    def _open(self, is_passive: bool) -> BackupWriter | None:
        if is_passive and time.monotonic() < self._open_at:
            return None
        self._open_at = time.monotonic() + RETRY_SECONDS[0]
        target = self._open_target()
        if is_passive and read_mark(target) is None:
            self.state, self._is_unwritten = ArchiveState(current_at=self.state.current_at), True
            return None
        self._writer = BackupWriter(target, self._directory, is_passive=is_passive)
        self._writer.tidies_itself = False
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
            if self._has_scrub_failed:  # the status would show its error until the next attempt
                self._has_scrub_failed = False
                self.request_scrub("archive")
        needs_other_key = any(uri != kms_key_of(self._directory) for uri in writer.kms_keys)
        progress, warning = self._bases.progress, "" if writer.is_passive else writer.warning or self._bases.warning
        self.state = ArchiveState(
            first, last, tuple(bases), writer.is_readable, needs_other_key, current_at, error, progress, warning
        )
