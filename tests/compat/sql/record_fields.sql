-- A row that is passed or returned as record keeps the collations and modifiers of its fields.
CREATE TYPE pair AS (f1 text COLLATE "C.utf8", f2 numeric(5, 2));
CREATE TYPE rounded AS (f1 text, f2 numeric(5, 0));
CREATE TABLE t (f1 text COLLATE "C.utf8", p pair);
INSERT INTO t VALUES ('é', '(é,1.25)');
CREATE FUNCTION raised(r record) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN upper(r.f1); END';
CREATE FUNCTION in_sql() RETURNS record LANGUAGE sql AS 'SELECT ROW(f1, 1) FROM t';
CREATE FUNCTION as_columns() RETURNS record LANGUAGE sql AS 'SELECT f1, 1 FROM t';
CREATE FUNCTION same(r record) RETURNS record LANGUAGE plpgsql AS 'BEGIN RETURN r; END';
SELECT raised(t), raised(p), raised(ROW(f1, 1)) FROM t;
SELECT raised(s), raised(in_sql()), raised(as_columns()), raised(same(s)), same(NULL::pair) FROM (SELECT f1 FROM t) s;
CREATE FUNCTION narrowed(r record) RETURNS rounded LANGUAGE plpgsql AS 'BEGIN RETURN r; END';
SELECT narrowed(p) FROM t;
-- A composite type has an order and an equality only if all its fields do.
CREATE TYPE located AS (at point);
CREATE TABLE places (id int, places_seen located[]);
CREATE TABLE documents (body json);
SELECT id FROM places p ORDER BY p;
SELECT id FROM places ORDER BY places_seen;
SELECT DISTINCT p FROM places p;
SELECT places_seen FROM places GROUP BY places_seen;
SELECT count(DISTINCT d) FROM documents d;
SELECT count(DISTINCT t) FROM t;
