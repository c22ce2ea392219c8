"""A deployed fleet keeps committing through partial faults of a real network, and its status is honest about them.

Method: three hosts with systemd in three regions, and in each SQL region a computer with a client that has only the
printed URL. Packet filters strike the region or the host of the cluster's leader. The kinds and the figures are those
of `tests.simulation.fleet.outages`. `pytest -s` shows the figures, of which only a generous bound is asserted.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from statistics import median
from typing import NamedTuple

import psutil
import psycopg
import pytest

from deploy.control.fleet.commands import STATUS, FleetStatus, ask
from deploy.control.fleet.links import Unavailable
from deploy.control.service.clusters import SYSTEM
from deploy.hosts.inventory import DIRECTORY
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST
from tests.hosts import test_fleet
from tests.hosts.fleet_load import Route
from tests.hosts.machines import Machine, Machines
from tests.hosts.packet_filter import Direction, both_ways, cut, delayed
from tests.hosts.test_fleet import Operator, operate, run

HOSTS = {EAST: "east1", OHIO: "ohio1", WEST: "west1"}
NETWORKS = {EAST: "10.0.1.0/24", OHIO: "10.0.2.0/24"}
OFFICES = {EAST: "office1", OHIO: "office2"}
ADDRESSES = {name: test_fleet.ADDRESSES[name] for name in HOSTS.values()} | {
    "office1": "10.0.1.100",
    "office2": "10.0.2.100",
}
CALM_SECONDS, FAULT_SECONDS = 10.0, 30.0
LIVENESS_SECONDS = 120.0
PAUSE_SECONDS = 0.1
SLOW_SECONDS = 0.5
PASSING_ERRORS = (None, "08006", "40001", "40003", "57P01", "57P03")
"""The errors after which an application tries again. None is a lost connection."""

pytestmark = [*test_fleet.pytestmark, pytest.mark.skipif(not shutil.which("nft"), reason="packet filters need nft")]
_order_ids = count(1)


class Target(NamedTuple):
    """The struck region, and the other SQL region."""

    machines: Machines
    region: str
    other_region: str

    @property
    def link(self) -> list[Direction]:
        return both_ways(NETWORKS[self.region], NETWORKS[self.other_region])

    @property
    def around_region(self) -> list[Direction]:
        return both_ways(NETWORKS[self.region], f"!= {NETWORKS[self.region]}")

    @property
    def around_host(self) -> list[Direction]:
        return both_ways(ADDRESSES[HOSTS[self.region]], "10.0.0.0/16")


class Kind(NamedTuple):
    """A kind of fault.

    Attributes:
        is_link: The status may name both ends.
        strands_client: The struck region's client cannot reach a majority.
    """

    strike: Callable[[Target], contextlib.AbstractContextManager[None]]
    is_link: bool = False
    strands_client: bool = False


KINDS = {
    "one link cut": Kind(lambda it: cut(it.machines, it.link), is_link=True),
    "one link cut in one direction": Kind(lambda it: cut(it.machines, it.link[:1]), is_link=True),
    "region cut off": Kind(lambda it: cut(it.machines, it.around_region), strands_client=True),
    "host silent": Kind(lambda it: cut(it.machines, it.around_host)),
    "region 1 s slower": Kind(lambda it: delayed(it.machines, it.around_region, 0.5)),
}


class Commit(NamedTuple):
    """An acknowledged order. `wanted_at` is when the client first tried after its previous one."""

    order: int
    wanted_at: float
    ended_at: float


class Client:
    """Commits orders from an office, like a pool of one connection with no timeouts besides those in the URL."""

    def __init__(self, office: Machine, url: str) -> None:
        self.commits: list[Commit] = []
        self.errors = Counter[str]()
        self._stopped = threading.Event()
        self._running = ThreadPoolExecutor(1).submit(self._run, office, url)

    def stop(self) -> None:
        self._stopped.set()
        self._running.result(LIVENESS_SECONDS)

    def has_committed_since(self, since: float) -> bool:
        """Check whether an order that was first tried after a time has committed. Raise the error that ended it."""
        if self._running.done():
            self._running.result()
        return bool(self.commits) and self.commits[-1].wanted_at > since

    def figures(self, began_at: float, ended_at: float) -> str:
        """Describe the commits during a fault, and the longest wait that began after its end."""
        during = [each for each in self.commits if each.ended_at > began_at and each.wanted_at < ended_at]
        gap = max(min(each.ended_at, ended_at) - max(each.wanted_at, began_at) for each in during)
        slow = [min(each.ended_at, ended_at) for each in during if each.ended_at - each.wanted_at > SLOW_SECONDS]
        late = median(each.ended_at - each.wanted_at for each in during if each.ended_at > ended_at - 10)
        after = max(each.ended_at - max(each.wanted_at, ended_at) for each in self.commits if each.ended_at > ended_at)
        return (
            f"gap {gap:4.1f} s, slow for {max(slow, default=began_at) - began_at:4.1f} s, then {late:.2f} s; "
            f"gap after healing {after:4.1f} s; {len(self.commits)} commits, errors {dict(self.errors)}"
        )

    def _run(self, office: Machine, url: str) -> None:
        with office.entered():
            wanted_at = time.monotonic()
            while not self._stopped.wait(PAUSE_SECONDS):
                try:
                    with psycopg.connect(url, autocommit=True) as connection:
                        while not self._stopped.is_set():
                            connection.execute("INSERT INTO orders VALUES (%s)", [order := next(_order_ids)])
                            self.commits.append(Commit(order, wanted_at, time.monotonic()))
                            time.sleep(PAUSE_SECONDS)
                            wanted_at = time.monotonic()
                except psycopg.OperationalError as error:
                    if error.sqlstate not in PASSING_ERRORS:
                        raise
                    self.errors[error.sqlstate or "connection"] += 1


@pytest.fixture(scope="module")
def operator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    for made in operate(tmp_path_factory.mktemp("operator"), addresses=ADDRESSES):
        made.inventory.write_text(re.sub(r"(?m)^(east[23]|idle_seconds) = .*\n", "", made.inventory.read_text()))
        made.deploy()
        yield made


@pytest.fixture(scope="module")
def urls(operator: Operator) -> dict[str, str]:
    """Create the cluster, and return the URL that is printed for each SQL region."""
    first = operator.by_name[HOSTS[EAST]]
    first.run("boreal cluster create shop --multi-region")
    found = {region: first.run(f"boreal cluster url shop --region {region}").strip() for region in OFFICES}
    run(Route("", found[EAST], EAST), "CREATE TABLE orders (id bigint PRIMARY KEY)")
    return found


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + LIVENESS_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"not within {LIVENESS_SECONDS:g} s: {what}"
        time.sleep(1)


def leader_region(operator: Operator) -> str:
    """Wait until a SQL region's member leads the cluster, and return that region."""
    [placement] = [each for each in operator.status().placements if each.key != SYSTEM]
    while True:
        for node in [each for each in placement.voters if each.slot.region in OFFICES]:
            command = f"boreal status --json --data {DIRECTORY}/clusters/{node.identifier}/data || true"
            if json.loads(operator.by_name[HOSTS[node.slot.region]].run(command))["leader"]:
                return node.slot.region


def blamed_regions(status: FleetStatus) -> set[str]:
    """Return the regions that a status reports as faulty, by their name, or by their host's state or name."""
    text = " ".join(status.problems)
    return {
        each.host.region
        for each in status.hosts
        if each.state in ("silent", "lost", "slow", "behind") or each.shown_name in text or each.host.region in text
    }


class Statuses:
    """Asks all hosts for the status, and prints each change. `suspects` are the regions that a status may blame."""

    def __init__(self, operator: Operator, suspects: Collection[str]) -> None:
        self._operator = operator
        self._suspects = suspects
        self._began_at = time.monotonic()
        self._printed: dict[str, str] = {}

    def are_honest(self) -> bool:
        """Check whether each host reports a problem, and blames only suspects."""
        return all(each and each.problems and not self._blames_healthy(each) for each in self._ask_all())

    def are_clean(self) -> bool:
        """Check whether each host answers, and reports no problem."""
        return all(each and not each.problems for each in self._ask_all())

    def _blames_healthy(self, status: FleetStatus) -> bool:
        return not blamed_regions(status).issubset(self._suspects)

    def _ask_all(self) -> list[FleetStatus | None]:
        with ThreadPoolExecutor(len(HOSTS)) as threads:
            return list(threads.map(self._ask, HOSTS.values()))

    def _ask(self, name: str) -> FleetStatus | None:
        """Return what `boreal status` prints on a host, without the CPU time of starting that command."""
        status, asked_at = None, time.monotonic()
        try:
            status = ask(self._operator.file(name, DIRECTORY), STATUS, True)
            text = f"{[each.state for each in status.hosts]} {status.problems}"
            text += " NAMES A HEALTHY REGION" * self._blames_healthy(status)
        except Unavailable as error:
            text = str(error)
        if text != self._printed.get(name):
            self._printed[name] = text
            times = f"{asked_at - self._began_at:4.1f} to {time.monotonic() - self._began_at:4.1f} s"
            print(f"  {times}, at {name}: {text}\n", end="")  # One write keeps the threads' lines apart.
        return status


@pytest.mark.parametrize("name", KINDS)
def test_clients_commit_and_the_status_is_honest(operator: Operator, urls: dict[str, str], name: str) -> None:
    kind = KINDS[name]
    with contextlib.ExitStack() as stopping:
        clients = {region: Client(operator.by_name[OFFICES[region]], url) for region, url in urls.items()}
        for each in clients.values():
            stopping.callback(each.stop)
        operator.settle()
        wait_for("the first commits", lambda: all(each.has_committed_since(0) for each in clients.values()))
        time.sleep(CALM_SECONDS)

        struck = leader_region(operator)
        [other] = OFFICES.keys() - {struck}
        suspects = {struck, other} if kind.is_link else {struck}
        served = [clients[other]] if kind.strands_client else list(clients.values())
        print(f"\n{time.strftime('%T')} {name}, in {struck}")
        psutil.cpu_percent()

        # A host needs time to notice a fault, and a busy machine makes healthy hosts late. So the statuses are printed
        # all along, but must be honest only once the fault has lasted.
        with kind.strike(Target(operator.machines, struck, other)):
            began_at, statuses = time.monotonic(), Statuses(operator, suspects)
            while (now := time.monotonic()) < began_at + FAULT_SECONDS:
                statuses.are_honest()
                time.sleep(2)
            wait_for("commits during the fault", lambda: all(each.has_committed_since(now) for each in served))
            wait_for("an honest status on each host", statuses.are_honest)
            assert not json.loads(operator.by_name[HOSTS[WEST]].run("boreal status --json || true"))["ready"]
            assert not (kind.strands_client and clients[struck].has_committed_since(began_at))
            ended_at, cpu_percent = time.monotonic(), psutil.cpu_percent()

        print(f"  {ended_at - began_at:4.1f} s, healed; CPU {cpu_percent:.0f} %, load {os.getloadavg()[0]:.1f}")
        wait_for("a clean status on each host", statuses.are_clean)
        time.sleep(CALM_SECONDS)  # Detours end meanwhile, which must not interrupt the clients for long either.
        healed_at = time.monotonic()
        wait_for("commits afterwards", lambda: all(each.has_committed_since(healed_at) for each in clients.values()))

    for role, region in (("struck", struck), ("other", other)):
        print(f"{name:30} {role:6} {clients[region].figures(began_at, ended_at)}")

    acknowledged = {commit.order for client in clients.values() for commit in client.commits}
    for region, url in urls.items():
        assert acknowledged <= {order for (order,) in run(Route("", url, region), "TABLE orders")}
