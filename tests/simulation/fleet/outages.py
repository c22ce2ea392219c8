"""Measures each kind of fault on its own: how long clients with the printed URL go without a commit, or with slow ones.

    python -m tests.simulation.fleet.outages     prints the figures in docs/internals/measurements.md

A case is a fault, and the role of the region that it strikes. Both SQL regions have a client.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable
from statistics import median
from typing import NamedTuple

from tests.simulation.fleet import checks, faults
from tests.simulation.fleet.clients import Client, open_shop, verify
from tests.simulation.fleet.fleet import EAST, OHIO, REGIONS, WEST, Fleet, Host
from tests.simulation.fleet.launcher import Order, simulate
from tests.simulation.fleet.system.boreal import BUCKET_URL, KMS_KEY
from tests.simulation.fleet.system.kernel import kernel

ROLES = ("leader", "follower", "witness")
CALM_SECONDS, FAULT_SECONDS, AFTER_SECONDS = 12.0, 40.0, 15.0
SLOW_FACTOR = 3.0
"""A commit is slow if it takes this many times the longest round trip between two healthy regions."""


class Target(NamedTuple):
    """The struck host, and the region at the other end of a single struck link."""

    fleet: Fleet
    host: Host
    other_region: str

    @property
    def link(self) -> faults.Path:
        return faults.between_regions(self.host.region, self.other_region)

    @property
    def region(self) -> faults.Path:
        return faults.around_region(self.fleet, self.host.region)


KINDS: dict[str, Callable[[Target], faults.Block]] = {
    "one link cut": lambda it: faults.cut(it.link),
    "one link cut in one direction": lambda it: faults.cut(it.link.one_way(is_outward=True)),
    "one link flapping": lambda it: faults.flapping(it.link),
    "one link 1 s slower": lambda it: faults.delayed(it.link, 1.0),
    "region cut off": lambda it: faults.cut(it.region),
    "region cannot send": lambda it: faults.cut(it.region.one_way(is_outward=True)),
    "region flapping": lambda it: faults.flapping(it.region),
    "region loses 20% of packets": lambda it: faults.lossy(it.region),
    "region has 8 kB/s": lambda it: faults.narrow(it.region),
    "region 1 s slower": lambda it: faults.delayed(it.region, 1.0),
    "region slower by 0.4, 0.8 and 1.5 s": lambda it: faults.delayed(it.region, 0.4, 0.8, 1.5),
    "host killed": lambda it: faults.killed(it.host),
    "host silent": lambda it: faults.cut(faults.around_host(it.host)),
    "host without power": lambda it: faults.powered_off(it.host),
    "slow disk": lambda it: faults.slow_disk(it.host),
    "full disk": lambda it: faults.full_disk(it.host),
    "wrong clock": lambda it: faults.wrong_clock(it.host),
    "unreachable bucket": lambda it: faults.without_bucket(it.host),
    "unreachable KMS": lambda it: faults.without_kms(it.host),
}


class Figures(NamedTuple):
    """What one client has seen during a fault, and whether the fault has struck its region.

    Attributes:
        gap_seconds: Its longest wait for a commit, also after the fault's end.
        slow_seconds: The time from the fault's start until its last slow commit during the fault.
    """

    is_struck: bool
    gap_seconds: float
    slow_seconds: float
    median_seconds: float

    def __str__(self) -> str:
        region, slow = "struck" if self.is_struck else "other", f"slow for {self.slow_seconds:4.1f} s"
        return f"{region:6} gap {self.gap_seconds:4.1f} s, {slow}, then {self.median_seconds:.2f} s"


def leader_region(fleet: Fleet, identifier: str) -> str:
    """Return the region of a running cluster's leader."""
    report = fleet.call("GetClusterStatus", identifier=identifier)
    leader = report["status"]["cluster"]["leader"]
    return next(node.slot.region for node in fleet.placement(identifier).nodes if node.name == leader)


def measure(kind: str, role: str, hosts_per_region: int = 1) -> list[Figures]:
    """Strike once, check all promises of `checks`, and return the figures of the two clients."""
    fleet = Fleet(*REGIONS * hosts_per_region, backup_target=BUCKET_URL, kms_key=KMS_KEY * ("KMS" in kind))
    identifier, clients = open_shop(fleet, pause_seconds=0.1)
    fleet.settle()
    checks.watch_liveness(fleet, clients)
    checks.watch_status(fleet, clients)
    time.sleep(CALM_SECONDS)

    leader = leader_region(fleet, identifier)
    follower = OHIO if leader == EAST else EAST
    region, other = {"leader": (leader, follower), "follower": (follower, leader), "witness": (WEST, leader)}[role]
    began_at = kernel.now
    with KINDS[kind](Target(fleet, fleet.voters(identifier)[region], other)):
        time.sleep(FAULT_SECONDS)
    time.sleep(AFTER_SECONDS)

    fleet.settle(60.0)
    ledger = clients[0].ledger
    verify(ledger, clients[0].url, list(ledger.acknowledged))
    return [_figures(each, began_at, is_struck=each.region == region) for each in clients]


def _figures(client: Client, began_at: float, *, is_struck: bool) -> Figures:
    ended_at = began_at + FAULT_SECONDS
    commits = [each for each in client.commits if began_at < each.ended_at < ended_at]
    slow = [each.ended_at for each in commits if each.ended_at - each.wanted_at > SLOW_FACTOR * 0.1]
    late = [each.ended_at - each.wanted_at for each in commits if each.ended_at > ended_at - 10]
    slow_until = max(slow, default=began_at) if late else ended_at
    return Figures(is_struck, client.longest_gap_seconds(began_at), slow_until - began_at, median(late or [0.0]))


def main() -> None:
    """Print the figures of each case."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.fleet.outages")
    parser.add_argument("kinds", nargs="*", help="parts of the names of the faults [default: all]")
    parser.add_argument("--roles", nargs="+", default=ROLES, choices=ROLES)
    parser.add_argument("--hosts", type=int, default=1, help="per region")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--trace", action="store_true")
    options = parser.parse_args()

    for kind in [each for each in KINDS if not options.kinds or any(part in each for part in options.kinds)]:
        for role in options.roles:
            arguments = {"kind": kind, "role": role, "hosts_per_region": options.hosts}
            result = simulate(Order(f"{__spec__.name}:measure", options.seed, arguments, is_printed=options.trace))
            print(f"{kind:36} {role:8}", *sorted(result.value or ()), *result.problems[:1], sep=" | ", flush=True)


if __name__ == "__main__":
    main()
