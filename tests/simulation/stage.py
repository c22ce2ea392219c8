"""The harness for scripted scenarios (stories): three seeded members, clients, and a trace of their messages.

    story ─▶ Stage: commit, crash, partition ─▶ a cluster of production replicas ─▶ trace lines, in chapters

Timeouts have their production values (`ReplicaSettings`). Only the size limits are small, as in every simulated
cluster. Raft's safety properties are checked throughout (`raftcheck.py`), and at the end all logs and storage views
must be equal.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from journal.event import EntryKind, Event, Proposal, WriteKind
from journal.settings import ReplicaSettings
from tests.journal.simulated import Loss
from tests.simulation.checks import check_logs
from tests.simulation.cluster import REPLICA_SETTINGS, WITHOUT_DISK, Cluster, SimulatedNode
from tests.simulation.loop import Process, SimulatedLoop
from tests.simulation.raftcheck import RaftObserver
from tests.simulation.shape import Shape
from tests.simulation.workload import in_words

_PRODUCTION = ReplicaSettings()
_SETTINGS = replace(
    REPLICA_SETTINGS,
    heartbeat_seconds=_PRODUCTION.heartbeat_seconds,
    election_seconds_min=_PRODUCTION.election_seconds_min,
    election_seconds_max=_PRODUCTION.election_seconds_max,
    unknown_after_seconds=_PRODUCTION.unknown_after_seconds,
)

_WAIT_SECONDS_MAX = 20.0
"""Virtual time limit for each wait in a story. The story fails if it is exceeded."""

_QUIET_SECONDS = 3 * _SETTINGS.heartbeat_seconds

_TABLE = b"\0\0\0\x07\0\1"


@dataclass
class _Line:
    """One line of the trace. A message sent to several members takes a single line."""

    seconds: float
    node: str
    what: str
    to: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        to = f"to {', '.join(self.to)}: " if self.to else ""
        return f"{self.seconds:7.3f}  {self.node:4}  {to}{self.what}"


class Stage:
    """A three-member simulated cluster with the operations that a story needs. See the module docstring.

    Args:
        seed: Determines network latencies, disk speeds and delays.
        loop: The virtual-time event loop.
        summary: The first line of the trace.
        preferred: The name of the preferred leader, or "".

    Attributes:
        cluster: The members, their disks and the network.
        problems: The invariant violations found so far.
    """

    def __init__(self, seed: int, loop: SimulatedLoop, summary: str, preferred: str = "") -> None:
        self._loop = loop
        self._lines: list[_Line | str] = [summary]
        self._said: set[tuple[str, str, str]] = set()
        self.problems: list[str] = []
        shape = Shape(good_clocks=True, preferred=preferred)
        self.cluster = Cluster(seed, loop, self._trace, self.problems.append, shape, settings=_SETTINGS)
        self._observer = _Listener(self.cluster, self.problems.append, self._trace, self._trace_message)
        self.cluster.on_started = self._observer.attach
        self.cluster.on_disk_lost = self._observer.forget
        loop.after_step = self._after_step

    # ---- actions ----------------------------------------------------------------------------------------------------

    def chapter(self, title: str) -> None:
        """Start a new chapter of the trace."""
        self._lines += ["", title]

    async def started(self) -> SimulatedNode:
        """Start the cluster, commit one row, and return the leader.

        The initial election is left out of the trace, because it is a separate story.
        """
        before = len(self._lines)
        self.cluster.start()
        leader = await self.leader()
        await self.commit(leader, "alice", 100)
        await self.quiet()
        del self._lines[before:]
        self._trace("-", f"{leader.name} is the leader; all members have alice = 100")
        return leader

    async def commit(self, node: SimulatedNode, name: str, balance: int) -> int:
        """Set a balance from a client on `node`, wait for the verdict, and return the transaction id."""
        assert node.replica is not None
        client, what = f"{node.name}.1", f"{name} = {balance}"
        txid = node.replica.transaction_ids.next()
        write = (_TABLE + name.encode(), b"%d" % balance, int(WriteKind.UPDATE))
        self._trace(client, f"COMMIT {what}")
        answer = node.replica.submit(Proposal(txid, node.rows.snapshot, [write]))
        verdict = await node.call(self._loop.create_task, answer)
        self._trace(client, f"{what}: {in_words(verdict)}")
        return txid

    async def ask(self, node: SimulatedNode, txid: int, what: str) -> None:
        """Ask for a transaction's status from a client on `node`, and trace the response."""
        assert node.replica is not None
        client = f"{node.name}.1"
        self._trace(client, f"requests the status of {what}")
        status = await node.call(self._loop.create_task, node.replica.resolve(txid))
        self._trace(client, f"{what}: {status.value}")

    def cut_off(self, node: SimulatedNode) -> None:
        """Silently block all traffic between `node` and the other members."""
        self._trace("-", f"{node.name} is partitioned from the other members")
        for other in self.others(node):
            self.cluster.network.block(node.name, other.name)
            self.cluster.network.block(other.name, node.name)

    def reconnect(self, node: SimulatedNode) -> None:
        """Undo `cut_off`."""
        self._trace("-", f"the partition of {node.name} ends")
        for other in self.others(node):
            self.cluster.network.unblock(node.name, other.name)
            self.cluster.network.unblock(other.name, node.name)

    async def lose_disk(self, node: SimulatedNode) -> None:
        """Restart the machine with an empty disk as if it were new, and wait until it stops itself."""
        node.expected_failures.add(WITHOUT_DISK)
        node.crash(Loss.EVERYTHING)
        node.lose_disk()
        node.joining = False
        node.start()
        await self._until(lambda: node.process is None, f"{node.name} goes on with an empty disk")
        node.absent = True

    # ---- waiting ----------------------------------------------------------------------------------------------------

    async def leader(self, *, other_than: SimulatedNode | None = None) -> SimulatedNode:
        """Wait until a node other than `other_than` holds the leader lease, and return it."""

        def leaders() -> list[SimulatedNode]:
            return [
                node
                for node in self.others(other_than)
                if node.up and node.replica and node.replica.is_leader and node.replica.reads.has_lease
            ]

        await self._until(lambda: bool(leaders()), "no leader")
        return leaders()[0]

    async def quiet(self) -> None:
        """Wait long enough for every member to learn the commit index."""
        await asyncio.sleep(_QUIET_SECONDS)

    async def end(self) -> None:
        """Wait until all members have applied the same entries, then check that their data is equal."""
        await self._until(self._agree, "the members do not agree")
        self.problems += check_logs(self.cluster)
        self._trace("-", f"all members have events 1 to {self.cluster.members[0].rows.position} and the same rows")

    def others(self, node: SimulatedNode | None) -> list[SimulatedNode]:
        """Return all nodes except `node`."""
        return [each for each in self.cluster.nodes if each is not node]

    def _agree(self) -> bool:
        nodes = [node for node in self.cluster.nodes if not node.is_removed]
        reports = [node.replica.report() for node in nodes if node.up and node.replica is not None]
        indices = {index for report in reports for index in (report.last_index, report.applied_index)}
        return len(reports) == len(nodes) and len(indices) == 1

    async def _until(self, condition: Callable[[], bool], otherwise: str) -> None:
        await self.cluster.wait_for(condition, _WAIT_SECONDS_MAX, otherwise)

    # ---- the trace --------------------------------------------------------------------------------------------------

    def text(self) -> str:
        """Return the whole trace."""
        return "\n".join(map(str, self._lines))

    def _trace(self, node: str, what: str) -> None:
        if not what.startswith("connect"):  # Skip the network's connection lines.
            self._lines.append(_Line(self._loop.time(), node, what))

    def _trace_message(self, node: str, to: str, what: str) -> None:
        """Trace a message only the first time that it is sent.

        Members resend unanswered requests, and reply to each heartbeat as they reply to entries.
        """
        if (node, to, what) in self._said:
            return
        self._said.add((node, to, what))
        last = self._lines[-1]
        if (
            isinstance(last, _Line)
            and last.to
            and (last.seconds, last.node, last.what) == (self._loop.time(), node, what)
        ):
            last.to.append(to)
        else:
            self._lines.append(_Line(self._loop.time(), node, what, [to]))

    def _after_step(self, process: Process) -> None:
        for node in self.cluster.nodes:
            if node.process is process and node.started:
                self._observer.observe(node)


class _Listener(RaftObserver):
    """A `RaftObserver` that also forwards the members' messages and published events to the trace.

    Args:
        say: Called with (sender, recipient, description) for each message except heartbeats.
    """

    def __init__(
        self,
        cluster: Cluster,
        violation: Callable[[str], None],
        trace: Callable[[str, str], None],
        say: Callable[[str, str, str], None],
    ) -> None:
        super().__init__(cluster, violation, trace)
        self._publishes = trace
        self._say = say

    def on_send(self, name: str, to: str, sent_in: int, message: dict[str, Any], log: Any) -> None:
        """Check and trace a message that a node sends."""
        super().on_send(name, to, sent_in, message, log)
        said = _message_in_words(message)
        if said:
            self._say(name, to, said)

    def publish(self, name: str, events: list[Event]) -> None:
        """Check and trace the events that a node's storage view receives."""
        super().publish(name, events)
        for event in events:
            rows = [f"{key.removeprefix(_TABLE).decode()} = {value.decode()}" for key, value, _ in event.writes]
            self._publishes(name, f"applies event {event.position}: {', '.join(rows) or 'abort of a transaction'}")


_ENTRIES = {
    EntryKind.NO_OP: "no-op", EntryKind.BLOCK: "batch", EntryKind.MEMBERSHIP: "configuration",
    EntryKind.FRAGMENT: "fragment", EntryKind.CONCLUSION: "end of a large transaction",
}  # fmt: skip


def _message_in_words(message: dict[str, Any]) -> str:
    """Describe a Raft message for the trace. Return "" for a heartbeat."""
    term = message.get("term")
    match message["type"]:
        case "pre_vote":
            return f"pre-vote request for term {term}"
        case "pre_vote_granted":
            return f"pre-vote granted for term {term}"
        case "request_vote":
            return f"vote request for term {term}"
        case "response_vote":
            return f"vote granted for term {term}"
        case "stale_term":
            return f"stale term, the current term is {term}"
        case "append_entries" if message["entries"]:
            (command, first, _), (_, last, _) = message["entries"][0], message["entries"][-1]
            one = f"entry {first} ({_ENTRIES[EntryKind(command[0])]})"
            return one if first == last else f"entries {first} to {last}"
        case "next_node_idx" if message["success"]:
            return f"acknowledges entries up to {message['next_node_idx'] - 1}"
    return ""
