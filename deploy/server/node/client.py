"""The journal part of a gateway or a storage node: a client of the members' ports, and a temporary system view."""

from __future__ import annotations

import asyncio
import contextlib
import time
from abc import abstractmethod
from collections.abc import Callable
from pathlib import Path

from deploy.server.data.view_consumer import WRITE_BEHIND_SECONDS
from deploy.server.monitoring.status import NodeStatus
from deploy.server.node.context import naming
from deploy.server.node.journal_part import CLUSTER_STATUS, JournalPart
from frontend.stream.retention import ask_needed_us
from journal.channel import Endpoint, Kind, Result
from journal.configuration import Peer
from journal.errors import BorealError
from journal.event import Proposal, Verdict, Write
from journal.raft.listener import PeerListener
from journal.remote.client import JournalClient
from journal.remote.messages import TRANSACTION_ID
from journal.runtime.report import ClusterStatus
from journal.trusted_time import TrustedClock
from storage.ranges.read_requests import OVERVIEW
from storage.ranges.reports import Overview
from storage.ranges.system_view import fetch_system_keys
from storage.view import Seed, StorageView

SYSTEM_NAME = "system"
CONNECT_SECONDS_MAX = 60.0
"""How long a starting node waits for a member with a quorum. Without one it cannot even authenticate a client."""
_RETRY_SECONDS = 0.1


class NoMember(BorealError):
    """No member with a quorum has answered a starting gateway or storage node."""

    sqlstate = "57P03"
    next_step = "Check the cluster's members and their hosts with `boreal status CLUSTER`."


class Client(JournalPart):
    """A journal client and the system view that follows it.

    Attributes:
        address: Where other nodes reach this one.
    """

    endpoint: Endpoint
    view: StorageView
    client: JournalClient
    address: Peer

    async def start(self) -> str:
        """Connect to the members, fetch the system keys, and follow the journal from there.

        Raises:
            NoMember: No member with a quorum answered within `CONNECT_SECONDS_MAX`.
        """
        node, context, began = self.config.node, self.context, time.perf_counter()
        self.endpoint = context.open_endpoint()
        host, port = node.peer_address
        with naming("peer_port", port):
            listening = await self.endpoint.listen(host, port)
        if not port and isinstance(listening, PeerListener):
            port = listening.sockets[0].getsockname()[1]
        self.address = Peer(node.name, host, port)
        members = node.peers if context.secondary is None else context.secondary.members
        nearest = node.name if context.tables is None else context.tables.owner.name
        client = self.client = JournalClient(self.endpoint, members, predicts=node.runs_sql, nearest=nearest)
        self.lifetime = client.lifetime
        try:
            await client.start(CONNECT_SECONDS_MAX)
            context.closing.push_async_callback(client.stop)
            connected = time.perf_counter()
            seed = await self._fetch_system_keys()
        except ConnectionError as error:
            raise NoMember(str(error)) from error
        self.view = self._open_view(context.directory / SYSTEM_NAME, seed)
        context.closing.push_async_callback(client.stop)  # before the view is closed, which it writes to
        await self._follow()
        self.probe_with(client.barrier)
        return f"connected in {connected - began:.2f} s, views opened in {time.perf_counter() - connected:.2f} s"

    async def _fetch_system_keys(self) -> Seed:
        deadline = time.monotonic() + CONNECT_SECONDS_MAX
        while True:
            try:
                return await fetch_system_keys(self.client.call)
            except ConnectionError:  # for example, the member is restarting
                if time.monotonic() > deadline:
                    raise
                await asyncio.sleep(_RETRY_SECONDS)

    @abstractmethod
    def _open_view(self, path: Path, seed: Seed) -> StorageView:
        """Create the system view, and have it closed with the node."""

    @abstractmethod
    async def _follow(self) -> None:
        """Subscribe the node's views to the journal."""

    async def needed_us(self) -> int:
        """Return the commit timestamp (µs) from which replication slots need old row versions."""
        return await ask_needed_us(self.client.call)

    async def commit(self, writes: list[Write]) -> Verdict:
        """Commit writes to system keys, as of this node's frontier. Raises ConnectionError."""
        txid = await self.client.call(TRANSACTION_ID, 0)
        return await self.client.submit(Proposal(txid, self.view.snapshot, writes))

    async def horizon(self) -> int:
        """Return the commit timestamp (µs) from which the view must keep history, or 0 to keep all."""
        retention_us = self.context.retention_us
        return min(self.client.expiry_us() - retention_us, await self.needed_us()) if retention_us else 0

    @property
    def clock(self) -> TrustedClock:
        """Return the clock that follows the member's."""
        return self.client.clock

    @property
    def position(self) -> int:
        """Return the position of the last event that this node has received."""
        return self.client.frontier.position

    @property
    def leader_name(self) -> str | None:
        """Return the leader's name, or None if no leader is known."""
        return self.client.leader_name

    @property
    def lag_seconds(self) -> float:
        """Return the age of the latest instant up to which this node is known to have every commit."""
        return max(self.clock.trusted_us() - self.client.now_us(), 0) / 1e6

    async def fetch_ranges(self) -> Overview | None:
        """Return the key ranges and the state of the storage nodes, or None if no member answers."""
        return await self._ask_member(OVERVIEW)

    async def fetch_cluster(self) -> ClusterStatus | None:
        """Return the state of all members, or None if no member answers."""
        return await self._ask_member(CLUSTER_STATUS)

    async def _ask_member(self, kind: Kind[int, Result]) -> Result | None:
        channel = self.client.channel
        if channel is not None and self.client.has_quorum:
            with contextlib.suppress(ConnectionError):
                return await channel.call(kind, 0)
        return None

    def describe(self, status: NodeStatus) -> None:
        """Fill in the member that this node uses, and what it is waiting for."""
        channel, readiness = self.client.channel, self.readiness
        status.member, status.leader_name = channel.name if channel is not None else "", self.leader_name or ""
        if readiness is not None and not readiness.has_majority:
            status.waiting_for = f"the members: {readiness.reason or 'no answer'}"


def write_behind(work: Callable[[], None]) -> None:
    """Schedule a storage view's deferred write."""
    asyncio.get_running_loop().call_later(WRITE_BEHIND_SECONDS, work)
