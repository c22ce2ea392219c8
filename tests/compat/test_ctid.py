"""A ctid identifies one version of one row, and ranges of pages cover a table, for every kind of key.

Method: run the statements that applications use, and then postgres_fdw and DuckDB's postgres extension themselves.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from frontend.transaction import dpu
from tests.oracle import needs_icu, oracle_with_extensions
from tests.server import Server

Connection = psycopg.Connection[Any]

_PARTITIONS = "; ".join(
    f"CREATE TABLE t{n} PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER {n})" for n in range(2)
)
KEYS = {
    "small": ("int PRIMARY KEY)", "n - 1"),
    "sparse": ("bigint PRIMARY KEY)", "n::bigint * 32768 % 16777213"),
    "late": ("int)", "n"),
    "partitioned": (f"int PRIMARY KEY) PARTITION BY HASH (k); {_PARTITIONS}", "n"),
    "negative": ("int PRIMARY KEY)", "-n"),
    "huge": ("bigint PRIMARY KEY)", "9223372036854775807 - n"),
    "uuid": ("uuid PRIMARY KEY)", "md5(n::text)::uuid"),
    "text": ("text PRIMARY KEY)", "repeat('x', n % 30) || n"),
    "timestamp": ("timestamp PRIMARY KEY)", "timestamp '2020-01-01' + n * interval '1 s'"),
    "two columns": ("int, PRIMARY KEY (k, n))", "n % 3"),
    "none": ("int)", "0"),
    "partitioned without key": (f"int) PARTITION BY HASH (k); {_PARTITIONS}", "n"),
}
"""The end of each table's definition, and its key for the row number n."""
SHORT = ("small", "sparse", "late", "partitioned")
DUCKDB = "1.5.5"

_DUCKDB_CLIENT = """
import json, pathlib, sys, duckdb
db = duckdb.connect()
db.execute("SET enable_progress_bar = false")
db.load_extension(str(next(pathlib.Path().rglob("*.duckdb_extension"))))  # This checks DuckDB's signature.
for statement in sys.argv[1:]:
    try:
        print(json.dumps(db.execute(statement).fetchall()))
    except duckdb.Error as error:
        print(json.dumps(str(error)))
"""


@pytest.fixture
def session(boreal: Server) -> Iterator[Connection]:
    with boreal.connect(prepare_threshold=None) as connection:
        connection.execute("CREATE SCHEMA ctids; SET search_path = ctids")
        yield connection
        connection.execute("DROP SCHEMA ctids CASCADE")


def fill(session: Connection, kind: str, rows: int = 100) -> None:
    definition, key = KEYS[kind]
    session.execute(f"CREATE TABLE t (n int, v int, filler text, k {definition}")
    session.execute(f"INSERT INTO t SELECT n, 0, repeat('f', 500), {key} FROM generate_series(1, {rows}) AS n")
    if kind == "late":
        session.execute("ALTER TABLE t ADD PRIMARY KEY (k)")
    session.execute("ANALYZE t")


def one(session: Connection, query: str) -> Any:
    ((value,),) = session.execute(query).fetchall()
    return value


@pytest.mark.parametrize("kind", KEYS)
def test_ranges_of_pages_have_each_row_once(session: Connection, kind: str) -> None:
    fill(session, kind)
    for ranges in (
        ["ctid BETWEEN '(0,0)' AND '(2,0)'", "ctid BETWEEN '(2,0)' AND '(4294967295,0)'"],
        ["ctid > '(0,0)' AND ctid <= '(1,0)'", "'(1,0)' < ctid"],
        ["ctid BETWEEN '(0,1)' AND '(0,291)'", "ctid >= '(1,1)' AND ctid < '(20,1)'"],
    ):
        for source in ("t", "(SELECT ctid FROM t OFFSET 0) AS s"):
            assert sum(one(session, f"SELECT count(*) FROM {source} WHERE {each}") for each in ranges) == 100
    middle = one(session, "SELECT ctid FROM t ORDER BY ctid OFFSET 39 LIMIT 1")
    assert one(session, f"SELECT count(*) FROM t WHERE ctid > '{middle}'") == 60


@pytest.mark.parametrize("kind", KEYS)
def test_only_one_claim_succeeds(session: Connection, kind: str) -> None:
    fill(session, kind)
    for value in ("v + 1", "v", "v", "v"):
        ctid = one(session, "SELECT ctid FROM t WHERE n = 7")
        claim = f"UPDATE t SET v = {value} WHERE ctid = $$'{ctid}'$$ RETURNING n, ctid"
        assert session.execute(claim).fetchall() == [(7, one(session, "SELECT ctid FROM t WHERE n = 7"))]
        assert session.execute(claim).fetchall() == []
    session.execute("CREATE INDEX ON t (v); ALTER TABLE t DROP filler")
    ctid = one(session, "SELECT ctid FROM t WHERE v = 1")
    session.execute("UPDATE t SET v = 2 WHERE n = 7")
    assert session.execute(f"DELETE FROM t WHERE ctid = '{ctid}'").rowcount == 0


@pytest.mark.parametrize("kind", KEYS)
def test_idioms(session: Connection, kind: str) -> None:
    fill(session, kind)
    for statement, count in (
        ("DELETE FROM t a USING t b WHERE a.ctid < b.ctid AND a.n % 80 = b.n % 80", 20),
        ("DELETE FROM t WHERE ctid NOT IN (SELECT min(ctid) FROM t GROUP BY n % 40)", 40),
        ("UPDATE t SET v = 1 WHERE ctid IN (SELECT ctid FROM t LIMIT 5 FOR UPDATE SKIP LOCKED)", 5),
        ("WITH b AS (SELECT ctid FROM t WHERE v = 0 LIMIT 6) UPDATE t SET v = 1 FROM b WHERE t.ctid = b.ctid", 6),
        ("UPDATE t SET k = k WHERE ctid = (SELECT ctid FROM t WHERE k = (SELECT k FROM t LIMIT 1) LIMIT 1)", 1),
        ("DELETE FROM t WHERE ctid IN (SELECT ctid FROM t LIMIT 7)", 7),
        ("DELETE FROM t WHERE ctid = ANY (ARRAY(SELECT ctid FROM t ORDER BY n LIMIT 8))", 8),
    ):
        assert session.execute(statement).rowcount == count, statement


@pytest.mark.parametrize("kind", KEYS)
def test_lookups_find_each_row_once_without_a_scan(session: Connection, kind: str) -> None:
    fill(session, kind, 300)
    ctids = dict(session.execute("SELECT n, ctid::text FROM t").fetchall())
    forged = ["(2080374783,16384)", f"({2**111},1)", f"({2**112 - 1},1)", None]
    found = session.execute("SELECT n FROM t WHERE ctid = ANY (%s::tid[])", [[*ctids.values()] * 2 + forged])
    assert sorted(n for (n,) in found) == sorted(ctids)
    first, second = ctids[1], ctids[256]
    for condition in (f"ctid IN ('{first}', '{second}')", f"ctid = '{first}' OR '{second}' = ctid"):
        assert one(session, f"SELECT count(*) FROM t WHERE {condition}") == 2
        assert one(session, f"SELECT n FROM t WHERE {condition} ORDER BY k, n LIMIT 1") in (1, 256)

    def read_dpus(condition: str) -> float:
        plan = one(session, f"EXPLAIN (ANALYZE, VERBOSE, FORMAT JSON) SELECT n FROM t WHERE {condition}")
        return float(plan[0][dpu.ESTIMATE_KEY]["Read"])

    assert read_dpus(f"ctid = '{first}'") * 20 < read_dpus(f"ctid::text = '{first}'")


@pytest.mark.parametrize("kind", ["small", "partitioned", "text"])
def test_row_counts_confirm_no_guess_of_a_hidden_ctid(session: Connection, kind: str) -> None:
    fill(session, kind, 300)
    wrong = one(session, "SELECT ctid::text FROM t WHERE n = 5")
    session.execute("UPDATE t SET v = 1 WHERE n = 5")
    right = one(session, "SELECT ctid::text FROM t WHERE n = 5")

    def counts(statement: str, guess: str) -> str:
        plan = session.execute(f"EXPLAIN (ANALYZE, COSTS OFF, TIMING OFF, SUMMARY OFF) {statement.format(guess)}")
        return str(plan.fetchall()).replace(guess, "")

    with session.transaction(force_rollback=True):
        session.execute("CREATE ROLE guesser; GRANT ALL ON SCHEMA ctids TO guesser; GRANT ALL ON t TO guesser")
        session.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (n > 9); SET ROLE guesser")
        for statement in (
            "SELECT FROM t WHERE ctid = '{0}'",
            "SELECT FROM t WHERE ctid IN ('{0}', NULL)",
            "SELECT FROM t WHERE ctid = ANY (ARRAY['{0}'::tid])",
            "SELECT FROM t WHERE ctid = '{0}' OR k = '20'",
            "SELECT (SELECT n FROM t WHERE ctid = g) FROM unnest(ARRAY['{0}'::tid]) g",
            "SELECT FROM (VALUES ('{0}'::tid), (NULL)) s (g) JOIN t ON ctid = g",
            "UPDATE t SET v = 2 WHERE ctid = '{0}'",
            "WITH d AS (DELETE FROM t WHERE ctid = '{0}' RETURNING n) TABLE d",
            "MERGE INTO t USING (VALUES ('{0}'::tid)) s (g) ON t.ctid = g WHEN MATCHED THEN DELETE",
        ):
            assert counts(statement, right) == counts(statement, wrong)


@pytest.mark.parametrize(
    "condition",
    [
        "ctid = '(0,1)'",
        "ctid BETWEEN '(0,1)' AND '(0,1)'",
        "'(0,5)' < ctid OR n = 0",
        "ctid IN ('(0,1)', '(0,2)')",
        "ctid = ANY (ARRAY(SELECT format('(0,%s)', g)::tid FROM generate_series(1, 9) AS g))",
        "ctid >= (SELECT format('(%s,0)', (min(ctid)::text::point)[0])::tid FROM t)",
        "cmin::text = '0'",
    ],
)
def test_what_needs_pages_or_command_ids_is_refused(session: Connection, condition: str) -> None:
    fill(session, "small")
    with pytest.raises(psycopg.errors.FeatureNotSupported):
        session.execute(f"SELECT FROM t WHERE {condition}")


def test_xmin_of_a_temporary_row_changes(session: Connection) -> None:
    session.execute("CREATE TEMP TABLE own AS SELECT 0 AS v")
    claim = f"UPDATE own SET v = v + 1 WHERE xmin = '{one(session, 'SELECT xmin FROM own')}'"
    assert [session.execute(claim).rowcount for _ in range(2)] == [1, 0]


@pytest.fixture(scope="module")
def foreign(boreal: Server) -> Iterator[Connection]:
    with oracle_with_extensions() as oracle, psycopg.connect(oracle.dsn, autocommit=True) as connection:
        connection.execute(f"""
            CREATE EXTENSION postgres_fdw;
            CREATE SERVER b FOREIGN DATA WRAPPER postgres_fdw
                OPTIONS (host '127.0.0.1', port '{boreal.port}', dbname 'postgres');
            CREATE USER MAPPING FOR PUBLIC SERVER b OPTIONS (user 'postgres');
            CREATE FOREIGN TABLE t (n int, v int) SERVER b OPTIONS (schema_name 'ctids');
            CREATE TABLE chosen AS SELECT generate_series(1, 10) AS n""")
        yield connection


@needs_icu
@pytest.mark.long
@pytest.mark.parametrize("kind", KEYS)
def test_postgres_fdw(session: Connection, foreign: Connection, kind: str) -> None:
    fill(session, kind)
    assert foreign.execute("UPDATE t SET v = 1 WHERE n = 50").rowcount == 1
    for joined in (
        "UPDATE t SET v = 1 FROM chosen c WHERE c.n = t.n",
        "DELETE FROM t USING chosen c WHERE c.n + 90 = t.n",
    ):
        if kind in SHORT:
            assert foreign.execute(joined).rowcount == 10
        else:
            with pytest.raises(psycopg.errors.InvalidTextRepresentation, match="type tid"):
                foreign.execute(joined)
    expected = [90, 90, 105] if kind in SHORT else [100, 100, 50]
    assert one(session, "SELECT ARRAY[count(*), max(n), sum(n * v)] FROM t") == expected


@pytest.fixture(scope="module")
def duckdb() -> Path:
    """Return a directory with DuckDB and its extension, which exists on PyPI only for an older release than ours."""
    directory = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "boreal-tests" / f"duckdb-{DUCKDB}"
    if not (directory / "installed").exists():
        packages = [f"{name}=={DUCKDB}" for name in ("duckdb", "duckdb-extension-postgres-scanner")]
        subprocess.run([sys.executable, "-m", "pip", "install", "-qU", "--target", directory, *packages], check=True)
        (directory / "installed").touch()
    return directory


@pytest.mark.release
@pytest.mark.parametrize("kind", KEYS)
def test_duckdb(boreal: Server, session: Connection, duckdb: Path, kind: str) -> None:
    rows = 20_000
    fill(session, kind, rows)
    if "partitioned" not in kind:  # DuckDB divides a scan into tasks of 1,000 pages.
        assert one(session, "SELECT relpages FROM pg_class WHERE oid = 't'::regclass") > 1000
    read = "SELECT count(*), count(DISTINCT n) FROM b.ctids.t"
    statements = [
        f"ATTACH '{boreal.dsn}' AS b (TYPE postgres)",
        "SELECT count(*) FROM b.ctids.t",
        read,
        f"SET pg_pages_per_task = 50; {read}",
        "UPDATE b.ctids.t SET v = 1 WHERE n % 100 = 1",
        "DELETE FROM b.ctids.t WHERE n % 100 = 2",
    ]
    output = subprocess.check_output([sys.executable, "-c", _DUCKDB_CLIENT, *statements], cwd=duckdb)
    *reads, updated, deleted = map(json.loads, output.splitlines())
    assert reads == [[], [[rows]], [[rows, rows]], [[rows, rows]]]
    expected = [(n, 0) for n in range(1, rows + 1)]
    if kind in SHORT:
        assert updated == deleted == [[rows // 100]]
        expected = [(n, int(n % 100 == 1)) for n, _ in expected if n % 100 != 2]
    else:
        assert all("Identify the rows by their primary key" in error for error in (updated, deleted)), updated
    assert session.execute("SELECT n, v FROM t ORDER BY n").fetchall() == expected
