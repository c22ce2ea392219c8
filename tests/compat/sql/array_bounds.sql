-- Arrays whose subscripts do not start at 1. test_array_bounds.py covers the functions, assignments and stored types.
SELECT '[0:1]={a,b}'::text[], ' [-2:-1] [3:3] = {{1},{NULL}}'::int[], '[2][0:0]={{1},{2}}'::int[], '[1:1]={1}'::int[];
SELECT '[2147483646:2147483646]={1}'::int[], '[-2147483648:-2147483648]={1}'::int[];
SELECT '[2147483646:2147483647]={1,2}'::int[];
SELECT '[0:2]={1,2}'::int[];
SELECT '[0:0]={}'::int[];
SELECT '[0:-1]={}'::int[];
SELECT '[1][1][1][1][1][1][1]={1}'::int[];
SELECT '{{{{{{{1}}}}}}}'::int[];
SELECT ARRAY['{{{{{{1}}}}}}'::int[]];
SELECT a::text[], a::numeric(3,1)[], a::text::int8[], a::varchar(1)[], ROW(a), 2 = ANY (a), concat(VARIADIC a) FROM (VALUES ('[0:1]={1,2}'::int[])) v (a);
SELECT '[0:0]={1}'::int[] || g, '{1}'::int[] || g, '[2:2]={1}'::int[] || g FROM generate_series(1, 1) g;
SELECT array_fill(7, '{2,1}', '{0,5}'), array_fill(7, '{0}', '{3}'), array_fill(7, '[0:0]={1}', '[4:4]={1}');
SELECT percentile_disc('[0:1]={0.1,0.9}'::float8[]) WITHIN GROUP (ORDER BY g), percentile_cont('[3:3]={0.5}'::float8[]) WITHIN GROUP (ORDER BY g) FROM generate_series(1, 4) g;
SELECT * FROM json_to_record('{"a": "[0:1]={1,2}"}') AS r (a int[]);
-- Vectors start at 0.
SELECT v::int2[], v::int8[], v::text[], v[0], v[0:1], (v::int2[])[0:0], v || 9::int2, 9 || v, v || v, array_remove(v, 4::int2), array_position(v, 4) FROM (VALUES ('3 4'::int2vector), (NULL)) t (v);
SELECT v::regtype[], (v::regtype[])[0], v::oid[] = '{23,25}', v::oid[] @> '{23}', array_dims(v) FROM (VALUES ('23 25'::oidvector)) t (v);
SELECT v::oid[]::text, array_dims(v), array_length(v, 1), array_lower(v, 1), array_upper(v, 1) FROM (VALUES (''::oidvector)) t (v);
-- Keys
CREATE TABLE k (a int[] PRIMARY KEY, b int[], n serial);
COPY k (a) FROM STDIN;
{1,2}
[0:1]={1,2}
[-1:0]={1,2}
[2:3]={1,2}
{1,1,NULL}
{1,2,0}
{{1,2}}
{{1},{2}}
[0:1]={1,NULL}
{}
\.
UPDATE k SET b = a;
CREATE UNIQUE INDEX ON k (b DESC);
CREATE INDEX ON k USING gin (b);
ANALYZE k;
INSERT INTO k VALUES ('[0:1]={1,2}');
INSERT INTO k VALUES ('[0:1]={1,2}') ON CONFLICT (a) DO UPDATE SET n = 0 RETURNING *;
COPY (SELECT * FROM k ORDER BY a) TO STDOUT (FORMAT csv);
SELECT b FROM k ORDER BY b DESC LIMIT 9;
SELECT n FROM k WHERE a = '[0:1]={1,2}';
SELECT n FROM k WHERE a = '{1,2}';
SELECT n FROM k WHERE b IN ('[2:3]={1,2}', '{1,2}', '[3:4]={1,2}') ORDER BY n;
SELECT n FROM k WHERE a > '[-1:0]={1,2}' AND a <= '{{1,2}}' ORDER BY n;
SELECT n FROM k WHERE b @> '[5:5]={2}' ORDER BY n;
SELECT count(DISTINCT a), count(DISTINCT ROW(a)), count(DISTINCT a[:]), min(a), max(a) FROM k WHERE 2 = ANY (a);
SELECT x.n, y.n, (SELECT array_dims(x.a) FROM k LIMIT 1), rank() OVER (ORDER BY x.a) FROM k x JOIN k y ON x.a::int8[] = y.b::int8[] ORDER BY 1;
SELECT a FROM k EXCEPT SELECT a[:] FROM k ORDER BY 1;
CREATE TABLE child (a int[] REFERENCES k ON UPDATE CASCADE);
INSERT INTO child VALUES ('[7:8]={1,2}');
INSERT INTO child VALUES ('{1,2}');
UPDATE child SET a = '[7:8]={1,2}';
UPDATE k SET a = '[7:8]={1,2}', b = '[7:8]={1,2}' WHERE a = '{1,2}';
SELECT a, (SELECT n FROM k WHERE b = '[7:8]={1,2}'), (SELECT n FROM k WHERE b = '{1,2}') FROM child;
CREATE TABLE p (a int[]) PARTITION BY LIST (a);
CREATE TABLE p0 PARTITION OF p FOR VALUES IN ('[0:0]={1}');
CREATE TABLE p1 PARTITION OF p FOR VALUES IN ('{1}');
INSERT INTO p VALUES ('{1}'), ('[0:0]={1}');
SELECT a, pg_get_expr(relpartbound, oid) FROM p JOIN pg_class ON oid = p.tableoid ORDER BY a;
-- Stored definitions, domains and composite types
CREATE TYPE mood AS ENUM ('sad', 'ok');
CREATE TYPE pair AS (n numeric[], m mood[]);
CREATE DOMAIN zero_based AS int[] CHECK (array_lower(VALUE, 1) = 0);
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TABLE d (z zero_based, p positive[], c pair, cs pair[], m mood[] DEFAULT '[0:0]={ok}', first int GENERATED ALWAYS AS (z[0]) STORED);
INSERT INTO d (z) VALUES ('{1}');
INSERT INTO d (z[0], p[-1], c.n[3], cs[0].m[5]) VALUES (4, 5, 1.50, 'sad');
ALTER TABLE d ADD later int[] DEFAULT '[0:1]={1,2}', ADD pairs pair[] DEFAULT '[2:2]={"([0:0]={1},)"}';
ALTER TYPE mood RENAME VALUE 'ok' TO 'fine';
CREATE INDEX ON d (later);
SELECT d::text, later, later[0], to_jsonb(d) FROM d WHERE later = '[0:1]={1,2}';
UPDATE d SET z[-1] = 1;
UPDATE d SET cs[0].m[3] = 'fine', cs[-1].n = c.n, p[0] = 2 FROM (SELECT '[9:9]={1}'::numeric[] AS n) c;
ALTER TABLE d ALTER later TYPE numeric[];
SELECT d::text FROM d;
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'd'::regclass ORDER BY adnum;
CREATE VIEW v AS SELECT '[0:0]={x}'::text[] AS t, a FROM child;
CREATE MATERIALIZED VIEW m AS SELECT * FROM v;
CREATE UNIQUE INDEX ON m (t);
CREATE TRIGGER same BEFORE UPDATE ON child FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
UPDATE child SET a = '[0:1]={1,2}';
REFRESH MATERIALIZED VIEW CONCURRENTLY m;
SELECT *, pg_get_viewdef('v') FROM m;
CREATE DOMAIN relation AS regclass;
CREATE VIEW named AS SELECT '[0:0]={d}'::regclass[] AS c, '[2:2][0:0]={{mood}}'::regtype[] AS t, '[0:0]={d}'::relation[] AS r,
  '[0:0]={now}'::regproc[] AS p, '[0:0]={public}'::regnamespace[] AS n, '[0:0]={simple}'::regconfig[] AS f;
ALTER TABLE d RENAME TO renamed;
SELECT named::text FROM named;
-- Routines
CREATE FUNCTION filled(given int[] DEFAULT '[0:1][5:6]={{1,2},{3,4}}') RETURNS SETOF int[] LANGUAGE plpgsql SECURITY DEFINER AS $$
DECLARE a int[]; b int[];
BEGIN
  FOR i IN REVERSE 3..1 LOOP a[i] := i; RETURN NEXT a; END LOOP;
  FOR i IN 0..4 LOOP a[i] := -i; END LOOP;
  b := a; a[0] := 7; a := a || 8; a := a || b; a[-3:-2] := b;
  RETURN NEXT a; RETURN NEXT b;
  FOREACH a SLICE 1 IN ARRAY given LOOP RETURN NEXT a; END LOOP;
  FOREACH a SLICE 2 IN ARRAY given LOOP a[0][5] := 0; RETURN NEXT a; END LOOP;
  a := NULL; a[2147483646] := 1;
  BEGIN a := a || 1; EXCEPTION WHEN program_limit_exceeded THEN RETURN NEXT a; END;
  BEGIN a[2147483647] := 1; EXCEPTION WHEN program_limit_exceeded THEN RETURN NEXT a; END;
END $$;
SELECT filled();
CREATE FUNCTION arguments() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE copied text[] := TG_ARGV;
BEGIN
  RAISE NOTICE '% % %', TG_ARGV, copied[0], ARRAY(SELECT TG_ARGV[i] FROM generate_subscripts(TG_ARGV, 1) i);
  TG_ARGV[0] := 'changed';
  NEW.b[0] := TG_NARGS;
  RETURN NEW;
END $$;
CREATE TRIGGER a BEFORE INSERT ON k FOR EACH ROW EXECUTE FUNCTION arguments();
CREATE TRIGGER b BEFORE INSERT ON k FOR EACH ROW EXECUTE FUNCTION arguments(x, y);
INSERT INTO k VALUES ('{8}', '{8}'), ('{9}', NULL) RETURNING b;
