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
-- A cast to record does not let a value be rounded.
DO $$ BEGIN PERFORM narrowed(p::record) FROM t; EXCEPTION WHEN datatype_mismatch THEN RAISE NOTICE 'refused'; END $$;
-- NEW takes any row that has the table's types.
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TYPE mood AS ENUM ('sad');
CREATE TABLE fired (k positive, n numeric(5, 1), c char(3), p pair, m mood[], at timestamp(0));
CREATE FUNCTION assigns() RETURNS trigger LANGUAGE plpgsql AS $$ DECLARE r record := NEW; BEGIN
    NEW := OLD; NEW := NULL; NEW := jsonb_populate_record(r, '{"k": 2}'); SELECT NEW.* INTO OLD;
    NEW := (SELECT OLD); NEW := jsonb_populate_record(NEW, '{"c": "b"}'); RETURN NEW; END $$;
CREATE TRIGGER assigns BEFORE INSERT ON fired FOR EACH ROW EXECUTE FUNCTION assigns();
INSERT INTO fired VALUES (1, 'NaN', 'a', '(a,1)', '{sad}', '2020-01-01'), (1, 1.25, NULL, NULL, NULL, NULL) RETURNING *;
-- Records whose fields are known only at run time can be grouped and joined.
CREATE FUNCTION mixed(i int) RETURNS record LANGUAGE plpgsql AS $$ BEGIN
    RETURN (i, 'a'::name, ARRAY[i], '{"a": [1]}'::jsonb, 1.0, ROW(i), 'sad'::mood, NULL::text); END $$;
SELECT mixed(g % 2), count(*) FROM generate_series(1, 3) g GROUP BY 1 ORDER BY 1;
SELECT mixed(1) UNION SELECT mixed(1);
SELECT count(DISTINCT mixed(a)) FROM generate_series(1, 3) a JOIN generate_series(2, 4) b ON mixed(a) = mixed(b);
SELECT mixed(1) IN (SELECT mixed(1)), mixed(1) = ANY (ARRAY[mixed(2)]), mixed(1) IS DISTINCT FROM mixed(1);
-- NEW and OLD also take the text of a row.
CREATE OR REPLACE FUNCTION assigns() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    OLD := '(3,1.25,a,,,)'; NEW := replace(OLD::text, 'a', 'b'); OLD := NULL::text; RETURN NEW; END $$;
INSERT INTO fired VALUES (1) RETURNING *;
