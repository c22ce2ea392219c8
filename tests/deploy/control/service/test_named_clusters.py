"""A cluster's URL works without further setup, and only for those who may have it.

Method: `boreal cluster` and psycopg against one service with the default profile and an operator's certificate.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import signal
import socket
import ssl
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock
from urllib.parse import urlsplit

import asyncpg
import psycopg
import pytest
import sqlalchemy
from msgspec.structs import replace
from psycopg.conninfo import make_conninfo

from deploy.control.fleet.registry import Registry
from deploy.control.service import model
from deploy.control.service.client import ServiceClient, ServiceError
from deploy.control.service.clusters import Cluster, Source
from deploy.control.service.named_clusters import Condition, NamedClusters
from deploy.control.service.operations import Caller
from deploy.control.service.router import ClientConnection, Router
from deploy.control.service.settings import ServiceSettings
from deploy.server.certificates import ensure_local_tls
from deploy.server.data_directory import holder
from deploy.tools.cli.sql_client import Client
from deploy.tools.cli.target import from_parameters, parse_url
from frontend.errors import SqlError
from frontend.http.sql_request import startup_messages
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT, AccessKey
from frontend.wire.tls import load_server_tls
from tests.deploy.control.fleet.fleets import boreal, until
from tests.deploy.control.fleet.one_host import context_with
from tests.deploy.control.service.aws import Service, cluster_command, denying, fetch

pytestmark = [pytest.mark.timeout(600), pytest.mark.long, pytest.mark.xdist_group("named")]
HOST = "db.example.com"
query = partial(fetch, hostaddr="127.0.0.1")


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    directory = tmp_path_factory.mktemp("named")
    own = ensure_local_tls(directory / "own", [HOST])
    with Service(directory, tls_certificate_file=own.certificate_file, tls_key_file=own.key_file) as running:
        yield running


def test_every_way_in_uses_scram_and_obeys_the_policy(service: Service) -> None:
    made = json.loads(cluster_command(service.directory, "create", "ways", "--json"))
    url, bound = made["url"], {"channel_binding": "require"}
    ways = [{"sslmode": "disable"}, bound, {"sslsni": 0, **bound}, {"host": made["regions"][0]["endpoint"], **bound}]
    asked = "SELECT system_user, current_setting('boreal.profile'), host(inet_server_addr()), inet_server_port()"
    for way in ways:
        assert query(url, "SELECT current_setting('port')::int", **way) == [(service.addresses.pg_port,)]
        expected = "scram-sha-256:postgres", "postgres", "127.0.0.1", service.addresses.pg_port
        assert query(url, asked, **way) == [expected]
    query(url, "CREATE ROLE app LOGIN PASSWORD 'secret'")
    assert query(url, "SELECT user", user=f"app.{made['identifier']}", password="secret", **bound) == [("app",)]
    for action in ("DbConnect", "DbConnectAdmin"):
        service.client().put_cluster_policy(identifier=made["identifier"], policy=denying(action))
        for way in ways:
            with pytest.raises(psycopg.OperationalError, match="access denied"):
                query(url, "SELECT", **way)


@pytest.mark.parametrize(("address", "is_admitted"), [("127.0.0.1", True), ("192.0.2.1", False)])
def test_only_loopback_may_omit_tls(address: str, is_admitted: bool) -> None:
    nodes = Mock(refusal=lambda _: None)

    async def route() -> None:
        await Router(ServiceSettings(), nodes, Mock())._serve(ClientConnection(here), address, 1)

    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        here = server.accept()[0]
        here.setblocking(False)
        client.sendall(startup_messages({"user": f"postgres.{'a' * 26}"}, "")[0])
        asyncio.run(route())
        assert (nodes.offer.called, b"SSL is mandatory" in client.recv(1000)) == (is_admitted, not is_admitted)


@pytest.mark.parametrize("way", ["endpoint", "option", "user"])
def test_a_host_without_a_quorum_refuses_every_way_in(tmp_path: Path, way: str) -> None:
    identifier, files = "a" * 26, ensure_local_tls(tmp_path, [HOST])
    no_quorum = SqlError("57P03", "no quorum")
    nodes = Mock(refusal=lambda name: no_quorum if name == identifier else SqlError("08004", "no such cluster"))
    nodes.offer.return_value, nodes.hand_over.side_effect = False, SqlError("08004", "no such cluster")
    tls = load_server_tls(str(files.certificate_file), str(files.key_file))
    login = {
        "endpoint": {"host": f"{identifier}.dsql.east.x.test"},
        "option": {"options": f"-c amzn-cluster-id={identifier}"},
        "user": {"user": f"postgres.{identifier}"},
    }[way]

    async def log_in(server: socket.socket) -> None:
        router = Router(ServiceSettings(), nodes, Mock(for_name=lambda _: tls))
        routing = asyncio.create_task(router.run([server]))
        address = f"hostaddr=127.0.0.1 port={server.getsockname()[1]} sslmode=require"
        with pytest.raises(psycopg.OperationalError, match="no quorum"):
            await psycopg.AsyncConnection.connect(make_conninfo(address, **login))
        routing.cancel()

    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        asyncio.run(log_in(server))


def test_the_drivers_accept_the_timeouts_of_a_url(service: Service, tmp_path: Path) -> None:
    public = operations_on(pair(profile="dsql"), tmp_path, pg_host="192.0.2.1")
    printed = asyncio.run(public.call(model.GetClusterUrl(A), Caller(KEY, "192.0.2.2", "east")))
    [timeouts] = {printed[form].partition("sslmode=require")[2] for form in ("url", "singleHostUrl")}
    assert "tcpKeepAlive=true" in printed["jdbcUrl"]
    login = cluster_command(service.directory, "create", "timeouts").partition("?")[0]
    url = f"{login.replace(HOST, '127.0.0.1')}?sslmode=require{timeouts}"

    def limits_of(descriptor: int) -> tuple[int, ...]:
        with socket.socket(fileno=os.dup(descriptor)) as own:
            options = socket.TCP_USER_TIMEOUT, socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL
            return tuple(own.getsockopt(socket.IPPROTO_TCP, option) for option in options)

    with psycopg.connect(url) as session:
        assert limits_of(session.fileno()) == (4000, 2, 1)
    with closing(Client(from_parameters(parse_url(url)))) as client:
        assert limits_of(client.pgconn.socket) == (4000, 2, 1)
    for driver in ("psycopg", "psycopg2"):
        engine = sqlalchemy.create_engine(url.replace("://", f"+{driver}://"), poolclass=sqlalchemy.NullPool)
        with engine.connect() as connection:
            assert connection.scalar(sqlalchemy.text("SELECT 1")) == 1

    async def server_timeout() -> str:
        connection = await asyncpg.connect(url)
        try:
            return str(await connection.fetchval("SHOW tcp_user_timeout"))
        finally:
            await connection.close()

    assert asyncio.run(server_timeout()) == "0"


def test_a_password_belongs_to_one_cluster_and_is_not_stored(service: Service) -> None:
    run = partial(cluster_command, service.directory)
    old = run("create", "shop")
    assert run("url", "shop") == old
    assert "already exists" in run("create", "shop", status=1)
    for statement in (
        "ALTER ROLE postgres PASSWORD NULL",
        "ALTER USER CURRENT_USER PASSWORD 'x'",
        "DO $$ BEGIN PERFORM sum(n) FROM generate_series(1, 1000000) n; ALTER ROLE postgres PASSWORD 'x'; END $$",
        "SET SESSION AUTHORIZATION admin; ALTER ROLE postgres RENAME TO other",
    ):
        with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="--new-password"):
            query(old, statement)
    for url in run("branch", "shop", "trial"), run("url", "shop", "--new-password"):
        assert query(url, "SELECT 1") == [(1,)]
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            query(url, "SELECT", password=urlsplit(old).password)
    for file in (*service.directory.glob("*.log"), *service.directory.glob("clusters/*/cluster.json")):
        assert urlsplit(url).password not in file.read_text()
    query(url, "ALTER ROLE postgres NOLOGIN")
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        query(url, "SELECT")
    assert "--force" in run("delete", "shop", status=1)
    run("delete", "shop", "--force")
    assert "boreal cluster list" in run("show", "shop", status=1)


def test_names_belong_to_accounts(service: Service) -> None:
    keys = service.key, service.new_key(account="111111111111"), service.new_key(actions=["dsql:Get*", "dsql:List*"])
    own, other, reader = (ServiceClient(service.addresses, key.id, key.secret) for key in keys)
    first, again, second = (each.call("CreateNamedCluster", name="app", clientToken="1") for each in (own, own, other))
    assert first == again == reader.call("GetNamedCluster", name="app") != second
    assert other.clusters() == [second]
    for operation in ("GetClusterUrl", "ResetClusterPassword", "DeleteNamedCluster"):
        for client, message in ((other, "does not exist"), (reader, "not authorized")):
            with pytest.raises(ServiceError, match=message):
                client.call(operation, name=first["identifier"])
    service.client().create_cluster(tags={"Name": "app"})
    assert "2 clusters are named app" in cluster_command(service.directory, "delete", "app", "--force", status=1)


def test_dsqls_api_keeps_its_defaults(service: Service) -> None:
    service.client().create_cluster(tags={"Name": "from boto3"})
    url, notices = cluster_command(service.directory, "url", "from boto3"), []
    with psycopg.connect(url, hostaddr="127.0.0.1") as connection:
        connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        connection.execute("CREATE ROLE app LOGIN PASSWORD 'secret'")
    assert "cannot log in with this password" in str(notices)
    assert "only tokens" in cluster_command(service.directory, "url", "from boto3", "--new-password", status=1)


def test_the_operators_certificate_is_reloaded(service: Service, tmp_path: Path) -> None:
    url, new = cluster_command(service.directory, "create", "verified"), ensure_local_tls(tmp_path, [HOST])
    old = ensure_local_tls(service.directory.parent / "own", [HOST])

    def api_is_verified() -> bool:
        with socket.create_connection(("127.0.0.1", urlsplit(service.addresses.api_url).port)) as plain:
            try:
                ssl.create_default_context(cafile=new.ca_file).wrap_socket(plain, server_hostname=HOST).close()
            except ssl.SSLCertVerificationError:
                return False
        return True

    with psycopg.connect(url, hostaddr="127.0.0.1", sslmode="verify-full", sslrootcert=str(old.ca_file)) as earlier:
        assert (earlier.info.host, api_is_verified()) == (HOST, False)
        new.key_file.replace(old.key_file)
        os.kill(service.pid, signal.SIGHUP)
        until(api_is_verified)
        assert query(url, "SELECT 1", sslmode="verify-full", sslrootcert=str(new.ca_file)) == [(1,)]
        earlier.execute("SELECT")


def test_sessions_of_every_way_in_move_and_can_be_canceled(service: Service) -> None:
    made = json.loads(cluster_command(service.directory, "create", "moving", "--json"))
    data = service.directory / "clusters" / made["identifier"] / "data"
    ways = [{"host": made["regions"][0]["endpoint"]}, {"sslmode": "disable"}, {}, {"sslsni": 0}]
    sessions = [psycopg.connect(made["url"], hostaddr="127.0.0.1", autocommit=True, **way) for way in ways]
    os.kill(old := holder(data), signal.SIGTERM)
    until(lambda: holder(data) not in (None, old))
    with ThreadPoolExecutor() as threads:
        for session in sessions:
            session.execute("SELECT")
            for cancel in (session.cancel, session.cancel_safe):
                sleeping = threads.submit(session.execute, "SELECT pg_sleep(100)")
                while wait([sleeping], 0.1).not_done:
                    cancel()
                assert isinstance(sleeping.exception(), psycopg.errors.QueryCanceled)
    cluster_command(service.directory, "delete", "moving", "--force")
    until(lambda: not Path(f"/proc/{old}").exists())
    for session in sessions:
        with pytest.raises(psycopg.errors.AdminShutdown):
            session.execute("SELECT")


@pytest.mark.parametrize(("profile", "days"), [("postgres", 1), ("dsql", 1), ("dsql-strict", 0)])
def test_the_recovery_period_follows_the_clusters_profile(service: Service, profile: str, days: int) -> None:
    identifier = service.call("CreateNamedCluster", name=profile, profile=profile)["identifier"]
    assert service.call("GetCluster", identifier=identifier)["recoveryDetails"]["recoveryPeriodInDays"] == days


@pytest.mark.release
def test_a_restored_cluster_accepts_its_roles_passwords(service: Service, tmp_path: Path) -> None:
    run = partial(cluster_command, service.directory)
    made = json.loads(run("create", "saved", "--json"))
    query(made["url"], "CREATE ROLE app LOGIN PASSWORD 'secret'")
    boreal("data", "backup", tmp_path, "--data", service.directory / "clusters" / made["identifier"] / "data")
    restored = boreal("service", "restore-cluster", tmp_path, "--profile=postgres", "--data", service.directory).strip()
    url = run("url", restored, "--new-password")
    assert query(url, "SELECT user") == [("postgres",)]
    assert query(url, "SELECT user", user=f"app.{restored}", password="secret") == [("app",)]


@pytest.mark.release
def test_a_failed_branch_is_deleted(service: Service) -> None:
    run = partial(cluster_command, service.directory)
    made = json.loads(run("create", "damaged", "--json"))
    query(made["url"], "CREATE TABLE t AS SELECT 1")
    journal = service.directory / "clusters" / made["identifier"] / "data" / "journal"
    journal.rename(journal.with_name("lost"))
    assert "could not create failing" in run("branch", "damaged", "failing", "--at", "now", status=1)
    assert "failing" not in run("list")
    run("delete", "damaged", "--force")


@pytest.mark.release
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_passwords_with_isolated_accounts() -> None:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)
        with Service(Path(directory), isolate_accounts=True) as service:
            run = partial(cluster_command, service.directory)
            query(old := run("create", "shop"), "CREATE TABLE t AS SELECT 1")
            for url in run("branch", "shop", "trial"), run("url", "shop", "--new-password"):
                assert query(url, "TABLE t") == [(1,)]
                with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
                    query(url, "SELECT", password=urlsplit(old).password)
            assert not (service.directory / "fleet.key").stat().st_mode & 0o077


@pytest.mark.release
def test_local_commands_work_if_the_operators_certificate_names_the_api(tmp_path: Path) -> None:
    name = "127.1"  # it resolves to loopback, but the service takes it for a public host name
    own = ensure_local_tls(tmp_path / "own", [name])
    with Service(tmp_path, api_host=name, tls_certificate_file=own.certificate_file) as service:
        assert "no clusters" in cluster_command(service.directory, "list")


# ── without processes ────────────────────────────────────────────────────────────────────────────────────────────────

A, B = "a" * 26, "b" * 26
KEY = Mock(AccessKey, id="id", secret="secret", account=DEFAULT_ACCOUNT, actions=["*"])


def pair(**fields: Any) -> list[Cluster]:
    return [
        Cluster(identifier=own, account=DEFAULT_ACCOUNT, region=region, placement=A, peers=(peer,), **fields)
        for own, peer, region in ((A, B, "east"), (B, A, "west"))
    ]


def operations_on(clusters: list[Cluster], directory: Path, **given: Any) -> NamedClusters:
    settings = ServiceSettings(data_directory=str(directory), pg_port=1, **given)
    store = Mock(all=lambda: clusters, get={each.identifier: each for each in clusters}.get)
    address = settings.client_host(), 1
    hosts = Mock(regions=[], client_addresses=lambda _: [address], condition=lambda _: Condition(True, True))
    return NamedClusters(settings, store, hosts, Mock(), Mock())


@pytest.mark.parametrize(
    ("pg_host", "domain", "profile", "names", "host", "mode"),
    [
        ("127.0.0.1", "x.test", "dsql", [], "127.0.0.1", "disable"),
        ("0.0.0.0", "on.aws", "dsql", [], "127.0.0.1", "require"),
        ("192.0.2.1", "on.aws", "dsql", [], "192.0.2.1", "require"),
        ("192.0.2.1", "x.test", "dsql", [], "endpoints", "require"),
        ("0.0.0.0", "x.test", "dsql", [], "endpoints", "require"),
        ("192.0.2.1", "x.test", "dsql-strict", [], "192.0.2.1", "require"),
        ("0.0.0.0", "x.test", "dsql", ["db.x.test"], "db.x.test", "require"),
        ("h2.x.test", "on.aws", "dsql", ["h1.x.test", "h2.x.test"], "h2.x.test", "require"),
        ("h2.a.test", "on.aws", "dsql", ["a.test", "*.a.test"], "h2.a.test", "require"),
    ],
)
def test_the_hosts_of_a_url(
    tmp_path: Path, pg_host: str, domain: str, profile: str, names: list[str], host: str, mode: str
) -> None:
    file = str(ensure_local_tls(tmp_path, names).certificate_file) if names else ""
    named = operations_on(pair(profile=profile), tmp_path, pg_host=pg_host, domain=domain, tls_certificate_file=file)
    url = asyncio.run(named.call(model.GetClusterUrl(A), Caller(KEY, "192.0.2.2", "east")))["url"]
    endpoints = f"{A}.dsql.east.x.test:1,{B}.dsql.west.x.test"
    user, host = ("admin", endpoints) if host == "endpoints" else (f"admin.{A}", host)
    assert (urlsplit(url).username, re.split("[@&]", url)[1]) == (user, f"{host}:1/postgres?sslmode={mode}")


@pytest.mark.parametrize("call", [model.ListNamedClusters(), model.GetNamedCluster("same")])
def test_many_policies_do_not_stall_the_router(tmp_path: Path, call: model.Shape) -> None:
    clusters = [Cluster(identifier=f"{n:026}", account=DEFAULT_ACCOUNT, tags={"Name": "same"}) for n in range(100)]
    caller, counts = Mock(key=KEY), []

    async def count_checks() -> None:
        task = asyncio.create_task(operations_on(clusters, tmp_path).call(call, caller))
        while not task.done():
            await asyncio.sleep(0)
            counts.append(caller.may.call_count + caller.require.call_count - sum(counts))
        with contextlib.suppress(model.ApiError):  # the name is ambiguous
            task.result()

    asyncio.run(count_checks())
    assert 0 < max(counts) <= 3


@pytest.mark.parametrize("keys", [("", "west key"), ("east key", "west key")])
def test_each_region_of_a_branch_has_the_key_of_its_source(keys: tuple[str, str]) -> None:
    sources = {each.identifier: replace(each, kms_key=key) for each, key in zip(pair(), keys, strict=True)}
    branch = Cluster(
        identifier="c" * 26, account="", region="east", peer_regions=("west",), source=Source(A, None), kms_key=keys[0]
    )
    registry = Registry(context_with(state=Mock(clusters=sources), control=Mock(commit=AsyncMock())), Mock())
    registry._check_room = registry._place = place = Mock()
    asyncio.run(registry.save(branch))
    assert tuple(each.kms_key for each in place.call_args.args[0]) == keys
