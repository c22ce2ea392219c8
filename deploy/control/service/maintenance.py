"""Runs a host's `backups`, and has the files of its nodes read on a schedule, one node at a time.

A running node scrubs itself. The files of a sleeping one are verified without waking it, and since that locks the data
directory, it ends as soon as the cluster is needed. A node is woken for its scrub in only two cases: the verification
has found damage, which the node can repair, or neither has read some place for two periods.

Only wrong files count as damage: a check that cannot finish, or rows that violate a constraint, may be a tenant's
doing.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Mapping

from deploy.control import machine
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
from deploy.control.service.backups import Backup, Backups, BackupScope
from deploy.control.service.clusters import DATA_NAME, Cluster, ClusterStore
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.supervisor import Supervisor
from deploy.control.service.wake_file import DAMAGED_NAME, ScrubNote, read_position, read_scrub, write_note
from deploy.server.data.scrub import PERIOD_SECONDS
from deploy.server.keys.fscrypt import remove_key
from journal.errors import BorealError

logger = logging.getLogger(__name__)

RETRY_SECONDS = 3600
_KIND = "verification"
_POLL_SECONDS = 0.05


class Maintenance:
    """The schedule of one host."""

    def __init__(self, settings: ServiceSettings, store: ClusterStore, supervisor: Supervisor) -> None:
        self._settings = settings
        self._store = store
        self._supervisor = supervisor
        self._backups: Backups | None = None
        self._errors: dict[str, str] = {}
        self._suspects = {each.identifier for each in store.all()}
        self._started_at = machine.wall_seconds()
        self._scrubbed_at: dict[str, float] = {}  # when each node was last woken for its scrub, on the monotonic clock
        self._repaired: set[str] = set()  # the nodes that have not been verified again since they repaired damage

    @property
    def backups(self) -> dict[str, Backup]:
        """Return the latest backup of each cluster that this host is in charge of, by the ID of its first peer."""
        return self._backups.latest if self._backups is not None else {}

    @property
    def failed_backup_count(self) -> int:
        """Return how many of this host's backups have failed."""
        return self._backups.failure_count if self._backups is not None else 0

    @property
    def warnings(self) -> list[str]:
        """Return one sentence for each kind of work that has failed."""
        failed = [each for each in self._errors if read_outcome(self._store.directory(each), _KIND).error]
        self._errors = {each: self._errors[each] for each in failed}  # the others have been rebuilt or deleted
        return [
            f"the {kind} of {len(errors)} cluster(s) has failed, such as {min(errors)}: {errors[min(errors)]}"
            for kind, errors in (("backup", self._backups.errors if self._backups else {}), (_KIND, self._errors))
            if errors
        ] + (self._backups.shares.warnings() if self._backups else [])

    @property
    def damaged(self) -> set[str]:
        """Return the identifiers of the members in whose files a verification or the node itself has found damage."""
        suspects = self._suspects | self._supervisor.nodes_where(lambda it: it.is_failing)
        self._suspects = {each for each in suspects if (self._store.directory(each) / DAMAGED_NAME).exists()}
        return self._suspects

    async def scrub_notes(self, _: object = None) -> dict[str, ScrubNote]:
        """Return when the places of each node were last read in full, by its scrub or by a verification."""
        identifiers = [each.identifier for each in self._store.all()]
        notes = await asyncio.to_thread(lambda: {each: self._scrub_note(each) for each in identifiers})
        return {identifier: note for identifier, note in notes.items() if note.read_at}

    def _scrub_note(self, identifier: str) -> ScrubNote:
        directory = self._store.directory(identifier)
        note, verified_at = read_scrub(directory), int(read_outcome(directory, _KIND).began_at)
        verified = {place for place, at in note.read_at.items() if place != "archive" and verified_at > at}
        read_at = {place: verified_at if place in verified else at for place, at in note.read_at.items()}
        cluster, checks = self._store.get(identifier), self._backups.checks if self._backups else {}
        if cluster is not None and cluster.journal_key in checks and checks[cluster.journal_key].read_at:
            read_at["archive"] = max(read_at.get("archive", 0), int(checks[cluster.journal_key].read_at))
        return ScrubNote(read_at, tuple(place for place in note.troubled if place not in verified))

    async def run(self, scope: BackupScope, shares: BackupShares) -> None:
        """Work until the task is canceled."""
        self._backups = Backups(self._settings, self._store, self._supervisor, scope, shares)
        await asyncio.gather(self._backups.run(), self._verify_all(), asyncio.Event().wait())

    async def _verify_all(self) -> None:
        while seconds := self._settings.verify_seconds:
            self._scrubbed_at = {
                name: at for name, at in self._scrubbed_at.items() if machine.monotonic() < at + seconds
            }
            for identifier in [each.identifier for each in self._store.all()]:
                await asyncio.sleep(0)  # thousands of clusters must not stall the router
                cluster, directory = self._store.get(identifier), self._store.directory(identifier)
                if cluster is None or not cluster.takes_clients or not (directory / DATA_NAME).exists():
                    continue
                if not (cluster.membership is None or cluster.membership.is_member or read_scrub(directory).read_at):
                    continue  # a gateway
                last = outcome = read_outcome(directory, _KIND)
                try:
                    if (outcome := await self._verify(cluster, last)) != last:
                        await write_outcome(directory, _KIND, outcome)
                    if self._needs_scrub(cluster):
                        await self._scrub(cluster)
                except (BorealError, OSError) as error:
                    logger.warning("cluster %s: could not verify it: %s", identifier, error)
                if outcome.error:
                    self._errors[identifier] = outcome.error
            await asyncio.sleep(min(seconds / 10, CHECK_SECONDS_MAX))

    async def _verify(self, cluster: Cluster, last: Outcome) -> Outcome:
        identifier, directory = cluster.identifier, self._store.directory(cluster.identifier)
        if not (since := last.at or cluster.created_at):  # the system cluster's first period begins now
            return Outcome(machine.wall_seconds())
        seconds = self._settings.verify_seconds
        if (is_damaged := (directory / DAMAGED_NAME).exists()) or last.error:  # the cause may pass
            seconds = min(seconds, RETRY_SECONDS)
        if (
            self._supervisor.is_awake(identifier)
            or not read_position(directory)
            or abs(machine.wall_seconds() - since) < seconds
        ):
            return last
        began_at = machine.wall_seconds()
        try:
            if (output := await self._check(cluster)) is None:
                return last
        except CommandFailed as error:
            if error.status == os.EX_TEMPFAIL:
                return last
            logger.error("cluster %s: the verification has failed: %s", identifier, error)
            if error.status == os.EX_DATAERR:
                if not is_damaged and identifier not in self._repaired and await self._scrub(cluster):
                    self._repaired.add(identifier)
                    return last  # it is verified again as soon as it sleeps
                await asyncio.to_thread(write_note, directory, DAMAGED_NAME, "")
                self._suspects.add(identifier)
            self._repaired.discard(identifier)
            return Outcome(machine.wall_seconds(), str(error), last.began_at)
        if output:
            logger.warning("cluster %s: %s", identifier, output)
        if is_damaged:
            write_note(directory, DAMAGED_NAME, None)
        self._repaired.discard(identifier)
        return Outcome(machine.wall_seconds(), began_at=began_at)

    async def _check(self, cluster: Cluster) -> str | None:
        """Run the command on a sleeping node and return its output, or None if the node has woken meanwhile."""
        identifier, store, supervisor = cluster.identifier, self._store, self._supervisor

        def has_changed() -> bool:
            return supervisor.is_awake(identifier) or store.get(identifier) is not cluster

        archive = self._settings.archive_of(cluster.backup_folder)  # it may replace the base snapshot
        command = asyncio.create_task(run_command(store, cluster, "check", data_option(store, cluster), target=archive))
        try:
            while not (has_changed() or command.done()):
                await asyncio.wait([command], timeout=_POLL_SECONDS)
            return None if has_changed() else command.result()
        finally:
            command.cancel()
            await asyncio.gather(command, return_exceptions=True)
            if cluster.kms_key and not supervisor.is_awake(identifier):
                remove_key(store.directory(identifier) / DATA_NAME)  # the command has unlocked the directory

    def _needs_scrub(self, cluster: Cluster) -> bool:
        """Check whether a node has a place that only its own scrub can read, and has never run long enough for that."""
        read_at = self._scrub_note(cluster.identifier).read_at
        own_times = [at for place, at in read_at.items() if place != "archive"]  # see `backups`
        oldest = min(own_times, default=machine.wall_seconds())
        since = max(oldest, cluster.created_at or self._started_at)
        is_overdue = machine.wall_seconds() - since > 2 * max(self._settings.verify_seconds, PERIOD_SECONDS)
        return is_overdue and not (
            cluster.identifier in self._scrubbed_at or self._supervisor.condition(cluster.identifier).is_failing
        )

    async def _scrub(self, cluster: Cluster) -> bool:
        """Keep a node awake until it has read and repaired its files. Return whether no damage remains."""
        self._scrubbed_at[cluster.identifier] = machine.monotonic()
        try:
            async with self._supervisor.awake(cluster.identifier):
                await run_command(self._store, cluster, "data", "scrub", data_option(self._store, cluster))
        except BorealError as error:
            logger.error("cluster %s: the scrub has failed: %s", cluster.identifier, error)
            return False
        return True


def scrub_problems(notes: Mapping[str, ScrubNote]) -> list[str]:
    """Return a sentence about the nodes with damage that their scrubs could not repair, if there are any."""
    if not (troubled := {identifier: note.troubled for identifier, note in notes.items() if note.troubled}):
        return []
    first = min(troubled)
    return [
        f"{len(troubled)} node(s) have damage that has not been repaired, such as {first} in its "
        f"{' and '.join(troubled[first])}; the log has the details"
    ]
