"""The SQL part of a full node or a non-voting replica, whose sessions read the storage view of its own replica."""

from __future__ import annotations

import asyncio
from functools import partial

from deploy.server.node.journal_adapters import HistoryAdapter, JournalAdapter, with_archive
from deploy.server.node.member import Member
from deploy.server.node.sql_part import SqlPart
from frontend.evaluation.strong_reads import LocalReads
from frontend.services.backend import Backend
from frontend.services.node_leases import gateways_in, gateways_outside
from frontend.services.region import Region
from frontend.stream.tail import JournalTailer
from frontend.wire.codec.limits import WireLimits
from journal.configuration import Peer
from journal.proposals.transaction_ids import LEASED_NODES
from storage.cache.column_pages import ReadAhead

READ_AHEAD_SECONDS = 0.5


class MemberSql(SqlPart):
    """SQL sessions on the replica and the storage view of the same process."""

    def __init__(self, member: Member, limits: WireLimits, *, has_tls: bool) -> None:
        config, replica, view, clock = member.config, member.replica, member.view, member.context.environment.clock
        assert view is not None
        self._replica = replica
        self._ahead = ReadAhead(view.store)
        self._for_sql_nodes = member.sql_node_services
        ids = replica.transaction_ids
        backend = Backend(
            view=view,
            remote=None,
            journal=JournalAdapter(replica, retries=bool(config.node.members)),
            history=HistoryAdapter(
                replica.events, replica.reads.closed_now_us, replica.clock.doubtful_periods, replica.clock.ahead_us
            ),
            next_transaction_id=ids.next,
            several_ids=ids.several,
            node_id=config.node.node_id,
            reads=member.reads or LocalReads(),
            stream=JournalTailer(with_archive(replica.events, view, config), view, replica.applier.mark_active),
            region=Region(
                config.node.name, member.endpoint, self._roster, clock.monotonic, clock.wall_us, 0, self._distant_roster
            ),
            hurry=partial(replica.reads.barrier, lambda _: None),
            is_multi_region=replica.transport.is_multi_region if config.node.members else lambda: False,
            member_formats=replica.transport.member_formats if config.node.members else dict,
            possible_sql_members=replica.transport.possible_sql_members if config.node.members else list,
            begin_derivation=replica.begin_large,
            member_room_bytes=replica.space.least_room_bytes,
            fetch_ranges=member.fetch_ranges,
            leads=self.leads,
            in_background=member.lifetime.in_background,
            later=member.lifetime.later,
            monotonic=clock.monotonic,
        )
        super().__init__(member, backend, ids, limits, has_tls=has_tls)
        if config.node.members:
            self.cancel_elsewhere = replica.broadcast_note
            backend.region.is_congested = lambda: config.node.name in replica.slowness.members and not member.has_joined
        replica.on_note = self.registry.forwarded
        member.slot_retention = self.services.slot_retention
        member.committer = self.services.committer

    def _roster(self) -> dict[str, Peer]:
        if self._for_sql_nodes is None:
            return {}
        region = self.config.node.region
        return gateways_in(self.services.view, region) | self._for_sql_nodes.sql_members(region)

    def _distant_roster(self) -> dict[str, Peer]:
        if self._for_sql_nodes is None:
            return {}
        members = self._for_sql_nodes.distant_sql_members(includes_unknown=bool(self.context.hosted_as))
        return gateways_outside(self.services.view, self.config.node.region) | members

    def _granting_leader(self) -> Peer | None:
        return self._for_sql_nodes.granting_leader() if self._for_sql_nodes is not None else None

    def leads(self) -> bool:
        """Check whether this node is the journal's leader, or holds the job lease."""
        return self._replica.is_leader or super().leads()

    def is_in_charge(self) -> bool:
        """Check whether this node holds the leader lease or the job lease, so that no other node can be in charge."""
        if self._for_sql_nodes is None:
            return self._replica.reads.has_lease
        return self._for_sql_nodes.leads_alone or super().is_in_charge()

    def _clean_up_after_members(self) -> None:
        def is_removed(node_id: int) -> bool:
            return node_id not in LEASED_NODES and not self._replica.transport.may_be_member(node_id)

        if self._replica.is_leader:  # another member may have a removal in its log that will not be committed
            self.services.slots.disown_all(is_removed)
            self.services.presence.clear_all(is_removed)

    def _keep_conflicts_since(self, snapshot: int) -> None:
        self._replica.machine.adjudicator.kept_since = snapshot

    def run(self) -> None:
        """Start the background work of the SQL services, and reading ahead."""
        super().run()
        assert self.listener is not None
        self._replica.applier.on_answered = self.listener.flush
        asyncio.get_running_loop().call_later(READ_AHEAD_SECONDS, self._read_ahead)

    def _read_ahead(self) -> None:
        """Prefetch data that is likely to be read again, in small batches."""
        view, lifetime = self.services.view, self._replica.lifetime
        if not lifetime.running:
            return
        if self._ahead.step(view.snapshot):
            lifetime.in_background(self._read_ahead)
        else:
            lifetime.later(READ_AHEAD_SECONDS, self._read_ahead)
