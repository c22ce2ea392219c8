"""Runs a host's `backups`, and verifies its members on a schedule, one at a time.

A full verification locks the data directory, so it is ended as soon as the cluster is needed. A member that has not
slept for two periods has only its checksums read, while it runs. Only wrong files count as damage: a check that cannot
finish, or rows that violate a constraint, may be a tenant's doing.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import time

from deploy.control.service.background_commands import (
    CHECK_SECONDS_MAX,
    CommandFailed,
    Outcome,
    data_option,
    read_outcome,
    run_command,
    write_outcome,
)
from deploy.control.service.backups import Backup, Backups, BackupScope
from deploy.control.service.clusters import DATA_NAME, Cluster, ClusterStore
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.supervisor import Supervisor
from deploy.control.service.wake_file import DAMAGED_NAME, read_position, write_note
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
        ]

    @property
    def damaged(self) -> set[str]:
        """Return the identifiers of the members in whose files a verification or the node itself has found damage."""
        suspects = self._suspects | self._supervisor.failing
        self._suspects = {each for each in suspects if (self._store.directory(each) / DAMAGED_NAME).exists()}
        return self._suspects

    async def run(self, scope: BackupScope) -> None:
        """Work until the task is canceled."""
        self._backups = Backups(self._settings, self._store, self._supervisor, scope)
        await asyncio.gather(self._backups.run(), self._verify_all(), asyncio.Event().wait())

    async def _verify_all(self) -> None:
        while seconds := self._settings.verify_seconds:
            for identifier in [each.identifier for each in self._store.all()]:
                await asyncio.sleep(0)  # thousands of clusters must not stall the router
                cluster, directory = self._store.get(identifier), self._store.directory(identifier)
                if cluster is None or not cluster.takes_clients or not (directory / DATA_NAME).exists():
                    continue
                if cluster.membership is not None and not cluster.membership.is_member:
                    continue
                last = outcome = read_outcome(directory, _KIND)
                try:
                    if (outcome := await self._verify(cluster, last)) != last:
                        await write_outcome(directory, _KIND, outcome)
                except (BorealError, OSError) as error:
                    logger.warning("cluster %s: could not verify it: %s", identifier, error)
                if outcome.error:
                    self._errors[identifier] = outcome.error
            await asyncio.sleep(min(seconds / 10, CHECK_SECONDS_MAX))

    async def _verify(self, cluster: Cluster, last: Outcome) -> Outcome:
        identifier, directory = cluster.identifier, self._store.directory(cluster.identifier)
        if not (since := last.at or cluster.created_at):  # the system cluster's first period begins now
            return Outcome(time.time())
        seconds, is_awake = self._settings.verify_seconds, self._supervisor.is_awake(identifier)
        if (is_damaged := (directory / DAMAGED_NAME).exists()) or last.error:  # the cause may pass
            seconds = min(seconds, RETRY_SECONDS)
        can_check = not is_damaged if is_awake else read_position(directory)
        if not can_check or abs(time.time() - since) < seconds * (2 if is_awake else 1):
            return last
        try:
            if (output := await self._check(cluster, is_awake=is_awake)) is None:
                return last
        except CommandFailed as error:
            if error.status == os.EX_TEMPFAIL:
                return last
            logger.error("cluster %s: the verification has failed: %s", identifier, error)
            if error.status == os.EX_DATAERR:
                await asyncio.to_thread(write_note, directory, DAMAGED_NAME, "")
                self._suspects.add(identifier)
            return Outcome(time.time(), str(error))
        if output:
            logger.warning("cluster %s: %s", identifier, output)
        if is_damaged:
            write_note(directory, DAMAGED_NAME, None)
        return Outcome(time.time())

    async def _check(self, cluster: Cluster, *, is_awake: bool) -> str | None:
        """Run the command and return its output, or None if the member has woken or gone to sleep meanwhile."""
        identifier, store, supervisor = cluster.identifier, self._store, self._supervisor

        def has_changed() -> bool:
            return supervisor.is_awake(identifier) != is_awake or store.get(identifier) is not cluster

        is_paused = is_awake and not supervisor.is_running(identifier)
        words = ["check", data_option(store, cluster), *["--running"] * is_awake]
        archive = self._settings.archive_of(cluster.backup_folder)  # it may replace the base snapshot
        async with supervisor.awake(identifier) if is_paused else contextlib.nullcontext():
            command = asyncio.create_task(run_command(store, cluster, *words, target=archive))
            try:
                while not (has_changed() or command.done()):
                    await asyncio.wait([command], timeout=_POLL_SECONDS)
                return None if has_changed() else command.result()
            finally:
                command.cancel()
                await asyncio.gather(command, return_exceptions=True)
                if cluster.kms_key and not supervisor.is_awake(identifier):
                    remove_key(store.directory(identifier) / DATA_NAME)  # the command has unlocked the directory
