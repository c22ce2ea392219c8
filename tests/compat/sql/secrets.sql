-- Access for superusers, for members of pg_monitor and pg_signal_backend, and for all other roles.
CREATE ROLE secrets_plain LOGIN;
CREATE ROLE secrets_other LOGIN PASSWORD 'secret';
CREATE ROLE secrets_monitor LOGIN IN ROLE pg_monitor, pg_signal_backend;
SELECT rolpassword LIKE 'SCRAM-SHA-256$%' FROM pg_authid WHERE rolname = 'secrets_other';
SELECT passwd LIKE 'SCRAM-SHA-256$%' FROM pg_shadow WHERE usename = 'secrets_other';
-- connection plain as secrets_plain
SELECT rolpassword FROM pg_authid;
SELECT rolname FROM pg_authid;
SELECT count(*) FROM pg_authid;
SELECT passwd FROM pg_shadow;
SELECT usename, passwd FROM pg_user WHERE usename LIKE 'secrets%' ORDER BY 1;
SELECT rolname, rolpassword FROM pg_roles WHERE rolname LIKE 'secrets%' ORDER BY 1;
SELECT * FROM pg_user_mapping;
SELECT * FROM pg_user_mappings;
SELECT * FROM pg_statistic;
SELECT * FROM pg_config;
SELECT * FROM pg_hba_file_rules;
SHOW data_directory;
SELECT current_setting('config_file');
SELECT current_setting('config_file', true);
SELECT name FROM pg_settings WHERE name IN ('data_directory', 'work_mem', 'hba_file');
SET log_statement = 'none';
RESET log_statement;
SET log_statement TO DEFAULT;
SET session_replication_role = replica;
SELECT set_config('log_statement', 'none', false);
ALTER ROLE secrets_plain SET log_statement = 'none';
ALTER ROLE secrets_plain RESET log_statement;
-- connection other as secrets_other
SELECT 'of the other';
-- connection plain
SELECT usename, query, state, client_port IS NULL, backend_start IS NULL, backend_type FROM pg_stat_activity WHERE usename = 'secrets_other';
SELECT usename, query, state, backend_type FROM pg_stat_activity WHERE pid = pg_backend_pid();
SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE usename = 'secrets_other';
SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'secrets_other';
SELECT pg_terminate_backend(pid, 100) FROM pg_stat_activity WHERE usename = 'postgres' AND datname = 'postgres' LIMIT 1;
SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE usename = 'postgres' AND datname = 'postgres' LIMIT 1;
SELECT pg_cancel_backend(0);
SELECT pg_terminate_backend(0);
SELECT pg_terminate_backend(0, -1);
SELECT pg_cancel_backend(NULL);
SELECT pg_cancel_backend(pg_backend_pid());
SELECT 'still here';
-- connection monitor as secrets_monitor
SELECT count(*) FROM pg_settings WHERE name IN ('data_directory', 'hba_file');
SELECT usename, query, state, backend_type FROM pg_stat_activity WHERE usename = 'secrets_other';
SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE usename = 'secrets_other';
SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'postgres' AND datname = 'postgres' LIMIT 1;
SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = 'secrets_other';
SELECT count(*) FROM pg_stat_activity WHERE usename = 'secrets_other';
-- connection one
DROP ROLE secrets_plain, secrets_other, secrets_monitor;
-- Messages show no values that the role may not select.
CREATE ROLE secrets_writer LOGIN;
GRANT ALL ON SCHEMA secrets TO PUBLIC;
CREATE TABLE parent (id int PRIMARY KEY, name text UNIQUE, size int CHECK (size > 0), must int NOT NULL DEFAULT 1);
CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES parent);
INSERT INTO parent VALUES (1, 'one', 1), (2, 'two', 2);
INSERT INTO child VALUES (1, 1);
GRANT INSERT, UPDATE, DELETE ON parent, child TO secrets_writer;
GRANT SELECT (id) ON parent TO secrets_writer;
-- connection writer as secrets_writer
INSERT INTO parent VALUES (1, 'x', 1);
INSERT INTO parent VALUES (3, 'one', 1);
INSERT INTO child VALUES (9, 9);
DELETE FROM parent WHERE id = 1;
-- connection one
GRANT SELECT ON parent, child TO secrets_writer;
-- connection writer
INSERT INTO parent VALUES (3, 'one', 1);
INSERT INTO parent VALUES (3, 'three', 0);
INSERT INTO child VALUES (9, 9);
DELETE FROM parent WHERE id = 1;
-- connection one
ALTER TABLE parent ENABLE ROW LEVEL SECURITY;
CREATE POLICY p ON parent USING (true);
-- connection writer
INSERT INTO parent VALUES (3, 'one', 1);
INSERT INTO parent VALUES (3, 'three', 0);
INSERT INTO parent VALUES (3, 'three', 1, NULL);
DELETE FROM parent WHERE id = 1;
-- connection one
DROP TABLE parent, child;
REVOKE ALL ON SCHEMA secrets FROM PUBLIC;
DROP ROLE secrets_writer;
