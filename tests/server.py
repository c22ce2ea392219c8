"""A real Boreal process that tests can start, kill, restart and verify, and a cluster of such processes by role.

With the variable `SCALE_OUT=1`, every `Server` without `roles`, `members` or `processes` is a stateless gateway over
its own member and two storage nodes, whose ranges split early (`tests.growing_ranges`). With `SECONDARY_PROCESS=1`,
such a `Server` instead has a worker process, which gets all its sessions (`tests.secondary_sessions`). With
`PORTABLE=1`, every `Server` runs on the portable operating system layer (`tests.portable`).
"""

from __future__ import annotations

import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from types import TracebackType
from typing import IO

import psycopg

from loadtest.node_process import NodeProcess
from loadtest.target import foreign_environment, free_port
from tests.fork_server import ForkedProcess
from tests.member import MEMBER, sets_fleet_settings
from tests.portable import PORTABLE
from tests.stopwatch import stopwatch

CHECKOUT = Path(__file__).parent.parent
NEXT_RELEASE = "tests.next_release"
"""The `Server.module` to which rolling upgrades are tested."""
READY_SECONDS_MAX = 30.0
LIBRARIES = "aiohttp.web, sqlglot, uvloop, rocksdict, msgspec, cryptography.x509, prometheus_client, click, pysyncobj"
LIBRARIES_SECONDS = 0.4
"""Time to import `LIBRARIES` on the reference machine for which startup time limits are written."""
GROWING_RANGES = {"range_bytes_max": "4096", "range_replicas": "1"}


def slowness() -> float:
    """Return how many times slower this machine currently is than the reference machine (at least 1).

    Multiply startup time limits by the result, because the speed of virtual machines varies by a factor of two or more.
    Only third-party libraries are timed, so a node that has become slower, or sleeps, does not change the factor.
    """
    seconds = []
    for _ in range(2):
        began = time.perf_counter()
        subprocess.run([sys.executable, "-c", f"import {LIBRARIES}"], check=True)
        seconds.append(time.perf_counter() - began)
    return max(1.0, min(seconds) / LIBRARIES_SECONDS)


class Server(NodeProcess):
    """A `boreal start` process on free ports, with its own directory.

    Attributes:
        dsn: Connection string for psycopg. Other clients use `port`.
        settings: Node settings by name. `optimizations_off` defaults to the variable `OPTIMIZATIONS_OFF`. `locale`
            defaults to the variable `TEST_LOCALE`, or else to C, which the oracle has. "" is the node's own default.
            `analytics_bytes_max` is too small for columns by default, except with tiny thresholds, because elapsed CPU
            time would decide whether a test of the row engine exercises it.
        module: The module to run; `tests.tiny_thresholds` if the variable `TINY_THRESHOLDS` is set.
        checkout: The source tree to run from.
        python: The interpreter to run.
        descriptors_max: The limit on open files; 0 inherits the limit of this process.
        may_fork: Start the process with `tests.fork_server`, unless one of the last three attributes is set, or
            `environment` has a name without `TEST_`. Clear this to measure the time or the memory that a start takes.
        log_offset: The size of `log` at the last start.
        behind: With `SCALE_OUT`, the cluster of which this is the gateway. It starts, stops and dies with this node.
    """

    log: Path
    ready_seconds_max = READY_SECONDS_MAX
    stop_seconds_max = 30.0

    def __init__(self, directory: Path | None = None, **settings: str) -> None:
        self._temporary = None if directory else tempfile.TemporaryDirectory(prefix="boreal-test-")
        directory = directory or Path(self._temporary.name if self._temporary else "")
        super().__init__(directory, log=directory / "log")
        if "OPTIMIZATIONS_OFF" in os.environ:
            settings.setdefault("optimizations_off", os.environ["OPTIMIZATIONS_OFF"])
        self.settings = settings
        self.module = "tests.tiny_thresholds" if "TINY_THRESHOLDS" in os.environ else "deploy.cli"
        self.checkout = CHECKOUT
        self.python = sys.executable
        self.descriptors_max = 0
        self.may_fork = True
        self.log_offset = 0
        self.behind: ScaleOut | None = None
        is_plain = not {"roles", "members", "processes"} & set(settings)
        if is_plain and os.environ.get("SCALE_OUT"):
            self.become_gateway()
        elif is_plain and os.environ.get("SECONDARY_PROCESS"):
            self.settings["processes"], self.module = "2", "tests.secondary_sessions"

    def become_gateway(self) -> ScaleOut:
        """Make this node a stateless gateway of a new cluster before it starts, unless it is one. Return `behind`."""
        if self.behind is None:
            self.behind = ScaleOut(self.directory / "cluster", gateways=0, **{**GROWING_RANGES, **self.settings})
            self.behind.members[0].module = "tests.growing_ranges"
            self.settings = {**self.behind.settings_of("g0", "frontend"), **self.settings}
        return self.behind

    @property
    def dsn(self) -> str:
        # The dsql profiles require a token over TCP, and let the owner in through the Unix socket.
        host = self.data if self.settings.get("profile", "postgres") != "postgres" else "127.0.0.1"
        return f"host={host} port={self.port} user=postgres dbname=postgres"

    @property
    def data(self) -> Path:
        return self.directory / "data"

    def connect(self, **options: object) -> psycopg.Connection[tuple[object, ...]]:
        """Return a new psycopg connection, in autocommit mode by default."""
        options.setdefault("autocommit", True)
        return psycopg.connect(self.dsn, **options)  # type: ignore[arg-type, no-any-return]

    def start(self) -> None:
        """Start or restart the node and wait until it is ready. Raise RuntimeError if it does not start."""
        start_together([*(self.behind.nodes if self.behind is not None else ()), self])

    def _spawn(self, options: list[str], log: IO[bytes]) -> subprocess.Popen[bytes] | ForkedProcess:
        settings = {f"BOREAL_{name.upper()}": value for name, value in self.settings.items()}
        if self.checkout == CHECKOUT:  # an older build may not know the setting
            settings.setdefault("BOREAL_CHECK_PLANS", "true")
            if self.module != "tests.tiny_thresholds":
                settings.setdefault("BOREAL_ANALYTICS_BYTES_MAX", "1")
            settings.setdefault("BOREAL_LOCALE", os.environ.get("TEST_LOCALE", "C"))
        if "processes" in self.settings:  # they start after the main process, and are not forked by the fork server
            self.ready_seconds_max = READY_SECONDS_MAX * (1 + int(self.settings["processes"]))
        self.log_offset = self.log.stat().st_size
        arguments, variables = [self.module, "start", *options], {**self.environment, **settings}
        if sets_fleet_settings(variables) and (self.checkout / "tests/member.py").exists():  # 0.2.0 accepts them
            arguments.insert(0, MEMBER)
        return self._run(arguments, variables, log)

    def _run(
        self, arguments: list[str], variables: dict[str, str], stderr: IO[bytes]
    ) -> subprocess.Popen[bytes] | ForkedProcess:
        """Start `python -m` with these arguments and additional environment variables, and a pipe for its output."""
        portable = PORTABLE if os.environ.get("PORTABLE") else {}
        environment = {**foreign_environment(), **portable, **variables}
        is_usual = (self.checkout, self.python, self.descriptors_max) == (CHECKOUT, sys.executable, 0)
        needs_exec = not all(name.startswith("TEST_") for name in self.environment)
        if self.may_fork and is_usual and not needs_exec:
            has_sql = "frontend" in self.settings.get("roles", "frontend")
            return ForkedProcess(arguments, environment, stderr, has_sql=has_sql)
        return subprocess.Popen(
            [self.python, "-m", *arguments],
            stdout=subprocess.PIPE,
            stderr=stderr,
            env=environment,
            cwd=self.checkout,
            preexec_fn=self._limit if self.descriptors_max else None,
        )

    def _limit(self) -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (self.descriptors_max, self.descriptors_max))

    def kill(self) -> None:
        """Kill the process with SIGKILL and wait for it to exit."""
        super().kill()
        if self.behind is not None:
            self.behind.kill()

    def stop(self) -> int:
        """Send SIGTERM, wait for the process to exit, and return its exit status (0 if it is not running)."""
        if self.process is None:
            return 0
        return super().stop() or (self.behind.stop() if self.behind is not None else 0)

    def verify(self) -> dict[str, object]:
        """Run `boreal data verify --json` on the stopped node and return the report."""
        if self.behind is not None:
            with_data = (*self.behind.members, *self.behind.storage_nodes)
            return min((node.verify() for node in with_data), key=lambda report: bool(report["ok"]))
        with open(os.devnull, "wb") as stderr:
            process = self._run(["deploy.cli", "data", "verify", "--data", str(self.data), "--json"], {}, stderr)
        assert process.stdout is not None
        with process.stdout:
            report: dict[str, object] = json.load(process.stdout)
        process.wait()
        return report

    @property
    def resident_bytes(self) -> int:
        """Return the resident memory of the process."""
        pages = int(Path(f"/proc/{self.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    @property
    def busy_seconds(self) -> float:
        """Return the CPU time of the process's main thread, which runs the event loop."""
        return int(Path(f"/proc/{self.pid}/task/{self.pid}/schedstat").read_text().split()[0]) / 1e9

    def stopwatch(self) -> Callable[[], float]:
        """Start a stopwatch that excludes the time this process or the node waits for a CPU.

        See tests/stopwatch.py.
        """
        return stopwatch(self.pid)

    def __enter__(self) -> Server:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.stop()
        finally:
            self.kill()
            if self._temporary is not None:
                self._temporary.cleanup()


def start_together(nodes: Iterable[Server]) -> None:
    """Start nodes at the same time and wait until all are ready. If one is not, kill them and raise RuntimeError."""
    nodes = list(nodes)
    try:
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_until_ready()
    except BaseException:
        for node in nodes:
            node.kill()
        raise


class ScaleOut:
    """Members, storage nodes and stateless gateways of one region, each a `Server`, without TLS between them.

    For partitions, delays, regions and TLS, use `LocalCluster.make(..., gateways=N, storage_nodes=M)` instead.

    Args:
        member_roles: The roles of the members. They have no tables by default.
        settings: Settings of every node, such as `range_bytes_max="20000"`.

    Attributes:
        members, storage_nodes, gateways: The nodes, named n1, s1, g1 and so on.
    """

    def __init__(
        self,
        directory: Path | None = None,
        *,
        members: int | str = 1,
        storage_nodes: int | str = 2,
        gateways: int | str = 1,
        member_roles: str = "journal",
        **settings: str,
    ) -> None:
        self._temporary = None if directory else tempfile.TemporaryDirectory(prefix="boreal-test-")
        self.directory = directory or Path(self._temporary.name if self._temporary else "")
        ports = {f"n{number}": free_port() for number in range(1, int(members) + 1)}
        listed = ",".join(f"{name}=127.0.0.1:{port}" for name, port in ports.items())
        self._settings = {"members": listed, "peer_tls": "off", "join_seconds": str(READY_SECONDS_MAX), **settings}
        self.members = [
            Server(self.directory / name, **self._settings, node_name=name, node_id=name[1:], roles=member_roles)
            for name in ports
        ]
        self.storage_nodes: list[Server] = []
        self.gateways: list[Server] = []
        for _ in range(int(storage_nodes)):
            self.new_storage_node()
        for _ in range(int(gateways)):
            self.new_gateway()

    @property
    def nodes(self) -> list[Server]:
        """Return all nodes, each after those that it depends on."""
        return [*self.members, *self.storage_nodes, *self.gateways]

    def settings_of(self, name: str, role: str) -> dict[str, str]:
        """Return the settings for a gateway or a storage node of this cluster."""
        return {**self._settings, "node_name": name, "roles": role, "peer_port": str(free_port())}

    def new_storage_node(self, **settings: str) -> Server:
        """Add a storage node, which is not started yet."""
        return self._new(self.storage_nodes, "s", "storage", settings)

    def new_gateway(self, **settings: str) -> Server:
        """Add a gateway, which is not started yet."""
        return self._new(self.gateways, "g", "frontend", settings)

    def _new(self, nodes: list[Server], letter: str, role: str, settings: dict[str, str]) -> Server:
        name = f"{letter}{len(nodes) + 1}"
        nodes.append(Server(self.directory / name, **{**self.settings_of(name, role), **settings}))
        return nodes[-1]

    def start(self) -> None:
        """Start the nodes that are not running, and wait until they are ready."""
        start_together(node for node in self.nodes if node.process is None)

    def stop(self) -> int:
        """Stop all nodes with SIGTERM, and return the highest exit status."""
        return max((node.stop() for node in reversed(self.nodes)), key=abs)

    def kill(self) -> None:
        """Kill all nodes."""
        for node in reversed(self.nodes):
            node.kill()

    def __enter__(self) -> ScaleOut:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        if self._temporary is not None:
            self._temporary.cleanup()
