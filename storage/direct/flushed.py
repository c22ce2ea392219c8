"""The files of another process's storage view, as they were at one instant.

They are what a restart would find after a crash at that instant: exactly the events up to their recorded frontier,
and possibly rows of transactions that had not committed by then. It does not matter how the rows got there. RocksDB
opens all files immediately, so they stay readable after their owner has deleted them.
"""

from __future__ import annotations

from pathlib import Path

import msgspec
from rocksdict import Cache

from journal.errors import CorruptData
from storage.encoding.keys import PREFIX_LENGTH
from storage.encoding.versions import stored_under
from storage.erasure import ERASED_KEY
from storage.mvcc import history_store
from storage.mvcc.garbage import HORIZON_KEY
from storage.mvcc.scans import StagedLayer
from storage.mvcc.staged_writes import DIRECT_LOADS_PREFIX, PUBLISHED_PREFIX
from storage.mvcc.store import VersionedStore
from storage.view import META_KEY, Frontier
from storage.view_files import open_read_only


class FlushedStore(VersionedStore):
    """A store that never changes. Its files are closed when it and its scans have been freed.

    Attributes:
        commit_ts: That of the frontier. A later snapshot must not be read, because it may see a part of an event.
        uncommitted: The key prefixes that must be taken for empty, because a transaction was loading them directly.
        erased_us: See `storage.erasure.erased_us`.

    Raises:
        CorruptData: The files cannot be opened, as when their owner replaces one meanwhile.
    """

    __slots__ = ("__weakref__", "commit_ts", "erased_us", "uncommitted")

    def __init__(self, path: Path, block_cache: Cache, cache_bytes: int) -> None:
        try:
            database = open_read_only(path, block_cache)
            records = [database.get(key) for key in (META_KEY, HORIZON_KEY, history_store.RECORD_KEY, ERASED_KEY)]
        except Exception as error:  # rocksdict raises plain Exception for all errors
            raise CorruptData(f"view {path} cannot be opened: {error}") from error
        frontier, horizon, history_record, erased = [each or b"" for each in records]
        self.commit_ts = msgspec.msgpack.decode(frontier, type=Frontier).commit_ts if frontier else 0
        super().__init__(database, self.commit_ts, cache_bytes // 2, cache_bytes // 2)
        self.collected_us = int.from_bytes(horizon) if horizon else self.commit_ts
        self.history_us, self.erased_us = history_store.superseded_at(history_record), int.from_bytes(erased)
        self.uncommitted: set[bytes] = set()
        for stored, value in stored_under(database, DIRECT_LOADS_PREFIX):
            if commit_ts := int.from_bytes(value):
                self.direct_loads[stored[PREFIX_LENGTH:]] = commit_ts
            else:
                self.uncommitted.add(stored[PREFIX_LENGTH:])
        for stored, prefix in stored_under(database, PUBLISHED_PREFIX):
            self.layers = (StagedLayer(database, prefix, int.from_bytes(stored[PREFIX_LENGTH:])), *self.layers)
            self.written_since_publish.update(self.layers[0].storage_ids())
