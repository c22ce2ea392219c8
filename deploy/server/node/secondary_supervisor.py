"""The main process's side of `processes`: starts the secondary processes, deals clients to them, and restarts them.

    clients ──▶ main process: listener ──socket──▶ secondary process 1 … N-1, each a stateless gateway
                     │ its own sessions                 │ commits, contended row locks
                     ▼                                  │
                journal and storage view ◀──────────────┘

A new connection goes to the process that has the fewest, before a byte of it is read. The main process wins a tie,
because it is the fastest. It also takes the connections that a silent or busy secondary process cannot.

The processes are one region (`frontend.services.region`), which shares locks, signals and activity. A secondary process
has no state that must outlive it. Its directory is inside the data directory, and so is encrypted with it.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
import signal
import socket
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from deploy.server.config import MemberSetting
from deploy.server.data.erasure import load_finished, requested_us
from deploy.server.data_directory import SECONDARIES_NAME
from deploy.server.monitoring.samples import Samples
from deploy.server.node.client import Client
from deploy.server.node.client_tls import certificate_files
from deploy.server.node.exit_status import EXIT_VIEW
from deploy.server.node.journal_part import JournalPart
from deploy.server.node.member import Member
from deploy.server.node.secondary_messages import (
    REPORT_SECONDS,
    LocalTables,
    Order,
    Report,
    Setup,
    SharedMemory,
    process_name,
)
from deploy.server.node.secondary_tables import WholeView
from deploy.server.node.sql_part import SqlPart
from frontend.offload.channel import PICKLE
from frontend.offload.child_process import ChildProcess
from journal import system
from journal.configuration import Peer
from journal.errors import BorealError
from storage.encoding.versions import DamagedView

logger = logging.getLogger(__name__)

SILENT_REPORTS = 3
"""A secondary process that has missed this many reports gets no new clients."""
HUNG_REPORTS = 60
"""A secondary process that has missed this many reports is killed. Counting ignores a pause of the main process."""
START_REPORTS = 120
"""The same before its first report."""
PROCESS_MODULE = "deploy.server.node.secondary_process"
RESTART_SECONDS = (0.1, 30.0)
"""The (first, longest) delay before a restart. It doubles with each failure in a row."""
HEALTHY_SECONDS = 10.0
"""A secondary process that has served for this long ends a series of failures."""
STOP_SECONDS_MAX = 30.0
"""How long a secondary process may take to exit, in addition to `drain_seconds`."""


class SecondaryProcessFailed(BorealError):
    """A secondary process could not start with its node."""

    sqlstate = "58000"
    next_step = "The log has the reason. Correct that, or start the node with fewer processes."


@dataclass(eq=False)
class _SecondaryProcess:
    """One secondary process's place, which is filled by one process after another.

    Attributes:
        report: The last one of the current process, or None before its first.
        sent_count: The clients that were sent to the current process.
        has_tried: Set when the first process has started or failed.
    """

    number: int
    directory: Path
    process: ChildProcess | None = None
    report: Report | None = None
    missed_count: int = 0
    sent_count: int = 0
    has_tried: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_serving(self) -> bool:
        return self.report is not None and self.report.is_ready and self.missed_count < SILENT_REPORTS


class SecondaryProcesses:
    """The secondary processes of a node whose SQL part is listening. Create it before the journal part runs.

    Attributes:
        restarts_count: How many secondary processes have ended while the node was not stopping.
    """

    def __init__(self, journal: JournalPart, sql: SqlPart) -> None:
        assert sql.listener is not None
        self.restarts_count = 0
        self._journal = journal
        self._sql = sql
        self._listener = sql.listener
        self._context = context = journal.context
        self._directory = context.directory / SECONDARIES_NAME
        count = context.config.node.processes
        self._secondaries = [_SecondaryProcess(number, self._directory / str(number)) for number in range(1, count)]
        self._tasks: list[asyncio.Task[None]] = []
        self._ended_counters: Counter[tuple[str, ...]] = Counter()
        self._is_stopping = False
        if not context.config.node.members and (locks := sql.services.cluster_locks) is not None:
            locks.table.peers.catch_up = lambda callback: context.spawn(self._after_commits(callback))
        self._shared_file = self._new_memory(SharedMemory.size_bytes(count))
        self._shared = SharedMemory(self._shared_file)
        self._listener.share_count = partial(self._shared.share, 0)
        self._listener.hand_over = self._hand_over
        if context.config.node.has_all_tables:
            WholeView(journal, self._shared.position)

    def _new_memory(self, size_bytes: int) -> Path:
        descriptor = system.open_memory("secondary processes")
        self._context.closing.callback(os.close, descriptor)
        os.ftruncate(descriptor, size_bytes)
        return Path(f"/proc/{os.getpid()}/fd/{descriptor}")

    async def _after_commits(self, callback: Callable[[], None]) -> None:
        """Wait for the last commits of a dead secondary process. The next holders of its locks would conflict."""
        assert isinstance(self._journal, Member)
        if not self._is_stopping:
            await self._journal.replica.commit_nothing()
        callback()

    # ── starting and stopping ──────────────────────────────────────────────────────────────────────────────────────

    async def start(self) -> None:
        """Start the processes. Wait for them, unless the node lacks a quorum or disk space, which they need to start.

        Raises:
            SecondaryProcessFailed: One of them has exited or hung instead.
        """
        self._context.closing.callback(self._kill_all)
        self._tasks = [self._context.spawn(self._supervise(secondary)) for secondary in self._secondaries]
        if self._journal.has_joined and not self._journal.waiting_for:
            for secondary in self._secondaries:
                await secondary.has_tried.wait()
                if secondary.report is None and self._journal.has_joined:
                    raise SecondaryProcessFailed(f"secondary process {secondary.number} could not start")

    async def stop(self) -> None:
        """Drain the secondary processes, and add their statistics to this one's. Kill any that take too long."""
        self._is_stopping = True
        for secondary, task in zip(self._secondaries, self._tasks, strict=True):
            if secondary.process is None:
                task.cancel()
            else:
                secondary.process.send_signal(signal.SIGTERM)
        seconds_max = self._context.config.lifecycle.drain_seconds + STOP_SECONDS_MAX
        if (await asyncio.wait(self._tasks, timeout=seconds_max))[1]:
            logger.warning("killing the secondary processes that have not stopped within %g s", seconds_max)
            self._kill_all()

    def _kill_all(self) -> None:
        self._is_stopping = True
        for task in self._tasks:
            task.cancel()
        for secondary in self._secondaries:
            if secondary.process is not None:
                secondary.process.kill()

    def send(self, order: Order) -> None:
        """Send an order to all secondary processes, which follow it before they get another client."""
        for secondary in self._secondaries:
            if secondary.process is not None:
                secondary.process.channel.send(order)

    async def _supervise(self, secondary: _SecondaryProcess) -> None:
        delay_seconds = RESTART_SECONDS[0]
        while True:
            try:
                served_seconds, ending = await self._run(secondary)
            except (OSError, BorealError) as error:
                served_seconds, ending = 0.0, f"could not be started: {error}"
            secondary.has_tried.set()
            self._retire(secondary)
            name = process_name(self._journal.name, secondary.number)
            await self._journal.revoke_leases(name.__eq__)  # which frees its advisory locks and replication slots
            if self._is_stopping:
                return
            if served_seconds > HEALTHY_SECONDS:
                delay_seconds = RESTART_SECONDS[0]
            self.restarts_count += 1
            logger.warning(
                "secondary process %d %s; starting it again in %g s", secondary.number, ending, delay_seconds
            )
            await asyncio.sleep(delay_seconds)
            delay_seconds = min(2 * delay_seconds, RESTART_SECONDS[1])

    async def _run(self, secondary: _SecondaryProcess) -> tuple[float, str]:
        """Run one process until it has exited. Return for how many seconds it has served, and how it ended."""
        setup = self._setup(secondary)
        process = secondary.process = ChildProcess.spawn(PICKLE, PROCESS_MODULE, os.getpid())
        process.channel.send(setup)
        started_at = None
        while secondary.missed_count < (START_REPORTS if started_at is None else HUNG_REPORTS):
            try:
                async with asyncio.timeout(REPORT_SECONDS):
                    report: Report | None = (await process.channel.receive())[0]
            except TimeoutError:
                secondary.missed_count += 1
                continue
            if report is None:
                break
            secondary.report, secondary.missed_count, started_at = report, 0, started_at or time.monotonic()
            secondary.has_tried.set()
        secondary.process, exited = None, asyncio.Event()
        process.kill(exited.set)
        await exited.wait()
        if process.status == EXIT_VIEW:
            path = self._sql.services.view.path
            self._context.fail(DamagedView(f"view {path}: secondary process {secondary.number} found corruption"))
        ending = "has hung" if secondary.missed_count >= HUNG_REPORTS else f"has exited with status {process.status}"
        return time.monotonic() - (started_at or time.monotonic()), ending

    def _setup(self, secondary: _SecondaryProcess) -> Setup:
        config, journal, count = self._context.config, self._journal, len(self._secondaries) + 1
        node = config.node
        if isinstance(journal, Client):
            main, members = journal.address, node.peers
        else:
            assert isinstance(journal, Member)
            own = journal.replica.transport.own_membership() if node.members else None
            main = Peer(node.name, *node.peer_address) if own is None else own.peer
            members = [main, *node.peers]
        certificate, key = certificate_files(config)  # only this process creates and renews the node's own ones
        config = config.replace(
            data_directory=str(secondary.directory),
            node_name=node.name,
            roles=("frontend",),
            processes=1,
            members=(
                MemberSetting(node.name, main.host, 0),
                *[each for each in node.members if each.name != node.name],
            ),
            peer_tls=node.peer_tls if node.members else "off",
            peer_host=main.host,
            peer_port=0 if node.members else secondary.number,  # any free port, or a socket of the `LocalNetwork`
            pg_port=self._sql.port,
            tls_certificate_file=certificate,
            tls_key_file=key,
            access_keys_file=str(config.access_keys_path),
            kms_key="",
        )
        return Setup(
            secondary.number,
            count,
            config,
            members,
            LocalTables(main, self._sql.services.view.path) if node.has_all_tables else None,
            None if node.members else self._directory,
            self._shared_file,
            self._context.disk.reserve_bytes,
            self._sql.services.started_us,
            self._sql.services.backend.node_id,
        )

    def _retire(self, secondary: _SecondaryProcess) -> None:
        """Keep the counters of a process that has exited, and delete its files."""
        if secondary.report is not None:
            self._ended_counters.update(secondary.report.counters)
        secondary.report, secondary.missed_count, secondary.sent_count = None, 0, 0
        self._shared.sessions[secondary.number] = self._shared.balances[secondary.number] = 0
        # The texts of its statements may be what this process has just erased.
        if load_finished(secondary.directory).erased_us >= requested_us(self._sql.services.view):
            self._sql.load_statistics(secondary.directory)
        shutil.rmtree(secondary.directory, ignore_errors=True)  # its forked workers may still be exiting

    # ── clients and metrics ────────────────────────────────────────────────────────────────────────────────────────

    def _hand_over(self, accepted: socket.socket) -> bool:
        """Send a new connection to a secondary process, or return False if this process should serve it."""
        own_load, balances = self._own_load(), self._shared.balances
        loads = {each: each.sent_count + balances[each.number] for each in self._secondaries if each.is_serving}
        for secondary in sorted(loads, key=loads.__getitem__):
            if (
                loads[secondary] < own_load
                and secondary.process
                and secondary.process.channel.offer("client", accepted)
            ):
                secondary.sent_count += 1
                return True
        return False

    def _own_load(self) -> int:
        return len(self._listener.connections) + len(self._listener.pending_connections)

    @property
    def missing(self) -> list[int]:
        """Return the numbers of the secondary processes that take no new clients."""
        return [secondary.number for secondary in self._secondaries if not secondary.is_serving]

    def samples(self) -> list[Samples]:
        """Return the processes' last metrics, with the counters of those that have ended, so that no counter falls."""
        reports = [secondary.report for secondary in self._secondaries if secondary.report is not None]
        return [self._ended_counters, *[part for each in reports for part in (each.counters, each.gauges)]]
