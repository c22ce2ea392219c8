"""Benchmarks of a fleet on one machine, with simulated WAN round trips.

    python -m loadtest.regions join        a member with an empty disk joins under load and becomes a voter (minutes)
    python -m loadtest.regions hot         both regions write the same hundred rows (30 s)
    python -m loadtest.regions round-trips what statements cost in each region of a fleet, while both write (2 min)

Each command prints a table. With --json FILE, it also writes the results as JSON.
"""

from __future__ import annotations

import argparse
import json
from pathlib import Path

from loadtest.regions import hot, join, round_trips


def main() -> None:
    """Run a benchmark from the command line."""
    parser = argparse.ArgumentParser(prog="python -m loadtest.regions", description=__doc__.splitlines()[0])
    commands = parser.add_subparsers(dest="command", required=True)
    command = commands.add_parser("join", help="a member with an empty disk joins under load")
    command.add_argument("--events", type=int, default=2_000_000)
    command.add_argument("--rate", type=int, default=100, help="background load, in transactions per second")
    command.add_argument("--before", type=float, default=20.0, help="seconds of the same load before it joins")
    command.add_argument(
        "--nice",
        type=int,
        choices=range(20),
        metavar="N",
        default=19,
        help="niceness of the new member; 19 approximates a separate host",
    )
    command.set_defaults(run=lambda given: join.run(given.events, given.rate, given.before, given.nice))
    command = commands.add_parser("hot", help="both regions write the same rows")
    command.add_argument("--sessions", type=int, default=8, help="in each region")
    command.add_argument("--seconds", type=float, default=20.0)
    command.set_defaults(run=lambda given: hot.run(given.sessions, given.seconds))
    command = commands.add_parser("round-trips", help="latency in each region of a fleet, in round trips")
    command.add_argument("--seconds", type=float, default=7.0, help="for each operation")
    command.add_argument("--wakes", type=int, default=3, help="in each region")
    command.set_defaults(run=lambda given: round_trips.run(given.seconds, given.wakes))
    for command in commands.choices.values():
        command.add_argument("--json", type=Path, metavar="FILE", help="also write the figures to this file")
    given = parser.parse_args()
    found = given.run(given)
    if given.json:
        given.json.write_text(json.dumps(found, indent=1))


if __name__ == "__main__":
    main()
