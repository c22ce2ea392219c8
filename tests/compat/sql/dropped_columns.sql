-- Dropping a middle column hides it everywhere and does not affect the other columns.
CREATE TABLE p(a int, b text, c int);
ALTER TABLE p DROP b;
SELECT * FROM jsonb_populate_record(null::p, '{"a":1,"c":2}');
SELECT jsonb_populate_record(null::p, '{"a":1,"c":2}');
SELECT (jsonb_populate_record(null::p, '{"a":1,"c":2}')).c;
SELECT * FROM jsonb_populate_recordset(null::p, '[{"a":1,"c":2},{"c":3}]');
SELECT jsonb_populate_record(row(7,8)::p, '{"a":1}');
SELECT * FROM json_populate_record(row(7,8)::p, '{"c":1}');
INSERT INTO p SELECT * FROM jsonb_populate_record(null::p, '{"a":1,"c":2}') RETURNING *;
SELECT row_to_json(p), p, to_jsonb(p) FROM p;
SELECT p::text, (p).c FROM p;
SELECT * FROM p WHERE p = row(1,2)::p;
CREATE TABLE l(LIKE p INCLUDING ALL);
INSERT INTO l VALUES (5, 6);
SELECT * FROM l;
INSERT INTO p VALUES (8, 9) RETURNING *, p;
INSERT INTO p DEFAULT VALUES RETURNING *;
UPDATE p SET (a, c) = (SELECT 3, 4) WHERE a = 1 RETURNING *;
CREATE TABLE ctas AS SELECT * FROM p;
SELECT * FROM ctas ORDER BY a;
COPY (SELECT * FROM p ORDER BY a) TO STDOUT;
COPY p FROM STDIN;
10	11
\.
COPY p (c) FROM STDIN;
12
\.
SELECT * FROM p ORDER BY a, c;
SELECT column_name, ordinal_position FROM information_schema.columns WHERE table_name = 'p' and table_schema = current_schema() ORDER BY 2;
ALTER TABLE p ADD b text DEFAULT 'again';
SELECT * FROM p ORDER BY a, c;
SELECT p FROM p ORDER BY a, c;
SELECT * FROM jsonb_populate_record(null::p, '{"a":1,"b":"x","c":2}');
ALTER TABLE p ADD PRIMARY KEY (c);
CREATE UNIQUE INDEX ON p (b, a);
DELETE FROM p WHERE c is null;
CREATE TABLE child(x int REFERENCES p ON DELETE CASCADE, y int);
ALTER TABLE child DROP y;
ALTER TABLE child ADD z p;
INSERT INTO child VALUES (2, null), (9, row(1, 2, 'c')::p);
SELECT * FROM child ORDER BY x;
SELECT (z).b, z FROM child ORDER BY x;
INSERT INTO p (a, c) VALUES (5, 9) ON CONFLICT (c) DO UPDATE SET a = excluded.a, b = excluded.b || p.b RETURNING *;
DELETE FROM p WHERE c = 9 RETURNING p.*, p;
SELECT * FROM child;
SELECT (p).* FROM p ORDER BY c;
SELECT array_agg(p ORDER BY c)::text FROM p;
SELECT row(p.*) = p FROM p ORDER BY c;
