"""Bulk foreign key checks for COPY and multi-row INSERT behave like PostgreSQL's row-by-row checks.

Method: the same scripts, which write hundreds of rows per statement, run on both servers. Each step is a statement, or
a table with the data to COPY into it. Command tags, errors and final table contents must be equal.
"""

from __future__ import annotations

import psycopg
import pytest

from tests.oracle import Oracle
from tests.server import Server

SCHEMA = """
CREATE TABLE p (id int PRIMARY KEY, code text UNIQUE, a int, b bigint, UNIQUE (b, a));
INSERT INTO p SELECT i, 'c' || i, i % 10, i / 10 FROM generate_series(0, 999) i;
CREATE TABLE now (id int PRIMARY KEY, p int REFERENCES p, code varchar(9) REFERENCES p (code), a int, b int, \
FOREIGN KEY (a, b) REFERENCES p (a, b));
CREATE TABLE later (id int, p bigint REFERENCES p DEFERRABLE INITIALLY DEFERRED, \
code text REFERENCES p (code) DEFERRABLE);
CREATE TABLE tree (id int PRIMARY KEY, parent int REFERENCES tree);
CREATE TABLE loose (id int, p int);
INSERT INTO loose VALUES (0, 5000);
ALTER TABLE loose ADD FOREIGN KEY (p) REFERENCES p DEFERRABLE INITIALLY DEFERRED NOT VALID;
"""

Step = str | tuple[str, list[str]]


def lines(text: str, count: int = 300) -> list[str]:
    """Return `count` lines for COPY, replacing {i} with the row number and {half} with half of it."""
    return [text.replace("{i}", str(i)).replace("{half}", str(i // 2)) for i in range(count)]


ROWS = "generate_series(0, 299) i"
SCRIPTS: dict[str, list[Step]] = {
    "all are there": [
        ("now", lines("{i}\t{half}\tc{i}\t\\N\t{i}")),
        f"INSERT INTO now SELECT i + 300, 7, 'c1', i % 10, i / 10 FROM {ROWS}",
    ],
    "one is missing": [("now", lines("{i}\t{i}\tc1\t\\N\t\\N") + ["701\t1000\tc1\t1\t1", "702\t1\tnone\t1\t1"])],
    "two columns": [("now", lines("{i}\t1\tc1\t3\t{half}"))],
    "the first row counts, not the first constraint": [
        (
            "INSERT INTO now SELECT i, CASE WHEN i < 200 THEN 1 ELSE -i END, CASE WHEN i < 100 THEN 'c2' ELSE 'd' || "
            f"i END FROM {ROWS}"
        )
    ],
    "a value that the parent's type does not hold": [("later", lines("{i}\t99999999999\tc1"))],
    "children before their parents": [
        ("tree", [f"{i}\t{i + 1 if i < 299 else 0}" for i in range(300)]),
        f"INSERT INTO tree SELECT i + 1000, 1000 + (i + 150) % 300 FROM {ROWS}",
        f"INSERT INTO tree SELECT i + 2000, 2001 + i FROM {ROWS}",
    ],
    "parents that come before COMMIT": [
        "BEGIN",
        ("later", lines("{i}\t2{i}\tc1")),
        "INSERT INTO p SELECT ('2' || i)::int, 'n' || i FROM generate_series(0, 299) i",
        "COMMIT",
    ],
    "a parent that does not": ["BEGIN", ("later", lines("{i}\t3{i}\tc1")), "COMMIT"],
    "children that go before COMMIT": [
        "BEGIN",
        ("later", lines("{i}\t3{i}\tc1")),
        f"INSERT INTO later SELECT i, 4000 + i, 'c2' FROM {ROWS}",
        "DELETE FROM later WHERE id % 2 = 0",
        "UPDATE later SET p = 1 WHERE id % 2 = 1",
        "COMMIT",
    ],
    "one that stays": [
        "BEGIN",
        f"INSERT INTO later SELECT i, 4000 + i, 'c2' FROM {ROWS}",
        "DELETE FROM later WHERE id <> 77",
        "COMMIT",
    ],
    "SET CONSTRAINTS": [
        "BEGIN",
        "SET CONSTRAINTS ALL DEFERRED",
        ("later", lines("{i}\t1\tz{half}")),
        "SAVEPOINT s",
        "SET CONSTRAINTS later_p_fkey IMMEDIATE",
        "SET CONSTRAINTS later_code_fkey IMMEDIATE",
        "ROLLBACK TO s",
        "DELETE FROM later WHERE code <> 'z0'",
        "INSERT INTO p VALUES (5001, 'z0')",
        "SET CONSTRAINTS ALL IMMEDIATE",
        "COMMIT",
    ],
    "a savepoint takes them back": [
        "BEGIN",
        "SAVEPOINT s",
        ("later", lines("{i}\t3{i}\tc1")),
        "ROLLBACK TO s",
        ("later", lines("{i}\t{i}\tc1")),
        "COMMIT",
    ],
    "a constraint that was not validated": [
        ("loose", lines("{i}\t{i}")), "BEGIN", ("loose", lines("{i}\t5000")), "DELETE FROM loose WHERE id > 0",
        "COMMIT",
    ],
    "RETURNING and ON CONFLICT": [
        f"INSERT INTO now SELECT i, 7, 'c' || i / 100 FROM {ROWS} ON CONFLICT DO NOTHING",
        f"INSERT INTO now SELECT i + 300, i / 7 + 970 FROM {ROWS} RETURNING id",
        f"INSERT INTO later SELECT i, i / 7 + 970 FROM {ROWS} RETURNING id",
        "UPDATE now SET p = p + 1 WHERE id < 200",
        "UPDATE now SET p = p + 998 WHERE id < 200",
    ],
}  # fmt: skip


def answers(dsn: str, script: list[Step]) -> list[object]:
    """Run a script and return each step's command tag or error, followed by the contents of each table."""
    found: list[object] = []
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute("DROP SCHEMA IF EXISTS many CASCADE; CREATE SCHEMA many; SET search_path = many")
        connection.execute(SCHEMA)
        for step in script:
            try:
                with connection.cursor() as cursor:
                    if isinstance(step, str):
                        cursor.execute(step.encode())
                    else:
                        with cursor.copy(f"COPY {step[0]} FROM STDIN") as copy:
                            copy.write("\n".join(step[1]) + "\n")
                    found.append(cursor.statusmessage)
            except psycopg.Error as error:
                said = error.diag
                found.append(
                    (said.sqlstate, said.message_primary, said.message_detail, said.constraint_name, said.context)
                )
        connection.execute("ROLLBACK")
        for table in ("now", "later", "tree", "loose"):
            found.append(connection.execute(f"SELECT * FROM {table} ORDER BY {table}").fetchall())
        connection.execute("DROP SCHEMA many CASCADE")
    return found


@pytest.mark.parametrize("name", SCRIPTS)
def test_script_matches_postgresql(boreal: Server, oracle: Oracle, name: str) -> None:
    ours, theirs = (answers(server.dsn, SCRIPTS[name]) for server in (boreal, oracle))
    assert [str(each)[:300] for each in ours] == [str(each)[:300] for each in theirs]
    assert ours == theirs
