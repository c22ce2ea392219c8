"""A cluster of simulated nodes that can be started, crashed, paused and restarted, each with its own clock error.

    SimulatedNode ── Process (lost in a crash)     ── Replica ── Rows (an in-memory storage view)
                  ── SimulatedDisk (survives a crash, except for writes that were not fsynced)
                  ── NodeClock (with skew, drift and jumps)

The nodes run the production `Replica`; everything below its `Environment` is simulated. A caller that needs more on a
node, such as clients or SQL sessions, adds it in the `on_started` callback, which runs in the node's own
process.
"""

from __future__ import annotations

import asyncio
import errno
import re
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from random import Random
from typing import Any

from journal.configuration import Peer
from journal.disk_files import read_file, write_file
from journal.environment import Environment
from journal.errors import BorealError, DamagedEntry, DirectoryLost, MemberRemoved, NodeFatal
from journal.feeds.catch_up import LogRestored
from journal.runtime.repair import ArchivedEvents
from journal.runtime.replica import Replica, ReplicaSettings
from tests.journal.simulated import Loss, SimulatedDisk, SimulatedSynchronizer
from tests.simulation.history import Trace
from tests.simulation.loop import Process, SimulatedLoop
from tests.simulation.network import SimulatedNetwork
from tests.simulation.rows import Rows
from tests.simulation.shape import Shape

SYNCHRONIZATION_SECONDS_MAX = 1.0
"""Upper bound on fsync latency under any number of faults, so that pending fsyncs finish after the faults end."""

REPAIR_SECONDS_MAX = 30.0

EPOCH_US = 1_700_000_000_000_000
REGIONS = ("north", "south", "west")

REPLICA_SETTINGS = ReplicaSettings(
    directory="/journal",
    window_us=1_500_000,
    bulk_keys_max=24,
    entry_bytes_max=2 << 10,
    block_proposals_max=8,
    turn_bytes_max=16 << 10,
    waiting_proposals_max=64,
    waiting_bytes_max=64 << 10,
    transaction_bytes_max=32 << 10,
    raft_segment_bytes=16 << 10,
    event_segment_bytes=16 << 10,
    # Most runs compact the log, so a node that was down for a while or has an empty disk needs a peer's feed.
    compact_bytes=24 << 10,
    lagging_bytes_max=48 << 10,
    event_log_sync_seconds=0.5,
    heartbeat_seconds=0.05,
    election_seconds_min=0.3,
    election_seconds_max=0.6,
    unknown_after_seconds=0.4,
)
"""Replica settings with small limits, so that every bound, segment rollover and truncation occurs within seconds."""


@dataclass(frozen=True)
class Failure:
    """One kind of error with which a node may stop itself (see `SimulatedNode.expected_failures`).

    Attributes:
        error_type: The exact class. A subclass is another failure.
        code: The errno of the OSError that its message quotes, or None if there is none.
    """

    error_type: type[BorealError]
    code: int | None = None

    @classmethod
    def of(cls, error: BorealError) -> Failure:
        """Return the kind of an error."""
        quoted = re.search(r"\[Errno (\d+)\]", str(error))
        return cls(type(error), int(quoted[1]) if quoted else None)


FSYNC_FAILED = Failure(NodeFatal, errno.EIO)
DISK_FULL = Failure(NodeFatal, errno.ENOSPC)
WITHOUT_DISK = Failure(DirectoryLost)
REMOVED = Failure(MemberRemoved)


@dataclass(frozen=True)
class Geography:
    """A latency profile: one-way delays between pairs of nodes and the mean random jitter, in seconds."""

    name: str
    seconds: tuple[float, ...]
    jitter: float


GEOGRAPHIES = (
    Geography("rack", (0.0001, 0.0001, 0.0001), 0.0001),
    Geography("metro", (0.001, 0.004, 0.003), 0.001),
    Geography("regions", (0.006, 0.031, 0.030), 0.002),
)


class NodeClock:
    """A host's clocks. `monotonic` runs at its own rate, and `wall_us` adds an offset that faults change."""

    def __init__(self, loop: SimulatedLoop, rate: float, offset_us: int) -> None:
        self._loop = loop
        self._rate = rate
        self._since = loop.time()
        self._base = self._since
        self.offset_us = offset_us

    def set_rate(self, rate: float) -> None:
        """Make the clock run at `rate` times true time from now on."""
        self._base = self.monotonic()
        self._since = self._loop.time()
        self._rate = rate

    def wall_us(self) -> int:
        """Return this host's wall-clock time in microseconds since the Unix epoch."""
        return EPOCH_US + round(self.monotonic() * 1e6) + self.offset_us

    def monotonic(self) -> float:
        """Return this host's monotonic time in seconds."""
        return self._base + (self._loop.time() - self._since) * self._rate

    def true_error_us(self) -> int:
        """Return the absolute difference between `wall_us` and true time."""
        return abs(self.wall_us() - EPOCH_US - round(self._loop.time() * 1e6))


class NodeClockError:
    """A simulated clock synchronization daemon, which reports the true error plus a margin if it is `known`."""

    _MARGIN_US = 500

    def __init__(self, clock: NodeClock, known: bool) -> None:
        self._clock = clock
        self._known = known

    def error_us(self) -> int | None:
        """Return an upper bound on the clock error, or None if it is unknown."""
        return self._clock.true_error_us() + self._MARGIN_US if self._known else None


@dataclass
class DiskPace:
    """A disk's fsync latency: `seconds` plus a random delay with mean `jitter`, times the fault factor `slow`."""

    seconds: float
    jitter: float
    slow: float = 1.0


class SimulatedNode:
    """One simulated machine.

    Attributes:
        process: The node's current incarnation, or None while it is down.
        replica, rows: The replica and storage view of that incarnation.
        place: Decides the node's region and distances. A successor has that of its predecessor.
        expected_failures: The errors with which the node may currently stop itself. Any other one fails the run.
        is_damaged: True from damage to the disk until a scrub has found nothing more.
        absent: True if the node must not be started.
        joining: True if the node, when started with an empty disk, waits to be added to the cluster.
        boot_id: As in `Environment`. Without one, every start is like the first after a reboot.
    """

    def __init__(self, cluster: Cluster, number: int, name: str = "") -> None:
        chance = cluster.chance
        self.cluster = cluster
        self.number = self.place = number
        self.name = name or f"n{number}"
        self.disk = SimulatedDisk()
        self.image: SimulatedDisk | None = None
        good = cluster.shape.good_clocks
        drift, offset_us = (0.0004, 3_000) if good else (0.02, 200_000)
        self.clock = NodeClock(
            cluster.loop, 1 + (chance.random() - 0.5) * drift, chance.randrange(-offset_us, offset_us)
        )
        self.clock_error = NodeClockError(self.clock, good)
        self.pace = DiskPace(chance.choice((0.00005, 0.0005, 0.004)), chance.choice((0.0001, 0.001)))
        self.process: Process | None = None
        self.replica: Replica | None = None
        self.rows = Rows()
        self.has_rows = True
        self.incarnation = 0
        self.boot_id = ""
        self.stopped_at = float("inf")  # known only after `sleep`
        self._has_demand = False
        self.started = self.is_damaged = False
        self.expected_failures: set[Failure] = set()
        self.witness = self.name == cluster.shape.witness
        self.serves_sql = not self.witness
        self.founder = number <= cluster.shape.voters
        self.absent = self.joining = not self.founder

    def __str__(self) -> str:
        """Describe the node's state for the trace of a failed run."""
        replica = self.replica
        if replica is None or not self.started:
            return "is down" if self.process is None else "starts"
        report = replica.report()
        return (
            f"{'leads' if replica.is_leader else 'follows ' + str(report.leader)}, term {report.term}, entries to "
            f"{report.last_index}, committed {report.committed_index}, applied {report.applied_index}, position "
            f"{replica.frontier.position}, {'a voter' if replica.consensus.is_voter else 'no voter'} of "
            f"{[member.name for member in report.members]}{', catching up' if report.catching_up else ''}"
        )

    @property
    def up(self) -> bool:
        """Return whether the node's replica is serving."""
        return self.started and self.process is not None

    @property
    def is_removed(self) -> bool:
        """Return whether the operator has asked to remove this node for good."""
        return REMOVED in self.expected_failures

    def start(self) -> None:
        """Boot the node in a new process, which recovers the replica and then serves."""
        assert self.process is None
        self.incarnation += 1
        self.process = Process(self.name)
        self.cluster.trace(self.name, f"starts (boot {self.incarnation})")
        self.cluster.loop.create_task(self._run(self.process), context=self.process.context)

    def _environment(self) -> Environment:
        cluster = self.cluster
        chance = Random(f"{cluster.seed}/{self.name}/{self.incarnation}")
        return Environment(
            self.clock,
            chance,
            self.disk,
            cluster.network.of(self.name),
            self.clock_error,
            synchronizer=lambda loop, file: SimulatedSynchronizer(loop, lambda: self._synchronization_seconds(chance)),
            boot_id=self.boot_id,
        )

    async def _run(self, process: Process) -> None:
        cluster, environment = self.cluster, self._environment()
        known = [each for each in cluster.nodes if each.founder] if self.founder else cluster.members
        peers = [Peer(each.name, each.name, 1, each.witness) for each in known if each is not self]
        settings = cluster.replica_settings(self)
        replica = self.replica = Replica(environment, settings, address=(self.name, 1), peers=peers)
        replica.archived_events = cluster.archived_events
        try:
            await replica.start()
            if self.is_damaged and self.has_rows:  # as a node does before it replays events into its storage view
                is_usable = self.rows.position <= replica.frontier.position
                await replica.repair.require_events(self.rows.position if is_usable else 0, REPAIR_SECONDS_MAX)
        except NodeFatal as error:
            self._failed(process, error)
            return
        replica.lifetime.failed.add_done_callback(lambda future: self._failed(process, future.result()))
        self.started = True
        if self._has_demand:
            replica.consensus.hasten_election()
        while replica.machine.is_publishing:  # noqa: ASYNC110 - a large event that a feed brings
            await asyncio.sleep(0.005)
        if self.rows.position > replica.frontier.position:
            self.rows = Rows()
        if self.has_rows and not cluster.clients:  # with those, the journal is truncated and has only a system view
            replica.subscribe(self.rows.apply, self.rows.position, self.rows)
        cluster.trace(
            self.name,
            f"recovered event position {replica.frontier.position}, term {replica.log.getCurrentTerm()}, "
            f"entries {replica.log.first_index} to {replica.log.last_index}",
        )
        cluster.on_started(self)

    def _synchronization_seconds(self, chance: Random) -> float:
        seconds = (self.pace.seconds + chance.expovariate(1.0) * self.pace.jitter) * self.pace.slow
        return min(seconds, SYNCHRONIZATION_SECONDS_MAX)

    def _failed(self, process: Process, error: BorealError) -> None:
        """Handle a replica that stopped itself: exit the process, and restart it unless it was removed."""
        self.cluster.stopped_by.append(error)
        if not process.alive:
            return
        self.cluster.trace(self.name, f"stops with a fatal error: {error}")
        if not self._is_expected(error):
            self.cluster.unexpected(f"{self.name} stopped by itself: {type(error).__name__}: {error}")
        elif isinstance(error, MemberRemoved):
            self.absent = True
            self.cluster.count("removed member stopped")
        self.cluster.count("stopped by itself")
        self.crash(Loss.NOTHING)
        self.cluster.loop.call_later(0.5, self.start_unless_up, context=self.cluster.context)

    def _is_expected(self, error: BorealError) -> bool:
        is_repair = self.is_damaged and isinstance(error, DamagedEntry | LogRestored)
        return is_repair or Failure.of(error) in self.expected_failures

    def crash(self, loss: Loss) -> None:
        """Stop the machine immediately, so that it runs, sends and writes nothing more."""
        process = self.process
        if process is None:
            return
        cluster = self.cluster
        cluster.loop.kill(process)
        cluster.network.process_died(process)
        before = self.disk
        self.disk = before.after_crash(cluster.chance, loss)
        if loss is Loss.SOME and _is_torn(before, self.disk):
            cluster.count("torn write")
        self.expected_failures.discard(FSYNC_FAILED)
        self.process = self.replica = None
        self.stopped_at, self._has_demand = float("inf"), False
        self.started = False
        if cluster.chance.random() < 0.3:
            self.rows = Rows()
        else:
            self.rows.crash()
        cluster.on_crashed(self)
        cluster.trace(self.name, f"crashes (lost from unsynced writes: {loss.value})")

    def sleep(self, *, wakes_with_demand: bool) -> None:
        """End the process, and let the next one know when that was, as `boreal serve` does."""
        self.crash(Loss.NOTHING)
        self.stopped_at, self._has_demand = self.clock.monotonic(), wakes_with_demand

    def crash_within(self, operations: int, loss: Loss) -> None:
        """Crash the node in the middle of its work, after `operations` more disk operations."""
        process = self.process

        def stop() -> None:
            if process is not None and process.alive:
                self.crash(loss)
                self.cluster.loop.call_later(0.5, self.start_unless_up, context=self.cluster.context)

        self.disk.stop_after(operations, stop)

    def start_unless_up(self) -> None:
        """Start the node if it is down and should be running."""
        if self.process is None and not self.absent and not self.cluster.finished:
            self.start()

    def lose_disk(self) -> None:
        """Replace this machine, which must be down, with a new one that has an empty disk."""
        assert self.process is None
        self.disk = SimulatedDisk()
        self.rows = Rows()
        self.joining = True
        self.cluster.on_disk_lost(self)
        self.cluster.trace(self.name, "has an empty disk")

    def take_image(self) -> None:
        """Copy the disk, whether the node runs or not."""
        self.image = self.disk.after_crash(self.cluster.chance, Loss.NOTHING)

    def put_back_image(self) -> None:
        """Replace the disk of this machine, which must be down, with the copy."""
        assert self.process is None
        assert self.image is not None
        # In reality this takes long enough for the clock to pass the transaction ids that the image does not know.
        ids = f"{self.cluster.settings.directory}/transaction-ids"
        write_file(self.image, ids, read_file(self.disk, ids))
        self.disk, self.rows = self.image, Rows()
        self.cluster.on_disk_lost(self)
        self.image = None
        self.cluster.count("image put back")
        self.cluster.trace(self.name, "has an old disk image")

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call `function` in the context of the node's process and return its result."""
        assert self.process is not None
        return self.process.call(function, *arguments)


def _is_torn(before: SimulatedDisk, after: SimulatedDisk) -> bool:
    """Check whether a crash kept only part of some file's writes that were not fsynced."""
    return any(
        bool(inode.pending)
        and (found := after._names.get(path)) is not None
        and found.content != inode.content
        and found.content.rstrip(b"\0") != inode.durable.rstrip(b"\0")
        for path, inode in before._names.items()
    )


@dataclass
class Cluster:
    """The simulated nodes and the network between them.

    Args:
        seed: The seed for all randomness.
        loop: The virtual-time event loop.
        trace: Callback that receives each trace line.
        unexpected: Callback that receives a description of each unexpected failure.
        shape: The number and kinds of nodes.
        geographies: Those from which the seed picks one.
        on_started, on_crashed, on_disk_lost, on_candidate: Callbacks that receive the affected node.
        flood: Callback that makes clients on a node propose many transactions without waiting for verdicts.

    Attributes:
        nodes: The members, spares and removed members.
        clients: The gateways and storage nodes, which are clients of the journal (`tests.simulation.scale_out`).
        counts: How often each fault and each consequence occurred, which shows what a run exercised.
        stopped_by: The errors with which replicas stopped themselves.
    """

    seed: int
    loop: SimulatedLoop
    trace: Trace
    unexpected: Callable[[str], None]
    shape: Shape = Shape()
    settings: ReplicaSettings = REPLICA_SETTINGS
    geographies: tuple[Geography, ...] = GEOGRAPHIES
    on_started: Callable[[SimulatedNode], None] = lambda node: None
    on_crashed: Callable[[SimulatedNode], None] = lambda node: None
    on_disk_lost: Callable[[SimulatedNode], None] = lambda node: None
    on_candidate: Callable[[SimulatedNode], None] = lambda node: None
    flood: Callable[[SimulatedNode], None] = lambda node: None
    archived_events: ArchivedEvents | None = None
    finished: bool = False
    nodes: list[SimulatedNode] = field(default_factory=list)
    clients: list[SimulatedNode] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    stopped_by: list[BorealError] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.chance = Random(f"{self.seed}/cluster")
        self.context = Process("cluster").context
        self.network = SimulatedNetwork(self.loop, Random(f"{self.seed}/network"), self.trace)
        self.geography = self.chance.choice(self.geographies)
        self.nodes = [SimulatedNode(self, number + 1) for number in range(self.shape.voters + self.shape.spares)]
        self.lay_links()
        self.trace("-", f"{self.shape}, {self.geography.name}")

    def lay_links(self) -> None:
        """Give the links between all machines the delays of the geography."""
        for one in self.machines:
            for other in self.machines:
                if one is not other:
                    self._lay_link(one, other)

    def _lay_link(self, source: SimulatedNode, target: SimulatedNode) -> None:
        link = self.network.link(source.name, target.name)
        link.seconds = self.geography.seconds[(source.place + target.place) % 3]
        link.jitter = self.geography.jitter

    def add_successor(self, predecessor: SimulatedNode) -> SimulatedNode:
        """Return a new machine with a new name, and the place and role of `predecessor`. It is not started."""
        node = SimulatedNode(self, len(self.nodes) + 1)
        node.place, node.witness, node.serves_sql = predecessor.place, predecessor.witness, predecessor.serves_sql
        for other in self.nodes:
            self._lay_link(node, other)
            self._lay_link(other, node)
        self.nodes.append(node)
        return node

    def replica_settings(self, node: SimulatedNode) -> ReplicaSettings:
        """Return the replica settings for `node`."""
        shape = self.shape
        own: dict[str, Any] = {
            "node": node.number,
            "name": node.name,
            "joining": node.joining,
            "witness": node.witness,
            "leader_preferred": shape.preferred,
            "region": REGIONS[(node.place - 1) % 3] if shape.has_regions else self.settings.region,
            "stopped_at": node.stopped_at,
        }
        return ReplicaSettings(**{**asdict(self.settings), **own})

    def count(self, what: str) -> None:
        """Count one occurrence of `what`."""
        self.counts[what] += 1

    @property
    def machines(self) -> list[SimulatedNode]:
        """Return every node that a fault can strike."""
        return [node for node in (*self.nodes, *self.clients) if not (node.is_removed and node.absent)]

    @property
    def sql_nodes(self) -> list[SimulatedNode]:
        """Return the nodes to which SQL clients connect. Some may be absent."""
        return [node for node in self.clients or self.nodes if node.serves_sql and not node.is_removed]

    @property
    def members(self) -> list[SimulatedNode]:
        """Return the nodes that should be members of the cluster."""
        return [node for node in self.nodes if not node.absent and not node.is_removed]

    @property
    def leader(self) -> SimulatedNode | None:
        """Return a node that considers itself the leader, or None."""
        return next((node for node in self.nodes if node.up and node.replica and node.replica.is_leader), None)

    def node(self, name: str) -> SimulatedNode:
        """Return the node named `name`."""
        return next(node for node in self.nodes if node.name == name)

    def start(self) -> None:
        """Boot all nodes that are not spares."""
        for node in self.machines:
            node.start_unless_up()

    async def wait_for(self, condition: Callable[[], bool], seconds: float, what: str) -> None:
        """Wait until `condition` holds, or raise AssertionError after `seconds` of virtual time."""
        deadline = self.loop.time() + seconds
        while not condition():
            if self.loop.time() > deadline:
                raise AssertionError(f"within {seconds} s of virtual time: {what}")
            await asyncio.sleep(0.02)
