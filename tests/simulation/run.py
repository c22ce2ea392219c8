"""The execution of one seed, from cluster start to result.

    cluster starts ─▶ clients run under faults ─▶ all faults are healed ─▶ the cluster must commit again and converge
                                                                             └▶ checks of the logs and the history

`run_seed` is deterministic: for a given seed and plan, it returns the same trace on every machine.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from unittest.mock import patch
from zlib import crc32

from pysyncobj.node import Node

from journal.adjudication import generations
from journal.runtime.lifecycle import Lifetime
from tests.checker.history import Transaction
from tests.simulation.changes import ChangeConsumer
from tests.simulation.checks import check_history, check_logs
from tests.simulation.cluster import GEOGRAPHIES, Cluster, SimulatedNode
from tests.simulation.history import History
from tests.simulation.lists import LIST_SCHEMA, ListClient
from tests.simulation.lock_checks import LockChecks
from tests.simulation.loop import Process, SimulatedLoop, current_process
from tests.simulation.members import require_removed_to_stop
from tests.simulation.nemesis import Nemesis
from tests.simulation.raftcheck import RaftObserver
from tests.simulation.range_faults import RangeFaults
from tests.simulation.real_disk import scratch_directory
from tests.simulation.scale_out import ScaleOut
from tests.simulation.shape import draw
from tests.simulation.sql import Ledger, SqlClient
from tests.simulation.sql_nodes import SqlNodes, virtual_slices
from tests.simulation.workload import Client

LIVENESS_SECONDS = 6.0
"""Time limit after the faults end for a new transaction to commit."""

OPERATOR_SECONDS = 15.0
"""Time limit after the faults end for a membership change to finish."""

AGREEMENT_SECONDS = 10.0
"""Time limit after the last transaction for all nodes to have the same events."""

REPAIR_SECONDS = 20.0
"""Time limit for each step of the recovery of a cluster with storage nodes. A dead channel is noticed after 5 s."""


@dataclass(frozen=True)
class Plan:
    """The workload and fault settings of a run.

    Attributes:
        seconds: Virtual time during which faults are injected.
        nodes_count: The number of voters, or 0 to derive it from the seed.
        clients: The number of clients per node.
        pause_seconds: A client's mean time between transactions.
        fault_pause_seconds: Mean time between faults, or 0 for no faults.
        faults: Names of the faults to choose from. If empty, any fault may be chosen.
        sql: Whether clients send SQL to the members instead of proposing directly.
        draw_count_max: Maximum number of sequence values that one nextval() query fetches.
        value_bytes: The size of one value in each large transaction, or 0 to size it like the other values.
        region: The region of all nodes. If empty, the seed decides whether the nodes have regions, and so share locks.
        has_regions: Whether the members are in three regions with every seed.
        varies_limits: Whether the seed picks how much of a backlog is sent at a time, when logs are compacted, and how
            soon a rejected node tries again.
        records_removals: If False, configurations list no removed names, like those that release 0.2.0 writes.
        scale_out: Whether the members have no tables, and clients send SQL to stateless gateways.
        scenario: With `scale_out`, what to do instead of injecting faults. It gets a client of its own.
    """

    seconds: float = 4.0
    nodes_count: int = 0
    clients: int = 2
    pause_seconds: float = 0.03
    fault_pause_seconds: float = 0.4
    faults: tuple[str, ...] = ()
    sql: bool = False
    draw_count_max: int = 90
    value_bytes: int = 0
    region: str = ""
    has_regions: bool = False
    varies_limits: bool = False
    records_removals: bool = True
    scale_out: bool = False
    scenario: Callable[[ScaleOut, SqlClient], Awaitable[None]] | None = None


SQL = Plan(seconds=2.0, nodes_count=3, clients=1, pause_seconds=0.03, fault_pause_seconds=0.4, sql=True)
ONE_REGION = replace(SQL, clients=2, region="north")
MEMBERSHIP = Plan(
    seconds=12.0,
    clients=1,
    pause_seconds=0.15,
    fault_pause_seconds=0.2,
    faults=(*("replace",) * 12, "grow", "crash", "pause", "isolate", "cut", "slow_link", "slow_disk", "transfer"),
    varies_limits=True,
)
"""A plan in which a replacement begins soon after the last has ended, among faults that leave time to finish it."""
REUSED_NAMES = Plan(
    fault_pause_seconds=0.15,
    pause_seconds=0.01,
    nodes_count=3,
    faults=("reuse_name", "crash", "slow_disk", "cut"),
    records_removals=False,
)
SCALE_OUT = Plan(seconds=6.0, nodes_count=3, clients=2, pause_seconds=0.09, fault_pause_seconds=0.5, scale_out=True)


@dataclass
class Result:
    """The result of running one seed.

    Attributes:
        figures: Totals of the work done, such as commits and terms.
        counts: How often each fault and each consequence occurred.
    """

    seed: int
    problems: list[str]
    trace: list[str]
    history: History
    steps: int = 0
    seconds: float = 0.0
    figures: dict[str, int] = field(default_factory=dict)
    counts: Counter[str] = field(default_factory=Counter)


class _Trace:
    """A trace of (time, node, description) entries, which are formatted only on demand."""

    def __init__(self, loop: SimulatedLoop) -> None:
        self._loop = loop
        self.events: list[tuple[float, str, str]] = []

    def __call__(self, node: str, what: str) -> None:
        self.events.append((self._loop.time(), node, what))

    def lines(self) -> list[str]:
        return [f"{time:11.6f} {node:6} {what}" for time, node, what in self.events]


@contextmanager
def _handled_errors_noted() -> Iterator[None]:
    """Show the loop the errors that stop a node or are only logged, in case an assertion has caused one."""
    fail = Lifetime.fail

    def note(error: BaseException | None) -> None:
        loop = asyncio._get_running_loop()
        if isinstance(loop, SimulatedLoop):
            loop.note_error(error, current_process())

    def noting_fail(self: Lifetime, error: BaseException) -> None:
        note(error)
        fail(self, error)

    def noting_log(self: logging.Logger, *arguments: object, exc_info: object = None, **options: object) -> None:
        note(exc_info if isinstance(exc_info, BaseException) else sys.exception())

    with patch.object(Lifetime, "fail", noting_fail), patch.object(logging.Logger, "error", noting_log):
        yield


@contextmanager
def deterministic_world() -> Iterator[None]:
    """Make pysyncobj deterministic and disable logging, which the trace replaces.

    pysyncobj keeps nodes in sets, whose order depends on hashes that Python salts per process. This installs a fixed
    hash function. The adjudicator's generations become so small that every run seals and drops many.
    """
    original = Node.__hash__
    Node.__hash__ = lambda self: crc32(str(self.id).encode())  # type: ignore[method-assign]
    level = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        with patch.multiple(generations, GENERATION_RECORDS=5, GENERATION_KEYS=30), _handled_errors_noted():
            yield
    finally:
        logging.disable(level)
        Node.__hash__ = original  # type: ignore[method-assign]


def run_seed(seed: int, plan: Plan | None = None) -> Result:
    """Run one seed and return its result.

    Args:
        seed: Determines everything that `plan` leaves open.
        plan: The workload and fault settings, or None for the defaults.
    """
    plan = plan or Plan()
    result = _run_seed(seed, plan)
    if plan.scale_out:
        gc.collect()  # unwind the coroutines of dead processes now, and not in the middle of the next run
    return result


@contextmanager
def _constants(seed: int, plan: Plan) -> Iterator[None]:
    """Replace the constants of the journal that the plan changes."""
    with ExitStack() as stack:
        if plan.varies_limits:
            pause_seconds = Random(f"{seed}/rejections").choice((0.01, 0.1, 2.0))
            stack.enter_context(patch("journal.raft.transport._TURNED_AWAY_SECONDS", pause_seconds))
        if not plan.records_removals:
            stack.enter_context(patch("journal.configuration.REMOVED_MAX", 0))
        yield


def _run_seed(seed: int, plan: Plan) -> Result:
    chance = Random(f"{seed}/run")
    loop = SimulatedLoop(lambda: 0.0005 + chance.random() * 0.002)
    # An iterator may briefly keep a crashed node's database open, and the database may create a file while its
    # directory is being removed.
    files = TemporaryDirectory(ignore_cleanup_errors=True, dir=scratch_directory() if plan.scale_out else None)
    with deterministic_world(), virtual_slices(loop), _constants(seed, plan), files as directory:
        run = _Run(seed, plan, loop, Path(directory))
        try:
            with nullcontext() if run.scale_out is None else run.scale_out.running(), run.lock_checks.installed():
                return run.run()
        finally:
            run.close()
            loop.close()


class _Run:
    def __init__(self, seed: int, plan: Plan, loop: SimulatedLoop, directory: Path) -> None:
        self._plan = plan
        self._loop = loop
        self._trace = _Trace(loop)
        self._problems: list[str] = []
        self._history = History()
        self._ledger = Ledger(self._history.violation, plan.draw_count_max)
        self._seed = seed
        self._working = True
        self._floods = 0
        shape = draw(seed, plan.nodes_count)
        # Every read of a gateway crosses the network, so little happens in a few seconds if all links are long.
        geographies = (*GEOGRAPHIES[:1] * 3, *GEOGRAPHIES[:2], *GEOGRAPHIES) if plan.scale_out else GEOGRAPHIES
        self._cluster = Cluster(
            seed,
            loop,
            self._trace,
            self._problems.append,
            replace(shape, has_regions=(shape.has_regions or plan.has_regions) and not plan.region),
            geographies=geographies,
            on_started=self._on_started,
            flood=self._flood,
        )
        self._cluster.settings = replace(self._cluster.settings, region=plan.region)
        if plan.varies_limits:
            chance = Random(f"{seed}/limits")
            self._cluster.settings = replace(
                self._cluster.settings,
                peer_bytes_in_flight_max=chance.choice((2 << 10, 1 << 20)),
                compact_bytes=chance.choice((24 << 10, 1 << 20)),
                lagging_bytes_max=chance.choice((24 << 10, 1 << 20)),
            )
        self._observer = RaftObserver(self._cluster, self._history.violation, self._trace)
        self._cluster.on_disk_lost = self._observer.forget
        self._sql_nodes = SqlNodes(self._cluster, directory) if plan.sql else None
        if self._sql_nodes is not None:
            self._cluster.on_crashed = self._sql_nodes.crash
        self.scale_out = ScaleOut(self._cluster, directory) if plan.scale_out else None
        self.lock_checks = LockChecks(self._history.violation, self._cluster.counts)
        self._nodes: dict[str, SimulatedNode] = {}  # those that have started
        loop.after_step = self._after_step

    def run(self) -> Result:
        try:
            main = self._main() if self.scale_out is None else self._main_scale_out(self.scale_out)
            self._loop.run_until_complete(main, seconds_max=self._plan.seconds + 90)
        except Exception as error:  # Any exception is a failure of this seed.
            self._problems.append(f"{type(error).__name__}: {error}")
            for node in self._cluster.machines:
                self._trace(node.name, str(node))
        # An error that stopped a replica is also raised to its callers. It was already checked when the replica
        # stopped.
        told = {id(error) for error in self._cluster.stopped_by}
        errors = [item for item in self._loop.errors if id(item[2]) not in told]
        failures = [item for item in self._loop.failures() if id(item[1]) not in told]
        self._problems += [f"{name}: {what}: {error!r}" for name, what, error in errors[:5]]
        self._problems += [f"{name}: {error!r}" for name, error in failures[:5]]
        problems = [*self._history.violations, *self._problems][:20]
        self._cluster.finished = True
        for problem in problems:
            self._trace("!", problem)
        history = self._history
        figures = {
            "commits": history.commits,
            "refusals": history.refusals,
            "unknown": history.unknowns,
            **{f"strong reads by {path.value}": count for path, count in sorted(history.strong_reads.items(), key=str)},
            "values drawn": self._ledger.allocations.drawn_count,
            "terms": max(self._observer.leaders, default=0),
            "bytes": self._cluster.network.bytes_sent,
        }
        counts = self._cluster.counts
        trace = self._trace.lines()
        return Result(self._seed, problems, trace, history, self._loop.steps, self._loop.time(), figures, counts)

    def close(self) -> None:
        """Release the real resources of the run."""
        if self._sql_nodes is not None:
            self._sql_nodes.close()

    def _on_started(self, node: SimulatedNode) -> None:
        self._nodes[node.name] = node
        self._observer.attach(node)
        if self.scale_out is not None:
            self.scale_out.start_member(node)
            return
        if self._sql_nodes is not None:
            if not node.witness:
                self._sql_nodes.start(node)
            return
        for number in range(self._plan.clients):
            client = Client(
                node,
                number,
                self._history,
                self._plan.pause_seconds,
                lambda: self._working,
                value_bytes=self._plan.value_bytes,
            )
            self._loop.create_task(client.run())
        reader = Client(node, self._plan.clients, self._history, self._plan.pause_seconds, lambda: self._working)
        self._loop.create_task(reader.read_on())

    def _flood(self, node: SimulatedNode) -> None:
        if node.up and node.process is not None and self._sql_nodes is None and self.scale_out is None:
            self._floods += 1
            client = Client(node, 100 + self._floods, self._history, self._plan.pause_seconds, lambda: self._working)
            self._loop.create_task(client.flood(40), context=node.process.context.copy())

    def _after_step(self, process: Process) -> None:
        node = self._nodes.get(process.name)
        if node is not None and node.process is process and node.started:
            self._observer.observe(node)

    async def _main(self) -> None:
        cluster, history = self._cluster, self._history
        cluster.start()
        ledger = self._ledger
        clients = [
            SqlClient(cluster, number, history, ledger, self._plan.pause_seconds, lambda: self._working)
            for number in range(self._plan.clients * len(cluster.nodes) if self._plan.sql else 0)
        ]
        if clients:
            await clients[0].create_schema()
        working = [client.start() for client in clients]
        operator = None
        if self._plan.fault_pause_seconds:
            nemesis = Nemesis(cluster, self._plan.fault_pause_seconds, self._plan.faults)
            operator = nemesis.operator
            await nemesis.strike(self._plan.seconds)
        else:
            await asyncio.sleep(self._plan.seconds)
        healed_at = self._loop.time()
        await cluster.wait_for(
            lambda: history.last_commit_began > healed_at, LIVENESS_SECONDS, "no transaction committed after the faults"
        )
        await cluster.wait_for(
            lambda: operator is None or not operator.busy,
            OPERATOR_SECONDS,
            "the membership does not become what it should",
        )
        await require_removed_to_stop(cluster)
        await asyncio.sleep(0.3)
        self._working = False
        if working:
            await asyncio.wait(working)
        sql_nodes = self._sql_nodes
        if sql_nodes is not None:
            await cluster.wait_for(lambda: not sql_nodes.has_jobs, OPERATOR_SECONDS, "an index is not built to its end")
        await cluster.wait_for(
            lambda: not any(node.is_damaged for node in cluster.nodes), REPAIR_SECONDS, "damage is not repaired"
        )
        await cluster.wait_for(self._agree, AGREEMENT_SECONDS, "the nodes do not agree")
        self._problems += check_logs(cluster)
        if self._sql_nodes is None:
            self._problems += check_history(cluster.members[0], history)
        else:
            await self._check_locks()
            self._problems += self._sql_nodes.problems()
            await clients[0].judge()

    async def _main_scale_out(self, scale_out: ScaleOut) -> None:
        cluster, history, plan = self._cluster, self._history, self._plan
        cluster.start()
        transactions: list[Transaction] = []
        clients = [
            ListClient(transactions, cluster, number, history, self._ledger, plan.pause_seconds, lambda: self._working)
            for number in range(plan.clients * len(cluster.nodes) + 1)
        ]
        consumer = ChangeConsumer(scale_out, history, clients.pop())
        await consumer.start()
        await clients[0].create_schema(LIST_SCHEMA)
        working = [client.start() for client in clients]
        faults = RangeFaults(scale_out, plan.fault_pause_seconds, plan.faults)
        if plan.scenario is None:
            await faults.strike(plan.seconds)
        else:
            await plan.scenario(scale_out, SqlClient(cluster, len(clients) + 1, history, self._ledger, 0, bool))
        healed_at = self._loop.time()
        await cluster.wait_for(
            lambda: history.last_commit_began > healed_at, REPAIR_SECONDS, "no transaction committed after the faults"
        )
        self._working = False
        await asyncio.wait(working)
        await cluster.wait_for(lambda: not scale_out.unsettled(), REPAIR_SECONDS, "the ranges do not settle")
        await self._check_locks()
        await clients[0].judge()
        await consumer.finish(REPAIR_SECONDS)
        await cluster.wait_for(
            lambda: self._agree() and not scale_out.unsettled(), REPAIR_SECONDS, "the nodes do not agree"
        )
        with scale_out.replayed() as replayed:
            self._problems += scale_out.problems(replayed) + consumer.problems(replayed)

    async def _check_locks(self) -> None:
        """Check the lock tables after the clients have stopped. Background jobs may still lock a row now and then."""
        for _ in range(int(REPAIR_SECONDS)):
            await asyncio.sleep(1.0)  # The last tokens may be on their way.
            if not self.lock_checks.leftovers():
                break
        self.lock_checks.check_end()

    def _agree(self) -> bool:
        """Check that all members are up, one is the leader, and all have applied its whole log."""
        members = self._cluster.members
        replicas = [node.replica for node in members if node.up]
        if len(replicas) < len(members) or not any(each and each.is_leader for each in replicas):
            return False
        ends = {(each.log.last_index, each.applier.index, each.frontier.position) for each in replicas if each}
        return len(ends) == 1 and all(last == applied for last, applied, _ in ends)
