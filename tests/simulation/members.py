"""The simulated operator, which changes cluster membership one step at a time, as a fleet does.

    replace: remove ─▶ stop the machine and wipe its disk ─▶ add it again as a learner ─▶ promote
    grow:    add a spare as a learner ─▶ promote

Each step is retried, despite any concurrent faults, until a leader with a lease reports that it is done. If the disk is
lost before the removal, the member restarts empty while it is still a voter, and it must refuse to run until it has
been removed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from random import Random
from typing import TYPE_CHECKING

from journal.configuration import Change, Member
from journal.event import Verdict
from journal.runtime.replica import Replica
from tests.journal.simulated import Loss
from tests.simulation.cluster import WITHOUT_DISK, Cluster, SimulatedNode

if TYPE_CHECKING:
    from tests.simulation.nemesis import Nemesis

_STEP_SECONDS_MAX = 1.0
_RETRY_SECONDS = 0.1


class Operator:
    """A simulated administrator that changes the membership of a cluster.

    Attributes:
        busy: True while a change is in progress. The next change must wait.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chance = Random(f"{cluster.seed}/operator")
        self.busy = False

    def replace(self, node: SimulatedNode, *, disk_first: bool) -> None:
        """Start replacing a member with the same machine on an empty disk.

        If `disk_first` is True, the disk is lost before the member is removed.
        """
        self._begin(self._replace(node, disk_first))

    def grow(self, spare: SimulatedNode) -> None:
        """Start adding a spare node as a voter."""
        self._begin(self.join(spare))

    def move_vote(self, first: SimulatedNode, second: SimulatedNode) -> None:
        """Start moving one vote from `first` to `second`, which may be a spare, and back."""
        self._begin(self._move_vote(first, second))

    async def _move_vote(self, first: SimulatedNode, second: SimulatedNode) -> None:
        if second.absent:
            await self.join(second)
        for voter, standby in ((first, second), (second, first)):
            await self.change(Change.PROMOTE, standby)
            await self.change(Change.DEMOTE, voter)
            self._cluster.count("voter demoted")
            await asyncio.sleep(self._chance.random() * 0.5)

    def _begin(self, work: Coroutine[None, None, None]) -> None:
        assert not self.busy
        self.busy = True
        self._cluster.loop.create_task(self._work(work), context=self._cluster.context.copy())

    async def _work(self, work: Coroutine[None, None, None]) -> None:
        await work
        self.busy = False

    async def _replace(self, node: SimulatedNode, disk_first: bool) -> None:
        cluster = self._cluster
        if disk_first:
            node.expected_failures.add(WITHOUT_DISK)
            node.crash(Loss.EVERYTHING)
            node.lose_disk()
            node.start()
            await asyncio.sleep(self._chance.random() * 0.5)
        node.expected_failures.add("removed")
        await self.change(Change.REMOVE, node)
        cluster.count("member removed")
        if not disk_first:
            node.crash(Loss.NOTHING)
            node.absent = True
            await asyncio.sleep(self._chance.random() * 0.5)
            node.lose_disk()
        node.expected_failures.discard("removed")
        await self.join(node)
        node.expected_failures.discard(WITHOUT_DISK)

    async def join(self, node: SimulatedNode) -> None:
        """Add a machine with an empty disk as a learner, then promote it to voter."""
        node.absent = False
        node.joining = True
        node.start_unless_up()
        await self.change(Change.ADD, node)
        self._cluster.count("learner added")
        await asyncio.sleep(self._chance.random() * 0.2)
        await self.change(Change.PROMOTE, node)
        self._cluster.count("learner promoted")

    async def change(self, change: Change, node: SimulatedNode) -> None:
        """Request one membership change, retrying until a leader reports that it is done."""
        member = Member(node.name, node.name, 1, witness=node.witness)
        told = ""
        while not self._cluster.finished:
            leader = next(
                (each for each in self._cluster.nodes if each.up and each.replica and each.replica.reads.has_lease),
                None,
            )
            if leader is not None and leader.replica is not None:
                if _is_done(leader.replica, change, node.name):
                    self._cluster.trace("-", f"{change.value} {node.name}: confirmed by {leader.name}")
                    if change is Change.ADD and node.up and node.replica is not None:
                        matched = leader.replica.consensus.matched_index(node.name)
                        assert matched <= node.replica.log.last_index, "the leader counts entries of a former disk"
                    return
                if change in (Change.DEMOTE, Change.REMOVE) and leader is node:
                    leader.call(leader.replica.members.transfer)
                else:
                    verdict = await self._ask(leader, change, member)
                    reason = "" if verdict is None else verdict.reason
                    if reason and reason != told:
                        told = reason
                        self._cluster.trace(leader.name, f"{change.value} {node.name}: {reason}")
            await asyncio.sleep(_RETRY_SECONDS)

    async def _ask(self, leader: SimulatedNode, change: Change, member: Member) -> Verdict | None:
        answered: asyncio.Future[Verdict] = self._cluster.loop.create_future()

        def answer(verdict: Verdict) -> None:
            if not answered.done():
                answered.set_result(verdict)

        assert leader.replica is not None
        leader.call(leader.replica.members.change, change, member, answer)
        try:
            return await asyncio.wait_for(answered, _STEP_SECONDS_MAX)
        except TimeoutError:
            return None


def _is_done(leader: Replica, change: Change, name: str) -> bool:
    if leader.members.change_refusal:
        return False
    known = leader.membership.configuration.member(name)
    if change is Change.REMOVE:
        return known is None
    return known is not None and (change is Change.ADD or known.voter == (change is Change.PROMOTE))


def replace(nemesis: Nemesis, cluster: Cluster) -> bool:
    """Inject a disk loss or machine swap: remove a member and add it again with an empty disk."""
    if nemesis.operator.busy:
        return False
    node = nemesis.chance.choice(cluster.members)
    cluster.trace(node.name, "will be replaced")
    nemesis.operator.replace(node, disk_first=nemesis.chance.random() < 0.5)
    return True


def move_vote(nemesis: Nemesis, cluster: Cluster) -> bool:
    """Inject takeovers between the first of three voters and the spare, which is in the same region."""
    if nemesis.operator.busy or len(cluster.nodes) != 4:
        return False
    nemesis.operator.move_vote(cluster.nodes[0], cluster.nodes[3])
    return True


def grow(nemesis: Nemesis, cluster: Cluster) -> bool:
    """Inject a cluster expansion: add a spare node as a member."""
    spares = [node for node in cluster.nodes if node.absent]
    if nemesis.operator.busy or not spares:
        return False
    cluster.trace(spares[0].name, "will join")
    nemesis.operator.grow(spares[0])
    return True
