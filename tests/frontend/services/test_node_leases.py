"""Leased node numbers: no transaction id is used twice, and a dead gateway does not keep its number.

Method: gateways with their own storage views and clocks follow one journal, which decides proposals with the real
adjudicator. A seeded random generator starts, kills, releases and cuts off gateways, loses verdicts and moves clocks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from frontend.services.node_leases import (
    EXPIRY_SECONDS,
    GRACE_SECONDS,
    RENEWAL_SECONDS,
    RESERVED_US,
    LeaseExpiry,
    LeaseLost,
    NodeLease,
    gateways_in,
    has_expired_leases,
    has_left,
)
from journal.configuration import Peer
from journal.event import Outcome, Proposal, Verdict
from journal.proposals.transaction_ids import BLOCK_MAX, LEASED_NODES, NODE_BITS
from journal.proposals.transaction_status import CLOCKS_APART_US_MAX
from tests.frontend.services.test_cluster_locks import Cluster, JournalLink

MEMBER = 1


class Host:
    """A gateway's clock, and its connection to the journal, which can lose verdicts."""

    def __init__(self, cluster: Cluster, node: int) -> None:
        self.skew_seconds = 0.0
        self.loses_verdicts = False
        self._cluster, self._node = cluster, node

    def wall_us(self) -> int:
        return max(int((self._cluster.now + self.skew_seconds) * 1e6), 0)

    def monotonic(self) -> float:
        return self._cluster.now

    def propose(self, proposal: Proposal, callback: Callable[[Verdict], None]) -> None:
        verdict = self._cluster.propose(self._node, proposal)
        self._cluster.deliver_events()
        callback(Verdict(Outcome.NOT_LEADER) if self.loses_verdicts else verdict)

    def start(self) -> NodeLease:
        async def new_txid() -> int:
            return next(self._cluster.numbers) << NODE_BITS | MEMBER

        name = f"g{self._node}"
        lease = NodeLease(self._cluster.views[self._node], self, self, name, Peer(name, name, 1), "north")
        asyncio.run(lease.acquire(new_txid))
        return lease


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path, (MEMBER, 2, 3, 4))
    yield made
    for view in made.views.values():
        view.close()


def expiry_of(cluster: Cluster) -> LeaseExpiry:
    view, journal = cluster.views[MEMBER], JournalLink(cluster, MEMBER)
    return LeaseExpiry(view, journal, lambda: next(cluster.numbers) << NODE_BITS | MEMBER, lambda: cluster.now)


def pass_seconds(cluster: Cluster, seconds: float, *work: Callable[[], object]) -> None:
    for _ in range(int(seconds)):
        cluster.now += 1
        for each in work:
            each()


def test_a_start_costs_one_commit_and_an_idle_gateway_writes_rarely(cluster: Cluster) -> None:
    view, lease = cluster.views[MEMBER], Host(cluster, 2).start()
    assert view.frontier.position == 1
    assert gateways_in(view, "north") == {"g2": Peer("g2", "g2", 1)}
    assert not gateways_in(view, "south")
    pass_seconds(cluster, 10 * RENEWAL_SECONDS, lease.maintain, expiry_of(cluster).poll)
    assert view.frontier.position == 11
    asyncio.run(lease.release())
    assert has_left(view, lease.number)
    with pytest.raises(LeaseLost):
        lease.ids.next()
    assert Host(cluster, 3).start().number == lease.number


def test_a_gateway_with_an_old_view_does_not_get_a_number_that_is_taken(cluster: Cluster) -> None:
    cluster.cut_off.add(3)
    first = Host(cluster, 2).start()
    cluster.cut_off.clear()
    assert [first.number, Host(cluster, 3).start().number] == list(LEASED_NODES[:2])


def test_a_silent_gateway_loses_its_number_and_stops(cluster: Cluster) -> None:
    view, lease, expiry = cluster.views[MEMBER], Host(cluster, 2).start(), expiry_of(cluster)
    pass_seconds(cluster, EXPIRY_SECONDS, expiry.poll)
    assert not has_left(view, lease.number)
    pass_seconds(cluster, 2, expiry.poll)
    assert has_left(view, lease.number)
    with pytest.raises(LeaseLost):
        lease.maintain()


def test_a_later_gateway_needs_only_seconds_to_clean_up_after_a_dead_one(cluster: Cluster) -> None:
    view, dead, expiry = cluster.views[MEMBER], Host(cluster, 2).start(), expiry_of(cluster)
    cluster.now += EXPIRY_SECONDS + 1
    Host(cluster, 3).start()
    assert has_expired_leases(view)
    assert set(gateways_in(view, "north")) == {"g3"}
    pass_seconds(cluster, GRACE_SECONDS + 2, expiry.poll)
    assert not has_expired_leases(view)
    assert has_left(view, dead.number)


def test_a_jump_of_the_journals_clock_ends_no_lease(cluster: Cluster) -> None:
    lease, jump_seconds = Host(cluster, 2).start(), 0
    view = cluster.views[MEMBER]
    expiry = LeaseExpiry(view, Host(cluster, MEMBER), lease.ids.next, lambda: cluster.now - jump_seconds)
    pass_seconds(cluster, GRACE_SECONDS + 2, expiry.poll, lease.maintain)
    cluster.now += (jump_seconds := 86400)
    Host(cluster, 3).start()
    pass_seconds(cluster, GRACE_SECONDS + 2, expiry.poll, lease.maintain)
    assert not has_left(view, lease.number)


def test_an_outage_of_the_journal_ends_no_lease(cluster: Cluster) -> None:
    early, late, expiry = Host(cluster, 2).start(), Host(cluster, 3).start(), expiry_of(cluster)
    expiry.poll()
    cluster.cut_off = {2, 3}
    pass_seconds(cluster, 3600, early.maintain, late.maintain, early.ids.next)
    cluster.cut_off = {3}
    pass_seconds(cluster, GRACE_SECONDS - 1, expiry.poll, early.maintain, late.maintain)
    cluster.cut_off = set()
    pass_seconds(cluster, EXPIRY_SECONDS + 2, expiry.poll, late.maintain, early.maintain)
    assert early.ids.next() >> NODE_BITS >= cluster.now * 1e6


def test_ids_end_at_the_mark_while_it_cannot_be_renewed(cluster: Cluster) -> None:
    lease = Host(cluster, 2).start()
    blocks = []
    with pytest.raises(LeaseLost):
        while True:
            blocks.append(lease.ids.block(BLOCK_MAX))
    assert blocks[-1][-1] >> NODE_BITS <= cluster.now * 1e6 + RESERVED_US
    with pytest.raises(LeaseLost):
        lease.maintain()


@pytest.mark.parametrize("seed", range(3))
def test_no_id_is_used_twice(cluster: Cluster, seed: int) -> None:
    chance, expiry = Random(seed), expiry_of(cluster)
    hosts = {node: Host(cluster, node) for node in (2, 3, 4)}
    running: dict[int, NodeLease] = {}
    leases: list[NodeLease] = []  # those that are not running stand for paused processes, which allocate at any time
    spans: dict[NodeLease, list[int]] = {}
    for _ in range(600):
        node = chance.choice(list(hosts))
        host = hosts[node]
        match chance.randrange(8):
            case 0 if node not in cluster.cut_off and not host.loses_verdicts:
                running[node] = host.start()
                leases.append(running[node])
            case 1 if node in running:
                with suppress(LeaseLost):
                    asyncio.run(running.pop(node).release())
            case 2:
                cluster.cut_off = set(chance.sample(list(hosts), chance.randrange(2)))
            case 3:
                host.skew_seconds = chance.choice([0, 0, -900, -100, 50, 900])
            case 4:
                host.loses_verdicts = chance.random() < 0.2
            case _:
                cluster.now += chance.random() * (GRACE_SECONDS - 1)
                expiry.poll()
                for each, lease in list(running.items()):
                    try:
                        lease.maintain()
                    except LeaseLost:
                        del running[each]
        for lease in chance.sample(leases, min(len(leases), 5)):
            with suppress(LeaseLost):
                ids = lease.ids.block(chance.choice([1, BLOCK_MAX]))
                spans.setdefault(lease, [ids[0], 0])[1] = ids[-1]
    ordered = sorted((lease.number, *span) for lease, span in spans.items())
    reused = [(one, other) for one, other in zip(ordered, ordered[1:], strict=False) if one[0] == other[0]]
    assert len(reused) > 5
    assert all(one[2] < other[1] for one, other in reused)


def test_ids_stay_near_the_journal_whatever_the_clock(cluster: Cluster) -> None:
    host = Host(cluster, 2)
    host.skew_seconds = 86400
    lease = host.start()
    pass_seconds(cluster, 10 * RENEWAL_SECONDS, lease.maintain, lease.ids.next)
    assert abs((lease.ids.next() >> NODE_BITS) - cluster.now * 1e6) < CLOCKS_APART_US_MAX
