-- PL/pgSQL opens cursors for prepared statements, as pgTAP's results_eq does.
CREATE TABLE t AS SELECT generate_series(1, 3) AS a;
CREATE FUNCTION fetched(query text) RETURNS SETOF text LANGUAGE plpgsql AS $$ DECLARE c refcursor; r record; BEGIN
    OPEN c FOR EXECUTE query; LOOP FETCH c INTO r; EXIT WHEN NOT FOUND; RETURN NEXT r::text; END LOOP; CLOSE c; END $$;
PREPARE plain AS SELECT 1, 'one';
PREPARE above (int) AS SELECT a, 7 FROM t WHERE a > $1 ORDER BY a;
PREPARE writes AS INSERT INTO t VALUES ($1) RETURNING a;
PREPARE silent AS DELETE FROM t;
SELECT fetched('EXECUTE plain');
SELECT fetched('EXECUTE above (1)'), fetched('EXECUTE above (1 + 1)');
SELECT fetched('EXECUTE writes (4)');
SELECT fetched('EXECUTE silent');
DO $$ DECLARE c refcursor; r record; BEGIN
    OPEN c FOR EXECUTE 'EXECUTE above (3)'; FETCH c INTO r; RAISE NOTICE '%', r; END $$;
SET ROLE pg_monitor;
DO $$ DECLARE c refcursor; BEGIN OPEN c FOR EXECUTE 'EXECUTE above (3)'; MOVE c;
    EXCEPTION WHEN insufficient_privilege OR undefined_table THEN RAISE NOTICE 'denied'; END $$;
RESET ROLE;
TABLE t ORDER BY a;
