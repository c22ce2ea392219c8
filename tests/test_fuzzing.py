"""The cases that `make fuzz` has once seen fail pass, and it reports new ones so that they can be repeated."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.fuzz import FAILED_SEEDS, PYTEST, ROOT

FAULTY = """
import pytest
from tests.tiers import seeds

@pytest.fixture(scope="module")
def node():
    yield
    assert {teardown}

@pytest.mark.fuzz
@pytest.mark.parametrize("seed", seeds([1]))
def test_faulty(node, seed):
    assert {call}
"""


def _repeat(line: str, directory: Path) -> int:
    seed, case = line.split(" ", 1)
    environment = {**os.environ, "TEST_SEED": seed, "PYTHONPATH": str(ROOT)}
    return subprocess.run([*PYTEST, case], env=environment, cwd=directory).returncode


@pytest.mark.timeout(1000)
@pytest.mark.parametrize("line", [line for line in FAILED_SEEDS.read_text().splitlines() if line[:1].isdigit()])
def test_a_seed_that_has_failed(line: str) -> None:
    assert _repeat(line, ROOT) == pytest.ExitCode.OK


@pytest.mark.slow
@pytest.mark.parametrize(("call", "teardown"), [("seed % 3", "True"), ("not __import__('time').sleep(0.1)", "False")])
def test_a_failure_is_printed_and_kept(tmp_path: Path, call: str, teardown: str) -> None:
    (tmp_path / "test_faulty.py").write_text(FAULTY.format(call=call, teardown=teardown))
    command = [sys.executable, "-m", "tests.fuzz", "--failed-seeds=kept"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True)
    (line,) = (tmp_path / "kept").read_text().splitlines()
    assert done.returncode == 1
    assert f"TEST_SEED={line.split()[0]} " in done.stdout
    assert _repeat(line, tmp_path) == pytest.ExitCode.TESTS_FAILED
