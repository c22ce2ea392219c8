"""The harness for scenarios with slow members: a cluster in three regions, with production timing and steady clients.

It records what a user would see: the latency of each commit, and each change of a leader, a lease or a judgment.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from itertools import combinations, count
from random import Random
from typing import NamedTuple

from journal.event import Proposal, Verdict, WriteKind
from journal.runtime.replica import Replica
from journal.settings import ReplicaSettings
from tests.simulation.cluster import Cluster, SimulatedNode
from tests.simulation.link_faults import Ways
from tests.simulation.loop import SimulatedLoop
from tests.simulation.run import deterministic_world
from tests.simulation.shape import Shape

SETTINGS = ReplicaSettings(
    directory="/journal",
    window_us=20_000_000,
    raft_segment_bytes=1 << 20,
    event_segment_bytes=1 << 20,
    compact_bytes=4 << 20,
)
WITH_WITNESS = Shape(witness="n3", has_regions=True, good_clocks=True)
ROUND_TRIPS = (0.08, 0.06, 0.1)
"""Between n1 and n2, n1 and n3, and n2 and n3, in seconds."""
_WATCH_SECONDS = 0.05


class Commit(NamedTuple):
    """One transaction of a client on `node`. `seconds` includes its retries."""

    node: str
    began: float
    seconds: float


class Change(NamedTuple):
    """A change in what a node reports. `what` is "term", "lease", "members", "delayed" or "links"."""

    at: float
    node: str
    what: str
    value: object


def replica(node: SimulatedNode) -> Replica:
    """Return the replica of a running node."""
    assert node.replica is not None
    return node.replica


class Regions:
    """A cluster with clients and the record of what they and the members have seen. Times are virtual seconds."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.now = cluster.loop.time
        self.commits: list[Commit] = []
        self.changes: list[Change] = []
        self._undecided: dict[int, tuple[str, float]] = {}
        self._numbers = count()

    @property
    def full(self) -> list[SimulatedNode]:
        """Return the members with clients, the leader first."""
        return sorted(self.cluster.sql_nodes, key=lambda node: node is not self.cluster.leader)

    def around(self, node: SimulatedNode, *, inward: bool = True, outward: bool = True) -> Ways:
        """Return the directions of all links of a node."""
        others = [other.name for other in self.cluster.nodes if other is not node]
        return [(other, node.name) for other in others if inward] + [(node.name, other) for other in others if outward]

    async def start(self) -> None:
        """Start the members, and wait until a full member leads."""
        cluster = self.cluster
        cluster.start()
        cluster.loop.create_task(self._watch())
        await cluster.wait_for(lambda: cluster.leader in cluster.sql_nodes, 60.0, "no leader")

    def add_clients(self, node: SimulatedNode, per_second: float = 10, value_bytes: int = 100) -> None:
        """Begin transactions on a node at a steady rate, whether or not the earlier ones have ended."""

        def begin() -> None:
            self.cluster.loop.call_later(1 / per_second, begin)
            number = next(self._numbers)
            self._undecided[number] = node.name, self.now()
            self._attempt(node, number, bytes(value_bytes))

        begin()

    def _attempt(self, node: SimulatedNode, number: int, value: bytes) -> None:
        def decided(verdict: Verdict | None) -> None:
            if verdict is not None and verdict.committed:
                _, began = self._undecided.pop(number)
                self.commits.append(Commit(node.name, began, self.now() - began))
            else:
                self.cluster.loop.call_later(0.05, self._attempt, node, number, value, context=self.cluster.context)

        if not node.up:
            decided(None)
            return
        its, writes = replica(node), [(b"\0\0\0\x07\0\1%d" % (number % 100_000), value, int(WriteKind.UPDATE))]
        node.call(lambda: its.propose(Proposal(its.transaction_ids.next(), its.frontier.commit_ts, writes), decided))

    async def _watch(self) -> None:
        seen: dict[tuple[str, str], object] = {}
        while True:
            for node in self.cluster.nodes:
                for what, value in self._state(node).items():
                    if seen.get((node.name, what), value) != value or (value and (node.name, what) not in seen):
                        self.changes.append(Change(self.now(), node.name, what, value))
                    seen[node.name, what] = value
            await asyncio.sleep(_WATCH_SECONDS)

    def _state(self, node: SimulatedNode) -> dict[str, object]:
        if not node.up:
            return {}
        its = replica(node)
        return {
            "term": its.consensus.raftCurrentTerm,
            "lease": its.reads.leases.read_index() > 0,
            "members": set(its.slowness.members),
            "delayed": set(its.slowness.delayed),
            "links": set(its.slowness.links),
        }

    def changed(self, since: float, *kinds: str) -> list[Change]:
        """Return the changes from a time on: those of the given kinds, or all."""
        return [each for each in self.changes if each.at >= since and (not kinds or each.what in kinds)]

    def seconds_until_normal(self, node: SimulatedNode, since: float, normal_seconds: float) -> float:
        """Return how long after `since` the last transaction on a node began that took longer than is normal."""
        undecided = [Commit(name, began, self.now() - began) for name, began in self._undecided.values()]
        slow = [each for each in self.commits + undecided if each.node == node.name and each.seconds > normal_seconds]
        return max([since, *(each.began for each in slow)]) - since

    def longest_gap_seconds(self, node: SimulatedNode, since: float) -> float:
        """Return the longest time without a commit on a node, from `since` until now."""
        ends = [each.began + each.seconds for each in self.commits if each.node == node.name]
        times = [since, *(end for end in ends if end > since), self.now()]
        return max(later - earlier for earlier, later in zip(times, times[1:], strict=False))


def play[Result](
    scenario: Callable[[Regions], Awaitable[Result]],
    seed: int = 1,
    shape: Shape = WITH_WITNESS,
    round_trips: tuple[float, ...] = ROUND_TRIPS,
    jitter_seconds: float = 0.001,
) -> Result:
    """Run a scenario on a cluster that has not started yet. `jitter_seconds` is the mean in each direction."""
    chance, problems = Random(f"{seed}/regions"), list[str]()
    with deterministic_world(), contextlib.closing(SimulatedLoop(lambda: 0.002 * chance.random())) as loop:
        cluster = Cluster(seed, loop, lambda node, what: None, problems.append, shape, SETTINGS)
        for number, (one, other) in enumerate(combinations(cluster.nodes, 2)):
            for link in (cluster.network.link(one.name, other.name), cluster.network.link(other.name, one.name)):
                link.seconds, link.jitter = round_trips[number % len(round_trips)] / 2, jitter_seconds

        result: Result = loop.run_until_complete(scenario(Regions(cluster)), seconds_max=4000)
        cluster.finished = True
        assert not problems + loop.errors + loop.failures()
    return result
