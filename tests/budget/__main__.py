"""Print the bytecodes per transaction of each workload, in the format of budgets.json."""

from __future__ import annotations

import argparse
import asyncio
import json

from tests.budget.virtual_time import VirtualLoop


def main() -> None:
    """Parse the arguments and run."""
    parser = argparse.ArgumentParser(prog="python -m tests.budget", description=__doc__)
    parser.add_argument("--functions", action="store_true", help="print them by function, to compare with diff")
    by_function = parser.parse_args().functions
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        from tests.budget.workloads import measure  # The server's modules must import the virtual clocks.

        counts = runner.run(measure())
    totals = {name: round(sum(functions.values())) for name, functions in counts.items()}
    print(json.dumps(counts if by_function else totals, indent=2, sort_keys=True))


if __name__ == "__main__":
    main()
