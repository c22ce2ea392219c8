"""Noisy-neighbor benchmark: latency of point reads and single-row UPDATEs while a hostile or heavy statement runs.

    python -m loadtest.noisy_neighbor                     all statements, on one node (10 to 20 minutes)
    python -m loadtest.noisy_neighbor --nodes 3           on the leader of a fleet's cluster
    python -m loadtest.noisy_neighbor --quick             smaller tables and shorter time limits (3 minutes)
    python -m loadtest.noisy_neighbor --only regex        statements whose names contain this text; repeatable
    python -m loadtest.noisy_neighbor --nodes postgresql  on PostgreSQL, which also validates the expected results

For each statement, the table shows:

- the maximum and p99 latency of reads and of writes, and the longest stall of the machine itself, in ms;
- the peak memory of the node and its child processes;
- the seconds until the statement ended after a cancel request, its statement_timeout, pg_terminate_backend and a client
  disconnect;
- the statement's own duration and its result.

The exit status is 1 if a limit was exceeded or a result was wrong, and all such cases are listed at the end. If a
statement crashes the node, its row says so, and the run continues with a restarted node.
"""

from __future__ import annotations

import argparse
import json
import sys
from dataclasses import asdict
from pathlib import Path

from loadtest.noisy_neighbor import probe, statements
from loadtest.noisy_neighbor.measure import Limits, Measurement, Row
from loadtest.noisy_neighbor.nodes import Node, node

_HEADINGS = (
    f"{'statement':24} {'read max':>9} {'p99':>7} {'write max':>10} {'p99':>7} {'machine':>8} {'MiB':>6} "
    f"{'cancel':>7} {'timeout':>8} "
    f"{'terminate':>10} {'leave':>7} {'whole':>7}  answer"
)


def _seconds(value: float | None, width: int) -> str:
    return f"{'–' if value is None else f'{value:.2f}':>{width}}"


def shown(row: Row) -> str:
    """Format one row of the results table."""
    return (
        f"{row.name:24} {row.reads.highest_ms:9.1f} {row.reads.p99_ms:7.1f} {row.writes.highest_ms:10.1f} "
        f"{row.writes.p99_ms:7.1f} "
        f"{row.machine_ms:8.1f} {row.memory_mib:6} {_seconds(row.endings.get('cancel'), 7)} "
        f"{_seconds(row.endings.get('timeout'), 8)} "
        f"{_seconds(row.endings.get('terminate'), 10)} {_seconds(row.endings.get('disconnect'), 7)} "
        f"{_seconds(row.seconds, 7)}  "
        f"{', '.join(row.answers)}{' !' if row.faults else ''}"
    )


def _fill(tested: Node, scale: statements.Scale) -> None:
    with probe.connect(tested.target) as connection:
        for statement in (*probe.TABLE, *statements.tables(scale)):
            connection.execute(statement.encode(), prepare=False)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.noisy_neighbor",
        description="latency of other sessions during hostile and heavy statements",
    )
    parser.add_argument("--nodes", choices=["1", "3", "postgresql"], default="1")
    parser.add_argument("--only", action="append", metavar="NAME", help="run only statements whose names contain NAME")
    parser.add_argument("--quick", action="store_true", help="smaller tables, 3 s for a statement instead of 20")
    parser.add_argument("--wait-ms", type=float, default=250.0, help="limit for the latency of a read or write")
    parser.add_argument(
        "--end-seconds", type=float, default=1.0, help="limit for the time until a canceled statement ends"
    )
    parser.add_argument(
        "--memory-mib", type=int, default=4096, help="limit for the memory of the node and its children"
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the figures to this file")
    return parser.parse_args()


def main() -> int:
    """Run the benchmark from the command line and return the exit status."""
    given = _arguments()
    chosen = [
        hostile
        for hostile in statements.ALL
        if not given.only or any(part.lower() in hostile.name.lower() for part in given.only)
    ]
    if not chosen:
        print("no statement has such a name; there are:", *(hostile.name for hostile in statements.ALL), sep="\n  ")
        return 2

    # A statement gets at least `end_seconds` before the benchmark gives up on it, or that bound could not be checked.
    scale = statements.QUICK if given.quick else statements.FULL
    give_up_seconds = max(3.0 if given.quick else 15.0, given.end_seconds)
    limits = Limits(3.0 if given.quick else 20.0, give_up_seconds, given.wait_ms, given.end_seconds, given.memory_mib)

    # The probes run throughout. The first line shows their latency without any hostile statement.
    rows = []
    with node(given.nodes) as tested:
        _fill(tested, scale)
        with probe.Probes(tested.target) as probes:
            measurement = Measurement(tested, probes, scale, limits)
            print(_HEADINGS, flush=True)
            print(shown(measurement.baseline()), flush=True)
            for hostile in chosen:
                row = measurement.measure(hostile)
                rows.append(row)
                print(shown(row), flush=True)

    # The status is 1 if any statement broke a bound, so that a script can use the benchmark as a check.
    missed = [row for row in rows if row.faults]
    print(f"\n{len(rows) - len(missed)} of {len(rows)} statements keep all bounds")
    for row in missed:
        print(f"  {row.name}: {'; '.join(row.faults)}")
    if given.json:
        given.json.write_text(json.dumps([asdict(row) for row in rows], indent=1))
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
