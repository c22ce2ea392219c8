-- Column-wise COPY: all common types, NULLs, characters that need escaping, and rows that predate an added column.
create table c (id int, b bigint, s smallint, n numeric, m numeric(8, 2), v varchar(5), ch char(4), t text, ok boolean, d date, ts timestamp, tz timestamptz, f float8, r real, u uuid, j jsonb, a text[], y bytea, i interval, o oid);
copy c from stdin;
1	2	3	4.50	5.555	abc	x	text	t	2024-02-29	2024-02-29 10:11:12.5	2024-02-29 10:11:12+02	1.5	2.5	00000000-0000-0000-0000-000000000001	{"a": 1}	{a,b}	\\x0102	1 day	5
-1	-2	-3	-0.00	-0	abcde   	x	te\txt\\ \n two	f	infinity	epoch	1999-01-01 00:00:00-08	-0	NaN	00000000-0000-0000-0000-000000000002	[]	{}	\\x	-1 mon	4294967295
\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N
7	9223372036854775807	32767	0.00000001	999999.99	é	é	日本	yes	1 Feb 2024	2024-02-01	2024-02-01	1e300	1e-30	00000000000000000000000000000003	null	{NULL,"a b"}	abc	1 02:03:04	0
+8	 9 	010	1e3	1_000	\N		\\N	no	20240201	now	today	0.1	0.1	{00000000-0000-0000-0000-000000000004}	"x"	{{1},{2}}	\\x00	P1D	1
\.
update c set ts = null, tz = null where id = 8;
copy c to stdout;
copy c to stdout with (format csv, header, force_quote (t, d));
copy c to stdout with (delimiter '-', null 'none');
copy c (t, id, n) to stdout;
copy (select id, n, t from c where id > 0 order by id desc) to stdout;
copy c to stdout with (format csv, delimiter '|', null 'none');
alter table c add column z text default 'a	b', add column w numeric default 0.0000001, drop column b;
copy c to stdout;
begin;
insert into c (id, z) values (100, null);
update c set id = 50 where id = 100;
delete from c where id is null;
copy c (id, z, w) to stdout;
rollback;
create temporary table q (id int primary key, n numeric);
copy q from stdin;
1	1.50
2	1.5
3	\N
\.
copy q to stdout;
copy q from stdin;
4	1
5	2
4	3
\.
copy q from stdin;
6	1
99999999999	2
\.
copy q from stdin;
6	1
7	x
\.
copy q from stdin;
6
\.
copy q from stdin;
6	1	2
\.
copy q from stdin with (null '');
8	
9	0.10
\.
copy q from stdin with (null 'x', delimiter ',');
x,1
\.
select * from q order by id;
create table g (a int, b int generated always as (a * 2) stored, c text default 'd', e varchar(3));
copy g (a, e) from stdin;
1	x
2	abc  
3	\N
\.
copy g (a, e) from stdin;
1	x
2	abcd
\.
copy g to stdout;
select * from g order by a;
create table l (t text, n int);
copy l from stdin;
	1
\N	2
a\x41	3
\.
copy l to stdout;
insert into l select repeat('long ', 2000), 4;
copy l to stdout;
drop table c, g, l;
