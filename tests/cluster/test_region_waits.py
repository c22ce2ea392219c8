"""sys.statements and EXPLAIN ANALYZE name each wait for another region, and sys.lock_moves the tables that cause them.

Method: two regions run as real processes. Each case runs a statement that cannot avoid one kind of wait, which must
then take at least the delay of the link. tests/cluster/test_commits_in_flight.py covers the waits of reads.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import psycopg
import pytest

from tests.cluster.test_cross_region_locks import ADD, LAYOUTS, Connection, Sessions, running
from tests.cluster.test_three_regions import eventually, value
from tests.local_cluster import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("region_waits"), pytest.mark.timeout(300)]

ROUND_TRIP_MS_MIN = 1
MOVES = "SELECT coalesce(jsonb_object_agg(table_name, moves), '{}') FROM sys.lock_moves"


@pytest.fixture(
    scope="module",
    params=[
        "members",
        pytest.param("gateways", marks=pytest.mark.release),
        pytest.param("workers", marks=pytest.mark.release),
    ],
)
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with running(tmp_path_factory.mktemp("regions"), **LAYOUTS[request.param]) as made:
        yield made


@pytest.fixture
def sessions(cluster: LocalCluster) -> Iterator[Sessions]:
    with ExitStack() as stack:
        yield Sessions(cluster, stack)


def explained_ms(session: Connection, sql: str) -> dict[str, float]:
    return dict(value(session, f"EXPLAIN (ANALYZE, FORMAT JSON) {sql}")[0]["Region Waits"])


@pytest.mark.parametrize(
    ("cause", "near_sql", "far_sql"),
    [
        ("lock", ADD, ADD),
        ("lock", "SELECT pg_advisory_xact_lock(1)", "SELECT pg_advisory_xact_lock(1)"),
        ("sequence", "SELECT 1", "SELECT nextval('child_id_seq')"),
        ("sequence", "SELECT 1", "SELECT setval('child_id_seq', 100)"),
        ("transaction_id", "SELECT 1", "SELECT pg_current_xact_id()"),
        ("commit", "SELECT 1", "SELECT pg_logical_emit_message(false, 'a', 'b')"),
        ("request", "SELECT 1", "SELECT count(*) FROM pg_locks"),
    ],
)
def test_explain_names_the_cause(sessions: Sessions, cause: str, near_sql: str, far_sql: str) -> None:
    sessions.near.execute(near_sql)
    waits = explained_ms(sessions.far, far_sql)
    assert waits[cause] > ROUND_TRIP_MS_MIN
    assert {name for name, ms in waits.items() if ms} <= {cause, "lock", "read_barrier", "commit_in_flight"}


@pytest.mark.parametrize("is_prepared", [False, True])
def test_statistics_explain_a_write_and_its_commit(sessions: Sessions, is_prepared: bool) -> None:
    table = "prepared" if is_prepared else "simple"
    sessions.near.execute(f"CREATE TABLE {table} (id serial PRIMARY KEY)")
    sessions.far.execute("SET pg_stat_statements.track = top")
    for _ in range(5):
        sessions.far.execute(f"INSERT INTO {table} DEFAULT VALUES", prepare=is_prepared)

    columns = "total_exec_time, commit_ms, sequence_ms, cross_region_lock_ms, transaction_id_ms + request_ms"
    found = sessions.far.execute(f"SELECT {columns} FROM sys.statements WHERE query ^@ 'INSERT INTO {table}'")
    [(total_ms, commit_ms, sequence_ms, lock_ms, other_ms)] = found.fetchall()
    assert commit_ms > 5 * ROUND_TRIP_MS_MIN
    assert sequence_ms > ROUND_TRIP_MS_MIN
    assert other_ms == 0
    assert commit_ms + sequence_ms + lock_ms <= total_ms


def test_a_table_that_moves_is_shown_in_the_whole_region_to_its_readers(sessions: Sessions) -> None:
    for session in (sessions.near, sessions.far) * 5:
        session.execute(ADD)
    moves = value(sessions.also_far, MOVES)
    assert moves.keys() == {"t"}
    assert moves["t"] >= 5

    sessions.far.execute(ADD)
    assert value(sessions.also_far, MOVES) == moves

    sessions.far.execute("CREATE ROLE reader; SET ROLE reader")
    assert value(sessions.far, MOVES) == {}
    sessions.near.execute("GRANT SELECT ON t TO reader")
    assert value(sessions.far, MOVES) == moves

    sessions.near.execute("CREATE DATABASE other")
    with psycopg.connect(sessions.nodes[1].dsn, dbname="other") as other:
        assert value(other, MOVES) == {}


def test_explain_reports_the_wait_for_a_holder_and_runs_once(sessions: Sessions) -> None:
    sessions.near.execute(f"BEGIN; {ADD}")
    waiting = sessions.blocked(sessions.far, f"EXPLAIN (ANALYZE, FORMAT JSON) {ADD}")
    sessions.near.execute("COMMIT")
    [report] = waiting.result().fetchone()[0]
    assert report["Execution Time"] >= report["Region Waits"]["lock"] > ROUND_TRIP_MS_MIN
    assert value(sessions.far, "SELECT v FROM t WHERE id = 1") == 2


def test_the_commit_that_takes_over_an_advisory_lock_is_a_lock_wait(cluster: LocalCluster, sessions: Sessions) -> None:
    lock, lost = "SELECT pg_advisory_xact_lock(2)", sessions.nodes[1].name
    sessions.near.execute(lock)
    assert explained_ms(sessions.near, lock)["lock"] == 0

    def is_taken_over() -> bool:
        try:
            return explained_ms(sessions.near, lock)["lock"] > ROUND_TRIP_MS_MIN
        except psycopg.OperationalError:  # The lost node may have been the leader.
            return False

    cluster.kill(lost)
    eventually(is_taken_over, 120)
    cluster.start(lost)
    cluster.wait_until_ready([lost])
