"""A standby takes its region's vote exactly when it should, and its clients go to the best node that works.

Method: give one host's loops the presences and loads of each situation, on a clock that the test advances.
"""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet import takeover
from deploy.control.fleet.links import Links, Presence
from deploy.control.fleet.loads import Loads
from deploy.control.fleet.proxy import Proxy
from deploy.control.fleet.state import Node, Placement, Slot
from deploy.control.service.channel import Evacuate, NodeLoad
from deploy.control.service.clusters import Cluster
from tests.deploy.control.fleet.one_host import context_with

SLOTS = Slot("east", "full", "e"), Slot("ohio", "full", "o"), Slot("west", "witness", "e")
NODES = (
    *map(Node, (1, 2, 3), ("voter", "peer", "witness"), SLOTS, strict=False),
    Node(4, "standby", SLOTS[0], is_standby=True),
)


@pytest.mark.parametrize(
    ("situation", "takeover_seconds", "route"),
    [
        ("healthy", None, "voter standby peer"),
        ("stopping", 0, "standby peer"),
        ("interrupted", 0, "voter standby peer"),
        ("dead", 10, "standby peer"),
        ("not ready", 10, "standby peer voter"),
        ("unused", 10, "voter standby peer"),
        ("heard by others", None, "standby peer"),
        ("region cut off", None, "peer voter standby"),
        ("bad link", None, "standby peer voter"),
        ("slow disk", 0, "standby voter peer"),
    ],
)
def test_decisions(monkeypatch: pytest.MonkeyPatch, situation: str, takeover_seconds: int | None, route: str) -> None:
    tasks = Mock(spawn=Mock(side_effect=lambda work: work.close()))
    monkeypatch.setattr(machine.current, "monotonic", clock := Mock(return_value=0))
    state = Mock(hosts={node.host: node.slot for node in NODES}, placements={"e": Placement("e", SLOTS, NODES)})
    state.clusters = {"e": Cluster(identifier="e", account="", placement="e")}
    presence = Presence("standby", ("", 0), "", hears=frozenset(["voter"] if situation != "dead" else []))
    links = Links(presence, (Mock(), Mock()), tasks)
    links.present |= {"peer": presence, "witness": presence}
    loads = Loads(links, tasks, Mock())
    voters = frozenset(node.name for node in NODES if not node.is_standby or situation == "interrupted")
    own = NodeLoad(is_ready=situation != "region cut off", active_count=int(situation == "unused"), voters=voters)
    loads._note("standby", {"e": own})
    loads._note("peer", {"o": NodeLoad(is_ready=True)})
    if situation not in ("dead", "heard by others"):
        links.present["voter"] = replace(presence, is_stopping=situation == "stopping")
        is_ready = own.is_ready and situation != "not ready"
        is_slow = situation == "slow disk"
        loads._note("voter", {"e": NodeLoad(is_ready=is_ready, has_slow_disk=is_slow, has_been_slow=is_slow)})
    routes = Mock(late=set(), is_impaired=lambda host: (host, situation) == ("voter", "bad link"))
    context = context_with(state=state, links=links, tasks=tasks, loads=loads, routes=routes)
    loop = takeover.Takeover(context, Mock())
    for seconds in (0, 9, 10, 100):
        clock.return_value = seconds
        asyncio.run(loop._check())
        assert tasks.spawn.called == (takeover_seconds is not None and seconds >= takeover_seconds)

    async def new_proxy() -> Proxy:
        return Proxy(context, Mock())

    proxy = asyncio.run(new_proxy())
    assert proxy._is_replaced(NODES[0]) == (situation in ("not ready", "bad link"))
    assert [node.host for node in proxy._nodes("e")] == route.split()

    # The clients of a node that is not ready are sent on by its own host, whichever host they have come through.
    links.name = "voter"
    orders = {"not ready": Evacuate(may_move=True), "region cut off": Evacuate(may_move=False)}
    if situation in orders:
        assert proxy._evacuation("e", NodeLoad(is_stranded=True)) == orders[situation]
        assert proxy._evacuation("e", NodeLoad()) is None, "a node that is only waking or busy keeps them"
