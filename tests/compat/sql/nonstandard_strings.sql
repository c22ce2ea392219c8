-- standard_conforming_strings = off: the client's text, cached plans, stored definitions and routines.
CREATE TABLE t (a text DEFAULT 'a\n' CHECK (a <> 'b\'), b int) PARTITION BY LIST (a);
CREATE TABLE p PARTITION OF t FOR VALUES IN ('a\n');
CREATE INDEX i ON p ((a || '\')) WHERE a <> '\t';
CREATE VIEW v AS SELECT 'a\n'::text AS "b\";
CREATE FUNCTION quoted() RETURNS text LANGUAGE sql AS $$ SELECT 'a\n' $$;
CREATE FUNCTION pinned() RETURNS text LANGUAGE sql SET standard_conforming_strings = on SET my.x = '\' AS $$ SELECT 'a\n' $$;
CREATE FUNCTION parsed(a text DEFAULT '\') RETURNS text RETURN 'a\n'::text;
CREATE FUNCTION run(q text, OUT r text) LANGUAGE plpgsql AS $$ BEGIN EXECUTE q INTO r; END $$;
CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NEW; END $$;
CREATE TRIGGER g BEFORE INSERT ON p FOR EACH ROW WHEN (NEW.a <> '\') EXECUTE FUNCTION fire('\');
SELECT 1 /*/* */ + 1 -- */
  , /* /* */* */ '*/*', $a$/*$a$, E'\'/*' AS "/*";
SELECT 1 /*/* */;
PREPARE earlier AS SELECT 'a\n';
SELECT 'a\n', quoted(), run($$SELECT 'a\n'$$);
SELECT 'a\n';
SELECT definition FROM pg_views WHERE viewname = 'v';
SET standard_conforming_strings = off;
SELECT 'a\n';
SELECT 'it\'s', 'a\\b\n', '\47\x41\u00e9\303\251''', N'\t', text'\t', E'\'\n', $a$'\n$a$ AS "'\n", x'1f', 1 AS a$b$, '\q';
SELECT /* ' /* ' */ ' */ 'a' -- it's
  '\'b\n'
  '\t', E'a'
  '\', 1';
SELECT '\\\\\n', missing;
SELECT U&'a';
SELECT 1 AS U&"\0061";
SET escape_string_warning = off;
SELECT 'a\';
SELECT '\u12';
SELECT '\0';
SELECT '\'; SELECT 1; --';
EXECUTE earlier;
INSERT INTO t (b) VALUES (1) RETURNING a, pinned(), parsed(), (TABLE v), run($$SELECT E'a\n'$$);
SELECT definition FROM pg_views WHERE viewname = 'v';
SELECT pg_get_constraintdef(oid), pg_get_constraintdef(oid, true) FROM pg_constraint WHERE conrelid = 't'::regclass;
SELECT pg_get_expr(relpartbound, oid), pg_get_partition_constraintdef(oid) FROM pg_class WHERE oid = 'p'::regclass;
SELECT pg_get_triggerdef(oid), pg_get_indexdef('i'::regclass) FROM pg_trigger WHERE tgname = 'g';
SELECT pg_get_functiondef('pinned'::regproc), pg_get_functiondef('parsed'::regproc);
CREATE VIEW w AS SELECT 'a\n\\'::text AS a;
CREATE FUNCTION old_style() RETURNS text LANGUAGE sql AS 'SELECT \'a\'';
-- diverges: the body of a routine is not converted
SELECT quoted();
-- diverges: the body of a routine is not converted
DO $$ BEGIN PERFORM 'a\n'; END $$;
-- diverges: dynamic SQL is not converted
SELECT run($$SELECT 'a\n'$$);
SET client_encoding = SJIS;
SELECT 'a\\', '\n';
SELECT 'a\'b';
RESET ALL;
SELECT 'a\n', a, old_style(), quoted() FROM w;
SELECT definition FROM pg_views WHERE viewname = 'v';
BEGIN;
SET LOCAL standard_conforming_strings = off;
SELECT 'a\n', 1 / 0;
ROLLBACK;
SELECT 'a\n';
