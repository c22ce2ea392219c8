-- The context of a COPY error: the column, the line number with the row's text, or only the line number.
CREATE TABLE c (id int PRIMARY KEY, t text, d date DEFAULT '2020-02-02', CHECK (id > 0));
COPY c FROM STDIN;
-1	x	2021-01-01
\.
COPY c FROM STDIN;
1	x	2021-01-01
-1	x	2021-01-01
\.
CREATE TABLE q(id int not null, a int check (a > 0), s varchar(3));
COPY q FROM STDIN;
1	-1	a
\.
COPY q FROM STDIN;
\N	1	a
\.
COPY q FROM STDIN;
1	1	aaaaa
\.
CREATE TABLE r(id int primary key, s varchar(3), v int generated always as (10 / id) stored);
COPY r FROM STDIN;
0	a
\.
COPY r FROM STDIN;
1	a
1	a
\.
COPY r FROM STDIN;
1	a
1	aaaaaa
\.
COPY r FROM STDIN;
\N	aaaaaa
\.
CREATE TABLE g(id serial primary key, s varchar(3) not null, u int unique);
COPY g (s) FROM STDIN;
a
\N
\.
COPY g (u, s) FROM STDIN;
1	b
1	c
\.
-- A table without columns can have rows.
CREATE TABLE e0(); INSERT INTO e0 DEFAULT VALUES;
COPY e0 TO STDOUT;
COPY e0 FROM STDIN;

\.
SELECT count(*) FROM e0;
COPY e0 FROM STDIN (FORMAT csv);

\.
COPY e0 TO STDOUT (FORMAT csv);
COPY e0 TO STDOUT (FORMAT binary);
COPY (TABLE e0) TO STDOUT;
COPY (SELECT FROM e0) TO STDOUT (FORMAT csv, HEADER);
SELECT * FROM e0;
-- Á contains a byte that is undefined in Windows-1252. An earlier error in the data is reported first.
CREATE TABLE foreign_text (t text, n int);
COPY foreign_text FROM STDIN (ENCODING 'win1252');
é	1
b	2
Á	3
d	4
\.
COPY foreign_text FROM STDIN (ENCODING 'win1252', FORMAT csv);
"a

",1
Á,3
\.
COPY foreign_text FROM STDIN (ENCODING 'win1252');
a	x
Á	3
\.
COPY foreign_text FROM STDIN (ENCODING 'sjis');
a	1
あ	3
\.
COPY foreign_text FROM STDIN (ENCODING 'win1252');
é	1
\.
SELECT * FROM foreign_text;
-- A space inside a number is an error, also when a whole column is parsed in one call.
CREATE TABLE amounts (n numeric);
COPY amounts FROM STDIN;
1
1 000
\.
COPY amounts FROM STDIN (FORMAT csv);
1.5 2.5
\.
