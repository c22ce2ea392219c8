"""Raft for one replica: pysyncobj with this package's log and transport, plus the features that it lacks.

    tick ─▶ elections, commit index ─▶ committed_index advances ─▶ new entries are fetched (`next_entry`)

`Consensus` is a SyncObj that only orders opaque entries. It uses no commands of its own, no pickling, no threads and no
files.

**Contract with the driver** (`journal.runtime.driver`), comparable to etcd's `Ready`:

1. *Ticks and fsyncs alternate.* `tick` and message delivery happen only while no fsync is in flight. Everything that a
   tick finds in the log is therefore durable, except for entries delivered in the same driver iteration.
2. *Persist before send.* Messages wait in the transport. The driver releases them once the state that they reflect is
   durable: the term of a vote, the entries of an acknowledgment. The one exception is that a leader sends new entries
   immediately. The leader counts its own copy toward the majority only in a later tick, which by
   rule 1 follows the fsync.
3. *Committed and durable before applied.* The driver applies an entry once both `committed_index` and the log's
   `durable_index` have reached it, in order and exactly once. `committed_index` never decreases, and no entry up to it
   is ever replaced.
4. *Applied before answered.* A newer leader may replace entries after `committed_index`, so the driver gives no verdict
   for an entry before it has applied that entry.

**Read leases and fast commit.** While voters in other regions hold read leases (`journal.runtime.leases`), an entry is
committed only when these `holders` have it too. Rule 2 then has no exception, each AppendEntries names the holders,
and followers tell each other what they have `stored`. A follower can thus find out by itself that an entry is
committed (`fast_commit_index`), before the leader does.

**Name-mangled overrides.** All code that depends on pysyncobj's internals is in this module. `_require` refuses to
start with a pysyncobj version that has renamed any of them. The overrides and their reasons:

| pysyncobj                     | Boreal                                                                              |
| ----------------------------- | ----------------------------------------------------------------------------------- |
| __applyLogEntries             | only advances the index: apply must not be retried, and overlaps with the fsync     |
| _checkCommandsToApply         | pulls entries from `next_entry`, without a queue, lock and pipe write per entry     |
| __sendAppendEntries           | reimplemented in `journal.raft.replication`                                         |
| __sendNextNodeIdx             | a follower with a conflicting log backs up by a whole term (§5.3), not one entry    |
| __connectedToAnyone           | called exactly when an election is due: runs the pre-vote and checks eligibility    |
| __onMessageReceived           | fast path for entries that extend the log (`_follow`); pre-votes; `stale_term`;     |
|                               | counts each vote once; records state for closed timestamps and fast commit;         |
|                               | an acknowledgment does not make the leader repeat the entries in flight             |
| __onNodeConnected             | resets the replication state of a peer that reconnects                              |
| __onBecomeLeader              | clears in-flight accounting; records the term's first index                         |
| __tryLogCompaction            | does nothing: the replica compacts the log                                          |
| __generateRaftTimeout         | uses the environment's random source; a witness waits longer                        |
| __otherNodes, __readonlyNodes | set by `adopt` to the voters and learners of the newest configuration in the log    |
| monotonicTime (global)        | the environment's clock                                                             |
| createJournal (global)        | returns the log that was passed in the configuration                                |
| _poller, its pipe             | unused: the transport runs on asyncio                                               |
| _onTick                       | cheaper equivalents `_tick_alone` and `_tick_leading`; `_compensate_for_stall`      |
| raftCurrentTerm, state        | read without function calls, many times per transaction; so is `transport.PeerNode` |

**Leader stickiness.** A node ignores vote requests if it has received a message from a leader within the minimum
election timeout, or is itself a leader with a lease. A partitioned node that returns with a high term therefore cannot
depose a healthy leader. This also makes the lease sound: a majority that acknowledged a heartbeat sent at time t elects
no other node before t + minimum election timeout, as measured by their clocks. The leader may read locally until then,
less an allowance for clock drift.

A vote makes its sender sticky too, so a new leader's lease begins with its election.

**Pre-vote** (Raft dissertation §9.6). Before starting an election, a node asks whether it would win. Terms therefore do
not grow during a partition, and no node becomes a candidate while its voters still follow a leader. A node may
nevertheless have a higher term than the leader. It then replies with `stale_term`, and the leader steps down. This is
the Raft paper's reply to an AppendEntries from an old term, which pysyncobj does not send.

**Leadership transfer.** The outgoing leader gives up its lease for the rest of the term before it asks its successor to
start an election (`timeout_now`). The successor's vote requests are marked as forced and bypass stickiness. A successor
that fails to take over may still start its election at any later time, so the lease cannot be restored in that term.
Instead, the leader runs for the next term (`renew`).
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
from journal.invariants import Check, checked_by
from journal.log.raft_log import RaftLog
from journal.raft.replication import NAME, Replication, Timing
from journal.raft.timeouts import ROUND_TRIPS
from journal.raft.transport import Message, PeerNode, PeerTransport

logger = logging.getLogger(__name__)

LEASE_SHARE = 0.8
"""Lease duration as a fraction of the minimum election timeout. Tolerates 20% drift between clocks."""
CAUGHT_UP_LAG_ENTRIES = 1000

_FOLLOWER, _LEADER = 0, 2
"""Values of pysyncobj's `_RAFT_STATE`."""
_RESIGNED_TIMEOUTS = 4
"""For how many election timeouts a leader that has resigned is no candidate. A witness needs two to become one."""
_RESUMING_TIMEOUTS = 3
"""For how many election timeouts after a pause a node may still be replacing its leader."""
_LONG_AGO = -1e9
"""The monotonic time of an acknowledgment that has never arrived."""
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
    """Let pysyncobj use a `RaftLog` that is passed in place of a file name. Other users of pysyncobj are unaffected."""
    return journal_file if isinstance(journal_file, RaftLog) else _original_create_journal(journal_file)


def _require() -> None:
    """Raise NodeFatal if pysyncobj lacks a name that this module overrides. The override would be silently ignored."""
    missing = [name for name in _PRIVATE if not hasattr(SyncObj, name)]
    missing += [
        name
        for name in ("monotonicTime", "createJournal", "PIPE_NOTIFIER_ENABLED")
        if not hasattr(pysyncobj.syncobj, name)
    ]
    if missing:
        raise NodeFatal(f"unsupported version of pysyncobj: it lacks {', '.join(missing)}")


def _should_log(record: logging.LogRecord) -> bool:
    """Return False for pysyncobj's log message about truncating applied entries.

    `journal.log.raft_log` makes that truncation harmless, or refuses it.
    """
    return "truncating already-applied log entries" not in str(record.msg)


_require()
pysyncobj.syncobj.logger.addFilter(_should_log)
pysyncobj.syncobj.createJournal = _create_journal
# The pipe wakes pysyncobj's poller for its command queue. Neither is used, and the pipe would hold two file descriptors
# until the process exits.
pysyncobj.syncobj.PIPE_NOTIFIER_ENABLED = False


def _library_configuration(log: RaftLog, timing: Timing, entry_bytes_max: int) -> SyncObjConf:
    return SyncObjConf(
        autoTick=False,
        appendEntriesUseBatch=False,
        appendEntriesPeriod=timing.heartbeat,
        raftMinTimeout=timing.election_min,
        raftMaxTimeout=timing.election_max,
        # A leader with no response from a majority for this long may have been replaced, so it steps down.
        leaderFallbackTimeout=timing.election_min + timing.heartbeat,
        connectionTimeout=timing.election_max,
        appendEntriesBatchSizeBytes=max(4 << 20, 2 * entry_bytes_max),  # pysyncobj would pickle a larger entry in parts
        dynamicMembershipChange=False,  # `adopt` changes the members
        journalFile=log,
        fullDumpFile=None,
    )


class _NothingToPoll:
    """A no-op replacement for pysyncobj's poller."""

    def poll(self, timeout: float) -> None:
        """Do nothing."""


class Consensus(SyncObj):  # type: ignore[misc]  # pysyncobj carries no types
    """The Raft state of one replica, on top of a durable log and a peer transport.

    Args:
        environment: Provides the clock and the random source.
        log: The durable log. Entries up to `log.commit_floor` have already been applied.
        transport: The connections to the peers.
        name: This node's name.
        timing: The heartbeat interval and the election timeout range.
        bytes_in_flight_max: Limit on the bytes sent to one peer and not yet acknowledged.

    Attributes:
        holders: The monotonic time until which each read lease that this node has granted may be in use.
        announced: On a follower, (term, last index, holders) from the leader's last message, if it named holders.
        replication: Sends entries and heartbeats to the followers.
        next_entry: Returns the next entry to order. A leader's tick calls it until it returns None.
        on_ordered: Called with (index, term) of each entry appended from `next_entry`.
        close_time: Called on the leader. Returns a timestamp at or below which it will order no more events.
        on_closed: Called with (Raft index, timestamp) when such a closed timestamp arrives from the current leader.
        may_elect: Takes a term and (term, index) of a candidate's last entry, and returns whether this node may vote.
        is_stale: Takes a leader's name, and returns whether to drop its entries and heartbeats for now.
    """

    _SyncObj__raftCommitIndex: int
    _SyncObj__leaderCommitIndex: int | None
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
        stopped_at: float = float("inf"),
    ) -> None:
        self._clock = environment.clock
        self._chance: RandomSource = environment.random
        self._log = log
        self._peers = transport
        self.timing = timing
        self._own_name = name
        self.next_entry: Callable[[], bytes | None] = lambda: None
        self.on_ordered: Callable[[int, int], None] = lambda index, term: None
        self.close_time: Callable[[], int] = lambda: 0
        self.on_closed: Callable[[int, int], None] = lambda index, closed_us: None
        self.may_elect: Callable[[int, tuple[int, int]], bool] = lambda term, last: True
        self.is_stale: Callable[[str], bool] = lambda name: False

        # Closed timestamps, read leases and fast commit.
        self._newest_closed_us = 0
        self.holders: dict[str, float] = {}
        self.announced: tuple[int, int, list[str]] | None = None
        self._announced_index = 0  # the last entry that followers may commit by themselves
        self._stored: dict[str, tuple[int, int]] = {}  # the (term, index) that each follower has reported

        # A heartbeat acknowledged just before a restart still supports the leader's lease, so a starting node behaves
        # as if a leader had contacted it when its previous process stopped, or just now if that time is unknown.
        self._ticked = environment.clock.monotonic()
        self._leader_contact_at = min(self._ticked, stopped_at)
        self._waking_until = float("-inf")  # until then, an election is expected (`awaken`)
        self._resumed_at = float("-inf")  # the end of the last pause of all members (`resume`)
        self._leader_contact_adjusted = -1.0  # `_leader_contact_at` as adjusted by `_compensate_for_stall`
        self._stall_adjusted: dict[Node, float] = {}
        """Per peer, the last-response time as adjusted by `_compensate_for_stall`."""

        # Elections.
        self._pre_votes: dict[str, float] = {}  # when each voter granted its pre-vote
        self._pre_vote_due = 0.0  # when this node may ask for pre-votes again
        self._yields_until = 0.0  # until then, another candidate goes first
        self._yielding_to: dict[str, float] = {}
        """Per candidate, when this node first yielded to it. Cleared by any message from a leader."""
        self._campaigned_at = _LONG_AGO  # when this node's latest election began
        self._promises: dict[str, float] = {}  # the extensions of the voters that are sticky since their vote in it
        self._votes_counted: set[tuple[int, str]] = set()  # (term, voter)
        self._forced_term = 0  # the term whose vote requests bypass stickiness

        # The lease, the role and the commit index.
        self._lease_given_up_in = -1  # a term
        self._lease_known_until = 0.0
        self._quiet = False  # whether the AppendEntries that is being handled wants no reply
        self._whole_tick_due = 0.0  # when a leader must next run pysyncobj's own tick
        self.is_leader = False
        """Whether this node believes that it leads the current term. Only `has_lease` gives certainty."""
        self._first_of_term = 0  # the index of the no-op entry with which this leader began
        self._known_from = 0  # the commit index from which this leader knows all commits
        self.voters: frozenset[str] = frozenset()
        self.is_voter = True
        self.is_witness = False
        self.abstains = False
        """Whether this node ignores all Raft messages, because it may have lost earlier votes and acknowledgments."""
        self.committed_index = max(1, log.commit_floor)  # entry 1 is the same no-op in every log

        # pysyncobj's constructor already reads the clock and sets the time of the next heartbeat.
        pysyncobj.syncobj.monotonicTime = environment.clock.monotonic
        configuration = _library_configuration(log, timing, entry_bytes_max)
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
        self._share_peer_state()
        transport.attach(lambda: self.raftCurrentTerm, self._admit, self._annotate, self._connection_lost)
        self._poller = _NothingToPoll()
        self._SyncObj__raftLastApplied = self.committed_index

        # A known `stopped_at` shows that the cluster was stopped on purpose, so it has no leader.
        if stopped_at <= self._ticked:
            self.awaken()

    def _share_peer_state(self) -> None:
        """Give `replication` the collections of pysyncobj itself, not copies, because replies update them there."""
        self.replication.next_index = self._SyncObj__raftNextIndex
        self.replication.match_index = self._SyncObj__raftMatchIndex
        self.replication.connected = self._SyncObj__connectedNodes
        self.replication.voters = self._SyncObj__otherNodes
        self.replication.members = sorted(self._SyncObj__otherNodes, key=NAME)

    def _check_tick(self) -> Check:
        log, term, committed, was_leader = self._log, self.raftCurrentTerm, self.committed_index, self.is_leader
        last = log.last_index
        assert log[-1][1] == last, "`restore_hidden` has run after the last message"
        yield
        assert self.raftCurrentTerm >= term, "terms only grow"
        assert log.last_index >= last, "only a message from a leader removes entries"
        assert self.committed_index >= committed, "a commit is final"
        if self.committed_index > committed:
            assert self.committed_index <= log.last_index, "only an entry of this log is committed"
            assert not was_leader or self.committed_index <= log.durable_index, "a leader counts only its durable copy"
        if self.is_leader:
            assert log[-1][2] == self.raftCurrentTerm, "a leader's log ends in its own term"

    @checked_by(_check_tick)
    def tick(self) -> None:
        """Run one Raft step: elections, heartbeats, commit index and new entries.

        Must not be called while an fsync is in flight.
        """
        # pysyncobj reads the time through a global. Set it on every call, since one process may run several replicas.
        monotonic = pysyncobj.syncobj.monotonicTime = self._clock.monotonic
        if self._peers.nodes or not self.is_leader:
            # The driver ticks several times per heartbeat interval, so a longer gap is this node's own stall.
            now = monotonic()
            if now - self._ticked > self.timing.heartbeat:
                self._compensate_for_stall(now, now - self._ticked - self.timing.heartbeat)
            self._ticked = now

            # Only pysyncobj's tick starts elections, sends heartbeats and makes a leader without a majority step down.
            # A leader skips it while none of that is due.
            if self.is_leader and now < self._whole_tick_due and now <= self.replication.heartbeat_due:
                self._tick_leading()
            else:
                self._whole_tick_due = now + self.timing.heartbeat / 4
                self._onTick(0)
        else:
            self._tick_alone()

    def _compensate_for_stall(self, now: float, seconds: float) -> None:
        """Extend the failure detection timeouts after this node was stalled, or waited for its disk, for `seconds`.

        That time must not count as silence of the peers: their messages have not been read yet, and processes on the
        same machine were stalled too. The lease is not extended.

        Each timeout is extended only once until the next message arrives. Otherwise a slow disk would keep a
        partitioned leader from stepping down.
        """
        # A time that still has its adjusted value shows that no message has arrived since the last stall.
        answered, excused = self._SyncObj__lastResponseTime, self._stall_adjusted
        for node, since in answered.items():
            if since != excused.get(node):
                answered[node] = excused[node] = min(now, since + seconds)

        # The same for a follower, which waits for its leader.
        if self._leader_contact_at != self._leader_contact_adjusted:
            self._leader_contact_at = self._leader_contact_adjusted = min(now, self._leader_contact_at + seconds)
            self._SyncObj__raftElectionDeadline += seconds

    def _tick_leading(self) -> None:
        """Run a cheaper equivalent of pysyncobj's tick for a leader when no heartbeat is due.

        An entry of the current term that is on a majority is committed, along with all earlier entries (Raft §5.4.2).
        The check for unresponsive peers is skipped; it can wait a quarter of a heartbeat interval. Hot path: runs twice
        per commit.
        """
        log, others = self._log, self._SyncObj__otherNodes
        if log.last_index > self.committed_index:
            match_index = self._SyncObj__raftMatchIndex
            # The leader has every entry, so a majority has the one that half of the other voters have.
            matched = sorted([match_index[node] for node in others])[len(others) // 2] if others else log.last_index
            if matched > self._SyncObj__raftCommitIndex and log.term_of(matched) == self._SyncObj__raftCurrentTerm:
                self._SyncObj__raftCommitIndex = self._SyncObj__leaderCommitIndex = matched

            # pysyncobj's index may be ahead from an earlier tick too, if a holder of a read lease has held the commit
            # back.
            if self._SyncObj__raftCommitIndex > self.committed_index:
                self._SyncObj__applyLogEntries()

        self._checkCommandsToApply()

    def _tick_alone(self) -> None:
        """Run a cheaper equivalent of pysyncobj's tick for a leader without peers, and append the queued entries.

        The leader's own log, which is durable at every tick, is the majority. It is committed if its last entry is from
        the current term. Hot path: runs twice per commit on a single voter.
        """
        last = self._log.last_index
        # An entry is (command, index, term).
        if last > self.committed_index and self._log[-1][2] == self.raftCurrentTerm:
            self._SyncObj__raftCommitIndex = self._SyncObj__leaderCommitIndex = last
            self._SyncObj__applyLogEntries()
        self._checkCommandsToApply()

    # ---- state queries ----------------------------------------------------------------------------------------------

    raftCurrentTerm = property(operator.attrgetter("_SyncObj__raftCurrentTerm"))  # Hot path: avoids a Python call.

    @property
    def leader_name(self) -> str | None:
        """Return the leader's name, or None if no leader is known."""
        leader = self._getLeader()
        return None if leader is None else str(leader.id)

    @property
    def has_lease(self) -> bool:
        """Return whether this node holds the leader lease, so that no other node can have been elected yet.

        The computed expiry is cached while the term and the voters stay the same, because acknowledgments can only
        extend it.
        """
        if not self.is_leader or self._lease_given_up_in == self.raftCurrentTerm:
            return False
        now = self._clock.monotonic()
        if now >= self._lease_known_until:
            self._lease_known_until = self.lease_end()
        return now < self._lease_known_until

    def may_answer(self) -> bool:
        """Check whether this node can report the commit index for a strong read without contacting its peers.

        This requires a leader that holds the lease and knows all commits (`knows_commits`).
        Hot path: called for every client message on the leader; takes 0.7 µs.
        """
        # While the cached expiry lies ahead, this repeats `has_lease` without the cost of the call.
        return (
            self.is_leader
            and self.committed_index >= self._known_from
            and (
                self.has_lease
                if self._clock.monotonic() >= self._lease_known_until
                else self._lease_given_up_in != self._SyncObj__raftCurrentTerm
            )
        )

    def may_grant(self, name: str) -> bool:
        """Check whether this node can grant a read lease to a peer that is in its term.

        That needs the leader lease, unless the two are a majority of the voters: another leader then needs the vote of
        this node, which refuses it for the lease's time, or that of the holder, which ends the lease (PROOFS.md).
        """
        is_majority = len(self.voters) <= 3 and self._lease_given_up_in != self.raftCurrentTerm
        return name in self.voters and (self.may_answer() or (is_majority and self.knows_commits))

    @property
    def read_index(self) -> int:
        """Return the index of the last entry that any member may have applied. Leader only."""
        return self._announced_index if self._announced_index > self.committed_index else self.committed_index

    @property
    def leader_commit_index(self) -> int:
        """Return the commit index that a leader has sent last, or 0. This node's log may end before that entry."""
        return self._SyncObj__leaderCommitIndex or 0

    def fast_commit_index(self) -> int:
        """Return the last entry that this follower knows to be on a majority and on all holders, or 0."""
        # Fast commit applies only while the leader of the current term names holders.
        if self.announced is None:
            return 0
        term, last, holders = self.announced
        if term != self.raftCurrentTerm:
            return 0

        # Collect how far each member's disk has this leader's log. The leader sends only what it has made durable.
        stored = {name: index for name, (its_term, index) in self._stored.items() if its_term == term}
        stored |= {self.leader_name or "": last, self._own_name: self._log.durable_index}

        # A majority is not enough: a holder reads locally, so it must have every entry that is visible anywhere.
        on_majority = sorted([stored.get(name, 0) for name in self.voters])[(len(self.voters) - 1) // 2]
        index = min(last, self._log.durable_index, on_majority, *[stored.get(name, 0) for name in holders])

        # Counting copies commits only an entry of the current term (Raft §5.4.2).
        return index if index > self.committed_index and self._log.term_of(index) == term else 0

    @property
    def silence_seconds(self) -> float:
        """Return the seconds since this follower's last message from a leader, its start, or the end of a pause."""
        return self._clock.monotonic() - max(self._leader_contact_at, self._resumed_at)

    @property
    def has_just_resumed(self) -> bool:
        """Return whether this node may still be finding out that its leader has failed during a pause."""
        return self._clock.monotonic() - self._resumed_at < _RESUMING_TIMEOUTS * self.timing.election_max

    @property
    def has_committed_in_term(self) -> bool:
        """Return whether this node is the leader and has committed an entry of its own term."""
        return self.is_leader and self.committed_index >= self._first_of_term

    @property
    def knows_commits(self) -> bool:
        """Return whether this node is the leader, and its commit index covers what earlier leaders have committed.

        Its log has all of that. So this holds once an entry of its own term has committed (Raft §8), or immediately if
        the whole log was known to be committed at the election, as it is after a cluster has slept.
        """
        return self.is_leader and self.committed_index >= self._known_from

    def matched_index(self, name: str) -> int:
        """Return the last index at which a peer's log is known to match, or 0. Leader only."""
        node = self._peers.nodes.get(name)
        return 0 if node is None else int(self._SyncObj__raftMatchIndex.get(node, 0))

    def lowest_match(self) -> int | None:
        """Return the lowest match index of all other members, or None if there are none. Leader only."""
        return min(self._SyncObj__raftMatchIndex.values(), default=None)

    def is_caught_up(self, name: str, *, is_heard: bool = False) -> bool:
        """Check whether a peer recently acknowledged a heartbeat and its log is at most 1,000 entries behind.

        "Recently" means within three heartbeat intervals, 0.2 seconds and a round trip. Leader only.

        Args:
            is_heard: The peer has just sent something, so the end of a pause counts as its acknowledgment.
        """
        round_trip = self.timing.extension / ROUND_TRIPS
        answered_at = max(self._peers.acknowledged.get(name, _LONG_AGO), self._resumed_at if is_heard else _LONG_AGO)
        silence = self._clock.monotonic() - answered_at
        is_recent = silence < 3 * self.timing.heartbeat + 0.2 + round_trip

        # A match index of 0 is unknown. It would count as close enough while the log is short.
        matched = self.matched_index(name)
        return is_recent and matched > 0 and matched >= self._log.last_index - CAUGHT_UP_LAG_ENTRIES

    def lease_end(self) -> float:
        """Return the monotonic time, in seconds, at which the leader lease expires."""
        # A peer refuses to vote for the basic timeout plus the extension that it has promised, which may differ from
        # this node's. That time is counted from when the heartbeat was sent.
        timeout, extensions = self.timing.election_min - self.timing.extension, self._peers.extensions
        acknowledged = self._peers.acknowledged.items()
        return self._of_majority({name: at + LEASE_SHARE * (timeout + extensions[name]) for name, at in acknowledged})

    def confirmed_since(self) -> float:
        """Return the latest monotonic time t such that a majority has acknowledged a heartbeat sent at t or later.

        Leader only. The result is infinity if there are no other voters.
        """
        return self._of_majority(self._peers.acknowledged)

    def _of_majority(self, times: dict[str, float]) -> float:
        """Return the latest time that the `times` of a majority reach. This node counts as reaching any time."""
        others = self._SyncObj__otherNodes
        return sorted([times.get(node.id, _LONG_AGO) for node in others])[len(others) // 2] if others else float("inf")

    # ---- commands ---------------------------------------------------------------------------------------------------

    def grant_read_lease(self, name: str) -> float:
        """Make commits wait for a voter that `may_grant` has accepted, and return for how many seconds."""
        assert self.is_leader, "only a leader's commits wait for holders"

        # The read lease must end before another leader can exist: within the time for which this node itself refuses
        # to vote and, unless the two are a majority, within the leader lease.
        timing, now = self.timing, self._clock.monotonic()
        seconds = LEASE_SHARE * (timing.election_min - timing.extension + timing.promised)
        if len(self.voters) > 3 or self.has_lease:
            seconds = min(seconds, self.lease_end() - now)

        # The holder's clock may run slow, so commits wait for it longer than the time that it is told.
        self.holders[name] = max(self.holders.get(name, now), now + seconds / LEASE_SHARE)
        self._leader_contact_at = now  # This node is part of the majority that elects no other, even if it steps down.
        return seconds

    def adopt(self, voters: Collection[str], learners: Collection[str]) -> None:
        """Switch to a new set of voters and learners. The transport must already know the peers.

        A configuration takes effect as soon as it is in the log, committed or not (Raft dissertation §4.1).
        """
        nodes = self._peers.nodes
        others = {nodes[name] for name in voters if name != self._own_name}
        learning = {nodes[name] for name in learners if name != self._own_name}

        # The reports of fast commit and the cached lease rest on a majority of the former voters.
        self.voters = frozenset(voters)
        self._stored.clear()
        self._lease_known_until = 0.0
        self.is_voter = self._own_name in voters

        # A new peer is first offered the end of the log, and answers where its own log ends. It starts as if it had
        # just answered, or a leader would step down before it could.
        now = self._clock.monotonic()
        next_index, match_index = self._SyncObj__raftNextIndex, self._SyncObj__raftMatchIndex
        for node in others | learning:
            if node not in next_index:
                next_index[node] = self._log.last_index + 1
                match_index[node] = 0
            self._SyncObj__lastResponseTime.setdefault(node, now)
            if self._peers.is_connected(node.id):
                self._SyncObj__connectedNodes.add(node)

        # Forget the peers that have left, so that nothing of theirs counts for a later member with the same name.
        for node in [node for node in next_index if node not in others and node not in learning]:
            del next_index[node], match_index[node]
            self._SyncObj__connectedNodes.discard(node)
            self._SyncObj__lastResponseTime.pop(node, None)
            self._stall_adjusted.pop(node, None)
            self.replication.forget_in_flight(node.id)

        # pysyncobj sends the log to its "read-only nodes" without counting them, which is what learners need.
        self._SyncObj__otherNodes = others
        self._SyncObj__readonlyNodes = learning
        self.replication.voters = others
        self.replication.members = sorted(others | learning, key=NAME)
        self._pre_votes = {name: since for name, since in self._pre_votes.items() if name in voters}

        # pysyncobj always counts a leader toward the majority, so a node without a vote cannot lead.
        if self.is_leader and not self.is_voter:
            self.step_down()

    def transfer_leadership(self, name: str) -> bool:
        """Give up the lease and ask the voter `name` to start an election immediately.

        Return False, and do nothing, if `name` is not a voter with the complete log, this node is not the leader,
        or a read lease may be in use.
        """
        node = self._peers.nodes.get(name)
        if not self.is_leader or node not in self._SyncObj__otherNodes:
            return False

        # A successor that lacks entries would not get this node's vote. One that is elected early would not know of the
        # read leases, and would commit entries that their holders lack.
        if self.matched_index(name) != self._log.last_index or self.holders:
            return False

        # The successor's vote requests bypass stickiness, so the lease must end before the message leaves.
        self._lease_given_up_in = self.raftCurrentTerm
        self._peers.send(node, {"type": "timeout_now", "term": self.raftCurrentTerm})
        return True

    def closed(self, index: int, closed_us: int) -> None:
        """Pass the current leader's closed timestamp to `on_closed`, if it is the newest so far.

        It promises that no event after Raft entry `index` has a commit timestamp at or below `closed_us`.
        """
        if closed_us > self._newest_closed_us:
            self._newest_closed_us = closed_us
            self.on_closed(index, closed_us)

    def retime(self, timing: Timing) -> None:
        """Change the heartbeat interval and the election timeouts. Deadlines that are already set stay unchanged."""
        self.timing = self.replication.timing = timing

        # A leader that can send but not receive blocks elections until it steps down. Its replies take only one round
        # trip longer between regions, so it waits for half of the extension.
        configuration = self._getConf()
        configuration.leaderFallbackTimeout = timing.election_min + timing.heartbeat - timing.extension / 2
        configuration.appendEntriesPeriod = timing.heartbeat
        self._lease_known_until = 0.0  # the cached expiry was computed from the former timeouts

    def begin_after(self, index: int) -> None:
        """Reset the commit state after catch-up: the log now starts at the committed entry `index`.

        A feed has supplied that entry's events and all earlier ones.
        """
        assert index <= self._log.last_index, "the log has been restarted at the entry, or already had it"
        self.committed_index = max(self.committed_index, index)
        self._SyncObj__raftCommitIndex = self.committed_index
        self._SyncObj__raftLastApplied = self.committed_index

    def awaken(self) -> None:
        """Expect an election, because the members have been stopped or paused on purpose. That time is not a stall."""
        # `_compensate_for_stall` now takes the present silence for one that it has already excused.
        self._leader_contact_adjusted = self._leader_contact_at
        self._waking_until = self._clock.monotonic() + self.timing.election_max

    def resume(self) -> None:
        """Start failure detection anew, because all members have paused on purpose and expect to keep their leader.

        Leases and stickiness go by the clock, so those from before the pause are over.
        """
        now = self._resumed_at = self._ticked = self._clock.monotonic()
        answered = self._SyncObj__lastResponseTime
        answered.update(dict.fromkeys(answered, now))

        # A leader whose connection has ended is not waited for.
        leader = self.leader_name
        if not self.is_leader and leader is not None and self._peers.identity_of(leader):
            self._SyncObj__raftElectionDeadline = now + self._SyncObj__generateRaftTimeout()

    def hasten_election(self) -> None:
        """Start the pre-vote as soon as stickiness allows, unless a leader makes contact first."""
        if self._SyncObj__raftState == _FOLLOWER:
            timing = self.timing
            due = max(self._leader_contact_at + timing.election_min, self._clock.monotonic())
            due += timing.heartbeat * self.is_witness  # a full member goes first
            self._SyncObj__raftElectionDeadline = min(self._SyncObj__raftElectionDeadline, due)

    def renew(self) -> None:
        """Start an election for the next term if this leader gave up its lease for a transfer that failed."""
        if self.is_leader and self._lease_given_up_in == self.raftCurrentTerm:
            self.step_down()
            # This makes pysyncobj's next election skip the pre-vote, with forced vote requests.
            self._SyncObj__transferInProgress = True
            self._SyncObj__raftElectionDeadline = 0.0

    def resign(self) -> None:
        """Step down, and leave the other voters time to notice that and to elect one of them."""
        self.step_down()
        self._SyncObj__raftElectionDeadline = self._clock.monotonic() + _RESIGNED_TIMEOUTS * self.timing.election_max

    # ---- elections --------------------------------------------------------------------------------------------------

    def _admit(self, name: str, message: Message) -> bool:
        """Check whether to deliver an inbound message to pysyncobj, and record any contact from a leader."""
        now = self._clock.monotonic()
        kind = message["type"]
        if self.abstains or (kind == "append_entries" and self.is_stale(name)):
            return False

        # The cluster has a leader, so any election that was being prepared is over.
        if kind == "append_entries" and message["term"] >= self.raftCurrentTerm:
            self._leader_contact_at = now
            self._pre_votes.clear()
            self._yielding_to.clear()

        # pysyncobj would adopt the term of any vote request, so a request that must not depose the leader is dropped
        # here.
        if kind == "request_vote":
            is_due = bool(message.get("forced")) or not self._sticks(now)
            return is_due and self.may_elect(message["term"], (message["last_log_term"], message["last_log_index"]))
        return True

    @property
    def is_sticky(self) -> bool:
        """Return whether this node would ignore a vote request now."""
        return self._sticks(self._clock.monotonic())

    def count_pre_vote(self, name: str, term: int, last: tuple[int, int]) -> None:
        """Take a voter that has just connected, and is not sticky, to grant the pre-vote of this waking node.

        Args:
            term, last: Its term, and (term, index) of its last entry.
        """
        now = self._clock.monotonic()
        is_asking = self._SyncObj__raftElectionDeadline <= now < self._waking_until
        if is_asking and name in self.voters and term <= self.raftCurrentTerm and last <= self.last():
            self._pre_votes[name] = now

    def _sticks(self, now: float) -> bool:
        """Check whether leader stickiness applies: a leader was in contact recently, or this node holds the lease."""
        return now - self._leader_contact_at < self.timing.election_min or self.has_lease

    def _SyncObj__connectedToAnyone(self) -> bool:
        """Run the pre-vote and return whether this node may start an election.

        pysyncobj calls this exactly when the election timeout has expired.
        """
        if not self.is_voter:
            return False
        others = self._SyncObj__otherNodes
        is_eligible = self.may_elect(self.raftCurrentTerm + 1, self.last())
        if not others:
            return is_eligible

        # The leader has asked for this election and has given up its lease, so it needs no pre-vote.
        if self._SyncObj__transferInProgress and is_eligible:
            self._forced_term = self.raftCurrentTerm + 1
            return True

        # A candidate votes for itself, which stickiness forbids like any other vote.
        now = self._clock.monotonic()
        if self._sticks(now):
            return False

        # Start the election if a majority, including this node, has recently granted its pre-vote.
        recent = [name for name, since in self._pre_votes.items() if now - since < self.timing.election_min]
        granted = sum(map(self._peers.is_connected, recent))  # A hello can arrive before this node can send.
        if granted + 1 > (len(others) + 1) / 2 and is_eligible:
            self._pre_votes.clear()
            return True

        # Otherwise ask again, once per heartbeat interval. A member that may not be elected asks too, which makes a
        # better one start sooner.
        if now >= self._pre_vote_due and now >= self._yields_until:
            self._pre_vote_due = now + self.timing.heartbeat
            question = {"type": "pre_vote", "term": self.raftCurrentTerm + 1, "last": self.last()}
            for node in sorted(others, key=NAME):
                self._peers.send(node, question)
        return False

    def _answer_pre_vote(self, node: Node, message: Message) -> None:
        """Reply to a pre-vote request. Granting a pre-vote does not commit this node to anything.

        Two simultaneous candidates would split the vote, so the one with the shorter log, or else the smaller name,
        yields. A node yields to the same candidate only briefly. Otherwise a candidate that can send but not receive
        would block elections forever.
        """
        now = self._clock.monotonic()
        term, last = message["term"], tuple(message["last"])
        if self._sticks(now):
            return

        has_voted_for_another = self._SyncObj__votedForNodeId not in (None, node.id)
        if term < self.raftCurrentTerm or (term == self.raftCurrentTerm and has_voted_for_another):
            # The candidate is unaware of this term and would keep asking for it, though it may have the only log that
            # can win.
            self._peers.send(node, {"type": "stale_term", "term": self.raftCurrentTerm})
            return

        # Refuse a candidate that would not get the real vote (Raft §5.4.1).
        if last < self.last() or not self.may_elect(term, last):
            if now < self._waking_until:  # a client is waiting at a member that cannot win
                self.hasten_election()
            return

        # Of two simultaneous candidates, the better one does not answer. A witness always yields to a full member, so
        # that one must not yield for its name.
        is_campaigning = now < self._pre_vote_due
        name = "" if node.id in self.replication.witnesses else node.id
        if is_campaigning and not self.is_witness and (last, name) < (self.last(), self._own_name):
            return

        # Pause this node's own campaign, except for the former leader. That has usually stepped down because it
        # receives nothing, and with the extended timeouts between regions, waiting for it would take long.
        is_deaf = self.timing.extension and node.id == self.leader_name
        if not is_deaf and now - self._yielding_to.setdefault(node.id, now) < self.timing.election_min:
            self._yields_until = now + 2 * self.timing.heartbeat
        self._peers.send(node, {"type": "pre_vote_granted", "term": term})

    def last(self) -> tuple[int, int]:
        """Return (term, index) of the last entry, which decides which log is more up to date (Raft §5.4.1)."""
        _, index, term = self._log[-1]
        return term, index

    def _connection_lost(self, name: str) -> None:
        """Bring the next election forward, as far as stickiness allows, if the leader's connection was lost."""
        if name != self.leader_name or self.is_leader:
            return

        # All followers lose the connection at the same time. A random delay keeps them from splitting the vote, and a
        # witness's delay exceeds that of any full member.
        timing = self.timing
        spread = (timing.election_max - timing.election_min) / 4
        due = self._leader_contact_at + timing.election_min + spread * (self._chance.random() + 2 * self.is_witness)
        self._SyncObj__raftElectionDeadline = min(self._SyncObj__raftElectionDeadline, due)

    def step_down(self) -> None:
        """Become a follower without a known leader."""
        self._SyncObj__setState(_FOLLOWER)
        self._SyncObj__raftLeader = None

    def _annotate(self, message: Message) -> None:
        """Add Boreal's extra fields (`forced`, `closed`, `holders`, `extension`) to an outgoing Raft message."""
        kind = message["type"]
        if kind == "request_vote":
            # The requests leave later than this, so a lease that counts from here is on the safe side.
            self._campaigned_at, self._promises = self._clock.monotonic(), {}
            if message["term"] == self._forced_term:
                message["forced"] = True
        elif kind == "append_entries":
            # The closed timestamp covers the leader's whole log, including entries that this message does not carry.
            message["closed"] = (self._log.last_index, self.close_time())

            # Followers may now commit these entries by themselves, so strong reads must cover them (`read_index`).
            if self.holders:
                message["holders"], self._announced_index = sorted(self.holders), self._log.last_index
        elif kind == "next_node_idx":
            # The leader's lease may rely on the longer election timeout that this node promises.
            if self.timing.promised:
                message["extension"] = self.timing.promised
        elif kind == "response_vote":
            # The next leader must not order events below a timestamp that its predecessor has closed.
            message["closed"] = self._newest_closed_us

            # A vote makes its sender sticky, like a heartbeat, so the winner has a lease without a further round trip.
            self._leader_contact_at, message["extension"] = self._clock.monotonic(), float(self.timing.promised)

    # ---- overrides of pysyncobj internals ---------------------------------------------------------------------------

    @property
    def _SyncObj__newAppendEntriesTime(self) -> float:
        """Return pysyncobj's time of the next heartbeat. It is kept in `replication`, which sends them."""
        return self.replication.heartbeat_due

    @_SyncObj__newAppendEntriesTime.setter
    def _SyncObj__newAppendEntriesTime(self, due: float) -> None:
        self.replication.heartbeat_due = due

    def _SyncObj__sendAppendEntries(self) -> None:
        self.replication.send_all()

    def _SyncObj__setState(self, state: int) -> None:
        super()._SyncObj__setState(state)
        self.is_leader = state == _LEADER

    def _check_message(self, node: Node, message: Message) -> Check:
        term, committed, last, was_leader = self.raftCurrentTerm, self.committed_index, self.last(), self.is_leader
        yield
        assert self.raftCurrentTerm >= term, "terms only grow"
        assert self.committed_index == committed, "only a tick commits"
        if was_leader and self.is_leader:
            assert (self.raftCurrentTerm, self.last()) == (term, last), "no message changes a leader's term or log"

    @checked_by(_check_message)
    def _SyncObj__onMessageReceived(self, node: Node, message: Message) -> None:
        """Handle the kinds of messages that pysyncobj lacks, and pass the others on to it. Hot path."""
        pysyncobj.syncobj.monotonicTime = self._clock.monotonic  # one process may run several replicas
        kind = message["type"]
        term = self.raftCurrentTerm
        if kind == "append_entries":
            # pysyncobj would ignore an outdated leader, which would then never learn of the newer term.
            if message["term"] < term:
                self._peers.send(node, {"type": "stale_term", "term": term})
                return

            # The reply is sent from within the handlers below. `_SyncObj__sendNextNodeIdx` reads `_quiet` and
            # `announced` there.
            self._quiet = bool(message.get("quiet"))
            closed = message.get("closed", (0, 0))
            self.announced = (message["term"], closed[0], message["holders"]) if "holders" in message else None
            if not self._follow(node, message):
                super()._SyncObj__onMessageReceived(node, message)
            self._quiet = False
            self.closed(*closed)
        elif kind == "stored":
            self._stored[node.id] = message["term"], message["index"]  # a follower's report for `fast_commit_index`
        elif kind == "pre_vote":
            self._answer_pre_vote(node, message)
        elif kind == "pre_vote_granted":
            # An answer to a request for an earlier term is outdated.
            if message["term"] == term + 1 and node.id in self.voters:
                self._pre_votes[node.id] = self._clock.monotonic()
        elif kind == "stale_term":
            if message["term"] > term:
                self._SyncObj__setCurrentTerm(message["term"], None)
                self.step_down()
        elif kind == "response_vote":
            # pysyncobj only counts votes, so a repeated one or a learner's must not reach it.
            vote = (message["term"], node.id)
            if node.id in self.voters and vote not in self._votes_counted:
                self._votes_counted = {each for each in self._votes_counted if each[0] >= term} | {vote}
                # This voter may be the only one that received the previous leader's last closed timestamp.
                self.closed(self._log.last_index, message.get("closed", 0))
                if "extension" in message and message["term"] == term:  # Release 0.2.0 promises nothing.
                    self._promises[node.id] = message["extension"]
                super()._SyncObj__onMessageReceived(node, message)
        elif kind == "next_node_idx" and self.is_leader:
            # After an acknowledgment, pysyncobj continues with the next entry. That would send all later entries in
            # flight again, and so multiply the traffic by their number.
            next_index = self._SyncObj__raftNextIndex
            unsent_index = next_index.get(node, 0)
            super()._SyncObj__onMessageReceived(node, message)
            if not message["reset"] and unsent_index > next_index.get(node, 0):
                next_index[node] = unsent_index

            # pysyncobj has updated the peer's indexes, from which the bytes in flight follow.
            self.replication.acknowledged(node, bool(message["reset"]))
        else:
            super()._SyncObj__onMessageReceived(node, message)

    def _follow(self, node: Node, message: Message) -> bool:
        """Handle an AppendEntries from the current leader that extends this log, as pysyncobj would.

        Return False for any other case, which pysyncobj must then handle. Hot path: the leader waits for this once per
        entry.
        """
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

        # `_admit` has just set the time of the contact, which saves reading the clock again.
        self._SyncObj__raftElectionDeadline = self._leader_contact_at + self._SyncObj__generateRaftTimeout()
        for command, last, term in message["entries"]:
            log.add(command, last, term)
        # (no reset, the next index, success); the transport holds it until the fsync.
        self._SyncObj__sendNextNodeIdx(node, False, last + 1, True)

        # The leader may have committed entries that this node has not received yet.
        committed = self._SyncObj__leaderCommitIndex = message["commit_index"]
        if committed > self._SyncObj__raftCommitIndex:
            self._SyncObj__raftCommitIndex = min(committed, last)
        return True

    def _SyncObj__sendNextNodeIdx(
        self, node: Node, reset: bool = False, nextNodeIdx: int | None = None, success: bool = False
    ) -> None:
        """Reply to an AppendEntries: acknowledge the entries before `nextNodeIdx`, or ask for those from it on."""
        if success and nextNodeIdx is not None and nextNodeIdx > 1:
            # The other followers need a holder's report for fast commit. They need that of any other voter only if the
            # leader and one follower are no majority.
            if self.announced is not None and (self._own_name in self.announced[2] or len(self.voters) > 3):
                self._report_stored(node, nextNodeIdx - 1)
            if self._quiet:
                return
        elif reset and nextNodeIdx is not None:
            # The entry has another term than the leader's. Ask for its whole term again, which saves a round trip per
            # entry, but not for committed entries, which cannot differ.
            nextNodeIdx = max(self._log.first_of_term(nextNodeIdx), self.committed_index + 1)
        super()._SyncObj__sendNextNodeIdx(node, reset, nextNodeIdx, success)

    def _report_stored(self, leader: Node, index: int) -> None:
        """Tell the other followers that this log matches the leader's up to `index`, once that is durable."""
        if not self.is_voter:
            return  # A learner counts toward no majority, and holds no read lease.

        # Heartbeats repeat the same index, which needs no second report. The leader has the acknowledgment, and a
        # witness has no clients that fast commit could serve.
        stored = (self.raftCurrentTerm, index)
        if self._stored.get(self._own_name) != stored:
            self._stored[self._own_name] = stored
            for node in self.replication.members:
                if node is not leader and node.id not in self.replication.witnesses:
                    self._peers.send(node, {"type": "stored", "term": stored[0], "index": index})

    def _stored_by_holders(self, index: int) -> int:
        """Forget the expired read leases, and return the last entry up to `index` that all other holders have."""
        now = self._clock.monotonic()
        self.holders = {name: until for name, until in self.holders.items() if now < until}
        return min([index, *map(self.matched_index, self.holders)])

    def _SyncObj__applyLogEntries(self) -> bool:
        """Advance `committed_index`, which the applier reads. Return False, so that pysyncobj sends nothing for it."""
        committed = self._SyncObj__raftCommitIndex
        if self.holders:
            # A holder reads locally, so an entry must not become visible anywhere before the holders have it.
            committed = self._stored_by_holders(committed)
        if committed <= self.committed_index:
            return False

        self.committed_index = committed
        self._SyncObj__raftLastApplied = committed
        self.replication.commit_update_due = True
        return False

    def _SyncObj__onNodeConnected(self, node: Node) -> None:
        # A client is waiting for the election, so ask the new peer for its pre-vote without delay.
        if self._clock.monotonic() < self._waking_until:
            self._pre_vote_due = 0.0

        if node in self._SyncObj__raftNextIndex:
            # Anything sent on the old connection may have been lost. The peer will report where its log ends.
            self._SyncObj__raftNextIndex[node] = self._log.last_index + 1
            self._SyncObj__raftMatchIndex[node] = 0  # it may have returned from an old disk image
            self.replication.forget_in_flight(node.id)
            super()._SyncObj__onNodeConnected(node)
            self.replication.send_heartbeats()

    def _SyncObj__onBecomeLeader(self) -> None:
        assert self._SyncObj__votedForNodeId == self._own_name, "a candidate has voted for itself"

        # Acknowledgments and leases of an earlier term as leader say nothing about this one.
        self.replication.begin_term()
        self._peers.acknowledged = dict.fromkeys(self._promises, self._campaigned_at)
        self._peers.extensions.update(self._promises)
        self._promises = {}
        self.holders, self.announced, self._announced_index = {}, None, 0
        self._lease_known_until = 0.0

        # pysyncobj appends a no-op entry. Its commit also commits what earlier leaders have left (Raft §8).
        last_index = self._log.last_index
        self._first_of_term = last_index + 1
        self._known_from = last_index if self.committed_index == last_index else self._first_of_term
        super()._SyncObj__onBecomeLeader()
        assert self.last() == (self.raftCurrentTerm, self._first_of_term), "the term begins with that entry"

    def _SyncObj__tryLogCompaction(self) -> None:
        return

    def _SyncObj__generateRaftTimeout(self) -> float:
        """Return a random election timeout in seconds. A witness's is longer than that of any full member."""
        low, high = self.timing.election_min, self.timing.election_max
        return low + (high - low) * self._chance.random() + high * self.is_witness

    def _applyCommand(self, command: bytes, callback: Any, commandType: Any = None) -> None:
        raise NodeFatal("pysyncobj was asked to order a command of its own")

    def _checkCommandsToApply(self) -> None:
        """On the leader, append the waiting entries to the log and send them. Hot path: ends every tick."""
        if not self.is_leader:
            return

        ordered = False
        log = self._log
        is_clean = not log.dirty
        if self._peers.nodes and is_clean:
            # The queued messages reflect only durable state, unlike those that follow, so they can be sent now.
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
        if not replication.next_index:  # there are no peers
            return

        # Sending before the fsync lets the leader's and the followers' disks work in parallel. It must wait if the
        # queue also holds messages about state that is not durable, or if followers use fast commit.
        if ordered:
            replication.send_ordered()
            sends_before_disk = is_clean and not self.holders  # Raft dissertation §10.2.1
            if sends_before_disk:
                self._peers.release()
            if replication.witnesses and replication.send_to_witnesses() and sends_before_disk:
                self._peers.release()
        elif replication.commit_update_due:
            # No new entries carry the commit index.
            replication.send_commit_index()
        replication.commit_update_due = False
