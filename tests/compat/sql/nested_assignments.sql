-- Assignments to a part of a part of a column.
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TYPE inner_part AS (x positive, s varchar(2), a int[]);
CREATE TYPE outer_part AS (i inner_part, list inner_part[], j jsonb);
CREATE TABLE nested (id int, o outer_part, items inner_part[], grid int[]);
INSERT INTO nested (id, o.i.x, o.i.a[1], o.list[1].s, items[1].x, items[2].a[1:2]) VALUES (1, 5, 6, 'ab', '7', '{8,9}') RETURNING *;
INSERT INTO nested (id, o.i.s, items[1].s) VALUES (2, 'c', 'd'), (3, NULL, 'e') RETURNING *;
INSERT INTO nested (id, o.i.x) SELECT 4, 4 RETURNING *;
UPDATE nested SET o.i.x = id * 10, o.i.s = 'z', items[id].a[1] = (o).i.x, o.j['k'] = '1' WHERE id < 4 RETURNING *;
UPDATE nested SET o.list[(SELECT 2)].x = 3 WHERE id = 1 RETURNING o;
UPDATE nested SET o.i.x = 0;
UPDATE nested SET items[1].x = 0;
UPDATE nested SET items[1].s = 'long';
UPDATE nested SET o.i.missing = 1;
UPDATE nested SET items[1].missing = 1;
UPDATE nested SET grid[1].x = 1;
UPDATE nested SET items[1:1].x = 1;
UPDATE nested SET items[NULL].x = 1;
-- Slices of several dimensions in an empty array.
INSERT INTO nested (grid[1:1][1:2][1:3]) VALUES ('{1,2,3,4,5,6,7}') RETURNING grid;
INSERT INTO nested (grid[1:2][1:2]) VALUES ('{1,2,3}');
-- CREATE TABLE AS EXECUTE.
PREPARE some_rows(int) AS SELECT id, $1 AS given FROM nested WHERE id > $1;
CREATE TABLE executed AS EXECUTE some_rows(1 + 1);
SELECT * FROM executed ORDER BY id;
CREATE TABLE wrong_count AS EXECUTE some_rows;
PREPARE removal AS DELETE FROM nested RETURNING id;
CREATE TABLE removed AS EXECUTE removal;
DEALLOCATE some_rows;
DEALLOCATE removal;
