"""The temporary objects of one session: definitions that nobody else sees, laid over the schema that all share.

    shared Catalog ──over──▶ Catalog with the session's own objects      what every statement of the session is planned with
    COMMIT ──take──▶ what concerns temporary tables leaves the transaction; the rest is proposed, if there is any
           ──pour──▶ rows are in the store (`storage.local.temporary_tables`), some thousand at a time
           ──keep──▶ definitions are so from now on

Until COMMIT both are what they are for ordinary tables: rows in the transaction's buffer, definitions in its draft of the catalog. So savepoints, ROLLBACK,
scans over own writes and forked copies need nothing of their own. What is temporary is known by its number: OIDs from `FIRST_TEMPORARY_OID`, and keys
from `TEMPORARY_KEYS` on.
"""

from __future__ import annotations

from itertools import count, islice
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from frontend.errors import SqlError
from storage.catalog.objects import Catalog, CatalogObject, Index, Sequence, Table, View, is_temporary
from storage.encoding.keys import TEMPORARY_KEYS
from storage.local.write_spill import SpilledWrites, in_memory

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from frontend.transaction.transaction import Transaction, Write
    from storage.local.write_spill import SpilledWrites
from storage.local.temporary_tables import TemporaryStore

own_versions = count(-1, -1)
"""Versions of catalogs that only one session has: nothing else of this process has them, because plan caches key on them."""

PLANS_KEPT_WRITES_MAX = 10_000
"""After larger changes all is planned anew: what was right for a few rows may take for ever with many, and nobody runs ANALYZE on temporary tables."""

Objects = dict[int, CatalogObject]


class Taken(NamedTuple):
    """What a transaction that is about to commit has done with temporary objects.

    Attributes:
        writes: rows and index entries by key; their keys and values have so many `bytes`.
        has_definitions: it has made, changed or dropped some.
    """

    writes: dict[bytes, Write]
    bytes: int
    has_definitions: bool


POURED_MAX = 500
"""So many rows are given to the store at once: some milliseconds."""


def separate(transaction: Transaction, bytes_max: int) -> Taken:
    """Take out of a transaction what concerns temporary tables. What is left is for the journal.

    Args:
        bytes_max: what they may have. Of a large transaction no more than that is read into memory.
    """
    writes: dict[bytes, Write]
    if isinstance(transaction.writes, SpilledWrites):
        writes, size = transaction.writes.remove_from(TEMPORARY_KEYS, bytes_max)
    elif transaction.writes and min(transaction.writes) >= TEMPORARY_KEYS:
        size, writes, transaction.writes = transaction.bytes, in_memory(transaction.writes), {}
    else:
        shared = transaction.writes
        writes = {key: write for key, write in shared.items() if key >= TEMPORARY_KEYS}
        size = sum([len(key) + len(value) for key, (value, _) in writes.items()])
        for key in writes:
            del shared[key]
    transaction.locks = {key: strength for key, strength in transaction.locks.items() if key < TEMPORARY_KEYS}
    transaction.reads = [key for key in transaction.reads if key < TEMPORARY_KEYS]
    transaction.ranges = [bounds for bounds in transaction.ranges if bounds[0] < TEMPORARY_KEYS]
    changes = transaction.catalog_changes
    transaction.catalog_changes = {oid for oid in changes if not is_temporary(oid)}
    return Taken(writes, size, len(transaction.catalog_changes) < len(changes))


class TemporaryObjects:
    """See the module's text.

    Args:
        store: the node's, where all sessions' temporary rows are.
    """

    __slots__ = ("_has_definitions", "_is_larger", "_merged", "_objects", "_pending", "_shared", "_written", "store")

    def __init__(self, store: TemporaryStore) -> None:
        self.store = store
        self._objects: Objects = {}
        self._shared: Catalog | None = None
        self._merged: Catalog | None = None
        self._pending: Iterator[tuple[bytes, bytes]] | None = None  # rows of the transaction that commits
        self._written: list[dict[bytes, Any]] = []  # what it had in its buffer, for whoever lets go of it
        self._has_definitions = False  # of that transaction
        self._is_larger = False  # a table may have many more rows than when plans were made

    def over(self, shared: Catalog) -> Catalog:
        """The session's objects put into the newest shared catalog; the same one for the same one."""
        if self._merged is None or self._shared is not shared:
            self._shared, self._merged = shared, self.put_into(shared)
        return self._merged

    def put_into(self, shared: Catalog) -> Catalog:
        """The same for any other, such as one of the past."""
        own = _without(self._objects, _orphans(self._objects, shared))
        return shared.replace({**own}, next(own_versions)) if own else shared

    # ── COMMIT ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def take(self, transaction: Transaction, catalog: Catalog) -> None:
        """A transaction is about to commit: what is temporary leaves it.

        Args:
            catalog: with the transaction's own changes.

        Raises:
            SqlError: 53400, the node's temporary tables take too much memory; 0A000 where ON COMMIT DELETE ROWS would leave foreign keys without their
                rows.
        """
        taken = separate(transaction, self.store.bytes_max)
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

    def pour(self) -> bool:
        """The transaction has committed: give some of its rows to the store. Whether that were all."""
        if self._pending is not None:
            some = list(islice(self._pending, POURED_MAX))
            self.store.put(some)
            if len(some) == POURED_MAX:
                return False
            self._pending = None
        return True

    def keep(self, catalog: Catalog) -> list[dict[bytes, Any]]:
        """All rows are in the store.

        Args:
            catalog: with the transaction's changes.

        Returns:
            Rows of tables that are gone and of the transaction, for the caller to let go.
        """
        if self._is_larger:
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
        """The session ends. Returns its rows, for the caller to let go."""
        gone = self.store.drop(_storages(self._objects.values()))
        self._objects, self._merged, self._pending = {}, None, None
        return gone


def _ends(item: CatalogObject) -> bool:
    """Whether a table's rows end with the transaction."""
    return isinstance(item, Table) and bool(item.on_commit)


def _storages(items: Iterable[CatalogObject]) -> set[int]:
    return {item.storage for item in items if isinstance(item, Table)}


def _orphans(objects: Objects, shared: Catalog) -> list[int]:
    """Views over what somebody else has dropped."""
    return [
        item.oid
        for item in objects.values()
        if isinstance(item, View) and any(oid not in objects and oid not in shared.objects for oid in item.depends_on)
    ]


def _without(objects: Objects, dropped: Iterable[int]) -> Objects:
    """The objects without these and all that needs them, as DROP … CASCADE leaves them."""
    gone = set(dropped)
    if not gone:
        return objects
    before = 0
    while len(gone) > before:
        before = len(gone)
        gone |= {item.oid for item in objects.values() if _needs(item, gone)}
    return {oid: _unreferenced(item, gone) for oid, item in objects.items() if oid not in gone}


def _needs(item: CatalogObject, gone: set[int]) -> bool:
    match item:
        case Index():
            return item.table in gone
        case Sequence():
            return item.owned_by_table in gone
        case View():
            return not gone.isdisjoint(item.depends_on)
    return False


def _unreferenced(item: CatalogObject, gone: set[int]) -> CatalogObject:
    """A table without foreign keys to what is gone, and without those of it."""
    if not isinstance(item, Table):
        return item
    constraints = tuple([one for one in item.constraints if one.foreign_table not in gone])
    referenced_by = tuple([oid for oid in item.referenced_by if oid not in gone])
    if constraints == item.constraints and referenced_by == item.referenced_by:
        return item
    return msgspec.structs.replace(item, constraints=constraints, referenced_by=referenced_by)


def _check_on_commit(catalog: Catalog) -> None:
    """0A000 where COMMIT would delete rows that a table refers to, and not that table's."""
    for item in catalog.objects.values():
        if is_temporary(item.oid) and isinstance(item, Table) and item.on_commit == "delete rows":
            for oid in item.referenced_by:
                other = catalog.table(oid)
                if other.on_commit != "delete rows":
                    raise SqlError(
                        "0A000",
                        "unsupported ON COMMIT and foreign key combination",
                        detail=f'Table "{other.name}" references "{item.name}", but they do not have the same ON COMMIT setting.',
                    )
