"""Puts a host's data on the disk of the inventory's choice, and keeps the service from starting without that disk.

The service always uses `DIRECTORY`. Another `data_directory` is bind-mounted there, so the unit's sandbox, the commands
on the host and earlier releases need not know of it, and the accounts' users need no access to its parents.

A drop-in of the unit records the disk's mount point. Without the disk, the host would look empty, and the next
`boreal fleet deploy` would replace it with a new host on the root file system.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import PurePosixPath

import msgspec

from deploy.control.service.settings import FLEET_KEY_NAME, HOST_NAME_FILE_NAME
from deploy.hosts.inventory import DIRECTORY
from deploy.hosts.remote import UNIT
from deploy.hosts.variables import VARIABLES_FILE

MOUNT_UNIT = DIRECTORY.strip("/").replace("-", r"\x2d").replace("/", "-") + ".mount"
MOUNT_FILE = f"/etc/systemd/system/{MOUNT_UNIT}"
DROP_IN_FILE = f"/etc/systemd/system/{UNIT}.service.d/deployed.conf"
STARTED_VARIABLES_FILE = "/run/boreal-serve.env"
"""The content of `VARIABLES_FILE` when the service last started."""
_HEADING = "# Written by `boreal fleet deploy`: change the inventory, not this file.\n"
_OWN_NAMES = {"lock", "clusters", FLEET_KEY_NAME, HOST_NAME_FILE_NAME, f"{HOST_NAME_FILE_NAME}.tmp"}
"""A directory with one of these is the service's."""


class Disk(msgspec.Struct, frozen=True, kw_only=True):
    """Facts about a host's data directory, which may not exist yet.

    Attributes:
        mount_point: That of its file system.
        mounted: All mount points of the host.
        unmounted: The entries of /etc/fstab that contain the directory, and are not mounted.
        write_error: Why root cannot write there, or "".
        names: Some of its entries.
        former_directory: Another directory that the service has used, and that still has the fleet's key, or "".
    """

    mount_point: str = "/"
    mounted: list[str] = []
    unmounted: list[str] = []
    write_error: str = ""
    names: list[str] = []
    former_directory: str = ""


def unit_files(directory: str, disk: Disk, backup_target: str) -> dict[str, str]:
    """Return the contents of the host's own unit files by path, with "" for one that must not exist."""
    needs_disk = ""
    if disk.mount_point != "/":
        needs_disk = f"RequiresMountsFor={disk.mount_point}\nAssertPathIsMountPoint={disk.mount_point}\n"

    drop_in = f"{_HEADING}[Unit]\n{needs_disk}[Service]\n"
    drop_in += f"ExecStartPre=-+/bin/sh -c 'cat {VARIABLES_FILE} > {STARTED_VARIABLES_FILE} 2> /dev/null'\n"
    if backup_target.startswith("/"):
        drop_in += f'ReadWritePaths="-{backup_target}"\n'
    if directory == DIRECTORY:
        return {DROP_IN_FILE: drop_in, MOUNT_FILE: ""}

    # The service's StateDirectory= requires this unit. The default dependencies would have it precede local-fs.target,
    # which a disk on the network cannot.
    order = "DefaultDependencies=no\nConflicts=umount.target\nBefore=umount.target\n"
    mount = f"[Mount]\nWhat={directory}\nWhere={DIRECTORY}\nType=none\nOptions=bind\n"
    return {DROP_IN_FILE: drop_in, MOUNT_FILE: f"{_HEADING}[Unit]\n{order}{needs_disk}{mount}"}


def disk_problems(directory: str, disk: Disk, drop_in: str) -> Iterator[str]:
    """Yield the reasons why a host cannot keep its data in `directory`, given the content of its `DROP_IN_FILE`."""
    recorded = re.findall(r"^AssertPathIsMountPoint=(.+)$", drop_in, re.MULTILINE)
    for place in dict.fromkeys([*recorded, *disk.unmounted]):
        if place not in disk.mounted:
            records = {DROP_IN_FILE: place in recorded, "its line in /etc/fstab": place in disk.unmounted}
            forget = " and ".join(name for name, exists in records.items() if exists)
            yield f"the disk for its data is not mounted at {place}; mount it, or if it is lost, delete {forget}"

    if disk.former_directory:
        stop = f"systemctl stop {UNIT}" + (f" {DIRECTORY}" if disk.former_directory != DIRECTORY else "")
        yield (
            f"its data is in {disk.former_directory}; set data_directory back, or run `{stop}` and move the contents "
            f"of that directory to {directory} with `mv`"
        )
    if disk.write_error:
        yield f"cannot write to {directory}: {disk.write_error}"

    # The service takes over the directory, and changes the modes of all that is in it.
    if (foreign := sorted(set(disk.names) - {"lost+found"})) and _OWN_NAMES.isdisjoint(disk.names):
        inside = PurePosixPath(directory, "boreal")
        advice = "empty it" if directory == DIRECTORY else f"choose an empty data_directory, such as {inside}"
        yield f"{directory} has other files, such as {foreign[0]}; {advice}"
