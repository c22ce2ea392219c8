"""Hostile clients, races and a full disk neither hurt other clients nor lose anything.

Method: the service's parts run in this process, so that the tests can choose the order of the steps. Tests that need
a whole service are in test_runtime.py and test_api.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import gzip
import select
import socket
import sqlite3
import ssl
import time
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from deploy.control.fleet.state import State
from deploy.control.service import clusters, model, router, supervisor
from deploy.control.service.api import serve_api
from deploy.control.service.channel import Status
from deploy.control.service.clusters import Cluster, ClusterStore
from deploy.control.service.operations import Caller, Operations
from deploy.control.service.server_certificates import ServerCertificates
from deploy.control.service.settings import ServiceSettings
from frontend.offload.channel import PICKLE, Channel
from frontend.wire.auth.access_keys import AccessKey, AccessKeys
from frontend.wire.auth.sigv4 import sign_request
from tests.deploy.control.fleet.one_host import one_host
from tests.deploy.control.machines import using_processes
from tests.deploy.control.service.aws import certificates_of

NAME = "a" * 26
CLUSTER = Cluster(identifier=NAME, account="0" * 12, deletion_protection=False, recovery_days=1)
ADMIN = Caller(
    AccessKey("id", "secret", f"arn:aws:iam::{'0' * 12}:user/admin", ("dsql:*",), 0), "127.0.0.1", "us-east-1"
)


def clone_request() -> model.CreateCluster:
    target = model.PointInTimeTarget(time.time() - 1)
    return model.CreateCluster(source=model.ClusterSource(model.PointInTimeSource(NAME, target)))


def test_a_clone_is_no_way_around_a_policy(tmp_path: Path) -> None:
    async def clone_under(denied: str) -> dict[str, Any]:
        settings = ServiceSettings(data_directory=str(tmp_path))
        store = ClusterStore(settings)
        policy = f'{{"Statement": {{"Effect": "Deny", "Principal": "*", "Action": {denied}, "Resource": "*"}}}}'
        await store.save(replace(CLUSTER, policy=policy))
        return await Operations(settings, store).call(clone_request(), ADMIN)

    with pytest.raises(model.ApiError, match="not authorized to perform: dsql:DeleteClusterPolicy"):
        asyncio.run(clone_under('["dsql:DbConnect*", "dsql:*ClusterPolicy"]'))
    assert asyncio.run(clone_under('"dsql:DbConnect*"'))["status"] == "CREATING"


def test_a_clone_that_waits_for_its_peers_is_no_way_around_a_later_policy(tmp_path: Path) -> None:
    async def peer_under(denied: str) -> None:
        settings = ServiceSettings(data_directory=str(tmp_path), fleet_host="127.0.0.1")
        store = ClusterStore(settings)
        await store.save(CLUSTER)
        operations, wanted = Operations(settings, store), model.MultiRegionProperties("us-west-2")
        source = model.ClusterSource(model.PointInTimeSource(NAME))
        branch = await operations.call(model.CreateCluster(wanted, source=source), ADMIN)
        peer = await operations.call(model.CreateCluster(wanted), ADMIN)
        policy = f'{{"Statement": {{"Effect": "Deny", "Principal": "*", "Action": "{denied}", "Resource": "*"}}}}'
        await store.save(replace(CLUSTER, policy=policy))
        for one, other in ((branch, peer), (peer, branch)):
            request = model.UpdateCluster(one["identifier"], replace(wanted, clusters=(other["arn"],)))
            with pytest.raises(model.ApiError, match=f"not authorized to perform: {denied}"):
                await operations.call(request, ADMIN)

    for action in ("dsql:CreateClusterFromSource", "dsql:DeleteClusterPolicy"):
        asyncio.run(peer_under(action))


def test_a_repeated_creation_is_no_way_around_a_later_policy(tmp_path: Path) -> None:
    async def repeat() -> None:
        settings = ServiceSettings(data_directory=str(tmp_path))
        store = ClusterStore(settings)
        operations, request = Operations(settings, store), model.CreateCluster(tags={"a": ""}, client_token="1")
        first = await operations.call(request, ADMIN)
        policy = '{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "dsql:*", "Resource": "*"}}'
        await store.save(replace(*store.all(), policy=policy, tags={"later": "secret"}))
        assert (await operations.call(request, ADMIN))["tags"] == first["tags"]

    asyncio.run(repeat())


def test_a_source_is_not_deleted_while_its_clone_is_being_recorded(tmp_path: Path) -> None:
    async def race() -> None:
        async with one_host(ServiceSettings(data_directory=str(tmp_path))) as (control, registry, _):
            await control.transact(lambda: registry.save(replace(CLUSTER, region=ADMIN.region)))
            calls = (registry.call(each, ADMIN) for each in (clone_request(), model.DeleteCluster(NAME)))
            created, deleted = await asyncio.gather(*calls, return_exceptions=True)
        assert isinstance(created, dict)
        assert "still CREATING" in str(deleted)

    asyncio.run(race())


def test_a_cluster_can_be_deleted_when_the_disk_is_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def used_bytes() -> int:
        return sum(path.stat().st_blocks * 512 for path in tmp_path.rglob("*"))

    async def delete() -> None:
        async with one_host(ServiceSettings(data_directory=str(tmp_path))) as (control, registry, store):
            protected = replace(CLUSTER, deletion_protection=True, region=ADMIN.region)
            await control.transact(lambda: registry.save(protected))
            await store.save(protected)
            capacity, write_record, write_state = used_bytes(), clusters._write, State._write

            def write_record_if_it_fits(directory: Path, cluster: Cluster, *, with_policy: bool) -> None:
                if used_bytes() >= capacity:
                    raise OSError(errno.ENOSPC, "No space left on device")
                write_record(directory, cluster, with_policy=with_policy)

            def write_state_if_it_fits(*arguments: Any) -> None:
                if used_bytes() >= capacity:
                    error = sqlite3.OperationalError("database or disk is full")
                    error.sqlite_errorcode = sqlite3.SQLITE_FULL
                    raise error
                write_state(*arguments)

            monkeypatch.setattr(clusters, "_write", write_record_if_it_fits)
            monkeypatch.setattr(State, "_write", write_state_if_it_fits)
            with pytest.raises(model.ApiError, match="disk is full"):
                await registry.call(model.UpdateCluster(NAME, recovery_period_in_days=2), ADMIN)
            with pytest.raises(OSError, match="No space"):
                await store.save(protected)
            assert not control.is_outdated  # the host goes on serving its clients

            await registry.call(model.UpdateCluster(NAME, deletion_protection_enabled=False), ADMIN)
            capacity = used_bytes()  # the running clusters have taken what was left
            await store.save(CLUSTER)
            capacity = used_bytes()
            assert (await registry.call(model.DeleteCluster(NAME), ADMIN))["status"] == "DELETING"
            await store.erase(NAME)
        assert used_bytes() >= clusters.RESERVE_BYTES

    asyncio.run(delete())


async def attack_router(directory: Path, attack: Any) -> None:
    """Call `attack(address)` in a thread, against a router whose only cluster is ready but takes no clients."""
    settings = ServiceSettings(data_directory=str(directory), wake_seconds_max=600)
    store, files = ClusterStore(settings), certificates_of(settings)
    await store.save(CLUSTER)
    channel, theirs = Channel.pair(PICKLE)
    channel.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
    Channel(theirs, PICKLE).offer(Status(None, 0))
    processes = supervisor.Supervisor(settings, store)
    routing = router.Router(settings, processes, ServerCertificates(settings, files))
    starting = using_processes(Mock(start_node=lambda _: channel))
    with starting, theirs, channel.socket, socket.create_server(("127.0.0.1", 0)) as listening:
        listening.setblocking(False)
        task = asyncio.create_task(routing.run([listening]))
        async with processes.awake(NAME):
            await asyncio.to_thread(attack, listening.getsockname())
        task.cancel()


def client_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def test_input_after_the_end_of_tls_is_limited(tmp_path: Path) -> None:
    """TLS reads nothing after close_notify, so all that follows would pile up in its buffer."""

    def attack(address: tuple[str, int]) -> None:
        with socket.create_connection(address) as plain:
            with client_context().wrap_socket(plain.dup(), server_hostname="unknown") as client:
                client.setblocking(False)
                with contextlib.suppress(ssl.SSLWantReadError):
                    client.unwrap()
            plain.setblocking(True)
            with pytest.raises(ConnectionError):
                plain.sendall(bytes(32 << 20))

    asyncio.run(attack_router(tmp_path, attack))


def test_clients_that_wait_for_a_busy_cluster_displace_only_each_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(router, "COUNT_MAX", 50)

    def attack(address: tuple[str, int]) -> None:
        outgoing = ssl.MemoryBIO()
        with contextlib.suppress(ssl.SSLWantReadError):
            client_context().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=NAME).do_handshake()
        hello = outgoing.read()
        with contextlib.ExitStack() as stack:
            clients = []
            for _ in range(80):
                clients.append(stack.enter_context(socket.create_connection(address)))
                clients[-1].sendall(hello)
            select.select(clients, [], [])  # one has been refused, so all places are taken
            plain = socket.create_connection(address, source_address=("127.0.0.2", 0))
            with client_context().wrap_socket(plain, server_hostname="unknown") as other:
                other.sendall(b"\0\0\0\x09\0\3\0\0\0")
                assert b"does not exist" in other.recv(1000)

    asyncio.run(attack_router(tmp_path, attack))


def test_a_stall_of_the_service_does_not_kill_its_clusters(tmp_path: Path) -> None:
    async def stall() -> None:
        settings = ServiceSettings(data_directory=str(tmp_path))
        store, (channel, theirs) = ClusterStore(settings), Channel.pair(PICKLE)
        await store.save(CLUSTER)
        processes = supervisor.Supervisor(settings, store)
        with using_processes(Mock(start_node=lambda _: channel)), theirs, channel.socket:
            Channel(theirs, PICKLE).offer(Status(None, 0))
            async with processes.awake(NAME):
                (process,) = processes._processes.values()
                Channel(theirs, PICKLE).offer(Status(None, 0))  # this heartbeat arrives while the service is suspended
                process.kill_at = 0.0
                processes._schedule()
                assert process.phase == "serving"

    asyncio.run(stall())


def test_unauthenticated_requests_cause_no_large_work(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A compressed body is not expanded, and an evicted client causes no error in the log."""
    monkeypatch.setattr("deploy.control.service.api.CONNECTIONS_MAX", 3)
    body = gzip.compress(bytes(1 << 20))
    head = b"POST /cluster HTTP/1.1\r\nHost: x\r\nContent-Encoding: gzip\r\nContent-Length: %d\r\n\r\n" % len(body)

    async def attack() -> bytes:
        settings = ServiceSettings(data_directory=str(tmp_path))
        listening = socket.create_server(("127.0.0.1", 0))
        nodes = Mock(accounts=(store := ClusterStore(settings)).accounts)
        async with serve_api(settings, Operations(settings, store), nodes, [listening], Mock()):
            with contextlib.ExitStack() as evicted:
                for _ in range(20):
                    evicted.enter_context(socket.create_connection(listening.getsockname())).sendall(head)
                    await asyncio.sleep(0)
                await asyncio.sleep(0.1)
            reader, writer = await asyncio.open_connection(*listening.getsockname())
            writer.write(head + body)
            with contextlib.closing(writer):
                return await reader.readline()

    answer = asyncio.run(attack())
    assert (answer, caplog.text) == (b"HTTP/1.1 403 Forbidden\r\n", "")


def test_calls_that_arrive_together_take_turns_with_other_work(tmp_path: Path) -> None:
    """A large policy takes tens of milliseconds to parse, so a few hundred in one iteration would stop the router."""
    settings, iterations = ServiceSettings(data_directory=str(tmp_path)), list[int]()
    key, iteration = AccessKeys(settings.access_keys_file).create("tenant"), 0

    async def call(*_: object) -> dict[str, Any]:
        iterations.append(iteration)
        return {}

    async def attack() -> None:
        nonlocal iteration
        listening = socket.create_server(("127.0.0.1", 0))
        headers = sign_request(key.id, key.secret, settings.region, "POST", "http://x/cluster", b"{}")
        head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        nodes = Mock(accounts=ClusterStore(settings).accounts)
        async with serve_api(settings, Mock(regions=[], call=call), nodes, [listening], Mock()):
            with contextlib.ExitStack() as stack:
                clients = [stack.enter_context(socket.create_connection(listening.getsockname())) for _ in range(10)]
                for part in (f"POST /cluster HTTP/1.1\r\nContent-Length: 2\r\n{head}\r\n{{", "}"):
                    await asyncio.sleep(0.1)
                    for client in clients:
                        client.sendall(part.encode())
                while len(iterations) < len(clients):
                    iteration += 1
                    await asyncio.sleep(0)

    asyncio.run(attack())
    assert len(set(iterations)) == len(iterations)


def test_other_connections_do_not_evict_a_call_in_progress(tmp_path: Path) -> None:
    settings, began, may_end = ServiceSettings(data_directory=str(tmp_path)), asyncio.Event(), asyncio.Event()
    key = AccessKeys(settings.access_keys_file).create("tenant")

    async def call(*_: object) -> dict[str, Any]:
        began.set()
        await may_end.wait()
        return {}

    async def attack() -> bytes:
        listening = socket.create_server(("127.0.0.1", 0))
        headers = sign_request(key.id, key.secret, settings.region, "POST", "http://x/cluster", b"{}")
        head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        nodes = Mock(accounts=ClusterStore(settings).accounts)

        async def write(*_: object) -> None:
            connections.pending.displace()
            with pytest.raises(model.ApiError, match="too many calls"), nodes.accounts.calling(key.account, 1):
                pytest.fail("no limit applies to a call that waits for the audit log")

        calls, audit = Mock(regions=[], call=call), Mock(write=write)
        async with serve_api(settings, calls, nodes, [listening], Mock(), audit=audit) as connections:
            reader, writer = await asyncio.open_connection(*listening.getsockname())
            writer.write(f"POST /cluster HTTP/1.1\r\nContent-Length: 2\r\n{head}\r\n{{}}".encode())
            await began.wait()
            connections.pending.displace()
            may_end.set()
            with contextlib.closing(writer):
                return await reader.readline()

    assert asyncio.run(attack()) == b"HTTP/1.1 200 OK\r\n"
