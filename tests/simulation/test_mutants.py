"""Mutation tests of the simulation's checks, using the mutants in `mutants.py`.

Goal: each defect is detected within its seed limit, and the checks detect it without the help of assertions.

Method: run seeds until a check fails, and print how many were needed (`pytest -rP`, or `python -m tests.simulation
--mutants`). Mutants that need many seeds run only in `make release-check`.
"""

from __future__ import annotations

import pytest

from tests.simulation.mutants import MUTANTS, require_detection

pytestmark = pytest.mark.slow

QUICK_SEEDS_MAX = 40
SLOW = {
    "acknowledge_before_sync",
    "blind_snapshots",
    "forget_term",
    "given_up_commits",
    "ignore_shares",
    "no_recall",
    "overstate_sleep",
    "reserve_from_memory",
    "sequence_row_kept",
    "marks_ignored",
    "blocks_not_taken_over",
    "vote_twice",
    "vote_for_any_candidate",
    "read_too_new",
    "conflicting_entries_stay",
    "ignore_window",
    "lead_is_lease",
}
"""Mutants that are within `QUICK_SEEDS_MAX` but are slow, and run only in `make release-check`."""


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.release if mutant.seeds_max > QUICK_SEEDS_MAX or name in SLOW else ())
        for name, mutant in MUTANTS.items()
    ],
)
def test_mutant_is_caught(name: str) -> None:
    require_detection(name, MUTANTS[name])
