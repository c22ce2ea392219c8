"""Read consistency for one replica: strong reads, read leases and the leader's closed timestamps.

    is_current? ─▶ proceed; else barrier ─▶ a lease, or a member with one, gives an index ─▶ applied, or known by key

The parts are in `journal.reads`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from journal.event import Block, EntryKind, LockStrength, Outcome, Proposal, Verdict, decode_entry
from journal.histogram import Histogram
from journal.invariants import Check, checked_by
from journal.reads.barriers import ReadBarriers
from journal.reads.closed_timestamp import ClosedTimestamp
from journal.reads.in_flight import ENTRIES_MAX, REFERENCED, Accept, Entry, ReadCallback
from journal.runtime.applier import Applier
from journal.runtime.core import Core
from journal.runtime.leases import ReadLeases


class Reads:
    """Tells readers on one replica when its state is recent enough, and publishes closed timestamps as leader.

    Attributes:
        barriers: Handles strong reads, both local ones and ReadIndex requests from peers.
        leases: The read leases that this member holds or has granted.
        affects_all: Checks whether a proposal may change what a read returns other than through the keys that it reads.
        written_keys: Returns the keys under which reads find a proposal while it is in flight.
        closed: The closed timestamp.
        clock_watch: Checks this node's clock against the peers' clocks.
        lag: Histogram of the delay from an event's commit timestamp until it is applied on this node, by this host's
            clock. Events that are applied together give one sample, for the newest.
    """

    def __init__(self, core: Core, applier: Applier) -> None:
        self._lifetime = core.lifetime
        self._clock = core.clock
        self._clock_error = core.environment.clock_error
        self._wall_us = core.environment.clock.wall_us
        self._seen_us = core.machine.frontier.commit_ts
        self.lag = Histogram()
        self._log = core.log
        self._machine = core.machine
        self._transport = core.transport
        self._consensus = core.consensus
        self._membership = core.membership
        self._applier = applier
        self.clock_watch = core.clock_watch
        self.closed = ClosedTimestamp(lambda: applier.index)
        self.leases = ReadLeases(core)
        self.affects_all: Callable[[Proposal], bool] = lambda proposal: False
        self.written_keys: Callable[[Proposal], list[bytes]] = lambda proposal: [key for key, _, _ in proposal.writes]
        self._ordered = core.queue.ordered
        self._awaited: deque[tuple[int, int]] = deque(maxlen=ENTRIES_MAX)
        """(term, index) of the latest entries that all reads wait for."""

        # An entry of a later term comes after all that was committed in earlier ones, so it satisfies their reads too.
        self.barriers = ReadBarriers(
            core.lifetime.loop,
            core.environment.clock,
            core.consensus,
            core.transport.post,
            leased_index=self.leased_index,
            in_flight=self._in_flight,
            nearby_holder=self._nearby_holder,
            has_applied=lambda term, index: index <= applier.index or term < applier.term,
            is_catching_up=lambda: applier.is_suspended,
            wake=core.wake,
            timeout_seconds=core.settings.read_timeout_seconds,
        )

    # ---- strong reads -----------------------------------------------------------------------------------------------

    @property
    def has_lease(self) -> bool:
        """Return whether this node holds the leader lease and has applied an entry of its own term.

        No other node can then be the leader. Followers may still have applied more; see `is_current`.
        """
        consensus = self._consensus
        return self._lifetime.running and consensus.has_lease and self._applier.term == consensus.raftCurrentTerm

    @property
    def is_current(self) -> bool:
        """Return whether this node has applied every commit that may have been acknowledged to a client.

        If so, a `barrier` would complete immediately. Hot path: called for every client message that may start a
        transaction.
        """
        self.leases.reads_count += 1  # for `ReadLeases.compare_regions`
        consensus = self._consensus  # Hot path: `leased_index`, inlined
        index = consensus.read_index if consensus.may_answer() else self.leases.read_index()
        return 0 < index <= self._applier.index and self._lifetime.running  # The index is 0 without a lease.

    @property
    def has_holders(self) -> bool:
        """Check whether members hold read leases, so that a commit can be visible elsewhere long before it is here."""
        return bool(self._consensus.holders or self._consensus.announced)

    def leased_index(self) -> int:
        """Return the Raft index that a strong read must see, or 0 if this node has no lease of either kind."""
        return self._consensus.read_index if self._consensus.may_answer() else self.leases.read_index()

    def barrier(self, callback: ReadCallback, *, for_client: bool = True, accept: Accept | None = None) -> None:
        """Call `callback` once this node has applied every commit that may have been acknowledged before this call.

        On a node that holds a lease and has applied everything, `callback(None)` may run within this call.
        Elsewhere it costs one round trip to such a node, shared by all waiting reads. If no leader with a quorum is
        reachable, the callback receives a rejection verdict (SQLSTATE 57P03) within `read_timeout_seconds`, and an
        election timeout more if the leader has only just been lost.

        Args:
            for_client: False if the caller only checks whether strong reads are possible.
            accept: Lets the barrier complete while commits are in flight (`journal.reads.in_flight`).
        """
        if not self._lifetime.running:
            callback(Verdict(Outcome.NOT_LEADER, reason="this node is stopping"))
        elif self._membership.is_alone and self._lifetime.ready.done() and not self._applier.is_suspended:
            callback(None)  # It acknowledges only what it has applied, and its applier wakes no waiting reads.
        else:
            if for_client:
                self._applier.mark_active()
                self.leases.reads_count += 1

            # Without holders, the entries that a read needs are committed and about to be applied, so waiting by key
            # gains nothing.
            self.barriers.request(callback, for_client=for_client, accept=accept if self.has_holders else None)

    def _nearby_holder(self) -> str | None:
        """Return a connected member of this region that holds a read lease, or None."""
        transport, announced = self._transport, self._consensus.announced
        if not announced:
            return None
        _, _, holders = announced
        nearby = [name for name in holders if transport.region_of(name) == transport.region]
        return next(filter(transport.is_connected, nearby), None)

    def _check_in_flight(self, term: int, index: int) -> Check:
        assert index > self._applier.index, "an applied entry is not in flight"
        entry = yield
        assert entry is None or entry.source == index, "the entries in flight follow the last applied one"

    @checked_by(_check_in_flight)
    def _in_flight(self, term: int, index: int) -> Entry | None:
        """Return the unapplied entry (term, index) if a read can wait by key for all entries up to it, or else None."""
        applier, log, consensus = self._applier, self._log, self._consensus

        # All entries up to `index` must be in the local log, be few enough to track, and have the applied term, so that
        # a new term replaces all of them or none.
        if applier.is_suspended or applier.term != term or index > min(log.last_index, applier.index + ENTRIES_MAX):
            return None
        if log.term_of(index) != term or index <= max(consensus.committed_index, consensus.fast_commit_index()):
            return None  # An entry that is known to be committed is about to be applied.

        # Earlier reads have registered the first entries already. No set of keys describes a schema change or a large
        # transaction, so all reads wait for those.
        in_flight = applier.in_flight
        first_untracked = applier.index + len(in_flight.entries) + 1
        for each in range(first_untracked, index + 1):
            proposals = self._proposals(term, each)
            if any(one.catalog_changes or one.fragments or self.affects_all(one) for one in proposals):
                self._awaited.append((term, each))
            written = [key for one in proposals for key in self.written_keys(one)]
            # A later writer would conflict with these locks.
            locked = [
                REFERENCED + key if strength == LockStrength.KEY_SHARE else key
                for one in proposals
                for key, strength in one.locks
            ]
            in_flight.add(each, written + locked)

        # Such an entry matters until it has been applied, and only to reads that must see it.
        while self._awaited and self._awaited[0] <= (term, applier.index):
            self._awaited.popleft()
        if self._awaited and self._awaited[0] <= (term, index):
            return None

        return in_flight.entries[index - applier.index - 1]

    def _proposals(self, term: int, index: int) -> list[Proposal]:
        """Return the proposals in a Raft entry. This node's own batches and fragments are not decoded for that."""
        ordered = self._ordered.get(index)
        if ordered is not None and ordered.term == term:
            return ordered.proposals
        entry = self._log.entry(index)[0]
        content = None if entry[0] == EntryKind.FRAGMENT else decode_entry(entry)
        return content.proposals if isinstance(content, Block) else []

    # ---- closed timestamps ------------------------------------------------------------------------------------------

    @property
    def closed_us(self) -> int:
        """Return the closed timestamp: this node will publish no further event at or below it."""
        return self.closed.closed_us

    def closed_now_us(self) -> int | None:
        """Return the timestamp up to which subscribers are known to have every event, or None if the node has stopped.

        The unit is microseconds since the Unix epoch. A leader that holds the lease uses its own clock; a follower uses
        the leader's closed timestamps.
        """
        if not self._lifetime.running:
            return None

        # A promise counts only once its entry is applied, so a member that is asked must stop deferring that.
        applier = self._applier
        if not self.has_lease:
            applier.mark_active()
            return self.closed.closed_us

        # Unapplied entries already have timestamps from the past. Without any, every later batch gets a timestamp after
        # the one that is issued here.
        if applier.index < self._log.last_index or applier.is_publishing_large:
            return self._machine.frontier.commit_ts
        return self._clock.now_us()

    @property
    def clock_error_us(self) -> int | None:
        """Return the error bound of this host's clock in microseconds, or None if it is unknown."""
        return self._clock_error.error_us()

    @property
    def clock_trusted(self) -> bool:
        """Return whether this host's clock is within its error bound, judging by the other members' clocks."""
        return self.clock_watch.trusted

    # ---- publishing closed timestamps -------------------------------------------------------------------------------

    def _check_close_time(self) -> Check:
        closed_us = yield
        if closed_us:
            assert self._consensus.is_leader, "only a leader can promise anything about later entries"
            assert self._clock.present_us >= closed_us, "no later batch gets a timestamp that is closed"

    @checked_by(_check_close_time)
    def close_time(self) -> int:
        """Promise that no later commit will have a timestamp at or before the current time, and return that time.

        The result is the closed timestamp to send to followers, in µs since the Unix epoch. Return 0, and promise
        nothing, if this node does not hold the leader lease or may not rely on its clock.
        """
        # Without the lease, another leader may already be issuing timestamps that this node cannot vouch for. Before
        # its first entry has committed, a successor may still commit older entries in place of that one.
        consensus = self._consensus
        if not (consensus.has_lease and consensus.has_committed_in_term and self.clock_watch.may_close_timestamps):
            return 0
        closed_us = self._clock.now_us()  # Issuing it is what keeps the promise: the clock never goes back.
        self.closed.promised(self._log.last_index, closed_us)
        return closed_us

    def on_closed(self, index: int, closed_us: int) -> None:
        """Record the leader's promise that no event after Raft entry `index` has a commit timestamp <= `closed_us`."""
        self._clock.observe(closed_us)  # this node must honor it too if it becomes the leader
        self.closed.promised(index, closed_us)

    # ---- notifications from the replica -----------------------------------------------------------------------------

    def on_progress(self) -> None:
        """Record the apply lag and wake waiting reads after more entries have been applied. Hot path."""
        # Entries without events give no sample. The lag can seem negative, because the leader has another clock.
        newest_us = self._machine.frontier.commit_ts
        if newest_us != self._seen_us:
            self._seen_us = newest_us
            self.lag.observe(max(0, self._wall_us() - newest_us) / 1e6)

        self.barriers.progressed()
        self.closed.progressed()

    def stop(self, reason: str) -> None:
        """Reject all waiting reads with `reason`, and give back any read lease."""
        self.barriers.stop(reason)
        self.leases.give_back()
