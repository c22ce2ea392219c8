"""Keeps a `DirectStore` on the newest files of a storage view, and has their owner flush when they are too old.

Every flush, ingestion and compaction of a storage view starts a new MANIFEST, which changes the file CURRENT. Following
all of them also returns the disk space of the deleted files.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
import time
from pathlib import Path

from journal.channel import Channel, Endpoint, Kind, Reply
from journal.errors import CorruptData, NodeFatal
from storage.direct.flushed import FlushedStore
from storage.direct.store import DirectStore
from storage.ranges.read_server import Replicas
from storage.view_files import new_block_cache

POLL_SECONDS = 0.25
PAUSE_FACTOR = 20
"""Opening many files blocks the process, so it then pauses for this many times the CPU time."""

QUIET_POLLS = 3
"""For how many polls no large event must come before a flush is requested. The next one would make it useless."""

OPEN_MAX = 4
"""How many sets of files may be open. Each takes descriptors, and a cursor keeps the set that it began with."""

FAILURES_MAX = 4
"""After this many failures in a row, the cause is not a concurrent compaction, and the older files are given up."""

FLUSH = Kind[int, None]("flush view")
"""Asks for files that include the given commit timestamp, and have no layers that have been moved since."""

IS_CURRENT = Kind[int, bool]("view is current")
"""Asks whether a quorum has confirmed the owner's history. A reader may outlive the process that it began with, and the
files of a successor may be half replaced, or come from an old disk image."""

ANSWER_SECONDS_MAX = 5.0

logger = logging.getLogger(__name__)


class FileRefresher:
    """The reader's side. It uses three eighths of `cache_bytes` for blocks, and an eighth for rows and entries."""

    def __init__(self, store: DirectStore, path: Path, cache_bytes: int) -> None:
        self._store = store
        self._path = path
        self._block_cache = new_block_cache(cache_bytes * 3 // 8)
        self._cache_bytes = cache_bytes // 8
        self._manifest = b""
        self._since = store.unflushed.since
        self._quiet_count = QUIET_POLLS
        self._failures_count = 0

    async def run(self) -> None:
        """Poll until canceled."""
        while True:
            may_poll = self._has_newest_files() or await self._is_owner_current()
            began = time.process_time()
            if may_poll:
                self.poll()
            await asyncio.sleep(POLL_SECONDS + PAUSE_FACTOR * (time.process_time() - began))

    def _has_newest_files(self) -> bool:
        try:
            return (self._path / "CURRENT").read_bytes() == self._manifest
        except OSError:  # `poll` counts and reports that
            return False

    async def _is_owner_current(self) -> bool:
        [link] = self._store.router.links.values()
        if link.channel is None:
            return False
        try:
            return await asyncio.wait_for(link.channel.call(IS_CURRENT, 0), ANSWER_SECONDS_MAX)
        except ConnectionError, TimeoutError:  # the next poll asks again
            return False

    def poll(self) -> None:
        """Open the files if they have changed, and request a flush if that is due."""
        store = self._store
        self._quiet_count = self._quiet_count + 1 if store.unflushed.since == self._since else 0
        try:
            self._open()
            self._failures_count = 0
        except (CorruptData, OSError) as error:
            self._failures_count += 1
            if self._failures_count == FAILURES_MAX:
                logger.warning("reading through the main process, because its files cannot be opened: %s", error)
                self._manifest = b""
                store.use(None)
            return
        self._since = store.unflushed.since
        is_filling = 2 * store.unflushed.size_bytes > store.unflushed_bytes_max
        if is_filling or (store.tables.files.layers if store.tables else self._quiet_count >= QUIET_POLLS):
            for link in store.router.links.values():
                if link.channel is not None:
                    link.channel.send(FLUSH, self._since + is_filling)

    def _open(self) -> None:
        store, manifest = self._store, (self._path / "CURRENT").read_bytes()
        if manifest == self._manifest:
            return
        if len(store.open_files) >= OPEN_MAX:
            store.use(None)
        if len(store.open_files) < OPEN_MAX:
            store.use(FlushedStore(self._path, self._block_cache, self._cache_bytes))
            self._manifest = manifest


def serve_flushes(endpoint: Endpoint, replicas: Replicas) -> None:
    """Flush the only storage view on request, but once for all readers. They ask again if it has to wait."""
    [view] = replicas.views
    flushed_ts, had_layers = -1, False

    def flush(channel: Channel, commit_ts: int, reply: Reply) -> None:
        nonlocal flushed_ts, had_layers
        if view.is_closed or (commit_ts <= flushed_ts and (view.store.layers or not had_layers)):
            return
        if not view.is_behind and shutil.disk_usage(view.path).free > 2 * view.files.memtable_bytes:
            flushed_ts, had_layers = view.snapshot, bool(view.store.layers)
            try:
                view.written_database()
                view.files.flush(wait=False)
            except NodeFatal as error:
                replicas.report_damage(view, error)

    endpoint.serve(FLUSH, flush)
