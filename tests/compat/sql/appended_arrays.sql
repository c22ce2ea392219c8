-- Appending to an array variable changes no other value, although it does not always copy the array.
CREATE FUNCTION grown(a int[]) RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE b int[]; c int[] := '{0}'; short numeric(3, 1)[] := '{}'; kept int[][]; r record; n int;
BEGIN
  FOR i IN 1..3 LOOP a := array_append(a, i); a := a || -i; b := a; a := a || NULL::int; c := c || i; END LOOP;
  RETURN NEXT concat_ws(' ', a, b, c);
  FOR r IN SELECT 7 AS x UNION ALL SELECT 8 LOOP c := c || r.x; c := array_cat(c, ARRAY[r.x]); END LOOP;
  c := c || c; c := c || '{}'; c := c || NULL::int[]; c := 9 || c; c := c || (SELECT 5); b := c || 1; c := c || 2.6;
  FOREACH n IN ARRAY b LOOP b := b || n; END LOOP;
  RETURN NEXT concat_ws(' ', b, c);
  FOR i IN 1..3 LOOP short := short || (i / 3.0); kept := kept || ARRAY[[i, i]]; END LOOP;
  kept := kept || ARRAY[4, 4];
  RETURN NEXT concat_ws(' ', short, kept);
  BEGIN kept := kept || 1; EXCEPTION WHEN data_exception THEN RETURN NEXT SQLERRM; END;
  BEGIN c := c || 1 / 0; EXCEPTION WHEN division_by_zero THEN RETURN NEXT c; END;
END $$;
SELECT a, grown(a) FROM (VALUES ('{5}'::int[]), ('{}'), (NULL)) v (a);
CREATE TYPE pair AS (x int, y int);
DO $$ DECLARE a pair[]; BEGIN FOR i IN 1..3 LOOP a := a || ROW(i, i)::pair; END LOOP; RAISE NOTICE '%', a; END $$;
