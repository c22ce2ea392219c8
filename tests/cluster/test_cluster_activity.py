"""The views of sessions, locks, statements and conflicts cover all regions, and name a node that they lack.

Method: two regions with delay between them run as real processes. Sessions in one observe those in the other. The
expected results are PostgreSQL's for the sessions of one server. The last tests pause and kill a node.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import pstdev

import psycopg
import pytest
from psycopg import errors

from deploy.server.admin.api import LeaderOrder
from frontend.session.system.pg_locks import PREFETCHED_KEYS_MAX, ROWS_MAX
from tests.cluster.test_cross_region_locks import ADD, LAYOUTS, Connection, Sessions, near_and_far, running
from tests.cluster.test_region_activity import IN_WORKER, rows, warnings_of
from tests.cluster.test_three_regions import eventually, lead, value
from tests.local_cluster import LocalCluster, NodePlace

pytestmark = [pytest.mark.long, pytest.mark.xdist_group("cluster_activity"), pytest.mark.timeout(300)]

WHO_BLOCKS_WHOM = """
    SELECT blocked.pid, blocking.pid, blocking.state, blocking.query FROM pg_stat_activity blocked
    JOIN pg_stat_activity blocking ON blocking.pid = ANY (pg_blocking_pids(blocked.pid))"""
VIEWS = ("pg_stat_activity", "pg_locks", "pg_stat_statements", "sys.locks", "sys.statements", "sys.conflicts")


@pytest.fixture(scope="module", params=["members", pytest.param("gateways", marks=pytest.mark.release)])
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with running(tmp_path_factory.mktemp("regions"), **LAYOUTS[request.param]) as made:
        with connect(near_and_far(made)[0][0]) as connection:
            connection.execute("CREATE EXTENSION pg_stat_statements; CREATE ROLE guest LOGIN")
        yield made


@pytest.fixture
def sessions(cluster: LocalCluster) -> Iterator[Sessions]:
    with ExitStack() as stack:
        yield Sessions(cluster, stack)


def connect(node: NodePlace, user: str = "postgres") -> closing[Connection]:
    return closing(psycopg.connect(node.dsn, autocommit=True, user=user))


def make_leader(cluster: LocalCluster, node: NodePlace) -> None:
    """Move the journal's leader to a member, so that the other region can fail without an election."""
    if lead(cluster) != node.name:
        cluster.send_admin_request(LeaderOrder(node.name))
    eventually(lambda: cluster.leader() == node.name, 120)


def test_a_lock_holder_in_the_other_region_is_found(sessions: Sessions) -> None:
    holder, waiter, observer = sessions.near, sessions.far, sessions.observer
    holder_pid, waiter_pid, warnings = holder.info.backend_pid, waiter.info.backend_pid, warnings_of(observer)
    near, far, _ = sessions.nodes
    holder.execute("BEGIN")
    holder.execute(ADD)
    waiting = sessions.blocked(waiter, ADD)

    expected = [(waiter_pid, holder_pid, "idle in transaction", ADD)]
    observer.execute(
        f"CREATE FUNCTION pg_temp.found() RETURNS int8 LANGUAGE sql AS 'SELECT count(*) FROM ({WHO_BLOCKS_WHOM}) s'"
    )
    assert rows(observer, WHO_BLOCKS_WHOM) == rows(observer, IN_WORKER + WHO_BLOCKS_WHOM) == expected
    with observer.transaction():
        assert value(observer, "SELECT pg_temp.found()") == 1

    locks = "SELECT pid, granted, blocked_by, node_name, region FROM sys.locks WHERE locktype = 'transactionid'"
    assert rows(observer, f"{locks} ORDER BY granted") == [
        (waiter_pid, False, [holder_pid], far.name, far.region),
        (holder_pid, True, None, near.name, near.region),
    ]
    assert rows(observer, f"SELECT granted FROM pg_locks WHERE pid = {waiter_pid} AND NOT granted") == [(False,)]
    assert rows(observer, f"SELECT region FROM sys.sessions WHERE pid = {holder_pid}") == [(near.region,)]

    with connect(far, "guest") as guest:
        assert rows(guest, WHO_BLOCKS_WHOM) == [(waiter_pid, holder_pid, None, "<insufficient privilege>")]
        assert not rows(guest, "SELECT FROM sys.statements WHERE userid <> 'guest'::regrole")
        assert not rows(guest, "SELECT FROM pg_stat_statements WHERE query ^@ 'CREATE' OR query ^@ 'DROP'")
    holder.execute("COMMIT")
    waiting.result()
    assert not rows(observer, WHO_BLOCKS_WHOM)
    assert not warnings


def test_a_queue_in_the_other_region_has_the_blockers_of_postgresql(sessions: Sessions) -> None:
    """A waiter is blocked by the conflicting holders, and by the conflicting waiters before it."""
    modes = ["SHARE", "SHARE", "EXCLUSIVE", "SHARE", "SHARE", "EXCLUSIVE"]
    expected = [[], [], [0, 1], [2], [2], [0, 1, 2, 3, 4]]
    with ThreadPoolExecutor(len(modes)) as sessions.pool, ExitStack() as stack:
        queue = [stack.enter_context(connect(sessions.nodes[0])) for _ in modes]
        pids, waiting = [each.info.backend_pid for each in queue], []
        for session, mode, blockers in zip(queue, modes, expected, strict=True):
            if blockers:
                waiting.append(sessions.blocked(session, f"BEGIN; LOCK t IN {mode} MODE; COMMIT"))
            else:
                session.execute(f"BEGIN; LOCK t IN {mode} MODE".encode())
        found = [value(sessions.observer, f"SELECT pg_blocking_pids({pid})") for pid in pids]
        for holder in queue[:2]:
            holder.execute("COMMIT")
        for each in waiting:
            each.result()
    assert found == [sorted([pids[place] for place in places]) for places in expected]


@pytest.mark.release
def test_many_locks_are_listed_up_to_a_bound(sessions: Sessions) -> None:
    count = ROWS_MAX // 3 + 1
    assert count > PREFETCHED_KEYS_MAX
    counted, warnings = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'", warnings_of(sessions.far)
    with ExitStack() as stack:
        for total in (count, 2 * count, ROWS_MAX):
            assert not warnings
            holder = stack.enter_context(connect(sessions.nodes[0]))
            holder.execute(f"SELECT count(pg_advisory_lock_shared(i)) FROM generate_series(1, {count}) i".encode())
            assert value(sessions.far, counted) == total
    assert warnings == [f'node "{sessions.nodes[0].name}" has more than {ROWS_MAX} locks']
    eventually(lambda: not value(sessions.far, counted), 120)


@pytest.mark.parametrize("prefix", ["", IN_WORKER], ids=["node", "worker"])
def test_statement_statistics_are_merged_and_reset_everywhere(sessions: Sessions, prefix: str) -> None:
    near, far, _ = sessions.nodes
    sleep = "query = 'SELECT pg_sleep($1)'"
    for _ in range(2):  # The second reset has a cached plan.
        sessions.far.execute(f"{prefix}SELECT pg_stat_statements_reset()".encode())
        assert not rows(sessions.near, f"SELECT FROM pg_stat_statements WHERE {sleep}")
        sessions.near.execute("SELECT pg_sleep(0.1)")
        sessions.far.execute("SELECT pg_sleep(0.01)")

    by_node = f"SELECT node_name, region, calls, max_exec_time FROM sys.statements WHERE {sleep} ORDER BY region"
    (*of_near, near_ms), (*of_far, far_ms) = rows(sessions.far, prefix + by_node)
    assert (of_near, of_far) == ([near.name, near.region, 1], [far.name, far.region, 1])
    assert near_ms >= 100

    columns = "calls, total_exec_time, min_exec_time, max_exec_time, mean_exec_time, stddev_exec_time"
    [merged] = rows(sessions.far, f"{prefix}SELECT {columns} FROM pg_stat_statements WHERE {sleep}")
    times = near_ms, far_ms
    assert merged == pytest.approx((2, sum(times), min(times), max(times), sum(times) / 2, pstdev(times)))


def test_conflicts_of_the_other_region_are_listed_with_its_keys(sessions: Sessions) -> None:
    near, far, _ = sessions.nodes
    sessions.far.execute("SET application_name = 'winner'")
    sessions.near.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t")
    sessions.far.execute(ADD)
    with pytest.raises(errors.SerializationFailure):
        sessions.near.execute(f"{ADD}; COMMIT")

    listed = 'SELECT "table", key, winner_application, node_name, region FROM sys.conflicts'
    expected = [("t", {"id": 1}, "winner", near.name, near.region)]
    assert rows(sessions.far, IN_WORKER + listed) == rows(sessions.far, listed) == expected
    with connect(far, "guest") as guest:
        assert not rows(guest, listed)


@pytest.mark.parametrize(
    ("type_name", "padded"),
    [("bpchar", "'a' || repeat(' ', 5000)"), ("numeric", "round(1, 2000)"), ("text", "repeat('a', 2000)")],
)
def test_conflicts_keep_no_large_values_even_if_their_keys_are_short(
    sessions: Sessions, type_name: str, padded: str
) -> None:
    """Otherwise any user could make a node's report too large to be sent."""
    table = f"padded_{type_name}"
    sessions.near.execute(
        f"CREATE TABLE {table} (id {type_name} PRIMARY KEY, v int); INSERT INTO {table} VALUES ({padded}, 0)".encode()
    )
    sessions.near.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t")
    sessions.far.execute(f"UPDATE {table} SET v = 1".encode())
    with pytest.raises(errors.SerializationFailure):
        sessions.near.execute(f"UPDATE {table} SET v = 2; COMMIT".encode())
    assert rows(sessions.far, f"SELECT key FROM sys.conflicts WHERE \"table\" = '{table}'") == [(None,)]


def test_a_logged_lock_wait_does_not_wait_for_a_silent_node(cluster: LocalCluster, sessions: Sessions) -> None:
    """The nodes of this cluster would wait for the paused one for longer than the test may take."""
    sessions.observer.execute("SELECT pg_advisory_lock(8)")
    sessions.far.execute("SET log_lock_waits = on; SET deadlock_timeout = 1; SET lock_timeout = 300")
    sessions.far.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE pg_database")
    cluster.pause(sessions.nodes[0].name)
    try:
        with pytest.raises(errors.LockNotAvailable):
            sessions.far.execute("SELECT pg_advisory_lock(8)")
    finally:
        cluster.resume(sessions.nodes[0].name)


def test_the_log_names_a_lock_holder_in_the_other_region(cluster: LocalCluster, sessions: Sessions) -> None:
    sessions.far.execute("SET log_lock_waits = on; SET deadlock_timeout = 500")
    sessions.near.execute(f"BEGIN; {ADD}".encode())
    waiting, log = sessions.blocked(sessions.far, ADD), cluster.log(sessions.nodes[1].name)
    line = rf"process {sessions.far.info.backend_pid} still waiting .* behind: {sessions.near.info.backend_pid}\n"
    eventually(lambda: bool(re.search(line, log.read_text())), 120)
    sessions.near.execute("COMMIT")
    waiting.result()


def test_a_query_about_the_own_session_asks_no_other_node(cluster: LocalCluster, sessions: Sessions) -> None:
    """The nodes of this cluster would wait for the paused one for longer than the test may take."""
    own = "pid = pg_backend_pid()"
    sessions.far.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_advisory_xact_lock(7)")
    cluster.pause(sessions.nodes[0].name)
    try:
        for view in ("pg_stat_activity", "pg_stat_ssl", "sys.sessions"):
            assert value(sessions.far, f"SELECT count(*) FROM {view} WHERE {own}") == 1
        for view in ("pg_locks", "sys.locks"):
            assert rows(sessions.far, f"SELECT objid FROM {view} WHERE {own} AND locktype = 'advisory'") == [(7,)]
        assert value(sessions.far, "SELECT pg_blocking_pids(pg_backend_pid())") == []
    finally:
        cluster.resume(sessions.nodes[0].name)


def test_a_dead_node_is_named_once_in_each_statement(cluster: LocalCluster) -> None:
    near, far = near_and_far(cluster)
    if near[0].is_member:
        make_leader(cluster, near[0])
    with connect(near[0]) as here, connect(far[-1]) as there:
        listed, warnings = f"SELECT FROM pg_stat_activity WHERE pid = {there.info.backend_pid}", warnings_of(here)
        assert rows(here, listed)
        cluster.kill(far[-1].name)
        statements = [WHO_BLOCKS_WHOM, "SELECT pg_stat_statements_reset()", *[f"TABLE {view}" for view in VIEWS]]
        for sql in statements:
            rows(here, sql)
        assert warnings == [f'node "{far[-1].name}" did not answer'] * len(statements)
        assert not rows(here, listed)


@pytest.mark.release
def test_a_silent_node_is_named_until_it_returns(tmp_path: Path) -> None:
    """With the real timeouts, the warning must outlast the link, and the first statement must not wait for that."""
    with running(tmp_path, LocalCluster.module) as cluster:
        [near], [far] = near_and_far(cluster)
        with connect(near) as here, connect(far) as there:
            listed, warnings = f"SELECT FROM sys.sessions WHERE pid = {there.info.backend_pid}", warnings_of(here)
            here.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE pg_database")
            cluster.pause(far.name)
            try:
                assert not rows(here, listed)
                eventually(lambda: f"lost the link to {far.name}" in cluster.log(near.name).read_text(), 120)
                assert not rows(here, listed)
            finally:
                cluster.resume(far.name)
            assert warnings == [f'node "{far.name}" did not answer'] * 2
            eventually(lambda: bool(rows(here, listed)), 120)
