CREATE DOMAIN positive AS int NOT NULL CHECK (VALUE > 0);
CREATE TABLE loaded (id int PRIMARY KEY, code varchar(2), amount positive DEFAULT 1);
COPY loaded FROM STDIN (ON_ERROR ignore);
1	a	1
x	b	1
2	long	1
3	c	0
4	d	\N
5	\N	5
\.
COPY loaded (id, code) FROM STDIN (FORMAT csv, HEADER, ON_ERROR 'IGNORE', LOG_VERBOSITY silent, FORCE_NULL *) WHERE id <> 7;
id,code
6,""
7,a
y,b
\.
COPY loaded FROM STDIN (ON_ERROR ignore, REJECT_LIMIT 1, DEFAULT 'D');
8	a	D
z	a	1
\.
COPY loaded FROM STDIN (ON_ERROR ignore, REJECT_LIMIT 1);
9	a	1
x	a	1
y	a	1
\.
-- Other errors still end the COPY, and name their own line.
COPY loaded FROM STDIN (ON_ERROR ignore);
x	a	1
10	a	1
1	a	1
\.
COPY loaded FROM STDIN (ON_ERROR ignore);
11	a
\.
COPY loaded FROM STDIN (ON_ERROR stop, LOG_VERBOSITY default);
x	a	1
\.
COPY loaded FROM STDIN CSV FORCE NOT NULL *;
13,,1
\.
SELECT id, code, amount::int FROM loaded ORDER BY id;
COPY loaded TO STDOUT (ON_ERROR stop);
COPY loaded TO STDOUT (LOG_VERBOSITY loud);
COPY loaded TO STDOUT (LOG_VERBOSITY silent, LOG_VERBOSITY silent);
COPY loaded TO STDOUT (REJECT_LIMIT 1);
COPY loaded TO STDOUT (REJECT_LIMIT 0);
