"""The load of every running SQL node of the fleet. A host whose clusters all sleep sends nothing."""

from __future__ import annotations

from collections.abc import Iterable

from deploy.control import machine
from deploy.control.fleet.links import Links
from deploy.control.fleet.state import Node
from deploy.control.fleet.tasks import Tasks
from deploy.control.service.channel import NodeLoad
from deploy.control.service.clusters import SYSTEM
from deploy.control.service.supervisor import Supervisor
from journal.channel import Kind

CHECK_SECONDS = 0.25
SEND_SECONDS = 1.0
"""The interval between two reports, unless a node has started, stopped, or changed its readiness."""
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
        tasks.repeat("report the load of this host's nodes", self._send, CHECK_SECONDS)

    def of(self, node: Node) -> NodeLoad:
        """Return a node's load. One that does not run, or whose host is silent, is idle and not ready."""
        return self.by_host.get(node.host, {}).get(node.identifier) or NodeLoad()

    def is_behind(self, node: Node, others: Iterable[Node]) -> bool:
        """Check whether a node has been running but not ready for `BEHIND_SECONDS`, while another has been ready."""
        now = machine.monotonic()

        def has_been(each: Node, *, is_ready: bool) -> bool:
            return now - self._since.get(each.host, {}).get((each.identifier, is_ready), now) >= BEHIND_SECONDS

        return has_been(node, is_ready=False) and any(has_been(each, is_ready=True) for each in others)

    def _note(self, host: str, loads: dict[str, NodeLoad]) -> None:
        now, earlier = machine.monotonic(), self._since.get(host, {})
        states = [(identifier, load.is_ready) for identifier, load in loads.items()]
        self.by_host[host], self._since[host] = loads, {each: earlier.get(each, now) for each in states}

    async def _send(self) -> None:
        name, own = self._links.name, self._supervisor.loads()
        own.pop(SYSTEM, None)
        earlier = self._since[name]
        self._note(name, own)
        if earlier != self._since[name] or (own and machine.monotonic() >= self._sent_at + SEND_SECONDS):
            self._sent_at = machine.monotonic()
            self._links.broadcast(_LOADS, (name, own))

    def _forget_silent(self) -> None:
        for name in self.by_host.keys() - self._links.present.keys():
            del self.by_host[name], self._since[name]
