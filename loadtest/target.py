"""Describes a server under test, and provides ports and an environment for starting one."""

from __future__ import annotations

import contextlib
import fcntl
import os
import random
import socket
import tempfile
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import BinaryIO


@dataclass(frozen=True)
class Target:
    """A server under test: its name, address, process ID and startup time (0 if unknown), standbys and login."""

    name: str
    host: str
    port: int
    process: int = 0
    ready_seconds: float = 0.0
    standby_processes: tuple[int, ...] = ()
    user: str = "postgres"
    password: str = ""

    @property
    def options(self) -> list[str]:
        """Return the connection options for pgbench and psql."""
        return ["-h", self.host, "-p", str(self.port), "-U", self.user]

    @property
    def environment(self) -> dict[str, str]:
        """Return the environment for those programs, which has the password."""
        return {**os.environ, **self._variables}

    @property
    def conninfo(self) -> str:
        """Return the connection string of the database `postgres`."""
        address = f"host={self.host} port={self.port} user={self.user} dbname=postgres"
        return f"{address} password={self.password} sslmode=disable" if self.password else address

    @property
    def _variables(self) -> dict[str, str]:
        # A fleet offers TLS, which its URLs disable on loopback, and which the PostgreSQL under comparison lacks.
        return {"PGPASSWORD": self.password, "PGSSLMODE": "disable"} if self.password else {}


_given: set[int] = set()
"""Ports already given to this process. They may not be bound yet, and a process can relock its own file locks."""


def free_port() -> int:
    """Reserve and return a loopback TCP port that is currently unused.

    The port is outside the kernel's ephemeral range, so that no client takes it before the server binds it, and outside
    the range that `boreal serve --regions` uses. No other caller of this function gets it while this process is alive.
    """
    while True:
        port = random.randrange(10_000, 27_000)
        if port in _given:
            continue
        with socket.socket() as probe, contextlib.suppress(OSError):
            fcntl.lockf(_port_lock_file(), fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
            probe.bind(("127.0.0.1", port))
            _given.add(port)
            return port


def free_ports(count: int) -> list[int]:
    """Reserve and return that many ports with `free_port`."""
    return [free_port() for _ in range(count)]


@cache
def _port_lock_file() -> BinaryIO:
    """Return the shared lock file. A process reserves a port by locking the byte at that offset."""
    path = Path(tempfile.gettempdir()) / f"boreal-ports-{os.getuid()}"
    return os.fdopen(os.open(path, os.O_RDWR | os.O_CREAT, 0o600), "r+b")


def foreign_environment() -> dict[str, str]:
    """Return this process's environment without the BOREAL_* variables, which would configure a node."""
    return {name: value for name, value in os.environ.items() if not name.startswith("BOREAL_")}
