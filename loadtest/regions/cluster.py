"""A local cluster of real processes, operated with `boreal sandbox start` and the related commands.

It is controlled only through the command line, SQL and HTTP, so benchmarks measure exactly what is shipped.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any

import psycopg

from loadtest.target import Target, foreign_environment

HOST = "127.0.0.1"
WAN = "12ms,62ms,60ms"
"""Round-trip times for n1-n2 (the full regions), n1-n3 and n2-n3, where n3 is the witness."""
READY_SECONDS_MAX = 60.0
STOP_SECONDS_MAX = 60.0
_PROGRAM = [sys.executable, "-m", "deploy.cli"]
_READY = "Ctrl-C stops all"

Connection = psycopg.Connection[tuple[Any, ...]]


@dataclass(frozen=True)
class NodeAddress:
    """A node's name and ports."""

    name: str
    pg_port: int
    http_port: int
    witness: bool

    @property
    def target(self) -> Target:
        """Return the node's address for pgbench and psql."""
        return Target(f"Boreal {self.name}", HOST, self.pg_port)


class Regions:
    """A cluster that runs for the duration of a `with` block: full regions n1 (the leader) and n2, and witness n3.

    Args:
        settings: Settings for every node.
        wan: Round-trip times between the pairs of nodes, or "" for no added delay.
        directory: The cluster's directory, or None for a temporary one. An existing cluster in it is restarted.
    """

    def __init__(
        self, settings: Mapping[str, str] | None = None, *, wan: str = WAN, directory: Path | None = None
    ) -> None:
        self._settings = {"leader_preferred": "n1", **(settings or {})}
        self._wan = wan
        self._temporary = directory is None
        self.directory = directory or Path(tempfile.mkdtemp(prefix="boreal-regions-"))
        self._process: subprocess.Popen[str] | None = None

    def __enter__(self) -> Regions:
        exists = (self.directory / "cluster.json").exists()
        options = [] if exists else [f"--set={key}={value}" for key, value in self._settings.items()]
        if not exists:
            options += ["--base-port", "0"]
        if self._wan:
            options += ["--wan", self._wan]
        self._process = subprocess.Popen(
            [*_PROGRAM, "sandbox", "start", "--data", str(self.directory), *options],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=foreign_environment(),
        )
        try:
            self._wait_until_ready()
        except BaseException:
            self._end()
            raise
        return self

    def _wait_until_ready(self) -> None:
        assert self._process is not None
        assert self._process.stdout is not None
        shown = []
        for line in self._process.stdout:
            shown.append(line)
            if _READY in line:
                break
        else:
            raise RuntimeError(f"the cluster did not start:\n{''.join(shown)}")
        deadline = time.monotonic() + READY_SECONDS_MAX
        while not self.status("n1").get("leader"):
            if time.monotonic() > deadline:
                raise RuntimeError("n1 does not lead")
            time.sleep(0.05)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._end()

    def _end(self) -> None:
        if self._process is not None:
            self._process.terminate()
            try:
                self._process.communicate(timeout=STOP_SECONDS_MAX)
            except subprocess.TimeoutExpired:
                self._process.kill()
                raise
        if self._temporary:
            shutil.rmtree(self.directory, ignore_errors=True)

    @property
    def process_id(self) -> int:
        """Return the process ID of `boreal sandbox start`, which is the parent of the nodes that it started."""
        assert self._process is not None
        return self._process.pid

    @property
    def nodes(self) -> dict[str, NodeAddress]:
        """Return the cluster's current nodes by name."""
        state = json.loads((self.directory / "cluster.json").read_text())
        return {
            node["name"]: NodeAddress(node["name"], node["pg_port"], node["http_port"], node["witness"])
            for node in state["nodes"]
        }

    def verb(self, *arguments: str, nice: int = 0) -> str:
        """Run a `boreal sandbox` subcommand and return its output. Raise RuntimeError if it fails.

        Args:
            nice: Niceness of the command and of every node that it starts.
        """
        return self._boreal("sandbox", *arguments, "--data", str(self.directory), nice=nice)

    def member(self, node: str, *arguments: str) -> str:
        """Run a `boreal node member` subcommand on a node's data directory and return its output."""
        return self._boreal("node", "member", *arguments, "--data", str(self.directory / node / "data"))

    def _boreal(self, *arguments: str, nice: int = 0) -> str:
        command = [*_PROGRAM, *arguments]
        if nice:
            command = ["nice", "-n", str(nice), *command]
        process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=foreign_environment()
        )
        while nice and process.poll() is None:
            _renice_sessions_of_children(process.pid, nice)
            time.sleep(0.02)
        output, _ = process.communicate()
        if process.returncode:
            raise RuntimeError(f"boreal {' '.join(arguments)} failed:\n{output}")
        return output

    def status(self, name: str) -> dict[str, Any]:
        """Return a node's /status response, or {} if it does not respond."""
        try:
            with urllib.request.urlopen(f"http://{HOST}:{self.nodes[name].http_port}/status", timeout=30) as answer:
                found: dict[str, Any] = json.loads(answer.read())
                return found
        except (OSError, urllib.error.URLError):
            return {}

    def connect(self, name: str) -> Connection:
        """Open an autocommit connection to a node."""
        return psycopg.connect(
            host=HOST,
            port=self.nodes[name].pg_port,
            user="postgres",
            dbname="postgres",
            autocommit=True,
            prepare_threshold=0,
        )


def _renice_sessions_of_children(process: int, nice: int) -> None:
    """Set the autogroup niceness of each child of `process` that leads its own process session.

    Each node runs in its own session. With the kernel's autogroup scheduling, a process's niceness has no effect
    relative to other sessions, so the session's niceness must be set as well.
    """
    try:
        for child in Path(f"/proc/{process}/task/{process}/children").read_text().split():
            file = Path(f"/proc/{child}/autogroup")
            is_own_session = Path(f"/proc/{child}/stat").read_text().rpartition(")")[2].split()[3] == child
            if is_own_session and not file.read_text().endswith(f" nice {nice}\n"):
                file.write_text(str(nice))
    except (FileNotFoundError, ProcessLookupError):
        return  # the process has exited, or the kernel has no autogroups
