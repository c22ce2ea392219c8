"""The row locks of a cursor, which are taken as its rows are fetched.

A cursor cannot start over like a statement, because the client has its earlier rows. Each row is therefore locked by a
statement of its own. If the row has changed since the cursor's snapshot, the query is evaluated again for its newest
version alone, as by PostgreSQL's EvalPlanQual.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from copy import copy
from dataclasses import dataclass
from functools import partial
from typing import Any

from frontend.locks.table import concurrent_update
from frontend.sql.executor.state import Batch, ExecutionState
from frontend.transaction.lock_requests import confirm_locks
from frontend.transaction.transaction import Transaction
from frontend.transaction.visibility import Reader, StatementView
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Index, Table

Keys = tuple[bytes | None, ...]
Recheck = Callable[[ExecutionState, Keys], Iterator[Any]]
"""A generated function that yields the batches of a locking clause's input for the rows with these keys."""


@dataclass(frozen=True, slots=True)
class CursorLocks:
    """A locking clause. Each of its input rows begins with the keys to lock.

    Attributes:
        requests: For each key, the other arguments of `Transaction.lock_row`.
        relations: (OID, version) of the statement's relations.
    """

    requests: tuple[tuple[int, str, str], ...]
    relations: tuple[tuple[int, int], ...]

    def batches(self, state: ExecutionState, source: Iterator[Any], recheck: Recheck) -> Iterator[Any]:
        """Yield the rows of `source` that could be locked, locking each only when it is requested."""
        view, transaction = state.reader, state.transaction
        assert isinstance(view, StatementView)
        skips = any(wait == "skip locked" for _, wait, _ in self.requests)
        rechecked: set[Keys] = set()  # A join can repeat a row, and a recheck returns all repetitions.
        for batch in source:
            for row in batch if isinstance(batch, list) else ():
                keys = row[: len(self.requests)]
                present = [key for key in keys if key is not None]
                if keys in rechecked or any(map(view.is_outdated, present)):
                    continue  # As in PostgreSQL, a row is left out if this transaction has changed it meanwhile.
                newest, checked_at = None, transaction.snapshot
                if (
                    skips
                    and _has_changed(view, transaction, present)
                    and not (newest := (yield from self._newest(state, keys, recheck)))
                ):
                    continue  # Locking a job that another worker has finished would make an enclosing statement retry.
                if not state.context.routines.cursor_step(partial(self._lock, state, keys)):
                    yield []
                elif _has_changed(view, transaction, present):
                    gone = [key for key in present if transaction.peek(key) is None and not skips]
                    if any(state.context.routines.may_have_moved(key, view.snapshot) for key in gone):
                        raise concurrent_update("The row may have another primary key or partition now.")
                    rechecked.add(keys)
                    if newest is None or view.store.changed(present, checked_at, transaction.snapshot):
                        newest = yield from self._newest(state, keys, recheck)  # It repeats the select list's calls.
                    yield newest
                else:
                    yield [row]
            yield [] if isinstance(batch, list) else batch

    def _lock(self, state: ExecutionState, keys: Keys) -> bool:
        transaction = state.transaction
        self._require_readable(state)
        transaction.depend(self.relations)
        pairs = zip(keys, self.requests, strict=True)
        is_locked = all(key is None or transaction.lock_row(key, *request) for key, request in pairs)
        confirm_locks(transaction)
        return is_locked

    def _require_readable(self, state: ExecutionState) -> None:
        opened, now = state.context.routines.cursor_catalog(state), state.context.catalog
        for oid, _ in self.relations if opened is not now else ():
            if oid not in state.transaction.catalog_changes and not _key_spaces(opened, oid) <= _key_spaces(now, oid):
                raise concurrent_update("A table has been rewritten or has lost an index since the cursor was opened.")

    def _newest(self, state: ExecutionState, keys: Keys, recheck: Recheck) -> Generator[Any, None, Batch]:
        """Return the input rows for `keys` at the transaction's current snapshot."""
        self._require_readable(state)
        newer, rows = copy(state), []
        newer.reader, newer.frame = state.transaction.view(), state.frame.copy()
        for batch in recheck(newer, keys):
            if isinstance(batch, list):
                rows += batch
            yield [] if isinstance(batch, list) else batch
        return rows


def _has_changed(view: Reader, transaction: Transaction, keys: list[bytes]) -> bool:
    return transaction.snapshot > view.snapshot and view.store.changed(keys, view.snapshot, transaction.snapshot)


def stored_row(reader: Reader, prefix: bytes, key: bytes | None) -> list[tuple[bytes, bytes]]:
    """Return the (key, stored row) pair for `key` in a list, which is empty unless the table with `prefix` has it."""
    return [(key, row)] if key is not None and key.startswith(prefix) and (row := reader.get(key)) else []


def indexes_committed_since(
    opened: Catalog, committed: Catalog, current: Catalog, tables: Iterable[int]
) -> list[Index]:
    """Return the indexes that other transactions have built on the tables with these OIDs since a cursor was opened.

    Args:
        current: `committed` with this transaction's DDL.

    Raises:
        SqlError: 40001 if they have created or rewritten one of the tables.
    """
    found = []
    for oid in tables:
        if newer := (_key_spaces(current, oid) & _key_spaces(committed, oid)) - _key_spaces(opened, oid):
            table = current.table(oid)
            if (table.storage, 0) in newer:
                raise concurrent_update("A table has been created or rewritten since the cursor was opened.")
            found += [each for each in current.indexes_of(table) if (table.storage, each.index_id) in newer]
    return found


def _key_spaces(catalog: Catalog, oid: int) -> set[tuple[int, int]]:
    """Return the (storage ID, index ID) of a table's rows and complete indexes. Other objects have none."""
    if not isinstance(table := catalog.objects.get(oid), Table):
        return set()
    indexes = [each for each in map(catalog.objects.get, table.indexes) if isinstance(each, Index) and each.valid]
    return {(table.storage, 0), *[(table.storage, index.index_id) for index in indexes]}
