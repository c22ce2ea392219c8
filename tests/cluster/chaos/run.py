"""One chaos run: start a cluster, run sixteen clients while the nemesis injects faults, and check the results."""

from __future__ import annotations

import asyncio
import os
import shutil
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

import psycopg

from deploy.server.sandbox.durations import parse_wan
from tests.checker import allocations
from tests.checker.history import Outcome
from tests.checker.report import Report
from tests.cluster.chaos import clients, drawing, gaps, judgement, ranges, tpcb
from tests.cluster.chaos.consumer import Consumer
from tests.cluster.chaos.nemesis import Nemesis, faults
from tests.cluster.chaos.node import SHORTCUTS
from tests.cluster.chaos.recorder import Recorder, now_us
from tests.cluster.chaos.sessions import AsyncpgSession, PsycopgSession
from tests.local_cluster import LocalCluster, NodePlace
from tests.wan import make_regions

KEYED_CLIENTS, BANK_CLIENTS, PULSE_CLIENTS = 5, 5, 2
"""Together with the pgbench clients at two gateways, these make sixteen."""
PULSE_PAUSE_SECONDS = 0.005
LAST_SECONDS = 2.0
"""How long the clients keep running against the recovered cluster after the last fault."""
RANGE_SETTINGS = {"range_bytes_max": str(256 << 10), "range_replicas": "1", "replica_lost_seconds": "6"}
"""With one replica in each region, two storage nodes per region are enough for ranges to move."""


@dataclass(frozen=True)
class Plan:
    """The parameters of a run.

    Attributes:
        seconds: How long the nemesis injects faults.
        wan: Round-trip times, in the format of `boreal serve --wan`.
        kinds: Names of the faults to inject. Empty means all.
        regions: Number of regions.
        witness: Whether one node is a witness.
        gateways, storage_nodes: How many of each a region has. With storage nodes, the members have no tables.
        settings: Additional settings for every node.
        pause_seconds: Mean time between two transactions of a client.
        drawing_clients: Number of allocation clients (drawing.py) in addition to the sixteen.
        drawn_count_min: The faults continue until those clients have received this many sequence values.
        generation_seconds: How long one generation of lists and registers is in use.
        directory: Where to keep the files. None means a temporary directory that is kept only if the run fails.
    """

    seed: int
    seconds: float
    wan: str = ""
    kinds: tuple[str, ...] = ()
    regions: int = 3
    witness: bool = True
    gateways: int = 0
    storage_nodes: int = 0
    settings: dict[str, str] = field(default_factory=dict)
    pause_seconds: float = 0.03
    pgbench_rate: float = 15.0
    drawing_clients: int = 3
    drawn_count_min: int = 0
    generation_seconds: float = 240.0
    directory: Path | None = None


@dataclass
class Result:
    """The result of a run.

    Attributes:
        problems: The violations found. Empty if the run passed.
        gaps: The longest times without a commit, one entry per injected fault.
        text: The report.
        directory: Where the run's files are, or None if they were removed.
        drawn_count: Number of sequence values that the clients received.
        placement: How often ranges were split and moved.
        shortcuts: How many processes have used each of `SHORTCUTS`. Empty without storage nodes.
    """

    problems: list[str]
    gaps: list[gaps.Gap]
    text: str
    directory: Path | None
    drawn_count: int
    placement: ranges.Placement
    shortcuts: dict[str, int]


def run(plan: Plan, say: Callable[[str], None] = print) -> Result:
    """Execute `plan`, blocking until all checks are complete."""
    directory = plan.directory or Path(tempfile.mkdtemp(prefix="boreal-chaos-"))
    directory.mkdir(parents=True, exist_ok=True)
    result = _Run(plan, directory, say).run()
    (directory / "report.txt").write_text(result.text + "\n")
    if plan.directory is None and not result.problems:
        shutil.rmtree(directory)
        result.directory = None
    return result


class _Run:
    def __init__(self, plan: Plan, directory: Path, say: Callable[[str], None]) -> None:
        self._plan = plan
        self._directory = directory
        self._say = say
        self._kinds = [kind for kind in faults() if not plan.kinds or kind.name in plan.kinds]
        unknown = set(plan.kinds) - {kind.name for kind in self._kinds}
        if unknown:
            raise ValueError(f"there are no faults {', '.join(sorted(unknown))}")
        self._recorder = Recorder()
        self._problems: list[str] = []
        self._allocations = allocations.Allocations(self._problems.append, drawing.BATCH_ROWS)
        self._going = True
        self._striking = True
        self._load = 0.0

    def run(self) -> Result:
        """Start the cluster, run the workload with faults, stop the cluster and check the results."""
        plan = self._plan
        settings = {
            **(RANGE_SETTINGS if plan.storage_nodes else {}),
            **plan.settings,
        }
        cluster = make_regions(
            self._directory / "cluster",
            regions=plan.regions,
            gateways=plan.gateways,
            storage_nodes=plan.storage_nodes,
            witness=plan.witness,
            settings=settings,
        )
        if plan.storage_nodes:
            cluster.module = "tests.cluster.chaos.node"
        try:
            if plan.wan:
                cluster.set_wan(parse_wan(plan.wan, plan.regions))
            for node in cluster.nodes:
                cluster.start(node.name)
            for node in cluster.nodes:  # each has the full time, because its first HTTP request loads the server's code
                cluster.wait_until_ready([node.name])
            decode = self._create_schema(cluster)
            asyncio.run(self._storm(cluster))
            self._problems += judgement.converge(cluster)
            self._problems += judgement.ask_gateways(cluster, self._recorder, self._keys.newest, self._pgbench)
            asyncio.run(drawing.judge([node for node in cluster.nodes if node.runs_sql], self._allocations))
            if plan.storage_nodes:
                self._problems += ranges.verify(cluster)
            self._problems += judgement.converge(cluster)  # again: the check allocated values, which added events
            asked = judgement.position(cluster)
        finally:
            late = cluster.stop()
        self._problems += [f"{name} did not drain in time" for name in late]
        self._problems += self._uncaught(cluster)
        began = time.monotonic()
        events, different = judgement.compare_logs(cluster, asked)
        self._problems += different
        verdicts, journal = judgement.judge(self._recorder, events, decode, self._keys.generations)
        self._problems += [f"{name}: {report}" for name, report in verdicts if not report.ok]
        self._problems += self._consumer.compare(events, decode)
        self._placement = ranges.count_changes(events)
        logs = "".join(log.read_text("utf-8", "replace") for log in cluster.directory.glob("*/log"))
        self._shortcuts = {text: logs.count(text) for text in SHORTCUTS if plan.storage_nodes}
        found = gaps.measure(self._recorder.commits, self._nemesis.strikes, self._end_us)
        text = self._report(verdicts, found, len(events), judgement.unknown_fates(self._recorder, journal), began)
        if self._problems or plan.directory is not None:
            judgement.save(self._directory, self._recorder, journal, f"chaos, seed {plan.seed}")
        return Result(
            self._problems,
            found,
            text,
            self._directory,
            self._allocations.drawn_count,
            self._placement,
            self._shortcuts,
        )

    def _create_schema(self, cluster: LocalCluster) -> judgement.Decoder:
        node = next(node for node in cluster.nodes if node.runs_sql)
        with psycopg.connect(node.dsn, autocommit=True, connect_timeout=5) as connection:
            for statement in (*clients.SCHEMA, *tpcb.SCHEMA, *allocations.SCHEMA):
                connection.execute(statement)
            return judgement.Decoder.of(connection)

    async def _storm(self, cluster: LocalCluster) -> None:
        """Run the clients and the nemesis until the time is up and the cluster has recovered."""
        plan, loop = self._plan, asyncio.get_running_loop()
        gateways = [node for node in cluster.nodes if node.runs_sql]
        self._keys = clients.Keys(plan.generation_seconds, time.monotonic)
        self._pgbench = [
            tpcb.Pgbench(node, self._directory, plan.pgbench_rate, self._is_going) for node in gateways[:2]
        ]
        drawing_clients = [
            drawing.DrawingClient(
                f"d{number}",
                gateways[number % len(gateways) :] + gateways[: number % len(gateways)],
                self._allocations,
                plan.pause_seconds,
                Random(f"{plan.seed}/drawing/{number}"),
                self._is_going,
            )
            for number in range(plan.drawing_clients)
        ]
        self._nemesis = Nemesis(cluster, self._kinds, Random(f"{plan.seed}/nemesis"), self._say, lambda: self._striking)
        tasks = [loop.create_task(each.run()) for each in (*self._clients(gateways), *self._pgbench, *drawing_clients)]
        nemesis = loop.create_task(asyncio.to_thread(self._nemesis.run))
        self._consumer = Consumer(gateways)
        consumer = loop.create_task(asyncio.to_thread(self._consumer.run))
        deadline = loop.time() + plan.seconds
        try:
            while loop.time() < deadline or self._allocations.drawn_count < plan.drawn_count_min:
                ended = next((task for task in (*tasks, nemesis, consumer) if task.done()), None)
                if ended is not None:
                    ended.result()
                    raise RuntimeError("a client has ended by itself")
                await asyncio.sleep(0.2)
            self._striking = False
            await nemesis
            self._load = os.getloadavg()[0]
            before = len(self._recorder.commits)
            self._end_us = now_us()
            await asyncio.sleep(LAST_SECONDS)
            if len(self._recorder.commits) == before:
                self._problems.append(f"nothing was committed in {LAST_SECONDS:g} s after the faults")
        finally:
            self._striking = self._going = False
            try:
                await asyncio.gather(*tasks)
                await nemesis
            finally:
                self._consumer.finish()
                await consumer
        self._problems += self._nemesis.problems
        self._problems += [problem for each in self._pgbench for problem in each.problems]
        self._problems += [problem for each in drawing_clients for problem in each.problems]
        self._problems += [f"an error that no fault explains: {each}" for each in self._recorder.surprises]

    def _is_going(self) -> bool:
        return self._going

    def _clients(self, gateways: list[NodePlace]) -> list[clients.Client]:
        made: list[clients.Client] = []
        kinds: list[type[clients.Client]]
        kinds = [clients.KeyedClient] * KEYED_CLIENTS + [clients.BankClient] * BANK_CLIENTS
        kinds += [clients.PulseClient] * PULSE_CLIENTS
        for number, kind in enumerate(kinds):
            home = number % len(gateways)
            client = kind(
                f"c{number}",
                gateways[home:] + gateways[:home],
                PsycopgSession.open if kind.is_bank else AsyncpgSession.open,
                self._recorder,
                PULSE_PAUSE_SECONDS if kind is clients.PulseClient else self._plan.pause_seconds,
                Random(f"{self._plan.seed}/client/{number}"),
                self._is_going,
            )
            if isinstance(client, clients.KeyedClient):
                client.keys = self._keys
            made.append(client)
        return made

    def _uncaught(self, cluster: LocalCluster) -> list[str]:
        """Return a problem for each uncaught exception in the node logs.

        Exceptions that a node logs after it has stopped itself are ignored.
        """
        problems = []
        for log in sorted(cluster.directory.glob("*/log")):  # also of the nodes that have been replaced
            stopped = False
            for line in log.read_text("utf-8", "replace").splitlines():
                if " boreal: the node stopped" in line or " deploy.server.sandbox.faults: " in line:
                    stopped = "the node stopped" in line  # a starting node first logs its injected faults
                elif (" ERROR asyncio: " in line or "Error handling request" in line) and not stopped:
                    problems.append(f"uncaught exception in {log}: {line}")
        return problems

    def _report(
        self,
        verdicts: list[tuple[str, Report]],
        found: list[gaps.Gap],
        events: int,
        unknown: tuple[int, int],
        began: float,
    ) -> str:
        recorder, strikes = self._recorder, self._nemesis.strikes
        seconds = (self._end_us - strikes[0].began_us) / 1e6 if strikes else 0.0
        acknowledged = sum(each.acknowledged for each in self._pgbench)
        refusals = ", ".join(f"{state} × {count}" for state, count in sorted(recorder.refusals.items()))
        outcomes = recorder.outcomes
        has_ranges, during_builds = self._plan.storage_nodes > 0, sum(each.is_during_build for each in strikes)
        lines = [
            f"seed {self._plan.seed}: {len(strikes)} faults in {seconds:.0f} s, one in "
            f"{seconds / max(1, len(strikes)):.1f} s; "
            f"load average at the end {self._load:.1f} on {os.cpu_count()} processors",
            f"transactions: {outcomes[Outcome.COMMITTED]} committed ({len(recorder.commits)} of them wrote), "
            f"{outcomes[Outcome.ABORTED]} not, {outcomes[Outcome.UNKNOWN]} unknown; of {unknown[0]} unknown that "
            "wrote, "
            f"{unknown[1]} had committed",
            f"pgbench: {acknowledged} acknowledged, {sum(each.lost for each in self._pgbench)} connections lost",
            (
                f"sequences: {self._allocations.drawn_count} values drawn; {len(self._allocations.outcomes)} tables, "
                "columns and batches"
            ),
            f"refusals: {refusals or 'none'}; connections lost: {recorder.gone}",
            f"events: {events}, the same on every member" if events else "no events",
            f"change stream: {len(self._consumer.changes)} changes over {self._consumer.connections_count} connections",
            *([f"ranges: {self._placement}; {during_builds} faults began during a build"] if has_ranges else []),
            *[f"processes that {text}: {count}" for text, count in self._shortcuts.items()],
            "",
            "longest time without a commit:",
            *gaps.table(found),
            "",
            f"judged in {time.monotonic() - began:.1f} s:",
        ]
        lines += [f"  {name}: {report}" for name, report in verdicts if report.ok]
        notes = [f"  {each.fault.name} {each.victim}: {each.note}" for each in strikes if each.note]
        lines += ["", "notes:", *notes] if notes else []
        lines += ["", f"{len(self._problems)} PROBLEMS", *self._problems] if self._problems else ["", "no violation"]
        return "\n".join(lines)
