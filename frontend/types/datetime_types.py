"""The `TypeBehavior` of date, time, timetz, timestamp, timestamptz and interval: their I/O and type modifiers."""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types import oids
from frontend.types.characters import decode_utf8, integer_modifier
from frontend.types.datetime import (
    DATE_INFINITY,
    DATE_NEGATIVE_INFINITY,
    Interval,
    check_date,
    check_timestamp,
    context_zone,
    format_date,
    format_time,
    format_timestamp,
    format_timetz,
    is_infinite_timestamp,
    round_microseconds,
    timestamp_text_encoder,
    timestamptz_text_encoder,
)
from frontend.types.datetime_input import (
    parse_date,
    parse_time,
    parse_timestamp,
    parse_timestamptz,
    parse_timetz,
    plain_date,
    plain_time,
    plain_timestamp,
)
from frontend.types.interface import Decoder, Encoder, Input, TypeBehavior, check_length, keep_value
from frontend.types.interval import (
    format_interval,
    interval_input,
    interval_key,
    interval_receive,
    interval_send,
    interval_typmod,
    interval_typmod_in,
    interval_typmod_out,
)
from frontend.types.zones import MICROSECONDS_PER_DAY, MICROSECONDS_PER_SECOND

_INT32 = struct.Struct(">i")
_INT64 = struct.Struct(">q")
_TIMETZ = struct.Struct(">qi")
_PRECISION_MAX = 6


def _precision_in(name: str, suffix: str) -> Callable[[Sequence[str]], int]:
    def typmod_in(modifiers: Sequence[str]) -> int:
        if len(modifiers) != 1:
            raise SqlError("22023", "invalid type modifier")
        precision = integer_modifier(modifiers[0])
        if precision < 0:
            raise SqlError("22023", f"{name}({precision}){suffix} precision must not be negative")
        return min(precision, _PRECISION_MAX)

    return typmod_in


def _precision_out(typmod: int) -> str:
    return f"({typmod})" if typmod >= 0 else ""


def timestamp_typmod(value: int, typmod: int, explicit: bool) -> int:
    """Coerce to timestamp(p) or timestamptz(p) by rounding to p fractional digits of a second."""
    if not 0 <= typmod < _PRECISION_MAX or is_infinite_timestamp(value):
        return value
    return round_microseconds(value, typmod)


def time_typmod(value: int, typmod: int, explicit: bool) -> int:
    """Coerce to time(p) by rounding to p fractional digits of a second."""
    return round_microseconds(value, typmod) if 0 <= typmod < _PRECISION_MAX else value


def timetz_typmod(value: tuple[int, int], typmod: int, explicit: bool) -> tuple[int, int]:
    """Coerce to timetz(p) by rounding to p fractional digits of a second."""
    return time_typmod(value[0], typmod, explicit), value[1]


def _date_receive(data: bytes, typmod: int, context: Context) -> int:
    check_length(data, 4)
    value: int = _INT32.unpack(data)[0]
    return value if value in (DATE_INFINITY, DATE_NEGATIVE_INFINITY) else check_date(value)


def _timestamp_receive(data: bytes, typmod: int, context: Context) -> int:
    check_length(data, 8)
    value: int = _INT64.unpack(data)[0]
    return value if is_infinite_timestamp(value) else timestamp_typmod(check_timestamp(value), typmod, False)


def _time_receive(data: bytes, typmod: int, context: Context) -> int:
    check_length(data, 8)
    value: int = _INT64.unpack(data)[0]
    if not 0 <= value <= MICROSECONDS_PER_DAY:
        raise SqlError("22008", "time out of range")
    return time_typmod(value, typmod, False)


def _timetz_receive(data: bytes, typmod: int, context: Context) -> tuple[int, int]:
    check_length(data, 12)
    time, zone = _TIMETZ.unpack(data)
    if not 0 <= time <= MICROSECONDS_PER_DAY:
        raise SqlError("22008", "time out of range")
    if not -57600 < zone < 57600:
        raise SqlError("22009", "time zone displacement out of range")
    return time_typmod(time, typmod, False), zone


def _interval_receive(data: bytes, typmod: int, context: Context) -> Interval:
    check_length(data, 16)
    return interval_typmod(interval_receive(data), typmod, False)


def _input(parse: Callable[[str, Context], Any], fit: Callable[[Any, int, bool], Any] = keep_value) -> Input:
    return lambda text, typmod, context: fit(parse(text, context), typmod, False)


def _date_encoder(context: Context) -> Encoder:
    style = context.date_style
    return lambda value: format_date(value, style).encode()


def _date_decoder(typmod: int, context: Context) -> Decoder:
    def decode(data: bytes) -> int:
        value = plain_date(data)
        return value if value is not None else parse_date(decode_utf8(data), context)

    return decode


def _timestamp_decoder(has_zone: bool, typmod: int, context: Context) -> Decoder:
    zone, parse = (context_zone(context), parse_timestamptz) if has_zone else (None, parse_timestamp)

    def decode(data: bytes) -> int:
        value = plain_timestamp(data, zone)
        return timestamp_typmod(parse(decode_utf8(data), context) if value is None else value, typmod, False)

    return decode


def _time_decoder(typmod: int, context: Context) -> Decoder:
    def decode(data: bytes) -> int:
        value = plain_time(data)
        return time_typmod(value if value is not None else parse_time(decode_utf8(data), context), typmod, False)

    return decode


def _packed(packer: struct.Struct) -> Callable[[Any, Context], bytes]:
    return lambda value, context: packer.pack(value)


def timetz_key(value: tuple[int, int]) -> tuple[int, int]:
    """Return the sort key of a timetz: the time in UTC, then the zone offset."""
    return value[0] + value[1] * MICROSECONDS_PER_SECOND, value[1]


def _timestamp(*, has_zone: bool) -> TypeBehavior:
    """Build the behavior of timestamp or timestamptz. Both hold microseconds and differ only in their text."""
    return TypeBehavior(
        _input(parse_timestamptz if has_zone else parse_timestamp, timestamp_typmod),
        lambda value, context: format_timestamp(value, context.date_style, context_zone(context) if has_zone else None),
        _timestamp_receive,
        _packed(_INT64),
        apply_typmod=timestamp_typmod,
        typmod_in=_precision_in("TIMESTAMP", " WITH TIME ZONE" if has_zone else ""),
        typmod_out=_precision_out,
        text_encoder=timestamptz_text_encoder if has_zone else timestamp_text_encoder,
        binary_encoder=lambda context: _INT64.pack,
        text_decoder=partial(_timestamp_decoder, has_zone),
    )


BEHAVIORS: dict[int, TypeBehavior] = {
    oids.DATE: TypeBehavior(
        _input(parse_date),
        lambda value, context: format_date(value, context.date_style),
        _date_receive,
        _packed(_INT32),
        text_encoder=_date_encoder,
        binary_encoder=lambda context: _INT32.pack,
        text_decoder=_date_decoder,
    ),
    oids.TIMESTAMP: _timestamp(has_zone=False),
    oids.TIMESTAMPTZ: _timestamp(has_zone=True),
    oids.TIME: TypeBehavior(
        _input(parse_time, time_typmod),
        lambda value, context: format_time(value),
        _time_receive,
        _packed(_INT64),
        apply_typmod=time_typmod,
        typmod_in=_precision_in("TIME", ""),
        typmod_out=_precision_out,
        text_decoder=_time_decoder,
        binary_encoder=lambda context: _INT64.pack,
    ),
    oids.TIMETZ: TypeBehavior(
        _input(parse_timetz, timetz_typmod),
        lambda value, context: format_timetz(value),
        _timetz_receive,
        lambda value, context: _TIMETZ.pack(*value),
        apply_typmod=timetz_typmod,
        typmod_in=_precision_in("TIME", " WITH TIME ZONE"),
        typmod_out=_precision_out,
        sort_key=timetz_key,
    ),
    oids.INTERVAL: TypeBehavior(
        interval_input,
        lambda value, context: format_interval(value, context.interval_style),
        _interval_receive,
        lambda value, context: interval_send(value),
        apply_typmod=interval_typmod,
        typmod_in=interval_typmod_in,
        typmod_out=interval_typmod_out,
        sort_key=interval_key,
        hash_key=interval_key,
    ),
}
