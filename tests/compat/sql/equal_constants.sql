-- Constants that are equal as numbers or intervals but differ in their text are not interchangeable: not between cached
-- plans, and not between two expressions of one statement.
create table s(x int, f float8);
insert into s values (3, 1);
select x*1.0 from s group by x*1.0;
select x*1.00 from s group by x*1.00;
select x*1 from s group by x*1;
select distinct x*1.0 from s order by x*1.0;
select distinct x*1.000 from s order by x*1.000;
select x*1.00 from s group by x*1.0;
select distinct x*1.00 from s order by x*1.0;
select sum(x*1.0), sum(x*1.00), sum(x*1.000) from s;
select sum(x*1.0), sum(x*1.00), x+1 from s group by x+1;
select max(f*'0'::float8), max(f*'-0'::float8), x+1 from s group by x+1;
select max(x*1.0) over (), max(x*1.00) over (), x+1 from s group by x, x+1;
select lag(x*1.0, 1, 0.0) over (), lag(x*1.0, 1, 0.00) over (), x+1 from s group by x, x+1;
select x*1.0, x*1.00 from s group by x*1.0, x*1.00;
select max('{1.0}'::numeric[] || x::numeric), max('{1.00}'::numeric[] || x::numeric), x+1 from s group by x+1;
select max(x*interval '1 day'), max(x*interval '24 hours'), x+1 from s group by x+1;
select min((numrange(1.0, 2)::text || x)), min((numrange(1.00, 2)::text || x)), x+1 from s group by x+1;
select x+1 from s where (x*1.0)::text = '3.0' and (x*1.00)::text = '3.0' group by x+1;
select x+1 from s where (x*1.0)::text = 'a' or (x*1.00)::text = '3.00' group by x+1;
select (select x*1.00) from s group by (select x*1.0);
select x + 'NaN'::numeric from s group by x + 'NaN'::numeric;
select f + 'NaN'::float8 from s group by f + 'NaN'::float8;
-- An expression index matches only its own expression.
create table scaled(n numeric);
create index on scaled (((n*1.0)::text));
insert into scaled select g from generate_series(1, 1500) g;
select n from scaled where (n*1.0)::text = '3.0';
select n from scaled where (n*1.00)::text = '3.0';
select n from scaled where (n*1.00)::text = '3.00';
select n+1 from scaled where (n*1.00)::text = '3.00' group by n+1;
