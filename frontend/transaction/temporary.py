"""A session's temporary objects: private catalog entries overlaid on the shared catalog.

    shared Catalog ──over──▶ Catalog with the session's objects, used to plan all of its statements
    COMMIT ──take───────────▶ temporary changes are removed from the transaction; the rest, if any, is proposed
           ──store_batch────▶ rows move to the temporary store (`storage.local.temporary_tables`) in batches
           ──finish_commit──▶ catalog changes take effect

Until COMMIT, temporary tables behave like ordinary ones: rows are in the transaction's write buffer, and definitions in
its draft catalog. Savepoints, ROLLBACK, scans of uncommitted writes, and forked workers therefore need no special
handling. Temporary objects are recognized by number: their OIDs start at `FIRST_TEMPORARY_OID`, and their keys at
`TEMPORARY_KEYS`.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import count, islice
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from frontend.errors import SqlError
from storage.catalog.catalog import Catalog
from storage.catalog.objects import CatalogObject, Index, Sequence, Table, TableAttachment, View, is_temporary
from storage.catalog.type_oids import is_user_type
from storage.encoding.keys import TEMPORARY_KEYS
from storage.local.write_spill import SpilledWrites, in_memory

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from frontend.transaction.transaction import Transaction
    from frontend.transaction.write_buffer import Write
    from storage.local.write_spill import SpilledWrites
from storage.local.temporary_tables import TemporaryStore

own_versions = count(-1, -1)
"""Version numbers for session-private catalogs.

They are unique in the process, because plan caches use them as keys.
"""

PLANS_KEPT_WRITES_MAX = 10_000
"""The number of temporary writes in one commit above which the session's cached plans are invalidated.

A plan chosen for a few rows can be extremely slow for many, and applications rarely run ANALYZE on temporary tables.
"""

Objects = dict[int, CatalogObject]


class TemporaryChanges(NamedTuple):
    """The changes that a committing transaction has made to temporary objects.

    Attributes:
        writes: Rows and index entries by key.
        bytes: The total size of their keys and values.
        has_definitions: Whether the transaction created, altered, or dropped a temporary object.
    """

    writes: dict[bytes, Write]
    bytes: int
    has_definitions: bool


STORE_BATCH_ROWS = 500
"""The number of rows moved to the temporary store in one step, which takes a few milliseconds."""


def extract_temporary_changes(transaction: Transaction, bytes_max: int) -> TemporaryChanges:
    """Remove and return a transaction's changes to temporary objects, leaving only what goes to the journal.

    Args:
        bytes_max: The size limit of temporary tables. At most this much of a spilled transaction is read into memory.
    """
    writes: dict[bytes, Write]
    if isinstance(transaction.buffer.writes, SpilledWrites):
        writes, size = transaction.buffer.writes.remove_from(TEMPORARY_KEYS, bytes_max)
    elif transaction.buffer.writes and min(transaction.buffer.writes) >= TEMPORARY_KEYS:
        size, writes, transaction.buffer.writes = transaction.buffer.bytes, in_memory(transaction.buffer.writes), {}
    else:
        shared = transaction.buffer.writes
        writes = {key: write for key, write in shared.items() if key >= TEMPORARY_KEYS}
        size = sum([len(key) + len(value) for key, (value, _) in writes.items()])
        for key in writes:
            del shared[key]
    transaction.buffer.locks = {
        key: strength for key, strength in transaction.buffer.locks.items() if key < TEMPORARY_KEYS
    }
    transaction.reads.keys = [key for key in transaction.reads.keys if key < TEMPORARY_KEYS]
    transaction.reads.ranges = [bounds for bounds in transaction.reads.ranges if bounds[0] < TEMPORARY_KEYS]
    changes = transaction.catalog_changes
    transaction.catalog_changes = {oid for oid in changes if not is_temporary(oid)}
    return TemporaryChanges(writes, size, len(transaction.catalog_changes) < len(changes))


class TemporaryObjects:
    """The temporary tables, indexes, views, and sequences of one session.

    Args:
        store: The node-wide store that holds the temporary rows of all sessions.
        refreshed: Adapts a table to a catalog's composite types. Another session's ALTER TYPE cannot do that.
    """

    def __init__(self, store: TemporaryStore, refreshed: Callable[[Catalog, Table], Table]) -> None:
        self._refreshed = refreshed
        self.store = store
        self._objects: Objects = {}
        self._shared: Catalog | None = None
        self._merged: Catalog | None = None
        self._pending: Iterator[tuple[bytes, bytes]] | None = None  # Rows of the committing transaction
        self._written: list[dict[bytes, Any]] = []  # Its buffered writes, returned to the caller to free
        self._has_definitions = False  # Whether it changed temporary definitions
        self._is_larger = False  # Whether a table may have grown enough to invalidate cached plans

    @property
    def tables(self) -> list[Table]:
        """Return the session's committed temporary tables."""
        return [item for item in self._objects.values() if isinstance(item, Table)]

    def overlay_cached(self, shared: Catalog) -> Catalog:
        """Return the newest shared catalog with the session's objects added. The result is cached for `shared`."""
        if self._merged is None or self._shared is not shared:
            for table in self.tables:
                if any(is_user_type(column.type) for column in table.columns):
                    self._objects[table.oid] = self._refreshed(shared, table)
            self._shared, self._merged = shared, self.overlay(shared)
        return self._merged

    def overlay(self, shared: Catalog) -> Catalog:
        """Return any shared catalog, such as a historical one, with the session's objects added, without caching."""
        own = _without(self._objects, _orphans(self._objects, shared))
        return shared.replace({**own}, next(own_versions)) if own else shared

    # ── COMMIT ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def take(self, transaction: Transaction, catalog: Catalog) -> None:
        """Remove the temporary changes from a transaction that is about to commit, and keep them for `store_batch`.

        Args:
            catalog: The catalog including the transaction's own DDL.

        Raises:
            SqlError: 53400 if the node's temporary tables would use too much memory; 0A000 if ON COMMIT DELETE ROWS
                would leave dangling foreign keys.
        """
        taken = extract_temporary_changes(transaction, self.store.bytes_max)
        if not self.store.has_room(len(taken.writes), taken.bytes):
            raise SqlError(
                "53400",
                f"temporary tables exceed temporary_bytes_max ({self.store.bytes_max >> 20}MB)",
                detail="The limit is for the temporary tables of all sessions of a node together.",
            )
        if taken.writes or taken.has_definitions:
            _check_on_commit(catalog)
        self._has_definitions = taken.has_definitions
        self._is_larger = len(taken.writes) > PLANS_KEPT_WRITES_MAX
        self._pending = None
        if taken.writes:
            self._written = [taken.writes]
            lasting = _storages(item for item in catalog.objects.values() if is_temporary(item.oid) and not _ends(item))
            places = {one.to_bytes(4, "big") for one in lasting}
            self._pending = ((key, value) for key, (value, _) in taken.writes.items() if key[:4] in places)

    def store_batch(self) -> bool:
        """Move one batch of the committed transaction's rows to the store. Return True if no rows remain."""
        if self._pending is not None:
            some = list(islice(self._pending, STORE_BATCH_ROWS))
            self.store.put(some)
            if len(some) == STORE_BATCH_ROWS:
                return False
            self._pending = None
        return True

    def discard(self) -> list[dict[bytes, Any]]:
        """Forget what `take` has kept, because the COMMIT has failed. Return its writes, for the caller to free."""
        written, self._written, self._pending, self._has_definitions = self._written, [], None, False
        return written

    def finish_commit(self, catalog: Catalog) -> list[dict[bytes, Any]]:
        """Apply the transaction's temporary DDL and ON COMMIT DROP, after all of its rows have been stored.

        Args:
            catalog: The catalog including the transaction's own DDL.

        Returns:
            The transaction's buffered writes and the rows of dropped tables, for the caller to free.
        """
        if self._is_larger:  # Plans compare records by identity.
            self._objects = {
                oid: msgspec.structs.replace(item) if isinstance(item, Table) else item
                for oid, item in self._objects.items()
            }
            self._merged, self._is_larger = None, False
        written, self._written = self._written, []
        if not self._has_definitions:
            return written
        self._has_definitions = False
        before = self._objects
        objects = {oid: item for oid, item in catalog.objects.items() if is_temporary(oid)}
        dropped = [item.oid for item in objects.values() if isinstance(item, Table) and item.on_commit == "drop"]
        self._objects = _without(objects, dropped)
        self._merged = None
        return written + self.store.drop(_storages(before.values()) - _storages(self._objects.values()))

    def close(self) -> list[dict[bytes, Any]]:
        """Drop all temporary objects at the end of the session, and return their rows for the caller to free."""
        gone = self.store.drop(_storages(self._objects.values()))
        self._objects, self._merged, self._pending = {}, None, None
        return gone


def _ends(item: CatalogObject) -> bool:
    """Check whether `item` is a table whose rows are discarded at COMMIT."""
    return isinstance(item, Table) and bool(item.on_commit)


def _storages(items: Iterable[CatalogObject]) -> set[int]:
    return {item.storage for item in items if isinstance(item, Table)}


def _orphans(objects: Objects, shared: Catalog) -> list[int]:
    """Return the OIDs of temporary views that depend on an object that another session has dropped."""
    return [
        item.oid
        for item in objects.values()
        if isinstance(item, View) and any(oid not in objects and oid not in shared.objects for oid in item.depends_on)
    ]


def _without(objects: Objects, dropped: Iterable[int]) -> Objects:
    """Return `objects` without `dropped` and everything that depends on them, as DROP … CASCADE would."""
    gone = set(dropped)
    if not gone:
        return objects
    dependents = defaultdict(list)
    for item in objects.values():
        for oid in _needed_by(item):
            dependents[oid].append(item.oid)
    todo = list(gone)
    while todo:
        found = dependents.pop(todo.pop(), ())
        gone.update(found)
        todo += found
    return {oid: _unreferenced(item, gone) for oid, item in objects.items() if oid not in gone}


def _needed_by(item: CatalogObject) -> Iterable[int | None]:
    match item:
        case Index() | TableAttachment():
            return (item.table,)
        case Sequence():
            return (item.owned_by_table,)
        case View():
            return item.depends_on
        case Table():
            return (item.parent, *item.inherits)
    return ()


def _unreferenced(item: CatalogObject, gone: set[int]) -> CatalogObject:
    """Return `item` without the dropped tables in `gone` as partitions or children, or as ends of foreign keys."""
    if not isinstance(item, Table):
        return item
    constraints = tuple([one for one in item.constraints if one.foreign_table not in gone])
    referenced_by = tuple([oid for oid in item.referenced_by if oid not in gone])
    partitions = tuple([one for one in item.partitions if one.table not in gone])
    children = tuple([oid for oid in item.children if oid not in gone])
    changed = msgspec.structs.replace(
        item, constraints=constraints, referenced_by=referenced_by, partitions=partitions, children=children
    )
    return item if changed == item else changed


def _check_on_commit(catalog: Catalog) -> None:
    """Raise 0A000 if an ON COMMIT DELETE ROWS table is referenced by a table without that option."""
    for item in catalog.objects.values():
        if is_temporary(item.oid) and isinstance(item, Table) and item.on_commit == "delete rows":
            for oid in item.referenced_by:
                other = catalog.table(oid)
                if other.on_commit != "delete rows":
                    raise SqlError(
                        "0A000",
                        "unsupported ON COMMIT and foreign key combination",
                        detail=(
                            f'Table "{other.name}" references "{item.name}", but they do not have the same ON COMMIT '
                            "setting."
                        ),
                    )
