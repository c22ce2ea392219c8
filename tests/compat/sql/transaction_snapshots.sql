-- The types pg_snapshot and txid_snapshot, and what one session can tell about its own ID.
-- pg_current_snapshot() would give all later writers of the shared node an ID, so test_tracked_writers.py has it.
SELECT '40:40:'::pg_snapshot, '40:50:40,44,44,49,'::pg_snapshot, ' 040:+50: 41'::txid_snapshot;
SELECT v, pg_input_is_valid(v, 'pg_snapshot') FROM unnest(ARRAY['', '5', '5:6', '0:6:', '7:6:', '5:9:4', '5:9:9', '5:9:7,6', '5:9:,', '5:9:6 ', '5:9:6,,7', '5:9:6:', '4294967296:4294967299:', '5:99999999999999999999999:']) v;
SELECT 'x'::txid_snapshot;
CREATE TABLE ticks (n int PRIMARY KEY, s pg_snapshot, t txid_snapshot, a pg_snapshot[]);
INSERT INTO ticks VALUES (1, '8:111:9,11,110', '8:111:9,11,110', '{"3:5:3,4",NULL}'), (2, '3:18446744073709551615:18446744073709551614', '3:18446744073709551615:18446744073709551614', '{}'), (3, NULL, NULL, NULL);
SELECT *, to_json(s), t::text FROM ticks ORDER BY n;
SELECT pg_snapshot_xmin(s), pg_snapshot_xmax(s), txid_snapshot_xmin(t), txid_snapshot_xmax(t) FROM ticks ORDER BY n;
SELECT pg_snapshot_xip(s), txid_snapshot_xip(t) FROM ticks ORDER BY 1;
SELECT n, x, pg_visible_in_snapshot(x::text::xid8, s), txid_visible_in_snapshot(x, t) FROM ticks, unnest('{-3,-2,1,8,9,10,11,110,111}'::int8[]) x ORDER BY 1, 2;
SELECT s = s FROM ticks;
SELECT DISTINCT s FROM ticks;
CREATE INDEX ON ticks (t);
CREATE DOMAIN tick AS pg_snapshot;
SELECT '3:5:4'::tick;
BEGIN;
SELECT pg_current_xact_id_if_assigned();
INSERT INTO ticks (n) VALUES (4);
SELECT n FROM ticks WHERE xmin = pg_current_xact_id()::xid;
COMMIT;
DROP TABLE ticks;
DROP DOMAIN tick;
