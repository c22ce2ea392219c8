"""pg_table_size, its relatives and sys.storage report the exact bytes of live keys and values, immediately.

Method: a seeded history of DML and DDL runs on a node with tiny thresholds, so that statements are forked and
transactions are sent in fragments. The node is killed, restarted and rebuilt along the way. After each step the test
records the sizes and the journal position. Finally it replays the journal into a dict and adds up the lengths.
"""

from __future__ import annotations

import random
import shutil
from collections import Counter
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from journal.log.event_log import EventLog
from journal.runtime.host import real_environment
from storage.encoding import keys
from storage.encoding.large_values import apply_patch, is_abridged
from tests.server import Server
from tests.tiers import needs_full_node, seeds

Connection = psycopg.Connection[Any]

FILL = """INSERT INTO t SELECT i, i % 7, repeat('x', (i * {a}) % 90), ARRAY[i % 3, {a}]
          FROM generate_series({a}, {a} + {n}) i ON CONFLICT DO NOTHING"""
STEPS = (
    *[FILL] * 5,
    "UPDATE t SET v = repeat('y', (id + {a}) % 150) WHERE id BETWEEN {a} AND {a} + {n}",
    "UPDATE t SET k = k + 1, tags = tags || {a} WHERE id BETWEEN {a} AND {a} + {n}",
    "UPDATE t SET id = -id WHERE id BETWEEN {a} AND {a} + {n} AND -id NOT IN (SELECT id FROM t)",
    "DELETE FROM t WHERE id BETWEEN {a} AND {a} + {n}",
    f"DELETE FROM t WHERE id < {{n}}; {FILL}",
    f"BEGIN; {FILL}; ROLLBACK",
    f"TRUNCATE t; {FILL}",
    "ALTER TABLE t ALTER k TYPE bigint USING k + 1; UPDATE t SET v = 'z' WHERE k = 3; DELETE FROM t WHERE k = 4",
    "DROP INDEX IF EXISTS late; CREATE INDEX late ON t (v) WHERE k > 2; UPDATE t SET v = v || 'w' WHERE id < {n}",
    "CREATE INDEX ASYNC async_{name} ON t (v, k)",
    "REINDEX TABLE t",
    "REFRESH MATERIALIZED VIEW m",
    "DROP TABLE IF EXISTS c; CREATE TABLE c AS SELECT * FROM t; ALTER TABLE c ADD PRIMARY KEY (id)",
)


def value(connection: Connection, query: str) -> Any:
    return connection.execute(query).fetchall()[0][0]


def observe(connection: Connection) -> tuple[int, dict[bytes, int]]:
    """Return a journal position and the sizes at that position by key prefix, which all functions must agree with."""
    connection.execute("INSERT INTO steps DEFAULT VALUES")  # sys.journal shows only changes of rows
    position = value(connection, "SELECT position FROM sys.journal ORDER BY position DESC LIMIT 1")
    rows = connection.execute("""
        SELECT storage_id, index_id, bytes, table_id, pg_table_size(table_id), pg_indexes_size(table_id),
               pg_total_relation_size(table_id), pg_relation_size(coalesce(index_name, table_name)::text::regclass),
               pg_database_size('postgres')
        FROM sys.storage""").fetchall()
    for _, index_id, size, oid, table_size, indexes_size, total_size, relation_size, database_size in rows:
        assert relation_size == size
        assert index_id or table_size == size
        assert table_size + indexes_size == total_size == sum([row[2] for row in rows if row[3] == oid])
        assert database_size == sum([row[2] for row in rows])
    return position, {keys.prefix(row[0], row[1]): row[2] for row in rows}


@pytest.mark.fuzz
@needs_full_node("it deletes the view and reads the event log in the node's directory")
@pytest.mark.parametrize("seed", seeds(range(1)))
def test_sizes_equal_those_of_a_replay_into_a_dict(seed: int) -> None:
    chance = random.Random(seed)
    observed = []
    node = Server()
    node.module = "tests.tiny_thresholds"
    with node:
        with node.connect() as connection:
            connection.execute("""
                CREATE TABLE t (id int PRIMARY KEY, k int, v text, tags int[], UNIQUE (k, id));
                CREATE TABLE steps ();
                CREATE INDEX ON t USING gin (tags);
                CREATE MATERIALIZED VIEW m AS SELECT id, v FROM t""")
        for is_rebuilt in (False, True):
            with node.connect() as connection:
                for step in chance.sample(STEPS, len(STEPS)):
                    sql = step.format(a=chance.randrange(1, 300), n=chance.choice([1, 20, 250]), name=is_rebuilt)
                    if "ASYNC" in sql:
                        job = value(connection, sql)
                        connection.execute("UPDATE t SET v = v || 'during the build' WHERE id % 9 = 0")
                        sql = f"SELECT sys.wait_for_job('{job}')"
                    connection.execute(sql)
                    observed.append(observe(connection))
            node.kill()
            if is_rebuilt:
                shutil.rmtree(node.data / "view")
            node.start()
        with node.connect() as connection:
            observed.append(observe(connection))
        node.stop()
        log = EventLog(real_environment().disk, str(node.data / "journal" / "events"), segment_bytes=0)
        live: dict[bytes, bytes] = {}
        expected = {}
        for event in log.read(1):
            for key, stored, _ in event.writes:
                live[key] = apply_patch(stored, live[key]) if is_abridged(key, stored) else stored
            expected[event.position] = totals = Counter[bytes]()
            for key, stored in live.items():
                totals[key[: keys.PREFIX_LENGTH]] += len(key) + len(stored) if stored else 0
        log.close()
    for position, sizes in observed:
        assert sizes == {prefix: expected[position][prefix] for prefix in sizes}
    assert max(sum(sizes.values()) for _, sizes in observed) > 20_000


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server() as server:
        yield server


def test_sizes_by_hand(node: Server) -> None:
    # A key is a prefix of 6 bytes and an integer of 4. The row [1, 'abc'] is 1 + 1 + 4 bytes of msgpack.
    with node.connect() as connection:
        for kind, name in (("", "lasting"), ("TEMPORARY", "passing")):
            connection.execute(f"CREATE {kind} TABLE {name} (id int PRIMARY KEY, v text); CREATE INDEX ON {name} (v)")
            sizes = f"SELECT ARRAY[pg_table_size('{name}'), pg_indexes_size('{name}')]"
            assert value(connection, sizes) == [0, 0]
            connection.execute(f"INSERT INTO {name} VALUES (1, 'abc'), (2, 'abc')")
            rows, entries = value(connection, sizes)
            assert rows == 2 * 16
            assert entries > 0
            connection.execute(f"UPDATE {name} SET v = 'abcd' WHERE id = 1")
            assert value(connection, sizes) == [rows + 1, entries + 1]
            connection.execute(f"DELETE FROM {name} WHERE id = 1")
            assert value(connection, sizes) == [16, entries // 2]


def test_each_database_has_its_own_size(node: Server) -> None:
    with node.connect() as first:
        first.execute("CREATE DATABASE other")
        before = value(first, "SELECT pg_database_size('postgres')")
        with node.connect(dbname="other") as other:
            other.execute("CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'abc')")
            assert value(first, "SELECT ARRAY[pg_database_size('postgres'), pg_database_size('other')]") == [before, 16]
            other.execute("DROP TABLE t")
            assert value(first, "SELECT pg_database_size('other')") == 0


def test_sizes_do_not_reveal_the_length_of_hidden_rows(node: Server) -> None:
    with node.connect() as admin:
        admin.execute("CREATE DATABASE private")
    with node.connect(dbname="private") as admin:
        for name in ("open", "closed", "one_column", "secured"):
            admin.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, v text); INSERT INTO {name} VALUES (1, 'abc')")
        admin.execute("""
            CREATE ROLE curious LOGIN; CREATE INDEX by_v ON closed (v); ALTER TABLE secured ENABLE ROW LEVEL SECURITY;
            GRANT SELECT ON open, secured TO curious; GRANT SELECT (id) ON one_column TO curious""")
    with node.connect(dbname="private", user="curious") as connection:
        for sizes in ("bytes", "pg_relation_size(coalesce(index_name, table_name)::text::regclass)"):
            query = f"SELECT array_agg({sizes} ORDER BY table_name = 'open') FROM sys.storage"
            assert value(connection, query) == [8192] * 4 + [16]
        assert value(connection, "SELECT pg_total_relation_size('closed') - pg_indexes_size('closed')") == 8192
        stored = "SELECT stored_bytes FROM sys.usage WHERE role IS NULL ORDER BY hour DESC"
        assert value(connection, stored) == value(connection, "SELECT pg_database_size('private')") == 4 * 8192 + 16


def test_relpages_follows_the_size(node: Server) -> None:
    with node.connect() as connection:
        connection.execute("CREATE TABLE paged AS SELECT repeat('x', 100) FROM generate_series(1, 3000)")
        connection.execute("ANALYZE paged")
        pages = value(connection, "SELECT relpages FROM pg_class WHERE relname = 'paged'")
        assert pages == value(connection, "SELECT ceil(pg_table_size('paged') / 8192.0)") > 300_000 / 8192


def test_a_long_measurement_can_be_canceled(node: Server) -> None:
    """An open snapshot holds back the history store, so the measurement has to read every updated row."""
    with node.connect() as connection, node.connect() as holder:
        connection.execute("CREATE TABLE long AS SELECT 'abc' AS v FROM generate_series(1, 60000)")
        before = value(connection, "SELECT pg_table_size('long')")
        holder.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT v FROM long LIMIT 1")
        connection.execute("UPDATE long SET v = 'abcd'")
        connection.execute("SET statement_timeout = '20ms'")
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute("SELECT pg_table_size('long')")
        with node.connect() as other:
            assert value(other, "SELECT pg_table_size('long')") == before + 60000
