"""Tests of a three-region cluster: two full nodes and a witness, as real processes with TLS on loopback.

Method: the module shares one cluster (`tests.local_cluster`). Each test injects its faults and leaves
the cluster healthy. What a client observed is compared with the data on every full node afterwards. Durations are
printed (use `-s`) and have generous limits, so that slow machines do not cause failures.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import ssl
import struct
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psycopg
import pytest

from deploy.server.admin.api import ControlError, LeaderOrder, MemberOrder, send_admin_request
from deploy.server.data.verify import verify_directory
from deploy.server.node.exit_status import EXIT_JOURNAL
from frontend.wire.codec import messages
from tests.frontend.http.sql_client import rows_of
from tests.frontend.wire.serving import RawClient, closing_raw, error_fields
from tests.local_cluster import LocalCluster
from tests.stopwatch import stopwatch
from tests.wan import SMALL_WAN, make_regions

WITHIN_SECONDS = 15.0
FAULTS_SECONDS = 0.3
"""Time for the nodes to apply an injected fault. By then an isolated leader has not yet noticed its isolation."""

pytestmark = [pytest.mark.xdist_group("three_regions"), pytest.mark.timeout(120)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    made = make_regions(tmp_path_factory.mktemp("regions"))
    try:
        for node in made.nodes:
            made.start(node.name)
        made.wait_until_ready([node.name for node in made.nodes])
        with connect(made, next(node.name for node in made.nodes if not node.witness)) as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY)")
        yield made
    finally:
        late = made.stop()
    assert not late, "did not drain"
    for node in made.nodes:
        if not node.witness:
            report = verify_directory(made.data(node.name))
            assert report.ok


def connect(cluster: LocalCluster, name: str) -> psycopg.Connection[tuple[object, ...]]:
    return psycopg.connect(cluster.node(name).dsn, autocommit=True, connect_timeout=5)


def eventually(what: Callable[[], bool], seconds_max: float = WITHIN_SECONDS) -> float:
    """Wait until `what` returns True, and return the elapsed seconds."""
    began = time.monotonic()
    while not what():
        assert time.monotonic() - began < seconds_max, "did not happen in time"
        time.sleep(0.02)
    return time.monotonic() - began


def exit_status(cluster: LocalCluster, name: str) -> int:
    """Wait for the node to exit, and return its exit status."""
    found: dict[str, int] = {}

    def ended() -> bool:
        found.update(cluster.ended())
        return name in found

    eventually(ended)
    return found[name]


def value(connection: psycopg.Connection[tuple[object, ...]], sql: str) -> Any:
    row = connection.execute(sql.encode()).fetchone()
    assert row is not None
    return row[0]


def read_termination_message(connection: psycopg.Connection[tuple[object, ...]]) -> str:
    """Return the message that the server sends when it terminates an idle session.

    Read from the raw socket, because libpq would first send a query and then lose the message to the TCP reset.
    """
    with socket.socket(fileno=os.dup(connection.fileno())) as raw:
        raw.settimeout(WITHIN_SECONDS)
        return raw.recv(1000).decode(errors="replace")


def rows(cluster: LocalCluster, name: str) -> list[int]:
    with connect(cluster, name) as connection:
        return [int(str(row[0])) for row in connection.execute("SELECT id FROM t ORDER BY id").fetchall()]


def full_nodes(cluster: LocalCluster) -> list[str]:
    return [node.name for node in cluster.nodes if not node.witness]


def lead(cluster: LocalCluster) -> str:
    """Wait until a full node is the leader, and return its name. A witness hands over as soon as it can."""
    eventually(lambda: cluster.leader() in full_nodes(cluster))
    return str(cluster.leader())


def insert_until_committed(cluster: LocalCluster, name: str, number: int) -> float:
    """Insert a row, retrying on operational errors, and return the elapsed seconds."""
    began = time.monotonic()
    while True:
        try:
            with connect(cluster, name) as connection:
                connection.execute("INSERT INTO t VALUES (%s)", (number,))
            return time.monotonic() - began
        except psycopg.errors.UniqueViolation:
            return time.monotonic() - began  # an earlier attempt with unknown outcome had committed
        except psycopg.OperationalError:
            assert time.monotonic() - began < WITHIN_SECONDS
            time.sleep(0.02)


def test_sql_over_http(cluster: LocalCluster) -> None:
    """Single statements that conflict across regions are repeated, as on the PostgreSQL port. A witness refuses."""
    ports = [node.http_port for node in cluster.nodes if not node.witness]
    assert rows_of(ports[0], "CREATE TABLE counter AS SELECT 0 AS n") == []
    with ThreadPoolExecutor(4) as pool:
        counts = pool.map(lambda port: rows_of(port, "UPDATE counter SET n = n + 1 RETURNING n"), ports * 20)
        assert {str(rows) for rows in counts} == {str([[str(n)]]) for n in range(1, 41)}
    assert rows_of(next(node.http_port for node in cluster.nodes if node.witness), "SELECT 1") == "0A000"


def test_create_and_drop_database_apply_to_all_regions(cluster: LocalCluster) -> None:
    """A new database is immediately usable on every node.

    DROP DATABASE fails while any node has a session in it, and a session that outlasts the drop is terminated.
    """
    here, there = full_nodes(cluster)
    elsewhere = cluster.node(there).dsn.replace("dbname=postgres", "dbname=shop")
    with connect(cluster, here) as connection:
        connection.execute("CREATE DATABASE shop")
        with psycopg.connect(elsewhere, autocommit=True) as other:  # login uses a strong read
            other.execute("CREATE TABLE goods (id int PRIMARY KEY)")
            with pytest.raises(psycopg.errors.ObjectInUse, match="accessed by other users") as refused:
                connection.execute("DROP DATABASE shop")
            assert refused.value.diag.message_detail == "There is 1 other session using the database."
            connection.execute("DROP DATABASE shop WITH (FORCE)")
            assert "57P01" in read_termination_message(other)
        with pytest.raises(psycopg.OperationalError, match='database "shop" does not exist'):
            psycopg.connect(elsewhere)
        connection.execute("CREATE DATABASE shop")
        psycopg.connect(elsewhere).close()
        connection.execute("DROP DATABASE shop")  # waits until the other sessions have ended


def test_both_regions_read_and_write(cluster: LocalCluster) -> None:
    first, second = full_nodes(cluster)
    lead(cluster)
    with connect(cluster, first) as connection:
        connection.execute("INSERT INTO t VALUES (1)")
    with connect(cluster, second) as connection:
        connection.execute("INSERT INTO t VALUES (2)")
        assert {1, 2} <= set(rows(cluster, first))
        assert rows(cluster, first) == rows(cluster, second)


def test_notifications_reach_all_regions(cluster: LocalCluster) -> None:
    """Every region receives notifications in commit order, and a listener can read the announced row."""
    first, second = full_nodes(cluster)
    listeners = [connect(cluster, name) for name in (first, second)]
    senders = [connect(cluster, name) for name in (second, first)]
    for listener in listeners:
        listener.execute("LISTEN news")
    for number in range(-20, 0):
        with senders[number % 2].transaction():
            senders[number % 2].execute("INSERT INTO t VALUES (%s)", (number,))
            senders[number % 2].execute("SELECT pg_notify('news', %s)", (str(number),))
    heard = [
        [each.payload for each in listener.notifies(timeout=WITHIN_SECONDS, stop_after=20)] for listener in listeners
    ]
    assert heard[0] == heard[1] == [str(number) for number in range(-20, 0)]
    for listener in listeners:
        assert value(listener, "SELECT count(*) FROM t WHERE id BETWEEN -20 AND -1") == 20
    for connection in listeners + senders:
        connection.close()


def test_advisory_locks_are_cluster_wide(cluster: LocalCluster) -> None:
    """Migration tools rely on pg_advisory_lock. Every node reports the holder and detects cross-region deadlocks."""
    first, second = full_nodes(cluster)
    with connect(cluster, first) as one, connect(cluster, second) as other, connect(cluster, second) as third:
        assert value(one, "SELECT pg_try_advisory_lock(4711)")
        assert not value(other, "SELECT pg_try_advisory_lock(4711)")
        other.pgconn.send_query(b"SELECT pg_advisory_lock(4711)")
        other.pgconn.flush()
        waiting = "SELECT array_agg(pid) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
        eventually(lambda: value(third, waiting) == [other.info.backend_pid])
        eventually(lambda: value(one, waiting) == [other.info.backend_pid])
        assert value(third, f"SELECT pg_blocking_pids({other.info.backend_pid})") == [one.info.backend_pid]
        assert value(one, "SELECT pg_advisory_unlock(4711)")
        assert other.pgconn.get_result() is not None
        assert other.pgconn.get_result() is None
        assert not value(one, "SELECT pg_try_advisory_lock(4711)")

        value(one, "SELECT pg_advisory_lock(1)")
        other.pgconn.send_query(b"SELECT pg_advisory_lock(1)")
        other.pgconn.flush()
        eventually(lambda: value(third, waiting) == [other.info.backend_pid])
        with pytest.raises(psycopg.errors.DeadlockDetected):
            one.execute("SELECT pg_advisory_lock(4711)")
        one.execute("SELECT pg_advisory_unlock_all()")
        assert other.pgconn.get_result() is not None
        assert other.pgconn.get_result() is None
    with connect(cluster, first) as one:
        eventually(lambda: not value(one, "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"))


@pytest.mark.release
@pytest.mark.parametrize("fate", ["killed", "cut off", "paused"])
def test_a_region_that_is_gone_loses_its_locks(cluster: LocalCluster, fate: str) -> None:
    first, second = full_nodes(cluster)
    lead(cluster)
    with connect(cluster, first) as one, connect(cluster, second) as other:
        value(one, "SELECT pg_advisory_lock(4712)")
        one.execute("BEGIN")
        one.execute("INSERT INTO t VALUES (%s)", (-100 - len(fate),))
        {"killed": cluster.kill, "cut off": lambda name: cluster.partition([name]), "paused": cluster.pause}[fate](
            first
        )
        began = time.monotonic()
        value(other, "SELECT pg_advisory_lock(4712)")
        print(f"a lock of a region that was {fate} passed on after {time.monotonic() - began:.1f} s")
        if fate == "cut off":
            assert "its advisory locks were lost" in read_termination_message(one)
        {"killed": cluster.start, "cut off": lambda name: cluster.heal(), "paused": cluster.resume}[fate](first)
        with pytest.raises(psycopg.Error):
            one.execute("COMMIT")
        cluster.wait_until_ready([first])
        assert -100 - len(fate) not in rows(cluster, second)
        assert value(other, "SELECT pg_advisory_unlock(4712)")


def test_a_cancel_request_that_reaches_another_region(cluster: LocalCluster) -> None:
    """This happens behind a load balancer, which does not route by cancel key."""
    first, second = (("127.0.0.1", cluster.node(name).pg_port) for name in full_nodes(cluster))
    for here, there in ((first, second), (second, first)):
        with closing_raw(RawClient.to(here)) as client, closing_raw(RawClient.to(there)) as other:
            (key,) = (body for kind, body in client.start() if kind == b"K")
            client.send(messages.message(b"Q", b"SELECT pg_sleep(30)\0"))
            time.sleep(0.5)
            other.send(struct.pack("!II", 16, messages.CANCEL_REQUEST), key)
            assert other.at_end()
            (error,) = (body for kind, body in client.read_until_ready() if kind == b"E")
            assert error_fields(error)["C"] == "57014"


def test_many_writes_of_each_region(cluster: LocalCluster) -> None:
    names = full_nodes(cluster)
    took = {}
    for offset, name in enumerate(names):
        began = time.monotonic()
        with connect(cluster, name) as connection:
            for number in range(50):
                connection.execute("INSERT INTO t VALUES (%s)", (1000 + 2 * number + offset,))
        took[name] = (time.monotonic() - began) * 20
    print(f"ms a commit, the leader being {cluster.leader()}: {took}")
    for name in names:
        assert [row for row in rows(cluster, name) if 1000 <= row < 2000] == list(range(1000, 1100))


def test_commit_in_one_region_is_visible_in_the_other(cluster: LocalCluster) -> None:
    """Strong reads: a read in any region sees every commit that was acknowledged before the read began."""
    first, second = full_nodes(cluster)
    with connect(cluster, first) as one, connect(cluster, second) as other:
        while {each.execute("SHOW boreal.read_path").fetchone() for each in (one, other)} != {("local",)}:
            time.sleep(0.05)
        for number in range(2000, 2060):
            writer, reader = (one, other) if number % 2 else (other, one)
            writer.execute("INSERT INTO t VALUES (%s)", (number,))
            assert reader.execute("SELECT max(id) FROM t WHERE id < 3000").fetchone() == (number,)


def test_status_of_every_node(cluster: LocalCluster) -> None:
    leader = lead(cluster)
    for node in cluster.nodes:
        status = cluster.status(node.name, WITHIN_SECONDS)
        assert status is not None
        assert status.cluster is not None
        assert (status.ready, status.cluster.leader, status.region) == (True, leader, node.region)
        assert status.leader == (node.name == leader)
        assert [member.name for member in status.cluster.members] == ["n1", "n2", "n3"]
        assert [member.role for member in status.cluster.members].count("leader") == 1
        assert (status.cluster.read_path is None) == node.witness
        known = [member.entries_behind is not None for member in status.cluster.members]
        assert known == [node.name == leader] * 3


def test_peer_port_sends_nothing_to_unauthenticated_connections(cluster: LocalCluster) -> None:
    """The node sends nothing except the TLS handshake, which has to request a client certificate."""
    trusted = cluster.directory / "certificates" / "ca.pem"
    for node in cluster.nodes:
        with socket.create_connection(("127.0.0.1", node.peer_port), 5) as plain:
            plain.sendall(b"\x00\x00\x00\x10" + bytes(16))
            assert_no_answer(plain)
        anonymous = ssl.create_default_context(cafile=str(trusted))
        with socket.create_connection(("127.0.0.1", node.peer_port), 5) as connection:
            try:
                # In TLS 1.3 the client completes its handshake before the server rejects it.
                with anonymous.wrap_socket(connection, server_hostname="127.0.0.1") as secured:
                    secured.sendall(b"\x00\x00\x00\x10" + bytes(16))
                    assert_no_answer(secured)
            except ssl.SSLError as error:
                assert "certificate required" in str(error).lower()
    eventually(lambda: all(getattr(cluster.status(node.name), "ready", False) for node in cluster.nodes))


def assert_no_answer(connection: socket.socket) -> None:
    """Assert that the connection is closed with no response other than a TLS alert."""
    connection.settimeout(10)
    try:
        data = connection.recv(100)
    except ssl.SSLError as error:
        assert "certificate required" in str(error).lower()
        return
    except ConnectionError:
        return
    assert data == b"" or data[:1] == b"\x15", data


def test_kill_nine_of_the_leader(cluster: LocalCluster) -> None:
    leader = lead(cluster)
    other = next(name for name in full_nodes(cluster) if name != leader)
    insert_until_committed(cluster, leader, 3000)
    cluster.kill(leader)
    seconds = insert_until_committed(cluster, other, 3001)
    print(f"the first commit after the leader's death took {seconds:.2f} s")
    assert cluster.leader() == other or cluster.status("n3", WITHIN_SECONDS) is not None
    cluster.start(leader)
    cluster.wait_until_ready([leader])
    insert_until_committed(cluster, leader, 3002)
    for name in full_nodes(cluster):
        assert {3000, 3001, 3002} <= set(rows(cluster, name))


def test_unknown_outcome_is_resolved_on_another_node(cluster: LocalCluster) -> None:
    """Pause the leader with COMMITs in flight, so that its clients get no response.

    The other full node reports each transaction, by the id fetched earlier, as committed or aborted. That includes
    transactions that were never proposed. The status matches the data and is the same after the paused node resumes.
    """
    leader = lead(cluster)
    other = next(name for name in full_nodes(cluster) if name != leader)
    clients = [connect(cluster, leader) for _ in range(8)]
    ids: list[int] = []
    for number, client in enumerate(clients):
        client.execute("BEGIN")
        client.execute("INSERT INTO t VALUES (%s)", (500 + number,))
        ids.append(value(client, "SELECT txid_current()"))
    assert value(clients[0], f"SELECT sys.transaction_status({ids[0]})") == "in progress"
    half = len(clients) // 2
    for client in clients[:half]:
        client.pgconn.send_query(b"COMMIT")
        client.pgconn.flush()
    cluster.pause(leader)
    insert_until_committed(cluster, other, 600)
    with connect(cluster, other) as asker:
        said = [value(asker, f"SELECT sys.transaction_status({txid})") for txid in ids]
    print(f"outcomes of {half} COMMITs in flight during the pause, and of {half} open transactions: {said}")
    assert set(said[:half]) <= {"committed", "aborted"}
    assert said[half:] == ["aborted"] * half
    cluster.resume(leader)
    for client in clients[half:]:
        with pytest.raises(psycopg.Error) as refused:
            client.execute("COMMIT")
        assert refused.value.sqlstate in ("40001", "40003", "57P03")
    for client in clients:
        client.close()
    cluster.wait_until_ready([leader])
    there = [500 + number for number, each in enumerate(said) if each == "committed"]
    for name in full_nodes(cluster):
        assert [row for row in rows(cluster, name) if 500 <= row < 600] == there
        with connect(cluster, name) as asker:
            answers = [value(asker, f"SELECT sys.transaction_status({txid})") for txid in ids]
        assert answers == said


def test_a_commit_that_is_cut_off_ends_and_names_its_transaction(cluster: LocalCluster) -> None:
    """A COMMIT on an isolated leader fails with 40001, 57P03 or 40003. The 40003 error names the transaction id.

    The minority side does not report an outcome for the transaction, but the majority side does.
    """
    leader = lead(cluster)
    other = next(name for name in full_nodes(cluster) if name != leader)
    with connect(cluster, leader) as client:
        client.execute("BEGIN")
        client.execute("INSERT INTO t VALUES (700)")
        txid = value(client, "SELECT txid_current()")
        cluster.partition([leader])
        time.sleep(FAULTS_SECONDS)
        began = time.monotonic()
        with pytest.raises(psycopg.Error) as ended:
            client.execute("COMMIT")
        print(
            f"ended with {ended.value.sqlstate} after {time.monotonic() - began:.2f} s: "
            f"{ended.value.diag.message_detail}"
        )
        assert ended.value.sqlstate in ("40001", "40003", "57P03")
        if ended.value.sqlstate == "40003":
            assert f"Transaction {txid}" in str(ended.value.diag.message_detail)
            assert f"sys.transaction_status({txid})" in str(ended.value.diag.message_hint)
    insert_until_committed(cluster, other, 701)
    with connect(cluster, leader) as asker, pytest.raises(psycopg.errors.CannotConnectNow):
        value(asker, f"SELECT sys.transaction_status({txid})")
    with connect(cluster, leader) as asker:
        asker.execute("BEGIN AS OF POSITION 1")  # AS OF reads still work, but cannot know the outcome
        assert value(asker, f"SELECT sys.transaction_status({txid})") == "unknown"
    with connect(cluster, other) as asker:
        assert value(asker, f"SELECT sys.transaction_status({txid})") == "aborted"
    cluster.heal()
    cluster.wait_until_ready([leader])
    assert 700 not in rows(cluster, leader)
    with connect(cluster, leader) as asker:
        assert value(asker, f"SELECT sys.transaction_status({txid})") == "aborted"


def test_draining_ends_sessions_with_57p01(cluster: LocalCluster) -> None:
    """An idle session ends immediately. An open transaction may still commit, and its session then ends too."""
    leader = lead(cluster)
    process = cluster.process(leader)
    assert process is not None
    idle, working = connect(cluster, leader), connect(cluster, leader)
    working.execute("BEGIN")
    working.execute("INSERT INTO t VALUES (800)")
    os.kill(process, signal.SIGTERM)
    assert "C57P01" in read_termination_message(idle)
    told: list[str | None] = []
    working.add_notice_handler(lambda notice: told.append(notice.sqlstate))
    working.execute("COMMIT")
    if not working.closed:  # if the error arrived with the COMMIT response, libpq reports it as a notice or not at all
        told.append("57P01" if "C57P01" in read_termination_message(working) else None)
    with pytest.raises(psycopg.OperationalError):
        working.execute("SELECT 1")
    assert set(told) <= {"57P01", None}
    assert exit_status(cluster, leader) == 0
    elapsed = stopwatch()
    with pytest.raises(psycopg.OperationalError):
        connect(cluster, leader)
    assert elapsed() < 5  # connecting to a stopped gateway fails immediately
    cluster.start(leader)
    cluster.wait_until_ready([leader])
    assert 800 in rows(cluster, leader)


def test_a_minority_refuses_writes(cluster: LocalCluster) -> None:
    """An isolated leader returns 57P03 while the majority continues, and rejoins once the partition heals."""
    leader = lead(cluster)
    other = next(name for name in full_nodes(cluster) if name != leader)
    with connect(cluster, leader) as connection:
        count = value(connection, "SELECT count(*) FROM t")
    status = cluster.status(leader, WITHIN_SECONDS)
    assert status is not None
    past = f"AS OF POSITION {status.position}"
    with connect(cluster, leader) as cut_off:
        cluster.partition([leader])
        seconds = insert_until_committed(cluster, other, 4000)
        print(f"the majority's first commit after the partition took {seconds:.2f} s")
        eventually(lambda: not getattr(cluster.status(leader), "ready", True))
        began = time.monotonic()
        with pytest.raises(psycopg.Error) as refused:
            cut_off.execute("INSERT INTO t VALUES (4001)")
        print(f"refused with {refused.value.sqlstate} after {time.monotonic() - began:.2f} s")
        assert refused.value.sqlstate == "57P03"
        elapsed = stopwatch(*filter(None, [cluster.process(leader)]))
        with pytest.raises(psycopg.errors.CannotConnectNow):
            cut_off.execute("SELECT count(*) FROM t")
        assert elapsed() < 3
        for prepare in (False, True):
            found = cut_off.execute(f"SELECT count(*) FROM t {past}".encode(), prepare=prepare).fetchone()
            assert found == (count,)
        cut_off.execute(f"PREPARE before AS SELECT count(*) FROM t {past}".encode())
        assert value(cut_off, "EXECUTE before") == count
        assert cut_off.execute(f"EXPLAIN SELECT count(*) FROM t {past}".encode()).fetchall()
        with (
            cut_off.cursor() as cursor,
            cursor.copy(f"COPY (SELECT count(*) FROM t {past}) TO STDOUT".encode()) as rows_,
        ):
            assert list(rows_.rows()) == [(str(count),)]
        with cut_off.transaction():
            cut_off.execute(f"DECLARE c CURSOR FOR SELECT count(*) FROM t {past}".encode())
            assert value(cut_off, "FETCH c") == count
        with pytest.raises(psycopg.errors.CannotConnectNow):
            cut_off.execute("SELECT count(*) FROM t", prepare=True)
    status = cluster.status(leader, WITHIN_SECONDS)
    assert status is not None
    assert "majority" in status.waiting_for
    cluster.heal()
    print(f"whole again after {eventually(lambda: getattr(cluster.status(leader), 'ready', False)):.2f} s")
    insert_until_committed(cluster, leader, 4002)
    for name in full_nodes(cluster):
        assert [row for row in rows(cluster, name) if row >= 4000] == [4000, 4002]


def test_wide_area(cluster: LocalCluster) -> None:
    """With 40 ms round trips between all nodes, no region commits without waiting for another."""
    leader = lead(cluster)
    other = next(name for name in full_nodes(cluster) if name != leader)
    cluster.set_wan({(0, 1): 40_000, (0, 2): 40_000, (1, 2): 40_000})
    time.sleep(0.3)
    medians = {}
    for offset, name in enumerate((leader, other)):
        times = []
        with connect(cluster, name) as connection:
            for number in range(9):
                began = time.monotonic()
                connection.execute("INSERT INTO t VALUES (%s)", (5000 + 2 * number + offset,))
                times.append((time.monotonic() - began) * 1000)
        medians[name] = sorted(times)[4]
    cluster.set_wan(SMALL_WAN)
    print(f"p50 ms with 40 ms round trips: leader's region {medians[leader]:.1f}, other {medians[other]:.1f}")
    assert cluster.leader() == leader
    assert medians[leader] >= 40
    assert medians[other] >= 40


def test_ddl_in_one_region_is_immediately_visible_in_the_other(cluster: LocalCluster) -> None:
    """A new table is also visible to prepared statements, a later Describe, and a read AS OF its creation.

    Likewise, a new role can log in immediately.
    """
    leader = lead(cluster)
    other = next(name for name in full_nodes(cluster) if name != leader)
    cluster.set_wan({(0, 1): 40_000})
    time.sleep(FAULTS_SECONDS)
    try:
        with connect(cluster, leader) as here, connect(cluster, other) as there:
            for number in range(5):
                table = f"made_{number}"
                for suffix, prepare in (("_a", False), ("_b", True)):
                    here.execute(f"CREATE TABLE {table}{suffix} (id int)".encode())
                    status = cluster.status(leader, WITHIN_SECONDS)
                    assert status is not None
                    past = f"SELECT * FROM {table}{suffix} AS OF POSITION {status.position}"
                    assert there.execute(past.encode(), prepare=prepare).fetchall() == []
                here.execute(f"CREATE TABLE {table} (id int)".encode())
                assert there.execute(f"SELECT * FROM {table}".encode(), prepare=True).fetchall() == []
                there.pgconn.prepare(f"p{number}".encode(), f"SELECT * FROM {table} -- {number}".encode())
                here.execute(f"ALTER TABLE {table} ADD COLUMN more text".encode())
                described = there.pgconn.describe_prepared(f"p{number}".encode())
                assert b"cached plan must not change" in described.error_message or described.nfields == 2
                here.execute(f"DROP TABLE {table}".encode())
                with pytest.raises(psycopg.errors.UndefinedTable):
                    there.execute(f"SELECT 1 FROM {table}".encode(), prepare=True)
                here.execute(f"CREATE ROLE made_{number} LOGIN".encode())
                psycopg.connect(cluster.node(other).dsn, user=f"made_{number}").close()
            with pytest.raises(psycopg.Error, match="position 1000000 does not exist yet"):
                there.execute("SELECT 1 AS OF POSITION 1000000")
    finally:
        cluster.set_wan(SMALL_WAN)


@pytest.mark.parametrize(
    ("revocation", "message"),
    [
        ("DROP DATABASE trusted", 'database "trusted" does not exist'),
        ("ALTER DATABASE trusted ALLOW_CONNECTIONS false", "is not currently accepting connections"),
        ("REVOKE CONNECT ON DATABASE trusted FROM PUBLIC", "permission denied for database"),
        ("DROP ROLE trusted", 'role "trusted" does not exist'),
        ("ALTER ROLE trusted NOLOGIN", "is not permitted to log in"),
        ("ALTER ROLE trusted CONNECTION LIMIT 0", "too many connections for role"),
    ],
)
def test_a_login_without_a_password_sees_a_revocation(cluster: LocalCluster, revocation: str, message: str) -> None:
    """The leader learns that a follower's revocation has committed 50 ms after the client does."""
    leader = lead(cluster)
    other = next(name for name in full_nodes(cluster) if name != leader)
    with connect(cluster, other) as here:
        here.execute("CREATE ROLE trusted LOGIN")
        here.execute("CREATE DATABASE trusted")
        psycopg.connect(cluster.node(leader).dsn, user="trusted", dbname="trusted").close()
        cluster.set_wan({(0, 1): 100_000})
        time.sleep(FAULTS_SECONDS)
        try:
            here.execute(revocation.encode())
            with pytest.raises(psycopg.OperationalError, match=message):
                psycopg.connect(cluster.node(leader).dsn, user="trusted", dbname="trusted").close()
        finally:
            cluster.set_wan(SMALL_WAN)
            here.execute("DROP DATABASE IF EXISTS trusted")
            here.execute("DROP ROLE IF EXISTS trusted")


def test_draining_the_leader_hands_over(cluster: LocalCluster) -> None:
    leader = lead(cluster)
    other = next(name for name in full_nodes(cluster) if name != leader)
    process = cluster.process(leader)
    assert process is not None
    with connect(cluster, other) as connection:
        os.kill(process, signal.SIGTERM)
        slowest = 0.0
        for number in range(6000, 6040):
            began = time.monotonic()
            connection.execute("INSERT INTO t VALUES (%s)", (number,))
            slowest = max(slowest, time.monotonic() - began)
            time.sleep(0.02)
    print(f"slowest commit of the other region while the leader drained: {slowest * 1000:.0f} ms")
    assert exit_status(cluster, leader) == 0
    assert cluster.leader() == other
    cluster.start(leader)
    cluster.wait_until_ready([leader])
    assert [row for row in rows(cluster, leader) if row >= 6000] == list(range(6000, 6040))


def test_usage_covers_a_stopped_node(cluster: LocalCluster) -> None:
    lead(cluster)
    first, second = full_nodes(cluster)
    changes = "SELECT count(*) FROM sys.journal"
    with connect(cluster, second) as connection:
        connection.execute("CREATE TABLE metered (id int PRIMARY KEY); SET application_name = 'metered'")
        plan = connection.execute("EXPLAIN ANALYZE VERBOSE INSERT INTO metered VALUES (1)").fetchall()
        assert plan[-2] == ("  Multi-Region Write: 0.00625 DPU (Transaction minimum: 0.05000)",)
        connection.execute("RESET application_name")
        changes_before = value(connection, changes)
    process = cluster.process(second)
    assert process is not None
    os.kill(process, signal.SIGTERM)
    assert exit_status(cluster, second) == 0
    try:
        lead(cluster)
        with connect(cluster, first) as connection:
            used = "SELECT max(multi_region_write_dpu) FROM sys.usage WHERE application = 'metered'"
            assert value(connection, used) >= 1024 * 0.00004883
            assert value(connection, changes) == changes_before
    finally:
        cluster.start(second)
        cluster.wait_until_ready([second])


def test_one_automatic_analysis_serves_all_nodes(cluster: LocalCluster) -> None:
    lead(cluster)
    first, second = full_nodes(cluster)
    analyzed_at = "SELECT last_autoanalyze FROM pg_stat_user_tables WHERE relname = 'sampled'"
    common = "SELECT min(most_common_vals::text) FROM pg_stats WHERE tablename = 'sampled'"
    changes = "SELECT count(*) FROM sys.journal"
    with connect(cluster, first) as one, connect(cluster, second) as other:
        one.execute("CREATE TABLE sampled AS SELECT 42 AS a FROM generate_series(1, 600); CREATE ROLE unprivileged")
        changes_before = value(one, changes)
        eventually(lambda: value(one, analyzed_at) == value(other, analyzed_at) is not None, 100)
        for connection in (one, other):
            assert value(connection, common) == "{42}"
            assert value(connection, changes) == changes_before
            connection.execute("SET ROLE unprivileged")
            assert value(connection, common) is None


def test_a_non_voting_replica(cluster: LocalCluster) -> None:
    """It joins with an empty directory, reads current data, writes through the leader, and stops when removed."""
    began = time.monotonic()
    cluster.join("n4", vote=False)
    print(f"joined after {time.monotonic() - began:.2f} s")
    expected = rows(cluster, full_nodes(cluster)[0])
    assert rows(cluster, "n4") == expected
    with connect(cluster, "n4") as connection:
        connection.execute("INSERT INTO t VALUES (8000)")
    assert rows(cluster, full_nodes(cluster)[0]) == [*expected, 8000]
    leader = lead(cluster)
    status = cluster.status(leader, WITHIN_SECONDS)
    assert status is not None
    assert status.cluster is not None
    assert [(each.name, each.role) for each in status.cluster.members if not each.voter] == [("n4", "learner")]
    other = next(name for name in full_nodes(cluster) if name not in (leader, "n4"))
    with pytest.raises(ControlError, match=f"the leader is {leader}"):
        send_admin_request(cluster.data(other), MemberOrder("remove", "n4"))
    with pytest.raises(ControlError, match=f"{leader} is the leader"):
        cluster.send_admin_request(MemberOrder("remove", leader))
    cluster.send_admin_request(MemberOrder("remove", "n4"))
    assert exit_status(cluster, "n4") == EXIT_JOURNAL
    assert "was removed from the cluster" in cluster.log("n4").read_text()
    assert "CRITICAL" not in cluster.log("n4").read_text()
    cluster.nodes = cluster.nodes[:3]


def test_a_voter_joins_and_leads(cluster: LocalCluster) -> None:
    cluster.join("n5", vote=True)
    status = cluster.status(lead(cluster), WITHIN_SECONDS)
    assert status is not None
    assert status.cluster is not None
    assert [each.name for each in status.cluster.members if each.voter] == ["n1", "n2", "n3", "n5"]
    cluster.send_admin_request(LeaderOrder("n5"))
    eventually(lambda: cluster.leader() == "n5")
    cluster.send_admin_request(LeaderOrder("n1"))
    eventually(lambda: cluster.leader() == "n1")
    cluster.send_admin_request(MemberOrder("remove", "n5"))
    assert exit_status(cluster, "n5") == EXIT_JOURNAL
    cluster.nodes = cluster.nodes[:3]


def test_admin_requests_require_the_token(cluster: LocalCluster) -> None:
    leader = cluster.node(lead(cluster))
    file = cluster.data(leader.name) / "control.json"
    assert file.stat().st_mode & 0o777 == 0o600
    for headers in ({}, {"Authorization": "Bearer x"}):
        request = urllib.request.Request(f"{leader.url}/control/leader", b'{"name": "n3"}', headers)
        with pytest.raises(urllib.error.HTTPError, match="401"):
            urllib.request.urlopen(request, timeout=30)
    assert cluster.leader() == leader.name


def test_lost_storage_view_is_rebuilt(cluster: LocalCluster) -> None:
    """A killed node whose storage view was deleted replays its event log and rejoins the cluster."""
    victim = full_nodes(cluster)[1]
    cluster.kill(victim)
    shutil.rmtree(Path(cluster.data(victim)) / "view")
    insert_until_committed(cluster, full_nodes(cluster)[0], 7000)
    cluster.start(victim)
    cluster.wait_until_ready([victim])
    assert rows(cluster, victim) == rows(cluster, full_nodes(cluster)[0])


def stop(cluster: LocalCluster, name: str) -> None:
    """Drain one node and wait for it to exit."""
    process = cluster.process(name)
    assert process is not None
    os.kill(process, signal.SIGTERM)
    assert exit_status(cluster, name) == 0


def test_storage_view_ahead_of_the_journal(cluster: LocalCluster) -> None:
    """A crash can leave the storage view on disk ahead of the journal. The journal then catches up."""
    leader = lead(cluster)
    other = next(name for name in full_nodes(cluster) if name != leader)
    stop(cluster, other)
    journal, older = cluster.data(other) / "journal", cluster.directory / "older"
    shutil.copytree(journal, older)
    cluster.start(other)
    cluster.wait_until_ready([other])
    for number in range(9000, 9010):
        insert_until_committed(cluster, other, number)
    stop(cluster, other)
    shutil.rmtree(journal)
    older.rename(journal)
    began = cluster.log(other).stat().st_size
    cluster.start(other)
    cluster.wait_until_ready([other])
    log = cluster.log(other).read_text()[began:]
    assert "ahead of the journal's" in log
    assert "replayed" in log
    assert [row for row in rows(cluster, other) if row >= 9000] == list(range(9000, 9010))
    insert_until_committed(cluster, other, 9010)
    assert 9010 in rows(cluster, other)
    assert rows(cluster, other) == rows(cluster, leader)


def test_all_nodes_killed_simultaneously(cluster: LocalCluster) -> None:
    """After a cluster-wide power failure no acknowledged commit is missing, with two or all three nodes back."""
    expected = rows(cluster, lead(cluster))
    for node in cluster.nodes:
        cluster.kill(node.name)
    cluster.start("n1")
    cluster.start("n3")
    cluster.wait_until_ready(["n1", "n3"])
    assert rows(cluster, "n1") == expected
    insert_until_committed(cluster, "n1", 11_000)
    cluster.start("n2")
    cluster.wait_until_ready(["n2"])
    assert rows(cluster, "n2") == [*expected, 11_000]


def test_a_lost_member_is_replaced(cluster: LocalCluster) -> None:
    """A new member takes the place of a founder, which stops when it returns. The other tests need that founder."""
    leader = lead(cluster)
    victim = next(name for name in full_nodes(cluster) if name != leader)
    cluster.kill(victim)
    cluster.send_admin_request(MemberOrder("remove", victim))
    insert_until_committed(cluster, leader, 12_000)
    with pytest.raises(ControlError, match="a new member needs a new name"):
        cluster.send_admin_request(MemberOrder("add", victim, "127.0.0.1", cluster.node(victim).peer_port))

    cluster.join("n6", vote=True)
    assert rows(cluster, "n6") == rows(cluster, leader)
    cluster.send_admin_request(LeaderOrder("n6"))
    eventually(lambda: cluster.leader() == "n6")
    insert_until_committed(cluster, "n6", 12_001)

    cluster.start(victim)
    assert exit_status(cluster, victim) == EXIT_JOURNAL
    assert f"{victim} was removed from the cluster" in cluster.log(victim).read_text()
