-- The functions with which a dump restores statistics.
CREATE TABLE t (id int, name text, tags int[]);
CREATE INDEX by_name ON t (lower(name));
CREATE VIEW shown AS SELECT attname, null_frac, avg_width, n_distinct, most_common_vals::text, most_common_freqs, histogram_bounds::text FROM pg_stats WHERE schemaname = 'imported_statistics' AND tablename = 't' ORDER BY 1;
SELECT pg_restore_relation_stats('version', 180000, 'schemaname', 'imported_statistics', 'relname', 't', 'relpages', 5, 'reltuples', 1000::real);
SELECT pg_restore_relation_stats('schemaname', 'imported_statistics', 'relname', 'by_name', 'relpages', 'many'::text, 'color', 1);
-- diverges: PostgreSQL reports an internal error
SELECT pg_restore_relation_stats('schemaname', 'imported_statistics', 'relname');
SELECT pg_restore_relation_stats('relname', 't');
SELECT pg_restore_relation_stats('schemaname', 'imported_statistics', 'relname', 'missing');
SELECT pg_restore_relation_stats('schemaname', 'imported_statistics', 'relname', 'shown');
SELECT * FROM pg_restore_attribute_stats('schemaname', 'imported_statistics', 'relname', 't', 'attname', 'name', 'inherited', false, 'null_frac', 0.25::real, 'avg_width', 7, 'n_distinct', -0.5::real, 'most_common_vals', '{a,"b c"}'::text, 'most_common_freqs', '{0.5,0.125}'::real[], 'histogram_bounds', '{c,d,e}'::text);
SELECT pg_restore_attribute_stats('schemaname', 'imported_statistics', 'relname', 't', 'attnum', 3::int2, 'inherited', false, 'avg_width', 20, 'most_common_vals', '{"{1,2}"}'::text, 'most_common_freqs', '{0.5}'::real[]);
SELECT pg_restore_attribute_stats('schemaname', 'imported_statistics', 'relname', 'by_name', 'attnum', 1::int2, 'inherited', false, 'n_distinct', 5::real);
SELECT pg_restore_attribute_stats('schemaname', 'imported_statistics', 'relname', 't', 'attname', 'name', 'inherited', false, 'n_distinct', 9::real, 'most_common_freqs', '{0.1}'::real[]);
SELECT pg_restore_attribute_stats('schemaname', 'imported_statistics', 'relname', 't', 'attname', 'missing', 'inherited', false);
SELECT * FROM shown;
BEGIN;
SELECT pg_clear_attribute_stats('imported_statistics', 't', 'name', false);
ROLLBACK;
SELECT pg_clear_attribute_stats('imported_statistics', 't', 'tags', false), pg_clear_relation_stats('imported_statistics', 't');
SELECT * FROM shown;
GRANT USAGE ON SCHEMA imported_statistics TO pg_monitor;
SET ROLE pg_monitor;
SELECT pg_clear_attribute_stats('imported_statistics', 't', 'name', false);
SELECT pg_restore_relation_stats('schemaname', 'imported_statistics', 'relname', 't', 'reltuples', 1::real);
RESET ROLE;
