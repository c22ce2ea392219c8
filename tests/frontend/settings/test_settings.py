"""Tests that compare Boreal's settings with PostgreSQL's.

Goal: the same value is in effect after SET, SET LOCAL, RESET, savepoints, COMMIT and ROLLBACK in any order, and values
are parsed and displayed the same way.

Method: the same random steps run on `Settings` and on PostgreSQL, and SHOW must agree after each step. Every parameter
that Boreal accepts is also compared with PostgreSQL's over a range of values. Intended differences are listed next to
the tests that they affect.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

import psycopg
import pytest

from frontend.errors import SqlError
from frontend.settings.settings import (
    EFFECTIVE,
    HARMLESS,
    NEWER,
    SESSION_CONTEXTS,
    Settings,
    definitions,
    postgresql_setting_row,
    split_identifiers,
)
from tests.oracle import Oracle

Connection = psycopg.Connection[tuple[str, ...]]
NAMES = ("intervalstyle", "timezone", "my.own")
VALUES = {
    "intervalstyle": ("iso_8601", "sql_standard", "postgres_verbose"),
    "timezone": ("Europe/Berlin", "Asia/Tokyo", "UTC"),
    "my.own": ("a", "b", "c"),
}


@pytest.fixture(scope="module")
def connection(oracle: Oracle) -> Iterator[Connection]:
    with psycopg.connect(oracle.dsn, autocommit=True, options="-c timezone=UTC -c client_min_messages=error") as made:
        made.execute("set my.own = 'a'")
        yield made


class Both:
    """A `Settings` object and a PostgreSQL session that execute the same steps."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        connection.execute("reset all")
        connection.execute("set my.own = 'a'")
        self.settings = Settings()
        self.settings.set("my.own", "a")
        self.savepoints: list[tuple[str, int]] = []

    def step(self, dice: random.Random) -> str:
        """Run one random statement on both inside the open transaction; return its SQL, or "" if none ran."""
        name = dice.choice(NAMES)
        value = dice.choice(VALUES[name])
        kind = dice.choice(["set", "set", "local", "local", "reset", "savepoint", "rollback to", "release", "fail"])
        settings = self.settings
        if kind in ("set", "local"):
            sql = f"set {'local' if kind == 'local' else ''} {name} = '{value}'"
            settings.set(name, value, local=kind == "local", in_transaction=True)
        elif kind == "reset" and name != "my.own":
            sql = f"reset {name}"
            settings.set(name, None, in_transaction=True)
        elif kind == "savepoint":
            sql = f"savepoint s{len(self.savepoints)}"
            self.savepoints.append((sql.split()[1], settings.mark()))
        elif kind in ("rollback to", "release", "fail") and self.savepoints:
            place = dice.randrange(len(self.savepoints))
            if kind == "fail":
                with pytest.raises(psycopg.errors.DivisionByZero):
                    self.connection.execute("select 1/0")
                settings.rollback_to(self.savepoints[-1][1])
                kind = "rollback to"
            name, mark = self.savepoints[place]
            sql = f"{kind} {name}"
            if kind == "release":
                del self.savepoints[place:]
            else:
                del self.savepoints[place + 1 :]
                settings.rollback_to(mark)
        else:
            return ""
        self.connection.execute(sql)
        return sql

    def end(self, committed: bool) -> str:
        sql = "commit" if committed else "rollback"
        self.connection.execute(sql)
        self.savepoints.clear()
        self.settings.end_transaction(committed=committed)
        return sql

    def compare(self, history: list[str]) -> None:
        for name in NAMES:
            row = self.connection.execute(f"show {name}").fetchone()
            assert row is not None
            assert self.settings.get(name) == row[0], (name, history)


@pytest.mark.parametrize("seed", range(40))
def test_random_transactions(connection: Connection, seed: int) -> None:
    dice = random.Random(seed)
    both = Both(connection)
    history: list[str] = []
    try:
        for _ in range(4):
            connection.execute("begin")
            for _ in range(dice.randrange(1, 9)):
                history.append(both.step(dice))
                both.compare(history)
            history.append(both.end(dice.random() < 0.6))
            both.compare(history)
    finally:
        connection.execute("rollback")


TEXTS = (
    "on", "off", "of", "o", "t", "f", "TRUE", "yes", "n", "1", "0", "2", "-1", "", " on ", "maybe", "default",
    "10", "1.5", "1e3", "0x10", "017", "10ms", "10 ms", "1s", "1.5s", "90min", "2h", "1d", "1us", "64kB", "100MB",
    "1GB", "1TB", "5 MB", "5mb", "1e100", "3000000000", "-5", "+5", ".5", "5.", "1x", "ms", "auto", "local", "content",
    "none", "heap", "iso", "iso_8601", "escape", "debug1", "error", "read committed", "SERIALIZABLE",
    "repeatable  read", "utf8", "UTF-8", "sql, dmy", "iso,iso", "mdy,dmy", "german", "euro,german", "utc", "EST",
    "EST5EDT", "+3", "-4.5", "3:30", "Nowhere", "a, b", '"A b", c', "a,,b", '"a', "public;",
)  # fmt: skip
ODD_ZONES = (
    *("default", "local"),  # Keywords of SET TIME ZONE, which PostgreSQL's set_config rejects.
    *(
        "0x10", "1us", "10ms", "10 ms", "1s", "1.5s", "90min", "2h", "1d", "64kB", "100MB", "1GB", "1TB", "5 MB", "5mb",
        "1x",
    ),
)  # fmt: skip
DIFFERENT = {
    **{definition.name: "PostgreSQL 16 has none; see tests/compat/sql_later" for definition in NEWER},
    "boreal.analytics": "PostgreSQL has none",
    "boreal.commit_failure_share": "PostgreSQL has none",
    "boreal.cross_region_locks": "PostgreSQL has none",
    "boreal.dpu_per_minute": "PostgreSQL has none",
    "boreal.metadata": "PostgreSQL has none",
    "boreal.read_only_session": "PostgreSQL has none",
    "boreal.tokens_valid_from": "PostgreSQL has none",
    "client_encoding": "compared by the conversions of all characters",
    "disable_sync_create_index": "PostgreSQL has none",
    "default_tablespace": "there are none",
    "default_text_search_config": "checked by the session, and compared in tests/compat/sql/text_search.sql",
    **{
        name: "PostgreSQL has none without pgvector" for name in definitions() if name.startswith(("hnsw.", "ivfflat."))
    },
    "max_stack_depth": "PostgreSQL's bound depends on the host",
    "output_plugin_libraries": "only PostgreSQL 16.15 and later have it",
    "timezone_abbreviations": "PostgreSQL takes the value for a file name",
    "vacuum_buffer_usage_limit": "PostgreSQL refuses values between 0 and 128 kB",
    "wal_compression": "PostgreSQL shows on as pglz",
    "wal_consistency_checking": "PostgreSQL checks the names of its resource managers",
    "backtrace_functions": "PostgreSQL checks the names of its functions",
    "pg_stat_statements.track": "of an extension that the tests' PostgreSQL does not have",
    "work_mem": "another default and lower bound",
    "search_path": "compared below",
    "lc_messages": "one locale",
    "lc_monetary": "one locale",
    "lc_numeric": "one locale",
    "lc_time": "one locale",
    "password_encryption": "only SCRAM",
    "tcp_keepalives_idle": "",
    "tcp_keepalives_interval": "",
    "tcp_keepalives_count": "",
    "tcp_user_timeout": "PostgreSQL's connection here is a Unix socket, which has none",
}


def answer(connection: Connection, name: str, text: str) -> tuple[str, str]:
    """Set the parameter on PostgreSQL; return ("", value) on success and (SQLSTATE, message) on error."""
    try:
        row = connection.execute("select set_config(%s, %s, true)", (name, text)).fetchone()
        assert row is not None
        return "", row[0]
    except psycopg.Error as error:
        return error.sqlstate or "", error.diag.message_primary or ""


def our_answer(name: str, text: str) -> tuple[str, str]:
    settings = Settings()
    try:
        return "", settings.set(name, text)
    except SqlError as error:
        return error.sqlstate, error.message


COMPARED = [
    definition.name
    for definition in (*EFFECTIVE, *HARMLESS)
    if definition.name not in DIFFERENT and not definition.name.startswith("transaction_")
]


@pytest.mark.parametrize("name", COMPARED)
def test_values(connection: Connection, name: str) -> None:
    definition = definitions()[name.lower()]
    parser = definition.parse.__name__
    fixed = parser == "_only_default" or (parser == "_choice" and len(definition.values) == 1)
    is_fixed_string = fixed and (postgresql_setting_row(name.lower()) or {}).get("vartype") == "string"
    wrong = []
    for text in TEXTS:
        if parser == "_time_zone" and text in ODD_ZONES:
            continue
        expected, ours = answer(connection, name, text), our_answer(name, text)
        if fixed and ours[0] and not expected[0]:
            continue  # PostgreSQL supports this value and Boreal rejects it.
        if ours[0] == "0A000" and is_fixed_string:
            continue  # Boreal does not parse a string of which it supports only the default.
        if expected != ours:
            wrong.append((text, expected, ours))
    assert wrong == []


def test_every_session_setting_accepts_its_default(connection: Connection) -> None:
    rows = connection.execute(
        "SELECT name, boot_val, coalesce(unit, '') FROM pg_settings "
        "WHERE context = ANY (%s) AND boot_val IS NOT NULL AND name !~ '\\.'",
        [list(SESSION_CONTEXTS)],
    ).fetchall()
    assert len(rows) > 180
    for name, default, unit in rows:
        Settings().set_base(name, default)
        if unit not in ("", "8kB") and float(default) > 0:
            Settings().set_base(name, default + unit)


@pytest.mark.parametrize(
    ("name", "text", "shown"),
    [
        ("tcp_keepalives_idle", "60s", "60"),
        ("tcp_keepalives_interval", "2min", "120"),
        ("lc_time", "C.UTF-8", "C.UTF-8"),
    ],
)
def test_values_that_tools_send(name: str, text: str, shown: str) -> None:
    assert our_answer(name, text) == ("", shown)


def test_listed_differences_name_existing_settings() -> None:
    assert set(DIFFERENT) <= {definition.name for definition in (*EFFECTIVE, *HARMLESS)}


@pytest.mark.parametrize(
    "text", ["", " ", "a", "A", '"A"', "a, b", "a,b", ' "a""b" , c ', '""', "$user", '"$user", public']
)
def test_search_path(connection: Connection, text: str) -> None:
    """Lists that PostgreSQL accepts are accepted, and split into the same number of names."""
    assert answer(connection, "search_path", text)[0] == ""
    row = connection.execute("select string_to_array(%s, ',')", (text,)).fetchone()
    assert row is not None
    names = split_identifiers(text)
    assert names is not None
    assert len(names) == (len(row[0]) if text.strip() else 0)


@pytest.mark.parametrize("text", ["a,", ",a", "a,,b", '"a', "a b", "a, ,"])
def test_malformed_search_path(connection: Connection, text: str) -> None:
    assert our_answer("search_path", text) == answer(connection, "search_path", text)


def test_changes_invoke_the_callback() -> None:
    changes: list[tuple[str, bool]] = []
    settings = Settings(lambda name, reported: changes.append((name, reported)))
    settings.set("TimeZone", "Asia/Tokyo", in_transaction=True)
    settings.set("timezone", "Asia/Tokyo", in_transaction=True)
    settings.set("work_mem", "1GB", in_transaction=True)
    version = settings.version
    settings.end_transaction(committed=False)
    assert settings.version > version
    assert changes == [("timezone", True), ("work_mem", False), ("work_mem", False), ("timezone", True)]


def test_only_an_applications_own_parameters_leave_derived_values_valid() -> None:
    settings = Settings()
    for name, value in (("search_path", "a"), ("boreal.metadata", "{}"), ("plpgsql.variable_conflict", "use_column")):
        before = settings.version
        settings.set(name, value)
        assert settings.version > before, name
    before = settings.version
    settings.set("app.tenant", "7")
    assert (settings.version, settings.get("app.tenant")) == (before, "7")
