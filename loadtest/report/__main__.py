"""Writes the benchmark page.

python -m loadtest.report                        measure and write the page (`make benchmarks`)
python -m loadtest.report --quick --output DIR   a smoke test with tiny data sets
python -m loadtest.report --render               rewrite the page and the charts from the saved results
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

import msgspec

from loadtest.builds import ROOT
from loadtest.report import page
from loadtest.report.results import read, save


def main() -> None:
    """Run the tool from the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.report", description="compare Boreal with PostgreSQL and write the benchmark page"
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--quick", action="store_true", help="use tiny data sets and mark the page as a placeholder")
    mode.add_argument("--render", action="store_true", help="use the saved results instead of measuring")
    parser.add_argument("--allow-dirty", action="store_true", help="measure even with uncommitted changes")
    parser.add_argument(
        "--output", type=Path, default=ROOT / "docs" / "reference", metavar="DIR", help="default: docs/reference"
    )
    arguments = parser.parse_args()
    try:
        from loadtest.report import charts, measure
    except ModuleNotFoundError as error:
        sys.exit(f"{error.name} is not installed; run: pip install -e '.[load]'")

    directory: Path = arguments.output / "benchmarks"
    saved = directory / "results.json"
    if not arguments.render:
        if not arguments.allow_dirty and measure.has_uncommitted_changes():
            sys.exit("the page names a commit, but the working tree has changes; commit them or pass --allow-dirty")
        directory.mkdir(parents=True, exist_ok=True)
        save(measure.measure_all(quick=arguments.quick), saved)
    try:
        results = read(saved)
    except (OSError, msgspec.DecodeError) as error:
        sys.exit(f"cannot read {saved}: {error}; run without --render to measure again")
    for name, measurements in results.workloads.items():
        charts.draw(page.SECTIONS[name].title, measurements, directory / f"{name}.svg")
    path = arguments.output / "benchmarks.md"
    path.write_text(page.render(results), "utf-8")
    print(f"wrote {path}")


if __name__ == "__main__":
    main()
