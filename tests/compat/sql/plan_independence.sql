-- Statements whose results once depended on the plan: the statement's own writes, bulk inserts, outer references, volatility
-- and security barriers. Each case has tables of its own.

-- An UPDATE through an IN list on an indexed column that it changes
create table job(id int primary key, state text, tries int);
create index on job(state);
insert into job values (1,'failed',0),(2,'queued',0),(3,'done',0);
update job set state='queued', tries=tries+1 where state in ('failed','queued');
select * from job order by id;
drop table job cascade;

-- The same through the primary key, with OR
create table item(list int, pos int, primary key(list,pos));
insert into item values (1,1);
update item set pos=pos+1 where list=1 and (pos=1 or pos=2 or pos=3);
select * from item order by 1,2;
drop table item cascade;

-- Unique indexes are checked between the batches of a bulk INSERT
create table tag(code int unique);
insert into tag select i % 300 from generate_series(1,600) i;
select count(*), count(distinct code) from tag;
drop table tag cascade;

-- ... and between statements
create table tag(name text unique);
begin;
insert into tag select unnest('{a,b}'::text[]);
insert into tag select unnest('{b,c}'::text[]);
commit;
select * from tag order by 1;
drop table tag cascade;

-- ... and when ALTER TYPE rewrites a table whose primary key came after its rows
create table u(id int not null, email text);
insert into u select i,'user'||i from generate_series(1,300) i;
insert into u values (301,'USER1');
alter table u add primary key(id), add unique(email);
alter table u alter email type text using lower(email);
select id from u where email='user1' order by 1;
select id from u where email||''='user1' order by 1;
drop table u cascade;

-- ... and after an UPDATE has moved the greatest key
create table s(id int primary key, v text);
begin;
insert into s select i,'old' from generate_series(1,3) i;
update s set id=9 where id=3;
insert into s select i,'new' from generate_series(9,10) i;
commit;
select * from s order by id;
drop table s cascade;

-- A subquery over a correlated WITH query
create table customer(id int primary key, spent int);
create table sale(customer int, amount int);
insert into customer values (1,0),(2,0),(3,0);
insert into sale values (1,10),(1,5),(2,700);
select id, z.* from customer, lateral (with s as (select amount from sale where customer=customer.id) select (select sum(amount) from s) total, (select count(*) from s) n) z order by id;
update customer set spent=(with s as (select amount from sale where customer=customer.id) select (select sum(amount) from s)+(select count(*) from s));
select * from customer order by id;
drop table customer, sale cascade;

-- The same in a policy
create role plan_reader;
grant usage on schema plan_independence to plan_reader;
create table folder(id int primary key, parent int, owner text);
create table doc(id int primary key, folder int);
insert into folder values (1,null,'plan_reader'),(2,null,'someone else');
insert into doc values (1,1),(2,2);
grant select on folder,doc to plan_reader;
alter table doc enable row level security;
create policy p on doc using ((with recursive up as (select id,parent,owner from folder where id=doc.folder union all select f.id,f.parent,f.owner from folder f join up on f.id=up.parent) select current_user in (select owner from up)));
set role plan_reader;
select * from doc order by id;
reset role;
drop owned by plan_reader;
drop role plan_reader;
drop table folder, doc cascade;

-- EXISTS over a table whose policy has a subquery
create role plan_reader;
grant usage on schema plan_independence to plan_reader;
create table member(who text, team int);
create table secret(id int primary key, team int, v text);
insert into member values ('plan_reader',1);
insert into secret values (1,1,'7'),(2,2,'hidden value');
grant select on member,secret to plan_reader;
alter table secret enable row level security;
create policy p on secret using (team in (select team from member where who=current_user));
set role plan_reader;
select g from generate_series(1,2) g where exists (select from secret s where s.id=g and s.v::int=7);
reset role;
drop owned by plan_reader;
drop role plan_reader;
drop table member, secret cascade;

-- A subquery as the key of an index look-up does not see the statement's writes
create table t(id int primary key, v int);
create table o(id int primary key, w int);
insert into t values (1,1),(2,2),(3,3);
insert into o select i,i*10 from generate_series(1,100) i;
update t set v=(select w from o where o.id=(select max(z.v) from t z where z.id<=t.id));
select * from t order by id;
drop table t, o cascade;

-- A recursive query that is also read in an index key
create table cat(id int primary key, parent int, name text);
insert into cat values (1,null,'root'),(2,1,'a'),(3,2,'b');
with recursive up as (select * from cat where id=3 union all select c.* from cat c join up on c.id=up.parent) select name,(select name from cat where id=(select min(id) from up)) from up;
drop table cat cascade;

-- An index key that needs unbounded work
create table j(id int primary key, g int);
create table o(g int, n int);
insert into j values (1,0),(2,1),(3,1);
insert into o values (0,2),(1,1);
select * from j where id=(select max(id) from j x where x.id>(select sum(n) from o where o.g=x.g));
drop table j, o cascade;

-- count(*) calls the volatile functions of a subquery
create table a(id int primary key);
insert into a values (1),(2),(3);
create sequence q;
select count(*) from (select nextval('q') from a) z;
select last_value, is_called from q;
drop table a cascade;
drop sequence q;

-- ON DELETE RESTRICT leaves the check of an UPDATE deferred
create table p(id int primary key);
create table c(p int references p on delete restrict deferrable initially deferred);
insert into p values (1);
insert into c values (1);
begin;
update p set id=2;
rollback;
drop table p, c cascade;

-- A cast is not computed for rows that the correlated condition leaves out
create table kv(o int, k text, v text);
create table o(id int primary key, k text);
insert into kv values (1,'n','1'),(1,'s','abc'),(2,'n','5');
insert into o values (1,'n'),(2,'n');
select id,(select count(*) from kv where kv.k=o.k and v::int>2) from o order by id;
drop table kv, o cascade;

-- LEFT JOIN ... IS NULL of a composite column that is NOT NULL
create type c as (a int, b int);
create table a(id int primary key);
create table b(id int primary key, v c not null);
insert into a values (1),(2);
insert into b values (1,'(,)');
select a.id from a left join b using (id) where b.v is null order by 1;
drop table a, b cascade;
drop type c;

-- A cast that gives NULL
create table s(t timestamp not null);
insert into s values ('infinity'),('2020-01-01 10:00');
select count(t::time) from s;
select t from s where t::time>'09:00';
drop table s cascade;

-- Two WITH queries change one row
create table s(id int primary key, n int);
insert into s values (4,0);
with a as (update s set n=-1 where id=4 returning id), b as (delete from s where id=4 returning id) select count(*) from a,b;
select * from s;
drop table s cascade;
-- A statement does not see its own writes on any access path, also when the transaction has written before
create table t(id int primary key, a int, b int, tags int[]);
create index on t(a);
create index on t(b);
create index on t using gin(tags);
insert into t select i, i, i, array[i] from generate_series(1, 600) i;
analyze t;
begin;
update t set b = b + 1000 where id % 2 = 0;
insert into t values (601, 601, 601, '{601}');
update t set a = a + 1 where a = any('{1,2,3,601,602}');
update t set a = a + 1, b = b + 2 where a in (10, 11) or b in (11, 13);
update t set tags = array[id + 1] where tags && '{20,21,22}';
update t set a = a + 300 where a between 100 and 550;
insert into t select id + 1000, a + 1, b, tags from t where a in (5, 6, 7);
insert into t select id + 2000, a, b, tags from t where id > 300;
update t set b = (select max(b) from t z where z.id = t.id - 1) where id < 50 returning id, b, (select b from t z where z.id = t.id);
delete from t where id > 590 and exists (select from t z where z.id = t.id - 1);
insert into t values (3000, (select count(*) from t), 0, null), (3001, (select count(*) from t), 0, null);
insert into t select id, 0, 0, null from t where id < 4 on conflict (id) do update set a = (select sum(a) from t z where z.id <= t.id);
merge into t using (select id + 1 as id, a from t where id between 580 and 595) s on t.id = s.id when matched then update set a = s.a + (select count(*) from t) when not matched then insert values (s.id, s.a);
select count(*), sum(id), sum(a), sum(b), sum(tags[1]) from t;
declare before cursor for select count(*), sum(a) from t where a > 590;
savepoint s;
delete from t where id >= 3000;
update t set a = 0;
declare middle cursor for select count(*), sum(a) from t;
insert into t values (3000, 7, 7, null);
fetch middle;
rollback to s;
delete from t where id > 500;
fetch before;
commit;
select count(*), sum(id), sum(a), sum(b) from t;
drop table t;

-- One row and several data-modifying queries: those that nothing reads run after the main one
create table s(id int primary key, n int unique);
insert into s values (1, 1), (2, 2), (3, 3);
with a as (update s set n = 10 where id = 1) update s set n = 20 where id = 1 returning *;
with a as (update s set n = 30 where id = 2), b as (update s set n = 40 where id = 2) select 1;
with a as (delete from s where id = 3) insert into s values (3, 50);
with a as (delete from s where id = 3 returning id) insert into s select id, 50 from a;
with a as (update s set n = 60 where id = 3 returning id) delete from s using a where s.id = a.id;
with a as (update s set n = 70 where id = 3 returning id) insert into s select id, 80 from a on conflict (id) do update set n = 90;
with a as (insert into s values (4, 4) returning id) update s set n = 5 from a where s.id = a.id;
with a as (insert into s select i, i from generate_series(100, 700) i returning id) select id from a limit 1;
select count(*), sum(n) from s;
select * from s where id < 100 order by id;
drop table s;

-- Duplicates in bulk inserts: in any order, against stored, uncommitted and deleted keys
create table u(id int primary key, code text unique, n int);
create unique index on u(n) where n > 0;
insert into u select i, 'c' || i, null from generate_series(1000, 1, -1) i;
insert into u select i, 'c' || 2000 - i, null from generate_series(1999, 1001, -1) i;
insert into u select i, 'd' || i, i % 400 from generate_series(2001, 2700) i;
begin;
insert into u select i * 7919 % 1009 + 2000, 'e' || i, i from generate_series(1, 1000) i;
delete from u where id < 500;
insert into u select i, 'c' || i, null from generate_series(1, 499) i;
insert into u select i, 'f' || i, 5000 - i from generate_series(4000, 4600) i;
rollback;
drop table u;

-- Correlated WITH queries, at any depth and in any place
create table c(id int primary key);
create table s(c int, amount int);
insert into c values (1), (2), (3), (4);
insert into s values (1, 1), (1, 2), (2, 2), (3, 7), (3, 1);
select id, (with a as materialized (select amount from s where s.c = c.id), b as materialized (select sum(amount) n from a) select (select n from b)) from c order by id;
select id, (with a as materialized (select amount from s where s.c = c.id) select count(*) from s x where x.amount in (select amount from a) or x.c = 0) from c order by id;
select id, (with a as materialized (select amount from s where s.c = c.id) select sum((select count(*) from s y where y.c = x.c and y.amount in (select amount from a))) from s x) from c order by id;
select id, (with a as materialized (select amount from s where s.c = c.id) select sum((exists (select from a where a.amount = x.amount))::int) from s x) from c order by id;
select id, (with a as materialized (select amount from s where s.c = c.id) select sum((select count(*) from a where amount > x.amount)) from s x) from c order by id;
select id, (with recursive r(n) as (select id union all select n + 1 from r where n < 5) select (select sum(n) from r) * (select count(*) from r)) from c order by id;
select id, (with a as materialized (select 10 / (id - 1) n) select case when id > 1 then (select n from a) end) from c order by id;
with recursive r(n) as (select 1 union all (with w as materialized (select n from r) select (select max(n) from w) + 1 from w where (select min(n) from w) < 5)) select * from r;
with recursive r(n) as (select 1 union all select n + 1 from r) select a.n, (select n from r offset 2 limit 1) from r a limit 4;

-- Volatile functions are called as often as in PostgreSQL
create sequence q;
with a as (select nextval('q') n from generate_series(1, 1000)) select * from a limit 2;
select count(*) from (values (nextval('q')), (nextval('q'))) v;
select 0 in (id, nextval('q')) from c;
select count(*) from c join s on (c.id = s.c and nextval('q') > 0);
select currval('q');
drop sequence q;
drop table c, s;

-- A condition that cannot fail protects one that can
create table kv(k text, v text);
create table o(id int primary key, k text);
insert into kv values ('n', '1'), ('s', 'abc'), ('n', '5');
insert into o values (1, 'n'), (5, 'n'), (7, 'n');
select v from kv where v::int > 2 and k = 'n';
select id, (select count(*) from kv where v::int > 2 and kv.k = o.k) from o order by id;
select id, (select count(*) from kv where kv.k = o.k and v::int = o.id) from o order by id;
select id, exists (select from kv where kv.k = o.k and v::int > 2 and id > 0) from o order by id;
drop table kv, o;

-- A NO ACTION check is satisfied by another row with the key, whatever the other action is
create table p(id int primary key, k int unique);
create table c(k int references p(k) on update restrict deferrable initially deferred);
insert into p values (1, 1);
insert into c values (1);
begin;
delete from p;
insert into p values (2, 1);
commit;
update p set k = 2;
drop table c, p;
