"""READ COMMITTED locks act across regions as on one PostgreSQL, and a region's own rows need no message.

Method: two regions with delay between them run as real processes, `near` in one and `far` in the other. Every test has
new tables, so each conflict is a first one. Waits are observed with pg_blocking_pids, and round trips are counted by a
metric. `make release-check` repeats the tests through gateways and with statements in forked workers, compares
interleavings with PostgreSQL, and makes a region fail. tests/cluster/test_cross_region_load.py covers sustained load.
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

from tests.cluster.test_region_locks import check_random_transactions
from tests.cluster.test_three_regions import eventually, lead, value
from tests.compat.test_interleavings import Stage, cases, random_interleaving, transcript
from tests.local_cluster import LocalCluster, NodePlace
from tests.oracle import Oracle
from tests.tiers import seeds
from tests.wan import SMALL_WAN, make_regions

pytestmark = [pytest.mark.long, pytest.mark.xdist_group("cross_region_locks"), pytest.mark.timeout(300)]

Connection = psycopg.Connection[tuple[Any, ...]]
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
    """Return the SQL nodes of the first region and the others, once all are linked."""
    nodes = [node for node in cluster.nodes if node.runs_sql]
    home = nodes[0].region
    for node in nodes:
        for other in [each for each in nodes if each.region != node.region]:
            eventually(lambda: f"linked to {other.name} " in cluster.log(node.name).read_text(), 120)  # noqa: B023
    return [node for node in nodes if node.region == home], [node for node in nodes if node.region != home]


@pytest.fixture(
    scope="module",
    params=[pytest.param(name, marks=() if name == "members" else pytest.mark.release) for name in LAYOUTS],
)
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with running(tmp_path_factory.mktemp("regions"), **LAYOUTS[request.param]) as made:
        yield made


class Sessions:
    """One session in the first region and two in another, and new tables `t` and `u` with the rows 1 to 3."""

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
        """Run statements, and return how often they have asked another region for a lock."""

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


def test_inserts_and_their_foreign_keys_ask_no_other_region(sessions: Sessions) -> None:
    writes = "INSERT INTO child (t) VALUES (1); INSERT INTO u SELECT {} * 1000 + i FROM generate_series(1, 300) i"
    sessions.far.execute(writes.format(1))  # The DDL has taken the tables.
    sessions.near.execute("BEGIN;" + writes.format(2))
    assert sessions.round_trips(sessions.far, writes.format(3)) == 0
    sessions.near.execute("COMMIT")


def test_rows_stay_with_the_region_that_uses_them(sessions: Sessions) -> None:
    both = sessions.near, sessions.far
    sessions.near.execute("INSERT INTO t SELECT i, 0 FROM generate_series(4, 2000) i")
    work = "BEGIN; SELECT FROM t WHERE id = {0} FOR UPDATE; UPDATE t SET v = v + 1 WHERE id = {0}; COMMIT"
    for number in (1500, 1501, 500, 501, 1100, 1101):
        both[number % 2].execute(work.format(number))
    for number in (1500, 1501, 500, 501):
        assert sessions.round_trips(both[number % 2], work.format(number)) == 0

    # One request gets all that a statement needs, and the unused rows around.
    assert sessions.round_trips(sessions.far, "UPDATE t SET v = 5 WHERE id IN (500, 1100, 1500)") == 1
    assert sessions.round_trips(sessions.far, "UPDATE t SET v = 5 WHERE id BETWEEN 600 AND 1000") == 0


def test_an_inserted_row_belongs_to_its_region(sessions: Sessions) -> None:
    both = sessions.near, sessions.far
    for number in range(10, 20):
        both[number % 2].execute(f"INSERT INTO u VALUES ({number}, 0)")
    for session in both:  # The answer to this follows those for the new rows.
        session.execute("UPDATE t SET v = 1")
    for number in range(10, 20):
        assert sessions.round_trips(both[number % 2], f"DELETE FROM u WHERE id = {number}") == 0


def test_an_advisory_lock_stays_with_its_region_and_commits_nothing(sessions: Sessions) -> None:
    position = "SELECT pg_current_wal_lsn()"
    for key, session in enumerate((sessions.near, sessions.far) * 2):
        session.execute(f"SELECT pg_advisory_xact_lock(9000 + {key % 2})")
    assert sessions.round_trips(sessions.far, "SELECT pg_advisory_lock(9001)") == 0
    assert not value(sessions.near, "SELECT pg_try_advisory_lock(9001)")
    waiting = sessions.blocked(sessions.near, "SELECT pg_advisory_lock_shared(9001)")
    sessions.far.execute("SELECT pg_advisory_unlock(9001)")
    waiting.result()
    before = value(sessions.far, position)
    for _ in range(50):
        assert value(sessions.far, "SELECT pg_try_advisory_xact_lock_shared(9001)")
    assert value(sessions.far, f"SELECT pg_current_wal_lsn() - '{before}'") < 2500, "background commits are smaller"


SHAPES = [
    f"INSERT INTO child (t) VALUES (1) RETURNING id; {ADD}",
    f"{ADD}; SELECT v FROM t WHERE id = 1",
    f"{ADD} RETURNING *; SELECT set_config('app.tenant', '1', true)",
    f"SAVEPOINT s; {ADD}; RELEASE s; NOTIFY changed",
    "INSERT INTO t VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET v = t.v + 1",
    f"INSERT INTO u VALUES (9, 0) ON CONFLICT DO NOTHING; {ADD}",
    f"DO $$ BEGIN INSERT INTO u VALUES (9, 0); EXCEPTION WHEN unique_violation THEN NULL; END $$; {ADD}",
    f"CREATE TABLE IF NOT EXISTS u (id int); {ADD}",
    f"SELECT pg_advisory_xact_lock(1); {ADD}",
]


@pytest.mark.parametrize("statements", SHAPES)
def test_the_first_conflict_waits_and_both_commit(sessions: Sessions, statements: str) -> None:
    sessions.far.execute(f"BEGIN; {statements}")
    waiting = sessions.blocked(sessions.near, f"BEGIN; {statements}; COMMIT")
    sessions.far.execute("COMMIT")
    waiting.result()
    assert value(sessions.far, "SELECT v FROM t WHERE id = 1") == 2


@pytest.mark.parametrize(
    "then", ["COMMIT", "SELECT FROM u; COMMIT", "DO $$ BEGIN PERFORM 1; EXCEPTION WHEN OTHERS THEN END $$; COMMIT"]
)
def test_the_second_of_two_plain_inserts_gets_a_unique_violation(sessions: Sessions, then: str) -> None:
    for session in (sessions.near, sessions.far) * 2:
        session.execute("INSERT INTO u SELECT max(id) + 1 FROM u")
    for session in (sessions.near, sessions.far):
        session.execute("BEGIN; INSERT INTO u VALUES (99, 0)")
    sessions.near.execute("COMMIT")
    with pytest.raises(errors.UniqueViolation) as caught:
        sessions.far.execute(then)
    assert (caught.value.diag.constraint_name, caught.value.diag.message_detail) == (
        "u_pkey",
        "Key (id)=(99) already exists.",
    )


@pytest.mark.parametrize("upsert_is_first", [False, True])
def test_a_plain_insert_and_an_upsert_wait_for_each_other(sessions: Sessions, upsert_is_first: bool) -> None:
    plain = "INSERT INTO u VALUES (9, 0)"
    first, second = (plain, f"{plain} ON CONFLICT DO NOTHING")[:: -1 if upsert_is_first else 1]
    sessions.far.execute(f"BEGIN; {first}")
    waiting = sessions.blocked(sessions.near, second)
    sessions.far.execute("COMMIT")
    assert type(waiting.exception()) is (errors.UniqueViolation if upsert_is_first else type(None))


MERGE = """MERGE INTO u USING (SELECT 9 AS id) s ON u.id = s.id
    WHEN MATCHED THEN UPDATE SET v = v + 1 WHEN NOT MATCHED THEN INSERT VALUES (9, 1)"""


@pytest.mark.parametrize("first", ["INSERT INTO u VALUES (9, 1)", MERGE], ids=["insert", "merge"])
@pytest.mark.parametrize(("end", "expected"), [("COMMIT", 2), ("ROLLBACK", 1)])
def test_merge_waits_for_an_insert_as_on_one_node(sessions: Sessions, first: str, end: str, expected: int) -> None:
    sessions.far.execute(f"BEGIN; {first}")
    waiting = sessions.blocked(sessions.near, f"BEGIN; {MERGE}; COMMIT")
    sessions.far.execute(end)
    waiting.result()
    assert value(sessions.far, "SELECT v FROM u WHERE id = 9") == expected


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
def test_skip_locked_takes_a_batch_in_one_round_trip(sessions: Sessions, strength: str) -> None:
    for number in range(4, 30):
        (sessions.far, sessions.near)[number % 2].execute(f"INSERT INTO t VALUES ({number}, 0)")
    sessions.near.execute(f"BEGIN; SELECT FROM t WHERE id < 5 FOR {strength}")
    take = "DELETE FROM t WHERE id IN (SELECT id FROM t ORDER BY id LIMIT 20 FOR UPDATE SKIP LOCKED)"
    assert sessions.round_trips(sessions.far, take) == 1
    assert value(sessions.far, "SELECT array_agg(id ORDER BY id) FROM t") == [1, 2, 3, 4, 25, 26, 27, 28, 29]
    sessions.near.execute("ROLLBACK")
    assert sessions.far.execute("SELECT FROM t FOR UPDATE SKIP LOCKED").rowcount == 9


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_table_locks_exclude_each_other_at_every_level(sessions: Sessions, level: str) -> None:
    """Ecto uses such locks when two deployments run migrations concurrently."""
    begin = f"BEGIN ISOLATION LEVEL {level}"
    sessions.near.execute(f"{begin}; LOCK t IN SHARE UPDATE EXCLUSIVE MODE")
    with pytest.raises(errors.LockNotAvailable):
        sessions.far.execute(f"{begin}; LOCK t IN SHARE UPDATE EXCLUSIVE MODE NOWAIT")
    waiting = sessions.blocked(sessions.far, f"ROLLBACK; {begin}; LOCK t IN SHARE ROW EXCLUSIVE MODE")
    sessions.near.execute(f"{ADD}; COMMIT")
    waiting.result()
    assert value(sessions.far, f"{ADD} RETURNING v") == 2
    sessions.far.execute("COMMIT")


def test_a_waiter_is_canceled_and_a_holder_is_terminated_from_another_region(sessions: Sessions) -> None:
    holder, waiter = sessions.near.info.backend_pid, sessions.far.info.backend_pid
    sessions.near.execute("DROP ROLE IF EXISTS guest; CREATE ROLE guest")
    sessions.near.execute("BEGIN; UPDATE t SET v = 1 WHERE id = 1")
    waiting = sessions.blocked(sessions.far, "UPDATE t SET v = v + 2 WHERE id = 1")
    assert value(sessions.near, f"SELECT pg_cancel_backend({waiter})")
    with pytest.raises(errors.QueryCanceled):
        waiting.result()

    waiting = sessions.blocked(sessions.far, "UPDATE t SET v = v + 2 WHERE id = 1")
    with pytest.raises(errors.InsufficientPrivilege):
        sessions.also_far.execute(f"SET LOCAL ROLE guest; SELECT pg_terminate_backend({holder})")
    assert value(sessions.observer, f"SELECT pg_terminate_backend(unnest(pg_blocking_pids({waiter})), 60000)")
    waiting.result()
    assert value(sessions.observer, "SELECT v FROM t WHERE id = 1") == 2


def test_optimistic_transactions_ask_no_other_region(sessions: Sessions) -> None:
    sessions.near.execute("BEGIN; SELECT FROM t FOR UPDATE")
    for level in ("REPEATABLE READ", "SERIALIZABLE"):
        sql = f"BEGIN ISOLATION LEVEL {level}; SELECT FROM t FOR UPDATE; {ADD}; COMMIT"
        assert sessions.round_trips(sessions.far, sql) == 0


@pytest.mark.parametrize("other", ["UPDATE t SET v = 1 WHERE id = 2", "LOCK u", "SELECT pg_advisory_xact_lock(5)"])
def test_a_deadlock_aborts_the_later_waiter(sessions: Sessions, other: str) -> None:
    first, second = sessions.far, sessions.near
    first.execute("BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE")
    second.execute(f"BEGIN; {other}")
    both = sessions.blocked(first, other), sessions.pool.submit(second.execute, ADD)
    assert [type(each.exception()) for each in both] == [type(None), errors.DeadlockDetected]


def test_a_deadlock_that_another_order_of_a_queue_ends_aborts_no_session(sessions: Sessions) -> None:
    sessions.far.execute("BEGIN; LOCK t IN ACCESS SHARE MODE")
    sessions.near.execute("BEGIN; LOCK u")
    ddl = sessions.blocked(sessions.also_far, "BEGIN; LOCK t; COMMIT")
    first = sessions.blocked(sessions.far, "LOCK u IN ACCESS SHARE MODE; COMMIT")
    sessions.near.execute("LOCK t IN ACCESS SHARE MODE; COMMIT")
    first.result(), ddl.result()


def test_statements_that_lock_the_same_rows_in_order_do_not_deadlock(sessions: Sessions) -> None:
    both = sessions.near, sessions.far
    for number in range(4, 40):
        both[number % 2].execute(f"INSERT INTO t VALUES ({number}, 0)")
    for _ in range(5):
        for done in [sessions.pool.submit(each.execute, "BEGIN; UPDATE t SET v = v + 1; COMMIT") for each in both]:
            done.result()
    assert value(sessions.far, "SELECT sum(v) FROM t") == 390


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


# ── failures ─────────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.release
@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_locks_and_waits_survive_another_region(tmp_path: Path, fault: str) -> None:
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


@pytest.mark.release
def test_an_advisory_lock_has_one_holder_while_a_link_is_cut(tmp_path: Path) -> None:
    """Both regions reach the journal, but not each other. The lock goes to whichever has asked last."""
    with running(tmp_path, "tests.unlinked_regions") as made, ExitStack() as stack:
        first, second = [
            stack.enter_context(closing(psycopg.connect(node.dsn, autocommit=True)))
            for node in made.nodes
            if node.runs_sql
        ]
        first.execute("CREATE TABLE log (n int); SELECT pg_advisory_lock(1)")
        first.execute("BEGIN; INSERT INTO log VALUES (1)")
        second.execute("SELECT pg_advisory_lock(1); INSERT INTO log VALUES (2)")
        with pytest.raises(psycopg.OperationalError):
            first.execute("COMMIT")
        assert value(second, "SELECT array_agg(n) FROM log") == [2]


@pytest.mark.release
def test_an_advisory_lock_has_one_holder_after_a_restart_behind_a_cut_link(tmp_path: Path) -> None:
    """The restarted node has never heard from the holder's member, which is therefore not in its roster."""
    with running(tmp_path, LocalCluster.module, witness=False) as made:
        leader = lead(made)
        holding, restarted = [node for node in made.nodes if node.name != leader]
        with closing(psycopg.connect(holding.dsn, autocommit=True)) as first:
            first.execute("CREATE TABLE log (n int); SELECT pg_advisory_lock(1)")
            made.kill(restarted.name)
            eventually(lambda: _succeeds(first, "INSERT INTO log VALUES (0)"), 60)
            made.cut(holding.name, [restarted.name])
            made.cut(restarted.name, [holding.name])
            made.start(restarted.name)
            made.wait_until_ready([restarted.name])

            with closing(psycopg.connect(restarted.dsn, autocommit=True)) as second:
                second.execute("SELECT pg_advisory_lock(1); INSERT INTO log VALUES (2)")
                made.heal()
                with pytest.raises(psycopg.OperationalError):
                    first.execute("INSERT INTO log VALUES (1)")


def _succeeds(session: Connection, sql: str) -> bool:
    try:
        session.execute(sql)
    except errors.CannotConnectNow, errors.StatementCompletionUnknown:
        return False
    return True


# ── interleavings ─────────────────────────────────────────────────────────────────────────────────────────────────


_PLAIN_INSERTS = {
    "insert of the same key after a commit",
    "insert of the same key after a rollback",
    "insert of a unique value that another inserts",
    "insert from a select that waits",
    "swapped keys",
}
"""Two plain inserts of one key do not wait for each other between regions, unless they follow a savepoint."""


def _in_turn(cluster: LocalCluster) -> list[str]:
    near, far = near_and_far(cluster)
    return [node.dsn for node in (far[0], near[0], far[-1])]


@pytest.mark.release
@pytest.mark.parametrize("steps", list(cases()))
def test_fixed_interleaving(
    cluster: LocalCluster, oracle: Oracle, steps: list[tuple[int, str]], request: pytest.FixtureRequest
) -> None:
    if any(request.node.callspec.id.endswith(name) for name in _PLAIN_INSERTS):
        steps = [(session, "BEGIN; SAVEPOINT s" if sql == "BEGIN" else sql) for session, sql in steps]
    assert transcript(_in_turn(cluster), steps) == transcript([oracle.dsn], steps)


@pytest.mark.release
@pytest.mark.parametrize("seed", seeds(range(10)))
def test_random_interleaving(cluster: LocalCluster, oracle: Oracle, seed: int) -> None:
    """The result is PostgreSQL's, or that of a single node in the few cases in which those two differ."""
    steps, expected = random_interleaving(oracle.dsn, seed)

    def outcome(dsns: list[str]) -> list[str]:
        with closing(Stage(dsns)) as stage:
            return stage.run(steps) + stage.tables()

    found = outcome(_in_turn(cluster))
    assert found == expected or found == outcome([near_and_far(cluster)[0][0].dsn])


@pytest.mark.release
def test_random_transactions_never_fail_with_40001(cluster: LocalCluster) -> None:
    check_random_transactions(_in_turn(cluster), 80)
