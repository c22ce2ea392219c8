-- Volatile functions are called as often as in PostgreSQL, and in the same order.
CREATE SEQUENCE s;
CREATE TABLE t AS SELECT * FROM (VALUES (2), (NULL), (1)) v (a);
SELECT nextval('s') + 1 FROM t ORDER BY nextval('s') + 1 DESC;
SELECT nextval('s'), nextval('s') FROM t ORDER BY nextval('s') DESC;
SELECT a, nextval('s') FROM t ORDER BY a, random() LIMIT 2;
SELECT a, nextval('s') FROM t ORDER BY (SELECT -a) LIMIT 1 FOR UPDATE;
SELECT a, count(*), nextval('s') FROM t GROUP BY a ORDER BY (SELECT a) OFFSET 1;
SELECT * FROM (VALUES (nextval('s')), (nextval('s')), (nextval('s'))) v LIMIT 1;
SELECT *, currval('s') FROM (VALUES (nextval('s')), (nextval('s') + (SELECT max(a) FROM t))) v;
CREATE TABLE chain (id serial PRIMARY KEY, previous bigint);
INSERT INTO chain VALUES (DEFAULT, 0), (DEFAULT, 0) RETURNING *, currval('chain_id_seq');
INSERT INTO chain (previous) VALUES (currval('chain_id_seq')), (currval('chain_id_seq')), (lastval()) RETURNING *;
INSERT INTO chain (previous) SELECT nextval('s')::int FROM t ORDER BY 1 DESC RETURNING *;
