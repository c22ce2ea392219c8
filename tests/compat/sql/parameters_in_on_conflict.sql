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
