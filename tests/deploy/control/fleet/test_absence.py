"""Which absences a fleet can bear, given made-up statuses. The expectations are majorities, counted by hand."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from deploy.control.fleet.absence import absence_obstacle
from deploy.control.fleet.commands import FleetStatus, HostStatus
from deploy.control.fleet.state import Host, Node, Placement, Slot

FULL, STORAGE, GATEWAY = Slot("r", "full", "c"), Slot("r", "storage", "c"), Slot("r", "gateway", "c")
THREE = Placement("c", (FULL,) * 3, tuple(Node(number, name, FULL) for number, name in enumerate("abc")))


def status_of(placement: Placement, **states: Any) -> FleetStatus:
    hosts = [Host(name=name, region="r", zone=name, address=name, port=1) for name in "abcde"]
    return FleetStatus([HostStatus(each, states.get(each.name, "up"), 1) for each in hosts], [placement], [], ["some"])


def needed(status: FleetStatus, *, is_final: bool = False) -> str:
    return "".join(name for name in "abcde" if absence_obstacle(status, name, is_final=is_final))


def test_a_majority_of_the_voters_must_remain() -> None:
    assert needed(status_of(THREE)) == needed(status_of(THREE, d="silent")) == ""
    for state in ("silent", "stopping", "starting", "behind", "unknown"):
        assert needed(status_of(THREE, a=state)) == "bc"
    assert needed(status_of(THREE, b="unknown", c="unknown")) == "abc"  # the view of a host that is cut off

    failing = status_of(THREE)
    failing.hosts[0].failing = ["c"]
    assert absence_obstacle(failing, "b") == "without b, cluster c would have no quorum, because a has a failing member"
    assert needed(replace(failing, excused={"c"})) == ""


def test_a_standby_does_not_count_but_a_node_in_transit_may() -> None:
    def with_fourth(**fields: Any) -> Placement:
        return replace(THREE, nodes=(*THREE.nodes, Node(4, "d", FULL, **fields)))

    assert needed(status_of(with_fourth(is_standby=True), a="silent")) == "bc"
    assert needed(status_of(with_fourth(state="joining"), a="silent")) == "bcd"
    assert needed(status_of(with_fourth(state="leaving"), d="silent")) == "abc"


def test_a_cluster_without_a_quorum_blocks_only_removals() -> None:
    status = status_of(THREE, a="silent", b="lost")
    assert (needed(status), needed(status, is_final=True)) == ("", "abc")
    assert not absence_obstacle(status_of(THREE, a="silent"), "a", is_final=True)

    single = Placement("c", (FULL,), THREE.nodes[:1])
    assert (needed(status_of(single)), needed(status_of(single, a="silent"), is_final=True)) == ("", "a")


def test_storage_nodes_and_gateways() -> None:
    members = tuple(replace(each, has_tables=False) for each in THREE.nodes)
    extras = Node(5, "d", STORAGE), Node(6, "e", STORAGE), Node(7, "a", GATEWAY), Node(8, "d", GATEWAY)
    ranged = replace(THREE, nodes=members, extras=extras, layout="ranged")
    assert needed(status_of(ranged)) == ""
    assert needed(status_of(ranged, d="silent")) == "ae"
    assert needed(replace(status_of(ranged), exposed={"c"})) == "de"
