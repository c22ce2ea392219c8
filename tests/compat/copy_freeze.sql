create table p (a int) partition by list (a);
create table c (a int primary key, b int);
copy p from stdin (freeze);
\.
copy c from stdin (freeze);
\.
copy c from stdin (freeze off);
\.
begin;
truncate c cascade;
savepoint s;
copy c from stdin (freeze);
\.
rollback to s;
release s;
copy c from stdin (freeze);
1	1
\.
commit;
create temp table frozen (a int);
begin;
truncate frozen;
copy frozen from stdin (freeze);
\.
commit;
begin;
alter table frozen add b int;
copy frozen from stdin (freeze);
\.
rollback;
