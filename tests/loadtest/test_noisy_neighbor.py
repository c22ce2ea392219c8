"""Goal: the noisy-neighbor benchmark measures what it claims, and its expected results match PostgreSQL's.

Method: test its components separately against a real node. In `make release-check`, also do a short run and check
some expected results against PostgreSQL. `make fuzz` checks all of them.
"""

from __future__ import annotations

import signal
import time

import pytest

from loadtest.noisy_neighbor import client
from loadtest.noisy_neighbor.probe import TABLE, Probes, Waits, connect
from loadtest.noisy_neighbor.statements import ALL
from loadtest.target import Target
from tests.loadtest.test_side_by_side import run
from tests.server import Server
from tests.tiers import share

pytestmark = pytest.mark.xdist_group("side_by_side")


def test_more_than_fifty_statements_with_unique_names() -> None:
    assert len({hostile.name for hostile in ALL}) == len(ALL) > 50


def test_waits_reports_maximum_and_p99() -> None:
    assert Waits.of([number / 1000 for number in range(200, 0, -1)]) == Waits(200.0, 199.0)
    assert Waits.of([]) == Waits(0.0, 0.0)


def test_probes_detect_a_stall_and_a_statement_can_be_canceled() -> None:
    """Pausing the node for half a second delays every scheduled request of both probes, not only the current one."""
    with Server() as server:
        assert server.process is not None
        target = Target("Boreal", "127.0.0.1", server.port)
        with connect(target) as connection:
            for statement in TABLE:
                connection.execute(statement.encode())
            with Probes(target) as probes:
                connection.execute("SELECT 1")
                server.process.send_signal(signal.SIGSTOP)
                probes.begin()
                time.sleep(0.5)
                server.process.send_signal(signal.SIGCONT)
                connection.execute("SELECT 1")
                time.sleep(0.5)
                reads, writes, _ = probes.end()
                for waited in (reads, writes):
                    assert max(waited) > 0.4
                    assert sum(seconds > 0.2 for seconds in waited) > 20
            ended = client.run(
                connection,
                "SELECT count(*) FROM generate_series(1, 100000) a, generate_series(1, 100000) b",
                end=client.cancel,
                end_after_seconds=0.1,
                give_up_after_seconds=30,
            )
            assert ended.answer == "57014"
            assert ended.ending_seconds is not None


@pytest.mark.release
@pytest.mark.fuzz
def test_expected_results_match_postgresql() -> None:
    options = ["--quick", "--wait-ms", "100000", "--end-seconds", "100"]
    options += [f"--only={each.name}" for each in share(ALL, 5)]
    output = run("loadtest.noisy_neighbor", "--nodes", "postgresql", *options)
    assert "answered" not in output


@pytest.mark.release
def test_short_run() -> None:
    assert "1 of 1 statements keep all bounds" in run(
        "loadtest.noisy_neighbor", "--quick", "--only", "LIKE", "--wait-ms", "100000"
    )
