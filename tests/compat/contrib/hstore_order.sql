-- The order of hstore, which is not that of its index keys.
SET search_path = hstore_order, public;
CREATE TABLE pairs (h hstore PRIMARY KEY, hs hstore[] GENERATED ALWAYS AS (ARRAY[h]) STORED UNIQUE);
INSERT INTO pairs VALUES (''), ('b=>1'), ('a=>z'), ('ab=>1'), ('a=>b1'), ('a=>NULL'), ('a=>""'), ('a=>"",b=>1'), ('é=>1');
SELECT x.h, y.h, hstore_cmp(x.h, y.h), x.h #<# y.h, x.h #>=# y.h, greatest(x.h, y.h) FROM pairs x, pairs y ORDER BY 1, 2;
SELECT h FROM pairs ORDER BY ROW(h);
INSERT INTO pairs SELECT hstore('c', g::text) FROM generate_series(1, 2000) g;
ANALYZE pairs;
SELECT h FROM pairs ORDER BY h LIMIT 5;
SELECT h FROM pairs ORDER BY h USING #># LIMIT 2;
SELECT h FROM pairs WHERE h IN ('', 'a=>z', 'ab=>1') ORDER BY h;
SELECT h, count(*) FROM pairs GROUP BY h ORDER BY h LIMIT 5;
SELECT h FROM pairs WHERE hs BETWEEN '{""}' AND '{a=>z}' ORDER BY hs;
SELECT min(hs), max(hs) FROM pairs;
CREATE TABLE listed (hs hstore[]) PARTITION BY LIST (hs);
CREATE TABLE listed_empty PARTITION OF listed FOR VALUES IN ('{""}');
INSERT INTO listed VALUES ('{""}');
SELECT hs FROM listed WHERE hs < '{a=>z}';
-- diverges: the bounds would have another order
CREATE TABLE ranged (h hstore) PARTITION BY RANGE (h);
