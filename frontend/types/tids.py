"""The type tid, whose values are (block, offset), and the tids that serve as `ctid`.

Rows are not stored in pages. A row's tid consists of its key and a checksum of its contents, so it is the same on all
nodes, before and after COMMIT, and changes with the row. All other tids are *page positions*.

    short   24 bits of an integer key, 20 of checksum     fits PostgreSQL's 48 bits, where no real table has rows
    long    88 bits of key, 39 of checksum                exceeds them: only Boreal's text format can represent it

A key of more than 88 bits is represented by its first 32, which narrow the search for the row, and 56 bits of its hash.

Clients divide a table into ranges of page positions, up to `relpages` or without an upper bound. Compared with a page
position, every row therefore lies in page 0, so that exactly one of those ranges has it.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from hashlib import blake2b

from frontend.errors import SqlError, unsupported
from frontend.types.integers import saturating_int
from frontend.types.interface import invalid_syntax

Tid = tuple[int, int]

SHORT_KEYS = range(1 << 24)
LONG_KEY_BYTES = 11
_FIRST_POSITION, _LAST_POSITION = (0, 1), (0, 291)  # PostgreSQL's MaxHeapTuplesPerPage

# DuckDB reads both parts as signed numbers. Clients use 10**9 and 2**31 - 1 as bounds beyond any table.
_SHORT_BLOCKS = range(0x3C000000, 0x7C000000)
_SHORT_OFFSETS = range(1 << 14, 1 << 15)
_KEPT_KEY_BYTES = 4
_BLOCK_BITS = 112

_TID = re.compile(r"[^()]*\(\s*(\d+),\s*(\d+)\)", re.ASCII)  # PostgreSQL ignores the text around the parentheses.
_NO_PAGES = "Rows are not stored in pages. Use a ctid that was read from the table, or the primary key."


def short_tid(key: int, contents: bytes) -> Tid:
    """Return the tid of a row whose key is in `SHORT_KEYS`."""
    number = key << 20 | int.from_bytes(blake2b(contents, digest_size=3).digest()) >> 4
    return _SHORT_BLOCKS.start + (number >> 14), _SHORT_OFFSETS.start + (number & 0x3FFF)


def long_tid(key: bytes, contents: bytes) -> Tid:
    """Return the tid of a row with any encoded key. Short keys, such as row ids, keep their order."""
    if len(key) > LONG_KEY_BYTES:
        key = key[:_KEPT_KEY_BYTES] + blake2b(key, digest_size=LONG_KEY_BYTES - _KEPT_KEY_BYTES).digest()
    bits = int.from_bytes(key.ljust(LONG_KEY_BYTES, b"\0") + blake2b(contents, digest_size=5).digest())
    return divmod(1 << 127 | bits >> 1, 1 << 16)


def short_key(value: Tid) -> int | None:
    """Return the key from which `short_tid` has made a row's tid, or None if the tid is long."""
    return (value[0] - _SHORT_BLOCKS.start) >> 6 if value[0] in _SHORT_BLOCKS else None


def key_start(value: Tid, key_bytes: int) -> bytes:
    """Return a prefix of the key from which `long_tid` has made a tid.

    Args:
        key_bytes: The length of the key if it is known and at most `LONG_KEY_BYTES`, and otherwise 0.
    """
    padded = (value[0] >> 23).to_bytes(LONG_KEY_BYTES + 1)[1:]
    return padded[:key_bytes] or padded[:_KEPT_KEY_BYTES].rstrip(b"\0")


def is_of_row(value: Tid) -> bool:
    """Check whether a tid has the form of a row's, rather than that of a page position."""
    return value[0] >> _BLOCK_BITS - 1 == 1 or (value[0] in _SHORT_BLOCKS and value[1] in _SHORT_OFFSETS)


def rows_satisfy(compare: Callable[[Tid, Tid], bool], position: Tid) -> bool:
    """Return `compare(ctid, position)` for a page position, which is the same for all rows.

    Raise 0A000 if the position divides the first page, or was computed from a row's block number.
    """
    if position[0] in _SHORT_BLOCKS:
        raise unsupported("a range of ctid that is computed from the block numbers of rows", hint=_NO_PAGES)
    if (result := compare(_FIRST_POSITION, position)) != compare(_LAST_POSITION, position):
        raise unsupported("a range of ctid that starts or ends inside the first page", hint=_NO_PAGES)
    return result


def require_of_row(value: Tid) -> None:
    """Raise 0A000 if a tid that a query looks up is a page position at which PostgreSQL could have a row."""
    if value[1] and not is_of_row(value):
        raise unsupported(f"looking up a row at the page position {tid_output(value)}", hint=_NO_PAGES)


def ordering(compare: Callable[[Tid, Tid], bool]) -> Callable[[Tid, Tid], bool]:
    """Build the SQL operator for Python's <, <=, > or >=."""

    def compare_tids(left: Tid, right: Tid) -> bool:
        if (is_left_row := is_of_row(left)) == is_of_row(right):
            return compare(left, right)
        return rows_satisfy(compare, right) if is_left_row else rows_satisfy(lambda a, b: compare(b, a), left)

    return compare_tids


def tid_input(text: str) -> Tid:
    """Parse the text format. Raise 22P02 if it is invalid."""
    match = _TID.match(text)
    if match is None or len(match[1]) > 40 or int(match[1]) >> _BLOCK_BITS or saturating_int(match[2]) >= 2**16:
        raise invalid_syntax("tid", text)
    return int(match[1]), saturating_int(match[2])


def tid_output(value: Tid) -> str:
    """Return the text format."""
    return f"({value[0]},{value[1]})"


def tid_send(value: Tid) -> bytes:
    """Return the binary format. Raise 22003 for a long tid."""
    if value[0] >= 2**32:
        raise SqlError(
            "22003",
            "tid out of range for the binary format",
            detail=f"A ctid fits only if the row's primary key is one integer from 0 to {SHORT_KEYS[-1]}.",
            hint="Identify the rows by their primary key, or select ctid::text.",
        )
    return struct.pack(">IH", *value)
