"""A background job is preempted while it binds a stored expression, which can be of any size.

Method: the expression has a literal that is slow to read, which the DDL and the job do a few times. The node's longest
time slice must be a small part of their CPU time, so the speed of the machine does not matter.
"""

from __future__ import annotations

import re
import time
from urllib.request import urlopen

import pytest

from tests.server import Server
from tests.tiers import needs_full_node

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    needs_full_node("it reads current metrics and the CPU time of one process"),
]

SLOW = f"a <> '{{{'1, ' * 400_000}1}}'"
CASES = {
    "index build": (
        f"CREATE INDEX CONCURRENTLY ON t (k) WHERE {SLOW}",
        "SELECT",
    ),
    "validation": (
        f"ALTER TABLE t ADD CONSTRAINT slow CHECK ({SLOW}) NOT VALID",
        "ALTER TABLE ASYNC t VALIDATE CONSTRAINT slow",
        "SELECT FROM pg_constraint WHERE conname = 'slow' AND convalidated",
    ),
}
"""Statements, of which the last returns a row once the background work is done."""


def longest_slice_seconds(server: Server) -> float:
    with urlopen(f"http://127.0.0.1:{server.http_port}/metrics") as reply:
        [found] = re.findall(r"^boreal_longest_slice_seconds (.*)", reply.read().decode(), re.MULTILINE)
    return float(found)


@pytest.mark.parametrize("case", CASES)
def test_a_slow_literal_does_not_stall_the_node(case: str) -> None:
    *statements, is_done = CASES[case]
    with Server() as server, server.connect() as session:
        session.execute("CREATE TABLE t (k int PRIMARY KEY, a int[]); INSERT INTO t VALUES (1)")
        before = server.busy_seconds
        for statement in statements:
            session.execute(statement.encode())
        while not session.execute(is_done.encode()).rowcount:  # pytest-timeout is the bound
            time.sleep(0.05)
        assert longest_slice_seconds(server) < (server.busy_seconds - before) / 15
