-- Constants with backslashes in stored expressions are shown as standard strings.
CREATE TABLE escaped (a bytea DEFAULT '\x', "E'\\" text CHECK ("E'\\" ~ '^\d''E'));
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'escaped'::regclass;
SELECT pg_get_constraintdef(oid), pg_get_constraintdef(oid, true) FROM pg_constraint WHERE conrelid = 'escaped'::regclass;
DROP TABLE escaped;
