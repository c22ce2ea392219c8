"""Generated tests of privileges and stored definitions, which PostgreSQL judges.

Each module has a function `findings(pair, rng)` that runs one random case in an empty database on both servers, and
yields a description of each fault. To search for longer than `make test` does:

    python -m tests.compat.random_security planted_code --minutes 30
"""

from __future__ import annotations

import random

from tests.compat.random_security import (
    grants,
    hidden_rows,
    old_snapshots,
    planted_code,
    removed_data,
    renames,
    written_rows,
)
from tests.compat.random_security.sessions import Pair

_MODULES = grants, hidden_rows, old_snapshots, planted_code, removed_data, renames, written_rows
KINDS = {module.__name__.rpartition(".")[2]: module for module in _MODULES}


def run(kind: str, seed: int, boreal_dsn: str, oracle_dsn: str) -> list[str]:
    """Run one case, and return its findings."""
    with Pair(boreal_dsn, oracle_dsn) as pair:
        return [f"{kind}, seed {seed}: {each}" for each in KINDS[kind].findings(pair, random.Random(seed))]
