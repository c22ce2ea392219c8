-- SQL functions for replication slots, their errors and the system views. LSNs differ between the servers, so they are
-- only compared with each other.
create schema slots1;
set search_path = slots1;
create table t (id int primary key, v text);
create publication slots1 for table t;
select pg_create_logical_replication_slot('slots_a', 'pgoutput') is not null as is_made;
select slot_name, lsn > '0/0' as has_lsn from pg_create_logical_replication_slot('slots_b', 'pgoutput');
select * from pg_create_logical_replication_slot('slots_b', 'pgoutput');
select * from pg_create_logical_replication_slot('Slots-b', 'pgoutput');
select * from pg_create_logical_replication_slot('', 'pgoutput');
select * from pg_create_logical_replication_slot('slots_c', null);
-- diverges: a hint names the available plugin
select * from pg_create_logical_replication_slot('slots_c', 'test_decoding');
-- diverges: two-phase commit
select slot_name from pg_create_logical_replication_slot('slots_two_phase', 'pgoutput', false, true);
-- diverges: two-phase commit
select pg_drop_replication_slot('slots_two_phase');
select slot_name from pg_create_logical_replication_slot(repeat('x', 70), 'pgoutput');
select pg_drop_replication_slot(repeat('x', 63));
select pg_drop_replication_slot('slots_none');
select slot_name, plugin, slot_type, database, temporary, active, active_pid, xmin, restart_lsn <= confirmed_flush_lsn as in_order, wal_status, two_phase, conflicting from pg_replication_slots where slot_name like 'slots%' order by 1;
select slot_name, spill_txns, spill_count, spill_bytes, stream_txns, stream_count, stream_bytes, total_txns, total_bytes, stats_reset from pg_stat_replication_slots where slot_name = 'slots_b';
-- the first error drops a temporary slot
select slot_name from pg_create_logical_replication_slot('slots_c', 'pgoutput', true);
select temporary, active, active_pid = pg_backend_pid() as is_mine from pg_replication_slots where slot_name = 'slots_c';
select 1 / 0;
select count(*) from pg_replication_slots where slot_name = 'slots_c';
-- changes
insert into t values (1, 'a');
insert into t values (2, 'b'), (3, 'c');
select get_byte(data, 0) as message from pg_logical_slot_peek_binary_changes('slots_a', null, null, 'proto_version', '1', 'publication_names', 'slots1');
select count(*), min(length(data)) from pg_logical_slot_peek_binary_changes('slots_a', null, 1, 'proto_version', '1', 'publication_names', 'slots1');
select count(*) from pg_logical_slot_peek_binary_changes('slots_a', '0/1', null, 'proto_version', '1', 'publication_names', 'slots1');
select count(pg_logical_slot_get_binary_changes('slots_a', null, 1, 'proto_version', '1', 'publication_names', 'slots1'));
select count(*) from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', '1', 'publication_names', 'slots1');
select count(*) from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', '1', 'publication_names', 'slots1');
select count(*) from pg_logical_slot_peek_binary_changes('slots_b', null, null, variadic array['proto_version', '1', 'publication_names', 'slots1']);
select total_txns, total_bytes > 0 as has_bytes from pg_stat_replication_slots where slot_name = 'slots_a';
select * from pg_logical_slot_get_changes('slots_a', null, null);
select * from pg_logical_slot_get_changes('slots_a', null, null, 'proto_version', '1', 'publication_names', 'slots1');
select * from pg_logical_slot_peek_changes('slots_a', null, null, 'proto_version', '1', 'publication_names', 'slots1');
select * from pg_logical_slot_get_binary_changes('slots_a', null, null);
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version');
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', null);
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', '1');
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', '9', 'publication_names', 'slots1');
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', 'x', 'publication_names', 'slots1');
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', '1', 'proto_version', '1');
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', '1', 'publication_names', 'a b');
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', '1', 'publication_names', 'slots1', 'binary', 'maybe');
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', '1', 'publication_names', 'slots1', 'wings', '2');
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', '1', 'publication_names', 'slots1', 'streaming', 'on');
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', '2', 'publication_names', 'slots1', 'streaming', 'parallel');
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', '2', 'publication_names', 'slots1', 'two_phase', 'on');
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', '4', 'publication_names', 'slots1', 'origin', 'mars');
select * from pg_logical_slot_peek_binary_changes(null, null, null);
select * from pg_logical_slot_peek_binary_changes('slots_a', null, null, variadic null);
select * from pg_logical_slot_peek_binary_changes('slots_none', null, null, 'proto_version', '1', 'publication_names', 'slots1');
-- moving and copying
select pg_replication_slot_advance('slots_a', '0/0');
select pg_replication_slot_advance('slots_none', '0/1');
select slot_name, end_lsn > '0/1' as is_moved from pg_replication_slot_advance('slots_b', 'F/1');
select count(*) from pg_logical_slot_peek_binary_changes('slots_b', null, null, 'proto_version', '1', 'publication_names', 'slots1');
select slot_name, lsn = (select confirmed_flush_lsn from pg_replication_slots where slot_name = 'slots_b') as is_same from pg_copy_logical_replication_slot('slots_b', 'slots_c');
select pg_copy_logical_replication_slot('slots_b', 'slots_c');
select pg_copy_logical_replication_slot('slots_none', 'slots_d');
select slot_name from pg_copy_logical_replication_slot('slots_b', 'slots_d', true, 'pgoutput');
select temporary from pg_replication_slots where slot_name = 'slots_d';
select pg_drop_replication_slot('slots_d');
-- in transactions
begin;
insert into t values (4, 'd');
select pg_create_logical_replication_slot('slots_d', 'pgoutput');
rollback;
begin read only;
select slot_name from pg_create_logical_replication_slot('slots_d', 'pgoutput');
rollback;
select pg_drop_replication_slot('slots_d');
-- snapshots
begin isolation level repeatable read;
select pg_export_snapshot() similar to '[0-9A-F]{8}-[0-9A-F]{8}-1' as is_snapshot;
savepoint a;
select pg_export_snapshot();
rollback;
-- privileges
create role slots_outsider;
create role slots_follower replication;
set role slots_outsider;
select pg_create_logical_replication_slot('slots_d', 'pgoutput');
select pg_drop_replication_slot('slots_a');
select pg_replication_slot_advance('slots_a', '0/1');
select pg_copy_logical_replication_slot('slots_a', 'slots_d');
select * from pg_logical_slot_get_binary_changes('slots_a', null, null, 'proto_version', '1', 'publication_names', 'slots1');
select count(*) from pg_replication_slots where slot_name like 'slots%';
set role slots_follower;
select slot_name from pg_create_logical_replication_slot('slots_d', 'pgoutput');
select pg_drop_replication_slot('slots_d');
reset role;
drop role slots_outsider, slots_follower;
select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name like 'slots%';
drop publication slots1;
drop schema slots1 cascade;
-- The Type message of a domain names its base type.
create type slots_mood as enum ('a');
create domain slots_number as int;
create domain slots_nested as slots_number;
create domain slots_list as text[];
create domain slots_moody as slots_mood;
create table slots_typed (a slots_nested, b slots_list, c slots_moody, d slots_number[]);
create publication slots_typed for table slots_typed;
select slot_name from pg_create_logical_replication_slot('slots_typed', 'pgoutput');
insert into slots_typed default values;
select replace(encode(substr(data, 6), 'escape'), current_schema, 'here') from pg_logical_slot_peek_binary_changes('slots_typed', null, null, 'proto_version', '1', 'publication_names', 'slots_typed') where get_byte(data, 0) = ascii('Y');
select pg_drop_replication_slot('slots_typed');
drop publication slots_typed;
