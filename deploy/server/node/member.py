"""The journal part of a member: its replica, its view, journal retention, and what it offers to other nodes.

| kind of member          | view        | serves gateways and storage nodes |
| ----------------------- | ----------- | --------------------------------- |
| single node             | all keys    | only its own secondary processes              |
| full node, non-voting   | all keys    | yes                               |
| member without tables   | system keys | yes                               |
| witness                 | none        | no                                |
"""

from __future__ import annotations

import asyncio
import logging
import time
from contextlib import closing
from dataclasses import replace
from functools import cached_property, partial
from os.path import abspath
from pathlib import Path
from typing import TYPE_CHECKING

from deploy.server.admin.api import RangeLocation, RangeLocations
from deploy.server.backup import status_file
from deploy.server.config import MOVE_GUIDE, Config, ConfigError
from deploy.server.data import scrub
from deploy.server.data.disk_space import DiskSpace
from deploy.server.data.erasure import ERASED_NAME
from deploy.server.data.retention import Limits, Retention
from deploy.server.data.space_recovery import SpaceRecovery
from deploy.server.data.table_scrub import MemberTables
from deploy.server.data.view_consumer import BASE_NAME, ViewConsumer, archive_of, archive_source, install_received_base
from deploy.server.data.view_rebuild import Source, require_journal
from deploy.server.data.wrong_times import record_wrong_times
from deploy.server.monitoring.diagnostics import DISK_SPACE, UNLIMITED_JOURNAL, fills_disk
from deploy.server.monitoring.status import NodeStatus, utc_text
from deploy.server.node.context import HOUR_US, naming
from deploy.server.node.journal_part import CLUSTER_STATUS, JournalPart
from deploy.server.node.memory import window_keys_max, write_buffer_bytes
from deploy.server.node.strong_reads import ReplicaReads
from frontend.stream.retention import SlotRetention, member_slots
from journal.callbacks import result_of
from journal.configuration import Peer
from journal.environment import Disk
from journal.errors import CorruptData, HistoryDiffers
from journal.event import Proposal, Verdict, Write
from journal.raft.identity import known_peers
from journal.remote.sql_node_services import SqlNodeServices
from journal.runtime.replica import Replica, ReplicaSettings
from journal.trusted_time import ClockReport, TrustedClock
from storage.disk_room import DiskRoom
from storage.encoding.bounds import ALL_KEYS, SYSTEM_KEYS, Bounds
from storage.ranges.range_map import RangeMap
from storage.ranges.read_requests import OVERVIEW
from storage.ranges.reports import Overview
from storage.view import Frontier, StorageView

if TYPE_CHECKING:
    from deploy.server.node.archive_reader import ArchiveReader
    from frontend.services.committer import Committer
    from journal.channel import Endpoint
    from journal.log.event_log import EventLog

logger = logging.getLogger(__name__)

LOANS_NAME = "loans"
SPACE_CHECK_SECONDS = 0.25
AHEAD_SECONDS_MAX = 5.0
"""How long the storage view may stay ahead of a journal that a quorum has confirmed, and that does not advance."""
_POLL_SECONDS = 0.1
READ_SECONDS_MAX = 0.9
"""Timeout for a quorum to confirm a strong read. A node that is only busy waits longer."""


class Member(JournalPart):
    """A journal replica with its view.

    Attributes:
        reads: Confirms strong reads. None on a witness and on a single node.
        slot_retention: What replication slots need. None on a witness. The SQL part sets it, if there is one.
        committer: That of the SQL part, if there is one.
    """

    replica: Replica
    retention: Retention
    sql_node_services: SqlNodeServices | None = None
    reads: ReplicaReads | None = None
    slot_retention: SlotRetention | None = None
    committer: Committer | None = None

    async def start(self) -> str:
        """Open the view and the replica, and replay the events that the view lacks."""
        config, context, closing = self.config, self.context, self.context.closing
        began = time.perf_counter()
        if not config.node.members:
            _refuse_member_directory(context.environment.disk, context.directory)
        # An empty member is stopped by its peers. A single node would start as an empty database.
        records = () if config.node.members else (status_file.FILE, scrub.FILE)
        require_journal(context.environment.disk, context.directory, records)
        install_received_base(context.environment.disk, context.directory, has_tables=config.node.has_all_tables)
        following: ViewConsumer | None = None
        if not config.node.is_witness:
            memtable_bytes = write_buffer_bytes(config.limits)
            following = ViewConsumer(
                context.directory,
                config.limits.cache_bytes,
                has_tables=config.node.has_all_tables,
                write_buffer_bytes=context.disk.fitted(4 * memtable_bytes) // 4,  # a compaction rewrites many
            )
            closing.callback(following.close)
        replica = self.replica = Replica(
            context.environment,
            replace(
                replica_settings(config, context.disk), stopped_at=context.stopped_at, applied_by=context.applied_by
            ),
            address=config.node.peer_address,
            peers=config.node.peers,
            server_tls=context.peer_tls[0],
            client_tls=context.peer_tls[1],
        )
        if context.disk.reserve_bytes:
            replica.space.measure, replica.space.reserve_bytes = context.disk.measure, context.disk.reserve_bytes
        if config.archive.archive:
            replica.archived_events = self._archived_events
        self.lifetime = replica.lifetime
        view_opened = time.perf_counter()
        with naming("peer_port", config.node.peer_address[1]):
            await replica.start(awaits_subscriber=following is not None)
        journal_opened = time.perf_counter()
        closing.push_async_callback(replica.stop)
        replica.check_space()
        context.spawn(self._check_space())
        replayed = 0
        if following is not None:
            replayed = await following.follow(replica, is_member=bool(config.node.members), remote=self._sources)
            self.view = following.view
            replica.proposer.is_view_flushing = self.view.is_flushing_published
        if not config.node.members:  # their sessions are gone, and on a quiet node they would never expire
            for staged in [*replica.machine.staging.transactions()]:
                replica.proposer.abandon(staged.txid)
        view_current = time.perf_counter()
        self.retention = self._retention()
        self.retention.archive = context.archiver
        if context.retention_us:
            self.retention.disk, self.retention.give_up_slots = context.disk, self._give_up_slots
        if self.view is not None:
            replica.feeds.server.base = self.retention
            self.retention.recovery = SpaceRecovery(context.disk, self.view, context.directory / BASE_NAME)
        context.scrubber.add("journal", partial(replica.repair.scrub, context.scrubber.on_loop))
        context.scrubber.watch("journal", lambda: replica.repair.problems)
        if following is not None:
            self._scrub_tables(following)
        context.disk.unwritten_bytes = partial(self._view_property, "rocksdb.cur-size-all-mem-tables")
        if not context.hosted_as:  # `boreal serve` has one reserve file for all its clusters
            running = ("rocksdb.num-running-flushes", "rocksdb.num-running-compactions")
            context.disk.is_rewriting = lambda: any(map(self._view_property, running))
            context.disk.data_bytes = lambda: self._event_bytes + self._view_property("rocksdb.live-sst-files-size")
        if config.node.members:
            context.spawn(self._hasten_elections())
            self.probe_with(partial(replica.reads.barrier, for_client=False))
            if self.view is not None:
                self._serve_other_nodes(self.view)
        elif config.node.processes > 1 and self.view is not None:
            endpoint = self._serve_clients(self.view)
            endpoint.serve(OVERVIEW, lambda channel, _, reply: reply(Overview()))
            with naming("data_directory", config.node.data_directory):
                await endpoint.listen(*config.node.peer_address)
        return (
            f"storage view opened in {view_opened - began:.2f} s, journal in {journal_opened - view_opened:.2f} s, "
            f"{replayed} events replayed in {view_current - journal_opened:.2f} s"
        )

    def _scrub_tables(self, following: ViewConsumer) -> None:
        context, scrubber = self.context, self.context.scrubber
        tables = MemberTables(scrubber, following.view, self.retention, following.rebuilder, context.disk, context.fail)
        scrubber.add("tables", tables.read)
        self.retention.suspect_base = partial(scrubber.request, ["tables"])
        self.replica.repair.on_lost = self.retention.suspect_base
        if following.was_rebuilt:  # the base snapshot is on the same disk
            self.retention.suspect_base()

    @cached_property
    def _archive_reader(self) -> ArchiveReader:
        from deploy.server.node.archive_reader import ArchiveReader  # a node starts sooner without it

        return ArchiveReader(self.config)

    async def _archived_events(self, position: int) -> EventLog | None:
        return await self._archive_reader.fetch_events("position", position)

    def _sources(self) -> list[Source]:
        """Return the archive and the other members, from which a storage view can be rebuilt."""
        directory, replica = self.context.directory, self.replica
        bounds = ALL_KEYS if self.config.node.has_all_tables else SYSTEM_KEYS
        addresses = dict.fromkeys(filter(None, [archive_of(directory), self.config.archive.archive]))
        peers = [peer for peer in replica.transport.peers if not peer.witness]
        return [
            *(archive_source(directory, address, bounds, replica.events, _fetch_base) for address in addresses),
            *(Source(f"member {peer.name}", partial(self._fetch_view, peer, bounds)) for peer in peers),
        ]

    async def _fetch_view(self, peer: Peer, bounds: Bounds, path: Path) -> None:
        """Copy the storage view of a member, which gets `join_seconds` to start. Raises like `fetch_range`."""
        from storage.ranges.transfer import RangeUnavailable, fetch_range

        endpoint = self.endpoint or self.context.open_endpoint()
        deadline = time.monotonic() + self.config.consensus.join_seconds
        while not path.exists():
            try:
                with closing(await endpoint.connect(peer)) as channel:
                    await fetch_range(channel, bounds, path)
            except ConnectionError, TimeoutError, RangeUnavailable:
                if time.monotonic() > deadline:
                    raise
                await asyncio.sleep(5 * _POLL_SECONDS)
        (self.context.directory / ERASED_NAME).unlink(missing_ok=True)  # the other member may not have finished

    async def join(self) -> None:
        """Wait like any node. Raise HistoryDiffers if the storage view has transactions that the cluster lacks."""
        await super().join()
        view, position, since = self.view, self.position, time.monotonic()
        while view is not None and view.frontier.position > self.position and self.has_joined:
            if self.position != position or self.replica.machine.is_publishing:
                position, since = self.position, time.monotonic()
            elif time.monotonic() - since > AHEAD_SECONDS_MAX:
                raise HistoryDiffers(
                    f"{view.path} has the transactions up to position {view.frontier.position}, but the cluster's "
                    f"journal ends at {position}"
                )
            await asyncio.sleep(_POLL_SECONDS)

    def _serve_clients(self, view: StorageView) -> Endpoint:
        """Answer the requests that a gateway needs in order to start, to follow the journal and to commit."""
        from journal.remote.port import MemberPort  # a node that is alone needs neither
        from storage.ranges.system_view import serve_system_keys

        replica = self.replica
        endpoint = self.endpoint = self.context.open_endpoint()
        self.sql_node_services = SqlNodeServices(replica, endpoint)
        serve_system_keys(endpoint, view)
        endpoint.serve(CLUSTER_STATUS, lambda channel, _, reply: reply(replica.report(has_majority=self.has_joined)))
        MemberPort(replica, endpoint)
        return endpoint

    def _serve_other_nodes(self, view: StorageView) -> None:
        """Accept the channels of gateways and storage nodes on the peer port."""
        from storage.ranges.placement import PlacementLimits  # a single node needs none of these
        from storage.ranges.placer import Placer
        from storage.ranges.transfer import RangeLender

        config, context, replica = self.config, self.context, self.replica
        endpoint = self._serve_clients(view)
        limits = PlacementLimits(*(getattr(config.ranges, name) for name in PlacementLimits._fields))
        self.placer = Placer(
            endpoint, view, replica.propose, replica.transaction_ids.next, lambda: replica.is_leader, limits
        )
        self.reads = ReplicaReads(replica.reads)
        loans = context.directory / LOANS_NAME
        lender = RangeLender(
            endpoint, self.lifetime, loans, lambda bounds: view if view.bounds.covers(bounds) else None
        )
        context.closing.push_async_callback(lender.close)
        if not config.node.has_all_tables:
            replica.space.measure_storage = self.placer.room_bytes
            slots = member_slots(view, replica, config.node.node_id)
            self.slot_retention = SlotRetention(
                slots, replica.events, bytes_max=config.retention.slot_bytes_max, retention_us=context.retention_us
            )

    def run(self) -> None:
        """Start removing old events and row versions, and placing ranges."""
        if (view := self.view) is not None:
            self.maintain_view(view)
            self.limit_versions(lambda: [view], self.retention.now_us)
            self.context.spawn(record_wrong_times(self.replica.timekeeper, view, self.commit, self.context.directory))
        if self.endpoint is not None and self.slot_retention is not None:
            self.slot_retention.serve(self.endpoint)
        if self.placer is not None:
            self.context.spawn(self.placer.run())
        self.context.spawn(self.retention.run())
        if (recovery := self.retention.recovery) is not None:
            self.context.spawn(recovery.tend_base(self.retention.pause))

    @property
    def _event_bytes(self) -> int:
        return self.replica.events.written_lsn - self.replica.events.first_lsn

    def _view_property(self, name: str) -> int:
        return self.view.files.rocksdb_property(name) if self.view is not None and not self.view.is_closed else 0

    @property
    def journal_fills_disk(self) -> bool:
        """Check whether the journal is kept forever, on a disk that is half full."""
        config, disk = self.config, self.context.disk
        is_unlimited = not (config.retention.retention_hours or config.retention.journal_bytes_max)
        return is_unlimited and fills_disk(self._event_bytes, disk.free_bytes, disk.total_bytes)

    async def _hasten_elections(self) -> None:
        while await self.context.needs_leader.wait():
            self.context.needs_leader.clear()
            self.replica.consensus.hasten_election()
            self.replica.driver.wake()

    async def _check_space(self) -> None:
        has_warned, disk, space = False, self.context.disk, self.replica.space
        room = DiskRoom(self.context.environment.clock.monotonic)
        room.pacing_bytes = lambda: space.pacing_bytes
        while True:
            await asyncio.sleep(SPACE_CHECK_SECONDS)
            self.replica.check_space()
            is_limited = self.context.retention_us and self._event_bytes > disk.history_bytes_min
            is_seeding = self.placer is not None and self.placer.is_seeding
            space.pace(disk.usable_bytes, self.replica.events.file_bytes if is_limited else 0, is_seeding=is_seeding)
            if self.committer is not None:
                self.committer.room = room if space.pacing_bytes else None
            if not has_warned and (has_warned := self.journal_fills_disk):
                logger.warning("%s", UNLIMITED_JOURNAL)

    @property
    def waiting_for(self) -> str:
        """Return what this member lacks besides a quorum, or ""."""
        return DISK_SPACE if self.context.disk.is_full or self.replica.space.refuses_writes else ""

    def range_locations(self) -> RangeLocations:
        """Return where a local process finds the serving replicas of each range, those in this region first."""
        config = self.config
        found = RangeMap.read(self.view.store, self.view.snapshot) if self.view is not None else RangeMap()
        ranges = []
        for each in found.ranges:
            nodes = [found.nodes[one.node] for one in each.replicas if one.state == "serving"]
            nodes.sort(key=lambda node: node.region != config.node.region)
            peers = [Peer(node.name, node.host, node.port) for node in nodes]
            near_count = sum([node.region == config.node.region for node in nodes])
            ranges.append(RangeLocation(each.low, each.high, peers, near_count))
        ca, certificate, key = map(abspath, config.node.peer_files)
        files = (ca, certificate, key) if self.context.peer_tls[0] is not None else None
        return RangeLocations(config.node.peer_cluster, config.node.name, config.node.region, files, ranges)

    async def horizon(self) -> int:
        """Invalidate the slots that lag too far. Return the commit timestamp (µs) from which to keep history, or 0."""
        slots, now_us, retention_us = self.slot_retention, self.retention.expiry_us(), self.context.retention_us
        if slots is None or not retention_us:
            return 0
        slots.invalidate_lagging(now_us)
        if (forced_us := self.versions.forced_us) and self.view and self.view.garbage.oldest_us() < forced_us:
            self._give_up_slots(forced_us)
        needed, expired_us = slots.needed(), max(now_us - retention_us, forced_us)
        return expired_us if needed is None else min(expired_us, needed.commit_ts)

    def _give_up_slots(self, before_us: int) -> None:
        if self.slot_retention is not None:
            self.slot_retention.invalidate_needing(before_us, f"removed to free disk space on {self.name}")

    async def needed_us(self) -> int:
        """Return the commit timestamp (µs) from which replication slots need old row versions."""
        return self.slot_retention.needed_us() if self.slot_retention is not None else 0

    async def commit(self, writes: list[Write]) -> Verdict:
        """Commit writes to system keys, as of this node's frontier."""
        replica = self.replica
        return await replica.submit(Proposal(replica.transaction_ids.next(), replica.frontier.commit_ts, writes))

    def _retention(self) -> Retention:
        settings, replica = self.config.retention, self.replica
        return Retention(
            Limits(
                round(settings.journal_retention_hours * HOUR_US),
                settings.journal_bytes_max,
                bool(self.context.hosted_as),
            ),
            self.context.directory / BASE_NAME,
            replica,
            self.view,
            self.context.retention_us,
            lambda: self.slot_retention.needed_lsn() if self.slot_retention is not None else None,
        )

    async def hand_over(self) -> None:
        """Transfer leadership before shutting down. If no member is suitable, the others elect a leader later."""
        if not self.replica.is_leader or self.replica.membership.is_alone:
            return
        verdict: Verdict | None = await result_of(partial(self.replica.members.transfer, None))
        if verdict is not None:
            logger.warning("could not transfer leadership before shutdown: %s", verdict.reason)

    @property
    def clock(self) -> TrustedClock:
        """Return the replica's clock."""
        return self.replica.clock

    def clock_report(self) -> ClockReport:
        """Return what is wrong with this host's clock or with the journal's time."""
        return self.clock.report(self.replica.frontier.commit_ts)

    @property
    def position(self) -> int:
        """Return the position of the last event that the replica has applied."""
        return self.replica.frontier.position

    @property
    def leader_name(self) -> str | None:
        """Return the leader's name, or None if no leader is known."""
        return self.replica.leader_name

    @property
    def has_joined(self) -> bool:
        """Check whether a quorum recently confirmed that this node is up to date. A single node is its own quorum."""
        return self.replica.is_leader if self.readiness is None else self.readiness.has_majority

    async def fetch_ranges(self) -> Overview:
        """Return the key ranges and the state of the storage nodes. A witness knows of none."""
        return await self.placer.fetch_overview() if self.placer is not None else Overview()

    def describe(self, status: NodeStatus) -> None:
        """Fill in the leadership, the retained events and the other members."""
        replica, readiness, kept = self.replica, self.readiness, self.retention.kept
        status.leader = replica.is_leader
        status.journal_begins, status.journal_begins_at = kept.position, utc_text(kept.commit_ts)
        status.journal_bytes, status.journal_held_by = kept.byte_count, kept.held_by
        status.journal_fills_disk, status.writes_refused = self.journal_fills_disk, replica.space.refuses_writes
        status.journal_percent = round(100 * self.retention.fill)
        if self.context.archiver is not None:
            state = self.context.archiver.state
            status.archive_begins, status.archive_position = state.first or None, state.position or None
            status.archive_error, status.archive_progress = state.error, state.progress
            status.archive_warning = state.warning
            status.archive_lag_seconds = round(self.context.archiver.lag_seconds)
        status.disk_ms = round(replica.driver.disk_seconds * 1000, 1)
        if readiness is None:
            return
        if replica.transport.is_paused:
            status.waiting_for = f"{DISK_SPACE}, and has stopped following the leader"
        elif not readiness.has_majority:
            status.waiting_for = f"a majority of the members: {readiness.reason or 'no answer'}"
            if lacking := replica.histories.waiting_for:
                status.waiting_for += f"; and for {lacking}"
        if names := replica.members.turned_away_by:
            status.waiting_for = f"{', '.join(names)} to accept {status.name} as a member (it may have been removed)"
        status.cluster = replica.report(has_majority=self.has_joined)


def _fetch_base(address: str, bounds: Bounds, path: Path, first: int, last: int) -> Frontier:
    from deploy.server.backup.rebuild import fetch_base  # a node starts sooner without it

    return fetch_base(address, bounds, path, first, last)


def _refuse_member_directory(disk: Disk, directory: Path) -> None:
    """Raise ConfigError if a single node starts on a member's directory, where it might commit without its peers."""
    try:
        peers = known_peers(disk, str(directory / "journal"))
    except OSError, CorruptData:
        return  # The directory is new, or the journal's recovery repairs or reports the file.
    if not peers:
        return
    refusal = ConfigError(f"{directory} belongs to a member of a cluster with {', '.join(peers)}")
    refusal.next_step = f"Only a fleet runs clusters. To move this one there, or to a single node, see {MOVE_GUIDE}."
    raise refusal


def replica_settings(config: Config, disk: DiskSpace) -> ReplicaSettings:
    """Return the journal's share of a member's settings."""
    segment_bytes = disk.fitted(config.segments.journal_segment_bytes)
    return ReplicaSettings(
        node=config.node.node_id,
        name=config.node.name,
        cluster=config.node.peer_cluster,
        region=config.node.region,
        directory=str(Path(config.node.data_directory) / "journal"),
        base_directory=config.node.data_directory,
        joining=config.node.joins,
        witness=config.node.is_witness,
        has_tables=config.node.has_all_tables,
        runs_sql=config.node.runs_sql,
        window_us=config.limits.conflict_window_seconds * 1_000_000,
        window_keys_max=window_keys_max(config.limits),
        transaction_bytes_max=config.limits.transaction_bytes_max,
        staged_bytes_max=2 * config.limits.transaction_bytes_max,
        raft_segment_bytes=segment_bytes,
        event_segment_bytes=2 * segment_bytes,
        events_compressed=config.segments.journal_compressed,
        compact_bytes=2 * segment_bytes,
        lagging_bytes_max=4 * disk.fitted(ReplicaSettings.lagging_bytes_max // 4),
        heartbeat_seconds=config.consensus.heartbeat_ms / 1000,
        election_seconds_min=config.consensus.election_ms / 1000,
        election_seconds_max=2 * config.consensus.election_ms / 1000,
        read_timeout_seconds=READ_SECONDS_MAX,
        leader_preferred=config.consensus.leader_preferred,
    )
