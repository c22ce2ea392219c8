"""A cluster of real processes on the loopback interface, without a fleet, for tests that control each node.

    DIR/cluster.json        the nodes and their ports
    DIR/certificates/       a CA and a certificate for each node
    DIR/n1/boreal.toml      the node's settings, including those that only a fleet sets (`tests.member`)
    DIR/n1/data, DIR/n1/log
    DIR/n1/faults.json      the node's active delays, partitions, clock skew and disk faults

Every operation works from any process that knows the directory. A node's process is found through the lock on its data
directory, which the kernel releases when the process exits, so a reused process ID is never signaled.

Delays and partitions are injected in the nodes' own transport, not in the kernel. This needs no privileges, works the
same in every container, and looks like a real partition to the journal. It does not reproduce the kernel's TCP behavior
on a lossy link, and client connections are not delayed.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import IO

import msgspec

from deploy.server.admin.api import ControlError, LeaderOrder, MemberOrder, send_admin_request
from deploy.server.certificates import CA_CERTIFICATE, make_authority, make_node
from deploy.server.config import KINDS, ConfigError
from deploy.server.data_directory import holder, wait_until_free
from deploy.server.monitoring.status import NodeStatus, fetch_status
from deploy.server.sandbox.faults import (
    ClusterError,
    Delay,
    FaultSettings,
    Wan,
    change_faults,
    delay_between,
    read_faults,
    write_delays,
)
from loadtest.target import free_ports
from tests.fork_server import ForkedProcess
from tests.member import MEMBER, load_member
from tests.tiers import FUZZ

HOST = "127.0.0.1"
READY_SECONDS_MAX = 60.0
STOP_SECONDS_MAX = 20.0
ELECTION_SECONDS_MAX = 15.0
LEADER = "leader"
"""Stands for the current leader in a list of node names."""
_ROOT = Path(__file__).resolve().parents[1]
_STATE = "cluster.json"
_FULL_ROLES = ("journal", "storage", "frontend")
_NON_VOTER_ROLES = ("storage", "frontend")
_NODES_MAX = 99
"""With more nodes, the three series of ports would overlap."""
_NO_LEADER = "the cluster currently has no leader, which needs a majority of the nodes"


def _not_running(name: str) -> ClusterError:
    return ClusterError(f"{name} is not running")


class NodePlace(msgspec.Struct, frozen=True):
    """The name, region and ports of one node."""

    name: str
    region: str
    witness: bool
    pg_port: int
    http_port: int
    peer_port: int
    roles: tuple[str, ...] = _FULL_ROLES
    founder: bool = True
    """True for a founding member, False for a node that was added later."""
    is_new: bool = False
    """True for a non-voting replica that `LocalCluster.add_non_voters` has yet to add to the cluster."""

    @property
    def kind(self) -> str:
        """Return what the node's roles make it, as `NodeSettings.kind` does."""
        return "witness" if self.witness else KINDS[frozenset(self.roles)]

    @property
    def is_member(self) -> bool:
        """Check whether the node has a journal replica."""
        return self.kind not in ("gateway", "storage node")

    @property
    def runs_sql(self) -> bool:
        """Check whether the node serves SQL clients."""
        return "frontend" in self.roles

    @property
    def dsn(self) -> str:
        """Return the libpq connection string for the node."""
        return f"host={HOST} port={self.pg_port} user=postgres dbname=postgres"

    @property
    def url(self) -> str:
        """Return the URL of the node's HTTP listener."""
        return f"http://{HOST}:{self.http_port}"


class ClusterState(msgspec.Struct, frozen=True):
    """The contents of cluster.json."""

    nodes: tuple[NodePlace, ...]
    settings: dict[str, str] = {}


def _spawn(
    arguments: list[str], environment: dict[str, str], log: IO[bytes]
) -> subprocess.Popen[bytes] | ForkedProcess:
    """Fork a node like that of a `Server`. `make fuzz` starts it normally."""
    if not FUZZ:
        return ForkedProcess(arguments, environment, log, has_sql=True, is_piped=False)
    # Without -P, a `deploy` or `storage` package in the working directory would be imported. Without a new session,
    # Ctrl-C in the terminal would reach the nodes too.
    command = [sys.executable, "-P", "-m", *arguments]
    return subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, start_new_session=True
    )


class LocalCluster:
    """Controls the local cluster stored in a directory.

    Attributes:
        nodes: The nodes, ordered by node ID.
        settings: The additional settings of every node.
        module: The Python module that a node runs.
    """

    module = "deploy.cli"

    def __init__(self, directory: Path, state: ClusterState) -> None:
        self.directory = directory.resolve()
        self.nodes = state.nodes
        self.settings = state.settings
        self._children: dict[str, subprocess.Popen[bytes] | ForkedProcess] = {}

    @classmethod
    def open(cls, directory: Path) -> LocalCluster:
        """Open the existing cluster in `directory`. Raise ClusterError if there is none."""
        try:
            state = msgspec.json.decode((directory / _STATE).read_bytes(), type=ClusterState)
        except FileNotFoundError, NotADirectoryError:
            raise ClusterError(f"there is no local cluster in {directory}") from None
        return cls(directory, state)

    @classmethod
    def make(
        cls,
        directory: Path,
        *,
        regions: int = 3,
        nodes_per_region: int = 1,
        gateways: int = 0,
        storage_nodes: int = 0,
        witness: bool = True,
        base_port: int = 0,
        settings: Mapping[str, str] | None = None,
    ) -> LocalCluster:
        """Create a cluster's certificates and configuration files without starting any node.

        Args:
            nodes_per_region: The number of SQL nodes in each region, except that of the witness. Nodes 1 to `regions`
                are the voters. The others are non-voting replicas, which `add_non_voters` adds to the cluster.
            gateways, storage_nodes: The number of stateless gateways (g1, g2, …) and of storage nodes (s1, s2, …) in
                each region, except that of the witness. With storage nodes, the voters have no tables.
            witness: Whether the last region has only a witness.
            base_port: Node i uses ports base + i, base + 100 + i (HTTP) and base + 200 + i (peers). 0 picks free ports.
            settings: Additional settings for every node. Values are TOML or plain text.

        Raises:
            ClusterError: The directory already contains a cluster, or there are too many nodes.
            ConfigError: A setting is invalid.
        """
        if (directory / _STATE).exists():
            raise ClusterError(f"a local cluster already exists in {directory}")
        full_regions = range(1, regions + 1 - witness)
        voter_roles = ("journal",) if storage_nodes else _FULL_ROLES
        wanted: list[tuple[str, int, tuple[str, ...]]] = [
            (f"n{region}", region, voter_roles if region in full_regions else ("journal",))
            for region in range(1, regions + 1)
        ]
        non_voters = enumerate([*full_regions] * (nodes_per_region - 1), regions + 1)
        wanted += [(f"n{number}", region, _NON_VOTER_ROLES) for number, region in non_voters]
        for letter, count, role in (("g", gateways, "frontend"), ("s", storage_nodes, "storage")):
            places = enumerate(sorted([*full_regions] * count), 1)
            wanted += [(f"{letter}{number}", region, (role,)) for number, region in places]
        if len(wanted) > _NODES_MAX:
            raise ClusterError(f"a local cluster has at most {_NODES_MAX} nodes, not {len(wanted)}")
        nodes = tuple(
            NodePlace(
                name,
                f"region-{region}",
                region not in full_regions,
                *ports,
                roles,
                place < regions,
                roles == _NON_VOTER_ROLES,
            )
            for place, ((name, region, roles), ports) in enumerate(
                zip(wanted, _ports(len(wanted), base_port), strict=True)
            )
        )
        cluster = cls(directory, ClusterState(nodes, dict(settings or {})))
        cluster._write()
        return cluster

    def _write(self) -> None:
        certificates = self.directory / "certificates"
        if not (certificates / CA_CERTIFICATE).exists():
            make_authority(certificates)
        for number, node in enumerate(self.nodes, 1):
            file = self.directory / node.name / "boreal.toml"
            if file.exists():
                continue
            if not (certificates / f"{node.name}.pem").exists():
                make_node(node.name, [HOST], certificates, certificates)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(self._configuration(number, node), "utf-8")
            try:
                load_member(file, {}, {})
            except ConfigError:
                file.unlink()  # otherwise the next attempt would reuse the invalid file
                raise
        (self.directory / _STATE).write_bytes(msgspec.json.encode(ClusterState(self.nodes, self.settings)))
        if added_ports := {node.name: node.peer_port for node in self.nodes if not node.founder}:
            for node in self.nodes:
                self._change_faults(node.name, added_ports=added_ports)

    def _configuration(self, number: int, node: NodePlace) -> str:
        certificates = self.directory / "certificates"
        values: dict[str, str] = {
            "data_directory": _quoted(self.data(node.name)),
            "node_id": str(number),
            "node_name": _quoted(node.name),
            "cluster": _quoted("local"),
            "region": _quoted(node.region),
            "roles": json.dumps(node.roles),
            "pg_port": str(node.pg_port),
            "http_port": str(node.http_port),
            "peer_port": str(node.peer_port),
            "peer_ca_file": _quoted(certificates / CA_CERTIFICATE),
            "peer_certificate_file": _quoted(certificates / f"{node.name}.pem"),
            "peer_key_file": _quoted(certificates / f"{node.name}.key"),
            "faults_file": _quoted(self._faults_file(node.name)),
        }
        if node.kind == "member without tables" and not node.founder:
            values["without_tables"] = "true"
        values.update((key, _toml(value)) for key, value in self.settings.items())
        lines = [f"{key} = {value}" for key, value in values.items()]
        for member in (each for each in self.nodes if each.founder):
            lines += ["", "[[members]]", f"name = {_quoted(member.name)}", f"host = {_quoted(HOST)}"]
            lines += [f"port = {member.peer_port}", f"witness = {str(member.witness).lower()}"]
        return "\n".join(lines) + "\n"

    # ---- node lookup -------------------------------------------------------------------------------------------------

    @property
    def _names(self) -> list[str]:
        return [node.name for node in self.nodes]

    def node(self, name: str) -> NodePlace:
        """Return the node with this name. Raise ClusterError if there is none."""
        for each in self.nodes:
            if each.name == name:
                return each
        raise ClusterError(f"there is no node {name}; the nodes are {', '.join(each.name for each in self.nodes)}")

    def resolve(self, names: Iterable[str]) -> tuple[str, ...]:
        """Return the names with `leader` replaced by the leader's name, unless a node is itself named so."""
        return tuple(self._elected() if name == LEADER and name not in self._names else name for name in names)

    def node_for_clients(self) -> NodePlace:
        """Return the leader or, if it runs no SQL, a running gateway near it. Wait for an election to end."""
        leader = self.node(self._elected())
        serving = [each for each in self.nodes if each.runs_sql]
        return min(serving, key=lambda it: (it != leader, self.process(it.name) is None, it.region != leader.region))

    def _elected(self) -> str:
        """Wait until a node other than a witness is the leader and return its name. Raise ClusterError on timeout."""
        if len(self.stopped()) == len(self.nodes):
            raise ClusterError(f"the cluster in {self.directory} is not running")
        deadline = time.monotonic() + ELECTION_SECONDS_MAX
        while (leader := self.leader()) is None or self.node(leader).witness:
            if time.monotonic() > deadline:
                raise ClusterError(_NO_LEADER)
            time.sleep(0.05)
        return leader

    def stopped(self) -> tuple[str, ...]:
        """Return the names of the nodes that are not running."""
        return tuple(name for name in self._names if self.process(name) is None)

    def data(self, name: str) -> Path:
        """Return the node's data directory."""
        return self.directory / name / "data"

    def log(self, name: str) -> Path:
        """Return the path of the node's log file."""
        return self.directory / name / "log"

    def process(self, name: str) -> int | None:
        """Return the node's process ID, or None if it is not running."""
        return holder(self.data(self.node(name).name))

    # ---- lifecycle ---------------------------------------------------------------------------------------------------

    def start(self, name: str) -> None:
        """Start a node in a process that outlives the caller. Raise ClusterError if it is already running."""
        place = self.node(name)
        if self.process(name) is not None:
            raise ClusterError(f"{name} is already running")
        environment = {key: value for key, value in os.environ.items() if not key.startswith("BOREAL_")}
        path = environment.get("PYTHONPATH")
        environment["PYTHONPATH"] = os.pathsep.join([str(_ROOT), *([path] if path else [])])
        with self.log(name).open("ab") as log:
            arguments = [MEMBER, self.module, "start", "--config", str(self.directory / place.name / "boreal.toml")]
            self._children[name] = _spawn(arguments, environment, log)

    def ended(self) -> dict[str, int]:
        """Return, by name, the exit statuses of nodes started by this object that exited since the last call."""
        found = {}
        for name, child in list(self._children.items()):
            status = child.poll()
            if status is not None:
                found[name] = status
                del self._children[name]
        return found

    def wait_until_ready(self, names: Iterable[str], seconds_max: float = READY_SECONDS_MAX) -> None:
        """Wait until the named nodes are ready.

        Raises:
            ClusterError: A node has exited or is not ready in time. The message includes the tail of its log.
        """
        deadline = time.monotonic() + seconds_max
        for name in names:
            while not self._is_ready(name):
                ended = self._children.get(name)
                if time.monotonic() > deadline or (ended is not None and ended.poll() is not None):
                    raise ClusterError(f"{name} is not ready; {self.log_tail(name)}")
                time.sleep(0.05)

    def log_tail(self, name: str) -> str:
        """Return the last five lines of a node's log, with a heading."""
        last = "\n".join(self.log(name).read_text("utf-8", "replace").splitlines()[-5:])
        return f"last lines of {self.log(name)}:\n{last}"

    def _is_ready(self, name: str) -> bool:
        status = self.status(name)
        return status is not None and status.ready

    def _removed(self) -> list[str]:
        """Return the nodes that the leader does not list as members, or [] if there is no leader."""
        leader = self.leader()
        status = None if leader is None else self.status(leader)
        if status is None or status.cluster is None:
            return []
        members = {member.name for member in status.cluster.members}
        return [node.name for node in self.nodes if node.is_member and node.name not in members]

    def stop(self, seconds_max: float = STOP_SECONDS_MAX) -> list[str]:
        """Stop all nodes with SIGTERM, and return the names of those that timed out and needed SIGKILL."""
        self.nodes = LocalCluster.open(self.directory).nodes  # other nodes may have joined in the meantime
        running = [node.name for node in self.nodes if self.process(node.name) is not None]
        for name in running:
            self._signal(name, signal.SIGCONT, signal.SIGTERM)
        deadline = time.monotonic() + seconds_max
        late = [name for name in running if not wait_until_free(self.data(name), max(0.0, deadline - time.monotonic()))]
        for name in late:
            self._signal(name, signal.SIGKILL)
        for name, child in self._children.items():
            if name not in running and child.poll() is None:
                child.terminate()  # this child has not locked its data directory yet
            try:
                child.wait(max(1.0, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                child.kill()
                child.wait()
                if name not in late:
                    late.append(name)
        self._children.clear()
        return late

    def _signal(self, name: str, *numbers: signal.Signals) -> bool:
        process = self.process(name)
        if process is None:
            return False
        try:
            for number in numbers:
                os.kill(process, number)
        except ProcessLookupError:
            return False
        return True

    # ---- membership --------------------------------------------------------------------------------------------------

    def add_non_voters(self) -> None:
        """Add the non-voting replicas of a new cluster to its members. The voters must have been started.

        Raises:
            ClusterError, ControlError: A voter is not ready in time, or the leader rejects the change.
        """
        new = [node for node in self.nodes if node.is_new]
        if new:
            self.wait_until_ready(node.name for node in self.nodes if node.founder)
        deadline = time.monotonic() + READY_SECONDS_MAX
        for node in new:
            while self.leader() is None or node.name in self._removed():
                try:
                    self.send_admin_request(MemberOrder("add", node.name, HOST, node.peer_port))
                except ClusterError, ControlError:  # for example, the leadership is moving away from the witness
                    if time.monotonic() > deadline:
                        raise
                    time.sleep(0.1)
            self.nodes = tuple(msgspec.structs.replace(n, is_new=False) if n is node else n for n in self.nodes)
            self._write()

    def join(self, name: str, *, vote: bool, seconds_max: float = READY_SECONDS_MAX) -> None:
        """Add a member to the running cluster and wait for it to catch up.

        The node starts on an empty directory. With `vote` it is then promoted to a voter. Without `vote` it does not
        have the journal role. If the leader has no tables, neither has the new member.

        Raises:
            ClusterError, ControlError: There is no leader, or the leader rejects the change.
        """
        leader = self.node(self._elected())  # without a leader, the node would be recorded but never added
        roles = leader.roles if vote or not leader.runs_sql else _NON_VOTER_ROLES
        place = self._add_place(name, f"region-{len(self.nodes) + 1}", roles)
        self.send_admin_request(MemberOrder("add", name, HOST, place.peer_port))
        self.start(name)
        self.wait_until_ready([name], seconds_max)
        deadline = time.monotonic() + seconds_max
        while vote:
            try:
                self.send_admin_request(MemberOrder("promote", name))
                return
            except ControlError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.1)

    def add(self, name: str, role: str, region: str = "", seconds_max: float = READY_SECONDS_MAX) -> None:
        """Add a gateway (the role `frontend`) or a storage node (`storage`), start it, and wait until it is ready.

        Args:
            region: One of the cluster's regions. Empty means the first.

        Raises:
            ClusterError: The name is taken, there is no such region, or the node is not ready in time.
        """
        regions = list(dict.fromkeys(node.region for node in self.nodes))
        if region and region not in regions:
            raise ClusterError(f"there is no region {region}; the regions are {', '.join(regions)}")
        self._add_place(name, region or regions[0], (role,))
        self.start(name)
        self.wait_until_ready([name], seconds_max)

    def _add_place(self, name: str, region: str, roles: tuple[str, ...]) -> NodePlace:
        """Record a new node. It gets the delays of the other nodes of its region."""
        if name in self._names:
            raise ClusterError(f"node {name} already exists; choose another name")
        neighbor = next((node.name for node in self.nodes if node.region == region), "")
        place = NodePlace(name, region, False, *_ports(1, 0)[0], roles, False)
        self.nodes = (*self.nodes, place)
        self._write()
        delays = self._delays(neighbor) if neighbor else {}
        write_delays(self._faults_file(name), delays)
        for other, delay in delays.items():
            write_delays(self._faults_file(other), {**self._delays(other), name: delay.reversed()})
        return place

    def send_admin_request(self, order: MemberOrder | LeaderOrder) -> None:
        """Send an admin request to the leader.

        Raises:
            ClusterError: There is no leader.
            ControlError: The leader rejects the request.
        """
        leader = self.leader()
        if leader is None:
            raise ClusterError(_NO_LEADER)
        send_admin_request(self.data(leader), order)

    # ---- faults ------------------------------------------------------------------------------------------------------

    def kill(self, name: str) -> None:
        """Kill a node with SIGKILL and wait for it to exit."""
        self._must_run(name, signal.SIGKILL)
        wait_until_free(self.data(name), STOP_SECONDS_MAX)
        child = self._children.pop(name, None)
        if child is not None:
            child.wait()

    def pause(self, name: str) -> None:
        """Suspend a node with SIGSTOP. The process still exists but stops responding."""
        self._must_run(name, signal.SIGSTOP)

    def resume(self, name: str) -> None:
        """Resume a paused node with SIGCONT."""
        self._must_run(name, signal.SIGCONT)

    def _must_run(self, name: str, number: signal.Signals) -> None:
        if not self._signal(name, number):
            raise _not_running(name)

    def set_wan(self, wan: Wan) -> None:
        """Set the delays between regions. The index of a region is that of its first node in `nodes`."""
        index = [node.region for node in self.nodes].index
        for node in self.nodes:
            delays = {other.name: delay_between(wan, index(node.region), index(other.region)) for other in self.nodes}
            write_delays(self._faults_file(node.name), delays)

    def _delays(self, name: str) -> dict[str, Delay]:
        faults = self.faults(name)
        return {other: faults.delay_to(other) for other in faults.delays_ms}

    def partition(self, names: Sequence[str], *, one_way: bool = False) -> None:
        """Partition the named nodes from all others.

        With `one_way`, only their outgoing messages are dropped, and they still receive from the others. That
        holds only between members: the channels of gateways and storage nodes stall in both directions.
        """
        inside = [self.node(name).name for name in names]
        outside = [node.name for node in self.nodes if node.name not in inside]
        if not inside or not outside:
            raise ClusterError("a partition needs nodes on both sides; leave at least one node out")
        for name in inside:
            self.cut(name, outside)
        for name in outside:
            both_ways = not one_way or not self.node(name).is_member
            self.cut(name, [each for each in inside if both_ways or not self.node(each).is_member])

    def cut(self, name: str, others: Sequence[str]) -> None:
        """Drop the messages that a node sends to `others`."""
        cut = read_faults(self._faults_file(name)).cut
        self._change_faults(name, cut=tuple(dict.fromkeys([*cut, *others])))

    def bridge(self, name: str) -> None:
        """Partition all other nodes from each other, leaving each connected only to `name`."""
        others = [node.name for node in self.nodes if node.name != self.node(name).name]
        for each in others:
            self.cut(each, [other for other in others if other != each])

    def drop_inbound(self, names: Sequence[str]) -> None:
        """Drop all messages sent to the named nodes. Their outgoing messages are still delivered."""
        inside = {self.node(name).name for name in names}
        self.partition([node.name for node in self.nodes if node.name not in inside], one_way=True)

    def slow_disk(self, name: str, delay_ms: float) -> None:
        """Add `delay_ms` to every fsync of the node's journal. 0 removes the delay."""
        self._change_faults(self.node(name).name, disk_delay_ms=delay_ms)

    def fill_disk(self, name: str) -> None:
        """Simulate a full disk: the node's journal cannot allocate more space."""
        self._change_faults(self.node(name).name, disk_full=True)

    def heal(self) -> None:
        """Clear all partitions, clock skew and disk faults. Network delays remain."""
        for node in self.nodes:
            self._change_faults(node.name, cut=(), skew_us=0, disk_delay_ms=0.0, disk_full=False)

    def skew(self, name: str, skew_us: int) -> None:
        """Set how far a node's clock is ahead of the host's."""
        self._change_faults(self.node(name).name, skew_us=skew_us)

    def faults(self, name: str) -> FaultSettings:
        """Return the faults that are active on a node."""
        return read_faults(self._faults_file(name))

    def _change_faults(self, name: str, **changes: object) -> None:
        change_faults(self._faults_file(name), **changes)

    def _faults_file(self, name: str) -> Path:
        return self.directory / name / "faults.json"

    # ---- status ------------------------------------------------------------------------------------------------------

    def status(self, name: str, seconds_max: float = 1.0) -> NodeStatus | None:
        """Return the status reported by a node, or None if it does not respond."""
        try:
            return fetch_status(self.node(name).url, seconds_max=seconds_max)
        except OSError, ValueError:
            return None  # the node is down, paused or still starting

    def leader(self) -> str | None:
        """Return the name of the ready node that reports being the leader, or None."""
        for node in self.nodes:
            status = self.status(node.name) if node.is_member else None
            if status is not None and status.leader and status.ready:
                return node.name
        return None


def _ports(count: int, base_port: int) -> list[tuple[int, int, int]]:
    if base_port:
        return [(base_port + i, base_port + 100 + i, base_port + 200 + i) for i in range(1, count + 1)]
    # The ports are reserved, because a cluster of another test could take one while its node is not running.
    free = free_ports(3 * count)
    return [(free[3 * i], free[3 * i + 1], free[3 * i + 2]) for i in range(count)]


def _quoted(value: object) -> str:
    """Quote a value as a TOML string. JSON strings are a subset of TOML strings."""
    return json.dumps(str(value), ensure_ascii=False)


def _toml(text: str) -> str:
    """Return `text` unchanged if it is a valid TOML value, otherwise quote it as a string."""
    try:
        tomllib.loads(f"value = {text}")
    except tomllib.TOMLDecodeError:
        return _quoted(text)
    return text
