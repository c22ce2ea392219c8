"""Runs histories on PostgreSQL and on nodes with different optimizations, and reduces those that differ.

Seeds are taken in rounds of `ROUND_HISTORIES`. A round starts four nodes (defaults, all switches off, tiny thresholds,
and a random mix), runs each history on each in a schema of its own, and ends with `boreal verify` of every node.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random

import psycopg

from storage.optimizations import NAMES
from tests.metamorphic.histories import TABLES, Histories
from tests.metamorphic.steps import ROLE, Outcome, Session, Step
from tests.server import Server

ROUND_HISTORIES = 40

Record = list[tuple[Step, Outcome]]
"""A history with PostgreSQL's outcomes."""


@dataclass(frozen=True)
class Variant:
    """How a node is configured; `build` is another checkout to run it from. `has_icu` selects the default locale."""

    off: str = ""
    tiny: bool = False
    build: Path | None = None
    has_icu: bool = False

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
        return server

    def __str__(self) -> str:
        parts = [f"OPTIMIZATIONS_OFF={self.off}"] * bool(self.off) + ["TINY_THRESHOLDS=1"] * self.tiny
        return " ".join(parts) or "defaults"


def variants(seed: int) -> list[Variant]:
    """Return the nodes of the round that a seed belongs to."""
    random = Random(seed // ROUND_HISTORIES)
    share = random.choice([0.1, 0.3, 0.5])
    mix = Variant(",".join(name for name in NAMES if random.random() < share), tiny=random.random() < 0.5)
    return [Variant(), Variant("all"), Variant(tiny=True), mix]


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


def _compare(record: Record, dsn: str, schema: str) -> Difference | None:
    with closing(Session(dsn, schema)) as session:
        for place, (step, expected) in enumerate(record):
            found = session.run(step)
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

    Attributes:
        histories: how many were run.
        outcomes: PostgreSQL's, counted by "rows" (some were returned or written), "no rows", "done" or the SQLSTATE.
    """

    def __init__(
        self, oracle: str, reduce_seconds: float = 60.0, build: Path | None = None, *, has_icu: bool = False
    ) -> None:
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
            chosen = [replace(variant, has_icu=self._has_icu) for variant in chosen]
            nodes = {variant: stack.enter_context(variant.server()) for variant in chosen}
            for node in nodes.values():
                _create_role(node.dsn)
            for seed in seeds:
                if time.monotonic() < deadline:
                    yield from self._history(seed, nodes)
            for variant, node in nodes.items():
                status, report = node.stop(), node.verify()
                if status or not report["ok"]:
                    yield f"-- seeds from {seeds[0]}, {variant}: exit status {status}, boreal verify: {report}"

    def _history(self, seed: int, nodes: dict[Variant, Server]) -> Iterator[str]:
        with closing(Session(self._oracle, "metamorphic")) as session:
            record = _record(session, Histories(seed, session).steps())
        self.histories += 1
        self.outcomes.update(_category(outcome) for _, outcome in record)
        compared = {variant: _compare(record, node.dsn, f"history_{seed}") for variant, node in nodes.items()}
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
            difference = self._reduce(difference, nodes[variant].dsn)
        heading = f"-- seed {seed}: differs on {len(failed)} of {len(nodes)} nodes, shown for {variant}"
        yield "\n".join([heading, str(difference), *[f"-- {line}" for line in log.splitlines()]])

    def _reduce(self, difference: Difference, dsn: str) -> Difference:
        """Remove steps, then simplify the remaining ones, while the same kind of difference remains."""
        deadline = time.monotonic() + self._reduce_seconds
        sqlstates = difference.expected.sqlstate, difference.found.sqlstate

        def accept(steps: list[Step]) -> bool:
            nonlocal difference
            if time.monotonic() > deadline:
                return False
            with closing(Session(self._oracle, "metamorphic")) as session:
                record = _record(session, steps)
            found = _compare(record, dsn, "reduced")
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
    return outcome.sqlstate or ("no rows" if count == "0" else "rows" if count.isdigit() else "done")
