"""A node's access to its archive, the backup that it keeps current itself."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import Base
from deploy.server.backup.target import open_target
from deploy.server.config import Config


class ArchiveState(NamedTuple):
    """What a member knows about its archive.

    Attributes:
        first, position: The archive has these events without a gap, and can rebuild every range at `position`. All of
            that has been read back. Both are 0 while this is not known.
        bases: The base snapshots from which those events lead to `position`, oldest first.
        is_readable: False if the nodes have only the public key.
        needs_other_key: Its KMS key is not the member's, but a former one or that of another region.
        current_at: The Unix time before which it has all commits, or else that of the node's start.
        error: Why the latest attempt has failed, or "".
        progress: How far a base snapshot is, or "".
        warning: Why old objects could not be merged or deleted, or "". That does not affect the uploads.
    """

    first: int = 0
    position: int = 0
    bases: tuple[Base, ...] = ()
    is_readable: bool = False
    needs_other_key: bool = False
    current_at: float = 0.0
    error: str = ""
    progress: str = ""
    warning: str = ""


def open_archive(config: Config, *, decrypts: bool = True) -> EncryptingTarget:
    """Open a node's archive. Raise BackupError, or EncryptionError if it `decrypts` and the KMS refuses."""
    target = EncryptingTarget(open_target(config.archive.archive, is_archive=True), config.archive.archive_encrypt_to)
    target.folder = Path(config.node.data_directory)
    return target.with_kms_keys().with_account_key(target.folder) if decrypts else target
