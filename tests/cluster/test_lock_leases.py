"""Locks that a node grants under a lease behave like those of the lock manager, and cost no round trip.

Method: three real nodes of one region, which lease locks at every chance (`tests.eager_leases`). Each test first writes
through the second node until that needs no round trip, and then takes a lock there of which the manager knows nothing.
A session at the manager, at the same node or at the third one must meet that lock as it would in PostgreSQL. `make
release-check` repeats the tests on stateless gateways. tests/frontend/services/test_lock_manager.py covers the order of
messages.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

import psycopg
import pytest
from psycopg import errors

from deploy.server.monitoring.status import fetch_status
from frontend.offload.offloadable import TEXT_HERE_MAX
from tests.cluster import test_region_locks as without_leases
from tests.cluster.test_region_locks import PLACEMENTS, REGIONS, Connection, Sessions
from tests.compat.test_interleavings import Stage, random_interleaving
from tests.frontend.session.test_lock_waits import metric
from tests.oracle import Oracle
from tests.region import coordinator_first, region
from tests.server import Server
from tests.tiers import seeds

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("lock_leases"), pytest.mark.timeout(300)]

FORKED = f"/* {'x' * TEXT_HERE_MAX} */"
"""A statement with this comment runs in a forked worker."""


@pytest.fixture(scope="module", params=["members", pytest.param("gateways", marks=pytest.mark.release)])
def nodes(request: pytest.FixtureRequest) -> Iterator[list[Server]]:
    with REGIONS[f"{request.param} with leases"]() as started:
        yield started


def round_trips(node: Server) -> float:
    return metric(node, "boreal_lock_round_trips_total")


def lease(node: Server, session: Connection) -> None:
    """Write to `t` until the node holds its leases."""
    before = -1.0
    while before != (before := round_trips(node)):
        session.execute("DELETE FROM t WHERE id = 3; INSERT INTO t VALUES (3, 0)")


class Leased(Sessions):
    """Sessions whose second node holds the leases on `t`."""

    def __init__(self, nodes: list[Server], stack: ExitStack) -> None:
        super().__init__(nodes, stack)
        self.node = nodes[1]
        self.neighbor: Connection = stack.enter_context(self.node.connect())
        for session in (*self.all, self.neighbor):
            stack.callback(session.close)
        lease(self.node, self.second)

    @contextmanager
    def unasked(self) -> Iterator[Connection]:
        """Yield the session at the second node, and assert that it has not waited for the lock manager."""
        before = round_trips(self.node)
        yield self.second
        assert round_trips(self.node) == before

    def hold(self, sql: str) -> None:
        with self.unasked() as session:
            session.execute(f"BEGIN; {sql}")


@pytest.fixture
def leased(nodes: list[Server]) -> Iterator[Leased]:
    nodes[:] = coordinator_first(nodes)
    if fetch_status(f"http://127.0.0.1:{nodes[1].http_port}").leader:  # Tests stop that node, and expect no election.
        nodes[1:] = nodes[2], nodes[1]
    with ExitStack() as stack:
        yield Leased(nodes, stack)


@pytest.fixture(params=["manager", "neighbor", "third"])
def other(request: pytest.FixtureRequest, leased: Leased) -> Connection:
    session: Connection = getattr(leased, request.param)
    return session


@pytest.mark.parametrize("prepare", [False, True])
def test_the_only_writer_of_a_table_never_asks(leased: Leased, prepare: bool) -> None:
    with leased.unasked() as session:
        for number in range(4, 44):
            session.execute("INSERT INTO t VALUES (%s, 1)", (number,), prepare=prepare)
        with session.transaction():
            for number in range(4, 44):
                session.execute("UPDATE t SET v = v + 1 WHERE id = %s", (number,), prepare=prepare)
            session.execute("SELECT FROM t WHERE id < 3 FOR UPDATE SKIP LOCKED")
        session.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; DELETE FROM t WHERE id = 4; COMMIT")
        with pytest.raises(errors.UniqueViolation):
            session.execute("INSERT INTO t VALUES (%s, 1)", (5,), prepare=prepare)
    assert leased.value("SELECT sum(v) FROM t") == 78


def test_all_nodes_write_rows_without_keys_and_none_asks(nodes: list[Server], leased: Leased) -> None:
    leased.observer.execute("DROP TABLE IF EXISTS log; CREATE TABLE log (v int)")
    before: list[float] = []
    while before != (before := [round_trips(node) for node in nodes]):
        for session in leased.all:
            session.execute("INSERT INTO log VALUES (1)")


@pytest.mark.parametrize("comment", ["", FORKED], ids=["inline", "forked"])
def test_a_writer_waits_and_sees_the_commit(leased: Leased, other: Connection, comment: str) -> None:
    sql = f"UPDATE t SET v = v + 1 WHERE id = 1 {comment}"
    for _ in range(2):  # from then on it runs as an inline plan
        other.execute(sql)
    lease(leased.node, leased.second)
    leased.hold("UPDATE t SET v = v + 10 WHERE id = 1")
    other.execute("BEGIN")
    waiting = leased.blocked(other, sql)
    assert leased.value("SELECT pg_blocking_pids(%s)", other.info.backend_pid) == [leased.second.info.backend_pid]
    leased.second.execute("COMMIT")
    waiting.result()
    other.execute("COMMIT")
    assert leased.value("SELECT v FROM t WHERE id = 1") == 13


@pytest.mark.parametrize("comment", ["", FORKED], ids=["inline", "forked"])
def test_a_key_check_waits_for_an_uncommitted_delete(leased: Leased, other: Connection, comment: str) -> None:
    leased.hold("DELETE FROM t WHERE id = 1")
    waiting = leased.blocked(other, f"INSERT INTO t VALUES (1, 7) ON CONFLICT DO NOTHING {comment}")
    leased.second.execute("COMMIT")
    waiting.result()
    assert leased.value("SELECT v FROM t WHERE id = 1") == 7


def test_an_error_of_an_inline_plan_is_not_final(leased: Leased) -> None:
    sql = "INSERT INTO t VALUES (%s, 7)"
    for number in range(4, 80):
        leased.neighbor.execute(sql, (number,), prepare=True)
    leased.hold("DELETE FROM t WHERE id = 4")
    waiting = leased.blocked(leased.neighbor, lambda: leased.neighbor.execute(sql, (4,), prepare=True))
    leased.second.execute("COMMIT")
    assert waiting.result().rowcount == 1


def test_copy_waits_for_an_uncommitted_key(leased: Leased, other: Connection) -> None:
    def copy() -> None:
        with other.cursor().copy("COPY t FROM STDIN") as rows:
            rows.write("4\t0\n5\t0\n6\t0\n")

    leased.hold("INSERT INTO t VALUES (5, 0)")
    copying = leased.blocked(other, copy)
    leased.second.execute("ROLLBACK")
    copying.result()
    assert leased.value("SELECT count(*) FROM t") == 6


def test_a_foreign_key_check_waits_for_a_delete(leased: Leased, other: Connection) -> None:
    other.execute("CREATE TABLE child (id int REFERENCES t)")
    try:
        lease(leased.node, leased.second)
        leased.hold("DELETE FROM t WHERE id = 1")
        waiting = leased.blocked(other, "INSERT INTO child VALUES (1)")
        leased.second.execute("COMMIT")
        with pytest.raises(errors.ForeignKeyViolation):
            waiting.result()
    finally:
        leased.second.execute("ROLLBACK; DROP TABLE child")


def test_nowait_fails_only_for_a_locked_row(leased: Leased, other: Connection) -> None:
    leased.hold("SELECT FROM t WHERE id = 1 FOR SHARE")
    assert other.execute("SELECT id FROM t WHERE id = 2 FOR UPDATE NOWAIT").fetchall() == [(2,)]
    leased.second.execute("COMMIT")
    lease(leased.node, leased.second)
    leased.hold("SELECT FROM t WHERE id = 1 FOR SHARE")
    with pytest.raises(errors.LockNotAvailable):
        other.execute("SELECT FROM t WHERE id = 1 FOR UPDATE NOWAIT")


@pytest.mark.parametrize("comment", ["", FORKED], ids=["inline", "forked"])
def test_skip_locked_skips_only_the_locked_row(leased: Leased, other: Connection, comment: str) -> None:
    leased.hold("SELECT FROM t WHERE id = 2 FOR UPDATE SKIP LOCKED")
    assert other.execute(f"SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED {comment}").fetchall() == [(1,), (3,)]


def test_rollback_to_a_savepoint_keeps_the_earlier_locks(leased: Leased, other: Connection) -> None:
    leased.hold("DELETE FROM t WHERE id = 1; SAVEPOINT s; DELETE FROM t WHERE id = 2; ROLLBACK TO s")
    leased.second.execute("SAVEPOINT r; DELETE FROM t WHERE id = 3")
    assert other.execute("SELECT id FROM t FOR UPDATE SKIP LOCKED").fetchall() == [(2,)]
    leased.second.execute("ROLLBACK TO r")
    other.execute("SELECT FROM t WHERE id = 3 FOR UPDATE")
    assert other.execute("SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED").fetchall() == [(2,), (3,)]


def test_an_optimistic_commit_yields_only_to_a_lock_holder(leased: Leased, other: Connection) -> None:
    other.execute("SET default_transaction_isolation = 'repeatable read'")
    other.execute("UPDATE t SET v = 2 WHERE id = 2")
    lease(leased.node, leased.second)
    leased.hold("UPDATE t SET v = 1 WHERE id = 1")
    with pytest.raises(errors.SerializationFailure):
        other.execute("UPDATE t SET v = 2 WHERE id = 1")
    leased.second.execute("COMMIT")
    assert leased.value("SELECT array_agg(v ORDER BY id) FROM t") == [1, 2, 0]


def test_deadlock(leased: Leased, other: Connection) -> None:
    leased.hold("UPDATE t SET v = v + 1 WHERE id = 1")
    other.execute("BEGIN; UPDATE t SET v = v + 1 WHERE id = 2")
    waiting = leased.blocked(other, "UPDATE t SET v = v + 1 WHERE id = 1; COMMIT")
    with pytest.raises(errors.DeadlockDetected):
        leased.second.execute("UPDATE t SET v = v + 1 WHERE id = 2")
    waiting.result()
    assert leased.value("SELECT array_agg(v ORDER BY id) FROM t") == [1, 1, 0]


@pytest.mark.parametrize("sql", ["ALTER TABLE t ADD w int", "BEGIN; LOCK t IN SHARE MODE; COMMIT", "TRUNCATE t"])
def test_ddl_waits_for_a_writer_and_later_writers_for_ddl(leased: Leased, other: Connection, sql: str) -> None:
    leased.hold("INSERT INTO t VALUES (4, 0)")
    defining = leased.blocked(other, sql)
    locks = "SELECT array_agg(pid ORDER BY granted) FROM pg_locks WHERE relation = 't'::regclass"
    assert leased.value(locks) == [other.info.backend_pid, leased.second.info.backend_pid]
    with leased.node.connect() as later:
        writing = leased.blocked(later, "INSERT INTO t VALUES (5, 0)")
        leased.second.execute("COMMIT")
        defining.result(), writing.result()
    assert leased.value("SELECT array_agg(id ORDER BY id) FROM t")[-2:] == ([5] if sql == "TRUNCATE t" else [4, 5])


def test_a_lease_alone_is_no_lock(leased: Leased, other: Connection) -> None:
    assert leased.value("SELECT count(*) FROM pg_locks") == 0
    other.execute("BEGIN; LOCK t NOWAIT; COMMIT")
    lease(leased.node, leased.second)
    other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; ALTER TABLE t ADD w int; COMMIT")
    lease(leased.node, leased.second)
    other.execute("SET lock_timeout = '1ms'; ALTER TABLE t DROP w")
    lease(leased.node, leased.second)
    leased.hold("INSERT INTO t VALUES (4, 0)")
    with pytest.raises(errors.LockNotAvailable):
        other.execute("BEGIN; LOCK t NOWAIT")


def test_an_index_build_does_not_fail_a_writer(leased: Leased, other: Connection) -> None:
    leased.hold("INSERT INTO t VALUES (4, 44)")
    building = leased.start(lambda: other.execute("CREATE INDEX CONCURRENTLY by_v ON t (v)"))
    while not leased.value("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'relation'"):
        assert not building.done()
    leased.second.execute("COMMIT")
    building.result()
    assert leased.value("SELECT id FROM t WHERE v = 44") == 4


# ── the same results with and without leases ──────────────────────────────────────────────────────────────────────


@pytest.mark.fuzz
@pytest.mark.parametrize("seed", seeds(range(1000, 1003)))
def test_random_interleaving(nodes: list[Server], oracle: Oracle, seed: int) -> None:
    """The result is PostgreSQL's, or that of a single node in the few cases in which those two differ."""
    steps, expected = random_interleaving(oracle.dsn, seed)

    def outcome(places: tuple[int, ...]) -> list[str]:
        with closing(Stage([nodes[place].dsn for place in places])) as stage:
            return stage.run(steps) + stage.tables()

    found = outcome([(1, 1, 1), *PLACEMENTS.values()][seed % 4])
    assert found == expected or found == outcome((0,))


def test_random_transactions_never_fail_with_40001(nodes: list[Server]) -> None:
    without_leases.test_random_transactions_never_fail_with_40001(nodes)


@pytest.mark.parametrize("without", [0, 1], ids=["manager", "holder"])
@pytest.mark.release
def test_a_node_with_the_switch_off_makes_every_statement_ask(without: int) -> None:
    with region(2, module="tests.eager_leases") as nodes:
        node = nodes[without]
        node.settings["optimizations_off"] = "lock_leases"
        for each in nodes:  # the node that restarts last is not the manager
            each.stop()
            each.start()
            coordinator_first(nodes)
        assert coordinator_first(nodes) == nodes
        with nodes[1].connect() as session:
            session.execute("CREATE TABLE t (id int PRIMARY KEY)")
            before = round_trips(nodes[1])
            for number in range(20):
                session.execute("INSERT INTO t VALUES (%s)", (number,))
            assert round_trips(nodes[1]) == before + 20


@pytest.mark.release
@pytest.mark.parametrize("condition", ["id = %s", "id BETWEEN %s AND 1"], ids=["inline", "short"])
def test_a_write_that_is_forked_before_it_asks_for_a_task(condition: str) -> None:
    with region(2, module="tests.early_forks") as nodes, nodes[1].connect() as session:
        session.execute("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0)")
        for _ in range(10):
            with session.transaction():
                for _ in range(2):
                    assert session.execute(f"UPDATE t SET v = v + 1 WHERE {condition}", (1,), prepare=True).rowcount
        assert session.execute("SELECT v FROM t").fetchall() == [(20,)]
        assert "Traceback" not in nodes[1].log.read_text()


# ── failures ──────────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_dead_holder_frees_its_table(leased: Leased) -> None:
    leased.hold("UPDATE t SET v = 1 WHERE id = 1")
    leased.node.kill()
    try:
        leased.third.execute("UPDATE t SET v = v + 2 WHERE id = 1")
        leased.manager.execute("ALTER TABLE t ADD w int")
    finally:
        leased.node.start()
    assert leased.value("SELECT v FROM t WHERE id = 1") == 2


@contextmanager
def stopped(node: Server) -> Iterator[None]:
    assert node.process is not None
    node.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize("place", [0, 2], ids=["manager", "third"])
def test_the_wait_for_a_stopped_holder_can_be_canceled(leased: Leased, place: int) -> None:
    session = leased.all[place]
    leased.hold("UPDATE t SET v = 1 WHERE id = 1")
    session.execute("BEGIN; SELECT FROM t; SET LOCAL statement_timeout = '100ms'")
    with stopped(leased.node), pytest.raises(errors.QueryCanceled):
        session.execute("UPDATE t SET v = 2 WHERE id = 2")
    session.execute("ROLLBACK")
    leased.second.execute("UPDATE t SET v = v + 1 WHERE id = 2; COMMIT")
    session.execute("UPDATE t SET v = v + 1")
    assert leased.value("SELECT array_agg(v ORDER BY id) FROM t") == [2, 2, 1]


@pytest.mark.release
@pytest.mark.parametrize("paused", [0, 1], ids=["manager", "holder"])
def test_a_silent_node_blocks_no_table_for_good(paused: int) -> None:
    """The lock is lost, and the journal rejects the transaction that commits second."""
    with region(has_timeouts=True) as nodes, ExitStack() as stack:
        leased = Leased(nodes, stack)
        leased.second.execute("BEGIN; UPDATE t SET v = 1 WHERE id = 1")
        with stopped(nodes[paused]):
            while True:
                try:
                    leased.third.execute("UPDATE t SET v = 2 WHERE id = 1")
                    break
                except psycopg.Error as error:  # the stopped node may be the journal's leader
                    assert error.sqlstate in ("57P03", "40003")
        with pytest.raises(errors.SerializationFailure):
            leased.second.execute("COMMIT")
        assert leased.value("SELECT v FROM t WHERE id = 1") == 2
