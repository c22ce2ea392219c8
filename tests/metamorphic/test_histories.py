"""Random histories give PostgreSQL's results on nodes with all optimizations on, off, at tiny thresholds, and mixed.

Method: `python -m tests.metamorphic` (docs/internals/optimizations.md).
"""

from __future__ import annotations

import pytest

from tests.metamorphic.runs import Run
from tests.oracle import Oracle, icu_oracle, needs_icu
from tests.tiers import FUZZ, seeds


@pytest.mark.fuzz(15)
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", seeds([0]))
@pytest.mark.parametrize("has_gateways", [False, pytest.param(True, marks=pytest.mark.release)])
def test_histories(oracle: Oracle, seed: int, has_gateways: bool) -> None:
    run = Run(oracle.dsn, has_gateways=has_gateways)
    reports = list(run.round(range(seed, seed + 1)))
    assert not reports, "\n\n".join(reports)
    assert FUZZ or run.outcomes["rows"] > run.outcomes["no rows"]
    assert FUZZ or run.outcomes["rows"] > run.outcomes.total() / 4
    assert not run.outcomes["42601"], "the grammar makes syntax errors"


@pytest.mark.fuzz
@pytest.mark.release
@needs_icu
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", seeds([0]))
def test_histories_under_the_default_locale(seed: int) -> None:
    with icu_oracle() as oracle:
        reports = list(Run(oracle.dsn, has_icu=True, has_gateways=False).round(range(seed, seed + 1)))
    assert not reports, "\n\n".join(reports)
