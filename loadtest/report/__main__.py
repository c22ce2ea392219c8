"""Writes the benchmark page.

python -m loadtest.report                        measure and write the page (`make benchmarks`)
python -m loadtest.report --quick --output DIR   a smoke test with tiny data sets
python -m loadtest.report --render               rewrite the page and the charts from the saved results
python -m loadtest.report --only SECTION ...     measure these sections, and keep the others

The sections of `commands.py` and `regions` are measured only with `--only`, because some take hours, need root or
install Wagtail. A whole run keeps them. `regions` needs Debian's mariadb-server, galera-4 and galera-arbitrator-4.
"""

from __future__ import annotations

import argparse
import sys
from contextlib import suppress
from pathlib import Path

import msgspec

from loadtest.builds import ROOT
from loadtest.report import page
from loadtest.report.commands import COMMANDS
from loadtest.report.results import read, save


def main() -> None:
    """Run the tool from the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.report", description="compare Boreal with PostgreSQL and write the benchmark page"
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--quick", action="store_true", help="use tiny data sets and mark the page as a placeholder")
    mode.add_argument("--render", action="store_true", help="use the saved results instead of measuring")
    mode.add_argument("--only", nargs="+", choices=[*page.SECTIONS, *COMMANDS], help="measure only these sections")
    parser.add_argument("--remark", help="with --only, a sentence for the page about the machine's other work")
    parser.add_argument("--allow-dirty", action="store_true", help="measure even with uncommitted changes")
    parser.add_argument(
        "--output", type=Path, default=ROOT / "docs" / "reference", metavar="DIR", help="default: docs/reference"
    )
    arguments = parser.parse_args()
    if arguments.remark and not arguments.only:
        parser.error("--remark requires --only")
    try:
        from loadtest.report import charts, measure
    except ModuleNotFoundError as error:
        sys.exit(f"{error.name} is not installed; run: pip install -e '.[load]'")

    directory: Path = arguments.output / "benchmarks"
    saved = directory / "results.json"
    if not (arguments.render or arguments.allow_dirty) and measure.has_uncommitted_changes():
        sys.exit("the page names a commit, but the working tree has changes; commit them or pass --allow-dirty")
    if not (arguments.render or arguments.only):
        directory.mkdir(parents=True, exist_ok=True)
        results = measure.measure_all(quick=arguments.quick)
        with suppress(OSError, msgspec.DecodeError):  # there are no earlier results
            former = read(saved)
            results.outputs.update(former.outputs)
            kept = {name: rows for name, rows in former.workloads.items() if name == page.REGIONS}
            results.separate.update({name: former.separate[name] for name in (*former.outputs, *kept)})
            results = msgspec.structs.replace(results, workloads=kept | results.workloads)
        save(results, saved)
    try:
        results = read(saved)
    except (OSError, msgspec.DecodeError) as error:
        sys.exit(f"cannot read {saved}: {error}; run without --render and --only to measure again")
    for name in arguments.only or ():
        save(results := measure.measure_again(results, name, arguments.remark), saved)
    for name, measurements in results.workloads.items():
        charts.draw(page.SECTIONS[name].title, measurements, directory / f"{name}.svg")
    path = arguments.output / "benchmarks.md"
    path.write_text(page.render(results), "utf-8")
    print(f"wrote {path}")


if __name__ == "__main__":
    main()
