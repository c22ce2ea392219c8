"""Every cluster of the service has HTTP, private endpoints, metrics and audited logins, and keeps them to itself.

Method: real clients against one `boreal serve --profile postgres` whose clusters sleep after 10 ms. The address
127.0.0.2 is in a VPC, and 127.0.0.1 is not.
"""

from __future__ import annotations

import asyncio
import base64
import http.client
import json
import shutil
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest
from prometheus_client.parser import text_string_to_metric_families

from deploy.control.service.activity import ClusterActivity
from deploy.control.service.channel import Activity, Series
from deploy.control.service.settings import ServiceSettings
from frontend.wire.auth.access_keys import AccessKeys
from loadtest.service import ZONE, Service, wait_until
from tests.deploy.control.service.aws import refused
from tests.deploy.control.service.test_runtime import wait_until_asleep
from tests.frontend.http.sql_client import bridge
from tests.frontend.http.webhook_receiver import Receiver

pytestmark = [pytest.mark.timeout(600), pytest.mark.long]

PUBLIC, PRIVATE = "127.0.0.1", "127.0.0.2"


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    settings = {"profile": "postgres", "source_vpcs": f"vpc-1={PRIVATE}/32", "organizations": "o-1=000000000000"}
    settings["webhook_destinations_allowed"] = "localhost,*.{account}.{region}.invalid"
    with Service(tmp_path_factory.mktemp("access"), idle_seconds=0.01, wake_seconds_max=300, **settings) as running:
        yield running
    assert "Traceback" not in running.log.read_text()


@pytest.fixture
def cluster(service: Service) -> str:
    return service.create()


def basic(name: str, secret: str) -> dict[str, str]:
    return {"Authorization": f"Basic {base64.b64encode(f'{name}:{secret}'.encode()).decode()}"}


@contextmanager
def https(
    service: Service, cluster: str, path: str, headers: dict[str, str], body: str = "", source: str = PUBLIC
) -> Iterator[http.client.HTTPResponse]:
    context = ssl.create_default_context(cafile=service.variables["DSQL_PGSSLROOTCERT"])
    with closing(http.client.HTTPConnection(f"{cluster}.{ZONE}")) as connection:
        plain = socket.create_connection((PUBLIC, service.pg_port), source_address=(source, 0))
        connection.sock = context.wrap_socket(plain, server_hostname=connection.host)
        connection.request("POST" if body else "GET", path, body or None, headers)
        with connection.getresponse() as response:
            yield response


def post(service: Service, cluster: str, query: str, source: str = PUBLIC, login: str = "", pause: float = 0) -> Any:
    headers = {"Neon-Connection-String": f"postgresql://{login or 'admin'}@host/postgres"}
    if not login:
        headers["Authorization"] = f"Bearer {service.login(cluster)['password']}"
    with https(service, cluster, "/sql", headers, json.dumps({"query": query}), source) as response:
        time.sleep(pause)
        return json.load(response)


def scrape(service: Service, key_id: str, secret: str) -> tuple[int, str]:
    with closing(http.client.HTTPConnection(PUBLIC, service.api_port)) as connection:
        connection.request("GET", "/metrics", headers=basic(key_id, secret))
        response = connection.getresponse()
        return response.status, response.read().decode()


def test_sql_over_http_survives_sleep(service: Service, cluster: str) -> None:
    def ask(number: int) -> Any:
        time.sleep(number % 7 / 100)
        return post(service, cluster, "SELECT host(inet_client_addr())", PRIVATE)["rows"]

    with ThreadPoolExecutor(30) as threads:
        assert [*threads.map(ask, range(30)), *map(ask, range(7))] == [[{"host": PRIVATE}]] * 37
    large = post(service, cluster, "SELECT repeat('x', 9000) FROM generate_series(1, 1000)", pause=0.3)
    assert len(large["rows"]) == 1000
    assert post(service, "unknown", "SELECT 1")["error"]["code"] == "08004"


def test_an_idle_websocket_survives_sleep(tmp_path: Path) -> None:
    with Service(tmp_path, awake_max=1, idle_seconds=0.01, wake_seconds_max=120) as service:
        cluster, other = service.create(), service.create()
        context = ssl.create_default_context(cafile=service.variables["DSQL_PGSSLROOTCERT"])
        with (
            bridge(f"wss://{PUBLIC}:{service.pg_port}/v2", context, f"{cluster}.{ZONE}") as dsn,
            psycopg.connect(dsn, user="admin", password=service.login(cluster)["password"], autocommit=True) as session,
        ):
            session.execute("CREATE TEMPORARY TABLE t (n serial, v text)")
            for number in (1, 2, 3):
                service.query(other, "SELECT 1")  # It wakes only after the first cluster has gone to sleep.
                wait_until_asleep(service, other)
                added = session.execute("INSERT INTO t (v) VALUES (%s) RETURNING n", ["x" * 100**number])
                assert added.fetchall() == [(number,)]
    assert "Traceback" not in service.log.read_text()


def test_webhooks_reach_only_allowed_destinations(service: Service, cluster: str) -> None:
    create = "SELECT sys.create_webhook(%s, %s, 't')"
    with closing(Receiver()) as receiver, service.connect(cluster) as connection:
        connection.execute("CREATE TABLE t (id int PRIMARY KEY)")
        for host in ("127.0.0.1", "[::1]", "2130706433", "localhost@127.0.0.1", "a.000000000000.eu-west-1.invalid"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege, match="webhook_destinations_allowed"):
                connection.execute(create, ["w", f"http://{host}/"])
        with connection.transaction(force_rollback=True):
            connection.execute(create, ["w", "http://a.000000000000.us-east-1.invalid/"])
        connection.execute(create, ["open", receiver.url.replace("127.0.0.1", "localhost")])
        connection.execute(create, ["closed", "http://localhost:1/"])
        connection.execute("INSERT INTO t VALUES (1)")
        refusals = "SELECT count(*) FROM sys.webhooks WHERE error ~ 'does not allow its address'"
        wait_until(lambda: connection.execute(refusals).fetchall() == [(2,)])
        connection.execute("SELECT sys.drop_webhook('open'), sys.drop_webhook('closed')")
    assert receiver.bodies == []


def test_a_stream_keeps_its_cluster_awake(service: Service, cluster: str) -> None:
    service.query(cluster, "CREATE TABLE t (v text PRIMARY KEY)")
    with https(service, cluster, "/v1/stream", basic("admin", service.login(cluster)["password"])) as stream:
        time.sleep(0.3)
        service.query(cluster, "INSERT INTO t VALUES ('streamed')")
        assert any(b"streamed" in line for line in stream)
    wait_until_asleep(service, cluster)
    assert service.query(cluster, "SELECT n_tup_ins FROM pg_stat_user_tables") == [(1,)]


def test_local_clients_are_not_trusted(service: Service, cluster: str) -> None:
    own, other = (basic("admin", service.login(each)["password"]) for each in (cluster, service.create()))
    for path, headers, status in (
        ("/metrics", {}, 401),
        ("/status", other, 401),
        ("/metrics", own, 200),
        ("/control/drain", own, 404),
        ("/", {"Accept": "text/html"}, 200),
    ):
        with https(service, cluster, path, headers) as response:
            assert response.status == status, path
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        service.connect(cluster, user="postgres", password="guess")


@pytest.mark.parametrize("way", [{"host": "localhost"}, {"sslsni": 0}], ids=str)
def test_an_option_names_the_cluster(service: Service, cluster: str, way: dict[str, Any]) -> None:
    with service.connect(cluster, options=f"-c amzn-cluster-id={cluster}", **way) as connection:
        text = "x" * 1_000_000
        assert connection.execute("SELECT host(inet_client_addr()), %s", [text]).fetchall() == [(PUBLIC, text)]
    wait_until_asleep(service, cluster)
    for other, message in (("unknown", "does not exist"), (service.create(), "access denied")):
        with pytest.raises(psycopg.OperationalError, match=message):
            service.connect(cluster, options=f"-c amzn-cluster-id={other}", **way)
    assert service.api.get_vpc_endpoint_service_name(identifier=cluster)["clusterVpcEndpoint"] == f"{cluster}.{ZONE}"


def test_policies_bind_tokens_passwords_and_calls(service: Service, cluster: str) -> None:
    def admitted_despite(**condition: dict[str, str]) -> list[bool]:
        actions = ["dsql:DbConnect*", "dsql:GetCluster"]
        deny = {"Effect": "Deny", "Principal": "*", "Action": actions, "Resource": "*", "Condition": condition}
        service.api.put_cluster_policy(identifier=cluster, policy=json.dumps({"Statement": deny}))
        ways = [(source, login) for source in (PUBLIC, PRIVATE) for login in ("", "app:secret")]
        return ["rows" in post(service, cluster, "SELECT 1", *way) for way in ways]

    service.query(cluster, "CREATE ROLE app LOGIN PASSWORD 'secret'")
    with service.connect(cluster, user="app", password="secret"):
        assert admitted_despite(Null={"aws:SourceVpc": "true"}) == [False, False, True, True]
        refused("AccessDeniedException", "GetCluster", service.api.get_cluster, identifier=cluster)
        assert admitted_despite(StringEquals={"aws:sourcevpc": "vpc-1"}) == [True, True, False, False]
        assert admitted_despite(StringNotEquals={"aws:PrincipalOrgID": "o-1"}) == [True, False, True, False]
        service.api.get_cluster(identifier=cluster)


def test_metrics_and_logins_reach_the_service(service: Service, cluster: str) -> None:
    with pytest.raises(psycopg.OperationalError):
        service.connect(cluster, password="wrong")
    for _ in range(2):
        post(service, cluster, "SELECT 1 / 0", PRIVATE)
        wait_until_asleep(service, cluster)
    keys = AccessKeys(service.data / "access-keys.json")
    own, other = keys.all()[0], keys.create("other", account="111111111111")
    wait_until(lambda: f'boreal_cluster_awake{{cluster="{cluster}"}} 0' in scrape(service, own.id, own.secret)[1])
    families = text_string_to_metric_families(scrape(service, own.id, own.secret)[1])
    samples = [sample for family in families for sample in family.samples if sample.labels.get("cluster") == cluster]
    assert [sample.value for sample in samples if "22012" in sample.labels.values()] == [2]
    assert cluster not in service.awake()
    status, text = scrape(service, other.id, other.secret)
    assert (status, text) == (200, "")
    keys.revoke(other.id)
    for key_id, secret in ((own.id, other.secret), (other.id, other.secret), (other.id, "")):
        assert scrape(service, key_id, secret)[0] == 401

    lines = (service.data / "audit-logins.log").read_text().splitlines()
    entries = [json.loads(line) for line in lines if cluster in line]
    assert [(each["sourceIPAddress"], each.get("errorCode"), each.get("userIdentity")) for each in entries] == [
        (PUBLIC, "AccessDenied", None),
        *[(PRIVATE, None, {"arn": own.principal})] * 2,
    ]


def test_a_host_has_health_checks_and_metrics_for_its_operator(service: Service, cluster: str) -> None:
    for path in ("/health", "/ready"):
        with closing(http.client.HTTPConnection(PUBLIC, service.api_port)) as connection:
            connection.request("GET", path)
            assert connection.getresponse().status == 200
    key = AccessKeys(service.data / "access-keys.json").create("prometheus", actions=["dsql:GetFleet"])
    with service.connect(cluster) as session, session.transaction():
        wait_until(lambda: f'boreal_ready{{cluster="{cluster}"}} 1' in scrape(service, key.id, key.secret)[1])
    wait_until(lambda: cluster not in scrape(service, key.id, key.secret)[1])
    assert "\nboreal_disk_room_bytes " in scrape(service, key.id, key.secret)[1]


def test_a_cluster_cannot_invent_series(tmp_path: Path) -> None:
    valid: Series = ("boreal_loop_wait_seconds_bucket", (("le", "+Inf"),))
    forged = [("boreal_host_up", ()), (valid[0], (("le", "7"),)), ("boreal_sessions", (("__name__", "up"),))]
    samples = [(valid, float("nan")), (valid, -5.0), *[(each, 1.0) for each in (valid, *forged)]]
    activity = ClusterActivity(ServiceSettings(data_directory=str(tmp_path)))
    asyncio.run(activity.record("a", "0" * 12, Activity([], samples, samples)))
    assert (activity.totals, activity.values("a", ("boreal_host_up", "boreal_sessions"))) == ({valid: 1}, {})


@pytest.mark.release
def test_silent_connections_do_not_block_a_cluster_that_is_busy_over_http(tmp_path: Path) -> None:
    (config := tmp_path / "service.toml").write_text("cluster_settings = {authentication_seconds = 300}")
    service = Service(tmp_path, wake_seconds_max=300)
    service.flags = ("--config", str(config))
    with service, ThreadPoolExecutor(1) as threads, ExitStack() as stack:
        cluster, outgoing = service.create(), ssl.MemoryBIO()
        context, host = ssl.create_default_context(cafile=service.variables["DSQL_PGSSLROOTCERT"]), f"{cluster}.{ZONE}"
        busy = stack.enter_context(closing(http.client.HTTPConnection(host)))
        busy.sock = context.wrap_socket(socket.create_connection((PUBLIC, service.pg_port)), server_hostname=host)
        with suppress(ssl.SSLWantReadError):
            context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=host).do_handshake()
        hello, deadline = outgoing.read(), time.monotonic() + 100

        def log_in_again() -> None:
            busy.request("GET", "/status", headers=basic("admin", service.login(cluster)["password"]))
            with busy.getresponse() as response:
                assert (response.status, bool(response.read())) == (200, True)

        log_in_again()
        for number in range(160):  # so few per address may stay silent
            silent = socket.create_connection(
                (PUBLIC, service.pg_port), source_address=(f"127.0.1.{number // 8 + 1}", 0)
            )
            stack.enter_context(silent).sendall(hello)
        query = threads.submit(service.query, cluster, "SELECT 1")
        while not query.done():
            assert time.monotonic() < deadline
            log_in_again()
            time.sleep(0.1)
        assert query.result() == [(1,)]


def run_with_variables(service: Service, *command: str) -> str:
    script = ["/bin/sh", "-c", '. "$0"; . "$0"; exec "$@"', str(service.data / "dsql.env")]
    script += [sys.executable, "-m", "deploy.cli", "service", "run"]
    return subprocess.check_output([*script, *command], env={"PYTHONPATH": "/kept"}, text=True).strip()


def test_the_environment_file_leaves_other_clients_alone(service: Service) -> None:
    assert {name.partition("_")[0] for name in service.variables} == {"AWS", "CLUSTER", "DSQL"}


def test_the_variables_are_enough_for_asyncpg(service: Service, cluster: str) -> None:
    program = f"""
import asyncio, socket, sys, aurora_dsql_asyncpg
async def main():
    connection = await aurora_dsql_asyncpg.connect(host="{cluster}.{ZONE}", user="admin")
    print(await connection.fetchval("SELECT 42"), "/kept" in sys.path)
asyncio.run(main())
print(socket.getaddrinfo("a.dsql.eu-west-1.on.aws", 1)[0][4][0])
"""
    assert run_with_variables(service, sys.executable, "-c", program).split() == ["42", "True", PUBLIC]


def test_the_variables_lead_node_to_any_region(service: Service) -> None:
    node = shutil.which("node") or pytest.skip("needs Node.js")
    program = "s = net.Socket().connect(5432, 'a.dsql.eu-west-1.on.aws', () => { console.log(s.remotePort); s.end() })"
    assert run_with_variables(service, node, "-e", program) == str(service.pg_port)


@pytest.mark.slow
def test_clusters_read_only_the_extensions_of_the_operator(tmp_path: Path) -> None:
    (directory := tmp_path / "extensions").mkdir()
    for place, name in (directory, "offered"), (tmp_path, "hidden"):
        (place / f"{name}.control").write_text("default_version = 1")
        (place / f"{name}--1.sql").write_text("CREATE TABLE installed ()")
    (config := tmp_path / "service.toml").write_text(f"cluster_settings.extension_directory = '{directory}'")
    service = Service(tmp_path, profile="postgres")
    service.flags = ("--config", str(config))
    with service, service.connect(service.create()) as one, service.connect(service.create()) as two:
        one.execute("CREATE EXTENSION offered; TABLE installed")
        for statement, sqlstate in (
            ("TABLE installed", "42P01"),
            ("CREATE EXTENSION hidden", "0A000"),
            ('CREATE EXTENSION "../hidden"', "22023"),
            ("CREATE EXTENSION offered VERSION '/../../hidden'", "22023"),
            ("SELECT pg_extension_update_paths('../hidden')", "22023"),
            ("SET extension_directory = '/'", "42704"),
        ):
            with pytest.raises(psycopg.Error) as raised:
                two.execute(statement)
            assert raised.value.sqlstate == sqlstate, statement
