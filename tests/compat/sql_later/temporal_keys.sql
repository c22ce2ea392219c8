-- WITHOUT OVERLAPS and PERIOD. The keys are ranges, because the oracle lacks btree_gist.
CREATE TABLE price (id int4range, during daterange, amount int, PRIMARY KEY (id, during WITHOUT OVERLAPS));
CREATE TABLE sale (id int4range, period daterange, FOREIGN KEY (id, PERIOD period) REFERENCES price DEFERRABLE);
SELECT pg_get_constraintdef(oid), pg_get_indexdef(conindid) FROM pg_constraint WHERE connamespace = 'temporal_keys'::regnamespace AND contype <> 'n' ORDER BY 1;
INSERT INTO price VALUES ('[1,2)', '[2026-01-01,2026-02-01)', 1), ('[1,2)', '[2026-02-01,2026-03-01)', 2), ('[1,2)', '[2026-04-01,)', 3), ('[2,3)', '(,)', 4);
SELECT id, during, amount, count(*) FROM price GROUP BY during, id ORDER BY 3;
SELECT id, amount FROM price GROUP BY id;
INSERT INTO price VALUES ('[1,2)', '[2026-02-28,2026-03-05)');
INSERT INTO price VALUES ('[1,2)', '[2026-02-28,2026-03-05)') ON CONFLICT DO NOTHING;
INSERT INTO price VALUES ('[1,2)', 'empty');
INSERT INTO price VALUES ('[1,2)', NULL);
ALTER TABLE price ALTER during DROP NOT NULL;
ALTER TABLE price ADD PRIMARY KEY (amount);
INSERT INTO sale VALUES ('[1,2)', '[2026-01-15,2026-02-15)'), ('[1,2)', '[2030-01-01,)'), (NULL, '(,)'), ('[9,10)', NULL);
INSERT INTO sale VALUES ('[1,2)', '[2026-02-15,2026-04-15)');
INSERT INTO sale VALUES ('[1,2)', 'empty');
INSERT INTO sale VALUES ('[3,4)', '[2026-01-15,2026-02-15)');
DELETE FROM price WHERE amount = 2;
UPDATE price SET during = '[2026-02-01,2026-02-10)' WHERE amount = 2;
UPDATE price SET during = '[2026-02-01,2026-02-15)' WHERE amount = 2 RETURNING *;
UPDATE price SET id = '[5,6)' WHERE amount = 3;
DELETE FROM price WHERE amount = 4;
BEGIN;
SET CONSTRAINTS ALL DEFERRED;
DELETE FROM price WHERE amount = 2;
UPDATE price SET during = '[2026-01-10,2026-02-20)' WHERE amount = 1;
COMMIT;
BEGIN;
SET CONSTRAINTS ALL DEFERRED;
DELETE FROM price WHERE amount = 1;
COMMIT;
SELECT * FROM price ORDER BY during;
TRUNCATE price;
CREATE TABLE copied (LIKE price INCLUDING ALL);
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'copied_pkey' AND conrelid = 'copied'::regclass;
-- Existing rows, and multiranges
CREATE TABLE open (id int4range, hours int4multirange);
CREATE TABLE visit (id int4range, hours int4multirange);
INSERT INTO open VALUES ('[1,2)', '{[1,3),[7,9)}'), ('[1,2)', '{[3,5)}'), ('[1,2)', '{[8,10)}'), (NULL, '{[1,2)}');
INSERT INTO visit VALUES ('[1,2)', '{[2,4),[7,8)}'), ('[1,2)', '{[4,6)}');
ALTER TABLE open ADD UNIQUE (id, hours WITHOUT OVERLAPS);
DELETE FROM open WHERE hours @> 9;
ALTER TABLE open ADD PRIMARY KEY (id, hours WITHOUT OVERLAPS);
ALTER TABLE open ADD UNIQUE (id, hours WITHOUT OVERLAPS);
ALTER TABLE visit ADD FOREIGN KEY (id, PERIOD hours) REFERENCES open (id, PERIOD hours);
DELETE FROM visit WHERE hours @> 5;
ALTER TABLE visit ADD FOREIGN KEY (id, PERIOD hours) REFERENCES open (id, PERIOD hours);
DELETE FROM open WHERE hours @> 3;
-- Wrong definitions
CREATE TABLE x (during daterange, PRIMARY KEY (during WITHOUT OVERLAPS));
CREATE TABLE x (id int4range, day date, PRIMARY KEY (id, day WITHOUT OVERLAPS));
CREATE TABLE x (id int4range, during daterange, FOREIGN KEY (id, during) REFERENCES price);
CREATE TABLE x (id int4range, during daterange, FOREIGN KEY (id, PERIOD during) REFERENCES price (id, during));
-- diverges: the detail is that of PostgreSQL 16
CREATE TABLE x (id int4range, during tsrange, FOREIGN KEY (id, PERIOD during) REFERENCES price);
CREATE TABLE x (id int4range, during daterange, FOREIGN KEY (id, PERIOD during) REFERENCES price ON DELETE CASCADE);
-- Partitions
CREATE TABLE x (id int4range, during daterange, PRIMARY KEY (id, during WITHOUT OVERLAPS)) PARTITION BY RANGE (during);
CREATE TABLE parted (id int4range, during int4range, PRIMARY KEY (id, during WITHOUT OVERLAPS), EXCLUDE USING gist (id WITH =, during WITH -|-)) PARTITION BY LIST (id);
CREATE TABLE one PARTITION OF parted FOR VALUES IN ('[1,2)');
CREATE TABLE two (during int4range NOT NULL, id int4range NOT NULL);
ALTER TABLE parted ATTACH PARTITION two DEFAULT;
CREATE TABLE follower (id int4range, during int4range, FOREIGN KEY (id, PERIOD during) REFERENCES parted);
INSERT INTO parted VALUES ('[1,2)', '[1,5)'), ('[2,3)', '[1,5)');
INSERT INTO parted VALUES ('[2,3)', '[4,6)');
INSERT INTO parted VALUES ('[2,3)', '[5,6)');
INSERT INTO parted VALUES ('[2,3)', '[4,6)'), ('[2,3)', '[8,9)') ON CONFLICT DO NOTHING RETURNING *;
INSERT INTO follower VALUES ('[2,3)', '[2,4)');
INSERT INTO follower VALUES ('[1,2)', '[2,6)');
-- diverges: a partition has no constraint of its own for a foreign key that references its parent
DELETE FROM two;
SELECT * FROM parted ORDER BY 1, 2;

-- A deferred check follows a row whose temporal primary key changes.
CREATE TABLE moved_owner (id int PRIMARY KEY);
CREATE TABLE moved (id int4range, during int4range, owner int REFERENCES moved_owner INITIALLY DEFERRED,
    PRIMARY KEY (id, during WITHOUT OVERLAPS));
BEGIN;
INSERT INTO moved VALUES ('[1,2)', '[0,10)', 7);
UPDATE moved SET during = '[0,5)';
COMMIT;
SELECT * FROM moved;
