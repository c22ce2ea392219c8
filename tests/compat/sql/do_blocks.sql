-- DO with the part of PL/pgSQL that migrations use: errors that are caught, conditions, EXECUTE and RAISE.
DO 'BEGIN CREATE TYPE kind AS ENUM (''a'', ''b''); EXCEPTION WHEN duplicate_object THEN null; END';
DO 'BEGIN CREATE TYPE kind AS ENUM (''a'', ''b''); EXCEPTION WHEN duplicate_object THEN null; END';
DO $$ BEGIN CREATE TYPE kind AS ENUM ('a', 'b'); END $$;
CREATE TABLE t (id int PRIMARY KEY, k kind);
CREATE TABLE u (t_id int);
DO $$ BEGIN
 ALTER TABLE "u" ADD CONSTRAINT "u_t_fk" FOREIGN KEY ("t_id") REFERENCES "public"."t"("id") ON DELETE no action ON UPDATE no action;
EXCEPTION
 WHEN duplicate_object THEN null;
END $$;
DO $$ BEGIN
 ALTER TABLE "u" ADD CONSTRAINT "u_t_fk" FOREIGN KEY ("t_id") REFERENCES "public"."t"("id") ON DELETE no action ON UPDATE no action;
EXCEPTION
 WHEN duplicate_object THEN null;
END $$;
INSERT INTO u VALUES (1);
-- which changes an error rolls back
DO $$ BEGIN
  INSERT INTO t VALUES (1, 'a');
  BEGIN
    INSERT INTO t VALUES (2, 'a');
    INSERT INTO t VALUES (1, 'b');
  EXCEPTION WHEN unique_violation THEN INSERT INTO t VALUES (3, 'b');
  END;
  UPDATE t SET k = 'b' WHERE id = 1;
END $$;
SELECT * FROM t ORDER BY id;
DO $$ BEGIN INSERT INTO t VALUES (4, 'a'); INSERT INTO t VALUES (4, 'a'); END $$;
DO $$ BEGIN INSERT INTO t VALUES (4, 'a'); PERFORM 1 / 0; EXCEPTION WHEN no_data_found OR integrity_constraint_violation THEN NULL; END $$;
DO $$ BEGIN INSERT INTO u VALUES (99); EXCEPTION WHEN integrity_constraint_violation THEN RAISE NOTICE 'caught'; END $$;
DO $$ BEGIN PERFORM 1 / 0; EXCEPTION WHEN SQLSTATE '22012' THEN RAISE WARNING 'by % and %%, %', 12 + 1, NULL::text; END $$;
DO $$ BEGIN PERFORM 1 / 0; EXCEPTION WHEN others THEN RAISE EXCEPTION 'again %', true; END $$;
SELECT * FROM t ORDER BY id;
-- in a transaction
BEGIN;
INSERT INTO t VALUES (5, 'a');
SAVEPOINT s;
DO $$ BEGIN INSERT INTO t VALUES (5, 'a'); EXCEPTION WHEN unique_violation THEN UPDATE t SET k = 'b' WHERE id = 5; END $$;
DO $$ BEGIN CREATE TABLE later (a int); INSERT INTO later VALUES (1); END $$;
SELECT * FROM later;
ROLLBACK TO s;
SELECT * FROM t WHERE id = 5;
DO $$ BEGIN DELETE FROM t WHERE id = 5; DELETE FROM nowhere; END $$;
ROLLBACK;
SELECT * FROM t ORDER BY id;
-- conditions and dynamic statements
DO $$
BEGIN
  IF NOT EXISTS (SELECT 1 FROM pg_type WHERE typname = 'mood') THEN
    CREATE TYPE mood AS ENUM ('sad', 'ok');
  ELSIF 1 = 2 THEN
    RAISE EXCEPTION 'never';
  ELSE
    RAISE NOTICE 'there already';
  END IF;
  IF EXISTS (SELECT 1 FROM information_schema.columns WHERE table_name = 't' AND column_name = 'more') THEN
    ALTER TABLE t DROP COLUMN more;
  ELSE
    EXECUTE format('ALTER TABLE %I ADD COLUMN more mood DEFAULT %L', 't', 'ok');
  END IF;
END
$$;
SELECT * FROM t ORDER BY id;
DO LANGUAGE plpgsql $$ BEGIN EXECUTE 'SELECT 1'; EXECUTE NULL::text; END; $$;
-- errors
DO $$ BEGIN SELECT 1; END $$;
DO $$ BEGIN INSERT INTO t VALUES (9, 'a') RETURNING id; END $$;
DO $$ BEGIN INSERT INTO t VALUES (10, 'a'); SELEC 1; END $$;
DO $$ BEGIN NULL; EXCEPTION WHEN no_such_condition THEN NULL; END $$;
DO $$ BEGIN RAISE NOTICE 'a %'; END $$;
DO $$ BEGIN RAISE NOTICE 'a', 1; END $$;
DO LANGUAGE nolang 'x';
DO LANGUAGE sql 'SELECT 1';
DO LANGUAGE plpgsql;
SELECT count(*) FROM t;
-- PERFORM needs no columns. INTO needs a result, and must not create a table.
DO $$ DECLARE n int; BEGIN PERFORM; GET DIAGNOSTICS n = ROW_COUNT; RAISE NOTICE '% %', n, FOUND; END $$;
CREATE TABLE no_result (n int);
DO $$ DECLARE r record; BEGIN INSERT INTO no_result VALUES (1), (2) INTO r; END $$;
DO $$ DECLARE r record; BEGIN EXECUTE 'INSERT INTO no_result VALUES (1), (2)' INTO STRICT r; END $$;
DO $$ DECLARE n int; BEGIN EXECUTE 'SELECT 1 AS one INTO n'; END $$;
DO $$ DECLARE n int; BEGIN PERFORM 1 AS one INTO n; EXCEPTION WHEN syntax_error THEN RAISE NOTICE '%', SQLERRM; END $$;
DO $$ BEGIN EXECUTE 'CREATE TABLE from_query AS SELECT 1 AS one'; END $$;
SELECT to_regclass('n')::text, to_regclass('from_query')::text;
