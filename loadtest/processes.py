"""Throughput of one node with more and more `processes`, each process with the same CPU quota, which stands for a core.

All clients use the same port. `cached reads` and `computation` use 1,000 rows, and the built-in scripts a million.
With `--idle-main`, only the secondary processes get clients, so `main` is the work that no further core can take.
`--idle-main --processes 2 5` thus compares four secondary processes with one.
"""

from __future__ import annotations

import argparse
import os
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import psutil
import psycopg

from loadtest.builds import wait_until_idle
from loadtest.cpu_time import cpu_time_seconds
from loadtest.node_process import START, NodeProcess
from loadtest.postgresql import client
from loadtest.quotas import limited
from loadtest.target import Target

SCALE = 10
HOST = "127.0.0.1"
WARM_UP_SECONDS = 6
PROGRESS = re.compile(r"progress: ([\d.]+) s, ([\d.]+) tps")
_NODE_SHIFT = 20  # The bits of a session's process ID above these are 1 in a single node's main process.
_READ = "\\set aid random(1, {})\nSELECT abalance FROM pgbench_accounts WHERE aid = :aid;"
_GROUP = (
    "\\set aid random(1, 1000)\nSELECT count(DISTINCT md5(g::text || filler)) "
    "FROM pgbench_accounts, generate_series(1, 500) g WHERE aid = :aid;"
)
SCRIPTS = {
    "cached reads": _READ.format(1000),
    "select-only": "",
    "computation": _GROUP,
    "simple-update": "",
    "tpcb-like": "",
}
"""The text of each pgbench script, or "" for a built-in one."""


def run(
    counts: Sequence[int], quota: float, clients: int, seconds: int, scripts: Sequence[str], *, is_main_idle: bool
) -> None:
    """Print the results. A failed transaction raises SystemExit."""
    print(f"{quota:g} of a core for each process, {clients} clients in all; µs of CPU time per transaction")
    print(f"{'processes':>21} {'tps':>6} {'ratio':>5} {'main':>6} {'others':>6}  MiB of each process (PSS)")
    first: dict[str, float] = {}
    with limited({os.getpid(): None}), tempfile.TemporaryDirectory(prefix="boreal-scale-") as temporary:
        for count in counts:
            # Polling would use up the quota.
            settings = {"BOREAL_PROCESSES": str(count), "BOREAL_BUSY_POLL_US": "0"}
            node = NodeProcess(Path(temporary, "data"), settings, Path(temporary, "log"), ["setsid", *START])
            with ExitStack() as stack:
                node.start()
                stack.callback(node.stop)
                if not first:
                    command = [client("pgbench"), "-i", "-I", "dtpgv", "-s", str(SCALE), _url(node)]
                    subprocess.run(command, check=True, capture_output=True)
                if is_main_idle:
                    _occupy_main(node, clients, stack)
                for name in scripts:
                    wait_until_idle(Target("Boreal", HOST, node.port, process=node.pid))
                    (file := Path(temporary, "script")).write_text(text := SCRIPTS[name])
                    script = ["-f", str(file)] if text else ["-b", name]
                    rate, main_us, others_us = measure(node, script, quota, clients, seconds)
                    ratio = rate / first.setdefault(name, rate)
                    sizes = [
                        psutil.Process(each).memory_full_info().pss >> 20 for each in (node.pid, *_secondaries(node))
                    ]
                    figures = f"{rate:6.0f} {ratio:5.2f} {main_us:6.1f} {others_us:6.0f} "
                    print(f"{name:13} {count:7} {figures}", *sizes, flush=True)


def _occupy_main(node: NodeProcess, count: int, stack: ExitStack) -> None:
    """Give the main process more than `count` idle sessions, so that it passes on that many new ones."""
    with ExitStack() as others:
        while count >= 0:
            connection = psycopg.connect(_url(node))
            is_main = connection.info.backend_pid >> _NODE_SHIFT == 1
            (stack if is_main else others).callback(connection.close)
            count -= is_main


def _secondaries(node: NodeProcess) -> list[int]:
    children = psutil.Process(node.pid).children()
    return [each.pid for each in children if "secondary_process" in " ".join(each.cmdline())]


def measure(
    node: NodeProcess, script: Sequence[str], quota: float, clients: int, seconds: int
) -> tuple[float, float, float]:
    """Return (transactions per second, µs of CPU time for each in the main process, the same in all others)."""
    secondaries = _secondaries(node)
    options = ["-n", *script, "-M", "prepared", "-c", str(clients), "-T", str(WARM_UP_SECONDS + seconds + 1)]
    command = [client("pgbench"), *options, "-P", "1", "--progress-timestamp", _url(node)]

    def sample() -> tuple[float, float, float]:
        others = sum(map(cpu_time_seconds, secondaries))
        return time.time(), cpu_time_seconds(node.pid) - others, others

    with (
        limited(dict.fromkeys([node.pid, *secondaries], quota)),
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as pgbench,
    ):
        time.sleep(WARM_UP_SECONDS)
        before = sample()
        time.sleep(seconds)
        after = sample()
        output = pgbench.communicate()[0]
    if pgbench.returncode or "number of failed transactions: 0 " not in output:
        raise SystemExit(f"pgbench has failed:\n{output}")
    rate = statistics.mean(float(tps) for at, tps in PROGRESS.findall(output) if before[0] < float(at) - 0.5 < after[0])
    elapsed, main, others = (end - start for start, end in zip(before, after, strict=True))
    return rate, main / elapsed / rate * 1e6, others / elapsed / rate * 1e6


def _url(node: NodeProcess) -> str:
    return f"postgresql://postgres@{HOST}:{node.port}/postgres"


def main() -> None:
    """Run the benchmark from the command line. It needs root."""
    parser = argparse.ArgumentParser(prog="python -m loadtest.processes", description=__doc__.splitlines()[0])
    parser.add_argument("--processes", type=int, nargs="+", default=[1, 2, 4], help="in ascending order")
    parser.add_argument("--quota", type=float, default=0.125, help="the share of a core that stands for a core")
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument("--seconds", type=int, default=10, help="duration of each measurement")
    parser.add_argument("--scripts", nargs="+", choices=SCRIPTS, default=[*SCRIPTS])
    parser.add_argument("--idle-main", action="store_true", help="give all clients to the secondary processes")
    given = parser.parse_args()
    run(given.processes, given.quota, given.clients, given.seconds, given.scripts, is_main_idle=given.idle_main)


if __name__ == "__main__":
    main()
