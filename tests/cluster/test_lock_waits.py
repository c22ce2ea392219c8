"""READ COMMITTED across regions: advancing a snapshot must adjudicate the transaction's reads, writes and locks.

Looking for newer row versions in the storage view is not enough, because some conflicts leave none.

Method: two full nodes and a witness run as real processes. A transaction block starts on one node. The other node
commits a change that creates no newer version of any key that the block uses. The block then runs a statement, which
advances its snapshot, and commits. A check for changed rows alone would commit a wrong result in these cases.
The regions have no link for their locks, which would otherwise prevent most of these conflicts.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import psycopg
import pytest
from psycopg import errors

from deploy.server.data.verify import verify_directory
from tests.cluster.test_cross_region_locks import running
from tests.cluster.test_three_regions import (
    connect,
    eventually,
    full_nodes,
    insert_until_committed,
    lead,
    value,
)
from tests.frontend.session.test_protocol import SYNC, run
from tests.frontend.wire.serving import RawClient, closing_raw, kinds
from tests.local_cluster import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("lock_waits"), pytest.mark.timeout(120)]

Connection = psycopg.Connection[tuple[object, ...]]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with running(tmp_path_factory.mktemp("regions"), "tests.unlinked_regions") as made:
        with connect(made, lead(made)) as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY)")
        yield made
    assert all(verify_directory(made.data(name)).ok for name in full_nodes(made))


@pytest.fixture
def here_and_there(cluster: LocalCluster) -> Iterator[tuple[Connection, Connection]]:
    lead(cluster)
    first, second = full_nodes(cluster)
    with connect(cluster, first) as here, connect(cluster, second) as there:
        there.execute(
            "DROP SCHEMA IF EXISTS turns CASCADE; CREATE SCHEMA turns; "
            "CREATE TABLE turns.pa (id int PRIMARY KEY, n int); CREATE TABLE turns.ch (id int PRIMARY KEY, p int "
            "REFERENCES turns.pa); "
            "CREATE TABLE turns.t (id int PRIMARY KEY, v int); INSERT INTO turns.pa VALUES (1, 0); INSERT INTO "
            "turns.t VALUES (1, 0)"
        )
        for connection in (here, there):
            connection.execute("SET search_path = turns")
        eventually(lambda: here.execute("SELECT to_regclass('turns.t')").fetchone() != (None,))
        yield here, there


def after_it_came(here: Connection, there: Connection, change: Callable[[], object]) -> None:
    """Run `change` on the other node, and wait until the session `here` can see its effect."""
    change()
    there.execute("UPDATE t SET v = v + 1 WHERE id = 1")
    expected = value(there, "SELECT v FROM t WHERE id = 1")
    eventually(lambda: value(here, "SELECT v FROM t WHERE id = 1") == expected)


def test_parent_delete_conflicts_with_child_insert_in_another_region(
    here_and_there: tuple[Connection, Connection],
) -> None:
    here, there = here_and_there
    here.execute("BEGIN")
    here.execute("DELETE FROM pa WHERE id = 1")
    with pytest.raises(errors.SerializationFailure):
        after_it_came(here, there, lambda: there.execute("INSERT INTO ch VALUES (1, 1)"))
        here.execute("COMMIT")
    here.execute("ROLLBACK")
    assert value(here, "SELECT count(*) FROM ch JOIN pa ON pa.id = ch.p") == 1


def test_insert_conflicts_with_create_index_in_another_region(here_and_there: tuple[Connection, Connection]) -> None:
    here, there = here_and_there
    here.execute("BEGIN")
    here.execute("INSERT INTO t VALUES (2, 77)")
    with pytest.raises(errors.SerializationFailure):
        after_it_came(here, there, lambda: there.execute("CREATE INDEX ON t (v)"))
        here.execute("COMMIT")
    here.execute("ROLLBACK")
    assert value(here, "SELECT count(*) FROM t WHERE v = 77") == 0


_BOOKINGS = "CREATE TABLE rule (room int, during int4range, EXCLUDE USING gist (room WITH =, during WITH &&){})"
_PARTITIONED = "CREATE TABLE rule (k int) PARTITION BY LIST (k); CREATE TABLE rest PARTITION OF rule DEFAULT"
_NEW_PARTITION = "CREATE TABLE one PARTITION OF rule FOR VALUES IN (1)"
_OVERLAPPING = "INSERT INTO rule VALUES (1, '[1,5)')", "INSERT INTO rule VALUES (1, '[4,9)')"


@pytest.mark.parametrize(
    ("setup", "statements"),
    [
        (_BOOKINGS.format(""), _OVERLAPPING),
        (_BOOKINGS.format(" INITIALLY DEFERRED"), _OVERLAPPING),
        (_BOOKINGS.format("").replace("room WITH =, ", ""), _OVERLAPPING),
        (_PARTITIONED, (_NEW_PARTITION, "INSERT INTO rest VALUES (1)")),
        (_PARTITIONED, ("INSERT INTO rule VALUES (1)", _NEW_PARTITION)),
        (_PARTITIONED, (_NEW_PARTITION, "INSERT INTO rule VALUES (1)")),
    ],
    ids=["exclusion", "deferred", "no equality", "partition, then default", "row first", "partition first"],
)
def test_regions_cannot_break_a_rule_together(cluster: LocalCluster, setup: str, statements: tuple[str, str]) -> None:
    """Each transaction is valid alone. The second to commit fails, at every isolation level."""
    here, there = full_nodes(cluster)
    for level in ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"):
        with connect(cluster, here) as first:
            first.execute(f"CREATE EXTENSION IF NOT EXISTS btree_gist; {setup}".encode())
            with connect(cluster, there) as second:
                for connection, statement in zip((first, second), statements, strict=True):
                    connection.execute(f"BEGIN ISOLATION LEVEL {level}; {statement}".encode())
                first.execute("COMMIT")
                with pytest.raises((psycopg.errors.SerializationFailure, psycopg.errors.ExclusionViolation)):
                    second.execute("COMMIT")
            first.execute("DROP TABLE rule")


def test_transaction_reported_as_aborted_cannot_commit(
    cluster: LocalCluster, here_and_there: tuple[Connection, Connection]
) -> None:
    here, there = here_and_there
    here.execute("BEGIN")
    here.execute("INSERT INTO t VALUES (3, 0)")
    number = value(here, "SELECT txid_current()")
    silent, other = full_nodes(cluster)
    cluster.pause(silent)
    try:
        insert_until_committed(cluster, other, 800)
        assert value(there, f"SELECT sys.transaction_status({number})") == "aborted"
    finally:
        cluster.resume(silent)
    cluster.wait_until_ready([silent])
    with pytest.raises(errors.SerializationFailure):
        after_it_came(here, there, lambda: None)
        here.execute("COMMIT")
    here.execute("ROLLBACK")
    assert value(there, "SELECT count(*) FROM t WHERE id = 3") == 0


@pytest.mark.parametrize(("end", "outcome"), [("COMMIT", "committed"), ("ROLLBACK", "aborted")])
def test_asking_for_its_status_does_not_abort_a_transaction(
    here_and_there: tuple[Connection, Connection], end: str, outcome: str
) -> None:
    here, there = here_and_there
    here.execute("BEGIN; INSERT INTO t VALUES (3, 0)")
    status = f"SELECT txid_status({value(here, 'SELECT txid_current()')})"
    assert value(there, status) == "in progress"
    here.execute(end)
    assert value(there, status) == outcome


def test_child_insert_does_not_conflict_with_parent_update_in_another_region(
    here_and_there: tuple[Connection, Connection],
) -> None:
    """An update of non-key columns does not conflict with a foreign key check."""
    here, there = here_and_there
    here.execute("BEGIN")
    here.execute("INSERT INTO ch VALUES (4, 1)")
    after_it_came(here, there, lambda: there.execute("UPDATE pa SET n = n + 1"))
    here.execute("COMMIT")
    assert value(here, "SELECT n FROM pa") == 1


def test_a_locked_table_that_another_region_writes_to(here_and_there: tuple[Connection, Connection]) -> None:
    """A table lock cannot block writes in an unlinked region.

    The lock holder gets a serialization failure instead, so it never commits a result based on a partial change.
    """
    here, there = here_and_there
    here.execute("BEGIN")
    here.execute("LOCK TABLE pa IN SHARE MODE")
    total = value(here, "SELECT sum(n) FROM pa")
    there.execute("INSERT INTO pa VALUES (2, 1)")
    with pytest.raises(errors.SerializationFailure):
        here.execute("INSERT INTO t VALUES (5, %s)", (total,))
        here.execute("COMMIT")
    here.execute("ROLLBACK")


@pytest.mark.parametrize(
    ("locking", "elsewhere", "conflicts"),
    [
        ("ALTER TABLE t ADD w int", "INSERT INTO t VALUES (2, 1)", False),
        ("ALTER TABLE t ADD w int; SELECT v FROM t WHERE id = 2", "INSERT INTO t VALUES (2, 1)", True),
        ("INSERT INTO ch SELECT id FROM t; TRUNCATE t", "INSERT INTO t VALUES (2, 1)", True),
        ("LOCK t IN ACCESS SHARE MODE", "TRUNCATE t", True),
        ("LOCK t IN ACCESS SHARE MODE", "CREATE INDEX ON t (v)", False),
        ("LOCK t IN SHARE UPDATE EXCLUSIVE MODE", "CREATE INDEX ON t (v)", True),
    ],
)
def test_a_lock_level_is_a_conflict_check_for_other_regions(
    here_and_there: tuple[Connection, Connection], locking: str, elsewhere: str, conflicts: bool
) -> None:
    here, there = here_and_there
    for sql in ["BEGIN", *locking.split(";")]:
        here.execute(sql)
    there.execute(elsewhere)
    with pytest.raises(errors.SerializationFailure) if conflicts else nullcontext():
        here.execute("INSERT INTO pa VALUES (5, 0); COMMIT")
    here.execute("ROLLBACK")


def test_retried_statement_starts_from_the_original_session_state(
    cluster: LocalCluster, here_and_there: tuple[Connection, Connection]
) -> None:
    count = 15

    def work(name: str) -> object:
        with connect(cluster, name) as connection:
            connection.execute("SET search_path = turns; SET my.runs = 0")
            once_more = "set_config('my.runs', (current_setting('my.runs')::int + 1)::text, false)"
            for _ in range(count):
                connection.execute(f"UPDATE t SET v = v + 1 WHERE id = 1 RETURNING {once_more}".encode())
                connection.execute(
                    f"DO $$ BEGIN PERFORM {once_more}; UPDATE t SET v = v + 1 WHERE id = 1; END $$".encode()
                )
            return value(connection, "SHOW my.runs")

    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(work, full_nodes(cluster))) == [str(2 * count)] * 2
    assert value(here_and_there[0], "SELECT v FROM t WHERE id = 1") == 4 * count


@pytest.mark.parametrize("nested", ["nothing", "the write", "the wait", "both"])
@pytest.mark.parametrize("begin", ["SELECT", "BEGIN"])
def test_do_block_is_retried_after_a_conflict(
    cluster: LocalCluster, here_and_there: tuple[Connection, Connection], begin: str, nested: str
) -> None:
    """Another region updates the row while the DO block waits for an advisory lock.

    The block's exception handler does not see the conflict. With a nested DO, the innermost one that encloses the
    write is retried.
    """
    here, there = here_and_there
    here.execute("SET my.runs = 0")
    write = """EXECUTE 'PREPARE once AS SELECT 1';
        PERFORM set_config('my.runs', (current_setting('my.runs')::int + 1)::text, false);
        UPDATE t SET v = v + 1 WHERE id = 1;"""
    wait = "PERFORM pg_advisory_xact_lock(7); PERFORM 1;"
    inner = "DO $inner$ BEGIN {} END $inner$;".format
    statements = {
        "nothing": write + wait,
        "the write": inner(write) + wait,
        "the wait": write + inner(wait),
        "both": inner(write + wait),
    }[nested]
    body = f"DO $$ BEGIN {statements} EXCEPTION WHEN OTHERS THEN RAISE 'caught'; END $$"
    here.execute(begin.encode())
    with ThreadPoolExecutor(1) as pool, connect(cluster, full_nodes(cluster)[0]) as holder:
        holder.execute("SELECT pg_advisory_lock(7)")
        done = pool.submit(here.execute, body.encode())
        while not done.done() and not value(holder, "SELECT count(*) FROM pg_locks WHERE objid = 7 AND NOT granted"):
            time.sleep(0.005)
        there.execute("UPDATE t SET v = v + 10 WHERE id = 1")
        holder.execute("SELECT pg_advisory_unlock(7)")
        done.result()
    here.execute("COMMIT")
    assert (value(here, "SELECT v FROM t WHERE id = 1"), value(here, "SHOW my.runs")) == (11, "1")


@pytest.mark.parametrize("prepare", [False, True])
def test_inline_statement_is_planned_again_after_losing_to_ddl(
    here_and_there: tuple[Connection, Connection], prepare: bool
) -> None:
    """The COMMIT of a cached single-row write conflicts with ALTER TABLE in another region.

    A retry with the old plan would commit, because the schema change is no longer after its snapshot. Each DDL
    transaction also stores the new default in the row, so a statement that writes any other default has a stale plan.
    """
    leader, follower = here_and_there
    follower.execute(
        "CREATE TABLE d (id int PRIMARY KEY, n int DEFAULT 0, expected int); INSERT INTO d VALUES (1, 0, 0)"
    )

    def alter() -> None:
        for number in range(1, 21):
            time.sleep(0.02)
            change = f"ALTER TABLE d ALTER n SET DEFAULT {number}; UPDATE d SET expected = {number};"
            leader.execute(f"DO $$ BEGIN {change} END $$".encode())

    written = []
    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(alter)
        while not done.done():
            written += follower.execute("UPDATE d SET n = DEFAULT WHERE id = 1 RETURNING n, expected", prepare=prepare)
        done.result()
    assert [(default, expected) for default, expected in written if default != expected] == []


def test_retry_at_sync_uses_the_plan_made_after_a_lock_wait(here_and_there: tuple[Connection, Connection]) -> None:
    """An inline UPDATE waits for CREATE INDEX, and its COMMIT then conflicts with a write in another region."""
    here, there = here_and_there

    def has_lock(condition: str) -> bool:
        return value(here, f"SELECT count(*) FROM pg_locks WHERE pid = {process} AND {condition}") != 0

    with closing_raw(RawClient.to((here.info.host, here.info.port))) as client:
        greeting = client.start(search_path="turns")
        process = next(int.from_bytes(body[:4]) for kind, body in greeting if kind == b"K")
        with here.transaction():
            here.execute("CREATE INDEX by_n ON pa (n)")
            client.send(run("UPDATE pa SET n = n + 1 WHERE id = 1"))
            eventually(lambda: has_lock("NOT granted"))
        eventually(lambda: not has_lock("NOT granted"))
        after_it_came(here, there, lambda: there.execute("UPDATE pa SET n = 10"))
        client.send(SYNC)
        assert "E" not in kinds(client.read_until_ready())
    here.execute("SET enable_seqscan = off")
    assert value(here, "SELECT count(*) FROM pa WHERE n = 11") == 1


def test_short_autocommit_writes_never_fail(
    cluster: LocalCluster, here_and_there: tuple[Connection, Connection]
) -> None:
    """A commit is retried after the fast path, and also if a lock has sent the statement to the general path."""

    def work(name: str) -> None:
        with connect(cluster, name) as connection:
            for _ in range(10):
                connection.execute("UPDATE turns.t SET v = v + 1 WHERE id < 2", prepare=True)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, [*full_nodes(cluster)] * 2))
    eventually(lambda: value(here_and_there[0], "SELECT v FROM t") == 40)


def test_single_statements_never_fail(cluster: LocalCluster, here_and_there: tuple[Connection, Connection]) -> None:
    """Two regions concurrently update one row, upsert the same keys, and add columns to the same table."""
    count = 15

    def work(name: str, number: int) -> None:
        with connect(cluster, name) as connection:
            connection.execute("SET search_path = turns")
            for turn in range(count):
                connection.execute("UPDATE t SET v = v + 1 WHERE id = 1", prepare=turn % 2 == 0)
                connection.execute(
                    "INSERT INTO t VALUES (%s, 1) ON CONFLICT (id) DO UPDATE SET v = t.v + 1", (100 + turn,)
                )
            connection.execute(f"ALTER TABLE t ADD COLUMN c{number} int".encode())

    with ThreadPoolExecutor(4) as pool:
        for done in [pool.submit(work, name, 2 * k + j) for k, name in enumerate(full_nodes(cluster)) for j in (0, 1)]:
            done.result()
    here, _ = here_and_there
    assert value(here, "SELECT v FROM t WHERE id = 1") == 4 * count
    assert value(here, "SELECT sum(v) FROM t WHERE id >= 100") == 4 * count
    assert value(here, "SELECT count(*) FROM pg_attribute WHERE attrelid = 't'::regclass AND attname LIKE 'c_'") == 4
