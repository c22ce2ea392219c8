"""Stops a host for good once it learns that its fleet has continued without it (`recovery`).

    a survivor refuses its connection ──┐
                                        ├─▶ the file `fenced` ─▶ its nodes are killed, and it never starts again
    TARGET/fleet/recoveries/VERSION ────┘

The lost hosts may return together, with a majority of every old journal, and so cannot tell by themselves. A host that
reaches neither a survivor nor the backup target keeps serving, because that looks like the loss of the last region.
"""

from __future__ import annotations

import asyncio
import contextlib
import hmac
import logging
from collections.abc import Collection
from pathlib import Path

import msgspec
from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.trust import Admissions
from deploy.control.service.tables import Table
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.target import open_target
from deploy.server.certificates import derive_secret
from deploy.server.config import ConfigError
from journal.durable_files import replace_file

logger = logging.getLogger(__name__)

FILE_NAME = "fenced"
FOLDER = "fleet/recoveries"
CHECK_SECONDS = 5.0
"""The interval at which a host looks into its backup target while another host is missing."""
START_SECONDS_MAX = 3.0
"""How long a host that starts waits for the missing hosts and the target before it serves clients."""


class Fenced(ConfigError):
    """The fleet has continued without this host."""

    next_step = (
        "Its files are unchanged, and may have commits that the fleet lacks; see docs/reference/recovery.md#hosts-that-"
        "return. To use this machine again, move the directory away, and add it as a new host."
    )


class Recovery(msgspec.Struct, frozen=True):
    """One run of `boreal fleet recover`.

    Attributes:
        version: That of the state which it has committed. Any host that joins later has at least this version.
        hosts: The survivors.
        regions: Those of the lost hosts. The fleet keeps answering for their endpoints.
        signature: Proves that it comes from this fleet, because others may be able to write to the backup target.
    """

    version: int
    hosts: tuple[str, ...]
    regions: tuple[str, ...]
    signature: str = ""

    def signed(self, fleet_key: bytes) -> Recovery:
        """Return this record with the signature of a key."""
        content = msgspec.json.encode([self.version, self.hosts])
        return replace(self, signature=hmac.digest(derive_secret(fleet_key, "recovery"), content, "sha256").hex())

    @property
    def object_name(self) -> str:
        """Return its name in a backup target."""
        return f"{FOLDER}/{self.version:020d}.json"


RECOVERIES = Table("recovery", Recovery)


def require_not_fenced(directory: Path) -> None:
    """Raise Fenced if the host in a directory has been stopped for good."""
    if (directory / FILE_NAME).exists():
        raise _fenced(directory, (directory / FILE_NAME).read_text().strip())


def _fenced(directory: Path, source: str) -> Fenced:
    return Fenced(f"`boreal fleet recover` has continued the fleet without the host in {directory}, says {source}")


def publish(address: str, recoveries: Collection[Recovery]) -> None:
    """Write the records that a backup target lacks. Raise BackupError or OSError."""
    target = EncryptingTarget(open_target(address))
    present = {item.name for item in target.items(FOLDER)} if recoveries else set()
    for recovery in recoveries:
        if recovery.object_name not in present:
            target.put_and_compare(recovery.object_name, [msgspec.json.encode(recovery)])


class Fence:
    """Watches for a recovery that has left this host out."""

    def __init__(self, context: HostContext) -> None:
        self._settings = context.settings
        self._state = context.state
        self._links = context.links
        self._supervisor = context.supervisor
        self._thread = machine.thread_pool(1)
        self._source = ""  # who has told this host
        self._is_told, self._has_read_target = asyncio.Event(), asyncio.Event()
        context.links.on_fenced = self._tell
        if context.settings.backup_target:
            context.tasks.repeat("look for a recovery in the backup target", self._read_target, CHECK_SECONDS)
        else:
            self._has_read_target.set()

    async def check_at_start(self) -> None:
        """Give each missing host and the backup target a chance to answer. Never return if one has fenced this host."""
        links = self._links

        def has_tried_all() -> bool:
            missing = [host for name, host in self._state.hosts.items() if name not in links.present]
            return all((host.address, host.port) in links.unreachable for host in missing)

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(START_SECONDS_MAX):
                await links.wait_until(has_tried_all, START_SECONDS_MAX)
                if self._misses_hosts:
                    await self._has_read_target.wait()
        if self._is_told.is_set():
            await asyncio.Event().wait()  # `run` ends the service

    async def run(self) -> None:
        """Wait until this host is fenced. Then stop all nodes, and raise Fenced."""
        await self._is_told.wait()

        # A drain would acknowledge further commits that the fleet lacks. Killed nodes lose nothing, as after a crash.
        closing = asyncio.create_task(self._supervisor.close())
        await asyncio.sleep(0)
        machine.processes().kill_all_nodes()
        try:
            replace_file(self._settings.directory / FILE_NAME, f"{self._source}\n".encode())
        except OSError as error:  # The next start asks again.
            logger.error("could not record that this host must not serve: %s", error)
        await closing
        raise _fenced(self._settings.directory, self._source)

    @property
    def _misses_hosts(self) -> bool:
        # A survivor refuses a lost host, so the fleet has not continued without a host that is connected to all others.
        return not self._links.present.keys() >= self._state.hosts.keys()

    def _tell(self, source: str) -> None:
        self._source = self._source or source
        self._is_told.set()

    async def _read_target(self) -> None:
        """Look for a later recovery that does not name this host."""
        state, settings = self._state, self._settings

        def read(version: int) -> list[Recovery]:
            target, found = EncryptingTarget(open_target(settings.backup_target)), []
            for item in target.items(FOLDER):
                if item.name > Recovery(version, (), ()).object_name:
                    with contextlib.suppress(msgspec.DecodeError):  # no fleet has written it
                        found.append(msgspec.json.decode(target.read(item.name), type=Recovery))
            return found

        try:
            if self._misses_hosts:
                version = max(state.version, Admissions.read(settings.directory).version)
                for recovery in await machine.in_thread(self._thread, read, version):
                    # An earlier key does not count, because retired disks have it.
                    is_genuine = recovery in map(recovery.signed, (state.fleet_keys.current, state.fleet_keys.signing))
                    if is_genuine and recovery.version > version and self._links.name not in recovery.hosts:
                        self._tell(settings.backup_address)
        finally:
            self._has_read_target.set()
