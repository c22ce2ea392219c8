"""Durable records of any type, with one interface for a plain service and for a fleet's control state.

    ROLES = Table("role", Role)
    await tables.change(lambda: {(ROLES.name, name): Role(...)})
    tables.read(ROLES).get(name)

Records are not encrypted, and every host keeps all of them in memory. A fleet also remembers each deleted name.
"""

from __future__ import annotations

import asyncio
import contextlib
import sqlite3
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Generic, Protocol, TypeVar

import msgspec

FILE_NAME = "records.db"

Record = TypeVar("Record")
Changes = dict[tuple[str, str], Any]
"""New records by table and name. None deletes one."""


@dataclass(frozen=True)
class Table(Generic[Record]):
    """A kind of record. Its name is stored, and has no slash."""

    name: str
    record_type: type[Record]


class Tables(Protocol):
    """`LocalTables`, or a fleet's `Control`, whose waiting methods raise Unavailable if there is no quorum."""

    def read(self, table: Table[Record]) -> Mapping[str, Record]:
        """Return this host's copy of a table, by name."""

    async def refresh(self) -> None:
        """Bring the copy up to every change that has been acknowledged."""

    async def change(self, decide: Callable[[], Changes]) -> None:
        """Commit what `decide` returns, atomically and serializably. Do not call this in another transaction.

        `decide` may run several times. Its first run is on the present copy, and is final if it raises an exception or
        returns no changes, so call `refresh` first to answer a client.
        """


class TableCache:
    """Records in memory. A table is decoded when it is first read, so its type need not be known before."""

    def __init__(self) -> None:
        self._types: dict[str, type] = {}
        self._records: defaultdict[str, dict[str, Any]] = defaultdict(dict)

    def read(self, table: Table[Record]) -> Mapping[str, Record]:
        """Return a table's records by name."""
        records = self._records[table.name]
        if table.name not in self._types:
            records |= {name: msgspec.json.decode(body, type=table.record_type) for name, body in records.items()}
            self._types[table.name] = table.record_type
        return records

    def put(self, table: str, name: str, body: str) -> None:
        """Replace a record with one in JSON, or delete it if the body is empty."""
        self._records[table].pop(name, None)
        if body:
            known = self._types.get(table)
            self._records[table][name] = body if known is None else msgspec.json.decode(body, type=known)

    def clear(self) -> None:
        """Delete all records."""
        for records in self._records.values():
            records.clear()


class LocalTables(TableCache):
    """The `Tables` of a plain service. Only the service may change them. Failures of the disk raise `sqlite3.Error`."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._path = directory / FILE_NAME
        self._lock = asyncio.Lock()
        for row in stored_rows(directory):
            self.put(*row)

    async def refresh(self) -> None:
        """Do nothing, because there is only one copy."""

    async def change(self, decide: Callable[[], Changes]) -> None:
        """Commit what `decide` returns."""

        async def commit() -> None:
            async with self._lock:
                changes = decide().items()
                if rows := [(*key, "" if new is None else msgspec.json.encode(new).decode()) for key, new in changes]:
                    await asyncio.to_thread(self._write, rows)
                for row in rows:
                    self.put(*row)

        await asyncio.shield(commit())  # a caller's timeout must not leave the file ahead of the memory

    def _write(self, rows: list[tuple[str, str, str]]) -> None:
        with contextlib.closing(_open(self._path)) as file, file:
            file.executemany("REPLACE INTO records VALUES (?, ?, ?)", rows)
            file.executemany("DELETE FROM records WHERE (kind, name) = (?, ?) AND ? = ''", rows)


def stored_rows(directory: Path) -> list[tuple[str, str, str]]:
    """Return the table, the name and the JSON of each record in the directory of a plain service."""
    if not (directory / FILE_NAME).exists():
        return []
    with contextlib.closing(_open(directory / FILE_NAME)) as file:
        return file.execute("SELECT * FROM records").fetchall()


def _open(path: Path) -> sqlite3.Connection:
    file = sqlite3.connect(path)
    file.executescript(
        "PRAGMA synchronous = EXTRA;"
        "CREATE TABLE IF NOT EXISTS records (kind text, name text, body text, PRIMARY KEY (kind, name))"
    )
    return file
