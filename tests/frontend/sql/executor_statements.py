"""Schema, data and statements for which PostgreSQL and Boreal must return the same results (test_executor.py).

A statement ends with a semicolon at the end of a line. Results of queries without ORDER BY are compared as multisets.
"""

SCHEMA = """
create table dept (id int primary key, name text not null unique, budget numeric(12,2), boss int);
create table emp (
    id int primary key,
    name text not null,
    dept_id int,
    salary int,
    rate float8,
    hired date,
    seen timestamp,
    active boolean default true,
    note varchar(20)
);
create index emp_dept on emp (dept_id);
create index emp_salary on emp (salary desc, id);
create unique index emp_note on emp (note);
create index emp_lower on emp (lower(name));
create index emp_active on emp (salary) where active;
create table pair (a int, b text, c bigint, d numeric, primary key (a, b));
create table big (id bigint primary key, k int, v text, f float8);
create index big_k on big (k);
create table loose (x int, y int, z text);
create table acct (id int primary key, balance int not null check (balance >= -100), owner text default 'no one');
create table gen (id int primary key, a int, b int generated always as (a * 2) stored);
create view rich as select e.id, e.name, d.name as dept from emp e join dept d on d.id = e.dept_id where e.salary > 300;
create table parent (id int primary key, code text unique, note text);
create table child_r (id int primary key, parent_id int references parent, v int);
create table child_c (id int primary key, parent_id int references parent on delete cascade on update cascade, v int);
create index child_c_parent on child_c (parent_id);
create table child_n (id int primary key, code text references parent (code) on delete set null on update set null);
create table child_d (id int primary key, parent_id int default 1 references parent on delete set default);
create table tree (id int primary key, up int references tree on delete cascade);
create table defer_c (id int primary key, parent_id int references parent deferrable initially deferred);
create table nopk (a int, b text);
create table uniq (id int primary key, a int unique, b int, c int, unique (b, c));
"""

DATA = """
insert into dept values (1,'eng',1000,1),(2,'ops',500.50,4),(3,'hr',null,null),(4,'void',0,null);
insert into emp values
  (1,'Ann',1,500,1.5,'2020-01-01','2020-01-01 10:00',true,'n1'),
  (2,'Bob',1,400,2.25,'2020-02-01','2020-02-01 11:00',false,'n2'),
  (3,'Cid',1,400,null,'2021-03-01',null,true,null),
  (4,'Dee',2,700,0.5,'2019-07-15','2019-07-15 12:30',true,'n4'),
  (5,'Eve',2,null,3.75,null,'2022-01-01',null,null),
  (6,'Fay',null,250,-1,'2022-12-31','2023-01-01',false,'n6'),
  (7,'gus',null,null,null,null,null,null,null),
  (8,'Hal',3,300,'NaN','2018-05-05','2018-05-05',true,'x8'),
  (9,'ann',4,100,10,'2020-01-01',null,false,'x9');
insert into pair select i % 5, 'k' || i, i * 10, i / 4.0 from generate_series(1, 25) i;
insert into pair values (7, 'z', null, null);
insert into big select i, i % 37, 'v' || (i % 11), i / 7.0 from generate_series(1, 3000) i;
insert into loose values (1,1,'a'),(1,2,'b'),(2,1,'a'),(2,null,null),(null,1,'c'),(null,null,null),(1,1,'a'),(3,3,'d');
insert into acct select i, i * 10, 'o' || i from generate_series(1, 10) i;
insert into gen (id, a) values (1, 10), (2, null);
insert into parent select i, 'c' || i, 'p' || i from generate_series(1, 8) i;
insert into child_r values (1, 1, 10), (2, null, 20), (3, 2, 30);
insert into child_c values (1, 3, 1), (2, 3, 2), (3, 4, 3), (4, null, 4);
insert into child_n values (1, 'c5'), (2, 'c6'), (3, null);
insert into child_d values (1, 6), (2, 7);
insert into tree values (1, null), (2, 1), (3, 1), (4, 2), (5, 4), (6, null);
insert into nopk values (1, 'a'), (1, 'a'), (2, 'b');
insert into uniq values (1, 1, 1, 1), (2, 2, 1, 2), (3, null, null, 1), (4, null, null, 1);
"""

QUERIES = """
select id from emp where hired < timestamp '2020-01-01 00:00';
select id from emp where hired < timestamp '2020-01-01 12:00';
select id from emp where hired <= timestamp '2020-01-01 12:00';
select id from emp where hired > timestamp '2020-01-01 12:00';
select id from emp where timestamp '2020-01-01 12:00' <= hired;
select id from emp where hired = timestamp '2020-01-01 12:00' or hired = timestamp '2020-02-01';
select id from emp where hired < timestamp 'infinity' and hired >= date '2020-01-01' - interval '1 day';
select d from (values (date 'infinity'), (date '-infinity'), (date '5874897-12-31'), (null)) t (d) \
where d <= timestamp 'infinity';
select d from (values (date 'infinity'), (date '5874897-12-31'), (date '2000-01-01')) t (d) \
where d > timestamp '294276-12-31 23:00';
select e.id, d.name, d.id from emp e left join dept d on d.id = e.dept_id where d.id is null;
select e.id, d.budget from emp e left join dept d on d.id = e.dept_id where d.budget is null;
select d.id, e.id, coalesce(e.name, 'none') from dept d left join emp e on e.dept_id = d.id and e.salary > 600 \
where e.name is null and d.id < 4;
select id from dept where id not in (select id from emp where salary > 300);
select id from emp where dept_id not in (select id from dept where budget > 600);
select id from dept where id not in (select dept_id from emp);
select id from dept where id not in (select dept_id from emp where dept_id is not null);
select e.id, d.id, t.id from emp e, dept d, big t where e.dept_id = d.id and d.id = t.id and t.v <> 'v3';
select e.id, d.id, t.k from emp e, dept d, big t, loose l where e.dept_id = d.id and d.id = t.id and l.x = t.id \
and l.y = e.dept_id;
select e.id, d.id from emp e, dept d where (e.salary > 450 and d.name = 'eng') or (e.salary < 350 \
and d.name = 'hr') or (e.salary is null and d.id = 4);
select id from emp e where exists (select 1 from dept d where d.id = e.dept_id and d.budget > 600) and salary > 300;
select id from emp where salary > 300 or 10 / (salary - 400) > 1;
select id, case when salary is null then 0 else 1000 / (1 - 1 + salary) end from emp;
select sum(d * 2), avg(d), sum(d * 2 + 1), count(d), sum(d - d) from pair;
select sum(v * 2), avg(v), sum(-1 * v * 0) from (values (1.50), ('NaN'::numeric), (null)) t (v);
select a, sum(d), avg(d), sum(d * (1 - a)), sum(d * (1 - a) * (1 + a)) from pair group by a;
select 1;
select 1 where false;
select null::int is null, 1 = null;
select * from emp where id = 1;
select * from emp where id = 100;
select name from emp where id = null;
select * from emp where id = 3000000000;
select * from emp where id in (1, 3, 3, 5, null, 9000000000);
select * from emp where id = any (array[2, 4, 4]);
select * from emp where id = any (null::int[]);
select * from emp where id between 2 and 4;
select * from emp where id > 7;
select * from emp where id > 3000000000;
select * from emp where id < 3000000000 and id > -3000000000;
select id from emp where id >= 2 and id < 4 order by id desc;
select id from emp where 3 < id and 6 >= id;
select * from emp where note = 'n2';
select * from emp where note is null;
select id from emp where note like 'n%';
select id from emp where note like 'n_';
select id from emp where note not like 'n%';
select id from emp where name ilike 'ANN';
select id from emp where dept_id = 1;
select id from emp where dept_id = 1 and salary > 400;
select id from emp where dept_id is null;
select id from emp where dept_id is not null and salary is null;
select id from emp where salary > 300 order by salary desc, id;
select id from emp where salary between 100 and 400 order by salary, id;
select id from emp where salary >= 400 and active;
select id from emp where salary = 400 and active;
select id from emp where active;
select id from emp where not active;
select id from emp where active is not true;
select id from emp where active is unknown;
select id from emp where lower(name) = 'ann';
select id from emp where dept_id in (1, 2) and salary in (400, 700);
select id from emp where dept_id = 1 or dept_id = 3;
select id from emp where dept_id = 1 or salary = 100;
select id from emp where (dept_id = 1 and salary = 400) or (dept_id = 2 and salary = 700);
select id from emp where not (dept_id = 1);
select id from emp where not (dept_id = 1 and salary = 400);
select id from emp where not (dept_id = 1 or salary > 600);
select id from emp where id not in (1, 2, 3);
select id from emp where dept_id not in (1, null);
select id from emp where (dept_id, salary) = (1, 400);
select id from emp where (dept_id, salary) > (1, 400);
select id from emp where (dept_id, salary) in ((1, 400), (2, 700));
select id from emp where (salary, id) < (400, 3);
select id from emp where dept_id is distinct from 1;
select id from emp where dept_id is not distinct from null;
select id from emp where salary > all (array[100, 200]);
select id from emp where salary <> all (array[100, null]);
select id from emp where salary + 100 = 500;
select id, salary * 2 + 1, salary / 3, salary % 7, -salary from emp;
select id, salary / 0 from emp where id < 0;
select coalesce(note, name, 'x'), nullif(dept_id, 1), greatest(dept_id, salary, 3), least(null, id) from emp;
select case when salary > 450 then 'hi' when salary > 250 then 'mid' end, case dept_id when 1 then 'a' \
when 2 then 'b' else 'c' end from emp;
select case when id = 1 then 1 / (id - 1) else 0 end from emp where id > 1;
select id::text || name, salary::float8 / 3, rate::int, hired + 1, seen::date from emp where id <> 8;
select array[id, salary], row(id, name), array[array[id], array[salary]] from emp where salary is not null;
select (array[10, 20, 30])[id], (array[1,2,3,4])[id:3] from emp where id < 4;
select * from emp order by id limit 3;
select * from emp order by id limit 3 offset 2;
select * from emp order by id desc limit 2;
select id from emp order by salary desc nulls last, id desc limit 4;
select id from emp order by salary desc, id limit 3;
select id from emp order by salary, id limit 3;
select id from emp order by salary nulls first, id;
select id from emp order by dept_id desc, salary, id;
select id from emp order by dept_id desc nulls last, name desc;
select id from emp order by active, hired desc, id;
select id from emp order by rate, id;
select id from emp order by rate desc nulls last, id;
select id from emp order by name;
select id from emp order by lower(name), id;
select id from emp order by -id;
select id, salary from emp order by 2 desc nulls last, 1 limit 2 offset 1;
select id from emp order by id limit null;
select id from emp order by id limit 0;
select id from emp order by id offset 7;
select id from emp limit -1;
select id from emp offset -1;
select salary from emp where salary is not null order by salary desc fetch first 2 rows with ties;
select dept_id from emp order by dept_id fetch first 1 row with ties;
select a, b from pair where a = 2 order by b;
select a, b from pair where a = 2 and b > 'k12' order by b desc;
select a, b from pair where a = 2 and b = 'k12';
select a, b from pair where a in (1, 3) and b like 'k1%';
select a, b from pair where b = 'k3';
select * from pair where a > 3 order by a, b;
select * from pair order by a desc, b desc limit 3;
select * from pair order by a, b desc limit 4;
select c from pair where c > 100.5;
select d, c from pair where d = 2.5;
select id from big where k = 5 order by id limit 5;
select id from big where k between 3 and 4 and id < 100 order by id;
select count(*) from big;
select count(*) from big where k = 3;
select count(*), sum(id), min(id), max(id), avg(k) from big;
select min(k), max(k) from big;
select max(k) from big where k < 10;
select min(id) from big where id > 2990;
select max(id) from big where id < 0;
select min(salary), max(salary) from emp;
select k, count(*), sum(f) > 0 from big group by k;
select v, k, count(*) from big where id < 500 group by v, k;
select k % 3, max(v), min(f) from big group by k % 3 having count(*) > 950;
select dept_id, count(*), count(salary), sum(salary), avg(salary), min(name), max(hired) from emp group by dept_id;
select dept_id, count(*) from emp group by dept_id having sum(salary) > 300;
select count(*) from emp where false;
select sum(salary), count(*), max(name) from emp where false;
select dept_id from emp where false group by dept_id;
select count(distinct dept_id), count(distinct salary), sum(distinct salary) from emp;
select dept_id, array_agg(distinct salary), string_agg(name, ',' order by name desc) from emp group by dept_id;
select array_agg(salary order by salary desc nulls last, id) from emp;
select array_agg(id order by active, id) filter (where salary > 200) from emp;
select count(*) filter (where active), sum(salary) filter (where dept_id = 1) from emp;
select string_agg(name, '-') from (select name from emp order by id) s;
select bool_and(active), bool_or(active), every(salary > 0) from emp;
select dept_id, active, count(*), grouping(dept_id, active) from emp group by grouping sets ((dept_id, active), \
(dept_id), ());
select dept_id, active, sum(salary), grouping(dept_id), grouping(active) from emp group by cube (dept_id, active);
select dept_id, sum(salary) from emp group by rollup (dept_id) order by dept_id nulls first, 2;
select count(*) from emp where false group by ();
select count(*) from emp where false group by grouping sets ((), ());
select percentile_cont(0.5) within group (order by salary), percentile_disc(0.3) within group (order by name), \
mode() within group (order by salary) from emp;
select dept_id, percentile_disc(0.5) within group (order by salary desc) from emp group by dept_id;
select rank(400) within group (order by salary), dense_rank(400) within group (order by salary desc) from emp;
select x, y, count(*) from loose group by x, y;
select distinct x, y from loose;
select distinct z from loose order by z;
select distinct on (x) x, y, z from loose order by x, y desc nulls last, z;
select distinct dept_id, active from emp order by 1, 2;
select rate, count(*) from emp group by rate;
select count(*) from (select distinct k from big) s;
select e.name, d.name from emp e join dept d on d.id = e.dept_id;
select e.name, d.name from emp e join dept d on d.id = e.dept_id where e.id = 4;
select e.name, d.name from emp e left join dept d on d.id = e.dept_id;
select e.name, d.name from emp e left join dept d on d.id = e.dept_id and d.budget > 600;
select e.name, d.name from emp e left join dept d on d.id = e.dept_id where d.id is null;
select e.name, d.name from emp e left join dept d on d.id = e.dept_id where d.name = 'eng';
select e.name, d.name from emp e right join dept d on d.id = e.dept_id;
select e.name, d.name from emp e full join dept d on d.id = e.dept_id;
select e.name, d.name from emp e full join dept d on d.id = e.dept_id and e.salary > 350;
select e.name, d.name from emp e right join dept d on d.id = e.dept_id and e.salary > 350;
select e.name, d.name from emp e full join dept d on e.salary > 350 and d.budget > e.salary;
select count(*) from emp e join dept d on e.salary > d.budget;
select e.id, d.id from emp e left join dept d on e.salary > d.budget;
select e.id, d.id from emp e right join dept d on e.salary > d.budget;
select e.id, d.id from emp e cross join dept d;
select e.id, d.id from emp e, dept d where e.dept_id = d.id and d.boss = e.id;
select a.id, b.id from emp a join emp b on a.dept_id = b.dept_id and a.id < b.id;
select a.id, b.id from emp a join emp b using (dept_id);
select * from dept natural join (select id, 'q' as q from emp) s;
select l.x, r.y from loose l join loose r on l.x = r.x and l.y = r.y;
select l.x, r.y from loose l full join loose r on l.x = r.y;
select e.id, d.name, p.c from emp e join dept d on d.id = e.dept_id join pair p on p.a = d.id and p.b = 'k' || e.id;
select e.id, d.name, p.c from emp e left join dept d on d.id = e.dept_id left join pair p on p.a = d.id and p.c < 60;
select b.id, e.name from emp e join big b on b.id = e.salary;
select b.id, e.name from big b join emp e on b.k = e.id where b.id < 50;
select count(*) from big a join big b on a.id = b.id + 1;
select count(*) from big a join big b on a.k = b.k where a.id < 100 and b.id < 100;
select d.name, s.c from dept d left join (select dept_id, count(*) c from emp group by dept_id) s on s.dept_id = d.id;
select d.name, s.name from dept d, lateral (select name from emp e where e.dept_id = d.id \
order by salary desc nulls last limit 1) s;
select d.name, s.name from dept d left join lateral (select name from emp e where e.dept_id = d.id \
order by salary desc nulls last limit 1) s on true;
select d.id, g from dept d, generate_series(1, d.id) g;
select d.id, g.n, g.o from dept d, generate_series(d.id, 4) with ordinality g(n, o);
select * from rows from (generate_series(1, 3), generate_series(10, 11)) with ordinality r(a, b, o);
select * from generate_series(1, 3) a, generate_series(a, 3) b;
select * from unnest(array[1, 2, null], array['x', 'y']) u(a, b);
select unnest(array[1, 2]), generate_series(1, 3), id from emp where id < 3;
select generate_series(1, 2) + id from emp where id < 3;
select id from emp where dept_id in (select id from dept where budget > 600);
select id from emp where dept_id not in (select id from dept where budget > 600);
select id from emp where dept_id not in (select boss from dept);
select id from emp where dept_id not in (select id from dept where false);
select id from emp where exists (select 1 from dept d where d.id = emp.dept_id and d.budget is null);
select id from emp where not exists (select 1 from dept d where d.id = emp.dept_id);
select d.id from dept d where exists (select 1 from emp e where e.dept_id = d.id and e.salary > d.budget);
select d.id from dept d where not exists (select * from emp e where e.dept_id = d.id and e.salary > 300) or d.id = 1;
select id, (select name from dept d where d.id = e.dept_id) from emp e;
select id, (select count(*) from emp x where x.dept_id = e.dept_id and x.salary >= e.salary) from emp e;
select id, exists (select 1 from emp x where x.dept_id = e.id) from emp e;
select id, e.dept_id in (select boss from dept), e.dept_id = any (select id from dept where id > 1) from emp e;
select id from emp e where salary > all (select salary from emp x where x.dept_id = 2 and salary is not null \
and salary < 500);
select id from emp e where salary >= all (select salary from emp x where x.dept_id = e.dept_id \
and x.salary is not null);
select id from emp e where salary = (select max(salary) from emp x where x.dept_id = e.dept_id);
select (select id from emp);
select (select id from emp where id = 1), array(select id from emp where dept_id = 1 order by id desc);
select id from emp where (dept_id, salary) in (select dept_id, max(salary) from emp group by dept_id);
select (select sum(salary) from emp) - sum(salary) from emp where dept_id = 1;
select * from (select id, salary * 2 as s from emp) q where s > 700;
select * from (select dept_id, sum(salary) s from emp group by dept_id) q where dept_id = 1 and s > 10;
select * from (select id from emp union all select id from dept) q where id < 3;
select * from (select distinct dept_id from emp) q where dept_id > 1;
select * from (select id, row_number() over (order by id) r from emp) q where r between 2 and 3;
select * from (select id, rank() over (partition by dept_id order by salary) r, dept_id from emp) q where dept_id = 1;
select * from rich;
select dept, count(*) from rich group by dept;
select 1 union select 2 union select 1;
select 1 union all select 1;
select dept_id from emp intersect select id from dept;
select dept_id from emp except select id from dept where id > 1;
select x from loose intersect all select y from loose;
select x from loose except all select y from loose;
select x, y from loose union select y, x from loose;
select id, name from emp where id < 3 union all select id, name from dept order by 2 desc limit 3;
select 1.0 union select 1.00 union select 2;
select k from big where id < 100 union select dept_id from emp;
values (1, 'a'), (2, 'b'), (null, null);
select * from (values (1, 'x'), (2, 'y')) v(a, b) where a > 1;
select column1 from (values (3), (1), (2)) v order by 1;
with q as (select id, salary from emp where dept_id = 1) select sum(salary) from q;
with q as (select id from emp), w as (select id from q where id > 5) select q.id, w.id from q left join w using (id);
with q as materialized (select id from emp) select count(*) from q a, q b;
with recursive r(n) as (values (1) union all select n + 1 from r where n < 20) select count(*), sum(n) from r;
with recursive r(n) as (select 1 union all select n + 1 from r) select n from r limit 5;
with recursive r(n) as (select 1 union select (n + 1) % 5 from r) select n from r order by n;
with recursive t(id, up, depth) as (select id, up, 0 from tree where up is null \
union all select c.id, c.up, t.depth + 1 from tree c join t on c.up = t.id) select * from t order by depth, id;
with recursive t(id, path) as (select id, array[id] from tree where up is null union all select c.id, path || c.id \
from tree c join t on c.up = t.id) select * from t order by path;
with recursive r(n) as (values (1) union all select n + 1 from r where n < 5) select a.n, b.n from r a \
join r b on a.n = b.n + 1;
select id, row_number() over (order by salary nulls first, id), rank() over (order by salary), \
dense_rank() over (order by salary) from emp;
select id, percent_rank() over (partition by dept_id order by salary), cume_dist() over (order by salary), \
ntile(3) over (order by id) from emp;
select id, lag(id) over (order by id), lead(name, 2, 'none') over (order by id), \
first_value(id) over (partition by dept_id order by id), last_value(id) over (partition by dept_id \
order by id), nth_value(id, 2) over (order by id) from emp;
select id, sum(salary) over (), sum(salary) over (partition by dept_id), sum(salary) over (order by id), \
count(*) over (partition by active order by id) from emp;
select id, sum(id) over (order by id rows between 1 preceding and 1 following), \
avg(id) over (order by id rows 2 preceding), min(id) over (order by id rows between current row \
and unbounded following) from emp;
select id, sum(id) over (order by salary range between 100 preceding and 50 following) from emp \
where salary is not null;
select id, sum(id) over (order by salary desc range between 100 preceding and current row) from emp;
select id, count(*) over (order by hired range between '1 year' preceding and '1 month' following) from emp;
select id, sum(id) over (order by dept_id groups between 1 preceding and 1 following) from emp;
select id, sum(id) over (order by dept_id groups between 1 preceding and 1 following exclude group) from emp;
select id, sum(id) over (order by dept_id rows between 2 preceding and 2 following exclude current row), \
array_agg(id) over (order by dept_id, id rows between 1 preceding and 1 following exclude ties) from emp;
select id, array_agg(id) over (order by id rows between 2 preceding and 1 preceding) from emp;
select id, max(id) over w, sum(salary) filter (where active) over w from emp window w as (partition by dept_id \
order by id);
select dept_id, sum(sum(salary)) over (order by dept_id) from emp group by dept_id;
select id, sum(id) over (order by id rows between -1 preceding and current row) from emp;
select id % 2, count(*) over (partition by id % 2), row_number() over (partition by id % 2 order by name desc) \
from emp order by id;
select sum(f) over (order by id rows between 10 preceding and 10 following) > 0 from big where id < 50;
select id from emp where id = (select min(id) from emp where active) for update;
select ctid is not null, tableoid > 16000 from emp where id = 1;
select (d).name from (select d from dept d) s;
select 1 / 0;
select 1 / (id - 1) from emp;
select x, sum(y) from loose group by x order by sum(y) desc nulls last, x limit 2;
select length(v), count(*) from big group by 1 order by 1;
select k, string_agg(v, '' order by id) from big where id < 80 group by k order by k limit 5;
select a.k, count(*) from big a join (select distinct dept_id from emp) b on a.k = b.dept_id group by a.k;
select d.*, e.cnt from dept d join lateral (select count(*) cnt from emp where dept_id = d.id) e on e.cnt > 0 \
order by d.id;
select id from emp where name > 'B' and name < 'E' order by name;
select 'a' where 'abc' like 'a%';
select id from emp where note in ('n1', 'n2', 'zz', 'n4', 'n6', 'x8');
select id, note not in ('n1', 'n2', 'zz', 'n4', null, 'x8') from emp;
select id from emp where dept_id = 1 and dept_id = 2;
select id from emp where id = 1 and id > 5;
select id from emp where hired = '2020-01-01' or hired > '2022-01-01';
select id from emp where seen between '2020-01-01' and '2021-01-01';
select id from emp where hired < timestamp '2020-01-15 00:00';
select avg(salary)::numeric(10,3), stddev(salary)::numeric(10,3) from emp;
select t.* from (select id, name from emp where id < 3) t join (select id from emp where id > 1) u on t.id = u.id;
select count(*) from emp e1 join emp e2 on e1.id = e2.id join emp e3 on e2.id = e3.id join dept d on d.id = e3.dept_id;
select p.id, r.id, c.id from parent p left join child_r r on r.parent_id = p.id left \
join child_c c on c.parent_id = p.id order by 1, 2, 3;
select id from big where f = 3.0;
select id from big where id = 7.0;
select id from big where id = '12';
select true and null, null or true, not null::bool, false and 1/0 = 1;
select count(*) from emp having count(*) > 5;
select count(*) from emp having false;
select 5 as five from emp having count(*) > 0;
select id from emp where random() < 0;
select distinct (select max(id) from emp x where x.dept_id = e.dept_id) from emp e;
select sum(salary) from emp e where (select count(*) from emp x where x.dept_id = e.dept_id) > 2;
select (select string_agg(v, ',') from (select v from big where k = d.id order by id limit 3) s) from dept d;
select json_build_object('id', id, 'n', name) from emp where id = 1;
select e.id, c.n from emp e cross join lateral (values (e.id * 2), (e.id * 3)) c(n) where e.id < 3;
select l.x from loose l where l.x in (select r.y from loose r where r.z = l.z);
select l.x, l.z from loose l where (l.x, l.z) not in (select r.y, r.z from loose r where r.y is not null \
and r.z is not null);
select coalesce(d.name, 'none'), count(e.id) from emp e full join dept d on d.id = e.dept_id group by 1 order by 1;
select id from big where id = 5;
select id from big where id = 5::smallint;
select q.id from (select id, k from big union all select id, salary from emp) q where q.id = 5;
select b.id from big b join emp e on b.id = e.id where e.id = 2;
select id from big where id in (1, 5, 7) and k = 5;
select d.name, x.n from dept d, lateral (select count(*) n from loose l where l.x = d.id) x;
select d.name, x.* from dept d left join lateral (select l.z, l.y from loose l where l.x = d.id \
order by l.y desc, l.z limit 2) x on true;
select d.name, (select string_agg(z, ',' order by z) from loose l where l.x = d.id and l.y = d.id and l.y < 5) \
from dept d;
select d.id from dept d where exists (select 1 from loose l where l.x = d.id and l.y < d.id) or d.id = 4;
select d.id, (select count(*) from loose l where l.x = d.budget) from dept d;
select d.id, x.c from dept d cross join lateral (select l.x c from loose l where l.x = d.id union all select y \
from loose m where m.y = d.id) x;
select (2, 'x') not in (select x, z from loose), (9, null::text) not in (select x, z from loose);
"""


CHANGES = """
insert into acct values (11, 5) returning *;
insert into acct (id, balance) values (12, 1), (13, 2) returning id, balance + 1, owner;
insert into acct select id + 100, balance from acct returning id;
insert into acct values (1, 1);
insert into acct values (14, -500);
insert into acct values (15, null);
insert into acct values (null, 1);
insert into acct values (20, 1), (20, 2);
update acct set balance = balance + 5 where id = 1 returning balance;
update acct set balance = balance + 1 where id in (2, 3) returning *;
update acct set balance = -1000 where id = 2;
update acct set balance = null where id = 2;
update acct set id = 50 where id = 3 returning id, balance;
update acct set id = 1 where id = 4;
update acct set id = id + 1000 where id > 5 returning id;
update acct set id = id + 1 where id > 1000;
update acct set owner = default, balance = default where id = 1;
update acct set (balance, owner) = (7, 'x') where id = 1 returning *;
update acct set balance = (select max(balance) from acct) where id = 1 returning balance;
update acct a set balance = e.salary from emp e where e.id = a.id and e.salary is not null \
returning a.id, balance, e.name;
update acct set balance = x.n from (values (1, 5), (1, 6), (2, 7)) x(id, n) where x.id = acct.id and x.n > 5 \
returning acct.id;
update emp set salary = salary + 1 returning id, salary;
update emp set salary = null where salary > 450 returning id;
update emp set dept_id = 9 where dept_id = 1 returning id;
update emp set note = 'n1' where id = 2;
update emp set note = 'q' || id returning note;
delete from acct where id = 1 returning *;
delete from acct where balance > 50 returning id;
delete from acct using emp where emp.id = acct.id and emp.active returning acct.id, emp.name;
delete from emp where exists (select 1 from dept where id = emp.dept_id and budget < 600) returning id;
delete from nopk where a = 1 returning *;
update nopk set a = a + 1 returning *;
insert into nopk select * from nopk returning *;
delete from loose;
insert into gen values (3, 7) returning *;
update gen set a = a + 1 returning *;
insert into acct values (1, 99) on conflict do nothing returning *;
insert into acct values (1, 99), (30, 1), (30, 2) on conflict (id) do nothing returning *;
insert into acct values (1, 99), (31, 3) on conflict (id) do update set balance = acct.balance + excluded.balance \
returning *;
insert into acct values (1, 99) on conflict (id) do update set balance = excluded.balance where acct.balance > 1000 \
returning *;
insert into acct values (40, 1), (40, 2) on conflict (id) do update set balance = excluded.balance;
insert into uniq values (5, 1, 9, 9) on conflict (a) do update set c = 77 returning *;
insert into uniq values (5, 5, 1, 1) on conflict (b, c) do nothing;
insert into uniq values (5, 5, 1, 1) on conflict (a) do nothing;
insert into uniq values (5, 1, 5, 5);
insert into uniq values (5, 5, 1, 2);
insert into uniq values (5, null, null, 1) returning *;
update uniq set b = 1, c = 1 where id = 2;
update uniq set a = 10 - a where a is not null returning *;
insert into child_r values (10, 1, 1) returning *;
insert into child_r values (10, 99, 1);
update child_r set parent_id = 99 where id = 1;
update child_r set parent_id = 5 where id = 1 returning *;
delete from parent where id = 1;
delete from parent where id = 8 returning *;
update parent set id = 100 where id = 1;
update parent set note = 'changed' where id = 1 returning *;
delete from parent where id in (3, 4);
delete from parent where id = 5;
delete from parent where id = 6;
delete from parent where id = 7;
update parent set id = 33 where id = 3;
update parent set code = 'zz' where id = 5;
delete from tree where id = 1;
delete from tree where id = 2 returning id;
insert into tree values (20, 21), (21, 20);
insert into tree values (20, 99);
insert into defer_c values (1, 777);
with x as (insert into acct values (60, 6) returning *) select * from x;
with x as (update acct set balance = 0 where id = 1 returning *) select acct.balance, x.balance from acct, x \
where acct.id = 1;
with x as (delete from acct where id < 3 returning *) insert into nopk select id, owner from x returning *;
with x as (insert into parent values (50, 'c50') returning id) insert into child_r select id, id, 0 from x returning *;
insert into loose (x) select generate_series(1, 5) returning x, y;
insert into big select id + 10000, k, v, f from big where id < 100 returning id;
delete from big where k = 5;
update big set k = k + 1 where k = 7;
update pair set b = b || 'x' where a = 1 returning *;
update pair set a = a + 10 returning a;
"""
