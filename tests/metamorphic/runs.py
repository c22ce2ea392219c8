"""Runs histories on PostgreSQL and on nodes with different optimizations, and reduces those that differ.

Seeds are taken in rounds of `ROUND_HISTORIES`. A round starts four nodes (defaults, all switches off, tiny thresholds,
and a random mix) and a cluster with two gateways, runs each history on each in a schema of its own, and ends with
`boreal data verify` of every node. The random mix and the cluster run a history in several sessions, and crash during
it.
"""

from __future__ import annotations

import re
import time
import zlib
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random

import psycopg
from psycopg.pq import TransactionStatus

from storage.optimizations import NAMES
from tests.metamorphic.histories import TABLES, Histories
from tests.metamorphic.steps import ROLE, Outcome, Session, Step
from tests.server import Server

ROUND_HISTORIES = 40
STEPS_PER_CRASH = 100

Record = list[tuple[Step, Outcome]]
"""A history with PostgreSQL's outcomes."""


@dataclass(frozen=True)
class Variant:
    """How a node is configured.

    Attributes:
        build: Another checkout to run it from.
        has_icu: It has the default locale.
        sessions: How many sessions take turns with the transactions. If several do, the node also crashes.
        has_gateways: It is one of two stateless gateways over a member and storage nodes.
    """

    off: str = ""
    tiny: bool = False
    build: Path | None = None
    has_icu: bool = False
    sessions: int = 1
    has_gateways: bool = False

    def server(self) -> Server:
        """Return such a node, not yet started."""
        server = Server(optimizations_off=self.off)
        if self.has_icu:
            server.settings["locale"] = ""
        if not self.off:
            del server.settings["optimizations_off"]  # an older build may not know the setting
        server.module = "tests.tiny_thresholds" if self.tiny else "deploy.cli"
        if self.build is not None:
            server.checkout, server.python = self.build, str(self.build / ".venv" / "bin" / "python")
        if self.has_gateways:
            server.become_gateway().new_gateway()
        return server

    def __str__(self) -> str:
        parts = [f"OPTIMIZATIONS_OFF={self.off}"] * bool(self.off) + ["TINY_THRESHOLDS=1"] * self.tiny
        parts += [f"{self.sessions} sessions"] * (self.sessions > 1) + ["2 gateways"] * self.has_gateways
        return ", ".join(parts) or "defaults"


def variants(seed: int) -> list[Variant]:
    """Return the nodes of the round that a seed belongs to."""
    random = Random(seed // ROUND_HISTORIES)
    share = random.choice([0.1, 0.3, 0.5])
    mix = Variant(",".join(name for name in NAMES if random.random() < share), random.random() < 0.5, sessions=3)
    return [Variant(), Variant("all"), Variant(tiny=True), mix, Variant(sessions=3, has_gateways=True)]


@dataclass(frozen=True)
class Difference:
    """A history whose last step has another outcome on a node than in PostgreSQL."""

    steps: list[Step]
    expected: Outcome
    found: Outcome

    def __str__(self) -> str:
        return "\n".join(
            [
                *map(str, self.steps),
                f"-- PostgreSQL: {self.expected.describe(self.found)}",
                f"-- Boreal:     {self.found.describe(self.expected)}",
            ]
        )


def _record(session: Session, steps: Iterable[Step]) -> Record:
    return [(step, session.run(step)) for step in steps if session.is_defined(step)]


class _Turns:
    """Sessions of a node and its fellow gateways that share one history, as the connections of a pool do.

    Each transaction goes to a session that its first step selects, so that a reduced history behaves like the original.
    """

    def __init__(self, node: Server, count: int, schema: str) -> None:
        self._node, self._schema = node, schema
        self._sessions = [Session(node.dsn, schema)]
        self._join(count)
        self._current = self._sessions[0]

    def _join(self, count: int) -> None:
        nodes = [self._node, *(self._node.behind.gateways if self._node.behind is not None else ())]
        for place in range(len(self._sessions), count):
            self._sessions.append(Session(nodes[place % len(nodes)].dsn, self._schema, joins=True))

    def run(self, step: Step) -> Outcome:
        """Run a step. Between transactions, change the session first, and sometimes kill and restart all processes."""
        count = len(self._sessions)
        if count > 1 and self._current.status == TransactionStatus.IDLE:
            choice = zlib.crc32(step.template.encode())
            ((role,),) = self._current.require("show role").rows
            if choice % STEPS_PER_CRASH == 0:
                self._node.kill()
                self.close()
                self._node.start()
                self._join(count)
            self._current = self._sessions[choice % count]
            self._current.require(f"set role {(role or b'').decode()}")
        return self._current.run(step)

    def close(self) -> None:
        """Disconnect all sessions."""
        while self._sessions:
            self._sessions.pop().close()


def _compare(record: Record, variant: Variant, node: Server, schema: str) -> Difference | None:
    with closing(_Turns(node, variant.sessions, schema)) as turns:
        for place, (step, expected) in enumerate(record):
            found = turns.run(step)
            if not found.agrees(expected, step):
                return Difference([step for step, _ in record[: place + 1]], expected, found)
    return None


def _create_role(dsn: str) -> None:
    with psycopg.connect(dsn, autocommit=True) as connection:
        if not connection.execute("select 1 from pg_roles where rolname = %s", [ROLE]).fetchall():
            connection.execute(f"create role {ROLE}")


class Run:
    """Compares nodes with one PostgreSQL server.

    Args:
        oracle: PostgreSQL's connection string.
        reduce_seconds: how long to reduce each difference.
        build: a checkout whose default configuration is the only node.
        has_icu: PostgreSQL has the ICU locale en-US, so the nodes get their default locale instead of C.
        has_gateways: Include the cluster.

    Attributes:
        histories: how many were run.
        outcomes: PostgreSQL's, counted by "rows" (some were returned or written), "no rows", "done" or the SQLSTATE.
    """

    def __init__(
        self,
        oracle: str,
        reduce_seconds: float = 60.0,
        build: Path | None = None,
        *,
        has_icu: bool = False,
        has_gateways: bool = True,
    ) -> None:
        self._has_gateways = has_gateways
        self._has_icu = has_icu
        self._oracle = oracle
        self._reduce_seconds = reduce_seconds
        self._build = build
        self.histories = 0
        self.outcomes: Counter[str] = Counter()
        _create_role(oracle)

    def round(self, seeds: Sequence[int], deadline: float = float("inf")) -> Iterator[str]:
        """Run the histories of one round until `time.monotonic()` passes `deadline`; yield a report of each failure."""
        with ExitStack() as stack:
            chosen = variants(seeds[0]) if self._build is None else [Variant(build=self._build)]
            chosen = [
                replace(each, has_icu=self._has_icu) for each in chosen if self._has_gateways or not each.has_gateways
            ]
            nodes = {variant: stack.enter_context(variant.server()) for variant in chosen}
            for node in nodes.values():
                _create_role(node.dsn)
            for seed in seeds:
                if time.monotonic() < deadline:
                    yield from self._history(seed, nodes)
            for variant, node in nodes.items():
                status, report = node.stop(), node.verify()
                if status or not report["ok"]:
                    yield f"-- seeds from {seeds[0]}, {variant}: exit status {status}, boreal data verify: {report}"

    def _history(self, seed: int, nodes: dict[Variant, Server]) -> Iterator[str]:
        with closing(Session(self._oracle, "metamorphic")) as session:
            record = _record(session, Histories(seed, session).steps())
        self.histories += 1
        self.outcomes.update(_category(outcome) for _, outcome in record)
        compared = {variant: _compare(record, variant, node, f"history_{seed}") for variant, node in nodes.items()}
        failed = [(variant, difference) for variant, difference in compared.items() if difference is not None]
        if not failed:
            return
        variant, difference = failed[0]
        log = (
            nodes[variant].log.read_text(errors="replace")[-1500:]
            if difference.found.sqlstate[:2] in ("XX", "08")
            else ""
        )
        if nodes[variant].process is None or nodes[variant].process.poll() is None:
            difference = self._reduce(difference, variant, nodes[variant])
        heading = f"-- seed {seed}: differs on {len(failed)} of {len(nodes)} nodes, shown for {variant}"
        yield "\n".join([heading, str(difference), *[f"-- {line}" for line in log.splitlines()]])

    def _reduce(self, difference: Difference, variant: Variant, node: Server) -> Difference:
        """Remove steps, then simplify the remaining ones, while the same kind of difference remains."""
        deadline = time.monotonic() + self._reduce_seconds
        sqlstates = difference.expected.sqlstate, difference.found.sqlstate

        def accept(steps: list[Step]) -> bool:
            nonlocal difference
            if time.monotonic() > deadline:
                return False
            with closing(Session(self._oracle, "metamorphic")) as session:
                record = _record(session, steps)
            found = _compare(record, variant, node, "reduced")
            if found is None or (found.expected.sqlstate, found.found.sqlstate) != sqlstates:
                return False
            difference = found
            return True

        def remove_steps(length: int) -> None:
            end = len(difference.steps) - 1
            while end > 0:
                steps, start = difference.steps, max(end - length, 0)
                accept(steps[:start] + steps[end:])
                end = min(start, len(difference.steps) - 1)

        # Most steps are queries, or are about other tables; removing those first makes every later attempt cheaper.
        for pattern in (r"^(select|with (?!written))", *[rf"\b{table}\b" for table in TABLES], r"^insert", r"^update"):
            *before, last = difference.steps
            accept([step for step in before if not re.search(pattern, step.template)] + [last])
        for length in (16, 4, 1):
            remove_steps(length)
        for place in reversed(range(len(difference.steps))):
            tried = 0
            while place < len(steps := difference.steps) and tried < len(simpler := [*steps[place].simplifications()]):
                tried += not accept([*steps[:place], simpler[tried], *steps[place + 1 :]])
        remove_steps(1)
        return difference


def _category(outcome: Outcome) -> str:
    count = outcome.tag.rpartition(" ")[2]
    if outcome.sqlstate:
        return outcome.sqlstate
    if count == "0":
        return "no rows"
    return "rows" if count.isdigit() else "done"
