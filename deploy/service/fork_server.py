"""The parent of the service's clusters, or of a host's gateways. It has imported everything, so they start with a fork.

It has no thread, event loop or open RocksDB, none of which would survive a fork. The kernel kills it when the service
exits, and its clusters when it exits, so no process outlives a killed service.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import importlib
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
from typing import Literal, NoReturn

from deploy.service.channel import Forked, Message, Start, Stopped, Stopping
from frontend.offload.channel import PICKLE, Channel
from frontend.offload.child_process import ChildProcess
from journal.errors import BorealError

HEALTHY_SECONDS = 10.0
"""A process that has been ready for this long ends a series of failures."""

_MODULES = (
    "deploy.node.gateway_sql",
    "deploy.node.http",
    "deploy.admin.handlers",
    "deploy.monitoring.metrics",
    "deploy.node.member_sql",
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
    """

    channel: Channel
    number: int
    following: asyncio.Task[None] = field(init=False)
    phase: Literal["starting", "serving", "retiring", "stopping"] = "starting"
    pid: int = 0
    ready_at: float = math.inf
    kill_at: float = math.inf
    due_at: float | None = None

    @property
    def is_healthy(self) -> bool:
        """Check whether it has stopped cleanly, or has been ready for `HEALTHY_SECONDS`."""
        return self.due_at is not None or time.monotonic() - self.ready_at > HEALTHY_SECONDS

    async def messages(self) -> AsyncIterator[Message]:
        """Yield its messages until it exits, after applying those about its start and its end."""
        while (message := (await self.channel.receive())[0]) is not None:
            match message:
                case Forked():
                    self.pid = message.pid
                case Stopping():
                    self.phase = "stopping"
                case Stopped(wake_at):
                    self.due_at = math.inf if wake_at is None else time.monotonic() + wake_at - time.time()
            yield message
        self.channel.close()

    def stop(self, seconds_max: float) -> None:
        """Ask it to drain and exit within this time."""
        self.phase, self.kill_at = "stopping", time.monotonic() + seconds_max
        self.channel.socket.shutdown(socket.SHUT_WR)

    def kill_if_hung(self, now: float) -> bool:
        """Kill it if `kill_at` has passed, and return whether it had."""
        # An unread message means that it was this process that stalled, for example after Ctrl-Z.
        if now < self.kill_at or self.channel.has_input():
            return False
        self.phase, self.kill_at = "stopping", math.inf
        if self.pid:
            with contextlib.suppress(ProcessLookupError):  # it has just exited
                os.kill(self.pid, signal.SIGKILL)
        return True


class ForkServer:
    """The service's handle on the fork server. The constructor starts it, and must run in the main thread."""

    def __init__(self) -> None:
        self._spawn()

    def _spawn(self) -> None:
        self._process = ChildProcess.spawn(PICKLE, __name__, os.getpid())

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
        channel, theirs = Channel.pair(PICKLE)
        with theirs:
            self._process.channel.offer(start, theirs)
        return channel

    def close(self) -> None:
        """Kill the fork server, and with it every cluster that is still running."""
        self._process.kill()


def main(service: int) -> None:
    """Fork a process for each `Start` from the parent process `service`, for as long as that lives."""
    gc.disable()
    from deploy.service.cluster_process import run_cluster
    from deploy.service.gateway_process import run_gateway
    from journal.system.linux import exit_with_parent

    exit_with_parent(service)
    _preload()
    gc.freeze()  # a collection in a cluster would otherwise copy the shared pages
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the clusters
    orders, pid = Channel.to_parent(PICKLE), os.getpid()
    orders.offer(Forked(pid))

    def child(start: Start, end: socket.socket) -> NoReturn:
        try:
            exit_with_parent(pid)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            orders.close()
            end.setblocking(False)
            channel = Channel(end, PICKLE)
            channel.offer(Forked(os.getpid()))
            (run_gateway if start.config.lifecycle.fork_gateways else run_cluster)(start, channel)
        except BaseException:
            traceback.print_exc()
        os._exit(1)

    while True:
        start, end = orders.read()
        if not isinstance(start, Start) or end is None:
            return
        with end:
            try:
                if not os.fork():
                    child(start, end)
            except OSError as error:
                print(f"could not fork a node for {start.config.node.data_directory}: {error}", file=sys.stderr)


def _preload() -> None:
    """Import what a node loads on demand, so that all clusters share it."""
    names = list(_MODULES)
    for package in _PACKAGES:
        names += [each.name for each in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}.")]
    names.remove("frontend.columnar.process")  # it imports DuckDB, which must not be in a process that forks
    for name in names:
        with contextlib.suppress(ModuleNotFoundError):  # it needs an extra, which the node reports on first use
            importlib.import_module(name)
