-- Functions, procedures and aggregates: what nested statements see, signatures, and stored expressions that call them.
CREATE TABLE t (id int PRIMARY KEY, v int);
CREATE INDEX ON t (v);
INSERT INTO t VALUES (1, 0), (2, 0), (3, 0);
CREATE FUNCTION bump(k int) RETURNS int LANGUAGE sql AS $$ UPDATE t SET v = v + 10 WHERE id = k; SELECT 1 $$;
CREATE FUNCTION remove(k int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN DELETE FROM t WHERE id = k; RETURN 1; END $$;
CREATE FUNCTION total(k int) RETURNS int STABLE LANGUAGE sql AS $$ SELECT sum(v)::int FROM t $$;
CREATE FUNCTION first_v() RETURNS int STABLE LANGUAGE plpgsql AS $$ BEGIN RETURN (SELECT v FROM t WHERE id = 1); END $$;
CREATE FUNCTION running() RETURNS int LANGUAGE sql AS $$ SELECT sum(v)::int FROM t $$;
UPDATE t SET v = bump(id + 1);
UPDATE t SET v = remove(id + 1);
UPDATE t SET v = total(id) + 1 RETURNING *;
UPDATE t SET v = first_v() + 1 RETURNING *;
UPDATE t SET v = running() RETURNING *;
SELECT id, v, bump(3) FROM t ORDER BY id;
SELECT * FROM t WHERE v > 0 ORDER BY v;
CREATE FUNCTION writes() RETURNS void STABLE LANGUAGE plpgsql AS $$ BEGIN DELETE FROM t; END $$;
SELECT writes();
CREATE FUNCTION nothing_back() RETURNS void LANGUAGE sql AS 'SELECT 1';
SELECT nothing_back() IS NULL;
BEGIN READ ONLY;
SELECT total(1);
SELECT bump(1);
ROLLBACK;
-- A new row's NOT NULL and CHECK violations precede the error for a row that a function has changed.
CREATE TABLE checked (id int PRIMARY KEY, v int NOT NULL CHECK (v <> 13)) PARTITION BY LIST (id);
CREATE TABLE checked_1 PARTITION OF checked FOR VALUES IN (1);
CREATE TABLE checked_2 PARTITION OF checked FOR VALUES IN (2);
INSERT INTO checked VALUES (1, 0);
CREATE FUNCTION touched(x int) RETURNS int LANGUAGE sql AS $$ UPDATE checked SET v = 1; SELECT x $$;
UPDATE checked_1 SET v = touched(13);
UPDATE checked_1 SET v = touched(NULL);
UPDATE checked_1 SET v = touched(12);
UPDATE checked SET v = touched(13);
UPDATE checked SET id = 2, v = touched(13);
INSERT INTO checked_1 VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET v = touched(13);
MERGE INTO checked_1 USING (SELECT 1 AS n) s ON id = n WHEN MATCHED THEN UPDATE SET v = touched(13);
DROP FUNCTION touched;
DROP TABLE checked;

-- arguments
CREATE FUNCTION args(a int, b text DEFAULT 'x', VARIADIC c numeric[] DEFAULT '{}') RETURNS text LANGUAGE sql
  AS $$ SELECT a || b || $3::text $$;
SELECT args(1), args(1, 'y'), args(1, 'y', 2, 3.5), args(b => 'n', a => 4, VARIADIC c => '{}'), args(1, 'z', VARIADIC '{7}');
SELECT args();
CREATE FUNCTION pair(a int, OUT doubled int, INOUT b text) LANGUAGE sql AS $$ SELECT a * 2, b || '!' $$;
SELECT pair(1, 'a'), (pair(2, 'b')).doubled;
SELECT * FROM pair(3, 'c');
CREATE FUNCTION listed(n int) RETURNS TABLE (i int, square bigint) STRICT LANGUAGE sql
  AS $$ SELECT g, g * g FROM generate_series(1, n) g $$;
SELECT * FROM listed(2) WITH ORDINALITY;
SELECT listed(2);
SELECT * FROM listed(NULL);
SELECT id, l.* FROM t, listed(id) l ORDER BY 1, 2;
CREATE FUNCTION every_row() RETURNS SETOF t LANGUAGE sql AS $$ SELECT * FROM t ORDER BY id $$;
SELECT * FROM every_row();
CREATE FUNCTION label(t) RETURNS text LANGUAGE sql AS $$ SELECT $1.id || ':' || $1.v $$;
SELECT label(t), t.label FROM t ORDER BY id;
CREATE FUNCTION anything() RETURNS SETOF record LANGUAGE sql AS $$ SELECT 1, 'a'::text $$;
SELECT * FROM anything() AS (a int, b text);
SELECT * FROM anything();
CREATE FUNCTION twice(anyelement) RETURNS anyarray LANGUAGE sql AS $$ SELECT ARRAY[$1, $1] $$;
SELECT twice(1), twice('a'::text), twice(1.5);
SELECT twice('a');
CREATE FUNCTION either(a anyelement, b anyelement = NULL) RETURNS anyelement LANGUAGE sql AS 'SELECT coalesce(b, a)';
SELECT either(1), either('a'::text, b => 'b');
CREATE FUNCTION over(int) RETURNS text IMMUTABLE LANGUAGE sql RETURN 'int';
CREATE FUNCTION over(numeric) RETURNS text IMMUTABLE LANGUAGE sql RETURN 'numeric';
SELECT over(1), over(1.0), over(1::bigint);
CREATE FUNCTION endless(n int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN RETURN endless(n + 1); END $$;
DO $$ BEGIN PERFORM endless(0); EXCEPTION WHEN statement_too_complex THEN RAISE NOTICE '%', SQLERRM; END $$;
-- definitions that are refused
CREATE FUNCTION bad() RETURNS int LANGUAGE sql AS $$ SELECT 'a'::text $$;
CREATE FUNCTION bad() RETURNS int LANGUAGE sql AS $$ SELECT nothing FROM t $$;
CREATE FUNCTION bad() RETURNS anyelement LANGUAGE sql AS $$ SELECT 1 $$;
CREATE FUNCTION bad(a int DEFAULT 1, b int) RETURNS int LANGUAGE sql AS $$ SELECT 1 $$;
CREATE FUNCTION bad() RETURNS int LANGUAGE plpgsql AS $$ BEGIN x := 1; END $$;
CREATE FUNCTION over(int) RETURNS text LANGUAGE sql RETURN 'again';
CREATE OR REPLACE FUNCTION over(int) RETURNS int LANGUAGE sql RETURN 1;
CREATE OR REPLACE FUNCTION total(n int) RETURNS int LANGUAGE sql RETURN 1;
DROP FUNCTION over;
DROP FUNCTION IF EXISTS over(text), nothing;
DROP PROCEDURE over(int);
-- diverges: only SQL and PL/pgSQL are available
CREATE FUNCTION absolute(int) RETURNS int LANGUAGE internal AS 'int4abs';
-- stored expressions
CREATE SCHEMA lib;
CREATE FUNCTION lib.plus(a int, b int DEFAULT 1) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RETURN a + b; END $$;
CREATE DOMAIN small AS int CHECK (lib.plus(VALUE) < 10);
CREATE TABLE stored (
  a int DEFAULT lib.plus(1) CHECK (lib.plus(a) < 5), b int GENERATED ALWAYS AS (lib.plus(a, 10)) STORED, c small);
INSERT INTO stored DEFAULT VALUES;
CREATE UNIQUE INDEX stored_plus ON stored (lib.plus(a, 2));
CREATE INDEX ON stored (running());
CREATE VIEW seen AS SELECT lib.plus(a), over(a::bigint) FROM stored;
CREATE POLICY only_few ON stored USING (lib.plus(a) < 4);
INSERT INTO stored (a) VALUES (2);
INSERT INTO stored (a) VALUES (4);
INSERT INTO stored (a, c) VALUES (1, 9);
COPY stored (c) FROM STDIN;
1
\.
SELECT * FROM stored WHERE lib.plus(a, 2) = 4;
CREATE FUNCTION over(bigint) RETURNS text LANGUAGE sql RETURN 'bigint';
ALTER FUNCTION lib.plus RENAME TO sum2;
ALTER SCHEMA lib RENAME TO library;
ALTER FUNCTION over(bigint) RENAME TO above;
DROP FUNCTION over(int);
DROP FUNCTION over(numeric);
INSERT INTO stored (a, c) VALUES (3, 3) RETURNING *;
SELECT * FROM seen ORDER BY 1;
DROP SCHEMA library;
DROP SCHEMA library CASCADE;
DROP TABLE t;
-- SQL-standard bodies
CREATE TABLE log (n int, note text);
CREATE FUNCTION logged(k int) RETURNS bigint BEGIN ATOMIC INSERT INTO log VALUES (k); SELECT count(*) FROM log; END;
CREATE TEMP TABLE log (hides int);
SELECT logged(0);
DROP TABLE log;
DROP TABLE log;
-- their definitions have implicit casts, typed literals and qualified names
CREATE TABLE parcels (id int, weight numeric, label varchar(9));
CREATE FUNCTION shown_rate(kilos numeric, sent timestamptz) RETURNS float8 RETURN CASE
    WHEN now() - sent > '2 days' THEN greatest(1, kilos + 2) / extract(epoch FROM now() - sent) ELSE pi() ^ 2 END;
CREATE FUNCTION shown_label(p parcels, tail text) RETURNS text RETURN coalesce(p.label, 'none') || $2 || ($1).id;
CREATE FUNCTION shown_sum(least_id int) RETURNS numeric RETURN (SELECT sum(weight * 2) FROM parcels WHERE id > $1);
CREATE FUNCTION shown_parts(path text) RETURNS SETOF int BEGIN ATOMIC
    SELECT count(*), 1 FROM parcels WHERE label = path; SELECT part::int FROM string_to_table(path, '.') part
    OFFSET 1 LIMIT length(path) - 2; END;
SELECT pg_get_function_sqlbody(oid) FROM pg_proc WHERE proname LIKE 'shown\_%' ORDER BY proname;
DROP FUNCTION shown_rate, shown_label, shown_sum, shown_parts;
DROP TABLE parcels;
-- aggregates
CREATE FUNCTION joined(text, int) RETURNS text LANGUAGE sql AS $$ SELECT concat($1, $2) $$;
CREATE AGGREGATE digits(int) (sfunc = joined, stype = text, initcond = '>', finalfunc = reverse);
CREATE AGGREGATE greatest_of(int) (sfunc = int4larger, stype = int, sspace = much);
CREATE AGGREGATE greatest_of(int) (sfunc = int4larger, stype = int, sspace = 2147483648);
CREATE AGGREGATE greatest_of(int) (sfunc = int4larger, stype = int);
CREATE AGGREGATE gathered(anycompatible) (sfunc = array_append, stype = anycompatiblearray, initcond = '{}');
SELECT digits(g ORDER BY g DESC), greatest_of(g) FROM generate_series(1, 3) g;
SELECT gathered(g) FILTER (WHERE g > 1) FROM generate_series(1, 3) g;
SELECT g, digits(g) OVER (ORDER BY g) FROM generate_series(1, 3) g;
SELECT digits(g), greatest_of(g) FROM generate_series(1, 0) g;
DROP FUNCTION joined;
DROP FUNCTION digits(int);
DROP AGGREGATE digits(int);
-- procedures
CREATE PROCEDURE batches(n int, INOUT done int DEFAULT 0) LANGUAGE plpgsql AS $$
BEGIN
  FOR i IN 1..n LOOP
    INSERT INTO log VALUES (i);
    IF i % 2 = 1 THEN COMMIT; done := done + 1; ELSE ROLLBACK; END IF;
  END LOOP;
  PERFORM 1 / (4 - n);
END $$;
CALL batches(3);
CALL batches(4);
SELECT n FROM log ORDER BY n;
DO $$ DECLARE x int := 5; BEGIN CALL batches(1, x); RAISE NOTICE '%', x; END $$;
BEGIN;
CALL batches(1);
ROLLBACK;
SELECT batches(1);
CALL total(1);
CREATE PROCEDURE plain(a int, OUT b int) LANGUAGE sql AS $$ SELECT a + 1 $$;
CALL plain(1, NULL);
DROP PROCEDURE plain(int, int);
-- settings and temporary functions
CREATE FUNCTION zoned() RETURNS text SET timezone = 'Asia/Tokyo' LANGUAGE sql AS $$ SELECT current_setting('timezone') $$;
SET timezone = 'UTC';
SELECT zoned(), current_setting('timezone');
ALTER FUNCTION zoned RESET ALL;
SELECT zoned();
CREATE OR REPLACE FUNCTION pg_temp.testfunc(OUT response t, OUT failure text) RETURNS record LANGUAGE plpgsql AS $$
BEGIN
  INSERT INTO t VALUES (4, 4) RETURNING * INTO response;
EXCEPTION WHEN unique_violation THEN GET STACKED DIAGNOSTICS failure = PG_EXCEPTION_DETAIL;
END $$;
SELECT (testfunc.response).id, testfunc.failure FROM pg_temp.testfunc();
SELECT (testfunc.response).id, testfunc.failure FROM pg_temp.testfunc();
SELECT testfunc();
DROP FUNCTION IF EXISTS pg_temp.testfunc();
-- a function is not shown the rows that a policy or a security barrier hides
CREATE FUNCTION leak(int) RETURNS boolean IMMUTABLE COST 0.001 LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '%', $1; RETURN true; END $$;
CREATE TABLE secret (id int PRIMARY KEY, v int);
INSERT INTO secret VALUES (1, 11), (2, 22);
ALTER TABLE secret ENABLE ROW LEVEL SECURITY;
CREATE POLICY first ON secret USING (id IN (SELECT n FROM generate_series(1, 1) n));
CREATE VIEW barrier WITH (security_barrier) AS SELECT * FROM secret WHERE id IN (SELECT n FROM generate_series(1, 1) n);
GRANT ALL ON secret, barrier TO PUBLIC;
DO $$ BEGIN EXECUTE format('GRANT USAGE ON SCHEMA %I TO PUBLIC', current_schema); END $$;
SET ROLE pg_monitor;
SELECT * FROM secret WHERE leak(v);
SELECT * FROM barrier WHERE leak(v);
UPDATE secret SET v = 0 WHERE leak(v);
DELETE FROM barrier WHERE leak(v);
RESET ROLE;
