"""A node's access to the journal: as a member (`member`) or as a client of one (`client`)."""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any

from deploy.server.data.version_limit import VersionLimit
from deploy.server.node.context import NodeContext
from deploy.server.node.readiness import Readiness
from deploy.server.node.secondary_messages import process_name
from journal.channel import Kind
from journal.errors import NodeFatal
from journal.runtime.report import ClusterStatus
from journal.trusted_time import ClockReport, TrustedClock
from storage.maintenance import maintain
from storage.store import NEWEST

if TYPE_CHECKING:
    from deploy.server.monitoring.status import NodeStatus
    from journal.channel import Endpoint
    from journal.event import Verdict, Write
    from journal.reads.barriers import ReadCallback
    from journal.runtime.lifecycle import Lifetime
    from storage.ranges.placer import Placer
    from storage.ranges.reports import Overview
    from storage.view import StorageView

logger = logging.getLogger(__name__)

CLUSTER_STATUS = Kind[int, ClusterStatus]("cluster status")


class JournalPart(ABC):
    """What every node has of the journal. The attributes are valid after `start`.

    Attributes:
        view: The whole storage view, or only its system keys. None on a witness.
        endpoint: This node's end of its channels. None on a witness, and on a single node without secondary processes.
        lifetime: Runs timers and background work until the node stops.
        placer: Exists on every member of a cluster but a witness.
        readiness: Probes the quorum. None on a single node.
        oldest_snapshot: Returns the oldest snapshot at which this node reads `view`. The SQL part sets it.
        has_quorum_at_stop: False if the members stop together with this node.
    """

    lifetime: Lifetime
    placer: Placer | None = None
    has_quorum_at_stop = True

    def __init__(self, context: NodeContext) -> None:
        self.context = context
        self.config = context.config
        self.view: StorageView | None = None
        self.endpoint: Endpoint | None = None
        self.readiness: Readiness | None = None
        self.oldest_snapshot: Callable[[], int] = lambda: NEWEST

    @abstractmethod
    async def start(self) -> str:
        """Open the journal and the view. Return what took how long, for the log."""

    @abstractmethod
    def run(self) -> None:
        """Start the background work. The node's other parts exist by now."""

    @abstractmethod
    async def horizon(self) -> int:
        """Return the commit timestamp (µs) from which the view must keep history, or 0 to keep all."""

    @abstractmethod
    async def needed_us(self) -> int:
        """Return the commit timestamp (µs) from which replication slots need old row versions, or 0 if unknown."""

    @abstractmethod
    async def commit(self, writes: list[Write]) -> Verdict:
        """Commit writes to system keys, as of this node's frontier. May raise ConnectionError."""

    @property
    def name(self) -> str:
        """Return a name that no other running node has."""
        return process_name(self.config.node.name, self.context.secondary.number if self.context.secondary else 0)

    async def revoke_leases(self, has_ended: Callable[[str], bool]) -> None:
        """Free the node numbers of the gateways, chosen by name, that are known to have ended. A failure is logged."""
        from frontend.services.node_leases import revocations  # only a node that runs SQL gets here

        assert self.view is not None
        if writes := revocations(self.view, has_ended):
            try:
                verdict = await self.commit(writes)
                failure = "" if verdict.committed else verdict.reason or verdict.outcome.name.lower()
            except ConnectionError as error:
                failure = str(error)
            if failure:
                logger.warning("could not free the node numbers of gateways that have ended: %s", failure)

    def report_damage(self, view: StorageView, error: NodeFatal) -> None:
        """Replace a damaged view if the node can do so while it runs. Otherwise raise the error."""
        raise error

    def has_unerased_files(self, before_us: int) -> bool:
        """Check whether this process may still read files of another one that have history from before a time."""
        return False

    @cached_property
    def versions(self) -> VersionLimit:
        """Return the disk's limit on old row versions."""
        return VersionLimit(self.context.disk)

    def limit_versions(self, views: Callable[[], Sequence[StorageView]], now_us: Callable[[], int]) -> None:
        """Start enforcing `versions`, unless history is kept forever."""
        if self.context.retention_us:
            self.context.spawn(self.versions.run(views, now_us, self.report_damage))

    def maintain_view(self, view: StorageView) -> None:
        """Start moving the view's old row versions to the history store, and collecting them."""
        self.context.spawn(maintain(view, self.lifetime, self.clock.trusted_us, self.oldest_snapshot, self.horizon))

    @property
    @abstractmethod
    def clock(self) -> TrustedClock:
        """Return this node's trusted time."""

    def clock_report(self) -> ClockReport:
        """Return what is wrong with this host's clock."""
        return ClockReport(host_ahead_us=self.clock.ahead_us())

    @property
    @abstractmethod
    def position(self) -> int:
        """Return the position of the last event that this node has received."""

    @property
    @abstractmethod
    def leader_name(self) -> str | None:
        """Return the leader's name, or None if no leader is known."""

    @abstractmethod
    def describe(self, status: NodeStatus) -> None:
        """Fill in the fields of the status that concern the journal."""

    @abstractmethod
    async def fetch_ranges(self) -> Overview | None:
        """Return the key ranges and the state of the storage nodes, or None if no member answers."""

    async def fetch_cluster(self) -> ClusterStatus | None:
        """Ask a member for the state of all members. Return None if none answers, or if this node is one itself."""
        return None

    async def hand_over(self) -> None:  # noqa: B027 - only a member has something to hand over
        """Let other nodes take over before this one drains."""

    @property
    def has_joined(self) -> bool:
        """Check whether a quorum recently confirmed that this node is up to date."""
        return self.readiness is not None and self.readiness.has_majority

    @property
    def waiting_for(self) -> str:
        """Return what this part lacks besides a quorum, or ""."""
        return ""

    @property
    def lag_seconds(self) -> float | None:
        """Return how far a client of the members is behind them, or None on a member."""
        return None

    @property
    def range_views(self) -> Sequence[StorageView] | None:
        """Return the views of a storage node's replicas, or None on any other node."""
        return None

    def probe_with(self, barrier: Callable[[ReadCallback], None]) -> None:
        """Start the readiness probe."""
        self.readiness = Readiness(barrier)
        self.context.spawn(self.readiness.run())

    async def join(self) -> None:
        """Wait up to `join_seconds` until this node has applied everything that is committed."""
        if self.readiness is None:
            return
        joined = asyncio.ensure_future(self.readiness.joined(self.config.consensus.join_seconds))
        ends: tuple[asyncio.Future[Any], ...] = (joined, self.lifetime.failed)
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        if self.lifetime.failed.done():
            joined.cancel()
            raise self.lifetime.failed.result()
        if await joined:
            logger.info("joined: the leader is %s, position %d", self.leader_name, self.position)
        else:
            logger.warning(
                "%s; continuing without a quorum",
                self.readiness.reason or "no response from a majority of the members",
            )
