"""Incremental release of a large transaction's write buffer and locks.

Freeing a million entries in one step would block the event loop for 100 ms or more.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Iterable
from time import perf_counter
from typing import Any

from frontend.locks.table import LockTable
from frontend.transaction.transaction import Transaction
from journal.pacing import OTHERS_SHARE
from storage.local.write_spill import SpilledWrites, in_memory

LARGE_BYTES = 4 << 20
"""Write buffer size above which incremental release is worthwhile."""

LOCKS_PER_ITERATION = 10_000
"""Locks released per event loop iteration, which takes 1 to 2 ms."""

_GARBAGE_SECONDS = 1.0

ROWS_PER_ITERATION = 2_000
"""Rows freed per event loop iteration. This takes 1 to 4 ms, as rows become scattered in memory over time."""


class IncrementalRelease:
    """Frees the writes of an ended transaction incrementally, unless it is still in use (by a WITH HOLD cursor)."""

    __slots__ = ("_loop", "_transaction", "_writes")

    def __init__(self, transaction: Transaction) -> None:
        self._loop = asyncio.get_running_loop()
        self._transaction: Transaction | None = transaction
        self._writes = transaction.buffer.writes
        self._loop.call_soon(self._begin)

    def _begin(self) -> None:
        # Two references are expected: this attribute and the argument. The caller that ended the transaction has
        # returned by now.
        is_last = sys.getrefcount(self._transaction) == 2
        self._transaction = None
        if is_last:
            if isinstance(self._writes, SpilledWrites):
                self._writes.close()
            _empty(self._loop, in_memory(self._writes))
        elif isinstance(self._writes, SpilledWrites):
            # A statement's exception may still reference the transaction, keeping its files until the next garbage
            # collection.
            self._loop.call_later(_GARBAGE_SECONDS, gc.collect)


def release_locks(transaction: Transaction) -> None:
    """Release the locks of an ended transaction, newest first. Hot path.

    A large number of locks is released over several event loop iterations, so their waiters wait slightly longer.
    """
    row_locks = transaction.lock_manager
    assert row_locks is not None
    if len(transaction.locked_keys) <= LOCKS_PER_ITERATION:
        row_locks.release(transaction)
    else:
        row_locks.ended.add(transaction)
        _release_some(row_locks, transaction)


def _release_some(row_locks: LockTable, transaction: Transaction) -> None:
    row_locks.release(transaction, max(len(transaction.locked_keys) - LOCKS_PER_ITERATION, 0))
    if transaction.locked_keys:
        asyncio.get_running_loop().call_soon(_release_some, row_locks, transaction)
        return
    row_locks.ended.discard(transaction)

    # A dict keeps its largest table, which has 50 bytes for each lock, until it is cleared.
    if len(row_locks.held) <= LOCKS_PER_ITERATION:
        remaining = [*row_locks.held.items()]
        row_locks.held.clear()
        row_locks.held.update(remaining)


def free_temporary_rows(tables: Iterable[dict[bytes, Any]]) -> None:
    """Free the rows of large temporary tables incrementally, once they are no longer in use."""
    for rows in tables:
        if len(rows) > ROWS_PER_ITERATION:
            _empty(asyncio.get_running_loop(), rows)


def _empty(loop: asyncio.AbstractEventLoop, writes: dict[bytes, Any]) -> None:
    began = perf_counter()
    for _ in range(min(len(writes), ROWS_PER_ITERATION)):
        writes.popitem()
    if writes:
        loop.call_later(OTHERS_SHARE * (perf_counter() - began), _empty, loop, writes)
