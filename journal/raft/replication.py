"""Log replication on the leader: decides when to send entries, heartbeats and the commit index to each peer.

    entries ordered ─▶ full members immediately ─▶ witnesses, possibly later
    entries committed, none ordered ─▶ the peers that wait for the commit index

This module replaces pysyncobj's `__sendAppendEntries`; all other overrides are in `journal.raft.consensus`. The bytes
in flight to each peer are bounded. A peer that lags behind the compacted log receives heartbeats and is told to catch
up from a feed. Peers are processed in name order. A message that only updates the commit index asks an up-to-date peer
not to reply (`quiet`), and is sent only to a peer that waits for it (`awaits_commit_index`). A witness receives several
batches in one message, after all other peers.

Hot path: runs on the leader once per peer and batch.
"""

from __future__ import annotations

import operator
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from pysyncobj.node import Node

from journal.environment import WallClock
from journal.invariants import Check, checked_by
from journal.log.raft_log import Entry, RaftLog
from journal.raft.transport import PeerTransport

WITNESS_SECONDS = 0.025
"""Maximum time for which entries are buffered before they are sent to a witness."""

_DELAY_SECONDS_MIN = 0.001
"""Shorter delays are skipped, because timers and clocks may not agree that precisely."""

NAME = operator.attrgetter("id")
"""Sort key that defines the order in which peers are processed."""


@dataclass(frozen=True)
class Timing:
    """The Raft heartbeat interval and the range of the election timeout, in seconds.

    Attributes:
        extension, promised: See `journal.raft.timeouts`. The range includes `extension`.
    """

    heartbeat: float
    election_min: float
    election_max: float
    extension: float = 0.0
    promised: float = 0.0


class Leader(Protocol):
    """The leader state that every AppendEntries carries; see `journal.raft.consensus.Consensus`."""

    committed_index: int

    @property
    def raftCurrentTerm(self) -> int:
        """Return the current term."""


class Replication:
    """The part of `journal.raft.consensus.Consensus` that sends AppendEntries to followers.

    Args:
        leader: Provides the term and the commit index.
        batch_bytes: Maximum size of the entries in one message.
        bytes_in_flight_max: Limit on the bytes sent to one peer and not yet acknowledged.

    Attributes:
        next_index, match_index, connected: Shared with pysyncobj: each peer's next entry to send, its last entry known
            to match, and the set of reachable peers.
        members: All voters and learners except this node.
        voters: The subset of `members` that votes.
        witnesses: Names of the members without a storage view.
        heartbeat_due: Monotonic time of the next heartbeat.
        commit_update_due: Whether the commit index has advanced since the last tick sent it.
        on_behind: Called with the name of a peer that needs entries that have been compacted.
        awaits_commit_index: Called with a peer's name and the commit index last sent to it, when there is nothing else
            to send. Returns whether to send the new commit index now. If not, the peer receives it with the next
            entries or heartbeat, or after `announce`.
        on_waiting: Called with a delay in seconds when entries for a witness are deferred. `announce` must be called
            after that delay.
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
        # Per peer, (last index, bytes) of each unacknowledged message.
        self._in_flight: dict[str, deque[tuple[int, int]]] = {}
        self._in_flight_bytes: dict[str, int] = {}
        self._notified_index: dict[str, int] = {}  # the commit index that each peer was last sent
        self._sent: dict[str, float] = {}  # when each witness was last sent a message
        self.timing = timing
        self.next_index: dict[Node, int] = {}
        self.match_index: dict[Node, int] = {}
        self.connected: set[Node] = set()
        self.members: list[Node] = []
        self.voters: set[Node] = set()
        self.witnesses: frozenset[str] = frozenset()
        self.heartbeat_due = 0.0
        self.commit_update_due = False
        self.on_behind: Callable[[str], None] = lambda name: None
        self.awaits_commit_index: Callable[[str, int], bool] = lambda name, told: True
        self.on_waiting: Callable[[float], None] = lambda seconds: None

    @property
    def committed_index(self) -> int:
        """Return the index of the last committed entry."""
        return self._leader.committed_index

    def begin_term(self) -> None:
        """Reset the in-flight accounting and the commit indexes sent to peers, when this node becomes the leader."""
        self._in_flight.clear()
        self._in_flight_bytes.clear()
        self._notified_index.clear()

    def announce(self) -> None:
        """Make the next tick check again which peers need the current commit index."""
        self.commit_update_due = True

    def send_heartbeats(self) -> None:
        """Make the next tick send heartbeats."""
        self.heartbeat_due = 0.0

    def has_unsent_updates(self, index: int) -> bool:
        """Check whether a peer has not been sent the commit of entry `index`, or a witness has unsent entries."""
        return any(
            self.next_index[node] <= self._log.last_index
            if node.id in self.witnesses
            else self._notified_index.get(node.id, 0) < index
            for node in self.connected
            if node in self.next_index
        )

    def send_all(self) -> None:
        """Send each connected peer the entries that it lacks, or else a heartbeat."""
        # pysyncobj also calls this when it becomes the leader. Only a real heartbeat needs a reply from every peer.
        now = self._clock.monotonic()
        is_heartbeat = now > self.heartbeat_due
        self.heartbeat_due = now + self.timing.heartbeat
        connected = self.connected
        for node in self.members:
            if node in connected:
                self._send(node, is_heartbeat)

    def _send(self, node: Node, is_heartbeat: bool) -> None:
        """Send a peer its missing entries, up to the in-flight limit, or only the commit index if none can be sent."""
        log, next_index = self._log, self.next_index
        first = next_index[node]

        # A message names the term of the entry before its first, so that entry must still be in the log too.
        if first <= log.first_index:
            # Keep sending heartbeats, or the peer would start an election.
            self.on_behind(node.id)
            self._append(node, log.last_index + 1, [])
            return

        # Send without waiting for replies (pipelining). If a message is lost, the peer rejects the next one, and
        # pysyncobj moves `next_index` back.
        sent = False
        while first <= log.last_index:
            room = self._in_flight_max - self._in_flight_bytes.get(node.id, 0)
            if room <= 0:
                break
            entries = log.entries_within(first, min(self._batch_bytes, room))
            self._append(node, first, entries)
            self._count_in_flight(node.id, entries)
            first = next_index[node] = entries[-1][1] + 1  # an entry is (command, index, term)
            sent = True

        if not sent:
            # Only the commit index is new. An up-to-date peer need not reply, because the next heartbeat or entry
            # requests a reply anyway.
            quiet = not is_heartbeat and self.match_index.get(node, 0) == log.last_index
            self._append(node, first, [], quiet=quiet)

    def send_ordered(self) -> None:
        """Send new entries to all peers except witnesses, or to all peers if a heartbeat is due."""
        now = self._clock.monotonic()
        if now > self.heartbeat_due:
            self.send_all()
            return

        # New entries serve as a heartbeat, because the peers acknowledge them.
        self.heartbeat_due = now + self.timing.heartbeat
        connected, witnesses = self.connected, self.witnesses
        for node in self.members:
            if node in connected and node.id not in witnesses:
                self._send(node, False)

    def send_to_witnesses(self) -> bool:
        """Send witnesses their missing entries, and return whether anything was sent.

        Sending is deferred for up to 25 ms while the other voters keep up and form a majority without the witness.
        """
        now = self._clock.monotonic()
        connected, next_index, last = self.connected, self.next_index, self._log.last_index
        # `_may_wait` is asked last, because it sets a timer.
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

    def send_commit_index(self) -> None:
        """Send the new commit index to the peers that wait for it, when there are no new entries to carry it."""
        now = self._clock.monotonic()
        connected = self.connected
        for node in self.members:
            if node not in connected:
                continue

            # A peer that lacks entries, such as a witness whose delay has ended, gets the commit index with them.
            if self.next_index[node] <= self._log.last_index:
                if not self._may_wait(node, now):
                    self._send(node, False)
            else:
                told = self._notified_index.get(node.id, 0)
                if told < self._leader.committed_index and self.awaits_commit_index(node.id, told):
                    self._send(node, False)

    def _may_wait(self, node: Node, now: float) -> bool:
        """Check whether `node` is a witness whose entries can be deferred; if so, schedule the later send.

        Entries are deferred while the other voters form a majority without the witness and keep up. Those voters reply
        sooner anyway, and the cost is per message, not per entry.
        """
        if node.id not in self.witnesses:
            return False

        # The delay counts from the last message, so a witness of an idle cluster gets the first entry immediately.
        left = self._sent.get(node.id, 0.0) + WITNESS_SECONDS - now
        if left < _DELAY_SECONDS_MIN:
            return False

        # The leader and the full members that have every committed entry must be a majority, or commits would wait for
        # the delay.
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

    def _check_append(self, node: Node, first: int, entries: list[Entry], *, quiet: bool = False) -> Check:
        assert [index for _, index, _ in entries] == list(range(first, first + len(entries))), "entries are contiguous"
        assert not entries or entries[-1][2] <= self._leader.raftCurrentTerm, "no entry is from a later term"
        assert not (quiet and entries), "entries need an acknowledgment"
        yield

    @checked_by(_check_append)
    def _append(self, node: Node, first: int, entries: list[Entry], *, quiet: bool = False) -> None:
        """Queue an AppendEntries with `entries`, which begin at the index `first`."""
        # The peer accepts the entries only if its log has the one before them, with the same term (Raft §5.3).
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

        # Any message carries the commit index, and restarts the delay for a witness.
        self._notified_index[node.id] = self._leader.committed_index
        if node.id in self.witnesses:
            self._sent[node.id] = self._clock.monotonic()
        self._peers.send(node, message)

    def _check_acknowledged(self, node: Node, reset: bool) -> Check:
        yield
        sizes = [size for _, size in self._in_flight.get(node.id, ())]
        assert self._in_flight_bytes.get(node.id, 0) == sum(sizes), "the total is that of the messages in flight"

    @checked_by(_check_acknowledged)
    def acknowledged(self, node: Node, reset: bool) -> None:
        """Update flow control after a peer's reply to AppendEntries.

        Args:
            reset: Whether the peer rejected the entries, because its log conflicts or lacks the preceding entry.
        """
        if reset:
            # The peer will reject all later messages in flight too. Send again in the next tick, unless the entries
            # have been compacted: that would only repeat the rejection without pause.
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

            # The limit has held entries back, which can now be sent.
            if full and self._in_flight_bytes[node.id] < self._in_flight_max:
                self.send_heartbeats()

    def _count_in_flight(self, name: str, entries: list[Entry]) -> None:
        """Count a message toward the limit for its peer, until `acknowledged` finds its last entry matched."""
        size = 0
        for command, _, _ in entries:
            size += len(command)
        self._in_flight.setdefault(name, deque()).append((entries[-1][1], size))
        self._in_flight_bytes[name] = self._in_flight_bytes.get(name, 0) + size

    def forget_in_flight(self, name: str) -> None:
        """Clear the in-flight accounting of a peer, because the entries sent were lost or no longer count."""
        self._in_flight.pop(name, None)
        self._in_flight_bytes.pop(name, None)
