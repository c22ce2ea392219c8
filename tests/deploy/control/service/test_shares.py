"""Goal: until a login the source address pays for shared resources, and afterward the account.

Method: one account or a client without credentials takes all that it can, and another account must still be served.
The arithmetic runs in this process, and the rest against a real service. `test_saturation.py` covers every operation.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import itertools
import json
import logging
import os
import random
import shutil
import socket
import sys
import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import psycopg
import pytest
from botocore.exceptions import ClientError

from deploy.control import machine
from deploy.control.fleet.admission import HostAdmission
from deploy.control.service import accounts as accounts_module
from deploy.control.service.accounts import QUOTAS, Quotas
from deploy.control.service.api import serve_api
from deploy.control.service.background_commands import read_outcome
from deploy.control.service.backup_shares import BackupShares
from deploy.control.service.clusters import Cluster
from deploy.control.service.model import ApiError
from deploy.control.service.proxy_slots import ProxySlots
from deploy.control.service.recovery_points import POINTS, RecoveryPoint
from deploy.control.service.router import COUNT_MAX
from deploy.control.service.settings import ServiceSettings
from deploy.server import logs
from deploy.server.backup.target import BackupError
from deploy.server.node.file_limits import descriptor_limit
from frontend.access import audit
from frontend.errors import SqlError
from frontend.wire.auth.access_keys import AccessKey, AccessKeys
from frontend.wire.auth.policies import parse_policy
from journal import allowances, system
from journal.frames import write_frame
from journal.raft.free_space import UNLIMITED
from tests.cluster.test_faults import small_disk
from tests.deploy.control.fleet.fleets import EAST, Fleet, until
from tests.deploy.control.service.aws import Service, fetch, refused
from tests.deploy.control.service.test_accounts import accounts_of, command, connect, failure
from tests.deploy.control.service.test_backups import ROLE, back_up, backup_client
from tests.deploy.control.service.test_hostile import client_context

MALFORMED_HEADERS = (
    b"Host: [x",
    b"Host: x\r\nOrigin: http://[x",
    b"Host: \xff",
    b"Host: x\r\nAuthorization: Basic \xff",
)
WRONG_SIGNATURE = (
    b"\r\nX-Amz-Date: 20270101T000000Z\r\nAuthorization: AWS4-HMAC-SHA256 "
    b"Credential=KEY/20270101/us-east-1/dsql/aws4_request, SignedHeaders=host;x-amz-date, Signature=" + b"0" * 64
)


def test_only_logins_count_against_an_account(tmp_path: Path) -> None:
    async def run() -> None:
        accounts, slots, evicted = accounts_of(tmp_path, "ab"), ProxySlots("proxies", 8, ""), list[str]()
        with contextlib.ExitStack() as stack:

            def enter(address: str) -> Any:
                return stack.enter_context(slots.holding(accounts, "a", address, partial(evicted.append, address)))

            owners = [enter("10.0.0.1") for _ in range(2)]
            for _ in range(20):
                enter("10.0.0.2")
            assert evicted == ["10.0.0.2"] * 14
            for log_in in (*owners, enter("10.0.0.1"), enter("10.0.0.1")):
                log_in()
            with pytest.raises(SqlError, match="the account has too many proxies"):
                enter("10.0.0.1")
        with slots.holding(accounts, "a", "10.0.0.1", Mock()) as log_in:
            log_in()

    asyncio.run(run())


def test_accounts_alternate_in_the_thread(tmp_path: Path) -> None:
    async def run() -> str:
        accounts, order = accounts_of(tmp_path, "ab"), list[str]()
        all_queued = threading.Event()  # Work that has ended before its caller awaits it lets no other call start.

        def work(name: str) -> None:
            all_queued.wait()
            order.append(name)

        calls = asyncio.gather(*[accounts.compute(name, partial(work, name)) for name in "aaaabb"])
        asyncio.get_running_loop().call_soon(all_queued.set)
        await calls
        return "".join(order)

    assert asyncio.run(run()).startswith("ab")


@pytest.mark.parametrize("place", ["thread", "event loop"])
def test_cpu_time_throttles_only_its_account(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, place: str) -> None:
    monkeypatch.setattr(accounts_module, "CPU_SECONDS_PER_CALL", 1e-9)

    def spin() -> None:
        end = time.thread_time() + 0.01
        while time.thread_time() < end:
            pass

    async def on_loop() -> None:
        await asyncio.sleep(0)
        spin()

    async def run() -> None:
        accounts = accounts_of(tmp_path, "ab")
        await (accounts.compute("a", spin) if place == "thread" else accounts.metered(lambda: "a", on_loop()))
        with pytest.raises(ApiError, match="account a have used too much CPU time"), accounts.calling("a", 8):
            pass
        with accounts.calling("b", 8):
            await accounts.take_turn("b")

    asyncio.run(run())


@pytest.mark.parametrize("authorization", [b"", WRONG_SIGNATURE], ids=["unsigned", "wrongly signed"])
def test_an_address_pays_for_unauthenticated_calls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, authorization: bytes
) -> None:
    """With so small a share, the first call exhausts its address for longer than any call waits."""
    monkeypatch.setattr(accounts_module, "ADDRESS_CPU_SHARE", 1e-9)
    settings = ServiceSettings(data_directory=str(tmp_path))
    key = AccessKeys(settings.access_keys_file).create("tester")
    headers = b"Host: localhost" + authorization.replace(b"KEY", key.id.encode())

    async def run(server: socket.socket) -> list[int]:
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        send = partial(http_status, Mock(addresses=Mock(api_url=url)), "/cluster", headers, b"")
        calls, nodes = Mock(regions=[settings.region]), Mock(accounts=accounts_of(tmp_path, "a"))
        async with serve_api(settings, calls, nodes, [server], Mock()):
            return [await asyncio.to_thread(send, f"127.0.0.{number}") for number in (2, 2, 3)]

    with socket.create_server(("127.0.0.1", 0)) as server:
        assert asyncio.run(run(server)) == [403, 429, 403]


def test_an_address_waits_before_it_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    used_seconds = (accounts_module.CALLS_BURST_SECONDS + 3) * accounts_module.ADDRESS_CPU_SHARE
    monkeypatch.setattr(machine.current, "cpu_seconds", Mock(side_effect=[0, used_seconds] * 2))
    monkeypatch.setattr(machine.current, "monotonic", lambda: 1.0)
    monkeypatch.setattr(allowances, "time", Mock(monotonic=lambda: 1.0))
    monkeypatch.setattr(asyncio, "sleep", sleep := AsyncMock())

    async def run() -> None:
        accounts = accounts_of(tmp_path, "ab")
        await accounts.metered(lambda: None, AsyncMock()(), "2001:db8::1")
        await accounts.metered(lambda: "a", AsyncMock()(), "10.0.0.1")
        for address in ("2001:db8::2", "10.0.0.1"):
            await accounts.wait_for_address(address)

    asyncio.run(run())
    sleep.assert_awaited_once_with(pytest.approx(3))


def point(size_bytes: int) -> RecoveryPoint:
    source = Cluster(identifier="b", account="b")
    return RecoveryPoint(identifier="", key="b", sources=(source,), folder="", created_at=0, byte_count=size_bytes)


def shares_of(directory: Path, target: str, tables: dict[Any, Any], names: str = "ab") -> BackupShares:
    accounts = accounts_of(directory, names)
    accounts.read = Mock(side_effect=lambda table: tables.get(table, {}))
    return BackupShares(ServiceSettings(data_directory=str(directory), backup_target=target), accounts, Mock())


def test_an_archive_in_a_bucket_has_a_default_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: (100 << 20, 0, 100 << 20))
    tables: dict[Any, Any] = {POINTS: {"": point(201 << 20)}}
    shares = shares_of(tmp_path, "s3://bucket", tables)
    shares.update(shares.read_free_bytes())
    assert (shares.room_bytes("a"), shares.room_bytes("b")) == (200 << 20, -1 << 20)
    assert (shares.needs_current_count("a"), shares.needs_current_count("b")) == (False, True)
    assert shares.warnings() == ["account b has 201 of 200 MB in backup_target, so its clusters refuse new rows"]

    tables[QUOTAS] = {"b": Quotas(bytes=20 << 20)}
    assert shares.limit_bytes("b") == 320 << 20
    assert shares_of(tmp_path, "s3://bucket", tables, "b").limit_bytes("b") == UNLIMITED
    assert shares_of(tmp_path, "", tables).limit_bytes("b") == UNLIMITED


def test_uploads_stop_before_they_take_the_room_of_others(tmp_path: Path) -> None:
    shares = shares_of(tmp_path, str(tmp_path), {POINTS: {"": point(17 << 20)}})
    shares.update(15 << 20)
    assert shares.room_bytes("b") < 0
    shares.require_room("b")
    shares.update(1 << 20)
    with pytest.raises(BackupError, match="other accounts need the rest"):
        shares.require_room("b")
    shares.require_room("a")


def test_a_directory_target_is_shared_by_default(tmp_path: Path) -> None:
    tables = {POINTS: {"": point(10 << 20)}}
    shares = shares_of(tmp_path, str(tmp_path), tables)
    assert shares.read_free_bytes() == pytest.approx(shutil.disk_usage(tmp_path).free, rel=0.5)
    shares.update(22 << 20)
    assert (shares.room_bytes("a"), shares.room_bytes("b")) == (16 << 20, 6 << 20)
    assert not shares.refusal(point(2 << 20), tables[POINTS].values())
    assert f"may take {12 << 20}" in shares.refusal(point(3 << 20), tables[POINTS].values())
    assert not shares.warnings()


def test_the_log_has_one_line_per_record_and_a_limit_per_payer() -> None:
    output, logger = io.StringIO(), logging.Logger("a")
    logger.addHandler(handler := logs.LimitedHandler(output, "this process"))
    handler.setFormatter(logs.TextFormatter())
    forged = "x\nforged \x1b[2J\x9b\u2028"
    logger.error("%s", forged, exc_info=ValueError(forged))
    assert output.getvalue().splitlines() == [each + r"x\nforged \x1b[2J\x9b\u2028" for each in ("", "ValueError: ")]
    payers: list[dict[str, Any]] = [{"address": "10.0.0.1"}, {"facts": {"cluster": "b"}}]
    for payer in payers:
        while f"omitting records of {'address' if 'address' in payer else 'cluster'}" not in output.getvalue():
            logger.info("x" * 10_000, extra=payer)
        logger.info("omitted", extra=payer)
    for payer in ({"address": "10.0.0.2"}, {"facts": {"cluster": "a"}}, {}):
        logger.info("kept", extra=payer)
    assert output.getvalue().endswith("bytes per second\nkept\nkept\nkept\n")
    assert "\nomitted\n" not in output.getvalue()


def test_a_deeply_nested_join_request_is_dropped() -> None:
    async def run() -> None:
        (reader, writer), (_, sender) = [await asyncio.open_connection(sock=each) for each in socket.socketpair()]
        with contextlib.closing(sender):
            write_frame(sender, b"\x81\xa1x" + b"\x91" * 4000 + b"\xc0")
            await HostAdmission.serve_join(Mock(), Mock(wraps=reader), writer)
        assert writer.is_closing()

    asyncio.run(run())


def start_login(address: tuple[str, int], identifier: str, server_name: str | None = None) -> socket.socket:
    """Send a startup packet from another address than the owner's, and wait for the answer or an eviction."""
    plain = socket.create_connection(address, source_address=("127.0.0.2", 0))
    with contextlib.suppress(OSError):
        plain.sendall((8).to_bytes(4) + (80877103).to_bytes(4))
        plain.recv(1)
        client = client_context().wrap_socket(plain, server_hostname=server_name)
        body = b"\0\3\0\0user\0postgres%b\0\0" % (b"" if server_name else b"." + identifier.encode())
        client.sendall((len(body) + 4).to_bytes(4) + body)
        client.recv(1)
        return client
    return plain


def http_status(service: Service, path: str, headers: bytes, body: bytes = b"", source: str = "127.0.0.2") -> int:
    """Send a GET, or a POST if there is a body, by default from another address than that of the accounts."""
    port = int(service.addresses.api_url.rpartition(":")[2])
    request = b"POST" if body else b"GET", path.encode(), len(body), headers, body
    with socket.create_connection(("127.0.0.1", port), source_address=(source, 0)) as client:
        client.sendall(b"%b %b HTTP/1.1\r\nContent-Length: %d\r\n%b\r\n\r\n%b" % request)
        return int(client.recv(12).split()[1])


def large_policy() -> str:
    """Return a policy that the parser's cache does not have, with a thousand patterns for the last known action."""
    patterns = itertools.product(*[(each, "?") for each in "injecterror"])
    actions = ["dsql:" + "".join(each) for each in itertools.islice(patterns, 1040)]
    statement = {"Sid": os.urandom(8).hex(), "Effect": "Allow", "Principal": "*", "Action": actions, "Resource": "*"}
    return json.dumps({"Statement": statement}, separators=(",", ":"))


def costly_stack(parameter_count: int = 50, alternative_count: int = 8) -> dict[str, Any]:
    """Return the members of a CreateStack with slow patterns. By default they take ten seconds to match."""
    pattern = "|".join([*(f"[ab]*a[ab]{{{990 - number}}}" for number in range(alternative_count)), ".*"])
    declared = {f"P{number}": {"Type": "String", "AllowedPattern": pattern} for number in range(parameter_count)}
    text = "".join(random.Random(0).choices("ab", k=4096))
    return {
        "TemplateBody": json.dumps({"Parameters": declared, "Resources": {"C": {"Type": "AWS::DSQL::Cluster"}}}),
        "Parameters": [{"ParameterKey": name, "ParameterValue": text} for name in declared],
    }


@pytest.fixture(scope="module")
def log(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("shares") / "log"


@pytest.fixture(scope="module")
def service(log: Path) -> Iterator[Service]:
    settings = {"log_level": "info", "profile": "postgres", "backup_target": log.with_name("target")}
    (config := log.with_name("config.toml")).write_text(
        "[cluster_settings]\nauthentication_seconds = 600\naudit_log = true\n"
    )
    with (
        log.open("ab") as file,
        Service(log.parent, "--config", str(config), stderr=file, **settings) as started,
    ):
        yield started


def new_cluster(service: Service, digit: str) -> tuple[AccessKey, dict[str, Any]]:
    key = service.new_key(account=digit * 12)
    return key, service.client(key).create_cluster()


@pytest.mark.slow
def test_unauthenticated_clients_do_not_lock_an_account_out(service: Service) -> None:
    key, address = service.new_key(account="1" * 12), ("127.0.0.1", service.addresses.pg_port)
    names = [service.call("CreateNamedCluster", key, name=f"c{number}")["identifier"] for number in range(3)]
    url = service.call("GetClusterUrl", key, name="c0")["url"]
    command(service, f"fleet quota {key.account} share_percent=1")
    with contextlib.ExitStack() as stack:
        for number in range(COUNT_MAX // 2 // 100 + 2):
            stack.enter_context(start_login(address, names[number % 3]))
        assert fetch(url, "SELECT 1", sslmode="require") == [(1,)]

        # Two of the clusters are awake without a login, unless they have gone to sleep by now.
        command(service, f"fleet quota {key.account} awake_clusters=2")
        connect(service, key, service.client(key).create_cluster()).close()


@pytest.mark.release
def test_unauthenticated_clients_leave_a_fleet_its_proxies(tmp_path: Path) -> None:
    with Fleet(tmp_path, *[EAST] * 4, profile="postgres") as fleet, contextlib.ExitStack() as stack:
        key = fleet.services[0].new_key(account="1" * 12)
        until(lambda: all(key in each.keys.all() for each in fleet.services.values()))
        cluster = fleet.services[0].client(key).create_cluster()
        [outsider] = [fleet.services[each] for each in fleet.services.keys() - fleet.hosts_of(cluster["identifier"])]
        command(outsider, f"fleet quota {key.account} share_percent=1")
        until(
            lambda: all('"share_percent": 1' in command(each, "fleet quota --json") for each in fleet.services.values())
        )
        until(lambda: not failure(lambda: connect(outsider, key, cluster).close()))
        system.raise_file_limit()
        for _ in range(descriptor_limit() // 8 // 100 + 2):
            stack.enter_context(start_login(("127.0.0.1", outsider.addresses.pg_port), "", cluster["endpoint"]))
        stack.enter_context(connect(outsider, key, cluster))

        # Sessions do count.
        until(lambda: "proxied connections" in failure(lambda: stack.enter_context(connect(outsider, key, cluster))))


@pytest.mark.slow
def test_backups_count_against_their_account(service: Service) -> None:
    key, cluster = new_cluster(service, "2")
    command(service, f"fleet quota {key.account} bytes=4MB")

    def used_bytes() -> int:
        return int(
            json.loads(command(service, f"fleet quota {key.account} --json"))[key.account]["use"]["backup_bytes"]
        )

    def billed_bytes() -> int:
        lines = service.call("GetBill", key)["clusters"]
        return sum(each["stored_bytes"] for each in lines if each["cluster"].startswith("(backups)"))

    with connect(service, key, cluster) as session:
        session.execute("CREATE TABLE t (v bytea)")
        for _ in range(35):
            session.execute("INSERT INTO t VALUES (%b)", [os.urandom(100_000)])
        until(lambda: billed_bytes() > 3_000_000 and used_bytes() > 3_000_000)  # the continuous archive
        until(lambda: service.call("GetBill", key)["accounts"][0]["stored_bytes"] - billed_bytes() > 3_400_000)
        client = backup_client(service, key)
        request = {"BackupVaultName": "mine", "ResourceArn": cluster["arn"], "IamRoleArn": ROLE}
        with pytest.raises(ClientError, match="LimitExceededException.*may take 16"):
            [client.start_backup_job(**request) for _ in range(5)]

        command(service, f"fleet quota {key.account} bytes=default backup_bytes=1MB")
        until(lambda: "storage quota" in failure(lambda: session.execute("INSERT INTO t VALUES ('')")))
    assert f"account {key.account} has" in (status := command(service, "status"))
    assert "its clusters refuse new rows" in status
    other, own = new_cluster(service, "3")
    back_up(backup_client(service, other), own)


@pytest.mark.release
def test_the_status_of_one_host_names_a_failed_backup(tmp_path: Path) -> None:
    (target := tmp_path / "target").mkdir()
    with Service(tmp_path, profile="postgres", backup_target=target, backup_seconds=1) as service:
        key, cluster = new_cluster(service, "1")
        (target / cluster["identifier"]).write_text("a file in place of the folder")
        connect(service, key, cluster).close()
        until(lambda: read_outcome(service.directory / "clusters" / cluster["identifier"], "backup").error)
        until(lambda: "the backup of 1 cluster(s) has failed" in command(service, "status"))


@pytest.mark.release
def test_an_account_cannot_fill_a_directory_target_without_new_rows(tmp_path: Path) -> None:
    """Messages count as no rows, so the account's limit does not stop them."""
    target = tmp_path / "target"
    with small_disk(target, 64), Service(tmp_path, profile="postgres", backup_target=target) as service:
        (key, cluster), (other, own) = new_cluster(service, "1"), new_cluster(service, "2")

        def counted_bytes() -> int:
            return int(json.loads(command(service, "fleet quota --json"))[key.account]["use"]["backup_bytes"])

        def is_stopped() -> bool:
            return "no longer backed up" in command(service, "status")

        def emit(megabytes: int) -> None:
            for _ in range(megabytes * 2):
                session.execute("SELECT pg_logical_emit_message(true, 'p', %b)", [os.urandom(1 << 19)])

        # The test is about the rule, so it does not write faster than the host counts.
        with connect(service, key, cluster) as session:
            while not is_stopped():
                wanted_bytes = counted_bytes() + (3 << 20)
                emit(4)
                until(lambda: counted_bytes() > wanted_bytes or is_stopped())  # noqa: B023
            directory = service.directory / "clusters" / cluster["identifier"]
            until(lambda: "other accounts need the rest" in read_outcome(directory, "backup").error)
            emit(32)

            with connect(service, other, own) as neighbor:
                neighbor.execute("CREATE TABLE t (v bytea)")
                for _ in range(4):
                    neighbor.execute("INSERT INTO t VALUES (%b)", [os.urandom(1 << 19)])
                back_up(backup_client(service, other), own)
                neighbor.execute("INSERT INTO t VALUES ('')")
        assert shutil.disk_usage(target).free > 8 << 20


@pytest.mark.slow
@pytest.mark.parametrize("digit", "67", ids=["in messages", "in one statement"])
def test_a_flood_hides_no_audit_record(service: Service, log: Path, digit: str) -> None:
    key, cluster = new_cluster(service, digit)
    denied = f"SELECT '{'x' * 3000}' FROM secret"
    count = (audit.BURST_SECONDS + 5) * audit.SHARED_BYTES_PER_SECOND // 3000
    with connect(service, key, cluster) as session:
        session.execute("CREATE TABLE secret (); CREATE ROLE intruder; SET ROLE intruder")
        began = time.monotonic()
        if digit == "6":
            for _ in range(count):
                with pytest.raises(psycopg.errors.InsufficientPrivilege):
                    session.execute(denied.encode())
        else:
            attempt = f"BEGIN EXECUTE $q${denied}$q$; EXCEPTION WHEN insufficient_privilege THEN END"
            session.execute(f"DO $$ BEGIN FOR i IN 1..{count} LOOP {attempt}; END LOOP; END $$".encode())
        seconds = time.monotonic() - began
        session.execute("RESET ROLE; GRANT SELECT ON secret TO intruder")
        connect(service, key, cluster).close()

    records = [each for each in log.read_text().splitlines() if f"audit: cluster {cluster['identifier']}" in each]
    denials = [each for each in records if "permission denied for table secret" in each]
    assert len(denials) >= count  # a statement that turns out to be long starts again
    assert ("GRANT SELECT ON secret" in records[-2], "login:" in records[-1]) == (True, True)
    assert sum(map(len, denials)) < (audit.BURST_SECONDS + seconds + 1) * audit.SHARED_BYTES_PER_SECOND


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_policy_is_not_checked_on_the_event_loop(service: Service) -> None:
    """The measure is the CPU time of the same check in this process."""

    def loop_seconds() -> float:
        return int(Path(f"/proc/{service.pid}/task/{service.pid}/schedstat").read_text().split()[0]) / 1e9

    key, cluster = new_cluster(service, "8")
    client, policies = service.client(key), [large_policy() for _ in range(10)]
    began = time.thread_time()
    for policy in policies:
        parse_policy(policy)
    parse_seconds, began = time.thread_time() - began, loop_seconds()
    for policy in policies:
        client.put_cluster_policy(identifier=cluster["identifier"], policy=policy)
    assert loop_seconds() - began < parse_seconds * 0.8


@pytest.mark.slow
def test_patterns_have_a_cost_limit(service: Service) -> None:
    stacks = service.client(service.new_key(account="4" * 12), service_name="cloudformation")
    refused("ValidationError", "takes too long", stacks.create_stack, StackName="s", **costly_stack())


@pytest.mark.slow
def test_clients_neither_flood_nor_forge_the_log(service: Service, log: Path) -> None:
    key, cluster = new_cluster(service, "5")
    token, forged = service.client(key).generate_db_connect_admin_auth_token(cluster["endpoint"]), "x\nforged \x1b[2J"
    with service.connect(cluster, token) as session:
        session.execute(f'CREATE DATABASE "{forged}"'.encode())
    with service.connect(cluster, token, forged) as session:
        session.execute("SET log_min_duration_statement = 0")
        began, size_bytes = time.monotonic(), log.stat().st_size
        for _ in range(500):
            session.execute(f"SELECT '{'x' * 4000}'".encode())
        allowed_bytes = (time.monotonic() - began + logs.BURST_SECONDS + 5) * logs.BYTES_PER_SECOND
        assert log.stat().st_size - size_bytes < allowed_bytes
    for path in ("/", "/console/sql/x", "/metrics"):
        assert [http_status(service, path, each) for each in MALFORMED_HEADERS] == [400] * len(MALFORMED_HEADERS)
    text = log.read_text()
    assert r"database x\nforged \x1b[2J" in text
    assert ("\nforged" in text, "\x1b" in text, "Traceback" in text) == (False, False, False)
