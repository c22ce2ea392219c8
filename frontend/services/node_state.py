"""The state that the sessions of one node share.

Services ─ backend ──── the storage view, the journal and the region's other nodes
        ── planner ──── SQL text ──▶ cached plans
        ── committer ─▶ journal ──verdict──▶ session
        ── sessions, locks, id allocators, jobs and usage
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from frontend.columnar.store import ColumnStore
from frontend.evaluation.system_information import PasswordUse
from frontend.locks.table import LockTable
from frontend.offload.watchdog import Watchdog
from frontend.offload.worker_pool import WorkerPool
from frontend.services.backend import Backend
from frontend.services.cluster_locks import ClusterLocks
from frontend.services.committer import Committer
from frontend.services.database_usage import DatabaseUsage
from frontend.services.jobs.index_builds import IndexBuilds
from frontend.services.notifications import Notifications
from frontend.services.plans.plan_cache import PLAN_BYTES_MAX
from frontend.services.plans.plan_service import PlanService
from frontend.services.session_registry import SessionRegistry
from frontend.services.statement_statistics import StatementStatistics
from frontend.services.status_requests import StatusRequests
from frontend.services.transaction_registry import TransactionRegistry
from frontend.services.usage import Usage
from frontend.settings.profiles import PROFILES, Profile
from frontend.sql.ddl.draft import IdentifierAllocator
from frontend.sql.ddl.sequence_allocator import SequenceAllocator
from frontend.sql.planner.statistics import Statistics
from frontend.stream.destinations import ANYWHERE, Destinations
from frontend.stream.retention import SlotRetention
from frontend.stream.slots import Slots
from frontend.transaction.region_waits import CAUSES
from frontend.vectors.store import VectorStore
from frontend.wire.auth.hba import AccessRule, FaultyLine, NameMapping
from storage.local.temporary_tables import TemporaryStore
from storage.local.write_spill import Overflow

if TYPE_CHECKING:
    from pathlib import Path

    from frontend.columnar.files import ColumnFiles
    from frontend.services.statement_traces import StatementTrace
    from frontend.wire.session_contract import Startup


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeOptions:
    """What the node's settings determine.

    Attributes:
        transaction_bytes_max: Limit on the post-images of one transaction (54000 if exceeded). With `overflow`, it
            is the size at which a transaction first checks whether to spill (`Overflow.next_check_bytes`).
        overflow: Spill storage for post-images beyond that limit.
        temporary_bytes_max: Memory limit for all temporary tables together (53400 if exceeded).
        temporary_directory: Directory for the spill files of statements. None: the system's default.
        usage_directory: Directory for the usage records. None: they are not saved.
        statistics_directory: The same for the results of automatic ANALYZE.
        extension_directory: Directory with the files of extensions. None: only the built-in ones exist.
        facts: Parameters determined by the node's settings, keyed by lowercase name and formatted as by SHOW.
        analytics_bytes_max: Memory limit of the process that keeps tables as columns.
        vector_index_bytes_max: Memory limit of the vector indexes.
        cluster: The cluster name, from which the system identifier is derived.
        is_alone: Whether no other node shares this journal, or will before this node restarts.
        is_disposable: Whether sessions that ask to be rollback-only may commit.
        profile: The initial parameter values of sessions, and whether DSQL's rules apply.
        password_use: Returns what logins would do with a password that SQL sets for a role.
        access_rules, name_mappings: Return the current contents of pg_hba.conf and pg_ident.conf.
    """

    transaction_bytes_max: int = 256 << 20
    overflow: Overflow | None = None
    temporary_bytes_max: int = 512 << 20
    temporary_directory: Path | None = None
    usage_directory: Path | None = None
    statistics_directory: Path | None = None
    extension_directory: Path | None = None
    facts: dict[str, str] = field(default_factory=dict)
    plan_bytes_max: int = PLAN_BYTES_MAX
    analytics_bytes_max: int = 0
    vector_index_bytes_max: int = 0
    column_files: ColumnFiles | None = None
    slot_bytes_max: int = 0
    retention_us: int = 0
    webhook_destinations: Destinations = field(default_factory=lambda: Destinations(ANYWHERE))
    cluster: str = ""
    is_alone: bool = True
    is_disposable: bool = False
    profile: Profile = PROFILES["postgres"]
    password_use: Callable[[str], PasswordUse] = lambda role: "accepted"
    access_rules: Callable[[], list[AccessRule | FaultyLine]] = list
    name_mappings: Callable[[], list[NameMapping | FaultyLine]] = list

    @property
    def system_identifier(self) -> int:
        """Return the number by which PostgreSQL's replication clients recognize the cluster."""
        return int.from_bytes(hashlib.sha256(self.cluster.encode()).digest()[:8], "big") >> 1


class Services:
    """The services shared by all sessions of a node.

    Args:
        workers, watchdog: Run long statements in forked workers, and detect them. There is no watchdog in simulations.
    """

    def __init__(self, backend: Backend, options: NodeOptions, workers: WorkerPool, watchdog: Watchdog | None) -> None:
        view, journal, monotonic, is_alone = backend.view, backend.journal, backend.monotonic, options.is_alone
        node_id, next_id = backend.node_id, backend.next_transaction_id
        self.backend = backend
        self.options = options
        self.view = view
        self.region = backend.region
        self.workers = workers
        self.watchdog = watchdog
        self.temporary = TemporaryStore(view.store, options.temporary_bytes_max)
        self.cluster_locks = None if is_alone else ClusterLocks(backend)
        self.row_locks = LockTable() if self.cluster_locks is None else self.cluster_locks.table
        self.takeovers = None if self.cluster_locks is None else self.cluster_locks.takeovers
        self.region_wait_seconds = [0.0] * len(CAUSES)
        self.sessions = SessionRegistry(self.region)
        self.committer = Committer(backend)
        self.identifiers = IdentifierAllocator(node_id)
        self.statistics = Statistics(view, self.temporary, options.statistics_directory)
        self.columns = ColumnStore(view, options.analytics_bytes_max, self.oldest_snapshot, options.column_files)
        self.vectors = VectorStore(view, options.vector_index_bytes_max)
        self.planner = PlanService(view, self.statistics, self.columns, options.profile, options.plan_bytes_max)
        self.sequences = SequenceAllocator(backend, monotonic)
        self.slots = Slots(backend)
        self.slot_retention: SlotRetention | None = None
        if backend.stream is not None:
            self.slot_retention = SlotRetention(
                self.slots, backend.stream.log, bytes_max=options.slot_bytes_max, retention_us=options.retention_us
            )
        self.notifications = Notifications(view)
        self.may_deliver = True  # False holds back webhooks and streams
        self.export_trace: Callable[[Startup, StatementTrace], None] | None = None  # None: no session is traced
        self.statement_statistics = StatementStatistics()
        self.usage = Usage(
            node_id,
            next_id,
            view,
            journal,
            options.usage_directory,
            monotonic,
            backend.is_multi_region,
            is_alone=is_alone,
        )
        self.index_builds = IndexBuilds(backend, self.committer, self.row_locks, self.identifiers, self.usage)
        self.presence = DatabaseUsage(node_id, next_id, view, journal, is_alone=is_alone)
        self.transactions = TransactionRegistry(backend, is_alone=is_alone)
        self.status_requests = StatusRequests(node_id, next_id, view, journal)
        self.started_us = time.time_ns() // 1000

    def oldest_snapshot(self) -> int:
        """Return the oldest snapshot that is still being read; garbage collection must keep what it sees.

        A statement that runs in time slices keeps its transaction in the session's `block` from the first slice to the
        last, even outside a transaction block. A statement that runs in a single call finishes before this method can
        be called.
        """
        oldest = min(self.index_builds.oldest_snapshot or self.view.snapshot, self.columns.loading_snapshot)
        oldest = min(oldest, self.vectors.oldest_snapshot)
        for session in self.sessions.open:
            oldest = min(oldest, session.block.oldest_snapshot)
        return oldest

    def oldest_changing_snapshot(self) -> int:
        """Return the oldest snapshot of any transaction that may still write.

        The COMMIT of that transaction needs to know about all changes made since.
        """
        oldest = self.view.snapshot
        for session in self.sessions.open:
            transaction = session.block.transaction
            if transaction is not None and not transaction.read_only:
                oldest = min(oldest, transaction.snapshot)
        return oldest
