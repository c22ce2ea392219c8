"""Unique indexes and foreign keys find the same values equal as in PostgreSQL.

Method: enumerate the string types with every operator class, and with every type of referenced key. The SQLSTATEs and
rows must be those of a PostgreSQL that has citext.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from typing import Any

import psycopg
import pytest

from tests.oracle import needs_icu, oracle_with_extensions
from tests.server import Server

pytestmark = [needs_icu, pytest.mark.long]

Connection = psycopg.Connection[Any]
TYPES = ("text", "varchar", "bpchar", "citext", "caseless", "name")
CLASSES = ("text_ops", "varchar_pattern_ops", "bpchar_ops", "bpchar_pattern_ops", "citext_pattern_ops")
VALUES = ("'a'", "'A'", "'a '")


@pytest.fixture(scope="module")
def both() -> Iterator[list[Connection]]:
    with (
        Server() as server,
        oracle_with_extensions() as oracle,
        server.connect() as ours,
        psycopg.connect(oracle.dsn, autocommit=True) as theirs,
    ):
        for connection in (ours, theirs):
            connection.execute("CREATE EXTENSION citext; CREATE DOMAIN caseless AS citext")
        yield [ours, theirs]


def outcome(connection: Connection, statement: str) -> object:
    try:
        cursor = connection.execute(statement.encode(), prepare=False)
    except psycopg.Error as error:
        return error.sqlstate
    return sorted(cursor.fetchall()) if cursor.description else cursor.rowcount


def compare(both: list[Connection], *statements: str) -> None:
    for statement in ("DROP TABLE IF EXISTS c, p", *statements):
        assert outcome(both[0], statement) == outcome(both[1], statement), statement


@pytest.mark.parametrize(("kind", "operator_class"), list(product(TYPES, CLASSES)))
def test_unique_index(both: list[Connection], kind: str, operator_class: str) -> None:
    compare(
        both,
        f"CREATE TABLE p (k {kind}); CREATE UNIQUE INDEX ON p (k {operator_class})",
        *[f"INSERT INTO p VALUES ({value}) ON CONFLICT DO NOTHING" for value in VALUES],
        *[f"SELECT k FROM p WHERE k = {value}" for value in VALUES],
        "SELECT count(*) FROM (SELECT DISTINCT k FROM p) AS d",
    )


@pytest.mark.parametrize(("parent", "child"), list(product(TYPES, TYPES)))
def test_foreign_key(both: list[Connection], parent: str, child: str) -> None:
    compare(
        both,
        f"CREATE TABLE p (k {parent} PRIMARY KEY); INSERT INTO p VALUES ('a')",
        f"CREATE TABLE c (k {child} REFERENCES p ON UPDATE CASCADE DEFERRABLE); CREATE INDEX ON c (k)",
        *[f"INSERT INTO c VALUES ({value})" for value in VALUES],
        "SET CONSTRAINTS ALL DEFERRED; INSERT INTO c VALUES ('A'); UPDATE c SET k = 'a'",
        "INSERT INTO p VALUES ('A'); DELETE FROM p WHERE k = 'A'",
        "DELETE FROM p",
        "UPDATE p SET k = 'B'",
        "ALTER TABLE c ADD FOREIGN KEY (k) REFERENCES p",
        "TABLE c",
    )
