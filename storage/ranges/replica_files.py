"""The directories of a storage node's range replicas.

    ranges/7            a storage view. Any name without a dot will do: the view itself knows its bounds.
    ranges/8.new        being built, and renamed when it is durable
    ranges/5.old        being deleted
    ranges/4.damaged    kept until every range has a replica again
    ranges/3.foreign    from another history of the cluster; each start checks it again, and only an operator deletes it
    ranges/lent.links   checkpoints that are being sent

Every change of state is one rename, so a crash at any point leaves only complete views under plain names.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Literal

from journal.durable_files import fsync_directory
from journal.runtime.lifecycle import Lifetime
from storage.ranges.transfer import background_turn

RANGES_NAME = "ranges"

State = Literal["", ".new", ".old", ".damaged", ".foreign"]


class ReplicaFiles:
    """The folder `ranges` of a data directory. The constructor deletes what was being built or deleted."""

    def __init__(self, directory: Path) -> None:
        self.folder = directory / RANGES_NAME
        self.folder.mkdir(parents=True, exist_ok=True)
        fsync_directory(directory)
        for path in [*self.find(".new"), *self.find(".old"), *self.folder.glob("*.new.tmp")]:  # the last is RocksDB's
            shutil.rmtree(path)
        self._number = max((int(path.stem) for path in self.folder.iterdir() if path.stem.isdecimal()), default=0)

    def find(self, state: State) -> list[Path]:
        """Return the directories in a state, ordered by name."""
        return sorted(path for path in self.folder.iterdir() if path.suffix == state and path.is_dir())

    def unused(self, state: State) -> Path:
        """Return a path that does not exist."""
        self._number += 1
        return self.folder / f"{self._number}{state}"

    def rename(self, path: Path, state: State) -> Path:
        """Durably change the state of a directory whose view is closed, and return its new path."""
        renamed = path.rename(self.unused(state))
        fsync_directory(self.folder)
        return renamed


def abandon(path: Path) -> None:
    """Delete the directory of an unfinished view, if it exists.

    An iterator can keep a closed view's RocksDB running. After the rename, that can add no file.
    """
    with suppress(OSError):  # The caller is handling another error, and the next start deletes what is left.
        path = path.rename(path.with_suffix(".old"))
    shutil.rmtree(path, ignore_errors=True)


async def delete_files(lifetime: Lifetime, path: Path) -> None:
    """Delete a directory as background work, one file at a time, because each may take milliseconds."""
    for file in sorted(path.iterdir()):
        await background_turn(lifetime)
        file.unlink()
    path.rmdir()
