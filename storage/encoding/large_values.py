"""The format of a row that leaves out its large values.

    MARK | size of the whole row (8) | msgpack: [the row with NULL for those values, {position: version suffix}]

Such a row is a *patch* in an event. Its suffixes are empty, and stand for the values of the row that it replaces. It is
a *stub* in a storage view, where each suffix names a separately stored value (`storage.mvcc.value_store`). Filling in
the values gives exactly the original bytes. Neither form is valid msgpack, so code that takes it for a row fails.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import msgspec
from msgspec import Raw

from journal.errors import CorruptData
from journal.event import FIRST_TABLE

MARK = b"\xff\xc1large"
"""It sorts after every row, so hot paths test `value < MARK`, or the maximum of a batch, before `is_abridged`."""

UNCHANGED_BYTES_MIN = 2 << 10
"""An update leaves out the unchanged values that have at least this size."""

_BODY = len(MARK) + 8
_NULL = b"\xc0"
_ROWS = bytes(2)


class Abridged(NamedTuple):
    """A decoded patch or stub. The keys of `suffixes` are attribute numbers - 1."""

    row: bytes
    suffixes: dict[int, bytes]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Abridged).decode
_split = msgspec.msgpack.Decoder(list[Raw]).decode


def is_row_key(key: bytes) -> bool:
    """Check whether a key, with or without its version suffix, is that of a row of a user table."""
    return key >= FIRST_TABLE and key[4:6] == _ROWS


def is_abridged(key: bytes, value: bytes) -> bool:
    """Check whether a value is a patch or a stub. The key matters, because an index entry can have any bytes."""
    return value.startswith(MARK) and is_row_key(key)


def whole_bytes(row: bytes) -> int:
    """Return the size of a row, including any values that it leaves out."""
    return int.from_bytes(row[len(MARK) : _BODY]) if row.startswith(MARK) else len(row)


def logical_bytes(key: bytes, value: bytes) -> int:
    """Return `whole_bytes` for a row, and the length of any other value."""
    return whole_bytes(value) if value >= MARK and is_row_key(key) else len(value)


def encode_abridged(size_bytes: int, row: bytes, suffixes: dict[int, bytes]) -> bytes:
    """Encode a patch or a stub, given the size of the whole row and the fields of `Abridged`."""
    return MARK + size_bytes.to_bytes(8) + _encode((row, suffixes))


def decode_abridged(value: bytes) -> Abridged:
    """Decode a patch or a stub."""
    return _decode(value[_BODY:])


def values_of(row: bytes) -> list[Raw]:
    """Return the encoded values of a row without copying them, or [] if it cannot be divided and so stays whole."""
    try:
        return _split(row)
    except msgspec.DecodeError, RecursionError:
        return []


def with_values(row: bytes, replacements: Mapping[int, bytes | Raw]) -> bytes:
    """Replace encoded values of a row, by position. The array's header stays as it is, because ctid depends on it."""
    values: list[bytes | Raw] = [*_split(row)]
    header = row[: len(row) - sum(map(len, values))]
    for place, value in replacements.items():
        values[place] = value
    return b"".join([header, *values])


def abridge(row: bytes, places: list[int], suffix: bytes) -> bytes:
    """Return a row without its values at these positions, which all get one suffix, or the row if there are none."""
    if not places:
        return row
    return encode_abridged(len(row), with_values(row, dict.fromkeys(places, _NULL)), dict.fromkeys(places, suffix))


def make_patch(row: bytes, before: bytes) -> bytes:
    """Return a patch that turns the whole row `before` into `row`, or `row` if they share no large value."""
    pairs = enumerate(zip(values_of(row), values_of(before), strict=False))
    return abridge(row, [place for place, (new, old) in pairs if len(new) >= UNCHANGED_BYTES_MIN and new == old], b"")


def apply_patch(patch: bytes, before: bytes | None) -> bytes:
    """Return the whole row of a patch, given the whole row that it replaces. Raises CorruptData if they do not fit."""
    (row, places), old = decode_abridged(patch), values_of(before or b"")
    row = with_values(row, {place: old[place] for place in places if place < len(old)})
    if len(row) != whole_bytes(patch):
        raise CorruptData("an update refers to a large value that the previous version of its row does not have")
    return row
