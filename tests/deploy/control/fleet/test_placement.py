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
        assert len(placement.nodes) == len({node.host[: 2 if regions[0] else 1] for node in placement.nodes}) == 3
