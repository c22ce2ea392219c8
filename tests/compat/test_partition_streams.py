"""Goal: publications of partitioned tables send the same messages as PostgreSQL's.

Method: the same changes are made on both servers, and pgoutput's messages are read through the SQL interface. The
comparison leaves out what identifies a server (OIDs, LSNs, times) and the order of one transaction's rows.
"""

from __future__ import annotations

from typing import Any

import psycopg

from tests.oracle import Oracle
from tests.server import Server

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


def published(connection: psycopg.Connection[Any]) -> dict[str, list[Any]]:
    connection.execute(SETUP)
    connection.execute("SELECT pg_create_logical_replication_slot('streamed', 'pgoutput')")
    for statement in CHANGES:
        connection.execute(statement.encode())
    listed = "SELECT pubname, tablename, attnames::text FROM pg_publication_tables WHERE schemaname = 'streamed'"
    found: dict[str, list[Any]] = {"tables": sorted(connection.execute(listed).fetchall())}
    for names in PUBLICATIONS:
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
    connection.execute("DROP PUBLICATION by_leaf, by_root, by_middle; DROP SCHEMA streamed CASCADE")
    return found


def test_messages(boreal: Server, oracle: Oracle) -> None:
    with boreal.connect() as ours, psycopg.connect(oracle.dsn, autocommit=True) as theirs:
        expected = published(theirs)
        assert all(expected.values())
        assert published(ours) == expected
