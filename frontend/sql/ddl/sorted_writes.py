"""New rows and entries, written in the order of their keys.

    some thousand ──sort──▶ run ┐
    some thousand ──sort──▶ run ┼─▶ a piece of each, up to the same key ──sort──▶ Transaction.put_new
    …                           ┘

RocksDB takes keys in order for an eighth of the time that it needs for the same keys in any other one: 0.4 µs instead of 3.3 for an entry of a text. Nothing here sorts more than some
thousand at once, so that others have their turn.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from operator import itemgetter
from typing import TYPE_CHECKING

from frontend.transaction.limits import disk_errors
from frontend.transaction.write_only_buffer import keep_readable, put_unread

if TYPE_CHECKING:
    from frontend.sql.compiler.row_writer import NewWrite
    from frontend.transaction.transaction import Transaction

RUN_LENGTH = 4096
SORTED_MAX = 250_000
"""What is in memory before it is written. The next ones are in an order of their own."""

SORTED_BYTES_MAX = 64 << 20
KEYS_MAX = 1_000_000
"""So many keys are remembered where another one may be the same: some 100 MB."""

_key = itemgetter(0)


class DuplicateKey(Exception):
    """Two of the writes have the same key. `others` are some that were to come at the same time."""

    def __init__(self, write: NewWrite, others: list[NewWrite]) -> None:
        super().__init__()
        self.write = write
        self.others = {key: value for key, value, _ in others}


class SortedWrites:
    """Collects writes of keys that nobody else can know, and puts them into a transaction.

    Args:
        is_unread: the statement does not read them again (`frontend.transaction.write_only_buffer`).
        may_collide: two of them may have the same key.
    """

    def __init__(self, transaction: Transaction, *, is_unread: bool = False, may_collide: bool = True) -> None:
        self._transaction = transaction
        self._is_unread = is_unread
        self._may_collide = may_collide
        self._runs: list[list[NewWrite]] = []
        self._run: list[NewWrite] = []
        self._count = self._bytes = 0
        self._written_count = 0
        self._greatest = b""  # of what was written
        # What others may still collide with, and nobody reads. None while each group has come behind those before, as rows do that are in the order of the new key.
        self._unread_keys: set[bytes] | None = None

    def add(self, writes: list[NewWrite]) -> Iterator[None]:
        """Take some hundred more; yields where it has worked for a while.

        Raises:
            DuplicateKey: a key is there already.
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
        """Write what has been taken; likewise."""
        self._end_run()
        runs, self._runs = self._runs, []
        places = [0] * len(runs)
        step = min(max(1, self._count // RUN_LENGTH), RUN_LENGTH)
        keys = sorted([key for run in runs for key, _, _ in run[::step]])
        count, self._count, self._bytes = self._count, 0, 0
        greatest = self._greatest
        for bound in (*keys[RUN_LENGTH // step :: RUN_LENGTH // step], None):
            piece: list[NewWrite] = []
            for number, run in enumerate(runs):
                place = places[number]
                end = places[number] = len(run) if bound is None else bisect_left(run, (bound,), place)
                piece += run[place:end]
            piece.sort(key=_key)  # what is sorted in parts is merged
            if piece:
                if self._may_collide:
                    if piece[0][0] <= self._greatest:
                        yield from self._know_keys()
                    self._check(piece)
                self._put(piece, is_last=is_last)
                greatest = max(greatest, piece[-1][0])
            yield
        self._written_count += count
        self._greatest = greatest

    def _know_keys(self) -> Iterator[None]:
        """Have all keys where `_check` finds them."""
        unread = self._transaction.unread
        if unread is None or not self._is_unread:
            return  # the transaction knows them
        if self._written_count > KEYS_MAX:
            self._is_unread = False
            self._unread_keys = None
            yield from keep_readable(self._transaction)
        elif self._unread_keys is None:
            self._unread_keys = set()
            with disk_errors():
                for writes in unread.written():
                    self._unread_keys.update([key for key, _, _ in writes])
                    yield

    def _check(self, piece: list[NewWrite]) -> None:
        keys = {key for key, _, _ in piece}
        again = None
        if len(keys) < len(piece):
            again = next(write for write, other in zip(piece[1:], piece, strict=False) if write[0] == other[0])
        elif piece[0][0] <= self._greatest:
            unread, written = self._unread_keys or (), self._transaction.writes
            if not (keys.isdisjoint(unread) and written.keys().isdisjoint(keys)):
                again = next(write for write in piece if write[0] in unread or write[0] in written)
        if again is not None:
            raise DuplicateKey(again, piece)

    def _put(self, piece: list[NewWrite], *, is_last: bool) -> None:
        transaction = self._transaction
        if not (self._is_unread and put_unread(transaction, piece)):
            transaction.put_new({key: (value, kind) for key, value, kind in piece}, is_private=True)
        elif self._unread_keys is not None and not is_last:
            self._unread_keys.update([key for key, _, _ in piece])
