-- A view's text shows its user-defined casts, so that a dump does not depend on which casts are implicit by then.
CREATE TYPE grade AS ENUM ('a');
CREATE FUNCTION points(grade) RETURNS int IMMUTABLE RETURN 3;
CREATE CAST (grade AS int) WITH FUNCTION points AS IMPLICIT;
CREATE TABLE graded AS SELECT 'a'::grade AS g;
CREATE VIEW scores AS SELECT g / 2 AS half, abs(g), -g AS negated, make_interval(days => g) FROM graded WHERE g + g > 1;
DROP CAST (grade AS int);
CREATE CAST (grade AS int) WITH FUNCTION points;
DO $$BEGIN EXECUTE 'CREATE VIEW restored AS ' || pg_get_viewdef('scores'); END$$;
TABLE scores;
TABLE restored;
DROP VIEW scores, restored;
DROP TABLE graded;
DROP CAST (grade AS int);
DROP FUNCTION points;
DROP TYPE grade;
