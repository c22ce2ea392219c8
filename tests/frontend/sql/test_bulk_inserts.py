"""Goal: the cost of a bulk INSERT does not depend on rows that were deleted earlier, as in a drained queue table.

Method: the test counts Python function calls, so the speed of the machine does not matter.
"""

from __future__ import annotations

import cProfile

from tests.frontend.sql.ddl_node import Node, TestSession

DELETED_ROWS = 5000


def calls_of_insert(session: TestSession, table: str) -> int:
    """Return the number of function calls made by an INSERT of five rows with new, higher keys."""
    with cProfile.Profile() as profile:
        session.execute(f"insert into {table} select {DELETED_ROWS} + i from generate_series(1, 5) i")
    return sum(entry.callcount for entry in profile.getstats())


def test_insert_into_an_emptied_table_costs_as_much_as_into_a_new_one() -> None:
    session = TestSession(Node())
    for table in ("warm_up", "fresh", "emptied"):
        session.execute(f"create table {table} (id int primary key)")
    session.execute(f"insert into emptied select generate_series(1, {DELETED_ROWS})")
    session.execute("delete from emptied")
    calls_of_insert(session, "warm_up")
    assert calls_of_insert(session, "emptied") < calls_of_insert(session, "fresh") + DELETED_ROWS // 10
