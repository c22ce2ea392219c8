-- An UPDATE evaluates a CHECK constraint again unless its result cannot have changed.
CREATE TABLE ck (a int, b int, c text);
INSERT INTO ck VALUES (5, 4, NULL);
ALTER TABLE ck ADD CONSTRAINT x CHECK (a < b) NOT VALID;
UPDATE ck SET c = 'q';
UPDATE ck SET b = 6;
ALTER TABLE ck VALIDATE CONSTRAINT x;
UPDATE ck SET c = 'q';
CREATE TABLE bound_by_setting (a int, zone text CHECK (zone = current_setting('timezone')));
INSERT INTO bound_by_setting VALUES (1, current_setting('timezone'));
SET timezone = 'Europe/Vienna';
UPDATE bound_by_setting SET a = 2;
RESET timezone;
UPDATE bound_by_setting SET a = 2;

-- Tables that are schema-qualified in their own expressions and then renamed
create table qualified (n int, check ((qualified.n, 1) > (0, 0)));
create table other (n int, check (checks.other.n < 100));
create index on other (checks.other.n);
create index on other ((checks.other.n + 1)) where checks.other.n > 1;
create policy p on other using (checks.other.n > 1);
insert into other values (5) returning checks.other.n;
alter table other alter column n type bigint using (checks.other.n + 1);
alter table qualified rename to renamed;
insert into renamed values (1);
insert into renamed values (-1);
insert into renamed values (1000);
drop table renamed;
