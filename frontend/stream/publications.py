"""What a set of publications publishes: which tables, columns, operations and rows a follower gets.

    Publications(catalog, names).table(table) ──▶ PublishedTable: columns, operations, a filter for each operation

The combination is PostgreSQL's (pgoutput.c): an operation is published if one publication publishes it; a row if one of these has no
filter on the table, or one whose filter is true; column lists must agree. Filters are compiled once a table, take about a microsecond a
row, and need no session, since nothing but the row decides (`sql/binder/row_filters.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from frontend.errors import SqlError
from frontend.evaluation.context import plain_context
from frontend.sql.compiler.row_functions import row_test
from frontend.sql.system_catalog.publications import bound_filter, entry_of, published_columns, publishes

if TYPE_CHECKING:
    from storage.catalog.objects import Catalog, Publication, PublishedRelation, Table

Filter = Callable[[Sequence[Any]], bool]
"""Whether a row is published; it takes the row's values by attribute number - 1. Raises SqlError where the condition fails."""


class PublishedTable(NamedTuple):
    """What is sent of a table.

    Attributes:
        columns: attribute numbers in order; no dropped and no generated ones.
        insert_filter, update_filter, delete_filter: None: every row.
    """

    columns: tuple[int, ...]
    inserts: bool
    updates: bool
    deletes: bool
    truncates: bool
    insert_filter: Filter | None
    update_filter: Filter | None
    delete_filter: Filter | None


class Publications:
    """Some publications of one catalog, which is `catalog`.

    Raises:
        SqlError: 42704 where the catalog has none of such a name.
    """

    def __init__(self, catalog: Catalog, names: Sequence[str]) -> None:
        self.catalog = catalog
        self._publications: list[Publication] = []
        for name in dict.fromkeys(names):
            publication = catalog.publication(name)
            if publication is None:
                raise SqlError("42704", f'publication "{name}" does not exist')
            self._publications.append(publication)
        self._tables: dict[int, tuple[Table, PublishedTable | None]] = {}

    def table(self, table: Table) -> PublishedTable | None:
        """What is sent of a table; None where it is not published. Remembered until the table changes.

        Raises:
            SqlError: 0A000 where the publications have different column lists for it.
        """
        known, published = self._tables.get(table.oid, (None, None))
        if known is not table:
            published = self._combined(table)
            self._tables[table.oid] = (table, published)
        return published

    def _combined(self, table: Table) -> PublishedTable | None:
        publishing = [
            (publication, entry_of(publication, table))
            for publication in self._publications
            if publishes(publication, table)
        ]
        if not publishing:
            return None
        lists = {published_columns(table, entry) for _, entry in publishing}
        if len(lists) > 1:
            name = f"{self.catalog.objects[table.schema].name}.{table.name}"
            raise SqlError("0A000", f'cannot use different column lists for table "{name}" in different publications')
        combined = partial(self._filter, table, publishing)
        return PublishedTable(
            columns=lists.pop(),
            inserts=any(publication.inserts for publication, _ in publishing),
            updates=any(publication.updates for publication, _ in publishing),
            deletes=any(publication.deletes for publication, _ in publishing),
            truncates=any(publication.truncates for publication, _ in publishing),
            insert_filter=combined("inserts"),
            update_filter=combined("updates"),
            delete_filter=combined("deletes"),
        )

    def _filter(
        self,
        table: Table,
        publishing: Sequence[tuple[Publication, PublishedRelation | None]],
        operation: Literal["inserts", "updates", "deletes"],
    ) -> Filter | None:
        """The filters of those that publish the operation, joined by OR; None where one of them has no filter."""
        texts = [
            None if entry is None else entry.filter
            for publication, entry in publishing
            if getattr(publication, operation)
        ]
        conditions = list(dict.fromkeys([text for text in texts if text is not None]))
        if None in texts or not conditions:
            return None
        bound = [bound_filter(self.catalog, table, text).expression for text in conditions]
        return row_test(table, bound, plain_context(self.catalog))
