"""The key with which a fleet encrypts and reads the backups of one account's clusters.

A host derives the key from the fleet's (`deploy.control.service.backup_keys`), and puts it next to a cluster's data
directory. So the cluster's processes can read the account's backups, but those of no other account.

Each rotation of the fleet's key adds a pair. A backup's marker keeps the public key that it began with, because a
target may forbid overwriting it. That key stands for the account's present one (`current_recipients`).
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import msgspec

FILE_NAME = "backup.key"


class AccountKey(msgspec.Struct, frozen=True):
    """The content of the file.

    Attributes:
        secret_keys: By public key, the secret key of each SSH key pair that the account has had. Age accepts those.
        public_key: The one for new objects.
        target: The fleet's `backup_target`, without secrets.
        recipients: The public keys for backups in `target` that have no others. Empty means no encryption.
    """

    secret_keys: dict[str, str]
    public_key: str
    target: str = ""
    recipients: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"<account key {self.public_key}>"

    def recipients_for(self, address: str) -> tuple[str, ...]:
        """Return the default keys of the backup at `address`. One that the operator has named gets none."""
        return self.recipients if address.startswith(f"{self.target}/") else ()


def account_key_of(path: Path) -> AccountKey | None:
    """Return the key of the fleet's cluster whose directory contains `path`, or None if there is none.

    Raises:
        OSError: The file cannot be read, or is damaged.
    """
    cluster = next((each for each in path.absolute().parents if each.parent.name == "clusters"), None)
    if cluster is None or not (cluster / FILE_NAME).exists():
        return None
    try:
        return msgspec.json.decode((cluster / FILE_NAME).read_bytes(), type=AccountKey)
    except msgspec.DecodeError as error:
        raise OSError(f"{cluster / FILE_NAME} is damaged; the host rewrites it when the node starts") from error


def current_recipients(path: Path, recorded: Sequence[str]) -> tuple[str, ...]:
    """Return the keys for new objects, given those in a backup's marker. Raise like `account_key_of`."""
    key = account_key_of(path) if recorded else None
    return tuple(sorted(key.public_key if key and each in key.secret_keys else each for each in recorded))
