"""Checkpoints: copies of the tables at one moment, for somebody on this host who reads the data directory.

    order ─▶ what was applied is written to files ─▶ these are linked in `checkpoints/` ─▶ lent until he lets go ─▶ removed

RocksDB's files are never changed, only replaced. So a checkpoint costs nobody a moment, and no room but that of files which are replaced while it is lent.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from journal.errors import BorealError
from storage.base_snapshot import link_files
from storage.view import View

FOLDER = "checkpoints"
LENT_MAX = 4


class CheckpointRefused(BorealError):
    """Too many are lent."""

    sqlstate = "53400"


class Checkpoints:
    """Of a node's view. Those that a killed node has left are removed."""

    def __init__(self, view: View, directory: Path) -> None:
        self._view = view
        self._folder = directory.absolute() / FOLDER
        self._lent = 0
        self._made = 0
        shutil.rmtree(self._folder, ignore_errors=True)

    @asynccontextmanager
    async def lend(self) -> AsyncIterator[Path]:
        """A new one, until the context ends. Raises CheckpointRefused, OSError, NodeFatal."""
        if self._lent >= LENT_MAX:
            raise CheckpointRefused(f"{LENT_MAX} checkpoints are lent already")
        self._lent += 1
        self._made += 1
        path = self._folder / str(self._made)
        try:
            self._folder.mkdir(exist_ok=True)
            await link_files(self._view, path)
            yield path
        finally:
            self._lent -= 1
            await asyncio.get_running_loop().run_in_executor(None, lambda: shutil.rmtree(path, ignore_errors=True))
