-- Triggers: order of firing, row changes, conditions, transition tables, deferral, views, switches, DDL and catalogs.
CREATE TABLE t (id int PRIMARY KEY, gone int, v int, note text, g int GENERATED ALWAYS AS (v * 2) STORED);
ALTER TABLE t DROP COLUMN gone;
CREATE INDEX ON t (v);
CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '% % % % on % at %: % to %, %',
    TG_NAME, TG_WHEN, TG_LEVEL, TG_OP, TG_TABLE_NAME, pg_trigger_depth(), OLD, NEW,
    (TG_ARGV[0], TG_ARGV[array_upper(TG_ARGV, 1)], TG_ARGV[1:2]); IF TG_LEVEL = 'STATEMENT'
    THEN RETURN NULL; END IF; RETURN coalesce(NEW, OLD); END $$;
CREATE TRIGGER bs BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON t EXECUTE FUNCTION tell();
CREATE TRIGGER br BEFORE INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE PROCEDURE tell(1, 'it''s', word, 2.50);
CREATE TRIGGER ar AFTER INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION tell();
CREATE TRIGGER "as" AFTER INSERT OR UPDATE OR DELETE OR TRUNCATE ON t FOR STATEMENT EXECUTE FUNCTION tell();
INSERT INTO t VALUES (1, 1), (2, 2) RETURNING *;
UPDATE t SET v = v + 1 WHERE id = 1;
UPDATE t SET v = 0 WHERE false;
INSERT INTO t VALUES (2, 5), (3, 5) ON CONFLICT (id) DO UPDATE SET v = excluded.v RETURNING *;
INSERT INTO t VALUES (2, 5) ON CONFLICT DO NOTHING;
MERGE INTO t USING (VALUES (3)) s (n) ON id = n WHEN MATCHED AND v = 0 THEN UPDATE SET v = 1 WHEN MATCHED THEN DELETE
    WHEN NOT MATCHED THEN INSERT VALUES (n);
WITH added AS (INSERT INTO t VALUES (7, 7) RETURNING id) INSERT INTO t SELECT id + 1 FROM added;
COPY t (id, v) FROM STDIN;
10	1
11	2
\.
COPY t (id, v) FROM STDIN;
\.
CREATE VIEW plain AS SELECT id, v FROM t;
CREATE TRIGGER unused BEFORE DELETE ON plain EXECUTE FUNCTION tell();
DELETE FROM plain WHERE id = 11;
TRUNCATE t;

-- Switches
ALTER TABLE t DISABLE TRIGGER USER;
INSERT INTO t VALUES (1, 1), (2, 2), (3, 3);
ALTER TABLE t ENABLE REPLICA TRIGGER br, ENABLE ALWAYS TRIGGER ar, ENABLE TRIGGER bs;
UPDATE t SET v = v WHERE id = 1;
SET session_replication_role = replica;
UPDATE t SET v = v WHERE id = 1;
RESET session_replication_role;
ALTER TABLE t ENABLE TRIGGER missing;
SELECT tgname, tgtype, tgenabled, tgnargs, tgargs, tgattr::text, pg_get_triggerdef(oid, true) FROM pg_trigger
    WHERE tgrelid = 't'::regclass ORDER BY 1;
SELECT trigger_name, event_manipulation, action_order, action_statement, action_orientation, action_timing
    FROM information_schema.triggers WHERE trigger_schema = current_schema ORDER BY 1, 2;
ALTER TABLE t DISABLE TRIGGER ALL;

-- A BEFORE trigger changes columns that the statement does not assign, or skips the row.
CREATE FUNCTION adjust() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF NEW.note = 'skip' THEN RETURN NULL; END IF; IF
    NEW.note = 'move' THEN NEW.id := NEW.id + 10; END IF; NEW.v := NEW.v + 100; RETURN NEW; END $$;
CREATE TRIGGER adjust BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION adjust();
UPDATE t SET note = (ARRAY['skip', 'move', 'stay'])[id] WHERE id BETWEEN 1 AND 3;
SELECT * FROM t WHERE v > 100 ORDER BY v;
INSERT INTO t VALUES (4, 0, 'skip'), (5, 0, NULL) RETURNING *;
INSERT INTO t VALUES (2, 0, 'move');
DROP TRIGGER adjust ON t;

-- WHEN and UPDATE OF
CREATE TRIGGER w1 AFTER UPDATE ON t FOR EACH ROW WHEN (OLD.* IS DISTINCT FROM NEW.*) EXECUTE FUNCTION tell();
CREATE TRIGGER w2 BEFORE UPDATE OF note, g ON t FOR EACH ROW WHEN (OLD.v < 50 AND NEW.note <> 'x') EXECUTE FUNCTION tell();
CREATE TRIGGER w3 BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
UPDATE t SET note = 'y' WHERE id = 1;
DROP TRIGGER w3 ON t;
UPDATE t SET note = 'y' WHERE id = 1;
ALTER TABLE t RENAME note TO remark;
ALTER TRIGGER w2 ON t RENAME TO w4;
COMMENT ON TRIGGER w4 ON t IS 'renamed';
SELECT pg_get_triggerdef(oid), pg_get_triggerdef(oid, true), obj_description(oid, 'pg_trigger') FROM pg_trigger
    WHERE tgrelid = 't'::regclass AND tgname LIKE 'w%' ORDER BY tgname;
ALTER TABLE t ALTER remark TYPE varchar;
ALTER TABLE t DROP COLUMN remark;
ALTER TABLE t DROP COLUMN remark CASCADE;
CREATE OR REPLACE TRIGGER w1 AFTER DELETE ON t EXECUTE FUNCTION tell('replaced');
DELETE FROM t WHERE id = 5;
CREATE TRIGGER w1 AFTER DELETE ON t EXECUTE FUNCTION tell();
CREATE TRIGGER x BEFORE INSERT ON t FOR EACH ROW WHEN (OLD.v = 1) EXECUTE FUNCTION tell();
CREATE TRIGGER x BEFORE INSERT ON t FOR EACH ROW WHEN (NEW.g = 1) EXECUTE FUNCTION tell();
CREATE TRIGGER x BEFORE INSERT ON t FOR EACH ROW WHEN ((SELECT true)) EXECUTE FUNCTION tell();
CREATE TRIGGER x INSTEAD OF INSERT ON t FOR EACH ROW EXECUTE FUNCTION tell();
CREATE TRIGGER x BEFORE INSERT ON t REFERENCING NEW TABLE n EXECUTE FUNCTION tell();
CREATE TRIGGER x BEFORE INSERT OR INSERT ON t EXECUTE FUNCTION tell();
CREATE TRIGGER x BEFORE INSERT ON t EXECUTE FUNCTION now();
CREATE TRIGGER x BEFORE INSERT ON t EXECUTE FUNCTION missing();
DROP TRIGGER IF EXISTS x ON t;
DROP TRIGGER x ON t;

-- A trigger that changes a row which the statement has yet to change, or the table's definition
CREATE FUNCTION run() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF pg_trigger_depth() = 1 THEN EXECUTE TG_ARGV[0]; END
    IF; RETURN coalesce(NEW, OLD); END $$;
CREATE OR REPLACE TRIGGER w1 BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION run('DELETE FROM t WHERE id = 3');
UPDATE t SET v = 9 WHERE id BETWEEN 1 AND 3;
CREATE OR REPLACE TRIGGER w1 AFTER UPDATE ON t FOR EACH ROW EXECUTE FUNCTION run('TRUNCATE t');
UPDATE t SET v = 9 WHERE id = 1;
DROP TRIGGER w1 ON t;
CREATE TABLE flagged (flag boolean);
CREATE TRIGGER w AFTER INSERT ON flagged FOR EACH ROW WHEN (NEW.flag) EXECUTE FUNCTION tell();
INSERT INTO flagged VALUES (true), (false), (NULL);

-- Foreign key actions share the statement's transition tables.
CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES t ON DELETE CASCADE ON UPDATE CASCADE);
INSERT INTO c VALUES (1, 1), (2, 3);
CREATE FUNCTION changes() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '% %', TG_OP,
    (SELECT array_agg(o::text ORDER BY id) FROM before o); RETURN NULL; END $$;
CREATE TRIGGER gone AFTER DELETE ON c REFERENCING OLD TABLE AS before EXECUTE FUNCTION changes();
CREATE TRIGGER moved AFTER UPDATE ON c REFERENCING NEW TABLE later OLD TABLE before FOR EACH ROW EXECUTE FUNCTION changes();
CREATE TRIGGER b BEFORE UPDATE OR DELETE ON c EXECUTE FUNCTION tell();
UPDATE t SET id = id + 20 WHERE id BETWEEN 1 AND 3;
BEGIN;
DELETE FROM t WHERE id > 20;
ROLLBACK;
ALTER TABLE c DISABLE TRIGGER ALL;
INSERT INTO c VALUES (3, 99);
ALTER TABLE c ENABLE TRIGGER ALL;
INSERT INTO c VALUES (4, 99);
SET session_replication_role = replica;
INSERT INTO c VALUES (4, 99);
DELETE FROM c WHERE p = 99;
RESET session_replication_role;

-- Constraint triggers
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON c INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION tell();
INSERT INTO c VALUES (5);
BEGIN;
INSERT INTO c VALUES (6);
SAVEPOINT s;
SET CONSTRAINTS late IMMEDIATE;
INSERT INTO c VALUES (7);
ROLLBACK TO s;
INSERT INTO c VALUES (8);
SET CONSTRAINTS ALL IMMEDIATE;
SET CONSTRAINTS ALL DEFERRED;
INSERT INTO c VALUES (9);
COMMIT;
BEGIN;
INSERT INTO c VALUES (10);
TRUNCATE c;
ROLLBACK;
SELECT conname, contype, condeferred, pg_get_constraintdef(c.oid), pg_get_triggerdef(t.oid, true) FROM pg_constraint c
    JOIN pg_trigger t ON tgconstraint = c.oid WHERE conrelid = 'c'::regclass AND NOT tgisinternal;

-- A statement's deferred events precede those of the statements in its AFTER triggers.
CREATE TABLE ordered (id int);
CREATE TRIGGER a AFTER INSERT ON ordered FOR EACH ROW EXECUTE FUNCTION run('INSERT INTO ordered VALUES (0)');
CREATE CONSTRAINT TRIGGER b AFTER INSERT ON ordered INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION tell();
INSERT INTO ordered VALUES (1), (2);
DROP TABLE ordered;

-- INSTEAD OF
CREATE VIEW totals AS SELECT p, count(*) AS n FROM c GROUP BY p;
CREATE VIEW over_totals AS SELECT n AS amount, p FROM totals WHERE p > 21;
ALTER VIEW totals ALTER n SET DEFAULT 42;
CREATE TRIGGER i INSTEAD OF INSERT OR UPDATE ON totals FOR EACH ROW EXECUTE FUNCTION tell();
CREATE TRIGGER s AFTER INSERT OR UPDATE ON totals EXECUTE FUNCTION tell();
INSERT INTO totals VALUES (1) RETURNING *;
UPDATE totals SET n = n + t.v FROM t WHERE t.id = p AND p = 21 RETURNING totals, t.v;
UPDATE over_totals SET amount = 0 RETURNING *;
DELETE FROM totals;
COPY totals FROM STDIN;
3	4
\.
SELECT pg_relation_is_updatable('over_totals', true), pg_relation_is_updatable('totals', false), is_trigger_updatable,
    is_trigger_deletable FROM information_schema.views WHERE table_name = 'totals' AND table_schema = current_schema;

-- Row security checks the row that the trigger returns, and actions fire BEFORE triggers as the table's owner.
CREATE ROLE trigger_user;
DO $$ BEGIN EXECUTE format('GRANT USAGE ON SCHEMA %I TO trigger_user', current_schema); END $$;
CREATE FUNCTION who() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '% %', TG_WHEN, current_user; IF TG_OP =
    'INSERT' THEN NEW.v := -NEW.v; END IF; RETURN coalesce(NEW, OLD); END $$;
CREATE TRIGGER who BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION who();
CREATE TRIGGER who1 BEFORE DELETE ON c FOR EACH ROW EXECUTE FUNCTION who();
CREATE TRIGGER who2 AFTER DELETE ON c FOR EACH ROW EXECUTE FUNCTION who();
ALTER TABLE t ENABLE ROW LEVEL SECURITY;
CREATE POLICY positive ON t USING (true) WITH CHECK (g > 0);
GRANT SELECT, INSERT, DELETE ON t TO trigger_user;
SET ROLE trigger_user;
INSERT INTO t VALUES (30, 1);
INSERT INTO t VALUES (30, -1);
DELETE FROM t WHERE id = 21;
UPDATE totals SET n = 0;
CREATE TRIGGER x AFTER INSERT ON t EXECUTE FUNCTION who();
DROP TRIGGER who ON t;
SET session_replication_role = replica;
RESET ROLE;
DROP FUNCTION who();
DROP FUNCTION who() CASCADE;
DROP OWNED BY trigger_user;
DROP ROLE trigger_user;
