"""Storage keys: an order-preserving binary encoding of SQL values.

    storage id (4) | index id (2) | column … | inverted commit timestamp (8, added by mvcc/store.py)

Each column is self-delimiting, so no key is a prefix of another key of the same index. A column is encoded as:

    NULL                   01 (nulls first) or 03 (nulls last); only in nullable positions
    value                  02 (only in nullable positions), then the encoding below
    int2/4/8, date, time…  big-endian with the sign bit flipped
    float4/8               IEEE bits, flipped so that they sort; NaN is greatest, -0 = 0
    numeric                class byte, exponent, base-100 digits (see `_encode_numeric`)
    text family, bits      UTF-8, then 00 (PostgreSQL's text has no zero byte); bpchar without trailing blanks
    text with a collation  ICU's sort key, which ends with 00, then as above (see `frontend.types.collators`)
    bytea                  00 escaped as 00 FF, then 00 00
    inet, cidr, macaddr    unchanged: the first byte or the type determines the length
    uuid                   16 bytes
    interval               total microseconds in 16 bytes
    timetz                 UTC microseconds, then the zone
    "char"                 its byte (omitted if zero), then 00
    pg_lsn; tid            8 bytes; 16 bytes
    oidvector              the element count, then each element
    jsonb, cube            see `_encode_jsonb` and `encode_cube`
    ranges                 01 if empty; else 02, the lower bound and the upper bound. An unbounded side is 01 (lower)
                           or 03 (upper). Any other bound is 02, the value, and 01 or 02 according to whether the
                           boundary lies just before or just after the value.
    multiranges            each range, then 00
    arrays                 all elements as nullable columns, then 00, or 01 and the shape if there are several
                           dimensions: shorter arrays sort first, then those with fewer dimensions. For lower bounds
                           other than 1, see `_shifted_key`.

A descending column is the bitwise complement of all its bytes, including its marker. The NULL marker is chosen so that
NULLs sort as the index specifies.

Hot path: a key of one integer costs 0.25 µs (one struct call). Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Callable, Sequence
from decimal import Decimal
from itertools import zip_longest
from operator import lt
from typing import Any, NamedTuple, Protocol

from journal.errors import StatementFailed
from storage.catalog.objects import Locale
from storage.catalog.type_oids import CASELESS_TEXT, CUBE, HSTORE, LTREE, form_of
from storage.encoding.arrays import ShiftedArray
from storage.encoding.ascii_case import lower_ascii
from storage.encoding.cubes import limits, unpack_cube
from storage.encoding.rows import MULTIRANGE_RANGES, RANGE_ARRAYS, RANGE_SUBTYPES, Range

PREFIX_LENGTH = 6

FIRST_LARGE_OBJECTS_STORAGE_ID = 0x30000000
"""A database's OID, which has 30 bits, is added to this. Permanent tables have lower storage ids."""
FIRST_TEMPORARY_STORAGE_ID = 0x70000000
"""First storage id of temporary tables, whose rows stay in one node's memory and never reach the journal."""
TEMPORARY_KEYS = FIRST_TEMPORARY_STORAGE_ID.to_bytes(4, "big")
"""Keys greater than or equal to this belong to temporary tables."""

_PREFIX = struct.Struct(">IH")
_U16 = struct.Struct(">H")
_U32 = struct.Struct(">I")
_U64 = struct.Struct(">Q")
_F64 = struct.Struct(">d")

_COMPLEMENT = bytes(255 - byte for byte in range(256))

KeyEncoder = Callable[[Sequence[Any]], bytes]


def prefix(storage_id: int, index_id: int) -> bytes:
    """Return the six-byte prefix of all keys of an index. Index 0 holds the table's rows."""
    return _PREFIX.pack(storage_id, index_id)


def large_objects_prefix(database: int) -> bytes:
    """Return the key prefix of the rows that hold the large objects of the database with this OID."""
    return prefix(FIRST_LARGE_OBJECTS_STORAGE_ID + database, 0)


def successor(key: bytes) -> bytes:
    """Return the smallest key greater than every key that starts with `key`, or b"" if there is none."""
    trimmed = key.rstrip(b"\xff")
    return trimmed[:-1] + bytes((trimmed[-1] + 1,)) if trimmed else b""


def is_ascending(keys: Sequence[bytes]) -> bool:
    """Check whether each key is greater than the one before it."""
    return all(map(lt, keys, keys[1:], strict=False))


def _encode_int16(value: int) -> bytes:
    return _U16.pack(value + 0x8000)


def _encode_int32(value: int) -> bytes:
    return _U32.pack(value + 0x80000000)


def _encode_int64(value: int) -> bytes:
    return _U64.pack(value + 0x8000000000000000)


def _encode_xid8(value: int) -> bytes:
    """Encode an unsigned 64-bit value. Values beyond the bigint range sort after those within it."""
    return _encode_int64(value) if value < 2**63 - 1 else b"\xff" * 8 + _U64.pack(value)


def _encode_oid(value: int) -> bytes:
    return _U32.pack(value)


def _encode_bool(value: bool) -> bytes:
    return b"\x01" if value else b"\x00"


def _encode_float(value: float) -> bytes:
    if value != value:
        return b"\xff" * 8
    bits: int = _U64.unpack(_F64.pack(value + 0.0))[0]
    return _U64.pack(bits ^ 0xFFFFFFFFFFFFFFFF if bits >> 63 else bits | 0x8000000000000000)


def _encode_text(value: str) -> bytes:
    return value.encode() + b"\x00"


def _encode_caseless(value: str) -> bytes:
    return lower_ascii(value).encode() + b"\x00"


def _encode_char(value: str) -> bytes:
    """Encode a "char" value. Non-ASCII bytes are represented in memory as octal escapes."""
    return (bytes((int(value[1:], 8),)) if len(value) == 4 else value.encode()) + b"\x00"


def _encode_bpchar(value: str) -> bytes:
    return value.rstrip(" ").encode() + b"\x00"


def _encode_bytea(value: bytes) -> bytes:
    return value.replace(b"\x00", b"\x00\xff") + b"\x00\x00"


def _encode_uuid(value: str) -> bytes:
    return bytes.fromhex(value.replace("-", ""))


def _encode_interval(value: tuple[int, int, int]) -> bytes:
    total = (value[0] * 30 + value[1]) * 86_400_000_000 + value[2]
    return (total + (1 << 127)).to_bytes(16, "big")


def _encode_timetz(value: tuple[int, int]) -> bytes:
    return _encode_int64(value[0] + value[1] * 1_000_000) + _encode_int32(value[1])


def _encode_numeric(value: Decimal) -> bytes:
    """Encode a numeric value.

    The class byte is 10 for -Infinity, 20 negative, 30 zero, 40 positive, 50 Infinity and 60 NaN. A finite value is
    0.d1d2d3… × 100^exponent with base-100 digits, encoded as the exponent (a biased u16), each digit + 1 as a byte,
    then 00. An exponent that exceeds the u16 is FF FF FF and a u32, which sorts last because no digit's byte is FF. A
    negative value uses the complement of its magnitude's bytes.
    """
    if not value.is_finite():
        if value.is_nan():
            return b"\x60"
        return b"\x50" if value > 0 else b"\x10"
    sign, digits, exponent = value.as_tuple()
    if not any(digits):
        return b"\x30"
    text = "".join(map(str, digits)).lstrip("0")
    scale = int(exponent)
    point = len(text) + scale  # the value is 0.text × 10^point
    if point % 2:
        text = "0" + text
        point += 1
    text = text.rstrip("0")
    if len(text) % 2:
        text += "0"
    biased = point // 2 + 0x8000
    head = _U16.pack(biased) if biased <= 0xFFFF else b"\xff\xff\xff" + _U32.pack(biased)
    body = head + bytes(int(text[i : i + 2]) + 1 for i in range(0, len(text), 2)) + b"\x00"
    return b"\x20" + body.translate(_COMPLEMENT) if sign else b"\x40" + body


def _encode_lsn(value: int) -> bytes:
    return _U64.pack(value)


def _encode_tid(value: tuple[int, int]) -> bytes:
    return (value[0] << 16 | value[1]).to_bytes(16, "big")


def _encode_oidvector(value: list[int]) -> bytes:
    return _U32.pack(len(value)) + b"".join(map(_U32.pack, value))


def _encode_jsonb(value: str) -> bytes:
    """Encode a jsonb value as a type tag followed by its content.

    The tags are 01 top-level empty array, 02 null, 03 string, 04 number, 05 boolean, 06 array and 07 object. Containers
    start with their length.
    """
    document = json.loads(value, parse_int=Decimal, parse_float=Decimal)
    return b"\x01" if document == [] else _encode_json(document)


def _encode_json(value: Any) -> bytes:
    if value is None:
        return b"\x02"
    if isinstance(value, str):
        return b"\x03" + _encode_text(value)
    if isinstance(value, Decimal):
        return b"\x04" + _encode_numeric(value)
    if isinstance(value, bool):
        return b"\x05" + _encode_bool(value)
    if isinstance(value, list):
        return b"\x06" + _U32.pack(len(value)) + b"".join(map(_encode_json, value))
    # Object keys are already sorted: the canonical text orders them by length, then bytewise.
    members = [_encode_text(name) + _encode_json(member) for name, member in value.items()]
    return b"\x07" + _U32.pack(len(members)) + b"".join(members)


def _encode_address(value: bytes) -> bytes:
    return value


def encode_cube(value: bytes) -> bytes:
    """Encode the lower corner, the upper corner and the number of dimensions. A corner sorts as if padded with zeros.

    Only coordinates other than zero are written. Each follows its sign and its place, because an earlier one puts the
    cube further from the cube that has zero there.
    """
    key = b""
    for corner in limits(unpack_cube(value)):
        for place, number in enumerate(corner):
            if number:
                key += bytes((1, place) if number < 0 else (3, 255 - place)) + _encode_float(number)
        key += b"\x02"
    return key + value[3:4]


def _encode_plain(value: float | str | bytes | tuple[bytes, ...]) -> bytes:
    """Encode a range bound that is a float, a string, bytes, or a tuple that starts with its key."""
    if isinstance(value, tuple):
        return value[0]
    if isinstance(value, str):
        return _encode_text(value)
    return _encode_float(value) if isinstance(value, float) else _encode_bytea(value)


def _range_encoder(encode: Callable[[Any], bytes]) -> Callable[[Range], bytes]:
    def encode_range(value: Range) -> bytes:
        lower, upper, bounds = value
        if not bounds:
            return b"\x01"

        # A missing bound sorts outside all values. At the same value, an inclusive lower bound comes before an
        # exclusive one, and an inclusive upper bound after it.
        if lower is None:
            low = b"\x01"
        else:
            low = b"\x02" + encode(lower) + (b"\x01" if bounds[0] == "[" else b"\x02")
        if upper is None:
            high = b"\x03"
        else:
            high = b"\x02" + encode(upper) + (b"\x02" if bounds[1] == "]" else b"\x01")
        return b"\x02" + low + high

    return encode_range


def _multirange_encoder(encode: Callable[[Any], bytes]) -> Callable[[tuple[Range, ...]], bytes]:
    return lambda value: b"".join(map(encode, value)) + b"\x00"


_ENCODERS: dict[int, Callable[[Any], bytes]] = {
    16: _encode_bool,
    17: _encode_bytea,
    18: _encode_char,
    19: _encode_text,
    20: _encode_int64,
    21: _encode_int16,
    23: _encode_int32,
    24: _encode_oid,
    25: _encode_text,
    26: _encode_oid,
    27: _encode_tid,
    28: _encode_oid,
    29: _encode_oid,
    30: _encode_oidvector,
    700: _encode_float,
    650: _encode_address,
    701: _encode_float,
    774: _encode_address,
    790: _encode_int64,
    829: _encode_address,
    869: _encode_address,
    1042: _encode_bpchar,
    1043: _encode_text,
    1082: _encode_int32,
    1083: _encode_int64,
    1114: _encode_int64,
    1184: _encode_int64,
    1186: _encode_interval,
    1266: _encode_timetz,
    1560: _encode_text,
    1562: _encode_text,
    1700: _encode_numeric,
    2202: _encode_oid,
    2205: _encode_oid,
    2206: _encode_oid,
    2950: _encode_uuid,
    3220: _encode_lsn,
    3734: _encode_oid,
    3769: _encode_oid,
    3802: _encode_jsonb,
    4089: _encode_oid,
    4096: _encode_oid,
    5069: _encode_xid8,
    CASELESS_TEXT: _encode_caseless,
    HSTORE: _encode_text,
    LTREE: _encode_text,
    CUBE: encode_cube,
}
_ENCODERS.update(
    {oid: _range_encoder(_ENCODERS.get(subtype, _encode_plain)) for oid, subtype in RANGE_SUBTYPES.items()}
)
_ENCODERS.update({oid: _multirange_encoder(_ENCODERS[member]) for oid, member in MULTIRANGE_RANGES.items()})
_ARRAY_ELEMENTS: dict[int, int] = {
    22: 21, 271: 5069, 651: 650, 775: 774, 791: 790, 1040: 829, 1041: 869,
    1000: 16, 1008: 24, 1010: 27, 1001: 17, 1002: 18, 1003: 19, 1005: 21, 1007: 23, 1009: 25, 1014: 1042, 1015: 1043,
    1016: 20, 1021: 700, 1022: 701, 1028: 26, 1115: 1114, 1182: 1082, 1183: 1083, 1185: 1184, 1187: 1186, 1231: 1700,
    1270: 1266, 1561: 1560, 1563: 1562, 2207: 2202, 2210: 2205, 2211: 2206, 2951: 2950, 3221: 3220, 3807: 3802,
    4090: 4089, 4097: 4096, CASELESS_TEXT + 1: CASELESS_TEXT, HSTORE + 1: HSTORE, LTREE + 1: LTREE, **RANGE_ARRAYS,
    CUBE + 1: CUBE,
}  # fmt: skip


def is_indexable(type_oid: int) -> bool:
    """Check whether values of this type can be part of a key."""
    type_oid = form_of(type_oid)
    return type_oid in _ENCODERS or _ARRAY_ELEMENTS.get(type_oid) in _ENCODERS


class UnsupportedKey(StatementFailed):
    """An array has no key that sorts like it, because the keys of arrays with lower bounds of 1 leave no gap there."""

    sqlstate = "0A000"
    hint = "A slice such as a[:] has lower bounds of 1."


def array_encoder(element: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    """Return the encoder for arrays, given that for their elements."""

    def encode_array(array: list[Any]) -> bytes:
        value, shape = array, b""
        while value and isinstance(value[0], list):
            shape += _U32.pack(len(value))
            value = [item for part in value for item in part]
        items = b"".join([b"\x03" if item is None else b"\x02" + element(item) for item in value])
        if type(array) is ShiftedArray:
            if shape or (element is _encode_bytea and array.lower_bounds[0] < 1):
                kind = "multidimensional array that does not start at 1" if shape else "bytea array that starts below 1"
                raise UnsupportedKey(f"a {kind} is not supported in index, partition or collation keys")
            return _shifted_key(items, array.lower_bounds[0])
        # The length of the last dimension follows from the others.
        return items + b"\x01" + bytes((len(shape) // 4,)) + shape if shape else items + b"\x00"

    return encode_array


def _shifted_key(items: bytes, lower_bound: int) -> bytes:
    """Return a key just before or after that of the same array with the lower bound 1, which has no field for it."""
    if lower_bound > 1:
        return items + b"\x01\x00" + _encode_int32(lower_bound)
    # Nothing sorts before the final 00, so this key follows all smaller elements. Only a bytea has more bytes of FF.
    stem = items.rstrip(b"\x00")
    return stem[:-1] + bytes((stem[-1] - 1,)) + b"\xff" * 64 + _encode_int32(lower_bound)


def value_encoder(type_oid: int) -> Callable[[Any], bytes]:
    """Return the encoder for non-NULL values of a type. Raises KeyError if the type cannot be indexed."""
    type_oid = form_of(type_oid)
    encoder = _ENCODERS.get(type_oid)
    return encoder if encoder is not None else array_encoder(_ENCODERS[_ARRAY_ELEMENTS[type_oid]])


class KeyOrder(Protocol):
    """A collation's encoding of key values, which replaces that of their type."""

    def encoder(self, type_oid: int) -> Callable[[Any], bytes]: ...


class KeyColumn(NamedTuple):
    """One column of a key. A column that cannot be NULL (as in a primary key) has no marker byte."""

    type: int
    nullable: bool = True
    descending: bool = False
    nulls_first: bool = False
    collator: KeyOrder | None = None


_MARKED: dict[Callable[[Any], bytes], tuple[Callable[[int, int], bytes], int]] = {
    _encode_int32: (struct.Struct(">BI").pack, 1 << 31),
    _encode_int64: (struct.Struct(">BQ").pack, 1 << 63),
}


def column_encoder(column: KeyColumn) -> Callable[[Any], bytes]:
    """Return the encoder for one key column, including NULL handling and sort direction."""
    encode = value_encoder(column.type) if column.collator is None else column.collator.encoder(column.type)
    if not column.nullable:
        if not column.descending:
            return encode
        return lambda value: encode(value).translate(_COMPLEMENT)
    if not column.descending:
        null = b"\x01" if column.nulls_first else b"\x03"
        # Encode the most common index column types with one call instead of two.
        if encode is _encode_text:
            return lambda value: null if value is None else b"\x02%b\x00" % value.encode()
        if encode in _MARKED:
            pack, bias = _MARKED[encode]
            return lambda value: null if value is None else pack(2, value + bias)
        return lambda value: null if value is None else b"\x02" + encode(value)
    null = b"\x01" if column.nulls_first else b"\xff"
    return lambda value: null if value is None else (b"\x02" + encode(value)).translate(_COMPLEMENT)


def key_encoder(key_prefix: bytes, columns: Sequence[KeyColumn]) -> KeyEncoder:
    """Build a function that encodes a sequence of column values as a storage key, without version suffix.

    Given fewer values than columns, the function returns the prefix shared by all keys with those leading values.
    """
    encoders = [column_encoder(column) for column in columns]
    if len(columns) == 1 and not columns[0].nullable and not columns[0].descending:
        packed = {23: (struct.Struct(">IHI"), 0x80000000), 20: (struct.Struct(">IHQ"), 0x8000000000000000)}.get(
            form_of(columns[0].type)
        )
        if packed is not None:
            pack, bias = packed[0].pack, packed[1]
            storage_id, index_id = _PREFIX.unpack(key_prefix)

            def encode_one_integer(values: Sequence[Any]) -> bytes:
                return pack(storage_id, index_id, values[0] + bias) if values else key_prefix

            return encode_one_integer

    def encode_key(values: Sequence[Any]) -> bytes:
        return key_prefix + b"".join([encode(value) for encode, value in zip(encoders, values, strict=False)])

    return encode_key


_SIGNED = {21: 2, 23: 4, 1082: 4, 20: 8, 790: 8, 1083: 8, 1114: 8, 1184: 8}
"""Width in bytes, by OID, of the types that are encoded with the sign bit flipped."""


def row_key_values(key: bytes, type_oids: Sequence[int], locales: Sequence[Locale | None] = ()) -> list[Any] | None:
    """Decode the column values from a row key or from the key of a primary key index entry.

    Returns None if a column's type cannot be decoded from its key bytes (numeric, bpchar and others).

    Args:
        locales: The locale of each key column, if any has one.
    """
    values: list[Any] = []
    place = PREFIX_LENGTH
    has_markers = _PREFIX.unpack_from(key)[1] != 0
    for type_oid, locale in zip_longest(map(form_of, type_oids), locales):
        place += has_markers
        if locale is not None:
            if not locale.is_deterministic:
                return None
            place = key.find(0, place) + 1
        if type_oid in _SIGNED:
            size = _SIGNED[type_oid]
            values.append(int.from_bytes(key[place : place + size], "big") - (1 << 8 * size - 1))
        elif type_oid in (19, 25, 1043):
            size = key.index(0, place) + 1 - place
            values.append(key[place : place + size - 1].decode())
        elif type_oid == 2950:
            size = 16
            digits = key[place : place + size].hex()
            values.append("-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:])))
        else:
            return None
        place += size
    return values
