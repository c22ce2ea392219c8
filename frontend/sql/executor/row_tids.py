"""Computes the `ctid` of stored rows. `frontend.types.tids` describes the values."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from frontend.errors import SqlError
from frontend.transaction.transaction import Transaction
from frontend.transaction.write_buffer import UPDATE
from frontend.types import oids, tids
from frontend.types.tids import Tid
from storage.catalog.objects import Table
from storage.encoding.keys import PREFIX_LENGTH, prefix
from storage.encoding.rows import other_encodings, row_encoder, table_decoder

_INTEGERS = ([oids.INT2], [oids.INT4], [oids.INT8])


def tid_maker(table: Table) -> Callable[[bytes, bytes], Tid]:
    """Return a function from the key and the stored bytes of a row to its ctid."""
    columns, key_columns = table.columns, table.key_columns
    # Other tables of a tree can have equal keys, which only the long checksum tells apart reliably.
    has_local_key = table.inherits or (table.parent and table.primary_key and not table.primary_key.parent)
    may_be_short = [columns[number - 1].type for number in key_columns] in _INTEGERS and not has_local_key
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
