"""The faults of hosts and links. Each is a context manager, lasts for its block, and may overlap with any other.

Every fault is recorded with its *victims*, the computers that a healthy majority must do without, and its *suspects*,
which a status may name. For a link, the victims are one end and the suspects are both.
"""

from __future__ import annotations

import contextlib
import math
import socket
import threading
import time
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from itertools import product
from typing import NamedTuple

from tests.simulation.fleet.fleet import Fleet, Host
from tests.simulation.fleet.system.kernel import Computer, kernel
from tests.simulation.fleet.system.network import Link, network
from tests.simulation.fleet.trace import trace

BUSY_SECONDS = 0.02
"""The mean length of an event loop iteration in an overloaded service."""

Block = contextlib.AbstractContextManager[object]


@dataclass
class Fault:
    """A fault or a planned operation, from `began_at` until `ended_at`."""

    kind: str
    victims: Collection[Computer]
    suspects: Collection[Computer]
    began_at: float
    ended_at: float = math.inf


history: list[Fault] = []


def recent(seconds: float) -> list[Fault]:
    """Return the faults that last, or have ended within this time."""
    return [each for each in history if each.ended_at >= kernel.now - seconds]


@contextlib.contextmanager
def recorded(kind: str, victims: Collection[Computer], suspects: Collection[Computer], where: str) -> Iterator[None]:
    """Note a fault for the checks and in the trace."""
    history.append(fault := Fault(kind, victims, suspects, kernel.now))
    trace.counts[f"fault: {kind}"] += 1
    trace(f"FAULT BEGINS: {kind}, {where}")
    yield
    fault.ended_at = kernel.now
    trace(f"FAULT ENDS: {kind}, {where}")


@contextlib.contextmanager
def _added(owners: Collection[object], name: str, amount: float) -> Iterator[None]:
    for each in owners:
        setattr(each, name, getattr(each, name) + amount)
    yield
    for each in owners:
        setattr(each, name, round(getattr(each, name) - amount, 12))


@contextlib.contextmanager
def _in_background(work: Callable[[threading.Event], None]) -> Iterator[None]:
    """Run work that must return soon after its event is set."""
    thread = threading.Thread(target=work, args=[ended := threading.Event()])
    thread.start()
    yield
    ended.set()
    thread.join()


# ---- links ----------------------------------------------------------------------------------------------------------


class Path(NamedTuple):
    """The links that a fault strikes."""

    name: str
    links: list[Link]
    victims: list[Computer]
    suspects: list[Computer]

    def recorded(self, kind: str) -> Block:
        """Note a fault of these links."""
        return recorded(kind, self.victims, self.suspects, self.name)

    def one_way(self, *, is_outward: bool) -> Path:
        """Return only the links from the victims, or only those to them."""
        links = [each for each in self.links if (each.source in self.victims) == is_outward]
        return self._replace(name=f"{self.name}, {'outward' if is_outward else 'inward'}", links=links)


def _links(ones: Collection[Computer], others: Collection[Computer]) -> list[Link]:
    pairs = [pair for pair in product(ones, others) if pair[0] is not pair[1]]
    return [network.link(*way) for pair in pairs for way in (pair, pair[::-1])]


def _computers_in(*regions: str) -> list[Computer]:
    return [each for each in network.computers.values() if each.region in regions]


def between_regions(one: str, other: str) -> Path:
    """Return the links between two regions, including those of their clients. Both still reach the third."""
    hosts = [each for each in _computers_in(one) if each.name.startswith("host")]
    links = _links(_computers_in(one), _computers_in(other))
    return Path(f"between {one} and {other}", links, hosts, _computers_in(one, other))


def around_region(fleet: Fleet, region: str) -> Path:
    """Return the links between a region, with its clients, and the other regions."""
    inside = _computers_in(region)
    return Path(f"around {region}", _links(inside, _computers_in(*fleet.offices.keys() - {region})), inside, inside)


def between_hosts(one: Host, other: Host) -> Path:
    """Return the links between two hosts."""
    ends = [one.computer, other.computer]
    return Path(f"between {one} and {other}", _links(ends[:1], ends[1:]), ends[:1], ends)


def around_hosts(fleet: Fleet, hosts: Collection[Host]) -> Path:
    """Return the links between some hosts and the other hosts. Clients still reach them."""
    inside = fleet.computers(hosts)
    outside = [each for each in fleet.computers(fleet.hosts) if each not in inside]
    return Path(f"around {list(hosts)}", _links(inside, outside), inside, inside)


def around_host(host: Host) -> Path:
    """Return all links of a host, including those to clients."""
    own = [host.computer]
    return Path(f"around {host}", _links(own, network.computers.values()), own, own)


@contextlib.contextmanager
def cut(path: Path) -> Iterator[None]:
    """Drop all packets. No socket is closed."""
    with path.recorded("cut"), _added(path.links, "cut_count", 1):
        yield


@contextlib.contextmanager
def lossy(path: Path, share: float = 0.2) -> Iterator[None]:
    """Drop a share of the packets."""
    with path.recorded("loss"), _added(path.links, "loss", share):
        yield


@contextlib.contextmanager
def narrow(path: Path, bytes_per_second: float = 8000) -> Iterator[None]:
    """Limit the bandwidth of each link."""
    with path.recorded("low bandwidth"), _added(path.links, "byte_seconds", 1 / bytes_per_second):
        yield


@contextlib.contextmanager
def delayed(path: Path, *round_trips_seconds: float, step_seconds: float = 5.0) -> Iterator[None]:
    """Add to the round trips. With several amounts, the delay grows in steps."""

    def grow(ended: threading.Event) -> None:
        for place, seconds in enumerate(round_trips_seconds, 1):
            with _added(path.links, "seconds", seconds / 2):
                if ended.wait(step_seconds if place < len(round_trips_seconds) else None):
                    return

    with path.recorded("delay"), _in_background(grow):
        yield


@contextlib.contextmanager
def flapping(path: Path, down_seconds: float = 2.0, up_seconds: float = 2.0) -> Iterator[None]:
    """Cut and restore the links, over and over."""

    def flap(ended: threading.Event) -> None:
        while not ended.is_set():
            with _added(path.links, "cut_count", 1):
                ended.wait(down_seconds)
            ended.wait(up_seconds)

    with path.recorded("flapping"), _in_background(flap):
        yield


# ---- hosts ----------------------------------------------------------------------------------------------------------


def _of_host(kind: str, host: Host, *, is_victim: bool = True) -> Block:
    return recorded(kind, [host.computer] * is_victim, [host.computer], str(host))


@contextlib.contextmanager
def killed(host: Host) -> Iterator[None]:
    """Kill the service and its nodes, which resets their sockets."""
    with _of_host("killed service", host):
        host.kill()
        yield
        host.start()


@contextlib.contextmanager
def powered_off(host: Host) -> Iterator[None]:
    """Make a host silent. Its peers' sockets stay open."""
    with _of_host("power failure", host):
        host.computer.power_off()
        yield
        host.computer.power_on()
        host.start()


@contextlib.contextmanager
def frozen(host: Host) -> Iterator[None]:
    """Stop all processes of a host, whose kernel still acknowledges packets and accepts connections."""
    processes = list(host.computer.processes)
    with _of_host("frozen host", host):
        for each in processes:
            each.stop()
        yield
        for each in processes:
            each.resume()


@contextlib.contextmanager
def killed_node(host: Host) -> Iterator[None]:
    """Kill one node of a host, if it runs any."""
    with _of_host("killed node", host):
        if host.nodes:
            kernel.chance.choice(host.nodes).kill()
        yield


@contextlib.contextmanager
def frozen_node(host: Host) -> Iterator[None]:
    """Stop one node of a host, whose service keeps working."""
    nodes = [kernel.chance.choice(host.nodes)] if host.nodes else []
    with _of_host("frozen node", host):
        for each in nodes:
            each.stop()
        yield
        for each in nodes:
            each.resume()


@contextlib.contextmanager
def slow_disk(host: Host, fsync_seconds: float = 0.5) -> Iterator[None]:
    """Add to the duration of each fsync."""
    with _of_host("slow disk", host), _added([host.computer], "fsync_seconds", fsync_seconds):
        yield


@contextlib.contextmanager
def full_disk(host: Host) -> Iterator[None]:
    """Leave no room on the disk."""
    with _of_host("full disk", host), _added([host.computer], "used_bytes", host.computer.disk_bytes):
        yield


@contextlib.contextmanager
def filling_disk(host: Host, room_bytes: int = 4 << 30) -> Iterator[None]:
    """Have another program take so much of the disk that members should move away, although they can still write."""
    used_bytes = host.computer.disk_bytes - room_bytes
    with _of_host("filling disk", host, is_victim=False), _added([host.computer], "used_bytes", used_bytes):
        yield


@contextlib.contextmanager
def overloaded(host: Host, port: int, connections_per_second: float = 150.0) -> Iterator[None]:
    """Make each iteration of a host's service take long, while a scanner keeps connecting to one of its ports."""

    def knock(ended: threading.Event) -> None:
        while not ended.wait(kernel.chance.expovariate(connections_per_second)):
            with socket.socket() as connection:
                connection.settimeout(1.0)
                connection.connect_ex((host.computer.address, port))

    busy = _added([host.service], "busy_seconds", BUSY_SECONDS)
    with _of_host("overload", host, is_victim=False), busy, _in_background(knock):
        yield


@contextlib.contextmanager
def wrong_clock(host: Host, ahead_seconds: float = 3600.0) -> Iterator[None]:
    """Step the wall clock, and step it back at the end."""
    with _of_host("wrong clock", host), _added([host.computer], "clock_ahead_seconds", ahead_seconds):
        yield


@contextlib.contextmanager
def without_bucket(host: Host) -> Iterator[None]:
    """Make the bucket unreachable from a host."""
    link = network.link(host.computer, host.fleet.bucket)
    with _of_host("unreachable bucket", host, is_victim=False), _added([link], "cut_count", 1):
        yield


@contextlib.contextmanager
def without_kms(host: Host) -> Iterator[None]:
    """Make the KMS unreachable from a host."""
    with _of_host("unreachable KMS", host), _added([network.link(host.computer, host.fleet.kms)], "cut_count", 1):
        yield


def copy_slowly(seconds_max: float) -> None:
    """Take the time that a new member needs for the data of a real cluster."""
    time.sleep(seconds_max * kernel.chance.random())


@contextlib.contextmanager
def hiccups(fleet: Fleet, mean_seconds: float) -> Iterator[None]:
    """Keep stopping single processes briefly, as a loaded machine does. That is no fault, but widens races."""

    def disturb(ended: threading.Event) -> None:
        while not ended.wait(kernel.chance.expovariate(1 / mean_seconds)):
            if processes := [each for host in fleet.hosts for each in host.computer.processes]:
                (process := kernel.chance.choice(processes)).stop()
                time.sleep(min(kernel.chance.expovariate(1 / mean_seconds), 3 * mean_seconds))
                process.resume()

    with _in_background(disturb):
        yield
