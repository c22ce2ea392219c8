"""The main simulation tests: many short cluster runs under faults, and checks that runs are deterministic.

Goal: no seed violates Raft's properties, loses or duplicates a transaction, breaks an isolation rule, returns a stale
strong read, or stays unavailable after its faults end.

Method: see DESIGN.md. `python -m tests.simulation --seed N` replays one seed.
"""

from __future__ import annotations

import gc
import os
import subprocess
import sys
from dataclasses import replace

import pytest

from tests.simulation.mutants import CHUNKED_VALUES
from tests.simulation.nemesis import FAULTS
from tests.simulation.run import ONE_REGION, SQL, run_seed
from tests.tiers import FUZZ, SEED, seeds

SLICE = 4
COVERING_SEEDS_MAX = 500
RARE_SEEDS = (153,)
"""These are tried first, because they had a rare consequence when they were chosen."""

CONSEQUENCES = (
    "one-way partition",
    "torn write",
    "compaction",
    "log begun anew",
    "member removed",
    "removed member stopped",
    "learner added",
    "learner promoted",
    "leadership transferred",
    "candidate ambushed",
    "leader returned",
)
"""Consequences of faults that must occur within `COVERING_SEEDS_MAX` seeds."""


@pytest.mark.fuzz(10)
@pytest.mark.timeout(120 + SLICE * 15)
@pytest.mark.parametrize("first", seeds([1], SLICE))
def test_seeds(first: int) -> None:
    commits = strong_reads = terms = 0
    for seed in range(first, first + SLICE):
        result = run_seed(seed)
        if result.problems:
            print(*result.trace, sep="\n")
            pytest.fail(
                f"seed {seed}: {result.problems[0]}\nreplay: python -m tests.simulation --seed {seed}", pytrace=False
            )
        commits += result.figures["commits"]
        strong_reads += sum(result.history.strong_reads.values())
        terms += result.figures["terms"]
        gc.collect()  # Full collections are otherwise so rare that finished runs take gigabytes.
    # A slice of seeds with no activity would prove nothing.
    assert FUZZ or (commits > 10 * SLICE and strong_reads > SLICE and terms > SLICE)


@pytest.mark.release
@pytest.mark.timeout(3600)
def test_the_seeds_cover_every_fault() -> None:
    missing = {*FAULTS, *CONSEQUENCES}
    for seed in (*RARE_SEEDS, *range(1, COVERING_SEEDS_MAX + 1)):
        result = run_seed(seed)
        assert not result.problems, f"seed {seed}: {result.problems[0]}"
        missing -= {what for what, count in result.counts.items() if count}
        gc.collect()
        if not missing:
            break
    assert not missing


@pytest.mark.fuzz
@pytest.mark.timeout(120 + SLICE * 15)
@pytest.mark.parametrize("first", seeds([1], SLICE))
def test_chunked_values_survive_faults(first: int) -> None:
    """Members crash, catch up from feeds and change leaders while a chunked value is in flight."""
    count = 0
    for seed in range(first, first + SLICE):
        result = run_seed(seed, CHUNKED_VALUES)
        assert not result.problems, f"seed {seed}: {result.problems[0]}"
        committed = [each for each in result.history.attempts.values() if each.position and each.writes]
        count += sum(len(each.writes[0][1]) == CHUNKED_VALUES.value_bytes for each in committed)
    assert FUZZ or count > 3


SQL_SLICE = 2


def sql_totals(first: int, option: str) -> tuple[float, int]:
    """Run a slice of seeds, and return (commits per seed, how often a session has waited for another node's lock)."""
    commits = shared = 0
    for seed in range(first, first + SQL_SLICE):
        result = run_seed(seed, SQL if option == "--sql" else ONE_REGION)
        assert not result.problems, f"{result.problems[0]}\nreplay: python -m tests.simulation {option} --seed {seed}"
        commits += result.figures["commits"]
        shared += result.counts["lock waits for another node"]
    return commits / SQL_SLICE, shared


@pytest.mark.fuzz(10)
@pytest.mark.parametrize("first", seeds([1], SQL_SLICE))
def test_sql_seeds(first: int) -> None:
    assert sql_totals(first, "--sql")[0] > 10 or FUZZ


@pytest.mark.fuzz(5)
@pytest.mark.parametrize("first", seeds([1], SQL_SLICE))
def test_row_locks_of_a_region_survive_faults(first: int) -> None:
    """The ledger stays right, and no lock outlives its transaction, while nodes crash and are cut off."""
    assert sql_totals(first, "--region")[1] or FUZZ


@pytest.mark.fuzz
@pytest.mark.timeout(600)
def test_many_sequence_values() -> None:
    """Three nodes under faults allocate sequence values in order, with no duplicates and no 40001 errors.

    `Allocations` reports these problems. The test fetches 100,000 values in `make fuzz`, and 10,000 otherwise.
    """
    wanted = 100_000 if FUZZ else 10_000
    drawn, seed = 0, SEED
    while drawn < wanted:
        seed += 1
        result = run_seed(seed, replace(SQL, draw_count_max=5000))
        assert not result.problems, f"seed {seed}: {result.problems[0]}"
        drawn += result.figures["values drawn"]
    print(f"{drawn} values in {seed - SEED} seeds")


@pytest.mark.release
@pytest.mark.parametrize("options", [[], ["--sql"]], ids=["journal", "sql"])
def test_the_same_seed_gives_the_same_trace_in_any_process(options: list[str]) -> None:
    """The trace is byte-identical under any Python hash salt, and differs for a different seed."""
    outputs = []
    for salt, seed in (("1", "11"), ("2", "11"), ("1", "12")):
        environment = {**os.environ, "PYTHONHASHSEED": salt}
        command = [sys.executable, "-m", "tests.simulation", *options, "--seed", seed]
        outputs.append(subprocess.run(command, env=environment, capture_output=True, check=True).stdout)
    assert outputs[0] == outputs[1]
    assert outputs[0] != outputs[2]
    assert outputs[0].count(b"\n") > 50


def test_the_same_seed_gives_the_same_trace_twice_in_one_process() -> None:
    assert run_seed(7).trace == run_seed(7).trace
