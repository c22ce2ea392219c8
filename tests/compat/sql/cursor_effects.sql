-- A cursor has the side effects of a row when the row is fetched.
CREATE TABLE jobs (id int PRIMARY KEY, n int DEFAULT 0);
INSERT INTO jobs SELECT generate_series(1, 80);
CREATE FUNCTION take(int) RETURNS int LANGUAGE sql AS 'UPDATE jobs SET n = n + 1 WHERE id = $1 RETURNING id';
CREATE FUNCTION taken() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT sum(n) FROM jobs';
CREATE FUNCTION run(text) RETURNS int LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; RETURN 1; END';
CREATE FUNCTION told(int) RETURNS int STABLE LANGUAGE plpgsql AS $$BEGIN RAISE NOTICE '%', $1; RETURN $1; END$$;
BEGIN;
DECLARE c CURSOR FOR SELECT take(id), taken() FROM jobs;
SELECT taken();
FETCH 1 FROM c;
MOVE 1 FROM c;
SELECT taken();
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR SELECT FROM jobs WHERE take(id) > 2;
SELECT taken();
FETCH 1 FROM c;
MOVE 1 FROM c;
SELECT taken();
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR SELECT take(id - 40) FROM jobs ORDER BY -id FOR UPDATE;
SELECT taken();
FETCH 1 FROM c;
MOVE 1 FROM c;
SELECT taken();
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR SELECT x FROM jobs, take(id) x;
SELECT taken();
FETCH 1 FROM c;
MOVE 1 FROM c;
SELECT taken();
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR SELECT (SELECT take(id)) FROM jobs;
SELECT taken();
FETCH 1 FROM c;
MOVE 1 FROM c;
SELECT taken();
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR VALUES (take(1)), (take(2)), (take(3));
SELECT taken();
FETCH 1 FROM c;
MOVE 1 FROM c;
SELECT taken();
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR SELECT take(9) UNION ALL SELECT take(id) FROM jobs;
SELECT taken();
FETCH 1 FROM c;
MOVE 1 FROM c;
SELECT taken();
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR WITH w AS (SELECT take(id) FROM jobs) TABLE w;
SELECT taken();
FETCH 1 FROM c;
MOVE 1 FROM c;
SELECT taken();
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR SELECT told(id), 1 / (3 - id) FROM jobs;
SELECT taken();
FETCH 1 FROM c;
MOVE 1 FROM c;
SELECT taken();
ROLLBACK;

-- A rollback undoes the effects of a FETCH, but does not move the cursor back.
BEGIN;
DECLARE c CURSOR FOR SELECT take(id) FROM jobs;
SAVEPOINT s;
TRUNCATE jobs;
ROLLBACK TO s;
FETCH 2 FROM c;
ROLLBACK TO s;
FETCH 1 FROM c;
SELECT taken();
CLOSE c;
TRUNCATE jobs;
ROLLBACK;

-- A locking cursor leaves out the rows that its own transaction has changed.
BEGIN;
DECLARE c CURSOR FOR SELECT * FROM jobs ORDER BY id FOR UPDATE;
SELECT take(2);
FETCH 2 FROM c;
ROLLBACK;

-- A cursor's function cannot use that cursor.
BEGIN;
DECLARE c CURSOR FOR SELECT run('FETCH c');
FETCH c;
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR SELECT run('CLOSE c');
FETCH c;
ROLLBACK;

-- COMMIT computes the rest of a cursor WITH HOLD.
BEGIN;
DECLARE c NO SCROLL CURSOR WITH HOLD FOR SELECT take(id) FROM jobs ORDER BY id;
DECLARE closed CURSOR WITH HOLD FOR SELECT take(id) FROM jobs;
FETCH c;
CLOSE closed;
SELECT taken();
COMMIT;
FETCH c;
CLOSE c;
BEGIN;
DECLARE c CURSOR WITH HOLD FOR SELECT 1 / (take(id) - 5) FROM jobs;
COMMIT;
SELECT taken();

CREATE PROCEDURE loops() LANGUAGE plpgsql AS $$
DECLARE c CURSOR FOR SELECT take(id) FROM jobs ORDER BY id; x int;
BEGIN
  OPEN c; FETCH c INTO x; CLOSE c;
  RAISE NOTICE '%', taken();
  FOR r IN c LOOP EXIT WHEN r.take = 2; END LOOP;
  RAISE NOTICE '%', taken();
  FOR x IN SELECT take(id) FROM jobs ORDER BY id LOOP EXIT WHEN x = 11; END LOOP;
  RAISE NOTICE '%', taken();
  FOR x IN EXECUTE 'SELECT take(id) FROM jobs ORDER BY id' LOOP EXIT; END LOOP;
  RAISE NOTICE '% %', taken(), found;
  FOR x IN SELECT take(id) FROM jobs WHERE id < 0 LOOP END LOOP;
  RAISE NOTICE '% %', x, found;
  BEGIN
    FOR r IN c LOOP RAISE 'stop'; END LOOP;
  EXCEPTION WHEN raise_exception THEN ALTER TABLE jobs ALTER n SET DEFAULT 0;
  END;
END $$;
CALL loops();
SELECT run('CALL loops()');
DO $$ DECLARE x int; BEGIN
  FOR x IN SELECT take(id + 9) - 9 FROM jobs WHERE id < 4 ORDER BY id FOR UPDATE LOOP
    RAISE NOTICE '% %', x, taken();
    IF x = 1 THEN COMMIT; ELSE ROLLBACK; END IF;
  END LOOP;
END $$;
