-- FOUND, SQLSTATE and SQLERRM in DO, and the errors that no handler catches.
CREATE TABLE t (id int);
DO $$ begin alter table t add c int; update t set c=1; if not found then raise notice 'empty'; end if; exception when others then null; end $$;
SELECT count(*) FROM pg_attribute WHERE attrelid = 't'::regclass AND attname = 'c';
DO $$ begin create table t(id int); exception when duplicate_table then raise notice '%, skipping', sqlerrm; end $$;
DO $$ DECLARE BEGIN PERFORM 1; END $$;
DO $$ DECLARE DECLARE BEGIN DECLARE BEGIN RAISE NOTICE 'inner'; END; END $$;
DO $$ BEGIN
  RAISE NOTICE 'start %', found; INSERT INTO t VALUES (1), (2); RAISE NOTICE 'insert %', FOUND; CREATE TABLE u (a int); RAISE NOTICE 'DDL %', found; --
  EXECUTE 'DELETE FROM t WHERE false'; RAISE NOTICE 'execute %', found; DELETE FROM t WHERE false; RAISE NOTICE 'delete %', found; --
  IF EXISTS (SELECT FROM t) THEN RAISE NOTICE 'if %', found; END IF; PERFORM FROM t; RAISE NOTICE 'no columns %', found; --
  PERFORM 1 FROM t WHERE id = 9; RAISE NOTICE 'perform %', found; PERFORM NULL; RAISE NOTICE 'null %', found; --
  INSERT INTO t SELECT 3 WHERE NOT found; RAISE NOTICE 'select %', found; --
  MERGE INTO t USING (VALUES (1)) s (id) ON s.id = t.id WHEN MATCHED THEN UPDATE SET c = 5; RAISE NOTICE 'merge %', found; --
  WITH gone AS (DELETE FROM t WHERE id = 2) UPDATE t SET c = 0 WHERE false; RAISE NOTICE 'with %', found; --
END $$;
CREATE TABLE errors (code text, message text);
DO $$ BEGIN
  PERFORM 1; RAISE EXCEPTION 'first'; --
EXCEPTION WHEN OTHERS THEN
  RAISE NOTICE '% % %', found, sqlstate, pg_typeof(sqlerrm); --
  BEGIN PERFORM 'x'::text::int; EXCEPTION WHEN data_exception THEN INSERT INTO errors VALUES (SQLSTATE, SQLERRM); END; --
  IF sqlerrm LIKE 'fir%' THEN INSERT INTO errors VALUES (sqlstate, sqlerrm); END IF; --
  CREATE TABLE last_error AS SELECT sqlerrm, found; --
END $$;
SELECT * FROM errors ORDER BY 1;
SELECT * FROM last_error;
-- The names are unknown outside a handler and in the text of EXECUTE; a column of the same name is ambiguous.
DO $$ BEGIN BEGIN RAISE EXCEPTION 'x'; EXCEPTION WHEN OTHERS THEN NULL; END; PERFORM sqlerrm; EXCEPTION WHEN undefined_column THEN RAISE NOTICE '%', sqlerrm; END $$;
DO $$ BEGIN EXECUTE 'SELECT found'; EXCEPTION WHEN undefined_column THEN RAISE NOTICE '%', sqlerrm; END $$;
DO $$ BEGIN PERFORM found FROM last_error; EXCEPTION WHEN ambiguous_column THEN RAISE NOTICE '%', sqlerrm; END $$;
DO $$ BEGIN PERFORM e.found, id AS found FROM last_error e, t ORDER BY found; UPDATE last_error SET found = false; CREATE INDEX ON last_error ((NOT found)); END $$;
-- diverges: PostgreSQL lets a handler catch 0A000
DO $$ BEGIN PERFORM count(DISTINCT id) OVER () FROM t; EXCEPTION WHEN feature_not_supported THEN NULL; END $$;
-- RAISE without arguments raises the error of the innermost running handler again.
DO $$ begin perform 1; exception when others then raise; end $$;
DO $$ begin perform 1 / 0; exception when others then raise notice 'failed'; raise; end $$;
DO $$ begin perform 1 / 0; exception when others then begin perform 'x'::text::int; exception when others then null; end; raise; end $$;
DO $$ begin begin perform 1 / 0; exception when others then raise; end; exception when division_by_zero then raise notice '%', sqlerrm; end $$;
DO $$ begin begin perform 1 / 0; exception when others then null; end; raise; end $$;
