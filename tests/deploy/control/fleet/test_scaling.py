"""The scaling policy, stepped once a simulated second against nodes that do immediately what the placement says."""

from __future__ import annotations

import math
import os
import random
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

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
    """A cluster with `member_hosts` in the region `e`. Its clients use the first member, and need `cores` in all."""

    def __init__(self, member_hosts: str = "ea1", **settings: Any) -> None:
        self.settings = ServiceSettings(grow_seconds=3, shrink_seconds=10, storage_node_bytes=10 * GIB, **settings)
        members = tuple([Node(number, host, SLOT) for number, host in enumerate(member_hosts.split(), 1)])
        self.scaler, self.placement = Scaler(self.settings, SLOT), Placement("shop", (SLOT,), members)
        self.now = self.cores = self.size_bytes = self.staying_count = self.build_count = 0
        self.client_count, self.free_bytes, self.full_bytes_max = 10, 1000 * GIB, math.inf
        self.unwanted, self.silent = set[str](), set[str]()
        self.host_cores, self.cores_max, self.granted_share = 16.0, 1.0, 1.0
        self.transaction_seconds = math.inf  # of CPU time, for each commit

    def nodes(self, role: str) -> list[Node]:
        return [node for node in self.placement.extras if node.slot.role == role]

    def load_of(self, node: Node) -> NodeLoad:
        busy = min(self.cores / (1 + sum(each.state == "member" for each in self.nodes("gateway"))), 1)
        clients = self.staying_count if node.state == "leaving" else self.client_count
        if node in self.placement.nodes[1:] or node.state == "leaving":
            busy, clients = 0, clients * (node.state == "leaving")
        cores = busy * self.cores_max * self.granted_share
        load = NodeLoad(busy, clients, node.host not in self.silent, clients, cores=cores, cores_max=self.cores_max)
        return replace(load, commits_per_second=cores / self.transaction_seconds)

    def run(self, seconds: int = 100, **changes: object) -> tuple[int, int]:
        """Return the numbers of (gateways, storage nodes) after this time."""
        vars(self).update(changes)
        up = dict.fromkeys(HOSTS.keys() - self.silent, Disk(self.free_bytes, self.free_bytes))
        capacity = Capacity(HOSTS, dict.fromkeys(HOSTS, 0), up.keys() - self.unwanted, self.unwanted, up)
        for _ in range(seconds):
            self.now += 1
            storage = {
                node.name: StorageState(int(node.state != "leaving"), is_complete=node.host in up)
                for node in self.nodes("storage")
            }
            sql_nodes = (*self.placement.nodes, *self.nodes("gateway"))
            busy = {name: sum(self.load_of(it).cores for it in sql_nodes if it.host == name) for name in HOSTS}
            builds, cores = dict.fromkeys(HOSTS, self.build_count), dict.fromkeys(HOSTS, self.host_cores)
            fleet = Conditions(self.now, capacity, busy, builds, self.load_of, cores)
            member = NodeLoad(size_bytes=self.size_bytes, storage=storage)
            self.placement = self.scaler.step(self.placement, member, fleet, self.full_bytes_max)
            assert all(HOSTS[node.host].region == "e" for node in self.placement.extras)
            assert self.placement.layout != "full" or len(self.nodes("gateway")) <= self.settings.gateways_max
        return len(self.nodes("gateway")), len(self.nodes("storage"))


def test_gateways_follow_the_load_and_wait_for_their_sessions() -> None:
    region = Region()
    assert region.run(2, cores=2) == region.run(cores=0.6) == (0, 0)
    assert region.run(cores=2) == region.run(cores=1) == (2, 0)
    assert region.run(cores=100) == (4, 0)
    grown = region.placement
    assert {grown.local_member(node) for node in grown.extras} == {*grown.nodes}
    assert region.run(cores=0, staying_count=1) == (4, 0)
    assert {node.state for node in region.nodes("gateway")} == {"leaving"}
    region.run(cores=100)
    assert region.placement == grown
    assert region.run(cores=0, staying_count=0) == (0, 0)
    assert region.run(cores=100) == (4, 0)
    assert region.run(client_count=0) == (0, 0)  # the nodes only apply the commits of another region


def test_short_writes_stay_at_the_member() -> None:
    region = Region()
    assert region.run(cores=100, transaction_seconds=0.0005) == (0, 0)
    assert region.run(transaction_seconds=0.01) == (4, 0)
    assert region.run(transaction_seconds=0.001) == (0, 0)


@pytest.mark.parametrize(
    ("host_cores", "cores_max", "expected"),
    [(1, 1, "eb1"), (2, 1, "ea1 eb1 eb1"), (4, 1, "ea1 ea1 ea1 eb1"), (2, 0.25, "ea1 ea1 ea1 ea1")],
)
def test_gateways_take_the_free_cores_of_their_members_hosts(host_cores: int, cores_max: float, expected: str) -> None:
    region = Region("ea1 eb1")
    region.run(cores=100, host_cores=host_cores, cores_max=cores_max)
    assert [node.host for node in region.nodes("gateway")] == expected.split()


def test_the_gateways_of_the_previous_release_are_replaced_before_their_storage_nodes_go() -> None:
    region, roles = Region(), {"ea2": "storage", "eb1": "storage", "ec1": "gateway"}
    extras = [Node(1001 + i, host, replace(SLOT, role=role)) for i, (host, role) in enumerate(roles.items())]
    region.placement = replace(region.placement, extras=tuple(extras), last_extra=1003)
    assert region.run(cores=1, staying_count=1) == (2, 2)
    assert [(it.state, it.is_secondary) for it in region.nodes("gateway")] == [("leaving", False), ("member", True)]
    assert region.run(staying_count=0) == (1, 0)


def test_secondary_gateways_serve_until_a_conversion_has_others() -> None:
    region = Region()
    assert region.run(cores=1, staying_count=1) == (1, 0)
    region.placement = replace(region.placement, layout="converting")
    assert region.run(1) == (2, 1)
    assert region.nodes("gateway")[0].state == "member"
    assert region.run(cores=0) == (3, 2)
    states = [(node.state, node.is_secondary) for node in region.nodes("gateway")]
    assert states == [("leaving", True), ("member", False), ("member", False)]
    assert region.run(cores=100, staying_count=0) == (4, 2)
    assert not any(node.is_secondary for node in region.placement.extras)


@pytest.mark.parametrize(
    "files",
    [
        {
            "proc/self/cgroup": "0::/slice/unit\n",
            "slice/cpu.max": "50000 100000\n",
            "slice/unit/cpu.max": "max 100000\n",
        },
        {
            "proc/self/cgroup": "2:cpu,cpuacct:/slice/unit\n0::/\n",
            "cpu/slice/cpu.cfs_quota_us": "5000\n",
            "cpu/slice/cpu.cfs_period_us": "10000\n",
            "cpu/slice/unit/cpu.cfs_quota_us": "-1\n",
            "cpu/slice/unit/cpu.cfs_period_us": "10000\n",
        },
    ],
)
def test_the_quota_of_any_enclosing_cgroup_limits_the_cores(tmp_path: Path, files: dict[str, str]) -> None:
    assert usable_cores(tmp_path) == len(os.sched_getaffinity(0))
    for name, text in files.items():
        path = tmp_path / ("" if name.startswith("proc") else "sys/fs/cgroup") / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    assert usable_cores(tmp_path) == 0.5


def test_storage_nodes_come_only_before_a_conversion() -> None:
    region = Region()
    assert region.run(size_bytes=100 * GIB) == region.run(full_bytes_max=201 * GIB) == (0, 0)
    counts = [region.run(size_bytes=size * GIB, full_bytes_max=20 * GIB)[1] for size in (9, 10, 15, 100, 14, 13, 7, 6)]
    assert counts == [0, 2, 3, 5, 4, 3, 2, 0]
    assert region.run(size_bytes=2000 * GIB) == (0, 5)  # twice the room of any host


@pytest.mark.parametrize(
    ("settings", "facts"),
    [
        ({"gateways_max": 0}, {}),
        ({"gateways_max": 0, "storage_nodes_max": 0}, {"size_bytes": 15 * GIB}),
        ({"gateways_max": 0}, {"size_bytes": 15 * GIB, "build_count": BUILDS_MAX}),
        ({"gateways_max": 0}, {"size_bytes": 2600 * GIB}),
        ({}, {"client_count": 1}),
        ({}, {"granted_share": 0.5}),  # the host is overloaded
        ({}, {"host_cores": 1}),
        ({}, {"cores_max": 0}),  # the member runs release 0.2.0
    ],
)
def test_what_prevents_growth(settings: dict[str, Any], facts: dict[str, Any]) -> None:
    assert Region(**settings).run(cores=5, full_bytes_max=20 * GIB, **facts) == (0, 0)


def test_storage_nodes_leave_lost_and_draining_hosts_while_stewards_change() -> None:
    region, chance = Region(), random.Random(1)
    region.run(cores=9, staying_count=1, size_bytes=10 * GIB, full_bytes_max=20 * GIB)
    for _ in range(20):
        unwanted = set(chance.sample(["ea2", "eb1", "eb2", "ec1"], 3))
        silent = set(chance.sample(sorted(unwanted), chance.randrange(3)))
        region.run(chance.randrange(8), unwanted=unwanted, silent=silent)
        assert region.run(50, scaler=Scaler(region.settings, SLOT)) == (4, 2)
        assert unwanted.isdisjoint(node.host for node in region.placement.extras)


def test_secondary_gateways_follow_their_member() -> None:
    region = Region("ea1 eb1")
    assert region.run(cores=9, staying_count=1) == (4, 0)
    first, second = region.placement.nodes
    region.placement = replace(region.placement, nodes=(replace(first, state="leaving"), second))
    assert region.run() == (4, 0)
    assert {node.state for node in region.nodes("gateway")} == {"leaving"}
    region.placement = replace(region.placement, nodes=(second,))
    assert region.run(1) == (0, 0)
    assert region.run() == (4, 0)
    assert {node.host for node in region.nodes("gateway")} == {"eb1"}
    assert region.run(unwanted={"eb1"}) == (0, 0)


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
