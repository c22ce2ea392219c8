-- UPDATE with ctid, combined with other features. test_ctid.py covers the kinds of keys.
create table p (id int primary key, v int) partition by range (id);
update p set v = 1 where ctid is not null;
create table p1 partition of p for values from (0) to (10);
create table p2 partition of p default;
create table c (id int references p on update cascade);
insert into p values (1, 0), (2, 0);
insert into c values (1);
create function same() returns trigger language plpgsql as 'begin return new; end';
create trigger same before insert or update on p for each row execute function same();
create table kept (place tid);
-- skip contexts: it stores a ctid, whose value differs
with moved as (update p set id = id + 10 where ctid = (select min(ctid) from p) returning ctid) insert into kept table moved;
select id from p2 where ctid = (table kept);
table c;
update p set v = 2 where ctid is null or true;
update p1 set v = 2 where ctid is null and false;
update p1 set v = length(ctid::text) * 0 where id = 2;
merge into p2 using kept on p2.ctid <> place when matched then update set v = 7;
create view shown as select ctid as place, * from p1;
update shown set v = 3 returning place is null;
update shown set v = 4;
create table mother (a int);
create table child (b int) inherits (mother);
insert into child values (1, 1);
update mother set a = a where ctid = (select ctid from child) returning ctid = (select ctid from child);
select count(*) from p left join mother m on m.ctid > '(5,0)' and m.a = p.id;
select count(*) from child where ctid > '(5,0)';
select count(*) from child where ctid > null;
select (select count(*) from child where child.ctid <> m.ctid) from mother m;
-- A ctid that was read before COMMIT is valid after it.
begin;
insert into child values (2, 2);
update kept set place = (select ctid from child where a = 2);
commit;
select a from child where ctid = (table kept);
-- Geometric values have no equality within arrays and rows.
create table shapes as select 1 as n, point(1, 1) as at;
select array[at] = array[at] from shapes;
select array[at] @> array[at] from shapes;
select s = s from shapes s;
