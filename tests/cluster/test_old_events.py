"""A member with an empty disk can join a cluster whose members have removed their old events.

Method: two full nodes and a witness run as real processes and retain only the last few seconds of history. While a
client writes, one member after another loses its disk, is removed and is added again. No journal reaches back far
enough, so the member receives a base snapshot. At the end all nodes must have the rows that were written, and `boreal
data verify` must pass on their data directories. In `make fuzz` this repeats for many rounds, and the joining member
or its source is killed during the transfer.
"""

from __future__ import annotations

import json
import random
import shutil
import threading
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest

from deploy.server.admin.api import ControlError, MemberOrder, send_admin_request
from deploy.server.data.retention import LENT_SECONDS
from loadtest.target import free_port
from tests.server import Server
from tests.tiers import FUZZ

ROUNDS = 12 if FUZZ else 1
SECONDS_MAX = LENT_SECONDS + 120
"""A member that has lent its base snapshot removes no events for up to `LENT_SECONDS`."""
NAMES = ("n1", "n2", "n3")
ROWS = 200

pytestmark = [pytest.mark.xdist_group("old events"), pytest.mark.timeout(300 * ROUNDS)]


class Writer:
    """A background writer that reconnects to its node as needed. `rows` holds the acknowledged values."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self.rows: dict[int, int] = {}

    def __enter__(self) -> Writer:
        with self._server.connect() as client:
            client.execute("CREATE TABLE IF NOT EXISTS t (i int PRIMARY KEY, n int, padding text)")
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def _run(self) -> None:
        count = 0
        while not self._ended.is_set():
            with suppress(psycopg.OperationalError), self._server.connect() as client:
                while not self._ended.is_set():
                    count += 1
                    row = count % ROWS
                    client.execute(
                        "INSERT INTO t VALUES (%s, %s, repeat('x', 1500)) ON CONFLICT (i) DO UPDATE SET n = excluded.n",
                        (row, count),
                    )
                    self.rows[row] = count
                    time.sleep(0.005)


@pytest.fixture(params=["base snapshot", "archive"])
def servers(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[list[Server]]:
    ports = {name: free_port() for name in NAMES}
    members = ",".join(f"{name}=127.0.0.1:{port}{'/witness' * (name == 'n3')}" for name, port in ports.items())
    found = [
        Server(
            node_id=str(number),
            node_name=name,
            members=members,
            peer_tls="off",
            archive=str(tmp_path) if request.param == "archive" else "",
            leader_preferred="n1",
            join_seconds="25",  # a node that starts without the others prints a different ready line
            retention_hours="0.0002",
            journal_retention_hours="0.0005",
            conflict_window_seconds="1",
            journal_segment_bytes="65536",
            **({"roles": "journal"} if name == "n3" else {}),
        )
        for number, name in enumerate(NAMES, 1)
    ]
    with ThreadPoolExecutor() as pool:
        list(pool.map(Server.start, found))
    try:
        yield found
    finally:
        for server in found:
            server.kill()
            shutil.rmtree(server.directory)


def status(server: Server) -> dict[str, Any]:
    with urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/status", timeout=30) as answer:
        found: dict[str, Any] = json.load(answer)
        return found


def wait_for(what: str, *servers: Server, least: int) -> None:
    """Wait until the status field `what` is at least `least` on all `servers`."""
    deadline = time.monotonic() + SECONDS_MAX
    for server in servers:
        while True:
            with suppress(OSError):
                found = status(server)
                if found.get(what, 0) >= least:
                    break
            assert time.monotonic() < deadline, f"{what}: {found}\n{server.log.read_text()[-3000:]}"
            time.sleep(0.2)


def change_membership(server: Server, wanted: MemberOrder) -> None:
    """Send a membership request, retrying until the node is the leader again (`leader_preferred`)."""
    deadline = time.monotonic() + SECONDS_MAX
    while True:
        try:
            send_admin_request(server.data, wanted)
            return
        except ControlError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def lose_disk(server: Server, servers: list[Server]) -> None:
    """Delete the node's data, remove the node from the cluster, and add it under a new name."""
    name, new_name = server.settings["node_name"], server.settings["node_name"] + "x"
    port = int(server.settings["members"].split(f"{name}=127.0.0.1:")[1].split(",")[0].split("/")[0])
    server.kill()
    shutil.rmtree(server.data)
    change_membership(servers[0], MemberOrder("remove", name))
    change_membership(servers[0], MemberOrder("add", new_name, "127.0.0.1", port, name.startswith("n3")))
    for each in servers[1:]:
        each.settings["members"] = each.settings["members"].replace(f"{name}=", f"{new_name}=")
    server.settings["node_name"] = new_name
    server.settings["joining"] = "true"


@pytest.mark.fuzz
@pytest.mark.release
def test_a_member_with_an_empty_disk(servers: list[Server]) -> None:
    chance = random.Random(1)
    first = servers[0]
    with Writer(first) as writer:
        for number in range(ROUNDS):
            wait_for("journal_begins", *servers, least=status(first)["journal_begins"] + 1)
            for server in servers[1:]:
                lose_disk(server, servers)
                if FUZZ and number:
                    server.launch()
                    time.sleep(chance.uniform(0.1, 5))
                    chance.choice((first, server)).kill()
                    if server.process is not None:
                        with suppress(RuntimeError):
                            server.wait_until_ready()
                    for each in (first, server):
                        each.kill()
                        each.start()
                else:
                    server.start()
                wait_for("journal_position", server, least=status(first)["journal_position"])
                assert status(server)["journal_begins"] > 1
                change_membership(first, MemberOrder("promote", server.settings["node_name"]))
    wait_for("journal_position", *servers, least=status(first)["journal_position"])
    for server in servers[:2]:
        with server.connect() as client:
            assert dict(client.execute("SELECT i, n FROM t").fetchall()).items() >= writer.rows.items()
    for server in servers:
        assert server.stop() == 0
    for server in servers[:2]:
        assert server.verify()["ok"]
