"""Configuration parameters of a session: SET, SHOW, RESET, set_config, startup options and pg_settings.

Every built-in parameter is of one of three kinds:

    EFFECTIVE     Boreal acts on it. Its parser normalizes the value or rejects it (22023).
    HARMLESS      Accepted and ignored, because Boreal lacks what it tunes. Its description says why. Values that would
                  change a result are refused (0A000).
    all others    PostgreSQL's server parameters (builtin/pg_settings.json). SHOW gives Boreal's value, and SET fails.

Custom parameters (`myapp.user_id`) are accepted as in PostgreSQL, except under the reserved prefix `boreal`. Values are
transactional: ROLLBACK undoes SET, SET LOCAL ends with the transaction, and both respect savepoints. `Settings`
implements this with a stack of undo records, and invokes a callback for each change so that the session can send
ParameterStatus.

**To add a parameter** that has an effect, add an entry to `EFFECTIVE`. Code that runs rarely reads it with
`Settings.get` or `Settings.amount`. For a hot path, `Session._on_change` (session/protocol/handlers.py) copies the
value to a plain attribute when it changes. tests/frontend/settings/test_settings.py compares all parameters with
PostgreSQL's, so add a Boreal-specific one (`boreal.*`) to its `DIFFERENT` list.
"""

from __future__ import annotations

import difflib
import math
import re
import string
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import datetime
from functools import cache, lru_cache
from typing import Any

from frontend.errors import SqlError, unsupported
from frontend.types.characters import BOOLEANS
from frontend.types.encodings import find_encoding
from frontend.types.integers import saturating_int
from frontend.types.json_types import canonical_jsonb
from frontend.types.pg_type import load_rows
from frontend.types.zones import find_zone, zone_names
from storage.encoding.ascii_case import lower_ascii

SERVER_VERSION = "16.14"
SERVER_VERSION_NUM = "160014"

INT4_MAX = 2**31 - 1

Parser = Callable[[str, "Definition"], str]


@dataclass(frozen=True, slots=True)
class Definition:
    """The definition of a configuration parameter.

    Attributes:
        default: The default value, as SHOW prints it.
        parse: Normalizes a value given to SET, or raises SqlError.
        reported: True if changes are sent to the client as ParameterStatus.
        unit: PostgreSQL's unit for an integer given without one (such as "ms" or "kB"), or "".
        minimum, maximum: Bounds of an integer parameter. PostgreSQL's bounds apply if these are omitted.
        effect: Description of the parameter's effect in Boreal, or "" for read-only parameters.
    """

    name: str
    default: str
    parse: Parser
    effect: str
    reported: bool = False
    unit: str = ""
    minimum: int = 0
    maximum: int = INT4_MAX
    values: tuple[str, ...] = ()
    settable: bool = True


def _invalid(definition: Definition, value: str, hint: str | None = None, *, detail: str | None = None) -> SqlError:
    return SqlError("22023", f'invalid value for parameter "{definition.name}": "{value}"', detail=detail, hint=hint)


def parse_boolean(value: str) -> bool | None:
    """Parse any of PostgreSQL's boolean spellings, including prefixes. Return None for other text."""
    return BOOLEANS.get(value.lower())


def _boolean(value: str, definition: Definition) -> str:
    result = parse_boolean(value)
    if result is None:
        raise SqlError("22023", f'parameter "{definition.name}" requires a Boolean value')
    return "on" if result else "off"


@lru_cache(maxsize=256)
def _known_amount(value: str, name: str) -> int:
    """Parse an integer parameter, with caching, because sessions read their limits after each change of a setting."""
    return _amount(value, definitions()[name])


_NUMBER = re.compile(r"[+-]?(0[xX][0-9a-fA-F]+|(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?)")
_TIME_UNITS_MS = {"us": 0.001, "ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
_SIZE_UNITS_KB = {"B": 1 / 1024, "kB": 1, "MB": 1024, "GB": 1024**2, "TB": 1024**3}
_UNITS = {
    unit: {name: factor / base for name, factor in family.items()}
    for family, bases in ((_TIME_UNITS_MS, _TIME_UNITS_MS), (_SIZE_UNITS_KB, _SIZE_UNITS_KB | {"8kB": 8}))
    for unit, base in bases.items()
}
"""Conversion factors: `_UNITS[base][unit]` is the number of `base` units in one `unit`."""


def kilobytes(value: str) -> int | None:
    """Parse a memory size with an optional unit into kilobytes. Return None if it is invalid."""
    try:
        return _amount(value, Definition("", "", _integer, "", unit="kB"))
    except SqlError:
        return None


def _amount(value: str, definition: Definition) -> int:
    """Parse an integer with an optional unit and convert it to the parameter's unit."""
    amount = round(_number(value, definition))
    if abs(amount) > INT4_MAX:
        raise _invalid(definition, value, "Value exceeds integer range.")
    return amount


def _number(value: str, definition: Definition, *, has_octal: bool = True) -> float:
    """Parse a number with an optional unit, and return it in the setting's own unit. Raise 22023 if it is invalid."""
    text = value.strip()
    found = _NUMBER.match(text)
    if found is None:
        raise _invalid(definition, value)

    number, suffix = found[0], text[found.end() :].strip()
    units = _UNITS.get(definition.unit, {})
    if suffix and suffix not in units:
        valid = '"us", "ms", "s", "min", "h", and "d"' if "ms" in units else '"B", "kB", "MB", "GB", and "TB"'
        raise _invalid(definition, value, f"Valid units for this parameter are {valid}." if units else None)

    # PostgreSQL reads integers with `strtol`, for which 0x10 is hexadecimal and 010 is octal.
    bare = number.lstrip("+-").lower()
    if bare.startswith("0x"):
        base = 16
    elif has_octal and bare[0] == "0" and bare.isdigit():
        base = 8
    else:
        base = 0  # The number is decimal, and may have a fraction or an exponent.
    try:
        amount = float(int(number, base) if base else number) * (units[suffix] if suffix else 1)
    except ValueError, OverflowError:
        raise _invalid(definition, value) from None
    if not math.isfinite(amount):
        raise _invalid(definition, value)
    return amount


def _integer(value: str, definition: Definition) -> str:
    amount = _amount(value, definition)
    minimum, maximum = definition.minimum, definition.maximum
    facts = postgresql_setting_row(definition.name.lower())
    if facts is not None and (minimum, maximum) == (0, INT4_MAX) and facts["unit"] in (None, definition.unit):
        minimum, maximum = int(facts["min_val"]), int(facts["max_val"])
    if not minimum <= amount <= maximum:
        unit = f" {definition.unit}" if definition.unit else ""
        raise SqlError(
            "22023",
            f'{amount}{unit} is outside the valid range for parameter "{definition.name}" ({minimum} .. {maximum})',
        )
    return with_unit(amount, definition.unit)


def with_unit(amount: int, unit: str) -> str:
    """Format `amount` of `unit` as SHOW does, in the largest unit that divides it evenly."""
    if not unit or amount <= 0:
        return str(amount)
    if unit == "8kB":
        return with_unit(amount * 8, "kB")
    for name, factor in sorted(_UNITS[unit].items(), key=lambda item: -item[1]):
        if factor >= 1 and amount % int(factor) == 0:
            return f"{amount // int(factor)}{name}"
    return f"{amount}{unit}"


def without_unit(shown: str, unit: str | None) -> str:
    """Convert a value as SHOW prints it to a bare number of `unit`, as pg_settings has it."""
    number = shown.rstrip(string.ascii_letters)
    if not unit or number == shown:
        return shown
    return f"{int(number) * _UNITS[unit][shown[len(number) :]]:.12g}"


def _socket_option(value: str, definition: Definition) -> str:
    """Parse a socket option: an integer that SHOW prints without a unit. 0 selects the node's default."""
    amount = _amount(_integer(value, definition), definition)
    return str(amount) if amount else definition.default


def _real(value: str, definition: Definition) -> str:
    amount, unit = _number(value, definition, has_octal=False), definition.unit and f" {definition.unit}"
    facts = postgresql_setting_row(definition.name.lower())
    if facts is not None and not float(facts["min_val"]) <= amount <= float(facts["max_val"]):
        raise SqlError(
            "22023",
            f'{amount:g}{unit} is outside the valid range for parameter "{definition.name}" '
            f"({float(facts['min_val']):g} .. {float(facts['max_val']):g})",
        )
    if definition.unit == "ms" and amount > 0:
        return with_unit(round(amount * 1000), "us")
    return format(amount, "g")


def _string(value: str, definition: Definition) -> str:
    return value


def _choice(value: str, definition: Definition) -> str:
    lowered = value.lower()
    for candidate in definition.values:
        if candidate.lower() == lowered:
            return candidate
    hint = f"Available values: {', '.join(filter(None, definition.values))}."
    name = definition.name.lower()
    in_postgresql = (postgresql_setting_row(name) or {}).get("enumvals") or ()
    if lowered in in_postgresql or name.startswith("lc_") or (name.endswith("_messages") and lowered in _ALIASES):
        raise unsupported(f'the value "{value}" of parameter "{definition.name}"', hint=hint)
    raise _invalid(definition, value, hint)


_ALIASES = ("debug", "info")
"""Message levels that PostgreSQL accepts but does not list."""


def _boolean_or_choice(value: str, definition: Definition) -> str:
    return _SWITCHES.get(value.lower()) or _choice(value, definition)


_SWITCHES = {"true": "on", "yes": "on", "1": "on", "false": "off", "no": "off", "0": "off"}


_PARSERS: dict[str, Parser] = {"bool": _boolean, "integer": _integer, "real": _real, "enum": _choice, "string": _string}
"""By PostgreSQL's name for the type of a parameter."""


def _only_default(value: str, definition: Definition) -> str:
    """Parse one of PostgreSQL's parameters that supports only its default value. Raise 0A000 for any other."""
    facts = postgresql_setting_row(definition.name.lower())  # The `NEWER` parameters have no row.
    kind = (facts or {"vartype": "bool" if definition.default == "on" else "string"})["vartype"]
    result = _PARSERS[kind](value, definition)
    if result.lower() == definition.default.lower():
        return definition.default
    if kind == "bool":
        raise unsupported(f'turning parameter "{definition.name}" {result}')
    raise unsupported(f'the value "{value}" of parameter "{definition.name}"')


def _without_oids(value: str, definition: Definition) -> str:
    if _boolean(value, definition) == "on":
        raise SqlError("0A000", "tables declared WITH OIDS are not supported")
    return "off"


def _application_name(value: str, definition: Definition) -> str:
    shown = (chr(byte) if 32 <= byte < 127 else f"\\x{byte:02x}" for byte in value.encode())
    return "".join(shown)[:63]


SETTING_CHARACTERS_MAX = 1 << 16
"""Limit on the name of a parameter, and on the value of a built-in one. The node parses both without yielding."""


def require_short(name: str, value: str) -> None:
    """Raise 54000 if the name or the value of a parameter exceeds `SETTING_CHARACTERS_MAX`."""
    if len(name) > SETTING_CHARACTERS_MAX or (len(value) > SETTING_CHARACTERS_MAX and name.lower() in definitions()):
        message = f'name or value of parameter "{name[:63]}" is longer than {SETTING_CHARACTERS_MAX} characters'
        raise SqlError("54000", message)


METADATA_BYTES_MAX = 8 << 10
"""Size limit of boreal.metadata, which is stored in the event of every transaction that writes."""


def _metadata(value: str, definition: Definition) -> str:
    """Parse boreal.metadata: a JSON object, normalized to jsonb text form, or an empty string."""
    if not value.strip():
        return ""
    detail = f"The value has more than {METADATA_BYTES_MAX} bytes."
    if len(value.encode()) <= METADATA_BYTES_MAX:
        try:
            found = canonical_jsonb(value)
        except SqlError as error:
            detail = error.detail or error.message
        else:
            if not found.startswith("{"):
                detail = "The value is not a JSON object."
            elif len(found.encode()) <= METADATA_BYTES_MAX:
                return found
    raise SqlError("22023", f'invalid value for parameter "{definition.name}"', detail=detail)


STATEMENT_AUTHOR = "boreal.statement_author"
READ_ONLY_SESSION = "boreal.read_only_session"
TOKENS_VALID_FROM = "boreal.tokens_valid_from"
"""Parameter that revokes signed tokens issued before a given time (see frontend/wire/auth/tokens.py).

It can be set for a role, for a database or for all.
"""


STANDARD_STRINGS = "standard_conforming_strings"
TRACK_STATEMENTS = "pg_stat_statements.track"

DPU_PER_MINUTE = "boreal.dpu_per_minute"
"""Parameter that gives a role a budget. It is read from the role's catalog record, never from a session's settings."""


def _budget(value: str, definition: Definition) -> str:
    if float(_real(value, definition)) < 0:
        raise _invalid(definition, value, "Use a positive number of DPUs, or 0 for no limit.")
    return _real(value, definition)


ANALYTICS = "boreal.analytics"
COMMIT_FAILURE_SHARE = "boreal.commit_failure_share"


def _share(value: str, definition: Definition) -> str:
    shown = _real(value, definition)
    if not 0 <= float(shown) <= 1:
        raise SqlError("22023", f'{shown} is outside the valid range for parameter "{definition.name}" (0 .. 1)')
    return shown


def _timestamp(value: str, definition: Definition) -> str:
    """Validate a timestamp. It must include a time zone, so that its meaning does not depend on the session."""
    try:
        if not value or datetime.fromisoformat(value).tzinfo is not None:
            return value
    except ValueError:
        pass
    raise _invalid(definition, value, "Specify a date, time and time zone, as in '2026-12-20 14:03:00+00'.")


def _client_encoding(value: str, definition: Definition) -> str:
    encoding = find_encoding(value)  # asyncpg sends 'utf-8' with quotes
    if encoding is None:
        raise _invalid(definition, value)
    if encoding.codec is None or not encoding.exact:
        raise SqlError("0A000", f'client_encoding "{encoding.name}" is not supported')
    return encoding.name


_STYLES = {"iso": "ISO", "sql": "SQL", "postgres": "Postgres", "german": "German"}
_ORDERS = {
    "mdy": "MDY", "us": "MDY", "noneuro": "MDY", "noneuropean": "MDY",
    "dmy": "DMY", "euro": "DMY", "european": "DMY", "ymd": "YMD",
}  # fmt: skip


def _date_style(value: str, definition: Definition, current: str = "ISO, MDY") -> str:
    """Parse DateStyle. If `value` omits the style or the field order, take that part from `current`."""
    style, order = "", ""
    for part in value.split(","):
        word = part.strip().lower()
        if word in _STYLES:
            if style and style != _STYLES[word]:
                raise _invalid(definition, value, detail='Conflicting "datestyle" specifications.')
            style = _STYLES[word]
            if style == "German" and not order:
                order = "DMY"
        elif word in _ORDERS:
            if order and order != _ORDERS[word] and style != "German":
                raise _invalid(definition, value, detail='Conflicting "datestyle" specifications.')
            order = _ORDERS[word]
        elif not value.strip():
            break
        elif word == "default":
            style = style or definition.default.partition(", ")[0]
            order = order or definition.default.partition(", ")[2]
        else:
            raise _invalid(definition, value, detail=f'Unrecognized key word: "{word}".')
    style_before, _, order_before = current.partition(", ")
    return f"{style or style_before}, {order or order_before}"


def split_identifiers(text: str) -> list[str] | None:
    """Split a comma-separated list of identifiers, such as search_path. Return None if it is malformed.

    The ASCII letters of unquoted identifiers are folded to lower case, as in SQL.
    """
    names: list[str] = []
    place = 0
    while found := _IDENTIFIER.match(text, place):
        quoted, plain = found["quoted"], found["plain"]
        names.append(lower_ascii(plain) if quoted is None else quoted[1:-1].replace('""', '"'))
        place = found.end()
        if found["more"] is None:
            return names if place == len(text) else None
    return names if not text.strip() else None


_IDENTIFIER = re.compile(r'\s*(?:(?P<quoted>"(?:[^"]|"")*")|(?P<plain>[^\s,"][^\s,]*))\s*(?P<more>,)?')


def _identifiers(value: str, definition: Definition) -> str:
    if split_identifiers(value) is None:
        raise _invalid(definition, value, detail="List syntax is invalid.")
    return value


def _relation_kinds(value: str, definition: Definition) -> str:
    for kind in split_identifiers(_identifiers(value, definition)) or ():
        if kind not in ("view", "foreign-table"):
            raise _invalid(definition, value, detail=f'Unrecognized key word: "{kind}".')
    return value


def _time_zone(value: str, definition: Definition) -> str:
    text = value.strip()
    lowered = text.lower()
    if lowered in ("default", "local"):
        return "UTC"
    if lowered in zone_names():
        return zone_names()[lowered]
    has_rules = "," in text and text[0] in _ZONE_BEGINS  # CST7CDT,M4.1.0,M10.5.0
    if (
        (is_posix_zone(text) or has_rules) and find_zone(text.upper() if has_rules else text) is not None
    ) or re.fullmatch(r"[+-]?\d{1,2}:\d\d", text):
        return text.upper()  # a bare offset is an unnamed POSIX zone, so its sign is inverted
    number = text.removeprefix("INTERVAL").strip().strip("'")
    sign = -1 if number.startswith("-") else 1
    hours, _, minutes = number.lstrip("+-").partition(":")
    try:
        offset = float(hours) * 3600 + (saturating_int(minutes) * 60 if minutes else 0)
    except ValueError:
        raise _invalid(definition, value) from None
    if not offset <= 168 * 3600:  # also rejects NaN
        raise _invalid(definition, value, detail="UTC timezone offset is out of range.")
    seconds = round(offset)
    # PostgreSQL shows a numeric offset as a POSIX zone, which uses the opposite sign.
    whole, rest = divmod(seconds, 3600)
    shown = f"{whole:02d}" + (f":{rest // 60:02d}" if rest else "")
    return f"<{'+' if sign > 0 else '-'}{shown}>{'-' if sign > 0 else '+'}{shown}"


_ZONE_BEGINS = frozenset(string.ascii_letters + "<")


def is_posix_zone(text: str) -> bool:
    """Check whether `text` looks like a POSIX time zone: letters or <...>, then an offset (EST5, <+02>-02)."""
    if text.startswith("<"):
        name, closed, offset = text[1:].partition(">")
        return bool(closed and name and offset) and offset.lstrip("+-").replace(":", "").isdigit()
    letters = 0
    while letters < len(text) and text[letters].isalpha():
        letters += 1
    offset = text[letters:]
    return letters >= 3 and bool(offset) and offset.lstrip("+-").replace(":", "").isdigit()


ISOLATION_LEVELS = ("serializable", "repeatable read", "read committed", "read uncommitted")
_LEVELS = ("debug5", "debug4", "debug3", "debug2", "debug1", "log", "notice", "warning", "error")

EFFECTIVE: tuple[Definition, ...] = (
    Definition(
        "application_name", "", _application_name,
        "Name of the client program, shown in pg_stat_activity and in events.", True,
    ),
    Definition(ANALYTICS, "auto", _choice, (
        "Whether DuckDB runs parts of queries over columns: when that is faster, whenever it can, or never."
    ), values=("auto", "always", "off")),
    Definition(COMMIT_FAILURE_SHARE, "0", _share, (
        "For testing retry code: the share, from 0 to 1, of writing transactions that fail at COMMIT with 40001."
    )),
    Definition("boreal.metadata", "", _metadata, (
        "A JSON object stored in the events of this session's transactions, e.g. the reason for a change."
    )),
    Definition(READ_ONLY_SESSION, "off", _boolean_or_choice, (
        "With on, the session can only read; with rollback, it can also write, but not commit. It cannot leave the "
        "mode. Set it when connecting, or with ALTER ROLE."
    ), values=("off", "on", "rollback")),
    Definition(STATEMENT_AUTHOR, "", _string, (
        "In a read-only or rollback-only session: the role that wrote the next statements. They are refused if they "
        "could do more than for that role."
    )),
    Definition(TOKENS_VALID_FROM, "", _timestamp, (
        "Signed tokens issued before this time are rejected. Superusers set it with ALTER ROLE or ALTER DATABASE."
    )),
    Definition(DPU_PER_MINUTE, "0", _budget, (
        "The login role's budget on each node, beyond which its statements are delayed; 0 is no limit. The role's "
        "administrators set it with ALTER ROLE."
    )),
    Definition("bytea_output", "hex", _choice, "Text form of bytea.", values=("escape", "hex")),
    Definition(STANDARD_STRINGS, "on", _boolean, "If off, a backslash begins an escape in ordinary strings.", True),
    Definition("escape_string_warning", "on", _boolean, "Whether an escape in an ordinary string causes a warning."),
    Definition("check_function_bodies", "on", _boolean, "Whether CREATE FUNCTION checks a quoted body."),
    Definition(
        "client_connection_check_interval", "500ms", _integer,
        "How long a client's statements keep running after it disconnects; 0 lets them finish.", unit="ms",
    ),
    Definition(
        "client_encoding", "UTF8", _client_encoding,
        "Character set of the client. Text is converted in both directions.", True,
    ),
    Definition("client_min_messages", "notice", _choice, "Which notices are sent.", values=_LEVELS),
    Definition("DateStyle", "ISO, MDY", _date_style, "Text form and field order of dates.", True),
    Definition(
        "deadlock_timeout", "1s", _integer,
        "Longer lock waits are logged if log_lock_waits is on. Deadlock detection does not wait for it.", unit="ms",
        minimum=1,
    ),
    Definition(
        "default_text_search_config", "pg_catalog.english", _string,
        "The configuration of the text search functions that are not given one.",
    ),
    Definition(
        "default_transaction_isolation", "read committed", _choice, "Isolation of new transactions.",
        values=ISOLATION_LEVELS,
    ),
    Definition("default_transaction_read_only", "off", _boolean, "New transactions are read-only.", True),
    Definition("disable_sync_create_index", "off", _boolean, "CREATE INDEX requires ASYNC, as in Aurora DSQL."),
    Definition(
        "extra_float_digits", "1", _integer, "Digits of floating-point text; above 0: the shortest exact form.",
        minimum=-15, maximum=3,
    ),
    Definition(
        "idle_in_transaction_session_timeout", "0", _integer, "Ends a session that idles inside a transaction.",
        unit="ms",
    ),
    Definition("idle_session_timeout", "0", _integer, "Ends a session that idles.", unit="ms"),
    Definition("hash_mem_multiplier", "2", _real, "Multiple of work_mem that a hash table may keep in memory."),
    Definition(
        "IntervalStyle", "postgres", _choice, "Text form of intervals.", True,
        values=("postgres", "postgres_verbose", "sql_standard", "iso_8601"),
    ),
    Definition("lock_timeout", "0", _integer, "Ends a statement that waits longer for another transaction.", unit="ms"),
    Definition("log_lock_waits", "off", _boolean, (
        "Logs lock waits that exceed deadlock_timeout. The node setting of this name is the default."
    )),
    Definition(
        "log_min_duration_statement", "-1", _integer, "Logs statements that take at least this long; -1 disables this.",
        unit="ms",
    ),
    Definition(
        "log_temp_files", "-1", _integer,
        "Logs temporary files of at least this size when they are closed; -1 disables this.", unit="kB",
    ),
    Definition(
        TRACK_STATEMENTS, "top", _choice,
        "With all or top, the session's statements are counted in pg_stat_statements.", values=("none", "top", "all"),
    ),
    Definition("restrict_nonsystem_relation_kind", "", _relation_kinds, (
        "With view, access to user-defined views fails, as pg_dump requires. There are no foreign tables."
    )),
    Definition("lo_compat_privileges", "off", _boolean, "When on, privileges on large objects are not checked."),
    Definition("row_security", "on", _boolean, "When off, a statement that row security policies would affect fails."),
    Definition("search_path", '"$user", public', _identifiers, "Schemas searched for unqualified names."),
    Definition(
        "session_replication_role", "origin", _choice,
        "With replica, foreign keys are not enforced, and only REPLICA and ALWAYS triggers fire.",
        values=("origin", "replica", "local"),
    ),
    Definition("statement_timeout", "0", _integer, "Ends a statement that takes longer.", unit="ms"),
    Definition("tcp_keepalives_count", "6", _socket_option, "How many keep-alives may go unanswered."),
    Definition(
        "tcp_keepalives_idle", "60", _socket_option,
        "Seconds of inactivity before the kernel sends a TCP keep-alive probe.", unit="s",
    ),
    Definition("tcp_keepalives_interval", "10", _socket_option, "Seconds between TCP keep-alive probes.", unit="s"),
    Definition(
        "tcp_user_timeout", "0", _socket_option,
        "Milliseconds that data may go without acknowledgement; 0: the system's limit.", unit="ms",
    ),
    Definition(
        "temp_file_limit", "-1", _integer,
        "Maximum total size of a session's temporary files (error 53400); -1 means no limit.", unit="kB",
    ),
    Definition("TimeZone", "UTC", _time_zone, "Time zone of the session.", True),
    Definition(
        "transaction_isolation", "read committed", _choice, "Isolation of the current transaction.",
        values=ISOLATION_LEVELS,
    ),
    Definition("transaction_read_only", "off", _boolean, "The current transaction is read-only."),
    Definition(
        "transaction_timeout", "0", _integer, "Ends a session whose transaction takes longer, as in PostgreSQL 17.",
        unit="ms",
    ),
    Definition(
        "wal_sender_timeout", "1min", _integer,
        "Ends a replication connection whose client is inactive for this long; 0 disables this.", unit="ms",
    ),
    Definition(
        "work_mem", "64MB", _integer,
        "Memory that a query operation (a sort, a hash table) may use before it spills to disk.", unit="kB", minimum=64,
    ),
)  # fmt: skip

OF_CONNECTION = (
    "client_connection_check_interval", "tcp_keepalives_count", "tcp_keepalives_idle", "tcp_keepalives_interval",
    "tcp_user_timeout",
)  # fmt: skip
"""The parameters that are passed to `frontend.wire.session_contract.Connection.tune`."""

_PLANNER = "The planner ignores this setting; query results do not depend on it."
_NO_VACUUM = "There is no vacuum."
_C_LOCALES = ("C", "POSIX", "C.UTF-8", "C.utf8", "")
_ENGLISH_LOCALES = (*_C_LOCALES, "en_US.UTF-8", "en_US.utf8")
_ITERATIVE = "No effect: a search always continues until it has enough rows, and returns them in strict order."
_BEYOND = "A search compares all rows if it has too few after this many"
_STRONGER = "Every commit is durable before it is acknowledged, regardless of this setting."

NEWER = (
    Definition("enable_distinct_reordering", "on", _boolean, _PLANNER),
    Definition("enable_group_by_reordering", "on", _boolean, _PLANNER),
    Definition("enable_self_join_elimination", "on", _boolean, _PLANNER),
    Definition("event_triggers", "on", _only_default, "Use ALTER EVENT TRIGGER to disable one.", values=("on",)),
    Definition("extension_control_path", "$system", _only_default, "The node has its own.", values=("$system",)),
    Definition("file_copy_method", "copy", _choice, "Databases are copied by row.", values=("copy", "clone")),
    Definition("io_combine_limit", "128kB", _integer, "RocksDB schedules all reads of tables.", unit="8kB"),
    Definition("log_lock_failures", "off", _boolean, "Boreal has no such log."),
    Definition("md5_password_warnings", "on", _boolean, "Passwords are always SCRAM verifiers."),
    Definition("track_cost_delay_timing", "off", _boolean, _NO_VACUUM),
    Definition("vacuum_max_eager_freeze_failure_rate", "0.03", _real, _NO_VACUUM),
    Definition("vacuum_truncate", "on", _boolean, _NO_VACUUM),
)
"""The session parameters of PostgreSQL 17 and 18, which a dump has if a role, database or function sets them."""

_WITHOUT_EFFECT: tuple[Definition, ...] = (
    Definition(
        "boreal.cross_region_locks", "always", _choice, "READ COMMITTED always locks rows in all regions.",
        values=("auto", "always"),
    ),
    Definition("jit", "off", _boolean, "Plans are always compiled, to Python."),
    Definition("constraint_exclusion", "partition", _boolean_or_choice, _PLANNER, values=("partition", "on", "off")),
    Definition(
        "debug_parallel_query", "off", _boolean_or_choice, "No statement runs in parallel.",
        values=("off", "on", "regress"),
    ),
    Definition("default_statistics_target", "100", _integer, "ANALYZE always keeps up to 100 common values."),
    Definition("max_parallel_workers", "8", _integer, "No statement runs in parallel."),
    Definition("max_parallel_workers_per_gather", "2", _integer, "No statement runs in parallel."),
    Definition("max_parallel_maintenance_workers", "2", _integer, "No statement runs in parallel."),
    Definition(
        "synchronous_commit", "on", _boolean_or_choice, _STRONGER,
        values=("local", "remote_write", "remote_apply", "on", "off"),
    ),
    Definition(
        "maintenance_work_mem", "64MB", _integer, "Index builds always sort in 64 MB, then on disk.", unit="kB",
    ),
    Definition(
        "temp_buffers", "8MB", _integer,
        "Temporary tables are kept entirely in memory, limited by the node setting temporary_bytes_max.", unit="8kB",
    ),
    Definition("default_table_access_method", "heap", _choice, "There is one access method.", values=("heap",)),
    Definition("default_tablespace", "", _choice, "There are no tablespaces.", values=("", "pg_default")),
    Definition("default_transaction_deferrable", "off", _boolean, "No transaction waits for a safe snapshot."),
    Definition("transaction_deferrable", "off", _boolean, "No transaction waits for a safe snapshot."),
    Definition("xmloption", "content", _choice, "There is no xml type.", values=("content", "document")),
    Definition("synchronize_seqscans", "on", _boolean, "Scans are in key order."),
    Definition("gin_fuzzy_search_limit", "0", _integer, "All rows are found."),
    Definition("gin_pending_list_limit", "4MB", _integer, "There are no pending lists.", unit="kB"),
    Definition("hnsw.ef_search", "40", _integer, "The breadth of a search in a graph.", minimum=1, maximum=1000),
    Definition("hnsw.iterative_scan", "off", _choice, _ITERATIVE, values=("off", "relaxed_order", "strict_order")),
    Definition("hnsw.max_scan_tuples", str(20_000), _integer, f"{_BEYOND} candidates, or 20,000.", minimum=1),
    Definition("ivfflat.iterative_scan", "off", _choice, _ITERATIVE, values=("off", "relaxed_order")),
    Definition("ivfflat.max_probes", str(2**15), _integer, f"{_BEYOND} lists.", minimum=1, maximum=32768),
    Definition("ivfflat.probes", "1", _integer, "The lists that a search reads at first.", minimum=1, maximum=32768),
    Definition("vacuum_cost_delay", "0", _real, _NO_VACUUM, unit="ms"),
    Definition("default_toast_compression", "pglz", _choice, "RocksDB compresses all data.", values=("pglz", "lz4")),
    Definition("max_stack_depth", "2MB", _integer, "The depth of recursion has a fixed limit.", unit="kB"),
    Definition(
        "output_plugin_libraries", "pgoutput, test_decoding", _choice, "No other plug-in can be loaded.",
        values=("pgoutput, test_decoding",),
    ),
    Definition("timezone_abbreviations", "Default", _only_default, "There is one set.", values=("Default",)),
    Definition("default_with_oids", "off", _without_oids, "Tables have no OIDs."),
    Definition("array_nulls", "on", _only_default, "Always on.", values=("on",)),
    Definition("backslash_quote", "safe_encoding", _choice, "Always safe_encoding.", values=("safe_encoding",)),
    Definition("quote_all_identifiers", "off", _only_default, "Identifiers are quoted where needed.", values=("off",)),
    Definition(
        "password_encryption", "scram-sha-256", _choice, "Passwords are always SCRAM verifiers.",
        values=("scram-sha-256",),
    ),
    Definition("transform_null_equals", "off", _only_default, "Always off.", values=("off",)),
    Definition("log_statement", "none", _choice, "Statements are not logged.", values=("none",)),
    Definition("log_min_messages", "warning", _choice, "The node's log has its own level.", values=_LEVELS),
    Definition("lc_messages", "C", _choice, "Messages are English.", values=_ENGLISH_LOCALES),
    Definition("lc_monetary", "C", _choice, "These locales have the same formats.", values=_C_LOCALES),
    Definition("lc_numeric", "C", _choice, "These locales have the same formats.", values=_ENGLISH_LOCALES),
    Definition("lc_time", "C", _choice, "These locales have the same formats.", values=_ENGLISH_LOCALES),
    *NEWER,
)  # fmt: skip

_FACTS = {
    "server_version": SERVER_VERSION,
    "server_version_num": SERVER_VERSION_NUM,
    "server_encoding": "UTF8",
    "integer_datetimes": "on",
    "in_hot_standby": "off",
    "is_superuser": "off",
    "session_authorization": "0",
    "max_identifier_length": "63",
    "max_index_keys": "32",
    "block_size": "8192",
    "lc_collate": "C",
    "lc_ctype": "C",
    "ssl": "off",
    "role": "0",
    "data_checksums": "on",
    "data_directory_mode": "0700",
    "fsync": "on",
    "full_page_writes": "off",
    "wal_level": "logical",
    "listen_addresses": "localhost",
    "boreal.profile": "postgres",
    "boreal.read_path": "local",
    "boreal.snapshot": "",
}
IDENTITY = ("session_authorization", "role")
"""The parameters that hold the session's identity.

Their stored value is a role OID in decimal, or "0" for none. `state/identity.py` sets and displays them.
"""
_REPORTED_FACTS = (
    "in_hot_standby",
    "integer_datetimes",
    "is_superuser",
    "server_encoding",
    "server_version",
    "session_authorization",
)


_TRANSACTION_MODES = ("transaction_isolation", "transaction_read_only", "transaction_deferrable")


@cache
def _postgresql_settings() -> dict[str, dict[str, Any]]:
    columns, rows = load_rows("pg_settings")
    return {row[0].lower(): dict(zip(columns, row, strict=True)) for row in rows}


def postgresql_setting_row(lowered: str) -> dict[str, Any] | None:
    """Return PostgreSQL's pg_settings row for a lower-case parameter name, or None if it has none.

    The row includes the unit, category, context, type and bounds.
    """
    return _postgresql_settings().get(lowered)


SESSION_CONTEXTS = ("user", "superuser", "backend", "superuser-backend")
"""The values of `pg_settings.context` whose parameters a session can set, the last two only when it connects."""

_REASONS = {
    ("vacuum_",): _NO_VACUUM,
    ("wal_", "commit_"): "The journal takes the place of the WAL, and groups commits by itself.",
    ("jit_",): "Plans are always compiled, to Python.",
    ("log_", "debug_", "trace_", "backtrace_", "post_auth_"): "Boreal has no such log or debugging aid.",
    ("backend_flush_", "effective_io_", "maintenance_io_"): "RocksDB schedules all reads and writes of tables.",
    ("ignore_", "zero_damaged_"): "Damaged data is rebuilt from the journal, and never ignored.",
    ("track_io_", "track_wal_", "track_functions", "compute_query_id"): "The statistics views have no such detail.",
    ("stats_fetch_",): "The statistics views always show current values.",
    ("parallel_",): "No statement runs in parallel.",
    ("logical_decoding_",): "Only committed transactions are decoded.",
    ("dynamic_library_",): "No library is loaded.",
    ("xml",): "There is no xml type.",
    ("update_process_title",): "Sessions have no processes of their own.",
}
"""Why the parameters whose names begin in these ways have no effect."""


def _remaining_settings() -> Iterator[Definition]:
    """Yield PostgreSQL's other session parameters. One without a reason to be ignored accepts only its default."""
    named = {definition.name for definition in (*EFFECTIVE, *_WITHOUT_EFFECT)}
    for row in _postgresql_settings().values():
        name, unit, default = row["name"], row["unit"] or "", row["boot_val"] or ""
        values = tuple(row["enumvals"] or ())
        if name in named or row["context"] not in SESSION_CONTEXTS:
            continue
        if unit:
            default = with_unit(int(default), unit)
        reason = next((why for starts, why in _REASONS.items() if name.startswith(starts)), "")
        if row["category"].startswith("Query Tuning"):
            reason = _PLANNER
        if reason:
            parse = _boolean_or_choice if "on" in values else _PARSERS[row["vartype"]]
            yield Definition(name, default, parse, reason, unit=unit, values=values)
        else:
            yield Definition(name, default, _only_default, "Other values are not supported.", values=(default,))


HARMLESS = (*_WITHOUT_EFFECT, *_remaining_settings())


def _internal(name: str, value: str) -> Definition:
    return Definition(name, value, _string, "", reported=name in _REPORTED_FACTS, settable=False)


@cache
def _reported_names() -> list[tuple[str, str]]:
    """Return (lower-case name, name) of the parameters that ParameterStatus reports. Each SET compares their values."""
    return [(lowered, definition.name) for lowered, definition in definitions().items() if definition.reported]


@cache
def definitions() -> dict[str, Definition]:
    """Return the definitions of all built-in parameters, keyed by lower-case name.

    Settable parameters come first, including those that are accepted but have no effect. Boreal's read-only values
    follow, then PostgreSQL's remaining parameters as read-only.
    """
    table = {definition.name.lower(): definition for definition in (*EFFECTIVE, *HARMLESS)}
    for name, value in _FACTS.items():
        table.setdefault(name, _internal(name, value))
    for lowered, row in _postgresql_settings().items():
        value = row["boot_val"] or ""
        if row["unit"] and value.isdigit():
            value = with_unit(int(value), row["unit"])
        table.setdefault(lowered, _internal(row["name"], value))
    return table


_SIMPLE_IDENTIFIER = re.compile(r"[^\W\d][\w$]*")


def refuse_nonstandard_strings(name: str, value: str | None) -> None:
    """Raise 0A000 for turning standard_conforming_strings off, which only the client itself may do.

    Otherwise the owner of a database or trigger could change where the strings in another role's script end.
    """
    if name.lower() == STANDARD_STRINGS and parse_boolean(value or "on") is False:
        hint = "Send SET from the client, or use a connection option."
        raise unsupported(f'turning parameter "{STANDARD_STRINGS}" off in a function or a stored setting', hint=hint)


def unrecognized(name: str) -> SqlError:
    """Build PostgreSQL's error (42704) for an unknown parameter."""
    return SqlError("42704", f'unrecognized configuration parameter "{name}"')


class TextFormats:
    """The settings that type input and output functions use, parsed once for each change."""

    NAMES = frozenset({"timezone", "datestyle", "intervalstyle", "extra_float_digits", "bytea_output"})

    def __init__(self, settings: Settings) -> None:
        self.time_zone = settings.get("timezone") or "UTC"
        style, _, order = (settings.get("datestyle") or "ISO, MDY").partition(", ")
        self.date_style = style, order
        self.interval_style = settings.get("intervalstyle") or "postgres"
        self.extra_float_digits = int(settings.get("extra_float_digits") or 1)
        self.bytea_output = settings.get("bytea_output") or "hex"


class Settings:
    """The configuration parameters of one session.

    Attributes:
        on_change: Called with (lower-case name, whether it is reported) for every change by SET, RESET or ROLLBACK.
        version: Counts changes, except those of an application's own parameters, such as `app.tenant`. Values derived
            from the other settings (row encoders, search path) can be cached until it increases.
        undo: (lower-case name, previous value, whether LOCAL) for each SET in the current transaction.
        live: Maps a lower-case name to a function that computes the displayed value, for parameters that are not stored
            or are stored in another form.
    """

    __slots__ = ("_base", "_mark", "undo", "_values", "formats", "live", "on_change", "version")

    def __init__(self, on_change: Callable[[str, bool], None] | None = None) -> None:
        self._base: dict[str, str] = {}  # role and startup settings, which RESET restores
        self._values: dict[str, str] = {}
        self.undo: list[tuple[str, str | None, bool]] = []
        self._mark = 0  # length of `undo` at the latest savepoint
        self.on_change = on_change
        self.version = 0
        self.live: dict[str, Callable[[], str]] = {}
        self.formats = TextFormats(self)

    def get(self, name: str) -> str | None:
        """Return the value as SHOW prints it, or None if the name is unknown."""
        lowered = name.lower()
        return self.live[lowered]() if lowered in self.live else self.stored(lowered)

    def stored(self, lowered: str) -> str | None:
        """Return the stored or default value for a lower-case name, or None if the name is unknown.

        Unlike `get`, this does not call the functions that compute some parameters' displayed values.
        """
        value = self._values.get(lowered)
        if value is not None:
            return value
        if lowered in _TRANSACTION_MODES:
            lowered = "default_" + lowered  # the mode that the next transaction will start with
            value = self._values.get(lowered)
            if value is not None:
                return value
        definition = definitions().get(lowered)
        return self._base.get(lowered, None if definition is None else definition.default)

    def show(self, name: str) -> tuple[str, str]:
        """Return (column name, value) for SHOW. Raise SqlError 42704 if the name is unknown."""
        value = self.get(name)
        if value is None:
            raise unrecognized(name)
        definition = definitions().get(name.lower())
        return (definition.name if definition else name), value

    def amount(self, name: str) -> int:
        """Return the value of an integer parameter in its base unit (ms or kB)."""
        return _known_amount(self.get(name) or "0", name.lower())

    def reset_value(self, lowered: str) -> str:
        """Return what RESET would give a parameter that is not a custom one, as SHOW prints it."""
        definition = definitions()[lowered]
        return self._base.get(lowered, definition.default) if definition.settable else self.get(lowered) or ""

    def set_base(self, name: str, value: str) -> None:
        """Apply a startup or role setting, which becomes the value that RESET restores."""
        self._base[name.lower()] = self.normalize(name, value)
        self.formats = TextFormats(self)
        self.version += 1

    def save(self) -> tuple[dict[str, str], dict[str, str]]:
        """Return the values that RESET restores and those that have been set, outside a transaction."""
        return self._base, self._values

    def restore(self, base: dict[str, str], values: dict[str, str]) -> None:
        """Replace all values of a new session by those from `save`."""
        self._base, self._values = base, values
        self.formats = TextFormats(self)
        self.version += 1

    def set_read_only_value(self, name: str, value: str) -> None:
        """Set a read-only parameter and report the change. Rollback does not undo it."""
        lowered = name.lower()
        if self._base.get(lowered) != value:
            self._base[lowered] = value
            self.version += 1
            if self.on_change is not None:
                self.on_change(lowered, definitions()[lowered].reported)

    def normalize(self, name: str, value: str) -> str:
        """Validate `value` and return it as SHOW would print it. Raise the same errors as SET."""
        require_short(name, value)
        definition = definitions().get(name.lower())
        if definition is None:
            if "." not in name:
                raise unrecognized(name)
            if not all(map(_SIMPLE_IDENTIFIER.fullmatch, name.split("."))):
                detail = "Custom parameter names must be two or more simple identifiers separated by dots."
                raise SqlError("42602", f'invalid configuration parameter name "{name}"', detail=detail)
            if name.lower().startswith("plpgsql.extra_") and value.lower() not in ("", "none"):
                raise SqlError("0A000", f'setting configuration parameter "{name}" is not supported')
            if name.lower().startswith("boreal."):
                own = [each for each in definitions() if each.startswith("boreal.")]
                [nearest] = difflib.get_close_matches(name.lower()[:64], own, n=1, cutoff=0)
                detail, hint = '"boreal" is a reserved prefix.', f'Perhaps you meant "{nearest}".'
                raise SqlError("42602", f'invalid configuration parameter name "{name}"', detail=detail, hint=hint)
            return value
        if not definition.settable:
            context = _postgresql_settings().get(name.lower(), {}).get("context", "")
            when = {"postmaster": " without restarting the server", "sighup": " now"}.get(context, "")
            raise SqlError("55P02", f'parameter "{definition.name}" cannot be changed{when}')
        if definition.parse is _date_style:
            return _date_style(value, definition, self.get(definition.name) or definition.default)
        if definition.name != name and definition.parse in (_boolean, _integer, _real, _choice):
            definition = replace(definition, name=name)  # errors use the client's spelling of the name
        return definition.parse(value, definition)

    def set(self, name: str, value: str | None, *, local: bool = False, in_transaction: bool = False) -> str:
        """Execute SET [LOCAL] and return the new value as SHOW prints it. A `value` of None means DEFAULT."""
        lowered = name.lower()
        if _postgresql_settings().get(lowered, {}).get("context", "").endswith("backend"):
            raise SqlError("55P02", f'parameter "{lowered}" cannot be set after connection start')
        if value is None:
            definition = definitions().get(lowered)
            if lowered not in self._values if definition is None else not definition.settable:
                self.normalize(name, "")
            new = self._base.get(lowered, definition.default if definition else "")
        else:
            new = self.normalize(name, value)
        if in_transaction:
            self._remember(lowered, local)
        self._put(lowered, new)
        return new

    def _remember(self, lowered: str, local: bool) -> None:
        """Push an undo record for the parameter.

        Consecutive changes of one parameter share a record, because a function may set it for every row.
        """
        undo = self.undo
        if len(undo) > self._mark and undo[-1][0] == lowered and undo[-1][2] == local:
            return
        undo.append((lowered, self._values.get(lowered), local))

    def set_identity(self, lowered: str, oid: int | None, *, local: bool) -> None:
        """Apply SET [LOCAL] ROLE or SESSION AUTHORIZATION. The caller has already checked privileges.

        An `oid` of None restores the session's initial value.
        """
        self.undo.append((lowered, self._values.get(lowered), local))
        self._put(lowered, None if oid is None else str(oid))

    @contextmanager
    def overridden(self, name: str, value: str) -> Iterator[None]:
        """Set a parameter for the duration of a routine. A SET in the routine outlasts it, but SET LOCAL does not."""
        lowered, undo = name.lower(), self.undo
        before, mark = self._values.get(lowered), self.mark()
        self._put(lowered, self.normalize(name, value))
        try:
            yield
        finally:
            places = [place for place in range(mark, len(undo)) if undo[place][0] == lowered]
            lasting = [place for place in places if not undo[place][2]]
            for place in places:
                if not lasting or place <= lasting[0]:
                    undo[place] = lowered, before, undo[place][2]
            if not lasting:
                self._put(lowered, before)

    def pin(self, lowered: str) -> None:
        """Fix a transaction mode, such as transaction_isolation, at its current value until the transaction ends.

        A later change of the corresponding default_* parameter then does not affect this transaction.
        """
        if lowered not in self._values:
            self.set(lowered, self.get(lowered), local=True, in_transaction=True)

    def _put(self, lowered: str, value: str | None) -> None:
        before = self.stored(lowered)
        if value is None and "." in lowered and lowered not in definitions():
            value = self._base.get(lowered, "")  # a custom parameter stays defined once it has been set
        if value is None:
            self._values.pop(lowered, None)
        else:
            self._values[lowered] = value
        after = self.stored(lowered)
        if before == after:
            return
        definition = definitions().get(lowered)
        if definition is None and "." in lowered and not lowered.startswith("plpgsql."):
            return  # Applications set their own parameters for each request, and nothing is derived from those.
        self.version += 1
        if lowered in TextFormats.NAMES:
            self.formats = TextFormats(self)
        if definition is not None and self.on_change is not None:
            self.on_change(lowered, definition.reported)

    def reset_all(self, *, in_transaction: bool = False) -> None:
        """Execute RESET ALL, which leaves the transaction modes and the session's identity unchanged."""
        for lowered in list(self._values):
            if lowered in _TRANSACTION_MODES or lowered in IDENTITY:
                continue
            if in_transaction:
                self.undo.append((lowered, self._values[lowered], False))
            self._put(lowered, None)

    @property
    def touched(self) -> bool:
        """Check whether the current transaction has set any parameter."""
        return bool(self.undo)

    @property
    def is_at_mark(self) -> bool:
        """Check whether no parameter has been set since the latest savepoint."""
        return len(self.undo) <= self._mark

    def mark(self) -> int:
        """Create a savepoint in the undo stack and return its mark, for `rollback_to`."""
        self._mark = len(self.undo)
        return self._mark

    def rollback_to(self, mark: int) -> None:
        """Undo all changes made since `mark`. Mark 0 is the start of the transaction."""
        self._unwind(mark)
        self._mark = mark

    def _unwind(self, mark: int) -> None:
        for lowered, before, _ in reversed(self.undo[mark:]):
            self._put(lowered, before)
        del self.undo[mark:]

    def end_transaction(self, *, committed: bool) -> None:
        """End the transaction. COMMIT keeps SET and reverts SET LOCAL, and ROLLBACK reverts both."""
        if self.undo:
            if committed:
                self._end_local()
            else:
                self._unwind(0)
        self.undo.clear()
        self._mark = 0

    def _end_local(self) -> None:
        """Revert SET LOCAL at commit.

        Each parameter gets the value of its last plain SET, or its value from before the transaction if there was none.
        """
        lasting: dict[str, str | None] = {}
        settled: set[str] = set()
        for lowered, before, local in reversed(self.undo):
            if lowered in settled:
                continue
            if local:
                lasting[lowered] = before
            else:
                settled.add(lowered)
        for lowered, value in lasting.items():
            self._put(lowered, value)

    def all(self) -> Iterator[tuple[str, str, str]]:
        """Yield (name, value, description) for every built-in parameter, sorted by name, for SHOW ALL."""
        table = definitions()
        for lowered in sorted(table):
            definition = table[lowered]
            yield definition.name, self.get(lowered) or "", definition.effect

    def reported(self) -> Iterator[tuple[str, str]]:
        """Yield (name, value) for the parameters that are sent to a new connection as ParameterStatus."""
        for lowered, name in _reported_names():
            yield name, self.get(lowered) or ""
