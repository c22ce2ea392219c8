-- Another session alters the types of a temporary table.
CREATE DOMAIN d AS int;
CREATE TYPE c AS (a int, b int);
CREATE TABLE kept (v d, w c);
-- connection two
CREATE TEMP TABLE staged (v d, w c, ws c[]);
INSERT INTO staged VALUES (-1, '(1,2)', '{"(3,4)"}');
SELECT w::text, to_json(ws), (w).b FROM staged;
-- connection one
ALTER DOMAIN d ADD CHECK (VALUE > 0);
ALTER DOMAIN d SET NOT NULL;
ALTER TYPE c DROP ATTRIBUTE a, ADD ATTRIBUTE z int;
-- connection two
INSERT INTO staged VALUES (1, '(5,6)', '{"(7,8)"}');
SELECT w::text, to_json(ws), (w).b FROM staged;
INSERT INTO kept SELECT v, w FROM staged RETURNING w::text;
-- connection one
ALTER DOMAIN d ADD CHECK (VALUE > 0) NOT VALID;
-- connection two
-- diverges: the value is checked again, as it must be if another node has validated the constraint
INSERT INTO kept SELECT v FROM staged;
DROP TABLE staged;
