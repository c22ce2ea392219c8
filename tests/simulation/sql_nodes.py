"""A SQL node in the simulation, with a real storage view, sessions and connection class on a simulated stream.

    client ─▶ SimulatedNetwork ─▶ PostgresConnection ─▶ Session ─▶ Services ─▶ StorageView (RocksDB), Replica

The components are wired as in `deploy.server.node.server`, without TLS, authentication and HTTP. RocksDB is the only
lower layer that is not simulated; its files are in a temporary directory. It is deterministic in this use, because a
storage view is read only from its own thread. A crash is simulated externally: the storage view is either restored from
a copy of its files taken at the last flush, or deleted and replayed.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from random import Random
from unittest.mock import patch

from rocksdict import Checkpoint

from deploy.server.node.journal_adapters import HistoryAdapter, JournalAdapter
from frontend.evaluation.strong_reads import LocalReads
from frontend.offload.worker_pool import WorkerPool
from frontend.services.backend import Backend
from frontend.services.node_state import NodeOptions, Services
from frontend.services.region import Region
from frontend.session.protocol.deadlocks import DeadlockDetector
from frontend.session.protocol.startup import open_session
from frontend.wire.cancellation import CancelRegistry
from frontend.wire.codec.limits import WireLimits
from frontend.wire.connection import PostgresConnection
from frontend.wire.session_contract import Startup
from frontend.wire.write_batching import WriteBatcher
from journal.channel import Endpoint
from journal.event import Event
from journal.remote.sql_node_services import SqlNodeServices
from storage.comparison import compare
from storage.view import StorageView
from tests.indexes import index_differences
from tests.simulation.cluster import Cluster, SimulatedNode
from tests.simulation.loop import SimulatedLoop

SQL_PORT = 5432
LARGE_TRANSACTION_BYTES = 1600
FRAGMENT_BYTES = 900


@contextmanager
def virtual_slices(loop: SimulatedLoop) -> Iterator[None]:
    """Patch the frontend to measure statement time slices in virtual time and to use small size limits.

    The large-transaction threshold and the index build batches are reduced to match the simulation's small logs.
    """
    with (
        patch("frontend.offload.tasks.perf_counter", loop.time),
        patch("frontend.services.committer.LARGE_TRANSACTION_BYTES", LARGE_TRANSACTION_BYTES),
        patch("frontend.services.committer.UNCHANGED_BYTES_MIN", LARGE_TRANSACTION_BYTES),  # which must not be greater
        patch("frontend.services.committer.FRAGMENT_BYTES", FRAGMENT_BYTES),
        patch("frontend.services.jobs.index_builds.ROWS_MAX", 6),
        patch("frontend.services.jobs.index_builds.CHUNK_ROWS", 2),
        patch("frontend.services.jobs.index_builds.GONE_SECONDS", 1.0),
        patch("frontend.services.jobs.index_builds.PENDING_SECONDS_MAX", 5.0),
    ):
        yield


async def serve_sql(node: SimulatedNode, services: Services, registry: CancelRegistry) -> None:
    """Accept SQL clients at a node. Call this in its process."""
    turn = WriteBatcher(node.cluster.loop)
    # An unreferenced StreamWriter closes its transport.
    held: list[asyncio.StreamWriter] = []

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        held.append(writer)
        process_id, _ = registry.allocate()
        transport: asyncio.Transport = writer.transport  # type: ignore[assignment]
        startup = Startup("postgres", "postgres", process_id=process_id)
        connection = PostgresConnection(
            transport, startup, 0, registry, WireLimits(), None, lambda connection: None, turn
        )
        connection.start(partial(open_session, services), b"")

    await node.cluster.network.of(node.name).listen(accept, node.name, SQL_PORT, None)


class SqlNodes:
    """The SQL services and storage views of a cluster.

    Args:
        cluster: The cluster on whose nodes they run.
        directory: A disposable directory for the storage views' files.
    """

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self._cluster = cluster
        self._directory = directory
        self._chance = Random(f"{cluster.seed}/views")
        self.views: dict[str, StorageView] = {}
        self._services: dict[str, Services] = {}

    def start(self, node: SimulatedNode) -> None:
        """Start the storage view and SQL services. Call this in the node's process once its replica is serving."""
        replica = node.replica
        assert replica is not None
        path = self._path(node)
        view = _open(path)
        if view.frontier.position > replica.frontier.position:
            view.close()
            path = path.with_suffix(".replay")
            view = _open(path)
        self.views[node.name] = view
        replica.subscribe(view.apply, view.frontier.position, view)
        endpoint = Endpoint(replica.environment, replica.settings.cluster, node.name, replica.settings.region)
        replica.transport.on_channel = endpoint.accept
        members, wall_us = SqlNodeServices(replica, endpoint), replica.environment.clock.wall_us
        roster = partial(members.sql_members, replica.settings.region)
        region = Region(node.name, endpoint, roster, self._cluster.loop.time, wall_us, 0, members.distant_sql_members)
        loop, next_id = self._cluster.loop, replica.transaction_ids.next
        backend = Backend(
            view=view,
            remote=None,
            journal=JournalAdapter(replica, retries=True),
            history=HistoryAdapter(
                replica.events, replica.reads.closed_now_us, replica.clock.doubtful_periods, replica.clock.ahead_us
            ),
            next_transaction_id=next_id,
            several_ids=lambda count: [next_id() for _ in range(count)],
            node_id=node.number,
            reads=LocalReads(),
            stream=None,
            region=region,
            hurry=lambda: None,
            is_multi_region=replica.transport.is_multi_region,
            member_formats=dict,
            possible_sql_members=list,
            begin_derivation=lambda txid, snapshot: None,
            member_room_bytes=lambda: 0,
            fetch_ranges=partial(asyncio.sleep, 0, None),
            leads=lambda: replica.is_leader,
            in_background=loop.call_soon,
            later=loop.call_later,
            monotonic=loop.time,
        )
        services = self._services[node.name] = Services(backend, NodeOptions(is_alone=False), WorkerPool(), None)
        deadlocks = DeadlockDetector(services)

        async def listen() -> None:
            region.maintain(has_quorum=replica.leader_name is not None)
            await serve_sql(node, services, CancelRegistry(node.number))
            while True:
                await asyncio.sleep(0.3 + self._chance.random())
                _flush(view)
                services.index_builds.poll()
                region.maintain(has_quorum=replica.leader_name is not None)
                assert services.cluster_locks is not None
                services.cluster_locks.maintain(has_quorum=replica.leader_name is not None)
                deadlocks.poll()

        self._cluster.loop.create_task(listen())

    def crash(self, node: SimulatedNode) -> None:
        """Simulate a crash: discard the storage view's unflushed data, and sometimes the whole storage view."""
        view = self.views.pop(node.name, None)
        if view is None:
            return
        # An iterator may briefly keep the old database open, so the next incarnation gets its own directory.
        view.written_database().close()
        flushed = _flushed(view)
        if flushed.exists() and self._chance.random() < 0.7:
            shutil.copytree(flushed, self._directory / f"{node.name}-{node.incarnation + 1}")

    @property
    def has_jobs(self) -> bool:
        """Return whether any node knows of an unfinished index build."""
        return any(not job.is_over for name in self.views for job, _ in self._services[name].index_builds.jobs())

    def problems(self) -> list[str]:
        """Compare each storage view with a fresh replay of the event log, and return the problems found."""
        found = []
        for node in self._cluster.members:
            if node.witness:
                continue
            replayed = _open(self._directory / f"{node.name}.replayed")
            assert node.replica is not None
            if node.name not in self.views:
                found.append(f"{node.name} has no view")
                continue
            events: list[Event] = list(node.replica.events.read(1))
            replayed.apply(events)
            differences = compare(self.views[node.name], replayed)
            if differences:
                found.append(f"the view of {node.name} differs from replay: {differences[0]}")
            replayed.close()
            found += [f"{node.name}: {problem}" for problem in index_differences(self.views[node.name])]
        return found

    def close(self) -> None:
        """Close the RocksDB databases."""
        for name in sorted(self.views):
            self.views[name].written_database().close()

    def _path(self, node: SimulatedNode) -> Path:
        return self._directory / f"{node.name}-{node.incarnation}"


def _open(path: Path) -> StorageView:
    return StorageView(path, cache_bytes=1 << 20, write_buffer_bytes=1 << 20)


def _flushed(view: StorageView) -> Path:
    return view.path.with_suffix(".flushed")


def _flush(view: StorageView) -> None:
    """Flush the storage view and save a checkpoint of its durable state."""
    view.flush()
    flushed = _flushed(view)
    shutil.rmtree(flushed, ignore_errors=True)
    Checkpoint(view.written_database().raw).create_checkpoint(str(flushed))
