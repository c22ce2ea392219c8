"""Taking the table locks of DDL and LOCK TABLE, and recording what the transaction's statements use.

`frontend.transaction.schema_checks` turns both into conflict checks.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.evaluation.context import plain_context
from frontend.locks.modes import ACCESS_EXCLUSIVE, BLOCKS_ALL_DDL, BLOCKS_WRITERS, CONFLICTS, ROW_EXCLUSIVE, SHARE
from frontend.locks.table import MustRetry
from frontend.sql.ddl.draft import object_key
from frontend.sql.system_catalog.updatability import is_updatable
from frontend.transaction.schema_checks import SchemaChecks, TableLock, row_range
from frontend.transaction.transaction import EXCLUSIVE, KEY_SHARE
from journal.event import RELATION_BYTES, LockStrength
from storage.catalog.catalog import Catalog
from storage.catalog.objects import CatalogObject, Table, View, is_temporary
from storage.catalog.partitions import with_descendants

if TYPE_CHECKING:
    from frontend.services.plans.plan_cache import PlannedStatement
    from frontend.session.state.context import SessionContext
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.transaction.transaction import Transaction

_OPERATIONS = ("DELETE", "INSERT", "UPDATE")
_LOCK_PREFIX = object_key(0)
"""Begins keys that are only locked, and never written."""


def checks_of(block: TransactionBlock) -> SchemaChecks:
    """Return the transaction's schema checks. Under READ COMMITTED, the first call starts recording what it reads."""
    transaction = block.current()
    if transaction.schema_checks is None:
        transaction.schema_checks = SchemaChecks()
        used = map(block.catalog.objects.get, transaction.dependencies)
        transaction.schema_checks.read.update([each.storage for each in used if isinstance(each, Table)])
    return transaction.schema_checks


def take_locks(
    block: TransactionBlock, relations: Iterable[CatalogObject], mode: int, *, is_ddl: bool, waits: bool = True
) -> list[TableLock]:
    """Lock relations until the transaction ends. Call this in an attempt of a statement, before it reads them.

    Return the locks, for `SchemaChecks.add_locks`. The DDL of an optimistic transaction takes none before COMMIT.

    Raises:
        LockConflict: The statement must wait, or needs a snapshot that includes the commits of the previous holders.
            It keeps its locks, so each causes at most one retry.
        SqlError: 55P03 instead of waiting, unless `waits`.
    """
    transaction, committed = block.current(), block.snapshot_catalog.objects
    shared = [committed[each.oid] for each in relations if each.oid in committed and not is_temporary(each.oid)]
    locks = [
        TableLock(each.oid, mode, each.storage if isinstance(each, Table) and mode in BLOCKS_WRITERS else 0, is_ddl)
        for each in shared
    ]
    table = transaction.lock_manager
    if table is not None and (transaction.takes_locks or not is_ddl):
        new = [lock for lock in locks if not _is_implied(lock, table.modes_of(lock.oid, transaction))]
        for lock in new:
            if waits:
                table.require(lock.oid, transaction, mode)
            elif not table.take_nowait(lock.oid, transaction, mode):
                raise not_available(committed[lock.oid].name)
        if new:
            table.confirm(transaction)
            ranges = [row_range(lock.storage) for lock in new if lock.storage]
            may_retry = transaction.takes_locks and not transaction.results_sent
            if may_retry and block.has_missed({}, ranges, {lock.dependency: 0 for lock in new}):
                raise MustRetry
    return locks


def checks_below(catalog: Catalog, locks: list[TableLock]) -> list[TableLock]:
    """Repeat each ACCESS EXCLUSIVE lock for the rows that can be written through its view or parent table.

    An event does not show through which relation a row was written, so direct writes conflict too. A transaction whose
    locks reach all writers therefore does without these checks.
    """
    found = []
    for lock in locks:
        reached = [lock.oid] if lock.mode == ACCESS_EXCLUSIVE else []
        for item in map(catalog.objects.get, reached):  # The list grows.
            if isinstance(item, Table):
                found += [lock._replace(storage=each.storage) for each in with_descendants(catalog, item)]
            elif isinstance(item, View) and (
                item.triggers or any(is_updatable(plain_context(catalog), item, each, True) for each in _OPERATIONS)
            ):
                reached += [oid for oid in item.depends_on if oid not in reached]
    return found


def _is_implied(lock: TableLock, held: list[int]) -> bool:
    """Check whether a lock adds nothing. As in PostgreSQL, pg_locks shows each mode that LOCK TABLE has asked for."""
    return lock.mode in held or (lock.is_ddl and any(CONFLICTS[mode] >= CONFLICTS[lock.mode] for mode in held))


def not_available(name: str) -> SqlError:
    """Build the error of LOCK TABLE … NOWAIT."""
    return SqlError("55P03", f'could not obtain lock on relation "{name}"')


def announce_locks(transaction: Transaction) -> None:
    """Make the commit of a transaction show which tables it has closed to writers with LOCK TABLE.

    The lock on the relation fails the writers that could not be blocked. The second is for `has_missed_lock_holder`.
    The third fails one of two holders at nodes that have lost their link.
    """
    for lock in transaction.schema_checks.locks if transaction.schema_checks else ():
        if lock.storage and not lock.is_ddl:
            transaction.buffer.lock(lock.storage.to_bytes(RELATION_BYTES), int(LockStrength.SHARE))
            transaction.buffer.lock(_lock_key(lock.oid), KEY_SHARE)
        if lock.mode in BLOCKS_ALL_DDL and not lock.is_ddl and transaction.has_remote_locks:
            strength = LockStrength.SHARE if lock.mode == SHARE else LockStrength.EXCLUSIVE
            transaction.buffer.lock(_lock_key(lock.oid) + b" holder", int(strength))


def has_missed_lock_holder(block: TransactionBlock) -> bool:
    """Check whether the holder of such a lock has committed since the snapshot, on a table that the transaction uses.

    A statement that has asked another node for tokens gets them when such a holder may have come and gone.
    """
    checks = {_lock_key(oid): EXCLUSIVE for oid in block.current().dependencies if oid > 0}
    return bool(checks) and block.has_missed(checks, [], {})


def _lock_key(oid: int) -> bytes:
    return b"%b%d" % (_LOCK_PREFIX, oid)


def release_query_locks(block: TransactionBlock, kept_count: int) -> None:
    """Release the locks after the first `kept_count`, at the end of a query whose routines have only read.

    Routines see the newest schema, so such a query keeps DDL from its tables while it runs, as an open cursor does.
    """
    transaction = block.transaction
    if transaction is None or not block.state.in_block:
        return
    if not (taken := transaction.locked_keys[kept_count:]):
        return
    has_effects = transaction.buffer.has_written or transaction.schema_checks is not None or block.draft is not None
    if not has_effects and block.session.portals.oldest_snapshot is None and all(type(key) is int for key in taken):
        transaction.release_locks(kept_count)


def note_plan(context: SessionContext, transaction: Transaction, planned: PlannedStatement) -> None:
    """Record what a plan uses, in a transaction that has `schema_checks`.

    Raises:
        LockConflict: The plan writes to a table that this transaction and another have locked in SHARE mode.
    """
    checks, footprint = transaction.schema_checks, planned.footprint or planned.find_footprint(context.catalog)
    assert checks is not None
    checks.add_reads(transaction, footprint.read)
    if not transaction.is_read_committed:
        transaction.depend(planned.relations)
        transaction.dependencies.update(footprint.parts)
        context.depend_on_names(footprint.names)
    elif planned.writes and transaction.lock_manager is not None:
        # `depend` would take a writer's lock even on a table that is only read, and deadlock with another SHARE lock.
        for oid in [lock.oid for lock in checks.locks if lock.mode == SHARE]:
            transaction.dependencies.setdefault(oid, 0)
            if oid in footprint.written:
                transaction.lock_manager.require(oid, transaction, ROW_EXCLUSIVE)
