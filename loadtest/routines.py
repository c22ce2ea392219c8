"""Benchmarks PL/pgSQL and SQL functions on PostgreSQL and Boreal.

    python -m loadtest.routines
    python -m loadtest.routines --only "EXECUTE|cursor|DDL" --against df2fb07a

The output has the columns of `loadtest.applications`.
"""

from __future__ import annotations

import argparse
import re

from loadtest.application_queries import Query
from loadtest.applications import Connection, Line, Side, measure_rounds, print_heading
from loadtest.cpu_time import lowest
from loadtest.datasets import loaded_builds, loaded_servers

SCHEMA = """
CREATE TABLE account (id int PRIMARY KEY, balance bigint);
INSERT INTO account SELECT n, 0 FROM generate_series(1, 10000) n;
CREATE FUNCTION arithmetic(n int) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE total bigint := 0;
BEGIN
  FOR i IN 1..n LOOP
    IF i % 3 = 0 THEN total := total + i; ELSE total := total - 1; END IF;
  END LOOP;
  RETURN total;
END $$;
CREATE FUNCTION filled(n int) RETURNS int LANGUAGE plpgsql AS $$
DECLARE items int[];
BEGIN
  FOR i IN 1..n LOOP items[i] := i; END LOOP;
  RETURN cardinality(items);
END $$;
CREATE FUNCTION lookups(n int) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE total bigint := 0; one bigint;
BEGIN
  FOR i IN 1..n LOOP
    SELECT balance INTO one FROM account WHERE id = i;
    total := total + one;
  END LOOP;
  RETURN total;
END $$;
CREATE FUNCTION visited() RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE total bigint := 0; r record;
BEGIN
  FOR r IN SELECT * FROM account LOOP total := total + r.id; END LOOP;
  RETURN total;
END $$;
CREATE FUNCTION updates(n int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  FOR i IN 1..n LOOP UPDATE account SET balance = 0 WHERE id = i; END LOOP;
END $$;
CREATE FUNCTION guarded(n int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  FOR i IN 1..n LOOP
    BEGIN PERFORM 1 / (i % 2); EXCEPTION WHEN division_by_zero THEN NULL; END;
  END LOOP;
END $$;
CREATE FUNCTION dynamic(prefix text, n int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  FOR i IN 1..n LOOP EXECUTE prefix || i; END LOOP;
END $$;
CREATE FUNCTION cursors(n int) RETURNS void LANGUAGE plpgsql AS $$
DECLARE c refcursor; one bigint;
BEGIN
  FOR i IN 1..n LOOP
    OPEN c FOR SELECT b.balance FROM account a JOIN account b ON b.id = a.id + 1 WHERE a.id = i;
    FETCH c INTO one; CLOSE c;
  END LOOP;
END $$;
CREATE FUNCTION after_ddl(n int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  FOR i IN 1..n LOOP
    ALTER SEQUENCE counter RESTART WITH 2;
    PERFORM lookups(1), arithmetic(1), filled(1), balance_of(1);
  END LOOP;
END $$;
CREATE FUNCTION doubled(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RETURN n * 2; END $$;
CREATE FUNCTION tripled(n int) RETURNS int IMMUTABLE LANGUAGE sql RETURN n * 3;
CREATE FUNCTION balance_of(k int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT balance FROM account WHERE id = k'
"""

QUERIES = {
    "loop of 100,000 rounds of arithmetic": "SELECT arithmetic(100000)",
    "loop that fills an array of 10,000": "SELECT filled(10000)",
    "loop of 1,000 lookups": "SELECT lookups(1000)",
    "loop over 10,000 rows": "SELECT visited()",
    "loop of 1,000 updates": "SELECT updates(1000)",
    "loop of 1,000 exception blocks": "SELECT guarded(1000)",
    "10,000 calls of PL/pgSQL": "SELECT sum(doubled(id)) FROM account",
    "10,000 calls of an SQL expression": "SELECT sum(tripled(id)) FROM account",
    "one call with a lookup": "SELECT balance_of(5)",
    "1,000 EXECUTEs of a concatenated SELECT": "SELECT dynamic('SELECT balance FROM account WHERE id = ', 1000)",
    "1,000 EXECUTEs of a concatenated UPDATE": "SELECT dynamic('UPDATE account SET balance = 0 WHERE id = ', 1000)",
    "1,000 EXECUTEs of a concatenated INSERT": "SELECT dynamic('INSERT INTO scratch SELECT ', 1000)",
    "100 cursors in a function": "SELECT cursors(100)",
    "10 times DDL and four calls": "SELECT after_ddl(10)",
}

TEMPORARY = "CREATE TEMP TABLE scratch (n int) ON COMMIT DELETE ROWS; CREATE TEMP SEQUENCE counter"
DECLARE = (
    "SELECT 1; DECLARE c NO SCROLL CURSOR FOR SELECT b.balance FROM account a JOIN account b ON b.id = a.id + 1 "
    "WHERE a.id = 5; FETCH ALL c"
)


def load(connection: Connection) -> None:
    """Create the tables and routines."""
    connection.execute(SCHEMA)
    connection.execute("VACUUM ANALYZE")


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description="functions on PostgreSQL and Boreal side by side")
    parser.add_argument("--rounds", type=int, default=3, help="rounds per query; the lowest time is reported")
    parser.add_argument("--only", default="", help="run only queries whose names match this regular expression")
    parser.add_argument("--against", metavar="COMMIT", help="compare with this commit instead of PostgreSQL")
    arguments = parser.parse_args()
    queries = [Query("routines", name, text) for name, text in QUERIES.items()]
    queries.append(Query("django", "a client's cursor for a join", DECLARE))
    with loaded_builds(arguments.against, load) if arguments.against else loaded_servers("routines", load) as targets:
        print_heading(targets[0].name, targets[1].name)
        sides = [Side(target) for target in targets]
        for side in sides:
            side.session(queries[0]).execute(TEMPORARY, prepare=False)
        for query in queries:
            if re.search(arguments.only, query.name):
                measured = measure_rounds(query, sides, arguments.rounds)
                print(Line(query.mapper, query.name, *map(lowest, measured)), flush=True)


if __name__ == "__main__":
    main()
