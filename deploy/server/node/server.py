"""The composition root: starts a node's roles in one process from its configuration, and stops them.

    Config ──▶ Node.start:  lock the data directory
                            the journal part  ──events──▶ the view, and a storage node's replicas
                            HTTP; wait for a quorum
                            the SQL part  ◀──▶ PostgreSQL listener
               Node.stop:   transfer leadership, drain connections, stop the parts in reverse order

| node                           | journal part                | SQL part                 |
| ------------------------------ | --------------------------- | ------------------------ |
| single, full or non-voting     | `member.Member`             | `member_sql.MemberSql`   |
| witness, member without tables | `member.Member`             |                          |
| storage node                   | `storage_part.StoragePart`  |                          |
| stateless gateway              | `gateway_sql.GatewayClient` | `gateway_sql.GatewaySql` |

With `processes`, the node also starts stateless gateways in processes of their own
(`deploy.server.node.secondary_supervisor`).

A node imports only the parts that it runs. No module outside this package knows how they are wired together.

**What stops a node.** Any NodeFatal does, whether it is raised in the journal (a failed fsync, a damaged file) or by a
reader of the storage view. In the latter case the next start rebuilds the storage view
(`deploy.server.data.view_consumer`). A journal that cannot be trusted is left untouched for an operator to examine.
"""

from __future__ import annotations

import asyncio
import dataclasses
import logging
import math
import shutil
import socket
import ssl
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from deploy import VERSION
from deploy.server.admin.api import SOCKET_NAME, Control
from deploy.server.backup.status_file import read_record
from deploy.server.certificates import (
    certificate_expiry_times,
    following_peer_contexts,
    names_in,
    peer_contexts,
    renew_peer_contexts,
)
from deploy.server.config import Config, ConfigError, NodeSettings
from deploy.server.data.checkpoints import Checkpoints
from deploy.server.data.disk_space import DiskSpace
from deploy.server.data.retention import Retention
from deploy.server.data.scrub import Scrubber, scrub_problems
from deploy.server.data.view_consumer import mark_damaged
from deploy.server.data_directory import (
    LOCK_NAME,
    SCRATCH_PREFIX,
    SECONDARIES_NAME,
    lock,
    make_private,
    refuse_other_role,
    refuse_unfinished,
    remove_abandoned_scratch,
    remove_verification_copies,
)
from deploy.server.debug.node_state import Picture, capture_node_state
from deploy.server.monitoring.diagnostics import NO_STORAGE_NODE, problems_of, storage_problems
from deploy.server.monitoring.loop_lag import LoopLagMonitor
from deploy.server.monitoring.metric_history import MetricHistory, read_counters
from deploy.server.monitoring.samples import Samples, total
from deploy.server.monitoring.status import GatewayStatus, NodeStatus, utc_text
from deploy.server.node.auth_config import CatalogRoles, load_access
from deploy.server.node.client_tls import RENEWAL_CHECK_SECONDS, load_tls
from deploy.server.node.context import NodeContext, load_module, naming
from deploy.server.node.erasure import Eraser, request_erasure
from deploy.server.node.exit_status import EXIT_AGAIN, EXIT_VIEW, exit_status
from deploy.server.node.journal_part import JournalPart
from deploy.server.node.member import Member
from deploy.server.node.memory import with_memory_shares
from deploy.server.node.process import encryption_problems, kms_key_in_use
from deploy.server.node.secondary_messages import LocalTables, Setup
from deploy.server.node.secondary_network import LocalNetwork
from deploy.server.sandbox.faults import Faults, FaultyNetwork, SkewedClock
from deploy.server.sandbox.faulty_disk import FaultyDisk, FaultySynchronizer
from frontend.access.memberships import LoggedIn
from frontend.http import lazy_listener
from frontend.wire.auth.admission import Authenticator
from frontend.wire.tls import ServerTls
from journal import process_time
from journal.configuration import split_host
from journal.environment import Environment, Network
from journal.errors import BorealError, NodeFatal, stop_log_level
from journal.runtime.host import real_environment
from journal.runtime.replica import Replica
from journal.settings import AppliedBy
from journal.system import resident_bytes
from storage.encoding.versions import DamagedView
from storage.view import StorageView

if TYPE_CHECKING:
    from deploy.server.backup.archiver import Archiver
    from deploy.server.node.http import NodeHttpServer
    from deploy.server.node.secondary_supervisor import SecondaryProcesses
    from deploy.server.node.sql_part import SqlPart
    from frontend.services.node_state import Services
    from frontend.wire.handover import Client, PeerEndpoint
    from frontend.wire.listener import Listener

logger = logging.getLogger(__name__)


class Node:
    """A running node.

    Args:
        config: See `deploy.server.config`.
        environment: Sources of time, randomness, disk and network. None means those of the host.
        hosted_as: For a node of `boreal serve`, a number from 1 that distinguishes it from its siblings. Such a node
            opens no port for clients: the service passes them (`adopt`). Its admin API is a Unix socket in
            `pg_socket_directory`.
        network: Replaces the host's network if `environment` is None.
        route: Returns the network to use, given that of the environment with its injected faults.
        secondary: Makes this a secondary process of another node. It then has no port for clients and no admin API.
        tables: In a fleet, makes a gateway read the files of the member on its host, as a secondary process does.
        peers: In a fleet, the endpoints of the cluster in its other regions.

    Attributes:
        stopped: Set when the node has stopped, on request or because of a fatal error (`fatal`).
        journal: The journal part, once `start` has been called.
        sql: The SQL part, or None if the node has none or has not got that far.
        secondaries: The node's secondary processes, or None if it has none or has not got that far.
        http_port: The HTTP port, once started.
        http: None until the first HTTP connection.
    """

    journal: JournalPart

    def __init__(
        self,
        config: Config,
        environment: Environment | None = None,
        *,
        hosted_as: int = 0,
        network: Network | None = None,
        route: Callable[[Network], Network] = lambda network: network,
        secondary: Setup | None = None,
        tables: LocalTables | None = None,
        peers: tuple[PeerEndpoint, ...] = (),
    ) -> None:
        self._peers = peers
        limits = with_memory_shares(config.limits, config.node.processes)
        self.config = config = msgspec.structs.replace(config, limits=limits)
        if secondary is not None and secondary.socket_directory is not None:
            network = LocalNetwork(secondary.socket_directory)
        elif config.node.processes > 1 and not config.node.members:
            network = LocalNetwork(Path(config.node.data_directory, SECONDARIES_NAME))
        self._faults = (
            Faults(Path(config.consensus.faults_file), config.node.peers) if config.consensus.faults_file else None
        )
        environment = environment or _environment(self._faults, network)
        environment = dataclasses.replace(environment, network=route(environment.network))
        self._context = NodeContext(config, environment, self._fail, hosted_as, secondary, tables)
        self.stopped = asyncio.Event()
        self.fatal: BaseException | None = None
        self.sql: SqlPart | None = None
        self.secondaries: SecondaryProcesses | None = None
        self.http_port = 0
        self.http: NodeHttpServer | None = None
        self.loop_waiting = LoopLagMonitor()
        self.history = MetricHistory()
        self.memory = self._context.memory
        self._is_serving = False
        self._draining = False
        self._began = time.monotonic()
        self._closing = self._context.closing

    @property
    def member(self) -> Member | None:
        """Return the journal part of a member, or None on a gateway or a storage node."""
        return self.journal if isinstance(self.journal, Member) else None

    @property
    def replica(self) -> Replica:
        """Return the journal replica. The node must be a member."""
        assert isinstance(self.journal, Member)
        return self.journal.replica

    @property
    def disk(self) -> DiskSpace:
        """Return the space on the file system of the data directory."""
        return self._context.disk

    @property
    def retention(self) -> Retention | None:
        """Return the journal retention of a member."""
        return self.member.retention if self.member is not None else None

    @property
    def archiver(self) -> Archiver | None:
        """Return the archiver of a member that has an archive."""
        return self._context.archiver

    @property
    def scrubber(self) -> Scrubber:
        """Return the scrubber, which has no places on a gateway."""
        return self._context.scrubber

    @property
    def view(self) -> StorageView | None:
        """Return the storage view, which may have only the system keys, or None on a witness."""
        return self.journal.view

    @property
    def services(self) -> Services | None:
        """Return the state of the SQL sessions, or None if the node runs no SQL."""
        return self.sql.services if self.sql is not None else None

    @property
    def listener(self) -> Listener | None:
        """Return the PostgreSQL listener, or None if the node runs no SQL or is starting."""
        return self.sql.listener if self.sql is not None else None

    @property
    def pg_port(self) -> int:
        """Return the PostgreSQL port, or 0 if the node runs no SQL or is starting."""
        return self.sql.port if self.sql is not None else 0

    async def start(self, stopped_at: float = math.inf, applied_by: AppliedBy = ()) -> None:
        """Start all components and return when clients can connect. On failure, undo the partial startup.

        A member waits up to `join_seconds` for the others and then continues without them. It rejects strong reads and
        writes until a quorum is available.

        Args:
            stopped_at, applied_by: See `ReplicaSettings`.

        Raises:
            BorealError: For example, the data directory is in use, the journal is damaged, or TLS files are invalid.
            OSError: A port is in use.
        """
        self._context.stopped_at, self._context.applied_by = stopped_at, applied_by
        asyncio.get_running_loop().set_exception_handler(self._on_loop_exception)
        try:
            await self._start()
        except BaseException as error:
            if exit_status(error, is_member=self.config.node.is_member) == EXIT_VIEW:
                self._fail(error)
            await self._closing.aclose()
            raise

    async def _start(self) -> None:
        config, context, directory = self.config, self._context, self._context.directory
        began = time.perf_counter()
        access = load_access(config, self._peers)
        journal_of, sql_of = _import_parts(config)
        if not (context.hosted_as or context.secondary or (directory / LOCK_NAME).exists()):
            await _check_ports(config)
        directory.mkdir(0o700, parents=True, exist_ok=True)
        context.disk.measure()  # the first write may need the space of the ballast file
        self._closing.enter_context(lock(directory))
        context.spawn(context.disk.run())
        refuse_unfinished(directory)
        refuse_other_role(directory, config.node.kind)
        make_private(directory)
        remove_verification_copies(directory)
        self._prepare_secondaries_directory()
        self._tls = load_tls(config)  # under the lock, because it may create or renew certificates
        context.peer_tls = _peer_tls(config.node, is_hosted=bool(context.hosted_as))
        if self._faults is not None:
            context.spawn(self._faults.run())
        if config.archive.archive and config.node.is_member and config.node.kind != "witness":
            from deploy.server.backup.archiver import Archiver

            context.archiver = Archiver(
                config, lambda: self.journal.position, self._is_uploader, is_hosted=bool(context.hosted_as)
            )
        journal = self.journal = journal_of(context)
        timings = await journal.start()
        context.closing.enter_context(process_time.adopt(journal.clock))
        journal.lifetime.failed.add_done_callback(self._on_failed)
        if sql_of is not None:
            self.sql = sql_of(journal, has_tls=self._tls is not None)
        roles = CatalogRoles(self.view, self._context) if self.view is not None else None
        self._admission = Authenticator(
            access, roles, tls_required=config.access.tls_required, cluster=config.node.cluster
        )
        self._closing.callback(self._admission.close)
        control = self._control = Control(
            self.replica if config.node.is_member else None,
            directory,
            config.node.peer_cluster if config.node.members else "",
            Checkpoints(self.view, directory) if self.view is not None and config.node.is_member else None,
            self.retention,
            lambda: journal.position,
            self._diagnostic_state,
            journal.range_locations if isinstance(journal, Member) else None,
        )
        control.placer, control.scrubber = journal.placer, context.scrubber
        if isinstance(journal, Member) and self.view is not None:
            control.erasure = partial(request_erasure, journal)
        if self.sql is not None:
            control.workload = self._describe_workload
        if journal.placer is not None:
            context.spawn(_sweep_scratch_directories(directory))
        url = ""
        if context.secondary is None:
            url = await (self._listen_admin_only if context.hosted_as else self._listen_http)(control)
            control.open(url)
            self._closing.callback(control.close)
        self.seek_sql_members()
        await journal.join()
        if self.sql is not None:
            pg_host = await self._serve_sql(self.sql)
            if url:
                control.open(url, pg_host, self.pg_port)
        journal.run()
        if context.archiver is not None:
            context.archiver.start()
            context.scrubber.add("archive", context.archiver.scrub)
            loop, scrubber = asyncio.get_running_loop(), context.scrubber
            context.archiver.request_scrub = lambda place: loop.call_soon_threadsafe(scrubber.request, [place])
            self._closing.push_async_callback(context.archiver.close)
        context.spawn(Eraser(journal, self.sql).run())
        context.spawn(context.scrubber.run())
        self._closing.push_async_callback(context.scrubber.close)
        if self.secondaries is not None:
            await self.secondaries.start()
        self._is_serving = True
        if config.local_ca_directory is not None:
            context.spawn(self._renew_certificates())
        context.spawn(self.memory.run())
        context.spawn(
            self.history.run(lambda: read_counters(journal.position, self.services, self.secondary_samples()))
        )
        self.loop_waiting.start()
        self._closing.callback(self.loop_waiting.stop)
        logger.info("%s, listening after %.2f s", timings, time.perf_counter() - began)

    def allow_uploads(self, seconds: float) -> None:
        """Let a node of `boreal serve` write to its archive for this long from now."""
        self._context.uploads_until = time.monotonic() + seconds

    def _is_uploader(self) -> bool:
        if self._context.hosted_as:
            return self._context.may_upload
        return self.replica.is_leader or self._draining  # the next leader may be stopping too

    def _prepare_secondaries_directory(self) -> None:
        """Delete what the secondary processes of a killed node have left, which erasure would miss. Raises OSError."""
        directory = self._context.directory / SECONDARIES_NAME
        if directory.exists():
            shutil.rmtree(directory)
        if self.config.node.processes > 1:
            directory.mkdir(0o700)
            self._closing.callback(shutil.rmtree, directory, ignore_errors=True)

    async def _serve_sql(self, sql: SqlPart) -> str:
        """Start accepting clients, and return the result of `SqlPart.listen`."""
        node = self.config.node
        if not node.members or node.processes > 1:  # the secondary processes of a killed node have died with it
            await self.journal.revoke_leases(lambda name: not node.members or name.startswith(f"{node.name}/"))
        pg_host = await sql.listen(self._admission, self._tls)
        sql.run()
        if node.processes > 1:
            from deploy.server.node.secondary_supervisor import SecondaryProcesses

            self.secondaries = SecondaryProcesses(self.journal, sql)
        elif self._context.hosted_as and node.members and node.has_all_tables:
            from deploy.server.node.secondary_tables import WholeView  # already loaded by the fork server

            WholeView(self.journal)  # for the gateways that the fleet may start on this host
        return pg_host

    async def stop(self, *, has_quorum: bool = True) -> None:
        """Drain and stop the node.

        Leadership moves to another member, open transactions get `drain_seconds` to finish, no new ones start, and
        finally all state is made durable.

        Args:
            has_quorum: False if the other members stop too. The node then transfers and commits nothing.
        """
        self._draining, self.journal.has_quorum_at_stop = True, has_quorum
        self.disk.measure()  # stopping may need the space of the ballast file
        if self.services is not None:
            self.services.sessions.draining = True
        if has_quorum:
            await self.journal.hand_over()
        elif self.member is not None:
            self.replica.transfers_at_stop = False
        if self.http is not None:
            await self.http.drain()
        if self.sql is not None:
            await asyncio.gather(self.sql.drain(), *([self.secondaries.stop()] if self.secondaries is not None else []))
            await self.sql.save_statistics()
            if has_quorum:
                await self.sql.commit_local_state()
        if self.archiver is not None:
            await self.archiver.finish()
        await self._closing.aclose()
        self.stopped.set()

    def seek_sql_members(self) -> None:
        """Start connecting a member of a multi-region cluster to the others that may serve SQL.

        A cluster that wakes does so during its election, because the first write needs their lock tokens.
        """
        if self._peers and self.member is not None and self.services is not None:
            transport = self.replica.transport
            names = transport.possible_sql_members()
            self.services.region.seek({peer.name: peer for peer in transport.peers if peer.name in names})

    def hasten_election(self) -> None:
        """Have a member without a leader campaign as soon as that is safe. The node need not have started."""
        self._context.needs_leader.set()

    def reload(self) -> None:
        """Reload certificates, keys and access rules for new connections.

        If a file is invalid, log the error and keep the old configuration.
        """
        try:
            tls, access = load_tls(self.config), load_access(self.config, self._peers)
            if self._context.peer_tls[0] is not None and not self._context.hosted_as:
                renew_peer_contexts(self._context.peer_tls, *self.config.node.peer_files)
        except BorealError as error:
            logger.error("could not reload certificates and access rules: %s", error)
            return
        self._admission.access = access
        self._use_tls(tls)
        if self.secondaries is not None:
            self.secondaries.send("reload")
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
            self.renew_certificate()

    def renew_certificate(self) -> None:
        """Load the certificate for clients again, after renewing it if that is due. A failure is logged."""
        try:
            self._use_tls(load_tls(self.config))
        except BorealError as error:
            logger.error("could not renew the certificates of the local CA: %s", error)
        else:
            if self.secondaries is not None:
                self.secondaries.send("reload certificate")

    async def abandon(self) -> None:
        """Release all resources without draining. Used after a fatal error and in crash tests."""
        await self._closing.aclose()

    # ── HTTP ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _logged_in(self) -> list[LoggedIn]:
        """Return all authenticated clients on both ports."""
        readers = self.http.readers if self.http is not None else []
        return self.sql.logged_in() + readers if self.sql is not None else readers

    async def _listen_http(self, control: Control) -> str:
        """Open the HTTP port and return its URL."""
        host = self.config.ports.http_host
        with naming("http_port", self.config.ports.http_port):
            sockets = await lazy_listener.listen(host, self.config.ports.http_port)
        self.http_port = sockets[0].getsockname()[1]
        self._closing.push_async_callback(self._close_http, sockets)
        self._context.spawn(self._serve_http(sockets, control))
        return f"http://{f'[{host}]' if ':' in host else host}:{self.http_port}"

    async def _listen_admin_only(self, control: Control) -> str:
        """Serve the admin API on a Unix socket, and return the socket's path."""
        from deploy.server.admin.handlers import AdminHandlers

        path = f"{self.config.ports.pg_socket_directory}/{SOCKET_NAME}"
        await self._closing.enter_async_context(AdminHandlers(control).serve_on(path))
        return path

    async def _serve_http(self, sockets: list[socket.socket], control: Control) -> None:
        """Wait for the first HTTP connection, then load and start the HTTP server (`frontend.http.lazy_listener`)."""
        await lazy_listener.wait_until_readable(sockets)
        await load_module("deploy.server.node.http")
        await self._start_http(sockets, control)

    async def adopt(self, accepted: socket.socket, client: Client, on_login: Callable[[], None]) -> None:
        """Serve a client of `boreal serve`, and report its login. The node must run SQL, and calls must not overlap."""
        from frontend.http.connections import HandedOver  # already loaded by the fork server

        assert self.listener is not None
        if client.protocol != "https":
            await self.listener.adopt(accepted, client, on_login)
            return
        if self.http is None:
            self._closing.push_async_callback(self._close_http, [])
            await self._start_http([], self._control)
        assert self.http is not None
        await self.http.adopt(accepted, HandedOver(client, self.listener.pending_connections, on_login))

    async def _start_http(self, sockets: list[socket.socket], control: Control) -> None:
        from deploy.server.node.http import NodeHttpServer

        is_tenant = bool(self._context.hosted_as)
        self.http = NodeHttpServer(self, self._admission, control, self._logged_in, is_tenant=is_tenant)
        await self.http.start(sockets, self._tls)

    async def _close_http(self, sockets: list[socket.socket]) -> None:
        if self.http is not None:
            await self.http.stop()
        # Let the canceled `_serve_http` unregister the sockets, or the next user of their descriptors gets no events.
        await asyncio.sleep(0)
        for each in sockets:
            each.close()

    # ── status ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def secondary_samples(self) -> list[Samples]:
        """Return the metrics of the secondary processes, which are up to a second old."""
        return self.secondaries.samples() if self.secondaries is not None else []

    @property
    def login_count(self) -> int:
        """Return the number of logins so far, over both protocols."""
        return (self.listener.admitted_count if self.listener else 0) + (self.http.login.count if self.http else 0)

    @property
    def has_sessions(self) -> bool:
        """Check whether an authenticated client is being served, over either protocol."""
        return bool((self.listener and self.listener.connections) or (self.http and self.http.has_sessions))

    @property
    def has_joined(self) -> bool:
        """Check whether a quorum recently confirmed that this node is up to date."""
        return self.journal.has_joined

    @property
    def is_ready(self) -> bool:
        """Check whether the node does the work of its roles. One that runs SQL can then read and commit."""
        return self._is_serving and not self.waiting_for and not self._draining

    @property
    def is_stranded(self) -> bool:
        """Check whether the node has lost its quorum. Unlike one that is only waking or busy, it refuses reads."""
        if self.journal.readiness is None or not self.journal.readiness.is_refused or self.has_joined:
            return False
        if self.member is None:
            return True

        # A slow leader is about to transfer its leadership. Clients wait for that here, instead of going to its region.
        slow = self.replica.slowness.members
        return self.replica.consensus.leader_name not in slow or self.config.node.name in slow

    @property
    def waiting_for(self) -> str:
        """Return what the node lacks to be ready, or ""."""
        if not self.has_joined:
            return "a majority of its members"
        return self.journal.waiting_for or (self.sql.waiting_for if self.sql is not None else "")

    def work_due_seconds(self) -> float:
        """Return the time until a job or a webhook needs this node to run: 0 if one does now, infinity if none will."""
        return self.sql.work_due_seconds() if self.sql is not None else math.inf

    async def check_ready(self) -> bool:
        """Return `is_ready`, for the HTTP server."""
        return self.is_ready

    async def full_status(self) -> NodeStatus:
        """Return the status reported by `GET /status` and `boreal status`, for which a member may have to be asked."""
        from frontend.services.node_leases import live_gateways  # a node without SQL needs it only here

        storage, member_cluster = await asyncio.gather(self.journal.fetch_ranges(), self.journal.fetch_cluster())
        status = self.status()
        status.member_cluster = member_cluster
        if self.config.node.members and self.view is not None and not self.view.is_closed:
            status.stateless_gateways = [GatewayStatus(row.name, row.region) for row in live_gateways(self.view)]
        if storage is not None and storage.nodes:
            status.storage = storage
            status.problems += storage_problems(storage)
        elif self.config.node.kind == "member without tables" and status.ready:
            status.problems.append(NO_STORAGE_NODE)
        return status

    def status(self) -> NodeStatus:
        """Return the status of this node, without the ranges."""
        config, node, services = self.config, self.config.node, self.services
        backup, views = read_record(self._context.directory), self.journal.range_views or [*filter(None, [self.view])]
        if services is not None:
            node_id = services.backend.node_id  # A gateway leases its ID, so the settings do not have it.
        else:
            node_id = node.node_id if node.is_member else 0

        # Fields that only some kinds of node have start empty here, and the node's parts fill them in below.
        status = NodeStatus(
            ready=self.is_ready,
            draining=self._draining,
            leader=False,
            name=node.name,
            node_id=node_id,
            region=node.region,
            roles=node.roles,
            kind=node.kind,
            version=VERSION,
            position=self.view.frontier.position if self.view is not None else 0,
            journal_position=self.journal.position,
            sessions=0,
            transactions_open=0,
            uptime_seconds=round(time.monotonic() - self._began, 3),
            resident_bytes=resident_bytes(),
            backup_at=utc_text(round(backup.at * 1e6)) if backup is not None else "",
            backup_read_at=utc_text(round(backup.read_at * 1e6)) if backup is not None and backup.read_at else "",
            kms_key=kms_key_in_use(config),
            versions_begin_at=utc_text(max([view.horizon for view in views], default=0)),
            versions_percent=round(100 * self.journal.versions.fill),
            scrub=self.scrubber.places,
            clock=self.journal.clock_report(),
        )

        disk = self.disk
        status.disk_room_bytes, status.disk_reserve_bytes = max(disk.measure(), 0), disk.reserve_bytes
        status.disk_total_bytes, status.disk_free_bytes = disk.total_bytes, disk.free_bytes
        if (seconds := disk.seconds_until_full) is not None:
            status.disk_full_in_seconds, status.disk_trend_seconds = round(seconds), round(disk.trend_seconds)
        for part in (self.journal, self.sql):
            if part is not None:
                part.describe(status)
        status.waiting_for = status.waiting_for or (self.waiting_for if self.has_joined else "")

        # The problems are derived from the fields, so they come after them.
        status.problems = [
            *encryption_problems(config.encryption),
            *scrub_problems(status.scrub),
            *problems_of(status, certificate_expiry_times(config), backup),
        ]
        status.problems += self.memory.problems()

        # The sessions of secondary processes belong to this node too.
        if self.secondaries is not None:
            status.sessions += round(total(self.secondary_samples(), "boreal_sessions"))
            status.transactions_open += round(total(self.secondary_samples(), "boreal_transactions_open"))
            if status.ready and (missing := self.secondaries.missing):
                numbers = ", ".join(map(str, missing))
                status.problems.append(
                    f"These secondary processes take no new clients: {numbers}. The log has the reason."
                )
        return status

    def _describe_workload(self) -> str:
        from deploy.server.debug.workload import describe_workload  # A node without SQL does not load the sessions.

        assert self.services is not None
        return describe_workload(self.services)

    async def _diagnostic_state(self) -> Picture:
        from deploy.server.monitoring.metrics import (
            NodeMetrics,  # already loaded by the HTTP server that received this request
        )

        return capture_node_state(await self.full_status(), self.config, NodeMetrics(self), list(self.history.points))

    # ── fatal errors ───────────────────────────────────────────────────────────────────────────────────────────────

    def _on_failed(self, future: asyncio.Future[NodeFatal]) -> None:
        """Stop the node because the journal has failed."""
        if not future.cancelled():
            self._fail(future.result())

    def _on_loop_exception(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Handle an uncaught exception. NodeFatal stops the node; anything else is a bug and is logged."""
        error = context.get("exception")
        if isinstance(error, NodeFatal):
            self._fail(error)
        elif isinstance(error, RuntimeError) and "SSL protocol" in context["message"] and "is closed" in str(error):
            logger.info("a peer closed its connection during the TLS handshake")  # uvloop still writes to it
        else:
            loop.default_exception_handler(context)

    def _fail(self, error: BaseException) -> None:
        if self.fatal is not None:
            return
        self.fatal = error
        if (status := exit_status(error, is_member=self.config.node.is_member)) == EXIT_VIEW:
            mark_damaged(Path(self.config.node.data_directory), may_be_transient=_may_be_transient(error))
            logger.critical("the node is stopping: %s; the next start rebuilds a damaged storage view", error)
        elif status != EXIT_AGAIN:
            logger.log(stop_log_level(error), "the node is stopping: %s", error)
        self.stopped.set()


def _may_be_transient(error: BaseException | None) -> bool:
    """Check whether the DamagedView among the causes of an error may come from a single failed read."""
    while error is not None and not isinstance(error, DamagedView):
        error = error.__cause__
    return error is not None and error.may_be_transient


def _import_parts(config: Config) -> tuple[type[JournalPart], Callable[..., SqlPart] | None]:
    """Return the constructors of the journal part and of the SQL part, which takes the former and `has_tls`.

    Raises:
        ConfigError: The process may not open enough files to serve clients.
    """
    if config.node.kind == "storage node":
        from deploy.server.node.storage_part import StoragePart

        return StoragePart, None
    if not config.node.runs_sql:
        return Member, None
    from deploy.server.node.sql_part import wire_limits

    if config.node.kind == "gateway":
        from deploy.server.node.gateway_sql import GatewayClient, GatewaySql

        return GatewayClient, partial(GatewaySql, limits=wire_limits(config))
    from deploy.server.node.member_sql import MemberSql

    return Member, partial(MemberSql, limits=wire_limits(config))


async def _check_ports(config: Config) -> None:
    """Raise ConfigError if a port cannot be bound, so that a first start fails before it creates a database.

    The ports are released again, because clients must be refused, not kept waiting, until the node can serve them.
    """
    addresses = {"http_port": (config.ports.http_host, config.ports.http_port)}
    if config.node.runs_sql and not config.ports.pg_port_shared:
        addresses = {"pg_port": (config.ports.pg_host, config.ports.pg_port), **addresses}
    if config.node.members:
        addresses["peer_port"] = config.node.peer_address
    for setting, (host, port) in addresses.items():
        with naming(setting, port):
            server = await asyncio.get_running_loop().create_server(
                asyncio.Protocol, split_host(host)[1], port, start_serving=False
            )
        server.close()


def _environment(faults: Faults | None, network: Network | None) -> Environment:
    """Build the host's environment, with any injected faults."""
    environment = real_environment()
    environment = dataclasses.replace(environment, network=network or environment.network)
    if faults is None:
        return environment
    return dataclasses.replace(
        environment,
        clock=SkewedClock(faults),
        network=FaultyNetwork(environment.network, faults),
        disk=FaultyDisk(faults),
        synchronizer=lambda loop, file: FaultySynchronizer(loop, file, faults),
    )


async def _sweep_scratch_directories(directory: Path) -> None:
    """Delete the copies of ranges that a killed backup or verification has left, once a minute."""
    while True:
        if any(directory.glob(f"{SCRATCH_PREFIX}*")):
            await asyncio.to_thread(remove_abandoned_scratch, directory)
        await asyncio.sleep(60)


def _peer_tls(node: NodeSettings, *, is_hosted: bool) -> tuple[ssl.SSLContext, ssl.SSLContext] | tuple[None, None]:
    if not node.members or node.peer_tls == "off":
        return None, None
    names = names_in(node.peer_certificate_file)
    if node.name not in names:
        raise ConfigError(
            f"peer_certificate_file {node.peer_certificate_file}: the certificate is for {names}, not {node.name}"
        )
    return (following_peer_contexts if is_hosted else peer_contexts)(*node.peer_files)
