-- Creating a column requires USAGE on its type.
CREATE ROLE types_user LOGIN;
CREATE SCHEMA types_home AUTHORIZATION types_user;
REVOKE USAGE ON TYPE int8 FROM PUBLIC;
CREATE TYPE types_home.withheld AS (a int);
REVOKE USAGE ON TYPE types_home.withheld FROM PUBLIC;
-- connection user as types_user
SET search_path = types_home;
CREATE TABLE t (LIKE withheld);
DROP TYPE withheld;
CREATE TABLE allowed (a int, b text);
CREATE TABLE t (a bigint);
CREATE TABLE t (a bigint[]);
CREATE TABLE t (a bigserial);
ALTER TABLE allowed ADD COLUMN c int8;
ALTER TABLE allowed ALTER COLUMN a TYPE int8;
SELECT 1::int8;
-- connection one
GRANT USAGE ON TYPE int8 TO types_user;
-- connection user
CREATE TABLE t (a bigint, b bigint[]);
-- connection one
REVOKE USAGE ON TYPE int8 FROM types_user;
GRANT USAGE ON TYPE int8 TO PUBLIC;
DROP SCHEMA types_home CASCADE;
DROP ROLE types_user;
-- Every statement that creates a relation requires USAGE on the column types.
CREATE SCHEMA typed;
CREATE ROLE type_user LOGIN;
GRANT ALL ON SCHEMA typed TO type_user;
CREATE DOMAIN typed.amount AS int;
CREATE TYPE typed.state AS ENUM ('new');
REVOKE USAGE ON DOMAIN typed.amount FROM PUBLIC;
REVOKE USAGE ON TYPE typed.state FROM PUBLIC;
GRANT USAGE ON DOMAIN typed.state TO type_user;
REVOKE USAGE ON DOMAIN int4 FROM type_user;
CREATE TABLE typed.source (a typed.amount, b typed.state);
GRANT SELECT ON typed.source TO type_user;
-- connection typist as type_user
SELECT 1::typed.amount;
CREATE TABLE typed.t AS SELECT 1::typed.amount AS a;
CREATE TABLE typed.t AS SELECT b FROM typed.source;
SELECT a INTO typed.t FROM typed.source;
CREATE TABLE typed.t (LIKE typed.source);
CREATE TEMP TABLE t AS SELECT ARRAY['new'::typed.state] AS a;
CREATE VIEW typed.v AS SELECT a FROM typed.source;
CREATE MATERIALIZED VIEW typed.v AS SELECT a FROM typed.source;
CREATE VIEW typed.v AS SELECT a::int, source FROM typed.source;
-- connection one
DROP VIEW typed.v;
DROP TABLE typed.source;
DROP DOMAIN typed.amount;
DROP TYPE typed.state;
DROP SCHEMA typed;
DROP ROLE type_user;
