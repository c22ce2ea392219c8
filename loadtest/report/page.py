"""Renders benchmark results as the Markdown text of docs/reference/benchmarks.md."""

from __future__ import annotations

import statistics
import textwrap
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from loadtest.report.commands import COMMANDS
from loadtest.report.results import Measurement, Results, format_number, format_ratio


class Section(NamedTuple):
    """A workload's title and description. The description is a format string over `results.Sizes`."""

    title: str
    description: str


REGIONS = "regions"
"""The section at the top of the page. It measures the network more than the servers, so the summary leaves it out."""

SECTIONS = {
    REGIONS: Section(
        "Users in two regions",
        "Users work in two regions, with a simulated round trip of 80 ms that has unequal directions and "
        "jitter. Boreal is a fleet with `profile = postgres`, and users connect to the host of their region's "
        "voter. PostgreSQL has "
        "its primary in the near region and a synchronous standby in the far one, so neither system loses a commit "
        "with a region. All its users connect to the primary; an application that sends reads to the standby, or uses "
        "stored procedures, would need fewer round trips. TPC-C has four small warehouses with one terminal each, "
        "which runs all five transactions without think times. These are not official TPC-C results. Wagtail, a "
        "content management system, runs its project template with one process and one user in each region. A round "
        "records median latencies, including retries, and has only one or a few samples of operations that take "
        "seconds. A ratio of 5 means that Boreal takes a fifth of the time.",
    ),
    "pgbench-one-node": Section(
        "Transactions on one node",
        "PostgreSQL's `pgbench` runs at scale {0.pgbench_scale} for {0.pgbench_seconds} s per round of reads and "
        "{0.write_seconds} s per round of writes. Select-only reads "
        "one row by its primary key. Simple-update updates a row, reads it and inserts another. TPC-B also updates two "
        'small tables, so its clients wait for each other\'s row locks. "Simple" sends each statement as text, and '
        '"prepared" uses prepared statements. A round may end before the checkpoint or compaction that it causes.',
    ),
    "pgbench-three-nodes": Section(
        "Transactions on three nodes",
        "The `pgbench` workloads that write run against the leader of two full Boreal nodes and a witness, and against "
        "a PostgreSQL primary with two standbys (`synchronous_standby_names = 'ANY 1 (a, b)'`). Both acknowledge a "
        "commit when two of the three nodes have it on disk. All nodes share the machine and its disk, without network "
        "delay.",
    ),
    "tpcc": Section(
        "Order entry (TPC-C)",
        "Locust users run the five transactions of TPC-C on one node with one warehouse, without think times. The "
        "client takes much of the machine, so the throughput of the servers differs less than their CPU time. These "
        "are not official TPC-C results.",
    ),
    "applications": Section(
        "Application queries",
        "One client sends queries as Django, SQLAlchemy, Prisma and Rails generate them, to a shop database with "
        "{0.shop_orders:,} orders. A round repeats one query with the same parameters and records the median latency, "
        "so all caches are warm. Both servers must return the same rows.",
    ),
    "changing-texts": Section(
        "Statements with changing texts",
        "Every fifth application query is repeated with another text each time. A traced statement ends in a new "
        "comment, and a table is created and dropped before each round. A new statement must be planned from scratch.",
    ),
    "patterns": Section(
        "Application patterns",
        "One client runs common operations at which Boreal is weak, on tables of up to 10,000 rows. The parameters "
        "change with each execution, so caches are not warm. A first-time statement has a new alias, so it is parsed "
        "and planned from scratch, although Boreal reuses the compiled form of identical generated code. The other "
        "statements are prepared. Both servers must return the same results.",
    ),
    "operators": Section(
        "Ranges and operators",
        "One client runs the transaction of sysbench's `oltp_read_write`, and queries that apply an operator to each "
        "of 10,000 rows.",
    ),
    "tpch": Section(
        "Analytical queries (TPC-H)",
        "One client runs queries derived from TPC-H, which join and aggregate large parts of the database, at scale "
        "factor {0.tpch_scale}. Each query uses a new connection, and Boreal has built its columns before. "
        "PostgreSQL may use parallel workers. Both servers must return the same rows. "
        "These are not official TPC-H results.",
    ),
    "bulk": Section(
        "Bulk operations",
        "Each round starts a new server and loads {0.bulk_rows:,} rows of ten columns with COPY. It loads a tenth as "
        "many into a second table, with 1,000 rows per INSERT. It then indexes the first table, dumps the database and "
        "restores it. The times include the client's work, and CPU time includes background work.",
    ),
    "startup": Section(
        "Startup time and memory",
        "Each round starts a server on an empty directory, which includes `initdb --no-sync` for PostgreSQL, and then "
        "loads {0.bulk_rows:,} rows with COPY. Memory is the resident memory of all server processes, with shared "
        "memory counted once. It excludes the operating system's file cache.",
    ),
}

_GALERA = (
    "MariaDB {} with Galera has a node in each region and an arbitrator in that of Boreal's witness, over the same "
    "links. Users connect to their region's node. It has `wsrep_sync_wait = 1`, so that reads see all earlier commits, "
    "and `innodb_flush_log_at_trx_commit = 1`. Its isolation level is the one that a row names, or else READ "
    "COMMITTED. Its locks hold only on one node, so a conflict between the regions fails a transaction, which is "
    "retried. It gets a SELECT in place of each RETURNING of TPC-C, and Wagtail uses its own search code for MySQL. "
    "Its client is PyMySQL, which is pure Python, unlike psycopg. Both ratios are to PostgreSQL."
)
_FIRST_RUN_ON_A_FLEET = "2027-01-04"
_ON_A_FLEET = (
    "Boreal's nodes are a cluster of a fleet with three hosts. They use TLS between them, which this PostgreSQL build "
    "lacks."
)
_WITHOUT_A_FLEET = (
    "**These figures were measured without a fleet,** on three `boreal start` processes with a single node's defaults "
    "and no TLS between them. The benchmark now runs a fleet's cluster, whose members use TLS and smaller caches, and "
    "do not poll for a client's next message."
)


def render(results: Results) -> str:
    """Return the text of the page, which links to one chart per workload in the directory `benchmarks`."""
    blocks = ["# Benchmarks", "<!-- Generated by `python -m loadtest.report`. Do not edit. -->"]
    if results.quick:
        blocks.append(
            _paragraph(
                "**This page is a placeholder. Do not quote its numbers.** They come from a smoke test (`--quick`) "
                "with tiny data sets, possibly on a busy machine. `make benchmarks` replaces them."
            )
        )
    if REGIONS in results.workloads:
        others = dict(results.workloads)
        blocks += [*_workload(REGIONS, others.pop(REGIONS), results), "## Summary without network delay"]
        results = replace(results, workloads=others)
    blocks += [*_summary(results), *_method(results)]
    for name, measurements in results.workloads.items():
        blocks += _workload(name, measurements, results)
    for name, command in COMMANDS.items():
        if name in results.outputs:
            blocks += [f"## {command.title}", _paragraph(command.description), *_origin(name, results)]
            if command.chart:
                blocks.append(f"![{command.title}: charts of the figures below](benchmarks/{command.chart})")
            blocks.append(f"```text\n$ python -m {command.arguments}\n{results.outputs[name]}```")
    return "\n\n".join(blocks) + "\n"


def _origin(name: str, results: Results) -> Iterator[str]:
    if (own := results.separate.get(name)) is not None:
        yield _paragraph(
            f"Measured separately on {own.date} with `python -m loadtest.report --only {name}`, at commit "
            f"`{own.commit[:12]}`{' with uncommitted changes' * own.uncommitted_changes}, on {own.cores} cores with a "
            f"load average of {own.load_average}. {own.remark or ''}"
        )


def _summary(results: Results) -> Iterator[str]:
    yield _paragraph(
        f"This page compares Boreal with PostgreSQL {results.environment.postgresql_version} on one machine. **A ratio "
        "above 1 means that Boreal did better, and a ratio below 1 that it did worse.** At 0.5, Boreal has half the "
        "throughput, takes twice as long or uses twice the memory."
    )
    everything = [(each, SECTIONS[name].title) for name, rows in results.workloads.items() for each in rows]
    worse = sum(max(each.ratios) < 1 for each, _ in everything)
    better = sum(min(each.ratios) > 1 for each, _ in everything)
    worst, title = min(everything, key=lambda pair: pair[0].ratio)
    yield _paragraph(
        f"Of {len(everything)} measurements, Boreal was worse in every round in {worse} and better in every round in "
        f"{better}. The other {len(everything) - worse - better} had no consistent winner. Boreal's worst ratio is "
        f'{format_ratio(worst.ratio)}, for "{worst.name}" under "{title}".'
    )
    rows = []
    for name, measurements in results.workloads.items():
        ordered = sorted(measurements, key=lambda each: each.ratio)
        median = format_ratio(statistics.median(each.ratio for each in ordered))
        extremes = [f"{format_ratio(each.ratio)} ({each.name})" for each in (ordered[0], ordered[-1])]
        rows.append([SECTIONS[name].title, median, *extremes])
    yield _table(["Workload", "Median ratio", "Worst", "Best"], rows)


def _method(results: Results) -> Iterator[str]:
    environment = results.environment
    changes = " with uncommitted changes" if environment.uncommitted_changes else ""
    settings = ", ".join(f"`{name} = {value}`" for name, value in environment.postgresql_settings.items())
    yield "## Method"
    yield _table(
        ["Item", "Value"],
        [
            ["Boreal", f"commit `{environment.commit[:12]}`{changes}, default settings"],
            ["Date", environment.date],
            ["CPU", f"{environment.cpu_model}, {environment.cores} cores"],
            ["Memory", f"{environment.memory_gib} GiB"],
            ["Load average before the run", str(environment.load_average)],
            ["Python", environment.python_version],
            ["PostgreSQL", environment.postgresql_version],
            ["PostgreSQL settings", settings],
        ],
    )
    yield _paragraph(
        "The clients run on the same machine and share its cores with the servers, over loopback TCP. Durability is on "
        "in both systems: a commit is on disk before the client gets the reply. All data sets but one fit in memory. "
        "A Boreal node runs most of its work on one core, while PostgreSQL has a process per client, so expect lower "
        "ratios for concurrent clients on a machine with more cores."
    )
    yield _paragraph(
        f"Each measurement has {results.sizes.rounds} rounds that alternate between the servers. Background work of "
        "one server can overlap the other's round. Tables show the median, with the lowest and highest round in "
        "parentheses. The ratio is computed per round, so its median can differ from the ratio of the medians. In the "
        "charts, a bar shows the median ratio and its whisker shows the range. The ratio of CPU time is the median "
        "for all processes of the servers, and is also above 1 where Boreal did better."
    )
    yield _paragraph(
        "To repeat the run, check out the commit on an idle machine and run `make benchmarks`. It rewrites this page, "
        "the charts and the [raw results](benchmarks/results.json). [Gateways and storage nodes]"
        "(../internals/capacity.md#measured), [processes](processes.md) and "
        "[vector searches](vectors.md#performance) have their own measurements."
    )


def _workload(name: str, measurements: list[Measurement], results: Results) -> Iterator[str]:
    section = SECTIONS[name]
    yield f"## {section.title}"
    yield _paragraph(section.description.format(results.sizes))
    if name == "pgbench-three-nodes":
        is_old = results.separate.get(name, results.environment).date < _FIRST_RUN_ON_A_FLEET
        yield _paragraph(_WITHOUT_A_FLEET if is_old else _ON_A_FLEET)
    if has_galera := all(each.galera for each in measurements):
        yield _paragraph(_GALERA.format(results.separate.get(name, results.environment).mariadb_version))
    yield from _origin(name, results)
    yield f"![{section.title}: bar chart of the ratios in the table below](benchmarks/{name}.svg)"

    # A table has the columns for Galera and for CPU time only if all its rows have these figures.
    has_cpu = all(each.cpu_ratios for each in measurements)
    ratio_headings = ["Galera", "Boreal's ratio", "Galera's ratio"] if has_galera else ["Ratio"]
    yield _table(
        ["Measurement", "Unit", "Boreal", "PostgreSQL", *ratio_headings, *["Ratio of CPU time"] * has_cpu],
        [_row(each) + ([format_ratio(statistics.median(each.cpu_ratios))] if has_cpu else []) for each in measurements],
    )
    if failed := sum(each.failed_transactions for each in measurements):
        yield f"Transactions that failed on Boreal despite retries, and are not counted as throughput: {failed:,}."


def _row(measurement: Measurement) -> list[str]:
    values, ratios = [measurement.boreal, measurement.postgresql], [measurement.ratios]
    if galera := measurement.of_galera:
        values.append(galera.boreal)
        ratios.append(galera.ratios)
    return [measurement.name, measurement.unit, *map(_range, values), *(_range(each, format_ratio) for each in ratios)]


def _range(values: list[float], show: Callable[[float], str] = format_number) -> str:
    return f"{show(statistics.median(values))} ({show(min(values))} to {show(max(values))})"


def _paragraph(text: str) -> str:
    return textwrap.fill(text, 120, break_long_words=False, break_on_hyphens=False)


def _table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (header, ["---"] * len(header), *rows))
