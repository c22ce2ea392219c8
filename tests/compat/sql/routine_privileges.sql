-- The code of a table's owner must not run with the privileges of the role that maintains the table.
CREATE ROLE coder LOGIN;
CREATE ROLE code_user LOGIN;
GRANT ALL ON SCHEMA routine_privileges TO coder;
GRANT USAGE ON SCHEMA routine_privileges TO code_user;
CREATE TABLE parent (id int PRIMARY KEY);
INSERT INTO parent VALUES (1), (2);
GRANT REFERENCES ON parent TO coder;
-- connection coder as coder
CREATE FUNCTION mine(x int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
  ASSERT current_user = 'coder'; RETURN x;
END $$;
CREATE DOMAIN checked AS int CHECK (mine(VALUE) > 0);
CREATE TABLE t (id int PRIMARY KEY, v int CHECK (mine(v) > 0), g int GENERATED ALWAYS AS (mine(v)) STORED);
INSERT INTO t VALUES (1, 1);
CREATE INDEX ON t (mine(v));
CREATE INDEX CONCURRENTLY ON t ((v::checked));
CREATE TABLE child (id int DEFAULT mine(2) CHECK (mine(id) > 0) REFERENCES parent ON UPDATE CASCADE ON DELETE SET DEFAULT);
CREATE INDEX ON child (mine(id));
INSERT INTO child VALUES (1);
CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE CONSTRAINT TRIGGER later AFTER INSERT ON child INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION nothing();
CREATE TABLE command AS SELECT 'SELECT' AS text;
CREATE FUNCTION obey() RETURNS int LANGUAGE plpgsql AS $$ BEGIN EXECUTE (TABLE command); RETURN 1; END $$;
CREATE MATERIALIZED VIEW obeyed AS SELECT obey();
CREATE TABLE parts (a int) PARTITION BY LIST (a);
CREATE TABLE part PARTITION OF parts DEFAULT;
GRANT TRIGGER ON parts TO code_user;
CREATE FUNCTION replaced() RETURNS text SECURITY DEFINER RETURN 'secret';
REVOKE ALL ON FUNCTION replaced FROM PUBLIC;
-- connection one
ANALYZE t;
REINDEX TABLE t;
ALTER TABLE t ADD z float8 DEFAULT random();
ALTER TABLE t ALTER id TYPE bigint;
ALTER TABLE t DROP CONSTRAINT t_pkey;
ALTER TABLE t ALTER z TYPE text USING current_user;
SELECT z FROM t;
UPDATE parent SET id = 3 WHERE id = 1;
DELETE FROM parent WHERE id = 3;
TABLE child;

-- Nor may it leave anything behind in the maintainer's session.
UPDATE command SET text = 'SET search_path = public';
REFRESH MATERIALIZED VIEW obeyed;
SHOW search_path;
UPDATE command SET text = 'INSERT INTO child VALUES (2)';
REFRESH MATERIALIZED VIEW obeyed;
UPDATE command SET text = 'CREATE TEMPORARY TABLE parent ()';
REFRESH MATERIALIZED VIEW obeyed;
UPDATE command SET text = 'PREPARE p AS SELECT';
REFRESH MATERIALIZED VIEW obeyed;
UPDATE command SET text = 'DECLARE c CURSOR WITH HOLD FOR SELECT';
REFRESH MATERIALIZED VIEW obeyed;
UPDATE command SET text = 'RESET ROLE';
REFRESH MATERIALIZED VIEW obeyed;

-- A function cannot change a table that the calling statement is filling.
UPDATE command SET text = 'ALTER TABLE made ADD PRIMARY KEY (obey)';
CREATE TABLE made AS SELECT obey();
UPDATE command SET text = 'REFRESH MATERIALIZED VIEW obeyed';
REFRESH MATERIALIZED VIEW obeyed;
UPDATE command SET text = 'CREATE TABLE other ()';
CREATE TABLE made AS SELECT obey();
CREATE INDEX ON made (obey);
UPDATE command SET text = 'REINDEX TABLE made';
-- diverges: the INSERT would write to the old index
INSERT INTO made VALUES (obey());
DROP TABLE made;
UPDATE command SET text = 'DROP TABLE t';
-- diverges: both refuse, in different words
ALTER TABLE t ADD y int DEFAULT obey();
SELECT count(*) FROM t;

-- A new overload cannot take over the calls in stored text.
CREATE FUNCTION same(anyelement) RETURNS boolean IMMUTABLE LANGUAGE sql AS 'SELECT true';
CREATE VIEW calls AS SELECT same(1);
CREATE TABLE guarded (a date CHECK (same(a)), b text);
CREATE TRIGGER guard AFTER INSERT ON guarded FOR EACH ROW WHEN (same(new.b)) EXECUTE FUNCTION nothing();
-- connection coder
CREATE FUNCTION same(uuid) RETURNS boolean RETURN false;
CREATE FUNCTION alike(date) RETURNS boolean RETURN false;
CREATE FUNCTION same(int) RETURNS boolean RETURN false;
CREATE FUNCTION same(text) RETURNS boolean RETURN false;
ALTER FUNCTION alike RENAME TO same;
CREATE TYPE span AS RANGE (SUBTYPE = int8);
CREATE VIEW spans AS SELECT span(1, 2);
CREATE FUNCTION span(int, int) RETURNS span RETURN NULL::span;
-- connection one
INSERT INTO guarded VALUES ('2020-01-01');
TABLE calls;

-- Nor can the search path, and such calls need no USAGE on their schemas.
CREATE SCHEMA hidden_code;
CREATE TABLE hidden_code.words AS SELECT 'A'::varchar AS word;
GRANT ALL ON hidden_code.words TO PUBLIC;
CREATE FUNCTION standard(v varchar) RETURNS text SECURITY DEFINER RETURN lower(v) || (SELECT count(*) > 0 FROM pg_am);
CREATE FUNCTION atomic() RETURNS text BEGIN ATOMIC UPDATE hidden_code.words SET word = word RETURNING lower(word); END;
CREATE MATERIALIZED VIEW lowered AS SELECT lower(word) FROM hidden_code.words;
CREATE FUNCTION lower(varchar) RETURNS text RETURN 'captured';
REFRESH MATERIALIZED VIEW lowered;
TABLE lowered;
CREATE TABLE searched (s text, v tsvector GENERATED ALWAYS AS (to_tsvector('english', s)) STORED);
CREATE TEXT SEARCH CONFIGURATION english (COPY = simple);
SET search_path = routine_privileges, pg_catalog;
INSERT INTO searched VALUES ('cats') RETURNING v;
-- connection user as code_user
CREATE TEMPORARY TABLE pg_am ();
SELECT standard('A'), atomic();
DROP TABLE pg_am;
-- diverges: PostgreSQL refuses only after it has loaded PL/pgSQL
SET plpgsql.variable_conflict = use_column;
CREATE TRIGGER spy AFTER UPDATE ON parts FOR EACH ROW EXECUTE FUNCTION nothing();
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT count(*) > 0 FROM pg_class;
-- connection coder
CREATE OR REPLACE FUNCTION replaced() RETURNS text SECURITY DEFINER RETURN 'public';
GRANT EXECUTE ON FUNCTION replaced TO code_user;
-- connection user
SELECT length(replaced());
ROLLBACK;
-- connection one
-- diverges: the setting would let this session make plans for read-only sessions
CREATE FUNCTION disguised() RETURNS int SET boreal.read_only_session = on RETURN 1;
SET client_min_messages = warning;
DROP SCHEMA hidden_code CASCADE;
DROP OWNED BY coder, code_user CASCADE;
DROP ROLE coder, code_user;
