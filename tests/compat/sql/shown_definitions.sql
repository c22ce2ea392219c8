-- Definitions as pg_dump prints them: backslashes, casts of operators, TRIM, and keys that are declared twice.
CREATE TABLE shown (a bytea DEFAULT '\x', "E'\\" text CHECK ("E'\\" ~ '^\d''E'), n int CONSTRAINT named UNIQUE, m int UNIQUE UNIQUE, d jsonb, b bool GENERATED ALWAYS AS ((d -> 'b')::bool) STORED, t text CHECK (trim(t) <> '' AND trim(LEADING 'x' FROM t) <> ''), PRIMARY KEY (n));
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'shown'::regclass ORDER BY adnum;
SELECT conname, pg_get_constraintdef(oid), pg_get_constraintdef(oid, true) FROM pg_constraint WHERE conrelid = 'shown'::regclass ORDER BY 1;
DROP TABLE shown;
