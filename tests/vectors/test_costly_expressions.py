"""The node maintains vector indexes outside any session. That work must not hold up the sessions.

Method: the node's CPU time is compared with its own in another situation, so the speed of the machine does not matter.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count

import pytest
from psycopg import errors

from tests.frontend.offload.test_background_binding import longest_slice_seconds
from tests.server import Server
from tests.tiers import needs_full_node
from tests.vectors.test_searches import Database, Q, metric

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    needs_full_node("it reads current metrics and the CPU time of one process"),
]

ENDLESS = r"repeat(note, 9) || '{}' !~ '^((.|[0-9])*)*\1\1!$'"


def search_until(db: Database, number: int, condition: Callable[[], bool]) -> None:
    """Repeat a search that times out. Each one gets more time, because a slow machine is late to reach the index."""
    query = f"SELECT id FROM item WHERE {ENDLESS.format(number)} ORDER BY v <-> {Q} LIMIT 1"
    for timeout_ms in count(300, 100):
        with pytest.raises(errors.QueryCanceled):
            db.run(f"SET LOCAL statement_timeout = {timeout_ms}; {query}")
        if condition():
            return


def start_endless_index(db: Database, number: int) -> None:
    """Create an index whose predicate never ends, and search it. The node loads it unless the search ends too early."""
    db.run(f"CREATE INDEX ON item USING hnsw (v vector_l2_ops) WHERE {ENDLESS.format(number)}")
    search_until(db, number, lambda: True)


def test_the_indexes_of_a_role_take_the_share_of_one_session() -> None:
    def busy_seconds() -> float:
        before = server.busy_seconds
        db.run("DO $$ BEGIN FOR i IN 1..2000 LOOP PERFORM note FROM item WHERE id = i; END LOOP; END $$")
        return server.busy_seconds - before

    server = Server()
    server.module = "tests.vectors.unchecked_expressions"
    with server:
        db = Database(server)
        db.run("ANALYZE item")
        start_endless_index(db, 0)
        started_seconds = server.busy_seconds
        search_until(db, 0, lambda: server.busy_seconds > started_seconds + 0.5)  # The predicate is running.
        with_one = busy_seconds()
        for number in range(1, 20):
            start_endless_index(db, number)
        assert busy_seconds() < 4 * with_one


def test_an_endless_expression_is_given_up() -> None:
    server = Server()
    server.module = "tests.vectors.short_expression_limit"
    with server:
        db = Database(server)
        db.run("ANALYZE item")
        start_endless_index(db, 0)
        search_until(db, 0, lambda: "takes too long" in server.log.read_text())
        refused = metric(server, "refusals")
        search_until(db, 0, lambda: metric(server, "refusals") > refused)
        assert server.log.read_text().count("takes too long") == 1, "the index was loaded again"


def test_a_large_expression_is_compiled_in_time_slices() -> None:
    condition = f"b IS NOT NULL OR id IN {tuple(range(20_000))}"
    with Server() as server:
        db = Database(server)
        before = server.busy_seconds
        db.run(f"ANALYZE item; CREATE INDEX ON item USING hnsw (v vector_l2_ops) WHERE {condition}")
        creation_seconds = server.busy_seconds - before
        db.nearest("b IS NOT NULL")
        assert longest_slice_seconds(server) < creation_seconds / 5
