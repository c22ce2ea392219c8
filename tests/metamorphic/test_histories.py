"""Random histories give PostgreSQL's results on nodes with all optimizations on, off, at tiny thresholds, and mixed.

Method: `python -m tests.metamorphic` (docs/internals/optimizations.md). `make test` runs two histories,
`make soak` 200.
"""

from __future__ import annotations

import pytest

from tests.metamorphic.runs import ROUND_HISTORIES, Run
from tests.oracle import Oracle, icu_oracle, needs_icu
from tests.soak import SOAK, soak

ROUNDS = [range(start, start + ROUND_HISTORIES) for start in range(0, 200, ROUND_HISTORIES)] if SOAK else [range(2)]


@pytest.mark.timeout(3600 if SOAK else 900)
@pytest.mark.parametrize("seeds", ROUNDS, ids=str)
def test_histories(oracle: Oracle, seeds: range) -> None:
    run = Run(oracle.dsn, has_gateways=SOAK)
    reports = list(run.round(seeds))
    assert not reports, "\n\n".join(reports)
    assert run.outcomes["rows"] > run.outcomes["no rows"]
    assert run.outcomes["rows"] > run.outcomes.total() / 4
    assert not run.outcomes["42601"], "the grammar makes syntax errors"


@soak
@needs_icu
@pytest.mark.timeout(3600)
def test_histories_under_the_default_locale() -> None:
    with icu_oracle() as oracle:
        reports = list(Run(oracle.dsn, has_icu=True, has_gateways=False).round(range(ROUND_HISTORIES)))
    assert not reports, "\n\n".join(reports)
