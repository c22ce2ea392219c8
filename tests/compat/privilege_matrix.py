"""A matrix of statements × privileges × roles, for comparing the errors of PostgreSQL and Boreal.

Each case from `cases()` runs as:

    BEGIN; GRANT …; SET LOCAL ROLE …; each statement, rolled back to a savepoint; ROLLBACK

Nothing is committed, so every cell starts with the same objects. Statements are grouped by the privilege that they
need. Every statement type that Boreal supports must appear here; `tests.compat.test_privileges` checks that.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import psycopg
from psycopg import pq

ROLES = {
    "owner": "",
    "friend": "IN ROLE rm_owner",  # Inherits the owner's privileges.
    "reader": "",  # The grantee.
    "member": "IN ROLE rm_reader",
    "setter": "NOINHERIT IN ROLE rm_reader",  # A member that does not inherit privileges.
    "outsider": "",
    "all_reader": "IN ROLE pg_read_all_data",
    "all_writer": "IN ROLE pg_write_all_data",
    "monitor": "IN ROLE pg_monitor",
    "creator": "CREATEROLE",
    "root": "SUPERUSER",
}

SETUP = """
CREATE SCHEMA rm AUTHORIZATION rm_owner;
GRANT USAGE ON SCHEMA rm TO PUBLIC;
CREATE SCHEMA rm_closed AUTHORIZATION rm_owner;
CREATE SCHEMA rm_empty AUTHORIZATION rm_owner;
SET ROLE rm_owner;
SET search_path = rm;
CREATE TABLE t (a int PRIMARY KEY, b int, c text DEFAULT 'x');
INSERT INTO t VALUES (1, 10, 'one'), (2, 20, 'two');
CREATE INDEX t_b ON t (b);
CREATE TABLE child (a int CONSTRAINT child_fk REFERENCES t, n int CHECK (n > 0));
INSERT INTO child VALUES (1, 1);
CREATE TABLE lone (x int);
CREATE STATISTICS t_both ON a, b FROM t;
CREATE TRIGGER same BEFORE UPDATE ON lone FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
CREATE TABLE parted (x int) PARTITION BY LIST (x);
CREATE TABLE parted_1 PARTITION OF parted FOR VALUES IN (1);
CREATE TABLE numbered (id serial, x int);
CREATE TABLE identified (id int GENERATED ALWAYS AS IDENTITY, x int);
CREATE SEQUENCE s;
CREATE TEXT SEARCH DICTIONARY words (TEMPLATE = simple);
CREATE TEXT SEARCH CONFIGURATION search (COPY = english);
CREATE VIEW v AS SELECT a, b FROM t;
CREATE VIEW vi WITH (security_invoker = true) AS SELECT a, b FROM t;
CREATE VIEW vv AS SELECT a FROM vi;
CREATE MATERIALIZED VIEW m AS SELECT a FROM t;
CREATE TABLE rm_closed.hidden (x int);
CREATE TYPE mood AS ENUM ('sad', 'ok');
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TYPE pair AS (x int, y int);
CREATE COLLATION bytes FROM "C";
CREATE FUNCTION as_caller() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM rm.t';
CREATE FUNCTION as_owner() RETURNS text SECURITY DEFINER LANGUAGE plpgsql
  AS 'BEGIN RETURN current_user || as_caller(); END';
CREATE FUNCTION escapes() RETURNS text SECURITY DEFINER LANGUAGE sql AS 'SELECT set_config(''role'', ''none'', true)';
CREATE FUNCTION private(int) RETURNS int IMMUTABLE RETURN 1;
CREATE PROCEDURE private_work() LANGUAGE sql AS '';
CREATE VIEW calls AS SELECT private(1);
GRANT SELECT ON calls TO PUBLIC;
REVOKE ALL ON ROUTINE private, private_work FROM PUBLIC;
REVOKE USAGE ON TYPE mood FROM PUBLIC;
RESET ROLE;
CREATE VIEW foreign_view AS SELECT a FROM t;
ALTER VIEW foreign_view OWNER TO rm_outsider;
GRANT SELECT ON foreign_view TO PUBLIC;
CREATE PUBLICATION rm_some FOR TABLE t;
ALTER PUBLICATION rm_some OWNER TO rm_owner;
CREATE PUBLICATION rm_all FOR ALL TABLES WITH (publish = 'insert');
CREATE PUBLICATION rm_schema FOR TABLES IN SCHEMA rm WITH (publish = 'insert');
RESET search_path;
"""

STATEMENTS = """
SELECT a FROM t
SELECT b FROM t WHERE a = 1
SELECT c FROM t
SELECT * FROM t
SELECT count(*) FROM t
SELECT 1 FROM t
SELECT t FROM t
SELECT ctid FROM t
SELECT tableoid FROM t
SELECT x.a FROM t x JOIN child USING (a)
SELECT a FROM t ORDER BY b
SELECT 1 WHERE EXISTS (SELECT FROM t)
SELECT (SELECT max(b) FROM t)
WITH RECURSIVE u AS (TABLE w), w AS (SELECT a FROM t) TABLE w
WITH w AS (INSERT INTO t VALUES (8) RETURNING a) SELECT * FROM w
SELECT a FROM t FOR UPDATE
SELECT a FROM t FOR KEY SHARE
SELECT a FROM v FOR UPDATE
TABLE t
SELECT a FROM v
SELECT a FROM vi
SELECT a FROM vv
SELECT a FROM foreign_view
SELECT last_value FROM s
SELECT 1 FROM rm_closed.hidden
SELECT 1 FROM hidden
SELECT 1/0 FROM nothing
SELECT nothing FROM t
INSERT INTO t VALUES (3, 30)
INSERT INTO t (a) VALUES (3)
INSERT INTO t (a, b) SELECT a + 10, b FROM t
INSERT INTO t DEFAULT VALUES
INSERT INTO t (a) VALUES (4) RETURNING a
INSERT INTO t (a) VALUES (4) RETURNING 1
INSERT INTO t (a) VALUES (1) ON CONFLICT DO NOTHING
INSERT INTO t (a) VALUES (1) ON CONFLICT (a) DO NOTHING
INSERT INTO t (a) VALUES (1) ON CONFLICT ON CONSTRAINT t_pkey DO NOTHING
INSERT INTO t (a) VALUES (1) ON CONFLICT (a) DO UPDATE SET b = 5
INSERT INTO t (a) VALUES (1) ON CONFLICT (a) DO UPDATE SET b = excluded.b
INSERT INTO t (a) VALUES (1) ON CONFLICT (a) DO UPDATE SET b = t.b + 1
INSERT INTO child VALUES (2, 5)
INSERT INTO v (a) VALUES (5)
INSERT INTO vi (a) VALUES (5)
INSERT INTO numbered (x) VALUES (1)
INSERT INTO identified (x) VALUES (1)
UPDATE t SET b = 1
UPDATE t SET b = 1 WHERE a = 1
UPDATE t SET b = b + 1
UPDATE t SET a = 9 WHERE false
UPDATE t SET b = lone.x FROM lone
UPDATE t SET b = 1 RETURNING b
UPDATE v SET b = 1
UPDATE v SET b = 1 WHERE a = 1
UPDATE vi SET b = 1
UPDATE foreign_view SET a = 7
DELETE FROM child
DELETE FROM t WHERE a = 2
DELETE FROM t USING lone WHERE a = x
DELETE FROM lone RETURNING x
DELETE FROM v WHERE a = 2
TRUNCATE lone
TRUNCATE t
TRUNCATE t CASCADE
TRUNCATE numbered RESTART IDENTITY
EXPLAIN SELECT a FROM t
EXPLAIN ANALYZE SELECT b FROM t
EXPLAIN DELETE FROM lone
PREPARE p AS SELECT a FROM t
PREPARE q AS SELECT b FROM t; EXECUTE q
PREPARE r AS DELETE FROM lone; EXECUTE r
DECLARE k CURSOR FOR SELECT a FROM t
COPY t TO STDOUT
COPY t (a) TO STDOUT
COPY (SELECT b FROM t) TO STDOUT
COPY t (a) FROM STDIN
COPY lone FROM STDIN
LOCK TABLE t IN ACCESS SHARE MODE
LOCK TABLE t IN ROW SHARE MODE
LOCK TABLE t IN ROW EXCLUSIVE MODE
LOCK TABLE t IN SHARE MODE
LOCK TABLE v
ANALYZE t
ANALYZE lone
CHECKPOINT
SELECT nextval('s')
SELECT currval('s')
SELECT setval('s', 5)
SELECT lastval()
SELECT nextval('s'), currval('s')
SELECT nextval('s'), lastval()
SELECT nextval('identified_id_seq')
CREATE TABLE new (x int)
CREATE TABLE rm_closed.new (x int)
CREATE TABLE rm_empty.new (x int)
CREATE TABLE rm_empty.new (x int REFERENCES t)
CREATE TABLE rm_empty.new (LIKE t)
CREATE TABLE IF NOT EXISTS t (x int)
CREATE TABLE rm_empty.new AS SELECT a FROM t
CREATE VIEW rm_empty.w AS SELECT a FROM t
CREATE VIEW rm_empty.w AS SELECT * FROM rm_closed.hidden
CREATE OR REPLACE VIEW v AS SELECT a, b FROM t
CREATE MATERIALIZED VIEW rm_empty.w AS SELECT a FROM t
CREATE MATERIALIZED VIEW rm_empty.w AS SELECT a FROM t WITH NO DATA
CREATE MATERIALIZED VIEW rm_closed.w AS SELECT 1
REFRESH MATERIALIZED VIEW m
REFRESH MATERIALIZED VIEW m WITH NO DATA
ALTER MATERIALIZED VIEW m RENAME TO mm
DROP MATERIALIZED VIEW m
SELECT a FROM m
LISTEN channel
NOTIFY channel
UNLISTEN channel
DO 'BEGIN PERFORM a FROM t; END'
DO 'BEGIN UPDATE t SET b = 1; END'
DO 'BEGIN EXECUTE ''DELETE FROM lone''; END'
CREATE SEQUENCE rm_empty.z
CREATE INDEX ON t (c)
CREATE INDEX ON v (a)
CREATE SCHEMA rm_new
CREATE SCHEMA AUTHORIZATION rm_outsider
CREATE SCHEMA rm_new CREATE TABLE inside (x int)
ALTER TABLE t ADD COLUMN d int
ALTER TABLE t DROP COLUMN c
ALTER TABLE t ALTER COLUMN b SET DEFAULT 4
ALTER TABLE t ADD CHECK (b > 0)
ALTER TABLE child ADD FOREIGN KEY (n) REFERENCES t
ALTER TABLE nothing ADD COLUMN d int
ALTER TABLE IF EXISTS nothing ADD COLUMN d int
ALTER TABLE lone OWNER TO rm_outsider
ALTER TABLE lone OWNER TO rm_owner
ALTER TABLE lone OWNER TO rm_reader
ALTER TABLE t RENAME TO tt
ALTER TABLE t RENAME COLUMN b TO bb
ALTER TABLE child RENAME CONSTRAINT child_fk TO other
ALTER TABLE lone SET SCHEMA rm_empty
ALTER TABLE lone SET SCHEMA public
ALTER TABLE t ENABLE ROW LEVEL SECURITY
CREATE TRIGGER added BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()
CREATE TRIGGER added BEFORE UPDATE ON v EXECUTE FUNCTION suppress_redundant_updates_trigger()
ALTER TRIGGER same ON lone RENAME TO other
COMMENT ON TRIGGER same ON lone IS 'x'
DROP TRIGGER same ON lone
ALTER TABLE lone DISABLE TRIGGER ALL
CREATE POLICY own ON t
CREATE POLICY own ON v
ALTER POLICY own ON t USING (true)
DROP POLICY own ON t
ALTER TABLE t REPLICA IDENTITY FULL
REINDEX TABLE t
REINDEX INDEX t_pkey
CLUSTER t USING t_pkey
CREATE STATISTICS t_more ON b, c FROM t
ALTER STATISTICS t_both SET STATISTICS 5
ALTER STATISTICS t_both RENAME TO t_two
DROP STATISTICS t_both
CREATE TABLE parted_2 PARTITION OF parted DEFAULT
ALTER TABLE parted ATTACH PARTITION lone DEFAULT
ALTER TABLE parted DETACH PARTITION parted_1
INSERT INTO parted VALUES (1)
SELECT FROM parted
TRUNCATE parted
MERGE INTO t USING (VALUES (1)) s (x) ON t.a = s.x WHEN MATCHED THEN DO NOTHING
MERGE INTO t USING (VALUES (1)) s (x) ON t.a = s.x WHEN MATCHED THEN UPDATE SET b = NULL
MERGE INTO t USING (VALUES (1)) s (x) ON t.a = s.x WHEN MATCHED AND t.b IS NULL THEN DELETE
MERGE INTO lone USING t ON lone.x = t.a WHEN NOT MATCHED AND a < 0 THEN INSERT VALUES (t.a)
CREATE EXTENSION plpgsql
ALTER EXTENSION missing ADD TABLE t
CREATE EVENT TRIGGER watcher ON sql_drop EXECUTE FUNCTION now()
ALTER EVENT TRIGGER watcher DISABLE
CREATE TEXT SEARCH DICTIONARY more_words (TEMPLATE = simple)
CREATE TEXT SEARCH CONFIGURATION other_search (COPY = search)
ALTER TEXT SEARCH DICTIONARY words (accept = false)
ALTER TEXT SEARCH DICTIONARY words RENAME TO other_words
ALTER TEXT SEARCH CONFIGURATION search ALTER MAPPING FOR word WITH words
ALTER TEXT SEARCH CONFIGURATION search SET SCHEMA rm_empty
ALTER TEXT SEARCH CONFIGURATION search OWNER TO rm_reader
COMMENT ON TEXT SEARCH DICTIONARY words IS 'x'
DROP TEXT SEARCH CONFIGURATION search
SELECT to_tsvector('rm_closed.search', 'a')
CREATE PUBLICATION rm_new
CREATE PUBLICATION rm_new FOR TABLE t
CREATE PUBLICATION rm_new FOR TABLE lone WHERE (x > 1), t (a)
CREATE PUBLICATION rm_new FOR ALL TABLES
CREATE PUBLICATION rm_new FOR TABLES IN SCHEMA rm
CREATE PUBLICATION rm_new FOR TABLE rm_closed.hidden
CREATE PUBLICATION rm_new FOR TABLE pg_class
CREATE PUBLICATION rm_new FOR TABLE v
ALTER PUBLICATION rm_some ADD TABLE lone
ALTER PUBLICATION rm_some SET TABLE lone
ALTER PUBLICATION rm_some DROP TABLE t
ALTER PUBLICATION rm_some ADD TABLES IN SCHEMA rm
ALTER PUBLICATION rm_some SET (publish = 'insert')
ALTER PUBLICATION rm_schema DROP TABLES IN SCHEMA rm
ALTER PUBLICATION rm_some RENAME TO rm_other
ALTER PUBLICATION rm_some OWNER TO rm_outsider
ALTER PUBLICATION rm_some OWNER TO rm_reader
ALTER PUBLICATION rm_all OWNER TO rm_owner
ALTER PUBLICATION rm_schema OWNER TO rm_root
COMMENT ON PUBLICATION rm_some IS 'x'
DROP PUBLICATION rm_some
DROP PUBLICATION IF EXISTS rm_none, rm_all
CREATE TYPE size AS ENUM ('S', 'M')
CREATE TYPE rm_empty.size AS ENUM ('S', 'M')
CREATE TYPE rm_empty.both AS (x int, y mood)
CREATE TYPE rm_empty.span AS RANGE (subtype = int)
CREATE CAST (varchar AS mood) WITH INOUT
ALTER TYPE pair ADD ATTRIBUTE z int
ALTER TYPE mood ADD VALUE 'fine'
ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'
ALTER TYPE mood RENAME TO humour
ALTER TYPE mood OWNER TO rm_outsider
ALTER TYPE mood OWNER TO rm_reader
ALTER TYPE mood SET SCHEMA rm_empty
CREATE TABLE rm_empty.new (x mood[])
CREATE DOMAIN rm_empty.good AS mood
CREATE DOMAIN rm_empty.small AS positive
CREATE COLLATION rm_empty.bytes FROM "C"
ALTER COLLATION bytes REFRESH VERSION
ALTER COLLATION bytes RENAME TO octets
ALTER COLLATION bytes SET SCHEMA rm_empty
ALTER COLLATION bytes OWNER TO rm_outsider
COMMENT ON COLLATION bytes IS 'x'
DROP COLLATION bytes
ALTER DOMAIN positive SET NOT NULL
SELECT as_caller()
SELECT as_owner()
SELECT escapes()
SELECT private(1), has_function_privilege('private(int)', 'EXECUTE')
SELECT * FROM calls
CALL private_work()
CREATE FUNCTION rm_empty.f(mood) RETURNS int RETURN 1
CREATE OR REPLACE FUNCTION private(int) RETURNS int RETURN 2
CREATE AGGREGATE rm_empty.a(int) (sfunc = int4pl, stype = int, finalfunc = private)
ALTER FUNCTION as_caller STRICT
ALTER FUNCTION as_caller LEAKPROOF
ALTER FUNCTION as_caller OWNER TO rm_outsider
ALTER PROCEDURE private_work RENAME TO other
COMMENT ON FUNCTION private IS 'x'
GRANT EXECUTE ON FUNCTION private TO rm_outsider
DROP FUNCTION as_caller
ALTER DOMAIN positive OWNER TO rm_outsider
SELECT 'ok'::mood
SELECT 1 / has_type_privilege('mood', 'USAGE')::int
GRANT USAGE ON TYPE mood TO rm_outsider
REVOKE USAGE ON TYPE mood FROM rm_reader
COMMENT ON TYPE mood IS 'x'
COMMENT ON DOMAIN positive IS 'x'
DROP TYPE mood
DROP DOMAIN positive
ALTER VIEW v ALTER COLUMN a SET DEFAULT 3
ALTER VIEW v RENAME TO vw
ALTER VIEW t RENAME TO vw
ALTER INDEX t_b RENAME TO t_c
ALTER INDEX t_b SET (fillfactor = 70)
ALTER SEQUENCE s INCREMENT 5
ALTER SEQUENCE s RENAME TO ss
ALTER SEQUENCE t INCREMENT 5
ALTER SCHEMA rm_empty RENAME TO rm_full
ALTER SCHEMA rm_empty OWNER TO rm_outsider
ALTER SCHEMA rm_empty OWNER TO rm_owner
ALTER DATABASE postgres SET work_mem = '8MB'
ALTER DATABASE postgres CONNECTION LIMIT 50
ALTER DATABASE postgres OWNER TO rm_outsider
ALTER DATABASE postgres RENAME TO rm_new
COMMENT ON DATABASE postgres IS 'x'
DROP TABLE lone
DROP TABLE t
DROP TABLE v
DROP TABLE nothing
DROP TABLE IF EXISTS nothing
DROP TABLE rm_closed.hidden
DROP VIEW v
DROP INDEX t_b
DROP SEQUENCE s
DROP SCHEMA rm_empty
DROP SCHEMA rm_closed CASCADE
COMMENT ON TABLE t IS 'x'
COMMENT ON COLUMN t.a IS 'x'
COMMENT ON CONSTRAINT child_fk ON child IS 'x'
COMMENT ON INDEX t_b IS 'x'
COMMENT ON SCHEMA rm_empty IS 'x'
COMMENT ON VIEW v IS 'x'
COMMENT ON VIEW t IS 'x'
COMMENT ON ROLE rm_outsider IS 'x'
GRANT SELECT ON t TO rm_outsider
GRANT SELECT, DELETE ON t TO rm_outsider
GRANT SELECT (b) ON t TO rm_outsider
GRANT ALL ON t TO rm_outsider WITH GRANT OPTION
GRANT USAGE ON SEQUENCE s TO rm_outsider
GRANT USAGE ON SCHEMA rm_empty TO rm_outsider
GRANT CREATE ON DATABASE postgres TO rm_outsider
GRANT SELECT ON ALL TABLES IN SCHEMA rm TO rm_outsider
GRANT EXECUTE ON FUNCTION pg_ls_dir(text) TO rm_outsider
GRANT SELECT ON pg_authid TO rm_outsider
GRANT SELECT ON t TO PUBLIC WITH GRANT OPTION
GRANT USAGE ON t TO rm_outsider
GRANT SELECT ON SCHEMA rm TO rm_outsider
GRANT SELECT ON t TO rm_missing
GRANT SELECT ON t TO rm_outsider GRANTED BY rm_owner
REVOKE SELECT ON t FROM rm_reader
REVOKE ALL ON t FROM rm_outsider
REVOKE SELECT (b) ON t FROM rm_reader
REVOKE GRANT OPTION FOR SELECT ON t FROM rm_reader
ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO rm_outsider
ALTER DEFAULT PRIVILEGES FOR ROLE rm_owner GRANT SELECT ON TABLES TO rm_outsider
ALTER DEFAULT PRIVILEGES FOR ROLE rm_reader IN SCHEMA rm REVOKE SELECT ON TABLES FROM rm_outsider
GRANT rm_reader TO rm_outsider
REVOKE rm_reader FROM rm_member
REASSIGN OWNED BY rm_outsider TO rm_owner
DROP OWNED BY rm_outsider
CREATE ROLE rm_other
DROP ROLE rm_creator
ALTER ROLE rm_outsider CREATEDB
ALTER ROLE rm_reader SET work_mem = '8MB'
SELECT rolpassword FROM pg_authid
SELECT passwd FROM pg_shadow
SELECT rolname FROM pg_roles
SELECT 1 FROM pg_statistic
UPDATE pg_class SET relname = 'x' WHERE oid = 1
DELETE FROM pg_authid
SELECT pg_ls_dir('.')
SELECT pg_read_file('PG_VERSION')
SELECT pg_reload_conf()
SELECT pg_has_role('rm_reader', 'USAGE'), 1 / has_table_privilege('t', 'SELECT')::int
SELECT 1 / has_column_privilege('t', 'b', 'UPDATE')::int
SELECT 1 / has_any_column_privilege('t', 'INSERT')::int
SELECT 1 / has_schema_privilege('rm_closed', 'USAGE')::int
SELECT 1 / has_schema_privilege('rm_empty', 'CREATE')::int
SELECT 1 / has_sequence_privilege('s', 'USAGE')::int
SELECT 1 / has_database_privilege('postgres', 'CREATE')::int
SELECT 1 / has_function_privilege('pg_ls_dir(text)', 'EXECUTE')::int
SELECT 1 / has_table_privilege('t', 'SELECT WITH GRANT OPTION')::int
SELECT 1 / has_table_privilege('pg_authid', 'SELECT')::int
SELECT 1 / pg_has_role('rm_reader', 'MEMBER')::int
SELECT 1 / pg_has_role('rm_reader', 'SET')::int
SELECT 1 / pg_has_role('rm_owner', 'USAGE')::int
SET ROLE rm_owner
SET ROLE rm_reader
SET SESSION AUTHORIZATION rm_reader
""".strip().splitlines()

GRANTS = [
    "SELECT ON t", "INSERT ON t", "UPDATE ON t", "DELETE ON t", "TRUNCATE ON t", "REFERENCES ON t", "ALL ON t",
    "SELECT, UPDATE ON t", "SELECT, INSERT ON t", "SELECT, DELETE ON t",
    "SELECT (a) ON t", "SELECT (a, b) ON t", "INSERT (a) ON t", "INSERT (a, b) ON t", "UPDATE (b) ON t",
    "REFERENCES (a) ON t", "SELECT (a), UPDATE (b) ON t", "INSERT (a), SELECT (a) ON t", "ALL (b) ON t",
    "SELECT ON t WITH GRANT OPTION", "ALL ON t WITH GRANT OPTION", "SELECT (b) ON t WITH GRANT OPTION",
    "SELECT ON v", "ALL ON v", "ALL ON vi", "ALL ON foreign_view",
    "ALL ON lone", "ALL ON child", "SELECT ON child", "INSERT ON numbered", "INSERT ON identified",
    "ALL ON ALL TABLES IN SCHEMA rm", "USAGE ON SEQUENCE s", "SELECT ON SEQUENCE s", "UPDATE ON SEQUENCE s",
    "ALL ON ALL SEQUENCES IN SCHEMA rm", "USAGE ON SCHEMA rm_closed", "USAGE ON SCHEMA rm_empty",
    "CREATE ON SCHEMA rm_empty", "ALL ON SCHEMA rm_empty", "CREATE ON SCHEMA rm", "CREATE ON DATABASE postgres",
    "SELECT ON pg_authid", "EXECUTE ON FUNCTION pg_ls_dir(text)", "UPDATE ON pg_class", "USAGE ON TYPE mood",
    "ALL ON TYPE mood WITH GRANT OPTION",
]  # fmt: skip
"""Privileges granted to rm_reader, one entry per case."""


class Case(NamedTuple):
    """The role that runs the statements, and the GRANT and REVOKE statements that run first."""

    role: str
    changes: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.role}{': ' if self.changes else ''}{'; '.join(self.changes)}"


def _grant(what: str, to: str) -> str:
    what, option, _ = what.partition(" WITH GRANT OPTION")
    return f"GRANT {what} TO {to}{option}"


def cases() -> Iterator[Case]:
    """Yield all cases of the matrix.

    These are every role without grants, the reader role with each entry of `GRANTS`, and privileges that are inherited,
    granted to PUBLIC or revoked.
    """
    yield from [Case(role) for role in ROLES]
    yield from [Case("reader", (_grant(what, "rm_reader"),)) for what in GRANTS]
    everything = ("GRANT ALL ON ALL TABLES IN SCHEMA rm TO rm_reader", "GRANT ALL ON SCHEMA rm_empty TO rm_reader")
    yield from [Case(role, everything) for role in ("member", "setter")]
    yield Case("outsider", ("GRANT SELECT, UPDATE ON t TO PUBLIC",))
    yield Case("owner", ("REVOKE ALL ON t FROM rm_owner",))
    yield Case("owner", ("REVOKE ALL ON SCHEMA rm_empty FROM rm_owner",))
    yield Case("reader", ("GRANT ALL ON ALL TABLES IN SCHEMA rm TO rm_reader", "REVOKE USAGE ON SCHEMA rm FROM PUBLIC"))
    yield Case(
        "outsider", ("REVOKE CREATE, TEMP ON DATABASE postgres FROM PUBLIC", "REVOKE USAGE ON SCHEMA rm FROM PUBLIC")
    )
    yield Case("reader", ("GRANT ALL ON t TO rm_reader", "REVOKE SELECT ON t FROM rm_reader"))


def make_roles(connection: psycopg.Connection[tuple[object, ...]]) -> None:
    """Create the roles and objects that the matrix uses."""
    for name, options in ROLES.items():
        connection.execute(f"CREATE ROLE rm_{name} {options}")
    connection.execute(SETUP)


def remove_roles(connection: psycopg.Connection[tuple[object, ...]]) -> None:
    """Drop the roles and objects that the matrix uses."""
    connection.execute("ROLLBACK; RESET ALL; RESET ROLE")
    connection.execute("DROP PUBLICATION rm_all, rm_schema")
    names = ", ".join([f"rm_{name}" for name in ROLES])
    connection.execute(f"DROP OWNED BY {names} CASCADE")
    connection.execute(f"DROP ROLE {names}")


def answers(connection: psycopg.Connection[tuple[object, ...]], case: Case, statements: Sequence[str]) -> list[str]:
    """Run the statements under `case` and return "SQLSTATE message" for each, or "" on success."""
    server = connection.pgconn

    def outcome(result: pq.abc.PGresult) -> str:
        state = result.error_field(pq.DiagnosticField.SQLSTATE)
        message = result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY)
        return "" if state is None or message is None else f"{state.decode()} {message.decode()}"

    def run(sql: str) -> str:
        result = server.exec_(sql.encode())
        if result.status == pq.ExecStatus.COPY_IN:
            server.put_copy_end()
        if result.status == pq.ExecStatus.COPY_OUT:
            while server.get_copy_data(0)[0] > 0:
                pass
        if result.status in (pq.ExecStatus.COPY_IN, pq.ExecStatus.COPY_OUT):
            found = ""
            while (last := server.get_result()) is not None:
                found = found or outcome(last)
            return found
        return outcome(result)

    for sql in (
        "BEGIN",
        "SET LOCAL search_path = rm",
        *case.changes,
        f"SET LOCAL ROLE rm_{case.role}",
        "SAVEPOINT cell",
    ):
        said = run(sql)
        assert not said, f"{sql}: {said}"
    # Send one message per cell, because the round trip dominates its run time.
    found = [run(f"ROLLBACK TO cell; {statement}") for statement in statements]
    run("ROLLBACK")
    run("DEALLOCATE ALL")
    return found
