"""A host with `fork_gateways` has as many gateways as its clients need, and none without clients.

Method: a member, a storage node and the host's parent run as real processes. A gateway has so few connection slots that
four idle sessions make it busy, so the tests do not depend on the speed of the machine. The soak uses Locust instead.
"""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg import errors

from deploy.certificates import make_authority, make_node
from deploy.data_directory import holder
from deploy.monitoring.status import fetch_status
from frontend.wire.cancellation import NODE_SHIFT
from loadtest.target import foreign_environment
from tests.frontend.http.webhook_receiver import Receiver
from tests.server import ScaleOut, Server
from tests.soak import soak

pytestmark = [pytest.mark.xdist_group("gateway_host"), pytest.mark.timeout(300)]

Connection = psycopg.Connection[tuple[Any, ...]]
HOST_SETTINGS = {
    "fork_gateways": "true", "gateways_max": "3", "idle_exit_seconds": "0.2", "peer_port": "0",
    "connections_max": "5", "superuser_reserved_connections": "0",
}  # fmt: skip


@pytest.fixture(scope="module")
def cluster() -> Iterator[ScaleOut]:
    with ScaleOut(storage_nodes=1, gateways=0) as started:
        yield started


@pytest.fixture(scope="module")
def shared_host(cluster: ScaleOut) -> Server:
    rules = cluster.directory / "pg_hba.conf"
    rules.write_text("local all all trust\nhost all all all trust\n")
    return cluster.new_gateway(**HOST_SETTINGS, hba_file=str(rules))


@pytest.fixture
def host(shared_host: Server) -> Server:
    if shared_host.process is None:
        shared_host.start()
    return shared_host


def wait_until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.05)


def get(host: Server, path: str) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{host.http_port}{path}") as response:
        return str(response.read().decode())


def gateway_count(host: Server) -> int:
    return int(json.loads(get(host, "/load"))["gateways"])


def value(session: Connection, sql: str) -> Any:
    row = session.execute(sql).fetchone()
    assert row is not None
    return row[0]


def descendants(pid: int) -> list[int]:
    children = [int(each) for each in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    return children + [each for child in children for each in descendants(child)]


def is_alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def sessions_on(host: Server, count: int, stack: ExitStack) -> list[list[Connection]]:
    """Open sessions until `count` gateways have one, and return them by gateway, oldest first."""
    by_node: dict[int, list[Connection]] = {}
    while len(by_node) < count:
        if sum(map(len, by_node.values())) == 4 * len(by_node):
            wait_until(lambda: not by_node or get(host, "/metrics").count("boreal_sessions{") > len(by_node))
        session = host.connect()
        stack.callback(session.close)
        by_node.setdefault(session.info.backend_pid >> NODE_SHIFT, []).append(session)
    return list(by_node.values())


def test_monitoring_starts_no_gateway_and_every_client_does(host: Server) -> None:
    wait_until(lambda: "has ended" in host.log.read_text() and not gateway_count(host))
    started = host.log.read_text().count("is ready after")
    socket.create_connection(("127.0.0.1", host.port)).close()
    assert json.loads(get(host, "/ready")) == {"ready": True}
    assert fetch_status(f"http://127.0.0.1:{host.http_port}").gateways == 0
    assert "boreal_gateway_load 0.0" in get(host, "/metrics")
    assert not gateway_count(host)
    assert host.log.read_text().count("is ready after") == started
    request = urllib.request.Request(
        f"http://127.0.0.1:{host.http_port}/sql",
        b'{"query": "SELECT 41 + 1 AS n"}',
        {"Neon-Connection-String": "postgresql://postgres@localhost/postgres"},
    )
    with urllib.request.urlopen(request) as response:
        assert "42" in json.dumps(json.load(response)["rows"])
    wait_until(lambda: not gateway_count(host))
    with psycopg.connect(host=str(host.data), port=host.port, user="postgres") as session:
        assert value(session, "SELECT inet_client_addr()") is None


def test_a_host_that_no_member_serves_is_not_ready_and_refuses_clients(cluster: ScaleOut, tmp_path: Path) -> None:
    make_authority(tmp_path)
    make_node("g", ["127.0.0.1"], tmp_path, tmp_path)
    files = {"tls_certificate_file": str(tmp_path / "g.pem"), "tls_key_file": str(tmp_path / "g.key")}
    misnamed = cluster.new_gateway(**HOST_SETTINGS, **files, cluster="other")
    cluster.gateways.remove(misnamed)
    misnamed.launch()
    try:
        wait_until(lambda: re.search("waiting for the members.*belongs to cluster other", misnamed.log.read_text()))
        for mode in ("require", "disable"):
            with pytest.raises(psycopg.OperationalError, match="no journal member with a quorum"):
                misnamed.connect(sslmode=mode)
    finally:
        misnamed.kill()


def test_an_idle_host_is_ready_only_while_a_member_answers(cluster: ScaleOut, host: Server) -> None:
    member, url = cluster.members[0].process, f"http://127.0.0.1:{host.http_port}"
    assert member is not None
    wait_until(lambda: "has ended" in host.log.read_text() and not gateway_count(host))
    member.send_signal(signal.SIGSTOP)
    try:
        wait_until(lambda: not fetch_status(url).ready)
        with pytest.raises(OSError, match="503"):
            get(host, "/ready")
        assert not gateway_count(host)
        assert "no journal member" in fetch_status(url).waiting_for
        with pytest.raises(psycopg.OperationalError, match="no journal member with a quorum"):
            host.connect()
    finally:
        member.send_signal(signal.SIGCONT)
    wait_until(lambda: fetch_status(url).ready)


def test_usage_outlives_gateways(host: Server) -> None:
    for _ in range(2):
        wait_until(lambda: not gateway_count(host))
        with host.connect(application_name="counted") as session:
            session.execute("CREATE TABLE IF NOT EXISTS counted (id int); INSERT INTO counted VALUES (1)")
    wait_until(lambda: not gateway_count(host))
    with host.connect() as session:
        assert value(session, "SELECT sum(transactions) FROM sys.usage WHERE application = 'counted'") == 2


def test_gateways_come_and_go_and_no_session_notices(host: Server) -> None:
    wait_until(lambda: not gateway_count(host))
    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        by_gateway = sessions_on(host, 3, stack)
        first, second, third = (sessions[0] for sessions in by_gateway)
        assert value(third, "SELECT count(*) FROM pg_stat_activity") == sum(map(len, by_gateway))
        assert len(set(re.findall(r'gateway="(\d)"', get(host, "/metrics")))) == 3
        first.execute("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0)")
        second.execute("CREATE INDEX CONCURRENTLY ON t (v)")
        third.execute("BEGIN; UPDATE t SET v = v + 1")

        def blocked_update() -> Any:
            running = pool.submit(second.execute, "UPDATE t SET v = v + 1")
            wait_until(lambda: value(first, "SELECT count(*) FROM pg_locks WHERE NOT granted"))
            return running

        canceled = blocked_update()
        second.cancel_safe()  # this connection goes to the least busy gateway, which is the third
        with pytest.raises(errors.QueryCanceled):
            canceled.result()
        waiting = blocked_update()
        for session in [session for sessions in by_gateway for session in sessions[1:]]:
            session.close()
        wait_until(lambda: "gateway 3 takes no more clients" in host.log.read_text())
        assert gateway_count(host) == 3
        third.execute("COMMIT")
        waiting.result()
        third.close()
        wait_until(lambda: gateway_count(host) == 2)
        notices: list[object] = []
        first.add_notice_handler(notices.append)
        assert value(first, "SELECT count(*) FROM pg_stat_activity") == 2
        assert not notices
        assert value(first, "SELECT v FROM t") == 2
    wait_until(lambda: not gateway_count(host))


def test_signals(host: Server) -> None:
    assert host.process is not None
    wait_until(lambda: not gateway_count(host))
    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        (survivor, *_), (victim, *_) = sessions_on(host, 2, stack)
        survivor.execute("CREATE TABLE s (id int PRIMARY KEY); INSERT INTO s VALUES (1); CREATE ROLE outsider LOGIN")
        victim.execute("BEGIN; SELECT FROM s FOR UPDATE")
        pid = holder(host.data / "gateway-2")
        assert pid is not None
        os.kill(pid, signal.SIGKILL)
        with pytest.raises(psycopg.OperationalError):
            victim.execute("COMMIT")
        rules = Path(host.settings["hba_file"])
        rules.write_text("host all outsider all reject\n" + rules.read_text())
        host.process.send_signal(signal.SIGHUP)
        wait_until(lambda: re.search("gateway 1: reloaded certificates", host.log.read_text()))
        with pytest.raises(psycopg.OperationalError, match="rejects"):
            host.connect(user="outsider")
        survivor.execute("BEGIN; DELETE FROM s")
        stopping = pool.submit(host.stop)
        wait_until(lambda: fetch_status(f"http://127.0.0.1:{host.http_port}").draining)
        survivor.execute("COMMIT")
        assert stopping.result() == 0
    host.start()
    with host.connect() as session:
        assert value(session, "SELECT count(*) FROM s") == 0
        processes = descendants(host.process.pid)
        assert holder(host.data / "gateway-1") in processes
        host.kill()
        wait_until(lambda: not any(map(is_alive, processes)))


def test_under_systemd_the_parent_ends_with_its_last_gateway(cluster: ScaleOut, tmp_path: Path) -> None:
    settings = {**cluster.settings_of("activated", "frontend"), **HOST_SETTINGS, "http_port": "0"}
    environment = foreign_environment() | {f"BOREAL_{name.upper()}": text for name, text in settings.items()}
    script = 'LISTEN_PID=$$ LISTEN_FDS=1 exec "$@" 3<&0 </dev/null'
    command = ["sh", "-c", script, "sh", sys.executable, "-m", "deploy.cli", "start", "--data", str(tmp_path)]
    with socket.create_server(("127.0.0.1", 0)) as listening, ThreadPoolExecutor(1) as pool:
        early = pool.submit(psycopg.connect, host="127.0.0.1", port=listening.getsockname()[1], user="postgres")
        parent = subprocess.Popen(command, stdin=listening.fileno(), env=environment)
        try:
            with early.result() as session:
                assert value(session, "SELECT 1") == 1
            assert parent.wait() == 0
        finally:
            parent.kill()


@soak
def test_a_webhook_keeps_a_gateway_until_it_has_delivered(host: Server) -> None:
    with closing(Receiver()) as receiver:
        receiver.status = 500
        with host.connect() as session:
            session.execute("CREATE TABLE sent (id int PRIMARY KEY)")
            session.execute("SELECT sys.create_webhook('hook', %s, 'sent')", [receiver.url])
            session.execute("INSERT INTO sent VALUES (1)")
        time.sleep(5)
        receiver.status = 200
        wait_until(lambda: not gateway_count(host) and receiver.rows())
        with host.connect() as session:
            session.execute("INSERT INTO sent VALUES (2)")
        wait_until(lambda: not gateway_count(host))
        assert [number for _, number in receiver.rows()] == [1, 2]
        with host.connect() as session:
            session.execute("SELECT sys.drop_webhook('hook')")


@soak
def test_a_killed_gateway_leaves_nothing_behind() -> None:
    """The victim is in another region, so the survivor knows of its sessions only through the journal."""
    cluster = ScaleOut(storage_nodes=1, gateways=0)
    victim, survivor = cluster.new_gateway(), cluster.new_gateway(region="far")
    victim.module = survivor.module = "tests.short_leases"
    cluster.gateways.remove(survivor)
    with cluster, closing(Receiver()) as receiver, victim.connect() as lost:
        wait_until(lambda: "now runs the cluster-wide jobs" in victim.log.read_text())
        lost.execute("CREATE DATABASE used")
        lost.execute("CREATE TABLE sent (id int PRIMARY KEY)")
        lost.execute("SELECT sys.create_webhook('hook', %s, 'sent')", [receiver.url])
        lost.execute("SELECT pg_advisory_lock(7), pg_create_logical_replication_slot('passing', 'pgoutput', true)")
        with survivor, survivor.connect() as session, closing(victim.connect(dbname="used")):
            time.sleep(3)
            with pytest.raises(errors.ObjectInUse):
                session.execute("DROP DATABASE used")
            victim.kill()
            session.execute("INSERT INTO sent VALUES (1); SELECT pg_advisory_lock(7)")
            wait_until(receiver.rows)
            wait_until(
                lambda: value(session, "SELECT array_agg(slot_name::text) FROM pg_replication_slots") == ["hook"]
            )
            session.execute("DROP DATABASE used")


@soak
def test_under_locust_no_request_fails() -> None:
    command = [sys.executable, "-m", "loadtest.scale", "elastic", "--starts", "1"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
