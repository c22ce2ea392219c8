"""Goal: DDL and catalog lookups cost the same whatever else the catalog holds.

Method: count the function calls of each statement of the benchmark in a small schema and in a larger one. The counts do
not depend on the machine. Maps are overlays in both schemas, as they are in a large catalog.
"""

from __future__ import annotations

import sys
from itertools import count

import pytest

from loadtest.large_schema import CHANGES, LOAD
from storage.catalog import maps
from tests.frontend.sql.ddl_node import Node
from tests.frontend.sql.ddl_node import TestSession as Session

SMALL, LARGE = 5, 155


def _calls(session: Session, statement: str) -> int:
    calls = count()
    sys.setprofile(lambda *_: next(calls))
    try:
        session.execute(statement)
    finally:
        sys.setprofile(None)
    return next(calls) // 2  # Each call has two events.


@pytest.mark.long
def test_no_statement_visits_every_table(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maps, "COPIED_MAX", 0)
    session, numbers, measured = Session(Node()), count(1000), []
    for tables in (range(SMALL), range(SMALL, LARGE)):
        for n in tables:
            for text in (*LOAD, *[each for each in CHANGES if each.startswith("CREATE")]):
                session.execute(text.format(n=n, parent=n // 2))
        rounds = [
            [_calls(session, text.format(n=n, parent=0)) for text in (*LOAD, *CHANGES)]
            for n, _ in zip(numbers, range(3), strict=False)  # The first round adds the new tables to the indexes.
        ]
        measured.append([*map(min, *rounds)])
    growth = {text: large - small for text, small, large in zip((*LOAD, *CHANGES), *measured, strict=True)}
    assert {text: more for text, more in growth.items() if more >= LARGE - SMALL} == {}
