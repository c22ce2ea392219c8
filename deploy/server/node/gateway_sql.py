"""A stateless gateway: SQL sessions that read from the storage nodes and commit through a member."""

from __future__ import annotations

import asyncio
import contextlib
import time
from functools import partial
from pathlib import Path

from deploy.server.monitoring.status import NodeStatus
from deploy.server.node.client import Client, write_behind
from deploy.server.node.journal_adapters import HistoryAdapter, JournalAdapter, with_archive
from deploy.server.node.secondary_messages import SharedMemory
from deploy.server.node.secondary_tables import one_range
from deploy.server.node.sql_part import SqlPart
from deploy.server.node.strong_reads import RemoteReads, SecondaryProcessReads
from frontend.services.backend import Backend
from frontend.services.node_leases import NodeLease, gateways_in, gateways_outside
from frontend.services.region import Region
from frontend.stream.tail import JournalTailer
from frontend.wire.codec.limits import WireLimits
from journal.configuration import Peer
from journal.remote.messages import SQL_MEMBERS, TRANSACTION_ID
from journal.remote.shares import EVERYTHING, KEYS
from storage.direct.refresh import POLL_SECONDS, FileRefresher
from storage.direct.store import DirectStore
from storage.optimizations import ENABLED
from storage.ranges.gateway_view import GatewayView
from storage.ranges.remote_log import RemoteEventLog
from storage.ranges.remote_store import RemoteStore
from storage.view import Seed, StorageView

RELEASE_SECONDS_MAX = 2.0
"""How long a stopping gateway waits to return its node number. Otherwise the lease expires."""
_POLL_SECONDS = 0.005


class GatewayClient(Client):
    """The journal client of a stateless gateway, with its leased node number."""

    remote: GatewayView
    lease: NodeLease
    log: RemoteEventLog

    def _open_view(self, path: Path, seed: Seed) -> StorageView:
        cache_bytes, timeout_seconds = self.config.limits.cache_bytes, self.config.ranges.storage_timeout_seconds
        tables = self.context.tables
        self.remote = GatewayView(
            path,
            seed,
            self.endpoint,
            cache_bytes=cache_bytes,
            timeout_seconds=timeout_seconds,
            later=write_behind,
            new_store=DirectStore if tables is not None and ENABLED.direct_reads else RemoteStore,
        )
        if tables is not None:
            self.remote.router.pin(one_range(tables.owner, self.config.node.region))
        self.context.closing.callback(self.remote.close)
        return self.remote.view

    async def _follow(self) -> None:
        client, view, context = self.client, self.view, self.context
        position, commit_ts, _ = view.frontier
        address = self.address if ENABLED.feed_relays and context.tables is None else None  # or its member is near
        client.want(KEYS if ENABLED.feed_shares and not isinstance(view.store, DirectStore) else EVERYTHING)
        client.subscribe(self.remote.apply, position, commit_ts=commit_ts, rows=False, address=address)
        self.log = RemoteEventLog(client)
        self.lease = NodeLease(
            view, client, context.environment.clock, self.name, self.address, self.config.node.region
        )
        if context.hosted_as:  # it has the lock of its predecessor, which went to sleep without a quorum or was killed
            await self.revoke_leases(self.name.__eq__)
        await self.lease.acquire(partial(client.call, TRANSACTION_ID, 0))
        context.closing.push_async_callback(self._release)
        await self.log.start()

    async def _release(self) -> None:
        if self.lifetime.running and self.has_quorum_at_stop:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self.lease.release(), RELEASE_SECONDS_MAX)

    def run(self) -> None:
        """Start maintaining the system view, and following the files of the member on this host."""
        self.maintain_view(self.view)
        if isinstance(store := self.view.store, DirectStore) and (tables := self.context.tables):
            self.context.spawn(FileRefresher(store, tables.view_path, self.config.limits.cache_bytes).run())
            self._read_ahead(store)

    def _read_ahead(self, store: DirectStore) -> None:
        if store.read_ahead():
            self.lifetime.in_background(partial(self._read_ahead, store))
        else:
            self.lifetime.later(POLL_SECONDS, partial(self._read_ahead, store))

    def has_unerased_files(self, before_us: int) -> bool:
        """Check whether this process may still read files of its member that have history from before a time."""
        store = self.view.store
        return isinstance(store, DirectStore) and store.erased_us < before_us


class GatewaySql(SqlPart):
    """A gateway on a journal client and a `GatewayView`."""

    def __init__(self, part: GatewayClient, limits: WireLimits, *, has_tls: bool) -> None:
        config, client, view, lease = part.config, part.client, part.view, part.lease
        self._part = part
        part.remote.disk_room.pacing_bytes = lambda: client.status.pacing_bytes
        clock, roster = client.environment.clock, partial(gateways_in, view, config.node.region)
        distant = partial(gateways_outside, view, config.node.region)
        reads, secondary = RemoteReads(client), part.context.secondary
        if secondary is not None and secondary.socket_directory is not None and ENABLED.shared_position:
            reads = SecondaryProcessReads(client, view, SharedMemory(secondary.shared_file).position)
        backend = Backend(
            view=view,
            remote=part.remote,
            journal=JournalAdapter(client),
            history=HistoryAdapter(part.log, client.closed_now_us, client.doubtful_periods, client.clock.ahead_us),
            next_transaction_id=lease.ids.next,
            several_ids=lease.ids.several,
            node_id=lease.number,
            reads=reads,
            stream=JournalTailer(with_archive(part.log, view, config), view),
            region=Region(part.name, part.endpoint, roster, clock.monotonic, clock.wall_us, lease.since_us, distant),
            hurry=partial(client.barrier, lambda _: None),
            is_multi_region=client.is_multi_region,
            member_formats=client.member_formats,
            possible_sql_members=lambda: client.status.possible_sql_members,
            begin_derivation=lambda txid, snapshot: None,  # only a member has the rows
            member_room_bytes=lambda: client.status.room_bytes,
            fetch_ranges=part.fetch_ranges,
            leads=self.leads,
            in_background=part.lifetime.in_background,
            later=part.lifetime.later,
            monotonic=clock.monotonic,
        )
        super().__init__(part, backend, lease.ids, limits, has_tls=has_tls)

    @property
    def waiting_for(self) -> str:
        """Return what this gateway lacks to read tables, or "".

        A gateway that can read some ranges stays ready. All others would lack the same ranges, so a load balancer would
        be left with none.
        """
        router = self._part.remote.router
        if not router.range_map.nodes:
            return 'the first storage node; start a node with roles = ["storage"]'
        if router.unreadable_count == len(router.range_map.ranges):
            return "a storage node that serves a range and can be reached"
        return ""

    def describe(self, status: NodeStatus) -> None:
        """Fill in the fields of the status that concern sessions and their reads."""
        super().describe(status)
        status.ranges_unreadable = self._part.remote.router.unreadable_count

    def _granting_leader(self) -> Peer | None:
        client = self._part.client
        leader = next((peer for peer, _ in client.status.members if peer.name == client.leader_name), None)
        return leader if leader is not None and not leader.witness else None

    def _keep_conflicts_since(self, snapshot: int) -> None:
        self._part.client.adjudicator.kept_since = snapshot

    def _keep_number(self) -> None:
        self._part.lease.maintain()

    async def _join_region(self) -> None:
        """Find the other SQL nodes, and wait up to `join_seconds` for the storage nodes."""
        members: dict[str, Peer] = {}
        distant: dict[str, Peer] = {}
        with contextlib.suppress(ConnectionError):  # those members also connect to this gateway
            members = await self._part.client.call(SQL_MEMBERS, self.config.node.region)
            for region in {region for _, region in self._part.client.status.members} - {"", self.config.node.region}:
                distant |= await self._part.client.call(SQL_MEMBERS, region)
        await asyncio.gather(self.services.region.join(members, distant), self._find_storage())
        await self._part.remote.start(self.services.oldest_snapshot)

    async def resume(self) -> None:
        """Prepare for statements after the cluster has slept. Raise LeaseLost if the node number has been revoked."""
        lease, deadline = self._part.lease, time.monotonic() + self.config.consensus.join_seconds
        lease.maintain()
        while lease.is_renewing and time.monotonic() < deadline:  # other gateways ignore one with an expired lease
            await asyncio.sleep(10 * _POLL_SECONDS)
            lease.maintain()
        await asyncio.gather(self.services.region.join(), self._find_storage())

    async def _find_storage(self) -> None:
        router, deadline = self._part.remote.router, time.monotonic() + self.config.consensus.join_seconds
        while self.waiting_for and time.monotonic() < deadline:
            for link in router.links.values():  # the view does this only once a second
                router.connect(link)
            await asyncio.sleep(_POLL_SECONDS)
