"""Statements that Aurora DSQL refuses or accepts, with its errors, for tests/compat/test_dsql_strict.py.

The expected errors are written from DSQL's documentation and published probes, and not imported from the rules. Each
case runs on the schema `FIXTURE`.
"""

from __future__ import annotations

from typing import NamedTuple

FIXTURE = (
    "CREATE TABLE t (id int PRIMARY KEY, n int NOT NULL, s text, b bytea, j jsonb, js json, i interval, z timetz)",
    "CREATE TABLE bare (n bigint NOT NULL, g bigint GENERATED ALWAYS AS (n + 1) STORED, CONSTRAINT c CHECK (n > 0))",
    "CREATE TABLE child (id int PRIMARY KEY, t int CONSTRAINT fk REFERENCES t ON DELETE CASCADE)",
    *["CREATE STATISTICS ON n, g FROM bare"] * 5,
    "CREATE VIEW v AS SELECT id FROM t",
    "CREATE SEQUENCE q CACHE 1",
    "CREATE DOMAIN d AS int",
    "CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.g := NULL; RETURN NEW; END'",
    "CREATE TRIGGER stamp BEFORE UPDATE ON bare FOR EACH ROW EXECUTE FUNCTION stamp()",
    "CREATE PROCEDURE nothing() LANGUAGE sql AS ''",
    "CREATE STATISTICS st ON id, n FROM t",
    "CREATE SCHEMA app",
    "CREATE ROLE r",
)


class Refused(NamedTuple):
    """A statement, DSQL's error for it, and whether Boreal runs it under the profile `dsql`."""

    sql: str
    sqlstate: str
    message: str
    is_supported: bool = True


def _unsupported(message: str, *statements: str, is_supported: bool = True) -> list[Refused]:
    return [Refused(sql, "0A000", message, is_supported) for sql in statements]


def _statement(name: str, *statements: str, is_supported: bool = True) -> list[Refused]:
    return _unsupported(f"unsupported statement: {name}", *statements, is_supported=is_supported)


def _parameter(name: str, *statements: str) -> list[Refused]:
    return _unsupported(f'setting configuration parameter "{name}" not supported', *statements)


def _alter(name: str, *actions: str) -> list[Refused]:
    return _unsupported(f"unsupported ALTER TABLE {name} statement", *[f"ALTER TABLE {each}" for each in actions])


def _plpgsql(feature: str, *bodies: str) -> list[Refused]:
    starts = ("DO", "CREATE PROCEDURE p() LANGUAGE plpgsql AS")
    statements = [f"{start} $${body}$$" for body in bodies for start in starts]
    return _unsupported(f"unsupported PL/pgSQL feature: {feature}", *statements)


def _columns(count: int, constraint: str = "") -> str:
    return ", ".join(f"c{number} int {constraint}" for number in range(count))


def _key(count: int) -> str:
    return f"CREATE TABLE x ({_columns(9)}, PRIMARY KEY ({', '.join(f'c{number}' for number in range(count))}))"


_CACHE = (
    "is not supported without an explicit cache size. please define CACHE greater than or equal to 65536 or equal to 1"
)
_LOCKING = "locking clauses other than FOR UPDATE/FOR KEY SHARE are not supported"
_SYNCHRONOUS = "unsupported mode. please use CREATE INDEX ASYNC."

REFUSED = [
    *_statement("Truncate", "TRUNCATE bare"),
    *_statement("Listen", "LISTEN c"),
    *_statement("Notify", "NOTIFY c"),
    *_statement("Unlisten", "UNLISTEN *"),
    *_statement("Lock", "LOCK TABLE t"),
    *_statement("DeclareCursor", "DECLARE c CURSOR FOR SELECT 1"),
    *_statement("ClosePortal", "CLOSE ALL"),
    *_statement("Prepare", "PREPARE p AS SELECT 1"),
    *_statement("Discard", "DISCARD PLANS"),
    *_statement("CreateExtension", "CREATE EXTENSION pgcrypto"),
    *_statement("CreateTableAs", "CREATE TABLE x AS SELECT 1", "SELECT 1 INTO x",
                "CREATE MATERIALIZED VIEW x AS TABLE t"),
    *_statement("CreatePolicy", "CREATE POLICY p ON t USING (true)"),
    *_statement("CompositeType", "CREATE TYPE x AS (a int)"),
    *_statement("Define", 'CREATE COLLATION x FROM "C"'),
    *_statement("AlterCollation", 'ALTER COLLATION "C" REFRESH VERSION'),
    *_statement("CreateCast", "CREATE CAST (date AS uuid) WITH INOUT"),
    *_statement("CreateRange", "CREATE TYPE x AS RANGE (subtype = int)"),
    *_statement("CreatePublication", "CREATE PUBLICATION p FOR ALL TABLES"),
    *_statement("Createdb", "CREATE DATABASE x"),
    *_statement("AlterDatabaseSet", "ALTER DATABASE postgres SET search_path = public"),
    *_statement("Reindex", "REINDEX TABLE t"),
    *_statement("AlterSystem", "ALTER SYSTEM SET work_mem = '1MB'", is_supported=False),
    *_statement("CreateTableSpace", "CREATE TABLESPACE x LOCATION '/x'", is_supported=False),
    *_statement("CreateForeignTable", "CREATE FOREIGN TABLE x (a int) SERVER s", is_supported=False),
    *_unsupported("unsupported statement type: MERGE", "MERGE INTO t USING bare ON false WHEN MATCHED THEN DELETE",
                  "EXPLAIN ANALYZE MERGE INTO t USING bare ON false WHEN MATCHED THEN DELETE"),
    *[Refused(f"CREATE TABLE x (a int, {clause})", "42601", f'syntax error at or near "{word}"', is_supported)
      for word, clause, is_supported in (
        ("VIRTUAL", "b int GENERATED ALWAYS AS (a) VIRTUAL", True), ("ENFORCED", "CHECK (a > 0) NOT ENFORCED", True),
        ("NOT", "NOT NULL a", True), ("NO", "b int NOT NULL NO INHERIT", True),
        ("WITHOUT", "b date, UNIQUE (a, b WITHOUT OVERLAPS)", False),
    )],
    Refused("GRANT MAINTAIN ON t TO r", "42601", 'unrecognized privilege type "maintain"'),
    *_unsupported("CREATE TYPE not supported", "CREATE TYPE x AS ENUM ('a')"),
    *_unsupported("ALTER TYPE not supported", "ALTER TYPE x ADD VALUE 'b'", is_supported=False),
    *_unsupported("DO with language sql not supported", "DO LANGUAGE sql 'SELECT 1'", is_supported=False),
    *_unsupported("TRUNCATE triggers not supported", "CREATE TRIGGER x BEFORE TRUNCATE ON t EXECUTE FUNCTION stamp()"),
    *_unsupported("CREATE FUNCTION with language c not supported", "CREATE FUNCTION f() RETURNS void LANGUAGE c AS 'f'",
                  is_supported=False),
    *_plpgsql("EXCEPTION blocks", "BEGIN NULL; EXCEPTION WHEN others THEN NULL; END",
              "BEGIN IF true THEN NULL; ELSE BEGIN NULL; EXCEPTION WHEN others THEN NULL; END; END IF; END"),
    *_plpgsql("RAISE LOG/DEBUG", "BEGIN RAISE DEBUG 'x'; END", "BEGIN WHILE false LOOP RAISE LOG 'x'; END LOOP; END"),
    *_plpgsql("explicit cursors", "DECLARE c refcursor; BEGIN OPEN c FOR SELECT 1; END",
              "DECLARE c CURSOR FOR SELECT 1; BEGIN FOR r IN c LOOP NULL; END LOOP; END"),
    *_statement("AlterFunction", "ALTER FUNCTION stamp() COST 5"),
    Refused("ALTER STATISTICS st SET STATISTICS 101", "22023",
            "statistics target 101 exceeds maximum allowed value of 100"),
    *_unsupported("DEALLOCATE with a name not supported", "DEALLOCATE p", is_supported=False),
    *_unsupported("unsupported VACUUM statement", "VACUUM t"),
    *_unsupported("unsupported ANALYZE statement", "ANALYZE", "ANALYZE t (n)"),
    *_unsupported("FREEZE not supported for COPY", "COPY t FROM STDIN (FREEZE)", is_supported=False),
    *_unsupported("only STDIN and STDOUT are supported for COPY", "COPY t TO '/x'", is_supported=False),
    *_unsupported("unsupported object in DROP statement", "DROP TYPE IF EXISTS x", "DROP EXTENSION IF EXISTS x"),
    *_unsupported("CONCURRENTLY not supported for DROP INDEX", "DROP INDEX CONCURRENTLY IF EXISTS x"),
    *_unsupported("unsupported object in RENAME statement", "ALTER TYPE d RENAME TO e"),
    *_unsupported("unsupported object in statement", "COMMENT ON DATABASE postgres IS ''"),
    # Transactions and parameters
    *_unsupported("unsupported transaction statement: PREPARE TRANSACTION", "PREPARE TRANSACTION 'x'",
                  is_supported=False),
    *_unsupported("using AND CHAIN not supported", "COMMIT AND CHAIN"),
    *_unsupported("Unsupported isolation level: SERIALIZABLE", "BEGIN ISOLATION LEVEL SERIALIZABLE",
                  "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE"),
    *_unsupported("Unsupported isolation level: READ COMMITTED", "START TRANSACTION ISOLATION LEVEL READ COMMITTED"),
    *_parameter("TRANSACTION", "SET TRANSACTION READ ONLY", "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"),
    *_parameter("statement_timeout", "SET statement_timeout = 0",
                "SELECT set_config('statement' || '_timeout', '0', false)", "ALTER ROLE r SET statement_timeout = 0"),
    *[
        Refused(sql, "42602", 'invalid configuration parameter name "dsql.no_such"')
        for sql in ("SET dsql.no_such = on", "RESET dsql.no_such", "SELECT set_config('dsql.no_such', 'on', true)")
    ],
    *_parameter("lock_timeout", "SET LOCAL lock_timeout = 0"),
    *_parameter("default_transaction_isolation", "SET default_transaction_isolation = 'read committed'"),
    *_parameter("app.tenant", "SET app.tenant = 1"),
    Refused("SHOW lc_collate", "42704", 'unrecognized configuration parameter "lc_collate"'),
    # Queries
    Refused("SELECT 1 AS OF POSITION 1", "42601", 'syntax error at or near "OF"'),
    Refused("BEGIN AS OF POSITION 1", "42601", 'syntax error at or near "OF"', False),
    *_unsupported(_LOCKING, "SELECT * FROM t WHERE id = 1 FOR SHARE", "SELECT * FROM t FOR NO KEY UPDATE",
                  "WITH w AS (SELECT id FROM t FOR SHARE) SELECT * FROM w"),
    *_unsupported("TABLESAMPLE clause not supported", "SELECT * FROM t TABLESAMPLE SYSTEM (1)", is_supported=False),
    *_unsupported("function pg_advisory_xact_lock not supported", "SELECT pg_advisory_xact_lock(1)",
                  "CREATE VIEW x AS SELECT pg_catalog.pg_advisory_xact_lock(1)::text"),
    *_unsupported("function pg_try_advisory_lock not supported", "SELECT * FROM pg_try_advisory_lock(1)"),
    *_unsupported("function pg_notify not supported", "SELECT pg_notify('c', '')"),
    Refused("CREATE TABLE x (id uuid DEFAULT uuidv7())", "42883", "function uuidv7 does not exist"),
    Refused("SELECT regexp_like('a', pattern => 'a')", "42883", "function regexp_like does not exist"),
    Refused("SELECT json_value('1', '$')", "42883", "function json_value does not exist"),
    Refused("SELECT JSON_VALUE('1', '$' RETURNING int)", "42601", 'syntax error at or near "JSON_VALUE"'),
    Refused("SELECT * FROM JSON_TABLE('1', '$' COLUMNS (a int))", "42601", 'syntax error at or near "JSON_TABLE"'),
    Refused("DELETE FROM t RETURNING WITH (OLD AS o) o.s", "42601", 'syntax error at or near "WITH"'),
    Refused("DELETE FROM t RETURNING old.s", "42P01", 'missing FROM-clause entry for table "old"'),
    Refused("COPY t TO STDOUT (LOG_VERBOSITY silent)", "42601", 'option "log_verbosity" not recognized', False),
    Refused("SELECT 'a' COLLATE ucs_basic", "42704", 'collation "ucs_basic" for encoding "UTF8" does not exist'),
    Refused("SELECT to_tsvector('english', 'a')", "42704", 'text search configuration "english" does not exist'),
    Refused("SELECT sys.wait_for_job(s) FROM t WHERE false", "42809", "sys.wait_for_job(text) is a procedure"),
    # Tables
    *_unsupported("TEMPORARY or TEMP table not supported for CREATE TABLE", "CREATE TEMP TABLE x (a int)",
                  "CREATE TABLE pg_temp.x (a int)"),
    *_unsupported("UNLOGGED table not supported for CREATE TABLE", "CREATE UNLOGGED TABLE x (a int)"),
    *_unsupported("TEMPORARY or UNLOGGED relation not supported", "CREATE TEMP VIEW x AS SELECT 1"),
    *_unsupported("WITH clause not supported for CREATE TABLE", "CREATE TABLE x (a int) WITH (fillfactor = 50)"),
    *[
        Refused(f"CREATE TABLE x (a int) {name} {rest}", "0A000",
                f"{name} clause not supported for CREATE TABLE", False)
        for name, rest in (("PARTITION BY", "RANGE (a)"), ("INHERITS", "(t)"), ("TABLESPACE", "x"))
    ],
    *_unsupported("COLLATE clause not supported", 'CREATE TABLE x (a text COLLATE "C")'),
    *_unsupported("COLLATE clause not supported for CREATE DOMAIN", 'CREATE DOMAIN x AS text COLLATE "C"'),
    *_unsupported("DEFERRABLE constraint not supported", "CREATE TABLE x (a int UNIQUE DEFERRABLE)",
                  "CREATE TABLE x (a int, UNIQUE (a) INITIALLY DEFERRED)"),
    *_unsupported("EXCLUDE constraint not supported", "CREATE TABLE x (a int, EXCLUDE (a WITH =))", is_supported=False),
    Refused("CREATE TABLE x (a serial)", "42704", 'type "serial" does not exist'),
    Refused("ALTER TABLE bare ADD a bigserial", "42704", 'type "bigserial" does not exist'),
    *[
        Refused(f"CREATE TABLE x (a {name})", "0A000", f"datatype {name} not supported", is_supported)
        for is_supported, names in (
            (True, ("text[]", "integer[]", "inet[]", "int4range", "bit", "pg_lsn", "tsvector")),
            (True, ("money",)),
            (False, ("xml", "point")),
        )
        for name in names
    ],
    *_unsupported("datatype money not supported", "CREATE DOMAIN x AS money"),
    Refused("CREATE TABLE x (a char(4097))", "54000", "Datatype limit greater than 4096 bytes not supported for char"),
    Refused("CREATE TABLE x (a varchar(65536))", "54000",
            "Datatype limit greater than 65535 bytes not supported for varchar"),
    Refused("CREATE TABLE x (a numeric(1001))", "22023", "NUMERIC precision 1001 must be between 1 and 1000", False),
    Refused(f"CREATE TABLE x ({_columns(257)})", "54011", "tables can have at most 255 columns"),
    *_unsupported("ALTER TABLE ADD COLUMN with constraint not supported", "ALTER TABLE bare ADD a int DEFAULT 1",
                  "ALTER TABLE bare ADD a int NOT NULL", "ALTER TABLE bare ADD a int CHECK (a > 0)"),
    *_alter("ALTER COLUMN ... SET NOT NULL", "t ALTER s SET NOT NULL"),
    *_alter("ALTER COLUMN ... SET DATA TYPE", "t ALTER n TYPE bigint"),
    *_alter("ALTER COLUMN ... SET STATISTICS", "t ALTER n SET STATISTICS 10"),
    *_alter("ADD CONSTRAINT", "bare ADD PRIMARY KEY (n)", "bare ADD UNIQUE (n)", "bare ADD CHECK (n > 1)",
            "bare ADD FOREIGN KEY (n) REFERENCES t"),
    *_alter("VALIDATE CONSTRAINT", "bare VALIDATE CONSTRAINT c"),
    *_alter("ENABLE ROW SECURITY", "t ENABLE ROW LEVEL SECURITY"),
    *_unsupported("dropping the primary key of a table is not supported", "ALTER TABLE child DROP id",
                  "ALTER TABLE child DROP CONSTRAINT child_pkey"),
    *_unsupported("SET NOT NULL clause not supported for ALTER DOMAIN", "ALTER DOMAIN d SET NOT NULL"),
    # Indexes
    *_unsupported(_SYNCHRONOUS, "CREATE INDEX x ON t (n)",
                  "CREATE SCHEMA x CREATE TABLE y (a int) CREATE INDEX ON y (a)"),
    *_unsupported("CONCURRENTLY not supported for CREATE INDEX", "CREATE INDEX CONCURRENTLY ON bare (n)"),
    *_unsupported("USING not supported for CREATE INDEX", "CREATE INDEX ASYNC x ON t USING btree (n)",
                  "CREATE INDEX x ON t USING gin (j)"),
    *_unsupported("specifying sort order not supported for index keys", "CREATE INDEX ASYNC x ON t (n DESC)",
                  "CREATE INDEX ASYNC x ON t (n ASC)"),
    *_unsupported("opclass not supported for index keys", "CREATE INDEX ASYNC x ON t (s text_pattern_ops)"),
    Refused("CREATE INDEX ASYNC public.x ON t (n)", "42601", 'syntax error at or near "."', False),
    *[
        Refused(f"CREATE INDEX ASYNC x ON t ({key})", "0A000", f"datatype {name} is not supported in a key")
        for key, name in (("b", "bytea"), ("j", "jsonb"), ("(j -> 'a')", "jsonb"), ("i", "interval"),
                          ("z", "time with time zone"))
    ],
    *_unsupported("datatype bytea is not supported in a key", "CREATE TABLE x (a bytea PRIMARY KEY)"),
    Refused(_key(9), "54011", "more than 8 column keys in an index are not supported"),
    Refused(f"CREATE TABLE x ({_columns(25, 'UNIQUE')})", "54000", "more than 24 indexes per table are not allowed"),
    Refused(
        "CREATE STATISTICS ON n, g FROM bare", "54000", "more than 5 extended statistics per table are not allowed"
    ),  # fmt: skip
    Refused("CREATE TABLE x (a varchar(2001) PRIMARY KEY)", "54000", "key size greater than 2000 bytes not supported"),
    # Sequences
    *_unsupported(f"CREATE SEQUENCE {_CACHE}", "CREATE SEQUENCE x"),
    *_unsupported(f"identity column {_CACHE}", "CREATE TABLE x (a bigint GENERATED ALWAYS AS IDENTITY)",
                  "ALTER TABLE bare ALTER n ADD GENERATED ALWAYS AS IDENTITY"),
    *_unsupported("datatype integer not supported, identity column type must be bigint",
                  "CREATE TABLE x (a int GENERATED ALWAYS AS IDENTITY (CACHE 1))",
                  "ALTER TABLE t ALTER n ADD GENERATED ALWAYS AS IDENTITY (CACHE 1)"),
    Refused("CREATE SEQUENCE x CACHE 2", "22023", "CACHE (2) must be greater than or equal to 65536 or equal to 1"),
    Refused("ALTER SEQUENCE q CACHE 65535", "22023",
            "CACHE (65535) must be greater than or equal to 65536 or equal to 1"),
    Refused("CREATE SEQUENCE x AS int CACHE 1", "22023", "sequence type must be bigint"),
    # Roles and privileges
    *_unsupported("role option PASSWORD not supported", "CREATE ROLE x LOGIN PASSWORD 'x'"),
    *_unsupported("role option SUPERUSER not supported", "ALTER ROLE r SUPERUSER"),
    *_unsupported("unsupported object type in GRANT", "GRANT CONNECT ON DATABASE postgres TO r"),
    *_unsupported("feature not supported on system entity", "GRANT USAGE ON SCHEMA public TO r"),
]  # fmt: skip

WARNED = {
    "SELECT lo_create(0)": "Aurora DSQL may not support the function lo_create",
    "SELECT pg_cancel_backend(NULL)": "Aurora DSQL may not support the function pg_cancel_backend",
    "CREATE TABLE x (a inet PRIMARY KEY)": "Aurora DSQL may not support the type inet in a key",
    "ALTER ROLE r LOGIN": "Aurora DSQL may not support changing the role option LOGIN",
}
"""Statements about which no source says anything, with their warnings."""

ACCEPTED = [
    "SELECT DISTINCT ON (n) n, rank() OVER (ORDER BY n), count(*) FILTER (WHERE n > 0) FROM t GROUP BY ROLLUP (n)",
    "WITH RECURSIVE w (a) AS (SELECT 1 UNION ALL SELECT a + 1 FROM w WHERE a < 3) SELECT * FROM w, LATERAL abs(a)",
    "SELECT ARRAY[1], '10.0.0.1'::inet, 'a' COLLATE \"C\", 1.5::numeric, random(), reverse('a'), unnest(ARRAY[1])",
    "SELECT * FROM t JOIN child USING (id) FOR UPDATE",
    "SELECT * FROM t FOR KEY SHARE",
    "SELECT set_config('search_path', 'public', true), sys.dsql_major_version()",
    "INSERT INTO t VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET n = 2 RETURNING id",
    "UPDATE t SET n = 1 FROM bare",
    "DELETE FROM t USING bare",
    "EXPLAIN ANALYZE SELECT * FROM t",
    "ANALYZE t",
    "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY",
    "COMMIT AND NO CHAIN",
    "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ",
    "SET CONSTRAINTS ALL DEFERRED",
    "SET application_name = x",
    "SET NAMES 'UTF8'",
    "SET DateStyle = ISO",
    "SET extra_float_digits = 3",
    "SET IntervalStyle = iso_8601",
    "SET TIME ZONE 'UTC'",
    "SET search_path = app",
    "SET ROLE r",
    "SET SESSION AUTHORIZATION DEFAULT",
    "SET enable_hashjoin = off",
    "SET disable_sync_create_index = on",
    "SET dsql.enable_batched_nestloop = off",
    "RESET statement_timeout",
    "SET statement_timeout TO DEFAULT",
    "RESET ALL",
    "SAVEPOINT s; ROLLBACK TO s; RELEASE s",
    "DO $$DECLARE c CURSOR FOR SELECT 1; r record; BEGIN FOR r IN SELECT 1 LOOP RAISE NOTICE 'x'; END LOOP; END$$",
    "CREATE FUNCTION x() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'",
    "CREATE PROCEDURE x() LANGUAGE plpgsql AS 'BEGIN COMMIT; END'",
    "CALL nothing()",
    "DROP PROCEDURE nothing",
    "CREATE TRIGGER x AFTER INSERT ON t EXECUTE FUNCTION stamp()",
    "DROP TRIGGER stamp ON bare",
    "ALTER FUNCTION stamp() RENAME TO x",
    "ALTER STATISTICS st SET STATISTICS 100",
    "CREATE TABLE x (a inet, b cidr, c macaddr, d macaddr8)",
    "DEALLOCATE ALL",
    "CREATE TABLE x (a smallint, b bigint, c real, d double precision, e numeric(1000), f char(4096), g varchar(65535),"
    " h date, i time, j timestamp, k timestamptz, l boolean, m uuid, n d, o text STORAGE EXTERNAL DEFAULT '')",
    "CREATE TABLE x (LIKE t INCLUDING ALL)",
    "CREATE TABLE x (a int REFERENCES t ON UPDATE SET NULL DEFERRABLE, b int, UNIQUE (a) INCLUDE (b))",
    "CREATE TABLE x (a bigint GENERATED BY DEFAULT AS IDENTITY (CACHE 65536) PRIMARY KEY)",
    "CREATE TABLE x (a varchar(2000) PRIMARY KEY)",
    f"CREATE TABLE x ({_columns(256)})",
    f"CREATE TABLE x ({_columns(24, 'UNIQUE')})",
    _key(8),
    "CREATE UNIQUE INDEX ASYNC IF NOT EXISTS x ON t (n NULLS FIRST, lower(s)) INCLUDE (b) NULLS NOT DISTINCT"
    " WHERE n > 0",
    "CREATE INDEX ASYNC ON t ((j ->> 'a'))",
    "ALTER TABLE t ADD COLUMN a int",
    "ALTER TABLE t ADD COLUMN a int NULL",
    "CREATE INDEX ASYNC ON t USING btree_index (n)",
    "ALTER TABLE t DROP COLUMN s",
    "ALTER TABLE t ALTER n SET DEFAULT 1",
    "ALTER TABLE t ALTER n DROP DEFAULT",
    "ALTER TABLE t ALTER n DROP NOT NULL",
    "ALTER TABLE t ALTER s SET STORAGE PLAIN",
    "ALTER TABLE bare ALTER g DROP EXPRESSION",
    "ALTER TABLE bare ALTER n ADD GENERATED ALWAYS AS IDENTITY (CACHE 1)",
    "ALTER TABLE bare ADD CHECK (n > 1) NOT VALID",
    "ALTER TABLE bare ADD FOREIGN KEY (n) REFERENCES t NOT VALID",
    "ALTER TABLE ASYNC bare VALIDATE CONSTRAINT c",
    "ALTER TABLE bare DROP CONSTRAINT c",
    "ALTER TABLE child ALTER CONSTRAINT fk DEFERRABLE",
    "ALTER TABLE t OWNER TO r",
    "ALTER TABLE t RENAME s TO u",
    "ALTER TABLE t RENAME TO u",
    "ALTER TABLE t SET SCHEMA app",
    "ALTER VIEW v SET (security_barrier)",
    "CREATE SEQUENCE x AS bigint CACHE 65536",
    "ALTER SEQUENCE q RESTART",
    "CREATE RECURSIVE VIEW x (a) AS SELECT 1",
    "CREATE SCHEMA x CREATE TABLE y (a int) CREATE VIEW z AS SELECT * FROM y",
    "CREATE DOMAIN x AS text CHECK (VALUE <> '')",
    "COMMENT ON COLUMN t.n IS 'n'",
    "CREATE ROLE x WITH LOGIN",
    "ALTER ROLE r SET boreal.commit_failure_share = 0.5",
    "ALTER USER admin SET search_path = public",
    "ALTER ROLE r RESET ALL",
    "GRANT USAGE ON SCHEMA app TO r",
    "GRANT SELECT ON ALL TABLES IN SCHEMA public TO r",
    "GRANT r TO admin",
    "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO r",
    "DROP TABLE t CASCADE",
    "DROP ROLE r",
]
