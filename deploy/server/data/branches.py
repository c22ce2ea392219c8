"""The list of the branches and copies that were made from a data directory, so that erasure and key changes name them.

Only commands remove deleted branches from the list. A node cannot tell, because its sandbox hides other directories.
"""

from __future__ import annotations

import fcntl
import os
from pathlib import Path

from journal.durable_files import replace_file
from journal.errors import BorealError

LIST_NAME = "branches"
"""The file in the source's directory that has one absolute path per line."""
ORIGIN_NAME = "branched-from"
"""The file that marks a branch. It names the source and the position, for operators."""
BRANCHES_MAX = 10_000


class BranchError(BorealError):
    """A branch cannot be created. The message says what to do."""

    sqlstate = "55000"
    next_step = ""


def listed_branches(source: Path) -> list[str]:
    """Return the listed paths, some of which may have been deleted since. Raises OSError."""
    try:
        return (source / LIST_NAME).read_text("utf-8", "replace").splitlines()
    except FileNotFoundError:
        return []


def update_branches(source: Path, added: Path | None = None) -> list[str]:
    """Durably remove the deleted branches from the list, add one whose directory exists, and return the list.

    Raises:
        BranchError: The list is full, or cannot hold the path.
        OSError: The list cannot be written.
    """
    if added is None and not (source / LIST_NAME).exists():
        return []
    descriptor = os.open(source, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        listed = listed_branches(source)
        paths = list(filter(_may_exist, listed))
        if added is not None and (path := str(added.resolve())) not in paths:
            if not path.isprintable():
                raise BranchError(f"the path {path!r} has unprintable characters; choose another")
            if len(paths) >= BRANCHES_MAX:
                raise BranchError(f"{source} already has {BRANCHES_MAX} branches; delete some of them")
            paths.append(path)
        if paths != listed:
            replace_file(source / LIST_NAME, "".join(f"{path}\n" for path in paths).encode())
        return paths
    finally:
        os.close(descriptor)


def _may_exist(path: str) -> bool:
    try:
        return Path(path).exists()
    except PermissionError:
        return True
