"""The scaling policy, stepped once a simulated second against nodes that do immediately what the placement says."""

from __future__ import annotations

import random
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from deploy.control.fleet.placement import Capacity, Disk
from deploy.control.fleet.scaling import BUILDS_MAX, Conditions, Scaler, sessions_to_shed
from deploy.control.fleet.state import Node, Placement, Slot
from deploy.control.service.channel import NodeLoad, Shed, StorageState
from deploy.control.service.settings import ServiceSettings
from journal.system.linux import usable_cores
from tests.deploy.control.fleet.test_placement import HOSTS

SLOT = Slot("e", "full", "shop")
GIB = 1 << 30


class Region:
    """A cluster with one member in the region `e`, whose clients need `cores` in all."""

    def __init__(self, **settings: Any) -> None:
        self.settings = ServiceSettings(grow_seconds=3, shrink_seconds=10, storage_node_bytes=10 * GIB, **settings)
        self.scaler, self.placement = Scaler(self.settings, SLOT), Placement("shop", (SLOT,), (Node(1, "ea1", SLOT),))
        self.now = self.cores = self.size_bytes = self.staying_count = self.build_count = 0
        self.client_count, self.free_bytes, self.uses_columns, self.is_built = 10, 1000 * GIB, False, True
        self.unwanted, self.silent = set[str](), set[str]()
        self.host_cores: dict[str, float] = {}

    def nodes(self, role: str) -> list[Node]:
        return [node for node in self.placement.extras if node.slot.role == role]

    def load_of(self, node: Node) -> NodeLoad:
        busy = min(self.cores / (1 + sum(each.state == "member" for each in self.nodes("gateway"))), 1)
        clients = self.staying_count if node.state == "leaving" else self.client_count
        return NodeLoad(busy, clients, node.host not in self.silent, clients, uses_columns=self.uses_columns)

    def run(self, seconds: int = 100, **changes: object) -> tuple[int, int]:
        """Return the numbers of (gateways, storage nodes) after this time."""
        vars(self).update(changes)
        up = dict.fromkeys(HOSTS.keys() - self.silent, Disk(self.free_bytes, self.free_bytes))
        capacity = Capacity(HOSTS, dict.fromkeys(HOSTS, 0), up.keys() - self.unwanted, self.unwanted, up)
        for _ in range(seconds):
            self.now += 1
            storage = {
                node.name: StorageState(int(node.state != "leaving"), is_complete=self.is_built and node.host in up)
                for node in self.nodes("storage")
            }
            busy = Counter(node.host for node in (*self.placement.nodes, *self.nodes("gateway")) if self.host_cores)
            builds = dict.fromkeys(HOSTS, self.build_count)
            fleet = Conditions(self.now, capacity, busy, builds, self.load_of, self.host_cores)
            member = NodeLoad(size_bytes=self.size_bytes, storage=storage)
            self.placement = self.scaler.step(self.placement, member, fleet)
            assert all(HOSTS[node.host].region == "e" for node in self.placement.extras)
            assert len(self.nodes("gateway")) <= self.settings.gateways_max
            assert self.silent or self.nodes("storage") or not self.nodes("gateway")
        return len(self.nodes("gateway")), len(self.nodes("storage"))


def test_gateways_follow_the_load_and_wait_for_their_sessions() -> None:
    region = Region()
    assert region.run(2, cores=2) == region.run(cores=0.6) == (0, 0)
    assert region.run(cores=2, is_built=False) == (0, 2)
    assert len({HOSTS[node.host].zone for node in region.nodes("storage")}) == 2
    assert region.run(is_built=True) == region.run(cores=1) == (2, 2)
    assert region.run(cores=100) == (4, 2)
    grown = region.placement
    assert region.run(cores=0, staying_count=1) == (4, 2)
    assert {node.state for node in region.nodes("gateway")} == {"leaving"}
    region.run(cores=100)
    assert region.placement == grown
    assert region.run(cores=0, staying_count=0) == (0, 0)
    assert region.run(cores=100) == (4, 2)
    assert region.run(client_count=0) == (0, 0)  # only the hosts are overloaded


def test_gateways_take_the_free_cores_of_a_host_before_another_host() -> None:
    region = Region()
    region.run(cores=100, host_cores=dict.fromkeys(HOSTS, 4))
    hosts = [node.host for node in region.nodes("gateway")]
    assert hosts[0] == hosts[1] == "ea1" != hosts[2] == hosts[3]


def test_the_quota_of_any_enclosing_cgroup_limits_the_cores(tmp_path: Path) -> None:
    assert usable_cores(tmp_path) == 0
    for name, text in {
        "proc/self/cgroup": "0::/slice/unit\n",
        "sys/fs/cgroup/cgroup.controllers": "cpu\n",
        "sys/fs/cgroup/slice/cpu.max": "50000 100000\n",
        "sys/fs/cgroup/slice/unit/cpu.max": "max 100000\n",
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert usable_cores(tmp_path) == 0.5


def test_storage_nodes_follow_the_size() -> None:
    region = Region()
    counts = [region.run(size_bytes=size * GIB)[1] for size in (9, 10, 15, 100, 14, 13, 7, 6)]
    assert counts == [0, 2, 3, 5, 4, 3, 2, 0]
    assert region.run(size_bytes=2000 * GIB) == (0, 5)  # twice the room of any host


@pytest.mark.parametrize(
    ("settings", "facts"),
    [
        ({"gateways_max": 0}, {}),
        ({"storage_nodes_max": 0}, {"size_bytes": 100 * GIB}),
        ({}, {"uses_columns": True}),
        ({}, {"client_count": 1}),
        ({}, {"build_count": BUILDS_MAX}),
        ({}, {"size_bytes": 2600 * GIB}),
    ],
)
def test_what_prevents_growth(settings: dict[str, int], facts: dict[str, Any]) -> None:
    assert Region(**settings).run(cores=5, **facts) == (0, 0)


def test_nodes_leave_lost_and_draining_hosts_while_stewards_change() -> None:
    region, chance = Region(), random.Random(1)
    for _ in range(20):
        unwanted = set(chance.sample(["ea2", "eb1", "eb2", "ec1"], 3))
        silent = set(chance.sample(sorted(unwanted), chance.randrange(3)))
        region.run(chance.randrange(8), cores=9, staying_count=1, unwanted=unwanted, silent=silent)
        assert region.run(50, scaler=Scaler(region.settings, SLOT)) == (4, 2)
        assert unwanted.isdisjoint(node.host for node in region.placement.extras)
    assert region.run(unwanted={"ea1"}, silent=set()) == (4, 2)
    assert "ea1" not in {node.host for node in region.placement.extras}


def test_a_busy_node_shares_its_sessions_and_a_leaving_gateway_gives_up_all() -> None:
    member, gateway = Node(1, "ea1", SLOT), Node(1001, "eb1", Slot("e", "gateway", "shop"))
    placement = Placement("shop", (SLOT,), (member,), extras=(gateway,))
    busy, idle = NodeLoad(1.0, 30, True, 10), NodeLoad(0.1, 2, True, 2)
    for own, other, expected in (
        (busy, idle, Shed(4, 1001)),
        (NodeLoad(0.5, 30, True, 10), idle, None),
        (NodeLoad(1.0, 30, True, 10, uses_columns=True), idle, None),
        (busy, NodeLoad(0.1, 9, True, 9), None),
        (busy, NodeLoad(0.9, 2, True, 2), None),
        (busy, NodeLoad(), None),
    ):
        assert sessions_to_shed(member, placement, {member: own, gateway: other}.__getitem__) == expected
    assert sessions_to_shed(Node(1001, "eb1", gateway.slot, "leaving"), placement, lambda _: busy) == Shed(30)
