"""Benchmarks common application patterns and first-time statements on PostgreSQL and Boreal.

    python -m loadtest.patterns
    python -m loadtest.patterns --only queue          run the patterns whose names contain this text
    python -m loadtest.patterns --against 679c49a5    compare the working tree with a commit (`loadtest.builds`)

The output has the columns of `loadtest.applications`, but with the median round. Unlike there, each execution has other
parameters, so caches fill during the run. Both servers commit durably and must return the same results.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from random import Random
from statistics import median
from typing import NamedTuple

from loadtest.applications import Connection, Line, connect, print_heading
from loadtest.builds import wait_until_idle
from loadtest.cpu_time import Times, cpu_time_seconds
from loadtest.datasets import loaded_builds, loaded_servers
from loadtest.target import Target

OPERATIONS, WARM_UP_OPERATIONS = 100, 10
_SERIES = "FROM generate_series(1, 10000) n"
_WIDE = [f"c{number}" for number in range(60)]
_TABLES = f"""
CREATE TABLE job (id int PRIMARY KEY, state text, priority int, body text);
INSERT INTO job SELECT n, 'ready', n % 5, 'x' {_SERIES};
CREATE INDEX ON job (priority, id) WHERE state = 'ready';
CREATE TABLE counter (id int PRIMARY KEY, total bigint, at timestamptz);
CREATE INDEX ON counter (at);
CREATE TABLE author (id int PRIMARY KEY, name text);
INSERT INTO author SELECT n, 'a' || n FROM generate_series(0, 499) n;
CREATE TABLE post (id int PRIMARY KEY, author int, score int);
INSERT INTO post SELECT n, n % 500, n * 7 % 1000 {_SERIES};
CREATE INDEX ON post (score, id);
CREATE TABLE doc (id int PRIMARY KEY, body jsonb);
INSERT INTO doc SELECT n, jsonb_build_object('user', n % 2000, 'text', md5(n::text)) {_SERIES};
CREATE INDEX ON doc USING gin (body);
CREATE TABLE event (id int, day int, body text, PRIMARY KEY (day, id)) PARTITION BY RANGE (day);
{"".join(f"CREATE TABLE event_{n} PARTITION OF event FOR VALUES FROM ({n}) TO ({n + 1});" for n in range(50))}
CREATE TABLE wide (id bigserial PRIMARY KEY, {", ".join(f"{name} varchar(50)" for name in _WIDE)});
CREATE TABLE note (id int PRIMARY KEY, tenant int, body text);
INSERT INTO note SELECT n, n % 500, 'x' {_SERIES};
CREATE INDEX ON note (tenant);
ALTER TABLE note ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON note USING (tenant = current_setting('app.tenant')::int);
CREATE ROLE tenant;
GRANT SELECT ON note TO tenant
"""


class Pattern(NamedTuple):
    """One operation of an application.

    Attributes:
        text: Statements, separated by semicolons. One with `{}` gets the operation's number there and is not prepared.
        values: Returns the parameters, given a random generator and that number.
    """

    name: str
    text: str
    values: Callable[[Random, int], Sequence[object]] = lambda draw, number: ()
    role: str = "NONE"


_JOIN = "SELECT p.id AS c{}, a.name, n.body FROM post p JOIN author a ON a.id = p.author JOIN note n ON n.id = p.id"
PATTERNS = (
    Pattern(
        "Take a job from a queue",
        "UPDATE job SET state = 'running' WHERE id = "
        "(SELECT id FROM job WHERE state = 'ready' ORDER BY priority, id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id",
    ),
    Pattern(
        "Upsert 100 rows",
        "INSERT INTO counter SELECT id, 1, now() FROM unnest(%s::int[]) id "
        "ON CONFLICT (id) DO UPDATE SET total = counter.total + excluded.total, at = excluded.at",
        lambda draw, number: [draw.sample(range(1500), 100)],
    ),
    Pattern(
        "Keyset page with a join",
        "SELECT p.id, a.name FROM post p JOIN author a ON a.id = p.author WHERE (p.score, p.id) < (%s, %s) "
        "ORDER BY p.score DESC, p.id DESC LIMIT 20",
        lambda draw, number: [draw.randrange(100, 1000), 5000],
    ),
    Pattern(
        "Search jsonb with a GIN index",
        "SELECT id FROM doc WHERE body @> %s::jsonb ORDER BY id",
        lambda draw, number: [f'{{"user": {draw.randrange(2000)}}}'],
    ),
    Pattern(
        "Insert into one of 50 partitions",
        "INSERT INTO event VALUES (%s, %s, 'x')",
        lambda draw, number: [number, draw.randrange(50)],
    ),
    Pattern(
        "Insert 60 columns",
        f"INSERT INTO wide VALUES (DEFAULT{', %s' * len(_WIDE)}) RETURNING id",
        lambda draw, number: _WIDE,
    ),
    Pattern(
        "Set a tenant and read with row security",
        "SELECT set_config('app.tenant', %s, false); SELECT id FROM note ORDER BY body, id",
        lambda draw, number: [str(draw.randrange(500))],
        role="tenant",
    ),
    Pattern("First-time read by key", "SELECT score AS c{} FROM post WHERE id = 7"),
    Pattern("First-time update by key", "UPDATE author AS a{} SET name = upper(name) WHERE id = 7"),
    Pattern("First-time join by key", f"{_JOIN} WHERE p.id = 17 ORDER BY p.id LIMIT 5"),
    Pattern("First-time join of a range", f"{_JOIN} WHERE p.score = 17 ORDER BY p.id LIMIT 5"),
)


def load(connection: Connection) -> None:
    """Create the tables."""
    connection.execute(_TABLES.encode())
    connection.execute("VACUUM ANALYZE")


def _run(pattern: Pattern, target: Target, session: Connection, numbers: range) -> tuple[Times, list[object]]:
    """Run one operation per number. Return their mean CPU time and latency in ms, and their results."""
    draw = Random(numbers.start)
    statements = [
        (text.format(number).encode(), pattern.values(draw, number) if "%s" in text else None, "{}" not in text)
        for number in numbers
        for text in pattern.text.split(";")
    ]
    results: list[object] = []
    before, began = cpu_time_seconds(target.process), time.perf_counter()
    for text, values, prepare in statements:
        cursor = session.execute(text, values, prepare=prepare)
        results.append(cursor.fetchall() if cursor.description else cursor.rowcount)
    wall, used = time.perf_counter() - began, cpu_time_seconds(target.process) - before
    return Times(used * 1000 / len(numbers), wall * 1000 / len(numbers)), results


def measure_rounds(pattern: Pattern, targets: list[Target], rounds: int) -> list[list[Times]]:
    """Return each server's times in ms, one per round. Raise RuntimeError if the servers' results differ."""
    times: list[list[Times]] = [[] for _ in targets]
    with ExitStack() as stack:
        sides = [(target, stack.enter_context(connect(target, values_in_text=False))) for target in targets]
        for target, session in sides:
            session.execute(f"SET ROLE {pattern.role}".encode())
            _run(pattern, target, session, range(WARM_UP_OPERATIONS))
            wait_until_idle(target)  # The previous pattern may have left background work.
        for start in range(OPERATIONS, (rounds + 1) * OPERATIONS, OPERATIONS):
            measured = [_run(pattern, *side, range(start, start + OPERATIONS)) for side in sides]
            for own, (used, results) in zip(times, measured, strict=True):
                own.append(used)
                if results != measured[0][1]:
                    raise RuntimeError(f"{pattern.name}: results differ")
    return times


def _median(rounds: list[Times]) -> Times:
    return Times(median(each.processor for each in rounds), median(each.wall for each in rounds))


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description="application patterns on PostgreSQL and Boreal side by side")
    parser.add_argument("--rounds", type=int, default=3, help="rounds per pattern; the median is reported")
    parser.add_argument("--only", default="", help="run only patterns whose names contain this text")
    parser.add_argument("--against", metavar="COMMIT", help="compare with this commit instead of PostgreSQL")
    arguments = parser.parse_args()
    with loaded_builds(arguments.against, load) if arguments.against else loaded_servers("patterns", load) as targets:
        print_heading(targets[0].name, arguments.against or "PostgreSQL")
        for pattern in PATTERNS:
            if arguments.only in pattern.name:
                ours, theirs = map(_median, measure_rounds(pattern, targets, arguments.rounds))
                print(Line("", pattern.name, ours, theirs), flush=True)


if __name__ == "__main__":
    main()
