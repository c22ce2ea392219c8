"""Privilege checks for change streams.

A consumer needs SELECT now; a table that was dropped since is judged as it was when it was dropped. Without the HISTORY
privilege it also needs to have had SELECT when the change was committed. So a consumer can always resume where it
stopped, but a new grant does not open earlier changes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from frontend.access_lists import HISTORY
from frontend.rights import Principal, could_read, denied, history_denied, may_tell
from storage.catalog import Schema, Table

if TYPE_CHECKING:
    from frontend.stream.changes import Part
    from frontend.stream.relations import StreamedRelation
    from storage.catalogs import Catalogs
    from storage.view import View


def has_history(view: View, principal: Principal, relation: StreamedRelation) -> bool:
    """Check whether the role has HISTORY on a table, or had it when the table was dropped."""
    table = view.last_known(relation.oid)
    return HISTORY in principal.relation_rights(table) if isinstance(table, Table) else principal.reads_all_history


def could_follow(
    principal: Principal, relation: StreamedRelation, columns: Sequence[int], moments: Sequence[Catalogs | None]
) -> bool:
    """Check whether the role could read these columns (attribute numbers) at each moment at which the table existed.

    A transaction has two moments, because it may overwrite a secret and grant SELECT at once.
    """
    catalogs = [each.of(relation.database) for each in moments if each is not None]
    found = [(catalog, catalog.objects.get(relation.oid)) for catalog in catalogs if catalog is not None]
    answers = [could_read(principal, catalog, table, columns) for catalog, table in found if isinstance(table, Table)]
    return bool(answers) and all(answers)


class Permission:
    """Of one consumer.

    Args:
        database: OID of the one that is followed.
        role: OID of who asks, at this moment.
    """

    def __init__(self, view: View, database: int, role: Callable[[], int]) -> None:
        self._view = view
        self._newest = view.current_catalog(database)
        self._role = role
        self._permitted: set[StreamedRelation] = set()
        self._moments: tuple[object, ...] = ()

    def require(self, relation: StreamedRelation, columns: tuple[int, ...], part: Part) -> None:
        """Raise 42501 unless the role may see these columns of all rows. Hot path: once per table and transaction."""
        catalog = self._newest.catalog
        moments = catalog, part.catalogs, part.catalogs_before
        if moments != self._moments:
            self._moments = moments
            self._permitted.clear()
        if relation not in self._permitted:
            principal = Principal(catalog, self._role())
            known = self._view.last_known(relation.oid)
            table = known if isinstance(known, Table) else relation.table
            schema = catalog.objects.get(table.schema)
            if isinstance(schema, Schema) and "U" not in principal.schema_rights(schema.oid):
                raise denied("schema", schema.name)
            if not may_tell(principal, table, columns):
                raise denied("table", relation.name)
            if not (
                has_history(self._view, principal, relation) or could_follow(principal, relation, columns, moments[1:])
            ):
                raise history_denied("table", relation.name)
            self._permitted.add(relation)
