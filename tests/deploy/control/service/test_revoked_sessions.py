"""Every kind of session shows its principal, and ends after a revocation or a Deny. Other sessions continue.

Method: real clients of one service, whose nodes pause after 50 ms. A client only waits for the server to close.
"""

from __future__ import annotations

import asyncio
import json
import select
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any

import aiohttp
import psycopg
import pytest

from frontend.http.sql_request import startup_messages
from frontend.wire.auth.access_keys import AccessKey, AccessKeys, Trust
from frontend.wire.auth.sigv4 import create_token
from loadtest.service import ZONE, Service, wait_until
from tests.deploy.control.service.aws import cluster_command, denying
from tests.deploy.control.service.test_moved_sessions import restart

pytestmark = [pytest.mark.release, pytest.mark.timeout(600)]
ENDLESS = "SELECT count(*) FROM generate_series(1, 1000000) a, generate_series(1, 1000000) b WHERE a + b = 0"


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    with Service(tmp_path_factory.mktemp("revoked"), profile="postgres", idle_seconds=0.05) as running:
        yield running
    assert "Traceback" not in running.log.read_text()


def keys_of(service: Service) -> AccessKeys:
    return AccessKeys(service.data / "access-keys.json")


def token_of(key: AccessKey, cluster: str) -> str:
    return create_token(key.id, key.secret, "us-east-1", f"{cluster}.{ZONE}", "DbConnectAdmin")


def wait_for_revocation(session: psycopg.Connection[Any]) -> None:
    """Read, without sending anything, until the server has closed the session with 28000."""
    raw, sqlstates = session.pgconn, []
    session.add_notice_handler(lambda notice: sqlstates.append(notice.sqlstate))  # for an error while it is idle
    while not sqlstates:
        select.select([raw.socket], [], [])
        raw.consume_input()
        if not raw.is_busy() and (result := raw.get_result()) is not None:
            sqlstates.append(psycopg.errors.error_from_result(result).sqlstate)
    session.close()
    assert sqlstates == ["28000"]


@pytest.mark.parametrize("cause", ["key", "role", "policy"])
def test_every_kind_of_session_ends(service: Service, cause: str) -> None:
    trust = Trust("https://issuer.example", "boreal", ("*",)) if cause == "role" else None
    cluster, key = service.create(), keys_of(service).create("role/leaver", trust=trust)
    signer = key.new_session("workload", 900) if trust else key
    token, url = token_of(signer, cluster), f"https://127.0.0.1:{service.pg_port}"
    tls = {"ssl": ssl.create_default_context(cafile=service.variables["DSQL_PGSSLROOTCERT"])}
    tls["server_hostname"] = f"{cluster}.{ZONE}"

    async def websocket(client: aiohttp.ClientSession, url: str, **options: Any) -> bytes:
        async with client.ws_connect(url, **options) as socket:
            await socket.send_bytes(b"".join(startup_messages({"user": "admin", "database": "postgres"}, token)))
            return b"".join([frame.data async for frame in socket])

    async def post(client: aiohttp.ClientSession) -> bytes:
        headers = {"Neon-Connection-String": "postgresql://admin@host/postgres", "Authorization": f"Bearer {token}"}
        async with client.post(f"{url}/sql", json={"query": "SELECT pg_sleep(500)"}, headers=headers, **tls) as reply:
            return await reply.read()

    def revoke() -> float:
        shown = "SELECT FROM sys.sessions WHERE principal = %s"
        wait_until(lambda: other.execute(shown, [key.principal]).rowcount == len(sessions) + 3)
        if cause != "policy":
            keys_of(service).revoke(key.id)
        else:
            statement = json.loads(denying("DbConnectAdmin"))["Statement"] | {"Principal": {"AWS": key.principal}}
            service.api.put_cluster_policy(identifier=cluster, policy=json.dumps({"Statement": statement}))
        return time.monotonic()

    async def run() -> list[Any]:
        async with aiohttp.ClientSession() as client:
            console = websocket(client, f"http://127.0.0.1:{service.api_port}/console/sql/{cluster}")
            clients = console, websocket(client, f"{url}/v2", **tls), post(client)
            return await asyncio.gather(asyncio.to_thread(revoke), *clients)

    with service.connect(cluster) as other, ExitStack() as stack:

        def connect(**options: Any) -> psycopg.Connection[Any]:
            return stack.enter_context(closing(service.connect(cluster, password=token, **options)))

        moved = connect()
        for _ in range(2):
            restart(service, cluster)
            assert moved.execute("SELECT system_user").fetchone() == (f"iam:{key.principal}",)
        sessions = [moved, connect(), connect(), connect(replication="database")]
        sessions.append(connect(sslsni=0, options=f"-c amzn-cluster-id={cluster}"))
        sessions[1].execute("BEGIN; CREATE TABLE uncommitted ()")
        sessions[2].pgconn.send_query(ENDLESS.encode())
        revoked_at, *replies = asyncio.run(run())
        assert [b"28000" in each for each in replies] == [True] * 3
        for each in sessions:
            wait_for_revocation(each)
        print(f"8 sessions ended within {time.monotonic() - revoked_at:.1f} s of the change of the {cause}")
        other.execute("CREATE TABLE uncommitted ()")


def test_a_paused_session_ends(service: Service) -> None:
    cluster, key = service.create(), keys_of(service).create("sleeper")
    with service.connect(cluster, password=token_of(key, cluster)) as session, service.connect(cluster) as other:
        time.sleep(3)
        keys_of(service).revoke(key.id)
        revoked_at = time.monotonic()
        wait_for_revocation(session)
        print(f"a paused session ended after {time.monotonic() - revoked_at:.1f} s")
        other.execute("SELECT")


def test_password_sessions_end_with_their_url_or_a_deny_but_not_with_alter_role(service: Service) -> None:
    made = json.loads(cluster_command(service.data, "create", "shop", "--json"))
    with psycopg.connect(made["url"], autocommit=True) as owner:
        owner.execute("CREATE ROLE app LOGIN PASSWORD 'old'")
        with service.connect(made["identifier"], user="app", password="old") as app:
            owner.execute("ALTER ROLE app NOLOGIN PASSWORD 'new'")
            cluster_command(service.data, "url", "shop", "--new-password")
            wait_for_revocation(owner)
            app.execute("SELECT")
            service.api.put_cluster_policy(identifier=made["identifier"], policy=denying("DbConnect"))
            wait_for_revocation(app)
