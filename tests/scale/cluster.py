"""A cluster of processes with one role each, in one region, with mutual TLS between them."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from deploy.server.certificates import make_authority, make_node
from loadtest.node_process import NodeProcess
from loadtest.target import free_port
from tests.member import MEMBER

HOST = "127.0.0.1"
WITNESS = "witness"
"""A member with this name is a witness."""
SETTLE_SECONDS_MAX = 180.0
START = (sys.executable, "-m", MEMBER, "deploy.cli", "start")


class Node(NodeProcess):
    """A node of the cluster. `Cluster.add` describes the arguments."""

    log: Path

    def __init__(self, data: Path, settings: Mapping[str, str], disk_bytes: int, start: Sequence[str]) -> None:
        command = ["setsid", *start]  # Linux shares CPU time by session, and each node stands for a host
        if disk_bytes:
            script = f'mount -t tmpfs -o size={disk_bytes},mode=700 tmpfs "$0" && exec "$@"'
            command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, str(data), *command]
        environment = {f"BOREAL_{name.upper()}": value for name, value in settings.items()}
        super().__init__(data, environment, data.with_suffix(".log"), command)

    @property
    def mounted_data(self) -> Path:
        """Return a path to the data directory as the running node sees it."""
        return Path(f"/proc/{self.pid}/root{self.data}")

    @property
    def url(self) -> str:
        """Return the connection string of a gateway."""
        return f"postgresql://postgres@{HOST}:{self.port}/postgres"

    def get(self, path: str) -> Any:
        """Return the JSON response of the HTTP port."""
        with urllib.request.urlopen(f"http://{HOST}:{self.http_port}{path}", timeout=30) as response:
            return json.load(response)


class Cluster(dict[str, Node]):
    """The running nodes, by name. `cluster` creates one."""

    def __init__(self, directory: Path, members: Sequence[str], stack: ExitStack, start: Sequence[str]) -> None:
        self._directory = directory
        self._certificates = directory / "certificates"
        self._ports = {name: free_port() for name in members}
        self._stack = stack
        self._start = start
        make_authority(self._certificates)

    def add(self, nodes: Mapping[str, Mapping[str, str]], disk_bytes: int = 0) -> None:
        """Start nodes, given as settings by name, and return once all are ready.

        Args:
            disk_bytes: If not 0, each node's data directory is a tmpfs of this size. It is mounted in a namespace of
                the node's own, and so disappears with the node.

        Raises:
            RuntimeError: A node did not start.
        """
        members = [f"{name}={HOST}:{port}{'/witness' * (name == WITNESS)}" for name, port in self._ports.items()]
        for name, settings in nodes.items():
            make_node(name, [HOST], self._certificates, self._certificates)
            common = {
                "members": ",".join(members),
                "node_name": name,
                "node_id": str(len(self) + 1),
                "peer_port": "0" if settings["roles"] == "frontend" or name in self._ports else str(free_port()),
                "peer_ca_file": str(self._certificates / "ca.pem"),
                "peer_certificate_file": str(self._certificates / f"{name}.pem"),
                "peer_key_file": str(self._certificates / f"{name}.key"),
                "join_seconds": "60",
            }
            node = Node(self._directory / name, {**common, **settings}, disk_bytes, self._start)
            node.launch()
            self[name] = node
            self._stack.callback(node.stop)
        for name in nodes:
            self[name].wait_until_ready()

    def sent_bytes(self, member: str) -> int:
        """Return how much a member has sent on the open connections that others have made to it. This needs `ss`."""
        command = ["ss", "--tcp", "--info", f"sport = :{self._ports[member]}"]
        listing = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        return sum(int(word.partition(":")[2]) for word in listing.split() if word.startswith("bytes_sent:"))

    def check(self) -> None:
        """Raise SystemExit, with the end of its log, if a node has stopped."""
        for name, node in self.items():
            if node.process is None or node.process.poll() is not None:
                raise SystemExit(f"{name} has stopped:\n{node.log.read_text()[-3000:]}")

    def settled(self, quiet_seconds: float = 3.0) -> Any:
        """Wait until all replicas serve and none has been added for a while. Return the `storage` part of the status.

        Raises:
            SystemExit: A node has stopped, or placement has not come to rest within `SETTLE_SECONDS_MAX`.
        """
        began = changed_at = time.monotonic()
        before = None
        while time.monotonic() - began < SETTLE_SECONDS_MAX:
            self.check()
            storage = self[next(iter(self._ports))].get("/status")["storage"]
            replicas = [[(one["node"], one["state"]) for one in each["replicas"]] for each in storage["ranges"]]
            if replicas != before or any(state != "serving" for each in replicas for _, state in each):
                before, changed_at = replicas, time.monotonic()
            elif time.monotonic() - changed_at > quiet_seconds:
                return storage
            time.sleep(0.5)
        raise SystemExit(f"the ranges are still being placed after {SETTLE_SECONDS_MAX:g} s: {before}")


@contextmanager
def cluster(nodes: Mapping[str, Mapping[str, str]], start: Sequence[str] = START) -> Iterator[Cluster]:
    """Start nodes with `Cluster.add` and the command `start`, and stop them at the end. All members must be given."""
    with tempfile.TemporaryDirectory(prefix="boreal-scale-") as temporary, ExitStack() as stack:
        started = Cluster(Path(temporary), [name for name in nodes if "journal" in nodes[name]["roles"]], stack, start)
        started.add(nodes)
        yield started
