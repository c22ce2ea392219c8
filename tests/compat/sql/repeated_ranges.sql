-- Short index ranges that are read again, from the cache or between the transaction's own writes.
create table node (id int primary key, up int references node, kind int, weight int);
create index node_up on node (up);
create index on node (kind, id);
insert into node select n, nullif(n / 3, 0), n % 3, n from generate_series(1, 900) n;
analyze node;
create view below as with recursive r as (select id, weight from node where id = 7 union all select n.id, n.weight from r join node n on n.up = r.id) select count(*), sum(weight) from r;
select * from below;
select * from below;
begin;
update node set weight = 0 where id = 21;
select * from below;
insert into node values (901, 570, 0, 5);
update node set up = 1 where id = 22;
select * from below;
commit;
select * from below;
-- A purge: the first live entry of each kind follows many deleted ones.
delete from node where id = 300;
begin;
update node set up = null where up <= 200;
delete from node where id <= 200;
select k, array(select id from node where kind = k order by id limit 2), (select id from node where kind = k and id < 202 order by id desc limit 1) from generate_series(0, 2) k;
rollback;
-- The search for children follows changes of the indexes.
drop index node_up;
insert into node values (902, 800, 0, 0);
delete from node where id = 800;
create index on node (up desc, kind);
delete from node where id = 800;
delete from node where id in (800, 902);
