"""Runs the benchmarks of `loadtest` on new servers and collects the value of every round."""

from __future__ import annotations

import os
import platform
import re
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from itertools import chain, product
from pathlib import Path

from msgspec.structs import replace

from loadtest import applications, bulk, compare, galera, operators, patterns, shop, single_node, tpch
from loadtest.application_queries import QUERIES, Query
from loadtest.builds import ROOT, wait_until_idle
from loadtest.cpu_time import Times
from loadtest.datasets import connect, loaded_servers
from loadtest.report import two_regions
from loadtest.report.commands import COMMANDS
from loadtest.report.page import REGIONS, SECTIONS
from loadtest.report.results import THROUGHPUT_UNIT, Environment, Measurement, Results, Sizes
from loadtest.target import Target
from loadtest.tpcc import __main__ as tpcc
from loadtest.tpcc import tables as tpcc_tables
from loadtest.tpcc.conditions import violated
from loadtest.tpcc.values import Scale
from loadtest.tpch_queries import TPCH_QUERIES

FULL = Sizes(
    rounds=3, pgbench_seconds=2, pgbench_scale=10, pgbench_protocols=compare.PROTOCOLS, shop_orders=shop.ORDERS,
    tpch_scale=0.1, bulk_rows=200_000, write_seconds=30,
)  # fmt: skip
"""Sizes for a run of about 45 minutes on two idle cores."""
QUICK = Sizes(
    rounds=2, pgbench_seconds=1, pgbench_scale=1, pgbench_protocols=("prepared",), shop_orders=3000, tpch_scale=0.002,
    bulk_rows=5000,
)  # fmt: skip

_CLIENTS = (1, 8)
_SCRIPT_NAMES = {"select-only": "Select-only", "tpcb-like": "TPC-B", "simple-update": "Simple-update"}
_ORM_NAMES = {"django": "Django", "sqlalchemy": "SQLAlchemy", "prisma": "Prisma", "rails": "Rails"}
_SETTINGS = (
    "fsync", "synchronous_commit", "wal_sync_method", "full_page_writes", "shared_buffers", "work_mem", "max_wal_size",
    "max_parallel_workers_per_gather", "autovacuum",
)  # fmt: skip


def has_uncommitted_changes() -> bool:
    """Return whether the working tree differs from its commit, apart from the files that this tool writes."""
    return bool(_git("status", "--porcelain", "--", ".", ":!docs/reference/benchmarks*"))


def measure_again(saved: Results, name: str, remark: str | None) -> Results:
    """Return the results with one section measured anew, for which the page also shows `remark`."""
    new, outputs = measure_all(quick=saved.quick, only=name), dict(saved.outputs)
    if name in COMMANDS:
        outputs[name] = COMMANDS[name].run()
        print(outputs[name], flush=True)
    merged = saved.workloads | new.workloads
    workloads = {each: merged[each] for each in SECTIONS if each in merged}
    environment = replace(new.environment, remark=remark) if remark else new.environment
    return replace(saved, workloads=workloads, outputs=outputs, separate=saved.separate | {name: environment})


def measure_all(*, quick: bool, only: str | None = None) -> Results:
    """Run all workloads, or one, and print progress. Raise RuntimeError if one fails or the servers' results differ."""
    sizes = QUICK if quick else FULL
    environment = _environment()
    workloads: dict[str, Iterator[Measurement]] = {
        "pgbench-one-node": _pgbench(sizes, replicated=False),
        "pgbench-three-nodes": _pgbench(sizes, replicated=True),
        "tpcc": _tpcc(sizes, tpcc.QUICK if quick else Scale()),
        "applications": _applications(sizes, {"same": QUERIES}),
        "changing-texts": _applications(sizes, {"traced": QUERIES[::5], "new": QUERIES[::5]}),
        "patterns": _patterns(sizes),
        "operators": _operators(sizes),
        "tpch": _tpch(sizes),
        "bulk": _bulk(sizes),
        "startup": _startup(sizes),
    }
    if only == REGIONS:
        environment = replace(environment, mariadb_version=galera.version())
        workloads[REGIONS] = _regions(sizes)
    measured = {}
    for name, measurements in workloads.items():
        if only not in (None, name):
            continue
        began = time.perf_counter()
        measured[name] = list(measurements)
        print(f"{name}: finished in {time.perf_counter() - began:.0f} s", flush=True)
    return Results(quick, environment, sizes, measured)


def _git(*arguments: str) -> str:
    done = subprocess.run(["git", "-C", ROOT, *arguments], capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"cannot identify the commit; run this in a git clone of Boreal: {done.stderr.strip()}")
    return done.stdout.strip()


def _environment() -> Environment:
    load_average = os.getloadavg()[0]
    model = re.search(r"^model name\s*: (.+)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    with compare.postgresql_server() as server, connect(server) as connection:
        shown = {
            name: str(connection.execute("SELECT current_setting(%s)", (name,)).fetchall()[0][0])
            for name in ("server_version", *_SETTINGS)
        }
    return Environment(
        commit=_git("rev-parse", "HEAD"),
        uncommitted_changes=has_uncommitted_changes(),
        date=datetime.now(UTC).date().isoformat(),
        cpu_model=model[1] if model else platform.machine(),
        cores=len(os.sched_getaffinity(0)),
        memory_gib=round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / (1 << 30), 1),
        load_average=round(load_average, 1),
        python_version=platform.python_version(),
        postgresql_version=shown.pop("server_version"),
        postgresql_settings=shown,
    )


def _regions(sizes: Sizes) -> Iterator[Measurement]:
    measurements = two_regions.measure(sizes.rounds, 4 * sizes.pgbench_seconds)
    yield from sorted(measurements, key=lambda each: each.name.startswith("Near"))


def _pgbench(sizes: Sizes, *, replicated: bool) -> Iterator[Measurement]:
    reads = product(["select-only"], () if replicated else sizes.pgbench_protocols, _CLIENTS)
    # Rounds of writes are long, so they use only the protocol with which Boreal compares worse.
    writes = product(["tpcb-like", "simple-update"], ["prepared"], _CLIENTS)
    with compare.pgbench_servers(sizes.pgbench_scale, replicated=replicated) as servers:
        for cells in chain(
            compare.measure_workloads(*servers, reads, sizes.rounds, sizes.pgbench_seconds),
            compare.measure_workloads(*servers, writes, sizes.rounds, sizes.write_seconds),
        ):
            first = cells[0]
            yield Measurement(
                f"{_SCRIPT_NAMES[first.script]}, {first.protocol}, {_clients(first.clients)}",
                THROUGHPUT_UNIT,
                [cell.boreal_tps for cell in cells],
                [cell.postgresql_tps for cell in cells],
                sum(cell.boreal_failed for cell in cells),
                [round(cell.cpu_ratio, 3) for cell in cells],
            )


def _clients(count: int) -> str:
    return "1 client" if count == 1 else f"{count} clients"


def _tpcc(sizes: Sizes, scale: Scale) -> Iterator[Measurement]:
    with compare.boreal_server() as boreal, compare.postgresql_server() as postgresql:
        for target in (boreal, postgresql):
            with connect(target) as connection:
                tpcc_tables.load(connection, scale)
        wait_until_idle(boreal)
        for clients in _CLIENTS:
            run = partial(tpcc.measure, kind="all", clients=clients, seconds=max(sizes.write_seconds, 4))
            rounds = [(run(boreal), run(postgresql)) for _ in range(sizes.rounds)]
            yield Measurement(
                f"TPC-C, {_clients(clients)}",
                THROUGHPUT_UNIT,
                [round(ours.transactions, 2) for ours, _ in rounds],
                [round(theirs.transactions, 2) for _, theirs in rounds],
                sum(ours.failed for ours, _ in rounds),
                [round(theirs.processor_ms / ours.processor_ms, 3) for ours, theirs in rounds],
            )
        with connect(boreal) as connection:
            if wrong := violated(connection):
                raise RuntimeError(f"TPC-C's consistency conditions do not hold: {'; '.join(wrong)}")


def _elapsed(name: str, times: Sequence[Sequence[Times]], unit: str = "ms", factor: int = 1) -> Measurement:
    ours, theirs = ([round(each.wall * factor, 4) for each in rounds] for rounds in times)
    # The time of a process that exits is known only in clock ticks, so a difference can be 0 or negative.
    cpu_ratios = [max(one.processor, 1e-4) / max(own.processor, 1e-4) for own, one in zip(*times, strict=True)]
    return Measurement(name, unit, ours, theirs, cpu_ratios=[float(f"{ratio:.3g}") for ratio in cpu_ratios])


def _applications(sizes: Sizes, by_texts: Mapping[str, Sequence[Query]]) -> Iterator[Measurement]:
    with loaded_servers("shop", partial(shop.load, shop=shop.Shop(sizes.shop_orders))) as targets:
        for texts, queries in by_texts.items():
            sides = [applications.Side(target, texts) for target in targets]
            for query in queries:
                name = f"{_ORM_NAMES[query.mapper]}: {query.name}" + ("" if texts == "same" else f" ({texts})")
                yield _elapsed(name, applications.measure_rounds(query, sides, sizes.rounds))


def _patterns(sizes: Sizes) -> Iterator[Measurement]:
    with loaded_servers("patterns", patterns.load) as targets:
        for pattern in patterns.PATTERNS:
            yield _elapsed(pattern.name, patterns.measure_rounds(pattern, targets, sizes.rounds))


def _operators(sizes: Sizes) -> Iterator[Measurement]:
    with loaded_servers("operators", operators.load) as targets:
        run = partial(operators.run_transactions, count=operators.TRANSACTIONS)
        rounds = [[run(each, seed=seed) for each in targets] for seed in range(sizes.rounds)]
        yield _elapsed("sysbench: oltp_read_write", [*zip(*rounds, strict=True)])
        sides = [applications.Side(target) for target in targets]
        for query in operators.QUERIES:
            yield _elapsed(f"{query.mapper}: {query.name}", applications.measure_rounds(query, sides, sizes.rounds))


def _tpch(sizes: Sizes) -> Iterator[Measurement]:
    with loaded_servers("TPC-H", partial(tpch.load, scale=sizes.tpch_scale)) as targets:
        tpch.build_columns(targets[0], sizes.tpch_scale)
        for query in TPCH_QUERIES:
            times = tpch.measure_rounds(query, targets, sizes.tpch_scale, sizes.rounds)
            if any(len(rounds) < sizes.rounds for rounds in times):
                raise RuntimeError(f"TPC-H query {query.number} took longer than {tpch.SECONDS_MAX} s")
            yield _elapsed(f"Q{query.number}: {query.name}", times, factor=1000)


def _on_new_servers[Value](
    measure: Callable[[Target], dict[str, Value]], rounds_count: int
) -> Iterator[tuple[str, list[list[Value]]]]:
    """Measure a new Boreal and then a new PostgreSQL in each round. Yield each name with each server's values."""
    ours: list[dict[str, Value]] = []
    theirs: list[dict[str, Value]] = []
    for _ in range(rounds_count):
        for server, rounds in ((compare.boreal_server(), ours), (compare.postgresql_server(), theirs)):
            with server as target:
                rounds.append(measure(target))
    for name in ours[0]:
        yield name, [[each[name] for each in rounds] for rounds in (ours, theirs)]


def _bulk(sizes: Sizes) -> Iterator[Measurement]:
    def measure(target: Target) -> dict[str, Times]:
        with tempfile.TemporaryDirectory(prefix="boreal-bulk-") as place:
            return {
                name: bulk.measure(step, target, sizes.bulk_rows, Path(place))
                for name, step in bulk.PUBLISHED_STEPS.items()
            }

    for name, times in _on_new_servers(measure, sizes.rounds):
        yield _elapsed(name, times, "s")


def _startup(sizes: Sizes) -> Iterator[Measurement]:
    def measure(target: Target) -> dict[str, float]:
        wait_until_idle(target)
        idle_mib = single_node.total_memory_mib(target)
        with single_node.connect(target) as connection:
            single_node.load(connection, "pgbench_accounts", sizes.bulk_rows)
            loaded_mib = single_node.total_memory_mib(target)
        return {
            "Time to create and start a database": round(target.ready_seconds, 4),
            "Memory when idle": round(idle_mib, 4),
            "Memory after loading a table": round(loaded_mib, 4),
        }

    for name, (ours, theirs) in _on_new_servers(measure, sizes.rounds):
        yield Measurement(name, "MiB" if name.startswith("Memory") else "s", ours, theirs)
