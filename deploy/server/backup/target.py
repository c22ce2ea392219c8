"""Backup targets: a directory, or a bucket in an object store.

Both store whole objects by name. An object is written atomically, even if the writing process is killed, and is never
modified afterward. The rest of this package relies on nothing else.

A transfer may take any time while it makes progress. A download that stalls continues where it stopped. The client of
the object store does not report the progress of an upload, so its time limit follows the link's measured rate.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
import shutil
import stat
import tempfile
import time
import uuid
from collections.abc import Generator, Iterator, Sequence
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol

import msgspec

from deploy.server import confinement, host_faults
from deploy.server.backup.status_file import without_secrets
from journal import system
from journal.disk_files import DISK_FULL
from journal.durable_files import fsync_directory
from journal.errors import EXTRAS_HINT, BorealError, CorruptData

if TYPE_CHECKING:
    from obstore.store import ObjectStore

RETRY_SECONDS = 30
"""How long to retry a request that the object store does not answer."""
STALL_SECONDS = 30.0
"""How long a request may make no progress."""
ATTEMPTS_MAX = 3
"""How often a transfer is begun without making progress."""
UPLOADS_MAX = 4
PART_BYTES = 5 << 20
"""A larger object is uploaded in parts of this size, of which `UPLOADS_MAX` are in memory at a time."""
FIRST_BYTES_PER_SECOND = 200_000.0
"""The upload rate that is assumed until one has been measured."""
BYTES_PER_SECOND_MIN = 500.0
READ_BYTES = 256 << 10
OBJECT_BYTES_MAX = 64 << 20
"""The most that one object holds, before compression and encryption. Release 0.2.0 wrote objects of any size."""
CHUNK_OBJECT_BYTES = 16 << 20
"""A larger event or file is stored as *chunks*, which are objects of this size."""
_UNFINISHED = ".unfinished-"
_ABANDONED_SECONDS = 600.0


class BackupError(BorealError):
    """The backup does not exist, or cannot be written, read or used. The message names the object."""

    sqlstate = "58030"


class MissingExtra(BackupError):
    """Buckets and encryption need the extra `backup`, which is not installed."""

    next_step = EXTRAS_HINT


class _Blame:
    """What `deploy.server.backup.paths` learns from an error.

    Attributes:
        names: The objects that another path through the backup must avoid.
        position: The last event that was read before the error, or 0.
    """

    names: tuple[str, ...] = ()
    position = 0


class Unreadable(BackupError, _Blame):
    """An object cannot be read, or is too damaged to be decrypted."""


class DamagedObject(CorruptData, _Blame):
    """An object has other contents than were written."""


class Missing(Unreadable):
    """The backup object does not exist. A running backup may have merged it into another object."""


class Removed(BackupError):
    """The journal no longer retains the requested events."""


class NoPath(BackupError):
    """The backup's objects do not lead to the restore point."""


class Unreachable(NoPath):
    """The events that lead to the restore point are no longer in the backup."""

    next_step = "`boreal data backup list TARGET` shows what can be restored."


class BeforeFirstEvent(BackupError):
    """The database had no transaction yet at the restore point."""


class OtherHistory(BackupError):
    """The backup target holds events of a different database or timeline than the journal."""


class OtherRecipients(BackupError):
    """The backup target is encrypted to different keys than those given."""


class Item(NamedTuple):
    """An object's name and size."""

    name: str
    byte_count: int


class Target(Protocol):
    """A store of whole objects with names such as `events/…`."""

    def put(self, name: str, file: Path) -> None:
        """Durably store a copy of `file` under `name`. Raise BackupError on failure."""
        ...

    def get(self, name: str, file: Path) -> None:
        """Download an object into `file`. Raise like `stream`, or BackupError if the file cannot be written."""
        ...

    def stream(self, name: str) -> Generator[bytes]:
        """Yield an object's bytes, about `READ_BYTES` at a time. Raise Missing, or Unreadable on other failures."""
        ...

    def items(self, folder: str) -> list[Item]:
        """List the objects under `folder` recursively, sorted by name. Raise BackupError on failure."""
        ...

    def remove(self, names: Sequence[str]) -> None:
        """Delete objects in the given order, ignoring missing ones. Raise BackupError on failure."""
        ...


def open_target(address: str, *, is_archive: bool = False) -> Target:
    """Open the target at `address`, which is a directory or a URL such as s3://bucket/folder.

    A confined process reaches its cluster's archive through the service, but not a target that an operator has named.

    Raises:
        BackupError: The address is invalid or requires a package that is not installed.
    """
    if confinement.current and (is_archive or confinement.current.backup_token):
        return BrokeredTarget(address, confinement.current.backup_token)
    target = BucketTarget(address) if "://" in address else DirectoryTarget(Path(address))
    return _SandboxTarget(target) if host_faults.is_in_sandbox() else target


@contextlib.contextmanager
def temporary_file(folder: Path | None) -> Iterator[Path]:
    """Create a file for one object: in `folder` if that has ample room, and otherwise in memory.

    A full disk must not stop the archive, because only the archive lets the journal shrink. The broker accepts no
    file in memory, so a confined process uses its data directory, and the system's as a last resort.

    Raises:
        BackupError: There is no room for the file. The message names the folder.
    """
    if folder is None and confinement.current:
        folder = Path(confinement.current.directory) / "data"
    with contextlib.ExitStack() as stack:
        file, place = None, str(folder)
        with contextlib.suppress(OSError):  # the folder may be read-only, locked or not yet created
            if folder is not None and shutil.disk_usage(folder).free > 2 * OBJECT_BYTES_MAX:
                file = stack.enter_context(system.anonymous_file(folder))
        if file is None and confinement.current:
            file, place = stack.enter_context(system.anonymous_file()), tempfile.gettempdir()
        elif file is None:
            file, place = stack.enter_context(system.memory_file()), "memory"
        try:
            yield file
        except OSError as error:
            if error.errno not in DISK_FULL:
                raise
            raise BackupError(f"cannot write a temporary file in {place}: {error.strerror}") from error


def _download(target: Target, name: str, file: Path) -> None:
    try:
        with file.open("wb") as copy, contextlib.closing(target.stream(name)) as pieces:
            copy.writelines(pieces)
    except OSError as error:
        folder = os.path.dirname(os.path.realpath(file))
        raise BackupError(f"cannot copy {target}/{name} into {folder}: {error.strerror or error}") from error


class DirectoryTarget:
    """A backup target in a directory, which may be on a network file system."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def __str__(self) -> str:
        return str(self._path)

    def put(self, name: str, file: Path) -> None:
        """Copy `file` to a temporary name, fsync it, and rename it to `name`."""
        target = self._path / name
        unfinished = target.with_name(f"{_UNFINISHED}{uuid.uuid4().hex}")
        try:
            self._path.mkdir(0o700, parents=True, exist_ok=True)
            for folder in reversed(Path(name).parents):
                if not (self._path / folder).exists():
                    (self._path / folder).mkdir(0o700, exist_ok=True)
                    self._give_to_owner(self._path / folder)
                    fsync_directory((self._path / folder).parent)
            try:
                unfinished.touch(0o600)
                shutil.copyfile(file, unfinished)
                self._give_to_owner(unfinished)
                with unfinished.open("rb") as copied:
                    system.fsync(copied.fileno())
                unfinished.rename(target)
            finally:
                unfinished.unlink(missing_ok=True)
            fsync_directory(target.parent)
        except OSError as error:
            raise BackupError(f"cannot write {target}: {error.strerror or error}") from error

    def _give_to_owner(self, path: Path) -> None:
        """Keep what root adds, such as the result of a verification, readable for the node that owns the target."""
        if os.geteuid() == 0 and (owner := self._path.stat()).st_uid != path.lstat().st_uid:
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)

    def get(self, name: str, file: Path) -> None:
        _download(self, name, file)

    def stream(self, name: str) -> Generator[bytes]:
        try:
            with (self._path / name).open("rb") as stored:
                while piece := stored.read(READ_BYTES):
                    yield piece
        except FileNotFoundError as error:
            raise Missing(f"{self._path / name} is missing") from error
        except OSError as error:
            raise Unreadable(f"cannot read {self._path / name}: {error.strerror or error}") from error

    def items(self, folder: str) -> list[Item]:
        found = []
        try:
            for path in _files_below(self._path / folder):
                with contextlib.suppress(FileNotFoundError):  # a writer has just merged it
                    # Since Python 3.14, `is_file` hides errors, and the object would seem to be lost.
                    if not path.name.startswith(_UNFINISHED) and stat.S_ISREG((status := path.stat()).st_mode):
                        found.append(Item(path.relative_to(self._path).as_posix(), status.st_size))
        except OSError as error:
            raise BackupError(f"cannot read {self._path / folder}: {error}") from error
        return sorted(found)

    def remove(self, names: Sequence[str]) -> None:
        """Delete objects, and what killed writers have left next to them, which may have erased rows."""
        paths = [self._path / name for name in names]
        for folder in {path.parent for path in paths}:
            with contextlib.suppress(FileNotFoundError):  # an upload has just finished
                for left in folder.glob(f"{_UNFINISHED}*"):
                    if left.stat().st_mtime < time.time() - _ABANDONED_SECONDS:
                        paths.insert(0, left)
        for path in paths:
            try:
                path.unlink(missing_ok=True)
            except OSError as error:
                raise BackupError(f"cannot remove {path}: {error}") from error
            with contextlib.suppress(OSError):  # the directory is not empty yet
                path.parent.rmdir()


def _files_below(folder: Path) -> list[Path]:
    """List a tree while others change it. An unreadable folder must not look empty, or its files would seem unused."""

    def fail(error: OSError) -> None:
        if not isinstance(error, FileNotFoundError | NotADirectoryError) and not error.filename.endswith("lost+found"):
            raise error

    return [Path(parent, name) for parent, _, names in os.walk(folder, onerror=fail) for name in names]


class BucketTarget:
    """A backup target in a bucket, or under a prefix in one.

    Credentials come from the provider's standard environment variables (AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL, …).
    """

    def __init__(self, address: str) -> None:
        url, address = address.rstrip("/"), without_secrets(address).rstrip("/")
        self._address = address
        try:
            import obstore
        except ImportError as error:
            raise MissingExtra(f"{address} needs the extra `backup`, which is not installed") from error
        self._obstore = obstore
        self._url = url
        self._bytes_per_second = FIRST_BYTES_PER_SECOND
        self._clients: dict[float, ObjectStore] = {}
        try:
            self._store = self._client(STALL_SECONDS)
        except (obstore.exceptions.BaseError, ValueError) as error:
            if "No CA certificates" in str(error):  # the client needs them even for http://
                raise BackupError(f"{address}: this host has no CA certificates: install ca-certificates") from error
            raise BackupError(
                f"{address}: {_first_line(error).removeprefix('Generic URL error: ')}; name a directory or a URL such "
                "as s3://bucket/folder, and check the provider's environment variables"
            ) from error

    def __str__(self) -> str:
        return self._address

    def _client(self, seconds: float) -> ObjectStore:
        """Return a client that waits at least this long for the start of a response, and for each further byte."""
        from obstore.store import from_url

        seconds = STALL_SECONDS * 2 ** max(0, math.ceil(math.log2(seconds / STALL_SECONDS)))  # so that there are few
        if seconds not in self._clients:
            endpoint = os.environ.get("AWS_ENDPOINT_URL", os.environ.get("AWS_ENDPOINT", ""))
            self._clients[seconds] = from_url(
                self._url,
                client_options={
                    "allow_http": endpoint.startswith("http://"),
                    "read_timeout": timedelta(seconds=seconds),
                    "timeout": timedelta(days=365),  # the limit for a whole request cannot be turned off
                },
                retry_config={"retry_timeout": timedelta(seconds=RETRY_SECONDS)},
            )
        return self._clients[seconds]

    def put(self, name: str, file: Path) -> None:
        byte_count = file.stat().st_size
        in_flight_bytes = max(1, min(byte_count, UPLOADS_MAX * PART_BYTES))
        for attempt in range(1, ATTEMPTS_MAX + 1):
            began, seconds_max = time.monotonic(), max(STALL_SECONDS, in_flight_bytes / self._bytes_per_second)
            try:
                store = self._client(seconds_max)
                self._obstore.put(store, name, file, chunk_size=PART_BYTES, max_concurrency=UPLOADS_MAX)
                break
            except (self._obstore.exceptions.BaseError, OSError) as error:
                seconds = time.monotonic() - began
                has_timed_out = seconds >= seconds_max
                # A stall is more likely than a slower link the first time, and for an object that any link can carry.
                if has_timed_out and attempt > 1 and byte_count > STALL_SECONDS * BYTES_PER_SECOND_MIN:
                    self._bytes_per_second = max(BYTES_PER_SECOND_MIN, in_flight_bytes / seconds / 4)
                if not has_timed_out or attempt == ATTEMPTS_MAX:
                    raise BackupError(f"cannot write {self._address}/{name}: {_first_line(error)}") from error

        # The next upload may be four times as slow. A small one says only that the link is at least this fast.
        measured = max(BYTES_PER_SECOND_MIN, byte_count / max(time.monotonic() - began, 1e-3) / 4)
        self._bytes_per_second = measured if byte_count >= PART_BYTES else max(measured, self._bytes_per_second)

    def get(self, name: str, file: Path) -> None:
        _download(self, name, file)

    def stream(self, name: str) -> Generator[bytes]:
        offset, size, failures = 0, 1, 0
        while offset < size:
            began = time.monotonic()
            try:
                response = self._obstore.get(self._store, name, options={"range": {"offset": offset}} if offset else {})
                size = response.meta["size"]
                for piece in response.stream(READ_BYTES):
                    offset, failures = offset + len(piece), 0
                    yield bytes(piece)
                return
            except FileNotFoundError as error:
                raise Missing(f"{self._address}/{name} is missing") from error
            except (self._obstore.exceptions.BaseError, OSError) as error:
                failures += 1
                is_refused = not offset and time.monotonic() - began < STALL_SECONDS  # the client has retried that
                if is_refused or failures == ATTEMPTS_MAX:
                    raise Unreadable(f"cannot read {self._address}/{name}: {_first_line(error)}") from error

    def items(self, folder: str) -> list[Item]:
        try:
            listed = self._obstore.list(self._store, folder).collect()
        except (self._obstore.exceptions.BaseError, OSError) as error:
            raise BackupError(f"cannot read {self._address}/{folder}: {_first_line(error)}") from error
        return sorted([Item(each["path"], each["size"]) for each in listed])

    def remove(self, names: Sequence[str]) -> None:
        for name in names:
            try:
                self._obstore.delete(self._store, name)
            except FileNotFoundError:
                continue
            except (self._obstore.exceptions.BaseError, OSError) as error:
                raise BackupError(f"cannot remove {self._address}/{name}: {_first_line(error)}") from error


class _SandboxTarget:
    """A target that fails while `boreal sandbox` has cut this host off from it."""

    def __init__(self, target: Target) -> None:
        self._target = target

    def __str__(self) -> str:
        return str(self._target)

    def _reach(self, kind: type[BackupError] = BackupError) -> Target:
        if host_faults.is_cut(host_faults.BUCKET):
            raise kind(f"cannot reach {self}: {host_faults.REASON}")
        return self._target

    def put(self, name: str, file: Path) -> None:
        self._reach().put(name, file)

    def get(self, name: str, file: Path) -> None:
        self._reach(Unreadable).get(name, file)

    def stream(self, name: str) -> Generator[bytes]:
        yield from self._reach(Unreadable).stream(name)

    def items(self, folder: str) -> list[Item]:
        return self._reach().items(folder)

    def remove(self, names: Sequence[str]) -> None:
        self._reach().remove(names)


class BrokeredTarget:
    """A target of an isolated cluster: without a token, its archive. Only `boreal serve` has the credentials."""

    NAMES_MAX = 100

    def __init__(self, address: str, token: str) -> None:
        self._address = address
        self._token = token

    def __str__(self) -> str:
        return self._address

    def put(self, name: str, file: Path) -> None:
        with file.open("rb") as opened:
            self._call("put_object", name, opened.fileno())

    def get(self, name: str, file: Path) -> None:
        with file.open("wb") as opened:
            self._call("get_object", name, opened.fileno())

    def stream(self, name: str) -> Generator[bytes]:
        with temporary_file(None) as file:
            self.get(name, file)
            with file.open("rb") as copy:
                while piece := copy.read(READ_BYTES):
                    yield piece

    def items(self, folder: str) -> list[Item]:
        return msgspec.json.decode(self._call("list_objects", folder), type=list[Item])

    def remove(self, names: Sequence[str]) -> None:
        for start in range(0, len(names), self.NAMES_MAX):
            self._call("remove_objects", names[start : start + self.NAMES_MAX])

    def _call(self, operation: str, argument: object, file: int | None = None) -> msgspec.Raw:
        try:
            # The broker ends a transfer that stalls, and a slow one may take any time.
            with confinement.calling(operation, self._token, argument, file=file, seconds_max=None) as done:
                return done
        except OSError as error:
            kind = error.kind if isinstance(error, confinement.Refusal) else ""
            raise {each.__name__: each for each in (Missing, Unreadable)}.get(kind, BackupError)(str(error)) from error


def _first_line(error: Exception) -> str:
    """Return the first line of an error message, without the secrets of its URLs. The rest is internal state."""
    return re.sub(r"(?<=://)[^/\s]*@|\?[^\s\")]+", "", str(error).partition("\n")[0])
