"""Throughput that grows with the hosts: pgbench on more and more gateways, with as many storage nodes.

Every server process has the same CPU quota, and stands for one host. The three members stay the same. One cluster grows
from each size to the next, and the quotas apply only while pgbench runs. The gateways' caches hold a few percent of the
table, so nearly every read goes to a storage node.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import time
from collections.abc import Sequence
from contextlib import ExitStack
from typing import NamedTuple

import psycopg

from loadtest.cpu_time import cpu_time_seconds
from loadtest.postgresql import client
from loadtest.processes import PROGRESS, WARM_UP_SECONDS
from loadtest.quotas import limited
from tests.scale.cluster import Cluster, Node, cluster

SCALE = 2
SCRIPTS = {"reads": "select-only", "writes": "simple-update"}
ROLES = ("gateways", "storage nodes", "leader", "other members")

_COMMON = {"range_bytes_max": str(2 << 20), "busy_poll_us": "0"}  # polling would use up the quota
_GATEWAY = {"roles": "frontend", "cache_bytes": str(1 << 20), **_COMMON}
_TOTALS = "SELECT (SELECT sum(abalance) FROM pgbench_accounts) = (SELECT sum(delta) FROM pgbench_history)"


class Result(NamedTuple):
    """One measurement.

    Attributes:
        rate: Transactions per second, at all gateways together.
        cores: For each of `ROLES`, the share of a core that each of its processes used.
    """

    rate: float
    cores: dict[str, list[float]]


def run(sizes: Sequence[int], quota: float, clients: int, seconds: int) -> bool:
    """Print the results. Return whether the totals are right. A failed transaction raises SystemExit."""
    print(f"{quota:g} of a core for each process, {clients} clients for each gateway")
    print("by role: µs of CPU time per transaction (and how much of its quota the role's busiest process used)")
    print(f"{'':6} {'hosts':>5} {'tps':>6} {'ratio':>5}", *(f"{role:>13}" for role in ROLES))
    first: dict[str, float] = {}
    members = {f"n{number}": {"roles": "journal", **_COMMON} for number in (1, 2, 3)}
    with limited({os.getpid(): None}), cluster(members) as nodes:
        for size in sizes:
            numbers = [number for number in range(1, size + 1) if f"g{number}" not in nodes]
            nodes.add({f"s{number}": {"roles": "storage", **_COMMON} for number in numbers})
            nodes.add({f"g{number}": _GATEWAY for number in numbers})
            if not first:  # the primary keys come before the rows, so that the rows are stored by them
                command = [client("pgbench"), "-i", "-I", "dtpgv", "-s", str(SCALE), nodes["g1"].url]
                subprocess.run(command, check=True, capture_output=True)
            nodes.settled()
            for name, script in SCRIPTS.items():
                rate, cores = measure(nodes, script, quota, clients, seconds)
                costs = (f"{sum(cores[role]) / rate * 1e6:6.0f} ({max(cores[role]) / quota:4.0%})" for role in ROLES)
                print(f"{name:6} {size:5} {rate:6.0f} {rate / first.setdefault(name, rate):5.2f}", *costs, flush=True)
        with psycopg.connect(nodes["g1"].url) as connection:
            is_right = connection.execute(_TOTALS).fetchone() == (True,)
    print(f"totals {'right' if is_right else 'WRONG'}")
    return is_right


def measure(nodes: Cluster, script: str, quota: float, clients: int, seconds: int) -> Result:
    """Run one pgbench for each gateway, and measure after the warm-up. Raises SystemExit if one fails."""
    roles = {name: _role(name, node) for name, node in nodes.items()}
    options = ["-n", "-b", script, "-M", "prepared", "-c", str(clients), "-T", str(WARM_UP_SECONDS + seconds + 1)]
    command = [client("pgbench"), *options, "-P", "1", "--progress-timestamp"]

    # pgbench runs a second longer than the measurement, so that the load is steady from its start to its end.
    with ExitStack() as stack:
        stack.enter_context(limited({node.pid: quota for node in nodes.values()}))
        runs = [
            stack.enter_context(
                subprocess.Popen([*command, node.url], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            )
            for name, node in nodes.items()
            if roles[name] == "gateways"
        ]
        time.sleep(WARM_UP_SECONDS)
        began, before = time.time(), {name: cpu_time_seconds(node.pid) for name, node in nodes.items()}
        time.sleep(seconds)
        ended, after = time.time(), {name: cpu_time_seconds(node.pid) for name, node in nodes.items()}
        outputs = [each.communicate()[0] for each in runs]

    nodes.check()
    for each, output in zip(runs, outputs, strict=True):
        if each.returncode or "number of failed transactions: 0 " not in output:
            raise SystemExit(f"pgbench has failed:\n{output}")

    # Each progress line covers the second before its timestamp, and counts if the middle of that second was measured.
    rate = sum(
        statistics.mean(float(tps) for at, tps in PROGRESS.findall(output) if began < float(at) - 0.5 < ended)
        for output in outputs
    )
    used = {name: (after[name] - before[name]) / (ended - began) for name in nodes}
    return Result(rate, {role: [used[name] for name in nodes if roles[name] == role] for role in ROLES})


def _role(name: str, node: Node) -> str:
    if name.startswith("n"):
        return "leader" if node.get("/status")["leader"] else "other members"
    return "gateways" if name.startswith("g") else "storage nodes"
