SET search_path = array_bounds, public;
SELECT sort(a), sort_desc(a), uniq(a), idx(a, 3), subarray(a, 1, 2), a + 1, a + a, a - 3, a - 9, a - '{1}'::int[], a | 1, a | '{}'::int[], a & a, #a FROM (VALUES ('[0:2]={3,3,1}'::int[]), ('[5:5]={3}'), ('[0:1][2:3]={{3,3},{2,1}}')) v (a);
SELECT 'a=>1'::hstore -> '[0:1]={a,b}'::text[], hstore('[0:1]={a,b}'::text[]), hstore('[0:0]={a}'::text[], '[0:0]={b}');
SELECT hstore('[0:0]={a}'::text[], '{b}');
