"""What a transaction asks of its lock table (`frontend.locks.table`) apart from locking single rows.

These functions keep the transaction's conflict checks consistent with the locks that it holds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.locks import table as locking
from frontend.locks.modes import ACCESS_EXCLUSIVE
from frontend.locks.table import LOCKS_MAX, STRENGTH_OF_KIND, STRENGTH_OF_LOCK, LockConflict, LockKey, LockTable
from frontend.transaction.schema_checks import SchemaChecks
from frontend.transaction.write_buffer import Write
from journal.event import FIRST_TABLE, RELATION_BYTES, LockStrength
from storage.encoding.keys import PREFIX_LENGTH
from storage.store import NEWEST

if TYPE_CHECKING:
    from frontend.transaction.transaction import Transaction

_KEYS_PER_STEP = 500
_NO_WRITE = b"", -1


def is_outdated(transaction: Transaction, key: bytes, strength: int) -> bool:
    """Check whether a stored key has been removed since the snapshot or, if `strength` is SHARE, changed at all."""
    store = transaction.store
    if strength == locking.SHARE:
        return store.changed((key,), transaction.snapshot, NEWEST)
    return store.get(key, NEWEST) is None


def reject_outdated_violation(transaction: Transaction | None, error: SqlError, catch_up: Callable[[], None]) -> None:
    """Raise 40001 if `error` is a constraint violation by a row that is outdated, and the snapshot cannot advance.

    PostgreSQL checks constraints against the latest rows at every isolation level. `catch_up` waits for those.
    """
    key = error.violating_key
    if transaction is None or key is None or transaction.is_read_committed or key in transaction.writes:
        return
    if transaction.store.get(key, transaction.snapshot) is not None:
        catch_up()
        if is_outdated(transaction, key, locking.KEY_SHARE if error.sqlstate == "23505" else locking.SHARE):
            raise locking.concurrent_update()


def check_relied_on(transaction: Transaction) -> Iterator[None]:
    """Check the keys because of which the statement has skipped inserts, yielding after each batch.

    Raises:
        LockConflict: One of them is outdated. It names all of them, so that a steady stream of deletions cannot make
            a long statement start over for ever.
    """
    relied_on = transaction.relied_on or {}
    keys = list(relied_on)
    for start in range(0, len(keys), _KEYS_PER_STEP):
        if start:
            yield
        batch = keys[start : start + _KEYS_PER_STEP]
        for key in batch if transaction.store.changed(batch, transaction.snapshot, NEWEST) else ():
            if is_outdated(transaction, key, relied_on[key]):
                conflict = LockConflict(key, locking.UPDATE)
                conflict.then = list(relied_on.items())
                raise conflict


def blocking_lock_for(transaction: Transaction, key: bytes, sqlstate: str = "23503") -> LockConflict | None:
    """Check whether a unique, exclusion or foreign key violation on `key` is final.

    Return the lock to wait for if another transaction is deleting the row, or has inserted or deleted it since the
    snapshot; otherwise None. A foreign key check also waits for a transaction that has only locked the row. Except for
    a unique key, an update since the snapshot can end the violation too.
    """
    if not transaction.takes_locks:
        return None
    assert transaction.lock_manager is not None
    is_duplicate = sqlstate != "23503"
    was_there = transaction.store.get(key, transaction.snapshot) is not None
    if was_there:
        transaction.lock_manager.probe(key, transaction, locking.KEY_SHARE, if_written=is_duplicate)
    holders = transaction.lock_manager.blockers(key, transaction, locking.KEY_SHARE) if was_there else []
    if any(not is_duplicate or key in holder.writes for holder in holders):
        return LockConflict(key, locking.KEY_SHARE)
    is_there = transaction.store.get(key, NEWEST) is not None
    if is_there != was_there:
        return LockConflict(key, locking.LOOK)
    is_updated = is_there and sqlstate != "23505" and is_outdated(transaction, key, locking.SHARE)
    return LockConflict(key, locking.SHARE) if is_updated else None


def confirm_locks(transaction: Transaction) -> None:
    """Wait until the other nodes, if there are any, have agreed to all requested locks. Call this in a task.

    Raises:
        LockConflict: Another transaction holds a conflicting lock.
    """
    if transaction.lock_manager is not None:
        transaction.lock_manager.confirm(transaction)


def has_locked_outdated_row(transaction: Transaction, start: int, snapshot: int) -> bool:
    """Check whether a lock after the first `start`, other than a KEY SHARE, is on a row changed since `snapshot`."""
    if (table := transaction.lock_manager) is None:
        return False
    keys = [
        key
        for key in transaction.locked_keys[start:]
        if isinstance(key, bytes)
        and (table.held.get(key) is transaction or table.shares.get(key, {}).get(transaction) == locking.SHARE)
    ]
    return bool(keys) and transaction.store.changed(keys, snapshot, NEWEST)


def checks_for_locks(transaction: Transaction, start: int) -> dict[bytes, int]:
    """Return a LockStrength for each row lock after the first `start`, which conflicts with all that the lock does.

    Spilled locks are left out.
    """
    table = transaction.lock_manager
    assert table is not None
    checks: dict[bytes, int] = {}
    for key in transaction.locked_keys[start:]:
        if not isinstance(key, bytes):
            continue
        if table.held.get(key) is transaction:
            checks[key] = LockStrength.EXCLUSIVE
        elif shared := table.shares.get(key, {}).get(transaction):
            checks[key] = LockStrength.SHARE if shared == locking.SHARE else LockStrength.KEY_SHARE
    return checks


def ddl_locks(transaction: Transaction) -> list[tuple[int, int]]:
    """Return the (OID, mode) of each lock that the transaction's DDL needs."""
    checks = transaction.schema_checks or SchemaChecks()
    others = [(oid, ACCESS_EXCLUSIVE) for oid in checks.without_ddl_lock(transaction.catalog_changes)]
    return [(lock.oid, lock.mode) for lock in checks.locks if lock.is_ddl] + others


def release_unneeded(transaction: Transaction, keys: Iterable[LockKey]) -> None:
    """Release locks that a statement waited for but has not used, on index entries and on rows that no longer exist.

    Other transactions then do not have to wait for this one on those keys.
    """
    assert transaction.lock_manager is not None
    for key in keys:
        if not isinstance(key, bytes) or key in transaction.buffer.writes or key in transaction.buffer.locks:
            continue
        is_entry = key >= FIRST_TABLE and any(key[RELATION_BYTES:PREFIX_LENGTH])
        if is_entry or transaction.store.get(key, transaction.snapshot) is None:
            transaction.lock_manager.drop(key, transaction)


def release_entries_of(transaction: Transaction, row_key: LockKey, keys: Iterable[LockKey]) -> None:
    """Release the unneeded locks among `keys` on a row's unique index entries, before a wait for that row.

    An insert can be granted an entry that another row has taken meanwhile. The holder of that row may need the entry.
    """
    if isinstance(row_key, bytes):
        table, suffix = row_key[:RELATION_BYTES], row_key[PREFIX_LENGTH:]
        entries = [key for key in keys if isinstance(key, bytes) and key.startswith(table)]
        release_unneeded(transaction, [key for key in entries if transaction.store.get(key, NEWEST) == suffix])


def _first_spilled_lock(table: LockTable, writes: Iterable[bytes]) -> list[bytes]:
    """Return the first of the written keys on which an open transaction has a spilled lock, if there is one."""
    holders = [locks for owner, locks in table.spilled.items() if owner not in table.ended]
    return [*islice((key for locks in holders for key in filter(locks.is_on_disk, writes)), 1)]


def lock_for_commit(transaction: Transaction) -> None:
    """Acquire row locks for an optimistic transaction that is about to be proposed.

    The transaction never waits: it fails if a lock is taken. Once it has the locks, READ COMMITTED transactions
    wait for its verdict. Other nodes of the region may still have to `confirm` them. Other regions are not asked.

    Raises:
        LockConflict: Another transaction holds a conflicting lock. The client receives 40001.
    """
    lock_manager = transaction.lock_manager
    if lock_manager is None or transaction.is_read_committed:
        return
    strengths, buffer = STRENGTH_OF_KIND, transaction.buffer
    writes: Iterable[tuple[LockKey, Write]] = buffer.writes.items()
    if len(buffer.writes) > LOCKS_MAX:  # Scanning the lock table is cheaper than scanning the writes.
        others = {*lock_manager.held, *lock_manager.shares, *_first_spilled_lock(lock_manager, buffer.writes)}
        writes = [(key, buffer.writes[key]) for key in others if isinstance(key, bytes) and key in buffer.writes]
    wanted = [(key, strengths[kind]) for key, (_, kind) in writes if strengths[kind]]
    wanted += [(key, STRENGTH_OF_LOCK[strength]) for key, strength in buffer.locks.items()]
    if transaction.catalog_changes:
        wanted += ddl_locks(transaction)
    wanted += [(oid, locking.KEY_SHARE) for oid in transaction.dependencies if oid >= 0]
    keeps = len(buffer.writes) + len(buffer.locks) <= LOCKS_MAX
    for ended in lock_manager.ended:  # Its client may have been told that it has ended, so it must not conflict.
        if any(lock_manager.has(key, ended) for key, _ in wanted):
            lock_manager.release(ended)
    for key, strength in wanted:
        request = strength
        if lock_manager.is_partial:
            is_new = isinstance(key, bytes) and buffer.writes.get(key, _NO_WRITE)[1] in locking.NEW_KINDS
            request |= locking.NEAR | (locking.NEW if is_new else 0)
        if keeps:
            is_free = lock_manager.take(key, transaction, request)
        else:
            lock_manager.probe(key, transaction, request)
            is_free = not lock_manager.blockers(key, transaction, strength)
        if not is_free:
            raise LockConflict(key, request)
