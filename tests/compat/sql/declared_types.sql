-- A value gets a declared type only with its length, scale and domain checked.

create domain pos as int not null check (value > 0);
create domain short as varchar(3);
create type pair as (v varchar(3), n numeric(4,1));
create type checked as (p pos, s short);
create domain ordered as pair check ((value).n > 0);
create table t (v varchar(3), n numeric(4,1));
create table loose (v varchar, n numeric);
create table wide (v varchar(10), n numeric(4,1));
create table d (p pos);
insert into loose values ('toolong', 1.2345);
insert into wide values ('toolong', 1);

-- For errors whose CONTEXT differs, mostly because PostgreSQL computes constants while it plans.
create function outcome(q text) returns text language plpgsql as $$ declare detail text; begin
  execute q;
  return 'no error';
exception when others then
  get stacked diagnostics detail = pg_exception_detail;
  return concat_ws(' ', sqlstate, sqlerrm, detail);
end $$;

-- RETURN QUERY
create function query_rows(q text) returns setof t language plpgsql as $$ begin return query execute q; end $$;
create function f() returns setof t language plpgsql as $$ begin return query select 'toolong'::varchar, 1.2345; end $$;
insert into t select * from f();
select * from t;
select outcome($q$ select * from query_rows('table wide') $q$);
select outcome($q$ select * from query_rows('select ''a''::varchar(3), 1.25') $q$);
select * from query_rows('select ''a''::varchar(3), 1.25::numeric(4,1)');
select outcome($q$ select * from query_rows('select ''a''::short, 1.25::numeric(4,1)') $q$);
select * from query_rows('select v::varchar(3), n from wide union all select * from t');
select outcome($q$ select * from query_rows('select * from loose where false') $q$);
select * from query_rows('select null::varchar(3), null::numeric(4,1)');
create function positives(q text) returns table (p pos) language plpgsql as $$ begin return query execute q; end $$;
create function g() returns table (p pos) language plpgsql as $$ begin return query select -5; end $$;
insert into d select * from g();
select * from d;
select outcome($q$ select * from positives('select 5') $q$);
select * from positives('select 5::pos');
select * from positives('insert into d values (1) returning p');
create function integers(q text) returns setof int language plpgsql as $$ begin return query execute q; end $$;
select outcome($q$ select * from integers('select 5::pos') $q$);
create function two(q text) returns table (p pos, s short[]) language plpgsql as $$ begin return query execute q; end $$;
select outcome($q$ select * from two('select 1::pos, array[''toolong''::varchar]') $q$);
select * from two('select 1::pos, array[''a''::short]');
create function any_rows(q text) returns setof record language plpgsql as $$ begin return query execute q; end $$;
select outcome($q$ select * from any_rows('table loose') as (v varchar(3), n numeric(4,1)) $q$);
select * from any_rows('table wide') as (v varchar, n numeric);
select outcome($q$ select * from any_rows('select -1') as (p pos) $q$);
select outcome($q$ select * from any_rows('select array[1.25]') as (a numeric(4,1)[]) $q$);
create function like_rows(e anyelement, q text) returns setof anyelement language plpgsql as $$
begin return query execute q; end $$;
select outcome($q$ select * from like_rows(null::t, 'table loose') $q$);
select outcome($q$ select * from like_rows(1::pos, 'select -1') $q$);
create function ordered_rows(q text) returns setof ordered language plpgsql as $$ begin return query execute q; end $$;
-- diverges: RETURN QUERY checks a domain over a composite type
select * from ordered_rows('select ''a''::varchar(3), (-1)::numeric(4,1)');
select * from ordered_rows('select ''a''::varchar(3), 1::numeric(4,1)');
create function cursor_rows() returns setof t language plpgsql as $$
declare c cursor for select v::varchar(3), n from wide; r record;
begin open c; fetch c into r; return next r; close c; end $$;
select * from cursor_rows();

-- RETURN and RETURN NEXT
create function one_row(k int) returns t language plpgsql as $$
declare r record; l loose; w wide; p pair := ('a', 1); begin
  case k
  when 1 then return row('toolong'::varchar, 1.2345);
  when 2 then select * into r from loose; return r;
  when 3 then select * into l from loose; return l;
  when 4 then return (select wide from wide);
  when 5 then return row('a'::varchar(3), 1.25::numeric(4,1));
  when 6 then return p;
  when 7 then r := p; return r;
  when 8 then r := '(a,1)'::pair; r.n := 1.25; return r;
  when 9 then select v::varchar(3), n into r from wide; return r;
  when 10 then return jsonb_populate_record(p, '{"n": 1.25}');
  when 11 then return coalesce(null, p);
  when 12 then return row(p.v, p.n);
  else return case when k > 0 then row(p.v, p.n) end;
  end case;
end $$;
select one_row(1);
select one_row(2);
select one_row(3);
select one_row(4);
select k, one_row(k) from generate_series(5, 13) k;
create function next_rows(k int) returns setof checked language plpgsql as $$
declare r record; begin
  if k = 1 then return next row(-1, 'toolong'::varchar); end if;
  if k = 2 then for r in select -1, 'a'::short loop return next r; end loop; end if;
  if k = 3 then for r in select 1::pos, 'a'::short loop return next r; end loop; end if;
end $$;
select left(outcome('select * from next_rows(1)'), 5);
select * from next_rows(2);
select * from next_rows(3);
create function any_row(k int) returns record language plpgsql as $$
declare r record; begin
  if k = 1 then return row('toolong'::varchar, 1.2345); end if;
  if k = 2 then select * into r from loose; return r; end if;
  return ('a', 1)::pair;
end $$;
select * from any_row(1) as (v varchar(3), n numeric(4,1));
select * from any_row(2) as (v varchar(3), n numeric(4,1));
select * from any_row(3) as (v varchar(3), n numeric(4,1));
create function scalar(x int) returns pos language plpgsql as $$ begin return x; end $$;
select scalar(-1);
select scalar(null);
create function scalars(x int) returns setof pos language plpgsql as $$ begin return next x; end $$;
select scalars(-1);
create function elements(x text) returns short[] language plpgsql as $$ begin return array[x]; end $$;
select elements('toolong');
create function like_value(e anyelement) returns anyelement language plpgsql as $$ begin return -1; end $$;
select like_value(1::pos);
create function in_order(x numeric) returns ordered language plpgsql as $$ begin return ('a', x)::pair; end $$;
select in_order(-1);
select in_order(1);
create function handled(x int) returns pos language plpgsql as $$ begin return x; exception when others then return 1; end $$;
select handled(-1);
create function handled_row() returns t language plpgsql as $$
begin return row(1, 2); exception when others then return null; end $$;
select handled_row();
create type loose_pair as (v varchar, n numeric);
create table stored (p pair, l loose_pair);
insert into stored values (('a', 1), ('toolong', 1));
create function passed(r record) returns t language plpgsql as $$ begin return r; end $$;
select passed(p), passed(('b', 2)::pair), passed('(c,3)'::pair) from stored;
select outcome('select passed(l) from stored') = 'no error';
create function through(k int) returns t language plpgsql as $$ declare r record; begin
  if k = 1 then return (select p from stored); end if;
  if k = 2 then return (select l from stored); end if;
  r := (select p from stored);
  r.n := 1.25;
  return r;
end $$;
select through(1), through(3);
select through(2);
create function fetched() returns setof d language plpgsql as $$
declare c cursor for select 1::pos; r record; begin open c; fetch c into r; return next r; close c; end $$;
select * from fetched();
create domain words as tsvector;
select * from ts_stat('select ''a b''::words') order by 1;

-- Output parameters
create function unset(out p pos) language plpgsql as $$ begin end $$;
select unset();
create function unset_two(out p pos, out q int) language plpgsql as $$ begin end $$;
select * from unset_two();
create function unset_rows() returns table (p pos) language plpgsql as $$ begin return next; end $$;
select * from unset_rows();
create procedure change(inout v varchar, inout p int) language plpgsql as $$ begin v := 'toolong'; p := -1; end $$;
do $$ declare v varchar(3) := 'a'; p int; begin call change(v, p); end $$;

-- Variables, fields and elements
select outcome($q$ do $$ declare r record; begin select * into r from t right join d on false; r.v := 'toolong'; end $$ $q$);
do $$ declare r record; begin select * into r from d; r.p := -1; end $$;
do $$ declare r record; begin select * into r from wide; r.n := 1.25; raise notice '%', r; r.n := 2.25; raise notice '%', r; end $$;
select outcome($q$ do $$ declare r record; begin r := ('a', 1)::pair; r.v := 'toolong'; end $$ $q$);
select outcome($q$ do $$ declare r record; begin r := row('a'::varchar(3)); r.f1 := 'toolong'; end $$ $q$);
do $$ declare r record; begin select * into r from wide; select 1.25 into r.n; raise notice '%', r; end $$;
do $$ declare r t; begin select * into r from loose; end $$;
do $$ declare r t; l loose := ('a', 1.25); begin r := l; raise notice '%', r; r.n := 2.25; raise notice '%', r; end $$;
do $$ declare r checked; begin r.s := 'a'; raise notice '%', r; end $$;
do $$ declare r checked; begin r := row(); end $$;
do $$ declare r ordered := ('a', 1); begin r.n := -1; end $$;
select outcome($q$ do $$ declare a varchar(3)[]; begin a[1] := 'toolong'; end $$ $q$);
do $$ declare a varchar(3)[] := '{a}'; begin a := a || 'toolong'::varchar; end $$;
do $$ declare a numeric(4,1)[] := '{1}'; begin a := array_append(a, 1.25); a[3:3] := array[2.25]; raise notice '%', a; end $$;
do $$ declare a pos[] := '{1}'; begin a := a || -1; end $$;
do $$ declare a pos[] := '{1}'; begin a[2] := null; end $$;
select outcome($q$ do $$ declare a pair[]; begin a[1].v := 'toolong'; end $$ $q$);
do $$ declare a pair[]; begin a := array[row('toolong', 1)]; end $$;
select outcome($q$ do $$ declare a pair[]; begin a := array(select loose from loose); end $$ $q$);
do $$ declare v t.v%type; begin foreach v in array array['toolong'] loop end loop; end $$;
do $$ declare a numeric(4,1)[]; begin foreach a slice 1 in array array[[1.25]] loop raise notice '%', a; end loop; end $$;
do $$ declare p pos := 1; begin for p in select -1 loop end loop; end $$;
do $$ declare v short; begin execute 'select ''toolong''' into v; end $$;
do $$ declare v varchar(3); begin get diagnostics v = pg_context; end $$;
do $$ declare c cursor (v varchar(3)) for select v; begin open c('toolong'); end $$;

-- Functions in SQL
create function sql_rows() returns setof t language sql as 'select * from loose';
select outcome($q$ select * from sql_rows() $q$);
create function sql_scale() returns t language sql as 'select ''a''::varchar, 1.25';
select sql_scale();
create function sql_whole() returns t language sql as 'select row(''toolong''::varchar, 1.25)';
select outcome($q$ select sql_whole() $q$);
create function sql_positive() returns table (p pos, q int) language sql as 'select -1, 1';
select outcome($q$ select * from sql_positive() $q$);
create function sql_nothing() returns pos language sql as 'select 1 where false';
select sql_nothing();
create function sql_any() returns setof record language sql as 'select * from loose';
select outcome($q$ select * from sql_any() as (v varchar(3), n numeric) $q$);
select * from sql_any() as (v varchar, n numeric(4,1));
create function sql_like(e anyelement) returns anyelement language sql as 'select -1';
select outcome($q$ select sql_like(1::pos) $q$);
create function sql_ordered() returns ordered language sql as 'select (''a'', -1)::pair';
select sql_ordered();

-- Aggregates
create function less(s int, x int) returns int language sql return s - x;
create function less_positive(s pos, x int) returns pos language sql return s - x;
create aggregate falling(int) (sfunc = less, stype = pos, initcond = '1');
create aggregate sinking(int) (sfunc = less_positive, stype = pos, initcond = '1');
select sinking(x) from generate_series(1, 2) x;
create aggregate sunk(int) (sfunc = less_positive, stype = pos, initcond = '-1');
create function keep(s pos, x int) returns pos strict language sql return s;
create aggregate first_value_of(int) (sfunc = keep, stype = pos);

-- Rows of triggers
create function replace_row() returns trigger language plpgsql as $$
declare r record; begin
  if new.v = 'a' then select * into r from loose; return r; end if;
  if new.v = 'b' then return row('toolong'::varchar, 1.2345); end if;
  if new.v = 'c' then return (select wide from wide); end if;
  if new.v = 'd' then new.v := 'toolong'; end if;
  if new.v = 'f' then new := ('g', 1.25)::t; end if;
  if new.v = 'h' then r := new; r.n := 2.25; return r; end if;
  if new.v = 'i' then return ('j', 3.25)::pair; end if;
  if new.v = 'k' then return jsonb_populate_record(new, '{"n": 4.25}'); end if;
  return new;
end $$;
create trigger replace_row before insert on t for each row execute function replace_row();
insert into t values ('a', 1);
insert into t values ('b', 1);
insert into t values ('c', 1);
select outcome($q$ insert into t values ('d', 1) $q$);
insert into t values ('f', 1), ('h', 1), ('i', 1), ('k', 1) returning *;
create view shown as select * from t;
create trigger replace_row instead of insert on shown for each row execute function replace_row();
insert into shown values ('a', 1) returning *;
insert into shown values ('f', 1), ('h', 1) returning *;
create function negative() returns trigger language plpgsql as $$ begin return row(-1); end $$;
create trigger negative before insert on d for each row execute function negative();
insert into d values (2);

-- Records in FROM, and rows from JSON and text
select * from json_to_record('{"v": "toolong"}') as (v varchar(3));
select * from json_to_record('{"n": [1.25], "r": {"n": 1.25}, "s": "(a,1.25)"}') as (n numeric(4,1)[], r pair, s pair);
select * from jsonb_to_recordset('[{}]') as (p pos);
select json_populate_record(null::checked, '{"p": -1}');
select json_populate_record(null::checked, '{"s": "a"}');
select json_populate_record(null::ordered, '{"n": -1}');
select json_populate_record(row(1.0::numeric(4,1)), '{"f1": 1.25}');
select * from json_populate_record(row('toolong'::varchar), '{}') as (f1 varchar(3));
select * from json_populate_record(row('toolong'::varchar), null) as (f1 varchar(3));
select * from json_populate_recordset(row(1.25), '[{}]') as (f1 numeric(4,1));
select * from json_populate_record(null::record, '{"v": "toolong"}') as (v varchar(3));
select * from coalesce(row('toolong'::varchar)) as (v varchar(3));
select * from coalesce(null::record, row(-1)) as (p pos);
select * from coalesce(case when false then row('a'::varchar(3)) end, row('toolong'::varchar)) as (v varchar(3));
select * from unnest(array[row('toolong'::varchar, 1.25)]) as (v varchar(3), n numeric(4,1));
select * from unnest(array[row('a'::varchar, 1::pos), null]) as (v text, p int);
select * from rows from (coalesce(row(1, 2)) as (a int, b int), coalesce(null, row(3)::d)) with ordinality;
select * from coalesce(null::pair);
select * from unnest(array[row(-1)]) as (p pos);
select * from unnest(array[row(1, 2)]) as (a text);
select * from unnest(array[row('a'::varchar(3), 1)]) as (v varchar(3), n int);
select * from unnest(array[row('a'::varchar(3), 1)]) as (v varchar, n int);
select * from array_to_json(array[1]), nullif(row('toolong'::varchar), row('a'::varchar)) as (v varchar(3));
select outcome($q$ select (case when x = 1 then row('toolong'::varchar) else row('a'::varchar(3)) end).f1::varchar(3) from generate_series(1, 2) x $q$);
select '(toolong,1)'::pair;
select '{"(a,1.25)"}'::pair[];
select '(,a)'::checked;
select loose::t from loose;
select row(v, n)::t from loose;
select array[row('a', 1.25)]::pair[];
create type positives as range (subtype = pos);
select '[-1,1)'::positives;
select positives(-1, 1);
select '{[-1,1)}'::positives_multirange;
select array_fill(null::int, array[1])::pos[];
select '{1,NULL}'::pos[];
create table parts (a pos[], c checked, s short[], p pair[]);
insert into parts (a[1]) values (-1);
insert into parts (c.s) values ('a');
insert into parts (s) select array_agg(v) from loose;

-- Expressions whose type is not that of all their values
truncate t;
drop trigger replace_row on t;
insert into t (v) select lag(v::varchar(3), 1, 'toolong') over () from wide;
insert into t (v) select nullif(v, 'a'::varchar(3)) from wide;
insert into t (v) select greatest('a'::varchar(3), v) from wide;
insert into t (v) select x from (values ('a'::varchar(3)), ('toolong')) s (x);
insert into t (n) select sum(x) from (values (999.9::numeric(4,1)), (1::numeric(4,1))) s (x);
insert into t (v) select v from (select 'a'::varchar(3) v) a full join wide using (v);
insert into t (v) with recursive r (v) as (select 'a'::varchar(3) union all select (v || 'bb')::varchar from r where length(v) < 5) table r;
drop trigger negative on d;
insert into d select p from wide left join d on false;
insert into d select (select p from d where false);
insert into d select nullif(p, 1) from d;
insert into d select (array[1::pos])[2];
select * from t;
select * from d;

-- Only built-in functions are special, whatever the name of a routine.
create function array_lower(text[]) returns int language sql as 'select 5';
create function bounds() returns trigger language plpgsql as $$
begin raise notice '% %', array_lower(tg_argv), array_lower(tg_argv, 1); return null; end $$;
create trigger bounds before insert on d execute function bounds('a');
insert into d values (1);
select ('a'::text collate "C").pg_collation_for;
create function collation_of(x text, out a text, out b int) language sql cost 1e39 as 'select pg_collation_for(x), 1';
select * from collation_of('a' collate "C");
select procost from pg_proc where oid = 'collation_of'::regproc;
create domain yes as bool check (value);
select false::yes;
select bit '101', bit(2) '101', '101'::bit;
create table bits (a bit(3) check (a <> bit '101'), v varbit default bit '110');
insert into bits values ('101');
insert into bits values ('100') returning *;
create view bit_view as select bit '101' as b;
table bit_view;
select array[1, 2]::int2vector::text, array['int4'::regtype]::oidvector::text, pg_typeof(('1 2'::oidvector)[0:0]);
create table vectors (a text check (a <> array[1, 2]::int2vector::text));
insert into vectors values ('1 2');
-- diverges: integer[] cannot be cast to bit[]
select '{5}'::int[]::bit(3)[];
create domain member as int;
create domain members as member[];
create table of_members (a members);
alter domain member add check (value > 0);

-- In WHEN, a ROW(...) of the table's type is not a reference to the whole row.
create table lowered (a int, b text);
create trigger bounds before insert on lowered for each row when (row(new.a, lower(new.b))::lowered <> new) execute function bounds('a');
insert into lowered values (1, 'a'), (2, 'B') returning *;
create or replace trigger bounds before update on lowered for each row when (row(new.a, new.b)::lowered is distinct from row(old.a, old.b)::lowered) execute function bounds('a');
alter table lowered add c int;
update lowered set c = 1 returning *;
create table no_columns ();
create trigger bounds before delete on no_columns for each row when (old is null) execute function bounds('a');
create index on lowered ((array[a]::int2vector = '1'));

-- Stored literals keep their types when those of columns change.
create domain ident text check (value ~ '^[a-z]+$');
create function trusting(x ident) returns text immutable language sql as 'select x';
create table retyped (a text[] check (trusting((coalesce(a, '{X}'))[1]) <> ''), b timestamp check (b >= '2020-01-01 12:00' and b <= current_date and extract(year from b) > 0));
alter table retyped alter a type ident[], alter b type date;
insert into retyped values (null, null);
insert into retyped values ('{a}', '2020-01-01');
create table fields (a text, b ident[]);
create function second(x fields default '(1,{b})') returns text language sql as 'select x.b[1]';
create view of_fields as select (coalesce(null::fields, '(1,{b})')).b[1];
select second(), * from of_fields;
drop view of_fields;
alter table fields drop a, add z text;
select second();
create table watched (a text[]);
insert into watched values (null);
create temp view watching as select trusting((coalesce(a, '{X}'))[1]) from watched;
-- connection two
-- diverges: another session's temporary view does not prevent DDL
alter table watched alter a type ident[];
-- connection one
do $$ begin perform * from watching; exception when check_violation or datatype_mismatch then raise notice 'refused'; end $$;
drop view watching;
create function uncast() returns ident[] return coalesce(null::ident[], '{a}');
create function uncast(int) returns ident[] return coalesce(null::ident[], '{X}');
create function doubles(float8[]) returns text language sql as 'select $1::text';
create view uncast as select coalesce(null::ident[], '{a}'::unknown), uncast(), doubles(array[0.1, 1::float4]);
table uncast;
create table several (d date, ts timestamp, k int, check ('2020-01-01 12:00' not between ts and d and (array[k])[1] > 0));
alter table several alter k type bigint;
insert into several values ('2020-01-01', '2020-01-01 06:00', 1);
-- diverges: a stored literal with several types cannot keep them
alter table several alter d type timestamp;
create table widened (k int, a varchar(5), constraint c check (position('x' in a) > 0)) partition by list (k);
alter table widened alter a type varchar(9);
create table widened_1 (k int, a varchar(9), constraint c check (position('x' in a) > 0));
alter table widened attach partition widened_1 default;
-- diverges: a CHECK constraint cannot use tableoid
create table own_oid (a int check (tableoid <> 0));
create table analyzed (a int[], n int);
insert into analyzed values ('{1,2}', 0), ('{1,2}', 0);
analyze analyzed;
select most_common_vals from pg_stats where schemaname = current_schema and tablename = 'analyzed' and attname = 'a';
alter table analyzed add check (n > 0) not valid;
alter table analyzed add id serial, alter n type bigint;
alter table analyzed add other serial check (other > 1);
insert into analyzed values (null, 0);

-- A rewrite changes only the columns that the statement names.
create table swapped (k int, a int, b int, c int, check (a <> b)) partition by list (k);
create table swapped_1 partition of swapped default;
insert into swapped values (1, 10, 20, 5);
alter table swapped drop c, alter a type text using b + c, alter b type text using a;
table swapped;
create function drifting(int) returns int immutable language plpgsql as 'begin return $1; end';
create table drifted (a int, g int generated always as (drifting(a)) stored unique, y int);
insert into drifted values (1, default, 7);
alter table drifted add foreign key (y) references drifted (g) not valid;
create or replace function drifting(int) returns int immutable language plpgsql as 'begin return $1 + 100; end';
alter table drifted alter y type bigint;
table drifted;
alter table drifted alter g type bigint using 99;
create temp table own_statistics as select 1 a;
alter table own_statistics alter a type text;
begin read only;
analyze own_statistics;
commit;
alter table own_statistics alter a type int using 2;
table own_statistics;
