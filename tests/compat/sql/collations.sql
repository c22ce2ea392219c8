-- Collations that need no ICU: derivation, conflicts, C.utf8, and the DDL of collations. See also ../icu.
CREATE TABLE t(id int PRIMARY KEY, d text, c text COLLATE "C", p text COLLATE "POSIX", u varchar(20) COLLATE "C.utf8", n name);
INSERT INTO t VALUES (1, 'müßig', 'müßig', 'b', 'müßig', 'x'), (2, 'ÉCOLE', 'ÉCOLE', 'A', 'ÉCOLE de İzmir', 'Y');
SELECT upper(d), upper(c), upper(u), lower(u), initcap(u), upper(d COLLATE "C.utf8"), upper(u || d), upper(u::text COLLATE "C") FROM t ORDER BY id;
SELECT u ILIKE 'école%', d ILIKE 'école', u ~* '^école', u ~ '^\w+$', d ~ '^\w+$', u ~ '\mde\M', u ~ '^[[:upper:]]+ ' FROM t ORDER BY id;
SELECT regexp_replace(u, '\W', '_', 'g'), regexp_replace(u, '[^[:alpha:]]|\y', '|', 'g'), regexp_split_to_array(u, '[À-Ü]', 'i') FROM t ORDER BY id;
SELECT collation for (d), collation for (c || d), collation for (n), collation for (n::text || d), collation for (c || p), collation for ('a'),
    collation for (CASE WHEN c = 'a' THEN u ELSE d END), collation for ((SELECT max(p) FROM t)), collation for (ARRAY[u]), collation for (id::text) FROM t WHERE id = 1;
SELECT collation for (1);
SELECT collation for (x), collation for (y) FROM (SELECT c, d FROM t UNION ALL SELECT d, u FROM t) s(x, y) LIMIT 1;
SELECT collation for (x) FROM unnest(ARRAY['a' COLLATE "POSIX"]) x;
WITH w AS (SELECT u, lag(p) OVER () AS l FROM t) SELECT collation for (u), collation for (l), collation for (relname) FROM w, pg_class LIMIT 1;
-- Conflicts.
SELECT c < p FROM t;
SELECT c = p FROM t;
SELECT upper(c || p) FROM t;
SELECT c ILIKE p FROM t;
SELECT c ~ p FROM t;
SELECT c || p, c LIKE p, c < p COLLATE "C" FROM t ORDER BY id;
SELECT id FROM t ORDER BY c || p;
SELECT c COLLATE "C" < p COLLATE "POSIX" FROM t;
SELECT c FROM t UNION SELECT p FROM t;
SELECT max(x) FROM (SELECT c FROM t UNION ALL SELECT p FROM t) s(x);
WITH RECURSIVE r(x) AS (SELECT 'a'::text UNION SELECT x || 'b' COLLATE "C" FROM r WHERE length(x) < 3) SELECT * FROM r;
CREATE TABLE nothing AS SELECT c || p AS x FROM t;
CREATE VIEW nothing AS SELECT c || p AS x FROM t;
CREATE INDEX ON t((c || p));
SELECT 1 COLLATE "C";
SELECT 'a' COLLATE nothing;
-- Collations are inherited by new columns and stay in stored expressions.
CREATE TABLE copied AS SELECT u, d COLLATE "POSIX" AS e, n::text FROM t;
CREATE VIEW v AS SELECT u, upper(d COLLATE "C.utf8") AS big FROM t;
CREATE DOMAIN word AS text COLLATE "C.utf8" CHECK (VALUE ~ '^\w+$');
SELECT upper('é'::word), upper(u), big FROM v ORDER BY 2;
SELECT table_name, column_name, collation_name FROM information_schema.columns WHERE table_schema = 'collations' ORDER BY 1, 2;
SELECT collation_name FROM information_schema.domains WHERE domain_schema = 'collations';
CREATE UNIQUE INDEX folded ON t(lower(d COLLATE "C.utf8"));
CREATE INDEX ON t(d COLLATE "POSIX", (c COLLATE "C.utf8") DESC);
DO $$ BEGIN INSERT INTO t(id, d) VALUES (3, 'école'); EXCEPTION WHEN unique_violation THEN RAISE NOTICE 'refused'; END $$;
INSERT INTO t(id, d) VALUES (3, 'école') ON CONFLICT (lower(d COLLATE "C.utf8")) DO NOTHING;
SELECT pg_get_indexdef(indexrelid) FROM pg_index WHERE indrelid = 't'::regclass ORDER BY 1;
-- CREATE, ALTER and DROP.
CREATE COLLATION mine (locale = 'C.utf8');
CREATE COLLATION mine FROM "C.utf8";
CREATE COLLATION IF NOT EXISTS mine (lc_collate = 'C', lc_ctype = 'C');
CREATE COLLATION bad (lc_collate = 'C');
CREATE COLLATION bad (locale = 'C', color = 'red');
CREATE COLLATION bad (locale = 'C', locale = 'C');
CREATE COLLATION bad (locale = 'C', deterministic = false);
CREATE COLLATION bad (locale = 'C', provider = other);
CREATE COLLATION bad FROM "default";
CREATE TABLE uses(a text COLLATE mine, b text CHECK (upper(b COLLATE mine) <> 'É'), c text);
CREATE INDEX ON uses(c COLLATE mine);
CREATE VIEW using_view AS SELECT upper('é' COLLATE mine) = 'É' AS x;
COMMENT ON COLLATION mine IS 'hello';
ALTER COLLATION mine RENAME TO yours;
ALTER COLLATION yours REFRESH VERSION;
ALTER COLLATION yours OWNER TO CURRENT_USER;
SELECT collname, collprovider, collencoding, collcollate, collctype, collversion, obj_description(oid, 'pg_collation'), pg_collation_is_visible(oid), oid::regcollation::text
    FROM pg_collation WHERE collnamespace = 'collations'::regnamespace;
INSERT INTO uses(b) VALUES ('é');
SELECT * FROM using_view;
DROP COLLATION yours;
DROP COLLATION yours CASCADE;
DROP COLLATION IF EXISTS yours;
INSERT INTO uses(b) VALUES ('é') RETURNING *;
-- Parameters and variables of routines inherit the collation of the arguments.
CREATE FUNCTION in_sql(x text) RETURNS text LANGUAGE sql AS 'SELECT pg_collation_for(x)';
CREATE FUNCTION in_rows(x text) RETURNS SETOF text LANGUAGE sql AS 'SELECT pg_collation_for(y) FROM (SELECT x) q(y)';
CREATE FUNCTION in_plpgsql(x text, n int) RETURNS text LANGUAGE plpgsql AS $$
DECLARE copied text := x; own text COLLATE "ucs_basic" := x;
BEGIN RETURN concat_ws(' ', pg_collation_for(x), pg_collation_for(copied), pg_collation_for(own), in_sql(own), n); END $$;
CREATE FUNCTION step(state text, x text) RETURNS text LANGUAGE sql AS 'SELECT in_sql(x)';
CREATE FUNCTION standard(x text) RETURNS text LANGUAGE sql RETURN in_sql(x);
CREATE AGGREGATE in_aggregate(text) (SFUNC = step, STYPE = text);
SELECT in_sql(x), in_sql(y), in_rows(x), in_rows(y), in_plpgsql(x, 1), in_plpgsql(y, 2), in_aggregate(y) OVER ()
    FROM (VALUES ('a', 'b' COLLATE "POSIX")) v(x, y);
SELECT in_aggregate('a'), in_aggregate('a' COLLATE "POSIX"), standard('a' COLLATE "POSIX");
SELECT step('a' COLLATE "C", 'b' COLLATE "POSIX");
