"""The steps of a restore or a recovery that run on a host, as `boreal hosts step`, while its node is stopped.

A `Step` arrives as JSON on standard input, so that no credential or key appears on a command line or in a file. The
result is printed as JSON. `deploy.hosts.rebuild` decides which steps run where.
"""

from __future__ import annotations

import itertools
import os
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec

from deploy.backup.create import BackupWriter
from deploy.backup.encryption import SUFFIX, EncryptingTarget, read_identities
from deploy.backup.listing import read_listing
from deploy.backup.planning import RestorePoint, parse_restore_point
from deploy.backup.restore import plan_restore, restore
from deploy.backup.target import open_target
from deploy.config import Config, FlatConfig
from deploy.data.disk_space import DiskSpace
from deploy.data.view_consumer import install_received_base
from deploy.data_directory import ASIDE_NAME, LOCK_NAME, RESTORING_NAME, lock, refuse_unfinished
from deploy.keys import fscrypt
from deploy.keys.directory import unlock
from deploy.node.member import replica_settings
from journal.configuration import Peer
from journal.runtime import survivor
from journal.runtime.host import SystemDisk
from journal.settings import ReplicaSettings
from storage.base_snapshot import open_base
from storage.encoding.bounds import NO_KEYS
from storage.ranges.replica_files import ReplicaFiles

Action = Literal[
    "survey", "list ranges", "found", "list backup", "extend backup", "begin upload", "check", "restore", "set aside"
]


class Step(msgspec.Struct, frozen=True):
    """One request to a host.

    Attributes:
        settings: The contents of the node's configuration file.
        target, credentials, key: The backup's address, the variables of its client, and the text of its secret key.
        at, storage_nodes: As the options of `boreal restore`.
    """

    action: Action
    settings: dict[str, object]
    target: str = ""
    credentials: dict[str, str] = {}
    key: str = ""
    at: str = ""
    storage_nodes: list[str] = []

    @property
    def config(self) -> Config:
        """Return the node's configuration."""
        return Config.of(**msgspec.structs.asdict(msgspec.convert(self.settings, FlatConfig)))

    @property
    def directory(self) -> Path:
        """Return the node's data directory."""
        return Path(self.config.node.data_directory)

    @property
    def journal(self) -> ReplicaSettings:
        """Return the settings of a member's journal."""
        return replica_settings(self.config, DiskSpace(self.directory, None))

    @property
    def restore_point(self) -> RestorePoint:
        """Return the parsed `at`."""
        return parse_restore_point(self.at) if self.at else RestorePoint()


class End(NamedTuple):
    """The position and commit timestamp (µs) of a backup's last event, or zeros if it has none."""

    position: int
    commit_ts: int


class RangeCopy(NamedTuple):
    """The bounds of a range on a storage node's disk, and the position of its last event."""

    low: bytes
    high: bytes
    position: int


def run_step(step: Step) -> object:
    """Perform a step and return its result. Raise BorealError or OSError."""
    os.umask(0o077)
    for name, value in step.credentials.items():
        os.environ.setdefault(name, value)  # as in the backup unit, kms.env takes precedence
    if step.action not in IN_DIRECTORY:
        return _ACTIONS[step.action](step)
    unlock(step.directory)
    with lock(step.directory):
        refuse_unfinished(step.directory)
        return _ACTIONS[step.action](step)


def _open(step: Step) -> EncryptingTarget:
    with os.fdopen(os.memfd_create("key"), "w") as file:
        file.write(step.key)
        file.flush()
        return EncryptingTarget(open_target(step.target), (), read_identities(Path(f"/proc/self/fd/{file.fileno()}")))


def _survey(step: Step) -> survivor.Survivor:
    install_received_base(SystemDisk(), step.directory, has_tables=step.config.node.has_all_tables)
    return survivor.survey(SystemDisk(), step.journal)


def _list_ranges(step: Step) -> list[RangeCopy]:
    copies = []
    for path in ReplicaFiles(step.directory).find(""):
        with closing(open_base(path, NO_KEYS)) as view:
            copies.append(RangeCopy(*view.bounds, view.frontier.position))
    return copies


def _found(step: Step) -> None:
    own = Peer(step.config.node.name, *step.config.node.peer_address, step.config.node.is_witness)
    survivor.found_cluster(SystemDisk(), step.journal, own)


def _list_backup(step: Step) -> End:
    segments = read_listing(_open(step).items("")).segments
    return max([End(segment.last, segment.commit_ts) for segment in segments], default=End(0, 0))


def _extend_backup(step: Step) -> None:
    survivor.complete_events(SystemDisk(), step.journal)
    BackupWriter(_open(step), step.directory).advance()


def _begin_upload(step: Step) -> None:
    """Create an empty directory for a copy of a backup, and encrypt it like the node's, as the backup may be plain."""
    if (path := Path(step.target)).exists():
        shutil.rmtree(path)
    path.mkdir(0o700)
    unlock(path, step.config.encryption.kms_key)


def _check(step: Step) -> End:
    """Raise the error that a restore would begin with, or return the end of the backup."""
    target = _open(step).with_kms_keys()
    _, planned = plan_restore(target, step.config, step.restore_point, False, step.storage_nodes)
    if (name := planned.segments[-1].name).endswith(SUFFIX):
        target.read(name)
    return _list_backup(step)


def _restore(step: Step) -> None:
    step.directory.mkdir(0o700, exist_ok=True)
    shutil.chown(step.directory, "boreal", "boreal")
    restore(
        _open(step).with_kms_keys(),
        step.config,
        step.restore_point,
        is_recent=False,
        progress=lambda *_: None,
        storage_nodes=step.storage_nodes,
        is_alone=True,
    )


def _set_aside(step: Step) -> str:
    """Leave the node without data. Return the directory that has it now, or "" if there was nothing worth keeping."""
    directory = step.directory
    ignored = (LOCK_NAME, ASIDE_NAME, "lost+found")
    contents = [path for path in directory.iterdir() if path.name not in ignored] if directory.exists() else []
    if not contents:
        return ""
    is_unfinished = (directory / RESTORING_NAME).exists()
    # A mount point cannot be renamed, and its parent may have no room for a copy.
    parent = directory / ASIDE_NAME if directory.is_mount() else directory.with_name(f"{directory.name}.{ASIDE_NAME}")
    parent.mkdir(0o700, exist_ok=True)
    aside = next(path for number in itertools.count(1) if not (path := parent / str(number)).exists())
    if directory.is_mount():
        aside.mkdir()
        for path in sorted(contents, key=lambda path: path.name == RESTORING_NAME):
            path.rename(aside / path.name)
    else:
        directory.rename(aside)
    os.sync()
    if is_unfinished:  # it is only a partial copy of a backup
        shutil.rmtree(aside)
        return ""
    if fscrypt.read_wrapped_key(aside):  # no node watches its KMS key anymore
        fscrypt.remove_key(aside)
    return str(aside)


_ACTIONS: dict[Action, Callable[[Step], object]] = {
    "survey": _survey,
    "list ranges": _list_ranges,
    "found": _found,
    "extend backup": _extend_backup,
    "list backup": _list_backup,
    "begin upload": _begin_upload,
    "check": _check,
    "restore": _restore,
    "set aside": _set_aside,
}
IN_DIRECTORY = ("survey", "list ranges", "found", "extend backup")
"""The actions that open the node's files. They run as its user, and the others as root."""
