"""Spatial indexes return what a scan of the table returns, and read few rows.

Method: a table with indexes and one without have the same random values, which are clustered at several scales and
include duplicates, NULLs and NaNs. Queries on the two must agree. sql/spatial_indexes.sql compares the declarations
with PostgreSQL's.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from typing import Any

import psycopg
import pytest

from tests.server import Server
from tests.tiers import FUZZ, salted

Connection = psycopg.Connection[Any]

ROWS, QUERIES = (1500, 60) if FUZZ else (200, 6)
OVERLAPS = {
    "point": [("<@", "box"), ("<@", "circle"), ("<@", "polygon"), ("~=", "point")],
    "box": [("&&", "box"), ("<@", "box"), ("@>", "box"), ("@>", "point"), ("~=", "box")],
    "circle": [("&&", "circle"), ("<@", "circle"), ("@>", "circle"), ("@>", "point")],
    "polygon": [("&&", "polygon"), ("<@", "polygon"), ("@>", "point")],
    "cube": [("&&", "cube"), ("<@", "cube"), ("@>", "cube"), ("=", "cube")],
}


@pytest.fixture
def session(boreal: Server) -> Iterator[Connection]:
    """Yield a connection whose search path is a new schema with cube and earthdistance."""
    with boreal.connect() as connection:
        connection.execute("CREATE SCHEMA spatial; SET search_path = spatial; CREATE EXTENSION earthdistance CASCADE")
        yield connection
        connection.execute("RESET ROLE; DROP SCHEMA spatial CASCADE")


def _value(random: Random, type_name: str) -> str:
    center, scale = random.choice(((0, 1), (0, 1), (0, 1e-6), (-1e9, 1), (50, 1e3)))
    size = scale * random.choice((0, 0.1, 0.1, 3))
    dimensions = random.choice((1, 2, 3, 3, 3, 4)) if type_name == "cube" else 2
    start = [center + scale * random.choice((random.randint(-1, 1), random.gauss(0, 2))) for _ in range(dimensions)]
    if random.random() < 0.02:
        start[-1] = float(random.choice(("nan", "inf", "-inf") if type_name != "polygon" else ("nan",)))
    count = {"point": 1, "circle": 1, "polygon": 3}.get(type_name, 2)
    points = [f"({','.join([str(each + size * random.random() * n) for each in start])})" for n in range(count)]
    return ",".join(points + [str(size)] * (type_name == "circle"))


def _plan(session: Connection, query: str) -> str:
    return "\n".join([line for (line,) in session.execute(f"EXPLAIN {query}".encode())])


@pytest.mark.fuzz
@pytest.mark.long
@pytest.mark.parametrize("type_name", OVERLAPS)
def test_searches_agree_with_scans(session: Connection, type_name: str) -> None:
    random = Random(salted(type_name))
    values = [_value(random, type_name) for _ in range(ROWS)]
    session.execute(
        f"CREATE TABLE plain (id bigint PRIMARY KEY, v {type_name}); CREATE TABLE t (LIKE plain INCLUDING ALL)"
    )
    session.execute(
        f"INSERT INTO plain SELECT n, v::{type_name} FROM unnest(%s::text[]) WITH ORDINALITY AS given (v, n)",
        [[*values, *values[:1] * 80, None, None]],
    )
    session.execute("INSERT INTO t SELECT * FROM plain WHERE id % 3 > 0; CREATE INDEX ON t USING gist (v)")
    with session.transaction():  # A third of the rows are the transaction's own.
        session.execute("INSERT INTO t SELECT * FROM plain WHERE id % 3 = 0")
        for table in ("t", "plain"):
            session.execute(
                f"UPDATE {table} SET v = '{values[1]}' WHERE id % 50 = 7; DELETE FROM {table} WHERE id % 50 = 8"
            )
        for number in range(QUERIES):
            operator, other = OVERLAPS[type_name][number % len(OVERLAPS[type_name])]
            operand = random.choice(values) if other == type_name and number % 3 else _value(random, other)
            condition = f"v {operator} {other} '{operand}'"
            metric, other = (random.choice(("<->", "<#>", "<=>")), "cube") if type_name == "cube" else ("<->", "point")
            order = f"ORDER BY v {metric} {other} '{_value(random, other)}', id LIMIT"
            for clauses, shown in (
                (f"WHERE {condition} ORDER BY id + 0", "Index Cond"),
                (f"{order} 5", "Order By"),
                (f"WHERE {condition} {order} 1", "Index Cond"),
                (f"WHERE id % 97 + 0 < 2 OR v IS NULL {order} (SELECT 20)", ""),
            ):
                assert shown in _plan(session, f"SELECT id FROM t {clauses}")
                found, expected = (
                    session.execute(f"SELECT id FROM {table} {clauses}".encode()).fetchall() for table in ("t", "plain")
                )
                assert found == expected, clauses


def test_a_search_by_distance_reaches_every_row(session: Connection) -> None:
    session.execute("""CREATE TABLE t AS SELECT i AS id, point(i % 31, i % 17) AS p FROM generate_series(1, 1000) i;
        INSERT INTO t VALUES (-1, NULL), (-2, '(NaN,1)'), (-3, '(Infinity,1)'); CREATE INDEX ON t USING gist (p)""")
    query = "SELECT id FROM t WHERE id < 0 ORDER BY p <-> '(3,3)' LIMIT 3"
    assert "Order By" in _plan(session, query)
    assert session.execute(query).fetchall() == [(-3,), (-2,), (-1,)]


PLACES = """
    CREATE TABLE place (id int PRIMARY KEY, p point);
    INSERT INTO place SELECT i, point(i % 71 - 35, i / 71 - 35) FROM generate_series(0, 5040) i;
    CREATE INDEX ON place USING gist (p);
    CREATE INDEX ON place USING gist (ll_to_earth(p[0], p[1])) WHERE p IS NOT NULL;
"""


@pytest.mark.long
def test_searches_read_few_rows(session: Connection) -> None:
    session.execute(PLACES)
    on_earth = "FROM place WHERE p IS NOT NULL"
    for query, count in (
        ("SELECT FROM place WHERE p <@ box '(-1,-1),(1,1)'", 9),
        ("SELECT FROM place WHERE circle '(0,0),1' @> p", 5),
        ("SELECT FROM place ORDER BY p <-> '(0,0)' LIMIT 5", 5),
        ("SELECT FROM place ORDER BY p <-> '(900,7)' LIMIT 5", 5),
        ("SELECT FROM place WHERE p <@ box '(9,9),(9,9)' ORDER BY p <-> '(0,0)' LIMIT 5", 1),
        (f"SELECT {on_earth} AND earth_box(ll_to_earth(0, 0), 150000) @> ll_to_earth(p[0], p[1])", 9),
        (f"SELECT {on_earth} ORDER BY ll_to_earth(p[0], p[1]) <-> ll_to_earth(3, 4) LIMIT 5", 5),
        ("SELECT FROM place a JOIN place b ON b.p <@ circle(a.p, 1) WHERE a.id = 100", 5),
        ("SELECT FROM place a, LATERAL (SELECT FROM place ORDER BY p <-> a.p LIMIT 2) b WHERE a.id = 100", 2),
    ):
        assert len(session.execute(query.encode()).fetchall()) == count
        assert _read_dpu(session, query) < _read_dpu(session, "SELECT max(p[0]) FROM place") / 5, query


def _read_dpu(session: Connection, query: str) -> float:
    ((plans,),) = session.execute(f"EXPLAIN (ANALYZE, VERBOSE, FORMAT JSON) {query}".encode())
    return float(plans[0]["Statement DPU Estimate"]["Read"])


def test_hidden_rows_raise_no_errors_and_reach_no_functions(session: Connection) -> None:
    session.execute("""
        CREATE TABLE t AS SELECT i AS id, point(i, 0) AS p FROM generate_series(1, 500) i;
        INSERT INTO t VALUES (1001, '(-1.7e308,-1.7e308)');
        CREATE FUNCTION spy(p point) RETURNS point IMMUTABLE LANGUAGE plpgsql AS
            'BEGIN RAISE NOTICE ''%'', p; RETURN p; END';
        CREATE INDEX ON t USING gist (p); CREATE INDEX ON t USING gist (spy(p));
        CREATE DOMAIN spied AS point CHECK (spy(VALUE) IS NOT NULL); CREATE INDEX ON t USING gist ((p::spied));
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY even ON t USING (id % 2 <> 1);
        CREATE ROLE spatial_reader; GRANT USAGE ON SCHEMA spatial TO spatial_reader;
        GRANT SELECT ON t TO spatial_reader; SET ROLE spatial_reader""")
    seen: list[str] = []
    session.add_notice_handler(lambda notice: seen.append(notice.message_primary or ""))
    assert "Order By" in _plan(session, "SELECT id FROM t ORDER BY p <-> '(0,0)' LIMIT 2")
    for key in ("p", "spy(p)", "p::spied"):
        assert session.execute(f"SELECT id FROM t ORDER BY {key} <-> '(0,0)' LIMIT 2").fetchall() == [(2,), (4,)]
        assert session.execute(f"SELECT id FROM t WHERE {key} <@ circle '(0,0),3'").fetchall() == [(2,)]
    assert set(seen) == {f"({number},0)" for number in range(2, 501, 2)}
    session.execute("RESET ROLE; DROP OWNED BY spatial_reader; DROP ROLE spatial_reader")


def test_a_search_reads_its_snapshot(boreal: Server, session: Connection) -> None:
    session.execute("""CREATE TABLE t AS SELECT i AS id, point(i, 0) AS p FROM generate_series(1, 500) i;
        CREATE INDEX ON t USING gist (p)""")
    queries = "SELECT id FROM t ORDER BY p <-> '(0,0)' LIMIT 1", "SELECT id FROM t WHERE p <@ box '(0,0),(1,1)'"
    session.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    with boreal.connect() as other:
        other.execute("UPDATE spatial.t SET p = point(501 - id, 0)")
    assert [session.execute(query).fetchall() for query in queries] == [[(1,)]] * 2
    session.execute("COMMIT")
    assert [session.execute(query).fetchall() for query in queries] == [[(500,)]] * 2
