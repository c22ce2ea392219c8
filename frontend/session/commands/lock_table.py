"""LOCK TABLE: who else locks a table, or writes to it, before this transaction has ended.

    mode                         others who lock the table     who writes to it here       who writes to it in another region
    ACCESS SHARE, ROW SHARE      –                             –                           –
    ROW EXCLUSIVE                is a writer                   –                           –
    SHARE UPDATE EXCLUSIVE       wait, in all regions          –                           –
    SHARE and all above          wait, in all regions          wait                        this transaction gets 40001

Readers never wait, and see what was committed before. Those who lock stand in line as for an advisory lock (`frontend.session.state.advisory_locks`), which is in the
journal where there are several nodes. Writers of this node are kept off by a claim on the definition, as DDL does it. Nobody can keep other regions
from writing; so the whole table is among what COMMIT checks.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.offload.tasks import TICK, Signal
from frontend.sql.binder.statement import has_option
from frontend.sql.executor.values import waiting
from frontend.sql.system_catalog.relations import CLASS_OID
from frontend.transaction.locks import UPDATE
from frontend.transaction.transaction import TableLock
from storage.catalog.objects import Table, View, is_temporary
from storage.encoding import keys

if TYPE_CHECKING:
    from frontend.session.state.client import Client
    from storage.catalog.objects import Catalog, CatalogObject, Relation

_NOTHING = ("access share", "row share")

_MODE_NAMES = {
    "share": "ShareLock",
    "share row exclusive": "ShareRowExclusiveLock",
    "exclusive": "ExclusiveLock",
    "access exclusive": "AccessExclusiveLock",
}
"""As pg_locks calls those that keep writers off."""


def tables_of(catalog: Catalog, relation: Relation, require: Callable[[Relation, int | None], None]) -> list[Table]:
    """What is locked: a table, or all tables that a view reads. Views may read each other in a circle, as long as nobody asks them.

    Args:
        require: told of each relation that a view reads, and whose rights count for that: the view's owner's, or None: those of who asks.
    """
    if isinstance(relation, View):
        found: dict[int, CatalogObject] = {}
        todo: list[Relation] = [relation]
        while todo:
            each = todo.pop()
            if each.oid in found:
                continue
            found[each.oid] = each
            if isinstance(each, View):
                below = [catalog.objects.get(oid) for oid in each.depends_on]
                relations = [item for item in below if isinstance(item, Table | View)]
                for item in relations:
                    require(item, None if has_option(each, "security_invoker") else each.owner)
                todo += reversed(relations)
        return [each for each in found.values() if isinstance(each, Table)]
    if not isinstance(relation, Table):
        kind = type(relation).__name__.lower()
        detail = f"This operation is not supported for {'indexes' if kind == 'index' else kind + 's'}."
        raise SqlError("42809", f'cannot lock relation "{relation.name}"', detail=detail)
    return [relation]


def lock_tables(client: Client, tables: Sequence[Table], mode: str, *, waits: bool) -> Generator[Signal, None, None]:
    """Lock them for the rest of the transaction.

    Args:
        waits: False: NOWAIT.

    Raises:
        SqlError: 55P03; 40P01; 40001, another region has changed what this transaction has.
    """
    block = client.block
    is_first = block.transaction is None
    transaction = block.current()
    tables = [table for table in tables if not is_temporary(table.oid)]
    if mode in _NOTHING or not tables:
        return
    if mode == "row exclusive":
        yield from client.turns.settle(lambda: _write_later(client, tables))
        return
    excludes_writers = mode in _MODE_NAMES
    if excludes_writers:
        if not waits:
            for table in tables:
                if client.gateway.claims.blockers(table.oid, transaction, UPDATE):
                    raise _not_available(table)
        yield from client.turns.settle(lambda: _keep_writers_off(client, tables))
    for table in tables:
        taking = client.locks.take((CLASS_OID, table.oid, 0), is_shared=False, in_transaction=True, waits=waits)
        if not (yield from waiting(taking)):
            raise _not_available(table)
    # Whoever had the lock has committed, and this transaction builds on that.
    if is_first:
        block.look_anew()
    else:
        block.look_again()
    if excludes_writers:
        for table in _as_they_are_now(client, tables):
            low = keys.prefix(table.storage, 0)
            transaction.depend(((table.oid, table.version),))
            transaction.lock_table(table.oid, TableLock(_MODE_NAMES[mode], (low, keys.successor(low))))


def _write_later(client: Client, tables: Sequence[Table]) -> Generator[Signal, None, None]:
    yield TICK
    now = _as_they_are_now(client, tables)
    client.block.current().depend(tuple([(table.oid, table.version) for table in now]))


def _keep_writers_off(client: Client, tables: Sequence[Table]) -> Generator[Signal, None, None]:
    yield TICK
    for table in tables:
        client.gateway.claims.require(table.oid, client.block.current(), UPDATE)


def _as_they_are_now(client: Client, tables: Sequence[Table]) -> list[Table]:
    """Whoever had them may have changed them; 42P01 where one is gone."""
    found = []
    for table in tables:
        now = client.block.catalog.objects.get(table.oid)
        if not isinstance(now, Table):
            raise SqlError("42P01", f'relation "{table.name}" does not exist')
        found.append(now)
    return found


def _not_available(table: Table) -> SqlError:
    return SqlError("55P03", f'could not obtain lock on relation "{table.name}"')
