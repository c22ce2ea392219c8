"""Durable records of any type, in the fleet's control state.

    ROLES = Table("role", Role)
    await tables.change(lambda: {(ROLES.name, name): Role(...)})
    tables.read(ROLES).get(name)

Records are not encrypted, and every host keeps all of them in memory. The state also remembers each deleted name.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

import msgspec

Record = TypeVar("Record")
Changes = dict[tuple[str, str], Any]
"""New records by table and name. None deletes one."""


@dataclass(frozen=True)
class Table[Record]:
    """A kind of record. Its name is stored, and has no slash."""

    name: str
    record_type: type[Record]


class Tables(Protocol):
    """The fleet's `Control`, whose waiting methods raise Unavailable if there is no quorum."""

    def read[Record](self, table: Table[Record]) -> Mapping[str, Record]:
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

    def read[Record](self, table: Table[Record]) -> Mapping[str, Record]:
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
