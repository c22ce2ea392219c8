"""The composition root: one process, from a configuration to running roles and back.

    Config ──▶ Node.start:  lock the data directory
                            journal replica  ──events──▶ view
                            HTTP; join the other members
                            gateway  ◀──▶ PostgreSQL listener
               Node.stop:   hand over the leadership, drain connections, replica, view

A witness is a replica and HTTP, no more. Every other member serves clients, whoever leads: its replica forwards what they
commit, and `deploy.node.strong_reads` confirms what they read.

Nothing below this module knows how the parts are put together.

**What stops a node.** Every NodeFatal, wherever it is raised: in the journal (a failed fsync, a damaged file), or in whoever reads
the view. After the latter the next start makes the view anew (`deploy.data.view_consumer`). A journal that cannot be trusted is left as it is,
for people to look at.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import gc
import importlib
import logging
import os
import shutil
import socket
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from deploy import VERSION
from deploy.admin.api import Control
from deploy.backup.status_file import read_record
from deploy.certificates import certificates_end, make_own, names_in, peer_contexts, renew_peer_contexts
from deploy.config import Config, ConfigError
from deploy.data.checkpoints import Checkpoints
from deploy.data.retention import Limits, Retention
from deploy.data.view_consumer import BASE_NAME, FollowingView, begin_with_received, mark_damaged
from deploy.data_directory import lock, make_private, refuse_unfinished
from deploy.debug.node_state import Picture, take_picture
from deploy.monitoring.diagnostics import problems_of
from deploy.monitoring.loop_lag import LoopWaiting
from deploy.monitoring.status import NodeStatus, cluster_status, utc_text
from deploy.node.auth_config import CatalogRoles, load_access, read_mappings, read_rules
from deploy.node.exit_status import EXIT_AGAIN, EXIT_VIEW, exit_status
from deploy.node.file_limits import clients_max, descriptor_limit, strangers_max
from deploy.node.journal_adapters import HistoryAdapter, JournalAdapter
from deploy.node.readiness import Readiness
from deploy.node.socket_activation import end_when_idle, passed_socket
from deploy.node.strong_reads import ReplicaReads
from deploy.sandbox.faults import Faults, FaultyNetwork, SkewedClock
from deploy.sandbox.faulty_disk import FaultyDisk, FaultySynchronizer
from frontend.access.memberships import LoggedIn
from frontend.evaluation import large_values
from frontend.evaluation.strong_reads import LocalReads, StrongReads
from frontend.gateway.auto_analyze import Analyst
from frontend.gateway.node_state import Gateway
from frontend.http import lazy_listener
from frontend.offload.watchdog import Watchdog
from frontend.offload.worker_pool import Copies
from frontend.session.protocol.deadlocks import end_deadlocks
from frontend.session.protocol.dropped_databases import end_homeless
from frontend.session.protocol.startup import open_session
from frontend.session.state.client import clients_of
from frontend.session.state.clock import postgres_now
from frontend.settings.settings import with_unit
from frontend.stream import webhooks
from frontend.stream.retention import SlotRetention
from frontend.stream.slots import PROGRESS_SECONDS, SLOTS_MAX
from frontend.stream.tail import Tail
from frontend.wire.auth.admission import Admission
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
from storage.view import View

if TYPE_CHECKING:
    from deploy.node.http import HttpSide

logger = logging.getLogger(__name__)

HOUR_US = 3_600_000_000
MINUTE_US = 60_000_000
ANALYZE_SECONDS = 2.0
COLLECT_SECONDS = 5.0
COLLECT_KEYS = 500
SETTLE_SECONDS = 0.5
SETTLE_AFTER_US = 1_000_000
"""Change streams that keep up read versions which have been superseded a moment ago."""
READ_SECONDS_MAX = 0.9
"""A strong read that no majority has confirmed by then is refused: within a second, as seen by the client."""
SEQUENCE_SECONDS_MAX = 1.0
"""What a draining node waits for its unused sequence values to be returned."""
SLICE_MS_MIN = 0.5
SOCKET_PATH_BYTES_MAX = 107  # sockaddr_un, unix(7)


class Node:
    """A running node.

    Args:
        config: see deploy.config.
        environment: time, chance, disk and network; None: the host's.

    Attributes:
        stopped: set when the node has ended, whether asked to or by a fatal error (`fatal`).
        pg_port, http_port: where it listens, once started; pg_port is 0 on a witness.
        view, gateway, listener: None on a witness.
        http: None until the HTTP port has a visitor.
    """

    def __init__(self, config: Config, environment: Environment | None = None) -> None:
        self.config = config
        self._faults = Faults(Path(config.faults_file), config.peers) if config.faults_file else None
        self._environment = environment or _environment(config, self._faults)
        self.stopped = asyncio.Event()
        self.fatal: BaseException | None = None
        self.pg_port = 0
        self.http_port = 0
        self.view: View | None = None
        self.gateway: Gateway | None = None
        self.listener: Listener | None = None
        self.http: HttpSide | None = None
        self._registry = CancelRegistry(config.node_id)
        self.retention: Retention | None = None
        self.reads: StrongReads = LocalReads()
        self.loop_waiting = LoopWaiting()
        self._readiness: Readiness | None = None
        self._peer_tls: tuple[ssl.SSLContext, ssl.SSLContext] | tuple[None, None] = (None, None)
        self._draining = False
        self._began = time.monotonic()
        self._closing = contextlib.AsyncExitStack()

    async def start(self) -> None:
        """Bring everything up; returns when clients can connect. What was begun is undone if it fails.

        A member waits for the others at most `join_seconds`, and then goes on without them: it refuses strong reads and writes
        until a majority is there.

        Raises:
            BorealError: the directory is in use, the journal is damaged, TLS files do not fit …
            OSError: a port is taken.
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
        self._tls, access = _load_tls(config), load_access(config)
        self._limits = _wire_limits(config)
        memory_bytes = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
        if config.cache_bytes > memory_bytes:  # RocksDB allocates the cache's table at once
            raise ConfigError(
                f"cache_bytes {config.cache_bytes} is more than this host's memory of {memory_bytes} bytes"
            )
        directory = Path(config.data_directory)
        directory.mkdir(0o700, parents=True, exist_ok=True)
        self._closing.enter_context(lock(directory))
        refuse_unfinished(directory)
        make_private(directory)
        begin_with_received(self._environment.disk, directory)
        following: FollowingView | None = None
        if not config.is_witness:
            following = FollowingView(directory, config.cache_bytes)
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
            self.gateway.watchdog = self._watch(self.gateway.copies)
        roles = CatalogRoles(self.view) if self.view is not None else None
        self._admission = Admission(access, roles, tls_required=config.tls_required, cluster=config.cluster)
        self._closing.callback(self._admission.close)
        checkpoints = Checkpoints(self.view, directory) if self.view is not None else None
        control = Control(self.replica, directory, config.cluster if config.members else "", checkpoints, self._picture)
        with _naming("http_port", config.http_port):
            sockets = await lazy_listener.listen(config.http_host, config.http_port)
        self.http_port = sockets[0].getsockname()[1]
        self._closing.push_async_callback(self._close_http, sockets)
        self._spawn(self._serve_http(sockets, control))
        control.open(config.http_host, self.http_port)
        self._closing.callback(control.close)
        await self._join()
        if self.gateway is not None:
            await self._listen(self.gateway, self._tls)
            if self.gateway.stream is not None:
                self._spawn(self._send_webhooks(self.gateway, self.gateway.stream))
            self._spawn(self._collect_garbage())
            asyncio.get_running_loop().call_later(SETTLE_SECONDS, self._settle_past)
            asyncio.get_running_loop().call_later(SETTLE_SECONDS, self._read_ahead)
            self._spawn(self._settle_slots(self.gateway))
            self._spawn(self._analyze(self.gateway))
        self._spawn(self.retention.run())
        self.loop_waiting.start()
        self._closing.callback(self.loop_waiting.stop)
        logger.info(
            "view opened in %.2f s, journal in %.2f s, %d events replayed in %.2f s, listening after %.2f s",
            view_opened - began,
            journal_opened - view_opened,
            replayed,
            view_current - journal_opened,
            time.perf_counter() - began,
        )

    async def stop(self) -> None:
        """Drain: the leadership goes to another member, transactions finish within `drain_seconds`, nothing new begins, then
        everything is made durable."""
        self._draining = True
        if self.gateway is not None:
            self.gateway.draining = True
        await self._hand_over()
        if self.http is not None:
            await self.http.drain()
        if self.listener is not None:
            await self.listener.drain(self.config.drain_seconds)
        if self.gateway is not None:
            returned, told = asyncio.Event(), asyncio.Event()
            self.gateway.sequences.give_back(returned.set)
            self.gateway.presence.leave(told.set)
            with contextlib.suppress(TimeoutError):  # without a majority it is as after a crash
                await asyncio.wait_for(asyncio.gather(returned.wait(), told.wait()), SEQUENCE_SECONDS_MAX)
        await self._closing.aclose()
        self.stopped.set()

    def reload(self) -> None:
        """Read certificates, keys and access rules again, for connections that begin from now on. What does not fit is logged, and the old ones
        stay."""
        try:
            tls, access = _load_tls(self.config), load_access(self.config)
            if self._peer_tls[0] is not None:
                renew_peer_contexts(self._peer_tls, *_peer_files(self.config))
        except BorealError as error:
            logger.error("certificates and access rules are not read again: %s", error)
            return
        self._admission.access, self._tls = access, tls
        if self.listener is not None:
            self.listener.tls = tls
        if self.http is not None:
            self.http.set_tls(tls)
        logger.info("certificates and access rules are read again; other settings take effect when the node is started")

    async def abandon(self) -> None:
        """Let go of everything without draining: after a fatal error, and for tests of crashes."""
        await self._closing.aclose()

    # ── parts ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _gateway(self, view: View) -> Gateway:
        config = self.config
        overflow = Overflow(
            Path(config.data_directory) / "transactions", config.transaction_bytes_max, config.transaction_memory_bytes
        )
        temporary_directory = Path(config.data_directory) / "temporary"
        shutil.rmtree(
            temporary_directory, ignore_errors=True
        )  # files have names there only where the file system demands it
        gateway = Gateway(
            view,
            JournalAdapter(self.replica, patient=bool(config.members)),
            HistoryAdapter(self.replica),
            self.replica.transaction_ids.next,
            several_ids=self.replica.transaction_ids.several,
            node_id=config.node_id,
            transaction_bytes_max=overflow.memory_bytes_max,
            overflow=overflow,
            temporary_bytes_max=config.temporary_bytes_max,
            temporary_directory=temporary_directory,
            reads=self.reads,
            facts={
                "max_connections": str(self._limits.connection_count_max),
                "superuser_reserved_connections": str(self._limits.superuser_reserved_count),
                "authentication_timeout": with_unit(1000 * config.authentication_seconds, "ms"),
                "max_slot_wal_keep_size": with_unit(config.slot_bytes_max >> 10, "kB"),
                "max_replication_slots": str(SLOTS_MAX),
                "log_lock_waits": "on" if config.log_lock_waits else "off",
                "hba_file": config.hba_file,
                "ident_file": config.ident_file,
                "ssl": "on" if config.tls_certificate_file or config.is_reachable else "off",
                "ssl_ca_file": config.tls_client_ca_file,
            },
            copies=self._copies(),
            stream=Tail(self.replica.events, view, self.replica.applier.stay_awake),
            cluster=config.cluster,
            is_alone=not config.members,
        )
        builds, lifetime = gateway.index_builds, self.replica.lifetime
        builds.leads, builds.at_leisure, builds.later = self._leads, lifetime.at_leisure, lifetime.later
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
                return None  # a witness, of which nobody reads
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
        """Everybody, at both ports."""
        followers = self.http.readers if self.http is not None else []
        return (
            [client.who for client in clients_of(self.gateway)] + followers if self.gateway is not None else followers
        )

    def _is_in_charge(self) -> bool:
        """Of what one node does for all: it leads, and no other one can."""
        return self.replica.reads.has_lease

    def _copies(self) -> Copies:
        """Where long and heavy statements go on."""
        config = self.config
        if threading.current_thread() is not threading.main_thread():
            return Copies()  # a test's: signals come to the main thread only
        copies = Copies(
            config.copies_max if ENABLED.forking else 0,
            config.copy_bytes_max,
            always=not config.slice_ms_max,
            transaction_ids=self.replica.transaction_ids,
        )
        if copies.enabled:
            large_values.guard_loop(leave=copies.leave)
        self._closing.callback(large_values.release_loop)
        return copies

    def _watch(self, copies: Copies) -> Watchdog:
        """Who finds them, and measures how long the event loop is kept."""
        watchdog = Watchdog(copies, max(self.config.slice_ms_max, SLICE_MS_MIN) / 1000)
        if threading.current_thread() is threading.main_thread():
            watchdog.start(asyncio.get_running_loop())
            self._closing.callback(watchdog.stop)
        return watchdog

    async def _serve_http(self, sockets: list[socket.socket], control: Control) -> None:
        """From the first visitor on (`frontend.http.lazy_listener`)."""
        await lazy_listener.first_visitor(sockets)
        await _load("deploy.node.http")
        from deploy.node.http import HttpSide

        self.http = HttpSide(self, self._admission, control, self._logged_in, self._registry)
        await self.http.start(sockets, self._tls)

    async def _close_http(self, sockets: list[socket.socket]) -> None:
        if self.http is not None:
            await self.http.stop()
        for each in sockets:
            each.close()

    async def _send_webhooks(self, gateway: Gateway, tail: Tail) -> None:
        """From the first one on that there is."""
        while not any(slot.plugin == webhooks.PLUGIN for slot in gateway.slots.all()):  # noqa: ASYNC110 - nobody tells of it
            await asyncio.sleep(PROGRESS_SECONDS)
        await _load("frontend.http.webhook_delivery")
        from frontend.http.webhook_delivery import Couriers

        await Couriers(gateway, tail, VERSION, self._is_in_charge).run()

    async def _listen(self, gateway: Gateway, tls: ServerTls | None) -> None:
        config = self.config
        registry = self._registry
        registry.forward = self.replica.tell if config.members else None
        self.replica.on_note = registry.forwarded
        self.listener = Listener(
            partial(open_session, gateway),
            admission=self._admission,
            awaits_roles=self._awaits_roles,
            tls=tls,
            registry=registry,
            limits=self._limits,
            busy_poll_seconds=config.busy_poll_us / 1e6,
        )
        self.replica.applier.on_answered = self.listener.flush
        self._closing.push_async_callback(self.listener.drain, 0.0)
        with _naming("pg_port", config.pg_port):
            self.pg_port = await self.listener.start(
                config.pg_host, config.pg_port, shared=config.pg_port_shared, passed=passed_socket()
            )
        await self._listen_locally(self.listener)
        if config.idle_exit_seconds:
            self._spawn(end_when_idle(config.idle_exit_seconds, self.listener, lambda: len(self._logged_in())))

    async def _listen_locally(self, listener: Listener) -> None:
        """The Unix socket. In the data directory it is the way in for whoever holds the data, so it must not keep a node from starting."""
        directory = self.config.pg_socket_directory
        path = Path(directory or self.config.data_directory).absolute() / f".s.PGSQL.{self.pg_port}"
        if len(os.fsencode(path)) > SOCKET_PATH_BYTES_MAX:
            message = f"the path of the Unix socket, {path}, is longer than {SOCKET_PATH_BYTES_MAX} bytes"
            if directory:
                raise ConfigError(f"pg_socket_directory: {message}")
            logger.warning("%s; there is none until pg_socket_directory names a shorter one", message)
            return
        with _naming("pg_socket_directory", str(path.parent)):
            await listener.start_unix(str(path))
        self._closing.callback(path.unlink, missing_ok=True)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Do something as long as the node lives; an exception of it stops the node."""
        task = asyncio.get_running_loop().create_task(work)
        task.add_done_callback(self._on_task_done)
        self._closing.callback(task.cancel)

    # ── among other members ────────────────────────────────────────────────────────────────────────────────────────

    async def _join(self) -> None:
        """Wait, within a bound, until this member has what was committed."""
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
            logger.warning("%s; going on without", self._readiness.reason or "no majority has answered")

    async def _hand_over(self) -> None:
        """Let another member lead before anything here ends. Nobody may be fit for it; then the others elect one later."""
        if not self.config.members or not self.replica.is_leader:
            return
        ended: asyncio.Future[Verdict | None] = asyncio.get_running_loop().create_future()
        self.replica.members.transfer(None, ended.set_result)
        verdict = await ended
        if verdict is not None:
            logger.warning("the leadership stays here until the end: %s", verdict.reason)

    # ── how it is ──────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def has_joined(self) -> bool:
        """Whether a majority has lately confirmed that this node has everything; always so on a single node."""
        return self.replica.is_leader if self._readiness is None else self._readiness.has_majority

    @property
    def is_ready(self) -> bool:
        """Whether clients are served, and what they write can be committed."""
        serving = self.listener is not None or self.config.is_witness
        return serving and self.has_joined and not self._draining

    def status(self) -> NodeStatus:
        """For operators."""
        from deploy.monitoring.metrics import (
            resident_bytes,
            transactions_open,  # loaded by who asks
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
        if gateway is not None:
            relation, status.refused_per_minute = gateway.conflicts.most_contended(postgres_now() - MINUTE_US)
            if relation:
                found = gateway.view.catalogs.find(relation)
                status.refused_for = found.name if found is not None else "a table that is gone"
        if readiness is not None:
            if not readiness.has_majority:
                status.waiting_for = f"a majority of the members: {readiness.reason or 'no answer'}"
            report = self.replica.report()
            if report.turned_away_by:
                status.waiting_for = (
                    f"{', '.join(report.turned_away_by)} to know {config.name} as a member: was it removed?"
                )
            status.cluster = cluster_status(
                report,
                cluster=config.cluster,
                now_us=self._environment.clock.wall_us(),
                has_majority=readiness.has_majority,
                read_path=self.reads.path if gateway is not None else None,
            )
            status.cluster.clock_distrusted = self.replica.reads.clock_watch.distrusted
        status.problems = list(problems_of(status, certificates_end(config), backup))
        return status

    def _picture(self) -> Picture:
        from deploy.monitoring.metrics import NodeMetrics  # the HTTP port, by which the order has come, has loaded it

        return take_picture(self.status(), self.config, NodeMetrics(self))

    # ── what stops the node by itself ──────────────────────────────────────────────────────────────────────────────

    def _on_failed(self, future: asyncio.Future[NodeFatal]) -> None:
        """The journal cannot go on: stop without pretending."""
        if not future.cancelled():
            self._fail(future.result())

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._fail(error)

    def _on_loop_exception(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """What nobody caught. A NodeFatal stops the node; anything else is a bug that is logged with its traceback."""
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
            logger.critical("the node stops: %s; the next start deletes the view and replays the event log", error)
        elif exit_status(error) != EXIT_AGAIN:
            logger.critical("the node stops: %s", error)
        self.stopped.set()

    async def _collect_garbage(self) -> None:
        """Remove superseded versions older than the retention that no replication slot needs, a few at a time."""
        view, gateway, retention_us = self.view, self.gateway, self._retention_us
        assert view is not None
        assert gateway is not None
        assert gateway.slot_retention is not None
        while retention_us:
            await asyncio.sleep(COLLECT_SECONDS)
            now_us = self.replica.clock.last_us
            gateway.slot_retention.give_up(now_us)
            needed = gateway.slot_retention.needed()
            horizon = now_us - retention_us if needed is None else min(now_us - retention_us, needed.commit_ts)
            # Asked before every slice: a read in the past may have begun since the one before.
            while horizon > 0 and view.collect(min(horizon, gateway.oldest_snapshot()), COLLECT_KEYS):  # noqa: ASYNC110 - a pause between slices
                await asyncio.sleep(0.01)

    async def _analyze(self, gateway: Gateway) -> None:
        """Keep what the planner knows of tables up to date."""
        analyst = Analyst(gateway.view, gateway.statistics, self.replica.lifetime.at_leisure)
        while True:
            await asyncio.sleep(ANALYZE_SECONDS)
            analyst.look()

    def _settle_past(self) -> None:
        """Put superseded versions aside that nobody reads, a few at a time."""
        view, gateway, lifetime = self.view, self.gateway, self.replica.lifetime
        if not lifetime.running or view is None or gateway is None:
            return
        before_us = self.replica.environment.clock.wall_us() - SETTLE_AFTER_US
        if view.settle(min(before_us, gateway.oldest_snapshot())):
            lifetime.at_leisure(self._settle_past)
        else:
            lifetime.later(SETTLE_SECONDS, self._settle_past)

    def _read_ahead(self) -> None:
        """Read what will be asked for again, a little at a time."""
        view, lifetime = self.view, self.replica.lifetime
        if not lifetime.running or view is None:
            return
        if view.read_ahead():
            lifetime.at_leisure(self._read_ahead)
        else:
            lifetime.later(SETTLE_SECONDS, self._read_ahead)

    async def _settle_slots(self, gateway: Gateway) -> None:
        """Free the replication slots and advisory locks that sessions have left behind, and those who wait for each other; end whose database is gone.
        Tell the journal what it must not forget."""
        while True:
            self.replica.machine.adjudicator.kept_since = gateway.oldest_changing_snapshot()
            gateway.slots.settle()
            gateway.locks.settle()
            gateway.index_builds.look()
            gateway.presence.settle({client.who.database for client in clients_of(gateway)})
            end_deadlocks(gateway)
            end_homeless(gateway)
            await asyncio.sleep(PROGRESS_SECONDS)

    def _awaits_roles(self, startup: Startup, done: Callable[[], None]) -> bool:
        """A login reads the catalog strongly, too. With a password every one does, so that nobody learns from the time it takes which roles and
        databases there are. A node that cannot make sure goes by what it knows: reads in the past need a login as well."""
        assert self.view is not None
        catalog = self.view.catalogs.first
        is_known = catalog.role(startup.user) is not None and catalog.database_named(startup.database) is not None
        if not self.reads.waits or (startup.authentication in ("trust", "peer", "cert") and is_known):
            return False
        self.reads.barrier(lambda _: done())
        return True


async def _load(module: str) -> None:
    """Import something large while others are served."""
    await asyncio.to_thread(importlib.import_module, module)
    gc.freeze()  # it lives as long as the process


def _environment(config: Config, faults: Faults | None) -> Environment:
    """The host's, with what the settings say of its clock, and the faults."""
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
        raise ConfigError(f"peer_certificate_file {config.peer_certificate_file}: it names {names}, not {config.name}")
    return peer_contexts(*_peer_files(config))


def _replica(
    config: Config, environment: Environment, server_tls: ssl.SSLContext | None, client_tls: ssl.SSLContext | None
) -> Replica:
    settings = ReplicaSettings(
        node=config.node_id,
        name=config.name,
        cluster=config.cluster,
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
    """What the settings say, as far as there are descriptors for it."""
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
    return WireLimits(
        connection_count_max=min(clients, config.connections_max),
        superuser_reserved_count=config.superuser_reserved_connections,
        authentication_seconds_max=config.authentication_seconds,
        authenticating_count_max=strangers_max(limit),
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
    if not certificate:
        if not config.is_reachable:
            return None
        own = make_own(Path(config.data_directory), [config.pg_host, config.http_host])
        certificate, key = map(str, own)
    try:
        return load_server_tls(certificate, key, config.tls_client_ca_file or None)
    except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
        files = f"tls_certificate_file {certificate}, tls_key_file {key}"
        if config.tls_client_ca_file:
            files += f", tls_client_ca_file {config.tls_client_ca_file}"
        raise ConfigError(f"{files}: {error}") from error


@contextlib.contextmanager
def _naming(setting: str, value: int | str) -> Iterator[None]:
    """An OSError of listening says which setting to change."""
    try:
        yield
    except OSError as error:
        raise ConfigError(f"{setting} {value}: {error.strerror or error}") from error
