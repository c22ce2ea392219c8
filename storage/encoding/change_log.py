"""The format of the change log: a transaction's changes to published tables, in the order in which it made them.

An event's ordinary writes are the net effect on each key. The change log consists of further writes, which only the
journal keeps. Their order in the event is significant, and the numbers in their keys only make the keys distinct.
`frontend.sql.executor.change_logging` writes them, and `frontend.stream.decoder` reads them.
"""

from __future__ import annotations

import msgspec

from journal.event import JOURNAL_ONLY

RECORD_PREFIX = JOURNAL_ONLY + b"r"
"""Followed by a unique number (8 bytes). The value is a `Record`."""
TABLE_PREFIX = JOURNAL_ONLY + b"t"
"""Followed by a table's OID (4 bytes). The value is `COMPLETE` if the records have all changes of that table."""
COMPLETE, INCOMPLETE = b"\1", b"\0"

# The flags of a change. The first two are the options of pgoutput's Truncate message.
CASCADE = 1
RESTART_IDENTITY = 2
LAST_TABLE = 4
"""The last of the tables that one statement truncates."""
NEW_KEY = 8
"""An update of the primary key."""


class RowRecord(msgspec.Struct, array_like=True, gc=False, tag=0):
    """An insert, update or delete.

    Attributes:
        table: The table's OID.
        kind: A `WriteKind`. It is KEY_UPDATE if the replica identity may have changed.
        key: The storage key of the old row, or b"" for an insert.
        old: The old row if the same transaction has written it. Otherwise b"", and the storage view has the row.
        new: The new row, or b"" for a delete. This and `old` may be patches (`storage.encoding.large_values`) to the
            row that had `key` before the transaction.
    """

    table: int
    kind: int
    key: bytes
    old: bytes
    new: bytes
    flags: int = 0


class TruncateRecord(msgspec.Struct, array_like=True, gc=False, tag=1):
    """The truncation of the table with the OID `table`."""

    table: int
    flags: int


class ObjectRecord(msgspec.Struct, array_like=True, gc=False, tag=2):
    """The encoded catalog object that applies to the following records, or b"" if the transaction has dropped it."""

    oid: int
    value: bytes


Record = RowRecord | TruncateRecord | ObjectRecord

encode_record = msgspec.msgpack.Encoder().encode
_decoder: msgspec.msgpack.Decoder[Record] = msgspec.msgpack.Decoder(Record)
decode_record = _decoder.decode
