"""Fault injector: every five seconds, inject the next fault of a shuffled list and heal it a few seconds later.

The seed alone determines each fault's kind, duration and severity, and the choice among equivalent victims. Which node
is the leader at that time is up to the cluster. Before each fault, the nemesis waits a bounded time for the cluster to
become healthy, so that later measurements can be attributed to that fault. In a cluster with storage
nodes, it then sets ranges in motion, so that the fault hits a split or a move.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import Random

from deploy.server.admin.api import ControlError, DrainOrder, send_admin_request
from deploy.server.sandbox.faults import ClusterError
from storage.ranges.replica_files import RANGES_NAME
from tests.cluster.chaos.recorder import now_us
from tests.local_cluster import LocalCluster

INTERVAL_SECONDS = 5.0
LASTS_SECONDS = (0.8, 3.0)
HEALTHY_SECONDS_MAX = 10.0
"""Maximum wait for a healthy cluster before a fault is injected."""
BACK_SECONDS_MAX = 60.0
"""Time within which a restarted node must be ready, or the run fails."""
BUILD_SECONDS_MAX = 3.0
"""Maximum wait for a storage node to start building a replica before a fault is injected."""
_POLL_SECONDS = 0.05
_BUILD_POLL_SECONDS = 0.002
_KIND_OF_TARGET = {"witness": "witness", "gateway": "gateway", "storage": "storage node", "builder": "storage node"}

Act = Callable[[LocalCluster, str, float], None]
"""A function that injects a fault. Its arguments are (cluster, victim, severity from 0 to 1)."""


@dataclass(frozen=True)
class Fault:
    """A kind of fault.

    Attributes:
        target: `leader`, `follower` (a member that is neither the leader nor a witness), `witness`, `gateway`,
            `storage`, `builder` (a storage node that is building a replica) or `any`. A fault is skipped in a cluster
            without such nodes.
        strike: Injects the fault. It is undone by `LocalCluster.heal`, restarting stopped nodes and resuming
            paused ones.
        silences: Whether commits acknowledged by the victim's gateway are excluded from the measured gaps.
        stops: Whether the fault may cause the node to exit.
    """

    name: str
    target: str
    strike: Act
    silences: bool = False
    stops: bool = False


@dataclass
class Strike:
    """One injected fault. Times are in microseconds on the clients' clock.

    Attributes:
        whole: Whether the cluster had recovered from all earlier faults when this one began.
        whole_us: When the cluster recovered from this fault, or 0 if it did not recover before the next one.
        is_during_build: Whether a storage node was building a replica, for a split or a move, when the fault began.
    """

    fault: Fault
    victim: str
    leader: str
    began_us: int
    whole: bool
    healed_us: int = 0
    whole_us: int = 0
    note: str = ""
    is_during_build: bool = False


def _nothing(cluster: LocalCluster, victim: str, strength: float) -> None:
    """Inject no fault, to provide a baseline for the measurements."""


def _kill(cluster: LocalCluster, victim: str, strength: float) -> None:
    cluster.kill(victim)


def _kill_all(cluster: LocalCluster, victim: str, strength: float) -> None:
    for node in cluster.nodes:
        cluster.kill(node.name)


def _pause(cluster: LocalCluster, victim: str, strength: float) -> None:
    cluster.pause(victim)


def _isolate(cluster: LocalCluster, victim: str, strength: float) -> None:
    cluster.partition([victim])


def _mute(cluster: LocalCluster, victim: str, strength: float) -> None:
    cluster.partition([victim], one_way=True)


def _deafen(cluster: LocalCluster, victim: str, strength: float) -> None:
    cluster.drop_inbound([victim])


def _bridge(cluster: LocalCluster, victim: str, strength: float) -> None:
    cluster.bridge(victim)


def _split(cluster: LocalCluster, victim: str, strength: float) -> None:
    """Partition off the largest minority that contains the victim."""
    names = [node.name for node in cluster.nodes]
    place = names.index(victim)
    cluster.partition((names[place:] + names[:place])[: (len(names) - 1) // 2])


def _isolate_region(cluster: LocalCluster, victim: str, strength: float) -> None:
    cluster.partition([node.name for node in cluster.nodes if node.region == cluster.node(victim).region])


def _wipe(cluster: LocalCluster, victim: str, strength: float) -> None:
    cluster.kill(victim)
    shutil.rmtree(cluster.data(victim))


def _replace(cluster: LocalCluster, victim: str, strength: float) -> None:
    """Kill a storage node for good, tell the cluster to forget it, and add an empty one to its region."""
    gone, number = cluster.node(victim), len([*cluster.directory.glob("s*/boreal.toml")]) + 1
    cluster.kill(victim)
    cluster.nodes = tuple(node for node in cluster.nodes if node is not gone)
    cluster.add(f"s{number}", "storage", gone.region)
    set_draining(cluster, victim, is_draining=True)


def set_draining(cluster: LocalCluster, name: str, *, is_draining: bool) -> None:
    """Start or stop draining a storage node. Raises ClusterError or ControlError if the cluster cannot do so now."""
    send_admin_request(cluster.data(cluster.resolve(["leader"])[0]), DrainOrder(name, is_draining))


def _slow_disk(cluster: LocalCluster, victim: str, strength: float) -> None:
    cluster.slow_disk(victim, 20 + 180 * strength)


def _fill_disk(cluster: LocalCluster, victim: str, strength: float) -> None:
    cluster.fill_disk(victim)


def skew_by(skew_us_max: int) -> Act:
    """Return a fault that sets the victim's clock ahead or behind by up to `skew_us_max`."""

    def act(cluster: LocalCluster, victim: str, strength: float) -> None:
        cluster.skew(victim, round((2 * strength - 1) * skew_us_max))

    return act


def faults(skew_us_max: int = 5_000_000) -> tuple[Fault, ...]:
    """Return all kinds of fault."""
    skew = skew_by(skew_us_max)
    return (
        Fault("kill leader", "leader", _kill, silences=True),
        Fault("kill follower", "follower", _kill, silences=True),
        Fault("kill witness", "witness", _kill),
        Fault("kill all", "any", _kill_all),
        Fault("pause leader", "leader", _pause, silences=True),
        Fault("pause follower", "follower", _pause, silences=True),
        Fault("isolate leader", "leader", _isolate, silences=True),
        Fault("isolate follower", "follower", _isolate, silences=True),
        Fault("mute leader", "leader", _mute, silences=True),
        Fault("mute follower", "follower", _mute, silences=True),
        Fault("deafen leader", "leader", _deafen, silences=True),
        Fault("deafen follower", "follower", _deafen, silences=True),
        Fault("minority apart", "any", _split, silences=True),
        Fault("bridge", "any", _bridge),
        Fault("slow disk leader", "leader", _slow_disk),
        Fault("slow disk follower", "follower", _slow_disk),
        Fault("full disk leader", "leader", _fill_disk, silences=True, stops=True),
        Fault("full disk follower", "follower", _fill_disk, silences=True, stops=True),
        Fault("skew leader", "leader", skew),
        Fault("skew follower", "follower", skew),
        Fault("kill gateway", "gateway", _kill, silences=True),
        Fault("pause gateway", "gateway", _pause, silences=True),
        Fault("isolate gateway", "gateway", _isolate, silences=True),
        Fault("skew gateway", "gateway", skew),
        Fault("kill storage node", "storage", _kill),
        Fault("pause storage node", "storage", _pause),
        Fault("isolate storage node", "storage", _isolate),
        Fault("skew storage node", "storage", skew),
        Fault("wipe storage node", "storage", _wipe),
        Fault("replace storage node", "storage", _replace),
        Fault("kill builder", "builder", _kill),
        Fault("pause builder", "builder", _pause),
        Fault("isolate builder", "builder", _isolate),
        Fault("region apart", "gateway", _isolate_region),
        Fault("nothing", "any", _nothing),
    )


class Nemesis:
    """Injects faults into a cluster and heals them.

    Args:
        kinds: The faults to choose from. Each is used once before any is repeated.
        dice: Random number generator for the schedule.
        say: Prints one line of progress.
        going: Returns False when no further fault should be injected.
    """

    def __init__(
        self,
        cluster: LocalCluster,
        kinds: Sequence[Fault],
        dice: Random,
        say: Callable[[str], None],
        going: Callable[[], bool],
    ) -> None:
        present = {None, *(node.kind for node in cluster.nodes)}
        self._cluster = cluster
        self._kinds = [kind for kind in kinds if _KIND_OF_TARGET.get(kind.target) in present]
        self._dice = dice
        self._say = say
        self._going = going
        self._draining = ""
        self._began_us = now_us()
        self.strikes: list[Strike] = []
        self.problems: list[str] = []

    def run(self) -> None:
        """Inject faults until `going` returns False, then wait for the cluster to recover.

        This method blocks, so call it in a thread. The last fault is healed before it returns.
        """
        schedule = self._schedule()
        due = time.monotonic() + 1.0
        while self._going():
            time.sleep(max(0.0, min(_POLL_SECONDS, due - time.monotonic())))
            if time.monotonic() < due:
                continue
            whole = self.wait_until_healthy(HEALTHY_SECONDS_MAX)
            began = time.monotonic()
            self._strike(*next(schedule), whole=whole)
            due = max(began + INTERVAL_SECONDS, time.monotonic())
            if self.wait_until_healthy(due - time.monotonic()):
                self.strikes[-1].whole_us = now_us()
        if not self.wait_until_healthy(BACK_SECONDS_MAX):
            self.problems.append(f"the cluster is not whole {BACK_SECONDS_MAX:g} s after the last fault")

    def _schedule(self) -> Iterator[tuple[Fault, float, float, float]]:
        """Yield (fault, duration in seconds, victim selector, severity), determined only by the seed."""
        while True:
            deck = list(self._kinds)
            self._dice.shuffle(deck)
            for fault in deck:
                yield fault, self._dice.uniform(*LASTS_SECONDS), self._dice.random(), self._dice.random()

    def _strike(self, fault: Fault, seconds: float, which: float, strength: float, *, whole: bool) -> None:
        cluster = self._cluster
        leader = cluster.leader() or ""
        builders = self._move_ranges(strength)
        victim = self._victim(fault.target, leader, which, builders)
        strike = Strike(fault, victim, leader, now_us(), whole, is_during_build=bool(builders))
        self.strikes.append(strike)
        try:
            fault.strike(cluster, victim, strength)
        except (ClusterError, ControlError) as error:  # for example, the node has just exited on its own
            strike.note = str(error)
        time.sleep(seconds)
        strike.healed_us = now_us()
        cluster.heal()
        self._restore_nodes()
        when = (strike.began_us - self._began_us) / 1e6
        self._say(
            f"{when:8.1f} s  {fault.name:<20} {victim} for {seconds:.1f} s{'' if whole else ' (not whole before)'}"
        )

    def _move_ranges(self, which: float) -> list[str]:
        """Drain a storage node, or let the drained one take its share again. Return the nodes that then build."""
        cluster = self._cluster
        names = [node.name for node in cluster.nodes if node.kind == "storage node"]
        if not names:
            return []
        drained = "" if self._draining in names else names[int(which * len(names))]
        with suppress(ClusterError, ControlError):  # there is no leader; the report counts the faults without a build
            set_draining(cluster, drained or self._draining, is_draining=bool(drained))
            self._draining = drained
        deadline = time.monotonic() + BUILD_SECONDS_MAX
        while True:
            builders = [name for name in names if any((cluster.data(name) / RANGES_NAME).glob("*.new"))]
            if builders or time.monotonic() > deadline:
                return builders
            time.sleep(_BUILD_POLL_SECONDS)

    def _victim(self, target: str, leader: str, which: float, builders: Sequence[str] = ()) -> str:
        nodes = self._cluster.nodes
        of_kind = [node.name for node in nodes if node.kind == _KIND_OF_TARGET.get(target)]
        candidates = {
            "leader": [leader] if leader else [],
            "follower": [node.name for node in nodes if node.is_member and not node.witness and node.name != leader],
            "builder": builders or of_kind,
        }.get(target, of_kind) or [node.name for node in nodes]
        return candidates[int(which * len(candidates))]

    def _restore_nodes(self) -> None:
        """Resume paused nodes and restart nodes that have exited."""
        cluster = self._cluster
        for name, status in cluster.ended().items():
            self.strikes[-1].note += f"{name} stopped by itself with exit status {status}; "
            if not self.strikes[-1].fault.stops:
                self.problems.append(
                    f"{name} stopped by itself with exit status {status} ({self.strikes[-1].fault.name})"
                )
        for node in cluster.nodes:
            if cluster.process(node.name) is not None:
                cluster.resume(node.name)
            elif node.name not in cluster._children:  # otherwise it is starting, and has yet to lock its directory
                cluster.start(node.name)

    def wait_until_healthy(self, seconds_max: float) -> bool:
        """Wait until all nodes are ready and the leader is not a witness. Return False on timeout.

        Nodes that exit during the wait are restarted.
        """
        deadline = time.monotonic() + seconds_max
        while not self._is_healthy():
            if time.monotonic() > deadline:
                return False
            time.sleep(_POLL_SECONDS)
        return True

    def _is_healthy(self) -> bool:
        statuses = [self._cluster.status(node.name) for node in self._cluster.nodes]
        if all(status is not None and status.ready for status in statuses):
            return any(status.leader and status.kind != "witness" for status in statuses if status is not None)
        for name, status in self._cluster.ended().items():
            # A full disk can stop a node even after space is available again, because the node may notice late.
            last = self.strikes[-1] if self.strikes else None
            if last is None or not last.fault.stops:
                self.problems.append(f"{name} ended with exit status {status}")
            self._cluster.start(name)
        return False
