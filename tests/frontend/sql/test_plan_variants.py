"""Goal: a plan chosen for particular parameter values is correct for all values, and replanning is rare.

Method: each statement runs with every value of a list, in order and in one session, so it uses the plans that earlier
values left in the cache. Rows and SQLSTATEs are compared with PostgreSQL's. The tables are large enough for their
indexes to be used; EXPLAIN confirms this for the cross-type comparisons.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from pathlib import Path
from typing import Any

import psycopg
import pytest

from frontend.services.jobs.auto_analyze import AutoAnalyze
from frontend.services.plans import plan_variants
from frontend.sql.binder import bind
from frontend.sql.parser.statements import parse
from frontend.sql.planner.optimizer import plan
from frontend.sql.system_catalog import registry
from storage.catalog.dependencies import RecordingCatalog
from storage.catalog.objects import Table
from tests.frontend.sql.engine import Engine
from tests.frontend.sql.oracle_catalog import read_catalog
from tests.oracle import Oracle
from tests.server import Server

pytestmark = pytest.mark.xdist_group("plan_variants")  # create the tables only once

Connections = tuple[psycopg.Connection[Any], psycopg.Connection[Any]]

SCHEMA = r"""
CREATE TABLE times (id int PRIMARY KEY, d date, ts timestamp, tz timestamptz);
INSERT INTO times SELECT 200 * place + step, day::date + step / 40, day::timestamp + step * interval '30 min',
    (day || ' 00:00+00')::timestamptz + step * interval '30 min'
    FROM unnest('{2021-03-14,2021-11-07,2018-11-04,2011-12-30}'::text[]) WITH ORDINALITY days (day, place),
    generate_series(-60, 60) step;
INSERT INTO times VALUES (1, 'infinity', 'infinity', 'infinity'), (2, '-infinity', '-infinity', '-infinity'),
    (3, '5874897-12-31', '294276-12-31 23:59:59', '294276-12-31 23:59:59+00'),
    (4, '4714-11-24 BC', '4714-11-24 00:00 BC', '4714-11-24 00:00+00 BC');
INSERT INTO times (id) SELECT generate_series(1001, 5000);
CREATE INDEX ON times (d); CREATE INDEX ON times (ts DESC); CREATE INDEX ON times (tz);
CREATE TABLE item (id int PRIMARY KEY, a smallint, b int, word text, f real, state text, doc jsonb);
INSERT INTO item SELECT g, nullif(g % 7, 6), nullif(g % 311, 5), 'w' || g, g / 10.0,
    CASE g % 200 WHEN 0 THEN 'open' WHEN 1 THEN 'held' ELSE 'done' END, jsonb_build_object('x', g % 500, 'y', g % 501)
    FROM generate_series(1, 2000) g;
INSERT INTO item (id, word, f) VALUES (-1, '', 'NaN'), (-2, 'w%', 'Infinity'), (-3, 'w_1', '-0'), (-4, 'w\', 0.1),
    (-5, chr(1114111) || 'a', NULL), (-6, chr(55295) || 'a', NULL), (-7, chr(57344), NULL), (-8, 'W1', NULL);
CREATE INDEX ON item (a, b); CREATE INDEX ON item (b DESC, a DESC); CREATE INDEX ON item (word);
CREATE INDEX ON item (f);
CREATE INDEX ON item ((doc ->> 'x')); CREATE INDEX ON item (id) WHERE state = 'open';
CREATE INDEX ON item (id) WHERE state IN ('held', 'lost'); CREATE INDEX ON item (id) WHERE NOT (id <= 1990);
CREATE VIEW visible WITH (security_barrier) AS SELECT * FROM item WHERE id IN (SELECT 1) OR id % 2 = 0;
CREATE SEQUENCE calls;
ANALYZE times; ANALYZE item
"""


@pytest.fixture(scope="module")
def sides(boreal: Server, oracle: Oracle) -> Iterator[Connections]:
    with boreal.connect() as ours, psycopg.connect(oracle.dsn, autocommit=True) as theirs:
        for connection in (ours, theirs):
            for statement in ("CREATE SCHEMA variants", "SET search_path = variants", *SCHEMA.split(";")):
                connection.execute(statement.encode())
        yield ours, theirs
        for connection in (ours, theirs):
            connection.execute("DROP SCHEMA variants CASCADE")


def answer(connection: psycopg.Connection[Any], text: str, *values: object) -> object:
    """Return a statement's rows as text, or its SQLSTATE."""
    encoded = [None if value is None else str(value).encode() for value in values]
    result = connection.pgconn.exec_params(text.encode(), encoded)
    rows = [[result.get_value(row, place) for place in range(result.nfields)] for row in range(result.ntuples)]
    return result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) or rows


_INFINITE = ("infinity", "-infinity", None)
_LOCAL = ("2021-03-14 02:30", "2021-03-14 03:00", "2021-11-07 01:30", "2018-11-04 00:00", "2011-12-30 12:00")
_INSTANTS = ("2021-03-14 07:00", "2021-03-14 07:30", "2021-11-07 05:30", "2021-11-07 06:00", "2018-11-04 03:00")
TIMES = {
    "date": ("2021-03-14", "2018-11-04", "2011-12-30", "2011-12-31", "5874897-12-31", "4714-11-24 BC", *_INFINITE),
    "timestamp": (*_LOCAL, "294276-12-31 23:59:59", "4714-11-24 00:00 BC", *_INFINITE),
    "timestamptz": (*[f"{text}+00" for text in (*_INSTANTS, "2011-12-30 10:00", "294276-12-31 23:59:59")], *_INFINITE),
}
COLUMNS = {"date": "d", "timestamp": "ts", "timestamptz": "tz"}


@pytest.mark.parametrize("zone", ["America/New_York", "America/Sao_Paulo", "Pacific/Apia"])
@pytest.mark.parametrize(("key", "kind"), [pair for pair in product(TIMES, TIMES) if pair[0] != pair[1]])
def test_cross_type_date_and_time_comparisons(sides: Connections, zone: str, key: str, kind: str) -> None:
    ours, theirs = sides
    for connection in sides:
        connection.execute(f"SET TIME ZONE '{zone}'".encode())
    # PostgreSQL's index scans miss rows in an hour skipped by a time zone change, so compare with its sequential scan.
    theirs.execute("SET enable_indexscan = off; SET enable_bitmapscan = off")
    for operator in ("=", "<", "<=", ">", ">="):
        text = f"SELECT count(*), sum(id) FROM times WHERE {COLUMNS[key]} {operator} $1::{kind}"
        assert "Index Cond" in str(answer(ours, f"EXPLAIN {text}", TIMES[kind][0]))
        for value in TIMES[kind]:
            assert answer(ours, text, value) == answer(theirs, text, value), (operator, value)
    theirs.execute("RESET enable_indexscan; RESET enable_bitmapscan")


def pairs(*values: object) -> list[tuple[object, ...]]:
    return list(product(values, values))


def singles(*values: object) -> list[tuple[object, ...]]:
    return [(value,) for value in values]


IDS = "SELECT count(*), sum(id) FROM item WHERE "
PREFIXES = ("w12", "", "w", "w%", "w\\", "W", "x", chr(0x10FFFF), chr(0xD7FF), None)
CASES = {
    IDS + "$1::int IS NULL OR b = $1": singles(3, None, 4, None),
    IDS + "NOT ($1::bool AND b > 3) AND ($2::bool OR a = 1)": pairs(True, False, None),
    IDS + "b = coalesce($1, b)": singles(None, 3),
    IDS + "CASE WHEN $1 = 0 THEN b = 1 WHEN 10 / $1 > 2 THEN b = 2 END": singles(0, 1, 10, None, 0),
    IDS + "$1 = 0 OR id < 100 / $1": singles(5, 0, 50),
    IDS + "id < 100 / $1 AND b > 300": singles(5, 0, 50),
    IDS + "word LIKE $1": singles("w12%", "%2", "w1_", "w\\%", "w\\_%", "w\\\\", "w12", "", "_12", None, "w19%9"),
    IDS + "word ~ $1": singles("^w12", "^w12*", "^w12?3", "^w12|3$", "^w12{0}", "w12", "^", "^w12(?#)*", "^w[", None),
    IDS + "word ^@ $1": singles(*PREFIXES),
    IDS + "f = $1::float8": singles(0.1, 0.5, "NaN", 0, 1e300, "Infinity"),
    IDS + "f > $1::float8": singles(199.9, "NaN", 1e300, "Infinity"),
    IDS + "f <= $1::float8": singles(0.1, 0, -1e300),
    IDS + "(a, b) > ($1::bigint, $2::bigint)": pairs(5, 300, None, -(2**40), 2**40),
    IDS + "(b, a) <= ($1::bigint, $2::bigint)": pairs(3, 0, None, -(2**40), 2**40),
    IDS + "a IN (1, $1) AND b BETWEEN 3 AND $2": pairs(1, 4, None),
    IDS + "a IN (1, $1) AND b = $2::bigint": pairs(4, None, 2**40),
    IDS + "id > $1 AND id > $2": pairs(3, 1990, None),
    IDS + "doc ->> $1 = '7'": singles("x", "y", None, "x"),
    IDS + "state = $1": singles("open", "done", "held", "lost", None, "open"),
    IDS + "state IN ($1, $2)": pairs("held", "lost", "open", None),
    IDS + "state IN ($1, $2, $3, $4, $5, $6, $7, $8)": [
        (*[first] * 7, last) for first, last in pairs("held", "lost", "open", None)
    ],
    IDS + "state = ANY ($1)": singles("{held,lost}", "{{held},{open}}", "{open}", "{}", None, "{open,NULL}", "{done}"),
    IDS + "id = ANY ($1::int8[])": singles("{1991,1995}", "{1991,1990}", "{1992}", "{3}"),
    IDS + "state <> $1": singles("open", "held"),
    IDS + "id >= $1": singles(1995, 1991, 1990, 3),
    IDS + "id > $1": singles(1995, 1990, 1989),
    "SELECT a, b FROM item WHERE a = ANY ($1) ORDER BY a DESC, b DESC LIMIT 9": singles("{1,4,NULL,2,4}", "{}", None),
    "SELECT b FROM item WHERE b IN ($1, $2) ORDER BY b LIMIT 9": pairs(9, 3, None),
    "SELECT min(b), max(b), min(word), max(f) FROM item WHERE id < $1": singles(3000, -100, 0, None),
    "SELECT min(id), max(id) FROM item WHERE random() < $1": singles(2, -1),
    "SELECT id FROM item UNION ALL SELECT id FROM times ORDER BY 1 LIMIT $1 OFFSET $2": pairs(3, 0, -1, None),
    "SELECT id, lead(id, $1) OVER (ORDER BY id) FROM item ORDER BY id LIMIT $2": pairs(3, 0, -1, None),
    "SELECT count(*) FROM (SELECT dense_rank() OVER (ORDER BY b) r FROM item) s WHERE r <= $1": singles(
        3, 0, None, 400
    ),
    "SELECT count(*), sum(id) FROM visible WHERE id > 2000 - $1": singles(10, None, 5000),
}


@pytest.mark.parametrize("text", CASES)
def test_one_statement_with_many_values(sides: Connections, text: str) -> None:
    ours, theirs = sides
    for values in CASES[text]:
        assert answer(ours, text, *values) == answer(theirs, text, *values), values


def test_a_long_array_is_not_looked_up_for_each_outer_row(sides: Connections) -> None:
    def is_looked_up(length: int) -> bool:
        text = "EXPLAIN SELECT i.id FROM times t JOIN item i ON i.b = t.id WHERE t.id < 4 AND i.a = ANY (%s::int2[])"
        lines = sides[0].execute(text, [[*range(length)]]).fetchall()
        return any("Index Cond" in line and "ANY" in line for (line,) in lines)

    assert is_looked_up(2)
    assert not is_looked_up(1000)


def test_an_error_does_not_reveal_a_hidden_row(sides: Connections) -> None:
    text = "SELECT id FROM visible WHERE word = $1 AND f > 1 / (pg_backend_pid() * 0)"
    assert answer(sides[0], text, "w3") == answer(sides[0], text, "absent") == answer(sides[1], text, "absent")


@pytest.mark.parametrize(
    "text",
    [
        IDS + "id > nextval('calls') + $1",
        IDS + "nextval('calls') < $1 OR b = 3",
        IDS + "nextval('calls') < $1",
        "SELECT id FROM item UNION ALL SELECT nextval('calls') FROM item ORDER BY 1 LIMIT $1",
        "SELECT id FROM item UNION ALL SELECT id FROM times ORDER BY 1 LIMIT nextval('calls') + $1",
    ],
)
def test_volatile_functions_are_called_as_often_as_in_postgresql(sides: Connections, text: str) -> None:
    counts = []
    for connection in sides:
        connection.execute("SELECT setval('calls', 1)")
        assert isinstance(answer(connection, text, 3), list)
        counts.append(answer(connection, "SELECT currval('calls')"))
    assert counts[0] == counts[1]


def test_few_plans_serve_all_values(oracle: Oracle, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with psycopg.connect(oracle.dsn) as connection:
        connection.execute("CREATE TABLE probed (id int PRIMARY KEY, n int); CREATE INDEX ON probed (n)")
        engine = Engine(tmp_path / "view", read_catalog(connection))
        connection.rollback()
    engine.run("INSERT INTO probed SELECT g, g FROM generate_series(1, 2000) g")
    (table,) = [item for item in engine.catalog.objects.values() if isinstance(item, Table) and item.name == "probed"]
    for _ in AutoAnalyze(engine.view, engine.statistics, lambda step: None).analyze([table]):
        pass
    plans = []

    def counted(*arguments: Any) -> Any:
        plans.append(plan(*arguments))
        return plans[-1]

    monkeypatch.setattr(plan_variants, "plan", counted)

    def planned(text: str) -> Any:
        with RecordingCatalog(engine.catalog) as catalog:
            bound = bind(parse(text)[0].statement, catalog, ("public",), (), registry, engine.context)
            return plan_variants.plan_statement(bound, catalog, engine.statistics)

    engine.begin()
    below = planned("SELECT count(*) FROM probed WHERE n <= $1")
    for value in range(0, 2000, 7):
        assert below.compiled.run_inline(engine.state([value])) == [(value,)]
    assert 2 <= len(plans) <= 7  # the generic plan, and one for each power of four up to 2,000 rows
    assert planned("SELECT n FROM probed WHERE id = $1 AND n > $2").choose is None


@pytest.mark.parametrize("guess", ["w7", "absent"])
def test_set_config_does_not_reveal_hidden_rows(sides: Connections, guess: str) -> None:
    # The view hides the row with 'w7'. PostgreSQL raises 22P02 only for that guess, so it cannot be the reference here.
    ours = sides[0]
    ours.execute("SET test.bound = '0'")
    text = (
        "SELECT set_config('test.bound', 'no number', false) FROM visible"
        " WHERE (b = 2 AND id < 9 OR word = %s) AND a > current_setting('test.bound')::int"
    )
    assert ours.execute(text, [guess]).fetchall() == [("no number",)]


def test_a_limit_makes_a_full_scan_more_expensive(sides: Connections) -> None:
    query = "SELECT word FROM item WHERE f < {}::real {}"
    for bound, limit, scan in ((50, "", "Seq Scan"), (50, "LIMIT 900", "Index Scan"), (190, "LIMIT 3000", "Seq Scan")):
        text = query.format(bound, limit)
        assert scan in str(answer(sides[0], f"EXPLAIN {text}"))
        ours, theirs = [sorted(side.execute(text.encode())) for side in sides]
        assert ours == theirs
