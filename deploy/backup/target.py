"""Where a backup lies: a directory, or a bucket of an object store.

Both keep whole objects under names. An object is there completely or not at all, whatever ends the process that writes it, and is never changed. That is
all that the rest of this package relies on.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import uuid
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol

from journal.errors import BorealError
from storage.base_snapshot import synchronize_directory

if TYPE_CHECKING:
    from obstore.store import ObjectStore

RETRY_SECONDS = 30
"""How long a request is repeated that an object store does not answer."""
UPLOADS_MAX = 4
"""Parts of 5 MB that are in memory at once."""
_UNFINISHED = ".unfinished-"


class BackupError(BorealError):
    """There is no such backup, or it cannot be written, read or used; the message names the object."""

    sqlstate = "58030"


class Missing(BackupError):
    """There is no such object. Where a backup goes on, one may have gone whose events are in another one now."""


class Removed(BackupError):
    """The journal does not retain these events any more."""


class OtherHistory(BackupError):
    """The target's events are not the journal's."""


class OtherRecipients(BackupError):
    """The target is encrypted, and the keys that were given are not its keys."""


class Item(NamedTuple):
    """An object's name and size."""

    name: str
    byte_count: int


class Target(Protocol):
    """Whole objects under names like `events/…`."""

    def put(self, name: str, file: Path) -> None:
        """Keep a copy of a file, durably. Raises BackupError."""
        ...

    def get(self, name: str, file: Path) -> None:
        """Write an object into a file. Raises Missing, BackupError."""
        ...

    def items(self, folder: str) -> list[Item]:
        """What is in a folder and those in it, in the order of the names. Raises BackupError."""
        ...

    def remove(self, names: Sequence[str]) -> None:
        """Remove objects, in this order; one that is gone already is none the worse. Raises BackupError."""
        ...


def open_target(address: str) -> Target:
    """The target with this address: a directory, or a URL such as s3://bucket/folder.

    Raises:
        BackupError: the address is none, or needs a package that is not installed.
    """
    if "://" not in address:
        return DirectoryTarget(Path(address))
    return BucketTarget(address)


class DirectoryTarget:
    """A directory, perhaps of another machine."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def __str__(self) -> str:
        return str(self._path)

    def put(self, name: str, file: Path) -> None:
        """See Target."""
        target = self._path / name
        unfinished = target.with_name(f"{_UNFINISHED}{uuid.uuid4().hex}")
        try:
            self._path.mkdir(0o700, parents=True, exist_ok=True)
            for folder in reversed(Path(name).parents):
                (self._path / folder).mkdir(0o700, exist_ok=True)
            try:
                unfinished.touch(0o600)
                shutil.copyfile(file, unfinished)
                with unfinished.open("rb") as copied:
                    os.fsync(copied.fileno())
                unfinished.rename(target)
            finally:
                unfinished.unlink(missing_ok=True)
            synchronize_directory(target.parent)
        except OSError as error:
            raise BackupError(f"cannot write {target}: {error}") from error

    def get(self, name: str, file: Path) -> None:
        """See Target."""
        try:
            shutil.copyfile(self._path / name, file)
        except FileNotFoundError as error:
            raise Missing(f"{self._path / name} is missing") from error
        except OSError as error:
            raise BackupError(f"cannot read {self._path / name}: {error}") from error

    def items(self, folder: str) -> list[Item]:
        """See Target."""
        found = []
        try:
            for path in (self._path / folder).rglob("*"):
                if not path.name.startswith(_UNFINISHED) and path.is_file():
                    found.append(Item(path.relative_to(self._path).as_posix(), path.stat().st_size))
        except OSError as error:
            raise BackupError(f"cannot read {self._path / folder}: {error}") from error
        return sorted(found)

    def remove(self, names: Sequence[str]) -> None:
        """See Target."""
        for name in names:
            path = self._path / name
            try:
                path.unlink(missing_ok=True)
            except OSError as error:
                raise BackupError(f"cannot remove {path}: {error}") from error
            with contextlib.suppress(OSError):  # there is more in it
                path.parent.rmdir()


class BucketTarget:
    """A bucket, or a part of one. How to get in says the environment, as for the provider's own tools (AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL …)."""

    def __init__(self, address: str) -> None:
        self._address = address.rstrip("/")
        try:
            import obstore
            from obstore.store import from_url
        except ImportError as error:
            raise BackupError(f"{address} needs a package that is not installed: pip install boreal[backup]") from error
        self._obstore = obstore
        endpoint = os.environ.get("AWS_ENDPOINT_URL", os.environ.get("AWS_ENDPOINT", ""))
        try:
            self._store: ObjectStore = from_url(
                self._address,
                client_options={"allow_http": endpoint.startswith("http://")},
                retry_config={"retry_timeout": timedelta(seconds=RETRY_SECONDS)},
            )
        except (obstore.exceptions.BaseError, ValueError) as error:
            if "No CA certificates" in str(error):  # the client needs them even for http://
                raise BackupError(f"{address}: this host has no CA certificates: install ca-certificates") from error
            raise BackupError(f"{address}: {_first_line(error)}") from error

    def __str__(self) -> str:
        return self._address

    def put(self, name: str, file: Path) -> None:
        """See Target."""
        try:
            self._obstore.put(self._store, name, file, max_concurrency=UPLOADS_MAX)
        except (self._obstore.exceptions.BaseError, OSError) as error:
            raise BackupError(f"cannot write {self._address}/{name}: {_first_line(error)}") from error

    def get(self, name: str, file: Path) -> None:
        """See Target."""
        try:
            with file.open("wb") as copy:
                for piece in self._obstore.get(self._store, name).stream():
                    copy.write(piece)
        except FileNotFoundError as error:
            raise Missing(f"{self._address}/{name} is missing") from error
        except (self._obstore.exceptions.BaseError, OSError) as error:
            raise BackupError(f"cannot read {self._address}/{name}: {_first_line(error)}") from error

    def items(self, folder: str) -> list[Item]:
        """See Target."""
        try:
            listed = self._obstore.list(self._store, folder).collect()
        except (self._obstore.exceptions.BaseError, OSError) as error:
            raise BackupError(f"cannot read {self._address}/{folder}: {_first_line(error)}") from error
        return sorted([Item(each["path"], each["size"]) for each in listed])

    def remove(self, names: Sequence[str]) -> None:
        """See Target."""
        for name in names:
            try:
                self._obstore.delete(self._store, name)
            except FileNotFoundError:
                continue
            except (self._obstore.exceptions.BaseError, OSError) as error:
                raise BackupError(f"cannot remove {self._address}/{name}: {_first_line(error)}") from error


def _first_line(error: Exception) -> str:
    """The rest is the client's own state."""
    return str(error).partition("\n")[0]
