"""Fault injection for a run. The seed determines each fault's kind, time, target and duration.

Faults last for a while and may overlap. `heal` ends all remaining faults. The cluster must then become healthy, and
liveness is checked from that point on.

Each fault function returns whether it found a target and injected the fault.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
from collections.abc import Callable
from random import Random

from journal.proposals.transaction_status import CLOCKS_APART_US_MAX
from tests.journal.simulated import Loss
from tests.simulation import link_faults
from tests.simulation.cluster import DISK_FULL, FSYNC_FAILED, Cluster, DiskPace, SimulatedNode
from tests.simulation.damage import damage_disk
from tests.simulation.leadership import ambush, return_of_the_leader, sleep, transfer
from tests.simulation.members import Operator, grow, move_vote, replace, reuse_name
from tests.simulation.network import Link

Undo = Callable[[], None]
Faults = dict[str, tuple[int, Callable[["Nemesis", Cluster], bool]]]


DEGRADATIONS = {
    "delay": link_faults.delay(0.2),
    "growing delay": link_faults.stages(*[(link_faults.delay(0.1 * step), 0.5) for step in range(1, 8)]),
    "loss": link_faults.loss(0.1),
    "low bandwidth": link_faults.bandwidth(20_000),
    "flapping": link_faults.flapping(0.25, 0.2),
    "flapping with resets": link_faults.flapping(1.0, 1.0, resets=True),
}


class Nemesis:
    """The fault injector, which picks random faults and applies them.

    Args:
        cluster: The target cluster.
        pause_seconds: Mean time between two faults.
        faults: Names of the faults to choose from. If empty, any fault may be chosen.
        known: The faults that can strike this cluster, if they are not `FAULTS`.

    Attributes:
        chance: This injector's random number generator.
        operator: The operator that performs membership changes.
        healed: True once no more faults may be injected.
    """

    def __init__(
        self, cluster: Cluster, pause_seconds: float = 0.5, faults: tuple[str, ...] = (), known: Faults | None = None
    ) -> None:
        self._cluster = cluster
        self._known = known = known or ({**FAULTS, **ON_REQUEST} if faults else FAULTS)
        self._aimed_at: SimulatedNode | None = None
        self.chance = Random(f"{cluster.seed}/nemesis")
        self._pause_seconds = pause_seconds
        self._lasting: dict[int, Undo] = {}
        self._count = 0
        self.healed = False
        names = faults or tuple(name for name in known if not cluster.shape.good_clocks or name not in CLOCKS)
        # Some runs use every kind of fault, and others repeat a few kinds.
        if not faults and self.chance.random() < 0.5:
            names = tuple(sorted(self.chance.sample(names, self.chance.randrange(1, 5))))
        self._names = names
        self._weights = [known[name][0] for name in names]
        self.operator = Operator(cluster, self._delay_addition)

    async def strike(self, seconds: float) -> None:
        """Inject faults for `seconds` of virtual time, then heal them all."""
        loop = self._cluster.loop
        end = loop.time() + seconds
        while True:
            pause = self.chance.expovariate(1.0) * self._pause_seconds
            if loop.time() + pause >= end:
                await asyncio.sleep(max(0.0, end - loop.time()))
                break
            await asyncio.sleep(pause)
            self.inject(self.chance.choices(self._names, self._weights)[0])
        self.heal()

    def inject(self, name: str, target: SimulatedNode | None = None) -> bool:
        """Inject one fault now, at `target` if that is given. Return whether it has struck."""
        self._aimed_at = target
        has_struck = not self.healed and self._known[name][1](self, self._cluster)
        self._aimed_at = None
        if has_struck:
            self._cluster.count(name)
        return has_struck

    def heal(self) -> None:
        """End every fault. A membership change in progress continues."""
        self.healed = True
        for number in sorted(self._lasting):
            self._lasting.pop(number)()
        self._cluster.on_candidate = lambda node: None
        for node in self._cluster.machines:
            node.start_unless_up()
        self._cluster.trace("-", "all faults have ended")

    # ---- helpers ----------------------------------------------------------------------------------------------------

    def last(self, seconds: float, undo: Undo) -> None:
        """Schedule `undo` to end a fault after `seconds`, or at `heal` if that comes first."""
        self._count += 1
        number = self._count
        self._lasting[number] = undo

        def end() -> None:
            if self._lasting.pop(number, None) is not None:
                undo()

        self._cluster.loop.call_later(seconds, end)

    def victim(self, nodes: list[SimulatedNode] | None = None) -> SimulatedNode:
        """Pick one of `nodes`, or of all machines, at random with a bias toward the leader."""
        if self._aimed_at is not None:
            return self._aimed_at
        nodes = nodes or self._cluster.machines
        leaders = [node for node in nodes if node.up and node.replica is not None and node.replica.is_leader]
        if leaders and self.chance.random() < (0.15 if self._cluster.clients else 0.4):
            return self.chance.choice(leaders)
        return self.chance.choice(nodes)

    def seconds(self) -> float:
        """Return a random fault duration, usually near the election timeout, where faults are most disruptive."""
        return self.chance.choice((0.05, 0.3, 0.6, 1.2)) * (0.5 + self.chance.random())

    def _delay_addition(self, node: SimulatedNode) -> None:
        """Let the entry that adds a node overtake the answers of some followers, and make the node slow to apply it."""
        cluster, leader, chance = self._cluster, self._cluster.leader, self.chance
        if self.healed or leader is None or not {"isolate", "slow_link", "slow_disk"} <= {*self._names}:
            return

        seconds = 0.5 + chance.random()  # These faults have to overlap.
        for follower in cluster.members:
            if follower not in (leader, node) and chance.random() < 0.5:
                link = cluster.network.link(follower.name, node.name)
                factor = 1 + chance.random() * 0.1 / link.seconds
                self._slow_down(link, factor, f"{follower.name} → {node.name}", seconds)
                ways = [(leader.name, follower.name)]
                self.block(cluster, ways, f"{follower.name} cannot hear {leader.name}", seconds=seconds)
        if chance.random() < 0.7:
            factor = 1 + chance.random() * 0.2 / node.pace.jitter
            self._slow_down(node.pace, factor, f"the disk of {node.name}", seconds)

    def _slow_down(self, part: Link | DiskPace, factor: float, what: str, seconds: float = 0.0) -> None:
        """Multiply the delays of a link or a disk for `seconds`, or for a random time."""
        self._cluster.trace("-", f"{what} is {factor:.0f} times slower")
        part.slow *= factor

        def normal() -> None:
            part.slow /= factor

        self.last(seconds or self.seconds(), normal)

    # ---- faults -----------------------------------------------------------------------------------------------------

    def crash(self, cluster: Cluster) -> bool:
        """Kill or power off one machine, either between callbacks or in the middle of its disk operations."""
        node = self.victim()
        if node.process is None:
            return False
        loss = self.chance.choice((Loss.NOTHING, Loss.EVERYTHING, Loss.SOME, Loss.SOME))
        if self.chance.random() < 0.5:
            node.crash_within(self.chance.randrange(12), loss)
        else:
            node.crash(loss)
        self.last(self.seconds(), node.start_unless_up)
        return True

    def crash_all(self, cluster: Cluster) -> bool:
        """Cut the power to all nodes simultaneously."""
        loss = self.chance.choice((Loss.EVERYTHING, Loss.SOME))
        for node in cluster.machines:
            node.crash(loss)
            self.last(self.seconds(), node.start_unless_up)
        return True

    def pause(self, cluster: Cluster) -> bool:
        """Pause one node and resume it later, like SIGSTOP and SIGCONT.

        Half of the nodes believe that all members have paused, as those of an idle cluster do.
        """
        node = self.victim()
        process = node.process
        if process is None or process.paused:
            return False
        cluster.trace(node.name, "is paused")
        cluster.loop.pause(process)

        def resume() -> None:
            if process.alive:
                cluster.trace(node.name, "resumes")
                if node.started and node.replica is not None and round(cluster.loop.time() * 1e6) % 2:
                    node.replica.resume()
                cluster.loop.resume(process)

        self.last(self.seconds(), resume)
        return True

    def isolate(self, cluster: Cluster) -> bool:
        """Block one node's incoming messages, its outgoing messages, or both."""
        node = self.victim()
        inward, outward = self.chance.choice(((True, True), (True, True), (True, False), (False, True)))
        ways = [
            way
            for other in cluster.machines
            if other is not node
            for way in (((other.name, node.name),) if inward else ()) + (((node.name, other.name),) if outward else ())
        ]
        if not (inward and outward):
            cluster.count("one-way partition")
        self.block(cluster, ways, f"partition around {node.name}: {'in' * inward}{'out' * outward} blocked")
        return True

    def bridge(self, cluster: Cluster) -> bool:
        """Partition the cluster into two halves that are connected only through one node.

        With three nodes, this leaves two nodes that cannot reach each other.
        """
        names = [node.name for node in cluster.machines]
        middle = self.victim().name
        others = [name for name in names if name != middle]
        self.chance.shuffle(others)
        half = len(others) // 2
        ways = [way for a in others[:half] for b in others[half:] for way in ((a, b), (b, a))]
        self.block(cluster, ways, f"bridge over {middle}")
        return True

    def split(self, cluster: Cluster) -> bool:
        """Partition a minority from the other nodes: one node of three, or two of five."""
        names = [node.name for node in cluster.machines]
        self.chance.shuffle(names)
        count = len(names) // 2
        ways = [way for a in names[:count] for b in names[count:] for way in ((a, b), (b, a))]
        self.block(cluster, ways, f"{' '.join(sorted(names[:count]))} apart from the others")
        return True

    def block(
        self, cluster: Cluster, ways: list[tuple[str, str]], what: str, *, seconds: float = 0.0, cut: bool | None = None
    ) -> None:
        """Block the (source, target) links in `ways` for a while, sometimes also resetting their connections."""
        cluster.trace("-", what)
        if cut is None:
            cut = self.chance.random() < 0.3
        for source, target in ways:
            cluster.network.block(source, target)
            if cut:
                cluster.network.cut_between(source, target, "the firewall said so")

        def heal() -> None:
            cluster.trace("-", f"ended: {what}")
            for source, target in ways:
                cluster.network.unblock(source, target)

        self.last(seconds or self.seconds(), heal)

    def cut(self, cluster: Cluster) -> bool:
        """Reset the connections between two nodes, which then reconnect."""
        one, other = self.chance.sample(cluster.machines, 2)
        cluster.trace("-", f"connections between {one.name} and {other.name} are cut")
        cluster.network.cut_between(one.name, other.name, "cut")
        return True

    def slow_link(self, cluster: Cluster) -> bool:
        """Multiply the latency of one direction of a link for a while."""
        one, other = self.chance.sample(cluster.machines, 2)
        link = cluster.network.link(one.name, other.name)
        self._slow_down(link, self.chance.choice((3.0, 20.0, 100.0)), f"{one.name} → {other.name}")
        return True

    def degrade(self, cluster: Cluster) -> bool:
        """Degrade one link or all links of a node, in one direction or both, for long enough to be found slow."""
        node = self.victim()
        others = [other.name for other in cluster.machines if other is not node]
        peers = self.chance.choice((others, others, [self.chance.choice(others)]))
        inward, outward = [(peer, node.name) for peer in peers], [(node.name, peer) for peer in peers]
        ways = self.chance.choice((inward + outward, inward + outward, inward, outward))
        kind = self.chance.choice(sorted(DEGRADATIONS))
        cluster.trace("-", f"{kind} on {', '.join(map(' → '.join, ways))}")
        self.last(4 + 8 * self.chance.random(), DEGRADATIONS[kind](cluster, ways))
        return True

    def catch_up(self, cluster: Cluster) -> bool:
        """Make a running follower catch up from a feed, which few short runs with SQL need by themselves."""
        node = self.victim()
        if node.replica is None or not node.started or node.replica.is_leader:
            return False
        node.call(node.replica.feeds.catch_up, False)
        return True

    def jump_clock(self, cluster: Cluster) -> bool:
        """Step one node's wall clock, usually by a small amount and sometimes by a large one.

        The skew between two clocks never exceeds what `sys.transaction_status` tolerates.
        """
        node = self.victim()
        step_us = self.chance.choice((-1, 1)) * self.chance.choice((1_000, 100_000, 2_000_000, 60_000_000))
        if abs(node.clock.offset_us + step_us) > CLOCKS_APART_US_MAX // 2 - 1_000_000:
            step_us = -step_us
        node.clock.offset_us += step_us
        cluster.trace(node.name, f"clock jumps by {step_us / 1e6:+.3f} s")
        return True

    def drift_clock(self, cluster: Cluster) -> bool:
        """Change one node's clock rate, within the 10% drift that the lease tolerates."""
        node = self.victim()
        now = cluster.loop.time()
        rate = 1 + (self.chance.random() - 0.5) * 0.16
        node.clock.set_rate(rate)
        cluster.trace(node.name, f"clock runs at {rate:.3f} from {now:.3f} s on")
        return True

    def slow_disk(self, cluster: Cluster) -> bool:
        """Multiply one node's fsync latency for a while."""
        node = self.victim(cluster.nodes)
        self._slow_down(node.pace, self.chance.choice((10.0, 100.0, 500.0)), f"the disk of {node.name}")
        return True

    def fail_synchronize(self, cluster: Cluster) -> bool:
        """Make an upcoming fsync fail, which must stop the node."""
        node = self.victim(cluster.nodes)
        if node.process is None:
            return False
        cluster.trace(node.name, "an fsync will fail")
        node.expected_failures.add(FSYNC_FAILED)
        node.disk.fail("synchronize", errno.EIO, after=self.chance.randrange(4))
        return True

    def old_image(self, cluster: Cluster) -> bool:
        """Restart a member and copy its disk, or put such a copy back.

        No commit may be lost if all members know of a later start, and no other member is still an old copy.
        """
        node = next((each for each in cluster.members if each.image is not None), None)
        if node is None:
            node = self.victim(cluster.members)
            node.crash(Loss.NOTHING)
            node.take_image()
        else:
            known = {each: each.replica.members.identities for each in cluster.members if each.up and each.replica}
            if len(known) < len(cluster.members) or any(each.has_gone_back for each in known.values()):
                return False
            for one, other in itertools.permutations(known, 2):
                replica = one.replica
                is_connected = replica is not None and replica.transport.is_connected(other.name)
                if not is_connected or [known[other].last_start_of(one.name)[1]] != known[one].starts[-1:]:
                    return False
            node.crash(Loss.NOTHING)
            node.put_back_image()
        node.start()
        return True

    def fill_disk(self, cluster: Cluster) -> bool:
        """Make one node's disk full for a while."""
        node = self.victim(cluster.nodes)
        disk = node.disk
        if node.process is None or disk.capacity_bytes is not None:
            return False
        cluster.trace(node.name, "disk is full")
        node.expected_failures.add(DISK_FULL)
        disk.capacity_bytes = disk.used_bytes()

        def free() -> None:
            cluster.trace(node.name, "disk has space again")
            node.disk.capacity_bytes = None
            node.expected_failures.discard(DISK_FULL)

        self.last(self.seconds(), free)
        return True


FAULTS: Faults = {
    "crash": (6, Nemesis.crash),
    "crash_all": (1, Nemesis.crash_all),
    "pause": (4, Nemesis.pause),
    "isolate": (5, Nemesis.isolate),
    "bridge": (2, Nemesis.bridge),
    "split": (2, Nemesis.split),
    "cut": (4, Nemesis.cut),
    "slow_link": (3, Nemesis.slow_link),
    "jump_clock": (2, Nemesis.jump_clock),
    "drift_clock": (1, Nemesis.drift_clock),
    "slow_disk": (2, Nemesis.slow_disk),
    "fail_synchronize": (1, Nemesis.fail_synchronize),
    "fill_disk": (1, Nemesis.fill_disk),
    "transfer": (2, transfer),
    "replace": (2, replace),
    "grow": (2, grow),
    "ambush": (2, ambush),
    "return_of_the_leader": (1, return_of_the_leader),
}
"""Maps each fault's name to (weight, function). The function returns False if it finds no target."""

ON_REQUEST: Faults = {
    "catch_up": (1, Nemesis.catch_up),
    "degrade": (16, Nemesis.degrade),
    "sleep": (8, sleep),
    "old_image": (24, Nemesis.old_image),
    "move_vote": (12, move_vote),
    "reuse_name": (2, reuse_name),
    "damage_disk": (16, damage_disk),
}
"""Faults that occur only if a plan names them."""

CLOCKS = ("jump_clock", "drift_clock")
"""Faults that are not injected into clusters with good clocks."""
