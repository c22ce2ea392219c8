"""What a node knows of its backups: a file in its data directory, which `boreal backup` writes each time that the target has everything.

    boreal backup ──▶ DIR/backup.json ──▶ boreal status, metrics, `boreal debug bundle`

So the node tells of a backup that has ended, whatever has ended it, also after it was started again itself. If several back up the same directory, the last one counts.
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from urllib.parse import urlsplit

import msgspec

FILE = "backup.json"
DAY_SECONDS = 86_400.0
"""When a backup without `--follow` is expected again."""
WRITTEN_SECONDS_MIN = 5.0
"""One that goes on does not write more often."""
_LATE_SECONDS = 600.0
_LATE_SHARE = 0.1


class BackupRecord(msgspec.Struct, frozen=True):
    """The last one.

    Attributes:
        target: its address.
        at: when it had everything that the journal had, seconds since the Unix epoch.
        again_seconds: how long after that it is to have everything again.
    """

    target: str
    at: float
    again_seconds: float

    def is_overdue(self, now: float) -> bool:
        """Whether the next one should have been there for a while."""
        return now - self.at > self.again_seconds * (1 + _LATE_SHARE) + _LATE_SECONDS


def without_secrets(address: str) -> str:
    """A target's address as anybody may read it: no name, password or signature in it."""
    if "://" not in address:
        return address
    parts = urlsplit(address)
    return parts._replace(netloc=parts.netloc.rpartition("@")[2], query="", fragment="").geturl()


def write_record(directory: Path, address: str, again_seconds: float) -> None:
    """The target has everything now. Raises OSError."""
    temporary = directory / f"{FILE}.{os.getpid()}"
    try:
        temporary.write_bytes(msgspec.json.encode(BackupRecord(without_secrets(address), time.time(), again_seconds)))
        temporary.chmod(0o644)  # for the node, should root have written it
        temporary.replace(directory / FILE)
    finally:
        temporary.unlink(missing_ok=True)


def read_record(directory: Path) -> BackupRecord | None:
    """The last one; None: none that is known."""
    try:
        return msgspec.json.decode((directory / FILE).read_bytes(), type=BackupRecord)
    except (OSError, msgspec.MsgspecError):
        return None
