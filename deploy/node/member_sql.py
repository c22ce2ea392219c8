"""The SQL part of a full node or a follower, whose gateway reads the storage view of its own replica."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING

from deploy.config import Config
from deploy.node.journal_adapters import HistoryAdapter, JournalAdapter
from deploy.node.strong_reads import ReplicaReads
from frontend.evaluation.strong_reads import LocalReads, StrongReads
from frontend.gateway.node_leases import gateways_in
from frontend.gateway.region import Region
from frontend.stream.retention import SlotRetention
from frontend.stream.tail import JournalTailer
from frontend.wire.codec.limits import WireLimits
from journal.configuration import Peer
from journal.environment import Environment
from journal.runtime.replica import Replica

if TYPE_CHECKING:
    pass

from deploy.node.member import READ_SECONDS_MAX, Member
from deploy.node.sql_part import Backend, SqlPart

COLLECT_SECONDS = 5.0
COLLECT_KEYS = 500
ARCHIVE_INTERVAL_SECONDS = 0.5
ARCHIVE_AFTER_US = 1_000_000
"""Minimum age before a superseded version is archived. Change streams that keep up read recently superseded ones."""


class MemberSql(SqlPart):
    """A gateway on the replica and the storage view of the same process. It also maintains that view."""

    def __init__(self, member: Member, limits: WireLimits, *, has_tls: bool) -> None:
        config, replica, view, clock = member.config, member.replica, member.view, member.context.environment.clock
        assert view is not None
        self._replica = replica
        self._services = member.gateway_services
        region = Region(config.name, member.endpoint, self._roster, clock.monotonic, clock.wall_us)
        backend = Backend(
            view,
            JournalAdapter(replica, retries=bool(config.members)),
            HistoryAdapter(replica.events, replica.reads.closed_now_us),
            replica.transaction_ids,
            config.node_id,
            _reads(config, replica, member.context.environment) if config.members else LocalReads(),
            JournalTailer(replica.events, view, replica.applier.mark_active),
            region,
        )
        super().__init__(member, backend, limits, has_tls=has_tls)
        gateway = self.gateway
        gateway.region_locks.frontier.hurry = partial(replica.reads.barrier, lambda _: None)
        if config.members:
            gateway.usage.is_multi_region = replica.transport.is_multi_region
            self.cancel_elsewhere = replica.broadcast_note
        replica.on_note = self.registry.forwarded
        gateway.slot_retention = self._slot_retention = SlotRetention(
            gateway.slots, replica.events, bytes_max=config.slot_bytes_max, retention_us=self.context.retention_us
        )
        member.slots_lsn = self._slots_lsn

    def _roster(self) -> dict[str, Peer]:
        if self._services is None:
            return {}
        return gateways_in(self.gateway.view, self.config.region) | self._services.sql_members(self.config.region)

    def _granting_leader(self) -> Peer | None:
        return self._services.granting_leader() if self._services is not None else None

    def leads(self) -> bool:
        """Check whether this node is the journal's leader, or holds the job lease."""
        return self._replica.is_leader or super().leads()

    def is_in_charge(self) -> bool:
        """Check whether this node holds the leader lease or the job lease, so that no other node can be in charge."""
        if self._services is None:
            return self._replica.reads.has_lease
        return self._services.leads_alone or super().is_in_charge()

    def _keep_conflicts_since(self, snapshot: int) -> None:
        self._replica.machine.adjudicator.kept_since = snapshot

    def _slots_lsn(self) -> int | None:
        needed = self._slot_retention.needed()
        return needed.lsn if needed is not None else None

    def run(self) -> None:
        """Start the background work of the gateway and of the storage view."""
        super().run()
        assert self.listener is not None
        self._replica.applier.on_answered = self.listener.flush
        self.context.spawn(self._collect_garbage())
        asyncio.get_running_loop().call_later(ARCHIVE_INTERVAL_SECONDS, self._archive_versions)
        asyncio.get_running_loop().call_later(ARCHIVE_INTERVAL_SECONDS, self._read_ahead)

    async def _collect_garbage(self) -> None:
        """Remove, in small batches, superseded versions that are past retention and not needed by a slot."""
        view, gateway, retention_us = self.gateway.view, self.gateway, self.context.retention_us
        while retention_us:
            await asyncio.sleep(COLLECT_SECONDS)
            now_us = self._replica.clock.last_us
            self._slot_retention.invalidate_lagging(now_us)
            needed = self._slot_retention.needed()
            horizon = now_us - retention_us if needed is None else min(now_us - retention_us, needed.commit_ts)
            # Recheck the oldest snapshot before each batch: an AS OF read may have started since the previous one.
            while horizon > 0 and view.collect(min(horizon, gateway.oldest_snapshot()), COLLECT_KEYS):  # noqa: ASYNC110 - a pause between slices
                await asyncio.sleep(0.01)

    def _archive_versions(self) -> None:
        """Move superseded versions that no open snapshot reads to the version archive, in small batches."""
        view, gateway, lifetime = self.gateway.view, self.gateway, self._replica.lifetime
        if not lifetime.running:
            return
        before_us = self._replica.environment.clock.wall_us() - ARCHIVE_AFTER_US
        # A snapshot does not read what its own commit has superseded. An idle node thus archives its last commit too.
        if view.archive(min(before_us, gateway.oldest_snapshot() + 1)):
            lifetime.in_background(self._archive_versions)
        else:
            lifetime.later(ARCHIVE_INTERVAL_SECONDS, self._archive_versions)

    def _read_ahead(self) -> None:
        """Prefetch data that is likely to be read again, in small batches."""
        view, lifetime = self.gateway.view, self._replica.lifetime
        if not lifetime.running:
            return
        if view.read_ahead():
            lifetime.in_background(self._read_ahead)
        else:
            lifetime.later(ARCHIVE_INTERVAL_SECONDS, self._read_ahead)


def _reads(config: Config, replica: Replica, environment: Environment) -> StrongReads:
    return ReplicaReads(
        replica.reads,
        environment.clock,
        preference=config.read_path,
        error_us=config.clock_error_us if config.clock_error_us >= 0 else None,
        fast_commit=config.fast_commit,
        timeout_seconds=READ_SECONDS_MAX,
    )
