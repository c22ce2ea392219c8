"""What a leader sends to whom, and when: entries, heartbeats, and how far entries are committed. HOT PATH at the leader: once per peer and block.

    ordered ─▶ full members at once ─▶ witnesses, perhaps later
    committed, and nothing ordered ─▶ those that wait to hear of it

This stands in for pysyncobj's `__sendAppendEntries`; `journal.raft.consensus` holds everything else that pysyncobj does. Bytes in flight to a
peer are bounded. One that lags behind the compacted log gets heartbeats, and is told to ask for a feed. Peers are gone through in the order
of their names. A message without entries asks a peer that has everything for no answer (`quiet`), and goes alone only to a peer that waits
for it (`awaits_news`). A witness gets several blocks in one message, after all others.
"""

from __future__ import annotations

import operator
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from pysyncobj.node import Node

from journal.environment import WallClock
from journal.log.raft_log import Entry, RaftLog
from journal.raft.transport import PeerTransport

WITNESS_SECONDS = 0.025
"""How long entries may wait before they are sent to a witness."""

_WORTH_SECONDS = 0.001
"""A shorter wait is none: timers and clocks need not agree so closely."""

NAME = operator.attrgetter("id")
"""The order in which peers are gone through."""


@dataclass(frozen=True)
class Timing:
    """In seconds: between heartbeats, and the bounds of the time without a leader after which a node stands."""

    heartbeat: float
    election_min: float
    election_max: float


class Leader(Protocol):
    """What every message says of its sender: `journal.raft.consensus.Consensus`."""

    committed_index: int

    @property
    def raftCurrentTerm(self) -> int:
        """The present term."""


class Replication:
    """The part of `journal.raft.consensus.Consensus` that speaks to followers.

    Args:
        leader: tells term and committed index.
        batch_bytes: of entries in one message.
        bytes_in_flight_max: see `ReplicaSettings.peer_bytes_in_flight_max`.

    Attributes:
        next_index, match_index, connected: pysyncobj's own, by peer: the next entry to send, the last one known to agree, whom it can reach.
        members: voters and learners but this node.
        voters: of these, those that vote.
        witnesses: members without a view, by name.
        heartbeat_due: when, on the monotonic clock, the next heartbeat goes out.
        has_news: more entries are committed than the last tick told.
        on_behind: called with the name of a peer that needs entries which are compacted away.
        awaits_news: called with the name of a peer and the index until which it knows entries to be committed: whether it is to hear
            at once that more are, if there is nothing else to send. If not, it does with the next entries or heartbeat, or after
            `announce`.
        on_waiting: called when entries wait so many seconds before they are sent to a witness: `announce` is to follow then.
    """

    def __init__(
        self,
        clock: WallClock,
        log: RaftLog,
        transport: PeerTransport,
        leader: Leader,
        *,
        timing: Timing,
        batch_bytes: int,
        bytes_in_flight_max: int,
    ) -> None:
        self._clock = clock
        self._log = log
        self._peers = transport
        self._leader = leader
        self._batch_bytes = batch_bytes
        self._in_flight_max = bytes_in_flight_max
        self._in_flight: dict[str, deque[tuple[int, int]]] = {}
        self._in_flight_bytes: dict[str, int] = {}
        self._told: dict[str, int] = {}
        self._sent: dict[str, float] = {}
        self.timing = timing
        self.next_index: dict[Node, int] = {}
        self.match_index: dict[Node, int] = {}
        self.connected: set[Node] = set()
        self.members: list[Node] = []
        self.voters: set[Node] = set()
        self.witnesses: frozenset[str] = frozenset()
        self.heartbeat_due = 0.0
        self.has_news = False
        self.on_behind: Callable[[str], None] = lambda name: None
        self.awaits_news: Callable[[str, int], bool] = lambda name, told: True
        self.on_waiting: Callable[[float], None] = lambda seconds: None

    @property
    def committed_index(self) -> int:
        """Entries up to here are committed."""
        return self._leader.committed_index

    def begin_term(self) -> None:
        """This node has become the leader: what others have in flight, and were told, is not known."""
        self._in_flight.clear()
        self._in_flight_bytes.clear()
        self._told.clear()

    def announce(self) -> None:
        """With the next tick, ask once more which peers are to hear how far entries are committed."""
        self.has_news = True

    def send_heartbeats(self) -> None:
        """With the next tick."""
        self.heartbeat_due = 0.0

    def lacks_news(self, index: int) -> bool:
        """Whether a peer has not been told that this entry is committed, or a witness has not been sent all entries."""
        return any(
            self.next_index[node] <= self._log.last_index
            if node.id in self.witnesses
            else self._told.get(node.id, 0) < index
            for node in self.connected
            if node in self.next_index
        )

    def send_all(self) -> None:
        """Send each peer all that it lacks, or else a heartbeat."""
        now = self._clock.monotonic()
        is_heartbeat = now > self.heartbeat_due
        self.heartbeat_due = now + self.timing.heartbeat
        connected = self.connected
        for node in self.members:
            if node in connected:
                self._send(node, is_heartbeat)

    def _send(self, node: Node, is_heartbeat: bool) -> None:
        """All entries that the peer lacks and there is room for; if there are none, how far entries are committed."""
        log, next_index = self._log, self.next_index
        first = next_index[node]
        if first <= log.first_index:
            # Heartbeats go on, or the peer would look for another leader.
            self.on_behind(node.id)
            self._append(node, log.last_index + 1, [])
            return
        sent = False
        while first <= log.last_index:
            room = self._in_flight_max - self._in_flight_bytes.get(node.id, 0)
            if room <= 0:
                break
            entries = log.entries_within(first, min(self._batch_bytes, room))
            self._append(node, first, entries)
            self._count_in_flight(node.id, entries)
            first = next_index[node] = entries[-1][1] + 1
            sent = True
        if not sent:
            # Only the committed index is new: a peer that has everything need not answer, since the next heartbeat or entry asks again.
            quiet = not is_heartbeat and self.match_index.get(node, 0) == log.last_index
            self._append(node, first, [], quiet=quiet)

    def send_ordered(self) -> None:
        """New entries go out to all but witnesses, or to all if a heartbeat is due."""
        now = self._clock.monotonic()
        if now > self.heartbeat_due:
            self.send_all()
            return
        self.heartbeat_due = now + self.timing.heartbeat
        connected, witnesses = self.connected, self.witnesses
        for node in self.members:
            if node in connected and node.id not in witnesses:
                self._send(node, False)

    def send_to_witnesses(self) -> bool:
        """What a witness lacks goes out, perhaps a little later; whether something has."""
        now = self._clock.monotonic()
        connected, next_index, last = self.connected, self.next_index, self._log.last_index
        sent = False
        for node in self.members:
            if (
                node.id in self.witnesses
                and node in connected
                and next_index[node] <= last
                and not self._may_wait(node, now)
            ):
                self._send(node, False)
                sent = True
        return sent

    def send_news(self) -> None:
        """Entries were committed, and none go out with which the others would hear of it: tell those who wait for it."""
        now = self._clock.monotonic()
        connected = self.connected
        for node in self.members:
            if node not in connected:
                continue
            if self.next_index[node] <= self._log.last_index:
                if not self._may_wait(node, now):
                    self._send(node, False)
            else:
                told = self._told.get(node.id, 0)
                if told < self._leader.committed_index and self.awaits_news(node.id, told):
                    self._send(node, False)

    def _may_wait(self, node: Node, now: float) -> bool:
        """Whether entries for a witness wait for more. They do as long as the others are a majority without it and keep up: the others
        answer sooner, and the cost is for each message, not for each entry."""
        if node.id not in self.witnesses:
            return False
        left = self._sent.get(node.id, 0.0) + WITNESS_SECONDS - now
        if left < _WORTH_SECONDS:
            return False
        match_index, committed = self.match_index, self._leader.committed_index
        others, connected = self.voters, self.connected
        keeping_up = 0
        for each in others:
            if each.id not in self.witnesses and each in connected and match_index[each] >= committed:
                keeping_up += 1
        if keeping_up < (len(others) + 1) // 2:
            return False
        self.on_waiting(left)
        return True

    def _append(self, node: Node, first: int, entries: list[Entry], *, quiet: bool = False) -> None:
        message = {
            "type": "append_entries",
            "term": self._leader.raftCurrentTerm,
            "commit_index": self._leader.committed_index,
            "entries": entries,
            "prevLogIdx": first - 1,
            "prevLogTerm": self._log.term_of(first - 1),
        }
        if quiet:
            message["quiet"] = True
        self._told[node.id] = self._leader.committed_index
        if node.id in self.witnesses:
            self._sent[node.id] = self._clock.monotonic()
        self._peers.send(node, message)

    def acknowledged(self, node: Node, reset: bool) -> None:
        """A peer says what it has; `reset`: its log differs, or lacks what came before."""
        if reset:
            self.forget_in_flight(node.id)
            if self.next_index.get(node, 0) > self._log.first_index:
                self.send_heartbeats()
            return
        sent = self._in_flight.get(node.id)
        if sent:
            matched = self.match_index.get(node, 0)
            full = self._in_flight_bytes[node.id] >= self._in_flight_max
            while sent and sent[0][0] <= matched:
                self._in_flight_bytes[node.id] -= sent.popleft()[1]
            if full and self._in_flight_bytes[node.id] < self._in_flight_max:
                self.send_heartbeats()

    def _count_in_flight(self, name: str, entries: list[Entry]) -> None:
        size = 0
        for command, _, _ in entries:
            size += len(command)
        self._in_flight.setdefault(name, deque()).append((entries[-1][1], size))
        self._in_flight_bytes[name] = self._in_flight_bytes.get(name, 0) + size

    def forget_in_flight(self, name: str) -> None:
        """What was sent to this peer has not arrived, or does not count any more."""
        self._in_flight.pop(name, None)
        self._in_flight_bytes.pop(name, None)
