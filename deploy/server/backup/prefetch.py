"""Downloads backup objects, prefetching the next few while the caller reads the current one."""

from __future__ import annotations

import hashlib
import os
from collections import deque
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import islice
from pathlib import Path

from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import Base
from deploy.server.backup.manifests import CHUNK_BYTES, read_manifest
from journal.errors import CorruptData
from journal.system import anonymous_file

AHEAD_MAX = 3

Progress = Callable[[str, int, int], None]
"""Progress callback, called with (phase, bytes done, total bytes)."""


def prefetch_objects(target: EncryptingTarget, names: Sequence[str], folder: Path | None = None) -> Generator[Path]:
    """Download objects and yield their temporary files in order, without decrypting them.

    Each file is valid until the next one is requested, and is read with `EncryptingTarget.content`. The caller must
    close the generator.

    Args:
        folder: Directory on whose file system the files are created. None means the system's temporary directory.

    Raises:
        Missing, BackupError: An object cannot be read.
    """
    waiting: deque[tuple[ExitStack, Path, Future[None]]] = deque()
    upcoming = iter(names)
    threads = ThreadPoolExecutor(AHEAD_MAX)
    try:
        while True:
            for name in islice(upcoming, AHEAD_MAX + 1 - len(waiting)):
                stack = ExitStack()
                file = stack.enter_context(anonymous_file(folder))
                waiting.append((stack, file, threads.submit(target.download, name, file)))
            if not waiting:
                return
            _, file, done = waiting[0]
            done.result()
            yield file
            waiting.popleft()[0].close()
    finally:
        # Stop the downloads before closing the files: their paths are descriptor numbers, which get reused.
        threads.shutdown(cancel_futures=True)
        for stack, _, _ in waiting:
            stack.close()


def read_base(
    target: EncryptingTarget, base: Base, into: Path | None, progress: Progress, proven: set[str] | None = None
) -> None:
    """Verify a base snapshot's files against their checksums, and write them to `into` unless that is None.

    Args:
        progress: Called after each file with ("tables", bytes done, total bytes).
        proven: Shared files to skip. The others are added.

    Raises:
        BackupError: An object cannot be read.
        CorruptData: The manifest or a file is damaged.
    """
    files = read_manifest(target, base.manifest)
    if proven is not None:
        files = [file for file in files if file.object_name not in proven]
        proven.update(file.object_name for file in files if file.object_name)
    names = [file.object_name or base.file_name(file.name) for file in files]
    done, total = 0, sum([file.byte_count for file in files])
    with closing(prefetch_objects(target, names, into)) as copies:
        for name, file, copy in zip(names, files, copies, strict=True):
            digest = hashlib.sha256()
            path = Path(os.devnull) if into is None else into / file.name
            with target.content(name, copy) as stream, path.open("wb") as written:
                while chunk := stream.read(CHUNK_BYTES):
                    digest.update(chunk)
                    written.write(chunk)
            if digest.hexdigest() != file.sha256:
                raise CorruptData(f"{target}/{name} is damaged: checksum mismatch")
            done += file.byte_count
            progress("tables", done, total)
