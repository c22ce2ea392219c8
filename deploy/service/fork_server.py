"""The parent of the service's clusters, or of a host's gateways. It has imported everything, so they start with a fork.

It has no thread, event loop or open RocksDB, none of which would survive a fork. The kernel kills it when the service
exits, and its clusters when it exits, so no process outlives a killed service.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import os
import pkgutil
import signal
import socket
import subprocess
import sys
import traceback
from typing import NoReturn

from deploy.service.channel import Channel, Forked, Start
from journal.errors import BorealError

_PROGRAM = f"import sys; sys.path[:] = sys.argv[3:]; import {__name__} as it; it.main(*map(int, sys.argv[1:3]))"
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


class ForkServer:
    """The service's handle on the fork server. The constructor starts it, and must run in the main thread."""

    def __init__(self) -> None:
        self._spawn()

    def _spawn(self) -> None:
        self._channel, theirs = Channel.pair()
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-c", _PROGRAM, str(theirs.fileno()), str(os.getpid()), *sys.path],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                start_new_session=True,  # Ctrl-C is for the service, which stops the clusters in order
            )

    async def loaded(self) -> None:
        """Wait until the fork server has loaded everything. Raise ForkServerFailed if it exits instead."""
        if (await self._channel.receive())[0] is None:
            raise ForkServerFailed("could not start the parent process of the clusters")

    def fork(self, start: Start) -> Channel:
        """Start a cluster's process and return the channel to it, which is at end of file if the fork fails.

        A fork server that has exited is replaced first. Raise OSError if the host has no resources for that.
        """
        if self._process.poll() is not None:
            self.close()
            self._spawn()
        channel, theirs = Channel.pair()
        with theirs:
            self._channel.offer(start, theirs)
        return channel

    def close(self) -> None:
        """Kill the fork server, and with it every cluster that is still running."""
        self._channel.socket.close()
        self._process.kill()
        self._process.wait()


def main(descriptor: int, service: int) -> None:
    """Fork a process for each `Start` on the socket `descriptor`, for as long as the process `service` lives."""
    gc.disable()
    from deploy.service.cluster_process import run_cluster
    from deploy.service.gateway_process import run_gateway
    from journal.system.linux import exit_with_parent

    exit_with_parent(service)
    _preload()
    gc.freeze()  # a collection in a cluster would otherwise copy the shared pages
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the clusters
    orders, pid = Channel(socket.socket(fileno=descriptor)), os.getpid()
    orders.offer(Forked(pid))

    def child(start: Start, end: socket.socket) -> NoReturn:
        try:
            exit_with_parent(pid)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            orders.socket.close()
            (run_gateway if start.config.fork_gateways else run_cluster)(start, end)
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
                print(f"could not fork a node for {start.config.data_directory}: {error}", file=sys.stderr)


def _preload() -> None:
    """Import what a node loads on demand, so that all clusters share it."""
    names = list(_MODULES)
    for package in _PACKAGES:
        names += [each.name for each in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}.")]
    names.remove("frontend.columnar.process")  # it imports DuckDB, which must not be in a process that forks
    for name in names:
        with contextlib.suppress(ModuleNotFoundError):  # it needs an extra, which the node reports on first use
            importlib.import_module(name)
