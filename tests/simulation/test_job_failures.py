"""Tests that background jobs end whatever their size or error, and that they store and read bounded amounts.

Method: the SQL simulation with small limits, in which the clients submit three index builds. The run itself fails
if a job does not end.
"""

from __future__ import annotations

from functools import partial
from unittest.mock import Mock

import pytest

from frontend.services.jobs import index_builds
from frontend.transaction.transaction import Transaction
from storage.mvcc.index_jobs import Job, encode_job
from tests.simulation import sql
from tests.simulation.run import SQL, run_seed

EXPRESSIONS = {"a": "repeat(x, 2000)", "b": "repeat(x, 6000)", "c": "repeat(x, 20000)::int"}
"""Index keys: one row fits into a transaction; none fits; the error is long."""


@pytest.mark.long
def test_jobs_end_with_small_records(monkeypatch: pytest.MonkeyPatch) -> None:
    async def build(client: sql.SqlClient, connection: sql.Connection) -> None:
        for name, expression in EXPRESSIONS.items():
            await connection.query(f"CREATE INDEX ASYNC IF NOT EXISTS wide_{name} ON wide (({expression}))")

    encode = Mock(wraps=encode_job)
    schema = "CREATE TABLE wide (x text)", "INSERT INTO wide VALUES ('x'), ('y'), ('z')"
    monkeypatch.setattr(sql, "SCHEMA", (*sql.SCHEMA, *schema))
    monkeypatch.setattr(sql.SqlClient, "_define", build)
    monkeypatch.setattr(index_builds, "encode_job", encode)
    monkeypatch.setattr(index_builds, "Transaction", partial(Transaction, bytes_max=5000))
    monkeypatch.setattr(index_builds, "BYTES_MAX", 1000)
    monkeypatch.setattr(index_builds, "POLLED_MAX", 2)  # the third job needs a poll that continues
    assert run_seed(1, SQL).problems == []
    jobs: list[Job] = [call.args[0] for call in encode.call_args_list]
    assert {(job.name[-1], job.sqlstate) for job in jobs if job.is_over} == {("a", ""), ("b", "54000"), ("c", "22P02")}
    assert max(len(encode_job(job)) for job in jobs) < 2000
