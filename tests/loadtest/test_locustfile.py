"""Goal: both Locust workloads run without failures or retries and leave consistent totals.

Method: run the Locust file against a real node, then check its statistics and the tables.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from loadtest.target import foreign_environment
from tests.server import Server

ROOT = Path(__file__).parent.parent.parent


def _run(server: Server, seconds: int) -> dict[tuple[str, str], dict[str, int]]:
    """Run Locust and return its statistics by (request type, name)."""
    done = subprocess.run(
        [sys.executable, "-m", "locust", "-f", "loadtest/locustfile.py", "--headless", "-u", "12", "-r", "12"]
        + ["-t", f"{seconds}s", "--json", "--host", f"postgresql://postgres@127.0.0.1:{server.port}/postgres"],
        capture_output=True,
        text=True,
        check=False,
        cwd=ROOT,
        timeout=180,
        env=foreign_environment(),
    )
    assert done.returncode == 0, done.stderr[-4000:]
    return {(entry["method"], entry["name"]): entry for entry in json.loads(done.stdout)}


@pytest.mark.release
@pytest.mark.xdist_group("locust")
def test_both_workloads_run_without_failures() -> None:
    assert _holds(seconds=4) or _holds(seconds=30)


def _holds(seconds: int) -> bool:
    """Run the workloads and assert that the results are correct. Return False if the run was too short."""
    with Server() as server:
        entries = _run(server, seconds)
        if seconds == 4 and not {("SQL", "transfer"), ("SQL", "place order")} <= entries.keys():
            return False  # the machine is too busy
        for name in ("transfer", "browse", "look at orders", "place order"):
            assert entries["SQL", name]["num_requests"] > 0
        assert all(entry["num_failures"] == 0 for entry in entries.values())
        # on a single node, conflicting writers wait instead of aborting
        assert [name for kind, name in entries if kind == "RETRY"] == []
        transfers = entries["SQL", "transfer"]["num_requests"]
        reads = sum(entries["SQL", name]["num_requests"] for name in ("browse", "look at orders"))
        shop = sum(entry["num_requests"] for (kind, name), entry in entries.items() if kind == "SQL") - transfers
        assert 0.6 < reads / shop < 0.8
        with server.connect() as connection:
            totals = connection.execute(
                "SELECT (SELECT sum(balance) FROM bank_accounts), (SELECT sum(balance) FROM bank_tellers), "
                "(SELECT sum(balance) FROM bank_branches), (SELECT sum(delta) FROM bank_history)"
            ).fetchone()
            assert totals is not None
            assert len(set(totals)) == 1
            # Locust may stop a user between its COMMIT and its report, so there can be more commits than reports.
            committed = connection.execute("SELECT count(*) FROM bank_history").fetchone()
            assert committed is not None
            assert transfers <= int(str(committed[0])) <= transfers + 12
            assert (
                connection.execute(
                    "SELECT o.id FROM shop_orders o JOIN shop_lines l ON l.order_id = o.id GROUP BY o.id "
                    "HAVING o.total <> sum(l.quantity * l.price)"
                ).fetchall()
                == []
            )
            assert (
                connection.execute(
                    "SELECT c.id FROM shop_customers c LEFT JOIN shop_orders o ON o.customer = c.id GROUP BY c.id "
                    "HAVING c.spent <> coalesce(sum(o.total), 0)"
                ).fetchall()
                == []
            )
    return True
