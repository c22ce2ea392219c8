"""Goal: an update does not journal the large values that it leaves unchanged, and every reader still gets them.

Method: each operation runs on each kind of table, here and in PostgreSQL, and each reader is compared with the rows or
the pgoutput messages of PostgreSQL. The values compress so well that PostgreSQL keeps them inline, and sends them too.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.frontend.http.stream_client import follow, run
from tests.frontend.http.test_webhooks import wait_for
from tests.frontend.stream.test_statement_order import SLOT, Connection, new_database, sent
from tests.oracle import Oracle
from tests.server import Server

pytestmark = pytest.mark.long

COLUMNS = "id int NOT NULL, n int, u int, medium text, large text"
TABLES = {
    "key": f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id))",
    "published": f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id)); CREATE PUBLICATION p FOR TABLE t",
    "unique": f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id), UNIQUE (u))",
    "no key": f"CREATE TABLE t ({COLUMNS}); ALTER TABLE t REPLICA IDENTITY FULL; CREATE PUBLICATION p FOR TABLE t",
    "partitions": f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id)) PARTITION BY RANGE (id); "
    "CREATE TABLE t1 PARTITION OF t FOR VALUES FROM (0) TO (50); CREATE TABLE t2 PARTITION OF t DEFAULT",
}
FILL = "INSERT INTO t SELECT i, 0, i, repeat('m', 3000) || i, repeat('l', 17000) || i FROM generate_series({}, {}) i"
BUMP = "UPDATE t SET n = n + 1"
OPERATIONS = (
    FILL.format(1, 5),
    f"{BUMP} WHERE id = 1",
    f"{BUMP} WHERE id = 1; {BUMP} WHERE id = 1",
    "UPDATE t SET large = large || 'x' WHERE id = 1",
    "UPDATE t SET large = medium, medium = large WHERE id = 2",
    "UPDATE t SET large = NULL WHERE id = 3",
    f"SAVEPOINT s; UPDATE t SET large = 'gone'; ROLLBACK TO s; {BUMP}",
    "UPDATE t SET large = large || 'x' WHERE id = 4; UPDATE t SET large = rtrim(large, 'x'), n = 9 WHERE id = 4",
    "UPDATE t SET u = -u WHERE id < 3; UPDATE t SET u = 3 + u WHERE id < 3",
    "UPDATE t SET id = 99 WHERE id = 4",
    f"DELETE FROM t WHERE id = 5; {FILL.format(5, 5)}",
    "MERGE INTO t USING (VALUES (1)) v (id) ON t.id = v.id WHEN MATCHED THEN UPDATE SET n = 50",
    f"{BUMP} WHERE id = 5; DELETE FROM t WHERE id = 5",
    FILL.format(100, 127),  # This and the next one are sent in fragments.
    BUMP,
    "DELETE FROM t WHERE id > 100",
    "CREATE INDEX ON t (n)",
    f"CREATE INDEX ON t (md5(large)); {BUMP}",
    "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS "
    "'BEGIN NEW.n := NEW.n + length(OLD.medium); RETURN NEW; END'; "
    f"CREATE TRIGGER f BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION f(); {BUMP}; DROP FUNCTION f CASCADE",
    f"ALTER TABLE t ADD extra text DEFAULT repeat('e', 2500); {BUMP}",
    BUMP,
    f"ALTER TABLE t DROP extra; {BUMP}",
    f"{BUMP}; ALTER TABLE t ALTER n TYPE bigint; {BUMP}",
    BUMP,
    f"{BUMP}; TRUNCATE t; {FILL.format(1, 2)}",
    BUMP,
)
ROWS = "SELECT to_jsonb(t) FROM t ORDER BY id"
QUERIES = (
    "SELECT * FROM t WHERE id = 1",
    "SELECT * FROM t WHERE id IN (1, 2, 99) ORDER BY id",
    "SELECT * FROM t WHERE id < 4 ORDER BY id DESC",
    "SELECT a.id, md5(b.large) FROM t a JOIN t b ON b.id = a.u ORDER BY 1",
    "SELECT sum(n), count(large), max(length(medium)) FROM t",
    "SELECT id FROM t WHERE large IS NULL OR large = repeat('l', 17000) || 1 ORDER BY id",
)
LAST = "SELECT position, txid FROM sys.journal ORDER BY position DESC LIMIT 1"


@pytest.fixture
def ours(boreal: Server) -> Iterator[Connection]:
    with new_database(boreal.dsn) as connection:
        yield connection


def column(connection: Connection, query: str) -> list[Any]:
    return [row[0] for row in connection.execute(query)]


def applied(rows: list[Any], changes: list[tuple[Any, Any]]) -> list[Any]:
    """Apply (before, after) pairs. Each before-image must be one of the rows."""
    rows = [*rows]
    for before, after in changes:
        if before:
            rows.remove(before)
        rows += [after] if after else []
    return sorted(rows, key=lambda row: row["id"])


async def streamed(server: Server, database: str, position: int) -> list[tuple[Any, Any]]:
    changes = []
    async for line in follow(server, database=database, begin=str(position - 1)):
        changes += [(each.get("before"), each.get("after")) for each in line.get("changes", ())]
        if "changes" in line and not line.get("more"):
            break
    return changes


def check_operations(server: Server, ours: Connection, theirs: Connection, definition: str) -> None:
    for connection in (ours, theirs):
        connection.execute(definition)
        connection.execute(SLOT)
    states: dict[int, list[Any]] = {}
    after: list[Any] = []
    for operation in OPERATIONS:
        for connection in (ours, theirs):
            connection.execute(f"BEGIN; {operation}; COMMIT" if ";" in operation else operation)
        before, after = after, column(theirs, ROWS)
        for query in (ROWS, *QUERIES):
            assert ours.execute(query).fetchall() == theirs.execute(query).fetchall(), (operation, query)
        [(position, txid)] = ours.execute(LAST)
        states[position] = after
        if not any(word in operation for word in ("CREATE", "ALTER", "TRUNCATE")):
            history = ours.execute(f"SELECT before, after FROM sys.journal WHERE position = {position}").fetchall()
            assert applied(before, history) == after, operation
            assert applied(before, run(streamed(server, ours.info.dbname, position))) == after, operation
            if "-u" not in operation:  # Undo goes row by row, and cannot exchange unique values.
                with ours.transaction(force_rollback=True):
                    ours.execute("\n".join(column(ours, f"SELECT sys.undo_sql({txid})")))
                    assert column(ours, ROWS) == before, operation
    for position, rows in states.items():
        assert column(ours, f"{ROWS} AS OF POSITION {position}") == rows
    if "PUBLICATION" in definition:
        assert sorted(sent(ours)) == sorted(sent(theirs))
    ours.execute("TRUNCATE t")
    ours.execute(f"RESTORE TABLE t BEFORE POSITION {column(ours, LAST)[0]}")
    assert column(ours, ROWS) == after


@pytest.mark.parametrize("kind", ["key", *[pytest.param(kind, marks=pytest.mark.release) for kind in [*TABLES][1:]]])
def test_every_reader_after_every_operation(boreal: Server, ours: Connection, oracle: Oracle, kind: str) -> None:
    with new_database(oracle.dsn) as theirs:
        check_operations(boreal, ours, theirs, TABLES[kind])


@pytest.mark.release
def test_the_same_with_spilling_forks_and_duckdb_passes_verification(oracle: Oracle, tmp_path: Path) -> None:
    server = Server(tmp_path)
    server.module = "tests.tiny_thresholds"
    with server, server.connect(prepare_threshold=None) as ours, new_database(oracle.dsn) as theirs:
        check_operations(server, ours, theirs, TABLES["published"])
    report = server.verify()
    assert report["ok"], str(report)


@pytest.mark.release
@pytest.mark.parametrize(
    "new_storage",
    [
        f"TRUNCATE t; {FILL.format(1, 150)}",
        f"DROP TABLE t; {TABLES['key']}; {FILL.format(1, 150)}",
        f"{FILL.format(1, 150)}; ALTER TABLE t ALTER n TYPE bigint",
    ],
    ids=["truncated", "created", "rewritten"],
)
def test_no_patch_refers_to_a_row_of_its_own_transaction(ours: Connection, new_storage: str) -> None:
    """The first rows reach the storage view before COMMIT has sent the update."""
    ours.execute(f"{TABLES['key']}; CREATE PUBLICATION p FOR ALL TABLES")
    ours.execute(SLOT)
    ours.execute(f"BEGIN; {new_storage}; {BUMP} WHERE id = 1; COMMIT")
    ours.execute(f"{BUMP} WHERE id = 1")
    time.sleep(2)  # The error shows once the row's first version is in the history store.
    assert [each.count("l" * 17000) for each in sent(ours) if each.startswith("U")] == [1, 1]


VALUES = {
    "jsonb": "(SELECT jsonb_object_agg(i, md5(i::text)) FROM generate_series(1, 1200) i)",
    "text": "repeat('x', 200000)",
    "bytea": "repeat('x', 50000)::bytea",
    "array": "array_fill(0.5::float8, '{6000}')",
    "vector": "array_fill(0.5::float4, '{12000}')::vector",
}


@pytest.mark.parametrize("is_published", [False, True])
def test_an_update_journals_at_most_500_bytes(ours: Connection, is_published: bool) -> None:
    ours.execute("CREATE EXTENSION vector" + "; CREATE PUBLICATION p FOR ALL TABLES" * is_published)
    for name, value in VALUES.items():
        ours.execute(f"DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT 0 AS n, {value} AS v")
        sizes = []
        for _ in range(3):  # The node may commit something of its own in between.
            [start] = column(ours, "SELECT pg_current_wal_lsn()")
            ours.execute(BUMP)
            sizes += column(ours, f"SELECT pg_current_wal_lsn() - '{start}'")
        print(f"{name}: {min(sizes)} bytes")
        assert 0 < min(sizes) <= 500
        assert ours.execute(f"SELECT n, v = {value} FROM t").fetchall() == [(3, True)]


@pytest.mark.release
def test_a_vector_index_follows_updates_of_other_columns(ours: Connection) -> None:
    vector = "array_fill({}::float4, '{{600}}')::vector(600)".format
    ours.execute("CREATE EXTENSION vector")
    ours.execute(f"CREATE TABLE t AS SELECT i AS n, {vector('i')} AS v FROM generate_series(1, 1500) i")
    ours.execute("CREATE INDEX i ON t USING hnsw (v vector_l2_ops)")
    nearest = f"SELECT n FROM t ORDER BY v <-> {vector(7)} LIMIT 1"
    assert " using i " in " ".join(column(ours, f"EXPLAIN {nearest}"))
    for expected, condition in enumerate(["false", "n = 7", "true"], 7):
        ours.execute(f"{BUMP} WHERE {condition}")
        assert column(ours, nearest) == [expected]


@pytest.mark.release
def test_expired_history_names_the_values_that_it_lacks() -> None:
    with Server(retention_hours="0.0001") as server, server.connect() as ours:
        for statement in (TABLES["key"], FILL.format(1, 1), BUMP):
            ours.execute(statement)
        wait_for(lambda: column(ours, "SELECT before FROM sys.journal") == [None, None])
        inserted, updated = column(ours, "SELECT after FROM sys.journal ORDER BY position")
        assert updated == {"id": 1, "n": 1, "u": 1, "__omitted": ["large", "medium"]}
        assert column(ours, ROWS) == [inserted | {"n": 1}]
