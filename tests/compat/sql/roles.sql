-- Which roles may create, alter, drop and switch to which other roles.
CREATE ROLE roles_admin LOGIN CREATEROLE;
CREATE ROLE roles_plain LOGIN;
CREATE ROLE roles_super SUPERUSER;
CREATE ROLE roles_group;
CREATE ROLE roles_group;
CREATE ROLE public;
CREATE ROLE pg_mine;
CREATE ROLE "none";
CREATE USER roles_login ROLE roles_plain ADMIN roles_group VALID UNTIL '2100-01-01 00:00:00+00' CONNECTION LIMIT 3;
SELECT rolname, rolsuper, rolinherit, rolcreaterole, rolcreatedb, rolcanlogin, rolconnlimit, rolvaliduntil FROM pg_roles WHERE rolname LIKE 'roles\_%' ORDER BY 1;
SELECT r.rolname, m.rolname, g.rolname, admin_option, inherit_option, set_option FROM pg_auth_members a JOIN pg_roles r ON r.oid = roleid JOIN pg_roles m ON m.oid = member JOIN pg_roles g ON g.oid = grantor WHERE r.rolname LIKE 'roles\_%' ORDER BY 1, 2;
CREATE ROLE roles_bad CONNECTION LIMIT -2;
CREATE ROLE roles_bad VALID UNTIL 'nonsense';
CREATE ROLE roles_bad LOGIN NOLOGIN;
DROP ROLE roles_login;
-- connection plain as roles_plain
CREATE ROLE roles_x;
ALTER ROLE roles_plain PASSWORD 'mine';
ALTER ROLE roles_plain PASSWORD NULL;
ALTER ROLE roles_plain CREATEDB;
ALTER ROLE roles_plain VALID UNTIL 'infinity';
ALTER ROLE roles_group PASSWORD 'other';
ALTER ROLE roles_super PASSWORD 'other';
ALTER ROLE roles_plain SET work_mem = '8MB';
ALTER ROLE roles_plain SET nope = '8MB';
ALTER ROLE roles_plain RESET ALL;
ALTER ROLE roles_group SET work_mem = '8MB';
ALTER ROLE ALL SET work_mem = '8MB';
ALTER ROLE roles_group RENAME TO roles_group_two;
DROP ROLE roles_group;
SET ROLE roles_group;
SET ROLE absent;
SET ROLE roles_plain;
SHOW role;
RESET ROLE;
SHOW role;
SET SESSION AUTHORIZATION roles_group;
SET SESSION AUTHORIZATION roles_plain;
GRANT roles_group TO roles_plain;
SHOW is_superuser;
-- connection admin as roles_admin
CREATE ROLE roles_made;
CREATE ROLE roles_made_super SUPERUSER;
CREATE ROLE roles_made_db CREATEDB;
CREATE ROLE roles_made_replication REPLICATION;
CREATE ROLE roles_made_bypass BYPASSRLS;
SELECT r.rolname, m.rolname, g.rolname, admin_option, inherit_option, set_option FROM pg_auth_members a JOIN pg_roles r ON r.oid = roleid JOIN pg_roles m ON m.oid = member JOIN pg_roles g ON g.oid = grantor WHERE r.rolname LIKE 'roles\_%' ORDER BY 1, 2;
ALTER ROLE roles_made LOGIN;
ALTER ROLE roles_made SUPERUSER;
ALTER ROLE roles_made CREATEDB;
ALTER ROLE roles_made PASSWORD 'secret';
ALTER ROLE roles_group LOGIN;
ALTER ROLE roles_super LOGIN;
SET ROLE roles_made;
GRANT roles_made TO roles_admin;
SET ROLE roles_made;
SELECT current_user, session_user;
CREATE ROLE roles_y;
SET ROLE NONE;
SELECT current_user, session_user;
GRANT roles_made TO roles_plain WITH ADMIN OPTION;
GRANT roles_made TO roles_plain;
GRANT roles_group TO roles_plain;
GRANT roles_super TO roles_plain;
GRANT roles_plain TO roles_made;
GRANT pg_read_all_data TO roles_plain;
ALTER ROLE roles_made RENAME TO roles_renamed;
ALTER ROLE roles_renamed RENAME TO roles_made;
DROP ROLE roles_super;
DROP ROLE roles_group;
DROP ROLE roles_admin;
DROP ROLE IF EXISTS roles_missing;
DROP ROLE roles_missing;
DROP ROLE current_user;
-- connection plain
SET ROLE roles_made;
SELECT current_user, session_user;
SET ROLE NONE;
GRANT roles_made TO roles_group;
REVOKE roles_made FROM roles_group;
SELECT pg_has_role('roles_made', 'MEMBER'), pg_has_role('roles_made', 'USAGE'), pg_has_role('roles_made', 'SET'), pg_has_role('roles_made', 'MEMBER WITH ADMIN OPTION'), pg_has_role('roles_group', 'MEMBER');
-- connection one
REVOKE INHERIT OPTION FOR roles_made FROM roles_plain GRANTED BY roles_admin;
SELECT pg_has_role('roles_plain', 'roles_made', 'USAGE'), pg_has_role('roles_plain', 'roles_made', 'SET');
REVOKE SET OPTION FOR roles_made FROM roles_plain GRANTED BY roles_admin;
SELECT pg_has_role('roles_plain', 'roles_made', 'USAGE'), pg_has_role('roles_plain', 'roles_made', 'SET'), pg_has_role('roles_plain', 'roles_made', 'MEMBER');
REVOKE roles_made FROM roles_plain;
REVOKE roles_made FROM roles_plain GRANTED BY roles_admin;
REVOKE roles_made FROM roles_plain GRANTED BY roles_admin;
GRANT roles_group TO roles_group;
GRANT roles_group TO roles_plain;
GRANT roles_plain TO roles_group;
GRANT pg_database_owner TO roles_plain;
-- SET ROLE is transactional.
-- connection plain
BEGIN;
SET ROLE roles_group;
SELECT current_user;
ROLLBACK;
SELECT current_user;
BEGIN;
SET LOCAL ROLE roles_group;
SELECT current_user;
SAVEPOINT s;
SET ROLE NONE;
SELECT current_user;
ROLLBACK TO s;
SELECT current_user;
COMMIT;
SELECT current_user;
SET LOCAL ROLE roles_group;
SELECT current_user;
BEGIN;
SET ROLE roles_group;
COMMIT;
SELECT current_user;
RESET ALL;
SELECT current_user;
DISCARD ALL;
SELECT current_user;
-- connection one
SET SESSION AUTHORIZATION roles_plain;
SELECT current_user, session_user, current_setting('is_superuser');
SET ROLE roles_super;
SET ROLE roles_group;
SELECT current_user, session_user;
SET SESSION AUTHORIZATION roles_admin;
SELECT current_user, session_user;
RESET SESSION AUTHORIZATION;
SELECT current_user, session_user, current_setting('is_superuser');
BEGIN;
SET LOCAL SESSION AUTHORIZATION roles_plain;
SELECT current_user, session_user, current_setting('is_superuser');
COMMIT;
SELECT current_user, session_user, current_setting('is_superuser');
SET ROLE roles_plain;
SHOW is_superuser;
RESET ROLE;
-- Per-role defaults for session settings.
ALTER ROLE roles_plain SET work_mem = '9MB';
ALTER ROLE roles_plain IN DATABASE postgres SET statement_timeout = '7s';
ALTER ROLE roles_plain SET application_name = 'by role';
ALTER ROLE roles_plain IN DATABASE postgres SET application_name = 'by role in database';
ALTER ROLE roles_plain IN DATABASE nowhere SET application_name = 'x';
SELECT setdatabase = 0, r.rolname, setconfig FROM pg_db_role_setting JOIN pg_roles r ON r.oid = setrole WHERE r.rolname LIKE 'roles\_%' ORDER BY 1;
-- connection plain_again as roles_plain
SHOW work_mem;
SHOW statement_timeout;
SHOW application_name;
SET work_mem = '10MB';
RESET work_mem;
SHOW work_mem;
-- connection one
ALTER ROLE roles_plain RESET work_mem;
ALTER ROLE roles_plain RESET ALL;
ALTER ROLE roles_plain IN DATABASE postgres RESET ALL;
SELECT count(*) FROM pg_db_role_setting;
DROP ROLE roles_made, roles_group, roles_super;
DROP ROLE roles_admin;
-- connection plain
SELECT current_user;
-- connection one
DROP ROLE roles_plain;
-- A session whose role was dropped continues with the privileges of PUBLIC.
-- connection plain
SELECT 1;
-- diverges: the message has the role's OID
SELECT current_user;
CREATE ROLE roles_z;
SET ROLE postgres;
-- connection one
SELECT count(*) FROM pg_roles WHERE rolname LIKE 'roles\_%';
CREATE TABLE excluded_columns (a int PRIMARY KEY, b int);
CREATE ROLE upserter;
GRANT USAGE ON SCHEMA roles TO upserter;
GRANT INSERT, UPDATE, SELECT (a) ON excluded_columns TO upserter;
SET ROLE upserter;
INSERT INTO excluded_columns VALUES (1, 2) ON CONFLICT (a) DO UPDATE SET b = excluded.a;
INSERT INTO excluded_columns VALUES (1, 2) ON CONFLICT (a) DO UPDATE SET b = excluded.b;
INSERT INTO excluded_columns VALUES (1, 2) ON CONFLICT (a) DO UPDATE SET b = 3 WHERE excluded.b = 2;
RESET ROLE;
DROP TABLE excluded_columns;
REVOKE USAGE ON SCHEMA roles FROM upserter;
DROP ROLE upserter;

-- connection main
CREATE SCHEMA roles_closed;
CREATE TABLE roles_closed.hidden (a int);
-- connection plain as roles_plain
SELECT 'roles_closed.hidden'::regclass;
SELECT to_regclass('roles_closed.hidden');
SELECT to_regclass('roles_closed.missing');
SELECT 'roles_closed.missing'::regclass;
SELECT to_regclass('roles_missing.hidden');
-- connection main
DROP SCHEMA roles_closed CASCADE;
-- ADMIN OPTION applies only to memberships.
REVOKE ADMIN OPTION FOR SELECT ON pg_class FROM PUBLIC;
