"""Data that clients attach to transactions: boreal.metadata and logical decoding messages.

Goal: both appear in the event of their own transaction, even a large one, and in no other. ROLLBACK and ROLLBACK TO
SAVEPOINT discard them.

Method: a node runs SQL, partly in forked workers. Its journal is decoded after it has stopped.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from frontend.stream.changes import Message, Part
from tests.frontend.stream.test_decoder import Journal
from tests.server import Server
from tests.tiers import needs_full_node

pytestmark = needs_full_node("it decodes the data directory of a full node")

ORDER = '{"why": "order 17", "retries": 2}'


@pytest.fixture(scope="module", params=["12", pytest.param("0", marks=pytest.mark.release)], ids=["here", "offloaded"])
def parts(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Part]]:
    """Yield the decoded journal of the statements in `_run`. One fixture parameter forces forked workers."""
    server = Server(tmp_path_factory.mktemp("messages"), slice_ms_max=request.param)
    server.start()
    try:
        with server.connect() as connection:
            _run(connection)
    finally:
        server.stop()
    journal = Journal(server.data)
    try:
        yield list(journal.parts(before_images=False))
    finally:
        journal.close()


def _run(connection: psycopg.Connection[Any]) -> None:
    for statement in (
        "create table t (id int primary key, what text)",
        "create role teller",
        "create role clerk login",
        "grant insert on t to clerk, teller",
        "grant teller to clerk",
        "set boreal.metadata = '" + ORDER + "'",
        "insert into t values (1, 'metadata')",
        "select 1",
        "reset boreal.metadata",
        "insert into t values (2, 'none')",
        "begin; set local boreal.metadata = '{\"local\": true}'; insert into t values (3, 'local'); commit",
        "insert into t values (4, 'none again')",
        "select set_config('boreal.metadata', '{\"made\": \"' || 'here' || '\"}', false)",
        "insert into t select g, repeat('x', 1000) from generate_series(1000, 3000) g",
        "set boreal.metadata = ''",
        "begin; insert into t values (5, 'messages'); notify unused, 'nothing'; select pg_logical_emit_message(true, "
        "'a', 'first');"
        " savepoint s; select pg_logical_emit_message(true, 'a', 'undone'); rollback to s;"
        " select pg_logical_emit_message(true, 'b', '\\x00ff'::bytea); commit",
        (
            "begin; select pg_logical_emit_message(true, 'a', 'undone'); select pg_logical_emit_message(false, 'now', "
            "'stays'); rollback"
        ),
        "begin read only; select pg_logical_emit_message(true, 'read only', 'as well'); commit",
        "select pg_logical_emit_message(true, 'rows', g::text) from generate_series(1, 5) g",
        "set application_name = 'billing'",
        "insert into t values (6, 'application')",
        "set session authorization clerk",
        "insert into t values (7, 'clerk')",
        "set role teller",
        "insert into t values (8, 'clerk as teller')",
        "reset session authorization",
        "alter role clerk rename to cashier",
        "set session authorization cashier",
        "insert into t values (9, 'cashier')",
        "reset session authorization",
        "alter role cashier rename to clerk",
    ):
        connection.execute(statement.encode())


def part_of(parts: list[Part], key: int) -> Part:
    """Return the event part that inserted the row with this key."""
    return next(
        part for part in parts if any(change.after is not None and change.after[0] == key for change in part.changes)
    )


def test_metadata(parts: list[Part]) -> None:
    assert json.loads(part_of(parts, 1).metadata) == json.loads(ORDER)
    assert part_of(parts, 3).metadata == '{"local": true}'
    assert part_of(parts, 2).metadata == part_of(parts, 4).metadata == part_of(parts, 5).metadata == ""


def test_large_transaction_has_metadata_in_its_first_part(parts: list[Part]) -> None:
    large = part_of(parts, 1000)
    assert large.more
    assert large.number == 0
    assert large.metadata == '{"made": "here"}'


def test_messages(parts: list[Part]) -> None:
    assert part_of(parts, 5).messages == [Message("a", b"first"), Message("b", b"\x00\xff")]
    others = [part.messages for part in parts if part.messages and not part.changes]
    assert others == [
        [Message("now", b"stays", is_transactional=False)],
        [Message("read only", b"as well")],
        [Message("rows", str(number).encode()) for number in range(1, 6)],
    ]


def test_provenance(parts: list[Part]) -> None:
    """The recorded user is the session user, regardless of SET ROLE."""
    assert part_of(parts, 6).application == "billing"
    assert part_of(parts, 5).user == "postgres"
    assert part_of(parts, 7).user == part_of(parts, 8).user == "clerk"
    assert part_of(parts, 9).user == "cashier"


@pytest.mark.parametrize("text", ["1", "[]", "{", '{"a": "\\u0000"}', json.dumps({"a": "x" * 9000}), '{"a": 1e9000}'])
def test_invalid_metadata_is_rejected(boreal: Server, text: str) -> None:
    with boreal.connect() as connection:
        for statement in ("select set_config('boreal.metadata', %s, false)", "set boreal.metadata = '" + text + "'"):
            with pytest.raises(psycopg.errors.InvalidParameterValue):
                connection.execute(statement.encode(), (text,) if "%s" in statement else None)
        assert connection.execute("show boreal.metadata").fetchone() == ("",)


def test_reported_lsns_are_ordered(boreal: Server) -> None:
    """An LSN returned to a client is after the changes that the client has seen and before all later ones."""
    with boreal.connect() as connection:
        lsns = []
        for function in (
            "pg_current_wal_lsn()",
            "pg_logical_emit_message(false, 'test', 'x')",
            "pg_current_wal_insert_lsn()",
            "pg_logical_emit_message(false, 'test', 'x', flush => true)",
            "pg_current_wal_flush_lsn()",
        ):
            row = connection.execute(f"select pg_wal_lsn_diff({function}, '0/0')::int8".encode()).fetchone()
            assert row is not None
            lsns.append(row[0])
        assert lsns[0] < lsns[1] <= lsns[2] < lsns[3] <= lsns[4]  # type: ignore[operator]


def test_as_of_query_cannot_emit_messages(boreal: Server) -> None:
    with boreal.connect() as connection, pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        connection.execute("select pg_logical_emit_message(true, 'test', 'x') as of system time now()")
