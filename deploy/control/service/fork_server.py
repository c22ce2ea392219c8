"""The parent of the service's clusters. It has imported everything, so they start with a fork.

It has no thread, event loop or open RocksDB, none of which would survive a fork. The kernel kills it when the service
exits, and its clusters when it exits, so no process outlives a killed service.

Every child inherits its memory, so it never reads anything about a cluster: each child reads its own `Start`.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import importlib
import logging
import math
import os
import pkgutil
import signal
import socket
import sys
import time
import traceback
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, NoReturn

from deploy.control.service.channel import CLUSTER_CODEC, SERVICE_CODEC, Forked, Message, Start, Stopped, Stopping
from deploy.control.service.isolation import DATA_NAME, release
from deploy.server.confinement import Confinement, enter
from deploy.server.keys.fscrypt import read_wrapped_key, remove_key
from deploy.server.node.process import load_tracing
from frontend.offload.channel import PICKLE, Channel
from frontend.offload.child_process import ChildProcess
from journal.errors import BorealError

logger = logging.getLogger(__name__)

HEALTHY_SECONDS = 10.0
"""A process that has been ready for this long ends a series of failures."""

_MODULES = (
    "deploy.control.service.cluster_process",
    "deploy.server.node.gateway_sql",
    "deploy.server.node.http",
    "deploy.server.admin.handlers",
    "deploy.server.backup.archiver",
    "deploy.server.monitoring.metrics",
    "deploy.server.node.member_sql",
)
_PACKAGES = ("journal", "storage", "frontend")


class ForkServerFailed(BorealError):
    """The fork server could not load the database's code."""

    sqlstate = "58000"
    next_step = "The log has the reason. `boreal start` shows whether a single node can run on this host."


@dataclass(eq=False)
class Child:
    """The supervising side of one forked node. Times are on the monotonic clock.

    Attributes:
        phase: It gets clients only while it is serving. Its owner decides when it retires, and when it serves again.
        pid: 0 until it has been forked.
        due_at: Once it has stopped cleanly, when a successor must run. Otherwise None.
        is_forwarding: See `Stopped`.
    """

    channel: Channel
    number: int
    following: asyncio.Task[None] = field(init=False)
    phase: Literal["starting", "serving", "retiring", "stopping"] = "starting"
    pid: int = 0
    ready_at: float = math.inf
    kill_at: float = math.inf
    due_at: float | None = None
    confinement: Confinement | None = None
    is_forwarding: bool = False

    @property
    def is_healthy(self) -> bool:
        """Check whether it has stopped cleanly, or has been ready for `HEALTHY_SECONDS`."""
        return self.due_at is not None or time.monotonic() - self.ready_at > HEALTHY_SECONDS

    async def messages(self) -> AsyncIterator[Message]:
        """Yield its messages until it exits, after applying those about its start and its end."""
        while (message := await self._receive()) is not None:
            match message:
                case Forked() if not self.pid:  # only the first is sent before any tenant's code can run
                    self.pid = message.pid
                case Stopping():
                    self.phase = "stopping"
                case Stopped(wake_at):
                    self.due_at = math.inf if wake_at is None else time.monotonic() + wake_at - time.time()
            yield message
        if self.confinement is not None:
            self.phase = "stopping"
            await release(self.confinement)
            if not self.is_forwarding:  # a successor may be using the directory
                await asyncio.to_thread(_lock, Path(self.confinement.directory, DATA_NAME))
        self.channel.close()

    async def _receive(self) -> Message | None:
        try:
            message: Message | None = (await self.channel.receive())[0]
        except (ValueError, RecursionError) as error:
            logger.error("killing process %d, which has sent an invalid message: %.200s", self.pid, error)
            self._kill()
            return None
        return message

    def stop(self, seconds_max: float) -> None:
        """Ask it to drain and exit within this time."""
        self.phase, self.kill_at = "stopping", time.monotonic() + seconds_max
        self.channel.socket.shutdown(socket.SHUT_WR)

    def kill_if_hung(self, now: float) -> bool:
        """Kill it if `kill_at` has passed, and return whether it had."""
        # An unread message means that it was this process that stalled, for example after Ctrl-Z.
        may_be_flooding = self.confinement is not None and self.phase == "stopping"
        if now < self.kill_at or (self.channel.has_input() and not may_be_flooding):
            return False
        self._kill()
        return True

    def _kill(self) -> None:
        self.phase, self.kill_at = "stopping", math.inf
        if self.confinement is not None:
            # Another process may have the channel by now, and a neighbor the ID. `messages` kills the control group.
            self.channel.socket.shutdown(socket.SHUT_RDWR)
        if self.pid and not (self.confinement and self.confinement.group):
            with contextlib.suppress(ProcessLookupError):  # it has just exited
                os.kill(self.pid, signal.SIGKILL)


def _lock(data: Path) -> None:
    """Lock an encrypted directory, because `release` may have killed the program that does so after a revocation."""
    try:
        if read_wrapped_key(data):
            remove_key(data)
    except OSError as error:
        logger.error("could not lock %s: %s", data, error)


class ForkServer:
    """The service's handle on the fork server. The constructor starts it, and must run in the main thread.

    Args:
        is_preloaded: This process has called `preload`, has no thread or event loop yet, and isolates no accounts. The
            fork server is then a fork of it, and shares its memory.
    """

    def __init__(self, environment: dict[str, str] | None = None, *, is_preloaded: bool = False) -> None:
        self._environment = environment
        if is_preloaded:
            self._process = ChildProcess.fork(_run_forked)
        else:
            self._spawn()

    def _spawn(self) -> None:
        self._process = ChildProcess.spawn(PICKLE, __name__, os.getpid(), environment=self._environment)

    async def loaded(self) -> None:
        """Wait until the fork server has loaded everything. Raise ForkServerFailed if it exits instead."""
        if (await self._process.channel.receive())[0] is None:
            raise ForkServerFailed("could not start the parent process of the clusters")

    def fork(self, start: Start) -> Channel:
        """Start a cluster's process and return the channel to it, which is at end of file if the fork fails.

        A fork server that has exited is replaced first. Raise OSError if the host has no resources for that.
        """
        if self._process.has_exited():
            self.close()
            self._spawn()
        channel, theirs = Channel.pair(SERVICE_CODEC)
        with theirs:
            channel.send(start)
            self._process.channel.offer(True, theirs)
        return channel

    def close(self) -> None:
        """Kill the fork server, and with it every cluster that is still running."""
        self._process.kill()


def main(service: int) -> None:
    """Fork a process for each socket from the parent process `service`, for as long as that lives."""
    from journal.system.linux import exit_with_parent

    exit_with_parent(service)
    gc.disable()
    preload()
    _fork_clusters(Channel.to_parent(PICKLE))


def _run_forked(orders: Channel) -> NoReturn:
    os.setsid()  # Ctrl-C is for the service, which ends its clusters in order
    logging.root.handlers.clear()  # each cluster sets up a handler that names it
    _fork_clusters(orders)
    os._exit(0)


def _fork_clusters(orders: Channel) -> None:
    from deploy.control.service.cluster_process import run_cluster
    from journal.system.linux import allow_inspection, exit_with_parent

    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the clusters
    pid = os.getpid()
    orders.offer(Forked(pid))

    def child(end: socket.socket) -> NoReturn:
        try:
            exit_with_parent(pid)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            orders.close()
            start: Start = Channel(end, PICKLE).read()[0]
            end.setblocking(False)
            channel = Channel(end, CLUSTER_CODEC)
            channel.offer(Forked(os.getpid()))
            if start.confinement is not None:
                os.setsid()  # a process may send SIGCONT to any other in its session
                enter(start.confinement)
                allow_inspection()  # local commands reach its sockets through /proc
                exit_with_parent(pid)
            run_cluster(start, channel)
        except BaseException:
            traceback.print_exc()
        os._exit(1)

    while True:
        if (end := orders.read()[1]) is None:
            return
        with end:
            try:
                if not os.fork():
                    child(end)
            except OSError as error:
                print(f"could not fork a node: {error}", file=sys.stderr)


def preload() -> None:
    """Import what a node loads on demand, so that all clusters share it."""
    names = list(_MODULES)
    for package in _PACKAGES:
        names += [each.name for each in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}.")]
    names.remove("frontend.columnar.process")  # it imports DuckDB, which must not be in a process that forks
    names = [name for name in names if name not in ("frontend.vectors.index", "frontend.vectors.process")]  # and Faiss
    for name in names:
        with contextlib.suppress(ModuleNotFoundError):  # it needs an extra, which the node reports on first use
            importlib.import_module(name)
    load_tracing()
    gc.freeze()  # a collection in a cluster would otherwise copy the shared pages
