"""The load and health of every running SQL node of the fleet. A host whose clusters all sleep sends nothing.

Each node keeps trying a strong read, and reports whether it can commit and read now. Logins, `/ready`, the choice of a
node, the moving of sessions and the status all follow that one signal. Only while no node of a cluster runs does a host
have to infer the cluster's health, from the hosts that it reaches.
"""

from __future__ import annotations

from collections.abc import Iterable

from deploy.control import machine
from deploy.control.fleet.links import Links
from deploy.control.fleet.state import Node, Placement
from deploy.control.fleet.tasks import Tasks
from deploy.control.service.channel import NodeLoad
from deploy.control.service.clusters import SYSTEM
from deploy.control.service.supervisor import Supervisor
from journal.channel import Kind

CHECK_SECONDS = 0.25
SEND_SECONDS = 1.0
"""The interval between two reports, unless a node has started, stopped, or changed its health."""
BEHIND_SECONDS = 1.0
_LOADS = Kind[tuple[str, dict[str, NodeLoad]], None]("loads")


class Loads:
    """Exchanges the reports of nodes with the other hosts.

    Attributes:
        by_host: The latest reports from each connected host, by `Node.identifier`.
    """

    def __init__(self, links: Links, tasks: Tasks, supervisor: Supervisor) -> None:
        self.by_host: dict[str, dict[str, NodeLoad]] = {links.name: {}}
        self._links = links
        self._supervisor = supervisor
        self._since: dict[str, dict[tuple[str, bool], float]] = {links.name: {}}  # by host, identifier and readiness
        self._sent_at = 0.0
        links.endpoint.serve(_LOADS, lambda _, report, __: self._note(*report))
        links.on_change.append(self._forget_silent)
        tasks.repeat("report the load of this host's nodes", self._send, CHECK_SECONDS, rests_if=self._is_idle)

    def of(self, node: Node) -> NodeLoad:
        """Return a node's load. One that does not run, or whose host is silent, is idle and not ready."""
        return self.by_host.get(node.host, {}).get(node.identifier) or NodeLoad()

    def is_available(self, placement: Placement) -> bool:
        """Check whether a client of a cluster could work through this host. This wakes nothing."""
        loads = [self.of(node) for node in placement.all_nodes if node.runs_sql and node.host in self._links.present]
        if any(each.is_ready for each in loads):
            return True

        # A node that is neither ready nor stranded sleeps, is waking, or has a full disk, on which it still reads.
        return self._links.has_quorum(placement) and not all(each.is_stranded for each in loads)

    def is_behind(self, node: Node, others: Iterable[Node], seconds: float = BEHIND_SECONDS) -> bool:
        """Check whether a node has been running but not ready for this long, while another has been ready."""
        now = machine.monotonic()

        def has_been(each: Node, *, is_ready: bool) -> bool:
            return now - self._since.get(each.host, {}).get((each.identifier, is_ready), now) >= seconds

        return has_been(node, is_ready=False) and any(has_been(each, is_ready=True) for each in others)

    def _note(self, host: str, loads: dict[str, NodeLoad]) -> None:
        now, earlier = machine.monotonic(), self._since.get(host, {})
        states = [(identifier, load.is_ready) for identifier, load in loads.items()]
        self.by_host[host], self._since[host] = loads, {each: earlier.get(each, now) for each in states}

    def _is_idle(self) -> bool:
        """Check whether this host is on its own and runs no node. A node's demand wakes `_send` again."""
        return len(self._links.present) == 1 and not (self._supervisor.demanded or self.by_host[self._links.name])

    async def _send(self) -> None:
        name, own = self._links.name, self._supervisor.loads()
        own.pop(SYSTEM, None)
        earlier = {identifier: (load.is_ready, load.is_stranded) for identifier, load in self.by_host[name].items()}
        has_changed = earlier != {identifier: (load.is_ready, load.is_stranded) for identifier, load in own.items()}
        self._note(name, own)
        if has_changed or (own and machine.monotonic() >= self._sent_at + SEND_SECONDS):
            self._sent_at = machine.monotonic()
            self._links.broadcast(_LOADS, (name, own))

    def _forget_silent(self) -> None:
        for name in self.by_host.keys() - self._links.present.keys():
            del self.by_host[name], self._since[name]
