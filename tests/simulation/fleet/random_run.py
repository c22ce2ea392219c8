"""The run of one seed: a fleet of a random shape, whose clients and operator work while faults overlap.

    deploy ─▶ clients, operations and faults ─▶ all faults end ─▶ the fleet heals ─▶ rows ─▶ sleep ─▶ backup

Each seed uses only some kinds of fault and of operation, so that these meet often (swarm testing).
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from deploy.control.fleet import conversion
from deploy.control.service.cluster_process import LINGER_SECONDS
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.prune import read_backup, spans
from deploy.server.backup.target import open_target
from tests.simulation.fleet import checks, faults, operations, operator_checks, programs
from tests.simulation.fleet.clients import Client, open_shop, query, verify
from tests.simulation.fleet.fleet import EAST, OHIO, REGIONS, WAN_SECONDS, Fleet, Host, run_on, until
from tests.simulation.fleet.system.boreal import BUCKET_URL, KMS_KEY
from tests.simulation.fleet.system.kernel import kernel
from tests.simulation.fleet.system.sockets import endpoints_of
from tests.simulation.fleet.trace import trace

FAULT_SECONDS = 60.0
HEAL_SECONDS_MAX = 120.0
SLEEP_SECONDS_MAX = 120.0
STOP_SECONDS_MAX = 6.0
IDLE_SECONDS = 3.0
PAUSING_IDLE_SECONDS = 30.0
"""An idle time that is long enough for a cluster to pause before it sleeps."""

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
CHANGES = ("drain", "replace", "lose", "upgrade", "rotate")
"""What the operator does, one thing at a time."""
ACTIVITIES = {"branch": 15, "rest": 8, "bulk": 25, "rush": 20, "calls": 8, "renew": 10, "fill": 2, "overload": 20}
"""What goes on concurrently, with the mean pause in seconds between two of a kind."""
SHAPES = [(EAST,) * 3, (EAST,) * 4, (EAST,) * 4, (EAST,) * 5, REGIONS, REGIONS, REGIONS + REGIONS[:2]]
LARGE_BYTES = 256 << 10


def _some[Choice](choices: Sequence[Choice], count_min: int, count_max: int) -> list[Choice]:
    return chance.sample(choices, chance.randint(count_min, count_max))


@dataclass(frozen=True)
class Plan:
    """What a seed has chosen for its run.

    Attributes:
        is_large: The cluster outgrows its members, which then give up their tables.
        wan_scale: The factor for the usual delay between regions.
        striker_count: How many faults can overlap.
        copy_seconds_max: See `faults.copy_slowly`.
        bucket_seconds: The time of each request to the bucket, which stands for objects of a real size.
    """

    regions: tuple[str, ...]
    is_large: bool
    has_dns: bool
    wan_scale: float
    settings: dict[str, Any]
    fault_kinds: list[str]
    fault_pause_seconds: float
    striker_count: int
    changes: list[str]
    activities: list[str]
    hiccup_seconds: float
    copy_seconds_max: float
    sale_share: float
    bucket_seconds: float

    @classmethod
    def draw(cls) -> Plan:
        """Return the plan for the kernel's seed."""
        regions = chance.choice(SHAPES)
        # Ranges need two zones in a region, and cost twice as much in two regions.
        is_large = regions != REGIONS and chance.random() < (0.2 if OHIO in regions else 0.55)
        settings = {
            "idle_seconds": IDLE_SECONDS,
            "host_lost_seconds": chance.choice((15, 15, 600)),
            "grow_seconds": 3,
            "shrink_seconds": 5,
            "gateways_max": chance.choice((1, 1, 2, 3)),  # Each node costs CPU time.
            "storage_nodes_max": chance.choice((2, 2, 3)),
            "backup_target": BUCKET_URL if is_large else chance.choice(("", "", BUCKET_URL)),
            "kms_key": chance.choice(("", "", KMS_KEY)),
            "cluster_settings": {"journal_segment_bytes": chance.choice((256 << 10, 4 << 20))},
        }

        # Some shapes are there for one activity: ranges change how a branch is made, and a spare host allows evictions.
        always = ["branch"] * is_large + ["fill"] * (len(regions) > 3)
        plan = cls(
            regions,
            is_large,
            has_dns=chance.random() < 0.5,
            wan_scale=chance.choice((0.1, 1, 1, 2)),
            settings=settings,
            fault_kinds=_some([*LINK_FAULTS, *HOST_FAULTS], 2, 6),
            fault_pause_seconds=chance.choice((2, 8)),
            striker_count=chance.choice((0, 0, 1, 1, 2, 3)),
            changes=_some(CHANGES, 0, 2),
            activities=list(dict.fromkeys(_some(list(ACTIVITIES), 4, 6) + always)),
            hiccup_seconds=chance.choice((0.01, 0.05, 0.2)),
            copy_seconds_max=chance.choice((0, 15, 15)),
            sale_share=chance.choice((0.0, 0.2)),
            bucket_seconds=chance.choice((0.01, 0.5, 0.5)),
        )
        if chance.random() < 0.5:
            settings["idle_seconds"] = PAUSING_IDLE_SECONDS
        return plan


class Run:
    """The threads that act on one fleet.

    Attributes:
        busy: The hosts that a fault or an operation has taken for itself.
        pool: Clients that have become idle for good, and keep their connections.
    """

    def __init__(self, fleet: Fleet, clients: list[Client]) -> None:
        self.fleet, self.clients, self.ledger = fleet, clients, clients[0].ledger
        self.busy: set[Host] = set()
        self.pool: list[Client] = []
        self.ends_at = kernel.now + FAULT_SECONDS

    def repeat(self, act: Callable[[str], None], kinds: Sequence[str], pause_seconds: float) -> None:
        """Keep acting until the faults end."""
        while kinds and (seconds := chance.expovariate(1 / pause_seconds)) < self.ends_at - kernel.now:
            time.sleep(seconds)
            act(chance.choice(kinds))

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

        # A fault matters most on a host that has clients.
        servers = [client.server for client in self.clients]
        self.busy.add(host := chance.choices(free, [3 if each.computer in servers else 1 for each in free])[0])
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

        # Without DNS a URL lists addresses, so applications need the new one before all of those are gone.
        for client in self.clients if kind in ("replace", "lose") else ():
            client.url = fleet.url(self.ledger.name, client.region)

    def use(self, kind: str) -> None:
        """Carry out one of the `ACTIVITIES`."""
        fleet, ledger = self.fleet, self.ledger
        if kind == "branch":
            operations.branch(fleet, ledger, ledger.name, list(ledger.acknowledged))
        elif kind == "rest":
            rest_seconds = min(fleet.hosts[0].settings.idle_seconds, LINGER_SECONDS)
            operations.rest(self.clients, rest_seconds + chance.expovariate(0.2))
        elif kind == "bulk":
            operations.load_in_bulk(fleet, ledger, "bulk", chance.choice((50_000, 500_000)))
        elif kind == "rush":
            for client in self.pool:
                client.stop(operations.OPERATION_SECONDS_MAX)
            self.pool = operations.rush(fleet, self.clients, chance.uniform(15, 30))
        elif kind == "calls":
            operations.call_in_parallel(fleet, ledger.name, chance.choice((4, 24, 40)))
        elif kind == "renew":
            operations.renew_certificates(fleet, chance.uniform(5, 20))
        elif kind == "fill":
            with faults.filling_disk(chance.choice(fleet.hosts)):
                time.sleep(chance.uniform(4, 9))  # A host looks at its disk every five seconds.
        elif fleet.serving:
            with faults.overloaded(fleet.any_host(), chance.choice((7400, 7400, 5432))):
                time.sleep(chance.uniform(5, 20))


def run_seed(**overrides: Any) -> None:
    """Do the run for the kernel's seed, with other values for some fields of its `Plan`."""
    trace(str(plan := replace(Plan.draw(), **overrides)))
    wan_seconds = [plan.wan_scale * each for each in WAN_SECONDS]
    fleet = Fleet(*plan.regions, wan_seconds=wan_seconds, has_dns=plan.has_dns, **plan.settings)
    fleet.bucket.fsync_seconds = plan.bucket_seconds
    identifier, clients = open_shop(fleet, pause_seconds=0.5, sale_share=plan.sale_share)
    fleet.settle()
    programs.before_joining.append(partial(faults.copy_slowly, plan.copy_seconds_max))
    if plan.is_large:
        # A quarter of a disk would cost too much CPU time.
        vars(conversion)["DISK_PARTS"] = fleet.hosts[0].computer.disk_bytes // LARGE_BYTES
        operations.load_in_bulk(fleet, clients[0].ledger, "catalog", LARGE_BYTES)

    checks.watch_liveness(fleet, clients)
    checks.watch_status(fleet, clients)
    operator_checks.watch_waits(fleet, clients)
    operator_checks.watch_stops(fleet)
    operator_checks.watch_errors()
    operator_checks.watch_descriptions(fleet, clients[0].ledger.name)
    operator_checks.watch_moves(fleet)

    run = Run(fleet, clients)
    works = [partial(run.repeat, run.strike, plan.fault_kinds, plan.fault_pause_seconds)] * plan.striker_count
    works += [partial(run.repeat, run.use, [kind], ACTIVITIES[kind]) for kind in plan.activities]
    with faults.hiccups(fleet, plan.hiccup_seconds):
        operations.together([*works, partial(run.repeat, run.operate, plan.changes, 8)])

    trace("all faults and operations have ended")
    _check_end(fleet, identifier, clients, run.pool)


def _check_end(fleet: Fleet, identifier: str, clients: list[Client], pool: list[Client]) -> None:
    """Check that the fleet heals, has every commit, lets the cluster sleep and wake, and can restore it."""
    ledger = clients[0].ledger

    def is_asleep() -> bool:
        return not fleet.call("GetNamedCluster", name=ledger.name)["isAwake"]

    def has_nodes() -> bool:
        # A client that has given up during a cut leaves a session, whose node pauses until a keepalive fails. Its
        # socket may be in the node, in a forwarder, or in a service that relays it.
        nodes = [each for each in fleet.running_nodes() if each.start.config.node.cluster == journal]
        holders = [*nodes, *filter(None, [host.service for host in fleet.hosts])]
        peers = {each.peer.computer for process in holders for each in endpoints_of(process) if each.peer}
        if nodes:
            trace(f"{[each.name for each in nodes]} run, with connections to {sorted(each.name for each in peers)}")
        return bool(nodes) and peers.isdisjoint(fleet.offices.values())

    fleet.settle(HEAL_SECONDS_MAX)
    journal = fleet.placement(identifier).journal
    _require_commits(clients)

    # Connections that are only open must not keep a cluster awake.
    for client in clients:
        client.is_paused, client.keeps_connection = True, chance.random() < 0.5
    if fleet.hosts[0].settings.idle_seconds > LINGER_SECONDS and chance.random() < 0.7:
        time.sleep(LINGER_SECONDS)  # It only pauses.
    else:
        until(is_asleep, SLEEP_SECONDS_MAX, "a cluster whose clients are idle does not sleep")
    time.sleep(chance.expovariate(0.5))
    for client in clients:
        client.is_paused = False
    _require_commits(clients)

    for client in (*clients, *pool):
        client.stop()
    for region in list(fleet.offices)[:2]:
        verify(ledger, fleet.url(ledger.name, region), ledger.acknowledged)
    trace.counts["commits"] += len(ledger.acknowledged)
    position = query(clients[0].computer, clients[0].url, "SELECT max(position) FROM sys.journal")[0][0]

    until(is_asleep, SLEEP_SECONDS_MAX, "a cluster without clients does not sleep")
    until(lambda: not (has_nodes() and is_asleep()), STOP_SECONDS_MAX, "a cluster that is asleep still has processes")
    until(lambda: not fleet.running_nodes(), SLEEP_SECONDS_MAX, "idle clusters do not sleep")
    fleet.settle(30.0)
    for host in fleet.hosts:
        wanted = {node.identifier for each in fleet.state.placements.values() for node in each.all_nodes}
        if running := [each.name for each in host.nodes if each.identifier not in wanted]:
            trace.problem(f"the removed {running} still run on {host}")

    if fleet.hosts[0].settings.backup_target:
        address = f"{BUCKET_URL}/fleet/{journal}"

        def archived_position() -> int:
            listing = run_on(fleet.operator, lambda: read_backup(EncryptingTarget(open_target(address))))
            return max([each.last for each in spans(listing)], default=0)

        until(lambda: archived_position() >= position, 120.0, "the backup lacks commits")


def _require_commits(clients: list[Client]) -> None:
    since = kernel.now
    for client in clients:
        until(lambda: client.commits[-1].began_at > since, 30.0, f"{client} does not commit")  # noqa: B023
