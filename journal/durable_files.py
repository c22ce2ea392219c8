"""Atomic, durable replacement of small files, such as keys and certificates."""

from __future__ import annotations

import functools
import os
import tempfile
from collections.abc import Callable
from pathlib import Path

from journal import system

LOAD_ATTEMPTS_MAX = 5


def replace_file(path: Path, content: bytes, mode: int = 0o600) -> None:
    """Replace a file, so that readers and a crash find either its old or its new content. Raise OSError on failure.

    A file that root writes gets the owner of its directory, so that a node that runs as that user can still read it.
    """
    # The temporary file is in the same directory, because a rename cannot cross file systems.
    descriptor, temporary = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with os.fdopen(descriptor, "wb") as file:
            # The permissions are set before the content is written, which may be a private key.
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

    # The rename is durable only now.
    fsync_directory(path.parent)


def retried_if_replaced[**Paths, Loaded](load: Callable[Paths, Loaded]) -> Callable[Paths, Loaded]:
    """Decorate a function whose positional arguments are files, so that it runs again if one is replaced meanwhile.

    `replace_file` is atomic only for a reader that opens the file once, and OpenSSL opens it for each item that it
    loads. The result or error of the last of `LOAD_ATTEMPTS_MAX` attempts is final.
    """

    @functools.wraps(load)
    def retrying(*paths: Paths.args, **options: Paths.kwargs) -> Loaded:
        for _ in range(LOAD_ATTEMPTS_MAX - 1):
            # An attempt during which a file changed may have mixed two versions, so neither its result nor its error
            # counts.
            before = _versions(paths)
            try:
                loaded = load(*paths, **options)
            except Exception:
                if _versions(paths) == before:
                    raise
            else:
                if _versions(paths) == before:
                    return loaded
        return load(*paths, **options)

    return retrying


def _versions(paths: tuple[object, ...]) -> list[tuple[int, int]]:
    """Return (inode, modification time) of the files that exist among the arguments. Replacing one changes that."""
    found = [os.stat(each) for each in paths if isinstance(each, str | Path) and os.path.exists(each)]
    return [(each.st_ino, each.st_mtime_ns) for each in found]


def fsync_directory(path: Path | str) -> None:
    """Make the directory's entries durable with fsync."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        system.fsync(descriptor)
    finally:
        os.close(descriptor)
