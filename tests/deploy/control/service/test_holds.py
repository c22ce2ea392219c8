"""The members of a cluster sleep and wake together, and idle sessions outlast that without blocking other clusters.

Method: supervisors in one process stand for hosts. They share a fork server and one peer port, which routes by TLS
server name. The clients are psycopg on the nodes' Unix sockets.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from msgspec.structs import replace

from deploy.control.service.clusters import Cluster, ClusterStore
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.supervisor import LATE_SECONDS, Hooks, Supervisor
from deploy.server.certificates import make_authority, make_node
from deploy.server.config import Config, MemberSetting
from tests.deploy.control.machines import real_processes
from tests.deploy.control.service.aws import certificates_of

pytestmark = pytest.mark.timeout(600)

NAMES = ("member-one", "member-two", "member-witness")
RECORD = Cluster(identifier="a", account="0" * 12)
Session = psycopg.AsyncConnection[Any]


@pytest.fixture(scope="module", autouse=True)
def processes() -> Iterator[None]:
    with real_processes():
        yield


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(100):
        while not condition():  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0.005)


async def value(session: Session, query: str) -> Any:
    return (await (await session.execute(query)).fetchall())[0][0]


class Host(Supervisor):
    """A supervisor whose clusters have the further settings `node`."""

    def __init__(self, directory: Path, node: dict[str, Any], **limits: Any) -> None:
        class Store(ClusterStore):
            def node_config(self, cluster: Cluster) -> Config:
                return super().node_config(cluster).replace(**node)

        settings = ServiceSettings(data_directory=str(directory), idle_seconds=0.05, wake_seconds_max=300, **limits)
        self.store = Store(settings)
        certificates_of(settings)
        super().__init__(settings, self.store)

    @property
    def process(self) -> Any:
        return self._clusters["a"].process if "a" in self._clusters else None

    def is_asleep(self) -> bool:
        return not self.demanded and (self.process is None or self.process.is_paused)

    async def connect(self) -> Session:
        async with self.awake("a"):
            host = f"/proc/{self.process.pid}/cwd"
            return await Session.connect(host=host, port=5432, user="admin", dbname="postgres", autocommit=True)


@contextlib.asynccontextmanager
async def three_hosts(directory: Path) -> AsyncIterator[list[Host]]:
    loop, hosts, routing = asyncio.get_running_loop(), [], []

    def spread_holds() -> None:
        for host in hosts:
            host.hold(frozenset().union(*(other.demanded for other in hosts)))

    async def route(peer: socket.socket) -> None:
        with peer, contextlib.suppress(ConnectionError):
            readable = asyncio.Event()
            loop.add_reader(peer, readable.set)
            await readable.wait()
            loop.remove_reader(peer)
            hello = peer.recv(4096, socket.MSG_PEEK)
            for name, host in zip(NAMES, hosts, strict=True):
                if name.encode() in hello:
                    await host.hand_over_peer("a", peer)

    make_authority(directory)
    with socket.create_server(("127.0.0.1", 0)) as port:
        members = tuple(
            MemberSetting(name, f"{name}@127.0.0.1", port.getsockname()[1], "witness" in name) for name in NAMES
        )
        for number, name in enumerate(NAMES, 1):
            make_node(name, [], directory, directory)
            node = {
                "members": members,
                "node_name": name,
                "node_id": number,
                "join_seconds": 100.0,
                "peer_ca_file": f"{directory}/ca.pem",
                "peer_certificate_file": f"{directory}/{name}.pem",
                "peer_key_file": f"{directory}/{name}.key",
            }
            hosts.append(host := Host(directory / name, node | ({"roles": ("journal",)} if number == 3 else {})))
            host.start(Hooks(on_demand=spread_holds))
            await host.store.save(RECORD)
        loop.add_reader(port, lambda: routing.append(asyncio.create_task(route(port.accept()[0]))))
        try:
            yield hosts
        finally:
            await asyncio.gather(*(host.close() for host in hosts))
            loop.remove_reader(port)


async def all_asleep(hosts: list[Host]) -> None:
    await until(lambda: all(host.is_asleep() for host in hosts))


def test_members_sleep_together_and_keep_an_idle_session(tmp_path: Path) -> None:
    async def check() -> None:
        async with three_hosts(tmp_path) as hosts, await hosts[0].connect() as idle:
            await idle.execute("CREATE SEQUENCE s; CREATE TEMP TABLE t AS SELECT nextval('s'); LISTEN news")
            await idle.execute("PREPARE p AS SELECT * FROM t")
            await all_asleep(hosts)
            assert [host.is_awake("a") for host in hosts] == [True, False, False]
            async with await hosts[1].connect() as other:
                assert await value(other, "SELECT nextval('s'), pg_notify('news', 'hello')") == 2
                assert [each.payload async for each in idle.notifies(timeout=100, stop_after=1)] == ["hello"]
            await all_asleep(hosts)
            assert await value(idle, "SELECT nextval('s')") == 3
            assert await value(idle, "EXECUTE p") == 1

    asyncio.run(check())


@pytest.mark.release
def test_a_member_that_was_away_or_crashed_catches_up(tmp_path: Path) -> None:
    async def check() -> None:
        async with three_hosts(tmp_path) as hosts:
            first, second, witness = hosts
            await second.remove("a")
            async with await first.connect() as session:
                await session.execute("CREATE TABLE t AS SELECT 7")
            await all_asleep(hosts)
            assert first.has_lagging_peers("a")
            await second.store.save(replace(RECORD))
            async with first.awake("a"):
                await until(lambda: second.process and second.process.phase == "serving")
                os.kill(pid := second.process.pid, signal.SIGKILL)
                await until(lambda: second.process and second.process.pid != pid and second.process.phase == "serving")
                assert not second.demanded
            await all_asleep(hosts)
            assert not first.has_lagging_peers("a")
            async with witness.awake("a"):
                await until(lambda: all(host.process and host.process.phase == "serving" for host in hosts))
            await all_asleep(hosts)
            assert not witness.has_lagging_peers("a")
            await first.remove("a")
            async with await second.connect() as session:
                assert await value(session, "TABLE t") == 7

    asyncio.run(check())


@pytest.mark.release
def test_no_statement_fails_while_the_members_fall_asleep(tmp_path: Path) -> None:
    async def check() -> None:
        async with (
            three_hosts(tmp_path) as hosts,
            await hosts[0].connect() as one,
            await hosts[1].connect() as two,
        ):
            await one.execute("CREATE TABLE t (i serial PRIMARY KEY)")
            for count in range(1, 31):
                if count == 15:
                    await two.close()
                await until(lambda: not any(host.demanded for host in hosts))
                await asyncio.sleep((0, 0.002, 0.02, 0.2, 1)[count % 5])
                session = two if count % 2 and count < 15 else one
                assert await value(session, "INSERT INTO t DEFAULT VALUES RETURNING i") == count

    asyncio.run(check())


def test_only_idle_sessions_let_another_cluster_wake(tmp_path: Path) -> None:
    async def check() -> None:
        host = Host(tmp_path, {}, awake_max=1)
        for name in "abc":
            await host.store.save(replace(RECORD, identifier=name))
        async with await host.connect() as session:
            for begin, end in (("BEGIN", "END"), ("SELECT pg_advisory_lock(1)", "SELECT pg_advisory_unlock(1)")):
                await session.execute(begin)
                await asyncio.sleep(0.4)
                await until(lambda: host.demanded)
                await session.execute(end)
            async with host.awake("b"):
                host.hold(frozenset({"c", "unknown"}))
                await until(lambda: host.process.is_paused and host.is_awake("c"))
                assert host.demanded == {"b"}
                await session.execute("SET idle_session_timeout = 700")
            await until(lambda: not host.is_awake("a"))
            with pytest.raises(psycopg.errors.IdleSessionTimeout):
                await session.execute("SELECT")
        await host.close()

    asyncio.run(check())


def test_idle_sessions_end_at_the_memory_limit(tmp_path: Path) -> None:
    async def check() -> None:
        host = Host(tmp_path, {}, awake_bytes_max=40 << 20)
        for name in "ab":
            await host.store.save(replace(RECORD, identifier=name))
        async with await host.connect() as session, host.awake("b"):
            with pytest.raises(psycopg.errors.AdminShutdown):
                await session.execute("SELECT")
        await host.close()

    asyncio.run(check())


def test_a_node_that_wakes_from_a_long_pause_is_not_stranded(tmp_path: Path) -> None:
    async def check() -> None:
        host = Host(tmp_path, {})
        await host.store.save(RECORD)
        async with await host.connect():
            await until(lambda: host.process.is_paused)
            host.process.kill_at -= 2 * LATE_SECONDS  # as if its last heartbeat were that old
            host.process.wake(has_caller=True)
            assert not host.process.is_paused
            assert not [load for load in host.loads().values() if load.is_stranded]
        await host.close()

    asyncio.run(check())
