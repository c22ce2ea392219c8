"""System information, settings, sequence and administration functions (PostgreSQL manual, 9.17, 9.26, 9.27).

The functions here only need the session (`Context`). Those that need the names of catalog objects (privileges,
visibility, definitions, comments, relation sizes) are registered by `frontend.sql.system_catalog`. Functions for
replication, files, snapshot export and advisory locks either have their own modules or are not implemented and raise
0A000.
"""

from __future__ import annotations

import re
import time
import unicodedata
from collections.abc import Generator, Iterable
from decimal import Decimal
from typing import Any

from frontend.builtin.registry import IDENTITY_VALUE, scalar, set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.settings.profiles import profile_of
from frontend.settings.settings import refuse_nonstandard_strings, split_identifiers
from frontend.sql.binder.missing_members import MissingMember
from frontend.sql.binder.types import Types
from frontend.sql.dsql.checks import check_parameter
from frontend.sql.functions.numeric.numbers import int8_checked, truncated_quotient
from frontend.sql.functions.numeric.numeric_division import EXACT
from frontend.sql.functions.numeric.numeric_operators import digit_count
from frontend.sql.parser.statements import parse_type
from frontend.sql.system_catalog.object_ddl import type_text
from frontend.sql.system_catalog.object_names import system_type_text
from frontend.types import oids
from frontend.types.arrays import dimensions, flatten
from frontend.types.datetime import Interval
from frontend.types.encodings import ENCODINGS, find_encoding
from frontend.types.interval import interval_key
from frontend.types.numeric import format_numeric, parse_numeric
from frontend.types.pg_type import pg_type_rows
from frontend.types.registry import format_type, type_by_oid
from storage.catalog.objects import Role
from storage.encoding.records import record_class

# ── the session ─────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("version()", context=True)
def version(context: Context) -> str:
    return profile_of(context).version.format(context.get_setting("server_version"))


@scalar("current_database()", context=True)
def current_database(context: Context) -> str:
    return context.database_name


def _implicit_schemas(context: Context) -> frozenset[str]:
    """Return the schemas that are searched even though search_path does not list them."""
    named = set(split_identifiers(context.get_setting("search_path") or "") or ())
    implicit = {"pg_catalog"} - named
    own = context.catalog.temporary_schema
    if own is not None and named.isdisjoint({"pg_temp", own.name}):
        implicit.add(own.name)
    return frozenset(implicit)


@scalar("current_schema()", context=True)
def current_schema(context: Context) -> str | None:
    implicit = _implicit_schemas(context)
    return next((name for name in context.search_path if name not in implicit), None)


@scalar("current_schemas(bool)", context=True)
def current_schemas(context: Context, include_implicit: bool) -> list[str]:
    implicit = frozenset() if include_implicit else _implicit_schemas(context)
    return [name for name in context.search_path if name not in implicit]


@scalar("current_user()", "getpgusername()", context=True)
def current_user(context: Context) -> str:
    return context.current_user


@scalar("session_user()", context=True)
def session_user(context: Context) -> str:
    return context.session_user


@scalar("system_user()", context=True)
def system_user(context: Context) -> str | None:
    return context.system.system_user()


@scalar("pg_backend_pid()", context=True)
def pg_backend_pid(context: Context) -> int:
    return context.backend_pid


@scalar("pg_postmaster_start_time()", context=True)
def pg_postmaster_start_time(context: Context) -> int:
    return context.system.started_us()


@scalar("current_query()", context=True)
def current_query(context: Context) -> str:
    return context.system.current_query()


@scalar(
    "pg_is_in_recovery()", "pg_jit_available()", "pg_is_other_temp_schema(oid)"
)  # fmt: skip
def always_false(*arguments: Any) -> bool:
    return False


@scalar("pg_is_wal_replay_paused()")
def pg_is_wal_replay_paused() -> bool:
    raise SqlError(
        "55000",
        "recovery is not in progress",
        hint="Recovery control functions can only be executed during recovery.",
    )


@scalar("pg_my_temp_schema()", context=True)
def pg_my_temp_schema(context: Context) -> int:
    """Return the OID of the session's temporary schema, or 0 if it has created no temporary object yet."""
    own = context.catalog.temporary_schema
    return own.oid if own is not None else 0


@scalar("pg_blocking_pids(int4)", context=True, blocking=True)
def pg_blocking_pids(context: Context, process: int) -> Generator[float, None, list[int]]:
    """Return the sessions that block one. It is registered as blocking because it may wait for other nodes."""
    yield from ()
    return context.system.blocking(process)


@scalar("pg_safe_snapshot_blocking_pids(int4)")
def pg_safe_snapshot_blocking_pids(process: int) -> list[int]:
    """Return an empty array, because sessions never wait for a safe snapshot."""
    return []


@scalar("txid_current()", "pg_current_xact_id()", context=True)
def transaction_id(context: Context) -> int:
    return context.transaction_id


@scalar("pg_get_userbyid(oid)", context=True)
def pg_get_userbyid(context: Context, oid: int) -> str:
    role = context.authority.objects.get(oid)
    return role.name if isinstance(role, Role) else f"unknown (OID={oid})"


# ── settings ────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("current_setting(text)", "current_setting(text,bool)", context=True)
def current_setting(context: Context, name: str, missing_ok: bool = False) -> str | None:
    value = context.get_setting(name)
    if value is None and not missing_ok:
        raise SqlError("42704", f'unrecognized configuration parameter "{name}"')
    return value


@scalar("set_config(text,text,bool)", context=True)
def set_config(context: Context, name: str | None, value: str | None, is_local: bool | None) -> str:
    if name is None:
        raise SqlError("22004", "SET requires parameter name")
    if value is None:
        raise SqlError("0A000", "set_config with a NULL value is not supported", hint="Use RESET.")
    if profile_of(context).is_strict:
        check_parameter(name)
    refuse_nonstandard_strings(name, value)
    return context.set_setting(name, value, bool(is_local))


# ── encodings ───────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("pg_encoding_to_char(int4)")
def pg_encoding_to_char(number: int) -> str:
    return ENCODINGS[number].name if 0 <= number < len(ENCODINGS) else ""


@scalar("pg_char_to_encoding(name)")
def pg_char_to_encoding(name: str) -> int:
    found = find_encoding(name)
    return -1 if found is None else ENCODINGS.index(found)


@scalar("pg_encoding_max_length(int4)")
def pg_encoding_max_length(number: int) -> int | None:
    return ENCODINGS[number].bytes_max if 0 <= number < len(ENCODINGS) else None


@scalar("getdatabaseencoding()")
def getdatabaseencoding() -> str:
    return "UTF8"


@scalar("pg_client_encoding()", context=True)
def pg_client_encoding(context: Context) -> str:
    return context.get_setting("client_encoding") or "UTF8"


# ── types and names ─────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("pg_typeof(any)", typed=True)
def pg_typeof(value: Any, *, argument_types: tuple[int, ...]) -> int:
    return argument_types[0]


@scalar("format_type(oid,int4)", context=True)
def format_type_of(context: Context, oid: int | None, typmod: int | None) -> str | None:
    if oid is None:
        return None
    if oid >= oids.FIRST_USER_OID:
        return type_text(context, oid, typmod)
    return system_type_text(oid, context) or format_type(oid, typmod)


_NO_SUCH_OBJECT = frozenset(
    {"42704", "42883", "42P01", "42725", "3F000", "42602", "42P02", "22P02"}
)  # Includes the errors for a malformed name.


def _name_resolver(oid: int) -> Any:
    def resolve(context: Context, name: str) -> int | None:
        try:
            value = type_by_oid(oid).input(name, -1, context)
        except SqlError as error:
            if error.sqlstate in _NO_SUCH_OBJECT or isinstance(error, MissingMember):
                return None
            raise
        return int(value)

    return resolve


for _name, _oid in {
    "to_regclass": oids.REGCLASS,
    "to_regtype": oids.REGTYPE,
    "to_regproc": oids.REGPROC,
    "to_regprocedure": oids.REGPROCEDURE,
    "to_regoper": oids.REGOPER,
    "to_regoperator": oids.REGOPERATOR,
    "to_regnamespace": oids.REGNAMESPACE,
    "to_regrole": oids.REGROLE,
    "to_regcollation": oids.REGCOLLATION,
}.items():
    scalar(f"{_name}(text)", context=True)(_name_resolver(_oid))


@scalar("to_regtypemod(text)", context=True)
def type_modifier(context: Context, name: str) -> int | None:
    if _name_resolver(oids.REGTYPE)(context, name) is None:
        return None
    is_number = name.isascii() and name.isdigit()
    return -1 if is_number else Types(context.catalog).resolve(parse_type(name), context.search_path)[1]


@scalar("pg_basetype(regtype)", context=True)
def base_type(context: Context, oid: int) -> int | None:
    catalog = context.catalog
    exists = oid in pg_type_rows() or catalog.user_type(oid) or catalog.relation_of_type(oid)
    return Types(catalog).base(oid)[0] if exists else None


@scalar("unicode_version()")
def unicode_version() -> str:
    return unicodedata.unidata_version.rpartition(".")[0]


@scalar("unicode_assigned(text)")
def is_assigned(text: str) -> bool:
    return all(unicodedata.category(character) != "Cn" for character in text)


def _input_error(context: Context, text: str, type_text: str) -> SqlError | None:
    oid, typmod = Types(context.catalog).resolve(parse_type(type_text), context.search_path)
    try:
        type_by_oid(oid).input(text, typmod, context)
    except SqlError as error:
        if not error.is_soft:
            raise
        return error
    return None


@scalar("pg_input_is_valid(text,text)", context=True)
def pg_input_is_valid(context: Context, text: str, type_text: str) -> bool:
    return _input_error(context, text, type_text) is None


@scalar("pg_input_error_info(text,text)", context=True)
def pg_input_error_info(context: Context, text: str, type_text: str) -> tuple[str | None, ...]:
    """Return (message, detail, hint, sql_error_code), all NULL for valid input."""
    error = _input_error(context, text, type_text)
    record = record_class((oids.TEXT,) * 4, ("message", "detail", "hint", "sql_error_code"))
    return record((None,) * 4 if error is None else (error.message, error.detail, error.hint, error.sqlstate))


@set_returning("pg_input_error_info(text,text)", context=True)
def pg_input_error_row(context: Context, text: str, type_text: str) -> Iterable[tuple[str | None, ...]]:
    """Return the result of `pg_input_error_info` as a single row, for calls in FROM."""
    return (pg_input_error_info(context, text, type_text),)


@scalar("num_nulls(any)")
def num_nulls(*arguments: Any) -> int:
    return sum(1 for value in arguments if value is None)


@scalar("num_nonnulls(any)")
def num_nonnulls(*arguments: Any) -> int:
    return sum(1 for value in arguments if value is not None)


# ── sizes ───────────────────────────────────────────────────────────────────────────────────────────────────────────

_VARLENA_HEADER = 4
_ARRAY_HEADER = 16
_NUMERIC_HEADER = 2


def _numeric_size(value: Decimal) -> int:
    """Return the size in bytes of a numeric in PostgreSQL's format: header and base-10,000 digits."""
    if not value.is_finite() or not value:
        return _VARLENA_HEADER + _NUMERIC_HEADER
    return _VARLENA_HEADER + _NUMERIC_HEADER + 2 * digit_count(value)


def datum_size(value: Any, oid: int, context: Context) -> int:
    """Return the uncompressed size in bytes that a value has in PostgreSQL's memory."""
    entry = type_by_oid(oid)
    if entry.length > 0:  # The type has a fixed size.
        return entry.length
    if oid == oids.NUMERIC:
        return _numeric_size(value)

    # An array has a length and a lower bound per dimension, and a bitmap if it has NULLs, padded to 8 bytes. Elements
    # of variable length are padded to 4.
    if isinstance(value, list):
        items = list(flatten(value))
        has_nulls = None in items
        size = _ARRAY_HEADER + 8 * len(dimensions(value)) + ((len(items) + 7) // 8 if has_nulls else 0)
        size += -size % 8 if has_nulls else 0
        for item in items:
            if item is not None:
                item_size = datum_size(item, entry.element, context)
                size += item_size + (-item_size % 4 if type_by_oid(entry.element).length < 0 else 0)
        return size

    # Anything else counts as its bytes or its text. Length -2 means a C string, with a terminator instead of a header.
    if isinstance(value, bytes):
        return _VARLENA_HEADER + len(value)
    text = entry.output(value, context).encode()
    return len(text) + (1 if entry.length == -2 else _VARLENA_HEADER)


@scalar("pg_column_size(any)", context=True, typed=True)
def pg_column_size(context: Context, value: Any, *, argument_types: tuple[int, ...]) -> int:
    return datum_size(value, argument_types[0], context)


# (unit, size at which the next unit takes over, whether to round from half units, log2 of the unit in bytes)
_SIZE_UNITS: tuple[tuple[str, int, bool, int], ...] = (
    ("bytes", 10 * 1024, False, 0),
    ("kB", 20 * 1024 - 1, True, 10),
    ("MB", 20 * 1024 - 1, True, 20),
    ("GB", 20 * 1024 - 1, True, 30),
    ("TB", 20 * 1024 - 1, True, 40),
    ("PB", 20 * 1024 - 1, True, 50),
)


@scalar("pg_size_pretty(int8)")
def pg_size_pretty(size: int) -> str:
    amount, unit = _in_units(size)
    return f"{amount} {unit}"


def _in_units(size: int) -> tuple[int, str]:
    for place, (unit, limit, rounds, bits) in enumerate(_SIZE_UNITS):
        if place == len(_SIZE_UNITS) - 1 or abs(size) < limit:
            if rounds:
                size = truncated_quotient(size + (-1 if size < 0 else 1), 2)
            return size, unit
        _, _, next_rounds, next_bits = _SIZE_UNITS[place + 1]
        size = truncated_quotient(size, 1 << next_bits - bits - next_rounds + rounds)
    raise AssertionError("the last unit has no limit")


@scalar("pg_size_pretty(numeric)")
def pg_size_pretty_numeric(size: Decimal) -> str:
    if not size.is_finite():
        return f"{format_numeric(size)} {_SIZE_UNITS[-1][0]}" if not size.is_nan() else "NaN bytes"
    if size.copy_abs() < _SIZE_UNITS[0][1]:
        return f"{format_numeric(size)} bytes"
    amount, unit = _in_units(int(size))
    # The amount may exceed Python's digit limit for converting an int to str.
    return f"{format_numeric(Decimal(amount))} {unit}"


_SIZE = re.compile(r"\s*([+-]?(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?)", re.ASCII)


@scalar("pg_size_bytes(text)")
def pg_size_bytes(text: str) -> int:
    found = _SIZE.match(text)
    if found is None:
        raise SqlError("22023", f'invalid size: "{text}"')
    bits = 0
    unit = text[found.end() :].strip()
    if unit:
        units = {unit.lower(): bits for unit, _, _, bits in _SIZE_UNITS} | {"b": 0}
        if unit.lower() not in units:
            raise SqlError(
                "22023",
                f'invalid size: "{text}"',
                detail=f'Invalid size unit: "{unit}".',
                hint='Valid units are "bytes", "B", "kB", "MB", "GB", "TB", and "PB".',
            )
        bits = units[unit.lower()]
    size = EXACT.multiply(parse_numeric(found[1]), Decimal(1 << bits))
    if size.is_infinite():
        raise SqlError("22003", "value overflows numeric format")
    return int8_checked(int(EXACT.to_integral_value(size)))


# ── sequences ───────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("nextval(regclass)", context=True)
def nextval(context: Context, sequence: int) -> int:
    return context.sequence_functions.next_sequence_value(sequence)


@scalar(IDENTITY_VALUE, context=True)
def next_identity_value(context: Context, sequence: int) -> int:
    return context.sequence_functions.next_identity_value(sequence)


@scalar("currval(regclass)", context=True)
def currval(context: Context, sequence: int) -> int:
    return context.sequence_functions.current_sequence_value(sequence)


@scalar("lastval()", context=True)
def lastval(context: Context) -> int:
    return context.sequence_functions.last_sequence_value()


@scalar("setval(regclass,int8)", "setval(regclass,int8,bool)", context=True)
def setval(context: Context, sequence: int, value: int, is_called: bool = True) -> int:
    # The state is stored unchecked.
    return context.sequence_functions.set_sequence_value(sequence, int(value), bool(is_called))


# ── waiting ───────────────────────────────────────────────────────────────────────────────────────────────


_TIMER_ERROR_SECONDS = 0.002
"""The most by which a timer of the event loop is early."""


@scalar("pg_sleep(float8)", blocking=True)
def pg_sleep(seconds: float) -> Generator[float, None, str]:
    """Implement pg_sleep: yield `seconds`, for which the executor pauses the statement, and return "" (void)."""
    if seconds > 0:  # Also false for NaN.
        ends_at = time.monotonic() + seconds
        yield seconds

        # The event loop counts whole milliseconds, so its timer can be early. PostgreSQL never is.
        if 0 < ends_at - time.monotonic() < _TIMER_ERROR_SECONDS:
            yield _TIMER_ERROR_SECONDS
    return ""


@scalar("pg_sleep_for(interval)", blocking=True)
def pg_sleep_for(duration: Interval) -> Generator[float, None, str]:
    return pg_sleep(interval_key(duration) / 1_000_000)


@scalar("pg_sleep_until(timestamptz)", blocking=True, context=True)
def pg_sleep_until(context: Context, timestamp: int) -> Generator[float, None, str]:
    return pg_sleep((timestamp - context.clock_timestamp()) / 1_000_000)
