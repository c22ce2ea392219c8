"""The promises to operators and tenants that are checked all through a run. `checks` has those to clients.

| promise | check |
| --- | --- |
| A host that no fault has struck answers each command, if only with an error. | `answered` |
| The description of a cluster that has rows never says that it is empty. | `watch_descriptions` |
| While nothing is wrong, a client waits only briefly, even if its cluster sleeps or changes its size. | `watch_waits` |
| While a healthy majority exists, a node that cannot commit does not keep its clients. | `watch_waits` |
| While nothing is wrong, a node stops within seconds. | `watch_stops` |
| While nothing is wrong, nothing fails with an error in the log. | `watch_errors` |
| A member is given up only for a reason on its own host, or if the reason to add it has ended. | `watch_moves` |
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial

from deploy.control.fleet.commands import ROTATION_STAGE
from deploy.control.fleet.state import Node, Placement
from journal.errors import BorealError
from tests.simulation.fleet import faults
from tests.simulation.fleet.checks import BLAME_SECONDS, CAUSE_SECONDS, has_healthy_majority, watch
from tests.simulation.fleet.clients import Client
from tests.simulation.fleet.fleet import Fleet, Host
from tests.simulation.fleet.system.kernel import kernel
from tests.simulation.fleet.trace import trace

CALM_SECONDS_MAX = 8.0
REFUSED_SECONDS_MAX = 8.0
STOP_SECONDS_MAX = 8.0
COMMAND_SECONDS = 1.0
MOVE_SECONDS = 0.25
NOTICE_SECONDS = 3.0
"""How long the fleet may take to notice the end of a fault."""
REPORT_SECONDS_MAX = 5.0
"""How old the size in a description can be."""

_SILENCING = frozenset({"killed service", "power failure", "frozen host", "upgrade", "retirement", "lost host"})


def answered[Result](host: Host, command: Callable[[], Result]) -> Result | None:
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
    judged_from = kernel.now + REPORT_SECONDS_MAX

    def step() -> None:
        if not fleet.serving:
            return
        host = fleet.any_host()
        described = answered(host, partial(host.call, "GetNamedCluster", name=name))

        # A host that thaws still has the reports from before, which may precede the first row. So may the last report
        # of a node that has been frozen from the beginning.
        recent = faults.recent(REPORT_SECONDS_MAX)
        has_thawed = any(each.kind == "frozen host" and host.computer in each.victims for each in recent)
        is_unreported = any(each.kind == "frozen node" and each.began_at < judged_from for each in recent)
        is_judged = kernel.now > judged_from and not (has_thawed or is_unreported)
        if described is not None and described.get("sizeBytes") == 0 and is_judged:
            trace.problem(f"{host} says that {name} is empty")
        if kernel.chance.random() < 0.3:
            answered(host, partial(host.ask, ROTATION_STAGE, True))

    watch(step, COMMAND_SECONDS)


def _is_calm(seconds: float) -> bool:
    return not any(each.victims for each in faults.recent(seconds))


def watch_waits(fleet: Fleet, clients: Sequence[Client]) -> None:
    """Keep checking the two bounds that are tighter than that of `checks.watch_liveness`."""
    excused_at: dict[Client, float] = {}

    def step() -> None:
        for client in clients:
            seconds = kernel.now - client.waiting_since
            if seconds > CALM_SECONDS_MAX and _is_calm(seconds + BLAME_SECONDS):
                trace.problem(f"{client} has had no commit for {seconds:.0f} s, although nothing is wrong")

            if not has_healthy_majority(fleet, client):
                excused_at[client] = kernel.now
            since = max(client.refused_since, excused_at.get(client, 0.0))
            if kernel.now - since > REFUSED_SECONDS_MAX and client.errors[-1][0] > since + REFUSED_SECONDS_MAX:
                trace.problem(f"{client} is kept on a connection that gives it only errors: {client.errors[-1][1]}")

    watch(step, 0.5)


def watch_stops(fleet: Fleet) -> None:
    """Keep checking that nodes stop promptly while nothing is wrong. Their clients keep no transaction open."""

    def step() -> None:
        for node in fleet.running_nodes():
            if kernel.now - node.stopping_since > STOP_SECONDS_MAX and _is_calm(BLAME_SECONDS):
                trace.problem(f"{node.name} has been stopping for {STOP_SECONDS_MAX:g} s, although nothing is wrong")

    watch(step, 1.0)


def watch_errors() -> None:
    """Keep checking that no process logs a failure as an error without a fault that could explain it."""

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            has_failure = any(isinstance(each, BaseException) for each in record.args or ())
            if has_failure and kernel.thread is not None and _is_calm(CAUSE_SECONDS):
                computer = kernel.thread.process.computer
                if not any(computer in each.suspects for each in faults.recent(CAUSE_SECONDS)):
                    trace.problem(f"an error is logged, although nothing is wrong: {record.getMessage()}")

    logging.root.addHandler(Handler(logging.ERROR))


def watch_moves(fleet: Fleet) -> None:
    """Keep checking that the fleet has a reason for each member that it gives up. Each move copies a whole cluster."""
    earlier: dict[str, Placement] = {}
    added_at: dict[tuple[str, int], float] = {}

    def has_reason(node: Node, placement: Placement) -> bool:
        own = fleet.host_named(node.host).computer
        others = {fleet.host_named(each.host).computer for each in placement.nodes}

        # A decision may cross the news that its reason has ended, and then nothing has been copied yet.
        chosen_at = added_at.get((placement.journal, node.number), 0.0)
        if kernel.now < chosen_at + NOTICE_SECONDS / 2:
            return True

        for fault in faults.recent(BLAME_SECONDS):
            # A disk that had room again when the fleet chose its host is no reason to leave that.
            if fault.kind == "filling disk" and fault.ended_at < chosen_at - NOTICE_SECONDS:
                continue

            # A host that returns or is no longer drained keeps its member, and a new host may be a better place.
            may_end = (fault.victims or fault.kind == "drain") and not others.isdisjoint(fault.suspects)
            if (own in fault.suspects and fault.kind != "overload") or may_end or fault.kind == "new host":
                return True
        return False

    def step() -> None:
        for placement in fleet.state.placements.values():
            old = earlier.get(placement.journal, placement)
            earlier[placement.journal] = placement
            for node in placement.nodes:
                added_at.setdefault((placement.journal, node.number), kernel.now)
            staying = {each.number for each in placement.nodes if each.state != "leaving"}
            for node in old.nodes if staying else ():
                if node.state != "leaving" and node.number not in staying and not has_reason(node, old):
                    trace.problem(f"{placement.key} gives up {node.name} on the healthy {fleet.host_named(node.host)}")

    watch(step, MOVE_SECONDS)
