"""A node with several `processes` behaves like one process, and survives the end of any worker.

Method: run real nodes with three processes. Connections that are opened one after another go to different processes,
which the node number in their process IDs shows. Expected results are those of PostgreSQL, where all sessions share one
server. `SECONDARY_PROCESS=1` (tests/server.py) also runs the compatibility suite through workers.
"""

from __future__ import annotations

import itertools
import os
import re
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path

import psutil
import psycopg
import pytest
from psycopg import errors

from deploy.server.certificates import make_authority, make_node
from deploy.server.config import ConfigError, LimitSettings, load
from deploy.server.data.verify import verify_directory
from deploy.server.keys import fscrypt
from deploy.server.monitoring.status import fetch_status
from deploy.server.node.memory import with_memory_shares
from frontend.wire.auth.access_keys import AccessKeys
from frontend.wire.cancellation import NODE_SHIFT
from journal.channel import SILENT_SECONDS
from loadtest.compare import check_totals, run
from loadtest.postgresql import client
from loadtest.target import Target
from tests.cluster.test_erasure import DELETIONS, HISTORY, SETTINGS, Markers, erase
from tests.deploy.control.fleet.fleets import boreal
from tests.deploy.server.keys.places import key_file, mounted_disk
from tests.deploy.server.node.test_iam import ENDPOINT, sign
from tests.server import ScaleOut, Server, start_together

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]

Connection = psycopg.Connection[tuple[object, ...]]
COUNT = 3
CONNECTIONS_MAX = 36
"""Leaves room for sessions whose end a busy process has not noticed yet."""


def eventually(condition: Callable[[], object]) -> None:
    """Wait until the condition holds. The test's timeout ends the wait."""
    while not condition():
        time.sleep(0.02)


def value(connection: Connection, sql: str, *parameters: object) -> object:
    return connection.execute(sql.encode(), parameters or None).fetchall()[0][0]


def number_of(connection: Connection) -> int:
    return connection.info.backend_pid >> NODE_SHIFT


@contextmanager
def sessions(node: Server, count: int = COUNT, **options: object) -> Iterator[list[Connection]]:
    """Yield one session in each process, the main one's first."""
    found: dict[int, Connection] = {}
    attempts = itertools.count(1)
    with ExitStack() as stack:
        with ExitStack() as spares:  # the sessions of an earlier test may still be closing
            while len(found) < count:
                connection = node.connect(**options)
                (spares if number_of(connection) in found else stack).callback(connection.close)
                found.setdefault(number_of(connection), connection)
                if not next(attempts) % (CONNECTIONS_MAX // 2):  # a worker that is late takes no clients
                    spares.close()
                    time.sleep(0.1)
        yield [found[number] for number in sorted(found)]


def workers_of(node: Server) -> list[psutil.Process]:
    found = []
    for child in psutil.Process(node.pid).children():
        with suppress(psutil.Error):
            if "secondary_process" in " ".join(child.cmdline()):
                found.append(child)
    return found


def has_ended(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def metric(node: Server, series: str) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/metrics") as answer:
        found = re.search(rf"^{re.escape(series)} (\S+)", answer.read().decode(), re.MULTILINE)
    return float(found[1]) if found else 0.0


def kill_workers(node: Server) -> None:
    """Kill all workers, and wait until their successors serve."""
    workers, before = workers_of(node), metric(node, "boreal_local_gateway_restarts_total")
    for worker in workers:
        worker.kill()
    eventually(lambda: metric(node, "boreal_local_gateway_restarts_total") >= before + len(workers))
    eventually(lambda: not metric(node, "boreal_local_gateways_missing"))


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    started = Server(processes=str(COUNT), connections_max=str(CONNECTIONS_MAX), audit_log="true")
    started.module = "tests.long_timeouts_secondary_process"
    with started:
        yield started
        assert "Traceback" not in started.log.read_text()


@pytest.fixture
def each(node: Server) -> Iterator[list[Connection]]:
    with sessions(node) as opened:
        yield opened


# ── one node for its clients ──────────────────────────────────────────────────────────────────────────────────────────


def test_every_process_sees_every_acknowledged_commit(each: list[Connection]) -> None:
    each[1].execute("CREATE TABLE counter (id int PRIMARY KEY, n int); INSERT INTO counter VALUES (1, 0)")
    for number, (writer, reader) in enumerate([*itertools.permutations(each, 2)] * 40, 1):
        writer.execute("UPDATE counter SET n = n + 1 WHERE id = 1")
        assert value(reader, "SELECT n FROM counter WHERE id = 1") == number
    assert len({value(one, "SELECT pg_postmaster_start_time()") for one in each}) == 1


def test_a_large_load_and_an_index_are_seen_by_every_process(each: list[Connection]) -> None:
    each[1].execute("CREATE TABLE large AS SELECT g AS id, repeat('x', 200) AS v FROM generate_series(1, 30000) g")
    each[0].execute("CREATE INDEX ON large (id)")
    each[2].execute("CREATE INDEX CONCURRENTLY ON large ((id % 100))")
    for one in each:
        assert value(one, "SELECT sum(id) FROM large") == 30000 * 30001 // 2
        assert value(one, "SELECT count(*) FROM large WHERE id BETWEEN 5 AND 14") == 10


def test_a_trusted_login_at_a_worker_that_is_behind(node: Server, each: list[Connection]) -> None:
    each[0].execute("CREATE ROLE leaver LOGIN")
    for one in each:
        one.execute("SELECT 1")
    workers, body = workers_of(node), b"\0\3\0\0user\0leaver\0database\0postgres\0\0"
    with ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection(("127.0.0.1", node.port))) for _ in range(2 * COUNT)]
        for one in each:
            one.execute("SELECT 1")
        each[0].execute("ALTER ROLE leaver CONNECTION LIMIT 99")  # A stopped worker cannot give up its lock tokens.
        with ExitStack() as paused:
            for worker in workers:
                worker.suspend()
                paused.callback(worker.resume)
            for _ in range(20):  # a backlog that takes the workers several iterations of their event loops
                each[0].execute("SELECT pg_notify('none', g || repeat('x', 7000)) FROM generate_series(1, 10) g")
            each[0].execute("ALTER ROLE leaver NOLOGIN")
            for connection in clients:
                connection.sendall((4 + len(body)).to_bytes(4) + body)
        for connection in clients:
            answer = b""
            while not answer.endswith(b"Z\0\0\0\5I") and (received := connection.recv(4096)):
                answer += received
            assert b"is not permitted to log in" in answer


def test_unix_socket_is_shared_and_no_other_port_is_open(node: Server) -> None:
    with sessions(node, host=str(node.data)) as local:
        assert [value(one, "SELECT inet_client_addr()") for one in local] == [None] * COUNT
    processes = [psutil.Process(node.pid), *workers_of(node)]
    listening = [one for process in processes for one in process.net_connections() if one.status == psutil.CONN_LISTEN]
    assert {one.laddr.port for one in listening if one.laddr} == {node.port, node.http_port}
    assert (node.data / "workers").stat().st_mode & 0o077 == 0


def test_row_locks_pg_locks_and_pg_stat_activity(each: list[Connection]) -> None:
    each[0].execute("CREATE TABLE locked (id int PRIMARY KEY, n int); INSERT INTO locked VALUES (1, 0)")
    for holder, waiter, observer in itertools.permutations(each):
        with ThreadPoolExecutor(1) as pool, holder.transaction():
            holder.execute("UPDATE locked SET n = n + 1")
            pid = waiter.info.backend_pid
            waiting = pool.submit(waiter.execute, "UPDATE locked SET n = n + 1")
            while value(observer, "SELECT pg_blocking_pids(%s)", pid) != [holder.info.backend_pid]:
                assert not waiting.done()
            assert value(observer, "SELECT pid FROM pg_locks WHERE NOT granted") == pid
            assert value(observer, "SELECT wait_event_type FROM pg_stat_activity WHERE pid = %s", pid) == "Lock"
        waiting.result()
    assert value(each[0], "SELECT n FROM locked") == 12


def test_cancel_requests_and_signals(each: list[Connection]) -> None:
    def asleep(target: Connection, observer: Connection) -> bool:
        sql = "SELECT state = 'active' AND query LIKE '%%sleep(%%' FROM pg_stat_activity WHERE pid = %s"
        return bool(value(observer, sql, target.info.backend_pid))

    with ThreadPoolExecutor(1) as pool:
        for (target, other), by_request in itertools.product(itertools.permutations(each, 2), (True, False)):
            sleeping = pool.submit(target.execute, "SELECT pg_sleep(200)")
            while not asleep(target, other):
                assert not sleeping.done()
            if by_request:
                target.cancel_safe()
            else:
                assert value(other, "SELECT pg_cancel_backend(%s)", target.info.backend_pid)
            assert isinstance(sleeping.exception(), errors.QueryCanceled)
    for target in (each[0], each[2]):
        assert value(each[1], "SELECT pg_terminate_backend(%s, 100000)", target.info.backend_pid)
        with pytest.raises(psycopg.OperationalError):
            target.execute("SELECT 1")


def test_notifications_and_advisory_locks(each: list[Connection]) -> None:
    for sender, receiver in itertools.permutations(each, 2):
        receiver.execute("LISTEN news")
        sender.execute("NOTIFY news, 'hello'")
        [received] = receiver.notifies(stop_after=1)
        assert (received.payload, received.pid) == ("hello", sender.info.backend_pid)
        receiver.execute("UNLISTEN news")
        sender.execute("SELECT pg_advisory_lock(7)")
        assert value(receiver, "SELECT pg_try_advisory_lock(7)") is False
        assert value(sender, "SELECT pg_advisory_unlock(7)")
        assert value(receiver, "SELECT pg_try_advisory_xact_lock(7)")


def test_an_advisory_lock_is_free_when_its_commit_has_returned(each: list[Connection]) -> None:
    for one in each * 10:
        assert value(one, "SELECT pg_try_advisory_xact_lock(6)")
    for holder, other in itertools.permutations(each, 2):
        with holder.transaction():
            holder.execute("SELECT pg_advisory_xact_lock(6)")
            assert not value(other, "SELECT pg_try_advisory_xact_lock(6)")
        assert value(other, "SELECT pg_try_advisory_xact_lock(6)")


def test_sequence_values_are_ordered_and_follow_setval(each: list[Connection]) -> None:
    each[0].execute("CREATE SEQUENCE s")
    drawn = [
        [one.execute("SELECT nextval('s') FROM generate_series(1, 50)").fetchall() for one in each] for _ in range(3)
    ]
    values = [row for lists in drawn for rows in lists for row in rows]
    assert values == sorted(set(values))
    assert len(values) == 3 * 50 * COUNT
    for setter, user in itertools.permutations(each, 2):
        setter.execute("SELECT setval('s', 100000)")
        assert value(user, "SELECT nextval('s')") == 100001


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
@pytest.mark.parametrize("change", ["UPDATE watched SET n = 2", "ALTER TABLE watched ADD m int"])
def test_a_shared_sequence_does_not_make_a_reader_a_writer(each: list[Connection], level: str, change: str) -> None:
    reader, other = each[:2]
    other.execute("DROP TABLE IF EXISTS watched; CREATE TABLE watched (n serial); INSERT INTO watched VALUES (1)")
    draw = "SELECT nextval('watched_n_seq')"
    for one in [reader, other] * 3:
        one.execute(draw)

    reader.execute(f"BEGIN ISOLATION LEVEL {level}".encode())
    if "UPDATE" in change or level != "READ COMMITTED":  # That level would make the DDL wait.
        reader.execute("TABLE watched")
    drawn = [value(reader, draw) for _ in range(3)]
    assert value(reader, "SELECT txid_current_if_assigned()") is None
    other.execute(change.encode())
    reader.execute("COMMIT")
    assert value(other, draw) > drawn[-1]


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ"])
@pytest.mark.parametrize("count", [9, 40, 500])
@pytest.mark.parametrize(
    "form", ["{}", "DECLARE c CURSOR FOR {}; FETCH c", "DO $$DECLARE n int; BEGIN FOR n IN {} LOOP END LOOP; END$$"]
)
def test_setval_reserves_a_range_that_no_process_issues(
    each: list[Connection], begin: str, count: int, form: str
) -> None:
    for setter, other in itertools.permutations(each[:2]):
        setter.execute("DROP SEQUENCE IF EXISTS ranged; CREATE SEQUENCE ranged")
        drawn = [value(one, "SELECT nextval('ranged')") for one in (setter, other)]
        setter.execute(begin.encode())
        query = f"SELECT setval('ranged', nextval('ranged') + {count})"
        setter.execute(form.format(query).encode())
        last = value(setter, "SELECT currval('ranged')")
        setter.execute("COMMIT")
        assert isinstance(last, int)
        drawn += range(last - count, last + 1)
        for one in (setter, other):
            drawn += [row[0] for row in one.execute("SELECT nextval('ranged') FROM generate_series(1, 70)")]
        assert len(set(drawn)) == len(drawn)


def test_new_bounds_count_only_the_values_that_were_issued(each: list[Connection]) -> None:
    each[0].execute("CREATE SEQUENCE bounded")
    assert value(each[1], "SELECT nextval('bounded')") == 1
    for _ in range(20):  # on a busy machine, the other process may answer too late
        with suppress(errors.InvalidParameterValue):
            each[0].execute("ALTER SEQUENCE bounded MAXVALUE 3")
            break
        each[1].execute("SELECT setval('bounded', 1, false), nextval('bounded')")
    assert [value(one, "SELECT nextval('bounded')") for one in each[:2]] == [2, 3]


SEQUENCE_CHANGES = {
    "ALTER SEQUENCE drawn_id_seq RESTART 2": 2,
    "ALTER TABLE drawn ALTER id RESTART 7": 7,
    "TRUNCATE drawn RESTART IDENTITY": 1,
}
CONTINUE = "ALTER SEQUENCE drawn_id_seq CACHE 2"
DRAWN = "DROP TABLE IF EXISTS drawn; CREATE TABLE drawn (id int GENERATED ALWAYS AS IDENTITY)"
DRAW = "SELECT nextval('drawn_id_seq')"


@pytest.mark.parametrize(("change", "first"), SEQUENCE_CHANGES.items())
def test_nextval_waits_for_an_open_restart(each: list[Connection], change: str, first: int) -> None:
    for changer, user in [each[:2], each[1::-1], each[1:]]:
        user.execute(DRAWN)
        assert value(user, DRAW) == 1
        changer.execute(f"BEGIN; {change}".encode())
        with pytest.raises(errors.LockNotAvailable):
            user.execute(f"SET lock_timeout = 20; {DRAW}".encode())
        with ThreadPoolExecutor() as threads:
            waiting = threads.submit(value, user, DRAW)
            time.sleep(0.05)
            changer.execute("COMMIT")
            assert [waiting.result(), value(user, DRAW)] == [first, first + 1]


@pytest.mark.parametrize("change", [*SEQUENCE_CHANGES, "ALTER SEQUENCE drawn_id_seq MAXVALUE 1000", CONTINUE])
def test_an_optimistic_change_conflicts_only_with_the_draws_of_others(each: list[Connection], change: str) -> None:
    changer, other = each[:2]
    for earlier, later in itertools.product([None, changer, other], repeat=2):
        changer.execute(DRAWN)
        changer.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        for one, statement in ((earlier, DRAW), (changer, change), (later, DRAW)):
            if one is not None:
                one.execute(statement.encode())
        with pytest.raises(errors.SerializationFailure) if later is other else nullcontext():
            changer.execute("COMMIT")


def test_a_change_outside_a_block_succeeds_with_draws_that_it_cannot_block(each: list[Connection]) -> None:
    each[0].execute(DRAWN)
    each[1].execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    with ThreadPoolExecutor() as threads:
        drawer = threads.submit(lambda: {value(each[1], DRAW) for _ in range(300)})
        for increment in range(2, 12):
            each[0].execute(f"ALTER SEQUENCE drawn_id_seq INCREMENT {increment}".encode())
    each[1].execute("COMMIT")
    assert len(drawer.result()) == 300


def test_no_value_repeats_while_a_sequence_is_altered(each: list[Connection]) -> None:
    def draw(one: Connection, level: str) -> list[int]:
        one.execute(f"SET default_transaction_isolation = '{level}'".encode())
        return [value(one, f"{DRAW} FROM pg_sleep(0.002)") for _ in range(300)]

    each[0].execute(DRAWN)
    with ThreadPoolExecutor() as threads:
        drawers = [threads.submit(draw, each[1], "repeatable read"), threads.submit(draw, each[2], "read committed")]
        while not all(drawer.done() for drawer in drawers):
            with suppress(errors.SerializationFailure), each[0].transaction():
                each[0].execute(CONTINUE)
    assert len({*drawers[0].result(), *drawers[1].result()}) == 600


@pytest.mark.parametrize("command", ["branch", pytest.param("restore", marks=pytest.mark.release)])
def test_a_clone_has_no_leases_or_locks_of_its_source(
    node: Server, each: list[Connection], tmp_path: Path, command: str
) -> None:
    for number, one in enumerate(each):
        one.execute("SELECT pg_advisory_lock(28, %s)", [number])
    clone = Server(tmp_path, processes="2")
    if command == "branch":
        boreal("data", "branch", clone.data, "--from", node.data)
    else:
        boreal("data", "backup", tmp_path / "backup", "--data", node.data)
        boreal("data", "restore", tmp_path / "backup", "--data", clone.data)
    for _ in range(1 if command == "branch" else 2):
        with clone, sessions(clone, 2) as opened:
            for one, number in itertools.product(opened, range(COUNT)):
                assert value(one, "SELECT pg_try_advisory_xact_lock(28, %s)", number)
    assert "Traceback" not in clone.log.read_text()


def test_open_transactions_are_known_to_every_process(each: list[Connection]) -> None:
    each[0].execute("CREATE TABLE dumped (id int); CREATE ROLE dumper; GRANT SELECT ON dumped TO dumper")
    for number, (owner, other) in enumerate(itertools.permutations(each, 2)):
        owner.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        snapshot = value(owner, "SELECT pg_export_snapshot()")
        owner.execute("INSERT INTO dumped VALUES (1)")
        txid = value(owner, "SELECT pg_current_xact_id()::text")
        assert value(other, "SELECT pg_xact_status(%s::xid8)", txid) == "in progress"
        other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SET LOCAL ROLE dumper")  # it may not read history
        other.execute(f"SET TRANSACTION SNAPSHOT '{snapshot}'".encode())
        owner.execute("COMMIT")
        assert value(other, "SELECT count(*) FROM dumped") == number
        other.execute("COMMIT")


def test_drop_database(node: Server, each: list[Connection]) -> None:
    each[1].execute("CREATE DATABASE shop")
    with sessions(node, dbname="shop") as users:
        users[0].close()
        users[1].close()
        with pytest.raises(errors.ObjectInUse):
            each[0].execute("DROP DATABASE shop")
        each[0].execute("DROP DATABASE shop WITH (FORCE)")
        with pytest.raises(psycopg.OperationalError):
            eventually(lambda: not users[2].execute("SELECT 1"))


@pytest.mark.parametrize(
    "settings", [{}, pytest.param({"slice_ms_max": "0"}, marks=pytest.mark.release)], ids=["inline", "forked"]
)
def test_statistics_views_count_all_processes(node: Server, settings: dict[str, str]) -> None:
    with ExitStack() as stack:
        if settings:
            module, node = node.module, Server(processes=str(COUNT), **settings)
            node.module = module
            stack.enter_context(node)
        with node.connect() as connection:
            connection.execute("CREATE DATABASE counted")
        each = stack.enter_context(sessions(node, dbname="counted"))
        each[0].execute("CREATE EXTENSION pg_stat_statements; CREATE TABLE t (id int)")
        each[0].execute("SELECT pg_stat_statements_reset()")  # The node is shared with other tests.
        for number, one in enumerate(each):
            one.execute(f"INSERT INTO t VALUES ({number})".encode())
            one.execute("BEGIN; SELECT 1; ROLLBACK")
        calls = "SELECT array_agg(calls) FROM pg_stat_statements WHERE query LIKE 'INSERT%'"
        for one in each:
            assert value(one, calls) == [COUNT]
            assert value(one, "SELECT n_tup_ins FROM pg_stat_user_tables") == COUNT
            assert value(one, "SELECT pg_stat_get_tuples_inserted('t'::regclass)") == COUNT
            found = one.execute("SELECT xact_rollback, tup_inserted FROM pg_stat_database WHERE datname = 'counted'")
            assert found.fetchall() == [(COUNT, COUNT)]
        each[1].execute("SELECT pg_stat_statements_reset()")
        assert [value(one, calls) for one in each] == [None] * COUNT


def test_replication_slots(each: list[Connection]) -> None:
    each[0].execute("CREATE TABLE changed (id int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE changed")
    each[1].execute("SELECT pg_create_logical_replication_slot('slot', 'pgoutput')")
    changes = (
        "SELECT array_agg(chr(get_byte(data, length(data) - 1))) FROM pg_logical_slot_get_binary_changes('slot', NULL, "
        "NULL, 'proto_version', '1', 'publication_names', 'p') WHERE get_byte(data, 0) = ascii('I')"
    )
    for number, (writer, reader) in enumerate(itertools.permutations(each, 2), 1):
        writer.execute("INSERT INTO changed VALUES (%s)", [number])
        assert value(reader, changes) == [str(number)]
    assert [value(one, "SELECT total_txns FROM pg_stat_replication_slots") for one in each] == [6] * COUNT
    each[2].execute("SELECT pg_drop_replication_slot('slot')")
    assert value(each[0], "SELECT count(*) FROM pg_replication_slots") == 0


def test_an_active_slot_is_neither_dropped_nor_taken_over(node: Server, each: list[Connection]) -> None:
    each[0].execute("CREATE PUBLICATION empty")
    start = b"START_REPLICATION SLOT busy LOGICAL 0/0 (proto_version '1', publication_names 'empty')"
    for number in range(COUNT):
        each[0].execute("SELECT pg_create_logical_replication_slot('busy', 'pgoutput')")
        with sessions(node, replication="database") as consumers:
            assert consumers.pop(number).pgconn.exec_(start).status == psycopg.pq.ExecStatus.COPY_BOTH
            for other in consumers:
                assert b"is active for PID" in other.pgconn.exec_(start).error_message
            for other in each:
                with pytest.raises(errors.ObjectInUse):
                    other.execute("SELECT pg_drop_replication_slot('busy')")
        eventually(lambda: value(each[0], "SELECT NOT active FROM pg_replication_slots"))
        each[number].execute("SELECT pg_drop_replication_slot('busy')")


def test_metrics_status_and_audit_log(node: Server, each: list[Connection]) -> None:
    for number, one in enumerate(each):
        one.execute(f"CREATE ROLE audited{number}".encode())
        with pytest.raises(errors.DivisionByZero):
            one.execute("SELECT 1 / 0")
    eventually(lambda: metric(node, 'boreal_errors_total{sqlstate="22012"}') == COUNT)
    eventually(lambda: metric(node, "boreal_sessions") == COUNT)
    status = fetch_status(f"http://127.0.0.1:{node.http_port}")
    assert (status.ready, status.sessions) == (True, COUNT)
    assert len(re.findall(r"boreal\.audit: .*audited\d", node.log.read_text())) == COUNT


def test_connections_max_counts_all_processes(node: Server) -> None:
    eventually(lambda: not metric(node, "boreal_sessions"))
    with ExitStack() as stack:
        opened = [stack.enter_context(node.connect()) for _ in range(CONNECTIONS_MAX)]
        assert len(set(map(number_of, opened))) == COUNT
        for _ in range(COUNT):
            with pytest.raises(psycopg.OperationalError, match="too many clients"):
                node.connect()
    eventually(lambda: not metric(node, "boreal_sessions"))


# ── failures, starts and stops ────────────────────────────────────────────────────────────────────────────────────────


def test_pgbench_with_killed_workers(node: Server) -> None:
    target, committed = Target("Boreal", "127.0.0.1", node.port), 'boreal_transactions_total{outcome="committed"}'
    run("pgbench", target, "-i", "-I", "dtp")
    with sessions(node) as each:
        each[0].execute(
            "INSERT INTO pgbench_branches VALUES (1, 0); "
            "INSERT INTO pgbench_tellers SELECT g, 1, 0 FROM generate_series(1, 10) g; "
            "INSERT INTO pgbench_accounts SELECT g, 1, 0 FROM generate_series(1, 100000) g"
        )
        assert "failed transactions: 0 " in run("pgbench", target, "-n", "-c", "6", "-t", "30")
        each[1].execute("SELECT pg_advisory_lock(9), pg_create_logical_replication_slot('brief', 'pgoutput', true)")
        command = [client("pgbench"), "-n", "-c", "6", "-T", "300", "-R", "60", "--max-tries", "0", node.dsn]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as pgbench:
            try:
                eventually(lambda: value(each[0], "SELECT count(*) > 250 FROM pgbench_history"))
                before = metric(node, committed)
                kill_workers(node)
                assert metric(node, committed) >= before
            finally:
                pgbench.kill()
        each[0].execute("SELECT pg_advisory_lock(9)")
        eventually(lambda: value(each[0], "SELECT count(*) = 0 FROM pg_replication_slots"))
    assert "failed transactions: 0 " in run("pgbench", target, "-n", "-c", "6", "-t", "10")
    check_totals(target, branches_too=True)


def test_life_of_a_data_directory(tmp_path: Path) -> None:
    """It starts with one process, gets a worker, is drained, is killed, and returns to one process."""
    node = Server(tmp_path / ("long" * 30), drain_seconds="200")  # too long for the address of a socket
    statements = "SELECT calls FROM pg_stat_statements WHERE query LIKE 'INSERT%'"
    with node:
        with node.connect() as connection:
            connection.execute("CREATE EXTENSION pg_stat_statements; CREATE TABLE t (id serial PRIMARY KEY)")
        assert node.stop() == 0
        node.settings["processes"] = "2"
        node.start()
        assert node.process is not None
        with sessions(node, 2, options="-c pg_stat_statements.track=top") as (main, other):
            other.execute("BEGIN")
            for one in (main, other):
                one.execute("INSERT INTO t DEFAULT VALUES")
            node.process.terminate()
            with pytest.raises(psycopg.OperationalError):
                eventually(lambda: not main.execute("SELECT 1"))
            other.execute("COMMIT")
        assert node.stop() == 0
        assert not (node.data / "workers").exists()

        node.start()
        with sessions(node, 2) as (_, other):
            assert value(other, statements) == 2
            other.execute("INSERT INTO t DEFAULT VALUES")
            other.execute("SELECT pg_advisory_lock(1), pg_create_logical_replication_slot('brief', 'pgoutput', true)")
            [worker] = workers_of(node)
            worker.suspend()  # so that it cannot notice anything by itself
            node.kill()
            eventually(lambda: has_ended(worker))

        del node.settings["processes"]
        node.start()
        with node.connect() as connection:
            connection.execute("INSERT INTO t DEFAULT VALUES")
            assert value(connection, "SELECT count(*) FROM t") == 4
            assert value(connection, "SELECT pg_try_advisory_lock(1)")
            eventually(lambda: value(connection, "SELECT count(*) = 0 FROM pg_replication_slots"))
        assert not (node.data / "workers").exists()
        assert node.stop() == 0
        assert verify_directory(node.data).ok


@pytest.mark.release
def test_tls_rules_reload_and_backoff(tmp_path: Path) -> None:
    def certify(name: str) -> dict[str, object]:
        make_authority(tmp_path / name)
        make_node("node", ["localhost"], tmp_path / name, tmp_path / name / "node")
        for file in ("node.pem", "node.key"):
            (tmp_path / file).write_bytes((tmp_path / name / "node" / file).read_bytes())
        return {"host": "localhost", "sslmode": "verify-full", "sslrootcert": str(tmp_path / name / "ca.pem")}

    (rules := tmp_path / "hba").write_text("hostssl all postgres all trust\n")
    files = {"tls_certificate_file": "node.pem", "tls_key_file": "node.key", "hba_file": "hba"}
    verified = certify("first")
    with Server(processes="2", **{name: str(tmp_path / file) for name, file in files.items()}) as node:
        with sessions(node, 2, **verified) as (main, _):
            main.execute("CREATE ROLE app LOGIN PASSWORD 'secret'")
        with node.connect(**verified), pytest.raises(psycopg.OperationalError, match="no pg_hba.conf entry"):
            node.connect(sslmode="disable")
        verified = certify("second")
        rules.write_text("hostssl all app all scram-sha-256\n")
        os.kill(node.pid, signal.SIGHUP)
        eventually(lambda: "server: reloaded" in node.log.read_text())
        with sessions(node, 2, user="app", password="secret", **verified):
            for _ in range(2):
                with pytest.raises(psycopg.OperationalError, match="no pg_hba.conf entry"):
                    node.connect(**verified)

        rules.write_text("nonsense\n")
        workers_of(node)[0].kill()
        eventually(lambda: node.log.read_text().count("starting it again") >= 3)
        assert re.findall(r"starting it again in (\S+) s", node.log.read_text())[:3] == ["0.1", "0.2", "0.4"]
        with sessions(node, 1, user="app", password="secret", **verified):
            rules.write_text("hostssl all app all scram-sha-256\n")
        with sessions(node, 2, user="app", password="secret", **verified):
            pass


@pytest.mark.release
def test_a_hung_worker_gets_no_clients_and_is_replaced() -> None:
    with Server(processes="2") as node, node.connect():
        [worker] = workers_of(node)
        worker.suspend()
        eventually(lambda: metric(node, "boreal_local_gateways_missing"))
        assert "take no new clients" in " ".join(fetch_status(f"http://127.0.0.1:{node.http_port}").problems)
        with node.connect() as connection:
            assert number_of(connection) == 1
        eventually(lambda: has_ended(worker) and not metric(node, "boreal_local_gateways_missing"))
        assert "secondary process 1 has hung" in node.log.read_text()


@pytest.mark.parametrize("pause_seconds", [2, pytest.param(8, marks=pytest.mark.release)])
def test_a_stalled_main_process_keeps_the_locks(pause_seconds: int) -> None:
    def commits(connection: Connection) -> bool:
        with suppress(errors.CannotConnectNow):
            connection.execute("INSERT INTO probe DEFAULT VALUES")
            return True
        return False

    with (
        Server(processes=str(COUNT)) as node,
        sessions(node) as each,
        sessions(node) as probes,
    ):  # with the real timeouts
        each[0].execute("CREATE TABLE held AS SELECT 0 AS n; CREATE TABLE probe ()")
        main, logged = psutil.Process(node.pid), len(node.log.read_text())
        with ThreadPoolExecutor(1) as pool, each[1].transaction():
            each[1].execute("UPDATE held SET n = n + 1; SELECT pg_advisory_xact_lock(8)")
            main.suspend()
            time.sleep(pause_seconds)
            main.resume()
            if pause_seconds > SILENT_SECONDS:  # The workers must reconnect.
                eventually(lambda: all(map(commits, probes)))
            waiting = pool.submit(each[2].execute, "UPDATE held SET n = n + 1")
            while not value(each[0], "SELECT pg_blocking_pids(%s)", each[2].info.backend_pid):
                assert not waiting.done()
        waiting.result()
        assert value(each[0], "SELECT n FROM held") == 2
        assert "now coordinates" not in node.log.read_text()[logged:]


@pytest.mark.release
def test_a_snapshot_at_a_worker_outlives_the_retention() -> None:
    with Server(processes="2", retention_hours="0.0001") as node, sessions(node, 2) as (main, other):
        main.execute("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0), (2, 0)")
        with other.transaction():
            other.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            assert value(other, "SELECT n FROM t WHERE id = 1") == 0
            for _ in range(150):
                main.execute("UPDATE t SET n = n + 1")
                time.sleep(0.1)
            assert value(other, "SELECT sum(n) FROM t") == 0


@pytest.mark.release
def test_erasure() -> None:
    markers = Markers()
    with Server(processes="2", **SETTINGS) as node, sessions(node, 2) as (_, other):
        for script in (HISTORY, DELETIONS):
            for statement in script.strip().splitlines():
                other.execute(statement.format_map(markers).encode())
        assert markers.found_in(node.data).keys() >= {"key", "comment"}
        assert erase(node, "--before", "now")["states"] == {"node-1": "finished", "node-1/1": "finished"}
        assert markers.found_in(node.data).keys() == {"kept"}
        kill_workers(node)
        assert erase(node)["finished"]


@pytest.mark.release
def test_encryption_and_revocation(tmp_path: Path) -> None:
    mark, file = "l3Ct7NqU8wPb", tmp_path / "key"
    settings = {"kms_key": key_file(file), "kms_check_seconds": "0.5", "transaction_memory_bytes": str(1 << 16)}
    with mounted_disk(tmp_path) as disk, Server(disk.path, processes="2", **settings) as node:
        [worker] = workers_of(node)
        assert int(Path(f"/proc/{worker.pid}/coredump_filter").read_text(), 16) == 0
        with sessions(node, 2) as (_, other):
            other.execute("CREATE TABLE t (id int PRIMARY KEY, v text); BEGIN")
            body = "repeat(md5(g::text), CASE WHEN mod(g, 100) = 0 THEN 200 ELSE 1 END)"  # Long ones go to a log.
            for first in range(0, 60_000, 10_000):
                rows = f"SELECT g, %s || {body} FROM generate_series({first}, {first + 9999}) g"
                other.execute(f"INSERT INTO t {rows}".encode(), [mark])
            eventually(lambda: any(path.stat().st_size for path in node.data.glob("workers/1/transactions/**/*.sst")))
            assert not disk.readable([mark])
            file.rename(tmp_path / "away")
            assert node.process is not None
            assert node.process.wait() == fscrypt.EXIT_KEY
        assert has_ended(worker)
        assert "workers" not in os.listdir(node.data)
        assert "except for files" not in node.log.read_text()


@pytest.mark.release
def test_dsql_profile_with_its_local_ca() -> None:
    with Server(processes="2", profile="dsql") as node:
        key = AccessKeys(node.data / "access-keys.json").create("later")
        address = {"host": ENDPOINT, "hostaddr": "127.0.0.1", "sslrootcert": str(node.data / "tls" / "ca.pem")}
        with sessions(node, 2, user="admin", password=sign(key), sslmode="verify-full", **address) as each:
            assert [value(one, "SHOW transaction_isolation") for one in each] == ["repeatable read"] * 2


# ── clusters and settings ─────────────────────────────────────────────────────────────────────────────────────────────


def _count_up(each: list[Connection]) -> None:
    """Increment one row from all sessions concurrently, at READ COMMITTED and without retries."""

    def add(connection: Connection) -> None:
        for _ in range(20):
            with connection.transaction():
                connection.execute("UPDATE t SET n = n + 1")

    each[-1].execute("DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT 0 AS n")
    with ThreadPoolExecutor(len(each)) as pool:
        list(pool.map(add, each))
    assert [value(one, "SELECT n FROM t") for one in each] == [20 * len(each)] * len(each)
    pids = {one.info.backend_pid for one in each}
    assert pids <= {pid for (pid,) in each[-1].execute("SELECT pid FROM pg_stat_activity")}


@pytest.mark.release
def test_members_with_workers_and_mutual_tls(tmp_path: Path) -> None:
    make_authority(tmp_path / "ca")
    cluster = ScaleOut(tmp_path, members=3, storage_nodes=0, gateways=0, member_roles="journal,storage,frontend")
    for member in cluster.members:
        name, files = member.settings["node_name"], tmp_path / "certificates"
        make_node(name, ["127.0.0.1"], tmp_path / "ca", files)
        member.settings |= {"processes": "2", "peer_tls": "mutual", "peer_ca_file": str(files / "ca.pem")}
        member.settings |= {"peer_certificate_file": f"{files}/{name}.pem", "peer_key_file": f"{files}/{name}.key"}
    with cluster:
        first, second, third = cluster.members
        for _ in range(2):
            with sessions(first, 2) as here, sessions(second, 2) as there:
                eventually(lambda: value(here[1], "SELECT count(*) >= 4 FROM pg_stat_activity"))
                _count_up([*here, *there])
            second.kill()
            assert third.stop() == 0
            start_together([second, third])
            kill_workers(first)
        assert cluster.stop() == 0


@pytest.mark.release
def test_a_member_starts_its_workers_once_it_has_a_quorum() -> None:
    cluster = ScaleOut(members=2, storage_nodes=0, gateways=0, member_roles="journal,storage,frontend")
    first, second = cluster.members
    first.settings |= {"processes": "2", "join_seconds": "0.1"}
    try:
        first.launch()
        assert first.process is not None
        assert first.process.stdout is not None
        assert b"waiting for a majority" in first.process.stdout.readline()
        second.start()
        eventually(lambda: not metric(first, "boreal_local_gateways_missing"))
        with sessions(first, 2) as each:
            _count_up(each)
    finally:
        cluster.kill()


@pytest.mark.release
def test_a_stateless_gateway_with_workers() -> None:
    cluster = ScaleOut(storage_nodes=1, gateways=0)
    gateway = cluster.new_gateway(processes="2")
    with cluster, sessions(gateway, 2) as each:
        _count_up(each)


def test_settings_that_cannot_work(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ConfigError, match="processes 4: each needs 256 MiB, but memory_bytes allows 512 MiB"):
        with_memory_shares(LimitSettings(memory_bytes=512 << 20), 4)
    assert with_memory_shares(LimitSettings(memory_bytes=1 << 30), 4).memory_bytes == 256 << 20
    monkeypatch.setattr("journal.system.IS_LINUX", False)
    with pytest.raises(ConfigError, match="only on Linux"):
        load(None, {}, {"processes": 2})
