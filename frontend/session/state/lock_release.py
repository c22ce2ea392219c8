"""Letting go of a large transaction's writes and claims, a few at a time.

To free a million of them at once takes a tenth of a second and more, in which nobody is served.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Iterable
from time import perf_counter
from typing import Any

from frontend.transaction.locks import Claims
from frontend.transaction.transaction import Transaction
from journal.pacing import OTHERS_SHARE
from storage.local.write_spill import SpilledWrites, in_memory

LARGE_BYTES = 4 << 20
"""From here on it is worth the trouble."""

WRITES_PER_TURN = 10_000
"""Claims: one to two milliseconds."""

_GARBAGE_SECONDS = 1.0

FREED_PER_TURN = 2_000
"""Rows, which are anywhere in memory after a while: one to four milliseconds."""


class Release:
    """Holds a transaction that has ended, until it is empty or somebody else turns out to need it (a cursor WITH HOLD)."""

    __slots__ = ("_loop", "_transaction", "_writes")

    def __init__(self, transaction: Transaction) -> None:
        self._loop = asyncio.get_running_loop()
        self._transaction: Transaction | None = transaction
        self._writes = transaction.writes
        self._loop.call_soon(self._begin)

    def _begin(self) -> None:
        # This attribute, and the argument: the caller that has ended the transaction has returned by now.
        is_last = sys.getrefcount(self._transaction) == 2
        self._transaction = None
        if is_last:
            if isinstance(self._writes, SpilledWrites):
                self._writes.close()
            _empty(self._loop, in_memory(self._writes))
        elif isinstance(self._writes, SpilledWrites):
            # An error that a statement has met may have it still, and its files would be there until somebody looks.
            self._loop.call_later(_GARBAGE_SECONDS, gc.collect)


def release_claims(claims: Claims, transaction: Transaction) -> None:
    """Let go of what a transaction that has ended has claimed, the last first. Who waits for one of very many waits a little longer. HOT."""
    count = len(transaction.claimed)
    if count <= WRITES_PER_TURN:
        claims.release(transaction)
        return
    claims.release(transaction, count - WRITES_PER_TURN)
    asyncio.get_running_loop().call_soon(release_claims, claims, transaction)


def let_go(tables: Iterable[dict[bytes, Any]]) -> None:
    """The same for rows of temporary tables that nobody reads any more."""
    for rows in tables:
        if len(rows) > FREED_PER_TURN:
            _empty(asyncio.get_running_loop(), rows)


def _empty(loop: asyncio.AbstractEventLoop, writes: dict[bytes, Any]) -> None:
    began = perf_counter()
    for _ in range(min(len(writes), FREED_PER_TURN)):
        writes.popitem()
    if writes:
        loop.call_later(OTHERS_SHARE * (perf_counter() - began), _empty, loop, writes)
