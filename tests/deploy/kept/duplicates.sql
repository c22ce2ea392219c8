-- Commit 679c49a5 ran these statements to write duplicates.tar.xz, with journal_segment_bytes = 65536.
-- PostgreSQL refuses each of the first three cases with 23505.
CREATE TABLE tag (code int UNIQUE);
INSERT INTO tag SELECT i % 300 FROM generate_series(1, 600) i;

CREATE TABLE u (id int NOT NULL, email text);
INSERT INTO u SELECT i, 'user' || i FROM generate_series(1, 300) i;
INSERT INTO u VALUES (301, 'USER1');
ALTER TABLE u ADD PRIMARY KEY (id), ADD UNIQUE (email);
ALTER TABLE u ALTER email TYPE text USING lower(email);

CREATE DATABASE other;
\connect other
CREATE TABLE tag (name text UNIQUE);
BEGIN;
INSERT INTO tag SELECT unnest('{a,b}'::text[]);
INSERT INTO tag SELECT unnest('{b,c}'::text[]);
COMMIT;

-- Deleting one duplicate removes the only index entry: two rows with x, and one with y, are left without one.
CREATE TABLE half (id int, name text UNIQUE);
BEGIN;
INSERT INTO half SELECT * FROM unnest('{1,2}'::int[], '{x,y}'::text[]);
INSERT INTO half SELECT * FROM unnest('{3,4}'::int[], '{x,y}'::text[]);
INSERT INTO half SELECT * FROM unnest('{5}'::int[], '{x}'::text[]);
COMMIT;
DELETE FROM half WHERE id IN (1, 2);
