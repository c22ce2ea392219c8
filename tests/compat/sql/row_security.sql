-- Row-level security: which rows each role can read and write.
CREATE ROLE rls_alice LOGIN;
CREATE ROLE rls_bob LOGIN;
CREATE ROLE rls_group NOLOGIN;
CREATE ROLE rls_bypass LOGIN BYPASSRLS;
CREATE ROLE rls_owner LOGIN;
GRANT rls_group TO rls_bob;
GRANT ALL ON SCHEMA row_security TO PUBLIC;
CREATE TABLE note (id int PRIMARY KEY, owner name, body text, level int DEFAULT 0, twice int GENERATED ALWAYS AS (id * 2) STORED);
ALTER TABLE note OWNER TO rls_owner;
INSERT INTO note (id, owner, body, level) VALUES (1, 'rls_alice', 'a1', 0), (2, 'rls_alice', 'a2', 1), (3, 'rls_bob', 'b1', 0), (4, 'rls_bob', 'b2', 2), (5, 'no_one', 'n', 0);
GRANT ALL ON note TO PUBLIC;
SELECT row_security_active('note');
-- connection alice as rls_alice
SELECT row_security_active('note');
SELECT id FROM note ORDER BY id;
ALTER TABLE note ENABLE ROW LEVEL SECURITY;
CREATE POLICY p ON note USING (true);
-- connection owner as rls_owner
ALTER TABLE note ENABLE ROW LEVEL SECURITY;
SELECT relrowsecurity, relforcerowsecurity FROM pg_class WHERE relname = 'note';
-- connection alice
SELECT row_security_active('note');
SELECT id FROM note ORDER BY id;
INSERT INTO note VALUES (10, 'rls_alice', 'x');
UPDATE note SET body = 'x';
DELETE FROM note;
-- connection bypass as rls_bypass
SELECT count(*) FROM note;
SELECT row_security_active('note');
-- connection owner
SELECT count(*) FROM note;
CREATE POLICY own ON note USING (owner = current_user);
CREATE POLICY own ON note USING (owner = current_user);
CREATE POLICY bad ON note FOR SELECT WITH CHECK (true);
CREATE POLICY bad ON note FOR INSERT USING (true);
CREATE POLICY bad ON note USING (id);
CREATE POLICY bad ON note USING (count(*) > 1);
CREATE POLICY bad ON note USING (row_number() OVER () = 1);
CREATE POLICY bad ON note USING (nope = 1);
CREATE POLICY bad ON note TO rls_missing USING (true);
CREATE POLICY bad ON nothere USING (true);
CREATE POLICY bad ON note AS SOMETHING USING (true);
CREATE POLICY public_notes ON note FOR SELECT TO PUBLIC, rls_bob USING (owner = 'no_one');
CREATE POLICY levels ON note AS RESTRICTIVE FOR ALL TO rls_group USING (level < 2);
SELECT * FROM pg_policies WHERE schemaname = 'row_security' ORDER BY policyname;
SELECT polname, polcmd, polpermissive, polroles = '{0}' AS all_roles, pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid) FROM pg_policy WHERE polrelid = 'note'::regclass ORDER BY 1;
-- connection alice
SELECT id, owner, body FROM note ORDER BY id;
SELECT count(*), max(id) FROM note;
COPY note (id, owner) TO STDOUT;
SELECT id FROM note WHERE id = 1;
SELECT id FROM note WHERE id = 3;
SELECT n.id, m.id FROM note n JOIN note m ON n.id < m.id ORDER BY 1, 2;
SELECT (SELECT count(*) FROM note), EXISTS (SELECT FROM note WHERE owner = 'rls_bob');
WITH w AS (SELECT * FROM note) SELECT count(*) FROM w;
INSERT INTO note VALUES (10, 'rls_alice', 'mine');
INSERT INTO note VALUES (11, 'rls_bob', 'not mine');
INSERT INTO note VALUES (1, 'rls_bob', 'not mine');
INSERT INTO note VALUES (NULL, 'rls_bob', 'not mine');
INSERT INTO note VALUES (3, 'rls_alice', 'collides with a hidden row');
INSERT INTO note SELECT id + 20, owner, body FROM note WHERE owner = 'rls_alice';
SELECT id FROM note ORDER BY id;
UPDATE note SET body = body || '!' RETURNING id, body;
UPDATE note SET owner = 'rls_bob' WHERE id = 1;
UPDATE note SET body = 'x' WHERE id = 5;
UPDATE note SET body = 'x' WHERE id = 3;
DELETE FROM note WHERE id = 5;
DELETE FROM note WHERE id > 9 RETURNING id;
SELECT id FROM note ORDER BY id FOR UPDATE;
SELECT id FROM note ORDER BY id FOR SHARE;
INSERT INTO note VALUES (2, 'rls_alice', 'up') ON CONFLICT (id) DO UPDATE SET body = excluded.body RETURNING id, body;
INSERT INTO note VALUES (3, 'rls_alice', 'up') ON CONFLICT (id) DO UPDATE SET body = excluded.body;
INSERT INTO note VALUES (2, 'rls_alice', 'up') ON CONFLICT (id) DO UPDATE SET owner = 'rls_bob';
INSERT INTO note VALUES (2, 'rls_bob', 'up') ON CONFLICT (id) DO UPDATE SET body = 'x';
INSERT INTO note VALUES (3, 'rls_alice', 'up') ON CONFLICT DO NOTHING;
INSERT INTO note VALUES (3, 'rls_alice', 'up') ON CONFLICT (id) DO NOTHING;
COPY (SELECT id FROM note ORDER BY id) TO STDOUT;
COPY note (id, owner) FROM STDIN;
12	rls_alice
\.
SET row_security = off;
SELECT id FROM note;
INSERT INTO note VALUES (12, 'rls_alice', 'x');
COPY note TO STDOUT;
SELECT 1;
RESET row_security;
SELECT count(*) FROM note;
PREPARE p AS SELECT id FROM note ORDER BY id;
EXECUTE p;
TRUNCATE note;
-- connection bob as rls_bob
SELECT id, owner, level FROM note ORDER BY id;
INSERT INTO note VALUES (30, 'rls_bob', 'b', 5);
INSERT INTO note VALUES (30, 'rls_bob', 'b', 1);
INSERT INTO note VALUES (31, 'no_one', 'b', 5);
UPDATE note SET level = 7 WHERE id = 30;
-- Changes of policies, and what depends on them.
-- connection owner
ALTER POLICY own ON note RENAME TO public_notes;
ALTER POLICY own ON note RENAME TO mine;
ALTER POLICY own ON note TO rls_bob;
ALTER POLICY mine ON note USING (owner = session_user) WITH CHECK (owner = session_user AND twice < 1000);
ALTER POLICY public_notes ON note WITH CHECK (true);
SELECT policyname, qual, with_check FROM pg_policies WHERE schemaname = 'row_security' ORDER BY policyname;
ALTER TABLE note RENAME COLUMN owner TO holder;
SELECT policyname, qual, with_check FROM pg_policies WHERE schemaname = 'row_security' ORDER BY policyname;
ALTER TABLE note ALTER COLUMN level TYPE bigint;
ALTER TABLE note DROP COLUMN holder;
COMMENT ON POLICY mine ON note IS 'about it';
SELECT obj_description(oid, 'pg_policy') FROM pg_policy WHERE polname = 'mine';
DROP POLICY nope ON note;
DROP POLICY IF EXISTS nope ON note;
DROP POLICY IF EXISTS nope ON nothere;
-- connection alice
SELECT id FROM note ORDER BY id;
INSERT INTO note VALUES (600, 'rls_alice', 'twice is 1200');
DROP POLICY mine ON note;
-- connection owner
ALTER TABLE note FORCE ROW LEVEL SECURITY;
SELECT id FROM note ORDER BY id;
SELECT row_security_active('note');
SET row_security = off;
SELECT id FROM note ORDER BY id;
RESET row_security;
ALTER TABLE note NO FORCE ROW LEVEL SECURITY;
ALTER TABLE note DROP COLUMN holder CASCADE;
SELECT policyname FROM pg_policies WHERE schemaname = 'row_security' ORDER BY policyname;
ALTER TABLE note DISABLE ROW LEVEL SECURITY;
-- connection alice
SELECT count(*) FROM note;
-- Subqueries in policies: which role they run as, and infinite recursion.
-- connection one
CREATE TABLE level (who name PRIMARY KEY, allowed int);
INSERT INTO level VALUES ('rls_alice', 1), ('rls_bob', 2);
CREATE TABLE document (id int PRIMARY KEY, level int, body text);
INSERT INTO document SELECT i, i % 3, 'd' || i FROM generate_series(1, 9) i;
GRANT ALL ON document TO PUBLIC;
ALTER TABLE document ENABLE ROW LEVEL SECURITY;
CREATE POLICY allowed ON document USING (level <= (SELECT allowed FROM level WHERE who = current_user));
-- connection alice
SELECT id FROM document ORDER BY id;
-- connection one
GRANT SELECT ON level TO PUBLIC;
-- connection alice
SELECT id FROM document ORDER BY id;
SELECT id FROM document WHERE id IN (1, 2, 3) ORDER BY id;
UPDATE document SET level = 2 WHERE id = 1;
UPDATE document SET level = 0 WHERE id = 1 RETURNING *;
INSERT INTO document VALUES (10, 2, 'no');
INSERT INTO document VALUES (10, 1, 'yes');
-- connection one
ALTER TABLE level RENAME TO clearance;
ALTER TABLE clearance RENAME COLUMN allowed TO up_to;
ALTER TABLE document RENAME TO paper;
ALTER TABLE paper RENAME COLUMN level TO secrecy;
-- connection alice
SELECT id FROM paper ORDER BY id;
-- connection one
DROP TABLE clearance;
ALTER TABLE clearance DROP COLUMN up_to;
ALTER TABLE clearance ENABLE ROW LEVEL SECURITY;
CREATE POLICY itself ON clearance USING (EXISTS (SELECT FROM clearance c WHERE c.who = current_user));
-- connection alice
SELECT * FROM clearance;
SELECT id FROM paper;
-- connection one
CREATE VIEW cleared AS SELECT who FROM clearance;
DROP VIEW cleared;
DROP POLICY itself ON clearance;
CREATE POLICY round ON clearance USING (EXISTS (SELECT FROM paper));
-- connection alice
SELECT id FROM paper;
SELECT who FROM clearance;
-- connection one
DROP TABLE clearance CASCADE;
SELECT count(*) FROM pg_policies WHERE schemaname = 'row_security';
-- Views read with their owner's policies, or with the reader's.
CREATE TABLE item (id int PRIMARY KEY, owner name);
INSERT INTO item VALUES (1, 'rls_alice'), (2, 'rls_bob'), (3, 'rls_owner');
GRANT ALL ON item TO PUBLIC;
ALTER TABLE item ENABLE ROW LEVEL SECURITY;
CREATE POLICY mine ON item USING (owner = current_user);
CREATE POLICY twos ON item TO rls_owner USING (id >= 2);
CREATE VIEW by_super AS SELECT * FROM item;
CREATE VIEW by_invoker WITH (security_invoker) AS SELECT * FROM item;
GRANT ALL ON by_super, by_invoker TO PUBLIC;
-- connection owner
CREATE VIEW by_owner AS SELECT * FROM item;
GRANT ALL ON by_owner TO PUBLIC;
SELECT * FROM item ORDER BY id;
-- connection alice
SELECT * FROM by_super ORDER BY id;
SELECT * FROM by_invoker ORDER BY id;
SELECT * FROM by_owner ORDER BY id;
UPDATE by_owner SET id = id + 10 RETURNING *;
UPDATE by_invoker SET id = id + 100 RETURNING *;
INSERT INTO by_owner VALUES (1, 'rls_bob');
INSERT INTO by_invoker VALUES (50, 'rls_bob');
INSERT INTO by_invoker VALUES (51, 'rls_alice') RETURNING *;
-- unordered
DELETE FROM by_owner RETURNING *;
-- Foreign-key checks see all rows.
-- connection one
CREATE TABLE child (id int PRIMARY KEY, item int REFERENCES item ON DELETE CASCADE);
GRANT ALL ON child TO PUBLIC;
ALTER TABLE child ENABLE ROW LEVEL SECURITY;
CREATE POLICY odd ON child USING (id % 2 = 1) WITH CHECK (true);
INSERT INTO item VALUES (200, 'rls_bob');
-- connection alice
INSERT INTO child VALUES (1, 200), (2, 200);
SELECT * FROM child;
-- connection bob
DELETE FROM item WHERE id = 200;
-- connection one
SELECT * FROM child;
-- A statement's own conditions are evaluated after the policies.
CREATE TABLE secret (id int PRIMARY KEY, owner name, word text);
INSERT INTO secret VALUES (1, 'rls_alice', '1'), (2, 'rls_bob', 'hidden');
GRANT ALL ON secret TO PUBLIC;
ALTER TABLE secret ENABLE ROW LEVEL SECURITY;
CREATE POLICY mine ON secret USING (owner = current_user);
-- connection alice
SELECT id FROM secret WHERE word::int > 0;
SELECT a.id FROM secret a JOIN secret b ON a.word::int = b.word::int;
SELECT id FROM secret WHERE word::int > 0 AND id IN (1, 2) ORDER BY word::int LIMIT 5;
UPDATE secret SET word = '2' WHERE word::int > 0;
SELECT a.id, s.id FROM generate_series(1, 3) a(id) LEFT JOIN secret s ON s.id = a.id AND s.word::int > 0 ORDER BY 1;
SELECT id FROM (SELECT * FROM secret OFFSET 0) s WHERE word::int > 0;
-- connection one
DROP TABLE note, paper, item, child, secret CASCADE;
REVOKE ALL ON SCHEMA row_security FROM PUBLIC;
DROP ROLE rls_alice, rls_bob, rls_group, rls_bypass, rls_owner;
-- Views as barriers.
CREATE ROLE rls_reader LOGIN;
GRANT ALL ON SCHEMA row_security TO PUBLIC;
CREATE TABLE word (id int PRIMARY KEY, shown bool, word text);
INSERT INTO word VALUES (1, true, '1'), (2, false, 'hidden'), (3, true, '3');
CREATE VIEW open_words WITH (security_barrier) AS SELECT id, word FROM word WHERE shown;
CREATE VIEW above AS SELECT * FROM open_words;
GRANT ALL ON open_words, above TO rls_reader;
-- connection reader as rls_reader
SELECT id FROM open_words WHERE word::int > 0 ORDER BY id;
SELECT id FROM above WHERE word::int > 0 AND id = 3;
SELECT o.id FROM open_words o JOIN above a ON a.id = o.id AND a.word::int = o.word::int ORDER BY 1;
UPDATE open_words SET word = word || '0' WHERE word::int > 0 RETURNING *;
UPDATE above SET word = word || '0' WHERE word::int > 0;
DELETE FROM above WHERE word::int > 100 RETURNING id;
SELECT count(*) FROM above;
-- connection one
DROP TABLE word CASCADE;
REVOKE ALL ON SCHEMA row_security FROM PUBLIC;
DROP ROLE rls_reader;
-- The roles that a policy applies to.
CREATE ROLE rls_one;
CREATE ROLE rls_two;
CREATE TABLE few (id int);
CREATE POLICY both ON few TO rls_one, rls_two USING (true);
CREATE POLICY single ON few TO rls_one USING (true);
DROP ROLE rls_one;
DROP OWNED BY rls_one;
SELECT policyname, roles FROM pg_policies WHERE tablename = 'few';
DROP ROLE rls_one;
DROP TABLE few;
DROP ROLE rls_two;
-- Policies that read several tables of a schema that is then renamed.
CREATE SCHEMA h1;
CREATE TABLE h1.other (id int PRIMARY KEY);
CREATE TABLE h1.a (id int PRIMARY KEY);
CREATE POLICY p ON h1.a USING (EXISTS (SELECT 1 FROM h1.other WHERE other.id = a.id));
CREATE POLICY q ON h1.other USING (id IN (SELECT a.id FROM h1.a JOIN h1.other o USING (id)));
ALTER SCHEMA h1 RENAME TO h2;
ALTER TABLE h2.other RENAME TO another;
SELECT schemaname, tablename, policyname FROM pg_policies WHERE schemaname = 'h2' ORDER BY 3;
DROP SCHEMA h2 CASCADE;
-- MERGE reads its target table, so it cannot create rows that its role cannot read.
CREATE SCHEMA merged;
CREATE ROLE rls_merger LOGIN;
GRANT ALL ON SCHEMA merged TO rls_merger;
CREATE TABLE merged.doc (id int PRIMARY KEY, kind int, note text);
INSERT INTO merged.doc VALUES (1, 1, 'a'), (2, 2, 'b');
CREATE POLICY reading ON merged.doc FOR SELECT USING (kind = 1);
CREATE POLICY writing ON merged.doc FOR UPDATE USING (true);
CREATE POLICY adding ON merged.doc FOR INSERT WITH CHECK (true);
ALTER TABLE merged.doc ENABLE ROW LEVEL SECURITY;
GRANT SELECT, INSERT, UPDATE ON merged.doc TO rls_merger;
CREATE TABLE merged.closed (id int);
INSERT INTO merged.closed VALUES (1);
GRANT UPDATE ON merged.closed TO rls_merger;
-- connection merger as rls_merger
MERGE INTO merged.doc d USING (SELECT 1 AS one) s ON d.id = s.one WHEN MATCHED THEN UPDATE SET kind = 2;
MERGE INTO merged.doc d USING (SELECT 1 AS one) s ON true WHEN MATCHED THEN UPDATE SET kind = 2;
MERGE INTO merged.doc d USING (SELECT 1 AS one) s ON d.id = s.one WHEN MATCHED THEN UPDATE SET note = 'c';
MERGE INTO merged.doc d USING (SELECT 3 AS three) s ON d.id = s.three WHEN NOT MATCHED THEN INSERT VALUES (3, 3, 'hidden');
MERGE INTO merged.closed USING (SELECT 1) s ON true WHEN MATCHED THEN DO NOTHING;
MERGE INTO merged.closed USING (SELECT 1) s ON true WHEN MATCHED THEN UPDATE SET id = 2;
-- connection one
SELECT * FROM merged.doc ORDER BY id;
DROP SCHEMA merged CASCADE;
DROP ROLE rls_merger;
