-- Constraints and indexes apply to a write even if it changes no index entry, or no column that they use.
-- Different shapes with the same bounding box
create table z (id int primary key, p polygon, exclude using gist (p with &&));
insert into z values (1, '((0,0),(4,0),(0,4))'), (2, '((3,3),(4,3),(4,4))');
update z set p = '((0,0),(4,0),(4,4),(0,4))' where id = 1;
insert into z values (1, null) on conflict (id) do update set p = '((0,0),(4,0),(4,4),(0,4))';
merge into z using (values (1)) v (id) on z.id = v.id when matched then update set p = '((0,0),(4,0),(4,4),(0,4))';
update z set p = p;
create table discs (id int primary key, r float8, exclude using gist (circle(point(id, 0), r) with &&));
insert into discs values (10, 4.99), (20, 5);
do $$ begin update discs set r = 5.01 where id = 10; exception when exclusion_violation then raise notice 'conflict'; end $$;
create table scales (id int, n numeric, exclude ((n::text) with =) deferrable);
insert into scales values (1, 1.0), (2, 1.00);
do $$ begin update scales set n = 1.00 where id = 1; exception when exclusion_violation then raise notice 'conflict'; end $$;
-- Indexes without entries
create table r (id int primary key, a int, b int);
create index on r using gist (int4range(a, b)) where id < 100;
insert into r values (1, 5, 1);
insert into r select g, g, 50 from generate_series(1, 60) g;
insert into r values (1, 1, 5), (100, 5, 1);
insert into r values (1, 5, 1) on conflict do nothing;
update r set a = 9 where id = 1;
update r set id = 2 where id = 100;
create index on r using gist (int4range(a, b));
alter table r alter a type int using a + 10;
create table bare (a int, b int);
create index on bare using spgist (int4range(a, b));
insert into bare select g, 50 from generate_series(1, 60) g;
create index concurrently on r using gist (int4range(b, a));
-- Operator classes of another type
create table k (k text, v int);
create unique index k_padded on k (k bpchar_ops);
select indexdef ~ 'k bpchar_ops' from pg_indexes where indexname = 'k_padded' and schemaname = current_schema;
insert into k values ('a', 1), ('b ', 2);
insert into k values ('a ', 3);
update k set k = 'b' where v = 1;
insert into k values ('b', 4) on conflict (k) do update set v = 5;
select * from k where k = 'b';
select * from k where k = 'b ';
create table late (k varchar);
insert into late values ('a'), ('a ');
do $$ begin create unique index on late (k bpchar_pattern_ops); exception when unique_violation then raise notice 'duplicate'; end $$;
-- A function in a check is replaced
create function allowed(int) returns bool language sql immutable as 'select true';
create table c (a int check (allowed(a)), b int);
insert into c values (1, 1);
create or replace function allowed(int) returns bool language sql immutable as 'select false';
update c set b = 2;
-- A STABLE function reads a table that was indexed earlier in its statement
create table lasting as select g as a from generate_series(1, 2000) g;
create temp table passing as table lasting;
analyze lasting, passing;
create function run(command text) returns int language plpgsql as 'begin execute command; return 0; end';
create function counted() returns bigint language plpgsql stable as
    'begin return (select count(*) from lasting where a = 7) * 10 + (select count(*) from passing where a = 7); end';
select run('create index on passing (a)'), counted();
select run('reindex table passing'), counted();
select run('create index on lasting (a); delete from lasting where a = 7'), counted();
select counted();
