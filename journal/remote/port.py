"""The member's port: what a journal member offers to gateways and storage nodes, which are not Raft members.

    client ── proposals, fragments, barriers ──▶ port ──▶ replica
           ◀─ verdicts, positions, events ──────┘

The port holds nothing that a client depends on. Every request may be repeated, at this member or any other, so a client
can change members at any time (`journal.remote.client`). `journal.remote.messages` lists the requests, and
`journal.remote.feed_server` serves the events. A port without clients has no timer and is never called by the replica.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine

import msgspec

from journal.adjudication.conflict_keys import strengths_of
from journal.adjudication.key_hashes import KEY_HASHES
from journal.channel import Channel, Endpoint, Reply, encode
from journal.errors import CorruptData
from journal.event import Fragment, Outcome, Proposal, Verdict, decode_writes
from journal.frames import PeerReader, write_frame
from journal.raft.transport import Hello, Welcome
from journal.reads.barriers import ReadCallback
from journal.remote import messages
from journal.remote.feed_server import FeedServer
from journal.remote.in_flight import InFlightServer
from journal.remote.log_server import LogServer
from journal.remote.messages import Confirmed, Decided, Status
from journal.runtime.replica import Replica

CHANNELS_MAX = 2048
"""A member with this many open channels refuses further ones."""

TASKS_MAX = 1024
"""Limit on the status lookups and steps of large transactions that are in progress."""

STAGED_SECONDS_MAX = 2.0
"""How long one step of a large transaction waits for storage views to take the fragments before it."""

_PROBE_SECONDS = 0.4
_LAG_SECONDS_MAX = 5.0
"""A member that takes longer to confirm a read is not ready, so that its clients use another."""
_POLL_SECONDS = 0.002

_STAGED = Verdict(Outcome.COMMITTED)
_BUSY = Verdict(Outcome.OVERLOADED, reason="too many concurrent large transactions")
_LOST = Verdict(Outcome.NOT_LEADER, reason="the leader changed while the transaction was being sent")


class MemberPort:
    """Serves the clients of one started replica on its peer port. It ends with the replica."""

    def __init__(self, replica: Replica, endpoint: Endpoint) -> None:
        self._replica = replica
        self._endpoint = endpoint
        self._lifetime = replica.lifetime
        self._machine = replica.machine
        self._tasks_count = 0
        self._is_confirmed = False  # Whether the last probe showed that this member keeps up with the leader.
        self._probed_at = 0.0

        # Each of these registers its own requests with the endpoint.
        self.feed = FeedServer(replica, endpoint, self._ask_quorum)
        LogServer(replica, endpoint)
        InFlightServer(replica, endpoint, self._confirmed)
        endpoint.serve(messages.STATUS, self._on_status)
        endpoint.serve(messages.BARRIER, self._on_barrier)
        endpoint.serve(messages.PROPOSE, self._on_propose)
        endpoint.serve(messages.STAGE, self._on_stage)
        endpoint.serve(messages.ABANDON, lambda channel, txid, reply: replica.proposer.abandon(txid))
        endpoint.serve(messages.RESOLVE, self._on_resolve)
        replica.transport.on_channel = self._accept

    async def _accept(self, hello: Hello, reader: PeerReader, writer: asyncio.StreamWriter) -> None:
        """Accept a client's channel, or tell the client why not, so that it can report the reason."""
        endpoint = self._endpoint
        if len(endpoint.channels) < CHANNELS_MAX:
            await endpoint.accept(hello, reader, writer)
        elif not writer.is_closing():
            write_frame(writer, encode(Welcome(endpoint.name, endpoint.region, f"it has {CHANNELS_MAX} connections")))

    # ---- status and barriers ----------------------------------------------------------------------------------------

    def _ask_quorum(self, callback: ReadCallback, *, for_client: bool = False) -> None:
        """Call back once this member has every commit that has been acknowledged anywhere, or with a refusal."""
        if self._is_alone():
            callback(None)
        else:
            self._replica.reads.barrier(callback, for_client=for_client)

    def _is_alone(self) -> bool:
        """Check whether this is the only member. Its frontier is then always current, and barriers are not driven."""
        return self._lifetime.running and self._replica.membership.is_alone

    def _has_leader(self) -> bool:
        """Check whether this member can get a proposal ordered now, as far as it can tell without asking."""
        replica = self._replica
        consensus = replica.consensus
        if not self._lifetime.running or self._lifetime.draining or replica.applier.is_suspended:
            return False

        # A leader without its lease, or one that has been silent for an election timeout, may have been replaced.
        if consensus.is_leader:
            return consensus.has_lease
        return consensus.leader_name is not None and consensus.silence_seconds < consensus.timing.election_min

    def _on_status(self, channel: Channel, _: int, reply: Reply) -> None:
        """Reply with this member's status, and probe now and then whether it is still ready."""
        # A barrier shows whether this member keeps up with the leader. One that is made for clients also has new
        # entries announced to this member, and applied here, without delay.
        # A member that may have just become ready lets the reply wait for the probe, which saves the client a tick.
        waits = not self._is_confirmed and self._has_leader()
        now = self._lifetime.loop.time()

        def probed(refusal: Verdict | None) -> None:
            self._is_confirmed = refusal is None and self._lifetime.loop.time() - now < _LAG_SECONDS_MAX
            if waits:
                reply(self._status())

        self.feed.heard(channel)

        # All clients share the probes, so their number does not add to the leader's load.
        if waits or now - self._probed_at > _PROBE_SECONDS:
            self._probed_at = now
            self._ask_quorum(probed, for_client=bool(self.feed.receivers))
        if not waits:
            status = self._status()
            reply(status)
            self.feed.trees.announce(channel, self._endpoint.name, status)

    def _status(self) -> Status:
        replica = self._replica
        transport, settings = replica.transport, replica.settings
        return Status(
            self._is_confirmed and self._has_leader(),
            self._lifetime.draining,
            replica.leader_name,
            *replica.frontier,
            self._closed_us() if self.feed.receivers else 0,  # Asking for it keeps an idle member active.
            replica.events.first_position,
            [
                (each.peer, transport.region if each.name == replica.name else transport.region_of(each.name))
                for each in replica.membership.configuration.members
            ],
            settings.entry_bytes_max,
            settings.transaction_bytes_max,
            settings.bulk_keys_max,
            transport.member_formats(),
            replica.reads.has_holders,
            not replica.consensus.is_voter and transport.is_multi_region(),
            replica.space.disk_bytes,
            replica.space.pacing_bytes,
            replica.clock.confirmed_us(),
            replica.clock.expiry_us(),
            replica.clock.doubtful_periods(),
            transport.possible_sql_members(),
        )

    def _closed_us(self) -> int:
        return self._replica.reads.closed_now_us() or 0

    def _confirmed(self, refusal: Verdict | None) -> Confirmed:
        return Confirmed(refusal, self._machine.frontier.position, self._closed_us())

    def _on_barrier(self, channel: Channel, _: int, reply: Reply) -> None:
        self._ask_quorum(lambda refusal: reply(self._confirmed(refusal)), for_client=True)

    # ---- proposals --------------------------------------------------------------------------------------------------

    def _on_propose(self, channel: Channel, proposal: Proposal, reply: Reply) -> None:
        """Submit a client's proposal. The reply names the frontier, which the client must reach before it answers."""

        def answer(verdict: Verdict) -> None:
            reply(Decided(verdict, self._machine.frontier.position))

        # A large transaction first waits for the storage views, which takes a task.
        if not proposal.fragments:
            self._replica.propose(proposal, answer)
        elif not self._spawn(self._conclude(proposal, answer)):
            answer(_BUSY)

    def _on_resolve(self, channel: Channel, request: tuple[int, bool], reply: Reply) -> None:
        txid, fences = request

        async def resolve() -> None:
            reply((await self._replica.resolve(txid, fences=fences), self._machine.frontier.position))

        if not self._spawn(resolve()):
            reply(None)  # The client repeats the request.

    def _spawn(self, work: Coroutine[None, None, None]) -> bool:
        """Run `work` in the background, or return False if there is too much such work."""

        def ended(task: asyncio.Task[None]) -> None:
            self._tasks_count -= 1
            error = None if task.cancelled() else task.exception()
            if error is not None:
                self._lifetime.fail(error)  # Nothing awaits the task, so the error would be lost.

        if self._tasks_count >= TASKS_MAX or not self._lifetime.running:
            work.close()  # It will never be awaited.
            return False
        self._tasks_count += 1
        self._lifetime.spawn(work).add_done_callback(ended)
        return True

    # ---- large transactions -----------------------------------------------------------------------------------------

    def _on_stage(self, channel: Channel, fragments: list[Fragment], reply: Reply) -> None:
        """Check a client's fragments, and order them in the background. Invalid ones raise ValidationError."""
        # Every member would stop at a fragment in the log that it cannot read.
        try:
            for each in fragments:
                kinds = {kind for _, _, kind in decode_writes(each.packed)}
                kinds |= {kind for _, kind in each.relations if kind != KEY_HASHES}
                strengths_of(kinds | {kind for _, kind in each.locks})  # It raises for an unknown kind.
                if len(each.packed) > 2 * self._replica.settings.entry_bytes_max:
                    raise IndexError(f"it has {len(each.packed)} bytes")
            last = fragments[-1]
        except (CorruptData, IndexError) as error:
            raise msgspec.ValidationError(f"invalid fragment: {error}") from error

        async def stage() -> None:
            reply(Decided(await self._stage(fragments, last), 0))

        if not self._spawn(stage()):
            reply(Decided(_BUSY, 0))

    async def _stage(self, fragments: list[Fragment], last: Fragment) -> Verdict:
        """Order consecutive fragments of one transaction, and wait until this member has applied them."""
        replica, txid = self._replica, last.txid

        # The sender must not outrun the storage nodes, or they would have to fetch the rest during the commit.
        await self._until(lambda: self.feed.is_fetched(txid, fragments[0].number), STAGED_SECONDS_MAX)
        refusals: list[Verdict] = []
        route = replica.proposer.route()

        def is_applied(fragment: Fragment) -> bool:
            staged = self._machine.staging.get(txid)
            return staged is not None and staged.fragments_count > fragment.number

        # A repeated request may contain fragments that are already in the log.
        for fragment in fragments:
            if not refusals and not is_applied(fragment):
                fragment.sent_at = replica.proposer.now_us()  # expiry must not depend on the client's clock
                refusal = await replica.proposer.enqueue_fragment(fragment, refusals.append)
                if refusal is not None:
                    return refusal

        # Only applying the last fragment shows that all are in the log. After a change of route they may be lost, and
        # NOT_LEADER makes the client send them again.
        await self._until(
            lambda: is_applied(last) or bool(refusals) or route != replica.proposer.route(),
            replica.settings.unknown_after_seconds,
        )
        if is_applied(last):
            return _STAGED
        return refusals[0] if refusals else _LOST

    async def _conclude(self, proposal: Proposal, answer: Callable[[Verdict], None]) -> None:
        """Propose a large transaction once the storage views have its rows, so that its event does not delay others."""
        txid, count, replica = proposal.txid, proposal.fragments, self._replica
        await self._until(
            lambda: replica.proposer.has_staged(txid, count) and self.feed.is_fetched(txid, count), STAGED_SECONDS_MAX
        )
        replica.propose(proposal, answer)

    async def _until(self, condition: Callable[[], bool], seconds_max: float) -> None:
        """Poll until `condition` holds, the replica stops or the time is up. The caller goes on in each case."""
        for _ in range(int(seconds_max / _POLL_SECONDS)):
            if not self._lifetime.running or condition():
                return
            await asyncio.sleep(_POLL_SECONDS)
