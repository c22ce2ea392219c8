"""Goal: the benchmark page shows exactly the saved results, and reports unfavorable results as such.

Method: compare the committed page with the rendering of the committed JSON, and render results whose ratios are easy
to compute by hand. In `make release-check`, also run the whole tool on tiny data sets.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from loadtest.report.page import REGIONS, SECTIONS, render
from loadtest.report.results import Measurement, fingerprint, format_number, read
from tests.loadtest.test_side_by_side import ROOT, run

REFERENCE = ROOT / "docs" / "reference"


def check_output(directory: Path) -> None:
    results = read(directory / "benchmarks" / "results.json")
    advice = "run `python -m loadtest.report --render`"
    assert (directory / "benchmarks.md").read_text("utf-8") == render(results), advice
    assert list(results.workloads) == [name for name in SECTIONS if name != REGIONS or name in results.separate]
    for name, measurements in results.workloads.items():
        assert fingerprint(measurements) in (directory / "benchmarks" / f"{name}.svg").read_text("utf-8"), advice
        assert {len(each.ratios) for each in measurements} == {results.sizes.rounds}


def test_committed_page_and_charts_match_the_committed_results() -> None:
    check_output(REFERENCE)


def test_page_reports_ratios_ranges_and_the_worst_result() -> None:
    saved = read(REFERENCE / "benchmarks" / "results.json")
    results = replace(
        saved,
        quick=False,
        separate={},
        environment=replace(saved.environment, uncommitted_changes=False),
        workloads={
            "pgbench-one-node": [
                Measurement("faster", "transactions/s", [2000, 4000, 3000], [1000, 1000, 1000]),
                Measurement("mixed", "transactions/s", [50, 100, 200], [100, 100, 100], failed_transactions=7),
            ],
            "tpch": [Measurement("slower", "ms", [4, 10, 5], [1, 1, 1])],
        },
    )
    text = " ".join(render(results).split())
    assert "| faster | transactions/s | 3,000 (2,000 to 4,000) | 1,000 (1,000 to 1,000) | 3.00 (2.00 to 4.00) |" in text
    assert "| slower | ms | 5.00 (4.00 to 10.0) | 1.00 (1.00 to 1.00) | 0.20 (0.10 to 0.25) |" in text
    assert "| Transactions on one node | 2.00 | 1.00 (mixed) | 3.00 (faster) |" in text
    assert "Of 3 measurements, Boreal was worse in every round in 1 and better in every round in 1." in text
    assert 'worst ratio is 0.20, for "slower"' in text
    assert "not counted as throughput: 7." in text
    assert "placeholder" not in text
    assert "uncommitted" not in text
    doubtful = render(replace(results, quick=True, environment=replace(saved.environment, uncommitted_changes=True)))
    assert "placeholder" in doubtful
    assert "with uncommitted changes" in doubtful


def test_two_regions_come_first_and_do_not_count_in_the_summary() -> None:
    workloads = {REGIONS: [Measurement("far", "ms", [1], [5])], "tpch": [Measurement("slower", "ms", [4], [1])]}
    text = render(replace(read(REFERENCE / "benchmarks" / "results.json"), workloads=workloads))
    assert text.index("regions.svg") < text.index("Of 1 measurements")


def test_galera_has_its_own_column_and_ratio() -> None:
    saved = read(REFERENCE / "benchmarks" / "results.json")
    workloads = saved.workloads | {REGIONS: [Measurement("far", "ms", [2], [8], galera=[1])]}
    separate = {REGIONS: replace(saved.environment, mariadb_version="10.11", remark="It was busy.")}
    text = " ".join(render(replace(saved, workloads=workloads, separate=separate)).split())
    assert "| Boreal | PostgreSQL | Galera | Boreal's ratio | Galera's ratio |" in text
    assert "| 8.00 (8.00 to 8.00) | 1.00 (1.00 to 1.00) | 4.00 (4.00 to 4.00) | 8.00 (8.00 to 8.00) |" in text
    assert "MariaDB 10.11 with Galera" in text
    assert "It was busy." in text


def test_a_section_that_was_measured_separately_names_its_commit() -> None:
    saved = read(REFERENCE / "benchmarks" / "results.json")
    separate = {name: replace(saved.environment, commit=name) for name in ("bulk", "skew")}
    text = " ".join(render(replace(saved, outputs={"skew": "even\n"}, separate=separate)).split())
    assert text.count("Measured separately") == 2
    assert "--only bulk`, at commit `bulk`" in text
    assert text.endswith("$ python -m tests.scale skew even ```")


@pytest.mark.parametrize(("value", "text"), [(0.012345, "0.0123"), (9.996, "10.0"), (123.4, "123"), (37205, "37,200")])
def test_numbers_have_three_significant_digits(value: float, text: str) -> None:
    assert format_number(value) == text


@pytest.mark.release
@pytest.mark.timeout(1300)
@pytest.mark.xdist_group("side_by_side")
def test_quick_run_and_deterministic_rendering(tmp_path: Path) -> None:
    run("loadtest.report", "--quick", "--allow-dirty", "--output", str(tmp_path), timeout_seconds=1100)
    check_output(tmp_path)
    charts = {path: path.read_bytes() for path in tmp_path.rglob("*.svg")}
    for path in charts:
        path.unlink()
    run("loadtest.report", "--render", "--output", str(tmp_path))
    assert {path: path.read_bytes() for path in charts} == charts
