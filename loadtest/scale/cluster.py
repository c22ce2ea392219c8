"""A cluster of `boreal start` processes with one role each, in one region, with mutual TLS between them."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from loadtest.target import foreign_environment, free_port

HOST = "127.0.0.1"
STOP_SECONDS_MAX = 60.0
_PROGRAM = [sys.executable, "-m", "deploy.cli"]


@dataclass(frozen=True)
class Node:
    """A running node. `log` is the file of its standard error."""

    process: subprocess.Popen[bytes]
    pg_port: int
    http_port: int
    log: Path

    @property
    def url(self) -> str:
        """Return the connection string of a gateway."""
        return f"postgresql://postgres@{HOST}:{self.pg_port}/postgres"

    def get(self, path: str) -> Any:
        """Return the JSON response of the HTTP port."""
        with urllib.request.urlopen(f"http://{HOST}:{self.http_port}{path}", timeout=30) as response:
            return json.load(response)


@contextmanager
def cluster(nodes: Mapping[str, Mapping[str, str]]) -> Iterator[dict[str, Node]]:
    """Start nodes, given as settings by name with the members first, and yield them once all are ready.

    Raises:
        SystemExit: A node did not start.
    """
    with tempfile.TemporaryDirectory(prefix="boreal-scale-") as temporary, ExitStack() as stack:
        directory, certificates = Path(temporary), Path(temporary, "certificates")
        for arguments in (["ca"], *(["node", name, "--host", HOST, "--ca", str(certificates)] for name in nodes)):
            subprocess.run([*_PROGRAM, "cert", *arguments, "--out", certificates], check=True, capture_output=True)
        ports = {name: free_port() for name, settings in nodes.items() if "journal" in settings["roles"]}
        started = {}
        for number, (name, settings) in enumerate(nodes.items(), 1):
            common = {
                "members": ",".join(f"{member}={HOST}:{port}" for member, port in ports.items()),
                "node_name": name,
                "node_id": str(number),
                "peer_port": "0" if settings["roles"] == "frontend" or name in ports else str(free_port()),
                "peer_ca_file": str(certificates / "ca.pem"),
                "peer_certificate_file": str(certificates / f"{name}.pem"),
                "peer_key_file": str(certificates / f"{name}.key"),
                "join_seconds": "60",
            }
            started[name] = _start(directory / name, {**common, **settings})
            stack.callback(_stop, started[name].process)
        for name, node in started.items():
            assert node.process.stdout is not None
            if b"is ready" not in node.process.stdout.readline():
                raise SystemExit(f"{name} did not start:\n{node.log.read_text()}")
        yield started


def _start(data: Path, settings: Mapping[str, str]) -> Node:
    pg_port, http_port, log = free_port(), free_port(), data.with_suffix(".log")
    environment = foreign_environment() | {f"BOREAL_{name.upper()}": value for name, value in settings.items()}
    command = [*_PROGRAM, "start", "--data", str(data), "--pg-port", str(pg_port), "--http-port", str(http_port)]
    with log.open("wb") as errors:
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, env=environment)
    return Node(process, pg_port, http_port, log)


def _stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.communicate(timeout=STOP_SECONDS_MAX)
    finally:
        process.kill()
