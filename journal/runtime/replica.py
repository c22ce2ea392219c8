"""The replica: one journal member, assembled from its components.

    propose ─▶ Proposer ─▶ ProposalQueue ─▶ batch ─▶ Consensus ─▶ quorum fsync ─▶ Applier ─▶ subscribers, verdict
                                                         ▲                           ▲
                                                         └───── Driver iterations ───┘

Each component owns its state and depends only on those above it in this table. Any of them may wake the driver. All
other calls to a component further down go through callback attributes that `Replica._wire_callbacks` sets.

| component       | state                                                     | module                         |
| --------------- | --------------------------------------------------------- | ------------------------------ |
| `Lifetime`      | running, draining or failed; background tasks             | `journal.runtime.lifecycle`     |
| `Consensus`     | Raft state; with it membership, transfer and forwarder    | `journal.raft`                 |
| `ProposalQueue` | queued proposals; ordered proposals not yet applied       | `journal.proposals.queue`      |
| `Applier`       | applied index and term; the large event being published   | `journal.runtime.applier`      |
| `Reads`         | strong reads, read leases, closed timestamp               | `journal.runtime.reads`      |
| `Members`       | membership changes, directory identities                  | `journal.runtime.members`      |
| `Histories`     | what the peers have committed; which of them differ       | `journal.runtime.histories`    |
| `Proposer`      | partition detection; routes each proposal                 | `journal.runtime.proposer`    |
| `LogCompactor`   | event log fsync and Raft log compaction schedule          | `journal.runtime.compaction` |
| `Feeds`         | catch-up from a peer's event log; serving the local one   | `journal.runtime.feeds`      |
| `Repair`        | damaged segments, and the search for sound copies         | `journal.runtime.repair`       |
| `Timekeeper`    | since when this host's clock has been wrong               | `journal.runtime.timekeeper`  |
| `Driver`        | whether an iteration is due or an fsync is in flight      | `journal.runtime.driver`       |

For restarts, see `journal.runtime.recovery`. DESIGN.md has measurements from tests/journal/bench_commit.py on a 2-core
virtual machine.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable
from functools import partial

import msgspec

from journal.adjudication.adjudicator import Adjudicator, floor_id
from journal.adjudication.early_apply import EarlyApplyQueue, EarlyView
from journal.adjudication.state_machine import Frontier, Subscriber
from journal.clock import HybridClock
from journal.configuration import Configuration, Member, Peer, founding
from journal.environment import Environment
from journal.errors import NodeFatal
from journal.event import Outcome, Proposal, Verdict
from journal.feeds.catch_up import CatchUpMarker
from journal.log.fsync import synchronizer_for
from journal.proposals.queue import ProposalQueue
from journal.proposals.transaction_ids import IdMark, TransactionIds
from journal.proposals.transaction_status import TransactionStatus, resolve
from journal.raft.commit_notification import CommitNotification
from journal.raft.consensus import Consensus
from journal.raft.disks import FsyncLatencies
from journal.raft.forwarding import Forwarder
from journal.raft.free_space import FreeSpace
from journal.raft.leadership_transfer import Transfer
from journal.raft.membership import Membership
from journal.raft.messages import (
    Behind,
    ClockAnswer,
    ClockQuestion,
    Forward,
    History,
    LeaseGrant,
    LeaseRecall,
    LeaseRequest,
    LeaseReturn,
    Note,
    ReadAnswer,
    ReadRequest,
    Refusal,
    SideMessage,
)
from journal.raft.slowness import Slowness
from journal.raft.transport import PeerTransport
from journal.reads.clock_skew import ClockSkewMonitor
from journal.runtime.applier import Applier
from journal.runtime.compaction import LogCompactor
from journal.runtime.core import Core
from journal.runtime.driver import Driver
from journal.runtime.feeds import Feeds
from journal.runtime.histories import Histories
from journal.runtime.lifecycle import Lifetime
from journal.runtime.members import Members, timing_of
from journal.runtime.proposer import Proposer
from journal.runtime.reads import Reads
from journal.runtime.recovery import Recovered, load_fragment, recover, save_checkpoint
from journal.runtime.repair import ArchivedEvents, Repair
from journal.runtime.report import ClusterStatus, MemberStatus, SlowLink, role_of
from journal.runtime.timekeeper import Timekeeper
from journal.settings import ReplicaSettings as ReplicaSettings
from journal.trusted_time import TOLERANCE_US

logger = logging.getLogger(__name__)


def _ms(seconds: float) -> float:
    return round(seconds * 1000, 1)


class Replica:
    """One member of the journal. Only the first five attributes below exist before `start`.

    Args:
        environment: Provides the clock, random source, disk and network.
        settings: Limits and timing.
        address: The address on which to listen for peers; unused by a single voter.
        peers: The other founding voters. Once the journal has its own configuration, these only supply addresses.
        server_tls, client_tls: Mutual TLS contexts for accepting and opening peer connections; None for plain TCP.

    Attributes:
        name: This node's name.
        clock: The hybrid clock, which also has the trusted time.
        archived_events: Returns a log that has the event at a position, for repairs. Set it before `start`.
        on_note: Called with each note that another member sent with `broadcast_note`.
        lifetime: The running state. `lifetime.failed` completes with the NodeFatal that stopped the replica.
        transaction_ids: Allocates ids for the transactions that start on this node.
        log, events: The Raft log and the event log.
        machine: The state machine, which adjudicates proposals and publishes events.
        transport, consensus, membership, notification, disks, transfer, forwarder: The Raft layer (`journal.raft`).
        slowness: Which members and links are slow (`journal.raft.slowness`).
        queue, applier, reads, members, histories, proposer, keeper, feeds, repair, timekeeper, driver: See the table.
        propose, submit, propose_large, begin_large: Shortcuts to the methods of `proposer`.
    """

    def __init__(
        self,
        environment: Environment,
        settings: ReplicaSettings,
        *,
        address: tuple[str, int] = ("127.0.0.1", 0),
        peers: list[Peer] | None = None,
        server_tls: ssl.SSLContext | None = None,
        client_tls: ssl.SSLContext | None = None,
    ) -> None:
        self.environment = environment
        self.settings = settings
        self._address = address
        self._peers = peers or []
        self._server_tls = server_tls
        self._client_tls = client_tls
        self.name = settings.name
        self.transfers_at_stop = True
        self.clock = HybridClock(environment.clock)
        self.space = FreeSpace(settings.name, environment.clock.monotonic)
        self.on_note: Callable[[bytes], object] = lambda data: None
        self.archived_events: ArchivedEvents | None = None
        self.lifetime = Lifetime(environment.clock.monotonic, self._on_failure)

    # ---- startup ----------------------------------------------------------------------------------------------------

    async def start(self, *, awaits_subscriber: bool = False) -> None:
        """Recover from disk, connect to the peers, and return once this node can serve requests.

        A single voter can serve once it is the leader and has applied its whole log.

        Args:
            awaits_subscriber: The caller will `subscribe` next. Large events are then logged in the background.

        Raises:
            NodeFatal, CorruptData: The on-disk state cannot be trusted.
            MemberRemoved: This node has been removed from the cluster.
        """
        lifetime, settings = self.lifetime, self.settings
        lifetime.begin()

        found = recover(self.environment.disk, settings, has_peers=bool(self._peers))
        self._open(found)
        self.machine.held_position = float("inf") if awaits_subscriber else 0

        # A node that began empty remains a joining one across restarts, until its catch-up has ended.
        joins = (settings.joining and found.is_empty) or found.mark is CatchUpMarker.JOINING

        # Each step needs the objects of the one before. No message is accepted until all callbacks are set.
        self._connect(found.snapshot.configuration, joins)
        self._build(found.applied)
        self._wire_callbacks()
        self.members.on_resumed()
        await self.transport.start()
        lifetime.running = True

        # A joining node may have lost votes and acknowledgments, so it ignores Raft until a feed has shown otherwise.
        self.consensus.abstains = joins
        self.driver.on_timer()
        if joins or found.mark is CatchUpMarker.BEHIND:
            self.feeds.catch_up(joins)
        await lifetime.ready

    def _open(self, found: Recovered) -> None:
        """Adopt the recovered logs and state machine, and set up transaction id allocation."""
        disk, settings = self.environment.disk, self.settings
        self.log, self.events, self.machine = found.log, found.events, found.machine

        # New timestamps must follow the stored ones, even if the host's clock has been set back.
        self.clock.observe(self.events.commit_ts)
        self.clock.resume(disk, settings.directory, self.environment.boot_id, self.events.commit_ts)

        self._id_mark = IdMark(disk, settings.directory)
        used_us = self._id_mark.us or self.events.commit_ts  # older data directories have no mark
        self.transaction_ids = TransactionIds(
            self.environment.clock, settings.node, after_us=used_us, reserve=self._reserve_ids, limit=self._id_limit
        )

    def _connect(self, base: Configuration, joins: bool) -> None:
        """Create the driver and the Raft layer. `base` is the configuration before the log's first entry."""
        environment, settings, loop = self.environment, self.settings, self.lifetime.loop
        own = Peer(settings.name, *self._address, settings.witness)
        self.driver = Driver(self.lifetime, settings, environment.clock.monotonic)
        self.transport = PeerTransport(
            environment,
            settings.cluster,
            own,
            [],
            wake=self.driver.wake,
            arrived=self.driver.arrived,
            server_tls=self._server_tls,
            client_tls=self._client_tls,
        )
        self.transport.region, self.transport.node_id = settings.region, settings.node
        self.transport.window_us = settings.window_us
        self.transport.runs_sql = settings.runs_sql and not settings.witness

        self.consensus = Consensus(
            environment,
            self.log,
            self.transport,
            settings.name,
            timing=timing_of(settings, is_alone=not self._peers),
            entry_bytes_max=settings.entry_bytes_max,
            bytes_in_flight_max=settings.peer_bytes_in_flight_max,
            stopped_at=settings.stopped_at,
        )

        # Until the journal has a configuration, the settings name the founders. A joining node is not one of them.
        if not base.members:
            base = founding(self._peers if joins else [own, *self._peers])
        else:
            stored = base.member(own.name)
            if own.port and stored is not None and not stored.port:  # It was a single node, which has no address.
                base = base.with_member(msgspec.structs.replace(stored, host=own.host, port=own.port))
        self.membership = Membership(own, base, self._peers, self.log, self.transport, self.consensus)

        self.notification = CommitNotification(loop, self.consensus.replication, self._announce)
        driver = self.driver
        self.disks = FsyncLatencies(loop, settings.name, lambda: driver.disk_seconds, lambda: driver.disk_is_idle)
        self.slowness = Slowness(settings.name, environment.clock.monotonic, self.transport, self.consensus, self.disks)
        self.space.voters = lambda: self.membership.configuration.voters
        self.transfer = Transfer(
            loop,
            self.consensus,
            self.membership,
            self.disks,
            self.slowness,
            self.space,
            own=settings.name,
            preferred=settings.leader_preferred,
            timeout_seconds=settings.transfer_seconds,
        )
        self.forwarder = Forwarder(
            loop,
            settings,
            self.transport.post,
            leader=lambda: self.consensus.leader_name,
            term=lambda: self.consensus.raftCurrentTerm,
        )

    def _build(self, applied: int) -> None:
        """Create the other components in dependency order, and attach them to the driver."""
        environment, settings, lifetime, clock = self.environment, self.settings, self.lifetime, self.clock
        log, events, machine, wake = self.log, self.events, self.machine, self.driver.wake
        transport, consensus, membership = self.transport, self.consensus, self.membership
        transfer, forwarder = self.transfer, self.forwarder
        clock_watch = ClockSkewMonitor(
            environment.clock, environment.clock_error, transport.post, peers=lambda: transport.nodes
        )

        self.queue = queue = ProposalQueue(
            lifetime.loop,
            settings,
            clock,
            log,
            events,
            machine,
            consensus,
            membership,
            transfer,
            forwarder,
            self.space,
            wake,
        )

        core = Core(
            lifetime,
            settings,
            environment,
            clock,
            clock_watch,
            log,
            events,
            machine,
            transport,
            consensus,
            membership,
            self.slowness,
            transfer,
            forwarder,
            queue,
            wake,
        )

        # Each component receives those that it calls. Calls in the other direction are set by `_wire_callbacks`.
        self.applier = applier = Applier(core, applied)
        self.reads = reads = Reads(core, applier)
        self.members = members = Members(core, applier)
        self.histories = Histories(core, applier, reads, members.identities, self.transaction_ids)
        self.proposer = proposer = Proposer(core, applier)
        self.propose, self.submit = proposer.propose, proposer.submit  # Hot path: bound methods save a call.
        self.propose_large, self.begin_large = proposer.propose_large, proposer.begin_large
        self.keeper = keeper = LogCompactor(core, applier, members.on_log_changed, self.histories.prepare_removal)
        self.feeds = Feeds(core, applier, members, proposer, keeper, self._client_tls)
        self.repair = Repair(core, applier, members, keeper, self.feeds, self.archived_events)

        # A simulation brings its own synchronizer, which runs in virtual time.
        synchronizer = (environment.synchronizer or synchronizer_for)(lifetime.loop, log.file)
        self.timekeeper = timekeeper = Timekeeper(core)
        self.driver.drive(
            core, synchronizer, self.notification, applier, reads, members, proposer, keeper, self.repair, timekeeper
        )

    def _wire_callbacks(self) -> None:
        """Set the callbacks through which components notify the components that depend on them."""
        consensus, transport, applier, members = self.consensus, self.transport, self.applier, self.members

        # Raft takes its entries from the queue, and carries closed timestamps and commit notifications.
        consensus.next_entry = self.queue.next_entry
        consensus.on_ordered = self.queue.on_ordered
        consensus.close_time = self.reads.close_time
        consensus.on_closed = self.reads.on_closed
        consensus.replication.on_behind = self.feeds.notify_behind
        consensus.replication.awaits_commit_index = self.notification.is_awaited_by
        consensus.replication.on_waiting = self.notification.schedule

        # The hello of each connection checks the peer's membership, its directory and its history.
        transport.identity = members.identities.own
        transport.own_membership = members.own_membership
        transport.identity_refusal = members.identity_refusal
        transport.has_wrong_directory = members.has_wrong_directory
        transport.is_removed, transport.may_be_added = members.is_removed, members.may_be_added
        transport.applied = lambda: applier.index
        transport.on_turned_away = members.on_turned_away
        transport.own_history, transport.compare = self.histories.own, self.histories.compare
        transport.on_difference = self.histories.on_difference
        consensus.may_elect = self.histories.may_elect
        consensus.is_stale = self.slowness.is_stale

        # During a catch-up, the events are ahead of a Raft log that may end with entries that never committed.
        self.log.applied_index = lambda: consensus.committed_index if applier.is_suspended else applier.index

        transport.on_side_message = self._on_side_message
        transport.on_feed = self.feeds.endpoint.accept

        # Applying starts the work that follows from an entry, and waits for repairs.
        applier.on_membership = members.on_applied
        applier.on_progress = self.reads.on_progress
        applier.on_damaged_history = self.repair.suspend_applying
        self.repair.seal_log, self.repair.commit_nothing = self.seal_log, self.commit_nothing
        self.feeds.server.lost_through = lambda: self.repair.lost_through
        applier.start_compaction = self.keeper.begin
        applier.start_fsync = self.keeper.start_fsync

        # A member's own health decides whether it may hold a read lease, or lead.
        self.reads.clock_watch.on_asked = self.slowness.on_asked
        self.reads.leases.is_fit = self._stores_promptly
        self.transfer.has_wrong_clock = self.timekeeper.should_not_lead

    def _stores_promptly(self) -> bool:
        """Check whether this member stores entries without delay, so that commits may wait for it."""
        return not (self.name in self.slowness.delayed or self.applier.is_suspended or self.transport.is_paused)

    def _id_limit(self) -> int:
        """Return the latest timestamp (µs) for a transaction id. A host clock within the tolerance is not held back."""
        return self.clock.present_us + TOLERANCE_US

    def _reserve_ids(self, through_us: int) -> None:
        """Durably raise the mark of transaction ids. A failure stops the node, and the caller gets no id."""
        try:
            self._id_mark.write(through_us)
        except NodeFatal as error:
            self.lifetime.fail(error)
            raise

    # ---- shutdown ---------------------------------------------------------------------------------------------------

    async def stop(self) -> None:
        """Shut down gracefully: finish pending proposals, transfer the leadership, fsync and close the logs.

        The first two steps together take at most `drain_seconds`.
        """
        lifetime, queue = self.lifetime, self.queue
        if not lifetime.running:
            return

        # New proposals are refused from here on. Delayed ones join the queue, so that they are waited for too.
        lifetime.draining = True
        queue.fairness.release()
        deadline = lifetime.loop.time() + self.settings.drain_seconds

        # Without a transfer, the cluster would have no leader for an election timeout.
        if self.is_leader and self.transfers_at_stop and not self.membership.is_alone:
            self.transfer.begin(None, None)

        # Whatever has not finished by the deadline is answered by `close`, possibly with UNKNOWN.
        while lifetime.running and (
            queue.waiting
            or queue.ordered
            or self.applier.is_publishing_large
            or self.driver.is_synchronizing
            or self.forwarder.undecided
            or self.transfer.holding
            or self.repair.is_running
        ):
            if lifetime.loop.time() > deadline:
                break
            await asyncio.sleep(0.002)
        await self.close("this node is stopping")

        # After a failure, the state in memory cannot be trusted, so nothing more is written.
        if not lifetime.failed.done():
            self.events.close()  # close first: its buffered writes are built from the Raft log
            self.log.close()
            self._id_mark.close()

            # The checkpoint records where the Raft log ends, so that the next start notices if that end is lost.
            checkpoint = self.keeper.checkpoint()
            if checkpoint is not None:
                closed = msgspec.structs.replace(checkpoint, point=self.log.end_point)
                save_checkpoint(self.environment.disk, self.settings.directory, closed)

    async def close(self, reason: str) -> None:
        """Stop immediately: answer all waiting callers and stop all work. Data already written is left unchanged."""
        self.lifetime.running = False
        self.driver.stop()
        self._answer_all(reason)

        # Everything that may use the files must have ended before they are closed: tasks, connections and the fsync.
        self.feeds.stop()
        self.repair.stop()
        await self.transport.stop()
        await self.feeds.endpoint.close()
        await self.lifetime.ended()
        await self.driver.close()

        # Without a failure, `stop` goes on to close the logs properly.
        if self.lifetime.failed.done():
            self.log.abandon()
            self.events.abandon()

    def _on_failure(self, error: NodeFatal) -> None:
        """Answer all waiters, fail a start that is still waiting, and close the replica in the background."""
        reason = "the journal stopped"
        self._answer_all(reason)
        if not self.lifetime.ready.done():
            self.lifetime.ready.set_exception(error)
        self.lifetime.spawn(self.close(reason))

    def _answer_all(self, reason: str) -> None:
        """Answer every waiting proposer and reader. Queued proposals get NOT_LEADER, ordered or forwarded UNKNOWN."""
        queue, unknown = self.queue, Verdict(Outcome.UNKNOWN, reason=reason)

        # Delayed proposals join the queue first, so that they are refused with it.
        queue.fairness.release()
        queue.refuse(Verdict(Outcome.NOT_LEADER, reason=reason))

        self.forwarder.refuse_all(unknown)
        self.reads.stop(reason)
        self.notification.stop()
        self.members.end_change(unknown)
        queue.give_up(float("inf"), unknown)

        # The senders of fragments find out for themselves that the replica has stopped.
        while queue.capacity_waiters:
            queue.wake_capacity_waiter()

    # ---- public interface -------------------------------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """Return whether this node is running and is the leader, so that it can order proposals."""
        return self.lifetime.running and self.consensus.is_leader

    @property
    def leader_name(self) -> str | None:
        """Return the leader's name, or None if no leader is known."""
        return self.consensus.leader_name

    @property
    def frontier(self) -> Frontier:
        """Return the position and commit timestamp of the last event delivered to the subscribers."""
        return self.machine.frontier

    @property
    def adjudicator(self) -> Adjudicator:
        """Return the current adjudicator. Catching up replaces it."""
        return self.machine.adjudicator

    @property
    def is_settled(self) -> bool:
        """Return whether this member has no work left: no proposal, no unapplied entry, and no follower that lags."""
        last_index = self.log.last_index
        if self.queue.waiting or self.forwarder.undecided:
            return False
        if self.applier.index < last_index or self.applier.is_suspended or self.repair.is_running:
            return False
        peers = [name for name in self.transport.nodes if self.transport.is_connected(name)] if self.is_leader else []
        return all(self.consensus.matched_index(name) == last_index or self.space.is_full(name) for name in peers)

    def resume(self) -> None:
        """Continue after all members have paused their event loops on purpose, with the same leader if it answers."""
        self.consensus.resume()
        self.reads.clock_watch.forget_probes()
        self.slowness.resume()

    def subscribe(self, subscriber: Subscriber, after: int | None = None, early: EarlyView | None = None) -> None:
        """Call `subscriber(events)` for every batch of events, in order, before the proposers get their verdicts.

        A large event arrives in several calls as several Events with the same position, all but the last with `more`
        set. Its largest values are split into chunks (`journal.value_chunks`).

        Args:
            subscriber: Must not raise; an exception stops the node.
            after: The position that the subscriber already has. Later events in the event log are replayed within this
                call. If None, only events published from now on are delivered.
            early: The storage view behind `subscriber`, if it accepts rows of large transactions before they commit.
        """
        ahead, lifetime = None, self.lifetime
        if early is not None:
            first = partial(lifetime.in_background, is_first=True)  # reads are slower until the rows have been moved
            ahead = EarlyApplyQueue(early, self.packed_writes, lifetime.soon, first, lifetime.later, self.driver.wake)
        self.machine.subscribe(subscriber, after, ahead)

    def packed_writes(self, index: int) -> bytes:
        """Return the encoded writes of the fragment in a Raft entry."""
        return load_fragment(self.log, index).packed

    async def resolve(self, txid: int, *, fences: bool = True) -> TransactionStatus:
        """Return the outcome of a transaction. With `fences`, an undecided one can then no longer commit.

        See `journal.proposals.transaction_status`.
        """
        return await resolve(self, txid, fences=fences)

    async def commit_nothing(self) -> Verdict:
        """Commit an event without writes, which advances the journal's time."""
        return await self.submit(Proposal(self.transaction_ids.next(), self.frontier.commit_ts))

    async def commit_floor(self, commit_ts: int) -> Verdict:
        """Make the snapshots before a commit timestamp (µs) too old, so that the events up to it can be removed."""
        snapshot = self.frontier.commit_ts

        # The floor travels as a catalog change. One after the newest event would make even new snapshots too old.
        changes = [floor_id(min(commit_ts, snapshot))]
        return await self.submit(Proposal(self.transaction_ids.next(), snapshot, catalog_changes=changes))

    async def seal_log(self) -> int:
        """Call `RaftLog.seal` when no fsync is in flight, and return its result. Raises OSError."""
        sealed: asyncio.Future[int] = self.lifetime.loop.create_future()

        def seal() -> None:
            if not sealed.cancelled():
                try:
                    sealed.set_result(self.log.seal())
                except OSError as error:
                    sealed.set_exception(error)  # Raising it here, inside the driver, would stop the node.

        self.transport.run_before_next_tick(seal)
        return await sealed

    def report(self, *, has_majority: bool = False) -> ClusterStatus:
        """Return the status for operators. Only the caller's readiness probe can tell `has_majority`."""
        consensus, reads, clock = self.consensus, self.reads, self.environment.clock

        # The lease of a single member never ends.
        lease_ms = None
        if self.is_leader and not self.membership.is_alone:
            lease_ms = max(0.0, round((consensus.lease_end() - clock.monotonic()) * 1000, 1))

        slow_links = [
            SlowLink(ends=ends, round_trip_ms=_ms(link.recent_seconds), usual_round_trip_ms=_ms(link.usual_seconds))
            for ends, link in sorted(self.slowness.links.items())
        ]
        return ClusterStatus(
            cluster=self.settings.cluster,
            leader=consensus.leader_name,
            term=consensus.raftCurrentTerm,
            has_majority=has_majority,
            catching_up=self.applier.is_suspended,
            last_index=self.log.last_index,
            committed_index=consensus.committed_index,
            applied_index=self.applier.index,
            lease_ms=lease_ms,
            closed_us=reads.closed_us,
            closed_lag_ms=round((clock.wall_us() - reads.closed_us) / 1000, 1) if reads.closed_us else None,
            clock_error_us=reads.clock_error_us,
            clock_trusted=reads.clock_trusted,
            read_path=None,
            members=[self._member_status(member) for member in self.membership.configuration.members],
            clock_distrusted=reads.clock_watch.distrusted,
            slow_links=slow_links,
        )

    def _member_status(self, member: Member) -> MemberStatus:
        name, transport, is_self = member.name, self.transport, member.name == self.name

        # Only the leader receives acknowledgments, so only it knows how far behind a member is, and when it last
        # answered.
        behind = 0 if is_self else self.log.last_index - self.consensus.matched_index(name)
        heard = transport.acknowledged.get(name) if self.is_leader and not is_self else None
        offset, disk_seconds = self.reads.clock_watch.offset(name), self.disks.seconds(name)
        majority_seconds = self.slowness.majority_seconds(name)
        return MemberStatus(
            name=name,
            host=member.host,
            port=member.port,
            role=role_of(member, self.leader_name),
            witness=member.witness,
            voter=member.voter,
            connected=is_self or transport.is_connected(name),
            entries_behind=behind if self.is_leader else None,
            heard_ms_ago=None if heard is None else round((self.environment.clock.monotonic() - heard) * 1000, 1),
            clock_offset_us=offset.offset_us if offset else None,
            clock_offset_error_us=offset.error_us if offset else None,
            disk_ms=None if disk_seconds is None else _ms(disk_seconds),
            region=transport.region if is_self else transport.region_of(name),
            is_disk_full=self.space.is_full(name),
            runs_sql=transport.runs_sql if is_self else transport.runs_sql_at(name),
            differs=self.histories.differs(name),
            clock_ahead_us=self.timekeeper.ahead_us(name),
            is_slow=name in self.slowness.members,
            is_delayed=name in self.slowness.delayed,
            round_trip_ms=_ms(majority_seconds[0]) if majority_seconds else None,
            usual_round_trip_ms=_ms(majority_seconds[1]) if majority_seconds else None,
        )

    # ---- non-Raft messages ------------------------------------------------------------------------------------------

    def check_space(self) -> None:
        """Measure the free disk space, and pause or resume following the leader. Call it a few times a second."""
        self.space.refresh(leads=self.is_leader)

        # A leader cannot pause. It refuses proposals, or transfers the leadership (`journal.raft.free_space`).
        must_pause = self.space.must_pause and not self.is_leader
        if must_pause != self.transport.is_paused:
            self.transport.is_paused = must_pause
            logger.warning("replication to this member %s", "pauses: its disk is full" if must_pause else "resumes")

    def broadcast_note(self, note: bytes, *, to_witnesses: bool = False) -> None:
        """Send a best-effort message to all reachable members that serve SQL, or else to the witnesses (`on_note`)."""
        for peer in self.transport.peers:
            if peer.witness == to_witnesses:
                self.transport.post(peer.name, Note(note))

    def _on_side_message(self, name: str, message: SideMessage) -> None:
        """Dispatch a non-Raft message on arrival. These messages do not depend on durable state."""
        if not self.lifetime.running:
            return

        # That peer's clients wait until it applies entries, so it should hear of each commit without delay.
        if isinstance(message, Forward) or (isinstance(message, ReadRequest) and message.for_clients):
            self.notification.mark_active(name)

        if isinstance(message, Forward):
            self.proposer.on_forward(name, message)
        elif isinstance(message, Refusal):
            verdict = Verdict(Outcome(message.outcome), reason=message.reason)
            self.forwarder.on_refusal(message.frame, message.txids, verdict)
        elif isinstance(message, ReadRequest):
            self.reads.barriers.on_request(name, message)
        elif isinstance(message, ReadAnswer):
            self.reads.barriers.on_response(message)
        elif isinstance(message, Behind):
            # The notice may be outdated. A catch-up also supplies the events that a suspended applier could not
            # compute.
            if name == self.consensus.leader_name and message.first_index > self.applier.index:
                self.repair.resume_applying()
                self.feeds.catch_up(False)
        elif isinstance(message, LeaseRequest):
            self.reads.leases.on_request(name, message)
        elif isinstance(message, LeaseGrant):
            self.reads.leases.on_grant(message)
            self.reads.barriers.on_lease()
        elif isinstance(message, LeaseRecall):
            self.reads.leases.give_back()
        elif isinstance(message, LeaseReturn):
            self.reads.leases.on_return(name, message)
        elif isinstance(message, ClockQuestion):
            # The regular clock probes also carry the state of each member's disk and links.
            disk_us, room_bytes = self.disks.report_us(), self.space.measure()
            trusted_us, health = self.clock.confirmed_us(), self.slowness.health(name)
            self.reads.clock_watch.on_probe(name, message, disk_us, room_bytes, trusted_us, health)
        elif isinstance(message, ClockAnswer):
            self.reads.clock_watch.on_reply(name, message)
            if not self.clock.is_set:  # A new leader orders nothing until then, so it must not wait for the timer.
                self.timekeeper.judge()
            self.members.on_round_trip()
            self.disks.record(name, message.disk_us)
            self.slowness.on_answer(name, message.number, message.health)
            self.space.record(name, message.room_bytes)
        elif isinstance(message, History):
            self.histories.on_history(name, message)
        elif isinstance(message, Note):
            # Use a separate callback, so that an error in the handler does not close the peer connection.
            self.lifetime.loop.call_soon(self.on_note, message.data)

    def _announce(self) -> None:
        """Tell the followers the new commit index. The driver releases the messages."""
        if self.lifetime.running:
            self.consensus.replication.announce()
            self.driver.wake()
