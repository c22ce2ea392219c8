-- Pages, holes and truncation.
SELECT lo_from_bytea(9001, repeat('abcdefg', 1000)::bytea), lo_create(9002);
SELECT lo_create(9001);
SELECT lo_put(9001, 2040, repeat('x', 2060)::bytea), lo_put(9002, 5000, 'far'), lo_put(9002, 3, 'near');
SELECT md5(lo_get(9001)), md5(lo_get(9002)), lo_get(9002, 4998, 100), lo_get(9002, 3000, 2), lo_get(9002, 9000, 1);
SELECT lo_get(9001, -1, 1);
SELECT lo_get(9001, 1, -1);
SELECT lo_get(9999);
SELECT lo_put(9001, 4398046509055, 'ab');
SELECT lo_put(9001, 0, 'new'), lo_get(9001, 0, 4);
SELECT loid, pageno, length(data), md5(data) FROM pg_largeobject WHERE loid BETWEEN 9001 AND 9002 ORDER BY 1, 2;
SELECT count(*) FROM pg_largeobject_metadata WHERE oid IN (9002, NULL, 9002, 4294967295) AND oid > 9001;
BEGIN;
SELECT lo_open(9001, 131072), lo_open(9001, 262144);
SELECT lowrite(0, 'ABC'), lo_tell(0), loread(0, 2), loread(0, -1), loread(1, 5);
SELECT lo_truncate(0, 2048), lo_lseek(0, -2, 2), loread(0, 9), lo_lseek(1, 0, 2);
SELECT lo_truncate64(0, 5000000000), lo_lseek64(0, -1, 2), lowrite(0, 'yz'), lo_tell64(0);
SELECT pageno, length(data) FROM pg_largeobject WHERE loid = 9001 ORDER BY 1;
-- A descriptor ends with its savepoint, but keeps its position.
SAVEPOINT a;
SELECT lo_tell(0);
ROLLBACK TO a;
SELECT lo_get(9001);
ROLLBACK TO a;
SELECT lowrite(1, 'x');
ROLLBACK TO a;
SELECT lo_lseek(0, 0, 3);
ROLLBACK TO a;
SELECT lo_truncate(0, -1);
ROLLBACK TO a;
SELECT lo_open(9002, 262144), lo_lseek(0, 0, 0), lowrite(0, '12'), lo_close(1);
ROLLBACK TO a;
SELECT loread(0, 2), lo_get(9001, 0, 3);
SELECT lo_tell(2);
ROLLBACK TO a;
SELECT lo_open(9002, 262144);
RELEASE a;
SAVEPOINT b;
ROLLBACK TO b;
SELECT lo_tell(1), lo_unlink(9002);
SELECT lo_tell(1);
ROLLBACK;
SELECT lo_tell(0);
SELECT lo_open(9001, 262144);
SELECT lo_tell(0);
SELECT lo_open(9001, 1);
-- Only a descriptor for reading keeps its snapshot.
BEGIN;
SELECT lo_open(9001, 262144), lo_open(9001, 393216);
-- connection two
SELECT lo_put(9001, 0, 'two');
-- connection one
SELECT loread(0, 4), loread(1, 4);
SET TRANSACTION READ ONLY;
SELECT lowrite(1, 'x');
ROLLBACK;
-- The system catalogs show the objects as of the start of the statement.
SELECT lo_from_bytea(9004, 'old'), EXISTS (SELECT FROM pg_largeobject_metadata WHERE oid = 9004), EXISTS (SELECT FROM pg_largeobject WHERE loid = 9004);
BEGIN;
DECLARE pages CURSOR FOR SELECT data FROM pg_largeobject WHERE loid = 9004;
DECLARE objects CURSOR FOR SELECT oid FROM pg_largeobject_metadata WHERE oid::text = '9004';
-- connection two
SELECT lo_put(9004, 0, 'new');
-- connection one
FETCH pages;
SELECT lo_unlink(9004);
FETCH objects;
COMMIT;
-- Routines, cursors, defaults and rewrites.
DO $$ DECLARE o oid := lo_creat(-1); d int := lo_open(o, 131072); BEGIN
  PERFORM lowrite(d, 'kept');
  BEGIN PERFORM lowrite(d, 'lost'); RAISE 'undo'; EXCEPTION WHEN OTHERS THEN d := lowrite(d, '!'); END;
  COMMIT;
  RAISE NOTICE '% %', lo_get(o), lo_open(o, 262144);
  d := lo_unlink(o);
END $$;
CREATE TABLE t (id int PRIMARY KEY, body bytea, extra oid DEFAULT lo_from_bytea(0, 'default'));
INSERT INTO t VALUES (1, 'one');
COPY t (id, body) FROM STDIN;
2	two
3	\N
\.
ALTER TABLE t ALTER body TYPE oid USING lo_from_bytea(0, body);
ALTER TABLE t ADD more oid DEFAULT lo_create(0);
BEGIN;
DECLARE c CURSOR FOR SELECT lo_get(body), loread(lo_open(extra, 262144), 3), extra < more FROM t ORDER BY id;
FETCH c;
SELECT lo_put(body, 0, 'X') FROM t ORDER BY id;
FETCH ALL c;
COMMIT;
CREATE TABLE used AS SELECT unnest(ARRAY[body, extra, more]) AS o FROM t;
ALTER TABLE t ALTER body TYPE text USING convert_from(lo_get(body), 'UTF8');
SELECT id, body FROM t ORDER BY id;
SELECT sum(lo_unlink(m.oid)) FROM pg_largeobject_metadata m JOIN used ON m.oid = o;
BEGIN;
CREATE FUNCTION report() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '%', (SELECT (classid, objid, command_tag, object_type, object_identity) FROM pg_event_trigger_ddl_commands());
END $$;
CREATE EVENT TRIGGER report ON ddl_command_end EXECUTE FUNCTION report();
ALTER LARGE OBJECT 9001 OWNER TO pg_monitor;
COMMENT ON LARGE OBJECT 9001 IS 'x';
GRANT ALL ON LARGE OBJECT 9001 TO PUBLIC;
SELECT pg_identify_object(2613, 9001, 0)::text, pg_identify_object(2613, 9999, 0)::text;
ROLLBACK;
-- Privileges.
CREATE ROLE lo_owner;
CREATE ROLE lo_other IN ROLE pg_write_all_data;
GRANT SELECT ON LARGE OBJECT 9001, 9002 TO lo_other WITH GRANT OPTION;
GRANT INSERT ON LARGE OBJECT 9001 TO lo_other;
GRANT ALL ON LARGE OBJECT 9999 TO lo_other;
GRANT ALL ON LARGE OBJECT 1.5 TO lo_other;
ALTER LARGE OBJECT 9001 OWNER TO lo_owner;
COMMENT ON LARGE OBJECT 9001 IS 'first';
COMMENT ON LARGE OBJECT 9001 IS 'second';
SET SESSION AUTHORIZATION lo_other;
SELECT lo_get(9001, 0, 1), lo_create(9003);
SELECT lo_put(9001, 0, 'x');
SELECT lo_open(9001, 131072);
SELECT lo_unlink(9001);
COMMENT ON LARGE OBJECT 9001 IS NULL;
ALTER LARGE OBJECT 9001 OWNER TO lo_other;
ALTER LARGE OBJECT 9003 OWNER TO lo_owner;
GRANT SELECT, UPDATE ON LARGE OBJECT 9001 TO PUBLIC;
SELECT count(*) FROM pg_largeobject;
SET lo_compat_privileges = on;
SET SESSION AUTHORIZATION lo_owner;
SELECT lo_get(9003);
SELECT lo_open(9003, 262144);
GRANT SELECT ON LARGE OBJECT 9003 TO lo_owner;
REVOKE ALL ON LARGE OBJECT 9001 FROM lo_other;
RESET SESSION AUTHORIZATION;
SET lo_compat_privileges = on;
SET ROLE lo_owner;
SELECT lo_put(9003, 0, 'x');
RESET ROLE;
RESET lo_compat_privileges;
CREATE VIEW listed AS SELECT oid, lomowner::regrole::text, lomacl::text, obj_description(oid, 'pg_largeobject')
  FROM pg_largeobject_metadata WHERE oid BETWEEN 9000 AND 9999 ORDER BY 1;
TABLE listed;
SELECT pg_describe_object(classid, objid, 0), deptype FROM pg_shdepend WHERE refobjid = 'lo_other'::regrole ORDER BY 1;
DROP ROLE lo_owner;
DROP OWNED BY lo_other;
REASSIGN OWNED BY lo_owner TO lo_other;
TABLE listed;
DROP OWNED BY lo_other;
DROP ROLE lo_owner, lo_other;
SELECT lo_unlink(9002), obj_description(9001, 'pg_largeobject');
SELECT count(*) FROM pg_largeobject WHERE loid BETWEEN 9000 AND 9999;
