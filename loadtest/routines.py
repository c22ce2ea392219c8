"""Benchmarks PL/pgSQL and SQL functions on PostgreSQL and Boreal.

    python -m loadtest.routines

The output has the columns of `loadtest.applications`.
"""

from __future__ import annotations

import argparse

from loadtest.application_queries import Query
from loadtest.applications import Connection, Line, Side, measure_rounds, print_heading
from loadtest.cpu_time import lowest
from loadtest.datasets import loaded_servers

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
}


def load(connection: Connection) -> None:
    """Create the tables and routines."""
    connection.execute(SCHEMA)
    connection.execute("VACUUM ANALYZE")


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description="functions on PostgreSQL and Boreal side by side")
    parser.add_argument("--rounds", type=int, default=3, help="rounds per query; the lowest time is reported")
    arguments = parser.parse_args()
    with loaded_servers("routines", load, None) as targets:
        print_heading()
        sides = [Side(target) for target in targets]
        for name, text in QUERIES.items():
            measured = measure_rounds(Query("routines", name, text, ()), sides, arguments.rounds)
            print(Line("routines", name, *map(lowest, measured)), flush=True)


if __name__ == "__main__":
    main()
