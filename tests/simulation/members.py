"""The simulated operator, which changes cluster membership one step at a time, as a fleet does.

    replace: start a machine with a new name ─▶ add it as a learner ─▶ promote
             remove the old member, at any time before, between or after those steps
    grow:    add a spare as a learner ─▶ promote

Each step is retried, despite any concurrent faults, until a leader with a lease reports that it is done. The operator
does not stop a removed member, which must stop by itself (`require_removed_to_stop`). At its removal, the member may be
running, stopped, cut off or without its disk, and it may be started again later.

Release 0.2.0 records no removals, and lets a name return. `reuse_name` follows its procedure.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from random import Random
from typing import TYPE_CHECKING

from journal.configuration import Change, Member
from journal.event import Verdict
from journal.runtime.replica import Replica
from tests.journal.simulated import Loss
from tests.simulation.cluster import REMOVED, WITHOUT_DISK, Cluster, SimulatedNode

if TYPE_CHECKING:
    from tests.simulation.nemesis import Nemesis

_STEP_SECONDS_MAX = 1.0
_RETRY_SECONDS = 0.1
_AIM_SECONDS = 0.001
_AIM_SECONDS_MAX = 0.5

STOP_SECONDS = 6.0
"""Time limit for a removed member to stop, once it can reach a member. A rejected node tries again after 2 s."""


class Operator:
    """A simulated administrator that changes the membership of a cluster.

    Args:
        aim: Called with a new member just before it is added, to inject faults at that time.

    Attributes:
        busy: True while a change is in progress. The next change must wait.
    """

    def __init__(self, cluster: Cluster, aim: Callable[[SimulatedNode], None] = lambda node: None) -> None:
        self._cluster = cluster
        self._aim = aim
        self._chance = Random(f"{cluster.seed}/operator")
        self.busy = False

    def replace(self, node: SimulatedNode) -> None:
        """Start replacing a member with a new machine that has a new name."""
        self._begin(self._replace(node))

    def reuse_name(self, node: SimulatedNode, *, disk_first: bool) -> None:
        """Start replacing a member with the same machine on an empty disk. Removals must not be recorded.

        If `disk_first` is True, the disk is lost before the member is removed.
        """
        self._begin(self._reuse_name(node, disk_first))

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

    async def _pause(self) -> None:
        """Wait for no time, or for up to so long that the others build a backlog and compact their logs."""
        await asyncio.sleep(self._chance.choice((0.0, 0.2, 1.0, 2.0)) * self._chance.random())

    async def _replace(self, node: SimulatedNode) -> None:
        await asyncio.gather(self._retire(node), self._bring_successor(node))

        # A founder on an empty disk is a voter in its own eyes, and could form a cluster with another former founder.
        others_have_stopped = all(each.absent for each in self._cluster.nodes if each.is_removed)
        if others_have_stopped and self._chance.random() < 0.5:
            if self._chance.random() < 0.5:
                node.expected_failures.add(WITHOUT_DISK)  # a lagging member may still know its former directory
                node.lose_disk()
                node.joining = not node.founder or self._chance.random() < 0.3
            self._cluster.count("removed member returned")
            _switch_on(node)

    async def _bring_successor(self, node: SimulatedNode) -> None:
        """Add a new machine, which starts before or after its addition. Sometimes the first one is given up."""
        await self._pause()
        if self._chance.random() < 0.15:
            unwanted = self._cluster.add_successor(node)
            _switch_on(unwanted)
            if self._chance.random() < 0.5:
                await self.change(Change.ADD, unwanted)
            await self._pause()
            await self.remove(unwanted)

        successor = self._cluster.add_successor(node)
        if self._chance.random() < 0.8:
            _switch_on(successor)
            await asyncio.sleep(self._chance.random())
        else:
            await self.change(Change.ADD, successor)
        await self._pause()
        self._aim(successor)
        await asyncio.sleep(self._chance.random() * 0.1)
        await self.join(successor)

    async def _retire(self, node: SimulatedNode) -> None:
        """Remove a member, which may miss that or a part of it."""
        await self._pause()
        fate = self._chance.choice(("runs", "loses its disk", "is stopped", "is cut off"))
        self._cluster.trace(node.name, f"{fate} during its removal")
        if fate == "loses its disk":
            await self._lose_disk(node)
        removing = asyncio.ensure_future(self.remove(node))

        # The fault strikes immediately, or when the member has its removal in its log and may not have applied it.
        if fate in ("is stopped", "is cut off"):
            if self._chance.random() < 0.5:
                await self._until_removal_arrives(node)
            undo = self._switch_off(node) if fate == "is stopped" else self._cut_off(node)
            await removing
            await asyncio.sleep(self._chance.random() * 2.5)  # the others disconnect it after 1.2 s
            undo()
        await removing

    async def _until_removal_arrives(self, node: SimulatedNode) -> None:
        for _ in range(round(_AIM_SECONDS_MAX / _AIM_SECONDS)):
            if not node.up or node.replica is None or node.replica.membership.configuration.member(node.name) is None:
                return
            await asyncio.sleep(_AIM_SECONDS)

    def _switch_off(self, node: SimulatedNode) -> Callable[[], None]:
        """Stop a machine, and return the function that starts it again."""
        node.crash(self._chance.choice(list(Loss)))
        node.absent = True
        return partial(_switch_on, node)

    def _cut_off(self, node: SimulatedNode) -> Callable[[], None]:
        """Block all links of a machine, and return the function that restores them."""
        network, others = self._cluster.network, [each.name for each in self._cluster.nodes if each is not node]
        ways = [way for other in others for way in ((node.name, other), (other, node.name))]
        for way in ways:
            network.block(*way)

        def restore() -> None:
            self._cluster.trace(node.name, "is no longer cut off")
            for way in ways:
                network.unblock(*way)

        return restore

    async def _lose_disk(self, node: SimulatedNode) -> None:
        """Restart a voter on an empty disk, on which it must refuse to run."""
        node.expected_failures.add(WITHOUT_DISK)
        node.crash(Loss.EVERYTHING)
        node.lose_disk()
        node.start()
        await asyncio.sleep(self._chance.random() * 0.5)

    async def _reuse_name(self, node: SimulatedNode, disk_first: bool) -> None:
        if disk_first:
            await self._lose_disk(node)
        await self.change(Change.REMOVE, node)
        if not disk_first:
            node.crash(Loss.NOTHING)
            node.absent = True
            await asyncio.sleep(self._chance.random() * 0.5)
            node.lose_disk()
        await self.join(node)
        node.expected_failures.discard(WITHOUT_DISK)

    async def remove(self, node: SimulatedNode) -> None:
        """Remove a node for good, and leave it running."""
        node.expected_failures.add(REMOVED)
        await self.change(Change.REMOVE, node)
        self._cluster.count("member removed")

    async def join(self, node: SimulatedNode) -> None:
        """Add a machine with an empty disk as a learner, then promote it to voter."""
        node.joining = True
        _switch_on(node)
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
                if _is_done(leader.replica, change, node):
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


def _switch_on(node: SimulatedNode) -> None:
    node.absent = False
    node.start_unless_up()


def _is_done(leader: Replica, change: Change, node: SimulatedNode) -> bool:
    if leader.members.change_refusal:
        return False
    configuration = leader.membership.configuration
    known = configuration.member(node.name)
    if change is Change.REMOVE:
        return node.name in configuration.removed if node.is_removed else known is None
    return known is not None and (change is Change.ADD or known.voter == (change is Change.PROMOTE))


async def require_removed_to_stop(cluster: Cluster) -> None:
    """Wait until the removed nodes have stopped by themselves, or raise AssertionError. All faults must have ended."""

    def knows_a_member(node: SimulatedNode) -> bool:
        if not node.up or node.replica is None:
            return True  # it is about to start
        return any(node.replica.membership.configuration.member(each.name) for each in cluster.members)

    for node in [each for each in cluster.nodes if each.is_removed]:
        await cluster.wait_for(
            lambda node=node: node.absent or not knows_a_member(node),  # type: ignore[misc]  # mypy cannot infer it
            STOP_SECONDS,
            f"{node.name} was removed, and keeps running",
        )
        if not node.absent:  # All the members that it knows have been replaced, so it cannot learn anything.
            cluster.count("removed member left alone")
            node.crash(Loss.NOTHING)
            node.absent = True


def replace(nemesis: Nemesis, cluster: Cluster) -> bool:
    """Inject a machine swap: remove a member, and add a new one."""
    if nemesis.operator.busy:
        return False
    node = nemesis.chance.choice(cluster.members)
    cluster.trace(node.name, "will be replaced")
    nemesis.operator.replace(node)
    return True


def reuse_name(nemesis: Nemesis, cluster: Cluster) -> bool:
    """Inject a disk loss: remove a member and add it again with an empty disk. It needs `Plan.records_removals` off."""
    if nemesis.operator.busy:
        return False
    node = nemesis.chance.choice(cluster.members)
    cluster.trace(node.name, "will be replaced under its name")
    nemesis.operator.reuse_name(node, disk_first=nemesis.chance.random() < 0.5)
    return True


def move_vote(nemesis: Nemesis, cluster: Cluster) -> bool:
    """Inject takeovers between the first of three voters and the spare, which is in the same region."""
    if nemesis.operator.busy or len(cluster.nodes) != 4:
        return False
    nemesis.operator.move_vote(cluster.nodes[0], cluster.nodes[3])
    return True


def grow(nemesis: Nemesis, cluster: Cluster) -> bool:
    """Inject a cluster expansion: add a spare node as a member."""
    spares = [node for node in cluster.nodes if node.absent and not node.is_removed]
    if nemesis.operator.busy or not spares:
        return False
    cluster.trace(spares[0].name, "will join")
    nemesis.operator.grow(spares[0])
    return True
