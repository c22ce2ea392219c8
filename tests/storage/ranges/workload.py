"""Random transactions with a model of their result, and checks of partial storage views against that model."""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from pathlib import Path
from random import Random
from typing import NamedTuple

from journal.event import Write, WriteKind
from storage.catalog.objects import PUBLIC_OID, Column, Index, Table, encode_object
from storage.encoding import keys
from storage.encoding.bounds import Bounds
from storage.mvcc.catalog_history import CATALOG_PREFIX
from storage.mvcc.logical_sizes import finish
from storage.store import Scan
from storage.view import StorageView

OIDS = (20000, 20001, 20002)
ROWS = 24
SEQUENCE = keys.prefix(2, 0) + b"next"


class Transaction(NamedTuple):
    """Writes, one per key, and the OIDs of the tables that they create, rewrite or drop."""

    writes: list[Write]
    catalog_changes: list[int]


def row_key(storage: int, number: int, index: int = 0) -> bytes:
    return keys.prefix(storage, index) + number.to_bytes(2)


def table_write(oid: int, storage: int | None, indexes: tuple[int, ...] = ()) -> Write:
    """Return the write that gives a table this storage id, or drops it."""
    columns = (Column(number=1, name="a", type=23),)
    table = Table(oid=oid, name=f"t{oid}", schema=PUBLIC_OID, storage=storage or 0, columns=columns, indexes=indexes)
    return CATALOG_PREFIX + oid.to_bytes(4), encode_object(table) if storage else b"", int(WriteKind.KEY_UPDATE)


def indexed_table_writes(oid: int, storage: int | None) -> list[Write]:
    """Like `table_write`, for a table that has the index 1."""
    index = Index(oid=oid + 100, name=f"i{oid}", schema=PUBLIC_OID, table=oid, index_id=1, key=())
    value = encode_object(index) if storage else b""
    return [
        table_write(oid, storage, (index.oid,)),
        (CATALOG_PREFIX + index.oid.to_bytes(4), value, int(WriteKind.KEY_UPDATE)),
    ]


def fetch_all(scan: Scan) -> list[tuple[bytes, bytes]]:
    found: list[tuple[bytes, bytes]] = []
    while not scan.done:
        found += scan.fetch(50)
    return found


class Workload:
    """Generates transactions, and records the state after each one that commits.

    Attributes:
        states: By commit timestamp: the storage id of each table, and the rows and index entries of those tables.
    """

    def __init__(self, seed: int, value_bytes: int = 8) -> None:
        self.random = Random(seed)
        self._value_bytes = value_bytes
        self._last_storage = 999
        self.tables: dict[int, int] = {}
        self.rows: dict[bytes, bytes] = {}
        self.states: dict[int, tuple[dict[int, int], dict[bytes, bytes]]] = {0: ({}, {})}

    def transaction(self, *, is_large: bool = False) -> Transaction:
        """Return a transaction that is valid if it is the next to commit."""
        chance, oid = self.random, self.random.choice(OIDS)
        storage, writes, changes = self.tables.get(oid), [], []
        if storage is not None and chance.random() < 0.03:
            return Transaction(indexed_table_writes(oid, None), [oid])
        if storage is None or chance.random() < 0.08:
            storage = self._last_storage = self._last_storage + 1
            writes, changes = indexed_table_writes(oid, storage), [oid]
        for number in sorted(chance.sample(range(ROWS), chance.randint(ROWS // 2, ROWS) if is_large else 2)):
            row, entry = row_key(storage, number), row_key(storage, ROWS - number, 1)
            value = chance.randbytes(chance.randint(1, self._value_bytes))
            if row not in self.rows:
                writes += [(row, value, int(WriteKind.INSERT)), (entry, b"entry", int(WriteKind.ENTRY_PUT))]
            elif chance.random() < 0.6:
                writes.append((row, value, int(WriteKind.UPDATE)))
            else:
                writes += [(row, b"", int(WriteKind.DELETE)), (entry, b"", int(WriteKind.ENTRY_DELETE))]
        if chance.random() < 0.3:
            writes.append((SEQUENCE, chance.randbytes(4), int(WriteKind.UPDATE)))
        return Transaction(writes, changes)

    def committed(self, transaction: Transaction, commit_ts: int) -> None:
        """Record the last transaction that was generated."""
        for oid in transaction.catalog_changes:
            if transaction.writes[0][1]:
                self.tables[oid] = self._last_storage
            else:
                del self.tables[oid]
        self.rows.update({key: value for key, value, _ in transaction.writes})
        storages = set(self.tables.values())
        self.rows = {key: value for key, value in self.rows.items() if value and int.from_bytes(key[:4]) in storages}
        self.states[commit_ts] = dict(self.tables), dict(self.rows)

    def split_key(self, bounds: Bounds) -> bytes | None:
        """Return a key or prefix strictly within the bounds, possibly of a table that does not exist yet."""
        storages = [*self.tables.values(), self._last_storage + 1]
        found = [row_key(storage, number, index) for storage in storages for index in (0, 1) for number in range(ROWS)]
        found = [key for key in (*found, *(key[:6] for key in found[::6])) if bounds.low < key < bounds.high]
        return self.random.choice(found) if found else None

    def state_at(self, snapshot: int) -> tuple[dict[int, int], dict[bytes, bytes]]:
        return self.states[max(each for each in self.states if each <= snapshot)]

    def check(self, view: StorageView, snapshots: Iterable[int] | None = None) -> None:
        """Assert that a view has exactly the model's keys within its bounds, and their counts and sizes."""
        low, high = view.bounds
        for snapshot in self.states if snapshots is None else snapshots:
            if view.horizon <= snapshot <= view.snapshot:
                tables, rows = self.state_at(snapshot)
                assert {table.oid: table.storage for table in view.history.catalogs_at(snapshot).tables()} == tables
                found = []
                for prefix in sorted(keys.prefix(storage, index) for storage in tables.values() for index in (0, 1)):
                    found += fetch_all(view.store.scan(prefix, keys.successor(prefix), snapshot))  # finds leftovers too
                assert found == sorted(pair for pair in rows.items() if low <= pair[0] < high), (view.bounds, snapshot)
        tables, rows = self.state_at(view.snapshot)
        sizes = finish(view.sizes.measure_sizes())
        for storage in tables.values():
            for index in (0, 1):
                prefix = keys.prefix(storage, index)
                own = {key: value for key, value in rows.items() if key.startswith(prefix) and low <= key < high}
                assert sizes.get(prefix, 0) == sum(len(key) + len(value) for key, value in own.items())
                assert index or view.sizes.row_count(storage).rows == len(own)
                assert all(view.store.get(key, view.snapshot) == value for key, value in own.items())


def crash_image(source: Path, target: Path) -> None:
    """Copy a directory that RocksDB is writing, as a kill of the process at one instant would leave it."""

    def listing() -> list[tuple[Path, int]]:
        return sorted((path, path.stat().st_size) for path in source.rglob("*") if path.name != "LOG")

    while True:
        shutil.rmtree(target, ignore_errors=True)
        try:
            before = listing()
            shutil.copytree(source, target)
            if listing() == before:
                return
        except OSError:  # a file was deleted in between
            continue
