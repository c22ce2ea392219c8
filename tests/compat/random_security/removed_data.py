"""Widening a role's access never reveals data that DDL has removed before.

A secret is hidden from a role in one way, and removed in another. The role then gets access, but must not see it,
in a row or in an error, through a transaction that has been open all the time or through AS OF. PostgreSQL has no part
here, because it keeps no removed data.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing

from tests.compat.random_security.sessions import Pair

_SCHEMA = """
DROP SCHEMA IF EXISTS s CASCADE; CREATE SCHEMA s; GRANT USAGE ON SCHEMA s TO sec_reader, sec_group;
REVOKE pg_read_all_data, sec_group FROM sec_reader; ALTER ROLE sec_reader NOBYPASSRLS;
CREATE TYPE pair AS (a int, hidden text);
CREATE TABLE t (id int NOT NULL, c pair[]) {};
INSERT INTO t VALUES (1, ARRAY[(1, 'TOPSECRET')::pair]);
CREATE FUNCTION ok() RETURNS bool STABLE RETURN false;
CREATE VIEW below WITH (security_barrier) AS SELECT id, t::text AS whole FROM t WHERE ok();
CREATE VIEW v AS TABLE below; GRANT ALL ON v TO sec_reader;
CREATE FUNCTION f() RETURNS text SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT t FROM t); END';
CREATE FUNCTION g() RETURNS text SECURITY DEFINER LANGUAGE plpgsql
  AS $$BEGIN RETURN (SELECT t FROM t WHERE pg_has_role(session_user, 'sec_group', 'member')); END$$;
REVOKE ALL ON FUNCTION f FROM PUBLIC"""
_PARTITIONED = "PARTITION BY LIST (id); CREATE TABLE leaf PARTITION OF t DEFAULT"
_GRANT = "GRANT ALL ON t TO sec_reader"
_SECURE = f"{_GRANT}; ALTER TABLE t ENABLE ROW LEVEL SECURITY"
_HIDDEN_THEN_SHOWN = (
    ("", _GRANT),
    ("", "GRANT pg_read_all_data TO sec_reader"),
    ("", "GRANT ALL ON FUNCTION f TO sec_reader"),
    ("", "CREATE OR REPLACE FUNCTION ok() RETURNS bool STABLE RETURN true"),
    ("", "CREATE OR REPLACE VIEW below AS SELECT id, t::text AS whole FROM t"),
    ("GRANT UPDATE, SELECT (id) ON t TO sec_reader", _GRANT),
    ("GRANT ALL ON t TO sec_group", "GRANT sec_group TO sec_reader"),
    (f"{_GRANT}; REVOKE ALL ON SCHEMA s FROM sec_reader", "GRANT USAGE ON SCHEMA s TO sec_reader"),
    (_SECURE, "ALTER TABLE t DISABLE ROW LEVEL SECURITY"),
    (_SECURE, "CREATE POLICY p ON t USING (true)"),
    (_SECURE, "ALTER ROLE sec_reader BYPASSRLS"),
)
_REMOVALS = (
    "TRUNCATE t", "DROP TABLE t CASCADE", "ALTER TABLE t DROP c", "ALTER TABLE t ALTER c TYPE pair[] USING NULL",
    "ALTER TYPE pair DROP ATTRIBUTE hidden",
)  # fmt: skip
_LEAF_REMOVALS = ("TRUNCATE leaf", "DROP TABLE leaf")
_GROUPS = "sec_group", "pg_read_all_data"
_READS = (
    "TABLE t", "TABLE leaf", "TABLE v", "TABLE own", "SELECT f()", "UPDATE t SET id = NULL", "UPDATE v SET id = NULL",
    "UPDATE own SET id = NULL", "DELETE FROM t RETURNING t", "DO $$BEGIN RAISE '%', (SELECT t FROM t); END$$",
    "SELECT g()", "TABLE shared", *[f"SET ROLE {role}; SELECT t::text::int FROM t" for role in _GROUPS],
)  # fmt: skip


def findings(pair: Pair, rng: random.Random) -> Iterator[str]:
    admin = pair.connect().boreal
    for hide, show in _HIDDEN_THEN_SHOWN:
        layout = rng.choice(["", _PARTITIONED])
        remove = rng.choice(_REMOVALS + _LEAF_REMOVALS * bool(layout))
        admin.connection.execute(f"SET search_path = s; {_SCHEMA.format(layout)}; {hide}".encode())
        position = admin.values("SELECT max(position) FROM sys.journal")[0]
        held, late = pair.connect("sec_reader").boreal, pair.connect("sec_reader").boreal
        with closing(held.connection), closing(late.connection):
            held.values("SELECT set_config('search_path', 's', false)")
            held.connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1; SAVEPOINT a")
            admin.connection.execute(remove.encode())
            assert admin.run(show).sqlstate in (None, "42P01")  # The table may be gone.
            late.run("CREATE TEMP VIEW own AS SELECT id, t::text FROM s.t")
            late.run("SET ROLE sec_group; CREATE TEMP VIEW shared AS SELECT t::text FROM s.t; RESET ROLE")
            late.connection.execute(f"BEGIN AS OF POSITION {position}; SET search_path = s; SAVEPOINT a".encode())
            for sql in _READS:
                for name, session in ("REPEATABLE READ", held), ("AS OF", late):
                    if "TOPSECRET" in str(seen := session.run(sql)):
                        yield f"after {[layout, hide, remove, show]}, {sql} under {name} gives {seen}"
                    session.connection.execute("ROLLBACK TO a")
