-- Mistakes in routines are rejected as in PostgreSQL.
CREATE FUNCTION size_of(anyarray) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
CREATE FUNCTION sql_size_of(anyarray) RETURNS int LANGUAGE sql AS 'SELECT 1';
CREATE TABLE t AS SELECT generate_series(1, 5) a;
ANALYZE t;
SELECT size_of(histogram_bounds) FROM pg_stats WHERE schemaname = current_schema;
SELECT sql_size_of(histogram_bounds) FROM pg_stats WHERE schemaname = current_schema;
SELECT array_cat(histogram_bounds, histogram_bounds) FROM pg_stats WHERE schemaname = current_schema;
-- ROW(…) as the result of an SQL function
CREATE TYPE pair AS (a int, b text);
CREATE FUNCTION r1() RETURNS pair LANGUAGE sql AS 'SELECT ROW(1.5, ''2''::text)';
SELECT r1();
CREATE FUNCTION r2() RETURNS pair LANGUAGE sql AS 'SELECT ROW(1, 2, 3)';
CREATE FUNCTION r3(OUT a int, OUT b text) LANGUAGE sql AS 'SELECT ROW(1.5, ''2''::text)';
SELECT * FROM r3();
CREATE FUNCTION r4() RETURNS record LANGUAGE sql AS 'SELECT ROW(1.5, ''2''::text)';
SELECT * FROM r4() AS (a int, b text);
-- diverges: refused, because PostgreSQL returns 1.5 as numeric(3, 0)
SELECT * FROM r4() AS (a numeric(3, 0), b text);
SELECT * FROM r4() AS (a numeric);
SELECT * FROM r4() AS (a numeric, b text);
CREATE FUNCTION r5(OUT a int, OUT b text) LANGUAGE sql AS $$ SELECT ROW(1, 'x') $$;
SELECT * FROM r5();
CREATE FUNCTION r6() RETURNS pair LANGUAGE sql AS 'SELECT r4()';
CREATE FUNCTION r7(OUT a int, OUT b text) LANGUAGE sql AS $$ SELECT ROW(1, 'x'::varchar) $$;
SELECT * FROM r7();
-- A polymorphic transition function must fit all argument types.
CREATE FUNCTION same(anyelement, anyelement) RETURNS anyelement LANGUAGE sql AS 'SELECT $1';
CREATE FUNCTION added(anyarray, anyelement) RETURNS anyarray LANGUAGE sql AS 'SELECT $1 || $2';
CREATE FUNCTION counted(int, anyarray) RETURNS int LANGUAGE sql AS 'SELECT $1';
CREATE FUNCTION anything(int, anyelement) RETURNS int LANGUAGE sql AS 'SELECT $1';
CREATE AGGREGATE a1(anyelement) (sfunc = same, stype = int);
CREATE AGGREGATE a2(anyelement) (sfunc = added, stype = int[]);
CREATE AGGREGATE a3(anyelement) (sfunc = counted, stype = int);
CREATE AGGREGATE a4(anyelement) (sfunc = added, stype = anyarray);
CREATE AGGREGATE a5(anyarray) (sfunc = same, stype = anyarray);
-- diverges: both reject it, with different errors
CREATE AGGREGATE a6(anyarray) (sfunc = added, stype = anyarray);
CREATE AGGREGATE a7(anyelement) (sfunc = same, stype = anyarray);
CREATE AGGREGATE a8(anyarray) (sfunc = anything, stype = int);
CREATE AGGREGATE a9(anyelement) (sfunc = array_append, stype = anyarray);
CREATE AGGREGATE a10(anycompatible) (sfunc = array_append, stype = anycompatiblearray);
CREATE AGGREGATE a11(anyarray) (sfunc = array_cat, stype = anyarray);
CREATE AGGREGATE a13(anyenum) (sfunc = same, stype = anyenum);
CREATE AGGREGATE a14(anycompatible) (sfunc = same, stype = anycompatible);
-- An SQL function binds all its statements before it runs the first.
SET check_function_bodies = off;
CREATE FUNCTION makes() RETURNS void LANGUAGE sql AS 'CREATE TABLE made (a int); INSERT INTO made VALUES (1)';
SELECT makes();
CREATE FUNCTION unaffected() RETURNS text LANGUAGE sql AS $$
  SET LOCAL timezone = 'Asia/Tokyo'; TRUNCATE t; CREATE INDEX ON t (abs(a)); ALTER TABLE t ADD CHECK (a > 0);
  SELECT '$.a ? (@ like_regex "x")'::jsonpath, 'a & b'::tsquery, 'a:1'::tsvector, '{"a": [1.0]}'::jsonb, '1'::json, B'1',
    '[1,2)'::numrange, '{[1,2)}'::int4multirange, '::1'::inet, '1 day'::interval, '1:00+1'::timetz, '(1,a)'::pair,
    '((0,0),(1,1))'::path, 'NaN'::float8, 't'::regclass, '1'::bytea, 'a' ~ 'b', 'a' < 'b' COLLATE "C";
  INSERT INTO t VALUES (1); SELECT a || timestamptz '2020-01-01 00:00+00'::text FROM t $$;
SELECT unaffected();
CREATE FUNCTION zoned() RETURNS timestamptz LANGUAGE sql AS $$ SET LOCAL timezone = 'Asia/Tokyo'; SELECT timestamptz '2020-01-01' $$;
CREATE FUNCTION shadowed() RETURNS bigint LANGUAGE sql AS 'CREATE TEMP TABLE t () ON COMMIT DROP; SELECT count(*) FROM t';
-- diverges: refused, because PostgreSQL has read the literal in the former time zone
SELECT zoned() IS NULL;
-- diverges: refused, because PostgreSQL reads the permanent table
SELECT shadowed() IS NULL;
-- PostgreSQL keeps a literal of PL/pgSQL only for as long as it keeps the plan.
CREATE FUNCTION midnight() RETURNS timestamptz LANGUAGE plpgsql AS $$ BEGIN RETURN timestamptz '2020-01-01' FROM t; END $$;
SELECT midnight();
SET timezone = 'Asia/Tokyo';
ANALYZE t;
SELECT midnight();
-- A row with other field names can be assigned to NEW, unless the names are used afterward.
CREATE TABLE pairs (a int, b int);
CREATE FUNCTION renames() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  CASE NEW.a
  WHEN 1 THEN NEW := ROW(NEW.b, NEW.a); RAISE NOTICE '%', NEW;
  WHEN 2 THEN SELECT NEW.a, NEW.b + 1 INTO NEW; NEW.a := NEW.a + 1;
  WHEN 3 THEN NEW := jsonb_populate_record(NEW, '{"b": 9}'); RAISE NOTICE '%', to_json(NEW);
    NEW := ROW(1, 2)::pairs; NEW.b := 3; NEW := '(4,5)'::pairs; NEW.a := 6;
    SELECT p INTO OLD FROM pairs p WHERE false; NEW := (SELECT p FROM pairs p ORDER BY a LIMIT 1); NEW.b := 7;
  WHEN 4 THEN SELECT NEW.b, NEW.a INTO NEW; NEW.a := 0;
  ELSE FOR i IN 1..2 LOOP PERFORM to_json(NEW); NEW := ROW(1, 2); END LOOP;
  END CASE;
  RETURN NEW;
END $$;
CREATE TRIGGER renames BEFORE INSERT ON pairs FOR EACH ROW EXECUTE FUNCTION renames();
INSERT INTO pairs VALUES (1, 5), (2, 5), (3, 5) RETURNING *;
-- diverges: refused, because NEW.a is the second field in PostgreSQL
INSERT INTO pairs VALUES (4, 5);
-- diverges: refused, because the keys are f1 and f2 in PostgreSQL
INSERT INTO pairs VALUES (5, 5);
