"""What makes a directory a host of a fleet: the fleet's key, the host's name, and the first state of a new fleet."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import sys
from pathlib import Path

import msgspec

from deploy import VERSION
from deploy.control import machine
from deploy.control.fleet import host_keys
from deploy.control.fleet.host_keys import HostKey
from deploy.control.fleet.placement import system_placement
from deploy.control.fleet.state import (
    ADMISSIONS,
    DIGEST_KEY,
    FILE_NAME,
    GENERATION_SHIFT,
    MEMBERS,
    Admission,
    Changes,
    Host,
    Row,
    State,
)
from deploy.control.fleet.trust import JOIN_HINT, Admissions
from deploy.control.service.clusters import SYSTEM
from deploy.control.service.fleet_keys import KEY_BYTES, FleetKeys
from deploy.control.service.settings import ServiceSettings
from deploy.server.config import ConfigError
from frontend.wire.auth.access_keys import AccessKeys
from journal.durable_files import fsync_directory, replace_file

HOST_FILE_NAME = "host.json"
_PASSWORDS_KEY_NAME = "passwords.key"


def own_host(settings: ServiceSettings, *, may_move: bool) -> Host:
    """Return this host's record, and give it a name if it has none.

    Raises:
        ConfigError: Its region has changed, or its address has without `moves`. `may_move` allows both, because no
            other host knows them yet.
    """
    file = settings.directory / HOST_FILE_NAME
    earlier = read_host(settings.directory) if file.exists() else None
    host = Host(
        name=earlier.name if earlier is not None else f"h-{machine.secret_hex(5)}",
        region=settings.region,
        zone=settings.availability_zone or f"{settings.fleet_address}:{settings.fleet_port}",
        address=settings.fleet_address,
        port=settings.fleet_port,
        release=_release(),
        nodes_max=settings.clusters_max,
        region_sets=settings.region_sets,
        client_host=settings.client_host(),
        pg_port=settings.pg_port,
        backup_target=settings.backup_address,
        has_backup_keys=True,
        has_restore_key=bool(settings.restore_public_key),
    )
    if earlier is not None and not may_move:
        host = msgspec.structs.replace(host, first_address=earlier.first_address, moved_at=earlier.moved_at)
    if earlier is None or (may_move and earlier != host):
        replace_file(file, msgspec.json.encode(host))
    elif (earlier.region, earlier.address, earlier.port) != (host.region, host.address, host.port):
        refusal = ConfigError(
            f"this directory belongs to the host {earlier.address}:{earlier.port} in {earlier.region}"
        )
        refusal.next_step = "Restore its region, or join as a new host with an empty directory."
        if earlier.region == host.region:
            refusal.next_step = "Start it with `boreal serve` at the new address first, or run `boreal fleet move`."
        raise refusal
    return host


@functools.cache
def _release() -> str:
    """Return the name of this build: that of its package, or the version and a hash of the sources."""
    if (about := Path(sys.prefix, "package.json")).exists():
        return str(msgspec.json.decode(about.read_bytes())["name"])
    digest = hashlib.sha256()
    for folder in ("journal", "storage", "frontend", "deploy"):
        for file in sorted((Path(__file__).parents[3] / folder).rglob("*.py")):
            digest.update(file.read_bytes())
    return f"{VERSION}-{digest.hexdigest()[:8]}"


def read_host(directory: Path) -> Host:
    """Return the name, region and address of the host in a directory. Raise ConfigError if there is none."""
    try:
        return msgspec.json.decode((directory / HOST_FILE_NAME).read_bytes(), type=Host)
    except (OSError, ValueError) as error:
        refusal = ConfigError(f"{directory} is not the directory of a fleet's host: {error}")
        refusal.next_step = "Name the directory of `boreal serve` with --data. Restart a service of 0.2.0 first."
        raise refusal from error


def check_host_key(directory: Path, name: str, state: State) -> None:
    """Raise ConfigError if a host's directory lacks the host's own key."""
    if (directory / host_keys.FILE_NAME).exists():
        return
    refusal = ConfigError(f"{directory} has no {host_keys.FILE_NAME}, and fleet.key alone admits no host")
    # Only builds before 0.2.0 recorded a host without an admission.
    if name in state.hosts and name not in state.read(ADMISSIONS):
        refusal.next_step = "Upgrade this fleet to release 0.2.0 first, which gives each host its own key."
    else:
        refusal.next_step = JOIN_HINT
    raise refusal


def next_generation(state: State) -> int:
    """Return the first version of a new system cluster, which is above all versions of the earlier ones."""
    return max(int(machine.wall_seconds()), (state.version >> GENERATION_SHIFT) + 1) << GENERATION_SHIFT


async def restamped(state: State, version: int, changes: Changes) -> list[Row]:
    """Return all rows of a state with some changes, as one commit with this version."""
    kept = [row._replace(version=version) for row in await state.rows_after(0, "", -1) if row.key != DIGEST_KEY]
    return kept + state.encode(version, changes)


async def found(settings: ServiceSettings, *, is_alone: bool = False) -> None:
    """Make this host the only member of a new system cluster, which starts from the host's copy of the state.

    That creates a fleet, or restores one from its backup. The caller must hold the directory's lock.

    Args:
        is_alone: Create a fleet of one, which has no system cluster until a second host joins.
    """
    directory = settings.directory

    # A new key gets its name last, so that an interrupted creation can be repeated.
    is_new, pending = not settings.fleet_key_file.exists(), settings.fleet_key_file.with_suffix(".pending")
    if is_new and not pending.exists():
        if (directory / host_keys.FILE_NAME).exists() or (directory / FILE_NAME).exists():
            raise ConfigError("this host already belongs to a fleet: bring it back with `boreal fleet join`")
        # The URLs of a service of 0.2.0 stay valid, because the secret of their passwords becomes the fleet's key.
        earlier = directory / _PASSWORDS_KEY_NAME
        secret = earlier.read_bytes() if earlier.exists() else machine.secret_bytes(KEY_BYTES)
        replace_file(pending, secret.hex().encode() + b"\n")
    fleet_key = FleetKeys.parse(pending.read_text()) if is_new else settings.read_fleet_key()
    if not (keys := AccessKeys(settings.access_keys_file)).all():
        keys.create("admin")

    with contextlib.closing(State(directory, fleet_key)) as state:
        host = own_host(settings, may_move=is_new or is_alone or state.is_alone)
        if not (directory / host_keys.FILE_NAME).exists():
            HostKey(host.name).write(directory)
        admission = Admission(HostKey.read(directory).certificate, f"{host.address}:{host.port}")
        changes: Changes = {("host", host.name): host, (ADMISSIONS.name, host.name): admission}
        changes |= {("key", key.id): key for key in keys.all() if key.id not in state.keys}

        # All rows get a version of a later generation, so that the other hosts take this state in place of theirs.
        version = next_generation(state)
        # A fleet of one keeps its generation. It may be an old disk image, whose state must not replace the fleet's.
        if (is_alone or state.is_alone) and not is_new:
            version = max(state.version, Admissions.read(directory).version) + 1
        if not is_alone:
            member_count = state.member_count if SYSTEM in state.placements else MEMBERS
            changes["placement", SYSTEM] = system_placement(version >> GENERATION_SHIFT, host.name, member_count)
        await state.apply(await restamped(state, version, changes))

    if is_new:
        pending.rename(settings.fleet_key_file)
        fsync_directory(directory)
        (directory / _PASSWORDS_KEY_NAME).unlink(missing_ok=True)
