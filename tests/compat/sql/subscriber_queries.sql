-- The catalog queries that subscribers run before they stream a publication: PostgreSQL 14 to 18, Debezium, PowerSync
-- and Supabase ETL.
create table a (id int primary key, v text, gone int, n int, g int generated always as (n + 1) stored);
alter table a drop column gone;
create table b (x int, y text);
alter table b replica identity full;
create table "C d" (x int not null, y text);
create unique index cd_x on "C d" (x);
alter table "C d" replica identity using index cd_x;
create publication sq1 for table a (id, v) where (id > 2), b;
create publication sq2 for tables in schema subscriber_queries;
create publication sq3;
SELECT pg_catalog.set_config('search_path', '', false);
SELECT t.pubname FROM
 pg_catalog.pg_publication t WHERE
 t.pubname IN ('sq1', 'sq9') ORDER BY 1;
SELECT DISTINCT P.pubname AS pubname
FROM pg_publication P,
     LATERAL pg_get_publication_tables(P.pubname) GPT
     JOIN pg_subscription_rel PS ON (GPT.relid = PS.srrelid OR     GPT.relid IN (SELECT relid FROM pg_partition_ancestors(PS.srrelid) UNION                   SELECT relid FROM pg_partition_tree(PS.srrelid))),
     pg_class C JOIN pg_namespace N ON (N.oid = C.relnamespace)
WHERE C.oid = GPT.relid AND P.pubname IN ('sq1')
AND NOT (N.nspname = 'public' AND C.relname = 'a')
;
-- unordered
SELECT DISTINCT n.nspname, c.relname, gpt.attrs
       FROM pg_class c
         JOIN pg_namespace n ON n.oid = c.relnamespace
         JOIN ( SELECT (pg_get_publication_tables(VARIADIC array_agg(pubname::text))).*
                FROM pg_publication
                WHERE pubname IN ( 'sq1' )) AS gpt
             ON gpt.relid = c.oid
;
-- unordered
SELECT DISTINCT n.nspname, c.relname, gpt.attrs
       FROM pg_class c
         JOIN pg_namespace n ON n.oid = c.relnamespace
         JOIN ( SELECT (pg_get_publication_tables(VARIADIC array_agg(pubname::text))).*
                FROM pg_publication
                WHERE pubname IN ( 'sq1', 'sq2', 'sq3' )) AS gpt
             ON gpt.relid = c.oid
;
-- unordered
SELECT DISTINCT t.schemaname, t.tablename 
, t.attnames
FROM pg_catalog.pg_publication_tables t
 WHERE t.pubname IN ('sq1', 'sq2');
-- unordered
SELECT DISTINCT t.schemaname, t.tablename
  FROM pg_catalog.pg_publication_tables t
 WHERE t.pubname IN ('sq1');
SELECT c.oid > 0, c.relreplident, c.relkind  FROM pg_catalog.pg_class c  INNER JOIN pg_catalog.pg_namespace n        ON (c.relnamespace = n.oid) WHERE n.nspname = 'subscriber_queries'   AND c.relname = 'b';
SELECT DISTINCT  (CASE WHEN (array_length(gpt.attrs, 1) = c.relnatts)   THEN NULL ELSE gpt.attrs END)  FROM pg_publication p,  LATERAL pg_get_publication_tables(p.pubname) gpt,  pg_class c WHERE gpt.relid = 'subscriber_queries.a'::regclass AND c.oid = gpt.relid   AND p.pubname IN ( 'sq1' );
SELECT DISTINCT  (CASE WHEN (array_length(gpt.attrs, 1) = c.relnatts)   THEN NULL ELSE gpt.attrs END)  FROM pg_publication p,  LATERAL pg_get_publication_tables(p.pubname) gpt,  pg_class c WHERE gpt.relid = 'subscriber_queries.b'::regclass AND c.oid = gpt.relid   AND p.pubname IN ( 'sq1' );
SELECT a.attnum,       a.attname,       a.atttypid,       a.attnum = ANY(i.indkey)  FROM pg_catalog.pg_attribute a  LEFT JOIN pg_catalog.pg_index i       ON (i.indexrelid = pg_get_replica_identity_index('subscriber_queries.a'::regclass::oid::int)) WHERE a.attnum > 0::pg_catalog.int2   AND NOT a.attisdropped AND a.attgenerated = ''   AND a.attrelid = 'subscriber_queries.a'::regclass ORDER BY a.attnum;
SELECT a.attnum,       a.attname,       a.atttypid,       a.attnum = ANY(i.indkey)  FROM pg_catalog.pg_attribute a  LEFT JOIN pg_catalog.pg_index i       ON (i.indexrelid = pg_get_replica_identity_index('subscriber_queries."C d"'::regclass)) WHERE a.attnum > 0::pg_catalog.int2   AND NOT a.attisdropped AND a.attgenerated = ''   AND a.attrelid = 'subscriber_queries."C d"'::regclass ORDER BY a.attnum;
SELECT a.attnum,       a.attname,       a.atttypid,       a.attnum = ANY(i.indkey)  FROM pg_catalog.pg_attribute a  LEFT JOIN pg_catalog.pg_index i       ON (i.indexrelid = pg_get_replica_identity_index('subscriber_queries.b'::regclass)) WHERE a.attnum > 0::pg_catalog.int2   AND NOT a.attisdropped AND a.attgenerated = ''   AND a.attrelid = 'subscriber_queries.b'::regclass ORDER BY a.attnum;
SELECT DISTINCT pg_get_expr(gpt.qual, gpt.relid)  FROM pg_publication p,  LATERAL pg_get_publication_tables(p.pubname) gpt WHERE gpt.relid = 'subscriber_queries.a'::regclass   AND p.pubname IN ( 'sq1' );
SELECT DISTINCT pg_get_expr(gpt.qual, gpt.relid)  FROM pg_publication p,  LATERAL pg_get_publication_tables(p.pubname) gpt WHERE gpt.relid = 'subscriber_queries.a'::regclass   AND p.pubname IN ( 'sq1', 'sq2' ) ORDER BY 1;
SELECT puballtables FROM pg_publication WHERE pubname = 'sq1';
SELECT relreplident FROM pg_catalog.pg_class c LEFT JOIN pg_catalog.pg_namespace n ON c.relnamespace=n.oid WHERE n.nspname='subscriber_queries' and c.relname='C d';
SELECT pubname, puballtables, pubinsert, pubupdate, pubdelete, pubtruncate, pubviaroot FROM pg_publication WHERE pubname = 'sq1';
SELECT DISTINCT schemaname, tablename FROM pg_publication_tables WHERE pubname = 'sq2' ORDER BY 2;
WITH pub_attrs AS (SELECT unnest(r.prattrs) AS number FROM pg_publication_rel r LEFT JOIN pg_publication p ON r.prpubid = p.oid WHERE p.pubname = 'sq1' AND r.prrelid = 'subscriber_queries.a'::regclass)
SELECT a.attname, a.atttypid, a.atttypmod, a.attnotnull, coalesce(i.indisprimary, false) FROM pg_attribute a LEFT JOIN pg_index i ON a.attrelid = i.indrelid AND a.attnum = any(i.indkey) AND i.indisprimary
WHERE a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = '' AND a.attrelid = 'subscriber_queries.a'::regclass AND a.attnum IN (SELECT number FROM pub_attrs) ORDER BY a.attnum;
BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ;
COPY subscriber_queries.b (x, y) TO STDOUT;
COPY (SELECT id, v FROM ONLY subscriber_queries.a WHERE (id > 2)) TO STDOUT;
COMMIT;
DROP PUBLICATION sq1, sq2, sq3;
