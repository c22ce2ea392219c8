"""Random histories give PostgreSQL's results on nodes with all optimizations on, off, at tiny thresholds, and mixed.

Method: `python -m tests.metamorphic` (docs/internals/optimizations.md). `make test` runs one history,
`make soak` 200.
"""

from __future__ import annotations

import pytest

from tests.metamorphic.runs import Run
from tests.oracle import Oracle, icu_oracle, needs_icu
from tests.soak import IS_MAKE_TEST, SOAK, soak

ROUNDS = [range(start, start + 20) for start in range(0, 200, 20)] if SOAK else [range(1 if IS_MAKE_TEST else 2)]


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
@pytest.mark.parametrize("seeds", ROUNDS[:2], ids=str)
def test_histories_under_the_default_locale(seeds: range) -> None:
    with icu_oracle() as oracle:
        reports = list(Run(oracle.dsn, has_icu=True, has_gateways=False).round(seeds))
    assert not reports, "\n\n".join(reports)
