"""Manifests, each of which lists the files of one storage view, and the table files that they share.

A manifest has only file names, sizes and hashes. It is not encrypted, so unused files are found without a secret key.
A writer may reuse a file just while it is deleted as unused. Both sides therefore end with `remove_incomplete`, and the
later one notices. Functions raise BackupError or CorruptData.
"""

from __future__ import annotations

import hashlib
import logging
import time
from collections.abc import Collection, Iterator
from pathlib import Path

import msgspec

from deploy.server.backup.encryption import SUFFIX, EncryptingTarget
from deploy.server.backup.listing import BASES, FILES, MANIFEST, RANGES, Base, begun_ns, listed_bytes
from deploy.server.backup.target import CHUNK_OBJECT_BYTES, OBJECT_BYTES_MAX, Missing, Unreadable
from deploy.server.backup.threads import paced
from journal.errors import CorruptData

logger = logging.getLogger(__name__)

CHUNK_BYTES = 1 << 20
_CHUNK_MARK = "chunk:"


class BaseFile(msgspec.Struct, omit_defaults=True):
    """A file of a storage view, and the object that stores it. In format 1, that is next to the manifest instead.

    A large file has an entry for each of its chunks, in order, whose `sha256` has a prefix. Release 0.2.0 therefore
    keeps their objects, but refuses to restore them. RocksDB might not notice that a file is incomplete.
    """

    name: str
    byte_count: int
    sha256: str
    object_name: str = ""

    @property
    def digest(self) -> str:
        """Return the SHA-256 of the file or chunk, in hexadecimal."""
        return self.sha256.removeprefix(_CHUNK_MARK)


class Manifest(msgspec.Struct):
    """The files of a storage view, and the checksum of their JSON encoding."""

    files: list[BaseFile]
    sha256: str


def manifest_of(files: list[BaseFile]) -> Manifest:
    """Build the manifest, including its checksum, for these files."""
    return Manifest(files, hashlib.sha256(msgspec.json.encode(files)).hexdigest())


def read_manifest(target: EncryptingTarget, name: str) -> list[BaseFile]:
    """Return the files of a manifest."""
    try:
        read = msgspec.json.decode(target.read(name), type=Manifest)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise CorruptData(f"{target}/{name} is damaged: {error}") from error
    names = [file.name + file.object_name.removeprefix(f"{FILES}/") for file in read.files]
    if read != manifest_of(read.files) or any("/" in each for each in names):
        raise CorruptData(f"{target}/{name} is damaged: checksum mismatch or invalid file name")
    return read.files


class FileUploader:
    """Uploads the files that a target lacks. It reads the others back, or every later manifest would inherit damage."""

    def __init__(self, target: EncryptingTarget) -> None:
        self._target = target
        self._known = {item.name.partition("-")[0]: item.name for item in target.items(FILES)}

    def put_files(self, path: Path, now_ns: int | None = None) -> list[BaseFile]:
        """Store the files of a closed storage view. New ones are named with a Unix time, by default the present."""
        return [
            each for file in paced(sorted(path.iterdir())) for each in self._put_file(file, now_ns or time.time_ns())
        ]

    def _put_file(self, file: Path, now_ns: int) -> Iterator[BaseFile]:
        size = file.stat().st_size
        if size <= OBJECT_BYTES_MAX:
            yield BaseFile(file.name, size, *self._put(file, 0, size, now_ns))
            return
        for start in range(0, size, CHUNK_OBJECT_BYTES):
            end = min(size, start + CHUNK_OBJECT_BYTES)
            digest, name = self._put(file, start, end, now_ns)
            yield BaseFile(file.name, end - start, _CHUNK_MARK + digest, name)

    def _put(self, file: Path, start: int, end: int, now_ns: int) -> tuple[str, str]:
        """Store these bytes of a file unless the target has them. Return their SHA-256 and the object's name."""
        target, digest = self._target, hashlib.sha256()
        for piece in paced(_read(file, start, end)):
            digest.update(piece)
        name = self._known.get(stem := f"{FILES}/{digest.hexdigest()}")
        if name is None or name.endswith(SUFFIX) != bool(target.recipients) or not target.is_intact(name):
            pieces = paced(_read(file, start, end))
            name = self._known[stem] = target.put_checked(f"{stem}-{now_ns:019d}", target.suffix, pieces)
        return digest.hexdigest(), name


def _read(file: Path, start: int, end: int) -> Iterator[bytes]:
    with file.open("rb") as opened:
        opened.seek(start)
        for offset in range(start, end, CHUNK_BYTES):
            yield opened.read(min(CHUNK_BYTES, end - offset))


def put_manifest(target: EncryptingTarget, folder: str, files: list[BaseFile]) -> tuple[str, int]:
    """Store the manifest of files that the target has. Return its name in `folder`, and the size of the files."""
    byte_count, content = sum([file.byte_count for file in files]), msgspec.json.encode(manifest_of(files))
    return target.put_checked(f"{folder}/{MANIFEST}-{byte_count}", "", [content]), byte_count


def stored_sizes(target: EncryptingTarget) -> dict[str, int]:
    """Return the sizes of the target's shared files, by name."""
    return {item.name: item.byte_count for item in target.items(FILES)}


def has_files(sizes: dict[str, int], files: list[BaseFile]) -> bool:
    """Check whether `stored_sizes` shows all files of a storage view, none of them truncated."""
    return bool(files) and all(sizes.get(file.object_name, -1) >= file.byte_count for file in files)


def list_manifests(target: EncryptingTarget, prefix: str = "") -> list[str]:
    """Return the manifests that use shared files, also those of unfinished base snapshots."""
    names = [item.name for folder in (BASES, RANGES) for item in target.items(folder)]
    return [name for name in names if name.startswith(prefix) and listed_bytes(name)]


def _read_all(
    target: EncryptingTarget, names: list[str], *, is_for_deletion: bool = False
) -> Iterator[tuple[str, list[BaseFile]]]:
    """Yield each manifest that still exists with its files. A damaged or unreadable one has none.

    Args:
        is_for_deletion: Raise Unreadable instead for a manifest that cannot be read, because it may be sound.
    """
    for name in names:
        try:
            yield name, read_manifest(target, name)
        except Missing:
            continue
        except (CorruptData, Unreadable) as error:
            if (is_for_deletion and isinstance(error, Unreadable)) or target.is_intact(name):
                raise
            yield name, []


def incomplete_manifests(target: EncryptingTarget, damaged: Collection[str]) -> set[str]:
    """Return the manifests that are damaged, or that name a file that is missing, truncated or among `damaged`."""
    names = list_manifests(target)  # before the files, which are written first
    sizes = {name: size for name, size in stored_sizes(target).items() if name not in damaged}
    return {name for name, files in _read_all(target, names) if not has_files(sizes, files)}


def is_base_intact(target: EncryptingTarget, base: Base) -> bool:
    """Read all objects of a base snapshot back. If one is damaged or missing, add its manifest to `target.damaged`."""
    manifests = list(_read_all(target, list_manifests(target, base.folder)))
    names = {base.manifest, *[file.object_name for _, files in manifests for file in files]}
    is_intact = all(files for _, files in manifests) and all(map(target.is_intact, sorted(names)))
    if not is_intact:
        target.damaged.add(base.manifest)
    return is_intact


def remove_incomplete(target: EncryptingTarget, prefix: str = "") -> list[str]:
    """Delete the manifests that are damaged, or whose files are missing or truncated. Return the others."""
    names, kept = list_manifests(target, prefix), []  # before the files, which are written first
    sizes = stored_sizes(target)
    for name, files in _read_all(target, names, is_for_deletion=True):
        if has_files(sizes, files):
            kept.append(name)
        else:
            logger.warning("deleting %s/%s, which is damaged or has lost files", target, name)
            target.remove([name])
    return kept


def unused_files(target: EncryptingTarget, before_ns: int) -> list[str]:
    """Return the files from before a Unix time that no manifest names."""
    names = {item.name for item in target.items(FILES) if begun_ns(item.name) < before_ns}
    for _, files in _read_all(target, list_manifests(target) if names else [], is_for_deletion=True):
        names -= {file.object_name for file in files}
    return sorted(names)


def remove_unused(target: EncryptingTarget, before_ns: int) -> None:
    """Delete the `unused_files`."""
    if names := unused_files(target, before_ns):
        target.remove(names)
        remove_incomplete(target)
