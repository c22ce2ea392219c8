-- Commit df2fb07a ran these statements to write erased_entries.tar.xz, with journal_segment_bytes = 65536.
-- Each paragraph ran in the other of two sessions. The COMMIT erased the index entries of the row with id 1.
CREATE FUNCTION f(int) RETURNS int IMMUTABLE RETURN $1 * 2;
CREATE TABLE p (id int PRIMARY KEY, a int, tags int[], at point, nothing int) PARTITION BY RANGE (id);
CREATE TABLE t PARTITION OF p DEFAULT;
CREATE INDEX ON p (a);
CREATE INDEX hashed ON t USING hash (a);
CREATE INDEX partial ON t (a) WHERE a > 0;
CREATE INDEX builtin ON t (abs(a));
CREATE INDEX routine ON t (f(a));
CREATE INDEX partial_routine ON t (f(a)) WHERE a > 0;
CREATE INDEX routine_predicate ON t (a) WHERE f(a) > 0;
CREATE INDEX inverted ON t USING gin (tags);
CREATE INDEX spatial ON t USING gist (at);
CREATE UNIQUE INDEX with_null ON t (nothing);
ALTER TABLE t ADD CONSTRAINT later UNIQUE (nothing) DEFERRABLE, ADD CONSTRAINT excluded EXCLUDE (nothing WITH =);
ALTER TABLE t CLUSTER ON t_a_idx;
INSERT INTO t VALUES (2, -2, '{}', NULL, 2);

BEGIN ISOLATION LEVEL REPEATABLE READ;
INSERT INTO t VALUES (1, 1, '{1}', '(1,1)');
DELETE FROM t WHERE id = 1;

INSERT INTO t VALUES (1, 1, '{1}', '(1,1)');

COMMIT;
