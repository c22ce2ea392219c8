"""The drivers' own test suites fail on Boreal exactly where `expected_failures.toml` says.

Method: each suite runs on its own node. Some of their tests have time limits or sleep, so a test has failed only if it
fails in every attempt.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.suites.suites import SECONDS_MAX, SUITES, Unobtainable, run, surprises

ATTEMPTS = 3


@pytest.mark.release
@pytest.mark.timeout(ATTEMPTS * SECONDS_MAX)
@pytest.mark.parametrize("name", SUITES)
def test_suite(name: str, tmp_path: Path) -> None:
    if not SUITES[name].packages and shutil.which("node") is None:
        pytest.skip(f"{name} needs Node.js")
    try:
        results = run(name, tmp_path)
    except Unobtainable as error:
        pytest.skip(str(error))
    for _ in range(ATTEMPTS - 1):
        if failed := [test for test in surprises(name, results) if results.get(test)]:
            results |= {test: error for test, error in run(name, tmp_path).items() if test in failed}
    assert surprises(name, results) == {}
    assert [*results.values()].count("") >= SUITES[name].passes_min
