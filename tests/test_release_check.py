"""A release check continues on the same commit, and hides no failure."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests import release_check

TESTS = """
import pathlib, pytest
HERE = pathlib.Path(__file__)

@pytest.fixture
def fails_in_teardown():
    yield
    assert not HERE.with_suffix(".broken").exists()

@pytest.mark.xdist_group(HERE.stem)
def test_counted():
    with HERE.with_suffix(".runs").open("a") as file:
        file.write("x")

def test_broken(fails_in_teardown):
    pass

def test_skipped():
    pytest.skip("needs a program")
"""


@pytest.mark.release
@pytest.mark.parametrize("workers", [0, 1])
def test_only_unfinished_files_are_repeated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, workers: int) -> None:
    def run(commit: str) -> tuple[bool, list[int], str]:
        has_passed, summary = release_check.run(commit, "part")
        return has_passed, [each.stat().st_size for each in sorted(tmp_path.glob("*.runs"))], summary

    for name in "ab":
        (tmp_path / f"test_{name}.py").write_text(TESTS)
    (broken := tmp_path / "test_b.broken").touch()
    arguments = f"{tmp_path} --rootdir={tmp_path} -p tests.cpu_time --dist loadgroup"
    monkeypatch.setattr(release_check, "LOGS", tmp_path)
    monkeypatch.setitem(release_check.PARTS, "part", release_check.Part(arguments, "", workers))
    assert run("one")[:2] == (False, [1, 1])
    broken.unlink()
    for _ in range(2):
        has_passed, run_counts, summary = run("one")
        assert (has_passed, run_counts) == (True, [1, 2])
        assert "4 passed" in summary
        assert "FAILED IN AN EARLIER RUN  test_b.py::test_broken" in summary
        assert "NOT RUN  test_a.py: needs a program" in summary
    assert [run("one-dirty")[:2] for _ in range(2)] == [(True, [2, 3]), (True, [3, 4])]
