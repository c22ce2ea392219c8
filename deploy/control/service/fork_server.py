"""The parent of the service's clusters. It has imported everything, so they start with a fork.

It has no thread, event loop or open RocksDB, none of which would survive a fork. The kernel kills it when the service
exits, and its clusters when it exits, so no process outlives a killed service.

Every child inherits its memory, so it never reads anything about a cluster: each child reads its own `Start`.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import logging
import os
import pkgutil
import signal
import socket
import sys
import traceback
from pathlib import Path
from typing import NoReturn

from deploy.control import machine
from deploy.control.service.channel import CLUSTER_CODEC, SERVICE_CODEC, Forked, Start
from deploy.control.service.clusters import SYSTEM
from deploy.server import logs
from deploy.server.confinement import enter
from deploy.server.debug import log_copy
from deploy.server.node.process import load_tracing, prepare_process
from frontend.offload.channel import PICKLE, Channel
from frontend.offload.child_process import ChildProcess
from journal.errors import BorealError

OOM_SCORE_ADJUSTMENT = 500

_MODULES = (
    "uvloop",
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
            copy = _log_sender(start)  # A confined process could no longer reach the socket.
            if start.confinement is not None:
                os.setsid()  # a process may send SIGCONT to any other in its session
                enter(start.confinement)
                allow_inspection()  # local commands reach its sockets through /proc
                exit_with_parent(pid)
            run_cluster(start, channel, copy)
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


def _log_sender(start: Start) -> log_copy.Sender | None:
    """Connect to the service's copy of the log. Return None if there is none, as when the service is stopping."""
    config = start.config
    try:
        directory, prefix = Path(start.service_directory), f"cluster {config.cluster_id}: "
        return log_copy.Sender(directory, prefix, redacts=bool(config.encryption.kms_key))
    except OSError as error:
        print(f"`boreal fleet logs` will lack the records of cluster {config.cluster_id}: {error}", file=sys.stderr)
        return None


def run_cluster(start: Start, channel: Channel, copy: log_copy.Sender | None) -> NoReturn:
    """Set up this newly forked process, run its node until that sleeps or is stopped, and exit."""
    import uvloop

    from deploy.control.service.cluster_process import run_node

    machine.install(machine.Machine())
    prepare_process(start.config, is_shared=True, cluster=start.config.cluster_id)
    logs.set_copy(copy)
    with contextlib.suppress(OSError):  # a sandbox may forbid it
        # When memory runs out, the kernel should kill one cluster and not the service with all of them.
        Path("/proc/self/oom_score_adj").write_text(str(OOM_SCORE_ADJUSTMENT))
    if start.config.cluster_id == SYSTEM:
        os.environ["OTEL_SDK_DISABLED"] = "true"  # its statements are the hosts' own polling

    # The process exits inside the event loop, because closing that would wait for the tasks of a node that has failed.
    async def run_and_exit() -> NoReturn:
        os._exit(await run_node(start, channel))

    uvloop.run(run_and_exit())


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
