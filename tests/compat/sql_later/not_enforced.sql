-- Checks and foreign keys that are NOT ENFORCED.
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE t (a int CHECK (a > 0) NOT ENFORCED, p int, CONSTRAINT fk FOREIGN KEY (p) REFERENCES parent ON DELETE CASCADE DEFERRABLE NOT ENFORCED, CHECK (a < 9) ENFORCED);
INSERT INTO parent VALUES (1), (2);
INSERT INTO t VALUES (-1, 1), (-2, 7);
INSERT INTO t VALUES (9, 1);
COPY t FROM STDIN;
-3	8
\.
DELETE FROM parent WHERE id = 1;
SELECT * FROM t WHERE a < 0 ORDER BY a;
SELECT conname, pg_get_constraintdef(oid), convalidated FROM pg_constraint WHERE conrelid = 't'::regclass ORDER BY 1;
ALTER TABLE t ALTER a TYPE bigint, ALTER p TYPE bigint;
ALTER TABLE t VALIDATE CONSTRAINT fk;
ALTER TABLE t ALTER CONSTRAINT t_a_check ENFORCED;
ALTER TABLE t ALTER CONSTRAINT fk ENFORCED;
UPDATE t SET p = 2;
ALTER TABLE t ALTER CONSTRAINT fk ENFORCED;
SELECT pg_get_constraintdef(oid), convalidated FROM pg_constraint WHERE conrelid = 't'::regclass AND conname = 'fk';
INSERT INTO t VALUES (1, 7);
DELETE FROM parent;
SELECT count(*) FROM t;
INSERT INTO parent VALUES (3);
INSERT INTO t VALUES (1, 3);
ALTER TABLE t ALTER CONSTRAINT fk NOT ENFORCED;
DELETE FROM parent;
SELECT * FROM t;
DROP TABLE parent;
CREATE TABLE x (a int UNIQUE NOT ENFORCED);
CREATE TABLE x (a int, PRIMARY KEY (a) ENFORCED);
CREATE TABLE x (a int, CHECK (a > 0) ENFORCED NOT ENFORCED);
CREATE DOMAIN x AS int CHECK (VALUE > 0) NOT ENFORCED;
CREATE TABLE lax () INHERITS (t);
CREATE TABLE firm (CONSTRAINT t_a_check CHECK (a > 0)) INHERITS (t);
INSERT INTO lax VALUES (-1);
INSERT INTO firm VALUES (-1);
-- A partition's bound is checked although such a constraint implies it.
CREATE TABLE parted (k int REFERENCES parent NOT ENFORCED) PARTITION BY LIST (k);
CREATE TABLE one (k int CHECK (k IS NOT NULL AND k = 1) NOT ENFORCED);
INSERT INTO one VALUES (2);
ALTER TABLE parted ATTACH PARTITION one FOR VALUES IN (1);
ALTER TABLE parted ATTACH PARTITION one FOR VALUES IN (2);
ALTER TABLE parted ALTER CONSTRAINT parted_k_fkey ENFORCED;
INSERT INTO parent VALUES (2);
ALTER TABLE parted ALTER CONSTRAINT parted_k_fkey ENFORCED;
DELETE FROM parent;
ALTER TABLE parted DROP CONSTRAINT parted_k_fkey;
DELETE FROM parent;
ALTER TABLE parted ADD CONSTRAINT later FOREIGN KEY (k) REFERENCES parent NOT VALID;
INSERT INTO parted VALUES (2);
ALTER TABLE parted VALIDATE CONSTRAINT later;
CREATE TABLE three (k int CONSTRAINT own REFERENCES parent);
ALTER TABLE parted ATTACH PARTITION three FOR VALUES IN (3);
SELECT conname, convalidated, conparentid <> 0 FROM pg_constraint WHERE conrelid = 'three'::regclass;
DELETE FROM lax;
ALTER TABLE lax ADD CONSTRAINT t_a_check CHECK (a > 0);
INSERT INTO lax VALUES (-1);

-- The information schema says which constraints are enforced.
CREATE TABLE shown (id int PRIMARY KEY, up int REFERENCES shown NOT ENFORCED, CHECK (id > 0) NOT ENFORCED);
SELECT constraint_name, enforced FROM information_schema.table_constraints
WHERE table_name = 'shown' AND constraint_name NOT LIKE '%not_null' ORDER BY 1;
