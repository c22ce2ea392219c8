"""Raft for one replica: pysyncobj's, with the log and the transport of this package, and with what it lacks.

    tick ─▶ elections, commit index ─▶ committed_index moves ─▶ entries are taken from the owner (`next_entry`)

`Consensus` is a SyncObj that orders opaque entries and does nothing else: no commands of its own, no pickling, no threads, no files.

**The contract** with its owner (`journal.runtime.driver`), as etcd's `Ready` has one:

1. *Ticks and disk take turns.* `tick`, and the delivery of messages, happen only while no synchronization is in flight. So what a tick finds
   in the log is durable, except for what the same turn has delivered.
2. *Durable before sent.* Messages wait in the transport. The owner releases them when the log is durable up to all that they say: a vote
   with its term, an acknowledgement with its entries. One kind goes ahead: a leader's new entries leave at once (`sends_before_disk`). The
   leader counts its own copy when it counts a majority, at a later tick, which by rule 1 comes after the disk.
3. *Committed and durable before applied.* The owner applies an entry when `committed_index` and the log's `durable_index` have reached it, in
   order, each once. `committed_index` never goes back, and no entry up to it is ever replaced.
4. *Applied before answered.* A newer leader may replace entries beyond `committed_index`. So the owner gives no verdict on what it ordered
   before it has applied it.

With fast commit rule 2 has no exception, and a follower of three voters applies what it has of the leader's term (`matched_in_term`).

**Strange names.** All that depends on pysyncobj's inside is in this module. `_require` refuses to start with a
version of pysyncobj that has renamed any of it. What is replaced, and why:

| pysyncobj                     | here                                                                                            |
| ----------------------------- | ----------------------------------------------------------------------------------------------- |
| __applyLogEntries             | only moves the index: an exception in apply cannot be retried, and the disk works meanwhile     |
| _checkCommandsToApply         | takes entries from the owner, without a queue, a lock and a pipe write for each                 |
| __sendAppendEntries           | written anew: `journal.raft.replication`                                                        |
| __sendNextNodeIdx             | a follower whose log differs goes back a whole term at once (§5.3), not one entry               |
| __connectedToAnyone           | asked exactly when an election is due: the pre-vote, and who may stand at all                   |
| __onMessageReceived           | a shorter way for entries that continue the log (`_follow`); pre-votes; `stale_term`            |
|                               | each voter's vote counts once; what closed timestamps and fast commit need to know              |
| __onNodeConnected             | begins anew with a peer that was away                                                           |
| __onBecomeLeader              | forgets what was in flight; notes the term's first entry                                        |
| __tryLogCompaction            | nothing: the owner compacts the log                                                             |
| __generateRaftTimeout         | the environment's randomness; a witness waits longer                                            |
| __otherNodes, __readonlyNodes | set by `adopt`: voters and learners of the newest configuration in the log                      |
| monotonicTime (global)        | the environment's clock                                                                         |
| createJournal (global)        | hands over the log that the configuration carries                                               |
| _poller, its pipe             | nothing to poll: the transport is asyncio's                                                     |
| _onTick                       | `_tick_alone` and `_tick_leading` where they come to the same with less; `_stood_still`         |
| raftCurrentTerm, state        | the same without calls, because a transaction asks many times; likewise `transport.PeerNode`    |

**Leader stickiness.** A node delivers no vote request while it has heard a leader within the minimum election timeout, or is a leader
with a lease. So a partitioned node that returns with a high term cannot depose a healthy leader. And the lease is sound: a majority that
acknowledged a heartbeat sent at t elects no other node before t + minimum election timeout, measured on their clocks. With an
allowance for drift the leader may read locally until then.

**Pre-vote** (Raft dissertation §9.6). A node that would stand asks first whether it would be elected. So terms do not grow in a
partition, and no node stands while its voters still stick to a leader. A node may have a higher term nevertheless. It says so to the
leader that it cannot follow (`stale_term`), which steps down: this is the paper's reply to an AppendEntries of an old term, which pysyncobj
does not send.

**Transfer.** The outgoing leader gives up its lease for the rest of its term before it asks its successor to stand (`timeout_now`). The
successor's vote requests are marked as forced, and pass stickiness. A successor that does not take over may still stand at any later
time, so the lease is gone for good in that term: the leader has itself elected for the next one (`renew`).
"""

from __future__ import annotations

import logging
import operator
from collections.abc import Callable, Collection
from typing import Any

import pysyncobj.syncobj
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.node import Node

from journal.environment import Environment, RandomSource
from journal.errors import NodeFatal
from journal.log.raft_log import RaftLog
from journal.raft.replication import NAME, Replication, Timing
from journal.raft.transport import Message, PeerNode, PeerTransport

logger = logging.getLogger(__name__)

LEASE_SHARE = 0.8
"""The part of the minimum election timeout that a lease lasts: allows clocks to drift apart by a fifth."""

_FOLLOWER, _LEADER = 0, 2
_NEAR_ENTRIES = 1000
_PRIVATE = (
    "_SyncObj__applyLogEntries",
    "_SyncObj__connectedToAnyone",
    "_SyncObj__generateRaftTimeout",
    "_SyncObj__onBecomeLeader",
    "_SyncObj__onMessageReceived",
    "_SyncObj__onNodeConnected",
    "_SyncObj__sendAppendEntries",
    "_SyncObj__sendNextNodeIdx",
    "_SyncObj__setCurrentTerm",
    "_SyncObj__setState",
    "_SyncObj__tryLogCompaction",
    "_checkCommandsToApply",
    "_onTick",
)


_original_create_journal = pysyncobj.syncobj.createJournal


def _create_journal(journal_file: Any) -> Any:
    return journal_file if isinstance(journal_file, RaftLog) else _original_create_journal(journal_file)


def _require() -> None:
    missing = [name for name in _PRIVATE if not hasattr(SyncObj, name)]
    missing += [
        name
        for name in ("monotonicTime", "createJournal", "PIPE_NOTIFIER_ENABLED")
        if not hasattr(pysyncobj.syncobj, name)
    ]
    if missing:
        raise NodeFatal(f"this version of pysyncobj is not known: it lacks {', '.join(missing)}")


def _is_news(record: logging.LogRecord) -> bool:
    """Not the report that applied entries are truncated: the log makes that harmless (see `journal.log.raft_log`)."""
    return "truncating already-applied log entries" not in str(record.msg)


_require()
pysyncobj.syncobj.logger.addFilter(_is_news)
pysyncobj.syncobj.createJournal = _create_journal
# It would wake pysyncobj's poller for its command queue; neither is used, and it holds two descriptors until the process ends.
pysyncobj.syncobj.PIPE_NOTIFIER_ENABLED = False


class _NothingToPoll:
    """Stands in for pysyncobj's poller."""

    def poll(self, timeout: float) -> None:
        """Nothing."""


class Consensus(SyncObj):  # type: ignore[misc]  # pysyncobj carries no types
    """Raft over a log and a transport.

    Args:
        environment: time and randomness.
        log: the durable log; `log.commit_floor` is what is applied already.
        transport: the peers.
        name: this node.
        timing: seconds between heartbeats, and between which an election is due.
        bytes_in_flight_max: see `ReplicaSettings.peer_bytes_in_flight_max`.
        sends_before_disk: a leader's new entries leave at once, and its own disk works at the same time as theirs (Raft
            dissertation §10.2.1). Not with fast commit, where a follower counts on the leader's.

    Attributes:
        replication: speaks to followers.
        next_entry: called in a tick while leader, until it returns None: the next entry to order.
        on_ordered: called with (index, term) of each entry taken.
        close_time: called, leader only: a timestamp at or below which it will order nothing any more.
        on_closed: called with (Raft index, timestamp) of such a promise by the present leader.
    """

    _SyncObj__raftCommitIndex: int
    _SyncObj__leaderCommitIndex: int
    _SyncObj__raftElectionDeadline: float

    def __init__(
        self,
        environment: Environment,
        log: RaftLog,
        transport: PeerTransport,
        name: str,
        *,
        timing: Timing,
        entry_bytes_max: int,
        bytes_in_flight_max: int,
        sends_before_disk: bool = False,
    ) -> None:
        self._clock = environment.clock
        self._chance: RandomSource = environment.random
        self._log = log
        self._peers = transport
        self._timing = timing
        self._own_name = name
        self.next_entry: Callable[[], bytes | None] = lambda: None
        self.on_ordered: Callable[[int, int], None] = lambda index, term: None
        self.close_time: Callable[[], int] = lambda: 0
        self.on_closed: Callable[[int, int], None] = lambda index, closed_us: None
        self._closed_heard = 0
        self._sends_before_disk = sends_before_disk
        # A heartbeat acknowledged just before a restart still binds, so a node that starts counts as one that has heard a leader.
        self._leader_heard = self._ticked = environment.clock.monotonic()
        self._leader_excused = -1.0
        self._excused: dict[Node, float] = {}
        """What `_stood_still` made of the times at which others were heard."""
        self._pre_votes: dict[str, float] = {}
        self._pre_vote_due = 0.0
        self._yields_until = 0.0
        self._yielding_to: dict[str, float] = {}
        """Since when, without a leader in between."""
        self._votes_counted: set[tuple[int, str]] = set()
        self._forced_term = 0
        self._lease_given_up_in = -1
        self._lease_known_until = 0.0
        self._quiet = False
        self._whole_tick_due = 0.0
        self.is_leader = False
        """Whether this node believes to lead its term; see `has_lease` for certainty."""
        self._first_of_term = 0
        self.voters: frozenset[str] = frozenset()
        self.is_voter = True
        self.is_witness = False
        self.abstains = False
        """Whether this node hears nothing of Raft: it has yet to learn what it may once have promised."""
        self.committed_index = max(1, log.commit_floor)
        self.matched_in_term = 0
        """Follower: up to here the log is the leader's, and the entry there is of the current term."""
        pysyncobj.syncobj.monotonicTime = environment.clock.monotonic
        configuration = SyncObjConf(
            autoTick=False,
            appendEntriesUseBatch=False,
            appendEntriesPeriod=timing.heartbeat,
            raftMinTimeout=timing.election_min,
            raftMaxTimeout=timing.election_max,
            # A leader whose majority has been silent for this time may have been replaced, and steps down.
            leaderFallbackTimeout=timing.election_min + timing.heartbeat,
            connectionTimeout=timing.election_max,
            appendEntriesBatchSizeBytes=max(4 << 20, 2 * entry_bytes_max),
            dynamicMembershipChange=False,
            journalFile=log,
            fullDumpFile=None,
        )
        self.replication = Replication(
            environment.clock,
            log,
            transport,
            self,
            timing=timing,
            batch_bytes=int(configuration.appendEntriesBatchSizeBytes),
            bytes_in_flight_max=bytes_in_flight_max,
        )
        super().__init__(PeerNode(name), list(transport.nodes.values()), configuration, transport=transport)
        self.replication.next_index = self._SyncObj__raftNextIndex
        self.replication.match_index = self._SyncObj__raftMatchIndex
        self.replication.connected = self._SyncObj__connectedNodes
        self.replication.voters = self._SyncObj__otherNodes
        self.replication.members = sorted(self._SyncObj__otherNodes, key=NAME)
        transport.attach(lambda: self.raftCurrentTerm, self._admit, self._annotate, self._connection_lost)
        self._poller = _NothingToPoll()
        self._SyncObj__raftLastApplied = self.committed_index

    def tick(self) -> None:
        """One step: elections, heartbeats, commit index, new entries. Never while a synchronization is in flight."""
        # pysyncobj reads the time through a global. Set it before each call, because one process may run several replicas.
        monotonic = pysyncobj.syncobj.monotonicTime = self._clock.monotonic
        if self._peers.nodes or not self.is_leader:
            now = monotonic()
            if now - self._ticked > self._timing.heartbeat:
                self._stood_still(now, now - self._ticked - self._timing.heartbeat)
            self._ticked = now
            if self.is_leader and now < self._whole_tick_due and now <= self.replication.heartbeat_due:
                self._tick_leading()
            else:
                self._whole_tick_due = now + self._timing.heartbeat / 4
                self._onTick(0)
        else:
            self._tick_alone()

    def _stood_still(self, now: float, seconds: float) -> None:
        """This node was stalled for `seconds`, or waited for its disk. Do not count that time as silence of the others: what they have
        sent is yet to be read, and processes on the same machine were stalled as well. A lease ends in its time all the same.

        The excuse holds once, until something has been heard: otherwise a slow disk would keep a leader that is cut off in office."""
        answered, excused = self._SyncObj__lastResponseTime, self._excused
        for node, since in answered.items():
            if since != excused.get(node):
                answered[node] = excused[node] = min(now, since + seconds)
        if self._leader_heard != self._leader_excused:
            self._leader_heard = self._leader_excused = min(now, self._leader_heard + seconds)
            self._SyncObj__raftElectionDeadline += seconds

    def _tick_leading(self) -> None:
        """What pysyncobj's tick comes to for a leader when no heartbeat is due, but for a look at who is silent, which may wait for a
        quarter of a heartbeat: an entry of this term that a majority has is committed, with all before it (Raft §5.4.2). HOT: a
        commit pays for it twice."""
        log, others = self._log, self._SyncObj__otherNodes
        if log.last_index > self._SyncObj__raftCommitIndex:
            match_index = self._SyncObj__raftMatchIndex
            matched = sorted([match_index[node] for node in others])[len(others) // 2] if others else log.last_index
            if matched > self._SyncObj__raftCommitIndex and log.term_of(matched) == self._SyncObj__raftCurrentTerm:
                self._SyncObj__raftCommitIndex = self._SyncObj__leaderCommitIndex = matched
                self._SyncObj__applyLogEntries()
        self._checkCommandsToApply()

    def _tick_alone(self) -> None:
        """What pysyncobj's tick comes to for a single voter that leads: its own log, durable at every tick, is the majority, as
        far as it is of this term; and it takes what is waiting. HOT: a commit of one voter pays for it twice."""
        last = self._log.last_index
        if last > self._SyncObj__raftCommitIndex and self._log[-1][2] == self.raftCurrentTerm:
            self._SyncObj__raftCommitIndex = self._SyncObj__leaderCommitIndex = last
            self._SyncObj__applyLogEntries()
        self._checkCommandsToApply()

    # ---- what the owner asks ----------------------------------------------------------------------------------------

    raftCurrentTerm = property(operator.attrgetter("_SyncObj__raftCurrentTerm"))  # HOT: no call of Python's

    @property
    def leader_name(self) -> str | None:
        """The leader's name, if one is known."""
        leader = self._getLeader()
        return None if leader is None else str(leader.id)

    @property
    def has_lease(self) -> bool:
        """Whether no other node can have been elected yet. A lease that was found once holds for its time, as long as term and voters
        are the same: acknowledgements only prolong it."""
        if not self.is_leader or self._lease_given_up_in == self.raftCurrentTerm:
            return False
        now = self._clock.monotonic()
        if now >= self._lease_known_until:
            self._lease_known_until = self.lease_end()
        return now < self._lease_known_until

    def may_answer(self) -> bool:
        """Leader only: whether it can say at once what is committed: it has a lease, and knows (`has_committed_in_term`). HOT: asked
        for every message of a client of the leader, 0.7 µs."""
        return (
            self.is_leader
            and self.committed_index >= self._first_of_term
            and (
                self.has_lease
                if self._clock.monotonic() >= self._lease_known_until
                else self._lease_given_up_in != self._SyncObj__raftCurrentTerm
            )
        )

    @property
    def silence_seconds(self) -> float:
        """Follower only: for how long no leader has been heard, or none since the start."""
        return self._clock.monotonic() - self._leader_heard

    @property
    def has_committed_in_term(self) -> bool:
        """Leader only: whether an entry of its own term is committed, so that it knows what is (Raft §8)."""
        return self.is_leader and self.committed_index >= self._first_of_term

    def matched_index(self, name: str) -> int:
        """Leader only: up to where a peer's log is known to agree."""
        node = self._peers.nodes.get(name)
        return 0 if node is None else int(self._SyncObj__raftMatchIndex.get(node, 0))

    def lowest_match(self) -> int | None:
        """Leader only: up to where every other member's log is known to agree; None if there are no others."""
        return min(self._SyncObj__raftMatchIndex.values(), default=None)

    def is_near(self, name: str) -> bool:
        """Leader only: whether a peer acknowledged a heartbeat lately, and its log agrees and has nearly everything."""
        heard = self._peers.acknowledged.get(name, -1e9)
        recent = self._clock.monotonic() - heard < 3 * self._timing.heartbeat + 0.2
        matched = self.matched_index(name)
        return recent and matched > 0 and matched >= self._log.last_index - _NEAR_ENTRIES

    def lease_end(self) -> float:
        """When, on the monotonic clock, the lease ends."""
        return self.confirmed_since() + LEASE_SHARE * self._timing.election_min

    def confirmed_since(self) -> float:
        """Leader only: a majority has acknowledged a heartbeat that was sent at this monotonic time or later."""
        others = self._SyncObj__otherNodes
        if not others:
            return float("inf")
        acknowledged = sorted((self._peers.acknowledged.get(node.id, -1e9) for node in others), reverse=True)
        return float(acknowledged[(len(others) + 1) // 2 - 1])

    # ---- what the owner orders --------------------------------------------------------------------------------------

    def adopt(self, voters: Collection[str], learners: Collection[str]) -> None:
        """Use a configuration: from the moment that it is in the log, committed or not (Raft dissertation §4.1). The
        transport knows its peers already."""
        nodes = self._peers.nodes
        others = {nodes[name] for name in voters if name != self._own_name}
        readers = {nodes[name] for name in learners if name != self._own_name}
        self.voters = frozenset(voters)
        self.matched_in_term = 0
        self._lease_known_until = 0.0
        self.is_voter = self._own_name in voters
        now = self._clock.monotonic()
        next_index, match_index = self._SyncObj__raftNextIndex, self._SyncObj__raftMatchIndex
        for node in others | readers:
            if node not in next_index:
                next_index[node] = self._log.last_index + 1
                match_index[node] = 0
            self._SyncObj__lastResponseTime.setdefault(node, now)
            if self._peers.is_connected(node.id):
                self._SyncObj__connectedNodes.add(node)
        for node in [node for node in next_index if node not in others and node not in readers]:
            del next_index[node], match_index[node]
            self._SyncObj__connectedNodes.discard(node)
            self._SyncObj__lastResponseTime.pop(node, None)
            self._excused.pop(node, None)
            self.replication.forget_in_flight(node.id)
        self._SyncObj__otherNodes = others
        self._SyncObj__readonlyNodes = readers
        self.replication.voters = others
        self.replication.members = sorted(others | readers, key=NAME)
        self._pre_votes = {name: since for name, since in self._pre_votes.items() if name in voters}
        if self.is_leader and not self.is_voter:
            self._step_down()

    def hand_over(self, name: str) -> bool:
        """Ask a voter that has everything to stand at once. False if it has not, or this node does not lead."""
        node = self._peers.nodes.get(name)
        if not self.is_leader or node not in self._SyncObj__otherNodes:
            return False
        if self.matched_index(name) != self._log.last_index:
            return False
        self._lease_given_up_in = self.raftCurrentTerm
        self._peers.send(node, {"type": "timeout_now", "term": self.raftCurrentTerm})
        return True

    def closed(self, index: int, closed_us: int) -> None:
        """A promise of the present leader."""
        if closed_us > self._closed_heard:
            self._closed_heard = closed_us
            self.on_closed(index, closed_us)

    def closed_by(self, name: str, term: int, index: int, closed_us: int) -> None:
        """A promise beside Raft's messages: it counts if it is the present leader's."""
        if term == self.raftCurrentTerm and name == self.leader_name:
            self.closed(index, closed_us)

    def retime(self, timing: Timing) -> None:
        """From now on. What is under way keeps its time."""
        self._timing = self.replication.timing = timing
        configuration = self._getConf()
        configuration.leaderFallbackTimeout = timing.election_min + timing.heartbeat
        configuration.appendEntriesPeriod = timing.heartbeat
        self._lease_known_until = 0.0

    def begin_after(self, index: int) -> None:
        """The log begins with entry `index` now, which is committed: it and all before came by a feed."""
        self.committed_index = max(self.committed_index, index)
        self._SyncObj__raftCommitIndex = self.committed_index
        self._SyncObj__raftLastApplied = self.committed_index
        self.matched_in_term = 0

    def renew(self) -> None:
        """Leader only: stand at once for the next term, if the lease of this one was given up for a transfer that has failed."""
        if self.is_leader and self._lease_given_up_in == self.raftCurrentTerm:
            self._step_down()
            self._SyncObj__transferInProgress = True
            self._SyncObj__raftElectionDeadline = 0.0

    # ---- elections --------------------------------------------------------------------------------------------------

    def _admit(self, name: str, message: Message) -> bool:
        """Whether to deliver a message."""
        now = self._clock.monotonic()
        kind = message["type"]
        if self.abstains:
            return False
        if kind == "append_entries" and message["term"] >= self.raftCurrentTerm:
            self._leader_heard = now
            self._pre_votes.clear()
            self._yielding_to.clear()
        if kind == "request_vote":
            return bool(message.get("forced")) or not self._sticks(now)
        return True

    def _sticks(self, now: float) -> bool:
        """Whether this node is bound to a leader, or is one with a lease."""
        return now - self._leader_heard < self._timing.election_min or self.has_lease

    def _SyncObj__connectedToAnyone(self) -> bool:
        """pysyncobj asks it when, and only when, the election timeout has passed."""
        if not self.is_voter:
            return False
        others = self._SyncObj__otherNodes
        if not others:
            return True
        if self._SyncObj__transferInProgress:
            self._forced_term = self.raftCurrentTerm + 1
            return True
        now = self._clock.monotonic()
        granted = sum(1 for since in self._pre_votes.values() if now - since < self._timing.election_min)
        if granted + 1 > (len(others) + 1) / 2:
            self._pre_votes.clear()
            return True
        if now >= self._pre_vote_due and now >= self._yields_until:
            self._pre_vote_due = now + self._timing.heartbeat
            question = {"type": "pre_vote", "term": self.raftCurrentTerm + 1, "last": self._last()}
            for node in sorted(others, key=NAME):
                self._peers.send(node, question)
        return False

    def _answer_pre_vote(self, node: Node, message: Message) -> None:
        """Say whether this node would give its vote; that binds it to nothing. Two nodes that would stand at the same time would split
        the vote, so the one with the shorter log, then with the smaller name, yields. It yields to the same node for a short time only:
        a candidate that can send but not receive would otherwise be yielded to for ever."""
        now = self._clock.monotonic()
        term, last = message["term"], tuple(message["last"])
        taken = term < self.raftCurrentTerm or (
            term == self.raftCurrentTerm and self._SyncObj__votedForNodeId not in (None, node.id)
        )
        campaigning = now < self._pre_vote_due
        if self._sticks(now):
            return
        if taken:
            # It does not know of this term, and would never stop asking for it, perhaps with the only log that can win.
            self._peers.send(node, {"type": "stale_term", "term": self.raftCurrentTerm})
            return
        if last < self._last():
            return
        if campaigning and not self.is_witness and (last, node.id) < (self._last(), self._own_name):
            return
        if now - self._yielding_to.setdefault(node.id, now) < self._timing.election_min:
            self._yields_until = now + 2 * self._timing.heartbeat
        self._peers.send(node, {"type": "pre_vote_granted", "term": term})

    def _last(self) -> tuple[int, int]:
        """(term, index) of the newest entry: which of two logs is the longer (Raft §5.4.1)."""
        _, index, term = self._log[-1]
        return term, index

    def _connection_lost(self, name: str) -> None:
        """The leader's connection has ended, so it is probably gone: stand as soon as stickiness allows."""
        if name != self.leader_name or self.is_leader:
            return
        timing = self._timing
        spread = (timing.election_max - timing.election_min) / 4
        due = self._leader_heard + timing.election_min + spread * (self._chance.random() + 2 * self.is_witness)
        self._SyncObj__raftElectionDeadline = min(self._SyncObj__raftElectionDeadline, due)

    def _step_down(self) -> None:
        self._SyncObj__setState(_FOLLOWER)
        self._SyncObj__raftLeader = None

    def _annotate(self, message: Message) -> None:
        """What Raft's messages carry beside."""
        kind = message["type"]
        if kind == "request_vote" and message["term"] == self._forced_term:
            message["forced"] = True
        elif kind == "append_entries":
            message["closed"] = (self._log.last_index, self.close_time())
        elif kind == "response_vote":
            message["closed"] = self._closed_heard

    # ---- pysyncobj's inside -----------------------------------------------------------------------------------------

    @property
    def _SyncObj__newAppendEntriesTime(self) -> float:
        return self.replication.heartbeat_due

    @_SyncObj__newAppendEntriesTime.setter
    def _SyncObj__newAppendEntriesTime(self, due: float) -> None:
        self.replication.heartbeat_due = due

    def _SyncObj__sendAppendEntries(self) -> None:
        self.replication.send_all()

    def _SyncObj__setState(self, state: int) -> None:
        super()._SyncObj__setState(state)
        self.is_leader = state == _LEADER

    def _SyncObj__onMessageReceived(self, node: Node, message: Message) -> None:
        pysyncobj.syncobj.monotonicTime = self._clock.monotonic
        kind = message["type"]
        term = self.raftCurrentTerm
        if kind == "append_entries":
            if message["term"] < term:
                self._peers.send(node, {"type": "stale_term", "term": term})
                return
            self._quiet = bool(message.get("quiet"))
            if not self._follow(node, message):
                super()._SyncObj__onMessageReceived(node, message)
            self._quiet = False
            self.closed(*message.get("closed", (0, 0)))
        elif kind == "pre_vote":
            self._answer_pre_vote(node, message)
        elif kind == "pre_vote_granted":
            if message["term"] == term + 1 and node.id in self.voters:
                self._pre_votes[node.id] = self._clock.monotonic()
        elif kind == "stale_term":
            if message["term"] > term:
                self._SyncObj__setCurrentTerm(message["term"], None)
                self._step_down()
        elif kind == "response_vote":
            vote = (message["term"], node.id)
            if node.id in self.voters and vote not in self._votes_counted:
                self._votes_counted = {each for each in self._votes_counted if each[0] >= term} | {vote}
                # A promise of the last leader's that only this voter has heard of.
                self.closed(self._log.last_index, message.get("closed", 0))
                super()._SyncObj__onMessageReceived(node, message)
        else:
            super()._SyncObj__onMessageReceived(node, message)
            if kind == "next_node_idx" and self.is_leader:
                self.replication.acknowledged(node, bool(message["reset"]))

    def _follow(self, node: Node, message: Message) -> bool:
        """What pysyncobj does with entries that continue this log, from the leader that is followed already; False if they are anything
        else, and it has to look. HOT: the leader waits for it once an entry."""
        log = self._log
        _, last, last_term = log[-1]
        if (
            message["prevLogIdx"] != last
            or message["prevLogTerm"] != last_term
            or message["term"] != self._SyncObj__raftCurrentTerm
            or self._SyncObj__raftLeader is not node
            or self._SyncObj__raftState != _FOLLOWER
            or self._SyncObj__transferInProgress
        ):
            return False
        self._SyncObj__raftElectionDeadline = self._leader_heard + self._SyncObj__generateRaftTimeout()
        for command, last, term in message["entries"]:
            log.add(command, last, term)
        self._SyncObj__sendNextNodeIdx(node, False, last + 1, True)
        committed = self._SyncObj__leaderCommitIndex = message["commit_index"]
        if committed > self._SyncObj__raftCommitIndex:
            self._SyncObj__raftCommitIndex = min(committed, last)
        return True

    def _SyncObj__sendNextNodeIdx(
        self, node: Node, reset: bool = False, nextNodeIdx: int | None = None, success: bool = False
    ) -> None:
        if success and nextNodeIdx is not None and nextNodeIdx > 1:
            matched = nextNodeIdx - 1
            if matched > self._log.first_index and self._log.term_of(matched) == self.raftCurrentTerm:
                self.matched_in_term = max(self.matched_in_term, matched)
            if self._quiet:
                return
        elif reset and nextNodeIdx is not None:
            nextNodeIdx = max(self._log.first_of_term(nextNodeIdx), self.committed_index + 1)
        super()._SyncObj__sendNextNodeIdx(node, reset, nextNodeIdx, success)

    def _SyncObj__applyLogEntries(self) -> bool:
        committed = self._SyncObj__raftCommitIndex
        if committed <= self.committed_index:
            return False
        self.committed_index = committed
        self._SyncObj__raftLastApplied = committed
        self.replication.has_news = True
        return False

    def _SyncObj__onNodeConnected(self, node: Node) -> None:
        if node in self._SyncObj__raftNextIndex:
            # Whatever was sent on the old connection may be lost; the peer will say what it has.
            self._SyncObj__raftNextIndex[node] = self._log.last_index + 1
            self.replication.forget_in_flight(node.id)
            super()._SyncObj__onNodeConnected(node)
            self.replication.send_heartbeats()

    def _SyncObj__onBecomeLeader(self) -> None:
        self.replication.begin_term()
        self._peers.acknowledged.clear()
        self._lease_known_until = 0.0
        self._first_of_term = self._log.last_index + 1
        super()._SyncObj__onBecomeLeader()

    def _SyncObj__tryLogCompaction(self) -> None:
        return

    def _SyncObj__generateRaftTimeout(self) -> float:
        low, high = self._timing.election_min, self._timing.election_max
        return low + (high - low) * self._chance.random() + high * self.is_witness

    def _applyCommand(self, command: bytes, callback: Any, commandType: Any = None) -> None:
        raise NodeFatal("pysyncobj was asked to order a command of its own")

    def _checkCommandsToApply(self) -> None:
        if not self.is_leader:
            return
        ordered = False
        log = self._log
        is_clean = not log.dirty
        if self._peers.nodes and is_clean:
            # Nothing that waits to be sent is ahead of the disk; what follows will be.
            self._peers.release()
        term = self.raftCurrentTerm
        while True:
            entry = self.next_entry()
            if entry is None:
                break
            index = log.last_index + 1
            log.add(entry, index, term)
            self.on_ordered(index, term)
            ordered = True
        replication = self.replication
        if not replication.next_index:
            return
        if ordered:
            replication.send_ordered()
            if self._sends_before_disk and is_clean:
                self._peers.release()
            if replication.witnesses and replication.send_to_witnesses() and self._sends_before_disk and is_clean:
                self._peers.release()
        elif replication.has_news:
            replication.send_news()
        replication.has_news = False
