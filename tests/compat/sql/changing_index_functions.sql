-- The entries of a deleted or updated row leave an index, whatever its functions return by then.

set enable_seqscan = off;

-- A partial unique index
create function is_live(text) returns bool language sql immutable as $$ select $1 in ('new', 'open') $$;
create table one (id int primary key, k int, s text);
create unique index on one (k) where is_live(s);
insert into one values (1, 1, 'open');
create or replace function is_live(text) returns bool language sql immutable as $$ select $1 = 'new' $$;
delete from one;
insert into one values (2, 1, 'new');

-- The rest uses PL/pgSQL, because a PostgreSQL session keeps using the inlined body of a replaced SQL function.
create function live(text) returns bool language plpgsql immutable as $$ begin return $1 in ('new', 'open'); end $$;
create table t (id int primary key, k int, s text);
create unique index on t (k) where live(s);
insert into t values (1, 1, 'open'), (2, 2, 'open'), (3, 3, 'open'), (4, 4, 'old'), (5, 4, 'new');
create or replace function live(text) returns bool language plpgsql immutable as $$ begin return $1 in ('new', 'old'); end $$;
delete from t where id = 1;
update t set s = 'closed' where id = 2;
update t set id = 30 where id = 3;
insert into t values (1, 1, 'new'), (12, 2, 'new'), (13, 3, 'new');
insert into t values (6, 1, 'new') on conflict (k) where live(s) do update set s = 'x' returning *;
-- Row 4 has no entry, and must not take that of row 5 with it.
delete from t where id = 4;
insert into t values (7, 4, 'new');
select count(*) from t where live(s) and k < 10;

-- Expressions, with rows that each kind of statement has written and removes
create function f(int) returns int language plpgsql immutable as $$ begin return $1; end $$;
create table parent (id int primary key);
insert into parent select generate_series(1, 9);
create table e (id int references parent on delete cascade on update cascade, n int);
insert into e values (1, 1), (9, null);
create unique index e_unique on e (f(n));
create index on e (f(id) desc, n);
insert into e values (2, 2);
insert into e select x, x from generate_series(3, 5) x;
copy e from stdin;
6	6
\.
alter table e alter id type int using id + 0;
update e set n = 7 where id = 6;
create or replace function f(int) returns int language plpgsql immutable as $$ begin return $1 + 100; end $$;
begin;
delete from e;
select count(*) from e where f(n) < 100;
rollback;
delete from parent where id = 1;
merge into e using (values (2), (3)) s (id) on e.id = s.id when matched and e.id = 2 then delete when matched then update set n = 33;
with gone as (delete from e where id in (4, 9) returning n) select count(*) from gone;
update e set n = n + 50 where id >= 5;
select count(*) from e where f(n) < 100;
select n from e where f(n) > 100 order by f(n);
insert into e select 8, x - 100 from generate_series(1, 7) x;
-- Deleting a row does not call the function.
create or replace function f(int) returns int language plpgsql immutable as $$ begin raise 'called'; end $$;
delete from e;
create or replace function f(int) returns int language plpgsql immutable as $$ begin return $1; end $$;
select count(*) from e where f(n) is not null;
select count(*) from e where f(id) > 0;

-- Copies of an index, and one transaction that writes a row several times
create table p (id int primary key, n int) partition by range (id);
create index on p (f(n));
create table p1 partition of p for values from (0) to (10);
create table p2 partition of p for values from (10) to (20);
create temp table copied (like e including indexes);
insert into p values (1, 1), (2, 2);
insert into copied values (1, 1);
reindex table p1;
begin;
update p set n = 3 where id = 2;
create or replace function f(int) returns int language plpgsql immutable as $$ begin return -$1; end $$;
update p set n = 4 where id = 2;
update p set id = 11 where id = 1;
delete from p where id = 2;
insert into p values (2, 5), (1, 6);
delete from copied;
insert into copied values (1, -1);
commit;
select count(*) from p where f(n) > 0;
select id from p where f(n) < 0 order by 1;

-- A function that is falsely declared IMMUTABLE, and one whose settings or strictness are altered
create function day_of(timestamptz) returns date language plpgsql immutable as $$ begin return $1::date; end $$;
create table z (at timestamptz);
create unique index on z (day_of(at));
insert into z values ('2024-01-01 20:00+00');
set timezone = 'Asia/Tokyo';
delete from z;
insert into z values ('2024-01-01 01:00+00');
alter function day_of set timezone = 'America/Lima';
delete from z;
insert into z values ('2024-01-01 20:00+00');
select count(*) from z where day_of(at) > '2000-01-01';
create function or_zero(int) returns int language plpgsql immutable as $$ begin return coalesce($1, 0); end $$;
create table s (n int);
create unique index on s (or_zero(n));
insert into s values (null);
alter function or_zero strict;
delete from s;
insert into s values (0);

-- GIN, with a text search configuration
create text search configuration words (copy = english);
create table docs (id int primary key, body text);
insert into docs values (1, 'running cats');
create index concurrently on docs using gin (to_tsvector('words', body));
insert into docs values (2, 'running dogs'), (3, 'running');
alter text search configuration words alter mapping for asciiword with simple;
delete from docs where id = 1;
update docs set body = 'sleeping dogs' where id = 2;
update docs set id = 4 where id = 3;
insert into docs values (1, 'nothing'), (3, 'nothing');
select id from docs where to_tsvector('words', body) @@ 'run'::tsquery;
select id from docs where to_tsvector('words', body) @@ 'dogs | running'::tsquery order by 1;

-- An exclusion constraint
create function span(int) returns int4range language plpgsql immutable as $$ begin return int4range($1, $1 + 2); end $$;
create table x (id int primary key, n int, exclude using gist (span(n) with &&));
insert into x values (1, 10), (2, 5);
create or replace function span(int) returns int4range language plpgsql immutable as $$
begin return int4range($1 - 1, $1 + 9); end $$;
delete from x;
insert into x values (1, 100), (2, 200), (3, 0);
insert into x values (4, 8) on conflict do nothing;
insert into x values (5, 12);
select count(*) from x;
