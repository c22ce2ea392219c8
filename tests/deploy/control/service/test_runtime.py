"""Clients reach the right cluster or get a clear error, and sleep, crashes and kills lose neither clients nor work.

Method: real clients and raw sockets against one `boreal serve` whose clusters sleep after 10 ms. The runs of
`loadtest.service` are repeated at a small size, at a larger one in `make release-check`, and in full in `make fuzz`.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import socket
import ssl
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import psycopg2
import pytest

from deploy.control.service import supervisor as supervision
from deploy.control.service.clusters import Cluster, ClusterStore
from deploy.control.service.router import server_name
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.wake_file import read_wake_time
from deploy.server.admin.api import keep_awake
from deploy.server.config import ConfigError, load_settings
from deploy.server.data.verify import verify_directory
from frontend.errors import SqlError
from loadtest import service as load
from loadtest.service import ZONE, Service, wait_until
from loadtest.target import foreign_environment
from tests.deploy.control.machines import real_processes
from tests.deploy.control.service.aws import certificates_of
from tests.frontend.http.webhook_receiver import Receiver
from tests.tiers import FUZZ

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

SSL_REQUEST = struct.pack("!II", 8, 80877103)
GSSENC_REQUEST = struct.pack("!II", 8, 80877104)
STARTUP = struct.pack("!II", 20, 196608) + b"user\0admin\0\0"
PASSWORD_REQUEST = b"R" + struct.pack("!II", 8, 3)


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    directory = tmp_path_factory.mktemp("runtime")
    with Service(
        directory, idle_seconds=0.01, wake_seconds_max=300, webhook_destinations_allowed="127.0.0.1"
    ) as running:
        yield running


@pytest.fixture(scope="module")
def cluster(service: Service) -> str:
    return service.create()


def data_of(service: Service, cluster: str) -> Path:
    return service.data / "clusters" / cluster / "data"


def wait_until_asleep(service: Service, cluster: str) -> None:
    wait_until(lambda: cluster not in service.awake())


def run_command(*arguments: object, status: int = 0) -> str:
    command = [sys.executable, "-m", "deploy.cli", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=foreign_environment())
    assert done.returncode == status, done.stderr
    return done.stdout + done.stderr


def raw(service: Service) -> socket.socket:
    client = socket.create_connection(("127.0.0.1", service.pg_port), timeout=100)
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return client


def answer_to_startup(service: Service, name: str | None, requests: list[bytes], *, is_split: bool = False) -> bytes:
    """Send encryption requests, do the TLS handshake, and return the first answer to a startup packet."""
    context = ssl.create_default_context(cafile=service.variables["DSQL_PGSSLROOTCERT"])
    context.check_hostname = name is not None
    context.set_alpn_protocols(["postgresql"])
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = context.wrap_bio(incoming, outgoing, server_hostname=name)
    with raw(service) as client:
        for request in requests:
            client.sendall(request)
            assert client.recv(1) == (b"S" if request == SSL_REQUEST else b"N")
        with contextlib.suppress(ssl.SSLWantReadError):
            tls.do_handshake()
        if is_split:  # records of 3 bytes, in packets of 50
            hello = outgoing.read()[5:]
            pieces = [hello[at : at + 3] for at in range(0, len(hello), 3)]
            records = b"".join(struct.pack("!BHH", 22, 0x301, len(piece)) + piece for piece in pieces)
            for at in range(0, len(records), 50):
                client.sendall(records[at : at + 50])
                time.sleep(0.001)
        is_sent = False
        while True:
            try:
                if not is_sent:
                    tls.write(STARTUP)
                    is_sent = True
                return tls.read(10_000)
            except ssl.SSLWantReadError:
                client.sendall(outgoing.read())
                received = client.recv(65536)
                assert received
                incoming.write(received)


# ── routing ──


@pytest.mark.parametrize("requests", [[], [SSL_REQUEST], [GSSENC_REQUEST, SSL_REQUEST]], ids=["direct", "ssl", "gss"])
@pytest.mark.parametrize("is_split", [False, True])
def test_every_way_into_tls_reaches_the_cluster(
    service: Service, cluster: str, requests: list[bytes], is_split: bool
) -> None:
    assert answer_to_startup(service, f"{cluster.upper()}.{ZONE}", requests, is_split=is_split) == PASSWORD_REQUEST


@pytest.mark.parametrize("requests", [[], [SSL_REQUEST]], ids=["direct", "ssl"])
def test_clients_that_name_no_cluster_are_told_so(service: Service, requests: list[bytes]) -> None:
    assert b"C08006\0Munable to accept connection, SNI was not received" in answer_to_startup(service, None, requests)
    assert b"C08004\0" in answer_to_startup(service, f"unknown.{ZONE}", requests)


def test_tls_is_mandatory(service: Service) -> None:
    with raw(service) as client:
        client.sendall(STARTUP)
        assert b"C08P01\0Munable to accept connection, SSL is mandatory" in client.recv(1000)
    with raw(service) as client:
        client.sendall(SSL_REQUEST + STARTUP)
        assert b"unencrypted data after SSL request" in client.recv(1000)


def test_garbage_is_dropped_and_silent_clients_block_no_one(service: Service, cluster: str) -> None:
    endless_hello = b"\x16\3\1\x40\0\1\xff\xff\xff" + bytes(0x3FFC) + b"\x16\3\1\x40\0" + bytes(0x4000)
    for garbage in (
        b"GET / HTTP/1.1\r\n\r\n",
        bytes(8),
        b"\x16\3\1\0\0",
        b"\x16\3\1\0\1\1\x17\3\3\0\1x",
        endless_hello,
    ):
        with raw(service) as client, contextlib.suppress(ConnectionResetError, BrokenPipeError):
            client.sendall(garbage)
            assert client.recv(100) == b""
    for length in range(200):
        assert isinstance(server_name(os.urandom(length)), str)
    with contextlib.ExitStack() as silent:
        for _ in range(100):
            silent.enter_context(raw(service)).sendall(b"\x16\3")
        assert service.query(cluster, "SELECT host(inet_client_addr())") == [("127.0.0.1",)]
    assert "Traceback" not in service.log.read_text()


def test_clusters_are_separate_and_open_no_tcp_port(service: Service, cluster: str) -> None:
    other = service.create()
    with service.connect(cluster, options=f"-c amzn-cluster-id={cluster}") as first, service.connect(other) as second:
        first.execute("CREATE ROLE app")
        second.execute("CREATE ROLE app")
        files = {str(link.readlink()) for link in Path(f"/proc/{service.awake()[other]}/fd").iterdir() if link.exists()}
        sockets = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
        assert {each[3] for each in sockets if f"socket:[{each[9]}]" in files} == {"01"}  # ESTABLISHED
        assert len(os.listdir(f"/proc/{service.fork_servers()[0]}/task")) == 1
        with pytest.raises(psycopg.OperationalError, match="different clusters"):
            service.connect(cluster, options=f"-c amzn-cluster-id={other}")
        service.api.delete_cluster(identifier=other)
        wait_until(lambda: not data_of(service, other).parent.exists())
        with pytest.raises(psycopg.OperationalError):
            second.execute("SELECT 1")
    assert f"deploy.server.node.server: cluster {other}: " in service.log.read_text()


def test_a_plain_cancel_request_reaches_its_cluster(service: Service, cluster: str) -> None:
    with contextlib.closing(psycopg2.connect(**service.login(cluster))) as connection, ThreadPoolExecutor() as pool:
        running = pool.submit(connection.cursor().execute, "SELECT pg_sleep(100)")
        wait_until(lambda: connection.cancel() or running.done())  # PQcancel never uses TLS
        assert isinstance(running.exception(), psycopg2.errors.QueryCanceled)


def test_a_renewed_certificate_reaches_running_clusters(service: Service, cluster: str) -> None:
    def certificate() -> bytes | None:
        context = ssl.create_default_context(cafile=service.variables["DSQL_PGSSLROOTCERT"])
        context.set_alpn_protocols(["postgresql"])
        with context.wrap_socket(raw(service), server_hostname=f"{cluster}.{ZONE}") as client:
            return client.getpeercert(binary_form=True)

    with service.connect(cluster):
        old = certificate()
        (service.data / "tls" / "server.key").unlink()
        service.process.send_signal(signal.SIGHUP)
        wait_until(lambda: certificate() != old)


# ── sleep ──


def test_sleeping_clusters_use_no_cpu_and_little_disk(service: Service) -> None:
    before = load.clusters_bytes(service) / 1e6
    figures = load.sleeping(service, 2, rest_seconds=2)
    assert figures["rest_cpu_ms_per_second"] < 5
    assert figures["disk_mb"] - before < 2 * 0.5
    assert figures["awake_private_mb"] < 40


def test_no_connection_fails_while_its_cluster_falls_asleep(service: Service) -> None:
    load.race(service, 16)


def test_an_idle_connection_outlasts_sleep(service: Service, cluster: str) -> None:
    with service.connect(cluster) as session:
        for pause_seconds in (0.01, 0.03, 0.05, 0.3):
            time.sleep(pause_seconds)
            assert session.execute("SELECT 1", prepare=True).fetchall() == [(1,)]
        time.sleep(0.2)
        service.connect(cluster).close()
    wait_until_asleep(service, cluster)


def test_a_client_that_is_logging_in_is_served(service: Service, cluster: str) -> None:
    """The idle time ends between the handshake and the password."""
    context = ssl.create_default_context(cafile=service.variables["DSQL_PGSSLROOTCERT"])
    context.set_alpn_protocols(["postgresql"])
    password = service.login(cluster)["password"].encode() + b"\0"
    with context.wrap_socket(raw(service), server_hostname=f"{cluster}.{ZONE}") as client:
        client.sendall(STARTUP)
        assert client.recv(100) == PASSWORD_REQUEST
        time.sleep(0.3)
        client.sendall(b"p" + struct.pack("!I", 4 + len(password)) + password)
        assert client.recv(9) == b"R" + struct.pack("!II", 8, 0)


def test_overlapping_unauthenticated_connections_do_not_keep_a_cluster_awake(service: Service, cluster: str) -> None:
    context = ssl.create_default_context(cafile=service.variables["DSQL_PGSSLROOTCERT"])
    context.set_alpn_protocols(["postgresql"])
    done = threading.Event()

    def loiter() -> None:
        while not done.is_set():
            with context.wrap_socket(raw(service), server_hostname=f"{cluster}.{ZONE}"):
                time.sleep(0.2)

    wait_until_asleep(service, cluster)
    with ThreadPoolExecutor() as pool:
        loiterers = [pool.submit(loiter)]
        time.sleep(0.1)
        loiterers.append(pool.submit(loiter))
        try:
            count = service.sleep_count(cluster)
            wait_until(lambda: service.sleep_count(cluster) > count)
        finally:
            done.set()
    assert [each.result() for each in loiterers] == [None, None]


def test_an_index_build_finishes_without_a_client(service: Service) -> None:
    cluster = service.create()
    with service.connect(cluster) as connection:
        connection.execute("CREATE TABLE t AS SELECT i FROM generate_series(1, 20000) i")
        connection.execute("CREATE INDEX ASYNC ON t (i)")
    wait_until_asleep(service, cluster)
    assert service.query(cluster, "SELECT status FROM sys.jobs") == [("completed",)]


def test_the_planner_keeps_its_statistics_during_sleep(service: Service) -> None:
    cluster, analyzed = service.create(), "SELECT count(*) FROM pg_stats WHERE tablename = 't'"
    with service.connect(cluster) as connection:
        connection.execute("CREATE TABLE t AS SELECT i FROM generate_series(1, 600) i")
        wait_until(lambda: connection.execute(analyzed).fetchall() == [(1,)])
    wait_until_asleep(service, cluster)
    assert service.query(cluster, analyzed) == [(1,)]
    wait_until_asleep(service, cluster)
    (saved,) = (data_of(service, cluster) / "statistics").iterdir()
    saved.write_text("damaged")
    assert service.query(cluster, "SELECT count(*) FROM t") == [(600,)]


def test_forked_workers_count_as_the_memory_of_their_cluster(tmp_path: Path) -> None:
    async def check() -> None:
        settings = ServiceSettings(data_directory=str(tmp_path), cluster_settings={"slice_ms_max": 0})  # always fork
        certificates_of(settings)
        store = ClusterStore(settings)
        await store.save(Cluster(identifier="a", account="0" * 12))
        supervisor = supervision.Supervisor(settings, store)
        async with supervisor.awake("a"):
            (process,) = supervisor._processes.values()
            host = f"/proc/{process.pid}/cwd"
            with contextlib.closing(psycopg.connect(host=host, port=5432, user="admin", dbname="postgres")) as client:
                client.pgconn.send_query(
                    b"SELECT pg_sleep(600), length(x) FROM (SELECT repeat('x', 100000000 + i) x "
                    b"FROM generate_series(1, 1) i OFFSET 0) AS large"
                )
                await asyncio.to_thread(wait_until, lambda: process.private_bytes > 100_000_000)
                assert Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()
                client.cancel()
        await supervisor.close()

    with real_processes():
        asyncio.run(check())


def test_webhooks_are_delivered_across_sleep_and_a_killed_service(service: Service) -> None:
    cluster = service.create()
    folder = data_of(service, cluster).parent
    with contextlib.closing(Receiver()) as receiver:
        with service.connect(cluster) as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY)")
            connection.execute("SELECT sys.create_webhook('hook', %s, 't')", [receiver.url])
            connection.execute("INSERT INTO t VALUES (1)")
        wait_until_asleep(service, cluster)
        assert (len(receiver.bodies), read_wake_time(folder)) == (1, None)

        receiver.status = 503
        service.query(cluster, "INSERT INTO t VALUES (2)")
        count = service.sleep_count(cluster)
        wait_until(lambda: service.sleep_count(cluster) >= count + 2 and read_wake_time(folder))
        with service.connect(cluster) as connection:
            assert connection.execute("SELECT failed_attempts FROM sys.webhooks").fetchall()[0][0] >= 2
            assert service.stop(signal.SIGKILL) == -signal.SIGKILL
        receiver.status = 200
        service.start()
        wait_until(lambda: read_wake_time(folder) is None)
        assert [number for _, number in receiver.rows()] == [1, 2]


def test_one_client_wakes_a_cluster_once(service: Service) -> None:
    cluster = service.create()
    service.query(cluster, "SELECT 1")
    wait_until(lambda: service.sleep_count(cluster))

    # Starts are in order, so a needless one would precede the start of another cluster.
    other = service.create()
    service.query(other, "SELECT 1")
    wait_until(lambda: service.sleep_count(other))
    assert cluster not in service.awake()
    assert service.sleep_count(cluster) == 1


def test_statement_statistics_and_usage_outlast_sleep(service: Service) -> None:
    cluster = service.create()
    with service.connect(cluster) as connection:
        connection.execute("CREATE EXTENSION pg_stat_statements")
        connection.execute("SELECT 1 AS counted")
        connection.execute("SET pg_stat_statements.track = 'none'")
        before = connection.execute("TABLE pg_stat_statements").fetchall()
        connection.execute("CREATE TABLE t AS SELECT generate_series(1, 100)")
    assert "counted" in str(before)
    wait_until_asleep(service, cluster)
    total = json.loads(run_command("data", "usage", "--data", service.data, "--json"))
    assert cluster not in service.awake()
    own = json.loads(run_command("data", "usage", "--data", data_of(service, cluster), "--by", "role", "--json"))
    [row] = [each for each in total["clusters"] if each["cluster"] == cluster]
    for kind in ("compute_dpu", "read_dpu", "write_dpu", "total_dpu"):
        assert row[kind] == pytest.approx(own["work"][0][kind], abs=1e-6)
    assert [row["stored_bytes"]] == [each["stored_bytes"] for each in own["storage"]]
    assert service.query(cluster, "SELECT * FROM pg_stat_statements WHERE query !~ 'sys.usage'") == before


def test_local_commands_wake_a_cluster(service: Service, tmp_path: Path) -> None:
    cluster = service.create()
    data = data_of(service, cluster)
    run_command("sql", "--data", data, "-c", "CREATE TABLE t AS SELECT 1 AS i")
    wait_until_asleep(service, cluster)
    assert '"ready":true' in run_command("status", "--data", data, "--json")
    wait_until_asleep(service, cluster)
    with ThreadPoolExecutor() as pool:
        writes = pool.map(service.query, [cluster] * 3, ["INSERT INTO t VALUES (2)"] * 3)
        assert "the backup ends at" in run_command("data", "backup", tmp_path / "backup", "--data", data, "--base")
        assert len(list(writes)) == 3
    with keep_awake(data):
        count = service.sleep_count(cluster)
        time.sleep(0.2)
        assert service.sleep_count(cluster) == count
    wait_until(lambda: service.sleep_count(cluster) > count)
    wait_until_asleep(service, cluster)
    sizes = {path: path.stat().st_size for path in data.glob("journal/*/*.log")}
    assert verify_directory(data).ok
    assert sizes == {path: path.stat().st_size for path in sizes}


# ── failures ──


def test_a_cluster_that_cannot_start_refuses_its_clients_and_is_retried(service: Service) -> None:
    cluster = service.create()
    data_of(service, cluster).write_text("not a directory")
    with pytest.raises(psycopg.OperationalError, match="the cluster has failed"):
        service.connect(cluster)
    assert f"cluster {cluster}: the cluster has failed: " in service.log.read_text()
    data_of(service, cluster).unlink()
    wait_until(lambda: service.sleep_count(cluster))
    assert service.query(cluster, "SELECT 1") == [(1,)]


def test_a_second_service_is_refused(service: Service) -> None:
    assert f"is in use by process {service.process.pid}" in run_command("serve", "--data", service.data, status=1)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("awake_mx = 1", "did you mean awake_max"),
        ("cluster_settings = {pg_port = 1}", "cluster_settings: pg_port is not one of"),
        ("cluster_settings = {cache_bytes = 1}", "cluster_settings: .*cache_bytes"),
    ],
)
def test_bad_settings_are_named(text: str, message: str, tmp_path: Path) -> None:
    (tmp_path / "service.toml").write_text(text)
    with pytest.raises(ConfigError, match=message):
        load_settings(ServiceSettings, tmp_path / "service.toml", {}, {}).cluster_config()


def test_kills_lose_nothing_acknowledged(service: Service) -> None:
    load.kill(service, 2)  # a cluster and the fork server; the test of webhooks kills the service


def test_sigterm_lets_a_transaction_commit(service: Service, cluster: str) -> None:
    with service.connect(cluster) as connection:
        connection.execute("BEGIN")
        service.process.terminate()
        wait_until(lambda: not (service.data / "service.sock").exists())
        assert b"the service is shutting down" in answer_to_startup(service, f"{cluster}.{ZONE}", [])
        connection.execute("CREATE TABLE drained (i int)")
        assert connection.execute("COMMIT").statusmessage == "COMMIT"
    assert service.process.wait() == 0


def test_limits_on_awake_clusters(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """At a limit an idle cluster is evicted; if none is idle, the caller waits and then gets 53300."""

    async def check(**limits: float) -> None:
        settings = ServiceSettings(data_directory=str(tmp_path), wake_seconds_max=0.3, wakes_per_second_max=2, **limits)
        certificates_of(settings)
        store = ClusterStore(settings)
        for name in "ab":
            await store.save(Cluster(identifier=name, account="0" * 12))
        supervisor = supervision.Supervisor(settings, store)

        @contextlib.asynccontextmanager
        async def hold(name: str):
            async with contextlib.AsyncExitStack() as stack:
                while True:
                    with contextlib.suppress(SqlError):  # the wait is too short for a slow machine
                        await stack.enter_async_context(supervisor.awake(name))
                        break
                yield

        began = time.monotonic()
        async with hold("a"):
            with pytest.raises(SqlError, match="too many clusters are awake"):
                await supervisor.awake("b").__aenter__()
        async with hold("b"):
            assert not supervisor.is_awake("a")
            assert time.monotonic() - began >= 0.5
        monkeypatch.setattr(supervision, "SILENT_SECONDS_MAX", 0.2)
        os.kill(int((store.directory("b") / "data" / "lock").read_text()), signal.SIGSTOP)
        await supervisor.remove("b")  # kills the process that hangs
        monkeypatch.undo()
        with pytest.raises(SqlError, match="does not exist"):
            await supervisor.awake("b").__aenter__()
        await supervisor.close()

    with real_processes():
        asyncio.run(check(awake_max=1))
        asyncio.run(check(awake_bytes_max=40 << 20))


@pytest.mark.release
@pytest.mark.fuzz
@pytest.mark.timeout(3600 if FUZZ else 900)
@pytest.mark.parametrize(("name", "count"), [("sleeping", 1000), ("race", 1000), ("kill", 60)])
def test_at_a_large_size(name: str, count: int, tmp_path: Path) -> None:
    run, idle_seconds = load.RUNS[name]
    count = count if FUZZ else count // 10
    with Service(tmp_path, idle_seconds=idle_seconds) as running:
        figures = run(running, count)
        while name == "race" and figures["sleeps"] <= count // 20:  # On a busy machine, the cluster is seldom idle.
            figures["sleeps"] += run(running, count)["sleeps"]
    if name == "sleeping":
        assert figures["rest_cpu_lowest_ms_per_second"] < 0.1
        assert figures["rest_cpu_ms_per_second"] < 5
        assert figures["disk_mb"] < count
