"""Input values that arrive as parameters or COPY fields rather than as literals.

Goal: the bulk parsers accept the same input as the types' input functions, and domain constraints are checked inside
arrays and composite values. Method: the same bytes go to PostgreSQL and to Boreal, which must store the same values or
return the same SQLSTATE.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator

import psycopg
import pytest

from tests.oracle import Oracle
from tests.server import Server

Connection = psycopg.Connection[tuple[object, ...]]

NUMBERS = [
    "1 000",
    "1 ",
    " 1",
    "",
    " ",
    "1.5 2",
    "1_000",
    "1__0",
    "١",
    "²",
    "-",
    "+1",
    "1e2",
    ".",
    "1.",
    "32768",
    "9" * 31,
]
DATETIMES = [
    "2024-02-30", "2024-02-2 ", "٢٠٢٤-02-29", "2024-02-29 10:11:12,5", "2024-02-29 10:11:12.5Z", "2024-02-29 24:00:00",
    "2024-02-29 10:11:60", "2024-02-29 10:11:12+16", "2024-02-29 10:11:12+02+03", "2024-02-29 10:11:12.5 1",
    "2024-02-29 10:11:12.123456x", "0000-01-01", "2024-02-29 10:11:12.5 +02",
]  # fmt: skip
FIELDS = {
    **dict.fromkeys(("int2", "int4", "int8", "numeric", "numeric(9,2)", "float4", "float8", "bool"), ("1", NUMBERS)),
    **dict.fromkeys(("date", "timestamp", "timestamptz"), ("2024-01-01", DATETIMES)),
}


@pytest.fixture
def both(boreal: Server, oracle: Oracle) -> Iterator[tuple[Connection, Connection]]:
    with boreal.connect() as ours, psycopg.connect(oracle.dsn, autocommit=True) as theirs:
        for connection in (ours, theirs):
            connection.execute("CREATE SCHEMA input_paths; SET search_path = input_paths; SET timezone = 'UTC'")
        yield ours, theirs
        for connection in (ours, theirs):
            connection.execute("DROP SCHEMA input_paths CASCADE")


def copied(connection: Connection, table: str, data: bytes, options: str = "") -> object:
    """Return the rows that a COPY into an empty table stores, or the SQLSTATE of its error."""
    try:
        with connection.transaction(force_rollback=True):
            with connection.cursor().copy(f"COPY {table} FROM STDIN {options}") as copy:
                copy.write(data)
            return connection.execute(f"SELECT t::text FROM {table} t ORDER BY 1").fetchall()
    except psycopg.Error as error:
        return error.sqlstate


@pytest.mark.parametrize("kind", FIELDS)
def test_unusual_copy_field_among_normal_ones(both: tuple[Connection, Connection], kind: str) -> None:
    usual, odd = FIELDS[kind]
    answers = []
    for connection in both:
        connection.execute(f"CREATE TABLE t (v {kind})")
        answers.append({text: copied(connection, "t", f"{usual}\n{text}\n{usual}\n".encode()) for text in odd})
    assert answers[0] == answers[1]


def _null_members(connection: Connection) -> list[object]:
    """Send arrays and composites with a NULL of a NOT NULL domain by every path; return the SQLSTATEs."""
    connection.execute(
        "CREATE DOMAIN nn AS int NOT NULL; CREATE TYPE boxed AS (a nn);"
        "CREATE TABLE arrays (v nn[]); CREATE TABLE boxes (v boxed); CREATE TABLE scalars (v nn)"
    )
    ((domain, array, box),) = connection.execute(
        "SELECT 'nn'::regtype::oid, 'nn[]'::regtype::oid, 'boxed'::regtype::oid"
    ).fetchall()
    found: list[object] = []
    for table, oid, text, binary in (
        ("arrays", array, b"{NULL}", struct.pack(">iiIiii", 1, 1, domain, 1, 1, -1)),
        ("boxes", box, b"()", struct.pack(">iIi", 1, domain, -1)),
    ):
        assert isinstance(oid, int)
        for declared in (0, oid):
            for form, value in enumerate((text, binary)):
                insert = f"INSERT INTO {table} VALUES ($1)".encode()
                result = connection.pgconn.exec_params(insert, [value], [declared], [form])
                found.append(result.error_field(psycopg.pq.DiagnosticField.SQLSTATE))
        row = struct.pack(">hi", 1, len(binary)) + binary
        found.append(copied(connection, table, b"PGCOPY\n\xff\r\n\0" + bytes(8) + row + b"\xff\xff", "(FORMAT binary)"))
        rows = ", ".join([f"('{text.decode()}')"] * 300)  # Long enough to be parsed column-wise.
        result = connection.pgconn.exec_(f"INSERT INTO {table} VALUES {rows}".encode())
        found.append(result.error_field(psycopg.pq.DiagnosticField.SQLSTATE))
    return [*found, copied(connection, "scalars", b"1\n\\N\n")]


def test_null_members_of_a_domain(both: tuple[Connection, Connection]) -> None:
    ours, theirs = map(_null_members, both)
    assert ours == theirs
    assert set(theirs) == {b"23502", "23502"}
