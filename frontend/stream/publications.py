"""Combines a set of publications to determine which tables, columns, operations and rows a consumer receives.

    Publications(catalog, names).table(table) ──▶ PublishedTable: columns, operations, a filter for each operation

The rules are PostgreSQL's (pgoutput.c). An operation is published if any publication publishes it. A row is published
if one of those publications has no row filter for the table, or has a filter that is true. Column lists must be
identical.

Filters are compiled once per table and take about a microsecond per row. They need no session, because they depend only
on the row (`sql/binder/row_filters.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Literal, NamedTuple

from frontend.errors import SqlError
from frontend.evaluation.context import plain_context
from frontend.sql.compiler.row_functions import row_test
from frontend.sql.system_catalog.publications import bound_filter, entry_of, published_columns
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Publication, PublishedRelation, Table
from storage.catalog.publications import published_as

Filter = Callable[[Sequence[Any]], bool]
"""A row filter. It takes values indexed by attribute number - 1 and returns True if the row is published.

It raises SqlError if evaluating the condition fails.
"""


class PublishedTable(NamedTuple):
    """The published columns, operations and rows of a table.

    Attributes:
        table: The table that consumers see, to which the other fields refer. With `publish_via_partition_root`, that is
            an ancestor of a partition.
        columns: Attribute numbers in order, excluding dropped and generated columns.
        insert_filter, update_filter, delete_filter: The operation's row filter, or None if all rows are published.
    """

    table: Table
    columns: tuple[int, ...]
    inserts: bool
    updates: bool
    deletes: bool
    truncates: bool
    insert_filter: Filter | None
    update_filter: Filter | None
    delete_filter: Filter | None


class Publications:
    """A set of publications as defined in one catalog version, `catalog`.

    Args:
        require_functions: Raises 42501 unless the consumer may call the functions (OIDs) of a row filter.

    Raises:
        SqlError: One of the named publications does not exist (42704).
    """

    def __init__(
        self, catalog: Catalog, names: Sequence[str], require_functions: Callable[[set[int]], None] = lambda _: None
    ) -> None:
        self._require_functions = require_functions
        self.catalog = catalog
        self._publications: list[Publication] = []
        for name in dict.fromkeys(names):
            publication = catalog.publication(name)
            if publication is None:
                raise SqlError("42704", f'publication "{name}" does not exist')
            self._publications.append(publication)
        self._tables: dict[int, tuple[Table, PublishedTable | None]] = {}

    def table(self, table: Table) -> PublishedTable | None:
        """Return how `table` is published, or None if it is not. The result is cached until the table changes.

        Raises:
            SqlError: The publications have different column lists for the table (0A000).
        """
        known, published = self._tables.get(table.oid, (None, None))
        if known is not table:
            published = self._combined(table)
            self._tables[table.oid] = (table, published)
        return published

    def includes(self, table: Table) -> bool:
        """Check whether any of the publications includes the table, of which `table` may be an earlier version."""
        return any(published_as(self.catalog, publication, table) for publication in self._publications)

    def in_catalog(self, catalog: Catalog, other_names: Sequence[str] = ()) -> Publications:
        """Return those of the publications that exist in another catalog version, as defined there.

        The publications that have one of `other_names` there are included too.
        """
        names = [catalog.objects[each.oid].name for each in self._publications if each.oid in catalog.objects]
        return Publications(catalog, [*names, *filter(catalog.publication, other_names)], self._require_functions)

    def _combined(self, table: Table) -> PublishedTable | None:
        """Return how a table is published, or None if it is not. Raise 0A000 if its column lists differ."""
        # A partition may be published under the name of an ancestor. The highest one wins, and only the publications
        # that use it contribute their operations, columns and filters.
        paths = [(publication, published_as(self.catalog, publication, table)) for publication in self._publications]
        longest = max([path for _, path in paths], key=len, default=[])
        if not longest:
            return None
        table = longest[-1]
        publishing = [(each, entry_of(each, table)) for each, path in paths if len(path) == len(longest)]

        lists = {published_columns(table, entry) for _, entry in publishing}
        if len(lists) > 1:
            name = f"{self.catalog.objects[table.schema].name}.{table.name}"
            raise SqlError("0A000", f'cannot use different column lists for table "{name}" in different publications')

        combined = partial(self._filter, table, publishing)
        return PublishedTable(
            table=table,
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
        """Combine with OR the row filters of the publications that publish `operation`.

        Return None if any of them has no filter.
        """
        texts = [
            None if entry is None else entry.filter
            for publication, entry in publishing
            if getattr(publication, operation)
        ]
        conditions = list(dict.fromkeys([text for text in texts if text is not None]))
        if None in texts or not conditions:
            return None
        bound = [bound_filter(self.catalog, table, text) for text in conditions]
        self._require_functions({oid for each in bound for oid in each.functions})
        return row_test(table, [each.expression for each in bound], plain_context(self.catalog, table.owner))
