"""A query means the same in every context, such as a view, a restored dump, an SQL function or PL/pgSQL.

Method: each query of the scripts in sql/ runs in each context of `contexts.py`, on Boreal and on PostgreSQL, and the
results and side effects must be equal. A restored definition must also have the plan of the stored one. `make test`
runs a few queries of the scripts about names and volatile calls, and `make fuzz` all queries of all scripts.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compat.contexts import compare_contexts
from tests.compat.test_sql import SCRIPTS
from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import FUZZ

SLICE = [script for script in SCRIPTS if script.stem in ("output_names", "volatile_identity")]


@pytest.mark.fuzz(5)
@pytest.mark.long
@pytest.mark.parametrize("script", SCRIPTS if FUZZ else SLICE, ids=lambda script: script.stem)
def test_queries_in_every_context(boreal: Server, oracle: Oracle, script: Path) -> None:
    report = compare_contexts(script, boreal.dsn, oracle.dsn, one_in=1 if FUZZ else 7)
    print(f"{report.cases.total()} cases, of which {report.unsupported.total()} are unsupported")
    assert not report.differences, "\n".join([f"{len(report.differences)} differences", *report.differences[:20]])
    assert FUZZ or (report.cases and not report.unsupported)


def test_a_key_without_a_qualifier_is_not_captured_by_a_column_list(boreal: Server) -> None:
    """PostgreSQL prints this view wrongly, so the expected rows are written out."""
    with boreal.connect() as connection, connection.transaction(force_rollback=True):
        connection.execute("""
            CREATE VIEW merged (a) AS SELECT b
            FROM (VALUES (1, 20), (2, 10)) t (a, b) FULL JOIN (VALUES (1)) u (a) USING (a) ORDER BY a""")
        [(definition,)] = connection.execute("SELECT pg_get_viewdef('merged')").fetchall()
        restored = connection.execute(str(definition))
        assert (restored.fetchall(), [column.name for column in restored.description or ()]) == ([(20,), (10,)], ["a"])
