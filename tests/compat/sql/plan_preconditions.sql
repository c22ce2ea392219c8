-- Each statement violates a precondition that a rewrite or a shortcut of the compiler once took for granted.
create table a(id int primary key, v int);
insert into a values (1,null),(2,2),(3,3);
create table empty(id int primary key, v int);
create table big(id int primary key, g int, v int, x numeric);
insert into big select i, i/50, i%7, case when i%2=0 then round(i/4,1) else round(i/4,2) end from generate_series(1,1500) i;
create index on big(g,id);
create index on big(x);
analyze big;
create sequence s;

-- Equal values that an expression can tell apart: implied conditions, EXCEPT, join conditions pushed into groups, constants.
create table n(x numeric, i interval, c bpchar);
insert into n values (1.00,'24 hours','a  ');
create table texts(y text);
insert into texts values ('1.00'),('24:00:00'),('3');
select y from n join texts on x::text=y where x=1.0;
select y from n left join texts on i::text=y where i=interval '1 day';
select y from n join texts on octet_length(c)::text=y where c='a'::bpchar;
select * from (select 1.0 except select x from n) s(x) where x::text='1.0';
create table one(y text);
insert into one values ('5.0');
analyze one;
select y, c from one join (select x, count(*) c from big group by x) z on z.x=y::numeric and scale(z.x)<length(y)-1;
create view sums as select sum(v*1.0) p, sum(v*1.00) q from a;
select * from sums;
create view windows as select max(v*1.0) over () p, min(v*1.00) over () q from a;
select * from windows;
create view either as select id from a where (v*1.0)::text='2.00' or (v*1.00)::text='2.00';
select * from either;

-- A condition above EXCEPT is not evaluated for the rows of its right side.
select * from (select '3'::text except select y from texts) s(x) where x::int=3;
select * from (select '3'::text except all select y from texts) s(x) where x::int=3;

-- Joins in the order of an index: a LATERAL item that refers to a single row, and a volatile sort key.
select big.id, k from (select max(id) m from a) s, big, lateral generate_series(s.m,s.m) k order by big.id limit 3;
select array_agg(k) = array_agg(k order by k desc) from (select b.id, nextval('s') k from big b, generate_series(1,3) n order by b.id, k desc limit 3) z;

-- The last peer of a rank looks ahead past the cut.
select count(*), count(l) from (select rank() over w r, lead(g) over w l from big window w as (order by g)) z where r<=1;
select min(l) from (select rank() over w r, count(*) over w l from big window w as (order by g rows between current row and 2 following)) z where r<=1;

-- Volatile calls are neither skipped nor evaluated early.
select setval('s',100);
select count(*) from (select sum(nextval('s')) from a) z;
select currval('s');
select v+nextval('s') from a order by id;
select count(*) from a where v<nextval('s');
select currval('s');
select (v,1)<(nextval('s'),2), nullif(v::bigint,nextval('s')) from a order by id;
select currval('s');
select count(*) from a where exists(select from generate_series(1,4) k where nextval('s')<0 and k<>a.id+10);
select currval('s');
select nextval('s') from generate_series(1,100) union all select 1 limit 2;
select 1 union all select nextval('s') limit 1;
select id from a where id=1 union all select nextval('s') from a limit 1;
select currval('s');
select a.id, z.* from a left join lateral (select nextval('s') from generate_series(a.id,10)) z on true limit 1;
select a.id, z.* from a left join lateral (select nextval('s') from generate_series(a.id,2)) z on true;
select nextval('s') from a order by id offset 1 limit 1;
select nextval('s') = any('{}') from a;
select sum(nextval('s')) from a group by rollup(id) order by 1;
select array_agg(distinct nextval('s') order by nextval('s')) from a;
select count(*) over (order by nextval('s') range 1 preceding) from a;
update big set x=nextval('s'), v=currval('s') where id=1 returning v, x;
begin;
declare numbers cursor for select nextval('s') from generate_series(1,100);
fetch 2 from numbers;
select currval('s');
rollback;

-- A row that is never fetched raises no error.
select 1/(3-k) from generate_series(1,5) k union all select 0 limit 1;
select 1/(3-k) from generate_series(1,5) k union all select 0 limit 3;
with c as materialized (select 1/(3-k) q from generate_series(1,5) k) select (select q from c limit 1), (select q from c limit 1 offset 1);
select count(*) from (select 1/(id-id) from a union all select 1) z;
select count(*) from (select id, sum(1/(id-id)) over () from a) z;
begin;
declare quotients cursor for select 1/(3-k) from generate_series(1,5) k;
fetch 2 from quotients;
fetch 1 from quotients;
rollback;

-- Stable expressions: not evaluated without a row or against a guard, and not constant next to set_config.
select current_setting('no.such') from empty;
select set_config('my.value', k::text, false), current_setting('my.value') from generate_series(1,3) k;
with c as (select set_config('my.value','x',true)) select current_setting('my.value') from c, a;
select set_config('my.value', k::text, false), (select current_setting('my.value')||z) from generate_series(1,3) k, unnest('{z}'::text[]) z;
select set_config('my.value','',false);
select id, case when current_setting('my.value')<>'' then id = any(current_setting('my.value')::int[]) end from a order by id;
select sum(current_setting('my.value')::int) filter (where id>5) from a;
insert into empty select 9,9 from generate_series(1,1) on conflict(id) do update set v=current_setting('my.value')::int;

-- The key of a look-up is not computed before the condition that guards it.
create table link(id int primary key, kind text, v text);
insert into link values (1,'n','2'),(2,'s','abc');
select id, (select v from big where link.kind='n' and big.id=link.v::int) from link order by 1;
select id, (select count(*) from big where link.v ~ '^\d+$' and big.v=link.v::int) from link order by 1;
select id, z.* from link left join lateral (select v from big where link.kind='n' and big.id=link.v::int limit 1) z on true order by 1;

-- A row of NULLs is not a missing row.
select z::text, count(z) over (), to_json(z) from a left join (select v from a where id=1) z on a.id=1 order by a.id;
with c as (select null::int x) select c::text, count(*) from a left join c on a.id=1 group by c order by 1;
select j::text from a left join (a b join a c using (id)) j on a.id=j.id and a.id=1 order by a.id;

-- The keys that an OR has collected are all read, even if the last one exceeds work_mem.
create table wide(id text primary key, k int unique);
insert into wide select lpad(i::text,200), i from generate_series(1,1500) i;
analyze wide;
set work_mem='64kB';
set hash_mem_multiplier=1;
select count(k) from wide where id = any(array(select lpad(i::text,200) from generate_series(1,770) i)) or k=1400;
reset work_mem;

-- A literal that looks like generated code.
create view word as select (select 'yield'::text) from generate_series(1,2);
select * from word;

-- ARRAY(SELECT array) builds only rectangular arrays.
select array(select x from (values (array[1,2]),(array[3,4])) z(x)), array(select array[id] from a where false);
select array(select x from (values (array[1,2]),(array[3])) z(x));
select array(select x from (values (array[1,2]),(null)) z(x));
select array(select x from (values ('{}'::int[])) z(x));

-- A deferred MATCH FULL check concerns the row as it is at COMMIT.
create table pair(a int, b int, primary key(a,b));
insert into pair values (1,1);
create table half(id int primary key, a int, b int, foreign key(a,b) references pair match full deferrable initially deferred);
begin;
insert into half values (1,1,null),(2,null,1);
update half set b=1 where id=1;
delete from half where id=2;
commit;
begin;
insert into half values (3,1,null);
commit;

-- A row whose primary key a cascade changes keeps its pending checks; a row without any gets none.
create table p(id int primary key);
create table q(id int primary key);
create table moved(id int primary key references p on update cascade, x int references q);
insert into p values (1),(5);
insert into moved values (5,null);
with u as (update p set id=2 where id=1 returning 1) insert into moved select 1,999 from u returning 1;
with u as (update p set id=6 where id=5 returning 1) update moved set x=999 from u;
select * from moved order by 1;
create table unchecked(id int primary key, q int);
insert into unchecked values (1,77);
alter table unchecked add foreign key(q) references q deferrable initially deferred not valid;
update unchecked set id=2;
begin;
insert into unchecked values (3,78);
merge into unchecked using (values (3)) z(id) on unchecked.id=z.id when matched then update set id=4;
insert into unchecked values (4,null) on conflict(id) do update set id=5;
commit;

-- Checks and actions run in one order, row by row.
create table parent(id int primary key);
insert into parent values (1),(2),(3),(7);
create table both_ways(a int references parent on delete restrict, b int references parent on delete cascade);
insert into both_ways values (1,1);
delete from parent where id=1;
create table child(a int references parent on delete cascade);
with d as (delete from parent where id=2 returning id) insert into child select id from d, generate_series(1,2);
with d as (delete from parent where id=3) insert into child values (3);
select * from child;
create table defaulted(id int default 7 references parent on delete set default deferrable initially deferred);
insert into defaulted values (7);
begin;
delete from parent where id=7;
rollback;

-- A key that stays NaN has not changed.
create table odd(a numeric primary key, f float8 unique);
create table to_odd(a numeric references odd on update restrict, f float8 references odd(f) on update set null);
insert into odd values ('NaN','NaN');
insert into to_odd values ('NaN','NaN');
update odd set a=a+0, f=f+0;
select * from to_odd;

-- A data-modifying WITH query runs when it is first read, not merely because it is referenced.
with u as (update a set v=300 returning *) update a set v=400 where id=2 returning id, (select count(*) from u);
select * from a order by 1;
with u as (update a set v=500 returning *), unread as (select * from u) update a set v=600 where id=2;
select * from a order by 1;

-- FOR UPDATE applies to the tables of a view, including its restrictions, READ ONLY and UPDATE policies.
create view plain as select * from a where exists (select from big);
create view counted as select count(*) from a;
create view united as select id from a union all select id from empty;
create view outer_joined as select a.id from a left join empty using (id);
select * from counted for update;
select * from united order by 1 for update;
select * from outer_joined for update;
select * from empty left join plain using (id) for update;
select * from empty left join (select * from a) z using (id) for share;
select * from empty left join plain using (id) for update of empty;
select p::text, * from plain p, (select 1) one, generate_series(1,1) order by id for update;
begin read only;
select * from plain for update;
rollback;
create role preconditions_locker;
grant usage on schema plan_preconditions to preconditions_locker;
alter view plain set (security_invoker);
grant select, update on plain, a to preconditions_locker;
grant select on big to preconditions_locker;
alter table a enable row level security;
create policy reading on a for select using (true);
create policy writing on a for update using (id=2);
set role preconditions_locker;
select id from plain order by id for update;
reset role;
drop owned by preconditions_locker;
drop role preconditions_locker;
-- A barrier's condition without columns is tested before the rows, although it stands above them in the plan.
CREATE TABLE barred (id int, b int);
INSERT INTO barred VALUES (1, 0);
CREATE VIEW barred_view WITH (security_barrier) AS SELECT * FROM barred WHERE NOT EXISTS (SELECT count(b) OVER () FROM barred);
SELECT * FROM barred_view AS r WHERE r.id = (SELECT 1 / r.b FROM barred LIMIT 1);

-- A join condition that can fail is not evaluated for the groups that HAVING removes.
-- unordered
select * from a join (select g, count(*) from big group by g having max(id)>60) z on z.g=a.id-1 and 10/z.g>a.id;
-- unordered
select * from a join (select g, 10/g q from big group by g having max(id)>60) z on z.g=a.id-1 and z.q>a.id;

-- The last rows of a window's shortened input have nothing to look ahead to, so no expression may see them.
select id, q from (select id, 10/l q from (select id, lead(id,1,0) over (order by id) l from big) w) s order by id limit 2;
select id from (select id, row_number() over w r, lead(id,1,0) over w l from big window w as (order by id)) s where 10/l>0 and r<=1+1 and id<1500;

-- A sort that spills must not take the aggregates' states along with the groups' keys.
set work_mem = '64kB';
select count(*), min(k) from (
    select i % 300 k from generate_series(1, 30000) i group by 1 order by sum(distinct i) desc, 1 offset 20) q;
reset work_mem;

-- A routine's error in a row that is computed ahead of a LIMIT is not raised.
create function below(x int, bound int) returns int language plpgsql immutable as
    $$ begin if x >= bound then raise 'too large'; end if; return x; end $$;
create table pairs(id int, k int);
insert into pairs select i, i/2 from generate_series(2,3001) i;
create index on pairs(k);
analyze pairs;
(select below(id, 6) from pairs where k in (1,2,3,4)) union all select 1 limit 2;
(select below(id, 6) from pairs where k in (1,2,3,4)) union all select 1 limit 5;
with recursive r(x) as (select below(id, 6) from pairs where k in (1,2,3,4) union all select x from r where false)
select * from r limit 2;
