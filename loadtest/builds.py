"""pgbench against two builds of Boreal: `python -m loadtest.compare --against COMMIT`.

The commit is exported to a temporary directory and compiled. It runs with this interpreter and its libraries, so only
Boreal's own code differs. The other build is the working tree, with its uncommitted changes.

Both nodes run throughout. Each round measures one and then the other, and the order alternates, so drift of the machine
hits both. After each run the node finishes its background work: that CPU time counts as the run's, and does not disturb
the other node's run.
"""

from __future__ import annotations

import argparse
import re
import statistics
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from typing import NamedTuple

from loadtest.compare import boreal_server, check_totals, pgbench, rate_of, run
from loadtest.processor import processor_seconds
from loadtest.target import Target

ROOT = Path(__file__).parent.parent
IDLE_LOOK_SECONDS = 0.6
"""Longer than the pause between two steps of a node's background work."""
IDLE_CPU_SHARE = 0.05
IDLE_WAIT_SECONDS_MAX = 60.0

_PROCESSED = re.compile(r"^number of transactions actually processed: (\d+)", re.MULTILINE)


class Run(NamedTuple):
    """One pgbench run: transactions per second, and the node's CPU time per transaction."""

    tps: float
    cpu_us: float


@dataclass(frozen=True)
class Workload:
    """The medians of one workload's rounds. Each ratio is the median of the rounds' ratios, working tree / baseline."""

    script: str
    protocol: str
    clients: int
    baseline_tps: float
    tps: float
    ratio: float
    baseline_cpu_us: float
    cpu_us: float
    cpu_ratio: float


def compare_builds(arguments: argparse.Namespace) -> list[Workload]:
    """Measure the workloads that the command line asks for, and print each as it is done."""
    workloads = []
    with (
        _checkout(arguments.against) as tree,
        _node(tree, arguments.against) as old,
        _node(ROOT, "working tree") as new,
    ):
        for target in (old, new):
            run("pgbench", target, "-i", "-q", "-s", str(arguments.scale))
            _wait_until_idle(target)
        print(f"old: {old.name}; new: {new.name}; CPU time in microseconds per transaction")
        print("script         protocol  clients   old tps   new tps  ratio   old CPU   new CPU  ratio", flush=True)
        branches_agree = True
        for script, protocol, clients in product(arguments.scripts, arguments.protocols, arguments.clients):
            each = _measure(old, new, script, protocol, clients, arguments)
            workloads.append(each)
            print(
                f"{script:14} {protocol:9} {clients:7} {each.baseline_tps:9.0f} {each.tps:9.0f} {each.ratio:6.2f} "
                f"{each.baseline_cpu_us:9.1f} {each.cpu_us:9.1f} {each.cpu_ratio:6.2f}",
                flush=True,
            )
            branches_agree = branches_agree and script != "simple-update"
            if script == "tpcb-like":
                for target in (old, new):
                    check_totals(target, branches_agree)
                    _wait_until_idle(target)
    ratios = [each.ratio for each in workloads]
    print(
        f"median ratio {statistics.median(ratios):.2f} (from {min(ratios):.2f} to {max(ratios):.2f}); "
        f"CPU time per transaction {statistics.median(each.cpu_ratio for each in workloads):.2f}"
    )
    return workloads


@contextmanager
def _checkout(commit: str) -> Iterator[Path]:
    archive = subprocess.run(
        ["git", "-C", ROOT, "archive", "--end-of-options", commit], capture_output=True, check=False
    )
    if archive.returncode:
        raise SystemExit(f"cannot check out {commit}: {archive.stderr.decode().strip()}")
    with tempfile.TemporaryDirectory(prefix="boreal-build-") as directory:
        subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
        subprocess.run([sys.executable, "-m", "compileall", "-q", "-x", "/tests/", directory], check=True)
        yield Path(directory)


@contextmanager
def _node(tree: Path, name: str) -> Iterator[Target]:
    """Run `boreal start` of a source tree, by the entry point that the tree itself names."""
    entry_point = tomllib.loads((tree / "pyproject.toml").read_text("utf-8"))["project"]["scripts"]["boreal"]
    module, _, function = entry_point.partition(":")
    code = f"import sys; sys.path.insert(0, {str(tree)!r}); import {module}; {module}.{function}()"
    with boreal_server([sys.executable, "-P", "-c", code, "start"]) as target:
        yield Target(name, target.host, target.port, target.process)


def _measure(
    old: Target, new: Target, script: str, protocol: str, clients: int, arguments: argparse.Namespace
) -> Workload:
    runs: dict[Target, list[Run]] = {old: [], new: []}
    for number in range(arguments.rounds):
        for target in (new, old) if number % 2 else (old, new):
            cpu_seconds = processor_seconds(target.process)
            output = pgbench(target, script, protocol, clients, arguments.seconds)
            _wait_until_idle(target)
            cpu_seconds = processor_seconds(target.process) - cpu_seconds
            runs[target].append(Run(rate_of(output), 1e6 * cpu_seconds / int(_PROCESSED.findall(output)[0])))

    def medians(before: list[float], after: list[float]) -> tuple[float, float, float]:
        ratios = [ours / theirs for theirs, ours in zip(before, after, strict=True)]
        return statistics.median(before), statistics.median(after), statistics.median(ratios)

    rates = medians([each.tps for each in runs[old]], [each.tps for each in runs[new]])
    costs = medians([each.cpu_us for each in runs[old]], [each.cpu_us for each in runs[new]])
    return Workload(script, protocol, clients, *rates, *costs)


def _wait_until_idle(target: Target) -> None:
    deadline = time.monotonic() + IDLE_WAIT_SECONDS_MAX
    while time.monotonic() < deadline:
        before = processor_seconds(target.process)
        time.sleep(IDLE_LOOK_SECONDS)
        if processor_seconds(target.process) - before < IDLE_CPU_SHARE * IDLE_LOOK_SECONDS:
            return
