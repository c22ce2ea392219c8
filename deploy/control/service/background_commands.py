"""Runs `boreal` commands on a cluster's files, at low priority and as the cluster's user, and keeps their outcomes."""

from __future__ import annotations

import asyncio
from pathlib import Path

import msgspec

from deploy.control import machine
from deploy.control.service.clusters import DATA_NAME, Cluster, ClusterStore
from deploy.control.service.isolation import command_environment
from deploy.server.backup.missing_objects import Contents
from deploy.server.backup.status_file import without_secrets
from journal.durable_files import replace_file
from journal.errors import BorealError

FOLDER_NAME = "maintenance"
"""The outcomes are in a folder of their own, because a change of the cluster's directory would end the status IDLE."""
CHECK_SECONDS_MAX = 600.0
COMMAND_SECONDS_MAX = 12 * 3600.0
"""The limit for a verification. A backup has one for each request instead, because its size has none."""
STOP_SECONDS_MAX = 2.0
MESSAGE_LENGTH_MAX = 1000


class CommandFailed(BorealError):
    """A scheduled backup or verification has failed. The message is the end of its output."""

    def __init__(self, output: str, status: int | None = None) -> None:
        super().__init__(" ".join(output.split())[-MESSAGE_LENGTH_MAX:] or f"exit status {status}")
        self.status = status


class Outcome(msgspec.Struct, frozen=True):
    """The latest backup or verification of a node. The last four fields describe the latest one that has succeeded.

    Attributes:
        at, began_at: Unix times. The first is the end of the latest attempt.
        error: Empty after a success.
        content: The backup's address and, for a sleeping cluster, the journal position.
        erased_us: The latest erasure that had been requested.
    """

    at: float = 0.0
    error: str = ""
    began_at: float = 0.0
    content: str = ""
    erased_us: int = 0
    objects: Contents = Contents()


def read_outcome(directory: Path, kind: str) -> Outcome:
    """Return the outcome of the latest `backup` or `verification` in a cluster's directory."""
    try:
        return msgspec.json.decode((directory / FOLDER_NAME / f"{kind}.json").read_bytes(), type=Outcome)
    except OSError, ValueError:  # the work is simply done again
        return Outcome()


async def write_outcome(directory: Path, kind: str, outcome: Outcome) -> None:
    """Store the result of `read_outcome`. Raises OSError."""
    (directory / FOLDER_NAME).mkdir(exist_ok=True)
    await asyncio.to_thread(replace_file, directory / FOLDER_NAME / f"{kind}.json", msgspec.json.encode(outcome))


def data_option(store: ClusterStore, cluster: Cluster) -> str:
    """Return the option that names a cluster's data directory."""
    return f"--data={store.directory(cluster.identifier) / DATA_NAME}"


async def run_command(store: ClusterStore, cluster: Cluster, *words: str, target: str = "") -> str:
    """Run a command that may use the backup at `target`, and return its output. Raise CommandFailed or OSError."""
    directory, writes = store.directory(cluster.identifier), bool(target) and words[0] != "check"
    store.provide_backup_key(cluster)
    if store.isolation is not None:  # the broker opens the target for the tenant's process
        words = tuple([word.replace(target, without_secrets(target)) for word in words])

    async with command_environment(store.isolation, directory, cluster.owner, target, writes=writes) as environment:
        program = machine.Program(
            "deploy.tools.cli.background", words, environment, merges_errors=True, stop_seconds=STOP_SECONDS_MAX
        )
        try:
            async with asyncio.timeout(None if writes else COMMAND_SECONDS_MAX):
                ended = await machine.processes().run(program)
        except TimeoutError:
            raise CommandFailed(f"it did not finish within {COMMAND_SECONDS_MAX:g} s") from None

    # `boreal data backup` only logs that a base snapshot has failed, although a restore may need it.
    output = ended.output.decode(errors="replace")
    if ended.status or " ERROR " in output:
        raise CommandFailed(output, ended.status)
    return output[-MESSAGE_LENGTH_MAX:].strip()
