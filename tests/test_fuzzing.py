"""The cases that `make fuzz` has once seen fail pass, and it reports new ones so that they can be repeated."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests import fuzz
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


@pytest.mark.slow
def test_a_generator_that_only_skips_is_reported(tmp_path: Path) -> None:
    (tmp_path / "test_skips.py").write_text(FAULTY.format(call="pytest.skip('no such tool')", teardown="True"))
    command = [sys.executable, "-m", "tests.fuzz", "--failed-seeds=kept"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 1
    assert "test_faulty  SKIPPED: no such tool" in done.stdout


@pytest.mark.parametrize(("outcome", "status"), [("failed", 0), ("started", 1), ("started", -signal.SIGINT)])
def test_an_interrupted_turn_keeps_only_a_reported_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, outcome: str, status: int
) -> None:
    def run(command: list[str], seed: int, log: Path, deadline: float) -> tuple[int, str]:
        log.write_text(f'fuzz-report: ["case", "{outcome}"]\n')
        return status, log.read_text()

    monkeypatch.setattr(fuzz, "_run", run)
    monkeypatch.setattr(fuzz, "LOGS", tmp_path)
    monkeypatch.setattr(fuzz._interrupted, "is_set", lambda: bool(status))  # Ctrl-C, or else the deadline
    fuzz._take_turn(fuzz.Generator("case", 1), 0.0, tmp_path / "kept")
    assert (tmp_path / "kept").exists() == (outcome == "failed")


EXAMPLES = """
from hypothesis import given, settings, strategies

def examples():
    found = []
    given(strategies.lists(strategies.text(), min_size=10))(lambda texts: found.append(texts))()
    return found

def test_imports():
    before = examples()
    import words
    assert examples() == before

def test_ci():
    assert not settings().derandomize
"""


@pytest.mark.slow
def test_only_the_seed_decides_the_examples_of_hypothesis(tmp_path: Path) -> None:
    (tmp_path / "test_examples.py").write_text(EXAMPLES)
    (tmp_path / "words.py").write_text(f"WORDS = {[f'word{number}' for number in range(500)]}")
    environment = {**os.environ, "TEST_SEED": "7", "CI": "true", "PYTHONPATH": str(ROOT)}
    subprocess.run([sys.executable, "-m", "pytest", "-ptests.conftest"], env=environment, cwd=tmp_path, check=True)
