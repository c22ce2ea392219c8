"""The composition root: starts a node's roles in one process from its configuration, and stops them.

    Config ──▶ Node.start:  lock the data directory
                            journal replica  ──events──▶ storage view
                            HTTP; join the other members
                            gateway  ◀──▶ PostgreSQL listener
               Node.stop:   transfer leadership, drain connections, stop the replica, close the storage view

A witness runs only a replica and HTTP. Every other member serves clients whether or not it is the leader: its replica
forwards their commits, and `deploy.node.strong_reads` confirms that their reads are current.

No module below this one knows how the parts are wired together.

**What stops a node.** Any NodeFatal does, whether it is raised in the journal (a failed fsync, a damaged file) or by a
reader of the storage view. In the latter case the next start rebuilds the storage view (`deploy.data.view_consumer`). A
journal that cannot be trusted is left untouched for an operator to examine.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import gc
import importlib
import logging
import math
import os
import shutil
import socket
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from deploy import VERSION
from deploy.admin.api import SOCKET_NAME, Control
from deploy.backup.status_file import read_record
from deploy.certificates import (
    certificate_expiry_times,
    ensure_local_tls,
    make_self_signed,
    names_in,
    peer_contexts,
    renew_peer_contexts,
)
from deploy.config import Config, ConfigError
from deploy.data.checkpoints import Checkpoints
from deploy.data.retention import Limits, Retention
from deploy.data.view_consumer import BASE_NAME, ViewConsumer, install_received_base, mark_damaged
from deploy.data_directory import lock, make_private, refuse_unfinished
from deploy.debug.node_state import Picture, capture_node_state
from deploy.monitoring.diagnostics import problems_of
from deploy.monitoring.loop_lag import LoopLagMonitor
from deploy.monitoring.status import NodeStatus, cluster_status, utc_text
from deploy.node.auth_config import CatalogRoles, load_access, read_mappings, read_rules
from deploy.node.exit_status import EXIT_AGAIN, EXIT_VIEW, exit_status
from deploy.node.file_limits import clients_max, descriptor_limit, pending_connections_max
from deploy.node.journal_adapters import HistoryAdapter, JournalAdapter
from deploy.node.readiness import Readiness
from deploy.node.socket_activation import end_when_idle, passed_socket
from deploy.node.strong_reads import ReplicaReads
from deploy.node.usage_saver import UsageSaver
from deploy.sandbox.faults import Faults, FaultyNetwork, SkewedClock
from deploy.sandbox.faulty_disk import FaultyDisk, FaultySynchronizer
from frontend.access.memberships import LoggedIn
from frontend.evaluation import large_values
from frontend.evaluation.strong_reads import LocalReads, StrongReads
from frontend.gateway.auto_analyze import AutoAnalyze, Cluster
from frontend.gateway.node_state import Gateway
from frontend.gateway.region import Region
from frontend.http import lazy_listener
from frontend.offload.watchdog import Watchdog
from frontend.offload.worker_pool import WorkerPool
from frontend.session.protocol.deadlocks import end_deadlocks, serve_lock_waits
from frontend.session.protocol.dropped_databases import end_sessions_of_dropped_databases
from frontend.session.protocol.startup import open_session
from frontend.session.state.client import clients_of
from frontend.session.state.clock import postgres_now
from frontend.session.system.activity import serve_activity
from frontend.session.system.pg_locks import serve_lock_views
from frontend.settings.profiles import PROFILES
from frontend.settings.settings import COMMIT_FAILURE_SHARE, with_unit
from frontend.sql.dsql.rules import MESSAGE_BYTES
from frontend.stream.retention import SlotRetention
from frontend.stream.slots import PROGRESS_SECONDS, SLOTS_MAX
from frontend.stream.tail import JournalTailer
from frontend.wire.auth.admission import Authenticator
from frontend.wire.cancellation import CancelRegistry
from frontend.wire.codec.limits import WireLimits
from frontend.wire.listener import Listener
from frontend.wire.session_contract import Startup
from frontend.wire.tls import ServerTls, load_server_tls
from journal.environment import Environment, FixedClockError
from journal.errors import BorealError, NodeFatal
from journal.event import Verdict
from journal.runtime.host import real_environment
from journal.runtime.replica import Replica, ReplicaSettings
from storage.local.write_spill import Overflow
from storage.optimizations import ENABLED
from storage.view import StorageView

if TYPE_CHECKING:
    from deploy.node.http import NodeHttpServer
    from frontend.http.webhook_delivery import WebhookSenders

logger = logging.getLogger(__name__)

HOUR_US = 3_600_000_000
MINUTE_US = 60_000_000
ANALYZE_SECONDS = 2.0
COLLECT_SECONDS = 5.0
COLLECT_KEYS = 500
ARCHIVE_INTERVAL_SECONDS = 0.5
ARCHIVE_AFTER_US = 1_000_000
"""Minimum age before a superseded version is archived. Change streams that keep up read recently superseded ones."""
READ_SECONDS_MAX = 0.9
"""Timeout for a quorum to confirm a strong read, chosen so that the client gets its error within a second."""
STATEMENTS_NAME = "pg_stat_statements"
SEQUENCE_SECONDS_MAX = 1.0
"""How long a draining node waits for its unused sequence values to be returned."""
RENEWAL_CHECK_SECONDS = 86_400.0
SLICE_MS_MIN = 0.5
SOCKET_PATH_BYTES_MAX = 107  # sockaddr_un, unix(7)


class Node:
    """A running node.

    Args:
        config: See `deploy.config`.
        environment: Sources of time, randomness, disk and network. None means those of the host.
        hosted_as: For a cluster of `boreal serve`, a number from 1 that distinguishes its cancel keys from those of the
            others. Such a node opens no TCP port: the service passes it its clients (`Listener.adopt`), and its admin
            API is a Unix socket in `pg_socket_directory`.

    Attributes:
        stopped: Set when the node has stopped, on request or because of a fatal error (`fatal`).
        pg_port, http_port: The listening ports, once started. `pg_port` is 0 on a witness.
        view, gateway, listener: None on a witness.
        http: None until the first HTTP connection.
    """

    def __init__(self, config: Config, environment: Environment | None = None, *, hosted_as: int = 0) -> None:
        self.config = config
        self._is_hosted = bool(hosted_as)
        self._webhooks: WebhookSenders | None = None
        self._faults = Faults(Path(config.faults_file), config.peers) if config.faults_file else None
        self._environment = environment or _environment(config, self._faults)
        self.stopped = asyncio.Event()
        self.fatal: BaseException | None = None
        self.pg_port = 0
        self.http_port = 0
        self.view: StorageView | None = None
        self.gateway: Gateway | None = None
        self.listener: Listener | None = None
        self.http: NodeHttpServer | None = None
        self._registry = CancelRegistry(hosted_as or config.node_id)
        self.retention: Retention | None = None
        self.reads: StrongReads = LocalReads()
        self.loop_waiting = LoopLagMonitor()
        self._readiness: Readiness | None = None
        self._peer_tls: tuple[ssl.SSLContext, ssl.SSLContext] | tuple[None, None] = (None, None)
        self._draining = False
        self._began = time.monotonic()
        self._closing = contextlib.AsyncExitStack()

    async def start(self) -> None:
        """Start all components and return when clients can connect. On failure, undo the partial startup.

        A member waits up to `join_seconds` for the others and then continues without them. It rejects strong reads and
        writes until a quorum is available.

        Raises:
            BorealError: For example, the data directory is in use, the journal is damaged, or TLS files are invalid.
            OSError: A port is in use.
        """
        asyncio.get_running_loop().set_exception_handler(self._on_loop_exception)
        try:
            await self._start()
        except BaseException:
            await self._closing.aclose()
            raise

    async def _start(self) -> None:
        config = self.config
        began = time.perf_counter()
        access = load_access(config)
        self._limits = _wire_limits(config)
        memory_bytes = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
        if config.cache_bytes > memory_bytes:  # RocksDB allocates the cache's hash table up front
            raise ConfigError(
                f"cache_bytes {config.cache_bytes} is more than this host's memory of {memory_bytes} bytes"
            )
        directory = Path(config.data_directory)
        directory.mkdir(0o700, parents=True, exist_ok=True)
        self._closing.enter_context(lock(directory))
        refuse_unfinished(directory)
        make_private(directory)
        self._tls = _load_tls(config)  # under the lock, because it may create or renew certificates
        install_received_base(self._environment.disk, directory)
        following: ViewConsumer | None = None
        if not config.is_witness:
            following = ViewConsumer(directory, config.cache_bytes)
            self._closing.callback(following.close)
        self._peer_tls = _peer_tls(config)
        self.replica = _replica(config, self._environment, *self._peer_tls)
        if self._faults is not None:
            self._spawn(self._faults.run())
        view_opened = time.perf_counter()
        with _naming("peer_port", config.peer_address[1]):
            await self.replica.start()
        journal_opened = time.perf_counter()
        self._closing.push_async_callback(self.replica.stop)
        self.replica.lifetime.failed.add_done_callback(self._on_failed)
        replayed = 0
        if following is not None:
            replayed = await following.follow(self.replica, is_member=bool(config.members))
            self.view = following.view
        view_current = time.perf_counter()
        if config.members:
            self.reads = _reads(config, self.replica, self._environment)
            self._readiness = Readiness(partial(self.replica.reads.barrier, for_client=False))
            self._spawn(self._readiness.run())
        self.retention = self._retention()
        if self.view is not None:
            self.replica.feeds.base = self.retention
            self.gateway = self._gateway(self.view)
            self._usage_saver = UsageSaver(self.gateway.usage)
            self.gateway.statement_statistics.load(directory / STATEMENTS_NAME)
            self.gateway.watchdog = self._watch(self.gateway.workers)
        roles = CatalogRoles(self.view) if self.view is not None else None
        self._admission = Authenticator(access, roles, tls_required=config.tls_required, cluster=config.cluster)
        self._closing.callback(self._admission.close)
        checkpoints = Checkpoints(self.view, directory) if self.view is not None else None
        cluster = config.cluster if config.members else ""
        control = Control(self.replica, directory, cluster, checkpoints, self.retention, self._diagnostic_state)
        url = await (self._listen_admin_only if self._is_hosted else self._listen_http)(control)
        control.open(url)
        self._closing.callback(control.close)
        await self._join()
        if self.gateway is not None:
            pg_host = await self._listen(self.gateway, self._tls)
            control.open(url, pg_host, self.pg_port)
            if self.gateway.stream is not None:
                self._spawn(self._send_webhooks(self.gateway, self.gateway.stream))
            self._spawn(self._collect_garbage())
            asyncio.get_running_loop().call_later(ARCHIVE_INTERVAL_SECONDS, self._archive_versions)
            asyncio.get_running_loop().call_later(ARCHIVE_INTERVAL_SECONDS, self._read_ahead)
            self._spawn(self._periodic_cleanup(self.gateway))
            self._spawn(self._analyze(self.gateway))
            self._spawn(self._usage_saver.run())
        self._spawn(self.retention.run())
        if config.local_ca_directory is not None:
            self._spawn(self._renew_certificates())
        self.loop_waiting.start()
        self._closing.callback(self.loop_waiting.stop)
        logger.info(
            "storage view opened in %.2f s, journal in %.2f s, %d events replayed in %.2f s, listening after %.2f s",
            view_opened - began,
            journal_opened - view_opened,
            replayed,
            view_current - journal_opened,
            time.perf_counter() - began,
        )

    async def stop(self) -> None:
        """Drain and stop the node.

        Leadership moves to another member, open transactions get `drain_seconds` to finish, no new ones start, and
        finally all state is made durable.
        """
        self._draining = True
        if self.gateway is not None:
            self.gateway.draining = True
        await self._hand_over()
        if self.http is not None:
            await self.http.drain()
        if self.listener is not None:
            await self.listener.drain(self.config.drain_seconds)
        if self.gateway is not None:
            await self._usage_saver.save()
            self.gateway.statement_statistics.save(Path(self.config.data_directory) / STATEMENTS_NAME)
            returned, usage_cleared, published = asyncio.Event(), asyncio.Event(), asyncio.Event()
            self.gateway.usage.publish(published.set)
            self.gateway.sequences.release_unused(returned.set)
            self.gateway.presence.leave(usage_cleared.set)
            with contextlib.suppress(TimeoutError):  # without a quorum, the effect is the same as after a crash
                done = asyncio.gather(returned.wait(), usage_cleared.wait(), published.wait())
                await asyncio.wait_for(done, SEQUENCE_SECONDS_MAX)
        await self._closing.aclose()
        self.stopped.set()

    def reload(self) -> None:
        """Reload certificates, keys and access rules for new connections.

        If a file is invalid, log the error and keep the old configuration.
        """
        try:
            tls, access = _load_tls(self.config), load_access(self.config)
            if self._peer_tls[0] is not None:
                renew_peer_contexts(self._peer_tls, *_peer_files(self.config))
        except BorealError as error:
            logger.error("could not reload certificates and access rules: %s", error)
            return
        self._admission.access = access
        self._use_tls(tls)
        logger.info("reloaded certificates and access rules; changes to other settings require a restart")

    def _use_tls(self, tls: ServerTls | None) -> None:
        self._tls = tls
        if self.listener is not None:
            self.listener.tls = tls
        if self.http is not None:
            self.http.set_tls(tls)

    async def _renew_certificates(self) -> None:
        """Renew the certificates of the local CA before they expire."""
        while True:
            await asyncio.sleep(RENEWAL_CHECK_SECONDS)
            try:
                self._use_tls(_load_tls(self.config))
            except BorealError as error:
                logger.error("could not renew the certificates of the local CA: %s", error)

    async def abandon(self) -> None:
        """Release all resources without draining. Used after a fatal error and in crash tests."""
        await self._closing.aclose()

    # ── components ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _gateway(self, view: StorageView) -> Gateway:
        config = self.config
        overflow = Overflow(
            Path(config.data_directory) / "transactions", config.transaction_bytes_max, config.transaction_memory_bytes
        )
        temporary_directory = Path(config.data_directory) / "temporary"
        shutil.rmtree(
            temporary_directory, ignore_errors=True
        )  # leftovers exist only on file systems without unnamed temporary files
        profile = PROFILES[config.profile]
        if config.commit_failure_share:
            logger.warning("commit_failure_share is %g: commits will fail on purpose", config.commit_failure_share)
            defaults = {**profile.defaults, COMMIT_FAILURE_SHARE: str(config.commit_failure_share)}
            profile = replace(profile, defaults=defaults)
        clock = self._environment.clock
        region = Region(config.name, self.replica.post_in_region, clock.monotonic, clock.wall_us)
        self.replica.join_region(region.on_connection, region.on_message)
        gateway = Gateway(
            view,
            JournalAdapter(self.replica, retries=bool(config.members)),
            HistoryAdapter(self.replica),
            self.replica.transaction_ids.next,
            several_ids=self.replica.transaction_ids.several,
            node_id=config.node_id,
            transaction_bytes_max=overflow.memory_bytes_max,
            overflow=overflow,
            temporary_bytes_max=config.temporary_bytes_max,
            temporary_directory=temporary_directory,
            usage_directory=Path(config.data_directory) / "usage",
            statistics_directory=Path(config.data_directory) / "statistics",
            reads=self.reads,
            facts={
                **profile.facts,
                "boreal.profile": config.profile,
                "max_connections": str(self._limits.connection_count_max),
                "superuser_reserved_connections": str(self._limits.superuser_reserved_count),
                "authentication_timeout": with_unit(1000 * config.authentication_seconds, "ms"),
                "max_slot_wal_keep_size": with_unit(config.slot_bytes_max >> 10, "kB"),
                "max_replication_slots": str(SLOTS_MAX),
                "log_lock_waits": "on" if config.log_lock_waits else "off",
                "hba_file": config.hba_file,
                "ident_file": config.ident_file,
                "ssl": "on" if self._tls is not None else "off",
                "ssl_ca_file": config.tls_client_ca_file,
            },
            workers=self._worker_pool(),
            stream=JournalTailer(self.replica.events, view, self.replica.applier.mark_active),
            cluster=config.cluster,
            is_alone=not config.members,
            profile=profile,
            region=region,
        )
        gateway.region_locks.frontier.hurry = partial(self.replica.reads.barrier, lambda _: None)
        serve_activity(gateway)
        serve_lock_views(gateway)
        serve_lock_waits(gateway)
        builds, lifetime = gateway.index_builds, self.replica.lifetime
        builds.leads, builds.run_in_background, builds.later = self._leads, lifetime.in_background, lifetime.later
        if config.members:
            gateway.usage.is_multi_region = self.replica.transport.is_multi_region
        gateway.access_rules = partial(read_rules, config)
        gateway.name_mappings = partial(read_mappings, config)
        gateway.slot_retention = SlotRetention(
            gateway.slots, self.replica.events, bytes_max=config.slot_bytes_max, retention_us=self._retention_us
        )
        return gateway

    def _leads(self) -> bool:
        return self.replica.is_leader

    @property
    def _retention_us(self) -> int:
        return round(self.config.retention_hours * 3_600_000_000)

    def _retention(self) -> Retention:
        config, replica = self.config, self.replica

        def slots_lsn() -> int | None:
            if self.gateway is None or self.gateway.slot_retention is None:
                return None  # a witness has no replication slots
            needed = self.gateway.slot_retention.needed()
            return needed.lsn if needed is not None else None

        return Retention(
            Limits(round(config.journal_retention_hours * HOUR_US), config.journal_bytes_max),
            Path(config.data_directory) / BASE_NAME,
            replica.events,
            replica.keeper,
            lambda: replica.clock.last_us,
            self.view,
            round(config.retention_hours * HOUR_US),
            slots_lsn,
        )

    def _logged_in(self) -> list[LoggedIn]:
        """Return all authenticated clients on both ports."""
        followers = self.http.readers if self.http is not None else []
        return (
            [client.login for client in clients_of(self.gateway)] + followers if self.gateway is not None else followers
        )

    def _is_in_charge(self) -> bool:
        """Check whether this node should run cluster-wide tasks: it holds the leader lease, so no other node can."""
        return self.replica.reads.has_lease

    def _worker_pool(self) -> WorkerPool:
        """Create the pool of forked workers that run long and expensive statements."""
        config = self.config
        if threading.current_thread() is not threading.main_thread():
            return WorkerPool()  # in tests only: signals are delivered only to the main thread
        copies = WorkerPool(
            config.copies_max if ENABLED.forking else 0,
            config.copy_bytes_max,
            always=not config.slice_ms_max,
            transaction_ids=self.replica.transaction_ids,
        )
        if copies.enabled:
            large_values.enable_size_checks(offload=copies.offload)
        self._closing.callback(large_values.disable_size_checks)
        return copies

    def _watch(self, copies: WorkerPool) -> Watchdog:
        """Start the watchdog that detects long statements and measures how long the event loop is blocked."""
        watchdog = Watchdog(copies, max(self.config.slice_ms_max, SLICE_MS_MIN) / 1000)
        if threading.current_thread() is threading.main_thread():
            watchdog.start(asyncio.get_running_loop())
            self._closing.callback(watchdog.stop)
        return watchdog

    async def _listen_http(self, control: Control) -> str:
        """Open the HTTP port and return its URL."""
        host = self.config.http_host
        with _naming("http_port", self.config.http_port):
            sockets = await lazy_listener.listen(host, self.config.http_port)
        self.http_port = sockets[0].getsockname()[1]
        self._closing.push_async_callback(self._close_http, sockets)
        self._spawn(self._serve_http(sockets, control))
        return f"http://{f'[{host}]' if ':' in host else host}:{self.http_port}"

    async def _listen_admin_only(self, control: Control) -> str:
        """Serve the admin API on a Unix socket, and return the socket's path."""
        from deploy.admin.handlers import AdminHandlers

        path = f"{self.config.pg_socket_directory}/{SOCKET_NAME}"
        await self._closing.enter_async_context(AdminHandlers(control).serve_on(path))
        return path

    async def _serve_http(self, sockets: list[socket.socket], control: Control) -> None:
        """Wait for the first HTTP connection, then load and start the HTTP server (`frontend.http.lazy_listener`)."""
        await lazy_listener.wait_until_readable(sockets)
        await _load("deploy.node.http")
        from deploy.node.http import NodeHttpServer

        self.http = NodeHttpServer(self, self._admission, control, self._logged_in, self._registry)
        await self.http.start(sockets, self._tls)

    async def _close_http(self, sockets: list[socket.socket]) -> None:
        if self.http is not None:
            await self.http.stop()
        for each in sockets:
            each.close()

    async def _send_webhooks(self, gateway: Gateway, tail: JournalTailer) -> None:
        """Wait until a webhook exists, then load and run webhook delivery."""
        while not any(slot.is_active_webhook for slot in gateway.slots.all()):  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(PROGRESS_SECONDS)
        await _load("frontend.http.webhook_delivery")
        from frontend.http.webhook_delivery import WebhookSenders

        self._webhooks = WebhookSenders(gateway, tail, VERSION, self._is_in_charge)
        await self._webhooks.run()

    async def _listen(self, gateway: Gateway, tls: ServerTls | None) -> str:
        """Start the PostgreSQL listener. Return the directory of its Unix socket, or its host if it has none."""
        config = self.config
        registry = self._registry
        registry.forward = self.replica.broadcast_note if config.members else None
        self.replica.on_note = registry.forwarded
        self.listener = Listener(
            partial(open_session, gateway),
            admission=self._admission,
            awaits_roles=self._awaits_roles,
            tls=tls,
            registry=registry,
            limits=self._limits,
            busy_poll_seconds=config.busy_poll_us / 1e6,
            cluster_id=config.cluster_id,
        )
        self.replica.applier.on_answered = self.listener.flush
        self._closing.push_async_callback(self.listener.drain, 0.0)
        if self._is_hosted:
            self.pg_port = config.pg_port
        else:
            with _naming("pg_port", config.pg_port):
                self.pg_port = await self.listener.start(
                    config.pg_host, config.pg_port, shared=config.pg_port_shared, passed=passed_socket()
                )
        socket_directory = await self._listen_locally(self.listener)
        if config.idle_exit_seconds:
            self._spawn(end_when_idle(config.idle_exit_seconds, self.listener, lambda: len(self._logged_in())))
        return socket_directory or config.pg_host

    async def _listen_locally(self, listener: Listener) -> str:
        """Listen on the Unix socket and return its directory, or "" if there is no socket.

        By default the socket is in the data directory, where it gives access to the owner of the data. If that default
        path is too long, only log a warning, so that the node can still start.
        """
        directory = self.config.pg_socket_directory
        path = Path(directory or self.config.data_directory).absolute() / f".s.PGSQL.{self.pg_port}"
        if len(os.fsencode(path)) > SOCKET_PATH_BYTES_MAX:
            message = f"the path of the Unix socket, {path}, is longer than {SOCKET_PATH_BYTES_MAX} bytes"
            if directory:
                raise ConfigError(f"pg_socket_directory: {message}")
            logger.warning("%s; no socket was created; set pg_socket_directory to a shorter path", message)
            return ""
        with _naming("pg_socket_directory", str(path.parent)):
            await listener.start_unix(str(path))
        self._closing.callback(path.unlink, missing_ok=True)
        return str(path.parent)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a task for the lifetime of the node. An exception in the task stops the node."""
        task = asyncio.get_running_loop().create_task(work)
        task.add_done_callback(self._on_task_done)
        self._closing.callback(task.cancel)

    # ── cluster membership ─────────────────────────────────────────────────────────────────────────────────────────

    async def _join(self) -> None:
        """Wait up to `join_seconds` until this member has applied everything that is committed."""
        if self._readiness is None:
            return
        joined = asyncio.ensure_future(self._readiness.joined(self.config.join_seconds))
        ends: tuple[asyncio.Future[Any], ...] = (joined, self.replica.lifetime.failed)
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        if self.replica.lifetime.failed.done():
            joined.cancel()
            raise self.replica.lifetime.failed.result()
        if await joined:
            logger.info(
                "joined: the leader is %s, position %d", self.replica.leader_name, self.replica.frontier.position
            )
        else:
            logger.warning(
                "%s; continuing without a quorum",
                self._readiness.reason or "no response from a majority of the members",
            )

    async def _hand_over(self) -> None:
        """Transfer leadership before shutting down. If no member is suitable, the others elect a leader later."""
        if not self.config.members or not self.replica.is_leader:
            return
        ended: asyncio.Future[Verdict | None] = asyncio.get_running_loop().create_future()
        self.replica.members.transfer(None, ended.set_result)
        verdict = await ended
        if verdict is not None:
            logger.warning("could not transfer leadership before shutdown: %s", verdict.reason)

    # ── status ─────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def has_joined(self) -> bool:
        """Check whether a quorum recently confirmed that this node is up to date.

        A single node is its own quorum.
        """
        return self.replica.is_leader if self._readiness is None else self._readiness.has_majority

    @property
    def is_ready(self) -> bool:
        """Check whether the node is serving clients and can commit their writes."""
        serving = self.listener is not None or self.config.is_witness
        return serving and self.has_joined and not self._draining

    def work_due_seconds(self) -> float:
        """Return the time until a job or a webhook needs this node to run: 0 if one does now, infinity if none will."""
        gateway = self.gateway
        assert gateway is not None
        if any(not job.is_over for job, _ in gateway.index_builds.jobs()):
            return 0.0
        if self._webhooks is not None:
            return self._webhooks.due_seconds()
        return 0.0 if any(slot.is_active_webhook for slot in gateway.slots.all()) else math.inf

    def status(self) -> NodeStatus:
        """Return the status reported by `GET /status` and `boreal status`."""
        from deploy.monitoring.metrics import (
            resident_bytes,
            transactions_open,  # imported on first use
        )

        config, gateway, readiness = self.config, self.gateway, self._readiness
        kept = self.retention.kept if self.retention is not None else None
        backup = read_record(Path(config.data_directory))
        status = NodeStatus(
            ready=self.is_ready,
            draining=self._draining,
            leader=self.replica.is_leader,
            name=config.name,
            node_id=config.node_id,
            region=config.region,
            roles=config.roles,
            version=VERSION,
            position=self.view.frontier.position if self.view is not None else 0,
            journal_position=self.replica.frontier.position,
            sessions=len(gateway.sessions) if gateway is not None else 0,
            transactions_open=transactions_open(gateway) if gateway is not None else 0,
            uptime_seconds=round(time.monotonic() - self._began, 3),
            resident_bytes=resident_bytes(),
            journal_begins=kept.position if kept is not None else 0,
            journal_begins_at=utc_text(kept.commit_ts) if kept is not None else "",
            journal_bytes=kept.byte_count if kept is not None else 0,
            journal_held_by=kept.held_by if kept is not None else "",
            disk_ms=round(self.replica.driver.disk_seconds * 1000, 1),
            backup_at=utc_text(round(backup.at * 1e6)) if backup is not None else "",
        )
        with contextlib.suppress(OSError):  # a node with a failing disk must still report the rest
            status.disk_total_bytes, _, status.disk_free_bytes = shutil.disk_usage(config.data_directory)
        if gateway is not None:
            relation, status.refused_per_minute = gateway.conflicts.most_contended(postgres_now() - MINUTE_US)
            if relation:
                found = gateway.view.catalogs.find(relation)
                status.refused_for = found.name if found is not None else "a dropped table"
        if readiness is not None:
            if not readiness.has_majority:
                status.waiting_for = f"a majority of the members: {readiness.reason or 'no answer'}"
            report = self.replica.report()
            if report.turned_away_by:
                status.waiting_for = (
                    f"{', '.join(report.turned_away_by)} to accept {config.name} as a member (it may have been removed)"
                )
            status.cluster = cluster_status(
                report,
                cluster=config.cluster,
                now_us=self._environment.clock.wall_us(),
                has_majority=readiness.has_majority,
                read_path=self.reads.path if gateway is not None else None,
            )
            status.cluster.clock_distrusted = self.replica.reads.clock_watch.distrusted
        status.problems = list(problems_of(status, certificate_expiry_times(config), backup))
        return status

    def _diagnostic_state(self) -> Picture:
        from deploy.monitoring.metrics import (
            NodeMetrics,  # already loaded by the HTTP server that received this request
        )

        return capture_node_state(self.status(), self.config, NodeMetrics(self))

    # ── fatal errors and background tasks ──────────────────────────────────────────────────────────────────────────

    def _on_failed(self, future: asyncio.Future[NodeFatal]) -> None:
        """Stop the node because the journal has failed."""
        if not future.cancelled():
            self._fail(future.result())

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._fail(error)

    def _on_loop_exception(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Handle an uncaught exception. NodeFatal stops the node; anything else is a bug and is logged."""
        error = context.get("exception")
        if isinstance(error, NodeFatal):
            self._fail(error)
        else:
            loop.default_exception_handler(context)

    def _fail(self, error: BaseException) -> None:
        if self.fatal is not None:
            return
        self.fatal = error
        if exit_status(error) == EXIT_VIEW:
            mark_damaged(Path(self.config.data_directory))
            logger.critical(
                "the node is stopping: %s; the next start rebuilds the storage view from the event log", error
            )
        elif exit_status(error) != EXIT_AGAIN:
            logger.critical("the node is stopping: %s", error)
        self.stopped.set()

    async def _collect_garbage(self) -> None:
        """Remove, in small batches, superseded versions that are past retention and not needed by a slot."""
        view, gateway, retention_us = self.view, self.gateway, self._retention_us
        assert view is not None
        assert gateway is not None
        assert gateway.slot_retention is not None
        while retention_us:
            await asyncio.sleep(COLLECT_SECONDS)
            now_us = self.replica.clock.last_us
            gateway.slot_retention.invalidate_lagging(now_us)
            needed = gateway.slot_retention.needed()
            horizon = now_us - retention_us if needed is None else min(now_us - retention_us, needed.commit_ts)
            # Recheck the oldest snapshot before each batch: an AS OF read may have started since the previous one.
            while horizon > 0 and view.collect(min(horizon, gateway.oldest_snapshot()), COLLECT_KEYS):  # noqa: ASYNC110 - a pause between slices
                await asyncio.sleep(0.01)

    async def _analyze(self, gateway: Gateway) -> None:
        """Keep the planner's table statistics up to date."""
        cluster = Cluster(gateway.journal, gateway.next_transaction_id, self._leads) if self.config.members else None
        analyst = AutoAnalyze(gateway.view, gateway.statistics, self.replica.lifetime.in_background, cluster)
        while True:
            await asyncio.sleep(ANALYZE_SECONDS)
            analyst.poll()

    def _archive_versions(self) -> None:
        """Move superseded versions that no open snapshot reads to the version archive, in small batches."""
        view, gateway, lifetime = self.view, self.gateway, self.replica.lifetime
        if not lifetime.running or view is None or gateway is None:
            return
        before_us = self.replica.environment.clock.wall_us() - ARCHIVE_AFTER_US
        # A snapshot does not read what its own commit has superseded. An idle node thus archives its last commit too.
        if view.archive(min(before_us, gateway.oldest_snapshot() + 1)):
            lifetime.in_background(self._archive_versions)
        else:
            lifetime.later(ARCHIVE_INTERVAL_SECONDS, self._archive_versions)

    def _read_ahead(self) -> None:
        """Prefetch data that is likely to be read again, in small batches."""
        view, lifetime = self.view, self.replica.lifetime
        if not lifetime.running or view is None:
            return
        if view.read_ahead():
            lifetime.in_background(self._read_ahead)
        else:
            lifetime.later(ARCHIVE_INTERVAL_SECONDS, self._read_ahead)

    async def _periodic_cleanup(self, gateway: Gateway) -> None:
        """Run periodic cleanup.

        Release replication slots and advisory locks left behind by sessions, break deadlocks, and terminate sessions
        whose database was dropped. Also give the adjudicator the oldest snapshot for which it must keep conflict
        history.
        """
        while True:
            self.replica.machine.adjudicator.kept_since = gateway.oldest_changing_snapshot()
            gateway.slots.clean_up()
            gateway.region.maintain(has_quorum=self.has_joined)
            gateway.region_locks.frontier.check()
            gateway.locks.maintain()
            gateway.index_builds.poll()
            gateway.usage.poll()
            gateway.presence.update({client.login.database for client in clients_of(gateway)})
            end_deadlocks(gateway)
            end_sessions_of_dropped_databases(gateway)
            await asyncio.sleep(PROGRESS_SECONDS)

    def _awaits_roles(self, startup: Startup, done: Callable[[], None]) -> bool:
        """Start a strong read of the catalog for a login if needed. Return True if the login must wait for `done`.

        Password logins always take this path, so that timing does not reveal which roles and databases exist. If the
        node cannot confirm that its catalog is current, the login uses the local catalog, because AS OF reads also need
        a login.
        """
        assert self.view is not None
        catalog = self.view.catalogs.first
        is_known = catalog.role(startup.user) is not None and catalog.database_named(startup.database) is not None
        if not self.reads.waits or (startup.authentication in ("trust", "peer", "cert") and is_known):
            return False
        self.reads.barrier(lambda _: done())
        return True


async def _load(module: str) -> None:
    """Import a large module in a thread, so that clients are still served in the meantime."""
    await asyncio.to_thread(importlib.import_module, module)
    gc.freeze()  # the module lives as long as the process


def _environment(config: Config, faults: Faults | None) -> Environment:
    """Build the host's environment, with the configured clock error bound and any injected faults."""
    environment = real_environment(FixedClockError(config.clock_error_us) if config.clock_error_us >= 0 else None)
    if faults is None:
        return environment
    return dataclasses.replace(
        environment,
        clock=SkewedClock(faults),
        network=FaultyNetwork(environment.network, faults),
        disk=FaultyDisk(faults),
        synchronizer=lambda loop, file: FaultySynchronizer(loop, file, faults),
    )


def _peer_files(config: Config) -> tuple[str, str, str]:
    return config.peer_ca_file, config.peer_certificate_file, config.peer_key_file


def _peer_tls(config: Config) -> tuple[ssl.SSLContext, ssl.SSLContext] | tuple[None, None]:
    if not config.members or config.peer_tls == "off":
        return None, None
    names = names_in(config.peer_certificate_file)
    if config.name not in names:
        raise ConfigError(
            f"peer_certificate_file {config.peer_certificate_file}: the certificate is for {names}, not {config.name}"
        )
    return peer_contexts(*_peer_files(config))


def _replica(
    config: Config, environment: Environment, server_tls: ssl.SSLContext | None, client_tls: ssl.SSLContext | None
) -> Replica:
    settings = ReplicaSettings(
        node=config.node_id,
        name=config.name,
        cluster=config.cluster,
        region=config.region,
        directory=str(Path(config.data_directory) / "journal"),
        base_directory=config.data_directory,
        joining=config.joins,
        witness=config.is_witness,
        window_us=config.conflict_window_seconds * 1_000_000,
        transaction_bytes_max=config.transaction_bytes_max,
        staged_bytes_max=2 * config.transaction_bytes_max,
        raft_segment_bytes=config.journal_segment_bytes,
        event_segment_bytes=2 * config.journal_segment_bytes,
        events_compressed=config.journal_compressed,
        compact_bytes=2 * config.journal_segment_bytes,
        heartbeat_seconds=config.heartbeat_ms / 1000,
        election_seconds_min=config.election_ms / 1000,
        election_seconds_max=2 * config.election_ms / 1000,
        read_timeout_seconds=READ_SECONDS_MAX,
        closed_seconds=config.closed_ms / 1000,
        leader_preferred=config.leader_preferred,
        fast_commit=config.fast_commit,
        commit_lead_ms=config.commit_lead_ms,
    )
    return Replica(
        environment,
        settings,
        address=config.peer_address,
        peers=config.peers,
        server_tls=server_tls,
        client_tls=client_tls,
    )


def _wire_limits(config: Config) -> WireLimits:
    """Return the connection limits from the settings, lowered to fit the file descriptor limit."""
    limit = descriptor_limit()
    clients = clients_max(limit)
    if clients <= config.superuser_reserved_connections:
        raise ConfigError(f"this process may open {limit} files (ulimit -n, LimitNOFILE=), too few to serve clients")
    if clients < config.connections_max:
        logger.warning(
            "connections_max is %d instead of %d: this process may open %d files",
            clients,
            config.connections_max,
            limit,
        )
    is_strict = PROFILES[config.profile].is_strict
    return WireLimits(
        message_bytes_max=MESSAGE_BYTES.maximum if is_strict else WireLimits.message_bytes_max,
        connection_count_max=min(clients, config.connections_max),
        superuser_reserved_count=config.superuser_reserved_connections,
        authentication_seconds_max=config.authentication_seconds,
        authenticating_count_max=pending_connections_max(limit),
    )


def _reads(config: Config, replica: Replica, environment: Environment) -> StrongReads:
    return ReplicaReads(
        replica.reads,
        environment.clock,
        preference=config.read_path,
        error_us=config.clock_error_us if config.clock_error_us >= 0 else None,
        fast_commit=config.fast_commit,
        timeout_seconds=READ_SECONDS_MAX,
    )


def _load_tls(config: Config) -> ServerTls | None:
    certificate, key = config.tls_certificate_file, config.tls_key_file
    if config.local_ca_directory is not None:
        with _naming("data_directory", config.data_directory):
            local = ensure_local_tls(config.local_ca_directory, [config.endpoint_name])
        certificate, key = str(local.certificate_file), str(local.key_file)
    elif not certificate:
        if not config.is_reachable:
            return None
        own = make_self_signed(Path(config.data_directory), [config.pg_host, config.http_host])
        certificate, key = map(str, own)
    try:
        return load_server_tls(certificate, key, config.tls_client_ca_file or None)
    except (OSError, ValueError) as error:  # includes ssl.SSLError
        files = f"tls_certificate_file {certificate}, tls_key_file {key}"
        if config.tls_client_ca_file:
            files += f", tls_client_ca_file {config.tls_client_ca_file}"
        raise ConfigError(f"{files}: {error}") from error


@contextlib.contextmanager
def _naming(setting: str, value: int | str) -> Iterator[None]:
    """Convert an OSError from opening a listener into a ConfigError that names the setting to change."""
    try:
        yield
    except OSError as error:
        raise ConfigError(f"{setting} {value}: {error}") from error
