"""Run random routines and triggers on Boreal and on PostgreSQL, and print the differences.

Usage: `python -m tests.compat.random_routines --minutes 60`. Cases run in rounds, each on a new node that
`boreal data verify` checks afterward. Rounds alternate between an ordinary node and one with tiny thresholds
(`tests.tiny_thresholds`), which preempts or forks nearly every statement and spills write buffers. The exit status is 1
if anything differs.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import count, islice, takewhile

from tests.compat.random_routines.comparison import Case, Difference
from tests.oracle import Oracle
from tests.server import Server

ROUND_CASES = 40


def run_round(seeds: Iterable[int], oracle: str, counts: Counter[str], *, is_tiny: bool) -> Iterator[str]:
    """Run cases on a new node, verify it, and yield a description of each failure."""
    server = Server()
    if is_tiny:
        server.module = "tests.tiny_thresholds"
    with server:
        for seed in seeds:
            counts["cases"] += 1
            try:
                Case(seed, server.dsn, oracle, counts).run()
            except Difference as difference:
                yield str(difference)
        server.stop()
        if not (report := server.verify())["ok"]:
            yield f"boreal data verify: {report}"
        if "Traceback" in (log := server.log.read_text()):
            yield log


def main() -> int:
    """Run rounds with the command-line options and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.compat.random_routines", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="of the first case; decides every statement")
    parser.add_argument("--minutes", type=float, default=1.0, help="how long to start new cases")
    parser.add_argument("--cases", type=int, help="stop after this many cases")
    parser.add_argument("--thresholds", choices=("both", "usual", "tiny"), default="both")
    options = parser.parse_args()
    end = time.monotonic() + options.minutes * 60
    seeds = takewhile(lambda _: time.monotonic() < end, islice(count(options.seed), options.cases))
    counts: Counter[str] = Counter()
    with Oracle() as oracle:
        for number, first in enumerate(seeds):
            is_tiny = options.thresholds == "tiny" or (options.thresholds == "both" and number % 2 == 1)
            some = (seed for part in ([first], islice(seeds, ROUND_CASES - 1)) for seed in part)
            for failure in run_round(some, oracle.dsn, counts, is_tiny=is_tiny):
                counts["differences"] += 1
                print(failure, end="\n\n", flush=True)
            print(f"round from seed {first}{', tiny thresholds' * is_tiny}; in all {dict(counts)}", flush=True)
    print(f"{counts['differences']} differences")
    return 1 if counts["differences"] else 0


if __name__ == "__main__":
    sys.exit(main())
