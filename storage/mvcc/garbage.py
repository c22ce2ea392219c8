"""Garbage collection: moves old row versions to the history store, and deletes what snapshots no longer need.

An event that supersedes versions adds records to the garbage queue: (reserved storage id 0, index 1, commit timestamp,
part and number) → a batch of keys. `collect` processes the queue in order. For a key superseded at ts, once ts is older
than the retention period, it deletes all versions before ts, and the version at ts too if that is a tombstone. Storage
ids that no table owns any more (after DROP, TRUNCATE or a rewrite) are queued in the same way (index 2) and deleted as
a key range, as are the entries of dropped indexes (index 10).

**Horizon.** The horizon is the newest commit timestamp up to which versions may be missing. `collect` stores it
(index 3) in the same write batch as the deletions, so it is also correct after a crash. A snapshot at or after the
horizon reads exactly what was committed at that time; a request for an older snapshot (AS OF) must be rejected.
"""

from __future__ import annotations

import struct
from collections.abc import Generator, Iterable, Iterator
from typing import Any

import msgspec
from rocksdict import WriteBatch

from storage import steps
from storage.encoding import keys
from storage.encoding.large_values import MARK, decode_abridged, whole_bytes
from storage.encoding.versions import (
    HISTORY_PREFIX,
    LIMITED,
    VERSION_LENGTH,
    newest_version,
    stored_between,
    timestamp_of,
    versions_of,
    write_batch,
)
from storage.mvcc import history_store
from storage.mvcc.logical_sizes import Sizes, VersionBytes
from storage.mvcc.row_counts import RowCounts, record_key
from storage.mvcc.staged_writes import QUEUE_PREFIX, StagedWrites, decode_keys
from storage.mvcc.value_store import references

DROPPED_PREFIX = keys.prefix(0, 2)
DROPPED_INDEXES_PREFIX = keys.prefix(0, 10)
"""Prefix of the queue of dropped indexes."""

HORIZON_KEY = keys.prefix(0, 3)

_U64 = struct.Struct(">Q")


def dropped_record(prefix: bytes, commit_ts: int) -> tuple[bytes, bytes]:
    """Build the (key, value) that queues the key prefix of a storage id (4 bytes) or of an index for deletion."""
    queue = DROPPED_PREFIX if len(prefix) < keys.PREFIX_LENGTH else DROPPED_INDEXES_PREFIX
    return queue + _U64.pack(commit_ts) + prefix, prefix


def with_queue(versions: Iterable[tuple[bytes, bytes]], numbers: Iterator[int]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the versions, and a record of the garbage queue for each that is a tombstone or supersedes another."""
    newer, is_queued = b"", False
    for stored, value in versions:
        key = stored[:-VERSION_LENGTH]
        superseding = [newer] if key == newer[:-VERSION_LENGTH] and not is_queued else []
        newer, is_queued = stored, not value
        for each in [*superseding, stored] if is_queued else superseding:
            record = QUEUE_PREFIX + timestamp_of(each).to_bytes(8) + next(numbers).to_bytes(8)
            yield record, msgspec.msgpack.encode([key])
        yield stored, value


class GarbageCollector:
    """The garbage collector of one storage view.

    Before each call, the storage view must have written its buffered events. Methods raise NodeFatal if a write fails.

    Args:
        database: The RocksDB handle.
        commit_ts: Commit timestamp (µs) of the frontier. It becomes the horizon if none is stored, because it is then
            unknown which older versions the database still has.

    Attributes:
        horizon: Commit timestamp (µs). Versions needed by older snapshots may have been deleted.
        dropped_count: How many dropped tables and indexes this object has deleted.
    """

    def __init__(
        self, database: Any, staged: StagedWrites, row_counts: RowCounts, sizes: VersionBytes, commit_ts: int
    ) -> None:
        self._database = database
        self._staged = staged
        self._row_counts = row_counts
        self._sizes = sizes
        self._deleted = staged.deleted
        self._collected = QUEUE_PREFIX  # all earlier queue records are deleted, and would have to be stepped over
        self.dropped_count = 0
        self._history_record: bytes = database.get(history_store.RECORD_KEY) or b""  # the last queue record handled
        stored = database.get(HORIZON_KEY)
        self.horizon: int = commit_ts if stored is None else _U64.unpack(stored)[0]
        if stored is None:
            batch = WriteBatch(raw_mode=True)
            sizes.save(batch, HORIZON_KEY, _U64.pack(commit_ts))
            write_batch(database, batch)

    @property
    def history_us(self) -> int:
        """Return the commit timestamp (µs) up to which superseded versions may be in the history store."""
        return history_store.superseded_at(self._history_record)

    def measure_sizes(self, commit_ts: int) -> Generator[None, None, Sizes]:
        """Start measuring the logical sizes at the frontier, whose commit timestamp (µs) is `commit_ts`."""
        staged = self._staged
        return self._sizes.measure(
            commit_ts, lambda: staged.superseding(self._history_record, commit_ts), staged.store.layers
        )

    def move_to_history(self, limit: int, keys_max: int) -> int:
        """Move superseded row versions of at most about `keys_max` keys to the history store, a separate key range.

        Only versions invisible to every snapshot at or after `limit` (commit timestamp, µs) are moved.

        Returns:
            The number of RocksDB writes, which may be 0.
        """
        limit = self._staged.bound(limit)
        batch = WriteBatch(raw_mode=True)
        record, versions = history_store.next_versions(self._database, self._history_record, limit, keys_max, batch)
        if record == self._history_record:
            return 0
        for stored, value in versions.items():
            batch.put(HISTORY_PREFIX + stored, value)
        for stored in versions:  # separately, because the memtable finds the place of a key faster after a nearby one
            batch.delete(stored)
        self._sizes.remove(versions)
        self._sizes.save(batch, history_store.RECORD_KEY, record)
        writes = batch.len()
        write_batch(self._database, batch)
        self._deleted.note_keys(versions)
        self._history_record = record
        return writes

    def collect(self, horizon: int, keys_max: int) -> int:
        """Delete row versions and dropped tables and indexes that no snapshot at or after `horizon` can see.

        `horizon` is a commit timestamp (µs). One call processes at most about `keys_max` superseded keys, and fewer
        if their rows are large.

        Returns:
            The number of keys and dropped key ranges processed. 0 means that nothing more can be deleted now.
        """
        horizon = self._staged.bound(horizon)
        batch = WriteBatch(raw_mode=True)
        done = size = 0
        removed_through = self.horizon
        versions: dict[bytes, bytes] = {}
        records: dict[bytes, bytes] = {}
        for stored, value in stored_between(self._database, self._collected, QUEUE_PREFIX + _U64.pack(max(0, horizon))):
            if done >= keys_max or size >= steps.BYTES_MAX:
                break
            superseded_at = history_store.superseded_at(stored)
            is_in_history = stored <= self._history_record
            queued = decode_keys(value)
            for count, key in enumerate(queued):
                if size >= steps.BYTES_MAX:
                    batch.put(stored, msgspec.msgpack.encode(queued[count:]))
                    break
                done += 1
                prefix = HISTORY_PREFIX if is_in_history and history_store.belongs_in_history(key) else b""
                size += self._collect_key(prefix + key, superseded_at, versions)
            else:
                batch.delete(stored)
                records[stored] = value
            removed_through = max(removed_through, superseded_at)
        for stored in versions:
            batch.delete(stored)
        self._sizes.remove(versions)  # the history store has a reserved prefix, which has no size
        if done >= keys_max or size >= steps.BYTES_MAX:
            horizon = min(horizon, removed_through)  # a table's history is counted only if it goes first
        for stored, prefix in [*self._queued(DROPPED_PREFIX, horizon), *self._queued(DROPPED_INDEXES_PREFIX, horizon)]:
            done += 1
            self.dropped_count += 1
            self._collect_dropped(prefix, batch)
            batch.delete(stored)
            removed_through = max(removed_through, history_store.superseded_at(stored))
        if done:
            self.horizon = removed_through
            self._sizes.save(batch, HORIZON_KEY, _U64.pack(removed_through))
            write_batch(self._database, batch)
            self._collected = max(records, default=self._collected)
            self._deleted.note_keys(versions | records)
        return done

    def delete_older(self, prefix: bytes, before_us: int, keys_max: int) -> Iterator[None]:
        """Delete all versions of the system keys with a prefix from before a timestamp, yielding between batches."""
        start, high = prefix, keys.successor(prefix)
        # Each step has its own iterator, because the storage view may be closed in between.
        while pairs := next(steps.split(stored_between(self._database, start, high), keys_max), None):
            old = {stored: value for stored, value in pairs if timestamp_of(stored) < before_us}
            start = pairs[-1][0] + b"\0"
            batch = WriteBatch(raw_mode=True)
            for stored in old:
                batch.delete(stored)
            self._sizes.remove(old)
            self._sizes.save(batch, HORIZON_KEY, _U64.pack(self.horizon))
            write_batch(self._database, batch)
            yield

    def is_dropped(self, prefix: bytes) -> bool:
        """Check whether the table or index with this key prefix has been dropped, but not yet deleted."""
        return prefix.startswith(tuple(self.dropped_prefixes()))

    def dropped_prefixes(self) -> set[bytes]:
        """Return the key prefixes for which `is_dropped` holds."""
        return {each for queue in (DROPPED_PREFIX, DROPPED_INDEXES_PREFIX) for _, each in self._queued(queue, 1 << 63)}

    def oldest_us(self) -> int:
        """Return the commit timestamp (µs) of the first change whose garbage is left, or 2 ** 63 if there is none."""
        queues = QUEUE_PREFIX, DROPPED_PREFIX, DROPPED_INDEXES_PREFIX
        firsts = [next(self._queued(queue, 1 << 63), None) for queue in queues]
        return min([history_store.superseded_at(each[0]) for each in firsts if each], default=1 << 63)

    def _queued(self, queue: bytes, horizon: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records that were added to a queue before the commit timestamp `horizon`."""
        return stored_between(self._database, queue, queue + _U64.pack(max(0, horizon)))

    def _collect_dropped(self, prefix: bytes, batch: WriteBatch) -> None:
        """Delete everything under the key prefix of a storage id or of one index."""
        if len(prefix) < keys.PREFIX_LENGTH:
            storage_id = int.from_bytes(prefix)
            self._row_counts.forget(storage_id)
            batch.delete(record_key(storage_id))
        self._staged.forget(prefix, batch)
        self._deleted.delete_relation(batch, prefix, self._sizes.forget(prefix, batch))

    def _collect_key(self, key: bytes, superseded_at: int, found: dict[bytes, bytes]) -> int:
        """Add to `found` the versions of `key` before `superseded_at`, and that version too if it is a tombstone.

        Their large values are added too, unless they are still needed. Returns the size of the values that were read.
        """
        size = 0
        for stored, value in versions_of(self._database, key, superseded_at):
            if stored in found:  # then so are all older ones
                break
            size += len(value)
            if timestamp_of(stored) < superseded_at or not value:
                found[stored] = value
                if value >= MARK:
                    for released in self._released(key.removeprefix(HISTORY_PREFIX), value, superseded_at):
                        found[released] = b""
                        self._deleted.note(
                            released, released, whole_bytes(value) // len(decode_abridged(value).suffixes)
                        )
        return size

    def _released(self, key: bytes, value: bytes, superseded_at: int) -> set[bytes]:
        """Return the stored keys of the large values that a version has, and the one that superseded it has not."""
        database, iterator = self._database, self._database.iter(read_opt=LIMITED)
        newer = newest_version(iterator, database, key, superseded_at)
        newer = newer or newest_version(iterator, database, HISTORY_PREFIX + key, superseded_at)
        return references(key, value) - references(key, newer[1] if newer else b"")
