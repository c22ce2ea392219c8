"""DDL fails at COMMIT if a transaction that it has not seen has made its checks untrue.

Under REPEATABLE READ a transaction takes no locks before COMMIT, so it stands in for one in another region.
`tests/cluster/test_schema_races.py` tries many more pairs on two nodes.
"""

from __future__ import annotations

import psycopg
import pytest

from tests.server import Server

SETUP = """
CREATE SCHEMA racing;
CREATE TABLE parent (a int PRIMARY KEY, b int); INSERT INTO parent SELECT generate_series(1, 1100);
CREATE TABLE few (a int); INSERT INTO few VALUES (1100);
CREATE TABLE many AS SELECT a FROM parent ORDER BY a;
CREATE TABLE whole (a int REFERENCES parent) PARTITION BY LIST (a);
CREATE COLLATION own FROM "C"; CREATE TEXT SEARCH CONFIGURATION own (COPY = simple); CREATE TYPE own AS ENUM ('a');
CREATE FUNCTION f(anyelement) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1'
"""
DELETE = "DELETE FROM parent WHERE a = 1100"


@pytest.mark.parametrize(
    ("committed", "ddl", "conflicts"),
    [
        (DELETE, "ALTER TABLE few ADD FOREIGN KEY (a) REFERENCES parent", True),
        (DELETE, "ALTER TABLE many ADD FOREIGN KEY (a) REFERENCES parent", True),
        (DELETE, "ALTER TABLE whole ATTACH PARTITION few DEFAULT", True),
        ("UPDATE parent SET b = 1 WHERE a = 1100", "ALTER TABLE few ADD FOREIGN KEY (a) REFERENCES parent", False),
        ("DROP COLLATION own", "ALTER TABLE few ADD CHECK (a::text > '' COLLATE own)", True),
        ("DROP TEXT SEARCH CONFIGURATION own", "CREATE INDEX ON few USING gin (to_tsvector('own', a::text))", True),
        ("DROP TYPE own", "CREATE VIEW v AS SELECT 'a'::own::text", True),
        ("DROP FUNCTION f", "CREATE POLICY p ON few USING (f(a) > 0)", True),
        ("CREATE INDEX ON few (f(a))", "CREATE FUNCTION f(int) RETURNS int IMMUTABLE RETURN 2", False),  # by OID
    ],
)
def test_ddl_on_an_old_snapshot(boreal: Server, committed: str, ddl: str, conflicts: bool) -> None:
    with boreal.connect(options="-c search_path=racing") as one, boreal.connect(options="-c search_path=racing") as two:
        one.execute(SETUP)
        try:
            two.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {ddl}")
            one.execute(committed)
            if conflicts:
                with pytest.raises(psycopg.errors.SerializationFailure):
                    two.execute("COMMIT")
            else:
                two.execute("COMMIT")
        finally:
            one.execute("DROP SCHEMA racing CASCADE")
