"""Long VALUES lists, which are parsed without building a syntax tree, behave as in PostgreSQL.

Goal: results, errors and error positions are the same. Method: statements with many rows run on both servers, and the
responses and resulting table contents must be equal. Each case also calls `read` directly to check which parser handles
it, so that no case accidentally exercises only the regular parser.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime
from decimal import Decimal
from itertools import zip_longest
from uuid import UUID

import psycopg
import pytest
from psycopg.pq import DiagnosticField
from psycopg.types.json import Jsonb

from frontend.sql.parser import bulk_values
from frontend.sql.parser.bulk_values import Column, read
from frontend.types import oids
from tests.compat.differential import Query, Side
from tests.oracle import Oracle
from tests.server import Server

ROWS = 60

SCHEMA = """
CREATE TYPE mood AS ENUM ('sad', 'happy');
CREATE DOMAIN small AS int CHECK (VALUE < 1000);
CREATE TABLE p (id int PRIMARY KEY, name text);
INSERT INTO p SELECT i, 'p' || i FROM generate_series(0, 99) i;
CREATE TABLE t (id bigserial PRIMARY KEY, n int, b bigint, f float8, d numeric(8, 2), s varchar(12), w text, \
ok boolean, day date,
    at timestamptz, j jsonb, u uuid, a int[], m mood, x small, y bytea, i interval, \
g int GENERATED ALWAYS AS (n * 2) STORED);
CREATE TABLE c (id int UNIQUE, p int REFERENCES p, n int NOT NULL DEFAULT 7 CHECK (n < 100), w text);
"""

Row = Callable[[int], str]

# Each case is (text before the rows, function that builds row i, text after the rows).
LITERAL: dict[str, tuple[str, Row, str]] = {
    "strings": (
        "INSERT INTO t (n, b, f, d, s, w, ok, day, at, j, u, a, m, x, y, i) VALUES",
        lambda i: (
            f"('{i}', '-{i}', '{i}.5', '{i}.125', 'x{i}  ', 'it''s {i}', 'yes', '2024-02-{1 + i % 28}', '2024-02-01 "
            f"10:00:0{i % 10}+02', '{{\"a\": {i}}}', "
            f"'00000000-0000-0000-0000-0000000000{i:02}', '{{{i},null}}', 'sad', '{i}', '\\x{i:02}', '{i} days')"
        ),
        "",
    ),
    "numbers, NULL, TRUE": (
        "INSERT INTO t (n, b, f, d, s, w, ok) VALUES ",
        lambda i: (
            f"({i}, {-i if i % 2 else 'NULL'}, {i}.5e-1, {i if i % 3 else '1.005'}, {i}, -0{i}.50, "
            f"{('TRUE', 'false', 'null')[i % 3]})"
        ),
        " RETURNING *",
    ),
    "casts and escapes": (
        "insert into t(day, at, d, w, j, a, m) values",
        lambda i: (
            f"({'NULL' if i % 4 else chr(39) + '2024-01-01' + chr(39) + '::date'}, '2024-01-01 "
            f"00:00:00+00'::timestamp with time zone, {i}.255::numeric(5, 2), "
            f"E'a\\n\\'{i}', '[{i}]'::jsonb, '{{1,2}}'::int4[], 'happy'::mood)"
        ),
        " returning n, day, at, d, w, j, a, m",
    ),
    "defaults": ("INSERT INTO t VALUES", lambda i: f"(DEFAULT, {i})", " RETURNING id, n, g"),
    "nothing but defaults": ("INSERT INTO t (id, n) VALUES", lambda i: "(DEFAULT, default)", " RETURNING id, n"),
    "large numbers": (
        "INSERT INTO t (b, d, f) VALUES",
        lambda i: f"({i * 10**16}, {i}e-1, {i}{'0' * 20})",
        " RETURNING b, d, f",
    ),
    "the least numbers": (
        "VALUES",
        lambda i: f"({-(2**31) + i % 2}, {-(2**63) + i % 2}, {i - 1}, {2**63 if i else 1})",
        "",
    ),
    "foreign keys": ("INSERT INTO c (id, p, w) VALUES", lambda i: f"({i}, {i}, 'w')", " RETURNING id, n"),
    "ON CONFLICT": (
        "INSERT INTO c VALUES",
        lambda i: f"({i + 30}, {i}, 8, 'v{i}')",
        " ON CONFLICT (id) DO UPDATE SET w = excluded.w || c.w, n = 9 RETURNING *, xmax = 0",
    ),
    "a table in FROM": (
        "UPDATE c SET w = v.w FROM (VALUES",
        lambda i: f"({i}, 'new{i}')",
        ") AS v (id, w) WHERE v.id = c.id AND v.id % 7 = 3 RETURNING c.id, v.w",
    ),
    "a query": (
        "SELECT count(*), sum(column1), max(column2), min(column3) FROM (VALUES",
        lambda i: f"({i}, '{i}', {i}.5)",
        ") v",
    ),
    "WITH": (
        "WITH v (id, w) AS (VALUES",
        lambda i: f"({i}, 'a')",
        ") INSERT INTO c (id, w) SELECT id + 1000, w FROM v",
    ),
    "IN": ("SELECT id FROM p WHERE id IN (VALUES", lambda i: f"({i * 2})", ") ORDER BY id"),
    "the order of VALUES": ("VALUES", lambda i: f"({i % 7}, 'r{i}')", " ORDER BY 1, column2 DESC LIMIT 20"),
    "SQLAlchemy's sentinel": (
        "INSERT INTO t (w, n) SELECT p0::VARCHAR, p1::INTEGER FROM (VALUES",
        lambda i: f"('w{i}', {i}, {i})",
        ") AS imp_sen(p0, p1, sen_counter) ORDER BY sen_counter RETURNING n, id > 0 AS is_new",
    ),
    "a date that is none": ("INSERT INTO t (n, day) VALUES", lambda i: f"({i}, '2024-02-{i + 1}')", ""),
    "a number out of range": ("INSERT INTO t (n) VALUES", lambda i: f"({i * 10**8})", ""),
    "a text out of range": ("INSERT INTO t (n) VALUES", lambda i: f"('{i * 10**8}')", ""),
    "too long": ("INSERT INTO t (n, s) VALUES", lambda i: f"({i}, '{'x' * i}')", ""),
    "the type before the constraint": (
        "INSERT INTO c (id, n, p) VALUES",
        lambda i: f"({i}, {i * 3}, {'NULL' if i < 50 else 10**10})",
        "",
    ),
    "another type": ("INSERT INTO t (ok) VALUES", lambda i: f"({i})", ""),
    "CHECK": ("INSERT INTO c (id, n) VALUES", lambda i: f"({i + 500}, {i * 2})", ""),
    "NOT NULL": ("INSERT INTO c (id, n) VALUES", lambda i: f"({i + 500}, {'NULL' if i == 40 else i})", ""),
    "a duplicate": ("INSERT INTO c (id) VALUES", lambda i: f"({i % 50 + 500})", ""),
    "a missing parent": ("INSERT INTO c (id, p) VALUES", lambda i: f"({i + 500}, {i + 50})", ""),
    "a domain": ("INSERT INTO t (x) VALUES", lambda i: f"({i * 20})", ""),
    "a generated column": ("INSERT INTO t (n, g) VALUES", lambda i: f"({i}, {i})", ""),
    "more values than columns": ("INSERT INTO c (id) VALUES", lambda i: f"({i}, {i})", ""),
    "no such column": ("INSERT INTO c (id, z) VALUES", lambda i: f"({i}, {i})", ""),
    "no such table": ("INSERT INTO z VALUES", lambda i: f"({i}, {i})", ""),
    "a wrong word at the end": ("INSERT INTO c (id) VALUES", lambda i: f"({i + 700})", " RETURNING id id id"),
    "a comment between two rows": (
        "INSERT INTO t (n) VALUES",
        lambda i: f"({i}){' /* half */' if i == 40 else ''}",
        " RETURNING n",
    ),
    "no expression": ("SELECT 'VALUES", lambda i: f"({i})", "'"),
}

# These statements fall back to the regular parser.
ORDINARY: dict[str, tuple[str, Row, str]] = {
    "rows of different length": ("INSERT INTO t (n, b) VALUES", lambda i: f"({i}{', 1' if i != 50 else ''})", ""),
    "several kinds": (
        "INSERT INTO t (n, w) VALUES",
        lambda i: f"({i if i % 2 else repr(str(i))}, 'a')",
        " RETURNING n, w",
    ),
    "comments": ("INSERT INTO t (n) VALUES", lambda i: f"({i} /* , */)", " RETURNING n"),
    "strings that go on": ("INSERT INTO t (w) VALUES", lambda i: f"('a'\n'{i}')", " RETURNING w"),
    "an escape that is none": ("INSERT INTO t (w) VALUES", lambda i: f"(E'\\u{i:03}')", ""),
    "junk behind a number": ("INSERT INTO t (n) VALUES", lambda i: f"({i}{'a' if i == 30 else ''})", ""),
    "a parameter": ("INSERT INTO t (n) VALUES", lambda i: f"({i})", " RETURNING n + $1"),
}

EXPRESSIONS: dict[str, tuple[str, Row, str]] = {
    "functions and operators": (
        "INSERT INTO t (n, w, at, d, a, j, b) VALUES",
        lambda i: (
            f"({i} + 1, lower('X{i}') || '-' || md5('{i}'), '2024-01-01'::timestamptz + interval '{i} days', "
            f"round({i}.255, 2), array[{i}, 2], "
            f"json_build_object('a', {i})::jsonb, abs({-i if i % 2 else i}))"
        ),
        " RETURNING *",
    ),
    "nothing but functions": ("INSERT INTO t (id, f) VALUES", lambda i: "(DEFAULT, pi())", " RETURNING id, f"),
    "the same time in all rows": (
        "INSERT INTO t (n, ok, day) VALUES",
        lambda i: f"({i}, CURRENT_TIMESTAMP = now(), CURRENT_DATE)",
        " RETURNING *",
    ),
    "NULLs, values and an expression mixed": (
        "INSERT INTO t (n, w, ok, d, s) VALUES",
        lambda i: (
            f"( {-i if i % 3 else 'NULL'} , {'null' if i % 2 else chr(39) + 'a' + chr(39)},"
            f"{('TRUE', 'false', 'null')[i % 3]}, {i % 4}.5 , upper('s'))"
        ),
        " RETURNING *",
    ),
    "volatile functions": (
        "INSERT INTO c (id, n) VALUES",
        lambda i: f"(nextval('t_id_seq') + {i} * 100, (random() * 0)::int)",
        " RETURNING id, n",
    ),
    "CASE, COALESCE, IN": (
        "INSERT INTO t (n, w) VALUES",
        lambda i: (
            f"(coalesce(null, {i}), case when {i} in (1, {i % 5}, 7) then 'one' when {i} > 30 then 'many{i}' else "
            "'few' end)"
        ),
        " RETURNING n, w",
    ),
    "a query over it": (
        "SELECT column1 / 2, pg_typeof(column2), column2, pg_typeof(column1) FROM (VALUES",
        lambda i: f"({i} * 3, {i}.5 * 2)",
        ") v ORDER BY 1, 3",
    ),
    "typed strings": (
        "INSERT INTO t (day, at, i) VALUES",
        lambda i: (
            f"(date '2024-01-{1 + i % 28:02}' + 1, timestamptz '2024-01-01 {i % 24}:00+00', INTERVAL '{i} h' * 2)"
        ),
        " RETURNING day, at, i",
    ),
    "intervals whose fields give a number its unit": (
        "INSERT INTO t (i, at) VALUES",
        lambda i: f"('{i}'::interval hour, timestamp '2020-01-01' + cast('{i}' AS interval day))",
        " RETURNING i, at",
    ),
    "interval '1' day": ("VALUES", lambda i: f"(interval '{i}' day, interval '00:{i:02}' minute to second)", ""),
    "an error in one row": ("INSERT INTO t (n) VALUES", lambda i: f"(100 / ({i} - 40))", ""),
    "an overflow in one row": ("INSERT INTO t (n) VALUES", lambda i: f"({i * 36_000_000} * 2)", ""),
    "a string that is no number": ("INSERT INTO t (n) VALUES", lambda i: f"(1 + '{i if i < 50 else 'x'}')", ""),
    "a constraint": ("INSERT INTO c (id, n) VALUES", lambda i: f"({i} + 500, {i} * 2)", ""),
    "no such function": ("INSERT INTO t (w) VALUES", lambda i: f"(lowwer('{i}'))", ""),
    "ON CONFLICT": (
        "INSERT INTO c VALUES",
        lambda i: f"({i} + 30, {i}, 8, lower('V{i}'))",
        " ON CONFLICT (id) DO UPDATE SET w = excluded.w || c.w, n = 9 RETURNING *, xmax = 0",
    ),
    "expressions": ("INSERT INTO t (n, w) VALUES", lambda i: f"({i} + 1, lower('A'))", " RETURNING n, w"),
    "a sign before a cast": ("SELECT * FROM (VALUES", lambda i: f"(-{i}::smallint)", ") v"),
}
"""Statements in which every row has the same expressions, with different literals."""

DIFFERENT: dict[str, tuple[str, Row, str]] = {
    "types that decide which function it is": (
        "INSERT INTO t (w) VALUES",
        lambda i: f"(({i if i % 2 else str(i) + '.0'} / 4)::text)",
        " RETURNING w",
    ),
    "sizes that decide whether it overflows": (
        "INSERT INTO t (b) VALUES",
        lambda i: f"({2**31 - 3 + i} + 1)",
        " RETURNING b",
    ),
    "other expressions": (
        "INSERT INTO t (n, w) VALUES",
        lambda i: f"({i}, {'lower' if i % 2 else 'upper'}('aB'))",
        " RETURNING w",
    ),
    "other numbers of columns": ("VALUES", lambda i: f"({i} + 1{', 2' if i == 50 else ''})", ""),
    "a comment in one row": (
        "INSERT INTO t (n) VALUES",
        lambda i: f"({i} + 1{' /* ), ( */' if i == 50 else ''})",
        " RETURNING n",
    ),
    "prefixed and dollar-quoted strings": (
        "INSERT INTO t (w) VALUES",
        lambda i: f"(lower(E'\\'), (') || $$), ('$$ || U&'\0041{i}')",
        " RETURNING w",
    ),
    "quoted names": ("INSERT INTO t (w) VALUES", lambda i: f'("lower"(\'A{i}\') COLLATE "C")', " RETURNING w"),
    "an exponent without digits": ("INSERT INTO t (n) VALUES", lambda i: f"({i}{'e' if i == 50 else ''})", ""),
    "no end": ("INSERT INTO t (n) VALUES", lambda i: f"({i} + 1{'' if i == ROWS - 1 else ')'}", ""),
}
"""Statements whose rows differ, or might differ, in more than their literals, and so are parsed row by row."""

READ_AND_FORGET = (
    "SELECT * FROM t ORDER BY id",
    "SELECT * FROM c ORDER BY id",
    "TRUNCATE t RESTART IDENTITY",
    "DELETE FROM c WHERE id > 50",
)


def _text(head: str, row: Row, tail: str) -> str:
    return head + ",\n ".join([row(i) for i in range(ROWS)]) + " " * 2000 + tail


@pytest.fixture(scope="module", params=["simple", "extended"])
def sides(request: pytest.FixtureRequest, boreal: Server, oracle: Oracle) -> Iterator[tuple[Side, Side]]:
    """Yield connections to both servers, with the same tables."""
    made = tuple([Side(server.dsn, "long_values", request.param) for server in (boreal, oracle)])
    for side in made:
        for statement in SCHEMA.split(";\n"):
            side.ask(Query(statement, 0, "one"))
    yield made  # type: ignore[misc]
    for side in made:
        side.close()


ALL = [(name, each, True) for name, each in (*LITERAL.items(), *EXPRESSIONS.items())] + [
    (name, each, False) for name, each in {**ORDINARY, **DIFFERENT}.items()
]


@pytest.mark.parametrize(("parts", "is_fast"), [pytest.param(each, is_fast, id=name) for name, each, is_fast in ALL])
def test_results_match_postgresql(sides: tuple[Side, Side], parts: tuple[str, Row, str], is_fast: bool) -> None:
    different: list[str] = []
    text = _text(*parts)
    assert (read(text) is not None) == is_fast
    for query in ("BEGIN", text, "COMMIT", *READ_AND_FORGET):
        ours, theirs = [side.ask(Query(query, 0, "one")).describe().split("\n") for side in sides]
        different += [f"{query[:60]}: {pair}" for pair in zip_longest(theirs, ours) if pair[0] != pair[1]]
    assert not different


def test_read_returns_columns_and_a_one_row_template() -> None:
    """The expected types follow the definition of each kind of literal in the PostgreSQL manual (4.1.2)."""
    text = "INSERT INTO t VALUES " + ", ".join(
        [f"({i}, 'a''{i}', NULL, TRUE, ${i * 2 + 1}::date, 0.5, DEFAULT, ${i * 2 + 2})" for i in range(ROWS)]
    )
    found = read(text + " RETURNING a")
    assert found is not None
    assert found.template == "INSERT INTO t VALUES ($1, $2, $3, $4, $5::date, $6, DEFAULT, $7) RETURNING a"
    assert [column.type_oid for column in found.columns] == [oids.INT4, 0, 0, oids.BOOL, 0, oids.NUMERIC, 0]
    assert found.columns[0] == Column(oids.INT4, list(range(ROWS)))
    assert found.columns[1].values[3] == "a'3"
    assert found.columns[2].values == [None] * ROWS
    assert found.columns[4].numbers == range(1, ROWS * 2, 2)
    assert read(text + " RETURNING $1") is None


def _given(i: int) -> tuple[object, ...]:
    """Return the parameters for row `i`.

    psycopg declares an integer as the smallest type that can hold it, and strings and None as unknown.
    """
    return (
        i * 10 ** (i % 8), None if i % 3 else i * 10 ** (i % 12), i / 4, Decimal(i) / 8 if i % 2 else None, f"s{i}",
        None if i % 5 else "it's", i % 2 == 0, date(2024, 1, 1 + i % 28), datetime(2024, 1, 1, i % 24, tzinfo=UTC),
        Jsonb({"a": i}), UUID(int=i), [i, i + 1], "happy",
    )  # fmt: skip


PREPARED: dict[str, tuple[str, str, str, Callable[[int], tuple[object, ...]]]] = {
    "all types": (
        "INSERT INTO t (n, b, f, d, s, w, ok, day, at, j, u, a, m) VALUES ",
        f"({', '.join(['%s'] * 13)})",
        " RETURNING *",
        _given,
    ),
    "casts": (
        "INSERT INTO t (n, w, d) VALUES ",
        "(%s::INTEGER, %s::VARCHAR, %s::NUMERIC(8, 2))",
        " RETURNING *",
        lambda i: (i, str(i), i),
    ),
    "literals between": (
        "INSERT INTO t (n, w, s, day) VALUES ",
        "(%s, 'a', %s, '2024-01-01')",
        " RETURNING *",
        lambda i: (i, i),
    ),
    "SQLAlchemy's sentinel": (
        "INSERT INTO t (w, n) SELECT p0::VARCHAR, p1::INTEGER FROM (VALUES ",
        "(%s, %s, 5)",
        ") AS imp_sen(p0, p1, sen_counter) ORDER BY sen_counter, p1 RETURNING n, w",
        lambda i: (f"w{i}", i),
    ),
    "expressions": (
        "INSERT INTO t (n, w, at, d, b) VALUES ",
        "(%s, lower(%s), '2024-01-01', %s * 2.5, %s::int + 1)",
        " RETURNING *",
        lambda i: (i, f"S{i}", i % 100, i),
    ),
    "integers of several sizes in an expression": (
        "INSERT INTO t (b) VALUES ",
        "(%s * 30000)",
        "",
        lambda i: (i * 100,),
    ),
    "a type before a parameter": ("INSERT INTO t (i) VALUES ", "(interval %s)", "", lambda i: (f"{i} h",)),
    "an integer out of range": ("INSERT INTO t (n) VALUES ", "(%s)", "", lambda i: (None if i % 2 else i * 10**8,)),
    "several types": ("INSERT INTO t (d) VALUES ", "(%s)", " RETURNING d", lambda i: (i if i % 2 else Decimal(i) / 4,)),
    "a wrong date": ("INSERT INTO t (n, day) VALUES ", "(%s, %s)", "", lambda i: (i, f"2024-02-{i + 1}")),
    "a parameter behind": ("INSERT INTO t (n) VALUES ", "(%s)", " RETURNING n + 1", lambda i: (i,)),
}


@pytest.mark.parametrize("name", PREPARED)
@pytest.mark.parametrize("binary", [False, True])
def test_parameters_match_postgresql(boreal: Server, oracle: Oracle, name: str, binary: bool) -> None:
    """Run the statement with two different row counts, so that the second run reuses the cached plan."""
    head, row, tail, given = PREPARED[name]
    answers: list[list[object]] = []
    for server in (boreal, oracle):
        answers.append([])
        with psycopg.connect(server.dsn, autocommit=True) as connection:
            connection.execute("CREATE SCHEMA prepared_values; SET search_path = prepared_values; SET timezone = 'UTC'")
            connection.execute(SCHEMA)
            for count in (ROWS * 8, ROWS * 9):
                text, values = (
                    head + ", ".join([row] * count) + " " * 2000 + tail,
                    [value for i in range(count) for value in given(i)],
                )
                cursor = connection.cursor(binary=binary)
                try:
                    cursor.execute(text, values, prepare=False)
                    answers[-1].append(
                        ([tuple(row) for row in cursor] if tail else cursor.rowcount, cursor.statusmessage)
                    )
                except psycopg.Error as error:
                    answers[-1].append(
                        (error.sqlstate, error.diag.message_primary, error.diag.context, error.diag.statement_position)
                    )
                answers[-1].append(connection.execute("SELECT * FROM t ORDER BY id").fetchall())
                connection.execute("TRUNCATE t RESTART IDENTITY")
            connection.execute("DROP SCHEMA prepared_values CASCADE")
    different = [pair for pair in zip(*answers, strict=True) if pair[0] != pair[1]]
    assert not different


def test_chunk_size_does_not_affect_parsing(monkeypatch: pytest.MonkeyPatch) -> None:
    """A chunk may end anywhere: inside a string, a number or a cast."""
    texts = [_text(*each) for _, each, _ in ALL]
    whole = [read(text) for text in texts]
    for size in (16, 50, 99, 1000):
        monkeypatch.setattr(bulk_values, "CHUNK_CHARACTERS", size)
        for text, found in zip(texts, whole, strict=True):
            assert read(text) == found, (size, text[:100])


def test_parameters_without_values_are_an_error(boreal: Server) -> None:
    """A simple query has no parameters, and a prepared statement must give each of its parameters a type."""
    with psycopg.connect(boreal.dsn, autocommit=True) as connection:
        result = connection.pgconn.exec_(_text("VALUES", lambda i: f"(${i + 1}::int)", "").encode())
        assert result.error_field(DiagnosticField.SQLSTATE) == b"42P02"
        result = connection.pgconn.prepare(b"", _text("VALUES", lambda i: f"(${2 * i + 1}::int)", "").encode())
        assert result.error_field(DiagnosticField.SQLSTATE) == b"42P18"
