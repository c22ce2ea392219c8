"""The check of an exclusion constraint for one row.

Rows can conflict only if they agree in the parts that are compared with =. Those parts lead the entries of the
constraint's index, so the candidates are the *group* of entries with one prefix. The check locks that prefix as if it
were a row. Of two concurrent transactions that write to one group, the second therefore waits (READ COMMITTED, in one
region) or fails at COMMIT with 40001, even if their rows would not have conflicted.

A group is sorted by the remaining parts. If there is just one, and it is a range compared with && or a value compared
with <>, then a group with any conflict has one between neighbors. The rows that were checked earlier do not conflict
with each other, so it is enough to compare each new row with its two neighbors. If the first of those parts is
spatial, its neighborhood is searched (`frontend.sql.executor.spatial`). Otherwise the whole group is read.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain, islice
from typing import Any

from frontend.access.privileges import may_reveal_values
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.compiler.codegen import Binding, Module, row_bindings
from frontend.sql.compiler.expressions import plain_function
from frontend.sql.deparse.stored_text import key_names
from frontend.sql.executor.spatial import window_for
from frontend.sql.functions.other_types.ranges import is_empty
from frontend.sql.plan import logical
from frontend.transaction.transaction import EXCLUSIVE, Transaction
from frontend.types.ranges import is_range
from frontend.types.registry import type_by_oid
from storage.catalog.objects import SPATIAL_CLASSES
from storage.encoding.keys import PREFIX_LENGTH, KeyColumn, column_encoder, prefix, successor
from storage.encoding.rows import table_decoder
from storage.optimizations import ENABLED
from storage.store import Scan

Row = list[Any]
Values = tuple[Any, ...]

CHUNK_ENTRIES = 128
_NOT_NULL = b"\x02"  # the first byte of an ascending key column that has a value


class Exclusion:
    """One exclusion constraint of a table, compiled.

    Args:
        columns: The encoding of each key part.
    """

    def __init__(self, target: logical.WriteTarget, bound: logical.BoundIndex, columns: Sequence[KeyColumn]) -> None:
        self._table, self._index = target.table, bound.index
        self._decode = table_decoder(self._table.columns)
        self._rows_at = prefix(self._table.storage, 0)
        self._entries_at = prefix(self._table.storage, self._index.index_id)
        self._encoders = [(place, column_encoder(columns[place])) for place in self._index.entry_order]
        self._equal_count = self._index.operators.count("=")
        others = [(name, key.type) for name, key in zip(self._index.operators, bound.keys, strict=True) if name != "="]
        self._needs_only_neighbors = (
            ENABLED.exclusion_neighbors
            and len(others) < 2
            and not any(part.operator_class in SPATIAL_CLASSES for part in self._index.key)
            and all(name == "<>" or (name == "&&" and is_range(kind)) for name, kind in others)
        )
        self._key_of, self._conflict = _compiled(target, bound)

    def find(
        self, transaction: Transaction, row: Row, context: Context, key: bytes = b"", *, locks: bool = True
    ) -> bytes | None:
        """Return the key of a row that conflicts with `row`, or None.

        Args:
            key: Where the row or its old version is stored. It does not conflict with itself.
            locks: Exclude concurrent writers from the group.

        Raises:
            LockConflict: Another transaction writes to the group, or changes the conflicting row.
            SqlError: 23514 if the period of a temporal key is empty.
        """
        if self._index.temporal_key:
            self._require_period(row)
        values = self._key_of(row, context)
        if values is None:
            return None
        encoded = [encode(values[place]) for place, encode in self._encoders]
        group = self._entries_at + b"".join(encoded[: self._equal_count])
        if locks:
            transaction.lock(group, EXCLUSIVE)
        own = self._entries_at + b"".join(encoded) + key[PREFIX_LENGTH:]
        for other in self._candidates(transaction, values, group, own, key):
            stored = transaction.get(other)  # None only in the damaged tables that `boreal data verify` reads
            theirs = None if stored is None else self._key_of(self._decode(stored), context)
            if theirs is not None and self._conflict(values, theirs, context):
                transaction.find(other)  # Wait for a transaction that is changing the row.
                return other
        return None

    def _require_period(self, row: Row) -> None:
        column = self._table.columns[self._index.key[-1].number - 1]
        if (period := row[column.number - 1]) is not None and is_empty(period):
            where = f'column "{column.name}" in relation "{self._table.name}"'
            raise SqlError("23514", f"empty WITHOUT OVERLAPS value found in {where}")

    def _candidates(
        self, transaction: Transaction, values: Values, group: bytes, own: bytes, key: bytes
    ) -> Iterator[bytes]:
        """Yield the keys of the rows in a group that may conflict with the row at `key`, whose entry is `own`."""
        for place, _ in self._encoders[self._equal_count :][:1]:
            kind = SPATIAL_CLASSES.get(self._index.key[place].operator_class or "")
            if kind is not None and (window := window_for(kind, kind, values[place])) is not None:
                suffixes = chain.from_iterable(window.suffixes(transaction, group + _NOT_NULL))
                yield from filter(key.__ne__, map(self._rows_at.__add__, suffixes))
                return
        row_keys = self._neighbor if self._needs_only_neighbors else self._row_keys
        for low, high, reverse in ((group, own, True), (own, successor(group), False)):
            yield from row_keys(transaction.scan(low, high, reverse=reverse), key)

    def _neighbor(self, scan: Scan, key: bytes) -> Iterator[bytes]:
        return islice(self._row_keys(scan, key, chunk_entries=2), 1)

    def _row_keys(self, scan: Scan, key: bytes, chunk_entries: int = CHUNK_ENTRIES) -> Iterator[bytes]:
        """Yield the row keys of the scanned index entries, except `key`."""
        while not scan.done:
            for _, suffix in scan.fetch(chunk_entries):
                if (other := self._rows_at + suffix) != key:
                    yield other

    def check(self, transaction: Transaction, row: Row, context: Context, key: bytes = b"") -> None:
        """Raise 23P01 if another row conflicts with `row`. See `find`."""
        other = self.find(transaction, row, context, key)
        if other is not None:
            message = f'conflicting key value violates exclusion constraint "{self._index.name}"'
            raise self._violation(transaction, context, message, "existing key", row, other)

    def validate(self, transaction: Transaction, row: Row, context: Context, key: bytes) -> None:
        """Like `check`, for a row that existed before the constraint or its index."""
        other = self.find(transaction, row, context, key, locks=False)
        if other is not None:
            message = f'could not create exclusion constraint "{self._index.name}"'
            raise self._violation(transaction, context, message, "key", row, other)

    def _violation(
        self, transaction: Transaction, context: Context, message: str, noun: str, row: Row, other: bytes
    ) -> SqlError:
        table, parts = self._table, self._index.key
        detail = f"Key conflicts with {noun}."
        if may_reveal_values(context.principal, table, [part.number for part in parts]):
            names = key_names(context.catalog, table, parts)
            mine, theirs = [
                ", ".join(
                    [
                        type_by_oid(part.type).output(value, context)
                        for part, value in zip(parts, self._key_of(each, context) or (), strict=True)
                    ]
                )
                for each in (row, self._decode(transaction.get(other) or b""))
            ]
            detail = f"Key ({names})=({mine}) conflicts with {noun} ({names})=({theirs})."
        schema = context.catalog.objects[table.schema].name
        error = SqlError("23P01", message, detail=detail, schema=schema, table=table.name, constraint=self._index.name)
        error.violating_key = other
        return error


def _compiled(
    target: logical.WriteTarget, bound: logical.BoundIndex
) -> tuple[Callable[[Row, Context], Values | None], Callable[[Values, Values, Context], bool]]:
    """Compile the key of a row, which is None if the row cannot conflict, and the test of two keys."""
    module = Module(plain=True)
    function, expressions = plain_function("key_of", ["row", "context"], module)
    scope = row_bindings("row", target.row_ids)
    if bound.predicate is not None:
        function.line(f"if not ({expressions.test(bound.predicate, scope)}): return None")
    function.line(f"values = {expressions.tuple_of(bound.keys, scope)}")
    function.finish("None if any(value is None for value in values) else values")
    function, expressions = plain_function("conflict", ["one", "other", "context"], module)
    tests = [
        expressions.test(
            operator, {("case", 0): Binding(f"one[{place}]", False), ("case", 1): Binding(f"other[{place}]", False)}
        )
        for place, operator in enumerate(bound.operators)
        if bound.index.operators[place] != "=" or bound.index.key[place].operator_class in SPATIAL_CLASSES
    ]
    function.finish(" and ".join([f"({test})" for test in tests]) or "True")
    names = module.execute(f"exclusion constraint {bound.index.name}")
    return names["key_of"], names["conflict"]
