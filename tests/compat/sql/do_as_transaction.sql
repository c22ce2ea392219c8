-- A DO outside a transaction block is a multi-statement transaction: each statement sees the effects of earlier ones.
CREATE TABLE big (i int, j int, k int);
INSERT INTO big SELECT g, g, g FROM generate_series(1, 3000) g;
CREATE TABLE log (n bigint);
DO $$ BEGIN
  CREATE UNIQUE INDEX big_i ON big (i);
  INSERT INTO log SELECT count(*) FROM big WHERE i = 5;
  DELETE FROM big WHERE i = 6;
  UPDATE big SET i = -7 WHERE i = 7;
END $$;
SELECT (SELECT n FROM log), (SELECT count(*) FROM big WHERE i = 6), (SELECT count(*) FROM big WHERE i = -7), count(*) FROM big;
DO $$ BEGIN CREATE UNIQUE INDEX big_j ON big (j); INSERT INTO big VALUES (0, 5, 0); END $$;
DO $$ BEGIN ALTER TABLE big ADD PRIMARY KEY (k); INSERT INTO big VALUES (0, 0, 5); END $$;
DO $$ BEGIN ALTER TABLE big ADD UNIQUE (j); CREATE TABLE below (j int REFERENCES big (j)); INSERT INTO below VALUES (5); END $$;
DO $$ BEGIN CREATE INDEX big_k ON big (k); RAISE 'undone'; EXCEPTION WHEN OTHERS THEN DELETE FROM big WHERE k = 9; END $$;
DO $$ BEGIN ALTER TABLE big ADD PRIMARY KEY (k); CLUSTER big USING big_pkey; INSERT INTO log SELECT count(*) FROM big; END $$;
SELECT n FROM log ORDER BY n;
-- Statements that require a transaction block succeed, and statements that cannot run in one fail.
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE child (id int REFERENCES parent DEFERRABLE);
DO $$ BEGIN LOCK log; LOCK parent IN ROW EXCLUSIVE MODE; INSERT INTO log VALUES (0); END $$;
DO $$ BEGIN SET LOCAL application_name = 'inside'; RAISE NOTICE '%', current_setting('application_name'); END $$;
DO $$ BEGIN SET CONSTRAINTS ALL DEFERRED; INSERT INTO child VALUES (1); INSERT INTO parent VALUES (1); END $$;
INSERT INTO child VALUES (2);
DO $$ BEGIN SET CONSTRAINTS ALL DEFERRED; INSERT INTO child VALUES (3); SET CONSTRAINTS ALL IMMEDIATE; END $$;
BEGIN;
INSERT INTO child VALUES (4);
ROLLBACK;
DO $$ BEGIN CREATE DATABASE never; END $$;
DO $$ BEGIN CREATE INDEX CONCURRENTLY ON log (n); END $$;
DO $$ BEGIN SET TRANSACTION READ ONLY; INSERT INTO log VALUES (1); END $$;
DO $$ BEGIN SET TRANSACTION READ ONLY; END $$;
INSERT INTO log VALUES (2);
LOCK log;
SELECT * FROM child;
BEGIN;
DO $$ BEGIN SET TRANSACTION READ ONLY; END $$;
INSERT INTO log VALUES (3);
ROLLBACK;
