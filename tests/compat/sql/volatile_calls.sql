-- Volatile functions are called as often as in PostgreSQL, and in the same order.
CREATE SEQUENCE s;
CREATE TABLE t AS SELECT * FROM (VALUES (2), (NULL), (1)) v (a);
SELECT nextval('s') + 1 FROM t ORDER BY nextval('s') + 1 DESC;
SELECT nextval('s'), nextval('s') FROM t ORDER BY nextval('s') DESC;
SELECT a, nextval('s') FROM t ORDER BY a, random() LIMIT 2;
SELECT a, nextval('s') FROM t ORDER BY (SELECT -a) LIMIT 1 FOR UPDATE;
SELECT a, count(*), nextval('s') FROM t GROUP BY a ORDER BY (SELECT a) OFFSET 1;
SELECT * FROM (VALUES (nextval('s')), (nextval('s')), (nextval('s'))) v LIMIT 1;
SELECT *, currval('s') FROM (VALUES (nextval('s')), (nextval('s') + (SELECT max(a) FROM t))) v;
CREATE TABLE chain (id serial PRIMARY KEY, previous bigint);
INSERT INTO chain VALUES (DEFAULT, 0), (DEFAULT, 0) RETURNING *, currval('chain_id_seq');
INSERT INTO chain (previous) VALUES (currval('chain_id_seq')), (currval('chain_id_seq')), (lastval()) RETURNING *;
INSERT INTO chain (previous) SELECT nextval('s')::int FROM t ORDER BY 1 DESC RETURNING *;
-- All items of an IN list are computed before the first comparison.
CREATE FUNCTION noted(n int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '%', n; RETURN n; END $$;
SELECT a IN (noted(2), noted(3)), a NOT IN (noted(1), noted(NULL)), noted(a) IN (noted(2), 7) FROM t;
SELECT a FROM t WHERE a IN (noted(2), noted(1));
SELECT a FROM t WHERE a NOT IN (noted(2), noted(3));
SELECT a FROM t WHERE a = noted(2) OR a = noted(1);
SELECT 1 IN (1, noted(2)), NULL IN (noted(3), noted(4)), a IN (noted(a), noted(5), noted(6)) FROM t;
-- The select list is computed once more when its sets end.
SELECT generate_series(1, a), noted(a), noted(generate_series(5, 6)) FROM t;
SELECT noted(a), generate_series(1, a) FROM t LIMIT 2;
SELECT generate_series(1, 2), noted(a) FROM t ORDER BY a;
SELECT generate_series(1, 2), noted(a) FROM t ORDER BY 1, a;
SELECT generate_series(1, 2), noted(a) FROM t ORDER BY 2, 1;
SELECT generate_series(1, 2), noted(a) FROM t ORDER BY a LIMIT 3 OFFSET 1;
SELECT DISTINCT ON (a) generate_series(1, 2), noted(a) FROM t ORDER BY a;
SELECT generate_series(1, 2) + noted(1), noted(2);
SELECT generate_series(1, generate_series(1, 2)), noted(2);
SELECT generate_series(1, 2), noted(count(*)::int) FROM t;
SELECT count(*) FROM (SELECT generate_series(1, 2), noted(a) FROM t) q;
SELECT * FROM (SELECT generate_series(1, 2), noted(a) n, a FROM t) q WHERE n = 1;
INSERT INTO chain (previous) SELECT generate_series(1, a) FROM t RETURNING *;
INSERT INTO chain (previous) VALUES (generate_series(1, 2)) RETURNING *;
INSERT INTO chain SELECT nextval('chain_id_seq'), generate_series(1, a) FROM t RETURNING *;
CREATE VIEW expanded AS SELECT generate_series(1, 2), noted(1);
TABLE expanded;
SELECT pg_get_viewdef('expanded');
-- Only the functions of ROWS FROM that refer to another table run for each of its rows.
SELECT * FROM t, ROWS FROM (generate_series(1, a), noted(7), generate_series(1, noted(2)));
SELECT (SELECT count(*) FROM ROWS FROM (noted(a), noted(7))) FROM t;
SELECT (SELECT n + a FROM noted(7) n) FROM t;
-- With FOR UPDATE, the select list is computed before the row is locked.
CREATE TABLE jobs (id int PRIMARY KEY, n int);
INSERT INTO jobs VALUES (1, 0), (2, 0), (3, 0);
CREATE FUNCTION take(int) RETURNS int LANGUAGE sql AS 'UPDATE jobs SET n = n + 1 WHERE id = $1 RETURNING n';
SELECT noted(id) FROM jobs ORDER BY id OFFSET 1 FOR UPDATE;
SELECT noted(id) FROM jobs ORDER BY id OFFSET 1 FETCH FIRST 1 ROW WITH TIES;
SELECT id, take(2) FROM jobs ORDER BY id FOR UPDATE;
SELECT id, take(id) FROM jobs ORDER BY id LIMIT 1 FOR UPDATE;
SELECT id, take(id) FROM (SELECT id FROM jobs ORDER BY id LIMIT 1 FOR UPDATE) q;
BEGIN;
DECLARE c CURSOR FOR SELECT id, take(nullif(id, 2)) FROM jobs ORDER BY id FOR UPDATE;
FETCH c;
SELECT * FROM jobs ORDER BY id;
-- connection two
SELECT noted(id) FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED;
-- connection one
COMMIT;
BEGIN;
DECLARE c CURSOR FOR SELECT noted(n) FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED;
-- connection two
UPDATE jobs SET n = 20 WHERE id = 2;
-- connection one
FETCH ALL c;
COMMIT;
-- An SQL function that returns a set
CREATE FUNCTION several() RETURNS SETOF int LANGUAGE sql AS 'SELECT noted(n) FROM generate_series(1, 3) n';
SELECT * FROM several() LIMIT 1;
SELECT several() LIMIT 1;
SELECT several(), noted(9);
-- WITH TIES above other steps than the sort
SELECT n / 100 FROM jobs ORDER BY 1 FETCH FIRST 1 ROW WITH TIES FOR UPDATE;
SELECT DISTINCT ON (id / 3, id) id / 3 FROM jobs ORDER BY id / 3 FETCH FIRST 1 ROW WITH TIES;
SELECT noted(id) FROM jobs ORDER BY id FETCH FIRST 1 ROW WITH TIES FOR UPDATE;
SELECT n / 100 FROM jobs ORDER BY (SELECT n / 100) FETCH FIRST 1 ROW WITH TIES FOR UPDATE;
SELECT generate_series(1, 2), noted(id) FROM jobs ORDER BY id FETCH FIRST 1 ROW WITH TIES;
SELECT generate_series(1, 2) FROM t ORDER BY noted(a);
SELECT DISTINCT generate_series(1, 2), noted(a) FROM t ORDER BY 1, 2;
-- Sets that are abandoned, fail or are read by a cursor
SELECT several(), several() + 1, generate_series(1, 4);
CREATE FUNCTION taken(first int) RETURNS TABLE (n int, zone text) STRICT SECURITY DEFINER SET timezone = 'Asia/Tokyo'
LANGUAGE sql AS $$ SELECT noted(0); SELECT take(id) + 0 / (3 - id), current_setting('timezone') FROM jobs WHERE id >= first ORDER BY id $$;
SELECT taken(NULL);
BEGIN;
SELECT taken(1), current_setting('timezone') LIMIT 2;
SAVEPOINT a;
SELECT taken(1);
ROLLBACK TO a;
SELECT 1 / ((taken(1)).n * 0);
ROLLBACK TO a;
DECLARE c CURSOR FOR SELECT taken(1), noted(5);
FETCH c;
SELECT *, current_setting('timezone'), (SELECT count(*) FROM pg_cursors WHERE name <> '') FROM jobs ORDER BY id;
FETCH c;
CLOSE c;
ALTER TABLE jobs ADD note text;
COMMIT;
DO $$ DECLARE n int; BEGIN FOR n IN SELECT several() LOOP RAISE NOTICE 'body'; COMMIT; END LOOP; END $$;
CREATE FUNCTION free_jobs() RETURNS SETOF int LANGUAGE sql AS 'SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED';
BEGIN;
SELECT free_jobs() LIMIT 1;
-- connection two
SELECT free_jobs();
-- connection one
COMMIT;
-- Cursors and loops over system catalogs and transition tables
BEGIN;
DECLARE c CURSOR FOR SELECT noted(attnum), attname, (SELECT relname FROM pg_class WHERE oid = attrelid)
FROM pg_attribute WHERE attrelid = 'jobs'::regclass AND attnum > 0 ORDER BY attnum;
ALTER TABLE jobs RENAME note TO remark;
FETCH c;
ALTER TABLE jobs RENAME TO tasks;
FETCH ALL c;
ROLLBACK;
CREATE FUNCTION first_only() RETURNS trigger LANGUAGE plpgsql AS $$ DECLARE r record; BEGIN
  FOR r IN SELECT nextval('s') FROM added LOOP EXIT; END LOOP;
  FOR r IN SELECT nextval('s') FROM pg_attribute WHERE attrelid = ANY (ARRAY[TG_RELID, 1259]) LOOP EXIT; END LOOP;
  RETURN NULL;
END $$;
CREATE TRIGGER first_only AFTER INSERT ON t REFERENCING NEW TABLE added EXECUTE FUNCTION first_only();
INSERT INTO t SELECT generate_series(1, 30);
SELECT currval('s');
