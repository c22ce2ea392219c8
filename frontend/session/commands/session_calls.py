"""The session's side of the functions for large objects and for imported statistics."""

from __future__ import annotations

from functools import partial
from itertools import count, filterfalse
from typing import TYPE_CHECKING

from frontend.errors import SqlError, unsupported
from frontend.sql.executor.large_objects import LargeObjects, LargeObjectWriter
from frontend.sql.planner.statistics_import import StatisticsImport

if TYPE_CHECKING:
    from frontend.session.state.client import Client
    from frontend.sql.functions.system.large_objects import Descriptor
    from frontend.transaction.visibility import Reader
    from storage.catalog.objects import Table

DESCRIPTORS_MAX = 100_000


class SessionCall:
    """Implements the `Session` of `large_objects` and `statistics_import` in `frontend.sql.functions.system`.

    Args:
        view: What the calling statement reads, or None outside a plan.
    """

    def __init__(self, client: Client, view: Reader | None) -> None:
        self._client, self._block, self._view = client, client.block, view
        self._transaction, self._database = client.block.current(), client.login.database
        self.context, self.descriptors = client.context, client.portals.descriptors
        self.current = LargeObjects(self._transaction, self._database)

    def frozen(self) -> LargeObjects:
        """Return the objects as the calling statement sees them, regardless of later writes and commits."""
        return LargeObjects(self._view or self._transaction.view(), self._database)

    def newest(self) -> LargeObjects:
        """Return the objects as of the latest commit."""
        return LargeObjects(self._block.reader(), self._database)

    def writer(self, command: str) -> LargeObjectWriter:
        """Return the writer of large objects. Raise as `_require_writable` does."""
        self._require_writable(command)
        return LargeObjectWriter(self._transaction, self._database)

    def statistics(self, command: str, table: Table) -> StatisticsImport:
        """Return the writer of a table's statistics. Raise as `_require_writable` does."""
        self._require_writable(command)
        return StatisticsImport(self._transaction, table, self._client.services.statistics)

    def _require_writable(self, command: str) -> None:
        """Raise 25006 in a read-only transaction, and 0A000 where no routine may write either."""
        if self._transaction.read_only:
            raise SqlError("25006", f"cannot execute {command} in a read-only transaction")
        if self._transaction.buffer.write_only is not None or (self._block.draft and self._block.draft.is_indexing):
            raise unsupported("a write by a function that an index or a constraint calls")

    def next_oid(self) -> int:
        """Return an OID that has not been assigned recently. An object may still have it."""
        return self._client.services.identifiers.large_object_oid(self._transaction, self._client.view.store)

    def open(self, descriptor: Descriptor) -> int:
        """Add a descriptor under the lowest free number, and return that. Raise 53400 at `DESCRIPTORS_MAX`."""
        if len(self.descriptors) >= DESCRIPTORS_MAX:
            raise SqlError("53400", f"this transaction already has {DESCRIPTORS_MAX} open large objects")
        number = next(filterfalse(self.descriptors.__contains__, count()))
        self._block.is_used = True
        self.replace(number, descriptor._replace(level=len(self._block.savepoints)))
        return number

    def replace(self, number: int, descriptor: Descriptor | None) -> None:
        """Change a descriptor, or close it with None. A retry of the statement undoes that."""
        restore = partial(_assign, self.descriptors, number, self.descriptors.get(number))
        self._block.statement.restorers.setdefault(("descriptor", number), restore)
        _assign(self.descriptors, number, descriptor)


def _assign(descriptors: dict[int, Descriptor], number: int, descriptor: Descriptor | None) -> None:
    if descriptor is None:
        descriptors.pop(number, None)
    else:
        descriptors[number] = descriptor
