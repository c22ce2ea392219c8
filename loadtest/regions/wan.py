"""A fleet with simulated links between its regions, and a proxy that gives other servers the same links."""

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
from collections.abc import Callable, Iterator
from itertools import combinations
from pathlib import Path

from psycopg.conninfo import make_conninfo

from loadtest.builds import ROOT
from loadtest.fleet import REGIONS, LocalFleet
from loadtest.service import wait_until

OUT_MS, BACK_MS, JITTER_MS = 34, 44, 2
"""The link between the two regions that have users."""
ROUND_TRIP_MS = OUT_MS + BACK_MS + JITTER_MS
"""The mean: each direction adds half of the jitter."""
DELAYS_MS = {(0, 1): OUT_MS, (1, 0): BACK_MS, (0, 2): 32, (2, 0): 26, (1, 2): 44, (2, 1): 54}
"""The one-way delay from one region to another. The third region is that of the witness."""
WAN = ",".join(f"{DELAYS_MS[a, b]}ms+{DELAYS_MS[b, a]}ms~{JITTER_MS}ms" for a, b in combinations(range(3), 2))
_CHUNKS_MAX = 1000


class WanFleet(LocalFleet):
    """Three hosts in each of three regions."""

    flags = ("--regions", ",".join(REGIONS), "--wan", WAN)

    def create_endpoints(self) -> list[str]:
        """Create a multi-region cluster. Return a connection string for each region, to its voter's host."""
        [pair] = self.create_pairs(1)
        status = [sys.executable, "-m", "deploy.cli", "fleet", "status", pair[0], "--json", "--data", str(self.data)]
        wait_until(lambda: not subprocess.run(status, capture_output=True, cwd=self.tree, check=False).returncode)
        found = json.loads(subprocess.run(status, capture_output=True, cwd=self.tree, check=False).stdout)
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
def wan_fleet(tree: Path = ROOT, **settings: object) -> Iterator[WanFleet]:
    """Run a new fleet with the profile `postgres`, from the Boreal in a source tree."""
    with tempfile.TemporaryDirectory(prefix="boreal-wan-") as directory:
        fleet = WanFleet(Path(directory), profile="postgres", **settings)
        fleet.tree = tree
        with fleet:
            yield fleet


def delayed_port(port: int) -> contextlib.AbstractContextManager[int]:
    """Yield a port that leads from the second region to a loopback port in the first."""
    return delaying_proxy(("127.0.0.1", 0), ("127.0.0.1", port), 0, lambda _: (1, "127.0.0.1"))


@contextlib.contextmanager
def delaying_proxy(
    address: tuple[str, int], target: tuple[str, int], region: int, origin_of: Callable[[str], tuple[int, str]]
) -> Iterator[int]:
    """Forward the connections to `address` to a server in a region, and yield the proxy's port.

    Args:
        origin_of: Maps a client's IP address to its region, and to the IP address that the server is to see.
    """

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            origin, source = origin_of(self.client_address[0])
            try:
                server = socket.create_connection(target, source_address=(source, 0))
            except ConnectionRefusedError:
                return  # The server is not running, and the client sees its connection close.
            with server:
                back = (server, self.request, DELAYS_MS[region, origin])
                replies = threading.Thread(target=_copy_late, args=back, daemon=True)
                replies.start()
                _copy_late(self.request, server, DELAYS_MS[origin, region])
                replies.join()

    with socketserver.ThreadingTCPServer(address, Handler) as listener:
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
