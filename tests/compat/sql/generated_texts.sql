-- Which conversions to text are allowed in generated columns and indexes.
CREATE TABLE o(id int, st text, l text GENERATED ALWAYS AS (st||'-'||id) STORED);
CREATE TABLE p(id int, st text); CREATE INDEX ON p ((st||'-'||id));
CREATE TABLE o2(id int, st text, l text GENERATED ALWAYS AS (id||'-'||st) STORED, m text GENERATED ALWAYS AS ('a' || 1.5 || true) STORED);
CREATE TABLE o3(d date, l text GENERATED ALWAYS AS ('x'||d) STORED);
CREATE TABLE o4(d timestamptz, l text GENERATED ALWAYS AS ('x'||d) STORED);
CREATE TABLE o5(d float8, e uuid, f int[], l text GENERATED ALWAYS AS ('x'||d||e||f::text) STORED);
CREATE TABLE o6(f int[], l text GENERATED ALWAYS AS ('x'||f) STORED);
CREATE TABLE o7(f varchar, c char(3), l text GENERATED ALWAYS AS ('x'||f||c) STORED);
CREATE TABLE o8(i interval, l text GENERATED ALWAYS AS ('x'||i) STORED);
CREATE TABLE o9(i bytea, l text GENERATED ALWAYS AS ('x'||i::text) STORED);
CREATE TABLE o10(i inet, j jsonb, n name, l text GENERATED ALWAYS AS ('x'||i||j||n) STORED);
INSERT INTO o VALUES (1, 'a') RETURNING *;
INSERT INTO o2 VALUES (1, 'a') RETURNING *;
INSERT INTO p VALUES (1, 'a');
SELECT * FROM p WHERE st||'-'||id = 'a-1';
