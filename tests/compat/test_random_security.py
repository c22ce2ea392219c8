"""Generated cases find no fault in privileges and stored definitions. Each module of `random_security` has a method."""

from __future__ import annotations

import pytest

from tests.compat.random_security import KINDS, run
from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import seeds


@pytest.mark.fuzz(15)
@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", seeds(range(1)))
def test_no_findings(boreal: Server, oracle: Oracle, kind: str, seed: int) -> None:
    found = run(kind, seed, boreal.dsn, oracle.dsn)
    assert not found, "\n".join(found)
