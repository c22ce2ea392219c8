-- The objects in one CREATE SCHEMA statement can reference each other.
CREATE SCHEMA elements_a CREATE TABLE tt(a int) CREATE VIEW vv AS SELECT * FROM tt;
CREATE SCHEMA elements_b CREATE VIEW vv AS SELECT * FROM tt CREATE INDEX ON tt (a) CREATE TABLE tt(a int DEFAULT nextval('s') PRIMARY KEY) CREATE SEQUENCE s GRANT SELECT ON tt TO PUBLIC;
INSERT INTO elements_b.tt DEFAULT VALUES RETURNING *;
SHOW search_path;
SELECT * FROM elements_b.vv;
CREATE SCHEMA elements_c CREATE TABLE tt(a int) CREATE VIEW vv AS SELECT * FROM nope;
SHOW search_path;
CREATE SCHEMA elements_c CREATE TABLE elements_a.tt2(a int);
BEGIN;
CREATE SCHEMA "Elements d" CREATE TABLE tt(a int) CREATE TABLE uu(a int);
SHOW search_path;
COMMIT;
SHOW search_path;
SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname ILIKE 'elements%' ORDER BY 1, 2;
SET client_min_messages = error;
DROP SCHEMA elements_a, elements_b, "Elements d" CASCADE;
