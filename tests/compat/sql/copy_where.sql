-- COPY FROM … WHERE sees defaults, precedes triggers and constraints, and needs the SELECT privilege.
CREATE DOMAIN small AS int CHECK (VALUE < 100);
CREATE TABLE t (id serial, gone int, a int CHECK (a > 0), b varchar(3) DEFAULT 'def', c small, g int GENERATED ALWAYS AS (a * 2) STORED);
ALTER TABLE t DROP gone;
COPY t (a) FROM STDIN WHERE a > 1 AND t.b = 'def';
-1
\N
2
3
\.
COPY t (a, b) FROM STDIN (FORMAT csv, DEFAULT 'D') WHERE id % 2 = 0 OR b = 'def';
4,x
5,y
6,D
\.
COPY t (a) FROM STDIN WHERE a IS NULL;
7
\.
COPY t (a) FROM STDIN WHERE false;
8
9
\.
COPY t (a) FROM STDIN WHERE NULL;
8
9
\.
COPY t (a) FROM STDIN WHERE now() IS NULL;
8
9
\.
COPY t (a) FROM STDIN WHERE a > 0 AND false;
8
9
\.
COPY t (a) FROM STDIN WHERE a > 0 AND current_user = '';
8
9
\.
COPY t (a) FROM STDIN WHERE a = NULL;
8
9
\.
COPY t (a) FROM STDIN WHERE true;
8
9
\.
SELECT *, currval('t_id_seq') FROM t ORDER BY id;
COPY t (a, b) FROM STDIN WHERE a = 0;
1	long
\.
COPY t (a, c) FROM STDIN WHERE a = 0;
1	100
\.
COPY t (a) FROM STDIN WHERE 1 / a = 1;
0
\.
CREATE TABLE p (a int, b text) PARTITION BY LIST (a);
CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1, 2);
CREATE FUNCTION shout() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '%', NEW; NEW.b := 'new'; RETURN NEW; END $$;
CREATE TRIGGER shout BEFORE INSERT ON p FOR EACH ROW EXECUTE FUNCTION shout();
CREATE FUNCTION unseen(int) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN RETURN NOT EXISTS (SELECT FROM p WHERE a = $1); END $$;
COPY p FROM STDIN WHERE p IS NOT NULL AND b = 'old' AND unseen(a);
1	old
1	old
3	other
2	old
\.
SELECT * FROM p ORDER BY a;
SET ROLE pg_write_all_data;
COPY p FROM STDIN WHERE a = 1;
1	x
9	x
\.
RESET ROLE;
