"""Cursors: the tokens that an HTTP consumer stores to resume exactly after the last line that it processed.

Each of the three forms says what the consumer has received:

    0/16B3748                    everything up to and including this LSN
    0/16B3748-m2                 only the first two messages of the transaction that starts one byte before this LSN
    0/16B3748-t16384-00000001…   of the snapshot at this LSN: the tables before OID 16384, and that one up to this key

LSNs and keys are identical on all cluster members, so a cursor is valid on any node. The first form uses PostgreSQL's
LSN notation, so an LSN obtained through the PostgreSQL protocol is a valid cursor.
"""

from __future__ import annotations

from typing import NamedTuple


class Cursor(NamedTuple):
    """A resume point in the change stream, valid on any node.

    Its text form is an LSN (`0/16B3748`), optionally followed by `-m<messages>` or `-t<table>-<key>`.

    Attributes:
        lsn: LSN of the last byte that the consumer has received.
        messages: Number of logical messages received at that LSN, or 0 for all of them.
        table: OID of the table being sent in an initial snapshot, or 0 outside a snapshot.
        key: Key of the last snapshot row received, or b"" if no row of that table was received.
    """

    lsn: int
    messages: int = 0
    table: int = 0
    key: bytes = b""

    def __str__(self) -> str:
        text = format_lsn(self.lsn)
        if self.table:
            return f"{text}-t{self.table}-{self.key.hex()}"
        return f"{text}-m{self.messages}" if self.messages else text


def format_lsn(lsn: int) -> str:
    """Format an LSN in PostgreSQL's notation, such as 0/16B3748."""
    return f"{lsn >> 32:X}/{lsn & 0xFFFFFFFF:X}"


def parse_cursor(text: str) -> Cursor | None:
    """Parse a cursor. Return None if `text` is not a valid cursor."""
    place, *rest = text.split("-")
    high, slash, low = place.partition("/")
    if not slash or not (_is_word(high) and _is_word(low)):
        return None
    lsn = int(high, 16) << 32 | int(low, 16)
    if not rest:
        return Cursor(lsn)
    kind, number = rest[0][:1], rest[0][1:]
    if not (number.isascii() and number.isdigit() and len(number) <= 10 and int(number)):
        return None
    if kind == "m" and len(rest) == 1:
        return Cursor(lsn, messages=int(number))
    if kind == "t" and len(rest) == 2:
        try:
            return Cursor(lsn, table=int(number), key=bytes.fromhex(rest[1]))
        except ValueError:
            return None
    return None


def _is_word(text: str) -> bool:
    return 0 < len(text) <= 8 and all(letter in "0123456789abcdefABCDEF" for letter in text)
