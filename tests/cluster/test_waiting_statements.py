"""SQL at a stateless gateway: statements wait for storage nodes without side effects, and share round trips.

Method: one member, two storage nodes and one gateway. The tests make a read wait by stopping the storage nodes with
SIGSTOP, and count round trips with the gateway's metrics. Rows are loaded by large transactions, which leave nothing in
the gateway's cache. `SCALE_OUT=1` (tests/server.py) runs the whole compatibility suite through such a gateway; a sample
of it runs here.
"""

from __future__ import annotations

import re
import signal
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.compat.differential import differences
from tests.oracle import Oracle
from tests.server import GROWING_RANGES, ScaleOut

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.xdist_group("waiting statements")]

Connection = psycopg.Connection[Any]

ROWS = 12_000
"""Enough for a large transaction."""

SCHEMA = f"""
    CREATE TABLE parent (id int PRIMARY KEY, code text UNIQUE, n int);
    CREATE TABLE child (id serial PRIMARY KEY, parent int REFERENCES parent ON DELETE CASCADE, tags int[]);
    CREATE INDEX ON child (parent);
    CREATE INDEX ON child USING gin (tags);
    CREATE TABLE spot (id int PRIMARY KEY, at point);
    CREATE INDEX ON spot USING gist (at);
    INSERT INTO spot SELECT i, point(i / 100, i % 100) FROM generate_series(1, {ROWS}) i;
    CREATE TABLE late (parent int REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
    CREATE TABLE numbered (id serial PRIMARY KEY, code text UNIQUE);
    INSERT INTO parent SELECT 2 * i, 'c' || 2 * i, 0 FROM generate_series(1, {ROWS}) i;
    INSERT INTO child (parent, tags) SELECT 2 * i, ARRAY[i % 20] FROM generate_series(1, {ROWS}) i;
    ANALYZE
"""

_unread = count(2 * ROWS, -2)
"""Keys of `parent` that no test has read yet."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[ScaleOut]:
    cluster = ScaleOut(None, **GROWING_RANGES, storage_timeout_seconds="100", forked_workers_max="0")
    cluster.members[0].module = "tests.growing_ranges"
    with cluster:
        with cluster.gateways[0].connect() as connection:
            connection.execute(SCHEMA)
            until(lambda: value(connection, "SELECT count(DISTINCT range_name) >= 3 FROM sys.ranges"))
        yield cluster


@pytest.fixture
def connect(cluster: ScaleOut) -> Iterator[Callable[[], Connection]]:
    opened: list[Connection] = []

    def connect() -> Connection:
        opened.append(cluster.gateways[0].connect(prepare_threshold=0))
        return opened[-1]

    yield connect
    for connection in opened:
        connection.close()


def value(connection: Connection, sql: str, *parameters: object) -> Any:
    row = connection.execute(sql, parameters or None).fetchone()
    return None if row is None else row[0]


def until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.02)


def waits(cluster: ScaleOut) -> int:
    with urllib.request.urlopen(f"http://127.0.0.1:{cluster.gateways[0].http_port}/metrics") as answer:
        found = re.search(r"^boreal_remote_read_waits_total (\S+)", answer.read().decode(), re.MULTILINE)
    assert found is not None
    return int(float(found[1]))


@contextmanager
def waiting(
    cluster: ScaleOut, observer: Connection, connection: Connection, sql: str, *parameters: object
) -> Iterator[Future[Any]]:
    """Stop the storage nodes, and start a statement that needs them. They continue when the block ends."""
    state = "SELECT wait_event FROM pg_stat_activity WHERE pid = %s"
    pid = connection.info.backend_pid

    def send(number: int) -> None:
        for node in cluster.storage_nodes:
            assert node.process is not None
            node.process.send_signal(number)

    def run() -> Any:
        cursor = connection.execute(sql, parameters or None)
        return cursor.fetchall() if cursor.description else cursor.rowcount

    with ThreadPoolExecutor(1) as pool:
        send(signal.SIGSTOP)
        try:
            future = pool.submit(run)
            until(lambda: future.done() or value(observer, state, pid) == "DataFileRead")
            yield future
        finally:
            send(signal.SIGCONT)


# ── waiting ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_others_are_served_while_a_point_read_waits(cluster: ScaleOut, connect: Callable[[], Connection]) -> None:
    a, b, key, cached = connect(), connect(), next(_unread), next(_unread)
    select = "SELECT code FROM parent WHERE id = %s"
    for connection in (a, b, a):  # the last runs on the fast path
        value(connection, select, cached)
    with waiting(cluster, b, a, select, key) as future:
        assert value(b, select, cached) == f"c{cached}"
        assert not future.done()
    assert future.result() == [(f"c{key}",)]


def test_a_point_read_is_planned_again_after_ddl(cluster: ScaleOut, connect: Callable[[], Connection]) -> None:
    a, b = connect(), connect()
    a.execute("CREATE TABLE dropped (id int PRIMARY KEY)")
    select = "SELECT FROM dropped WHERE id = %s"
    for key in range(3):
        a.execute(select, [key])
    with waiting(cluster, b, a, select, 3) as future:
        b.execute("DROP TABLE dropped")
    assert isinstance(future.exception(), psycopg.errors.UndefinedTable)


@pytest.mark.parametrize("sql", ["SELECT n FROM parent WHERE id = {}", "SELECT sum(n) FROM parent WHERE id < {}"])
def test_a_wait_can_be_interrupted(cluster: ScaleOut, connect: Callable[[], Connection], sql: str) -> None:
    a, b = connect(), connect()
    with waiting(cluster, b, a, sql.format(next(_unread))) as future:
        a.cancel()
        assert "user request" in str(future.exception())
    a.execute("SET statement_timeout = 50")
    with waiting(cluster, b, a, sql.format(next(_unread))) as future:
        assert "statement timeout" in str(future.exception())
    a.execute("RESET statement_timeout")
    assert value(a, sql.format(next(_unread))) == 0


def test_a_cursor_whose_wait_was_canceled_does_not_end_early(
    cluster: ScaleOut, connect: Callable[[], Connection]
) -> None:
    a = connect()
    for sql in ("BEGIN", "DECLARE c CURSOR FOR SELECT id FROM parent", "FETCH 1 FROM c", "SAVEPOINT s"):
        a.execute(sql)
    with waiting(cluster, connect(), a, "MOVE ALL IN c") as future:
        a.cancel()
        assert isinstance(future.exception(), psycopg.errors.QueryCanceled)
    a.execute("ROLLBACK TO s")
    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState):
        a.execute("MOVE ALL IN c")


def test_a_handler_catches_a_canceled_wait(cluster: ScaleOut, connect: Callable[[], Connection]) -> None:
    a = connect()
    block = "DO 'BEGIN PERFORM sum(n) / 0 FROM parent; EXCEPTION WHEN query_canceled THEN NULL; END'"
    with waiting(cluster, connect(), a, block) as future:
        a.cancel()
        assert future.exception() is None


def test_a_session_that_ends_while_waiting_frees_its_locks(
    cluster: ScaleOut, connect: Callable[[], Connection]
) -> None:
    a, b, key = connect(), connect(), next(_unread)
    a.execute("BEGIN")
    a.execute("SELECT FROM parent WHERE id = %s FOR UPDATE", [key])
    pid = a.info.backend_pid
    with waiting(cluster, b, a, "SELECT n FROM parent WHERE id = %s", next(_unread)) as future:
        b.execute("SELECT pg_terminate_backend(%s)", [pid])
        assert isinstance(future.exception(), psycopg.errors.AdminShutdown)
        assert value(b, "SELECT id FROM parent WHERE id = %s FOR UPDATE", key) == key


@pytest.mark.parametrize("volatile", ["", "+ 0 * random()"])
def test_an_update_sees_a_commit_made_while_it_waited(
    cluster: ScaleOut, connect: Callable[[], Connection], volatile: str
) -> None:
    a, b, key, other = connect(), connect(), next(_unread), next(_unread)
    value(b, "SELECT n FROM parent WHERE id = %s", key)
    update = f"UPDATE parent SET n = n + (SELECT n + 1 FROM parent WHERE id = %s) {volatile} WHERE id = %s RETURNING n"
    with waiting(cluster, b, a, update, other, key) as future:
        b.execute("UPDATE parent SET n = n + 10 WHERE id = %s", [key])
    assert future.result() == [(11,)]
    b.execute("UPDATE parent SET n = 0 WHERE id = %s", [key])


def test_a_deferred_check_sees_a_delete_made_while_it_waited(
    cluster: ScaleOut, connect: Callable[[], Connection]
) -> None:
    a, b, key, other = connect(), connect(), next(_unread), next(_unread)
    b.execute("BEGIN")
    b.execute("SET CONSTRAINTS ALL IMMEDIATE")  # so that its COMMIT reads nothing
    b.execute("DELETE FROM parent WHERE id = %s", [key])
    a.execute("BEGIN")
    a.execute("INSERT INTO late VALUES (%s), (%s)", [other, key])
    with waiting(cluster, connect(), a, "COMMIT") as future:
        b.execute("COMMIT")
    assert isinstance(future.exception(), psycopg.errors.ForeignKeyViolation)


def test_a_miss_repeats_no_side_effect(connect: Callable[[], Connection]) -> None:
    a = connect()
    insert = "INSERT INTO numbered (code) VALUES (%s) RETURNING id"
    assert [value(a, insert, code) for code in "abcd"] == [1, 2, 3, 4]
    lock = "SELECT pg_try_advisory_lock(1), (SELECT n FROM parent WHERE id = %s)"
    for _ in range(3):
        assert value(a, lock, next(_unread))
    assert [value(a, "SELECT pg_advisory_unlock(1)") for _ in range(4)] == [True, True, True, False]


IN_ORDER = [
    "INSERT INTO o (u) SELECT generate_series(1, 3) RETURNING id, currval('o_id_seq')",
    "INSERT INTO o (u) VALUES (4), (5) RETURNING id, lastval()",
    "INSERT INTO o (u) VALUES (1), (2), (6) ON CONFLICT (u) DO UPDATE SET w = nextval('o_id_seq') RETURNING id, w",
    "UPDATE o SET u = nextval('o_id_seq') WHERE id < 4 RETURNING u - currval('o_id_seq')",
    "INSERT INTO o (u) SELECT set_config('a.b', i::text, true)::int FROM generate_series(-3, -1) i "
    "RETURNING u, current_setting('a.b')",
    "MERGE INTO o USING (SELECT nextval('o_id_seq') n FROM generate_series(1, 3)) s ON id = n "
    "WHEN NOT MATCHED THEN INSERT (id, w) VALUES (n, currval('o_id_seq'))",
    "SELECT id, w FROM o WHERE u IS NULL ORDER BY id",
    "SELECT set_config('a.b', i::text, true) FROM generate_series(1, 5) i, "
    "LATERAL (SELECT FROM o WHERE id = i LIMIT 1) o WHERE current_setting('a.b')::int * i < 6",
]


def test_prefetching_keeps_the_order_of_volatile_calls(connect: Callable[[], Connection]) -> None:
    a = connect()
    a.execute("BEGIN")
    a.execute("CREATE TABLE o (id serial PRIMARY KEY, u int UNIQUE, w int)")
    assert [cursor.fetchall() for sql in IN_ORDER if (cursor := a.execute(sql)).description] == [
        [(1, 1), (2, 2), (3, 3)],
        [(4, 4), (5, 5)],
        [(1, 7), (2, 9), (10, None)],
        [(0,), (0,), (0,)],
        [(-3, "-3"), (-2, "-2"), (-1, "-1")],
        [(17, 17), (18, 18), (19, 19)],
        [("1",), ("2",)],
    ]


def test_the_first_temporary_table_needs_no_storage_node(connect: Callable[[], Connection]) -> None:
    a = connect()
    a.execute("BEGIN")
    a.execute("SET LOCAL statement_timeout = '60s'")
    a.execute("CREATE TEMPORARY TABLE first (id int PRIMARY KEY, code int UNIQUE)")
    a.execute("ANALYZE first")
    assert value(a, "SELECT count(*) FROM first") == 0
    assert value(a, "SELECT xmin FROM first WHERE id = 1") is None
    a.execute("INSERT INTO first VALUES (1, 1)")
    assert a.execute("INSERT INTO first SELECT i, i FROM generate_series(1, 9) i ON CONFLICT DO NOTHING").rowcount == 8


def test_a_miss_undoes_the_writes_of_its_attempt(connect: Callable[[], Connection]) -> None:
    a = connect()
    a.execute("BEGIN")
    for number in range(1, 4):  # the row is written before its parent is read
        a.execute("INSERT INTO child VALUES (%s, %s)", [-number, next(_unread)])
    assert value(a, "SELECT count(*) FROM child WHERE id < 0") == 3


def test_a_conflict_names_a_row_that_has_to_be_fetched(connect: Callable[[], Connection]) -> None:
    a, b, key = connect(), connect(), next(_unread)
    a.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    a.execute("SELECT FROM parent WHERE id = %s FOR UPDATE", [key])
    b.execute("DELETE FROM parent WHERE id = %s", [key])
    with pytest.raises(psycopg.errors.SerializationFailure) as raised:
        a.execute("COMMIT")
    assert f"key (id)=({key})" in str(raised.value)


# ── round trips ───────────────────────────────────────────────────────────────────────────────────────────────────────

KEYS = "generate_series({0} + 2, {0} + 1000, 2)"
NEW = "generate_series({0} + 1, {0} + 999, 2) i"
BETWEEN = "BETWEEN {0} + 2 AND {0} + 1000"

BATCHED = {
    "list": f"SELECT n FROM parent WHERE id = ANY (ARRAY(SELECT {KEYS}))",
    "list on a unique index": f"SELECT n FROM parent WHERE code = ANY (ARRAY(SELECT 'c' || {KEYS}))",
    "list on an index": f"SELECT tags FROM child WHERE parent = ANY (ARRAY(SELECT {KEYS}))",
    "index range": f"SELECT tags FROM child WHERE parent {BETWEEN}",
    "inverted index": "SELECT parent FROM child WHERE tags @> '{{7}}' LIMIT 500",
    "join by key": f"SELECT n FROM {KEYS} i, LATERAL (SELECT n FROM parent WHERE id = i LIMIT 1) p",
    "join by index": f"SELECT tags FROM {KEYS} i, LATERAL (SELECT tags FROM child WHERE parent = i LIMIT 1) c",
    "insert": f"INSERT INTO parent SELECT i, 'c' || i FROM {NEW}",
    "insert returning": f"INSERT INTO child (parent) SELECT {KEYS} RETURNING id",
    "upsert": f"INSERT INTO parent SELECT 0, 'c' || {KEYS} ON CONFLICT (code) DO UPDATE SET n = 1",
    "unique update": f"UPDATE parent SET code = gen_random_uuid() WHERE id {BETWEEN}",
    "cascade": f"DELETE FROM parent WHERE id {BETWEEN}",
    "merge": f"MERGE INTO parent USING {NEW} ON id = i WHEN NOT MATCHED THEN INSERT VALUES (i, 'c' || i)",
    "deferred": f"INSERT INTO late SELECT {KEYS} RETURNING parent",
    "spatial index": "SELECT at FROM spot WHERE at <@ box '(80,0),(89,49)'",
    "nearest neighbors": "SELECT at FROM spot ORDER BY at <-> '(30,50)' LIMIT 500",
}


@pytest.mark.parametrize("name", BATCHED)
def test_500_rows_share_round_trips(cluster: ScaleOut, connect: Callable[[], Connection], name: str) -> None:
    a, before = connect(), waits(cluster)
    a.execute("BEGIN")
    if name == "cascade":
        a.execute("DROP TABLE late")  # it has no index, so each parent would scan it
    assert a.execute(BATCHED[name].format(1000 * [*BATCHED].index(name))).rowcount == 500
    a.execute("SET CONSTRAINTS ALL IMMEDIATE")
    assert 0 < waits(cluster) - before < 50


@pytest.mark.parametrize(
    ("target", "first", "step"), [("parent (id)", 14_001, 2), ("parent (id)", -1, -1), ("child (parent)", 15_000, 2)]
)
def test_copy_shares_round_trips(
    cluster: ScaleOut, connect: Callable[[], Connection], target: str, first: int, step: int
) -> None:
    a, before = connect(), waits(cluster)
    a.execute("BEGIN")
    with a.cursor().copy(f"COPY {target} FROM STDIN") as copy:
        copy.write("".join(f"{first + step * number}\n" for number in range(1000)))
    assert 0 < waits(cluster) - before < 50


def test_a_chain_of_joins_shares_round_trips(cluster: ScaleOut, connect: Callable[[], Connection]) -> None:
    a = connect()
    a.execute("CREATE TABLE t1 (a int PRIMARY KEY, b int)")
    a.execute("CREATE TABLE t2 (a int, b int, PRIMARY KEY (a, b))")
    a.execute("INSERT INTO t1 SELECT a, a % 10 FROM generate_series(1, 50) a")
    a.execute("INSERT INTO t2 SELECT a, b FROM generate_series(1, 300) a, generate_series(1, 20) b")
    for tables, expected in (
        ("t1 x, t1 y, t2 m, t2 n WHERE m.a = x.a AND n.a = m.b AND m.b = y.b + x.b", (50 * 50 - 5 * 5) * 20),
        ("generate_series(1, 200) i, LATERAL (SELECT sum(b) FROM t2 WHERE a = i) s WHERE sum = 210", 200),
        ("generate_series(1, 200) i, LATERAL (SELECT sum(b) FROM t2 WHERE a = i / i) s WHERE sum = 210", 200),
    ):
        before = waits(cluster)
        assert value(a, f"SELECT count(*) FROM {tables}") == expected
        assert waits(cluster) - before < 100


def test_inserts_of_unordered_values_rarely_wait(cluster: ScaleOut, connect: Callable[[], Connection]) -> None:
    a = connect()
    a.execute("CREATE TABLE coded (id serial PRIMARY KEY, up int REFERENCES coded, code text UNIQUE)")
    a.execute("INSERT INTO coded (code) SELECT md5(i::text) FROM generate_series(1, 600) i")
    insert, before = "INSERT INTO coded (up, code) VALUES (%s, md5(%s::text))", waits(cluster)
    with a.transaction():
        for number in range(601, 901):
            a.execute(insert, (1, number))
        assert waits(cluster) - before < 150
        connect().execute(insert, (1, 1000))
        for values, sqlstate in (((1, 7), "23505"), ((1, 700), "23505"), ((1, 1000), "23505"), ((0, 0), "23503")):
            with pytest.raises(psycopg.IntegrityError) as raised, a.transaction():
                a.execute(insert, values)
            assert raised.value.sqlstate == sqlstate


def test_validation_and_index_builds_share_round_trips(cluster: ScaleOut, connect: Callable[[], Connection]) -> None:
    a, before = connect(), waits(cluster)
    a.execute("CREATE TABLE validated AS SELECT generate_series(18002, 20000, 2) AS parent")
    a.execute("ALTER TABLE validated ADD FOREIGN KEY (parent) REFERENCES parent")
    a.execute("CREATE UNIQUE INDEX CONCURRENTLY ON validated (parent)")
    a.execute("DROP TABLE validated")
    assert 0 < waits(cluster) - before < 100


# ── a sample of the compatibility suite ───────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("name", ["foreign_key_actions", "deferred_and_mixed_keys", "copy_columns", "index_order"])
def test_script(cluster: ScaleOut, oracle: Oracle, name: str) -> None:
    script = Path(__file__).parent.parent / "compat" / "sql" / f"{name}.sql"
    assert not differences(script, cluster.gateways[0].dsn, oracle.dsn, "extended")
