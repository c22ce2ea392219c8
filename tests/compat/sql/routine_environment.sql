-- A body resolves names and reads literals with the search path, role, settings and schema of the time at which each of
-- its expressions runs.

create schema environment_one;
create schema environment_two;
create role environment_user;
grant usage on schema environment_one, environment_two, routine_environment to environment_user;
create sequence environment_one.s start 100;
create sequence environment_two.s start 200;
create table environment_one.t (a int, b text);
create table environment_two.t (b text, a int);
insert into environment_one.t values (1, 'one');
insert into environment_two.t values ('two', 2);
create domain environment_one.d as varchar(2);
create domain environment_two.d as varchar(4);
create type environment_one.e as enum ('x', 'y');
create type environment_two.e as enum ('y', 'x');
create function environment_one.which() returns text language sql return 'one';
create function environment_two.which() returns text language sql return 'two';
create function environment_two.upper(varchar) returns text language sql return 'not the built-in function';
create function go_to(name text) returns text language sql return set_config('search_path', name, true);
create table log (n text, v bigint);

-- search_path, changed in each possible way
do $$ declare n text; v bigint; begin
  foreach n in array array['environment_one', 'environment_two'] loop
    perform set_config('search_path', n, true);
    v := nextval('s');
    insert into routine_environment.log values (n, v);
  end loop;
end $$;
select * from log order by 1;
set search_path = environment_one;
do $$ declare n text; v bigint; w varchar := 'w'; r record; begin
  foreach n in array array['environment_one', 'environment_two', 'environment_one'] loop
    n := set_config('search_path', n, true);
    v := nextval('s');
    select * into r from t;
    raise notice '% % % % % % % % %', v, 'abcdef'::d, 'x'::e < 'y'::e, upper(w), which(), r, r.a, (select a from t),
      't'::regclass = 'environment_two.t'::regclass;
  end loop;
end $$;
do $$ begin
  set local search_path = environment_two;
  declare v bigint := nextval('s'); w text := 'abcdef'::d; c cursor for select a, nextval('s') from t; begin
    raise notice '% %', v, w;
    for r in c loop raise notice '%', r; end loop;
  end;
end $$;
do $$ begin
  if routine_environment.go_to('environment_two') is not null and true then raise notice '%', nextval('s'); end if;
  begin
    set local search_path = environment_one;
    raise notice '%', nextval('s');
    raise exception 'undo';
  exception when others then
    raise notice '%', nextval('s');
  end;
  for i in nextval('s') .. currval('s') loop raise notice '%', i; end loop;
  case when 'abcdef'::d = 'abcd' then raise notice 'two'; else raise notice 'one'; end case;
end $$;
create function routine_environment.drawn(out v bigint, out w bigint) language plpgsql set search_path = environment_two as $$
begin
  v := nextval('s');
  set local search_path = environment_one;
  w := nextval('s');
end $$;
select *, nextval('s') from routine_environment.drawn();
create procedure routine_environment.across_commit() language plpgsql as $$ begin
  set local search_path = environment_two;
  raise notice '%', nextval('s');
  commit;
  raise notice '%', nextval('s');
end $$;
call routine_environment.across_commit();

-- In PostgreSQL 16, a function in SQL resolves the names of all its queries when it begins.
create function routine_environment.in_sql() returns text language sql as $$
  select set_config('search_path', 'environment_two', true);
  select b || which() || 'abcdef'::d from t;
$$;
-- diverges: each statement is bound when it runs, so the second one sees the new path
select routine_environment.in_sql();
set search_path = environment_two;
select routine_environment.in_sql();

-- One compiled body, and sessions with different paths.
create function routine_environment.shared() returns text language plpgsql as $$
declare v bigint := nextval('s'); begin return v || which() || 'abcdef'::d; end $$;
select routine_environment.shared();
-- connection two
set search_path = environment_one;
select routine_environment.shared();
create temp sequence s start 300;
select routine_environment.shared();
-- connection three
set search_path = environment_one;
select routine_environment.shared();
-- connection one
set search_path = routine_environment;

-- Settings
create table times (v timestamptz);
do $$ declare v timestamptz; begin
  set local timezone = 'Asia/Tokyo';
  v := '2024-01-01 00:00';
  insert into times values (v);
end $$;
select * from times;
do $$ declare d date; i interval; a timestamptz[]; r tstzrange; v timestamptz := '2024-01-01 00:00+00'; begin
  set local datestyle = 'ISO, DMY';
  set local intervalstyle = sql_standard;
  set local timezone = 'Asia/Tokyo';
  d := '01/02/2024';
  i := '-1 2:03:04';
  a[1] := '2024-01-01 00:00';
  r := '[2024-01-01,2024-01-02)';
  raise notice '% % % % %', d, i, a, r, v = '2024-01-01 09:00';
  set local extra_float_digits = -10;
  set local bytea_output = escape;
  raise notice '% %', (1 / 3::float8)::text, '\x41'::bytea::text;
end $$;

-- Roles
create function environment_one.secret() returns int language sql return 1;
revoke execute on function environment_one.secret() from public;
do $$ declare v int; begin
  set local role environment_user;
  v := environment_one.secret();
end $$;
do $$ declare v text; begin
  set local role environment_user;
  raise notice '%', current_user;
  v := nextval('environment_one.s');
end $$;
create schema environment_user authorization environment_user;
create sequence environment_user.s start 400;
grant usage on sequence environment_user.s to environment_user;
set search_path = "$user", environment_one;
do $$ begin
  raise notice '%', nextval('s');
  set local role environment_user;
  raise notice '%', nextval('s');
end $$;
set search_path = routine_environment;
begin;
revoke execute on function cbrt(float8), int4xor(int, int) from public;
savepoint s;
do $$ declare v float8 := 8; begin set local role environment_user; v := cbrt(v); end $$;
rollback to s;
do $$ declare v int := 8; begin set local role environment_user; v := v # 1; end $$;
rollback;

-- DDL in the body
create sequence s start 1;
create domain d as int;
create type e as enum ('x', 'y');
do $$ declare v bigint; w varchar := 'w'; begin
  create temp sequence s start 500;
  raise notice '%', nextval('s');
  drop sequence s;
  alter sequence s rename to former;
  create sequence s start 600;
  raise notice '%', nextval('s');
  drop domain d;
  create domain d as varchar(1);
  raise notice '%', '12'::d;
  alter type e rename value 'x' to 'z';
  alter type e rename value 'y' to 'x';
  raise notice '%', 'x'::e > 'z'::e;
  create function upper(varchar) returns text language sql return 'own';
  raise notice '%', upper(w);
  create or replace function upper(varchar) returns text language sql return 'replaced';
  raise notice '%', upper(w);
  begin
    create temp sequence s start 700;
    raise exception 'undo';
  exception when others then
    raise notice '%', nextval('s');
  end;
end $$;
do $$ declare v e; begin
  alter type e rename value 'z' to 'y';
  v := 'y';
  raise notice '%', v;
  v := 'z';
end $$;
create domain positive as int;
do $$ declare v positive; begin
  v := -1;
  alter domain positive add check (value > 0);
  v := -2;
end $$;

-- Variables whose row type changes
create table changing (a int, b int, c text);
insert into changing values (1, 2, 'three');
do $$ declare r changing%rowtype; old changing; begin
  select * into old from changing;
  alter table changing add d int default 4;
  select * into r from changing;
  raise notice '% % %', r, r.d, old.c;
  alter table changing drop a;
  raise notice '% %', r.b, old.c;
  select * into r from changing;
  r.b := 5;
  raise notice '% % %', r, r.b, r.d;
  old := r;
  raise notice '% %', old, old.d;
  begin
    alter table changing drop b;
    select * into r from changing;
    raise exception 'undo';
  exception when others then
    raise notice '%', r.c;
  end;
end $$;
do $$ declare r changing; begin
  select * into r from changing;
  alter table changing alter b type text;
  select * into r from changing;
  raise notice '%', r.b || '!';
end $$;
create type pair as (a int, b text);
do $$ declare p pair := (1, 'one'); several pair[] := array[p]; begin
  alter type pair drop attribute a;
  alter type pair add attribute c int;
  raise notice '% %', several[1].b, several[1].c;
  several[1].c := 3;
  several[2] := ('two', 2);
  raise notice '%', several;
end $$;

set client_min_messages = warning;
drop schema environment_one, environment_two, environment_user cascade;
drop owned by environment_user;
drop role environment_user;
