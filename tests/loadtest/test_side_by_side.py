"""Goal: the benchmarks that compare Boreal with PostgreSQL run and print their results. Speed is not tested.

Method: with `make release-check`, run each script on a small data set and check its output.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from loadtest.target import foreign_environment

ROOT = Path(__file__).parent.parent.parent


def run(module: str, *arguments: str, timeout_seconds: int = 800) -> str:
    done = subprocess.run(
        [sys.executable, "-m", module, *arguments],
        capture_output=True,
        text=True,
        check=False,
        cwd=ROOT,
        timeout=timeout_seconds,
        env=foreign_environment(),
    )
    assert done.returncode == 0, done.stdout + done.stderr[-4000:]
    return done.stdout


@pytest.mark.release
@pytest.mark.xdist_group("side_by_side")
def test_compare(tmp_path: Path) -> None:
    arguments = ["--scale", "1", "--seconds", "1", "--rounds", "1", "--clients", "4", "--json", str(tmp_path / "cells")]
    output = run("loadtest.compare", *arguments)
    assert "lowest ratio" in output
    cells = json.loads((tmp_path / "cells").read_text())
    assert {(cell["script"], cell["protocol"]) for cell in cells} == {
        (script, protocol)
        for script in ("select-only", "simple-update", "tpcb-like")
        for protocol in ("simple", "prepared")
    }
    assert all(cell["boreal_tps"] > 0 and cell["postgresql_tps"] > 0 for cell in cells)
    assert all(cell["boreal_failed"] == 0 for cell in cells if cell["script"] != "tpcb-like")


@pytest.mark.release
@pytest.mark.xdist_group("side_by_side")
def test_figures(tmp_path: Path) -> None:
    output = run("loadtest.single_node", "--rows", "20000", "--seconds", "1", "--json", str(tmp_path / "figures"))
    assert "rows/s" in output
    figures = json.loads((tmp_path / "figures").read_text())
    assert figures["boreal"]["copy_rows_per_second"] > 10_000
    assert figures["boreal"]["aggregates_finished"] > 0


@pytest.mark.release
@pytest.mark.xdist_group("side_by_side")
def test_size() -> None:
    """The script itself fails if a statement fails or the totals are wrong."""
    output = run("loadtest.size", "--gigabytes", "0.005", "--memory-mib", "0")
    assert output.count("concurrent transactions committed") == 2


@pytest.mark.release
@pytest.mark.xdist_group("side_by_side")
def test_applications(tmp_path: Path) -> None:
    """The script itself fails if the servers return different results."""
    output = run("loadtest.applications", "--orders", "3000", "--rounds", "1", "--json", str(tmp_path / "times"))
    assert "times PostgreSQL's" in output
    assert len(json.loads((tmp_path / "times").read_text())) == 50


@pytest.mark.release
@pytest.mark.xdist_group("side_by_side")
def test_compare_against_a_commit(tmp_path: Path) -> None:
    arguments = ["--scale", "1", "--seconds", "1", "--rounds", "2", "--clients", "4", "--protocols", "prepared"]
    output = run("loadtest.compare", "--against", "HEAD", *arguments, "--json", str(tmp_path / "cells"))
    assert "median ratio" in output
    cells = json.loads((tmp_path / "cells").read_text())
    assert [cell["script"] for cell in cells] == ["select-only", "tpcb-like", "simple-update"]
    assert all(cell[name] > 0 for cell in cells for name in ("baseline_tps", "tps", "baseline_cpu_us", "cpu_us"))


@pytest.mark.release
@pytest.mark.xdist_group("side_by_side")
def test_applications_against_a_commit(tmp_path: Path) -> None:
    arguments = ["--orders", "300", "--rounds", "2", "--only", "order list", "--json", str(tmp_path / "times")]
    assert "median ratio" in run("loadtest.applications", "--against", "HEAD", *arguments)
    lines = json.loads((tmp_path / "times").read_text())
    assert len(lines) == 3
    assert all(line[side]["wall"] > 0 for line in lines for side in ("boreal", "reference"))
