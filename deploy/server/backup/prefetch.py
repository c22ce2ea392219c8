"""Downloads backup objects, prefetching the next few while the caller reads the current one."""

from __future__ import annotations

import hashlib
import os
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from itertools import islice
from pathlib import Path
from typing import BinaryIO

from deploy.server.backup.encryption import EncryptingTarget, stream_of
from deploy.server.backup.listing import Base, Segment
from deploy.server.backup.manifests import CHUNK_BYTES, read_manifest
from deploy.server.backup.target import DamagedObject, Unreadable
from journal.errors import CorruptData
from journal.system import anonymous_file

AHEAD_MAX = 3

Progress = Callable[[str, int, int], None]
"""Progress callback, called with (phase, bytes done, total bytes)."""


@contextmanager
def blaming(*names: str) -> Iterator[None]:
    """Add these objects to the `names` of an Unreadable from the block, or of a DamagedObject for its CorruptData."""
    try:
        yield
    except (Unreadable, DamagedObject) as error:
        error.names += names
        raise
    except CorruptData as error:
        damage = DamagedObject(str(error))
        damage.names = names
        raise damage from error


def prefetch_objects(target: EncryptingTarget, names: Sequence[str], folder: Path | None) -> Generator[Path | None]:
    """Download objects and yield their temporary files in order, without decrypting them.

    Each file is valid until the next one is requested, and is read with `EncryptingTarget.content`. The caller must
    close the generator.

    Args:
        folder: Directory on whose file system the files are created. With None, nothing is downloaded ahead, and
            the generator yields None for each object.

    Raises:
        Missing, BackupError: An object cannot be read.
    """
    if folder is None:
        yield from [None] * len(names)
        return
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


@contextmanager
def open_segments(
    target: EncryptingTarget, segments: Sequence[Segment], folder: Path | None
) -> Iterator[Iterator[tuple[Segment, BinaryIO]]]:
    """Yield an iterator over these segments, each with a decrypted stream that is valid until the next one.

    Args:
        folder: As for `prefetch_objects`.

    Raises:
        Unreadable, DamagedObject: An object cannot be read, or the block has raised CorruptData.
        BackupError: The secret key is missing or wrong, or the folder is full.
    """
    opened: list[str] = []  # the objects of the current segment so far

    def pieces_of(segment: Segment) -> Generator[bytes]:
        for name in segment.objects:
            opened.append(name)
            with blaming(name), target.content(name, next(files)) as stream:
                while piece := stream.read(1 << 16):
                    yield piece

    def streams() -> Generator[tuple[Segment, BinaryIO]]:
        for segment in segments:
            opened.clear()
            with closing(pieces_of(segment)) as pieces:
                yield segment, stream_of(pieces)
            for _ in segment.objects[len(opened) :]:
                next(files)

    names = [name for segment in segments for name in segment.objects]
    with closing(prefetch_objects(target, names, folder)) as files, closing(streams()) as found:
        try:
            yield found
        except CorruptData as error:
            # A record may begin in the previous chunk.
            damaged = [name for name in opened[-2:] if len(opened) == 1 or not target.is_intact(name)] or opened[-1:]
            with blaming(*damaged):
                if len(opened) > 1:
                    raise CorruptData(f"{target}/{damaged[0]} is damaged: {error}") from error
                raise


def read_base(
    target: EncryptingTarget, base: Base, into: Path | None, progress: Progress, proven: set[str] | None = None
) -> None:
    """Verify a base snapshot's files against their checksums, and write them to `into` unless that is None.

    Args:
        progress: Called after each file with ("tables", bytes done, total bytes).
        proven: Shared files to skip. The others are added.

    Raises:
        Unreadable, DamagedObject: The manifest or a file is unreadable or damaged. The `names` include the manifest.
        BackupError: The secret key is missing or wrong.
    """
    with blaming(base.manifest):
        files = read_manifest(target, base.manifest)
    if proven is not None:
        files = [file for file in files if file.object_name not in proven]
        proven.update(file.object_name for file in files if file.object_name)
    names = [file.object_name or base.file_name(file.name) for file in files]
    done, total = 0, sum([file.byte_count for file in files])
    with closing(prefetch_objects(target, names, into)) as copies:
        for name, file in zip(names, files, strict=True):
            digest = hashlib.sha256()
            path = Path(os.devnull) if into is None else into / file.name
            with blaming(name, base.manifest):
                with target.content(name, next(copies)) as stream, path.open("ab") as written:
                    while chunk := stream.read(CHUNK_BYTES):
                        digest.update(chunk)
                        written.write(chunk)
                if digest.hexdigest() != file.digest:
                    raise CorruptData(f"{target}/{name} is damaged: checksum mismatch")
            done += file.byte_count
            progress("tables", done, total)
