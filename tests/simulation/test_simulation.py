"""The main simulation tests: many short cluster runs under faults, and checks that runs are deterministic.

Goal: no seed violates Raft's properties, loses or duplicates a transaction, breaks an isolation rule, returns a stale
strong read, or stays unavailable after its faults end.

Method: see DESIGN.md. `TEST_SOAK=1` runs `TEST_SEEDS` seeds (20,000 by default) instead of a small sample. `python
-m tests.simulation --seed N` replays one seed.
"""

from __future__ import annotations

import gc
import os
import subprocess
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from multiprocessing import get_context

import pytest

from tests.simulation.mutants import CHUNKED_VALUES
from tests.simulation.nemesis import FAULTS
from tests.simulation.run import ONE_REGION, SQL, run_seed
from tests.soak import soak

SOAK = os.environ.get("TEST_SOAK") == "1"
SEEDS = int(os.environ.get("TEST_SEEDS", "20000")) if SOAK else 4
SLICE = 500 if SOAK else 4

CONSEQUENCES = (
    "one-way partition",
    "torn write",
    "compaction",
    "log begun anew",
    "member removed",
    "learner added",
    "learner promoted",
    "leadership transferred",
    "candidate ambushed",
    "leader returned",
)
"""Consequences of faults that must occur in every slice of seeds in a soak run."""


@pytest.mark.timeout(120 + SLICE * 15)
@pytest.mark.parametrize("first", range(1, SEEDS + 1, SLICE))
def test_seeds(first: int) -> None:
    commits = strong_reads = terms = 0
    struck: Counter[str] = Counter()
    for seed in range(first, min(first + SLICE, SEEDS + 1)):
        result = run_seed(seed)
        if result.problems:
            print(*result.trace, sep="\n")
            pytest.fail(
                f"seed {seed}: {result.problems[0]}\nreplay: python -m tests.simulation --seed {seed}", pytrace=False
            )
        commits += result.figures["commits"]
        strong_reads += sum(result.history.strong_reads.values())
        terms += result.figures["terms"]
        struck.update(result.counts)
        gc.collect()  # Full collections are otherwise so rare that finished runs take gigabytes.
    # A slice of seeds with no activity would prove nothing.
    assert commits > 10 * SLICE
    assert strong_reads > SLICE
    assert terms > SLICE
    if SOAK and SEEDS >= SLICE:
        assert not [what for what in (*FAULTS, *CONSEQUENCES) if not struck[what]], struck


@pytest.mark.timeout(120 + SLICE * 15)
def test_chunked_values_survive_faults() -> None:
    """Members crash, catch up from feeds and change leaders while a chunked value is in flight."""
    count = 0
    for seed in range(1, SLICE + 1 if SOAK else 5):
        result = run_seed(seed, CHUNKED_VALUES)
        assert not result.problems, f"seed {seed}: {result.problems[0]}"
        committed = [each for each in result.history.attempts.values() if each.position and each.writes]
        count += sum(len(each.writes[0][1]) == CHUNKED_VALUES.value_bytes for each in committed)
    assert count > 3


SQL_SEEDS = SEEDS // 20 if SOAK else 2
SQL_SLICE = 100


def sql_totals(first: int, option: str) -> tuple[float, int]:
    """Run a slice of seeds, and return (commits per seed, how often locks were both shared and leased)."""
    commits = shared = 0
    for seed in (seeds := range(first, min(first + SQL_SLICE, SQL_SEEDS + 1))):
        result = run_seed(seed, SQL if option == "--sql" else ONE_REGION)
        assert not result.problems, f"{result.problems[0]}\nreplay: python -m tests.simulation {option} --seed {seed}"
        commits += result.figures["commits"]
        shared += min(result.counts["locks held for another node"], result.counts["locks reported under a lease"])
    return commits / len(seeds), shared


def run_sql_slice(first: int, option: str) -> tuple[float, int]:
    """Call `sql_totals`, in a soak run in a new process, because simulated nodes leave their files open."""
    if not SOAK:
        return sql_totals(first, option)
    with ProcessPoolExecutor(1, get_context("spawn"), gc.set_threshold, gc.get_threshold()) as pool:
        return pool.submit(sql_totals, first, option).result()


@pytest.mark.timeout(120 + SQL_SLICE * 30)
@pytest.mark.parametrize("first", range(1, SQL_SEEDS + 1, SQL_SLICE))
def test_sql_seeds(first: int) -> None:
    assert run_sql_slice(first, "--sql")[0] > 10


@pytest.mark.timeout(120 + SQL_SLICE * 30)
@pytest.mark.parametrize("first", range(1, SQL_SEEDS + 1, SQL_SLICE))
def test_row_locks_of_a_region_survive_faults(first: int) -> None:
    """The ledger stays right, and no lock outlives its transaction, while nodes crash and are cut off."""
    assert run_sql_slice(first, "--region")[1]


@pytest.mark.timeout(600)
def test_many_sequence_values() -> None:
    """Three nodes under faults allocate sequence values with no duplicates and no 40001 errors.

    `Allocations` reports both problems. The test fetches 100,000 values in a soak run, and 10,000 otherwise.
    """
    wanted = 100_000 if SOAK else 10_000
    drawn = seed = 0
    while drawn < wanted:
        seed += 1
        result = run_seed(seed, replace(SQL, draw_count_max=5000))
        assert not result.problems, f"seed {seed}: {result.problems[0]}"
        drawn += result.figures["values drawn"]
    print(f"{drawn} values in {seed} seeds")


@soak
@pytest.mark.parametrize("options", [[], ["--sql"]][: 1 + SOAK], ids=["journal", "sql"][: 1 + SOAK])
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
