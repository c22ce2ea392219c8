"""Everyday SQL gives the same results as in PostgreSQL.

Goal: a client cannot distinguish Boreal from PostgreSQL by rows, column names and types, command tags, notices, errors
(all fields) or transaction status. Method: the scripts in sql/ run statement by statement on both servers, in the
simple protocol and in the extended protocol with text and binary results. All responses must be equal. A statement
marked `-- diverges: reason` must differ, which keeps the list of intended differences accurate
(docs/reference/compatibility.md explains them).
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compat.differential import differences
from tests.oracle import Oracle
from tests.server import Server
from tests.soak import soak

SCRIPTS = sorted((Path(__file__).parent / "sql").glob("*.sql"))

WITH_OIDS = ("composites", "declared_types", "domains", "enums", "json_to_types")
"""Scripts whose binary results contain OIDs of user-defined types, which differ between servers.

`test_user_types.py` covers such values.
"""


@pytest.mark.parametrize(
    "mode",
    [
        "simple",
        pytest.param("extended", marks=[pytest.mark.long, soak]),
        pytest.param("binary", marks=pytest.mark.long),
    ],
)
@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.stem)
def test_script(boreal: Server, oracle: Oracle, script: Path, mode: str) -> None:
    if mode == "binary" and script.stem in WITH_OIDS:
        mode = "extended"
    found = differences(script, boreal.dsn, oracle.dsn, mode)
    assert not found, "\n".join([f"{len(found)} differences", *found])
