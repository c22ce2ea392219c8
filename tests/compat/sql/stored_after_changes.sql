-- Stored definitions keep their meaning when columns are added, dropped or renamed.
-- An inner FROM item hides the name of an outer one.
CREATE TABLE doc (own text);
CREATE TABLE acl (who text);
INSERT INTO doc VALUES ('ann'), ('bob');
INSERT INTO acl VALUES ('ann');
CREATE ROLE stored_changes_reader;
DO $$ BEGIN EXECUTE format('GRANT USAGE ON SCHEMA %I TO PUBLIC', current_schema); END $$;
GRANT SELECT ON doc, acl TO PUBLIC;
ALTER TABLE doc ENABLE ROW LEVEL SECURITY;
CREATE POLICY p1 ON doc USING (EXISTS (SELECT FROM acl doc WHERE who = own));
CREATE POLICY p2 ON doc USING (doc.own > '' AND EXISTS (SELECT doc FROM (SELECT 'ann' AS who) doc WHERE who = own));
CREATE POLICY p3 ON doc USING (EXISTS (SELECT FROM (acl CROSS JOIN (SELECT) s) doc WHERE who = own AND own > ''));
CREATE POLICY p4 ON doc USING (ROW(doc.*)::text LIKE '%,%');
CREATE VIEW h1 AS SELECT own FROM doc WHERE EXISTS (SELECT FROM acl doc WHERE who = own);
CREATE VIEW h2 AS SELECT own FROM (doc CROSS JOIN (SELECT) s) j WHERE EXISTS (SELECT FROM acl j WHERE who = own);
CREATE VIEW h3 AS SELECT own, x FROM doc, (doc d CROSS JOIN acl) j (who, own2), (SELECT 1 AS x) WHERE who = own;
CREATE VIEW h4 AS SELECT (SELECT x FROM (doc CROSS JOIN acl) j, (SELECT own AS x) s LIMIT 1) FROM doc;
CREATE FUNCTION h5() RETURNS SETOF text BEGIN ATOMIC UPDATE doc SET own = own WHERE EXISTS (SELECT FROM acl doc WHERE who = own) RETURNING own; END;
CREATE FUNCTION h6() RETURNS SETOF text BEGIN ATOMIC UPDATE doc SET own = who FROM (SELECT 'ann' AS who) WHERE own = who RETURNING own; END;
CREATE VIEW h7 AS SELECT j.own FROM (doc CROSS JOIN acl) j (own, x);
CREATE SCHEMA stored_changes_other;
CREATE TABLE stored_changes_other.doc AS TABLE acl;
CREATE POLICY p5 ON doc USING (EXISTS (SELECT FROM stored_changes_other.doc WHERE who = own));
GRANT SELECT ON stored_changes_other.doc TO PUBLIC;
CREATE VIEW siblings AS SELECT * FROM doc, stored_changes_other.doc WHERE own <> stored_changes_other.doc.who;
ALTER TABLE doc RENAME own TO who;
ALTER TABLE stored_changes_other.doc ADD own text;
TABLE siblings;
ALTER TABLE doc ADD x int;
SET ROLE stored_changes_reader;
TABLE doc;
RESET ROLE;
SELECT * FROM h1, h2, h5(), h6();
SELECT * FROM h3, h4, h7 ORDER BY 1, 2, 3, 4;
ALTER TABLE doc RENAME TO paper;
SET ROLE stored_changes_reader;
TABLE paper;
RESET ROLE;
SELECT * FROM h1, h2, h5(), h6();
DROP VIEW siblings;
DROP POLICY p5 ON paper;
DROP SCHEMA stored_changes_other CASCADE;
DROP ROLE stored_changes_reader;

-- Stars and anonymous whole rows.
CREATE TABLE a (id int, n int);
CREATE TABLE b (id int, w text);
INSERT INTO a VALUES (1, 2);
INSERT INTO b VALUES (1, 'w');
CREATE FUNCTION fa() RETURNS SETOF a LANGUAGE sql AS 'TABLE a';
CREATE FUNCTION fb() RETURNS SETOF b LANGUAGE sql AS 'TABLE b';
CREATE FUNCTION r1() RETURNS json BEGIN ATOMIC WITH u AS (UPDATE a SET n = n RETURNING *) SELECT to_json(u) FROM u; END;
CREATE FUNCTION r2() RETURNS json BEGIN ATOMIC WITH u AS (UPDATE a SET n = n FROM b RETURNING *) SELECT to_json(u) FROM u; END;
CREATE FUNCTION r3() RETURNS json BEGIN ATOMIC WITH u AS (INSERT INTO a VALUES (5, 6) RETURNING *) SELECT to_json(u) FROM u; END;
CREATE FUNCTION r4() RETURNS json BEGIN ATOMIC WITH u AS (DELETE FROM a USING b JOIN b c USING (w) WHERE n = 6 RETURNING *) SELECT to_json(u) FROM u; END;
CREATE VIEW s1 AS SELECT z FROM (SELECT j.* FROM (a JOIN b ON a.id = b.id) j) q (x, y, z);
CREATE VIEW s2 AS SELECT q.* FROM a, LATERAL (VALUES (a.*, 'pub')) q;
CREATE VIEW s3 AS SELECT to_json(j) FROM (a JOIN b USING (id)) j;
CREATE VIEW s4 AS SELECT to_json(x) FROM fa() WITH ORDINALITY x;
CREATE VIEW s5 (p, q, r, s) AS SELECT j.* FROM (a JOIN b ON a.id = b.id) j;
CREATE VIEW s6 (p, q, r, s) AS SELECT * FROM ROWS FROM (fa(), fb()) x;
CREATE VIEW s7 (p, q, r, s) AS SELECT * FROM (a CROSS JOIN b) w;
CREATE VIEW s8 AS SELECT j.to_json FROM (a JOIN b USING (id)) j;
CREATE VIEW s9 AS SELECT to_json(a) AS t, to_json(x) AS f FROM a, fa() x;
ALTER TABLE a ADD CHECK (length(ROW(a.*)::text) = 5);
ALTER TABLE a ADD secret int DEFAULT 42;
SELECT * FROM s1, s2, s3, s4, s5, s6, s7, s8, s9;
SELECT r1(), r2(), r3(), r4();
ALTER TABLE a RENAME n TO w;
SELECT * FROM s1, s2, s3, s4, s5, s6, s7, s8, s9;
SELECT r1(), r2(), r3(), r4();

-- Implicit casts reject long values.
CREATE DOMAIN code AS varchar(3);
CREATE DOMAIN codes AS varchar(3)[];
CREATE DOMAIN bits AS bit(3);
CREATE TYPE coded AS (c varchar(3));
CREATE FUNCTION ok_array(code[]) RETURNS bool RETURN $1 IS NOT NULL;
CREATE FUNCTION ok_codes(codes) RETURNS bool RETURN $1 IS NOT NULL;
CREATE FUNCTION ok_bits(bits) RETURNS bool RETURN $1 IS NOT NULL;
CREATE FUNCTION ok_row(coded) RETURNS bool RETURN $1 IS NOT NULL;
CREATE FUNCTION ok(code) RETURNS bool RETURN $1 IS NOT NULL;
CREATE FUNCTION same(bpchar, bit) RETURNS text RETURN $1 || $2::text;
CREATE TABLE checked (s text CHECK (ok(s)), z varbit CHECK (ok_bits(z)), l text[] CHECK (ok_array(l)));
INSERT INTO checked VALUES ('abcdef', '101', '{a}');
INSERT INTO checked VALUES ('abc', '1011', '{a}');
INSERT INTO checked VALUES ('abc', '101', '{abcdef}');
CREATE TABLE long AS SELECT 'abcdef' AS s, '1011'::varbit AS z, '{1,2,3}'::int[] AS l;
CREATE VIEW c1 AS SELECT ok(s) FROM long;
CREATE VIEW c2 AS SELECT ok_array(ARRAY[s]) FROM long;
CREATE VIEW c3 AS SELECT ok_codes(ARRAY[s]) FROM long;
CREATE VIEW c4 AS SELECT ok_bits(z) FROM long;
CREATE VIEW c5 AS SELECT ok_row(ROW(s)) FROM long;
CREATE VIEW c6 AS SELECT same(s, z), ok(s::code), (l[2:3])[1] FROM long;
TABLE c1;
TABLE c2;
TABLE c3;
TABLE c4;
TABLE c5;
TABLE c6;

-- Row values.
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE TABLE sh (a text, b text, m mood);
CREATE TYPE pair AS (a text, b text);
CREATE FUNCTION second_of(p pair DEFAULT ROW('x', 'y')) RETURNS text RETURN p.b;
CREATE TABLE pairs (p pair DEFAULT ROW('x', 'y'));
CREATE VIEW w1 AS SELECT ('(x,y,sad)'::sh).b, '(x,,sad)'::sh::text AS t, '{"(x,y,sad)",NULL}'::sh[]::text AS l;
CREATE VIEW w2 AS SELECT (ROW('x', 'y')::pair).b, second_of(('x', 'y')) AS f, second_of() AS d, ARRAY[('x', 'y')]::pair[]::text AS l;
CREATE VIEW w3 AS SELECT to_json(q) FROM (SELECT sh '(x,y,sad)') q;
ALTER TABLE sh ADD c text;
ALTER TYPE pair ADD ATTRIBUTE c text;
ALTER TYPE mood RENAME VALUE 'sad' TO 'blue';
SELECT * FROM w1, w2;
ALTER TABLE sh DROP a;
ALTER TYPE pair DROP ATTRIBUTE a;
SELECT * FROM w1, w2;
TABLE w3;
INSERT INTO pairs DEFAULT VALUES RETURNING *;

-- Forms whose meaning cannot be kept are refused.
CREATE FUNCTION valid(b) RETURNS bool RETURN true;
ALTER TABLE b ADD CHECK (b.to_json IS NOT NULL);
-- diverges: a routine cannot be called in field notation in a stored definition
ALTER TABLE b ADD CHECK (b.valid);
-- diverges: a policy cannot use system columns of its row
CREATE POLICY p ON b USING (ctid IS NOT NULL);
-- diverges: a stored literal cannot have the type aclitem
CREATE VIEW item AS SELECT '=r/pg_monitor'::aclitem::text;
CREATE VIEW positional AS SELECT (q::pair).c FROM (SELECT 'x', 'y') q;
-- diverges: the view would not keep its meaning
ALTER TYPE pair DROP ATTRIBUTE b CASCADE, ADD ATTRIBUTE d text;
