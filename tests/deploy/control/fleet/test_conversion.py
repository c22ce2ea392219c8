"""No decision of a fleet gives up the only copy of a row.

Method: call the policies with every combination of the facts that they decide on.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from itertools import product
from typing import Any
from unittest.mock import AsyncMock, MagicMock

import pytest
from msgspec.structs import replace

from deploy.control.fleet.conversion import full_bytes_max, is_due, next_placement
from deploy.control.fleet.growth import Growth
from deploy.control.fleet.links import Presence
from deploy.control.fleet.placement import Capacity, Disk, plan, to_evict
from deploy.control.fleet.ranged_clones import with_storage
from deploy.control.fleet.repair import Repair
from deploy.control.fleet.scaling import Conditions, Scaler, sessions_to_shed
from deploy.control.fleet.state import Node, Placement, Slot
from deploy.control.service.channel import NodeLoad, Shed, StorageState
from deploy.control.service.clusters import RangeSource
from deploy.control.service.node_load import storage_states
from deploy.control.service.settings import ServiceSettings
from storage.ranges.reports import NodeOverview, Overview, RangeOverview, ReplicaOverview
from tests.deploy.control.fleet.one_host import context_with
from tests.deploy.control.fleet.test_placement import HOSTS

FULL, STORAGE, GATEWAY = Slot("e", "full", "c"), Slot("e", "storage", "c"), Slot("e", "gateway", "c")
MEMBERS = Node(1, "ea1", FULL), Node(2, "eb1", FULL), Node(3, "ec1", FULL)
STORES = Node(1001, "ea2", STORAGE), Node(1002, "eb2", STORAGE)
GATEWAYS = Node(1003, "ea1", GATEWAY), Node(1004, "eb1", GATEWAY)
CONVERTING = Placement("c", (FULL,) * 3, MEMBERS, 3, extras=STORES + GATEWAYS, last_extra=1010, layout="converting")
SAFE = StorageState(1, is_reachable=True, is_complete=True, is_safe=True)
REPORT = NodeLoad(is_ready=True, is_current=True, is_archived=True, storage={node.name: SAFE for node in STORES})
BOTH = False, True


def capacity(unwanted: str = "", silent: str = "", hosts: Any = HOSTS, **disks: Disk) -> Capacity:
    up = {name: disks.get(name, Disk(500, 1000)) for name in HOSTS if name not in silent}
    return Capacity(hosts, Counter(), up.keys() - unwanted.split(), unwanted.split(), up)


def scaled(placement: Placement, member: NodeLoad, fleet: Capacity, **settings: Any) -> Placement:
    """Return the placement after the same reports have been seen twice, with a day in between."""
    scaler = Scaler(ServiceSettings(**settings), FULL)
    return [scaler.step(placement, member, Conditions(now, fleet, {}, {}, lambda _: REPORT)) for now in (0, 86_400)][1]


@pytest.mark.parametrize("layout", ["converting", "ranged"])
def test_a_storage_node_goes_only_when_others_serve_all_and_it_can_get_no_replica(layout: str) -> None:
    outcomes = Counter[str]()
    for state, count, *flags in product(("joining", "member", "leaving"), (None, 0, 1), *[BOTH] * 7):
        is_reachable, is_draining, is_unwanted, is_silent, others_serve, has_two_zones, is_allowed = flags
        node, others = Node(1005, "ec1", STORAGE, state), STORES[: 1 + has_two_zones]
        storage = {each.name: SAFE if others_serve else StorageState(1) for each in others}
        if count is not None:
            storage[node.name] = StorageState(count, is_reachable, is_draining, is_safe=others_serve)
        new = scaled(
            replace(CONVERTING, layout=layout, extras=(*others, node)),
            replace(REPORT, storage=storage),
            capacity("ec1" * is_unwanted, "ec1" * is_silent),
            **({} if is_allowed else {"storage_nodes_max": 0, "gateways_max": 0}),
        )
        states = {each.number: each.state for each in new.extras}
        outcomes[after := states.get(node.number, "gone")] += 1
        assert all(states[each.number] == "member" for each in others)
        assert any(each.slot == GATEWAY for each in new.extras)
        if after == "gone":
            assert (others_serve, count or 0) == (True, 0)
            assert count is None or is_draining or not is_reachable
        elif after == "leaving" != state:
            assert (others_serve, has_two_zones) == (True, True)
        if others_serve and (state, count, is_draining) == ("leaving", 0, True):
            assert after == "gone"
    assert len(outcomes) == 4


def test_a_member_gives_up_its_tables_only_if_every_condition_holds() -> None:
    far = Node(1006, "oa1", Slot("o", "storage", "d")), Node(1007, "oa1", Slot("o", "gateway", "d"))
    slots = FULL, Slot("o", "full", "d"), Slot("w", "witness", "c")
    for flags in product(BOTH, repeat=10):
        is_archived, is_safe, is_far_safe, has_gateway, is_known, is_current, is_up, is_upgraded, is_done, is_free = (
            flags
        )
        members = MEMBERS[0], Node(2, "oa1", slots[1], has_tables=False), Node(3, "wa1", slots[2])
        old = replace(CONVERTING, slots=slots, nodes=members, extras=CONVERTING.extras + far)
        storage = {node.name: replace(SAFE, is_safe=is_safe) for node in STORES}
        storage |= {far[0].name: replace(SAFE, is_safe=is_far_safe)} | ({} if is_known else {"node-999": SAFE})
        loads = dict.fromkeys(old.all_nodes, REPORT) | {
            members[0]: replace(REPORT, storage=storage, is_archived=is_archived, client_count=int(not is_free)),
            members[1]: replace(REPORT, is_current=is_current, has_tables=not is_done, is_archived=False),
            far[1]: NodeLoad(is_ready=has_gateway),
        }
        hosts = HOSTS if is_upgraded else HOSTS | {"wa2": replace(HOSTS["wa2"], release="old")}
        new = next_placement(old, capacity(silent="" if is_up else "wa1", hosts=hosts), loads.__getitem__, ())
        assert new == replace(old, nodes=(replace(members[0], has_tables=not all(flags)), *members[1:]))


def test_members_restart_one_at_a_time_and_new_ones_get_no_tables() -> None:
    placement, restarted = CONVERTING, set[int]()

    def load_of(node: Node) -> NodeLoad:
        return replace(REPORT, has_tables=node.number not in restarted, client_count=1)

    assert sessions_to_shed(MEMBERS[0], placement, load_of) == Shed(1)
    for count in (1, 2, 3):
        for _ in range(3):
            placement = next_placement(placement, capacity(), load_of, MEMBERS)
        restarted = {node.number for node in placement.nodes if not node.has_tables}
        assert (len(restarted), placement.layout) == (count, "converting")
    assert next_placement(placement, capacity(), load_of, ()).layout == "ranged"
    assert [node.has_tables for node in plan(placement, capacity("ea1")).nodes] == [False] * 4


def test_a_member_keeps_its_tables_for_the_sessions_of_its_secondary_gateway() -> None:
    secondary = Node(1005, "ec1", GATEWAY, "leaving", is_secondary=True)
    old = replace(CONVERTING, extras=(*CONVERTING.extras, secondary))
    load_of = (dict.fromkeys(old.all_nodes, REPORT) | {secondary: replace(REPORT, client_count=1)}).__getitem__
    waiting, idle = next_placement(old, capacity(), load_of, ()), next_placement(old, capacity(), load_of, [secondary])
    assert ([node.has_tables for node in waiting.nodes], waiting.extras) == ([True, False, True], old.extras)
    assert ([node.has_tables for node in idle.nodes], idle.extras) == ([True, True, False], CONVERTING.extras)

    # Its clients need a gateway that outlasts the tables.
    alone = replace(old, extras=(*STORES, replace(secondary, state="member")))
    assert next_placement(alone, capacity(), lambda _: REPORT, ()) == alone


def test_only_confirmed_copies_in_two_zones_are_safe() -> None:
    unknown: Any = dict.fromkeys(
        ("address", "is_draining", "replicas", "size_bytes", "disk_free_bytes", "disk_total_bytes")
    )
    for state, behind, is_up, zone, region in product(("serving", "building"), (0, None), BOTH, "xy", "eo"):
        nodes = [
            NodeOverview(name="a", region="e", zone="x", is_reachable=True, **unknown),
            NodeOverview(name="b", region=region, zone=zone, is_reachable=is_up, **unknown),
        ]
        seconds = ReplicaOverview("b", "serving", 0), ReplicaOverview("b", state, behind)
        ranges = [RangeOverview("", "", 1, [ReplicaOverview("a", "serving", 0), each]) for each in seconds]
        is_safe = (state, behind, is_up, zone, region) == ("serving", 0, True, "y", "e")
        assert storage_states(Overview(ranges, nodes, 0, 2))["a"].is_safe == is_safe
        assert storage_states(Overview([], nodes, 0, 2))["a"] == StorageState(None, True, None)


def test_the_smallest_disk_decides_and_a_fleet_without_an_archive_converts_nothing() -> None:
    hosts = {name: replace(host, backup_target="s3://b") for name, host in HOSTS.items()}
    assert full_bytes_max(CONVERTING, capacity(hosts=hosts, eb1=Disk(1, 400), eb2=Disk(1, 40))) == 100
    assert full_bytes_max(CONVERTING, capacity(hosts=hosts | {"ec1": HOSTS["ec1"]})) == math.inf
    for room_bytes, size_min in ((500, 250), (200, 125)):
        full, fleet = replace(CONVERTING, layout="full"), capacity(eb1=Disk(room_bytes, 1000))
        assert [is_due(full, size, 250, fleet) for size in (size_min - 1, size_min)] == [False, True]


def test_a_filling_host_adds_a_storage_node_and_the_last_gateways_wait_for_successors() -> None:
    assert scaled(CONVERTING, REPORT, capacity()) == CONVERTING
    for fleet, slot in ((capacity(ea2=Disk(100, 1000)), STORAGE), (capacity("ea1 eb1"), GATEWAY)):
        assert scaled(CONVERTING, REPORT, fleet).extras == (*CONVERTING.extras, Node(1011, "ec1", slot, "joining"))


def test_a_full_disk_ends_a_storage_node_only_while_the_members_have_all_rows() -> None:
    for layout in ("full", "converting", "ranged"):
        new = scaled(replace(CONVERTING, layout=layout), REPORT, capacity(ea2=Disk(0, 1000)))
        assert (STORES[0] in new.extras) == (layout != "full")


def test_each_share_of_a_clone_has_one_host_with_room_in_its_own_region() -> None:
    founded, fleet = Placement("c", (FULL,) * 3, MEMBERS[:1]), capacity(ea2=Disk(10, 1000))
    for size_bytes, replica_count in ((2000, 1), (1100, 2)):
        assert with_storage(founded, RangeSource(1, size_bytes, 50), fleet, replica_count) is None
    new = with_storage(founded, RangeSource(1, 1000, 50), fleet, 2)
    assert new is not None
    assert (new.layout, new.nodes[0].has_tables, new.source) == ("ranged", False, RangeSource(1, 1000, 4))
    assert {node.host for node in new.extras} == {"ea1", "eb1", "eb2", "ec1"}
    assert {node.number % 4 for node in new.extras} == {0, 1, 2, 3}


def test_members_need_room_and_the_largest_that_can_move_leaves_a_filling_host() -> None:
    def placed(name: str) -> Placement:
        slot = replace(FULL, cluster=name)
        return Placement(name, (slot,) * 3, tuple(replace(node, slot=slot) for node in MEMBERS), 3)

    def joining(fleet: Capacity, size_bytes: int) -> list[str]:
        return [node.host for node in plan(placed("medium"), fleet, size_bytes).nodes[3:]]

    lost = capacity("ea1", eb2=Disk(700, 1000))
    assert [joining(lost, size) for size in (500, 700, 701)] == [["ea2"], ["eb2"], []]
    sizes, low = {placed("small"): 1, placed("medium"): 300, placed("large"): 400}, Disk(100, 1000)
    assert to_evict("ea1", sizes, capacity()) == ""
    assert to_evict("ea1", sizes, capacity(ea1=low)) == "medium"
    assert to_evict("ea1", sizes, capacity(ea1=low._replace(evicted="small"))) == "small"
    assert to_evict("ec1", sizes, capacity(ec1=low)) == ""  # it is alone in its zone
    assert joining(capacity(ea1=low), 300) == []
    assert joining(capacity(ea1=low._replace(evicted="medium")), 300) == ["ea2"]
    relieved = capacity(ea1=Disk(500, 1000, "medium"))
    assert to_evict("ea1", sizes, relieved) == ""
    assert to_evict("ea1", {plan(placed("medium"), relieved, 300): 300}, relieved) == "medium"


def test_a_gateway_is_woken_once_for_the_jobs_of_one_that_is_down() -> None:
    for host, down, has_jobs, count in product(("ea1", "ec1"), ("", "eb1", "eb2"), BOTH, (0, 1)):
        links, supervisor = MagicMock(is_up=down.__ne__), MagicMock(has_lagging_peers=lambda _: False)
        links.name, supervisor.has_jobs = host, {node.identifier for node in GATEWAYS if has_jobs}.__contains__
        repair = Repair(context_with(links=links, supervisor=supervisor), MagicMock(), len)
        repair._wake_counts["c"] = count
        is_needed = (host, down, has_jobs, count) == ("ea1", "eb1", True, 0)
        assert repair._to_wake(CONVERTING) == (GATEWAYS[0] if is_needed else None)


@pytest.mark.parametrize("locked_count", range(4))
def test_a_region_without_its_key_gets_no_new_nodes_and_keeps_no_cluster_awake(locked_count: int) -> None:
    ranged, control = replace(CONVERTING, layout="ranged"), MagicMock(change=AsyncMock())
    locked = {it.host: frozenset(["c"] * (it.number <= locked_count)) for it in MEMBERS}
    links = MagicMock(present={host: Presence(host, ("", 0), "", locked=keys) for host, keys in locked.items()})
    growth: Any = Growth(context_with(state=control.state, control=control, links=links), MagicMock())
    control.state.hosts, growth._scalers = HOSTS, {"c": [Scaler(ServiceSettings(), FULL)]}
    report = replace(REPORT, storage={node.name: StorageState(1) for node in STORES})
    for now in (0, 86_400):
        growth._conditions = MagicMock(return_value=Conditions(now, capacity(), {}, {}, lambda _: REPORT))
        asyncio.run(growth._scale(ranged, report))
    assert control.change.called == (not growth._is_settled(ranged, report)) == (locked_count < 3)
