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
-- A partition's own foreign key becomes the copy of its parent's, and is validated if that is valid.
CREATE TABLE owners (id int PRIMARY KEY);
INSERT INTO owners VALUES (1);
CREATE TABLE pets (k int, owner int CONSTRAINT pets_owner REFERENCES owners) PARTITION BY LIST (k);
CREATE VIEW pet_keys AS SELECT conrelid::regclass::text t, conname, convalidated, conparentid <> 0 is_copy FROM pg_constraint WHERE confrelid = 'owners'::regclass;
CREATE TABLE cats (k int, owner int) PARTITION BY LIST (owner);
CREATE TABLE all_cats PARTITION OF cats DEFAULT;
INSERT INTO cats VALUES (1, 1), (1, 2);
ALTER TABLE cats ADD CONSTRAINT cats_owner FOREIGN KEY (owner) REFERENCES owners NOT VALID;
ALTER TABLE pets ATTACH PARTITION cats FOR VALUES IN (1);
DELETE FROM cats WHERE owner = 2;
ALTER TABLE pets ATTACH PARTITION cats FOR VALUES IN (1);
CREATE TABLE dogs (k int, owner int CONSTRAINT dogs_owner REFERENCES owners NOT ENFORCED);
ALTER TABLE pets ATTACH PARTITION dogs FOR VALUES IN (2);
SELECT * FROM pet_keys ORDER BY 1, 2;
ALTER TABLE pets ALTER CONSTRAINT pets_owner NOT ENFORCED;
ALTER TABLE pets ATTACH PARTITION dogs FOR VALUES IN (2);
CREATE TABLE mice (k int, owner int CONSTRAINT mice_owner REFERENCES owners);
ALTER TABLE pets ATTACH PARTITION mice FOR VALUES IN (3);
ALTER TABLE pets DROP CONSTRAINT pets_owner;
-- Under a key that is NOT VALID
ALTER TABLE pets ADD CONSTRAINT pets_owner FOREIGN KEY (owner) REFERENCES owners NOT VALID;
ALTER TABLE pets ATTACH PARTITION mice FOR VALUES IN (3);
CREATE TABLE rats AS SELECT 4 k, 9 AS owner;
ALTER TABLE pets ATTACH PARTITION rats FOR VALUES IN (4);
CREATE TABLE fish AS SELECT 5 k, 1 AS owner;
ALTER TABLE pets ATTACH PARTITION fish FOR VALUES IN (5);
CREATE TABLE birds AS SELECT 6 k, 9 AS owner;
ALTER TABLE birds ADD CONSTRAINT birds_owner FOREIGN KEY (owner) REFERENCES owners NOT VALID;
ALTER TABLE pets ATTACH PARTITION birds FOR VALUES IN (6);
CREATE TABLE frogs PARTITION OF pets FOR VALUES IN (7);
CREATE TABLE newts (k int, owner int) PARTITION BY LIST (owner);
CREATE TABLE all_newts PARTITION OF newts DEFAULT;
ALTER TABLE pets ATTACH PARTITION newts FOR VALUES IN (8);
SELECT * FROM pet_keys ORDER BY 1, 2;
ALTER TABLE pets VALIDATE CONSTRAINT pets_owner;
DELETE FROM pets WHERE owner = 9;
ALTER TABLE pets VALIDATE CONSTRAINT pets_owner;
SELECT * FROM pet_keys ORDER BY 1, 2;
-- The catalog columns of PostgreSQL 18
ALTER TABLE owners ADD CONSTRAINT hoped CHECK (id > 5) NOT ENFORCED;
CREATE TABLE stay (room int4range, during daterange, CONSTRAINT stay_key UNIQUE (room, during WITHOUT OVERLAPS), CONSTRAINT stay_self FOREIGN KEY (room, PERIOD during) REFERENCES stay (room, PERIOD during));
SELECT conname, conenforced, conperiod FROM pg_constraint WHERE conrelid IN ('owners'::regclass, 'stay'::regclass) AND contype <> 'n' ORDER BY 1;
ANALYZE owners;
SELECT relallfrozen, range_empty_frac, range_length_histogram IS NULL, range_bounds_histogram IS NULL FROM pg_class, pg_stats WHERE oid = 'owners'::regclass AND (schemaname, tablename) = (current_schema, relname);
