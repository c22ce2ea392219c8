-- The name of a user-defined type can be called as a cast, and stored calls follow the type.
CREATE TYPE mood AS ENUM ('sad', 'ok');
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TYPE pair AS (x int, y int);
SELECT mood('ok') > mood('sad'::text), positive(1), pg_typeof(casts_as_calls.positive('2'))::text;
SELECT positive(0);
SELECT pair('(1,2)');
SELECT mood(1);
CREATE VIEW v AS SELECT mood(t)::text AS m, positive(n) + 1 AS n FROM (VALUES ('ok', 1)) s (t, n);
ALTER TYPE mood RENAME TO feeling;
ALTER DOMAIN positive RENAME TO above;
SET search_path = '';
SELECT * FROM casts_as_calls.v;
SET search_path = casts_as_calls;
DROP DOMAIN above;
-- DROP of an operator or cast that does not exist
DROP OPERATOR IF EXISTS - (jsonb, jsonb), pg_catalog.+ (NONE, text), nowhere.+ (int, int), + (int, nothing) CASCADE;
DROP OPERATOR - (jsonb, jsonb);
DROP OPERATOR - (NONE, jsonb);
DROP OPERATOR - (nothing, jsonb);
DROP CAST IF EXISTS (text AS feeling);
DROP CAST IF EXISTS (int AS date);
DROP CAST (int AS date);
-- Only ASCII letters are folded in names.
CREATE TABLE Ärger ();
SELECT 'ÄRGER'::regclass::text;
