-- A window uses the moving-aggregate functions when PostgreSQL does. Each state records the calls that made it.
CREATE FUNCTION plain(text, text) RETURNS text RETURN concat($1, '*', $2);
CREATE FUNCTION added(text, text) RETURNS text RETURN CASE WHEN $2 IS DISTINCT FROM 'x' THEN concat($1, '+', $2) END;
CREATE FUNCTION removed(text, text) RETURNS text RETURN CASE WHEN $2 IS DISTINCT FROM 'd' THEN concat($1, '-', $2) END;
CREATE AGGREGATE calls(text) (stype = text, sfunc = plain, mstype = text, msfunc = added, minvfunc = removed,
  initcond = 'i', minitcond = 'm', mfinalfunc = upper);
CREATE AGGREGATE writing(text) (stype = text, sfunc = plain, finalfunc_modify = read_write,
  mstype = text, msfunc = added, minvfunc = removed);
CREATE AGGREGATE no_window(text) (stype = text, sfunc = plain, finalfunc_modify = shareable);
CREATE AGGREGATE not_moving(text) (stype = text, sfunc = plain, mfinalfunc_modify = read_write,
  mstype = text, msfunc = added, minvfunc = removed);
CREATE TABLE t AS SELECT * FROM unnest('{a,b,NULL,c,d,e,f,NULL,NULL,g}'::text[]) WITH ORDINALITY u (v, n);
CREATE VIEW frames AS SELECT calls(v) OVER (ORDER BY n) a, calls(v) OVER (ORDER BY n ROWS 2 PRECEDING) b,
  calls(v) OVER (ORDER BY n ROWS CURRENT ROW) c, calls(v) OVER (ORDER BY n ROWS 2 PRECEDING EXCLUDE CURRENT ROW) d,
  calls(v) FILTER (WHERE n <> 2) OVER (ORDER BY n ROWS BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING) e,
  calls(v || left(random()::text, 0)) OVER (ORDER BY n ROWS 1 PRECEDING) f,
  writing(v) OVER (ORDER BY n) g, writing(v) OVER (ORDER BY n ROWS 1 PRECEDING) h FROM t ORDER BY n;
TABLE frames;
SELECT calls(v ORDER BY n), no_window(v ORDER BY n) FROM t;
SELECT calls('x') OVER (ROWS 1 PRECEDING);
SELECT no_window(v) OVER () FROM t;
SELECT not_moving(v) OVER (ROWS 1 PRECEDING) FROM t;
ALTER FUNCTION added STRICT;
TABLE frames;
ALTER FUNCTION removed STRICT;
TABLE frames;
