"""The run of one seed: a fleet of a random shape, whose clients and operator work while faults overlap.

    deploy ─▶ clients, operations and faults ─▶ all faults end ─▶ the fleet heals ─▶ rows ─▶ sleep ─▶ backup

Each seed uses only some kinds of fault and of operation, so that these meet often (swarm testing).
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.prune import read_backup, spans
from deploy.server.backup.target import open_target
from tests.simulation.fleet import checks, faults, operations
from tests.simulation.fleet.clients import Client, open_shop, query, verify
from tests.simulation.fleet.fleet import EAST, REGIONS, Fleet, Host, run_on, until
from tests.simulation.fleet.system.boreal import BUCKET_URL, KMS_KEY
from tests.simulation.fleet.system.kernel import kernel
from tests.simulation.fleet.trace import trace

FAULT_SECONDS = 80.0
HEAL_SECONDS_MAX = 120.0
SLEEP_SECONDS_MAX = 120.0
IDLE_SECONDS = 3.0

Choice = TypeVar("Choice")
chance = kernel.chance

LINK_FAULTS: dict[str, Callable[[faults.Path], faults.Block]] = {
    "cut": faults.cut,
    "one direction": lambda path: faults.cut(path.one_way(is_outward=chance.random() < 0.5)),
    "loss": lambda path: faults.lossy(path, chance.choice((0.05, 0.2, 0.4))),
    "low bandwidth": lambda path: faults.narrow(path, chance.choice((4000, 16_000, 100_000))),
    "sudden delay": lambda path: faults.delayed(path, chance.choice((0.3, 1.0, 3.0))),
    "growing delay": lambda path: faults.delayed(path, 0.4, 0.8, 1.5),
    "flapping": lambda path: faults.flapping(path, chance.uniform(0.3, 5), chance.uniform(0.3, 5)),
}
HOST_FAULTS: dict[str, Callable[[Host], faults.Block]] = {
    "killed service": faults.killed,
    "killed node": faults.killed_node,
    "power failure": faults.powered_off,
    "frozen host": faults.frozen,
    "frozen node": faults.frozen_node,
    "slow disk": lambda host: faults.slow_disk(host, chance.choice((0.05, 0.3, 1.5))),
    "full disk": faults.full_disk,
    "wrong clock": lambda host: faults.wrong_clock(host, chance.choice((-1, 1)) * chance.choice((2, 100, 86_400))),
    "unreachable bucket": faults.without_bucket,
    "unreachable KMS": faults.without_kms,
}
OPERATIONS = ("drain", "replace", "lose", "upgrade", "rotate", "branch", "rest", "bulk", "rush")


def _some(choices: Sequence[Choice], count_max: int) -> list[Choice]:
    return chance.sample(choices, chance.randint(1, count_max))


def _deploy() -> Fleet:
    regions = chance.choice([(EAST,) * 3, (EAST,) * 4, (EAST,) * 5, REGIONS, REGIONS, REGIONS + REGIONS[:2]])
    settings: dict[str, Any] = {
        "idle_seconds": IDLE_SECONDS,
        "host_lost_seconds": chance.choice((15, 15, 600)),
        "grow_seconds": 3,
        "shrink_seconds": 8,
        "backup_target": chance.choice(("", BUCKET_URL)),
        "kms_key": chance.choice(("", "", KMS_KEY)),
        "cluster_settings": {"journal_segment_bytes": chance.choice((256 << 10, 4 << 20))},
    }
    has_dns, scale = chance.random() < 0.5, chance.choice((0.1, 1, 1, 2))
    trace(f"deploying {regions} with {settings}, {'DNS' if has_dns else 'no DNS'} and {scale} times the usual delay")
    return Fleet(*regions, wan_seconds=[scale * each for each in (0.08, 0.06, 0.1)], has_dns=has_dns, **settings)


class Run:
    """The threads that act on one fleet. `busy` are the hosts that a fault or an operation has taken for itself."""

    def __init__(self, fleet: Fleet, clients: list[Client]) -> None:
        self.fleet, self.clients, self.ledger = fleet, clients, clients[0].ledger
        self.busy: set[Host] = set()
        self.ends_at = kernel.now + FAULT_SECONDS

    def repeat(self, act: Callable[[str], None], kinds: Sequence[str], pause_seconds: float) -> threading.Thread:
        """Start a thread that keeps acting until the faults end."""

        def run() -> None:
            while (seconds := chance.expovariate(1 / pause_seconds)) < self.ends_at - kernel.now:
                time.sleep(seconds)
                act(chance.choice(kinds))

        (thread := threading.Thread(target=run)).start()
        return thread

    def _path(self) -> faults.Path:
        fleet = self.fleet
        paths = [faults.between_hosts(*chance.sample(fleet.hosts, 2)), faults.around_host(chance.choice(fleet.hosts))]
        if len(fleet.offices) > 1:
            one, other = chance.sample(REGIONS, 2)
            paths += [faults.between_regions(one, other), faults.around_region(fleet, one)]
        return chance.choice(paths)

    def strike(self, kind: str) -> None:
        """Inject one fault, and end it after a random time."""
        seconds = chance.choice((1, 5, 15, 45)) * chance.uniform(0.5, 1.5)
        with contextlib.ExitStack() as stack:
            if kind in LINK_FAULTS:
                stack.enter_context(LINK_FAULTS[kind](self._path()))
            elif (host := self._take_host(stack)) is not None:
                stack.enter_context(HOST_FAULTS[kind](host))
            time.sleep(max(min(seconds, self.ends_at - kernel.now), 0.1))

    def _take_host(self, stack: contextlib.ExitStack) -> Host | None:
        if not (free := [each for each in self.fleet.serving if each not in self.busy]):
            return None
        self.busy.add(host := chance.choice(free))
        stack.callback(self.busy.remove, host)
        return host

    def operate(self, kind: str) -> None:
        """Carry out one operation of the operator, who does one thing at a time."""
        fleet = self.fleet
        with contextlib.ExitStack() as stack:
            if kind == "upgrade":
                operations.upgrade(fleet, self.busy)
            elif kind == "rotate":
                operations.rotate(fleet)
            elif kind == "drain" and fleet.serving:
                operations.drain_briefly(fleet, fleet.any_host(), chance.expovariate(0.3))
            elif kind == "replace" and fleet.serving:
                operations.replace_host(fleet, fleet.any_host(), self.busy)
            elif kind == "lose" and not fleet.problems() and (host := self._take_host(stack)) is not None:
                operations.lose_host(fleet, host)  # One that is lost during a repair could take the quorum with it.

    def use(self, kind: str) -> None:
        """Carry out one operation of the tenant."""
        if kind == "branch":
            operations.branch(self.fleet, self.ledger)
        elif kind == "rest":
            operations.rest(self.clients, IDLE_SECONDS + chance.expovariate(0.2))
        elif kind == "bulk":
            operations.load_in_bulk(self.fleet, self.ledger, chance.choice((50_000, 500_000)))
        else:
            operations.rush(self.fleet, self.clients, chance.uniform(10, 40))


def run_seed() -> None:
    """Do the run for the kernel's seed."""
    fleet = _deploy()
    identifier, clients = open_shop(fleet, pause_seconds=0.3, sale_share=chance.choice((0.0, 0.2)))
    fleet.settle()
    checks.watch_liveness(fleet, clients)
    checks.watch_status(fleet, clients)

    run = Run(fleet, clients)
    fault_kinds, pause_seconds = _some([*LINK_FAULTS, *HOST_FAULTS], 5), chance.choice((2, 8))
    with faults.hiccups(fleet, chance.choice((0.01, 0.05, 0.2))):
        threads = [run.repeat(run.strike, fault_kinds, pause_seconds) for _ in range(chance.choice((0, 1, 1, 2, 3)))]
        threads.append(run.repeat(run.operate, _some(OPERATIONS[:5], 2), 8))
        threads.append(run.repeat(run.use, _some(OPERATIONS[5:], 3), 5))
        for thread in threads:
            thread.join()

    trace("all faults and operations have ended")
    _check_end(fleet, identifier, clients)


def _check_end(fleet: Fleet, identifier: str, clients: list[Client]) -> None:
    """Check that the fleet heals, has every commit, lets the cluster sleep, and can restore it."""
    fleet.settle(HEAL_SECONDS_MAX)
    ledger, healed_at = clients[0].ledger, kernel.now
    for client in clients:
        until(lambda: client.commits[-1].began_at > healed_at, 30.0, f"{client} does not commit")  # noqa: B023
        client.stop()
    for region in list(fleet.offices)[:2]:
        verify(ledger, fleet.url(ledger.name, region), ledger.acknowledged)
    trace.counts["commits"] += len(ledger.acknowledged)
    position = query(clients[0].computer, clients[0].url, "SELECT max(position) FROM sys.journal")[0][0]

    until(lambda: not fleet.running_nodes(), SLEEP_SECONDS_MAX, "idle clusters do not sleep")
    fleet.settle(30.0)
    for host in fleet.hosts:
        wanted = {node.identifier for each in fleet.state.placements.values() for node in each.all_nodes}
        if running := [each.name for each in host.nodes if each.identifier not in wanted]:
            trace.problem(f"the removed {running} still run on {host}")

    if fleet.hosts[0].settings.backup_target:
        address = f"{BUCKET_URL}/fleet/{fleet.placement(identifier).journal}"

        def archived_position() -> int:
            listing = run_on(fleet.operator, lambda: read_backup(EncryptingTarget(open_target(address))))
            return max([each.last for each in spans(listing)], default=0)

        until(lambda: archived_position() >= position, 120.0, "the backup lacks commits")
