"""Writes new rows and index entries in key order (`storage.external_sort`).

A storage view stores sorted keys several times faster than others (`storage.mvcc.sorted_loads`), and in sorted keys
every duplicate is next to its twin. If all writes arrive in key order, as those of a serial column do, the sort's
blocks are the journal's chunks and are never decoded.

Hot path, per row of an index build. Guarded by loadtest/bulk.py.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import compress
from operator import eq, itemgetter
from typing import TYPE_CHECKING

from frontend.transaction.limits import disk_errors, transaction_too_large
from frontend.transaction.meter import metered_bytes
from journal.adjudication.adjudicator import relations_of
from journal.event import Write, decode_writes, encode_writes
from journal.proposals.large_transaction import PackedWrites
from storage import external_sort

if TYPE_CHECKING:
    from frontend.transaction.transaction import Transaction

_key, _kind = itemgetter(0), itemgetter(2)


class DuplicateKey(Exception):
    """Two writes have the same key."""

    def __init__(self, write: Write) -> None:
        super().__init__()
        self.write = write


class SortedWrites:
    """Collects writes to keys that no other transaction can see, and adds them to a transaction in key order.

    All keys must have the same storage id.

    Args:
        is_unread: The statement does not read the writes again (`frontend.transaction.write_only_buffer`).
        may_collide: Two writes may have the same key, so duplicates must be detected.
    """

    def __init__(self, transaction: Transaction, *, is_unread: bool = False, may_collide: bool = True) -> None:
        self._transaction = transaction
        self._is_unread = is_unread
        self._may_collide = may_collide
        self._sort = external_sort.ExternalSort[Write](decode_writes, _key)
        self._pending: list[Write] = []  # The writes of the next run.
        self._sizes: list[int] = []  # The size of each of them.
        self._bytes = self._bytes_in_runs = 0
        # While the keys ascend, for each block: (its chunk without the payload, size, metered size).
        self._chunks: list[tuple[PackedWrites, int, int]] = []

    @property
    def size_bytes(self) -> int:
        """Return the size of the keys and values added so far."""
        return self._bytes

    def add(self, writes: list[Write]) -> Iterator[None]:
        """Add a few hundred writes. Yield periodically so that other sessions can run.

        Raises:
            SqlError: 54000 if the transaction size limit is exceeded; 53100 if writing to disk fails.
        """
        sizes = _sizes_of(writes)
        self._pending += writes
        self._sizes += sizes
        self._bytes += sum(sizes)
        pending_bytes = self._bytes - self._bytes_in_runs
        if len(self._pending) < external_sort.RUN_LENGTH and pending_bytes < external_sort.RUN_BYTES:
            return
        transaction, overflow = self._transaction, self._transaction.buffer.overflow
        limit = transaction.buffer.bytes_max if overflow is None else overflow.bytes_max
        if transaction.buffer.bytes + self._bytes > limit:
            raise transaction_too_large(transaction.buffer.bytes + self._bytes, limit)
        self._end_run()
        if overflow is not None and (self._sort.is_full or self._sort.memory_bytes > overflow.memory_bytes_max):
            with disk_errors():
                overflow.require_room(self._sort.memory_bytes)
                yield from self._sort.spill(overflow.new_file)

    def _end_run(self) -> None:
        writes, sizes = self._pending, self._sizes
        self._pending, self._sizes, self._bytes_in_runs = [], [], self._bytes
        if writes:
            self._sort.add(writes, sum(sizes))
            if self._sort.is_ascending:
                self._chunks.append((_chunk_of(writes, b""), sum(sizes), metered_bytes(sizes)))

    def write(self) -> Iterator[None]:
        """Add all writes to the transaction in key order. Yield periodically so that other sessions can run.

        Raises:
            DuplicateKey: Two writes have the same key.
            SqlError: 54000 if the transaction size limit is exceeded; 53100 if disk access fails.
        """
        is_small = not self._bytes_in_runs  # The writes may then fit into the proposal itself.
        self._end_run()
        transaction, last = self._transaction, b""
        may_pack = self._is_unread and not is_small and transaction.buffer.write_only is not None
        with disk_errors():
            if may_pack and self._sort.is_ascending:
                for packed, (chunk, size, metered) in zip(self._sort.blocks(), self._chunks, strict=True):
                    self._put_packed(chunk._replace(packed=packed), size, metered)
                    yield
                return
            for writes in self._sort.sorted():
                if self._may_collide:
                    keys = [last, *map(_key, writes)]
                    for again in compress(writes, map(eq, keys, keys[1:], strict=False)):
                        raise DuplicateKey(again)
                    last = keys[-1]
                if may_pack and writes:
                    sizes = _sizes_of(writes)
                    self._put_packed(_chunk_of(writes, encode_writes(writes)), sum(sizes), metered_bytes(sizes))
                elif not (self._is_unread and transaction.buffer.put_write_only(transaction.meter, writes)):
                    self._put_readable(writes)
                yield

    def _put_packed(self, chunk: PackedWrites, size: int, metered: int) -> None:
        if not self._transaction.buffer.put_packed(self._transaction.meter, chunk, size, metered):
            self._put_readable(decode_writes(chunk.packed))

    def _put_readable(self, writes: list[Write]) -> None:
        self._transaction.put_new({key: (value, kind) for key, value, kind in writes}, is_private=True)

    def close(self) -> None:
        """Delete the file, if there is one."""
        self._sort.close()


def _sizes_of(writes: list[Write]) -> list[int]:
    return [len(key) + len(value) for key, value, _ in writes]


def _chunk_of(writes: list[Write], packed: bytes) -> PackedWrites:
    """Describe writes to one storage id for the journal, and count all their keys as checked for conflicts.

    Many keys then make a bulk transaction, whose keys no member decodes or keeps for the conflict window. They would
    only be compared with the ranges that SERIALIZABLE transactions have read, and no earlier snapshot can read them.
    """
    _, relations = relations_of([(writes[0][0], b"", kind) for kind in set(map(_kind, writes))], ())
    return PackedWrites(packed, len(writes), len(writes), relations, is_private=True)
