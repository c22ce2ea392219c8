"""Checkpoints: point-in-time copies of the tables for a local process that can read the data directory.

    admin request ─▶ flush ─▶ hard-link the files into `checkpoints/` ─▶ in use until released ─▶ deleted

RocksDB replaces its files and never modifies them. A checkpoint therefore does not delay any session, and takes disk
space only for files that are replaced while it is in use.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from journal.errors import BorealError
from storage.base_snapshot import link_files
from storage.encoding.bounds import ALL_KEYS
from storage.view import StorageView

FOLDER = "checkpoints"
LENT_MAX = 4


class CheckpointRefused(BorealError):
    """Too many checkpoints are in use."""

    sqlstate = "53400"


class Checkpoints:
    """Creates checkpoints of a node's storage view. The constructor deletes any left by a killed node.

    Attributes:
        is_partial: Whether the checkpoints have only the system keys.
    """

    def __init__(self, view: StorageView, directory: Path) -> None:
        self.is_partial = view.bounds != ALL_KEYS
        self.view = view
        self._folder = directory.absolute() / FOLDER
        self._lent = 0
        self._made = 0
        shutil.rmtree(self._folder, ignore_errors=True)

    @asynccontextmanager
    async def lend(self, is_ready: Callable[[], bool] = lambda: True) -> AsyncIterator[Path]:
        """Create a checkpoint (a consistent copy of the storage view's files) and yield its directory.

        The checkpoint is deleted when the context exits. For `is_ready`, see `link_files`.

        Raises:
            CheckpointRefused: `LENT_MAX` checkpoints are already in use (SQLSTATE 53400).
            OSError, NodeFatal: The storage view cannot be flushed or its files cannot be linked.
        """
        if self._lent >= LENT_MAX:
            raise CheckpointRefused(f"{LENT_MAX} checkpoints are already in use; try again later")
        self._lent += 1
        self._made += 1
        path = self._folder / str(self._made)
        try:
            self._folder.mkdir(exist_ok=True)
            await link_files(self.view, path, is_ready)
            yield path
        finally:
            self._lent -= 1
            await asyncio.get_running_loop().run_in_executor(None, lambda: shutil.rmtree(path, ignore_errors=True))
