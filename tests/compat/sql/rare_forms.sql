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
