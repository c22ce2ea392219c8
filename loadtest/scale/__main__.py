"""Benchmarks of a cluster with separate members, storage nodes and gateways, on one machine.

    python -m loadtest.scale elastic     under Locust, a host's gateways go from none to three and back (1 min)

Each command prints its results, and exits with status 1 if a request has failed.
"""

from __future__ import annotations

import argparse
import sys

from loadtest.scale import elastic


def main() -> None:
    """Run a benchmark from the command line."""
    parser = argparse.ArgumentParser(prog="python -m loadtest.scale", description=__doc__.splitlines()[0])
    commands = parser.add_subparsers(dest="command", required=True)
    command = commands.add_parser("elastic", help="gateways come and go with the load")
    command.add_argument("--gateways", type=int, default=3, help="the host's gateways_max")
    command.add_argument("--users", type=int, default=24)
    command.add_argument("--seconds", type=int, default=20, help="duration of the load")
    command.add_argument(
        "--rows", type=int, default=0, help="rows of a further table, to show that size does not matter"
    )
    command.add_argument("--starts", type=int, default=5, help="how often the start of a first gateway is timed")
    command.set_defaults(
        run=lambda given: elastic.run(given.gateways, given.users, given.seconds, given.rows, given.starts)
    )
    given = parser.parse_args()
    sys.exit(0 if given.run(given) else 1)


if __name__ == "__main__":
    main()
