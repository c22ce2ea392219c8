"""Compares random analytical queries between columns, rows and PostgreSQL.

Use: `python -m tests.columnar --queries 20000`.
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter

from tests.columnar.comparison import Comparison
from tests.oracle import Oracle, icu_oracle
from tests.server import Server

ROUND_QUERIES = 1000


def main() -> None:
    """Run rounds, each with new servers and the next seed. Exit with 1 if a query differs."""
    parser = argparse.ArgumentParser(prog="python -m tests.columnar", description=__doc__)
    parser.add_argument("--queries", type=int, default=ROUND_QUERIES)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--kill-seconds", type=float, default=5.0, help="the mean time between two kills of DuckDB")
    parser.add_argument("--icu", action="store_true", help="use the locale en_US; needs Debian's PostgreSQL")
    arguments = parser.parse_args()
    counts: Counter[str] = Counter()
    reasons: Counter[str] = Counter()
    for seed, first in enumerate(range(0, arguments.queries, ROUND_QUERIES), arguments.seed):
        server = Server(locale="") if arguments.icu else Server()
        if seed % 10 == 9:  # slower: with forked workers, staged writes and frequent removal of old versions
            server.module = "tests.tiny_thresholds"
        with server, icu_oracle() if arguments.icu else Oracle() as oracle:
            comparison = Comparison(server, oracle.dsn, seed, arguments.kill_seconds)
            for report in comparison.run(min(ROUND_QUERIES, arguments.queries - first)):
                print(f"-- seed {seed}\n{report}\n", flush=True)
            if "Traceback" in (log := server.log.read_text()):
                print(log[log.index("Traceback") :][:3000])
                counts["differ"] += 1
        counts += comparison.counts
        reasons += comparison.reasons
        print(f"-- up to seed {seed}: {dict(counts)}", flush=True)
    print(*[f"-- {count:6} on rows: {reason}" for reason, count in reasons.most_common(25)], sep="\n")
    sys.exit(bool(counts["differ"]))


if __name__ == "__main__":
    main()
