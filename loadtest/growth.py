"""A cluster of a fleet grows and shrinks while its load rises eightfold and falls again. It needs root.

    python -m loadtest.growth --chart docs/internals/growth.svg

The fleet has one host in each of three regions on this machine. Each SQL process of the clients' region gets the same
CPU quota as soon as it exists. That quota stands for a core, so the ratios are projections for a host with more cores.
The hosts, the other region's member and the witness have no quota.

    a fleet that must not grow:    saturate one process
    another fleet:                 low load ─▶ eight times that ─▶ low load
    a fleet that must not shrink:  grow, and saturate four processes

Saturating clients send each statement as soon as they have the previous result. The others keep to a schedule, and
their latency includes the time by which they are late. All reconnect at an interval, like those of a pool, and then
give up the statements that are overdue. The changing load consists of range queries: a point read costs several times
as much alone as in a batch, so the CPU time of such a load says little about its size.
"""

from __future__ import annotations

import argparse
import math
import os
import signal
import statistics
import subprocess
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Any

import psycopg

from loadtest.postgresql import client
from loadtest.quotas import limited
from loadtest.regions.cluster import Member, three_regions

ROWS = 20_000
PROCESSES = 4
GROW_SECONDS, SHRINK_SECONDS = 8, 4
PHASE_SECONDS_MAX = 60
LOW_SHARE = 0.15
"""The low load, as a share of the rate that saturates one process."""
GROUPS, GROUP_CLIENTS, SATURATING_CLIENTS = 8, 4, 256
QUERIES = "range queries"
SCRIPTS = {
    QUERIES: f"\\set id random(1, {ROWS - 1000})\n"
    "SELECT count(DISTINCT md5(filler || id)) FROM account WHERE id BETWEEN :id AND :id + 400",
    "point reads": f"\\set id random(1, {ROWS})\nSELECT balance FROM account WHERE id = :id",
    "updates": f"\\set id random(1, {ROWS})\nUPDATE account SET balance = balance + 1 WHERE id = :id",
}
_SCHEMA = f"""
CREATE TABLE account (id int PRIMARY KEY, balance int, filler text);
INSERT INTO account SELECT g, 0, repeat('x', 80) FROM generate_series(1, {ROWS}) g
"""
_POLL_SECONDS = 0.05
_LONG_SECONDS = 600


@dataclass
class Run:
    """What has happened in one run. All times are Unix times in seconds.

    Attributes:
        latencies_ms: Those of the statements that have ended in each second.
        counts: The number of SQL processes at the end of each second.
        decided_at: When the host stored the record of each gateway, which follows the fleet's decision immediately.
        served_at: By the index in `decided_at`, when a client's session was first seen at the gateway.
    """

    latencies_ms: defaultdict[int, list[float]] = field(default_factory=lambda: defaultdict(list))
    counts: dict[int, int] = field(default_factory=dict)
    decided_at: list[float] = field(default_factory=list)
    served_at: dict[int, float] = field(default_factory=dict)
    process_count: int = 1

    def rate(self, seconds: range) -> float:
        """Return the statements per second."""
        return statistics.mean(len(self.latencies_ms[second]) for second in seconds)

    def p99_ms(self, seconds: range) -> float:
        """Return the 99th percentile of the latencies, or 0 if no statement has ended."""
        found = sorted(each for second in seconds for each in self.latencies_ms[second])
        return found[len(found) * 99 // 100] if found else 0.0


def _limit_processes(member: Member, quota: float, run: Run, done: threading.Event) -> None:
    """Give the member and each of its gateways the quota, and note when they come and go."""
    directory, records, processes = member.data.parent, set[Path](), set[int]()
    with ExitStack() as stack:
        while not done.wait(_POLL_SECONDS):
            gateways = {*directory.parent.glob(f"{directory.name}-1???")}
            run.decided_at += [time.time()] * len(gateways - records)
            records |= gateways
            run.process_count = run.counts[int(time.time())] = 1 + len(gateways)

            # A node writes its process ID into its lock file before it starts its parts.
            for each in (directory, *gateways):
                with suppress(FileNotFoundError):
                    process = int((each / "data" / "lock").read_text() or 0)
                    if process and process not in processes:
                        processes.add(process)
                        stack.enter_context(limited({process: quota}))


def _watch_sessions(member: Member, run: Run, done: threading.Event) -> None:
    """Note when a client's session first appears at each gateway."""
    query = "SELECT count(DISTINCT pid >> 20) FROM pg_stat_activity WHERE application_name = 'pgbench' AND query <> ''"
    with member.connect() as connection:
        while not done.wait(0.5):
            # The member and all earlier gateways have clients, so the newest has one when all processes do.
            newest = len(run.decided_at) - 1
            is_awaited = newest >= 0 and newest not in run.served_at
            if is_awaited and connection.execute(query).fetchone() == (run.process_count,):
                run.served_at[newest] = time.time()


@dataclass(frozen=True)
class _Clients:
    """Groups of `count` pgbench clients, whose logs are written next to their script."""

    member: Member
    script: Path
    count: int
    lifetime_seconds: int

    @contextmanager
    def working(self, run: Run, name: str, group_count: int, rate: float = 0.0) -> Iterator[None]:
        """Keep groups running a script, each `rate` times a second or 0 for no limit, and then record their logs.

        Raises:
            SystemExit: A statement has failed.
        """
        done = threading.Event()
        self.script.write_text(f"{SCRIPTS[name]};\n")
        with ThreadPoolExecutor(group_count) as threads:
            # The first connections end at different times, so that the groups do not reconnect together.
            firsts = [self.lifetime_seconds * (group_count + number) // group_count for number in range(group_count)]
            groups = [threads.submit(self._work, rate, seconds, done) for seconds in firsts]
            try:
                yield
            finally:
                done.set()
        for group in groups:
            group.result()

        for log in self.logs():
            for line in log.read_text().splitlines():
                _, _, latency_us, _, second, *_ = line.split()
                run.latencies_ms[int(second)].append(int(latency_us) / 1000)
            log.unlink()

    def logs(self) -> list[Path]:
        """Return the files in which the clients record their statements."""
        return [*self.script.parent.glob("log.*")]

    def _work(self, rate: float, seconds: int, done: threading.Event) -> None:
        target = self.member.target
        options = ["-n", "-M", "prepared", "-f", str(self.script), "-c", str(self.count), *target.options]
        options += ["-l", "--log-prefix", str(self.script.with_name("log")), *(["-R", str(rate)] if rate else [])]
        while not done.is_set():
            command, began = [client("pgbench"), *options, "-T", str(seconds), "postgres"], time.monotonic()
            with subprocess.Popen(command, env=target.environment, stdout=PIPE, stderr=STDOUT, text=True) as pgbench:
                while pgbench.poll() is None:
                    time.sleep(_POLL_SECONDS)
                    if done.is_set() and time.monotonic() > began + 1:  # it has installed its handler by then
                        pgbench.send_signal(signal.SIGALRM)  # which ends it like its own timer
                output = pgbench.communicate()[0]
            if pgbench.returncode or "number of failed transactions: 0 " not in output:
                raise SystemExit(f"pgbench has failed:\n{output}")
            seconds = self.lifetime_seconds


def _await_count(run: Run, count: int) -> None:
    """Wait for a number of processes, for at most `PHASE_SECONDS_MAX`. The results show how many there were."""
    deadline = time.monotonic() + PHASE_SECONDS_MAX
    while run.process_count != count and time.monotonic() < deadline:
        time.sleep(_POLL_SECONDS)


def _period(warm_up_seconds: int, seconds: int) -> range:
    """Wait for both numbers of whole seconds, and return the latter ones."""
    first = int(time.time()) + 1 + warm_up_seconds
    time.sleep(first + seconds - time.time())
    return range(first, first + seconds)


def _saturate(clients: _Clients, run: Run) -> dict[str, range]:
    """Run each script without a limit, and return the seconds that count."""
    periods = {}
    for name in SCRIPTS:
        with replace(clients, count=SATURATING_CLIENTS, lifetime_seconds=_LONG_SECONDS).working(run, name, 1):
            # pgbench runs no statement until all its clients have logged in, one after another.
            deadline = time.monotonic() + PHASE_SECONDS_MAX
            while time.monotonic() < deadline and not any(log.stat().st_size for log in clients.logs()):
                time.sleep(_POLL_SECONDS)
            periods[name] = _period(3, 10)
    return periods


def _vary_load(clients: _Clients, run: Run, low_rate: float) -> dict[str, range]:
    """Let the load rise and fall, and return the seconds that stand for each phase."""
    periods = {}
    with clients.working(run, QUERIES, 1, low_rate):
        periods["low load"] = _period(1, 10)
    with clients.working(run, QUERIES, GROUPS, low_rate):
        periods["eight times that"] = _period(2, 5)
        _await_count(run, PROCESSES)
        periods["grown"] = _period(clients.lifetime_seconds + 3, 10)
    with clients.working(run, QUERIES, 1, low_rate):
        _await_count(run, 1)
        periods["low load again"] = _period(1, 5)
    return periods


@contextmanager
def _fleet(
    run: Run, quota: float, process_count_max: int, lifetime_seconds: int, shrink_seconds: int = SHRINK_SECONDS
) -> Iterator[_Clients]:
    """Run a fleet whose cluster has the table, and record in `run` what happens to it."""
    settings: dict[str, Any] = {"grow_seconds": GROW_SECONDS, "shrink_seconds": shrink_seconds}
    inline = {"slice_ms_max": 1000}  # A forked worker would have a core of its own, but shares the quota.
    with (
        tempfile.TemporaryDirectory() as directory,
        limited({os.getpid(): None}),  # so that the clients and hosts do not wait for other work
        three_regions(inline, wan="", gateways_max=process_count_max - 1, **settings) as cluster,
        ThreadPoolExecutor(2) as threads,
    ):
        member, done = cluster.leader, threading.Event()
        with psycopg.connect(member.target.conninfo, autocommit=True) as connection:
            connection.execute(_SCHEMA)
        watchers = [
            threads.submit(_limit_processes, member, quota, run, done),
            threads.submit(_watch_sessions, member, run, done),
        ]
        try:
            yield _Clients(member, Path(directory, "script"), GROUP_CLIENTS, lifetime_seconds)
        finally:
            done.set()
        for each in watchers:
            each.result()


def measure(quota: float, lifetime_seconds: int, chart: Path | None) -> None:
    """Run all phases, print the results, and write the chart to a file unless that is None."""
    run = Run()
    with _fleet(run, quota, 1, lifetime_seconds) as clients:
        alone = _saturate(clients, run)
    with _fleet(run, quota, PROCESSES, lifetime_seconds) as clients:
        phases = _vary_load(clients, run, LOW_SHARE * run.rate(alone[QUERIES]))
    with _fleet(run, quota, PROCESSES, lifetime_seconds, _LONG_SECONDS) as clients:
        with clients.working(run, QUERIES, GROUPS):
            _await_count(run, PROCESSES)
            time.sleep(5)  # The last gateway is still starting.
        grown = _saturate(clients, run)

    def figures(seconds: range) -> str:
        count = max(run.counts.get(each, 0) for each in seconds)
        return f"{count:9} {run.rate(seconds):7.0f} {run.p99_ms(seconds):6.0f}"

    print(f"{'':16} processes   per s p99 ms")
    for label, seconds in phases.items():
        print(f"{label:16} {figures(seconds)}")
    print(f"{'saturated':16} processes   per s p99 ms processes   per s p99 ms ratio")
    for name in SCRIPTS:
        ratio = run.rate(grown[name]) / run.rate(alone[name])
        print(f"{name:16} {figures(alone[name])} {figures(grown[name])} {ratio:5.2f}")
    delays = [f"{run.served_at.get(number, math.nan) - at:.1f}" for number, at in enumerate(run.decided_at)]
    print("No statement has failed. Seconds from each decision until its gateway has a client:", *delays)
    if chart is not None:
        _draw(run, range(phases["low load"].start, phases["low load again"].stop), chart)


def _draw(run: Run, seconds: range, path: Path) -> None:
    """Chart the throughput, the latency and the number of processes, in steps of two seconds."""
    import matplotlib  # from the `load` extra
    from matplotlib.figure import Figure

    from loadtest.report.charts import STYLE

    steps = [range(second, second + 2) for second in seconds[:-1:2]]
    series = {
        "queries per second": [*map(run.rate, steps)],
        "p99 latency (ms)": [*map(run.p99_ms, steps)],
        "SQL processes": [max(run.counts.get(second, 0) for second in step) for step in steps],
    }
    with matplotlib.rc_context({**STYLE, "ytick.color": STYLE["xtick.color"]}):
        figure = Figure(figsize=(7, 4.5), layout="constrained")
        rows = figure.subplots(len(series), sharex=True)
        for axes, (label, values) in zip(rows, series.items(), strict=True):
            axes.plot([step.start - seconds.start for step in steps], values, drawstyle="steps-post")
            axes.set(ylabel=label, **({"yscale": "log"} if label.startswith("p99") else {"ylim": (0, None)}))
            axes.spines[["right", "top"]].set_visible(False)
        rows[-1].set(xlabel="seconds", yticks=range(PROCESSES + 1))
        figure.savefig(path, transparent=True, metadata={"Date": None})


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(prog="python -m loadtest.growth", description=__doc__.splitlines()[0])
    parser.add_argument("--quota", type=float, default=0.25, help="the share of a core that stands for a core")
    parser.add_argument("--lifetime-seconds", type=int, default=10, help="of each client's connection")
    parser.add_argument("--chart", type=Path, help="the SVG file to write")
    given = parser.parse_args()

    print(f"{given.quota:g} of a core for each SQL process")
    measure(given.quota, given.lifetime_seconds, given.chart)


if __name__ == "__main__":
    main()
