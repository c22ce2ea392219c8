-- Reduced queries from administration tools, metrics exporters, API servers and other products.
-- The functions behind the system views.
SELECT set_config('bytea_output', 'hex', false) FROM pg_show_all_settings() WHERE name = 'bytea_output';
SELECT name, default_version FROM pg_available_extensions() WHERE name = 'plpgsql';
SELECT name, version, relocatable, schema FROM pg_available_extension_versions() WHERE name = 'plpgsql';
SELECT * FROM pg_timezone_abbrevs() WHERE abbrev = 'CET';
SELECT abbrev FROM pg_timezone_names() WHERE name = 'UTC';
PREPARE one AS SELECT 1;
SELECT name, from_sql FROM pg_prepared_statement();
SELECT archived_count, failed_count, last_failed_wal FROM pg_stat_get_archiver();
SELECT (pg_stat_get_wal()).stats_reset IS NOT NULL;
SELECT count(*) FROM pg_lock_status() WHERE locktype = 'advisory' AND pid = pg_backend_pid();
SELECT count(*) FROM pg_cursor() WHERE name <> '';
SELECT count(*) FROM pg_get_replication_slots() WHERE slot_name = 'none';
CREATE ROLE tools_reader;
SET ROLE tools_reader;
SELECT count(*) FROM pg_hba_file_rules();
SELECT count(*) FROM pg_ident_file_mappings();
SELECT count(*) FROM pg_show_all_settings() WHERE name = 'hba_file';
SELECT has_language_privilege('sql', 'USAGE'), has_language_privilege('plpgsql', 'USAGE WITH GRANT OPTION'), has_tablespace_privilege('pg_default', 'CREATE');
SELECT has_parameter_privilege('work_mem', 'SET'), has_parameter_privilege(10::oid, 'log_statement', 'set'), has_parameter_privilege('postgres', 'x.y', 'alter system');
SELECT count(*) FROM pg_ls_waldir();
RESET ROLE;
DROP ROLE tools_reader;
SELECT has_tablespace_privilege(1663::oid, 'CREATE');
SELECT has_server_privilege('none', 'USAGE');
SELECT has_foreign_data_wrapper_privilege('none', 'USAGE');
SELECT oidvectortypes(proargtypes), oidvectortypes(''), oidvectortypes('1043 1') FROM pg_proc WHERE proname = 'width_bucket' ORDER BY oid;
-- System columns of catalogs. Views have none.
SELECT c.xmin IS NOT NULL, c.xmax IS NOT NULL, c.cmin IS NOT NULL, c.cmax IS NOT NULL, tableoid FROM pg_class c WHERE relname = 'pg_am';
SELECT p.xmin IS NOT NULL FROM pg_proc p LIMIT 1;
SELECT n.xmin, n.tableoid FROM pg_am a LEFT JOIN pg_namespace n ON n.oid = a.oid WHERE amname = 'btree';
SELECT xmin FROM pg_tables;
CREATE TABLE t (a int PRIMARY KEY, b int);
CREATE TABLE seen AS SELECT xmin::text AS version FROM pg_class WHERE oid = 't'::regclass;
PREPARE changed AS SELECT xmin::text <> version FROM pg_class, seen WHERE oid = 't'::regclass;
ALTER TABLE t ENABLE ROW LEVEL SECURITY;
EXECUTE changed;
UPDATE seen SET version = (SELECT xmin::text FROM pg_class WHERE oid = 't'::regclass);
EXECUTE changed;
ALTER TABLE t DISABLE ROW LEVEL SECURITY;
EXECUTE changed;
-- Numbers in pg_settings have no unit; SHOW has one.
SELECT name, setting, boot_val, reset_val FROM pg_settings WHERE vartype IN ('integer', 'real') AND concat(setting, boot_val, reset_val) !~ '^[0-9.e+-]+$';
SELECT name, setting, unit, boot_val, reset_val, current_setting(name) FROM pg_settings WHERE name IN ('authentication_timeout', 'checkpoint_timeout', 'max_wal_size', 'temp_buffers', 'wal_segment_size', 'wal_sender_timeout', 'log_rotation_age') ORDER BY 1;
SELECT unit FROM pg_settings WHERE name = 'max_slot_wal_keep_size';
-- Statistics views that always have rows.
SELECT count(*), count(stats_reset) FROM pg_stat_bgwriter;
SELECT count(*), count(stats_reset) FROM pg_stat_archiver;
SELECT count(*), count(wal_bytes) FROM pg_stat_wal;
SELECT count(*) FROM pg_stat_recovery_prefetch;
SELECT confl_lock, confl_active_logicalslot FROM pg_stat_database_conflicts WHERE datname = current_database();
SELECT gss_authenticated, principal, encrypted FROM pg_stat_gssapi WHERE pid = pg_backend_pid();
SELECT count(*) FROM pg_stat_get_progress_info('VACUUM') WHERE pid = pg_backend_pid();
SELECT count(*) FROM pg_ls_waldir() WHERE size < 0;
-- ORDER BY ... USING
CREATE TABLE names (n text, v varchar(3), c char(2));
INSERT INTO names VALUES ('b', 'b', 'b'), ('a', 'a', 'a'), ('C', 'C', 'C'), (NULL, NULL, NULL);
SELECT n FROM names ORDER BY 1 USING ~<~;
SELECT n FROM names ORDER BY 1 USING ~>~;
SELECT v, c FROM names ORDER BY v USING OPERATOR(pg_catalog.~>~) NULLS LAST, c USING ~<~;
SELECT string_agg(n, '' ORDER BY n USING ~>~) FROM names;
SELECT n, rank() OVER (ORDER BY c USING ~>~) FROM names ORDER BY 2;
SELECT n FROM names ORDER BY 1 USING ~<=~;
SELECT a FROM t ORDER BY 1 USING ~<~;
SELECT '1'::json ORDER BY 1 USING <;
-- Set-returning functions in a single row of VALUES.
INSERT INTO t VALUES (unnest(ARRAY[1, 2]), 7) RETURNING *;
INSERT INTO t VALUES (generate_series(2, 3), 8) ON CONFLICT (a) DO UPDATE SET b = excluded.b RETURNING *;
INSERT INTO t VALUES (generate_series(4, 5), 1), (6, 1);
INSERT INTO t VALUES (generate_series(10, 12) * 2, unnest('{1}'::bigint[])) RETURNING *;
INSERT INTO t VALUES (generate_series(1, 0), DEFAULT);
INSERT INTO t VALUES (generate_series(30, 31), DEFAULT) RETURNING generate_series(1, 2);
WITH added AS (INSERT INTO t VALUES (unnest((SELECT array_agg(a + 100) FROM t WHERE a < 3)), 0) RETURNING a) SELECT sum(a) FROM added;
CREATE TABLE numbered (id serial, n int);
INSERT INTO numbered VALUES (DEFAULT, generate_series(1, 1000));
SELECT count(DISTINCT id), sum(n) FROM numbered;
-- diverges: both reject it with 0A000, but the messages differ
MERGE INTO t USING (SELECT 50 AS a) s ON s.a = t.a WHEN NOT MATCHED THEN INSERT VALUES (generate_series(50, 51), 0);
VALUES (generate_series(1, 2));
-- EXCLUDE is not reserved.
CREATE TABLE e (id int, exclude integer DEFAULT 0 NOT NULL);
ALTER TABLE t ADD exclude int;
-- Vectors are arrays in JSON.
SELECT to_json('1 2'::int2vector), to_jsonb('1 2'::oidvector), to_json(''::int2vector), array_to_json('1 2'::int2vector);
SELECT row_to_json(i) FROM (SELECT indkey FROM pg_index WHERE indrelid = 't'::regclass) i;
SELECT json_build_object('k', indkey), jsonb_build_array(indoption), json_agg(indkey) FROM pg_index WHERE indrelid = 't'::regclass GROUP BY indkey, indoption;
-- Properties of indexes.
CREATE TABLE indexed (a int, b int, c int, l int[]);
CREATE INDEX by_btree ON indexed (a DESC NULLS LAST, b NULLS FIRST) INCLUDE (c);
CREATE INDEX by_hash ON indexed USING hash (a);
CREATE INDEX by_gin ON indexed USING gin (l);
CREATE TABLE properties AS SELECT unnest('{asc,DESC,nulls_first,nulls_last,orderable,distance_orderable,returnable,search_array,search_nulls,clusterable,index_scan,bitmap_scan,backward_scan,can_order,can_unique,can_multi_col,can_exclude,can_include,other}'::text[]) AS p;
SELECT i, n, array_agg(pg_index_column_has_property(i::regclass, n, p) ORDER BY p) FROM unnest('{by_btree,by_hash,by_gin,t_pkey,indexed}'::text[]) i, generate_series(0, 4) n, properties GROUP BY 1, 2 ORDER BY 1, 2;
SELECT i, array_agg(pg_index_has_property(i::regclass, p) ORDER BY p) FROM unnest('{by_btree,by_hash,by_gin,indexed}'::text[]) i, properties GROUP BY 1 ORDER BY 1;
SELECT amname, array_agg(pg_indexam_has_property(oid, p) ORDER BY p) FROM pg_am, properties GROUP BY 1 ORDER BY 1;
-- pg_rewrite.ev_action gives the origin of a view's columns.
CREATE VIEW v AS SELECT a FROM t;
SELECT left(ev_action::text, 7), ev_action::text LIKE '%:resorigtbl ' || 't'::regclass::oid || ' :resorigcol 1 %' FROM pg_rewrite WHERE ev_class = 'v'::regclass;
CREATE VIEW origins AS SELECT t.b AS "the {b}", 1 AS "1", v.a, s.n FROM t, v, (SELECT 1 AS other, c AS n FROM names) s;
CREATE MATERIALIZED VIEW kept AS SELECT b FROM t;
SELECT m[1], m[2], m[3]::oid::regclass::text, m[4] FROM pg_rewrite, regexp_matches(ev_action::text, ':resno (\d+) :resname ((?:\\.|[^ ])+)(?: :ressortgroupref 0)? :resorigtbl (\d+) :resorigcol (\d+)', 'g') m
  WHERE ev_class IN ('origins'::regclass, 'kept'::regclass) AND m[2] <> 'other' GROUP BY 1, 2, 3, 4 HAVING (m[1], m[2]) <> ('2', 'n') ORDER BY 1, 2;
SELECT pg_get_expr(ev_action, ev_class) FROM pg_rewrite WHERE ev_class = 'v'::regclass;
-- The text of defaults.
CREATE TYPE mood AS ENUM ('ok');
CREATE TABLE d (a text[] DEFAULT ARRAY[]::text[], b varchar[] DEFAULT ARRAY[]::varchar[], c mood[] DEFAULT ARRAY[]::mood[], d text[] DEFAULT ARRAY['a']::text[],
  e varchar(3)[] DEFAULT ARRAY[]::varchar(3)[], f bigint[] DEFAULT ARRAY[]::int[], g int[] DEFAULT ARRAY[[1], [2]], h int[] CHECK (h <> ARRAY[]::int[]),
  i bigint[] DEFAULT ARRAY[1]::bigint[], j varchar[] DEFAULT ARRAY['a']::varchar[], k date[] DEFAULT ARRAY[]::date[] || CURRENT_DATE);
SELECT column_name, column_default FROM information_schema.columns WHERE table_name = 'd' AND table_schema = 'tools' ORDER BY 1;
SELECT pg_get_constraintdef(oid), pg_get_constraintdef(oid, true) FROM pg_constraint WHERE conrelid = 'd'::regclass;
CREATE VIEW empty_array AS SELECT ARRAY[]::text[] AS a;
SELECT pg_get_viewdef('empty_array');
-- A stable function is not called where no row needs it.
SELECT has_table_privilege('pgagent.pga_job', 'INSERT') WHERE EXISTS (SELECT has_schema_privilege('pgagent', 'USAGE') WHERE EXISTS (SELECT FROM pg_namespace WHERE nspname = 'pgagent'));
SELECT current_setting('no.such'), pg_get_serial_sequence('missing', 'id'), 'missing'::text::regclass FROM names WHERE n = 'none';
SELECT current_setting('no.such') FROM names WHERE n = 'a';
-- The helper functions of information_schema.
CREATE DOMAIN code AS varchar(5);
CREATE TABLE typed (a code, b char(2), c numeric(7, 3), d int, e timestamp(2), f text, g bit(4), h mood, i float4);
SELECT attname, true_type < 16384, modifier, information_schema._pg_char_max_length(true_type, modifier), information_schema._pg_char_octet_length(true_type, modifier),
    information_schema._pg_numeric_precision(true_type, modifier), information_schema._pg_numeric_precision_radix(true_type, modifier),
    information_schema._pg_numeric_scale(true_type, modifier), information_schema._pg_datetime_precision(true_type, modifier)
  FROM (SELECT attname, information_schema._pg_truetypid(a.*, t.*) AS true_type, information_schema._pg_truetypmod(a, t) AS modifier
    FROM pg_attribute a JOIN pg_type t ON t.oid = atttypid WHERE attrelid = 'typed'::regclass AND attnum > 0) s ORDER BY 1;
-- One table's columns.
SELECT a.attname, s.data_type FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid
  LEFT JOIN information_schema.columns s ON s.column_name = a.attname AND s.table_name = c.relname
  WHERE c.relname = 'indexed' AND s.table_schema = 'tools' AND a.attnum > 0 ORDER BY 1;
