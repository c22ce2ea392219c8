"""Bulk foreign key checks for statements that insert many rows: COPY and multi-row INSERT.

    rows ──add──▶ distinct referenced keys ──end of the statement, or COMMIT──▶ each parent is looked up and locked

`foreign_keys` does the same for single rows, and remembers each row. In a large load most rows share their parent with
other rows, so this module keeps only the distinct keys. The rows are read again only for keys that have no parent.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from itertools import islice
from typing import Any

from frontend.evaluation.context import Context
from frontend.sql.compiler import foreign_keys
from frontend.sql.compiler.foreign_keys import CHUNK, EMPTY, Row, Yields
from frontend.sql.compiler.periods import PeriodFinder
from frontend.sql.executor.key_types import is_key_compatible
from frontend.sql.executor.state import ExecutionState
from frontend.sql.plan.logical import WriteTarget
from frontend.transaction.transaction import KEY_SHARE, Transaction, make_readable
from frontend.types import oids
from storage.catalog.objects import Constraint, Table
from storage.optimizations import ENABLED

Values = tuple[Any, ...]

_PLAIN = frozenset(
    {
        oids.BOOL, oids.INT2, oids.INT4, oids.INT8, oids.TEXT, oids.VARCHAR, oids.UUID, oids.DATE, oids.TIMESTAMP,
        oids.TIMESTAMPTZ,
    }
)  # fmt: skip
"""Types whose equal values are also equal in Python and encode to the same key bytes."""


class NewReferences:
    """The distinct keys that a table's new rows reference through one foreign key.

    For a deferred constraint, this object is added to the transaction's list of checks to run at COMMIT.

    Attributes:
        values: Maps each referenced key to the number of the first row that references it.
    """

    __slots__ = ("constraint", "places", "table", "values")

    parent_side = False

    def __init__(self, table: Table, constraint: Constraint) -> None:
        self.table = table
        self.constraint = constraint
        self.places = [number - 1 for number in constraint.columns]
        self.values: dict[Values, int] = {}

    def missing(
        self, transaction: Transaction, context: Context
    ) -> Generator[list[Any], None, list[tuple[int, Values]]]:
        """Lock all parents, and return (row number, key values) for each key that has no parent.

        Raises:
            KeyIsBusy: Another transaction holds a conflicting lock on a parent.
        """
        catalog = context.catalog
        finder = foreign_keys.parent_finder(catalog, catalog.table(self.constraint.foreign_table), self.constraint)
        assert not isinstance(finder, PeriodFinder)  # A period is not among the `_PLAIN` types.
        found: list[tuple[int, Values]] = []
        waiting = iter(self.values.items())
        while some := list(islice(waiting, CHUNK)):
            wanted = [(values, number) for values, number in some if None not in values]
            keys = finder.find_each(transaction, [values for values, _ in wanted])
            for key, (values, number) in zip(keys, wanted, strict=True):
                if key is None:
                    found.append((number, values))
                else:
                    transaction.lock(key, KEY_SHARE)
            yield EMPTY
        return found

    def check(self, transaction: Transaction, context: Context) -> Yields:
        """Run the deferred check at COMMIT, and raise 23503 if a row has no parent.

        The inserted rows may have been deleted or updated since, so a missing parent is an error only if a row still
        references it.
        """
        missing = yield from self.missing(transaction, context)
        if missing:
            for _ in make_readable(transaction):
                yield EMPTY
        for _, values in missing:
            table = context.catalog.table(self.table.oid)  # It may have lost an index since.
            for item in foreign_keys.children(transaction, context, table, self.constraint, values):
                if item is not None:
                    raise foreign_keys.no_parent(context, self.table, self.constraint, values)
                yield EMPTY


class ReferencedKeys:
    """The referenced keys, for all foreign keys, of the rows that one statement inserts into a table."""

    __slots__ = ("_count", "references")

    def __init__(self, table: Table, constraints: Sequence[Constraint]) -> None:
        self.references = [NewReferences(table, constraint) for constraint in constraints]
        self._count = 0

    def add(self, rows: Sequence[Row]) -> None:
        """Record the keys that the newly written `rows` reference. Hot path."""
        count = self._count
        for references in self.references:
            known = references.values
            for number, values in enumerate(
                zip(*[[row[place] for row in rows] for place in references.places], strict=True), count
            ):
                if values not in known:
                    known[values] = number
        self._count = count + len(rows)

    def finish(self, state: ExecutionState) -> Yields:
        """Check the immediate constraints at the end of the statement, and queue the deferred ones.

        Raises:
            SqlError: 23503 for the first row that has no parent.
            KeyIsBusy: Another transaction holds a conflicting lock on a parent.
        """
        missing: list[tuple[int, int, Values]] = []
        for place, references in enumerate(self.references):
            if not references.values:
                continue
            if foreign_keys.is_deferred(references.constraint, state.constraints_deferred):
                state.deferred.append(references)
            else:
                found = yield from references.missing(state.transaction, state.context)
                missing += [(number, place, values) for number, values in found]
        if missing:
            _, place, values = min(missing, key=lambda one: one[:2])
            references = self.references[place]
            raise foreign_keys.no_parent(state.context, references.table, references.constraint, values)


def referenced_keys_factory(target: WriteTarget) -> Callable[[], ReferencedKeys] | None:
    """Return a factory of collectors that check the foreign keys of a statement's inserted rows in bulk.

    Each execution creates its own collector. Return None if rows must be checked one by one: the table is partitioned,
    has a deferrable unique constraint, or has a foreign key that is NOT VALID, is MATCH FULL, or has key types whose
    values cannot be compared directly.
    """
    table = target.table
    if target.keys:
        return None
    for constraint in target.checked_later:
        if constraint.kind != "f" or not constraint.validated or constraint.match_full or not ENABLED.bulk_foreign_keys:
            return None
        parent = next((other for other in target.parents if other.oid == constraint.foreign_table), None)
        types = [table.columns[number - 1].type for number in constraint.columns]
        if parent is None or not _PLAIN.issuperset(types):
            return None
        if not all(
            map(
                is_key_compatible,
                types,
                [parent.columns[number - 1].type for number in constraint.foreign_columns],
                strict=False,
            )
        ):
            return None
    return partial(ReferencedKeys, table, target.checked_later)


def finish_statement(state: ExecutionState, gathered: Sequence[ReferencedKeys]) -> Yields:
    """Finish the bulk foreign key checks of all tables that the statement has written."""
    for each in gathered:
        yield from each.finish(state)
