"""Removes hosts and rotates the key of real fleets, and tries each secret on a copy of a removed host's disk."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import sqlite3
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psycopg
import pytest
from botocore.exceptions import ClientError
from click.testing import CliRunner
from cryptography.fernet import InvalidToken

from deploy.control.fleet.commands import ROTATE, ROTATION_STAGE, ask
from deploy.control.fleet.host_keys import LINK, HostKey
from deploy.control.fleet.identity import read_host
from deploy.control.fleet.state import State
from deploy.control.service.fleet_keys import FleetKeys
from deploy.server.config import ConfigError
from deploy.tools.cli.main import main
from frontend.wire.auth.access_keys import AccessKeys
from journal.channel import Endpoint
from journal.configuration import Peer
from journal.runtime.host import real_environment
from tests.deploy.control.fleet.fleets import EAST, Described, Fleet, boreal, until
from tests.deploy.control.fleet.test_trust import accepts
from tests.deploy.control.service.aws import cluster_command, fetch

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]
Connect = Callable[[], psycopg.Connection[Any]]


def command(*words: object, status: int = 0) -> str:
    result = CliRunner().invoke(main, ["fleet", *map(str, words)], catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result.output.strip()


def access_of(copy: Path, fleet: Fleet, cluster: Described, urls: dict[str, str]) -> dict[str, bool]:
    """Return which of the secrets in a copy of a host's directory work. `urls` has the passwords of that time."""
    keys, own = FleetKeys.parse((copy / "fleet.key").read_text()), HostKey.read(copy)
    access_key, placement = AccessKeys(copy / "access-keys.json").all()[0], fleet.placement_of(0, cluster)
    [member] = [node for node in placement.nodes if node.host == fleet.name(0)]

    async def connect(file: Path, group: str, name: str, peer: str, server_name: str) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(file)
        endpoint = Endpoint(real_environment(), group, name, "", None, context)
        await endpoint.connect(Peer(peer, f"{server_name}@127.0.0.1", read_host(fleet.data(0)).port))
        await endpoint.close()

    def as_host(key: HostKey) -> None:
        key.write(fleet.root)
        asyncio.run(connect(fleet.root / "host.key", "fleet", LINK, LINK, LINK))

    def as_node() -> None:
        (file := fleet.root / "peer.key").write_text(own.node_credentials(placement.journal, ["node-9"], ())[1])
        asyncio.run(connect(file, placement.journal, "node-9", member.name, f"{placement.journal}-{member.number}"))

    def as_server() -> None:
        client, server = (
            ssl.create_default_context(cafile=fleet.data(0) / "tls/ca.pem"),
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
        )
        server.load_cert_chain(copy / "tls/server.key")
        if not accepts((server, client), (server, client), cluster["endpoint"]):
            raise ssl.SSLError

    def decrypt_state() -> None:
        with contextlib.closing(sqlite3.connect(fleet.data(0) / "fleet.db")) as file:
            [(body,)] = file.execute("SELECT body FROM records WHERE key = ?", [f"key/{fleet.services[0].key.id}"])
        keys.cipher().decrypt(body)

    invented = HostKey("h-invented")
    invented.certificate = own.admit(invented.certificate)
    attempts: dict[str, Callable[[], object]] = {
        "host key": lambda: as_host(own),
        "invented host": lambda: as_host(invented),
        "node certificate": as_node,
        "server certificate": as_server,
        "state's encryption": decrypt_state,
        "API": fleet.client(key=access_key).list_clusters,
        "IAM token": lambda: fleet.connect(0, cluster, key=access_key).close(),
        "password": lambda: fetch(urls["busy"], "SELECT 1"),
        "sleeping cluster's password": lambda: fetch(urls["sleeping"], "SELECT 1"),
    }
    found = dict.fromkeys(attempts, False)
    for name, attempt in attempts.items():
        with contextlib.suppress(ConnectionError, ssl.SSLError, InvalidToken, ClientError, psycopg.OperationalError):
            attempt()
            found[name] = True
    return found


@contextlib.contextmanager
def writing(clients: list[Connect], latencies: list[float]) -> Iterator[None]:
    """Commit without retries on a lasting session and on new ones of each client. Any error fails the test."""
    done = threading.Event()

    def write(connect: Connect, lasting: psycopg.Connection[Any]) -> None:
        with lasting:
            while not done.wait(0.05):
                with connect() as new:
                    for connection in (new, *[lasting] * 4):
                        began = time.monotonic()
                        with connection.transaction():
                            connection.execute("INSERT INTO t DEFAULT VALUES")
                        latencies.append(time.monotonic() - began)

    with ThreadPoolExecutor() as threads:
        writers = [threads.submit(write, each, each()) for each in clients]
        try:
            yield
            time.sleep(3)  # sessions are checked for revocations periodically
        finally:
            done.set()
        for each in writers:
            each.result()


def test_a_rotation_under_load_locks_out_a_retired_host(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 4, idle_seconds=3) as fleet:
        fleet.stop(3)  # the clusters get a member on the host that will retire
        data, copy, latencies = fleet.data(0), tmp_path / "copy", list[float]()

        def url(name: str) -> str:
            found = fleet.services[0].call("GetClusterUrl", name=name)["singleHostUrl"]
            return psycopg.conninfo.make_conninfo(found, port=fleet.services[0].addresses.pg_port)

        def clients() -> list[Connect]:
            busy, token = url("busy"), fleet.client().generate_db_connect_admin_auth_token(cluster["endpoint"])
            return [lambda: psycopg.connect(busy, autocommit=True), lambda: fleet.services[1].connect(cluster, token)]

        def exposed() -> set[str]:
            with fleet.connect(0, cluster) as connection, connection.transaction():
                return {name for name, works in access_of(copy, fleet, cluster, urls).items() if works}

        for name in ("busy", "sleeping"):
            cluster_command(data, "create", name)
        urls = {name: url(name) for name in ("busy", "sleeping")}
        [cluster] = fleet.services[0].call("GetNamedCluster", name="busy")["regions"]
        fleet.run(0, cluster, "CREATE TABLE t ()")
        fleet.start(3)
        assert "is running" in command("remove", fleet.name(2), "--data", data, status=1)
        command("drain", fleet.name(2), "--data", data)
        fleet.settle()
        shutil.copytree(fleet.data(2), copy, ignore=shutil.ignore_patterns("*.sock", "clusters"))
        assert len(everything := exposed()) == 9
        fleet.stop(2)
        until(lambda: "boreal fleet rotate" in str(fleet.status().warnings))
        ask(data, ROTATION_STAGE, True)  # waits until the hosts have applied the removal
        assert everything - exposed() == {"host key", "invented host", "node certificate"}

        with writing(clients(), latencies):
            began = time.monotonic()
            command("rotate", "--data", data)
            start_seconds = time.monotonic() - began
        assert fleet.services[0].key.id in str(fleet.status().warnings)
        key = fleet.services[0].key = fleet.services[0].keys.all()[-1]
        with psycopg.connect(urls["busy"], autocommit=True) as intruder:
            with writing(clients(), latencies):
                began = time.monotonic()
                command("rotate", "--finish", "--yes", "--data", data)
                finish_seconds = time.monotonic() - began
            with pytest.raises(psycopg.Error):
                intruder.execute("SELECT pg_sleep(600)")
        assert not exposed()
        assert not fleet.status().warnings
        assert key.secret in (data / "dsql.env").read_text()
        assert fetch(url("busy"), "SELECT count(*) FROM t") == [(len(latencies),)]
        assert fetch(url("sleeping"), "SELECT 1")
        print(
            f"start {start_seconds:.1f} s, finish {finish_seconds:.1f} s; {len(latencies)} commits, none failed, the "
            f"slowest {max(latencies):.2f} s; the copy had {len(everything)} kinds of access, and now has none"
        )

        ports = ("--pg-port", 0, "--api-port", 0)
        assert "has been removed" in boreal("serve", "--config", fleet.config(2), *ports, status=1)
        assert key.secret not in (fleet.data(2) / "access-keys.json").read_text()
        token = command("token", "--data", data)
        address, _, secret = token.split("/")
        assert "not the one" in command("join", f"{address}/{'0' * 32}/{secret}", "--config", fleet.config(2), status=1)
        command("join", token, "--config", fleet.config(2))
        assert "has been used" in command("join", token, "--config", fleet.config(2), status=1)
        fleet.launch(2)
        fleet.connect(2, cluster, key=key).close()
        assert not exposed()
        log = "".join(each.read_text() for each in tmp_path.glob("?/service/**/audit*.log"))
        for action in (
            "CreateJoinToken",
            "JoinHost",
            "DrainHost",
            "RemoveHost",
            "StartKeyRotation",
            "FinishKeyRotation",
        ):
            assert action in log


def test_a_rotation_survives_crashes_and_a_host_that_is_down(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 3, idle_seconds=1) as fleet:
        data = fleet.data(0)
        old_url, old_keys = cluster_command(data, "create", "shop"), fleet.settings(0).read_fleet_key()
        fetch(old_url, "CREATE TABLE t AS SELECT 1")
        fleet.sleep()
        fleet.kill(2)
        for finishes, stage in ((False, "overlap"), (True, "finished")):
            ask(data, ROTATE, finishes)
            fleet.power_off(0, 1)
            fleet.start(0, 1)
            until(lambda stage=stage: ask(data, ROTATION_STAGE, True) == (stage, [fleet.name(2)]))  # type: ignore[misc]
        assert fleet.name(2) in command("rotate", "--data", data)  # it misses two keys
        fleet.start(2)
        fleet.settle()
        fleet.kill(1)
        until(
            lambda: (
                "removed" in CliRunner().invoke(main, ["fleet", "remove", fleet.name(1), "--data", str(data)]).output
            )
        )
        assert fleet.settings(2).read_fleet_key() == fleet.settings(0).read_fleet_key()
        assert fetch(cluster_command(fleet.data(2), "url", "shop"), "TABLE t") == [(1,)]
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            fetch(old_url, "TABLE t")
        fleet.start(1)  # with a new key, for which its members need new certificates
        fleet.settle()

        with contextlib.closing(State(data, saved := fleet.settings(0).read_fleet_key())) as state:
            rows, expected = asyncio.run(state.rows_after(0, "", -1)), state.keys
        with contextlib.closing(State(tmp_path, old_keys)) as state, pytest.raises(ConfigError, match="from before"):
            asyncio.run(state.apply(rows))
        with contextlib.closing(State(tmp_path, saved)) as state:
            asyncio.run(state.apply(rows))
            assert state.keys == expected
