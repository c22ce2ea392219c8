"""The SQL part of a node: its services, the PostgreSQL listener, and their background work.

`deploy.server.node.member_sql` completes it for a node that has the tables, and `deploy.server.node.gateway_sql` for a
stateless gateway.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import os
import shutil
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from deploy import VERSION
from deploy.server.config import Config, ConfigError, NodeSettings
from deploy.server.data.view_consumer import COLUMNS_NAME
from deploy.server.data_directory import RECENT_STATEMENTS_NAME
from deploy.server.monitoring.status import NodeStatus
from deploy.server.node.auth_config import password_use, read_mappings, read_rules
from deploy.server.node.context import keep_running, load_module, naming
from deploy.server.node.file_limits import clients_max, descriptor_limit, pending_connections_max
from deploy.server.node.journal_part import JournalPart
from deploy.server.node.memory import ANALYTICS_SHARE, PLAN_SHARE, VALUE_SHARE, VECTOR_INDEX_SHARE, WORK_SHARE
from deploy.server.node.process import load_tracing
from deploy.server.node.saved_counters import load_counters, save_counters
from deploy.server.node.secondary_messages import process_name
from deploy.server.node.usage_saver import UsageSaver
from frontend.access.memberships import LoggedIn
from frontend.columnar.files import ColumnFiles
from frontend.evaluation import large_values
from frontend.offload.calls import CallWorkers
from frontend.offload.watchdog import Watchdog
from frontend.offload.worker_pool import WorkerPool
from frontend.services.backend import Backend
from frontend.services.jobs.auto_analyze import AutoAnalyze, Cluster
from frontend.services.node_leases import LeaseExpiry, has_expired_leases, has_left, holder_in
from frontend.services.node_state import NodeOptions, Services
from frontend.services.plans.plan_cache import PLAN_BYTES_MAX
from frontend.services.plans.warm_up import WarmUp
from frontend.services.region import ANSWER_SECONDS_MAX
from frontend.session.protocol.deadlocks import DeadlockDetector
from frontend.session.protocol.dropped_databases import end_sessions_of_dropped_databases
from frontend.session.protocol.job_session import JobConnection
from frontend.session.protocol.memory_pressure import end_largest
from frontend.session.protocol.revocations import Revocations
from frontend.session.protocol.startup import open_session
from frontend.session.state.client import clients_of
from frontend.session.state.clock import postgres_now
from frontend.session.state.open_transactions import local_status, serve_open_transactions
from frontend.session.state.tracked_writers import poll_tracked_writers, serve_tracked_writers
from frontend.session.system.activity import serve_activity
from frontend.session.system.cluster_statistics import serve_cluster_statistics
from frontend.session.system.node_statistics import serve_statistics
from frontend.session.system.pg_locks import serve_lock_views
from frontend.settings.profiles import PROFILES
from frontend.settings.settings import COMMIT_FAILURE_SHARE, with_unit
from frontend.sql.dsql.rules import MESSAGE_BYTES
from frontend.sql.executor.state import WORK_BYTES_MAX
from frontend.stream.destinations import Destinations
from frontend.stream.slots import PROGRESS_SECONDS, SLOTS_MAX
from frontend.stream.tail import JournalTailer
from frontend.types.collations import check_locale_name, initial_locale
from frontend.types.streamed_size import set_row_limit
from frontend.wire.auth.admission import Authenticator
from frontend.wire.cancellation import CancelRegistry
from frontend.wire.codec.limits import WireLimits
from frontend.wire.listener import Listener
from frontend.wire.tls import ServerTls
from journal.channel import Kind
from journal.configuration import Peer
from journal.proposals.transaction_ids import TransactionIds
from journal.remote.sql_node_services import JOB_LEASE_SECONDS, JobLease
from journal.system import SOCKET_PATH_BYTES_MAX
from storage.catalog.objects import Locale
from storage.local.write_spill import Overflow
from storage.optimizations import ENABLED
from storage.view import StorageView

if TYPE_CHECKING:
    from frontend.http.webhook_delivery import WebhookSenders

logger = logging.getLogger(__name__)

MINUTE_US = 60_000_000
ANALYZE_SECONDS = 2.0
STATEMENTS_NAME = "pg_stat_statements"
SEQUENCE_SECONDS_MAX = 1.0
"""How long a draining node waits for its unused sequence values to be returned."""
USAGE_SECONDS_MAX = 10.0
"""The same for a stateless gateway, whose usage records are lost unless the journal gets them."""
MEASURE_SECONDS_MAX = 2.0
"""How long a draining node measures the databases. A gateway may be stopping because its member is gone."""
SLICE_MS_MIN = 0.5
_CANCEL = Kind[bytes, bool]("cancel request")


class SqlPart(ABC):
    """A node's SQL services and their listener.

    Attributes:
        registry: Assigns the process IDs of clients.
        cancel_elsewhere: Sends a cancel key that no node of this region knows to the nodes of other regions.
        listener, revocations, port: None and 0 until `listen`.
    """

    def __init__(
        self, journal: JournalPart, backend: Backend, ids: TransactionIds, limits: WireLimits, *, has_tls: bool
    ) -> None:
        self.context = context = journal.context
        self.config = context.config
        self.registry = CancelRegistry(
            backend.node_id if context.config.node.members else context.hosted_as or backend.node_id
        )
        self.listener: Listener | None = None
        self.revocations: Revocations | None = None
        self.port = 0
        self._journal = journal
        self._limits = limits
        self._webhooks: WebhookSenders | None = None
        backend.view.history.assume_locale(_initial_locale(self.config.node))
        workers = self._worker_pool(ids, backend.view)
        watchdog = Watchdog(
            workers, max(self.config.execution.slice_ms_max, SLICE_MS_MIN) / 1000, context.memory.free_bytes
        )
        self.services = services = self._build_services(backend, workers, watchdog, has_tls)
        if (exporter_class := load_tracing()) is not None:
            services.export_trace = (exporter := exporter_class(self.config)).export
            context.closing.push_async_callback(exporter.close)
        self._deadlocks = DeadlockDetector(services)
        journal.oldest_snapshot = services.oldest_snapshot
        self.usage_saver = UsageSaver(services.usage)
        self.warm_up = WarmUp(services.planner, context.directory / RECENT_STATEMENTS_NAME)
        self.load_statistics(context.directory)
        if (secondary := context.secondary) is not None:
            self.warm_up.load(context.directory.parent.parent)  # that of the main process
            services.started_us, services.region.main = secondary.started_us, self.config.node.name
        count = self.config.node.processes if secondary is None else secondary.process_count
        services.region.siblings = {process_name(self.config.node.name, each) for each in range(count)} - {journal.name}
        if count > 1:
            services.region.is_sibling = services.slots.is_sibling = self._is_sibling
        if self._is_single_node:
            services.region.fixed_coordinator = self.config.node.name
        self._watch(watchdog)
        services.index_builds.open_session = partial(JobConnection, services, self.registry)
        context.closing.callback(services.index_builds.stop)  # before the watchdog and the workers
        self.cancel_elsewhere: Callable[[bytes], None] = lambda key: None
        self._job_lease: JobLease | None = None
        if journal.endpoint is not None:
            self._job_lease = JobLease(journal.endpoint, self._job_grantor)
            self.registry.forward = self._forward_cancel
            services.region.serve(_CANCEL, lambda link, key, reply: reply(self.registry.forwarded(key)))
            context.closing.callback(services.region.leave)
            if services.cluster_locks is not None:
                context.closing.callback(services.cluster_locks.table.peers.leave)

    @property
    def _is_single_node(self) -> bool:
        """Check whether this is a process of a node that is in no cluster."""
        secondary = self.context.secondary
        return not self.config.node.members if secondary is None else secondary.socket_directory is not None

    def _is_sibling(self, node_id: int) -> bool:
        """Check whether a node number is that of another process of this node."""
        secondary, services = self.context.secondary, self.services
        if secondary is not None and node_id == secondary.main_node_id:
            return True
        return holder_in(services.view, self.config.node.region, node_id) in services.region.siblings

    def leads(self) -> bool:
        """Check whether this node should run the cluster-wide jobs that are harmless if two nodes briefly do."""
        return self.is_in_charge()

    def is_in_charge(self) -> bool:
        """Check whether this node should run cluster-wide jobs, and no other node can."""
        return self._job_lease is not None and self._job_lease.is_held

    @abstractmethod
    def _granting_leader(self) -> Peer | None:
        """Return the leader if it may grant the job lease, otherwise None."""

    def _job_grantor(self) -> Peer | None:
        """Return the member to ask for the job lease. Only a region's coordinator asks: it is the last to go."""
        is_fit = self.services.region.coordinator is None and not (self.services.sessions.draining or self.waiting_for)
        return self._granting_leader() if is_fit else None

    def _forward_cancel(self, key: bytes) -> None:
        """Pass on a CancelRequest that is for a session of another node, so that it takes effect at most once."""

        def answered(replies: dict[str, bool]) -> None:
            if not any(replies.values()):
                self.cancel_elsewhere(key)

        self.services.region.ask_all(_CANCEL, key, answered, seconds_max=ANSWER_SECONDS_MAX, is_final=bool)

    @abstractmethod
    def _keep_conflicts_since(self, snapshot: int) -> None:
        """Tell the local adjudicator the oldest snapshot for which it must keep conflict history."""

    @property
    def waiting_for(self) -> str:
        """Return what sessions lack besides a quorum, or ""."""
        return ""

    def _build_services(self, backend: Backend, workers: WorkerPool, watchdog: Watchdog, has_tls: bool) -> Services:
        config, node, limits, directory = self.config, self.config.node, self.config.limits, self.context.directory
        reserve_bytes = (self.context.secondary or self.context.disk).reserve_bytes
        overflow = Overflow(
            directory / "transactions",
            limits.transaction_bytes_max,
            limits.transaction_memory_bytes,
            reserve_bytes * 5 // 4,  # a statement that spills fails before commits do
        )
        temporary_directory = directory / "temporary"
        # Leftovers exist only on file systems without unnamed temporary files.
        shutil.rmtree(temporary_directory, ignore_errors=True)
        profile = PROFILES[node.profile]
        if node.commit_failure_share:
            logger.warning("commit_failure_share is %g: commits will fail on purpose", node.commit_failure_share)
            defaults = {**profile.defaults, COMMIT_FAILURE_SHARE: str(node.commit_failure_share)}
            profile = replace(profile, defaults=defaults)
        if 0 < (work_bytes := limits.memory_bytes // WORK_SHARE) < WORK_BYTES_MAX:  # A query spills before it is ended.
            profile = replace(profile, defaults={**profile.defaults, "work_mem": f"{work_bytes >> 20}MB"})
        column_files, disk = None, self.context.disk
        if backend.stream is not None:
            column_files = ColumnFiles(
                directory / COLUMNS_NAME, backend.view, backend.stream.log, lambda: disk.room_bytes
            )
        options = NodeOptions(
            transaction_bytes_max=overflow.next_check_bytes(),
            overflow=overflow,
            temporary_bytes_max=limits.temporary_bytes_max,
            plan_bytes_max=min(PLAN_BYTES_MAX, limits.memory_bytes // PLAN_SHARE),
            analytics_bytes_max=limits.analytics_bytes_max or limits.memory_bytes // ANALYTICS_SHARE,
            vector_index_bytes_max=limits.vector_index_bytes_max or limits.memory_bytes // VECTOR_INDEX_SHARE,
            temporary_directory=temporary_directory,
            usage_directory=directory / "usage" if node.is_member else None,  # a leased number's are in the journal
            is_disposable=config.access.disposable,
            statistics_directory=directory / "statistics",
            extension_directory=Path(node.extension_directory) if node.extension_directory else None,
            facts={
                **profile.facts,
                "boreal.profile": node.profile,
                "max_connections": str(self._limits.connection_count_max),
                "superuser_reserved_connections": str(self._limits.superuser_reserved_count),
                "authentication_timeout": with_unit(1000 * limits.authentication_seconds, "ms"),
                "max_slot_wal_keep_size": with_unit(config.retention.slot_bytes_max >> 10, "kB"),
                "max_replication_slots": str(SLOTS_MAX),
                "log_lock_waits": "on" if config.logging.log_lock_waits else "off",
                "hba_file": config.access.hba_file,
                "ident_file": config.access.ident_file,
                "ssl": "on" if has_tls else "off",
                "ssl_ca_file": config.access.tls_client_ca_file,
            },
            cluster=node.cluster,
            is_alone=node.is_alone,
            profile=profile,
            column_files=column_files,
            slot_bytes_max=config.retention.slot_bytes_max,
            retention_us=self.context.retention_us,
            webhook_destinations=Destinations(config.access.webhook_destinations_allowed),
            password_use=partial(password_use, self.context),
            access_rules=partial(read_rules, config),
            name_mappings=partial(read_mappings, config.access),
        )
        services = Services(backend, options, workers, watchdog)
        self.context.memory.worker_ids = lambda: [worker.process.pid for worker in services.workers.running]
        self.context.memory.relieve = partial(end_largest, services)
        self.context.memory.cache_ids = lambda: [*services.columns.process_ids(), *services.vectors.process_ids()]
        self.context.memory.shed = lambda: services.columns.shed() or services.vectors.shed()
        self.context.closing.push_async_callback(services.vectors.close)
        self.context.closing.push_async_callback(services.columns.close)
        serve_activity(services)
        serve_statistics(services)
        serve_cluster_statistics(services)
        serve_open_transactions(services)
        serve_tracked_writers(services)
        serve_lock_views(services)
        return services

    def _worker_pool(self, transaction_ids: TransactionIds, view: StorageView) -> WorkerPool:
        """Create the pool of forked workers that run long and expensive statements."""
        config = self.config
        if threading.current_thread() is not threading.main_thread():
            return WorkerPool()  # in tests only: signals are delivered only to the main thread
        workers = WorkerPool(
            config.limits.forked_workers_max if ENABLED.forking else 0,
            config.limits.forked_worker_bytes_max,
            always=not config.execution.slice_ms_max,
            transaction_ids=transaction_ids,
        )
        workers.free_bytes = self.context.memory.free_bytes
        set_row_limit(config.limits.memory_bytes // VALUE_SHARE)
        if workers.enabled:
            large_values.enable_size_checks(
                CallWorkers(workers, view, self.context.memory.free_bytes),
                min(large_values.NON_OFFLOADABLE_BYTES_MAX, config.limits.memory_bytes // VALUE_SHARE),
            )
        self.context.closing.callback(large_values.disable_size_checks)
        return workers

    def _watch(self, watchdog: Watchdog) -> None:
        """Start the watchdog that detects long statements and measures how long the event loop is blocked."""
        if threading.current_thread() is threading.main_thread():
            watchdog.start(asyncio.get_running_loop())
            self.context.closing.callback(watchdog.stop)

    async def listen(self, admission: Authenticator, tls: ServerTls | None) -> str:
        """Start the PostgreSQL listener. Return the directory of its Unix socket, or its host if it has none."""
        config = self.config
        await self._join_region()
        self.listener = Listener(
            partial(open_session, self.services),
            admission=admission,
            awaits_roles=self._awaits_roles,
            tls=tls,
            registry=self.registry,
            limits=self._limits,
            busy_poll_seconds=config.execution.busy_poll_us / 1e6,
            cluster_id=config.cluster_id,
        )
        self.revocations = Revocations(self.listener, self.services.view)
        self.context.closing.push_async_callback(self.listener.drain, 0.0)
        if self.context.hosted_as or self.context.secondary is not None:
            self.port = config.ports.pg_port
        else:
            with naming("pg_port", config.ports.pg_port):
                self.port = await self.listener.start(
                    config.ports.pg_host, config.ports.pg_port, shared=config.ports.pg_port_shared
                )
        if not self.context.hosted_as:
            self.services.options.facts["port"] = str(self.port)
        return await self._listen_locally(self.listener) or config.ports.pg_host

    async def _join_region(self) -> None:
        """Find the other SQL nodes, which must be known before the first client takes a lock."""
        await self.services.region.join()

    async def _listen_locally(self, listener: Listener) -> str:
        """Listen on the Unix socket and return its directory, or "" if there is no socket."""
        if self.context.secondary is not None or (path := _unix_socket_path(self.config, self.port)) is None:
            return ""
        with naming("pg_socket_directory", str(path.parent)):
            await listener.start_unix(str(path))
        self.context.closing.callback(path.unlink, missing_ok=True)
        return str(path.parent)

    def _awaits_roles(self, done: Callable[[], None]) -> bool:
        """Start a strong read of the catalog for a login if needed. Return True if the login must wait for `done`.

        Every login takes this path, so that it sees every revocation, and so that timing does not reveal which roles
        and databases exist. If the node cannot confirm that its catalog is current, the login uses the local catalog,
        because AS OF reads also need a login.
        """
        reads = self.services.backend.reads
        if not reads.waits:
            return False
        reads.barrier(lambda _: done(), lambda _: None)  # No change of the catalog is left in flight.
        return True

    def logged_in(self) -> list[LoggedIn]:
        """Return the authenticated clients of all SQL sessions."""
        return [client.login for client in clients_of(self.services)]

    # ── background work ────────────────────────────────────────────────────────────────────────────────────────────

    def run(self) -> None:
        """Start the background work."""
        services, spawn = self.services, self.context.spawn
        services.may_deliver = not self.context.hosted_as  # until the service says that it is not suspended
        if services.backend.stream is not None:
            spawn(self._send_webhooks(services, services.backend.stream))
        spawn(self._periodic_cleanup(services))
        spawn(keep_running(lambda: self._analyze(services)))
        spawn(keep_running(self.usage_saver.run))
        spawn(self.warm_up.run(awaits_client=bool(self.context.hosted_as)))
        if self._job_lease is not None:
            spawn(self._job_lease.run())

    async def _send_webhooks(self, services: Services, tail: JournalTailer) -> None:
        """Wait until a webhook exists, then load and run webhook delivery."""
        while not any(slot.is_active_webhook for slot in services.slots.all()):  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(PROGRESS_SECONDS)
        await load_module("frontend.http.webhook_delivery")
        from frontend.http.webhook_delivery import WebhookSenders

        self._webhooks = WebhookSenders(services, tail, VERSION, self.is_in_charge)
        await self._webhooks.run()

    async def _analyze(self, services: Services) -> None:
        """Keep the planner's table statistics up to date, and delete obsolete files of saved columns."""
        cluster = (
            None
            if self.config.node.is_alone
            else Cluster(services.backend.journal, services.backend.next_transaction_id, self.leads)
        )
        analyst = AutoAnalyze(services.view, services.statistics, self._journal.lifetime.in_background, cluster)
        while True:
            await asyncio.sleep(ANALYZE_SECONDS)
            analyst.poll()
            services.columns.sweep()

    async def _periodic_cleanup(self, services: Services) -> None:
        """Run periodic cleanup.

        Release replication slots left behind by sessions, break deadlocks, and terminate sessions
        whose database was dropped or whose login was revoked. Also give the adjudicator the oldest snapshot for which
        it must keep conflict history.
        """
        expiry = LeaseExpiry(
            services.view, services.backend.journal, services.backend.next_transaction_id, time.monotonic
        )
        while True:
            self._keep_number()
            self._clean_up_after_members()
            if self.is_in_charge():  # a node that is alone may have had secondary processes before
                expiry.poll()
                services.slots.disown_all(partial(has_left, services.view))
            self._keep_conflicts_since(services.oldest_changing_snapshot())
            services.slots.clean_up()
            services.region.maintain(has_quorum=self._journal.has_joined, is_ready=not self.waiting_for)
            if services.cluster_locks is not None:
                services.cluster_locks.maintain(has_quorum=self._journal.has_joined)
            services.index_builds.poll()
            services.usage.poll()
            services.statement_statistics.gather()
            services.sequences.poll()
            services.presence.update({client.login.database for client in clients_of(services)})
            services.status_requests.poll(lambda txid: local_status(services, txid))
            services.transactions.poll()
            poll_tracked_writers(services)
            self._deadlocks.poll()
            end_sessions_of_dropped_databases(services)
            if self.revocations is not None:
                self.revocations.poll()
            await asyncio.sleep(PROGRESS_SECONDS)

    async def erase(self, before_us: int) -> None:
        """Discard the statistics, statements, conflicts, vectors and columns from before a time. Raises OSError."""
        self.services.statistics.erase(before_us)
        self.warm_up.forget()
        self.services.committer.conflicts.erase(before_us)
        self.services.vectors.stop()
        await self.services.columns.forget()
        self.services.statement_statistics.reset(0, 0, 0)  # the texts of DO blocks and DDL keep their literals

    def _keep_number(self) -> None:  # noqa: B027 - only a stateless gateway leases its number
        """Renew the lease on this node's number. Raise LeaseLost if it has been revoked."""

    def _clean_up_after_members(self) -> None:  # noqa: B027 - only a member can lead
        """Release what the sessions of removed members have left in the journal."""

    @property
    def has_jobs(self) -> bool:
        """Check whether the cluster has a webhook, a stream or an unfinished job, whichever node is in charge."""
        services = self.services
        delivers = any(slot.definition and not (slot.is_paused or slot.lost) for slot in services.slots.all())
        return delivers or any(not job.is_over for job, _ in services.index_builds.jobs())

    def work_due_seconds(self) -> float:
        """Return the time until a job or a webhook needs this node to run: 0 if one does now, infinity if never."""
        services, lease = self.services, self._job_lease
        if lease is not None and not self.is_in_charge():
            is_left_to_other = lease.refused_at - lease.refused_since > 2 * JOB_LEASE_SECONDS
            is_left_to_leader = self.config.node.is_member and self._granting_leader() is None
            if services.region.coordinator is not None or is_left_to_other or is_left_to_leader:
                return math.inf
        if any(not job.is_over for job, _ in services.index_builds.jobs()) or has_expired_leases(services.view):
            return 0.0
        if self._webhooks is not None:
            return self._webhooks.due_seconds()
        return 0.0 if any(slot.is_active_webhook for slot in services.slots.all()) else math.inf

    # ── status and shutdown ────────────────────────────────────────────────────────────────────────────────────────

    def describe(self, status: NodeStatus) -> None:
        """Fill in the fields of the status that concern sessions."""
        services = self.services
        status.sessions = len(services.sessions.open)
        status.transactions_open = sum(session.transaction_status != "I" for session in services.sessions.open)
        relation, status.refused_per_minute = services.committer.conflicts.most_contended(postgres_now() - MINUTE_US)
        if relation:
            found = services.view.catalogs.find(relation)
            status.refused_for = found.name if found is not None else "a dropped table"
        if status.cluster is not None:
            status.cluster.read_path = services.backend.reads.path

    async def drain(self) -> None:
        """Give open transactions `drain_seconds` to finish."""
        if self.listener is not None:
            await self.listener.drain(self.config.lifecycle.drain_seconds)

    def load_statistics(self, directory: Path) -> None:
        """Add the statistics that an earlier process or a secondary process has saved, and delete their files."""
        self.services.statement_statistics.load(directory / STATEMENTS_NAME)
        load_counters(self.services, directory)
        self.warm_up.load(directory)  # This file stays, for secondary processes and for a start after a crash.

    async def save_statistics(self) -> None:
        """Save the usage and the statistics, after `drain`."""
        services = self.services
        if self.config.node.is_member or self._journal.has_quorum_at_stop:  # or the storage nodes are asleep too
            await self.usage_saver.save(measure_seconds_max=MEASURE_SECONDS_MAX)
        services.statement_statistics.save(self.context.directory / STATEMENTS_NAME)
        save_counters(services, self.context.directory)
        self.warm_up.save()

    async def commit_local_state(self) -> None:
        """Commit this node's usage and return its unused sequence values. No statement may be running at the call."""
        services = self.services
        returned, usage_cleared, published = asyncio.Event(), asyncio.Event(), asyncio.Event()
        services.usage.publish(published.set)
        services.sequences.release_unused(returned.set)
        if services.sessions.draining or not services.sessions.open:
            services.presence.leave(usage_cleared.set)
        else:
            usage_cleared.set()
        with contextlib.suppress(TimeoutError):  # without a quorum, the effect is the same as after a crash
            async with asyncio.timeout(SEQUENCE_SECONDS_MAX if self.config.node.is_member else USAGE_SECONDS_MAX):
                for done in (returned, usage_cleared, published):
                    await done.wait()


def _initial_locale(node: NodeSettings) -> Locale:
    name = node.locale or ("en_US.UTF-8" if node.profile == "postgres" else "C")
    if not check_locale_name(name):
        raise ConfigError(f'locale: "{name}" is unknown; use C, C.UTF-8 or a name such as de_DE.UTF-8')
    return initial_locale(name)


def wire_limits(config: Config) -> WireLimits:
    """Return the connection limits from the settings, lowered to fit the file descriptor limit."""
    limit = descriptor_limit()
    clients = clients_max(limit)
    if clients <= config.limits.superuser_reserved_connections:
        raise ConfigError(f"this process may open {limit} files (ulimit -n, LimitNOFILE=), too few to serve clients")
    if clients < config.limits.connections_max:
        logger.warning(
            "connections_max is %d instead of %d: this process may open %d files",
            clients,
            config.limits.connections_max,
            limit,
        )
    is_strict = PROFILES[config.node.profile].is_strict
    return WireLimits(
        message_bytes_max=MESSAGE_BYTES.maximum if is_strict else WireLimits.message_bytes_max,
        connection_count_max=min(clients, config.limits.connections_max),
        superuser_reserved_count=config.limits.superuser_reserved_connections,
        authentication_seconds_max=config.limits.authentication_seconds,
        authenticating_count_max=pending_connections_max(limit),
    )


def _unix_socket_path(config: Config, port: int) -> Path | None:
    """Return the path of the Unix socket for PostgreSQL clients. Raise ConfigError if a configured one is too long.

    By default the socket is in the data directory, where it gives access to the owner of the data. If that default path
    is too long, only log a warning and return None, so that the node can still start.
    """
    directory = config.ports.pg_socket_directory
    path = Path(directory or config.node.data_directory).absolute() / f".s.PGSQL.{port}"
    if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX:
        return path
    message = f"the path of the Unix socket, {path}, is longer than {SOCKET_PATH_BYTES_MAX} bytes"
    if directory:
        raise ConfigError(f"pg_socket_directory: {message}")
    logger.warning("%s; no socket was created; set pg_socket_directory to a shorter path", message)
    return None
