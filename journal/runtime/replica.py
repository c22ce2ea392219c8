"""The replica: one member of the journal, put together from parts.

    propose ─▶ Proposer ─▶ ProposalQueue ─▶ block ─▶ Consensus ─▶ a majority's disks ─▶ Applier ─▶ subscribers, then the verdict
                                                         ▲                                ▲
                                                         └──── Driver: turn by turn ──────┘

Each part keeps its own state and knows only those above it in this list. All may wake the driver. Whatever else a part has to tell one below it
in the list goes through an attribute that `Replica._listen` sets.

| part            | keeps                                                                           | module                         |
| --------------- | ------------------------------------------------------------------------------- | ------------------------------ |
| `Lifetime`      | whether it runs, drains, has failed; background tasks                           | `journal.runtime.lifecycle`     |
| `Consensus`     | Raft's state, over log and transport; beside it membership, transfer, forwarder | `journal.raft`                 |
| `ProposalQueue` | what waits to be ordered, and what is ordered and not applied                   | `journal.proposals.queue`      |
| `Applier`       | the applied index and term, a large event under way                             | `journal.runtime.applier`      |
| `Reads`         | strong reads, the closed timestamp, what clocks are good for                    | `journal.runtime.reads`      |
| `Members`       | changes of the members, their directories                                       | `journal.runtime.members`      |
| `Proposer`      | whether this node is cut off; it finds each proposal's way                      | `journal.runtime.proposer`    |
| `Housekeeper`   | when the logs were looked after                                                 | `journal.runtime.compaction` |
| `Feeds`         | catching up by another member's event log, and serving this one                 | `journal.runtime.feeds`      |
| `Driver`        | whether a turn is due, whether the disk works                                   | `journal.runtime.driver`       |

Restart: `journal.runtime.recovery`. Measured (tests/journal/bench_commit.py, 2-core virtual machine): see DESIGN.md.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable

from journal.adjudication.early_apply import EarlyView
from journal.adjudication.state_machine import Frontier, StateMachine, Subscriber
from journal.clock import HybridClock
from journal.configuration import Configuration, Peer, founding
from journal.environment import Environment
from journal.errors import BorealError, NodeFatal
from journal.event import Outcome, Verdict
from journal.feeds.catch_up import Mark
from journal.feeds.remote_feed import FeedServer
from journal.log.event_log import EventLog
from journal.log.fsync import synchronizer_for
from journal.log.raft_log import RaftLog
from journal.proposals.queue import ProposalQueue
from journal.proposals.transaction_ids import IdMark, TransactionIds
from journal.proposals.transaction_status import TransactionStatus, resolve
from journal.raft.commit_notification import CommitNotification
from journal.raft.consensus import Consensus
from journal.raft.disks import Disks
from journal.raft.forwarding import Forwarder
from journal.raft.leadership_transfer import Transfer
from journal.raft.membership import Membership
from journal.raft.messages import (
    Behind,
    ClockAnswer,
    ClockQuestion,
    Closed,
    Forward,
    Note,
    ReadAnswer,
    ReadRequest,
    Refusal,
    SideMessage,
)
from journal.raft.transport import PeerTransport
from journal.reads.clock_skew import ClockWatch
from journal.runtime.applier import Applier
from journal.runtime.compaction import Housekeeper
from journal.runtime.driver import Driver
from journal.runtime.feeds import Feeds
from journal.runtime.lifecycle import Lifetime
from journal.runtime.members import Members, timing_of
from journal.runtime.proposer import Proposer
from journal.runtime.reads import Reads
from journal.runtime.recovery import Recovered, recover
from journal.runtime.report import MemberReport, ReplicaReport
from journal.settings import ReplicaSettings as ReplicaSettings


class Replica:
    """One member of the journal. All but the first four attributes are there from `start` on.

    Args:
        environment: time, randomness, disk, network.
        settings: bounds and timing.
        address: where to listen for peers; unused by a single voter.
        peers: the other founding voters; later the journal knows who belongs, and these say where they listen.
        server_tls, client_tls: contexts for accepting from and dialling peers, with mutual authentication; None: TCP.

    Attributes:
        name: this node's.
        clock: the hybrid clock.
        on_note: called with what another member was given to `tell`.
        lifetime: whether it runs; `lifetime.failed` receives the NodeFatal which stopped it.
        transaction_ids: ids for the transactions that begin at this node.
        log, events: the Raft log and the event log.
        machine: judges, and publishes events.
        transport, consensus, membership, notification, disks, transfer, forwarder: Raft's side (`journal.raft`).
        queue, applier, reads, members, proposer, keeper, feeds, driver: the parts.
        propose, submit, propose_large, begin_large: the proposer's, handed on.
    """

    transaction_ids: TransactionIds
    log: RaftLog
    events: EventLog
    machine: StateMachine
    transport: PeerTransport
    consensus: Consensus
    membership: Membership
    notification: CommitNotification
    disks: Disks
    transfer: Transfer
    forwarder: Forwarder
    queue: ProposalQueue
    applier: Applier
    reads: Reads
    members: Members
    proposer: Proposer
    keeper: Housekeeper
    feeds: Feeds
    driver: Driver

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
        self.clock = HybridClock(environment.clock, lead_us=int(settings.commit_lead_ms * 1000))
        self.on_note: Callable[[bytes], None] = lambda data: None
        self.lifetime = Lifetime(environment.clock.monotonic, self._on_failure)

    # ---- beginning --------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Recover, connect, and return when this node can serve: a single voter when it leads and has applied all.

        Raises:
            NodeFatal, CorruptData: what is on disk cannot be trusted.
        """
        lifetime, settings = self.lifetime, self.settings
        lifetime.begin()
        found = recover(self.environment.disk, settings)
        self._open(found)
        joins = (settings.joining and found.is_empty) or found.mark is Mark.JOINING
        self._connect(found.snapshot.configuration, joins)
        self._build(found.applied)
        self._build_upkeep()
        self._listen()
        await self.transport.start()
        lifetime.running = True
        self.consensus.abstains = joins
        self.driver.on_timer()
        if settings.closed_seconds:
            self.reads.promise()
        if joins or found.mark is Mark.BEHIND:
            self.feeds.catch_up(joins)
        await lifetime.ready

    def _open(self, found: Recovered) -> None:
        """What is on the disk."""
        disk, settings = self.environment.disk, self.settings
        self.log, self.events, self.machine = found.log, found.events, found.machine
        self.clock.observe(self.events.commit_ts)
        self._id_mark = IdMark(disk, settings.directory)
        used_us = self._id_mark.us or self.events.commit_ts  # directories of before there was a mark
        self.transaction_ids = TransactionIds(
            self.environment.clock, settings.node, after_us=used_us, reserve=self._reserve_ids
        )

    def _connect(self, base: Configuration, joins: bool) -> None:
        """Raft, and what it needs to know of others. `base`: the configuration before the log's first entry."""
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
        self.consensus = Consensus(
            environment,
            self.log,
            self.transport,
            settings.name,
            timing=timing_of(settings, is_alone=not self._peers),
            entry_bytes_max=settings.entry_bytes_max,
            bytes_in_flight_max=settings.peer_bytes_in_flight_max,
            sends_before_disk=not settings.fast_commit,
        )
        if not base.members:
            base = founding(self._peers if joins else [own, *self._peers])
        self.membership = Membership(own, base, self._peers, self.log, self.transport, self.consensus)
        self.notification = CommitNotification(loop, self.consensus.replication, self._announce)
        driver = self.driver
        self.disks = Disks(loop, settings.name, lambda: driver.disk_seconds, lambda: driver.disk_rests)
        self.transfer = Transfer(
            loop,
            self.consensus,
            self.membership,
            self.disks,
            own=settings.name,
            preferred=settings.leader_preferred,
            timeout_seconds=settings.transfer_seconds,
            has_large=lambda: len(self.machine.staging) > 0,
        )
        self.forwarder = Forwarder(
            loop,
            settings,
            self.transport.post,
            leader=lambda: self.consensus.leader_name,
            term=lambda: self.consensus.raftCurrentTerm,
        )

    def _build(self, applied: int) -> None:
        """The parts, each from those above it."""
        environment, settings, lifetime, clock = self.environment, self.settings, self.lifetime, self.clock
        log, events, machine, wake = self.log, self.events, self.machine, self.driver.wake
        transport, consensus, membership = self.transport, self.consensus, self.membership
        transfer, forwarder = self.transfer, self.forwarder
        clock_watch = ClockWatch(
            environment.clock,
            environment.clock_error,
            transport.post,
            peers=lambda: transport.nodes,
            lead_us=int(settings.commit_lead_ms * 1000),
        )
        self.queue = queue = ProposalQueue(
            lifetime.loop, settings, clock, log, events, machine, consensus, membership, transfer, forwarder, wake
        )
        self.applier = applier = Applier(
            lifetime,
            settings,
            clock,
            environment.clock,
            clock_watch,
            log,
            events,
            machine,
            consensus,
            membership,
            forwarder,
            queue,
            wake,
            applied,
        )
        self.reads = Reads(
            lifetime,
            settings,
            environment,
            clock,
            clock_watch,
            log,
            machine,
            transport,
            consensus,
            membership,
            applier,
            wake,
        )
        self.members = Members(
            lifetime, settings, environment, log, transport, consensus, membership, transfer, queue, applier, wake
        )
        self.proposer = proposer = Proposer(
            lifetime, settings, clock, machine, transport, consensus, transfer, forwarder, queue, applier, wake
        )
        self.propose, self.submit = proposer.propose, proposer.submit
        self.propose_large, self.begin_large = proposer.propose_large, proposer.begin_large

    def _build_upkeep(self) -> None:
        """What keeps the logs small, helps members that lack what is gone from them, and drives everything."""
        environment, settings, lifetime, log = self.environment, self.settings, self.lifetime, self.log
        self.keeper = Housekeeper(
            lifetime,
            settings,
            environment.disk,
            log,
            self.events,
            self.machine,
            self.consensus,
            self.membership,
            self.applier,
            self.members.settle,
        )
        self.feeds = Feeds(
            lifetime,
            settings,
            environment,
            self.clock,
            log,
            self.events,
            self.machine,
            self.transport,
            self.consensus,
            self.membership,
            self.forwarder,
            self.applier,
            self.reads,
            self.members,
            self.keeper,
            self._client_tls,
            self.driver.wake,
        )
        self.driver.drive(
            log=log,
            synchronizer=(environment.synchronizer or synchronizer_for)(lifetime.loop, log.file),
            transport=self.transport,
            consensus=self.consensus,
            membership=self.membership,
            notification=self.notification,
            transfer=self.transfer,
            forwarder=self.forwarder,
            queue=self.queue,
            applier=self.applier,
            reads=self.reads,
            members=self.members,
            proposer=self.proposer,
            keeper=self.keeper,
        )

    def _listen(self) -> None:
        """What lower parts tell higher ones."""
        consensus, transport, applier, members = self.consensus, self.transport, self.applier, self.members
        consensus.next_entry = self.queue.next_entry
        consensus.on_ordered = self.queue.on_ordered
        consensus.close_time = self.reads.close_time
        consensus.on_closed = self.reads.on_closed
        consensus.replication.on_behind = self.feeds.tell_behind
        consensus.replication.awaits_news = self.notification.is_awaited_by
        consensus.replication.on_waiting = self.notification.waits
        transport.identity = members.identities.own
        transport.standing = members.standing
        transport.identity_refusal = members.identity_refusal
        transport.is_disowned = members.is_disowned
        transport.may_be_added = members.may_be_added
        transport.applied = lambda: applier.index
        transport.on_turned_away = members.on_turned_away
        transport.on_side_message = self._on_side_message
        transport.on_feed = FeedServer(self.lifetime.loop, self.feeds, self.environment.clock).serve
        applier.on_membership = members.on_applied
        applier.on_progress = self.reads.on_progress
        applier.keep_house = self.keeper.begin
        applier.relieve = self.keeper.relieve

    def _reserve_ids(self, through_us: int) -> None:
        try:
            self._id_mark.write(through_us)
        except NodeFatal as error:
            self.lifetime.fail(error)
            raise

    # ---- ending -----------------------------------------------------------------------------------------------------

    async def stop(self) -> None:
        """Finish what was proposed, hand over the leadership, make everything durable, close. The first two take no
        longer than `drain_seconds`."""
        lifetime, queue = self.lifetime, self.queue
        if not lifetime.running:
            return
        lifetime.draining = True
        queue.fairness.release()
        deadline = lifetime.loop.time() + self.settings.drain_seconds
        if self.is_leader and not self.membership.is_alone:
            self.transfer.begin(None, None)
        while lifetime.running and (
            queue.waiting
            or queue.ordered
            or self.applier.is_publishing_large
            or self.driver.is_synchronizing
            or self.forwarder.undecided
            or self.transfer.holding
        ):
            if lifetime.loop.time() > deadline:
                break
            await asyncio.sleep(0.002)
        await self.close("this node is stopping")
        if not lifetime.failed.done():
            self.events.close()  # what is written behind is made of what the other log has
            self.log.close()
            self._id_mark.close()

    async def close(self, reason: str) -> None:
        """End at once: answer everybody, stop whatever is under way. What was written stays as it is."""
        self.lifetime.running = False
        self.driver.stop()
        self._answer_all(reason)
        self.feeds.stop()
        await self.transport.stop()
        await self.lifetime.ended()
        await self.driver.close()
        if self.lifetime.failed.done():
            self.log.abandon()
            self.events.abandon()

    def _on_failure(self, error: NodeFatal) -> None:
        reason = "the journal stopped"
        self._answer_all(reason)
        if not self.lifetime.ready.done():
            self.lifetime.ready.set_exception(error)
        self.lifetime.spawn(self.close(reason))

    def _answer_all(self, reason: str) -> None:
        """Every proposer and reader gets an answer: not ordered means refused, ordered means unknown."""
        queue, unknown = self.queue, Verdict(Outcome.UNKNOWN, reason=reason)
        queue.fairness.release()
        queue.refuse(Verdict(Outcome.NOT_LEADER, reason=reason))
        self.forwarder.refuse_all(unknown)
        self.reads.stop(reason)
        self.notification.stop()
        self.members.end_change(unknown)
        queue.give_up(float("inf"), unknown)
        while queue.room_waiters:
            queue.let_in()
        self.machine.stop(BorealError(reason))

    # ---- what others ask --------------------------------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """Whether proposals can be ordered here."""
        return self.lifetime.running and self.consensus.is_leader

    @property
    def leader_name(self) -> str | None:
        """The leader, if known."""
        return self.consensus.leader_name

    @property
    def frontier(self) -> Frontier:
        """The last event that subscribers have been given."""
        return self.machine.frontier

    def subscribe(self, subscriber: Subscriber, after: int | None = None, early: EarlyView | None = None) -> None:
        """See `journal.runtime.applier.Applier.subscribe`."""
        self.applier.subscribe(subscriber, after, early)

    async def resolve(self, txid: int) -> TransactionStatus:
        """What became of a transaction; the question decides it, if nothing else has (`journal.proposals.transaction_status`)."""
        return await resolve(self, txid)

    def report(self) -> ReplicaReport:
        """How this member and, if it leads, the others are; for operators."""
        consensus, transport, now = self.consensus, self.transport, self.environment.clock.monotonic()
        leads, reads = self.is_leader, self.reads
        members = []
        for member in self.membership.configuration.members:
            is_self = member.name == self.name
            heard = transport.acknowledged.get(member.name) if leads and not is_self else None
            members.append(
                MemberReport(
                    member,
                    connected=is_self or transport.is_connected(member.name),
                    entries_behind=None
                    if not leads
                    else 0
                    if is_self
                    else self.log.last_index - consensus.matched_index(member.name),
                    heard_ms_ago=None if heard is None else round((now - heard) * 1000, 1),
                    clock_offset=reads.clock_watch.offset(member.name),
                    disk_seconds=self.disks.seconds(member.name),
                )
            )
        has_lease_end = leads and not self.membership.is_alone
        return ReplicaReport(
            name=self.name,
            leader=consensus.leader_name,
            term=consensus.raftCurrentTerm,
            is_leader=leads,
            has_lease=self.lifetime.running and consensus.has_lease,
            lease_ms=max(0.0, round((consensus.lease_end() - now) * 1000, 1)) if has_lease_end else None,
            is_voter=consensus.is_voter,
            is_catching_up=self.applier.is_suspended,
            last_index=self.log.last_index,
            committed_index=consensus.committed_index,
            applied_index=self.applier.index,
            position=self.frontier.position,
            commit_ts=self.frontier.commit_ts,
            closed_us=reads.closed_us,
            clock_error_us=reads.clock_error_us,
            clock_trusted=reads.clock_trusted,
            members=tuple(members),
            turned_away_by=tuple(self.members.turned_away_by),
        )

    # ---- beside Raft ------------------------------------------------------------------------------------------------

    def tell(self, note: bytes) -> None:
        """Send a best-effort message to the gateways of the other members (`on_note`), as far as they can be reached now."""
        for peer in self.transport.peers:
            if not peer.witness:
                self.transport.post(peer.name, Note(note))

    def _on_side_message(self, name: str, message: SideMessage) -> None:
        """What is not Raft's is handled when it comes: nothing of it depends on the disk."""
        if not self.lifetime.running:
            return
        if isinstance(message, Forward) or (isinstance(message, ReadRequest) and message.for_clients):
            self.notification.works(name)
        if isinstance(message, Forward):
            self.proposer.on_forward(name, message)
        elif isinstance(message, Refusal):
            self.forwarder.refuse(message.txids, Verdict(Outcome(message.outcome), reason=message.reason))
        elif isinstance(message, ReadRequest):
            self.reads.barriers.asked(name, message)
        elif isinstance(message, ReadAnswer):
            self.reads.barriers.answered(message)
        elif isinstance(message, Behind):
            if name == self.consensus.leader_name and message.first_index > self.applier.index:
                self.feeds.catch_up(False)
        elif isinstance(message, Closed):
            self.consensus.closed_by(name, message.term, message.index, message.closed_us)
        elif isinstance(message, ClockQuestion):
            self.reads.clock_watch.asked(name, message, int(self.driver.disk_seconds * 1e6))
        elif isinstance(message, ClockAnswer):
            self.reads.clock_watch.answered(name, message)
            self.disks.told(name, message.disk_us)
        elif isinstance(message, Note):
            # Whatever goes wrong there is not the connection's fault.
            self.lifetime.loop.call_soon(self.on_note, message.data)

    def _announce(self) -> None:
        if self.lifetime.running:
            self.consensus.replication.announce()
            self.driver.wake()
