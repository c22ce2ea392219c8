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
-- diverges: the view's text would name a field that no longer exists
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
