"""Writes the control state to each backup target after every change, and keeps other fleets out of the target.

    TARGET/fleet/state/VERSION-FLEET.age     all rows, fleet.key, and the KMS keys that are files

Only the latest object is kept, because an older one would bring back revoked keys. Its name says which fleet owns the
target. A restored or recovered fleet has a new name and takes over its ancestors' targets, which then write no more.

A fleet of one host neither saves its state nor claims a target. It writes only to the folders of its clusters, whose
names are random, so a host that replaces a lost one can use the same target.
"""

from __future__ import annotations

import contextlib
import logging
import os
import zlib
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from deploy.control import machine
from deploy.control.fleet import fencing
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.state import Host, Row
from deploy.control.fleet.tasks import EXPECTED
from deploy.control.service.clusters import Cluster
from deploy.control.service.fleet_keys import FleetKeys
from deploy.control.service.recovery_points import POINTS
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.tables import Table, Tables
from deploy.server.backup.encryption import SUFFIX, EncryptingTarget, parse_identities
from deploy.server.backup.target import BackupError, Item, open_target
from deploy.server.certificates import derive_secret

logger = logging.getLogger(__name__)

FOLDER = "fleet/state"
LIST_SECONDS_MAX = 60.0
KEY_FILE_BYTES = 32
LINEAGE = Table("lineage", int)
"""The random names of this fleet and of those that it was restored from, each with its number in that sequence."""


class SavedState(msgspec.Struct, frozen=True):
    """The content of the object. `settings` are those that a restored fleet must have too."""

    saved_at: float
    target: str
    settings: dict[str, str]
    fleet_key: str
    key_files: dict[str, bytes]
    rows: list[Row]

    @property
    def hosts(self) -> list[Host]:
        """Return the hosts that the fleet had."""
        return [
            msgspec.json.decode(row.body, type=Host) for row in self.rows if row.key.startswith("host/") and row.body
        ]


def _backup_key(fleet_key: bytes) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(derive_secret(fleet_key, "state backup"))


def read_saved_state(address: str, key: str) -> SavedState:
    """Read the latest state in a target with the text of `fleet.key` or of a secret key. Raises BackupError.

    `fleet.key` also authenticates the state, because the public key that is derived from it is never stored.
    """
    texts = [key]
    with contextlib.suppress(ValueError):  # it is not a fleet.key
        parsed = FleetKeys.parse(key)
        keys = map(_backup_key, parsed.all[parsed.all.index(parsed.current) :])  # retired disks have the earlier ones
        texts = [each.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()).decode() for each in keys]
    identities = [each for text in texts for each in parse_identities(text, "the file in --key")]
    target = EncryptingTarget(open_target(address), (), identities)
    if not (items := target.items(FOLDER)):
        raise BackupError(f"{address} has no {FOLDER}: name the backup_target of the lost fleet")
    if not items[-1].name.endswith(SUFFIX):
        raise BackupError(f"{address}/{items[-1].name} is not encrypted, so no fleet has written it")
    try:
        return msgspec.msgpack.decode(zlib.decompress(target.read(items[-1].name)), type=SavedState)
    except BackupError as error:
        advice = (
            "--key needs the secret key for restore_public_key, or the latest fleet.key; to trust a state from before "
            "a rotation, give only the earlier line of fleet.key"
        )
        raise BackupError(f"{error}; {advice}") from error


def require_no_later_state(address: str, saved: SavedState) -> None:
    """Raise BackupError if a fleet that is restored from an outdated copy would overwrite the state in its target."""
    later = f"{FOLDER}/{max(row.version for row in saved.rows) + 1:020d}"
    if any(item.name > later for item in open_target(address).items(FOLDER)):
        raise BackupError("this host's backup_target has a later state: restore from there, or set another one")


def residency_refusal(settings: ServiceSettings, hosts: Iterable[Host], group: list[Cluster]) -> str:
    """Return why `region_sets` keeps the rows of these peers out of a host's target, or ""."""
    hosts, regions = list(hosts), {region for each in group for region in (each.region, each.witness_region)} - {""}
    is_on_aws = settings.backup_target.startswith("s3://") and not os.environ.keys() & {
        "AWS_ENDPOINT_URL",
        "AWS_ENDPOINT",
    }
    stated = settings.backup_region or (os.environ.get("AWS_REGION", "") if is_on_aws else "")
    places = {stated} if stated else {each.region for each in hosts if each.backup_target == settings.backup_address}
    for place in sorted(places - regions):
        for host in hosts:
            if (
                host.region in regions
                and host.region_sets
                and not any(map({place, *regions}.issubset, host.region_sets))
            ):
                return (
                    f"backup_target {'is' if stated else 'may be'} in {place}, where region_sets allows no rows of "
                    f"{host.region}: give this host another target, or set backup_region"
                )
    return ""


class StateBackup:
    """Implements `BackupScope`."""

    def __init__(
        self, context: HostContext, is_steward: Callable[[Cluster], bool], save: Callable[[Cluster], Awaitable[None]]
    ) -> None:
        self.error = ""
        self.tables: Tables = context.control
        self._settings = context.settings
        self._control = context.control
        self._state = context.state
        self._links = context.links
        self._is_steward = is_steward
        self._save = save
        self._threads = machine.thread_pool(4)
        self._written: object = None
        self._checked: object = None
        if context.settings.backup_target:
            wake = context.tasks.repeat("back up the fleet's state", self._keep_current, 1.0)
            context.control.on_rows.append(lambda _: wake())

    def clusters(self) -> Iterable[Cluster]:
        """Return the clusters of all regions."""
        return self._state.clusters.values()

    def group(self, identifier: str) -> list[Cluster]:
        """Return a cluster and its peers."""
        clusters = self._state.clusters
        if (cluster := clusters.get(identifier)) is None or not cluster.placement:
            return [cluster] if cluster else []
        return [clusters[each] for each in (cluster.placement, *clusters[cluster.placement].peers)]

    def is_in_charge(self, record: Cluster) -> bool:
        """Check whether this host is the steward. A clone may still be made again, so it is not backed up."""
        return self._is_steward(record) and all(each.status != "CREATING" for each in self.group(record.placement))

    def keeps_target(self) -> bool:
        """Check whether this is the first of the working hosts that have its target."""
        links, address = self._links, self._settings.backup_address
        names = [
            name for name, host in self._state.hosts.items() if host.backup_target == address and links.is_up(name)
        ]
        return (
            bool(address and names)
            and min(names, key=lambda each: (links.present[each].is_outdated, each)) == links.name
        )

    async def require_target(self, group: list[Cluster]) -> None:
        """Raise BackupError if another fleet owns the target, or it is in a region where these rows must not be."""
        if refusal := residency_refusal(self._settings, self._state.hosts.values(), group):
            raise BackupError(refusal)
        if not self._state.is_alone:
            await self._own_objects()

    async def finish_deletion(self, key: str) -> None:
        """Commit the deletion of a cluster and its peers."""

        async def delete() -> None:
            for cluster in self.group(key)[:1]:
                await self._save(cluster)

        await self._control.transact(delete)

    async def _own_objects(self) -> list[Item]:
        settings = self._settings
        items = await machine.in_thread(self._threads, lambda: open_target(settings.backup_target).items(FOLDER))
        if items and items[-1].name.removesuffix(SUFFIX).rpartition("-")[2] not in self._state.read(LINEAGE):
            raise BackupError(f"{settings.backup_address} belongs to another fleet: set another backup_target")
        return items

    async def _keep_current(self) -> None:
        if self._state.is_alone or not self.keeps_target():
            self.error, self._checked = "", None
            self._links.announce(saved_version=None)
            return
        period = machine.monotonic() // min(self._settings.backup_seconds, LIST_SECONDS_MAX)
        try:
            await self._control.change(lambda: {} if self._state.read(LINEAGE) else {(LINEAGE.name, new_name()): 0})
            version = self._state.version
            if self._checked != (version, period):
                await self._write()
                self.error, self._checked = "", (version, period)
                self._links.announce(saved_version=version)
        except EXPECTED as error:
            self.error = str(error)
            self._links.announce(saved_version=None)
            raise

    async def _write(self) -> None:
        settings, state, items = self._settings, self._state, await self._own_objects()
        sources = [*self.clusters(), *(each for point in state.read(POINTS).values() for each in point.sources)]
        uris = {settings.kms_key, *(each.kms_key for each in sources)}
        files = await machine.in_thread(self._threads, _read_key_files, uris)
        if self._written == (state.version, files, items):
            return
        rows, lineage, keys = await state.rows_after(0, "", -1), state.read(LINEAGE), state.fleet_keys
        name = f"{FOLDER}/{rows[-1].version:020d}-{max(lineage, key=lineage.__getitem__)}{SUFFIX}"
        if items and items[-1].name > name:
            raise BackupError(f"{settings.backup_address} has a later state than this host")
        shared = {"domain": settings.domain, "profile": settings.profile}
        saved = SavedState(machine.wall_seconds(), settings.backup_address, shared, keys.text(), files, rows)
        own = _backup_key(keys.current).public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
        recipients = [own, *filter(None, [settings.restore_public_key]), *settings.backup_encrypt_to]

        recoveries = list(state.read(fencing.RECOVERIES).values())

        def put() -> list[Item]:
            fencing.publish(settings.backup_target, recoveries)
            target = EncryptingTarget(open_target(settings.backup_target), recipients)
            target.put_and_compare(name, [zlib.compress(msgspec.msgpack.encode(saved), 1)])
            try:
                target.remove([item.name for item in items if item.name < name])
            except BackupError as error:  # a restore reads only the newest
                logger.warning("could not delete the fleet's earlier states: %s", error)
            return target.items(FOLDER)

        self._written = rows[-1].version, files, await machine.in_thread(self._threads, put)


def new_name() -> str:
    """Return a name for `LINEAGE`."""
    return machine.secret_hex(8)


def _read_key_files(uris: Iterable[str]) -> dict[str, bytes]:
    found = {}
    for path in [uri.removeprefix("file:") for uri in uris if uri.startswith("file:")]:
        # A key that its owner has taken away must leave the backup too.
        with contextlib.suppress(OSError), Path(path).open("rb") as file:
            found[path] = file.read(KEY_FILE_BYTES)
    return found
