-- a view depends on the columns that it reads from values of a table's row type
CREATE TABLE t (a int, b int, c int, d int, e int);
INSERT INTO t VALUES (1, 2, 3, 4, 5);
CREATE FUNCTION all_rows() RETURNS SETOF t LANGUAGE sql AS 'SELECT * FROM t';
CREATE VIEW by_item AS SELECT b FROM all_rows() WITH ORDINALITY;
CREATE VIEW by_field AS SELECT (all_rows()).c;
CREATE VIEW whole AS SELECT to_json(r) FROM all_rows() r;
CREATE FUNCTION by_body() RETURNS int RETURN (SELECT d FROM all_rows());
ALTER TABLE t DROP b;
ALTER TABLE t DROP c;
ALTER TABLE t DROP d;
ALTER TABLE t ALTER b TYPE text;
ALTER TABLE t DROP a;
ALTER TABLE t RENAME e TO f;
SELECT * FROM by_item, by_field, whole, by_body();
ALTER TABLE t DROP b CASCADE;
ALTER TABLE t RENAME c TO g;
-- EXECUTE cannot end the transaction
CREATE PROCEDURE commits() LANGUAGE plpgsql AS $$ BEGIN COMMIT; END $$;
DO $$ BEGIN EXECUTE 'CALL commits()'; END $$;
DO $$ BEGIN EXECUTE 'DO ''BEGIN COMMIT; END'''; END $$;
DO $$ BEGIN EXECUTE 'DO ''BEGIN END'''; CALL commits(); END $$;
-- an argument list without modes may include the OUT arguments
CREATE PROCEDURE p(int, int, int) LANGUAGE sql AS 'SELECT 1';
CREATE PROCEDURE p(OUT int, int, int) LANGUAGE sql AS 'SELECT 1';
DROP PROCEDURE p(int, int, int);
DROP ROUTINE IF EXISTS p(int, int, int);
DROP PROCEDURE p(x IN int, int, int);
DROP PROCEDURE p(IN int, int, int);
DROP PROCEDURE p(int, int, int);
-- setting a deferred foreign key to NULL leaves no check pending
CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES child INITIALLY DEFERRED);
INSERT INTO child VALUES (1, 1);
BEGIN;
UPDATE child SET parent = NULL;
ALTER TABLE child ADD x int;
COMMIT;
-- an SQL-standard body follows a text search configuration, and keeps it, a collation and a type from being dropped
CREATE TEXT SEARCH CONFIGURATION stems (COPY = english);
CREATE COLLATION bytewise FROM "C";
CREATE FUNCTION stemmed(words text) RETURNS tsvector RETURN to_tsvector('stems', words COLLATE bytewise);
ALTER TEXT SEARCH CONFIGURATION stems RENAME TO roots;
SELECT stemmed('cats');
DROP TEXT SEARCH CONFIGURATION roots;
DROP COLLATION bytewise;
CREATE TYPE season AS ENUM ('spring');
CREATE FUNCTION first_season() RETURNS text RETURN 'spring'::season::text;
DROP TYPE season;
-- stored text follows a table's row type when the table is renamed or moved
CREATE TABLE pair (a int, b text);
CREATE VIEW cast_row AS SELECT s.pair, (s.pair).b FROM (SELECT ROW(1, 'x')::pair) s;
CREATE TABLE documents (body jsonb CHECK ((jsonb_populate_record(NULL::pair, body)).a > 0));
CREATE FUNCTION first_of(body jsonb) RETURNS int RETURN (jsonb_populate_record(NULL::pair, body)).a;
CREATE SCHEMA elsewhere;
ALTER TABLE pair RENAME TO couple;
ALTER TABLE couple SET SCHEMA elsewhere;
SELECT pair::text, b, first_of('{"a": 7}') FROM cast_row;
INSERT INTO documents VALUES ('{"a": 1}');
INSERT INTO documents VALUES ('{"a": 0}');
DROP VIEW cast_row;
DROP FUNCTION first_of;
DROP TABLE documents;
CREATE VIEW cast_only AS SELECT (ROW(1, 'x')::elsewhere.couple)::text AS shown;
DROP TABLE elsewhere.couple;
DROP TABLE elsewhere.couple CASCADE;
-- a function may have the name of a type
CREATE TYPE size AS ENUM ('small', 'large');
CREATE FUNCTION size(int) RETURNS int RETURN $1 * 2;
CREATE VIEW sized AS SELECT size(2), 'small'::size AS label;
CREATE VIEW doubled AS SELECT size(3);
ALTER TYPE size RENAME TO extent;
SELECT size, label::text FROM sized;
ALTER TYPE extent RENAME TO size;
DROP TYPE size CASCADE;
SELECT * FROM doubled;
CREATE TYPE span AS RANGE (subtype = int8);
CREATE FUNCTION span(bool) RETURNS text RETURN 'function';
CREATE VIEW spans AS SELECT span(1, 3)::text AS built, span(true) AS called;
ALTER FUNCTION span(bool) RENAME TO described;
SELECT * FROM spans;
ALTER FUNCTION described(bool) RENAME TO span;
ALTER TYPE span RENAME TO stretch;
SELECT * FROM spans;
ALTER TYPE stretch RENAME TO span;
-- columns and FROM items keep the names that they have from a renamed function
CREATE FUNCTION two_columns(OUT a int, OUT b int) LANGUAGE sql AS 'SELECT 1, 2';
CREATE FUNCTION answer() RETURNS int RETURN 42;
CREATE VIEW named_after AS SELECT two_columns.b, s.answer FROM two_columns(), (SELECT answer()) s;
CREATE VIEW scalar_item AS SELECT answer FROM answer();
ALTER FUNCTION two_columns RENAME TO both_columns;
ALTER FUNCTION answer RENAME TO reply;
SELECT * FROM named_after, scalar_item;
-- an SQL-standard body keeps its meaning when its tables change
CREATE TABLE stock (note text, item text, amount int, spare text);
CREATE TABLE prices (item text, price int);
CREATE PROCEDURE stock_up(what text) BEGIN ATOMIC INSERT INTO stock VALUES ('new', what); UPDATE stock SET amount = 5; END;
CREATE FUNCTION worth(wanted text) RETURNS int
  RETURN (SELECT amount * price FROM stock NATURAL JOIN prices WHERE item = wanted);
ALTER TABLE stock DROP note;
ALTER TABLE stock DROP amount;
ALTER TABLE stock DROP spare;
CALL stock_up('nail');
INSERT INTO prices VALUES ('nail', 3);
ALTER TABLE stock ADD wanted text, ADD price int;
SELECT worth('nail');
ALTER FUNCTION worth RENAME TO value_of;
SELECT value_of('nail');
CREATE FUNCTION copied() RETURNS int BEGIN ATOMIC
  WITH prices AS (SELECT 'bolt' AS item, 9 AS price) INSERT INTO prices SELECT * FROM prices RETURNING price; END;
CREATE FUNCTION removed(wanted text) RETURNS bigint BEGIN ATOMIC
  WITH gone AS (DELETE FROM prices WHERE item = wanted RETURNING 1) SELECT count(*) FROM gone; END;
CREATE UNIQUE INDEX ON prices (lower(item)) WHERE price > 0;
SELECT copied();
SELECT removed('bolt');
CREATE PROCEDURE repriced(what text, cost int) BEGIN ATOMIC
  INSERT INTO prices VALUES (what, cost) ON CONFLICT (lower(item)) WHERE price > 0 DO UPDATE SET price = cost; END;
CALL repriced('NAIL', 4);
SELECT * FROM prices;
CREATE VIEW writing AS WITH gone AS (DELETE FROM prices RETURNING 1) SELECT * FROM gone;
-- a body depends on the constraints that it names or groups by, but not on an index that ON CONFLICT infers
CREATE TABLE keyed (id int PRIMARY KEY, n text, k int CONSTRAINT uq UNIQUE, extra int);
CREATE FUNCTION named() RETURNS void BEGIN ATOMIC INSERT INTO keyed VALUES (1) ON CONFLICT ON CONSTRAINT uq DO NOTHING; END;
CREATE FUNCTION grouped() RETURNS SETOF text BEGIN ATOMIC SELECT n FROM keyed GROUP BY id; END;
CREATE FUNCTION inferred() RETURNS void BEGIN ATOMIC INSERT INTO keyed VALUES (2) ON CONFLICT (n) DO NOTHING; END;
DO $$ BEGIN PERFORM inferred(); EXCEPTION WHEN invalid_column_reference THEN RAISE NOTICE '%', SQLERRM; END $$;
ALTER TABLE keyed DROP CONSTRAINT uq;
ALTER TABLE keyed DROP CONSTRAINT keyed_pkey;
ALTER TABLE keyed RENAME CONSTRAINT keyed_pkey TO main;
ALTER TABLE keyed RENAME extra TO unused;
ALTER TABLE keyed ADD UNIQUE (n);
SELECT named(), inferred();
SELECT count(*) FROM grouped();
ALTER TABLE keyed DROP CONSTRAINT uq CASCADE;
CREATE FUNCTION configured() RETURNS int LANGUAGE sql SET default_text_search_config = missing AS 'SELECT 1';
