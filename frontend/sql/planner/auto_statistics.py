"""Where the results of automatic ANALYZE are kept, so that they survive a restart and serve every node.

    analysis ──keep──▶ a file for each table ──▶ this node, also after a restart
                  └──▶ journal (clusters only, see `frontend.services.jobs.auto_analyze`) ──▶ all nodes

The files keep statistics out of a single node's journal, whose positions then depend only on what clients do. In the
journal, the keys are in the storage id of `frontend.services.database_usage`, which all releases leave out of change
streams and sys.journal. Both are named by the table's storage id, so TRUNCATE and rewrites leave them behind.
"""

from __future__ import annotations

import logging
import os
from pathlib import Path
from typing import TYPE_CHECKING
from zlib import crc32

import msgspec

from frontend.sql.planner.sampling import Analysis
from storage.encoding.messages import AUTO_STATISTICS_PREFIX

if TYPE_CHECKING:
    from storage.tables import Tables

logger = logging.getLogger(__name__)


class AutoAnalysis(msgspec.Struct, frozen=True):
    """The result of one automatic ANALYZE.

    Attributes:
        snapshot: The commit timestamp (µs) at which the table was read.
        changes: The table's change count at that snapshot (`storage.mvcc.row_counts`).
        finished_us: When the analysis ended, in µs since the Unix epoch.
        count: How often the table has been analyzed automatically, including this time.
    """

    analysis: Analysis
    snapshot: int
    changes: int
    finished_us: int
    count: int


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(AutoAnalysis).decode


def published_key(storage: int) -> bytes:
    """Return the key under which the analysis of a storage id is published in the journal."""
    return AUTO_STATISTICS_PREFIX + storage.to_bytes(4, "big")


class AutoStatistics:
    """The results of automatic ANALYZE that one node knows, by storage id.

    Args:
        directory: Where this node's own results are saved. None keeps them only in memory.
    """

    def __init__(self, view: Tables, directory: Path | None) -> None:
        self._view = view
        self._directory = directory
        names = os.listdir(directory) if directory is not None and directory.is_dir() else []
        self._saved = {int(name) for name in names if name.isdecimal()}
        self._own: dict[int, AutoAnalysis | None] = {}
        self._published: dict[int, tuple[bytes, AutoAnalysis]] = {}  # encoded and decoded

    def results(self, storage: int) -> list[AutoAnalysis]:
        """Return this node's result and the published one, as far as they exist, the newer one last."""
        if storage not in self._own:
            self._own[storage] = self._load(storage)
        own = self._own[storage]
        found = [] if own is None else [own]
        data = self._view.store.get(published_key(storage), self._view.snapshot)
        if data is not None:
            known = self._published.get(storage)
            if known is None or known[0] != data:
                known = self._published[storage] = data, _decode(data)
            found.insert(0 if own is not None and own.snapshot >= known[1].snapshot else 1, known[1])
        return found

    def _load(self, storage: int) -> AutoAnalysis | None:
        if self._directory is None or storage not in self._saved:
            return None
        path = self._directory / str(storage)
        try:
            data = path.read_bytes()
            if data[:4] != crc32(data[4:]).to_bytes(4, "big"):
                raise ValueError("wrong checksum")
            return _decode(data[4:])
        except (OSError, ValueError, msgspec.DecodeError) as error:
            logger.warning("could not read the statistics in %s, and will collect them again: %s", path, error)
            return None

    def keep(self, storage: int, result: AutoAnalysis) -> bytes:
        """Use and save a result of this node, and return it encoded for publication."""
        self._own[storage] = result
        data = _encode(result)
        if self._directory is not None:
            self._saved.add(storage)
            try:  # Without fsync, which would stall the node: the checksum exposes a file that a crash has torn.
                self._directory.mkdir(mode=0o700, exist_ok=True)
                (self._directory / str(storage)).write_bytes(crc32(data).to_bytes(4, "big") + data)
            except OSError as error:
                logger.warning("could not save statistics, which will be collected again after a restart: %s", error)
        return data

    def forget(self, storages: set[int]) -> None:
        """Discard the results and files of all storage ids except `storages`, the ones that tables still use."""
        for storage in (self._own.keys() | self._saved) - storages:
            self._own.pop(storage, None)
            self._published.pop(storage, None)
            if self._directory is not None and storage in self._saved:
                self._saved.remove(storage)
                try:
                    (self._directory / str(storage)).unlink(missing_ok=True)
                except OSError as error:
                    logger.warning("could not delete the statistics of a dropped table: %s", error)

    def erase(self, before_us: int) -> None:
        """Delete this node's results from snapshots before a timestamp, and unreadable files. Raises OSError."""
        self._published.clear()
        for storage in self._own.keys() | self._saved:
            own = self._own.get(storage) or self._load(storage)
            if own is None or own.snapshot < before_us:
                if self._directory is not None:
                    (self._directory / str(storage)).unlink(missing_ok=True)
                self._own.pop(storage, None)
                self._saved.discard(storage)
