"""Random runs of the lock protocol, under faults too.

Goal: linked nodes exclude each other, every request is granted in its turn, and the checks can fail.

Method: see `model.py`. Each defect of `mutants.py` must fail a seed.
"""

from __future__ import annotations

from collections import Counter

import pytest

from tests.frontend.locks.model import run_model
from tests.frontend.locks.mutants import DEFECTS
from tests.simulation.mutants import Mutant
from tests.tiers import FUZZ, seeds

SLICE = 40
MUTANT_SEEDS_MAX = 500

FIRST_SEEDS = {
    "mints_on_locked_keys": 41,
    "upgrades_unordered": 58,
    "asks_for_ever": 1265,
    "passes_waiters": 612,
    "no_upgrades": 7,
    "no_probes": 35,
    "lost_keeps_rows": 19,
    "requests_outlive_peer": 13,
}
"""The seeds with which the search for rare defects begins. Each found its defect when it was chosen."""

OCCURRENCES = ("lock waits for another node", "refusals", "timeouts", "break", "silence", "crash", "stop")


@pytest.mark.long
@pytest.mark.fuzz(5)
@pytest.mark.parametrize("first", seeds([1, 1 + SLICE], SLICE))
def test_seeds(first: int) -> None:
    counts: Counter[str] = Counter()
    for seed in range(first, first + SLICE):
        result = run_model(seed)
        assert not result.problems, f"{result.problems[0]}\nreplay: python -m tests.frontend.locks.model {seed} 1"
        counts += result.counts
    assert FUZZ or all(counts[each] for each in OCCURRENCES), counts


def test_a_promoted_waiter_does_not_put_a_queue_out_of_order() -> None:
    assert run_model(5254).problems == []


def test_the_same_seed_gives_the_same_run() -> None:
    assert run_model(13) == run_model(13)


@pytest.mark.parametrize("name", [name for name in DEFECTS if name != "holder_yields"])  # see test_all_orders.py
def test_mutant_is_caught(name: str) -> None:
    first = FIRST_SEEDS.get(name, 1)
    with Mutant(*DEFECTS[name]).active():
        assert any(run_model(seed).problems for seed in range(first, first + MUTANT_SEEDS_MAX))
