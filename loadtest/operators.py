"""Benchmarks short ranges, jsonb operators, numeric division and sliding windows on PostgreSQL and Boreal.

    python -m loadtest.operators
    python -m loadtest.operators --only jsonb     run the lines whose group or name contains this text

The output has the columns of `loadtest.applications`. The first line is the transaction of sysbench's
`oltp_read_write`, sent by one pgbench client as prepared statements. Both servers commit durably.
"""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path

from loadtest.application_queries import Query
from loadtest.applications import Connection, Line, Side, measure_rounds, print_heading
from loadtest.builds import wait_until_idle
from loadtest.compare import rate_of, run
from loadtest.cpu_time import Times, cpu_time_seconds, lowest
from loadtest.datasets import loaded_servers
from loadtest.target import Target

SYSBENCH_TABLE = """
CREATE TABLE sbtest (id int PRIMARY KEY, k int NOT NULL, c char(120) NOT NULL, pad char(60) NOT NULL);
INSERT INTO sbtest SELECT n, n * 7919 % 10000, left(repeat(md5(n::text), 4), 119), md5(n::text)
    FROM generate_series(1, 10000) n;
CREATE INDEX ON sbtest (k)
"""

EVENT_TABLE = """
CREATE TABLE event (id int PRIMARY KEY, amount numeric(10,2), quantity int, weight float8, doc jsonb);
INSERT INTO event SELECT n, n * 7919 % 100000 / 100.0, 1 + n * 31 % 97, n / 7.0, jsonb_build_object(
    'n', n, 'note', repeat(md5(n::text) || ' ', 8), 'tags', jsonb_build_array('t' || n % 50, 'u' || n % 7, 'all'),
    'type', (ARRAY['view', 'click', 'buy', 'leave'])[1 + n % 4],
    'user', jsonb_build_object('id', n % 1000, 'name', 'user ' || n % 1000, 'plan', 'plan ' || n % 20),
    'items', (SELECT jsonb_agg(jsonb_build_object('sku', n % 300 + i, 'qty', i, 'price', i * 1.25))
              FROM generate_series(1, 3) i)
) || CASE WHEN n % 10 = 0 THEN jsonb_build_object('coupon', 'x') ELSE jsonb_build_object() END
FROM generate_series(1, {rows}) n
"""

_ID = "\\set id random(1, 10000)\n"
_RANGE = "\\set low random(1, 9900)\n\\set high :low + 99\n"
_TEXT = "\\set text random(1, 1000000000)\n"
OLTP_READ_WRITE = (
    "BEGIN;\n"
    + f"{_ID}SELECT c FROM sbtest WHERE id = :id;\n" * 10
    + f"{_RANGE}SELECT c FROM sbtest WHERE id BETWEEN :low AND :high;\n"
    + f"{_RANGE}SELECT sum(k) FROM sbtest WHERE id BETWEEN :low AND :high;\n"
    + f"{_RANGE}SELECT c FROM sbtest WHERE id BETWEEN :low AND :high ORDER BY c;\n"
    + f"{_RANGE}SELECT DISTINCT c FROM sbtest WHERE id BETWEEN :low AND :high ORDER BY c;\n"
    + f"{_ID}UPDATE sbtest SET k = k + 1 WHERE id = :id;\n"
    + f"{_ID}{_TEXT}UPDATE sbtest SET c = :text WHERE id = :id;\n"
    + f"{_ID}DELETE FROM sbtest WHERE id = :id;\n"
    + f"{_TEXT}INSERT INTO sbtest (id, k, c, pad) VALUES (:id, :low, :text, :text);\n"
    + "COMMIT;\n"
)
TRANSACTIONS = 300

_COUNT = "SELECT count(*) FROM event WHERE "
_SLIDING = "SELECT max(x) FROM (SELECT {} OVER (ORDER BY id ROWS 99 PRECEDING) x FROM event) q"
QUERIES = (
    Query("range", "100 rows", "SELECT c FROM sbtest WHERE id BETWEEN %s AND %s", (501, 600)),
    Query("range", "sum of 100 rows", "SELECT sum(k) FROM sbtest WHERE id BETWEEN %s AND %s", (501, 600)),
    Query("range", "100 rows, sorted", "SELECT c FROM sbtest WHERE id BETWEEN %s AND %s ORDER BY c", (501, 600)),
    Query("range", "100 distinct", "SELECT DISTINCT c FROM sbtest WHERE id BETWEEN %s AND %s ORDER BY c", (501, 600)),
    Query(
        "range",
        "recursion through an index",
        "WITH RECURSIVE r AS (SELECT 1 AS id UNION SELECT s.id FROM r JOIN sbtest s ON s.k = r.id) SELECT * FROM r",
    ),
    Query("jsonb", "scan of 10,000 documents of 550 bytes", "SELECT count(doc) FROM event"),
    Query("jsonb", "->>", _COUNT + "doc ->> 'type' = 'buy'"),
    Query("jsonb", "-> and ->>", _COUNT + "doc -> 'user' ->> 'plan' = 'plan 3'"),
    Query("jsonb", "#>>", _COUNT + "doc #>> '{items,1,sku}' = '7'"),
    Query("jsonb", "?", _COUNT + "doc ? 'coupon'"),
    Query("jsonb", "any of two keys", _COUNT + "doc ?| ARRAY['coupon', 'gift']"),
    Query("jsonb", "@>, a quarter matches", _COUNT + """doc @> '{"type": "buy"}'"""),
    Query("jsonb", "@>, nested, as a parameter", _COUNT + "doc @> %s::jsonb", ('{"user": {"plan": "plan 3"}}',)),
    Query("jsonb", "@>, number in an array", _COUNT + """doc @> '{"items": [{"sku": 7}]}'"""),
    Query("jsonb", "ORDER BY with LIMIT", "SELECT id FROM event ORDER BY doc LIMIT 10"),
    Query("jsonb", "ORDER BY", "SELECT id FROM event ORDER BY doc OFFSET 9990"),
    Query("numeric", "division", "SELECT sum(amount / quantity) FROM event"),
    Query("numeric", "round", "SELECT sum(round(amount, 1)) FROM event"),
    Query("numeric", "round(amount / 3, 2)", "SELECT sum(round(amount / 3, 2)) FROM event"),
    Query("numeric", "avg of 5,000 groups", "SELECT max(a) FROM (SELECT avg(amount) a FROM event GROUP BY id / 2) q"),
    *[
        Query("window", f"{call} of 100 rows", _SLIDING.format(call))
        for call in ("sum(quantity)", "sum(amount)", "avg(amount)", "stddev(amount)", "max(quantity)", "sum(weight)")
    ],
)


def load(connection: Connection) -> None:
    """Create the tables."""
    connection.execute(f"{SYSBENCH_TABLE}; {EVENT_TABLE.format(rows=10_000)}".encode())
    connection.execute("VACUUM ANALYZE")


def run_script(target: Target, count: int, seed: int) -> str:
    """Run sysbench's transaction `count` times, and return pgbench's output."""
    with tempfile.NamedTemporaryFile("w", suffix=".sql") as script:
        Path(script.name).write_text(OLTP_READ_WRITE)
        options = ("-n", "-M", "prepared", "-f", script.name, "-t", str(count), f"--random-seed={seed}")
        return run("pgbench", target, *options)


def run_transactions(target: Target, count: int, seed: int) -> Times:
    """Run sysbench's transaction `count` times. Return its mean CPU time and latency in ms."""
    before = cpu_time_seconds(target.process)
    output = run_script(target, count, seed)
    wait_until_idle(target)  # PostgreSQL's backend must have exited, and Boreal's background work counts
    return Times((cpu_time_seconds(target.process) - before) * 1000 / count, 1000 / rate_of(output))


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description="ranges and operators on PostgreSQL and Boreal side by side")
    parser.add_argument("--rounds", type=int, default=3, help="rounds per line; the lowest time is reported")
    parser.add_argument("--only", default="", help="run only lines whose group or name contains this text")
    arguments = parser.parse_args()
    with loaded_servers("operators", load, None) as targets:
        print_heading()
        if arguments.only in "range oltp_read_write":
            rounds = [[run_transactions(each, TRANSACTIONS, n) for each in targets] for n in range(arguments.rounds)]
            print(Line("range", "oltp_read_write", *[lowest([*times]) for times in zip(*rounds, strict=True)]))
        sides = [Side(target) for target in targets]
        for query in QUERIES:
            if arguments.only in f"{query.mapper} {query.name}":
                measured = measure_rounds(query, sides, arguments.rounds)
                print(Line(query.mapper, query.name, *map(lowest, measured)), flush=True)


if __name__ == "__main__":
    main()
