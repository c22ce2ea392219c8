"""What a statement has changed in its session while it ran in a copy of the node, on its way back.

    copy   before = Before(session)      right after the fork, so that both sides agree on it
           …the statement…
           before.reads()                what was read since; also if the statement fails, since its error reveals what it read
           before.claims()               what was claimed since, in packets
           before.writes()               what was written since, in packets
           before.rest(session)          everything else: it is small
    node   Claims.take_again, Transaction.take_writes, Rest.take        the session is as if the statement had run here

A statement that fails sends only its reads: its transaction is rolled back, or goes back to a savepoint, and what happened up to
the fork is known here. One that has met another transaction's claim, and will run again, keeps what it has claimed. Settings and sequences are the node's
all the time (`worker.py` asks for them).

This module and `frontend.transaction.transaction` know each other's parts.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

from frontend.transaction.locks import Claimed
from frontend.transaction.transaction import Write
from storage.local.write_spill import TAKEN_BACK, SpilledWrites, in_memory

if TYPE_CHECKING:
    from frontend.offload.interfaces import PortableSession

PACKET_WRITES = 500
"""So many writes are taken in at once: less than a millisecond."""

_WRITE_BYTES = 200
"""What Python takes for a write, beside its key and its value."""

_PLAIN = ("snapshot", "bytes", "_txid", "dependencies", "catalog_changes", "told")
"""Attributes of a transaction that are small, and sent as they are."""


class Rest(NamedTuple):
    """What has changed, apart from writes.

    Attributes:
        plain: of the transaction, by attribute; None where there is none.
        locks: taken or changed.
        deferred: new checks for COMMIT.
        times: the statement's and the transaction's now(), once asked for.
        random: the state of the session's random source, None if it was not used.
        temporary: files that were closed, and their bytes.
    """

    plain: dict[str, Any] | None
    locks: dict[bytes, int]
    deferred: list[Any]
    times: tuple[int, int]
    random: Any
    temporary: tuple[int, int]

    def take(self, session: PortableSession) -> None:
        """In the node: from now on it is so here."""
        transaction = session.block.transaction
        if transaction is not None and self.plain is not None:
            for oid, version in self.plain.pop("dependencies").items():
                transaction.dependencies.setdefault(oid, version)
            for name, value in self.plain.items():
                setattr(transaction, name, value)
            transaction.locks.update(self.locks)
        session.block.deferred.extend(self.deferred)
        session.context.times = self.times
        if self.random is not None:
            session.context.random.setstate(self.random)
        counts = session.block.counts
        counts.temporary_files += self.temporary[0]
        counts.temporary_bytes += self.temporary[1]


Writes = tuple[dict[bytes, Write], list[bytes], list[tuple[int, bytes, Any]]]
"""New or other values by key; keys that are no longer written; what savepoints need to go back."""


class Before:
    """How a session was when the copy was made."""

    def __init__(self, session: PortableSession) -> None:
        transaction = session.block.transaction
        self._transaction = transaction
        self._deferred_count = len(session.block.deferred)
        self._random = session.context.random.getstate()
        self._temporary = _temporary(session)
        if transaction is not None:
            if isinstance(transaction.writes, SpilledWrites):
                transaction.writes.become_copy()
            self._writes = dict(in_memory(transaction.writes))
            self._bytes = transaction.bytes
            self._locks = dict(transaction.locks)
            # The last one may have been noted, and not yet claimed: `Transaction.put` may be left in between.
            self._claimed_count = max(len(transaction.claimed) - 1, 0)
            self._undo_count = len(transaction._undo or ())
            transaction.reads.clear()  # the node keeps them, and the worker may merge what is in these lists
            transaction.ranges.clear()

    def writes_too_much(self) -> bool:
        """Whether the statement has written more rows since than a transaction keeps in memory, and can still run again. A few large values stay
        here: the node must not make them."""
        transaction = self._transaction
        if transaction is None or transaction.overflow is None or transaction.told:
            return False
        count = len(in_memory(transaction.writes)) - len(self._writes)
        size = transaction.bytes - self._bytes + count * _WRITE_BYTES
        return count > PACKET_WRITES and size > transaction.overflow.memory_bytes_max

    def reads(self) -> tuple[list[bytes], list[tuple[bytes, bytes]]] | None:
        """Return the keys and key ranges that were added to the read set since the fork, or None if there are none."""
        transaction = self._transaction
        if transaction is None or not (transaction.reads or transaction.ranges):
            return None
        return transaction.reads, transaction.ranges

    def claims(self) -> Iterator[list[tuple[Claimed, int]]]:
        """What was claimed since, in order and in pieces, with the strengths of now."""
        transaction = self._transaction
        if transaction is None or transaction.claims is None:
            return
        claimed = transaction.claimed
        for start in range(self._claimed_count, len(claimed), PACKET_WRITES):
            yield transaction.claims.strengths(claimed[start : start + PACKET_WRITES], transaction)

    def writes(self) -> Iterator[Writes]:
        """What was written since, in pieces. One comes too many rather than one too few."""
        transaction = self._transaction
        if transaction is None:
            return
        before, now = self._writes, in_memory(transaction.writes)
        removed = [key for key in before if key not in now]
        removed += [key for key, (_, kind) in now.items() if kind == TAKEN_BACK]
        changed = (
            (key, write) for key, write in now.items() if before.get(key) is not write and write[1] != TAKEN_BACK
        )
        undo = islice(transaction._undo or (), self._undo_count, None)
        while True:
            piece = dict(islice(changed, PACKET_WRITES)), removed, list(islice(undo, PACKET_WRITES))
            if not any(piece):
                return
            yield piece
            removed = []

    def rest(self, session: PortableSession) -> Rest:
        """Everything else that has changed."""
        transaction, context = self._transaction, session.context
        random = context.random.getstate()
        before, now = self._temporary, _temporary(session)
        return Rest(
            None if transaction is None else {name: getattr(transaction, name) for name in _PLAIN},
            {} if transaction is None else _changed(self._locks, transaction.locks),
            session.block.deferred[self._deferred_count :],
            context.times,
            random if random != self._random else None,
            (now[0] - before[0], now[1] - before[1]),
        )


def _temporary(session: PortableSession) -> tuple[int, int]:
    counts = session.block.counts
    return counts.temporary_files, counts.temporary_bytes


def _changed(before: dict[bytes, int], now: dict[bytes, int]) -> dict[bytes, int]:
    return {key: value for key, value in now.items() if before.get(key) != value}
