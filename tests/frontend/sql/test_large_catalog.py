"""Goal: DDL and catalog lookups cost the same whatever else the catalog holds.

Method: count the function calls of each statement of the benchmark in a small schema and in a larger one. The counts do
not depend on the machine. Maps are overlays in both schemas, as they are in a large catalog.
"""

from __future__ import annotations

import pickle
import sys
from itertools import count

import pytest

from frontend.errors import SqlError
from loadtest.large_schema import CHANGES, LOAD
from storage.catalog import maps
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Routine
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
        measured.append([*map(min, *rounds, strict=False)])
    growth = {text: large - small for text, small, large in zip((*LOAD, *CHANGES), *measured, strict=True)}
    assert {text: more for text, more in growth.items() if more >= LARGE - SMALL} == {}


@pytest.mark.parametrize("padding", [0, 50_000])
def test_a_catalog_does_not_keep_what_was_rolled_back(monkeypatch: pytest.MonkeyPatch, padding: int) -> None:
    monkeypatch.setattr(maps, "SPARE_BYTES", 50_000)
    session = Session(Node())
    for start in range(10**6, 10**6 + 30_000, 1000):
        comment = " ".join(map(str, range(start, start + 1000))) + " " * padding
        session.begin()
        session.execute(f"CREATE TABLE t (a int); COMMENT ON TABLE t IS '{comment}'; ALTER TABLE t DROP a")
        session.rollback()
    assert len(pickle.dumps(session.catalog)) < 300_000 + 10 * padding


@pytest.mark.parametrize("comment", [" ".join(map(str, range(1000, 2000))), " " * 300_000], ids=["numbers", "bytes"])
def test_a_record_that_is_too_large_to_index_keeps_its_dependencies(comment: str) -> None:
    session = Session(Node())
    for text in ("CREATE TABLE t (a int)", "CREATE VIEW v AS TABLE t", f"COMMENT ON VIEW v IS '{comment}'"):
        session.execute(text)
    with pytest.raises(SqlError, match="other objects depend on it"):
        session.execute("DROP TABLE t")


def test_the_cost_of_leaving_a_parent_is_linear_in_the_columns() -> None:
    session, measured = Session(Node()), []
    for width in (20, 80):
        parents = [f"p{width}_{number}" for number in range(20)]
        for parent in parents:
            session.execute(f"CREATE TABLE {parent} ({', '.join(f'c{number} int' for number in range(width))})")
        session.execute(f"CREATE TABLE c{width} () INHERITS ({', '.join(parents)})")
        measured.append(_calls(session, f"ALTER TABLE c{width} NO INHERIT {parents[0]}"))
    assert measured[1] < 4 * measured[0]


def test_the_cost_of_building_a_catalog_is_linear_in_the_overloads() -> None:
    """A node builds catalogs while it applies events, where nothing can be preempted."""
    overloads = {
        oid: Routine(oid=oid, name="f", schema=2200, kind="f", type=23, language="sql")
        for oid in range(20_500, 20_000, -1)
    }
    calls = count()
    sys.setprofile(lambda *_: next(calls))
    try:
        catalog = Catalog({**overloads}, 1)
    finally:
        sys.setprofile(None)
    assert next(calls) < 50 * len(overloads)
    assert [each.oid for each in catalog.members(Routine, 2200, "f")] == sorted(overloads)
