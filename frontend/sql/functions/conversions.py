"""Casts between character types and from boolean and jsonb, length coercions, and pg_lsn arithmetic."""

from __future__ import annotations

from collections.abc import Callable
from decimal import ROUND_HALF_UP, Decimal
from functools import partial
from typing import Any

from frontend.builtin.procs import type_named
from frontend.builtin.registry import SCALARS, scalar, unchanged
from frontend.errors import SqlError
from frontend.evaluation.context import PLAIN_CONTEXT
from frontend.sql.functions.json.json_scanning import kind_of
from frontend.sql.functions.numeric.numbers import numeric_to_float4, numeric_to_float8
from frontend.types.characters import (
    bpchar_typmod,
    char_from_byte,
    char_from_text,
    char_to_byte,
    truncate_name,
    varchar_typmod,
)
from frontend.types.numeric import EXACT, numeric_typmod, parse_numeric
from frontend.types.registry import type_by_oid


@scalar("text(bool)", inline='("true" if {0} else "false")')
def bool_to_text(value: bool) -> str:
    return "true" if value else "false"


@scalar("text(bpchar)", inline='{0}.rstrip(" ")')
def bpchar_to_text(value: str) -> str:
    return value.rstrip(" ")


scalar("text(name)", "varchar(name)", "bpchar(name)", "text(char)", "bpchar(char)", inline="{0}")(unchanged)
scalar("name(text)", "name(varchar)")(truncate_name)
scalar("char(text)")(char_from_text)


@scalar("name(bpchar)")
def bpchar_to_name(value: str) -> str:
    return truncate_name(value.rstrip(" "))


@scalar("char(int4)")
def int4_to_char(value: int) -> str:
    if not -128 <= value <= 127:
        raise SqlError("22003", '"char" out of range')
    return char_from_byte(value & 0xFF)


@scalar("int4(char)")
def char_to_int4(value: str) -> int:
    byte = char_to_byte(value)
    return byte - 256 if byte > 127 else byte


scalar("varchar(varchar,int4,bool)")(varchar_typmod)
scalar("bpchar(bpchar,int4,bool)")(bpchar_typmod)


@scalar("numeric(numeric,int4)")
def fit_numeric(value: Decimal, typmod: int) -> Decimal:
    return numeric_typmod(value, typmod, True)


# jsonb


def _scalar(text: str, wanted: str, type_name: str) -> str:
    """Return the text of a jsonb value that is cast to `type_name`, or raise 22023 if its kind is not `wanted`."""
    if (kind := kind_of(text)) != wanted:
        raise SqlError("22023", f"cannot cast jsonb {'numeric' if kind == 'number' else kind} to type {type_name}")
    return text


@scalar("bool(jsonb)")
def jsonb_to_bool(text: str) -> bool:
    return _scalar(text, "boolean", "boolean") == "true"


def _jsonb_to_number(convert: Callable[[Decimal], Any], type_name: str, text: str) -> Any:
    return convert(parse_numeric(_scalar(text, "number", type_name)))


scalar("numeric(jsonb)")(partial(_jsonb_to_number, unchanged, "numeric"))
scalar("float8(jsonb)")(partial(_jsonb_to_number, numeric_to_float8, "double precision"))
scalar("float4(jsonb)")(partial(_jsonb_to_number, numeric_to_float4, "real"))
for _type, _type_name in (("int2", "smallint"), ("int4", "integer"), ("int8", "bigint")):
    scalar(f"{_type}(jsonb)")(partial(_jsonb_to_number, SCALARS[f"{_type}(numeric)"].call, _type_name))


# binary output


def _send(oid: int, value: Any) -> bytes:
    return type_by_oid(oid).send(value, PLAIN_CONTEXT)


# The binary form of a text would depend on the client encoding, so the character types are not among these.
for _type in ("bool", "bytea", "float4", "float8", "int2", "int4", "int8", "oid", "xid8"):
    scalar(f"{_type}send({_type})")(partial(_send, type_named(_type)))
for _type in (
    "bit", "cidr", "date", "inet", "interval", "macaddr", "macaddr8", "numeric", "pg_lsn", "time", "timestamp",
    "timestamptz", "timetz", "uuid", "varbit",
):  # fmt: skip
    scalar(f"{_type}_send({_type})")(partial(_send, type_named(_type)))


# pg_lsn


@scalar("pg_lsn(numeric)")
def _position(value: Decimal) -> int:
    if not value.is_finite():
        raise SqlError("0A000", f"cannot convert {'NaN' if value.is_nan() else 'infinity'} to pg_lsn")
    position = int(value.to_integral_value(ROUND_HALF_UP))
    if not 0 <= position < 2**64:
        raise SqlError("22023", "pg_lsn out of range")
    return position


@scalar("pg_lsn_mi(pg_lsn,pg_lsn)", "pg_wal_lsn_diff(pg_lsn,pg_lsn)")
def position_difference(left: int, right: int) -> Decimal:
    return Decimal(left - right)


@scalar("pg_lsn_pli(pg_lsn,numeric)", commuted="numeric_pl_pg_lsn(numeric,pg_lsn)")
def position_plus(position: int, distance: Decimal) -> int:
    if distance.is_nan():
        raise SqlError("0A000", "cannot add NaN to pg_lsn")
    return _position(EXACT.add(Decimal(position), distance))


@scalar("pg_lsn_mii(pg_lsn,numeric)")
def position_minus(position: int, distance: Decimal) -> int:
    if distance.is_nan():
        raise SqlError("0A000", "cannot subtract NaN from pg_lsn")
    return _position(EXACT.subtract(Decimal(position), distance))
