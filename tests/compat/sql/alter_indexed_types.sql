-- ALTER COLUMN … TYPE checks the new type against the access method and operator class of each index on the column.
CREATE TABLE t (id int PRIMARY KEY, doc jsonb, path jsonb, list int[], h int);
INSERT INTO t VALUES (1, '{"a": 1}', '{"b": 2}', '{1,2}', 5);
CREATE INDEX ON t USING gin (doc);
CREATE INDEX ON t USING gin (path jsonb_path_ops);
CREATE INDEX ON t USING gin (list);
CREATE INDEX ON t USING hash (h);
ALTER TABLE t ALTER doc TYPE text;
ALTER TABLE t ALTER path TYPE text;
ALTER TABLE t ALTER path TYPE int[] USING '{1}';
ALTER TABLE t ALTER h TYPE bit(8) USING h::bit(8);
ALTER TABLE t ALTER list TYPE bigint[];
ALTER TABLE t ALTER doc TYPE text[] USING ARRAY[doc ->> 'a'];
ALTER TABLE t ALTER h TYPE text;
SELECT id FROM t WHERE list @> '{2}' AND doc @> '{1}' AND h = '5';
CREATE TABLE p (name text, code text);
CREATE INDEX ON p (name text_pattern_ops);
ALTER TABLE p ALTER name TYPE varchar(20);
ALTER TABLE p ALTER name TYPE int USING 1;

-- Index expressions and predicates are bound again for the new type.
CREATE TABLE e (a int, b int, c text);
INSERT INTO e VALUES (1, 1, 'x'), (2, 2, 'y');
CREATE UNIQUE INDEX e_sum ON e ((a + 1));
CREATE INDEX e_some ON e (a) WHERE b > 1;
CREATE INDEX e_lower ON e (lower(c));
ALTER TABLE e ALTER a TYPE numeric, ALTER b TYPE numeric;
INSERT INTO e VALUES (1.25, 1.5, 'z'), (1e20, 3, 'w');
INSERT INTO e VALUES (1.250, 1, 'z') ON CONFLICT DO NOTHING;
SELECT a FROM e WHERE a + 1 = 2.25;
SELECT indexdef FROM pg_indexes WHERE tablename = 'e' AND schemaname = current_schema ORDER BY indexname;
SELECT atttypid::regtype FROM pg_attribute WHERE attrelid = 'e_sum'::regclass;
ALTER TABLE e ALTER c TYPE int USING 1;
ALTER TABLE e ALTER b TYPE text;
CREATE TABLE d (at timestamp);
CREATE INDEX ON d ((at::date));
ALTER TABLE d ALTER at TYPE timestamptz;
