"""READ COMMITTED locks act across regions as on one PostgreSQL, and uncontended writes ask no other region.

Method: two regions with delay between them run as real processes. `near` is in the region of the cluster's lock
manager, and `far` in the other. Waits are observed with pg_blocking_pids, and round trips are counted by a metric.
`make release-check` repeats the tests through gateways and with statements in forked workers, compares interleavings
with PostgreSQL, and makes the manager fail. tests/cluster/test_cross_region_load.py covers sustained load.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import psycopg
import pytest
from psycopg import errors

from frontend.services.locks.cluster_manager import MOVE_REQUESTS
from tests.cluster.test_region_locks import check_random_transactions
from tests.cluster.test_three_regions import eventually, value
from tests.compat.test_interleavings import Stage, cases, random_interleaving, transcript
from tests.local_cluster import LocalCluster, NodePlace
from tests.oracle import Oracle
from tests.region import cluster_manager
from tests.tiers import seeds
from tests.wan import SMALL_WAN, make_regions

pytestmark = [pytest.mark.long, pytest.mark.xdist_group("cross_region_locks"), pytest.mark.timeout(300)]

Connection = psycopg.Connection[tuple[Any, ...]]
ALWAYS = "-c boreal.cross_region_locks=always"
LAYOUTS: dict[str, dict[str, Any]] = {
    "members": {},
    "gateways": {"gateways": 2, "storage_nodes": 1},
    "workers": {"settings": {"slice_ms_max": "0"}},
}


@contextmanager
def running(directory: Path, module: str = "tests.long_timeouts", **options: Any) -> Iterator[LocalCluster]:
    made = make_regions(directory, **options)
    made.module = module
    try:
        for node in made.nodes:
            made.start(node.name)
        made.wait_until_ready([node.name for node in made.nodes])
        yield made
    finally:
        made.stop()
    assert not [node.name for node in made.nodes if "Traceback" in made.log(node.name).read_text()]


def near_and_far(cluster: LocalCluster) -> tuple[list[NodePlace], list[NodePlace]]:
    """Return the SQL nodes in the region of the cluster's lock manager, and the others."""
    nodes = [node for node in cluster.nodes if node.runs_sql]
    home = cluster.node(cluster_manager({node.name: cluster.log(node.name) for node in nodes})).region
    return [node for node in nodes if node.region == home], [node for node in nodes if node.region != home]


@pytest.fixture(
    scope="module",
    params=[pytest.param(name, marks=() if name == "members" else pytest.mark.release) for name in LAYOUTS],
)
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with running(tmp_path_factory.mktemp("regions"), **LAYOUTS[request.param]) as made:
        yield made


class Sessions:
    """One session near the manager and two far from it, and new tables `t` and `u` with the rows 1 to 3."""

    def __init__(self, cluster: LocalCluster, stack: ExitStack) -> None:
        self.pool = stack.enter_context(ThreadPoolExecutor(3))
        near, far = near_and_far(cluster)
        self.nodes = near[-1], far[0], far[-1]
        self.near, self.far, self.also_far, self.observer = [
            stack.enter_context(closing(psycopg.connect(node.dsn, autocommit=True))) for node in (*self.nodes, far[0])
        ]
        self.near.execute(
            "DROP TABLE IF EXISTS t, u, child CASCADE; CREATE TABLE t (id int PRIMARY KEY, v int);"
            "CREATE TABLE u (LIKE t INCLUDING ALL); CREATE TABLE child (id serial PRIMARY KEY, t int REFERENCES t);"
            "INSERT INTO t VALUES (1, 0), (2, 0), (3, 0); INSERT INTO u TABLE t"
        )

    def blocked(self, session: Connection, sql: str) -> Future[Any]:
        """Start a statement, and return once it waits for a lock."""
        blockers = f"SELECT pg_blocking_pids({session.info.backend_pid})"
        started = self.pool.submit(session.execute, sql)
        eventually(lambda: started.done() or bool(value(self.observer, blockers)), 120)
        assert not started.done(), f"it did not wait: {started.result()}"
        return started

    def round_trips(self, session: Connection, sql: str) -> int:
        """Run statements, and return how often they have asked a lock manager in another region."""

        def total() -> int:
            with urlopen(f"{node.url}/metrics") as reply:
                pattern = r"^boreal_cross_region_lock_round_trips_total\S* (\d+)"
                return int(re.findall(pattern, reply.read().decode(), re.MULTILINE)[0])

        node = self.nodes[[self.near, self.far, self.also_far].index(session)]
        before = total()
        session.execute(sql)
        return total() - before


@pytest.fixture
def sessions(cluster: LocalCluster) -> Iterator[Sessions]:
    with ExitStack() as stack:
        yield Sessions(cluster, stack)


ADD = "UPDATE t SET v = v + 1 WHERE id = 1"


def test_uncontended_writes_ask_no_other_region(sessions: Sessions) -> None:
    writes = (
        "UPDATE t SET v = 1 WHERE id = {0}; INSERT INTO child (t) VALUES (1); DELETE FROM u WHERE id = {0};"
        "INSERT INTO t VALUES ({0}, 0) ON CONFLICT (id) DO UPDATE SET v = 2;"
        "INSERT INTO u SELECT {0} * 1000 + i FROM generate_series(1, 300) i"
    )
    sessions.near.execute("BEGIN;" + writes.format(1))
    assert sessions.round_trips(sessions.far, writes.format(2)) == 0
    assert sessions.round_trips(sessions.also_far, writes.format(3)) == 0
    sessions.near.execute("COMMIT; ALTER TABLE t ADD w int")
    eventually(lambda: sessions.round_trips(sessions.far, ADD) == 0)


@pytest.mark.parametrize("holder_is_far", [False, True])
@pytest.mark.parametrize(
    ("held", "wanted"),
    [
        (ADD, "SELECT v FROM t WHERE id = 1 FOR UPDATE"),
        (ADD, "LOCK t IN SHARE MODE; SELECT v FROM t WHERE id = 1"),
        (ADD, "CREATE INDEX ON t (v); SELECT id FROM t WHERE v = 1"),
        ("SELECT FROM t FOR SHARE", "DELETE FROM t WHERE id = 1 RETURNING v"),
        ("SELECT FROM t FOR UPDATE", "INSERT INTO child (t) VALUES (1); SELECT v FROM t WHERE id = 1"),
        ("INSERT INTO child (t) VALUES (1)", "SELECT v FROM t WHERE id = 1 FOR UPDATE"),
        ("LOCK t IN SHARE MODE", "INSERT INTO t SELECT 9, sum(v) FROM t RETURNING v"),
        ("ALTER TABLE t ADD w int", "INSERT INTO t SELECT 9, sum(v) FROM t RETURNING v"),
    ],
)
def test_a_waiter_sees_the_commit_of_the_holder(
    sessions: Sessions, held: str, wanted: str, holder_is_far: bool
) -> None:
    holder, waiter = (sessions.far, sessions.near) if holder_is_far else (sessions.near, sessions.far)
    holder.execute(f"BEGIN; {held}")
    waiting = sessions.blocked(waiter, f"BEGIN; {wanted}")
    assert value(sessions.observer, "SELECT count(*) FROM pg_locks WHERE NOT granted") == 1
    holder.execute("UPDATE t SET v = 1 WHERE id = 1; COMMIT")
    cursor = waiting.result()
    while cursor.nextset():
        pass
    assert cursor.fetchall() == [(1,)]
    waiter.execute("COMMIT")


def test_skip_locked_nowait_timeouts_and_savepoints(sessions: Sessions) -> None:
    near, far, take = sessions.near, sessions.far, "SELECT id FROM t ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"
    for number, session in enumerate((near, far, sessions.also_far), 1):
        session.execute("BEGIN; INSERT INTO child DEFAULT VALUES; SAVEPOINT s")
        assert value(session, take) == number
    assert sessions.observer.execute(take).fetchall() == []
    for refused in ("SELECT FROM t WHERE id = 1 FOR SHARE NOWAIT", f"SET LOCAL lock_timeout = 50; {ADD}"):
        with pytest.raises(errors.LockNotAvailable):
            sessions.observer.execute(refused)
    waiting = sessions.blocked(near, "UPDATE t SET v = 1 WHERE id = 2")
    far.execute("ROLLBACK TO s")
    waiting.result()
    near.close()
    far.execute(f"{ADD}; COMMIT")


@pytest.mark.parametrize("strength", ["UPDATE", "SHARE"])
def test_skip_locked_passes_locked_rows_in_two_round_trips(sessions: Sessions, strength: str) -> None:
    pass_locked_rows(sessions, strength, 1)


@pytest.mark.release
def test_skip_locked_takes_the_same_rows_without_busy_queues(tmp_path: Path) -> None:
    with running(tmp_path, settings={"optimizations_off": '["busy_queues"]'}) as made, ExitStack() as stack:
        pass_locked_rows(Sessions(made, stack), "UPDATE", 2)


def pass_locked_rows(sessions: Sessions, strength: str, later_round_trips: int) -> None:
    sessions.near.execute(f"BEGIN; SELECT FROM t WHERE id < 3 FOR {strength}")
    take = "DELETE FROM t WHERE id = (SELECT id FROM t ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)"
    assert sessions.round_trips(sessions.far, take) <= 2
    assert value(sessions.far, "SELECT max(id) FROM t") == 2
    sessions.far.execute("INSERT INTO t VALUES (4, 0)")
    assert sessions.round_trips(sessions.far, take) == later_round_trips
    assert value(sessions.far, "SELECT max(id) FROM t") == 2
    sessions.near.execute("COMMIT")
    eventually(lambda: sessions.far.execute("SELECT FROM t FOR UPDATE SKIP LOCKED").rowcount == 2)


def test_optimistic_transactions_ask_no_other_region(sessions: Sessions) -> None:
    sessions.near.execute("BEGIN; SELECT FROM t FOR UPDATE")
    for level in ("REPEATABLE READ", "SERIALIZABLE"):
        sql = f"BEGIN ISOLATION LEVEL {level}; SELECT FROM t FOR UPDATE; {ADD}; COMMIT"
        assert sessions.round_trips(sessions.far, sql) == 0


@pytest.mark.parametrize(
    "start",
    [
        "SET boreal.cross_region_locks = always; BEGIN",
        "BEGIN; DELETE FROM u; SET LOCAL boreal.cross_region_locks = always",
        "BEGIN; SELECT set_config('boreal.cross_region_locks', 'always', true)",
    ],
)
def test_the_setting_makes_the_first_conflict_wait(sessions: Sessions, start: str) -> None:
    for sql in [*start.split(";"), ADD]:
        sessions.far.execute(sql)
    waiting = sessions.blocked(sessions.near, f"{ADD} RETURNING v")
    sessions.far.execute("COMMIT")
    assert waiting.result().fetchall() == [(2,)]


@pytest.mark.parametrize("in_one_table", [True, False])
def test_a_deadlock_has_one_victim(sessions: Sessions, in_one_table: bool) -> None:
    """Otherwise one session waits in its region's lock table, and the other in the cluster's."""
    first, second = sessions.far, sessions.near if in_one_table else sessions.also_far
    other = f"UPDATE {'t' if in_one_table else 'u'} SET v = 1 WHERE id = 2"
    first.execute("BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE")
    second.execute(f"BEGIN; {other}")
    both = sessions.blocked(first, other), sessions.pool.submit(second.execute, ADD)
    assert {type(each.exception()) for each in both} == {errors.DeadlockDetected, type(None)}


@pytest.mark.release
@pytest.mark.parametrize("ddl", ["LOCK t IN EXCLUSIVE MODE", "ALTER TABLE t ADD w int"])
def test_a_migration_does_not_deadlock_with_a_request_in_transit(
    cluster: LocalCluster, sessions: Sessions, ddl: str
) -> None:
    sessions.near.execute("SELECT FROM t FOR UPDATE")
    cluster.set_wan(dict.fromkeys(SMALL_WAN, 80_000))
    try:
        for _ in range(10):
            writing = sessions.pool.submit(sessions.far.execute, f"BEGIN; {ADD}; COMMIT")
            sessions.near.execute(f"SELECT pg_sleep(0.01); BEGIN; {ddl}; UPDATE t SET v = 5; ROLLBACK")
            writing.result()
    finally:
        cluster.set_wan(SMALL_WAN)


# ── replay ────────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("prepare", [False, True])
@pytest.mark.parametrize("then", ["COMMIT", "COMMIT AND CHAIN", "point", "scan"])
def test_the_loser_of_the_first_conflict_is_replayed(sessions: Sessions, then: str, prepare: bool) -> None:
    near, far = sessions.near, sessions.far

    def add(table: str, amount: int, condition: str = "id = 1") -> None:
        sql = f"UPDATE {table} SET v = v + {'%s' if prepare else amount} WHERE {condition} RETURNING id"
        assert far.execute(sql, [amount] if prepare else None, prepare=prepare, binary=prepare).fetchall() == [(1,)]

    far.execute("BEGIN; SELECT v FROM t")
    far.execute("INSERT INTO child (t) VALUES (2); SELECT now()")
    for amount in (1, 2):
        add("u", amount)
    add("t", 10)
    near.execute(ADD)
    if then.startswith("COMMIT"):
        far.execute(then, prepare=prepare)
    add("u", 4, "id + 0 = 1" if then == "scan" else "id = 1")
    far.execute("COMMIT")
    totals = "SELECT ARRAY[(SELECT sum(v) FROM t), (SELECT sum(v) FROM u), (SELECT count(*) FROM child)]"
    assert value(near, totals) == [11, 7, 1]
    assert sessions.round_trips(far, "INSERT INTO child (t) VALUES (1)") == 0
    near.execute(f"BEGIN; {ADD}")
    waiting = sessions.blocked(far, ADD)
    near.execute("COMMIT")
    waiting.result()


@pytest.mark.parametrize(
    "statements",
    [
        f"{ADD} RETURNING v",
        f"{ADD} AND v = 0",
        f"{ADD}; SELECT sum(v) FROM t",
        f"{ADD}; INSERT INTO u SELECT 5 - v FROM t WHERE id = 1",
        f"{ADD}; INSERT INTO child (t) VALUES (2) RETURNING id",
        f"SELECT txid_current(); {ADD}",
        f"{ADD}; EXPLAIN ANALYZE DELETE FROM u",
        f"{ADD}; SAVEPOINT s; DELETE FROM u; ROLLBACK TO s; RELEASE s",
        f"{ADD}; SELECT pg_advisory_xact_lock(1)",
        f"{ADD}; UPDATE u SET v = set_config('app.tenant', '1', true)::int",
        f"{ADD}; UPDATE u SET v = setval('child_id_seq', 5)",
        f"{ADD}; SELECT repeat('x', 2000000)",
    ],
)
def test_a_block_that_cannot_be_repeated_exactly_fails(sessions: Sessions, statements: str) -> None:
    for sql in ["BEGIN", *statements.split(";")]:
        sessions.far.execute(sql)
    sessions.near.execute(ADD)
    with pytest.raises(errors.SerializationFailure):
        sessions.far.execute("COMMIT")
    assert value(sessions.far, "SELECT ARRAY[(SELECT sum(v) FROM t), (SELECT count(*) FROM u)]") == [1, 3]


def test_a_replay_starts_with_the_same_currval(sessions: Sessions) -> None:
    draw = "INSERT INTO child DEFAULT VALUES"
    for sql in (draw, "BEGIN", "UPDATE u SET v = currval('child_id_seq') + lastval()", draw, ADD):
        sessions.far.execute(sql)
    sessions.near.execute(ADD)
    sessions.far.execute("COMMIT")
    assert value(sessions.near, "SELECT max(v) = 2 * (SELECT min(id) FROM child) FROM u")


def test_a_value_of_a_shared_sequence_does_not_prevent_a_replay(sessions: Sessions) -> None:
    draw = "SELECT nextval('child_id_seq')"
    for session in (sessions.near, sessions.far) * 3:
        session.execute(draw)
    sessions.far.execute("BEGIN")
    drawn = [value(sessions.far, draw) for _ in range(3)]
    sessions.far.execute(ADD)
    sessions.near.execute(ADD)
    sessions.far.execute("COMMIT")
    assert value(sessions.near, draw) > drawn[-1]


def test_a_job_stays_locked_during_a_replay(sessions: Sessions) -> None:
    take = "SELECT id FROM u ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"
    for sql in ("BEGIN", take, "DELETE FROM u WHERE id = 1", ADD):
        sessions.far.execute(sql)
    sessions.near.execute(ADD)
    waiting = sessions.blocked(sessions.near, "SELECT FROM u WHERE id = 1 FOR UPDATE")
    sessions.far.execute("COMMIT")
    assert waiting.result().rowcount == 0


@pytest.mark.parametrize("clause", ["FOR UPDATE", "FOR UPDATE SKIP LOCKED", "FOR SHARE NOWAIT"])
def test_no_replay_releases_the_lock_of_a_clause(sessions: Sessions, clause: str) -> None:
    for sql in ("BEGIN", ADD, f"SELECT id FROM u WHERE id = 1 {clause}"):
        sessions.far.execute(sql)
    sessions.near.execute(ADD)
    with pytest.raises(errors.SerializationFailure):
        sessions.far.execute("COMMIT")
    assert value(sessions.far, "SELECT sum(v) FROM t") == 1


# ── the manager ───────────────────────────────────────────────────────────────────────────────────────────────────


def test_the_manager_moves_to_its_users_with_all_locks_and_waits(cluster: LocalCluster, sessions: Sessions) -> None:
    sessions.near.execute(f"BEGIN; SELECT FROM t FOR UPDATE; {ADD}")
    waiting = sessions.blocked(sessions.also_far, f"{ADD} RETURNING v")
    sessions.far.execute(
        f"INSERT INTO u SELECT generate_series(4, {2 * MOVE_REQUESTS}); COMMIT; SELECT FROM u FOR SHARE NOWAIT"
    )
    eventually(lambda: sessions.nodes[1] in near_and_far(cluster)[0])
    assert sessions.round_trips(sessions.far, "SELECT FROM u FOR UPDATE") == 0
    assert sessions.far.execute("SELECT FROM t FOR UPDATE SKIP LOCKED").rowcount == 0
    sessions.near.execute("COMMIT")
    assert waiting.result().fetchall() == [(2,)]


@pytest.mark.release
@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_locks_and_waits_survive_the_region_of_the_manager(tmp_path: Path, fault: str) -> None:
    with running(tmp_path, LocalCluster.module, witness=False) as made, ExitStack() as stack:
        sessions = Sessions(made, stack)
        lost = sessions.nodes[0].name
        sessions.near.execute("BEGIN; SELECT FROM t WHERE id = 2 FOR UPDATE")
        sessions.far.execute(f"BEGIN; {ADD} RETURNING v")
        waiting = sessions.blocked(sessions.also_far, "SELECT v FROM t WHERE id = 1 FOR UPDATE")
        getattr(made, fault)([lost] if fault == "partition" else lost)
        eventually(lambda: _succeeds(sessions.observer, "UPDATE t SET v = 5 WHERE id = 2"), 60)
        assert not waiting.done()
        sessions.far.execute("COMMIT")
        assert waiting.result().fetchall() == [(1,)]
        made.heal()


@pytest.mark.release
def test_a_block_that_has_lost_a_lock_in_a_partition_fails(tmp_path: Path) -> None:
    with running(tmp_path, LocalCluster.module) as made, ExitStack() as stack:
        sessions = Sessions(made, stack)
        take = "SELECT id FROM t WHERE id = {} FOR UPDATE SKIP LOCKED"
        assert value(sessions.observer, take.format(1)) == 1
        sessions.far.execute(f"BEGIN; {take.format(1)}")
        sessions.also_far.execute("BEGIN; UPDATE t SET v = 1 WHERE id = 2")
        made.partition([sessions.nodes[1].name])
        eventually(lambda: _succeeds(sessions.near, "SELECT FROM t WHERE id IN (1, 2) FOR UPDATE"), 60)
        made.heal()
        eventually(lambda: _succeeds(sessions.observer, "UPDATE u SET v = 1"), 60)
        for session in (sessions.far, sessions.also_far):
            with pytest.raises(errors.SerializationFailure):
                session.execute("INSERT INTO child DEFAULT VALUES; COMMIT")
        assert value(sessions.near, "SELECT count(*) FROM child") == 0


def _succeeds(session: Connection, sql: str) -> bool:
    try:
        session.execute(sql)
    except (errors.CannotConnectNow, errors.StatementCompletionUnknown):
        return False
    return True


# ── interleavings ─────────────────────────────────────────────────────────────────────────────────────────────────


_ONLY_IN_A_REGION = "repeatable read begins behind its table lock"
"""Above READ COMMITTED, LOCK TABLE does not wait for the writers of other regions."""


def _always(cluster: LocalCluster) -> list[str]:
    near, far = near_and_far(cluster)
    return [f"{node.dsn} options='{ALWAYS}'" for node in (far[0], near[0], far[-1])]


@pytest.mark.release
@pytest.mark.parametrize("steps", [each for each in cases() if each.id != _ONLY_IN_A_REGION])
def test_fixed_interleaving(cluster: LocalCluster, oracle: Oracle, steps: list[tuple[int, str]]) -> None:
    assert transcript(_always(cluster), steps) == transcript([oracle.dsn], steps)


@pytest.mark.release
@pytest.mark.parametrize("seed", seeds(range(10)))
def test_random_interleaving(cluster: LocalCluster, oracle: Oracle, seed: int) -> None:
    """The result is PostgreSQL's, or that of a single node in the few cases in which those two differ."""
    steps, expected = random_interleaving(oracle.dsn, seed)

    def outcome(dsns: list[str]) -> list[str]:
        with closing(Stage(dsns)) as stage:
            return stage.run(steps) + stage.tables()

    found = outcome(_always(cluster))
    assert found == expected or found == outcome([near_and_far(cluster)[0][0].dsn])


@pytest.mark.release
def test_random_transactions_never_fail_with_the_setting(cluster: LocalCluster) -> None:
    check_random_transactions(_always(cluster), 80)
