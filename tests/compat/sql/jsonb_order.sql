-- The comparison operators and the sort key of jsonb are separate code. Both must give PostgreSQL's order.
create table docs (id int primary key, doc jsonb);
insert into docs select row_number() over (), v::jsonb from unnest(array['null', 'true', 'false', '""', '"a"', '"B"', '"1"', '"a\"b"', '0', '1', '1.0', '-1', '1.5', '9223372036854775808', '18446744073709551616', '18446744073709551617', '0.10000000000000000001', '0.1', '1e5000', '-1e5000', '[]', '[[]]', '[{}]', '[null]', '[true]', '[1]', '[1.00]', '[1e5000]', '["a"]', '[1, 2]', '[2, 1]', '[[1], 2]', '[[1, 2], 0]', '[[], 3]', '[null, 1]', '[null, 0]', '[0, 0, 0]', '{}', '{"a": 1}', '{"a": 1.0}', '{"a": true}', '{"a": []}', '{"a": null}', '{"b": 0}', '{"aa": 0}', '{"b": 1, "aa": 2}', '{"b": 1, "aa": 1}', '{"c": 1, "aa": 1}', '{"a": {"x": 1}, "b": 2}', '{"a": {"x": 1, "y": 0}, "b": 1}']) v;
select id from docs order by doc, id;
select id from docs order by doc desc, id limit 7;
select id, dense_rank() over (order by array[doc]) from docs order by id;
select a.id, count(*) filter (where a.doc < b.doc), count(*) filter (where a.doc <= b.doc), sum(b.id) filter (where a.doc > b.doc), sum(b.id) filter (where a.doc >= b.doc) from docs a, docs b group by a.id order by a.id;
-- A top-N sort compares each document with the last one that it keeps.
insert into docs select id + 100, jsonb_build_object('k', doc, 'z', id % 2) from docs;
insert into docs select id + 200, case when id % 40 > 0 then doc end from docs;
select n, array(select id from docs order by doc, id desc limit n), array(select id from docs order by doc desc nulls last, id desc limit n) from generate_series(0, 60, 5) n;
select n, array(select id from docs order by doc -> 'k', id limit n), array(select id from docs order by doc desc, id limit n offset 1) from generate_series(1, 21, 5) n;
select a.id, sum(b.id) filter (where a.doc < b.doc) from docs a, docs b where a.id / 100 = 1 and b.id / 100 = 1 group by a.id order by a.id;
