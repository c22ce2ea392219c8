"""`PartitionWriter`: the `RowWriter` of a partitioned table, which passes each row on to the writer of its leaf.

Statements see rows in the layout of the table that they name. A leaf whose columns are numbered differently gets a
converted copy. An UPDATE that changes a row's leaf deletes the row there and inserts it into the other.

It also serves an UPDATE, DELETE or MERGE on an inheritance parent. A child's row carries its table and its own columns
with it (see `logical.Scan`), and never changes its leaf.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, cast

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.compiler.partition_routing import bound_test, router
from frontend.sql.compiler.row_writer import Row, RowWriter, row_writer
from frontend.sql.executor.change_logging import begin_change
from frontend.sql.executor.dml_errors import changed_by_routine
from frontend.sql.plan import logical
from frontend.transaction.transaction import Transaction
from storage.catalog.objects import Table
from storage.catalog.partitions import column_numbers, row_converter


class Leaf:
    """One leaf of a partitioned table. Its writer is compiled when the first row reaches it."""

    def __init__(self, parent: Table, target: logical.WriteTarget) -> None:
        self.target = target
        self._parent = parent
        self._to_own, self._to_parent = row_converter(parent, target.table), row_converter(target.table, parent)
        self._changed: dict[frozenset[int], frozenset[int]] = {}

    @cached_property
    def writer(self) -> RowWriter:
        return row_writer(self.target)

    def own(self, row: Row) -> Row:
        """Return a row of the partitioned table in the leaf's layout. That may be the same list."""
        return row if self._to_own is None else self._to_own(row)

    def as_parent(self, row: Row) -> Row:
        """Return a row of the leaf in the partitioned table's layout. That may be the same list."""
        return row if self._to_parent is None else self._to_parent(row)

    def numbers(self, changed: frozenset[int]) -> frozenset[int]:
        """Translate attribute numbers of the partitioned table."""
        found = self._changed.get(changed)
        if found is None:
            numbers = column_numbers(self._parent, self.target.table)
            found = self._changed[changed] = frozenset([numbers[number] for number in changed])
        return found

    def changed(self, changed: frozenset[int]) -> frozenset[int]:
        """Return the leaf's attributes that an UPDATE may change, given `Triggers.changed` of the statement's table."""
        return self.numbers(changed)

    def write(self, row: Row, function: Callable[[Row], Any]) -> Any:
        """Call `function` with the leaf's form of `row`, and copy the generated columns that it computes back."""
        own = self.own(row)
        result = function(own)
        if own is not row and self.target.generated:
            row[:] = self.as_parent(own)
        return result


class _Child(Leaf):
    """An inheritance child, which can have columns that the parent lacks."""

    def __init__(self, parent: Table, target: logical.WriteTarget) -> None:
        super().__init__(parent, target)
        self._places = [(theirs - 1, mine - 1) for theirs, mine in column_numbers(parent, target.table).items()]

    def own(self, row: Row) -> Row:
        own = list(row[-1])
        for theirs, mine in self._places:
            own[mine] = row[theirs]
        return own

    def as_parent(self, row: Row) -> Row:
        return [*super().as_parent(row), self.target.table.oid, row]

    def changed(self, changed: frozenset[int]) -> frozenset[int]:
        if any(each.trigger.timing == "BEFORE" for each in self.target.triggers):
            return frozenset([column.number for column in self.target.table.columns if not column.dropped])
        return self.numbers(changed)


class _HeldWrites:
    """Stands in for a transaction and holds its writes back, so that a batch for several leaves fails as a whole."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction
        self.held: list[Callable[[], None]] = []

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._transaction, name)
        if not name.startswith("put"):
            return found
        return lambda *arguments: self.held.append(partial(found, *arguments))


class PartitionWriter(RowWriter):
    """Writes the rows of a partitioned table. See `RowWriter` for the methods."""

    def __init__(self, target: logical.WriteTarget) -> None:
        self.target = target
        self.table = target.table
        self._route = router(target)
        self.fits = bound_test(target) if target.ancestors else None
        self._leaves = {
            leaf.table.oid: (_Child if self.table.children and place else Leaf)(self.table, leaf)
            for place, leaf in enumerate(target.leaves)  # An inheritance parent is its own first leaf.
        }
        self._by_storage = {leaf.target.table.storage.to_bytes(4, "big"): leaf for leaf in self._leaves.values()}
        unique = [bound.index for bound in target.indexes if bound.index.exclusive]
        self.referable = frozenset([part.number for index in unique for part in index.key])
        self.prepare, self.store, self.insert = self._prepare, self._store, self._insert
        self.delete, self.insert_many = self._delete, self._insert_many

    def leaf_for(self, row: Row, context: Context) -> Leaf:
        """Return the leaf that a row belongs to. Raise 23514 if there is none."""
        if self.fits is not None and not self.fits(row, context):
            raise self.partition_violation(row, context)
        return self._leaves[self._route(row, context)]

    def leaf_at(self, key: bytes) -> Leaf:
        """Return the leaf that stores the row with this key."""
        return self._by_storage[key[:4]]

    def partition_oid(self, row: Row, context: Context) -> int:
        """Return the value of tableoid for a written row."""
        return self._route(row, context)

    def read(self, transaction: Transaction, key: bytes) -> Row:
        leaf = self.leaf_at(key)
        return leaf.as_parent(leaf.writer.read(transaction, key))

    def generate(self, key: bytes | None, row: Row, context: Context, changed: frozenset[int] | None) -> None:
        leaf = self.leaf_for(row, context)
        in_place = leaf.changed(changed) if key and changed is not None and self.leaf_at(key) is leaf else None
        leaf.write(row, lambda own: leaf.writer.generate(key, own, context, in_place))

    def _prepare(self, row: Row, context: Context) -> None:
        leaf = self.leaf_for(row, context)
        leaf.write(row, lambda own: leaf.writer.prepare(own, context))

    def _store(self, transaction: Transaction, row: Row, context: Context) -> bytes:
        leaf = self.leaf_for(row, context)
        return leaf.writer.store(transaction, leaf.own(row), context)

    def _insert(self, transaction: Transaction, row: Row, context: Context) -> bytes:
        leaf = self.leaf_for(row, context)
        key: bytes = leaf.write(row, lambda own: leaf.writer.insert(transaction, own, context))
        return key

    def _delete(self, transaction: Transaction, key: bytes, row: Row, context: Context) -> None:
        leaf = self.leaf_at(key)
        leaf.writer.delete(transaction, key, leaf.own(row), context)

    def _insert_many(self, transaction: Transaction, rows: Sequence[Row], context: Context) -> int:
        batches: dict[Leaf, list[Row]] = {}
        leaves = [self.leaf_for(row, context) for row in rows]
        for leaf, row in zip(leaves, rows, strict=True):
            batches.setdefault(leaf, []).append(leaf.own(row))
        if len(batches) > 1 and any(begin_change(transaction, leaf.target.table, context) for leaf in batches):
            # The change log needs the rows in order. Their writes are first tried and discarded, to find any error.
            for leaf, batch in batches.items():
                leaf.writer.insert_many(cast("Transaction", _HeldWrites(transaction)), batch, context)
            prepared = {leaf: iter(batch) for leaf, batch in batches.items()}
            for leaf in leaves:
                leaf.writer.store(transaction, next(prepared[leaf]), context)
            return len(rows)
        holding = _HeldWrites(transaction)
        for leaf, batch in batches.items():
            leaf.writer.insert_many(cast("Transaction", holding), batch, context)
        for put in holding.held:
            put()
        return len(rows)

    def checked_keys(self, changed: frozenset[int] | None = None) -> list[logical.BoundIndex | None]:
        return [bound for bound in self.target.indexes if bound.index.exclusive and changed is None]

    def prefetch(
        self,
        transaction: Transaction,
        rows: Iterable[Row | None],
        context: Context,
        changed: frozenset[int] | None = None,
        *,
        with_rows: bool = False,
    ) -> None:
        batches: dict[Leaf, list[Row | None]] = {}
        for row in filter(None, rows):
            try:
                leaf = self.leaf_for(row, context)
            except SqlError:  # storing the row raises it
                continue
            batches.setdefault(leaf, []).append(leaf.own(row))
        for leaf, batch in batches.items():
            leaf.writer.prefetch(transaction, batch, context, with_rows=with_rows)

    def updater(self, changed: frozenset[int]) -> Callable[..., bytes]:
        def update(transaction: Transaction, key: bytes, old: Row, new: Row, context: Context) -> bytes:
            source, destination = self.leaf_at(key), self.leaf_for(new, context)
            if source is not destination:
                source.writer.delete(transaction, key, source.own(old), context)
                transaction.note_move(key)
                return self._insert(transaction, new, context)
            in_place = source.writer.updater(source.changed(changed))
            found: bytes = source.write(new, lambda own: in_place(transaction, key, source.own(old), own, context))
            return found

        return update

    def _stays(self, key: bytes, row: Row, context: Context) -> bool:
        with suppress(SqlError):  # no partition accepts the row
            return self.leaf_for(row, context) is self.leaf_at(key)
        return False

    def check_outdated_update(self, key: bytes, new: Row, context: Context) -> None:
        if not self._stays(key, new, context):  # A row that moves is deleted first.
            raise changed_by_routine("deleted")
        self.prepare(new, context)

    def require_same_leaf(self, key: bytes, row: Row, context: Context) -> None:
        """Raise 0A000 if ON CONFLICT DO UPDATE would move the row with this key to another partition."""
        if self._stays(key, row, context):
            return
        raise SqlError(
            "0A000",
            "invalid ON UPDATE specification",
            detail="The result tuple would appear in a different partition than the original tuple.",
        )

    def conflict_finder(self, arbiters: tuple[int, ...], skips: bool) -> Callable[..., bytes | None]:
        finders: dict[Leaf, Callable[..., bytes | None]] = {}

        def find(transaction: Transaction, row: Row, context: Context) -> bytes | None:
            leaf = self.leaf_for(row, context)
            if leaf not in finders:
                own = [
                    bound.index.oid for bound in leaf.target.indexes if _descends(context, bound.index.oid, arbiters)
                ]
                finders[leaf] = leaf.writer.conflict_finder(tuple(own), skips)
            return finders[leaf](transaction, leaf.own(row), context)

        return find


def _descends(context: Context, oid: int, indexes: tuple[int, ...]) -> bool:
    """Check whether an index is attached to one of `indexes`, directly or through other levels."""
    while oid and oid not in indexes:
        oid = context.catalog.index(oid).parent
    return bool(oid)
