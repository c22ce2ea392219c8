-- The constraints of a domain hold for each member of an array, a composite value or a range, NULL members included.
CREATE DOMAIN nn AS int NOT NULL;
CREATE DOMAIN known AS int CHECK (VALUE IS NOT NULL AND VALUE > 0);
CREATE DOMAIN over_nn AS nn;
CREATE DOMAIN pos AS int CHECK (VALUE > 0);
CREATE DOMAIN nns AS nn[];
CREATE TYPE pair AS (a nn, b known, c pos);
CREATE DOMAIN small_pair AS pair NOT NULL CHECK ((VALUE).a < 10);
CREATE TYPE nested AS (p pair, l nn[], s small_pair);
CREATE TYPE span AS RANGE (subtype = pos);
CREATE TABLE t (l nn[], p pair, r span);
CREATE TABLE rows_of (a nn, b int);
INSERT INTO t VALUES ('{1,NULL}');
INSERT INTO t (p) VALUES ('(,1,1)');
INSERT INTO t (p) VALUES ('(1,,1)');
INSERT INTO t VALUES ('{1,2}', '(1,1,)', '[1,)'), (NULL, NULL, 'empty');
SELECT '{{1,2},{3,NULL}}'::nn[];
SELECT '{NULL,x}'::nn[];
SELECT '{x,NULL}'::nn[];
SELECT '{NULL}'::known[];
SELECT '{NULL}'::over_nn[];
SELECT '{NULL}'::nns;
SELECT '{NULL}'::pos[]::text, '{}'::nn[]::text, '{NULL}'::pair[]::text, '{{1,2},{3,4}}'::nn[]::text;
SELECT '{"(,1,1)"}'::pair[];
SELECT '{NULL}'::small_pair[];
SELECT '{"(11,1,1)"}'::small_pair[];
SELECT '("(,1,1)",,"(1,1,1)")'::nested;
SELECT '(,{NULL},"(1,1,1)")'::nested;
SELECT '(,,)'::nested;
SELECT '(,1)'::rows_of;
SELECT '{"(,1)"}'::rows_of[];
SELECT x::nn[] FROM (VALUES ('{1,NULL}'::text)) v (x);
SELECT x::pair FROM (VALUES ('(,1,1)'::text)) v (x);
SELECT x::nn[] FROM (VALUES ('{1,NULL}'::int[])) v (x);
SELECT x::nn[] FROM (VALUES ('{1,NULL}'::text[])) v (x);
SELECT x::nn[] FROM (VALUES ('{1,NULL}'::pos[])) v (x);
SELECT x::pos[] FROM (VALUES ('{0}'::bigint[])) v (x);
SELECT x::pair[] FROM (VALUES ('{"(,1,1)"}'::text[])) v (x);
SELECT ARRAY[1, NULL]::nn[];
SELECT ARRAY[[1], [NULL]]::nn[];
SELECT ROW(NULL, 1, 1)::pair;
SELECT ROW(NULL, 1)::rows_of;
SELECT ARRAY[ROW(NULL, 1, 1)]::pair[];
SELECT '[0,5)'::span;
SELECT span(0, 5);
SELECT span(x, 5) FROM (VALUES (0)) v (x);
SELECT '{[0,5)}'::span_multirange;
SELECT '{"[0,5)"}'::span[];
UPDATE t SET l[1] = NULL;
UPDATE t SET l[1:2] = '{1,NULL}';
UPDATE t SET l = array_append(l, NULL);
UPDATE t SET l = l || NULL::int;
UPDATE t SET l = array_replace(l, 1::nn, NULL);
UPDATE t SET p.a = NULL;
UPDATE t SET p.c = 0;
SELECT json_populate_record(NULL::pair, '{"b": 1}');
SELECT jsonb_populate_record(NULL::t, '{"l": [1, null]}');
SELECT jsonb_populate_record(NULL::t, '{"l": "{1,NULL}"}');
SELECT json_populate_record(NULL::t, '{"p": "(,1,1)"}');
SELECT json_populate_record(NULL::t, '{"p": {"b": 1}}');
SELECT json_populate_record(NULL::t, '{"r": "[0,1)"}');
SELECT * FROM json_to_record('{"l": [null]}') AS x (l nn[]);
SELECT * FROM jsonb_to_recordset('[{"p": "(1,,1)"}]') AS x (p pair);
SELECT pg_input_is_valid('{NULL}', 'nn[]'), pg_input_is_valid('(,1,1)', 'pair'), pg_input_is_valid('{1}', 'nn[]');
PREPARE add_list (nn[]) AS INSERT INTO t (l) VALUES ($1);
EXECUTE add_list ('{NULL}');
COPY t (l) FROM STDIN;
{1,NULL}
\.
COPY t (p) FROM STDIN (FORMAT csv);
"(,1,1)"
\.
COPY t (r) FROM STDIN;
[0,1)
\.
ALTER TABLE t ADD d nn[] DEFAULT '{NULL}';
ALTER TABLE t ALTER l TYPE known[] USING '{NULL}';
CREATE TABLE lists (l nns);
INSERT INTO lists VALUES ('{1,2}'), (ARRAY[3]);
INSERT INTO lists VALUES (ARRAY[NULL::int]);
SELECT l::text, l[1] + 1, cardinality(l), l::int[], to_json(l), 3 = ANY (l) FROM lists ORDER BY lists.l;
-- unordered
SELECT l::text, p::text, r::text FROM t;
