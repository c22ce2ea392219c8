"""LOCK TABLE, and its effect on other sessions until the transaction ends.

The modes conflict with each other, with DDL and with writers (`frontend.locks.modes`). Readers take no
locks, and see previously committed data. The lock reaches all regions at every isolation level. An optimistic writer in
another region does not see it, so of the two the second to commit fails (`frontend.transaction.schema_checks`).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.locks.modes import ACCESS_SHARE, DDL_SHARE, MODE_OF_KEYWORDS, ROW_SHARE
from frontend.offload.tasks import TICK, Signal
from frontend.session.state import table_locks
from frontend.sql.plan.required_privileges import has_option
from frontend.transaction.transaction import Transaction
from storage.catalog.objects import Table, View, is_temporary

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.session.state.client import Client
    from storage.catalog.objects import CatalogObject, Relation


def tables_of(
    context: Context, relation: Relation, require: Callable[[Relation, int | None], None]
) -> list[Table | View]:
    """Return what to lock for a relation: itself, and all tables and views that a view reads.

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
        return [each for each in map(context.catalog.objects.get, found) if isinstance(each, Table | View)]
    if not isinstance(relation, Table):
        kind = type(relation).__name__.lower()
        detail = f"This operation is not supported for {'indexes' if kind == 'index' else kind + 's'}."
        raise SqlError("42809", f'cannot lock relation "{relation.name}"', detail=detail)
    return [relation]


def lock_tables(
    client: Client, tables: Sequence[Table | View], keywords: str, *, waits: bool, is_first: bool
) -> Generator[Signal]:
    """Lock tables in the mode with these `keywords` until the transaction ends.

    Args:
        waits: False for NOWAIT.
        is_first: The transaction has read nothing, so its snapshot may move at any isolation level.

    Raises:
        SqlError: 55P03 if a lock is not available; 40P01 on deadlock; 40001 on a conflict with another region.
    """
    block, mode = client.block, MODE_OF_KEYWORDS[keywords]
    transaction = block.current()
    oids = [each.oid for each in tables if not is_temporary(each.oid)]

    def current() -> list[Table | View]:  # A previous lock holder may have altered or dropped them.
        return [each for each in map(block.catalog.objects.get, oids) if isinstance(each, Table | View)]

    def take() -> Generator[Signal]:
        yield TICK
        table_locks.take_locks(block, current(), mode, is_ddl=False, waits=waits)

    yield from client.runner.execute(take)
    # Advance the snapshot, so that this transaction sees what the previous lock holder committed.
    if is_first:
        block.reset_snapshot()
    else:
        block.advance_snapshot()
    is_fixed = mode not in (ACCESS_SHARE, ROW_SHARE) and not transaction.is_read_committed
    if is_fixed and any(each.oid not in block.authority.objects for each in current()):  # Another may have its name.
        raise SqlError("40001", "could not serialize access due to a concurrent schema change")
    checks, locks = table_locks.checks_of(block), table_locks.take_locks(block, current(), mode, is_ddl=False)
    checks.read.update([lock.storage for lock in locks if lock.storage])  # The client has asked to exclude writers.
    checks.add_locks(transaction, locks)
    if not transaction.read_only:
        table_locks.announce_locks(transaction)


def has_writers(transaction: Transaction, oid: int) -> bool:
    """Check whether another open transaction writes to the table with this OID, or blocks its DDL."""
    return transaction.lock_manager is not None and transaction.lock_manager.is_blocked(oid, transaction, DDL_SHARE)
