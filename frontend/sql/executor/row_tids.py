"""Computes the `ctid` of stored rows, and finds rows by it. `frontend.types.tids` describes the values."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from frontend.errors import SqlError
from frontend.sql.executor.key_ranges import Range, distinct_lookup_values, key_maker
from frontend.transaction.transaction import Transaction
from frontend.transaction.visibility import Reader
from frontend.transaction.write_buffer import UPDATE
from frontend.types import oids, tids
from frontend.types.tids import Tid
from storage.catalog.objects import Index, Table
from storage.encoding.keys import PREFIX_LENGTH, KeyColumn, prefix, successor
from storage.encoding.rows import other_encodings, row_encoder, table_decoder

_INTEGERS = ([oids.INT2], [oids.INT4], [oids.INT8])
_KEY_BYTES = {oids.INT2: 2, oids.INT4: 4, oids.INT8: 8, oids.DATE: 4, oids.TIMESTAMP: 8, oids.TIMESTAMPTZ: 8}
_ROW_ID_BYTES = 8
_BATCH_KEYS = 256


def has_short_tids(table: Table) -> bool:
    """Check whether those rows of a table whose key is in `tids.SHORT_KEYS` have short tids."""
    # Other tables of a tree can have equal keys, which only the long checksum tells apart reliably.
    has_local_key = table.inherits or (table.parent and table.primary_key and not table.primary_key.parent)
    return [table.columns[number - 1].type for number in table.key_columns] in _INTEGERS and not has_local_key


def whole_key_bytes(table: Table) -> int:
    """Return the length of a table's keys if it is fixed and a long tid has all of it, and otherwise 0."""
    sizes = [_KEY_BYTES.get(table.columns[number - 1].type, 0) for number in table.row_key] or [_ROW_ID_BYTES]
    return sum(sizes) if all(sizes) and sum(sizes) <= tids.LONG_KEY_BYTES else 0


def tid_maker(table: Table) -> Callable[[bytes, bytes], Tid]:
    """Return a function from the key and the stored bytes of a row to its ctid."""
    columns, key_columns = table.columns, table.key_columns
    may_be_short = has_short_tids(table)
    # The checksum must not let a role guess the values of dropped columns or attributes.
    may_have_dropped = any(column.dropped or column.fields for column in columns)
    decode, encode = table_decoder(columns), row_encoder(columns)

    def tid(key: bytes, stored: bytes) -> Tid:
        row = decode(stored) if may_be_short or may_have_dropped else []
        if may_have_dropped:
            live = [None if column.dropped else value for column, value in zip(columns, row, strict=False)]
            stored = stored[:1] + encode(live)  # The first byte distinguishes `other_encodings`.
        if may_be_short and (number := row[key_columns[0] - 1]) in tids.SHORT_KEYS:
            return tids.short_tid(number, key + stored)
        return tids.long_tid(key[PREFIX_LENGTH:], key + stored)

    return tid


def distinct(values: Iterable[Tid | None] | None) -> set[Tid]:
    """Return the tids of a list that is NULL or may contain NULLs."""
    return {value for value in values or () if value is not None}


def range_finder(
    table: Table, index: Index | None, key: Sequence[KeyColumn]
) -> Callable[[Reader, set[Tid]], Iterator[Range]]:
    """Return a function from tids to disjoint key ranges that include their rows. `TidPath` has the arguments."""
    rows_at, key_bytes = prefix(table.storage, 0), whole_key_bytes(table)
    make_key = key_maker(rows_at if index is None else prefix(table.storage, index.index_id), key)

    def ranges(reader: Reader, wanted: set[Tid]) -> Iterator[Range]:
        numbers = {value: tids.short_key(value) for value in wanted if tids.is_of_row(value)}
        starts = [rows_at + tids.key_start(value, key_bytes) for value, number in numbers.items() if number is None]
        if key:
            keys = [make_key(number) for number in distinct_lookup_values([*numbers.values()], key[0].type, None)]
            starts += keys if index is None else [rows_at + row for row in reader.get_each(keys, _BATCH_KEYS) if row]
        end = b""
        for start in sorted(starts):
            if start >= end:
                yield start, (end := successor(start))

    return ranges


def may_pass(compare: Callable[[Tid, Tid], bool], bound: Tid | None) -> bool:
    """Return False if no row satisfies `compare(ctid, bound)`, so that the scan can be skipped."""
    return bound is not None and (tids.is_of_row(bound) or tids.rows_satisfy(compare, bound))


def check_lookups(values: Iterable[Any]) -> None:
    """Raise 0A000 if a page position is among these tids, NULLs and arrays of them."""
    for value in values:
        if isinstance(value, list):
            check_lookups(value)
        elif value is not None:
            tids.require_of_row(value)


class UpdatedTids:
    """Gives each row a new ctid in an UPDATE that uses ctid, so that only one session can claim the row by it."""

    def __init__(self, tables: Iterable[Table]) -> None:
        self._makers = {prefix(table.storage, 0): tid_maker(table) for table in tables}

    def renew(self, transaction: Transaction, key: bytes, old: Tid) -> Tid:
        """Return the ctid of the row just written. If it is still `old`, store the row in another encoding first."""
        tid, stored = self._makers[key[:PREFIX_LENGTH]], transaction.peek(key)
        assert stored is not None
        if (new := tid(key, stored)) != old:
            return new
        for other in other_encodings(stored):
            if (new := tid(key, other)) != old:
                transaction.put(key, other, UPDATE)
                return new
        raise SqlError("54000", "could not give the updated row a new ctid", hint="Update it without using ctid.")
