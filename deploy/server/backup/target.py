"""Backup targets: a directory, or a bucket in an object store.

Both store whole objects by name. An object is written atomically, even if the writing process is killed, and is never
modified afterward. The rest of this package relies on nothing else.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import time
import uuid
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol

import msgspec

from deploy.server import confinement
from deploy.server.backup.status_file import without_secrets
from journal import system
from journal.durable_files import fsync_directory
from journal.errors import BorealError

if TYPE_CHECKING:
    from obstore.store import ObjectStore

RETRY_SECONDS = 30
"""How long to retry a request that the object store does not answer."""
UPLOADS_MAX = 4
"""Maximum number of 5 MB upload parts held in memory at a time."""
_UNFINISHED = ".unfinished-"
_ABANDONED_SECONDS = 600.0


class BackupError(BorealError):
    """The backup does not exist, or cannot be written, read or used. The message names the object."""

    sqlstate = "58030"


class Missing(BackupError):
    """The backup object does not exist. A running backup may have merged it into another object."""


class Removed(BackupError):
    """The journal no longer retains the requested events."""


class Unreachable(BackupError):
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
        """Download an object into `file`. Raise Missing if it does not exist, or BackupError on other failures."""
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
    if "://" not in address:
        return DirectoryTarget(Path(address))
    return BucketTarget(address)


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
                    fsync_directory((self._path / folder).parent)
            try:
                unfinished.touch(0o600)
                shutil.copyfile(file, unfinished)
                with unfinished.open("rb") as copied:
                    system.fsync(copied.fileno())
                unfinished.rename(target)
            finally:
                unfinished.unlink(missing_ok=True)
            fsync_directory(target.parent)
        except OSError as error:
            raise BackupError(f"cannot write {target}: {error.strerror or error}") from error

    def get(self, name: str, file: Path) -> None:
        try:
            shutil.copyfile(self._path / name, file)
        except FileNotFoundError as error:
            raise Missing(f"{self._path / name} is missing") from error
        except OSError as error:
            raise BackupError(f"cannot read {self._path / name}: {error.strerror or error}") from error

    def items(self, folder: str) -> list[Item]:
        found = []
        try:
            for path in _files_below(self._path / folder):
                if not path.name.startswith(_UNFINISHED) and path.is_file():
                    with contextlib.suppress(FileNotFoundError):  # a writer has just merged it
                        found.append(Item(path.relative_to(self._path).as_posix(), path.stat().st_size))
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
            from obstore.store import from_url
        except ImportError as error:
            raise BackupError(f"{address} requires the extra boreal-db[backup], which is not installed") from error
        self._obstore = obstore
        endpoint = os.environ.get("AWS_ENDPOINT_URL", os.environ.get("AWS_ENDPOINT", ""))
        try:
            self._store: ObjectStore = from_url(
                url,
                client_options={"allow_http": endpoint.startswith("http://")},
                retry_config={"retry_timeout": timedelta(seconds=RETRY_SECONDS)},
            )
        except (obstore.exceptions.BaseError, ValueError) as error:
            if "No CA certificates" in str(error):  # the client needs them even for http://
                raise BackupError(f"{address}: this host has no CA certificates: install ca-certificates") from error
            raise BackupError(
                f"{address}: {_first_line(error).removeprefix('Generic URL error: ')}; name a directory or a URL such "
                "as s3://bucket/folder, and check the provider's environment variables"
            ) from error

    def __str__(self) -> str:
        return self._address

    def put(self, name: str, file: Path) -> None:
        try:
            self._obstore.put(self._store, name, file, max_concurrency=UPLOADS_MAX)
        except (self._obstore.exceptions.BaseError, OSError) as error:
            raise BackupError(f"cannot write {self._address}/{name}: {_first_line(error)}") from error

    def get(self, name: str, file: Path) -> None:
        try:
            with file.open("wb") as copy:
                for chunk in self._obstore.get(self._store, name).stream():
                    copy.write(chunk)
        except FileNotFoundError as error:
            raise Missing(f"{self._address}/{name} is missing") from error
        except (self._obstore.exceptions.BaseError, OSError) as error:
            raise BackupError(f"cannot read {self._address}/{name}: {_first_line(error)}") from error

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


class BrokeredTarget:
    """A target of an isolated cluster: without a token, its archive. Only `boreal serve` has the credentials."""

    SECONDS_MAX = 3600.0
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

    def items(self, folder: str) -> list[Item]:
        return msgspec.json.decode(self._call("list_objects", folder), type=list[Item])

    def remove(self, names: Sequence[str]) -> None:
        for start in range(0, len(names), self.NAMES_MAX):
            self._call("remove_objects", names[start : start + self.NAMES_MAX])

    def _call(self, operation: str, argument: object, file: int | None = None) -> msgspec.Raw:
        try:
            with confinement.calling(operation, self._token, argument, file=file, seconds_max=self.SECONDS_MAX) as done:
                return done
        except OSError as error:
            is_missing = isinstance(error, confinement.Refusal) and error.kind == Missing.__name__
            raise (Missing if is_missing else BackupError)(str(error)) from error


def _first_line(error: Exception) -> str:
    """Return the first line of an error message, without the secrets of its URLs. The rest is internal state."""
    return re.sub(r"(?<=://)[^/\s]*@|\?[^\s\")]+", "", str(error).partition("\n")[0])
