"""An enumeration of two transactions that meet on one key.

Goal: no sequence of writes to a key loses a conflict check, an index entry or a change of the replication stream.

Method: `one_key` lists the cases and judges each outcome. After each case, the rows are read by key and through the
index. The messages of a `pgoutput` slot must be the model's changes in order, so that a replica would equal the table.
`make test` runs a slice of the cases.
"""

from __future__ import annotations

import select
import zlib
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from random import Random
from typing import Any

import psycopg
import pytest
from psycopg import pq

from tests.deploy.server.node.test_secondary_processes import sessions
from tests.frontend.transaction.one_key import (
    SCHEMAS,
    STEPS,
    Answer,
    Case,
    Change,
    Observed,
    Schema,
    State,
    cases,
    judge,
)
from tests.region import region
from tests.server import Server
from tests.tiers import share

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

Connection = psycopg.Connection[Any]
PARTS = 50
SPACING = 4
"""The distance between the IDs of successive cases."""


@pytest.fixture(
    scope="module",
    params=[
        "one node",
        "unlinked regions",
        pytest.param("two regions", marks=pytest.mark.slow),
        pytest.param("secondary processes", marks=pytest.mark.slow),
    ],
)
def nodes(request: pytest.FixtureRequest) -> Iterator[list[Server]]:
    """Yield nodes, and verify their indexes and constraints afterward."""
    with ExitStack() as stack:
        if request.param == "one node":
            started = [stack.enter_context(Server())]
        elif request.param == "secondary processes":
            started = [Server(processes="3")]
            started[0].module = "tests.long_timeouts"
            stack.enter_context(started[0])
        else:
            module = "tests.long_timeouts" if request.param == "two regions" else "tests.unlinked_regions"
            started = stack.enter_context(region(2, is_split=True, module=module))
        yield started
        assert started[0].stop() == 0
        assert (report := started[0].verify())["ok"], report


class Session:
    """Runs one transaction of a case, whose IDs and values are shifted by `zero`."""

    def __init__(self, connection: Connection, schema: Schema, zero: int, steps: tuple[str, ...]) -> None:
        self.wire, self.zero, self.observed = connection.pgconn, zero, Observed(steps)
        self.names = {"zero": zero, "one": zero + 1, "two": zero + 2, "sum": 2 * zero + 3}
        self.schema = schema

    def send(self, sql: str) -> None:
        search = self.schema.search.format(self.zero + 1)
        self.wire.send_query(sql.format(**self.names, search=search, arbiter=self.schema.arbiter).encode())

    def receive(self) -> Answer:
        *_, result = iter(self.wire.get_result, None)
        if sqlstate := result.error_field(pq.DiagnosticField.SQLSTATE):
            self.observed.error = sqlstate.decode()
            return self.observed.error
        return tuple([int(result.get_value(row, 0) or b"") - self.zero for row in range(result.ntuples)])

    def ask(self, sql: str) -> Answer:
        self.send(sql)
        return self.receive()

    def begin(self, level: str) -> None:
        self.ask(f"BEGIN ISOLATION LEVEL {level}")
        self.observed.count = self.ask(STEPS["count"])

    def write(self) -> None:
        steps = self.observed.steps
        for step, following in zip(steps, (*steps[1:], ""), strict=False):
            if following == "undo" and not self.observed.error:
                self.ask("SAVEPOINT before_step")
            if not self.observed.error:
                self.observed.answers.append(self.ask(STEPS[step]))

    def is_blocked(self, monitor: Connection) -> bool:
        """Wait until the statement that was sent has an answer or waits for a lock, and return True for the latter."""
        while not select.select([self.wire.socket], [], [], 0.002)[0]:
            if monitor.execute("SELECT unnest(pg_blocking_pids(%s))", [self.wire.backend_pid]).fetchall():
                return True
        return False

    def end(self) -> Observed:
        self.ask("COMMIT")
        return self.observed


def play(case: Case, a: Session, b: Session, monitor: Connection | None) -> list[Observed]:
    """Run both transactions, and return them in the order in which they ended. B can wait if there is a monitor."""
    a.begin(case.level)
    b.begin(case.level)
    if case.schedule == "B commits before A writes":
        b.write()
        first, a.observed.is_late = b.end(), True
        a.write()
        return [first, a.end()]
    a.write()
    for step in case.b:
        b.send(STEPS[step])
        if monitor is not None and b.is_blocked(monitor):
            first, b.observed.is_late = a.end(), True
            b.observed.answers.append(b.receive())
            return [first, b.end()]
        b.observed.answers.append(b.receive())
    return [each.end() for each in ((a, b) if case.schedule == "A commits first" else (b, a))]


def check_rows(session: Session, state: State) -> None:
    for number in (1, 2):
        by_key = session.ask(f"SELECT v FROM t WHERE id = {session.zero + number}")
        assert by_key == ((state.rows[number],) if number in state.rows else ()), "a row is wrong"
        by_value = session.ask(f"SELECT id FROM t WHERE {session.schema.search.format(session.zero + number)}")
        assert Counter(by_value) == Counter(key for key in state.rows if state.rows[key] == number), (
            "the index is wrong"
        )


def streamed(connection: Connection) -> dict[int, list[Change]]:
    """Consume and drop the slot, and return its row changes by the `zero` of their case."""
    changes = defaultdict(list)
    options = "'proto_version', '1', 'publication_names', 'one_key', 'binary', 'true'"
    for (data,) in connection.execute(
        f"SELECT data FROM pg_logical_slot_get_binary_changes('one_key', NULL, NULL, {options})"
    ):
        if (kind := chr(data[0])) in "IUD":
            # The message ends with two integers of nine bytes each, or in a deletion with one and a NULL.
            key = int.from_bytes(data[-5:-1] if kind == "D" else data[-13:-9])
            zero = key - key % SPACING
            changes[zero].append((kind, key - zero, 0 if kind == "D" else int.from_bytes(data[-4:]) - zero))
    connection.execute("SELECT pg_drop_replication_slot('one_key')")
    return changes


def create(connection: Connection, schema: Schema, existing: list[int]) -> None:
    connection.execute("CREATE TABLE t (id int PRIMARY KEY, v int)")
    connection.execute("INSERT INTO t SELECT n, n FROM unnest(%s::int[]) n", [[*range(-1000, -1), *existing]])
    connection.execute(schema.ddl)
    connection.execute("CREATE TABLE child (parent int REFERENCES t); CREATE INDEX ON child (parent); ANALYZE t")
    connection.execute("CREATE PUBLICATION one_key FOR TABLE t")
    connection.execute("SELECT pg_create_logical_replication_slot('one_key', 'pgoutput')")
    plan = connection.execute(f"EXPLAIN SELECT id FROM t WHERE {schema.search.format(1)}").fetchall()
    assert "Index" in str(plan), plan


@pytest.mark.fuzz(10)
@pytest.mark.parametrize("name", SCHEMAS)
@pytest.mark.parametrize("part", share(range(PARTS), PARTS))
def test_outcomes_are_those_that_the_level_allows(nodes: list[Server], name: str, part: int) -> None:
    schema, has_locks = SCHEMAS[name], nodes[0].module != "tests.unlinked_regions"
    sliced = [case for case in cases(schema) if zlib.crc32(f"{case}{name}{has_locks}".encode()) % PARTS == part]
    chosen = {SPACING * number: case for number, case in enumerate(sliced, 1)}
    failures: dict[str, list[object]] = defaultdict(list)
    expected: dict[int, State] = {}
    with nodes[0].connect() as connection:
        connection.execute(f'CREATE DATABASE "{name}{part}"')
    with ExitStack() as stack:
        if "processes" in nodes[0].settings:
            each = stack.enter_context(sessions(nodes[0], dbname=f"{name}{part}"))
            Random(f"{name}{part}").shuffle(each)
        else:
            each = [stack.enter_context(nodes[place].connect(dbname=f"{name}{part}")) for place in (0, 0, -1)]
        monitor, here, there = each
        create(monitor, schema, [zero + 1 for zero, case in chosen.items() if case.exists])
        for zero, case in chosen.items():
            a, b = Session(here, schema, zero, case.a), Session(there, schema, zero, case.b)
            ended = play(case, a, b, monitor if has_locks and case.level == "READ COMMITTED" else None)
            try:
                expected[zero] = judge(case, schema, ended, has_locks=has_locks, is_one_region=len(nodes) == 1)
                check_rows(a, expected[zero])
            except AssertionError as error:
                failures[str(error).splitlines()[0]].append((case, ended))
        changes = streamed(monitor)
    for zero, state in expected.items():
        if tuple(changes[zero]) != state.changes:
            failures["the stream is wrong"].append((chosen[zero], changes[zero]))
    print(f"{len(chosen)} cases")
    assert not failures, "\n".join(f"{len(found)} times {problem}: {found[0]}" for problem, found in failures.items())
