"""Searches through `hnsw` and `ivfflat` indexes, on one node and through a gateway.

Each search is compared with the same query ordered by `distance + 0`, which no index serves. An index of fewer than
2,000 vectors compares all of them, so the rows must be equal. The node's metrics show whether the index has answered.
Those of a worker process arrive late, so with workers only the rows are checked.
"""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import psycopg
import pytest

from journal.settings import BULK_KEYS_MAX_DEFAULT
from loadtest.cpu_time import process_tree
from tests.server import Server
from tests.tiers import FUZZ, SECONDARY_PROCESS, needs_full_node

pytestmark = pytest.mark.long

Connection = psycopg.Connection[Any]
ROWS = 1200
needs_metrics = needs_full_node("it reads current metrics")
Q = "'[0.3,-0.2,0.5,0.1]'"
BITS = "B'" + "0110" * 10 + "'"


def metric(server: Server, name: str) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/metrics") as reply:
        lines = reply.read().decode().splitlines()
    return next(float(line.split()[-1]) for line in lines if line.startswith(f"boreal_vector_index_{name}"))


def faiss_processes(server: Server) -> list[int]:
    def command(place: Path) -> bytes:
        try:
            return (place / "cmdline").read_bytes()
        except OSError:
            return b""

    return [int(place.name) for place in process_tree(server.pid) if b"frontend.vectors.process" in command(place)]


def wait_until(condition: Callable[[], object]) -> None:
    while not condition():  # pytest-timeout is the bound
        time.sleep(0.02)


def rows(generator: random.Random, numbers: range, text: str = "") -> Iterator[tuple[object, ...]]:
    for number in numbers:
        vector = [round(generator.gauss(0, 1), 4) for _ in range(4)]
        yield number, number % 100, str(vector), f"{generator.getrandbits(40):040b}", text or f"row {number} " * 9


class Database:
    """A session in which the table `item` has `ROWS` random rows."""

    def __init__(self, server: Server) -> None:
        self.server, self.session, self.generator = server, server.connect(), random.Random(1)
        self.run("DROP SCHEMA IF EXISTS s CASCADE; CREATE SCHEMA s; SET search_path = s, public")
        self.run("CREATE EXTENSION IF NOT EXISTS vector SCHEMA public")
        self.run("CREATE TABLE item (id int PRIMARY KEY, kind int, v vector(4), b bit(40), note text)")
        self.load(range(ROWS))

    def load(self, numbers: range, text: str = "") -> None:
        with self.session.cursor().copy("COPY item FROM STDIN") as copy:
            for row in rows(self.generator, numbers, text):
                copy.write_row(row)

    def run(self, statement: Any, session: Connection | None = None) -> list[Any]:
        cursor = (session or self.session).execute(statement)
        return cursor.fetchall() if cursor.description else []

    def check(self, query: str, *, is_indexed: bool = True, session: Connection | None = None) -> list[Any]:
        """Compare a query with its exact form, in which the sort key between braces has `+ 0`. Return the rows."""
        expected = self.run(query.replace("{", "(").replace("}", ") + 0"), session)
        before = metric(self.server, "searches")
        assert self.run(query.replace("{", "(").replace("}", ")"), session) == expected, query
        assert SECONDARY_PROCESS or (metric(self.server, "searches") > before) == is_indexed, query
        return expected

    def nearest(self, where: str = "true", **options: Any) -> list[int]:
        query = f"SELECT id FROM s.item WHERE {where} ORDER BY {{v <-> {Q}}}, id LIMIT 5"
        return [row[0] for row in self.check(query, **options)]


@pytest.fixture(scope="module", params=["one node", "gateway"])
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    node = Server(range_bytes_max="1000000", conflict_window_seconds="2")
    if request.param == "gateway":
        node.become_gateway()
    with node:
        yield node
        assert "Traceback" not in node.log.read_text()


@pytest.fixture
def plain(server: Server) -> Iterator[Database]:
    database = Database(server)
    with database.session:
        yield database


@pytest.fixture
def db(plain: Database) -> Database:
    plain.run("CREATE INDEX by_v ON item USING hnsw (v vector_l2_ops)")
    plain.nearest()
    return plain


def test_operator_classes(plain: Database) -> None:
    operators = {"l2": "<->", "ip": "<#>", "cosine": "<=>", "l1": "<+>"}
    cases = [("b", "bit_hamming_ops", f"<~> {BITS}"), ("b", "bit_jaccard_ops", f"<%> {BITS}")]
    for key, kind in (("v", "vector"), ("(v::halfvec(4))", "halfvec")):
        cases += [(key, f"{kind}_{name}_ops", f"{operator} {Q}") for name, operator in operators.items()]
    for method in ("hnsw", "ivfflat"):
        for key, name, distance in cases:
            if method == "hnsw" or not ("l1" in name or "jaccard" in name):
                plain.run(f"CREATE INDEX one ON item USING {method} ({key} {name})")
                plain.check(f"SELECT id FROM item ORDER BY {{{key} {distance}}}, id LIMIT 7")
                plain.run("DROP INDEX one")


def test_query_shapes(db: Database) -> None:
    db.run("CREATE TABLE kind AS SELECT n AS id, n % 3 AS class FROM generate_series(0, 99) n")
    db.run("ALTER TABLE kind ADD PRIMARY KEY (id); ANALYZE")
    db.run(f"CREATE VIEW scored AS SELECT id, v <-> {Q} AS distance FROM item")
    for query in (
        f"SELECT id, v <-> {Q} FROM item ORDER BY {{{Q} <-> v}} LIMIT 3 OFFSET 20",
        "SELECT * FROM scored ORDER BY {distance} LIMIT 4",
        "SELECT id FROM item WHERE id <> 7 ORDER BY {v <-> (SELECT v FROM item WHERE id = 7)} LIMIT 5",
        f"SELECT i.id FROM item i JOIN kind k ON k.id = i.kind WHERE class = 1 ORDER BY {{v <-> {Q}}} LIMIT 5",
        f"SELECT i.id, class FROM item i LEFT JOIN kind k ON k.id = i.id ORDER BY {{v <-> {Q}}} LIMIT 5",
        f"SELECT id FROM item WHERE kind IN (SELECT id FROM kind WHERE class > 0) ORDER BY {{v <-> {Q}}} LIMIT 5",
        "SELECT a.id, n.id FROM item a, LATERAL (SELECT id FROM item ORDER BY {v <-> a.v} LIMIT 2) n WHERE a.id < 3",
        "SELECT ARRAY(SELECT id FROM item ORDER BY {v <-> a.v} LIMIT 2) FROM item a WHERE a.id = 3",
        f"SELECT id, rank() OVER (ORDER BY {{v <-> {Q}}}) FROM item LIMIT 9",
        f"SELECT id FROM item ORDER BY {{v <-> {Q}}} FETCH FIRST 3 ROWS WITH TIES",
        "SELECT id FROM item i WHERE id = 0 OR (SELECT class FROM kind WHERE id = i.kind) <> 1 "
        f"ORDER BY {{v <-> {Q}}} LIMIT 5",
        f"WITH n AS MATERIALIZED (SELECT id FROM item ORDER BY {{v <-> {Q}}} LIMIT 9) SELECT sum(id) FROM n",
    ):
        assert db.check(query)
    for query in (
        f"SELECT id FROM item ORDER BY {{v <-> {Q}}} DESC LIMIT 5",
        f"SELECT id FROM item ORDER BY {{v <=> {Q}}} LIMIT 5",
        f"SELECT id FROM item ORDER BY {{v <-> {Q}}} LIMIT 5 FOR UPDATE SKIP LOCKED",
        f"SELECT id FROM item WHERE id < 9 ORDER BY {{v <-> {Q}}} LIMIT 5",
        f"SELECT count(*) FROM item GROUP BY {{round(v <-> {Q})}} ORDER BY {{round(v <-> {Q})}} LIMIT 2",
        "SELECT id FROM item ORDER BY {v <-> NULL}, id LIMIT 5",
    ):
        assert db.check(query, is_indexed=False)
    with pytest.raises(psycopg.DataError, match="different vector dimensions"):
        db.run("SELECT id FROM item ORDER BY v <-> '[1]' LIMIT 1")
    plan = "\n".join(row[0] for row in db.run(f"EXPLAIN (ANALYZE) SELECT id FROM item ORDER BY v <-> {Q} LIMIT 5"))
    assert "Index Scan using by_v on item" in plan
    assert "rows=5 loops=1)\n              Order By: (v <-> " in plan


def test_routines_cursors_and_writes(db: Database) -> None:
    expected, before = db.nearest(), metric(db.server, "searches")
    select = f"SELECT id FROM item ORDER BY v <-> {Q} LIMIT 5"
    db.run(
        "CREATE FUNCTION near(q vector, n int) RETURNS SETOF int LANGUAGE plpgsql AS "
        "$$ BEGIN RETURN QUERY SELECT id FROM item ORDER BY v <-> q LIMIT n; END $$; "
        f"CREATE FUNCTION nearest() RETURNS int LANGUAGE sql STABLE AS $$ {select} $$; CREATE TABLE kept AS {select}"
    )
    assert [row[0] for row in db.run(f"SELECT near({Q}, 5)")] == [row[0] for row in db.run("TABLE kept")] == expected
    assert db.run("SELECT nearest()") == [(expected[0],)]
    bound = db.session.execute("SELECT id FROM item ORDER BY v <-> %s LIMIT %s", [Q[1:-1], 5], binary=True)
    assert [row[0] for row in bound] == expected
    with db.session.transaction():
        db.run(f"DECLARE c CURSOR FOR {select}")
        assert sorted(row[0] for row in db.run(f"DELETE FROM item WHERE id IN ({select}) RETURNING id")) == sorted(
            expected
        )
        assert [row[0] for row in db.run("FETCH ALL c")] == expected
    assert SECONDARY_PROCESS or metric(db.server, "searches") >= before + 6


def test_k_rows_whenever_k_match(db: Database) -> None:
    assert len(db.nearest("note LIKE '%77 %' IS NOT FALSE")) == 5
    assert db.nearest("(id = 5) IS NOT FALSE") == [5]
    db.run("UPDATE item SET v = CASE WHEN id % 2 = 0 THEN '[0,0,0,0]'::vector END WHERE id >= 3")
    db.run("CREATE INDEX ON item USING hnsw (v vector_cosine_ops)")
    assert len(db.check(f"SELECT id FROM item ORDER BY {{v <=> {Q}}}, id LIMIT 9")) == 9
    db.run("SET hnsw.max_scan_tuples = 10")
    assert len(db.nearest("(id % 200 = 0) IS NOT FALSE")) == 5


def test_snapshots_and_own_writes(db: Database) -> None:
    first = db.nearest()
    (then,) = db.run("SELECT clock_timestamp()::text")[0]
    with db.server.connect() as old:
        db.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM s.item", old)
        db.run(f"DELETE FROM item WHERE id = {first[0]}; UPDATE item SET v = '[9,9,9,9]' WHERE id = {first[1]}")
        db.run(f"INSERT INTO item VALUES (-1, 0, {Q}, NULL, repeat('long ', 99))")
        assert db.nearest()[:4] == [-1, *first[2:]]
        assert db.nearest(session=old) == first
        db.run(f"INSERT INTO s.item (id, v) VALUES (-2, {Q}), (-3, '[8,8,8,8]')", old)
        db.run(f"UPDATE s.item SET v = '[7,7,7,7]' WHERE id = {first[2]}; SAVEPOINT a", old)
        db.run(f"DELETE FROM s.item WHERE id = {first[3]}", old)
        assert db.nearest(session=old)[:4] == [-2, first[0], first[1], first[4]]
        db.run("ROLLBACK TO a", old)
        assert db.nearest(session=old) == [-2, *first[:2], *first[3:]]
        db.run(f"ROLLBACK; BEGIN; SET TRANSACTION AS OF SYSTEM TIME '{then}'", old)
        assert db.nearest(session=old) == first
        db.run("REINDEX INDEX by_v")
        db.nearest()
        assert db.nearest(session=old, is_indexed=False) == first


def test_a_nearer_row_conflicts_with_a_serializable_search(db: Database) -> None:
    db.run("BEGIN ISOLATION LEVEL SERIALIZABLE")
    db.run(f"SELECT id FROM item ORDER BY v <-> {Q} LIMIT 5; INSERT INTO item (id) VALUES (-1)")
    with db.server.connect() as other:
        db.run(f"INSERT INTO s.item (id, v) VALUES (-2, {Q})", other)
    with pytest.raises(psycopg.errors.SerializationFailure):
        db.run("COMMIT")


def test_hidden_rows_are_not_observable(db: Database) -> None:
    db.run("DROP ROLE IF EXISTS tenant; CREATE ROLE tenant; GRANT USAGE ON SCHEMA s TO tenant")
    db.run("GRANT SELECT ON item TO tenant; ALTER TABLE item ENABLE ROW LEVEL SECURITY")
    db.run("CREATE POLICY half ON item USING (kind >= 50)")
    explain = f"EXPLAIN (ANALYZE, COSTS OFF, TIMING OFF, SUMMARY OFF) SELECT id FROM item ORDER BY v <-> {Q} LIMIT 5"
    seen = []
    for place in (Q, "'[9,9,9,9]'"):
        db.run(f"RESET ROLE; UPDATE item SET v = {place} WHERE kind < 20; SET ROLE tenant")
        found = db.nearest("1 / (kind / 50) = 1 IS NOT FALSE")
        assert all(number % 100 >= 50 for number in found)
        seen.append((found, db.run(explain)))
    assert seen[0] == seen[1]


def test_the_node_calls_no_function_that_the_owner_may_not() -> None:
    """Otherwise the owner could test a guess of the function's result, because a row with an error has no vector."""
    node = Server()
    node.module = "tests.vectors.unchecked_expressions"
    with node:
        plain = Database(node)
        nearest = plain.nearest(is_indexed=False)
        [(guess,)] = plain.run(f"SELECT md5('{nearest[0]}')")
        plain.run(
            f"""CREATE INDEX ON item USING hnsw (v vector_l2_ops)
            WHERE 1 / (md5(id::text) <> '{guess}')::int = 1 OR id >= 0;
            ANALYZE item; ALTER TABLE item OWNER TO pg_monitor; REVOKE EXECUTE ON FUNCTION md5(text) FROM PUBLIC"""
        )
        assert plain.nearest("id >= 0", is_indexed=False) == nearest


def test_partial_indexes_domains_and_partitions(plain: Database) -> None:
    plain.run("CREATE INDEX ON item USING hnsw (v vector_l2_ops) WITH (m = 4, ef_construction = 8) WHERE kind < 60")
    plain.nearest(is_indexed=False)
    first = plain.nearest("kind < 60")
    plain.run(f"UPDATE item SET kind = 99 WHERE id = {first[0]}; ALTER TABLE item RENAME note TO remark")
    plain.run(f"ALTER TABLE item ADD extra int; UPDATE item SET kind = 0, v = {Q} WHERE id = 99")
    assert plain.nearest("kind < 60") == [99, *first[1:]]
    plain.run("CREATE INDEX ON item USING hnsw ((subvector(v, 2, 2)::vector(2)) vector_l1_ops)")
    plain.check("SELECT id FROM item ORDER BY {subvector(v, 2, 2)::vector(2) <+> '[1,1]'} LIMIT 5")
    plain.check("SELECT id FROM item ORDER BY {subvector(v, 1, 2)::vector(2) <+> '[1,1]'} LIMIT 5", is_indexed=False)
    plain.run("CREATE DOMAIN place AS vector(4); CREATE TABLE part (id int, v place) PARTITION BY HASH (id)")
    for number in range(2):
        plain.run(f"CREATE TABLE part{number} PARTITION OF part FOR VALUES WITH (MODULUS 2, REMAINDER {number})")
    plain.run("CREATE INDEX ON part USING hnsw (v vector_l2_ops); INSERT INTO part SELECT id, v FROM item")
    plain.check(f"SELECT id FROM part ORDER BY {{v <-> {Q}}} LIMIT 9")


def test_materialized_views_and_unusual_expressions(plain: Database) -> None:
    plain.run("CREATE MATERIALIZED VIEW m AS TABLE item; CREATE INDEX ON m USING hnsw (v vector_l2_ops)")
    for _ in range(2):
        plain.check(f"SELECT id FROM m ORDER BY {{v <-> {Q}}} LIMIT 5")
        plain.run("DELETE FROM item WHERE id % 7 = 0; REFRESH MATERIALIZED VIEW m")
    costly = "length(translate(repeat('x', CASE id WHEN 1 THEN 9000000 ELSE 1 END), 'x', 'y')) > 0"
    plain.run(f"CREATE INDEX ON item USING hnsw (v vector_l2_ops) WHERE {costly}")
    plain.nearest(costly)
    plain.run("CREATE FUNCTION same(v vector) RETURNS vector IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN v; END'")
    plain.run("CREATE INDEX ON item USING hnsw ((same(v)::vector(4)) vector_l2_ops)")
    plain.check(f"SELECT id FROM item ORDER BY {{same(v)::vector(4) <-> {Q}}} LIMIT 5", is_indexed=False)


@pytest.mark.parametrize("condition", ["id::checked >= 0", "ARRAY[id]::above[] IS NOT NULL"])
def test_a_domain_check_that_needs_a_session_loses_no_rows(plain: Database, condition: str) -> None:
    plain.run("CREATE DOMAIN checked AS int CHECK (VALUE > 900 OR current_setting('app.flag') = 'on')")
    plain.run("CREATE DOMAIN above AS checked; SET app.flag = 'on'; ANALYZE item")
    plain.run(f"CREATE INDEX ON item USING hnsw (v vector_l2_ops) WHERE {condition}")
    plain.nearest(condition, is_indexed=False)


def test_large_transactions_and_rewrites(db: Database) -> None:
    first = db.nearest()
    old = db.server.connect()
    db.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM s.item", old)
    with db.session.transaction():
        db.run(f"DELETE FROM item WHERE id = {first[0]}; INSERT INTO item (id, v) VALUES (-1, {Q})")
        db.load(range(ROWS, ROWS + 200), "long " * 2000)
        db.run(f"UPDATE item SET v = {Q} WHERE id = {ROWS}")
    assert db.nearest()[:2] == [-1, ROWS]
    with old:
        assert db.nearest(session=old) == first, "the table has not been scanned again"
    db.run(f"DELETE FROM item WHERE id >= {ROWS}; ALTER TABLE item ALTER kind TYPE bigint")
    assert db.nearest() == [-1, *first[1:]]
    db.run("DROP TABLE item")
    wait_until(lambda: not faiss_processes(db.server))


@needs_metrics
@pytest.mark.parametrize(("method", "setting"), [("hnsw", "hnsw.ef_search"), ("ivfflat", "ivfflat.probes")])
def test_graphs_and_lists(plain: Database, method: str, setting: str) -> None:
    plain.load(range(ROWS, 4200))
    plain.run("UPDATE item SET v = ARRAY[3e38, -3e38, id, 3e38] WHERE id % 100 = 50")
    options = "m = 2, ef_construction = 4" if method == "hnsw" else "lists = 100"
    plain.run(f"CREATE INDEX ON item USING {method} (v vector_l2_ops) WITH ({options}); SET {setting} = 1")
    query = "SELECT ARRAY(SELECT id FROM item ORDER BY {v <-> a.v} LIMIT 10) FROM item a WHERE id < 20"
    indexed, exact = query.replace("{", "").replace("}", ""), query.replace("{", "(").replace("}", ") + 0")
    plain.run(indexed)
    wait_until(lambda: not metric(plain.server, "pending_rows"))
    plain.run("DELETE FROM item WHERE id % 10 = 9")
    found = plain.run(indexed)
    assert {len(row[0]) for row in found} == {10}
    assert found != plain.run(exact), "so narrow a search misses some rows"
    plain.run(f"SET {setting} = 100")
    plain.check(query)


@needs_metrics
def test_the_memory_limit_and_a_crash_of_either_process() -> None:
    with Server(vector_index_bytes_max="500000") as server:
        db = Database(server)
        db.run("CREATE INDEX ON item USING hnsw (v vector_l2_ops); CREATE INDEX ON item USING hnsw (b bit_hamming_ops)")
        first, by_bits = db.nearest(), f"SELECT id FROM item ORDER BY {{b <~> {BITS}}}, id LIMIT 5"
        db.check(by_bits)
        assert db.nearest(is_indexed=False) == first
        assert 0 < metric(server, "bytes") <= 500000
        os.kill(*faiss_processes(server), signal.SIGKILL)
        db.check(by_bits, is_indexed=False)
        server.kill()
        server.start()
        db.session = server.connect()
        assert db.nearest() == first


@pytest.mark.fuzz
def test_searches_during_the_writes_of_another_node(db: Database) -> None:
    """A gateway is not sent the long rows that another gateway writes. Every fifth write is a large transaction."""
    behind = db.server.behind
    other = db.server if behind is None else behind.new_gateway()

    def write(session: Connection) -> None:
        generator = random.Random(2)
        for number in range(300 if FUZZ else 30):
            vector = [generator.gauss(0, 1) for _ in range(4)]
            db.run(
                f"UPDATE s.item SET v = '{vector}'::vector * '[0.1,0.1,0.1,0.1]' + {Q} WHERE id = {number % 7}; "
                f"DELETE FROM s.item WHERE id = {-number + 3} AND id < 0; "
                f"INSERT INTO s.item VALUES ({-number - 1}, 0, '{vector}'::vector * '[0.1,0.1,0.1,0.1]' + {Q}, NULL, "
                f"repeat('x', {600_000 if number % 5 == 0 else 100}))",
                session,
            )

    with nullcontext() if behind is None else other, other.connect() as session, ThreadPoolExecutor(1) as pool:
        writing, is_last = pool.submit(write, session), False
        while not is_last:
            is_last = writing.done()
            db.run("BEGIN ISOLATION LEVEL REPEATABLE READ")
            db.nearest()
            db.run("COMMIT")
        writing.result()


@pytest.mark.release
def test_a_gateway_scans_the_table_after_an_event_without_keys() -> None:
    server = Server(range_bytes_max="100000000")
    server.become_gateway()
    with server:
        db = Database(server)
        db.run("CREATE INDEX ON item USING hnsw (v vector_l2_ops)")
        first = db.nearest()
        with db.session.transaction():
            db.run(f"INSERT INTO item (id) SELECT generate_series({ROWS}, {ROWS + BULK_KEYS_MAX_DEFAULT})")
            db.run(f"DELETE FROM item WHERE id = {first[0]}; UPDATE item SET v = {Q} WHERE id = {ROWS}")
        assert db.nearest()[0] == ROWS


def test_searches_of_forked_workers() -> None:
    with Server(slice_ms_max="0") as server:
        db = Database(server)
        db.run("CREATE INDEX ON item USING hnsw (v vector_l2_ops)")
        assert len(db.nearest("(id % 50 = 0) IS NOT FALSE")) == 5


def test_a_search_can_be_canceled_while_the_process_is_stuck(db: Database) -> None:
    (process,) = faiss_processes(db.server)
    os.kill(process, signal.SIGSTOP)
    try:
        with pytest.raises(psycopg.errors.QueryCanceled):
            db.run(f"SET LOCAL statement_timeout = 100; SELECT id FROM item ORDER BY v <-> {Q} LIMIT 5")
    finally:
        os.kill(process, signal.SIGCONT)
    db.nearest()


@pytest.mark.release
def test_erasure_ends_the_process(db: Database) -> None:
    (process,), behind = faiss_processes(db.server), db.server.behind
    data = db.server.data if behind is None else behind.members[0].data
    command = [
        sys.executable,
        "-m",
        "deploy.cli",
        "data",
        "history",
        "erase",
        "--data",
        str(data),
        "--before",
        "now",
        "--yes",
    ]
    subprocess.run(command, check=True, capture_output=True)
    wait_until(lambda: process not in faiss_processes(db.server))
    db.nearest()


def test_an_error_in_the_indexed_expression_rejects_the_row(db: Database) -> None:
    create = "CREATE INDEX ON mixed USING hnsw ((v::vector(3)) vector_l2_ops)"
    insert = "INSERT INTO mixed VALUES ('[1,2]')"
    for first, second in ((create, insert), (insert, create)):
        with pytest.raises(psycopg.errors.DataException, match="expected 3 dimensions"):
            db.run(f"CREATE TABLE mixed (v vector); {first}; {second}")


@pytest.mark.parametrize("method", ["hnsw", "ivfflat"])
@pytest.mark.parametrize(("name", "operator", "step"), [("l2", "<->", 0), ("cosine", "<=>", 1)])
def test_all_ties_are_found(plain: Database, method: str, name: str, operator: str, step: int) -> None:
    """The cosine distances of parallel vectors are equal, although their ranks in the index may differ."""
    plain.run(f"CREATE INDEX ON item USING {method} (v vector_{name}_ops)")
    for count in (2, 7, 41, 150):
        plain.run(f"UPDATE item SET v = array_fill(5 + id * {step}, ARRAY[4]) WHERE id < {count}")
        query = f"SELECT id FROM item WHERE id <> 3 ORDER BY {{v {operator} '[5,5,5,5]'}}"
        plain.check(f"SELECT id FROM ({query} FETCH FIRST 3 ROWS WITH TIES) x ORDER BY id")
        plain.check(f"{query}, id DESC LIMIT 3")
        plain.check(f"{query}, id LIMIT 2 OFFSET 1")
