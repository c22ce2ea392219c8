"""Writes new rows and index entries in key order.

    a few thousand ──sort──▶ run ┐
    a few thousand ──sort──▶ run ┼─▶ a chunk of each run, up to the same key ──sort──▶ Transaction.put_new
    …                            ┘

RocksDB accepts sorted keys in an eighth of the time that it needs for the same keys in any other order: 0.4 µs instead
of 3.3 µs for an index entry on text. No step sorts more than a few thousand keys, so that other sessions can run in
between.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from operator import itemgetter
from typing import TYPE_CHECKING

from frontend.transaction.limits import disk_errors
from frontend.transaction.write_only_buffer import make_readable, put_write_only

if TYPE_CHECKING:
    from frontend.sql.compiler.row_writer import NewWrite
    from frontend.transaction.transaction import Transaction

RUN_LENGTH = 4096
SORTED_MAX = 250_000
"""Maximum number of writes buffered in memory before a flush. Each flushed group is sorted separately."""

SORTED_BYTES_MAX = 64 << 20
KEYS_MAX = 1_000_000
"""Maximum number of keys held in memory for duplicate detection: about 100 MB."""

_key = itemgetter(0)


class DuplicateKey(Exception):
    """Two writes have the same key. `others` maps key to value for the writes in the same chunk."""

    def __init__(self, write: NewWrite, others: list[NewWrite]) -> None:
        super().__init__()
        self.write = write
        self.others = {key: value for key, value, _ in others}


class SortedWrites:
    """Collects writes to keys that no other transaction can see, and adds them to a transaction in key order.

    Args:
        is_unread: The statement does not read the writes again (`frontend.transaction.write_only_buffer`).
        may_collide: Two writes may have the same key, so duplicates must be detected.
    """

    def __init__(self, transaction: Transaction, *, is_unread: bool = False, may_collide: bool = True) -> None:
        self._transaction = transaction
        self._is_unread = is_unread
        self._may_collide = may_collide
        self._runs: list[list[NewWrite]] = []
        self._run: list[NewWrite] = []
        self._count = self._bytes = 0
        self._written_count = 0
        self._greatest = b""  # The greatest key written so far.
        # Keys in the write-only buffer that later writes may collide with. None as long as each group sorts after all
        # earlier groups, as when the rows are already in the order of the new key.
        self._unread_keys: set[bytes] | None = None

    def add(self, writes: list[NewWrite]) -> Iterator[None]:
        """Add a few hundred writes. Yield periodically so that other sessions can run.

        Raises:
            DuplicateKey: A key has already been written.
        """
        self._run += writes
        self._bytes += sum([len(value) for _, value, _ in writes])
        if len(self._run) >= RUN_LENGTH:
            self._end_run()
            if self._count >= SORTED_MAX or self._bytes >= SORTED_BYTES_MAX:
                yield from self.write(is_last=False)

    def _end_run(self) -> None:
        self._run.sort(key=_key)
        self._runs.append(self._run)
        self._count += len(self._run)
        self._run = []

    def write(self, *, is_last: bool = True) -> Iterator[None]:
        """Add the buffered writes to the transaction in key order. Yield periodically so that other sessions can run.

        Args:
            is_last: No more writes will follow, so these keys need not be remembered for duplicate detection.

        Raises:
            DuplicateKey: A key has already been written.
        """
        self._end_run()
        runs, self._runs = self._runs, []
        places = [0] * len(runs)
        step = min(max(1, self._count // RUN_LENGTH), RUN_LENGTH)
        keys = sorted([key for run in runs for key, _, _ in run[::step]])
        count, self._count, self._bytes = self._count, 0, 0
        greatest = self._greatest
        for bound in (*keys[RUN_LENGTH // step :: RUN_LENGTH // step], None):
            chunk: list[NewWrite] = []
            for number, run in enumerate(runs):
                place = places[number]
                end = places[number] = len(run) if bound is None else bisect_left(run, (bound,), place)
                chunk += run[place:end]
            chunk.sort(key=_key)  # The parts are already sorted, so this is a merge.
            if chunk:
                if self._may_collide:
                    if chunk[0][0] <= self._greatest:
                        yield from self._load_written_keys()
                    self._check(chunk)
                self._put(chunk, is_last=is_last)
                greatest = max(greatest, chunk[-1][0])
            yield
        self._written_count += count
        self._greatest = greatest

    def _load_written_keys(self) -> Iterator[None]:
        """Make all keys written so far visible to `_check`."""
        unread = self._transaction.write_only
        if unread is None or not self._is_unread:
            return  # The keys are in the transaction's write buffer.
        if self._written_count > KEYS_MAX:
            self._is_unread = False
            self._unread_keys = None
            yield from make_readable(self._transaction)
        elif self._unread_keys is None:
            self._unread_keys = set()
            with disk_errors():
                for writes in unread.written():
                    self._unread_keys.update([key for key, _, _ in writes])
                    yield

    def _check(self, chunk: list[NewWrite]) -> None:
        keys = {key for key, _, _ in chunk}
        again = None
        if len(keys) < len(chunk):
            again = next(write for write, other in zip(chunk[1:], chunk, strict=False) if write[0] == other[0])
        elif chunk[0][0] <= self._greatest:
            unread, written = self._unread_keys or (), self._transaction.writes
            if not (keys.isdisjoint(unread) and written.keys().isdisjoint(keys)):
                again = next(write for write in chunk if write[0] in unread or write[0] in written)
        if again is not None:
            raise DuplicateKey(again, chunk)

    def _put(self, chunk: list[NewWrite], *, is_last: bool) -> None:
        transaction = self._transaction
        if not (self._is_unread and put_write_only(transaction, chunk)):
            transaction.put_new({key: (value, kind) for key, value, kind in chunk}, is_private=True)
        elif self._unread_keys is not None and not is_last:
            self._unread_keys.update([key for key, _, _ in chunk])
