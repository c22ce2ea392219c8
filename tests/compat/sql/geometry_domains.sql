-- The geometric types in domains and composite types.
create domain place as point check (value[0] between -180 and 180);
create domain frame as box;
create type labeled as (at point, name text);
create table places (at place, f frame, tag labeled);
insert into places values ('(1,2)', '(0,0),(2,3)', '("(1,2)",a)'), ('(2,2)', '(1,1),(4,3)', null);
insert into places values ('(200,2)');
update places set at[0] = 500;
update places set at[0] = 5 where tag is not null returning at, at[1], ((tag).at)[0];
select count(*) from places x join places y on x.f = y.f;
select f from places order by f;
select distinct f from places;
create index on places (f);
select array[f]::text, '{(1,1),(0,0);(2,2),(0,0)}'::frame[]::text from places where tag is not null;
select typdelim from pg_type where typname in ('frame', '_frame');
