"""Storage that grows: the data is larger than any storage node's file system, and no command splits or moves anything.

One client loads random bytes, which do not compress, with COPY as fast as the cluster takes them. The keys ascend, so
every row lands in the last range. Afterwards an empty storage node joins. The data is read back after each phase.
"""

from __future__ import annotations

import hashlib
import random
import shutil
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg

from tests.scale.cluster import Cluster, cluster

ROW_BYTES = 1024
BATCH_ROWS = 1024
"""Each transaction loads one megabyte."""
SAMPLE_SECONDS = 0.05


def run(nodes_count: int, disk_mb: int, data_mb: int, range_mb: int) -> bool:
    """Print the results. Return whether the data is right, no node has half of it, and the new node has its share."""
    common = {"range_bytes_max": str(range_mb << 20)}
    storage_node = {"roles": "storage", **common}
    with cluster({"n1": {"roles": "journal", **common}}) as nodes, _peak_usage(nodes) as peaks:
        nodes.add({f"s{number}": storage_node for number in range(1, nodes_count + 1)}, disk_mb << 20)
        nodes.add({"g1": {"roles": "frontend"}})
        with psycopg.connect(nodes["g1"].url, autocommit=True) as connection:
            began = time.monotonic()
            try:
                digest = _load(connection, data_mb)
            finally:
                nodes.check()
            print(f"loaded {data_mb} MB in {time.monotonic() - began:.1f} s; each file system has {disk_mb} MB")
            before = _shares(nodes, peaks)
            is_right = _stored_digest(connection) == digest
            new, began = f"s{nodes_count + 1}", time.monotonic()
            nodes.add({new: storage_node}, disk_mb << 20)
            print(f"\n{new} has joined with an empty file system")
            after = _shares(nodes, peaks)
            is_right = is_right and _stored_digest(connection) == digest
    print(f"the data is {'right' if is_right else 'WRONG'}")
    mean = sum(after.values()) / len(after)
    return is_right and max(*before.values(), *after.values()) <= 0.5 and after[new] > mean * 0.7


def _load(connection: psycopg.Connection[Any], batches: int) -> str:
    """Load the table, and return the digest of its rows."""
    connection.execute("CREATE TABLE filler (id int PRIMARY KEY, payload bytea NOT NULL)")
    chance, digest = random.Random(1), hashlib.md5()
    for batch in range(batches):
        with connection.cursor().copy("COPY filler FROM STDIN (FORMAT binary)") as copy:
            copy.set_types(["int4", "bytea"])
            for number in range(batch * BATCH_ROWS, (batch + 1) * BATCH_ROWS):
                payload = chance.randbytes(ROW_BYTES)
                copy.write_row((number, payload))
                digest.update(f"{number}{hashlib.md5(payload).hexdigest()}".encode())
    return digest.hexdigest()


def _stored_digest(connection: psycopg.Connection[Any]) -> str:
    rows = connection.execute("SELECT id || md5(payload) FROM filler ORDER BY id")
    return hashlib.md5("".join(row for (row,) in rows).encode()).hexdigest()


def _shares(nodes: Cluster, peaks: Counter[str]) -> dict[str, float]:
    """Wait for placement to end, print a table, and return the share of the data that each storage node holds."""
    began = time.monotonic()
    storage = nodes.settled()
    total = sum(each["size_bytes"] for each in storage["ranges"])
    print(f"{len(storage['ranges'])} ranges, at rest after {time.monotonic() - began:.0f} s")
    print("node  replicas  share of the data  disk used now  at most")
    for node in storage["nodes"]:
        used = shutil.disk_usage(nodes[node["name"]].mounted_data).used
        print(
            f"{node['name']:<4}  {node['replicas']:>8}  {node['size_bytes'] / total:>17.0%}  {used >> 20:>10} MB  "
            f"{peaks[node['name']] >> 20:>4} MB"
        )
    return {node["name"]: node["size_bytes"] / total for node in storage["nodes"]}


@contextmanager
def _peak_usage(nodes: Cluster) -> Iterator[Counter[str]]:
    """Yield the most bytes that each node's file system has had in use so far."""
    peaks, ended = Counter[str](), threading.Event()

    def sample() -> None:
        while not ended.wait(SAMPLE_SECONDS):
            for name, node in [*nodes.items()]:
                if (node.mounted_data / "ranges").exists():  # by then the node has mounted its file system
                    peaks[name] = max(peaks[name], shutil.disk_usage(node.mounted_data).used)

    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        yield peaks
    finally:
        ended.set()
        sampler.join()
