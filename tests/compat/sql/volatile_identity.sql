-- Volatile calls that are written alike have separate values, except where PostgreSQL shares one.
CREATE SEQUENCE s;
CREATE TABLE t (a int PRIMARY KEY, b int);
INSERT INTO t VALUES (1, 30), (2, 10), (3, 20);
CREATE FUNCTION tick(step int) RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN RETURN nextval('s') * step; END $$;
CREATE FUNCTION ticks(n int) RETURNS SETOF bigint LANGUAGE plpgsql AS $$ BEGIN
  FOR i IN 1..n LOOP RETURN NEXT nextval('s'); END LOOP;
END $$;
CREATE FUNCTION pairs(n int, OUT x bigint, OUT y bigint) RETURNS SETOF record LANGUAGE plpgsql AS $$ BEGIN
  FOR i IN 1..n LOOP x := nextval('s'); y := -x; RETURN NEXT; END LOOP;
END $$;
-- Aggregates
SELECT array_agg(gen_random_uuid()) = array_agg(gen_random_uuid()) AS same FROM generate_series(1, 3);
SELECT a = b AS same FROM (SELECT string_agg(chr(97 + (random() * 25)::int), '') a, string_agg(chr(97 + (random() * 25)::int), '') b FROM generate_series(1, 20)) q;
SELECT sum(tick(1)) x, sum(tick(1)) y FROM t;
SELECT sum(tick(1)) x, avg(tick(1)) y, count(tick(1)) z, max(tick(1)) m, max(tick(1)) n FROM t;
SELECT count(*) FILTER (WHERE tick(1) % 2 = 0) + count(*) FILTER (WHERE tick(1) % 2 = 0) n FROM t;
SELECT sum(tick(1)) x FROM t HAVING sum(tick(1)) > 0;
SELECT a, sum(tick(-1)) x FROM t GROUP BY a ORDER BY sum(tick(-1));
SELECT a, sum(tick(-1)) + 1 x, sum(tick(-1)) y FROM t GROUP BY a ORDER BY sum(tick(-1));
SELECT a, sum(tick(-1)) x FROM t GROUP BY a ORDER BY sum(tick(-1)) + 1;
SELECT DISTINCT sum(tick(-1)) x FROM t GROUP BY a ORDER BY sum(tick(-1));
SELECT DISTINCT ON (sum(tick(-1))) a FROM t GROUP BY a ORDER BY sum(tick(-1));
SELECT array_agg(tick(-1) ORDER BY tick(-1)) x, array_agg(tick(-1) ORDER BY tick(-1)) y FROM t;
SELECT array_agg(DISTINCT tick(-1) ORDER BY tick(-1)) x FROM t;
SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY tick(1)) x, percentile_disc(0.5) WITHIN GROUP (ORDER BY tick(1)) y FROM t;
SELECT (SELECT sum(tick(t.a))) x, (SELECT sum(tick(t.a))) y FROM t;
SELECT x FROM (SELECT sum(tick(1)) x, sum(tick(1)) y FROM t) q;
-- Windows
SELECT x = y AS same FROM (SELECT sum(random()) OVER () x, sum(random()) OVER () y FROM t) q;
SELECT bool_or(x = y) AS same FROM (SELECT first_value(tick(1)) OVER w x, first_value(tick(1)) OVER w y FROM t WINDOW w AS (ORDER BY a)) q;
SELECT a, tick(-1) r, row_number() OVER (ORDER BY tick(-1)) k FROM t ORDER BY a;
SELECT a, tick(-1) r, rank() OVER w k FROM t WINDOW w AS (ORDER BY tick(-1)) ORDER BY r;
SELECT a, rank() OVER (ORDER BY tick(-1)) j, count(*) OVER (PARTITION BY tick(-1)) k FROM t ORDER BY tick(-1);
SELECT a, sum(tick(-1)) r, rank() OVER (ORDER BY sum(tick(-1))) k FROM t GROUP BY a ORDER BY a;
SELECT a, sum(tick(-1)) r, rank() OVER w k FROM t GROUP BY a WINDOW w AS (ORDER BY sum(tick(-1))) ORDER BY a;
SELECT a, rank() OVER (ORDER BY sum(tick(-1))) j, row_number() OVER (ORDER BY sum(tick(-1))) k FROM t GROUP BY a ORDER BY a;
SELECT count(tick(1)) OVER () n FROM t ORDER BY count(tick(1)) OVER ();
-- Set-returning functions
SELECT ticks(2) x, ticks(2) y;
SELECT a = b AS same FROM (SELECT ticks(1) a, ticks(1) b) q;
SELECT ticks(2) + 1 x, ticks(2) + 2 y;
SELECT (pairs(2)).*;
SELECT (pairs(2)).x, (pairs(2)).y;
SELECT unnest(ARRAY[tick(1)]) x, unnest(ARRAY[tick(1)]) y;
SELECT ticks(2) x FROM t ORDER BY ticks(2) DESC;
SELECT ticks(2) x, ticks(2) y ORDER BY y DESC, x;
SELECT * FROM ROWS FROM (ticks(2), ticks(2)) q (x, y);
SELECT ticks(1) x, ticks(1) y FROM t GROUP BY a / 5;
CREATE TABLE made (x bigint, y bigint);
INSERT INTO made VALUES (ticks(2), ticks(2)) RETURNING *;
INSERT INTO made SELECT ticks(2), ticks(2) RETURNING *;
DROP TABLE made;
-- Keys
SELECT a = b AS same FROM (SELECT gen_random_uuid() a, gen_random_uuid() b FROM generate_series(1, 2) ORDER BY a, b) q;
SELECT tick(-1) x, tick(-1) y FROM t ORDER BY x, y;
SELECT tick(-1) x, tick(-1) y FROM t ORDER BY 2, 1 LIMIT 2;
SELECT tick(-1) x, tick(-1) y FROM t GROUP BY x, y ORDER BY y;
SELECT tick(-1) x, tick(-1) y FROM t GROUP BY ROLLUP (1, 2) ORDER BY 1, 2;
SELECT tick(-1) x, count(*) FROM t GROUP BY tick(-1) ORDER BY tick(-1);
SELECT tick(a) x, tick(a) y, count(*) FROM t GROUP BY y ORDER BY x;
SELECT (SELECT tick(a)) x, (SELECT tick(a)) y FROM t GROUP BY 1, 2 ORDER BY 1;
SELECT DISTINCT tick(-1) x, tick(-1) y FROM t ORDER BY y, x;
SELECT DISTINCT ON (x, y) tick(-1) x, tick(-1) y FROM t ORDER BY x, y;
SELECT DISTINCT ON (tick(-1)) a, tick(-1) x FROM t ORDER BY tick(-1);
SELECT a FROM t ORDER BY tick(-1), tick(-1);
SELECT a, tick(-1) x FROM t ORDER BY tick(-1);
SELECT tick(-1) x, tick(-1) y, generate_series(1, 1) z FROM t ORDER BY x, y;
SELECT currval('s');
-- A routine computes more rows than it keeps, or fewer than its query's LIMIT.
CREATE TABLE q (id int PRIMARY KEY, done bool DEFAULT false);
INSERT INTO q SELECT generate_series(1, 10);
CREATE FUNCTION work(i int) RETURNS int LANGUAGE sql AS 'UPDATE q SET done = true WHERE id = i RETURNING id';
DO $$ DECLARE x int; n int; BEGIN
  EXECUTE 'SELECT work(id) FROM q' INTO x;
  GET DIAGNOSTICS n = ROW_COUNT;
  RAISE NOTICE '% %', n, (SELECT count(*) FROM q WHERE done);
  UPDATE q SET done = false;
  SELECT work(id) INTO x FROM q LIMIT 5;
  GET DIAGNOSTICS n = ROW_COUNT;
  RAISE NOTICE '% %', n, (SELECT count(*) FROM q WHERE done);
  SELECT work(id) INTO x FROM q LIMIT -n;
END $$;
SELECT work(id) FROM q ORDER BY id LIMIT 5;
SELECT work(id) FROM q ORDER BY id LIMIT (SELECT 4) OFFSET 2;
SELECT work(id) FROM q ORDER BY id LIMIT NULL;
SELECT work(id) FROM q ORDER BY id LIMIT 0;
SELECT id / 20 AS n, tick(0) FROM q ORDER BY 1 FETCH FIRST 1 ROW WITH TIES;
SELECT id, tick(1) FROM q ORDER BY id LIMIT 3 FOR UPDATE;
(SELECT tick(1) FROM q LIMIT 3) UNION ALL (SELECT tick(2) FROM q LIMIT 3) LIMIT 5;
WITH changed AS (UPDATE q SET done = NOT done RETURNING id) SELECT tick(1) FROM changed LIMIT 4;
WITH changed AS (UPDATE q SET done = NOT done RETURNING id) SELECT tick(1) FROM changed;
VALUES (tick(1)), (tick(2)), (tick(3)) LIMIT 2;
UPDATE t SET b = 0 RETURNING tick(1);
