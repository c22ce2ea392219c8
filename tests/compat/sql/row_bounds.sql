-- Row comparisons as index bounds, conditions that reduce to NOT NULL, and how EXPLAIN prints expressions.
create table k (a int, b int, c text, primary key (a, b));
create index on k (c, a);
insert into k select a, b, nullif(chr(97 + (a + b) % 4), 'b') from generate_series(1, 4) a, generate_series(1, 3) b;
select a, b from k where (a, b) > (2, 2) order by a, b limit 3;
select a, b from k where (a, b) >= (2, 2) and (a, b) < (3, 2) order by a, b;
select a, b from k where (3, 1) >= (a, b) order by a desc, b desc limit 3;
select a, b from k where (a, b) > (2, null) order by a, b;
select a, b from k where (a, b) > (null, 1) order by a, b;
select a, b from k where (a, b) < (3000000000, 0) and (a, b) > (3.5, 1) order by a, b;
select a, b from k where (a, b) > (b, a) order by a, b;
select c, a, b from k where (c, a) > ('c', 2) order by c, a, b;
select k.a, k.b, n.a, n.b from k, lateral (select a, b from k n where (n.a, n.b) > (k.a, k.b) order by a, b limit 1) n order by 1, 2;

select a, b, m from k, lateral (select nullif(k.a, 1) m) x where m = m order by 1, 2;
select a, b, m from k, unnest(array[a, null]) m where m = m order by 1, 2;

select count(*) from k where (a, b::numeric) not in (select a, nullif(b, 2) from k where a < 3);
select count(*) from k where a / 2.0 not in (select b from k);
select count(*) from k o where a::float8 in (select i.b from k i where i.a = o.b) or c is null;
