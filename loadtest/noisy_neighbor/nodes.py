"""The server under test: a single node, the leader of three nodes, or a PostgreSQL that provides the expected results.

A hostile statement may crash the node or hang it permanently. `restart` then kills it with SIGKILL and starts it again
on the same data.
"""

from __future__ import annotations

import os
import re
import signal
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol

from loadtest.node_process import NodeProcess
from loadtest.postgresql import PostgresServer
from loadtest.regions.cluster import FleetCluster, three_regions
from loadtest.service import wait_until
from loadtest.single_node import memory_bytes
from loadtest.target import Target, free_port

_SAMPLE_SECONDS = 0.05
_PRIVATE = re.compile(r"^Private_(?:Clean|Dirty): +(\d+) kB$", re.MULTILINE)


class Node(Protocol):
    """The interface that a measurement needs from the server under test."""

    target: Target

    @property
    def process(self) -> int:
        """Return the server's current process ID."""

    @property
    def term(self) -> int:
        """Return the Raft term, which increases with every leader election."""

    def restart(self) -> None:
        """Kill the server, start it again and wait until it accepts clients."""


class SingleNode:
    """A single node, run by `boreal start` with its defaults."""

    def __init__(self, node: NodeProcess) -> None:
        self._node = node
        self.term = 0
        self.target = Target("Boreal", "127.0.0.1", node.port)

    @property
    def process(self) -> int:
        return self._node.pid

    def restart(self) -> None:
        self._node.kill()
        self._node.start()


class Leader:
    """The leader of a fleet's cluster, which has two full members and a witness, without WAN delays.

    After `restart`, the other member may lead instead.
    """

    def __init__(self, cluster: FleetCluster) -> None:
        self._cluster = cluster
        self._member = cluster.leader
        self.target = cluster.leader.target

    @property
    def process(self) -> int:
        return self._member.process

    @property
    def term(self) -> int:
        return int(self._member.status().get("cluster", {}).get("term", 0))

    def restart(self) -> None:
        self._cluster.run("sandbox", "kill", self._member.zone)
        self._cluster.run("sandbox", "revive", self._member.zone)
        wait_until(lambda: self._member.status()["ready"])


class Reference:
    """A PostgreSQL server, for checking the expected results."""

    def __init__(self, server: PostgresServer, port: int) -> None:
        self._server = server
        self.term = 0
        self.target = Target("PostgreSQL", "127.0.0.1", port)

    @property
    def process(self) -> int:
        assert self._server.process is not None
        return self._server.process.pid

    def restart(self) -> None:
        raise RuntimeError("PostgreSQL is down, and this tool does not start it again")


@contextmanager
def node(kind: str) -> Iterator[Node]:
    """Run a server on an empty directory for the duration of the `with` block.

    `kind` is "1" for a single node, "3" for the leader of three nodes, or "postgresql".
    """
    if kind == "3":
        with three_regions(wan="") as cluster:
            yield Leader(cluster)
    elif kind == "postgresql":
        port = free_port()
        settings = {"shared_buffers": "256MB", "max_wal_size": "4GB", "timezone": "UTC"}
        # By default, an endless statement keeps running after its client has disconnected.
        with PostgresServer({**settings, "client_connection_check_interval": "100"}, port=port) as server:
            yield Reference(server, port)
    else:
        with tempfile.TemporaryDirectory(prefix="boreal-neighbors-") as directory:
            single = NodeProcess(Path(directory, "data"), log=Path(directory, "log"))
            try:
                single.start()
                yield SingleNode(single)
            finally:
                single.kill()  # a hung node does not respond to other signals


class Guard:
    """A watchdog that records a node's peak memory and enforces memory and time limits during a `with` block.

    A node that exceeds a limit is killed, which also unblocks any client that is waiting for it. The node's own memory
    is the kernel's high-water mark. For its child processes, only private memory counts, sampled every 50 ms.

    Attributes:
        highest_mib: Peak memory so far.
        ended_because: The reason why the node was killed, or "" if it was not.
    """

    def __init__(self, process: int, memory_mib_max: int, seconds_max: float) -> None:
        self._process = process
        self._memory_mib_max = memory_mib_max
        self._seconds_max = seconds_max
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)
        self.highest_mib = 0
        self.ended_because = ""

    def __enter__(self) -> Guard:
        try:
            Path(f"/proc/{self._process}/clear_refs").write_text("5")  # resets the high-water mark
        except OSError:  # the node is down or owned by another user, so the mark covers its whole lifetime
            pass
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ending.set()
        self._thread.join()

    def _watch(self) -> None:
        deadline = time.monotonic() + self._seconds_max
        while not self._ending.wait(_SAMPLE_SECONDS):
            try:
                children = sum(_private_bytes(child) for child in _descendants(self._process))
                now = memory_bytes(self._process, "VmRSS") + children
                self.highest_mib = max(self.highest_mib, now >> 20, memory_bytes(self._process, "VmHWM") >> 20)
                if now >> 20 > self._memory_mib_max:
                    self._kill(f"killed at {now >> 20} MiB")
                elif time.monotonic() > deadline:
                    self._kill(f"killed after {self._seconds_max:.0f} s")
            except OSError, RuntimeError:  # the node is down
                continue

    def _kill(self, why: str) -> None:
        self.ended_because = self.ended_because or why
        os.kill(self._process, signal.SIGKILL)


def _descendants(process: int) -> Iterator[int]:
    for tasks in Path(f"/proc/{process}/task").glob("*/children"):
        try:
            children = tasks.read_text().split()
        except OSError:
            continue
        for child in children:
            yield int(child)
            yield from _descendants(int(child))


def _private_bytes(process: int) -> int:
    try:
        return sum(int(found) << 10 for found in _PRIVATE.findall(Path(f"/proc/{process}/smaps_rollup").read_text()))
    except OSError:  # the process has exited
        return 0
