-- Anonymous records keep the collations of their fields.
CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE TABLE t (c text COLLATE "C", n text COLLATE caseless, d text);
INSERT INTO t VALUES ('a', 'x', 'a'), ('B', 'X', 'B');
SELECT ROW(c) FROM t UNION SELECT ROW(c) FROM t ORDER BY 1;
SELECT ROW(c) FROM t UNION ALL SELECT NULL ORDER BY 1;
SELECT count(*) FROM (SELECT ROW(n) FROM t UNION SELECT ROW(n) FROM t) s;
SELECT ROW(n) FROM t EXCEPT SELECT ROW(n) FROM t WHERE c = 'a';
SELECT ROW(c) FROM t UNION ALL SELECT ROW(d) FROM t ORDER BY 1;
SELECT count(r) FROM (SELECT ROW(c) FROM t UNION ALL SELECT ROW(d) FROM t) s (r);
VALUES (ROW('a'::text COLLATE "C")), (ROW('B'::text COLLATE "C")) ORDER BY 1;
SELECT c FROM t ORDER BY ARRAY[ROW(c)];
SELECT c FROM t ORDER BY (ARRAY[ROW(c)] || ROW(c))[2];
SELECT c FROM t ORDER BY coalesce(NULL, ROW(c));
SELECT c FROM t ORDER BY CASE WHEN d <> '' THEN ROW(c) END;
SELECT c FROM t ORDER BY ARRAY(SELECT ROW(c));
SELECT c FROM t GROUP BY c ORDER BY array_agg(ROW(c));
SELECT c FROM t ORDER BY first_value(ROW(c)) OVER (PARTITION BY c);
SELECT unnest(ARRAY[ROW(c)]) FROM t ORDER BY 1;
SELECT r FROM (SELECT ROW(ROW(c)) FROM t) s (r) ORDER BY r;
SELECT s FROM (SELECT 1) o LEFT JOIN (SELECT c FROM t) s ON true ORDER BY s;
SELECT count(DISTINCT ARRAY[ROW(n)]), max(ARRAY[ROW(c)]) FROM t;
WITH RECURSIVE w (k, path) AS (SELECT 1, ARRAY[ROW(c)] FROM t UNION ALL SELECT 2, path || ROW(c) FROM w, t WHERE k = 1)
    SELECT path FROM w ORDER BY path;
CREATE FUNCTION same(r record) RETURNS record LANGUAGE plpgsql AS 'BEGIN RETURN r; END';
SELECT c FROM t ORDER BY same(ROW(c));
SELECT c FROM t ORDER BY same(ROW(d, c));
SELECT c FROM t ORDER BY same(ROW(ROW(c)));
SELECT c FROM (SELECT c, ROW(ROW(c)) r FROM t) s ORDER BY (r).f1;
CREATE TYPE plain AS (p text);
CREATE TYPE bytewise AS (b text COLLATE "C");
SELECT c FROM t ORDER BY same(ROW(ROW(c)::plain));
CREATE TABLE kept AS SELECT ROW(c)::bytewise b FROM t;
-- diverges: a value of a named type does not carry its collations, so even a single one is refused
SELECT same(ROW(b)) <= same(ROW(b)) FROM kept;
-- diverges: the same for a table's row
SELECT same(ROW(t)) <= same(ROW(t)) FROM t;
