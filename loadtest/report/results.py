"""The raw results of one benchmark run, as they are saved in results.json, and the ratios derived from them."""

from __future__ import annotations

import hashlib
import statistics
from pathlib import Path

import msgspec

THROUGHPUT_UNIT = "transactions/s"
"""The only unit in which a higher value is better."""


class Sizes(msgspec.Struct, frozen=True):
    """The parameters of a run."""

    rounds: int
    pgbench_seconds: int
    pgbench_scale: int
    pgbench_protocols: tuple[str, ...]
    shop_orders: int
    tpch_scale: float
    bulk_rows: int
    write_seconds: int = 2


class Environment(msgspec.Struct, frozen=True):
    """The source code, machine and software of a run. `load_average` is for the minute before it.

    `remark` is what the person who has measured says about the machine, such as its other work.
    """

    commit: str
    uncommitted_changes: bool
    date: str
    cpu_model: str
    cores: int
    memory_gib: float
    load_average: float
    python_version: str
    postgresql_version: str
    postgresql_settings: dict[str, str]
    mariadb_version: str | msgspec.UnsetType = msgspec.UNSET
    remark: str | msgspec.UnsetType = msgspec.UNSET


class Measurement(msgspec.Struct, frozen=True):
    """One table row: each server's value in each round, and the transactions that failed on Boreal in all rounds.

    `cpu_ratios` has PostgreSQL's CPU time divided by Boreal's in each round, where that is measured. `galera` has
    the latencies of MariaDB with Galera, which only the comparison in two regions measures.
    """

    name: str
    unit: str
    boreal: list[float]
    postgresql: list[float]
    failed_transactions: int = 0
    cpu_ratios: list[float] = []
    galera: list[float] | msgspec.UnsetType = msgspec.UNSET

    @property
    def of_galera(self) -> Measurement | None:
        """Return the same row with Galera in Boreal's place, or None if Galera was not measured."""
        return Measurement(self.name, self.unit, self.galera, self.postgresql) if self.galera else None

    @property
    def ratios(self) -> list[float]:
        """Return the ratio of each round, oriented so that more than 1 means that Boreal did better."""
        pairs = zip(self.boreal, self.postgresql, strict=True)
        return [ours / theirs if self.unit == THROUGHPUT_UNIT else theirs / ours for ours, theirs in pairs]

    @property
    def ratio(self) -> float:
        """Return the median of the rounds' ratios."""
        return statistics.median(self.ratios)


class Results(msgspec.Struct, frozen=True):
    """A whole run. The keys of `workloads` are also the file names of the charts.

    Attributes:
        outputs: The output of each of `commands.COMMANDS` that has been run.
        separate: The environment of each section that was measured apart from the run.
    """

    quick: bool
    environment: Environment
    sizes: Sizes
    workloads: dict[str, list[Measurement]]
    outputs: dict[str, str] = {}
    separate: dict[str, Environment] = {}


def save(results: Results, path: Path) -> None:
    """Write the results as indented JSON."""
    path.write_bytes(msgspec.json.format(msgspec.json.encode(results), indent=1) + b"\n")


def read(path: Path) -> Results:
    """Read saved results. Raise OSError if the file is unreadable and msgspec.DecodeError if it is invalid."""
    return msgspec.json.decode(path.read_bytes(), type=Results)


def fingerprint(measurements: list[Measurement]) -> str:
    """Return a hash of the measurements. A chart contains it, so that a test can detect an outdated chart."""
    return hashlib.sha256(msgspec.json.encode(measurements)).hexdigest()[:16]


def format_number(value: float, digits: int = 3) -> str:
    """Format a positive number with `digits` significant digits, without an exponent."""
    rounded = f"{value:.{digits - 1}e}"
    decimals = max(0, digits - 1 - int(rounded.partition("e")[2]))
    return f"{float(rounded):,.{decimals}f}"


def format_ratio(ratio: float) -> str:
    """Format a ratio with two decimals, or with two significant digits if it is below 0.1 or at least 10."""
    return f"{ratio:.2f}" if 0.1 <= ratio < 10 else format_number(ratio, 2)
