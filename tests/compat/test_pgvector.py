"""The pgvector extension gives the results of pgvector.

The expected values were computed by pgvector 0.7.4. The oracle has pgvector too, but its build needs CPU instructions
that some machines lack, and it crashes the server there. So no test may load it into the shared oracle. `make
release-check` checks the expected values on another PostgreSQL, if ICU_POSTGRESQL names one with pgvector, such as
conda-forge's.
"""

from __future__ import annotations

import math
import random
import re
import struct
import subprocess
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from tests.compat.test_pg_dump import run
from tests.oracle import client, needs_icu, oracle_with_extensions
from tests.server import Server

Connection = psycopg.Connection[Any]

RESULTS = {
    "' [1, 2.5e0 ,-0.1] '::vector(3)": "[1,2.5,-0.1]",
    "'[1.1,65504]'::halfvec": "[1.0996094,65504]",
    "'[0,0]'::vector <-> '[3,4]'": "5",
    "'[1,2]'::vector <#> '[3,4]'": "-11",
    "'[1,2]'::vector <=> '[2,1]'": "0.19999999999999996",
    "'[1,2]'::halfvec <+> '[3,5]'": "5",
    "cosine_distance('[0,0]'::vector, '[1,1]')": "NaN",
    "('[1,2]'::vector + '[3,4]') * '[2,0.5]' - '[1,1]' || '[9]'": "[7,2,9]",
    "'[1,2]'::vector < '[1,2,0]' AND '[2]'::vector > '[1,5]' AND '[0]'::vector = '[-0]'": "true",
    "(vector_dims('[1,2]'::vector), vector_norm('[3,4]'), l2_normalize('[3,4]'::vector))": '(2,5,"[0.6,0.8]")',
    "(subvector('[1,2,3]'::vector, 0, 3), binary_quantize('[1,0,-1,2]'::vector))": '("[1,2]",1001)',
    "(ARRAY[1.5, 2]::vector, '[1,2]'::vector::real[], '[0.1]'::vector::halfvec)": '("[1.5,2]","{1,2}",[0.099975586])',
    "(B'1100' <~> B'1010', B'1110' <%> B'0111')": "(2,0.5)",
    "(SELECT (avg(v), sum(v), count(DISTINCT v)) FROM unnest('{[1],[2],[2],[1],NULL}'::vector[]) v)": "([1.5],[6],2)",
    "format_type('vector'::regtype, 3)": "vector(3)",
}
ERRORS = {
    "'[]'::vector": "22000",
    "'[1,NaN]'::vector": "22000",
    "'[1e39]'::vector": "22003",
    "'[70000]'::halfvec": "22003",
    "'[1,]'::vector": "22P02",
    "'1'::vector": "22P02",
    "'[1]'::vector(2)": "22000",
    "'[1]'::vector(0)": "22023",
    "'{[1]}'::vector(2)[]": "22000",
    "'[1]'::vector <-> '[1,2]'": "22000",
    "'[3e38]'::vector + '[3e38]'": "22003",
    "'[1e-30]'::vector * '[1e-30]'": "22003",
    "ARRAY[1, NULL]::vector": "22004",
}


@pytest.fixture(scope="module")
def session(boreal: Server) -> Iterator[Connection]:
    with boreal.connect() as first:
        first.execute("CREATE DATABASE vectors")
        with boreal.connect(dbname="vectors") as connection:
            connection.execute("CREATE EXTENSION vector")
            yield connection
        first.execute("DROP DATABASE vectors WITH (FORCE)")


def outcome(connection: Connection, statement: Any) -> object:
    """Return the first value of the statement's result, or the SQLSTATE of its error."""
    try:
        cursor = connection.execute(statement)
    except psycopg.Error as error:
        return error.sqlstate
    return cursor.fetchall()[0][0] if cursor.description else None


def test_expressions(session: Connection) -> None:
    expected = RESULTS | ERRORS
    assert {text: outcome(session, f"SELECT ({text})::text") for text in expected} == expected
    assert outcome(session, "SELECT '{1:1}/2'::sparsevec") == "0A000"


def test_drivers_can_probe_for_missing_members(session: Connection) -> None:
    assert psycopg.types.TypeInfo.fetch(session, "sparsevec") is None  # as pgvector's `register_vector` does
    for probe in ("to_regtype('public.sparsevec')", "to_regprocedure('l2_norm(sparsevec)')"):
        assert outcome(session, f"SELECT {probe}") is None


@pytest.mark.release
@needs_icu
def test_the_expected_values_are_those_of_pgvector() -> None:
    with oracle_with_extensions() as server, psycopg.connect(server.dsn, autocommit=True) as connection:
        if not outcome(connection, "SELECT count(*) FROM pg_available_extensions WHERE name = 'vector'"):
            pytest.skip("needs a PostgreSQL with pgvector in ICU_POSTGRESQL")
        connection.execute("CREATE EXTENSION vector")
        expected = RESULTS | ERRORS
        assert {text: outcome(connection, f"SELECT ({text})::text") for text in expected} == expected


def test_binary_format(session: Connection) -> None:
    for name, code in (("vector", "f"), ("halfvec", "e")):
        data = struct.pack(f">HH2{code}", 2, 0, 1.5, -2)
        result = session.pgconn.exec_params(f"SELECT $1::{name}, $1::text".encode(), [data], None, [1], 1)
        assert (result.get_value(0, 0), result.get_value(0, 1)) == (data, b"[1.5,-2]")


def test_indexed_search_is_exact_and_survives_a_dump(boreal: Server, session: Connection) -> None:
    generator = random.Random(1)
    points = [[generator.randint(-999, 999) for _ in range(8)] for _ in range(200)]
    session.execute("CREATE TABLE items (id int PRIMARY KEY, embedding vector(8), free vector)")
    session.execute("CREATE INDEX by_graph ON items USING hnsw (embedding vector_l2_ops) WITH (m = 8)")
    session.cursor().executemany("INSERT INTO items VALUES (%s, %s)", [(n, str(each)) for n, each in enumerate(points)])
    session.execute("CREATE INDEX by_lists ON items USING ivfflat (embedding) WITH (lists = 4)")
    session.execute("CREATE INDEX by_halves ON items USING hnsw ((embedding::halfvec(8)) halfvec_cosine_ops)")
    session.execute("SET hnsw.ef_search = 1")
    found = session.execute("SELECT id FROM items ORDER BY embedding <-> %s LIMIT 9", [str(points[0])]).fetchall()
    assert [row[0] for row in found] == sorted(range(200), key=lambda n: math.dist(points[n], points[0]))[:9]
    for statement, sqlstate in {
        "INSERT INTO items VALUES (-1, '[1]')": "22000",
        "CREATE INDEX ON items USING hnsw (embedding)": "42704",
        "CREATE INDEX ON items USING hnsw (free vector_l2_ops)": "22023",
        "CREATE INDEX ON items USING hnsw (embedding halfvec_l2_ops)": "42804",
        "DROP EXTENSION vector": "2BP01",
    }.items():
        assert outcome(session, statement) == sqlstate, statement

    def dump(database: str) -> list[str]:
        command = [client("pg_dump"), f"{boreal.dsn} dbname={database}"]
        lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
        return [line for line in lines if "restrict " not in line]

    lines = dump("vectors")
    assert "    embedding public.vector(8)," in lines
    assert "CREATE INDEX by_graph ON public.items USING hnsw (embedding public.vector_l2_ops) WITH (m='8');" in lines
    session.execute("CREATE DATABASE vectors_restored")
    restore = [client("psql"), "-Xq", "-vON_ERROR_STOP=1", f"{boreal.dsn} dbname=vectors_restored"]
    subprocess.run(restore, input="\n".join(lines), capture_output=True, text=True, check=True)
    assert dump("vectors_restored") == lines
    session.execute("DROP DATABASE vectors_restored WITH (FORCE)")


def test_a_dump_qualifies_the_operators_of_extensions(boreal: Server) -> None:
    """PostgreSQL would not find them otherwise, because a dump empties the search path."""
    run("psql", boreal, "--command=CREATE DATABASE operators")
    script = """
        CREATE EXTENSION vector;
        CREATE DOMAIN short AS vector CHECK (VALUE <-> '[0,0]' < 9);
        CREATE TABLE item (id int, v vector(2) CHECK (v <> '[0,0]'),
            far float8 GENERATED ALWAYS AS (v <-> '[0,0]') STORED);
        CREATE INDEX ON item ((v <#> '[1,1]')) WHERE v IN ('[1,1]', '[2,2]');
        CREATE VIEW near AS SELECT id + 1 AS id, v + v AS v FROM item ORDER BY v <=> '[1,2]';
        CREATE VIEW nearer AS SELECT id FROM near WHERE v = ANY (SELECT v - v FROM item);
        CREATE POLICY few ON item USING (v < '[5,5]');
        CREATE TRIGGER moved BEFORE UPDATE ON item FOR EACH ROW WHEN (OLD.v <> NEW.v)
            EXECUTE FUNCTION suppress_redundant_updates_trigger();
    """
    options = ("--quiet", "--set=ON_ERROR_STOP=1")
    run("psql", boreal, *options, script=f"\\connect operators\n{script}")
    dumped = run("pg_dump", boreal, f"--dbname={boreal.dsn} dbname=operators")
    qualified = sorted(re.findall(r"OPERATOR\(public\.(.*?)\)", dumped))
    assert qualified == ["+", "-", "<", "<#>", "<->", "<->", "<=>", "<>", "<>", "=", "="], dumped
    run("psql", boreal, "--command=DROP DATABASE operators WITH (FORCE)", "--command=CREATE DATABASE operators")
    run("psql", boreal, *options, script=f"\\connect operators\n{dumped}")
    run("psql", boreal, *options, script="\\connect operators\nALTER SCHEMA public RENAME TO moved; TABLE moved.nearer")
    run("psql", boreal, "--command=DROP DATABASE operators WITH (FORCE)")


def test_aggregates_on_disk(session: Connection) -> None:
    query = (
        "SELECT i % 3000, sum(ARRAY[i, 1]::vector)::text, avg(ARRAY[i, 1]::vector)::text "
        "FROM generate_series(0, 5999) i GROUP BY 1 ORDER BY 1"
    )
    with session.transaction():
        session.execute("SET LOCAL work_mem = '64kB'")
        assert session.execute(query).fetchall() == [(n, f"[{2 * n + 3000},2]", f"[{n + 1500},1]") for n in range(3000)]


def test_explain_does_not_show_the_extension_as_a_schema(session: Connection) -> None:
    plan = session.execute("EXPLAIN SELECT FROM unnest(ARRAY['[1]'::vector]) v WHERE vector_dims(v) = 1").fetchall()
    assert "Filter: (vector_dims(" in str(plan)
