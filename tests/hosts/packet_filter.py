"""Drops or delays the packets between hosts of `tests.hosts.machines`, with nftables on the ports of their bridge.

The hosts' kernels see what they would see on a bad network: nothing is reported to the sender, and TCP retransmits.
Many kernels lack netem, so a delayed packet is diverted to a TAP device, and a thread returns it to the bridge later.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple

from tests.hosts.machines import OPERATOR_ADDRESS, Machines, run

TAP = "delay0"
_TUNSETIFF, _IFF_TAP, _IFF_NO_PI = 0x400454CA, 0x0002, 0x1000
_FRAME_BYTES_MAX = 65_536
_IDLE_SECONDS = 0.1


class Direction(NamedTuple):
    """The packets from one address or network to another. Each is an expression of nft, such as `!= 10.0.1.0/24`."""

    source: str
    target: str


def both_ways(one: str, other: str) -> list[Direction]:
    """Return the two directions of a link."""
    return [Direction(one, other), Direction(other, one)]


@contextmanager
def _filtered(machines: Machines, directions: Sequence[Direction], action: str) -> Iterator[None]:
    """Apply an action of nft to packets as they enter the bridge. Those of the operator are exempt."""
    ports = ", ".join(f"vb-{each.name}" for each in machines.all)
    rules = "".join(f"ip saddr {each.source} ip daddr {each.target} {action}\n" for each in directions)
    table = f"""table netdev faults {{
        chain ports {{
            type filter hook ingress devices = {{ {ports} }} priority 0
            ip daddr {OPERATOR_ADDRESS} accept
            {rules}
        }}
    }}
    """
    run(*machines.inside("nft", "-f", "-"), input=table)
    try:
        yield
    finally:
        run(*machines.inside("nft", "delete table netdev faults"))


def cut(machines: Machines, directions: Sequence[Direction]) -> AbstractContextManager[None]:
    """Drop all packets."""
    return _filtered(machines, directions, "drop")


@contextmanager
def delayed(machines: Machines, directions: Sequence[Direction], one_way_seconds: float) -> Iterator[None]:
    """Delay all packets. The calling thread must be in the hosts' network namespace."""
    with open("/dev/net/tun", "r+b", buffering=0) as tap, ThreadPoolExecutor(1) as thread:
        fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", TAP.encode(), _IFF_TAP | _IFF_NO_PI))

        # The bridge must not learn that the senders are behind this port, or send it anything of its own.
        silent = "type bridge_slave learning off flood off mcast_flood off bcast_flood off"
        for change in ("txqueuelen 10000 master bridge0", silent, "up"):
            run("ip", "link", "set", TAP, *change.split())

        returning = thread.submit(_return_frames, tap.fileno(), one_way_seconds, ended := threading.Event())
        try:
            with _filtered(machines, directions, f"fwd to {TAP}"):
                yield
        finally:
            ended.set()
        returning.result()


def _return_frames(tap: int, delay_seconds: float, ended: threading.Event) -> None:
    """Write each frame back to the device after the delay, until the fault has ended and none is left."""
    frames = deque[tuple[float, bytes]]()
    while frames or not ended.is_set():
        wait_seconds = frames[0][0] - time.monotonic() if frames else _IDLE_SECONDS
        if wait_seconds <= 0:
            os.write(tap, frames.popleft()[1])
        elif select.select([tap], [], [], wait_seconds)[0]:
            frames.append((time.monotonic() + delay_seconds, os.read(tap, _FRAME_BYTES_MAX)))
