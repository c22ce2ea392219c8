"""A fleet with simulated links between its regions, and a proxy that gives PostgreSQL the same link."""

from __future__ import annotations

import contextlib
import json
import queue
import random
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from psycopg.conninfo import make_conninfo

from loadtest.fleet import REGIONS, LocalFleet
from loadtest.service import wait_until

OUT_MS, BACK_MS, JITTER_MS = 34, 44, 2
"""The link between the two regions that have users."""
ROUND_TRIP_MS = OUT_MS + BACK_MS + JITTER_MS
"""The mean: each direction adds half of the jitter."""
WAN = f"{OUT_MS}ms+{BACK_MS}ms~{JITTER_MS}ms,32ms+26ms~2ms,44ms+54ms~2ms"
_CHUNKS_MAX = 1000


class WanFleet(LocalFleet):
    """Three hosts in each of three regions."""

    flags = ("--regions", ",".join(REGIONS), "--wan", WAN)

    def create_endpoints(self) -> list[str]:
        """Create a multi-region cluster. Return a connection string for each region, to its voter's host."""
        [pair] = self.create_pairs(1)
        status = [sys.executable, "-m", "deploy.cli", "fleet", "status", pair[0], "--json", "--data", str(self.data)]
        wait_until(lambda: not subprocess.run(status, capture_output=True, check=False).returncode)
        found = json.loads(subprocess.run(status, capture_output=True, check=False).stdout)
        zones = {each["host"]["name"]: each["host"]["zone"] for each in found["hosts"]}
        voters = [node for node in found["placements"][0]["nodes"] if not node.get("is_standby")]
        hosts = {node["slot"]["region"]: self.data / "hosts" / zones[node["host"]] for node in voters}
        options = r"-c default_transaction_isolation=read\ committed"  # a token implies REPEATABLE READ
        addresses = []
        for cluster, region in zip(pair, REGIONS[:2], strict=True):
            login = self.login(cluster, region)
            if hosts[region].exists():  # the first host has no directory there
                login["port"] = json.loads((hosts[region] / "addresses.json").read_text())["pg_port"]
            addresses.append(make_conninfo(**login, options=options))
        return addresses


@contextlib.contextmanager
def wan_fleet(**settings: object) -> Iterator[WanFleet]:
    """Run a new fleet with the profile `postgres`."""
    with (
        tempfile.TemporaryDirectory(prefix="boreal-wan-") as directory,
        WanFleet(Path(directory), profile="postgres", **settings) as fleet,
    ):
        yield fleet


@contextlib.contextmanager
def delayed_port(port: int) -> Iterator[int]:
    """Yield a port that leads from the second region to a loopback port in the first."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with socket.create_connection(("127.0.0.1", port)) as server:
                replies = threading.Thread(target=_copy_late, args=(server, self.request, OUT_MS), daemon=True)
                replies.start()
                _copy_late(self.request, server, BACK_MS)
                replies.join()

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as listener:
        listener.daemon_threads = True
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        try:
            yield listener.server_address[1]
        finally:
            listener.shutdown()


def _copy_late(source: socket.socket, target: socket.socket, delay_ms: float) -> None:
    """Copy one direction in order, until either side closes or resets its connection."""
    chunks = queue.Queue[tuple[float, bytes] | None](_CHUNKS_MAX)

    def receive() -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(256 << 10):
                chunks.put((time.monotonic() + (delay_ms + random.uniform(0, JITTER_MS)) / 1000, data))
        chunks.put(None)

    threading.Thread(target=receive, daemon=True).start()
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for due_at, data in iter(chunks.get, None):
            time.sleep(max(due_at - time.monotonic(), 0.0))
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)
