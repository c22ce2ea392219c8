"""Row encoding: a row is stored as a msgpack array indexed by attribute number.

Stored rows need no rewrite when a column is added (shorter rows are padded with the column's `missing` value) or
dropped (its slot stays, as nil). msgpack represents int, float, str, bytes, bool, nil and lists natively. Values that
do not survive untyped decoding are restored according to the column type: numeric (stored as text), and interval,
timetz, tid and ranges (stored as arrays). An array with a lower bound other than 1 is stored as the map
{"lower": its lower bounds, "items": the stored form of the same array without them}.

Hot path: a four-column row costs about 0.25 µs to encode and 0.15 µs to decode, plus one call per column that needs
restoring. Guarded by tests/storage/bench_storage.py.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from decimal import Decimal
from functools import partial
from struct import Struct
from typing import Any, NamedTuple

import msgspec

from journal.errors import StatementFailed
from storage.catalog.objects import Column, Field
from storage.catalog.type_oids import PLAIN_MULTIRANGE, PLAIN_RANGE, RECORD, form_of, may_be_array
from storage.encoding.arrays import ShiftedArray
from storage.encoding.records import record_class

NUMERIC_OID = 1700
INTERVAL_OID = 1186
TIMETZ_OID = 1266
TID_OID = 27
TIDARRAY_OID = 1010
RECORDARRAY_OID = 2287

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder().decode
_ARRAY_OF_MANY = Struct(">BI").pack

decode_stored: Callable[[bytes], list[Any]] = _decode
"""Decode a row to raw msgpack values, without padding for added columns. The caller restores what it needs."""

encode_row: Callable[[Sequence[Any]], bytes] = _encode
"""Encode the values of a row, by attribute number - 1 (None for dropped columns)."""


class Interval(NamedTuple):
    """An interval as PostgreSQL stores it: three independent components."""

    months: int
    days: int
    microseconds: int


class Range(NamedTuple):
    """A value of a range type.

    Attributes:
        lower, upper: The bounds, or None if that side is unbounded.
        bounds: The brackets, such as "[)", with a parenthesis on an unbounded side. "" denotes the empty range.
    """

    lower: Any
    upper: Any
    bounds: str


RANGE_SUBTYPES = {3904: 23, 3906: NUMERIC_OID, 3908: 1114, 3910: 1184, 3912: 1082, 3926: 20, PLAIN_RANGE: 0}
"""Subtype OID by range type OID. 0 stands for floats, strings, bytes and `frontend.types.keyed_bounds`."""
MULTIRANGE_RANGES = {
    4451: 3904,
    4532: 3906,
    4533: 3908,
    4534: 3910,
    4535: 3912,
    4536: 3926,
    PLAIN_MULTIRANGE: PLAIN_RANGE,
}
"""Range type OID by multirange type OID. A multirange value is a tuple of ranges."""
RANGE_ARRAYS = {
    **{oid + 1: oid for oid in RANGE_SUBTYPES},
    6150: 4451, 6151: 4532, 6152: 4533, 6153: 4534, 6155: 4535, 6157: 4536, PLAIN_MULTIRANGE + 1: PLAIN_MULTIRANGE,
}  # fmt: skip
"""Element type OID by array type OID, for arrays of ranges and multiranges."""
_ARRAY_ELEMENT = {1231: NUMERIC_OID, 1187: INTERVAL_OID, 1270: TIMETZ_OID, TIDARRAY_OID: TID_OID, **RANGE_ARRAYS}
_NATIVE = frozenset({16, 20, 21, 23, 25, 1042, 1043, 1114, 1184})
"""The most common types that need no conversion. Planning asks about each column."""

FieldCounter = Callable[[int], None]
Restorer = Callable[[Any], Any]


def _store_tids(value: Any) -> Any:
    """Split a block number that exceeds msgpack's 64 bits: such a tid is stored as [low bits, offset, high bits]."""
    if isinstance(value, list):
        return [*map(_store_tids, value)]
    return value if value is None or value[0] < 2**64 else (value[0] % 2**64, value[1], value[0] >> 64)


def _restore_tid(value: list[int]) -> tuple[int, int]:
    return value[0] + (value[2] << 64 if len(value) > 2 else 0), value[1]


_SCALAR_RESTORERS: dict[int, Restorer] = {
    NUMERIC_OID: Decimal,
    INTERVAL_OID: Interval._make,
    TIMETZ_OID: tuple,
    TID_OID: _restore_tid,
}


def _value_restorer(type_oid: int) -> Restorer | None:
    """Return the function that restores a non-NULL, non-array value from msgpack; None if none is needed."""
    if type_oid in RANGE_SUBTYPES:
        return _range_restorer(RANGE_SUBTYPES[type_oid])
    if type_oid in MULTIRANGE_RANGES:
        member = _range_restorer(RANGE_SUBTYPES[MULTIRANGE_RANGES[type_oid]])
        return lambda value: tuple([member(item) for item in value])
    return _SCALAR_RESTORERS.get(type_oid)


def _restore_plain_bound(value: Any) -> Any:
    return tuple(value) if type(value) is list else value


def _range_restorer(subtype: int) -> Restorer:
    bound = _value_restorer(subtype) if subtype else _restore_plain_bound
    if bound is None:
        return Range._make

    def restore_range(value: list[Any]) -> Range:
        lower, upper, bounds = value
        return Range(None if lower is None else bound(lower), None if upper is None else bound(upper), bounds)

    return restore_range


def _is_array(value: Any, element_oid: int) -> bool:
    """Check whether an array item is a subarray, as opposed to an element that is stored as a list."""
    if not isinstance(value, list):
        return False
    if element_oid in RANGE_SUBTYPES:
        return not isinstance(value[-1], str)
    if element_oid in MULTIRANGE_RANGES:
        return bool(value) and not (value[0] and isinstance(value[0][-1], str))
    return element_oid == NUMERIC_OID or not isinstance(value[0], int)


def restorer(type_oid: int, fields: Sequence[Field] = (), count_fields: FieldCounter | None = None) -> Restorer | None:
    """Return a function that converts a msgpack-decoded value of this type to its run-time representation.

    For example, it turns the stored string of a numeric into a Decimal. It passes NULL (None) through. `fields`
    describes the attributes of a composite type. `count_fields` gets the number of fields before composite values are
    built, and may raise an exception to stop.

    Returns None instead of a function if the type's values need no conversion.
    """
    if type_oid in _NATIVE:
        return None
    restore = _content_restorer(form_of(type_oid), fields, count_fields)
    if not may_be_array(type_oid):
        return restore
    if restore is None:
        return restore_bounds
    return lambda value: (
        ShiftedArray(restore(value["items"]), value["lower"]) if type(value) is dict else restore(value)
    )


def restore_bounds(value: Any) -> Any:
    """Restore an array whose elements need no conversion."""
    return ShiftedArray(value["items"], value["lower"]) if type(value) is dict else value


def _content_restorer(type_oid: int, fields: Sequence[Field], count_fields: FieldCounter | None) -> Restorer | None:
    """Return the part of `restorer` that ignores an array's lower bounds, or None if nothing needs conversion."""
    # An array of composite values is stored as (shape, elements). Its fields are counted before any is built.
    if type_oid in (RECORD, RECORDARRAY_OID):
        is_array, of_record = type_oid == RECORDARRAY_OID, _record_restorer(fields, count_fields)
        of_value = partial(restore_records, of_record) if is_array else of_record
        if count_fields is None:
            return of_value

        def restore_counted(value: Any) -> Any:
            records = value[1] if is_array and value is not None else [value]
            count_fields(len(fields) * (len(records) - records.count(None)))
            return of_value(value)

        return restore_counted

    # Any other type is converted value by value, and an array of it through all its dimensions.
    element = _ARRAY_ELEMENT.get(type_oid, 0)
    restore = _value_restorer(element or type_oid)
    if restore is None:
        return None
    if not element:
        return lambda value: None if value is None else restore(value)

    def restore_array(value: Any) -> Any:
        if value is None:
            return None
        items: list[Any] = []
        for item in value:
            if item is None:
                items.append(None)
            elif _is_array(item, element):
                items.append(restore_array(item))
            else:
                items.append(restore(item))
        return items

    return restore_array


# ── composite values ────────────────────────────────────────────────────────────────────────────────────────────────
# A composite value is stored like a row, as an array indexed by attribute number. An array of composite values is
# therefore stored with its shape, to distinguish dimensions from elements.


class RecordMismatch(StatementFailed):
    """A composite value has other field types than the column that is to store it, because of an ALTER TYPE."""

    sqlstate = "42804"


def _record_restorer(fields: Sequence[Field], count_fields: FieldCounter | None) -> Callable[[Any], Any]:
    """Prepare at the first value, because nested types have up to thousands of attributes that may all be NULL."""
    live: list[tuple[int, Restorer | None]] = []
    make: Callable[[list[Any]], Any] | None = None

    def restore(value: Any) -> Any:
        nonlocal live, make
        if value is None:
            return None
        if make is None:
            live = [
                (place, restorer(each.type, each.fields, count_fields))
                for place, each in enumerate(fields)
                if not each.dropped
            ]
            known = [field for field in fields if not field.dropped]
            make = record_class(tuple([field.type for field in known]), tuple([field.name for field in known]))
        count = len(value)  # attributes that were added later are missing
        found = [(value[place] if place < count else None, function) for place, function in live]
        return make([item if function is None or item is None else function(item) for item, function in found])

    return restore


def restore_records(restore: Restorer, value: Any) -> Any:
    """Restore an array of composite values. Added attributes can make it a thousand times as large as it is stored."""
    if value is None:
        return None
    shape, items = value
    records = [restore(item) for item in items]
    for length in reversed(shape[1:]):
        records = [records[start : start + length] for start in range(0, len(records), length)]
    return records


def _storer(type_oid: int, fields: Sequence[Field]) -> Callable[[Any], Any] | None:
    """Return the inverse of `restorer` for a type, or None if msgpack can encode its values directly."""
    if type_oid in _NATIVE:
        return None
    store = _content_storer(form_of(type_oid), fields)
    if not may_be_array(type_oid):
        return store

    def store_array(value: Any) -> Any:
        items = value if store is None else store(value)
        return {"lower": value.lower_bounds, "items": items} if type(value) is ShiftedArray else items

    return store_array


def _content_storer(form: int, fields: Sequence[Field]) -> Callable[[Any], Any] | None:
    """Return the part of `_storer` that ignores an array's lower bounds, or None if nothing needs conversion."""
    if form not in (RECORD, RECORDARRAY_OID):
        return _store_tids if form in (TID_OID, TIDARRAY_OID) else None

    # A composite value has only its live attributes, but the stored form keeps a NULL in the place of each dropped one.
    # Without dropped attributes and conversions, the two are the same.
    parts = [None if field.dropped else (_storer(field.type, field.fields) or _itself) for field in fields]
    is_plain = all(part is _itself for part in parts)
    types = tuple([field.type for field in fields if not field.dropped])

    def store(value: Any) -> Any:
        if value is not None and getattr(value, "types", None) != types:
            raise RecordMismatch("composite value does not match the attributes of its column")
        if value is None or is_plain:
            return value
        items = iter(value)
        return [None if part is None or (item := next(items)) is None else part(item) for part in parts]

    def store_records(value: Any) -> Any:
        if value is None:
            return None

        # A stored element is an array too, so the dimensions are flattened and recorded separately.
        shape = [len(value)]
        while value and isinstance(value[0], list):
            shape.append(len(value[0]))
            value = [item for part in value for item in part]
        return [shape, [store(item) for item in value]]

    return store_records if form == RECORDARRAY_OID else store


def _itself(value: Any) -> Any:
    return value


# ── rows ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def row_encoder(columns: Sequence[Column]) -> Callable[[Sequence[Any]], bytes]:
    """Build a function that encodes a row, ordered by attribute number, as bytes for `table_decoder`."""
    found = [(place, _storer(column.type, column.fields)) for place, column in enumerate(columns)]
    storers = [(place, function) for place, function in found if function is not None]
    if not storers:
        return encode_row

    def encode(row: Sequence[Any]) -> bytes:
        values = list(row)
        for place, function in storers:
            values[place] = function(values[place])
        return _encode(values)

    return encode


def table_decoder(columns: Sequence[Column]) -> Callable[[bytes], list[Any]]:
    """Build a function that decodes a table's stored row into its values, ordered by attribute number."""
    return row_decoder(
        [column.type for column in columns],
        [column.missing for column in columns],
        [column.fields for column in columns],
    )


def other_encodings(stored: bytes) -> list[bytes]:
    """Return the encodings of a stored row that have a header of 3 or 5 bytes. They decode to the same values."""
    count = len(_decode(stored))
    values = stored[{0xDC: 3, 0xDD: 5}.get(stored[0], 1) :]
    return [header + values for header in (b"\xdc" + count.to_bytes(2), b"\xdd" + count.to_bytes(4))]


def heads_decoder(
    columns: Sequence[Column], wanted: Collection[int]
) -> Callable[[Sequence[bytes]], Iterable[Sequence[Any]]]:
    """Build a function that decodes a batch of stored rows up to the last wanted column.

    Skipping the trailing columns is much cheaper than decoding them.

    Args:
        wanted: Attribute numbers. Other columns before the last wanted one are returned as raw msgpack values.
    """
    columns = columns[: max(wanted, default=0)]
    fields = [
        (f"value{place}", Any, msgspec.field(default_factory=partial(_itself, value)))
        for place, value in enumerate(values_added_later(columns))
    ]
    head: Any = msgspec.defstruct("Head", fields, array_like=True, gc=False)
    decode = msgspec.msgpack.Decoder(list[head]).decode
    restorers = [
        (column.number - 1, restore)
        for column in columns
        if column.number in wanted and (restore := restorer(column.type, column.fields)) is not None
    ]

    def decode_heads(stored: Sequence[bytes]) -> Iterable[Sequence[Any]]:
        heads = map(msgspec.structs.astuple, decode(_as_one_array(stored)))
        if not restorers:
            return heads
        rows = [*map(list, heads)]
        for place, restore in restorers:
            for row in rows:
                row[place] = restore(row[place])
        return rows

    return decode_heads


def _as_one_array(stored: Sequence[bytes]) -> bytes:
    """Concatenate stored rows into one msgpack array, so that a single call decodes them all."""
    return b"".join((_ARRAY_OF_MANY(0xDD, len(stored)), *stored))


def values_added_later(columns: Sequence[Column]) -> list[Any]:
    """Return each column's value for rows written before the column was added.

    The list is indexed by attribute number - 1 and holds raw msgpack values, as from `decode_stored`.
    """
    return [None if column.missing is None else _decode(column.missing) for column in columns]


def row_decoder(
    type_oids: Sequence[int],
    missing: Sequence[bytes | None],
    fields: Sequence[Sequence[Field]] | None = None,
) -> Callable[[bytes], list[Any]]:
    """Build a function that decodes a stored row into a list with one value per attribute number.

    Args:
        type_oids: Column types, indexed by attribute number - 1.
        missing: For each column, its encoded value in rows written before it was added (`Column.missing`), or None.
        fields: For each column, `Column.fields`, which composite types need.
    """
    restorers = [
        (index, function)
        for index, oid in enumerate(type_oids)
        if (function := restorer(oid, () if fields is None else fields[index])) is not None
    ]
    width = len(type_oids)
    fill = [None if data is None else _decode(data) for data in missing]

    def decode_restoring(data: bytes) -> list[Any]:
        row: list[Any] = _decode(data)
        if len(row) < width:
            row.extend(fill[len(row) :])
        for index, function in restorers:
            row[index] = function(row[index])
        return row

    def decode_plain(data: bytes) -> list[Any]:
        row: list[Any] = _decode(data)
        if len(row) < width:
            row.extend(fill[len(row) :])
        return row

    return decode_restoring if restorers else decode_plain


def columns_decoder(
    columns: Sequence[Column], numbers: Sequence[int], as_stored: Collection[int] = ()
) -> Callable[[Sequence[bytes]], list[Sequence[Any]]]:
    """Build a function that decodes a batch of stored rows into one sequence per wanted column.

    Hot path when a table is exported.

    Args:
        columns: All columns of the table, ordered by attribute number.
        numbers: Attribute numbers of the wanted columns.
        as_stored: OIDs of types to return as raw msgpack values. A numeric value is then a string.
    """
    width = len(columns)
    fill = [None if column.missing is None else _decode(column.missing) for column in columns]
    wanted = [
        (
            number - 1,
            None
            if (type_oid := columns[number - 1].type) in as_stored
            else restorer(type_oid, columns[number - 1].fields),
        )
        for number in numbers
    ]

    def decode(stored: Sequence[bytes]) -> list[Sequence[Any]]:
        rows: list[list[Any]] = _decode(_as_one_array(stored))
        if set(map(len, rows)) != {width}:
            for row in rows:
                row.extend(fill[len(row) :])
        found = list(zip(*rows, strict=True))
        return [
            found[place] if restore is None else [restore(value) for value in found[place]] for place, restore in wanted
        ]

    return decode


def encode_value(value: Any, column: Column | None = None) -> bytes:
    """Encode one value as msgpack bytes, as stored in `Column.missing` for rows that predate ADD COLUMN.

    Arrays and composite values require their `column`.
    """
    store = _storer(column.type, column.fields) if column is not None else None
    return _encode(value if store is None else store(value))


def decode_value(data: bytes, type_oid: int) -> Any:
    """Decode a value that `encode_value` encoded. The type must not be composite."""
    restore = restorer(type_oid)
    return _decode(data) if restore is None else restore(_decode(data))
