-- Rows that are computed before they are requested must have no effects, and their errors must not be lost.
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES parent);
INSERT INTO parent VALUES (1), (2);
INSERT INTO child VALUES (1, 1);

-- A data-modifying WITH query that fails while another one runs ahead
WITH m AS (DELETE FROM parent WHERE id = 1 RETURNING 1 / (id - 1) AS x),
  c AS MATERIALIZED (SELECT CASE WHEN g = 2 THEN (SELECT sum(x) FROM m) END AS y FROM generate_series(1, 3) g)
  SELECT (SELECT y FROM c LIMIT 1);
WITH m AS (INSERT INTO parent SELECT g FROM generate_series(5, 1, -1) g RETURNING id AS x),
  c AS MATERIALIZED (SELECT CASE WHEN g = 2 THEN (SELECT sum(x) FROM m) END AS y FROM generate_series(1, 3) g)
  SELECT (SELECT y FROM c LIMIT 1);
SELECT * FROM parent ORDER BY id;

-- A WITH query that has failed in a row that was never requested is not empty when it is read again.
CREATE VIEW allowed WITH (security_barrier) AS
  WITH denied AS MATERIALIZED (SELECT id FROM child WHERE 1 / (parent - 1) = 0)
  SELECT * FROM parent WHERE id NOT IN (SELECT id FROM denied);
SELECT k, (WITH c AS MATERIALIZED (SELECT CASE WHEN g = k THEN (SELECT count(*) FROM allowed) END AS y
  FROM generate_series(1, 2) g) SELECT (SELECT y FROM c LIMIT 1)) FROM (VALUES (2), (1)) v (k);
WITH bad AS MATERIALIZED (SELECT 1 / (3 - g) AS x FROM generate_series(1, 5) g),
  c AS MATERIALIZED (SELECT CASE WHEN g = 2 THEN (SELECT sum(x) FROM bad) END AS y FROM generate_series(1, 3) g)
  SELECT (SELECT y FROM c LIMIT 1), (SELECT count(*) FROM bad);
WITH bad AS MATERIALIZED (SELECT 1 / (3 - g) AS x FROM generate_series(1, 5) g),
  c AS MATERIALIZED (SELECT CASE WHEN g = 2 THEN (SELECT sum(x) FROM bad) END AS y FROM generate_series(1, 3) g)
  SELECT (SELECT y FROM c LIMIT 1), (SELECT x FROM bad LIMIT 1);

-- A volatile WITH query that only an unrequested row would read
CREATE SEQUENCE calls;
WITH RECURSIVE v AS MATERIALIZED (SELECT nextval('calls')::int AS x),
  r (n) AS (SELECT 1 UNION ALL SELECT n + CASE WHEN n = 1000 THEN (SELECT x FROM v) ELSE 1 END FROM r)
  SELECT max(n) FROM (SELECT * FROM r LIMIT 1000) q;
WITH v AS MATERIALIZED (SELECT nextval('calls') AS x), w AS MATERIALIZED (SELECT x FROM v),
  c AS MATERIALIZED (SELECT CASE WHEN g = 2 THEN (SELECT x FROM w) END AS y FROM generate_series(1, 3) g)
  SELECT (SELECT y FROM c LIMIT 1);
SELECT is_called FROM calls;

-- Other classes of errors in rows that are never requested
WITH RECURSIVE r (n) AS (SELECT 1 UNION ALL
  SELECT n + CASE WHEN n = 1000 THEN length(current_setting('no.such' || n)) ELSE 1 END FROM r)
  SELECT max(n) FROM (SELECT * FROM r LIMIT 1000) q;
WITH RECURSIVE r (n) AS (SELECT 1 UNION ALL
  SELECT n + CASE WHEN n = 1000 THEN length(repeat('x', n * 2000000)) ELSE 1 END FROM r)
  SELECT max(n) FROM (SELECT * FROM r LIMIT 1000) q;
