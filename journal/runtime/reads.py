"""What a client of this member may rely on, and what a leader promises the others for that.

strong read     is_current? ─▶ at once; else barrier ─▶ the leader says how far ─▶ applied here     (`journal.reads.barriers`)
by the clock    wait_closed ─▶ the leader has closed that time ─▶ what it closed is applied here     (`journal.reads.closed_timestamp`)
"""

from __future__ import annotations

from collections.abc import Callable

from journal.adjudication.state_machine import StateMachine
from journal.clock import HybridClock
from journal.environment import Environment
from journal.event import Outcome, Verdict
from journal.histogram import Histogram
from journal.log.raft_log import RaftLog
from journal.raft.consensus import Consensus
from journal.raft.membership import Membership
from journal.raft.messages import Closed
from journal.raft.transport import PeerTransport
from journal.reads.barriers import ReadBarriers, ReadCallback
from journal.reads.clock_skew import ClockWatch
from journal.reads.closed_timestamp import ClosedTimestamp
from journal.runtime.applier import Applier
from journal.runtime.lifecycle import Lifetime
from journal.settings import ReplicaSettings


class Reads:
    """Of one replica.

    Args:
        wake: has the driver take a turn.

    Attributes:
        barriers: strong reads, this node's and those that others ask about.
        closed: the closed timestamp, and who waits for it.
        clock_watch: what the others' clocks say of this one.
        lag: how long after its commit timestamp the newest event was applied here, by this host's clock; once for what is applied together.
    """

    def __init__(
        self,
        lifetime: Lifetime,
        settings: ReplicaSettings,
        environment: Environment,
        clock: HybridClock,
        clock_watch: ClockWatch,
        log: RaftLog,
        machine: StateMachine,
        transport: PeerTransport,
        consensus: Consensus,
        membership: Membership,
        applier: Applier,
        wake: Callable[[], None],
    ) -> None:
        self._lifetime = lifetime
        self._settings = settings
        self._clock = clock
        self._clock_error = environment.clock_error
        self._wall_us = environment.clock.wall_us
        self._seen_us = machine.frontier.commit_ts
        self.lag = Histogram()
        self._log = log
        self._machine = machine
        self._transport = transport
        self._consensus = consensus
        self._membership = membership
        self._applier = applier
        self.clock_watch = clock_watch
        self.closed = ClosedTimestamp(lifetime.loop, lambda: applier.index)
        self.barriers = ReadBarriers(
            lifetime.loop,
            environment.clock,
            consensus,
            transport.post,
            target=self._target,
            applied=lambda: applier.index,
            wake=wake,
            timeout_seconds=settings.read_timeout_seconds,
        )

    # ---- strong reads -----------------------------------------------------------------------------------------------

    @property
    def has_lease(self) -> bool:
        """Whether this node has certainly applied all that a client can have been told of: no other node can lead, and all that
        earlier leaders committed has been applied, since an entry of this term has."""
        consensus = self._consensus
        return self._lifetime.running and consensus.has_lease and self._applier.term == consensus.raftCurrentTerm

    @property
    def is_current(self) -> bool:
        """Whether a `barrier` would be passed at once: nothing that a client can have been told of is missing here. HOT: asked for
        every message of a client that may begin a transaction."""
        consensus = self._consensus
        return (
            self._lifetime.running
            and consensus.may_answer()
            and self._applier.index >= (self._target() if self._settings.fast_commit else consensus.committed_index)
        )

    def barrier(self, callback: ReadCallback, *, for_client: bool = True) -> None:
        """Call back once this node has applied everything that a client can have been told of before this call.

        `callback(None)` may come from within this call: on a leader with a lease that has applied all. Elsewhere it costs a
        round trip to the leader, shared by all who wait. `callback(verdict)`, a refusal with SQLSTATE 57P03, comes within
        `read_timeout_seconds` if no leader with a majority can be reached. `for_client`: not merely to see whether it is so."""
        if not self._lifetime.running:
            callback(Verdict(Outcome.NOT_LEADER, reason="this node is stopping"))
        else:
            if for_client:
                self._applier.stay_awake()
            self.barriers.request(callback, for_client=for_client)

    def _target(self) -> int:
        """What a strong read must see. With fast commit, a follower's client may be told of an entry before the leader knows
        that it is committed."""
        return self._log.last_index if self._settings.fast_commit else self._consensus.committed_index

    # ---- reads by the clock -----------------------------------------------------------------------------------------

    @property
    def closed_us(self) -> int:
        """No event with a commit timestamp at or below this will be published here any more."""
        return self.closed.closed_us

    def closed_now_us(self) -> int | None:
        """The time (µs since the Unix epoch) up to which subscribers have been given every event there will ever be, as far as
        this node knows; None when it has stopped. A leader with a lease knows by its own clock, a follower by promises."""
        if not self._lifetime.running:
            return None
        applier = self._applier
        if not self.has_lease or (self._settings.fast_commit and not self._membership.is_alone):
            applier.stay_awake()
            return self.closed.closed_us
        if applier.index < self._log.last_index or applier.is_publishing_large:
            return self._machine.frontier.commit_ts
        return self._clock.now_us()

    def wait_closed(self, timestamp_us: int, callback: ReadCallback, timeout_seconds: float) -> None:
        """Call back once `closed_us` has reached a timestamp; with a refusal (57P03) if it does not in time."""
        if not self._lifetime.running:
            callback(Verdict(Outcome.NOT_LEADER, reason="this node is stopping"))
        else:
            self._applier.stay_awake()
            self.closed.wait(timestamp_us, callback, timeout_seconds)

    @property
    def clock_error_us(self) -> int | None:
        """How far this host's clock may be from true time, in µs; None while that is not known."""
        return self._clock_error.error_us()

    @property
    def clock_trusted(self) -> bool:
        """Whether this host's clock is as good as it says, as far as the others' clocks tell."""
        return self.clock_watch.trusted

    @property
    def may_read_by_clock(self) -> bool:
        """Whether this node's clock, the leader's and closed time can be relied on, as far as the members can tell (`journal.reads.clock_skew`)."""
        leader = "" if self._consensus.is_leader else self._consensus.leader_name
        return self._lifetime.running and self.clock_watch.may_read(leader, self.closed.closed_us)

    # ---- promises ---------------------------------------------------------------------------------------------------

    def close_time(self) -> int:
        """Leader only: a promise for followers, as long as no other node can lead; and for this node. 0: none."""
        if not self._consensus.has_lease or not self.clock_watch.may_promise:
            return 0
        closed_us = self._clock.now_us()
        self.closed.promised(self._log.last_index, closed_us)
        return closed_us

    def promise(self) -> None:
        """Close time more often than heartbeats do, from now on."""
        if not self._lifetime.running:
            return
        if not self._membership.is_alone and (closed_us := self.close_time()):
            message = Closed(self._consensus.raftCurrentTerm, self._log.last_index, closed_us)
            for name in self._transport.nodes:
                self._transport.post(name, message)
        self._lifetime.loop.call_later(self._settings.closed_seconds, self.promise)

    def on_closed(self, index: int, closed_us: int) -> None:
        """The present leader's promise."""
        self._clock.observe(closed_us)  # should this node lead one day, it is bound, too
        self.closed.promised(index, closed_us)

    # ---- what the replica says --------------------------------------------------------------------------------------

    def on_progress(self) -> None:
        """More is applied. HOT."""
        newest_us = self._machine.frontier.commit_ts
        if newest_us != self._seen_us:
            self._seen_us = newest_us
            self.lag.observe(max(0, self._wall_us() - newest_us) / 1e6)
        self.barriers.progressed()
        self.closed.progressed()

    def on_timer(self) -> None:
        """Refuse what has waited too long."""
        self.barriers.on_timer()
        self.closed.on_timer()

    def stop(self, reason: str) -> None:
        """Refuse everything."""
        self.barriers.stop(reason)
        self.closed.stop(reason)
