-- Forms of statements and calls that few applications use.
CREATE TABLE old (a int PRIMARY KEY);
BEGIN;
ALTER INDEX old RENAME TO t;
SELECT count(*) FROM pg_locks WHERE relation = 't'::regclass AND mode = 'AccessExclusiveLock';
COMMIT;
SELECT array_ndims(''::oidvector), array_ndims('1 2'::int2vector), array_ndims('{}'::int[]), array_ndims('{{1}}'::int[]);
CREATE TYPE span AS RANGE (subtype = int);
GRANT ALL ON FUNCTION span(text) TO PUBLIC;
-- diverges: a range constructor has no privileges, so this is refused
GRANT ALL ON FUNCTION span(int, int) TO PUBLIC;
-- diverges: a row type has no comment, so this is refused
COMMENT ON TYPE t IS 'a';
COMMENT ON TYPE absent.t IS 'a';
-- diverges: PREPARE of SELECT INTO is refused
PREPARE makes AS SELECT 1 INTO made;
-- EXPLAIN EXECUTE
CREATE FUNCTION plan(command text) RETURNS json LANGUAGE plpgsql AS $$ DECLARE j json; BEGIN EXECUTE command INTO j; RETURN j -> 0 -> 'Plan'; END $$;
PREPARE adds (int) AS INSERT INTO t SELECT generate_series(1, $1);
PREPARE reads AS SELECT * FROM t WHERE a > $1;
SELECT plan('EXPLAIN (FORMAT JSON) EXECUTE adds (9)') IS NULL;
SELECT plan('EXPLAIN (ANALYZE, FORMAT JSON) EXECUTE adds (2 + 3)') IS NULL;
SELECT plan('EXPLAIN (ANALYZE, FORMAT JSON) EXECUTE reads (2)') ->> 'Actual Rows';
EXPLAIN ANALYZE EXECUTE adds (1);
EXPLAIN EXECUTE reads;
EXPLAIN EXECUTE absent;
BEGIN READ ONLY;
EXPLAIN ANALYZE EXECUTE adds (0);
ROLLBACK;
GRANT USAGE ON SCHEMA rare_forms TO PUBLIC;
SET ROLE pg_monitor;
EXPLAIN EXECUTE reads (1);
RESET ROLE;
ALTER TABLE t ADD b int;
EXPLAIN EXECUTE reads (1);
-- Set-returning functions in field notation
CREATE FUNCTION below(t) RETURNS SETOF t LANGUAGE sql AS 'SELECT * FROM t WHERE a < $1.a';
SELECT t.a, (t.below).a, (t.below).below.a FROM t ORDER BY 1, 2, 3;
SELECT (ARRAY[1, 2]).unnest;
SELECT FROM t WHERE t.below IS NULL;
SELECT count(t.below) FROM t;
SELECT a, (SELECT t.below LIMIT 1) IS NULL, EXISTS (SELECT t.below) FROM t ORDER BY 1;
GRANT SELECT ON t TO PUBLIC;
REVOKE ALL ON FUNCTION below FROM PUBLIC;
SET ROLE pg_monitor;
SELECT t.below::text FROM t;
RESET ROLE;
-- Names
CREATE TABLE named (c int CONSTRAINT named_c_key CHECK (c > 0) CONSTRAINT named_c_idx CHECK (c > 1));
ALTER TABLE named ADD UNIQUE (c);
CREATE INDEX ON named (c);
SELECT indexname FROM pg_indexes WHERE tablename = 'named' AND schemaname = current_schema ORDER BY 1;
ALTER TABLE named ADD FOREIGN KEY (tableoid) REFERENCES t;
SELECT 'a.public'::regnamespace;
SELECT 'a.pg_monitor'::regrole;
SELECT to_regnamespace('a.public'), to_regrole('a.pg_monitor');
CREATE TEMP TABLE own ();
BEGIN;
SET LOCAL client_min_messages = error;
CREATE PUBLICATION rare FOR TABLES IN SCHEMA CURRENT_SCHEMA;
SELECT DISTINCT schemaname FROM pg_publication_tables WHERE pubname = 'rare';
ROLLBACK;
-- Hash functions
SELECT hashfloat4(v::float4), hashfloat4extended(v::float4, -3), hashfloat8(v::float8), hashfloat8extended(v::float8, 1), hash_numeric(v::numeric), hash_numeric_extended(v::numeric, -9223372036854775808) FROM unnest('{0,-0,1.10,-1e20,0.00003,NaN,Infinity}'::text[]) v;
SELECT timestamp_hash(v), timestamp_hash_extended(v, 7), time_hash(v::time), time_hash_extended(v::time, -7) FROM unnest('{1990-01-01 12:34,2030-01-01,infinity}'::timestamp[]) v;
SELECT uuid_hash(md5('a')::uuid), uuid_hash_extended(md5('a')::uuid, 5);
-- COPY counts the rows for which an INSTEAD OF trigger returns NULL.
CREATE VIEW sink AS SELECT 1 AS a;
CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE TRIGGER nothing INSTEAD OF INSERT ON sink FOR EACH ROW EXECUTE FUNCTION nothing();
COPY sink FROM STDIN;
1
2
\.
