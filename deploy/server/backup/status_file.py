"""The backup status file, which `boreal data backup` writes to the data directory whenever the target is up to date.

    boreal data backup ──▶ DIR/backup.json ──▶ boreal status, metrics, `boreal node debug bundle`

The file lets the node report that backups have stopped, for whatever reason, even after the node restarts. If several
processes back up the same directory, the last writer wins.
"""

from __future__ import annotations

import os
from pathlib import Path
from urllib.parse import urlsplit

import msgspec

from journal.process_time import trusted_time

FILE = "backup.json"
DAY_SECONDS = 86_400.0
"""Expected interval between backups taken without `--follow`."""
WRITTEN_SECONDS_MIN = 5.0
"""Minimum interval between updates of the status file during a continuous backup."""
_LATE_SECONDS = 600.0
_LATE_SHARE = 0.1


class BackupRecord(msgspec.Struct, frozen=True):
    """Status of the last backup.

    Attributes:
        target: Address of the backup target. A directory's path is absolute.
        at: When the target was last up to date with the journal, in seconds since the Unix epoch.
        again_seconds: Expected interval until the next backup.
        kms_keys: The KMS keys that protect the target, if the node is encrypted.
        read_at, damage: When a command last read the target in full (0 for never), and what could not be repaired.
    """

    target: str
    at: float
    again_seconds: float
    kms_keys: tuple[str, ...] = ()
    read_at: float = 0.0
    damage: tuple[str, ...] = ()

    def is_overdue(self, now: float) -> bool:
        """Check whether the next backup is late by more than 10% of its interval plus 10 minutes."""
        return now - self.at > self.again_seconds * (1 + _LATE_SHARE) + _LATE_SECONDS


def without_secrets(address: str) -> str:
    """Strip the user name, password and query string (signature) from a target address."""
    if "://" not in address:
        return address
    parts = urlsplit(address)
    return parts._replace(netloc=parts.netloc.rpartition("@")[2], query="", fragment="").geturl()


def key_warning(target: str, kms_keys: tuple[str, ...], node_key: str) -> str:
    """Return a warning if a backup needs another KMS key than the node's, or ""."""
    if not node_key or not (others := [uri for uri in kms_keys if uri != node_key]):
        return ""
    return (
        f"The backup in {target} is protected by {', '.join(others)}, which is not this node's KMS key, and cannot be "
        f"read without that key. While it still works, run `boreal auth key rotate-backup {target} "
        f"--kms-key {node_key}`. "
        "If it is gone, start a new backup target."
    )


def recorded_address(address: str) -> str:
    """Return a target's address without secrets, and independent of the working directory."""
    return without_secrets(address) if "://" in address else str(Path(address).absolute())


def write_record(
    directory: Path,
    address: str,
    again_seconds: float,
    kms_keys: tuple[str, ...] = (),
    read_at: float = 0.0,
    damage: tuple[str, ...] = (),
) -> None:
    """Atomically record that the target is up to date now. Raise OSError if the file cannot be written."""
    record = BackupRecord(recorded_address(address), trusted_time(), again_seconds, kms_keys, read_at, damage)
    temporary = directory / f"{FILE}.{os.getpid()}"
    try:
        temporary.write_bytes(msgspec.json.encode(record))
        temporary.chmod(0o644)  # the node must be able to read the file even if root wrote it
        temporary.replace(directory / FILE)
    finally:
        temporary.unlink(missing_ok=True)


def read_record(directory: Path) -> BackupRecord | None:
    """Return the status of the last backup, or None if the status file is missing or unreadable."""
    try:
        return msgspec.json.decode((directory / FILE).read_bytes(), type=BackupRecord)
    except OSError, msgspec.MsgspecError:
        return None
