"""Backs up the clusters on a schedule, and verifies those that sleep.

Both run the usual commands, one at a time and at low priority. A cluster without a commit since its last backup is
not woken. A verification locks the data directory, so it is ended as soon as the cluster is needed.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec

from deploy.control.service.clusters import DATA_NAME, Cluster, ClusterStore
from deploy.control.service.isolation import command_environment, read_end
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.supervisor import Supervisor
from deploy.control.service.wake_file import read_position
from deploy.server.keys.fscrypt import remove_key
from journal.durable_files import replace_file

logger = logging.getLogger(__name__)

FOLDER_NAME = "maintenance"
"""The results are in a folder of their own, because a change of the cluster's directory would end the status IDLE."""
CHECK_SECONDS_MAX = 600.0
COMMAND_SECONDS_MAX = 12 * 3600.0
RETRY_SECONDS = 3600
STOP_SECONDS_MAX = 2.0
MESSAGE_LENGTH_MAX = 1000
_POLL_SECONDS = 0.05


class Outcome(msgspec.Struct, frozen=True):
    """The latest backup or verification of a node.

    Attributes:
        at: The Unix time at which it ended.
        error: Empty after a success.
        content: For a backup of a sleeping cluster, the target and the journal position.
    """

    at: float = 0.0
    error: str = ""
    content: str = ""


class Backup(msgspec.Struct, order=True, rename="camel"):
    """What a tenant may know about the latest backup of its cluster. `at` is a Unix time."""

    at: float
    has_failed: bool


class Maintenance:
    """The schedule of one host.

    Attributes:
        is_in_charge: Whether this host backs up a cluster. In a fleet, only one of its members' hosts does.
        backups: The latest backup of each cluster that this host is in charge of, by the ID of its first peer.
    """

    def __init__(self, settings: ServiceSettings, store: ClusterStore, supervisor: Supervisor) -> None:
        self.is_in_charge: Callable[[Cluster], bool] = lambda _: True
        self.backups: dict[str, Backup] = {}
        self._settings = settings
        self._store = store
        self._supervisor = supervisor
        self._errors: dict[str, dict[str, str]] = {"backup": {}, "verification": {}}

    @property
    def warnings(self) -> list[str]:
        """Return one sentence for each kind of work that has failed."""
        return [
            f"the {kind} of {len(errors)} cluster(s) has failed, such as {min(errors)}: {errors[min(errors)]}"
            for kind, errors in self._errors.items()
            if errors
        ]

    @property
    def damaged(self) -> set[str]:
        """Return the identifiers of the nodes whose latest verification has found a fault."""
        return set(self._errors["verification"])

    async def run(self) -> None:
        """Work until the task is canceled."""
        settings = self._settings
        await asyncio.gather(
            self._repeat("backup", settings.backup_seconds if settings.backup_target else 0, self._back_up),
            self._repeat("verification", settings.verify_seconds, self._verify),
            asyncio.Event().wait(),
        )

    async def _repeat(self, kind: str, seconds: float, work: Callable[[Cluster, Outcome], Awaitable[Outcome]]) -> None:
        while seconds:
            errors, backups = {}, {}
            for identifier in [each.identifier for each in self._store.all()]:
                await asyncio.sleep(0)  # thousands of clusters must not stall the router
                if (cluster := self._store.get(identifier)) is None or not cluster.takes_clients:
                    continue
                if not self._data(cluster).exists() or (kind == "backup" and not self.is_in_charge(cluster)):
                    continue
                if cluster.membership is not None and not cluster.membership.is_member:
                    continue
                file = self._store.directory(identifier) / FOLDER_NAME / f"{kind}.json"
                last = outcome = _read(file)
                try:
                    if (outcome := await work(cluster, last)) != last:
                        file.parent.mkdir(exist_ok=True)
                        await asyncio.to_thread(replace_file, file, msgspec.json.encode(outcome))
                except OSError as error:
                    outcome = Outcome(time.time(), outcome.error or str(error))
                if kind == "backup":
                    key = cluster.placement or identifier
                    backups[key] = self.backups[key] = Backup(outcome.at, bool(outcome.error))
                if outcome.error and self._store.get(identifier) is not None:
                    errors[identifier] = self._errors[kind][identifier] = outcome.error
                    if outcome != last:
                        logger.error("cluster %s: the %s has failed: %s", identifier, kind, outcome.error)
            self._errors[kind] = errors
            if kind == "backup":
                self.backups = backups
            await asyncio.sleep(min(seconds / 10, CHECK_SECONDS_MAX))

    def _data(self, cluster: Cluster) -> Path:
        return self._store.directory(cluster.identifier) / DATA_NAME

    async def _run(self, cluster: Cluster, *words: str, target: str = "") -> str:
        directory = self._store.directory(cluster.identifier)
        async with command_environment(self._store.isolation, directory, cluster.owner, target) as environment:
            return await _run_command(environment, *words)

    async def _back_up(self, cluster: Cluster, last: Outcome) -> Outcome:
        settings, data = self._settings, self._data(cluster)
        # A cluster that joins a fleet becomes another database, which its earlier backup would refuse.
        folder = f"fleet/{cluster.membership.journal}" if cluster.membership is not None else cluster.identifier
        target, position = f"{settings.backup_target.rstrip('/')}/{folder}", read_position(data.parent)
        content = "" if position is None else f"{target} {position}"
        if not last.error and (abs(time.time() - last.at) < settings.backup_seconds or "" != content == last.content):
            return last
        recipients = [f"--encrypt-to={each}" for each in settings.backup_encrypt_to]
        error = await self._run(cluster, "backup", "take", target, f"--data={data}", *recipients, target=target)
        if not error and settings.backup_keep_days and position != 0:
            error = await self._run(
                cluster, "backup", "expire", target, f"--keep={settings.backup_keep_days}", target=target
            )
        return Outcome(time.time(), error, content)

    async def _verify(self, cluster: Cluster, last: Outcome) -> Outcome:
        identifier, data = cluster.identifier, self._data(cluster)

        def is_needed() -> bool:
            return self._supervisor.is_awake(identifier) or self._store.get(identifier) is not cluster

        seconds = self._settings.verify_seconds
        if last.error:  # the cause may pass, like a lack of space
            seconds = min(seconds, RETRY_SECONDS)
        is_due = abs(time.time() - (last.at or cluster.created_at)) >= seconds
        if not is_due or is_needed() or not read_position(data.parent):
            return last
        command = asyncio.create_task(self._run(cluster, "verify", f"--data={data}"))
        try:
            while not (is_needed() or command.done()):
                await asyncio.wait([command], timeout=_POLL_SECONDS)
            return last if is_needed() else Outcome(time.time(), command.result())
        finally:
            command.cancel()
            await asyncio.wait([command])
            if cluster.kms_key and not self._supervisor.is_awake(identifier):
                remove_key(data)  # the command has unlocked the directory


def _read(file: Path) -> Outcome:
    try:
        return msgspec.json.decode(file.read_bytes(), type=Outcome)
    except (OSError, ValueError):  # the work is simply done again
        return Outcome()


async def _run_command(environment: dict[str, str], *words: str) -> str:
    """Run a `boreal` command. Return "" if it succeeds, and otherwise the end of its output."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-m", "deploy.tools.cli.background", str(os.getpid()), *words),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        env=environment,
        start_new_session=True,  # Ctrl-C must not be recorded as a failure
    )
    assert process.stdout is not None
    try:
        async with asyncio.timeout(COMMAND_SECONDS_MAX):
            output = (await read_end(process.stdout)).decode(errors="replace")
            await process.wait()
    except TimeoutError:
        return f"it did not finish within {COMMAND_SECONDS_MAX:g} s"
    finally:
        for end in (process.terminate, process.kill):
            with contextlib.suppress(ProcessLookupError, TimeoutError):
                end()
                await asyncio.wait_for(process.wait(), STOP_SECONDS_MAX)
    # `boreal data backup` only logs that a base snapshot has failed, although a restore may need it.
    if process.returncode or " ERROR " in output:
        return " ".join(output.split())[-MESSAGE_LENGTH_MAX:] or f"exit status {process.returncode}"
    return ""
