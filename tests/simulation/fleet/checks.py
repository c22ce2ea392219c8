"""The promises that are checked all through a run. `clients` checks the rows, and `random_run` the end.

| promise | check |
| --- | --- |
| No process fails, except for a cause that a fault on its own computer explains. | `LogChecker` |
| While a healthy majority exists, a client commits within a bound. | `watch_liveness` |
| The status is never clean while a client suffers, and blames no healthy host or region. | `watch_status` |
"""

from __future__ import annotations

import errno
import logging
import threading
import time
from collections.abc import Callable, Sequence

from deploy.control.fleet.commands import FleetStatus
from deploy.server.keys.kms import KeyInaccessible
from deploy.server.node.client import NoMember
from frontend.access import audit
from frontend.services.node_leases import LeaseLost
from journal.errors import BorealError, MemberRemoved
from tests.simulation.assertions import failed_assertion
from tests.simulation.fleet import faults, programs
from tests.simulation.fleet.clients import Client
from tests.simulation.fleet.fleet import Fleet, Host
from tests.simulation.fleet.system.kernel import Computer, Process, kernel
from tests.simulation.fleet.trace import trace

LIVENESS_SECONDS = 30.0
"""The longest wait for a commit under any faults that leave a healthy majority. `test_outages` has tighter bounds."""
RECOVERY_SECONDS = 5.0
"""For this long after its end, a fault still counts against the majority."""
OUTAGE_SECONDS, SLOWDOWN_SECONDS = 10.0, 20.0
"""A client suffers when it has had no commit, or only slow ones, for this long."""
SLOW_COMMIT_SECONDS = 1.0
TIMEOUT_SECONDS = 10.0
BLAME_SECONDS = 30.0
"""How long after a fault the status may still name its suspects."""
CAUSE_SECONDS = 60.0
"""How long after a fault a process may still fail because of it."""
STATUS_SECONDS = 3.0

_DISCONNECTING = frozenset({"cut", "flapping", "loss", "delay", "low bandwidth", "slow disk", "upgrade"}) | {
    "killed service",
    "killed node",
    "power failure",
    "frozen host",
    "frozen node",
    "lost host",
    "full disk",
}


expected: dict[Computer, tuple[type[BaseException], ...]] = {}
"""The errors that a scenario provokes on each computer."""


def _is_disk_full(error: BaseException | None) -> bool:
    while error is not None and not (isinstance(error, OSError) and error.errno == errno.ENOSPC):
        error = error.__cause__
    return error is not None


def is_explained(process: Process, error: BaseException) -> bool:
    """Check whether a recent fault is a valid reason for a process to end with this very error."""
    if isinstance(error, expected.get(process.computer, ())):
        return True
    recent = faults.recent(CAUSE_SECONDS)
    own_kinds = {each.kind for each in recent if process.computer in each.suspects}
    if _is_disk_full(error):
        return "full disk" in own_kinds
    if isinstance(error, KeyInaccessible):
        return bool(own_kinds & {"unreachable KMS", "cut", "flapping"})
    # A gateway gives up when it cannot reach a leader, whichever computer is at fault.
    return isinstance(error, LeaseLost | NoMember) and any(each.kind in _DISCONNECTING for each in recent)


def on_crash(process: Process, error: BaseException) -> None:
    """Judge an exception that has ended a process."""
    if is_explained(process, error):
        trace.count(f"ended by a fault: {type(error).__name__}")
    else:
        trace.problem(f"{process.name} has crashed", error)


class LogChecker(logging.Handler):
    """Copies the log of all processes into the trace, and judges their failures."""

    def emit(self, record: logging.LogRecord) -> None:
        if record.name == audit.logger.name:
            return
        trace(text := record.getMessage())
        errors = [each for each in record.args or () if isinstance(each, BaseException)]
        logged = record.exc_info[1] if record.exc_info else None

        if kernel.thread is None:  # The garbage collector has found a task that was lost, or whose error was.
            trace.problem(text, logged)
            return

        process = kernel.thread.process
        for error in filter(None, [logged, *errors]):
            if failure := failed_assertion(error):
                trace.problem(f"an assertion has failed: {failure}", error)
        if logged is not None and not is_explained(process, logged):
            trace.problem(f"internal error: {text}", logged)
        elif errors and isinstance(errors[0], MemberRemoved):
            self._check_removal(process)
        elif record.levelno == logging.CRITICAL and errors:
            on_crash(process, errors[0])

    def _check_removal(self, process: Process) -> None:
        assert isinstance(process, programs.NodeProcess)
        own, state = process.start.config.node, max(programs.states.values(), key=lambda each: each.version)
        trace.counts["a removed member has stopped"] += 1
        for placement in state.placements.values():
            for node in placement.nodes:
                if (placement.journal, node.name) == (own.cluster, own.name) and node.state != "leaving":
                    trace.problem(f"a member that is {node.state} believes that it has been removed")


def watch(step: Callable[[], object], seconds: float) -> None:
    """Keep running a step in a thread of its own, with pauses of this length."""

    def run() -> None:
        while True:
            time.sleep(seconds)
            step()

    threading.Thread(target=run).start()


def has_healthy_majority(fleet: Fleet, client: Client) -> bool:
    """Check whether the promise of a commit holds for a client now."""
    recent = faults.recent(RECOVERY_SECONDS)
    victims = {computer for each in recent for computer in each.victims}
    domains = {each.region if len(fleet.offices) > 1 else each.name for each in victims}

    # No driver notices a process that is frozen while its kernel works, so such a client depends on its host.
    is_held = any(each.kind.startswith("frozen") and client.server in each.victims for each in faults.recent(0))
    return len(domains) <= 1 and client.computer not in victims and not is_held


def watch_liveness(fleet: Fleet, clients: Sequence[Client]) -> None:
    """Keep checking that clients commit. The list may change."""
    excused_at: dict[Client, float] = {}

    def step() -> None:
        for client in clients:
            if not has_healthy_majority(fleet, client):
                excused_at[client] = kernel.now
            elif kernel.now - max(client.waiting_since, excused_at.get(client, 0.0)) > LIVENESS_SECONDS:
                excused_at[client] = kernel.now
                trace.problem(f"{client} has had no commit for {LIVENESS_SECONDS:g} s, despite a healthy majority")

    watch(step, 0.5)


def suffering(client: Client, since: float) -> str:
    """Return how a client has suffered from well before a time until now, or ""."""
    if client.waiting_since < since - OUTAGE_SECONDS:
        return f"{client} has had no commit since {client.waiting_since:.1f}"
    commits = [each for each in client.commits[-100:] if each.ended_at > since - SLOWDOWN_SECONDS]
    is_slow = len(commits) > 3 and all(each.ended_at - each.wanted_at > SLOW_COMMIT_SECONDS for each in commits)
    if is_slow and commits[0].wanted_at < since - SLOWDOWN_SECONDS and client.waiting_since < kernel.now:
        return f"every commit of {client} takes more than {SLOW_COMMIT_SECONDS:g} s"
    return ""


def blamed(fleet: Fleet, status: FleetStatus) -> list[Host]:
    """Return the hosts that a status reports as faulty, by their state, their name or their region."""
    # A sentence about a link is right if the fault is at either end.
    links = [each for each in status.problems if each.startswith("the network between")]
    true = [each for each in links if any(_is_suspect(host) for host in _named(fleet, each))]
    text = " ".join(each for each in status.problems if each not in true)
    down = {each.host.name for each in status.hosts if each.state in ("silent", "lost", "slow", "behind")}
    regions = {region for region in fleet.offices if region in text}
    return [each for each in fleet.hosts if each.name and (each.name in down or each.name in text)] + [
        fleet.hosts_in(region)[0] for region in regions if not any(map(_is_suspect, fleet.hosts_in(region)))
    ]


def _named(fleet: Fleet, sentence: str) -> list[Host]:
    hosts = *fleet.hosts, *fleet.retired
    return [each for each in hosts if each.region in sentence or (each.name and each.name in sentence)]


def _is_suspect(host: Host) -> bool:
    return any(host.computer in each.suspects for each in faults.recent(BLAME_SECONDS))


def check_status(fleet: Fleet, clients: Sequence[Client], host: Host) -> FleetStatus | None:
    """Ask a host for the status, judge it, and return it. A host that does not answer tells no lie."""
    asked_at = kernel.now
    try:
        status = host.status()
    except BorealError:
        return None
    trace.counts["statuses judged"] += 1
    if status.problems:
        trace(f"status at {host}: {status.problems}")

    if innocent := [each for each in blamed(fleet, status) if not _is_suspect(each)]:
        trace.problem(f"the status at {host} blames the healthy {innocent}: {status.problems}")

    # The fleet no longer knows a host that the operator has given up, although it may hang and keep its clients.
    known = [each.computer for each in fleet.hosts if each.name in fleet.state.hosts]
    clients = [each for each in clients if each.server is None or each.server in known]

    # A client may still be waiting for a timeout from a fault that is over.
    if not status.problems and any(suffering(each, asked_at) for each in clients):
        time.sleep(TIMEOUT_SECONDS)
        for reason in filter(None, [suffering(each, asked_at) for each in clients]):
            trace.problem(f"the status at {host} is clean, although {reason}")
    return status


def watch_status(fleet: Fleet, clients: Sequence[Client]) -> None:
    """Keep asking random hosts for the status."""
    watch(lambda: fleet.serving and check_status(fleet, clients, fleet.any_host()), STATUS_SECONDS)
