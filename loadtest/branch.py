"""Measures a branch of a cluster of `boreal serve` while clients write to it, and checks that the branch is exact.

    python -m loadtest.branch --megabytes 1000

Each client's transaction updates a random row of the large table and inserts a receipt. A branch must have exactly the
receipts that the source's journal has up to its position, including all that were acknowledged before the request.
The run prints one JSON object, and fails if the last branch is not exact or `boreal data verify` fails on either side.
"""

from __future__ import annotations

import argparse
import base64
import itertools
import json
import random
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from loadtest.service import Figures, Service, wait_until
from loadtest.target import foreign_environment

ROW_BYTES = 4000
BATCH_ROWS = 2000
CLIENTS = 2
SETTLE_SECONDS = 3.0


def _load(service: Service, cluster: str, row_count: int) -> None:
    with service.connect(cluster) as connection:
        connection.execute("CREATE TABLE item (id int PRIMARY KEY, updates int, filler text)")
        connection.execute("CREATE TABLE receipt (id int PRIMARY KEY)")
        for first in range(0, row_count, BATCH_ROWS):
            with connection.cursor().copy("COPY item FROM STDIN") as copy:
                for key in range(first, min(first + BATCH_ROWS, row_count)):
                    copy.write(b"%d\t0\t%s\n" % (key, base64.b64encode(random.randbytes(ROW_BYTES * 3 // 4))))


def _write(service: Service, cluster: str, keys: range, acknowledged: list[int], stop: threading.Event) -> None:
    sql = "WITH u AS (UPDATE item SET updates = updates + 1 WHERE id = %s) INSERT INTO receipt VALUES (%s)"
    with service.connect(cluster) as connection:
        for receipt in itertools.count(keys.start, CLIENTS):
            connection.execute(sql, [random.choice(keys), receipt])
            acknowledged.append(receipt)
            if stop.wait(0.005):
                return


def _megabytes(*directories: Path) -> float:
    """Return the disk space of the last directory, without the files that it shares with the others."""
    # The exit status is 1 if a running node deletes a file meanwhile.
    output = subprocess.run(["du", "-sk", *directories], capture_output=True, text=True, check=False).stdout
    return round(int(output.splitlines()[-1].split()[0]) * 1024 / 1e6, 1)


def _data(service: Service, cluster: str) -> Path:
    return service.data / "clusters" / cluster / "data"


def _branch(service: Service, source: str, acknowledged: list[int]) -> tuple[str, Figures]:
    """Make one branch, and check that it has the acknowledged receipts. Return its identifier and its figures."""
    required, began = set(acknowledged), time.monotonic()
    branch = service.branch(source)
    figures = {"active_seconds": round(time.monotonic() - began, 2), "commits": len(acknowledged) - len(required)}
    figures["created_megabytes"] = _megabytes(_data(service, source), _data(service, branch))
    service.query(branch, "SELECT 1 FROM item WHERE id = 0")
    figures["first_read_seconds"] = round(time.monotonic() - began, 2)
    time.sleep(SETTLE_SECONDS)
    figures["running_megabytes"] = _megabytes(_data(service, source), _data(service, branch))
    if not required <= {key for (key,) in service.query(branch, "TABLE receipt")}:
        raise RuntimeError("the branch lacks acknowledged commits")
    print(figures, file=sys.stderr)  # the other checks take minutes
    return branch, figures


def _check_exact(service: Service, source: str, branch: str, loaded_position: int) -> None:
    position = int((_data(service, branch) / "branched-from").read_text().split()[-1])
    found = {key for (key,) in service.query(branch, "TABLE receipt")}
    history = f"SELECT (key ->> 'id')::int FROM sys.journal WHERE \"table\" = 'receipt' AND position <= {position}"
    if found != {key for (key,) in service.query(source, f"{history} AND position > {loaded_position}")}:
        raise RuntimeError(f"the branch does not have the receipts up to position {position}")
    if service.query(branch, "SELECT sum(updates) FROM item") != [(len(found),)]:
        raise RuntimeError("the branch has a part of a transaction")


def measure(directory: Path, megabytes: int, count: int) -> dict[str, object]:
    """Make `count` branches of a table of this size, and return the figures. Raise an error if a check fails."""
    row_count, stop = megabytes * 1_000_000 // ROW_BYTES, threading.Event()
    acknowledged: list[int] = []
    with Service(directory) as service, ThreadPoolExecutor(CLIENTS) as threads:
        source = service.create()
        _load(service, source, row_count)
        [(loaded_position,)] = service.query(source, "SELECT position FROM sys.journal ORDER BY position DESC LIMIT 1")
        shares = [range(number, row_count, CLIENTS) for number in range(CLIENTS)]
        clients = [threads.submit(_write, service, source, keys, acknowledged, stop) for keys in shares]
        try:
            wait_until(lambda: len(acknowledged) > 100)
            branches = dict(_branch(service, source, acknowledged) for _ in range(count))
        finally:
            stop.set()
        for client in clients:
            client.result()
        _check_exact(service, source, list(branches)[-1], loaded_position)
    for cluster in source, list(branches)[-1]:
        command = [sys.executable, "-m", "deploy.cli", "data", "verify", "--data", str(_data(service, cluster))]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, env=foreign_environment())
    return {"table_megabytes": _megabytes(_data(service, source) / "view"), "branches": list(branches.values())}


def main() -> None:
    """Run the benchmark in a temporary directory."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=1000, help="size of the rows")
    parser.add_argument("--count", type=int, default=5, help="number of branches")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="boreal-") as directory:
        print(json.dumps(measure(Path(directory), options.megabytes, options.count)))


if __name__ == "__main__":
    main()
