"""Random statements over wide tables with many NULLs return the same results as in PostgreSQL.

Method: see tests/compat/generated. A real PostgreSQL provides the expected result of each query. Boreal runs the query
on plain tables, on indexed tables, through views, over its own uncommitted writes, as a prepared statement, under
EXPLAIN ANALYZE, and with ten other sets of literals. DML runs on both servers, and all rows are compared after each
transaction. `comparison.EXPLAINED` lists the allowed differences with their reasons.
"""

from __future__ import annotations

import pytest

from tests.compat.generated.comparison import Run
from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import FUZZ, seeds

QUERIES = 60 if FUZZ else 15


@pytest.mark.fuzz(10)
@pytest.mark.parametrize("seed", seeds([1]))
def test_random_statements(boreal: Server, oracle: Oracle, seed: int) -> None:
    run = Run(seed, boreal.dsn, oracle.dsn)
    try:
        found = [str(difference) for difference in run.differences(QUERIES)]
    finally:
        run.close()
    assert not found, "\n".join([f"{len(found)} differences", *found[:10]])
    assert run.with_rows > run.statements // 4
    assert run.with_errors < run.statements // 4
