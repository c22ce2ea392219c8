"""Every way to read sees a commit that the far region has acknowledged, but that has not reached the leader's region.

Method: messages take much longer toward the leader than away from it. A client commits in the far region, and another
reads in the leader's region immediately. On a slow machine the commit may arrive first, and the case proves less.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import psycopg
import pytest

from deploy.server.sandbox.faults import Delay
from tests.local_cluster import LocalCluster

pytestmark = [pytest.mark.timeout(300), pytest.mark.xdist_group("commits_in_flight")]

Connection = psycopg.Connection[tuple[Any, ...]]
LEVELS = ["READ COMMITTED", "REPEATABLE READ"]
SCHEMA = """
    CREATE EXTENSION vector;
    CREATE TABLE t (id int PRIMARY KEY, code int UNIQUE, k int, v vector(1), tags int[]);
    CREATE INDEX ON t (k);
    CREATE INDEX ON t USING gin (tags);
    CREATE INDEX ON t USING hnsw (v vector_l2_ops);
    INSERT INTO t SELECT i, i, i, ARRAY[i], ARRAY[i] FROM generate_series(1, 2000) i;
    CREATE TABLE child (id int REFERENCES t, late int REFERENCES t INITIALLY DEFERRED);
    INSERT INTO child VALUES (1);
    CREATE TABLE counter (id int PRIMARY KEY, n int);
    INSERT INTO counter VALUES (1, 0), (2, 0);
    CREATE SEQUENCE s;
    CREATE TABLE numbered (id serial, padding text);
    CREATE FUNCTION number() RETURNS int LANGUAGE plpgsql
        AS 'DECLARE n int; BEGIN INSERT INTO numbered DEFAULT VALUES RETURNING id INTO n; RETURN n; END';
    CREATE FUNCTION find(int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT k FROM t WHERE id = $1); END';
    CREATE DOMAIN known AS int CHECK (find(VALUE) IS NOT NULL);
    ANALYZE
"""
READS = {
    "key": "SELECT id FROM t WHERE id = {n}",
    "unique index": "SELECT id FROM t WHERE code = {n}",
    "index": "SELECT id FROM t WHERE k = {n}",
    "list": "SELECT id FROM t WHERE id IN (0, {n})",
    "range": "SELECT count(*) + 1990 FROM t WHERE id > 1990",
    "backward": "SELECT id FROM t ORDER BY id DESC LIMIT 1",
    "backward range": "SELECT id FROM t WHERE k < 9999 ORDER BY k DESC LIMIT 1",
    "row count": "SELECT count(*) FROM t",
    "whole table": "SELECT max(k + 0) FROM t",
    "filter": "SELECT id FROM t WHERE k + 0 = {n}",
    "join": "SELECT b.id FROM t a JOIN t b ON b.id = a.k + {n} - 1 WHERE a.id = 1",
    "gin": "SELECT id FROM t WHERE tags @> ARRAY[{n}::int]",
    "vector": "SELECT id FROM t ORDER BY v <-> '[9999]' LIMIT 1",
    "columns": "SET LOCAL boreal.analytics = always; SELECT max(k + 0) FROM t",
    "xmin": "SELECT id FROM t WHERE id = {n} AND xmin IS NOT NULL",
    "function": "SELECT find({n})",
    "domain": "SELECT {n}::known",
    "forked worker": "SELECT (SELECT id FROM t WHERE id = {n} + 0 * length(upper(repeat('x', 9000000 + a.k)))) FROM t a WHERE id = 1",  # noqa: E501
    "second statement": "SELECT 1; SELECT id FROM t WHERE id = {n}",
    "cursor": "DECLARE c CURSOR FOR SELECT max(id) FROM t; SELECT 1; FETCH c",
    "lock": "SELECT id FROM t WHERE id = {n} FOR UPDATE SKIP LOCKED",
    "update": "UPDATE t SET tags = NULL WHERE id = {n} RETURNING id",
    "upsert": "INSERT INTO t VALUES ({n}) ON CONFLICT (id) DO UPDATE SET tags = NULL RETURNING k",
    "foreign key": "INSERT INTO child VALUES ({n}) RETURNING id",
    "deferred key": "INSERT INTO child VALUES (NULL, {n}) RETURNING late",
    "function in a write": "INSERT INTO child VALUES (find({n})) RETURNING id",
    "DDL": "SELECT 1; CREATE TEMP TABLE c ON COMMIT DROP AS SELECT max(id) FROM t; TABLE c",
}
"""Statements whose last result is the number of the newest row. They are sent one by one."""


class Regions(NamedTuple):
    near: Connection
    far: Connection
    numbers: Iterator[int]
    waits_by_key: bool

    def insert(self) -> int:
        n = next(self.numbers)
        with self.far.transaction():
            self.far.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")  # It takes no locks.
            self.far.execute(f"INSERT INTO t VALUES ({n}, {n}, {n}, '[{n}]', ARRAY[{n}])")
        return n


KINDS: dict[str, dict[str, Any]] = {
    "leader": {},
    "non-voting replica": {"nodes_per_region": 2},
    "gateway": {"gateways": 1, "storage_nodes": 1},
    "three full regions": {"witness": False},
    "switched off": {"settings": {"optimizations_off": '["waits_by_key"]'}},
}


@pytest.fixture(
    scope="module", params=[pytest.param(each, marks=pytest.mark.release if KINDS[each] else ()) for each in KINDS]
)
def regions(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Regions]:
    options = KINDS[request.param]
    settings = {"leader_preferred": "n1", "election_ms": "3000", **options.get("settings", {})}
    cluster = LocalCluster.make(tmp_path_factory.mktemp("regions"), **options | {"settings": settings})
    try:
        for node in cluster.nodes:
            cluster.start(node.name)
        cluster.wait_until_ready(["n1", "n2", "n3"])
        cluster.add_non_voters()
        cluster.wait_until_ready([node.name for node in cluster.nodes])
        while cluster.leader() != "n1":
            time.sleep(0.1)
        dsns = {node.region: node.dsn for node in cluster.nodes if node.runs_sql}
        near_dsn, far_dsn = (dsns[cluster.node(name).region] for name in ("n1", "n2"))
        with psycopg.connect(near_dsn, autocommit=True) as near, psycopg.connect(far_dsn, autocommit=True) as far:
            near.execute(SCHEMA)
            cluster.set_wan(dict.fromkeys([(0, 1), (0, 2)], Delay(out_us=1000, back_us=60_000)))
            time.sleep(1)
            yield Regions(near, far, itertools.count(2001), request.param != "switched off")
    finally:
        cluster.stop()
    assert not any("Traceback" in cluster.log(node.name).read_text() for node in cluster.nodes)


def value(connection: Connection, sql: str) -> Any:
    return connection.execute(sql).fetchall()[0][0]


@pytest.mark.parametrize("name", READS)
def test_read(regions: Regions, name: str) -> None:
    near, statements = regions.near, READS[name].split("; ")
    for level in LEVELS:
        with near.transaction():
            near.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
            n = regions.insert()
            cursors = [near.execute(each.format(n=n)) for each in statements]
            assert cursors[-1].fetchall() == [(n,)], level
    for _ in ("prepares", "fast path") if len(statements) == 1 else ():
        n = regions.insert()
        assert near.execute(statements[0].format(n="%(n)s"), {"n": n}, prepare=True).fetchall() == [(n,)]


@pytest.mark.parametrize(
    ("far_sql", "near_sql"),
    [
        ("SELECT setval('s', 500) + 1", "SELECT nextval('s')"),
        ("CREATE VIEW seven AS SELECT 7", "TABLE seven"),
        ("SELECT pg_advisory_lock(1); SELECT false", "SELECT pg_try_advisory_lock(1)"),
        ("SELECT pg_advisory_lock(2); SELECT pg_advisory_unlock(2)", "SELECT pg_try_advisory_lock(2)"),
        ("INSERT INTO child VALUES (1); SELECT pg_current_wal_lsn()", "SELECT least(pg_current_wal_lsn(), '{}')"),
        ("INSERT INTO child VALUES (1) RETURNING txid_current()", "SELECT txid FROM sys.journal WHERE txid = {}"),
    ],
)
def test_state_outside_tables(regions: Regions, far_sql: str, near_sql: str) -> None:
    regions.near.execute("SELECT nextval('s')")
    cursor = [regions.far.execute(each) for each in far_sql.split("; ")][-1]
    expected = cursor.fetchall()[0][0] if cursor.description else 7
    assert value(regions.near, near_sql.format(expected)) == expected


NEXT = "nextval('numbered_id_seq')"
DRAWS = {
    "insert": "INSERT INTO numbered DEFAULT VALUES RETURNING id",
    "query": f"SELECT {NEXT} FROM generate_series(1, 3)",
    "function": "SELECT number(), number()",
    "block": "BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO numbered DEFAULT VALUES RETURNING id; END",
    "savepoint": f"BEGIN; SAVEPOINT a; SELECT {NEXT} FROM generate_series(1, 3); ROLLBACK TO a; END",
    "transaction ID": f"BEGIN; SELECT {NEXT} FROM generate_series(1, 3) WHERE txid_current() > 0; END",
    "cursor": f"BEGIN; DECLARE c CURSOR FOR SELECT {NEXT} FROM generate_series(1, 3); FETCH ALL c; END",
    "many keys": "INSERT INTO numbered (padding) SELECT '' FROM generate_series(1, 1500) RETURNING id",
    "fragments": "INSERT INTO numbered (padding) SELECT repeat('x', 600) FROM generate_series(1, 1500) RETURNING id",
    "forked worker": f"SELECT {NEXT} + 0 * length(upper(repeat('x', 9000000 + g))) FROM generate_series(1, 3) g",
}


@pytest.mark.parametrize("name", DRAWS)
def test_sequence_values_are_in_the_order_of_the_commits(regions: Regions, name: str) -> None:
    """The first rounds take the sequence over and open a shared range. The near region runs first and last."""
    drawn: list[int] = []
    for turn in range(3):
        for connection, sql in [
            (regions.near, DRAWS["insert"]),
            (regions.far, DRAWS[name]),
            (regions.near, DRAWS[name]),
        ]:
            cursors = [connection.execute(each, prepare=turn > 0) for each in sql.split("; ")]
            drawn += [number for each in cursors if each.description for row in each for number in row]
    assert drawn == sorted(set(drawn))


@pytest.mark.parametrize("holder", ["transaction", "cursor", "shown", "exported"])
def test_snapshot_has_the_commit_in_flight_and_no_later_one(regions: Regions, holder: str) -> None:
    near, query = regions.near, "SELECT max(id) FROM t"
    with near.transaction():
        near.execute(f"SET TRANSACTION ISOLATION LEVEL {LEVELS[holder != 'cursor']}")
        n = regions.insert()
        near.execute(f"DECLARE c CURSOR FOR {query}")
        functions = {"shown": "current_setting('boreal.snapshot')", "exported": "pg_export_snapshot()"}
        name = value(near, f"SELECT {functions.get(holder, 1)}")
        regions.insert()
        assert value(near, query) == n + (holder == "cursor")
        assert value(near, "FETCH c") == n
    if holder in functions:
        regions.insert()
        near.execute("SELECT 1")
        near.execute(
            f"BEGIN AS OF SYSTEM TIME {name}"
            if holder == "shown"
            else f"BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '{name}'"
        )
        found = value(near, query)
        near.execute("COMMIT")
        assert found == n


def test_commit_behind_a_large_transaction(regions: Regions) -> None:
    far = regions.far
    far.execute("CREATE TABLE large (filler text)")

    with psycopg.connect(far.info.dsn, autocommit=True) as second, ThreadPoolExecutor(1) as pool:
        other = regions._replace(far=second)
        for delay_seconds in (0.01, 0.03, 0.05, 0.08, 0.11, 0.15):
            far.execute("BEGIN; INSERT INTO large SELECT repeat('x', 1000) FROM generate_series(1, 1000)")
            committed = pool.submit(far.execute, "COMMIT")
            time.sleep(delay_seconds)
            n = other.insert()
            assert regions.near.execute(READS["key"].format(n=n)).fetchall() == [(n,)]
            committed.result()


def test_only_a_read_of_the_written_row_waits_and_the_wait_is_reported(regions: Regions) -> None:
    def waits_ms(n: int) -> dict[str, float]:
        sql = f"EXPLAIN (ANALYZE, FORMAT JSON) SELECT k FROM t WHERE id = {n}"
        return dict(value(regions.near, sql)[0]["Region Waits"])

    regions.near.execute("SET pg_stat_statements.track = top")
    cause = "commit_in_flight" if regions.waits_by_key else "read_barrier"
    while True:  # A slow machine may miss the time in which the commit is in flight.
        n = regions.insert()
        assert not regions.waits_by_key or waits_ms(1)[cause] == 0
        if (waited_ms := waits_ms(n)[cause]) > 1:
            break
    assert value(regions.near, f"SELECT sum({cause}_ms) FROM sys.statements") > waited_ms - 0.01
    lock = "SELECT pg_advisory_xact_lock(99)"
    regions.near.execute(lock)
    assert value(regions.far, f"EXPLAIN (ANALYZE, FORMAT JSON) {lock}")[0]["Region Waits"]["lock"] > 0
    assert regions.near.execute("EXPLAIN ANALYZE SELECT 1").fetchall()[-1][0].startswith("Region Waits: read_barrier=")


@pytest.mark.parametrize(
    ("far_sql", "level", "near_sql"),
    [
        *[("INSERT INTO child VALUES (9)", each, "SELECT FROM t WHERE id = 9 FOR UPDATE") for each in LEVELS * 2],
        *[("SELECT FROM t WHERE id = 8 FOR UPDATE", each, "UPDATE t SET v = NULL WHERE id = 8") for each in LEVELS],
        ("UPDATE t SET v = NULL WHERE id = 1999", "SERIALIZABLE", "INSERT INTO child SELECT min(id) FROM t"),
        ("UPDATE t SET v = NULL WHERE id = 1999", LEVELS[0], "SELECT id || repeat('x', 20000) FROM t FOR UPDATE"),
    ],
)
def test_no_conflict_with_an_earlier_transaction(regions: Regions, far_sql: str, level: str, near_sql: str) -> None:
    regions.far.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {far_sql}; COMMIT")
    with regions.near.transaction():
        regions.near.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
        regions.near.execute(near_sql)


def test_waiting_for_a_commit_does_not_hide_a_conflict_with_it(regions: Regions) -> None:
    near, far, expected = regions.near, regions.far, 0
    near.execute("BEGIN; UPDATE counter SET n = n + 1 WHERE id = 1")
    for connection, sql in (
        (far, "BEGIN ISOLATION LEVEL REPEATABLE READ; UPDATE counter SET n = n + 1; COMMIT"),
        (near, "SELECT sum(n) FROM counter WHERE id > 1; COMMIT"),
    ):
        try:
            connection.execute(sql)
            expected += 1
        except psycopg.errors.SerializationFailure:
            connection.execute("ROLLBACK")
    assert value(near, "SELECT n FROM counter WHERE id = 1") == expected > 0
