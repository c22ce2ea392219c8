"""A map from storage keys to short values in a private RocksDB database, for the row locks of a large transaction."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from pathlib import Path

from rocksdict import WriteBatch

from storage.encoding.keys import PREFIX_LENGTH
from storage.local.spill_database import SpillDatabase
from storage.mvcc.sorted_loads import split_runs


class SpilledKeys(SpillDatabase):
    """Keys with values that are not empty. A forked worker may read them, but not change them.

    Attributes:
        bounds: The least and the greatest key that was ever added, by table or index prefix. A statement that goes
            through a table in key order therefore never reads from the disk.
    """

    def __init__(self, path: Path, buffer_bytes: int) -> None:
        super().__init__(path, buffer_bytes)
        self.bounds: dict[bytes, tuple[bytes, bytes]] = {}

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None if it has none."""
        bounds = self.bounds.get(key[:PREFIX_LENGTH])
        if bounds is None or not bounds[0] <= key <= bounds[1] or not self._filter.may_have(key):
            return None
        found: bytes | None = self._database.get(key)
        return found

    def update(self, values: Mapping[bytes, bytes]) -> None:
        """Add or replace all of these keys. Raise OSError, and change nothing, if the disk fails or is too full."""
        self.require_room()
        keys, batch = sorted(values), WriteBatch(raw_mode=True)
        deque(map(batch.put, keys, map(values.__getitem__, keys), strict=True), 0)
        self._write(batch)

        self._filter.add(keys)
        for prefix, run in split_runs(keys):
            first, last = keys[run.start], keys[run.stop - 1]
            low, high = self.bounds.get(prefix, (first, last))
            self.bounds[prefix] = min(low, first), max(high, last)

    def remove(self, key: bytes) -> None:
        """Remove a key. Raises OSError."""
        batch = WriteBatch(raw_mode=True)
        batch.delete(key)
        self._write(batch)
