"""Run random statements on Boreal and on PostgreSQL, and print the differences.

Usage: `python -m tests.compat.generated --seed N --queries M`. `--seeds COUNT` runs COUNT consecutive seeds starting at
N, and continues even if a seed finds differences. Both servers are started automatically unless `--boreal` or
`--oracle` names a running one. The exit status is 1 if any difference is not a known one.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from contextlib import ExitStack, closing
from itertools import islice

from tests.compat.generated.comparison import Run
from tests.oracle import Oracle
from tests.server import Server


def main() -> int:
    """Run the fuzzer with the command-line options and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.compat.generated", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="decides every statement")
    parser.add_argument("--seeds", type=int, default=1, help="how many, one after the other")
    parser.add_argument("--queries", type=int, default=1000, help="of each seed; each is asked in some 26 ways")
    parser.add_argument("--boreal", help="connection string of a running node")
    parser.add_argument("--oracle", help="connection string of a running PostgreSQL 16")
    parser.add_argument("--stop-after", type=int, default=20, help="differences of a seed")
    options = parser.parse_args()
    statements = count = 0
    explained: Counter[str] = Counter()
    with ExitStack() as stack:
        boreal = options.boreal or stack.enter_context(Server()).dsn
        oracle = options.oracle or stack.enter_context(Oracle()).dsn
        for seed in range(options.seed, options.seed + options.seeds):
            began = time.monotonic()
            run = Run(seed, boreal, oracle)
            found = 0
            with closing(run):
                for difference in islice(run.differences(options.queries), options.stop_after):
                    print(difference, flush=True)
                    found += 1
            explained += run.explained
            statements += run.statements
            count += found
            print(
                f"seed {seed}: {run.statements} statements ({run.with_rows} with rows, {run.with_errors} with errors), "
                f"{found} differences, {run.explained.total()} on the list, {time.monotonic() - began:.0f} s; in all "
                f"{statements} and {count}",
                flush=True,
            )
    for reason, times in explained.most_common():
        print(f"{times} times: {reason}")
    return 1 if count else 0


if __name__ == "__main__":
    sys.exit(main())
