"""The queries of SQLsmith and of SQLite's sqllogictest give the same results as in PostgreSQL.

Method: both tools only supply statements, which run on both servers. SQLsmith comes from Debian's package unless it is
installed, and reads the schema from PostgreSQL. sqllogictest comes from GitHub, and its expected results are not used.
Which of two errors a statement raises, and whether it reaches an error at all, can depend on the plan. A data error on
either side therefore leaves the statement undecided, but an internal error is always a failure.
"""

from __future__ import annotations

import random
import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path

import psycopg
import pytest

from tests.compat.differential import Query, Result, Side
from tests.oracle import Oracle
from tests.server import Server
from tests.suites.suites import Suite, Unobtainable, debian_program, download
from tests.tiers import seeds

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

SQLLOGICTEST = Suite(
    "https://github.com/gregrahn/sqllogictest",
    "d8d4f4b9a351102ec63196a920e8052f4f025509",
    paths=("test",),
    packages=(),
    arguments=(),
    passes_min=0,
    sample=("test/select*.test", "test/*/slt_good_[01].test"),
)
QUERIES_COUNT = 300
"""The number of queries in one case."""
STATEMENTS_MAX = 2000
"""The sample leaves out the files of sqllogictest that need more statements, most of which load large tables."""

SCHEMA = """
    CREATE TABLE items (id int PRIMARY KEY, name text NOT NULL, price numeric, added date, is_sold bool, tags text[]);
    CREATE TABLE sales (id bigint PRIMARY KEY, item int, amount smallint, note varchar(10), details jsonb);
    CREATE INDEX ON sales (item, amount);
    CREATE VIEW totals AS SELECT item, sum(amount) AS total FROM sales GROUP BY item;
    INSERT INTO items SELECT n, 'item ' || n % 3, nullif(n, 2) * 1.5, date '2020-01-01' + n, n % 2 = 0, ARRAY[n::text]
        FROM generate_series(1, 4) n;
    INSERT INTO sales SELECT n, nullif(n % 4, 0), nullif(n % 3, 1), nullif(n, 3), jsonb_build_object('n', n)
        FROM generate_series(1, 5) n"""

_STABLE_FUNCTIONS = "SELECT DISTINCT proname FROM pg_proc WHERE provolatile <> 'i'"
_ORDER_DEPENDENT = re.compile(r"\b(over|\w+_agg|any_value)\b")
_POLYMORPHIC_CAST = re.compile(r' as "?any')
"""Matches a cast that SQLsmith often generates, and that is almost never valid."""
_ARBITRARY_ROWS = {
    r"(\(select \S+ from \S+) limit 1 offset (\d+)\)": r"\1 ORDER BY 1 OFFSET \2 FETCH FIRST ROW ONLY)",
    r"\blimit \d+|\btablesample \w+ \([\d.]+\)": "",
}
"""Replacements for the clauses that may choose any rows, so that results can be compared."""
_PLAN_DEPENDENT = ("21", "22", "23", "54", "55000", "57")
"""The errors that depend on the data that a plan meets, on whether it reaches `lastval`, or on limits and timeouts."""
_INVALID_TEXT_SEARCH = re.compile(r" in ts(query|vector): ")
"""Matches the data errors that have the SQLSTATE of a syntax error."""


def _depends_on_plan(error: dict[str, str]) -> bool:
    """Check whether another valid plan might not raise an error. `error` is empty if there is none."""
    if not error:
        return False
    return error["sqlstate"].startswith(_PLAN_DEPENDENT) or bool(_INVALID_TEXT_SEARCH.search(error["message"]))


@dataclass
class Referee:
    """Runs statements on Boreal and PostgreSQL, and counts the verdicts."""

    sides: list[Side]
    verdicts: Counter[str] = field(default_factory=Counter)
    failures: list[str] = field(default_factory=list)

    def run(self, sql: str) -> list[Result]:
        """Return the last results of Boreal and PostgreSQL."""
        return [side.ask(Query(sql, 0, "one")).results[-1] for side in self.sides]

    def judge(self, sql: str, *, is_deterministic: bool = True) -> None:
        """Compare the errors of a statement and, if it `is_deterministic`, its command tag and unordered rows."""
        ours, theirs = self.run(sql)
        our_state, their_state = [each.error.get("sqlstate", "") for each in (ours, theirs)]
        if our_state.startswith("XX") and not their_state.startswith("XX"):
            verdict = "different"
        elif our_state and their_state:
            verdict = "both fail"
        elif our_state == "0A000":
            verdict = "unsupported"
        elif _depends_on_plan(ours.error or theirs.error) or (their_state and not is_deterministic):
            verdict = "undecided"
        elif our_state or their_state:
            verdict = "different"
        elif not is_deterministic:
            verdict = "both succeed"
        else:
            is_equal = (ours.tag, Counter(ours.rows)) == (theirs.tag, Counter(theirs.rows))
            verdict = "equal" if is_equal else "different"
        self.verdicts[verdict] += 1
        if verdict == "different":
            self.failures.append(f"{sql}\n─ PostgreSQL: {theirs!s:.600}\n─ Boreal: {ours!s:.600}")

    def conclude(self) -> None:
        """Fail if a statement has differed, or if no rows were compared."""
        print(dict(self.verdicts))
        assert not self.failures, "\n\n".join(self.failures[:10])
        assert self.verdicts["equal"]


@pytest.fixture
def referee(boreal: Server, oracle: Oracle) -> Iterator[Referee]:
    with ExitStack() as stack:
        sides = [stack.enter_context(closing(Side(each.dsn, "foreign_queries", "simple"))) for each in (boreal, oracle)]
        made = Referee(sides)
        made.run("SET statement_timeout = '10s'")
        yield made


@pytest.mark.fuzz(2)
@pytest.mark.parametrize("seed", seeds([1]))
def test_sqlsmith(referee: Referee, oracle: Oracle, seed: int) -> None:
    try:
        sqlsmith = debian_program("sqlsmith")
    except Unobtainable as error:
        pytest.skip(str(error))
    assert not any(each.error for each in referee.run(SCHEMA))
    options = [f"--target={oracle.dsn}", f"--seed={seed}", f"--max-queries={QUERIES_COUNT}"]
    command = [*sqlsmith, *options, "--dry-run", "--exclude-catalog"]
    generated = subprocess.run(command, capture_output=True, text=True, check=True, timeout=240).stdout
    with psycopg.connect(oracle.dsn) as connection:
        changing = {name for (name,) in connection.execute(_STABLE_FUNCTIONS)}

    for sql in filter(None, map(str.strip, generated.split(";\n"))):
        called = set(re.findall(r"pg_catalog\.(\w+)\(", sql))
        if any(name.startswith(("pg_", "lo_", "set")) for name in called & changing):
            continue  # Such functions administer the server, and a rollback does not undo all of that.
        if _POLYMORPHIC_CAST.search(sql):
            continue
        for pattern, replacement in _ARBITRARY_ROWS.items():
            sql = re.sub(pattern, replacement, sql)
        is_arbitrary = _ORDER_DEPENDENT.search(sql) or not sql.lower().startswith(("select", "with"))
        referee.run("BEGIN")
        referee.judge(sql, is_deterministic=not (is_arbitrary or called & changing))
        referee.run("ROLLBACK")
    referee.conclude()


def _records(path: Path) -> Iterator[tuple[str, str]]:
    """Yield ("statement" or "query", its SQL) for the records of a sqllogictest file that apply to PostgreSQL."""
    for record in path.read_text().split("\n\n"):
        lines = [line for line in record.partition("\n----")[0].splitlines() if line and not line.startswith("#")]
        applies = True
        while lines and lines[0].startswith(("skipif", "onlyif")):
            condition, engine, *_ = lines.pop(0).split()
            applies &= (engine == "postgresql") == (condition == "onlyif")
        if applies and lines and (kind := lines[0].split()[0]) in ("statement", "query"):
            yield kind, "\n".join(lines[1:])


@pytest.mark.fuzz(2)
@pytest.mark.parametrize("seed", seeds([1, 2, 3]))
def test_sqllogictest(referee: Referee, seed: int) -> None:
    try:
        directory = download(SQLLOGICTEST) / "test"
    except Unobtainable as error:
        pytest.skip(f"{error}; Git's url.<mirror>.insteadOf can name a mirror")
    paths = sorted([path for path in directory.rglob("*.test") if path.stat().st_size])  # One is empty.
    choices = random.Random(seed)
    choices.shuffle(paths)
    files = (list(_records(path)) for path in paths)
    records = next(each for each in files if sum(kind == "statement" for kind, _ in each) <= STATEMENTS_MAX)

    queries = [place for place, (kind, _) in enumerate(records) if kind == "query"]
    chosen = set(choices.sample(queries, min(QUERIES_COUNT, len(queries))))
    for place, (kind, sql) in enumerate(records):
        if kind == "statement" or place in chosen:
            referee.judge(sql)
    referee.conclude()
