"""Check docs/reference/compatibility.md: unsupported features fail with 0A000, and accepted ones succeed.

Method: a table maps each item in the page's lists to statements that use the feature. The page and the table must have
the same items, so that neither can change without the other.
"""

from __future__ import annotations

from pathlib import Path

import psycopg
import pytest

from tests.server import Server

PAGE = (Path(__file__).parent.parent.parent / "docs" / "reference" / "compatibility.md").read_text("utf-8")

REFUSED: dict[str, list[str]] = {
    "`PREPARE` of `SELECT INTO`": ["PREPARE page_e AS SELECT 1 INTO page_n"],
    "`*<`, `*<=`, `*>` and `*>=` if a field such as a `numeric`, `interval`, enum or array decides the order": [
        "SELECT record_image_lt(ROW(1.0), ROW(2.0))"
    ],
    "`COMMENT` on array types and on the row types of relations": ["COMMENT ON TYPE page_t IS 'a'"],
    "`GRANT`, `ALTER` and `COMMENT` on the constructor functions of a range type": [
        "CREATE TYPE page_r AS RANGE (subtype = int); GRANT ALL ON FUNCTION page_r(int, int) TO PUBLIC"
    ],
    "The options `MEMORY` and `SERIALIZE` of `EXPLAIN`": [
        "EXPLAIN (MEMORY) SELECT 1",
        "EXPLAIN (ANALYZE, SERIALIZE text) SELECT 1",
    ],
    "Arrays of `%TYPE` and `%ROWTYPE` in PL/pgSQL": ["DO 'DECLARE r page_t%ROWTYPE[]; BEGIN END'"],
    "`EXPLAIN CREATE TABLE AS`": ["EXPLAIN CREATE TABLE page_n AS SELECT 1"],
    "`xmin` in the RETURNING clause of INSERT and UPDATE": ["INSERT INTO page_t DEFAULT VALUES RETURNING xmin"],
    "Indexes on whole rows": ["CREATE INDEX ON page_t ((page_t.*))"],
    "`WHERE CURRENT OF`": [
        "BEGIN; DECLARE c CURSOR FOR SELECT * FROM page_t; DELETE FROM page_t WHERE CURRENT OF c",
    ],
    "`ON CONFLICT DO UPDATE` on a view with `security_barrier`": [
        "CREATE TABLE page_k (k int PRIMARY KEY); CREATE VIEW page_v WITH (security_barrier) AS TABLE page_k; "
        "INSERT INTO page_v VALUES (1) ON CONFLICT (k) DO UPDATE SET k = 2",
    ],
    "`INSERT` into a view that selects `ctid`": [
        "CREATE VIEW page_v AS SELECT a, ctid AS place FROM page_t; INSERT INTO page_v (a) VALUES (1)",
    ],
    "Volatile arguments of `TABLESAMPLE SYSTEM` and `BERNOULLI`": ["SELECT FROM page_t TABLESAMPLE SYSTEM (random())"],
    "Types in `pg_temp`, and permanent objects that depend on temporary ones": [
        "CREATE TEMP TABLE page_own (a int); CREATE TYPE pg_temp.page_type AS ENUM ('a')",
        "CREATE TEMP SEQUENCE page_own; CREATE TABLE page_x (a int DEFAULT nextval('page_own'))",
    ],
    "`DISTINCT` or `GROUP BY` in the recursive term of a query with `SEARCH` or `CYCLE`": [
        "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT DISTINCT n + 1 FROM r WHERE n < 3) "
        "SEARCH DEPTH FIRST BY n SET o SELECT * FROM r",
    ],
    "Databases with an encoding other than UTF8": ["CREATE DATABASE page_d ENCODING 'LATIN1'"],
    "Deferrable primary keys": ["CREATE TABLE x (a int PRIMARY KEY DEFERRABLE)"],
    "Parameters in `ON CONFLICT … WHERE` that choose among several partial indexes": [
        "CREATE TABLE page_u (a int); CREATE UNIQUE INDEX ON page_u (a) WHERE a > 1; "
        "CREATE UNIQUE INDEX ON page_u (a) WHERE a > 2; "
        "PREPARE page_q AS INSERT INTO page_u VALUES (1) ON CONFLICT (a) WHERE a > $1 DO NOTHING",
    ],
    "Changing the type of a composite type's attribute that a stored expression references": [
        "CREATE TYPE page_c AS (x int); CREATE DOMAIN page_d AS page_c CHECK ((VALUE).x > 0); "
        "ALTER TYPE page_c ALTER ATTRIBUTE x TYPE text"
    ],
    "`ORDER BY … USING *<`": ["SELECT * FROM page_t t ORDER BY t USING *<"],
    "Row types of system relations, and `information_schema` domains, used as data types": [
        "SELECT NULL::pg_class",
        "SELECT 'a'::information_schema.sql_identifier",
    ],
    "`data_type_privileges`, `routine_column_usage` and the `sql_…` tables of `information_schema`": [
        "TABLE information_schema.sql_features"
    ],
    "Privileges on single system columns": ["CREATE TABLE x (a int); GRANT SELECT (tableoid) ON x TO PUBLIC"],
    "`LIKE`, `LOCK`, `COMMENT` and `REINDEX` on system relations": [
        "CREATE TABLE x (LIKE pg_am)",
        "BEGIN; LOCK pg_am",
        "COMMENT ON COLUMN pg_am.oid IS 'x'",
        "REINDEX TABLE pg_am",
    ],
    "Range types over rows, `jsonb`, `hstore`, text search types and vectors": [
        f"CREATE TYPE x AS RANGE (subtype = {name})" for name in ("page_t", "jsonb", "tsvector")
    ],
    "Functions in languages other than SQL and PL/pgSQL, and [a few features of routines](routines.md#not-supported)": [
        "CREATE FUNCTION f(int) RETURNS int LANGUAGE internal AS 'int4abs'",
        "CREATE FUNCTION f() RETURNS int LANGUAGE sql WINDOW AS 'SELECT 1'",
        "CREATE FUNCTION f() RETURNS int LANGUAGE sql SET role = postgres AS 'SELECT 1'",
        "CREATE AGGREGATE page_a (int ORDER BY int) (SFUNC = int4pl, STYPE = int)",
        "DO $$ BEGIN COPY page_t TO STDOUT; END $$",
    ],
    "User-defined operators and operator classes": [
        "CREATE OPERATOR CLASS page_ops FOR TYPE int USING btree AS OPERATOR 1 <",
        "DROP OPERATOR + (int, int)",
        "CREATE OPERATOR === (FUNCTION = int4eq, LEFTARG = int, RIGHTARG = int)",
    ],
    "Foreign tables": ["CREATE FOREIGN TABLE x (a int) SERVER s"],
    "Tablespaces": ["CREATE TABLESPACE x LOCATION '/tmp'"],
    "Parameters of built-in operator classes": [
        "CREATE INDEX ON page_t USING brin (a int4_bloom_ops (false_positive_rate = 0.1))"
    ],
    "`ALTER SYSTEM`": ["ALTER SYSTEM SET work_mem = '1MB'"],
    "`LOAD`, and functions that access server files": [
        "LOAD 'x'",
        "SELECT pg_read_file('x')",
        "SELECT pg_ls_dir('.')",
    ],
    "Temporary tables that inherit from permanent ones": ["CREATE TEMP TABLE i () INHERITS (page_t)"],
    "User-defined base types, and direct calls of input and output functions such as `tsvectorout`": [
        "CREATE TYPE b (INPUT = f, OUTPUT = g)",
        "SELECT tsvectorout('a')",
    ],
    "Columns of a table's row type": ["CREATE TABLE x (a page_t)"],
    "Indexes and partition keys on whole composite values": [
        "CREATE TYPE c1 AS (a int); CREATE TABLE x (a c1 PRIMARY KEY)",
        "CREATE TYPE c1 AS (a int); CREATE TABLE x (a c1) PARTITION BY LIST (a)",
    ],
    "Index, partition and ICU sort keys of multidimensional arrays that do not start at 1, or of a `bytea[]` below 1": [
        "CREATE TABLE x (a int[] PRIMARY KEY); INSERT INTO x VALUES ('[0:0][1:1]={{1}}')",
        "CREATE TABLE x (a bytea[] UNIQUE); INSERT INTO x VALUES ('[0:0]={a}')",
    ],
    "`COPY` into a view with `WHERE`": [
        "CREATE FUNCTION x() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN END'; CREATE VIEW x AS SELECT 1 AS a;"
        "CREATE TRIGGER x INSTEAD OF INSERT ON x FOR EACH ROW EXECUTE FUNCTION x(); COPY x FROM STDIN WHERE a > 0"
    ],
    "Arrays of domains over arrays": ["CREATE DOMAIN d1 AS int[]; CREATE TABLE x (a d1[])"],
    "Extensions that need compiled code, other than those [listed below](#extensions)": ["CREATE EXTENSION postgis"],
    "`NEW.ctid` and `OLD.ctid` in triggers": [
        "CREATE FUNCTION x() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM NEW.ctid; END'; CREATE TABLE x (a int);"
        "CREATE TRIGGER x AFTER INSERT ON x FOR EACH ROW EXECUTE FUNCTION x(); INSERT INTO x VALUES (1)"
    ],
    "The server-side functions `lo_import` and `lo_export`": ["SELECT lo_import('x')", "SELECT lo_export(1, 'x')"],
    "Two-phase commit (`PREPARE TRANSACTION`)": ["BEGIN; PREPARE TRANSACTION 'x'"],
    "Text search parsers and templates, and dictionaries that read files (Ispell, synonym, thesaurus)": [
        "CREATE TEXT SEARCH TEMPLATE x (LEXIZE = dsimple_lexize)",
        "CREATE TEXT SEARCH DICTIONARY x (TEMPLATE = synonym, SYNONYMS = synonym_sample)",
    ],
    "Changes to the built-in text search configurations and dictionaries": [
        "ALTER TEXT SEARCH CONFIGURATION english DROP MAPPING FOR email"
    ],
    "Unique indexes and partition keys on `tsvector` and `tsquery`, and B-tree indexes on `vector`": [
        "CREATE UNIQUE INDEX ON page_t (to_tsvector('simple', 'a' || a::text))",
        "CREATE TABLE x (a tsquery) PARTITION BY LIST (a)",
    ],
    "`pg_get_object_address()`, and `pg_identify_object()` for system relations and some other built-in objects": [
        "SELECT pg_identify_object('pg_class'::regclass, 'pg_am'::regclass, 0)",
        "SELECT pg_identify_object_as_address('pg_class'::regclass, 'pg_am'::regclass, 0)",
        "SELECT pg_get_object_address('table', '{page_t}', '{}')",
    ],
    "Rules": ["CREATE RULE page_r AS ON INSERT TO page_t DO INSTEAD NOTHING"],
    "`pg_reload_conf()`, `pg_stat_reset()` and similar functions": [
        "SELECT pg_reload_conf()",
        "SELECT pg_stat_reset()",
    ],
    "Basic regular expressions (BREs)": ["SELECT 'a' ~ '(?b)a'"],
    "Variable-width lookbehind in regular expressions": ["SELECT 'ab' ~ '(?<=a+)b'"],
    "The type `xml`": ["CREATE TABLE x (a xml)"],
    "`COPY` with a server-side file or program": ["COPY page_t TO '/tmp/x'", "COPY page_t FROM PROGRAM 'true'"],
    "Physical replication": ["SELECT pg_create_physical_replication_slot('s')"],
    "Two-phase decoding in replication slots": [
        "SELECT pg_create_logical_replication_slot('page', 'pgoutput', false, true)"
    ],
    "`CREATE SUBSCRIPTION`": ["CREATE SUBSCRIPTION s CONNECTION '' PUBLICATION p"],
}

ACCEPTED = [
    "CREATE INDEX CONCURRENTLY page_index ON page_t (b)",
    "BEGIN; LOCK TABLE page_t IN ACCESS SHARE MODE; LOCK TABLE page_t; COMMIT",
    "VACUUM page_t",
    "ANALYZE page_t",
    "SELECT * FROM page_t FOR UPDATE NOWAIT",
    "SELECT * FROM page_t FOR UPDATE SKIP LOCKED",
    "SELECT * FROM page_t FOR NO KEY UPDATE",
    "SELECT * FROM page_t FOR KEY SHARE",
    "BEGIN ISOLATION LEVEL READ UNCOMMITTED; COMMIT",
    "BEGIN ISOLATION LEVEL SERIALIZABLE; COMMIT",
]


@pytest.fixture(scope="module")
def table(boreal: Server) -> Server:
    with boreal.connect() as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS page_t (a int PRIMARY KEY, b text)")
    return boreal


def test_the_page_lists_what_is_tested() -> None:
    section = PAGE.partition("\n## Not supported\n")[2].partition("\n## ")[0]
    listed = [line for line in section[section.index("###") :].splitlines() if line and not line.startswith("###")]
    assert sorted(listed) == sorted(f"- {item}" for item in REFUSED)


@pytest.mark.parametrize(("item", "statement"), [(item, each) for item, them in REFUSED.items() for each in them])
def test_refused_by_name(table: Server, item: str, statement: str) -> None:
    with table.connect() as connection, pytest.raises(psycopg.errors.FeatureNotSupported) as caught:
        connection.execute(statement)  # type: ignore[call-overload]
    assert "is not supported" in str(caught.value)


@pytest.mark.parametrize("statement", ACCEPTED)
def test_accepted(table: Server, statement: str) -> None:
    with table.connect() as connection:
        connection.execute(statement)  # type: ignore[call-overload]


def test_copy_freeze_is_accepted(table: Server) -> None:
    with table.connect(autocommit=False) as connection:
        connection.execute("CREATE TABLE page_frozen (a int)")
        with connection.cursor().copy("COPY page_frozen FROM STDIN (FREEZE)") as copy:
            copy.write(b"1\n")
        connection.rollback()


def test_facts_of_the_server(table: Server) -> None:
    with table.connect() as connection:
        for name, value in (
            ("server_encoding", "UTF8"),
            ("TimeZone", "UTC"),
            ("default_transaction_isolation", "read committed"),
        ):
            assert connection.execute("SELECT current_setting(%s)", (name,)).fetchone() == (value,)
        assert connection.execute("SELECT DISTINCT datcollate FROM pg_database").fetchall() == [("C",)]
