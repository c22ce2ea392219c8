-- A primary key that is added to a non-empty table is stored as a separate index. Clients see no difference.
create table k (id int, a text, b int);
insert into k values (3, 'c', 1), (1, 'a', null), (2, 'b', 2), (2, 'again', 3), (null, 'none', 4);
alter table k add primary key (id);
delete from k where a = 'again';
alter table k add primary key (id);
alter table k add primary key (b, a, id);
delete from k where id is null;
alter table k add primary key (id);
alter table k add primary key (a);
select * from k;
select indexrelid::regclass::text, indisprimary, indisunique, pg_get_indexdef(indexrelid) from pg_index where indrelid = 'k'::regclass;
select attname, attnotnull from pg_attribute where attrelid = 'k'::regclass and attnum > 0 order by attnum;
select conname, contype, pg_get_constraintdef(oid) from pg_constraint where conrelid = 'k'::regclass;
select * from k where id = 2;
select * from k where id = 2;
select * from k where id = 3000000000;
select * from k where id is null;
select * from k where id in (1, 3, -1, 257) order by id desc, a;
select id, a, count(*) from k group by id order by id;
insert into k values (1, 'twice');
insert into k values (null, 'none');
insert into k values (1, 'twice'), (-300, 'below') on conflict (id) do update set a = k.a || excluded.a returning *;
insert into k values (2, 'twice') on conflict on constraint k_pkey do nothing;
update k set id = 3 where id = 2;
alter table k alter column id drop not null;
drop index k_pkey;

-- A lookup finds a row at its current location, even if it has moved since the last lookup.
update k set id = 20 where id = 2;
select * from k where id = 2;
select * from k where id = 20;
begin;
delete from k where id = 1;
select * from k where id = 1;
update k set id = 1 where id = 3;
select * from k where id = 1;
select * from k where id = 3;
rollback;
select * from k where id = 1;
select * from k where id = 3;
with gone as (delete from k where id = 1 returning id) select * from gone join k using (id);
insert into k values (1, 'new');
select * from k where id = 1 for update;

-- Foreign keys reference the primary key.
create table child (id int, k int references k on update cascade on delete cascade, later int references k deferrable initially deferred);
insert into child values (1, 1, 3), (2, 20, 3);
alter table child add primary key (id);
insert into child values (3, 99, 3);
update k set id = 21 where id = 20;
begin;
insert into child values (4, 1, 99);
update child set id = 5 where id = 4;
commit;
select * from child join k on k.id = child.k order by 1;
create table alike (like k including all);
insert into alike select * from k;
insert into alike values (1);

-- CLUSTER and TRUNCATE make the table store its rows by the primary key.
cluster k using k_pkey;
select * from k;
insert into k values (1, 'twice');
insert into child values (6, 99, 3);
delete from k where id = 1;
select * from child;
truncate child;
insert into child values (1, 3, 3), (1, 3, 3);
select indexrelid::regclass::text, indisprimary, indisclustered from pg_index where indrelid in ('k'::regclass, 'child'::regclass) order by 1;

-- An online migration of the key from int to bigint.
create table m (id int, wide bigint, note text);
insert into m values (2, 2, 'b'), (1, 1, 'a'), (3, null, 'c');
alter table m add primary key (id);
create unique index concurrently m_wide on m (wide);
alter table m drop constraint m_pkey, add constraint m_pkey primary key using index m_wide;
update m set wide = id;
alter table m drop constraint m_pkey, add constraint m_pkey primary key using index m_wide;
insert into m values (1, 4, 'd');
insert into m values (5, 4, 'e');
alter table m alter column wide type numeric;
select * from m where wide = 4;
alter table m drop column wide;
insert into m values (1, 'no key');
select * from m order by id, note;
create unique index m_note on m (note) nulls not distinct;
alter table m add primary key using index m_note;
alter table m add column number serial primary key;
select count(*) from m where number = 5;

-- The key is a column that the stored row does not have.
create table single (a text);
insert into single values ('only');
alter table single add column id int default 7;
alter table single add primary key (id);
select * from single where id = 7;
select * from single where id = 7;

-- Row counts are correct when one transaction rewrites a table and then changes its rows.
create table counted (id int, v int);
insert into counted select generate_series(1, 10), 0;
alter table counted add primary key (id);
begin;
cluster counted using counted_pkey;
update counted set v = 1 where id <= 4;
commit;
select count(*) from counted;
begin;
alter table counted alter v type bigint;
delete from counted where id <= 4;
commit;
select count(*) from counted;
