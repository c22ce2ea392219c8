"""Faults timed to hit leadership changes, which random faults do too rarely.

Most of Raft's safety arguments concern the time around an election: which voter is bound to which leader, which of two
leaders may still respond, and whose acknowledgments count in which term. These faults wait for a leadership change or
provoke one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from journal.event import Verdict
from tests.simulation.cluster import Cluster, SimulatedNode

if TYPE_CHECKING:
    from tests.simulation.nemesis import Nemesis

_AMBUSH_SECONDS_MAX = 3.0
_STEP_SECONDS = 0.005


def transfer(nemesis: Nemesis, cluster: Cluster) -> bool:
    """Transfer leadership, sometimes blocking the target's outgoing messages during the transfer."""
    leader = cluster.leader
    if leader is None:
        return False
    target = nemesis.chance.choice([node for node in cluster.members if node is not leader])
    _hand_over(cluster, leader, target)
    if nemesis.chance.random() < 0.4:
        delay, seconds = nemesis.chance.random() * 0.06, 0.2 + nemesis.seconds()
        cluster.loop.call_later(delay, lambda: _silence(nemesis, cluster, target, seconds))
    return True


def _hand_over(cluster: Cluster, leader: SimulatedNode, target: SimulatedNode) -> None:
    assert leader.replica is not None
    cluster.trace(leader.name, f"will transfer leadership to {target.name}")

    def ended(refusal: Verdict | None) -> None:
        cluster.trace(leader.name, "has handed over" if refusal is None else f"hands nothing over: {refusal.reason}")
        if refusal is None:
            cluster.count("leadership transferred")

    leader.call(leader.replica.members.transfer, target.name, ended)


def _silence(nemesis: Nemesis, cluster: Cluster, node: SimulatedNode, seconds: float) -> None:
    """Block all outgoing messages of `node`, which still receives messages."""
    if not nemesis.healed:
        ways = [(node.name, other.name) for other in cluster.nodes if other is not node]
        nemesis.block(cluster, ways, f"{node.name} cannot send", seconds=seconds)


def _deafen(nemesis: Nemesis, cluster: Cluster, node: SimulatedNode, seconds: float) -> None:
    """Block all incoming messages of `node`, which can still send messages."""
    if not nemesis.healed:
        ways = [(other.name, node.name) for other in cluster.nodes if other is not node]
        nemesis.block(cluster, ways, f"{node.name} cannot receive", seconds=seconds, cut=False)


def ambush(nemesis: Nemesis, cluster: Cluster) -> bool:
    """Provoke an election, and inject a one-way partition when a member becomes a candidate.

    The election is provoked by blocking the leader's messages to one member. The partition then blocks either the
    candidate's outgoing messages, or the old leader's incoming messages so that it does not learn of its successor.
    """
    leader = cluster.leader
    if leader is None:
        return False
    chance = nemesis.chance
    silenced = chance.random() < 0.3
    seconds = 0.2 + chance.random() * 0.4
    until = cluster.loop.time() + _AMBUSH_SECONDS_MAX

    def strike(candidate: SimulatedNode) -> None:
        if cluster.loop.time() > until or candidate is leader:
            return
        cluster.on_candidate = lambda node: None
        cluster.count("candidate ambushed")
        if silenced:
            _silence(nemesis, cluster, candidate, seconds)
        else:
            _deafen(nemesis, cluster, leader, seconds)

    cluster.on_candidate = strike
    deaf = chance.choice([node for node in cluster.members if node is not leader])
    nemesis.block(
        cluster,
        [(leader.name, deaf.name)],
        f"{deaf.name} does not hear {leader.name}",
        seconds=0.5 + seconds,
        cut=False,
    )
    return True


def sleep(nemesis: Nemesis, cluster: Cluster) -> bool:
    """Put all members to sleep and wake them, or all but a leader that is cut off and still has its lease."""
    chance = nemesis.chance
    spared = cluster.leader if chance.random() < 0.5 else None
    seconds = nemesis.seconds() if spared is None else chance.random() * 0.1
    if spared is not None:
        _silence(nemesis, cluster, spared, 0.6)
        _deafen(nemesis, cluster, spared, 0.6)
    for node in cluster.members:
        if node is not spared:
            node.sleep(wakes_with_demand=chance.random() < 0.6)
            nemesis.last(seconds + chance.random() * 0.02, node.start_unless_up)
    return True


def return_of_the_leader(nemesis: Nemesis, cluster: Cluster) -> bool:
    """Depose and re-elect a leader while acknowledgments from its old term are still in flight.

    In a five-member cluster, the leader and one follower are partitioned from the rest and keep appending entries that
    cannot commit, until the majority elects a new leader. Leadership is then transferred back before the follower's
    delayed acknowledgments reach the old leader.
    """
    leader = cluster.leader
    if leader is None or len(cluster.members) < 5:
        return False
    cluster.loop.create_task(_return(nemesis, cluster, leader), context=cluster.context.copy())
    return True


async def _return(nemesis: Nemesis, cluster: Cluster, leader: SimulatedNode) -> None:
    chance = nemesis.chance
    others = [node for node in cluster.members if node is not leader]
    partner = chance.choice(others)
    rest = [node for node in others if node is not partner]
    link = cluster.network.link(partner.name, leader.name)
    factor = 1.0 / max(link.seconds, 1e-5)  # Slow the link to its maximum delay.
    link.slow *= factor
    ways = [way for a in (leader, partner) for b in rest for way in ((a.name, b.name), (b.name, a.name))]
    for source, target in ways:
        cluster.network.block(source, target)
    cluster.trace("-", f"{leader.name} and {partner.name} are cut off; {partner.name} → {leader.name} is slow")
    cluster.flood(leader)

    def overruled() -> bool:
        return any(node.replica is not None and node.replica.is_leader for node in rest)

    await _until(cluster, overruled, 0.8)
    for source, target in ways:
        cluster.network.unblock(source, target)
    cluster.trace("-", f"{leader.name} and {partner.name} are back")
    deadline = cluster.loop.time() + 0.8
    while cluster.loop.time() < deadline and not (leader.replica is not None and leader.replica.is_leader):
        successor = cluster.leader
        if successor is not None and successor is not leader and successor.replica is not None and leader.up:
            successor.call(successor.replica.members.transfer, leader.name)
        await asyncio.sleep(_STEP_SECONDS)
    if leader.replica is not None and leader.replica.is_leader:
        cluster.count("leader returned")
        cluster.flood(leader)
    await asyncio.sleep(0.6)
    link.slow /= factor
    cluster.trace("-", f"{partner.name} → {leader.name} is as before")


async def _until(cluster: Cluster, condition: Callable[[], bool], seconds: float) -> None:
    deadline = cluster.loop.time() + seconds
    while not condition() and cluster.loop.time() < deadline:  # noqa: ASYNC110 - virtual time
        await asyncio.sleep(_STEP_SECONDS)
