-- A source with every kind of table that needs care. What follows the line "-- changes" runs during the import.
CREATE SCHEMA "Odd % schema";
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE CAST (varchar AS mood) WITH INOUT AS IMPLICIT;
CREATE TYPE waits AS RANGE (subtype = interval);
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TABLE customer (
    id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    dropped int,
    name text UNIQUE,
    loud text GENERATED ALWAYS AS (upper(name)) STORED,
    notes text,
    mood mood
);
ALTER TABLE customer DROP dropped, ALTER notes SET STORAGE EXTERNAL;
CREATE TABLE purchase (
    id serial PRIMARY KEY,
    customer int REFERENCES customer ON UPDATE CASCADE ON DELETE CASCADE,
    amount positive,
    fee money DEFAULT -1234.5,
    wait waits DEFAULT '[1 day,)',
    mood mood DEFAULT 'sad'::varchar
);
CREATE INDEX ON purchase (customer);
COMMENT ON INDEX purchase_customer_idx IS 'for cascades';
CREATE TABLE audit (id bigserial PRIMARY KEY, what text);
CREATE FUNCTION audited() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
--
-- Name: not_a_heading; Type: INDEX; Schema: public; Owner: postgres
--
    INSERT INTO public.audit (what) VALUES (TG_NAME || ' ' || TG_OP); RETURN NULL;
END$$;
CREATE FUNCTION two() RETURNS int BEGIN ATOMIC SELECT 1; SELECT 2; END;
CREATE TRIGGER ordinary AFTER INSERT OR UPDATE OR DELETE ON purchase FOR EACH ROW EXECUTE FUNCTION audited();
CREATE TRIGGER always AFTER INSERT OR DELETE OR TRUNCATE ON purchase EXECUTE FUNCTION audited();
CREATE TRIGGER replica AFTER INSERT ON purchase FOR EACH ROW EXECUTE FUNCTION audited();
ALTER TABLE purchase ENABLE ALWAYS TRIGGER always, ENABLE REPLICA TRIGGER replica;
CREATE TABLE "Odd % schema"."it's" (
    "a ""b""" text, at timestamptz, span interval, ratio float8, raw bytea, document jsonb, tags text[],
    PRIMARY KEY (at, "a ""b""")
);
CREATE TABLE event (id int, day date, what text, PRIMARY KEY (id, day)) PARTITION BY RANGE (day);
CREATE TABLE event_old PARTITION OF event FOR VALUES FROM (MINVALUE) TO ('2020-01-01');
CREATE TABLE event_new (what text, day date NOT NULL, id int NOT NULL);
ALTER TABLE event ATTACH PARTITION event_new DEFAULT;
CREATE INDEX ON event (what);
CREATE TRIGGER always AFTER INSERT ON event FOR EACH ROW EXECUTE FUNCTION audited();
ALTER TABLE event ENABLE ALWAYS TRIGGER always;
CREATE TABLE remark (id int PRIMARY KEY, event int, day date, FOREIGN KEY (event, day) REFERENCES event);
CREATE TABLE by_index (code text NOT NULL, payload int);
CREATE UNIQUE INDEX by_code ON by_index (code) INCLUDE (payload);
ALTER TABLE by_index REPLICA IDENTITY USING INDEX by_code;
CREATE TABLE whole (number numeric, document json, notes text);
ALTER TABLE whole REPLICA IDENTITY FULL, ALTER notes SET STORAGE EXTERNAL;
CREATE TABLE long_key (name text PRIMARY KEY, number int);
ALTER TABLE long_key ALTER name SET STORAGE EXTERNAL;
CREATE TABLE array_key (path int[] PRIMARY KEY);
CREATE TABLE ranked (id int PRIMARY KEY, rank int UNIQUE DEFERRABLE);
CREATE TABLE keyless (number int);
CREATE TABLE appended (number int);
CREATE TABLE only_unique (number int UNIQUE);
CREATE TABLE of_unique (id int PRIMARY KEY, number int REFERENCES only_unique (number) ON DELETE CASCADE);
CREATE TABLE computed_key (number int, twice int GENERATED ALWAYS AS (number * 2) STORED PRIMARY KEY);
CREATE UNLOGGED TABLE cache (id int PRIMARY KEY);
CREATE TABLE no_columns ();
CREATE TABLE emptied (id int PRIMARY KEY);
CREATE TABLE emptied_too (id int PRIMARY KEY REFERENCES emptied);
CREATE SEQUENCE unused START 5;
CREATE SEQUENCE falling INCREMENT -1 MINVALUE -9223372036854775808;

INSERT INTO customer (name, notes, mood) SELECT 'c' || n, repeat(md5(n::text), 200), 'sad' FROM generate_series(1, 9) n;
INSERT INTO purchase (customer, amount) SELECT n % 9 + 1, n FROM generate_series(1, 30) n;
INSERT INTO "Odd % schema"."it's" VALUES
    (E'tab\t line\n \\ '' é %s', '2020-02-03 04:05:06.789+05', '-1 day 2 s', 0.1 + 1e-16, '\x00ff', '{"a": [1]}', '{"x y",NULL}'),
    ('\N', 'infinity', NULL, 'NaN', '', 'null', '{}');
INSERT INTO event VALUES (1, '2019-01-01', 'a'), (2, '2021-01-01', 'b'), (3, '2019-02-02', 'c');
INSERT INTO remark VALUES (1, 2, '2021-01-01');
INSERT INTO by_index VALUES ('a', 1), ('b', 2);
INSERT INTO whole VALUES (1.0, '{}', NULL), (1.0, '{}', NULL), (1.0, '{}', NULL), (1.00, '{}', NULL), (2, NULL, repeat('x', 9000));
INSERT INTO long_key VALUES (repeat('k', 2200), 1);
INSERT INTO array_key VALUES ('{1}'), ('{1,2}'), ('[0:1]={1,2}'), ('{}');
INSERT INTO ranked SELECT n, n FROM generate_series(1, 100) n;
INSERT INTO keyless VALUES (1), (1), (2);
INSERT INTO only_unique VALUES (1), (2);
INSERT INTO of_unique VALUES (1, 1), (2, 2);
INSERT INTO computed_key VALUES (1), (2);
INSERT INTO cache VALUES (1);
INSERT INTO no_columns SELECT FROM generate_series(1, 3);
INSERT INTO emptied VALUES (1), (2);
INSERT INTO emptied_too VALUES (1);
ALTER TABLE purchase ADD CONSTRAINT large CHECK (amount > 1) NOT VALID;
CREATE MATERIALIZED VIEW totals AS SELECT customer, sum(amount) FROM purchase GROUP BY 1;
CREATE MATERIALIZED VIEW a_total AS SELECT sum(sum) FROM totals;
CREATE MATERIALIZED VIEW never AS SELECT 1 AS one WITH NO DATA;
CREATE VIEW grouped AS SELECT id, name FROM customer GROUP BY id;
ALTER TABLE customer ENABLE ROW LEVEL SECURITY;
CREATE POLICY glad ON customer USING (mood = 'glad');
GRANT SELECT ON customer TO PUBLIC;
CREATE FUNCTION audited_ddl() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN
    IF current_setting('session_replication_role') = 'replica' THEN RAISE 'the import has fired %', TG_TAG; END IF;
END$$;
CREATE EVENT TRIGGER always ON ddl_command_start EXECUTE FUNCTION audited_ddl();
ALTER EVENT TRIGGER always ENABLE ALWAYS;
-- changes
UPDATE customer SET mood = 'glad' WHERE id < 4;
UPDATE customer SET name = name || '!' WHERE id = 1;
UPDATE customer SET id = DEFAULT WHERE id = 3;
BEGIN;
UPDATE customer SET name = NULL WHERE id = 4;
UPDATE customer SET name = 'c4' WHERE id = 5;
UPDATE customer SET name = 'c5' WHERE id = 4;
COMMIT;
DELETE FROM customer WHERE id = 6;
INSERT INTO customer (name, notes) VALUES ('new', repeat('y', 9000));
UPDATE customer SET mood = 'sad' WHERE name = 'new';
INSERT INTO purchase (customer, amount) VALUES (1, 50);
BEGIN;
INSERT INTO purchase (customer, amount) VALUES (1, 60);
ROLLBACK;
UPDATE "Odd % schema"."it's" SET ratio = ratio / 3, tags = tags || E'\\"'::text;
UPDATE event SET day = '2022-01-01' WHERE id = 1;
DELETE FROM event WHERE id = 3;
INSERT INTO event VALUES (4, '2001-01-01', 'd');
UPDATE by_index SET code = 'c' WHERE code = 'a';
UPDATE by_index SET payload = 7;
DELETE FROM whole WHERE ctid IN (SELECT ctid FROM whole WHERE number::text = '1.0' LIMIT 2);
UPDATE whole SET number = 3 WHERE number = 2;
INSERT INTO whole VALUES (4, '[]', ''), (4, '[]', '');
DELETE FROM whole WHERE ctid = (SELECT max(ctid) FROM whole WHERE number = 4);
UPDATE long_key SET number = 2;
UPDATE array_key SET path = path || 7;
UPDATE ranked SET rank = 101 - rank;
UPDATE keyless SET number = 3 WHERE number = 2;
INSERT INTO appended VALUES (1), (1);
DELETE FROM only_unique WHERE number = 1;
INSERT INTO only_unique VALUES (1), (3);
INSERT INTO of_unique VALUES (3, 3);
UPDATE computed_key SET number = number + 10;
INSERT INTO cache VALUES (2);
INSERT INTO no_columns DEFAULT VALUES;
INSERT INTO emptied VALUES (3);
TRUNCATE emptied CASCADE;
INSERT INTO emptied VALUES (1);
TRUNCATE event_old, remark;
SELECT nextval('falling');
ALTER SEQUENCE unused RESTART 77;
REFRESH MATERIALIZED VIEW totals;
REFRESH MATERIALIZED VIEW a_total;
