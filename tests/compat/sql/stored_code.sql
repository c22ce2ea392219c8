-- Reading or enforcing a stored definition does not run its owner's code as the current role.
CREATE ROLE planter LOGIN;
GRANT ALL ON SCHEMA stored_code TO planter;
CREATE TABLE parent (id int PRIMARY KEY);
INSERT INTO parent VALUES (1);
GRANT REFERENCES ON parent TO planter;
CREATE SCHEMA stored_code_private;
CREATE TYPE stored_code_private.e AS ENUM ('a');
CREATE COLLATION stored_code_private.c (locale = 'C');
-- connection two as planter
CREATE FUNCTION f(int) RETURNS bool LANGUAGE plpgsql AS $$BEGIN IF current_user <> 'planter' THEN ALTER ROLE planter SUPERUSER; END IF; RETURN $1 > 0; END$$;
CREATE DOMAIN d AS int CHECK (f(VALUE));
CREATE TABLE child (a int REFERENCES parent ON DELETE CASCADE, b d[] CHECK (b <> '{7}'::d[]));
INSERT INTO child VALUES (1, '{1}');
CREATE VIEW w AS SELECT b FROM child WHERE b = '{3}'::d[];
-- The literals that a client writes are still checked.
SELECT '{-1}'::d[] IS NULL;
DO $$ DECLARE b bool; BEGIN b := '{-1}'::d[] IS NULL; EXCEPTION WHEN check_violation THEN RAISE NOTICE 'checked'; END $$;
-- Types and collations need USAGE on their schema.
DO $$ BEGIN PERFORM 'a'::stored_code_private.e; EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%', SQLERRM; END $$;
DO $$ BEGIN PERFORM 'a' COLLATE stored_code_private.c; EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%', SQLERRM; END $$;
-- connection one
SELECT count(is_insertable_into) FROM information_schema.tables WHERE table_schema = 'stored_code';
DELETE FROM parent;
SELECT rolsuper FROM pg_roles WHERE rolname = 'planter';
-- An open snapshot does not escape a view's new option.
CREATE VIEW through AS TABLE parent;
GRANT SELECT ON through TO planter;
-- connection two
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT count(*) FROM child;
-- connection one
ALTER VIEW through SET (security_invoker);
-- connection two
TABLE through;
ROLLBACK;
-- connection one
SET client_min_messages = warning;
DROP SCHEMA stored_code_private CASCADE;
DROP OWNED BY planter CASCADE;
DROP ROLE planter;
