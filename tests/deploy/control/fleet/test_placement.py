"""Planning converges on the best spread, and never lowers the number of members on the way."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from msgspec.structs import replace

from deploy.control.fleet.placement import Capacity, plan, with_node
from deploy.control.fleet.state import Host, Placement, Slot
from journal.configuration import MEMBERS_MAX

HOSTS = {
    name: Host(name=name, region=name[0], zone=name[1], address=name, port=1)
    for name in ["ea1", "ea2", "eb1", "eb2", "ec1", "oa1", "ob1", "wa1", "wa2"]
}


def step(placement: Placement, chance: random.Random) -> Placement:
    """Finish the joining or leaving of one node."""
    node = chance.choice([each for each in placement.nodes if each.state != "member"] or placement.nodes)
    kept = [each for each in placement.nodes if each != node or node.state != "leaving"]
    return replace(placement, nodes=tuple(replace(each, state="member") if each == node else each for each in kept))


@pytest.mark.parametrize("regions", [("e", "e", "e"), ("e", "o", "w"), ("", "", "")])
def test_plans_under_random_losses(regions: tuple[str, ...]) -> None:
    chance, slots = random.Random(1), tuple(Slot(region, "full", region) for region in regions)
    placement = with_node(Placement("j", slots), "ea1", slots[0], is_founder=True)
    for _ in range(300):
        for bad_count in [chance.randrange(6) for _ in range(5)] + [0] * 10:
            bad = set(chance.sample(sorted(HOSTS), bad_count))
            before = sum(node.state == "member" for node in placement.nodes)
            placement = plan(placement, Capacity(HOSTS, Counter(), HOSTS.keys() - bad, bad))
            nodes = placement.nodes
            assert sum(node.state == "member" for node in nodes) >= min(before, 3)
            assert (
                len({node.host for node in nodes}) == len({node.number for node in nodes}) == len(nodes) <= MEMBERS_MAX
            )
            assert all(node.host.startswith(node.slot.region) for node in nodes)
            placement = step(placement, chance)
        assert plan(placement, Capacity(HOSTS, Counter(), HOSTS.keys(), ())) == placement
        places = sorted(node.host[: 2 if regions[0] else 1] for node in placement.nodes)
        if len(set(regions)) == 1:
            assert len(places) == len(set(places)) == 3
        else:  # each region has a standby, in another zone if it has one
            assert (len(set(places[:2])), places[2:]) == (2, ["oa", "ob", "wa", "wa"])


def test_a_lost_host_keeps_no_standby_and_a_witness_gets_none() -> None:
    placement = Placement("j", (Slot("e", "full", "e"), Slot("o", "full", "o"), Slot("w", "witness", "e")))
    for host, slot in zip(("ea1", "oa1", "wa1"), placement.slots, strict=True):
        placement = with_node(placement, host, slot, is_founder=True)
    for lost, hosts in (((), "ea1 eb1 oa1 ob1 wa1"), (("oa1", "eb1"), "ea1 eb2 ob1 wa1")):
        for _ in range(10):
            placement = step(plan(placement, Capacity(HOSTS, Counter(), HOSTS.keys() - lost, lost)), random.Random(1))
        assert sorted(node.host for node in placement.nodes) == hosts.split()
