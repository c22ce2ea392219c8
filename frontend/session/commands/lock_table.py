"""LOCK TABLE, and its effect on other sessions until the transaction ends.

    mode                       other LOCK TABLE         writers in this region  writers in other regions
    ACCESS SHARE, ROW SHARE    –                        –                       –
    ROW EXCLUSIVE              as for any writer        –                       –
    SHARE UPDATE EXCLUSIVE     waits, in all regions    –                       –
    SHARE and stronger         waits, in all regions    wait                    this transaction gets 40001

Readers never wait, and see previously committed data. LOCK TABLE requests queue like advisory locks
(`frontend.session.state.advisory_locks`), which go through the journal in a multi-node cluster. Writers in this
region are blocked by a lock on the table's definition, as with DDL. Writers in other regions cannot be blocked, so
COMMIT checks the table's whole key range for conflicts.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.offload.tasks import TICK, Signal
from frontend.sql.plan.required_privileges import has_option
from frontend.sql.system_catalog.relations import CLASS_OID
from frontend.transaction.lock_requests import record_table_lock
from frontend.transaction.locks import UPDATE
from frontend.transaction.transaction import TableLock, Transaction
from storage.catalog.objects import Table, View, is_temporary
from storage.encoding import keys

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.session.state.client import Client
    from storage.catalog.objects import CatalogObject, Relation

_NOTHING = ("access share", "row share")

_MODE_NAMES = {
    "share": "ShareLock",
    "share row exclusive": "ShareRowExclusiveLock",
    "exclusive": "ExclusiveLock",
    "access exclusive": "AccessExclusiveLock",
}
"""The pg_locks names of the modes that block writers."""


def tables_of(context: Context, relation: Relation, require: Callable[[Relation, int | None], None]) -> list[Table]:
    """Return the tables to lock for a relation: the table itself, or all tables that a view reads.

    Cycles among views are tolerated, since they are an error only when queried.

    Args:
        require: Called for each relation that a view reads, with the role whose privileges apply: the view's owner, or
            None for the current role.

    Raises:
        SqlError: 42809 if the relation is neither a table nor a view; 40001 if the view has been dropped, or reads a
            table that has been created, since the snapshot.
    """
    if isinstance(relation, View):
        found: dict[int, CatalogObject] = {}
        objects = context.authority.objects  # whatever the snapshot
        todo = [objects.get(relation.oid, relation)]
        while todo:
            each = todo.pop()
            if each.oid in found:
                continue
            if each.oid not in objects or (isinstance(each, Table) and each.oid not in context.catalog.objects):
                raise SqlError("40001", "could not serialize access due to a concurrent schema change")
            found[each.oid] = each
            if isinstance(each, View):
                below = [objects.get(oid) for oid in each.depends_on]
                relations = [item for item in below if isinstance(item, Table | View)]
                for item in relations:
                    require(item, None if has_option(each, "security_invoker") else each.owner)
                todo += reversed(relations)
        return [context.catalog.table(each.oid) for each in found.values() if isinstance(each, Table)]
    if not isinstance(relation, Table):
        kind = type(relation).__name__.lower()
        detail = f"This operation is not supported for {'indexes' if kind == 'index' else kind + 's'}."
        raise SqlError("42809", f'cannot lock relation "{relation.name}"', detail=detail)
    return [relation]


def lock_tables(
    client: Client, tables: Sequence[Table], mode: str, *, waits: bool, is_first: bool
) -> Generator[Signal, None, None]:
    """Lock tables in `mode` until the transaction ends.

    Args:
        waits: False for NOWAIT.
        is_first: The transaction has read nothing, so its snapshot may move at any isolation level.

    Raises:
        SqlError: 55P03 if a lock is not available; 40P01 on deadlock; 40001 on a conflict with another region.
    """
    block = client.block
    transaction = block.current()
    tables = [each for each in tables if not is_temporary(each.oid)]
    if mode in _NOTHING or not tables:
        return
    if mode == "row exclusive":
        yield from client.runner.execute(lambda: _write_later(client, tables))
        return
    excludes_writers = mode in _MODE_NAMES
    if excludes_writers:
        if not waits:
            for table in tables:
                if has_writers(transaction, table.oid):
                    raise _not_available(table)
        yield from client.runner.execute(lambda: _keep_writers_off(client, tables))
    for table in tables:
        taking = client.locks.take((CLASS_OID, table.oid, 0), is_shared=False, in_transaction=True, waits=waits)
        if not (yield from taking):
            raise _not_available(table)
    # Advance the snapshot, so that this transaction sees what the previous lock holder committed.
    if is_first:
        block.reset_snapshot()
    else:
        block.advance_snapshot()
    tables = _as_they_are_now(client, tables)
    if excludes_writers:
        for table in tables:
            low = keys.prefix(table.storage, 0)
            transaction.depend(((table.oid, table.version),))
            record_table_lock(transaction, table.oid, TableLock(_MODE_NAMES[mode], (low, keys.successor(low))))


def has_writers(transaction: Transaction, oid: int) -> bool:
    """Check whether another open transaction in this region writes to the table with this OID, or has locked it."""
    return transaction.lock_manager is not None and transaction.lock_manager.is_blocked(oid, transaction, UPDATE)


def _write_later(client: Client, tables: Sequence[Table]) -> Generator[Signal, None, None]:
    yield TICK
    now = _as_they_are_now(client, tables)
    client.block.current().depend(tuple([(table.oid, table.version) for table in now]))


def _keep_writers_off(client: Client, tables: Sequence[Table]) -> Generator[Signal, None, None]:
    yield TICK
    transaction = client.block.current()
    if transaction.lock_manager is not None:  # an AS OF transaction has none
        for table in tables:
            transaction.lock_manager.require(table.oid, transaction, UPDATE)


def _as_they_are_now(client: Client, tables: Sequence[Table]) -> list[Table]:
    """Reload the tables, which a previous lock holder may have altered or dropped.

    Raise 40001 if a fixed snapshot still has a dropped one, because its name may now belong to another table.
    """
    block = client.block
    found = [now for table in tables if isinstance(now := block.catalog.objects.get(table.oid), Table)]
    if not block.current().is_read_committed and any(each.oid not in block.authority.objects for each in found):
        raise SqlError("40001", "could not serialize access due to a concurrent schema change")
    return found


def _not_available(table: Table) -> SqlError:
    return SqlError("55P03", f'could not obtain lock on relation "{table.name}"')
