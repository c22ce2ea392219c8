-- The operators that compare rows by their representation, as triggers do to detect any change.
CREATE TABLE t (i int, n numeric, j json, a int[]);
INSERT INTO t VALUES (1, 1.0, '{}', '{1}'), (1, 1.00, '{}', '{1}'), (1, 1.0, '{ }', '{1}'), (1, 1.0, '{}', '[0:0]={1}'), (NULL, 'NaN', NULL, NULL);
-- unordered
SELECT x::text, y::text, x *<> y FROM t x JOIN t y ON x *= y;
CREATE TABLE u (i int, s text);
INSERT INTO u VALUES (1, 'a'), (1, 'ab'), (-1, 'B'), (256, NULL), (256, '');
-- unordered
SELECT x::text, y::text, x *< y, x *<= y, x *> y, x *>= y, btrecordimagecmp(x, y) FROM u x, u y;
SELECT record_image_eq(ROW(1, 2), ROW(1, 'a'::text));
SELECT record_image_eq(ROW(1, 2), ROW(1));
SELECT record_image_eq(ROW(1, 2), ROW(2)), record_image_eq(ROW(1e3), ROW(1000::numeric)), record_image_eq(ROW(0::float8), ROW('-0'::float8)), record_image_eq(ROW('a'), ROW('a'));
CREATE FUNCTION changed() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '% %', OLD, OLD *= NEW; RETURN NEW; END $$;
CREATE TRIGGER changed BEFORE UPDATE ON t FOR EACH ROW WHEN (OLD *<> NEW) EXECUTE FUNCTION changed();
UPDATE t SET n = 1.0 WHERE i = 1;
CREATE TABLE w (f float4, d date, b bool, m money, n name, y bytea);
INSERT INTO w (f) VALUES (-1), (-2), (0), (3);
INSERT INTO w (d) VALUES ('1990-01-01'), ('2020-01-01');
INSERT INTO w (b, m, n, y) VALUES (true, 1, 'a', 'b'), (false, 1, 'a', 'b'), (true, -1, 'a', 'b'), (true, 1, 'ab', 'b'), (true, 1, 'a', 'ab');
-- unordered
SELECT p::text, q::text FROM w p, w q WHERE p *< q;
SELECT record_image_lt(ROW(1.0, 1), ROW(1.0, 2)), record_image_lt(ROW(1.0), ROW(NULL::numeric));
-- diverges: the order depends on PostgreSQL's storage format, so it is refused
SELECT record_image_lt(ROW(1::numeric), ROW(256::numeric));
