"""The promises to operators and tenants that are checked all through a run. `checks` has those to clients.

| promise | check |
| --- | --- |
| A host that no fault has struck answers each command, if only with an error. | `answered` |
| The description of a cluster that has rows never says that it is empty. | `watch_descriptions` |
| While nothing is wrong, a client waits only briefly, even if its cluster sleeps or changes its size. | `watch_calm` |
| A member is given up only for a reason on its own host, or if the reason to add it has ended. | `watch_moves` |
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

from deploy.control.fleet.commands import ROTATION_STAGE
from deploy.control.fleet.state import Node, Placement
from journal.errors import BorealError
from tests.simulation.fleet import faults
from tests.simulation.fleet.checks import BLAME_SECONDS, _watch
from tests.simulation.fleet.clients import Client
from tests.simulation.fleet.fleet import Fleet, Host
from tests.simulation.fleet.system.kernel import kernel
from tests.simulation.fleet.trace import trace

CALM_WAIT_SECONDS_MAX = 8.0
COMMAND_SECONDS = 1.0
MOVE_SECONDS = 0.25

_SILENCING = frozenset({"killed service", "power failure", "frozen host", "upgrade", "retirement", "lost host"})

Result = TypeVar("Result")


def answered(host: Host, command: Callable[[], Result]) -> Result | None:
    """Run a command on a host, and return its result, or None after an error. Judge the lack of any answer."""
    service, began_at = host.service if host.is_serving else None, kernel.now
    try:
        return command()
    except BorealError as error:
        recent = faults.recent(kernel.now - began_at)
        is_silenced = any(each.kind in _SILENCING and host.computer in each.victims for each in recent)
        if isinstance(error.__cause__, OSError) and service is not None and service.status is None and not is_silenced:
            trace.problem(f"{host} runs, but has not answered a command: {error}")
        return None


def watch_descriptions(fleet: Fleet, name: str) -> None:
    """Keep asking random hosts about the fleet, and about a cluster that has rows."""

    def step() -> None:
        if not fleet.serving:
            return
        host = fleet.any_host()
        described = answered(host, partial(host.call, "GetNamedCluster", name=name))
        if described is not None and described.get("sizeBytes") == 0:
            trace.problem(f"{host} says that {name} is empty")
        if kernel.chance.random() < 0.3:
            answered(host, partial(host.ask, ROTATION_STAGE, True))

    _watch(step, COMMAND_SECONDS)


def watch_calm(clients: Sequence[Client]) -> None:
    """Keep checking that no client waits long while there is no fault. The list may change."""

    def step() -> None:
        for client in clients:
            seconds = kernel.now - client.waiting_since
            if seconds > CALM_WAIT_SECONDS_MAX and not any(it.victims for it in faults.recent(seconds + BLAME_SECONDS)):
                trace.problem(f"{client} has had no commit for {seconds:.0f} s, although nothing is wrong")

    _watch(step, 0.5)


def watch_moves(fleet: Fleet) -> None:
    """Keep checking that the fleet has a reason for each member that it gives up. Each move copies a whole cluster."""
    earlier: dict[str, Placement] = {}

    def has_reason(node: Node, placement: Placement) -> bool:
        own = fleet.host_named(node.host).computer
        others = {fleet.host_named(each.host).computer for each in placement.nodes}
        for fault in faults.recent(BLAME_SECONDS):
            # A host that returns or is no longer drained keeps its member, and a new host may be a better place.
            may_end = (fault.victims or fault.kind == "drain") and not others.isdisjoint(fault.suspects)
            if own in fault.suspects or may_end or fault.kind == "new host":
                return True
        return False

    def step() -> None:
        for placement in fleet.state.placements.values():
            old = earlier.get(placement.journal, placement)
            earlier[placement.journal] = placement
            staying = {each.number for each in placement.nodes if each.state != "leaving"}
            for node in old.nodes if staying else ():
                if node.state != "leaving" and node.number not in staying and not has_reason(node, old):
                    trace.problem(f"{placement.key} gives up {node.name} on the healthy {fleet.host_named(node.host)}")

    _watch(step, MOVE_SECONDS)
