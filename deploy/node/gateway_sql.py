"""A stateless gateway: SQL sessions that read from the storage nodes and commit through a member."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from pathlib import Path

from deploy.node.client import Client, write_behind
from deploy.node.journal_adapters import HistoryAdapter, JournalAdapter
from deploy.node.sql_part import Backend, SqlPart
from deploy.node.strong_reads import RemoteReads
from frontend.gateway.node_leases import NodeLease, gateways_in
from frontend.gateway.region import Region
from frontend.wire.codec.limits import WireLimits
from journal.configuration import Peer
from journal.proposals.transaction_ids import TRANSACTION_ID
from journal.remote.gateway_services import SQL_MEMBERS
from storage.ranges.gateway_view import GatewayView
from storage.view import Seed, StorageView

RELEASE_SECONDS_MAX = 2.0
"""How long a stopping gateway waits to return its node number. Otherwise the lease expires."""


class GatewayClient(Client):
    """The journal client of a stateless gateway, with its leased node number."""

    view: GatewayView
    lease: NodeLease

    def _open_view(self, path: Path, seed: Seed) -> StorageView:
        return GatewayView(path, seed, self.endpoint, cache_bytes=self.config.cache_bytes, later=write_behind)

    async def _follow(self) -> None:
        client, view, context = self.client, self.view, self.context
        client.subscribe(view.apply, view.frontier.position, commit_ts=view.frontier.commit_ts, rows=False)
        self.lease = NodeLease(view, client, context.environment.clock, self.address.name, self.address, self.config.region)
        await self.lease.acquire(partial(client.call, TRANSACTION_ID, 0, int))
        context.closing.push_async_callback(self._release)

    async def _release(self) -> None:
        if self.lifetime.running:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self.lease.release(), RELEASE_SECONDS_MAX)

    def run(self) -> None:
        """Do nothing more, because the SQL part maintains the view."""


class GatewaySql(SqlPart):
    """A gateway on a journal client and a `GatewayView`."""

    def __init__(self, part: GatewayClient, limits: WireLimits, *, has_tls: bool) -> None:
        config, client, view, lease = part.config, part.client, part.view, part.lease
        self._part = part
        clock, roster = client.environment.clock, partial(gateways_in, view, config.region)
        backend = Backend(
            view,
            JournalAdapter(client),
            HistoryAdapter(client),
            lease.ids,
            lease.number,
            RemoteReads(client),
            None,
            Region(part.address.name, part.endpoint, roster, clock.monotonic, clock.wall_us, lease.since_us),
        )
        super().__init__(part, backend, limits, has_tls=has_tls)
        self.gateway.region_locks.frontier.hurry = partial(client.barrier, lambda _: None)
        self.gateway.usage.is_multi_region = client.is_multi_region

    def _granting_leader(self) -> Peer | None:
        client = self._part.client
        leader = next((peer for peer, _ in client.status.members if peer.name == client.leader_name), None)
        return leader if leader is not None and not leader.witness else None

    def _keep_conflicts_since(self, snapshot: int) -> None:
        self._part.client.adjudicator.kept_since = snapshot

    def _keep_number(self) -> None:
        self._part.lease.maintain()

    async def _join_region(self) -> None:
        """Find the region's lock manager and the storage nodes."""
        members: dict[str, Peer] = {}
        with contextlib.suppress(ConnectionError):  # those members also connect to this gateway
            members = await self._part.client.call(SQL_MEMBERS, self.config.region, dict[str, Peer])
        await asyncio.gather(self.gateway.region.join(members), self._part.view.start(self.gateway.oldest_snapshot))
