"""What members do for SQL nodes besides the journal: first transaction ids, a roster, and the lease on cluster jobs.

**The job lease.** Index builds, automatic ANALYZE and webhooks run on one SQL node. A leader that serves SQL runs them
itself. Any other leader grants a lease of `JOB_LEASE_SECONDS` to the first node that asks, and renews it for as long as
that node keeps asking. It does so only while it holds the leader lease, and a new leader first waits until its
predecessor's grant has ended. The holder counts from when it *sent* its request. No two nodes are therefore in charge
simultaneously, provided that their monotonic clocks run at the same rate, and nothing is written to the journal.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable

from journal.channel import Channel, Endpoint, Reply
from journal.configuration import Peer
from journal.remote.messages import JOB_LEASE, SQL_MEMBERS, TRANSACTION_ID
from journal.runtime.replica import Replica

JOB_LEASE_SECONDS = 3.0
_ASK_SECONDS = 0.5

logger = logging.getLogger(__name__)


class SqlNodeServices:
    """One member's answers to these requests. The constructor registers them with `endpoint`."""

    def __init__(self, replica: Replica, endpoint: Endpoint) -> None:
        self._replica = replica
        self._monotonic = replica.environment.clock.monotonic
        self._term = -1
        self._holder: Channel | None = None
        self._held_until = 0.0
        endpoint.serve(TRANSACTION_ID, lambda channel, _, reply: reply(replica.transaction_ids.next()))
        endpoint.serve(SQL_MEMBERS, lambda channel, region, reply: reply(self.sql_members(region)))
        endpoint.serve(JOB_LEASE, self._on_job_lease)

    def sql_members(self, region: str) -> dict[str, Peer]:
        """Return the members, voting or not, that serve SQL in a region, by name. Some may be down."""
        transport = self._replica.transport
        peers = [
            peer
            for peer in transport.peers
            if transport.runs_sql_at(peer.name) and transport.region_of(peer.name) == region
        ]

        # This member is not among its own peers.
        own = transport.own_membership()
        if transport.runs_sql and transport.region == region and own is not None:
            peers.append(own.peer)
        return {peer.name: peer for peer in peers}

    def distant_sql_members(self, *, includes_unknown: bool = False) -> dict[str, Peer]:
        """Return the `sql_members` of all regions other than this member's.

        Args:
            includes_unknown: With several regions, add the full members that have not connected yet. A member that
                wakes may have a quorum with the witness first, and its locks must reach the others later.
        """
        transport = self._replica.transport
        serving = [peer for peer in transport.peers if transport.runs_sql_at(peer.name)]
        if includes_unknown and transport.is_multi_region():
            serving += [peer for peer in transport.peers if not (peer.witness or transport.region_of(peer.name))]
        return {peer.name: peer for peer in serving if transport.region_of(peer.name) != transport.region}

    def granting_leader(self) -> Peer | None:
        """Return the leader if it is another member that may grant the job lease, otherwise None."""
        return next((peer for peer in self._granting() if peer.name == self._replica.leader_name), None)

    def _granting(self) -> list[Peer]:
        """Return the peers that would grant job leases as leader: the full members that serve no SQL."""
        transport = self._replica.transport
        return [peer for peer in transport.peers if not (peer.witness or transport.runs_sql_at(peer.name))]

    @property
    def leads_alone(self) -> bool:
        """Check whether this member holds the leader lease, and no node can still hold a job lease."""
        return self._is_leading() and (self._monotonic() > self._held_until or not self._granting())

    def _is_leading(self) -> bool:
        """Check whether this member holds the leader lease. In a new term, also begin the wait for older grants."""
        replica = self._replica
        term = replica.consensus.raftCurrentTerm

        # The previous leader may have granted a lease just before its own ended, to a node that this one does not know.
        if replica.reads.has_lease and self._term != term:
            self._term, self._holder, self._held_until = term, None, self._monotonic() + JOB_LEASE_SECONDS
        return replica.reads.has_lease

    def _on_job_lease(self, channel: Channel, is_wanted: bool, reply: Reply) -> None:
        """Reply True for a grant, False if another node is in charge, and None if no node is."""
        now = self._monotonic()
        if not self._is_leading():
            reply(None)
        elif self._replica.transport.runs_sql:
            reply(False)  # This leader runs the jobs itself.
        elif channel is self._holder or now > self._held_until:
            self._holder, self._held_until = (channel, now + JOB_LEASE_SECONDS) if is_wanted else (None, 0.0)
            reply(True)
        else:
            # Without a holder, this leader is still waiting for its predecessor's grant to end.
            reply(None if self._holder is None else False)


class JobLease:
    """One SQL node's lease on the cluster-wide jobs.

    Args:
        leader: Returns the member to ask, or None if there is none or this node does not want the lease.

    Attributes:
        refused_since, refused_at: The first and the last time, on the monotonic clock, at which the leader has said
            that another node is in charge, without another answer in between. The first is infinity if there is none.
    """

    def __init__(self, endpoint: Endpoint, leader: Callable[[], Peer | None]) -> None:
        self.refused_since, self.refused_at = math.inf, 0.0
        self._endpoint = endpoint
        self._leader = leader
        self._monotonic = endpoint.environment.clock.monotonic
        self._held_until = -math.inf
        self._channel: Channel | None = None

    @property
    def is_held(self) -> bool:
        """Check whether this node is in charge, and no other can be."""
        return self._monotonic() < self._held_until

    async def run(self) -> None:
        """Ask for the lease and renew it until canceled, and then give it up."""
        try:
            while True:
                leader = self._leader()
                leader_name = None if leader is None else leader.name

                # A lease belongs to its channel, and cannot be renewed on another.
                if self._channel is not None and (self._channel.is_closed or self._channel.name != leader_name):
                    self._give_up()
                if leader is not None:
                    await self._ask(leader)
                await asyncio.sleep(_ASK_SECONDS)
        finally:
            self._give_up()

    async def _ask(self, leader: Peer) -> None:
        """Ask the leader once for the lease. A lease that is not renewed simply runs out."""
        was_held = self.is_held
        try:
            self._channel = self._channel or await self._endpoint.connect(leader)
            sent_at = self._monotonic()
            is_granted = await self._channel.call(JOB_LEASE, True)
        except OSError:  # also while no node can be in charge
            self.refused_since = math.inf
            return

        # The lease counts from the request, so it ends here before it ends at the leader.
        self.refused_at = sent_at
        if is_granted:
            self.refused_since = math.inf
            self._held_until = sent_at + JOB_LEASE_SECONDS
            if not was_held:
                logger.info("this node now runs the cluster-wide jobs")
        else:
            self.refused_since = min(self.refused_since, sent_at)

    def _give_up(self) -> None:
        """Stop using the lease, and only then return it, so that another node can have it without waiting."""
        channel, self._channel = self._channel, None
        self._held_until, self.refused_since = -math.inf, math.inf
        if channel is not None:
            channel.send(JOB_LEASE, False)
            channel.flush()
            channel.close()
