"""Goal: no change makes the hot paths or planning slower without saying so.

Method: count the bytecodes of six workloads under virtual time, and compare them with budgets.json. The counts are
exact, so the same comparison proves that they are deterministic, and that a budget is lowered when work is saved.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.long
def test_bytecodes_match_the_budgets() -> None:
    folder = Path(__file__).parent
    counted = subprocess.check_output([sys.executable, "-m", "tests.budget"], cwd=folder.parents[1])
    budgets = (folder / "budgets.json").read_text()
    assert json.loads(counted) == json.loads(budgets), 'see "Bytecode budgets" in CONTRIBUTING.md'
