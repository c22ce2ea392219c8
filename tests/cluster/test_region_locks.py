"""READ COMMITTED behaves as on one node, whichever nodes of a region the sessions use.

Method: three voting members of one region run as real processes. The interleavings of
tests/compat/test_interleavings.py run with their sessions on different nodes and must match PostgreSQL. Other tests
cover the load of clients that never retry, large statements, the lock views, and the loss of a node. `make
release-check` repeats them on stateless gateways, and on a full node with two of those.
"""

from __future__ import annotations

import random
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg import errors

from frontend.offload.offloadable import TEXT_HERE_MAX
from frontend.session.commands.large_statements import TEXT_KEPT_MAX
from frontend.session.commands.results import HELD_BYTES_MAX
from tests.cluster import region_load
from tests.cluster.test_moving_consumer import value_of, wait_until
from tests.compat.test_interleavings import Stage, cases, random_interleaving, transcript
from tests.local_cluster import LocalCluster
from tests.oracle import Oracle
from tests.region import coordinator_first, gateway_region, region
from tests.server import Server
from tests.tiers import FUZZ, seeds

pytestmark = [pytest.mark.xdist_group("region_locks"), pytest.mark.timeout(300)]

Connection = psycopg.Connection[tuple[Any, ...]]

PLACEMENTS = {"in order": (0, 1, 2), "swapped": (1, 0, 2), "two nodes": (1, 2, 1)}
"""The node of each of an interleaving's three sessions."""


REGIONS: dict[str, Callable[..., AbstractContextManager[list[Server]]]] = {
    "members": region,
    "gateways": gateway_region,
    "mixed": partial(gateway_region, is_mixed=True),
}


@pytest.fixture(
    scope="module",
    params=[pytest.param(name, marks=() if name == "members" else pytest.mark.release) for name in REGIONS],
)
def nodes(request: pytest.FixtureRequest) -> Iterator[list[Server]]:
    with REGIONS[request.param](log_lock_waits="true") as started:
        yield started


class Sessions:
    """One session on each node, and a table `t` with the rows 1 to 3."""

    def __init__(self, nodes: list[Server], stack: ExitStack) -> None:
        self._pool = stack.enter_context(ThreadPoolExecutor(3))
        self.first, self.second, self.third = self.all = [stack.enter_context(node.connect()) for node in nodes]
        self.observer: Connection = stack.enter_context(nodes[2].connect())
        self.observer.execute(
            "DROP TABLE IF EXISTS t; CREATE TABLE t (id int PRIMARY KEY, v int);"
            "INSERT INTO t VALUES (1, 0), (2, 0), (3, 0)"
        )

    def start(self, work: Callable[[], Any]) -> Future[Any]:
        return self._pool.submit(work)

    def blocked(self, session: Connection, work: str | Callable[[], Any]) -> Future[Any]:
        """Start a statement, and return once it waits for a lock."""
        process_id = session.info.backend_pid
        running = self.start(work if callable(work) else lambda: session.execute(work))
        while not self.value("SELECT pg_blocking_pids(%s)", process_id):
            assert not running.done(), f"it did not wait: {running.result()}"
            time.sleep(0.005)
        return running

    def value(self, sql: str, *parameters: object) -> Any:
        row = self.observer.execute(sql, parameters or None).fetchone()
        assert row is not None
        return row[0]


@pytest.fixture
def sessions(nodes: list[Server]) -> Iterator[Sessions]:
    nodes[:] = coordinator_first(nodes)
    with ExitStack() as stack:
        made = Sessions(nodes, stack)
        yield made
        for session in made.all:
            session.close()


# ── interleavings ─────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.fuzz
@pytest.mark.parametrize("placement", PLACEMENTS if FUZZ else ["in order"])
@pytest.mark.parametrize("steps", list(cases()) if FUZZ else list(cases())[4::12])
def test_fixed_interleaving(nodes: list[Server], oracle: Oracle, steps: list[tuple[int, str]], placement: str) -> None:
    dsns = [nodes[place].dsn for place in PLACEMENTS[placement]]
    assert transcript(dsns, steps) == transcript([oracle.dsn], steps)


@pytest.mark.fuzz
@pytest.mark.parametrize("seed", seeds(range(2)))
def test_random_interleaving(nodes: list[Server], oracle: Oracle, seed: int) -> None:
    """The result is PostgreSQL's, or that of a single node in the few cases in which those two differ."""
    steps, expected = random_interleaving(oracle.dsn, seed)

    def outcome(dsns: list[str]) -> list[str]:
        with closing(Stage(dsns)) as stage:
            return stage.run(steps) + stage.tables()

    found = outcome([nodes[place].dsn for place in list(PLACEMENTS.values())[seed % 3]])
    assert found == expected or found == outcome([coordinator_first(nodes)[0].dsn])


# ── load ──────────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.fuzz
@pytest.mark.parametrize("workload", ["tpcb", "hot row", "queue"])
def test_clients_that_never_retry_get_no_error(nodes: list[Server], workload: str) -> None:
    each = 125 if FUZZ else 3
    count, result = each * region_load.CLIENTS, region_load.Result()
    region_load.prepare(nodes[0], count)
    region_load.run(nodes[:2], workload, each, result)
    assert not result.errors
    assert region_load.committed_count(nodes[2], workload) == count


_MIXED = """
UPDATE item SET v = v + 1 WHERE id = {a}
UPDATE item SET v = v + 1 WHERE id BETWEEN {a} AND {b}
UPDATE item SET v = v + 1 WHERE id = {a} {long}
UPDATE item SET v = v + 1 WHERE id = (SELECT id FROM item ORDER BY v LIMIT 1 FOR UPDATE SKIP LOCKED)
SELECT FROM item ORDER BY v LIMIT 2 FOR UPDATE SKIP LOCKED {long}
SELECT FROM item WHERE id = {a} FOR SHARE
INSERT INTO item VALUES ({a}, {a}, 0) ON CONFLICT (id) DO UPDATE SET v = item.v + 1
INSERT INTO item VALUES ({a}, {b}, 0) ON CONFLICT DO NOTHING
UPDATE item SET name = {b} WHERE id = {a}
DELETE FROM item WHERE id = {a}
INSERT INTO part (item) VALUES ({a})
INSERT INTO note (item) VALUES ({a})
DELETE FROM note WHERE item = {a}
SAVEPOINT s; DELETE FROM item WHERE id = {a}; ROLLBACK TO s
DO $$ BEGIN INSERT INTO item VALUES ({a}, {b}, 0); EXCEPTION WHEN unique_violation THEN NULL; END $$
ALTER TABLE item ALTER v SET DEFAULT {a}
"""


@pytest.mark.fuzz
def test_random_transactions_never_fail_with_40001(nodes: list[Server]) -> None:
    """Concurrent sessions reach the races between a statement and the answer of another node."""
    check_random_transactions([node.dsn for node in nodes], 80 if FUZZ else 8)


def check_random_transactions(dsns: list[str], count: int) -> None:
    """Run `count` random transactions in each of two sessions at three nodes, and expect only PostgreSQL's errors."""
    with psycopg.connect(dsns[0]) as connection:
        connection.execute(
            "CREATE TABLE item (id int PRIMARY KEY, name int UNIQUE, v int);"
            "INSERT INTO item SELECT i, i, 0 FROM generate_series(1, 8) i;"
            "CREATE TABLE part (id serial PRIMARY KEY, item int REFERENCES item ON DELETE CASCADE);"
            "CREATE TABLE note (item int REFERENCES item DEFERRABLE INITIALLY DEFERRED)"
        )

    def client(number: int) -> list[str]:
        chance, failures = random.Random(number), []
        long = f"/* {'x' * TEXT_HERE_MAX} */" if FUZZ else ""  # such a statement runs in a forked worker
        # The test's own timeout cannot end this thread, so a wait without an end would block the whole run.
        with psycopg.connect(dsns[number % 3]) as session:
            session.execute("SET statement_timeout = '10min'; COMMIT")
            for _ in range(count):
                chosen = chance.choices(_MIXED.strip().splitlines(), k=3)
                try:
                    for sql in chosen:
                        session.execute(sql.format(a=chance.randint(1, 8), b=chance.randint(1, 8), long=long))
                    session.commit()
                except errors.DeadlockDetected, errors.IntegrityError, errors.ObjectInUse:
                    session.rollback()
                except psycopg.Error as error:
                    failures.append(f"node {number % 3}: {error} in {sql} of {chosen}")
                    session.rollback()
        return failures

    with ThreadPoolExecutor(6) as pool:
        found = [failure for failures in pool.map(client, range(6)) for failure in failures]
    assert not found, "\n".join(found)


# ── single cases ──────────────────────────────────────────────────────────────────────────────────────────────────


def test_deadlock_over_three_nodes(sessions: Sessions) -> None:
    for number, session in enumerate(sessions.all, 1):
        session.execute(f"BEGIN; UPDATE t SET v = v + 1 WHERE id = {number}")
    first = sessions.blocked(sessions.first, "UPDATE t SET v = v + 1 WHERE id = 2; COMMIT")
    second = sessions.blocked(sessions.second, "UPDATE t SET v = v + 1 WHERE id = 3; COMMIT")
    with pytest.raises(errors.DeadlockDetected):
        sessions.third.execute("UPDATE t SET v = v + 1 WHERE id = 1")
    first.result(), second.result()
    assert sessions.value("SELECT array_agg(v ORDER BY id) FROM t") == [1, 2, 1]


def test_deadlock_through_an_advisory_lock(sessions: Sessions) -> None:
    sessions.second.execute("BEGIN; SELECT pg_advisory_xact_lock(7)")
    sessions.third.execute("BEGIN; UPDATE t SET v = 1 WHERE id = 1")
    waiting = sessions.blocked(sessions.second, "UPDATE t SET v = 2 WHERE id = 1; COMMIT")
    with pytest.raises(errors.DeadlockDetected):
        sessions.third.execute("SELECT pg_advisory_xact_lock(7)")
    waiting.result()
    assert sessions.value("SELECT v FROM t WHERE id = 1") == 2


def test_every_node_shows_the_locks_of_the_region(sessions: Sessions) -> None:
    holder, waiter = sessions.second.info.backend_pid, sessions.third.info.backend_pid
    sessions.second.execute("BEGIN; UPDATE t SET v = 1 WHERE id = 1")
    txid = sessions.second.execute("SELECT txid_current() & 4294967295").fetchall()[0][0]
    waiting = sessions.blocked(sessions.third, "UPDATE t SET v = 2 WHERE id = 1")
    sql = "SELECT pid, mode, granted, coalesce(relation::regclass::text, transactionid::text) FROM pg_locks"
    for session in (sessions.first, sessions.observer):
        for padding in ("", " " * TEXT_HERE_MAX + ";"):  # a long text runs in a forked worker
            assert sorted(session.execute(sql + " WHERE true" + padding).fetchall()) == sorted(
                [
                    (holder, "RowExclusiveLock", True, "t"),
                    (waiter, "RowExclusiveLock", True, "t"),
                    (holder, "ExclusiveLock", True, str(txid)),
                    (waiter, "ShareLock", False, str(txid)),
                ]
            )
            assert session.execute(f"SELECT pg_blocking_pids({waiter}){padding}").fetchall() == [([holder],)]
        assert len(session.execute(sql, prepare=True).fetchall()) == 4
    sessions.second.execute("ROLLBACK")
    waiting.result()


def test_a_wait_that_times_out_leaves_the_queue(sessions: Sessions) -> None:
    sessions.second.execute("BEGIN; UPDATE t SET v = 1 WHERE id = 1")
    sessions.third.execute("SET lock_timeout = '20ms'; SET deadlock_timeout = '1ms'")
    sessions.third.execute("BEGIN; UPDATE t SET v = 1 WHERE id = 2; SAVEPOINT s")
    with pytest.raises(errors.LockNotAvailable):
        sessions.third.execute("UPDATE t SET v = 2 WHERE id = %s", (1,))
    sessions.second.execute("COMMIT")
    sessions.first.execute("UPDATE t SET v = 3 WHERE id = 1")
    with pytest.raises(errors.LockNotAvailable):
        sessions.first.execute("SELECT FROM t WHERE id = 2 FOR UPDATE NOWAIT")


def test_a_large_statement_waits_and_holds_all_its_rows(sessions: Sessions) -> None:
    sessions.observer.execute("INSERT INTO t SELECT i, 0 FROM generate_series(4, 2500) i")
    sessions.first.execute("BEGIN; UPDATE t SET v = 10 WHERE id = 2")
    sessions.third.execute("BEGIN; UPDATE t SET v = 10 WHERE id = 2000")
    large = sessions.blocked(sessions.second, "BEGIN; UPDATE t SET v = v + 1")
    sessions.first.execute("COMMIT")
    sessions.third.execute("COMMIT")
    large.result()
    last = sessions.blocked(sessions.third, "UPDATE t SET v = v + 100 WHERE id = 2500")
    sessions.second.execute("COMMIT")
    last.result()
    assert sessions.value("SELECT sum(v) FROM t") == 2500 + 20 + 100


@pytest.mark.release
def test_the_locks_of_a_very_large_transaction_end_with_it(sessions: Sessions) -> None:
    """So many locks are released in steps, the oldest last, and an optimistic COMMIT does not wait for them."""
    sessions.second.execute("INSERT INTO t SELECT i, 0 FROM generate_series(4, 60000) i")
    for session in (sessions.second, sessions.first):
        session.execute("UPDATE t SET v = v + 1")
        sessions.second.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; UPDATE t SET v = v + 1 WHERE id = 1; COMMIT")
    assert sessions.value("SELECT sum(v) FROM t") == 120002


@pytest.mark.parametrize("default", ["0", "random()"])  # rows are inserted in bulk, or one by one
def test_copy_waits_for_an_uncommitted_key(sessions: Sessions, default: str) -> None:
    def copy() -> None:
        with sessions.second.cursor().copy("COPY t (id) FROM STDIN") as rows:
            rows.write("4\n5\n6\n")

    sessions.observer.execute(f"ALTER TABLE t ALTER v SET DEFAULT {default}")
    sessions.third.execute("BEGIN; INSERT INTO t VALUES (5, 0)")
    copying = sessions.blocked(sessions.second, copy)
    sessions.third.execute("ROLLBACK")
    copying.result()
    assert sessions.value("SELECT count(*) FROM t") == 6


def _large_result(session: Connection) -> list[int]:
    sql = f"UPDATE t SET v = v + 1 RETURNING v, repeat('x', {HELD_BYTES_MAX // 2 + 1})"
    return [row[0] for row in session.execute(sql)]


def _slow_copy(session: Connection) -> list[int]:
    sql = "COPY (UPDATE t SET v = v + 1 WHERE length(repeat('x', 9000000 + id)) > 0 RETURNING v) TO STDOUT"
    with session.cursor().copy(sql) as copy:
        return [int(row[0]) for row in copy.rows()]


@pytest.mark.parametrize("run", [_large_result, _slow_copy])
def test_a_forked_worker_waits_before_it_sends_rows(sessions: Sessions, run: Callable[[Connection], list[int]]) -> None:
    sessions.third.execute("BEGIN; UPDATE t SET v = 10 WHERE id = 1")
    running = sessions.blocked(sessions.second, lambda: run(sessions.second))
    sessions.third.execute("COMMIT")
    assert running.result() == [11, 1, 1]


@pytest.mark.parametrize("size", [1, 9_000_000], ids=["in the node", "forked"])
@pytest.mark.parametrize("has_committed", [True, False])
@pytest.mark.parametrize("place", [0, 1], ids=["first", "second"])
def test_rows_are_not_sent_if_another_changed_them_during_the_statement(
    sessions: Sessions, place: int, has_committed: bool, size: int
) -> None:
    def copy() -> list[str]:
        pause = f"pg_advisory_xact_lock(least(7, 7 * length(repeat('x', {size} + id)))) IS NOT NULL"
        with session.cursor().copy(f"COPY (UPDATE t SET v = v + 1 WHERE {pause} RETURNING v) TO STDOUT") as rows:
            return [row[0] for row in rows.rows()]

    session = sessions.all[place]
    sessions.third.execute("SELECT pg_advisory_lock(7)")
    running = sessions.blocked(session, copy)
    sessions.third.execute("BEGIN; UPDATE t SET v = 10 WHERE id = 1" + "; COMMIT" * has_committed)
    sessions.third.execute("SELECT pg_advisory_unlock(7)")
    if not has_committed:
        while not sessions.value("SELECT count(*) FROM pg_locks WHERE locktype = 'transactionid'"):
            assert not running.done()
        sessions.third.execute("COMMIT")
    assert running.result() == ["11", "1", "1"]


@pytest.mark.parametrize("default", ["0", "random()"])  # rows are inserted in bulk, or one by one
@pytest.mark.parametrize("place", [0, 1], ids=["first", "second"])
def test_copy_sees_the_keys_that_changed_while_it_awaited_data(sessions: Sessions, place: int, default: str) -> None:
    def copy(row: str, meanwhile: str) -> None:
        with sessions.all[place].cursor().copy("COPY child (id, parent) FROM STDIN") as rows:
            other.execute(meanwhile)
            rows.write(row)

    other = sessions.all[1 - place]
    other.execute(f"CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES t, v int DEFAULT {default})")
    try:
        with pytest.raises(errors.UniqueViolation):
            copy("1\t1\n", "INSERT INTO child VALUES (1)")
        with pytest.raises(errors.ForeignKeyViolation):
            copy("2\t2\n", "DELETE FROM t WHERE id = 2")
        copy("3\t3\n", "DELETE FROM t WHERE id = 3; INSERT INTO t VALUES (3, 0)")
        copy("4\t1\n", "SELECT FROM t FOR UPDATE")
        assert sessions.value("SELECT array_agg(id ORDER BY id) FROM child") == [1, 3, 4]
    finally:
        other.execute("DROP TABLE child")


def test_an_inline_statement_waits_for_a_row_that_it_then_does_not_read(sessions: Sessions) -> None:
    """A stateless gateway is not sent the long new version, and must fetch it to decide whether to keep the lock."""
    sql = "UPDATE t SET note = '' WHERE v = 1"
    sessions.second.execute("UPDATE t SET v = id; ALTER TABLE t ADD UNIQUE (v), ADD note text")
    sessions.second.execute("INSERT INTO t SELECT i, i FROM generate_series(4, 500) i")
    for _ in range(3):
        with sessions.first.transaction(force_rollback=True):
            sessions.first.execute(sql)
    sessions.second.execute("BEGIN; UPDATE t SET v = 0, note = repeat('x', 3000) WHERE id = 1")
    waiting = sessions.blocked(sessions.first, sql)
    sessions.second.execute("COMMIT")
    assert waiting.result().rowcount == 0


def test_a_writer_sees_the_holder_of_a_table_lock_that_ends_while_it_runs(sessions: Sessions) -> None:
    sessions.first.execute("BEGIN; LOCK t; UPDATE t SET v = 5")
    sql = "INSERT INTO t SELECT 4, max(v) FROM t WHERE pg_sleep(0.1)::text = '' RETURNING v"
    running = sessions.start(lambda: sessions.second.execute(sql).fetchall())
    while not sessions.value("SELECT count(*) FROM pg_stat_activity WHERE query = %s", sql):
        time.sleep(0.005)
    sessions.first.execute("COMMIT")
    assert running.result() == [(5,)]


def test_a_very_long_query_requests_no_lock(sessions: Sessions) -> None:
    """A refused request would run the query again, or the next one, after it has sent its rows."""
    sessions.third.execute("BEGIN; LOCK t")
    sessions.second.execute("BEGIN; SET lock_timeout = '1ms'")
    found = sessions.second.execute("SELECT id FROM t WHERE id > %s" + " " * TEXT_KEPT_MAX, (1,), prepare=True)
    assert found.fetchall() == sessions.second.execute("SELECT generate_series(2, 3)").fetchall() == [(2,), (3,)]


def test_an_advisory_lock_is_not_taken_ahead_of_a_row_lock(sessions: Sessions) -> None:
    sessions.third.execute("BEGIN; UPDATE t SET v = 1 WHERE id = 1")
    waiting = sessions.blocked(sessions.second, "UPDATE t SET v = 2 WHERE id = 1 RETURNING pg_advisory_xact_lock(7)")
    assert sessions.third.execute("SELECT pg_try_advisory_xact_lock(7)").fetchall() == [(True,)]
    sessions.third.execute("COMMIT")
    waiting.result()


def test_a_webhook_that_another_node_is_changing_is_in_use(sessions: Sessions) -> None:
    create = "SELECT sys.create_webhook('hook', 'https://example.invalid/')"
    sessions.third.execute(f"BEGIN; {create}")
    with pytest.raises(errors.ObjectInUse):
        sessions.second.execute(create)


def test_an_optimistic_commit_yields_to_a_lock_holder(sessions: Sessions) -> None:
    sessions.third.execute("BEGIN; UPDATE t SET v = 1 WHERE id = 1")
    sessions.second.execute("SET default_transaction_isolation = 'repeatable read'")
    with pytest.raises(errors.SerializationFailure):
        sessions.second.execute("UPDATE t SET v = 2 WHERE id = 1")
    for _ in range(2):  # the second runs as an inline plan
        assert not sessions.second.execute("SELECT v FROM t WHERE id = 1 FOR UPDATE SKIP LOCKED").fetchall()
    sessions.second.execute("UPDATE t SET v = 2 WHERE id = 2")
    sessions.third.execute("COMMIT")
    assert sessions.value("SELECT array_agg(v ORDER BY id) FROM t") == [1, 2, 0]


@pytest.mark.parametrize("kind", ["CONCURRENTLY", "ASYNC"])
def test_an_index_build_does_not_fail_a_writer(sessions: Sessions, kind: str) -> None:
    sessions.third.execute("BEGIN; INSERT INTO t VALUES (4, 44)")
    building = sessions.start(lambda: sessions.second.execute(f"CREATE INDEX {kind} by_v ON t (v)"))
    time.sleep(1.2 if kind == "ASYNC" else 0.3)  # long enough for a build that does not wait; jobs start once a second
    sessions.third.execute("COMMIT")
    building.result()
    while not sessions.value("SELECT indisvalid FROM pg_index WHERE indexrelid = 'by_v'::regclass"):
        time.sleep(0.05)
    assert sessions.value("SELECT id FROM t WHERE v = 44") == 4


@pytest.mark.release
def test_a_role_over_its_budget_is_not_delayed_while_it_blocks_others(nodes: list[Server], sessions: Sessions) -> None:
    sessions.observer.execute("CREATE ROLE spender LOGIN; GRANT ALL ON t TO spender")
    for node, waiter in ((nodes[0], sessions.second), (nodes[1], sessions.first)):
        sessions.observer.execute("ALTER ROLE spender SET boreal.dpu_per_minute = 1000000")
        with node.connect(user="spender") as spender:
            spender.execute("BEGIN; UPDATE t SET v = 1 WHERE id = 1")
            waiting = sessions.blocked(waiter, "UPDATE t SET v = 2 WHERE id = 1")
            with node.connect() as admin:
                admin.execute("ALTER ROLE spender SET boreal.dpu_per_minute = 0.001")
            for _ in range(3):  # each of these would be delayed for minutes
                spender.execute("SELECT count(*) FROM generate_series(1, 20000)")
                time.sleep(0.5)
            spender.execute("COMMIT")
            waiting.result()


def test_new_tables_of_different_nodes_do_not_conflict(sessions: Sessions) -> None:
    for number, session in enumerate(sessions.all):
        session.execute(f"SET lock_timeout = '10s'; BEGIN; CREATE TABLE new_{number} (id serial PRIMARY KEY)")
    for number, session in enumerate(sessions.all):
        session.execute(f"INSERT INTO new_{number} DEFAULT VALUES; COMMIT")


def test_rows_without_a_primary_key_still_wait_for_their_unique_keys(sessions: Sessions) -> None:
    first, second = sessions.all[1:3]
    first.execute("CREATE TABLE keyless (early int UNIQUE, late int UNIQUE DEFERRABLE)")
    first.execute("BEGIN; INSERT INTO keyless VALUES (1, 1)")
    second.execute("SET lock_timeout = '100ms'")
    for values in ("1, 2", "2, 1"):
        with pytest.raises(psycopg.errors.LockNotAvailable):
            second.execute(f"INSERT INTO keyless VALUES ({values})")
    second.execute("RESET lock_timeout; INSERT INTO keyless VALUES (2, 2)")
    first.execute("COMMIT")


def test_temporary_tables_of_different_nodes_share_no_locks(sessions: Sessions) -> None:
    for session in sessions.all:
        session.execute("SET lock_timeout = '10s'; CREATE TEMP TABLE own (id int PRIMARY KEY)")
        session.execute("INSERT INTO own VALUES (1)")
        assert session.execute("BEGIN").execute("SELECT id FROM own FOR UPDATE NOWAIT").fetchall() == [(1,)]


@pytest.mark.release
def test_a_local_cluster_with_two_nodes_per_region(tmp_path: Path) -> None:
    cluster = LocalCluster.make(tmp_path, nodes_per_region=2)
    assert [node.region[-1] for node in cluster.nodes] == list("12312")
    cluster.set_wan({(0, 1): 2000})
    assert cluster.faults("n1").delays_ms == cluster.faults("n4").delays_ms == {"n2": 1.0, "n5": 1.0}
    try:
        for node in cluster.nodes:
            cluster.start(node.name)
        cluster.add_non_voters()
        cluster.wait_until_ready(node.name for node in cluster.nodes)
        with ExitStack() as stack:
            first, other_region, same_region = (
                stack.enter_context(psycopg.connect(cluster.node(name).dsn, autocommit=True))
                for name in ("n1", "n2", "n4")
            )
            first.execute("CREATE TABLE t AS SELECT 1 AS id")
            first.execute("BEGIN; SELECT FROM t FOR UPDATE")
            assert other_region.execute("BEGIN").execute("SELECT id FROM t FOR UPDATE SKIP LOCKED").fetchall() == []
            assert same_region.execute("SELECT id FROM t FOR UPDATE SKIP LOCKED").fetchall() == []
            other_region.execute("ROLLBACK")
    finally:
        cluster.stop()


# ── failures ──────────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_dead_node_frees_its_rows(nodes: list[Server], sessions: Sessions) -> None:
    sessions.second.execute("BEGIN; UPDATE t SET v = 1 WHERE id = 1")
    waiting = sessions.blocked(sessions.third, "BEGIN; UPDATE t SET v = v + 2 WHERE id = 1")
    nodes[1].kill()
    try:
        waiting.result()
    finally:
        nodes[1].start()
    sessions.third.execute("COMMIT")
    assert sessions.value("SELECT v FROM t WHERE id = 1") == 2
    assert coordinator_first(nodes)[0] is nodes[0]


@pytest.mark.release
@pytest.mark.parametrize("paused", [0, 1], ids=["bystander", "holder"])
def test_a_silent_node_blocks_no_row_for_good(paused: int) -> None:
    with region(has_timeouts=True) as nodes, ExitStack() as stack:
        sessions = Sessions(nodes, stack)
        sessions.second.execute("BEGIN; UPDATE t SET v = 1 WHERE id = 1")
        waiting = sessions.start(lambda: sessions.third.execute("BEGIN; UPDATE t SET v = v + 2 WHERE id = 1"))
        while not (waiting.done() or sessions.value("SELECT count(*) FROM pg_locks WHERE NOT granted")):
            time.sleep(0.005)
        process = nodes[paused].process
        assert process is not None
        process.send_signal(signal.SIGSTOP)
        is_holder = paused == 1
        try:
            if not is_holder:  # The lock lasts, and passes to the waiter without the silent node.
                sessions.second.execute("COMMIT")
            waiting.result()
            sessions.third.execute("COMMIT")
        finally:
            process.send_signal(signal.SIGCONT)
        if is_holder:
            with pytest.raises(errors.SerializationFailure):
                sessions.second.execute("COMMIT")
        assert sessions.value("SELECT v FROM t WHERE id = 1") == (2 if is_holder else 3)
        while sessions.value("SELECT count(*) FROM pg_locks"):
            time.sleep(0.05)


def test_draining_another_node_costs_nothing(nodes: list[Server], sessions: Sessions) -> None:
    """The node's last commit is followed directly by the end of its links, and the next holder must still see it."""
    sessions.second.execute("BEGIN; UPDATE t SET v = 1 WHERE id = 1")
    waiting = sessions.blocked(sessions.third, "BEGIN; UPDATE t SET v = v + 2 WHERE id = 1")
    notices: list[object] = []
    sessions.observer.add_notice_handler(notices.append)
    stopping = sessions.start(nodes[1].stop)
    try:
        sessions.second.execute("COMMIT")
        assert stopping.result() == 0
        waiting.result()
        sessions.third.execute("COMMIT")
        assert sessions.value("SELECT v FROM t WHERE id = 1 AND (SELECT count(*) > 0 FROM pg_stat_activity)") == 3
        assert not notices
    finally:
        nodes[1].start()


@pytest.mark.fuzz
def test_losing_a_node_under_load_loses_no_commit_and_hangs_no_client(nodes: list[Server]) -> None:
    lost, *others = coordinator_first(nodes)
    each, result = 60 if FUZZ else 5, region_load.Result()
    region_load.prepare(lost, 0)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(region_load.run, others, "tpcb", each, result)
        while len(result.seconds) < region_load.CLIENTS and not running.done():
            time.sleep(0.005)
        lost.kill()
        running.result()
    assert set(result.errors) <= {"40001", "40003", "57P03"}  # the last two if the lost node was the leader
    lost.start()
    assert coordinator_first(nodes)[0] is not lost
    found = region_load.committed_count(lost, "tpcb")
    assert len(result.seconds) <= found <= len(result.seconds) + result.errors["40003"]
    for node in others:  # They may have lost their only member.
        wait_until(partial(value_of, node, "SELECT true"))
    after = region_load.Result()
    region_load.run(nodes, "tpcb", 1, after)
    assert not after.errors


@pytest.mark.fuzz
@pytest.mark.parametrize(
    ("write", "read"),
    [
        ("UPDATE t SET v = {}", "SELECT v FROM t WHERE id = 1"),
        ("UPDATE t SET v = {}", "INSERT INTO t SELECT 4, max(v) FROM t RETURNING v"),
        ("CREATE OR REPLACE FUNCTION newest() RETURNS int RETURN {}", "SELECT newest()"),
    ],
)
def test_statement_in_a_block_sees_the_commits_of_other_nodes(sessions: Sessions, write: str, read: str) -> None:
    for number in range(60 if FUZZ else 12):
        writer, reader = sessions.all[number % 3], sessions.all[(number + 1) % 3]
        with reader.transaction(force_rollback=True):
            reader.execute("SELECT 1 FROM t")
            writer.execute(write.format(number))
            assert reader.execute(read, prepare=number % 2 == 0).fetchall() == [(number,)]
