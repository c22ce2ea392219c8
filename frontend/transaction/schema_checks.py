"""The conflict checks that stand in for table locks where nothing blocks, and those for resolved names.

    the transaction has                                  it conflicts with a concurrent
    a lock that blocks writers, and has read the table   write to the table: the rows' key range is checked
    SHARE UPDATE EXCLUSIVE or a stronger lock            DDL statement that has locked the table
    a weaker lock                                        DDL statement that has locked it in ACCESS EXCLUSIVE mode
    written to the table                                 LOCK TABLE that blocks writers
    written with a plan for the table                    DDL statement that has changed it and blocks writers
    resolved a name in a fixed snapshot                  DDL statement that has given that name another meaning

A transaction that locks a table but never reads it has relied on none of its rows. It is ordered after the concurrent
writers, so ADD COLUMN can commit although another region writes all the time.

Conflicts with DDL use the journal's check of dependencies: one proposal lists an ID in `catalog_changes`, and the other
in `dependencies`. The ID is the table's OID for a plan, and otherwise a `check_id`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Set
from functools import lru_cache
from typing import NamedTuple, Protocol
from zlib import crc32

from frontend.locks.modes import ACCESS_EXCLUSIVE, BLOCKS_ALL_DDL, BLOCKS_WRITERS
from frontend.transaction.read_set import ReadSet
from storage.encoding import keys

DEPENDENCIES_MAX = 2000
"""A transaction with more dependencies than this depends on all names of its database, and records no further ones."""


def check_id(*subject: int | str) -> int:
    """Hash a subject to a negative 32-bit number, which no OID or transaction has. A collision costs only a 40001."""
    return ~(crc32(ascii(subject).encode()) >> 1)


def parts_id(oid: int) -> int:
    """Return the ID for what a plan has found inside an object: its partitions, children, labels or attributes."""
    return check_id("parts", oid)


@lru_cache(maxsize=1024)
def name_checks(database: int, path: tuple[str, ...], names: frozenset[tuple[str, ...]]) -> dict[int, int]:
    """Return the dependencies for resolving dotted names with a search path. The caller must not change them."""
    places = [(schema, name[-1]) for name in names for schema in name[-2:-1] or path]
    return {check_id(database, *subject): 0 for place in places for subject in (place, place[:1])}


def row_range(storage: int) -> tuple[bytes, bytes]:
    """Return the half-open key range of the rows with this storage ID."""
    low = keys.prefix(storage, 0)
    return low, keys.successor(low)


class TableLock(NamedTuple):
    """A lock of DDL or LOCK TABLE.

    Attributes:
        mode: See `frontend.locks.modes`.
        storage: The storage ID of the committed rows that the lock keeps others from writing, or 0.
    """

    oid: int
    mode: int
    storage: int
    is_ddl: bool

    @property
    def dependency(self) -> int:
        """Return the ID that DDL with a conflicting lock lists as changed."""
        return check_id("ddl" if self.mode in BLOCKS_ALL_DDL else "exclusive", self.oid)


class Checked(Protocol):
    """The parts of a transaction that receive the checks."""

    reads: ReadSet
    dependencies: dict[int, int]


class SchemaChecks:
    """The table locks of one transaction, and what it has read and renamed. It is true if it has any locks.

    Attributes:
        locks: An ordered set. An optimistic transaction's DDL takes them in the lock table only at COMMIT.
        read: The storage IDs of the tables that have been read, also by statements that were rolled back.
        changed: The IDs of the names and parts that DDL has changed, and of the tables whose domains it has validated.
    """

    __slots__ = ("changed", "locks", "read")

    def __init__(self) -> None:
        self.locks: dict[TableLock, None] = {}
        self.read: set[int] = set()
        self.changed: set[int] = set()

    def __len__(self) -> int:
        return len(self.locks)

    def add_locks(self, transaction: Checked, locks: Collection[TableLock]) -> None:
        """Record locks, and add their conflict checks to the transaction."""
        self.locks.update(dict.fromkeys(locks))
        transaction.dependencies.update({lock.dependency: 0 for lock in locks})
        _check_rows(transaction, [lock.storage for lock in locks if lock.storage in self.read])

    def add_reads(self, transaction: Checked, storages: Set[int]) -> None:
        """Record that a statement reads the tables with these storage IDs."""
        self.read |= storages
        if self.locks and storages:
            _check_rows(transaction, [lock.storage for lock in self.locks if lock.storage in storages])

    def roll_back(self, transaction: Checked, count: int) -> None:
        """Keep only the first `count` locks, and restore their checks, which the rollback may have discarded."""
        kept = list(self.locks)[:count]
        for unused in {lock.dependency for lock in self.locks} - {lock.dependency for lock in kept}:
            transaction.dependencies.pop(unused, None)
        self.locks = {}
        self.add_locks(transaction, kept)

    def without_ddl_lock(self, oids: Set[int]) -> list[int]:
        """Return, in order, those of the changed objects that have no lock level, such as types and indexes."""
        return sorted(oids - {lock.oid for lock in self.locks if lock.is_ddl})

    def published(self, oids: Set[int]) -> list[int]:
        """Return the `catalog_changes` of a proposal that changes the objects with these OIDs."""
        found = {*self.without_ddl_lock(oids), *self.changed}
        for oid, mode, _, is_ddl in self.locks:
            if is_ddl and mode in BLOCKS_ALL_DDL:
                found.add(check_id("ddl", oid))
                if mode == ACCESS_EXCLUSIVE:
                    found.add(check_id("exclusive", oid))
                if mode in BLOCKS_WRITERS and oid in oids:
                    found.add(oid)
        return sorted(found)


def _check_rows(transaction: Checked, storages: Iterable[int]) -> None:
    ranges = transaction.reads.ranges
    for rows in map(row_range, storages):
        if rows not in ranges:
            ranges.append(rows)
