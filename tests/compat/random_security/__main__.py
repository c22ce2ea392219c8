"""Runs random cases until the first finding or the end of the time."""

from __future__ import annotations

import argparse
import itertools
import sys
import time
from pathlib import Path

from tests.compat.random_security import KINDS, run
from tests.oracle import Oracle
from tests.server import Server


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kinds", nargs="+", choices=KINDS)
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--minutes", type=float, default=1)
    parser.add_argument("--checkout", type=Path, help="the source tree of the node, if it is not this one")
    options = parser.parse_args()
    node = Server(locale="C")
    node.checkout = options.checkout or node.checkout
    with node, Oracle() as oracle:
        began = time.monotonic()
        for count, seed in enumerate(itertools.count(options.seed), 1):
            found = [each for kind in options.kinds for each in run(kind, seed, node.dsn, oracle.dsn)]
            seconds = time.monotonic() - began
            if found or seconds > options.minutes * 60:
                print(*found, f"{len(found)} findings in {count} seeds, after {seconds:.1f} s", sep="\n")
                break
    return bool(found)


sys.exit(main())
