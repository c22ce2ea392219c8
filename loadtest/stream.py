"""Benchmarks CDC by logical replication on Boreal and PostgreSQL: consumer overhead, lag and catch-up throughput.

    python -m loadtest.stream        1 and 4 consumers, 5 rounds of 5 s each, then catch-up on 100,000 transactions
    python -m loadtest.stream --clients 32 --script tpcb-like

Both servers get the same pgbench workload, publication and client (`loadtest.replication`), which also runs on this
machine. In each round, pgbench runs with no consumer, with one, with several, and with one that does not read. This
interleaving makes machine noise affect all cases equally. Lag is the time from COMMIT, by the server's clock, until the
client receives the transaction.
"""

from __future__ import annotations

import argparse
import time
from statistics import median

from loadtest.compare import SCRIPTS, boreal_server, measure, run
from loadtest.postgresql import PostgresServer
from loadtest.replication import Consumer, ReplicationClient
from loadtest.target import Target, free_port

SETTINGS = {"shared_buffers": "256MB", "max_wal_size": "4GB", "timezone": "UTC", "wal_level": "logical"}
PUBLICATION = "stream"


def _percentile(values: list[int], share: float) -> float:
    """Return a percentile in ms of sorted `values` in µs. `share` is a fraction, such as 0.99."""
    return values[min(len(values) - 1, int(len(values) * share))] / 1000


class Rates:
    """The measurements for one consumer configuration.

    Attributes:
        tps: Transactions per second in each round.
        costs_us: The server's CPU time per transaction in each round.
        lags_us: The lag of every transaction that a consumer received.
    """

    def __init__(self) -> None:
        self.tps: list[float] = []
        self.costs_us: list[float] = []
        self.lags_us: list[int] = []

    def measure(self, target: Target, arguments: argparse.Namespace) -> None:
        """Run pgbench once and record its throughput and CPU time."""
        result = measure(target, arguments.script, "prepared", arguments.clients, arguments.seconds)
        self.tps.append(result.tps)
        self.costs_us.append(result.cpu_us)

    def report(self, target: Target, label: str, alone: Rates) -> None:
        """Print the medians, their ratios to the run without consumers (`alone`), and the lag."""
        rate = median(ours / theirs for ours, theirs in zip(self.tps, alone.tps, strict=True))
        cost = median(ours / theirs for ours, theirs in zip(self.costs_us, alone.costs_us, strict=True))
        late = sorted(self.lags_us)
        lag = f", lag p50 {_percentile(late, 0.5):.1f} ms, p99 {_percentile(late, 0.99):.1f} ms" if late else ""
        print(
            f"{target.name:10} {label:14} {median(self.tps):7.0f} tps ({rate:.2f}), {median(self.costs_us):5.0f} us of "
            f"CPU time each ({cost:.2f}){lag}",
            flush=True,
        )


def _with_slots(target: Target, count: int) -> list[str]:
    names = [f"stream{place}" for place in range(count)]
    client = ReplicationClient(target)
    for name in names:
        client.command(f"CREATE_REPLICATION_SLOT {name} LOGICAL pgoutput (SNAPSHOT 'nothing')")
    client.close()
    return names


def _drop_slots(target: Target, names: list[str]) -> None:
    client = ReplicationClient(target)
    for name in names:
        client.command(f"DROP_REPLICATION_SLOT {name} WAIT")
    client.close()


def costs(target: Target, arguments: argparse.Namespace) -> None:
    """Measure and print the overhead and the lag of consumers that are caught up."""
    found = {
        "alone": Rates(),
        **{f"{count} following": Rates() for count in arguments.followers},
        "1 not reading": Rates(),
    }
    for _ in range(arguments.rounds):
        found["alone"].measure(target, arguments)
        for count in arguments.followers:
            names = _with_slots(target, count)
            consumers = [Consumer(target, name, PUBLICATION) for name in names]
            time.sleep(0.5)
            rates = found[f"{count} following"]
            rates.measure(target, arguments)
            for consumer in consumers:
                consumer.stop()
                rates.lags_us.extend(consumer.lags_us)
            _drop_slots(target, names)
        names = _with_slots(target, 1)
        silent = ReplicationClient(target)
        silent.start(names[0], PUBLICATION)
        found["1 not reading"].measure(target, arguments)
        silent.close()
        _drop_slots(target, names)
    for label, rates in found.items():
        rates.report(target, label, found["alone"])


def catching_up(target: Target, arguments: argparse.Namespace) -> float:
    """Print and return the transactions per second that a lagging consumer receives."""
    names = _with_slots(target, 1)
    done = 0
    while done < arguments.behind:
        done += int(measure(target, arguments.script, "prepared", arguments.clients, 5).tps * 5)
    client = ReplicationClient(target)
    client.start(names[0], PUBLICATION)
    began, count = time.perf_counter(), 0
    while count < arguments.behind:
        count += client.receive()[0]
    seconds = time.perf_counter() - began
    client.close()
    _drop_slots(target, names)
    print(f"{target.name:10} catching up    {count / seconds:8.0f} transactions a second", flush=True)
    return count / seconds


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description="The change stream of Boreal and PostgreSQL side by side")
    parser.add_argument("--scale", type=int, default=10)
    parser.add_argument("--seconds", type=int, default=5)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--clients", type=int, default=16)
    parser.add_argument("--followers", type=int, nargs="+", default=[1, 4])
    parser.add_argument("--script", choices=list(SCRIPTS), default="simple-update")
    parser.add_argument("--behind", type=int, default=100_000, help="transactions to catch up with; 0: none")
    arguments = parser.parse_args()
    port = free_port()
    with PostgresServer(SETTINGS, port=port) as postgresql, boreal_server() as boreal:
        assert postgresql.process is not None
        targets = (Target("PostgreSQL", "127.0.0.1", port, postgresql.process.pid), boreal)
        for target in targets:
            run("pgbench", target, "-i", "-q", "-s", str(arguments.scale))
            run("psql", target, "-c", f"create publication {PUBLICATION} for all tables")
        for target in targets:
            costs(target, arguments)
        if arguments.behind:
            reference, ours = [catching_up(target, arguments) for target in targets]
            print(f"catching up: {ours / reference:.2f} times PostgreSQL's rate")


if __name__ == "__main__":
    main()
