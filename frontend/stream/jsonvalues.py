"""Rows as JSON objects: one generated function for each version of a table, type mapping and set of columns.

    encode = object_encoder(relation, DEBEZIUM, catalog)
    encode([1, "a", Decimal("2.50")])  ->  b'{"id":1,"name":"a","price":"2.50"}'

HOT: a row of four plain columns costs 0.4 µs. docs/stream.md has the table of types.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from frontend.stream.relations import StreamedRelation
from frontend.stream.text import value_text
from frontend.types import oids
from frontend.types.datetime import (
    UNIX_EPOCH_DAYS,
    UNIX_EPOCH_MICROSECONDS,
    format_time,
    is_infinite_timestamp,
)
from frontend.types.registry import is_array, type_by_oid
from frontend.types.zones import MICROSECONDS_PER_DAY, MICROSECONDS_PER_SECOND
from storage.catalog.objects import Catalog
from storage.encoding.rows import Interval

ObjectEncoder = Callable[[Sequence[Any]], bytes]
Converter = Callable[[Any], Any]

_DATE_INFINITIES = (2**31 - 1, -(2**31))
_MONTH_DAYS = 30.4375  # a twelfth of 365.25: Debezium's

_encode = msgspec.json.Encoder().encode


class Mapping(enum.Enum):
    """How values of SQL become values of JSON."""

    PLAIN = "plain"
    """For people: dates and times in ISO 8601, json as what it is."""
    DEBEZIUM = "debezium"
    """As Debezium's connector for PostgreSQL has them, with decimal.handling.mode=string."""
    DSQL = "dsql"
    """As Aurora DSQL's streams have them."""


_AS_THEY_ARE = (
    frozenset({oids.BOOL, oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.XID, oids.CID, oids.BYTEA})
    | oids.STRING_TYPES
)
"""bytea is encoded as base64."""


def object_encoder(
    relation: StreamedRelation, mapping: Mapping, catalog: Catalog, *, identity: bool = False
) -> ObjectEncoder:
    """The function for rows of a table. `identity`: only with the columns that tell a row apart."""
    key = ("json", mapping, identity)
    found: ObjectEncoder | None = relation.encoders.get(key)
    if found is None:
        converters: dict[str, Any] = {"ENCODE": _encode}
        fields = []
        for column in relation.columns:
            if identity and column.number not in relation.identity:
                continue
            place = column.number - 1
            converter = value_converter(column.type, mapping, catalog)
            if converter is None:
                fields.append(f"{column.name!r}: row[{place}]")
            else:
                converters[f"C{place}"] = converter
                fields.append(f"{column.name!r}: None if (v := row[{place}]) is None else C{place}(v)")
        source = f"def encode(row):\n    return ENCODE({{{', '.join(fields)}}})\n"
        exec(compile(source, f"<JSON of {relation.oid}>", "exec"), converters)
        found = relation.encoders[key] = converters["encode"]
    return found


def value_converter(type_oid: int, mapping: Mapping, catalog: Catalog) -> Converter | None:
    """A type's value, not NULL, to what is encoded; None where that is the value itself."""
    if type_oid in _AS_THEY_ARE:
        return None
    if type_oid in (oids.JSON, oids.JSONB):
        return _json if mapping is Mapping.PLAIN else _text
    own = (_PLAIN if mapping is Mapping.PLAIN else _DSQL if mapping is Mapping.DSQL else _DEBEZIUM).get(type_oid)
    if own is not None:
        return own
    if is_array(type_oid):
        element = value_converter(type_by_oid(type_oid).element, mapping, catalog)
        return None if element is None else _list_converter(element)
    text: Converter = value_text(type_oid, catalog)
    return _float4_converter(text) if type_oid == oids.FLOAT4 else text


def _list_converter(element: Converter) -> Converter:
    def convert(value: Any) -> Any:
        return [None if item is None else convert(item) if isinstance(item, list) else element(item) for item in value]

    return convert


# ── single types ────────────────────────────────────────────────────────────────────────────────────────────────────


def _text(value: Any) -> str:
    return str(value)


def _json(value: str) -> msgspec.Raw:
    """Line breaks can stand between tokens only; a line of the stream has none."""
    return msgspec.Raw(value.replace("\n", " ").replace("\r", " ").encode())


def _float8(value: float) -> float | str:
    if math.isfinite(value):
        return value
    return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"


def _float4_converter(text: Converter) -> Converter:
    """The shortest digits that mean it, not those of the double."""
    return lambda value: float(text(value)) if math.isfinite(value) else text(value)


def _timestamp(value: int) -> str:
    text: str = _TIMESTAMP_TEXT(value)
    return text.replace(" ", "T", 1) if not is_infinite_timestamp(value) else text


def _timestamptz(value: int) -> str:
    return _timestamp(value) if is_infinite_timestamp(value) else _in_utc(_timestamp(value))


def _in_utc(text: str) -> str:
    return f"{text[:-3]}Z BC" if text.endswith(" BC") else f"{text}Z"


def utc_text(unix_us: int) -> str:
    """A moment, µs since the Unix epoch."""
    return _timestamptz(unix_us + UNIX_EPOCH_MICROSECONDS)


def _timetz(value: tuple[int, int]) -> str:
    microseconds, west = value
    return f"{format_time((microseconds + west * MICROSECONDS_PER_SECOND) % MICROSECONDS_PER_DAY)}Z"


def _epoch_days(value: int) -> int:
    return value if value in _DATE_INFINITIES else value - UNIX_EPOCH_DAYS


def _epoch_us(value: int) -> int:
    return value if is_infinite_timestamp(value) else value - UNIX_EPOCH_MICROSECONDS


def _interval_us(value: Interval) -> int | None:
    days = value.months * _MONTH_DAYS + value.days
    microseconds = round(days * MICROSECONDS_PER_DAY) + value.microseconds
    return microseconds if -(2**63) <= microseconds < 2**63 else None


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
