"""Bytes and DPUs equal DSQL's formulas, with and without caches, in the node and in a forked worker.

Method: expected bytes are computed by hand from the storage encoding. Each case runs several times, so that caches
fill, over each protocol path, and on three nodes. Another session reads the difference from sys.usage.

A row of `t` has a key of 6 + 4 bytes, and a value of 1 (array) + 1 (id) + 1 (k) + 2 + 200 (v): 215 bytes. An entry of
its index has a key of 6 + 5 (k) + 4 (id) and a value of 4: 19 bytes.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import psycopg
import pytest
from psycopg import errors

from tests.server import Server
from tests.tiers import needs_full_node

pytestmark = pytest.mark.slow

Connection = psycopg.Connection[Any]

ROW, ENTRY, MINIMUM = 215, 19, 128
READ_DPU, WRITE_DPU = 0.00000183105, 0.00004883
V = "repeat('x', 200)"
SCHEMA = f"""
    CREATE TABLE t (id int PRIMARY KEY, k int, v text); CREATE INDEX ON t (k);
    INSERT INTO t SELECT i, i / 4, {V} FROM generate_series(0, 99) i;
    CREATE TABLE late (id int, k int, v text); INSERT INTO late SELECT i, 0, {V} FROM generate_series(0, 99) i;
    CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES t);
    CREATE TABLE small (id int PRIMARY KEY); INSERT INTO small VALUES (1), (2);
    CREATE EXTENSION pg_stat_statements"""
CACHES = "recent_writes,row_cache,range_cache,index_pages,row_pages,column_pages,batched_reads,row_hints,row_counts"
NODES = {
    "cached": {},
    "uncached": {"optimizations_off": f"{CACHES},tombstone_skip,bulk_unique_checks,plan_cache,optimistic_execution"},
    "forked": {
        "slice_ms_max": "0",
        "optimizations_off": "inline_plans,optimistic_execution",
        "transaction_memory_bytes": str(1 << 20),
    },
}

CASES = {  # statement: (bytes read, bytes written)
    "SELECT 1": (0, 0),
    "SELECT k FROM t WHERE id = 7": (ROW, 0),
    "SELECT k FROM t WHERE id = 777": (MINIMUM, 0),
    "SELECT * FROM small WHERE id = 1": (MINIMUM, 0),
    "SELECT * FROM small": (MINIMUM, 0),
    "SELECT sum(k) FROM t WHERE length(v) > 0": (100 * ROW, 0),
    "SELECT count(*) FROM t": (100 * ROW, 0),
    "SELECT v FROM t WHERE id BETWEEN 10 AND 29": (20 * ROW, 0),
    "SELECT v FROM t WHERE length(v) > 0 AND id % 10 = 6 ORDER BY id LIMIT 1": (7 * ROW, 0),
    "SELECT v FROM t WHERE k = 3": (max(4 * ENTRY, MINIMUM) + 4 * ROW, 0),
    "SELECT v FROM t WHERE k >= 3 ORDER BY k LIMIT 1 OFFSET 2": (MINIMUM + 3 * ROW, 0),  # rows 12 to 14
    "SELECT v FROM t WHERE id IN (1, 2, 3)": (3 * ROW, 0),
    "SELECT v FROM late WHERE id = 5": (MINIMUM + ROW + 4, 0),  # the index entry, and a row with an 8-byte row id
    f"UPDATE t SET v = {V} WHERE id = 7": (ROW, ROW),
    f"UPDATE t SET v = {V} WHERE id < 10": (10 * ROW, 10 * ROW),
}


@pytest.fixture(scope="module")
def nodes() -> Iterator[Callable[[str], Server]]:
    started: dict[str, Server] = {}

    def node(name: str) -> Server:
        if name not in started:
            started[name] = Server(**NODES[name])
            started[name].start()
            with started[name].connect() as connection:
                connection.execute(SCHEMA)
                connection.execute("ALTER TABLE late ADD PRIMARY KEY (id)")
                connection.execute("ANALYZE")
        return started[name]

    yield node
    for server in started.values():
        server.kill()


@pytest.fixture(params=NODES)
def any_node(request: pytest.FixtureRequest, nodes: Callable[[str], Server]) -> Server:
    return nodes(request.param)


@pytest.fixture
def server(nodes: Callable[[str], Server]) -> Server:
    return nodes("cached")


def value(connection: Connection, query: str, *parameters: object) -> Any:
    return connection.execute(query, parameters or None).fetchall()[0][0]


def eventually(condition: Callable[[], object]) -> None:
    while not condition():  # pytest-timeout ends a test that never gets here
        time.sleep(0.02)


class Observer:
    """Reports the usage of the application `measured` since the previous report."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._before = self._totals()

    def _totals(self) -> list[float]:
        row = self._connection.execute(
            "SELECT sum(bytes_read), sum(bytes_written), sum(read_dpu), sum(write_dpu), sum(compute_dpu) "
            "FROM sys.usage WHERE application = 'measured'"
        ).fetchall()[0]
        return [float(each or 0) for each in row]

    def take(self) -> list[float]:
        """Return the new bytes read, bytes written, read DPUs, write DPUs and compute DPUs."""
        before, self._before = self._before, self._totals()
        return [now - then for now, then in zip(self._before, before, strict=True)]

    def check(self, read: int, written: int, what: object = "") -> None:
        """Assert that there has been one transaction, with these bytes."""
        expected = [read, written, read and max(read, 2048) * READ_DPU, written and max(written, 1024) * WRITE_DPU]
        *found, compute = self.take()
        assert found == pytest.approx(expected, abs=1e-9), what
        assert compute > 0, what


@pytest.fixture
def measured(any_node: Server) -> Iterator[tuple[Connection, Observer]]:
    with any_node.connect(application_name="measured") as connection, any_node.connect() as other:
        yield connection, Observer(other)


def test_statements(measured: tuple[Connection, Observer]) -> None:
    connection, observer = measured
    for statement, (read, written) in CASES.items():
        for options in ({"prepare": False}, {"prepare": False}, {"prepare": False, "binary": True}):
            connection.execute(statement, **options)
            observer.check(read, written, (statement, options))
        connection.pgconn.prepare(b"", statement.encode())
        for _ in range(2):
            connection.pgconn.exec_prepared(b"", [])
            observer.check(read, written, (statement, "prepared"))


def test_minima_apply_once_to_a_transaction(measured: tuple[Connection, Observer]) -> None:
    connection, observer = measured
    for isolation in ("READ COMMITTED", "SERIALIZABLE"):
        connection.execute(f"BEGIN ISOLATION LEVEL {isolation}")
        connection.execute(f"INSERT INTO t VALUES (100, 1, {V})")  # the key is looked up; a row and an entry
        connection.execute("INSERT INTO child VALUES (1, 7)")  # the key and the parent are looked up
        connection.execute("SELECT v FROM t WHERE k = 3")
        connection.execute("ROLLBACK")
        observer.check(3 * MINIMUM + 5 * ROW, ROW + 2 * MINIMUM, isolation)


def test_copy_cursors_ddl_and_failures(measured: tuple[Connection, Observer]) -> None:
    connection, observer = measured
    with connection.transaction(force_rollback=True), connection.cursor().copy("COPY t FROM STDIN") as copy:
        for number in range(100, 120):
            copy.write_row((number, 1, "x" * 200))
    observer.check(20 * MINIMUM, 20 * (ROW + MINIMUM))
    with connection.cursor().copy("COPY t TO STDOUT") as copy:
        assert len(list(copy)) == 100
    observer.check(100 * ROW, 0)
    connection.execute("BEGIN; DECLARE c CURSOR FOR SELECT v FROM t; FETCH 3 FROM c; FETCH ALL FROM c; COMMIT")
    observer.check(100 * ROW, 0)
    with pytest.raises(errors.DivisionByZero):
        connection.execute("SELECT 1 / (id - 11) FROM t WHERE id < 12 ORDER BY id")
    observer.check(12 * ROW, 0)
    connection.execute("BEGIN; CREATE INDEX ON t (v); ROLLBACK")
    read, written, *_ = observer.take()
    assert read >= 100 * ROW  # and the catalog's records
    assert written >= 100 * (6 + 202 + 4 + 4)


def test_statement_that_starts_over_counts_once(measured: tuple[Connection, Observer]) -> None:
    """The statement is too slow for the fast path, and writes too much for a forked worker."""
    connection, observer = measured
    connection.execute("BEGIN")
    connection.execute("INSERT INTO small SELECT generate_series(3, 20002)", prepare=True)
    connection.execute("ROLLBACK")
    observer.check(20_000 * MINIMUM, 20_000 * MINIMUM)


def test_explain(any_node: Server) -> None:
    update = f"UPDATE t SET v = {V} WHERE id = 7"
    with any_node.connect() as connection:
        lines = [line for (line,) in connection.execute(f"EXPLAIN ANALYZE VERBOSE {update}")][-5:]
        compute = float(re.fullmatch(r"  Compute: (\d+\.\d{5}) DPU", lines[1])[1])
        assert compute > 0
        assert lines == [
            "Statement DPU Estimate:",
            lines[1],
            "  Read: 0.00039 DPU (Transaction minimum: 0.00375)",
            "  Write: 0.01050 DPU (Transaction minimum: 0.05000)",
            f"  Total: {compute + 0.01089:.5f} DPU",
        ]
        lines = [line for (line,) in connection.execute("EXPLAIN ANALYZE VERBOSE SELECT v FROM t")]
        assert lines[-3:-1] == ["  Read: 0.03937 DPU", "  Write: 0.00000 DPU"]
        found = value(connection, f"EXPLAIN (ANALYZE, VERBOSE, FORMAT JSON) {update}")[0]["Statement DPU Estimate"]
        assert (list(found), found["Read"]) == (["Compute", "Read", "Write", "Total"], 0.00039)
        assert "<Write>0.0105</Write>" in value(connection, f"EXPLAIN (ANALYZE, VERBOSE, FORMAT XML) {update}")
        assert "    Write: 0.0105\n" in value(connection, f"EXPLAIN (ANALYZE, VERBOSE, FORMAT YAML) {update}")
        assert "DPU" not in str(connection.execute(f"EXPLAIN ANALYZE {update}").fetchall())


def test_pg_stat_statements(any_node: Server) -> None:
    with any_node.connect(options="-c pg_stat_statements.track=top") as connection:
        for number in range(8):  # psycopg prepares it after five
            connection.execute(f"UPDATE t AS counted SET v = {V} WHERE id = %s", (number,))
            with pytest.raises(errors.DivisionByZero):
                connection.execute("SELECT 1 / k FROM t WHERE id = 0")
        found = connection.execute(
            "SELECT sum(bytes_read), sum(bytes_written), sum(read_dpu), sum(write_dpu), "
            "sum(total_dpu - compute_dpu), min(compute_dpu) > 0 FROM pg_stat_statements WHERE query ~ '^UPDATE t AS c'"
        ).fetchall()[0]
    size = 8 * ROW
    assert [*map(float, found)] == pytest.approx(
        [size, size, size * READ_DPU, size * WRITE_DPU, size * (READ_DPU + WRITE_DPU), 1]
    )


def test_killed_worker(nodes: Callable[[str], Server]) -> None:
    server = nodes("forked")
    with server.connect(application_name="measured") as connection, server.connect() as other:
        observer = Observer(other)
        assert server.process is not None
        children = Path(f"/proc/{server.process.pid}/task/{server.process.pid}/children")

        def has_worked() -> bool:
            try:
                return any(
                    int(Path(f"/proc/{child}/stat").read_text().split()[13]) >= 20
                    for child in children.read_text().split()
                )
            except OSError:  # the observer's own worker has just ended
                return False

        with ThreadPoolExecutor() as pool:
            endless = "SELECT count(*) FROM generate_series(1, 1e12::int8) WHERE (SELECT max(v) FROM t) > ''"
            running = pool.submit(connection.execute, endless)
            eventually(has_worked)
            connection.cancel()
            assert isinstance(running.exception(), errors.QueryCanceled)
        read, *_, compute = observer.take()
        assert read == 100 * ROW
        assert compute >= 0.2


@pytest.mark.parametrize("condition", ["id = 7", "id BETWEEN 7 AND 7"])
def test_waiting_is_free_and_a_retry_counts(server: Server, condition: str) -> None:
    update = f"UPDATE t SET v = {V} WHERE {condition}"
    with server.connect(application_name="measured") as connection, server.connect() as other:
        for _ in range(3):  # so that the statement takes the fast path, for which a range needs a transaction block
            with connection.transaction():
                connection.execute(update, prepare=True)
        observer = Observer(other)
        connection.execute("SELECT pg_sleep(0.5)")
        assert observer.take()[-1] < 0.4
        with connection.transaction(), ThreadPoolExecutor() as pool, other.transaction():
            other.execute(update)
            pool.submit(connection.execute, update, prepare=True)
            eventually(lambda: value(other, "SELECT count(*) FROM pg_locks WHERE NOT granted"))
        observer.check(2 * ROW, ROW)


def test_count_needs_no_superseded_rows(server: Server) -> None:
    """Under an old snapshot, the table's size is estimated from the mean of the old and new versions of its rows."""
    with server.connect(application_name="measured") as connection, server.connect() as other:
        other.execute("CREATE TABLE counted (id int PRIMARY KEY, k int, v text); INSERT INTO counted TABLE t")
        with server.connect() as holder:
            holder.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM counted LIMIT 1")
            other.execute("UPDATE counted SET v = v || repeat('y', 10); DELETE FROM counted WHERE id >= 50")
            observer = Observer(other)
            assert value(connection, "SELECT count(*) FROM counted") == 50
            assert observer.take()[0] == 50 * (100 * ROW + 50 * (ROW + 10)) // 150
        eventually(lambda: value(connection, "SELECT count(*) FROM counted") and observer.take()[0] == 50 * (ROW + 10))


def test_rows_of_mixed_sizes_through_an_index(server: Server) -> None:
    with server.connect(application_name="measured") as connection, server.connect() as other:
        other.execute(f"""
            CREATE TABLE mixed (id int PRIMARY KEY, k int, v text); CREATE INDEX ON mixed (k);
            INSERT INTO mixed SELECT i, i / 4, CASE WHEN i = 1 THEN {V} END FROM generate_series(0, 99) i""")
        other.execute("ANALYZE mixed")
        observer = Observer(other)
        for k, rows in ((0, ROW + 3 * MINIMUM), (1, 4 * MINIMUM)):
            connection.execute(f"SELECT v FROM mixed WHERE k = {k}")
            observer.check(MINIMUM + rows, 0)


def test_background_index_build(server: Server) -> None:
    with server.connect() as connection:
        connection.execute("CREATE TABLE built AS SELECT * FROM late")
        connection.execute("CREATE INDEX CONCURRENTLY ON built (k)")
        built = "SELECT sum(bytes_written) FROM sys.usage WHERE application = 'CREATE INDEX CONCURRENTLY'"
        assert value(connection, built) >= 100 * MINIMUM


def test_visibility_applications_and_metrics(server: Server) -> None:
    with server.connect() as admin:
        admin.execute("CREATE ROLE chatty LOGIN")
        admin.execute("CREATE DATABASE elsewhere")
        with server.connect(user="chatty", application_name="first") as connection:
            for number in range(60):
                connection.execute(f"SET application_name = 'app {number}'")
            rows = connection.execute(
                "SELECT role, database, application, transactions, hour FROM sys.usage"
            ).fetchall()
        assert {row[:2] for row in rows} == {("chatty", "postgres"), (None, "postgres")}
        assert sum(row[3] for row in rows) == 60
        if len({row[4] for row in rows}) == 1:  # the limit applies to each hour
            assert len({row[2] for row in rows if row[0]}) == 51
            assert "(other)" in {row[2] for row in rows}
        stored = "SELECT stored_bytes FROM sys.usage WHERE database = 'postgres' AND role IS NULL ORDER BY hour DESC"
        assert value(admin, stored) == value(admin, "SELECT pg_database_size('postgres')")
        admin.execute("DROP ROLE chatty")
        assert value(admin, "SELECT sum(transactions) FROM sys.usage WHERE role = 'chatty'") == 61
        written, dpus = admin.execute("SELECT sum(bytes_written), sum(write_dpu) FROM sys.usage").fetchall()[0]
    with urlopen(f"http://127.0.0.1:{server.http_port}/metrics") as response:
        metrics = dict(line.rsplit(" ", 1) for line in response.read().decode().splitlines() if line[0] != "#")
    assert float(metrics["boreal_statement_written_bytes_total"]) == written
    assert float(metrics['boreal_dpus_total{kind="write"}']) == pytest.approx(dpus)


@needs_full_node("a gateway saves its usage and its lease in the journal, so a restart moves the LSN")
def test_restart_and_command(server: Server, tmp_path: Path) -> None:
    with server.connect(application_name="[billed]") as connection:
        connection.execute(f"UPDATE t SET v = {V} WHERE id < 10")
        position = value(connection, "SELECT pg_current_wal_lsn()")
    assert server.stop() == 0
    server.start()
    with server.connect() as connection:
        assert value(connection, "SELECT pg_current_wal_lsn()") == position

    def usage(*arguments: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "deploy.cli", "data", "usage", "--port", str(server.port), *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False, cwd=server.checkout)

    prices = tmp_path / "prices.toml"
    prices.write_text('currency = "EUR"\nmillion_dpus = 2e6\n')
    options = "--by", "application", "--since", "2020-01-01", "--prices", str(prices)
    report = json.loads(usage(*options, "--json").stdout)
    (row,) = (row for row in report["work"] if row["application"] == "[billed]")
    assert row["write_dpu"] == pytest.approx(10 * ROW * WRITE_DPU)
    assert row["cost"] == pytest.approx(2 * row["total_dpu"])
    assert report["storage"][0]["stored_bytes"] > 200 * ROW
    assert re.search(r"\[billed\] +2 +2,150 +2,150 .* EUR\n$", usage(*options).stdout, re.DOTALL)
    prices.write_text("dpu = 1")
    assert "unknown field `dpu`" in usage(*options).stderr


# ── budgets ──────────────────────────────────────────────────────────────────────────────────────────────────────────

DELAYED = "SELECT count(*) FROM pg_stat_activity WHERE (wait_event_type, wait_event) = ('Timeout', 'DpuBudget')"
READ = "SELECT k FROM t WHERE id = 7"


def limit(admin: Connection, connection: Connection) -> None:
    """Have the role of `connection` overspend on rows 50 to 99, and leave it a budget that repays that in 5 hours."""

    def allow(dpu_per_minute: float) -> None:
        admin.execute(f"ALTER ROLE {connection.info.user} SET boreal.dpu_per_minute = {dpu_per_minute}")
        admin.execute("SELECT FROM sys.usage")  # applies the budget, as happens once a second

    allow(0.2)  # A tiny budget could be spent on planning the UPDATE, which would then be delayed itself.
    connection.execute(f"UPDATE t SET v = {V} WHERE id BETWEEN 50 AND 99")
    allow(0.001)


@pytest.fixture
def admin(server: Server) -> Iterator[Connection]:
    with server.connect() as connection:
        connection.execute("CREATE ROLE spender LOGIN CREATEROLE IN ROLE pg_read_all_data, pg_write_all_data")
        yield connection
        connection.execute("DROP ROLE spender")


def test_budget_delays_every_path(server: Server, admin: Connection) -> None:
    with server.connect(user="spender") as connection, ThreadPoolExecutor() as pool:
        connection.execute("DECLARE held CURSOR WITH HOLD FOR SELECT 1")
        for prepare in (True, True, False):
            connection.execute(READ, prepare=prepare)
        limit(admin, connection)
        connection.execute("BEGIN; SET ROLE pg_read_all_data; COMMIT")
        others = ("FETCH held", "COPY t TO STDOUT", "NOTIFY channel, 'payload'", "PREPARE folded AS SELECT md5('x')")
        for statement, prepare in ((READ, True), (READ, False), *[(each, False) for each in others]):
            running = pool.submit(connection.execute, statement, prepare=prepare)
            eventually(lambda running=running: running.done() or value(admin, DELAYED))
            assert value(admin, READ) == 1
            connection.cancel()
            assert isinstance(running.exception(), errors.QueryCanceled)
        another = server.connect(user="spender", options="-c statement_timeout=50")
        with another, pytest.raises(errors.QueryCanceled, match="statement timeout"):
            another.execute(READ)
        running = pool.submit(connection.execute, READ)
        eventually(lambda: value(admin, DELAYED))
        admin.execute("ALTER ROLE spender SET boreal.dpu_per_minute = 600")  # the debt is paid in 50 ms
        assert running.result().fetchall() == [(1,)]


@pytest.mark.parametrize("wanted", [f"UPDATE t SET v = {V} WHERE id = 60", "SELECT pg_advisory_xact_lock(1)"])
def test_budget_does_not_delay_other_roles(server: Server, admin: Connection, wanted: str) -> None:
    with server.connect(user="spender") as holder, server.connect(user="spender") as own, ThreadPoolExecutor() as pool:
        holder.execute("BEGIN; SELECT pg_advisory_xact_lock(1); SELECT FROM t WHERE id = 60 FOR UPDATE")
        pool.submit(own.execute, wanted)
        eventually(lambda: value(admin, "SELECT count(*) FROM pg_locks WHERE NOT granted"))
        limit(admin, holder)
        running = pool.submit(lambda: [holder.execute(each) for each in (READ, READ, "COMMIT")])
        eventually(lambda: value(admin, DELAYED))  # although its own role waits for it
        admin.execute(wanted)
        running.result()


def test_budget_cannot_be_escaped(server: Server, admin: Connection) -> None:
    budget = "SELECT rolconfig FROM pg_roles WHERE rolname = %s"
    admin.execute("ALTER ROLE spender SET BOREAL.DPU_PER_MINUTE = 1000")
    with server.connect(user="spender") as connection:
        assert value(connection, "SHOW boreal.dpu_per_minute") == "1000"
        for statement in (
            "SET boreal.dpu_per_minute = 0",
            "RESET boreal.dpu_per_minute",
            "SELECT set_config('boreal.dpu_per_minute', '0', true)",
            "ALTER ROLE spender SET boreal.dpu_per_minute = 0",
            "ALTER ROLE CURRENT_USER RESET boreal.dpu_per_minute",
            "ALTER ROLE spender IN DATABASE postgres SET boreal.dpu_per_minute = 0",
            "ALTER ROLE postgres SET boreal.dpu_per_minute = 1",
        ):
            with pytest.raises(errors.InsufficientPrivilege):
                connection.execute(statement)
        connection.execute("ALTER ROLE spender RESET ALL")
        assert value(admin, budget, "spender") == ["boreal.dpu_per_minute=1000"]
        connection.execute("CREATE ROLE tenant; ALTER ROLE tenant SET boreal.dpu_per_minute = 5")
        assert value(admin, budget, "tenant") == ["boreal.dpu_per_minute=5"]
        connection.execute("ALTER ROLE tenant RESET ALL")
        assert value(admin, budget, "tenant") is None
        connection.execute("DROP ROLE tenant")
    with pytest.raises(psycopg.OperationalError, match="permission denied to set parameter"):
        server.connect(user="spender", options="-c boreal.dpu_per_minute=0")
    for invalid in ("-1", "'NaN'", "'much'"):
        with pytest.raises(errors.InvalidParameterValue):
            admin.execute(f"ALTER ROLE spender SET boreal.dpu_per_minute = {invalid}")
