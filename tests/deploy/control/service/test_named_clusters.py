"""A cluster's URL works without further setup, and only for those who may have it.

Method: `boreal cluster` and psycopg against one service with the default profile and an operator's certificate.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
import ssl
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import urlsplit

import psycopg
import pytest

from deploy.control.service.client import ServiceClient, ServiceError
from deploy.control.service.router import ClientConnection, Router
from deploy.control.service.settings import ServiceSettings
from deploy.server.certificates import ensure_local_tls
from frontend.http.sql_request import startup_messages
from tests.deploy.control.fleet.fleets import until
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


def test_a_password_belongs_to_one_cluster_and_is_not_stored(service: Service) -> None:
    run = partial(cluster_command, service.directory)
    old = run("create", "shop")
    assert run("url", "shop") == old
    assert "already exists" in run("create", "shop", status=1)
    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="--new-password"):
        query(old, "ALTER ROLE postgres PASSWORD NULL")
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
