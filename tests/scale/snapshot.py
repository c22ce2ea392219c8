"""The cost of a base snapshot by range, by process: through the member, and uploaded by the storage nodes.

The archive is a directory. The storage nodes first run without the setting `archive`, so that the member copies their
ranges, and then with it. For each measurement the base snapshots are deleted, and the member is started again, which
makes it take one. A last one shows what an unchanged database costs when the archive still has its files.
"""

from __future__ import annotations

import os
import random
import shutil
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import psycopg

from tests.scale.cluster import Cluster, Node, cluster

RANGES, FILES = "ranges", "files"
"""The archive's folders for the manifests of base snapshots by range, and for their files."""
ROW_BYTES = 200
BATCH_ROWS = 5000
POLL_SECONDS = 0.05
SECONDS_MAX = 1800.0


class Usage(NamedTuple):
    """A process's CPU time, including that of ended threads, and the bytes that it has written to files and sockets."""

    cpu_seconds: float
    written_bytes: int


def run(nodes_count: int, data_mb: int, range_mb: int) -> bool:
    """Print the results. Return whether the member had the smallest share once the storage nodes uploaded."""
    common = {"range_bytes_max": str(range_mb << 20)}
    names = [f"s{number}" for number in range(1, nodes_count + 1)]
    with tempfile.TemporaryDirectory() as folder, cluster({"n1": {"roles": "journal", **common}}) as nodes:
        nodes.add({name: {"roles": "storage", **common} for name in names} | {"g1": {"roles": "frontend"}})
        _load(nodes["g1"].url, data_mb)
        nodes.pop("g1").stop()
        print(f"{data_mb} MB of rows in {len(nodes.settled()['ranges'])} ranges", flush=True)

        archive = Path(folder)
        nodes["n1"].environment["BOREAL_ARCHIVE"] = folder
        _restart(nodes["n1"])
        position = nodes["n1"].get("/status")["position"]
        _wait(nodes, lambda: nodes["n1"].get("/status").get("archive_position", 0) >= position, 1.0)
        _wait(nodes, lambda: _is_complete(archive))
        _measure("through the member", nodes, archive, (RANGES, FILES))
        for name in names:
            nodes[name].environment["BOREAL_ARCHIVE"] = folder
            _restart(nodes[name])
        nodes.settled()
        used = _measure("by the storage nodes", nodes, archive, (RANGES, FILES))
        _measure("the same again, without changes", nodes, archive, (RANGES,))
    return min(used, key=used.__getitem__) == "n1"


def _load(url: str, data_mb: int) -> None:
    chance = random.Random(1)
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("CREATE TABLE filler (id int PRIMARY KEY, payload bytea NOT NULL)")
        for first in range(0, (data_mb << 20) // ROW_BYTES, BATCH_ROWS):
            with connection.cursor().copy("COPY filler FROM STDIN (FORMAT binary)") as copy:
                copy.set_types(["int4", "bytea"])
                for number in range(first, first + BATCH_ROWS):
                    copy.write_row((number, chance.randbytes(ROW_BYTES)))


def _restart(node: Node) -> None:
    node.stop()
    node.start()


def _usage(node: Node) -> Usage:
    counters = dict(line.split(": ") for line in Path(f"/proc/{node.pid}/io").read_text().splitlines())
    ticks = Path(f"/proc/{node.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return Usage(sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK"), int(counters["wchar"]))


def _wait(nodes: Cluster, condition: Callable[[], bool], poll_seconds: float = POLL_SECONDS) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while not condition():
        nodes.check()
        if time.monotonic() > deadline:
            raise SystemExit(
                f"the archive is incomplete after {SECONDS_MAX:g} s:\n{nodes['n1'].log.read_text()[-3000:]}"
            )
        time.sleep(poll_seconds)


def _is_complete(archive: Path) -> bool:
    """Check whether a base snapshot has its list of parts, whose name begins with a position."""
    return any(archive.glob(f"{RANGES}/*/[0-9]*"))


def _measure(title: str, nodes: Cluster, archive: Path, deleted: tuple[str, ...]) -> dict[str, Usage]:
    """Have the member take a base snapshot, and print and return what each process has used for it."""
    nodes["n1"].stop()
    for name in deleted:
        shutil.rmtree(archive / name)
    old_files = set(archive.glob(f"{FILES}/*"))
    nodes["n1"].start()

    _wait(nodes, (archive / RANGES).exists)  # the system keys are stored, and the ranges come next
    before, began = {name: _usage(node) for name, node in nodes.items()}, time.monotonic()
    _wait(nodes, lambda: _is_complete(archive))
    seconds, after = time.monotonic() - began, {name: _usage(node) for name, node in nodes.items()}

    size_bytes = sum([int(path.name.split("_")[0].split("-")[1]) for path in archive.glob(f"{RANGES}/*/manifest-*")])
    new_bytes = sum([path.stat().st_size for path in set(archive.glob(f"{FILES}/*")) - old_files])
    print(f"\n{title}: {size_bytes / 1e6:.0f} MB in {seconds:.1f} s, of which {new_bytes / 1e6:.1f} MB are new")
    print("process  CPU time  share      written")
    used = {
        name: Usage(each.cpu_seconds - before[name].cpu_seconds, each.written_bytes - before[name].written_bytes)
        for name, each in after.items()
    }
    total_seconds = sum([each.cpu_seconds for each in used.values()])
    for name, (cpu_seconds, written_bytes) in used.items():
        share = cpu_seconds / total_seconds
        print(f"{name:<7}  {cpu_seconds:>6.2f} s  {share:>5.0%}  {written_bytes / 1e6:>8.1f} MB", flush=True)
    return used
