"""Benchmarks of a cluster with separate members, storage nodes and gateways, on one machine.

    python -m tests.scale storage      more data than one storage node's file system holds; then a new node (1 min)
    python -m tests.scale throughput   pgbench on 1, 2 and 4 gateways, each process with a CPU quota (4 min, root)
    python -m tests.scale copy         the CPU time of a COPY through a gateway and at a full node (1 min)
    python -m tests.scale inserts      one client's single-row INSERTs, through gateways and at a full node (1 min)
    python -m tests.scale cores        gateways that read a member's files, against those with storage nodes (2 min)
    python -m tests.scale skew         90 % of the reads on 1 % of the keys: the busiest node's share (3 min)
    python -m tests.scale pushdown     the bytes and round trips of scans and a join at a gateway (1 min)
    python -m tests.scale snapshot     each process's share of a base snapshot with four storage nodes (5 min)

These measure the components, with a fixed number of nodes of each kind. A fleet chooses those numbers itself, so the
nodes are started through `tests.member`. Each command prints its results, and exits with status 1 if a request has
failed or a result is wrong.
"""

from __future__ import annotations

import argparse
import sys

from tests.scale import bulk, cores, inserts, pushdown, skew, snapshot, storage, throughput


def main() -> None:
    """Run a benchmark from the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.scale", description=__doc__.splitlines()[0])
    commands = parser.add_subparsers(dest="command", required=True)
    command = commands.add_parser("storage", help="the data outgrows each storage node's file system")
    command.add_argument("--nodes", type=int, default=5, help="storage nodes during the load")
    command.add_argument("--disk-mb", type=int, default=64, help="size of each one's file system")
    command.add_argument("--data-mb", type=int, default=80)
    command.add_argument("--range-mb", type=int, default=4, help="range_bytes_max")
    command.set_defaults(run=lambda given: storage.run(given.nodes, given.disk_mb, given.data_mb, given.range_mb))
    command = commands.add_parser("throughput", help="throughput grows with the number of hosts")
    command.add_argument("--gateways", type=int, nargs="+", default=[1, 2, 4], help="in ascending order")
    command.add_argument("--quota", type=float, default=0.125, help="the share of a core that stands for a host")
    command.add_argument("--clients", type=int, default=64, help="per gateway")
    command.add_argument("--seconds", type=int, default=12, help="duration of each measurement")
    command.set_defaults(run=lambda given: throughput.run(given.gateways, given.quota, given.clients, given.seconds))
    command = commands.add_parser("copy", help="the cost of a bulk load, by process")
    command.add_argument("--rows", type=int, default=1_000_000)
    command.set_defaults(run=lambda given: bulk.run(given.rows))
    command = commands.add_parser("inserts", help="the cost of single-row INSERTs through a gateway")
    command.add_argument("--rows", type=int, default=10_000)
    command.set_defaults(run=lambda given: inserts.run(given.rows))
    command = commands.add_parser("cores", help="the cost of a transaction at each kind of gateway")
    command.add_argument(
        "--transactions", type=int, default=3000, help="short ones, in each measurement with 8 clients"
    )
    command.add_argument("--rounds", type=int, default=3)
    command.set_defaults(run=lambda given: cores.run(given.transactions, given.rounds))
    command = commands.add_parser("skew", help="the ranges follow a skewed load")
    command.add_argument("--nodes", type=int, default=6, help="storage nodes")
    command.add_argument("--rate", type=int, default=300, help="statements per second, at most")
    command.add_argument("--load-max", type=int, default=10, help="range_load_max, in proportion to that rate")
    command.set_defaults(run=lambda given: skew.run(given.nodes, given.rate, given.load_max))
    command = commands.add_parser("pushdown", help="the bytes and round trips of scans and a join")
    command.set_defaults(run=lambda given: pushdown.run())
    command = commands.add_parser("snapshot", help="the cost of a base snapshot by range, by process")
    command.add_argument("--nodes", type=int, default=4, help="storage nodes")
    command.add_argument("--data-mb", type=int, default=256)
    command.add_argument("--range-mb", type=int, default=16, help="range_bytes_max")
    command.set_defaults(run=lambda given: snapshot.run(given.nodes, given.data_mb, given.range_mb))
    given = parser.parse_args()
    sys.exit(0 if given.run(given) else 1)


if __name__ == "__main__":
    main()
