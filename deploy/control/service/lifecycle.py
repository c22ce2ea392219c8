"""The work that follows an API call in the background: cloning, restoring, deleting, and changing retention.

    CREATING ──clone─▶ ACTIVE or FAILED          DELETING ──stop the process, remove the files──▶ gone

The status in the record is the only memory of this work. Each step can be repeated from its beginning, so the next
start of the service finishes what a crash has interrupted.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import shutil
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
from msgspec.structs import replace

from deploy.control import machine
from deploy.control.service.clusters import DATA_NAME, CloneOrder, CloneResult, Cluster, ClusterStore, Failure, Source
from deploy.control.service.isolation import Reencryption, command_environment
from deploy.control.service.recovery_points import POINTS
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.stream_host import StreamHost
from deploy.control.service.supervisor import Supervisor
from deploy.server.admin.api import ControlError, RetentionOrder, send_admin_request
from deploy.server.backup.encryption import new_key
from deploy.server.backup.status_file import without_secrets
from frontend.errors import SqlError
from journal.errors import BorealError
from journal.process_time import trusted_time

logger = logging.getLogger(__name__)

CLONES_MAX = 2
"""How many clones of a past time are made at a time, and how many branches. The others wait in status CREATING."""
RETRY_SECONDS = 10.0
RESTORE_PAUSE_SECONDS = 60.0
SCRATCH_NAME = "scratch"


class Lifecycle:
    """Runs at most one background task for each cluster.

    Attributes:
        require_room: Raises SqlError 53100 if there is no disk space for a clone.
        on_cloned: Called when a clone has ended.
        secret_keys: Those for each restore that the operator has requested, by cluster, until it has ended.
    """

    def __init__(
        self, settings: ServiceSettings, store: ClusterStore, supervisor: Supervisor, streams: StreamHost
    ) -> None:
        self.streams = streams
        self.on_cloned: Callable[[], None] = lambda: None
        self.secret_keys: dict[str, list[str]] = {}
        self._settings = settings
        self._restore_key_file = settings.restore_key_file
        self.require_room: Callable[[Cluster], Awaitable[None]] = lambda _: asyncio.sleep(0)
        self._store = store
        self._supervisor = supervisor
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._began_at: dict[str, float] = {}  # see `CloneOrder`
        self._cloning = asyncio.Semaphore(CLONES_MAX)
        self._branching = asyncio.Semaphore(CLONES_MAX)  # a branch must not wait for long replays

    def follow(self, old: Cluster | None, new: Cluster) -> None:
        """Start the work that a saved change calls for. `old` is None for a record that is new or was just loaded."""
        self.streams.follow(old, new)
        if new.refuses_clients and old is not None and not old.refuses_clients:
            self._supervisor.end_sessions(new)

        # A deletion waits for the last backup. It begins with the change that clears this flag.
        if new.awaits_backup:
            return
        if old is None or old.status != new.status or old.awaits_backup:
            step = {"CREATING": self._clone, "DELETING": self._delete}.get(new.status)
        else:
            step = self._set_retention if new.status == "ACTIVE" and old.recovery_days != new.recovery_days else None

        # A new step replaces the previous one, so a deletion cancels a clone.
        if step is not None:
            previous = self._tasks.get(new.identifier)
            self._tasks[new.identifier] = asyncio.create_task(self._run(step, new.identifier, previous))

    async def discard(self, identifier: str, *, keeps_files: bool = False) -> None:
        """Cancel a cluster's work, stop its process and remove its files or set them aside. Raises OSError."""
        await _cancel([self._tasks[identifier]] if identifier in self._tasks else [])
        await self._supervisor.remove(identifier)
        await (self._store.set_aside if keeps_files else self._store.erase)(identifier)

    async def stop(self) -> None:
        """Cancel all work. The next start of the service resumes it."""
        await _cancel(list(self._tasks.values()))
        await self.streams.stop()

    async def _run(
        self, step: Callable[[str], Awaitable[None]], identifier: str, previous: asyncio.Task[None] | None
    ) -> None:
        """Replace the cluster's previous task, then repeat `step` until it succeeds."""
        try:
            await _cancel([previous] if previous is not None else [])
            while True:
                try:
                    return await step(identifier)
                except Exception as error:
                    is_bug = not isinstance(error, BorealError | OSError)
                    level = logging.WARNING if isinstance(error, ControlError) else logging.ERROR  # It has to wait.
                    message = "cluster %s: %s; retrying in %g s"
                    logger.log(level, message, identifier, error, RETRY_SECONDS, exc_info=is_bug)
                await asyncio.sleep(RETRY_SECONDS)
        finally:
            # A task that has been replaced leaves the entries to its successor.
            if self._tasks.get(identifier) is asyncio.current_task():
                del self._tasks[identifier]
                self._began_at.pop(identifier, None)
                self.secret_keys.pop(identifier, None)

    async def _delete(self, identifier: str) -> None:
        await self._supervisor.remove(identifier)
        self._supervisor.end_forwarders(identifier)
        await self._store.erase(identifier)

    async def _set_retention(self, identifier: str) -> None:
        """Tell a running process its new retention. A sleeping cluster gets it from its record when it wakes."""
        cluster = self._store.get(identifier)
        if cluster is not None and cluster.membership is not None and not cluster.membership.is_member:
            return
        if cluster is not None and self._supervisor.is_awake(identifier):
            order = RetentionOrder(round(cluster.journal_retention_hours * 3600e6))
            async with self._supervisor.awake(identifier):
                await asyncio.to_thread(send_admin_request, self._store.directory(identifier) / DATA_NAME, order)

    async def _clone(self, identifier: str) -> None:
        """Create a cluster's data from its source or backup, and record the result. Raise to be tried again."""
        cluster, directory = self._store.get(identifier), self._store.directory(identifier)
        assert cluster is not None
        source = cluster.source if cluster.backup is None and cluster.ranges is None else None
        is_branch = source is not None and source.timestamp_us is None
        if cluster.failure is not None:  # a KMS key may stay away for months
            await asyncio.sleep(RESTORE_PAUSE_SECONDS)

        # An account that shares the host makes one clone of each kind at a time, so that others need not wait for all.
        queue = cluster.account if self._store.accounts.is_limited(cluster.account) else identifier
        async with self._store.lock(f"clone/{queue}/{is_branch}"), self._branching if is_branch else self._cloning:
            # An earlier attempt may have left some files.
            await _remove(directory / SCRATCH_NAME, directory / DATA_NAME)
            address = self._address(cluster, source)
            try:
                refusal = await self._room_refusal(cluster, source)
                await asyncio.to_thread((directory / SCRATCH_NAME).mkdir)
                result = await self._run_clone_process(cluster, source, refusal)
            except (BorealError, OSError) as error:
                is_waking = isinstance(error, SqlError) and error.sqlstate not in ("08004", "53100")
                if is_waking or isinstance(error, ControlError):
                    raise  # the source exists but is not running now, so try again later
                result = CloneResult(Failure("INTERNAL_ERROR", str(error)))
            await _remove(directory / SCRATCH_NAME)

        if (failure := result.failure) is not None:
            # A source that has given up its tables in the meantime can be cloned from its archive.
            if not address and self._address(cluster, source):
                raise ControlError("its source's tables have moved to storage nodes")
            logger.error("cluster %s could not be copied from its source: %s", identifier, failure.message)
            await _remove(directory / DATA_NAME)

        # The record may have changed in the meantime. A cluster that returns from a backup is never given up, because
        # that may be its only copy.
        async with self._store.lock(identifier):
            cluster = self._store.get(identifier)
            if cluster is not None and cluster.status == "CREATING":
                if failure is not None and cluster.is_returning:
                    await self._store.save(replace(cluster, failure=failure))
                    raise ControlError("it has not been restored")
                # Its journal may begin after the API call.
                if is_branch or source is None or self._address(cluster, source):
                    cluster = replace(cluster, recoverable_since=round(trusted_time(), 3))
                if result.ranges is not None and (own := cluster.membership) is not None:
                    cluster = replace(cluster, ranges=result.ranges, membership=replace(own, is_ranged=True))
                await self._store.save(replace(cluster, status="FAILED" if failure else "ACTIVE", failure=failure))
        self.on_cloned()

    async def _room_refusal(self, cluster: Cluster, source: Source | None) -> str:
        """Return `CloneOrder.refusal`, or raise it if the clone is certain to have all tables."""
        try:
            if not cluster.is_returning:  # an account at its quota gets its data back too
                await self.require_room(cluster)
        except SqlError as error:
            if cluster.membership is None or not self._address(cluster, source):
                raise
            return str(error)
        return ""

    def _address(self, cluster: Cluster, source: Source | None) -> str:
        """Return the address of the backup that a clone is made from, or ""."""
        if (saved := cluster.ranges or cluster.backup) is not None:
            return saved.address
        origin = self._store.get(source.identifier) if source else None
        if origin is None or origin.membership is None or not origin.membership.is_ranged:
            return ""
        point = self._store.accounts.read(POINTS).get(origin.membership.journal)
        own = self._settings.backup_address  # the steward's may be another
        return point.address if point is not None else own and f"{own}/{origin.backup_folder}"

    async def _run_clone_process(self, cluster: Cluster, source: Source | None, refusal: str) -> CloneResult:
        """Run `clone_process`, and return its result. Raise ControlError if it should run again later."""
        config, address = self._store.node_config(cluster), self._address(cluster, source)
        if source is None and not address:
            return CloneResult()

        # A past time may be older than the source's own base snapshot, and then comes from its archive.
        origin = self._store.get(source.identifier) if source and source.timestamp_us is not None else None
        archive = self._settings.archive_of(origin.backup_folder) if origin else ""
        own, ranges = cluster.membership, cluster.ranges
        isolation, directory = self._store.isolation, self._store.directory(cluster.identifier)
        self._store.provide_backup_key(cluster)
        restore_point = cluster.backup.restore_point if cluster.backup is not None else None
        secret_keys, reencryption = tuple(self.secret_keys.get(cluster.identifier, ())), None
        if cluster.is_returning and self._restore_key_file.exists():
            secret_keys = (self._restore_key_file.read_text(),)
        if secret_keys and isolation is not None:
            # They may open the backups of other accounts, so the broker encrypts the objects again for this process.
            own_key, recipient = new_key()
            secret_keys, reencryption = (own_key,), Reencryption(secret_keys, recipient)

        order = CloneOrder(
            str(self._store.directory(source.identifier) / DATA_NAME) if source else "",
            source.timestamp_us if source else None,
            str(self._store.directory(cluster.identifier) / SCRATCH_NAME),
            config.node.data_directory,
            config.segments.journal_segment_bytes,
            config.encryption.kms_key,
            address,
            secret_keys,
            allows_ranges=own is not None and restore_point is None,  # Only this host may have the keys and the files.
            restore_point=restore_point,
            refusal=refusal,
            began_at=self._began_at.setdefault(cluster.identifier, machine.wall_seconds()),
            archive=archive if isolation is None else without_secrets(archive),
            share=(ranges.position, own.number % ranges.count, ranges.count) if own and ranges else None,
        )
        if isolation is not None:
            os.chown(order.scratch_directory, isolation.user_id(cluster.owner), -1)

        # After a crash, the source's event log lacks acknowledged commits until the source has run again.
        async with (
            self._supervisor.awake(source.identifier) if source else contextlib.nullcontext(),
            command_environment(isolation, directory, cluster.owner, address or archive, reencryption) as environment,
        ):
            line = msgspec.json.encode(order).decode() + "\n"
            program = machine.Program("deploy.control.service.clone_process", (), environment, line)
            status, output = await machine.processes().run(program)

        if status == os.EX_TEMPFAIL:
            raise ControlError(output.decode(errors="replace").strip())
        if status:
            return CloneResult(
                Failure("INTERNAL_ERROR", f"the process that made the clone exited with status {status}")
            )

        # The process may be a tenant's, which must not choose what other processes may read.
        result = msgspec.json.decode(output, type=CloneResult)
        return replace(result, ranges=result.ranges and replace(result.ranges, address=address))


async def _cancel(tasks: list[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def _remove(*directories: Path) -> None:
    for directory in directories:
        with contextlib.suppress(FileNotFoundError):
            await asyncio.to_thread(shutil.rmtree, directory)
