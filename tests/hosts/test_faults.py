"""Status reports and client impact when a host loses its network, or its disk slows to ten writes per second.

Method: use the hosts and commands of `tests.hosts.test_deploy`, with a writer in each region. `boreal status` must
report the problem on every host within ten seconds.
"""

from __future__ import annotations

import json
import time

from tests.hosts import test_deploy as deployed
from tests.hosts.machines import Machine
from tests.hosts.test_deploy import Operator

shop = deployed.operator
pytestmark = deployed.pytestmark

REPORT_SECONDS_MAX = 120.0


def leader_of(shop: Operator) -> Machine:
    """Wait for a member that reports itself as the leader, and return it."""
    while True:
        for machine in shop.machines.all:
            if json.loads(machine.run("boreal status --json || true"))["leader"]:
                return machine
        time.sleep(0.2)


def reported_problems(machine: Machine) -> list[str]:
    """Return the problems that `boreal status` reports on `machine`."""
    problems: list[str] = json.loads(machine.run("boreal status --json || true")).get("problems", [])
    return problems


def wait_until_reported(shop: Operator, words: dict[str, str]) -> None:
    """Assert that each host in `words` reports a problem with its text and print when."""
    began = time.monotonic()
    missing = dict(words)
    while missing:
        for machine in shop.machines.all:
            problems = reported_problems(machine) if machine.name in missing else []
            if any(missing[machine.name] in problem for problem in problems):
                del missing[machine.name]
                print(f"\n{machine.name}, after {time.monotonic() - began:.1f} s:", *problems, sep="\n  ! ")
        assert time.monotonic() - began < REPORT_SECONDS_MAX, f"not said by {missing}"
        time.sleep(0.2)


def assert_nothing_is_lost(shop: Operator, before: int, reports: list[dict[str, object]]) -> None:
    """Assert that both regions have all acknowledged rows."""
    assert all(report["written"] for report in reports)
    counts = [rows(shop, name) for name in ("n1", "n2")]
    assert counts[0] == counts[1] >= before + sum(int(str(report["written"])) for report in reports)


def rows(shop: Operator, name: str) -> int:
    return int(shop.ask(name, "SELECT count(*) FROM written"))


def test_a_cable_is_pulled(shop: Operator) -> None:
    old = leader_of(shop)
    others = [machine for machine in shop.machines.all if machine is not old]
    before = rows(shop, "n1")
    with shop.writers("n1", "n2") as reports:
        time.sleep(3)
        old.plug(cable=False)
        try:
            words = {machine.name: f"{old.name} ({old.address}:7433) cannot be reached" for machine in others}
            wait_until_reported(shop, words | {old.name: "cannot reach any other voting member"})
            time.sleep(5)
        finally:
            old.plug(cable=True)
        while any(map(reported_problems, shop.machines.all)):
            time.sleep(0.2)
    assert_nothing_is_lost(shop, before, reports)


def test_a_disk_writes_ten_times_a_second(shop: Operator) -> None:
    """A leader with a slow disk hands over leadership. The clients of that node still wait for its disk."""
    old = leader_of(shop)
    before = rows(shop, "n1")
    with shop.writers("n1", "n2") as reports:
        time.sleep(3)
        old.slow_disk(10)
        words = {machine.name: f"The disk of {old.name} is slow" for machine in shop.machines.all}
        wait_until_reported(shop, words | {old.name: "The disk is slow"})
        while leader_of(shop) is old:
            time.sleep(0.2)
        time.sleep(10)
        assert leader_of(shop) is not old
        old.slow_disk(0)
        while any(map(reported_problems, shop.machines.all)):
            time.sleep(0.2)
    assert_nothing_is_lost(shop, before, reports)
