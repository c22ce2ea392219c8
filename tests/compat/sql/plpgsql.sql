-- The statements of PL/pgSQL, and the CONTEXT of their errors.
CREATE TABLE t (id int PRIMARY KEY, name varchar(5), tags text[]);
INSERT INTO t VALUES (1, 'a', '{x}'), (2, 'b', NULL), (3, 'c', '{y,z}');
CREATE TYPE point2 AS (x int, y numeric(4, 1));
-- variables and conversions
DO $$
<<outer>> DECLARE
  n CONSTANT int := 2; s t.name%TYPE; r t%ROWTYPE; p point2; a int[] := '{1}'; rec record; j jsonb := '{}';
BEGIN
  s := 12; p.y := 1.26; a[2] := 5; r.tags[1] := 'q'; j['k'] := '1';
  DECLARE n text := 'inner'; BEGIN RAISE NOTICE '% % % % % % %', n, outer.n, s, p, a, r, j; END;
  SELECT * INTO r FROM t WHERE id = n;
  SELECT id, name INTO rec FROM t ORDER BY id;
  rec.id := rec.id + 0.6;
  p := ROW('3', 4);
  RAISE NOTICE '% % % % %%', r.name, rec, p, FOUND;
  SELECT id, name INTO p.x, s FROM t WHERE false;
  RAISE NOTICE '% % %', p, s, FOUND;
  s := 'too long';
END $$;
DO $$ DECLARE a int[] := '{1}'; b int[]; r record;
BEGIN a[2] := 2; b := a; a[1] := 5; SELECT a INTO r; a[3] := 3.4; a[a[2]] := 0; a[5] := 1; RAISE NOTICE '% % %', a, b, r; END $$;
DO $$ DECLARE n int NOT NULL := 1; BEGIN n := NULL; END $$;
DO $$ DECLARE r record; BEGIN RAISE NOTICE '%', r.a; END $$;
DO $$ DECLARE n int; BEGIN SELECT id INTO STRICT n FROM t; END $$;
DO $$ DECLARE n int; BEGIN SELECT id INTO STRICT n FROM t WHERE id = 9; END $$;
DO $$ DECLARE id int := 1; BEGIN PERFORM FROM t WHERE id = 2; END $$;
DO $$ #variable_conflict use_column
DECLARE id int := 1; BEGIN RAISE NOTICE '%', (SELECT name FROM t WHERE id = 2); END $$;
DO $$ DECLARE n int := 2147483647; BEGIN n := n + 1; END $$;
-- control flow
DO $$
DECLARE s text := ''; n int := 0; r record; part int[];
BEGIN
  <<rows>> FOR i IN REVERSE 9..1 BY 2 LOOP
    FOR k IN 1..3 LOOP
      CONTINUE rows WHEN k = 2 AND i > 5;
      EXIT rows WHEN i = 3;
      s := s || i || k || ' ';
    END LOOP;
  END LOOP;
  WHILE n < 3 LOOP n := n + 1; END LOOP;
  <<skipped>> BEGIN EXIT skipped; n := 0; END;
  FOR r IN UPDATE t SET name = name || '!' WHERE id < 3 RETURNING * LOOP s := s || r.name; END LOOP;
  FOR n IN EXECUTE 'SELECT id FROM t WHERE id > $1 ORDER BY 1' USING 1 LOOP s := s || n; END LOOP;
  FOREACH n IN ARRAY ARRAY[[1, 2], [3, 4]] LOOP s := s || n; END LOOP;
  FOREACH part SLICE 1 IN ARRAY ARRAY[[1, 2], [3, 4]] LOOP s := s || part::text; END LOOP;
  CASE n WHEN 1, 2 THEN s := s || 'low'; WHEN 4 THEN s := s || 'four'; END CASE;
  IF n IS NULL THEN NULL; ELSIF n > 3 THEN RAISE NOTICE '%', s; ELSE NULL; END IF;
  CASE WHEN n < 0 THEN NULL; END CASE;
END $$;
-- results
CREATE FUNCTION numbers(n int) RETURNS SETOF int LANGUAGE plpgsql AS $$
BEGIN
  RETURN NEXT 0;
  RETURN QUERY SELECT generate_series(1, n);
  RETURN QUERY EXECUTE format('SELECT %s', n * 10);
END $$;
SELECT numbers(2);
SELECT count(*), sum(n) FROM numbers(1000) n;
CREATE FUNCTION named() RETURNS TABLE (k int, label text) LANGUAGE plpgsql AS $$
BEGIN
  k := 1; label := 'one'; RETURN NEXT;
  RETURN QUERY SELECT name::text, id FROM t;
END $$;
SELECT * FROM named();
CREATE FUNCTION larger(a anyelement, b anyelement) RETURNS anyelement LANGUAGE plpgsql AS $$
DECLARE result ALIAS FOR $0; BEGIN result := greatest(a, b); RETURN result; END $$;
SELECT larger(1, 2), larger('a'::text, 'b');
CREATE FUNCTION forgets() RETURNS int LANGUAGE plpgsql AS $$ BEGIN NULL; END $$;
SELECT forgets();
-- errors
CREATE FUNCTION fails(k int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  INSERT INTO t (id) VALUES (k);
  RAISE EXCEPTION 'failed at %', k USING ERRCODE = 'check_violation', DETAIL = 'd', HINT = 'h', COLUMN = 'c';
END $$;
CREATE FUNCTION guarded(k int) RETURNS text LANGUAGE plpgsql AS $$
DECLARE place text; rule text; steps int := 0;
BEGIN
  steps := 1;
  PERFORM fails(k);
EXCEPTION
  WHEN unique_violation OR division_by_zero THEN
    GET STACKED DIAGNOSTICS place = PG_EXCEPTION_CONTEXT, rule = CONSTRAINT_NAME;
    RETURN concat_ws(' / ', SQLSTATE, rule, place);
  WHEN integrity_constraint_violation THEN
    IF k > 10 THEN RAISE; END IF;
    RETURN SQLERRM || steps;
END $$;
SELECT guarded(1), guarded(7);
SELECT guarded(11);
SELECT id FROM t ORDER BY id;
DO $$ BEGIN ASSERT 1 > 2, 'no'; EXCEPTION WHEN OTHERS THEN NULL; END $$;
DO $$ BEGIN RAISE SQLSTATE '0A000'; EXCEPTION WHEN OTHERS THEN RAISE WARNING '%', SQLERRM; END $$;
DO $$ BEGIN EXECUTE 'SELECT nothing'; END $$;
DO $$ BEGIN BEGIN COMMIT; EXCEPTION WHEN division_by_zero THEN NULL; END; END $$;
DO $$ BEGIN SET TRANSACTION READ ONLY; COMMIT AND CHAIN; ROLLBACK AND CHAIN; DELETE FROM t WHERE false; END $$;
DO $$ BEGIN SET TRANSACTION READ ONLY; COMMIT AND CHAIN; COMMIT AND NO CHAIN; DELETE FROM t WHERE false; END $$;
DO $$ BEGIN SET TRANSACTION READ ONLY; COMMIT AND CHAIN; END $$;
SHOW transaction_read_only;
DO $$ BEGIN SET default_transaction_isolation = serializable; COMMIT AND CHAIN; ASSERT current_setting('transaction_isolation') <> 'serializable'; COMMIT; ASSERT current_setting('transaction_isolation') = 'serializable'; END $$;
RESET default_transaction_isolation;
-- DDL, and statements whose tables do not exist yet
CREATE FUNCTION scratch() RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE n bigint; k int := 1;
BEGIN
  CREATE TEMP TABLE scratch AS SELECT id FROM t WHERE id > k;
  DELETE FROM scratch;
  GET DIAGNOSTICS n = ROW_COUNT;
  DROP TABLE scratch;
  RETURN n;
END $$;
SELECT scratch(), scratch();
-- cursors
CREATE FUNCTION opened(c refcursor) RETURNS refcursor LANGUAGE plpgsql AS $$
DECLARE bound CURSOR (low int) FOR SELECT id FROM t WHERE id > low ORDER BY id; n int;
BEGIN
  FOR r IN bound(1) LOOP RAISE NOTICE '%', r.id; END LOOP;
  OPEN bound(low := 0);
  MOVE bound;
  FETCH bound INTO n;
  CLOSE bound;
  OPEN c SCROLL FOR SELECT id, n FROM t ORDER BY id;
  RETURN c;
END $$;
BEGIN;
SELECT opened('mine');
FETCH LAST FROM mine;
SELECT opened('mine');
ROLLBACK;
-- statements that need a scalar variable, or a query that returns rows
CREATE FUNCTION refused_with(body text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
  EXECUTE format('CREATE OR REPLACE FUNCTION tried() RETURNS SETOF int LANGUAGE plpgsql AS %L', body);
  PERFORM tried();
  RETURN 'accepted';
EXCEPTION WHEN OTHERS THEN
  RETURN SQLSTATE;
END $$;
SELECT refused_with('DECLARE r record; BEGIN GET DIAGNOSTICS r = ROW_COUNT; END');
SELECT refused_with('DECLARE r record; n int; BEGIN SELECT 1, ROW(2) INTO n, r; END');
SELECT refused_with('DECLARE r record; n int; BEGIN SELECT 1 AS a INTO r; SELECT 1, 2 INTO n, r.a; END');
SELECT refused_with('BEGIN RETURN QUERY EXECUTE ''SET LOCAL work_mem = 1000''; END');
SELECT refused_with('DECLARE name text := ''nowhere.t''; BEGIN PERFORM name::regclass; END');
SELECT refused_with('DECLARE name text := ''public.nothing''; BEGIN PERFORM name::regclass; END');
CREATE FUNCTION head_of(anyarray) RETURNS anyelement LANGUAGE plpgsql AS 'BEGIN RETURN $1[1]; END';
SELECT head_of(most_common_vals) FROM pg_stats;
CREATE FUNCTION smaller(anycompatible, anycompatible) RETURNS anycompatible LANGUAGE sql AS 'SELECT least($1, $2)';
CREATE AGGREGATE smallest(int) (stype = bigint, sfunc = smaller);

-- A function may write while a new check constraint is validated, also in a transaction of its own.
CREATE TABLE validated AS SELECT 1 AS id;
CREATE TABLE validations (id int);
CREATE FUNCTION validates(int) RETURNS bool LANGUAGE sql AS 'INSERT INTO validations VALUES ($1) RETURNING true';
ALTER TABLE validated ADD CHECK (validates(id));
SELECT * FROM validations;
