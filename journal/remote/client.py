"""The journal as seen by a gateway or storage node that is not a member of it.

| component    | state                                              | module                    |
| ------------ | -------------------------------------------------- | ------------------------- |
| `Links`      | a channel to each member; which of them is current | `journal.remote.links`    |
| `FeedReceiver`   | the place in the journal; callers that wait for it | `journal.remote.receiver` |
| `RelayLinks` | the channels on which the feed is relayed          | `journal.remote.relays`   |
| `Commits`    | proposals and fragments without a verdict          | `journal.remote.commits`  |

`JournalClient` connects them, and adds barriers. Its methods have the meaning of those of
`journal.runtime.replica.Replica`. The member's side is `journal.remote.port`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import partial

from journal.adjudication.adjudicator import Adjudicator
from journal.adjudication.early_apply import EarlyView
from journal.adjudication.state_machine import Frontier, Subscriber
from journal.callbacks import result_of
from journal.channel import Body, Channel, Endpoint, Kind, Reply, Result
from journal.clock import HybridClock
from journal.configuration import Peer
from journal.errors import BorealError
from journal.event import Event, Outcome, Proposal, Verdict, decode_proposal
from journal.proposals.transaction_status import TransactionStatus
from journal.reads.barriers import BUSY_APPLY_SECONDS, SPACING_SECONDS, WAITERS_MAX, ReadCallback
from journal.reads.in_flight import Accept, Entry
from journal.remote import messages
from journal.remote.commits import LEADER_SECONDS_MAX, RETRY_SECONDS, Commits
from journal.remote.in_flight import InFlightMirror
from journal.remote.links import TICK_SECONDS, Links
from journal.remote.messages import Confirmed, Status
from journal.remote.receiver import EventsUnavailable as EventsUnavailable
from journal.remote.receiver import FeedReceiver
from journal.remote.shares import EVERYTHING, Interest
from journal.runtime.lifecycle import Lifetime
from journal.trusted_time import Period

PREDICTED_US = 60_000_000
"""A gateway remembers the keys of this much log time, and those after `Adjudicator.kept_since`."""

_OWN_REGION_SECONDS = 0.5
"""How long `start` waits for a member of its own region when another one is ready."""

_POLL_SECONDS = 0.005
_BEHIND = Verdict(Outcome.NOT_LEADER, reason="this node is catching up with the journal")
_Read = tuple[ReadCallback, Accept | None]

logger = logging.getLogger(__name__)


class JournalClient:
    """Follows the journal and submits proposals through the port of one member at a time.

    Args:
        members: Some members of the cluster. The client learns the others from them.
        predicts: Whether to keep `adjudicator` up to date. Such a client does not stage rows early.

    Attributes:
        lifetime: The running state. `lifetime.failed` completes with the error that stopped the client:
            `EventsUnavailable`, or an exception of the subscriber.
        on_connected: Callbacks that receive the channel whenever another one has become the current one.
        adjudicator: With `predicts`, knows the keys of the events that the subscriber has been given. Its
            `predict_conflict` is exact for the snapshots from `kept_since` on, and TOO_OLD if more than
            `KEYS_MAX_DEFAULT` keys have been written since.
        propose, propose_large: See `journal.remote.commits`. They need no retries by the caller.
    """

    def __init__(
        self, endpoint: Endpoint, members: Sequence[Peer], *, predicts: bool = False, nearest: str = ""
    ) -> None:
        self.endpoint = endpoint
        self.environment = endpoint.environment
        self.clock = HybridClock(self.environment.clock)
        self.lifetime = Lifetime(self.environment.clock.monotonic, lambda error: self._end())
        self.on_connected: list[Callable[[Channel], None]] = []
        self.adjudicator = Adjudicator(window_us=PREDICTED_US)
        self._predicts = predicts
        self._links = links = Links(endpoint, self.lifetime, members, nearest)
        self._receiver = receiver = FeedReceiver(endpoint, self.lifetime, links)
        self._commits = Commits(self.lifetime, links, receiver, self.clock)

        self._reads: list[_Read] = []  # waiting for the next BARRIER request
        self._barriers_count = 0  # of the barriers in flight
        self._mirror: InFlightMirror | None = None

        self.propose, self.propose_large = self._commits.propose, self._commits.propose_large
        links.on_change, links.on_status, links.on_tick = self._on_change, receiver.on_status, receiver.on_tick
        # This node has no vote on the time, and follows its member.
        links.on_time = lambda reading: self.clock.judge([reading], is_voter=False)
        endpoint.serve(messages.BARRIER, self._serve_barrier)

    # ---- members ----------------------------------------------------------------------------------------------------

    async def start(self, timeout_seconds: float = 60.0) -> None:
        """Connect, and return once a member with a quorum has answered.

        Raises:
            ConnectionError: None did in time. The client is then stopped.
        """
        lifetime, links = self.lifetime, self._links
        lifetime.begin()
        lifetime.running = True
        links.start()
        began = lifetime.loop.time()
        try:
            channel = await self._connected(timeout_seconds)

            # The first member to answer may be far away. Those whose first attempt is still open may be nearer.
            while (  # noqa: ASYNC110 - usually ends immediately
                (links.channel or channel).region != self.endpoint.region
                and any(not (link.is_ready or link.problem) for link in links.all.values())
                and lifetime.loop.time() - began < _OWN_REGION_SECONDS
            ):
                await asyncio.sleep(_POLL_SECONDS)
        except Exception, asyncio.CancelledError:  # a coroutine that is being closed cannot wait
            await self.stop()
            raise
        lifetime.ready.set_result(None)

    async def stop(self) -> None:
        """Close the channels to the members. Proposals that were sent and have no verdict get UNKNOWN."""
        self.lifetime.running = False
        self._end()
        await self.lifetime.ended()

    def _end(self) -> None:
        self._links.stop()
        self._receiver.stop()

    def _on_change(self, former: Channel | None, channel: Channel) -> None:
        """Move the feed to the member that has become the current one."""
        logger.info("using the journal member %s", channel.name)

        # The former channel may stay open for its pending requests, but must no longer carry the feed.
        if former is not None:
            former.send(messages.UNFOLLOW, 0)
        self._receiver.relays.close()  # a relay confirms barriers only for the receivers of its own member
        self._receiver.resume()
        for callback in self.on_connected:
            self.lifetime.loop.call_soon(callback, channel)

    @property
    def channel(self) -> Channel | None:
        """Return the open channel to the current member, or None."""
        channel = self._links.channel
        return None if channel is None or channel.is_closed else channel

    @property
    def status(self) -> Status:
        """Return the last status of the current member. It is available once `start` has returned."""
        assert self._links.status is not None
        return self._links.status

    @property
    def has_quorum(self) -> bool:
        """Check whether the current member answers and is in contact with a quorum."""
        return self._links.is_ready

    @property
    def leader_name(self) -> str | None:
        """Return the leader's name, or None if no leader is known."""
        return self.status.leader if self.has_quorum else None

    @property
    def has_all_events(self) -> bool:
        """Check whether the event log of some ready member begins at position 1."""
        return self._links.best(1) is not None

    def is_multi_region(self) -> bool:
        """Check whether any member is known to be in another region than this node."""
        return any(region not in ("", self.endpoint.region) for _, region in self.status.members)

    def member_formats(self) -> Mapping[str, int]:
        """Return the record formats that the members read, as the current member knows them. 0 means unknown."""
        return self.status.member_formats

    def now_us(self) -> int:
        """Return the journal's time (µs) as last reported, whatever this host's clock says."""
        return max(self._receiver.closed_us, self.frontier.commit_ts)

    def expiry_us(self) -> int:
        """Return the time (µs) by which history expires: the journal's, unless the member's is behind that."""
        status = self._links.status
        return min(self.now_us(), status.expiry_us) if status is not None and status.expiry_us else self.now_us()

    def doubtful_periods(self) -> list[Period]:
        """Return the member's `TrustedClock.doubtful_periods`, as last reported."""
        return [] if self._links.status is None else self._links.status.doubtful_periods

    async def _connected(self, timeout_seconds: float) -> Channel:
        """Wait for a channel to a member that is ready and has this node's history. Raises ConnectionError."""
        links, loop = self._links, self.lifetime.loop
        deadline = loop.time() + timeout_seconds
        while (channel := self._receiver.channel) is None:
            if not self.lifetime.running or loop.time() > deadline:
                raise ConnectionError(links.problems)
            await asyncio.sleep(_POLL_SECONDS)
        return channel

    async def call(self, kind: Kind[Body, Result], body: Body) -> Result:
        """Send a request to the current member, once, and return its reply.

        Raises:
            ConnectionError: No member was ready within `LEADER_SECONDS_MAX`, or the member did not answer.
        """
        return await (await self._connected(LEADER_SECONDS_MAX)).call(kind, body)

    # ---- events -----------------------------------------------------------------------------------------------------

    def subscribe(
        self,
        subscriber: Subscriber,
        after: int | None = None,
        early: EarlyView | None = None,
        *,
        commit_ts: int | None = None,
        rows: bool = True,
        address: Peer | None = None,
    ) -> None:
        """Call `subscriber(events)` for every batch of committed events, in order, as `Replica.subscribe` does.

        Past events are delivered after this call has returned (see `reached`). Events carry no hashes.

        Args:
            after: The position that the subscriber already has. None means the member's last reported position.
            early: The storage view behind `subscriber`, if it accepts rows of large transactions before they commit.
            commit_ts: The commit timestamp of `after`. The client fails if the journal has another one there.
            rows: False if the subscriber does not need the table rows of large events. It must then take each table
                write in such an event for a change to the whole relation (`journal.remote.feed_server.summarize`).
            address: Where `endpoint` listens. With it, the member may make this node a relay, or name one to it.
        """
        if after is None:
            after, commit_ts = self.status.position, self.status.commit_ts

        # The adjudicator must see every batch before the subscriber does, and starts at the same event.
        if self._predicts:
            if commit_ts is None and after:
                raise ValueError("a client that predicts conflicts needs the commit timestamp of its position")
            self.adjudicator.follow_from(after, commit_ts or 0, self.status.bulk_keys_max)
            self._commits.adjudicator = self.adjudicator
            subscriber = partial(self._restore, subscriber)

        # Staged rows bypass the subscriber, so the adjudicator would miss their keys.
        early = early if rows and not self._predicts else None
        self._receiver.subscribe(subscriber, after, commit_ts, early, address, has_rows=rows)

    def want(self, interest: Interest) -> None:
        """Say what the subscriber needs of the events that it is given after this call. It may be given more.

        The default is everything. With ranges, a batch lacks the events that have no writes for the subscriber, except
        its last, and rows that have been staged lack the new ranges until `restage`. A client that predicts conflicts
        needs all keys, and receives the values of its own small transactions in any case.
        """
        if self._predicts and interest.ranges is not None:
            raise ValueError("a client that predicts conflicts needs all keys")
        self._receiver.want(interest)

    def observe(self, observer: Subscriber | None) -> None:
        """Call `observer` with each batch right after the subscriber, except for events published from staged rows.

        While there is an observer, small events have all their writes and values.
        """
        self._receiver.observe(observer)

    def _restore(self, subscriber: Subscriber, events: list[Event]) -> None:
        """Pass a batch to the adjudicator and the subscriber, with the withheld values of this node's own commits."""
        # The session that has written a row is likely to read it again, and its proposal still has the value.
        proposed = self._commits.proposed
        if proposed and not self._receiver.interest.has_values:
            for event in events:
                if event.txid in proposed and not (event.more or event.part):
                    event.writes = decode_proposal(proposed[event.txid]).writes

        self.adjudicator.restore(events)  # first, because the subscriber hands out the new snapshot
        subscriber(events)

    @property
    def frontier(self) -> Frontier:
        """Return the position and commit timestamp of the last event delivered to the subscriber."""
        return self._receiver.frontier

    async def reached(self, position: int) -> None:
        """Wait until the event at `position` has been delivered to the subscriber.

        Raises:
            BorealError: The client has stopped.
        """
        while self.frontier.position < position:
            if not self.lifetime.running:
                raise self.lifetime.failed.result() if self.lifetime.failed.done() else BorealError("the node stopped")
            await self._wait(position)  # It also ends when the feed stalls, which is no reason to give up here.

    async def _wait(self, position: int) -> bool:
        """Wait for a position that the subscriber lacks. Return False if the feed stalls or stops first."""
        return await result_of(partial(self._receiver.wait, position))

    async def reaches(self, position: int, channel: Channel | None = None) -> bool:
        """Wait for the position that a reply on `channel` has named. Return False if the events stop coming first."""
        return self._receiver.expect(channel, position) or await self._wait(position)

    def restage(self) -> None:
        """Unstage all rows that `early` has been given, and stage them again from each transaction's beginning."""
        self._receiver.restage()

    def events(self, after: int, interest: Interest = EVERYTHING) -> AsyncIterator[list[Event]]:
        """Yield the events after a position, in batches as a subscriber with that interest receives them.

        The iteration never passes `frontier`, and ends when it is there and no large event is partly delivered. A
        caller that does not await in between can therefore continue with the subscriber's next batch. Without a
        subscriber, it ends at the member's frontier.

        Raises:
            EventsUnavailable: No member has the next event any more. The client keeps running.
            ConnectionError: No member could be reached for ten seconds.
        """
        return self._receiver.events(after, interest)

    async def commit_ts(self, position: int) -> int | None:
        """Return the commit timestamp of an event, or None if the journal has not reached that position.

        Raises:
            EventsUnavailable: No member has the events after that position any more.
            ConnectionError: No member could be reached for ten seconds.
        """
        # A member knows the timestamp of the event before its oldest, so it needs to have only the next position.
        found = await self._receiver.ask(
            position + 1, messages.COMMIT_TS, position, lambda found: found != messages.REMOVED
        )
        return None if found == messages.ABSENT else found

    def closed_now_us(self) -> int | None:
        """Return the timestamp up to which the subscriber is known to have every event, or None after a stop.

        It advances with each barrier and each status of the member.
        """
        return self.now_us() if self.lifetime.running else None

    # ---- transactions -----------------------------------------------------------------------------------------------

    async def submit(self, proposal: Proposal) -> Verdict:
        """Submit a transaction's proposal for commit, and wait for its verdict."""
        return await result_of(partial(self.propose, proposal))

    async def resolve(self, txid: int, *, fences: bool = True) -> TransactionStatus:
        """Return the outcome of a transaction. With `fences`, an undecided one can then no longer commit."""
        if txid in self._commits.undecided:  # A fence could abort a transaction whose verdict is on its way.
            return TransactionStatus.PENDING
        try:
            status, position = await self._receiver.ask(None, messages.RESOLVE, (txid, fences))
        except ConnectionError:
            return TransactionStatus.UNKNOWN

        # After COMMITTED, the caller must be able to read what the transaction wrote.
        return status if await self.reaches(position) else TransactionStatus.UNKNOWN

    # ---- strong reads -----------------------------------------------------------------------------------------------

    def barrier(self, callback: ReadCallback, *, accept: Accept | None = None) -> None:
        """Call `callback(None)` once the subscriber has every commit that may have been acknowledged before this call.

        The reads of one event loop iteration share a request, and so do those that arrive within a millisecond while
        another is in flight. The callback receives a refusal instead if no member confirms the read within a few
        seconds, or this node does not catch up within `BUSY_APPLY_SECONDS` more. It never runs within this call.

        Args:
            accept: Lets the barrier complete while commits are in flight (`journal.reads.in_flight`).
        """
        loop = self.lifetime.loop
        if len(self._reads) >= WAITERS_MAX:
            loop.call_soon(callback, Verdict(Outcome.OVERLOADED, reason=f"{WAITERS_MAX} reads are waiting"))
            return

        # The first read of a group schedules its request. The list itself identifies the group.
        if not self._reads:
            if self._barriers_count:
                loop.call_later(SPACING_SECONDS, self._start_barrier, self._reads)
            else:
                loop.call_soon(self._start_barrier, self._reads)
        self._reads.append((callback, accept))

    def await_position(self, position: int, callback: ReadCallback) -> None:
        """Do what `barrier` does, without a request, if all such commits are known to end at a later `position`."""
        deadline = self.lifetime.loop.time() + BUSY_APPLY_SECONDS
        self._receiver.wait(position, lambda is_reached: callback(None if is_reached else _BEHIND), deadline)

    def _serve_barrier(self, channel: Channel, _: int, reply: Reply) -> None:
        """Confirm the barrier of a receiver below like a read of this node: by a request that has yet to be sent."""
        self.barrier(lambda refusal: reply(Confirmed(refusal, self.frontier.position, self._receiver.closed_us)))

    def _start_barrier(self, reads: list[_Read]) -> None:
        """Send the request for a group of reads, to the relay or to the member."""
        # The end of an earlier barrier may have started this group before its timer.
        if reads is not self._reads or not reads:
            return

        # Reads that arrive from now on need a later request, because this one may miss commits that precede them.
        self._reads = []
        self._barriers_count += 1
        deadline = float("inf")  # until the first failure, because a busy member may take long to answer

        # A relay spares the member, but only the member knows the keys of the commits in flight.
        relay = self._links.relay
        member = None if relay is None else self._receiver.channel
        if relay is None or member is None or self._by_key(reads):
            self._ask_barrier(reads, deadline)
        else:
            done = partial(self._on_barrier, reads, deadline, member)
            self._receiver.relays.ask_barrier(relay, done, partial(self._ask_barrier, reads, deadline))

    def _by_key(self, reads: list[_Read]) -> bool:
        """Check whether some of the reads can wait by key, and commits stay in flight long enough for that to pay."""
        return self.status.has_holders and any(accept for _, accept in reads)

    def _ask_barrier(self, reads: list[_Read], deadline: float) -> None:
        """Ask the current member to confirm the reads. Having none counts as a failed attempt."""
        channel = self._receiver.channel
        done = partial(self._on_barrier, reads, deadline, channel)
        if channel is None:
            done(None)
            return

        # The numbers of entries in flight are those of one member, so a mirror serves only one channel.
        if self._by_key(reads):
            mirror = self._mirror
            if mirror is None or mirror.channel is not channel or mirror.is_lost:
                mirror = self._mirror = InFlightMirror(self, channel)
            channel.request(messages.BARRIER_BY_KEY, mirror.known, partial(done, mirror=mirror))
        else:
            channel.request(messages.BARRIER, 0, done)
        channel.flush()  # Statements are waiting, so the request does not wait for other messages.

    def _on_barrier(
        self,
        reads: list[_Read],
        deadline: float,
        channel: Channel | None,
        reply: Confirmed | None,
        mirror: InFlightMirror | None = None,
    ) -> None:
        """Handle the reply to a barrier: ask again, or release the reads once this node has the reply's position.

        `reply` is None if the request was lost. `deadline` ends the retries, in event loop time.
        """
        loop, links = self.lifetime.loop, self._links

        # A mirror that is lost lacks keys which the member takes to be known, so the reply is of no use.
        if reply is None or (mirror is not None and mirror.is_lost):
            reply = Confirmed(Verdict(Outcome.NOT_LEADER, reason=links.problems))
        refusal, position = reply.refusal, reply.position

        # A refusal is retried for as long as a failover takes. If no member has been ready for that long already, the
        # reads fail immediately.
        has_time = links.lost_ticks * TICK_SECONDS < LEADER_SECONDS_MAX and self.lifetime.running
        if refusal is not None and has_time and loop.time() < deadline:
            links.refresh()
            loop.call_later(RETRY_SECONDS, self._ask_barrier, reads, min(deadline, loop.time() + LEADER_SECONDS_MAX))
            return

        # This barrier has ended, so the reads that have collected meanwhile need not wait for their timer.
        last = None if mirror is None else mirror.take(reply)
        self._barriers_count -= 1
        self._start_barrier(self._reads)

        # The member has the commits, but this node's subscriber must have them too.
        if refusal is not None or self._receiver.expect(channel, position, reply.closed_us):
            self._release(reads, refusal, last)
        else:
            deadline = loop.time() + BUSY_APPLY_SECONDS
            self._receiver.wait(
                position, lambda is_reached: self._release(reads, None if is_reached else _BEHIND, last), deadline
            )

    def _release(self, reads: list[_Read], refusal: Verdict | None, last: Entry | None) -> None:
        """Answer the reads of one barrier. `last` is the last entry that is still in flight, if there is one."""
        for callback, accept in reads:
            # A reader that cannot wait by key waits for the entries themselves.
            if last is not None and refusal is None:
                if accept is None:
                    last.owner.wait(last, callback)
                    continue
                accept(last)

            # One session's failure must not keep the other reads waiting.
            try:
                callback(refusal)
            except Exception as error:
                self.lifetime.loop.call_exception_handler({"message": "a strong read failed", "exception": error})
