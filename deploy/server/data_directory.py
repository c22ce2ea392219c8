"""Exclusive use of a data directory, enforced by an flock on the file `lock`, which also holds the process ID.

The kernel releases the lock when the process exits for any reason, so there are no stale locks. The process ID is for
operators and for `boreal stop`, and is trusted only while the lock is held.
"""

from __future__ import annotations

import errno
import fcntl
import os
import shlex
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from journal import system
from journal.errors import BorealError

LOCK_NAME = "lock"
ATTEMPTS_MAX = 5
"""Locking is retried because `holder` briefly takes a shared lock, which does not mean that the directory is in use."""


RESTORING_NAME = "restoring"
"""Marker file that exists while a backup is being restored into the directory."""

ASIDE_NAME = "old"
"""Earlier releases kept replaced data in DIRECTORY.old or, if the directory is a mount point, in DIRECTORY/old."""

RECENT_STATEMENTS_NAME = "recent_statements"
"""The file with the statements that the next start plans in advance."""

SECONDARIES_NAME = "workers"
"""The subdirectory with the sockets and temporary files of secondary processes. Each start and stop deletes it."""

LAUNCHER_NAME = "launcher"
"""The subdirectory that the parent of a local fleet's hosts locks. The first host locks the directory itself."""

DEMO_PREFIX = "boreal-demo-"
"""Begins the name of the temporary data directory of `boreal demo`."""

VERIFY_PREFIX = "boreal-verify-"
SCRATCH_PREFIX = "range-copies-"
"""Begins the name of a subdirectory in which a backup or a verification keeps copies, and which it locks."""
_UNLOCKED_SECONDS = 5.0
"""A scratch directory that is newer than this may not have been locked yet."""


class DataDirectoryInUse(BorealError):
    """Another process has locked the data directory."""

    sqlstate = "F0001"

    def __init__(self, directory: Path) -> None:
        super().__init__(f"data directory {directory} is in use by process {holder(directory) or 'unknown'}")
        stop = shlex.join(["boreal", "stop", "--data", str(directory)])
        self.next_step = f"Stop that process with Ctrl-C or `{stop}`, or use another directory."


class UnfinishedDirectory(BorealError):
    """The data directory holds an incomplete restore."""

    sqlstate = "55000"


class DirectoryOfOtherRole(BorealError):
    """The data directory belongs to a node with other roles."""

    sqlstate = "55000"
    next_step = (
        "Use another directory. Only a fleet runs storage nodes and gateways; to move a cluster into one, see "
        "docs/reference/upgrades.md."
    )


@contextmanager
def lock(directory: Path) -> Iterator[None]:
    """Hold the exclusive lock on a data directory.

    Raises:
        DataDirectoryInUse: Another process holds the lock. The message names it.
        OSError: The directory cannot be written.
    """
    with (directory / LOCK_NAME).open("a+") as file:
        for attempt in range(ATTEMPTS_MAX):
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if attempt == ATTEMPTS_MAX - 1:
                    raise DataDirectoryInUse(directory) from None
                time.sleep(0.01)
        file.truncate(0)
        file.write(f"{os.getpid()}\n")
        file.flush()
        yield


def salvage_advice(directory: Path) -> str:
    """Return what an operator can do about a member's data directory with which the node cannot start."""
    salvage = shlex.join(["boreal", "data", "salvage", "NEW_DIRECTORY", "--from", str(directory)])
    return (
        f"Keep the files. For a single node, restore a backup, or save what is sound with `{salvage}`. A fleet "
        "replaces a damaged member by itself (docs/guides/troubleshoot.md)."
    )


def make_private(directory: Path) -> None:
    """Set mode 0700 on the subdirectories that hold table data, regardless of the data directory's own mode."""
    for name in ("journal", "view", "base", "ranges"):
        if (directory / name).is_dir():
            (directory / name).chmod(0o700)


def refuse_unfinished(directory: Path) -> None:
    """Raise UnfinishedDirectory if a restore into the directory has not completed."""
    if (directory / RESTORING_NAME).exists():
        raise UnfinishedDirectory(
            f"the restore into {directory} did not complete: run `boreal data restore` again, or `boreal data branch`"
        )


def refuse_other_role(directory: Path, kind: str) -> None:
    """Raise DirectoryOfOtherRole if the directory has data that a node of this `NodeSettings.kind` would not use."""
    if kind in ("gateway", "storage node") and (directory / "journal").exists():
        raise DirectoryOfOtherRole(f"data directory {directory} has the journal of a member, but this is a {kind}")
    if kind != "storage node" and (directory / "ranges").exists():
        raise DirectoryOfOtherRole(f"data directory {directory} has the ranges of a storage node, but this is a {kind}")


def holder(directory: Path) -> int | None:
    """Return the ID of the process that holds the directory's lock, or None."""
    try:
        with (directory / LOCK_NAME).open() as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                text = file.read().strip()
                return int(text) if text.isdecimal() else None
            return None
    except OSError as error:
        if error.errno in (errno.ENOENT, *system.NO_KEY):  # no node runs in an encrypted directory that is locked
            return None
        raise


def remove_abandoned_scratch(directory: Path) -> None:
    """Delete the scratch directories whose processes have been killed."""
    for left in directory.glob(f"{SCRATCH_PREFIX}*"):
        with suppress(OSError):  # its process has just deleted it, or it belongs to another user
            if time.time() - left.stat().st_mtime > _UNLOCKED_SECONDS and holder(left) is None:
                shutil.rmtree(left)


def remove_verification_copies(directory: Path) -> None:
    """Delete the copies that a killed verification has left, which erasure would miss. The caller holds the lock."""
    for left in directory.glob(f"{VERIFY_PREFIX}*"):
        shutil.rmtree(left, ignore_errors=True)


def wait_until_free(directory: Path, seconds_max: float) -> bool:
    """Wait for the directory's lock to be released. Return False on timeout."""
    deadline = time.monotonic() + seconds_max
    while holder(directory) is not None:
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True
