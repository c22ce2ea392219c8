"""Measures what each optimization gains, by running a workload on a node with its switch off and on one with it on.

    python -m tests.switches                       measure all switches
    python -m tests.switches row_cache row_hints   measure these switches
    python -m tests.switches --standard row_hints  run the standard benchmarks with all named switches off together
    python -m tests.switches --directory DIR       keep the loaded data in DIR and reuse it in the next run

The results replace their rows in docs/reference/optimization-gains.md; those of `--standard` are only printed. The
nodes run a commit (HEAD, unless `--commit` names another), not the working tree, on copies of one data directory.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from pathlib import Path
from random import Random
from typing import NamedTuple

from loadtest import restarts
from loadtest.applications import Side
from loadtest.builds import ROOT, checkout, start_command, wait_until_idle
from loadtest.compare import boreal_server
from loadtest.cpu_time import cpu_time_seconds
from loadtest.datasets import connect, loaded_servers
from loadtest.regions.cluster import three_regions
from loadtest.regions.measure import make_tables, steady_load
from loadtest.single_node import memory_bytes
from loadtest.target import Target
from tests.scale.bulk import SHAPES
from tests.scale.cluster import HOST, START, cluster
from tests.switches.workloads import ACCESS_RULES, DATA_SET, SHARED_NODES, STANDARD, WORKLOADS, Workload, load

PAGE = ROOT / "docs" / "reference" / "optimization-gains.md"
ROUND_SECONDS = 0.05
"""CPU time for which one node repeats the operation before the other node takes its turn."""
ROUNDS_MIN, ROUNDS_MAX = 2, 11
CLEAR_RATIO = 1.7
"""A measurement ends after `ROUNDS_MIN` rounds if no round has a smaller ratio than this."""
SAMPLE_SECONDS = 0.005

HEADER = f"""\
# What each optimization gains

`python -m tests.switches` wrote this page; do not edit it.

Each [optimization](optimizations.md) has a workload of the kind that it exists for. The workload runs alternately on a
node with the switch off and on a node with all switches on. The figures are medians of up to {ROUNDS_MAX} rounds, per
operation; a pgbench run is one operation. They are the CPU time of the node and its forked workers, unless the workload
names another measure, which is taken once. The data is {DATA_SET}.

Workloads with gateways or storage nodes run on a fixed set of nodes, without a fleet. Those with two regions run on a
fleet, but the rows of the commit b2439a34 were measured on three members without one.

A ratio says what one optimization gains on one workload, not how much faster an application becomes. An optimization
that stays below 1.5 here and gains nothing on the standard benchmarks (`--standard`) should be deleted, unless a
bytecode budget or the complexity of some statement depends on it.

| switch | workload | off | on | off / on | commit |
| --- | --- | ---: | ---: | ---: | --- |
"""


class Result(NamedTuple):
    """The medians of a workload's measure with a switch off and on, and the median of the rounds' ratios."""

    workload: Workload
    off: float
    on: float
    ratio: float

    def row(self, switch: str) -> str:
        """Format the result as a row of a Markdown table."""
        description, measure = self.workload.description, self.workload.measure
        unit = {"peak memory": "MB", "bytes that the member sends": "kB"}.get(measure, "ms")
        note = "" if measure == "CPU time" else f" ({measure})"
        off, on, ratio = (f"{each:,.{2 if each < 10 else 0}f}" for each in self[1:])
        return f"| `{switch}` | {description}{note} | {off} {unit} | {on} {unit} | {ratio} |"


@contextmanager
def node(tree: Path, data: Path, off: Sequence[str], processes: int = 1) -> Iterator[Side]:
    """Run the source tree `tree` on a copy of the data directory, with the switches `off` disabled."""
    with tempfile.TemporaryDirectory(prefix="boreal-switches-") as copy:
        subprocess.run(["cp", "-a", "--sparse=always", f"{data}/.", copy], check=True)
        Path(copy, "hba.conf").write_text(ACCESS_RULES)
        settings = {
            "BOREAL_OPTIMIZATIONS_OFF": ",".join(off),
            "BOREAL_HBA_FILE": f"{copy}/hba.conf",
            "BOREAL_PG_SOCKET_DIRECTORY": tempfile.gettempdir(),
        }
        if processes > 1:  # an older commit does not know the setting
            settings["BOREAL_PROCESSES"] = str(processes)
        with boreal_server(start_command(tree), settings, Path(copy)) as target:
            side = Side(target)
            with side.sessions[True], side.sessions[False]:
                yield side


@contextmanager
def gateway(tree: Path, off: Sequence[str]) -> Iterator[Side]:
    """Run the source tree `tree` as a member, two storage nodes and a gateway, with the switches `off` disabled."""
    roles = SHAPES["separate roles"]
    settings = {name: {"roles": each, "optimizations_off": ",".join(off)} for name, each in roles.items()}
    has_fixture = (tree / "tests/member.py").exists()  # in earlier commits, `boreal start` accepts a member's settings
    with cluster(settings, ["env", "-C", str(tree), *START] if has_fixture else start_command(tree)) as nodes:
        side = Side(Target("Boreal", HOST, nodes["g1"].port, nodes["g1"].pid))
        side.processes = [each.pid for each in nodes.values()]
        with side.sessions[True], side.sessions[False]:
            yield side


def cpu_time_ms(side: Side, workload: Workload, chance: Random) -> float:
    """Repeat the operation for about `ROUND_SECONDS` of CPU time, and return the mean CPU time of one."""
    before, count, used = sum(map(cpu_time_seconds, side.processes)), 0, 0.0
    while used < ROUND_SECONDS:
        for _ in range(more := count // 2 + 1):  # reading the CPU time takes longer than a short statement
            workload.operation(side, chance)
        count += more
        used = sum(map(cpu_time_seconds, side.processes)) - before
    return used * 1000 / count


def _highest(sample: Callable[[], float], side: Side, workload: Workload, chance: Random) -> float:
    """Run the operation once, and return the highest value that `sample` had in the meantime."""
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(workload.operation, side, chance)
        highest = sample()
        while not running.done():
            time.sleep(SAMPLE_SECONDS)
            highest = max(highest, sample())
        running.result()
    return highest


def peak_memory_mb(side: Side, workload: Workload, chance: Random) -> float:
    """Return the highest resident memory, without mapped files, of the node or a worker during the operation."""
    process = side.target.process

    def largest() -> float:
        sizes = [memory_bytes(process, "RssAnon")]
        for worker in Path(f"/proc/{process}/task/{process}/children").read_text().split():
            with suppress(OSError, RuntimeError):  # the worker has just exited
                sizes.append(memory_bytes(int(worker), "RssAnon"))
        return max(sizes) / 1e6

    return _highest(largest, side, workload, chance)


def longest_wait_ms(side: Side, workload: Workload, chance: Random) -> float:
    """Return the highest latency of `SELECT 1` in another session while the operation runs."""
    with connect(side.target) as other:

        def latency() -> float:
            began = time.perf_counter()
            other.execute("SELECT 1")
            return (time.perf_counter() - began) * 1000

        return _highest(latency, side, workload, chance)


MEASURES = {"CPU time": cpu_time_ms, "peak memory": peak_memory_mb, "longest wait of another session": longest_wait_ms}


def member_output_kb(workload: Workload, gateways_count: int, storage_count: int, off: str) -> float:
    """Run the operation once at a gateway of a new cluster, and return how much its only member has sent."""
    roles = {"n1": "journal"} | {f"s{number}": "storage" for number in range(storage_count)}
    roles |= {f"g{number}": "frontend" for number in range(gateways_count)}
    settings = {"optimizations_off": off, "range_replicas": "1", "busy_poll_us": "0"}
    with cluster({name: {"roles": each, **settings} for name, each in roles.items()}) as nodes:
        nodes.settled()
        side, before = Side(Target("Boreal", HOST, nodes["g0"].port)), nodes.sent_bytes("n1")
        with side.sessions[True], side.sessions[False]:
            workload.operation(side, Random(0))
        return (nodes.sent_bytes("n1") - before) / 1000


def leader_latency_ms(workload: Workload, off: str) -> float:
    """Return the mean latency of the operation at the leader of a new cluster, while the other region writes."""
    with three_regions({"optimizations_off": off.split()}) as regions:
        make_tables(regions)
        side, count = Side(regions.leader.target), 1000
        with side.sessions[True], side.sessions[False], steady_load(regions.other.target, 200, 8):
            time.sleep(1)
            began = time.perf_counter()
            for number in range(count):
                workload.operation(side, Random(number))
            return (time.perf_counter() - began) * 1000 / count


def compare_clusters(name: str, workload: Workload, size: tuple[int, int]) -> Result:
    """Run a workload on a cluster with one switch off, and on one with all switches on."""
    off, on = (member_output_kb(workload, *size, each) for each in (name, ""))
    return Result(workload, off, on, off / on)


def compare(workload: Workload, off: Side, on: Side) -> Result:
    """Run a workload alternately on both nodes."""
    measure = MEASURES[workload.measure]
    for side in (off, on):
        side.sessions[False].execute("RESET search_path")
        for session in side.sessions.values():  # the other switches concern the row engine
            session.execute("SELECT set_config(name, 'off', false) FROM pg_settings WHERE name = 'boreal.analytics'")
        for statement in filter(None, workload.setup.split(";")):
            side.sessions[False].execute(statement.encode())
    for side in (off, on) if workload.setup else ():
        wait_until_idle(side.target)  # the background work after a load would count against the second node
    if workload.measure != "CPU time":  # a repeated run would reuse the memory of the first
        slow, fast = measure(off, workload, Random(0)), measure(on, workload, Random(0))
        return Result(workload, slow, fast, slow / fast)
    rounds: list[tuple[float, float]] = []
    for number in range(ROUNDS_MAX + 1):
        found = {side: measure(side, workload, Random(number)) for side in ((off, on) if number % 2 else (on, off))}
        if number:  # the first round fills the caches
            rounds.append((found[off], found[on]))
        if len(rounds) >= ROUNDS_MIN and all(slow > CLEAR_RATIO * fast for slow, fast in rounds):
            break
    medians = [statistics.median(each) for each in zip(*rounds, strict=True)]
    return Result(workload, medians[0], medians[1], statistics.median(slow / fast for slow, fast in rounds))


def groups(names: Sequence[str]) -> list[list[str]]:
    """Divide switches into groups that can be off on one node."""
    shared = [[name for name in group.split() if name in names] for group in SHARED_NODES]
    return [*filter(None, shared), *[[name] for name in names if not any(name in group for group in shared)]]


def record(row: str) -> None:
    """Print the row of one switch, replace it in the page, and remove those of switches that no longer exist."""
    print(row, flush=True)
    lines = PAGE.read_text("utf-8").splitlines() if PAGE.exists() else []
    rows = {line.split("`")[1]: line for line in [*lines, row] if line.startswith("| `")}
    PAGE.write_text(HEADER + "".join(f"{rows[name]}\n" for name in WORKLOADS if name in rows), "utf-8")


def _measure_alone(name: str) -> Result | None:
    """Measure a switch that needs servers of its own. Return None for one that can use the shared data set."""
    workload = WORKLOADS[name]
    if workload.cluster is not None:
        return compare_clusters(name, workload, workload.cluster)
    if name == "plan_warm_up":
        slow, fast = (1000 * each.first for each in restarts.compare([restarts.WITHOUT_WARM_UP, boreal_server]))
    elif workload.measure == "latency":
        slow, fast = (leader_latency_ms(workload, each) for each in (name, ""))
    else:
        return None
    return Result(workload, slow, fast, slow / fast)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.switches", description="what each optimization gains")
    parser.add_argument("names", nargs="*", metavar="NAME", help="switches to measure (default: all)")
    parser.add_argument("--standard", action="store_true", help="run the standard benchmarks with these switches off")
    parser.add_argument("--commit", default="HEAD", help="the commit that the nodes run")
    parser.add_argument("--directory", type=Path, help="keep the loaded data here and reuse it in the next run")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.names if name not in WORKLOADS]:
        parser.error(f"unknown switch {unknown[0]!r}; use any of {', '.join(WORKLOADS)}")
    if arguments.standard and not arguments.names:
        parser.error("--standard needs the names of the switches to turn off")
    return arguments


def main() -> None:
    """Run the benchmark from the command line."""
    arguments = _arguments()
    with ExitStack() as stack:
        tree = stack.enter_context(checkout(arguments.commit))
        describe = ["git", "-C", str(ROOT), "rev-parse", "--short", arguments.commit]
        commit = subprocess.run(describe, capture_output=True, text=True, check=True).stdout.strip()

        names = arguments.names or [*WORKLOADS]
        for name in [] if arguments.standard else [*names]:
            if (result := _measure_alone(name)) is not None:
                names.remove(name)
                record(f"{result.row(name)} {commit} |")
        if not names:
            return

        # The other switches share one data set, which is loaded once.
        directory = arguments.directory or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="boreal-")))
        data = directory / "boreal"
        with loaded_servers(DATA_SET, load, directory, boreal_alone=True) as (loader,):
            wait_until_idle(loader)

        # Each group of switches is off on one node, which is compared with a node that has them all on. That node is
        # kept for later groups with the same number of processes.
        all_on = cache(lambda processes: stack.enter_context(node(tree, data, (), processes)))
        for group in [arguments.names] if arguments.standard else groups(names):
            processes = max(WORKLOADS[name].processes for name in group)
            on = all_on(processes)
            with node(tree, data, group, processes) as off:
                if arguments.standard:
                    for workload in STANDARD:
                        print(compare(workload, off, on).row(",".join(group)), flush=True)
                    continue
                for name in group:
                    if (workload := WORKLOADS[name]).needs_gateway:
                        with gateway(tree, group) as gateway_off, gateway(tree, ()) as gateway_on:
                            result = compare(workload, gateway_off, gateway_on)
                    else:
                        result = compare(workload, off, on)
                    record(f"{result.row(name)} {commit} |")


if __name__ == "__main__":
    main()
