"""Run random histories on PostgreSQL and on nodes with different optimizations; print a reduced script for each
difference.

The exit status is 1 if there was a difference. `--seed N --histories 1` repeats the history of seed N on the same
nodes.
"""

from __future__ import annotations

import argparse
import sys
import time
from pathlib import Path

from tests.metamorphic.runs import ROUND_HISTORIES, Run
from tests.oracle import Oracle, icu_oracle


def main() -> int:
    """Parse the arguments and run."""
    parser = argparse.ArgumentParser(prog="python -m tests.metamorphic", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="of the first history; the next ones count up")
    parser.add_argument("--minutes", type=float, default=10.0, help="start no history after this time")
    parser.add_argument("--histories", type=int, default=sys.maxsize, help="stop after this many")
    parser.add_argument("--reduce-seconds", type=float, default=60.0, help="time to reduce each difference")
    parser.add_argument("--build", type=Path, help="test this checkout, which has a .venv, with its defaults only")
    parser.add_argument("--icu", action="store_true", help="use the default locale and a PostgreSQL with ICU")
    options = parser.parse_args()
    began = time.monotonic()
    deadline, seed, end, failures = began + 60 * options.minutes, options.seed, options.seed + options.histories, 0
    with icu_oracle() if options.icu else Oracle() as oracle:
        run = Run(oracle.dsn, options.reduce_seconds, options.build and options.build.resolve(), has_icu=options.icu)
        while seed < end and time.monotonic() < deadline:
            seeds = range(seed, min((seed // ROUND_HISTORIES + 1) * ROUND_HISTORIES, end))
            for report in run.round(seeds, deadline):
                failures += 1
                print(f"-- after {time.monotonic() - began:.0f} s\n{report}\n", flush=True)
            seed = seeds.stop
            totals = f"{run.histories} histories, {run.outcomes.total()} statements, {failures} differences"
            print(f"-- after {time.monotonic() - began:.0f} s: {totals}\n", flush=True)
    print("-- outcomes:", ", ".join(f"{name} {count}" for name, count in run.outcomes.most_common()))
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
