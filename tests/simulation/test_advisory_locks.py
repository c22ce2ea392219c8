"""Tests of advisory locks in a cluster whose nodes crash, stall and lose their links.

Goal: two holders of one lock never both commit.

Method: the SQL simulation, with leases that are shorter than its faults. The holder reads the last number of a table,
and inserts the next in another transaction. Only the lock prevents a duplicate.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from frontend.errors import SqlError
from frontend.locks.takeovers import Takeovers
from frontend.session.state.advisory_locks import SessionLocks
from tests.simulation import sql
from tests.simulation.run import ONE_REGION, run_seed
from tests.tiers import FUZZ, seeds

PLAN = replace(ONE_REGION, seconds=3.0, clients=1, faults=("cut", "isolate", "pause", "crash", "slow_link"))
SCHEMA = ("CREATE TABLE turn (n int)", "CREATE TABLE visit (n int)")


async def take_turn(client: sql.SqlClient, connection: sql.Connection) -> None:
    try:
        await connection.query("SELECT pg_advisory_lock(1)")
        await connection.query("INSERT INTO visit VALUES (1)")  # Members have no strong reads here.
        for _ in range(2):
            [[number, count]] = await connection.query("SELECT coalesce(max(n), 0) + 1, count(*) + 1 FROM turn")
            if number != count:
                client._history.violation(f"two holders of the lock have committed before turn {number}")
            await asyncio.sleep(0.02)
            await connection.query(f"INSERT INTO turn VALUES ({number})")
        await connection.query("SELECT pg_advisory_unlock(1)")
    except sql.Refused as error:
        connection.close()
        raise sql.Gone(str(error)) from error


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Install the workload and the short leases, and count the takeovers and the locks that were lost."""
    counts: Counter[str] = Counter()

    def counted(method: Callable[..., None]) -> Callable[..., None]:
        def call(*arguments: Any) -> None:
            counts[method.__name__] += 1
            method(*arguments)

        return call

    monkeypatch.setattr(sql, "SCHEMA", (*sql.SCHEMA, *SCHEMA))
    monkeypatch.setattr(sql.SqlClient, "_allocate", take_turn)
    for name, value in {"LOST_SECONDS": 0.05, "PROBE_SECONDS": 0.05, "PROBES_MAX": 3}.items():
        monkeypatch.setattr(f"frontend.locks.peers.{name}", value)
    for method in (Takeovers.take_over, Takeovers._lose):
        monkeypatch.setattr(Takeovers, method.__name__, counted(method))
    return counts


@pytest.mark.long
@pytest.mark.fuzz(5)
@pytest.mark.parametrize("first", seeds([13]))
def test_two_holders_never_both_commit(calls: Counter[str], first: int) -> None:
    """Any change of the messages changes what happens in a seed, so this goes on until a holder has lost its lock."""
    for seed in range(first, first + 20):
        assert run_seed(seed, PLAN).problems == []
        if FUZZ or (calls["take_over"] and calls["_lose"]):
            return
    pytest.fail(f"no session has lost its lock: {calls}")


@pytest.mark.long
def test_a_holder_commits_nothing_between_the_takeover_and_its_termination(
    calls: Counter[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The session is never terminated here, which widens that interval."""
    proposing = SessionLocks.proposing

    def noting_refusals(locks: SessionLocks) -> None:
        try:
            proposing(locks)
        except SqlError as error:
            calls[error.sqlstate] += 1
            raise

    monkeypatch.setattr(SessionLocks, "_lost", lambda _: None)
    monkeypatch.setattr(SessionLocks, "proposing", noting_refusals)
    for seed in range(13, 33):
        assert run_seed(seed, PLAN).problems == []
        if calls["57P01"]:
            return
    pytest.fail("no session has tried to commit after it had lost its lock")
