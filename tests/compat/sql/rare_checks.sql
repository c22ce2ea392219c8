-- Input that PostgreSQL rejects although it could be given a meaning, and rarely read columns of the catalogs.
select '$ ? (@ like_regex "(")'::jsonpath;
select '$[$ ? (@ like_regex "a{2,1}")]'::jsonpath;
select '$ like_regex "(" flag "q"'::jsonpath;
select t, p, t ~ p, regexp_replace(t, p, 'X', 'g') from unnest('{"",a,ab,aba,abab,aab}'::text[]) t,
    unnest(array['$()|^\1', '()$|^\1', '(.)\1|$', '(b)|^\1', '(a*)\1$']) p order by 1, p collate "C";
select array[]::oidvector::text;
select array[1, null]::int2vector::text;
prepare assigned(int, text, int[]) as select $1, $2, $3;
execute assigned(1.5, 2, array[1.5]);
execute assigned('1', null, '{}');
execute assigned(true, '', null);
execute assigned('1'::text, '', null);
execute assigned(1, '', array['1']);
execute assigned(1, '', array[]);
create table p (a int primary key, b int) partition by list (a);
create table c (a int primary key, b int);
alter table p add foreign key (b) references c;
alter table p attach partition c for values in (1);
create table attached (a int primary key, b int references c) partition by list (a);
create table leaf (a int primary key, b int references c);
alter table attached attach partition leaf for values in (1);
alter table p attach partition attached for values in (1, 2);
create table created partition of attached for values in (2);
select conrelid::regclass::text, contype, connoinherit from pg_constraint
    where conrelid::regclass::text in ('p', 'attached', 'leaf', 'created') order by 1, 2;
alter table p detach partition attached;
alter table attached drop constraint attached_pkey, drop constraint attached_b_fkey;
select count(*) from pg_constraint where conrelid = 'leaf'::regclass;
create table stored_main (a text storage main);
create table stored_default (a text);
create table heir (like stored_default including storage) inherits (stored_main);
create table heir (like stored_default) inherits (stored_main);
create type mood as enum ('ok');
create type pair as (a numeric, b mood);
alter table c add n numeric default 1.50, add t text default 'a b', add l int[] default '{1,2}', add z int default null,
    add m mood default 'ok', add r pair default '(1.0,ok)';
select attname, atthasmissing, attmissingval::text from pg_attribute where attrelid = 'c'::regclass and attnum > 0
    order by attnum;
select attmissingval, to_json(a) ->> 'attmissingval' from pg_attribute a where attrelid = 'c'::regclass and attname = 'n';
select count(*) from (select distinct a.* from pg_attribute a where attrelid = 'c'::regclass) s;
create table _twin ();
create type twin as enum ();
select typname, typelem::regtype::text from pg_type where typname like '%twin%' order by length(typname);
select '_twin'::regtype::text, '__twin'::regtype::text, '_twin_1'::regtype::text, to_regtype('_twin_2');
