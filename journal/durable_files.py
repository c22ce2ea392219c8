"""Atomic, durable replacement of small files, such as keys and certificates."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

from journal import system


def replace_file(path: Path, content: bytes, mode: int = 0o600) -> None:
    """Replace a file, so that readers and a crash find either its old or its new content. Raise OSError on failure.

    A file that root writes gets the owner of its directory, so that a node that runs as that user can still read it.
    """
    descriptor, temporary = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with os.fdopen(descriptor, "wb") as file:
            os.fchmod(descriptor, mode)
            if os.geteuid() == 0:
                owner = path.parent.stat()
                os.fchown(descriptor, owner.st_uid, owner.st_gid)
            file.write(content)
            file.flush()
            system.fsync(descriptor)
        os.replace(temporary, path)
    except BaseException:
        os.unlink(temporary)
        raise
    fsync_directory(path.parent)


def fsync_directory(path: Path | str) -> None:
    """Make the directory's entries durable with fsync."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        system.fsync(descriptor)
    finally:
        os.close(descriptor)
