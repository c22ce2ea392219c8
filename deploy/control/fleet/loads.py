"""The load of every running SQL node of the fleet. A host whose clusters all sleep sends nothing."""

from __future__ import annotations

from deploy.control.fleet.links import Links
from deploy.control.fleet.state import Node
from deploy.control.fleet.tasks import Tasks
from deploy.control.service.channel import NodeLoad
from deploy.control.service.clusters import SYSTEM
from deploy.control.service.supervisor import Supervisor
from journal.channel import Kind

SEND_SECONDS = 1.0
_LOADS = Kind[dict[str, dict[str, NodeLoad]], None]("loads")


class Loads:
    """Exchanges the reports of nodes with the other hosts.

    Attributes:
        by_host: The latest reports from each connected host, by `Node.identifier`.
    """

    def __init__(self, links: Links, tasks: Tasks, supervisor: Supervisor) -> None:
        self.by_host: dict[str, dict[str, NodeLoad]] = {links.name: {}}
        self._links = links
        self._supervisor = supervisor
        links.endpoint.serve(_LOADS, lambda _, loads, __: self.by_host.update(loads))
        links.on_change.append(self._forget_silent)
        tasks.repeat("report the load of this host's nodes", self._send, SEND_SECONDS)

    def of(self, node: Node) -> NodeLoad:
        """Return a node's load. One that does not run, or whose host is silent, is idle and not ready."""
        return self.by_host.get(node.host, {}).get(node.identifier) or NodeLoad()

    async def _send(self) -> None:
        name, own = self._links.name, self._supervisor.loads()
        own.pop(SYSTEM, None)
        if own or self.by_host[name]:
            self.by_host[name] = own
            self._links.broadcast(_LOADS, {name: own})

    def _forget_silent(self) -> None:
        for name in self.by_host.keys() - self._links.present.keys():
            del self.by_host[name]
