"""Encodes rows as JSON objects, using one generated function per table version, type mapping and column set.

    encode = ObjectEncoders(DEBEZIUM).get(relation, catalog)
    encode([1, "a", Decimal("2.50")])  ->  b'{"id":1,"name":"a","price":"2.50"}'

Hot path: a row of four simple columns takes 0.4 µs. docs/reference/change-streams.md lists the mapping of each type.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from frontend.stream.relations import OMITTED, PartialRow, StreamedRelation
from frontend.stream.text import value_text
from frontend.types import oids
from frontend.types.datetime import (
    UNIX_EPOCH_DAYS,
    UNIX_EPOCH_MICROSECONDS,
    Interval,
    format_time,
    infinity_sign,
    is_infinite_timestamp,
)
from frontend.types.registry import is_array, type_by_oid
from frontend.types.zones import MICROSECONDS_PER_DAY, MICROSECONDS_PER_SECOND
from storage.catalog.catalog import Catalog

ObjectEncoder = Callable[[Sequence[Any]], bytes]
Converter = Callable[[Any], Any]

_DATE_INFINITIES = (2**31 - 1, -(2**31))
_MONTH_DAYS = 30.4375  # 365.25 / 12, as in Debezium

_encode = msgspec.json.Encoder().encode


class Mapping(enum.Enum):
    """A mapping from SQL values to JSON values."""

    PLAIN = "plain"
    """Human-readable: dates and times in ISO 8601, and json values embedded as JSON."""
    DEBEZIUM = "debezium"
    """The mapping of Debezium's PostgreSQL connector with decimal.handling.mode=string."""
    DSQL = "dsql"
    """The mapping of Aurora DSQL's change streams."""


_AS_THEY_ARE = (
    frozenset({oids.BOOL, oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.XID, oids.CID, oids.BYTEA})
    | oids.STRING_TYPES
)
"""Types whose values need no conversion. The JSON encoder writes bytea as base64."""


class ObjectEncoders:
    """The row encoders of one consumer, cached for as long as its catalog stays the same."""

    def __init__(self, mapping: Mapping) -> None:
        self._mapping = mapping
        self._catalog: Catalog | None = None
        self._known: dict[tuple[StreamedRelation, bool], ObjectEncoder] = {}

    def get(self, relation: StreamedRelation, catalog: Catalog, *, identity: bool = False) -> ObjectEncoder:
        """Return the function that encodes a row of `relation` as a JSON object.

        With `identity`, the object contains only the replica identity columns.
        """
        catalog = relation.written_in or catalog
        if catalog is not self._catalog:
            self._catalog, self._known = catalog, {}
        found = self._known.get((relation, identity))
        if found is None:
            found = self._known[relation, identity] = _object_encoder(relation, self._mapping, catalog, identity)
        return found


def _object_encoder(relation: StreamedRelation, mapping: Mapping, catalog: Catalog, identity: bool) -> ObjectEncoder:
    converters: dict[str, Any] = {"ENCODE": _encode, "MASKS": relation.masks}
    columns = [column for column in relation.columns if not identity or column.number in relation.identity]

    def encode_partial(row: PartialRow) -> bytes:
        omitted = {column.number: column.name for column in columns if row[column.number - 1] is OMITTED}
        rest = _object_encoder(relation.without(omitted, relation.masks), mapping, catalog, identity)(row.with_nulls())
        if not omitted:
            return rest
        return b'{"__omitted":%b%b%b' % (_encode([*omitted.values()]), b"" if rest == b"{}" else b",", rest[1:])

    converters |= {"PartialRow": PartialRow, "encode_partial": encode_partial}
    fields = []
    for column in columns:
        place = column.number - 1
        value = f"MASKS[{column.number}](row[{place}])" if column.number in relation.masks else f"row[{place}]"
        if converter := value_converter(column.type, mapping, catalog):
            converters[f"C{place}"] = converter
            value = f"None if (v := {value}) is None else C{place}(v)"
        fields.append(f"{column.name!r}: {value}")
    source = "def encode(row):\n    if type(row) is PartialRow: return encode_partial(row)\n"
    source += f"    return ENCODE({{{', '.join(fields)}}})\n"
    exec(compile(source, f"<JSON of {relation.oid}>", "exec"), converters)
    encode: ObjectEncoder = converters["encode"]
    return encode


def value_converter(type_oid: int, mapping: Mapping, catalog: Catalog) -> Converter | None:
    """Return the function that prepares a non-NULL value for the JSON encoder, or None if none is needed."""
    if type_oid in _AS_THEY_ARE:
        return None
    if type_oid in (oids.JSON, oids.JSONB):
        return _json if mapping is Mapping.PLAIN else str
    if mapping is Mapping.PLAIN:
        own = _PLAIN.get(type_oid)
    elif mapping is Mapping.DSQL:
        own = _DSQL.get(type_oid)
    else:
        own = _DEBEZIUM.get(type_oid)
    if own is not None:
        return own
    if is_array(type_oid):
        element = value_converter(type_by_oid(type_oid).element, mapping, catalog)
        return None if element is None else _list_converter(element)
    text: Converter = value_text(type_oid, catalog)
    return _float4_converter(text) if type_oid == oids.FLOAT4 else text


def _list_converter(element: Converter) -> Converter:
    def convert(value: Any) -> Any:
        items = []
        for item in value:
            if isinstance(item, list):
                items.append(convert(item))
            else:
                items.append(None if item is None else element(item))
        return items

    return convert


# ── Converters by type ───────────────────────────────────────────────────────────────────────────────────────────


def _json(value: str) -> msgspec.Raw:
    """Embed a JSON value on one line. Line breaks can occur only between tokens, so spaces can replace them."""
    return msgspec.Raw(value.replace("\n", " ").replace("\r", " ").encode())


def _float8(value: float) -> float | str:
    if math.isfinite(value):
        return value
    if math.isnan(value):
        return "NaN"
    return "Infinity" if value > 0 else "-Infinity"


def _float4_converter(text: Converter) -> Converter:
    """Return a converter that uses the shortest digits of the float4 value instead of those of the double."""
    return lambda value: float(text(value)) if math.isfinite(value) else text(value)


def _timestamp(value: int) -> str:
    text: str = _TIMESTAMP_TEXT(value)
    return text.replace(" ", "T", 1) if not is_infinite_timestamp(value) else text


def _timestamptz(value: int) -> str:
    return _timestamp(value) if is_infinite_timestamp(value) else _in_utc(_timestamp(value))


def _in_utc(text: str) -> str:
    return f"{text[:-3]}Z BC" if text.endswith(" BC") else f"{text}Z"


def utc_text(unix_us: int) -> str:
    """Format microseconds since the Unix epoch as an ISO 8601 timestamp in UTC."""
    return _timestamptz(unix_us + UNIX_EPOCH_MICROSECONDS)


def _timetz(value: tuple[int, int]) -> str:
    microseconds, west = value
    return f"{format_time((microseconds + west * MICROSECONDS_PER_SECOND) % MICROSECONDS_PER_DAY)}Z"


def _epoch_days(value: int) -> int:
    return value if value in _DATE_INFINITIES else value - UNIX_EPOCH_DAYS


def _epoch_us(value: int) -> int:
    return value if is_infinite_timestamp(value) else value - UNIX_EPOCH_MICROSECONDS


def _interval_us(value: Interval) -> int:
    if infinity_sign(value):
        return value.microseconds  # the largest or smallest integer, as for timestamps
    days = value.months * _MONTH_DAYS + value.days
    microseconds = round(days * MICROSECONDS_PER_DAY) + value.microseconds
    return max(-(2**63), min(microseconds, 2**63 - 1))  # Debezium also saturates its 64-bit integer.


def _itself(value: Any) -> Any:
    return value


_DATE_TEXT: Converter = value_text(oids.DATE, Catalog({}, 0))
_TIMESTAMP_TEXT: Converter = value_text(oids.TIMESTAMP, Catalog({}, 0))

_PLAIN: dict[int, Converter] = {
    oids.FLOAT8: _float8,
    oids.DATE: _DATE_TEXT,
    oids.TIMESTAMP: _timestamp,
    oids.TIMESTAMPTZ: _timestamptz,
}
_DEBEZIUM: dict[int, Converter] = {
    oids.FLOAT8: _float8,
    oids.DATE: _epoch_days,
    oids.TIME: _itself,
    oids.TIMETZ: _timetz,
    oids.TIMESTAMP: _epoch_us,
    oids.TIMESTAMPTZ: _timestamptz,
    oids.INTERVAL: _interval_us,
}
_DSQL: dict[int, Converter] = {**_DEBEZIUM, oids.TIMESTAMPTZ: _epoch_us}
