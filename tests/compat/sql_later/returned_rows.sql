CREATE TABLE stock (id int PRIMARY KEY, gone int, amount numeric(6, 1), note text DEFAULT 'none', old int, twice numeric GENERATED ALWAYS AS (amount * 2) STORED);
ALTER TABLE stock DROP gone;
INSERT INTO stock (id, amount) VALUES (1, 10), (2, 20), (3, 30) RETURNING old.*, new.*, old, old.id IS NULL, new::text;
UPDATE stock SET amount = amount + 1, old = 7 WHERE id = 1 RETURNING old.amount, new.amount, amount, old.twice, new.twice, old, old.old, to_jsonb(old.*);
UPDATE stock SET id = 4 WHERE id = 3 RETURNING WITH (OLD AS o, NEW AS n) o::text, n::text, (SELECT o.id + n.id), o.tableoid::regclass::text;
UPDATE stock SET note = 'x' WHERE id = 4 RETURNING WITH (OLD AS new) new.note, note;
UPDATE stock old SET note = 'y' WHERE id = 4 RETURNING old.note, new.note;
UPDATE stock SET note = 'y' RETURNING WITH (OLD AS o) old.note;
UPDATE stock SET note = 'y' RETURNING WITH (OLD AS stock) 1;
UPDATE stock SET note = 'y' RETURNING WITH (OLD AS a, OLD AS b) 1;
UPDATE stock SET note = 'y' RETURNING WITH (OLD AS a, NEW AS a) 1;
DELETE FROM stock USING (VALUES (4)) v (n) WHERE id = n RETURNING old.amount, new.amount, new IS NULL, new::text, new.tableoid, n;
INSERT INTO stock (id, amount) VALUES (2, 5), (5, 50), (1, 1) ON CONFLICT (id) DO UPDATE SET amount = stock.amount + excluded.amount
RETURNING id, old.amount, new.amount, old::text;
INSERT INTO stock (id) VALUES (2), (6) ON CONFLICT DO NOTHING RETURNING old.id, new.id;
WITH changed AS (UPDATE stock SET amount = amount * 2 RETURNING new.amount - old.amount AS gain) SELECT sum(gain) FROM changed;
CREATE TABLE blank (a int);
INSERT INTO blank VALUES (NULL) RETURNING old::text, new::text;

CREATE TABLE derived (doc jsonb, n int GENERATED ALWAYS AS (JSON_VALUE(doc, '$.n' RETURNING int)) VIRTUAL);
INSERT INTO derived VALUES ('{"n": 1}') RETURNING old.n, new.n;
UPDATE derived SET doc = '{"n": 2}' RETURNING old.n, new.n;
MERGE INTO derived USING (SELECT) s ON false WHEN NOT MATCHED BY SOURCE THEN DELETE RETURNING n, old.n, new.n;

-- MERGE
CREATE TABLE delivery (id int, amount int);
INSERT INTO delivery VALUES (1, 5), (2, 0), (7, 70), (8, NULL), (NULL, NULL);
-- unordered
MERGE INTO stock s USING delivery d ON s.id = d.id
WHEN MATCHED AND d.amount = 0 THEN DELETE
WHEN MATCHED THEN UPDATE SET amount = s.amount + d.amount
WHEN NOT MATCHED BY TARGET AND d.amount > 0 THEN INSERT (id, amount) VALUES (d.id, d.amount)
WHEN NOT MATCHED THEN DO NOTHING
WHEN NOT MATCHED BY SOURCE AND s.id = 5 THEN UPDATE SET note = 'missing'
WHEN NOT MATCHED BY SOURCE THEN DELETE
RETURNING merge_action(), *, old.amount, new.amount, old::text, new::text, (SELECT lower(merge_action()));
SELECT * FROM stock ORDER BY id;
-- unordered
MERGE INTO stock s USING (SELECT 1 AS one WHERE false) d ON true WHEN NOT MATCHED BY SOURCE THEN UPDATE SET old = id RETURNING one, s.old;
-- unordered
MERGE INTO stock s USING (SELECT 5 AS id, 'c' AS c) d ON s.id < d.id WHEN MATCHED THEN UPDATE SET note = c WHEN NOT MATCHED BY SOURCE THEN UPDATE SET note = 'z' RETURNING c, s.id, note;
MERGE INTO stock s USING delivery d ON s.id = d.id WHEN NOT MATCHED BY SOURCE THEN UPDATE SET amount = d.amount;
MERGE INTO stock s USING delivery d ON s.id = d.id WHEN NOT MATCHED BY SOURCE THEN INSERT DEFAULT VALUES;
MERGE INTO stock s USING delivery d ON s.id = d.id WHEN NOT MATCHED BY SOURCE THEN DELETE WHEN NOT MATCHED BY SOURCE THEN DO NOTHING;
MERGE INTO stock s USING delivery d ON s.id = d.id WHEN MATCHED AND merge_action() = 'x' THEN DELETE;
SELECT merge_action();
WITH m AS (MERGE INTO stock s USING delivery d ON s.id = d.id WHEN MATCHED THEN UPDATE SET amount = 1 RETURNING merge_action() AS action)
SELECT action, count(*) FROM m GROUP BY 1;
WITH m AS (MERGE INTO stock s USING delivery d ON s.id = d.id WHEN MATCHED THEN UPDATE SET amount = 2) SELECT 1;
COPY (MERGE INTO stock s USING (SELECT 1) d (id) ON s.id = d.id WHEN MATCHED THEN UPDATE SET amount = 3 RETURNING old.amount, new.amount) TO STDOUT;
COPY (MERGE INTO stock s USING delivery d ON s.id = d.id WHEN MATCHED THEN DELETE) TO STDOUT;

-- Triggers, partitions and inheritance
CREATE FUNCTION adjust() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'DELETE' THEN RETURN OLD; END IF;
    NEW.note := TG_OP;
    RETURN CASE WHEN NEW.id <> 7 THEN NEW END;
END $$;
CREATE TRIGGER adjust BEFORE INSERT OR UPDATE OR DELETE ON stock FOR EACH ROW EXECUTE FUNCTION adjust();
-- unordered
MERGE INTO stock s USING delivery d ON s.id = d.id WHEN MATCHED THEN UPDATE SET amount = 4
WHEN NOT MATCHED AND d.id = 8 THEN INSERT (id) VALUES (d.id) RETURNING s.id, old.note, new.note;
DROP TRIGGER adjust ON stock;
CREATE TABLE parts (k int, v text) PARTITION BY LIST (k);
CREATE TABLE part1 PARTITION OF parts FOR VALUES IN (1);
CREATE TABLE part2 (v text, k int);
ALTER TABLE parts ATTACH PARTITION part2 FOR VALUES IN (2);
INSERT INTO parts VALUES (1, 'a') RETURNING old.tableoid::regclass::text, new.tableoid::regclass::text;
UPDATE parts SET k = 2 RETURNING old.tableoid::regclass::text, new.tableoid::regclass::text, old.*, new.*;
-- unordered
MERGE INTO parts USING (VALUES (1)) s (n) ON k = n WHEN NOT MATCHED THEN INSERT VALUES (n, 'b') WHEN NOT MATCHED BY SOURCE THEN UPDATE SET k = 1
RETURNING parts.tableoid::regclass::text, old.tableoid::regclass::text, old.k, parts.*;
CREATE TABLE parent (k int);
CREATE TABLE child (extra int) INHERITS (parent);
INSERT INTO child VALUES (1, 1);
UPDATE parent SET k = 2 RETURNING old::text, new::text, old.tableoid::regclass::text, new.tableoid::regclass::text;
-- unordered
MERGE INTO parent USING (VALUES (1)) s (n) ON k = n WHEN NOT MATCHED THEN INSERT VALUES (n) WHEN NOT MATCHED BY SOURCE THEN DELETE
RETURNING parent.tableoid::regclass::text, k;

-- Views
CREATE VIEW small AS SELECT id AS key, amount, 'fixed' AS label, coalesce(note, '') AS note FROM stock WHERE id < 7 WITH CHECK OPTION;
INSERT INTO small (key) VALUES (6) RETURNING old.*, new.*, old::text;
DELETE FROM small WHERE key = 6 RETURNING old.label, new.label, new.note;
-- unordered
MERGE INTO small USING (VALUES (1), (3)) s (n) ON key = n WHEN MATCHED THEN UPDATE SET amount = amount + n
WHEN NOT MATCHED THEN INSERT (key, amount) VALUES (n, 0) WHEN NOT MATCHED BY SOURCE THEN DELETE RETURNING merge_action(), small.*, old.label, new.label;
MERGE INTO small USING (VALUES (9)) s (n) ON key = n WHEN NOT MATCHED THEN INSERT (key) VALUES (n);
MERGE INTO small USING (VALUES (1)) s (n) ON key = n WHEN MATCHED THEN UPDATE SET key = 9;
SELECT * FROM stock ORDER BY id;
CREATE VIEW totals AS SELECT id, sum(amount) AS total FROM delivery GROUP BY id;
CREATE FUNCTION instead() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'DELETE' THEN RETURN OLD; END IF;
    NEW.total := -NEW.total;
    RETURN NEW;
END $$;
CREATE TRIGGER instead INSTEAD OF INSERT OR UPDATE OR DELETE ON totals FOR EACH ROW EXECUTE FUNCTION instead();
UPDATE totals SET total = 9 WHERE id = 1 RETURNING old.total, new.total;
-- unordered
MERGE INTO totals USING (VALUES (1), (3)) s (n) ON id = n WHEN MATCHED THEN UPDATE SET total = total + 1
WHEN NOT MATCHED THEN INSERT VALUES (n, n) WHEN NOT MATCHED BY SOURCE AND id = 7 THEN DELETE RETURNING merge_action(), totals.*, old.total, new.total;
CREATE TRIGGER instead INSTEAD OF DELETE ON small FOR EACH ROW EXECUTE FUNCTION instead();
MERGE INTO small USING (VALUES (1)) s (n) ON key = n WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT (key) VALUES (n);

-- A stored body follows renames.
CREATE FUNCTION bump() RETURNS TABLE (before int, after int) BEGIN ATOMIC
    UPDATE blank SET a = coalesce(a, 0) + 1 RETURNING WITH (OLD AS o) o.*, new.a; END;
ALTER TABLE blank RENAME a TO b;
ALTER TABLE blank RENAME TO new;
SELECT * FROM bump();

-- Privileges and row security
CREATE ROLE returning_clerk;
GRANT USAGE ON SCHEMA returned_rows TO returning_clerk;
CREATE TABLE secrets (id int PRIMARY KEY, secret text, is_shown bool);
INSERT INTO secrets VALUES (1, 'a', true), (2, 'b', false);
CREATE VIEW secret_view AS SELECT * FROM secrets;
CREATE VIEW invoked WITH (security_invoker) AS SELECT id, is_shown FROM secrets;
CREATE VIEW barrier WITH (security_barrier) AS SELECT * FROM secrets WHERE is_shown;
GRANT SELECT (id, is_shown), INSERT, UPDATE ON secrets, secret_view TO returning_clerk;
GRANT ALL ON invoked, barrier TO returning_clerk;
SET ROLE returning_clerk;
UPDATE secrets SET secret = 'x' RETURNING old.secret;
UPDATE secrets SET secret = 'x' RETURNING old;
UPDATE secret_view SET secret = 'x' RETURNING old.secret;
INSERT INTO secrets VALUES (1) ON CONFLICT (id) DO UPDATE SET secret = 'x' RETURNING old.secret;
MERGE INTO secrets USING (SELECT) s ON true WHEN MATCHED THEN UPDATE SET is_shown = true RETURNING secret;
MERGE INTO secret_view USING (SELECT) s ON true WHEN MATCHED THEN UPDATE SET is_shown = true RETURNING old.secret;
MERGE INTO secret_view USING (SELECT) s ON false WHEN NOT MATCHED BY SOURCE THEN DELETE;
MERGE INTO invoked USING (SELECT) s ON false WHEN NOT MATCHED BY SOURCE THEN DELETE;
MERGE INTO barrier USING (SELECT) s ON 1 / (ascii(secret) - 98) = 0 WHEN NOT MATCHED BY SOURCE THEN UPDATE SET secret = 'c' RETURNING old.secret;
RESET ROLE;
ALTER TABLE secrets ENABLE ROW LEVEL SECURITY;
CREATE POLICY reads ON secrets FOR SELECT USING (is_shown);
CREATE POLICY updates ON secrets FOR UPDATE USING (true);
CREATE POLICY inserts ON secrets FOR INSERT WITH CHECK (true);
SET ROLE returning_clerk;
UPDATE secrets SET is_shown = true RETURNING old.id;
UPDATE secrets SET is_shown = false RETURNING old.id;
INSERT INTO secrets VALUES (2, 'x', true) ON CONFLICT (id) DO UPDATE SET is_shown = true RETURNING old.is_shown;
MERGE INTO secrets USING (SELECT) s ON false WHEN NOT MATCHED BY SOURCE THEN UPDATE SET is_shown = true RETURNING old.id;
MERGE INTO invoked USING (SELECT) s ON false WHEN NOT MATCHED BY SOURCE THEN UPDATE SET is_shown = true RETURNING old.id;
MERGE INTO secrets USING (VALUES (3)) s (n) ON id = n WHEN NOT MATCHED THEN INSERT VALUES (n, 'c', false) RETURNING id;
MERGE INTO invoked USING (VALUES (3)) s (n) ON id = n WHEN NOT MATCHED THEN INSERT VALUES (n, false) RETURNING id;
MERGE INTO secrets USING (VALUES (3)) s (n) ON id = n WHEN NOT MATCHED THEN INSERT VALUES (n, 'c', false);
RESET ROLE;
SELECT * FROM secrets ORDER BY id;
DROP OWNED BY returning_clerk;
DROP ROLE returning_clerk;
-- A row that no source row matches has NULL as its whole source row, whatever the source is.
CREATE TABLE absent_target AS SELECT generate_series(1, 2) id;
CREATE TABLE absent_source AS SELECT 1 id, NULL::text note;
CREATE VIEW absent_view AS SELECT id, 5 five FROM absent_source;
-- unordered
MERGE INTO absent_target t USING absent_source s ON t.id = s.id WHEN MATCHED THEN UPDATE SET id = t.id WHEN NOT MATCHED BY SOURCE THEN UPDATE SET id = t.id RETURNING t.id, s, s.tableoid > 0;
-- unordered
MERGE INTO absent_target t USING absent_view s ON t.id = s.id WHEN MATCHED THEN UPDATE SET id = t.id WHEN NOT MATCHED BY SOURCE THEN UPDATE SET id = t.id RETURNING t.id, s::text, five;
-- unordered
MERGE INTO absent_target t USING (SELECT 1 id, 2 two) s ON t.id = s.id WHEN MATCHED THEN UPDATE SET id = t.id WHEN NOT MATCHED BY SOURCE THEN UPDATE SET id = t.id RETURNING t.id, s, to_json(s);
-- unordered
MERGE INTO absent_target t USING (VALUES (1, 2)) s (id, two) ON t.id = s.id WHEN MATCHED THEN UPDATE SET id = t.id WHEN NOT MATCHED BY SOURCE THEN UPDATE SET id = t.id RETURNING t.id, s, (SELECT s);
-- unordered
MERGE INTO absent_target t USING generate_series(1, 1) s (id) ON t.id = s.id WHEN MATCHED THEN UPDATE SET id = t.id WHEN NOT MATCHED BY SOURCE THEN UPDATE SET id = t.id RETURNING t.id, s;
-- unordered
MERGE INTO absent_target t USING unnest('{1}'::int[], '{a}'::text[]) s (id, note) ON t.id = s.id WHEN MATCHED THEN UPDATE SET id = t.id WHEN NOT MATCHED BY SOURCE THEN UPDATE SET id = t.id RETURNING t.id, s;
-- unordered
MERGE INTO absent_target t USING (absent_source JOIN absent_view USING (id)) s ON t.id = s.id WHEN MATCHED THEN UPDATE SET id = t.id WHEN NOT MATCHED BY SOURCE THEN UPDATE SET id = t.id RETURNING t.id, s;
-- unordered
MERGE INTO absent_target t USING absent_source s LEFT JOIN absent_view v USING (id) ON t.id = s.id WHEN MATCHED THEN UPDATE SET id = t.id WHEN NOT MATCHED BY SOURCE THEN UPDATE SET id = t.id RETURNING t.id, s, v::text;
-- unordered
MERGE INTO absent_target t USING JSON_TABLE('[1]', '$[*]' COLUMNS (id int PATH '$', n FOR ORDINALITY)) s ON t.id = s.id WHEN MATCHED THEN UPDATE SET id = t.id WHEN NOT MATCHED BY SOURCE THEN UPDATE SET id = t.id RETURNING t.id, s;
