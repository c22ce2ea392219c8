"""The simulation of a cluster with stateless gateways, storage nodes and members without tables.

Goal: with kills, pauses and partitions in the middle of splits, merges, copies and moves, no commit is lost, no history
has an anomaly, every replica equals a replay, the change stream has each transaction once, and the cluster heals.

Method: see DESIGN.md. `python -m tests.simulation --scale-out --seed N` replays one seed.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from dataclasses import replace

import pytest

from storage.optimizations import ENABLED
from tests.simulation.mutants import require_detection
from tests.simulation.run import SCALE_OUT, run_seed
from tests.simulation.scale_out import FEED_COUNTS, LIMITS
from tests.simulation.scale_out_mutants import SCALE_OUT_MUTANTS
from tests.tiers import seeds

pytestmark = pytest.mark.slow

SLICE = 50

QUICK_MUTANTS = ("cdc_image_after",)
"""Mutants that nearly every seed detects, so that a change of the production code does not make their tests longer."""

COVERED = (
    "splits",
    "splits by load",
    "merges",
    "merges canceled",
    "extra replicas added",
    "extra replicas removed",
    "moves",
    "fault during a merge",
    "fault during a split",
    "fault during a copy",
    "fault during a move",
    "crash_gateway",
    "crash_storage_nodes",
    "long_outage",
    "lose_disk",
    "drain",
    "hold_back",
    "journal truncated",
    "changes streamed",
    "reads of the past",
    "list transactions committed",
    "list transactions unknown",
    *FEED_COUNTS,
)
"""What must occur within `SLICE` seeds."""

SHARED = ("fragments divided", "values withheld", "interests widened")
RELAYED = ("batches relayed", "barriers relayed")


def _run(seeds: range) -> Counter[str]:
    counts: Counter[str] = Counter()
    for seed in seeds:
        result = run_seed(seed, SCALE_OUT)
        if result.problems:
            print(*result.trace, sep="\n")
            replay = f"python -m tests.simulation --scale-out --seed {seed}"
            pytest.fail(f"seed {seed}: {result.problems[0]}\nreplay: {replay}", pytrace=False)
        counts.update(result.counts)
    return counts


@pytest.mark.timeout(600)
def test_a_few_seeds() -> None:
    counts = _run(range(70, 71))
    assert all(counts[what] for what in ("splits", "moves", "changes streamed", "list transactions committed")), counts
    assert all(counts[what] for what in (*SHARED, *RELAYED)), counts


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("switch", "absent", "present"), [("feed_shares", SHARED, RELAYED), ("feed_relays", RELAYED, SHARED)]
)
def test_a_switch_of_the_feed_changes_what_is_sent(
    monkeypatch: pytest.MonkeyPatch, switch: str, absent: tuple[str, ...], present: tuple[str, ...]
) -> None:
    monkeypatch.setattr(ENABLED, switch, False)
    monkeypatch.setitem(LIMITS, "journal.remote.relays.FANOUT", (1,))
    result = run_seed(70, replace(SCALE_OUT, seconds=1.0, faults=("cut",)))
    assert not result.problems
    assert not any(result.counts.get(what) for what in absent), result.counts
    assert any(result.counts.get(what) for what in present), result.counts


@pytest.mark.release
@pytest.mark.timeout(SLICE * 120)
def test_the_seeds_cover_every_fault() -> None:
    counts: Counter[str] = Counter()
    for seed in range(1, SLICE + 1):
        counts += _run(range(seed, seed + 1))
        if not (missing := [what for what in COVERED if not counts[what]]):
            break
    assert not missing, counts


@pytest.mark.fuzz(10)
@pytest.mark.release
@pytest.mark.parametrize("seed", seeds([71]))
def test_seed(seed: int) -> None:
    _run(range(seed, seed + 1))


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=() if name in QUICK_MUTANTS else pytest.mark.release) for name in SCALE_OUT_MUTANTS],
)
def test_mutant_is_caught(name: str) -> None:
    require_detection(name, SCALE_OUT_MUTANTS[name])


@pytest.mark.release
@pytest.mark.timeout(600)
def test_the_same_seed_gives_the_same_trace_in_any_process() -> None:
    command = [sys.executable, "-m", "tests.simulation", "--scale-out", "--seed", "1"]
    first, second = (
        subprocess.run(command, env={**os.environ, "PYTHONHASHSEED": salt}, capture_output=True, check=True).stdout
        for salt in "12"
    )
    assert first == second
    assert b"starts a copy" in first
