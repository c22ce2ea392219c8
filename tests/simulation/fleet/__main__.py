"""The command line of the fleet's simulation. See DESIGN.md."""

from __future__ import annotations

import argparse
import math
import sys
from collections import Counter
from itertools import count

from tests.simulation.fleet.launcher import Order, simulate


def main() -> int:
    """Run seeds, and return 1 if any has failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.fleet")
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--count", type=int, help="how many seeds to run [default: 1]")
    parser.add_argument("--minutes", type=float, default=math.inf, help="run seeds for this much CPU time")
    parser.add_argument("--trace", action="store_true", help="print every line of the trace")
    parser.add_argument("--mutant", default="", help="put this defect into the code, and stop when it is found")
    options = parser.parse_args()
    seed_count = options.count or (1 if options.minutes == math.inf else math.inf)

    counts, failed, virtual_seconds, cpu_seconds = Counter[str](), [], 0.0, 0.0
    for seed in count(options.seed):
        if seed >= options.seed + seed_count or cpu_seconds > 60 * options.minutes or (failed and options.mutant):
            break
        result = simulate(Order(seed=seed, mutant=options.mutant, is_printed=options.trace))
        counts += result.counts
        virtual_seconds, cpu_seconds = virtual_seconds + result.virtual_seconds, cpu_seconds + result.cpu_seconds
        lines = result.problems[0].strip().splitlines() if result.problems else ["passed"]
        outcome = " ... ".join(dict.fromkeys((lines[0], lines[-1])))
        print(
            f"seed {seed}: {result.virtual_seconds:.0f} s in {result.cpu_seconds:.1f} CPU s, {result.digest}: {outcome}"
        )
        sys.stdout.flush()
        failed += [seed] * bool(result.problems)

    for what, number in sorted(counts.items()):
        print(f"{number:8} {what}")
    print(f"{virtual_seconds / 3600:.2f} simulated hours in {cpu_seconds / 60:.1f} CPU minutes; failed seeds: {failed}")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
