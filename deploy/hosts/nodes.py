"""Access to the running nodes of an inventory: status, logs, SQL and admin requests."""

from __future__ import annotations

import shlex
import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from deploy.hosts.inventory import DATA_DIRECTORY, Inventory
from deploy.hosts.remote import Remote, RemoteError, Remotes
from deploy.monitoring.diagnostics import DAY_SECONDS, duration_text
from deploy.monitoring.status import NodeStatus
from journal.runtime.report import ClusterStatus
from storage.ranges.reports import Overview

IDLE = "idle: starts with its first client"
"""Status text of a gateway that has stopped because it was idle."""


NO_BACKUP = "There is no backup. Add a [backup] section to the inventory (docs/guides/backups.md), and deploy."

NO_MAJORITY = (
    "If a majority of the members is lost for good, `boreal hosts recover INVENTORY` goes on from the surviving ones, "
    "and `boreal hosts restore INVENTORY TARGET` from a backup (docs/guides/lost-cluster.md)."
)

LEADER_SECONDS_MAX = 20.0
"""How long to wait for a leader before failing. An election takes a second or two, and longer on busy hosts."""

_SQL = "boreal sql --socket /run/boreal $(boreal sql --help | grep -o -m 1 -e --plain)"
"""Prints bare rows on every release. Releases without the option --plain always print them that way."""


class NoMajority(RemoteError):
    """No member of the inventory's cluster is in contact with a majority."""

    next_step = f"Run `boreal hosts status INVENTORY` for details. {NO_MAJORITY}"


class Nodes(Remotes):
    """All nodes of an inventory, reached over SSH.

    Args:
        sockets: Directory for the SSH control sockets.

    Attributes:
        inventory, whole_inventory: The inventory without and with the hosts that `use` has left out.
        configurations, remotes: Each node's configuration and SSH connection, by node name.
    """

    units = ("boreal", "boreal-backup", "boreal-backup-expire")

    def __init__(self, inventory: Inventory, sockets: Path) -> None:
        super().__init__({name: host.ssh or host.address for name, host in inventory.hosts.items()}, sockets)
        self.use(inventory)

    def use(self, inventory: Inventory, absent: Collection[str] = ()) -> None:
        """Switch to this version of the inventory, and stop contacting the absent hosts."""
        hosts = {name: host for name, host in inventory.hosts.items() if name not in absent}
        self.whole_inventory, self.inventory = inventory, msgspec.structs.replace(inventory, hosts=hosts)
        self.configurations = {name: inventory.node(name) for name in hosts}
        self.remotes = {name: self.remotes[name] for name in hosts}

    def unreachable(self) -> dict[str, str]:
        """Return the reason for each host on which no command can be run."""

        def ask(remote: Remote) -> str:
            try:
                remote.run("true")
            except RemoteError as error:
                return str(error).removeprefix(f"{remote.name}: ")
            return ""

        return {name: reason for name, reason in self.each(ask).items() if reason}

    @property
    def serving(self) -> list[str]:
        """Return the names of the nodes that serve SQL."""
        return [name for name, config in self.configurations.items() if config.node.runs_sql]

    def url(self, name: str) -> str:
        """Return the URL of a node's HTTP listener, as seen from its own host."""
        ports = self.configurations[name].ports
        host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(ports.http_host, ports.http_host)
        return f"http://{f'[{host}]' if ':' in host else host}:{ports.http_port}"

    def is_gateway(self, name: str) -> bool:
        """Check whether the node is started by its first client: a stateless gateway or a follower."""
        return self.inventory.hosts[name].starts_on_demand

    def status(self, name: str) -> NodeStatus:
        """Return a node's status. Raise RemoteError if it does not respond."""
        idles = (
            "systemctl --quiet is-active boreal.socket && ! systemctl --quiet is-active boreal && echo "
            f"{shlex.quote(IDLE)}"
        )
        ask = f"boreal status --json --url {self.url(name)} || true"
        is_installed = 'command -v boreal > /dev/null || { echo "Boreal is not installed on this host" >&2; exit 1; }\n'
        answer = self.remotes[name].run(is_installed + (f"{idles} || {ask}" if self.is_gateway(name) else ask))
        try:
            status = msgspec.json.decode(answer, type=NodeStatus)
        except msgspec.MsgspecError as error:
            raise RemoteError(f"{name}: {_failure_text(answer)}") from error
        if status.cluster and status.cluster.cluster != (wanted := self.configurations[name].node.peer_cluster):
            raise RemoteError(
                f"{name}: it runs a member of {status.cluster.cluster}, not of {wanted}; keep clients away"
            )
        return status

    def statuses(self, names: Iterable[str] | None = None) -> dict[str, NodeStatus | str]:
        """Return, by name, each node's status, or else `IDLE` or the reason why the status is unavailable."""

        def ask(remote: Remote) -> NodeStatus | str:
            try:
                return self.status(remote.name)
            except RemoteError as error:
                return str(error).removeprefix(f"{remote.name}: ")

        return self.each(ask, names)

    def cluster(self) -> ClusterStatus:
        """Return the cluster status from the leader, or else from a node that knows the leader.

        Raises:
            NoMajority: There is no leader within `LEADER_SECONDS_MAX`.
        """
        deadline = time.monotonic() + LEADER_SECONDS_MAX
        while True:
            found = [each for each in self.statuses(self.inventory.members).values() if isinstance(each, NodeStatus)]
            found.sort(key=lambda status: (status.leader, status.cluster.term if status.cluster else 0), reverse=True)
            for status in found:
                if status.cluster is not None and status.cluster.has_majority and status.cluster.leader:
                    return status.cluster
            if time.monotonic() > deadline:
                raise NoMajority("no node has a majority")
            time.sleep(0.5)

    def has_majority(self) -> bool:
        """Check whether the cluster has a majority. Wait for an election only if enough members are running."""
        statuses = self.statuses(self.inventory.members)
        if not lacks_majority(self.inventory, statuses):
            with suppress(NoMajority):
                return self.cluster() is not None
        return False

    def storage(self) -> Overview | None:
        """Return the ranges and storage nodes as a ready member sees them, preferably the leader.

        Return None if no member is ready, or if one runs a release that cannot serve storage nodes.
        """
        names = self.inventory.of_kind("full node", "member without tables")
        found = [each for each in self.statuses(names).values() if isinstance(each, NodeStatus) and each.ready]
        if not found or not all(each.kind for each in found):
            return None
        return max(found, key=lambda status: status.leader).storage or Overview()

    def run_at_leader(self, *words: str) -> None:
        """Run `boreal` with these arguments on the leader's host. Raise RemoteError if it fails."""
        leader = self.cluster().leader
        assert leader is not None  # guaranteed by `cluster`
        self.remotes[leader].run(shlex.join(("boreal", *words, "--data", DATA_DIRECTORY)))

    def sql(self, name: str, statement: str) -> str:
        """Run SQL on a node as the administrator and return the rows as text. Raise RemoteError on failure."""
        remote = self.remotes[name]
        if self.is_gateway(name):
            try:
                return remote.run(f"systemctl start boreal; {_SQL}", statement.encode()).strip()
            except RemoteError:
                if remote.run("systemctl is-active boreal || true").strip() != "inactive":
                    raise
            remote.run("systemctl start boreal")  # the gateway reached its idle timeout and stopped just now
        return remote.run(_SQL, statement.encode()).strip()


def _failure_text(answer: str) -> str:
    """Return an error message for output of `boreal status --json` that is not a valid status."""
    try:
        return f"the node is not running, or its HTTP port is closed: {msgspec.json.decode(answer)['error']}"
    except (msgspec.MsgspecError, KeyError, TypeError):
        return answer.strip() or "`boreal status` printed nothing"


def lacks_majority(inventory: Inventory, statuses: Mapping[str, NodeStatus | str]) -> bool:
    """Check whether at most half of the members are running, and none of them has a majority of its own voters."""
    running = [status for name in inventory.members if isinstance(status := statuses[name], NodeStatus)]
    has_majority = any(status.cluster and status.cluster.has_majority for status in running)
    return not has_majority and 2 * len(running) <= len(inventory.members)


def backup_state(inventory: Inventory, statuses: Mapping[str, NodeStatus | str]) -> list[str]:
    """Return messages that give the time of the last backup, or say that there is none.

    The nodes report an overdue backup themselves.
    """
    times = {name: status.backup_at for name, status in statuses.items() if isinstance(status, NodeStatus)}
    sentences = [
        f"{name}: There is no backup from this host yet. See `boreal hosts logs`."
        for name in inventory.backup_hosts
        if times.get(name) == ""
    ]
    if any(times.values()):
        return [*sentences, f"The last backup was at {max(times.values())}."]
    return sentences if inventory.backup is not None else [NO_BACKUP]


def disk_text(status: NodeStatus) -> str:
    """Describe a node's free disk space and, if it is shrinking, how long it will last."""
    free, seconds = f"{status.disk_free_bytes / 2**30:.1f} GB", status.disk_full_in_seconds
    if seconds is None or seconds > 100 * DAY_SECONDS:
        return free
    return f"{free}, full in {duration_text(seconds)}" if seconds else f"{free}, full"


def problems(statuses: Mapping[str, NodeStatus | str]) -> list[str]:
    """Return the problems that the nodes report, and a message for each node that does not respond.

    A problem reported by several nodes appears once, with all their names.
    """
    found: dict[str, list[str]] = {}
    for name, status in statuses.items():
        if isinstance(status, str):
            said = [] if status == IDLE else [f"not responding: {status}"]
        else:
            said = status.problems
        for sentence in said:
            found.setdefault(sentence, []).append(name)
    return [f"{', '.join(names)}: {sentence}" for sentence, names in found.items()]
