"""Read consistency for one replica: strong reads, clock-based reads and the leader's closed timestamps.

    strong read   is_current? ─▶ proceed; else barrier ─▶ the leader returns an index ─▶ applied locally
    clock-based   wait_closed ─▶ the leader closes that timestamp ─▶ its entries are applied locally

See `journal.reads.barriers` and `journal.reads.closed_timestamp`, respectively.
"""

from __future__ import annotations

from journal.event import Outcome, Verdict
from journal.histogram import Histogram
from journal.raft.messages import Closed
from journal.reads.barriers import ReadBarriers, ReadCallback
from journal.reads.closed_timestamp import ClosedTimestamp
from journal.runtime.applier import Applier
from journal.runtime.core import Core


class Reads:
    """Tells readers on one replica when its state is recent enough, and publishes closed timestamps as leader.

    Attributes:
        barriers: Handles strong reads, both local ones and ReadIndex requests from peers.
        closed: The closed timestamp and the reads that wait for it.
        clock_watch: Checks this node's clock against the peers' clocks.
        lag: Histogram of the delay from an event's commit timestamp until it is applied on this node, by this host's
            clock. Events that are applied together give one sample, for the newest.
    """

    def __init__(self, core: Core, applier: Applier) -> None:
        self._lifetime = core.lifetime
        self._settings = core.settings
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
        self.closed = ClosedTimestamp(core.lifetime.loop, lambda: applier.index)
        self.barriers = ReadBarriers(
            core.lifetime.loop,
            core.environment.clock,
            core.consensus,
            core.transport.post,
            target=self._target,
            applied=lambda: applier.index,
            wake=core.wake,
            timeout_seconds=core.settings.read_timeout_seconds,
        )

    # ---- strong reads -----------------------------------------------------------------------------------------------

    @property
    def has_lease(self) -> bool:
        """Return whether this node holds the leader lease and has applied an entry of its own term.

        It has then applied every commit that may have been acknowledged to a client: no other node can be the leader,
        and everything that earlier leaders committed precedes that entry.
        """
        consensus = self._consensus
        return self._lifetime.running and consensus.has_lease and self._applier.term == consensus.raftCurrentTerm

    @property
    def is_current(self) -> bool:
        """Return whether this node has applied every commit that may have been acknowledged to a client.

        If so, a `barrier` would complete immediately. Hot path: called for every client message that may start a
        transaction.
        """
        consensus = self._consensus
        return (
            self._lifetime.running
            and consensus.may_answer()
            and self._applier.index >= (self._target() if self._settings.fast_commit else consensus.committed_index)
        )

    def barrier(self, callback: ReadCallback, *, for_client: bool = True) -> None:
        """Call `callback` once this node has applied every commit that may have been acknowledged before this call.

        On a leader that holds the lease and has applied everything, `callback(None)` may run within this call.
        Elsewhere it costs one round trip to the leader, shared by all waiting reads. If no leader with a quorum is
        reachable, the callback receives a rejection verdict (SQLSTATE 57P03) within `read_timeout_seconds`.

        Args:
            for_client: False if the caller only checks whether strong reads are possible.
        """
        if not self._lifetime.running:
            callback(Verdict(Outcome.NOT_LEADER, reason="this node is stopping"))
        elif self._membership.is_alone and self._lifetime.ready.done() and not self._applier.is_suspended:
            callback(None)  # It acknowledges only what it has applied, and its applier wakes no waiting reads.
        else:
            if for_client:
                self._applier.mark_active()
            self.barriers.request(callback, for_client=for_client)

    def _target(self) -> int:
        """Return the Raft index that a strong read must see.

        With fast commit, a follower may acknowledge an entry to its client before the leader knows that it is
        committed, so the target is the last appended entry.
        """
        return self._log.last_index if self._settings.fast_commit else self._consensus.committed_index

    # ---- clock-based reads ------------------------------------------------------------------------------------------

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
        applier = self._applier
        if not self.has_lease or (self._settings.fast_commit and not self._membership.is_alone):
            applier.mark_active()
            return self.closed.closed_us
        if applier.index < self._log.last_index or applier.is_publishing_large:
            return self._machine.frontier.commit_ts
        return self._clock.now_us()

    def wait_closed(self, timestamp_us: int, callback: ReadCallback, timeout_seconds: float) -> None:
        """Call `callback(None)` once this node has every commit up to `timestamp_us`.

        After `timeout_seconds`, the callback receives a rejection verdict (SQLSTATE 57P03) instead.
        """
        if not self._lifetime.running:
            callback(Verdict(Outcome.NOT_LEADER, reason="this node is stopping"))
        else:
            self._applier.mark_active()
            self.closed.wait(timestamp_us, callback, timeout_seconds)

    @property
    def clock_error_us(self) -> int | None:
        """Return the error bound of this host's clock in microseconds, or None if it is unknown."""
        return self._clock_error.error_us()

    @property
    def clock_trusted(self) -> bool:
        """Return whether this host's clock is within its error bound, judging by the other members' clocks."""
        return self.clock_watch.trusted

    @property
    def may_read_by_clock(self) -> bool:
        """Return whether a strong read may rely on clocks, instead of asking the leader, without missing a commit.

        This requires that the node is running, the peers' clocks confirm its clock, the leader's clock agrees with it,
        and the closed timestamp is no later than a correct clock could have issued.
        """
        leader = "" if self._consensus.is_leader else self._consensus.leader_name
        return self._lifetime.running and self.clock_watch.may_read(leader, self.closed.closed_us)

    # ---- publishing closed timestamps -------------------------------------------------------------------------------

    def close_time(self) -> int:
        """Promise that no later commit will have a timestamp at or before the current time, and return that time.

        The result is the closed timestamp to send to followers, in µs since the Unix epoch. Return 0, and promise
        nothing, if this node does not hold the leader lease or may not rely on its clock.
        """
        if not self._consensus.has_lease or not self.clock_watch.may_close_timestamps:
            return 0
        closed_us = self._clock.now_us()
        self.closed.promised(self._log.last_index, closed_us)
        return closed_us

    def broadcast_closed_timestamps(self) -> None:
        """Send followers a closed timestamp now and then every `closed_seconds`, while this node is the leader.

        A closed timestamp promises that no later commit will have a timestamp at or before it. Heartbeats also carry
        one.
        """
        if not self._lifetime.running:
            return
        if not self._membership.is_alone and (closed_us := self.close_time()):
            message = Closed(self._consensus.raftCurrentTerm, self._log.last_index, closed_us)
            for name in self._transport.nodes:
                self._transport.post(name, message)
        self._lifetime.loop.call_later(self._settings.closed_seconds, self.broadcast_closed_timestamps)

    def on_closed(self, index: int, closed_us: int) -> None:
        """Record the leader's promise that no event after Raft entry `index` has a commit timestamp <= `closed_us`."""
        self._clock.observe(closed_us)  # this node must honor it too if it becomes the leader
        self.closed.promised(index, closed_us)

    # ---- notifications from the replica -----------------------------------------------------------------------------

    def on_progress(self) -> None:
        """Record the apply lag and wake waiting reads after more entries have been applied. Hot path."""
        newest_us = self._machine.frontier.commit_ts
        if newest_us != self._seen_us:
            self._seen_us = newest_us
            self.lag.observe(max(0, self._wall_us() - newest_us) / 1e6)
        self.barriers.progressed()
        self.closed.progressed()

    def on_timer(self) -> None:
        """Reject the reads that have timed out."""
        self.barriers.on_timer()
        self.closed.on_timer()

    def stop(self, reason: str) -> None:
        """Reject all waiting reads with `reason`."""
        self.barriers.stop(reason)
        self.closed.stop(reason)
