"""Tests that the member feeds few receivers itself, and that a relay that fails costs the others nothing but a delay.

Seven receivers form one tree with a fan-out of two, over loopback. The expected events come from the member's log.
"""

from __future__ import annotations

import asyncio
from itertools import count
from typing import Any

import pytest

from journal.channel import Channel, Reply
from journal.configuration import Peer
from journal.event import Outcome, Proposal, Verdict
from journal.remote import links, messages, receiver, relays
from journal.remote.client import JournalClient
from loadtest.target import free_ports
from tests.journal.cluster import put
from tests.journal.remote.ports import PortCluster, with_ports
from tests.journal.remote.test_client import TINY, Recorder, barrier, logged, rows, until


@pytest.fixture(autouse=True)
def _small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a deep tree of few receivers, in which no relay is late merely because the machine is slow."""
    monkeypatch.setattr(links, "TICK_SECONDS", 0.05)
    monkeypatch.setattr(links, "SILENT_TICKS", 10_000)
    monkeypatch.setattr(relays, "FANOUT", 2)
    monkeypatch.setattr(relays, "DIRECT_SECONDS", 0.2)
    monkeypatch.setattr(relays, "RESPONSIVE_SECONDS", 600)
    monkeypatch.setattr(receiver, "RELAY_SECONDS", 600)
    monkeypatch.setattr(relays, "BARRIER_SECONDS_MAX", 600)


class Tree:
    """Receivers of the first member, by name."""

    def __init__(self, cluster: PortCluster) -> None:
        self.cluster = cluster
        self.trees = cluster.member_ports[0].feed.trees
        self.clients: dict[str, JournalClient] = {}
        self.views: dict[str, Recorder] = {}
        self._txids = count(1)

    async def add(self, size: int, *, listens: bool = True, node_name: str = "") -> None:
        for _ in range(size):
            name, (port,) = f"f{len(self.views)}", free_ports(1)
            client = self.clients[name] = await self.cluster.client(node_name or name)
            view = self.views[name] = Recorder()
            if listens:
                await client.endpoint.listen("127.0.0.1", port)
            client.subscribe(view, 0, view, address=Peer(node_name or name, "127.0.0.1", port))

    async def settled(self) -> None:
        await until(lambda: len(self.trees.places) == len(self.clients) and len(self.trees.direct) == 2)

    async def relayed(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Wait until five receivers get the status from their relays, and keep them from doubting those."""
        await self.settled()
        monkeypatch.setattr(links, "RELAYED_TICKS", 10_000)
        monkeypatch.setattr(links, "_RELAYED_STANDBY_TICKS", 10_000)
        await until(lambda: sum(each._links.relay is not None for each in self.clients.values()) == 5)

    def deepest(self) -> tuple[str, str, str]:
        """Return the names of a receiver on the third level, of its relay, and of that one's relay."""
        return next(
            (each.channel.name, each.relay.channel.name, each.relay.relay.channel.name)
            for each in self.trees.places.values()
            if each.relay and each.relay.relay
        )

    async def commit_at(self, name: str, *, is_large: bool = False) -> None:
        """Commit at one receiver, and check that a strong read at each of them sees it."""
        txid = next(self._txids)
        proposal = Proposal(txid, 0, rows(txid, 200)) if is_large else put(txid, 0, b"%d" % txid)
        verdict = await self.clients[name].submit(proposal)
        assert verdict.committed
        assert self.views[name].position >= verdict.position
        for other, client in self.clients.items():
            assert await barrier(client) is None
            assert self.views[other].position >= verdict.position

    def check(self) -> None:
        expected = [write for _, _, writes in logged(self.cluster.replicas[0]) for write in writes]
        for name in self.clients:
            assert [write for event in self.views[name].events for write in event.writes] == expected


def count_requests(cluster: PortCluster, kind: Any) -> list[str]:
    """Return a list that collects the senders of the member's requests of one kind."""
    calls: list[str] = []
    decode, handler = cluster.endpoints[0].handlers[kind.name]

    def counted(*request: Any) -> None:
        calls.append(request[0].name)
        handler(*request)

    cluster.endpoints[0].handlers[kind.name] = decode, counted
    return calls


def test_the_member_feeds_two_and_large_events_keep_their_place() -> None:
    async def work(cluster: PortCluster) -> None:
        tree = Tree(cluster)
        await tree.add(7)
        await tree.settled()
        assert all(len(each.below) <= 2 for each in tree.trees.places.values())
        leaf, _, top = tree.deepest()
        pages = count_requests(cluster, messages.READ)
        await tree.commit_at(leaf)
        links_of_top, held = tree.clients[top]._receiver.relays, list[Any]()
        forward, links_of_top.forward = links_of_top.forward, held.append  # type: ignore[method-assign,assignment]
        assert (await cluster.replicas[0].submit(put(1000, 0, b"small"))).committed
        assert (await cluster.replicas[0].submit(Proposal(1001, 0, rows(1001, 200)))).committed
        await tree.clients[top].reached(3)
        await until(lambda: len(tree.clients[leaf]._receiver._early) > 1)
        assert tree.views[leaf].position == 1
        links_of_top.forward = forward  # type: ignore[method-assign]
        forward(*held)
        await tree.commit_at(leaf)
        tree.check()
        assert not pages

    with_ports(work, **TINY)


@pytest.mark.parametrize("fault", ["stops", "drops", "drops one"])
@pytest.mark.parametrize("level", [1, 2])
def test_a_failed_relay_fails_no_commit_and_no_read(monkeypatch: pytest.MonkeyPatch, fault: str, level: int) -> None:
    async def work(cluster: PortCluster) -> None:
        tree = Tree(cluster)
        await tree.add(7)
        await tree.settled()
        leaf, failing = tree.deepest()[0], tree.deepest()[level]
        monkeypatch.setattr(receiver, "RELAY_SECONDS", 0.05)
        relay_links = tree.clients[failing]._receiver.relays
        if fault == "stops":
            stopping = asyncio.ensure_future(tree.clients.pop(failing).stop())
        else:
            relay_links.forward = lambda delivery: None  # type: ignore[method-assign]
        if fault == "drops one":
            await tree.clients[failing].reached((await cluster.commit(1000)).position)
            del relay_links.forward
        for number in range(4):
            await tree.commit_at(leaf, is_large=number == 2)
        tree.check()
        if fault == "stops":
            await stopping
        monkeypatch.setattr(receiver, "RELAY_SECONDS", 600)
        await tree.settled()

    with_ports(work, **TINY)


def test_only_the_receivers_that_the_member_feeds_ask_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(cluster: PortCluster) -> None:
        tree = Tree(cluster)
        await tree.add(7)
        await tree.relayed(monkeypatch)
        for client in tree.clients.values():
            await client.call(messages.STATUS, 0)  # so that no earlier request is under way
        statuses, barriers = count_requests(cluster, messages.STATUS), count_requests(cluster, messages.BARRIER)
        await tree.commit_at(leaf := tree.deepest()[0])
        later_us = cluster.replicas[0].proposer.now_us() + 300_000
        await until(lambda: tree.clients[leaf].now_us() > later_us and len({*statuses}) > 1)
        assert {*statuses} == {*barriers} == {each.channel.name for each in tree.trees.direct}

    with_ports(work)


@pytest.mark.parametrize("fault", ["is silent", "refuses", "closes"])
def test_a_barrier_that_a_relay_fails_goes_to_the_member(monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    async def work(cluster: PortCluster) -> None:
        tree, failed = Tree(cluster), list[str]()
        await tree.add(7)
        await tree.relayed(monkeypatch)
        leaf, relay, _ = tree.deepest()
        monkeypatch.setattr(relays, "DIRECT_SECONDS", 600)
        monkeypatch.setattr(relays, "BARRIER_SECONDS_MAX", 0.01 if fault == "is silent" else 600)

        def fail(channel: Channel, _: int, reply: Reply) -> None:
            failed.append(channel.name)
            if fault == "refuses":
                reply(messages.Confirmed(Verdict(Outcome.OVERLOADED)))
            elif fault == "closes":
                channel.close()

        tree.clients[relay].endpoint.serve(messages.BARRIER, fail)
        barriers = count_requests(cluster, messages.BARRIER)
        assert [await barrier(tree.clients[leaf]) for _ in range(2)] == [None, None]
        assert (failed, barriers) == ([leaf], [leaf, leaf])

    with_ports(work)


def test_a_receiver_with_a_backlog_asks_the_member_between_large_transactions(monkeypatch: pytest.MonkeyPatch) -> None:
    """It fetches no fragment then, and the member delays the next transaction only for those that it hears from."""

    async def work(cluster: PortCluster) -> None:
        tree = Tree(cluster)
        await tree.add(7)
        await tree.relayed(monkeypatch)
        leaf = tree.deepest()[0]
        client, own = tree.clients[leaf], tree.clients[leaf]._links
        tree.views[leaf].is_behind, since = True, own._ticks
        await until(lambda: own._ticks > since + 5)
        assert own._relayed_tick <= since
        await client.call(messages.STATUS, 0)  # so that no earlier request is under way
        statuses = count_requests(cluster, messages.STATUS)
        monkeypatch.setattr(links, "RELAYED_TICKS", 2)
        await until(lambda: statuses.count(leaf) > 1)
        tree.views[leaf].is_behind = False
        await until(lambda: own.relay)

    with_ports(work)


def test_receivers_below_a_relay_that_passes_no_status_ask_the_member() -> None:
    async def work(cluster: PortCluster) -> None:
        tree = Tree(cluster)
        await tree.add(7)
        await tree.settled()
        leaf, _, top = tree.deepest()
        for kind in (messages.RELAYED_STATUS, messages.BARRIER):
            del tree.clients[top].endpoint.handlers[kind.name]
        statuses, barriers = count_requests(cluster, messages.STATUS), count_requests(cluster, messages.BARRIER)
        await until(lambda: statuses.count(leaf) > 3)
        await tree.commit_at(leaf)
        assert leaf in barriers

    with_ports(work)


def test_the_processes_of_one_node_are_told_apart() -> None:
    """A gateway's workers all have its name."""

    async def work(cluster: PortCluster) -> None:
        tree = Tree(cluster)
        await tree.add(7, node_name="gateway")
        await tree.settled()
        pages = count_requests(cluster, messages.READ)
        position = (await cluster.commit(1000)).position
        await until(lambda: pages or all(view.position >= position for view in tree.views.values()))
        assert not pages
        tree.check()

    with_ports(work)


def test_receivers_that_cannot_be_reached_are_fed_by_the_member() -> None:
    async def work(cluster: PortCluster) -> None:
        tree = Tree(cluster)
        await tree.add(3, listens=False)
        await until(lambda: any(each.direct_until for each in tree.trees.places.values()))
        await tree.commit_at("f2")
        assert len(tree.trees.direct) == 3

    with_ports(work)
