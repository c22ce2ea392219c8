"""Opens the sessions of an import. Both servers get the same settings, so that they write a value as the same text.

Statements are composed as text and have no parameters, because a replication connection accepts none. Names are quoted
by the source's `quote_ident`, and values by `literal`.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import psycopg
from psycopg import errors
from psycopg.rows import TupleRow

from journal.errors import BorealError

Session = psycopg.Connection[TupleRow]

PREFIX = "boreal_import"
"""The schema of the progress tables in Boreal, and the start of the names of slots and publications on the source."""
CONNECT_SECONDS_MAX = 15
LOCK_SECONDS_MAX = 300
START_OVER = "Run the command with --abort, drop and create the database in Boreal, and start the import again."
DUPLICATE_ERRORS = (errors.DuplicateSchema, errors.DuplicateTable, errors.DuplicateObject, errors.DuplicateFunction)

_SETTINGS = {
    "search_path": "",
    "DateStyle": "ISO, MDY",
    "IntervalStyle": "postgres",
    "TimeZone": "UTC",
    "extra_float_digits": "3",
    "bytea_output": "hex",
    "standard_conforming_strings": "on",
    "quote_all_identifiers": "off",
    "array_nulls": "on",
    "row_security": "off",  # a policy raises an error instead of hiding rows
    "default_transaction_isolation": "read committed",
    "default_transaction_read_only": "off",  # the operator may turn it on to stop the application's writes
    "lock_timeout": f"{LOCK_SECONDS_MAX}s",
    "statement_timeout": "0",
    "transaction_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
    "idle_session_timeout": "0",
}
_SOURCE_SETTINGS = {"wal_sender_timeout": "0"}  # the stream is not read while Boreal builds an index
_TARGET_SETTINGS = {"session_replication_role": "replica", "check_function_bodies": "off"}
_FORMAT_SETTINGS = ("TimeZone", "DateStyle", "IntervalStyle", "extra_float_digits", "bytea_output")
"""Those of `_SETTINGS` that change the results of functions. None changes how the source's output is read."""
_CUSTOM_SETTINGS = r"""
SELECT split_part(item, '=', 1) FROM pg_db_role_setting, unnest(setconfig) AS item
WHERE setrole = 0 AND setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database())
  AND item ~ '^\w+\.' AND item !~* '^boreal\.' AND split_part(item, '=', 1) NOT IN (SELECT name FROM pg_settings)
"""
_SAVED = f"{PREFIX}.settings"


class ImportFailure(BorealError):
    """The import cannot continue until the operator has done what `hint` says."""

    sqlstate = "55000"

    def __init__(self, message: str, hint: str) -> None:
        super().__init__(message)
        self.next_step = hint


def connect_source(conninfo: str, *, for_replication: bool = False) -> Session:
    """Open a session of PostgreSQL in autocommit mode. Raise psycopg.OperationalError if that fails."""
    session = _connect(conninfo, replication="database" if for_replication else "false")
    _configure(session, _SETTINGS | _SOURCE_SETTINGS)
    return session


def connect_target(conninfo: str) -> Session:
    """Open a session of Boreal in autocommit mode, in which foreign keys and ordinary triggers do not fire.

    Raises:
        ImportFailure: The server is not Boreal, or the role is not a superuser.
    """
    session = _connect(conninfo)
    if "Boreal" not in value(session, "SELECT pg_catalog.version()"):
        session.close()
        raise ImportFailure("the target is not a Boreal node", "Name PostgreSQL first, and Boreal with --into.")
    if session.info.parameter_status("is_superuser") != "on":
        session.close()
        raise ImportFailure(
            "the role in Boreal is not a superuser", "Name a superuser with -U or in the URL of --into."
        )
    _configure(session, _SETTINGS | _TARGET_SETTINGS)
    return session


def default_settings(conninfo: str) -> dict[str, str]:
    """Return the settings of a new session on which the results of the application's functions may depend."""
    with closing(_connect(conninfo)) as session:
        session.execute("SET search_path = ''")
        found = {}
        for name in (*_FORMAT_SETTINGS, "default_text_search_config", *column(session, _CUSTOM_SETTINGS)):
            try:
                found[name] = value(session, f"SELECT current_setting({literal(name)})")
            except errors.InsufficientPrivilege, errors.UndefinedObject:
                continue  # It belongs to an extension, and not to the application.
        return found


def adopt_settings(target: Session, settings: dict[str, str]) -> list[str]:
    """Make `computing` use the source's `default_settings`. Return the names of those that Boreal refuses."""
    refused = []
    for name, setting in settings.items():
        try:
            target.execute(f"SELECT set_config({literal(name)}, {literal(setting)}, false)")
        except psycopg.DataError, psycopg.NotSupportedError, psycopg.ProgrammingError:
            refused.append(name)
    formats = {name: settings[name] for name in _FORMAT_SETTINGS if name not in refused}
    target.execute(f"SET {_SAVED} = {literal(json.dumps(formats))}")
    _restore_formats(target)
    return refused


@contextmanager
def computing(target: Session) -> Iterator[None]:
    """Let Boreal evaluate generated columns, constraints, indexes and views with the settings of the source.

    After an exception, the caller must roll back or close the session.
    """
    target.execute(f"SELECT set_config(key, value, false) FROM json_each_text(current_setting('{_SAVED}')::json)")
    yield
    _restore_formats(target)


def _restore_formats(target: Session) -> None:
    target.execute("; ".join(f"SET {name} = {literal(_SETTINGS[name])}" for name in _FORMAT_SETTINGS))


def _connect(conninfo: str, **parameters: Any) -> Session:
    return psycopg.connect(
        conninfo,
        autocommit=True,
        prepare_threshold=None,
        client_encoding="UTF8",
        application_name="boreal import",
        connect_timeout=CONNECT_SECONDS_MAX,
        keepalives_idle=30,
        keepalives_interval=10,
        keepalives_count=6,
        **parameters,
    )


def _configure(session: Session, settings: dict[str, str]) -> None:
    """Apply those of the settings that the server's release has."""
    session.execute("SET search_path = ''")
    pairs = ", ".join(f"({literal(name)}, {literal(setting)})" for name, setting in settings.items())
    session.execute(
        f"SELECT set_config(name, setting, false) FROM (VALUES {pairs}) AS wanted (name, setting) "
        "WHERE current_setting(name, true) IS NOT NULL"
    )


def literal(text: str | None) -> str:
    """Return a string constant, or NULL for None. Backslashes need `standard_conforming_strings`."""
    return "NULL" if text is None else "'" + text.replace("'", "''") + "'"


def value(session: Session, query: str) -> Any:
    """Return the first column of a query's first row, or None if there is no row."""
    row = session.execute(query).fetchone()
    return row[0] if row else None


def column(session: Session, query: str) -> list[Any]:
    """Return the first column of a query's rows."""
    return [row[0] for row in session.execute(query)]


def error_text(error: psycopg.Error) -> str:
    """Return an error's SQLSTATE and message in one line, without the statement or the row that caused it."""
    message = " ".join((error.diag.message_primary or str(error)).split()).rstrip(".?")
    return f"{error.sqlstate}: {message}" if error.sqlstate else message


def is_transient(error: psycopg.Error) -> bool:
    """Check whether another attempt may succeed: after a lost connection, a conflict, a lock timeout or a restart."""
    if error.sqlstate is None:
        return isinstance(error, psycopg.OperationalError)
    return error.sqlstate[:2] in ("08", "40", "57") or isinstance(error, errors.LockNotAvailable | errors.ObjectInUse)


def parse_lsn(text: str) -> int:
    """Return the byte offset of a WAL position such as `0/16B3748`."""
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)
