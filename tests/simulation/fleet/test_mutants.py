"""Every mutant of the fleet's simulation still fits the code that it changes.

Method: install each one and undo that. Finding one takes minutes, and is left to `python -m tests.simulation.fleet`.
"""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.simulation.fleet.mutants import MUTANTS, install


@pytest.mark.parametrize("name", MUTANTS)
def test_mutant_installs(name: str) -> None:
    with ExitStack() as undoing:
        install(name, undoing)
