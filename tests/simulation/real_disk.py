"""RocksDB directories that behave the same in every run, and that a simulated process can lose in a crash.

RocksDB cannot use the simulated disk, and it has threads. While `RealDisks.installed` is active, nothing happens in
those threads unless the simulation waits for it: a flush is synchronous and takes virtual time, and nothing is ever
compacted. A storage view has no write-ahead log, so a copy of a node's directory between two callbacks is exactly what
SIGKILL would leave.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

from storage import view_files
from storage.encoding.bounds import SYSTEM_KEYS, Bounds
from storage.view import StorageView
from tests.simulation.cluster import Cluster
from tests.simulation.loop import Process, current_process

DISK_BYTES = 1 << 40
EMPTY_DISK = shutil.disk_usage("/")._replace(total=DISK_BYTES, used=0, free=DISK_BYTES)
FLUSH_SECONDS_MEAN = 0.01


def scratch_directory() -> str | None:
    """Return a directory in memory, where the thousands of fsyncs of a run cost nothing, or None if there is none."""
    return "/dev/shm" if os.access("/dev/shm", os.W_OK) else None


class RealDisks:
    """The data directories of a cluster's nodes, below `directory`."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self._cluster = cluster
        self._directory = directory
        self._chance = Random(f"{cluster.seed}/real disks")
        self._views: defaultdict[Process | None, list[StorageView]] = defaultdict(list)
        self._flushed: dict[Bounds, int] = {}

    def path(self, name: str, incarnation: int) -> Path:
        """Return a data directory. Each process has its own, because an iterator may keep a dead one's locked."""
        return self._directory / f"{name}-{incarnation}"

    def flushed_position(self, bounds: Bounds) -> int:
        """Return the newest position at which any node has flushed a range that overlaps `bounds`."""
        return max([position for each, position in self._flushed.items() if each.overlaps(bounds)], default=0)

    def crash(self, process: Process, incarnation: int, *, keeps_files: bool) -> None:
        """Leave the files of a process that has just been killed to its successor, or nothing."""
        path = self.path(process.name, incarnation)
        if keeps_files and path.exists():
            shutil.copytree(path, self.path(process.name, incarnation + 1), copy_function=_link_or_copy)
        # The crash may have come in the middle of a callback, which still runs to its end.
        self._cluster.loop.call_soon(self._close, process, context=self._cluster.context.copy())

    def _close(self, process: Process | None) -> None:
        for view in self._views.pop(process, []):
            if not view.is_closed:
                view.is_closed = True
                view.store.release()
                view.files.database.close()

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Make storage views deterministic, and close all that are still open at the end."""
        options, initialize = view_files._options, StorageView.__init__
        flush, flush_applied = StorageView._flush, StorageView.flush_applied

        def without_compaction(*arguments: Any) -> Any:
            made = options(*arguments)
            made.set_disable_auto_compactions(True)
            return made

        def open_view(view: StorageView, *arguments: Any, **keywords: Any) -> None:
            initialize(view, *arguments, **keywords)
            # The garbage collector unwinds a dead process's coroutines after the run, and they close their views.
            view.close = lambda: None if view.is_closed else type(view).close(view)  # type: ignore[method-assign]
            self._views[current_process()].append(view)

        def flush_now(view: StorageView, *, wait: bool) -> None:
            flush(view, wait=True)
            if not view.bounds.overlaps(SYSTEM_KEYS):
                self._flushed[view.bounds] = max(view.frontier.position, self._flushed.get(view.bounds, 0))

        async def flush_slowly(view: StorageView) -> None:
            """Take virtual time before or after the flush, so that a crash or more events can come on either side."""
            is_early = self._chance.random() < 0.5
            if is_early:
                await flush_applied(view)
            await asyncio.sleep(self._chance.expovariate(1.0) * FLUSH_SECONDS_MEAN)
            if not is_early:
                await flush_applied(view)

        with (
            patch.object(view_files, "_options", without_compaction),
            patch("storage.maintenance.free_space", lambda view: None),
            patch.object(shutil, "disk_usage", lambda path: EMPTY_DISK),
            patch.multiple(
                StorageView,
                __init__=open_view,
                _flush=flush_now,
                flush_applied=flush_slowly,
                is_behind=property(lambda view: self._chance.random() < 0.02),
            ),
        ):
            try:
                yield
            finally:
                for process in [*self._views]:
                    self._close(process)


def _link_or_copy(source: str, target: str) -> None:
    (os.link if source.endswith(".sst") else shutil.copyfile)(source, target)
