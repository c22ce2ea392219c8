-- The operators and casts of extensions, in the search path and in the system catalogs.
SET search_path = operators, public;
CREATE TABLE t (a citext PRIMARY KEY CHECK (a <> 'BAD'), is_b bool GENERATED ALWAYS AS (a = 'B') STORED);
CREATE TABLE child (a citext REFERENCES t ON DELETE CASCADE);
INSERT INTO t VALUES ('a'), ('C');
CREATE VIEW v AS SELECT a FROM t WHERE a = 'A' WITH CHECK OPTION;
CREATE MATERIALIZED VIEW m AS SELECT a FROM t WHERE a = 'A';
CREATE FUNCTION stored(x citext) RETURNS bool RETURN x = 'A';
CREATE FUNCTION atomic() RETURNS bigint BEGIN ATOMIC SELECT count(*) FROM t WHERE a = 'A'; END;
CREATE FUNCTION quoted(x citext) RETURNS bool LANGUAGE plpgsql AS $$BEGIN RETURN x = 'A'; END$$;
CREATE ROLE operators_reader;
GRANT USAGE ON SCHEMA operators TO operators_reader;
GRANT SELECT ON t TO operators_reader;
CREATE POLICY p ON t USING (a <> 'A');
ALTER TABLE t ENABLE ROW LEVEL SECURITY;
SELECT a FROM t WHERE a = 'A';
SELECT stored('a'), atomic(), quoted('a');
SELECT oid::regoperator::text, oid::regoper::text, oprcom::regoperator::text, oprkind, oprresult::regtype::text, pg_operator_is_visible(oid)
    FROM pg_operator WHERE oprleft = 'citext'::regtype AND oprname IN ('=', '<', '~~') ORDER BY oprname, oprright;
SELECT pg_describe_object(classid, objid, 0) FROM pg_depend JOIN pg_extension e ON e.oid = refobjid
    WHERE extname IN ('hstore', 'citext') AND classid IN ('pg_cast'::regclass, 'pg_operator'::regclass) ORDER BY 1;
SELECT castcontext, castmethod FROM pg_cast WHERE castsource = 'citext'::regtype ORDER BY casttarget;
-- Without its schema in the path, citext is compared as text.
SET search_path = operators;
SELECT 'public.=(public.citext,public.citext)'::regoperator::text, pg_operator_is_visible('public.%#'::regoper), to_regoper('%#');
SELECT a FROM t WHERE a = 'A';
SELECT a FROM t WHERE a < 'a';
SELECT a FROM t WHERE a OPERATOR(public.=) 'A';
SELECT a, a LIKE 'A', a ~ 'c', a IN ('A', 'c'), a = ANY ('{A}'), a IS DISTINCT FROM 'A', CASE a WHEN 'A' THEN 1 END FROM t ORDER BY a;
SELECT (a, a) < ('b', 'b'), (a, a) OPERATOR(public.<) ('b', 'b') FROM t ORDER BY a;
DELETE FROM t WHERE a = 'A';
-- Stored definitions and constraints keep their meaning.
SELECT stored('a'), atomic(), quoted('a');
UPDATE v SET a = 'a' RETURNING a = 'A';
REFRESH MATERIALIZED VIEW m;
SELECT * FROM v, m;
INSERT INTO t VALUES ('bad');
INSERT INTO t VALUES ('A'), ('b') ON CONFLICT (a) DO NOTHING RETURNING *;
INSERT INTO child VALUES ('B');
SELECT count(*) FROM t JOIN child USING (a);
DELETE FROM t WHERE a = 'b';
TABLE child;
SET ROLE operators_reader;
SELECT a FROM t;
RESET ROLE;
DROP OWNED BY operators_reader;
DROP ROLE operators_reader;
-- A cached plan follows the extension.
SELECT a FROM t WHERE a LIKE 'A';
ALTER EXTENSION citext SET SCHEMA operators;
SELECT a FROM t WHERE a LIKE 'A' AND true;
ALTER EXTENSION citext SET SCHEMA public;
SELECT a FROM t WHERE a LIKE 'A' AND true;
