"""A node's access to its archive, the backup that it keeps current itself. Functions block, and raise BackupError."""

from __future__ import annotations

from typing import NamedTuple

from deploy.server import confinement
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import Base
from deploy.server.backup.parts import Part, read_parts
from deploy.server.backup.planning import RestorePoint, plan
from deploy.server.backup.prune import read_backup
from deploy.server.backup.target import BrokeredTarget, open_target
from deploy.server.config import Config
from storage.encoding.bounds import ALL_KEYS, Bounds


class ArchiveState(NamedTuple):
    """What a member knows about its archive.

    Attributes:
        first, position: The archive has these events without a gap, and can rebuild every range at `position`. All of
            that has been read back. Both are 0 while this is not known.
        bases: The base snapshots from which those events lead to `position`, oldest first.
        is_readable: False if the nodes have only the public key.
        current_at: The Unix time before which it has all commits, or else that of the node's start.
        error: Why the latest attempt has failed, or "".
        progress: How far a base snapshot is, or "".
    """

    first: int = 0
    position: int = 0
    bases: tuple[Base, ...] = ()
    is_readable: bool = False
    current_at: float = 0.0
    error: str = ""
    progress: str = ""


def open_archive(config: Config, *, decrypts: bool = True) -> EncryptingTarget:
    """Open a node's archive. Raise EncryptionError if it `decrypts` and the KMS refuses."""
    address = config.archive.archive
    store = BrokeredTarget(address, "") if confinement.current else open_target(address)
    target = EncryptingTarget(store, config.archive.archive_encrypt_to)
    return target.with_kms_keys() if decrypts else target


def find_parts(target: EncryptingTarget, bounds: Bounds) -> list[Part]:
    """Return the newest parts that have any of these keys, or none if the events begin with an empty database."""
    base = plan(read_backup(target), RestorePoint(), is_recent=True, is_witness=False).base
    if base is None:
        return []
    parts = read_parts(target, base) if base.is_by_range else [Part(*ALL_KEYS, base)]
    return [part for part in parts if part.low < bounds.high and bounds.low < part.high]
