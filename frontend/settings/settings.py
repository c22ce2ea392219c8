"""Configuration parameters of a session: SET, SHOW, RESET, set_config, start-up options, pg_settings.

Three declared kinds, and nothing in between:

    EFFECTIVE     Boreal acts on them; each has a parser that normalises the value or refuses it (22023)
    HARMLESS      accepted because what they tune does not exist here, and each says why
    the rest      PostgreSQL's own list (builtin/pg_settings.json): shown with the value that is true here; SET refuses

Custom parameters (`myapp.user_id`) are accepted like in PostgreSQL. Values obey transactions: SET is undone by ROLLBACK, SET
LOCAL ends with the transaction, both obey savepoints. `Settings` keeps a stack of undo records for that, and tells which
reported parameters (ParameterStatus) changed.

**To add one** that code acts on: an entry of `EFFECTIVE`. Code that runs rarely asks `Settings.get` or `amount`. For a hot path
`Session._on_change` (session/protocol/handlers.py) puts the value into a plain attribute when it changes. tests/frontend/settings/test_settings.py compares all with
PostgreSQL's; one that is Boreal's own (`boreal.…`) goes into its list `DIFFERENT`.
"""

from __future__ import annotations

import importlib.resources
import math
import re
import string
import zoneinfo
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime
from functools import cache, lru_cache
from typing import Any

import msgspec

from frontend.errors import SqlError, unsupported
from frontend.types.encodings import find_encoding
from frontend.types.integers import saturating_int
from frontend.types.json_types import canonical_jsonb
from frontend.types.zones import find_zone

SERVER_VERSION = "16.14"
SERVER_VERSION_NUM = "160014"

INT4_MAX = 2**31 - 1

Parser = Callable[[str, "Definition"], str]


@dataclass(frozen=True, slots=True)
class Definition:
    """One parameter.

    Attributes:
        default: as SHOW prints it.
        parse: normalises what SET was given, or raises SqlError.
        reported: changes are sent as ParameterStatus.
        unit: PostgreSQL's unit of an integer given without one ("ms", "kB", "").
        minimum, maximum: of integers; PostgreSQL's own bounds where they are not given.
        effect: what it does here; "" for internal facts that cannot be set.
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


def _invalid(definition: Definition, value: str, hint: str | None = None) -> SqlError:
    return SqlError("22023", f'invalid value for parameter "{definition.name}": "{value}"', hint=hint)


def parse_boolean(value: str) -> bool | None:
    """PostgreSQL's boolean spellings, prefixes included; None for anything else."""
    text = value.lower()
    if text in ("1", "on") or (text and ("true".startswith(text) or "yes".startswith(text))):
        return True
    if text in ("0", "of", "off") or (text and ("false".startswith(text) or "no".startswith(text))):
        return False
    return None


def _boolean(value: str, definition: Definition) -> str:
    result = parse_boolean(value)
    if result is None:
        raise SqlError("22023", f'parameter "{definition.name}" requires a Boolean value')
    return "on" if result else "off"


@lru_cache(maxsize=256)
def _known_amount(value: str, name: str) -> int:
    """HOT: who waits for a lock asks for its limits."""
    return _amount(value, definitions()[name])


_NUMBER = re.compile(r"[+-]?(0[xX][0-9a-fA-F]+|(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?)")
_TIME_UNITS_MS = {"us": 0.001, "ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
_SIZE_UNITS_KB = {"B": 1 / 1024, "kB": 1, "MB": 1024, "GB": 1024**2, "TB": 1024**3}
_UNITS = {
    unit: {name: factor / base for name, factor in family.items()}
    for family, bases in ((_TIME_UNITS_MS, _TIME_UNITS_MS), (_SIZE_UNITS_KB, _SIZE_UNITS_KB | {"8kB": 8}))
    for unit, base in bases.items()
}
"""By a parameter's own unit, how many of that each unit of its kind is."""


def kilobytes(value: str) -> int | None:
    """An amount of memory with or without unit; None for anything else."""
    try:
        return _amount(value, Definition("", "", _integer, "", unit="kB"))
    except SqlError:
        return None


def _amount(value: str, definition: Definition) -> int:
    """An integer with or without unit, in the parameter's unit."""
    text = value.strip()
    found = _NUMBER.match(text)
    if found is None:
        raise _invalid(definition, value)
    number, suffix = found[0], text[found.end() :].strip()
    units = _UNITS.get(definition.unit, {})
    if suffix and suffix not in units:
        if not number:
            raise _invalid(definition, value)
        sizes = '"B", "kB", "MB", "GB", and "TB"'
        valid = {"ms": '"us", "ms", "s", "min", "h", and "d"', "kB": sizes, "8kB": sizes}.get(definition.unit)
        raise _invalid(definition, value, f"Valid units for this parameter are {valid}." if valid else None)
    bare = number.lstrip("+-").lower()
    base = 16 if bare.startswith("0x") else 8 if len(bare) > 1 and bare[0] == "0" and bare.isdigit() else 0
    try:
        amount = round(float(int(number, base) if base else number) * (units[suffix] if suffix else 1))
    except (ValueError, OverflowError):
        raise _invalid(definition, value) from None
    if abs(amount) > INT4_MAX:
        raise _invalid(definition, value, "Value exceeds integer range.")
    return amount


def _integer(value: str, definition: Definition) -> str:
    amount = _amount(value, definition)
    minimum, maximum = definition.minimum, definition.maximum
    facts = postgresql_fact(definition.name.lower())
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
    """As SHOW prints it: the largest unit that divides the amount."""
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
    return str(round(int(number) * _UNITS[unit][shown[len(number) :]]))


def _socket_option(value: str, definition: Definition) -> str:
    """An integer that SHOW prints without its unit; 0 stands for what the node sets by itself."""
    amount = _amount(_integer(value, definition), definition)
    return str(amount) if amount else definition.default


def _real(value: str, definition: Definition) -> str:
    try:
        amount = float(value)
    except ValueError:
        raise _invalid(definition, value) from None
    if not math.isfinite(amount):
        raise _invalid(definition, value)
    facts = postgresql_fact(definition.name.lower())
    if facts is not None and not float(facts["min_val"]) <= amount <= float(facts["max_val"]):
        raise SqlError(
            "22023",
            f'{amount:g} is outside the valid range for parameter "{definition.name}" '
            f"({float(facts['min_val']):g} .. {float(facts['max_val']):g})",
        )
    return format(amount, "g")


def _string(value: str, definition: Definition) -> str:
    return value


def _choice(value: str, definition: Definition) -> str:
    lowered = value.lower()
    for candidate in definition.values:
        if candidate.lower() == lowered:
            return candidate
    hint = f"Available values: {', '.join(definition.values)}."
    name = definition.name.lower()
    in_postgresql = (postgresql_fact(name) or {}).get("enumvals") or ()
    if lowered in in_postgresql or name.startswith("lc_") or (name.endswith("_messages") and lowered in _ALIASES):
        raise unsupported(f'the value "{value}" of parameter "{definition.name}"', hint=hint)
    raise _invalid(definition, value, hint)


_ALIASES = ("debug", "info")
"""Message levels that PostgreSQL accepts and does not list."""


def _boolean_or_choice(value: str, definition: Definition) -> str:
    return _SWITCHES.get(value.lower()) or _choice(value, definition)


_SWITCHES = {"true": "on", "yes": "on", "1": "on", "false": "off", "no": "off", "0": "off"}


def _fixed_boolean(value: str, definition: Definition) -> str:
    """A switch that cannot be turned from its default."""
    result = _boolean(value, definition)
    if result != definition.default:
        raise unsupported(f'turning parameter "{definition.name}" {result}')
    return result


def _without_oids(value: str, definition: Definition) -> str:
    if _boolean(value, definition) == "on":
        raise SqlError("0A000", "tables declared WITH OIDS are not supported")
    return "off"


def _application_name(value: str, definition: Definition) -> str:
    shown = (chr(byte) if 32 <= byte < 127 else f"\\x{byte:02x}" for byte in value.encode())
    return "".join(shown)[:63]


METADATA_BYTES_MAX = 8 << 10
"""Of boreal.metadata: every transaction that writes has it in its event."""


def _metadata(value: str, definition: Definition) -> str:
    """A JSON object, as jsonb prints it; or nothing."""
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
                detail = "The value is no JSON object."
            elif len(found.encode()) <= METADATA_BYTES_MAX:
                return found
    raise SqlError("22023", f'invalid value for parameter "{definition.name}"', detail=detail)


TOKENS_VALID_FROM = "boreal.tokens_valid_from"
"""Set for a role, a database or all: tokens that were issued before do not let in any more (frontend/wire/auth/tokens.py)."""


TRACK_STATEMENTS = "pg_stat_statements.track"


def _moment(value: str, definition: Definition) -> str:
    """A moment that means the same to everybody, and always."""
    try:
        if not value or datetime.fromisoformat(value).tzinfo is not None:
            return value
    except ValueError:
        pass
    raise _invalid(definition, value, "Write date, time and zone, as in '2026-12-20 14:03:00+00'.")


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
    """What is not said stays as it is: `current`."""
    style, order = "", ""
    for part in value.split(","):
        word = part.strip().lower()
        if word in _STYLES:
            if style and style != _STYLES[word]:
                raise _conflicting_styles(value)
            style = _STYLES[word]
            if style == "German" and not order:
                order = "DMY"
        elif word in _ORDERS:
            if order and order != _ORDERS[word] and style != "German":
                raise _conflicting_styles(value)
            order = _ORDERS[word]
        elif not value.strip():
            break
        elif word == "default":
            style = style or definition.default.partition(", ")[0]
            order = order or definition.default.partition(", ")[2]
        else:
            raise SqlError(
                "22023",
                f'invalid value for parameter "DateStyle": "{value}"',
                detail=f'Unrecognized key word: "{word}".',
            )
    style_before, _, order_before = current.partition(", ")
    return f"{style or style_before}, {order or order_before}"


def _conflicting_styles(value: str) -> SqlError:
    return SqlError(
        "22023",
        f'invalid value for parameter "DateStyle": "{value}"',
        detail='Conflicting "datestyle" specifications.',
    )


def split_identifiers(text: str) -> list[str] | None:
    """A comma-separated list of identifiers (search_path): folded to lower case unless quoted; None if malformed."""
    names: list[str] = []
    place = 0
    while found := _IDENTIFIER.match(text, place):
        quoted, plain = found["quoted"], found["plain"]
        names.append(plain.lower() if quoted is None else quoted[1:-1].replace('""', '"'))
        place = found.end()
        if found["more"] is None:
            return names if place == len(text) else None
    return names if not text.strip() else None


_IDENTIFIER = re.compile(r'\s*(?:(?P<quoted>"(?:[^"]|"")*")|(?P<plain>[^\s,"][^\s,]*))\s*(?P<more>,)?')


def _search_path(value: str, definition: Definition) -> str:
    if split_identifiers(value) is None:
        raise SqlError(
            "22023", f'invalid value for parameter "search_path": "{value}"', detail="List syntax is invalid."
        )
    return value


def _relation_kinds(value: str, definition: Definition) -> str:
    kinds = split_identifiers(value)
    unknown = None if kinds is None else next((kind for kind in kinds if kind not in ("view", "foreign-table")), None)
    if kinds is not None and unknown is None:
        return value
    detail = "List syntax is invalid." if kinds is None else f'Unrecognized key word: "{unknown}".'
    raise SqlError("22023", f'invalid value for parameter "{definition.name}": "{value}"', detail=detail)


@cache
def _zone_names() -> dict[str, str]:
    return {name.lower(): name for name in zoneinfo.available_timezones()}


def _time_zone(value: str, definition: Definition) -> str:
    text = value.strip()
    lowered = text.lower()
    if lowered in ("default", "local"):
        return "UTC"
    if lowered in _zone_names():
        return _zone_names()[lowered]
    has_rules = "," in text and text[0] in _ZONE_BEGINS  # CST7CDT,M4.1.0,M10.5.0
    if (
        (is_posix_zone(text) or has_rules) and find_zone(text.upper() if has_rules else text) is not None
    ) or re.fullmatch(r"[+-]?\d{1,2}:\d\d", text):
        return text.upper()  # the latter is a POSIX zone without a name, whose sign is the other way round
    number = text.removeprefix("INTERVAL").strip().strip("'")
    sign = -1 if number.startswith("-") else 1
    hours, _, minutes = number.lstrip("+-").partition(":")
    try:
        offset = float(hours) * 3600 + (saturating_int(minutes) * 60 if minutes else 0)
    except ValueError:
        raise _invalid(definition, value) from None
    if not offset <= 168 * 3600:  # nor is NaN
        error = _invalid(definition, value)
        error.detail = "UTC timezone offset is out of range."
        raise error
    seconds = round(offset)
    # PostgreSQL shows a numeric offset as a POSIX zone, whose sign is the other way round.
    whole, rest = divmod(seconds, 3600)
    shown = f"{whole:02d}" + (f":{rest // 60:02d}" if rest else "")
    return f"<{'+' if sign > 0 else '-'}{shown}>{'-' if sign > 0 else '+'}{shown}"


_ZONE_BEGINS = frozenset(string.ascii_letters + "<")


def is_posix_zone(text: str) -> bool:
    """Whether the text has the form of a POSIX zone: letters or <…>, then an offset (EST5, <+02>-02)."""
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
    Definition("application_name", "", _application_name, "Name of the client program, shown in pg_stat_activity and in events.", True),
    Definition("boreal.metadata", "", _metadata, "A JSON object that the events of this session's transactions carry: why something was changed."),
    Definition(TOKENS_VALID_FROM, "", _moment, "Only with ALTER ROLE or ALTER DATABASE, by superusers: signed tokens that were issued before this moment let nobody in."),
    Definition("bytea_output", "hex", _choice, "Text form of bytea.", values=("escape", "hex")),
    Definition("client_connection_check_interval", "500ms", _integer, "How long what a client has sent goes on when it has closed its connection; 0: to its end.", unit="ms"),
    Definition("client_encoding", "UTF8", _client_encoding, "Character set of the client: what it sends and reads is converted.", True),
    Definition("client_min_messages", "notice", _choice, "Which notices are sent.", values=_LEVELS),
    Definition("DateStyle", "ISO, MDY", _date_style, "Text form and field order of dates.", True),
    Definition("deadlock_timeout", "1s", _integer, "Who waits longer for a lock is in the log, if log_lock_waits is on. Deadlocks are found as soon as they arise.", unit="ms", minimum=1),
    Definition("default_transaction_isolation", "read committed", _choice, "Isolation of new transactions.", values=ISOLATION_LEVELS),
    Definition("default_transaction_read_only", "off", _boolean, "New transactions are read-only.", True),
    Definition("extra_float_digits", "1", _integer, "Digits of floating-point text; above 0: the shortest exact form.", minimum=-15, maximum=3),
    Definition("idle_in_transaction_session_timeout", "0", _integer, "Ends a session that idles inside a transaction.", unit="ms"),
    Definition("idle_session_timeout", "0", _integer, "Ends a session that idles.", unit="ms"),
    Definition("hash_mem_multiplier", "2", _real, "So many times work_mem is what a hash table keeps in memory."),
    Definition("IntervalStyle", "postgres", _choice, "Text form of intervals.", True, values=("postgres", "postgres_verbose", "sql_standard", "iso_8601")),
    Definition("lock_timeout", "0", _integer, "Ends a statement that waits longer for another transaction.", unit="ms"),
    Definition("log_min_duration_statement", "-1", _integer, "Statements that take at least so long are in the node's log; -1: none.", unit="ms"),
    Definition("log_temp_files", "-1", _integer, "Temporary files of this size and more are in the node's log when they are closed; -1: none.", unit="kB"),
    Definition(TRACK_STATEMENTS, "none", _choice, "all, or top: the session's statements are counted for the view of the extension pg_stat_statements.", values=("none", "top", "all")),
    Definition("restrict_nonsystem_relation_kind", "", _relation_kinds, "view: a statement that reads or writes a view which somebody has made fails, as pg_dump wants it. There are no foreign tables."),
    Definition("row_security", "on", _boolean, "off: a statement that row security policies would touch fails."),
    Definition("search_path", '"$user", public', _search_path, "Schemas searched for unqualified names."),
    Definition("statement_timeout", "0", _integer, "Ends a statement that takes longer.", unit="ms"),
    Definition("tcp_keepalives_count", "6", _socket_option, "How many keep-alives may go unanswered."),
    Definition("tcp_keepalives_idle", "60", _socket_option, "Seconds of silence after which the kernel asks whether the client is there."),
    Definition("tcp_keepalives_interval", "10", _socket_option, "Seconds between two such questions."),
    Definition("tcp_user_timeout", "0", _socket_option, "Milliseconds that data may go without acknowledgement; 0: the system's limit.", unit="ms"),
    Definition("temp_file_limit", "-1", _integer, "What a session may have of temporary files at once; 53400 above, -1: no limit.", unit="kB"),
    Definition("TimeZone", "UTC", _time_zone, "Time zone of the session.", True),
    Definition("transaction_isolation", "read committed", _choice, "Isolation of the current transaction.", values=ISOLATION_LEVELS),
    Definition("transaction_read_only", "off", _boolean, "The current transaction is read-only."),
    Definition("wal_sender_timeout", "1min", _integer, "Ends a replication connection whose client has said nothing for so long; 0: never.", unit="ms"),
    Definition("work_mem", "64MB", _integer, "What an operator of a statement (a sort, a hash table) keeps in memory before it goes on on disk.", unit="kB", minimum=64),
)  # fmt: skip

OF_CONNECTION = (
    "client_connection_check_interval", "tcp_keepalives_count", "tcp_keepalives_idle", "tcp_keepalives_interval", "tcp_user_timeout",
)  # fmt: skip
"""What `frontend.wire.session_contract.Connection.tune` is told."""

_PLANNER = "The planner chooses by its own rules; answers do not depend on it."
_STRONGER = "Every commit is durable before it is acknowledged, whatever is asked."

_WITHOUT_EFFECT: tuple[Definition, ...] = (
    Definition("jit", "off", _boolean, "Plans are always compiled, to Python."),
    Definition("constraint_exclusion", "partition", _boolean_or_choice, _PLANNER, values=("partition", "on", "off")),
    Definition("debug_parallel_query", "off", _boolean_or_choice, "No statement runs in parallel.", values=("off", "on", "regress")),
    Definition("default_statistics_target", "100", _integer, "ANALYZE always keeps up to 100 common values."),
    Definition("max_parallel_workers", "8", _integer, "No statement runs in parallel."),
    Definition("max_parallel_workers_per_gather", "2", _integer, "No statement runs in parallel."),
    Definition("max_parallel_maintenance_workers", "2", _integer, "No statement runs in parallel."),
    Definition("synchronous_commit", "on", _boolean_or_choice, _STRONGER, values=("local", "remote_write", "remote_apply", "on", "off")),
    Definition("maintenance_work_mem", "64MB", _integer, "Index builds are bounded by the transaction size limit.", unit="kB"),
    Definition("temp_buffers", "8MB", _integer, "Temporary tables are in memory as a whole; the setting temporary_bytes_max of the node is their bound.", unit="8kB"),
    Definition("check_function_bodies", "on", _boolean, "There are no user-defined functions."),
    Definition("default_text_search_config", "pg_catalog.english", _string, "There is no text search."),
    Definition("default_table_access_method", "heap", _choice, "There is one access method.", values=("heap",)),
    Definition("default_tablespace", "", _choice, "There are no tablespaces.", values=("", "pg_default")),
    Definition("default_transaction_deferrable", "off", _boolean, "No transaction waits for a safe snapshot."),
    Definition("transaction_deferrable", "off", _boolean, "No transaction waits for a safe snapshot."),
    Definition("xmloption", "content", _choice, "There is no xml type.", values=("content", "document")),
    Definition("escape_string_warning", "on", _boolean, "Backslashes are ordinary in standard strings; no warning is given."),
    Definition("synchronize_seqscans", "on", _boolean, "Scans are in key order."),
    Definition("gin_fuzzy_search_limit", "0", _integer, "All rows are found."),
    Definition("gin_pending_list_limit", "4MB", _integer, "There are no pending lists.", unit="kB"),
    Definition("vacuum_cost_delay", "0", _real, "There is no vacuum."),
    Definition("standard_conforming_strings", "on", _fixed_boolean, "Always on.", True, values=("on",)),
    Definition("default_with_oids", "off", _without_oids, "Tables have no OIDs."),
    Definition("array_nulls", "on", _fixed_boolean, "Always on.", values=("on",)),
    Definition("backslash_quote", "safe_encoding", _choice, "Always safe_encoding.", values=("safe_encoding",)),
    Definition("quote_all_identifiers", "off", _fixed_boolean, "Identifiers are quoted where needed.", values=("off",)),
    Definition("password_encryption", "scram-sha-256", _choice, "Passwords are always SCRAM verifiers.", values=("scram-sha-256",)),
    Definition("transform_null_equals", "off", _fixed_boolean, "Always off.", values=("off",)),
    Definition("log_statement", "none", _choice, "Statements are not logged.", values=("none",)),
    Definition("log_min_messages", "warning", _choice, "The node's log has its own level.", values=_LEVELS),
    Definition("lc_messages", "C", _choice, "Messages are English.", values=("C", "en_US.UTF-8", "en_US.utf8")),
    Definition("lc_monetary", "C", _choice, "There is one locale.", values=("C",)),
    Definition("lc_numeric", "C", _choice, "There is one locale.", values=("C",)),
    Definition("lc_time", "C", _choice, "There is one locale.", values=("C",)),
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
    "boreal.read_path": "local",
    "boreal.snapshot": "",
}
IDENTITY = ("session_authorization", "role")
"""Who the session is: settings whose stored value is a role's OID in digits ("0": none). `state/identity.py` sets and shows them."""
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
    data = importlib.resources.files("frontend.builtin").joinpath("pg_settings.json").read_bytes()
    facts = msgspec.json.decode(data)
    return {row[0].lower(): dict(zip(facts["columns"], row, strict=True)) for row in facts["rows"]}


def postgresql_fact(lowered: str) -> dict[str, Any] | None:
    """PostgreSQL's own entry for a parameter: unit, category, context, kind, bounds."""
    return _postgresql_settings().get(lowered)


def _planner_settings() -> Iterator[Definition]:
    """PostgreSQL's settings of its planner, with its own checks: they mean nothing here."""
    named = {definition.name for definition in _WITHOUT_EFFECT}
    parsers = {"bool": _boolean, "integer": _integer, "real": _real, "enum": _choice}
    for row in _postgresql_settings().values():
        if row["category"].startswith("Query Tuning") and row["name"] not in named:
            unit, default = row["unit"] or "", row["boot_val"]
            if unit:
                default = with_unit(int(default), unit)
            yield Definition(
                row["name"], default, parsers[row["vartype"]], _PLANNER, unit=unit, values=tuple(row["enumvals"] or ())
            )


HARMLESS = (*_WITHOUT_EFFECT, *_planner_settings())


def _internal(name: str, value: str) -> Definition:
    return Definition(name, value, _string, "", reported=name in _REPORTED_FACTS, settable=False)


@cache
def definitions() -> dict[str, Definition]:
    """Every parameter by lower-case name: effective, harmless, facts, then PostgreSQL's others as read-only facts."""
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


def unrecognized(name: str) -> SqlError:
    """42704 as PostgreSQL says it."""
    return SqlError("42704", f'unrecognized configuration parameter "{name}"')


class Settings:
    """The parameters of one session.

    `on_change(lower-case name, reported)` is called for every change, whether by SET, RESET or ROLLBACK. `version`
    counts changes, so that what was derived from the settings (row encoders, search path) can be kept until it moves.
    `undo` is what the running transaction has SET: (lower-case name, value before, whether LOCAL).
    `live` holds what is shown otherwise than it is stored, or not stored at all: lower-case name → what tells the value.
    """

    __slots__ = ("_base", "_mark", "undo", "_values", "live", "on_change", "version")

    def __init__(self, on_change: Callable[[str, bool], None] | None = None) -> None:
        self._base: dict[str, str] = {}  # what RESET returns to: role and start-up settings
        self._values: dict[str, str] = {}
        self.undo: list[tuple[str, str | None, bool]] = []
        self._mark = 0  # what was SET before it is not for ROLLBACK TO the last savepoint
        self.on_change = on_change
        self.version = 0
        self.live: dict[str, Callable[[], str]] = {}

    def get(self, name: str) -> str | None:
        """The text that SHOW prints, None for an unknown name."""
        lowered = name.lower()
        return self.live[lowered]() if lowered in self.live else self.stored(lowered)

    def stored(self, lowered: str) -> str | None:
        """The value behind `get`."""
        value = self._values.get(lowered)
        if value is not None:
            return value
        if lowered in _TRANSACTION_MODES:
            lowered = "default_" + lowered  # what the next transaction begins with
            value = self._values.get(lowered)
            if value is not None:
                return value
        definition = definitions().get(lowered)
        return None if definition is None else self._base.get(lowered, definition.default)

    def show(self, name: str) -> tuple[str, str]:
        """(column name, value) of SHOW; 42704 for an unknown name."""
        value = self.get(name)
        if value is None:
            raise unrecognized(name)
        definition = definitions().get(name.lower())
        return (definition.name if definition else name), value

    def amount(self, name: str) -> int:
        """An integer parameter in its base unit (ms or kB)."""
        return _known_amount(self.get(name) or "0", name.lower())

    def reset_value(self, lowered: str) -> str:
        """Return what RESET would give a parameter that is not a custom one, as SHOW prints it."""
        definition = definitions()[lowered]
        return self._base.get(lowered, definition.default) if definition.settable else self.get(lowered) or ""

    def set_base(self, name: str, value: str) -> None:
        """A start-up or role setting: where RESET returns to."""
        self._base[name.lower()] = self.normalise(name, value)
        self.version += 1

    def set_fact(self, name: str, value: str) -> None:
        """Change an internal fact, which no transaction undoes, and report it."""
        lowered = name.lower()
        if self._base.get(lowered) != value:
            self._base[lowered] = value
            self.version += 1
            if self.on_change is not None:
                self.on_change(lowered, definitions()[lowered].reported)

    def normalise(self, name: str, value: str) -> str:
        """A value as SHOW will print it; raises what SET raises."""
        definition = definitions().get(name.lower())
        if definition is None:
            if "." not in name:
                raise unrecognized(name)
            if not all(map(_SIMPLE_IDENTIFIER.fullmatch, name.split("."))):
                detail = "Custom parameter names must be two or more simple identifiers separated by dots."
                raise SqlError("42602", f'invalid configuration parameter name "{name}"', detail=detail)
            return value
        if not definition.settable:
            facts = _postgresql_settings().get(name.lower())
            if facts is not None and facts["context"] in ("user", "superuser", "backend", "superuser-backend"):
                raise SqlError("0A000", f'setting configuration parameter "{definition.name}" is not supported')
            if facts is not None and facts["context"] == "postmaster":
                raise SqlError(
                    "55P02", f'parameter "{definition.name}" cannot be changed without restarting the server'
                )
            if facts is not None and facts["context"] == "sighup":
                raise SqlError("55P02", f'parameter "{definition.name}" cannot be changed now')
            raise SqlError("55P02", f'parameter "{definition.name}" cannot be changed')
        if definition.parse is _date_style:
            return _date_style(value, definition, self.get(definition.name) or definition.default)
        if definition.name != name and definition.parse in (_boolean, _integer, _real, _choice):
            definition = replace(definition, name=name)  # errors name it as it was written
        return definition.parse(value, definition)

    def set(self, name: str, value: str | None, *, local: bool = False, in_transaction: bool = False) -> str:
        """SET [LOCAL] name = value (None: DEFAULT). Returns the value as SHOW prints it."""
        lowered = name.lower()
        if value is None:
            definition = definitions().get(lowered)
            if definition is None and lowered not in self._values:
                self.normalise(name, "")
            if definition is not None and not definition.settable:
                facts = _postgresql_settings().get(lowered)
                if facts is None or facts["context"] in ("internal", "postmaster", "sighup"):
                    self.normalise(name, "")
            new = self._base.get(lowered, definition.default if definition else "")
        else:
            new = self.normalise(name, value)
        if in_transaction:
            self._remember(lowered, local)
        self._put(lowered, new)
        return new

    def _remember(self, lowered: str, local: bool) -> None:
        """What ROLLBACK goes back to; once for a function that sets the same parameter for every row."""
        undo = self.undo
        if len(undo) > self._mark and undo[-1][0] == lowered and undo[-1][2] == local:
            return
        undo.append((lowered, self._values.get(lowered), local))

    def set_identity(self, lowered: str, oid: int | None, *, local: bool) -> None:
        """SET [LOCAL] ROLE and SESSION AUTHORIZATION, once it is known to be allowed; None goes back to what the session began with."""
        self.undo.append((lowered, self._values.get(lowered), local))
        self._put(lowered, None if oid is None else str(oid))

    def pin(self, lowered: str) -> None:
        """Keep a transaction's mode while the default that it comes from changes."""
        if lowered not in self._values:
            self.set(lowered, self.get(lowered), local=True, in_transaction=True)

    def _put(self, lowered: str, value: str | None) -> None:
        before = self.stored(lowered)
        if value is None and "." in lowered and lowered not in definitions():
            value = ""  # a custom parameter stays known once it was set
        if value is None:
            self._values.pop(lowered, None)
        else:
            self._values[lowered] = value
        after = self.stored(lowered)
        if before == after:
            return
        self.version += 1
        definition = definitions().get(lowered)
        if definition is not None and self.on_change is not None:
            self.on_change(lowered, definition.reported)

    def reset_all(self, *, in_transaction: bool = False) -> None:
        """RESET ALL."""
        for lowered in list(self._values):
            if lowered in _TRANSACTION_MODES or lowered in IDENTITY:
                continue
            if in_transaction:
                self.undo.append((lowered, self._values[lowered], False))
            self._put(lowered, None)

    @property
    def touched(self) -> bool:
        """Whether the running transaction has SET anything."""
        return bool(self.undo)

    def mark(self) -> int:
        """The present moment, for `rollback_to`."""
        self._mark = len(self.undo)
        return self._mark

    def rollback_to(self, mark: int) -> None:
        """Undo all that was SET since a mark; 0 is the transaction's beginning."""
        self._unwind(mark)
        self._mark = mark

    def _unwind(self, mark: int) -> None:
        for lowered, before, _ in reversed(self.undo[mark:]):
            self._put(lowered, before)
        del self.undo[mark:]

    def end_transaction(self, *, committed: bool) -> None:
        """COMMIT keeps SET and ends SET LOCAL; ROLLBACK undoes both."""
        if self.undo:
            if committed:
                self._end_local()
            else:
                self._unwind(0)
        self.undo.clear()
        self._mark = 0

    def _end_local(self) -> None:
        """A parameter's value after COMMIT is that of its last SET, or, if only SET LOCAL touched it, that of before."""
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
        """(name, value, what it does here) of every parameter, by name: SHOW ALL."""
        table = definitions()
        for lowered in sorted(table):
            definition = table[lowered]
            yield definition.name, self.get(lowered) or "", definition.effect

    def reported(self) -> Iterator[tuple[str, str]]:
        """The parameters that a new connection is told."""
        for lowered, definition in definitions().items():
            if definition.reported:
                yield definition.name, self.get(lowered) or ""
