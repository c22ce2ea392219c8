"""Transfer of the session state that a statement changed in a forked worker back to the node.

    worker  before = ForkBaseline(session)   right after the fork, so that both sides agree on the baseline
            …the statement runs…
            before.reads()                   new reads; also sent on failure, because an error reveals what was read
            before.acquired_locks()          new locks, in batches
            before.writes()                  new writes, in batches
            before.rest(session)             all other changes, which are small
    node    LockTable.take_from_worker, WriteBuffer.take_writes, and SessionChanges.apply update the session

Afterwards the session is in the same state as if the statement had run in the node.

A failed statement sends only its reads: its transaction is rolled back, entirely or to a savepoint, and the node
already knows everything up to the fork. A statement that hit a lock conflict and will be retried keeps the locks that
it acquired. Settings and sequences always stay in the node, where the worker accesses them by request
(`frontend.offload.worker`).

This module is deliberately coupled to the internals of `Transaction` and `WriteBuffer`.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

from frontend.locks.table import KEY_SHARE, LockKey, strength_of
from frontend.transaction.transaction import Transaction
from frontend.transaction.write_buffer import Write
from storage.local.write_spill import ROLLED_BACK, SpilledWrites, in_memory

if TYPE_CHECKING:
    from frontend.offload.interfaces import OffloadSessionState

PACKET_WRITES = 500
"""The number of writes per batch. The node merges a batch in less than a millisecond."""

_WRITE_BYTES = 200
"""Python's memory overhead for a write, excluding its key and value."""

_PLAIN = ("snapshot", "assigned_id", "dependencies", "catalog_changes", "results_sent", "relied_on")
"""The small attributes of a transaction, which are sent unchanged."""


class SessionChanges(NamedTuple):
    """The changes that a worker made to its session, other than reads, writes, and lock table entries.

    Attributes:
        plain: The transaction's small attributes by name, or None if there is no transaction.
        tables_read: See `frontend.transaction.schema_checks.SchemaChecks.read`.
        buffer_bytes: The size of the write buffer.
        locks: New or changed row locks that COMMIT checks.
        upgrades: See `ForkBaseline._upgrades`. The node must take these locks again, after `apply`.
        deferred: New deferred checks for COMMIT.
        times: The statement and transaction timestamps, if they have been requested.
        random: The state of the session's random number generator, or None if it was not used.
        temporary: The number and total bytes of the temporary files that were closed.
    """

    plain: dict[str, Any] | None
    tables_read: set[int]
    buffer_bytes: int
    locks: dict[bytes, int]
    upgrades: list[tuple[LockKey, int]]
    deferred: list[Any]
    times: tuple[int, int]
    random: Any
    temporary: tuple[int, int]

    def apply(self, session: OffloadSessionState) -> None:
        """Apply these changes to the session in the node."""
        transaction = session.block.transaction
        if transaction is not None and self.plain is not None:
            for oid, version in self.plain.pop("dependencies").items():
                transaction.dependencies.setdefault(oid, version)
            for name, value in self.plain.items():
                setattr(transaction, name, value)
            if transaction.schema_checks is not None:
                transaction.schema_checks.read |= self.tables_read
            transaction.buffer.bytes = self.buffer_bytes
            transaction.buffer.locks.update(self.locks)
        session.block.constraints.pending.extend(self.deferred)
        session.context.statement_us, session.context.transaction_us = self.times
        if self.random is not None:
            session.context.random.setstate(self.random)
        counts = session.block.counts
        counts.temporary_files += self.temporary[0]
        counts.temporary_bytes += self.temporary[1]


Writes = tuple[dict[bytes, Write], list[bytes], list[tuple[int, bytes, Any]]]
"""A batch of writes: (new or changed values by key, keys removed from the buffer, undo entries for savepoints)."""


class ForkBaseline:
    """A session's state at the time of the fork, from which the worker computes its changes."""

    def __init__(self, session: OffloadSessionState, transaction: Transaction | None) -> None:
        self._transaction = transaction
        self._deferred_count = len(session.block.constraints.pending)
        self._random = session.context.random.getstate()
        self._temporary = _temporary(session)
        if transaction is not None:
            if isinstance(transaction.buffer.writes, SpilledWrites):
                transaction.buffer.writes.become_worker()
            self._writes = dict(in_memory(transaction.buffer.writes))
            self._bytes = transaction.buffer.bytes
            self._locks = dict(transaction.buffer.locks)
            # Include the last key: `Transaction.put` may be offloaded after recording a key but before locking it.
            self._locked_count = max(len(transaction.locked_keys) - 1, 0)
            self._undo_count = len(transaction.buffer.undo or ())
            transaction.reads.keys.clear()  # The node keeps the earlier reads, and the worker may coarsen these lists.
            transaction.reads.ranges.clear()

    def writes_too_much(self) -> bool:
        """Check whether the statement should restart in the node, which can spill its writes to disk.

        This is the case if it has written more since the fork than a transaction keeps in memory, and can still be
        retried. A statement that writes only a few large values stays in the worker, because the node must not build
        them.
        """
        transaction = self._transaction
        if transaction is None or transaction.buffer.overflow is None or transaction.results_sent:
            return False
        count = len(in_memory(transaction.buffer.writes)) - len(self._writes)
        size = transaction.buffer.bytes - self._bytes + count * _WRITE_BYTES
        return count > PACKET_WRITES and size > transaction.buffer.overflow.memory_bytes_max

    def reads(self) -> tuple[list[bytes], list[tuple[bytes, bytes]]] | None:
        """Return the keys and key ranges added to the read set since the fork, or None if there are none."""
        transaction = self._transaction
        if transaction is None or not (transaction.reads.keys or transaction.reads.ranges):
            return None
        return transaction.reads.keys, transaction.reads.ranges

    def acquired_locks(self) -> Iterator[list[tuple[LockKey, int]]]:
        """Yield batches of (key, current strength) for the locks acquired since the fork, in order."""
        transaction = self._transaction
        if transaction is None or transaction.lock_manager is None:
            return
        yield from transaction.lock_manager.taken_since(self._locked_count, transaction, PACKET_WRITES)

    def _upgrades(self) -> list[tuple[LockKey, int]]:
        """Return (key, strength) for the rows that were locked before the fork, and have been locked or written since.

        The strength of a lock follows from the write buffer. Until the node has merged that, it sees the weaker lock,
        and may grant a conflicting one to another transaction.
        """
        transaction = self._transaction
        if transaction is None or not transaction.takes_locks:
            return []
        locks, writes = transaction.buffer.locks, in_memory(transaction.buffer.writes)
        listed = transaction.locked_keys
        earlier = listed[: self._locked_count + 1]
        if not isinstance(listed, list):
            touched = [
                *_changed(self._locks, locks),
                *[key for key in writes if writes[key] is not self._writes.get(key)],
            ]
            earlier += filter(listed.is_on_disk, touched)

        changed = [
            (key, strength_of(transaction, key))
            for key in earlier
            if isinstance(key, bytes)
            and (locks.get(key) != self._locks.get(key) or writes.get(key) is not self._writes.get(key))
        ]
        return [(key, strength) for key, strength in changed if strength > KEY_SHARE]

    def writes(self) -> Iterator[Writes]:
        """Yield batches of the writes made since the fork. A write may be sent redundantly, but is never omitted."""
        transaction = self._transaction
        if transaction is None:
            return
        before, now = self._writes, in_memory(transaction.buffer.writes)
        removed = [key for key in before if key not in now]
        removed += [key for key, (_, kind) in now.items() if kind == ROLLED_BACK]
        changed = (
            (key, write) for key, write in now.items() if before.get(key) is not write and write[1] != ROLLED_BACK
        )
        undo = islice(transaction.buffer.undo or (), self._undo_count, None)
        while entries := list(islice(undo, PACKET_WRITES)):  # First, so that a merge that fails can be rolled back.
            yield {}, [], entries
        while (some := dict(islice(changed, PACKET_WRITES))) or removed:
            yield some, removed, []
            removed = []

    def rest(self, session: OffloadSessionState) -> SessionChanges:
        """Return the session's changes since the fork, other than reads, writes, and lock table entries."""
        transaction, context = self._transaction, session.context
        random = context.random.getstate()
        before, now = self._temporary, _temporary(session)
        return SessionChanges(
            None
            if transaction is None
            else {name: getattr(transaction, name) for name in _PLAIN + transaction.TRANSFERRED},
            set() if transaction is None or transaction.schema_checks is None else transaction.schema_checks.read,
            0 if transaction is None else transaction.buffer.bytes,
            {} if transaction is None else _changed(self._locks, transaction.buffer.locks),
            self._upgrades(),
            session.block.constraints.pending[self._deferred_count :],
            (context.statement_us, context.transaction_us),
            random if random != self._random else None,
            (now[0] - before[0], now[1] - before[1]),
        )


def _temporary(session: OffloadSessionState) -> tuple[int, int]:
    counts = session.block.counts
    return counts.temporary_files, counts.temporary_bytes


def _changed(before: dict[bytes, int], now: dict[bytes, int]) -> dict[bytes, int]:
    return {key: value for key, value in now.items() if before.get(key) != value}
