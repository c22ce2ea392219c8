"""A cluster whose roles are separate: members without tables, storage nodes with tiny ranges, and stateless gateways.

    SQL clients ─▶ g1 g2 ── reads ──▶ s1 s2 s3 (s4 is added) ◀── reports, copies
                     └── proposals, feed ──▶ n1 n2 n3: journal, system view, placer, retention ◀── feed ──┘

The nodes are the parts of `deploy.server.node` themselves, without TLS, authentication, HTTP and forked workers. Limits
and intervals are so small that a few virtual seconds have splits, merges, moves, extra replicas, garbage collection and
journal truncation.
"""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from deploy.server.config import Config, MemberSetting
from deploy.server.data.retention import Limits, Retention
from deploy.server.data.view_consumer import BASE_NAME, ViewConsumer
from deploy.server.node.client import Client, NoMember
from deploy.server.node.context import NodeContext
from deploy.server.node.gateway_sql import GatewayClient, GatewaySql
from deploy.server.node.member import Member
from deploy.server.node.storage_part import StoragePart
from frontend.offload.watchdog import Watchdog
from frontend.offload.worker_pool import WorkerPool
from frontend.services.node_leases import LeaseLost
from frontend.wire.codec.limits import WireLimits
from journal.channel import encode
from journal.environment import Environment
from journal.errors import BorealError
from journal.event import Event, Proposal, Verdict
from journal.log.event_log import EventLog
from journal.log.event_segments import RetentionPoint
from journal.remote.client import EventsUnavailable, JournalClient
from journal.remote.receiver import FeedReceiver
from journal.remote.relays import RelayLinks
from journal.remote.shares import WITHHELD, Divider
from storage.comparison import apply_all, differing_versions, miscounts
from storage.encoding.bounds import Bounds
from storage.ranges import placement, placer
from storage.ranges.range_map import RangeMap
from storage.ranges.remote_store import RemoteStore
from storage.ranges.storage_node import StorageNode
from storage.view import StorageView
from tests.indexes import index_differences
from tests.journal.simulated import Loss
from tests.simulation.cluster import EPOCH_US, Cluster, SimulatedNode
from tests.simulation.loop import Process
from tests.simulation.real_disk import RealDisks
from tests.simulation.sql_nodes import serve_sql

REGION = "north"

LIMITS: dict[str, tuple[float, ...]] = {
    "deploy.server.data.retention.CHECK_SECONDS": (0.5,),
    "journal.remote.feed_server.PAGE_BYTES": (1 << 10, 256 << 10),
    "journal.remote.receiver.EARLY_MAX": (3, 512, 512),
    "journal.remote.receiver.NARROW_TICKS": (1, 5),
    "journal.remote.relays.DIRECT_SECONDS": (0.3, 1.0),
    "journal.remote.relays.FANOUT": (1, 1, 1, 2),
    "journal.remote.shares.HOT_KEYS_MAX": (2, 5000),
    "journal.remote.shares.SHORT_BYTES_MAX": (0, 0, 32),
    "storage.cache.recent_writes.KEYS_MAX": (4, 4, 10_000),
    "storage.maintenance.HISTORY_AFTER_US": (100_000,),
    "storage.maintenance.COLLECT_SECONDS": (0.5,),
    "storage.mvcc.staged_writes.ROWS_PER_STEP": (8,),
    "storage.ranges.joining.RECORDS_PER_STEP": (5, 500),
    "storage.ranges.load.SAMPLES_MIN": (4,),
    "storage.ranges.load.WINDOW_SECONDS": (0.25,),
    "storage.ranges.placer.POLL_SECONDS": (0.3,),
    "storage.ranges.read_server.PIECE_BYTES": (1 << 10, 2 << 20),
    "storage.ranges.read_server.REPLY_BYTES": (300, 512 << 10),
    "storage.ranges.storage_node.COLLECT_SECONDS": (0.5,),
    "storage.ranges.storage_node.FLUSH_SECONDS": (0.5, 1.5, 5.0),
    "storage.ranges.storage_node.RETRY_SECONDS_MAX": (2.0,),
    "storage.ranges.storage_node.TICK_SECONDS": (0.25,),
    "storage.ranges.storage_node.UNWANTED_SECONDS": (0.5, 2.0),
    "storage.ranges.system_view.PIECE_VERSIONS": (10, 1000),
    "deploy.server.node.readiness.INTERVAL_SECONDS": (0.02, 0.5),  # the barriers of storage nodes pass several relays
}
"""Constants of the production code, and the values from which a seed picks."""

FEED_COUNTS: dict[str, tuple[type, str, Callable[..., object]]] = {
    "batches relayed": (RelayLinks, "forward", lambda self, delivery: bytes(delivery.below) != encode([])),
    "batches relayed to gateways": (
        FeedReceiver,
        "_on_delivery",
        lambda self, channel, *_: channel is self.relays.relay and not self._has_rows,
    ),
    "barriers relayed": (JournalClient, "_serve_barrier", lambda *_: True),
    "barriers that avoided a relay": (
        RelayLinks,
        "ask_barrier",
        lambda self, *_: self._lifetime.loop.time() < self._direct_until,
    ),
    "relays left": (FeedReceiver, "_leave_relay", lambda self: self.relays.relay),
    "large events that overtook a relay": (
        FeedReceiver,
        "_on_publish",
        lambda self, channel, message, _: self.relays.relay and message.last.position > self.frontier.position + 1,
    ),
    "interests widened": (FeedReceiver, "_resume_later", lambda self, *seconds: seconds),
    "events left out": (
        FeedReceiver,
        "_deliver",
        lambda self, events: events[-1].position - self.frontier.position > len(events),
    ),
    "fragments divided": (Divider, "fragment", lambda self, index, load, share: self.interests[share].ranges),
    "values withheld": (
        RemoteStore,
        "follow",
        lambda self, events: any(value == WITHHELD for event in events for _, value, _ in event.writes),
    ),
}
"""What a run counts of the feed's shares and relays: a method, and a test of the arguments of each call."""

CLOCK_READERS = (
    "deploy.server.data.retention",
    "deploy.server.node.client",
    "deploy.server.node.gateway_sql",
    "deploy.server.node.readiness",
    "deploy.server.node.sql_part",
    "frontend.session.state.commit",
    "frontend.session.state.lock_release",
    "frontend.session.state.lock_wait",
    "frontend.session.state.retry",
    "frontend.session.state.runner",
    "frontend.stream.tail",
    "storage.base_snapshot",
)
"""The modules whose decisions depend on the host's clock. They get the virtual one."""


class JournalClientNode(SimulatedNode):
    """A gateway or a storage node. Of the member's attributes, it uses the process and the clock.

    Attributes:
        part: Its journal client, once it has started.
        sql: A gateway's SQL part, once it accepts clients.
    """

    def __init__(self, scale_out: ScaleOut, number: int, name: str, region: str) -> None:
        super().__init__(scale_out.cluster, number, name)
        self._scale_out = scale_out
        self.region = region
        self.absent = False
        self.serves_sql = name.startswith("g")
        self.part: Client | None = None
        self.sql: GatewaySql | None = None

    def __str__(self) -> str:
        """Describe the node's state for the trace of a failed run."""
        if self.part is None:
            return "is down" if self.process is None else "starts"
        views = [f"{view.bounds} at {view.frontier.position}" for view in self.part.range_views or ()]
        return f"is at {self.part.position}, with {views}; unsettled: {self._scale_out.unsettled()}"

    @property
    def storage(self) -> StorageNode | None:
        """Return the replicas of a storage node that is running."""
        return self.part.storage if isinstance(self.part, StoragePart) else None

    async def _run(self, process: Process) -> None:
        context = self._scale_out.context(self, self._environment(), self.region, partial(self._failed, process))
        part = GatewayClient(context) if self.serves_sql else StoragePart(context)
        starting = asyncio.ensure_future(self._start(part, process))
        while not (starting.done() or hasattr(part, "lifetime")):  # noqa: ASYNC110 - one or two iterations
            await asyncio.sleep(0)
        part.lifetime.failed.add_done_callback(lambda failed: context.fail(failed.result()))
        try:
            await starting
        except NoMember as error:
            context.fail(error)

    async def _start(self, part: Client, process: Process) -> None:
        await part.start()
        checked: Any = part
        checked.client.barrier = checked.readiness._barrier = partial(self._barrier, part.client.barrier, part)
        if isinstance(part, GatewayClient):
            sql = _Sql(part, WireLimits(), has_tls=False)
            journal: Any = sql.services.backend.journal
            journal.propose = partial(self._propose, journal.propose, part.view)
            await sql._join_region()
            await serve_sql(self, sql.services, sql.registry)
            sql.run()
            self.sql = sql
        part.run()
        self.part, self.started = part, True
        self.cluster.trace(self.name, f"serves from position {part.position}")

    def _barrier(self, barrier: Any, part: Client, callback: Any, accept: Any = None) -> None:
        """Check that a barrier covers all that any member had applied, and so could have acknowledged, before it."""
        position = self._scale_out.position

        def confirmed(refusal: Verdict | None) -> None:
            if refusal is None and part.position < position:
                self.cluster.unexpected(f"{self.name} passed a barrier without the earlier commit {position}")
            callback(refusal)

        def accepted(last: Any) -> None:
            nonlocal position
            position = 0  # The checks of the clients' histories cover the rest.
            self.cluster.count("barriers that left commits in flight")
            accept(last)

        barrier(confirmed, accept=accept and accepted)

    def _propose(self, propose: Any, view: StorageView, proposal: Proposal, callback: Any) -> None:
        """Check that a commit is answered only when this gateway has its event."""

        def decided(verdict: Verdict) -> None:
            if verdict.committed and view.frontier.position < verdict.position:
                self.cluster.unexpected(f"{self.name} was told of the commit {verdict.position} before it had it")
            callback(verdict)

        propose(proposal, decided)

    def _is_expected(self, error: BorealError) -> bool:
        """Check whether the node has been away for so long that it must start afresh."""
        is_outdated = isinstance(error, EventsUnavailable) and "any more" in str(error)
        return is_outdated or isinstance(error, LeaseLost | NoMember)

    def crash(self, loss: Loss) -> None:
        """Kill the process. A storage node loses what it has not flushed, and a gateway everything."""
        super().crash(loss)
        self.part = self.sql = None

    def crash_within(self, operations: int, loss: Loss) -> None:
        """Kill the process now. Operations on the real disk cannot be interrupted."""
        self.crash(loss)


class _Sql(GatewaySql):
    """A gateway that neither forks nor uses signals."""

    def _worker_pool(self, transaction_ids: object, view: object) -> WorkerPool:
        return WorkerPool()

    def _watch(self, watchdog: Watchdog) -> None:
        """Leave the watchdog stopped."""


class _Retention(Retention):
    """Journal retention that first hands the events to `keep`, for the replay at the end."""

    keep: Any

    async def _prepare(self, beginning: RetentionPoint) -> bool:
        is_prepared = await super()._prepare(beginning)
        if is_prepared:
            self.keep(self._log, beginning.position)
        return is_prepared


class ScaleOut:
    """Adds gateways and storage nodes to a cluster, runs its members without tables, and checks all their views.

    Attributes:
        members: The journal part of each member that is running and is no witness, by name.
        position, range_map: The newest position and range map that any member has had.
        on_map: Called with the former map and the new one.
        has_raised_limits: Whether the placer allows much larger and busier ranges, so that it merges those in use.
    """

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster = cluster
        self.disks = RealDisks(cluster, directory)
        self._chance = chance = Random(f"{cluster.seed}/scale out")
        cluster.settings = replace(
            cluster.settings,
            region=REGION,
            has_tables=False,
            runs_sql=False,
            window_us=500_000,
            event_segment_bytes=6 << 10,
        )
        has_two_regions = chance.random() < 0.25
        self._settings: dict[str, Any] = {
            "range_bytes_max": chance.choice((5, 8, 12)) << 10,
            "range_replicas": 1 if has_two_regions or chance.random() < 0.15 else 2,
            "range_load_max": chance.choice((8, 20, 100, 5000)),
            "range_cooldown_seconds": 1.0,
            "replica_lost_seconds": 2.0,
            "storage_timeout_seconds": 2.0,
            "join_seconds": 1.0,
            "cache_bytes": 1 << 20,
        }
        cluster.trace("-", f"{'two regions' if has_two_regions else 'one region'}, {self._settings}")
        regions = (REGION, "south" if has_two_regions else REGION)
        self.gateways = [JournalClientNode(self, 10 + n, f"g{n + 1}", regions[n]) for n in range(2)]
        self.storage_nodes = [JournalClientNode(self, 20 + n, f"s{n + 1}", regions[n % 2]) for n in range(4)]
        self.storage_nodes[-1].absent = True
        cluster.clients += [*self.gateways, *self.storage_nodes]
        cluster.lay_links()
        for one, other in product(cluster.machines, cluster.clients):  # so that feeds and replies overtake each other
            cluster.network.link(one.name, other.name).jitter += chance.choice((0, 0, 0, 0, 0, 0.001, 0.001, 0.006))
        cluster.on_crashed = self._on_crashed
        self.members: dict[str, Member] = {}
        self.range_map = RangeMap()
        self.on_map: Any = lambda before, after: None
        self.has_raised_limits = False
        self.position = 0
        self._processes: dict[str, Process] = {}
        self._fsynced_lsn = {node.name: 0 for node in cluster.members}
        self._events: list[Event] = []

    @contextmanager
    def running(self) -> Iterator[None]:
        """Install the small limits, the virtual clock and the deterministic RocksDB."""
        now = self.cluster.loop.time
        clock = SimpleNamespace(monotonic=now, perf_counter=now, time_ns=lambda: EPOCH_US * 1000 + round(now() * 1e9))
        clocks = {"time": clock, "monotonic": now, "perf_counter": now}
        with ExitStack() as stack:
            for name, values in LIMITS.items():
                stack.enter_context(patch(name, self._chance.choice(values)))
            for module in map(importlib.import_module, CLOCK_READERS):
                stack.enter_context(patch.multiple(module, **{k: v for k, v in clocks.items() if hasattr(module, k)}))
            stack.enter_context(self.disks.installed())
            stack.enter_context(patch.object(placer, "next_map", self._next_map))
            for what, (owner, method, has_occurred) in FEED_COUNTS.items():
                stack.enter_context(patch.object(owner, method, self._counting(what, owner, method, has_occurred)))
            yield

    def _counting(self, what: str, owner: type, method: str, has_occurred: Callable[..., object]) -> Any:
        original = getattr(owner, method)

        def counted(*arguments: Any) -> Any:
            if has_occurred(*arguments):
                self.cluster.count(what)
            return original(*arguments)

        return counted

    def _next_map(self, current: RangeMap, reports: Any, lost: Any, limits: Any, history: Any, **options: bool) -> Any:
        if self.has_raised_limits:
            limits = limits._replace(range_bytes_max=limits.range_bytes_max * 8, range_load_max=1e9)
        return placement.next_map(current, reports, lost, limits, history, **options)

    def context(self, node: SimulatedNode, environment: Environment, region: str, fail: Any) -> NodeContext:
        """Return the configuration of a node's new process."""
        assert node.process is not None
        self._processes[node.name] = node.process
        path = self.disks.path(node.name, node.incarnation)
        path.mkdir(exist_ok=True)
        if node in self.cluster.nodes:
            role = "journal"
        else:
            role = "frontend" if node.serves_sql else "storage"
        config = Config.of(
            data_directory=str(path),
            node_id=node.number,
            node_name=node.name,
            cluster=self.cluster.settings.cluster,
            region=region,
            roles=(role,),
            members=tuple(MemberSetting(each.name, each.name, 1, each.witness) for each in self.cluster.members),
            peer_host=node.name,
            peer_port=1,
            retention_hours=self._chance.choice((0.2, 0.2, 1.0, 10.0)) / 3600,  # nodes need not agree on it
            **self._settings,
        )
        return NodeContext(config, environment, fail, 0)

    def _on_crashed(self, node: SimulatedNode) -> None:
        self.members.pop(node.name, None)
        if (process := self._processes.pop(node.name, None)) is not None:
            self.disks.crash(process, node.incarnation, keeps_files=node not in self.gateways)
        elif (path := self.disks.path(node.name, node.incarnation)).exists():  # it has not opened its files
            path.rename(self.disks.path(node.name, node.incarnation + 1))

    # ---- members ----------------------------------------------------------------------------------------------------

    def start_member(self, node: SimulatedNode) -> None:
        """Start what a member runs besides its replica. Call this in its process."""
        assert node.replica is not None
        log, process = node.replica.events, node.process
        fsync = log.fsync

        def noted_fsync() -> int:
            index = fsync()
            if node.process is process:
                self._fsynced_lsn[node.name] = log.written_lsn
            return index

        log.fsync = noted_fsync  # type: ignore[method-assign]
        if not node.witness:
            context = self.context(
                node, node.replica.environment, node.replica.settings.region, node.replica.lifetime.fail
            )
            context.spawn(self._run_member(node, Member(context)))

    async def _run_member(self, node: SimulatedNode, member: Member) -> None:
        replica, context = node.replica, member.context
        if replica is None:
            return
        member.replica, member.lifetime = replica, replica.lifetime
        following = ViewConsumer(context.directory, context.config.limits.cache_bytes, has_tables=False)
        await following.follow(replica, is_member=True)
        view = member.view = following.view
        view.observers += (lambda events: self._follow_map(view),)
        member._serve_other_nodes(view)
        slots = member.slot_retention
        assert slots is not None

        def needed_lsn() -> int:
            """Also keep what the other members lack: a base snapshot cannot travel between real and simulated disks."""
            return min(slots.needed_lsn() or 1 << 62, *self._fsynced_lsn.values())

        retention = member.retention = _Retention(
            Limits(bytes_max=1),
            context.directory / BASE_NAME,
            replica,
            view,
            context.retention_us,
            needed_lsn,
        )
        retention.keep = self._keep_removed
        member.run()
        if node.replica is replica:
            self.members[node.name] = member

    def _follow_map(self, view: StorageView) -> None:
        if view.frontier.position > self.position:
            self.position = view.frontier.position
            before, self.range_map = self.range_map, RangeMap.read(view.store, view.snapshot)
            if before.ranges != self.range_map.ranges:
                self.on_map(before, self.range_map)

    def _keep_removed(self, log: EventLog, position: int) -> None:
        if self._keep(log, position):
            self.cluster.count("journal truncated")
            self.cluster.trace("-", f"the journal is truncated through {position}")
            # Clients notice this only if all replicas of a range crash before their next flush, which few seeds do.
            for each in self.range_map.ranges:
                if self.disks.flushed_position(Bounds(each.low, each.high)) < position:
                    self.cluster.unexpected(f"the journal drops {position}, which range {each.name} has on no disk")

    def _keep(self, log: EventLog, position: int) -> bool:
        """Copy the events up to `position` that have not been copied yet. Return whether there were any."""
        last = self._events[-1].position if self._events else 0
        if last < position:
            self._events += [event for event in log.read(last + 1) if event.position <= position]
        return last < position

    # ---- checks -----------------------------------------------------------------------------------------------------

    def _views(self) -> Iterator[tuple[str, StorageView]]:
        for name, member in self.members.items():
            assert member.view is not None
            yield name, member.view
        for node in (*self.gateways, *self.storage_nodes):
            if node.part is not None:
                yield from ((node.name, view) for view in (node.part.view, *(node.part.range_views or ())))

    def unsettled(self) -> str:
        """Return what keeps the cluster from being at rest with all its replicas in place, or ""."""
        if down := [node.name for node in self.cluster.machines if not (node.up or node.absent)]:
            return f"{down} are down"
        nodes = self.range_map.nodes
        usable = [node.region for node in nodes.values() if not node.is_draining]
        wanted = sorted(
            each for each in set(usable) for _ in range(min(usable.count(each), self._settings["range_replicas"]))
        )
        for each in self.range_map.ranges:
            is_at_rest = all(one.state == "serving" and not one.is_leaving for one in each.replicas)
            is_at_rest = is_at_rest and not each.joins_next and not each.extra_regions
            if not is_at_rest or sorted(nodes[one.node].region for one in each.replicas) != wanted:
                return f"range {each.name} has {each.replicas}"
            if any(nodes[one.node].is_draining for one in each.replicas):
                return f"range {each.name} is on a draining node"
        for node in self.storage_nodes:
            named = [each for each in self.range_map.ranges if node.name in [one.node for one in each.replicas]]
            if node.storage is not None and sorted(view.bounds for view in node.storage.views) != [
                Bounds(each.low, each.high) for each in named
            ]:
                return f"{node.name} has other views than the map names"
        for name, view in self._views():
            if view.frontier.position != self.position or view.store.layers:
                return f"{name} is at {view.frontier.position} in {view.bounds}, not at {self.position}"
        for node in self.gateways:
            if node.sql is not None and any(not job.is_over for job, _ in node.sql.services.index_builds.jobs()):
                return "an index is being built"
        return ""

    @contextmanager
    def replayed(self) -> Iterator[StorageView]:
        """Build a whole storage view from all events, including those that the journal has removed."""
        log = next(iter(self.members.values())).replica.events
        self._keep(log, log.position)
        with closing(StorageView(self.disks.path("replayed", 0), cache_bytes=1 << 20)) as view:
            apply_all(view, self._events)
            yield view

    def problems(self, replayed: StorageView) -> list[str]:
        """Compare the members' event logs with each other, and every view of every node with the replay."""
        found = index_differences(replayed)
        for node in self.cluster.members:
            assert node.replica is not None
            for _ in node.replica.events.verify():
                pass
            if node.replica.events.hash != self._events[-1].hash:
                found.append(f"the event log of {node.name} differs from the others")
        ranges = [view for node in self.storage_nodes if node.storage is not None for view in node.storage.views]
        for name, view in self._views():
            differences = differing_versions(view, replayed) or (miscounts(view, view) if view in ranges else [])
            if differences:
                found.append(f"the view of {view.bounds} at {name} differs from replay: {differences[0]}")
        return found
