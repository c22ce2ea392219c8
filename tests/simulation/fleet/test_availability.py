"""Both endpoints of a multi-region cluster keep committing through each fault of each host and region.

Method: a fleet with delay has two hosts in each endpoint's region, and one for the witness. Clients write through every
host while the faults strike in turn. Each fault lasts until all hosts that it spares commit again, and until a struck
voter has lost its vote. The history is then checked, also against the journal of every full member.

The test bounds the longest time without a commit at each endpoint, which counts the clients of the region's spared
hosts. If there is none, it counts those that the witness's host proxies. The trace has the figures.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from functools import partial
from itertools import pairwise
from random import Random

import psycopg
import pytest

from journal.log.event_log import EventLog
from journal.runtime.host import real_environment
from tests.checker.anomalies import check
from tests.checker.chain import decode_events
from tests.checker.proof import prove
from tests.cluster.chaos.clients import SCHEMA, KeyedClient, Keys, PulseClient
from tests.cluster.chaos.judgement import Decoder, read_all
from tests.cluster.chaos.recorder import Recorder, now_us
from tests.cluster.chaos.sessions import Gone, PsycopgSession
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST
from tests.local_cluster import NodePlace
from tests.simulation.fleet import faults
from tests.simulation.fleet.fleet import WAN_SECONDS
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.scenarios import Fleet
from tests.simulation.fleet.trace import trace

pytestmark = [pytest.mark.release, pytest.mark.timeout(1800)]

HOSTS = {EAST: (0, 1), OHIO: (2, 3)}
WITNESS = 4
FAULT_SECONDS_MIN = 3.0
GAP_SECONDS_MAX = 10.0


@contextlib.contextmanager
def killed(fleet: Fleet, hosts: Sequence[int]) -> Iterator[None]:
    fleet.power_off(*hosts)
    yield
    fleet.start(*hosts)


@contextlib.contextmanager
def restarted(fleet: Fleet, hosts: Sequence[int]) -> Iterator[None]:
    fleet.stop(*hosts)
    yield
    fleet.start(*hosts)


@contextlib.contextmanager
def frozen(fleet: Fleet, hosts: Sequence[int]) -> Iterator[None]:
    with contextlib.ExitStack() as thawing:
        for each in hosts:
            thawing.enter_context(fleet.frozen(each))
        yield


def partitioned(
    fleet: Fleet, hosts: Sequence[int], *, is_outward: bool | None = None
) -> AbstractContextManager[object]:
    path = faults.around_hosts(fleet.simulated, [fleet.host(each) for each in hosts])
    return faults.cut(path if is_outward is None else path.one_way(is_outward=is_outward))


@contextlib.contextmanager
def clock_stepped(fleet: Fleet, hosts: Sequence[int]) -> Iterator[None]:
    with contextlib.ExitStack() as healing:
        for step_seconds in (-20, 40):
            for each in hosts:
                healing.enter_context(faults.wrong_clock(fleet.host(each), step_seconds))
            time.sleep(FAULT_SECONDS_MIN / 2)
        yield


FAULTS: dict[str, Callable[[Fleet, Sequence[int]], AbstractContextManager[object]]] = {
    "kill": killed,
    "freeze": frozen,
    "partition": partitioned,
    "outbound": partial(partitioned, is_outward=True),
    "inbound": partial(partitioned, is_outward=False),
    "clock": clock_stepped,
    "restart": restarted,
}


class Workload:
    """The clients of a new pair of clusters. Each keeps to one *route*: an endpoint and a host."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.recorder, self.keys = fleet, Recorder(), Keys(math.inf, time.monotonic)
        self.clusters = dict(zip(HOSTS, fleet.pair(), strict=True))
        self.routes = [(region, host) for region, hosts in HOSTS.items() for host in (*hosts, WITNESS)]
        self._signers = {region: fleet.client(region) for region in HOSTS}
        self._services = dict(fleet.services)  # clients also try a host that is frozen
        fleet.settle()
        fleet.run(0, self.clusters[EAST], ";".join(SCHEMA))

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        done, clients = threading.Event(), []
        for route in self.routes:
            place, connect = NodePlace(str(route), route[0], False, 0, 0, 0), partial(self._open, *route)
            for kind, pause_seconds in ((PulseClient, 0.5), (KeyedClient, 1.0))[: 1 if route[1] == WITNESS else 2]:
                name = f"{kind.__name__} {route}"
                client = kind(
                    name, [place], connect, self.recorder, pause_seconds, Random(name), lambda: not done.is_set()
                )
                client.keys = self.keys
                clients.append(client)

        async def run() -> None:
            await asyncio.gather(*[each.run() for each in clients])

        with ThreadPoolExecutor(1) as thread:
            self._running = thread.submit(asyncio.run, run())
            try:
                self.wait_for_commits(self.routes)
                yield
            finally:
                done.set()
            self._running.result()

    async def _open(self, region: str, host: int, _: NodePlace) -> PsycopgSession:
        self._services |= self.fleet.services
        addresses, endpoint = self._services[host].addresses, self.clusters[region]["endpoint"]
        try:
            connection = await psycopg.AsyncConnection.connect(
                f"host={endpoint} hostaddr={addresses.pg_address} port={addresses.pg_port} user=admin dbname=postgres",
                password=self._signers[region].generate_db_connect_admin_auth_token(endpoint),
                sslmode="require",
                options=r"-c default_transaction_isolation=read\ committed",  # a token changes the default
                connect_timeout=10,
                autocommit=True,
            )
        except psycopg.OperationalError as error:
            raise Gone(str(error)) from error
        return PsycopgSession(connection)

    def commit_times_us(self, routes: Sequence[tuple[str, int]]) -> list[int]:
        names = set(map(str, routes))
        return [time_us for time_us, name in self.recorder.commits if name in names]

    def wait_for_commits(self, routes: Sequence[tuple[str, int]]) -> None:
        began_us = now_us()
        while any(max(self.commit_times_us([each]), default=0) <= began_us for each in routes):
            assert not self._running.done(), self._running.result()
            time.sleep(0.2)

    def gap_seconds(self, routes: Sequence[tuple[str, int]], began_us: int, ended_us: int) -> float:
        gaps = pairwise(self.commit_times_us(routes))
        return max(after - before for before, after in gaps if after > began_us and before < ended_us) / 1e6

    def strike(self, fault: str, victim: str, hosts: Sequence[int]) -> None:
        fleet, began_us = self.fleet, now_us()
        spared = [route for route in self.routes if route[1] not in hosts or fault == "clock"]
        own = {region: [(region, each) for each in HOSTS[region] if (region, each) in spared] for region in HOSTS}
        with FAULTS[fault](fleet, hosts):
            time.sleep(FAULT_SECONDS_MIN)
            self.wait_for_commits(spared)
            for region, routes in own.items():
                if len(routes) == 1:
                    fleet.wait_for_voter(self.clusters[region], routes[0][1])
            healed_us = now_us()
        fleet.settle()
        self.wait_for_commits(self.routes)
        line = f"{fault:<10} {victim:<18}"
        for region in HOSTS:
            gap = partial(self.gap_seconds, own[region] or [(region, WITNESS)])
            line += f" {region} {gap(began_us, healed_us):5.2f} s, on return {gap(healed_us, now_us()):5.2f} s"
            line += " " * 10 if own[region] else " (proxied)"
            assert gap(began_us, now_us()) <= GAP_SECONDS_MAX, line
        trace(line)

    def verify(self) -> None:
        fleet, recorder = self.fleet, self.recorder
        for region, cluster in self.clusters.items():
            with fleet.connect(HOSTS[region][0], cluster) as connection:
                read_all(connection, region, recorder, self.keys.newest)
                decode = Decoder.of(connection)
        assert not recorder.surprises
        assert (report := check(recorder.keyed)).ok, str(report)
        trace(f"{report} {dict(recorder.refusals)}")
        fleet.sleep()
        for region, cluster in self.clusters.items():
            for host in HOSTS[region]:
                events = fleet.data(host) / "clusters" / cluster["identifier"] / "data/journal/events"
                with contextlib.closing(EventLog(real_environment().disk, str(events))) as log:
                    assert (report := prove(recorder.keyed, decode_events(log.read(1), decode))).ok, str(report)


@pytest.mark.parametrize("fault", FAULTS)
@simulated
def test_each_host_and_region_in_turn(fault: str) -> None:
    regions = EAST, EAST, OHIO, OHIO, WEST
    with Fleet(*regions, wan_seconds=WAN_SECONDS, profile="postgres", idle_seconds=10) as fleet:
        workload = Workload(fleet)
        with workload.running():
            for region, hosts in HOSTS.items():
                voter = fleet.voter_of(workload.clusters[region])
                workload.strike(fault, f"{region} standby", [each for each in hosts if each != voter])
                workload.strike(fault, f"{region} voter", [voter])
            workload.strike(fault, f"{WEST} witness", [WITNESS])
            for region, hosts in HOSTS.items() if fault != "restart" else ():
                workload.strike(fault, region, hosts)
        workload.verify()
