"""Entry lists: which entries each row has in an index whose expression or predicate calls a function.

    prefix(storage, index + 1) + the row key's suffix  →  msgpack [is unique, [entry key without its prefix, …]]

Such a function may give another result when the row is deleted than when it was written: it can be replaced, be falsely
declared IMMUTABLE, or depend on a text search configuration or the rules of a time zone. DELETE and UPDATE therefore
remove the entries that the row's list names instead of computing them again. A row without entries has no list.

A list is written together with its row, so the conflict check of the row covers it.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

import msgspec

from frontend.transaction.write_buffer import ENTRY_DELETE, ENTRY_PUT, UNIQUE_DELETE
from storage.encoding.keys import PREFIX_LENGTH, prefix

if TYPE_CHECKING:
    from frontend.transaction.transaction import Transaction
    from storage.catalog.objects import Index

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[bool, list[bytes]]).decode


class EntryLists:
    """The entry lists of one index. `suffix` is always a row's key without its prefix, and entries are whole keys.

    Attributes:
        start: The prefix of the lists' keys.
    """

    def __init__(self, storage: int, index: Index) -> None:
        self._entries_at, self.start = [prefix(storage, index_id) for index_id in index.index_ids]

    def writes(self, suffix: bytes, entries: Collection[bytes], is_unique: bool) -> list[tuple[bytes, bytes, int]]:
        """Return the write of a new row's list as (key, value, kind), or nothing if the row has no entries."""
        if not entries:
            return []
        return [
            (self.start + suffix, _encode((is_unique, sorted([key[PREFIX_LENGTH:] for key in entries]))), ENTRY_PUT)
        ]

    def decode(self, value: bytes | None) -> tuple[list[bytes], bool]:
        """Return (the entries of a stored list, whether they must be unique). None stands for no list."""
        is_unique, keys = (False, []) if value is None else _decode(value)
        return [self._entries_at + key for key in keys], is_unique

    def read(self, transaction: Transaction, suffix: bytes) -> tuple[list[bytes], bool]:
        """Return (a row's entries, whether they must be unique)."""
        return self.decode(transaction.get(self.start + suffix))

    def remove(self, transaction: Transaction, suffix: bytes) -> None:
        """Delete a row's list."""
        transaction.put(self.start + suffix, b"", ENTRY_DELETE)

    def remove_entries(self, transaction: Transaction, suffix: bytes) -> bool:
        """Delete a row's entries and its list. Return False if it has none."""
        entries, is_unique = self.read(transaction, suffix)
        for key in entries:
            transaction.put(key, b"", UNIQUE_DELETE if is_unique else ENTRY_DELETE)
        if entries:
            self.remove(transaction, suffix)
        return bool(entries)
