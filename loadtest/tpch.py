"""TPC-H on PostgreSQL and Boreal side by side: the 22 questions, their answers compared.

    python -m loadtest.tpch                               at scale 0.1: 600,000 items of orders
    python -m loadtest.tpch --scale 0.01 --only 17 20     less of both
    python -m loadtest.tpch --directory DIR               the rows stay there, and the next run finds them
    python -m loadtest.tpch --only 9 --explain            with EXPLAIN ANALYZE of both

The rows are TPC's own, made by `tpchgen-cli`; the tables have their primary keys, and indexes on what refers to others. Both servers answer each question
in turn. For each the table has the processor time of the server's processes and the time that the client waited, both in seconds (the lowest
of the rounds), and their ratios. Answers have to be the same. What takes longer than `SECONDS_MAX` is ended, and the exit status tells.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import psycopg

from loadtest.cpu_time import Times, processor_seconds
from loadtest.datasets import Connection, connect, loaded_servers
from loadtest.target import Target
from loadtest.tpch_queries import QUESTIONS, Question, text

SCALE = 0.1
SECONDS_MAX = 120
CHUNK_BYTES = 1 << 20
KEYS_UNIQUE_SCALE_MIN = 0.01
"""Below it TPC's formula gives some parts the same supplier twice."""

SCHEMA = """
CREATE TABLE region (r_regionkey integer PRIMARY KEY, r_name char(25) NOT NULL, r_comment varchar(152));
CREATE TABLE nation (n_nationkey integer PRIMARY KEY, n_name char(25) NOT NULL, n_regionkey integer NOT NULL, n_comment varchar(152));
CREATE TABLE supplier (s_suppkey integer PRIMARY KEY, s_name char(25) NOT NULL, s_address varchar(40) NOT NULL, s_nationkey integer NOT NULL,
    s_phone char(15) NOT NULL, s_acctbal numeric(15,2) NOT NULL, s_comment varchar(101) NOT NULL);
CREATE TABLE customer (c_custkey integer PRIMARY KEY, c_name varchar(25) NOT NULL, c_address varchar(40) NOT NULL, c_nationkey integer NOT NULL,
    c_phone char(15) NOT NULL, c_acctbal numeric(15,2) NOT NULL, c_mktsegment char(10) NOT NULL, c_comment varchar(117) NOT NULL);
CREATE TABLE part (p_partkey integer PRIMARY KEY, p_name varchar(55) NOT NULL, p_mfgr char(25) NOT NULL, p_brand char(10) NOT NULL,
    p_type varchar(25) NOT NULL, p_size integer NOT NULL, p_container char(10) NOT NULL, p_retailprice numeric(15,2) NOT NULL,
    p_comment varchar(23) NOT NULL);
CREATE TABLE partsupp (ps_partkey integer NOT NULL, ps_suppkey integer NOT NULL, ps_availqty integer NOT NULL, ps_supplycost numeric(15,2) NOT NULL,
    ps_comment varchar(199) NOT NULL, PRIMARY KEY (ps_partkey, ps_suppkey));
CREATE TABLE orders (o_orderkey integer PRIMARY KEY, o_custkey integer NOT NULL, o_orderstatus char(1) NOT NULL, o_totalprice numeric(15,2) NOT NULL,
    o_orderdate date NOT NULL, o_orderpriority char(15) NOT NULL, o_clerk char(15) NOT NULL, o_shippriority integer NOT NULL,
    o_comment varchar(79) NOT NULL);
CREATE TABLE lineitem (l_orderkey integer NOT NULL, l_partkey integer NOT NULL, l_suppkey integer NOT NULL, l_linenumber integer NOT NULL,
    l_quantity numeric(15,2) NOT NULL, l_extendedprice numeric(15,2) NOT NULL, l_discount numeric(15,2) NOT NULL, l_tax numeric(15,2) NOT NULL,
    l_returnflag char(1) NOT NULL, l_linestatus char(1) NOT NULL, l_shipdate date NOT NULL, l_commitdate date NOT NULL, l_receiptdate date NOT NULL,
    l_shipinstruct char(25) NOT NULL, l_shipmode char(10) NOT NULL, l_comment varchar(44) NOT NULL, PRIMARY KEY (l_orderkey, l_linenumber));
"""

INDEXES = """
CREATE INDEX nation_region ON nation (n_regionkey);
CREATE INDEX supplier_nation ON supplier (s_nationkey);
CREATE INDEX customer_nation ON customer (c_nationkey);
CREATE INDEX partsupp_supplier ON partsupp (ps_suppkey);
CREATE INDEX orders_customer ON orders (o_custkey);
CREATE INDEX lineitem_part_supplier ON lineitem (l_partkey, l_suppkey);
CREATE INDEX lineitem_supplier ON lineitem (l_suppkey);
"""

TABLES = ("region", "nation", "supplier", "customer", "part", "partsupp", "orders", "lineitem")


def make_rows(scale: float, directory: Path) -> None:
    """A file for each table, with a line for each row and `|` behind each value."""
    program = Path(sysconfig.get_path("scripts")) / "tpchgen-cli"
    subprocess.run([program, "-s", str(scale), f"--output-dir={directory}"], check=True, capture_output=True)


def load(connection: Connection, scale: float) -> None:
    """Make and fill the tables, on a server that has none of them."""
    connection.execute(SCHEMA.encode())
    with tempfile.TemporaryDirectory(prefix="tpch-") as directory, connection.cursor() as cursor:
        make_rows(scale, Path(directory))
        if scale < KEYS_UNIQUE_SCALE_MIN:
            _keep_first(Path(directory) / "partsupp.tbl")
        for table in TABLES:
            with cursor.copy(f"COPY {table} FROM STDIN (DELIMITER '|')".encode()) as copy:
                for chunk in _lines(Path(directory) / f"{table}.tbl"):
                    copy.write(chunk)
    connection.execute(INDEXES.encode())


def _lines(path: Path) -> Iterator[bytes]:
    """The file's lines without their last `|`, many at a time."""
    with path.open("rb") as file:
        while lines := file.readlines(CHUNK_BYTES):
            yield b"".join(lines).replace(b"|\n", b"\n")


def _keep_first(path: Path) -> None:
    """Of the lines with one part and supplier keep one."""
    lines = path.read_bytes().splitlines(keepends=True)
    path.write_bytes(b"".join({tuple(line.split(b"|", 2)[:2]): line for line in reversed(lines)}.values()))


def answer(target: Target, question: str) -> tuple[list[str] | None, Times]:
    """The rows in an order of their own, None where that took too long; and how long it took, in seconds."""
    with connect(target) as session:
        session.execute(f"SET statement_timeout = '{SECONDS_MAX}s'".encode())
        before, began = processor_seconds(target.process), time.perf_counter()
        rows: list[str] | None
        try:
            rows = sorted(map(repr, session.execute(question.encode()).fetchall()))
        except psycopg.errors.QueryCanceled:
            rows = None
        wall = time.perf_counter() - began
    return rows, Times(processor_seconds(target.process) - before, wall)


def explain(target: Target, question: str) -> None:
    """Print how it was done."""
    with connect(target) as session:
        lines = session.execute(f"EXPLAIN ANALYZE {question}".encode()).fetchall()
    print(f"{target.name}:", *[line for (line,) in lines], sep="\n    ", flush=True)


def compared(question: Question, targets: list[Target], scale: float, rounds: int) -> list[Times | None]:
    """The lowest times of each server, None where it was ended. Raises where the answers differ."""
    asked = text(question, scale)
    best: list[Times | None] = []
    answers = []
    for target in targets:
        found = [answer(target, asked) for _ in range(rounds)]
        answers.append(found[0][0])
        times = [each for rows, each in found if rows is not None]
        best.append(
            Times(min([each.processor for each in times]), min([each.wall for each in times])) if times else None
        )
    if len(answers) == 2 and None not in answers and answers[0] != answers[1]:
        ours, theirs = [each or [] for each in answers]
        different = sorted(set(ours) ^ set(theirs))[:4]
        raise RuntimeError(f"question {question.number}: answers differ ({len(ours)}, {len(theirs)} rows): {different}")
    return best


def main() -> None:
    """Command line."""
    parser = argparse.ArgumentParser(prog="python -m loadtest.tpch", description="TPC-H on both servers")
    parser.add_argument("--scale", type=float, default=SCALE)
    parser.add_argument("--rounds", type=int, default=1, help="of each question; the lowest time counts")
    parser.add_argument("--only", type=int, nargs="+", help="numbers of questions")
    parser.add_argument("--directory", type=Path, help="where the rows stay for the next run")
    parser.add_argument("--explain", action="store_true", help="show the plans, too")
    parser.add_argument("--boreal-alone", action="store_true")
    parser.add_argument("--json", type=Path, help="also write the times to this file")
    arguments = parser.parse_args()
    scale: float = arguments.scale
    found: dict[int, dict[str, float]] = {}
    missing = 0
    with loaded_servers(
        f"TPC-H, scale {scale}", lambda connection: load(connection, scale), arguments.directory,
        boreal_alone=arguments.boreal_alone,
    ) as targets:  # fmt: skip
        print(f"{'':38} {'Boreal':>9} {'':9} {'PostgreSQL':>10} {'':8} {'ratio':>7}")
        print(f"{'':38} {'processor':>9} {'wall':>9} {'processor':>9} {'wall':>9} {'proc.':>7} {'wall':>7}")
        for question in QUESTIONS:
            if arguments.only and question.number not in arguments.only:
                continue
            times = compared(question, targets, scale, arguments.rounds)
            line = f"{question.number:2} {question.name:35}"
            for each in times:
                line += f" {each.processor:9.3f} {each.wall:9.3f}" if each else f" more than {SECONDS_MAX:9}"
            missing += times[0] is None
            if len(times) == 2 and times[0] is not None and times[1] is not None:
                ours, theirs = times[0], times[1]
                ratio = ours.processor / max(theirs.processor, 1e-3)
                line += f" {ratio:7.1f} {ours.wall / theirs.wall:7.1f}"
                found[question.number] = {"boreal": ours.processor, "postgresql": theirs.processor, "ratio": ratio}
            print(line, flush=True)
            if arguments.explain:
                for target in targets:
                    explain(target, text(question, scale))
    if found:
        ratios = [each["ratio"] for each in found.values()]
        print(f"processor time: median {statistics.median(ratios):.1f} times PostgreSQL's, worst {max(ratios):.1f}")
    if arguments.json:
        arguments.json.write_text(json.dumps(found, indent=1))
    if missing:
        sys.exit(f"{missing} took longer than {SECONDS_MAX} s")


if __name__ == "__main__":
    main()
