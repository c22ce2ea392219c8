"""Takes a host's backups: on a schedule, on request, after an erasure, and before a deletion.

The member on the host in charge uploads its own commits while this module allows it (`deploy.server.backup.archiver`).
Each storage node needs the same permission from its own host, to upload its ranges when that member asks it to.
A command completes that backup, and reports the error, soon after the member has failed or has stopped too early.

A cluster without a commit since its last backup is not woken, unless its folder in the target has changed. The records
are the only memory of requested work, so another host, or this one after a restart, continues it.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterable, Set
from functools import partial
from typing import NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from deploy.control import machine
from deploy.control.service.audit import record_action
from deploy.control.service.background_commands import (
    CHECK_SECONDS_MAX,
    CommandFailed,
    Outcome,
    data_option,
    read_outcome,
    run_command,
    write_outcome,
)
from deploy.control.service.backup_shares import BackupShares
from deploy.control.service.channel import Upload
from deploy.control.service.clusters import DATA_NAME, Cluster, ClusterStore
from deploy.control.service.recovery_points import POINTS, RecoveryPoint, sources_of
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.supervisor import Supervisor
from deploy.control.service.tables import Changes, Tables
from deploy.control.service.wake_file import ARCHIVE_LAG_NAME, read_erasure, read_position
from deploy.server.admin.api import await_commits, commit_nothing
from deploy.server.backup import scrub
from deploy.server.backup.checks import Check, read_check
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import reaches_by_range, read_listing
from deploy.server.backup.missing_objects import Contents, prepare_rewrite, read_contents
from deploy.server.backup.target import BackupError, open_target
from journal.errors import BorealError
from journal.process_time import expiry_time, trusted_time

logger = logging.getLogger(__name__)

JOBS_MAX = 4
"""How many scheduled backups run at a time, and how many others. One account gets half of each."""
ATTEMPTS_MAX = 3
POLL_SECONDS = 1.0
CLUSTERS_PER_POLL = 2000
"""A host with more clusters polls less often in proportion, because each round reads all records."""
LISTING_SECONDS_MAX = 0.25
RETRY_SECONDS = 5.0
UPLOAD_SECONDS = 60.0
"""How long a node may upload after the host has last confirmed that the target is the right one."""
LAG_RETRY_SECONDS = 30.0
"""Also the pause after a failed backup, which grows with each further failure, up to the interval of the checks."""
MEASURE_PAUSE_FACTOR = 100
"""A running cluster whose account has a limit has its folder listed again after this multiple of a listing's time."""
GROWTH_BYTES_MIN = 256 << 10
"""A folder's record is updated when its size has changed by this much, and by a 64th."""
_KIND = "backup"
_REMOVAL = ""
"""The key of the job that removes the backups which have expired or were deleted."""
_INCOMPLETE = "the cluster was deleted without a last backup, so its last commits may be missing"


class Backup(msgspec.Struct, order=True, rename="camel"):
    """What a tenant may know about the backup of its cluster. Times are Unix times.

    Attributes:
        at: The end of the latest attempt.
        current_at: The backup is known to have all commits before this time. Its age is counted from here.
    """

    at: float
    has_failed: bool
    current_at: float = 0.0


class BackupScope(Protocol):
    """The clusters that share this host's backups (`deploy.control.fleet.state_backup`).

    Attributes:
        error: Why this host could not back up the fleet's state, or "".
    """

    tables: Tables
    error: str

    def clusters(self) -> Iterable[Cluster]:
        """Return all clusters, as the API sees them."""

    def group(self, identifier: str) -> list[Cluster]:
        """Return the clusters that share the journal of this one, starting with the first. None may exist."""

    def is_in_charge(self, record: Cluster) -> bool:
        """Check whether this host backs up the journal of one of its nodes."""

    def keeps_target(self) -> bool:
        """Check whether this host does the work that the hosts with its target need only once."""

    async def require_target(self, group: list[Cluster]) -> None:
        """Raise BackupError unless this host may change its target, and store the rows of these clusters there."""

    async def finish_deletion(self, key: str) -> None:
        """Delete a cluster that `awaits_backup`."""


async def expire_erased_backup(store: ClusterStore, record: Cluster, address: str, *options: str) -> None:
    """Wait for a member's latest erasure, and remove its values from a backup. Raise CommandFailed or OSError."""
    words = "data", "history", "erase", data_option(store, record), "--yes", "--expire-backups", f"--backup={address}"
    await run_command(store, record, *words, *options, target=address)


def _reaches(position: int, target: EncryptingTarget) -> bool:
    return reaches_by_range(read_listing(target.items("")), position)


def _byte_count(point: RecoveryPoint | None, listed: Contents | None) -> int | None:
    """Return the size to record for a growing backup. A small change is not worth a commit."""
    known = point.byte_count if point else None
    if listed is None:
        return known
    size_bytes = sum(listed.sizes.values())
    is_close = known is not None and abs(size_bytes - known) < max(GROWTH_BYTES_MIN, known // 64)
    return known if is_close else size_bytes


class _Job(NamedTuple):
    is_requested: bool
    owner: str


class Backups:
    """The backups of one host.

    Attributes:
        latest: The backup of each cluster that this host is in charge of, by the ID of its first peer.
        checks: The results of their latest scrubs, by the same keys.
    """

    def __init__(
        self,
        settings: ServiceSettings,
        store: ClusterStore,
        supervisor: Supervisor,
        scope: BackupScope,
        shares: BackupShares,
    ) -> None:
        self.shares = shares
        self.latest: dict[str, Backup] = {}
        self.checks: dict[str, Check] = {}
        self._settings = settings
        self._store = store
        self._supervisor = supervisor
        self._scope = scope
        self._threads = machine.thread_pool(2 * JOBS_MAX + 2)  # a silent bucket must not block the threads that save
        self._errors: dict[str, str] = {}
        self._failures: dict[str, tuple[str, int]] = {}  # the folder, and how often it has failed in a row
        self._warnings: dict[tuple[str, str], str] = {}  # by cluster and command
        self._jobs: dict[str, _Job] = {}
        self._watched: dict[str, Cluster] = {}  # the members in charge that have run since their last check
        self._measured: dict[str, tuple[float, float]] = {}  # the monotonic end of the last listing, and its seconds
        self._checked_at: dict[str, float] = {}  # the monotonic start of the last job
        self._erasures: dict[str, int] = {}  # the latest erasure (µs) as of the last job
        self._storage_nodes: list[Cluster] = []
        self._refused: set[str] = set()
        self._removal_pause_seconds = RETRY_SECONDS

    @property
    def failure_count(self) -> int:
        """Return how many backups have failed, counting that of the fleet's state."""
        return len(self._errors) + bool(self._scope.error)

    @property
    def errors(self) -> dict[str, str]:
        """Return why backups have failed or are late, by the keys of `latest`."""
        late_at = trusted_time() - 2 * self._settings.backup_seconds - CHECK_SECONDS_MAX
        errors = {key: "it is overdue" for key, each in self.latest.items() if each.current_at < late_at}
        warnings = {key: message for (key, _), message in self._warnings.items() if key in self.latest}
        return warnings | errors | self._errors

    async def run(self) -> None:
        """Work until the task is canceled."""
        settings = self._settings
        async with asyncio.TaskGroup() as tasks:
            if settings.backup_target:
                tasks.create_task(self._allow_uploads())
                tasks.create_task(self._count_bytes())

            while True:
                # A backup is requested by the API, or by a deletion.
                now, points = machine.monotonic(), self._scope.tables.read(POINTS).values()
                requested = {each.key for each in points if each.status == "CREATING"}
                usable = [each for each in self._store.all() if each.takes_clients or each.awaits_backup]
                requested.update(each.journal_key for each in usable if each.awaits_backup)
                if not (settings.backup_target or settings.fleet_host or requested):
                    return  # Without a target or another host, no work can be requested later.

                # A host without a target still takes on requests, so that they fail instead of waiting forever.
                self._storage_nodes = [each for each in self._store.all() if each.is_storage_node]
                wanted = [each for each in usable if settings.backup_target or each.journal_key in requested]
                records = {each.journal_key: each for each in wanted if self._scope.is_in_charge(each)}
                self._forget_others(records.keys())

                pause_seconds = POLL_SECONDS * max(1, len(usable) / CLUSTERS_PER_POLL)
                await self._start_jobs(tasks, records, requested, now, pause_seconds)
                if _REMOVAL not in self._jobs and self._scope.keeps_target():
                    self._jobs[_REMOVAL] = _Job(False, "")
                    tasks.create_task(self._run_job(_REMOVAL, self._remove_deleted()))
                await asyncio.sleep(pause_seconds)

    def _forget_others(self, keys: Set[str]) -> None:
        """Keep only what is known about these clusters, of which this host is in charge."""
        tables = self.latest, self.checks, self._errors, self._watched, self._measured, self._erasures, self._checked_at
        for known in (*tables, self._failures):
            for key in known.keys() - keys:
                del known[key]
        self._warnings = {each: message for each, message in self._warnings.items() if each[0] in keys}

    async def _start_jobs(
        self, tasks: asyncio.TaskGroup, records: dict[str, Cluster], requested: Set[str], now: float, seconds_max: float
    ) -> None:
        """Start the requested jobs that have a turn, and for `seconds_max` from `now` also the scheduled ones."""
        checked_at, erasures = self._checked_at, self._erasures
        due_at = now - min(self._settings.backup_seconds / 10, CHECK_SECONDS_MAX)
        for key in sorted(records, key=lambda each: checked_at.get(each, due_at)):
            # Only a node that runs can erase rows or add to its folder, so the files of the others are not read.
            record, erased_us = records[key], erasures.get(key, 0)
            if self._supervisor.is_awake(record.identifier):
                erased_us = read_erasure(self._store.directory(record.identifier))
                self._watched[key] = record
            if key in self._watched and (self._needs_help(record) or self._must_measure(record)):
                checked_at.pop(key, None)
            if key in self._failures and now >= checked_at.get(key, math.inf) + self._retry_seconds(record):
                del checked_at[key]

            # A new erasure counts as a request, because the backup keeps the erased rows until the next one.
            job = _Job(key in requested or erased_us != erasures.get(key, 0), record.owner)
            is_due = checked_at.get(key, due_at) <= due_at and machine.monotonic() < now + seconds_max
            if (job.is_requested or is_due) and self._has_turn(key, job):
                self._jobs[key], erasures[key], checked_at[key] = job, erased_us, now
                task = tasks.create_task(self._run_job(key, self._work(record)))
                # Most jobs only list a folder. Without this wait, each would use up a turn for a whole round.
                await asyncio.wait([task], timeout=LISTING_SECONDS_MAX * is_due)

    def _retry_seconds(self, record: Cluster) -> float:
        """Return the pause after a failed backup. A recovery, which may have caused that, begins another folder."""
        folder, count = self._failures[record.journal_key]
        return count * LAG_RETRY_SECONDS if folder == record.backup_folder else 0.0

    async def _count_bytes(self) -> None:
        while True:
            self.shares.update(await machine.in_thread(self._threads, self.shares.read_free_bytes))
            if self._scope.keeps_target():
                self.shares.bill()
            await asyncio.sleep(POLL_SECONDS * max(1, len(self._scope.tables.read(POINTS)) / CLUSTERS_PER_POLL))

    def _must_measure(self, record: Cluster) -> bool:
        """Check whether it is time to list a cluster's own folder, to which its member keeps adding."""
        key, pause_seconds = record.journal_key, self._settings.backup_seconds
        is_urgent = self._supervisor.is_awake(record.identifier) and self.shares.needs_current_count(record.account)
        if key not in self.latest:  # it has run for the first time since its last check
            return is_urgent
        if self.latest[key].has_failed:
            return False

        # Listing a large folder is expensive, so an urgent count is repeated in proportion to its cost.
        ended_at, seconds = self._measured.get(key, (-math.inf, 0.0))
        if is_urgent:
            pause_seconds = min(max(POLL_SECONDS, MEASURE_PAUSE_FACTOR * seconds), pause_seconds)
        return machine.monotonic() >= ended_at + pause_seconds

    async def _measure(self, record: Cluster) -> Contents:
        began = machine.monotonic()
        self._measured[record.journal_key] = began, LISTING_SECONDS_MAX  # a failure is not retried immediately
        items = await self._in_folder(record.backup_folder, lambda target: target.items(""))
        self._measured[record.journal_key] = machine.monotonic(), machine.monotonic() - began
        return Contents({item.name: item.byte_count for item in items})

    async def _allow_uploads(self) -> None:
        """Keep renewing the permissions of running nodes to upload. One that is not renewed ends by itself."""
        until: dict[str, float] = {}
        while True:
            now = machine.monotonic()
            records = {each.identifier: each for each in (*self._watched.values(), *self._storage_nodes)}
            # An account can fill the target long before a permission ends, so it loses that immediately.
            overflowing = {name for name, each in records.items() if self.shares.overflows(each.account)}
            until = {name: end for name, end in until.items() if end > now and name not in overflowing}

            # A permission is renewed after half its time, and counts from before the check.
            running = [each for each in records.values() if self._supervisor.is_running(each.identifier)]
            due = [each for each in running if until.get(each.identifier, 0) < now + UPLOAD_SECONDS / 2]
            self._refused &= records.keys()
            for record, may_upload in zip(due, await asyncio.gather(*map(self._may_upload, due)), strict=True):
                if may_upload:
                    until[record.identifier] = now + UPLOAD_SECONDS

            # A confined node cannot be trusted to obey, so the broker enforces its permission.
            if self._store.isolation is not None:
                self._store.isolation.uploaders = set(until)
            for record in running:  # in every round, because the process may be a new one
                seconds = until.get(record.identifier, 0) - machine.monotonic()
                self._supervisor.send(record.identifier, Upload(record.backup_folder, seconds))
            await asyncio.sleep(POLL_SECONDS)

    async def _may_upload(self, record: Cluster) -> bool:
        try:
            self.shares.require_room(record.account)
            await self._scope.require_target(self._scope.group(record.journal_key))
        except BorealError, OSError:  # the scheduled backup that follows reports the reason
            self._refused.add(record.identifier)
            return False
        self._refused.discard(record.identifier)
        return True

    def _lags(self, record: Cluster) -> bool:
        return (
            record.identifier in self._refused or (self._store.directory(record.identifier) / ARCHIVE_LAG_NAME).exists()
        )

    def _needs_help(self, record: Cluster) -> bool:
        """Check whether a scheduled backup should run now in place of the member."""
        key, known = record.journal_key, self.latest.get(record.journal_key, Backup(0.0, False))
        if key in self._jobs or abs(trusted_time() - known.at) < LAG_RETRY_SECONDS:
            return False
        if not self._supervisor.is_awake(record.identifier):
            del self._watched[key]
        return not known.has_failed and self._lags(record)

    def _has_turn(self, key: str, job: _Job) -> bool:
        alike = [each for each in self._jobs.values() if each.is_requested == job.is_requested]
        return key not in self._jobs and len(alike) < JOBS_MAX and alike.count(job) < JOBS_MAX // 2

    async def _run_job(self, key: str, work: Awaitable[None]) -> None:
        """Do the work of a job that has a turn. After a failure it keeps the turn for a while, to delay the retry."""
        assert key in self._jobs
        try:
            await work
        except Exception as error:
            is_bug = not isinstance(error, BorealError | OSError)
            logger.warning("could not update the backups of %s: %s", key or "deleted clusters", error, exc_info=is_bug)
            if key == _REMOVAL:  # the target may forbid deletion for good
                await asyncio.sleep(self._removal_pause_seconds)
                self._removal_pause_seconds = min(2 * self._removal_pause_seconds, CHECK_SECONDS_MAX)
            else:
                await asyncio.sleep(RETRY_SECONDS)
        else:
            if key == _REMOVAL:
                self._removal_pause_seconds = RETRY_SECONDS
        finally:
            del self._jobs[key]

    async def _work(self, record: Cluster) -> None:
        """Take a cluster's requested backups, and then its last or its scheduled one."""
        key, directory = record.journal_key, self._store.directory(record.identifier)
        points = self._scope.tables.read(POINTS).values() if self._jobs[key].is_requested else ()
        for point in (requested := [each for each in points if each.key == key and each.status == "CREATING"]):
            await self._take_requested(record, point)

        if record.awaits_backup:
            await self._take_last(record)
        elif self._settings.backup_target and (directory / DATA_NAME).exists():
            # The node remembers only its latest target, which an erasure must find to be the scheduled one.
            await self._take_scheduled(record, is_forced=bool(requested))
            await self._record(record, await self._measure(record) if self._must_measure(record) else None)

    async def _in_folder[Result](self, folder: str, work: Callable[[EncryptingTarget], Result]) -> Result:
        address = self._address(folder)
        return await machine.in_thread(self._threads, lambda: work(EncryptingTarget(open_target(address))))

    def _address(self, folder: str) -> str:
        if not self._settings.backup_target:
            raise BackupError("the cluster's host has no backup_target")
        return self._settings.archive_of(folder)

    async def _take(self, record: Cluster, folder: str, *, expires: bool = False) -> Contents:
        """Bring a folder up to date, and return its contents. With `expires`, also remove what is too old."""
        settings, store, address = self._settings, self._store, self._address(folder)
        options = [data_option(store, record), *[f"--encrypt-to={each}" for each in settings.backup_encrypt_to]]

        # The command wakes the cluster. Its gateways would then commit their leases, which the next backup would find.
        is_ranged = record.membership is not None and record.membership.is_ranged
        position = read_position(store.directory(record.identifier))
        if not (is_ranged and position and await self._in_folder(folder, partial(_reaches, position))):
            if expires and self.shares.overflows(record.account):  # otherwise it could never get below its limit
                await self._expire(record, address)
                await self._record(record, await self._measure(record))
            self.shares.require_room(record.account)
            await run_command(store, record, "data", "backup", "take", address, *options, target=address)
        if expires:
            await self._expire(record, address)
        return await self._in_folder(folder, read_contents)

    async def _expire(self, record: Cluster, address: str) -> None:
        if keep_days := self._settings.backup_keep_days:
            lag_days = round((trusted_time() - expiry_time()) / 86_400, 3)  # the command has only the host's clock
            await self._attempt(record, "expire", address, f"--keep={keep_days + lag_days}")

    async def _attempt(self, record: Cluster, command: str, address: str, *options: str) -> None:
        """Run an optional command, whose failure is only a warning."""
        try:
            await run_command(self._store, record, "data", "backup", command, address, *options, target=address)
        except CommandFailed as error:
            logger.warning("cluster %s: `boreal data backup %s` has failed: %s", record.identifier, command, error)
            self._warnings[record.journal_key, command] = f"it is current, but `{command}` has failed: {error}"
        else:
            self._warnings.pop((record.journal_key, command), None)

    async def _scrub(self, record: Cluster) -> bool:
        """Read the cluster's own folder in full if that is due, without waking it. Return whether it needs a repair."""
        folder, key = record.backup_folder, record.journal_key
        check = await self._in_folder(folder, read_check)
        if scrub.is_due(check.read_at or record.created_at):
            await self._attempt(record, "scrub", self._address(folder))
            check = await self._in_folder(folder, read_check)
        known, self.checks[key] = self.checks.get(key, Check()), check
        return not check.damaged <= known.damaged

    async def _note_losses(self, record: Cluster) -> None:
        """Warn of the damage that a backup has not repaired."""
        key = record.journal_key
        if self.checks.get(key, Check()).damaged or (key, "scrub") in self._warnings:
            if losses := await self._in_folder(record.backup_folder, scrub.conclude):
                self._warnings[key, "scrub"] = "; ".join(losses)
            else:
                self._warnings.pop((key, "scrub"), None)

    async def _take_scheduled(self, record: Cluster, *, is_forced: bool) -> str:
        """Bring the cluster's own folder up to date if that is due. Return the error, or ""."""
        key, directory, now = record.journal_key, self._store.directory(record.identifier), trusted_time()
        last, folder = read_outcome(directory, _KIND), record.backup_folder
        position, erased_us = read_position(directory), read_erasure(directory)

        # What is known about another target or folder says nothing about this one.
        content = f"{self._address(folder)} {position}"
        if last.content.rpartition(" ")[0] != self._address(folder):
            last = Outcome(last.at, last.error)
        known = self.latest.setdefault(
            key,
            Backup(last.at, bool(last.error), last.began_at or max(record.created_at, record.recoverable_since) or now),
        )

        # The schedule does not apply after a failure or an erasure, to the first backup, or if the member's own uploads
        # have left something out.
        is_forced |= known.has_failed or not last.began_at or erased_us > last.erased_us
        is_forced |= self._lags(record) and (position is None or content != last.content)
        if not is_forced and abs(now - max(known.at, known.current_at)) < self._settings.backup_seconds:
            return ""
        try:
            # A sleeping cluster whose position is that of its last backup is not woken, unless the folder has lost
            # objects or is damaged. A running one has no stored position.
            await self._scope.require_target(self._scope.group(key))
            has_changed = await self._in_folder(folder, lambda target: prepare_rewrite(target, last.objects))
            if last.objects.has_events and not is_forced:  # a forced backup must not wait
                has_changed |= await self._scrub(record)
            outcome = last
            if is_forced or has_changed or position is None or content != last.content:
                objects = await self._take(record, folder, expires=position != 0)
                outcome = Outcome(trusted_time(), "", now, content, erased_us, objects)
            await self._note_losses(record)
            self.latest[key] = Backup(outcome.at, False, now)
            self._errors.pop(key, None)
            self._failures.pop(key, None)
        except (BorealError, OSError) as error:
            outcome = replace(last, at=trusted_time(), error=str(error) or repr(error))
            self.latest[key], self._errors[key] = Backup(outcome.at, True, known.current_at), outcome.error
            self._failures[key] = folder, self._failures.get(key, (folder, 0))[1] + 1
            logger.error("cluster %s: the backup has failed: %s", record.identifier, error)

        if outcome != last:
            await write_outcome(directory, _KIND, outcome)
        return outcome.error

    async def _with_all_commits[Result](self, record: Cluster, work: Callable[[], Awaitable[Result]]) -> Result | None:
        """Do some work while the member runs and has every acknowledged commit. Return None if it keeps failing."""
        data = self._store.directory(record.identifier) / DATA_NAME
        for attempt in range(ATTEMPTS_MAX):
            await asyncio.sleep(RETRY_SECONDS if attempt else 0)
            try:
                async with self._supervisor.awake(record.identifier):
                    await machine.in_thread(self._threads, await_commits, data)
                    return await work()
            except (BorealError, OSError) as error:
                if self._store.get(record.identifier) is None:  # It has been deleted meanwhile, which is no fault.
                    break
                logger.error("cluster %s: a requested backup has failed: %s", record.identifier, error)
        return None

    async def _take_requested(self, record: Cluster, point: RecoveryPoint) -> None:
        """Take a backup that the API has asked for, and record how it has ended."""
        directory, settings = self._store.directory(record.identifier), self._settings

        async def take() -> RecoveryPoint:
            await self._scope.require_target(self._scope.group(point.key))
            for step in (commit_nothing, await_commits):  # a backup without an event cannot be restored
                await machine.in_thread(self._threads, step, directory / DATA_NAME)
            erased_us, objects = read_erasure(directory), await self._take(record, point.folder)
            return replace(point, status="COMPLETED", erased_us=erased_us, byte_count=sum(objects.sizes.values()))

        # The size of the tables was only an estimate, so the account's earlier requests may have taken more.
        ended = [each for each in self._scope.tables.read(POINTS).values() if each.status != "CREATING"]
        if refusal := self.shares.refusal(point, ended):
            new: RecoveryPoint | None = replace(point, status="FAILED", message=refusal, byte_count=0)
        else:
            new = await self._with_all_commits(record, take)
        done = replace(
            new or replace(point, status="FAILED", message="the service's log says why"),
            target=settings.backup_address,
            needs_secret_key=bool(settings.backup_encrypt_to),
            size_bytes=self._store.accounts.size(point.key).size_bytes,
            completed_at=trusted_time(),
        )

        # If another host has taken charge meanwhile, a failure is not recorded, so that host tries again.
        if new is not None or self._scope.is_in_charge(record):
            await self._update(lambda each: done if each == point else each)

    async def _take_last(self, record: Cluster) -> None:
        """Back up a cluster that is DELETING. It is deleted even if that fails, because its disk may be needed."""
        key, store, settings = record.journal_key, self._store, self._settings

        async def take() -> bool:
            if error := await self._take_scheduled(record, is_forced=True):
                raise BackupError(error)
            if read_erasure(store.directory(record.identifier)):  # without the cluster, this could never be done
                await expire_erased_backup(store, record, self._address(record.backup_folder), "--expire-slots")
            return True

        message = "" if await self._with_all_commits(record, take) else _INCOMPLETE

        # Another host that has taken charge tries again. Otherwise the audit log records the loss.
        if message:
            if not self._scope.is_in_charge(record):
                return
            await asyncio.to_thread(
                record_action,
                settings.directory,
                "SkipLastBackup",
                {"identifier": key},
                account=record.account,
                actor="host",
            )
        try:
            await self._record(record)
            now, days = trusted_time(), settings.backup_keep_days
            await self._update(lambda each: each.closed(now, days, message) if each.key == key else each)
        finally:  # a full disk can store no record until the cluster is gone
            await self._scope.finish_deletion(key)

    async def _record(self, record: Cluster, listed: Contents | None = None) -> None:
        """Record the scheduled backup, and apply the cluster's latest policies and erasure to all its backups.

        `listed` is what its folder has now, if that is known.
        """
        key, settings, tables, now = record.journal_key, self._settings, self._scope.tables, trusted_time()
        directory, folder = self._store.directory(record.identifier), record.backup_folder
        last, erased_us, name = read_outcome(directory, _KIND), read_erasure(directory), folder.rpartition("/")[2]
        if listed is None and (record.awaits_backup or name not in tables.read(POINTS)):
            listed = last.objects

        def updated(point: RecoveryPoint) -> RecoveryPoint:
            point = point.after_erasure(erased_us, now, settings.backup_keep_days)
            return replace(point, sources=sources_of(self._scope.group(key)))

        def decide() -> Changes:
            # The cluster may have been deleted before the transaction runs.
            if not self._scope.group(key):
                return {}

            # The growing backup gets a record once it has an event, without which it could not be restored.
            points = tables.read(POINTS)
            own, earlier = points.get(name), {}
            if (listed or last.objects).has_events and self._scope.is_in_charge(record):
                # The folder from before replication has the same name. Without a record, it would never expire.
                if own is not None and own.folder == name != folder:
                    earlier[f"{name}-single"], own = replace(own, identifier=f"{name}-single"), None
                own = RecoveryPoint(
                    identifier=name,
                    key=key,
                    sources=(),
                    target=settings.backup_address,
                    folder=folder,
                    created_at=own.created_at if own else now,
                    status="COMPLETED",
                    is_growing=True,
                    byte_count=_byte_count(own, listed),
                    size_bytes=self._store.accounts.size(key).size_bytes if record.awaits_backup else 0,
                    erased_us=max(last.erased_us, own.erased_us if own else 0),
                    needs_secret_key=bool(settings.backup_encrypt_to),
                )

            # The other records need a look only if this one has changed, or there has been an erasure.
            if own is not None and updated(own) == points.get(name) and not erased_us:
                return {}
            new = {each.identifier: each for each in points.values() if each.key == key and each.status != "CREATING"}
            new |= earlier
            if own is not None:  # the folder from before replication or a restore of the fleet has a successor
                new = {each: new[each].closed(now, settings.backup_keep_days) for each in new} | {name: own}
            changed = [each for each in map(updated, new.values()) if each != points.get(each.identifier)]
            return {(POINTS.name, each.identifier): each for each in changed}

        if decide():
            await tables.change(decide)

    async def _update(self, change: Callable[[RecoveryPoint], RecoveryPoint | None]) -> None:
        """Replace each record with what `change` returns for it. None deletes it."""

        def decide() -> Changes:
            points = self._scope.tables.read(POINTS).items()
            return {(POINTS.name, name): new for name, each in points if (new := change(each)) is not each}

        await self._scope.tables.change(decide)

    async def _remove_deleted(self) -> None:
        """Close the backups of clusters that are gone, and remove those that have expired or were deleted."""
        scope, settings, now, expired_at = self._scope, self._settings, trusted_time(), expiry_time()

        def closed_if_gone(point: RecoveryPoint) -> RecoveryPoint:
            is_open = point.is_growing or point.status == "CREATING"
            # A cluster whose record is damaged has only its directory, and needs its backup most.
            if not is_open or scope.group(point.key) or self._store.directory(point.key).exists():
                return point
            return point.closed(now, settings.backup_keep_days, _INCOMPLETE)

        def due() -> list[RecoveryPoint]:
            points = scope.tables.read(POINTS).values()
            return [
                each for each in points if each.is_deleted(expired_at) and each.target in ("", settings.backup_address)
            ]

        await self._update(closed_if_gone)

        # A restore may just have begun on another host, so the copy is refreshed. The records go last, so that an
        # interrupted removal is repeated.
        if due():
            await scope.require_target([])
            await scope.tables.refresh()
            needed = {each.backup.address for each in scope.clusters() if each.backup and each.status == "CREATING"}
            folders = {each.folder for each in due() if each.address not in needed}
            for folder in folders:
                await self._in_folder(
                    folder, lambda target: target.remove([item.name for item in target.items("")][::-1])
                )
            await self._update(lambda each: None if each.folder in folders else each)
