"""Arrays keep, use and reset their lower bounds as in PostgreSQL.

Method: statements run on both servers for all combinations of some arrays and subscripts. The functions come from the
catalog, so that a new one is covered. sql/array_bounds.sql has the cases that need definitions.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import psycopg
import pytest

from frontend.builtin import procs
from frontend.builtin.registry import AGGREGATES, SCALARS, SET_RETURNING
from frontend.sql import functions
from frontend.types import oids
from frontend.types.arrays import array_key, with_bounds
from storage.encoding.keys import value_encoder
from tests.compat.differential import differences
from tests.oracle import Oracle
from tests.server import Server

Connection = psycopg.Connection[Any]

ARRAYS = (
    None, "{}", "{1,2}", "[0:1]={1,2}", "[2:4]={2,NULL,0}", "[0:1][0:1]={{1,2},{3,4}}", "[1:1][0:1]={{1,2}}",
    "{{1},{2}}", "[2147483646:2147483646]={1}", "[-2147483648:-2147483648]={1}",
)  # fmt: skip
OVERFLOWS = {"array_prepend": ARRAYS[-2], "trim_array": ARRAYS[-1]}
"""PostgreSQL misses an overflow in these calls, and returns an invalid or wrong array."""
SAMPLES: dict[str, Sequence[str | None]] = {
    "int[]": ARRAYS,
    "text[]": ("[0:1]={a,b}", "[2:2]={a}", "[0:0][3:4]={{a,b}}"),
    "int": ("0", "1", "2"),
    "int8": ("-1", "0", "2", "2147483647", None),
    "text": ("a",),
    "bool": ("t",),
    "json": ('{"a": {"b": 1}}',),
    "jsonb": ('{"a": {"b": 1}}',),
    "tsvector": ("a b c",),
}
PASSED_AS = {
    **{name: name for name in ("text", "bool", "json", "jsonb", "tsvector")},
    **dict.fromkeys(("anyarray", "anycompatiblearray", "_int4"), "int[]"),
    **dict.fromkeys(("anyelement", "anycompatible", "int4"), "int"),
    "_text": "text[]",
}


@pytest.fixture
def both(boreal: Server, oracle: Oracle) -> Iterator[list[Connection]]:
    with boreal.connect() as ours, psycopg.connect(oracle.dsn, autocommit=True) as theirs:
        yield [ours, theirs]


def _outcome(connection: Connection, sql: str, values: Sequence[str | None]) -> object:
    with connection.transaction(force_rollback=True) if sql.startswith("UPDATE") else nullcontext():
        result = connection.pgconn.exec_params(
            sql.encode(), [None if each is None else each.encode() for each in values]
        )
    assert not (result.error_field(ord("C")) or b"").startswith(b"42"), result.error_message
    error = [result.error_field(ord(code)) for code in "CM"]
    return error, [result.get_value(row, 0) for row in range(result.ntuples)]


def _differences(both: list[Connection], sql: str) -> list[str]:
    """Run a statement for all samples of its parameters, each of which has one cast."""
    found = []
    for values in itertools.product(*[SAMPLES[name] for name in re.findall(r"\$\d::(\w+(?:\[\])?)", sql)]):
        ours, theirs = [_outcome(connection, sql, values) for connection in both]
        if ours != theirs and not any(name in sql and array in values for name, array in OVERFLOWS.items()):
            found.append(f"{sql} with {values}: {ours}, but PostgreSQL has {theirs}")
    return found[:5]


@pytest.mark.long
def test_functions(both: list[Connection]) -> None:
    functions.load()
    found, names = [], set()
    for (oid,) in both[1].execute("SELECT oid FROM pg_proc WHERE oid < 10000 AND provariadic = 0").fetchall():
        signature = procs.signature_of(procs.proc_by_oid(oid))
        name, _, declared = signature[:-1].partition("(")
        types = [PASSED_AS.get(each) for each in declared.split(",")]
        is_implemented = any(signature in each for each in (SCALARS, SET_RETURNING, AGGREGATES))
        if is_implemented and all(types) and {"int[]", "text[]"} & set(types) and not name.startswith("pg_"):
            call = f"{name}({', '.join([f'${number}::{each}' for number, each in enumerate(types, 1)])})"
            call = f"array_dims({call})" if name in ("array_shuffle", "array_sample") else call
            # PostgreSQL's generate_subscripts never ends if it counts down to the smallest integer.
            found += _differences(both, f"SELECT {call} LIMIT {1 if 'bool' in types else 9}")
            names.add(name)
    assert not found, "\n".join(found)
    assert {"array_cat", "array_agg", "array_lt", "generate_subscripts", "jsonb_set"} <= names


@pytest.mark.long
def test_subscripts_and_constructors(both: list[Connection]) -> None:
    found = _differences(both, "SELECT ARRAY[$1::int[], $2::int[]]")
    found += _differences(both, "SELECT ARRAY(VALUES ($1::int[]), ($2::int[]))")
    for connection in both:
        connection.execute("CREATE TEMP TABLE t (a int[])")
        connection.execute("INSERT INTO t SELECT unnest(%s::text[])::int[]", [[*ARRAYS]])
    for form in ("[i]", "[i][j]", "[i:j]", "[:i]", "[i:][j]", "[i:j][0:0]"):
        second = "$3::int8" if "j" in form else "0"
        given = f"(SELECT $1::int[], $2::int8, {second}) v (b, i, j)"
        found += _differences(both, f"SELECT b{form} FROM {given}")
        usual = "'{6,7,8,9}'" if ":" in form else "9"
        for value in ("NULL", "'[5:8]={6,7,8,9}'") if form == "[:i]" else (usual,):
            update = f"UPDATE t SET a{form} = {value} FROM {given} WHERE a IS NOT DISTINCT FROM b RETURNING a"
            found += _differences(both, update)
    assert not found, "\n".join(found)


ELEMENTS = {
    "int2": "1", "numeric": "1.50", "text": "a b", "varchar(3)": "a", "bytea": "ab", "interval": "1 day", "bit": "1",
    "timetz": "01:00+02", "tid": "(1,2)", "numrange": "[1,2)", "int4multirange": "{[1,2)}", "jsonb": "[1]",
    "box": "(1,1),(0,0)", "float8": "NaN", "refcursor": "c", "macaddr": "08:00:2b:01:02:03", "date": "2020-01-01",
}  # fmt: skip


def test_stored_types_and_binary_copy(both: list[Connection]) -> None:
    columns = ", ".join([f"c{number} {name}[]" for number, name in enumerate(ELEMENTS)])
    values = ", ".join([f"array_fill('{text}'::{name}, shape, low)" for name, text in ELEMENTS.items()])
    shapes = "VALUES ('{2}'::int[], '{0}'::int[]), ('{1,2}', '{1,-5}'), ('{1}', '{1}')"
    found = []
    for connection in both:
        connection.execute(f"CREATE TEMP TABLE t ({columns})".encode())
        connection.execute(f"INSERT INTO t SELECT {values} FROM ({shapes}) v (shape, low)".encode())
        with connection.cursor().copy("COPY t TO STDOUT (FORMAT binary)") as copy:
            data = b"".join(copy)
        with connection.cursor().copy("COPY t FROM STDIN (FORMAT binary)") as copy:
            copy.write(data)
        found.append((data, connection.execute("SELECT t::text FROM t ORDER BY c0").fetchall()))
    assert found[0] == found[1]


@pytest.mark.long
def test_spilled_and_large_values(both: list[Connection]) -> None:
    rows = "SELECT DISTINCT array_fill(repeat('x', 500), '{2}', ARRAY[g % 4000]) FROM generate_series(1, 5000) g"
    for connection in both:
        connection.execute("SET work_mem = '1MB'")
    assert not _differences(both, f"SELECT array_dims(a) FROM ({rows} ORDER BY 1) v (a)")
    large = "array_fill(repeat('x', 100000), '{200}', '{-3}')"
    assert not _differences(both, f"SELECT array_dims(array_replace({large}, $1::text, 'b'))")


@pytest.mark.slow
def test_forked_workers(oracle: Oracle) -> None:
    with Server(slice_ms_max="0") as server:
        found = differences(Path(__file__).parent / "sql" / "array_bounds.sql", server.dsn, oracle.dsn, "extended")
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("oid", "elements"),
    [
        (1007, [-(2**31), -1, 0, 1, 256, 2**31 - 1]),
        (oids.TEXTARRAY, ["", "\x01", "a", "a\x01", "a\U0010ffff", "b"]),
        (1001, [b"", b"\x00", b"\x01", b"\x00\xff\xff", b"\xff" * 64]),
        (1000, [False, True]),
    ],
)
def test_keys_sort_like_values_and_none_is_a_prefix(oid: int, elements: list[Any]) -> None:
    arrays: list[list[Any]] = [[]]
    for length, low in itertools.product((1, 2), (1, 2) if oid == 1001 else (-(2**31), 0, 1, 2)):
        for items in itertools.product([*elements, None], repeat=length):
            arrays.append(with_bounds([*items], [low]))
            if low == 1:
                arrays += [[[*items]], [[item] for item in items]][:length]
    for key, following in itertools.pairwise(map(value_encoder(oid), sorted(arrays, key=array_key(None)))):
        assert key < following
        assert not following.startswith(key)


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO keyed SELECT a FROM plain",
        "INSERT INTO keyed VALUES ('{}'), (SHIFTED)",
        "UPDATE keyed SET a = SHIFTED",
        "INSERT INTO parted VALUES (SHIFTED)",
        "DO $$BEGIN INSERT INTO keyed VALUES (SHIFTED); END$$",
        "CREATE INDEX ON plain (a)",
        "CREATE INDEX CONCURRENTLY ON plain (a)",
        "ALTER TABLE plain ADD PRIMARY KEY (a)",
        'SELECT a FROM plain ORDER BY a COLLATE "en-x-icu"',
    ],
)
def test_an_array_without_a_key_is_refused(boreal: Server, sql: str) -> None:
    shifted = "'[0:0][1:2]={{a,b}}'"
    sql = sql.replace("SHIFTED", shifted)
    with boreal.connect() as connection:
        connection.execute(f"""
            CREATE SCHEMA keyless; SET search_path = keyless;
            CREATE TABLE plain (a text[], b text[] COLLATE "en-x-icu"); CREATE TABLE keyed (a text[] UNIQUE);
            CREATE TABLE parted (a text[]) PARTITION BY RANGE (a);
            CREATE TABLE part PARTITION OF parted FOR VALUES FROM ('{{}}') TO (MAXVALUE);
            INSERT INTO plain VALUES ('{{}}', '{{}}'), ({shifted}, {shifted}); INSERT INTO keyed VALUES ('{{z}}')
        """)
        try:
            with pytest.raises(psycopg.errors.FeatureNotSupported, match="multidimensional"):
                connection.execute(sql)
            connection.execute("ANALYZE plain")
            assert connection.execute("TABLE keyed").fetchall() == [(["z"],)]
        finally:
            connection.execute("DROP SCHEMA keyless CASCADE")
