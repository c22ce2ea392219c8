"""Long IN lists of parameters, or of literals with signs or casts, are planned as arrays and behave as in PostgreSQL.

Method: each statement is prepared, described and run on both servers. The parameter types, rows, errors and error
positions must be equal. tests/frontend/session/test_plan_cache.py checks that such statements do share a plan.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from struct import pack

import pytest
from psycopg import pq
from psycopg.pq import DiagnosticField

from frontend.types import oids
from tests.compat.differential import Query, Side
from tests.oracle import Oracle
from tests.server import Server

SAMPLES = {
    "int2": "1", "int4": "1", "int8": "1", "numeric": "1.0", "float4": "0.1", "float8": "0.1", "oid": "1", "text": "1",
    "varchar(3)": "1", "char(3)": "1", "name": "1", "bool": "t", "bytea": "1", "date": "2024-01-01",
    "timestamp": "2024-01-01", "timestamptz": "2024-01-01", "interval": "1 day", "uuid": "0" * 32, "inet": "10.0.0.1",
    "jsonb": "[1]", "json": "1", "int4[]": "{1}", "int4range": "[1,2)", "mood": "sad", "small": "1", "pair": "(1,2)",
}  # fmt: skip
SCHEMA = [
    "create type mood as enum ('sad', 'glad')",
    "create domain small as int check (value < 1000)",
    "create domain present as int not null",
    "create domain short as varchar(3)",
    "create domain days as interval day",
    "create type pair as (a int, b int)",
    "create table t (id int primary key, a int, s text)",
    "insert into t select i, nullif(i % 12, 0), 'v' || i from generate_series(1, 30) i",
    f"create table typed ({', '.join(f'c{place} {name}' for place, name in enumerate(SAMPLES))})",
    f"insert into typed values ({', '.join(map(repr, SAMPLES.values()))}), ({', '.join(['null'] * len(SAMPLES))})",
]
ERROR_FIELDS = (
    DiagnosticField.SQLSTATE,
    DiagnosticField.MESSAGE_PRIMARY,
    DiagnosticField.STATEMENT_POSITION,
    DiagnosticField.CONTEXT,
)
Sides = tuple[Side, ...]
Values = Sequence[bytes | None]


def items(first: int = 1, cast: str = "", count: int = 8) -> str:
    return "(" + ", ".join(f"${number}{cast}" for number in range(first, first + count)) + ")"


def numbers(count: int) -> list[bytes | None]:
    return [b"%d" % (number * 2) for number in range(1, count + 1)]


@pytest.fixture(scope="module")
def sides(boreal: Server, oracle: Oracle) -> Iterator[Sides]:
    made = tuple([Side(server.dsn, "parameter_lists", "simple") for server in (boreal, oracle)])
    for side in made:
        for statement in SCHEMA:
            side.ask(Query(statement, 0, "one"))
    yield made
    for side in made:
        side.close()


def shown(result: pq.abc.PGresult) -> list[object]:
    rows = [[result.get_value(row, place) for place in range(result.nfields)] for row in range(result.ntuples)]
    types = [min(result.param_type(place), 16384) for place in range(result.nparams)]  # OIDs of user types differ
    return [result.command_status, rows, types, *map(result.error_field, ERROR_FIELDS)]


def compare(sides: Sides, sql: str, values: Values, types: Sequence[int] = (), binary: bool = False) -> None:
    answers = []
    for side in sides:
        wire = side.connection("one")
        results = [wire.prepare(b"", sql.encode(), types)]
        if results[0].status == pq.ExecStatus.COMMAND_OK:
            results += [wire.describe_prepared(b""), wire.exec_prepared(b"", values, [binary] * len(values))]
        answers.append([*map(shown, results)])
    assert answers[0] == answers[1], sql


@pytest.mark.parametrize("name", SAMPLES)
def test_types(sides: Sides, name: str) -> None:
    column, value = f"c{[*SAMPLES].index(name)}", SAMPLES[name].encode()
    for cast in ("", "::" + name.partition("(")[0]):
        for last in (value, None):
            sql = f"select {column} in {items(1, cast)}, {column} not in {items(9, cast)} from typed order by 1"
            compare(sides, sql, [*[value] * 8, *[None] * 7, last])


@pytest.mark.parametrize("column", ["c0", "c3", "c4", "c6", "c7", "c8", "c9", "c10", "c24"])
@pytest.mark.parametrize(
    "types",
    [[oids.INT8], [oids.INT2, oids.INT8], [oids.NUMERIC], [oids.VARCHAR], [oids.BPCHAR], [oids.INT4, 0]],
    ids=str,
)
def test_declared_types(sides: Sides, column: str, types: list[int]) -> None:
    for cast in ("", "::INTEGER", "::VARCHAR"):
        sql = f"select count(*) from typed where {column} in {items(1, cast)}"
        compare(sides, sql, [b"1", *numbers(7)], (types * 8)[:8])


@pytest.mark.parametrize(
    ("sql", "count"),
    [
        (f"select id from t where s > $1 and id in {items(2)} order by id limit $10", 10),
        (f"select id from t where a in {items(10)} and id not in {items(1, count=9)} order by 1", 17),
        (f"select id, '$9 in {items()}', 1 as \"$3\" from t /* $1 */ where id in{items()} order by 1", 8),
        (f"select id, $3 from t where id in {items()} order by 1", 8),
        (f"select a in {items()} from t group by a in {items()} order by 1", 8),
        (f"select $1 in {items(2)}, 4 in {items(10)}", 17),
        (f"select id from t where id in {items(2)}", 9),
        (f"select id from t where id in {items()} order by 1", 7),
        (f"select id from t where id in {items().replace('$4', '$9')} and a <> $4 order by 1", 9),
        (f"select id from t where id in {items(count=300)} and a < $301 order by 1", 301),
        (f"select id from t where (id, a) in {items()}", 8),
        (f"select position('a' in {items()})", 8),
        (f"select id from t where id in {items()} and missing = $9", 9),
        (f"select id from t where id in {items()} order order", 8),
        (f"select id from t where id in {items(1, '::missing')}", 8),
        (f"select id from t where id::char in {items(1, '::char')} order by 1", 8),
        (f"select id from t where id in {items()}; select 1", 8),
        (f"with u as (update t set a = a where id in {items()} returning id) select sum(id) + $9 from u", 9),
    ],
    ids=lambda value: str(value)[:40],
)
def test_statements(sides: Sides, sql: str, count: int) -> None:
    compare(sides, sql, numbers(count))


def compare_literals(sides: Sides, sql: str) -> None:
    ours, theirs = [shown(side.connection("one").exec_(sql.encode())) for side in sides]
    assert ours == theirs, sql


@pytest.mark.parametrize("name", SAMPLES)
def test_literals_with_a_cast(sides: Sides, name: str) -> None:
    column, cast = f"c{[*SAMPLES].index(name)}", name.partition("(")[0]
    for first in (SAMPLES[name], "1000"):
        listed = ", ".join([f"'{value}'::{cast}" for value in [first, *[SAMPLES[name]] * 7]])
        compare_literals(sides, f"select {column} in ({listed}), {column} not in ({listed}) from typed order by 1")


@pytest.mark.parametrize(
    ("operand", "item", "last"),
    [
        ("-id", "-{}", "9"),
        ("-id", "{}", " -9"),
        ("-id", "-{}", "null"),
        ("-id", "-{}", "- 9"),
        ("-id", "-{}", "-9.0"),
        ("-id", "-{}", "-3000000000"),
        ("id - 2147483647 - 2", "-{}", "-2147483648"),
        ("id - 3000000010", "-300000000{}", "3000000000"),
        ("(-id)::oid", "-{}", "-9"),
        ("s", "-{}", "-9"),
        ("s", "-{}::text", "-9::text"),
        ("-id", "-{}::int8", "9::int8"),
        ("id::text", "{}::text", "9::text"),
        ("id", "{}::int2", "100000::int2"),
        ("id", "{}::small", "1000::small"),
        ("id", "'{}'::int", "null::int"),
        ("id", "'{}'::int", "'9'::int8"),
        ("id", "'{}'::missing", "'9'::missing"),
        ("id < 3", "'{}'::int is null", "'9'::int is null"),
        ("id::bit", "{}2::bit", "92::bit"),
        ("id::text", "'{}0'::char", "'90'::char"),
        ("s", "'v1{}x'::varchar(3)", "'v20x'::varchar(3)"),
        ("s", "'v1{}x'::short", "'v20x'::short"),
        ("id * interval '1 day'", "'{}'::interval day", "'9'::interval day"),
        ("id * interval '1 day'", "'{}'::days", "'9'::days"),
        ("timestamptz '2024-01-01' + id * interval '12 h'", "'2024-01-0{}'::date", "'2024-01-09'::date"),
        ("date '2024-01-01' + id", "'2024-01-0{}'::timestamp with time zone", "'epoch'::timestamp with time zone"),
    ],
)
def test_lists_of_literals(sides: Sides, operand: str, item: str, last: str) -> None:
    for count in (7, 8):
        listed = ", ".join([*map(item.format, range(1, count + 1)), last])
        compare_literals(sides, f"select id, ({operand}) not in ({listed}) from t order by id")
    compare_literals(sides, f"select id from t where ({operand}) in ({listed}) order by id")


def test_cast_to_a_domain_that_hides_a_built_in_type(sides: Sides) -> None:
    listed = ", ".join(["'v1x'::date"] * 8)
    for side in sides:
        wire = side.connection("one")
        wire.exec_(b"begin; create domain date as varchar(2)")
        wire.exec_(b"select set_config('search_path', current_schema || ', pg_catalog', true)")
        rows = shown(wire.exec_(f"select id from t where s in ({listed})".encode()))[1]
        wire.exec_(b"rollback")
        assert rows == [[b"1"]]


@pytest.mark.parametrize(("domain", "value"), [("small", b"5"), ("short", b"abc"), ("short", b"abcd"), ("days", b"5")])
def test_parameter_of_a_domain(sides: Sides, domain: str, value: bytes) -> None:
    compare(sides, f"select $1::{domain}, pg_typeof($1)::text", [value])


def test_declared_domain_is_checked(sides: Sides) -> None:
    for side in sides:
        wire = side.connection("one")
        oid = int(wire.exec_(b"select 'small'::regtype::oid").get_value(0, 0) or b"")
        assert wire.exec_params(b"select $1", [b"1000"], [oid]).error_field(DiagnosticField.SQLSTATE) == b"23514"


def test_cast_to_a_domain_rejects_null(sides: Sides) -> None:
    sql = f"select id from t where id in {items(1, '::present')}".encode()
    for side in sides:
        wire = side.connection("one")
        wire.prepare(b"present", sql)
        results = [wire.exec_prepared(b"present", [*numbers(7), last]) for last in (b"1", b"1", None)]
        wire.exec_(b"deallocate present")
        assert [result.error_field(DiagnosticField.SQLSTATE) for result in results] == [None, None, b"23502"]


def test_invalid_and_binary_values(sides: Sides) -> None:
    sql = f"select id from t where id in {items()} and a < $9 order by 1"
    compare(sides, sql, [*numbers(5), b"six", *numbers(3)])
    compare(sides, sql, [*numbers(8), b"nine"])
    compare(sides, sql, [pack("!i", number) for number in range(9)], binary=True)
    mixed = [pack("!q", 1 << 40), *[pack("!h", number) for number in range(8)]]
    for cast in ("", "::BIGINT", "::INTEGER"):
        sql = f"select id from t where id in {items(1, cast)} and a < $9 order by 1"
        compare(sides, sql, mixed, [oids.INT8, *[oids.INT2] * 8], binary=True)


def test_named_statement_is_planned_again_and_can_be_run_by_execute(sides: Sides) -> None:
    answers = []
    for side in sides:
        wire = side.connection("one")
        wire.exec_(b"create table changing as select id, a from t")
        wire.prepare(b"listed", f"select id from changing where a in {items()} and id < $9 order by 1".encode())
        results = [wire.exec_(b"execute listed (1, 2, 3, 4, 5, 6, 7, null, 15)")]
        for change in ("add b int", "alter a type numeric", "alter a type text", "drop a"):
            wire.exec_(f"alter table changing {change}".encode())
            results += [wire.exec_prepared(b"listed", numbers(9)) for _ in range(2)]
        results.append(wire.exec_(b"select parameter_types, statement from pg_prepared_statements"))
        answers.append([*map(shown, results)])
    assert answers[0] == answers[1]


def test_long_values_list_can_be_run_by_execute(sides: Sides) -> None:
    rows = ", ".join(f"(${number}, 'some text')" for number in range(1, 151))
    answers = []
    for side in sides:
        wire = side.connection("one")
        wire.exec_(b"create table filled (a int, s text)")
        wire.prepare(b"rows", f"insert into filled values {rows} returning a".encode())
        answers.append(shown(wire.exec_(f"execute rows {tuple(range(150))}".encode())))
    assert answers[0] == answers[1]


def test_create_table_as_executes_the_statement_and_not_its_template(boreal: Server) -> None:
    with boreal.connect() as connection:
        connection.pgconn.prepare(b"listed", f"select g from generate_series(7, 9) g where g in {items()}".encode())
        connection.execute("create temp table made as execute listed(1, 2, 3, 4, 5, 6, 7, 8)")
        assert connection.execute("select * from made order by 1").fetchall() == [(7,), (8,)]
