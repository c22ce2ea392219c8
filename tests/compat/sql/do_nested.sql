-- A DO inside a DO: visibility of writes, exception handlers at each level, and settings.
CREATE TABLE t (id int PRIMARY KEY, n int);
DO $a$ BEGIN INSERT INTO t VALUES (1, 0); DO $b$ BEGIN UPDATE t SET n = n + 1; DO 'BEGIN UPDATE t SET n = n * 10; END'; END $b$; UPDATE t SET n = n + 5; END $a$;
SELECT * FROM t ORDER BY id;
DO $a$ BEGIN INSERT INTO t VALUES (2, 0); DO $b$ BEGIN INSERT INTO t VALUES (3, 0); INSERT INTO t VALUES (1, 0); END $b$; END $a$;
SELECT * FROM t ORDER BY id;
DO $a$ BEGIN INSERT INTO t VALUES (2, 0); BEGIN DO $b$ BEGIN INSERT INTO t VALUES (3, 0); RAISE 'inner'; END $b$; EXCEPTION WHEN raise_exception THEN INSERT INTO t VALUES (4, 0); END; END $a$;
SELECT * FROM t ORDER BY id;
DO $a$ BEGIN DO $b$ BEGIN INSERT INTO t VALUES (5, 0); INSERT INTO t VALUES (1, 0); EXCEPTION WHEN unique_violation THEN INSERT INTO t VALUES (6, 0); END $b$; INSERT INTO t VALUES (7, 0); END $a$;
SELECT * FROM t ORDER BY id;
DO $a$ BEGIN EXECUTE 'DO $b$ BEGIN SET my.level = ''inner''; CREATE TABLE u (a int); END $b$'; INSERT INTO u VALUES (length(current_setting('my.level'))); END $a$;
SELECT * FROM u;
DO $a$ BEGIN DO $b$ BEGIN SET my.level = 'undone'; DROP TABLE u; END $b$; RAISE 'outer'; EXCEPTION WHEN OTHERS THEN NULL; END $a$;
SELECT a, current_setting('my.level') FROM u;
BEGIN;
SAVEPOINT s;
DO $a$ BEGIN DO $b$ BEGIN DELETE FROM t; LOCK TABLE u; END $b$; END $a$;
SELECT count(*) FROM t;
ROLLBACK TO s;
DO $a$ BEGIN DO $b$ BEGIN DELETE FROM t WHERE id = 1; PERFORM 1 / 0; END $b$; END $a$;
ROLLBACK TO s;
SELECT count(*) FROM t;
COMMIT;
DO $a$ BEGIN CREATE INDEX CONCURRENTLY ON t (n); END $a$;
-- Unbounded recursion ends with 54001, and the session continues.
CREATE TABLE program (body text);
INSERT INTO program VALUES ('DO $b$ BEGIN EXECUTE (SELECT body FROM program); END $b$');
DO $a$ BEGIN EXECUTE (SELECT body FROM program); EXCEPTION WHEN statement_too_complex THEN RAISE NOTICE 'too deep'; END $a$;
SELECT count(*) FROM t;
