"""Tests that no built-in function stops a node, wherever it is called.

Method: run statements on a node that `tests.hostile` watches for stalls, late timeouts and excess memory. Some are
samples of the ways in which a call can be expensive, and the others are generated from the registry of functions.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import islice
from urllib.request import urlopen

import psycopg
import pytest

from tests.hostile import PLACES, Generator, WatchedNode, rounds, signatures
from tests.tiers import FUZZ, seeds

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.xdist_group("hostile")]

MARKS = r"'a' || repeat(U&'\0301\0316', 150000)"
"""A text that is expensive to normalize."""
TEXT, MATCHES = "(repeat('a', 100) || 'b')", r"~ '^(a|aa)+(x?)\2$'"
"""A match that backtracks for years in one call."""
TEN_GIGABYTES = "array_fill(repeat('x', 1000000), ARRAY[10000])"


@pytest.fixture(scope="module")
def node() -> Iterator[WatchedNode]:
    with closing(WatchedNode()) as watched:
        watched.session.execute(f"CREATE TABLE marks AS SELECT {TEXT} AS t".encode())
        watched.session.execute(
            f"CREATE TABLE checked (t text CHECK (t {MATCHES})); CREATE TABLE lists (a text[])".encode()
        )
        yield watched


@pytest.mark.parametrize("place", PLACES)
def test_a_large_result_of_small_arguments_is_refused(node: WatchedNode, place: str) -> None:
    assert node.run(PLACES[place].format(f"SELECT array_to_string({TEN_GIGABYTES}, '')"), 60_000) == "54000"


@pytest.mark.parametrize("place", PLACES)
def test_a_long_call_times_out(node: WatchedNode, place: str) -> None:
    assert node.run(PLACES[place].format(f"SELECT {TEXT} {MATCHES}"), 150) == "57014"


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO checked TABLE marks",
        f"CREATE INDEX ON marks ((t {MATCHES}))",
        f"CREATE INDEX CONCURRENTLY ON marks ((t {MATCHES}))",
        f"ALTER TABLE marks ADD CHECK (t {MATCHES})",
        "SELECT FROM crosstab('SELECT g, 1, 1 FROM generate_series(1, 1e9::int) g') AS c (a int, b int)",
        "SELECT FROM connectby('(SELECT g, g - 1 AS p FROM generate_series(1, 99999) g) t', 'g', 'p', '0', 0)"
        " AS c (g int, p int, level int)",
        "DO $$BEGIN PERFORM crypt('a', gen_salt('bf', 30)); END$$",
        f"DO $$BEGIN LOOP BEGIN PERFORM {TEXT} {MATCHES}; EXCEPTION WHEN OTHERS THEN END; END LOOP; END$$",
    ],
)
def test_a_long_call_times_out_in_other_work(node: WatchedNode, statement: str) -> None:
    assert node.run(statement, 150) == "57014"


@pytest.mark.parametrize(
    "query",
    [
        "FROM generate_series(1, 1000) g WHERE g::numeric = ANY(colliding)",
        "FROM generate_series(1, 1000) g WHERE g::numeric NOT IN (SELECT unnest(colliding))",
        "FROM generate_series(1, 1000) g ORDER BY {keys}",
        "rank() OVER (ORDER BY {keys}) FROM generate_series(1, 1000) g",
    ],
)
def test_hashing_and_sorting_can_be_preempted(node: WatchedNode, query: str) -> None:
    variables = """x text := repeat('x', 5000000); y text := repeat('x', 5000000);
        colliding numeric[] := ARRAY(SELECT g * 2305843009213693951::numeric FROM generate_series(1, 30000) g)"""
    keys = "".join([f'CASE (g + {n}) % 2 WHEN 0 THEN x ELSE y END COLLATE "C", ' for n in range(20)]) + "random()"
    assert node.run(f"DO $$DECLARE {variables}; BEGIN PERFORM {query.format(keys=keys)}; END$$", 2000) in ("57014", "")


def test_an_index_job_does_not_format_a_huge_array(node: WatchedNode) -> None:
    node.session.execute(
        "RESET ALL; CREATE TABLE big AS SELECT repeat('x', 900000) AS a;"
        f"CREATE DOMAIN copied text CHECK (ARRAY[{', '.join(['VALUE'] * 1500)}]::text <> '')".encode()
    )
    assert node.run("CREATE INDEX CONCURRENTLY ON big (length(a::copied))", 600_000) == "54000"


def test_deferred_checks_time_out(node: WatchedNode) -> None:
    """The exclusion's expression is cheap when the rows are inserted, and has no end when they are checked."""
    node.session.execute(
        """CREATE FUNCTION size() RETURNS int IMMUTABLE RETURN current_setting('app.size')::int;
        CREATE TABLE late (a int, EXCLUDE ((repeat('a', size()) ~ '^(a*)*\\1(a*)*\\2b') WITH =) DEFERRABLE)"""
    )
    insert = "SET CONSTRAINTS ALL DEFERRED; SET app.size = 1; INSERT INTO late VALUES (1); SET app.size = 500"
    assert node.run(f"{insert}; SET CONSTRAINTS ALL IMMEDIATE", 150) == "57014"


@pytest.mark.release
@pytest.mark.parametrize(
    ("start", "item", "end"),
    [
        ("SELECT; LOCK ", "marks, ", "marks"),
        ("SELECT; SET CONSTRAINTS ", "checked_t_check, ", "checked_t_check IMMEDIATE"),
        ("PREPARE q AS SELECT AS OF SYSTEM TIME coalesce(", "$1::timestamptz, ", "now())"),
        ("BEGIN AS OF SYSTEM TIME '", "1 " * 20, "'"),
    ],
)
def test_long_utility_statements_do_not_stall(node: WatchedNode, start: str, item: str, end: str) -> None:
    node.run(start + item * 200_000 + end, 10_000)
    node.session.execute("ROLLBACK")


@pytest.mark.release
def test_automatic_analyze_does_not_stall(node: WatchedNode) -> None:
    node.session.execute("CREATE TABLE sampled AS SELECT a, array_fill(1.5, '{2000}') FROM generate_series(1, 1000) a")
    while not node.session.execute("SELECT 1 FROM pg_stats WHERE tablename = 'sampled'").fetchall():
        assert node.run("SELECT pg_sleep(1)", 60_000) == ""


@pytest.mark.parametrize(
    "command",
    ["CREATE VIEW z AS", "CREATE TABLE z AS", "OPEN c FOR", "PREPARE p AS", "EXPLAIN", "DECLARE d CURSOR FOR"],
)
def test_long_planning_in_a_routine_times_out(node: WatchedNode, command: str) -> None:
    """Each view refers twice to the one before it. Filling them in backward makes that cheap until the last is used."""
    if node.session.execute("SELECT to_regclass('v0')").fetchall() == [(None,)]:
        for level in range(31):
            node.session.execute(f"CREATE VIEW v{level} AS SELECT 1 AS a".encode())
        for level in range(30, 0, -1):
            node.session.execute(
                f"CREATE OR REPLACE VIEW v{level} AS SELECT x.a FROM v{level - 1} x, v{level - 1} y".encode()
            )
    statement = f"{command} TABLE v30" if command.startswith("OPEN") else f"EXECUTE '{command} TABLE v30'"
    assert node.run(f"DO $$DECLARE c refcursor; BEGIN {statement}; END$$", 150) == "57014"


@pytest.mark.parametrize(
    "statement",
    [
        f"INSERT INTO lists VALUES ({TEN_GIGABYTES})",
        f"SELECT {TEN_GIGABYTES}",
        "SELECT ts_stat(repeat('a|', 400000))",
        f"DO $$BEGIN RAISE NOTICE '%', {TEN_GIGABYTES}; END$$",
        "DO $$BEGIN PERFORM ('[' || repeat('1e99999,', 700) || '1]')::jsonb; END$$",
    ],
)
def test_a_value_is_measured_before_it_is_expanded(node: WatchedNode, statement: str) -> None:
    assert node.run(statement, 60_000) == "54000"


@pytest.mark.parametrize(
    "use",
    [
        "PERFORM definer(array_fill(s, '{{100}}'))",
        "CREATE TABLE wide AS SELECT {columns}",
        "CREATE TABLE p (a text[]) PARTITION BY LIST (a); CREATE TABLE p1 PARTITION OF p FOR VALUES IN ({array})",
        "ALTER TABLE lists ADD b text[] DEFAULT {array}",
    ],
)
def test_a_shared_value_is_measured_before_it_is_encoded(node: WatchedNode, use: str) -> None:
    node.session.execute("CREATE OR REPLACE FUNCTION definer(text[]) RETURNS int SECURITY DEFINER RETURN 1")
    use = use.format(columns=", ".join([f"s AS c{number}" for number in range(100)]), array=TEN_GIGABYTES)
    assert node.run(f"DO $$DECLARE s text := repeat('x', 20000000); BEGIN {use}; END$$", 60_000) == "54000"


def test_a_wide_result_row_is_measured(node: WatchedNode) -> None:
    node.session.execute("CREATE FUNCTION big() RETURNS text RETURN repeat('x', 20000000)")
    query = f"SELECT {', '.join(['s'] * 150)} FROM big() s"
    assert node.run(query, 60_000) == "54000"
    for options in ("", "CSV", "BINARY"):
        with (
            pytest.raises(psycopg.errors.ProgramLimitExceeded),
            node.session.cursor().copy(f"COPY ({query}) TO STDOUT {options}") as copy,
        ):
            list(copy)


@pytest.mark.release
def test_the_search_for_an_escaped_quote_is_bounded(node: WatchedNode) -> None:
    with node.server.connect(client_encoding="SJIS") as session, ThreadPoolExecutor() as threads:
        node.watch(running := threads.submit(session.execute, b"a " * 20_000_000 + b"'\\'"), 600)
    assert getattr(running.exception(), "sqlstate", None) == "22P06"


@pytest.mark.parametrize(
    ("kind", "start", "sqlstate"), [("database", "IDENTIFY_SYSTEM", b"54000"), ("on", "", b"0A000")]
)
def test_replication_commands_are_bounded(node: WatchedNode, kind: str, start: str, sqlstate: bytes) -> None:
    with node.server.connect(replication=kind) as session:
        result = session.pgconn.exec_(f"{start} {',' * 1_000_000}".encode())
    assert result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) == sqlstate


def test_the_list_of_publications_is_bounded(node: WatchedNode) -> None:
    options = "'proto_version', '1', 'publication_names', repeat('p,', 500000) || 'p'"
    with node.server.connect() as session:
        session.execute("SELECT pg_create_logical_replication_slot('listed', 'pgoutput', true)")
        with pytest.raises(psycopg.errors.ProgramLimitExceeded):
            session.execute(f"SELECT pg_logical_slot_peek_binary_changes('listed', NULL, NULL, {options})")


def test_collation_rules_are_compiled_in_a_worker(node: WatchedNode) -> None:
    create = "CREATE COLLATION ruled (provider = icu, locale = 'und', rules = '{}')"
    assert node.run(create.format("&a<" + "Å" * 9), 150) == "57014"
    assert node.run(create.format("&a<z"), 60_000) == ""


@pytest.mark.release
def test_slow_collation_rules_are_refused(node: WatchedNode) -> None:
    rules = "".join([f"&a<{letter}ÅÅÅÅÅÅ" for letter in "bcdefghi"])
    assert node.run(f"CREATE COLLATION slow (provider = icu, locale = 'und', rules = '{rules}')", 600_000) == "54000"


@pytest.mark.release
@pytest.mark.parametrize("start", ["snapshot=true", "from=now"])
def test_a_stream_of_large_rows_is_preempted(node: WatchedNode, start: str) -> None:
    node.session.execute(
        "DROP TABLE IF EXISTS wide; CREATE TABLE wide (a int PRIMARY KEY);"
        "INSERT INTO wide SELECT generate_series(1, 400);"
        "ALTER TABLE wide ADD c timestamptz[] DEFAULT array_fill(now(), '{3000}')"
    )

    def read() -> None:
        with urlopen(f"http://127.0.0.1:{node.server.http_port}/v1/stream?tables=wide&{start}") as response:
            response.readline()
            node.session.execute("DELETE FROM wide")
            while b'"a":400' not in (line := response.readline()):
                assert line

    with ThreadPoolExecutor() as threads:
        node.watch(reading := threads.submit(read), 600)
    reading.result()


@pytest.mark.release
@pytest.mark.parametrize("reader", ["stream", "index job"])
def test_a_row_that_grows_when_decoded_does_not_affect_other_sessions(reader: str) -> None:
    with closing(WatchedNode()) as node, ThreadPoolExecutor() as threads:
        node.session.execute(
            "CREATE TYPE c AS (a int); CREATE TABLE padded AS SELECT 1 AS id, array_fill(ROW(1)::c, '{150000}');"
            "ALTER TYPE c " + ", ".join([f"ADD ATTRIBUTE a{number} int" for number in range(1500)])
        )

        def read() -> bytes:
            with urlopen(f"http://127.0.0.1:{node.server.http_port}/v1/stream?tables=padded&snapshot=true") as response:
                return next(bytes(line) for line in response if b"heartbeat" not in line)

        if reader == "stream":
            node.watch(reading := threads.submit(read), 600)
            assert b'{"__omitted":["array_fill"],"id":1}' in reading.result()
        else:
            assert node.run("CREATE INDEX CONCURRENTLY ON padded (id)", 600_000) == "53200"
        assert node.run("DROP TABLE padded", 60_000) == ""


def test_a_routine_that_keeps_growing_is_ended(node: WatchedNode) -> None:
    growing = "LOOP BEGIN a := a || (piece || random()::text); EXCEPTION WHEN OTHERS THEN END; END LOOP"
    block = f"DO $$DECLARE a text[]; piece text := repeat('x', 20000000); BEGIN {growing}; END$$"
    assert node.run(block, 60_000) == "53200"


def test_a_long_password_is_refused_without_normalizing_it(node: WatchedNode) -> None:
    assert node.run(f"DO $$BEGIN EXECUTE format('ALTER ROLE mal PASSWORD %L', {MARKS}); END$$", 60_000) == "0A000"


@pytest.mark.release
def test_verifiers_are_cheap(node: WatchedNode) -> None:
    key = "A" * 43 + "="
    alter = f"ALTER ROLE mal PASSWORD 'SCRAM-SHA-256$100000:{{}}${key}:{key}';"
    assert node.run(alter.format("AAAA" * 200), 60_000) == "54000"
    assert node.run(f"DO $$BEGIN LOOP {alter.format('AAAA')} END LOOP; END$$", 150) == "57014"
    assert node.run(alter.format("AAAA") * 100, 60_000) == ""
    with ThreadPoolExecutor() as threads, node.session.transaction():
        node.watch(pipeline := threads.submit(node.session.cursor().executemany, alter.format("AAAA"), [()] * 100), 600)
        pipeline.result()


def test_a_call_in_a_worker_returns_its_result_or_its_error(node: WatchedNode) -> None:
    session, text = node.session, "a" + "\u0301\u0316" * 2500
    session.execute("RESET ALL")
    session.execute("""
        CREATE FUNCTION normalized(t text) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN normalize(t); END';
        CREATE FUNCTION pieces(t text) RETURNS bigint LANGUAGE plpgsql AS
            $$BEGIN RETURN (SELECT count(*) FROM jsonb_array_elements(t::jsonb));
            EXCEPTION WHEN invalid_text_representation THEN RETURN -1; END$$
    """)
    assert session.execute("SELECT normalized(%s)", [text]).fetchone() == (unicodedata.normalize("NFC", text),)
    document = f'["{"x" * 2_000_000}", 1, 2]'
    with session.transaction():
        session.execute("INSERT INTO lists VALUES ('{kept}')")
        assert session.execute("SELECT pieces(%s), pieces(%s)", [document, document[:-1]]).fetchone() == (3, -1)
        assert session.execute("TABLE lists").fetchall() == [(["kept"],)]
        raise psycopg.Rollback


def test_a_call_in_a_worker_returns_the_pairs_of_an_hstore(node: WatchedNode) -> None:
    node.session.execute("RESET ALL")
    node.session.execute("CREATE TEMP TABLE pairs AS SELECT * FROM each(hstore('a', repeat('b', 2000000)))")
    assert node.session.execute("SELECT key, length(value) FROM pairs").fetchall() == [("a", 2_000_000)]


@pytest.mark.parametrize("kind", ["TABLE", "MATERIALIZED VIEW"])
def test_a_stored_query_may_wait(node: WatchedNode, kind: str) -> None:
    assert node.run(f"CREATE {kind} slept AS SELECT pg_sleep(0.01)::text; DROP {kind} slept", 60_000) == ""


def test_some_generated_calls(node: WatchedNode) -> None:
    generator = Generator(node, seed=0)
    for signature in islice(rounds(signatures(), seed=0), 12):
        generator.attack(signature)
    assert generator.outcomes["ok"]


@pytest.mark.fuzz(10)
@pytest.mark.release
@pytest.mark.timeout(2400)
@pytest.mark.parametrize("seed", seeds([1]))
def test_generated_calls(seed: int) -> None:
    with closing(WatchedNode()) as node:
        generator = Generator(node, seed=seed)
        for signature in islice(rounds(signatures(), seed=seed), 60):
            generator.attack(signature)
    assert FUZZ or sum(generator.accepted.values()) > len(generator.accepted) * 0.8
