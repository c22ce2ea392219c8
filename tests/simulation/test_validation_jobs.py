"""Tests of ALTER TABLE ASYNC … VALIDATE CONSTRAINT in a cluster whose nodes crash and whose leader changes.

Goal: every job ends, and with the right outcome, while transfers keep changing the table.

Method: the SQL simulation, in which the clients submit validations instead of building indexes. One constraint holds,
and one is violated by a row that never changes. The run itself fails if a job does not end.
"""

from __future__ import annotations

from collections import Counter

import pytest

from storage.mvcc.index_jobs import Job, encode_job
from tests.simulation import sql
from tests.simulation.run import SQL, run_seed

SEEDS = 3
SCHEMA = (
    "CREATE TABLE checked (id int PRIMARY KEY, account int, n int)",
    "INSERT INTO checked SELECT n, 1, 0 FROM generate_series(1, 39) n UNION ALL SELECT 40, 1, -1",
    "ALTER TABLE checked ADD CONSTRAINT violated CHECK (n >= 0) NOT VALID",
)


async def validate(client: sql.SqlClient, connection: sql.Connection) -> None:
    await connection.query("ALTER TABLE ASYNC checked VALIDATE CONSTRAINT violated")
    await connection.query(
        "ALTER TABLE ledger DROP CONSTRAINT IF EXISTS holds,"
        " ADD CONSTRAINT holds FOREIGN KEY (source) REFERENCES account NOT VALID;"
        "ALTER TABLE ASYNC ledger VALIDATE CONSTRAINT holds"
    )


def test_validations_survive_faults(monkeypatch: pytest.MonkeyPatch) -> None:
    outcomes: Counter[tuple[str, str, str]] = Counter()

    def record(job: Job) -> bytes:
        outcomes[job.name, job.status, job.sqlstate] += job.is_over
        return encode_job(job)

    monkeypatch.setattr(sql, "SCHEMA", (*sql.SCHEMA, *SCHEMA))
    monkeypatch.setattr(sql.SqlClient, "_define", validate)
    monkeypatch.setattr("frontend.services.jobs.index_builds.encode_job", record)
    monkeypatch.setattr("frontend.services.jobs.index_builds.PROGRESS_SECONDS", -1.0)  # a batch for each chunk
    monkeypatch.setattr("frontend.sql.ddl.table_parts.table_rewrite.CHUNK_ROWS", 8)
    for seed in range(1, SEEDS + 1):
        assert run_seed(seed, SQL).problems == [], seed
    del outcomes["public.ledger", "failed", "42704"]  # the next client replaced the constraint
    assert set(+outcomes) == {("public.checked", "failed", "23514"), ("public.ledger", "completed", "")}
