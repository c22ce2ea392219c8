"""Goal: the multi-region benchmarks run, perform their checks and print their results. Speed is not tested.

Method: test the helpers directly. In `make release-check`, also run each benchmark briefly, including the comparison
with PostgreSQL standbys.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from loadtest.regions.measure import Times, print_table
from tests.loadtest.test_side_by_side import run

pytestmark = pytest.mark.xdist_group("side_by_side")


def test_percentiles(capsys: pytest.CaptureFixture[str]) -> None:
    assert Times.of([number / 1000 for number in range(200, 0, -1)]) == Times(200, 101.0, 199.0, 200.0)
    assert Times.of([0.0015]) == Times(1, 1.5, 1.5, 1.5)
    print_table(("name", "n"), [("a", 1.005), ("longer", 2)])
    assert capsys.readouterr().out.splitlines() == ["name    n", "a       1.00", "longer  2"]


@pytest.mark.release
def test_hot(tmp_path: Path) -> None:
    file = tmp_path / "figures"
    run("loadtest.regions", "hot", "--sessions", "2", "--seconds", "2", "--json", str(file))
    assert all(region["committed"] and not region["others"] for region in json.loads(file.read_text())["regions"])


@pytest.mark.release
def test_round_trips() -> None:
    assert "p99" in run("loadtest.regions", "round-trips", "--seconds", "1", "--wakes", "1")


@pytest.mark.release
def test_join(tmp_path: Path) -> None:
    output = run("loadtest.regions", "join", "--events", "5000", "--before", "3")
    assert "has a vote" in output


@pytest.mark.release
def test_replicated() -> None:
    arguments = ["--replicated", "--scale", "1", "--seconds", "1", "--rounds", "1", "--clients", "4"]
    assert "lowest ratio" in run("loadtest.compare", *arguments)
