-- The whole row of a function in FROM has the function's result type.
CREATE TYPE p AS (a int, b varchar(3));
CREATE TABLE h (v p[]);
INSERT INTO h VALUES (ARRAY[(1, 'a')::p, (2, 'b')::p]);
CREATE FUNCTION rows_of() RETURNS SETOF p LANGUAGE sql AS $$SELECT 1, 'a'$$;
SELECT pg_typeof(x)::text, to_json(x) FROM rows_of() x (c, d);
SELECT pg_typeof(x)::text, to_json(x) FROM rows_of() WITH ORDINALITY x;
SELECT pg_typeof(x)::text, x IS NULL FROM h LEFT JOIN rows_of() x ON false;
UPDATE h SET v = ARRAY(SELECT x FROM unnest(v) x WHERE a <> 1) RETURNING v::text;
INSERT INTO h SELECT array_agg(x) FROM jsonb_populate_recordset(NULL::p, '[{"a": 3}]') x RETURNING v::text;
CREATE VIEW whole AS SELECT x FROM rows_of() x;
SELECT (x).b FROM whole;
