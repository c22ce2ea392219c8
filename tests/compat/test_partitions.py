"""Partitioned tables, where a script cannot compare them (see sql/partitions.sql): publications, collations and COPY.

For publications, the same changes are made on both servers, and pgoutput's messages are read through the SQL interface.
The comparison leaves out what identifies a server (OIDs, LSNs, times) and the order of the messages.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import psycopg
import pytest

from deploy.server.data.verify import verify_directory
from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import needs_full_node

SETUP = """
CREATE SCHEMA streamed; SET search_path = streamed;
CREATE TABLE whole (k int PRIMARY KEY, v text) PARTITION BY RANGE (k);
CREATE TABLE low PARTITION OF whole FOR VALUES FROM (0) TO (10);
CREATE TABLE high PARTITION OF whole DEFAULT PARTITION BY LIST (k);
CREATE TABLE reordered (v text, k int NOT NULL);
ALTER TABLE high ATTACH PARTITION reordered DEFAULT;
CREATE PUBLICATION by_leaf FOR TABLE whole;
CREATE PUBLICATION by_root FOR TABLE whole WHERE (k <> 12) WITH (publish_via_partition_root);
CREATE PUBLICATION by_middle FOR TABLE high (k), low WITH (publish_via_partition_root)
"""
CHANGES = (
    "INSERT INTO whole VALUES (1, 'a'), (11, 'b'), (12, 'c')",
    "UPDATE whole SET v = 'd' WHERE k = 11",
    "UPDATE whole SET k = 13 WHERE k = 1",
    "DELETE FROM reordered WHERE k = 11",
    "TRUNCATE low",
    "TRUNCATE whole",
)
PUBLICATIONS = ("by_leaf", "by_root", "by_middle", "by_leaf,by_root")


def published(
    connection: psycopg.Connection[Any],
    setup: str = SETUP,
    statements: Sequence[str] = CHANGES,
    publications: Sequence[str] = PUBLICATIONS,
) -> dict[str, list[Any]]:
    connection.execute(setup.encode())
    connection.execute("SELECT pg_create_logical_replication_slot('streamed', 'pgoutput')")
    for statement in statements:
        connection.execute(statement.encode())
    listed = "SELECT pubname, tablename, attnames::text FROM pg_publication_tables WHERE schemaname = 'streamed'"
    found: dict[str, list[Any]] = {"tables": sorted(connection.execute(listed).fetchall())}
    for names in publications:
        query = (
            "SELECT data FROM pg_logical_slot_peek_binary_changes("
            "'streamed', NULL, NULL, 'proto_version', '1', 'publication_names', %s::text)"
        )
        tables: dict[bytes, bytes] = {}
        changes: list[Any] = []
        for (data,) in connection.execute(query, (names,)):
            if data[:1] == b"R":
                tables[data[1:5]] = data[5:]
            elif data[:1] in b"IUD":
                changes.append((data[:1], tables[data[1:5]], data[5:]))
            elif data[:1] == b"T":
                changes += [(b"T", tables[data[place : place + 4]]) for place in range(6, len(data), 4)]
        found[names] = sorted(changes)
    connection.execute("SELECT pg_drop_replication_slot('streamed')")
    connection.execute(f"DROP PUBLICATION {', '.join(publications[:3])}; DROP SCHEMA streamed CASCADE".encode())
    return found


def test_messages(boreal: Server, oracle: Oracle) -> None:
    with boreal.connect() as ours, psycopg.connect(oracle.dsn, autocommit=True) as theirs:
        expected = published(theirs)
        assert all(expected.values())
        assert published(ours) == expected


def test_attaching_does_not_publish_overwritten_values(boreal: Server) -> None:
    peek = (
        "SELECT data FROM pg_logical_slot_peek_binary_changes("
        "'attaching', NULL, NULL, 'proto_version', '1', 'publication_names', 'attaching')"
    )
    with boreal.connect() as connection:
        connection.execute("""
            CREATE TABLE shown (k int, v text) PARTITION BY LIST (k); CREATE TABLE private (LIKE shown);
            INSERT INTO private VALUES (1, 'secret');
            CREATE PUBLICATION attaching FOR TABLE shown WITH (publish_via_partition_root);
            CREATE ROLE attaching REPLICATION; GRANT SELECT ON shown TO attaching
        """)
        connection.execute("SELECT pg_create_logical_replication_slot('attaching', 'pgoutput')")
        connection.execute("UPDATE private SET v = NULL; ALTER TABLE shown ATTACH PARTITION private DEFAULT")
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="history of table shown"):
            connection.execute(f"SET LOCAL ROLE attaching; {peek}")
        connection.execute("GRANT HISTORY ON shown TO attaching; SET ROLE attaching")
        assert "secret" in str(connection.execute(peek).fetchall())
        connection.execute("RESET ROLE; SELECT pg_drop_replication_slot('attaching')")
        connection.execute("DROP PUBLICATION attaching; DROP TABLE shown; DROP ROLE attaching")


def test_keys_with_a_linguistic_collation(boreal: Server) -> None:
    """The oracle has no ICU. Here "apple" < "M" < "Zoo" and, ignoring case, "a" equals "A"."""
    with boreal.connect() as connection, connection.transaction(force_rollback=True):
        connection.execute("""
            CREATE TABLE word (w text COLLATE "en-x-icu") PARTITION BY RANGE (w);
            CREATE TABLE early PARTITION OF word FOR VALUES FROM (MINVALUE) TO ('M');
            CREATE TABLE late PARTITION OF word FOR VALUES FROM ('M') TO (MAXVALUE);
            INSERT INTO word VALUES ('Zoo'), ('apple'), ('Bee'), ('nut');
            CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
            CREATE TABLE letter (l text COLLATE caseless, EXCLUDE (l WITH =));
            CREATE TABLE letters (LIKE letter) PARTITION BY LIST (l);
            ALTER TABLE letters ATTACH PARTITION letter FOR VALUES IN ('a');
            INSERT INTO letters VALUES ('A'), ('a') ON CONFLICT DO NOTHING
        """)
        for query, expected in (
            ("SELECT w FROM early ORDER BY w", ["apple", "Bee"]),
            ("SELECT w FROM word WHERE w > 'c' ORDER BY w LIMIT 5", ["nut", "Zoo"]),
            (
                """SELECT w FROM word WHERE w COLLATE "C" > 'Z' ORDER BY w COLLATE "C" LIMIT 5""",
                ["Zoo", "apple", "nut"],
            ),
            ("SELECT w FROM word WHERE w = 'ZOO' COLLATE caseless", ["Zoo"]),
            ("SELECT l FROM letters WHERE l IN ('a', 'b')", ["A"]),
        ):
            assert [value for (value,) in connection.execute(query.encode())] == expected, query


@needs_full_node("it reads the tables in the data directory")
def test_verify_follows_foreign_keys_into_partitions(tmp_path: Path) -> None:
    with Server(tmp_path) as node, node.connect() as connection:
        connection.execute("""
            CREATE TABLE tree (k int PRIMARY KEY, up int REFERENCES tree) PARTITION BY RANGE (k);
            CREATE TABLE tree_low PARTITION OF tree FOR VALUES FROM (0) TO (10);
            CREATE TABLE tree_rest PARTITION OF tree DEFAULT;
            INSERT INTO tree VALUES (1, 11), (11, 1);
            SET session_replication_role = replica;
            INSERT INTO tree VALUES (2, 12)
        """)
    (violation,) = verify_directory(node.data).integrity.violations
    assert "(up)=(12)" in str(violation)


def test_copy_fires_the_triggers_of_partitions(boreal: Server) -> None:
    with boreal.connect() as connection:
        connection.execute("""
            CREATE TEMP TABLE loaded (k int, v text) PARTITION BY LIST (k);
            CREATE TEMP TABLE loaded_1 PARTITION OF loaded FOR VALUES IN (1);
            CREATE TEMP TABLE loaded_rest PARTITION OF loaded DEFAULT;
            CREATE FUNCTION shout() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.v = upper(NEW.v); RETURN NEW; END';
            CREATE TRIGGER shout BEFORE INSERT ON loaded_1 FOR EACH ROW EXECUTE FUNCTION shout()
        """)
        with connection.cursor().copy("COPY loaded FROM STDIN") as copy:
            copy.write("1\ta\n2\tb\n")
        assert connection.execute("SELECT v FROM loaded ORDER BY k").fetchall() == [("A",), ("b",)]
        connection.execute("DROP TABLE loaded; DROP FUNCTION shout")
