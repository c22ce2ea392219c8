"""The writes by which nodes that share a sequence tell each other what they have drawn.

Like notifications, they matter as parts of events. Each has a constant key, so that the storage views keep little.
"""

from __future__ import annotations

import struct

from storage.encoding import keys
from storage.encoding.messages import NOTIFICATIONS_STORAGE_ID

PREFIX = keys.prefix(NOTIFICATIONS_STORAGE_ID, 1)
MARKS_KEY = PREFIX + b"m"
"""Its value has one mark for each shared range from which the transaction has drawn."""
ANNOUNCEMENTS_PREFIX = PREFIX + b"a"

RANGE_ID = struct.Struct(">IQQ")
"""The OID and generation of a sequence, and the epoch in which the range is valid."""
_MARK = struct.Struct(f">{RANGE_ID.size}sQ")


def encode_mark(range_id: bytes, slot: int) -> bytes:
    """Return the mark of a range's value number `slot`, counted from 0. The marks of a range sort by their slots."""
    return _MARK.pack(range_id, slot)


def decode_mark(mark: bytes) -> tuple[bytes, int]:
    """Return the arguments of `encode_mark`."""
    range_id, slot = _MARK.unpack(mark)
    return range_id, slot


def split_marks(value: bytes) -> list[bytes]:
    """Return the marks in a value of `MARKS_KEY`."""
    return [value[start : start + _MARK.size] for start in range(0, len(value), _MARK.size)]


def with_mark(value: bytes, mark: bytes) -> bytes:
    """Return a value of `MARKS_KEY` in which a later mark replaces that of the same range."""
    range_id = mark[: RANGE_ID.size]
    return b"".join([each for each in split_marks(value) if not each.startswith(range_id)]) + mark
