"""Everyday SQL gives the same results as in PostgreSQL.

Goal: a client cannot distinguish Boreal from PostgreSQL by rows, column names and types, command tags, notices, errors
(all fields) or transaction status. Method: the scripts in sql/ run statement by statement on both servers, in the
simple protocol and in the extended protocol with text and binary results. All responses must be equal. A statement
marked `-- diverges: reason` must differ, which keeps the list of intended differences accurate
(docs/reference/compatibility.md explains them). `make test` repeats only a quarter of the scripts with binary results.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.compat.differential import differences
from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import sample

SCRIPTS = sorted((Path(__file__).parent / "sql").glob("*.sql"))

WITH_OIDS = (
    "composites",
    "declared_types",
    "domains",
    "enums",
    "geometry_domains",
    "json_to_types",
    "nested_assignments",
    "record_fields",
)
"""Scripts whose binary results contain OIDs of user-defined types, which differ between servers.

`test_user_types.py` covers such values.
"""


def _runs() -> Iterator[object]:
    for script in SCRIPTS:
        repeated = {"extended": [pytest.mark.release], "binary": [pytest.mark.long, *sample(script.stem, 4)]}
        for mode, marks in {"simple": [], **repeated}.items():
            yield pytest.param(script, mode, marks=marks, id=f"{script.stem}-{mode}")


@pytest.mark.parametrize(("script", "mode"), list(_runs()))
def test_script(boreal: Server, oracle: Oracle, script: Path, mode: str) -> None:
    if mode == "binary" and script.stem in WITH_OIDS:
        mode = "extended"
    found = differences(script, boreal.dsn, oracle.dsn, mode)
    assert not found, "\n".join([f"{len(found)} differences", *found])


def test_copy_freeze(boreal: Server, oracle: Oracle) -> None:
    """In the extended protocol, PostgreSQL ends the connection after these errors."""
    found = differences(Path(__file__).with_name("copy_freeze.sql"), boreal.dsn, oracle.dsn, "simple")
    assert not found, "\n".join(found)
