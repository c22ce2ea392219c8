"""The nodes of a region agree on who is alive and on the coordinator, and no request waits for a lost node forever.

Method: `Region` objects exchange their messages on real channels, over the simulated network and in virtual time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import replace
from functools import wraps
from random import Random

import pytest

from frontend.services.region import JOIN_SECONDS_MAX, Region
from journal.channel import SILENT_SECONDS, Endpoint, Kind
from journal.configuration import Peer
from journal.runtime.host import real_environment
from tests.simulation.loop import SimulatedLoop
from tests.simulation.network import SimulatedNetwork

REPEAT = Kind[int, str]("repeat")

_HOST = real_environment()


class Network:
    """The nodes of one region. A node's roster has only the nodes that had started before it."""

    def __init__(self, chance: Random | None = None) -> None:
        self.loop = SimulatedLoop()
        self.network = SimulatedNetwork(self.loop, chance or Random(1), lambda node, what: None)
        self.without_quorum: set[str] = set()
        self.not_ready: set[str] = set()
        self.nodes: dict[str, Region] = {}
        self.endpoints: dict[str, Endpoint] = {}
        self.roster: dict[str, Peer] = {}

    def run(self, work: Coroutine[None, None, None]) -> None:
        try:
            self.loop.run_until_complete(work, seconds_max=600)
            assert not self.loop.failures()
        finally:
            self.loop.close()

    async def start(self, *names: str, region: str = "north", distant: str = "") -> None:
        """Start nodes. Each letter of `distant` names a node of another region."""
        others = {name: Peer(name, name, 1) for name in distant}
        for name in names:
            await self.stop(name)
            endpoint = Endpoint(replace(_HOST, network=self.network.of(name)), "shop", name, region)
            await endpoint.listen(name, 1)
            self.endpoints[name], self.roster[name] = endpoint, Peer(name, name, 1)
            roster = {each: peer for each, peer in self.roster.items() if each not in others}
            time, wall_us = self.loop.time, lambda: int(self.loop.time() * 1e6)
            self.nodes[name] = Region(name, endpoint, roster.copy, time, wall_us, 0, others.copy)
            await self.nodes[name].join()
            await asyncio.sleep(0.001)

    async def stop(self, name: str) -> None:
        if node := self.nodes.pop(name, None):
            node._has_left = True  # A process that has ended does not connect again when its links close.
            await self.endpoints[name].close()

    def silence(self, name: str, *, is_silent: bool = True) -> None:
        change = self.network.block if is_silent else self.network.unblock
        for other in "abcd".replace(name, ""):
            change(name, other)
            change(other, name)

    async def pass_seconds(self, seconds: int) -> None:
        for _ in range(seconds):
            for name, node in self.nodes.items():
                node.maintain(has_quorum=name not in self.without_quorum, is_ready=name not in self.not_ready)
            await asyncio.sleep(1)

    def coordinators(self) -> str:
        return "".join(node.coordinator.name if node.coordinator else name for name, node in self.nodes.items())


def simulated(test: Callable[[Network], Coroutine[None, None, None]]) -> Callable[[], None]:
    def run() -> None:
        network = Network()
        network.run(test(network))

    wraps(test)(run)
    del run.__wrapped__  # type: ignore[attr-defined]  # or pytest would look for a fixture
    return run


@simulated
async def test_the_oldest_node_coordinates_and_does_not_take_the_role_back(network: Network) -> None:
    await network.start("c", "b", "a")
    assert network.coordinators() == "ccc"
    await network.start("c")
    assert network.coordinators() == "bbb"


@simulated
async def test_a_node_without_a_quorum_gives_up_the_role(network: Network) -> None:
    await network.start("a", "b")
    network.without_quorum = {"a"}
    await network.pass_seconds(SILENT_SECONDS - 2)
    assert network.coordinators() == "aa"
    await network.pass_seconds(4)
    assert network.coordinators() == "bb"
    network.without_quorum = set()
    await network.pass_seconds(2)
    assert network.coordinators() == "bb"


@simulated
async def test_a_node_that_is_not_ready_gives_up_the_role(network: Network) -> None:
    await network.start("a", "b")
    for not_ready, coordinators in (("a", "bb"), ("", "bb"), ("b", "aa")):
        network.not_ready = set(not_ready)
        await network.pass_seconds(1)
        assert network.coordinators() == coordinators


@simulated
async def test_a_silent_coordinator_is_replaced_when_its_link_ends(network: Network) -> None:
    await network.start("a", "b", "c")
    await network.pass_seconds(3)
    link, replies = network.nodes["b"].links["a"], list[str | None]()
    assert network.coordinators() == "aaa"
    network.silence("a")
    link.request(REPEAT, 0, replies.append)
    await network.pass_seconds(SILENT_SECONDS - 1)
    assert (network.coordinators(), replies) == ("aaa", [])
    await network.pass_seconds(3)
    assert (network.coordinators(), replies) == ("abb", [None])


@simulated
async def test_a_silent_node_is_left_out_and_comes_back_on_a_new_link(network: Network) -> None:
    await network.start("a", "b", "c")
    for name, node in network.nodes.items():
        node.serve(REPEAT, lambda link, count, reply, name=name: reply(name * count))
    asker, found = network.nodes["a"], list[dict[str, str]]()
    old_link = asker.links["c"]
    network.silence("c")
    asker.ask_all(REPEAT, 2, found.append)
    await network.pass_seconds(SILENT_SECONDS - 1)
    assert not found
    await network.pass_seconds(3)
    assert found == [{"b": "bb"}]
    assert old_link.is_closed
    assert set(asker.lost_at) == {"c"}
    network.silence("c", is_silent=False)
    await network.pass_seconds(4)
    asker.ask_all(REPEAT, 1, found.append)
    await network.pass_seconds(1)
    assert found[1:] == [{"b": "b", "c": "c"}]
    assert not asker.lost_at


@simulated
async def test_a_new_node_learns_the_others_from_one_and_does_not_wait_for_the_dead(network: Network) -> None:
    await network.start("a", "b", "c")
    network.silence("c")
    await network.pass_seconds(SILENT_SECONDS + 2)
    del network.roster["a"]
    began = network.loop.time()
    await network.start("d")
    assert network.loop.time() - began < JOIN_SECONDS_MAX / 10
    assert network.nodes["d"].coordinator is network.nodes["d"].links["a"]


@simulated
async def test_a_node_that_leaves_on_purpose_is_not_missed(network: Network) -> None:
    await network.start("a", "b", "c")
    network.nodes["b"].leave()
    await network.stop("b")
    await network.stop("c")
    await network.pass_seconds(2)
    assert not network.nodes["a"].links
    assert set(network.nodes["a"].lost_at) == {"c"}


@simulated
async def test_nodes_that_connect_to_each_other_concurrently_keep_their_links(network: Network) -> None:
    await network.start("a")
    first, network.roster = network.roster, {}
    await network.start("b")
    one, other = network.nodes.values()
    await asyncio.gather(one.join(network.roster), other.join(first))
    links = one.links["b"], other.links["a"]
    await network.pass_seconds(2 * SILENT_SECONDS)
    assert (one.links["b"], other.links["a"]) == links
    assert network.coordinators() == "aa"


@pytest.mark.parametrize("is_slow", [False, True])
@pytest.mark.parametrize("has_quorum", [False, True])
def test_only_a_slow_node_without_a_quorum_refuses_new_links_to_other_regions(is_slow: bool, has_quorum: bool) -> None:
    async def scenario() -> None:
        await network.start("a", distant="b")
        await network.start("b", region="south", distant="a")
        a, b = network.nodes.values()
        b.is_congested = lambda: is_slow and "b" in network.without_quorum
        network.without_quorum = set() if has_quorum else {"b"}
        await network.pass_seconds(int(SILENT_SECONDS) + 2)
        assert a.distant_links, "an existing link has ended"

        a.distant_links["b"].close()
        await network.pass_seconds(3)
        assert bool(a.distant_links) == bool(b.distant_links) == (has_quorum or not is_slow)
        assert not a.sought | b.sought

        network.without_quorum.clear()
        await network.pass_seconds(1)
        assert a.lock_links().keys() == {"b"}
        assert b.lock_links().keys() == {"a"}

    network = Network()
    network.run(scenario())
