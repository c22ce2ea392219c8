"""Clusters grow and shrink through crashes, drains and lost hosts.

Method: `scenarios`. Load is the CPU time that nodes report, and the limits on size are tiny.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import patch

import psycopg
import pytest

from deploy.control.fleet import conversion
from deploy.control.fleet.commands import DRAIN, ask
from deploy.control.fleet.repair import PAUSE_SECONDS
from deploy.control.fleet.state import Node
from deploy.control.service import clone_process
from deploy.control.service.clone_process import create_clone
from deploy.control.service.clusters import CloneOrder
from deploy.server.backup.encryption import new_key
from deploy.server.backup.listing import EVENTS, FILES
from tests.deploy.control.fleet import test_growth
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST
from tests.simulation.fleet import faults, mutants, programs
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.random_run import LARGE_BYTES
from tests.simulation.fleet.scenarios import Fleet, until
from tests.simulation.fleet.system.boreal import BUCKET_URL, KMS_KEY
from tests.simulation.fleet.trace import trace

pytestmark = pytest.mark.timeout(900)
release = pytest.mark.release

PATIENTLY = {"Delay": 0.2, "MaxAttempts": 300}
SETTINGS: dict[str, Any] = {
    "idle_seconds": 2,
    "grow_seconds": 2,
    "shrink_seconds": 5,
    "gateways_max": 2,
    "cluster_settings": {"range_bytes_max": 1 << 20},
}


class Shop(test_growth.Shop):
    """A cluster whose load costs the simulation nothing."""

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        until(condition)
        trace(what)

    def fill(self) -> None:
        self.run("CREATE TABLE bulk AS SELECT g, repeat(md5(g::text), 30) FROM generate_series(1, 2600) g")

    def drop_bulk(self) -> None:
        """Undo `fill`, and keep the cluster awake until it has noticed. A sleeping cluster does not shrink."""
        self.run("DROP TABLE bulk")
        self.wait("shrinking", lambda: self.run("SELECT 1") and not self.extras("storage"))

    @contextlib.contextmanager
    def load(self, user_count: int, pause_seconds: float = 0.0, granted_share: float = 1.0) -> Iterator[None]:
        """Keep some sessions active, and the nodes of their region busy. They wait for a core in the other share."""
        done = threading.Event()

        def work() -> None:
            with self.fleet.connect(min(self.fleet.hosts_of(self.cluster["identifier"])), self.cluster) as session:
                while not done.wait(0.25):
                    session.execute("SELECT 1")
                    for node in nodes():
                        seconds = 0.24 / user_count * (node.computer.region == EAST)
                        node.cpu_seconds += seconds * granted_share
                        node.waited_seconds += seconds * (1 - granted_share)

        assert isinstance(self.fleet, Fleet)
        nodes = self.fleet.simulated.running_nodes
        with ThreadPoolExecutor(user_count) as threads:
            working = [threads.submit(work) for _ in range(user_count)]
            try:
                yield
            finally:
                done.set()
        for each in working:
            each.result()


def _check_overload(shop: Shop) -> None:
    with shop.load(4, granted_share=0.4):
        time.sleep(5 * SETTINGS["grow_seconds"])
        extras = shop.extras()
    assert not extras, "the cluster has grown"


def _check_secondary_gateway(shop: Shop) -> psycopg.Connection[tuple[Any, ...]]:
    """Have the cluster grow, and return a session at a gateway that has seen commits before and after its start."""
    with shop.load(4):
        shop.wait("a gateway", lambda: shop.extras("gateway"))
        session = shop.gateway_session()
    assert {node.is_secondary for node in shop.extras()} == {True}

    time.sleep(2)  # The gateway now reads files, which lack the next commit.
    shop.run("UPDATE item SET name = 'new' WHERE id = 7")
    names = session.execute("SELECT name FROM item WHERE id IN (6, 7) ORDER BY id").fetchall()
    assert names == [("6",), ("new",)], "the gateway has read an old row"
    return session


@pytest.mark.slow
@simulated
def test_a_cluster_grows_with_its_own_load_and_not_with_that_of_its_host() -> None:
    with Fleet(EAST, OHIO, WEST, **SETTINGS) as fleet:
        _check_overload(shop := Shop(fleet, fleet.pair()[0]))
        _check_secondary_gateway(shop).close()
        shop.check_shrunk()


@release
@pytest.mark.parametrize(
    ("name", "check", "message"),
    [
        ("growth_by_waiting", _check_overload, "has grown"),
        ("files_without_feed", _check_secondary_gateway, "an old row"),
    ],
)
@simulated
def test_a_mutant_of_growth_is_noticed(name: str, check: Callable[[Shop], object], message: str) -> None:
    mutants.install(name)
    with Fleet(EAST, OHIO, WEST, **SETTINGS) as fleet, pytest.raises(AssertionError, match=message):
        check(Shop(fleet, fleet.pair()[0]))


@release
@simulated
def test_a_secondary_gateway_outlives_a_crash_of_its_member_and_goes_with_its_host() -> None:
    with Fleet(EAST, EAST, OHIO, WEST, **SETTINGS, profile="postgres") as fleet:
        shop = Shop(fleet, fleet.pair()[0])
        with _check_secondary_gateway(shop) as session:
            gateway = shop.extras()[0]
            computer, nodes = fleet.simulated.host_named(gateway.host).computer, fleet.simulated.running_nodes()
            [member] = [it for it in nodes if (it.computer, it.identifier) == (computer, shop.cluster["identifier"])]
            with session.transaction():
                session.execute("UPDATE item SET name = 'open' WHERE id = 1")
                member.kill()
                time.sleep(10)

            # The feed has no rows of a large transaction, so they come from the new member and then from its files.
            shop.run("CREATE TABLE bulk AS SELECT g, repeat(md5(g::text), 30) FROM generate_series(1, 30000) g")
            for _ in range(3):
                query = "SELECT count(repeat), min(name) FROM bulk, item WHERE id = 1"
                assert session.execute(query).fetchone() == (30000, "open")
                time.sleep(2)

            session.execute("UNLISTEN *")
            ask(fleet.data(0), DRAIN, (gateway.host, True))
            shop.wait("members alone", lambda: session.execute("SELECT 1") and not shop.extras())
            assert session.execute(query).fetchone() == (30000, "open")


@release
@simulated
def test_a_busy_cluster_with_a_secondary_gateway_is_converted() -> None:
    with Fleet(*[EAST] * 3, **SETTINGS, backup_target=BUCKET_URL, profile="postgres") as fleet:
        shop = Shop(fleet, _convertible_cluster(fleet))
        with shop.load(4):
            shop.wait("a gateway", lambda: shop.extras("gateway"))
            _convert(fleet, shop.cluster, "ranged")
        assert not any(node.is_secondary for node in shop.extras())
        assert shop.run("SELECT count(*) FROM bulk") == [(300,)]


@release
@simulated
def test_faults_of_a_grown_cluster() -> None:
    vars(conversion)["full_bytes_max"] = lambda *_: 4 << 20  # `fill` then adds storage nodes, and converts nothing
    with Fleet(EAST, EAST, EAST, OHIO, WEST, **SETTINGS, host_lost_seconds=15) as fleet:
        shop = Shop(fleet, fleet.pair()[0])
        shop.fill()
        shop.wait("growing", lambda: shop.run("SELECT 1") and shop.extras())  # a sleeping cluster does not grow
        fleet.kill(*fleet.services)
        fleet.start(*range(5))
        shop.wait("grown after a crash", lambda: len(shop.extras("storage")) == 3)
        with shop.load(4):
            shop.wait("a gateway", lambda: shop.extras("gateway"))
            session = shop.gateway_session()

        def is_replaced(old: Node) -> bool:
            return old.number not in [node.number for node in shop.extras()] and len(shop.extras("storage")) == 3

        with session:
            shop.wait("one gateway waits", lambda: not shop.extras("gateway") and len(shop.extras()) == 4)
            [gateway] = shop.extras("gateway", "leaving")
            drained = next(node for node in shop.extras() if node.slot.region == EAST and node.host != gateway.host)
            ask(fleet.data(0), DRAIN, (drained.host, True))
            query = "SELECT count(repeat) FROM bulk"
            shop.wait("moved off a draining host", lambda: session.execute(query) and is_replaced(drained))
            assert session.execute(query).fetchone() == (2600,)
            fleet.settle()
            ask(fleet.data(0), DRAIN, (drained.host, False))
            silent, grown = (shop.host_of(drained), 4), shop.extras()  # both journals keep their quorum
            fleet.kill(*silent)
            shop.wait("paused", lambda: "paused" in str(fleet.status().problems))
        fleet.sleep()
        for _ in range(10):
            assert shop.run(query) == [(2600,)]
            time.sleep(1)
        assert shop.extras() == grown
        fleet.sleep()
        fleet.start(*silent)
        shop.wait("no gateway after the pause", lambda: len(shop.extras()) == 3)
        fleet.sleep()
        lost = next(node for node in shop.extras() if node.slot.region == EAST)
        fleet.destroy(shop.host_of(lost))
        shop.wait("replaced after a loss", lambda: is_replaced(lost))
        fleet.settle()
        assert shop.run("SELECT count(*) FROM bulk") == [(2600,)]
        shop.drop_bulk()
        shop.check_shrunk()


@release
@pytest.mark.parametrize("key", ["kms_key", "restore_public_key"])
@simulated
def test_a_new_branch_of_a_large_encrypted_cluster_is_branched(key: str) -> None:
    settings = {"backup_target": BUCKET_URL, "gateways_max": 1, "storage_nodes_max": 2}
    settings[key] = KMS_KEY if key == "kms_key" else new_key()[1]
    with Fleet(*[EAST] * 3, idle_seconds=2, profile="postgres", **settings) as fleet:
        _convert(fleet, cluster := _convertible_cluster(fleet), "ranged")
        for _ in range(2):
            cluster = fleet.branch(cluster)
            fleet.client().get_waiter("cluster_active").wait(identifier=cluster["identifier"], WaiterConfig=PATIENTLY)
        assert fleet.run(0, cluster, "SELECT count(*) FROM bulk") == [(300,)]
        for folder in (EVENTS, FILES):
            objects = (fleet.root / "backups").glob(f"fleet/*/{folder}/*")
            assert {each.suffix for each in objects if not each.parts[-3].startswith("system")} == {".age"}


def _convertible_cluster(fleet: Fleet) -> dict[str, Any]:
    cluster: dict[str, Any] = fleet.client().create_cluster()
    fleet.run(0, cluster, "CREATE TABLE bulk AS SELECT g, repeat(md5(g::text), 32) FROM generate_series(1, 300) g")
    return cluster


def _convert(fleet: Fleet, cluster: dict[str, Any], layout: str) -> None:
    """Make a cluster count as large, and keep it awake until it has a layout."""
    vars(conversion)["DISK_PARTS"] = fleet.host(0).computer.disk_bytes // LARGE_BYTES
    until(lambda: fleet.run(0, cluster, "SELECT 1") and fleet.placement_of(0, cluster).layout == layout)


@release
@simulated
def test_a_branch_succeeds_if_its_source_is_converted_meanwhile() -> None:
    def create_late(order: CloneOrder) -> object:
        until(lambda: fleet.simulated.placement(cluster["identifier"]).layout == "ranged")
        return create_clone(order)

    with Fleet(*[EAST] * 3, backup_target=BUCKET_URL, idle_seconds=2, gateways_max=1, profile="postgres") as fleet:
        cluster = _convertible_cluster(fleet)
        with patch.object(clone_process, "create_clone", create_late):
            branch = fleet.branch(cluster)
            _convert(fleet, cluster, "ranged")
        fleet.client().get_waiter("cluster_active").wait(identifier=branch["identifier"], WaiterConfig=PATIENTLY)
        assert fleet.run(0, branch, "SELECT count(*) FROM bulk") == [(300,)]


@release
@pytest.mark.parametrize("is_converted", [False, True])
@simulated
def test_a_branch_succeeds_if_the_member_that_it_is_made_from_moves_away(is_converted: bool) -> None:
    def hosts() -> list[str]:
        return [node.host for node in fleet.placement_of(0, cluster).nodes]

    def create_late(order: CloneOrder) -> object:
        has_begun.set()
        until(lambda: not Path(order.source_directory).exists())
        return create_clone(order)

    with Fleet(*[EAST] * 4, backup_target=BUCKET_URL, idle_seconds=2, gateways_max=1, profile="postgres") as fleet:
        cluster, has_begun = _convertible_cluster(fleet), threading.Event()
        if is_converted:
            _convert(fleet, cluster, "ranged")
        fleet.settle()
        with patch.object(clone_process, "create_clone", create_late):
            branch = fleet.branch(cluster)
            until(has_begun.is_set)
        [founder] = fleet.placement_of(0, branch).nodes
        ask(fleet.data(0), DRAIN, (founder.host, True))
        until(lambda: founder.host not in hosts())
        fleet.client().get_waiter("cluster_active").wait(identifier=branch["identifier"], WaiterConfig=PATIENTLY)
        assert fleet.run(min(fleet.hosts_of(branch["identifier"])), branch, "SELECT count(*) FROM bulk") == [(300,)]


@release
@simulated
def test_an_eviction_is_finished_if_its_cluster_is_converted_meanwhile() -> None:
    def members() -> dict[str, str]:
        return {node.host: node.state for node in fleet.placement_of(0, cluster).nodes}

    with Fleet(*[EAST] * 4, backup_target=BUCKET_URL, idle_seconds=2, gateways_max=1, profile="postgres") as fleet:
        cluster, copied = _convertible_cluster(fleet), threading.Event()
        fleet.settle()
        programs.before_joining.append(copied.wait)
        evicting = fleet.simulated.host_named(list(members())[-1])
        with faults.filling_disk(evicting):
            until(lambda: "joining" in members().values())

        _convert(fleet, cluster, "converting")
        time.sleep(2 * PAUSE_SECONDS)
        copied.set()
        until(lambda: list(members().values()) == ["member"] * 3)
        assert evicting.name not in members()


@release
@simulated
def test_all_processes_are_killed_at_each_step_of_the_conversion() -> None:
    def step() -> tuple[str, int]:
        placement = fleet.placement_of(0, cluster)
        return placement.layout, sum(node.has_tables for node in placement.nodes)

    with Fleet(*[EAST] * 3, backup_target=BUCKET_URL, idle_seconds=2, gateways_max=2, profile="postgres") as fleet:
        cluster, steps = _convertible_cluster(fleet), []
        vars(conversion)["DISK_PARTS"] = fleet.host(0).computer.disk_bytes // LARGE_BYTES
        while True:
            steps.append(step())
            fleet.power_off(0, 1, 2)
            fleet.start(0, 1, 2)
            if steps[-1] == ("ranged", 0):
                break

            # A sleeping cluster is not converted.
            until(lambda: fleet.run(0, cluster, "SELECT 1") and step() != steps[-1])
        assert len(steps) >= 4
        intact = "SELECT count(*) FROM bulk WHERE repeat = repeat(md5(g::text), 32)"
        assert fleet.run(0, cluster, intact) == [(300,)]
