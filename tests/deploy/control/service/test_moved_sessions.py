"""Sessions outlive the planned restart of their node with their state, and each statement runs exactly once.

Method: SIGTERM restarts the node of a real service under TLS clients. The first restart leaves a forwarder, and later
ones return the session to it.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait

import psutil
import psycopg
import pytest

from loadtest.service import Service, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    with Service(tmp_path_factory.mktemp("moved"), profile="postgres", idle_seconds=0.05) as running:
        yield running


def restart(service: Service, cluster: str) -> int:
    """Replace the cluster's process, and return the ID of the old one."""
    os.kill(old := service.awake()[cluster], signal.SIGTERM)

    def is_replaced() -> bool:
        with contextlib.suppress(psycopg.OperationalError):  # the old process may refuse the login
            service.query(cluster, "SELECT")
        return service.awake().get(cluster, old) != old

    wait_until(is_replaced)
    return old


def test_a_session_keeps_its_state_and_its_restrictions(service: Service) -> None:
    cluster = service.create()
    service.query(cluster, "CREATE TABLE t AS SELECT 1 AS a; CREATE SEQUENCE s START 7; CREATE ROLE guest")
    with (
        service.connect(cluster, options="-c work_mem=5MB", client_encoding="LATIN1") as session,
        service.connect(cluster, options="-c boreal.read_only_session=on") as reader,
    ):
        session.execute("PREPARE doubled(int) AS SELECT 2 * $1")
        session.execute("TABLE t", prepare=True)
        session.execute("SELECT %s + 1", (1,), prepare=True)
        drawn = session.execute("SELECT setseed(0.5), random()").fetchall()[0][1]
        session.execute("SELECT setseed(0.5), nextval('s'); SET work_mem = '6MB'; SET app.name = 'é'; SET ROLE guest")
        origin = restart(service, cluster)
        session.execute("SELECT")
        restart(service, cluster)
        state = "SELECT current_user, current_setting('work_mem'), current_setting('app.name'), random()"
        assert session.execute(state).fetchone() == ("guest", "6MB", "é", drawn)
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            session.execute("SELECT a FROM t")
        session.execute("RESET ROLE; RESET work_mem")
        state = "SELECT current_setting('work_mem'), lastval(), host(inet_client_addr()), repeat('x', 2000000)"
        assert session.execute(state).fetchone() == ("5MB", 7, "127.0.0.1", "x" * 2_000_000)
        assert session.execute("EXECUTE doubled(4)").fetchone() == (8,)
        assert session.execute("SELECT %s + 1", (2,), prepare=True).fetchone() == (3,)
        service.query(cluster, "ALTER TABLE t ADD b int")
        with pytest.raises(psycopg.errors.FeatureNotSupported, match="must not change result type"):
            session.execute("TABLE t", prepare=True)
        with pytest.raises(psycopg.Error, match="read-only session"):
            reader.execute("BEGIN READ WRITE")
        with ThreadPoolExecutor() as threads:
            for cancel in (session.cancel, session.cancel_safe):  # without and with TLS
                sleeping = threads.submit(session.execute, "SELECT pg_sleep(100)")
                while wait([sleeping], 0.1).not_done:
                    cancel()
                assert isinstance(sleeping.exception(), psycopg.errors.QueryCanceled)
    wait_until(lambda: not psutil.pid_exists(origin))


def test_busy_sessions_run_each_statement_once(service: Service) -> None:
    cluster, stop, counts = service.create(), threading.Event(), [0, 0]
    service.query(cluster, "CREATE TABLE t (writer int, n int, filler text)")

    def write(writer: int) -> None:
        with service.connect(cluster) as session:
            raw = session.pgconn
            raw.nonblocking = 0
            raw.enter_pipeline_mode()
            while not stop.is_set():  # Many transactions are in flight at each move.
                for n in range(counts[writer], counts[writer] + 50):
                    raw.send_query_params(f"INSERT INTO t VALUES ({writer}, {n}, $1)".encode(), [b"x" * 3000 * writer])
                    raw.pipeline_sync()
                for _ in range(3 * 50):
                    while raw.is_busy():
                        select.select([raw.socket], [], [])
                        raw.consume_input()
                    assert (result := raw.get_result()) is None or not result.error_message
                counts[writer] += 50

    def wait_for_progress() -> None:
        before = counts.copy()
        wait_until(lambda: any(each.done() for each in writers) or all(counts[n] > before[n] + 50 for n in (0, 1)))

    with ThreadPoolExecutor() as threads:
        writers = [threads.submit(write, number) for number in (0, 1)]
        try:
            for _ in range(3):
                wait_for_progress()
                restart(service, cluster)
            wait_for_progress()
        finally:
            stop.set()
    assert [each.result() for each in writers] == [None, None]
    found = service.query(cluster, "SELECT count(*), count(DISTINCT n) FROM t GROUP BY writer ORDER BY writer")
    assert found == [(count, count) for count in counts]


def test_sessions_that_cannot_move_end_with_an_error(service: Service) -> None:
    cluster = service.create()
    service.query(cluster, "CREATE ROLE guest LOGIN PASSWORD 'old'")
    bound = (
        "LISTEN a",
        "CREATE TEMP TABLE a ()",
        "SELECT pg_advisory_lock(1)",
        "DECLARE a CURSOR WITH HOLD FOR SELECT",
    )
    sessions = [service.connect(cluster).execute(each).connection for each in bound]
    sessions.append(service.connect(cluster, user="guest", password="old"))
    service.query(cluster, "ALTER ROLE guest PASSWORD 'new'")
    moved = service.connect(cluster)
    origin = restart(service, cluster)
    for session in sessions:
        with pytest.raises(psycopg.errors.AdminShutdown):
            session.execute("SELECT")
    moved.execute("SELECT")
    service.api.delete_cluster(identifier=cluster)
    wait_until(lambda: not psutil.pid_exists(origin))
    with pytest.raises(psycopg.errors.AdminShutdown):
        moved.execute("SELECT")


def test_the_service_stops_its_forwarders(service: Service) -> None:
    with service.connect(cluster := service.create()) as session:
        restart(service, cluster)
        session.execute("SELECT")
        assert service.stop() == 0
        service.start()
        with pytest.raises(psycopg.errors.AdminShutdown):
            session.execute("SELECT")
    assert "Traceback" not in service.log.read_text()
