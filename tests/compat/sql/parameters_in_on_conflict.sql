-- With a parameter in ON CONFLICT … WHERE, the partial index is chosen at execution time. SQLAlchemy's index_where
-- generates such statements.
CREATE TABLE t (id int, name varchar, kind varchar, n int DEFAULT 0);
CREATE UNIQUE INDEX t_name ON t (name) WHERE kind = 'main';
CREATE UNIQUE INDEX t_id ON t (id) WHERE n = 0 AND kind IS NOT NULL;
PREPARE upsert (varchar, varchar) AS INSERT INTO t (id, name, kind) VALUES (1, $1, 'main') ON CONFLICT (name) WHERE kind = $2::varchar DO UPDATE SET n = t.n + 1 RETURNING name, n;
EXECUTE upsert ('a', 'main');
EXECUTE upsert ('a', 'main');
EXECUTE upsert ('a', 'other');
EXECUTE upsert ('a', NULL);
PREPARE ignore (int, int) AS INSERT INTO t (id, kind) VALUES ($1, 'x') ON CONFLICT (id) WHERE kind IS NOT NULL AND n = $2 DO NOTHING;
EXECUTE ignore (7, 0);
EXECUTE ignore (7, 0);
EXECUTE ignore (7, 1);
SELECT * FROM t ORDER BY id;
INSERT INTO t (id, kind) VALUES (7, 'x') ON CONFLICT (id) WHERE kind IS NOT NULL AND n = 0 DO NOTHING;
INSERT INTO t (id, kind) VALUES (7, 'x') ON CONFLICT (id) WHERE kind IS NOT NULL AND n = 1 DO NOTHING;
INSERT INTO t (id, name, kind) VALUES (8, 'a', 'main') ON CONFLICT (name) WHERE kind = 'main' DO NOTHING;
INSERT INTO t (id, name, kind) VALUES (8, 'a', 'main') ON CONFLICT (name) WHERE kind = 'other' DO NOTHING;
-- The catalog has IN as = ANY.
CREATE TABLE listed (id int, kind varchar, n int);
CREATE UNIQUE INDEX ON listed (id) WHERE kind IN ('a', 'b');
CREATE UNIQUE INDEX ON listed (id) WHERE n NOT IN (-1, 2, 3, 4, 5, 6, 7, 8);
INSERT INTO listed VALUES (1, 'a', 2), (1, 'b', 2) ON CONFLICT (id) WHERE kind IN ('a', 'b') DO NOTHING;
INSERT INTO listed VALUES (1, 'a', 2) ON CONFLICT (id) WHERE kind IN ('a', 'c') DO NOTHING;
INSERT INTO listed VALUES (1, 'a', 2) ON CONFLICT (id) WHERE kind NOT IN ('a', 'b') DO NOTHING;
INSERT INTO listed VALUES (2, 'c', 0), (2, 'c', 0) ON CONFLICT (id) WHERE n NOT IN (-1, 2, 3, 4, 5, 6, 7, 8) DO NOTHING;
INSERT INTO listed VALUES (2, 'c', 0) ON CONFLICT (id) WHERE n NOT IN (1, 2, 3, 4, 5, 6, 7, 8) DO NOTHING;
PREPARE listed (varchar, varchar) AS INSERT INTO listed VALUES (1, 'a', 2) ON CONFLICT (id) WHERE kind IN ($1, $2) DO NOTHING;
EXECUTE listed ('a', 'b');
EXECUTE listed ('a', 'c');
-- An index whose predicate has literals is an arbiter even if another index is one without them.
CREATE UNIQUE INDEX ON listed (id) WHERE n IS NULL;
INSERT INTO listed VALUES (1, 'a', 2) ON CONFLICT (id) WHERE n IS NULL AND kind IN ('a', 'b') DO NOTHING;
