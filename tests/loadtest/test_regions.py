"""Goal: the multi-region benchmarks run, perform their checks and print their results. Speed is not tested.

Method: test the helpers directly. In `make release-check`, also run each benchmark briefly, including the comparison
with PostgreSQL standbys, and a Galera cluster if its packages are installed.
"""

from __future__ import annotations

import json
import shutil
import time
from pathlib import Path
from typing import cast

import pytest

from loadtest import locks
from loadtest.regions.measure import Times, print_table
from loadtest.regions.wan import BACK_MS, OUT_MS, ROUND_TRIP_MS
from loadtest.tpcc import transactions
from loadtest.tpcc.conditions import violated
from loadtest.tpcc.values import Scale, TpccRandom
from tests.loadtest.test_side_by_side import run
from tests.server import Server

pytestmark = pytest.mark.xdist_group("side_by_side")


def test_percentiles(capsys: pytest.CaptureFixture[str]) -> None:
    assert Times.of([number / 1000 for number in range(200, 0, -1)]) == Times(200, 101.0, 199.0, 200.0)
    assert Times.of([0.0015]) == Times(1, 1.5, 1.5, 1.5)
    print_table(("name", "n"), [("a", 1.005), ("longer", 2)])
    assert capsys.readouterr().out.splitlines() == ["name    n", "a       1.00", "longer  2"]


def test_lock_figures_are_round_trips_shares_and_failures() -> None:
    seconds = [count * ROUND_TRIP_MS / 1000 for count in (1, 2, 6)]
    regions = [locks.Outcomes(seconds, 3), locks.Outcomes([], 1, ["40001", "57014", "40001"])]
    first, second = [pytest.approx(2), pytest.approx(3), "3 (75%)", "0"], ["-", "-", "1 (25%)", "2 (40001), 1 (57014)"]
    assert locks.cells(regions) == [*first, *second]


@pytest.mark.long
def test_a_lock_workload_counts_failures_and_detects_lost_updates() -> None:
    with Server() as server, server.connect() as first, server.connect() as second:
        second.execute("SET default_transaction_read_only = on")
        working, failing = locks.measure(locks.WORKLOADS["one-row"], [first, second], 0.0)
        assert (working.commits, working.failures, failing.commits, failing.failures) == (1, [], 0, ["25006"])

        forgetful = locks.WORKLOADS["one-row-autocommit"]._replace(next_work=lambda *_: lambda _: None)
        with pytest.raises(RuntimeError, match="is 0 after 2 commits"):
            locks.measure(forgetful, [first, second], 0.0)


@pytest.mark.release
def test_locks(tmp_path: Path) -> None:
    file = tmp_path / "figures"
    run("loadtest.locks", "--seconds", "1", "--json", str(file))
    found = json.loads(file.read_text())
    assert list(found) == list(locks.WORKLOADS)
    assert all(region["commits"] for regions in found.values() for region in regions)


@pytest.mark.release
@pytest.mark.skipif(shutil.which("garbd") is None, reason="needs mariadb-server, galera-4 and galera-arbitrator-4")
def test_galera_runs_tpcc_on_both_nodes_and_cannot_bypass_the_delay() -> None:
    from loadtest.galera import GaleraCluster, Session  # only the `load` extra has PyMySQL

    scale, chance = Scale(warehouses=2, districts=2, customers=20, items=50), TpccRandom(0)
    with GaleraCluster() as cluster:
        with Session(cluster.ports[0]) as session:
            session.load_tpcc(scale)
        cluster.grow()
        for port in cluster.ports:
            with Session(port) as session:
                connection = cast(transactions.Connection, session)
                for kind in (transactions.new_order, transactions.payment, transactions.delivery):
                    with session.transaction():
                        kind(chance, scale, 1)(connection)
                assert violated(connection) == []

                began = time.perf_counter()
                session.execute("UPDATE item SET i_im_id = i_im_id + 1 WHERE i_id = 1")
                assert time.perf_counter() - began > (OUT_MS + BACK_MS) / 1000

        with Session(cluster.ports[0]) as session:
            session.execute("UPDATE district SET d_next_o_id = d_next_o_id + 1")
            assert [each[:2] for each in violated(cast(transactions.Connection, session))] == ["2:"]


@pytest.mark.release
def test_hot(tmp_path: Path) -> None:
    file = tmp_path / "figures"
    run("loadtest.regions", "hot", "--sessions", "2", "--seconds", "2", "--json", str(file))
    assert all(region["committed"] and not region["others"] for region in json.loads(file.read_text())["regions"])


@pytest.mark.release
def test_round_trips() -> None:
    assert "p99" in run("loadtest.regions", "round-trips", "--seconds", "1", "--wakes", "1")


@pytest.mark.release
def test_join(tmp_path: Path) -> None:
    output = run("loadtest.regions", "join", "--events", "5000", "--before", "3")
    assert "has a vote" in output


@pytest.mark.release
def test_replicated() -> None:
    arguments = ["--replicated", "--scale", "1", "--seconds", "1", "--rounds", "1", "--clients", "4"]
    assert "lowest ratio" in run("loadtest.compare", *arguments)
